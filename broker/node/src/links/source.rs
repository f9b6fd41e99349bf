//! The client of a link's source.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use futures_util::future::join_all;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::{ListOffsetsRequest, TopicName};
use kafka_protocol::protocol::{Request, StrBytes};
use ottla_client::{Config, Failover, Router, Security, metadata_request};
use ottla_proto::limits::{LINK_FETCH_BYTES_MAX, LINK_REQUEST_MS, LINK_SETTINGS_BYTES};
use ottla_proto::links::{LinkDefinition, Settings};
use ottla_proto::metadata::Image;
use ottla_proto::metadata::records::Link;
use ottla_security::jaas;
use ottla_wire::origin::ORIGIN_TAG;

use super::Links;
use super::selection::Selection;
use crate::coordinator::OFFSETS_TOPIC;

pub(super) const TIMEOUT: Duration = Duration::from_millis(LINK_REQUEST_MS);
pub(super) const LATEST: i64 = -1;
pub(super) const EARLIEST: i64 = -2;
const JAAS_KEY: &str = "sasl.jaas.config";
const CLIENT_ID: &str = "ottla-link";

/// A topic's name, and a partition's index.
pub(super) type Name = (String, i32);

pub(super) struct Source {
    pub definition: LinkDefinition,
    pub selection: Selection,
    pub router: Router,
    /// Empty until the link exists.
    cluster_id: String,
}

/// The source's metadata.
pub(super) struct Listing {
    pub cluster_id: String,
    pub brokers: BTreeMap<i32, String>,
    pub topics: BTreeMap<String, MetadataResponseTopic>,
}

impl Listing {
    /// Whether the source still has the topic that this one mirrors.
    pub fn has_original(&self, image: &Image, name: &str) -> bool {
        let topics = self.topics.get(name).zip(image.topic(name));
        topics.is_some_and(|(source, own)| {
            let is_named = image.mirror(own.id).is_some_and(|mirror| mirror.is_named);
            source.error_code == 0 && (is_named || source.topic_id == own.id)
        })
    }

    /// The address and epoch of the leader of each partition of a topic, by index.
    pub fn leaders(&self, topic: &str) -> BTreeMap<i32, Option<(&str, i32)>> {
        let partitions = self
            .topics
            .get(topic)
            .into_iter()
            .flat_map(|t| &t.partitions);
        let leaders = partitions.map(|partition| {
            let address = self.brokers.get(&partition.leader_id.0);
            let leader = address.map(|address| (address.as_str(), partition.leader_epoch));
            (partition.partition_index, leader)
        });
        leaders.collect()
    }
}

pub(super) fn topic_name(name: &str) -> TopicName {
    TopicName(StrBytes::from_string(name.to_owned()))
}

/// What an error code of the source means for the operator. `right` is what the request needs there.
pub(super) fn check(code: i16, right: &str) -> Result<(), String> {
    use ResponseError::*;
    match ResponseError::try_from_code(code) {
        None => Ok(()),
        Some(TopicAuthorizationFailed | GroupAuthorizationFailed | ClusterAuthorizationFailed) => {
            Err(format!("the link's user lacks {right} on the source"))
        }
        Some(UnknownTopicOrPartition | UnknownTopicId) => Err("the source does not have it".into()),
        Some(error) => Err(format!("the source answers {error}")),
    }
}

/// A setting that names a file would let a client send any file of the broker to an address of its choice.
fn check_settings(settings: &Settings) -> Result<(), String> {
    let bytes: usize = settings.0.iter().map(|(k, v)| k.len() + v.len() + 8).sum();
    if bytes > LINK_SETTINGS_BYTES {
        return Err(format!(
            "The source's settings have {bytes} bytes, more than {LINK_SETTINGS_BYTES}. Use a trust store with only its CA."
        ));
    }
    let names_file = |key: &str| key.ends_with(".location") || key.ends_with(".file");
    let entry = jaas::client_entry(&|key| settings.0.get(key).cloned());
    let entry = entry.map_err(|error| error.0)?;
    let mut options = entry.iter().flat_map(|entry| entry.options());
    let has_local_option = options.any(|(name, _)| names_file(name) || name.starts_with("oauth."));
    let is_sasl = |protocol: &String| protocol.to_ascii_uppercase().contains("SASL");
    let has_own_entry = settings
        .0
        .get(JAAS_KEY)
        .is_some_and(|text| !text.trim().is_empty());
    if entry.is_some() && !has_own_entry && settings.0.get("security.protocol").is_some_and(is_sasl)
    {
        return Err(format!(
            "Set {JAAS_KEY}: a link does not use the brokers' JAAS file."
        ));
    }
    for (key, value) in &settings.0 {
        if !(key == "security.protocol" || key.starts_with("ssl.") || key.starts_with("sasl.")) {
            return Err(format!("A link has no setting {key:?}."));
        }
        let value = value.trim().to_ascii_lowercase();
        if names_file(key)
            || (key.ends_with(".url") && !value.starts_with("http"))
            || (key.ends_with(".class") && value.contains("strimzi"))
            || (key == JAAS_KEY && has_local_option)
        {
            return Err(format!(
                "{key}: a link reads no file or environment variable of the brokers. Give the value itself, with Kafka's own keys."
            ));
        }
    }
    Ok(())
}

