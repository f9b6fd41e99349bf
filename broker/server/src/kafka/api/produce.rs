//! Produce v3 to v13 (KIP-98, KIP-467, KIP-516, KIP-890, KIP-951). Versions 0 to 2 are listed but refused. Hot path.
//! acks=1 is as strong as acks=all: every answer follows a sync to disk on a majority.

mod response;
mod transaction;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::produce_response::TopicProduceResponse;
use kafka_protocol::messages::{ProduceRequest, ProduceResponse};
use kafka_protocol::protocol::StrBytes;
use ottla_node::base::counters::TopicCounts;
use ottla_node::partitions::inspection::{Accepted, ReadError};
use ottla_node::partitions::topics::{ServedTopic, Topics, Unavailable};
use ottla_node::partitions::transactions::guard_append;
use ottla_proto::ids::GroupId;
use ottla_proto::limits::{BATCH_OVERHEAD_BYTES, PRODUCE_WAIT_MS_MIN, RECORD_ERRORS_PER_RESPONSE};
use ottla_proto::metadata::{AUDIT_TOPIC, OTTLA_VERSION, is_internal_topic};
use ottla_raft::{AppendError, Command, Group, Outcome, Partition, Ticket};
use ottla_wire::batch::{RecordFault, Rejection};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout_at};
use uuid::Uuid;

use super::authorization::Permit;
use super::brokers;
use super::errors::{NONE, Refusal, offset_of, stream_is_busy};
use super::fetch_leader::leader_hint;
use super::first_batches::Way;
use super::{Malformed, Pending, Reply, RequestContext, throttle};
use crate::kafka::services::Services;
#[cfg(test)]
pub(super) use response::tests;
use response::{add_leader_hints, appended, record_error, refused};
use transaction::Verdict;

/// What a client asks for that wants all in-sync replicas to have its records.
const ACKS_ALL: i16 = -1;

/// The one client id that may write to internal topics, as in Kafka. Only brokers write the audit log.
const ADMIN_CLIENT: &str = "__admin_client";

/// The first version whose producers know zstd (KIP-110).
const FIRST_WITH_ZSTD: i16 = 7;

/// The first version whose responses name invalid records (KIP-467).
const FIRST_WITH_RECORD_ERRORS: i16 = 8;

/// Identifies a share: its round of [`Shares::place`], and its group.
type ShareKey = (usize, GroupId);

/// Where an answer for one partition comes from.
enum Answer {
    /// With the records that are at fault, if any.
    Refused(Refusal, Vec<(i32, RecordFault)>),
    /// The `position`th outcome of the ticket of `share`.
    Appended {
        share: ShareKey,
        position: usize,
        partition: Arc<Partition>,
        counts: Arc<TopicCounts>,
        bytes: usize,
        records: i32,
        log_append_time_ms: i64,
        /// More replicas than a majority have to have it.
        asks_for_more: bool,
    },
}

/// Commands of one request for one group.
struct Share {
    group: Arc<Group>,
    /// In which all of them are to be written.
    epoch: i32,
    commands: Vec<Command>,
    bytes: usize,
    /// Replicas that have to have them, where that is more than a majority; else 0.
    copies: usize,
}

impl Share {
    /// Copies the records out of a frame of which much else would be kept with them.
    fn copy(&mut self) {
        for command in &mut self.commands {
            if let Command::Append { body, .. } = command {
                *body = Bytes::copy_from_slice(body);
            }
        }
    }

    /// What it holds in memory while it waits: its records and what stands around them.
    fn held_bytes(&self) -> usize {
        self.bytes + self.commands.len() * BATCH_OVERHEAD_BYTES
    }
}

/// The commands of one request, by group.
#[derive(Default)]
struct Shares {
    frame_bytes: usize,
    open: HashMap<GroupId, Share>,
    placed: Vec<Placed>,
    /// Calls of `place` so far. A request needs more than one only if it exhausts the recompression quota.
    round: usize,
    /// The quota that the recompressed batches in `open` hold.
    quota: Vec<OwnedSemaphorePermit>,
    /// Invalid records that the response names.
    record_errors: usize,
}

