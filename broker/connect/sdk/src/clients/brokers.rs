//! Requests that librdkafka does not offer, or whose errors it drops. Those in this file block: topic ids, leader epochs
//! and a group's history.

mod admin;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use kafka_protocol::messages::{
    ApiVersionsRequest, BrokerId, DescribeGroupsRequest, GroupId, InitProducerIdRequest,
    LeaveGroupRequest, OffsetCommitRequest, OffsetFetchRequest, OffsetForLeaderEpochRequest,
    TopicName, TransactionalId,
};
use kafka_protocol::protocol::{Request, StrBytes};
pub use ottla_client::RouteError as BrokerError;
use ottla_client::origin::{ORIGIN_TAG, Origin};
use ottla_client::{Backoff, Config, Connection, Failover, Router, metadata_request};
use ottla_connect::sink::TopicPartition;
use tokio::runtime::Handle;

pub use self::admin::{AdminError, NewTopic};
use super::client::KafkaConfig;

/// Timeout of each step of a request.
const WAIT: Duration = Duration::from_secs(5);
const RESPONSE_BYTES_MAX: usize = 32 << 20;

/// The requested topics.
#[derive(Debug, Default)]
pub struct Described {
    pub cluster_id: Option<String>,
    pub topic_ids: HashMap<String, String>,
    /// For a topic that a link has moved here: the cluster that first had it.
    pub origins: HashMap<String, String>,
    pub partition_counts: HashMap<String, i32>,
    pub leaders: HashMap<TopicPartition, Leader>,
    /// Those that the ACLs hide.
    pub denied: HashSet<String>,
    /// Those that do not exist. A topic with any other error is in no field.
    pub unknown: HashSet<String>,
}

#[derive(Debug)]
pub struct Leader {
    address: String,
    pub epoch: i32,
}

pub struct Brokers {
    router: Router,
    runtime: Handle,
}

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

fn config(client: &KafkaConfig) -> Result<Config, String> {
    Ok(Config {
        client_id: client.client_id(),
        security: client.security()?,
        max_response_bytes: RESPONSE_BYTES_MAX,
    })
}

/// A router with the addresses and credentials of this client.
pub fn router(client: &KafkaConfig, failover: Failover) -> Result<Router, String> {
    let config = config(client)?;
    Ok(Router::new(client.servers(), config, failover, WAIT))
}

/// [`Brokers::feature_level`] without blocking.
pub async fn feature_level(client: &KafkaConfig, name: &str) -> Result<Option<i16>, String> {
    let mut router = router(client, Failover::RoundRobin)?;
    let level = level_at(&mut router, name).await;
    level.map_err(|error| error.to_string())
}

async fn level_at(router: &mut Router, name: &str) -> Result<Option<i16>, BrokerError> {
    let request = ApiVersionsRequest::default()
        .with_client_software_name(text("ottla"))
        .with_client_software_version(text(env!("CARGO_PKG_VERSION")));
    let response = router.call_any(3..=3, &request).await?;
    BrokerError::check("ApiVersions", response.error_code)?;
    let mut finalized = response.finalized_features.iter();
    if let Some(feature) = finalized.find(|f| f.name.as_str() == name) {
        return Ok(Some(feature.max_version_level));
    }
    let mut supported = response.supported_features.iter();
    Ok(supported.any(|f| f.name.as_str() == name).then_some(0))
}

impl Brokers {
    /// Uses the addresses and credentials of this client. Connects on the first request.
    pub fn new(client: &KafkaConfig, runtime: Handle) -> Result<Brokers, String> {
        let router = router(client, Failover::RoundRobin)?;
        Ok(Brokers { router, runtime })
    }

    /// Uses a new connection: these requests are too rare to keep one open.
    fn ask<R: Request>(
        &self,
        address: &str,
        versions: RangeInclusive<i16>,
        request: &R,
    ) -> Result<R::Response, BrokerError> {
        self.runtime.block_on(async {
            let mut connection = Connection::open(address, self.router.config(), WAIT).await?;
            Ok(connection.call(versions, request, WAIT).await?)
        })
    }

    fn coordinator(&mut self, group: &str) -> Result<String, BrokerError> {
        self.runtime
            .block_on(self.router.group_coordinator(0..=2, group))
    }

