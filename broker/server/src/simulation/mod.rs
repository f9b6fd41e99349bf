//! The simulated cluster: brokers as `node.rs` builds them, their clients, and everything that goes wrong, in one
//! thread whose only source of chance is a seed. A seed is one history, to the byte.
//!
//! Real: the API handlers, coordinators, controller, metadata, reconciliation, membership and registration of this
//! crate, and all of `ottla_raft` with openraft. Simulated: sockets (a Kafka frame is handed over whole),
//! the network (`MemoryNetwork`), the store (`MemoryStore` on a disk that syncs late and forgets what is not
//! synced), time (tokio's, paused) and wall clocks. Not there: RocksDB, gRPC, retention and compaction, the
//! forming of a cluster, controllers without brokers, and clocks that run at different speeds.
//!
//! Rules beside those of `tests/harness/src/checker/mod.rs`:
//!
//! | rule | meaning |
//! | --- | --- |
//! | TwoLeaders | a replication group has at most one leader in a leader epoch |
//! | WatermarkBack | a replica's high watermark never goes back while it is there |
//! | ProducerIdTwice | no producer id is given to two producers |
//! | LostTopic | a topic that the controller said is there stays there |
//! | Unreadable | what a replica says that it has can be read from it |
//! | IndexesDiffer | in the end, all replicas have the same last stable offset and aborted transactions |
//! | Stopped | no Raft group stops: every fault here is one that Raft tolerates |
//! | UnlistedError | every error code is in `tests/harness/src/error_table.rs`; a code that resets a consumer is not |
//! | Stall | soon after all is well again, producers, rack-aware consumers and group members make progress, and transactions commit |
//! | Storm | connection attempts, failed control calls and log lines stay within the limits of `costs.rs` |
//! | Stuck | when all is well again, everything that was asked for happens, and all nodes come to the same |
//!
//! Every third seed has tiered storage, and the rules of `bucket.rs`. Most seeds with spare brokers have `splits.rs`.
//! Every other seed blocks connections by who opens them (`firewall.rs`). All have `recreation.rs`, and half of those with
//! spare brokers `imbalance.rs`.
//! `volumes.rs`, `disks.rs`, `restores.rs`, `recoveries/`, `links/` and `sessions.rs` have further kinds of history, with their
//! own rules.
//!
//! `make sim SEEDS=N` runs N seeds, `make sim SEED=S` one, and shows where its history is.

mod bucket;
mod clients;
mod connection;
mod costs;
mod disks;
mod faults;
mod firewall;
mod holds;
mod imbalance;
mod journal;
mod judge;
mod leaders;
mod links;
mod process;
mod recoveries;
mod recreation;
mod restores;
mod runner;
mod sessions;
mod splits;
mod tests;
mod volumes;
mod world;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ottla_proto::ids::NodeId;
use ottla_tests::lies::Lie;
use ottla_tests::workload::{self, Plan, ShareGroup, Workload};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};

use bucket::FaultyStore;
use clients::{
    Client, Member, Operator, PARTITIONS, Producer, RackReader, Reader, Simulated, TOPIC,
    TRANSACTIONAL_TOPIC,
};
use faults::Misfortune;
use journal::{Counts, Violation};
use world::{Options, World};

const STEPS: u64 = 16;
/// How long things may take when nothing is wrong any more.
const SETTLE: Duration = Duration::from_secs(90);
/// How long a client may wait after the faults have ended, and once the cluster has settled.
const RECOVERY: Duration = Duration::from_secs(40);
const PROGRESS: Duration = Duration::from_secs(10);
const GROUPS: [(&str, NodeId); 2] = [("pair", 2), ("single", 1)];

/// What is broken on purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Broken {
    pub lie: Lie,
    pub disks: ottla_simulation::Lie,
    /// Who has led once serves reads until it hears of another one.
    pub endless_leases: bool,
    /// A node starts on whatever database it finds.
    pub trusts_volumes: bool,
    /// A replica follows a leader that lacks entries which it has committed, and gives them up.
    pub trusts_leaders: bool,
    /// A broker that does not serve a fetch calls its offset out of range.
    pub resets_consumers: bool,
    /// A connection on which a batch was refused once refuses all later ones.
    pub refuses_for_ever: bool,
    /// A node stays in service after a storage failure, and queues writes beyond its memory budget.
    pub ignores_disks: bool,
    /// Nodes get none of the messages of peer version 4: metadata offsets, deletion reports and fallback offers.
    pub speaks_version_3: bool,
    pub bucket: bucket::Bug,
    pub recovery: recoveries::Bug,
    pub link: links::Bug,
}

pub const WHOLE: Broken = Broken {
    lie: Lie::None,
    disks: ottla_simulation::Lie::None,
    endless_leases: false,
    trusts_volumes: false,
    trusts_leaders: false,
    resets_consumers: false,
    refuses_for_ever: false,
    ignores_disks: false,
    speaks_version_3: false,
    bucket: bucket::Bug::None,
    recovery: recoveries::Bug::None,
    link: links::Bug::None,
};

