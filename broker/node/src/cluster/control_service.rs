//! What this node does as the active controller for brokers that ask, and as a leader for the active controller:
//! the answering side of `controller_client/mod.rs`.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, OnceLock, Weak};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use ottla_controller::brokers::{RegisterBroker, supported_features};
use ottla_controller::create_topics::{CreateTopicError, CreateTopics, NewTopic, auto_topic};
use ottla_controller::leaders::LeaderReport;
use ottla_controller::{AppendError, Controller, ControllerError};
use ottla_proto::ids::{GroupId, LogPosition, NodeId, PartitionId};
use ottla_proto::metadata::records;
use ottla_proto::peer::{
    self, ControlReply, ControlRequest, CreatedTopic, CreatedTopics, Done, ForwardedReply,
    ForwardedRequest, HandOverResult, HandOvers, HandedOver, LeaderReports, ProducerIdBlock,
    Registered, Registration, TopicsToCreate, Voters, control_reply, control_request,
};
use ottla_raft::Groups;
use ottla_security::Principal;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::cluster::controller_takeover::Searches;
use crate::cluster::partition_migration;
use crate::cluster::preferred_leader;
use crate::cluster::session_service::Sessions;
use crate::controller_client::{
    ForwardedClient, LocalController, features_from_wire, features_to_wire,
};
use crate::health::Health;
use crate::links::{self, Links};
use crate::metadata::Metadata;
use crate::security::audit::AuditLog;
use crate::share::{ShareGroups, dead_letters};
use crate::transactions::Transactions;

type Reply = Result<control_reply::Kind, Refused>;

/// Why there is no answer of the wanted kind.
enum Refused {
    NotController,
    /// For good.
    Because(String),
    /// It may have happened.
    Unknown(String),
}

impl From<ControllerError> for Refused {
    fn from(error: ControllerError) -> Refused {
        match error {
            ControllerError::Append(AppendError::NotController) => Refused::NotController,
            ControllerError::Append(error) => Refused::Unknown(error.to_string()),
            error => Refused::Because(error.to_string()),
        }
    }
}

fn refused(why: impl ToString) -> Refused {
    Refused::Because(why.to_string())
}

fn running<T>(service: &OnceLock<Weak<T>>) -> Result<Arc<T>, Refused> {
    let service = service.get().and_then(Weak::upgrade);
    service.ok_or_else(|| refused("the node is starting or stopping"))
}

fn error_codes(codes: Vec<i16>) -> control_reply::Kind {
    let codes = codes.into_iter().map(i32::from).collect();
    control_reply::Kind::ErrorCodes(peer::ErrorCodes { codes })
}

const ALONE: &str = "the controller runs alone and now restarts itself to accept other brokers. If this repeats, see \
    the controller's log";

/// The Kafka API handlers, for client requests that another broker forwards to the controller.
pub trait ForwardedRequests: Send + Sync {
    /// The complete response frame, or why the request is malformed.
    fn handle(
        self: Arc<Self>,
        client: ForwardedClient,
        frame: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, String>>;
}

/// Answers brokers while this node leads the metadata quorum.
pub struct ControlService {
    cluster_id: String,
    controller: Arc<Controller<Metadata>>,
    metadata: Arc<Metadata>,
    groups: Arc<Groups>,
    /// Maps to Kafka's error codes. Topics are created before this node serves clients, too.
    topic_error_code: fn(&CreateTopicError) -> i16,
    /// For requests of clients; set once they are served here.
    services: OnceLock<Weak<dyn ForwardedRequests>>,
    /// Set before this broker can be asked to verify a transaction or to write markers.
    transactions: OnceLock<Weak<Transactions>>,
    share_groups: OnceLock<Weak<ShareGroups>>,
    audit_log: OnceLock<Weak<AuditLog>>,
    health: OnceLock<Weak<Health>>,
    links: OnceLock<Weak<Links>>,
    /// Counts refusals of others because this node runs alone.
    refused_others: watch::Sender<u64>,
    /// Voters that are about to stop.
    leaving: Mutex<BTreeSet<NodeId>>,
    pub searches: Arc<Searches>,
}

impl ControlService {
    pub fn new(
        cluster_id: String,
        controller: Arc<Controller<Metadata>>,
        metadata: Arc<Metadata>,
        groups: Arc<Groups>,
        topic_error_code: fn(&CreateTopicError) -> i16,
    ) -> ControlService {
        ControlService {
            cluster_id,
            controller,
            metadata,
            groups,
            topic_error_code,
            services: OnceLock::new(),
            transactions: OnceLock::new(),
            share_groups: OnceLock::new(),
            audit_log: OnceLock::new(),
            health: OnceLock::new(),
            links: OnceLock::new(),
            refused_others: watch::Sender::new(0),
            leaving: Mutex::default(),
            searches: Arc::default(),
        }
    }

