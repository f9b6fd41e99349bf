//! What a broker consists of, above its store and below its sockets: the metadata quorum, the controller, and
//! what serves clients. `server.rs` runs it on RocksDB and TCP, the simulation on memory.

use std::sync::Arc;
use std::time::Duration;

use ottla_base::supervisor;
use ottla_controller::Controller;
use ottla_node::base::identity::Identity;
use ottla_node::base::memory_quota::{FetchRoom, RequestRoom};
use ottla_node::cluster::connection_offers::ConnectionOffers;
use ottla_node::cluster::control_service::ControlService;
use ottla_node::cluster::controlled_shutdown;
use ottla_node::cluster::controller_reachability::Reachability;
use ottla_node::cluster::controller_takeover::Takeover;
use ottla_node::cluster::controller_tasks;
use ottla_node::cluster::disk_usage::{ReservedSpace, UsageReporter};
use ottla_node::cluster::fenced_takeover::Fenced;
use ottla_node::cluster::group_removal::GroupRemoval;
use ottla_node::cluster::leader_monitor::{self, Leaderships};
use ottla_node::cluster::membership::{Membership, Steps};
use ottla_node::cluster::partition_migration::Moves;
use ottla_node::cluster::preferred_leader::Preferred;
use ottla_node::cluster::quorum_members::QuorumMembers;
use ottla_node::cluster::quorum_readiness::Voting;
use ottla_node::cluster::reconcile::Reconciler;
use ottla_node::cluster::session_monitor::SessionMonitor;
use ottla_node::cluster::storage_failure;
use ottla_node::cluster::voter_changes::VoterChanges;
use ottla_node::controller_client::producer_ids::ProducerIds;
use ottla_node::controller_client::registration::Registration;
use ottla_node::controller_client::rpc::Calls;
use ottla_node::controller_client::session::Session;
use ottla_node::controller_client::{ControlError, Controllers};
use ottla_node::coordinator::Coordinators;
use ottla_node::health::{Health, Sources};
use ottla_node::links::{self, Links};
use ottla_node::metadata::Metadata;
use ottla_node::metadata::voters::KnownVoters;
use ottla_node::partitions::max_timestamp_cache::Newest;
use ottla_node::partitions::topics::Topics;
use ottla_node::security::audit::{Audit, AuditLog};
use ottla_node::security::authorizer::{Authorizer, protected_topics};
use ottla_node::security::freshness::Freshness;
use ottla_node::security::listeners::SecuredListeners;
use ottla_node::security::quotas::Quotas;
use ottla_node::share::ShareGroups;
use ottla_node::transactions::{Dependencies, Transactions};
use ottla_proto::config::ServerConfig;
use ottla_proto::ids::METADATA_GROUP;
use ottla_proto::limits::{GROUP_START_WAIT_MS, PEER_REDIAL_MAX_MS};
use ottla_proto::memory::MemoryShares;
use ottla_raft::{Clock, Groups};
use ottla_wire::guard::GuardLimits;
use tokio::sync::{oneshot, watch};
use uuid::Uuid;

use crate::kafka::api::{FetchSessions, create_topic_error_code};
use crate::kafka::services::{Security, Services};
use crate::server::error::StartError;
use crate::server::tasks::Tasks;

/// Whether there may be other nodes: voters, or the brokers of a controller that is none.
pub fn is_clustered(config: &ServerConfig) -> bool {
    let mut voters = config.quorum_voters.iter();
    config.has_joined_brokers
        || !config.roles.broker
        || voters.any(|voter| voter.id != config.node_id)
}

/// A node that follows the metadata, and answers as their controller where it leads them.
pub struct Quorum {
    pub metadata: Arc<Metadata>,
    pub control: Arc<ControlService>,
    config: Arc<ServerConfig>,
    groups: Arc<Groups>,
    controller: Arc<Controller<Metadata>>,
    clock: Clock,
    tasks: Tasks,
}

impl Quorum {
    /// `monitors_disk` is false only for a bug that the simulation must find.
    pub async fn start(
        config: Arc<ServerConfig>,
        identity: &Identity,
        groups: &Arc<Groups>,
        clock: Clock,
        monitors_disk: bool,
    ) -> Result<Quorum, StartError> {
        let mut tasks = Tasks::default();
        let metadata =
            start_metadata(config.clone(), groups, identity, clock.clone(), &mut tasks).await?;
        groups.follow_deletions(metadata.watch());
        if monitors_disk {
            tasks.forever(
                "disk-monitor",
                storage_failure::monitor(groups.clone(), metadata.clone()),
            );
        }
        let controller = Arc::new(Controller::new((*metadata).clone(), (*config).clone()));
        let control = Arc::new(ControlService::new(
            identity.cluster_id.clone(),
            controller.clone(),
            metadata.clone(),
            groups.clone(),
            create_topic_error_code,
        ));
        Ok(Quorum {
            metadata,
            control,
            config,
            groups: groups.clone(),
            controller,
            clock,
            tasks,
        })
    }
}

