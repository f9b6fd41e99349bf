//! Dead-letter queues of share groups (KIP-1191).
//!
//! - `destination.rs`: which topics a group may write to.
//! - `letters.rs`: builds a batch of dead letters.
//! - `append.rs`: appends it, on the leader of the dead-letter partition.
//! - `pending.rs`: the partitions whose dead letters are overdue, and why.
//! - `resume.rs`: finds pending dead letters that a previous leader has left.

mod append;
mod destination;
mod letters;
mod pending;
mod resume;

use std::sync::Arc;

use metrics::{Counter, counter};
use ottla_coordinator::share::Archiving;
use ottla_proto::config::DeadLetterQueue;
use ottla_proto::limits::{DEAD_LETTER_COPY, DEAD_LETTER_WRITES};
use ottla_proto::metadata::{Image, SHARE_VERSION};
use ottla_proto::peer;
use tokio::sync::{Mutex, Semaphore};

use super::partition::Key;
use crate::controller_client::{ControlError, Controllers};
use crate::metadata::Metadata;
use crate::partitions::topics::{Replica, Topics};
pub(crate) use destination::new_topic;
use letters::{Copies, Origin};
use pending::{Blocked, Pending};

const CHECK_TOPIC: &str =
    "Check the dead-letter topic's replicas and configuration. Brokers keep retrying.";

pub(crate) struct DeadLetters {
    topics: Arc<Topics>,
    metadata: Arc<Metadata>,
    controllers: Arc<Controllers>,
    /// Those of Connect and the schema registry, which no group may write to.
    protected_topics: Vec<String>,
    /// The largest record that is copied.
    max_copy_bytes: usize,
    /// These two bound the memory of batches that are being written, and of the source batches.
    writes: Semaphore,
    reading: Mutex<()>,
    pub pending: Pending,
    written: Counter,
    written_without_copy: Counter,
    discarded: Counter,
    failures: Counter,
}

/// The group's dead-letter queue, if it has one and the cluster supports them.
pub(super) fn queue_of<'a>(image: &'a Image, group_id: &str) -> Option<DeadLetterQueue<'a>> {
    DeadLetterQueue::of(image.group_configs(group_id)).filter(|_| image.feature(SHARE_VERSION) >= 2)
}

impl DeadLetters {
    pub(super) fn new(
        topics: Arc<Topics>,
        metadata: Arc<Metadata>,
        controllers: Arc<Controllers>,
        protected_topics: Vec<String>,
        max_copy_bytes: usize,
    ) -> DeadLetters {
        let letters = |outcome: &'static str| counter!("ottla_share_dead_letters_total", "outcome" => outcome);
        DeadLetters {
            topics,
            metadata,
            controllers,
            protected_topics,
            max_copy_bytes,
            writes: Semaphore::new(DEAD_LETTER_WRITES),
            reading: Mutex::new(()),
            pending: Pending::default(),
            written: letters("written"),
            written_without_copy: letters("written_without_copy"),
            discarded: letters("discarded"),
            failures: counter!("ottla_share_dead_letter_failures_total"),
        }
    }

    /// One attempt to write the first dead letters of `records`, which is not empty. Returns the offset before which
    /// all of them are done. After a failure, some may have been written.
    pub(super) async fn write(
        &self,
        key: &Key,
        source: &Replica,
        records: &[Archiving],
    ) -> Option<i64> {
        let started_ms = self.topics.now_ms();
        match self.try_write(key, source, records).await {
            Ok(end_offset) => {
                self.pending.forget(key);
                Some(end_offset)
            }
            Err(blocked) => {
                self.failures.increment(1);
                self.pending
                    .fail(key, blocked, started_ms, self.topics.now_ms());
                None
            }
        }
    }

    async fn try_write(
        &self,
        (group_id, (topic_id, index)): &Key,
        source: &Replica,
        records: &[Archiving],
    ) -> Result<i64, Blocked> {
        let _permit = self.writes.acquire().await;
        let image = self.metadata.current();
        let (Some(queue), Some(topic)) = (queue_of(&image, group_id), image.topic_by_id(*topic_id))
        else {
            let counts = records.iter().map(|r| r.offsets.end - r.offsets.start);
            self.discarded.increment(counts.sum::<i64>() as u64);
            return Ok(i64::MAX);
        };
        let name = queue.topic;
        let destination = self.destination(name, *index).await?;
        let copies = match queue.copies_records {
            true => {
                let _turn = self.reading.lock().await;
                let read = Copies::read(&self.topics, source, records, self.max_copy_bytes);
                Some(read.await?)
            }
            false => None,
        };
        let origin = Origin {
            group_id,
            topic: &topic.name,
            index: *index,
        };
        let now_ms = self.topics.now_ms();
        let letters = origin.letters(records, copies, destination.max_bytes, now_ms);
        let request = peer::DeadLetters {
            topic_id: Some(destination.topic_id.into()),
            index: destination.index,
            batch: letters.batch,
        };
        let (leader, partition) = (destination.leader, destination.index);
        let sent = self.controllers.dead_letters(leader, request).await;
        sent.map_err(|error| {
            let why = match error {
                ControlError::Refused(why) | ControlError::Unknown(why) => why,
                other => other.to_string(),
            };
            let cause = format!("the write to {name}-{partition} on broker {leader} failed: {why}");
            Blocked::new(cause, CHECK_TOPIC)
        })?;
        self.written.increment(letters.count - letters.without_copy);
        self.written_without_copy.increment(letters.without_copy);
        if let Some(offset) = letters.too_large {
            DEAD_LETTER_COPY.reached(format_args!(
                "the record at offset {offset} of {}-{index} is too large to copy to {name}",
                topic.name
            ));
        }
        Ok(letters.end_offset)
    }
}
