//! The broker process: everything started in order, and stopped in the opposite one.

pub(crate) mod error;
mod format;
mod history;
pub mod node;
mod peering;
mod security;
mod storage;
mod tasks;
mod tiering;
mod watchdog;

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use ottla_base::supervisor;
use ottla_base::time::now_ms;
use ottla_log::{RocksStore, Store};
use ottla_node::base::identity::{Folder, cluster_name};
use ottla_node::base::memory_limit;
use ottla_node::bootstrap::registrations::Registrations;
use ottla_node::bootstrap::relocation::Trust;
use ottla_node::bootstrap::voters::Voters;
use ottla_node::bootstrap::{admission, diagnosis, learned_voters, rejoin};
use ottla_node::cleanup::cleaner::Cleaner;
use ottla_node::cleanup::retention::Retention;
use ottla_node::cleanup::scrub;
use ottla_node::cluster::storage_failure;
use ottla_node::controller_client::LateMetadata;
use ottla_node::controller_client::rpc::{Calls, GrpcCalls};
use ottla_node::security::credentials::Credentials;
use ottla_node::security::listeners::offer_connections;
use ottla_node::tiering::Tiering;
use ottla_peer::{GrpcTransport, PeerServer};
use ottla_proto::config::{HostPort, ServerConfig};
use ottla_proto::ids::{GroupId, METADATA_GROUP};
use ottla_proto::limits::{OPEN_FILES, SHUTDOWN_WAIT_MS};
use ottla_proto::peer::PeerInfo;
use ottla_raft::{DiskState, Groups, Tuning};
use ottla_security::http::Hooks;
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};

use crate::http::endpoint::{self, Endpoint};
use crate::http::metrics::Board;
use crate::http::telemetry::{self, Sources, Telemetry};
use crate::kafka::net::{Bound, Network};
use crate::server::error::StartError;
use crate::server::format::IdentityFile;
use crate::server::node::{Node, Quorum, is_clustered};
use crate::server::peering::Gate;
use crate::server::security::Security;

/// A running broker.
pub struct Server {
    pub config: ServerConfig,
    node: Node,
    groups: Arc<Groups>,
    store: Arc<RocksStore>,
    network: Network,
    gate: Gate,
    telemetry: Arc<Telemetry>,
    cleaner: Cleaner,
    tiering: tiering::Running,
    history: history::Recording,
    /// Changes whenever another node would join this one, which runs alone.
    pub refused_others: watch::Receiver<u64>,
}

struct Ports {
    listeners: Vec<Bound>,
    metrics: Option<tokio::net::TcpListener>,
}

