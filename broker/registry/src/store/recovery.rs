//! Skips the schema ids that a recovery of the topic may have lost.

use std::sync::Arc;

use super::Replica;

/// The fewest leader epochs that a recovery skips, which is when it continues a partition's only replica.
const SKIPPED_EPOCHS: i32 = 1 << 10;
const SKIPPED_IDS: i64 = 100_000;
/// One more id is skipped for each second since the last record, up to this many. A later restore of the same backup then
/// also skips the ids that were assigned after the first.
const SKIPPED_SECONDS_MAX: i64 = 30_000_000;

impl Replica {
    /// The replica on which to base the first write after a recovery. That write's marker makes the gap permanent. A move
    /// of the partition raises its leader epoch in the same way, and only costs ids.
    pub(super) fn without_lost_ids(&self, leader_epoch: i32, now_ms: i64) -> Option<Replica> {
        if leader_epoch.saturating_sub(self.last_epoch) < SKIPPED_EPOCHS {
            return None;
        }
        let seconds = self
            .last_record
            .map_or(0, |(_, at)| now_ms.saturating_sub(at) / 1000);
        let skipped = SKIPPED_IDS + seconds.clamp(0, SKIPPED_SECONDS_MAX);
        let mut replica = self.clone();
        Arc::make_mut(&mut replica.state).max_id = self.state.max_id.saturating_add(skipped as i32);
        Some(replica)
    }
}
