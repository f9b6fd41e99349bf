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
use super::topics::{Listing, PROBE};

const OFFSETS_TOPIC: &str = "__consumer_offsets";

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
}

pub async fn list(cluster: &Cluster, listing: &Listing) -> Result<Groups, Failure> {
    let offsets_topic = listing.topics.get(OFFSETS_TOPIC);
    let coordinators = || -> Result<Vec<String>, Failure> {
        let indexes = 0..offsets_topic.map_or(0, |topic| topic.partitions);
        indexes
            .map(|index| cluster.leader(&(OFFSETS_TOPIC.into(), index)))
            .collect()
    };
    // No broker lists a group whose coordinator is missing, or moves between two brokers' responses.
    let request = ListGroupsRequest::default();
    let attempt = || async {
        let before = coordinators()?;
        let responses = cluster.ask_all(4..=5, &request, |r| r.error_code).await?;
        cluster.metadata(Some(&[OFFSETS_TOPIC])).await?;
        match coordinators()? == before {
            true => Ok(responses),
            false => Err(Failure::Transient("the coordinators keep moving".into())),
        }
    };
    let mut all = BTreeMap::new();
    for (broker, response) in cluster.retry(Some(&[OFFSETS_TOPIC]), attempt).await? {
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
    Ok(Groups { all, may_hide })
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
