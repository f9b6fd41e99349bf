//! One share session: its requests, and the events that they add to the history.

use std::collections::BTreeMap;

use kafka_protocol::error::ResponseError::{self, *};
use kafka_protocol::messages::share_fetch_response::PartitionData;
use kafka_protocol::messages::{
    ApiKey, ShareAcknowledgeRequest, ShareFetchRequest, share_acknowledge_request as acknowledge,
    share_fetch_request as fetch,
};
use kafka_protocol::protocol::Request;
use uuid::Uuid;

use crate::batch::read_all;
use crate::client::{code, text};
use crate::history::{Acknowledged, Delivered, Nanos, Seen, ShareEvent, Verdict, name_of};
use crate::workload::session::{Node, Session, Transport};

/// Of ShareGroupHeartbeat, ShareFetch and ShareAcknowledge.
pub const VERSION: i16 = 1;
const FINAL_EPOCH: i32 = -1;
const MAX_WAIT_MS: i32 = 100;

/// The errors that failovers and expired locks explain.
const EXPECTED: &[ResponseError] = &[
    NetworkException,
    ShareSessionNotFound,
    InvalidShareSessionEpoch,
    NotLeaderOrFollower,
    UnknownTopicOrPartition,
    UnknownTopicId,
    KafkaStorageError,
    FencedLeaderEpoch,
    OffsetNotAvailable,
];
/// After a leader change, INVALID_REQUEST means that the new leader has not delivered the offset yet.
const NOT_LOCKED: &[ResponseError] = &[InvalidRecordState, InvalidRequest];

/// A member's verdicts on one delivery.
pub struct Verdicts {
    pub partition: i32,
    pub received_at: Nanos,
    pub offsets: Vec<(i64, Verdict)>,
}

pub struct ShareSession<'a, T> {
    pub client: &'a mut Session<T>,
    pub node: Node,
    pub group_id: String,
    pub member_id: String,
    pub topic_id: Uuid,
    pub partitions: Vec<i32>,
    /// Of the next request.
    pub epoch: i32,
}

/// The acknowledgement batches of either request, whose types differ only in name. Adjacent offsets share a batch.
macro_rules! batches {
    ($module:ident, $verdicts:expr) => {
        Vec::from_iter(
            $verdicts
                .offsets
                .chunk_by(|a, b| a.0 + 1 == b.0)
                .map(|run| {
                    $module::AcknowledgementBatch::default()
                        .with_first_offset(run[0].0)
                        .with_last_offset(run[run.len() - 1].0)
                        .with_acknowledge_types(
                            run.iter().map(|(_, verdict)| *verdict as i8).collect(),
                        )
                }),
        )
    };
}

fn has(errors: &[ResponseError], code: i16) -> bool {
    errors.iter().any(|error| error.code() == code)
}

/// Records a request as unanswered, also if its task is aborted, because the broker may have applied it.
struct InFlight<'r, 'a, T: Transport> {
    session: &'r mut ShareSession<'a, T>,
    verdicts: &'r [Verdicts],
    acquires: bool,
    /// `None` once it is answered.
    sent_at: Option<Nanos>,
}

impl<T: Transport> Drop for InFlight<'_, '_, T> {
    fn drop(&mut self) {
        let Some(asked_at) = self.sent_at else { return };
        let session = &*self.session;
        for &partition in session.partitions.iter().filter(|_| self.acquires) {
            session.client.record_share(ShareEvent::FetchLost {
                partition,
                asked_at,
            });
        }
        session.settle(self.verdicts, asked_at, |_| code::NETWORK_EXCEPTION);
    }
}

