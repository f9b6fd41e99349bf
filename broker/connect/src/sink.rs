//! What the runtime asks of a sink. The runtime knows no sink, and a sink knows no runtime.
//!
//! The runtime calls one task's methods one after the other, from one thread:
//!
//! 1. [`SinkTask::identify`] for each assigned topic-partition, then [`SinkTask::open`] with what is committed for each.
//! 2. [`SinkTask::put`] with records of open topic-partitions, in the order of their offsets. Records that
//!    were filtered or dead-lettered do not come; [`SinkTask::passed`] says how far the runtime is.
//! 3. [`SinkTask::pre_commit`] at times: what to commit. The runtime commits it under its group
//!    generation, and says [`SinkTask::committed`] once that is durable. A stale task's commit is fenced
//!    there, so that its plan never becomes durable and its objects are never written.
//! 4. [`SinkTask::flush`] does the work that needs no new records: writes what may be written, closes what
//!    the clock says.
//! 5. [`SinkTask::close`] when topic-partitions are taken away.
//! 6. On a clean stop, [`SinkTask::finish`], then `flush` and commits until the sink is idle, then [`SinkTask::stop`].
//!
//! All methods return without waiting for the network: a sink that talks keeps its requests in flight and
//! says what became of them in `flush` and `pre_commit`. Time is an argument.

use std::sync::Arc;
use std::time::Duration;

use sha2::{Digest, Sha256};

use crate::config::Props;
use crate::data::{RawRecord, SinkRecord};
use crate::error::{ConnectError, ErrorKind};
use crate::rotate::Commit;

#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TopicPartition {
    pub topic: Arc<str>,
    pub partition: i32,
}

impl TopicPartition {
    /// Where the brokers have the record.
    pub fn of(record: &RawRecord) -> TopicPartition {
        TopicPartition {
            topic: record.topic.clone(),
            partition: record.partition,
        }
    }
}

/// How a sink's operation failed.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum SinkError {
    /// It may work later: the same call is made again. Nothing of the call was done. `put` never says
    /// so: a sink that takes records tries again by itself.
    #[error("{0}")]
    Retriable(ConnectError),
    /// The task cannot go on: it is shown FAILED with this.
    #[error("{0}")]
    Fatal(ConnectError),
}

/// The last cause of a failure that only an operator can resolve.
const NOT_RESTARTED: &str = "the task is not restarted automatically";

impl SinkError {
    /// A failure that a restart would repeat or make worse. The task stays FAILED until an operator restarts it.
    pub fn permanent(message: impl Into<String>) -> SinkError {
        let error = ConnectError::new(ErrorKind::Connect, message);
        SinkError::Fatal(error.because(ConnectError::config(NOT_RESTARTED)))
    }
}

/// Whether the error was made by [`SinkError::permanent`].
pub fn is_permanent(error: &ConnectError) -> bool {
    let mut causes = std::iter::successors(Some(error), |error| error.cause.as_deref());
    causes.any(|e| e.kind == ErrorKind::Config && e.message == NOT_RESTARTED)
}

/// A record that the sink cannot write, however often it is tried. By `errors.tolerance` it becomes a dead
/// letter, or the task fails.
#[derive(Clone, Debug, PartialEq)]
pub struct BadRecord {
    pub record: Arc<RawRecord>,
    pub error: ConnectError,
}

/// What became of a call.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Report {
    /// Records that cannot be written, of this batch or an earlier one. All others are taken.
    pub bad: Vec<BadRecord>,
    /// Topic-partitions from which nothing more should come for now, because the sink is behind.
    pub pause: Vec<TopicPartition>,
    pub resume: Vec<TopicPartition>,
    /// When the sink has something to do next, in milliseconds since 1970.
    pub wake_ms: Option<i64>,
    /// Whether what `pre_commit` has to say should not wait for the next interval.
    pub commit: bool,
    /// Records of which the output was there already, from before a crash.
    pub duplicates: u64,
    /// Manifests that were written.
    pub manifests: u64,
}