impl Shares {
    /// Waits for room in the append queue, and takes each open share's place in its group's order.
    async fn place(&mut self, topics: &Topics) {
        let accepted_bytes: usize = self.open.values().map(|share| share.bytes).sum();
        let keeps_much_else = accepted_bytes < self.frame_bytes - self.frame_bytes / 8;
        for (id, mut share) in std::mem::take(&mut self.open) {
            if keeps_much_else {
                share.copy();
            }
            let permit = topics.groups().reserve(share.held_bytes()).await;
            let (group, copies) = (share.group, share.copies);
            let ticket =
                group.append_in_epoch(share.epoch, share.commands, share.bytes, Some(permit));
            self.placed.push(Placed {
                key: (self.round, id),
                group,
                ticket,
                copies,
            });
        }
        self.round += 1;
        self.quota.clear();
    }

    /// Gives a batch the topic's codec, if it needs that. The result can be far larger than the request, so it takes
    /// quota; a request releases what it holds before it waits for more.
    async fn recompress(
        &mut self,
        services: &Services,
        topic: &ServedTopic,
        accepted: &mut Accepted,
    ) -> Result<(), Refusal> {
        let Some(target) = accepted.recompression(topic.compression) else {
            return Ok(());
        };
        let inspector = &services.topics.inspector;
        let largest_request = services.request_room.largest_bytes(true);
        let max_bytes = largest_request.min(topic.config.max_message_bytes as usize);
        let quota = match inspector.try_quota(accepted, max_bytes) {
            Some(quota) => quota,
            None => {
                self.place(&services.topics).await;
                inspector.quota(accepted, max_bytes).await
            }
        };
        if let Err(error) = inspector.recompress(accepted, target, max_bytes).await {
            let codec = target.codec.name();
            let message =
                format!("after recompression to {codec} (the topic's compression.type): {error}");
            return Err(Refusal {
                message: Some(message),
                ..error.into()
            });
        }
        self.quota.push(quota);
        Ok(())
    }

    fn reject(&mut self, Rejection { error, records }: Rejection) -> Answer {
        self.record_errors += records.listed.len();
        let message = match (records.count, records.listed.len()) {
            (0, _) => error.to_string(),
            (count, listed) if listed == count || listed == 0 => {
                format!("{error} ({count} invalid record(s))")
            }
            (count, listed) => {
                format!("{error} ({count} invalid records; the first {listed} are listed)")
            }
        };
        let refusal = Refusal {
            message: Some(message),
            ..error.into()
        };
        Answer::Refused(refusal, records.listed)
    }
}

/// A request whose place in the log is taken.
struct Staged {
    topics: Vec<(TopicProduceResponse, Vec<(i32, Answer)>)>,
    tickets: Vec<Placed>,
    /// Of the request, if it has one.
    deadline: Option<Instant>,
    max_lag: Duration,
}

/// A share that has its place in the log.
struct Placed {
    key: ShareKey,
    group: Arc<Group>,
    ticket: Ticket,
    copies: usize,
}

/// What became of a share.
struct Outcomes {
    list: Vec<Outcome>,
    /// Whether as many replicas have it as were asked for.
    has_copies: bool,
}

