//! Brokers that are broken on purpose, from outside: the checker finds each. Otherwise the rounds would prove
//! nothing.

use std::time::Duration;

use ottla_tests::checker::{Rule, Violation};
use ottla_tests::cluster::{NODES, wait_for};
use ottla_tests::disk::Disk;
use ottla_tests::lies::Lie;
use ottla_tests::load::{Load, Stopped};
use ottla_tests::random::Random;

use super::faults::Fault;
use super::hosts::{Hosts, Layout};
use super::liar::Liar;
use super::{SHAPE, TOPIC, number, with_hosts};

const BATCHES_PER_SECOND: usize = 160;
const BATCHES: u64 = 200;
/// Longer than leases and elections; on a busy machine it lasts until others lead.
const CUT_OFF: Duration = Duration::from_secs(4);

fn seed() -> u64 {
    number("OTTLA_CHAOS_SEED").unwrap_or_else(Random::seed)
}

async fn more(load: &mut Load) {
    let before = load.acknowledged_batches();
    load.wait_for_acknowledged(before + BATCHES).await;
}

fn print(violations: &[Violation]) {
    for violation in violations.iter().take(5) {
        println!("found: {violation}");
    }
    println!("{} findings", violations.len());
}

fn has(violations: &[Violation], rule: Rule) -> bool {
    violations.iter().any(|violation| violation.rule == rule)
}

/// Acknowledged before they are on any disk: gone when all hosts lose power.
#[tokio::test(flavor = "multi_thread")]
async fn syncs_that_do_nothing() {
    with_hosts(
        "syncs that do nothing",
        seed(),
        Layout::Three,
        async |mut hosts: Hosts, mut random: Random| {
            hosts.start().await;
            let mut load = Load::start(hosts.places(), TOPIC, SHAPE, &mut random).await;
            let pace = load.pace(BATCHES_PER_SECOND);
            more(&mut load).await;
            for id in NODES {
                hosts.disks(id).iter().for_each(Disk::forget_syncs);
            }
            more(&mut load).await;
            drop(pace);
            let stopped = load.stop().await;
            hosts.lose_power(&NODES, 0).await;
            hosts.start().await;
            stopped.read_back().await;
            let (_, violations) = stopped.findings();
            print(&violations);
            assert!(has(&violations, Rule::LostWrite), "{violations:#?}");
        },
    )
    .await;
}

/// Waits until another node knows other leaders of what this one led.
async fn wait_for_others_to_lead(hosts: &Hosts, id: i32) {
    let asked = NODES.into_iter().find(|other| *other != id).expect("three");
    wait_for("other leaders", async || {
        let topics = hosts.cluster.topics(asked).await;
        let topics = topics.map_err(|e| e.to_string())?;
        let mut partitions = topics.iter().flat_map(|topic| &topic.partitions);
        match partitions.find(|p| p.leader_id.0 == id || p.leader_id.0 < 0) {
            None => Ok(()),
            Some(led) => Err(format!("{led:?}")),
        }
    })
    .await;
}

/// A load by way of liars, while a node that leads some partitions is cut off, and killed; what the checker then finds.
async fn findings(what: &str, lie: Lie, judge: impl FnOnce(&[Violation])) {
    with_hosts(
        what,
        seed(),
        Layout::Three,
        async |mut hosts: Hosts, mut random: Random| {
            hosts.start().await;
            let mut liars = Vec::new();
            for id in NODES {
                let broker = hosts.node(id).address;
                liars.push((broker, Liar::before(broker, lie).await));
            }
            let detours: Vec<_> = liars
                .iter()
                .map(|(broker, liar)| (*broker, liar.address))
                .collect();
            let places = hosts.places().through(&detours);
            let mut load = Load::start(places, TOPIC, SHAPE, &mut random).await;
            let pace = load.pace(BATCHES_PER_SECOND);
            let id = NODES[random.below(3) as usize];
            more(&mut load).await;
            let cut = Fault::CutFromPeers(id);
            cut.begin(&mut hosts).await;
            tokio::time::sleep(CUT_OFF).await;
            wait_for_others_to_lead(&hosts, id).await;
            cut.end(&mut hosts).await;
            hosts.cluster.wait_until_whole().await;
            hosts.node(id).kill9();
            more(&mut load).await;
            hosts.node(id).spawn();
            hosts.cluster.wait_until_whole().await;
            drop(pace);
            let stopped: Stopped = load.stop().await;
            hosts.cluster.wait_until_whole().await;
            stopped.read_back().await;
            let (summary, violations) = stopped.findings();
            println!("{summary:?}, {:?}", stopped.trouble);
            print(&violations);
            judge(&violations);
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_broken_full_only() {
    findings("a proxy that does not lie", Lie::None, |violations| {
        assert!(violations.is_empty(), "{violations:#?}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledgements_before_commits() {
    findings("acknowledged at once", Lie::AckAtOnce, |violations| {
        assert!(has(violations, Rule::LostWrite), "{violations:#?}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_from_a_stale_leader_full_only() {
    findings("stale reads", Lie::StaleReads, |violations| {
        let is_found = has(violations, Rule::Realtime) || has(violations, Rule::TakenBack);
        assert!(is_found, "{violations:#?}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn producers_that_are_forgotten_full_only() {
    findings("forgotten producers", Lie::ForgetProducers, |violations| {
        assert!(has(violations, Rule::Duplicate), "{violations:#?}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn committed_offsets_that_go_back_full_only() {
    findings("old offsets", Lie::OldOffsets, |violations| {
        assert!(has(violations, Rule::OffsetRegress), "{violations:#?}");
    })
    .await;
}
