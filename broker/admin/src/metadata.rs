//! Brokers, topics and partition leaders.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::{BrokerId, MetadataResponse, TopicName};
use kafka_protocol::protocol::StrBytes;
use ottla_client::metadata_request;
use ottla_proto::metadata::LIST_PINS_TAG;
use serde::Serialize;

use crate::{Cluster, Error, Result, check, retry};

const MAX_TOPIC_NAME_BYTES: usize = 249;

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Broker {
    pub id: i32,
    /// `HOST:PORT`.
    pub address: String,
    pub rack: Option<String>,
}

#[derive(Clone, Debug, Default)]
pub struct Metadata {
    pub cluster_id: Option<String>,
    /// Where to send controller requests. Without ZooKeeper this can be any broker.
    pub controller: Option<i32>,
    /// The live brokers, ordered by id.
    pub brokers: Vec<Broker>,
    pub topics: BTreeMap<String, Topic>,
    /// Why topics are missing from `topics`, unless they do not exist.
    errors: BTreeMap<String, Error>,
}

#[derive(Clone, Debug)]
pub struct Topic {
    /// Kafka before 2.8 has no topic ids.
    pub(crate) id: Option<u128>,
    pub internal: bool,
    /// Ordered by number.
    pub partitions: Vec<Partition>,
    /// `None` if the broker does not report pins.
    pub(crate) pinned: Option<BTreeSet<i32>>,
}

#[derive(Clone, Debug, Serialize)]
pub struct Partition {
    pub partition: i32,
    pub leader: Option<i32>,
    pub replicas: Vec<i32>,
    pub in_sync_replicas: Vec<i32>,
}

impl Topic {
    /// The id as Kafka's tools print it.
    pub fn id(&self) -> Option<String> {
        Some(URL_SAFE_NO_PAD.encode(self.id?.to_be_bytes()))
    }
}

impl Partition {
    /// A partition without a leader counts as offline instead.
    pub fn is_under_replicated(&self) -> bool {
        self.leader.is_some() && self.in_sync_replicas.len() < self.replicas.len()
    }
}

impl Metadata {
    pub fn broker(&self, id: i32) -> Option<&Broker> {
        self.brokers.iter().find(|broker| broker.id == id)
    }

    /// Fails if the topic does not exist or the user may not describe it.
    pub fn topic(&self, name: &str) -> Result<&Topic> {
        check_topic_name(name)?;
        let error = || {
            self.errors
                .get(name)
                .cloned()
                .unwrap_or_else(|| unknown_topic(name))
        };
        self.topics.get(name).ok_or_else(error)
    }

    /// The error is retriable if the partition exists and has no leader.
    pub fn leader(&self, topic: &str, partition: i32) -> Result<&Broker> {
        let partitions = &self.topic(topic)?.partitions;
        let Ok(index) = partitions.binary_search_by_key(&partition, |p| p.partition) else {
            let last = partitions.len().saturating_sub(1);
            return Err(Error::not_found(format!(
                "topic {topic} has no partition {partition}; its partitions are 0 to {last}"
            )));
        };
        partitions[index].leader.and_then(|id| self.broker(id)).ok_or_else(|| {
            let message = format!("partition {partition} of topic {topic} has no leader. Check `ottla cluster health`");
            Error::with_code(ResponseError::LeaderNotAvailable, message)
        })
    }
}

impl Cluster {
    /// The brokers and all topics that the user may describe.
    pub async fn metadata(&self) -> Result<Metadata> {
        self.fetch_metadata(None, false).await
    }

    /// The brokers and these topics. [`Metadata::topic`] reports each topic's error.
    pub async fn metadata_of(&self, topics: &[&str]) -> Result<Metadata> {
        self.fetch_metadata(Some(topics), false).await
    }

    /// Like [`Cluster::metadata_of`], but a broker with `auto.create.topics.enable` creates the topic. Kafka reports
    /// it as missing until that is complete.
    pub async fn metadata_creating(&self, topic: &str) -> Result<Metadata> {
        self.fetch_metadata(Some(&[topic]), true).await
    }

