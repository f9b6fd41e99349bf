//! The simulated cluster: hosts with disks and wall clocks, and the network between them and their clients.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ottla_log::Store;
use ottla_node::base::identity::Identity;
use ottla_node::bootstrap::volume;
use ottla_node::cluster::storage_failure;
use ottla_proto::config::ServerConfig;
use ottla_proto::ids::{NodeId, replica_id};
use ottla_proto::limits::PRODUCER_MEMORY_BYTES;
use ottla_proto::memory::{MIN_MEMORY_BYTES, MemoryShares};
use ottla_proto::peer::IntroduceReply;
use ottla_raft::{Clock, Faults, Groups, MemoryNetwork, Tuning};
use ottla_simulation::Disk;
use ottla_tests::lies;
use uuid::Uuid;

use super::Broken;
use super::bucket::FaultyStore;
use super::costs::CountedTransport;
use super::firewall::{FilteredTransport, Firewall};
use super::journal::Journal;
use super::links::Wire;
use super::process::Process;

const CLUSTER: &str = "simulated";
/// Where wall clocks begin, ms since 1970.
pub const BEGAN_MS: i64 = 1_700_000_000_000;
const SHUTDOWN: Duration = Duration::from_secs(60);
const SYNC_DELAY: Duration = Duration::from_micros(500);

struct Host {
    disk: Disk,
    /// Which of its data folders it has now.
    folder: u32,
    identity: Identity,
    /// Whether a process has claimed that folder's database.
    is_claimed: bool,
    /// What its wall clock is ahead of time, ms.
    skew_ms: Arc<AtomicI64>,
    process: Option<Arc<Process>>,
}

/// A data directory that no host has.
pub struct Volume {
    pub identity: Identity,
    pub disk: Disk,
    folder: u32,
}

impl Volume {
    /// An empty one for the same node.
    pub fn replacement(&self) -> Volume {
        let (disk, folder) = (Disk::default(), self.folder + 1);
        disk.set_sync_delay(SYNC_DELAY);
        Volume {
            identity: new_identity(&self.identity.cluster_id, 0, self.identity.node_id, folder),
            disk,
            folder,
        }
    }
}

/// What a kind of history configures differently.
#[derive(Default)]
pub struct Options {
    /// The memory budget of replication, in place of the smallest real one.
    pub budget_bytes: Option<u64>,
    pub settings: &'static [&'static str],
    pub bucket: Option<FaultyStore>,
    pub splits: bool,
    pub is_imbalanced: bool,
    /// Whether links between nodes pass through [`World::firewall`].
    pub has_firewall: bool,
    pub has_offers: bool,
    /// For a history with several clusters.
    pub journal: Option<Arc<Journal>>,
    /// For linked clusters: its id, which is also the domain of its brokers, and its way to the other one.
    pub site: Option<(&'static str, Arc<Wire>)>,
}

impl Options {
    fn cluster_id(&self) -> &'static str {
        self.site.as_ref().map_or(CLUSTER, |(name, _)| name)
    }
}

pub struct World {
    pub seed: u64,
    pub broken: Broken,
    pub lies: Mutex<lies::Memory>,
    /// Nodes 1 to this vote in the metadata quorum, others only follow it. Partitions are made with as many replicas.
    pub voters: NodeId,
    /// What a partition may be reduced to.
    pub fewest_replicas: NodeId,
    /// Brokers 1 to this.
    pub size: NodeId,
    pub options: Options,
    pub network: MemoryNetwork,
    pub firewall: Firewall,
    pub journal: Arc<Journal>,
    overrides: Mutex<BTreeMap<&'static str, String>>,
    hosts: Mutex<BTreeMap<NodeId, Host>>,
}

/// A network on which nothing goes wrong.
pub const GENTLE: Faults = Faults {
    min_delay: Duration::from_micros(200),
    max_delay: Duration::from_micros(400),
    break_per_mille: 0,
    drop_per_mille: 0,
    duplicate_per_mille: 0,
};

fn directory_id(node: NodeId, folder: u32) -> Uuid {
    let first = u128::from(node as u32) << 8 | u128::from(folder);
    Uuid::from_u128(first << 96 | 1)
}

fn new_identity(cluster: &str, voters: NodeId, node: NodeId, folder: u32) -> Identity {
    let is_founder = node <= voters && folder == 1;
    let founders = (1..=voters).map(|node| replica_id(node, directory_id(node, 1)));
    Identity {
        format: *ottla_node::base::identity::FORMATS.end(),
        cluster_id: cluster.to_owned(),
        node_id: node,
        directory_id: directory_id(node, folder),
        losses: 0,
        founders: founders.filter(|_| is_founder).collect(),
        voters: Vec::new(),
        learned: None,
        relocated: false,
        origin: String::new(),
        recovering: false,
    }
}

