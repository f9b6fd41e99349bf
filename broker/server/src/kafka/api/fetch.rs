//! Fetch v4 to v18 (KIP-74, KIP-98, KIP-227, KIP-320, KIP-392, KIP-516, KIP-951). Hot path.
//!
//! A fetch takes its partitions from the request or from its session (`fetch_sessions.rs`), waits until they have
//! enough data (`fetch/wait.rs`), and reads them (`fetch/read.rs`). The response to an incremental fetch omits the
//! partitions that have not changed.
//!
//! With `replica.selector.class` set to Kafka's RackAwareReplicaSelector, a consumer in another rack than the
//! leader is sent to an in-sync replica in its own, which serves what it has seen committed (KIP-392).

pub(super) mod committed;
pub(super) mod read;
#[cfg(test)]
pub(super) mod tests;
mod wait;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::FetchRequest;
use ottla_node::partitions::topics::{Replica, ServedTopic};
use ottla_proto::ids::NodeId;
use ottla_wire::fetch;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use super::authorization::Permit;
use super::errors::Refusal;
use super::fetch_leader::{LeaderHint, leader_hint};
use super::fetch_role::Roles;
use super::fetch_sessions::{FetchSet, TopicKey};
use super::throttle::{self, FetchQuota};
use super::{Malformed, Reply, RequestContext};
use crate::kafka::services::Services;
use read::Answer;
use wait::Measured;

/// The first version with the endpoints that a leader hint needs.
const HINTS_SINCE: i16 = 16;

/// A topic that exists and that the client may read.
type Readable = Result<Arc<ServedTopic>, Refusal>;

/// A fetch whose topics have been looked up.
struct Fetch<'a> {
    services: &'a Services,
    set: &'a FetchSet,
    /// In the order of the topics in `set`.
    topics: &'a [Readable],
    /// The consumer's rack, if consumers may fetch from followers.
    rack: Option<&'a str>,
    read_committed: bool,
    max_bytes: usize,
    deadline: Instant,
    measured: &'a Measured,
}

impl<'a> Fetch<'a> {
    fn roles(&self) -> Roles<'a> {
        Roles::new(self.services, self.rack)
    }

    fn replica(&self, topic: usize, index: i32) -> Result<&'a Replica, Refusal> {
        let topic = self.topics[topic].as_ref().map_err(Refusal::clone)?;
        Ok(topic.replica(index)?)
    }
}

pub(super) async fn handle(
    services: Arc<Services>,
    context: RequestContext,
    mut request: FetchRequest,
    permit: Permit,
) -> Result<Reply, Malformed> {
    let (version, now) = (context.version, Instant::now());
    let (sessions, principal) = (&services.fetch_sessions, &context.peer.principal);
    let mut session = match sessions.begin(&mut request, version, principal, now) {
        Ok(session) => session,
        Err(error) => {
            context.api.counts.outcome(error.code());
            let response = fetch::FetchResponse {
                error_code: error.code(),
                throttle_time_ms: throttle::time_ms(&services, &context, 0),
                ..Default::default()
            };
            return Ok(reply(&context, response, None));
        }
    };
    let config = services.metadata.config();
    let mut topics = look_up(&services, &context, &permit, &session.set);
    let max_bytes = (request.max_bytes.max(0) as usize).min(config.fetch.max_bytes as usize);
    let unresolved = Fetch {
        services: &services,
        set: &session.set,
        topics: &[],
        measured: &Measured::new(),
        rack: Some(&*request.rack_id)
            .filter(|rack| config.replication.nearest_replica && !rack.is_empty()),
        read_committed: request.isolation_level != 0,
        max_bytes,
        deadline: now + Duration::from_millis(request.max_wait_ms.max(0) as u64),
    };
    let quota = FetchQuota::of(&services, &context);
    let min_bytes = quota.limit((request.min_bytes.max(0) as usize).min(max_bytes));
    let mut gone = context.peer.gone.clone();
    let mut measured = Measured::new();
    let (mut answers, memory) = loop {
        let fetch = Fetch {
            topics: &topics,
            measured: &measured,
            ..unresolved
        };
        let (has_waited, is_abandoned) = tokio::select! {
            biased;
            has_waited = fetch.wait_for_bytes(min_bytes, now) => (has_waited, false),
            _ = gone.wait_for(|gone| *gone) => (true, true),
            () = session.lease.revoked() => (true, true),
        };
        if let Some(throttle_time_ms) = quota.throttled_ms() {
            let response = fetch::FetchResponse {
                session_id: sessions.finish_throttled(session, Instant::now()),
                throttle_time_ms,
                ..Default::default()
            };
            return Ok(reply(&context, response, None));
        }
        // A permission may have been revoked during the wait.
        if has_waited && !context.access(&services).is_open() {
            topics = look_up(&services, &context, &permit, &session.set);
        }
        let fetch = Fetch {
            topics: &topics,
            ..unresolved
        };
        let (answers, memory) = fetch
            .read(quota.limit(max_bytes), request.max_bytes < 0)
            .await;
        // Only a read tells the size of uncached records. If they were too few, the fetch waits once more.
        let may_wait = memory.is_some() && measured.is_empty() && !is_abandoned;
        match may_wait
            .then(|| fetch.too_few(&answers, min_bytes))
            .flatten()
        {
            Some(found) => measured = found,
            None => break (answers, memory),
        }
    };
    answers.retain(|answer| session.record(answer.at, &answer.partition));
    // Each topic appears once in the response.
    answers.sort_unstable_by_key(|answer| answer.at);
    count(&services, &context, &topics, &answers);
    let leaders = match version {
        HINTS_SINCE.. => add_hints(&services, &context, &topics, &mut answers),
        _ => BTreeMap::new(),
    };
    let keys = topic_keys(&session.set, &answers);
    let response = fetch::FetchResponse {
        session_id: sessions.finish(session, Instant::now()),
        topics: by_topic(version, &keys, answers),
        node_endpoints: leaders.values().map(endpoint).collect(),
        ..Default::default()
    };
    Ok(quota.charge(reply(&context, response, memory)))
}

