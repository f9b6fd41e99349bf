//! The way to the active controller, wherever it runs: in this process, or over the network. And from it to
//! the leaders that it asks to hand over.

pub(crate) mod clock_skew;
mod failure_backoff;
mod heartbeat;
pub mod producer_ids;
mod rebuilds;
pub mod registration;
pub mod rpc;
pub mod session;
mod shared_connection;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use ottla_controller::brokers::RegisterBroker;
use ottla_controller::elect_leaders::HandOver;
use ottla_controller::features::NodeFeatures;
use ottla_controller::leaders::LeaderReport;
use ottla_proto::ids::{GroupId, NodeId, PartitionId};
use ottla_proto::limits::{
    CONTROL_CALL_WAIT_MS, CONTROL_PAUSE_MS, DEAD_LETTER_WRITE_MS, FEATURES_CALL_WAIT_MS,
    LEADER_HANDOVER_WAIT_MS, LEADER_REPORT_WAIT_MS, METADATA_COMMIT_WAIT_MS,
    PARTITION_PULL_WAIT_MS, SHARE_CALL_MS, VOTERS_CALL_WAIT_MS,
};
use ottla_proto::metadata::{Image, records};
use ottla_proto::peer::{
    self, ControlReply, ControlRequest, CopiedPartition, ForwardedRequest, HandOvers,
    LeaderReports, PartitionPiece, PartitionPull, ProducerIdBlock, ProducerIdsRequest,
    Registration, TopicsToCreate, Voter, VotersRequest, control_reply, control_request,
};
use ottla_security::Principal;
use tokio::time::{Instant, timeout_at};

use crate::controller_client::failure_backoff::{FailureBackoff, search_pause};
use crate::controller_client::rpc::{CallError, Calls};
use crate::metadata::Metadata;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ControlError {
    /// Nothing happened.
    #[error("timed out looking for the active controller")]
    NoController,
    #[error("the controller rejected the request: {0}")]
    Refused(String),
    /// It may have happened.
    #[error("the controller did not respond: {0}")]
    Unknown(String),
}

/// A topic that was asked for: its name, and the error if it is not there.
pub type Made = (String, Option<(i16, String)>);

/// The sender of a request that another broker has forwarded.
pub struct ForwardedClient {
    pub address: IpAddr,
    pub listener: Arc<str>,
    pub principal: Principal,
}

/// This node's own side of controller requests, which needs no connection.
pub trait LocalController: Send + Sync {
    fn handle(&self, caller: NodeId, request: ControlRequest) -> BoxFuture<'_, ControlReply>;
}

pub struct Controllers {
    cluster_id: String,
    node_id: NodeId,
    here: Arc<dyn LocalController>,
    metadata: Arc<Metadata>,
    /// `None` where there are no other nodes.
    calls: Option<Arc<dyn Calls>>,
    registrations: FailureBackoff,
    leader_reports: FailureBackoff,
    /// When the active controller was last found to run a release before peer version 4.
    older_controller_at: Mutex<Option<Instant>>,
}

impl Controllers {
    pub fn new(
        cluster_id: String,
        here: Arc<dyn LocalController>,
        metadata: Arc<Metadata>,
        calls: Option<Arc<dyn Calls>>,
    ) -> Controllers {
        Controllers {
            cluster_id,
            node_id: metadata.node_id(),
            here,
            metadata,
            calls,
            registrations: FailureBackoff::default(),
            leader_reports: FailureBackoff::default(),
            older_controller_at: Mutex::default(),
        }
    }

    /// Answers the broker epoch.
    pub async fn register(&self, request: &RegisterBroker) -> Result<i64, ControlError> {
        let kind = control_request::Kind::Register(to_wire(request));
        let asked = self.ask(kind, CONTROL_CALL_WAIT_MS);
        match self.registrations.call(asked).await? {
            control_reply::Kind::Registered(registered) => Ok(registered.broker_epoch),
            other => Err(unexpected(&other)),
        }
    }

    /// A controller of an older release refuses.
    pub async fn report_usage(
        &self,
        usage: peer::DiskUsage,
        wait: Duration,
    ) -> Result<peer::Reservations, ControlError> {
        let kind = peer::extension::Kind::DiskUsage(usage).into();
        let reply = self.ask(kind, wait.as_millis() as u64).await?;
        reply.carried().ok_or_else(|| unexpected(&reply))
    }