impl Links {
    pub(super) fn source_of(&self, link: &Link) -> Result<Source, String> {
        let image = self.node.metadata.current();
        let stored = image.link_settings(&link.name).ok_or(
            "its credentials were not restored. Run `ottla link create --replace` with the source's settings",
        )?;
        let settings = stored.settings.iter();
        let settings = Settings(settings.map(|s| (s.key.clone(), s.value.clone())).collect());
        let definition = link.definition.clone().unwrap_or_default();
        Ok(Source {
            cluster_id: link.source_cluster_id.clone(),
            ..self.new_source(definition, &settings)?
        })
    }

    pub(super) fn new_source(
        &self,
        definition: LinkDefinition,
        settings: &Settings,
    ) -> Result<Source, String> {
        check_settings(settings)?;
        let servers = definition.source.join(",");
        let get = |key: &str| match key {
            // The region of an MSK cluster follows from it.
            "bootstrap.servers" => Some(servers.as_str()),
            key => settings.0.get(key).map(String::as_str),
        };
        let security = Security::from_properties(get).map_err(|error| error.to_string())?;
        let config = Config {
            client_id: CLIENT_ID.to_owned(),
            security: security.with_dialer(self.dialer.get().cloned()),
            max_response_bytes: self.node.max_batch_bytes + LINK_FETCH_BYTES_MAX,
        };
        let servers = definition.source.clone();
        Ok(Source {
            selection: Selection::of(&definition)?,
            router: Router::new(servers, config, Failover::Overlapping, TIMEOUT)
                .with_ipv6_brackets(),
            definition,
            cluster_id: String::new(),
        })
    }
}

impl Source {
    pub async fn call<R: Request>(
        &self,
        address: &str,
        versions: RangeInclusive<i16>,
        request: &R,
    ) -> Result<R::Response, String> {
        let response = self.router.call(address, versions, request).await;
        response.map_err(|error| error.to_string())
    }

    pub async fn call_any<R: Request>(
        &self,
        versions: RangeInclusive<i16>,
        request: &R,
    ) -> Result<R::Response, String> {
        let response = self.router.call_any(versions, request).await;
        response.map_err(|error| error.to_string())
    }

    /// These topics, or all, without the internal ones.
    pub async fn list(&self, topics: Option<&[&str]>) -> Result<Listing, String> {
        let mut listing = self.describe(topics).await?;
        listing.topics.retain(|_, topic| !topic.is_internal);
        Ok(listing)
    }

    /// The leader epoch of each partition of the offsets topic, or `None` if the link's user may not describe it. Each
    /// leader confirms its own, because Metadata can still name one that has stepped down.
    pub async fn coordinator_epochs(&self) -> Result<Option<BTreeMap<i32, i32>>, String> {
        let listing = self.describe(Some(&[OFFSETS_TOPIC])).await?;
        let denied = ResponseError::TopicAuthorizationFailed.code();
        if listing.topics.values().any(|t| t.error_code == denied) {
            return Ok(None);
        }
        for ((topic, index), end) in self.ends(&listing, false).await {
            end.map_err(|why| format!("the coordinator of {topic}-{index} is unavailable: {why}"))?;
        }
        let partitions = listing.topics.values().flat_map(|t| &t.partitions);
        let epochs = partitions.map(|each| (each.partition_index, each.leader_epoch));
        Ok(Some(epochs.collect()))
    }

    /// Fails if the addresses now lead to another cluster.
    async fn describe(&self, topics: Option<&[&str]>) -> Result<Listing, String> {
        let request =
            metadata_request(topics).with_unknown_tagged_field(ORIGIN_TAG, Default::default());
        let listed = self.router.metadata(7..=12, &request).await;
        let (response, brokers) = listed.map_err(|error| {
            // The next attempt starts with the bootstrap servers.
            self.router.select(None);
            error.to_string()
        })?;
        let cluster_id = response.cluster_id.unwrap_or_default().to_string();
        if cluster_id.is_empty() {
            return Err("the source reports no cluster id".into());
        }
        if !self.cluster_id.is_empty() && cluster_id != self.cluster_id {
            self.router.select(None);
            return Err(format!(
                "its address leads to cluster {cluster_id}, but the link belongs to cluster {}",
                self.cluster_id
            ));
        }
        let named = response.topics.into_iter();
        let named = named.filter_map(|topic| Some((topic.name.as_ref()?.to_string(), topic)));
        Ok(Listing {
            cluster_id,
            brokers,
            topics: named.collect(),
        })
    }

