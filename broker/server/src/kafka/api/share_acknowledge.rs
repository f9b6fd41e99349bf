//! ShareAcknowledge v1 and v2 (KIP-932; KIP-1222: lock renewal from v2), and what ShareFetch has in common with it.
//!
//! An acknowledgement succeeds only once it is durable.

use std::collections::BTreeMap;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::share_acknowledge_response::{
    LeaderIdAndEpoch, NodeEndpoint, PartitionData, ShareAcknowledgeTopicResponse,
};
use kafka_protocol::messages::{GroupId, ShareAcknowledgeRequest, ShareAcknowledgeResponse};
use kafka_protocol::protocol::StrBytes;
use ottla_coordinator::Partition;
use ottla_coordinator::share::{AcknowledgeError, Acknowledgement, Rules};
use ottla_proto::ids::NodeId;
use ottla_proto::limits::SHARE_MEMBER_ID_BYTES;
use uuid::Uuid;
use ottla_node::partitions::topics::Replica;
use ottla_node::share::sessions::{FINAL_EPOCH, Session};

use super::RequestContext;
use super::errors::{NONE, Refusal};
use super::fetch_leader::{LeaderHint, leader_hint};
use super::share_fetch::member_key;
use super::share_group_heartbeat::check_enabled;
use crate::kafka::services::Services;

/// The acknowledgements of a request. A partition that is named twice has those of both mentions.
pub(super) type Acknowledgements<'a> = BTreeMap<Partition, Vec<Acknowledgement<'a>>>;

/// Collects the acknowledgements of either request, whose types differ only in name.
macro_rules! acknowledgements {
    ($request:expr) => {{
        let mut all = super::share_acknowledge::Acknowledgements::new();
        for topic in &$request.topics {
            for partition in &topic.partitions {
                let batches = partition.acknowledgement_batches.iter();
                let batches = batches.map(|batch| ottla_coordinator::share::Acknowledgement {
                    first_offset: batch.first_offset,
                    last_offset: batch.last_offset,
                    types: &batch.acknowledge_types,
                });
                all.entry((topic.topic_id, partition.partition_index))
                    .or_default()
                    .extend(batches);
            }
        }
        all
    }};
}
pub(super) use acknowledgements;

pub(super) async fn handle(
    services: &Services,
    context: &RequestContext,
    request: ShareAcknowledgeRequest,
) -> ShareAcknowledgeResponse {
    answer(services, context, request, false).await.0
}

/// Also returns the lock duration. `renews` is the request's `IsRenewAck`.
pub(super) async fn answer(
    services: &Services,
    context: &RequestContext,
    request: ShareAcknowledgeRequest,
    renews: bool,
) -> (ShareAcknowledgeResponse, i32) {
    let (shares, epoch) = (&services.share_groups, request.share_session_epoch);
    let ids = identify(services, &request.group_id, &request.member_id);
    let session = match ids.and_then(|(group_id, member_id)| {
        Ok(shares.resume_session(group_id, &member_key(services, context, member_id), epoch)?)
    }) {
        Ok(session) => session,
        Err(refusal) => return (refused(refusal), 0),
    };
    let settings = shares.settings(&session.group_id);
    let durable = apply(
        services,
        &session,
        &shares.rules(&settings),
        acknowledgements!(request),
        renews,
    );
    if epoch == FINAL_EPOCH {
        session.close();
    }
    let mut hints = Hints::new(services, context);
    let partitions = durable.await.into_iter().map(|(partition, result)| {
        let refusal = result.err();
        let code = refusal.as_ref().map_or(NONE, |refusal| refusal.code);
        context.api.counts.outcome(code);
        let (leader_id, leader_epoch) = hints.leader(partition, code);
        let leader = LeaderIdAndEpoch::default()
            .with_leader_id(leader_id)
            .with_leader_epoch(leader_epoch);
        let data = PartitionData::default()
            .with_partition_index(partition.1)
            .with_error_code(code)
            .with_error_message(refusal.and_then(Refusal::text))
            .with_current_leader(leader);
        (partition.0, data)
    });
    let topics = by_topic(partitions);
    (
        response(topics, hints.leaders.into_values()),
        settings.lock_duration_ms,
    )
}

fn refused(refusal: Refusal) -> ShareAcknowledgeResponse {
    ShareAcknowledgeResponse::default()
        .with_error_code(refusal.code)
        .with_error_message(refusal.text())
}

fn response(
    topics: Vec<(Uuid, Vec<PartitionData>)>,
    leaders: impl Iterator<Item = LeaderHint>,
) -> ShareAcknowledgeResponse {
    let topic = |(id, partitions)| {
        ShareAcknowledgeTopicResponse::default()
            .with_topic_id(id)
            .with_partitions(partitions)
    };
    let endpoint = |leader: LeaderHint| {
        NodeEndpoint::default()
            .with_node_id(leader.leader_id.into())
            .with_host(StrBytes::from_string(leader.host))
            .with_port(leader.port)
            .with_rack(leader.rack.map(StrBytes::from_string))
    };
    ShareAcknowledgeResponse::default()
        .with_responses(topics.into_iter().map(topic).collect())
        .with_node_endpoints(leaders.map(endpoint).collect())
}

