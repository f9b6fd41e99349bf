//! The disk-pressure state of a Raft group, and the followers whose replication is paused because of it.

use std::collections::BTreeSet;

use tokio::sync::watch;

use crate::transport::shortage::Shortage;

/// What a leader makes of its members' disks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Verdict {
    /// Of the majority that it relies on.
    pub shortage: Shortage,
    pub spared: BTreeSet<u64>,
}

/// Shared by a group and what sends its entries.
#[derive(Default)]
pub(crate) struct Room(watch::Sender<Verdict>);

impl Room {
    pub(crate) fn set(&self, verdict: Verdict) {
        self.0.send_if_modified(|now| {
            let is_new = *now != verdict;
            *now = verdict;
            is_new
        });
    }

    pub(crate) fn shortage(&self) -> Shortage {
        self.0.borrow().shortage
    }

    pub(crate) fn spares(&self, replica: u64) -> bool {
        self.0.borrow().spared.contains(&replica)
    }

    /// Returns once the replica is not spared.
    pub(crate) async fn open_to(&self, replica: u64) {
        let mut verdicts = self.0.subscribe();
        let _ = verdicts.wait_for(|v| !v.spared.contains(&replica)).await;
    }
}
