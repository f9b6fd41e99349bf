//! DescribeShareGroupOffsets v0 and v1 (KIP-932; KIP-1226: lag from v1). Any broker answers.
//!
//! The lag is the number of offsets from the start offset to the high watermark that are not finished.

use std::collections::{BTreeMap, HashMap, HashSet};

use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup as AskedGroup;
use kafka_protocol::messages::describe_share_group_offsets_response::{
    DescribeShareGroupOffsetsResponseGroup as Group,
    DescribeShareGroupOffsetsResponsePartition as Partition,
    DescribeShareGroupOffsetsResponseTopic as Topic,
};
use kafka_protocol::messages::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse, GroupId, TopicName,
};
use kafka_protocol::protocol::StrBytes;
use ottla_coordinator::by_topic;
use uuid::Uuid;

use super::errors::Refusal;
use super::reply::Space;
use super::share_group_heartbeat::check_enabled;
use super::{RequestContext, share_offsets};
use crate::kafka::services::Services;

pub(super) async fn handle(
    services: &Services,
    context: &RequestContext,
    request: DescribeShareGroupOffsetsRequest,
) -> DescribeShareGroupOffsetsResponse {
    answer(services, context, request).await.0
}

/// The known lags by group, topic id and partition.
#[derive(Default)]
pub(super) struct Lags(HashMap<GroupId, HashMap<(Uuid, i32), i64>>);

impl Lags {
    /// The lag of each partition of the response, or -1.
    pub fn in_order(&self, response: &DescribeShareGroupOffsetsResponse) -> Vec<i64> {
        let mut lags = Vec::new();
        for group in &response.groups {
            let known = self.0.get(&group.group_id);
            for topic in &group.topics {
                let lag = |p: &Partition| {
                    known.and_then(|known| known.get(&(topic.topic_id, p.partition_index)).copied())
                };
                lags.extend(topic.partitions.iter().map(|p| lag(p).unwrap_or(-1)));
            }
        }
        lags
    }
}

pub(super) async fn answer(
    services: &Services,
    context: &RequestContext,
    request: DescribeShareGroupOffsetsRequest,
) -> (DescribeShareGroupOffsetsResponse, Lags) {
    let _turn = services
        .coordinators
        .turn_to_read(request.groups.len())
        .await;
    let mut space = Space::new(&services.fetch_room, context.version);
    let (mut response, mut lags) = (
        DescribeShareGroupOffsetsResponse::default(),
        Lags::default(),
    );
    let (mut seen, mut outage) = (HashSet::new(), None::<Refusal>);
    for asked in request
        .groups
        .into_iter()
        .filter(|asked| seen.insert(asked.group_id.clone()))
    {
        let id = asked.group_id.clone();
        // Each failure takes seconds, so the remaining groups are not tried.
        let topics = match &outage {
            Some(refusal) => Err(refusal.clone()),
            None => describe(services, asked, lags.0.entry(id.clone()).or_default()).await,
        };
        outage = topics.as_ref().err().cloned();
        response
            .groups
            .push(space.fit(group(id.clone(), topics), |refusal| {
                lags.0.remove(&id);
                group(id, Err(refusal))
            }));
    }
    (response, lags)
}

async fn describe(
    services: &Services,
    asked: AskedGroup,
    lags: &mut HashMap<(Uuid, i32), i64>,
) -> Result<Vec<Topic>, Refusal> {
    check_enabled(services)?;
    let (_, summaries) = share_offsets::describe(services, &asked.group_id).await?;
    let stored: BTreeMap<_, _> = summaries
        .into_iter()
        .map(|one| (one.partition, one))
        .collect();
    let image = services.metadata.current();
    let topics: Vec<(TopicName, Vec<i32>)> = match asked.topics {
        Some(topics) => topics
            .into_iter()
            .map(|topic| (topic.topic_name, topic.partitions))
            .collect(),
        None => {
            let name = |id| {
                Some(TopicName(StrBytes::from_string(
                    image.topic_by_id(id)?.name.to_string(),
                )))
            };
            let topics = by_topic(stored.keys()).into_iter();
            topics
                .filter_map(|(id, indexes)| Some((name(id)?, indexes)))
                .collect()
        }
    };
    let positioned = stored.values().filter(|one| one.start_offset >= 0);
    let positioned: Vec<_> = positioned.map(|one| one.partition).collect();
    let ends = services.share_groups.store.end_offsets(positioned).await;
    let mut described = Vec::with_capacity(topics.len());
    for (name, indexes) in topics {
        let id = image
            .topic(&name)
            .map_or_else(Default::default, |topic| topic.id);
        let mut topic = Topic::default().with_topic_name(name).with_topic_id(id);
        for index in indexes {
            let mut partition = Partition::default()
                .with_partition_index(index)
                .with_start_offset(-1);
            let summary = stored.get(&(id, index));
            if let Some(summary) = summary {
                (partition.start_offset, partition.leader_epoch) =
                    (summary.start_offset, summary.leader_epoch);
            }
            let lag = summary.zip(ends.get(&(id, index)));
            lags.extend(
                lag.map(|(one, end)| ((id, index), (end - one.start_offset - one.finished).max(0))),
            );
            topic.partitions.push(partition);
        }
        described.push(topic);
    }
    Ok(described)
}

fn group(id: GroupId, outcome: Result<Vec<Topic>, Refusal>) -> Group {
    let group = Group::default().with_group_id(id);
    match outcome {
        Ok(topics) => group.with_topics(topics),
        Err(refusal) => group
            .with_error_code(refusal.code)
            .with_error_message(refusal.text()),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::super::responses::{id, list, outcome, str_bytes};
    use super::*;

    pub(in crate::kafka::api) fn responses(
        _: i16,
    ) -> BoxedStrategy<DescribeShareGroupOffsetsResponse> {
        let topic = id().prop_map(|id| Topic::default().with_topic_id(id));
        list(
            (str_bytes(), outcome(list(topic))).prop_map(|(id, topics)| group(GroupId(id), topics)),
        )
        .prop_map(|groups| DescribeShareGroupOffsetsResponse::default().with_groups(groups))
        .boxed()
    }

    pub(in crate::kafka::api) fn as_of(
        _: i16,
        response: DescribeShareGroupOffsetsResponse,
    ) -> DescribeShareGroupOffsetsResponse {
        response
    }
}
