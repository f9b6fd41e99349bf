//! One partition of `__share_group_state`: the stored progress of the groups that hash to it.
//!
//! All partitions of a group are in one shard, so resetting or deleting its offsets is atomic. Each record holds the
//! whole state of one group in one partition, and compaction removes the older ones. The format is not Kafka's.
//!
//! - Key: type i16, group id, topic id, partition i32.
//! - Value: version i16, metadata offset i64, leader epoch i32, lease i64, sequence i64, [`Progress`].

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};
use uuid::Uuid;

use super::{Progress, Span};
use crate::records::Reader;
use crate::records::wire::put_string;
use crate::shard::valid_group_id;
use crate::{Memory, Now, Partition, Position, Record, Recoveries, ReplayError};

/// Kafka's tools skip records of this type.
const KEY_TYPE: i16 = 1000;
/// How often the state of deleted topics is removed.
const SWEEP_INTERVAL_MS: i64 = 60_000;
const GROUP_BYTES: usize = 1024;
const ENTRY_BYTES: usize = 256;
/// Spans that [`ENTRY_BYTES`] includes. Groups that acknowledge in order need no more, so they never lack memory.
const FREE_SPANS: usize = 4;

/// Whether a topic that existed at an offset of the metadata log has been deleted since.
pub type IsDeleted = Box<dyn Fn(Uuid, i64) -> bool + Send>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Call {
    pub group_id: String,
    pub operation: Operation,
}

