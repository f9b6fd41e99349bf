//! ShareFetch v1 and v2 (KIP-932; from v2 acquire modes, KIP-1206, and lock renewal, KIP-1222). Hot path.
//!
//! A request applies its acknowledgements, then acquires records (`share_fetch/read.rs`) while they become durable.
//! The response has the partitions that the request names, and those with records or an error.

mod read;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::share_fetch_response::{
    AcquiredRecords, LeaderIdAndEpoch, NodeEndpoint, PartitionData, ShareFetchableTopicResponse,
};
use kafka_protocol::messages::{ApiKey, ShareFetchRequest, ShareFetchResponse};
use kafka_protocol::protocol::StrBytes;
use ottla_coordinator::Partition;
use ottla_coordinator::share::{Acquired, Demand};
use ottla_node::share::sessions::{FINAL_EPOCH, INITIAL_EPOCH, Session};
use ottla_wire::guard;
use ottla_wire::newer::{self, ShareFetchOptions, is_newer};
use ottla_wire::share::fetch_response;
use tokio::time::{Instant, timeout_at};
use uuid::Uuid;

use super::authorization::Permit;
use super::errors::{NONE, Refusal, negative_size};
use super::fetch_leader::LeaderHint;
use super::share_acknowledge::{
    Acknowledgements, Hints, acknowledgements, apply, by_topic, identify,
};
use super::throttle::{self, FetchQuota};
use super::{Malformed, Reply, RequestContext};
use crate::kafka::services::Services;
use read::{Delivery, Fetch, Rights};

/// Values of `ShareAcquireMode`.
const BATCH_OPTIMIZED: i8 = 0;
const RECORD_LIMIT: i8 = 1;

pub(super) fn decode(
    services: &Services,
    version: i16,
    body: Bytes,
) -> Result<(ShareFetchRequest, ShareFetchOptions), Malformed> {
    let (key, limits) = (ApiKey::ShareFetch as i16, &services.guard_limits);
    if !is_newer(key, version) {
        guard::check(key, version, &body, limits).map_err(Malformed::guard)?;
        return Ok((super::decode(body, version)?, ShareFetchOptions::default()));
    }
    match newer::decode(key, version, body, limits).map_err(Malformed::guard)? {
        newer::Request::ShareFetch(request, options) => Ok((request, options)),
        other => unreachable!("ShareFetch was decoded as {other:?}"),
    }
}

pub(super) async fn handle(
    services: Arc<Services>,
    context: RequestContext,
    request: ShareFetchRequest,
    options: ShareFetchOptions,
    permit: Permit,
) -> Result<Reply, Malformed> {
    let services = &*services;
    let deadline = Instant::now() + Duration::from_millis(request.max_wait_ms.max(0) as u64);
    let mut acknowledgements = acknowledgements!(request);
    let named: Vec<Partition> = acknowledgements.keys().copied().collect();
    acknowledgements.retain(|_, batches| !batches.is_empty());
    let (session, partitions) = match begin(
        services,
        &context,
        &permit,
        &request,
        options,
        &named,
        &acknowledgements,
    ) {
        Ok(begun) => begun,
        Err(refusal) => {
            // Clients retry without a backoff.
            let lasting = [
                ResponseError::ShareSessionLimitReached,
                ResponseError::UnsupportedVersion,
            ];
            if lasting.iter().any(|error| error.code() == refusal.code) {
                let _ = timeout_at(deadline, abandoned(services, &context)).await;
            }
            context.api.counts.outcome(refusal.code);
            let response =
                refused(refusal).with_throttle_time_ms(throttle::time_ms(services, &context, 0));
            let frame = fetch_response(context.correlation_id, &response, Vec::new());
            return Ok(Reply::segments(frame, None));
        }
    };
    let settings = services.share_groups.settings(&session.group_id);
    let rules = services.share_groups.rules(&settings);
    let rights = Rights {
        services,
        context: &context,
        permit: &permit,
    };
    let denied = rights.denied(acknowledgements.keys());
    acknowledgements.retain(|partition, _| !denied.contains_key(partition));
    let durable = apply(services, &session, &rules, acknowledgements, options.renews);
    let epoch = request.share_session_epoch;
    if epoch == FINAL_EPOCH {
        session.close();
    }
    let max_bytes = (request.max_bytes.max(0) as usize)
        .min(services.metadata.config().fetch.max_bytes as usize);
    let quota = FetchQuota::of(services, &context);
    let max_bytes = quota.limit(max_bytes);
    let mut fetch = Fetch {
        services,
        rights,
        session: &session,
        settings,
        rules,
        demand: Demand {
            member: session.member_id.clone(),
            max_records: request.max_records.into(),
            is_exact: options.acquire_mode == RECORD_LIMIT,
            batch_size: request.batch_size.into(),
        },
        min_bytes: (request.min_bytes.max(0) as usize).min(max_bytes),
        max_bytes,
        deadline,
        deliveries: BTreeMap::new(),
        permit: None,
    };
    // Decided before records are acquired: an empty response must not leave them locked.
    let wants_records =
        request.max_records != 0 && request.max_bytes != 0 && !partitions.is_empty();
    let throttle_time_ms = match wants_records {
        true => quota.throttled_ms().unwrap_or(0),
        false => throttle::time_ms(services, &context, 0),
    };
    if wants_records && request.max_bytes < 0 {
        let refused = |partition: &Partition| (*partition, Err(negative_size()));
        fetch.deliveries.extend(partitions.iter().map(refused));
    } else if wants_records && throttle_time_ms == 0 {
        fetch.run(&partitions, abandoned(services, &context)).await;
    }
    let Fetch {
        mut deliveries,
        permit: memory,
        ..
    } = fetch;
    for partition in named {
        deliveries
            .entry(partition)
            .or_insert(Ok(Delivery::default()));
    }
    let mut acknowledged = durable.await;
    acknowledged.extend(
        denied
            .into_iter()
            .map(|(partition, refusal)| (partition, Err(refusal))),
    );
    let (response, records) = respond(services, &context, deliveries, acknowledged);
    let response = response
        .with_acquisition_lock_timeout_ms(settings.lock_duration_ms)
        .with_throttle_time_ms(throttle_time_ms);
    let frame = fetch_response(context.correlation_id, &response, records);
    Ok(quota.charge(Reply::segments(frame, memory)))
}

