//! Creates, alters and deletes topics.

use std::collections::BTreeMap;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{
    CreatePartitionsRequest, CreateTopicsRequest, DeleteTopicsRequest,
    IncrementalAlterConfigsRequest,
};
use kafka_protocol::protocol::StrBytes;
use serde::{Deserialize, Serialize};

use super::configs::{ConfigSource, TOPIC_RESOURCE, configs};
use crate::metadata::{Metadata, check_topic_name, topic_name};
use crate::offsets::{self, Position};
use crate::{Cluster, Error, ErrorKind, Result, check, retry};

/// Shorter than the client's timeout, so that the broker's error arrives.
const CONTROLLER_TIMEOUT_MS: i32 = 25_000;
const SET: i8 = 0;
const DELETE: i8 = 1;

/// The broker's defaults apply to what is not set.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewTopic {
    pub name: String,
    pub partitions: Option<i32>,
    pub replication_factor: Option<i16>,
    #[serde(default)]
    pub configs: BTreeMap<String, String>,
}

/// The numbers are unknown if they are defaults and the user may not read the topic's configuration.
#[derive(Debug, Serialize)]
pub struct Created {
    pub name: String,
    pub partitions: Option<i32>,
    pub replication_factor: Option<i16>,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Alteration {
    /// The new total.
    pub partitions: Option<i32>,
    pub set: BTreeMap<String, String>,
    /// Keys that return to their defaults.
    pub unset: Vec<String>,
}

pub async fn create(cluster: &Cluster, topic: &NewTopic) -> Result<Created> {
    let name = &topic.name;
    check_topic_name(name)?;
    let mut creatable = CreatableTopic::default()
        .with_name(topic_name(name))
        .with_num_partitions(topic.partitions.unwrap_or(-1))
        .with_replication_factor(topic.replication_factor.unwrap_or(-1));
    for (key, value) in &topic.configs {
        creatable.configs.push(
            CreatableTopicConfig::default()
                .with_name(text(key))
                .with_value(Some(text(value))),
        );
    }
    let request = CreateTopicsRequest::default()
        .with_topics(vec![creatable])
        .with_timeout_ms(CONTROLLER_TIMEOUT_MS);
    let created = submit(|| async {
        let result = only(cluster.call_controller(4..=7, &request).await?.topics)?;
        check(
            &format!("create topic {name}"),
            result.error_code,
            result.error_message,
        )?;
        Ok(Created {
            name: name.clone(),
            partitions: Some(result.num_partitions)
                .filter(|n| *n > 0)
                .or(topic.partitions),
            replication_factor: Some(result.replication_factor)
                .filter(|n| *n > 0)
                .or(topic.replication_factor),
        })
    })
    .await?;
    wait_for_leaders(cluster, name, 0).await;
    Ok(created)
}

/// Changes nothing if any part of the alteration is invalid.
pub async fn alter(cluster: &Cluster, name: &str, alteration: &Alteration) -> Result<()> {
    let current = cluster
        .metadata_of(&[name])
        .await?
        .topic(name)?
        .partitions
        .len() as i32;
    let count = alteration.partitions.unwrap_or(current);
    if count < current {
        return Err(Error::invalid(format!(
            "topic {name} has {current} partitions, and partitions cannot be removed. Create a new topic instead"
        )));
    }
    if count > current {
        add_partitions(cluster, name, count, true).await?;
    }
    if !alteration.set.is_empty() || !alteration.unset.is_empty() {
        alter_configs(cluster, name, alteration).await?;
    }
    if count > current {
        add_partitions(cluster, name, count, false).await?;
        wait_for_leaders(cluster, name, current).await;
    }
    Ok(())
}

/// Fails as [`delete`] would for an unknown or internal topic.
pub fn check_deletable(metadata: &Metadata, name: &str) -> Result<()> {
    if metadata.topic(name)?.internal {
        return Err(Error::invalid(format!(
            "cannot delete topic {name}: the brokers keep their own state in it"
        )));
    }
    Ok(())
}

pub async fn delete(cluster: &Cluster, name: &str) -> Result<()> {
    check_deletable(&cluster.metadata_of(&[name]).await?, name)?;
    let request = DeleteTopicsRequest::default()
        .with_topic_names(vec![topic_name(name)])
        .with_timeout_ms(CONTROLLER_TIMEOUT_MS);
    submit(|| async {
        let result = only(cluster.call_controller(4..=5, &request).await?.responses)?;
        check(
            &format!("delete topic {name}"),
            result.error_code,
            result.error_message,
        )
    })
    .await?;
    wait_until(|| async { Ok(cluster.metadata_of(&[name]).await?.topics.is_empty()) }).await;
    Ok(())
}

async fn add_partitions(
    cluster: &Cluster,
    name: &str,
    count: i32,
    validate_only: bool,
) -> Result<()> {
    let topic = CreatePartitionsTopic::default()
        .with_name(topic_name(name))
        .with_count(count)
        .with_assignments(None);
    let request = CreatePartitionsRequest::default()
        .with_topics(vec![topic])
        .with_validate_only(validate_only)
        .with_timeout_ms(CONTROLLER_TIMEOUT_MS);
    submit(|| async {
        let result = only(cluster.call_controller(2..=3, &request).await?.results)?;
        check(
            &format!("add partitions to topic {name}"),
            result.error_code,
            result.error_message,
        )
    })
    .await
}

async fn alter_configs(cluster: &Cluster, name: &str, alteration: &Alteration) -> Result<()> {
    let Alteration { set, unset, .. } = alteration;
    let before = configs(cluster, name).await?;
    let mut resource = AlterConfigsResource::default()
        .with_resource_type(TOPIC_RESOURCE)
        .with_resource_name(text(name));
    for key in unset {
        if set.contains_key(key) {
            return Err(Error::invalid(format!(
                "{key} is both set and unset. Choose one"
            )));
        }
        // Brokers ignore a misspelled key here.
        if !before.iter().any(|entry| entry.name == *key) {
            return Err(Error::invalid(format!(
                "{key} is not a topic key. `ottla topic describe {name} --all` shows the keys"
            )));
        }
        resource.configs.push(operation(DELETE, key, None));
    }
    for (key, value) in set {
        resource.configs.push(operation(SET, key, Some(value)));
    }
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    retry(|| async {
        let result = only(cluster.call_any(0..=1, &request).await?.responses)?;
        check(
            &format!("configure topic {name}"),
            result.error_code,
            result.error_message,
        )
    })
    .await?;
    // Brokers normalize values, so any difference also shows that the change has arrived.
    wait_until(|| async {
        let after = configs(cluster, name).await?;
        let is_applied = after.iter().all(|entry| match set.get(&entry.name) {
            Some(value) => {
                entry.source == ConfigSource::Topic
                    && entry
                        .value
                        .as_deref()
                        .is_none_or(|shown| is_same(shown, value))
            }
            None => entry.source != ConfigSource::Topic || !unset.contains(&entry.name),
        });
        Ok(is_applied || after != before)
    })
    .await;
    Ok(())
}

/// Whether two spellings, such as `0.5` and `.50`, mean the same value.
fn is_same(a: &str, b: &str) -> bool {
    let [a, b] = [a, b].map(|value| value.replace(' ', "").to_lowercase());
    a == b || a.parse::<f64>().is_ok_and(|number| b.parse() == Ok(number))
}

fn operation(operation: i8, key: &str, value: Option<&str>) -> AlterableConfig {
    AlterableConfig::default()
        .with_config_operation(operation)
        .with_name(text(key))
        .with_value(value.map(text))
}

/// Retries a request that is not idempotent, and only after errors that show it had no effect.
pub(crate) async fn submit<T, F>(mut attempt: impl FnMut() -> F) -> Result<T>
where
    F: Future<Output = Result<T>>,
{
    use ResponseError::{NotController, ThrottlingQuotaExceeded};
    retry(|| {
        let result = attempt();
        async move {
            match result.await {
                Err(error)
                    if matches!(error.code(), Some(NotController | ThrottlingQuotaExceeded)) =>
                {
                    Err(error)
                }
                result => Ok(result),
            }
        }
    })
    .await?
}

/// Waits until a committed change is visible, so that the next command sees it. The change has succeeded either way.
pub(crate) async fn wait_until<F>(mut is_visible: impl FnMut() -> F)
where
    F: Future<Output = Result<bool>>,
{
    let _ = retry(|| {
        let is_visible = is_visible();
        async move {
            match is_visible.await? {
                true => Ok(()),
                false => Err(Error::with_code(
                    ResponseError::RequestTimedOut,
                    "not yet visible",
                )),
            }
        }
    })
    .await;
}

/// Waits until the partitions from `first` on exist and their leaders serve them.
async fn wait_for_leaders(cluster: &Cluster, name: &str, first: i32) {
    wait_until(|| async {
        let metadata = cluster.metadata_of(&[name]).await?;
        let count = match metadata.topic(name) {
            Err(error) if error.kind == ErrorKind::NotFound => 0,
            topic => topic?.partitions.len() as i32,
        };
        let new: Vec<_> = (first..count)
            .map(|index| (name.to_owned(), index))
            .collect();
        for offset in offsets::list(cluster, &metadata, &new, Position::End)
            .await
            .into_values()
        {
            offset?;
        }
        Ok(count > first)
    })
    .await
}

fn only<T>(mut results: Vec<T>) -> Result<T> {
    results
        .pop()
        .ok_or_else(|| Error::unavailable("the broker's response lacks the topic"))
}

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_change_is_sent_again_only_if_it_had_no_effect() {
        for (code, expected) in [
            (ResponseError::NotController, (2, true)),
            (ResponseError::ThrottlingQuotaExceeded, (2, true)),
            (ResponseError::RequestTimedOut, (1, false)),
            (ResponseError::TopicAlreadyExists, (1, false)),
        ] {
            let mut attempts = 0;
            let attempt = || {
                attempts += 1;
                std::future::ready(match attempts {
                    1 => Err(Error::with_code(code, "")),
                    _ => Ok(()),
                })
            };
            let is_ok = submit(attempt).await.is_ok();
            assert_eq!((attempts, is_ok), expected, "{code}");
        }
    }
}
