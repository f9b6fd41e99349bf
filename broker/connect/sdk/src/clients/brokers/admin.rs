//! Administrative requests: topics, their configurations, and the deletion of records and groups.
//!
//! Each is retried with backoff until its `wait` has passed.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use futures_util::future::join_all;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::metadata_response::MetadataResponsePartition;
use kafka_protocol::messages::{
    CreatePartitionsRequest, CreateTopicsRequest, DeleteGroupsRequest, DeleteRecordsRequest,
    DescribeConfigsRequest, GroupId, MetadataResponse, TopicName,
};
use kafka_protocol::protocol::Request;
use ottla_client::{Backoff, ErrorKind, Failover, Router, metadata_request};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::{BrokerError, Brokers, config, text};
use crate::base::denial::KafkaCause;
use crate::clients::client::KafkaConfig;

const RETRY_FIRST: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(2);
/// As for librdkafka's clients.
const TIMEOUT_MS_MIN: u32 = 10;
/// The resource type of a topic in DescribeConfigs.
const TOPIC: i8 = 2;

/// Why an administrative request has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AdminError {
    /// No bootstrap server accepts the login.
    #[error("Authentication with the brokers failed: {0}")]
    Login(String),
    /// An ACL is missing.
    #[error("{0}")]
    Denied(String),
    /// A broker also says so of a topic that was created a moment ago.
    #[error("the topic does not exist")]
    Missing,
    /// The request or the client's configuration is invalid.
    #[error("{0}")]
    Rejected(String),
    /// A later request may succeed.
    #[error("{0}")]
    Unavailable(String),
}

impl AdminError {
    fn of(code: ResponseError, message: Option<&str>) -> AdminError {
        let why = match message {
            None | Some("") => code.to_string(),
            Some(message) => format!("{code}: {message}"),
        };
        match code {
            ResponseError::UnknownTopicOrPartition => AdminError::Missing,
            // These can pass, although Kafka does not call them retriable.
            ResponseError::BrokerNotAvailable
            | ResponseError::NonEmptyGroup
            | ResponseError::ReassignmentInProgress
            | ResponseError::UnknownServerError => AdminError::Unavailable(why),
            _ if code.is_retriable() => AdminError::Unavailable(why),
            _ if code.is_denial() => AdminError::Denied(why),
            _ => AdminError::Rejected(why),
        }
    }
}

impl From<BrokerError> for AdminError {
    fn from(error: BrokerError) -> AdminError {
        let why = error.to_string();
        match error {
            BrokerError::Code(_, code) => AdminError::of(code, None),
            BrokerError::Client(error) => match &error.kind {
                _ if error.is_refusal() => AdminError::Login(why),
                ErrorKind::UnsupportedVersion { .. } | ErrorKind::Encode(_) => {
                    AdminError::Rejected(why)
                }
                _ => AdminError::Unavailable(why),
            },
            _ => AdminError::Unavailable(why),
        }
    }
}

impl KafkaCause for AdminError {
    fn is_denial(&self) -> bool {
        matches!(self, AdminError::Login(_) | AdminError::Denied(_))
    }
}

/// How a topic is created if it does not exist.
pub struct NewTopic<'a> {
    pub name: &'a str,
    /// -1 is the brokers' default.
    pub partitions: i32,
    /// -1 is the brokers' default.
    pub replication_factor: i16,
    pub configs: &'a [(&'a str, &'a str)],
}

fn check(code: i16, message: Option<&str>) -> Result<(), AdminError> {
    match ResponseError::try_from_code(code) {
        None => Ok(()),
        Some(code) => Err(AdminError::of(code, message)),
    }
}

/// The result of a request about one topic or group.
fn only<T>(results: Vec<T>) -> Result<T, AdminError> {
    let empty = || AdminError::Unavailable("the response has no result".into());
    results.into_iter().next().ok_or_else(empty)
}

/// Those of the one topic that was asked for.
fn partitions(metadata: MetadataResponse) -> Result<Vec<MetadataResponsePartition>, AdminError> {
    let topic = only(metadata.topics)?;
    check(topic.error_code, None)?;
    match topic.partitions.is_empty() {
        true => Err(AdminError::Unavailable("it has no partitions yet".into())),
        false => Ok(topic.partitions),
    }
}

/// How long a broker may wait for a change. The rest of `wait` is for finding out whether it was made.
fn timeout_ms(wait: Duration) -> i32 {
    i32::try_from(wait.as_millis() / 2).unwrap_or(i32::MAX)
}

