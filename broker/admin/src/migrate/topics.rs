//! Reads a cluster's topics, their settings and their offsets.

use std::collections::BTreeMap;
use std::sync::Mutex;

use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::DescribeConfigsResult;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{DescribeConfigsRequest, ListOffsetsRequest};
use ottla_proto::limits::MIGRATE_TOPICS_PER_REQUEST;
use uuid::Uuid;

use super::cluster::{Cluster, Failure, Partition, text};

/// Resource types of DescribeConfigs.
const TOPIC: i8 = 2;
const BROKER: i8 = 4;
/// The bit of the Describe operation in a set of authorized operations.
const DESCRIBE: i32 = 1 << 8;
/// The name of no topic or group. A client that may describe it has a wildcard permission.
pub const PROBE: &str = "ottla-migrate-permission-probe";

#[derive(Default)]
pub struct Topic {
    /// Nil if the cluster has no topic ids.
    pub id: Uuid,
    pub partitions: i32,
    pub replicas: usize,
    pub is_internal: bool,
}

#[derive(Default)]
pub struct Listing {
    pub cluster_id: Option<String>,
    pub topics: BTreeMap<String, Topic>,
    /// Kafka leaves topics that a client may not describe out of the list, without an error.
    pub may_hide_topics: bool,
    pub may_describe_cluster: bool,
}

/// The first requests to a cluster. They are not retried, so that a wrong address or password fails at once.
pub async fn list(cluster: &Cluster) -> Result<Listing, String> {
    let failed = |failure| format!("cannot read the {} cluster: {failure}", cluster.side);
    let all = cluster.metadata(None).await.map_err(failed)?;
    let probe = cluster.metadata(Some(&[PROBE])).await.map_err(failed)?;
    let is_denied = |code| matches!(Failure::check(code), Err(Failure::Denied(_)));
    let mut topics = BTreeMap::new();
    for topic in &all.topics {
        let Some(name) = &topic.name else { continue };
        // A partition that is being reassigned has more replicas than its topic.
        let replicas = topic.partitions.iter().map(|p| p.replica_nodes.len());
        let topic = Topic {
            id: topic.topic_id,
            partitions: topic.partitions.len() as i32,
            replicas: replicas.min().unwrap_or(0),
            is_internal: topic.is_internal,
        };
        topics.insert(name.to_string(), topic);
    }
    Ok(Listing {
        cluster_id: all.cluster_id.map(|id| id.to_string()),
        topics,
        may_hide_topics: probe.topics.iter().any(|topic| is_denied(topic.error_code)),
        may_describe_cluster: all.cluster_authorized_operations & DESCRIBE != 0,
    })
}

impl Listing {
    /// Whether a topic belongs to the brokers or to MirrorMaker, and is therefore not migrated.
    pub fn is_infrastructure(&self, name: &str) -> bool {
        // Applications use such names too. MirrorMaker keeps its state wherever it writes heartbeats.
        let is_heartbeats = name == "heartbeats" || name.ends_with(".heartbeats");
        let is_state = |name: &str| name.starts_with("mm2-") && name.ends_with(".internal");
        name.starts_with("__")
            || is_state(name)
            || name.ends_with(".checkpoints.internal")
            || (is_heartbeats && self.topics.keys().any(|name| is_state(name)))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    Topic,
    Broker,
    Default,
}

#[derive(Clone, Debug)]
pub struct Setting {
    /// `None` for a secret.
    pub value: Option<String>,
    pub origin: Origin,
}

/// The effective settings of a topic or a broker. Keys without a value are left out.
pub type Settings = BTreeMap<String, Setting>;

pub fn value<'a>(settings: &'a Settings, key: &str) -> Option<&'a str> {
    settings.get(key)?.value.as_deref()
}

/// Whether a topic setting would overwrite or reject the timestamps of old records while they are copied.
pub fn must_follow_the_copy(key: &str, value: &str) -> bool {
    match key {
        "message.timestamp.type" => value == "LogAppendTime",
        "message.timestamp.before.max.ms" | "message.timestamp.difference.max.ms" => {
            value.parse() != Ok(i64::MAX)
        }
        _ => false,
    }
}

/// When and why to apply such a setting.
pub const AFTER_THE_COPY: &str = "only after the copy, once MirrorMaker has stopped: until then it would overwrite the \
                                  timestamps of old records, or reject the records";

fn settings(result: &DescribeConfigsResult) -> Result<Settings, Failure> {
    Failure::check(result.error_code)?;
    let mut settings = Settings::new();
    for entry in &result.configs {
        let origin = match entry.config_source {
            1 => Origin::Topic,
            2..=4 => Origin::Broker,
            _ => Origin::Default,
        };
        if entry.is_sensitive || entry.value.is_some() {
            let value = entry.value.as_ref().filter(|_| !entry.is_sensitive);
            let value = value.map(|value| value.to_string());
            settings.insert(entry.name.to_string(), Setting { value, origin });
        }
    }
    Ok(settings)
}