    /// Changes whenever another node would join this one, which runs alone.
    pub fn refused_others(&self) -> watch::Receiver<u64> {
        self.refused_others.subscribe()
    }

    /// Whether all of these voters have said that they are about to stop.
    pub fn all_leave(&self, voters: &[NodeId]) -> bool {
        let leaving = self.leaving.lock().expect("never poisoned");
        voters.iter().all(|id| leaving.contains(id))
    }

    fn note_leaving(&self, voter: NodeId, leaves: bool) {
        let mut leaving = self.leaving.lock().expect("never poisoned");
        match leaves {
            true => leaving.insert(voter),
            false => leaving.remove(&voter),
        };
    }

    pub fn serve(&self, services: Weak<dyn ForwardedRequests>) {
        let first = self.services.set(services);
        assert!(first.is_ok(), "clients are served once");
    }

    pub fn serve_transactions(&self, transactions: Weak<Transactions>) {
        let first = self.transactions.set(transactions);
        assert!(first.is_ok(), "transactions are served once");
    }

    pub fn serve_share_groups(&self, share_groups: Weak<ShareGroups>) {
        let first = self.share_groups.set(share_groups);
        assert!(first.is_ok(), "share groups are served once");
    }

    pub fn serve_audit(&self, audit_log: Weak<AuditLog>) {
        let first = self.audit_log.set(audit_log);
        assert!(first.is_ok(), "the audit log is served once");
    }

    pub fn serve_health(&self, health: Weak<Health>) {
        let first = self.health.set(health);
        assert!(first.is_ok(), "probes are served once");
    }

    pub fn serve_links(&self, links: Weak<Links>) {
        let first = self.links.set(links);
        assert!(first.is_ok(), "links are served once");
    }

    pub async fn answer(&self, caller: NodeId, request: ControlRequest) -> ControlReply {
        use control_reply::Kind;
        let kind = match self.decide(caller, request).await {
            Ok(kind) => kind,
            Err(Refused::NotController) => Kind::NotController(Done {}),
            Err(Refused::Because(why)) => Kind::Refused(why),
            Err(Refused::Unknown(why)) => Kind::Failed(why),
        };
        ControlReply { kind: Some(kind) }
    }

