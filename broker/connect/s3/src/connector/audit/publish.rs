//! Writes checkpoints to the bucket and to the checkpoint topic.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use ottla_connect::audit::{CHECKPOINT_VERSION, Checkpoint, DEFAULT_CHECKPOINT_TOPIC, Head};
use ottla_connect::error::{ConnectError, ErrorKind};
use ottla_connect::sink::TopicPartition;
use ottla_connect_sdk::base::denial::KafkaCause;
use ottla_connect_sdk::clients::brokers::{AdminError, Brokers, NewTopic};
use ottla_connect_sdk::clients::client::{Consumer, Producer};
use ottla_connect_sdk::sinks::context::KafkaClients;
use rdkafka::consumer::Consumer as _;
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::producer::FutureRecord;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, OnceCell};

use super::Audit;
use super::archive::Archive;

/// Keeps a checkpoint below Kafka's default record size.
const HEADS_MAX: usize = 1000;
const RECORD_BYTES_MAX: &str = "16777216";
const REQUEST_WAIT: Duration = Duration::from_secs(5);
const SEND_WAIT: Duration = Duration::from_secs(30);

/// The heads of a task at one moment.
pub struct Snapshot {
    pub cluster_id: String,
    /// The record key in the topic. Compaction keeps the last checkpoint of every series, so a later task cannot
    /// displace what an earlier one attested.
    pub series: u64,
    pub time_ms: i64,
    pub heads: Vec<Head>,
}

pub enum Published {
    Everywhere,
    /// The cause is logged, and a retry may succeed.
    Incomplete,
}

/// Why a checkpoint is not in the topic.
enum Unsent {
    Topic(AdminError),
    Producer(KafkaError),
}

pub struct Publisher {
    audit: Audit,
    archive: Archive,
    kafka: Option<KafkaClients>,
    /// Only for metadata: it joins no group.
    consumer: OnceCell<Arc<Consumer>>,
    producer: Mutex<Option<Producer>>,
}

impl Publisher {
    pub fn new(audit: Audit, archive: Archive, kafka: Option<KafkaClients>) -> Publisher {
        Publisher {
            audit,
            archive,
            kafka,
            consumer: OnceCell::new(),
            producer: Mutex::default(),
        }
    }

    pub async fn publish(&self, snapshot: Snapshot) -> Result<Published, ConnectError> {
        let connector = &self.audit.connector;
        let mut topics = match self.partition_counts().await {
            Ok(topics) => topics,
            Err(error) => {
                tracing::warn!("{connector}: no checkpoint was written: topic metadata: {error}");
                return Ok(Published::Incomplete);
            }
        };
        for head in &snapshot.heads {
            let count = topics.entry(head.topic.clone()).or_default();
            *count = head.partition.saturating_add(1).max(*count);
        }
        let mut outcome = Published::Everywhere;
        for (part, heads) in snapshot.heads.chunks(HEADS_MAX).enumerate() {
            let checkpoint = self.checkpoint(&snapshot, topics.clone(), heads);
            let key = format!("{} {:016x}-{part}", self.audit.url, snapshot.series);
            let (name, bytes) = (checkpoint.name(), checkpoint.to_bytes());
            let source = TopicPartition {
                topic: heads[0].topic.as_str().into(),
                partition: heads[0].partition,
            };
            let (stored, sent) = tokio::join!(
                self.archive.put(&name, bytes.clone(), source, (-1, -1)),
                self.send(&key, &bytes)
            );
            stored?;
            let about_topic =
                |error: &dyn Display| format!("checkpoint topic {}: {error}", self.topic());
            let message = match sent {
                Ok(()) => continue,
                // A connector that never asked for the default topic keeps running without the permission for it.
                Err(Unsent::Producer(error))
                    if is_permanent(&error) && self.audit.checkpoint_topic.is_some() =>
                {
                    let failure = ConnectError::new(ErrorKind::Connect, about_topic(&error));
                    return Err(error.classify(failure));
                }
                Err(Unsent::Producer(error)) => about_topic(&error),
                Err(Unsent::Topic(error)) => about_topic(&error),
            };
            tracing::warn!("{connector}: the checkpoint is only in the bucket: {message}");
            outcome = Published::Incomplete;
        }
        Ok(outcome)
    }