fn describe(resource_type: i8, names: &[&str]) -> DescribeConfigsRequest {
    let resource = |name: &&str| {
        DescribeConfigsResource::default()
            .with_resource_type(resource_type)
            .with_resource_name(text(name))
            .with_configuration_keys(None)
    };
    DescribeConfigsRequest::default().with_resources(names.iter().map(resource).collect())
}

/// The settings of each topic, or why they cannot be read.
pub async fn topic_settings(
    cluster: &Cluster,
    names: &[&str],
) -> BTreeMap<String, Result<Settings, Failure>> {
    let mut found = BTreeMap::new();
    for names in names.chunks(MIGRATE_TOPICS_PER_REQUEST) {
        let response = cluster.ask(1..=4, &describe(TOPIC, names), |_| 0).await;
        for name in names {
            let results = response.as_ref().map_err(Failure::clone);
            let result = results.and_then(|response| {
                let mut results = response.results.iter();
                let result = results.find(|result| result.resource_name.as_str() == *name);
                settings(result.ok_or_else(|| Failure::omitted("the topic"))?)
            });
            found.insert(name.to_string(), result);
        }
    }
    found
}

pub async fn broker_settings(
    cluster: &Cluster,
    id: i32,
    address: &str,
) -> Result<Settings, Failure> {
    let request = describe(BROKER, &[&id.to_string()]);
    let attempt = || async {
        let response = cluster.router.call(address, 1..=4, &request).await?;
        let result = response.results.first();
        settings(result.ok_or_else(|| Failure::omitted("the broker"))?)
    };
    cluster.retry(Some(&[]), attempt).await
}

const ANY_EPOCH: i32 = -1;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Mark {
    LogStart,
    HighWatermark,
    /// The end for a `read_committed` consumer: before the first open transaction.
    LastStable,
}

pub type Offsets = BTreeMap<Partition, Result<i64, Failure>>;

/// One offset of each partition, with one request per leader. Only the partitions that fail are asked for again.
pub async fn offsets(cluster: &Cluster, partitions: &[Partition], mark: Mark) -> Offsets {
    let unanswered = || Failure::omitted("the partition");
    let found = partitions.iter().map(|p| (p.clone(), Err(unanswered())));
    let found: Mutex<Offsets> = Mutex::new(found.collect());
    let lock = || found.lock().expect("no holder panics");
    let is_pending = |result: &Result<i64, Failure>| matches!(result, Err(Failure::Transient(_)));
    let attempt = || async {
        let mut by_leader: BTreeMap<String, Vec<Partition>> = BTreeMap::new();
        for (partition, result) in lock().iter_mut().filter(|(_, result)| is_pending(result)) {
            match cluster.leader(partition) {
                Ok(leader) => by_leader.entry(leader).or_default().push(partition.clone()),
                Err(failure) => *result = Err(failure),
            }
        }
        for (leader, partitions) in by_leader {
            let answered = list_offsets(cluster, &leader, &partitions, |_| ANY_EPOCH, mark).await;
            for partition in partitions {
                let result = match &answered {
                    Ok(offsets) => offsets
                        .get(&partition)
                        .cloned()
                        .unwrap_or(Err(unanswered())),
                    Err(failure) => Err(failure.clone()),
                };
                lock().insert(partition, result);
            }
        }
        let pending = lock().values().find(|result| is_pending(result)).cloned();
        pending.transpose()
    };
    // Each partition keeps its own failure.
    let _ = cluster.retry(None, attempt).await;
    found.into_inner().expect("no holder panics")
}

/// `partitions` is sorted. The leader refuses a partition whose leader epoch differs from `epoch`.
pub async fn list_offsets(
    cluster: &Cluster,
    leader: &str,
    partitions: &[Partition],
    epoch: impl Fn(&Partition) -> i32,
    mark: Mark,
) -> Result<Offsets, Failure> {
    let timestamp = if mark == Mark::LogStart { -2 } else { -1 };
    let mut request = ListOffsetsRequest::default()
        .with_replica_id((-1).into())
        .with_isolation_level(i8::from(mark == Mark::LastStable));
    for of_topic in partitions.chunk_by(|a, b| a.0 == b.0) {
        let asked = of_topic.iter().map(|partition| {
            ListOffsetsPartition::default()
                .with_partition_index(partition.1)
                .with_current_leader_epoch(epoch(partition))
                .with_timestamp(timestamp)
        });
        let topic = ListOffsetsTopic::default().with_name(text(&of_topic[0].0).into());
        request.topics.push(topic.with_partitions(asked.collect()));
    }
    let mut offsets = Offsets::new();
    for topic in cluster.router.call(leader, 5..=5, &request).await?.topics {
        for each in topic.partitions {
            let offset = Failure::check(each.error_code).and(match each.offset {
                0.. => Ok(each.offset),
                _ => Err(Failure::omitted("the offset")),
            });
            offsets.insert((topic.name.to_string(), each.partition_index), offset);
        }
    }
    Ok(offsets)
}
