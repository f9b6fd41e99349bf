//! What a mark remembers of leader epochs, in order to notice that the brokers have lost records.

use std::ops::Range;

use ottla_connect::time::iso_timestamp;
use serde::{Deserialize, Serialize};

use crate::sql::task::setup::Setup;

/// Ottla skips at least 1,024 leader epochs when it recovers or moves a partition. It counts from the backup, and a task
/// may have seen later elections.
pub const SKIPPED_EPOCHS: i32 = 1 << 9;

/// A mirror's leader epochs are about 4,096 above its source's. A failover, which can lose records, skips 65,536 more.
const MIRRORED_EPOCHS: Range<i32> = 7 << 9..1 << 15;

/// Whether the log was recovered, moved or failed over.
pub fn has_skipped_epochs(before: i32, now: i32) -> bool {
    now.saturating_sub(before) >= SKIPPED_EPOCHS && !is_promoted(before, now)
}

/// Whether the log is a complete copy that a cluster link has made.
pub fn is_promoted(before: i32, now: i32) -> bool {
    MIRRORED_EPOCHS.contains(&now.saturating_sub(before))
}

/// A position in a log. The log was truncated if the leader epoch ends before the offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Anchor {
    /// A hash of the topic id.
    pub topic: u32,
    pub epoch: i32,
    pub offset: i64,
}

/// For the input, repartition and changelog topics. Stamps stand in for an offset in the changelog.
pub type Anchors = [Option<Anchor>; 3];

/// A summary of a topic's leader epochs that fits into an offset's metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Output {
    /// A hash of the topic id.
    pub topic: u32,
    pub partitions: usize,
    pub skips: i64,
    /// When `skips` last rose, or 0.
    pub at: i64,
}

/// For the output, repartition, late and dead letter topics.
pub type Outputs = [Option<Output>; 4];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Loss {
    /// From this offset on.
    Input(i64),
    Repartition(i64),
    /// The changelog and the offsets end at different commits.
    Commits,
    /// An internal topic has skipped leader epochs. Says whether the state is rebuilt.
    Possible(bool),
}

impl Loss {
    pub fn rebuilds(self) -> bool {
        self != Loss::Possible(false)
    }
}

/// The first and the last Kafka timestamp of output that the rule may have written in commits that are lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Overlap(pub i64, pub i64);

impl Overlap {
    pub fn and(self, other: Overlap) -> Overlap {
        Overlap(self.0.min(other.0), self.1.max(other.1))
    }
}

/// The last loss that a partition has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovery {
    pub at: i64,
    pub loss: Loss,
    /// The number of the state's epoch after it.
    pub epoch: u64,
}

impl Recovery {
    pub fn describe(&self, setup: &Setup, index: i32) -> String {
        let name = setup.name(index);
        let what = match self.loss {
            Loss::Input(offset) => {
                format!("{name} was truncated, so the rule went back to offset {offset}")
            }
            Loss::Repartition(offset) => {
                format!(
                    "partition {index} of the repartition topic was truncated at offset {offset}"
                )
            }
            Loss::Commits => {
                format!("the changelog or the offsets of {name} lost their latest commits")
            }
            Loss::Possible(_) => {
                format!("partition {index} of an internal topic was recovered or moved")
            }
        };
        let state = match self.loss {
            _ if !setup.config.rule.is_stateful() => "",
            Loss::Possible(false) => {
                ". The state was kept, which is right after a move. After a recovery it can lack events or count them \
                 twice: set the rule's offsets back"
            }
            _ => ". The state was rebuilt from the input",
        };
        format!("{what} (found at {}){state}", iso_timestamp(self.at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_promotion_is_told_from_a_recovery_and_from_a_failover() {
        let (link, loss) = (4096, 65_536);
        // The task has seen 100 elections more than the copy or the backup.
        let kind = |skip| (is_promoted(100, skip), has_skipped_epochs(100, skip));
        assert_eq!(kind(200), (false, false));
        assert_eq!([link, 2 * link].map(kind), [(true, false); 2]);
        assert_eq!([1024, loss, link + loss].map(kind), [(false, true); 3]);
    }
}