/// The first stage: validates, waits for room, and takes the place in each group's order.
pub(super) async fn start(
    services: &Arc<Services>,
    context: RequestContext,
    request: ProduceRequest,
    frame_bytes: usize,
    permit: Permit,
) -> Pending {
    // In the first stage, so that the connection is muted before its next request is read.
    if let Some(client) = throttle::client(services, &context) {
        client.charge_produce(frame_bytes);
    }
    let acks = request.acks;
    // As in Kafka, the time-out is for acks=all, and is not meant for the leader's own disk.
    let timeout_ms = (request.timeout_ms.max(0) as u64).max(PRODUCE_WAIT_MS_MIN);
    let timeout = Duration::from_millis(timeout_ms);
    let deadline = (acks == ACKS_ALL).then(|| Instant::now() + timeout);
    // In the first stage, so that later requests of the connection cannot overtake this one.
    let mut verdicts = match acks {
        -1..=1 => transaction::verify(services, &context, &permit, &request).await,
        _ => Err(ResponseError::InvalidRequiredAcks.into()),
    };
    let mut shares = Shares {
        frame_bytes,
        ..Shares::default()
    };
    let mut topics = Vec::with_capacity(request.topic_data.len());
    // Batches of idempotent producers: their places in the response, and whether they were staged.
    let mut idempotent = Vec::new();
    for mut data in request.topic_data {
        let topic = writable_topic(services, &context, &permit, &data);
        let response = TopicProduceResponse::default()
            .with_name(StrBytes::from_string(data.name.to_string()).into())
            .with_topic_id(data.topic_id);
        let mut answers = Vec::with_capacity(data.partition_data.len());
        for partition in std::mem::take(&mut data.partition_data) {
            let index = partition.index;
            let way = context.peer.first_batches.way(&data, &partition);
            let answer = match &mut verdicts {
                // As in Kafka, a topic's own error takes precedence over invalid acks.
                Err(refusal) if refusal.code == ResponseError::InvalidRequiredAcks.code() => {
                    Err(topic.as_ref().err().unwrap_or(refusal).clone())
                }
                Err(refusal) => Err(refusal.clone()),
                Ok(verdicts) => {
                    let verdict = verdicts.remove(&(topics.len(), answers.len()));
                    let batch = Batch {
                        data: partition,
                        way,
                        verdict,
                    };
                    stage(services, &topic, batch, acks, &mut shares, &context).await
                }
            };
            let answer = answer.unwrap_or_else(|refusal| Answer::Refused(refusal, Vec::new()));
            if let Some(way) = way {
                // Now: the next request may come before this one is answered.
                let is_staged = matches!(answer, Answer::Appended { .. });
                if !is_staged {
                    context.peer.first_batches.answer(way);
                }
                idempotent.push((way, topics.len(), answers.len(), is_staged));
            }
            answers.push((index, answer));
        }
        topics.push((response, answers));
    }
    shares.place(&services.topics).await;
    // A response that lists records can be far larger than its request, so it counts against the memory quotas.
    let lists_records = shares.record_errors > 0;
    let staged = Staged {
        topics,
        tickets: shares.placed,
        deadline,
        max_lag: services.metadata.max_lag(),
    };
    let api = context.api;
    let services = services.clone();
    let answer = async move {
        let mut response = staged.finish(&services.topics.counts).await;
        for (way, topic, partition, is_staged) in idempotent {
            let answer = &mut response.responses[topic].partition_responses[partition];
            if is_staged {
                context.peer.first_batches.answer(way);
            }
            answer.error_code = context
                .peer
                .sequence_gaps
                .error_code(way, answer.error_code);
        }
        add_leader_hints(context.version, &mut response, |name, id, index| {
            let served = served_topic(&services, context.version, name, id).ok()?;
            leader_hint(&services, &context.peer.listener, &served.topic, index)
        });
        error_codes(&response).for_each(|code| context.api.counts.outcome(code));
        if let Some(client) = throttle::client(&services, &context) {
            match acks {
                0 => client.exempt_time(),
                _ => client.charge_time(),
            }
            response.throttle_time_ms = context.peer.throttle.time_ms();
        }
        match (acks, first_error(&response)) {
            (0, None) => Ok(Reply::none()),
            (0, Some(error_code)) => Err(Malformed::Unanswered(error_code)),
            _ => {
                let mut reply = Reply::encode(&context, &response)?;
                if lists_records {
                    reply.charge(&services.fetch_room, false).await?;
                }
                Ok(reply)
            }
        }
    };
    Pending {
        api,
        answer: Box::pin(answer),
        holds_frame: lists_records,
    }
}

/// A producer that asked for no answer learns of a failure by the end of its connection, and asks for
/// metadata again.
fn first_error(response: &ProduceResponse) -> Option<i16> {
    error_codes(response).find(|code| *code != NONE)
}

fn error_codes(response: &ProduceResponse) -> impl Iterator<Item = i16> {
    let topics = response.responses.iter();
    topics.flat_map(|t| t.partition_responses.iter().map(|p| p.error_code))
}

