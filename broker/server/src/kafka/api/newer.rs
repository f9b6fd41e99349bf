//! Requests of a version that Kafka 4.4 has and `kafka-protocol` lacks.
//!
//! `ottla_wire::newer` decodes them into the messages of the preceding version, which the handlers serve. This module
//! translates the differences, such as topic ids to names and back.

use std::collections::HashMap;
use std::future::ready;

use bytes::Bytes;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::offset_commit_request::OffsetCommitRequestTopic;
use kafka_protocol::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopics;
use kafka_protocol::messages::offset_fetch_response::{
    OffsetFetchResponsePartitions, OffsetFetchResponseTopics,
};
use kafka_protocol::messages::txn_offset_commit_request::TxnOffsetCommitRequestTopic;
use kafka_protocol::messages::txn_offset_commit_response::{
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use kafka_protocol::messages::{
    ApiKey, OffsetCommitRequest, OffsetCommitResponse, OffsetFetchRequest, OffsetFetchResponse,
    TopicName, TxnOffsetCommitRequest,
};
use kafka_protocol::protocol::StrBytes;
use ottla_controller::balance::is_cordoned;
use ottla_proto::metadata::Image;
use ottla_security::acl::{Operation, ResourceType};
use ottla_wire::newer::{self, Request};
use ottla_wire::share;
use uuid::Uuid;

use super::serve::Origin::Client;
use super::serve::{Served, serve};
use super::share_offsets_describe::Lags;
use super::{
    Malformed, Reply, RequestContext, api_versions, delete_groups, describe_log_dirs, list_offsets,
    offset_commit, offset_fetch, share_acknowledge, share_offsets_describe, txn_offset_commit,
    write_txn_markers,
};
use crate::kafka::services::Services;

/// Returns a [`Served`], so that no version can bypass its API's authorization rule.
pub(super) async fn answer(
    services: &Services,
    context: &mut RequestContext,
    body: Bytes,
) -> Result<Served<Result<Reply, Malformed>>, Malformed> {
    let (key, version) = (context.api.key, context.version);
    context.version = version - 1;
    let (context, limits) = (&*context, &services.guard_limits);
    let correlation_id = context.correlation_id;
    let request = match ApiKey::try_from(key) {
        Ok(ApiKey::ApiVersions) => {
            let (request, destination) =
                newer::api_versions(body, limits).map_err(Malformed::guard)?;
            let handle = |request| {
                ready(api_versions::answer(
                    services,
                    context,
                    request,
                    destination,
                ))
            };
            let served = serve(services, context, Client, request, handle).await;
            return Ok(served.map(|response| Reply::encode(context, &response)));
        }
        Ok(ApiKey::TxnOffsetCommit) => {
            let (request, topic_ids) =
                newer::txn_offset_commit(body, limits).map_err(Malformed::guard)?;
            let served = commit_in_transaction(services, context, request, topic_ids).await;
            return Ok(served.map(|frame| Ok(Reply::segments(frame, None))));
        }
        Ok(ApiKey::DeleteGroups) => {
            let request = newer::delete_groups(body, limits).map_err(Malformed::guard)?;
            let mut messages = HashMap::new();
            let served = serve(services, context, Client, request, |request| {
                keep(delete_groups::answer(services, request), &mut messages)
            });
            let served = served.await;
            return Ok(served.map(|response| {
                let results = response.results.iter();
                let messages = results.map(|r| messages.remove(&r.group_id)).collect();
                let frame = newer::delete_groups_response(correlation_id, &response, messages);
                Ok(Reply::segments(frame, None))
            }));
        }
        _ => newer::decode(key, version, body, limits).map_err(Malformed::guard)?,
    };
    Ok(match request {
        Request::ListOffsets(request) => {
            let handle = |request| list_offsets::answer(services, context, version, request);
            let served = serve(services, context, Client, request, handle).await;
            served.map(|response| Reply::encode(context, &response))
        }
        Request::OffsetCommit { request, topic_ids } => {
            let served = commit_offsets(services, context, request, topic_ids).await;
            served.map(|response| Reply::encode_as(context, &response, version))
        }
        Request::OffsetFetch(request) => {
            let served = fetch_offsets(services, context, request).await;
            served.map(|response| Reply::encode_as(context, &response, version))
        }
        Request::WriteTxnMarkers {
            request,
            transaction_versions,
        } => {
            let handle =
                |request| write_txn_markers::write(services, request, &transaction_versions);
            let served = serve(services, context, Client, request, handle).await;
            served.map(|response| Reply::encode(context, &response))
        }
        Request::ShareFetch(..) => unreachable!("ShareFetch decodes its own requests"),
        Request::ShareAcknowledge { request, renews } => {
            let mut lock_ms = 0;
            let served = serve(services, context, Client, request, |request| {
                keep(
                    share_acknowledge::answer(services, context, request, renews),
                    &mut lock_ms,
                )
            });
            let served = served.await;
            served.map(|response| {
                let frame = share::acknowledge_response(correlation_id, &response, lock_ms);
                Ok(Reply::segments(frame, None))
            })
        }
        Request::DescribeShareGroupOffsets(request) => {
            let mut lags = Lags::default();
            let served = serve(services, context, Client, request, |request| {
                keep(
                    share_offsets_describe::answer(services, context, request),
                    &mut lags,
                )
            });
            let served = served.await;
            served.map(|response| {
                let frame = share::describe_offsets_response(
                    correlation_id,
                    &response,
                    lags.in_order(&response),
                );
                Ok(Reply::segments(frame, None))
            })
        }
        Request::DescribeLogDirs(request) => {
            let handle = |request| describe_log_dirs::handle(services, context, request);
            let served = serve(services, context, Client, request, handle).await;
            let cordoned = is_cordoned(&services.metadata.current(), services.metadata.node_id());
            served.map(|response| {
                let frame = newer::describe_log_dirs_response(correlation_id, &response, cordoned);
                Ok(Reply::segments(
                    vec![frame.map_err(Malformed::Encode)?],
                    None,
                ))
            })
        }
    })
}

/// Returns a handler's response, and stores the fields that only the newer version has.
async fn keep<R, T>(answer: impl Future<Output = (R, T)>, fields: &mut T) -> R {
    let response;
    (response, *fields) = answer.await;
    response
}

fn name_of(image: &Image, id: Uuid) -> Option<TopicName> {
    let topic = image.topic_by_id(id)?;
    Some(TopicName(StrBytes::from_string(topic.name.to_string())))
}

/// Returns false if the topic no longer exists.
fn set_id(image: &Image, name: &TopicName, id: &mut Uuid) -> bool {
    image.topic(name).map(|topic| *id = topic.id).is_some()
}

async fn commit_offsets(
    services: &Services,
    context: &RequestContext,
    mut request: OffsetCommitRequest,
    topic_ids: Vec<Uuid>,
) -> Served<OffsetCommitResponse> {
    let image = services.metadata.current();
    // A denial of the group applies to every topic, known or not.
    let error =
        match context
            .access(services)
            .sees(Operation::Read, ResourceType::Group, &request.group_id)
        {
            true => ResponseError::UnknownTopicId,
            false => ResponseError::GroupAuthorizationFailed,
        };
    let mut unknown = Vec::new();
    for (topic, id) in std::mem::take(&mut request.topics)
        .into_iter()
        .zip(topic_ids)
    {
        match name_of(&image, id) {
            Some(name) => request.topics.push(topic.with_name(name)),
            None => unknown.push(not_committed(&topic, id, error)),
        }
    }
    let handle = |request| offset_commit::handle(services, context, request);
    serve(services, context, Client, request, handle)
        .await
        .map(|mut response| {
            response
                .topics
                .retain_mut(|t| set_id(&image, &t.name, &mut t.topic_id));
            response.topics.append(&mut unknown);
            response
        })
}

fn not_committed(
    topic: &OffsetCommitRequestTopic,
    id: Uuid,
    error: ResponseError,
) -> OffsetCommitResponseTopic {
    let partitions = topic.partitions.iter().map(|partition| {
        OffsetCommitResponsePartition::default()
            .with_partition_index(partition.partition_index)
            .with_error_code(error.code())
    });
    OffsetCommitResponseTopic::default()
        .with_topic_id(id)
        .with_partitions(partitions.collect())
}

/// Returns the response's frame.
async fn commit_in_transaction(
    services: &Services,
    context: &RequestContext,
    mut request: TxnOffsetCommitRequest,
    topic_ids: Vec<Uuid>,
) -> Served<Vec<Bytes>> {
    let image = services.metadata.current();
    // A denial of the transactional id or the group applies to every topic, known or not.
    let access = context.access(services);
    let (id, group) = (&request.transactional_id, &request.group_id);
    let error = if !access.sees(Operation::Write, ResourceType::TransactionalId, id) {
        ResponseError::TransactionalIdAuthorizationFailed
    } else if !access.sees(Operation::Read, ResourceType::Group, group) {
        ResponseError::GroupAuthorizationFailed
    } else {
        ResponseError::UnknownTopicId
    };
    let (mut unknown, mut unknown_ids) = (Vec::new(), Vec::new());
    for (topic, id) in std::mem::take(&mut request.topics)
        .into_iter()
        .zip(topic_ids)
    {
        match name_of(&image, id) {
            Some(name) => request.topics.push(topic.with_name(name)),
            None => {
                unknown.push(not_pending(&topic, error));
                unknown_ids.push(id);
            }
        }
    }
    let handle = |request| txn_offset_commit::answer(services, 6, request);
    let served = serve(services, context, Client, request, handle).await;
    served.map(|mut response| {
        let known = response.topics.iter().map(|t| image.topic(&t.name));
        let known_ids = known.map(|topic| topic.map_or(Uuid::nil(), |topic| topic.id));
        let ids = known_ids.chain(unknown_ids).collect();
        response.topics.append(&mut unknown);
        newer::txn_offset_commit_response(context.correlation_id, &response, ids)
    })
}

fn not_pending(
    topic: &TxnOffsetCommitRequestTopic,
    error: ResponseError,
) -> TxnOffsetCommitResponseTopic {
    let partitions = topic.partitions.iter().map(|partition| {
        TxnOffsetCommitResponsePartition::default()
            .with_partition_index(partition.partition_index)
            .with_error_code(error.code())
    });
    TxnOffsetCommitResponseTopic::default().with_partitions(partitions.collect())
}

async fn fetch_offsets(
    services: &Services,
    context: &RequestContext,
    mut request: OffsetFetchRequest,
) -> Served<OffsetFetchResponse> {
    let image = services.metadata.current();
    let mut unknown = HashMap::new();
    for group in &mut request.groups {
        let mut missing = Vec::new();
        if let Some(topics) = &mut group.topics {
            topics.retain_mut(|topic| match name_of(&image, topic.topic_id) {
                Some(name) => {
                    topic.name = name;
                    true
                }
                None => {
                    missing.push(not_fetched(topic));
                    false
                }
            });
        }
        // The handler responds only to the first mention of a group.
        unknown.entry(group.group_id.clone()).or_insert(missing);
    }
    let handle = |request| offset_fetch::handle(services, context, request);
    serve(services, context, Client, request, handle)
        .await
        .map(|mut response| {
            for group in response.groups.iter_mut().filter(|g| g.error_code == 0) {
                group
                    .topics
                    .retain_mut(|t| set_id(&image, &t.name, &mut t.topic_id));
                group
                    .topics
                    .extend(unknown.remove(&group.group_id).unwrap_or_default());
            }
            response
        })
}

fn not_fetched(topic: &OffsetFetchRequestTopics) -> OffsetFetchResponseTopics {
    let partitions = topic.partition_indexes.iter().map(|index| {
        OffsetFetchResponsePartitions::default()
            .with_partition_index(*index)
            .with_committed_offset(-1)
            .with_error_code(ResponseError::UnknownTopicId.code())
    });
    OffsetFetchResponseTopics::default()
        .with_topic_id(topic.topic_id)
        .with_partitions(partitions.collect())
}
