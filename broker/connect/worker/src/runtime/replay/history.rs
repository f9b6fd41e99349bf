//! Decides, without I/O, which dead letters later records have superseded.
//!
//! It is told the letters, and then the records of the connector's topics. Its size depends only on the letters.
//! Within a partition the offset orders records, and between partitions the timestamp.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::hash::{BuildHasher, RandomState};

use ottla_connect::data::RawRecord;
use ottla_connect::sink::TopicPartition;
use ottla_connect_sdk::sinks::change::{Change, Effect};

/// The letters outside a round that are told from delivered records: about 40 MB.
pub const UNSELECTED_MAX: usize = 2_000_000;

/// The hash of a change.
type Key = (u64, u64);
/// The hash of a topic-partition.
type PartitionId = u64;
/// The hash of a record's position, key and value.
type RecordId = u64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Write,
    /// The connector has delivered a later record of its key, or will.
    Superseded,
    /// A later record of its key is a dead letter that this replay does not write after it.
    Overtaken,
    /// Whether it is superseded cannot be known, for this reason.
    Unverified(&'static str),
}

const MISSING: &str =
    "the connector's topics no longer have their records, so later ones may be gone too";
const UNREADABLE: &str =
    "a later record cannot be converted with the current configuration, so its key is unknown";
const TIE: &str = "another partition has a record of their key with the same timestamp";
const CHANGED: &str =
    "their key changed during the replay, for example because a schema was restored";

/// The latest records of a key, as seen from one partition.
#[derive(Clone, Copy)]
struct Latest {
    offset: i64,
    own_ms: i64,
    /// In all other partitions.
    other_ms: i64,
}

impl Default for Latest {
    fn default() -> Latest {
        Latest {
            offset: i64::MIN,
            own_ms: i64::MIN,
            other_ms: i64::MIN,
        }
    }
}

#[derive(Default)]
struct Later {
    delivered: Latest,
    /// Selected letters do not count for the offset, because they are written in their order.
    dead: Latest,
}

struct Letter {
    /// Whether its topic still has the record.
    is_found: bool,
    time_ms: i64,
}

/// The letters that a pass has given [`Verdict::Write`] so far.
#[derive(Default)]
pub struct Written {
    offsets: HashMap<(Key, PartitionId), i64>,
    /// The timestamp of the oldest one in each partition.
    pub oldest_ms: HashMap<TopicPartition, i64>,
}

#[derive(Default)]
pub struct History {
    hasher: RandomState,
    selected: HashMap<RecordId, Letter>,
    unselected: HashSet<RecordId>,
    /// By the change that a letter would undo, and the letter's partition.
    later: BTreeMap<(Key, PartitionId), Later>,
    /// The last offset that may have been delivered with an unknown key.
    unreadable: HashMap<PartitionId, i64>,
}

/// Letters are given as their records were, at their original positions.
impl History {
    fn key(&self, change: &Change, effect: Effect) -> Key {
        let half = |salt: u8| self.hasher.hash_one((salt, &change.key, effect));
        (half(0), half(1))
    }

    fn partition(&self, record: &RawRecord) -> PartitionId {
        self.hasher.hash_one((&record.topic, record.partition))
    }

    fn id(&self, record: &RawRecord) -> RecordId {
        let position = (&record.topic, record.partition, record.offset);
        self.hasher.hash_one((position, &record.key, &record.value))
    }

    pub fn select(&mut self, letter: &RawRecord, change: Option<&Change>) {
        let known = Letter {
            is_found: false,
            time_ms: letter.timestamp.unwrap_or(-1),
        };
        self.selected.insert(self.id(letter), known);
        if let Some(change) = change {
            let key = self.key(change, change.effect.undoes());
            let partition = self.partition(letter);
            self.later.entry((key, partition)).or_default();
        }
    }

    /// Notes a letter that is neither selected nor replayed. False at the limit: its record then counts as delivered.
    pub fn leave(&mut self, letter: &RawRecord) -> bool {
        let fits = self.unselected.len() < UNSELECTED_MAX;
        if fits {
            self.unselected.insert(self.id(letter));
        }
        fits
    }

    /// Takes a record of one of the connector's topics.
    pub fn see(&mut self, record: &RawRecord, change: &Change) {
        let (id, own) = (self.id(record), self.partition(record));
        let letter = self.selected.get_mut(&id);
        let is_selected = letter.is_some();
        if let Some(letter) = letter {
            letter.is_found = true;
            letter.time_ms = record.timestamp.unwrap_or(-1);
        }
        let is_dead = is_selected || self.unselected.contains(&id);
        let key = self.key(change, change.effect);
        let time_ms = record.timestamp.unwrap_or(i64::MAX);
        for ((_, partition), later) in self.later.range_mut((key, 0)..=(key, u64::MAX)) {
            let latest = match is_dead {
                true => &mut later.dead,
                false => &mut later.delivered,
            };
            if *partition != own {
                latest.other_ms = latest.other_ms.max(time_ms);
                continue;
            }
            latest.own_ms = latest.own_ms.max(time_ms);
            if !is_selected {
                latest.offset = latest.offset.max(record.offset);
            }
        }
    }

    /// Takes a record that the connector has passed, and that fails in a converter or transform now. Returns whether
    /// it may have been delivered.
    pub fn see_unreadable(&mut self, record: &RawRecord) -> bool {
        let id = self.id(record);
        let is_dead = self.selected.contains_key(&id) || self.unselected.contains(&id);
        if !is_dead {
            self.unreadable
                .insert(self.partition(record), record.offset);
        }
        !is_dead
    }

    /// Letters must come in the order in which they would be written.
    pub fn judge(&self, letter: &RawRecord, change: &Change, written: &mut Written) -> Verdict {
        let partition = self.partition(letter);
        let undone = (self.key(change, change.effect.undoes()), partition);
        let known = self.selected.get(&self.id(letter));
        let Some((known, later)) = known.zip(self.later.get(&undone)) else {
            return Verdict::Unverified(CHANGED);
        };
        let (Later { delivered, dead }, time_ms) = (later, known.time_ms);
        let is_later = |latest: &Latest| latest.offset > letter.offset || latest.other_ms > time_ms;
        let is_after = |offset: &i64| *offset > letter.offset;
        // The offset of a record that is not found may belong to an earlier topic of the same name.
        if is_later(delivered) || !known.is_found && delivered.own_ms > time_ms {
            Verdict::Superseded
        } else if is_later(dead)
            || !known.is_found && dead.own_ms >= time_ms
            || written.offsets.get(&undone).is_some_and(is_after)
        {
            Verdict::Overtaken
        } else if !known.is_found {
            Verdict::Unverified(MISSING)
        } else if self.unreadable.get(&partition).is_some_and(is_after) {
            Verdict::Unverified(UNREADABLE)
        } else if delivered.other_ms == time_ms || dead.other_ms == time_ms {
            Verdict::Unverified(TIE)
        } else {
            let own = (self.key(change, change.effect), partition);
            let offset = written.offsets.entry(own).or_insert(letter.offset);
            *offset = letter.offset.max(*offset);
            let oldest = written.oldest_ms.entry(TopicPartition::of(letter));
            let oldest = oldest.or_insert(time_ms);
            *oldest = time_ms.min(*oldest);
            Verdict::Write
        }
    }
}

#[cfg(test)]
mod tests;