    /// Fences the producer that has this transactional id, which aborts its open transaction.
    pub fn fence(&mut self, id: &str) -> Result<(), BrokerError> {
        let lookup = self.router.transaction_coordinator(id);
        let coordinator = self.runtime.block_on(lookup)?;
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(TransactionalId(text(id))))
            .with_transaction_timeout_ms(WAIT.as_millis() as i32);
        match self.ask(&coordinator, 0..=2, &request)?.error_code {
            // The abort has begun.
            code if code == ResponseError::ConcurrentTransactions.code() => Ok(()),
            code => BrokerError::check("InitProducerId", code),
        }
    }

    /// Removes a member from its group without waiting for its session to time out.
    pub fn remove_member(&mut self, group: &str, member: &str) -> Result<(), BrokerError> {
        let coordinator = self.coordinator(group)?;
        let request = LeaveGroupRequest::default()
            .with_group_id(GroupId(text(group)))
            .with_member_id(text(member));
        let response = self.ask(&coordinator, 0..=2, &request)?;
        BrokerError::check("LeaveGroup", response.error_code)
    }

    /// The finalized level of a feature: 0 if it has none yet, and `None` if the broker does not know the feature.
    pub fn feature_level(&mut self, name: &str) -> Result<Option<i16>, BrokerError> {
        self.runtime.block_on(level_at(&mut self.router, name))
    }

    pub fn describe<'a>(
        &mut self,
        topics: impl Iterator<Item = &'a str>,
    ) -> Result<Described, BrokerError> {
        let request = metadata_request(Some(&Vec::from_iter(topics)));
        let request = request.with_unknown_tagged_field(ORIGIN_TAG, Default::default());
        let metadata = self.router.metadata(4..=12, &request);
        let (response, brokers) = self.runtime.block_on(metadata)?;
        let mut described = Described {
            cluster_id: response.cluster_id.map(|id| id.to_string()),
            ..Described::default()
        };
        for topic in &response.topics {
            let Some(name) = &topic.name else { continue };
            if topic.error_code == ResponseError::UnknownTopicOrPartition.code() {
                described.unknown.insert(name.to_string());
            }
            if topic.error_code == ResponseError::TopicAuthorizationFailed.code() {
                described.denied.insert(name.to_string());
            }
            if topic.error_code != 0 {
                continue;
            }
            let count = topic.partitions.len() as i32;
            described.partition_counts.insert(name.to_string(), count);
            if let Some(origin) = Origin::of(topic).filter(|origin| origin.is_writable) {
                described
                    .origins
                    .insert(name.to_string(), origin.cluster_id);
            }
            if !topic.topic_id.is_nil() {
                let id = URL_SAFE_NO_PAD.encode(topic.topic_id.as_bytes());
                described.topic_ids.insert(name.to_string(), id);
            }
            let name: std::sync::Arc<str> = name.as_str().into();
            for partition in topic.partitions.iter().filter(|p| p.leader_epoch >= 0) {
                let Some(address) = brokers.get(&partition.leader_id.0).cloned() else {
                    continue;
                };
                let tp = TopicPartition {
                    topic: name.clone(),
                    partition: partition.partition_index,
                };
                let epoch = partition.leader_epoch;
                described.leaders.insert(tp, Leader { address, epoch });
            }
        }
        Ok(described)
    }

    /// The offset at which each of these leader epochs ends, for the partitions whose leader knows it.
    pub fn epoch_ends(
        &self,
        described: &Described,
        epochs: &[(TopicPartition, i32)],
    ) -> Result<HashMap<TopicPartition, i64>, BrokerError> {
        let mut by_leader: BTreeMap<&str, BTreeMap<&str, Vec<_>>> = BTreeMap::new();
        for (tp, epoch) in epochs {
            let leader = described.leaders.get(tp);
            let Some(leader) = leader.filter(|leader| leader.epoch >= *epoch) else {
                continue;
            };
            let partition = OffsetForLeaderPartition::default()
                .with_partition(tp.partition)
                .with_current_leader_epoch(leader.epoch)
                .with_leader_epoch(*epoch);
            let topics = by_leader.entry(&leader.address).or_default();
            topics.entry(&tp.topic).or_default().push(partition);
        }
        let mut ends = HashMap::new();
        for (address, topics) in by_leader {
            let topics = topics.into_iter().map(|(name, partitions)| {
                OffsetForLeaderTopic::default()
                    .with_topic(TopicName(text(name)))
                    .with_partitions(partitions)
            });
            let request = OffsetForLeaderEpochRequest::default()
                .with_replica_id(BrokerId(-1))
                .with_topics(topics.collect());
            for topic in self.ask(address, 3..=3, &request)?.topics {
                for found in topic.partitions {
                    BrokerError::check("OffsetForLeaderEpoch", found.error_code)?;
                    let tp = TopicPartition {
                        topic: topic.topic.as_str().into(),
                        partition: found.partition,
                    };
                    if found.end_offset >= 0 {
                        ends.insert(tp, found.end_offset);
                    }
                }
            }
        }
        Ok(ends)
    }

    /// Whether a consumer has ever joined the group on this cluster. Tools that only set offsets do not join.
    pub fn has_had_members(&mut self, group: &str) -> Result<bool, BrokerError> {
        let coordinator = self.coordinator(group)?;
        let request = DescribeGroupsRequest::default().with_groups(vec![GroupId(text(group))]);
        let mut joined = false;
        for found in self.ask(&coordinator, 0..=4, &request)?.groups {
            BrokerError::check("DescribeGroups", found.error_code)?;
            joined |= !found.protocol_type.is_empty();
        }
        Ok(joined)
    }

    /// Any group's offset, or -1, and metadata for the first `partitions` partitions. With `stable_wait`, it waits for
    /// the coordinator and for pending transactions, one partition at a time, so that busy members cannot starve it.
    pub fn committed(
        &mut self,
        group: &str,
        topic: &str,
        partitions: i32,
        stable_wait: Option<Duration>,
    ) -> Result<Vec<(i64, String)>, BrokerError> {
        let deadline = Instant::now() + stable_wait.unwrap_or_default();
        let mut backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(500));
        let mut found = BTreeMap::new();
        loop {
            let missing =
                Vec::from_iter((0..partitions).filter(|index| !found.contains_key(index)));
            if missing.is_empty() {
                return Ok(found.into_values().collect());
            }
            let topic = OffsetFetchRequestTopic::default()
                .with_name(TopicName(text(topic)))
                .with_partition_indexes(missing);
            let request = OffsetFetchRequest::default()
                .with_group_id(GroupId(text(group)))
                .with_topics(Some(vec![topic]))
                .with_require_stable(stable_wait.is_some());
            let outcome = self.coordinator(group).and_then(|address| {
                let response =
                    self.runtime
                        .block_on(self.router.call(&address, 7..=7, &request))?;
                BrokerError::check("OffsetFetch", response.error_code)?;
                let mut code = ResponseError::UnknownTopicOrPartition.code();
                for partition in response
                    .topics
                    .into_iter()
                    .flat_map(|topic| topic.partitions)
                {
                    if partition.error_code != 0 {
                        code = partition.error_code;
                        continue;
                    }
                    let metadata = partition.metadata.unwrap_or_default().to_string();
                    found.insert(
                        partition.partition_index,
                        (partition.committed_offset, metadata),
                    );
                }
                let is_complete = found.keys().copied().eq(0..partitions);
                BrokerError::check("OffsetFetch", if is_complete { 0 } else { code })
            });
            match outcome {
                Err(error) if error.is_denied() || Instant::now() >= deadline => return Err(error),
                Err(_) => std::thread::sleep(backoff.next_delay()),
                Ok(()) => {}
            }
        }
    }

    /// The offset, or -1, and the metadata of every partition that the group has committed.
    pub fn all_committed(&mut self, group: &str) -> Result<Vec<(i64, String)>, BrokerError> {
        let coordinator = self.coordinator(group)?;
        let request = OffsetFetchRequest::default()
            .with_group_id(GroupId(text(group)))
            .with_topics(None);
        let response = self.ask(&coordinator, 2..=7, &request)?;
        BrokerError::check("OffsetFetch", response.error_code)?;
        let mut all = Vec::new();
        for partition in response.topics.into_iter().flat_map(|t| t.partitions) {
            BrokerError::check("OffsetFetch", partition.error_code)?;
            let metadata = partition.metadata.unwrap_or_default().to_string();
            all.push((partition.committed_offset, metadata));
        }
        Ok(all)
    }

    /// Commits metadata with offset -1, which consumers read as no offset. The group must have no members.
    pub fn commit_metadata(
        &mut self,
        group: &str,
        all: &[(TopicPartition, String)],
    ) -> Result<(), BrokerError> {
        let mut topics: BTreeMap<&str, Vec<_>> = BTreeMap::new();
        for (tp, metadata) in all {
            let partition = OffsetCommitRequestPartition::default()
                .with_partition_index(tp.partition)
                .with_committed_offset(-1)
                .with_committed_metadata(Some(text(metadata)));
            topics.entry(&tp.topic).or_default().push(partition);
        }
        let topics = topics.into_iter().map(|(name, partitions)| {
            OffsetCommitRequestTopic::default()
                .with_name(TopicName(text(name)))
                .with_partitions(partitions)
        });
        let request = OffsetCommitRequest::default()
            .with_group_id(GroupId(text(group)))
            .with_generation_id_or_member_epoch(-1)
            .with_topics(topics.collect());
        let coordinator = self.coordinator(group)?;
        let response = self.ask(&coordinator, 5..=7, &request)?;
        let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        partitions
            .try_for_each(|partition| BrokerError::check("OffsetCommit", partition.error_code))
    }
}
