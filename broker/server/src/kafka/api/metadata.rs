//! Metadata v0 to v13 (KIP-4, KIP-78, KIP-110, KIP-320, KIP-430, KIP-516).
//!
//! A topic that is asked for and made on the way (`auto.create.topics.enable`, and from v4 the
//! request's consent) is waited for a moment, so that most clients never see it half made;
//! LEADER_NOT_AVAILABLE is what the others see, as in Kafka.
//!
//! A request with the tagged field [`LIST_PINS_TAG`] also gets each topic's pinned partitions, and one with
//! [`ORIGIN_TAG`] the origin of each linked topic.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::{BrokerId, MetadataRequest, MetadataResponse, TopicName};
use kafka_protocol::protocol::StrBytes;
use ottla_proto::ids::{GroupId, NodeId};
use ottla_proto::limits::{
    LEADER_CHANGE_POLL_MS, LEADER_CHANGE_WAIT_MS, SMALL_ANSWER_PARTS, TOPIC_CREATION_WAIT_MS,
};
use ottla_proto::metadata::{AUDIT_TOPIC, Image, LIST_PINS_TAG, Topic, is_internal_topic};
use ottla_security::acl::Operation::Describe;
use ottla_security::acl::ResourceType;
use tokio::time::Instant;
use ottla_wire::origin::{ORIGIN_TAG, Origin};
use uuid::Uuid;

use super::RequestContext;
use super::authorization::Checks;
use super::brokers::{self, ClusterView, Endpoint, Placement, unknown_topic};
use super::changes::Changes;
use super::errors::{NONE, Refusal};
use crate::kafka::services::Services;

/// One topic of a request.
#[derive(Clone, Debug, PartialEq)]
enum Asked {
    Name(StrBytes),
    Id(Uuid),
    /// Neither of these in a way that the version allows.
    Neither(MetadataRequestTopic),
}

pub(super) async fn handle(
    services: &Services,
    context: &RequestContext,
    request: MetadataRequest,
) -> MetadataResponse {
    let version = context.version;
    let asked = asked(version, request.topics);
    let checks = Checks::new(services, context);
    let mut not_made = HashMap::new();
    if let Some(asked) = asked
        .as_ref()
        .filter(|_| version < 4 || request.allow_auto_topic_creation)
    {
        not_made = create_missing(services, context, &checks, asked).await;
    }
    let no_listener = if version < 6 {
        ResponseError::LeaderNotAvailable
    } else {
        ResponseError::ListenerNotFound
    };
    wait_for_leader_changes(services, |image| existing(image, asked.as_deref())).await;
    if is_large(&services.metadata.current(), asked.as_deref()) {
        context.wait_for_place(services).await;
    }
    let mut view = ClusterView::new(services, &context.peer.listener, no_listener);
    let image = view.image.clone();
    let lists_pins = request.unknown_tagged_fields.contains_key(&LIST_PINS_TAG);
    let lists_origins = request.unknown_tagged_fields.contains_key(&ORIGIN_TAG);
    let mut describe = |topic: &Topic| {
        let partitions = view.placements(topic, 0..topic.partitions.len());
        let mut described = described(
            topic,
            partitions,
            request.include_topic_authorized_operations,
        );
        if lists_origins && let Some(mirror) = image.mirror(topic.id) {
            let origin = Origin {
                cluster_id: mirror.origin_cluster_id.clone(),
                is_writable: image.mirroring_link(topic.id).is_none(),
            };
            described.unknown_tagged_fields.insert(ORIGIN_TAG, origin.encode());
        }
        match lists_pins {
            true => described.with_unknown_tagged_field(LIST_PINS_TAG, pins(&image, topic).into()),
            false => described,
        }
    };
    let denied = ResponseError::TopicAuthorizationFailed.code();
    let answer = |asked| match asked {
        Asked::Name(name) if checks.topic(Describe, &name).is_err() => {
            refused(Some(name), Uuid::nil(), denied).with_is_internal(false)
        }
        Asked::Name(name) => match image.topic(&name) {
            Some(topic) => describe(topic),
            None => unknown(&name, not_made.remove(&*name)),
        },
        Asked::Id(id) => match image.topic_by_id(id) {
            Some(topic) if checks.topic(Describe, &topic.name).is_err() => {
                refused(None, id, denied)
            }
            Some(topic) => describe(topic),
            None => refused(None, id, ResponseError::UnknownTopicId.code()),
        },
        Asked::Neither(topic) => {
            let name = topic.name.map_or_else(StrBytes::default, |name| name.0);
            refused(
                Some(name),
                topic.topic_id,
                ResponseError::InvalidRequest.code(),
            )
        }
    };
    let topics = match asked {
        Some(asked) => asked.into_iter().map(answer).collect(),
        None => {
            let listed = image
                .topics()
                .filter(|topic| checks.lists(ResourceType::Topic, &topic.name));
            listed.map(|topic| describe(topic)).collect()
        }
    };
    let cluster = Cluster {
        id: brokers::cluster_id(&image),
        controller: brokers::controller_id(services, &image),
        brokers: listed_brokers(&image, &context.peer.listener, services.metadata.node_id()),
    };
    response(
        cluster,
        topics,
        request.include_cluster_authorized_operations,
    )
}

