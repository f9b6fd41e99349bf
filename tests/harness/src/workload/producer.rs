//! The requests of a transactional producer. Each method returns the error code that remains after retries.
//! A clone keeps the producer id, epoch and sequences, so it can send what a zombie or a delayed request would.

use std::collections::BTreeMap;

use bytes::Bytes;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, EndTxnRequest, InitProducerIdRequest,
    TransactionalId, TxnOffsetCommitRequest,
};

use super::session::{Session, Target, Transport};
use crate::batch::{Batch, Record};
use crate::client::{produce_request, text};

/// The request versions of a generation of clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Versions {
    pub init: i16,
    pub add_partitions: i16,
    /// Of AddOffsetsToTxn, TxnOffsetCommit and EndTxn.
    pub end: i16,
    pub produce: i16,
}

impl Versions {
    /// Before PRODUCER_FENCED and epoch bumps by the client (KIP-360).
    pub const OLDEST: Versions = Versions::of(0, 0, 0, 7);
    /// Before TRANSACTION_ABORTABLE.
    pub const FENCED: Versions = Versions::of(4, 3, 3, 9);
    /// The newest versions of the classic protocol.
    pub const CLASSIC: Versions = Versions::of(5, 3, 4, 11);
    /// KIP-890: the broker adds partitions, and each transaction has its own epoch.
    pub const V2: Versions = Versions::of(5, 3, 5, 12);

    const fn of(init: i16, add_partitions: i16, end: i16, produce: i16) -> Versions {
        Versions {
            init,
            add_partitions,
            end,
            produce,
        }
    }
}

#[derive(Clone)]
pub struct Producer<T> {
    pub session: Session<T>,
    pub versions: Versions,
    pub topic: String,
    pub transactional_id: String,
    pub timeout_ms: i32,
    pub id: i64,
    pub epoch: i16,
    /// The next sequence of each partition.
    pub sequences: BTreeMap<i32, i32>,
}

impl<T: Transport> Producer<T> {
    pub fn new(session: Session<T>, versions: Versions, topic: &str, id: &str) -> Producer<T> {
        Producer {
            session,
            versions,
            topic: topic.to_owned(),
            transactional_id: id.to_owned(),
            timeout_ms: 600_000,
            id: -1,
            epoch: -1,
            sequences: BTreeMap::new(),
        }
    }

    pub fn is_v2(&self) -> bool {
        self.versions == Versions::V2
    }

    pub fn coordinator(&self) -> Target {
        Target::Transaction(self.transactional_id.clone())
    }

    pub fn name(&self) -> TransactionalId {
        text(&self.transactional_id).into()
    }

    fn adopt(&mut self, id: i64, epoch: i16) {
        (self.id, self.epoch) = (id, epoch);
        self.sequences.clear();
    }

    /// InitProducerId of a new instance, which fences all others.
    pub async fn init(&mut self) -> i16 {
        self.init_from(-1, -1).await
    }

    /// InitProducerId of an instance that has an id and epoch (KIP-360).
    pub async fn init_from(&mut self, id: i64, epoch: i16) -> i16 {
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(self.name()))
            .with_transaction_timeout_ms(self.timeout_ms)
            .with_producer_id(id.into())
            .with_producer_epoch(epoch);
        let (target, version) = (self.coordinator(), self.versions.init);
        let (code, response) = self.session.call(&target, version, &request).await;
        if code == 0 {
            self.adopt(response.producer_id.0, response.producer_epoch);
        }
        code
    }

    pub fn add_partitions_request(&self, partitions: &[i32]) -> AddPartitionsToTxnRequest {
        let topic = AddPartitionsToTxnTopic::default()
            .with_name(text(&self.topic).into())
            .with_partitions(partitions.to_vec());
        AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(self.name())
            .with_v3_and_below_producer_id(self.id.into())
            .with_v3_and_below_producer_epoch(self.epoch)
            .with_v3_and_below_topics(vec![topic])
    }

    /// Sends nothing under KIP-890.
    pub async fn add_partition(&mut self, partition: i32) -> i16 {
        if self.is_v2() {
            return 0;
        }
        let request = self.add_partitions_request(&[partition]);
        let (target, version) = (self.coordinator(), self.versions.add_partitions);
        self.session.call(&target, version, &request).await.0
    }

    /// Sends nothing under KIP-890.
    pub async fn add_offsets(&mut self, group: &str) -> i16 {
        if self.is_v2() {
            return 0;
        }
        let request = AddOffsetsToTxnRequest::default()
            .with_transactional_id(self.name())
            .with_producer_id(self.id.into())
            .with_producer_epoch(self.epoch)
            .with_group_id(text(group).into());
        let (target, version) = (self.coordinator(), self.versions.end);
        self.session.call(&target, version, &request).await.0
    }

    /// A transactional batch with the partition's next sequence, which it uses up.
    pub fn batch(&mut self, partition: i32, records: Vec<Record>) -> Batch {
        let next = self.sequences.entry(partition).or_default();
        let sequence = *next;
        *next += records.len() as i32;
        let batch = Batch::plain(records).by(self.id, self.epoch, sequence);
        batch.transactional()
    }

    /// Returns the error code and the base offset.
    pub async fn send(&mut self, partition: i32, batch: Bytes) -> (i16, i64) {
        let request = produce_request(&self.topic, partition, -1, batch)
            .with_transactional_id(Some(self.name()));
        let target = Target::Leader(self.topic.clone(), partition);
        let version = self.versions.produce;
        let (code, response) = self.session.call(&target, version, &request).await;
        let mut partitions = response
            .responses
            .iter()
            .flat_map(|t| &t.partition_responses);
        (code, partitions.next().map_or(-1, |p| p.base_offset))
    }

    /// Sends a batch of one record.
    pub async fn produce(&mut self, partition: i32, value: Bytes) -> (i16, i64) {
        let record = Record::of(value, self.session.transport.wall_ms());
        let batch = self.batch(partition, vec![record]).encode();
        self.send(partition, batch).await
    }

    /// For partition 0 of the topic, without group membership.
    pub fn offset_request(&self, group: &str, offset: i64) -> TxnOffsetCommitRequest {
        let partition = TxnOffsetCommitRequestPartition::default().with_committed_offset(offset);
        let topic = TxnOffsetCommitRequestTopic::default()
            .with_name(text(&self.topic).into())
            .with_partitions(vec![partition]);
        TxnOffsetCommitRequest::default()
            .with_transactional_id(self.name())
            .with_producer_id(self.id.into())
            .with_producer_epoch(self.epoch)
            .with_group_id(text(group).into())
            .with_topics(vec![topic])
    }

    pub async fn send_offsets(&mut self, request: &TxnOffsetCommitRequest) -> i16 {
        let target = Target::Group(request.group_id.to_string());
        self.session
            .call(&target, self.versions.end, request)
            .await
            .0
    }

    pub async fn commit_offset(&mut self, group: &str, offset: i64) -> i16 {
        let request = self.offset_request(group, offset);
        self.send_offsets(&request).await
    }

    /// EndTxn. Under KIP-890 the producer takes the epoch of the response.
    pub async fn end(&mut self, commit: bool) -> i16 {
        let request = EndTxnRequest::default()
            .with_transactional_id(self.name())
            .with_producer_id(self.id.into())
            .with_producer_epoch(self.epoch)
            .with_committed(commit);
        let (target, version) = (self.coordinator(), self.versions.end);
        let (code, response) = self.session.call(&target, version, &request).await;
        if code == 0 && self.is_v2() {
            self.adopt(response.producer_id.0, response.producer_epoch);
        }
        code
    }
}