/// The parts of a node's security that exist before its metadata. The default is no security.
#[derive(Clone, Default)]
pub struct NodeSecurity {
    pub authorizer: Authorizer,
    pub audit: Audit,
    pub listeners: SecuredListeners,
}

/// A node at work. It stops looking after things when it is dropped.
pub struct Node {
    pub services: Arc<Services>,
    /// Long polls end, and what else waits for it.
    pub stopping: watch::Sender<bool>,
    pub voting: Arc<Voting>,
    pub audit_log: Arc<AuditLog>,
    registration: Arc<Registration>,
    groups: Arc<Groups>,
    tasks: Tasks,
}

impl Node {
    /// Registers, serves what the metadata says, and asks for clients. `registered` is told the broker epoch.
    pub async fn start(
        quorum: Quorum,
        identity: &Identity,
        incarnation_id: Uuid,
        calls: Option<Arc<dyn Calls>>,
        memory: &MemoryShares,
        security: NodeSecurity,
        registered: &(dyn Fn(i64) + Sync),
    ) -> Result<Node, StartError> {
        let Quorum {
            metadata,
            control,
            config,
            groups,
            controller,
            clock,
            mut tasks,
        } = quorum;
        let controllers = Arc::new(Controllers::new(
            identity.cluster_id.clone(),
            control.clone(),
            metadata.clone(),
            calls.clone(),
        ));
        let session = Arc::new(Session::default());
        if let Some(calls) = calls.clone() {
            let offers = ConnectionOffers {
                groups: groups.clone(),
                session: session.clone(),
                calls,
            };
            tasks.forever("connection-offers", offers.run());
        }
        let voting = Voting::new(
            controllers.clone(),
            control.clone(),
            identity.replica_id(),
            metadata.clone(),
        );
        let voting = Arc::new(voting);
        tasks.spawn("quorum-readiness", voting.clone().run());
        tasks.forever(
            "controller",
            controller_tasks::run(
                controller.clone(),
                metadata.clone(),
                identity.cluster_id.clone(),
                Reachability::new(groups.clone(), session.clone()),
            ),
        );
        let steps = Arc::new(Steps::default());
        let reserved = Arc::new(ReservedSpace::default());
        let members = Arc::new(QuorumMembers {
            metadata: metadata.clone(),
            controller: controller.clone(),
            calls,
        });
        if members.calls.is_some() {
            let membership = Membership {
                metadata: metadata.clone(),
                groups: groups.clone(),
                quorum: members.clone(),
                steps: steps.clone(),
                reserved: reserved.clone(),
            };
            tasks.forever("membership", membership.run());
            let preferred = Preferred {
                metadata: metadata.clone(),
                groups: groups.clone(),
                session: session.clone(),
            };
            tasks.forever("preferred-leader", preferred.run());
            if config.roles.controller {
                let takeover = Takeover {
                    metadata: metadata.clone(),
                    groups: groups.clone(),
                    controllers: controllers.clone(),
                    searches: control.searches.clone(),
                };
                tasks.forever("controller-takeover", takeover.run());
            }
        }
        let registration = Arc::new(Registration::new(
            identity,
            incarnation_id,
            &config,
            groups.clone(),
            session.clone(),
        ));
        let is_broker = config.roles.broker;
        if is_broker {
            registration.register(&controllers).await?;
            registered(registration.epoch());
            tokio::select! {
                biased;
                () = metadata.wait_for_broker(registration.epoch()) => {}
                () = registration.announce(&controllers) => {}
            }
        } else if config.has_authorizer() {
            catch_up(&controllers, &metadata).await;
        }
        // The image is current: a broker has replayed its own registration.
        let NodeSecurity {
            authorizer,
            audit,
            listeners,
        } = security;
        authorizer.load(metadata.watch());
        let freshness = Freshness::new(&config);
        tasks.spawn(
            "acl-freshness",
            freshness.clone().run(controllers.clone(), metadata.clone()),
        );
        let acls = metadata.current().acls().len();
        if acls > 0 && !config.has_authorizer() {
            tracing::warn!(
                acls,
                "the cluster has ACLs, but this node does not enforce them: every client may do everything. Set \
                 authorizer.class.name"
            );
        }

        let topics = Arc::new(Topics::new(
            groups.clone(),
            clock.clone(),
            memory.decompressed_bytes,
        ));
        let audit_log = AuditLog::new(
            audit.clone(),
            metadata.clone(),
            topics.clone(),
            controllers.clone(),
            controller.clone(),
        );
        control.serve_audit(Arc::downgrade(&audit_log));
        tasks.spawn("security-audit", audit_log.clone().run());
        let coordinators = Coordinators::new(
            topics.clone(),
            metadata.clone(),
            controllers.clone(),
            clock.clone(),
            memory.group_bytes,
        );
        let (stopping, stopped) = watch::channel(false);
        let protected = config.values().get("ottla.protected.topics");
        let share_groups = ShareGroups::new(
            topics.clone(),
            metadata.clone(),
            controllers.clone(),
            clock.clone(),
            memory,
            protected_topics(protected.unwrap_or_default()),
            stopped.clone(),
        );
        control.serve_share_groups(Arc::downgrade(&share_groups));
        let dependencies = Dependencies {
            topics: topics.clone(),
            metadata: metadata.clone(),
            controllers: controllers.clone(),
            registration: registration.clone(),
            producer_ids: ProducerIds::new(controllers.clone(), registration.clone()),
            coordinators: coordinators.clone(),
        };
        let transactions = Transactions::new(dependencies, clock, memory.transaction_bytes);
        control.serve_transactions(Arc::downgrade(&transactions));
        if is_broker {
            let (reconciled, images) = watch::channel(Arc::default());
            let removal = GroupRemoval {
                groups: groups.clone(),
                replica: identity.replica_id(),
            };
            tasks.spawn("group-removal", removal.run(images));
            let reconciler = Reconciler {
                reconciled,
                controllers: controllers.clone(),
                metadata: metadata.clone(),
                groups: groups.clone(),
                topics: topics.clone(),
                coordinators: coordinators.clone(),
                replica: identity.replica_id(),
            };
            let (first, served) = oneshot::channel();
            tasks.forever("reconciler", reconciler.run(first));
            served.await.map_err(|_| StartError::Metadata)?;
            let leaderships = Leaderships {
                metadata: metadata.clone(),
                controllers: controllers.clone(),
                registration: registration.clone(),
                groups: groups.clone(),
                coordinators: coordinators.clone(),
                steps,
                reporting: Default::default(),
            };
            tasks.forever("leader-monitor", leaderships.run());
            tasks.forever(
                "share-dead-letters",
                share_groups.clone().resume_dead_letters(),
            );
            tasks.forever("transactions", transactions.clone().run());
            tasks.forever(
                "orphaned-transactions",
                transactions.clone().abort_orphans(),
            );
            let moves = Arc::new(Moves {
                metadata: metadata.clone(),
                groups: groups.clone(),
                controllers: controllers.clone(),
                coordinators: coordinators.clone(),
                reserved: reserved.clone(),
                copying: Default::default(),
                waiting: Default::default(),
            });
            tasks.forever("partition-migration", moves.run());
            let reporter = UsageReporter {
                metadata: metadata.clone(),
                groups: groups.clone(),
                controllers: controllers.clone(),
                reserved,
            };
            tasks.forever("disk-usage", reporter.run());
            let fenced = Fenced {
                metadata: metadata.clone(),
                groups: groups.clone(),
                controllers: controllers.clone(),
            };
            tasks.forever("fenced-takeover", fenced.run());
            registration.ready(&controllers).await;
            tasks.forever(
                "heartbeats",
                registration.clone().keep_alive(controllers.clone()),
            );
            if groups.is_clustered() {
                let monitor = SessionMonitor {
                    metadata: metadata.clone(),
                    groups: groups.clone(),
                    controllers: controllers.clone(),
                    session: session.clone(),
                };
                tasks.forever("session-monitor", monitor.run());
            }
        }

        let health = Health::new(Sources {
            topics: topics.clone(),
            metadata: metadata.clone(),
            controller: controller.clone(),
            controllers: controllers.clone(),
            session: session.clone(),
            coordinators: coordinators.clone(),
            transactions: transactions.clone(),
            share_groups: share_groups.clone(),
        });
        control.serve_health(Arc::downgrade(&health));
        let fetch_room = Arc::new(FetchRoom::new(memory.fetch_bytes));
        let request_room = request_room(&config, memory);
        let links = Links::new(links::Dependencies {
            topics: topics.clone(),
            metadata: metadata.clone(),
            controllers: controllers.clone(),
            coordinators: coordinators.clone(),
            share_groups: share_groups.clone(),
            transactions: transactions.clone(),
            fetch_room: fetch_room.clone(),
            max_batch_bytes: request_room.largest_bytes(true),
            problems: health.link_problems.clone(),
        });
        control.serve_links(Arc::downgrade(&links));
        if is_broker {
            tasks.spawn("links", links.clone().run());
        }
        let services = Arc::new(Services {
            security: Security {
                authorizer,
                freshness,
                quotas: Quotas::start(&config, metadata.watch()),
                audit,
                listeners,
            },
            metadata,
            controller,
            voter_changes: VoterChanges::new(members, controllers.clone()),
            controllers,
            session,
            topics,
            coordinators,
            transactions,
            share_groups,
            health,
            fetch_sessions: FetchSessions::new(&config, memory),
            guard_limits: GuardLimits::default(),
            bucket_requests: Arc::default(),
            newest: Newest::default(),
            fetch_room,
            request_room,
            links,
            stopping: stopped,
        });
        control.serve(Arc::<Services>::downgrade(&services));
        Ok(Node {
            services,
            stopping,
            voting,
            audit_log,
            registration,
            groups,
            tasks,
        })
    }

