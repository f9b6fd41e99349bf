//! StreamsGroupHeartbeat v0 and v1 (KIP-1071). Missing internal topics are created as if the member had asked for them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::{CreateTopicsRequest, TopicName};
use kafka_protocol::protocol::{Request as _, StrBytes};
use ottla_controller::topic_name;
use ottla_coordinator::TopicPartitions;
use ottla_coordinator::streams::{
    CopartitionGroup, Endpoint, Heartbeat, Heartbeated, InternalTopic, Reply, Request, Role,
    StatusCode, Subtopology, TaskOffsets, Tasks, Topology, by_subtopology,
};
use ottla_proto::config::StreamsSettings;
use ottla_proto::limits::{ERROR_MESSAGE_BYTES, TOPIC_CREATION_WAIT_MS};
use ottla_proto::metadata::{OTTLA_VERSION, STREAMS_VERSION, is_internal_topic};
use ottla_wire::streams::{self as wire, StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse};

use super::authorization::Checks;
use super::errors::{NONE, Refusal};
use super::serve::{Origin, serve};
use super::{APIS, RequestContext, create_topics};
use crate::kafka::services::Services;

/// Kafka's values, which it does not let users change.
const TASK_OFFSET_INTERVAL_MS: i32 = 60_000;
const ACCEPTABLE_RECOVERY_LAG: i64 = 10_000;
/// The longest that a heartbeat waits for the controller.
const CREATION_WAIT: Duration = Duration::from_secs(5);

pub(super) async fn handle(services: &Services, context: &RequestContext, request: StreamsGroupHeartbeatRequest) -> StreamsGroupHeartbeatResponse {
    response(context.version, heartbeat(services, context, request).await)
}

pub(super) fn check_enabled(services: &Services) -> Result<(), Refusal> {
    let image = services.metadata.current();
    let message = if !StreamsSettings::is_enabled(&services.metadata.config()) {
        "The streams protocol is not listed in group.coordinator.rebalance.protocols."
    } else if image.feature(OTTLA_VERSION) < 2 || image.feature(STREAMS_VERSION) < 1 {
        "Streams groups require the features ottla.version=2 and streams.version=1."
    } else {
        return Ok(());
    };
    Err(Refusal::new(ResponseError::UnsupportedVersion, message))
}

/// The coordinator's reply, unless the request failed.
pub(super) async fn send(services: &Services, request: Request) -> Result<Reply, Refusal> {
    match services.coordinators.send_streams(request).await? {
        Reply::Rejected(rejected) => Err(rejected.into()),
        Reply::InvalidTopology(message) => Err(Refusal::new(ResponseError::StreamsInvalidTopology, message)),
        reply => Ok(reply),
    }
}

async fn heartbeat(services: &Services, context: &RequestContext, request: StreamsGroupHeartbeatRequest) -> Result<Heartbeated, Refusal> {
    check_enabled(services)?;
    request.topology.as_ref().map_or(Ok(()), check_topology)?;
    let group_id = request.group_id.clone();
    let mut heartbeated = match send(services, Request::Heartbeat(command(context, request)?)).await? {
        Reply::Heartbeated(heartbeated) => heartbeated,
        other => unreachable!("StreamsGroupHeartbeat was answered with {other:?}"),
    };
    let topics = std::mem::take(&mut heartbeated.create);
    // Boxed, because every request's future would otherwise have its size.
    if !topics.is_empty() && let Err(mut reason) = Box::pin(create(services, context, topics)).await {
        reason.truncate(reason.floor_char_boundary(ERROR_MESSAGE_BYTES));
        tracing::warn!(group_id, reason, "failed to create the internal topics of a streams group");
        for (code, detail) in &mut heartbeated.statuses {
            if *code == StatusCode::MissingInternalTopics {
                *detail = format!("{}; {reason}", detail.split("; ").next().unwrap_or_default());
            }
        }
        // If the coordinator has moved, the next one tries again.
        let _ = send(services, Request::CreationFailed { group_id, reason }).await;
    }
    Ok(heartbeated)
}

fn joined<'a>(names: impl Iterator<Item = &'a String>) -> Option<String> {
    let names: BTreeSet<&str> = names.map(String::as_str).collect();
    (!names.is_empty()).then(|| Vec::from_iter(names).join(","))
}

fn check_topology(topology: &wire::Topology) -> Result<(), Refusal> {
    let names = || topology.subtopologies.iter().flat_map(|one| one.topics());
    let invalid = |message: String| Err(Refusal::new(ResponseError::StreamsInvalidTopology, message));
    if let Some(names) = joined(names().filter(|name| is_internal_topic(name))) {
        invalid(format!("Use of Kafka internal topics {names} in a Kafka Streams topology is prohibited."))
    } else if let Some(names) = joined(names().filter(|name| topic_name::check(name).is_err())) {
        invalid(format!("Topic names {names} are not valid topic names."))
    } else if topology.subtopologies.iter().any(|one| !one.source_topic_regex.is_empty()) {
        Err(Refusal::new(ResponseError::InvalidRequest, "Regular expressions for source topics are not supported yet."))
    } else {
        Ok(())
    }
}

