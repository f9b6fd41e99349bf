//! One life of a broker's process: the node as `node.rs` builds it, on a store, a network and a clock of the
//! simulation. It ends as kill -9 ends one.

use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use ottla_base::problems::Problems;
use ottla_log::Store;
use ottla_node::base::identity::Identity;
use ottla_node::cluster::control_service::ControlService;
use ottla_node::controller_client::rpc::{CallError, Calls};
use ottla_node::tiering::Tiering;
use ottla_proto::config::{QuorumVoter, ServerConfig};
use ottla_proto::ids::NodeId;
use ottla_proto::limits::PEER_DIAL_MS;
use ottla_proto::memory::{MIN_MEMORY_BYTES, MemoryShares};
use ottla_proto::peer::{ControlReply, ControlRequest, IntroduceReply};
use ottla_raft::{Clock, Groups};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};
use uuid::Uuid;

use super::bucket;
use super::costs::Cost;
use super::firewall;
use super::world::World;
use crate::http::metrics::Board;
use crate::kafka::services::Services;
use crate::server::node::{Node, Quorum};

/// Tasks that end with their process.
#[derive(Clone)]
pub struct Tasks(Arc<Mutex<Option<JoinSet<()>>>>);

impl Tasks {
    fn new() -> Tasks {
        Tasks(Arc::new(Mutex::new(Some(JoinSet::new()))))
    }

    /// What a dead process is given goes nowhere.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        if let Some(tasks) = &mut *self.0.lock().expect("no holder panics") {
            while tasks.try_join_next().is_some() {}
            tasks.spawn(task);
        }
    }

    fn end(&self) {
        let tasks = self.0.lock().expect("no holder panics").take();
        drop(tasks);
    }
}

pub struct Process {
    pub groups: Arc<Groups>,
    pub tasks: Tasks,
    /// Those of tiered storage.
    pub problems: Arc<Problems>,
    control: OnceLock<Arc<ControlService>>,
    node: Mutex<Option<Node>>,
    failed: OnceLock<String>,
}

impl Process {
    /// Starts as `server.rs` does; it is at work once it has [`Process::services`].
    pub fn start(
        world: &Arc<World>,
        config: ServerConfig,
        identity: Identity,
        groups: Arc<Groups>,
        store: Arc<dyn Store>,
        clock: Clock,
    ) -> Arc<Process> {
        let process = Arc::new(Process {
            groups,
            tasks: Tasks::new(),
            problems: Arc::default(),
            control: OnceLock::new(),
            node: Mutex::default(),
            failed: OnceLock::new(),
        });
        let calls = MemoryCalls {
            world: Arc::downgrade(world),
            node: identity.node_id,
        };
        let started = process.clone().run(
            config,
            identity,
            calls,
            store,
            clock,
            !world.broken.ignores_disks,
        );
        process.tasks.spawn(started);
        process
    }

    async fn run(
        self: Arc<Process>,
        config: ServerConfig,
        identity: Identity,
        calls: MemoryCalls,
        store: Arc<dyn Store>,
        clock: Clock,
        monitors_disk: bool,
    ) {
        // So little that every idle consumer group and transactional id is evicted.
        let memory = MemoryShares {
            group_bytes: 1 << 20,
            transaction_bytes: 1 << 20,
            ..MemoryShares::of(MIN_MEMORY_BYTES)
        };
        let (incarnation_id, world) = (Uuid::new_v4(), calls.world.upgrade());
        let site = world.as_ref().and_then(|world| world.options.site.clone());
        let bucket = world.and_then(|world| Some(world.options.bucket.as_ref()?.bucket()));
        let start = async {
            let quorum = Quorum::start(
                Arc::new(config),
                &identity,
                &self.groups,
                clock,
                monitors_disk,
            )
            .await?;
            let _ = self.control.set(quorum.control.clone());
            let calls: Arc<dyn Calls> = Arc::new(calls);
            Node::start(
                quorum,
                &identity,
                incarnation_id,
                Some(calls),
                &memory,
                Default::default(),
                &|_| (),
            )
            .await
        };
        match start.await {
            Ok(node) => {
                // The task of the links has not run yet.
                if let Some((site, wire)) = site {
                    let dialer = wire.dialer(site, identity.node_id);
                    node.services.links.dial_with(dialer);
                }
                node.services.coordinators.evict_to(store.clone()).await;
                node.services.transactions.evict_to(store.clone()).await;
                if let Some(bucket) = bucket {
                    let tiering = Tiering {
                        topics: node.services.topics.clone(),
                        metadata: node.services.metadata.clone(),
                        store,
                        identity,
                        incarnation_id,
                        // So little that readers evict each other's chunks.
                        memory_bytes: 256 << 10,
                        problems: self.problems.clone(),
                        requests: Arc::default(),
                        controllers: node.services.controllers.clone(),
                    };
                    let stopping = node.stopping.subscribe();
                    self.tasks
                        .spawn(tiering.start(Ok(bucket), Handle::current(), stopping));
                    self.tasks
                        .spawn(bucket::reclaim(node.services.topics.clone()));
                }
                *self.node.lock().expect("no holder panics") = Some(node);
            }
            Err(error) => {
                let _ = self.failed.set(error.to_string());
            }
        }
    }

