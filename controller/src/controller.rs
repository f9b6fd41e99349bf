//! The controller in motion: takes requests one at a time, decides on the newest image, and answers
//! once the decision is committed.
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ottla_proto::config::ServerConfig;
use ottla_proto::ids::{GroupId, NodeId, PartitionId};
use ottla_proto::limits::{METADATA_BATCH_BYTES, METADATA_BATCH_LIMIT, METADATA_RECORD_BYTES};
use ottla_proto::metadata::{
    Image, MetadataRecord, OTTLA_VERSION, encoded_len, is_internal_topic, required_level,
};
use ottla_proto::peer::{DiskUsage, Reservations};
use thiserror::Error;
use tokio::time::Instant;
use uuid::Uuid;

use crate::Decision;
use crate::alter_configs::{self, AlterConfigs};
use crate::balance::{self, Blocked, Plan, Replacement};
use crate::bootstrap::{self, BootstrapError};
use crate::brokers::{self, Heartbeat, HeartbeatReply, RegisterBroker, RegisterError, StaleBroker};
use crate::create_partitions::{self, CreatePartitions};
use crate::create_topics::{self, CreateTopicError, CreateTopics};
use crate::delete_topics::{self, TopicKey};
use crate::empty_groups::EmptyGroups;
use crate::features::{self, FeatureError, NodeFeatures, UpdateFeatures};
use crate::leaders::{self, LeaderReport};
use crate::log::{AppendError, MetadataLog};
use crate::partition_moves;
use crate::producer_ids::{self, AllocateError, ProducerIdBlock};
use crate::reassignments::{self, AlterReassignments};
use crate::refusal_log::RefusalLog;
use crate::refusals;
use crate::sessions::Sessions;
use crate::space::Space;

/// Bytes that Kafka's record format adds to each record, at most.
const RECORD_OVERHEAD_BYTES: usize = 24;

/// The request as a whole did not go through; nothing of it is known to be done.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum ControllerError {
    /// NOT_CONTROLLER; UNKNOWN_SERVER_ERROR or REQUEST_TIMED_OUT for the others.
    #[error(transparent)]
    Append(#[from] AppendError),
    /// POLICY_VIOLATION
    #[error(
        "the request needs {0} bytes of metadata records, more than {METADATA_BATCH_BYTES}: split it"
    )]
    TooLarge(usize),
}

pub struct Controller<L> {
    log: L,
    server: ServerConfig,
    /// One decision at a time. Holds the leader epoch whose image is complete: see `ready`.
    deciding: tokio::sync::Mutex<Option<i32>>,
    sessions: Mutex<Sessions>,
    space: Mutex<Space>,
    empty_groups: Mutex<EmptyGroups>,
    refused: RefusalLog,
}

impl<L: MetadataLog> Controller<L> {
    pub fn new(log: L, server: ServerConfig) -> Self {
        let timeout = Duration::from_millis(server.lifecycle.session_timeout_ms);
        Self {
            log,
            server,
            deciding: tokio::sync::Mutex::new(None),
            sessions: Mutex::new(Sessions::new(timeout)),
            space: Mutex::default(),
            empty_groups: Mutex::default(),
            refused: RefusalLog::default(),
        }
    }

    /// What is committed and replayed here.
    pub fn image(&self) -> Arc<Image> {
        self.log.image()
    }

    /// The offset of an image that holds everything committed so far. A newly elected controller first catches up with
    /// what its predecessors committed.
    pub async fn committed_offset(&self) -> Result<i64, ControllerError> {
        self.run(|image, _| Decision::reply(image.applied_offset()))
            .await
    }

    /// Makes the cluster, if the log is empty.
    pub async fn bootstrap(
        &self,
        cluster_id: &str,
    ) -> Result<Result<(), BootstrapError>, ControllerError> {
        self.run(|image, _| bootstrap::decide(image, cluster_id))
            .await
    }