    /// The high watermarks, or the last stable offsets, of all partitions of the listed topics.
    pub async fn ends(
        &self,
        listing: &Listing,
        is_stable: bool,
    ) -> BTreeMap<Name, Result<i64, String>> {
        let (mut ends, mut asked) = (BTreeMap::new(), BTreeMap::<&str, Vec<_>>::new());
        for topic in listing.topics.keys() {
            for (index, leader) in listing.leaders(topic) {
                ends.insert(
                    (topic.clone(), index),
                    Err("it has no leader on the source".to_owned()),
                );
                if let Some((address, epoch)) = leader {
                    asked
                        .entry(address)
                        .or_default()
                        .push((topic.as_str(), index, epoch));
                }
            }
        }
        let calls = asked.iter().map(|(address, partitions)| async move {
            let request = offsets_request(partitions.iter().copied(), LATEST);
            let request = request.with_isolation_level(is_stable.into());
            (partitions, self.call(address, 5..=9, &request).await)
        });
        for (partitions, response) in join_all(calls).await {
            match response {
                Err(error) => {
                    let failed = |(topic, index, _): &(&str, i32, i32)| {
                        ((topic.to_string(), *index), Err(error.clone()))
                    };
                    ends.extend(partitions.iter().map(failed));
                }
                Ok(response) => ends.extend(response.topics.iter().flat_map(|topic| {
                    topic.partitions.iter().map(|each| {
                        let end =
                            check(each.error_code, "Describe on the topic").map(|()| each.offset);
                        ((topic.name.to_string(), each.partition_index), end)
                    })
                })),
            }
        }
        ends
    }
}

/// Groups the consecutive items of each key.
pub(super) fn by_topic<K: PartialEq, T>(
    items: impl IntoIterator<Item = (K, T)>,
) -> Vec<(K, Vec<T>)> {
    let mut topics: Vec<(K, Vec<T>)> = Vec::new();
    for (key, item) in items {
        match topics.last_mut() {
            Some((last, items)) if *last == key => items.push(item),
            _ => topics.push((key, vec![item])),
        }
    }
    topics
}

/// Each partition comes with its topic and its leader's epoch.
pub(super) fn offsets_request<'a>(
    partitions: impl Iterator<Item = (&'a str, i32, i32)>,
    timestamp: i64,
) -> ListOffsetsRequest {
    let partitions = partitions.map(|(topic, index, epoch)| {
        let partition = ListOffsetsPartition::default()
            .with_partition_index(index)
            .with_current_leader_epoch(epoch);
        (topic, partition.with_timestamp(timestamp))
    });
    let topics = by_topic(partitions).into_iter().map(|(name, partitions)| {
        let topic = ListOffsetsTopic::default().with_name(topic_name(name));
        topic.with_partitions(partitions)
    });
    ListOffsetsRequest::default()
        .with_replica_id((-1).into())
        .with_topics(topics.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_setting_makes_the_broker_read_its_own_files() {
        let check =
            |key: &str, value: &str| check_settings(&Settings([(key.into(), value.into())].into()));
        for (key, value) in [
            ("ssl.truststore.location", "/etc/ottla/ca.pem"),
            ("sasl.oauthbearer.token.endpoint.url", " FILE:///etc/passwd"),
            ("sasl.oauthbearer.assertion.file", "/key"),
            (
                "sasl.jaas.config",
                "x required oauth.access.token.location=\"/t\";",
            ),
            (
                "sasl.jaas.config",
                "x required ssl.truststore.location=\"/t\";",
            ),
            ("java.security.auth.login.config", "/jaas.conf"),
        ] {
            assert!(check(key, value).unwrap_err().contains(key), "{key}");
        }
        assert_eq!(
            check("sasl.oauthbearer.token.endpoint.url", "https://idp/token"),
            Ok(())
        );
        assert_eq!(check("sasl.password", "file:oauth.location"), Ok(()));
        assert!(
            check(
                "ssl.truststore.certificates",
                &"A".repeat(LINK_SETTINGS_BYTES)
            )
            .is_err()
        );
    }
}
