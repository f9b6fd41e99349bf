//! Appends a batch of dead letters, with the checks and the durability of a produce request with `acks=all`.

use std::time::Duration;

use ottla_proto::limits::DEAD_LETTER_WRITE_MS;
use ottla_proto::peer;
use ottla_raft::Outcome;
use tokio::time::Instant;

use super::DeadLetters;
use super::destination::is_enabled;
use crate::partitions::append::{Appender, Batch, Error, FirstBatches, Options};

impl DeadLetters {
    /// Serves a broker, which may be this one. After an error the batch may still be committed.
    pub async fn append(&self, letters: peer::DeadLetters) -> Result<(), String> {
        let deadline = Instant::now() + Duration::from_millis(DEAD_LETTER_WRITE_MS);
        let unavailable = |why| describe(Error::Unavailable(why));
        let topic_id = letters.topic_id.unwrap_or_default().into();
        let topic = self.topics.by_id(topic_id).map_err(unavailable)?;
        if !is_enabled(&self.metadata.current(), &topic.topic.name) {
            return Err("the topic does not accept dead letters".to_owned());
        }
        let replica = topic.replica(letters.index).map_err(unavailable)?;
        let options = Options {
            frame_bytes: letters.batch.len(),
            max_batch_bytes: usize::MAX,
            acks_all: true,
            allows_zstd: true,
            max_record_errors: 0,
        };
        let batch = Batch {
            records: letters.batch,
            identity: None,
            transaction: None,
        };
        let first_batches = FirstBatches::default();
        let mut appender = Appender::new(&self.topics, &self.metadata, &first_batches, options);
        let enqueued = appender.enqueue(&topic, replica, batch).await;
        let enqueued = enqueued.map_err(describe)?;
        let completed = appender.submit().await.wait(Some(deadline)).await;
        let applied = completed.result(enqueued, &self.topics.counts);
        let applied = applied.map_err(describe)?;
        match applied.outcome {
            _ if applied.lacks_copies => Err(describe(Error::NotEnoughReplicas)),
            Outcome::Appended { .. } => Ok(()),
            _ => Err("the partition was moved or deleted".to_owned()),
        }
    }
}

fn describe(error: Error) -> String {
    match error {
        Error::Unavailable(_) => "the broker does not lead the partition".to_owned(),
        Error::NotEnoughReplicas => "fewer than min.insync.replicas are in sync".to_owned(),
        Error::Mirrored(link) => format!("the topic is a read-only mirror of link {link}"),
        Error::Rejected(rejection) => rejection.error.to_string(),
        Error::Recompression { error, .. } | Error::Batch(error) => error.to_string(),
        Error::Store(error) => error.to_string(),
        Error::Append(error) => error.to_string(),
        Error::Busy | Error::TimedOut => "the append timed out".to_owned(),
    }
}