impl Brokers {
    /// For administrative requests with this client's addresses and credentials. A bootstrap server that does not respond
    /// delays them only briefly.
    pub fn admin(client: &KafkaConfig, runtime: Handle) -> Result<Brokers, AdminError> {
        let (servers, config) = (client.servers(), config(client));
        if servers.is_empty() {
            return Err(AdminError::Rejected(BrokerError::NoAddress.to_string()));
        }
        let config = config.map_err(AdminError::Rejected)?;
        if let Some(given) = client.get("socket.timeout.ms")
            && !given.parse::<u32>().is_ok_and(|ms| ms >= TIMEOUT_MS_MIN)
        {
            return Err(AdminError::Rejected(format!(
                "request.timeout.ms and default.api.timeout.ms must be at least {TIMEOUT_MS_MIN} milliseconds, not {given:?}"
            )));
        }
        // A refused login fails the task, also if the caller can do without its request.
        client.request_probe();
        let timeout = client.request_timeout();
        let router = Router::new(servers, config, Failover::Overlapping, timeout);
        Ok(Brokers { router, runtime })
    }

    /// Creates the topic unless it exists, and waits until a broker lists it. An existing topic is not changed, and needs
    /// no permission to create it. Returns the number of partitions, or `None` if the ACLs allow only the creation.
    pub async fn ensure_topic(
        &self,
        topic: &NewTopic<'_>,
        wait: Duration,
    ) -> Result<Option<i32>, AdminError> {
        self.retried(wait, || self.try_ensure_topic(topic, wait))
            .await
    }

    async fn try_ensure_topic(
        &self,
        topic: &NewTopic<'_>,
        wait: Duration,
    ) -> Result<Option<i32>, AdminError> {
        let lookup = metadata_request(Some(&[topic.name]));
        let (metadata, brokers) = self.router.metadata(4..=12, &lookup).await?;
        let controller = brokers.get(&metadata.controller_id.0);
        match partitions(metadata) {
            Ok(found) => return Ok(Some(found.len() as i32)),
            Err(AdminError::Missing | AdminError::Denied(_)) => {}
            Err(error) => return Err(error),
        }
        let denial = match self.create_topic(controller, topic, wait).await {
            Ok(()) => None,
            Err(denial @ AdminError::Denied(_)) => Some(denial),
            Err(error) => return Err(error),
        };
        // The first broker may lag, or another client may have created the topic since.
        let metadata = self.ask_controller(controller, 4..=12, &lookup).await?;
        match (partitions(metadata), denial) {
            (Ok(found), _) => Ok(Some(found.len() as i32)),
            (Err(AdminError::Missing | AdminError::Denied(_)), Some(denial)) => Err(denial),
            (Err(AdminError::Denied(_)), None) => Ok(None),
            (Err(AdminError::Missing), None) => Err(AdminError::Unavailable(
                "it was created, but the brokers do not list it yet".into(),
            )),
            (Err(error), _) => Err(error),
        }
    }

    /// Also succeeds if the topic exists.
    async fn create_topic(
        &self,
        controller: Option<&String>,
        topic: &NewTopic<'_>,
        wait: Duration,
    ) -> Result<(), AdminError> {
        let mut creatable = CreatableTopic::default()
            .with_name(TopicName(text(topic.name)))
            .with_num_partitions(topic.partitions)
            .with_replication_factor(topic.replication_factor);
        for (key, value) in topic.configs {
            let entry = CreatableTopicConfig::default().with_name(text(key));
            creatable.configs.push(entry.with_value(Some(text(value))));
        }
        let request = CreateTopicsRequest::default()
            .with_topics(vec![creatable])
            .with_timeout_ms(timeout_ms(wait));
        let response = self.ask_controller(controller, 2..=7, &request).await?;
        let result = only(response.topics)?;
        if result.error_code != ResponseError::TopicAlreadyExists.code() {
            check(result.error_code, result.error_message.as_deref())?;
            tracing::info!("created topic {}", topic.name);
        }
        Ok(())
    }

    /// The topic's effective configuration, without the keys that have no value.
    pub async fn topic_configs(
        &self,
        topic: &str,
        wait: Duration,
    ) -> Result<BTreeMap<String, String>, AdminError> {
        let resource = DescribeConfigsResource::default()
            .with_resource_type(TOPIC)
            .with_resource_name(text(topic))
            .with_configuration_keys(None);
        let request = &DescribeConfigsRequest::default().with_resources(vec![resource]);
        let attempt = || async move {
            let result = only(self.router.call_any(1..=4, request).await?.results)?;
            check(result.error_code, result.error_message.as_deref())?;
            let entries = result.configs.into_iter();
            let values = entries.filter_map(|e| Some((e.name.to_string(), e.value?.to_string())));
            Ok(values.collect())
        };
        self.retried(wait, attempt).await
    }

