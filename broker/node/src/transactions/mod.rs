//! The transaction coordinators of this broker: the shell around [`ottla_coordinator::transactions::Shard`]s, one for
//! each partition of `__transaction_state` that this broker leads.
//!
//! - `shard.rs`: the state machine as a shard of the coordinator runtime, with its log lines and metrics.
//! - `verify.rs`: asks a transaction's coordinator, on any broker, whether partitions are in the transaction.
//! - `completion.rs`: sends a transaction's markers to the partition leaders until all are written.
//! - `markers.rs`: writes markers to the partitions that this broker leads.
//! - `orphans.rs`: aborts the transactions that a recovered coordinator has lost.
//! - `calls.rs`: sends verifications and markers, and backs off from a broker that is down.

mod calls;
mod completion;
mod markers;
mod orphans;
mod shard;
mod verify;

use std::sync::{Arc, Weak};
use std::time::Duration;

use kafka_protocol::error::ResponseError;
use ottla_coordinator::transactions::{
    Command, Filter, Listed, Operation, Producer, Reply, Response, Transaction, TransactionError,
    Update,
};
use ottla_log::{Store, Table};
use ottla_proto::ids::NodeId;
use ottla_proto::limits::{
    TRANSACTION_LEADERSHIP_CHECK_MS, TRANSACTION_LIST_SHARES, TRANSACTION_LIST_SIZE,
    TRANSACTION_MEMORY, TRANSACTION_RECORD_BYTES, TRANSACTION_RECORD_SIZE,
};
use ottla_proto::metadata::{Image, OTTLA_VERSION, Partition};
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::controller_client::Controllers;
use crate::controller_client::producer_ids::ProducerIds;
use crate::controller_client::registration::Registration;
use crate::coordinator::internal_topic::{InternalTopic, Names};
use crate::coordinator::runtime::shards::{Shards, ask, index_of};
use crate::coordinator::{CoordinatorError, Coordinators};
use crate::metadata::Metadata;
pub use crate::metadata::TRANSACTION_STATE_TOPIC;
use crate::metadata::replicas::newest_leader;
use crate::partitions::topics::Topics;
use calls::Outages;
use completion::Retries;
use markers::Fences;
pub use markers::Target;
use shard::{Settings, TransactionShard};

const NAMES: Names = Names {
    topic: TRANSACTION_STATE_TOPIC,
    serves: "transactions",
    replication_factor_key: "transaction.state.log.replication.factor",
};

/// The error while `ottla.version` is 0. It is the only one on which every client gives up at once and tells the
/// application; librdkafka retries FindCoordinator after any other.
pub const DISABLED: ResponseError = ResponseError::TransactionalIdAuthorizationFailed;
pub const DISABLED_MESSAGE: &str = "Transactions need ottla.version 1. Upgrade all brokers, then run \
    `ottla feature upgrade`.";

/// What the transaction coordinators use of the rest of the broker.
pub struct Dependencies {
    pub topics: Arc<Topics>,
    pub metadata: Arc<Metadata>,
    pub controllers: Arc<Controllers>,
    pub registration: Arc<Registration>,
    pub producer_ids: ProducerIds,
    pub coordinators: Arc<Coordinators>,
}

pub struct Transactions {
    node: Dependencies,
    shards: Shards<TransactionShard>,
    retries: Retries,
    outages: Outages,
    fences: Fences,
    list_bytes_max: usize,
    /// One list of transactions is collected at a time.
    listing: Semaphore,
}

impl Transactions {
    pub fn new(node: Dependencies, clock: ottla_raft::Clock, memory_bytes: usize) -> Arc<Self> {
        Arc::new_cyclic(|owner: &Weak<Transactions>| {
            let settings = Settings {
                owner: owner.clone(),
                metadata: node.metadata.clone(),
            };
            let shards = Shards::new(
                InternalTopic::new(NAMES, node.topics.clone(), node.controllers.clone()),
                node.metadata.clone(),
                clock,
                shard::bounds(memory_bytes),
                Table::TransactionalIds,
                move || settings.clone(),
            );
            Transactions {
                node,
                shards,
                retries: Retries::default(),
                outages: Outages::default(),
                fences: Fences::default(),
                list_bytes_max: memory_bytes.saturating_mul(TRANSACTION_LIST_SHARES),
                listing: Semaphore::new(1),
            }
        })
    }

    /// Gives the coordinators the store to which they evict idle ids. Evictions wait for it.
    pub async fn evict_to(&self, store: Arc<dyn Store>) {
        self.shards.evict_to(store).await;
    }

