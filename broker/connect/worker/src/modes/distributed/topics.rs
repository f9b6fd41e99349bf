//! The workers' three topics: made or checked at the start, read as long as the worker lives, written.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use ottla_base::supervisor;
use ottla_client::Backoff;
use ottla_connect::cluster::Entry;
use ottla_connect_sdk::clients::brokers::{AdminError, Brokers, NewTopic};
use ottla_connect_sdk::clients::client::{Client, Consumer, KafkaConfig, Producer};
use ottla_connect_sdk::clients::native;
use rdkafka::consumer::Consumer as _;
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::message::Message;
use rdkafka::producer::{DeliveryFuture, FutureRecord, Producer as _};
use rdkafka::{Offset, TopicPartitionList};

/// How long brokers may be away when a worker starts.
const START_WAIT: Duration = Duration::from_secs(60);
const ASK_WAIT: Duration = Duration::from_secs(10);
const LOOK_AGAIN: Duration = Duration::from_millis(500);
/// Longest wait of a reader: how soon it hears of the end.
const POLL_WAIT: Duration = Duration::from_millis(100);
/// Longest wait for the records of a producer that is being replaced.
const FLUSH_WAIT: Duration = Duration::from_secs(2);
/// Between two attempts to replace a client.
const RENEW_AGAIN: Duration = Duration::from_secs(30);

/// One topic as the worker's keys describe it.
pub struct Wanted {
    /// The key that names it.
    pub key: &'static str,
    pub name: String,
    /// -1: as the broker makes them.
    pub partitions: i32,
    pub replication: i16,
    /// What is in it.
    pub what: &'static str,
    pub single: bool,
}

impl Wanted {
    /// Makes the topic if it is missing; what is there must be compacted. Its number of partitions.
    pub async fn ensure(&self, admin: &Brokers) -> Result<i32, String> {
        let began = Instant::now();
        let mut backoff = Backoff::new(LOOK_AGAIN / 2, LOOK_AGAIN * 4);
        loop {
            match self.try_ensure(admin).await {
                Err(Trouble::Passing(why)) if began.elapsed() < START_WAIT => {
                    tracing::warn!("topic {} is not ready, retrying: {why}", self.name);
                    tokio::time::sleep(backoff.next_delay()).await;
                }
                Err(Trouble::Passing(why) | Trouble::Wrong(why)) => return Err(why),
                Ok(partitions) => return Ok(partitions),
            }
        }
    }

    async fn try_ensure(&self, admin: &Brokers) -> Result<i32, Trouble> {
        let new = NewTopic {
            name: &self.name,
            partitions: self.partitions,
            replication_factor: self.replication,
            configs: &[("cleanup.policy", "compact")],
        };
        let partitions = match admin.ensure_topic(&new, ASK_WAIT).await {
            Ok(Some(partitions)) => partitions,
            Ok(None) | Err(AdminError::Denied(_)) => {
                return Err(Trouble::Wrong(format!(
                    "The worker is not authorized to use or create topic '{}' of '{}'. Check the brokers' ACLs",
                    self.name, self.key
                )));
            }
            Err(AdminError::Rejected(why)) => {
                return Err(Trouble::Wrong(format!(
                    "Topic '{}' of '{}' cannot be created: {why}",
                    self.name, self.key
                )));
            }
            Err(error) => return Err(Trouble::Passing(format!("{}: {error}", self.name))),
        };
        self.check_policy(admin).await?;
        if self.single && partitions != 1 {
            return Err(Trouble::Wrong(format!(
                "Topic '{}' supplied via the '{}' property is required to have a single partition in order \
                 to guarantee consistency of {}, but found {partitions} partitions.",
                self.name, self.key, self.what
            )));
        }
        Ok(partitions)
    }

    async fn check_policy(&self, admin: &Brokers) -> Result<(), Trouble> {
        let name = &self.name;
        let configs = match admin.topic_configs(name, ASK_WAIT).await {
            Ok(configs) => configs,
            Err(AdminError::Denied(_)) => {
                tracing::warn!("not authorized to check that topic {name} is compacted");
                return Ok(());
            }
            Err(error) => return Err(Trouble::Passing(format!("{name}: {error}"))),
        };
        match configs.get("cleanup.policy").map(String::as_str) {
            Some("compact") => Ok(()),
            Some(policy) => Err(Trouble::Wrong(format!(
                "Topic '{name}' supplied via the '{}' property is required to have 'cleanup.policy=compact' \
                 to guarantee consistency and durability of {}, but found the topic currently has \
                 'cleanup.policy={policy}'.",
                self.key, self.what
            ))),
            None => Err(Trouble::Passing(format!(
                "the brokers do not report the cleanup.policy of {name} yet"
            ))),
        }
    }
}

enum Trouble {
    /// Brokers that are not there yet.
    Passing(String),
    Wrong(String),
}

/// Replaces a client whose certificates have changed, or which has failed for good.
struct Renewal {
    config: KafkaConfig,
    not_before: Instant,
}

impl Renewal {
    fn new(config: KafkaConfig) -> Renewal {
        let not_before = Instant::now();
        Renewal { config, not_before }
    }

    fn successor<T>(
        &mut self,
        is_stale: bool,
        create: impl FnOnce(&KafkaConfig) -> KafkaResult<Client<T>>,
    ) -> Option<Client<T>> {
        if !is_stale || Instant::now() < self.not_before {
            return None;
        }
        let created = create(&self.config).inspect_err(|error| {
            tracing::error!("cannot replace a Kafka client: {error}");
            self.not_before = Instant::now() + RENEW_AGAIN;
        });
        created.ok()
    }
}