impl<T: Transport> ShareSession<'_, T> {
    async fn exchange<R: Request>(
        &mut self,
        request: &R,
        verdicts: &[Verdicts],
        acquires: bool,
    ) -> Option<R::Response> {
        let mut in_flight = InFlight {
            sent_at: Some(self.client.transport.now()),
            session: self,
            verdicts,
            acquires,
        };
        let ShareSession { client, node, .. } = &mut *in_flight.session;
        let response = client.exchange(node, VERSION, request).await?;
        in_flight.sent_at.take();
        Some(response)
    }

    fn next_epoch(&mut self) -> i32 {
        self.epoch += 1;
        self.epoch - 1
    }

    /// `None` after an error.
    fn check(&self, api: ApiKey, code: i16) -> Option<()> {
        if code != 0 && !has(EXPECTED, code) {
            self.client.unexpected(api, code);
        }
        (code == 0).then_some(())
    }

    /// Sends the verdicts with a fetch. `None` if the session cannot continue.
    pub async fn fetch(
        &mut self,
        max_records: i32,
        verdicts: Vec<Verdicts>,
    ) -> Option<Vec<Delivered>> {
        let partition = |index| fetch::FetchPartition::default().with_partition_index(index);
        let acknowledging = |one: &Verdicts| {
            partition(one.partition).with_acknowledgement_batches(batches!(fetch, one))
        };
        let named: Vec<_> = match self.epoch {
            0 => self.partitions.iter().copied().map(partition).collect(),
            _ => verdicts.iter().map(acknowledging).collect(),
        };
        let topic = fetch::FetchTopic::default()
            .with_topic_id(self.topic_id)
            .with_partitions(named);
        let request = ShareFetchRequest::default()
            .with_group_id(Some(text(&self.group_id).into()))
            .with_member_id(Some(text(&self.member_id)))
            .with_share_session_epoch(self.next_epoch())
            .with_max_wait_ms(MAX_WAIT_MS)
            .with_min_bytes(1)
            .with_max_bytes(1 << 20)
            .with_max_records(max_records)
            .with_batch_size(max_records)
            .with_topics(Vec::from_iter(
                (!topic.partitions.is_empty()).then_some(topic),
            ));
        let asked_at = self.client.transport.now();
        let response = self.exchange(&request, &verdicts, max_records > 0).await?;
        let partitions = || response.responses.iter().flat_map(|t| &t.partitions);
        self.settle(&verdicts, asked_at, |index| {
            let found = partitions().find(|data| data.partition_index == index);
            found.map_or(response.error_code, |data| data.acknowledge_error_code)
        });
        let acquired = partitions().filter(|data| !data.acquired_records.is_empty());
        let delivered = acquired.map(|data| self.deliver(data, asked_at)).collect();
        self.check(ApiKey::ShareFetch, response.error_code)?;
        partitions().try_for_each(|data| self.check(ApiKey::ShareFetch, data.error_code))?;
        Some(delivered)
    }

    fn deliver(&self, data: &PartitionData, asked_at: Nanos) -> Delivered {
        let partition = data.partition_index;
        let batches = read_all(data.records.clone().unwrap_or_default()).expect("valid batches");
        let records = batches.into_iter().flat_map(|batch| batch.records);
        let names: BTreeMap<_, _> = records
            .filter_map(|(offset, record)| Some((offset, name_of(&record.value?, partition)?)))
            .collect();
        let seen = |offset| Seen {
            offset,
            id: names.get(&offset).copied(),
        };
        let records = data.acquired_records.iter().flat_map(|range| {
            let offsets = range.first_offset..=range.last_offset;
            offsets.map(|offset| (seen(offset), range.delivery_count))
        });
        let delivered = Delivered {
            member: self.client.name,
            partition,
            asked_at,
            answered_at: self.client.transport.now(),
            records: records.collect(),
        };
        self.client
            .record_share(ShareEvent::Delivered(delivered.clone()));
        delivered
    }

    /// Sends the verdicts, and ends the session.
    pub async fn close(mut self, verdicts: Vec<Verdicts>) {
        self.epoch = FINAL_EPOCH;
        self.acknowledge(verdicts).await;
    }

    /// `None` if the session cannot continue.
    pub async fn acknowledge(&mut self, verdicts: Vec<Verdicts>) -> Option<()> {
        let partition = |one: &Verdicts| {
            acknowledge::AcknowledgePartition::default()
                .with_partition_index(one.partition)
                .with_acknowledgement_batches(batches!(acknowledge, one))
        };
        let topic = acknowledge::AcknowledgeTopic::default()
            .with_topic_id(self.topic_id)
            .with_partitions(verdicts.iter().map(partition).collect());
        let request = ShareAcknowledgeRequest::default()
            .with_group_id(Some(text(&self.group_id).into()))
            .with_member_id(Some(text(&self.member_id)))
            .with_share_session_epoch(self.next_epoch())
            .with_topics(vec![topic]);
        let sent_at = self.client.transport.now();
        let response = self.exchange(&request, &verdicts, false).await?;
        self.settle(&verdicts, sent_at, |index| {
            let mut partitions = response.responses.iter().flat_map(|t| &t.partitions);
            let found = partitions.find(|data| data.partition_index == index);
            found.map_or(response.error_code, |data| data.error_code)
        });
        self.check(ApiKey::ShareAcknowledge, response.error_code)
    }

    /// Records the outcome of each partition's verdicts.
    fn settle(&self, verdicts: &[Verdicts], sent_at: Nanos, code_of: impl Fn(i32) -> i16) {
        for one in verdicts {
            let code = code_of(one.partition);
            if !has(NOT_LOCKED, code) {
                self.check(ApiKey::ShareAcknowledge, code);
            }
            self.client
                .record_share(ShareEvent::Acknowledged(Acknowledged {
                    member: self.client.name,
                    partition: one.partition,
                    received_at: one.received_at,
                    sent_at,
                    answered_at: self.client.transport.now(),
                    code,
                    offsets: one.offsets.clone(),
                }));
        }
    }
}