impl Server {
    /// Starts a broker. Nothing is written before the configuration has been found good, the ports
    /// are held and the data folder is known to be this node's.
    ///
    /// Boxed, so that the broker's tasks are compiled in this crate: the caller's is not optimised.
    pub fn start(config: ServerConfig) -> LocalBoxFuture<'static, Result<Server, StartError>> {
        let (created, groups) = oneshot::channel::<Arc<Groups>>();
        // Startup would wait for ever for metadata that it cannot store.
        let failure = async {
            let groups = groups.await.ok()?;
            Some(storage_failure::wait(&groups).await)
        };
        Box::pin(async {
            tokio::select! {
                started = Server::start_parts(config, created) => started,
                Some(error) = failure => Err(error.into()),
            }
        })
    }

    async fn start_parts(
        mut config: ServerConfig,
        created: oneshot::Sender<Arc<Groups>>,
    ) -> Result<Server, StartError> {
        config.set_own_host(&own_host());
        let ports = bind(&mut config).await?;
        let telemetry = Telemetry::install().map_err(StartError::Telemetry)?;
        let late_metadata = LateMetadata::default();
        let security = Security::new(&config, late_metadata.clone())?;
        let endpoint = Endpoint::new(&config, &security.http_hooks(endpoint::NAME))?;
        for warning in &security.warnings {
            tracing::warn!("{warning}");
        }
        security::warn_of_open_listeners(&config, &ports.listeners);
        let mut folder = Folder::open(&config.log_dir, config.node_id)?;
        learned_voters::resume(&folder, &mut config);
        raise_open_files();
        let memory = memory_limit::shares(config.memory_bytes);
        let (memory, tiering_bytes) = tiering::divide_memory(&config, memory);
        let store = storage::open(&mut folder, &config, memory).await?;
        let late_groups = Arc::new(OnceLock::new());
        if let Some(listener) = ports.metrics {
            let sources = Arc::new(Sources {
                store: store.clone(),
                groups: late_groups.clone(),
                memory,
            });
            tokio::spawn(supervisor::forever(
                "metrics-listener",
                endpoint.serve(listener, telemetry.clone(), sources),
            ));
        }
        // Other nodes are answered from here on; clients wait.
        let peers = PeerServer::new(peering::first_introduction(&folder, &config));
        let network = Network::start(
            ports.listeners,
            Arc::new(config.clone()),
            peers.clone(),
            &security.node.listeners,
            &security.peer_access,
        );
        let ask = peering::ask(security.dialer.clone(), config.node_id);
        let was_member = matches!(folder, Folder::Formed(_));
        let mut identity = peering::join_cluster(folder, &mut config, &peers, ask.clone()).await?;
        let is_new_replica = !was_member || store.losses() > identity.losses;
        learned_voters::settle(&mut identity, &mut config, is_new_replica.then_some(&*ask)).await?;
        let config_now = Arc::new(config.clone());

        let clock: ottla_raft::Clock = Arc::new(now_ms);
        let me = PeerInfo {
            cluster_id: cluster_name(&identity.cluster_id, &identity.origin),
            node_id: identity.node_id,
            broker_epoch: -1,
        };
        let trust = Trust::new(&identity, peers.clone());
        let gate = Gate::default();
        let addresses = peering::addresses(&config, late_metadata.clone(), trust.clone());
        let transport = is_clustered(&config).then(|| {
            let addresses = gate.guard(addresses.clone());
            let transport = GrpcTransport::via(security.dialer.clone(), me.clone(), addresses);
            let transport = transport.with_fallback(peers.clone());
            // A broker sends records, which must stay on the inter-broker listener.
            Arc::new(match config.roles.broker {
                true => transport,
                false => transport.accepting_offers(peers.clone()),
            })
        });
        let calls = transport
            .clone()
            .map(|transport| -> Arc<dyn Calls> { Arc::new(GrpcCalls::new(transport)) });
        rejoin::after_losses(&mut identity, store.losses(), &config, calls.as_deref()).await?;
        peers.introduce_as(peering::introduction(&identity));
        gate.close();
        let groups = Arc::new(match &transport {
            Some(transport) => {
                let (store, transport) = (store.clone(), transport.clone());
                Groups::clustered(store, clock.clone(), &memory, transport, Tuning::default())
            }
            None => Groups::new(store.clone(), clock.clone(), &memory),
        });
        groups.set_producer_expiration_ms(config.transactions.producer_id_expiration_ms as i64);
        late_groups.get_or_init(|| groups.clone());
        let _ = created.send(groups.clone());

        let voters = Voters::new(&identity, late_metadata.clone(), addresses, ask.clone());
        tokio::spawn(supervisor::forever(
            "quorum-diagnosis",
            diagnosis::run(
                identity.clone(),
                groups.clone(),
                voters.clone(),
                ask.clone(),
            ),
        ));

        let is_only_voter = || {
            let quorum = groups.get(METADATA_GROUP);
            quorum.is_some_and(|q| q.members().0 == [q.replica].into())
        };
        let mut registrations = Registrations::read(&*store)?;
        let load = async {
            let quorum = Quorum::start(config_now, &identity, &groups, clock, true).await?;
            if !config.roles.controller && is_only_voter() {
                return Err(StartError::OnlyVoter(identity.node_id));
            }
            tokio::spawn(supervisor::task(
                "divergence",
                exit_on_divergence(groups.diverged()),
            ));
            let first = late_metadata.set(quorum.metadata.clone());
            assert!(first.is_ok(), "metadata starts once");
            tokio::spawn(supervisor::forever(
                "voter-list",
                peering::follow_voters(
                    identity.clone(),
                    quorum.metadata.clone(),
                    peers.clone(),
                    security.peer_access.clone(),
                ),
            ));
            if transport.is_some() {
                tokio::spawn(supervisor::forever(
                    "voter-search",
                    voters.clone().search(quorum.metadata.clone()),
                ));
            }
            security.attach(&quorum.metadata, &peers);
            peers.know_registrations(peering::registrations(quorum.metadata.clone()));
            Ok::<_, StartError>(quorum)
        };
        // Concurrently: the peers need this node's metadata for the same check.
        let admit = async {
            if was_member && transport.is_some() {
                admission::check_not_stale(&identity, &registrations, &voters, is_only_voter)
                    .await?;
            }
            peers.join(me, groups.clone());
            gate.open();
            Ok(())
        };
        let (quorum, ()) = tokio::try_join!(load, admit)?;
        if let Some(transport) = transport {
            let (server, metadata) = (peers.clone(), quorum.metadata.clone());
            tokio::spawn(supervisor::task(
                "connection-offers",
                offer_connections(transport, server, metadata, network.stopped()),
            ));
        }
        tokio::spawn(supervisor::forever(
            "relocation",
            trust.clone().run(quorum.metadata.clone(), voters.clone()),
        ));
        let identity_file = IdentityFile::start(identity.clone(), quorum.metadata.clone());
        tokio::spawn(supervisor::forever(
            "majorities",
            diagnosis::watch_majorities(groups.clone(), quorum.metadata.clone()),
        ));
        peers.answer_with(quorum.control.clone());
        let refused_others = quorum.control.refused_others();
        let incarnation = registrations.begin(&*store)?;
        let registered = |epoch| {
            peers.registered(epoch);
            if let Err(error) = Registrations::confirm(&*store, incarnation, epoch) {
                tracing::warn!(%error, "failed to record this broker's registration");
            }
        };
        let node = Node::start(
            quorum,
            &identity,
            incarnation,
            calls,
            &memory,
            security.node.clone(),
            &registered,
        )
        .await?;
        voters.set_started();
        security.set_current(node.services.metadata.clone()).await?;
        let services = node.services.clone();
        services.coordinators.evict_to(groups.store().clone()).await;
        services.transactions.evict_to(groups.store().clone()).await;
        let (topics, metadata) = (services.topics.clone(), services.metadata.clone());
        identity_file.update().await;
        telemetry.set_board(Board {
            topics: topics.clone(),
            metadata: metadata.clone(),
            health: services.health.clone(),
            links: services.links.clone(),
            groups: groups.clone(),
            voting: node.voting.clone(),
            session: services.session.clone(),
            started: std::time::Instant::now(),
        });
        let tiering = Tiering {
            controllers: services.controllers.clone(),
            topics: topics.clone(),
            metadata: metadata.clone(),
            store: store.clone(),
            identity,
            incarnation_id: incarnation,
            memory_bytes: tiering_bytes,
            problems: services.health.tiering_problems.clone(),
            requests: services.bucket_requests.clone(),
        };
        let tiering = tiering::Running::start(tiering, &config, node.stopping.subscribe());
        let retention = Retention::new(store.clone(), topics.clone(), metadata);
        tokio::spawn(supervisor::task(
            "retention",
            retention.run(node.stopping.subscribe()),
        ));
        tokio::spawn(supervisor::task(
            "scrubber",
            scrub::run(groups.clone(), store.clone(), node.stopping.subscribe()),
        ));
        tokio::spawn(supervisor::task(
            "health",
            services.health.clone().run(node.stopping.subscribe()),
        ));
        let health = services.health.clone();
        let history =
            history::Recording::start(health, &store, &config.log_dir, memory.budget_bytes);
        let cleaner = Cleaner::start(
            store.clone(),
            topics,
            &config.cleaner,
            memory.dedupe_bytes,
            Handle::current(),
        )
        .map_err(StartError::Threads)?;
        trust.settled(&services.metadata).await;
        network.serve_clients(services);
        telemetry.set_ready(true);
        Ok(Server {
            config,
            node,
            groups,
            store,
            network,
            gate,
            telemetry,
            cleaner,
            tiering,
            history,
            refused_others,
        })
    }

    /// The audit log and the SCRAM users, for the HTTP listener of a role in this process.
    pub fn http_hooks(&self, listener: &'static str) -> Hooks {
        let (services, users) = (&self.node.services, Credentials::default());
        users.attach(services.metadata.watch());
        services.security.audit.http_hooks(listener, &users)
    }

    pub fn has_healthy_disk(&self) -> bool {
        self.groups.disk().state() == DiskState::Healthy
    }

    /// Once `stop` is ready, ends the process if the disk hangs.
    pub fn limit_shutdown(&self, stop: impl Future<Output = ()> + Send + 'static) {
        let disk = self.groups.disk().clone();
        tokio::spawn(async move {
            stop.await;
            watchdog::start(disk);
        });
    }

    /// Waits until storage has failed and other nodes can take over. The caller then calls [`Server::go_offline`].
    pub async fn storage_failed(&self) {
        storage_failure::wait(&self.groups).await;
        if !storage_failure::has_successor(&self.node.services.metadata) {
            std::future::pending::<()>().await;
        }
    }

    /// Stops everything but the metrics listener, without a write. Peers and clients react as to a crash.
    pub async fn go_offline(mut self) {
        tracing::error!(
            "going offline after a storage failure, so that other nodes take over. Only metrics and health checks \
             are served until a restart"
        );
        self.telemetry.set_offline();
        self.node.abort_tasks();
        self.gate.close();
        self.network.close();
        self.groups.shutdown().await;
        self.node.request_fencing();
        self.stop_serving().await;
    }

    /// Hands over what it leads, stops accepting, answers what was asked, and leaves everything on disk.
    pub async fn stop(self) {
        self.telemetry.set_ready(false);
        self.node.audit_log.flush().await;
        if is_clustered(&self.config) && self.config.lifecycle.controlled_shutdown {
            self.node.leave().await;
        }
        self.stop_serving().await;
    }

    async fn stop_serving(mut self) {
        self.node.stopping.send_replace(true);
        self.store.stop_waiting();
        self.node.services.transactions.shutdown().await;
        self.node.services.share_groups.store.shutdown().await;
        self.node.services.coordinators.shutdown().await;
        let drained = self.network.shutdown();
        if tokio::time::timeout(Duration::from_millis(SHUTDOWN_WAIT_MS), drained)
            .await
            .is_err()
        {
            tracing::warn!(
                "shutdown timed out while sending responses; closing the remaining connections"
            );
        }
        self.node.audit_log.flush().await;
        if tokio::task::spawn_blocking(|| self.cleaner.stop())
            .await
            .is_err()
        {
            tracing::error!("compaction did not stop cleanly");
        }
        self.history.stop().await;
        self.tiering.stopped().await;
        self.groups.shutdown().await;
    }
}

