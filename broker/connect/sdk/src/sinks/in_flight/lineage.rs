//! What a sink knows about the earlier deliveries from one partition of one topic.
//!
//! The knowledge is committed as a [`Mark`]. Without one nothing is assumed, which costs duplicates at worst.

use ottla_connect::data::RawRecord;
use ottla_connect::errors::replay;
use ottla_connect::rotate::Commit;
use ottla_connect::sink::Source;

use crate::clients::mark::{Mark, Reuse};

#[derive(Clone, Debug)]
pub struct Lineage {
    source: Source,
    /// As it was when the partition was opened, except for `reuse`.
    mark: Mark,
    start: i64,
    /// See [`Mark::settings`].
    settings: Option<u32>,
    /// No earlier task has read this offset or any above it.
    pub unread_from: i64,
    /// Whether an earlier task has read this very log, and may have delivered more than it committed.
    pub resumed: bool,
}

impl Lineage {
    /// `before` is the lineage of a partition that is opened again because it was truncated.
    pub fn open(committed: &Commit, source: Source, before: Option<&Lineage>) -> Lineage {
        let start = committed.offset;
        let unread_from = match source.replaced {
            Some(_) => start,
            None => source.end_offset.unwrap_or(i64::MAX),
        };
        let topic_id = source.topic_id.as_deref().unwrap_or_default();
        let found = Mark::decode(&committed.metadata, topic_id);
        let found = found.or_else(|| before.map(|before| before.mark.clone()));
        let legacy = found.is_none() && source.resumed && committed.metadata.is_empty();
        let resumed = source.replaced.is_none() && (legacy || found.is_some());
        let leader_epoch = source.leader_epoch.unwrap_or(-1);
        let mut mark = match legacy {
            true => Mark::legacy(start, unread_from, leader_epoch),
            false => found.unwrap_or_default(),
        };
        mark.legacy_end = mark.legacy_end.min(unread_from);
        mark.delivered.end = mark.delivered.end.min(unread_from);
        if source.replaced.is_some() || mark.leader_epoch != leader_epoch {
            // The log may have lost records that were delivered, and have new ones in their place.
            mark.delivered.end = mark.delivered.end.min(source.intact_end.unwrap_or(0));
            mark.legacy_end = mark.legacy_end.min(source.intact_end.unwrap_or(start));
            if mark.reuse == Reuse::NotSeen {
                mark.reuse = Reuse::Unknown;
            }
        }
        mark.leader_epoch = leader_epoch;
        Lineage {
            source,
            mark,
            start,
            settings: None,
            unread_from,
            resumed,
        }
    }

    /// With the hash of the settings by which this task makes documents.
    pub fn with_settings(mut self, settings: Option<u32>) -> Lineage {
        self.settings = settings;
        if !self.resumed {
            self.mark.settings = settings;
        }
        self
    }

    /// Whether an earlier task may have made another document of the same record.
    pub fn settings_changed(&self) -> bool {
        self.mark.settings != self.settings
    }

    /// The metadata to commit with this offset.
    pub fn metadata(&self, offset: i64) -> String {
        let mut mark = self.mark.clone();
        let old = &self.mark.delivered;
        if old.is_empty() || self.start > old.end {
            mark.delivered = self.start..offset;
        } else if offset >= old.start {
            mark.delivered = old.start.min(self.start)..old.end.max(offset);
        }
        if self.settings_changed() {
            mark.settings = self.settings.filter(|_| offset >= self.unread_from);
        }
        if mark.reuse == Reuse::Unknown && offset > self.start {
            mark.reuse = Reuse::NotSeen;
        }
        mark.encode(self.source.topic_id.as_deref().unwrap_or_default())
    }

    pub fn was_delivered(&self, offset: i64) -> bool {
        self.mark.delivered.contains(&offset)
    }

    /// The record at this offset may replace the documents of later records, which must then be delivered again.
    pub fn forget_deliveries_after(&mut self, offset: i64) {
        if offset < self.mark.delivered.start {
            self.mark.delivered = 0..0;
        }
    }

    /// Whether the task itself has seen this log replace another one.
    pub fn is_replacement(&self) -> bool {
        self.source.replaced.is_some()
    }

    pub fn reuse(&self) -> Reuse {
        self.mark.reuse
    }

    /// Returns whether this is news.
    pub fn note_reuse(&mut self) -> bool {
        std::mem::replace(&mut self.mark.reuse, Reuse::Seen) != Reuse::Seen
    }

