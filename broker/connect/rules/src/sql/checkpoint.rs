//! What a task stores about a partition, besides the engine's state.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::partitioners::Partitioners;
use super::topics::Topic;

/// The changelog key of the [`Checkpoint`].
pub const CHECKPOINT_KEY: &[u8] = b"checkpoint1";
/// The changelog keys of the engine's records start with this byte.
pub const STATE_PREFIX: u8 = b's';

/// The metadata of a committed offset: `sql1:PARTITIONS:STAMP:FLOOR:REPARTITIONS`. Tools that set offsets drop it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mark {
    /// The input's partition count, or 0 if the statement has no state.
    pub partitions: i32,
    pub stamp: u64,
    pub floor: i64,
    pub repartitions: bool,
}

impl Mark {
    pub fn encode(&self) -> String {
        format!(
            "sql1:{}:{}:{}:{}",
            self.partitions, self.stamp, self.floor, self.repartitions
        )
    }

    pub fn decode(metadata: &str) -> Option<Mark> {
        let mut fields = metadata.strip_prefix("sql1:")?.split(':');
        Some(Mark {
            partitions: fields.next()?.parse().ok()?,
            stamp: fields.next()?.parse().ok()?,
            floor: fields.next()?.parse().ok()?,
            repartitions: fields.next()?.parse().ok()?,
        })
    }
}

/// Identifies one build of a job's state. Clearing or rebuilding the state starts a new epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Epoch {
    /// A hash of the changelog's topic id. A new changelog starts the numbers again.
    pub lineage: u64,
    pub number: u64,
    /// A hash of everything that determines what the state holds.
    pub layout: u64,
}

/// A partition's progress. It is written as JSON to the changelog in every transaction that concerns the partition.
/// Times are in milliseconds, and `i64::MIN` means none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    pub topic: String,
    pub topic_id: String,
    /// Random for each commit, and repeated in the [`Mark`]. It proves that this state belongs to that offset.
    pub stamp: u64,
    pub epoch: Epoch,
    /// Another task has started this later epoch, so the state must be rebuilt.
    pub wanted_epoch: Option<u64>,

    /// The input offset at which the job started.
    pub first: i64,
    /// The next input offset to read.
    pub next: i64,
    pub watermark: i64,
    /// The engine's distance between Kafka timestamps and event times.
    pub lag: i64,
    pub partitioners: Partitioners,
    /// The watermark at which every known window is closed. An idle partition advances no further.
    pub horizon: i64,

    /// The highest Kafka timestamp that was read.
    pub newest: i64,
    /// The most that an event time was ahead of its Kafka timestamp. It converts an event time to a replay offset.
    pub lead: i64,
    /// The highest watermark that the state has had in any epoch. A replay must cover the history before it.
    pub floor: i64,
    /// Input below this offset was handled in an earlier epoch, and is replayed without output.
    pub replay_until: i64,
    /// The input's watermark when the replay is complete.
    pub replay_watermark: i64,
    /// Windows that this watermark closes were written in an earlier epoch.
    pub emitted: i64,

    pub repartition_id: String,
    /// The epoch in which the job last began to repartition. Older records were dealt with when it stopped doing so.
    pub repartition_epoch: u64,
    /// The next offset to read in the repartition topic. `None` is its start.
    pub repartition_next: Option<i64>,
    /// For each input partition, the first offset that an earlier epoch sent here and never processed. Replayed
    /// events from that offset on do produce output.
    pub unprocessed: BTreeMap<i32, i64>,
}

impl Checkpoint {
    /// A start without state at this offset.
    pub fn new(input: &Topic, offset: i64) -> Checkpoint {
        Checkpoint {
            topic: input.name.clone(),
            topic_id: input.id.clone(),
            stamp: 0,
            epoch: Epoch::default(),
            wanted_epoch: None,
            first: offset,
            next: offset,
            watermark: i64::MIN,
            lag: 0,
            partitioners: Partitioners::ALL,
            horizon: i64::MIN,
            newest: i64::MIN,
            lead: i64::MIN,
            floor: i64::MIN,
            replay_until: 0,
            replay_watermark: i64::MIN,
            emitted: i64::MIN,
            repartition_id: String::new(),
            repartition_epoch: 0,
            repartition_next: None,
            unprocessed: BTreeMap::new(),
        }
    }

    pub fn is_replaying(&self) -> bool {
        self.next < self.replay_until
    }

    /// The offset that the group has. A replay does not move it back.
    pub fn committed(&self) -> i64 {
        self.next.max(self.replay_until)
    }
}