/// The group id and the member id of a request, if share groups are enabled.
pub(super) fn identify<'a>(
    services: &Services,
    group_id: &'a Option<GroupId>,
    member_id: &'a Option<StrBytes>,
) -> Result<(&'a str, &'a str), Refusal> {
    check_enabled(services)?;
    let invalid = |message: &str| Refusal::new(ResponseError::InvalidRequest, message);
    let group_id = group_id.as_ref().filter(|id| id.len() <= i16::MAX as usize);
    let group_id = group_id.ok_or_else(|| invalid("The group id is invalid."))?;
    let member_id = member_id
        .as_ref()
        .filter(|id| (1..=SHARE_MEMBER_ID_BYTES).contains(&id.len()));
    let member_id = member_id.ok_or_else(|| invalid("The member id is invalid."))?;
    Ok((group_id.as_str(), member_id.as_str()))
}

/// A partition that this broker leads, with its leader epoch.
pub(super) fn led(
    services: &Services,
    (topic_id, index): Partition,
) -> Result<(Replica, i32), Refusal> {
    let topic = services.topics.by_id(topic_id)?;
    let replica = topic.replica(index)?;
    Ok((replica.clone(), replica.lead(-1)?))
}

/// Applies the acknowledgements at once. The future gives each partition's result when they are durable.
pub(super) fn apply(
    services: &Services,
    session: &Session,
    rules: &Rules,
    all: Acknowledgements<'_>,
    renews: bool,
) -> impl Future<Output = BTreeMap<Partition, Result<(), Refusal>>> + use<> {
    let mut applied = Vec::with_capacity(all.len());
    for (partition, batches) in all {
        let apply = || {
            let (replica, leader_epoch) = led(services, partition)?;
            Acknowledgement::validate(&batches, renews)?;
            if batches.is_empty() {
                return Ok(None);
            }
            let shared = services
                .share_groups
                .partition(&session.group_id, partition);
            let shared = shared.filter(|shared| shared.serves(&replica, leader_epoch));
            let durable = shared.ok_or(AcknowledgeError::NotLocked)?.acknowledge(
                &session.member_id,
                rules,
                &batches,
            )?;
            Ok::<_, Refusal>(Some(durable))
        };
        applied.push((partition, apply()));
    }
    async move {
        let mut results = BTreeMap::new();
        for (partition, applied) in applied {
            let result = match applied {
                // Clients do not retry after this error, and expect that the records may be delivered again.
                Ok(Some(durable)) => durable.await.then_some(()).ok_or_else(|| {
                    Refusal::new(
                        ResponseError::NotLeaderOrFollower,
                        "The acknowledgements may not have been stored.",
                    )
                }),
                other => other.map(drop),
            };
            results.insert(partition, result);
        }
        results
    }
}

/// Groups values that are ordered by topic id.
pub(super) fn by_topic<T>(partitions: impl Iterator<Item = (Uuid, T)>) -> Vec<(Uuid, Vec<T>)> {
    let mut topics = BTreeMap::<Uuid, Vec<T>>::new();
    for (topic_id, partition) in partitions {
        topics.entry(topic_id).or_default().push(partition);
    }
    topics.into_iter().collect()
}

/// The leader hints of one response (KIP-951).
pub(super) struct Hints<'a> {
    services: &'a Services,
    listener: &'a str,
    pub leaders: BTreeMap<NodeId, LeaderHint>,
}

impl<'a> Hints<'a> {
    pub fn new(services: &'a Services, context: &'a RequestContext) -> Hints<'a> {
        Hints {
            services,
            listener: &context.peer.listener,
            leaders: BTreeMap::new(),
        }
    }

    /// The id and epoch of the leader to which this error sends the client, or -1 for both.
    pub fn leader(&mut self, (topic_id, index): Partition, code: i16) -> (i32, i32) {
        if code == ResponseError::NotLeaderOrFollower.code()
            && let Ok(served) = self.services.topics.by_id(topic_id)
            && let Some(hint) = leader_hint(self.services, self.listener, &served.topic, index)
        {
            let leader = (hint.leader_id, hint.leader_epoch);
            self.leaders.insert(hint.leader_id, hint);
            return leader;
        }
        (-1, -1)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::super::responses::{id, int16, int32, list, outcome, text};
    use super::*;

    pub(in crate::kafka::api) fn leader() -> impl Strategy<Value = (i32, String)> {
        (int32(), text())
    }

    pub(in crate::kafka::api) fn hint((number, host): (i32, String)) -> LeaderHint {
        LeaderHint {
            leader_id: number,
            leader_epoch: number,
            rack: Some(host.clone()),
            host,
            port: number,
        }
    }

    pub(in crate::kafka::api) fn responses(_: i16) -> BoxedStrategy<ShareAcknowledgeResponse> {
        let partition = int16().prop_map(|code| PartitionData::default().with_error_code(code));
        let parts = outcome((list((id(), list(partition))), list(leader())));
        let build =
            |(topics, leaders): (_, Vec<_>)| response(topics, leaders.into_iter().map(hint));
        parts
            .prop_map(move |parts| parts.map_or_else(refused, build))
            .boxed()
    }

    pub(in crate::kafka::api) fn as_of(
        _: i16,
        response: ShareAcknowledgeResponse,
    ) -> ShareAcknowledgeResponse {
        response
    }
}
