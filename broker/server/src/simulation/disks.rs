//! Histories with one lasting disk fault and no other, so that every partition keeps a healthy majority.
//!
//! | rule | meaning |
//! | --- | --- |
//! | Unavailable | no partition goes without an acknowledged write for longer than the fault's bound |
//! | OverBudget | the batches that wait for a node's disk stay within half of its memory budget |
//! | InService | a broker whose disk has failed, hangs or crawls is fenced, and unfenced once the disk works |
//! | Flapping | no leader changes because all disks are slow |

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_proto::ids::NodeId;
use ottla_tests::random::Random;
use ottla_tests::workload::{Probes, Session};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::clients::{self, Client, Simulated, TOPIC};
use super::world::{Options, World};
use super::{Broken, Outcome, SETTLE, block_on, end, judge, shape, stuck};

/// Far below a real budget, so that little traffic exceeds it.
const BUDGET_BYTES: u64 = 4 << 20;
const BULK_BATCH_BYTES: usize = 32 << 10;
/// For each partition. Those of three partitions exceed the budget.
const BULK_BATCHES: usize = 48;
const FAULT_LASTS: Duration = Duration::from_secs(20);
/// Covers the probation of a disk that has recovered.
const RETURN: Duration = Duration::from_secs(20);
/// The replacement of a broker begins while the fault lasts.
const SETTINGS: &[&str] = &["ottla.broker.replace.after.ms=4000"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Fails,
    Hangs,
    Crawls,
    /// Every disk takes longer for a sync than a leader's lease lasts.
    AllCrawl,
    /// One disk fails while the others have room for a fifth more data, which is too little to replace it.
    FailsBesideFullDisks,
}

impl Fault {
    const ALL: [Fault; 5] = [
        Fault::Fails,
        Fault::Hangs,
        Fault::Crawls,
        Fault::AllCrawl,
        Fault::FailsBesideFullDisks,
    ];

    fn bound(self) -> Duration {
        Duration::from_secs(match self {
            Fault::Fails | Fault::FailsBesideFullDisks => 2,
            Fault::Hangs | Fault::Crawls => 10,
            // Up to two syncs each on the leader and on a follower.
            Fault::AllCrawl => 13,
        })
    }
}

/// With the default request timeout of the Java producer.
fn connect(world: &Arc<World>, client: NodeId) -> Simulated {
    Simulated::new(world, client).with_timeout(Duration::from_secs(30))
}

pub fn run(seed: u64, broken: Broken) -> Outcome {
    block_on(simulate(seed, broken))
}

async fn simulate(seed: u64, broken: Broken) -> Outcome {
    let mut random = Random::new(seed);
    let (voters, size) = shape(random.number());
    let options = Options {
        budget_bytes: (!broken.ignores_disks).then_some(BUDGET_BYTES),
        settings: SETTINGS,
        ..Options::default()
    };
    let world = World::with(seed, voters, size, broken, options);
    world.nodes().for_each(|node| world.start(node));
    let watching = tokio::spawn(judge::watch(world.clone()));
    let (mut client, soon) = (Client::new(&world, 100), Instant::now() + SETTLE);
    // Every broker has registered, and so leads a partition.
    sleep(Duration::from_secs(3)).await;
    if !clients::create_topic(&mut client, TOPIC, size, soon).await {
        stuck(&world, "the topic could not be created");
        return end(&world);
    }
    let probes = Probes::start(connect(&world, 101), TOPIC, size, seed);
    let fault = Fault::ALL[seed as usize % Fault::ALL.len()];
    let victim = 1 + random.below(size as u64) as NodeId;
    if fault == Fault::FailsBesideFullDisks {
        produce_bulk(&world).join_all().await;
    }
    sleep(Duration::from_millis(2000 + random.below(1000))).await;

    world
        .journal
        .note(format_args!("{fault:?}: node {victim} of {size}"));
    let (began, elections) = (world.journal.now(), world.journal.counts().elections);
    let delay = Duration::from_millis(1100 + random.below(2000));
    match fault {
        Fault::Fails => world.disk(victim).fail(),
        Fault::Hangs => world.disk(victim).set_hung(true),
        Fault::Crawls => world.slow_disk(victim, delay),
        Fault::AllCrawl => world.nodes().for_each(|node| world.slow_disk(node, delay)),
        Fault::FailsBesideFullDisks => {
            for disk in world.nodes().map(|node| world.disk(node)) {
                disk.set_room(Some(disk.used_bytes() / 5));
            }
            world.disk(victim).fail();
        }
    }
    let bulk = (fault != Fault::FailsBesideFullDisks).then(|| produce_bulk(&world));
    sleep(FAULT_LASTS).await;
    drop(bulk);
    let gap = probes.longest_gap(began);
    world
        .journal
        .note(format_args!("{fault:?}: writes paused for {gap:?}"));
    if gap > fault.bound() {
        world
            .journal
            .violation("Unavailable", format!("{fault:?}: for {gap:?}"));
    }
    let observer = victim % size + 1;
    expect_fenced(
        &world,
        observer,
        (fault != Fault::AllCrawl).then_some(victim),
    );
    let elections = world.journal.counts().elections - elections;
    if fault == Fault::AllCrawl && elections > 0 {
        world
            .journal
            .violation("Flapping", format!("{elections} elections"));
    }

    world.journal.note("the disks work again");
    world.heal().await;
    sleep(RETURN).await;
    expect_fenced(&world, observer, None);
    let silent = probes.silent(world.journal.now() - RETURN.as_nanos() as u64 / 4);
    if !silent.is_empty() {
        world
            .journal
            .violation("Unavailable", format!("{silent:?} after the fault"));
    }
    let acknowledged = probes.acknowledged().len() as u64;
    drop(probes);
    if let Err(why) = judge::settle(&world, Instant::now() + SETTLE).await {
        stuck(&world, &why);
    }
    for node in world.nodes() {
        let bytes = world.disk(node).peak_unwritten_bytes();
        if bytes > BUDGET_BYTES / 2 {
            world
                .journal
                .violation("OverBudget", format!("{fault:?}: {bytes} bytes on {node}"));
        }
    }
    watching.abort();
    let mut outcome = end(&world);
    outcome.counts.acknowledged = acknowledged;
    outcome
}

fn produce_bulk(world: &Arc<World>) -> JoinSet<()> {
    let value = Bytes::from(vec![0; BULK_BATCH_BYTES]);
    let producers = (0..world.size).map(|partition| {
        let (name, value) = (110 + partition, value.clone());
        let mut session = Session::new(connect(world, name), name as u32, world.seed);
        async move {
            for _ in 0..BULK_BATCHES {
                session.append(TOPIC, partition, value.clone()).await;
            }
        }
    });
    producers.collect()
}

fn expect_fenced(world: &World, observer: NodeId, expected: Option<NodeId>) {
    let services = world
        .process(observer)
        .and_then(|process| process.services());
    let image = services.expect("its disk works").metadata.current();
    let fenced: Vec<_> = world
        .nodes()
        .filter(|node| image.live_broker(*node).is_none())
        .collect();
    if fenced != expected.as_slice() {
        world.journal.violation(
            "InService",
            format!("{fenced:?} are fenced, not {expected:?}"),
        );
    }
}