fn served_topic(
    services: &Services,
    version: i16,
    name: &str,
    id: Uuid,
) -> Result<Arc<ServedTopic>, Unavailable> {
    match version {
        13.. => services.topics.by_id(id),
        _ => services.topics.by_name(name),
    }
}

/// A client without permission cannot tell whether a name exists. As in Kafka, it can tell whether an id does.
fn writable_topic(
    services: &Services,
    context: &RequestContext,
    permit: &Permit,
    data: &TopicProduceData,
) -> Result<Arc<ServedTopic>, Refusal> {
    let topic = served_topic(services, context.version, &data.name, data.topic_id);
    match &topic {
        Ok(served) => permit.topic(services, context, &served.topic.name)?,
        Err(Unavailable::UnknownTopicId) => {}
        Err(_) => permit.topic(services, context, &data.name)?,
    }
    Ok(topic?)
}

/// One partition's part of a request.
struct Batch {
    data: PartitionProduceData,
    way: Option<Way>,
    /// Set if the batch is transactional.
    verdict: Option<Verdict>,
}

async fn stage(
    services: &Services,
    topic: &Result<Arc<ServedTopic>, Refusal>,
    Batch { data, way, verdict }: Batch,
    acks: i16,
    shares: &mut Shares,
    context: &RequestContext,
) -> Result<Answer, Refusal> {
    let (version, client_id) = (context.version, context.client_id.as_deref());
    let topic = topic.as_ref().map_err(Refusal::clone)?;
    let name = &*topic.topic.name;
    if is_internal_topic(name) && (client_id != Some(ADMIN_CLIENT) || name == AUDIT_TOPIC) {
        return Err(ResponseError::InvalidTopicException.into());
    }
    let replica = topic.replica(data.index)?;
    let (epoch, _) = replica.terms()?;
    let guard = match verdict.transpose()? {
        // The partition was moved or recreated during the verification.
        Some((id, _)) if id != replica.partition.id => return Err(Unavailable::NotLeader.into()),
        verified => verified.map(|(_, guard)| guard),
    };
    let is_known = match way.filter(|way| !way.is_first()) {
        Some(way) => {
            replica
                .group
                .knows_producer(&replica.partition, way.producer_id)
                .await?
        }
        None => false,
    };
    let epoch = shares
        .open
        .get(&replica.group.id)
        .map_or(epoch, |s| s.epoch);
    let first_batches = &context.peer.first_batches;
    // The producer's first batch may have been appended and answered during that read.
    let knows = |way: Way| is_known || replica.partition.knows_producer(way.producer_id);
    if !way.is_none_or(|way| first_batches.admit(way, epoch, || knows(way))) {
        return Err(ResponseError::NotLeaderOrFollower.into());
    }
    let enough = topic.config.min_insync_replicas;
    let copies = match acks == ACKS_ALL && enough > 1 {
        true => brokers::copies_beyond_majority(services, replica, enough)
            .ok_or(ResponseError::NotEnoughReplicas)?,
        false => 0,
    };
    let max_listed = match version >= FIRST_WITH_RECORD_ERRORS {
        true => RECORD_ERRORS_PER_RESPONSE - shares.record_errors,
        false => 0,
    };
    let validated = services.topics.inspector.validate(
        &topic.config,
        data.records.unwrap_or_default(),
        shares.frame_bytes,
        version >= FIRST_WITH_ZSTD,
        max_listed,
        services.topics.now_ms(),
    );
    let mut accepted = match validated.await {
        Ok(accepted) => accepted,
        Err(ReadError::Rejected(rejection)) => return Ok(shares.reject(rejection)),
        Err(ReadError::Busy) => return Err(stream_is_busy()),
    };
    shares.recompress(services, topic, &mut accepted).await?;
    let mut checked = accepted.into_command(replica.partition.id)?;
    if let Some(guard) = guard {
        guard_append(&mut checked.command, guard);
    }
    replica.group.admit(checked.bytes)?;
    let store_producers = admit_producer(services, &replica.group, &replica.partition, way)?;
    let new = || Share {
        group: replica.group.clone(),
        epoch,
        commands: Vec::new(),
        bytes: 0,
        copies: 0,
    };
    let share = shares.open.entry(replica.group.id).or_insert_with(new);
    share.commands.extend(store_producers);
    share.commands.push(checked.command);
    share.bytes += checked.bytes;
    share.copies = share.copies.max(copies);
    if let Some(way) = way.filter(Way::is_first) {
        first_batches.place(way, epoch);
    }
    Ok(Answer::Appended {
        share: (shares.round, replica.group.id),
        position: share.commands.len() - 1,
        partition: replica.partition.clone(),
        counts: topic.counts.clone(),
        bytes: checked.bytes,
        records: checked.records,
        log_append_time_ms: checked.log_append_time_ms,
        asks_for_more: copies > 0,
    })
}

