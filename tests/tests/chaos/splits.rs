//! Splits in rounds with more brokers than replicas: a Raft group that has records is split until it holds one partition.

use ottla_tests::cluster::wait_for;
use ottla_tests::places::settled;

use super::disks::create;
use super::hosts::Hosts;

/// Per broker, so that a group can be split several times.
const IDLE_PARTITIONS: i32 = 16;
const BALANCER: &str = "ottla.rebalance.enable";

/// Starts the hosts.
pub async fn start(hosts: &mut Hosts) {
    let brokers = hosts.ids().len() as i32;
    if brokers <= 3 {
        return hosts.start().await;
    }
    hosts.set_all(&[("ottla.rebalance.split.bytes", "1")]);
    hosts.start().await;
    create(hosts, "idle", IDLE_PARTITIONS * brokers).await;
}

/// Starts hosts that split nothing before [`begin`], and then often: a split takes several heartbeats.
pub async fn start_paused(hosts: &mut Hosts) {
    hosts.set_all(&[(BALANCER, "false"), ("broker.heartbeat.interval.ms", "500")]);
    start(hosts).await;
}

/// Returns after the first split, because a fault can reassign every group, which prevents splits.
pub async fn begin(hosts: &Hosts) {
    assert_eq!(count(hosts), 0);
    set_balancer(hosts, "true").await;
    wait_for("a Raft group is split", async || match count(hosts) {
        0 => Err("no node has logged a split".to_owned()),
        _ => Ok(()),
    })
    .await;
}

/// Ends splits and automatic moves, so that the final reads find every replica complete.
pub async fn end(hosts: &Hosts) {
    set_balancer(hosts, "false").await;
}

async fn set_balancer(hosts: &Hosts, enabled: &str) {
    settled("the balancer is configured", async || {
        let mut connection = hosts.places().any().await?;
        connection.alter_brokers(BALANCER, enabled).await
    })
    .await;
}

fn count(hosts: &Hosts) -> usize {
    let logs = hosts.ids().into_iter().map(|id| hosts.cluster.log(id));
    logs.map(|log| log.matches("split a Raft group").count())
        .sum()
}

pub fn report(hosts: &Hosts) {
    println!("{} replicas were split", count(hosts));
}
