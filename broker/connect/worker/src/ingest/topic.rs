//! An HTTP source's topic. The task creates it, or reports why it cannot be used.

use std::time::Duration;

use ottla_connect::config::Props;
use ottla_connect::error::ConnectError;
use ottla_connect_sdk::base::denial::{Denial, KafkaCause};
use ottla_connect_sdk::clients::brokers::{Brokers, NewTopic};
use ottla_connect_sdk::sinks::context::KafkaClients;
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
    let admin = Brokers::admin(&kafka.admin, runtime.clone()).ok()?;
    let configs = runtime.block_on(admin.topic_configs(topic, DESCRIBE_WAIT));
    configs.ok()?.get(BATCH_LIMIT)?.parse().ok()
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
    let described = described.map_err(|error| error.classify(failed(&error)))?;
    if described.denied.contains(topic) {
        let why = "the connector's login or owner lacks the ACL to write to it";
        return Err(Denial::Kafka.mark(failed(&why)));
    }
    if !described.unknown.contains(topic) {
        return match described.leaders.is_empty() {
            true => Err(failed(&"it has no leader")),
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
    let needed = config.format.record_bytes + FRAMING_BYTES;
    let limit = needed.to_string();
    let raised = (needed > DEFAULT_BATCH_LIMIT).then_some((BATCH_LIMIT, limit.as_str()));
    let new = NewTopic {
        name: topic,
        partitions: config.partitions,
        replication_factor: config.replication,
        configs: raised.as_slice(),
    };
    let ensured = Brokers::admin(&kafka.admin, runtime.clone())
        .and_then(|admin| runtime.block_on(admin.ensure_topic(&new, CREATE_WAIT)));
    ensured.map(drop).map_err(|error| {
        let why = format!("it does not exist, and creating it failed: {error}");
        error.classify(failed(&why))
    })
}
