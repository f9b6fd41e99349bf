//! After a recovery of `__transaction_state`, partitions can have open transactions that no coordinator knows. Their
//! leaders abort them. A partition does not store transactional ids, so its leader asks every coordinator.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::join_all;
use kafka_protocol::error::ResponseError;
use ottla_coordinator::transactions::{Command, Filter, Reply, State};
use ottla_proto::limits::{CONTROL_CALL_WAIT_MS, RECOVERY_GRACE_MS, RECOVERY_ITEMS_PER_CALL};
use ottla_proto::metadata::Topic;
use ottla_proto::metadata::records::Recovery;
use ottla_proto::peer::{FindTransactions, extension};
use ottla_raft::{OpenTransaction, ProducerState};

use super::{TRANSACTION_STATE_TOPIC, Target, Transactions};
use crate::metadata::recoveries::backoff;
use crate::partitions::topics::Replica;
use crate::partitions::transactions::Marker;

const NOT_FOUND: ResponseError = ResponseError::TransactionalIdNotFound;

/// An open transaction that may be older than the recovery.
struct Candidate {
    topic: Arc<Topic>,
    target: Target,
    replica: Replica,
    producer_id: i64,
    open: OpenTransaction,
}

impl Transactions {
    /// The last recovery of any partition of `__transaction_state`.
    pub(super) fn last_recovery(&self) -> Option<Recovery> {
        let image = self.node.metadata.current();
        let topic = image
            .topic(TRANSACTION_STATE_TOPIC)
            .filter(|_| image.has_recoveries())?;
        let all =
            (0..topic.partitions.len() as i32).flat_map(|index| image.recoveries(topic.id, index));
        all.max_by_key(|r| (r.next_producer_id, r.time_ms)).copied()
    }

    /// Never returns, because a partition with an orphan can come back online at any time.
    pub async fn abort_orphans(self: Arc<Self>) {
        let (mut images, mut backoff) = (self.node.metadata.watch(), backoff());
        loop {
            let Some(recovery) = self.last_recovery() else {
                if images.changed().await.is_err() {
                    return;
                }
                continue;
            };
            for candidates in self.candidates(&recovery).chunks(RECOVERY_ITEMS_PER_CALL) {
                let unknown = self.unknown_producers(candidates).await.unwrap_or_default();
                let mut aborts = Vec::new();
                for candidate in candidates {
                    if unknown.contains(&candidate.producer_id) {
                        aborts.push(self.abort(candidate));
                    }
                }
                join_all(aborts).await;
            }
            tokio::time::sleep(backoff.next_exact_delay()).await;
        }
    }

    fn candidates(&self, recovery: &Recovery) -> Vec<Candidate> {
        let until_ms = recovery.period_end_ms(RECOVERY_GRACE_MS);
        let mut found = Vec::new();
        for served in self.node.topics.all() {
            for (index, replica) in served.replicas() {
                let Ok(leader_epoch) = replica.lead(-1) else {
                    continue;
                };
                let target = Target {
                    topic_id: served.topic.id,
                    index,
                    leader_epoch,
                };
                replica.partition.with_state(|state| {
                    for (producer_id, &open) in state.own_transactions() {
                        if producer_id < recovery.next_producer_id && open.started_ms <= until_ms {
                            let (topic, replica) = (served.topic.clone(), replica.clone());
                            found.push(Candidate {
                                topic,
                                target,
                                replica,
                                producer_id,
                                open,
                            });
                        }
                    }
                });
            }
        }
        found.sort_by_key(|candidate| (candidate.producer_id, candidate.replica.partition.id));
        found
    }

    /// The producers for which no coordinator has an open transaction. `None` if one of them cannot be reached.
    async fn unknown_producers(&self, candidates: &[Candidate]) -> Option<BTreeSet<i64>> {
        let mut ids: BTreeSet<i64> = candidates.iter().map(|c| c.producer_id).collect();
        let image = self.node.metadata.current();
        for (index, partition) in (0..).zip(&image.topic(TRANSACTION_STATE_TOPIC)?.partitions) {
            let (leader, _) = self.leader_of(&image, partition)?;
            let request = extension::Kind::FindTransactions(FindTransactions {
                partition: index,
                producer_ids: ids.iter().copied().collect(),
            });
            let mut codes = self
                .call(leader, request.into(), ids.len(), CONTROL_CALL_WAIT_MS)
                .await?
                .into_iter();
            ids.retain(|_| codes.next() == Some(NOT_FOUND.code()));
            if ids.is_empty() {
                break;
            }
        }
        Some(ids)
    }

    /// The coordinator's answer to [`FindTransactions`].
    pub async fn find_open(&self, request: FindTransactions) -> Vec<i16> {
        let ids = request.producer_ids;
        let list = Command::List(Filter {
            states: Some(
                State::ALL
                    .into_iter()
                    .filter(|state| state.is_open())
                    .collect(),
            ),
            producer_ids: Arc::new(ids.iter().copied().collect()),
            duration_ms: None,
            matches_id: Arc::new(|_| true),
            bytes_max: self.list_bytes_max,
        });
        let Ok(Ok(Reply::Listed(open))) = self.shards.ask_partition(request.partition, list).await
        else {
            return vec![ResponseError::CoordinatorNotAvailable.code(); ids.len()];
        };
        let open: BTreeSet<i64> = open.iter().map(|listed| listed.producer_id).collect();
        let code = |id| {
            if open.contains(id) {
                0
            } else {
                NOT_FOUND.code()
            }
        };
        ids.iter().map(code).collect()
    }

    /// After a failure, the next round finds the transaction again.
    async fn abort(&self, candidate: &Candidate) {
        let Candidate {
            target,
            producer_id,
            open,
            ..
        } = *candidate;
        let Replica {
            group, partition, ..
        } = &candidate.replica;
        let marker = |state: &ProducerState| Marker {
            producer_id,
            producer_epoch: state.epoch,
            committed: false,
            coordinator_epoch: state.last_marker.map_or(0, |last| last.coordinator_epoch),
            bumps_epoch: false,
        };
        let Ok(Some(marker)) = group.with_producer(partition, producer_id, marker).await else {
            return;
        };
        // Its coordinator may have completed it just before it was asked.
        let is_open =
            partition.with_state(|state| state.transactions.get(producer_id) == Some(&open));
        if is_open && self.write_markers(marker, &[target]).await == [0] {
            self.node.metadata.report_abort(
                (&candidate.topic.name, target.index),
                producer_id,
                open.first_offset,
            );
        }
    }
}