    pub async fn create_topics(
        &self,
        request: &CreateTopics,
    ) -> Result<create_topics::Reply, ControllerError> {
        let decide = |image: &Image, server: &ServerConfig| {
            let (new_id, oversized) = (&mut || new_topic_id(image), self.space().meter.oversized());
            create_topics::decide_avoiding(image, server, request, new_id, oversized)
        };
        let reply = self.run(decide).await?;
        for (topic, result) in &reply {
            refusals::report(topic, result);
            // Clients routinely create a topic to make sure that it exists, and coordinators report their own topics.
            if let Err(error) = result
                && !request.validate_only
                && !is_internal_topic(topic)
                && !matches!(error, CreateTopicError::Exists(_))
            {
                self.refused
                    .warn(format_args!("create topic {topic}"), error);
            }
        }
        Ok(reply)
    }

    pub async fn create_partitions(
        &self,
        request: &CreatePartitions,
    ) -> Result<create_partitions::Reply, ControllerError> {
        let reply = self.run(|image, _| {
            create_partitions::decide_avoiding(image, request, self.space().meter.oversized())
        });
        let reply = reply.await?;
        for (topic, result) in &reply {
            refusals::report(topic, result);
        }
        Ok(reply)
    }

    pub async fn delete_topics(
        &self,
        keys: &[TopicKey],
    ) -> Result<delete_topics::Reply, ControllerError> {
        self.run(|image, server| delete_topics::decide(image, server, keys))
            .await
    }

    pub async fn alter_configs(
        &self,
        request: &AlterConfigs,
    ) -> Result<alter_configs::Reply, ControllerError> {
        let reply = self.run(|image, server| alter_configs::decide(image, server, request));
        let reply = reply.await?;
        for (resource, result) in &reply {
            if let Err(error) = result
                && !request.validate_only
            {
                self.refused
                    .warn(format_args!("alter the configs of {resource}"), error);
            }
        }
        Ok(reply)
    }

    pub async fn alter_reassignments(
        &self,
        request: &AlterReassignments,
    ) -> Result<reassignments::Reply, ControllerError> {
        let reply = self.run(|image, _| reassignments::decide(image, request));
        let reply = reply.await?;
        for (topic, _, result) in &reply {
            refusals::report(topic, result);
        }
        Ok(reply)
    }

    /// A partition's copy in another group is complete, or failed and is to be begun anew.
    pub async fn partition_copied(
        &self,
        copy: PartitionId,
        failed: bool,
    ) -> Result<(), ControllerError> {
        self.run(|image, _| partition_moves::decide(image, copy, failed))
            .await
    }

    pub async fn allocate_producer_ids(
        &self,
        broker_id: NodeId,
        broker_epoch: i64,
    ) -> Result<Result<ProducerIdBlock, AllocateError>, ControllerError> {
        self.run(|image, _| producer_ids::decide(image, broker_id, broker_epoch))
            .await
    }

    pub async fn update_features(
        &self,
        request: &UpdateFeatures,
    ) -> Result<Result<(), FeatureError>, ControllerError> {
        self.run(|image, _| features::decide(image, request)).await
    }

    /// As [`Controller::update_features`], and raises a level only if all of `nodes` support it.
    pub async fn update_features_for(
        &self,
        request: &UpdateFeatures,
        nodes: &NodeFeatures,
    ) -> Result<Result<(), FeatureError>, ControllerError> {
        self.run(|image, _| features::decide_for(image, request, nodes))
            .await
    }

    /// Answers the broker epoch.
    pub async fn register_broker(
        &self,
        request: &RegisterBroker,
        now: Instant,
    ) -> Result<Result<i64, RegisterError>, ControllerError> {
        let decide = |image: &Image, _: &ServerConfig| {
            let known = image.broker(request.broker_id);
            let is_alive = known.is_some_and(|b| self.sessions().is_alive(b.id, b.epoch, now));
            brokers::register(image, is_alive, request)
        };
        let reply = self.run(decide).await?;
        if let Ok(epoch) = reply {
            self.sessions().touch(request.broker_id, epoch, now);
        }
        Ok(reply)
    }

