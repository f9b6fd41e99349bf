//! Finds the source's topics and their effective settings, and has the controller mirror them.

use std::collections::BTreeMap;

use kafka_protocol::messages::DescribeConfigsRequest;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::DescribeConfigsResourceResult;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::protocol::StrBytes;
use ottla_proto::config::{self, Support, topic_setting_support};
use ottla_proto::limits::PARTITIONS_PER_REQUEST;
use ottla_proto::links::{Change, Item, MirrorState, Note, SourceTopic};
use ottla_proto::metadata::{ConfigMap, Image};
use ottla_wire::origin::Origin;

use super::Findings;
use crate::links::Links;
use crate::links::source::{Listing, Name, Source, check};

const TOPIC_RESOURCE: i8 = 2;
const SET_ON_THE_TOPIC: i8 = 1;
/// In one request to the source or the controller.
const TOPICS_PER_REQUEST: usize = 200;
/// They name the source's brokers.
const THROTTLED_REPLICAS: &str = ".replication.throttled.replicas";

impl Links {
    pub(super) async fn copy_topics(
        &self,
        link: &str,
        source: &Source,
        found: &mut Findings,
    ) -> Result<(), String> {
        let listing = source.list(None).await?;
        let image = self.node.metadata.current();
        let mut refuse = |name: &str, why: &str| {
            let text = format!("Topic {name} is not mirrored in full: {why}.");
            found.errors.push((Some(name.to_owned()), text));
        };
        let (mut topics, mut notes) = (Vec::new(), Vec::new());
        for (name, topic) in &listing.topics {
            if deleted_item(&image, link, source, name, topic).is_some() {
                let note = Note::new(format!("Topic {name} was deleted here."));
                let pattern = format!("--topics={}", name.replace('.', "[.]"));
                notes.push(note.with_command(["ottla", "link", "recopy", &pattern, "--", link]));
            } else if is_wanted(&image, link, source, name) {
                match check(topic.error_code, "Describe on the topic") {
                    Ok(()) => topics.push(describe(name, topic, &listing.cluster_id)),
                    Err(why) => refuse(name, &why),
                }
            }
        }
        let defaults = config::describe_topic(&self.node.metadata.config(), &ConfigMap::new());
        let defaults =
            BTreeMap::from_iter(defaults.into_iter().map(|entry| (entry.name, entry.value)));
        let mut changed = Vec::new();
        for part in topics.chunks(TOPICS_PER_REQUEST) {
            let response = source.call_any(1..=4, &configs_request(part)).await?;
            let results = BTreeMap::from_iter(
                response
                    .results
                    .iter()
                    .map(|r| (r.resource_name.as_str(), r)),
            );
            for topic in part {
                let result = results
                    .get(&*topic.name)
                    .ok_or("the source has omitted a topic's configs")?;
                if let Err(why) = check(result.error_code, "DescribeConfigs on the topic") {
                    refuse(&topic.name, &why);
                    continue;
                }
                let configs = wanted_configs(&result.configs, &defaults);
                let topic = SourceTopic {
                    configs,
                    ..topic.clone()
                };
                changed.extend(is_changed(&image, link, &topic).then_some(topic));
            }
        }
        while !changed.is_empty() {
            let mut partitions = 0;
            let fits = |topic: &&SourceTopic| {
                partitions += topic.partitions as usize;
                partitions <= PARTITIONS_PER_REQUEST / 2
            };
            let count = changed
                .iter()
                .take(TOPICS_PER_REQUEST)
                .take_while(fits)
                .count();
            let part = Change::Topics(changed.drain(..count.max(1)).collect());
            let reply = self
                .change(link, part, false)
                .await
                .map_err(|error| error.to_string())?;
            reply
                .refused_topics
                .iter()
                .for_each(|(name, why)| refuse(name, why.trim_end_matches('.')));
            notes.extend(reply.notes);
        }
        found.notes = notes;
        Ok(())
    }
}

