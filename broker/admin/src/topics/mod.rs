//! Lists, describes and changes topics.

mod change;
mod configs;

use serde::Serialize;

pub use change::{Alteration, Created, NewTopic, alter, check_deletable, create, delete};
pub(crate) use change::{submit, wait_until};
pub use configs::{ConfigEntry, ConfigSource, configs};

use crate::error::Cause;
use crate::metadata::{Metadata, Partition};
use crate::offsets::{self, Position};
use crate::{Cluster, Result, Warnings, log_dirs};

#[derive(Debug, Serialize)]
pub struct TopicList {
    /// Ordered by name. Includes internal topics.
    pub topics: Vec<TopicSummary>,
    pub warnings: Warnings,
}

#[derive(Debug, Serialize)]
pub struct TopicSummary {
    pub name: String,
    pub internal: bool,
    pub partition_count: usize,
    pub replication_factor: usize,
    pub under_replicated_partitions: usize,
    pub offline_partitions: usize,
    /// End offsets less start offsets. This includes transaction markers and records removed by compaction.
    pub records: Option<i64>,
    /// The size of one replica of each partition.
    pub size_bytes: Option<i64>,
}

#[derive(Debug, Serialize)]
pub struct TopicDescription {
    #[serde(flatten)]
    pub summary: TopicSummary,
    pub partitions: Vec<PartitionDescription>,
    /// Ordered by name. `None` if the configuration could not be read.
    pub configs: Option<Vec<ConfigEntry>>,
    pub warnings: Warnings,
}

#[derive(Debug, Serialize)]
pub struct PartitionDescription {
    #[serde(flatten)]
    pub state: Partition,
    pub start_offset: Option<i64>,
    pub end_offset: Option<i64>,
    pub size_bytes: Option<i64>,
}

pub async fn list(cluster: &Cluster) -> Result<TopicList> {
    let metadata = cluster.metadata().await?;
    let (partitions, warnings) = describe_partitions(cluster, &metadata).await;
    let topics = metadata.topics.iter().zip(partitions);
    let topics =
        topics.map(|((name, topic), partitions)| summarize(name, topic.internal, &partitions));
    Ok(TopicList {
        topics: topics.collect(),
        warnings,
    })
}

pub async fn describe(cluster: &Cluster, name: &str) -> Result<TopicDescription> {
    let metadata = cluster.metadata_of(&[name]).await?;
    let internal = metadata.topic(name)?.internal;
    let ((mut partitions, mut warnings), configs) = tokio::join!(
        describe_partitions(cluster, &metadata),
        configs(cluster, name)
    );
    let partitions = partitions.pop().unwrap_or_default();
    Ok(TopicDescription {
        summary: summarize(name, internal, &partitions),
        partitions,
        configs: warnings.keep(configs),
        warnings,
    })
}

/// The partitions of each topic of `metadata`, in its order.
async fn describe_partitions(
    cluster: &Cluster,
    metadata: &Metadata,
) -> (Vec<Vec<PartitionDescription>>, Warnings) {
    let mut all = Vec::new();
    for (name, topic) in &metadata.topics {
        all.extend(topic.partitions.iter().map(|p| (name.clone(), p.partition)));
    }
    let mut warnings = Warnings::default();
    let (mut starts, mut ends, sizes) = tokio::join!(
        offsets::list(cluster, metadata, &all, Position::Start),
        offsets::list(cluster, metadata, &all, Position::End),
        log_dirs::partition_sizes(cluster, metadata, &mut warnings),
    );
    let mut topics = Vec::new();
    for (name, topic) in &metadata.topics {
        let partitions = topic.partitions.iter().map(|state| {
            let key = (name.clone(), state.partition);
            // Without a quorum, the metadata keeps naming leaders that are gone.
            let is_silent = matches!(ends.get(&key), Some(Err(e)) if e.cause == Cause::Connection);
            PartitionDescription {
                state: Partition {
                    leader: state.leader.filter(|_| !is_silent),
                    ..state.clone()
                },
                start_offset: starts.remove(&key).and_then(|offset| warnings.keep(offset)),
                end_offset: ends.remove(&key).and_then(|offset| warnings.keep(offset)),
                size_bytes: sizes.get(&key).copied(),
            }
        });
        topics.push(partitions.collect());
    }
    (topics, warnings)
}

fn summarize(name: &str, internal: bool, partitions: &[PartitionDescription]) -> TopicSummary {
    let states = || partitions.iter().map(|partition| &partition.state);
    let total = |of: fn(&PartitionDescription) -> Option<i64>| {
        partitions
            .iter()
            .try_fold(0i64, |sum, p| sum.checked_add(of(p)?.max(0)))
    };
    TopicSummary {
        name: name.to_owned(),
        internal,
        partition_count: partitions.len(),
        // A partition has additional replicas during a reassignment.
        replication_factor: states().map(|p| p.replicas.len()).min().unwrap_or(0),
        under_replicated_partitions: states().filter(|p| p.is_under_replicated()).count(),
        offline_partitions: states().filter(|p| p.leader.is_none()).count(),
        records: total(|p| p.end_offset?.checked_sub(p.start_offset?)),
        size_bytes: total(|p| p.size_bytes),
    }
}