    /// Does not wait for other decisions unless it changes something.
    pub async fn heartbeat(
        &self,
        request: &Heartbeat,
        now: Instant,
    ) -> Result<Result<HeartbeatReply, StaleBroker>, ControllerError> {
        if self.log.leader_epoch().is_none() {
            return Err(AppendError::NotController.into());
        }
        let decision = brokers::heartbeat(&self.log.image(), request);
        if decision.reply.is_ok() {
            self.sessions()
                .touch(request.broker_id, request.broker_epoch, now);
        }
        if decision.reply.is_ok() && decision.records.is_empty() {
            return Ok(decision.reply);
        }
        // The image may be behind the broker's registration, too.
        let reply = self
            .run(|image, _| brokers::heartbeat(image, request))
            .await?;
        if reply.is_ok() {
            self.sessions()
                .touch(request.broker_id, request.broker_epoch, now);
        }
        Ok(reply)
    }

    /// Fences brokers that have not been heard of for `broker.session.timeout.ms`, and answers which.
    /// To be called a few times per timeout.
    pub async fn fence_expired(&self, now: Instant) -> Result<Vec<NodeId>, ControllerError> {
        let decide = |image: &Image, _: &ServerConfig| {
            let sessions = self.sessions();
            brokers::fence_expired(image, &|id, epoch| sessions.is_alive(id, epoch, now))
        };
        let fenced = self.run_at(now, decide).await?;
        for id in &fenced {
            tracing::warn!(broker = id, "fenced a broker whose session expired");
        }
        Ok(fenced)
    }

    /// Begins the moves that repair and balance placement. To be called every second or so; answers the moves.
    pub async fn balance(&self, now: Instant) -> Result<Vec<Replacement>, ControllerError> {
        let decide = |image: &Image, server: &ServerConfig| {
            let mut plan = self.plan(image, server, now);
            for reverted in &plan.reverted {
                self.space().note_reverted(reverted, now);
            }
            self.space().meter.note(&plan, now);
            let blocked = self.explain(image, &mut plan);
            self.space().blocked = Some((now, blocked));
            plan.decision
        };
        self.run_at(now, decide).await
    }

    /// The repairs that [`Controller::balance`] cannot make. After a call of that with the same `now`, it plans nothing.
    pub async fn blocked_repairs(&self, now: Instant) -> Result<Blocked, ControllerError> {
        let decide = |image: &Image, server: &ServerConfig| {
            let known = self.space().blocked.take_if(|(at, _)| *at == now);
            Decision::reply(match known {
                Some((_, blocked)) => blocked,
                None => self.explain(image, &mut self.plan(image, server, now)),
            })
        };
        self.run_at(now, decide).await
    }

    fn explain(&self, image: &Image, plan: &mut Plan) -> Blocked {
        let (mut space, mut blocked) = (self.space(), std::mem::take(&mut plan.blocked));
        space.explain(&plan.space, &mut blocked);
        space.explain_corruption(image);
        blocked
    }

    /// The load of each broker, and the steps that balancing would take if it were enabled.
    pub async fn balance_plan(
        &self,
        now: Instant,
    ) -> Result<ottla_base::balance::Plan, ControllerError> {
        let inputs = |image: &Image, server: &ServerConfig| {
            let gone = self.gone(image, server, now);
            let space = self.space().update(image, self.session_timeout(), now);
            let loads = self.space().meter.loads(image, server, now);
            let image = Arc::new(image.clone());
            Decision::reply((image, gone, space, loads, server.replication.rebalance))
        };
        let (image, gone, space, loads, enabled) = self.run_at(now, inputs).await?;
        // Many decisions on a large cluster take seconds.
        let preview =
            tokio::task::spawn_blocking(move || balance::preview(image, &gone, space, loads));
        let mut plan = preview
            .await
            .map_err(|error| AppendError::Storage(error.to_string()))?;
        plan.enabled = enabled;
        Ok(plan)
    }

    /// Why moves lacked disk space or met corrupt data at the last call of [`Controller::blocked_repairs`], in phrases for operators.
    pub fn space_problems(&self) -> Vec<String> {
        self.space().problems.clone()
    }