    async fn fetch_metadata(&self, topics: Option<&[&str]>, create: bool) -> Result<Metadata> {
        let mut topics = topics.map(<[_]>::to_vec);
        if let Some(names) = &mut topics {
            names.retain(|name| check_topic_name(name).is_ok());
        }
        let request = metadata_request(topics.as_deref())
            .with_allow_auto_topic_creation(create)
            .with_unknown_tagged_field(LIST_PINS_TAG, Bytes::new());
        retry(|| async { Ok(self.0.metadata(4..=12, &request).await?.0.into()) }).await
    }
}

impl From<MetadataResponse> for Metadata {
    fn from(response: MetadataResponse) -> Metadata {
        let brokers = response.brokers.into_iter().map(|broker| Broker {
            id: broker.node_id.0,
            address: address(&broker.host, broker.port),
            rack: broker.rack.map(|rack| rack.to_string()),
        });
        let mut metadata = Metadata {
            cluster_id: response.cluster_id.map(|id| id.to_string()),
            controller: node(response.controller_id),
            brokers: brokers.collect(),
            ..Metadata::default()
        };
        metadata.brokers.sort_by_key(|broker| broker.id);
        for topic in response.topics {
            let name = topic.name.clone().unwrap_or_default().to_string();
            match check(&format!("describe topic {name}"), topic.error_code, None) {
                Ok(()) => {
                    metadata.topics.insert(name, topic.into());
                }
                Err(error) if error.code() == Some(ResponseError::UnknownTopicOrPartition) => {}
                Err(error) => {
                    metadata.errors.insert(name, error);
                }
            }
        }
        metadata
    }
}

impl From<MetadataResponseTopic> for Topic {
    fn from(topic: MetadataResponseTopic) -> Topic {
        let ids = |ids: Vec<BrokerId>| ids.into_iter().map(|id| id.0).collect();
        let partitions = topic.partitions.into_iter().map(|partition| Partition {
            partition: partition.partition_index,
            leader: node(partition.leader_id),
            replicas: ids(partition.replica_nodes),
            in_sync_replicas: ids(partition.isr_nodes),
        });
        let mut partitions: Vec<_> = partitions.collect();
        partitions.sort_by_key(|partition| partition.partition);
        let pinned = topic
            .unknown_tagged_fields
            .get(&LIST_PINS_TAG)
            .map(|bytes| {
                let (numbers, _) = bytes.as_chunks::<4>();
                numbers.iter().copied().map(i32::from_be_bytes).collect()
            });
        Topic {
            pinned,
            id: Some(topic.topic_id.as_u128()).filter(|id| *id != 0),
            internal: topic.is_internal,
            partitions,
        }
    }
}

fn node(id: BrokerId) -> Option<i32> {
    (id.0 >= 0).then_some(id.0)
}

/// Brokers return no explanation for an invalid name, and close the connection if it is very long.
pub(crate) fn check_topic_name(name: &str) -> Result<()> {
    let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if name.len() <= MAX_TOPIC_NAME_BYTES
        && name.bytes().all(is_legal)
        && !matches!(name, "" | "." | "..")
    {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "\"{name:.MAX_TOPIC_NAME_BYTES$}\" is not a topic name. Use 1 to {MAX_TOPIC_NAME_BYTES} ASCII letters, \
         digits, '.', '_' and '-', but not just one or two dots"
    )))
}

fn unknown_topic(name: &str) -> Error {
    Error::not_found(format!(
        "topic {name} does not exist. `ottla topic list` shows the topics"
    ))
}

pub(crate) fn topic_name(name: &str) -> TopicName {
    TopicName(StrBytes::from_string(name.to_owned()))
}

pub(crate) fn address(host: &str, port: i32) -> String {
    format!("{host}:{port}")
}
