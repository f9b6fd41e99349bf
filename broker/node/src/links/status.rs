//! The state of links, from the leaders of their partitions and from their owner.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use ottla_base::Backoff;
use ottla_proto::links::{
    Aborted, LinkState, LinkStatus, MirrorState, PartitionStatus, TopicStatus,
};
use ottla_proto::metadata::Image;
use ottla_proto::metadata::records::Link;
use ottla_raft::MirrorMode;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::calls::Call;
use super::copy::Progress;
use super::sync::Report;
use super::{Links, RequestError, lock, owner};
use crate::partitions::topics::{Replica, ServedTopic, position};

const SETTLE_WAIT: Duration = Duration::from_secs(8);
/// A long poll of an idle partition is no lag.
pub(super) const IDLE_MS: i64 = 1_500;

/// What one broker knows of a link.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Part {
    /// The partitions that it leads, by topic, each with its id.
    pub topics: BTreeMap<String, Vec<(u64, PartitionStatus)>>,
    pub report: Option<Report>,
}

impl Links {
    /// By link. An empty name asks for all.
    pub(super) fn parts(&self, name: &str) -> BTreeMap<String, Part> {
        let image = self.node.metadata.current();
        let links = image
            .links()
            .filter(|link| name.is_empty() || link.name == name);
        links
            .map(|link| (link.name.clone(), self.part(&image, &link.name)))
            .collect()
    }

    fn part(&self, image: &Image, link: &str) -> Part {
        let local = self.local(link);
        let mut topics = BTreeMap::new();
        let led = local.led.borrow();
        for served in image
            .mirrors_of(link)
            .flat_map(|(topic, _)| self.node.topics.by_id(topic.id))
        {
            let replicas = served
                .replicas()
                .filter(|(_, replica)| replica.lead(-1).is_ok());
            let partitions = replicas.map(|(index, replica)| {
                let id = replica.partition.id;
                let progress = led.get(&id).map(|mirrored| lock(&mirrored.progress));
                (
                    id.0,
                    self.partition_status(&served, index, replica, progress.as_deref()),
                )
            });
            topics.insert(served.topic.name.to_string(), partitions.collect());
        }
        let is_owner = owner(image) == Some(self.node.metadata.node_id());
        let report = is_owner.then(|| lock(&local.report).clone());
        Part { topics, report }
    }

    fn partition_status(
        &self,
        topic: &ServedTopic,
        index: i32,
        replica: &Replica,
        progress: Option<&Progress>,
    ) -> PartitionStatus {
        replica.partition.with_state(|state| {
            let mut status = PartitionStatus {
                partition: index,
                leader: Some(self.node.metadata.node_id()),
                end_offset: state.log_end_offset,
                has_open_transaction: state.transactions.oldest().is_some(),
                ..PartitionStatus::default()
            };
            let Some(mirror) = state.mirror() else {
                return status;
            };
            status.generation = mirror.generation;
            status.state = match mirror.mode {
                MirrorMode::ReadOnly => Some(MirrorState::ReadOnly),
                MirrorMode::Following => Some(MirrorState::Following),
                MirrorMode::Closing => None,
                MirrorMode::Writable => Some(MirrorState::Writable),
            };
            let is_current = topic.mirror.as_deref().map(position) == Some(mirror.position());
            let progress = progress.filter(|_| is_current && mirror.mode == MirrorMode::Following);
            let stored_end = Some(mirror.source_end_offset).filter(|end| *end >= 0);
            status.source_end_offset = progress.map_or(stored_end, |progress| progress.source_end);
            status.error = progress
                .and_then(|p| p.error.as_ref())
                .map(|(_, why)| why.clone());
            let complete_ms = progress.map_or(mirror.complete_ms, |progress| progress.complete_ms);
            status.complete_ms = Some(complete_ms).filter(|ms| *ms > 0);
            (status.missed_offsets, status.diverged_offset) =
                (mirror.missed_offsets, mirror.diverged_offset);
            if mirror.mode == MirrorMode::Writable {
                status.fork_offset = Some(mirror.fork_offset);
                let aborted = mirror.aborted.iter();
                status.aborted = aborted
                    .map(|&(producer_id, first_offset)| Aborted {
                        producer_id,
                        first_offset,
                    })
                    .collect();
            } else {
                status.lag_ms = lag_ms(complete_ms, status.lag_records(), self.now_ms());
            }
            status
        })
    }