    async fn decide(&self, caller: NodeId, request: ControlRequest) -> Reply {
        use control_request::Kind;
        if request.cluster_id != self.cluster_id {
            return Err(refused("the node belongs to another cluster"));
        }
        // Whoever leads a group hands it over, the active controller or not.
        if let Some(Kind::HandOvers(asked)) = request.kind {
            return Ok(self.hand_over(caller, asked).await);
        }
        if let Some(Kind::Pull(asked)) = request.kind {
            let piece = partition_migration::give(&self.metadata, &self.groups, asked).await;
            return piece.map(control_reply::Kind::Piece).map_err(refused);
        }
        if let Some(Kind::VerifyTransaction(asked)) = request.kind {
            let transactions = running(&self.transactions)?;
            return Ok(error_codes(transactions.answer_verification(asked).await));
        }
        if let Some(extension) = request.kind.as_ref().and_then(Kind::extension) {
            return self.extension(caller, extension).await;
        }
        if let Some(Kind::WriteMarkers(asked)) = request.kind {
            let transactions = running(&self.transactions)?;
            return Ok(error_codes(
                transactions.answer_markers(caller, asked).await,
            ));
        }
        if let Some(Kind::Share(calls)) = request.kind {
            let share_groups = running(&self.share_groups)?;
            return Ok(control_reply::Kind::Share(
                share_groups.store.answer(calls).await,
            ));
        }
        if let Some(Kind::Audit(records)) = request.kind {
            let log = running(&self.audit_log)?;
            return Ok(error_codes(vec![log.append(records).await]));
        }
        if let Some(Kind::Features(_)) = request.kind {
            let features = features_to_wire(&supported_features());
            return Ok(control_reply::Kind::Features(peer::SupportedFeatures {
                features,
            }));
        }
        if let Some(Kind::Voters(asked)) = &request.kind {
            self.note_leaving(caller, asked.leaves);
            self.refuse_if_alone(caller)?;
        }
        self.require_active()?;
        match request.kind {
            Some(Kind::Register(registration)) => self.register(caller, registration).await,
            Some(Kind::Heartbeat(beat)) => {
                let renewed = self.sessions().renew(caller, beat, None).await?;
                let reply = renewed.map_err(refused)?.reply;
                Ok(control_reply::Kind::Heartbeat(reply.unwrap_or_default()))
            }
            Some(Kind::Leaders(reports)) => self.leaders(caller, reports).await,
            Some(Kind::ProducerIds(asked)) => {
                let controller = &self.controller;
                let block = controller.allocate_producer_ids(caller, asked.broker_epoch);
                let block = block.await?.map_err(refused)?;
                Ok(control_reply::Kind::ProducerIds(ProducerIdBlock {
                    first: block.first,
                    len: block.len,
                }))
            }
            Some(Kind::CreateTopics(topics)) => self.create_topics(topics).await,
            Some(Kind::Forwarded(request)) => self.forwarded(request).await,
            Some(Kind::Copied(told)) => {
                let copy = PartitionId(told.copy);
                let controller = &self.controller;
                controller.partition_copied(copy, told.failed).await?;
                Ok(control_reply::Kind::Done(Done {}))
            }
            Some(Kind::Voters(_)) => match self.metadata.voters() {
                Some(voters) => Ok(control_reply::Kind::Voters(Voters { voters })),
                None => Err(Refused::Unknown("the voters are changing".into())),
            },
            Some(Kind::MetadataOffset(_)) => {
                let offset = self.controller.committed_offset().await?;
                Ok(control_reply::Kind::MetadataOffset(offset))
            }
            Some(
                Kind::HandOvers(_)
                | Kind::Pull(_)
                | Kind::Features(_)
                | Kind::VerifyTransaction(_)
                | Kind::WriteMarkers(_)
                | Kind::Share(_)
                | Kind::Audit(_),
            )
            | None => Err(refused("this release does not support the request type")),
        }
    }

    fn sessions(&self) -> Sessions<'_> {
        Sessions {
            controller: &self.controller,
            metadata: &self.metadata,
        }
    }

    async fn extension(&self, caller: NodeId, request: peer::Extension) -> Reply {
        use peer::extension::Kind;
        if let Some(Kind::FindTransactions(asked)) = request.kind {
            return Ok(error_codes(
                running(&self.transactions)?.find_open(asked).await,
            ));
        }
        if let Some(Kind::DeadLetters(letters)) = request.kind {
            let share_groups = running(&self.share_groups)?;
            let appended = share_groups.dead_letters.append(letters).await;
            appended.map_err(refused)?;
            return Ok(control_reply::Kind::Done(Done {}));
        }
        if let Some(Kind::Probe(probe)) = request.kind {
            let health = running(&self.health)?;
            return Ok(control_reply::Kind::carrying(&health.answer(probe).await));
        }
        if let Some(Kind::HealthQuestion(question)) = request.kind {
            let health = running(&self.health)?;
            let answer = health.answer_question(&question).await;
            return Ok(control_reply::Kind::carrying(&answer));
        }
        if let Some(Kind::Backlogs(query)) = request.kind {
            let health = running(&self.health)?;
            let reply = health.answer_backlogs(query).await;
            return Ok(control_reply::Kind::carrying(&reply));
        }
        if let Some(Kind::MissingObject(missing)) = request.kind {
            running(&self.health)?.suspect_object(missing);
            return Ok(control_reply::Kind::Done(Done {}));
        }
        if let Some(Kind::LinkCall(call)) = request.kind {
            let reply = Box::pin(running(&self.links)?.answer(&call)).await;
            return Ok(control_reply::Kind::carrying(&reply));
        }
        if let Some(Kind::CallerState(_)) = request.kind {
            return Ok(control_reply::Kind::carrying(
                &self.sessions().state(caller),
            ));
        }
        self.require_active()
            .inspect_err(|_| self.searches.note(caller))?;
        match request.kind {
            Some(Kind::RenewSession(asked)) => {
                let (beat, offset) = (asked.heartbeat.unwrap_or_default(), asked.metadata_offset);
                let renewed = self.sessions().renew(caller, beat, offset).await?;
                Ok(control_reply::Kind::carrying(&renewed.map_err(refused)?))
            }
            Some(Kind::CreateDeadLetterTopic(name)) => {
                self.create(vec![dead_letters::new_topic(name)]).await
            }
            Some(Kind::LinkChange(change)) => {
                let reply = links::answer_change(&self.controller, &change).await?;
                Ok(control_reply::Kind::carrying(&reply))
            }
            Some(Kind::DiskUsage(usage)) => {
                let reserved = self.controller.report_usage(caller, usage, Instant::now());
                Ok(control_reply::Kind::carrying(&reserved.await?))
            }
            Some(Kind::RecoveredLogs(logs)) => {
                let logs = Vec::from_iter(logs.partitions.into_iter().zip(logs.start_offsets));
                self.controller.record_recovered_logs(&logs).await?;
                let offset = self.controller.committed_offset().await?;
                Ok(control_reply::Kind::MetadataOffset(offset))
            }
            Some(Kind::RaiseEpochBase(raised)) => {
                self.controller.raise_epoch_base(raised).await?;
                let offset = self.controller.committed_offset().await?;
                Ok(control_reply::Kind::MetadataOffset(offset))
            }
            Some(Kind::Recoveries(reported)) => {
                self.controller
                    .record_recoveries(&reported.partitions)
                    .await?;
                let offset = self.controller.committed_offset().await?;
                Ok(control_reply::Kind::MetadataOffset(offset))
            }
            _ => Err(refused("this release does not support the request type")),
        }
    }

