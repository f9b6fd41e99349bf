//! Hosts, three to seven: a network between them, and a broker, a disk and a clock on each; on some a controller, too.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use ottla_tests::broker::Broker;
use ottla_tests::clock::Clock;
use ottla_tests::cluster::{Cluster, wait_for};
use ottla_tests::disk::{Disk, POWER_LOST};
use ottla_tests::network::{Network, Trouble};
use ottla_tests::places::Places;
use ottla_tests::process::cpu_seconds;
use ottla_tests::random::Random;

use super::replicas;

/// A broker that is cut off is fenced while a longer fault lasts; leaderships move back, and records are deleted and
/// compacted, while faults happen.
const SETTINGS: &[(&str, &str)] = &[
    ("broker.session.timeout.ms", "6000"),
    ("group.consumer.min.session.timeout.ms", "6000"),
    ("group.consumer.session.timeout.ms", "6000"),
    ("group.share.min.session.timeout.ms", "6000"),
    ("group.share.session.timeout.ms", "6000"),
    ("group.share.min.record.lock.duration.ms", "1000"),
    ("share.coordinator.state.topic.num.partitions", "2"),
    ("transaction.state.log.num.partitions", "2"),
    ("leader.imbalance.check.interval.seconds", "5"),
    ("log.cleaner.backoff.ms", "200"),
    ("log.initial.task.delay.ms", "500"),
    ("log.retention.check.interval.ms", "500"),
    (
        "replica.selector.class",
        "org.apache.kafka.common.replica.RackAwareReplicaSelector",
    ),
];

/// What runs on how many hosts.
#[derive(Clone, Copy, Debug)]
pub enum Layout {
    Three,
    Five,
    /// Each of three brokers has its controller beside it, as a process of its own.
    ThreeAndControllers,
    /// The same with four brokers. Partitions have three replicas.
    FourAndControllers,
    /// This many brokers. The first three are controllers too, and partitions have three replicas.
    Spread(i32),
}

/// Fields are dropped in this order: processes before what they run on.
pub struct Hosts {
    pub cluster: Cluster,
    /// Of each host as many as it has processes: one after the other.
    disks: Vec<Vec<Disk>>,
    /// The size of each broker's disk; 0 is unlimited.
    disk_sizes: Vec<u64>,
    clocks: Vec<Clock>,
    pub network: Network,
    troubles: Vec<Trouble>,
    /// The replication factor.
    pub replicas: usize,
    /// The nodes up to this id are controllers too.
    last_combined: i32,
    /// For what is drawn while things happen.
    pub random: Random,
}

impl Hosts {
    /// Healthy hosts without a process. Unless the layout says otherwise, each has a replica of everything.
    pub fn make(layout: Layout, seed: u64) -> Result<Hosts, String> {
        let (brokers, factor, apart) = match layout {
            Layout::Three => (3, 3, false),
            Layout::Five => (5, 5, false),
            Layout::ThreeAndControllers => (3, 3, true),
            Layout::FourAndControllers => (4, 3, true),
            Layout::Spread(brokers) => (brokers, 3, false),
        };
        let ids: Vec<i32> = (1..=brokers).collect();
        let network = Network::make(&ids)?;
        let replicas = factor.to_string();
        let factors = [
            ("default.replication.factor", &*replicas),
            ("offsets.topic.replication.factor", &*replicas),
            ("transaction.state.log.replication.factor", &*replicas),
            (
                "share.coordinator.state.topic.replication.factor",
                &*replicas,
            ),
        ];
        let mut cluster = Cluster::prepare_on(&network, &[SETTINGS, &factors].concat(), apart);
        if factor < brokers {
            cluster.expect_spread_replicas();
            if !apart {
                limit_voters(&mut cluster, factor);
            }
        }
        if let Some(security) = super::security() {
            cluster.secure(security);
        }
        let mut hosts = (Vec::new(), Vec::new());
        for id in ids {
            cluster.node(id).set("broker.rack", &format!("rack-{id}"));
            let metrics = metrics_address(&network, id).to_string();
            cluster.node(id).set("ottla.metrics.listener", &metrics);
            let clock = Clock::new();
            let equipped = cluster.on_host(id).map(|process| equip(process, &clock));
            hosts.0.push(equipped.collect());
            hosts.1.push(clock);
        }
        Ok(Hosts {
            cluster,
            disks: hosts.0,
            disk_sizes: vec![0; brokers as usize],
            clocks: hosts.1,
            network,
            troubles: Vec::new(),
            replicas: factor as usize,
            last_combined: if apart { 0 } else { factor },
            random: Random::new(seed),
        })
    }

    /// Starts all nodes, and waits until they are one cluster.
    pub async fn start(&mut self) {
        self.cluster.spawn_all();
        self.cluster.wait_until_whole().await;
    }

    /// Brings back replicas that were moved, and waits until all are in sync.
    pub async fn make_whole(&mut self) {
        for id in self.ids() {
            for process in self.cluster.on_host(id) {
                process.wait_until_up().await;
            }
        }
        wait_for("every partition has all its replicas", async || {
            replicas::restore(self).await.map_err(|e| e.to_string())
        })
        .await;
        self.cluster.wait_until_whole().await;
    }

