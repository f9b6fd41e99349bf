//! Makes a correct broker look faulty, to show that the checker finds each fault.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use kafka_protocol::messages::fetch_response::{AbortedTransaction, PartitionData};
use kafka_protocol::messages::share_fetch_response::PartitionData as SharedPartition;
use kafka_protocol::messages::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, EndTxnRequest, FetchRequest,
    FetchResponse, IncrementalAlterConfigsRequest, OffsetFetchRequest, OffsetFetchResponse,
    ProduceRequest, RequestHeader, ShareAcknowledgeRequest, ShareFetchRequest, ShareFetchResponse,
    TxnOffsetCommitRequest,
};
use kafka_protocol::protocol::{Decodable, Request};

use super::member::HEARTBEAT;
use super::reader::{FETCH, OFFSET_FETCH};
use super::session::{Node, Transport};
use super::share;
use crate::batch::read_all;
use crate::client::frame;
use crate::frames::{decoded, encoded};
use crate::history::{Event, Nanos, Verdict};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bug {
    /// Fetch lists no aborted transactions.
    LosesAbortedIndex,
    /// Fetch returns records beyond the last stable offset.
    IgnoresIsolation,
    /// Partition 0 aborts every transaction.
    AbortsInOnePartition,
    /// EndTxn acts on the current transaction, whatever its epoch.
    IgnoresEpochs,
    /// The last stable offset of partition 0 never advances.
    NeverStable,
    /// A transaction's offset is visible as soon as it is sent.
    CommitsOffsetsAtOnce,
    /// Every member with an assignment also gets partition 0.
    AssignsTwice,
    /// An accepted record of a share group becomes available again.
    ForgetsAccepts,
    /// A released record is finished.
    DropsReleased,
    /// A share fetch also gets the records that the previous one acquired.
    IgnoresLocks,
    /// Delivery counts are ten too high.
    CountsTooHigh,
    /// The share group's isolation level has no effect.
    SharesUncommitted,
    /// Share fetches acquire nothing in partition 0.
    NeverShares,
}

#[derive(Default)]
struct Memory {
    /// The newest epoch of each producer id.
    epochs: BTreeMap<i64, i16>,
    /// The last offset sent for each group.
    offsets: BTreeMap<String, i64>,
    /// What the last share fetch acquired.
    acquired: Option<SharedPartition>,
}

#[derive(Clone)]
pub struct Faulty<T> {
    transport: T,
    bug: Bug,
    memory: Arc<Mutex<Memory>>,
}

/// The version and the request, if the frame holds one of this API.
fn request<R: Request>(frame: &Bytes) -> Option<(i16, R)> {
    let field = |at: usize| i16::from_be_bytes([frame[at], frame[at + 1]]);
    let (key, version, mut rest) = (field(4), field(6), frame.slice(4..));
    if key != R::KEY {
        return None;
    }
    RequestHeader::decode(&mut rest, R::header_version(version)).ok()?;
    Some((version, R::decode(&mut rest, version).ok()?))
}

/// Replaces an acknowledge type in a ShareAcknowledge request.
fn change_verdicts(sent: &Bytes, from: Verdict, to: Verdict) -> Option<Bytes> {
    let (version, mut acknowledge) = request::<ShareAcknowledgeRequest>(sent)?;
    let partitions = acknowledge.topics.first_mut()?.partitions.iter_mut();
    let batches = partitions.flat_map(|partition| &mut partition.acknowledgement_batches);
    let types = batches.flat_map(|batch| &mut batch.acknowledge_types);
    for one in types.filter(|one| **one == from as i8) {
        *one = to as i8;
    }
    frame(version, 0, &acknowledge).ok()
}

impl<T> Faulty<T> {
    pub fn new(transport: T, bug: Bug) -> Faulty<T> {
        Faulty {
            transport,
            bug,
            memory: Arc::default(),
        }
    }

    /// `None` leaves the request unchanged.
    fn change_request(&self, sent: &Bytes) -> Option<Bytes> {
        let mut memory = self.memory.lock().expect("no holder panics");
        match self.bug {
            Bug::IgnoresIsolation => {
                let (version, fetch) = request::<FetchRequest>(sent)?;
                frame(version, 0, &fetch.with_isolation_level(0)).ok()
            }
            Bug::IgnoresEpochs => {
                if let Some((_, produce)) = request::<ProduceRequest>(sent) {
                    let records = produce.topic_data[0].partition_data[0].records.clone()?;
                    let batch = read_all(records).ok()?.pop()?;
                    let newest = memory.epochs.entry(batch.producer_id).or_default();
                    *newest = batch.producer_epoch.max(*newest);
                }
                let (version, mut end) = request::<EndTxnRequest>(sent)?;
                end.producer_epoch = *memory.epochs.get(&end.producer_id.0)?;
                frame(version, 0, &end).ok()
            }
            Bug::CommitsOffsetsAtOnce => {
                let (_, commit) = request::<TxnOffsetCommitRequest>(sent)?;
                let offset = commit.topics[0].partitions[0].committed_offset;
                memory.offsets.insert(commit.group_id.to_string(), offset);
                None
            }
            Bug::ForgetsAccepts => change_verdicts(sent, Verdict::Accept, Verdict::Release),
            Bug::DropsReleased => change_verdicts(sent, Verdict::Release, Verdict::Accept),
            Bug::SharesUncommitted => {
                let (version, mut alter) = request::<IncrementalAlterConfigsRequest>(sent)?;
                let configs = &mut alter.resources[0].configs;
                configs.retain(|config| &*config.name != "share.isolation.level");
                frame(version, 0, &alter).ok()
            }
            Bug::NeverShares => {
                let (version, mut fetch) = request::<ShareFetchRequest>(sent)?;
                let partitions = &mut fetch.topics.first_mut()?.partitions;
                partitions.retain(|partition| partition.partition_index != 0);
                frame(version, 0, &fetch).ok()
            }
            _ => None,
        }
    }