fn pins(image: &Image, topic: &Topic) -> Vec<u8> {
    let partitions = (0i32..).zip(&topic.partitions);
    let pinned = partitions.filter(|(_, partition)| image.is_pinned(partition));
    pinned.flat_map(|(index, _)| index.to_be_bytes()).collect()
}

/// The unfenced brokers, or this one when all are fenced, as they are while a whole cluster stops. On an empty list,
/// librdkafka 2.10 and later forget every broker and never bootstrap again.
fn listed_brokers(image: &Image, listener: &str, own: NodeId) -> Vec<Endpoint> {
    let unfenced = brokers::endpoints(image, listener, false);
    if !unfenced.is_empty() {
        return unfenced;
    }
    let mut all = brokers::endpoints(image, listener, true);
    all.retain(|broker| broker.id == own);
    all
}

/// Waits briefly while this broker takes or gives up the leadership of a partition of a requested topic. Kafka never
/// reports a partition without a leader during a planned change, and librdkafka's offset queries fail if one is.
pub(super) async fn wait_for_leader_changes(
    services: &Services,
    requested: impl Fn(&Image) -> Vec<&Arc<Topic>>,
) {
    let requested = || -> BTreeSet<GroupId> {
        let image = services.metadata.current();
        let topics = requested(&image).into_iter();
        let partitions = topics.flat_map(|topic| topic.partitions.iter());
        partitions.map(|partition| partition.group).collect()
    };
    let deadline = Instant::now() + Duration::from_millis(LEADER_CHANGE_WAIT_MS);
    services.topics.holds.wait(requested).await;
    let mut changing = services.topics.groups().all();
    changing.retain(|group| group.is_changing_leader());
    if changing.is_empty() {
        return;
    }
    let requested = requested();
    changing.retain(|group| requested.contains(&group.id));
    while !changing.is_empty() && Instant::now() < deadline {
        tokio::time::sleep(Duration::from_millis(LEADER_CHANGE_POLL_MS)).await;
        changing.retain(|group| group.is_changing_leader());
    }
}

/// The requested topics that exist.
fn existing<'i>(image: &'i Image, asked: Option<&[Asked]>) -> Vec<&'i Arc<Topic>> {
    match asked {
        None => image.topics().collect(),
        Some(asked) => asked.iter().filter_map(|one| find(image, one)).collect(),
    }
}

fn find<'i>(image: &'i Image, asked: &Asked) -> Option<&'i Arc<Topic>> {
    match asked {
        Asked::Name(name) => image.topic(name),
        Asked::Id(id) => image.topic_by_id(*id),
        Asked::Neither(_) => None,
    }
}

/// Whether the answer has many partitions.
fn is_large(image: &Image, asked: Option<&[Asked]>) -> bool {
    let partitions = |asked: &Asked| find(image, asked).map_or(0, |t| t.partitions.len());
    let parts = match asked {
        None => image.partition_count(),
        Some(asked) => asked.len() + asked.iter().map(partitions).sum::<usize>(),
    };
    parts > SMALL_ANSWER_PARTS
}

/// What every answer tells, whatever it was asked.
#[derive(Debug)]
struct Cluster {
    id: StrBytes,
    controller: BrokerId,
    brokers: Vec<Endpoint>,
}

fn response(
    cluster: Cluster,
    topics: Vec<MetadataResponseTopic>,
    with_operations: bool,
) -> MetadataResponse {
    MetadataResponse::default()
        .with_brokers(cluster.brokers.into_iter().map(broker).collect())
        .with_cluster_id(Some(cluster.id))
        .with_controller_id(cluster.controller)
        .with_topics(topics)
        .with_cluster_authorized_operations(if with_operations {
            brokers::CLUSTER_OPERATIONS
        } else {
            brokers::NOT_ASKED
        })
}

/// What is asked for, each once; `None` is all topics.
fn asked(version: i16, topics: Option<Vec<MetadataRequestTopic>>) -> Option<Vec<Asked>> {
    let topics = topics.filter(|topics| version > 0 || !topics.is_empty())?;
    let (mut names, mut ids) = (HashSet::new(), HashSet::new());
    let one = |topic: MetadataRequestTopic| match (topic.name, topic.topic_id) {
        (name, id) if version >= 12 && !id.is_nil() => {
            drop(name);
            ids.insert(id).then_some(Asked::Id(id))
        }
        (Some(name), id) if id.is_nil() => {
            names.insert(name.0.clone()).then_some(Asked::Name(name.0))
        }
        (None, id) if version >= 12 => ids.insert(id).then_some(Asked::Id(id)),
        (name, topic_id) => Some(Asked::Neither(
            MetadataRequestTopic::default()
                .with_name(name)
                .with_topic_id(topic_id),
        )),
    };
    Some(topics.into_iter().filter_map(one).collect())
}