    fn require_active(&self) -> Result<(), Refused> {
        // Before its first records the cluster is not there.
        if !self.metadata.is_leader() || self.metadata.current().cluster_id().is_none() {
            return Err(Refused::NotController);
        }
        Ok(())
    }

    fn refuse_if_alone(&self, caller: NodeId) -> Result<(), Refused> {
        if !self.groups.is_clustered() && caller != self.metadata.node_id() {
            self.refused_others.send_modify(|n| *n += 1);
            return Err(refused(ALONE));
        }
        Ok(())
    }

    async fn register(&self, caller: NodeId, registration: Registration) -> Reply {
        self.refuse_if_alone(caller)?;
        let request = registration_of(caller, &self.cluster_id, registration).map_err(refused)?;
        let epoch = self
            .controller
            .register_broker(&request, Instant::now())
            .await?;
        let broker_epoch = epoch.map_err(refused)?;
        Ok(control_reply::Kind::Registered(Registered { broker_epoch }))
    }

    async fn leaders(&self, caller: NodeId, reports: LeaderReports) -> Reply {
        let broker_epoch = reports.broker_epoch;
        let report = |report: peer::LeaderReport| LeaderReport {
            group: GroupId(report.group),
            leader: Some(report.leader).filter(|leader| *leader >= 0),
            leader_epoch: report.leader_epoch,
            in_sync: report.in_sync,
            voters: report.voters,
            settled: report
                .settled
                .map_or_else(LogPosition::default, |at| LogPosition {
                    term: at.term,
                    index: at.index,
                }),
        };
        let reports: Vec<_> = reports.reports.into_iter().map(report).collect();
        let reported = self
            .controller
            .report_leaders(caller, broker_epoch, &reports);
        reported.await?.map_err(refused)?;
        Ok(control_reply::Kind::Done(Done {}))
    }

    async fn create_topics(&self, topics: TopicsToCreate) -> Reply {
        let config = self.metadata.config();
        let topics = topics.names.iter().map(|name| auto_topic(&config, name));
        self.create(topics.collect()).await
    }

    async fn create(&self, topics: Vec<NewTopic>) -> Reply {
        let request = CreateTopics {
            topics,
            validate_only: false,
        };
        let reply = self.controller.create_topics(&request).await?;
        let created = reply.into_iter().map(|(name, result)| {
            if let Ok(created) = &result
                && let Some(note) = &created.note
            {
                tracing::warn!(topic = name, "{note}");
            }
            let (error_code, error_message) = match &result {
                // Somebody else was faster.
                Ok(_) | Err(CreateTopicError::Exists(_)) => (0, String::new()),
                Err(error) => ((self.topic_error_code)(error), error.to_string()),
            };
            CreatedTopic {
                name,
                error_code: error_code.into(),
                error_message,
            }
        });
        Ok(control_reply::Kind::CreatedTopics(CreatedTopics {
            topics: created.collect(),
            metadata_offset: self.metadata.current().applied_offset(),
        }))
    }