/// The topics of an operation existed at its `metadata_offset`.
///
/// Offsets may change only while a group has no members, which another coordinator knows. The caller therefore reads a
/// `stamp` with `Describe`, checks that the group is empty, and passes the stamp on. A member that joins in between
/// changes the stamp with `Initialize`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operation {
    /// Precedes each assignment of these partitions to a member.
    Initialize {
        metadata_offset: i64,
        partitions: Vec<Partition>,
    },
    /// Takes the lease.
    Open {
        partition: Partition,
        leader_epoch: i32,
    },
    /// `sequence` orders the writes under one lease.
    Write {
        partition: Partition,
        lease: i64,
        sequence: i64,
        progress: Progress,
    },
    Describe,
    Alter {
        stamp: i64,
        metadata_offset: i64,
        offsets: Vec<(Partition, i64)>,
    },
    /// `None`: all topics.
    Delete {
        stamp: i64,
        topics: Option<Vec<Uuid>>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    Done,
    Opened {
        lease: i64,
        progress: Progress,
    },
    Described {
        stamp: i64,
        partitions: Vec<Summary>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Summary {
    pub partition: Partition,
    pub leader_epoch: i32,
    pub start_offset: i64,
    /// See [`Progress::finished`].
    pub finished: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// Never from the shard itself. The call may have taken effect.
    #[error("The coordinator of the share group's state is not available.")]
    Unavailable,
    #[error("The partition was never assigned to a member of the share group.")]
    Uninitialized,
    /// The leader epoch, lease or stamp is outdated.
    #[error("The state of the share group has changed.")]
    Fenced,
    #[error("The coordinator has no memory for more share group state.")]
    NoMemory,
}

#[derive(Debug, Clone)]
struct Entry {
    metadata_offset: i64,
    leader_epoch: i32,
    /// 0 if nobody holds it.
    lease: i64,
    sequence: i64,
    progress: Progress,
}

impl Entry {
    fn new(metadata_offset: i64, progress: Progress) -> Entry {
        Entry {
            metadata_offset,
            leader_epoch: 0,
            lease: 0,
            sequence: 0,
            progress,
        }
    }

    fn weight(&self) -> usize {
        // The first record's own span is free too, so that a group can always advance one record at a time.
        let spans = &self.progress.spans;
        let free = FREE_SPANS + usize::from(spans.first().is_some_and(|first| first.length == 1));
        ENTRY_BYTES + spans.len().saturating_sub(free) * size_of::<Span>()
    }

    fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(64);
        out.put_i16(0);
        out.put_i64(self.metadata_offset);
        out.put_i32(self.leader_epoch);
        out.put_i64(self.lease);
        out.put_i64(self.sequence);
        self.progress.encode(&mut out);
        out.freeze()
    }

    fn decode(value: &[u8]) -> Result<Entry, ReplayError> {
        let mut input = Reader::new(value);
        let (kind, version) = ("share state", input.i16("value version")?);
        if version != 0 {
            return Err(ReplayError::UnknownVersion { kind, version });
        }
        Ok(Entry {
            metadata_offset: input.i64("metadata offset")?,
            leader_epoch: input.i32("leader epoch")?,
            lease: input.i64("lease")?,
            sequence: input.i64("sequence")?,
            progress: Progress::decode(&mut input)?,
        })
    }
}

struct Group {
    /// Not stored. A group without state has the stamp 0.
    stamp: i64,
    entries: BTreeMap<Partition, Entry>,
}

type Writes = Vec<(Partition, Option<Entry>)>;

/// Follows the [crate's contract](crate), but evicts nothing.
pub struct StateShard {
    groups: BTreeMap<String, Group>,
    is_deleted: IsDeleted,
    recoveries: Option<Box<dyn Recoveries>>,
    /// The last lease or stamp. They also follow the wall clock, so that they do not repeat after a deletion or a reload.
    serial: i64,
    partitions: usize,
    bytes: usize,
    room_bytes: usize,
    sweep_ms: i64,
}

impl StateShard {
    pub fn new(is_deleted: IsDeleted) -> StateShard {
        StateShard {
            groups: BTreeMap::new(),
            is_deleted,
            recoveries: None,
            serial: 0,
            partitions: 0,
            bytes: 0,
            room_bytes: usize::MAX,
            sweep_ms: 0,
        }
    }

    /// Corrects progress that was stored before a recovery of its partition.
    pub fn with_recoveries(mut self, recoveries: Box<dyn Recoveries>) -> StateShard {
        self.recoveries = Some(recoveries);
        self
    }

    /// An entry's progress, without the records that its partition has lost.
    fn progress(&self, group_id: &str, partition: Partition, entry: &Entry) -> Progress {
        let mut progress = entry.progress.clone();
        let position = Position {
            group_id,
            partition,
            offset: progress.end_offset(),
            leader_epoch: entry.leader_epoch,
            commit_ms: None,
        };
        if let Some(end_offset) = self.recoveries.as_ref().and_then(|r| r.correct(position)) {
            progress.truncate(end_offset);
        }
        progress
    }

    /// # Errors
    /// If the record cannot be read; the state is then unchanged.
    pub fn replay(
        &mut self,
        now: Now,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), ReplayError> {
        let mut key = Reader::new(key);
        if key.i16("key type")? != KEY_TYPE {
            return Ok(());
        }
        let id = key.string("group id")?;
        let partition = (
            Uuid::from_bytes(key.array("topic id")?),
            key.i32("partition")?,
        );
        key.end()?;
        let entry = value.map(Entry::decode).transpose()?;
        if !self.groups.contains_key(&id) {
            self.bytes += GROUP_BYTES + id.len();
            let (stamp, entries) = (self.next_serial(now), BTreeMap::new());
            self.groups.insert(id.clone(), Group { stamp, entries });
        }
        let entries = &mut self.groups.get_mut(&id).expect("it was just added").entries;
        let old = match entry {
            Some(entry) => {
                self.serial = self.serial.max(entry.lease);
                self.bytes += entry.weight();
                self.partitions += 1;
                entries.insert(partition, entry)
            }
            None => entries.remove(&partition),
        };
        self.bytes -= old.as_ref().map_or(0, Entry::weight);
        self.partitions -= usize::from(old.is_some());
        if entries.is_empty() {
            self.bytes -= GROUP_BYTES + id.len();
            self.groups.remove(&id);
        }
        Ok(())
    }

    /// The records are replayed already. A failure has none.
    pub fn handle(&mut self, now: Now, call: Call) -> (Vec<Record>, Result<Outcome, Failure>) {
        let id = &call.group_id;
        let serial = self.next_serial(now);
        let is_initialize = matches!(call.operation, Operation::Initialize { .. });
        let decided = self.decide(id, serial, call.operation);
        let (writes, outcome) = match decided {
            Ok((writes, _)) if !self.fits(id, &writes) => {
                return (Vec::new(), Err(Failure::NoMemory));
            }
            Ok(decided) => decided,
            Err(failure) => return (Vec::new(), Err(failure)),
        };
        let records = self.write(now, id, writes);
        if let Some(group) = self.groups.get_mut(id).filter(|_| is_initialize) {
            group.stamp = serial;
        }
        (records, Ok(outcome))
    }

    fn decide(
        &self,
        id: &str,
        serial: i64,
        operation: Operation,
    ) -> Result<(Writes, Outcome), Failure> {
        let group = self.groups.get(id);
        let entries = group.into_iter().flat_map(|group| &group.entries);
        let entry = |partition: &Partition| group.and_then(|group| group.entries.get(partition));
        let current = group.map_or(0, |group| group.stamp);
        let writes = match operation {
            Operation::Describe => {
                let summary = |(partition, entry): (&Partition, &Entry)| {
                    let progress = self.progress(id, *partition, entry);
                    Summary {
                        partition: *partition,
                        leader_epoch: entry.leader_epoch,
                        start_offset: progress.start_offset,
                        finished: progress.finished(),
                    }
                };
                let (stamp, partitions) = (current, entries.map(summary).collect());
                return Ok((Vec::new(), Outcome::Described { stamp, partitions }));
            }
            _ if !valid_group_id(id) => return Err(Failure::Uninitialized),
            Operation::Initialize {
                metadata_offset,
                partitions,
            } => {
                let missing = partitions
                    .into_iter()
                    .filter(|partition| entry(partition).is_none());
                missing
                    .map(|partition| {
                        (
                            partition,
                            Some(Entry::new(metadata_offset, Progress::UNSET)),
                        )
                    })
                    .collect()
            }
            Operation::Open {
                partition,
                leader_epoch,
            } => {
                let old = entry(&partition).ok_or(Failure::Uninitialized)?;
                if leader_epoch < old.leader_epoch {
                    return Err(Failure::Fenced);
                }
                let (lease, progress) = (serial, self.progress(id, partition, old));
                let new = Entry {
                    leader_epoch,
                    lease,
                    sequence: 0,
                    progress: progress.clone(),
                    ..*old
                };
                return Ok((
                    vec![(partition, Some(new))],
                    Outcome::Opened { lease, progress },
                ));
            }
            Operation::Write {
                partition,
                lease,
                sequence,
                progress,
            } => {
                let old = entry(&partition)
                    .filter(|old| old.lease == lease && lease != 0 && progress.is_valid());
                let old = old.ok_or(Failure::Fenced)?;
                // A delayed duplicate must not replace a later write. An unchanged write only checks the lease.
                let new = (sequence > old.sequence && progress != old.progress).then_some(Entry {
                    sequence,
                    progress,
                    ..*old
                });
                new.map(|new| (partition, Some(new))).into_iter().collect()
            }
            Operation::Alter { stamp, .. } | Operation::Delete { stamp, .. }
                if stamp != current =>
            {
                return Err(Failure::Fenced);
            }
            Operation::Alter {
                metadata_offset,
                offsets,
                ..
            } => {
                // The leader epoch keeps earlier recoveries from changing the new offset.
                let new = |partition, offset: i64| {
                    Some(Entry {
                        leader_epoch: self
                            .recoveries
                            .as_ref()
                            .map_or(0, |r| r.recovery_epoch(partition)),
                        ..Entry::new(metadata_offset, Progress::at(offset.max(-1)))
                    })
                };
                offsets
                    .into_iter()
                    .map(|(partition, offset)| (partition, new(partition, offset)))
                    .collect()
            }
            Operation::Delete { topics, .. } => {
                let topics = topics.map(std::collections::BTreeSet::from_iter);
                let named = entries.filter(|((topic, _), _)| {
                    topics.as_ref().is_none_or(|named| named.contains(topic))
                });
                named.map(|(partition, _)| (*partition, None)).collect()
            }
        };
        Ok((writes, Outcome::Done))
    }

    fn fits(&self, id: &str, writes: &Writes) -> bool {
        let group = self.groups.get(id);
        let growth = |(partition, new): &(Partition, Option<Entry>)| {
            let old = group.and_then(|group| group.entries.get(partition));
            // The records repeat the group id, and are all in memory at once.
            let key_bytes = if old.is_none() { id.len() } else { 0 };
            (new.as_ref().map_or(0, Entry::weight) + key_bytes)
                .saturating_sub(old.map_or(0, Entry::weight))
        };
        writes.iter().map(growth).sum::<usize>() <= self.room_bytes
    }

    fn write(&mut self, now: Now, id: &str, writes: Writes) -> Vec<Record> {
        let mut records = Vec::with_capacity(writes.len());
        for ((topic, index), entry) in writes {
            let mut key = BytesMut::with_capacity(24 + id.len());
            key.put_i16(KEY_TYPE);
            put_string(&mut key, id);
            key.put_slice(topic.as_bytes());
            key.put_i32(index);
            let (key, value) = (key.freeze(), entry.as_ref().map(Entry::encode));
            self.replay(now, &key, value.as_deref())
                .expect("a record of our own can be read");
            records.push(Record { key, value });
        }
        records
    }

    fn next_serial(&mut self, now: Now) -> i64 {
        self.serial = self
            .serial
            .saturating_add(1)
            .max(now.wall_ms.saturating_mul(1 << 16));
        self.serial
    }

    /// Removes the state of deleted topics.
    pub fn tick(&mut self, now: Now) -> Vec<Record> {
        self.sweep_ms = now.steady_ms + SWEEP_INTERVAL_MS;
        let mut deleted: Vec<(String, Writes)> = Vec::new();
        for (id, group) in &self.groups {
            let gone = group
                .entries
                .iter()
                .filter(|((topic, _), entry)| (self.is_deleted)(*topic, entry.metadata_offset));
            let gone: Writes = gone.map(|(partition, _)| (*partition, None)).collect();
            if !gone.is_empty() {
                deleted.push((id.clone(), gone));
            }
        }
        deleted
            .into_iter()
            .flat_map(|(id, writes)| self.write(now, &id, writes))
            .collect()
    }

    /// When [`StateShard::tick`] is due, by [`Now::steady_ms`].
    pub fn next_deadline_ms(&self) -> Option<i64> {
        (!self.groups.is_empty()).then_some(self.sweep_ms)
    }

    /// Pairs of a group and a partition that have state.
    pub fn partitions(&self) -> usize {
        self.partitions
    }

    pub fn memory(&self) -> Memory {
        Memory {
            pinned_bytes: self.bytes,
            ..Memory::default()
        }
    }

    /// Lets the state grow by `more_bytes`.
    pub fn may_pin(&mut self, more_bytes: usize) {
        self.room_bytes = more_bytes;
    }
}