/// From `ottla.version` 1 on, returns the command that lifts the limits on a partition's producers, if they still apply.
/// Being in the log, it takes effect at the same entry on every replica.
fn admit_producer(
    services: &Services,
    group: &Group,
    partition: &Partition,
    way: Option<Way>,
) -> Result<Option<Command>, AppendError> {
    let Some(way) = way.filter(|_| !partition.stores_producers()) else {
        return Ok(None);
    };
    match services.metadata.current().feature(OTTLA_VERSION) {
        ..=0 => group
            .admit_producer(partition, way.producer_id)
            .map(|()| None),
        _ => Ok(Some(Command::StoreProducers {
            partition: partition.id,
        })),
    }
}

impl Placed {
    async fn outcomes(self, max_lag: Duration) -> Result<Outcomes, AppendError> {
        let list = self.ticket.outcome().await?;
        let has_copies = match self.copies {
            0 => true,
            copies => self.group.wait_for_copies(copies, max_lag).await,
        };
        Ok(Outcomes { list, has_copies })
    }
}

impl Staged {
    /// The second stage: waits until the records are durable and visible, or the client's time is up.
    async fn finish(self, all: &TopicCounts) -> ProduceResponse {
        let mut outcomes = HashMap::with_capacity(self.tickets.len());
        for placed in self.tickets {
            let key = placed.key;
            let decided = placed.outcomes(self.max_lag);
            let outcome = match self.deadline {
                None => Ok(decided.await),
                Some(deadline) => timeout_at(deadline, decided).await,
            };
            let outcome = match outcome {
                Ok(Ok(outcomes)) => Ok(outcomes),
                Ok(Err(error)) => Err(Refusal::from(error)),
                Err(_) => Err(ResponseError::RequestTimedOut.into()),
            };
            outcomes.insert(key, outcome);
        }
        let answer = |index: i32, answer: Answer| match answer {
            Answer::Refused(refusal, records) => refused(index, &refusal)
                .with_record_errors(records.into_iter().map(record_error).collect()),
            Answer::Appended {
                share,
                position,
                partition,
                counts,
                bytes,
                records,
                log_append_time_ms,
                asks_for_more,
            } => match &outcomes[&share] {
                Err(refusal) => refused(index, refusal),
                Ok(Outcomes { list, has_copies }) => match offset_of(&list[position]) {
                    Err(refusal) => refused(index, &refusal),
                    Ok(base_offset) => {
                        if matches!(list[position], Outcome::Appended { .. }) {
                            counts.add_in(bytes, records);
                            all.add_in(bytes, records);
                        }
                        if asks_for_more && !has_copies {
                            let error = ResponseError::NotEnoughReplicasAfterAppend;
                            return refused(index, &error.into());
                        }
                        let log_start_offset = partition.bounds().log_start_offset;
                        appended(index, base_offset, log_append_time_ms, log_start_offset)
                    }
                },
            },
        };
        let responses = self.topics.into_iter().map(|(topic, answers)| {
            topic.with_partition_responses(
                answers
                    .into_iter()
                    .map(|(index, a)| answer(index, a))
                    .collect(),
            )
        });
        ProduceResponse::default().with_responses(responses.collect())
    }
}
