//! An open partition: reconciles the consumer group's offset with the offsets table.
//!
//! The table says which records are written. The group's commit says which *run* the offset belongs to, and fences
//! former owners: a task commits a higher epoch there, which only the partition's owner can, before it claims the
//! table's row. An offset without this metadata was set by an operator or a tool, and begins a new run.

use std::ops::Range;
use std::sync::Arc;

use ottla_connect::data::RawRecord;
use ottla_connect::rotate::Commit;
use ottla_connect::sink::{Assigned, Source, TopicPartition};

use super::offsets::{Advance, Claim, Key, Progress};

const PREFIX: &str = "jdbc1:";

pub fn random_id() -> String {
    let mut bytes = [0; 16];
    openssl::rand::rand_bytes(&mut bytes).expect("the system has random numbers");
    format!("{:032x}", u128::from_be_bytes(bytes))
}

/// A commit in the consumer group. Its metadata is `jdbc1:RUN:START:EPOCH:OFFSET:BEYOND:TOPIC_ID`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Mark {
    run: String,
    /// The offset at which the run began.
    start: i64,
    epoch: i64,
    offset: i64,
    /// The table's offset, if a task has found it beyond the end of the log. Otherwise 0.
    beyond: i64,
}

impl Mark {
    fn new_run(offset: i64, epoch: i64) -> Mark {
        Mark {
            run: random_id(),
            start: offset,
            epoch,
            offset,
            beyond: 0,
        }
    }

    /// `None` if the metadata was written for another offset or topic.
    fn decode(commit: &Commit, topic_id: &str) -> Option<Mark> {
        let fields: Vec<_> = commit
            .metadata
            .strip_prefix(PREFIX)?
            .splitn(6, ':')
            .collect();
        let [run, start, epoch, offset, beyond, id] = fields[..] else {
            return None;
        };
        let mark = Mark {
            run: run.to_owned(),
            start: start.parse().ok()?,
            epoch: epoch.parse().ok()?,
            offset: offset.parse().ok()?,
            beyond: beyond.parse().ok()?,
        };
        let is_run = run.len() == 32 && run.bytes().all(|b| b.is_ascii_hexdigit());
        (is_run && id == topic_id && mark.offset == commit.offset).then_some(mark)
    }
}

/// The task must read the partition again from the offset that it commits next, with a warning if one is given.
#[derive(Debug, PartialEq, Eq)]
pub struct Restart(pub Option<String>);

pub struct Partition {
    /// Differs for each time that a partition is opened.
    pub id: u64,
    key: Key,
    pub source: Source,
    mark: Mark,
    asked: Option<Mark>,
    committed: Option<Mark>,
    /// The table's row, once it is claimed.
    stored: Option<Progress>,
    /// Records below it are written, in a batch, or need no row.
    position: i64,
    /// The newest record that is not written yet.
    pub newest: Option<Arc<RawRecord>>,
    /// Where the next record is expected. It is ahead of `position` while records wait.
    pub received: i64,
    pub is_paused: bool,
    /// Whether offsets that are in the database now have other records.
    pub is_truncated: bool,
}

impl Partition {
    pub fn open(id: u64, assigned: &Assigned, source: Source) -> Partition {
        let TopicPartition { topic, partition } = assigned.partition.clone();
        let topic_id = source
            .topic_id
            .as_ref()
            .or(source.cluster_id.as_ref())
            .cloned()
            .unwrap_or_default();
        let offset = assigned.committed.offset;
        let mark = match Mark::decode(&assigned.committed, &topic_id) {
            Some(mark) => Mark {
                epoch: mark.epoch.saturating_add(1),
                ..mark
            },
            None => Mark::new_run(offset, 1),
        };
        Partition {
            id,
            key: Key {
                topic,
                topic_id,
                partition,
            },
            source,
            mark,
            asked: None,
            committed: None,
            stored: None,
            position: offset,
            newest: None,
            received: offset,
            is_paused: false,
            is_truncated: false,
        }
    }

    pub fn name(&self) -> String {
        format!("{}-{}", self.key.topic, self.key.partition)
    }

    /// The offset below which all records are in the database.
    pub fn durable(&self) -> i64 {
        self.mark.offset
    }

    pub fn is_claimed(&self) -> bool {
        self.stored.is_some()
    }

    /// Whether the task waits for a commit, because of a new run or epoch or a lower offset.
    pub fn needs_commit(&self) -> bool {
        let is_progress = |committed: &Mark| {
            committed.offset <= self.mark.offset
                && Mark {
                    offset: self.mark.offset,
                    ..committed.clone()
                } == self.mark
        };
        !self.committed.as_ref().is_some_and(is_progress)
    }

    pub fn pre_commit(&mut self) -> Option<Commit> {
        self.asked = (self.committed.as_ref() != Some(&self.mark)).then(|| self.mark.clone());
        let Mark {
            run,
            start,
            epoch,
            offset,
            beyond,
        } = self.asked.as_ref()?;
        let metadata = format!(
            "{PREFIX}{run}:{start}:{epoch}:{offset}:{beyond}:{}",
            self.key.topic_id
        );
        Some(Commit {
            offset: *offset,
            metadata,
        })
    }

    pub fn committed(&mut self) {
        self.committed = self.asked.take().or(self.committed.take());
    }

