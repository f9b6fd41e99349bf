//! An HTTP source's topic. The task creates it, or reports why it cannot be used.

use std::time::Duration;

use ottla_connect::config::Props;
use ottla_connect::error::ConnectError;
use ottla_connect_sdk::clients::brokers::Brokers;
use ottla_connect_sdk::sinks::context::KafkaClients;
use rdkafka::admin::{AdminOptions, NewTopic, ResourceSpecifier, TopicReplication};
use rdkafka::error::RDKafkaErrorCode;
use tokio::runtime::Handle;

use super::keys::Config;
use super::writer::FRAMING_BYTES;

const CREATE_WAIT: Duration = Duration::from_secs(10);
const CREATION: &str = "topic.creation.enable";
/// A request waits for this while its source opens.
const DESCRIBE_WAIT: Duration = Duration::from_secs(2);
const BATCH_LIMIT: &str = "max.message.bytes";
/// Kafka's default. A record of 1 MiB does not fit it, because of its framing.
const DEFAULT_BATCH_LIMIT: usize = (1 << 20) + 12;

/// The topic's `max.message.bytes`, if the brokers respond and the ACLs show it. Blocks for a bounded time.
pub fn batch_limit(topic: &str, kafka: &KafkaClients, runtime: &Handle) -> Option<usize> {
    let admin = kafka.admin.admin().ok()?;
    let options = AdminOptions::new().request_timeout(Some(DESCRIBE_WAIT));
    let resource = ResourceSpecifier::Topic(topic);
    let described = runtime.block_on(admin.describe_configs([&resource], &options));
    let config = described.ok()?.pop()?.ok()?;
    config.get(BATCH_LIMIT)?.value.as_ref()?.parse().ok()
}

/// Blocks for a bounded time. An existing topic needs no permission to create topics.
pub fn prepare(
    props: &Props,
    worker: &Props,
    kafka: &KafkaClients,
    runtime: &Handle,
) -> Result<(), ConnectError> {
    let config = Config::read(props, worker)?;
    let topic = config.topic.as_str();
    let failed =
        |why: &dyn std::fmt::Display| ConnectError::retriable(format!("topic {topic}: {why}"));
    let mut brokers =
        Brokers::new(&kafka.producer, runtime.clone()).map_err(ConnectError::config)?;
    let mut describe = || brokers.describe([topic].into_iter());
    // Each attempt asks the next bootstrap server.
    let others = 1..kafka.producer.servers().len();
    let described = others.fold(describe(), |described, _| described.or_else(|_| describe()));
    let described = described.map_err(|error| failed(&error))?;
    if !described.unknown.contains(topic) {
        return match described.leaders.is_empty() {
            true => Err(failed(
                &"it has no leader, or the connector's login or owner lacks the ACL to write to it",
            )),
            false => Ok(()),
        };
    }
    if worker
        .get(CREATION)
        .is_some_and(|on| on.trim().eq_ignore_ascii_case("false"))
    {
        return Err(failed(&format_args!(
            "it does not exist, and the worker has {CREATION}=false"
        )));
    }
    let admin = kafka.admin.admin().map_err(|error| failed(&error))?;
    let needed = config.format.record_bytes + FRAMING_BYTES;
    let limit = needed.to_string();
    let mut new = NewTopic::new(
        topic,
        config.partitions,
        TopicReplication::Fixed(config.replication),
    );
    if needed > DEFAULT_BATCH_LIMIT {
        new = new.set(BATCH_LIMIT, &limit);
    }
    let options = AdminOptions::new().request_timeout(Some(CREATE_WAIT));
    let results = runtime.block_on(admin.create_topics([&new], &options));
    match results.map_err(|error| failed(&error))?.pop() {
        Some(Err((_, code))) if code != RDKafkaErrorCode::TopicAlreadyExists => Err(failed(
            &format_args!("it does not exist, and creating it failed: {code}"),
        )),
        _ => Ok(()),
    }
}