    /// Keeps a shard running for every partition that this broker leads, so that transactions time out and complete
    /// without any request. It polls, because a lease can end and return within one term.
    pub async fn run(self: Arc<Self>) {
        loop {
            if self.is_enabled() {
                self.shards.stored();
                self.shards.wake_deposed(|| Command::Barrier);
            }
            tokio::time::sleep(Duration::from_millis(TRANSACTION_LEADERSHIP_CHECK_MS)).await;
        }
    }

    /// Answers waiting requests and ends all shards. The replication groups must still be running.
    pub async fn shutdown(&self) {
        self.shards.shutdown().await;
    }

    pub fn is_enabled(&self) -> bool {
        self.node.metadata.current().feature(OTTLA_VERSION) >= 1
    }

    /// The broker that coordinates a transactional id. Creates `__transaction_state` if it does not exist.
    pub async fn find(&self, transactional_id: &str) -> Result<NodeId, CoordinatorError> {
        self.shards.find(transactional_id).await
    }

    /// InitProducerId or EndTxn. Returns the producer id and epoch for the next transaction.
    pub async fn advance(
        &self,
        transactional_id: &str,
        operation: Operation,
    ) -> Result<Producer, ResponseError> {
        let mut update = Update {
            transactional_id: transactional_id.into(),
            operation,
            new_producer_id: None,
        };
        loop {
            let command = Command::Update(update.clone());
            match self.send(transactional_id, command).await? {
                Reply::Producer(producer) => return Ok(producer),
                Reply::NeedsProducerId if update.new_producer_id.is_none() => {
                    update.new_producer_id = Some(self.new_producer_id().await?);
                }
                other => unreachable!("{:?} was answered with {other:?}", update.operation),
            }
        }
    }

    /// A link's source may have given out the ids below this one.
    pub(crate) fn skip_producer_ids(&self, id: i64) {
        self.node.producer_ids.skip_to(id);
    }

    pub async fn new_producer_id(&self) -> Result<i64, ResponseError> {
        let lowest = self.last_recovery().map_or(0, |r| r.next_producer_id);
        self.node.producer_ids.next(lowest).await.map_err(|error| {
            tracing::warn!(%error, "failed to allocate a producer ID");
            // Kafka's answer while it has no block of ids. The client retries.
            ResponseError::CoordinatorLoadInProgress
        })
    }

    /// Adds partitions that exist in this broker's metadata to a transaction that it coordinates, or only verifies that
    /// they were added. Returns Kafka's error code for each.
    pub async fn add(
        &self,
        transactional_id: &str,
        producer: Producer,
        partitions: Vec<(String, i32)>,
        verify_only: bool,
    ) -> Vec<i16> {
        let offset = self.node.metadata.current().applied_offset();
        self.add_as_of(transactional_id, producer, partitions, verify_only, offset)
            .await
    }

    async fn add_as_of(
        &self,
        transactional_id: &str,
        producer: Producer,
        partitions: Vec<(String, i32)>,
        verify_only: bool,
        metadata_offset: i64,
    ) -> Vec<i16> {
        let count = partitions.len();
        let command = Command::Update(Update {
            transactional_id: transactional_id.into(),
            operation: Operation::Add {
                producer,
                partitions,
                verify_only,
                metadata_offset,
            },
            new_producer_id: None,
        });
        let code = |is_added| match is_added {
            true => 0,
            false => ResponseError::TransactionAbortable.code(),
        };
        match self.send(transactional_id, command).await {
            Ok(Reply::Contains(added)) => added.into_iter().map(code).collect(),
            Ok(other) => unreachable!("adding partitions was answered with {other:?}"),
            Err(error) => vec![error.code(); count],
        }
    }

    pub async fn describe(&self, transactional_id: &str) -> Result<Transaction, ResponseError> {
        if !self.is_enabled() {
            return Err(ResponseError::TransactionalIdNotFound);
        }
        let command = Command::Describe(transactional_id.into());
        match self.send(transactional_id, command).await? {
            Reply::Described(transaction) => Ok(transaction),
            other => unreachable!("DescribeTransactions was answered with {other:?}"),
        }
    }