impl World {
    pub fn new(seed: u64, voters: NodeId, size: NodeId, broken: Broken) -> Arc<World> {
        World::with(seed, voters, size, broken, Options::default())
    }

    pub fn with(
        seed: u64,
        voters: NodeId,
        size: NodeId,
        broken: Broken,
        options: Options,
    ) -> Arc<World> {
        let network = MemoryNetwork::new(seed);
        network.set_faults(GENTLE);
        let cluster = options.cluster_id();
        let hosts = (1..=size).map(|node| {
            let disk = Disk::default();
            disk.set_sync_delay(SYNC_DELAY);
            disk.set_lie(broken.disks);
            let host = Host {
                disk,
                folder: 1,
                identity: new_identity(cluster, voters, node, 1),
                is_claimed: false,
                skew_ms: Arc::default(),
                process: None,
            };
            (node, host)
        });
        let journal = options
            .journal
            .clone()
            .unwrap_or_else(|| Arc::new(Journal::new()));
        Arc::new(World {
            seed,
            broken,
            lies: Mutex::default(),
            voters,
            fewest_replicas: match (voters, seed % 20) {
                (3, 7) => 1,
                (5, 9) => 3,
                _ => voters,
            },
            size,
            options,
            network,
            firewall: Firewall::default(),
            journal,
            overrides: Mutex::default(),
            hosts: Mutex::new(hosts.collect()),
        })
    }