/// Authorizes every topic, including those that only the session names. A client without permission cannot tell whether
/// a name exists. As in Kafka, it can tell whether an id does.
fn look_up(
    services: &Services,
    context: &RequestContext,
    permit: &Permit,
    set: &FetchSet,
) -> Vec<Readable> {
    let allowed = permit.request(services, context);
    let topic = |key: &TopicKey| -> Readable {
        allowed.clone()?;
        match key {
            TopicKey::Name(name) => {
                permit.topic(services, context, name)?;
                Ok(services.topics.by_name(name)?)
            }
            TopicKey::Id(id) => {
                let served = services.topics.by_id(*id)?;
                permit.topic(services, context, &served.topic.name)?;
                Ok(served)
            }
        }
    };
    set.topics().map(topic).collect()
}

/// Names the leader of each partition that the client requested from the wrong broker. Returns those leaders.
fn add_hints(
    services: &Services,
    context: &RequestContext,
    topics: &[Readable],
    answers: &mut [Answer],
) -> BTreeMap<NodeId, LeaderHint> {
    use ResponseError::{FencedLeaderEpoch, NotLeaderOrFollower};
    let mut leaders = BTreeMap::new();
    for answer in answers {
        let partition = &mut answer.partition;
        if [NotLeaderOrFollower.code(), FencedLeaderEpoch.code()].contains(&partition.error_code)
            && let Ok(served) = &topics[answer.at.topic]
            && let Some(hint) = leader_hint(
                services,
                &context.peer.listener,
                &served.topic,
                partition.index,
            )
            && hint.leader_epoch >= answer.wanted.leader_epoch
        {
            partition.current_leader = Some(fetch::LeaderIdAndEpoch {
                leader_id: hint.leader_id,
                leader_epoch: hint.leader_epoch,
            });
            leaders.insert(hint.leader_id, hint);
        }
    }
    leaders
}

fn endpoint(leader: &LeaderHint) -> fetch::NodeEndpoint<'_> {
    fetch::NodeEndpoint {
        node_id: leader.leader_id,
        host: &leader.host,
        port: leader.port,
        rack: leader.rack.as_deref(),
    }
}

/// The topics of `answers`, which are sorted, each with its number of answers.
fn topic_keys(set: &FetchSet, answers: &[Answer]) -> Vec<(TopicKey, usize)> {
    let topics = answers.chunk_by(|a, b| a.at.topic == b.at.topic);
    let key = |answers: &[Answer]| (set.topic(answers[0].at).clone(), answers.len());
    topics.map(key).collect()
}

fn by_topic(
    version: i16,
    keys: &[(TopicKey, usize)],
    answers: Vec<Answer>,
) -> Vec<fetch::Topic<'_>> {
    let mut partitions = answers.into_iter().map(|answer| fetch::Partition {
        error_code: known_error(version, answer.partition.error_code),
        ..answer.partition
    });
    let mut topics = Vec::with_capacity(keys.len());
    for (key, count) in keys {
        let (name, id) = match key {
            TopicKey::Name(name) => (&**name, Default::default()),
            TopicKey::Id(id) => ("", *id),
        };
        topics.push(fetch::Topic {
            name,
            id,
            partitions: partitions.by_ref().take(*count).collect(),
        });
    }
    topics
}

/// KAFKA_STORAGE_ERROR came with v6 (KIP-112). Older clients fail on an unknown code instead of finding the new leader.
fn known_error(version: i16, code: i16) -> i16 {
    match version < 6 && code == ResponseError::KafkaStorageError.code() {
        true => ResponseError::NotLeaderOrFollower.code(),
        false => code,
    }
}

fn reply(
    context: &RequestContext,
    response: fetch::FetchResponse,
    permit: Option<OwnedSemaphorePermit>,
) -> Reply {
    let encoded = fetch::encode(response, context.version, context.correlation_id);
    Reply::segments(encoded.segments, permit)
}

fn count(services: &Services, context: &RequestContext, topics: &[Readable], answers: &[Answer]) {
    for answer in answers {
        context.api.counts.outcome(answer.partition.error_code);
        let bytes = read::size(&answer.partition.records);
        let Ok(served) = &topics[answer.at.topic] else {
            continue;
        };
        let (health, peer, sent) = (&services.health, &context.peer, &answer.partition);
        let (partition, offset) = ((served.topic.id, sent.index), answer.wanted.offset);
        let client_id = context.client_id.as_deref().unwrap_or_default();
        if bytes > 0 {
            served.counts.add_out(bytes);
            services.topics.counts.add_out(bytes);
            let offsets = offset..sent.high_watermark;
            health
                .starts
                .note_fetch(&peer.fetched, client_id, peer.address, partition, offsets);
        } else if (0..sent.log_start_offset).contains(&offset) {
            health.note_miss(
                client_id,
                peer.address,
                partition,
                offset..sent.log_start_offset,
            );
        }
    }
}