pub struct Outcome {
    pub violations: Vec<Violation>,
    pub counts: Counts,
    /// Everything that was seen, a line each, with its microsecond.
    pub history: String,
}

/// Runs a seed to its end.
pub fn run(seed: u64, broken: Broken) -> Outcome {
    block_on(simulate(seed, broken))
}

/// In one thread, on a paused clock.
fn block_on<T>(future: impl Future<Output = T>) -> T {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_time().start_paused(true).build();
    runtime.expect("a runtime").block_on(future)
}

/// The number of voters, which is the replication factor too, and of brokers.
fn shape(seed: u64) -> (NodeId, NodeId) {
    match seed % 10 {
        9 => (5, 5 + (seed / 10 % 3) as NodeId),
        rest => (3, [3, 4, 3, 5, 3, 6, 3, 4, 7][rest as usize]),
    }
}

fn has_splits(seed: u64, broken: Broken) -> bool {
    use ottla_simulation::Lie::{NeverSyncs, None};
    let (voters, size) = shape(seed);
    size > voters
        && (!matches!(broken.disks, None | NeverSyncs) || broken == WHOLE && seed / 10 % 4 != 3)
}

async fn simulate(seed: u64, broken: Broken) -> Outcome {
    let (voters, size) = shape(seed);
    let is_tiered = broken.bucket != bucket::Bug::None || (broken == WHOLE && seed % 3 == 1);
    let has_recreation = broken == WHOLE || broken.speaks_version_3;
    let options = Options {
        settings: if is_tiered {
            bucket::BROKER_SETTINGS
        } else {
            &[]
        },
        bucket: is_tiered.then(|| FaultyStore::new(seed, broken.bucket)),
        splits: has_splits(seed, broken),
        has_firewall: has_recreation && (seed + seed / 10) % 2 == 1,
        is_imbalanced: broken == WHOLE && size > voters && (seed / 20).is_multiple_of(2),
        has_offers: !seed.is_multiple_of(7),
        ..Options::default()
    };
    let world = World::with(seed, voters, size, broken, options);
    if is_tiered {
        world.configure(bucket::MERGE_DELAY, seed / 3 % 3 * 2000);
    }
    world.nodes().for_each(|node| world.start(node));
    let watching = tokio::spawn(judge::watch(world.clone()));

    let soon = Instant::now() + SETTLE;
    let mut client = Client::new(&world, 100);
    if !clients::create_topic(&mut client, TOPIC, PARTITIONS, soon).await {
        stuck(&world, "no topic could be made");
        return end(&world);
    }
    splits::prepare(&mut client, soon).await;
    // The injected bugs here concern the other clients, and their tests run many seeds.
    let mut workload = match broken == WHOLE {
        true => start_workload(&mut client, soon).await,
        false => None,
    };
    let until = Instant::now() + Duration::from_millis(500 * STEPS);
    let mut tasks: Vec<(String, JoinHandle<()>)> = Vec::new();
    let (mut quiet, mut positions) = (Vec::new(), Vec::new());
    for partition in 0..PARTITIONS {
        positions.push(RackReader::spawn(&world, 170 + partition, partition));
        let producer = Producer::new(&world, 180 + partition, partition);
        quiet.push(tokio::spawn(producer.run_quietly(until)));
        let (producer, reader) = (110 + partition, 120 + partition);
        let producer = Producer::new(&world, producer, partition);
        let reader = Reader::new(&world, reader, partition);
        let name = |what: &str| format!("{what} {partition}");
        tasks.push((name("producer"), tokio::spawn(producer.run(until))));
        tasks.push((name("reader"), tokio::spawn(reader.run(until))));
    }
    for (at, (group, size)) in (0..).zip(GROUPS) {
        for number in 0..size {
            let member = Member::new(&world, 130 + 10 * at + number, group);
            let name = format!("member {number} of {group}");
            tasks.push((name, tokio::spawn(member.run(until))));
        }
    }
    if has_recreation {
        let recreation = tokio::spawn(recreation::run(world.clone(), until));
        tasks.push(("the topic's recreation".to_owned(), recreation));
    }
    if world.options.is_imbalanced {
        let shifts = tokio::spawn(imbalance::run(world.clone(), until));
        tasks.push(("the alternating load".to_owned(), shifts));
    }
    let mover = tokio::spawn(Operator::new(&world, 102).keep_moving(until));
    let operator = tokio::spawn(Operator::new(&world, 101).run(until));

    if let Some(store) = world.options.bucket.clone() {
        tokio::spawn(store.misbehave(world.clone(), until));
    }
    imbalance::limit_disks(&world);
    let mut misfortune = Misfortune::new(&world);
    for _ in 0..STEPS {
        misfortune.pause().await;
        misfortune.step().await;
    }
    world.journal.note("all is well again");
    world.heal().await;

    let (recovered, deadline) = (
        Instant::now().max(until) + RECOVERY,
        Instant::now() + SETTLE,
    );
    for (name, task) in tasks {
        let done = in_time(&world, recovered, &name, task).await;
        done.transpose().expect("a client does not panic");
    }
    if let Some((running, share_group)) = &mut workload {
        let stop = futures_util::future::join(running.stop(), share_group.stop());
        let stopped = in_time(&world, recovered, "a client of the workload", stop).await;
        workload = stopped.and(workload);
    }
    let mut producers = Vec::new();
    for task in quiet {
        let done = in_time(&world, recovered, "a quiet producer", task).await;
        producers.extend(done.transpose().expect("a client does not panic"));
    }
    match timeout_at(deadline, mover).await {
        Ok(done) => done.expect("the mover does not panic"),
        Err(_) => stuck(&world, "the mover"),
    }
    let made = match timeout_at(deadline, operator).await {
        Ok(made) => made.expect("the operator does not panic"),
        Err(_) => {
            stuck(&world, "the operator");
            BTreeSet::new()
        }
    };
    splits::stop(&world, deadline + SETTLE).await;
    if judge::settle(&world, deadline + SETTLE).await.is_ok() {
        expect_progress(&world, producers, positions).await;
        if let Some((workload, share_group)) = workload {
            read_workload(&world, &workload, &share_group).await;
        }
    }
    if let Some(store) = &world.options.bucket {
        let patience = if broken == WHOLE { SETTLE } else { PROGRESS };
        bucket::judge(&world, store, Instant::now() + patience).await;
    }
    splits::judge(&world).await;
    finish(&world, Instant::now() + SETTLE).await;
    judge::compare_indexes(&world).await;
    judge::find_topics(&world, &made);
    watching.abort();
    end(&world)
}

