//! Finds and opens the partitions that sessions use.

use std::sync::{Arc, Mutex};

use ottla_base::supervisor;
use ottla_coordinator::Partition;
use ottla_proto::limits::SHARE_TURN_MS;
use tokio::sync::{Notify, watch};
use uuid::Uuid;

use super::{Archiver, Inner, Key, Phase, SharePartition};
use crate::partitions::topics::Replica;
use crate::share::ShareGroups;
use crate::share::memory::{Charge, PARTITION_BYTES, Use};
use crate::share::turns::Visit;

/// A session's use of a partition.
pub(in crate::share) struct Hold {
    pub partition: Arc<SharePartition>,
    wake: Arc<Notify>,
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.partition
            .inner()
            .holders
            .retain(|holder| !Arc::ptr_eq(holder, &self.wake));
        self.partition.work.notify_one();
    }
}

impl ShareGroups {
    /// `None` means that the group has no locks there.
    pub fn partition(
        &self,
        group_id: &Arc<str>,
        partition: Partition,
    ) -> Option<Arc<SharePartition>> {
        let partitions = self.partitions.lock().expect("never poisoned");
        partitions.get(&(group_id.clone(), partition)).cloned()
    }

    fn partitions_of(&self, group_id: &Arc<str>) -> Vec<Arc<SharePartition>> {
        let partitions = self.partitions.lock().expect("never poisoned");
        let from = partitions.range((group_id.clone(), (Uuid::nil(), 0))..);
        from.take_while(|((id, _), _)| id == group_id)
            .map(|(_, partition)| partition.clone())
            .collect()
    }

    /// Releases a member's locks, also in partitions that have left its session.
    pub(in crate::share) fn release(&self, group_id: &Arc<str>, member_id: &str) {
        let rules = self.rules(&self.settings(group_id));
        for partition in self.partitions_of(group_id) {
            partition.unlock(&rules, |window| window.release(member_id, &rules));
        }
    }

    pub(in crate::share) fn has_locks(&self, group_id: &Arc<str>, member_id: &str) -> bool {
        self.partitions_of(group_id).iter().any(|partition| {
            let inner = partition.inner();
            matches!(&inner.phase, Phase::Active(window) if window.has_locks(member_id))
        })
    }

    /// `None` if the partition is not open, and `may_open` is false.
    pub(in crate::share) fn hold(
        self: &Arc<Self>,
        key: Key,
        replica: &Replica,
        leader_epoch: i32,
        wake: &Arc<Notify>,
        may_open: bool,
    ) -> Option<Hold> {
        let wake = wake.clone();
        let mut partitions = self.partitions.lock().expect("never poisoned");
        if let Some(partition) = partitions.get(&key) {
            let mut inner = partition.inner();
            if partition.is_of(replica, leader_epoch) && !matches!(inner.phase, Phase::Closed) {
                inner.holders.push(wake.clone());
                // The group's offsets may have been reset while it had no members. A write finds out.
                inner.raise_barrier();
                if inner.archiver == Archiver::Stopped {
                    inner.archiver = Archiver::Idle;
                }
                partition.work.notify_one();
                return Some(Hold {
                    partition: partition.clone(),
                    wake,
                });
            }
            partition.close(&mut inner);
        }
        if !may_open {
            return None;
        }
        let one_by_one = self
            .one_by_one
            .lock()
            .expect("never poisoned")
            .get(&key)
            .copied();
        let partition = Arc::new(SharePartition {
            one_by_one_until_ms: one_by_one,
            replica: replica.clone(),
            leader_epoch,
            reading: Default::default(),
            inner: Mutex::new(Inner {
                phase: Phase::Opening(None),
                holders: vec![wake.clone()],
                barriers: 0,
                ready_at: 0,
                written_ms: self.now_ms(),
                delivered_ms: i64::MIN,
                archiver: Archiver::Idle,
                charge: Charge::new(&self.budget, Use::Partitions, PARTITION_BYTES),
            }),
            key: key.clone(),
            groups: self.clone(),
            work: Notify::new(),
            stored: watch::Sender::default(),
        });
        partitions.insert(key, partition.clone());
        self.metrics.partitions.set(partitions.len() as f64);
        tokio::spawn(supervisor::task("share-partition", partition.clone().run()));
        Some(Hold { partition, wake })
    }
}

/// Whether a session may release a partition while memory is short.
pub(in crate::share) enum Standing {
    InTurn,
    /// Its turn is over, but the member has not acknowledged its records.
    HasLocks,
    Done,
    /// No record waits.
    Drained,
}

impl SharePartition {
    /// For a session that has held it from `since_ms` on. A turn does not end before waiting records were delivered.
    pub(in crate::share) fn standing(
        &self,
        member_id: &str,
        visit: &Visit<'_>,
        since_ms: i64,
    ) -> Standing {
        let (inner, turn_ago_ms) = (self.inner(), self.groups.now_ms() - SHARE_TURN_MS);
        let window = match &inner.phase {
            Phase::Active(window) if self.stored.borrow().version >= inner.ready_at => window,
            Phase::Opening(Some(_)) if since_ms <= turn_ago_ms => return Standing::Done,
            _ => return Standing::InTurn,
        };
        let wanted = self.wanted(window, 1, visit.rules);
        let is_served = inner.delivered_ms >= since_ms
            || wanted.is_none_or(|wanted| wanted.start >= visit.end_offset);
        if window.start_offset() >= visit.end_offset && inner.delivered_ms <= turn_ago_ms {
            Standing::Drained
        } else if since_ms > turn_ago_ms || !is_served {
            Standing::InTurn
        } else if window.has_locks(member_id) {
            Standing::HasLocks
        } else {
            Standing::Done
        }
    }
}