/// A topic that follows stays in the link when the pattern changes. One that was promoted is left alone.
fn is_wanted(image: &Image, link: &str, source: &Source, name: &str) -> bool {
    let mirror = image.topic(name).and_then(|local| image.mirror(local.id));
    match mirror.filter(|mirror| mirror.link == link) {
        Some(mirror) => mirror.state() == MirrorState::Following,
        None => source.selection.has_topic(name),
    }
}

/// The last partition of each listed topic that the link has yet to create or extend.
pub(super) fn unmirrored(
    image: &Image,
    (link, source): (&str, &Source),
    listing: &Listing,
) -> Vec<Name> {
    let missing = listing.topics.iter().filter(|(name, topic)| {
        let own = image.topic(name).map_or(0, |own| own.partitions.len());
        own < topic.partitions.len()
            && is_wanted(image, link, source, name)
            && deleted_item(image, link, source, name, topic).is_none()
    });
    missing
        .map(|(name, topic)| (name.clone(), topic.partitions.len() as i32 - 1))
        .collect()
}

/// The item that keeps a selected topic from being mirrored again, if its mirror was deleted here.
pub(in crate::links) fn deleted_item(
    image: &Image,
    link: &str,
    source: &Source,
    name: &str,
    topic: &MetadataResponseTopic,
) -> Option<Item> {
    let mirror = image.topic(name).and_then(|local| image.mirror(local.id));
    let is_missing = mirror.is_none_or(|m| m.link != link) && source.selection.has_topic(name);
    let item = is_missing.then(|| Item::topic(name, topic.topic_id.as_u128()));
    item.filter(|item| image.link_item(link, &item.key()).is_some())
}

fn describe(name: &str, topic: &MetadataResponseTopic, cluster_id: &str) -> SourceTopic {
    let partitions = || topic.partitions.iter();
    // A partition that is being reassigned lists more.
    let replicas = partitions().map(|p| p.replica_nodes.len()).min();
    SourceTopic {
        name: name.to_owned(),
        id: topic.topic_id.as_u128(),
        origin_cluster_id: Origin::of(topic)
            .map_or(cluster_id.to_owned(), |origin| origin.cluster_id),
        partitions: topic.partitions.len() as i32,
        replication_factor: replicas.unwrap_or(1).min(100) as i16,
        leader_epoch: partitions().map(|p| p.leader_epoch).max().unwrap_or(0),
        configs: ConfigMap::new(),
    }
}

fn configs_request(topics: &[SourceTopic]) -> DescribeConfigsRequest {
    let resources = topics.iter().map(|topic| {
        DescribeConfigsResource::default()
            .with_resource_type(TOPIC_RESOURCE)
            .with_resource_name(StrBytes::from_string(topic.name.clone()))
            .with_configuration_keys(None)
    });
    DescribeConfigsRequest::default().with_resources(resources.collect())
}

/// The topic's own configs, and those that it inherits if this cluster's default would behave differently.
fn wanted_configs(
    entries: &[DescribeConfigsResourceResult],
    defaults: &BTreeMap<&str, Option<String>>,
) -> ConfigMap {
    let wanted = |entry: &DescribeConfigsResourceResult| {
        let (key, value) = (entry.name.as_str(), entry.value.as_ref()?.as_str());
        let differs = || {
            defaults
                .get(key)
                .is_some_and(|default| default.as_deref() != Some(value))
        };
        let is_wanted = entry.config_source == SET_ON_THE_TOPIC
            || (differs() && topic_setting_support(key, value) == Support::Honoured);
        (is_wanted && !key.ends_with(THROTTLED_REPLICAS))
            .then(|| (key.to_owned(), value.to_owned()))
    };
    entries.iter().filter_map(wanted).collect()
}

fn is_changed(image: &Image, link: &str, source: &SourceTopic) -> bool {
    let topic = image.topic(&source.name);
    let known = topic.and_then(|topic| Some((topic, image.mirror(topic.id)?)));
    known.is_none_or(|(topic, mirror)| {
        let copied = mirror
            .copied_configs
            .iter()
            .map(|setting| (&setting.key, &setting.value));
        mirror.link != link
            || (!mirror.is_named && topic.id.as_u128() != source.id)
            || topic.partitions.len() < source.partitions as usize
            || !copied.eq(&source.configs)
    })
}
