//! Reads a cluster's groups and their committed offsets, without joining any.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::{StreamExt, stream};
use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use kafka_protocol::messages::{
    DescribeGroupsRequest, DescribeShareGroupOffsetsRequest, ListGroupsRequest, OffsetFetchRequest,
};
use ottla_proto::limits::MIGRATE_PARALLEL_READS;

use super::cluster::{Cluster, Failure, Partition, text};
use super::topics::{Listing, Mark, PROBE, list_offsets};

pub const OFFSETS_TOPIC: &str = "__consumer_offsets";

pub struct Group {
    /// In lower case: classic, consumer, share or streams.
    pub kind: String,
    pub has_members: bool,
    coordinator: String,
}

pub struct Groups {
    pub all: BTreeMap<String, Group>,
    /// Kafka leaves groups that a client may not describe out of the list, without an error.
    pub may_hide: bool,
    /// False if the user may not describe the offsets topic: the groups of an unavailable coordinator may be missing.
    pub has_checked_coordinators: bool,
}

/// The leader epochs of the offsets topic's partitions, by their leader's address.
type Coordinators = BTreeMap<String, BTreeMap<Partition, i32>>;

/// `None` if the user may not describe the offsets topic. Each leader confirms its epochs, because Metadata can still
/// name one that has stepped down.
async fn coordinators(cluster: &Cluster) -> Result<Option<Coordinators>, Failure> {
    let described = cluster.metadata(Some(&[OFFSETS_TOPIC])).await?;
    let mut by_leader = Coordinators::new();
    for topic in &described.topics {
        if let Err(Failure::Denied(_)) = Failure::check(topic.error_code) {
            return Ok(None);
        }
        for each in &topic.partitions {
            let partition = (OFFSETS_TOPIC.into(), each.partition_index);
            let epochs = by_leader.entry(cluster.leader(&partition)?).or_default();
            epochs.insert(partition, each.leader_epoch);
        }
    }
    for (leader, epochs) in &by_leader {
        let partitions = Vec::from_iter(epochs.keys().cloned());
        let epoch = |partition: &Partition| epochs[partition];
        let ends = list_offsets(cluster, leader, &partitions, epoch, Mark::HighWatermark).await?;
        ends.into_values().try_for_each(|end| end.map(drop))?;
    }
    Ok(Some(by_leader))
}

pub async fn list(cluster: &Cluster, listing: &Listing) -> Result<Groups, Failure> {
    // No broker lists a group whose coordinator is missing, or moves between two brokers' responses.
    let request = ListGroupsRequest::default();
    let attempt = || async {
        let before = coordinators(cluster).await?;
        let responses = cluster.ask_all(4..=5, &request, |r| r.error_code).await?;
        match coordinators(cluster).await? == before {
            true => Ok((responses, before.is_some())),
            false => Err(Failure::Transient("the coordinators keep moving".into())),
        }
    };
    let (responses, has_checked_coordinators) = cluster.retry(Some(&[]), attempt).await?;
    let mut all = BTreeMap::new();
    for (broker, response) in responses {
        for listed in response.groups {
            let group = Group {
                kind: match listed.group_type.as_str() {
                    "" => "classic".into(),
                    kind => kind.to_ascii_lowercase(),
                },
                has_members: !["Empty", "Dead"].contains(&listed.group_state.as_str()),
                coordinator: broker.clone(),
            };
            all.insert(listed.group_id.to_string(), group);
        }
    }
    let mut may_hide = false;
    if !listing.may_describe_cluster {
        // Any broker checks the permission before it checks that it is the coordinator.
        let request = DescribeGroupsRequest::default().with_groups(vec![text(PROBE).into()]);
        let probed = cluster.ask(0..=4, &request, |_| 0).await?.groups;
        let mut results = probed.iter().map(|group| Failure::check(group.error_code));
        may_hide = results.any(|result| matches!(result, Err(Failure::Denied(_))));
    }
    Ok(Groups {
        all,
        may_hide,
        has_checked_coordinators,
    })
}

pub type Committed = BTreeMap<Partition, i64>;

impl Groups {
    /// The committed offsets of each group that exists and that `wanted` accepts. A share group has start offsets.
    pub async fn committed(
        &self,
        cluster: &Cluster,
        wanted: impl Fn(&str, &Group) -> bool,
    ) -> BTreeMap<String, Result<Committed, Failure>> {
        stream::iter(self.all.iter().filter(|(name, group)| wanted(name, group)))
            .map(|(name, group)| async move { (name.clone(), committed(cluster, name, group).await) })
            .buffer_unordered(MIGRATE_PARALLEL_READS)
            .collect()
            .await
    }
}

async fn committed(cluster: &Cluster, name: &str, group: &Group) -> Result<Committed, Failure> {
    let is_retry = AtomicBool::new(false);
    let attempt = || async {
        let mut coordinator = group.coordinator.clone();
        // FindCoordinator creates the offsets topic if it is missing, so it is sent only for a listed group.
        if is_retry.swap(true, Ordering::Relaxed) {
            coordinator = cluster.router.group_coordinator(0..=3, name).await?;
        }
        if group.kind == "share" {
            return start_offsets(cluster, &coordinator, name).await;
        }
        let request = OffsetFetchRequest::default()
            .with_group_id(text(name).into())
            .with_topics(None);
        let response = cluster.router.call(&coordinator, 5..=5, &request).await?;
        Failure::check(response.error_code)?;
        let mut committed = Committed::new();
        for topic in response.topics {
            for each in topic.partitions {
                Failure::check(each.error_code)?;
                if each.committed_offset >= 0 {
                    let partition = (topic.name.to_string(), each.partition_index);
                    committed.insert(partition, each.committed_offset);
                }
            }
        }
        Ok(committed)
    };
    cluster.retry(Some(&[]), attempt).await
}

async fn start_offsets(
    cluster: &Cluster,
    coordinator: &str,
    name: &str,
) -> Result<Committed, Failure> {
    let group = DescribeShareGroupOffsetsRequestGroup::default()
        .with_group_id(text(name).into())
        .with_topics(None);
    let request = DescribeShareGroupOffsetsRequest::default().with_groups(vec![group]);
    let mut response = cluster.router.call(coordinator, 0..=0, &request).await?;
    let group = response.groups.pop();
    let group = group.ok_or_else(|| Failure::omitted("the group"))?;
    Failure::check(group.error_code)?;
    let mut offsets = Committed::new();
    for topic in group.topics {
        for each in topic.partitions {
            Failure::check(each.error_code)?;
            if each.start_offset >= 0 {
                let partition = (topic.topic_name.to_string(), each.partition_index);
                offsets.insert(partition, each.start_offset);
            }
        }
    }
    Ok(offsets)
}
