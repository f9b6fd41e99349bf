//! The shards of one internal topic that run on this broker. A shard starts when its partition is first needed and ends
//! with the leadership.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use futures_util::future::join_all;
use ottla_coordinator::partition_for;
use ottla_log::{Store, Table};
use ottla_proto::ids::{GroupId, NodeId, PartitionId};
use ottla_proto::limits::{COORDINATOR_LOADS, COORDINATOR_QUEUE};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::JoinHandle;

use super::bounds::Bounds;
use super::clocks::Clocks;
use super::rows::RowTable;
use super::task::{Answer, Request, Task};
use super::{CoordinatorError, Shard};
use crate::coordinator::internal_topic::InternalTopic;
use crate::metadata::Metadata;
use crate::metadata::replicas::newest_leader;
use crate::partitions::topics::{Replica, ServedTopic};

/// A shard's queue of commands.
pub type Queue<S> = mpsc::Sender<Request<S>>;

struct Running<S: Shard> {
    partition: (GroupId, PartitionId),
    queue: Queue<S>,
    task: JoinHandle<()>,
}

pub struct Shards<S: Shard> {
    pub topic: InternalTopic,
    metadata: Arc<Metadata>,
    clock: ottla_raft::Clock,
    /// Shared, so that shards can compare how long their state has been idle.
    clocks: Clocks,
    /// Called whenever a shard starts.
    config: Box<dyn Fn() -> S::Config + Send + Sync>,
    /// By partition index; `None` after [`Shards::shutdown`].
    running: Mutex<Option<HashMap<i32, Running<S>>>>,
    loads: Arc<Semaphore>,
    bounds: Arc<Bounds<S::Usage>>,
    table: Arc<RowTable>,
}

impl<S: Shard> Shards<S> {
    pub fn new(
        topic: InternalTopic,
        metadata: Arc<Metadata>,
        clock: ottla_raft::Clock,
        bounds: Arc<Bounds<S::Usage>>,
        table: Table,
        config: impl Fn() -> S::Config + Send + Sync + 'static,
    ) -> Self {
        Shards {
            topic,
            metadata,
            clocks: Clocks::new(clock.clone()),
            clock,
            config: Box::new(config),
            running: Mutex::new(Some(HashMap::new())),
            loads: Arc::new(Semaphore::new(COORDINATOR_LOADS)),
            bounds,
            table: RowTable::new(table),
        }
    }

    /// Gives the shards the store to which they evict idle state. Evictions wait for it.
    pub async fn evict_to(&self, store: Arc<dyn Store>) {
        self.table.open(store).await;
    }

    /// The topic, which is created if it does not exist.
    pub async fn ensure_topic(&self) -> Result<Arc<ServedTopic>, CoordinatorError> {
        self.topic.ensure((self.clock)()).await
    }

    /// The broker that coordinates a key. Creates the topic if it does not exist.
    pub async fn find(&self, key: &str) -> Result<NodeId, CoordinatorError> {
        let topic = self.ensure_topic().await?;
        let index = index_of(&topic, key)?;
        let (replica, own_id) = (topic.replica(index).ok(), self.metadata.node_id());
        if replica.is_some_and(|r| r.lead(-1).is_ok()) {
            return Ok(own_id);
        }
        let image = self.metadata.current();
        let partition = image.partition(self.topic.names.topic, index);
        let group = partition.and_then(|p| image.group(p.group));
        let group = group.ok_or(CoordinatorError::NotAvailable)?;
        let heard = replica.and_then(|r| r.group.heard_leader());
        let (leader, _) = newest_leader(group, heard);
        let leader = leader.filter(|id| *id != own_id);
        leader.ok_or(CoordinatorError::NotAvailable)
    }

    /// Answers waiting requests, and ends all shards once their appends are decided. The replication groups must still
    /// be running.
    pub async fn shutdown(&self) {
        let shards = self.running.lock().expect("never poisoned").take();
        let end = |shard: Running<S>| async move {
            drop(shard.queue);
            let _ = shard.task.await;
        };
        join_all(shards.into_iter().flatten().map(|(_, shard)| end(shard))).await;
    }

