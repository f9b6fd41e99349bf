//! Reads with `isolation.level=read_committed`, and offsets with `require_stable`.

use std::collections::BTreeSet;

use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::{ApiKey, OffsetFetchRequest};
use tokio::sync::watch;
use tokio::time::Instant;

use super::FetchSession;
use super::session::{Session, Target, Transport};
use crate::batch::{BatchError, Record, read_all};
use crate::client::{FetchAsk, code, fetch_request, text};
use crate::history::{CommittedRead, Seen, TxnEvent, name_of};

pub(super) const FETCH: i16 = 11;
pub(super) const OFFSET_FETCH: i16 = 7;
pub const READ_COMMITTED: i8 = 1;

/// The records that a consumer delivers from a response, and its next offset. As in the Java client, a producer's
/// batches are dropped from the first offset of an aborted transaction to the next abort marker.
pub fn delivered(data: &PartitionData, from: i64) -> Result<(Vec<(i64, Record)>, i64), BatchError> {
    let aborted = data.aborted_transactions.iter().flatten();
    let mut aborted: Vec<_> = aborted.map(|t| (t.first_offset, t.producer_id.0)).collect();
    aborted.sort_unstable();
    let mut aborted = aborted.into_iter().peekable();
    let (mut dropped, mut records, mut next) = (BTreeSet::new(), Vec::new(), from);
    for batch in read_all(data.records.clone().unwrap_or_default())? {
        while let Some((_, producer)) = aborted.next_if(|(first, _)| *first <= batch.last_offset) {
            dropped.insert(producer);
        }
        next = next.max(batch.last_offset + 1);
        if batch.marker() == Some(false) {
            dropped.remove(&batch.producer_id);
        }
        let is_aborted = batch.is_transactional && dropped.contains(&batch.producer_id);
        if !batch.is_control && !is_aborted {
            records.extend(batch.records.into_iter().filter(|(at, _)| *at >= from));
        }
    }
    Ok((records, next))
}

impl<T: Transport> Session<T> {
    pub async fn fetch(&mut self, ask: FetchAsk<'_>, isolation: i8) -> (i16, PartitionData) {
        let target = Target::Leader(ask.topic.to_owned(), ask.partition);
        let request = fetch_request(&[ask]).with_isolation_level(isolation);
        while let Some(mut session) = self.fetch_session.take() {
            let request = session.request(request.clone());
            let (code, response) = self.call(&target, FETCH, &request).await;
            let data = match code {
                0 => session.receive(request.session_epoch, response),
                code => Some(PartitionData::default().with_error_code(code)),
            };
            self.fetch_session = Some(session);
            if let Some(data) = data {
                return (data.error_code, data);
            }
        }
        let (code, response) = self.call(&target, FETCH, &request).await;
        let mut partitions = response.responses.into_iter().flat_map(|t| t.partitions);
        (code, partitions.next().unwrap_or_default())
    }

    /// The error code and the group's offset for partition 0 of the topic.
    pub async fn fetch_offset(&mut self, group: &str, topic: &str, stable: bool) -> (i16, i64) {
        let topic = OffsetFetchRequestTopic::default()
            .with_name(text(topic).into())
            .with_partition_indexes(vec![0]);
        let request = OffsetFetchRequest::default()
            .with_group_id(text(group).into())
            .with_topics(Some(vec![topic]))
            .with_require_stable(stable);
        let target = Target::Group(group.to_owned());
        let (code, response) = self.call(&target, OFFSET_FETCH, &request).await;
        match response.topics.iter().flat_map(|t| &t.partitions).next() {
            Some(partition) if code == 0 => (partition.error_code, partition.committed_offset),
            _ => (code, -1),
        }
    }

    /// Fetches once and records the result.
    async fn read(&mut self, ask: FetchAsk<'_>) -> Option<CommittedRead> {
        let (partition, fetch_offset, asked_at) = (ask.partition, ask.offset, self.transport.now());
        let ask = FetchAsk {
            min_bytes: 1,
            max_wait_ms: 200,
            ..ask
        };
        let (records, next_offset, data) = match self.fetch(ask, READ_COMMITTED).await {
            (0, data) => delivered(&data, fetch_offset)
                .map(|(records, next)| (records, next, data))
                .map_err(|error| error.to_string()),
            (code, _) => Err(code.to_string()),
        }
        .inspect_err(|error| self.unexpected(ApiKey::Fetch, error))
        .ok()?;
        let seen = |(offset, record): (i64, Record)| Seen {
            offset,
            id: record.value.and_then(|value| name_of(&value, partition)),
        };
        let read = CommittedRead {
            reader: self.name,
            partition,
            asked_at,
            answered_at: self.transport.now(),
            fetch_offset,
            next_offset,
            last_stable_offset: data.last_stable_offset,
            high_watermark: data.high_watermark,
            records: records.into_iter().map(seen).collect(),
        };
        self.record(TxnEvent::Read(read.clone()));
        Some(read)
    }

    /// Follows a partition. Small fetches and backward seeks make responses begin and end inside transactions.
    /// All partitions but the first are read in a fetch session.
    pub(super) async fn follow(
        mut self,
        topic: String,
        partition: i32,
        stop: watch::Receiver<bool>,
    ) {
        self.fetch_session = (partition > 0).then(FetchSession::default);
        let mut offset = 0;
        while !*stop.borrow() {
            let mut ask = FetchAsk::of(&topic, partition, offset);
            if self.random.one_in(3) {
                ask.offset = self.random.below(offset as u64 + 1) as i64;
                ask.partition_max_bytes = 1 + self.random.below(600) as i32;
            }
            let Some(read) = self.read(ask).await else {
                return;
            };
            offset = offset.max(read.next_offset);
            self.pause(1, 100).await;
        }
    }

    /// Reads a partition from its start until no transaction is open in it, or until the deadline.
    pub(super) async fn drain(&mut self, topic: &str, partition: i32, deadline: Instant) {
        let mut offset = 0;
        while let Some(read) = self.read(FetchAsk::of(topic, partition, offset)).await {
            let is_stuck = read.next_offset == offset && Instant::now() >= deadline;
            offset = read.next_offset;
            if offset >= read.high_watermark || is_stuck {
                return self.record(TxnEvent::Drained {
                    partition,
                    next_offset: offset,
                    high_watermark: read.high_watermark,
                });
            }
            self.pause(10, 50).await;
        }
    }

    /// Records the group's stable offset. False if a transaction has a pending one.
    pub(super) async fn read_offset(&mut self, group: &str, topic: &str) -> bool {
        let asked_at = self.transport.now();
        match self.fetch_offset(group, topic, true).await {
            (0, offset) => self.record(TxnEvent::OffsetRead {
                group: group.to_owned(),
                offset,
                asked_at,
                answered_at: self.transport.now(),
            }),
            (code::UNSTABLE_OFFSET_COMMIT, _) => return false,
            (code, _) => self.unexpected(ApiKey::OffsetFetch, code),
        }
        true
    }
}
