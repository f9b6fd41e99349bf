//! Applies `controller_mutation_rate` around the handlers that create and delete partitions (KIP-599).
//!
//! A topic is charged before the controller decides, so that concurrent requests cannot exceed the quota together, and
//! refunded if the controller rejects it.

use std::collections::BTreeMap;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use kafka_protocol::messages::create_topics_response::CreatableTopicResult;
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::messages::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreateTopicsRequest, CreateTopicsResponse,
    DeleteTopicsRequest, DeleteTopicsResponse, TopicName,
};
use kafka_protocol::protocol::StrBytes;
use ottla_node::security::quotas::Client;
use ottla_proto::limits::PARTITIONS_PER_TOPIC;
use uuid::Uuid;

use crate::kafka::api::errors::NONE;
use crate::kafka::api::{self, RequestContext};
use crate::kafka::services::Services;

const EXCEEDED: ResponseError = ResponseError::ThrottlingQuotaExceeded;
const MESSAGE: Option<StrBytes> = Some(StrBytes::from_static_str(
    "The request exceeds the client's controller_mutation_rate quota.",
));

/// The topics of one request.
struct Mutations<'a> {
    client: Client<'a>,
    can_refuse: bool,
    /// The partitions charged for each admitted topic.
    charged: BTreeMap<String, usize>,
    has_refused: bool,
}

impl<'a> Mutations<'a> {
    /// `refuses_since` is the API's first version with THROTTLING_QUOTA_EXCEEDED.
    fn of(services: &'a Services, context: &'a RequestContext, refuses_since: i16) -> Option<Self> {
        Some(Mutations {
            client: super::client(services, context)?,
            can_refuse: context.version >= refuses_since,
            charged: BTreeMap::new(),
            has_refused: false,
        })
    }

    /// What the controller will reject anyway is admitted, so that the client learns the real cause.
    fn admit(&mut self, topic: &str, partitions: usize) -> bool {
        if !(1..=PARTITIONS_PER_TOPIC).contains(&partitions) || self.charged.contains_key(topic) {
            return true;
        }
        let is_admitted = self.client.admit_mutation(partitions, self.can_refuse);
        match is_admitted {
            true => drop(self.charged.insert(topic.to_owned(), partitions)),
            false => self.has_refused = true,
        }
        is_admitted
    }

    /// Takes the name and error code of each result. Returns the throttle time.
    fn settle<'r>(mut self, results: impl Iterator<Item = (&'r str, i16)>) -> i32 {
        for (topic, code) in results {
            // A request that timed out still takes effect.
            if ![NONE, ResponseError::RequestTimedOut.code()].contains(&code)
                && let Some(partitions) = self.charged.remove(topic)
            {
                self.client.refund_mutation(partitions);
            }
        }
        match self.has_refused || !(self.can_refuse || self.charged.is_empty()) {
            true => self.client.throttle_mutations(),
            false => 0,
        }
    }
}

pub(in crate::kafka::api) async fn create_topics(
    services: &Services,
    context: &RequestContext,
    mut request: CreateTopicsRequest,
) -> CreateTopicsResponse {
    let mutations = Mutations::of(services, context, 6).filter(|_| !request.validate_only);
    let Some(mut mutations) = mutations else {
        return api::create_topics::apply(services, context, request).await;
    };
    let image = services.metadata.current();
    let default = services.metadata.config().topic_creation.num_partitions;
    let refused = request.topics.extract_if(.., |topic| {
        let partitions = match topic.num_partitions {
            _ if image.topic(&topic.name).is_some() => 0,
            _ if !topic.assignments.is_empty() => topic.assignments.len(),
            -1 => default as usize,
            count => count.max(0) as usize,
        };
        !mutations.admit(&topic.name, partitions)
    });
    let refused = Vec::from_iter(refused.map(|topic| {
        CreatableTopicResult::default()
            .with_name(topic.name)
            .with_error_code(EXCEEDED.code())
            .with_error_message(MESSAGE)
    }));
    let mut response = api::create_topics::apply(services, context, request).await;
    let results = response.topics.iter();
    response.throttle_time_ms =
        mutations.settle(results.map(|result| (result.name.as_str(), result.error_code)));
    response.topics.extend(refused);
    response
}

pub(in crate::kafka::api) async fn create_partitions(
    services: &Services,
    context: &RequestContext,
    mut request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    let mutations = Mutations::of(services, context, 3).filter(|_| !request.validate_only);
    let Some(mut mutations) = mutations else {
        return api::create_partitions::apply(services, context, request).await;
    };
    let image = services.metadata.current();
    let refused = request.topics.extract_if(.., |topic| {
        let (wanted, known) = (topic.count.max(0) as usize, image.topic(&topic.name));
        let added = known.map_or(0, |known| wanted.saturating_sub(known.partitions.len()));
        !mutations.admit(&topic.name, added)
    });
    let refused = Vec::from_iter(refused.map(|topic| {
        CreatePartitionsTopicResult::default()
            .with_name(topic.name)
            .with_error_code(EXCEEDED.code())
            .with_error_message(MESSAGE)
    }));
    let mut response = api::create_partitions::apply(services, context, request).await;
    let results = response.results.iter();
    response.throttle_time_ms =
        mutations.settle(results.map(|result| (result.name.as_str(), result.error_code)));
    response.results.extend(refused);
    response
}

pub(in crate::kafka::api) async fn delete_topics(
    services: &Services,
    context: &RequestContext,
    mut request: DeleteTopicsRequest,
) -> DeleteTopicsResponse {
    let Some(mut mutations) = Mutations::of(services, context, 5) else {
        return api::delete_topics::apply(services, context, request).await;
    };
    let image = services.metadata.current();
    let find = |name: Option<&TopicName>, id: Uuid| match name {
        Some(name) => image.topic(name),
        None => image.topic_by_id(id),
    };
    let mut refused = Vec::new();
    let mut admit = |name: Option<&TopicName>, id: Uuid| {
        let topic = find(name, id);
        let is_admitted = topic.is_none_or(|t| mutations.admit(&t.name, t.partitions.len()));
        if !is_admitted {
            let result = DeletableTopicResult::default()
                .with_name(name.cloned())
                .with_topic_id(id)
                .with_error_code(EXCEEDED.code())
                .with_error_message(MESSAGE);
            refused.push(result);
        }
        is_admitted
    };
    let DeleteTopicsRequest {
        topics,
        topic_names,
        ..
    } = &mut request;
    topics.retain(|topic| admit(topic.name.as_ref(), topic.topic_id));
    topic_names.retain(|name| admit(Some(name), Uuid::nil()));
    let mut response = api::delete_topics::apply(services, context, request).await;
    response.throttle_time_ms = mutations.settle(response.responses.iter().filter_map(|result| {
        let topic = find(result.name.as_ref(), result.topic_id)?;
        Some((&*topic.name, result.error_code))
    }));
    response.responses.extend(refused);
    response
}
