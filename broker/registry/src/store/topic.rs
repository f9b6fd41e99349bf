//! Kafka requests about the registry's topic. Nothing here retries.

use std::fmt::Display;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    CreateTopicsRequest, DescribeConfigsRequest, ListOffsetsRequest, ProduceRequest, TopicName,
};
use kafka_protocol::protocol::{Request, StrBytes};
use ottla_client::{Config, Failover, Router, committed_fetch, metadata_request};
use uuid::Uuid;

use crate::error::{Code, Error, Result};
use crate::settings::Settings;

const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const FETCH_BYTES: i32 = 1 << 20;
/// A response holds at least one batch, however large.
const RESPONSE_BYTES_MAX: usize = 128 << 20;
const CLEANUP_POLICY: StrBytes = StrBytes::from_static_str("cleanup.policy");
const COMPACT: StrBytes = StrBytes::from_static_str("compact");
const TOPIC_RESOURCE: i8 = 2;
const EARLIEST: i64 = -2;

pub struct Topic {
    settings: Arc<Settings>,
    router: Router,
    brokers: usize,
    pub cluster_id: String,
    /// As of [`Topic::locate`]. [`Topic::start_offset`] fails if it is outdated.
    pub leader_epoch: i32,
    /// Set whenever the connection is replaced.
    pub has_reconnected: bool,
}

impl Topic {
    pub fn new(settings: Arc<Settings>) -> Topic {
        let config = Config {
            client_id: "ottla-registry".into(),
            security: settings.security.clone(),
            max_response_bytes: RESPONSE_BYTES_MAX,
        };
        let mut servers = settings.servers.clone();
        servers.rotate_left(settings.servers.len().min(1));
        let router = Router::new(servers, config, Failover::NextCall, CALL_TIMEOUT);
        Topic {
            settings,
            router: router.with_ipv6_brackets(),
            brokers: 0,
            cluster_id: String::new(),
            leader_epoch: -1,
            has_reconnected: false,
        }
    }

    fn name(&self) -> TopicName {
        StrBytes::from_string(self.settings.topic.clone()).into()
    }

    pub fn error(&self, cause: impl Display) -> Error {
        Code::Store.with(format!(
            "cannot use the topic {}: {cause}",
            self.settings.topic
        ))
    }

    /// `code` is `None` if the response leaves the topic out.
    pub fn check(&mut self, operation: &str, code: Option<i16>) -> Result<()> {
        let cause = match code.map(ResponseError::try_from_code) {
            Some(None) => return Ok(()),
            Some(Some(error)) => format!("{operation} failed with {error}"),
            None => format!("the {operation} response omits it"),
        };
        // This broker may be cut off from the cluster.
        self.router.select(None);
        Err(self.error(cause))
    }

    /// A failed or cancelled call drops the connection and its address.
    async fn call<R: Request>(
        &mut self,
        versions: RangeInclusive<i16>,
        request: &R,
    ) -> Result<R::Response> {
        self.has_reconnected |= !self.router.is_connected();
        let response = self.router.call_any(versions, request).await;
        response.map_err(|error| self.error(error))
    }

    /// Directs later requests to the topic's leader. Returns the topic id, or `None` if the broker knows no such topic.
    pub async fn locate(&mut self) -> Result<Option<Uuid>> {
        let request = metadata_request(Some(&[&self.settings.topic]));
        self.has_reconnected |= !self.router.is_connected();
        let metadata = self.router.metadata(4..=12, &request).await;
        let (response, brokers) = metadata.map_err(|error| self.error(error))?;
        self.brokers = response.brokers.len();
        self.cluster_id = response.cluster_id.unwrap_or_default().to_string();
        let code = response.topics.first().map(|topic| topic.error_code);
        if code == Some(ResponseError::UnknownTopicOrPartition.code()) {
            return Ok(None);
        }
        self.check("Metadata", code)?;
        let topic = &response.topics[0];
        let [partition] = &topic.partitions[..] else {
            return Err(self.error(format!(
                "it has {} partitions, but must have exactly one",
                topic.partitions.len()
            )));
        };
        self.leader_epoch = partition.leader_epoch;
        let leader = brokers.get(&partition.leader_id.0);
        self.router.select(leader.cloned());
        self.has_reconnected |= !self.router.is_connected();
        leader
            .map(|_| Some(topic.topic_id))
            .ok_or_else(|| self.error("it has no leader"))
    }

