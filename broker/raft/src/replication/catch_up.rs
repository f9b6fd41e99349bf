//! Applies the node's throttle to one Raft group, except to the voters that its majority needs or that are in sync.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use tokio::sync::watch;

use crate::log::read::record_bytes;
use crate::model::tuning::Clock;
use crate::model::types::{Entry, EntryPayload};
use crate::replication::tombstone_hold::TombstoneHold;
use crate::transport::node_of;
use crate::transport::pacer::Destination;
use crate::transport::throttle::{Purpose, Throttle};

/// Younger entries are live traffic, even if committed: the slowest follower of a healthy group is not throttled.
const LIVE_MS: i64 = 1000;

pub(crate) struct GroupThrottle {
    pub node: Arc<Throttle>,
    pub tombstones: TombstoneHold,
    clock: Clock,
    needed: watch::Sender<BTreeSet<u64>>,
    in_sync: Mutex<Vec<u64>>,
}

impl GroupThrottle {
    pub fn new(node: Arc<Throttle>, clock: Clock) -> Arc<GroupThrottle> {
        Arc::new(GroupThrottle {
            node,
            tombstones: TombstoneHold::default(),
            clock,
            needed: watch::Sender::default(),
            in_sync: Mutex::default(),
        })
    }

    /// Exempts each voter without which the replicas that are `current` are no majority of one of its sets.
    pub fn exempt_needed(&self, voter_sets: &[BTreeSet<u64>], current: &BTreeSet<u64>) {
        let mut needed = BTreeSet::new();
        for voters in voter_sets {
            for voter in voters {
                let others = voters.intersection(current).filter(|id| *id != voter);
                if others.count() * 2 <= voters.len() {
                    needed.insert(*voter);
                }
            }
        }
        self.needed
            .send_if_modified(|known| std::mem::replace(known, needed) != *known);
    }

    /// As in Kafka, entries for in-sync replicas are not throttled: after a short stall they would fall further behind.
    pub fn exempt_in_sync(&self, replicas: Vec<u64>) {
        *self.in_sync.lock().expect("never poisoned") = replicas;
    }

    fn is_in_sync(&self, replica: u64) -> bool {
        self.in_sync
            .lock()
            .expect("never poisoned")
            .contains(&replica)
    }

    /// Waits until the majority needs the replica, or until it does not.
    pub async fn until_needed(&self, replica: u64, is_needed: bool) {
        let mut needed = self.needed.subscribe();
        let _ = needed.wait_for(|n| n.contains(&replica) == is_needed).await;
    }

    /// Waits until `bytes` may be sent to the replica.
    pub async fn pass(&self, to: u64, bytes: usize, purpose: Purpose) {
        tokio::select! {
            biased;
            () = self.until_needed(to, true) => {}
            () = self.node.pass(bytes, purpose, Destination::Node(node_of(to))) => {}
        }
    }

    pub async fn pass_entries(&self, to: u64, entries: &[Entry]) {
        let newest_ms = entries.iter().rev().find_map(|entry| match &entry.payload {
            EntryPayload::Normal(payload) => Some(payload.0.time_ms),
            _ => None,
        });
        if newest_ms.is_some_and(|ms| (self.clock)().saturating_sub(ms) > LIVE_MS)
            && !self.is_in_sync(to)
        {
            let _tombstones = self.tombstones.acquire();
            self.pass(to, record_bytes(entries), Purpose::CatchUp).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn needed(sets: &[&[u64]], current: &[u64]) -> Vec<u64> {
        let set = |ids: &[u64]| ids.iter().copied().collect::<BTreeSet<_>>();
        let sets: Vec<_> = sets.iter().copied().map(set).collect();
        let throttle = GroupThrottle::new(Arc::default(), Arc::new(|| 0));
        throttle.exempt_needed(&sets, &set(current));
        throttle.needed.borrow().iter().copied().collect()
    }

    #[test]
    fn a_voter_is_needed_if_any_of_its_sets_has_no_majority_without_it() {
        assert_eq!(needed(&[&[1, 2]], &[1]), [1, 2]);
        assert_eq!(needed(&[&[1, 2, 3]], &[1, 2]), [1, 2]);
        assert_eq!(needed(&[&[1, 2, 3]], &[1, 9]), [1, 2, 3]);
        assert_eq!(needed(&[&[1, 2, 3, 4, 5]], &[1, 2, 3]), [1, 2, 3]);
        assert_eq!(needed(&[&[1, 2, 3], &[1, 4, 5]], &[1, 2]), [1, 2, 4, 5]);
    }
}
