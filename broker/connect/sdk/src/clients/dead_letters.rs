//! Dead letters, sent and waited for: a record that is skipped is in the dead letter topic first.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use ottla_connect::error::ConnectError;
use ottla_connect::errors::DeadLetter;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::FutureRecord;
use tokio::runtime::Handle;

use crate::base::denial::KafkaCause;
use crate::clients::brokers::{Brokers, NewTopic};
use crate::clients::client::{KafkaConfig, Producer};
use crate::clients::kafka::idempotent;

/// A dead letter that is not acknowledged by then has failed.
const SEND_WAIT: Duration = Duration::from_secs(120);
/// The client library's own bound is 1,000,000 bytes, which is less than a record of Kafka's default size with the
/// headers of a dead letter. Of topics that are made it is `max.message.bytes`.
const LETTER_BYTES_MAX: &str = "67108864";

/// So many letters, or bytes of their records, are sent before it is waited for them.
const TOGETHER: usize = 500;
const TOGETHER_BYTES: usize = 4 << 20;

pub struct DeadLetters {
    producer: Producer,
    runtime: Handle,
    waiting: Vec<DeadLetter>,
    waiting_bytes: usize,
}

/// Whether the topic does not accept a record as it is.
fn is_rejection(error: &KafkaError) -> bool {
    use RDKafkaErrorCode::{
        InvalidDifferentRecord, InvalidRecord, InvalidTimestamp, MessageSizeTooLarge,
    };
    matches!(
        error.rdkafka_error_code(),
        Some(InvalidDifferentRecord | InvalidRecord | InvalidTimestamp | MessageSizeTooLarge)
    )
}

impl DeadLetters {
    /// Makes the topic if it is missing, with one partition as Kafka Connect does, and with these configurations.
    pub fn start(
        mut producer: KafkaConfig,
        admin: &KafkaConfig,
        topic: &str,
        replication: i16,
        configs: &[(&str, &str)],
        runtime: Handle,
    ) -> Result<DeadLetters, ConnectError> {
        let wrong = |e: KafkaError| ConnectError::config(format!("dead letters: {e}"));
        let mut configs = configs.to_vec();
        configs.push(("max.message.bytes", LETTER_BYTES_MAX));
        let new = NewTopic {
            name: topic,
            partitions: 1,
            replication_factor: replication,
            configs: &configs,
        };
        let ensured = Brokers::admin(admin, runtime.clone()).and_then(|brokers| {
            runtime.block_on(brokers.ensure_topic(&new, admin.request_timeout()))
        });
        ensured.map_err(|error| {
            let message = format!("dead letter topic {topic}: {error}");
            error.classify(ConnectError::config(message))
        })?;
        if producer.get("message.max.bytes").is_none() {
            producer.set("message.max.bytes", LETTER_BYTES_MAX);
        }
        // Letters come together already.
        if producer.get("linger.ms").is_none() {
            producer.set("linger.ms", "0");
        }
        idempotent(&mut producer);
        let producer = producer.producer().map_err(wrong)?;
        Ok(DeadLetters {
            producer,
            runtime,
            waiting: Vec::new(),
            waiting_bytes: 0,
        })
    }

    /// Takes a letter. Once there are many, it sends them, and says of how many the brokers have told that they have
    /// them; of the others [`DeadLetters::finish`] does.
    pub fn add(&mut self, letter: DeadLetter) -> Result<u64, ConnectError> {
        let size = |part: &Option<Bytes>| part.as_ref().map_or(0, Bytes::len);
        self.waiting_bytes += size(&letter.key) + size(&letter.value);
        self.waiting.push(letter);
        match self.waiting.len() >= TOGETHER || self.waiting_bytes >= TOGETHER_BYTES {
            true => self.finish(),
            false => Ok(0),
        }
    }

    /// Returns when the brokers have all letters, in their order.
    pub fn finish(&mut self) -> Result<u64, ConnectError> {
        let letters = std::mem::take(&mut self.waiting);
        self.waiting_bytes = 0;
        self.runtime.block_on(async {
            let outcomes = join_all(letters.iter().map(|letter| self.try_once(letter))).await;
            for (letter, outcome) in letters.iter().zip(outcomes) {
                let sent = match outcome {
                    // The brokers reject whole batches, so another letter may have been the cause.
                    Err(error) if is_rejection(&error) => self.send_alone(letter).await,
                    outcome => outcome,
                };
                sent.map_err(|error| {
                    let message = format!("dead letter topic {}: {error}", letter.topic);
                    error.classify(ConnectError::retriable(message))
                })?;
            }
            Ok::<(), ConnectError>(())
        })?;
        Ok(letters.len() as u64)
    }

    /// Sends the letter as it is. If the topic rejects its timestamp, with the current time; if it is too large, with
    /// fewer headers.
    async fn send_alone(&self, letter: &DeadLetter) -> Result<(), KafkaError> {
        let mut letter = letter.clone();
        let mut shorter = [DeadLetter::without_trace, DeadLetter::bare].into_iter();
        loop {
            let Err(error) = self.try_once(&letter).await else {
                return Ok(());
            };
            match error.rdkafka_error_code() {
                Some(RDKafkaErrorCode::MessageSizeTooLarge) => {
                    letter = shorter.next().ok_or(error)?(&letter);
                }
                _ if is_rejection(&error) && letter.timestamp.is_some() => letter.drop_timestamp(),
                _ => return Err(error),
            }
        }
    }

    async fn try_once(&self, letter: &DeadLetter) -> Result<(), KafkaError> {
        let mut headers = OwnedHeaders::new_with_capacity(letter.headers.len());
        for header in &letter.headers {
            headers = headers.insert(Header {
                key: &header.key,
                value: header.value.as_deref(),
            });
        }
        let mut record = FutureRecord::<[u8], [u8]>::to(&letter.topic).headers(headers);
        record.key = letter.key.as_deref();
        record.payload = letter.value.as_deref();
        record.timestamp = letter.timestamp;
        let sent = self.producer.send(record, SEND_WAIT).await;
        sent.map(|_| ()).map_err(|(error, _)| error)
    }
}
