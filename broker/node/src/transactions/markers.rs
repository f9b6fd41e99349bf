//! Writes transaction markers to the partitions that this broker leads.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use kafka_protocol::error::ResponseError;
use ottla_proto::ids::{GroupId, NodeId};
use ottla_proto::limits::MARKER_COMMIT_WAIT_MS;
use ottla_proto::peer::{MarkerPartition, WriteMarkers};
use ottla_raft::{AppendError, Command, Group, Outcome};
use tokio::time::timeout;
use uuid::Uuid;

use super::Transactions;
use crate::coordinator::OFFSETS_TOPIC;
use crate::partitions::topics::{Replica, Unavailable};
use crate::partitions::transactions::{Marker, marker_command};

/// A partition that needs a marker.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target {
    pub topic_id: Uuid,
    pub index: i32,
    /// The marker is written only in this leader epoch. -1: in any.
    pub leader_epoch: i32,
}

/// The highest broker epoch and generation that each coordinator broker has sent.
///
/// Under the classic protocol, consecutive transactions share a producer epoch, so a delayed duplicate of a marker would
/// end the next one. A coordinator therefore raises its generation before it repeats a call with an unknown outcome,
/// and calls of older generations are refused. On another leader, the leader epoch has the same effect.
#[derive(Default)]
pub(super) struct Fences(Mutex<BTreeMap<NodeId, (i64, u64)>>);

/// The markers of one Raft group. They share a log entry.
struct Share {
    group: Arc<Group>,
    positions: Vec<usize>,
    commands: Vec<Command>,
    bytes: usize,
}

/// Some positions among the targets, and their error codes once they are known.
type Write<'a> = (Vec<usize>, BoxFuture<'a, Vec<i16>>);

impl Transactions {
    /// Writes a coordinator's markers. Returns Kafka's error code for each partition.
    pub async fn answer_markers(&self, caller: NodeId, request: WriteMarkers) -> Vec<i16> {
        let marker = Marker {
            producer_id: request.producer_id,
            producer_epoch: i16::try_from(request.producer_epoch).unwrap_or(-1),
            committed: request.committed,
            coordinator_epoch: request.coordinator_epoch,
            bumps_epoch: request.bumps_epoch,
        };
        let target = |p: &MarkerPartition| Target {
            topic_id: p.topic_id.map(Into::into).unwrap_or_default(),
            index: p.index,
            leader_epoch: p.leader_epoch,
        };
        let targets: Vec<_> = request.partitions.iter().map(target).collect();
        let written = {
            let mut fences = self.fences.0.lock().expect("never poisoned");
            let sent = (request.broker_epoch, request.generation);
            let highest = fences.entry(caller).or_insert(sent);
            if sent < *highest {
                return vec![ResponseError::StaleBrokerEpoch.code(); targets.len()];
            }
            *highest = sent;
            self.write_markers(marker, &targets)
        };
        written.await
    }

    /// Queues the markers now. The future returns Kafka's error code for each target.
    pub fn write_markers<'a>(
        &'a self,
        marker: Marker,
        targets: &[Target],
    ) -> impl Future<Output = Vec<i16>> + Send + use<'a> {
        let mut codes = vec![ResponseError::RequestTimedOut.code(); targets.len()];
        let mut shares: BTreeMap<(GroupId, i32), Share> = BTreeMap::new();
        let mut writes: Vec<Write<'a>> = Vec::new();
        let now_ms = self.node.topics.now_ms();
        for (position, &target) in targets.iter().enumerate() {
            match self.led_replica(target) {
                Err(error) => codes[position] = error.code(),
                Ok(None) => {
                    let written = self.node.coordinators.write_marker(target.index, marker);
                    writes.push((vec![position], Box::pin(async { vec![written.await] })));
                }
                Ok(Some((replica, term))) => {
                    let append = marker_command(replica.partition.id, &marker, now_ms);
                    let share = shares.entry((replica.group.id, term)).or_insert(Share {
                        group: replica.group,
                        positions: Vec::new(),
                        commands: Vec::new(),
                        bytes: 0,
                    });
                    share.positions.push(position);
                    share.commands.push(append.command);
                    share.bytes += append.bytes;
                }
            }
        }
        for ((_, term), share) in shares {
            let count = share.commands.len();
            let ticket = (share.group).append_in_epoch(term, share.commands, share.bytes, None);
            let written = async move {
                match ticket.outcome().await {
                    Ok(outcomes) => outcomes.iter().map(outcome_code).collect(),
                    Err(error) => vec![append_error(&error).code(); count],
                }
            };
            writes.push((share.positions, Box::pin(written)));
        }
        async move {
            let wait = Duration::from_millis(MARKER_COMMIT_WAIT_MS);
            let (positions, writes): (Vec<_>, Vec<_>) = writes.into_iter().unzip();
            let mut limited = Vec::with_capacity(writes.len());
            for write in writes {
                limited.push(timeout(wait, write));
            }
            for (positions, written) in positions.into_iter().zip(join_all(limited).await) {
                for (position, code) in positions.into_iter().zip(written.unwrap_or_default()) {
                    codes[position] = code;
                }
            }
            codes
        }
    }

    /// The replica and its group's term. `None`: a partition of `__consumer_offsets`, whose shard writes the marker.
    fn led_replica(&self, target: Target) -> Result<Option<(Replica, i32)>, ResponseError> {
        let error = |why| match why {
            Unavailable::UnknownTopic
            | Unavailable::UnknownTopicId
            | Unavailable::UnknownPartition => ResponseError::UnknownTopicOrPartition,
            _ => ResponseError::NotLeaderOrFollower,
        };
        let topic = self.node.topics.by_id(target.topic_id).map_err(error)?;
        let replica = topic.replica(target.index).map_err(error)?;
        let (term, base) = replica.terms().map_err(error)?;
        // The coordinator may have seen `ottla.version` 1 before this broker.
        if ![-1, term + base].contains(&target.leader_epoch) || !self.is_enabled() {
            return Err(ResponseError::NotLeaderOrFollower);
        }
        Ok((*topic.topic.name != *OFFSETS_TOPIC).then(|| (replica.clone(), term)))
    }
}

fn outcome_code(outcome: &Outcome) -> i16 {
    let error = match outcome {
        // A read-only partition stores no marker for a transaction without records.
        Outcome::Appended { .. } | Outcome::Duplicate { .. } => return 0,
        Outcome::InvalidProducerEpoch { .. } => ResponseError::InvalidProducerEpoch,
        Outcome::CoordinatorFenced { .. } => ResponseError::TransactionCoordinatorFenced,
        Outcome::Away | Outcome::UnknownPartition => ResponseError::NotLeaderOrFollower,
        _ => ResponseError::UnknownServerError,
    };
    error.code()
}

fn append_error(error: &AppendError) -> ResponseError {
    match error {
        AppendError::Unknown => ResponseError::RequestTimedOut,
        _ => ResponseError::NotLeaderOrFollower,
    }
}
