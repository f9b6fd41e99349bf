//! Deleted partitions, as this node or its followers know them.
//!
//! A leader with stale metadata still appends to a deleted partition. A follower cannot refuse those entries, because
//! another follower may have committed them. It reports the deletion ahead of its reply instead, so the leader knows of it
//! by the time that this reply commits the entry, and does not acknowledge the records.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock, RwLock};
use std::time::Duration;

use ottla_proto::ids::PartitionId;
use ottla_proto::metadata::Image;
use ottla_proto::peer::AppendReply;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::model::command::Command;
use crate::model::types::{Entry, EntryPayload};

/// Session ids start at 1.
const REPORT_SESSION: u64 = 0;
/// After this time, the next append brings a new report. The limit bounds the memory, and the effect of a report from
/// metadata that a recovery has since discarded.
const REPORT_LIFETIME: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct Deletions {
    images: OnceLock<watch::Receiver<Arc<Image>>>,
    /// When a follower last reported each.
    reported: RwLock<BTreeMap<PartitionId, Instant>>,
}

impl Deletions {
    pub fn follow(&self, images: watch::Receiver<Arc<Image>>) {
        let _ = self.images.set(images);
    }

    fn is_in_metadata(&self, partition: PartitionId) -> bool {
        let images = self.images.get();
        images.is_some_and(|images| images.borrow().is_removed_partition(partition))
    }

    pub fn contains(&self, partition: PartitionId) -> bool {
        let is_reported = || {
            let reported = self.reported.read().expect("never poisoned");
            let at = reported.get(&partition);
            at.is_some_and(|at| at.elapsed() < REPORT_LIFETIME)
        };
        self.is_in_metadata(partition) || is_reported()
    }

    /// What a follower sends before it replies to these entries.
    pub fn reports(&self, entries: &[Entry]) -> Vec<AppendReply> {
        let commands = entries.iter().flat_map(|entry| match &entry.payload {
            EntryPayload::Normal(payload) => payload.0.commands.as_slice(),
            _ => &[],
        });
        let deleted = commands.filter_map(|command| match command {
            Command::Append { meta, .. } if self.is_in_metadata(meta.partition) => {
                Some(meta.partition)
            }
            _ => None,
        });
        let report = |partition: PartitionId| AppendReply {
            session: REPORT_SESSION,
            sequence: partition.0,
            ..AppendReply::default()
        };
        let deleted: BTreeSet<_> = deleted.collect();
        deleted.into_iter().map(report).collect()
    }

    /// Ignores a reply that is no report.
    pub fn receive(&self, reply: &AppendReply) {
        let partition = PartitionId(reply.sequence);
        if reply.session == REPORT_SESSION && !self.is_in_metadata(partition) {
            let mut reported = self.reported.write().expect("never poisoned");
            if reported.insert(partition, Instant::now()).is_none() {
                reported.retain(|_, at| at.elapsed() < REPORT_LIFETIME);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_report_holds_for_a_limited_time() {
        let deletions = Deletions::default();
        let reply = |session, sequence| AppendReply {
            session,
            sequence,
            ..AppendReply::default()
        };
        deletions.receive(&reply(REPORT_SESSION, 7));
        deletions.receive(&reply(1, 8));
        assert!(deletions.contains(PartitionId(7)));
        assert!(!deletions.contains(PartitionId(8)));
        tokio::time::sleep(REPORT_LIFETIME).await;
        assert!(!deletions.contains(PartitionId(7)));
        deletions.receive(&reply(REPORT_SESSION, 9));
        assert_eq!(deletions.reported.read().unwrap().len(), 1);
    }
}
