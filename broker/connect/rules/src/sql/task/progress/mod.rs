//! A partition's [`Checkpoint`] in memory. A part with invariants has private fields, so its methods are all of its
//! transitions. Times are in milliseconds. A watermark starts at `i64::MIN`; any other time that can be absent is an `Option`.

pub mod arrivals;
mod delayed;
pub mod emitted;
mod event_time;
mod position;
mod rebuild;
mod repartition;
mod sessions;
mod written;

pub use self::event_time::EventTime;
pub use self::position::Position;
pub use self::rebuild::Rebuild;
pub use self::repartition::Repartition;
pub use self::sessions::Sessions;
pub use self::written::Written;
use crate::sql::task::formats::checkpoint::{Checkpoint, Tally};
use crate::sql::task::formats::epochs::{Anchors, Outputs, Overlap, Recovery};
use crate::sql::task::formats::ledger::Ledger;
use crate::sql::task::formats::partitioners::Partitioners;
use crate::sql::topics::Topic;

/// Reads a time that the engine or a stored format gives as `i64::MIN` if there is none.
pub fn unless_min(time: i64) -> Option<i64> {
    (time != i64::MIN).then_some(time)
}

/// The same for `i64::MAX`.
pub fn unless_max(time: i64) -> Option<i64> {
    (time != i64::MAX).then_some(time)
}

pub fn earlier(one: Option<i64>, other: Option<i64>) -> Option<i64> {
    one.into_iter().chain(other).min()
}

/// What the state was built for. Only recovery sets it.
pub struct Layout {
    pub topic: String,
    pub topic_id: String,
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
}

/// How far the other states of a job that repartitions had come when this one took over their keys.
pub struct Handover {
    /// When the partition was added.
    pub added_at: Option<i64>,
    /// The state's watermark when the job began to repartition.
    pub closed: i64,
    /// The number of input partitions until then.
    pub direct_partitions: i32,
    /// A time that the floor of every partition has reached. Only a flow, or a job that was one, keeps it.
    pub job_floor: Option<i64>,
    /// The highest floor of the job when the epoch began. An added input, or one whose checkpoint was lost, can be behind it.
    pub highest_floor: i64,
}

pub struct Progress {
    /// Random for each commit, and repeated in the offset's mark. It proves that this state belongs to that offset.
    pub stamp: u64,
    pub layout: Layout,
    pub position: Position,
    pub time: EventTime,
    pub written: Written,
    pub sessions: Sessions,
    pub rebuild: Rebuild,
    pub repartition: Repartition,
    pub handover: Handover,
    pub partitioners: Partitioners,
    /// Since format 3.
    pub ledger: Option<Ledger>,
    pub late: Tally,
    pub skipped: Tally,
    /// These are stored only in the offset's mark.
    pub anchors: Anchors,
    pub recovery: Option<Recovery>,
    pub outputs: Outputs,
    pub saved_at: Option<i64>,
    pub overlap: Option<Overlap>,
}

impl Progress {
    /// A start without state at this offset.
    pub fn new(input: &Topic, offset: i64) -> Progress {
        Progress::load(&Checkpoint {
            topic: input.name.clone(),
            topic_id: input.id.clone(),
            first: offset,
            next: offset,
            ..Checkpoint::default()
        })
    }

    pub fn load(stored: &Checkpoint) -> Progress {
        Progress {
            stamp: stored.stamp,
            layout: Layout {
                topic: stored.topic.clone(),
                topic_id: stored.topic_id.clone(),
                content: stored.content,
                key: stored.key,
                shards: stored.shards,
                is_format_2: stored.is_format_2,
                scoped: stored.scoped,
            },
            position: Position::load(stored),
            time: EventTime::load(stored),
            written: Written::load(stored),
            sessions: Sessions::load(stored),
            rebuild: Rebuild::load(stored),
            repartition: Repartition::load(stored),
            handover: Handover {
                added_at: unless_min(stored.added_at),
                closed: stored.closed,
                direct_partitions: stored.direct_partitions,
                job_floor: stored.job_floor,
                highest_floor: stored.highest_floor,
            },
            partitioners: stored.partitioners,
            ledger: stored.ledger.clone(),
            late: stored.late,
            skipped: stored.skipped,
            anchors: Anchors::default(),
            recovery: None,
            outputs: Outputs::default(),
            saved_at: None,
            overlap: None,
        }
    }