/// A topic-partition as it is opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assigned {
    pub partition: TopicPartition,
    /// Where reading begins: the committed offset and its metadata.
    pub committed: Commit,
    /// Of the brokers; `None` if they have not told.
    pub cluster_id: Option<String>,
}

/// The log that a topic-partition's offsets refer to. A field is `None` if the brokers do not report it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Source {
    pub cluster_id: Option<String>,
    /// In Kafka's notation (22 characters of base64). A re-created or mirrored topic has another id.
    pub topic_id: Option<String>,
    /// The partition's current leader epoch.
    pub leader_epoch: Option<i32>,
    /// The log start offset.
    pub start_offset: Option<i64>,
    /// The log end offset. No earlier task has read a record at or above it.
    pub end_offset: Option<i64>,
    /// After a leader change: no offset below this one has been truncated since the commit's metadata was written.
    pub intact_end: Option<i64>,
    /// Whether the offset at which reading begins was committed in a group that had had members on this cluster when the task started.
    /// False for a first start, after a reset, and for offsets that were copied from another cluster.
    pub resumed: bool,
    /// Set if this task has read other records at the offsets that follow.
    pub replaced: Option<Replaced>,
}

impl Source {
    /// 32 hexadecimal digits that tell a record from any other that has had its offset: in a topic of the same name, or
    /// in this one before a truncation. Delivered ids contain it, so its definition must never change.
    pub fn fingerprint(&self, record: &RawRecord) -> String {
        let log = self.topic_id.as_ref().or(self.cluster_id.as_ref());
        let mut hash = Sha256::new();
        hash.update(record.timestamp.unwrap_or(-1).to_be_bytes());
        for part in [
            log.map(String::as_bytes),
            record.key.as_deref(),
            record.value.as_deref(),
        ] {
            hash.update(part.map_or(u64::MAX, |p| p.len() as u64).to_be_bytes());
            hash.update(part.unwrap_or_default());
        }
        let digest = hash.finalize();
        let first = digest[..16].try_into().expect("a hash has 32 bytes");
        format!("{:032x}", u128::from_be_bytes(first))
    }
}

/// Why offsets are reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replaced {
    /// The topic was deleted and created again. Reading continues at the start of the new topic.
    Recreated,
    /// The partition has lost its newest records. Reading continues where the logs diverge.
    Truncated,
}

pub trait SinkTask: Send {
    /// Whether a record that the brokers compact away would be missed. Compacted topics are refused then, before
    /// [`SinkTask::open`].
    fn needs_every_record(&self) -> bool {
        false
    }

    /// Whether the runtime finishes the sink, as on a clean stop, before the task fails on a record that is not
    /// tolerated. Such a sink must never commit an offset beyond that record.
    fn drains_after_bad_record(&self) -> bool {
        false
    }

    /// Whether a truncation needs a new sink, which reads the uncommitted records again.
    fn restarts_after_truncation(&self) -> bool {
        false
    }

    /// Whether the destination stores offsets too, which can be ahead of the committed ones. The sink compares the
    /// records in between with the log before it commits another offset. Until then, commits keep their leader epoch, so
    /// that [`Source::intact_end`] never lies beyond a truncation.
    fn stores_offsets(&self) -> bool {
        false
    }

    /// For a sink that stores offsets: the partition has a new leader since it was opened, and `source` has the resulting
    /// [`Source::intact_end`]. Called before the sink gets any offset of the new leader.
    fn leader_changed(&mut self, _partition: &TopicPartition, _source: &Source) {}

    /// Whether the task must read again from its committed offsets. The runtime finishes the sink as on a clean stop,
    /// which lets it commit lower offsets, and starts a new consumer and sink.
    fn needs_restart(&self) -> bool {
        false
    }

    /// Sentences for the task's status about what has happened since the last call.
    fn take_warnings(&mut self) -> Vec<String> {
        Vec::new()
    }