/// Reads the stores, JAAS entries and other security settings as a start would, and may return warnings, one per line.
/// Writes nothing.
pub fn check_security(
    config: &ServerConfig,
) -> Result<Option<String>, ottla_security::SettingsError> {
    let (security, warning) = Security::check(config)?;
    Endpoint::new(config, &security.http_hooks(endpoint::NAME))?;
    let others = security.warnings.iter().map(ToString::to_string);
    let warnings = Vec::from_iter(warning.into_iter().chain(others));
    Ok((!warnings.is_empty()).then(|| warnings.join("\n")))
}

/// A node whose metadata has diverged may map topics to the wrong partitions, so it must not serve any of them.
async fn exit_on_divergence(mut diverged: watch::Receiver<BTreeSet<GroupId>>) {
    if diverged
        .wait_for(|groups| groups.contains(&METADATA_GROUP))
        .await
        .is_ok()
    {
        tracing::error!(
            "stopping: this node's metadata has diverged from the active controller's. Keep its data directory, and \
             see docs/operate/recover.md"
        );
        supervisor::exit_immediately();
    }
}

/// Holds every port, and writes the real numbers where the system chose them.
async fn bind(config: &mut ServerConfig) -> Result<Ports, StartError> {
    let connections = &config.connections;
    let all = config
        .listeners
        .broker
        .iter()
        .chain(&config.listeners.controller);
    let mut listeners: Vec<Bound> = Vec::new();
    for listener in all {
        let bound = Bound::bind(&listener.name, &listener.host, listener.port, connections).await;
        listeners.push(bound.map_err(|source| StartError::Bind {
            listener: listener.name.clone(),
            address: format!("{}:{}", listener.host, listener.port),
            source,
        })?);
    }
    let real = |name: &str| listeners.iter().find(|b| &*b.name == name).map(|b| b.port);
    let told = &mut config.listeners;
    for listener in told
        .broker
        .iter_mut()
        .chain(&mut told.advertised)
        .chain(&mut told.controller)
    {
        if listener.port == 0 {
            listener.port = real(&listener.name).unwrap_or(0);
        }
    }
    let metrics = match &mut config.metrics_listener {
        None => None,
        Some(HostPort { host, port }) => {
            let (listener, address) =
                telemetry::bind(host, *port)
                    .await
                    .map_err(|source| StartError::Bind {
                        listener: "ottla.metrics.listener".into(),
                        address: format!("{host}:{port}"),
                        source,
                    })?;
            *port = address.port();
            Some(listener)
        }
    };
    Ok(Ports { listeners, metrics })
}

fn own_host() -> String {
    let name = nix::unistd::gethostname()
        .ok()
        .and_then(|n| n.into_string().ok());
    name.filter(|n| !n.is_empty())
        .unwrap_or_else(|| "127.0.0.1".to_owned())
}

/// Each connection takes a file: ask for what the system allows, up to `OPEN_FILES`.
fn raise_open_files() {
    use nix::sys::resource::{Resource, getrlimit, setrlimit};
    let raised = getrlimit(Resource::RLIMIT_NOFILE).and_then(|(soft, hard)| {
        let wanted = OPEN_FILES.min(hard);
        if soft >= wanted {
            Ok(())
        } else {
            setrlimit(Resource::RLIMIT_NOFILE, wanted, hard)
        }
    });
    if let Err(error) = raised {
        tracing::warn!(%error, "failed to raise the open file limit");
    }
}