    pub async fn ask_partition(&self, index: i32, command: S::Command) -> Answer<S> {
        let topic = self.topic.get().ok_or(CoordinatorError::NotCoordinator)?;
        ask(self.shard(&topic, index)?, command).await
    }

    /// Starts and returns the shards of all non-empty partitions that this broker leads, by ascending partition index.
    pub fn stored(&self) -> Vec<(i32, Queue<S>)> {
        let Some(topic) = self.topic.get() else {
            return Vec::new();
        };
        let is_stored = |&index: &i32| {
            let replica = topic.replica(index);
            replica.is_ok_and(|r| r.partition.bounds().high_watermark > 0)
        };
        let stored = (0..topic.partitions()).filter(is_stored);
        stored
            .filter_map(|index| Some((index, self.shard(&topic, index).ok()?)))
            .collect()
    }

    /// Wakes the running shards whose partition this broker no longer leads, so that they end. An idle shard would
    /// notice only at its next timer. `no_op` must have no effect.
    pub fn wake_deposed(&self, no_op: impl Fn() -> S::Command) {
        let Some(topic) = self.topic.get() else {
            return;
        };
        let shards = self.running.lock().expect("never poisoned");
        for index in 0..topic.partitions() {
            let Some(shard) = shards.as_ref().and_then(|shards| shards.get(&index)) else {
                continue;
            };
            let is_led = || topic.replica(index).is_ok_and(|r| r.lead(-1).is_ok());
            if !shard.queue.is_closed() && !is_led() {
                let (command, reply) = (no_op(), oneshot::channel().0);
                // A full queue wakes it too.
                let _ = shard.queue.try_send(Request { command, reply });
            }
        }
    }

    /// A partition's shard, which is started if it is not running.
    pub fn shard(&self, topic: &ServedTopic, index: i32) -> Result<Queue<S>, CoordinatorError> {
        let replica = topic.replica(index).ok().filter(|r| r.lead(-1).is_ok());
        let replica = replica.ok_or(CoordinatorError::NotCoordinator)?;
        let mut shards = self.running.lock().expect("never poisoned");
        let shards = shards.as_mut().ok_or(CoordinatorError::NotCoordinator)?;
        let runs = |s: &&Running<S>| {
            s.partition == (replica.group.id, replica.partition.id) && !s.queue.is_closed()
        };
        if let Some(shard) = shards.get(&index).filter(runs) {
            return Ok(shard.queue.clone());
        }
        let shard = self.start(index, replica);
        let queue = shard.queue.clone();
        shards.insert(index, shard);
        Ok(queue)
    }

    fn start(&self, index: i32, replica: &Replica) -> Running<S> {
        let (queue, requests) = mpsc::channel(COORDINATOR_QUEUE);
        let task = Task::<S> {
            name: format!("{}-{index}", self.topic.names.topic),
            replica: replica.clone(),
            config: (self.config)(),
            clocks: self.clocks.clone(),
            loads: self.loads.clone(),
            bounds: self.bounds.clone(),
            table: self.table.clone(),
            requests,
        };
        Running {
            partition: (replica.group.id, replica.partition.id),
            queue,
            task: tokio::spawn(task.run()),
        }
    }
}

pub async fn ask<S: Shard>(shard: Queue<S>, command: impl Into<S::Command>) -> Answer<S> {
    let answer = put(shard, command.into()).await?;
    answer
        .await
        .unwrap_or(Err(CoordinatorError::NotCoordinator))
}

/// Queues a command and drops the queue handle, because a task ends only when the last handle is gone.
pub async fn put<S: Shard>(
    shard: Queue<S>,
    command: S::Command,
) -> Result<oneshot::Receiver<Answer<S>>, CoordinatorError> {
    let (reply, answer) = oneshot::channel();
    let sent = shard.send(Request { command, reply }).await;
    // The task has lost the leadership, or is stopping.
    sent.map_err(|_| CoordinatorError::NotCoordinator)?;
    Ok(answer)
}

/// The partition that holds a key's state.
pub fn index_of(topic: &ServedTopic, key: &str) -> Result<i32, CoordinatorError> {
    match topic.topic.partitions.len() as i32 {
        0 => Err(CoordinatorError::NotAvailable),
        partitions => Ok(partition_for(key, partitions)),
    }
}