    /// Takes a broker's sizes and free space. Answers which moves into its groups may copy data.
    pub async fn report_usage(
        &self,
        broker_id: NodeId,
        usage: DiskUsage,
        now: Instant,
    ) -> Result<Reservations, ControllerError> {
        let mut ready = self.deciding.lock().await;
        self.ready(&mut ready, now).await?;
        let (image, timeout) = (self.log.image(), self.session_timeout());
        Ok(self.space().report(&image, broker_id, usage, timeout, now))
    }

    fn plan(&self, image: &Image, server: &ServerConfig, now: Instant) -> Plan {
        let gone = self.gone(image, server, now);
        let was_full = self.sessions().recently_full(image, now);
        let space = self.space().update(image, self.session_timeout(), now);
        let loads = self.space().meter.loads(image, server, now);
        balance::plan(
            image,
            &gone,
            &was_full,
            space,
            &loads,
            server.replication.rebalance,
        )
    }

    fn session_timeout(&self) -> Duration {
        Duration::from_millis(self.server.lifecycle.session_timeout_ms)
    }

    /// Brokers that have been offline or degraded for `ottla.broker.replace.after.ms`.
    fn gone(&self, image: &Image, server: &ServerConfig, now: Instant) -> BTreeSet<NodeId> {
        let after = server.replication.replace_after_ms;
        // Asked in any case, so that it is known since when who is gone.
        let after = after.map_or(Duration::MAX, Duration::from_millis);
        let failing = self.space().failing();
        self.sessions().gone_for(after, image, &failing, now)
    }

    /// Removes groups that have been empty for a while, and answers which. To be called every second or so.
    pub async fn remove_empty_groups(&self, now: Instant) -> Result<Vec<GroupId>, ControllerError> {
        let decide = |image: &Image, _: &ServerConfig| {
            let mut empty = self.empty_groups.lock().expect("never poisoned");
            empty.decide(image, now)
        };
        self.run_at(now, decide).await
    }

    pub async fn unregister_broker(
        &self,
        id: NodeId,
    ) -> Result<Result<(), StaleBroker>, ControllerError> {
        let reply = self.run(|image, _| brokers::unregister(image, id)).await?;
        if reply.is_ok() {
            self.sessions().remove(id);
        }
        Ok(reply)
    }

    pub async fn report_leaders(
        &self,
        broker_id: NodeId,
        broker_epoch: i64,
        reports: &[LeaderReport],
    ) -> Result<Result<(), StaleBroker>, ControllerError> {
        self.run(|image, _| leaders::decide(image, broker_id, broker_epoch, reports))
            .await
    }

    /// Decides on the newest image, and returns the reply once the records are committed as one batch.
    pub(crate) async fn run<R>(
        &self,
        decide: impl FnOnce(&Image, &ServerConfig) -> Decision<R>,
    ) -> Result<R, ControllerError> {
        self.run_at(Instant::now(), decide).await
    }

    async fn run_at<R>(
        &self,
        now: Instant,
        decide: impl FnOnce(&Image, &ServerConfig) -> Decision<R>,
    ) -> Result<R, ControllerError> {
        let mut ready = self.deciding.lock().await;
        let leader_epoch = self.ready(&mut ready, now).await?;
        let image = self.log.image();
        let Decision { records, reply } = self.decide_on(&image, decide);
        self.commit(&mut ready, leader_epoch, &image, records)
            .await?;
        Ok(reply)
    }

    /// As [`Controller::run`], for a decision that may exceed one batch. After a failure, a prefix of its records may be
    /// committed.
    pub(crate) async fn run_in_batches<R>(
        &self,
        decide: impl FnOnce(&Image) -> Decision<R>,
    ) -> Result<R, ControllerError> {
        let mut ready = self.deciding.lock().await;
        let leader_epoch = self.ready(&mut ready, Instant::now()).await?;
        let image = self.log.image();
        let Decision { records, reply } = decide(&image);
        for batch in batches(records) {
            self.commit(&mut ready, leader_epoch, &image, batch).await?;
        }
        Ok(reply)
    }