/// The name under which a member holds its session and its locks. With an authorizer it includes the principal, so that
/// another principal that knows the member id can neither use nor replace them.
pub(super) fn member_key<'a>(
    services: &Services,
    context: &RequestContext,
    member_id: &'a str,
) -> Cow<'a, str> {
    if context.access(services).is_open() {
        return member_id.into();
    }
    let user = context.peer.principal.name();
    format!("{}:{user}{member_id}", user.len()).into()
}

/// Returns when the client is gone or the broker stops.
async fn abandoned(services: &Services, context: &RequestContext) {
    let (mut gone, mut stopping) = (context.peer.gone.clone(), services.stopping.clone());
    tokio::select! {
        _ = gone.wait_for(|gone| *gone) => {}
        _ = stopping.wait_for(|stopping| *stopping) => {}
    }
}

/// Checks the request, and returns its session with the partitions to fetch.
fn begin(
    services: &Services,
    context: &RequestContext,
    permit: &Permit,
    request: &ShareFetchRequest,
    options: ShareFetchOptions,
    named: &[Partition],
    acknowledgements: &Acknowledgements<'_>,
) -> Result<(Arc<Session>, Vec<Partition>), Refusal> {
    let (group_id, member_id) = identify(services, &request.group_id, &request.member_id)?;
    permit.request(services, context)?;
    let member_id = &member_key(services, context, member_id);
    let invalid = |message: &str| Err(Refusal::new(ResponseError::InvalidRequest, message));
    if options.renews
        && [
            request.max_wait_ms,
            request.min_bytes,
            request.max_bytes,
            request.max_records,
        ] != [0; 4]
    {
        return invalid(
            "MaxWaitMs, MinBytes, MaxBytes and MaxRecords must be 0 in a request that renews locks.",
        );
    } else if ![BATCH_OPTIMIZED, RECORD_LIMIT].contains(&options.acquire_mode) {
        return invalid("The acquire mode is unknown.");
    }
    let shares = &services.share_groups;
    let session = match request.share_session_epoch {
        INITIAL_EPOCH if !acknowledgements.is_empty() => {
            return invalid("The first request of a share session cannot acknowledge records.");
        }
        INITIAL_EPOCH => shares.open_session(&context.peer.share_sessions, group_id, member_id)?,
        FINAL_EPOCH => {
            return Ok((
                shares.resume_session(group_id, member_id, FINAL_EPOCH)?,
                Vec::new(),
            ));
        }
        epoch => shares.resume_session(group_id, member_id, epoch)?,
    };
    let forgotten = request.forgotten_topics_data.iter();
    let forgotten = forgotten.flat_map(|topic| {
        topic
            .partitions
            .iter()
            .map(|index| (topic.topic_id, *index))
    });
    let partitions = session.update(named, forgotten)?;
    Ok((session, partitions))
}