    /// An empty name asks for all links.
    pub(super) async fn status(&self, name: &str) -> Vec<LinkStatus> {
        let image = self.node.metadata.current();
        if image.links().next().is_none() {
            return Vec::new();
        }
        let call = Call::Status(name.to_owned());
        let brokers = image.brokers().filter(|broker| !broker.fenced);
        let answers =
            join_all(brokers.map(|b| self.call::<BTreeMap<String, Part>>(b.id, &call))).await;
        let mut answers = Vec::from_iter(answers.into_iter().flatten());
        let links = image
            .links()
            .filter(|link| name.is_empty() || link.name == name);
        let merged = links.map(|link| {
            let parts = answers
                .iter_mut()
                .filter_map(|parts| parts.remove(&link.name));
            merge(&image, link, parts, self.now_ms())
        });
        merged.collect()
    }

    pub(super) async fn status_of(&self, link: &str) -> Result<LinkStatus, RequestError> {
        let status = self.status(link).await.pop();
        status.ok_or_else(|| RequestError::no_link(link))
    }

    /// Waits briefly until every partition of these topics has its topic's state, and no fenced one has an open transaction.
    pub(super) async fn settled_status(
        &self,
        link: &str,
        topics: &[String],
    ) -> Result<LinkStatus, RequestError> {
        let deadline = Instant::now() + SETTLE_WAIT;
        let mut backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(500));
        loop {
            let status = self.status_of(link).await?;
            if status.unsettled(topics).next().is_none() || Instant::now() >= deadline {
                return Ok(status);
            }
            sleep(backoff.next_delay()).await;
        }
    }
}

pub(super) fn lag_ms(complete_ms: i64, lag_records: Option<i64>, now_ms: i64) -> Option<i64> {
    let age_ms = (now_ms - complete_ms).max(0);
    (complete_ms > 0).then_some(if lag_records == Some(0) && age_ms < IDLE_MS {
        0
    } else {
        age_ms
    })
}

/// An answer about an earlier copy of a partition does not count.
fn merge(image: &Image, link: &Link, parts: impl Iterator<Item = Part>, now_ms: i64) -> LinkStatus {
    let (mut known, mut report) = (BTreeMap::new(), Report::default());
    for part in parts {
        known.extend(part.topics.into_values().flatten());
        report = part.report.unwrap_or(report);
    }
    let mirrors = image.mirrors_of(&link.name).map(|(topic, mirror)| {
        let partitions = (0..).zip(&topic.partitions).map(|(partition, place)| {
            let unknown = PartitionStatus {
                partition,
                ..PartitionStatus::default()
            };
            known.remove(&place.id.0).unwrap_or(unknown)
        });
        TopicStatus {
            topic: topic.name.to_string(),
            topic_id: topic.id.simple().to_string(),
            generation: mirror.generation,
            state: mirror.state(),
            partitions: partitions.collect(),
        }
    });
    let mut mirrors = Vec::from_iter(mirrors);
    mirrors.sort_by(|a, b| a.topic.cmp(&b.topic));
    if link.state() == LinkState::Ended {
        (report.groups, report.topics.errors, report.access.errors) = Default::default();
    }
    LinkStatus {
        name: link.name.clone(),
        state: link.state(),
        source_cluster_id: link.source_cluster_id.clone(),
        definition: link.definition.clone().unwrap_or_default(),
        groups_synced_ms_ago: report.groups_synced_ms.map(|ms| (now_ms - ms).max(0)),
        group_count: report.group_count,
        errors: report.errors().map(|(_, text)| text.clone()).collect(),
        notes: report.notes().cloned().collect(),
        mirrors,
    }
}