    async fn commit(
        &self,
        ready: &mut Option<i32>,
        leader_epoch: i32,
        image: &Image,
        records: Vec<MetadataRecord>,
    ) -> Result<(), ControllerError> {
        if records.is_empty() {
            return Ok(());
        }
        check_size(&records).inspect_err(|error| METADATA_BATCH_LIMIT.reached(error))?;
        check_level(image, records.iter().map(required_level))?;
        // Whatever the outcome, and if this future is dropped: without an answer the records may
        // come later, so the next decision starts with a barrier.
        *ready = None;
        self.log.append(leader_epoch, records).await?;
        *ready = Some(leader_epoch);
        Ok(())
    }

    /// The leader epoch of this node, once the image holds all that earlier leaders, and earlier
    /// appends without an answer, have left in the log. Deciding on less could give an id out twice.
    async fn ready(&self, ready: &mut Option<i32>, now: Instant) -> Result<i32, AppendError> {
        let leader_epoch = self.log.leader_epoch().ok_or(AppendError::NotController)?;
        if *ready != Some(leader_epoch) {
            self.log.barrier(leader_epoch).await?;
            self.space().activate(leader_epoch);
            self.sessions()
                .activate(leader_epoch, &self.log.image(), now);
            *ready = Some(leader_epoch);
        }
        Ok(leader_epoch)
    }

    /// The server's configuration as it is now: with the dynamic defaults of all brokers.
    pub(crate) fn decide_on<R>(
        &self,
        image: &Image,
        decide: impl FnOnce(&Image, &ServerConfig) -> Decision<R>,
    ) -> Decision<R> {
        let dynamic = image.broker_configs(None);
        if dynamic.is_empty() {
            return decide(image, &self.server);
        }
        match self.server.with_dynamic(dynamic, &Default::default()) {
            Ok(server) => decide(image, &server),
            Err(errors) => {
                tracing::error!(%errors, "ignoring the cluster-wide dynamic configuration: it is invalid on this node");
                decide(image, &self.server)
            }
        }
    }

    pub(crate) fn space(&self) -> MutexGuard<'_, Space> {
        self.space.lock().expect("never poisoned")
    }

    fn sessions(&self) -> MutexGuard<'_, Sessions> {
        self.sessions.lock().expect("no holder of the lock panics")
    }
}

/// Refuses records that need a higher feature level than the cluster has: some node may be unable to read them.
fn check_level(image: &Image, levels: impl Iterator<Item = i16>) -> Result<(), ControllerError> {
    match levels.max() {
        Some(level) if level > image.feature(OTTLA_VERSION) => {
            let why =
                format!("the request needs {OTTLA_VERSION} {level}; raise it with kafka-features");
            Err(AppendError::Storage(why).into())
        }
        _ => Ok(()),
    }
}

fn check_size(records: &[MetadataRecord]) -> Result<(), ControllerError> {
    let sizes = records.iter().map(encoded_len);
    let largest = sizes.clone().max().unwrap_or(0);
    let all = sizes.map(|bytes| bytes + RECORD_OVERHEAD_BYTES).sum();
    match largest > METADATA_RECORD_BYTES || all > METADATA_BATCH_BYTES {
        true => Err(ControllerError::TooLarge(all)),
        false => Ok(()),
    }
}

/// Splits records into batches of at most [`METADATA_BATCH_BYTES`], in order.
fn batches(records: Vec<MetadataRecord>) -> Vec<Vec<MetadataRecord>> {
    let (mut batches, mut batch, mut bytes) = (Vec::new(), Vec::new(), 0);
    for record in records {
        let size = encoded_len(&record) + RECORD_OVERHEAD_BYTES;
        if bytes + size > METADATA_BATCH_BYTES {
            batches.push(std::mem::take(&mut batch));
            bytes = 0;
        }
        bytes += size;
        batch.push(record);
    }
    batches.push(batch);
    batches
}

/// Kafka's tools take a topic id that starts with a dash, in their base64, for an option.
pub(crate) fn new_topic_id(image: &Image) -> Uuid {
    loop {
        let id = Uuid::new_v4();
        let starts_with_dash = id.as_bytes()[0] >> 2 == 62;
        if !starts_with_dash && image.topic_by_id(id).is_none() {
            return id;
        }
    }
}

mod liveness;
#[cfg(test)]
mod tests;