    fn checkpoint(
        &self,
        snapshot: &Snapshot,
        topics: BTreeMap<String, i32>,
        heads: &[Head],
    ) -> Checkpoint {
        let checkpoint = Checkpoint {
            version: CHECKPOINT_VERSION,
            archive: self.audit.url.clone(),
            cluster_id: snapshot.cluster_id.clone(),
            connector: self.audit.connector.clone(),
            time_ms: snapshot.time_ms,
            interval_ms: self.audit.checkpoint_interval_ms,
            topics,
            heads: heads.to_vec(),
            algorithm: String::new(),
            key_id: String::new(),
            signature: String::new(),
        };
        match &self.audit.key {
            Some(key) => checkpoint.signed(key.as_ref()),
            None => checkpoint,
        }
    }

    /// Of every existing topic that the connector subscribes to.
    async fn partition_counts(&self) -> KafkaResult<BTreeMap<String, i32>> {
        let Some(kafka) = &self.kafka else {
            return Ok(BTreeMap::new());
        };
        let create = || async {
            let mut config = kafka.consumer.clone();
            for key in ["group.id", "group.instance.id", "auto.offset.reset"] {
                config.remove(key);
            }
            config.consumer().map(Arc::new)
        };
        let consumer = self.consumer.get_or_try_init(create).await?.clone();
        let audit = self.audit.clone();
        let counts = tokio::task::spawn_blocking(move || {
            // Nothing else drains the client's queue of errors.
            while consumer.poll(Duration::ZERO).is_some() {}
            let metadata = consumer.fetch_metadata(None, REQUEST_WAIT)?;
            let mut counts = BTreeMap::new();
            for topic in metadata.topics().iter().filter(|t| audit.reads(t.name())) {
                if let Some(error) = topic.error() {
                    return Err(KafkaError::MetadataFetch(error.into()));
                }
                counts.insert(topic.name().to_owned(), topic.partitions().len() as i32);
            }
            Ok(counts)
        });
        counts.await.unwrap_or(Err(KafkaError::Canceled))
    }

    fn topic(&self) -> &str {
        let configured = self.audit.checkpoint_topic.as_deref();
        configured.unwrap_or(DEFAULT_CHECKPOINT_TOPIC)
    }

    /// After an error the producer is dropped, so that the next attempt creates a deleted topic again.
    async fn send(&self, key: &str, checkpoint: &[u8]) -> Result<(), Unsent> {
        let (Some(kafka), false) = (&self.kafka, self.topic().is_empty()) else {
            return Ok(());
        };
        let mut slot = self.producer.lock().await;
        let producer = match slot.take() {
            Some(producer) => producer,
            None => {
                self.ensure_topic(kafka).await.map_err(Unsent::Topic)?;
                new_producer(kafka).map_err(Unsent::Producer)?
            }
        };
        let record = FutureRecord::to(self.topic()).key(key).payload(checkpoint);
        let sent = tokio::time::timeout(SEND_WAIT, producer.send(record, SEND_WAIT)).await;
        let timed_out = KafkaError::MessageProduction(RDKafkaErrorCode::MessageTimedOut);
        let sent = sent.map_err(|_| Unsent::Producer(timed_out))?;
        sent.map_err(|(error, _)| Unsent::Producer(error))?;
        *slot = Some(producer);
        Ok(())
    }

    async fn ensure_topic(&self, kafka: &KafkaClients) -> Result<(), AdminError> {
        let admin = Brokers::admin(&kafka.admin, Handle::current())?;
        let topic = NewTopic {
            name: self.topic(),
            partitions: 1,
            replication_factor: -1,
            configs: &[
                ("cleanup.policy", "compact"),
                ("max.message.bytes", RECORD_BYTES_MAX),
            ],
        };
        match admin.ensure_topic(&topic, REQUEST_WAIT).await {
            // The producer may have another login. Its error decides whether the task fails.
            Err(error @ (AdminError::Denied(_) | AdminError::Rejected(_))) => {
                tracing::info!("checkpoint topic {} was not created: {error}", topic.name);
                Ok(())
            }
            ensured => ensured.map(drop),
        }
    }
}

fn new_producer(kafka: &KafkaClients) -> KafkaResult<Producer> {
    let mut config = kafka.producer.clone();
    config
        .set("acks", "all")
        .set("linger.ms", "0")
        .set("message.max.bytes", RECORD_BYTES_MAX)
        // An automatically created topic would expire the checkpoints.
        .set("allow.auto.create.topics", "false");
    config.producer()
}

fn is_permanent(error: &KafkaError) -> bool {
    use RDKafkaErrorCode::{InvalidTopic, MessageSizeTooLarge, TopicAuthorizationFailed};
    matches!(
        error.rdkafka_error_code(),
        Some(InvalidTopic | MessageSizeTooLarge | TopicAuthorizationFailed)
    )
}