/// The next offset of a partition, and the leader epoch of the record before it.
type Position = (Offset, Option<i32>);

/// A consumer of all partitions, each at its position.
fn reader(config: &KafkaConfig, topic: &str, positions: &[Position]) -> KafkaResult<Consumer> {
    let consumer = config.consumer()?;
    let mut list = TopicPartitionList::new();
    for (index, (offset, epoch)) in positions.iter().enumerate() {
        list.add_partition_offset(topic, index as i32, *offset)?;
        native::set_committed_epoch(&mut list, index, epoch.unwrap_or(-1));
    }
    consumer.assign(&list)?;
    Ok(consumer)
}

pub enum Followed<'a> {
    /// An offset, a key and a value.
    Record(i64, &'a str, Option<&'a [u8]>),
    /// The topic has been read from its beginning to its end.
    CaughtUp,
    /// The topic has lost records that were read, and is read again from its beginning.
    Truncated,
    /// The brokers do not allow reading the topic.
    Denied(String),
}

/// Reads a topic from its beginning, in a thread of its own, until told to stop.
pub fn follow(
    mut config: KafkaConfig,
    topic: &str,
    partitions: i32,
    stop: Arc<AtomicBool>,
    mut each: impl FnMut(Followed<'_>) + Send + 'static,
) -> Result<JoinHandle<()>, String> {
    config
        // Otherwise the client would follow a truncation silently.
        .set("auto.offset.reset", "error")
        .set("enable.auto.commit", "false")
        .set("enable.partition.eof", "true")
        .set("isolation.level", "read_committed");
    let mut next = vec![(Offset::Beginning, None); partitions as usize];
    let mut consumer = reader(&config, topic, &next).map_err(|e| format!("{topic}: {e}"))?;
    let mut renewal = Renewal::new(config);
    let name = topic.to_owned();
    let body = move || {
        let mut is_truncated = false;
        let mut ended = HashSet::new();
        while !stop.load(Ordering::Relaxed) {
            let is_stale = is_truncated || consumer.is_outdated();
            if let Some(new) = renewal.successor(is_stale, |c| reader(c, &name, &next)) {
                (consumer, is_truncated) = (new, false);
            } else if is_truncated {
                std::thread::sleep(POLL_WAIT);
                continue;
            }
            let polled = consumer.poll(POLL_WAIT);
            if let Some(Ok(message)) = &polled {
                next[message.partition() as usize] = (
                    Offset::Offset(message.offset() + 1),
                    native::leader_epoch(message),
                );
            }
            match polled {
                None => {}
                Some(Ok(message)) => match message.key().map(std::str::from_utf8) {
                    Some(Ok(key)) => {
                        each(Followed::Record(message.offset(), key, message.payload()))
                    }
                    _ => tracing::warn!(
                        "{name}: skipping the record at offset {}: its key is missing or not UTF-8",
                        message.offset()
                    ),
                },
                Some(Err(KafkaError::PartitionEOF(partition))) => {
                    let is_new = ended.insert(partition);
                    if is_new && ended.len() == partitions as usize {
                        each(Followed::CaughtUp);
                    }
                }
                Some(Err(KafkaError::MessageConsumption(RDKafkaErrorCode::AutoOffsetReset))) => {
                    tracing::warn!("topic {name} was truncated; reading it again");
                    each(Followed::Truncated);
                    next.fill((Offset::Beginning, None));
                    ended.clear();
                    is_truncated = true;
                    std::thread::sleep(LOOK_AGAIN);
                }
                Some(Err(error)) => {
                    tracing::warn!("{name}: {error}");
                    if error.rdkafka_error_code()
                        == Some(RDKafkaErrorCode::TopicAuthorizationFailed)
                    {
                        each(Followed::Denied(format!(
                            "The worker is not authorized to read topic '{name}'. Check the brokers' ACLs"
                        )));
                    }
                    std::thread::sleep(LOOK_AGAIN);
                }
            }
        }
    };
    let thread = std::thread::Builder::new().name(format!("follow-{topic}"));
    thread
        .spawn(supervisor::thread(body))
        .map_err(|e| format!("failed to start a thread: {e}"))
}

/// The producer of the config and status topics.
pub struct Writer(Mutex<(Producer, Renewal)>);

impl Writer {
    pub fn new(config: KafkaConfig) -> KafkaResult<Writer> {
        let producer = config.producer()?;
        Ok(Writer(Mutex::new((producer, Renewal::new(config)))))
    }

    /// Changes to new certificates. Records keep their order: the old producer's are delivered or have failed before
    /// the new one gets any.
    pub fn renew(&self) {
        let (producer, renewal) = &mut *self.0.lock().expect("no panic while it is held");
        // A truncation can leave a gap in the sequence numbers, which is fatal.
        let is_stale = producer.is_outdated() || producer.client().fatal_error().is_some();
        if let Some(new) = renewal.successor(is_stale, KafkaConfig::producer) {
            let _ = producer.flush(FLUSH_WAIT);
            *producer = new;
        }
    }

    /// Sends an entry; it is durable when the future says so.
    pub fn send(
        &self,
        topic: &str,
        partition: Option<i32>,
        entry: &Entry,
    ) -> Result<DeliveryFuture, String> {
        let mut record = FutureRecord::<str, [u8]>::to(topic).key(&entry.key);
        record.partition = partition;
        record.payload = entry.value.as_deref();
        let (producer, _) = &*self.0.lock().expect("no panic while it is held");
        let sent = producer.send_result(record);
        sent.map_err(|(error, _)| format!("{topic}: {error}"))
    }
}
