//! Writes records and positions in the same transactions. A position is the metadata of a consumer group's offset.
//!
//! The group and the transactional id are named after the archive, the topics and the range. So the same command
//! finds its position again, and fences a run that is still alive.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use ottla_connect::audit::hex;
use ottla_connect_sdk::clients::client::{Client, Consumer};
use ottla_connect_sdk::clients::native;
use rdkafka::consumer::{Consumer as _, ConsumerGroupMetadata};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::message::{DeliveryResult, Header, OwnedHeaders};
use rdkafka::producer::{BaseRecord, Producer as _, ProducerContext, ThreadedProducer};
use rdkafka::{ClientContext, Message, Offset, TopicPartitionList};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::copy::{Output, Position};
use super::destination::{Destination, WAIT, retried};
use super::formats::Row;
use super::options::Finding;
use super::plan::Plan;
use super::{Job, Result, text};
use crate::audit::target::Target;

const COMMIT_INTERVAL: Duration = Duration::from_secs(1);
const BATCH_BYTES: usize = 1_000_000;
const QUEUE_BYTES: usize = 64 << 20;
const QUEUE_WAIT: Duration = Duration::from_millis(5);
const ABORT_WAIT: Duration = Duration::from_secs(5);

/// What is committed for a partition.
#[derive(Default, Serialize, Deserialize)]
struct State {
    topic_id: String,
    /// The flags that decide the bytes of a record.
    encoding: String,
    position: Position,
    bytes: usize,
    #[serde(skip)]
    is_changed: bool,
}

struct Deliveries {
    /// For each partition, the offset after the latest record and its transaction's marker. The group commits this,
    /// so that it shows no lag.
    ends: Vec<AtomicI64>,
    failure: OnceLock<KafkaError>,
}

impl ClientContext for Deliveries {}

impl ProducerContext for Deliveries {
    type DeliveryOpaque = ();

    fn delivery(&self, result: &DeliveryResult<'_>, (): ()) {
        match result {
            Ok(record) => {
                self.ends[record.partition() as usize]
                    .fetch_max(record.offset() + 2, Ordering::Relaxed);
            }
            Err((error, _)) => {
                self.failure.get_or_init(|| error.clone());
            }
        }
    }
}

type Producer = Client<ThreadedProducer<Deliveries>>;

pub struct Writer<'a> {
    job: &'a Job,
    destination: Destination,
    /// `None` in a dry run, and after a failure.
    producer: Option<Producer>,
    group: ConsumerGroupMetadata,
    states: BTreeMap<i32, State>,
    /// When the open transaction began.
    began: Option<Instant>,
    /// Of the keys and headers in it.
    unflushed_bytes: usize,
}

fn restore_id(job: &Job) -> Result<String> {
    let (options, range) = (&job.options, &job.options.range);
    let archive = match &job.archive {
        Target::Folder(folder) => folder.canonicalize().map_err(text)?.display().to_string(),
        bucket => bucket.to_string(),
    };
    let identity = serde_json::json!([
        archive,
        options.topic,
        range.first(),
        range.last(),
        range.since,
        range.until
    ]);
    let hash = hex(&Sha256::digest(identity.to_string())[..8]);
    Ok(format!("ottla-restore-{}-{hash}", options.into))
}

fn is_retriable(error: &KafkaError) -> bool {
    matches!(error, KafkaError::Transaction(error) if error.is_retriable())
}

/// Fences an earlier run, and ends its transaction.
fn start_producer(destination: &Destination, id: &str, partitions: i32) -> KafkaResult<Producer> {
    let batch_bytes = destination.limits.batch_bytes.unwrap_or(BATCH_BYTES);
    let mut config = destination.client.clone();
    config
        .set("transactional.id", id)
        .set("allow.auto.create.topics", "false")
        .set("linger.ms", "20")
        .set("batch.size", batch_bytes.clamp(1, BATCH_BYTES).to_string())
        .set("message.max.bytes", QUEUE_BYTES.to_string())
        .set(
            "queue.buffering.max.kbytes",
            (QUEUE_BYTES >> 10).to_string(),
        );
    let producer: Producer = config.create(Deliveries {
        ends: (0..partitions).map(|_| AtomicI64::new(0)).collect(),
        failure: OnceLock::new(),
    })?;
    producer.init_transactions(WAIT)?;
    Ok(producer)
}