    /// `None` leaves the response unchanged.
    fn change_response(&self, sent: &Bytes, received: Bytes) -> Option<Bytes> {
        match self.bug {
            Bug::CommitsOffsetsAtOnce => {
                let group = request::<OffsetFetchRequest>(sent)?.1.group_id.to_string();
                let (id, mut response) = decoded::<OffsetFetchResponse>(received, OFFSET_FETCH)?;
                let partition = response.topics.first_mut()?.partitions.first_mut()?;
                let memory = self.memory.lock().expect("no holder panics");
                partition.committed_offset = *memory.offsets.get(&group)?;
                partition.error_code = 0;
                encoded(id, &response, OFFSET_FETCH)
            }
            Bug::AssignsTwice => {
                request::<ConsumerGroupHeartbeatRequest>(sent)?;
                let (id, mut response) =
                    decoded::<ConsumerGroupHeartbeatResponse>(received, HEARTBEAT)?;
                let topic = response.assignment.as_mut()?.topic_partitions.first_mut()?;
                topic.partitions.push(0);
                encoded(id, &response, HEARTBEAT)
            }
            Bug::IgnoresLocks | Bug::CountsTooHigh => {
                request::<ShareFetchRequest>(sent).filter(|(_, fetch)| fetch.max_records > 0)?;
                let (id, mut response) = decoded::<ShareFetchResponse>(received, share::VERSION)?;
                self.change_acquired(&mut response.responses.first_mut()?.partitions);
                encoded(id, &response, share::VERSION)
            }
            _ => {
                request::<FetchRequest>(sent)?;
                let (id, mut response) = decoded::<FetchResponse>(received, FETCH)?;
                self.change_fetched(response.responses.first_mut()?.partitions.first_mut()?)?;
                encoded(id, &response, FETCH)
            }
        }
    }

    fn change_acquired(&self, partitions: &mut Vec<SharedPartition>) {
        if self.bug == Bug::CountsTooHigh {
            let ranges = partitions.iter_mut().flat_map(|p| &mut p.acquired_records);
            return ranges.for_each(|range| range.delivery_count += 10);
        }
        let mut memory = self.memory.lock().expect("no holder panics");
        let acquired = partitions.iter().find(|p| !p.acquired_records.is_empty());
        let earlier = std::mem::replace(&mut memory.acquired, acquired.cloned());
        let is_named = |index| partitions.iter().any(|p| p.partition_index == index);
        let earlier = earlier.filter(|earlier| !is_named(earlier.partition_index));
        partitions.extend(earlier);
    }

    fn change_fetched(&self, data: &mut PartitionData) -> Option<()> {
        match (self.bug, data.partition_index) {
            (Bug::LosesAbortedIndex, _) => data.aborted_transactions = None,
            (Bug::NeverStable, 0) => (data.last_stable_offset, data.records) = (0, None),
            (Bug::AbortsInOnePartition, 0) => {
                let batches = read_all(data.records.clone()?).ok()?;
                let aborted = batches.iter().map(|batch| {
                    AbortedTransaction::default()
                        .with_producer_id(batch.producer_id.into())
                        .with_first_offset(batch.base_offset)
                });
                data.aborted_transactions = Some(aborted.collect());
            }
            _ => return None,
        }
        Some(())
    }
}

impl<T: Transport> Transport for Faulty<T> {
    async fn exchange(&mut self, to: &Node, frame: Bytes) -> Option<Bytes> {
        let sent = self.change_request(&frame).unwrap_or(frame);
        let received = self.transport.exchange(to, sent.clone()).await?;
        Some(
            self.change_response(&sent, received.clone())
                .unwrap_or(received),
        )
    }

    fn bootstrap(&self) -> Vec<Node> {
        self.transport.bootstrap()
    }

    fn now(&self) -> Nanos {
        self.transport.now()
    }

    fn wall_ms(&self) -> i64 {
        self.transport.wall_ms()
    }

    fn record(&self, event: Event) {
        self.transport.record(event);
    }
}
