//! The disk-pressure state that a node reports to its peers.

use ottla_log::Store;

/// How short of disk space a node is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Shortage {
    #[default]
    None,
    /// New records do not fit.
    Records,
    /// Nor does anything else that frees no space.
    Everything,
}

impl Shortage {
    pub(crate) fn of(store: &dyn Store) -> Shortage {
        match store.trouble() {
            None => Shortage::None,
            Some(_) if store.admit_small().is_err() => Shortage::Everything,
            Some(_) => Shortage::Records,
        }
    }

    /// As `peer.proto` has it.
    pub(crate) fn from_number(number: u32) -> Shortage {
        match number {
            0 => Shortage::None,
            1 => Shortage::Records,
            _ => Shortage::Everything,
        }
    }
}