impl<'a> Writer<'a> {
    pub fn open(job: &'a Job, mut destination: Destination, plan: &Plan) -> Result<Self> {
        let id = restore_id(job)?;
        let count = plan
            .partitions
            .keys()
            .last()
            .map_or(0, |highest| highest + 1);
        let consumer = destination
            .client
            .set("group.id", &id)
            .set("isolation.level", "read_uncommitted")
            .consumer();
        let consumer = consumer.map_err(text)?;
        let producer = (!job.options.dry_run).then(|| start_producer(&destination, &id, count));
        let producer = producer.transpose().map_err(|error| {
            format!(
                "cannot start a transaction as {id}: {error}. Check the ACLs of that id, ottla.version and \
                 transaction.state.log.replication.factor"
            )
        })?;
        let mut writer = Writer {
            job,
            destination,
            producer,
            group: consumer.group_metadata().expect("it has a group id"),
            states: BTreeMap::new(),
            began: None,
            unflushed_bytes: 0,
        };
        let Some(topic_id) = writer.destination.topic_id.clone() else {
            return Ok(writer);
        };
        // A dry run has not ended the transaction of a killed run, and need not wait for it.
        let stable = writer.producer.is_some().then_some(WAIT);
        let committed = || {
            writer
                .destination
                .brokers
                .committed(&id, &job.options.into, count, stable)
        };
        let committed = retried(committed, |error| !error.is_denied());
        let committed =
            committed.map_err(|error| format!("cannot read the offsets of group {id}: {error}"))?;
        for &partition in plan.partitions.keys() {
            writer.claim(
                &consumer,
                partition,
                &topic_id,
                &committed[partition as usize],
            )?;
        }
        // Without this, the next run would take the aborted records of the first transaction for another producer's.
        writer.begin()?;
        writer.finish()?;
        Ok(writer)
    }

    fn claim(
        &mut self,
        consumer: &Consumer,
        partition: i32,
        topic_id: &str,
        (offset, metadata): &(i64, String),
    ) -> Result<()> {
        let (options, topic) = (&self.job.options, &self.job.options.into);
        let bounds = retried(
            || consumer.fetch_watermarks(topic, partition, WAIT),
            |_| true,
        );
        let (start, end) = bounds.map_err(|error| format!("topic {topic}: {error}"))?;
        let encoding = options.reading.encoding();
        let stored = serde_json::from_str::<State>(metadata).ok();
        let mut state = match stored.filter(|state| state.topic_id == topic_id) {
            // The marker of the last commit may still be on its way.
            Some(_) if end + 1 < *offset => {
                return Err(format!(
                    "partition {partition} of topic {topic} has lost restored records. Restore into a new topic"
                ));
            }
            Some(state) if state.position.records > 0 && state.encoding != encoding => {
                return Err(format!(
                    "an earlier run has restored records with other flags ({}). Use the same ones, or a new topic",
                    state.encoding
                ));
            }
            Some(state) => {
                self.job.report.note(
                    "this continues an earlier run. If that was killed, consumers need isolation.level=read_committed to see each record once",
                );
                state
            }
            None if start < end && !options.append => {
                return Err(format!(
                    "partition {partition} of topic {topic} already has records, and no position of this restore. \
                     Choose another topic, or pass --append to write the whole range after them"
                ));
            }
            None => State {
                topic_id: topic_id.to_owned(),
                ..State::default()
            },
        };
        if self.is_compacted() && start < end && state.encoding.is_empty() {
            let text = format!(
                "topic {topic} is compacted, so archived values would replace those that it has"
            );
            self.job.report.finding(Finding::Reordering, &text)?;
        }
        (state.encoding, state.is_changed) = (encoding, true);
        self.states.insert(partition, state);
        if let Some(producer) = &self.producer {
            producer.context().ends[partition as usize].store(end, Ordering::Relaxed);
        }
        Ok(())
    }

    fn begin(&mut self) -> Result<()> {
        if self.began.is_none()
            && let Some(producer) = &self.producer
        {
            producer
                .begin_transaction()
                .map_err(|error| self.abort(&error))?;
            self.began = Some(Instant::now());
        }
        Ok(())
    }

