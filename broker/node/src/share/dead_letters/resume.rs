//! Opens the partitions that may have pending dead letters, so that these do not wait for the group's next fetch.
//!
//! Those are the partitions whose state was last opened by an earlier leader, and those that closed here with pending
//! dead letters. Opening stores the leader epoch, so each partition is opened once per leader.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ottla_coordinator::share::{Operation, Outcome};
use ottla_proto::limits::{DEAD_LETTER_SWEEP_MS, SHARE_CALL_MS};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};

use super::queue_of;
use crate::share::{SHARE_STATE_TOPIC, ShareGroups};

impl ShareGroups {
    /// Never returns.
    pub async fn resume_dead_letters(self: Arc<Self>) {
        // Every change of leader reaches the metadata.
        let mut settled_at = None;
        loop {
            sleep(Duration::from_millis(DEAD_LETTER_SWEEP_MS)).await;
            let (image, pending) = (self.metadata.current(), &self.dead_letters.pending);
            pending.retain(|(group_id, partition)| {
                queue_of(&image, group_id).is_some() && self.led(*partition).is_some()
            });
            let offset = Some(image.applied_offset());
            if (settled_at == offset && pending.is_empty())
                || image.topic(SHARE_STATE_TOPIC).is_none()
            {
                continue;
            }
            let groups = image.configured_groups();
            let groups = groups.filter(|group_id| queue_of(&image, group_id).is_some());
            let groups: Vec<Arc<str>> = groups.map(Arc::from).collect();
            settled_at = offset;
            for group_id in groups {
                if !self.resume_group(&group_id).await {
                    settled_at = None;
                }
            }
        }
    }

    /// Returns whether there was nothing to do.
    async fn resume_group(self: &Arc<Self>, group_id: &Arc<str>) -> bool {
        let described = self.store.call(group_id, Operation::Describe).await;
        let Ok(Outcome::Described { partitions, .. }) = described else {
            return false;
        };
        let pending = &self.dead_letters.pending;
        let (mut candidates, mut opening) = (BTreeSet::new(), Vec::new());
        for stored in partitions {
            let key = (group_id.clone(), stored.partition);
            let Some((replica, leader_epoch)) = self.led(stored.partition) else {
                continue;
            };
            let end_offset = replica.partition.bounds().high_watermark;
            if !(0..end_offset).contains(&stored.start_offset)
                || (stored.leader_epoch >= leader_epoch && !pending.contains(&key))
            {
                continue;
            }
            candidates.insert(stored.partition);
            let open = self.partition(group_id, stored.partition);
            if open.is_some_and(|open| open.serves(&replica, leader_epoch)) {
                continue;
            }
            let (wake, may_open) = (Arc::new(Notify::new()), self.budget.can_open(false));
            match self.hold(key, &replica, leader_epoch, &wake, may_open) {
                Some(hold) => opening.push((hold, wake)),
                None => self.report_shortage(),
            }
        }
        pending.retain(|(id, partition)| id != group_id || candidates.contains(partition));
        let deadline = Instant::now() + Duration::from_millis(SHARE_CALL_MS);
        for (_hold, wake) in opening {
            let _ = timeout_at(deadline, wake.notified()).await;
        }
        candidates.is_empty()
    }
}