/// The response, and the records of each of its partitions.
fn respond(
    services: &Services,
    context: &RequestContext,
    deliveries: BTreeMap<Partition, Result<Delivery, Refusal>>,
    mut acknowledged: BTreeMap<Partition, Result<(), Refusal>>,
) -> (ShareFetchResponse, Vec<Vec<Bytes>>) {
    let (mut hints, mut records) = (
        Hints::new(services, context),
        Vec::with_capacity(deliveries.len()),
    );
    let partitions = deliveries.into_iter().map(|(partition, delivery)| {
        let split = |refusal: Option<Refusal>| {
            refusal.map_or((NONE, None), |refusal| (refusal.code, refusal.text()))
        };
        let (code, message) = split(delivery.as_ref().err().cloned());
        let (acknowledge_code, acknowledge_message) =
            split(acknowledged.remove(&partition).and_then(Result::err));
        let (leader_id, leader_epoch) = hints.leader(partition, code);
        let delivery = delivery.unwrap_or_default();
        context.api.counts.outcome(code);
        let bytes = delivery.records.iter().map(Bytes::len).sum();
        if bytes > 0
            && let Ok(served) = services.topics.by_id(partition.0)
        {
            served.counts.add_out(bytes);
            services.topics.counts.add_out(bytes);
        }
        records.push(delivery.records);
        let data = PartitionData::default()
            .with_partition_index(partition.1)
            .with_error_code(code)
            .with_error_message(message)
            .with_acknowledge_error_code(acknowledge_code)
            .with_acknowledge_error_message(acknowledge_message)
            .with_current_leader(
                LeaderIdAndEpoch::default()
                    .with_leader_id(leader_id)
                    .with_leader_epoch(leader_epoch),
            )
            .with_acquired_records(delivery.acquired.into_iter().map(acquired).collect());
        (partition.0, data)
    });
    let topics = by_topic(partitions);
    (response(topics, hints.leaders.into_values()), records)
}

fn acquired(acquired: Acquired) -> AcquiredRecords {
    AcquiredRecords::default()
        .with_first_offset(acquired.offsets.start)
        .with_last_offset(acquired.offsets.end - 1)
        .with_delivery_count(acquired.deliveries.into())
}

fn refused(refusal: Refusal) -> ShareFetchResponse {
    ShareFetchResponse::default()
        .with_error_code(refusal.code)
        .with_error_message(refusal.text())
}

fn response(
    topics: Vec<(Uuid, Vec<PartitionData>)>,
    leaders: impl Iterator<Item = LeaderHint>,
) -> ShareFetchResponse {
    let mut response = ShareFetchResponse::default();
    for (id, partitions) in topics {
        let topic = ShareFetchableTopicResponse::default().with_topic_id(id);
        response.responses.push(topic.with_partitions(partitions));
    }
    for LeaderHint {
        leader_id,
        host,
        port,
        rack,
        ..
    } in leaders
    {
        let endpoint = NodeEndpoint::default()
            .with_node_id(leader_id.into())
            .with_port(port);
        let endpoint = endpoint.with_host(StrBytes::from_string(host));
        response
            .node_endpoints
            .push(endpoint.with_rack(rack.map(StrBytes::from_string)));
    }
    response
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::super::Api;
    use super::super::responses::{come_back_as, id, int16, list, outcome, payload};
    use super::super::share_acknowledge::tests::{hint, leader};
    use super::*;

    fn partition((code, records): (i16, Bytes)) -> PartitionData {
        let one = acquired(Acquired {
            offsets: 3..9,
            deliveries: 2,
        });
        PartitionData::default()
            .with_acknowledge_error_code(code)
            .with_records(Some(records))
            .with_acquired_records(vec![one])
    }

    pub(in crate::kafka::api) fn come_back(api: &'static Api, version: i16) -> Result<u32, String> {
        let topics = list((id(), list((int16(), payload()).prop_map(partition))));
        let parts = outcome((topics, list(leader()))).boxed();
        come_back_as(api, version, parts, |context, parts| {
            let sent = parts.map_or_else(refused, |(topics, leaders)| {
                response(topics, leaders.into_iter().map(hint))
            });
            let partitions = sent.responses.iter().flat_map(|topic| &topic.partitions);
            let records = partitions
                .map(|p| p.records.iter().cloned().collect())
                .collect();
            Ok((
                Reply::segments(fetch_response(context.correlation_id, &sent, records), None),
                sent,
            ))
        })
    }
}