    async fn hand_over(&self, caller: NodeId, asked: HandOvers) -> control_reply::Kind {
        let image = self.metadata.current();
        let hand_over = async |asked: &peer::HandOver| {
            let id = GroupId(asked.group);
            let group = self.groups.get(id);
            let led = group.filter(|group| group.leader_epoch() == Some(asked.leader_epoch));
            let failed = match led {
                None => Some("this broker is not the Raft group's leader in that epoch".to_owned()),
                Some(group) => {
                    let handed = match asked.to == caller {
                        true => preferred_leader::hand_over_to_caller(&group, caller).await,
                        false => preferred_leader::hand_over(&image, &group, asked.to).await,
                    };
                    handed.err().map(|error| error.to_string())
                }
            };
            tracing::info!(group = %id, to = asked.to, failed, "handled a leadership transfer request");
            HandOverResult {
                group: asked.group,
                failed: failed.unwrap_or_default(),
            }
        };
        let results = join_all(asked.groups.iter().map(hand_over)).await;
        control_reply::Kind::HandedOver(HandedOver { results })
    }

    async fn forwarded(&self, request: ForwardedRequest) -> Reply {
        let services = self.services.get().and_then(Weak::upgrade);
        let services = services.ok_or(Refused::NotController)?;
        let client = ForwardedClient {
            address: request.address.parse().map_err(refused)?,
            listener: request.listener.into(),
            principal: request
                .principal
                .as_deref()
                .map_or_else(Principal::anonymous, Principal::user),
        };
        let answer = services.handle(client, request.frame);
        let frame = answer.await.map_err(refused)?;
        Ok(control_reply::Kind::Forwarded(ForwardedReply {
            frame,
            metadata_offset: self.metadata.current().applied_offset(),
        }))
    }
}

impl LocalController for ControlService {
    fn handle(&self, caller: NodeId, request: ControlRequest) -> BoxFuture<'_, ControlReply> {
        self.answer(caller, request).boxed()
    }
}

impl ottla_peer::Control for ControlService {
    fn control(
        self: Arc<Self>,
        caller: NodeId,
        request: ControlRequest,
    ) -> BoxFuture<'static, Result<ControlReply, Infallible>> {
        async move { Ok(self.answer(caller, request).await) }.boxed()
    }
}

/// As the wire has it; the cluster is the one whose members talk here.
fn registration_of(
    caller: NodeId,
    cluster_id: &str,
    registration: Registration,
) -> Result<RegisterBroker, &'static str> {
    let broker = registration
        .broker
        .ok_or("the registration names no broker")?;
    if broker.broker_id != caller {
        return Err("a node may register only itself");
    }
    let listeners = broker.listeners.iter().map(|listener| {
        Ok(ottla_proto::metadata::Listener {
            name: listener.name.clone(),
            host: listener.host.clone(),
            port: u16::try_from(listener.port).map_err(|_| "invalid listener port")?,
            security_protocol: records::SecurityProtocol::try_from(listener.security_protocol)
                .map_err(|_| "this release does not support the security protocol")?,
        })
    });
    Ok(RegisterBroker {
        cluster_id: cluster_id.to_owned(),
        broker_id: caller,
        incarnation_id: broker.incarnation_id.map(Into::into).unwrap_or_default(),
        rack: Some(broker.rack).filter(|rack| !rack.is_empty()),
        listeners: listeners.collect::<Result<_, &'static str>>()?,
        log_dirs: broker.log_dirs.into_iter().map(Into::into).collect(),
        features: features_from_wire(registration.features)?,
        drained: broker.drained,
        cordoned: broker.cordoned,
    })
}

#[cfg(test)]
mod tests {
    use ottla_proto::metadata::Listener;
    use uuid::Uuid;

    use super::*;
    use crate::controller_client::to_wire;

    #[test]
    fn a_registration_comes_through() {
        let request = RegisterBroker {
            cluster_id: "c".into(),
            broker_id: 3,
            incarnation_id: Uuid::from_u128(7),
            rack: Some("r".into()),
            listeners: vec![Listener {
                name: "PLAINTEXT".into(),
                host: "h".into(),
                port: 9092,
                security_protocol: records::SecurityProtocol::Plaintext,
            }],
            log_dirs: vec![Uuid::from_u128(9)],
            features: supported_features(),
            drained: true,
            cordoned: true,
        };
        let sent = to_wire(&request);
        assert_eq!(registration_of(3, "c", sent.clone()), Ok(request));
        assert!(
            registration_of(4, "c", sent.clone()).is_err(),
            "another node"
        );
        let mut bad = sent;
        bad.broker.as_mut().unwrap().listeners[0].port = 1 << 20;
        assert!(registration_of(3, "c", bad).is_err());
    }
}
