//! The commit metadata in which the OpenSearch and webhook sinks note what they have delivered from a partition:
//! `source1:TOPIC_ID:LEADER_EPOCH:LEGACY_END:FIRST:END:REUSE[:SETTINGS]`.
//!
//! A mark stays valid when the offset is altered or reset. A mark of another topic id is ignored, so it does no harm
//! when MirrorMaker copies it.

use std::ops::Range;

pub use ottla_base::connector_offsets::{MARK_PREFIX, UNSCOPED_IDS, has_unscoped_ids};

/// Whether the destination holds records of another log under this partition's offsets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reuse {
    #[default]
    Unknown,
    /// Records were delivered, and none has met such a record.
    NotSeen,
    Seen,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mark {
    /// The delivered offsets below the end of this leader epoch have not been truncated since.
    pub leader_epoch: i32,
    /// Release 0.1 may have delivered the offsets below this one, with ids made of the offset alone.
    pub legacy_end: i64,
    /// Offsets that are known to have been delivered from this log.
    pub delivered: Range<i64>,
    pub reuse: Reuse,
    /// A hash of the settings that made the documents which may have been sent beyond the committed offset.
    pub settings: Option<u32>,
}

impl Mark {
    /// For an offset that release 0.1 committed in a log that now ends at `end`.
    pub fn legacy(committed: i64, end: i64, leader_epoch: i32) -> Mark {
        Mark {
            leader_epoch,
            legacy_end: end,
            delivered: 0..committed.min(end),
            reuse: Reuse::Unknown,
            settings: None,
        }
    }

    pub fn decode(metadata: &str, topic_id: &str) -> Option<Mark> {
        let fields: Vec<_> = metadata.strip_prefix(MARK_PREFIX)?.split(':').collect();
        let [id, epoch, legacy_end, first, end, reuse, ..] = fields[..] else {
            return None;
        };
        let mark = Mark {
            leader_epoch: epoch.parse().ok()?,
            legacy_end: legacy_end.parse().ok()?,
            delivered: first.parse().ok()?..end.parse().ok()?,
            reuse: match reuse {
                "n" => Reuse::NotSeen,
                "y" => Reuse::Seen,
                _ => Reuse::Unknown,
            },
            settings: fields.get(6).and_then(|hash| hash.parse().ok()),
        };
        (id == topic_id).then_some(mark)
    }

    pub fn encode(&self, topic_id: &str) -> String {
        let reuse = match self.reuse {
            Reuse::Unknown => "u",
            Reuse::NotSeen => "n",
            Reuse::Seen => "y",
        };
        let (epoch, legacy_end) = (self.leader_epoch, self.legacy_end);
        let Range { start, end } = self.delivered;
        let settings = self
            .settings
            .map_or(String::new(), |hash| format!(":{hash}"));
        format!("{MARK_PREFIX}{topic_id}:{epoch}:{legacy_end}:{start}:{end}:{reuse}{settings}")
    }
}