    pub fn ids(&self) -> Vec<i32> {
        self.cluster.ids()
    }

    pub fn node(&mut self, id: i32) -> &mut Broker {
        self.cluster.node(id)
    }

    pub fn places(&self) -> Places {
        self.cluster.places()
    }

    pub fn disks(&self, id: i32) -> &[Disk] {
        &self.disks[id as usize - 1]
    }

    pub fn set_disk_sizes(&mut self, sizes: Vec<u64>) {
        self.disk_sizes = sizes;
        (self.ids().into_iter()).for_each(|id| self.restore_disk_size(id));
    }

    fn broker_disk(&self, id: i32) -> &Disk {
        self.disks(id).last().expect("a broker")
    }

    /// Leaves a broker's disk this much free space, until [`Hosts::restore_disk_size`].
    pub fn fill_disk(&self, id: i32, free_bytes: u64) {
        let disk = self.broker_disk(id);
        disk.set_quota(disk.used_bytes() + free_bytes);
    }

    pub fn restore_disk_size(&self, id: i32) {
        self.broker_disk(id)
            .set_quota(self.disk_sizes[id as usize - 1]);
    }

    /// Where a broker serves its metrics and probes.
    pub fn metrics(&self, id: i32) -> SocketAddr {
        metrics_address(&self.network, id)
    }

    pub fn clock(&self, id: i32) -> &Clock {
        &self.clocks[id as usize - 1]
    }

    /// Whether controllers are processes of their own.
    pub fn have_controllers(&mut self) -> bool {
        self.cluster.controller_beside(1).is_some()
    }

    /// Whether a node's process is a controller too.
    pub fn is_combined(&self, id: i32) -> bool {
        id <= self.last_combined
    }

    /// Sets keys for the next start of every process.
    pub fn set_all(&mut self, settings: &[(&str, &str)]) {
        for id in self.ids() {
            for process in self.cluster.on_host(id) {
                process.set_all(settings.iter().copied());
            }
        }
    }

    /// The CPU seconds of each running process, by its id.
    pub fn cpu_seconds(&mut self) -> BTreeMap<u32, f64> {
        let mut used = BTreeMap::new();
        for id in self.ids() {
            for process in self.cluster.on_host(id) {
                let pid = process.is_running().then(|| process.pid());
                used.extend(pid.zip(pid.and_then(cpu_seconds)));
            }
        }
        used
    }

    /// Starts what does not run on these hosts.
    pub fn start_again(&mut self, ids: &[i32]) {
        for id in ids {
            for process in self.cluster.on_host(*id) {
                if !process.is_running() {
                    process.spawn();
                }
            }
        }
    }

    /// What was not synced is gone; of the newest write of each file `torn` bytes stay.
    pub async fn lose_power(&mut self, ids: &[i32], torn: u32) {
        let disks = || ids.iter().flat_map(|id| &self.disks[*id as usize - 1]);
        disks().for_each(|disk| disk.lose_power(torn));
        for id in ids {
            for process in self.cluster.on_host(*id) {
                let status = process.ended().await;
                let tail = process.log_tail();
                assert_eq!(status.code(), Some(POWER_LOST), "node {id}:\n{tail}");
            }
        }
        disks().for_each(Disk::power_is_back);
    }

    pub fn add_troubles(&mut self, troubles: &[Trouble]) {
        self.troubles.extend_from_slice(troubles);
        self.set_network();
    }

    pub fn remove_troubles(&mut self, troubles: &[Trouble]) {
        for trouble in troubles {
            let at = self.troubles.iter().position(|there| there == trouble);
            self.troubles.remove(at.expect("it was added"));
        }
        self.set_network();
    }

    fn set_network(&self) {
        let set = self.network.set(&self.troubles);
        set.unwrap_or_else(|error| panic!("{:?}: {error}", self.troubles));
    }
}

fn metrics_address(network: &Network, id: i32) -> SocketAddr {
    (network.address(id), 9644).into()
}

/// Leaves the controller role to the first nodes.
fn limit_voters(cluster: &mut Cluster, voters: i32) {
    let list = (1..=voters)
        .zip(cluster.voters())
        .map(|(id, at)| format!("{id}@{at}"));
    let list = list.collect::<Vec<_>>().join(",");
    for id in cluster.ids() {
        let node = cluster.node(id);
        node.set("controller.quorum.voters", &list);
        if id > voters {
            node.set("process.roles", "broker");
            node.set("listeners", &node.listener());
        }
    }
}

/// A disk that can lose power, and a clock that can be wrong, for the process's next start.
fn equip(process: &mut Broker, clock: &Clock) -> Disk {
    let disk = Disk::new(&process.data());
    disk.can_lose_power();
    let mut libraries = Vec::new();
    for (key, value) in disk.environment().into_iter().chain(clock.environment()) {
        match key {
            "LD_PRELOAD" => libraries.push(value),
            key => process.set_environment(key, &value),
        }
    }
    process.set_environment("LD_PRELOAD", &libraries.join(":"));
    disk
}