/// Makes the topics that are asked for by name and aren't there, if the server and the principal may, and waits for
/// them. Answers why some could not be made.
async fn create_missing(
    services: &Services,
    context: &RequestContext,
    checks: &Checks<'_>,
    asked: &[Asked],
) -> HashMap<String, Refusal> {
    let config = services.metadata.config();
    if !config.topic_creation.auto_create {
        return HashMap::new();
    }
    let image = services.metadata.current();
    let (mut topics, mut not_made) = (Vec::new(), HashMap::new());
    for asked in asked {
        if let Asked::Name(name) = asked
            && image.topic(name).is_none()
            && name.as_str() != AUDIT_TOPIC
            && checks.lists(ResourceType::Topic, name)
        {
            match checks.create_topic(name) {
                Ok(()) => topics.push(name.to_string()),
                Err(refusal) => drop(not_made.insert(name.to_string(), refusal)),
            }
        }
    }
    if topics.is_empty() {
        return not_made;
    }
    let count = topics.len();
    let mut changes = Changes::new(services, context);
    changes.auto_create(&topics).await;
    let reply = match services.controllers.create_topics(topics).await {
        Ok(reply) => reply,
        Err(error) => {
            tracing::warn!(%error, topics = count, "failed to auto-create topics");
            return not_made;
        }
    };
    let mut made = Vec::new();
    let mut first_made = None;
    let image = services.metadata.current();
    for (name, error) in reply {
        match (error, image.topic(&name)) {
            (None, Some(topic)) => {
                made.push((topic.id, topic.partitions.len()));
                first_made.get_or_insert(name);
            }
            // It is gone again.
            (None, None) => {}
            (Some((code, why)), _) => {
                let message = Some(why);
                not_made.insert(name, Refusal { code, message });
            }
        }
    }
    let errors = not_made.iter();
    let errors = Vec::from_iter(errors.map(|(name, refusal)| (name.clone(), refusal.code)));
    changes.auto_created(errors).await;
    if let Some(first) = first_made {
        tracing::info!(topics = made.len(), %first, "auto-created topics");
    }
    let wait = Duration::from_millis(TOPIC_CREATION_WAIT_MS);
    brokers::wait_until_served(services, made, Instant::now() + wait).await;
    not_made
}

fn unknown(name: &StrBytes, not_made: Option<Refusal>) -> MetadataResponseTopic {
    let code = not_made.map_or_else(|| unknown_topic(name).code(), |refusal| refusal.code);
    refused(Some(name.clone()), Uuid::nil(), code)
}

fn refused(name: Option<StrBytes>, id: Uuid, error_code: i16) -> MetadataResponseTopic {
    let is_internal = name.as_ref().is_some_and(|name| is_internal_topic(name));
    MetadataResponseTopic::default()
        .with_error_code(error_code)
        .with_name(name.map(TopicName))
        .with_topic_id(id)
        .with_is_internal(is_internal)
}

fn described(
    topic: &Topic,
    partitions: Vec<(i32, Placement)>,
    with_operations: bool,
) -> MetadataResponseTopic {
    let partition = |(index, placement): (i32, Placement)| {
        MetadataResponsePartition::default()
            .with_error_code(placement.error_code)
            .with_partition_index(index)
            .with_leader_id(placement.leader)
            .with_leader_epoch(placement.leader_epoch)
            .with_replica_nodes(placement.replicas)
            .with_isr_nodes(placement.in_sync)
            .with_offline_replicas(placement.offline)
    };
    MetadataResponseTopic::default()
        .with_error_code(NONE)
        .with_name(Some(TopicName(StrBytes::from_string(
            topic.name.to_string(),
        ))))
        .with_topic_id(topic.id)
        .with_is_internal(is_internal_topic(&topic.name))
        .with_partitions(partitions.into_iter().map(partition).collect())
        .with_topic_authorized_operations(if with_operations {
            brokers::TOPIC_OPERATIONS
        } else {
            brokers::NOT_ASKED
        })
}