    pub async fn report_leaders(
        &self,
        broker_epoch: i64,
        reports: &[LeaderReport],
    ) -> Result<(), ControlError> {
        let reports = reports.iter().map(|report| peer::LeaderReport {
            group: report.group.0,
            leader: report.leader.unwrap_or(-1),
            leader_epoch: report.leader_epoch,
            in_sync: report.in_sync.clone(),
            voters: report.voters.clone(),
            settled: Some(peer::LogId {
                term: report.settled.term,
                index: report.settled.index,
            }),
        });
        let kind = control_request::Kind::Leaders(LeaderReports {
            broker_epoch,
            reports: reports.collect(),
        });
        let asked = self.ask(kind, LEADER_REPORT_WAIT_MS);
        match self.leader_reports.call(asked).await? {
            control_reply::Kind::Done(_) => Ok(()),
            other => Err(unexpected(&other)),
        }
    }

    pub async fn allocate_producer_ids(
        &self,
        broker_epoch: i64,
    ) -> Result<ProducerIdBlock, ControlError> {
        let kind = control_request::Kind::ProducerIds(ProducerIdsRequest { broker_epoch });
        match self.ask(kind, CONTROL_CALL_WAIT_MS).await? {
            control_reply::Kind::ProducerIds(block) if block.len > 0 => Ok(block),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns an offset at which the metadata has these recoveries. Each comes with its log start offset.
    pub async fn record_recoveries(
        &self,
        image: &Image,
        logs: &[(records::Recovery, i64)],
    ) -> Result<i64, ControlError> {
        use peer::extension::Kind;
        let (partitions, start_offsets) = logs.iter().copied().unzip();
        let kind = if image.records_recovered_starts() {
            Kind::RecoveredLogs(peer::RecoveredLogs {
                partitions,
                start_offsets,
            })
            .into()
        } else {
            if logs.iter().any(|(_, start_offset)| *start_offset > 0) {
                tracing::warn!("{}", crate::metadata::recoveries::STARTS_NOT_RECORDED);
            }
            Kind::Recoveries(peer::Recoveries { partitions }).into()
        };
        match self.ask(kind, CONTROL_CALL_WAIT_MS).await? {
            control_reply::Kind::MetadataOffset(offset) => Ok(offset),
            other => Err(unexpected(&other)),
        }
    }

    /// Makes topics with the cluster's defaults. Returns once this node's image has them.
    pub async fn create_topics(&self, names: Vec<String>) -> Result<Vec<Made>, ControlError> {
        let kind = control_request::Kind::CreateTopics(TopicsToCreate { names });
        self.create(kind).await
    }

    pub(crate) async fn create_dead_letter_topic(&self, name: &str) -> Result<(), String> {
        let kind = peer::extension::Kind::CreateDeadLetterTopic(name.to_owned());
        let mut made = self.create(kind.into()).await.map_err(|e| e.to_string())?;
        let error = made.pop().and_then(|(_, error)| error);
        error.map_or(Ok(()), |(_, why)| Err(why))
    }

    async fn create(&self, kind: control_request::Kind) -> Result<Vec<Made>, ControlError> {
        match self.ask(kind, CONTROL_CALL_WAIT_MS).await? {
            control_reply::Kind::CreatedTopics(created) => {
                self.catch_up(created.metadata_offset).await;
                let made = created.topics.into_iter().map(|topic| {
                    let error = i16::try_from(topic.error_code).unwrap_or(-1);
                    let error = (error != 0).then_some((error, topic.error_message));
                    (topic.name, error)
                });
                Ok(made.collect())
            }
            other => Err(unexpected(&other)),
        }
    }

    /// Hands on a client's request; the answer as it goes out. What it changed is in this node's image then.
    pub async fn forward(
        &self,
        frame: Bytes,
        listener: &str,
        address: IpAddr,
        principal: &Principal,
    ) -> Result<Bytes, ControlError> {
        let kind = control_request::Kind::Forwarded(ForwardedRequest {
            frame,
            listener: listener.to_owned(),
            address: address.to_string(),
            principal: Some(principal.name().to_owned()),
        });
        match self.ask(kind, CONTROL_CALL_WAIT_MS).await? {
            control_reply::Kind::Forwarded(reply) => {
                self.catch_up(reply.metadata_offset).await;
                Ok(reply.frame)
            }
            other => Err(unexpected(&other)),
        }
    }

    /// Asks the leaders of these groups to hand them over, all at once. Why not, for each that stayed.
    pub async fn hand_over(&self, groups: &[HandOver]) -> BTreeMap<GroupId, String> {
        let mut of_leader: BTreeMap<NodeId, Vec<&HandOver>> = BTreeMap::new();
        for group in groups {
            of_leader.entry(group.leader).or_default().push(group);
        }
        let asked = of_leader.into_iter().map(|(leader, groups)| async move {
            let answer = self.ask_leader(leader, &groups).await;
            answer.unwrap_or_else(|error| {
                let why = format!("The request was not sent to leader {leader}: {error}");
                groups.iter().map(|g| (g.group, why.clone())).collect()
            })
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    async fn ask_leader(
        &self,
        leader: NodeId,
        groups: &[&HandOver],
    ) -> Result<Vec<(GroupId, String)>, ControlError> {
        let groups = groups.iter().map(|hand_over| peer::HandOver {
            group: hand_over.group.0,
            leader_epoch: hand_over.leader_epoch,
            to: hand_over.to,
        });
        let groups = groups.collect();
        let kind = control_request::Kind::HandOvers(HandOvers { groups });
        let wait_ms = LEADER_HANDOVER_WAIT_MS + CONTROL_PAUSE_MS;
        match self.ask_node(leader, kind, wait_ms).await? {
            control_reply::Kind::HandedOver(handed) => {
                let stayed = handed.results.into_iter().filter(|r| !r.failed.is_empty());
                Ok(stayed.map(|r| (GroupId(r.group), r.failed)).collect())
            }
            other => Err(unexpected(&other)),
        }
    }

    /// Asks a partition's leader for what its copy in another group lacks.
    pub async fn pull(
        &self,
        leader: NodeId,
        asked: PartitionPull,
    ) -> Result<PartitionPiece, ControlError> {
        let kind = control_request::Kind::Pull(asked);
        match self.ask_node(leader, kind, PARTITION_PULL_WAIT_MS).await? {
            control_reply::Kind::Piece(piece) => Ok(piece),
            other => Err(unexpected(&other)),
        }
    }

    /// Says that a partition's copy is complete, or that another one is needed.
    pub async fn partition_copied(
        &self,
        copy: PartitionId,
        failed: bool,
    ) -> Result<(), ControlError> {
        let copy = copy.0;
        let kind = control_request::Kind::Copied(CopiedPartition { copy, failed });
        match self.ask(kind, CONTROL_CALL_WAIT_MS).await? {
            control_reply::Kind::Done(_) => Ok(()),
            other => Err(unexpected(&other)),
        }
    }

    /// The voters of the metadata quorum, as its leader sees them. All are asked, and told whether this node is about to
    /// stop. `None`: nobody could say.
    pub async fn voters(&self, leaves: bool) -> Option<Vec<Voter>> {
        let voters = self.metadata.known_voters().ids();
        let asked = voters.iter().map(|node| {
            let kind = control_request::Kind::Voters(VotersRequest { leaves });
            self.ask_node(*node, kind, VOTERS_CALL_WAIT_MS)
        });
        let mut answers = join_all(asked).await.into_iter();
        answers.find_map(|answer| match answer {
            Ok(control_reply::Kind::Voters(told)) => Some(told.voters),
            // Of an earlier release, which knows no such question: nothing is held up for it.
            Err(ControlError::Refused(_)) => Some(Vec::new()),
            _ => None,
        })
    }

    /// Asks every voter and every registered broker for the feature levels that it supports.
    pub async fn node_features(&self) -> NodeFeatures {
        let image = self.metadata.current();
        let brokers = image.brokers().map(|broker| broker.id);
        let nodes: BTreeSet<NodeId> = brokers.chain(self.metadata.known_voters().ids()).collect();
        let ask = async |node: NodeId| {
            let kind = control_request::Kind::Features(peer::Done {});
            match self.ask_node(node, kind, FEATURES_CALL_WAIT_MS).await {
                Ok(control_reply::Kind::Features(reply)) => {
                    features_from_wire(reply.features).map_err(str::to_owned)
                }
                Ok(other) => Err(format!("unexpected response {other:?}")),
                Err(ControlError::Refused(why) | ControlError::Unknown(why)) => Err(why),
                Err(error) => Err(error.to_string()),
            }
        };
        let replies = join_all(nodes.iter().map(|node| ask(*node))).await;
        nodes.into_iter().zip(replies).collect()
    }

    /// The offset up to which the active controller has applied the metadata.
    pub async fn metadata_offset(&self) -> Result<i64, ControlError> {
        let kind = control_request::Kind::MetadataOffset(peer::Done {});
        match self.ask(kind, CONTROL_CALL_WAIT_MS).await? {
            control_reply::Kind::MetadataOffset(offset) => Ok(offset),
            other => Err(unexpected(&other)),
        }
    }

    /// Sends a broker, which may be this one, a request about `count` partitions. Returns Kafka's error code for each.
    pub async fn error_codes(
        &self,
        broker: NodeId,
        kind: control_request::Kind,
        count: usize,
        wait_ms: u64,
    ) -> Result<Vec<i16>, ControlError> {
        match self.ask_node(broker, kind, wait_ms).await? {
            control_reply::Kind::ErrorCodes(reply) if reply.codes.len() == count => {
                let code = |code| i16::try_from(code).unwrap_or(-1);
                Ok(reply.codes.into_iter().map(code).collect())
            }
            other => Err(unexpected(&other)),
        }
    }

    /// Sends a broker calls about share groups.
    pub async fn share_calls(
        &self,
        broker: NodeId,
        calls: peer::ShareCalls,
    ) -> Result<peer::ShareAnswers, ControlError> {
        let kind = control_request::Kind::Share(calls);
        match self.ask_node(broker, kind, SHARE_CALL_MS).await? {
            control_reply::Kind::Share(answers) => Ok(answers),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns once the partition's leader has committed the batch.
    pub(crate) async fn dead_letters(
        &self,
        leader: NodeId,
        letters: peer::DeadLetters,
    ) -> Result<(), ControlError> {
        let kind = peer::extension::Kind::DeadLetters(letters).into();
        match self.ask_node(leader, kind, DEAD_LETTER_WRITE_MS).await? {
            control_reply::Kind::Done(_) => Ok(()),
            other => Err(unexpected(&other)),
        }
    }

    /// A node that is starting, or runs an older release, refuses.
    pub(crate) async fn probe(
        &self,
        node: NodeId,
        probe: peer::Probe,
        wait_ms: u64,
    ) -> Result<peer::Probed, ControlError> {
        let kind = peer::extension::Kind::Probe(probe).into();
        let reply = self.ask_node(node, kind, wait_ms).await?;
        reply.carried().ok_or_else(|| unexpected(&reply))
    }

    /// Asks a node for what it answers whether or not it is the active controller.
    pub(crate) async fn ask_node(
        &self,
        node: NodeId,
        kind: control_request::Kind,
        wait_ms: u64,
    ) -> Result<control_reply::Kind, ControlError> {
        let request = ControlRequest {
            cluster_id: self.cluster_id.clone(),
            kind: Some(kind),
        };
        let deadline = Instant::now() + Duration::from_millis(wait_ms);
        let answer = async {
            if node == self.node_id {
                return Ok(self.here.handle(node, request).await.kind);
            }
            let calls = self.calls.as_ref();
            let calls =
                calls.ok_or_else(|| ControlError::Unknown("this node runs alone".into()))?;
            let failed = |error: CallError| match error {
                CallError::Unsupported { .. } => ControlError::Refused(error.to_string()),
                _ => ControlError::Unknown(error.to_string()),
            };
            let answer = calls.call(node, request, deadline).await;
            Ok(answer.map_err(failed)?.kind)
        };
        let answer = timeout_at(deadline, answer).await;
        let late = |_| ControlError::Unknown("timed out waiting for a response".into());
        match answer.map_err(late)?? {
            Some(control_reply::Kind::Refused(why)) => Err(ControlError::Refused(why)),
            Some(kind) => Ok(kind),
            None => Err(ControlError::Unknown("empty response".into())),
        }
    }

    pub(crate) async fn catch_up(&self, offset: i64) {
        let mut image = self.metadata.watch();
        let reached = image.wait_for(|image| image.applied_offset() >= offset);
        let wait = Duration::from_millis(METADATA_COMMIT_WAIT_MS);
        if tokio::time::timeout(wait, reached).await.is_err() {
            tracing::warn!(offset, "timed out waiting for metadata to reach offset");
        }
    }

    /// Asks whoever is the active controller, for as long as there is none that takes it.
    pub(crate) async fn ask(
        &self,
        kind: control_request::Kind,
        wait_ms: u64,
    ) -> Result<control_reply::Kind, ControlError> {
        let deadline = Instant::now() + Duration::from_millis(wait_ms);
        let request = ControlRequest {
            cluster_id: self.cluster_id.clone(),
            kind: Some(kind),
        };
        for round in 0.. {
            match self.try_ask(round, &request, deadline).await {
                Some(control_reply::Kind::Refused(why)) => return Err(ControlError::Refused(why)),
                Some(control_reply::Kind::Failed(why)) => return Err(ControlError::Unknown(why)),
                Some(control_reply::Kind::NotController(_)) | None => {}
                Some(kind) => return Ok(kind),
            }
            let pause = Instant::now() + search_pause(round);
            if pause >= deadline {
                break;
            }
            tokio::time::sleep_until(pause).await;
        }
        Err(ControlError::NoController)
    }

    /// `None`: nobody was reached.
    async fn try_ask(
        &self,
        round: usize,
        request: &ControlRequest,
        deadline: Instant,
    ) -> Option<control_reply::Kind> {
        let node = self.candidate(round)?;
        if node == self.node_id {
            // Cut off from the others, it would wait for them as long as that lasts.
            let answer = timeout_at(deadline, self.here.handle(node, request.clone()));
            let late = |_| {
                Some(control_reply::Kind::Failed(
                    "timed out waiting for a response".into(),
                ))
            };
            return answer.await.map_or_else(late, |reply| reply.kind);
        }
        match self
            .calls
            .as_ref()?
            .call(node, request.clone(), deadline)
            .await
        {
            Ok(reply) => reply.kind,
            Err(CallError::NotTaken(why)) => {
                tracing::debug!(node, why, "a controller is not reached");
                None
            }
            Err(error @ CallError::Unsupported { .. }) => {
                Some(control_reply::Kind::Refused(error.to_string()))
            }
            Err(CallError::Unknown(why)) => Some(control_reply::Kind::Failed(why)),
        }
    }

    /// The leader of the quorum as this node knows it, and every other round somebody who may know better.
    fn candidate(&self, round: usize) -> Option<NodeId> {
        let leader = self.metadata.leader_node();
        if let Some(leader) = leader.filter(|_| round.is_multiple_of(2)) {
            return Some(leader);
        }
        let voters = self.metadata.known_voters().ids();
        voters
            .get(round / 2 % voters.len().max(1))
            .copied()
            .or(leader)
    }
}

fn unexpected(kind: &control_reply::Kind) -> ControlError {
    ControlError::Unknown(format!("unexpected response type: {kind:?}"))
}

/// Set once the node belongs to a cluster: addresses are looked up before there is metadata.
pub type LateMetadata = Arc<OnceLock<Arc<Metadata>>>;

/// A registration as the peer protocol carries it.
pub fn to_wire(request: &RegisterBroker) -> Registration {
    let listeners = request.listeners.iter().map(|listener| records::Listener {
        name: listener.name.clone(),
        host: listener.host.clone(),
        port: listener.port.into(),
        security_protocol: listener.security_protocol.into(),
    });
    Registration {
        broker: Some(records::RegisterBroker {
            broker_id: request.broker_id,
            incarnation_id: Some(request.incarnation_id.into()),
            rack: request.rack.clone().unwrap_or_default(),
            listeners: listeners.collect(),
            log_dirs: request.log_dirs.iter().map(|id| (*id).into()).collect(),
            drained: request.drained,
            cordoned: request.cordoned,
            ..records::RegisterBroker::default()
        }),
        features: features_to_wire(&request.features),
    }
}

pub fn features_to_wire(features: &[(String, i16, i16)]) -> Vec<peer::SupportedFeature> {
    let feature = |(name, min, max): &(String, i16, i16)| peer::SupportedFeature {
        name: name.clone(),
        min_level: i32::from(*min),
        max_level: i32::from(*max),
    };
    features.iter().map(feature).collect()
}

pub fn features_from_wire(
    features: Vec<peer::SupportedFeature>,
) -> Result<Vec<(String, i16, i16)>, &'static str> {
    let level = |level: i32| i16::try_from(level).map_err(|_| "a feature level is out of range");
    let feature =
        |f: peer::SupportedFeature| Ok((f.name, level(f.min_level)?, level(f.max_level)?));
    features.into_iter().map(feature).collect()
}