fn plan(world: &World) -> Plan {
    Plan {
        topic: TRANSACTIONAL_TOPIC.to_owned(),
        seed: world.seed,
        timeout_ms: [1500, 4000, 15_000][(world.seed / 2 % 3) as usize],
        pause_ms: 25,
        leaves_open: true,
    }
}

async fn start_workload(
    client: &mut Client,
    deadline: Instant,
) -> Option<(Workload<Simulated>, ShareGroup<Simulated>)> {
    let world = client.world.clone();
    let plan = plan(&world);
    let connect = |name| Simulated::new(&world, name as NodeId);
    let share_group = ShareGroup::start(&plan, connect).await;
    if !clients::create_topic(client, TRANSACTIONAL_TOPIC, workload::PARTITIONS, deadline).await {
        stuck(&world, "the transactional topic could not be created");
        return None;
    }
    Some((Workload::start(plan, connect), share_group))
}

async fn read_workload(
    world: &World,
    workload: &Workload<Simulated>,
    share_group: &ShareGroup<Simulated>,
) {
    let (name, deadline) = (
        "a new member of the KIP-848 group",
        Instant::now() + RECOVERY,
    );
    in_time(world, deadline, name, workload.take_over_group()).await;
    // The transactions that were left open must time out, also on a clock that has jumped.
    workload.read_back(SETTLE).await;
    share_group.drain(RECOVERY).await;
}

/// `None`, and a violation, if the client has not finished by the deadline.
async fn in_time<T>(
    world: &World,
    deadline: Instant,
    name: &str,
    client: impl Future<Output = T>,
) -> Option<T> {
    let done = timeout_at(deadline, client).await.ok();
    if done.is_none() {
        let text = format!("{name}\n{}", judge::describe(world));
        world.journal.violation("Stall", text);
    }
    done
}

/// Each quiet producer writes once more, and each rack-aware consumer reads to the end.
async fn expect_progress(
    world: &Arc<World>,
    producers: Vec<Producer>,
    positions: Vec<watch::Receiver<i64>>,
) {
    let soon = || Instant::now() + PROGRESS;
    for mut producer in producers {
        in_time(world, soon(), "a quiet producer", producer.send_one()).await;
    }
    for (partition, mut position) in (0..).zip(positions) {
        let end = judge::high_watermark(world, partition);
        let name = format!("the rack-aware consumer of {partition}, before offset {end}");
        in_time(world, soon(), &name, position.wait_for(|next| *next >= end)).await;
    }
}

/// Reads everything once more.
async fn finish(world: &Arc<World>, deadline: Instant) {
    for (at, (group, _)) in (0..).zip(GROUPS) {
        if !clients::read_commits(world, 150 + at, group, deadline).await {
            stuck(world, &format!("the offsets of {group}"));
        }
    }
    for partition in 0..PARTITIONS {
        match clients::read_all(world, 160 + partition, partition, deadline).await {
            Some(read) => world
                .journal
                .add(ottla_tests::history::Event::Complete(read)),
            None => stuck(world, &format!("reading partition {partition}")),
        }
    }
    if let Err(why) = judge::settle(world, deadline).await {
        stuck(world, &why);
    }
    judge::read_replicas(world).await;
}

fn stuck(world: &World, what: &str) {
    let text = format!("{what}\n{}", judge::describe(world));
    world.journal.violation("Stuck", text);
}

fn end(world: &World) -> Outcome {
    costs::judge(&world.journal);
    world.journal.note("end");
    let (violations, counts, history) = world.journal.end();
    Outcome {
        violations,
        counts,
        history,
    }
}