/// Runs a CreateTopics request of the member, with its ACLs, quota and audit events. Fails with the reason.
async fn create(services: &Services, context: &RequestContext, topics: Vec<InternalTopic>) -> Result<(), String> {
    let checks = Checks::new(services, context);
    let names = topics.iter().map(|topic| &topic.name);
    if let Some(denied) = joined(names.filter(|name| checks.create_topic(name).is_err())) {
        return Err(format!("Unauthorized to CREATE on topics {denied}."));
    }
    let api = APIS.iter().find(|api| api.key == CreateTopicsRequest::KEY).expect("it is in the table");
    let context = &RequestContext {
        api,
        version: api.advertised.1,
        correlation_id: context.correlation_id,
        client_id: context.client_id.clone(),
        peer: context.peer.clone(),
        place: Default::default(),
    };
    let request = CreateTopicsRequest::default()
        .with_topics(topics.into_iter().map(creatable).collect())
        .with_timeout_ms(TOPIC_CREATION_WAIT_MS as i32);
    let served = serve(services, context, Origin::Client, request, |request| create_topics::handle(services, context, request));
    let served = tokio::time::timeout(CREATION_WAIT, served).await;
    let response = served.map_err(|_| "Creation failed: the controller did not answer.")?.into_inner();
    // A topic whose request timed out is still created.
    let fine = [NONE, ResponseError::TopicAlreadyExists.code(), ResponseError::RequestTimedOut.code()];
    match response.topics.iter().find(|topic| !fine.contains(&topic.error_code)) {
        None => Ok(()),
        Some(topic) => {
            let cause = topic.error_message.as_ref().map_or_else(|| format!("error {}", topic.error_code), |text| text.to_string());
            Err(format!("Creation failed: {} ({cause}).", topic.name.as_str()))
        }
    }
}

fn creatable(topic: InternalTopic) -> CreatableTopic {
    let config = |(key, value): (String, String)| {
        CreatableTopicConfig::default().with_name(StrBytes::from_string(key)).with_value(Some(StrBytes::from_string(value)))
    };
    CreatableTopic::default()
        .with_name(TopicName(StrBytes::from_string(topic.name)))
        .with_num_partitions(topic.partitions)
        .with_replication_factor(if topic.replication_factor == 0 { -1 } else { topic.replication_factor })
        .with_configs(topic.configs.into_iter().map(config).collect())
}

fn command(context: &RequestContext, request: StreamsGroupHeartbeatRequest) -> Result<Box<Heartbeat>, Refusal> {
    let mut command = Box::<Heartbeat>::default();
    command.owned = match (request.active_tasks, request.standby_tasks, request.warmup_tasks) {
        (None, None, None) => None,
        (Some(active), Some(standby), Some(warmup)) => {
            let replicas = tasks(standby, Role::Standby).chain(tasks(warmup, Role::Standby));
            Some(replicas.chain(tasks(active, Role::Active(0))).collect())
        }
        _ => return Err(Refusal::new(ResponseError::InvalidRequest, "If one task-type is non-null, all must be non-null.")),
    };
    command.group_id = request.group_id;
    command.member_id = request.member_id;
    command.member_epoch = request.member_epoch;
    command.endpoints_epoch = request.endpoint_information_epoch;
    command.instance_id = request.instance_id;
    command.rack_id = request.rack_id;
    command.rebalance_timeout_ms = Some(request.rebalance_timeout_ms).filter(|ms| *ms != -1);
    command.topology = request.topology.map(|topology| Topology {
        epoch: topology.epoch,
        subtopologies: topology.subtopologies.into_iter().map(subtopology).collect(),
    });
    command.process_id = request.process_id;
    command.endpoint = request.user_endpoint.map(|wire::Endpoint { host, port }| Endpoint { host, port });
    command.tags = request.client_tags.map(pairs);
    command.offsets = request.task_offsets.map(offsets);
    command.end_offsets = request.task_end_offsets.map(offsets);
    command.requests_shutdown = request.shutdown_application;
    command.client_id = context.client_id.clone().unwrap_or_default();
    command.client_host = format!("/{}", context.peer.address.to_canonical());
    Ok(command)
}

fn tasks(ids: Vec<wire::TaskIds>, role: Role) -> impl Iterator<Item = ((Arc<str>, i32), Role)> {
    ids.into_iter().flat_map(move |one| {
        let id: Arc<str> = one.subtopology_id.into();
        one.partitions.into_iter().map(move |index| ((id.clone(), index), role))
    })
}

fn offsets(offsets: Vec<wire::TaskOffset>) -> TaskOffsets {
    offsets.into_iter().map(|one| ((one.subtopology_id.into(), one.partition), one.offset)).collect()
}

fn pairs(pairs: Vec<wire::KeyValue>) -> BTreeMap<String, String> {
    pairs.into_iter().map(|pair| (pair.key, pair.value)).collect()
}