    /// Adds partitions until the topic has at least `count`.
    pub async fn add_partitions(
        &self,
        topic: &str,
        count: i32,
        wait: Duration,
    ) -> Result<(), AdminError> {
        let grown = CreatePartitionsTopic::default()
            .with_name(TopicName(text(topic)))
            .with_count(count)
            .with_assignments(None);
        let request = &CreatePartitionsRequest::default()
            .with_topics(vec![grown])
            .with_timeout_ms(timeout_ms(wait));
        let attempt = || async move {
            let lookup = metadata_request(Some(&[]));
            let (metadata, brokers) = self.router.metadata(4..=12, &lookup).await?;
            let controller = brokers.get(&metadata.controller_id.0);
            let response = self.ask_controller(controller, 2..=3, request).await?;
            let result = only(response.results)?;
            match result.error_code {
                // Another client has added them.
                code if code == ResponseError::InvalidPartitions.code() => Ok(()),
                code => check(code, result.error_message.as_deref()),
            }
        };
        self.retried(wait, attempt).await
    }

    /// Deletes the records of each partition below its offset. A partition that fails does not hold back the others.
    pub async fn delete_records(
        &self,
        topic: &str,
        below: &[(i32, i64)],
        wait: Duration,
    ) -> Result<(), AdminError> {
        self.retried(wait, || self.try_delete_records(topic, below, wait))
            .await
    }

    async fn try_delete_records(
        &self,
        topic: &str,
        below: &[(i32, i64)],
        wait: Duration,
    ) -> Result<(), AdminError> {
        let lookup = metadata_request(Some(&[topic]));
        let (metadata, brokers) = self.router.metadata(4..=12, &lookup).await?;
        let known = partitions(metadata)?;
        let mut by_leader: BTreeMap<Option<&String>, Vec<_>> = BTreeMap::new();
        for &(index, offset) in below {
            let partition = known.iter().find(|p| p.partition_index == index);
            let leader = partition.and_then(|p| brokers.get(&p.leader_id.0));
            let deletion = DeleteRecordsPartition::default().with_partition_index(index);
            let deletions = by_leader.entry(leader).or_default();
            deletions.push(deletion.with_offset(offset));
        }
        let mut calls = Vec::new();
        for (leader, deletions) in by_leader {
            let named = DeleteRecordsTopic::default().with_name(TopicName(text(topic)));
            let request = DeleteRecordsRequest::default()
                .with_topics(vec![named.with_partitions(deletions)])
                .with_timeout_ms(timeout_ms(wait));
            calls.push(self.delete_at(leader, request));
        }
        join_all(calls).await.into_iter().collect()
    }

    async fn delete_at(
        &self,
        leader: Option<&String>,
        request: DeleteRecordsRequest,
    ) -> Result<(), AdminError> {
        let Some(leader) = leader else {
            return Err(AdminError::of(ResponseError::LeaderNotAvailable, None));
        };
        let response = self.router.call(leader, 1..=1, &request).await;
        for result in only(response.map_err(BrokerError::from)?.topics)?.partitions {
            check(result.error_code, None)?;
        }
        Ok(())
    }

    /// Deletes the group with its offsets, if it exists, once it has no members.
    pub async fn delete_group(&self, group: &str, wait: Duration) -> Result<(), AdminError> {
        let request = &DeleteGroupsRequest::default().with_groups_names(vec![GroupId(text(group))]);
        let attempt = || async move {
            let coordinator = self.router.group_coordinator(0..=2, group).await?;
            let response = self.router.call(&coordinator, 1..=2, request).await;
            match only(response.map_err(BrokerError::from)?.results)?.error_code {
                code if code == ResponseError::GroupIdNotFound.code() => Ok(()),
                code => check(code, None),
            }
        };
        self.retried(wait, attempt).await
    }

    /// Kafka with ZooKeeper accepts changes only at its controller. Other brokers forward them.
    async fn ask_controller<R: Request>(
        &self,
        controller: Option<&String>,
        versions: RangeInclusive<i16>,
        request: &R,
    ) -> Result<R::Response, BrokerError> {
        match controller {
            Some(address) => {
                self.router
                    .call_preferring(address, versions, request)
                    .await
            }
            None => self.router.call_any(versions, request).await,
        }
    }

    /// Repeats an attempt while the brokers are unavailable, and tries a refused login at each of the other servers.
    async fn retried<T, F: Future<Output = Result<T, AdminError>>>(
        &self,
        wait: Duration,
        attempt: impl Fn() -> F,
    ) -> Result<T, AdminError> {
        let deadline = Instant::now() + wait;
        let mut backoff = Backoff::new(RETRY_FIRST, RETRY_MAX);
        let mut others = self.router.candidates().into_iter().skip(1);
        let mut last = AdminError::Unavailable(format!("no broker responded within {wait:?}"));
        while let Ok(outcome) = timeout_at(deadline, attempt()).await {
            last = match outcome {
                Err(error @ AdminError::Unavailable(_)) => error,
                Err(error @ AdminError::Login(_)) => {
                    let Some(other) = others.next() else {
                        return Err(error);
                    };
                    self.router.select(Some(other));
                    error
                }
                outcome => return outcome,
            };
            let next = Instant::now() + backoff.next_delay();
            if next >= deadline {
                break;
            }
            sleep_until(next).await;
        }
        Err(last)
    }
}