fn broker(endpoint: Endpoint) -> MetadataResponseBroker {
    MetadataResponseBroker::default()
        .with_node_id(endpoint.id)
        .with_host(endpoint.host)
        .with_port(endpoint.port)
        .with_rack(endpoint.rack)
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::option;
    use proptest::prelude::*;

    use super::super::responses::{
        endpoint, id, int16, int32, list, placement, refusal, str_bytes, text,
    };
    use super::*;

    fn told_topic(version: i16) -> impl Strategy<Value = MetadataResponseTopic> {
        let partitions = list((int32(), placement()));
        let found = (text(), id(), partitions, any::<bool>());
        let found = found.prop_map(move |(name, id, partitions, operations)| {
            let topic = Topic {
                name: name.into(),
                id,
                partitions: vec![],
            };
            // Requests before v8 cannot ask for operations.
            described(&topic, partitions, operations && version >= 8)
        });
        let unknown = (str_bytes(), option::of(refusal()));
        let unknown = unknown.prop_map(|(name, not_made)| super::unknown(&name, not_made));
        // Requests before v12 cannot ask by id alone.
        let nameless = (option::of(str_bytes()), id(), int16());
        let nameless = nameless.prop_map(move |(name, id, code)| {
            let name = name.or_else(|| (version < 12).then(StrBytes::default));
            refused(name, id, code)
        });
        prop_oneof![3 => found, 1 => unknown, 1 => nameless]
    }

    pub(in crate::kafka::api) fn responses(version: i16) -> BoxedStrategy<MetadataResponse> {
        let cluster = (str_bytes(), int32(), list(endpoint()));
        let cluster = cluster.prop_map(|(id, controller, brokers)| Cluster {
            id,
            controller: BrokerId(controller),
            brokers,
        });
        // Only requests of v8 to v10 ask for operations on the cluster.
        let operations = any::<bool>().prop_map(move |asked| asked && (8..=10).contains(&version));
        (cluster, list(told_topic(version)), operations)
            .prop_map(|(cluster, topics, operations)| response(cluster, topics, operations))
            .boxed()
    }

    pub(in crate::kafka::api) fn as_of(
        version: i16,
        mut response: MetadataResponse,
    ) -> MetadataResponse {
        if version < 2 {
            response.cluster_id = None;
        }
        if version < 1 {
            response.controller_id = MetadataResponse::default().controller_id;
            response
                .brokers
                .iter_mut()
                .for_each(|broker| broker.rack = None);
        }
        for topic in &mut response.topics {
            assert!(topic.name.is_some() || version >= 12, "null only from v12");
            if version < 10 {
                topic.topic_id = Uuid::nil();
            }
            if version < 1 {
                topic.is_internal = false;
            }
            for partition in &mut topic.partitions {
                if version < 7 {
                    partition.leader_epoch = -1;
                }
                if version < 5 {
                    partition.offline_replicas = Vec::new();
                }
            }
        }
        response
    }

    fn topic(name: Option<&'static str>, id: u128) -> MetadataRequestTopic {
        let name = name.map(|name| TopicName(StrBytes::from_static_str(name)));
        MetadataRequestTopic::default()
            .with_name(name)
            .with_topic_id(Uuid::from_u128(id))
    }

    fn name(name: &'static str) -> Asked {
        Asked::Name(StrBytes::from_static_str(name))
    }

    #[test]
    fn the_broker_list_is_never_empty() {
        let listed = |registered: &[(NodeId, bool)]| -> Vec<NodeId> {
            let listed = listed_brokers(&brokers::tests::image(registered), "PLAINTEXT", 2);
            listed.iter().map(|broker| broker.id.0).collect()
        };
        assert_eq!(listed(&[(1, false), (2, true), (3, false)]), [1, 3]);
        assert_eq!(listed(&[(1, true), (2, true), (3, true)]), [2]);
    }

    #[test]
    fn all_or_none() {
        assert_eq!(asked(0, Some(vec![])), None);
        assert_eq!(asked(1, Some(vec![])), Some(vec![]));
        for version in 1..=13 {
            assert_eq!(asked(version, None), None);
        }
    }

    #[test]
    fn each_topic_once() {
        let topics = || {
            Some(vec![
                topic(Some("a"), 0),
                topic(Some("b"), 0),
                topic(Some("a"), 0),
            ])
        };
        for version in 0..=13 {
            assert_eq!(asked(version, topics()), Some(vec![name("a"), name("b")]));
        }
        let ids = Some(vec![topic(None, 1), topic(Some("a"), 2), topic(None, 1)]);
        let expected = [1, 2].map(|id| Asked::Id(Uuid::from_u128(id)));
        assert_eq!(asked(12, ids), Some(expected.to_vec()));
    }

    #[test]
    fn ids_alone_only_from_version_12() {
        for (version, asked_topic) in [
            (10, topic(None, 1)),
            (11, topic(None, 0)),
            (11, topic(Some("a"), 1)),
        ] {
            let neither = Asked::Neither(asked_topic.clone());
            assert_eq!(asked(version, Some(vec![asked_topic])), Some(vec![neither]));
        }
    }
}