    /// The consumer group's session timeout. Another task may own this task's topic-partitions once that much time
    /// has passed since the last successful commit. Called before the first [`SinkTask::open`].
    fn set_session_timeout(&mut self, _timeout: Duration) {}

    /// Names the source of a topic-partition that the next [`SinkTask::open`] opens.
    ///
    /// If the log is replaced while the task runs, both are called again, before any record of the new log is put and
    /// before anything is committed for it: after a truncation on the same sink without a `close` in between, after a
    /// re-creation on a new sink. The old sink gets only this call, and is then finished without commits for that
    /// topic-partition. By default the task then fails.
    fn identify(&mut self, partition: &TopicPartition, source: &Source) -> Result<(), SinkError> {
        let what = match source.replaced {
            None => return Ok(()),
            Some(Replaced::Recreated) => "was deleted and recreated",
            Some(Replaced::Truncated) => "was truncated",
        };
        Err(SinkError::permanent(format!(
            "{}-{} {what}, so its offsets now refer to other records. Stop the connector, reset its offsets \
             (DELETE /connectors/NAME/offsets), give it another destination, and resume it",
            partition.topic, partition.partition
        )))
    }

    fn open(&mut self, partitions: Vec<Assigned>, now_ms: i64) -> Result<(), SinkError>;

    /// The connector's earlier configuration, if the record is in a plan that was made with it. Its
    /// converters, transforms and `errors.tolerance` then apply to the record.
    fn planned_config(&self, _record: &RawRecord) -> Option<&Arc<Props>> {
        None
    }

    /// Takes records, of any open topic-partitions. An empty batch is allowed.
    fn put(&mut self, records: Vec<SinkRecord>, now_ms: i64) -> Result<Report, SinkError>;

    /// The offsets from where the last call ended up to `position`, which is not one of them, were not put, all
    /// for this reason.
    fn passed(
        &mut self,
        partition: &TopicPartition,
        position: i64,
        why: Passed,
    ) -> Result<(), SinkError>;

    /// Writes what may be written, and looks at what was. `deadline_ms` is set when the task must be done
    /// by then, because topic-partitions are about to be taken away.
    fn flush(&mut self, now_ms: i64, deadline_ms: Option<i64>) -> Result<Report, SinkError>;

    /// What to commit now, for topic-partitions where it differs from what was committed last.
    fn pre_commit(&mut self, now_ms: i64) -> Result<Vec<(TopicPartition, Commit)>, SinkError>;

    /// The last answer of `pre_commit` is durable.
    fn committed(&mut self, now_ms: i64) -> Result<(), SinkError>;

    /// The topic was deleted, so no more records come: the sink closes the partition's open outputs. The runtime keeps
    /// the partition open until its offset reaches the last record. May be called repeatedly.
    fn finish_partition(&mut self, _partition: &TopicPartition) {}

    /// How many of the partition's records may not have reached the destination yet.
    fn undelivered(&self, _partition: &TopicPartition) -> u64 {
        0
    }

    /// Forgets these topic-partitions. What is not written is read again by whoever gets them.
    fn close(&mut self, partitions: &[TopicPartition]) -> Result<(), SinkError>;

    /// The task is stopping cleanly and puts no more records: the sink closes its open outputs. The runtime then
    /// flushes and commits until a report has neither `commit` nor `wake_ms`, or the shutdown timeout expires.
    fn finish(&mut self, _now_ms: i64) -> Result<(), SinkError> {
        Ok(())
    }

    fn stop(&mut self);
}

/// Why an offset has no record in any output: for manifests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Passed {
    /// Dropped by a transform.
    Filtered,
    /// It failed, and its dead letter is acknowledged.
    DeadLettered,
    /// It failed, and is tolerated without a dead letter; or the sink is told to leave such records out.
    Skipped,
    /// The brokers have no record there for a consumer: a transaction's marker, an aborted one's records, or
    /// records that are compacted away or deleted.
    NoRecord,
}