    /// The transactional ids of all partitions that this broker leads. Sets [`Filter::bytes_max`]. No other list is
    /// collected until the permit is dropped.
    pub async fn list(
        &self,
        mut filter: Filter,
    ) -> Result<(Vec<Listed>, SemaphorePermit<'_>), ResponseError> {
        let permit = self.listing.acquire().await.expect("it is never closed");
        let stored = self.is_enabled().then(|| self.shards.stored());
        let indexes: Vec<i32> = stored.into_iter().flatten().map(|(i, _)| i).collect();
        let mut all = Vec::new();
        filter.bytes_max = self.list_bytes_max;
        for index in indexes {
            let command = Command::List(filter.clone());
            let answer = match self.shards.ask_partition(index, command).await {
                // Another broker has these ids now.
                Err(CoordinatorError::NotCoordinator) => continue,
                answer => answer,
            };
            let Reply::Listed(listed) = self.reply("", answer)? else {
                unreachable!("ListTransactions is answered with a list");
            };
            filter.bytes_max -= listed.iter().map(Listed::weight).sum::<usize>();
            all.extend(listed);
        }
        Ok((all, permit))
    }

    /// Hands a client's command to the id's shard on this broker, and waits until its effects are committed.
    async fn send(&self, transactional_id: &str, command: Command) -> Result<Reply, ResponseError> {
        if transactional_id.is_empty() {
            return Err(ResponseError::InvalidRequest);
        }
        if !self.is_enabled() {
            return Err(DISABLED);
        }
        self.reply(transactional_id, self.ask(transactional_id, command).await)
    }

    async fn ask(&self, id: &str, command: Command) -> Result<Response, CoordinatorError> {
        let topic = self.shards.topic.get();
        let topic = topic.ok_or(CoordinatorError::NotCoordinator)?;
        let index = index_of(&topic, id)?;
        let shard = self.shards.shard(&topic, index)?;
        // A full disk stops new work, but open transactions can still end.
        let grows =
            matches!(&command, Command::Update(u) if !matches!(u.operation, Operation::End { .. }));
        if grows && (topic.replica(index)).is_ok_and(|r| r.group.admit_small().is_err()) {
            return Err(CoordinatorError::NotAvailable);
        }
        ask(shard, command).await
    }

    /// Maps a shard's errors to Kafka's, and reports the limits among them.
    fn reply(
        &self,
        id: &str,
        answer: Result<Response, CoordinatorError>,
    ) -> Result<Reply, ResponseError> {
        use ResponseError as E;
        let response = answer.map_err(|error| match error {
            CoordinatorError::NotCoordinator => E::NotCoordinator,
            CoordinatorError::LoadInProgress => E::CoordinatorLoadInProgress,
            _ => E::CoordinatorNotAvailable,
        })?;
        response.map_err(|error| match error {
            TransactionError::InvalidId => E::InvalidRequest,
            TransactionError::InvalidTimeout => E::InvalidTransactionTimeout,
            TransactionError::InvalidProducerIdMapping => E::InvalidProducerIdMapping,
            TransactionError::ProducerFenced => E::ProducerFenced,
            TransactionError::Concurrent => E::ConcurrentTransactions,
            TransactionError::InvalidState => E::InvalidTxnState,
            TransactionError::NotFound => E::TransactionalIdNotFound,
            TransactionError::NoMemory => {
                TRANSACTION_MEMORY.reached(format_args!(
                    "no memory for more partitions in the transaction of {id:?}"
                ));
                E::CoordinatorNotAvailable
            }
            TransactionError::RecordTooLarge => {
                TRANSACTION_RECORD_SIZE.reached(format_args!(
                    "the partitions of the transaction of {id:?} need a record of more than {TRANSACTION_RECORD_BYTES} bytes"
                ));
                E::UnknownServerError
            }
            TransactionError::ListTooLarge => {
                let bytes = self.list_bytes_max;
                TRANSACTION_LIST_SIZE.reached(format_args!(
                    "a ListTransactions response would take more than {bytes} bytes"
                ));
                E::CoordinatorNotAvailable
            }
        })
    }

    /// A partition's leader and leader epoch, as far as this broker knows.
    fn leader_of(&self, image: &Image, partition: &Partition) -> Option<(NodeId, i32)> {
        let local = self.node.topics.groups().get(partition.group);
        let (leader, term) = match local.as_ref().and_then(|group| group.leader_epoch()) {
            Some(term) => (Some(self.node.metadata.node_id()), term),
            None => {
                let heard = local.and_then(|group| group.heard_leader());
                newest_leader(image.group(partition.group)?, heard)
            }
        };
        Some((leader?, term + partition.epoch_base))
    }
}