    /// What clients are served with, once it is there.
    pub fn services(&self) -> Option<Arc<Services>> {
        let node = self.node.lock().expect("no holder panics");
        node.as_ref().map(|node| node.services.clone())
    }

    /// As `/health/ready` reports it on a node with a healthy disk.
    pub fn is_ready(&self) -> bool {
        let node = self.node.lock().expect("no holder panics");
        node.as_ref().is_some_and(|node| {
            let services = &node.services;
            let board = Board {
                topics: services.topics.clone(),
                metadata: services.metadata.clone(),
                health: services.health.clone(),
                links: services.links.clone(),
                groups: self.groups.clone(),
                voting: node.voting.clone(),
                session: services.session.clone(),
                started: std::time::Instant::now(),
            };
            board.behind().is_none()
        })
    }

    /// Why it did not start.
    pub fn failed(&self) -> Option<&str> {
        self.failed.get().map(String::as_str)
    }

    /// Hands over what it leads, as a process that is asked to stop.
    pub async fn leave(&self) {
        let node = self.node.lock().expect("no holder panics").take();
        if let Some(node) = node {
            node.leave().await;
        }
    }

    /// Nothing of it runs any more.
    pub async fn end(&self) {
        self.tasks.end();
        let node = self.node.lock().expect("no holder panics").take();
        drop(node);
        self.groups.shutdown().await;
    }
}

/// Control calls over the simulated network.
struct MemoryCalls {
    world: Weak<World>,
    node: NodeId,
}

impl Calls for MemoryCalls {
    fn call(
        &self,
        to: NodeId,
        request: ControlRequest,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<ControlReply, CallError>> {
        let (world, from) = (self.world.upgrade(), self.node);
        Box::pin(async move {
            let gone = || CallError::NotTaken("the simulation is over".into());
            let call = exchange(world.ok_or_else(gone)?, from, to, request);
            let late = |_| Err(CallError::Unknown("no answer in time".into()));
            let reply = timeout_at(deadline, call).await.unwrap_or_else(late);
            reply.inspect_err(|_| Cost::FailedCalls(from, to).count())
        })
    }

    fn introduce(&self, voter: &QuorumVoter) -> BoxFuture<'_, Option<IntroduceReply>> {
        let (world, from, to) = (self.world.upgrade(), self.node, voter.id);
        Box::pin(async move {
            let world = world?;
            world.firewall.pass(from, to).await;
            world.network.carry(from, to).await.ok()?;
            let told = world.introduction(to)?;
            world.network.carry(to, from).await.ok()?;
            Some(told)
        })
    }

    fn offer<'a>(&'a self, to: NodeId, accepted: &'a (dyn Fn() + Sync)) -> BoxFuture<'a, ()> {
        let world = self.world.upgrade();
        let world = world.filter(|w| w.options.has_offers && !w.broken.speaks_version_3);
        Box::pin(async move {
            if let Some(world) = world {
                Cost::ConnectionAttempts(self.node, to).count();
                firewall::offer(&world, self.node, to, accepted).await;
            }
        })
    }
}

async fn exchange(
    world: Arc<World>,
    from: NodeId,
    to: NodeId,
    request: ControlRequest,
) -> Result<ControlReply, CallError> {
    if world.firewall.route(from, to).is_none() {
        tokio::time::sleep(Duration::from_millis(PEER_DIAL_MS)).await;
        return Err(CallError::NotTaken("timed out connecting".into()));
    }
    let needed = request.kind.as_ref().map_or(0, |kind| kind.since_version());
    if world.broken.speaks_version_3 && needed > 3 {
        return Err(CallError::Unsupported { version: 3, needed });
    }
    let broke = |_| CallError::Unknown("the connection broke".into());
    world.network.carry(from, to).await.map_err(broke)?;
    let refused = || CallError::NotTaken("connection refused".into());
    let process = world.process(to).ok_or_else(refused)?;
    let control = process.control.get().cloned().ok_or_else(refused)?;
    let (reply, answer) = oneshot::channel();
    process.tasks.spawn(async move {
        let _ = reply.send(control.answer(from, request).await);
    });
    drop(process);
    let died = |_| CallError::Unknown("the node died".into());
    let answer = answer.await.map_err(died)?;
    world.network.carry(to, from).await.map_err(broke)?;
    Ok(answer)
}
