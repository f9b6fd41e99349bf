//! Runs a replicated state machine, a [`Shard`], on the leader of one partition of an internal topic.
//!
//! - `task.rs`: the loop: commands, timers, appends, and the replies that wait for them.
//! - `replies.rs`: the order in which replies may leave.
//! - `bounds.rs`: the memory limit that all shards of one kind share.
//! - `clocks.rs`: the time that a shard sees.
//! - `load.rs`: rebuilds a shard from its partition's log.

pub mod bounds;
pub mod clocks;
mod load;
mod replies;
pub mod task;

use std::fmt::Display;

use ottla_coordinator::{Now, Record, Token};

use bounds::Usage;

/// A coordinator's state machine. It does no I/O and reads no clock.
///
/// The runtime replays the partition, calls [`Shard::loaded`], and then passes in commands and timers. It appends the
/// records of each decision, and sends the replies once those records and all earlier ones are committed. If an append
/// fails, it drops the shard and loads a new one.
pub trait Shard: Sized + Send + 'static {
    type Config: Clone + Send + Sync;
    type Command: Send;
    type Response: Send;
    type Usage: Usage;
    type ReplayError: Display;

    /// An empty shard. `partition` is its name in log lines.
    fn new(partition: String, config: Self::Config) -> Self;

    /// Applies one stored record. `producer_id` is set for a record of a transaction.
    fn replay(
        &mut self,
        now: Now,
        producer_id: Option<i64>,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), Self::ReplayError>;

    /// Applies a stored transaction marker.
    fn end_transaction(&mut self, now: Now, producer_id: i64, committed: bool);

    /// The whole log has been replayed.
    fn loaded(&mut self, now: Now);

    /// Whether a command that arrives during the load waits for it instead of being refused.
    fn waits_for_load(command: &Self::Command) -> bool;

    /// Handles a command. This decision or a later one must reply to `token`, exactly once.
    fn handle(
        &mut self,
        now: Now,
        token: Token,
        command: Self::Command,
    ) -> Decision<Self::Response>;

    /// Handles the timers that are due.
    fn tick(&mut self, now: Now) -> Decision<Self::Response>;

    /// When the next timer is due, by [`Now::steady_ms`].
    fn next_deadline_ms(&self) -> Option<i64>;

    fn usage(&self) -> Self::Usage;

    /// Limits how much more the shard may hold.
    fn may_take(&mut self, left: Self::Usage);
}

/// Records that the shard has already applied, and the replies that depend on them.
pub struct Decision<R> {
    pub records: Vec<Record>,
    pub replies: Vec<(Token, R)>,
}

/// Why a group's coordinator cannot take a command here and now. Each is worth a retry, but for the
/// last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CoordinatorError {
    #[error("this broker does not coordinate the group")]
    NotCoordinator,
    #[error("the coordinator is loading the group")]
    LoadInProgress,
    #[error("the coordinator is not available")]
    NotAvailable,
    #[error("the group id is not valid")]
    InvalidGroupId,
}