    /// The controller's response to creating the topic.
    pub async fn create(&mut self, validate_only: bool) -> Result<Option<ResponseError>> {
        let brokers = i16::try_from(self.brokers).unwrap_or(i16::MAX);
        let compact = CreatableTopicConfig::default()
            .with_name(CLEANUP_POLICY)
            .with_value(Some(COMPACT));
        let topic = CreatableTopic::default()
            .with_name(self.name())
            .with_num_partitions(1)
            .with_replication_factor(self.settings.replication_factor.min(brokers))
            .with_configs(vec![compact]);
        let request = CreateTopicsRequest::default()
            .with_topics(vec![topic])
            .with_timeout_ms(CALL_TIMEOUT.as_millis() as i32)
            .with_validate_only(validate_only);
        let response = self.call(4..=4, &request).await?;
        let code = response.topics.first().map_or(-1, |topic| topic.error_code);
        Ok(ResponseError::try_from_code(code))
    }

    /// An error if retention can delete the topic's records.
    pub async fn retention_problem(&mut self) -> Result<Option<Error>> {
        let resource = DescribeConfigsResource::default()
            .with_resource_type(TOPIC_RESOURCE)
            .with_resource_name(self.name().0)
            .with_configuration_keys(Some(vec![CLEANUP_POLICY]));
        let response = self
            .call(
                1..=4,
                &DescribeConfigsRequest::default().with_resources(vec![resource]),
            )
            .await?;
        self.check(
            "DescribeConfigs",
            response.results.first().map(|result| result.error_code),
        )?;
        let mut policies = response.results[0]
            .configs
            .iter()
            .filter_map(|config| config.value.as_deref());
        Ok(policies.find(|policy| policy.contains("delete")).map(|policy| {
            self.error(format!("its cleanup.policy is {policy}, which loses schemas. Set cleanup.policy=compact"))
        }))
    }

    pub async fn start_offset(&mut self) -> Result<i64> {
        let partitions = vec![
            ListOffsetsPartition::default()
                .with_current_leader_epoch(self.leader_epoch)
                .with_timestamp(EARLIEST),
        ];
        let topic = ListOffsetsTopic::default()
            .with_name(self.name())
            .with_partitions(partitions);
        let request = ListOffsetsRequest::default()
            .with_replica_id((-1).into())
            .with_topics(vec![topic]);
        let response = self.call(5..=5, &request).await?;
        let partition = response
            .topics
            .first()
            .and_then(|topic| topic.partitions.first());
        self.check(
            "ListOffsets",
            partition.map(|partition| partition.error_code),
        )?;
        Ok(partition.map_or(0, |partition| partition.offset))
    }

    /// Does not wait for records. `None` if the offset is out of range.
    pub async fn fetch(&mut self, offset: i64) -> Result<Option<PartitionData>> {
        let request = committed_fetch(self.name(), 0, offset, FETCH_BYTES);
        let response = self.call(11..=11, &request).await?;
        let data = response
            .responses
            .into_iter()
            .flat_map(|topic| topic.partitions)
            .next();
        let code = data.as_ref().map(|data| data.error_code);
        if code == Some(ResponseError::OffsetOutOfRange.code()) {
            return Ok(None);
        }
        self.check("Fetch", code).map(|()| data)
    }

    pub async fn produce(&mut self, batch: Bytes) -> Result<Option<ResponseError>> {
        let partitions = vec![PartitionProduceData::default().with_records(Some(batch))];
        let topic = TopicProduceData::default()
            .with_name(self.name())
            .with_partition_data(partitions);
        let request = ProduceRequest::default()
            .with_acks(-1)
            .with_timeout_ms(CALL_TIMEOUT.as_millis() as i32)
            .with_topic_data(vec![topic]);
        let response = self.call(3..=9, &request).await?;
        let partition = response
            .responses
            .first()
            .and_then(|topic| topic.partition_responses.first());
        Ok(ResponseError::try_from_code(
            partition.map_or(-1, |partition| partition.error_code),
        ))
    }
}
