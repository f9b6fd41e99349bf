//! The transactional producer of one assignment.

use std::sync::OnceLock;
use std::time::Duration;

use ottla_connect::data::RawHeader;
use ottla_connect_sdk::clients::client::{Client, KafkaConfig, Reporter};
use ottla_connect_sdk::clients::native;
use rdkafka::client::ClientContext;
use rdkafka::consumer::ConsumerGroupMetadata;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::{Header, Message, OwnedHeaders};
use rdkafka::producer::{BaseRecord, DeliveryResult, Producer, ProducerContext, ThreadedProducer};
use rdkafka::statistics::Statistics;
use rdkafka::{Offset, TopicPartitionList};

use super::fault::{Fault, is_lasting};
use super::task::{ASK_WAIT, GroupOffset, Outgoing, Sink};
use super::topics::RECORD_BYTES_MAX;

/// How long the transaction of a dead task can block readers if no other task takes over.
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(30);
/// See [`Writer::held`].
const HELD_BYTES_MAX: usize = 32 << 20;
const ABORT_WAIT: Duration = Duration::from_secs(2);
/// Unflushed records count against the service budget in these steps.
const REPORT_BYTES: usize = 1 << 20;

/// Defaults that `producer.override.*` can change.
const DEFAULTS: &[(&str, &str)] = &[
    // A commit sends everything at once.
    ("linger.ms", "20"),
    ("message.max.bytes", RECORD_BYTES_MAX),
    ("queue.buffering.max.kbytes", "65536"),
];

const FIXED: &[(&str, &str)] = &[
    ("acks", "all"),
    ("enable.idempotence", "true"),
    ("allow.auto.create.topics", "false"),
    ("delivery.report.only.error", "true"),
    // The statistics report throttling by quotas.
    ("statistics.interval.ms", "5000"),
    // The Java client's partitioner.
    ("partitioner", "murmur2_random"),
];

/// A worker's values for these can contradict transactions.
const REMOVED: &[&str] = &[
    "delivery.timeout.ms",
    "max.in.flight.requests.per.connection",
    "retries",
    "socket.timeout.ms",
];

fn headers(all: &[RawHeader]) -> OwnedHeaders {
    all.iter().fold(OwnedHeaders::new(), |headers, header| {
        headers.insert(Header {
            key: &header.key,
            value: header.value.as_deref(),
        })
    })
}

/// A task uses the id of its lowest partition. Assignments are disjoint, so live tasks never share an id, and the
/// new owner of a partition knows which id to fence.
pub fn transactional_id(group: &str, partition: i32) -> String {
    format!("{group}-{partition}")
}

struct Context {
    reporter: Reporter,
    /// The topic and error of the first record that the brokers refused for good.
    refusal: OnceLock<(String, KafkaError)>,
}

impl ClientContext for Context {
    fn error(&self, error: KafkaError, reason: &str) {
        self.reporter.error(error, reason);
    }

    fn stats(&self, statistics: Statistics) {
        self.reporter.stats(statistics);
    }
}

impl ProducerContext for Context {
    type DeliveryOpaque = ();

    fn delivery(&self, result: &DeliveryResult<'_>, (): ()) {
        if let Err((error, message)) = result
            && is_lasting(error)
        {
            self.refusal
                .get_or_init(|| (message.topic().to_owned(), error.clone()));
        }
    }
}

/// An [`Outgoing`] that owns its data.
struct Held {
    topic: String,
    partition: Option<i32>,
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    headers: Vec<RawHeader>,
}

fn size(outgoing: &Outgoing<'_>) -> usize {
    outgoing.key.map_or(0, <[u8]>::len) + outgoing.value.map_or(0, <[u8]>::len)
}

/// Dropping it aborts the open transaction.
pub struct Writer {
    producer: Client<ThreadedProducer<Context>>,
    generation: ConsumerGroupMetadata,
    is_open: bool,
    /// With a remote model, records wait here for the commit, so that no transaction times out while rows are scored.
    held: Option<Vec<Held>>,
    /// The bytes sent since the last flush, which the producer may still hold.
    unflushed: usize,
    memory: ottla_budget::Lease,
}

impl Writer {
    /// Fences earlier producers with this id, and completes or aborts their transaction.
    pub fn start(
        given: &KafkaConfig,
        id: &str,
        generation: ConsumerGroupMetadata,
        has_remote_model: bool,
    ) -> Result<Writer, Fault> {
        let mut config = given.clone();
        let defaults = DEFAULTS.iter().filter(|(key, _)| given.get(key).is_none());
        for (key, value) in defaults.chain(FIXED) {
            config.set(*key, *value);
        }
        REMOVED.iter().for_each(|key| config.remove(key));
        config.set("transactional.id", id);
        config.set(
            "transaction.timeout.ms",
            TRANSACTION_TIMEOUT.as_millis().to_string(),
        );
        let producer: Client<ThreadedProducer<Context>> = config
            .create(Context {
                reporter: config.reporter(),
                refusal: OnceLock::new(),
            })
            .map_err(|error| Fault::kafka("create a producer", &error))?;
        if let Err(error) = producer.init_transactions(ASK_WAIT) {
            return Err(
                match Fault::kafka(format_args!("initialize transactional id {id}"), &error) {
                    Fault::Retry(cause) => Fault::Retry(format!(
                        "{cause}. Transactions need as many brokers as their transaction.state.log.replication.factor"
                    )),
                    fault => fault,
                },
            );
        }
        Ok(Writer {
            producer,
            generation,
            is_open: false,
            held: has_remote_model.then(Vec::new),
            unflushed: 0,
            memory: ottla_budget::BUFFERS.lease(),
        })
    }

