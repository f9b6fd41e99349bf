//! Which records of a tiered topic are on the brokers, and which in remote storage.

use serde::Serialize;

use crate::metadata::Metadata;
use crate::offsets::{Query, ask_leaders};
use crate::own_topics::{self, Marked};
use crate::topics::{Alteration, ConfigEntry, TopicDescription};
use crate::{Cluster, Result};

pub(crate) const ENABLE: &str = "remote.storage.enable";

#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct Described {
    #[serde(flatten)]
    pub topic: Marked<TopicDescription>,
    /// In the order of the topic's partitions. Empty unless it has `remote.storage.enable=true`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tiers: Vec<PartitionTiers>,
    /// The partitions that the balancer does not move.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub pinned: Vec<i32>,
}

#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct PartitionTiers {
    pub partition: i32,
    pub local_start_offset: Option<i64>,
    /// Also `None` if nothing is tiered.
    pub last_tiered_offset: Option<i64>,
}

pub(crate) fn is_true(value: &str) -> bool {
    value.trim().eq_ignore_ascii_case("true")
}

/// [`own_topics::describe`], with the tiers and pins.
pub async fn describe(cluster: &Cluster, name: &str) -> Result<Described> {
    let mut topic = own_topics::describe(cluster, name).await?;
    let metadata = cluster.metadata_of(&[name]).await?;
    let pinned = metadata.topics.get(name).and_then(|t| t.pinned.as_ref());
    let pinned = pinned.into_iter().flatten().copied().collect();
    let enables =
        |entry: &ConfigEntry| entry.name == ENABLE && entry.value.as_deref().is_some_and(is_true);
    let tiers = match topic.value.configs.iter().flatten().any(enables) {
        true => look_up(cluster, &metadata, &mut topic.value).await,
        false => Vec::new(),
    };
    Ok(Described {
        topic,
        tiers,
        pinned,
    })
}

async fn look_up(
    cluster: &Cluster,
    metadata: &Metadata,
    topic: &mut TopicDescription,
) -> Vec<PartitionTiers> {
    let name = topic.summary.name.as_str();
    let keys = topic
        .partitions
        .iter()
        .map(|p| (name.to_owned(), p.state.partition));
    let keys = Vec::from_iter(keys);
    let (mut starts, mut lasts) = tokio::join!(
        ask_leaders(cluster, metadata, &keys, Query::LOCAL_START),
        ask_leaders(cluster, metadata, &keys, Query::LAST_TIERED),
    );
    let mut known =
        |offset: Option<Result<i64>>| topic.warnings.keep(offset?).filter(|offset| *offset >= 0);
    let tiers = keys.iter().map(|key| PartitionTiers {
        partition: key.1,
        local_start_offset: known(starts.remove(key)),
        last_tiered_offset: known(lasts.remove(key)),
    });
    tiers.collect()
}

/// Whether the alteration turns remote storage off for a topic that has, or may have, records there.
pub async fn deletes_records(
    cluster: &Cluster,
    name: &str,
    alteration: &Alteration,
) -> Result<bool> {
    let is_disabled = alteration
        .set
        .get(ENABLE)
        .is_some_and(|value| !is_true(value));
    if !is_disabled && !alteration.unset.iter().any(|key| key == ENABLE) {
        return Ok(false);
    }
    let Described { topic, tiers, .. } = describe(cluster, name).await?;
    let is_incomplete = !topic.value.warnings.is_empty();
    Ok(tiers
        .iter()
        .any(|tiers| is_incomplete || tiers.last_tiered_offset.is_some()))
}
