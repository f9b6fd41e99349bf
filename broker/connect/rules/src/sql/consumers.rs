//! Consumers that read assigned partitions and never join the group.

use std::collections::HashMap;
use std::time::Duration;

use ottla_connect::sink::TopicPartition;
use ottla_connect_sdk::clients::client::{Consumer, KafkaConfig};
use ottla_connect_sdk::clients::start::list_offsets;
use rdkafka::consumer::Consumer as _;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::BorrowedMessage;
use rdkafka::{Offset, TopicPartitionList};

use super::fault::{Fault, is_lasting};

/// Defaults that `consumer.override.*` can change.
const DEFAULTS: &[(&str, &str)] = &[
    ("check.crcs", "true"),
    ("fetch.max.bytes", "2097152"),
    // A newly assigned partition waits for the fetch that is in flight.
    ("fetch.wait.max.ms", "100"),
    // Brokers accept batches that expand past librdkafka's default.
    ("receive.message.max.bytes", "1000000000"),
    ("session.timeout.ms", "10000"),
    ("heartbeat.interval.ms", "1000"),
];

const FIXED: &[(&str, &str)] = &[
    ("isolation.level", "read_committed"),
    ("enable.auto.commit", "false"),
    ("enable.auto.offset.store", "false"),
    ("auto.offset.reset", "error"),
    // Prefetching stops at either limit. A queued record costs about 400 bytes more than its size.
    ("queued.min.messages", "20000"),
    ("queued.max.messages.kbytes", "8192"),
    ("fetch.queue.backoff.ms", "5"),
];

/// The configuration that all consumers of a task start from.
pub fn config(given: &KafkaConfig, group: &str) -> KafkaConfig {
    let mut config = given.clone();
    for (key, value) in DEFAULTS.iter().filter(|(key, _)| given.get(key).is_none()) {
        config.set(*key, *value);
    }
    for (key, value) in FIXED {
        config.set(*key, *value);
    }
    config.set("group.id", group);
    config
}

pub enum Polled<'a> {
    Record(BorrowedMessage<'a>),
    /// This partition has no more committed records for now.
    End(i32),
    Nothing,
}

pub struct Reader {
    consumer: Consumer,
    /// The topics, for messages.
    reads: String,
}

impl Reader {
    /// `overrides` are librdkafka's keys.
    pub fn new(
        base: &KafkaConfig,
        reads: &str,
        overrides: &[(&str, &str)],
    ) -> Result<Reader, Fault> {
        let mut config = base.clone();
        config.remove("group.instance.id");
        for (key, value) in overrides {
            config.set(*key, *value);
        }
        let consumer = config.consumer();
        Ok(Reader {
            consumer: consumer.map_err(|error| Fault::kafka("create a consumer", &error))?,
            reads: reads.to_owned(),
        })
    }

    /// A reader of one compacted topic, which reports the end of each partition.
    pub fn of_table(base: &KafkaConfig, topic: &str) -> Result<Reader, Fault> {
        let overrides = [
            ("enable.partition.eof", "true"),
            ("auto.offset.reset", "earliest"),
        ];
        Reader::new(base, topic, &overrides)
    }

    pub fn consumer(&self) -> &Consumer {
        &self.consumer
    }

    fn failed(&self, error: &KafkaError) -> Fault {
        Fault::kafka(format_args!("read {}", self.reads), error)
    }

    pub fn assign<'a>(
        &self,
        starts: impl Iterator<Item = (&'a str, i32, Offset)>,
    ) -> Result<(), Fault> {
        let mut list = TopicPartitionList::new();
        for (topic, partition, offset) in starts {
            let added = list.add_partition_offset(topic, partition, offset);
            added.map_err(|error| self.failed(&error))?;
        }
        self.consumer
            .assign(&list)
            .map_err(|error| self.failed(&error))
    }

    #[inline]
    pub fn poll(&self, wait: Duration) -> Result<Polled<'_>, Fault> {
        match self.consumer.poll(wait) {
            Some(Ok(message)) => Ok(Polled::Record(message)),
            Some(Err(KafkaError::PartitionEOF(partition))) => Ok(Polled::End(partition)),
            Some(Err(error)) if ends_consumer(&error) => Err(self.failed(&error)),
            // The client has logged the error, and retries.
            Some(Err(_)) | None => Ok(Polled::Nothing),
        }
    }

    /// The next offset of each partition that was read. It also passes transaction markers and aborted records.
    pub fn positions(&self, topic: &str) -> Vec<(i32, i64)> {
        let list = self.consumer.position().unwrap_or_default();
        let elements = list.elements_for_topic(topic).into_iter();
        let known = elements.filter_map(|element| match element.offset() {
            Offset::Offset(next) => Some((element.partition(), next)),
            _ => None,
        });
        known.collect()
    }

    pub fn set_paused(&self, topic: &str, partition: i32, paused: bool) -> Result<(), Fault> {
        let mut list = TopicPartitionList::new();
        list.add_partition(topic, partition);
        let result = match paused {
            true => self.consumer.pause(&list),
            false => self.consumer.resume(&list),
        };
        result.map_err(|error| self.failed(&error))
    }

    /// Resolves a logical offset or a time. A partition that has no record at that time is omitted.
    pub fn offsets(
        &self,
        topic: &str,
        partitions: impl Iterator<Item = i32>,
        at: Offset,
        wait: Duration,
    ) -> Result<HashMap<i32, i64>, Fault> {
        let partitions = Vec::from_iter(partitions.map(|partition| TopicPartition {
            topic: topic.into(),
            partition,
        }));
        let found = list_offsets(&self.consumer, partitions.iter(), at, wait);
        let found =
            found.map_err(|e| Fault::kafka(format_args!("list the offsets of {topic}"), &e))?;
        Ok(found
            .into_iter()
            .map(|(tp, offset)| (tp.partition, offset))
            .collect())
    }
}

/// Whether the consumer cannot continue after this error. The next session finds out why an offset was out of range.
pub fn ends_consumer(error: &KafkaError) -> bool {
    is_lasting(error)
        || error.rdkafka_error_code() == Some(RDKafkaErrorCode::AutoOffsetReset)
        || matches!(error, KafkaError::MessageConsumptionFatal(_))
}
