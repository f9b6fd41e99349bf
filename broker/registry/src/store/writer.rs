//! Appends to the topic by compare-and-set. docs/internals/decisions/0042-registry-writes.md explains why this is safe.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use kafka_protocol::ResponseError;
use ottla_client::Backoff;
use ottla_wire::batch::BatchBuilder;
use ottla_wire::compress::Codec;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout_at};
use uuid::Uuid;

use super::topic::Topic;
use super::{Replica, Store};
use crate::error::{Code, Error, Result};
use crate::model::record::{Key, Marker, Record};
use crate::model::state::State;
use crate::telemetry::WRITE_RETRIES;

/// Far above the producer ids that brokers allocate.
const FIRST_PRODUCER_ID: i64 = 1 << 62;
const EPOCHS: i64 = 32_000;
/// Larger batches are compressed, so that they fit the default `max.message.bytes`.
const UNCOMPRESSED_BYTES_MAX: usize = 256 << 10;

/// Why an attempt did not succeed.
enum Failure {
    /// The state changed after the decision.
    Conflict,
    Transient(Error),
    Permanent(Error),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        Failure::Transient(error)
    }
}

impl Store {
    /// Stores the records that `decide` returns for the current state, and returns its response. `decide` runs again
    /// if another node writes first.
    pub async fn write(
        &self,
        decide: impl Fn(&State) -> Result<(Vec<Record>, Value)> + Clone + Send + 'static,
    ) -> Result<Value> {
        if self.settings.is_read_only {
            return Err(Code::NotPermitted
                .with("this registry is read-only, because leader.eligibility is false"));
        }
        let deadline = Instant::now() + self.settings.timeout;
        let busy = || Code::Timeout.with("timed out waiting for other writes");
        let mut topic = timeout_at(deadline, self.writer.lock())
            .await
            .map_err(|_| busy())?;
        {
            let mut replica = self.replica.write().await;
            (replica.attempts, replica.outcome) = Default::default();
        }
        let ms = Duration::from_millis;
        // Long pauses after a conflict would let a busy node starve this one.
        let (mut conflicts, mut failures) =
            (Backoff::new(ms(1), ms(16)), Backoff::new(ms(20), ms(1000)));
        loop {
            let (error, pause) = match self.attempt(&mut topic, decide.clone()).await {
                Ok(response) => return Ok(response),
                Err(Failure::Permanent(error)) => return Err(error),
                Err(Failure::Conflict) => (busy(), conflicts.next_delay()),
                Err(Failure::Transient(error)) => (error, failures.next_delay()),
            };
            if Instant::now() + pause >= deadline {
                return Err(error);
            }
            metrics::counter!(WRITE_RETRIES).increment(1);
            sleep(pause).await;
        }
    }

    async fn attempt(
        &self,
        topic: &mut Topic,
        decide: impl FnOnce(&State) -> Result<(Vec<Record>, Value)> + Send + 'static,
    ) -> std::result::Result<Value, Failure> {
        let located = topic.locate().await?;
        let mut start = 0;
        if located.is_some() {
            if let Some(problem) = topic.retention_problem().await? {
                return Err(Failure::Permanent(problem));
            }
            start = topic.start_offset().await?;
        }
        self.catch_up(self.settings.timeout).await?;
        let write = Uuid::new_v4().to_string();
        let (attempt, leader_epoch) = (write.clone(), topic.leader_epoch);
        let decided = self.query(move |replica| {
            // Deciding again after a success could delete a second "latest" version.
            if let Some(response) = replica.outcome.as_deref().cloned() {
                return Ok((None, None, response));
            }
            let (known_id, recovered) = (replica.state.max_id, replica.without_lost_ids(leader_epoch, now_ms()));
            let replica = recovered.as_ref().unwrap_or(replica);
            let (records, response) = decide(&replica.state)?;
            if recovered.is_some() && !records.is_empty() {
                tracing::warn!(
                    "the schema registry's topic was recovered or moved. Ids above {known_id} may have been lost, so \
                     new ids follow {}",
                    replica.state.max_id
                );
            }
            let batch = (!records.is_empty()).then(|| batch(replica, start, records, write));
            Ok((replica.topic_id, batch, response))
        });
        let (topic_id, batch, response) = decided.await.map_err(Failure::Permanent)?;
        let Some(batch) = batch else {
            return Ok(response);
        };
        if topic_id.is_none() {
            let error = topic
                .create(false)
                .await?
                .filter(|error| *error != ResponseError::TopicAlreadyExists);
            topic.check("CreateTopics", Some(error.map_or(0, |error| error.code())))?;
        }
        if topic_id.is_none() || topic_id != located {
            return Err(Failure::Conflict);
        }
        self.replica
            .write()
            .await
            .attempts
            .insert(attempt, response.into());
        let size = batch.len();
        let produced = match topic.produce(batch).await {
            Ok(Some(ResponseError::MessageTooLarge | ResponseError::RecordListTooLarge)) => {
                let name = &self.settings.topic;
                let message = format!(
                    "the change takes {size} bytes, more than max.message.bytes of the topic {name}"
                );
                return Err(Failure::Permanent(Code::SchemaTooLarge.with(message)));
            }
            Ok(Some(ResponseError::PolicyViolation)) => {
                let name = &self.settings.topic;
                let message = format!(
                    "the topic {name} is a read-only mirror. Use the source's registry, or promote the link"
                );
                return Err(Failure::Permanent(Code::NotPermitted.with(message)));
            }
            Ok(Some(
                ResponseError::InvalidProducerEpoch | ResponseError::OutOfOrderSequenceNumber,
            )) => {
                return Err(Failure::Conflict);
            }
            Ok(error) => topic.check("Produce", Some(error.map_or(0, |error| error.code()))),
            Err(error) => Err(error),
        };
        // Only the topic tells: a rival's duplicate is acknowledged, and a failed request may have been appended.
        self.catch_up(self.settings.timeout).await?;
        if let Some(response) = self.replica.read().await.outcome.as_deref().cloned() {
            return Ok(response);
        }
        Err(produced.err().map_or(Failure::Conflict, Failure::Transient))
    }
}

fn now_ms() -> i64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_millis() as i64
}

/// `start` is the log start offset.
fn batch(replica: &Replica, start: i64, mut records: Vec<Record>, write: String) -> Bytes {
    let state = &replica.state;
    records.push((
        Key::marker(),
        Some(json!(Marker {
            write,
            max_id: state.max_id
        })),
    ));
    // A batch that was meant for a deleted topic must not fence the writers of its successor.
    let topic_bits = (replica.topic_id.unwrap_or_default().as_u128() >> 100) as i64;
    let token = state.token.max(start);
    let now = now_ms();
    let mut builder = BatchBuilder::new();
    builder.producer(
        FIRST_PRODUCER_ID + (topic_bits << 32) + token / EPOCHS,
        (token % EPOCHS) as i16,
        0,
    );
    for (key, value) in records {
        let value = value.map(|value| value.to_string().into_bytes());
        if value.is_none() {
            for encoding in state.other_encodings(&key) {
                builder.append(Some(encoding), None, now);
            }
        }
        builder.append(Some(&key.encode()), value.as_deref(), now);
    }
    if builder.size_bytes() > UNCOMPRESSED_BYTES_MAX {
        builder.codec(Codec::Gzip);
    }
    builder.build()
}
