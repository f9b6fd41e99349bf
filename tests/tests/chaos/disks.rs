//! A lasting fault of one disk. Every partition must accept writes meanwhile, and memory must stay within the budget.

use bytes::Bytes;
use nix::errno::Errno;
use ottla_tests::client::Topic;
use ottla_tests::cluster::wait_for;
use ottla_tests::disk::{kind, operation};
use ottla_tests::places::settled;
use ottla_tests::workload::{Probes, Session, Tcp, Transport};

use super::hosts::Hosts;

const MIB: u64 = 1 << 20;
/// The `ottla.memory.bytes` of a test cluster.
const BUDGET_BYTES: u64 = 256 * MIB;
const BULK_BATCH_BYTES: u64 = 900_000;
/// A little more than a broker keeps free.
const NEARLY_FULL_BYTES: u64 = 128 * MIB;
const CRAWL_US: u32 = 2_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFault {
    Fails,
    Hangs,
    Crawls,
    NearlyFull,
}

impl DiskFault {
    pub const ALL: [DiskFault; 4] = [
        DiskFault::Fails,
        DiskFault::Hangs,
        DiskFault::Crawls,
        DiskFault::NearlyFull,
    ];

    /// Applies the fault to the leader of a new partition, writes to that partition, and ends the fault.
    pub async fn run(self, hosts: &mut Hosts, transport: &Tcp, probes: &Probes<Tcp>) {
        let (topic, places) = (format!("bulk-{self:?}"), hosts.places());
        create(hosts, &topic, hosts.ids().len() as i32).await;
        let partition = hosts.random.below(hosts.ids().len() as u64) as i32;
        let victim = hosts.cluster.leader(1, &topic, partition).await;
        let (disk, began) = (&hosts.disks(victim)[0], transport.now());
        println!("the disk of node {victim}: {self:?}");
        match self {
            DiskFault::Fails => disk.fail_syncs(kind::ALL, Errno::EIO, u32::MAX),
            DiskFault::Hangs => disk.hang(operation::SYNC),
            DiskFault::Crawls => disk.slow_syncs(CRAWL_US),
            DiskFault::NearlyFull => hosts.fill_disk(victim, NEARLY_FULL_BYTES),
        }
        let bytes = match self {
            DiskFault::Fails => MIB,
            DiskFault::Hangs | DiskFault::Crawls => BUDGET_BYTES,
            DiskFault::NearlyFull => NEARLY_FULL_BYTES,
        };
        let mut session = Session::new(transport.clone(), 0, hosts.random.number());
        let value = Bytes::from(vec![1; BULK_BATCH_BYTES as usize]);
        for _ in 0..bytes / BULK_BATCH_BYTES {
            assert_eq!(session.append(&topic, partition, value.clone()).await, 0);
        }
        expect_writes(transport, probes).await;
        let peaks = hosts
            .ids()
            .into_iter()
            .map(|id| hosts.node(id).peak_resident_bytes());
        let peak = peaks.max().expect("a node");
        println!(
            "  {self:?}: writes paused for {:.1?}; peak RSS {} MiB",
            probes.longest_gap(began),
            peak / MIB
        );
        assert!(peak <= BUDGET_BYTES, "{} MiB", peak / MIB);

        hosts.disks(victim)[0].heal();
        hosts.restore_disk_size(victim);
        if self == DiskFault::Fails {
            hosts.node(victim).kill9();
            hosts.node(victim).spawn();
        }
        wait_until_in_sync(hosts).await;
        settled("the topic is deleted", async || {
            places.any().await?.delete_topic(&topic).await
        })
        .await;
    }
}

pub async fn create(hosts: &Hosts, name: &str, partitions: i32) {
    let topic = Topic {
        name,
        partitions,
        configs: &[],
    };
    let mut connection = hosts.places().any().await.expect("a broker is up");
    connection.create_topic(topic).await.expect("a topic");
}

pub async fn expect_writes(transport: &Tcp, probes: &Probes<Tcp>) {
    let since = transport.now();
    wait_for("every partition accepts writes", async || {
        let silent = probes.silent(since);
        silent
            .is_empty()
            .then_some(())
            .ok_or(format!("not {silent:?}"))
    })
    .await;
}

/// Waits until every node reports three in-sync replicas for each partition.
pub async fn wait_until_in_sync(hosts: &mut Hosts) {
    for id in hosts.ids() {
        hosts.node(id).wait_until_up().await;
        wait_for("every replica is in sync", async || {
            let topics = hosts.cluster.topics(id).await.map_err(|e| e.to_string())?;
            let mut partitions = topics.iter().flat_map(|topic| &topic.partitions);
            match partitions.find(|p| p.isr_nodes.len() != 3 || p.leader_id.0 < 0) {
                Some(partition) => Err(format!("node {id} reports {partition:?}")),
                None => Ok(()),
            }
        })
        .await;
    }
}
