//! What a task stores about a partition, besides the engine's state.

use std::collections::{BTreeMap, BTreeSet};

use ottla_sql::engine::{Event, Rule};
use serde::{Deserialize, Serialize};

use super::Topic;
use super::clock::{Clock, is_plausible};
use super::outputs::Outputs;
use super::partitioners::Partitioners;
use super::recovery::{Anchors, Recovery};

/// The changelog key of the [`Checkpoint`].
pub const CHECKPOINT_KEY: &[u8] = b"checkpoint1";
/// The changelog keys of the engine's records start with this byte.
pub const STATE_PREFIX: u8 = b's';

/// The default of `offset.metadata.max.bytes`.
const MAX_METADATA_BYTES: usize = 4096;

/// The numbers of the epochs in which a job begins to repartition are multiples of this.
const MOVE_EPOCHS: u64 = 1 << 32;

/// Identifies one build of a job's state. Clearing or rebuilding the state starts a new epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Epoch {
    /// A hash of the changelog's topic id. A new changelog starts the numbers again.
    pub lineage: u64,
    pub number: u64,
    /// A hash of everything that determines what the state holds.
    pub layout: u64,
}

impl Epoch {
    /// The number with which all partitions begin to repartition, however often each has rebuilt its own state.
    pub fn next_move(number: u64) -> u64 {
        (number + 1).next_multiple_of(MOVE_EPOCHS)
    }

    /// Whether the epoch begins with the state of the previous one, instead of a replay.
    pub fn moves_state(self) -> bool {
        self.number.is_multiple_of(MOVE_EPOCHS)
    }
}

/// Counts the records that a rule could not use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tally {
    pub count: u64,
    /// When the last one was found, and its partition and offset.
    pub last: (i64, i32, i64),
}

impl Tally {
    pub fn add(&mut self, index: i32, offset: i64, now: i64) {
        self.count += 1;
        self.last = (now, index, offset);
    }
}

/// A partition's progress. It is written as JSON to the changelog in every transaction that concerns the partition.
/// Times are in milliseconds, and `i64::MIN` means none. Release 6d19166e has the fields before `content`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Checkpoint {
    pub topic: String,
    pub topic_id: String,
    /// Random for each commit, and repeated in the offset's mark. It proves that this state belongs to that offset.
    pub stamp: u64,
    pub epoch: Epoch,
    /// Another task has started this later epoch, so the state must be rebuilt.
    pub wanted_epoch: Option<u64>,

    /// The input offset at which the job started.
    pub first: i64,
    /// The next input offset to read.
    pub next: i64,
    pub watermark: i64,
    /// The distance between Kafka timestamps and event times.
    pub lag: i64,
    pub partitioners: Partitioners,
    /// The watermark at which every known window and row is complete. The wall clock moves it no further.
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

    /// A hash of what the state holds, wherever it is.
    pub content: Option<u64>,
    /// A hash of the statement's key.
    pub key: u64,
    /// The number of partitions that have state.
    pub shards: i32,
    /// Whether anything is stored in format 2.
    pub is_format_2: bool,
    /// Whether alert ids depend on the topic id.
    pub scoped: bool,
    pub clock: Clock,
    /// When the partition was added to a job that repartitions.
    pub added_at: i64,
    /// The time before which the state has written its rows.
    pub completed: i64,
    /// The state's watermark when the job began to repartition.
    pub closed: i64,
    /// The number of input partitions until then.
    pub direct_partitions: i32,
    /// The input partitions that have more history or state to send in this epoch.
    pub loading: BTreeSet<i32>,
    /// Replayed events from this time on do produce output. `i64::MAX` means none.
    pub answer_from: i64,
    /// Whether the state knows exactly which ones do, so that `answer_from` is needed only if the changelog is lost.
    pub knows_rows: bool,
    /// The `answer_from` of the next epoch: the time of the first row that has not been evaluated.
    pub unanswered: i64,
    /// No session or chain that the state depends on starts before this time. `i64::MAX` means none.
    pub sessions_since: i64,
    /// If a later stage has their rows: the watermark at which `sessions_since` is next raised, and its next value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_sessions: Option<(i64, i64)>,
    /// Windows that this watermark closes hold only the history of a new rule.
    pub history_end: i64,
    /// The latest plausible event time in that history.
    pub history_newest: i64,
    /// The horizon of the events that were dated in the future. It counts once that time has come.
    pub future_horizon: i64,
    /// When the state was built from less history than the statement reads.
    pub incomplete_at: i64,
    /// When a replay began within a chain, because of [`Rule::chain_limit_ms`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub chain_cut_at: Option<i64>,
    /// A time that the `floor` of every partition has reached. Only a flow, or a job that was one, keeps it.
    pub job_floor: Option<i64>,
    /// The highest `floor` of the job when the epoch began. An added input, or one whose checkpoint was lost, can be behind it.
    pub highest_floor: i64,
    /// Whether the state is being loaded for other inputs, or after an edit to or from a flow.
    pub is_reshaping: bool,
    pub late: Tally,
    pub skipped: Tally,
    /// Stored only in the offset's mark.
    #[serde(skip)]
    pub anchors: Anchors,
    #[serde(skip)]
    pub recovery: Option<Recovery>,
    #[serde(skip)]
    pub outputs: Outputs,
}