    /// Commits the open transaction.
    pub fn finish(&mut self) -> Result<()> {
        let (Some(producer), Some(_)) = (&self.producer, self.began.take()) else {
            return Ok(());
        };
        if !native::flush(producer.client(), WAIT) {
            return Err(self.abort(&"the brokers do not acknowledge the records"));
        }
        let topic = &self.job.options.into;
        if self.destination.describe(topic)?.map(|(id, _)| id) != self.destination.topic_id {
            return Err(self.abort(&"it was deleted during the restore"));
        }
        let mut offsets = TopicPartitionList::new();
        for (&partition, state) in &mut self.states {
            if std::mem::take(&mut state.is_changed) {
                let end = producer.context().ends[partition as usize].load(Ordering::Relaxed);
                let mut entry = offsets.add_partition(topic, partition);
                entry.set_offset(Offset::Offset(end)).map_err(text)?;
                entry.set_metadata(serde_json::to_string(state).map_err(text)?);
            }
        }
        retried(
            || producer.send_offsets_to_transaction(&offsets, &self.group, WAIT),
            is_retriable,
        )
        .and_then(|()| retried(|| producer.commit_transaction(WAIT), is_retriable))
        .map_err(|error| self.abort(&error))
    }

    /// Stops the producer, and returns the first cause of its failure.
    fn abort(&mut self, error: &dyn std::fmt::Display) -> String {
        let producer = self.producer.take().expect("only a producer fails");
        let cause = producer
            .context()
            .failure
            .get()
            .map_or_else(|| error.to_string(), text);
        // If this fails, the next run or the timeout aborts it.
        let _ = producer.abort_transaction(ABORT_WAIT);
        let cause = match producer.client().fatal_error() {
            Some((RDKafkaErrorCode::Fenced, _)) => {
                "another run of this restore has taken over, or the transaction has timed out"
                    .to_owned()
            }
            Some((_, reason)) => reason,
            None => cause,
        };
        format!(
            "cannot write to topic {}: {cause}. Repeat the command to continue",
            self.job.options.into
        )
    }
}

fn send(producer: &Producer, topic: &str, partition: i32, row: &Row) -> KafkaResult<()> {
    let mut record = BaseRecord::<[u8], [u8]>::to(topic).partition(partition);
    (record.key, record.payload) = (row.key.as_deref(), row.value.as_deref());
    record.timestamp = row.timestamp;
    for header in &row.headers {
        let headers = record
            .headers
            .take()
            .unwrap_or_else(|| OwnedHeaders::new_with_capacity(row.headers.len()));
        record.headers = Some(headers.insert(Header {
            key: &header.name,
            value: header.value.as_deref(),
        }));
    }
    loop {
        match producer.send(record) {
            // Queued records are acknowledged or time out.
            Err((KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull), unsent)) => {
                record = unsent
            }
            outcome => return outcome.map_err(|(error, _)| error),
        }
        std::thread::sleep(QUEUE_WAIT);
    }
}

impl Output for Writer<'_> {
    fn position(&mut self, partition: i32) -> &mut Position {
        &mut self.states.entry(partition).or_default().position
    }

    fn is_compacted(&self) -> bool {
        self.destination.limits.is_compacted
    }

    fn write(&mut self, partition: i32, mut row: Row) -> Result<()> {
        let Job {
            options, report, ..
        } = self.job;
        row.timestamp.take_if(|_| options.new_timestamps);
        // librdkafka reads 0 as "now".
        if row.timestamp.take_if(|ms| *ms <= 0).is_some() {
            report.note("records with a timestamp of 0 or less get the current time");
        }
        let (state, size) = (self.states.entry(partition).or_default(), row.size_bytes());
        self.destination.limits.check(&row, state.bytes + size)?;
        (state.bytes, state.is_changed) = (state.bytes + size, true);
        self.begin()?;
        let Some(producer) = &self.producer else {
            return Ok(());
        };
        // librdkafka's limit counts only values.
        self.unflushed_bytes += size - row.value.as_ref().map_or(0, |value| value.len());
        send(producer, &options.into, partition, &row).map_err(|error| self.abort(&error))
    }

    fn tick(&mut self) -> Result<()> {
        if self.unflushed_bytes < QUEUE_BYTES
            && self
                .began
                .is_none_or(|began| began.elapsed() < COMMIT_INTERVAL)
        {
            return Ok(());
        }
        self.unflushed_bytes = 0;
        self.finish()
    }
}