    /// A refused record explains more than the errors that follow from it.
    fn failed(&self, what: &str, error: &KafkaError) -> Fault {
        // After a transaction has failed, only the transactional calls return the cause.
        let cause = match error {
            KafkaError::MessageProduction(RDKafkaErrorCode::State) => {
                self.producer.begin_transaction().err()
            }
            _ => None,
        };
        let (what, error) = match &cause {
            Some(cause) => ("write the rule's output and state", cause),
            None => (what, error),
        };
        if matches!(error, KafkaError::Transaction(_)) && is_lasting(error) {
            // The transaction fails before the polling thread has the refused record's delivery report.
            native::flush(self.producer.client(), ABORT_WAIT);
        }
        match self.producer.context().refusal.get() {
            Some((topic, error)) => Fault::kafka(format_args!("write to {topic}"), error),
            None => Fault::kafka(what, error),
        }
    }

    fn begin(&mut self) -> Result<(), Fault> {
        if !self.is_open {
            let begun = self.producer.begin_transaction();
            begun.map_err(|error| self.failed("begin a transaction", &error))?;
            (self.is_open, self.unflushed) = (true, 0);
            for held in self.held.as_mut().map(std::mem::take).unwrap_or_default() {
                self.send(Outgoing {
                    topic: &held.topic,
                    partition: held.partition,
                    key: held.key.as_deref(),
                    value: held.value.as_deref(),
                    headers: &held.headers,
                })?;
            }
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<(), Fault> {
        if native::flush(self.producer.client(), TRANSACTION_TIMEOUT) {
            self.unflushed = 0;
            self.memory.shrink_to(0);
            return Ok(());
        }
        let timeout = KafkaError::Flush(RDKafkaErrorCode::OperationTimedOut);
        Err(self.failed("write records", &timeout))
    }
}

impl Sink for Writer {
    fn send(&mut self, outgoing: Outgoing<'_>) -> Result<(), Fault> {
        if let Some(held) = self.held.as_mut().filter(|_| !self.is_open) {
            self.unflushed += 2 * size_of::<Held>() + size(&outgoing);
            if self.unflushed <= HELD_BYTES_MAX && self.memory.report(self.unflushed) {
                held.push(Held {
                    topic: outgoing.topic.to_owned(),
                    partition: outgoing.partition,
                    key: outgoing.key.map(<[u8]>::to_vec),
                    value: outgoing.value.map(<[u8]>::to_vec),
                    headers: outgoing.headers.to_vec(),
                });
                return Ok(());
            }
        }
        let mut record = BaseRecord::<[u8], [u8]>::to(outgoing.topic);
        (record.partition, record.key, record.payload) =
            (outgoing.partition, outgoing.key, outgoing.value);
        record.headers = (!outgoing.headers.is_empty()).then(|| headers(outgoing.headers));
        self.begin()?;
        if self.unflushed > self.memory.bytes() + REPORT_BYTES
            && !self.memory.report(self.unflushed)
        {
            self.flush()?;
        }
        self.unflushed += size(&outgoing);
        let sent = match self.producer.send(record) {
            Err((KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull), record)) => {
                self.flush()?;
                self.producer.send(record)
            }
            sent => sent,
        };
        sent.map_err(|(error, record)| self.failed(&format!("write to {}", record.topic), &error))
    }

    fn commit(&mut self, offsets: &[GroupOffset<'_>]) -> Result<(), Fault> {
        let mut list = TopicPartitionList::new();
        for offset in offsets {
            let mut element = list.add_partition(offset.topic, offset.partition);
            element.set_metadata(&offset.metadata);
            let set = element.set_offset(Offset::Offset(offset.offset));
            set.map_err(|error| Fault::kafka("commit offsets", &error))?;
        }
        self.begin()?;
        let sent =
            self.producer
                .send_offsets_to_transaction(&list, &self.generation, TRANSACTION_TIMEOUT);
        sent.map_err(|error| self.failed("commit offsets", &error))?;
        self.flush()?;
        let committed = self.producer.commit_transaction(TRANSACTION_TIMEOUT);
        committed.map_err(|error| self.failed("commit a transaction", &error))?;
        self.is_open = false;
        Ok(())
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        if self.is_open
            && let Err(error) = self.producer.abort_transaction(ABORT_WAIT)
        {
            tracing::debug!("the next producer or the timeout will end the transaction: {error}");
        }
    }
}