    fn hosts(&self) -> MutexGuard<'_, BTreeMap<NodeId, Host>> {
        self.hosts.lock().expect("no holder panics")
    }

    pub fn nodes(&self) -> impl Iterator<Item = NodeId> + use<> {
        1..=self.size
    }

    /// Each broker has a rack of its own.
    pub fn rack(&self, node: NodeId) -> String {
        format!("rack-{node}")
    }

    /// Of a broker's listener for clients.
    pub fn address(&self, node: NodeId) -> String {
        match &self.options.site {
            Some((site, _)) => format!("n{node}.{site}:9092"),
            None => format!("n{node}:9092"),
        }
    }

    pub fn process(&self, node: NodeId) -> Option<Arc<Process>> {
        self.hosts().get(&node)?.process.clone()
    }

    pub fn running(&self) -> Vec<(NodeId, Arc<Process>)> {
        let hosts = self.hosts();
        let running = hosts.iter();
        let running = running.filter_map(|(id, host)| Some((*id, host.process.clone()?)));
        running.collect()
    }

    /// Who listens there, if somebody does.
    pub fn introduction(&self, node: NodeId) -> Option<IntroduceReply> {
        let hosts = self.hosts();
        let host = hosts.get(&node).filter(|host| host.process.is_some())?;
        let identity = host.identity.clone();
        Some(IntroduceReply {
            node_id: node,
            replica: identity.replica_id(),
            cluster_id: identity.cluster_id,
            founders: identity.founders,
            voters: self.voters(),
            ..IntroduceReply::default()
        })
    }

    /// Starts a node's process, unless it refuses its disk.
    pub fn start(self: &Arc<World>, node: NodeId) {
        let mut hosts = self.hosts();
        let host = hosts.get_mut(&node).expect("a host");
        assert!(host.process.is_none(), "{node} runs");
        let identity = host.identity.clone();
        let store = host.disk.open();
        if !std::mem::replace(&mut host.is_claimed, true) {
            volume::claim(identity.replica_id(), &*store).expect("memory can be written");
        }
        let checked = volume::check(&identity, Path::new("/simulated"), &*store);
        if let (Err(error), false) = (checked, self.broken.trusts_volumes) {
            return self
                .journal
                .note(format_args!("{node} refuses to start: {error}"));
        }
        let (journal, skew_ms) = (self.journal.clone(), host.skew_ms.clone());
        let clock: Clock = Arc::new(move || journal.wall_ms() + skew_ms.load(Ordering::Relaxed));
        let mut tuning = Tuning::simulated(self.seed);
        if self.broken.endless_leases {
            tuning.lease = Duration::MAX;
        }
        // Caches so small that producers are evicted all the time, and differently on each node.
        let cached_producers = (self.seed as usize + node as usize) % 8;
        let memory = MemoryShares {
            producer_bytes: cached_producers * PRODUCER_MEMORY_BYTES,
            ..MemoryShares::of(self.options.budget_bytes.unwrap_or(MIN_MEMORY_BYTES))
        };
        let mut inner = self.network.transport(node);
        if self.options.has_firewall {
            let world = Arc::downgrade(self);
            inner = Arc::new(FilteredTransport { world, node, inner });
        }
        let groups = Groups::clustered(
            store.clone(),
            clock.clone(),
            &memory,
            Arc::new(CountedTransport { node, inner }),
            tuning,
        );
        let groups = Arc::new(match self.broken.trusts_leaders {
            true => groups.without_history_checks(),
            false => groups,
        });
        self.network.listen(node, &groups);
        let (world, watched) = (self.clone(), groups.clone());
        let process = Process::start(self, self.config(node), identity, groups, store, clock);
        // A server goes offline after a storage failure, which peers and clients see as a crash.
        process.tasks.spawn(async move {
            let error = storage_failure::wait(&watched).await;
            if !world.broken.ignores_disks {
                world
                    .journal
                    .note(format_args!("{node} goes offline: {error}"));
                tokio::spawn(async move { world.crash(node, 0).await });
            }
        });
        host.process = Some(process);
    }

    /// The process dies, and with it what its disk has not synced, but for the first of these writes: less than
    /// `luck` thousandths of them.
    pub async fn crash(&self, node: NodeId, luck: u64) {
        let process = {
            let mut hosts = self.hosts();
            let host = hosts.get_mut(&node).expect("a host");
            let lucky = host.disk.unsynced() as u64 * luck / 1000;
            self.network.kill(node);
            host.disk.crash(lucky as usize);
            host.process.take()
        };
        if let Some(process) = process {
            self.journal.count(|counts| counts.crashes += 1);
            process.end().await;
        }
    }

    /// The process stops as one that is asked to.
    pub async fn stop(&self, node: NodeId) {
        if let Some(process) = self.process(node) {
            // A server ends a shutdown that its disk blocks.
            let _ = tokio::time::timeout(SHUTDOWN, process.leave())
                .await
                .inspect_err(|_| {
                    if self.disk(node).unsynced() == 0 {
                        self.journal
                            .violation("Stuck", format!("the shutdown of {node}"));
                    }
                });
            // What it has not synced by then waits for nobody.
            self.crash(node, 1000).await;
        }
    }

    /// A node that does not run gets an empty disk.
    pub fn wipe(&self, node: NodeId) {
        let mut hosts = self.hosts();
        // A node that joins learns it from the others.
        let origin = hosts
            .values()
            .map(|host| host.identity.origin.clone())
            .max();
        let host = hosts.get_mut(&node).expect("a host");
        assert!(host.process.is_none(), "{node} runs");
        host.disk = Disk::default();
        host.disk.set_sync_delay(SYNC_DELAY);
        host.folder += 1;
        host.identity = new_identity(self.options.cluster_id(), self.voters, node, host.folder);
        host.identity.origin = origin.unwrap_or_default();
        host.is_claimed = false;
    }

    pub fn identity(&self, node: NodeId) -> Identity {
        self.hosts()[&node].identity.clone()
    }

    /// A snapshot of the node's whole data directory.
    pub fn volume(&self, node: NodeId) -> Volume {
        let host = &self.hosts()[&node];
        Volume {
            identity: host.identity.clone(),
            disk: host.disk.snapshot(),
            folder: host.folder,
        }
    }

    /// Gives a data directory to its node, which does not run.
    pub fn attach(
        &self,
        Volume {
            identity,
            disk,
            folder,
        }: Volume,
    ) {
        let mut hosts = self.hosts();
        let host = hosts.get_mut(&identity.node_id).expect("a host");
        assert!(host.process.is_none(), "{} runs", identity.node_id);
        (host.identity, host.disk, host.folder, host.is_claimed) = (identity, disk, folder, true);
    }

    /// Sets a key for every process that starts from now on.
    pub fn configure(&self, key: &'static str, value: impl std::fmt::Display) {
        let mut overrides = self.overrides.lock().expect("no holder panics");
        overrides.insert(key, format!("{key}={value}"));
    }

    pub fn snapshot(&self, node: NodeId) -> Disk {
        self.hosts()[&node].disk.snapshot()
    }

    /// A node that does not run gets another database beside its `meta.properties`. Returns the one that it had.
    pub fn mount(&self, node: NodeId, disk: Disk) -> Disk {
        let mut hosts = self.hosts();
        let host = hosts.get_mut(&node).expect("a host");
        assert!(host.process.is_none(), "{node} runs");
        std::mem::replace(&mut host.disk, disk)
    }

    pub fn slow_disk(&self, node: NodeId, sync_delay: Duration) {
        let hosts = self.hosts();
        hosts[&node].disk.set_sync_delay(sync_delay);
    }

    pub fn disk(&self, node: NodeId) -> Disk {
        self.hosts()[&node].disk.clone()
    }

    /// Runs an offline tool on the data directory of a stopped node.
    pub fn offline<T>(&self, node: NodeId, tool: impl FnOnce(&mut Identity, &dyn Store) -> T) -> T {
        let mut hosts = self.hosts();
        let host = hosts.get_mut(&node).expect("a host");
        assert!(host.process.is_none(), "{node} runs");
        tool(&mut host.identity, &*host.disk.open())
    }

    /// The wall clock jumps.
    pub fn skew(&self, node: NodeId, skew_ms: i64) {
        let hosts = self.hosts();
        hosts[&node].skew_ms.store(skew_ms, Ordering::Relaxed);
    }

    /// Ends all that is wrong, but for what wall clocks say.
    pub async fn heal(self: &Arc<World>) {
        self.network.heal();
        self.firewall.open();
        self.network.set_faults(GENTLE);
        for node in self.nodes() {
            self.slow_disk(node, SYNC_DELAY);
            self.disk(node).heal();
            if self
                .process(node)
                .is_some_and(|process| process.groups.trouble().is_some())
            {
                self.crash(node, 0).await;
            }
            if self.process(node).is_none() {
                self.journal.note(format_args!("start {node}"));
                self.start(node);
            }
        }
    }

    fn voters(&self) -> Vec<String> {
        let voters = (1..=self.voters).map(|id| format!("{id}@n{id}:9093"));
        voters.collect()
    }

    fn config(&self, node: NodeId) -> ServerConfig {
        let address = self.address(node);
        let (roles, listeners) = match node <= self.voters {
            true => (
                "broker,controller",
                format!("PLAINTEXT://{address},CONTROLLER://n{node}:9093"),
            ),
            false => ("broker", format!("PLAINTEXT://{address}")),
        };
        let mut set = vec![
            format!("node.id={node}"),
            format!("process.roles={roles}"),
            format!("listeners={listeners}"),
            "controller.listener.names=CONTROLLER".to_owned(),
            format!("controller.quorum.voters={}", self.voters().join(",")),
            "log.dirs=/simulated".to_owned(),
            format!("broker.rack={}", self.rack(node)),
            "replica.selector.class=org.apache.kafka.common.replica.RackAwareReplicaSelector"
                .to_owned(),
            "broker.heartbeat.interval.ms=400".to_owned(),
            "broker.session.timeout.ms=2000".to_owned(),
            format!("default.replication.factor={}", self.voters),
            "offsets.topic.num.partitions=1".to_owned(),
            format!("offsets.topic.replication.factor={}", self.voters),
            "group.initial.rebalance.delay.ms=100".to_owned(),
            "group.min.session.timeout.ms=500".to_owned(),
            "group.consumer.min.session.timeout.ms=2000".to_owned(),
            "group.consumer.session.timeout.ms=2000".to_owned(),
            "group.consumer.min.heartbeat.interval.ms=200".to_owned(),
            "group.consumer.heartbeat.interval.ms=200".to_owned(),
            format!(
                "group.consumer.assignment.interval.ms={}",
                self.seed % 3 * 200
            ),
            "group.share.min.session.timeout.ms=2000".to_owned(),
            "group.share.session.timeout.ms=2000".to_owned(),
            "group.share.min.heartbeat.interval.ms=200".to_owned(),
            "group.share.heartbeat.interval.ms=200".to_owned(),
            "group.share.min.record.lock.duration.ms=1000".to_owned(),
            format!("group.share.assignment.interval.ms={}", self.seed % 3 * 200),
            "share.coordinator.state.topic.num.partitions=1".to_owned(),
            format!(
                "share.coordinator.state.topic.replication.factor={}",
                self.voters
            ),
            "transaction.state.log.num.partitions=1".to_owned(),
            format!("transaction.state.log.replication.factor={}", self.voters),
            "transaction.state.log.min.isr=1".to_owned(),
        ];
        set.extend(
            self.options
                .settings
                .iter()
                .map(|setting| setting.to_string()),
        );
        let optional = [
            (self.options.splits, super::splits::SETTING),
            (self.options.is_imbalanced, super::imbalance::SETTING),
        ];
        let chosen = optional.into_iter().filter(|(is_set, _)| *is_set);
        set.extend(chosen.map(|(_, setting)| setting.to_owned()));
        set.extend(
            self.overrides
                .lock()
                .expect("no holder panics")
                .values()
                .cloned(),
        );
        let loaded = ServerConfig::load(None, [], &set);
        loaded.unwrap_or_else(|e| panic!("{e}")).0
    }
}