    pub fn claim(&self) -> Option<Claim> {
        let Mark {
            run,
            start,
            epoch,
            offset,
            ..
        } = &self.mark;
        (!self.is_claimed() && !self.needs_commit()).then(|| Claim {
            partition: self.id,
            key: self.key.clone(),
            start: Progress {
                run: run.clone(),
                epoch: *epoch,
                offset: *start,
                last_record: String::new(),
            },
            has_advanced: offset > start,
        })
    }

    pub fn superseded(&mut self, epoch: i64) {
        self.mark.epoch = epoch.saturating_add(1);
    }

    pub fn granted(&mut self, stored: Progress) -> Result<(), Restart> {
        let (committed, written) = (self.mark.offset, stored.offset);
        if written < committed {
            self.mark.offset = written;
            return Err(Restart(Some(format!(
                "the database has lost offsets {written} to {} of {}, as after a restore; they are written again",
                committed - 1,
                self.name()
            ))));
        }
        if written > committed && self.source.end_offset.is_some_and(|end| written > end) {
            if self.mark.beyond == written {
                return Err(self.truncated(committed..written));
            }
            // A former owner may have read on after the log's end was looked up. It is fenced now.
            self.mark.beyond = written;
            return Err(Restart(None));
        }
        self.stored = Some(stored);
        Ok(())
    }

    /// The log was truncated at one of these offsets, which the table has passed and which are used again.
    fn truncated(&mut self, offsets: Range<i64>) -> Restart {
        self.is_truncated = true;
        let intact = self.source.intact_end.filter(|end| offsets.contains(end));
        self.begin_run(intact.unwrap_or(offsets.start));
        Restart(Some(format!(
            "{} has lost records that are in the database; writing continues at offset {}, which can repeat rows",
            self.name(),
            self.mark.offset
        )))
    }

    pub fn begin_run(&mut self, offset: i64) {
        self.mark = Mark::new_run(offset, self.mark.epoch.saturating_add(1));
        self.stored = None;
    }

    /// Whether the record is in the database already.
    pub fn is_written(&mut self, record: &RawRecord) -> Result<bool, Restart> {
        let Some(stored) = self
            .stored
            .as_ref()
            .filter(|stored| record.offset < stored.offset)
        else {
            return Ok(false);
        };
        let (committed, written) = (self.mark.offset, stored.offset);
        let (last, fingerprint) = stored.last().unwrap_or((-1, ""));
        if record.offset == last && fingerprint != self.source.fingerprint(record) {
            return Err(self.truncated(committed..written));
        }
        // The table has passed this offset without a row, as for a transaction marker or a filtered record.
        if record.offset > last && self.may_be_reused(record.offset) {
            return Err(self.truncated(committed.max(last + 1)..written));
        }
        Ok(true)
    }

    /// Moves past offsets that have no record for the sink. If the table's last record had one of them, only the leader
    /// epochs can tell compaction from truncation.
    pub fn skip(&mut self, position: i64) -> Result<(), Restart> {
        let retained = self.position.max(self.source.start_offset.unwrap_or(0));
        if let Some(stored) = &self.stored
            && let Some((last, _)) = stored.last()
            && (retained..position).contains(&last)
            && self.may_be_reused(last)
        {
            return Err(self.truncated(self.mark.offset..stored.offset));
        }
        self.pass(position);
        Ok(())
    }

    /// Whether a leader that came after the group's commit may have written this offset.
    fn may_be_reused(&self, offset: i64) -> bool {
        self.source.intact_end.is_some_and(|end| end <= offset)
    }

    /// Moves past a record that the next transaction accounts for.
    pub fn take(&mut self, record: &Arc<RawRecord>) {
        self.newest = Some(record.clone());
        self.pass(record.offset + 1);
    }

    pub fn pass(&mut self, position: i64) {
        self.position = position;
        // The group's offset waits until the written records are recognized, in case the log was truncated.
        if let Some(stored) = self
            .stored
            .as_ref()
            .filter(|stored| position >= stored.offset)
        {
            self.mark.offset = stored.offset;
        }
    }

    /// What the next transaction does with the partition's row, if it has moved or is to be `checked` anyway.
    pub fn advance(&self, checked: bool) -> Option<Advance> {
        let stored = self
            .stored
            .as_ref()
            .filter(|stored| checked || self.position > stored.offset)?;
        Some(Advance {
            partition: self.id,
            key: self.key.clone(),
            from: stored.offset,
            to: Progress {
                offset: self.position.max(stored.offset),
                last_record: self.last_record(self.newest.as_deref()),
                ..stored.clone()
            },
        })
    }

    /// What the row's `last_record` becomes in a transaction that ends with this record, or has none.
    pub fn last_record(&self, record: Option<&RawRecord>) -> String {
        match (record, &self.stored) {
            (Some(record), _) => format!("{}:{}", record.offset, self.source.fingerprint(record)),
            (None, Some(stored)) => stored.last_record.clone(),
            (None, None) => String::new(),
        }
    }

    pub fn advanced(&mut self, to: Progress) {
        self.newest.take_if(|record| record.offset < to.offset);
        if self.is_claimed() {
            self.stored = Some(to);
            self.pass(self.position);
        }
    }
}
