//! What the comparisons read and return. They know nothing of the network.

use crate::migrate::cluster::Failure;
use crate::migrate::report::Finding;

/// A committed record, reduced to hashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record {
    pub offset: i64,
    pub timestamp: i64,
    /// Of the key; of the whole content if the key is null.
    pub key: u128,
    /// Of the key, the value and the headers.
    pub content: u64,
    pub is_append_time: bool,
    pub is_tombstone: bool,
}

impl Record {
    /// Whether the timestamp of a copy is expected to differ. A LogAppendTime topic stamps the copy again, and
    /// MirrorMaker stamps a record that has no timestamp.
    fn is_restamped(&self, copy: &Record) -> bool {
        self.timestamp < 0 || (self.is_append_time && copy.is_append_time)
    }

    /// The record of a link, whose copy has the same offset and is never stamped again.
    pub fn pinned(self) -> Record {
        Record {
            content: self
                .content
                .wrapping_add((self.offset as u64).wrapping_mul(ODD)),
            is_append_time: false,
            ..self
        }
    }

    pub fn matches(&self, copy: &Record) -> bool {
        self.content == copy.content
            && (self.timestamp == copy.timestamp || self.is_restamped(copy))
    }

    pub fn hash(&self) -> u64 {
        self.content ^ (self.timestamp as u64).wrapping_mul(ODD)
    }

    /// The hash of both this record and a copy that matches it.
    pub fn shared_hash(&self, copy: &Record) -> u64 {
        match self.is_restamped(copy) {
            true => self.content,
            false => self.hash(),
        }
    }
}

/// The offsets of a partition when the comparison began.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    pub start: i64,
    /// The last stable offset: records are compared up to here.
    pub end: i64,
    pub high_watermark: i64,
}

impl Bounds {
    /// Whether a consumer can resume here without an offset reset.
    pub fn contains(&self, offset: i64) -> bool {
        (self.start..=self.high_watermark).contains(&offset)
    }
}

/// The committed records of one partition within its bounds.
pub trait Log {
    fn bounds(&self) -> Bounds;
    fn rewind(&mut self);
    async fn next(&mut self) -> Result<Option<Record>, Failure>;
    /// The most that the partition held before retention last deleted a batch, in bytes. Valid after the last record.
    fn bytes_before_retention(&self) -> u64;
}

/// When the source topic's settings allow records to be deleted.
#[derive(Clone, Copy, Debug, Default)]
pub struct Retention {
    /// Whether `cleanup.policy` includes `delete`.
    pub deletes: bool,
    /// Records with an earlier timestamp are past `retention.ms`.
    pub expired_before: Option<i64>,
    pub bytes: Option<u64>,
}

impl Retention {
    pub fn has_expired(&self, record: &Record) -> bool {
        let range = 0..self.expired_before.unwrap_or(0);
        self.deletes && range.contains(&record.timestamp)
    }

    pub fn is_full(&self, log: &impl Log) -> bool {
        self.deletes
            && self
                .bytes
                .is_some_and(|max| log.bytes_before_retention() >= max)
    }
}

const ODD: u64 = 0x9e37_79b9_7f4a_7c15;

/// The number of records compared on one side, and their hash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Digest {
    pub count: u64,
    pub hash: u64,
}

impl Digest {
    /// Adds records that follow those so far.
    pub fn append(&mut self, count: u64, hash: u64) {
        self.count += count;
        self.hash = self.hash.wrapping_mul(ODD).wrapping_add(hash);
    }

    /// Adds a record whose position does not matter.
    pub fn insert(&mut self, hash: u64) {
        self.count += 1;
        self.hash = self.hash.wrapping_add(hash);
    }

    /// Adds the records that were inserted into `other`.
    pub fn merge(&mut self, other: Digest) {
        self.count += other.count;
        self.hash = self.hash.wrapping_add(other.hash);
    }
}

/// A group's committed offsets in one partition.
#[derive(Clone, Copy, Debug)]
pub struct Position {
    pub source: i64,
    pub target: Option<i64>,
}

/// What a group would read on the target, compared with the source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Resume {
    /// The target offset of the record that the group would read next on the source, if the target has got that far.
    pub expected: Option<i64>,
    pub skipped: u64,
    pub reread: u64,
}

#[derive(Debug)]
pub struct Comparison {
    pub source: Digest,
    pub target: Digest,
    pub findings: Vec<Finding>,
    /// One for each position. `None` where differing records leave it undefined.
    pub resumes: Vec<Option<Resume>>,
}

pub const COPY_AGAIN: &str =
    "Repeat the migration with an empty target: MirrorMaker does not copy a deleted topic again.";