    pub fn checkpoint(&self) -> Checkpoint {
        let (layout, handover) = (&self.layout, &self.handover);
        let mut stored = Checkpoint {
            stamp: self.stamp,
            topic: layout.topic.clone(),
            topic_id: layout.topic_id.clone(),
            content: layout.content,
            key: layout.key,
            shards: layout.shards,
            is_format_2: layout.is_format_2,
            scoped: layout.scoped,
            added_at: handover.added_at.unwrap_or(i64::MIN),
            closed: handover.closed,
            direct_partitions: handover.direct_partitions,
            job_floor: handover.job_floor,
            highest_floor: handover.highest_floor,
            partitioners: self.partitioners,
            ledger: self.ledger.clone(),
            late: self.late,
            skipped: self.skipped,
            ..Checkpoint::default()
        };
        self.position.store(&mut stored);
        self.time.store(&mut stored);
        self.written.store(&mut stored);
        self.sessions.store(&mut stored);
        self.rebuild.store(&mut stored);
        self.repartition.store(&mut stored);
        stored
    }

    pub fn is_replaying(&self) -> bool {
        self.position.is_replaying()
    }

    /// Records that all input below this offset is handled. Returns whether that is news.
    #[inline]
    pub fn move_to(&mut self, next: i64) -> bool {
        if next <= self.position.next() {
            return false;
        }
        let was_replaying = self.is_replaying();
        self.position.seek(next);
        if was_replaying && !self.is_replaying() {
            self.time.end_replay();
        }
        true
    }

    /// Reads the input again from `start` up to the committed offset, without output.
    pub fn replay_from(&mut self, start: i64) {
        self.position.replay_from(start);
        self.time.begin_replay(self.position.is_replaying());
        self.partitioners = Partitioners::ALL;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Gives every number and flag another value, and no two numbers the same.
    fn vary(value: &mut Value, last: &mut i64) {
        match value {
            Value::Number(_) => {
                *last += 1;
                *value = json!(*last);
            }
            Value::Bool(flag) => *flag = !*flag,
            Value::String(text) => *text = format!("text {last}"),
            Value::Array(items) => items.iter_mut().for_each(|item| vary(item, last)),
            Value::Object(fields) => fields.values_mut().for_each(|field| vary(field, last)),
            Value::Null => {}
        }
    }

    #[test]
    fn every_stored_field_survives_a_load() {
        let empty = Checkpoint::default();
        assert_eq!(Progress::load(&empty).checkpoint(), empty);

        let optional = Checkpoint {
            wanted_epoch: Some(0),
            repartition_next: Some(0),
            content: Some(0),
            next_sessions: Some((0, 0)),
            chain_cut_at: Some(0),
            rejoined: vec![Default::default()],
            tables: [Default::default()].into(),
            inferred_at: Some(0),
            ledger: Some(Ledger::default()),
            archive_until: Some(0),
            job_floor: Some(0),
            unprocessed: [(3, 0)].into(),
            loading: [0].into(),
            ..empty.clone()
        };
        let mut json = serde_json::to_value(optional).unwrap();
        vary(&mut json, &mut 100);
        json["lag"] = json["clock"]["lag"].clone();
        let before = serde_json::to_value(empty).unwrap();
        for (name, value) in json.as_object().unwrap() {
            assert_ne!(*value, before[name], "{name}");
        }
        let full: Checkpoint = serde_json::from_value(json).unwrap();
        assert_eq!(Progress::load(&full).checkpoint(), full);
    }

    #[test]
    fn a_replay_keeps_the_committed_offset_and_ends_at_the_old_watermark() {
        let mut progress = Progress::load(&Checkpoint {
            next: 50,
            watermark: 9000,
            ..Checkpoint::default()
        });
        let seen = |progress: &Progress| {
            let (position, watermark) = (&progress.position, progress.time.watermark(0));
            (position.next(), position.committed(), watermark)
        };
        progress.replay_from(20);
        assert!(progress.move_to(30));
        assert!(!progress.move_to(30));
        assert_eq!(seen(&progress), (30, 50, i64::MIN));

        // A restart, and a second rebuild before the first has ended.
        let mut progress = Progress::load(&progress.checkpoint());
        progress.replay_from(10);
        progress.move_to(49);
        assert_eq!(seen(&progress), (49, 50, i64::MIN));
        progress.move_to(52);
        assert_eq!(seen(&progress), (52, 52, 9000));

        progress.replay_from(52);
        assert!(!progress.is_replaying());
        assert_eq!(seen(&progress), (52, 52, 9000));
    }
}