    /// Ends heartbeats and all other background tasks.
    pub fn abort_tasks(&mut self) {
        self.tasks.abort_all();
    }

    /// Asks the controller, in the background, to fence this broker.
    pub fn request_fencing(&self) {
        if self.services.metadata.config().roles.broker {
            let controllers = self.services.controllers.clone();
            tokio::spawn(self.registration.clone().fence(controllers));
        }
    }

    /// Tells the controller that this node is about to stop, waits for others if need be, and hands over what it leads.
    pub async fn leave(&self) {
        if self.groups.disk().is_offline() {
            return;
        }
        let config = self.services.metadata.config();
        if config.roles.broker {
            self.registration.leave(&self.services.controllers).await;
        }
        controlled_shutdown::wait_for_others(&self.services.metadata, &self.voting).await;
        let max_lag = self.services.metadata.max_lag();
        leader_monitor::hand_over(self.groups.all(), max_lag, &|_| true).await;
    }
}

/// Waits until the image has everything that the active controller had when it was asked.
async fn catch_up(controllers: &Controllers, metadata: &Metadata) {
    let offset = loop {
        match controllers.metadata_offset().await {
            Ok(offset) => break offset,
            // A controller of release 0.1.0, which stores no ACLs.
            Err(ControlError::Refused(_)) => return,
            Err(error) => {
                tracing::warn!(%error, "waiting for the active controller, to load the ACLs")
            }
        }
        tokio::time::sleep(Duration::from_millis(PEER_REDIAL_MAX_MS)).await;
    };
    let _ = metadata
        .watch()
        .wait_for(|image| image.applied_offset() >= offset)
        .await;
}

