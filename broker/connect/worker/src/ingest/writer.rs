//! Writes records to a connector's topic, and waits until all in-sync replicas have them.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ottla_connect::error::ConnectError;
use ottla_connect_sdk::base::denial::KafkaCause;
use ottla_connect_sdk::clients::client::{Client, KafkaConfig, Reporter};
use rdkafka::ClientContext;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::producer::{FutureProducer, FutureRecord, Producer as _};
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout_at};

use super::keys::Config;
use super::records::Record;
use super::refusal::{Reason, Refusal};

/// librdkafka checks its own timeout once a second, and not while a broker holds the request.
const TIMEOUT_MARGIN: Duration = Duration::from_secs(1);
/// The room that a record's and a batch's headers need.
pub const FRAMING_BYTES: usize = 1024;
/// librdkafka's default.
const BATCH_BYTES: usize = 1_000_000;
/// At most one error of the producer is logged in this time.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

type Producer = Client<FutureProducer<Context>>;

/// While the brokers are down and records wait, librdkafka reports that several times a second.
struct Context {
    reporter: Reporter,
    logged_at: Mutex<Option<Instant>>,
}

impl ClientContext for Context {
    fn error(&self, error: KafkaError, reason: &str) {
        let mut logged_at = self.logged_at.lock().expect("no panic while it is held");
        if logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            *logged_at = Some(Instant::now());
            self.reporter.error(error, reason);
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    pub partition: i32,
    pub offset: i64,
}

/// What became of a valid request.
#[derive(Debug)]
pub struct Written {
    /// For each entry, the position of its last record, or the first failure.
    pub entries: Vec<Result<Position, Refusal>>,
    /// Of the records that are durable.
    pub records: usize,
    pub bytes: usize,
}

impl Written {
    pub fn failure(&self) -> Option<&Refusal> {
        self.entries.iter().find_map(|entry| entry.as_ref().err())
    }

    /// The number of records, if all are durable.
    pub fn all(self) -> Result<usize, Refusal> {
        self.failure().cloned().map_or(Ok(self.records), Err)
    }
}

pub struct Writer {
    /// `None` only while it is dropped.
    producer: Option<Producer>,
    topic: String,
    batch_bytes: usize,
    /// The topic has rejected a batch that may have had several records, so its limit must be read again.
    has_overfilled: AtomicBool,
    wait: Duration,
    runtime: Handle,
}

impl Writer {
    /// `batch_limit` is the topic's `max.message.bytes`, if it is known.
    pub fn new(
        mut kafka: KafkaConfig,
        name: &str,
        config: &Config,
        batch_limit: Option<usize>,
        memory_bytes: usize,
        runtime: Handle,
    ) -> Result<Writer, ConnectError> {
        let record_bytes = config.format.record_bytes;
        // Batches fit the topic, so that it rejects only a record that is too large by itself.
        let fitting = batch_limit.map_or(usize::MAX, |limit| limit.saturating_sub(FRAMING_BYTES));
        let batch_bytes = record_bytes.min(BATCH_BYTES).min(fitting.max(1));
        for (key, value) in [
            ("client.id", format!("connector-producer-{name}")),
            ("linger.ms", "1".into()),
            ("reconnect.backoff.max.ms", "1000".into()),
            ("batch.size", batch_bytes.to_string()),
        ] {
            if kafka.get(key).is_none() {
                kafka.set(key, value);
            }
        }
        // What an answer promises does not depend on the worker's `producer.*` keys.
        kafka
            .set("acks", "all")
            .set("enable.idempotence", "true")
            .set("retries", "2147483647")
            .set("max.in.flight.requests.per.connection", "5")
            .set("partitioner", "murmur2_random")
            .set("allow.auto.create.topics", "false")
            .set(
                "delivery.timeout.ms",
                config.write_wait.as_millis().to_string(),
            )
            .set(
                "message.max.bytes",
                (record_bytes + FRAMING_BYTES).to_string(),
            )
            .set("queue.buffering.max.messages", "10000000")
            .set(
                "queue.buffering.max.kbytes",
                (memory_bytes >> 10).min(i32::MAX as usize).to_string(),
            );
        let context = Context {
            reporter: kafka.reporter(),
            logged_at: Mutex::default(),
        };
        let producer = kafka
            .create(context)
            .map_err(|error| ConnectError::config(error.to_string()))?;
        Ok(Writer {
            producer: Some(producer),
            topic: config.topic.clone(),
            batch_bytes,
            has_overfilled: AtomicBool::new(false),
            wait: config.write_wait + TIMEOUT_MARGIN,
            runtime,
        })
    }