impl Default for Checkpoint {
    fn default() -> Checkpoint {
        Checkpoint::new(&Topic::default(), 0)
    }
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
            content: None,
            key: 0,
            shards: 0,
            is_format_2: false,
            scoped: false,
            clock: Clock::default(),
            added_at: i64::MIN,
            completed: i64::MIN,
            closed: i64::MIN,
            direct_partitions: 0,
            loading: BTreeSet::new(),
            answer_from: i64::MAX,
            knows_rows: false,
            unanswered: i64::MAX,
            sessions_since: i64::MAX,
            next_sessions: None,
            history_end: i64::MIN,
            history_newest: i64::MIN,
            future_horizon: i64::MIN,
            incomplete_at: i64::MIN,
            chain_cut_at: None,
            job_floor: None,
            highest_floor: i64::MIN,
            is_reshaping: false,
            late: Tally::default(),
            skipped: Tally::default(),
            anchors: Anchors::default(),
            recovery: None,
            outputs: Outputs::default(),
        }
    }

    /// The metadata of the offset in the repartition topic. It is empty if brokers would refuse its size.
    pub fn encode_unprocessed(&self) -> String {
        let json = serde_json::to_string(&self.unprocessed).ok();
        json.filter(|json| json.len() <= MAX_METADATA_BYTES)
            .unwrap_or_default()
    }

    /// Makes idle partitions advance until the results of this event are written.
    pub fn extend_horizon(&mut self, rule: &Rule, event: &Event, now: i64) {
        let horizon = match is_plausible(event.time(), event.origin().timestamp, now) {
            true => &mut self.horizon,
            false => &mut self.future_horizon,
        };
        *horizon = rule.completion(event.time()).1.max(*horizon);
    }

    /// Takes the state's [`State::sessions_since`](ottla_sql::engine::State::sessions_since), and remembers it for at
    /// least `memory_ms`. `watermark` is `None` while a rebuilt state does not have all its sessions yet.
    pub fn observe_sessions(&mut self, since: i64, watermark: Option<i64>, memory_ms: i64) {
        let (due, next) = self.next_sessions.unwrap_or((i64::MIN, i64::MAX));
        let mut next = (due, next.min(since));
        if let Some(watermark) = watermark
            // It is due, or an edit has made `memory_ms` shorter than the remaining wait.
            && !(1..=memory_ms).contains(&due.saturating_sub(watermark))
        {
            (self.sessions_since, next) = (next.1, (watermark.saturating_add(memory_ms), since));
        }
        self.sessions_since = self.sessions_since.min(since);
        self.next_sessions = (memory_ms > 0).then_some(next);
    }

    pub fn is_replaying(&self) -> bool {
        self.next < self.replay_until
    }

    /// The offset that the group has. A replay does not move it back.
    pub fn committed(&self) -> i64 {
        self.next.max(self.replay_until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shorter_memory_applies_at_once() {
        let mut progress = Checkpoint::default();
        progress.observe_sessions(7, Some(100), i64::MAX);
        (101..120).for_each(|watermark| progress.observe_sessions(i64::MAX, Some(watermark), 10));
        assert_eq!(progress.sessions_since, i64::MAX);
    }

    #[test]
    fn a_closed_session_is_remembered_while_a_later_stage_can_have_its_row() {
        for (memory_ms, forgotten_at) in [(0, 105), (10, 120)] {
            let mut progress = Checkpoint::default();
            for watermark in 100..140 {
                let since = if watermark < 105 { 7 } else { i64::MAX };
                progress.observe_sessions(since, Some(watermark), memory_ms);
                progress = serde_json::from_slice(&serde_json::to_vec(&progress).unwrap()).unwrap();
                let is_known = progress.sessions_since == 7;
                assert_eq!(
                    is_known,
                    watermark < forgotten_at,
                    "{memory_ms} {watermark}"
                );
            }
        }
    }
}