    /// Whether release 0.1 may have delivered the record, so that its id must stay as it was.
    pub fn is_legacy(&self, record: &RawRecord, is_replay: bool) -> bool {
        match is_replay {
            true => replay::fingerprint(record).is_none(),
            false => record.offset < self.mark.legacy_end,
        }
    }

    /// Tells the record from others that have had its offset. A replayed dead letter keeps its record's.
    pub fn fingerprint(&self, record: &RawRecord, is_replay: bool) -> String {
        let kept = replay::fingerprint(record).filter(|_| is_replay);
        kept.map_or_else(|| self.source.fingerprint(record), str::to_owned)
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::clients::mark::MARK_PREFIX;

    fn open(offset: i64, metadata: &str, topic_id: &str, resumed: bool) -> Lineage {
        let source = Source {
            topic_id: Some(topic_id.into()),
            leader_epoch: Some(3),
            end_offset: Some(100),
            resumed,
            ..Source::default()
        };
        let metadata = metadata.to_owned();
        Lineage::open(&Commit { offset, metadata }, source, None)
    }

    #[test]
    fn only_offsets_that_release_0_1_committed_here_keep_their_ids() {
        let upgraded = open(40, "", "A", true).metadata(60);
        assert_eq!(upgraded, "source1:A:3:100:0:60:n");
        for (metadata, topic_id, resumed, legacy_end) in [
            (upgraded.as_str(), "A", false, 100),
            // Copied to another cluster, with and without the mark.
            (&upgraded, "B", true, 0),
            ("", "B", false, 0),
            // Set through the REST API.
            (MARK_PREFIX, "A", true, 0),
        ] {
            let lineage = open(10, metadata, topic_id, resumed);
            assert_eq!(lineage.mark.legacy_end, legacy_end, "{metadata} {topic_id}");
        }
    }

    #[test]
    fn the_delivered_range_never_includes_skipped_offsets() {
        let after = |start, offset| {
            let metadata = open(start, "source1:A:3:0:40:60:n", "A", true).metadata(offset);
            Mark::decode(&metadata, "A").expect("a mark").delivered
        };
        assert_eq!(after(60, 70), 40..70);
        assert_eq!(after(45, 50), 40..60);
        assert_eq!(after(10, 20), 40..60);
        assert_eq!(after(10, 40), 10..60);
        assert_eq!(after(80, 90), 80..90);
        // Under another leader the log may have been truncated.
        assert!(!open(45, "source1:A:2:0:40:60:n", "A", true).was_delivered(50));
    }

    #[test]
    fn a_leader_change_keeps_the_delivered_offsets_that_are_intact() {
        let source = Source {
            topic_id: Some("A".into()),
            leader_epoch: Some(3),
            intact_end: Some(50),
            ..Source::default()
        };
        let (offset, metadata) = (0, "source1:A:2:0:0:60:n".into());
        let lineage = Lineage::open(&Commit { offset, metadata }, source, None);
        assert!(lineage.was_delivered(49) && !lineage.was_delivered(50));
    }

    #[test]
    fn offsets_that_may_have_been_truncated_get_ids_with_fingerprints() {
        assert_eq!(
            open(45, "source1:A:2:80:0:45:n", "A", true).mark.legacy_end,
            45
        );
    }

    #[test]
    fn a_record_before_the_delivered_range_invalidates_it() {
        let mut lineage = open(10, "source1:A:3:0:40:60:y", "A", true);
        lineage.forget_deliveries_after(40);
        assert!(lineage.was_delivered(50));
        lineage.forget_deliveries_after(39);
        assert_eq!(lineage.metadata(45), "source1:A:3:0:10:45:y");
    }

    #[test]
    fn any_metadata_opens_and_gives_a_valid_mark() {
        let mut random = StdRng::seed_from_u64(1);
        let pieces = [":", "-", "9223372036854775807", "é", "A", "0", "y", ""];
        for _ in 0..5000 {
            let mut metadata = "source1:A:3:0:40:60:n".to_owned();
            for _ in 0..random.random_range(0..4) {
                let at = random.random_range(0..metadata.len().max(1));
                let end = (at + random.random_range(0..3)).min(metadata.len());
                if metadata.is_char_boundary(at) && metadata.is_char_boundary(end) {
                    metadata.replace_range(at..end, pieces[random.random_range(0..pieces.len())]);
                }
            }
            let written = open(50, &metadata, "A", true).metadata(55);
            let mark = Mark::decode(&written, "A").expect("a mark");
            assert!(mark.delivered.end <= 100, "{metadata}");
        }
    }
}