/// The metadata group, and an image that follows it.
async fn start_metadata(
    config: Arc<ServerConfig>,
    groups: &Groups,
    identity: &Identity,
    clock: Clock,
    tasks: &mut Tasks,
) -> Result<Arc<Metadata>, StartError> {
    let alone = !is_clustered(&config);
    let replica = identity.replica_id();
    let founders = match alone {
        true => &[replica],
        false => &*identity.founders,
    };
    let group = groups.start(METADATA_GROUP, replica, founders).await?;
    if alone {
        let wait = Duration::from_millis(GROUP_START_WAIT_MS);
        let leads = group.wait_for_leadership(wait).await;
        leads.ok_or(StartError::NoLeader)?;
    }
    let voters = KnownVoters::new(
        identity.voter_list(&config.quorum_voters),
        identity.relocated,
    );
    let metadata = Metadata::new(group, config, clock, &identity.cluster_id, voters);
    let metadata = Arc::new(metadata);
    let (caught_up, reached) = oneshot::channel();
    let follower = metadata.clone();
    tasks.forever("metadata-follower", async move {
        if let Err(error) = follower.follow(caught_up).await {
            // Going on with metadata that can't be read would be guessing.
            tracing::error!(%error, "stopping: failed to read the metadata log. If a file is corrupt or missing, check the \
                data directory with `ottla doctor`");
            supervisor::exit_immediately();
        }
    });
    reached.await.map_err(|_| StartError::Metadata)?;
    Ok(metadata)
}

/// Room of `queued.max.request.bytes`, or a share of the memory.
fn request_room(config: &ServerConfig, memory: &MemoryShares) -> RequestRoom {
    let connections = &config.connections;
    let set = connections.queued_max_request_bytes;
    let total_bytes = set.map_or(memory.request_bytes, |bytes| bytes as usize);
    let wanted = connections.request_max_bytes as usize;
    let room = RequestRoom::new(total_bytes, wanted);
    let largest_bytes = room.largest_bytes(true);
    if largest_bytes < wanted {
        tracing::warn!(
            largest_bytes,
            "socket.request.max.bytes is {wanted}, which exceeds the memory quota for requests; requests \
             above largest_bytes are refused. Raise ottla.memory.bytes or queued.max.request.bytes"
        );
    }
    room
}
