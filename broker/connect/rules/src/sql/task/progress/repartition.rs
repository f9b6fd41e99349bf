//! Where a partition is in the repartition topic, and what the input partitions still have to send to it.

use std::collections::{BTreeMap, BTreeSet};

use ottla_sql::engine::Origin;

use crate::sql::task::formats::checkpoint::Checkpoint;

/// The default of `offset.metadata.max.bytes`.
const MAX_METADATA_BYTES: usize = 4096;

pub struct Repartition {
    topic_id: String,
    /// The epoch in which the job last began to repartition. Older records were dealt with when it stopped doing so.
    first_epoch: u64,
    next: Option<i64>,
    /// For each input partition, the first offset that an earlier epoch sent here and never processed. Replayed
    /// events from that offset on do produce output.
    unprocessed: BTreeMap<i32, i64>,
    /// The input partitions that have more history or state to send in this epoch.
    loading: BTreeSet<i32>,
}

impl Repartition {
    pub(super) fn load(stored: &Checkpoint) -> Repartition {
        Repartition {
            topic_id: stored.repartition_id.clone(),
            first_epoch: stored.repartition_epoch,
            next: stored.repartition_next,
            unprocessed: stored.unprocessed.clone(),
            loading: stored.loading.clone(),
        }
    }

    pub(super) fn store(&self, stored: &mut Checkpoint) {
        stored.repartition_id.clone_from(&self.topic_id);
        stored.repartition_epoch = self.first_epoch;
        stored.repartition_next = self.next;
        stored.unprocessed.clone_from(&self.unprocessed);
        stored.loading.clone_from(&self.loading);
    }

    /// Empty if the job does not repartition.
    pub fn topic_id(&self) -> &str {
        &self.topic_id
    }

    /// The next offset to read. `None` is the topic's start.
    pub fn next(&self) -> Option<i64> {
        self.next
    }

    /// An input partition that has more history or state to send.
    pub fn loading(&self) -> Option<i32> {
        self.loading.first().copied()
    }

    /// The metadata of the offset. It is empty if brokers would refuse its size.
    pub fn metadata(&self) -> String {
        let json = serde_json::to_string(&self.unprocessed).ok();
        json.filter(|json| json.len() <= MAX_METADATA_BYTES)
            .unwrap_or_default()
    }

    pub fn attach(&mut self, topic_id: &str, next: Option<i64>) {
        (self.topic_id, self.next) = (topic_id.to_owned(), next);
    }

    /// Continues from the group's offset, after the loss of the checkpoint.
    pub fn resume(&mut self, offset: i64, metadata: &str) {
        self.next = Some(offset);
        self.unprocessed = serde_json::from_str(metadata).unwrap_or_default();
    }

    pub fn seek(&mut self, next: i64) {
        self.next = Some(next);
    }

    pub fn ignore_before(&mut self, epoch: u64) {
        self.first_epoch = epoch;
    }

    /// Forgets what refers to the indexes of the former inputs.
    pub fn reshape(&mut self, epoch: u64) {
        self.ignore_before(epoch);
        self.unprocessed.clear();
    }

    pub fn begin_epoch(&mut self, loading: Vec<i32>) {
        self.loading = BTreeSet::from_iter(loading);
    }

    /// Skips the new events of an earlier epoch, which their input partitions send again when they replay.
    pub fn skip(&mut self, epoch: u64, events: impl Iterator<Item = (i32, i64)>) {
        if epoch >= self.first_epoch {
            for (upstream, offset) in events {
                self.unprocessed.entry(upstream).or_insert(offset);
            }
        }
    }

    /// Takes an event of the current epoch. Returns whether an earlier epoch has processed it.
    pub fn receive(&mut self, origin: Origin, is_replayed: bool) -> bool {
        if !is_replayed {
            self.unprocessed.remove(&origin.partition);
            return false;
        }
        match self.unprocessed.get_mut(&origin.partition) {
            Some(first) if origin.offset >= *first => {
                *first = origin.offset + 1;
                false
            }
            _ => true,
        }
    }

    /// The input partition has sent its history. A record of format 1 that announces a replay may precede its events.
    pub fn finish_loading(&mut self, upstream: i32, announces_replay: bool) {
        if self.loading.remove(&upstream) && !announces_replay {
            self.unprocessed.remove(&upstream);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(partition: i32, offset: i64) -> Origin {
        Origin {
            partition,
            offset,
            timestamp: 0,
        }
    }

    #[test]
    fn a_skipped_event_is_processed_once_when_it_is_replayed() {
        let mut before = Repartition::load(&Checkpoint::default());
        before.ignore_before(3);
        before.skip(2, [(0, 1), (1, 1)].into_iter());
        before.skip(3, [(0, 10), (0, 11)].into_iter());
        // The changelog is lost.
        let mut after = Repartition::load(&Checkpoint::default());
        after.resume(7, &before.metadata());
        let replayed = [at(0, 9), at(1, 10), at(0, 10), at(0, 10), at(0, 11)];
        let known = replayed.map(|origin| after.receive(origin, true));
        assert_eq!(known, [true, true, false, true, false]);
        assert!(!after.receive(at(0, 12), false));
        assert!(after.receive(at(0, 12), true));
    }
}
