//! The topics of `ottla access apply`. Applying them never deletes a topic or a partition.

use std::collections::{BTreeMap, BTreeSet};

use ottla_admin::topics::{self, Alteration, ConfigEntry, ConfigSource, NewTopic};
use ottla_admin::{Cluster, Error, ErrorKind, Result, links, own_topics};
use ottla_proto::links::MirrorState;
use serde::Deserialize;
use serde_json::Value;

/// Resetting one of these can delete records or fill a disk, so a topic keeps them until the file gives a value.
const RETENTION_KEYS: [&str; 12] = [
    "cleanup.policy",
    "delete.retention.ms",
    "local.retention.bytes",
    "local.retention.ms",
    "max.compaction.lag.ms",
    "message.timestamp.type",
    "min.compaction.lag.ms",
    "remote.log.copy.disable",
    "remote.log.delete.on.disable",
    "remote.storage.enable",
    "retention.bytes",
    "retention.ms",
];

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Entry {
    partitions: Option<i32>,
    replication_factor: Option<i16>,
    config: BTreeMap<String, Value>,
}

impl Entry {
    pub fn into_topic(self, name: &str) -> Result<NewTopic, String> {
        if self.partitions.is_some_and(|count| count < 1)
            || self.replication_factor.is_some_and(|count| count < 1)
        {
            return Err("partitions and replicationFactor must be at least 1".into());
        }
        let configs = self.config.into_iter().map(|(key, value)| match value {
            Value::String(text) => Ok((key, text)),
            Value::Number(_) | Value::Bool(_) => Ok((key, value.to_string())),
            _ => Err(format!("{key} must be a string, a number or a boolean")),
        });
        Ok(NewTopic {
            name: name.to_owned(),
            partitions: self.partitions,
            replication_factor: self.replication_factor,
            configs: configs.collect::<Result<_, _>>()?,
        })
    }
}

/// Applies every topic that it can, and returns the errors of the others.
pub async fn apply(cluster: &Cluster, wanted: &[NewTopic]) -> Result<Vec<Error>> {
    let (existing, mirrors) = (cluster.metadata().await?.topics, mirrors(cluster).await?);
    let (mut created, mut changed, mut errors) = (0, 0, Vec::new());
    for topic in wanted {
        if mirrors.contains(&topic.name) {
            let name = &topic.name;
            eprintln!(
                "ottla: warning: topic {name} is a mirror, and keeps the settings of its source"
            );
            continue;
        }
        let done = match existing.get(&topic.name) {
            None => topics::create(cluster, topic).await.map(|_| created += 1),
            Some(found) => {
                // A partition has additional replicas during a reassignment.
                let replicas = found.partitions.iter().map(|p| p.replicas.len()).min();
                let size = (found.partitions.len(), replicas.unwrap_or(0));
                let updated = update(cluster, topic, size).await;
                updated.map(|is_changed| changed += usize::from(is_changed))
            }
        };
        errors.extend(done.err());
    }
    println!("Topics: {created} created, {changed} changed.");
    Ok(errors)
}

async fn mirrors(cluster: &Cluster) -> Result<BTreeSet<String>> {
    let links = match links::status(cluster, None).await {
        // Kafka has no links, and a team may manage its topics without rights on the cluster.
        Err(error) if matches!(error.kind, ErrorKind::NotFound | ErrorKind::Denied) => Vec::new(),
        links => links?,
    };
    let topics = links.into_iter().flat_map(|link| link.mirrors);
    let mirrors = topics.filter(|topic| topic.state != MirrorState::Writable);
    Ok(mirrors.map(|topic| topic.topic).collect())
}

async fn update(cluster: &Cluster, topic: &NewTopic, size: (usize, usize)) -> Result<bool> {
    let configs = topics::configs(cluster, &topic.name).await?;
    let (alteration, kept) = plan(topic, size, &configs);
    for difference in kept {
        eprintln!("ottla: warning: topic {} keeps {difference}", topic.name);
    }
    let is_changed = alteration.partitions.is_some()
        || !alteration.set.is_empty()
        || !alteration.unset.is_empty();
    if is_changed {
        own_topics::guard_alteration(cluster, &topic.name, &alteration).await?;
        topics::alter(cluster, &topic.name, &alteration).await?;
    }
    for key in &alteration.unset {
        println!("Topic {}: reset {key}.", topic.name);
    }
    Ok(is_changed)
}

/// What to change, and the differences that remain.
fn plan(
    topic: &NewTopic,
    (partitions, replicas): (usize, usize),
    configs: &[ConfigEntry],
) -> (Alteration, Vec<String>) {
    let mut kept = Vec::new();
    let mut alteration = Alteration {
        partitions: topic.partitions.filter(|n| *n as usize > partitions),
        set: topic.configs.clone(),
        unset: Vec::new(),
    };
    if topic.partitions.is_some_and(|n| (n as usize) < partitions) {
        kept.push(format!(
            "{partitions} partitions, because partitions cannot be removed"
        ));
    }
    if topic
        .replication_factor
        .is_some_and(|n| n as usize != replicas)
    {
        kept.push(format!(
            "replication factor {replicas}; change it with `ottla partition move`"
        ));
    }
    for ConfigEntry { name, value, .. } in
        configs.iter().filter(|c| c.source == ConfigSource::Topic)
    {
        match topic.configs.get(name) {
            Some(wanted) if Some(wanted) == value.as_ref() => drop(alteration.set.remove(name)),
            Some(_) => {}
            None if RETENTION_KEYS.contains(&name.as_str()) => kept.push(format!(
                "{name}={}, because it decides which records are kept; give it a value",
                value.as_deref().unwrap_or_default()
            )),
            None => alteration.unset.push(name.clone()),
        }
    }
    (alteration, kept)
}