fn subtopology(one: wire::Subtopology) -> Subtopology {
    let topic = |topic: wire::TopicInfo| InternalTopic {
        name: topic.name,
        partitions: topic.partitions,
        replication_factor: topic.replication_factor,
        configs: pairs(topic.topic_configs),
    };
    let group = |group: wire::CopartitionGroup| CopartitionGroup {
        source_topics: group.source_topics,
        repartition_sources: group.repartition_source_topics,
    };
    Subtopology {
        id: one.subtopology_id.into(),
        source_topics: one.source_topics,
        changelogs: one.state_changelog_topics.into_iter().map(topic).collect(),
        repartition_sinks: one.repartition_sink_topics,
        repartition_sources: one.repartition_source_topics.into_iter().map(topic).collect(),
        copartition_groups: one.copartition_groups.into_iter().map(group).collect(),
    }
}

pub(super) fn assignment(tasks: &Tasks) -> wire::Assignment {
    let ids = |active| {
        let ids = by_subtopology(tasks, active).into_iter();
        ids.map(|(id, partitions)| wire::TaskIds { subtopology_id: id.to_string(), partitions }).collect()
    };
    wire::Assignment { active_tasks: ids(true), standby_tasks: ids(false), warmup_tasks: Vec::new() }
}

pub(super) fn endpoint(Endpoint { host, port }: Endpoint) -> wire::Endpoint {
    wire::Endpoint { host, port }
}

pub(super) fn response(version: i16, outcome: Result<Heartbeated, Refusal>) -> StreamsGroupHeartbeatResponse {
    let mut response = StreamsGroupHeartbeatResponse { status: Some(Vec::new()), ..Default::default() };
    let heartbeated = match outcome {
        Ok(heartbeated) => heartbeated,
        Err(refusal) => {
            response.error_code = refusal.code;
            response.error_message = refusal.text().map(|text| text.to_string());
            return response;
        }
    };
    if let Some(tasks) = heartbeated.assignment.as_ref().map(assignment) {
        response.active_tasks = Some(tasks.active_tasks);
        response.standby_tasks = Some(tasks.standby_tasks);
        response.warmup_tasks = Some(tasks.warmup_tasks);
    }
    let known = heartbeated.statuses.into_iter().filter(|(code, _)| version >= 1 || *code != StatusCode::MissingClientTags);
    let statuses = known.map(|(code, mut status_detail)| {
        status_detail.truncate(status_detail.floor_char_boundary(i16::MAX as usize));
        wire::Status { status_code: code as i8, status_detail }
    });
    let topic = |topic: TopicPartitions| wire::TopicPartition { topic: topic.name, partitions: topic.partitions };
    let endpoints = heartbeated.endpoints.map(|all| {
        let all = all.into_iter().map(|served| wire::EndpointToPartitions {
            user_endpoint: endpoint(served.endpoint),
            active_partitions: served.active.into_iter().map(topic).collect(),
            standby_partitions: served.standby.into_iter().map(topic).collect(),
        });
        all.collect()
    });
    StreamsGroupHeartbeatResponse {
        member_id: heartbeated.member_id,
        member_epoch: heartbeated.member_epoch,
        heartbeat_interval_ms: heartbeated.heartbeat_interval_ms,
        task_offset_interval_ms: TASK_OFFSET_INTERVAL_MS,
        acceptable_recovery_lag: ACCEPTABLE_RECOVERY_LAG,
        status: Some(statuses.collect()),
        endpoint_information_epoch: heartbeated.endpoints_epoch,
        partitions_by_user_endpoint: endpoints,
        ..response
    }
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::option;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::super::responses::{int32, list, outcome, text};
    use super::*;

    pub(in crate::kafka::api) fn any_tasks() -> impl Strategy<Value = Tasks> {
        let task = (text(), int32(), select(vec![Role::Active(1), Role::Standby]));
        list(task).prop_map(|all| all.into_iter().map(|(id, index, role)| ((id.into(), index), role)).collect())
    }

    pub(in crate::kafka::api) fn responses(version: i16) -> BoxedStrategy<StreamsGroupHeartbeatResponse> {
        let status = (select(vec![StatusCode::StaleTopology, StatusCode::MissingClientTags]), text());
        let fields = (text(), int32(), list(status), option::of(any_tasks()));
        let heartbeated = fields.prop_map(|(member_id, epoch, statuses, assignment)| {
            let mut heartbeated = Heartbeated::default();
            (heartbeated.member_id, heartbeated.member_epoch) = (member_id, epoch);
            (heartbeated.statuses, heartbeated.assignment) = (statuses, assignment);
            heartbeated
        });
        outcome(heartbeated).prop_map(move |outcome| response(version, outcome)).boxed()
    }

    pub(in crate::kafka::api) fn as_of(version: i16, mut response: StreamsGroupHeartbeatResponse) -> StreamsGroupHeartbeatResponse {
        if version < 1 {
            response.acceptable_recovery_lag = 0;
        }
        response
    }
}