    fn producer(&self) -> &Producer {
        self.producer.as_ref().expect("it is not being dropped")
    }

    /// Whether it must be replaced, because of new certificates, a fatal error or a lower limit of the topic.
    pub fn is_stale(&self) -> bool {
        self.has_overfilled.load(Ordering::Relaxed)
            || self.producer().is_outdated()
            || self.producer().client().fatal_error().is_some()
    }

    /// Sends the records in their order, and adds their outcomes to `written`.
    pub async fn write(&self, records: &[Record], written: &mut Written) {
        let deadline = Instant::now() + self.wait;
        let send = |record: &Record| {
            let mut message =
                FutureRecord::<[u8], [u8]>::to(&self.topic).payload(&record.value[..]);
            message.key = record.key.as_deref();
            self.producer()
                .send_result(message)
                .map_err(|(error, _)| error)
        };
        let pending: Vec<_> = records.iter().map(send).collect();
        for (record, pending) in records.iter().zip(pending) {
            let delivery = match pending {
                Ok(pending) => match timeout_at(deadline, pending).await {
                    Ok(Ok(delivery)) => delivery.map_err(|(error, _)| error),
                    _ => Err(KafkaError::MessageProduction(
                        RDKafkaErrorCode::MessageTimedOut,
                    )),
                },
                Err(error) => Err(error),
            };
            if delivery.is_ok() {
                written.records += 1;
                written.bytes += record.size();
            }
            let entry = &mut written.entries[record.entry];
            if entry.is_ok() {
                *entry = delivery
                    .map_err(|error| self.refusal(&error, record))
                    .map(|delivery| Position {
                        partition: delivery.partition,
                        // The acknowledgement of a retried batch may lack the offset.
                        offset: delivery.offset.max(0),
                    });
            }
        }
    }

    /// Everything that an operator can repair is retriable, so that senders keep their data.
    fn refusal(&self, error: &KafkaError, record: &Record) -> Refusal {
        use RDKafkaErrorCode::{
            InvalidRecord, MessageBatchTooLarge, MessageSizeTooLarge, MessageTimedOut,
        };
        let topic = &self.topic;
        match error.rdkafka_error_code() {
            Some(MessageSizeTooLarge | MessageBatchTooLarge) if record.size() < self.batch_bytes => {
                self.has_overfilled.store(true, Ordering::Relaxed);
                Reason::TooLarge.because(format_args!(
                    "a record or its batch exceeds max.message.bytes of the topic {topic}; set http.record.max.bytes below that"
                ))
            }
            Some(MessageSizeTooLarge | MessageBatchTooLarge) => Reason::TooLarge.because(format_args!(
                "a record of {} bytes, with its framing, exceeds max.message.bytes of the topic {topic}",
                record.size()
            )),
            Some(InvalidRecord) => Reason::Invalid.because(format_args!(
                "the topic {topic} rejected a record; a compacted topic requires a key"
            )),
            Some(MessageTimedOut) => Reason::Unavailable.because(format_args!(
                "the brokers did not acknowledge the records for the topic {topic} within http.write.timeout.ms"
            )),
            _ => Refusal {
                is_denial: error.is_denial(),
                ..Reason::Unavailable.because(format_args!("failed to write to the topic {topic}: {error}"))
            },
        }
    }
}

impl Drop for Writer {
    /// Closing a producer waits for its threads.
    fn drop(&mut self) {
        let producer = self.producer.take();
        self.runtime.spawn_blocking(move || drop(producer));
    }
}
