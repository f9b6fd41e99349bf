//! Every bound and default that is not an operator's configuration key. Units are the last word of each name.
//!
//! A bound at which Ottla refuses something that Kafka would accept also has a [`Limit`], which reports it.

mod clients;
mod coordinator;
mod links;
mod migrate;
mod placement;
mod producers;
mod replication;
mod security;
mod share;
mod storage;
mod tiering;
mod transactions;

pub use clients::*;
pub use coordinator::*;
#[doc(hidden)]
pub use links::*;
pub use migrate::*;
pub use ottla_base::limits::*;
pub use placement::*;
pub use producers::*;
pub use replication::*;
pub use security::*;
pub use share::*;
pub use storage::*;
pub use tiering::*;
pub use transactions::*;

/// The limits that users can reach. docs/reference/limits.md lists them.
pub fn reachable() -> impl Iterator<Item = &'static Limit> {
    let areas = [
        clients::REACHABLE,
        coordinator::REACHABLE,
        placement::REACHABLE,
        producers::REACHABLE,
        replication::REACHABLE,
        security::REACHABLE,
        share::REACHABLE,
        storage::REACHABLE,
        transactions::REACHABLE,
    ];
    areas.into_iter().flatten().copied()
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_limits_page_lists_every_reachable_limit() {
        let page = include_str!("../../../docs/reference/limits.md");
        for limit in super::reachable() {
            assert!(
                page.contains(&format!("| `{}` |", limit.name)),
                "{}",
                limit.name
            );
        }
    }
}
