//! Histories in which a node of three comes back on the wrong volume, usually while another one is behind and the
//! third, which has everything, is still down.
//!
//! | rule | meaning |
//! | --- | --- |
//! | LostWrite | with a missing, swapped or cloned volume, every acknowledged batch is in every replica |
//! | Unrecoverable | what a replica knew to be committed can be recovered from its disk, whatever the others did |
//! | Unreported | the replicas that still run have the same batches |

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use ottla_log::{BATCH_HEAD_BYTES, Store, batch_span};
use ottla_proto::ids::{GroupId, METADATA_GROUP, NodeId, PartitionId};
use ottla_raft::takeover;
use ottla_simulation::Disk;
use ottla_tests::batch::{Batch, Record};
use ottla_tests::client::{PRODUCE, produce_request};
use ottla_tests::random::Random;
use tokio::time::{Instant, sleep};

use super::clients::{self, Client, PARTITIONS, TOPIC};
use super::process::Process;
use super::world::World;
use super::{Broken, Outcome, SETTLE, block_on, end, judge, stuck};

/// Long enough for every group to elect a leader and to reach its followers.
const CALM: Duration = Duration::from_secs(8);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Volume {
    Missing,
    /// Another node's current one.
    Swapped,
    /// An old copy of another node's.
    Cloned,
    /// An old copy of its own.
    Stale,
}

/// Committed batches by base offset.
type Logs = BTreeMap<(GroupId, PartitionId), BTreeMap<i64, Bytes>>;

#[derive(Default)]
struct Load {
    is_over: AtomicBool,
    /// Each batch without its head, which the broker sets.
    acknowledged: Mutex<Vec<Bytes>>,
}

pub fn run(seed: u64, broken: Broken) -> Outcome {
    block_on(simulate(seed, broken))
}

async fn simulate(seed: u64, broken: Broken) -> Outcome {
    let world = World::new(seed, 3, 3, broken);
    let mut random = Random::new(seed);
    world.nodes().for_each(|node| world.start(node));
    let mut client = Client::new(&world, 100);
    if !clients::create_topic(&mut client, TOPIC, PARTITIONS, Instant::now() + SETTLE).await {
        stuck(&world, "no topic could be made");
        return end(&world);
    }
    let load = Arc::new(Load::default());
    for partition in 0..PARTITIONS {
        tokio::spawn(produce(
            Client::new(&world, 110 + partition),
            partition,
            load.clone(),
        ));
    }
    let first = random.below(3) as NodeId;
    let [victim, behind, intact] = [0, 1, 2].map(|step| 1 + (first + step) % 3);
    let volume = match seed % 6 {
        0 => Volume::Missing,
        1 => Volume::Swapped,
        2 => Volume::Cloned,
        _ => Volume::Stale,
    };
    world.journal.note(format_args!(
        "{volume:?} on {victim}; {behind} falls behind"
    ));

    pause(&mut random, 1500).await;
    let (stale, cloned) = (world.snapshot(victim), world.snapshot(behind));
    pause(&mut random, 300).await;
    if !random.one_in(5) {
        world.crash(behind, random.below(1000)).await;
    }
    pause(&mut random, 4000).await;
    for node in world.nodes() {
        world.crash(node, random.below(1000)).await;
    }
    let wrong = match volume {
        Volume::Missing => Disk::default(),
        Volume::Swapped => world.snapshot(behind),
        Volume::Cloned => cloned,
        Volume::Stale => stale,
    };
    let own = world.mount(victim, wrong);
    world.network.isolate(intact, [victim, behind]);
    world.nodes().for_each(|node| world.start(node));
    pause(&mut random, 6000).await;
    if random.one_in(3) {
        // Another election, so that the two histories have different terms.
        world.crash(behind, 1000).await;
        world.start(behind);
        pause(&mut random, 4000).await;
    }
    // An isolated broker starts no data groups, so its disk is asked.
    let mut known = Vec::new();
    for node in world.nodes() {
        let process = world.process(node).filter(|_| node != intact);
        known.push(match process {
            Some(process) => committed(&process),
            None if node == intact => committed_on(&world.snapshot(node), &world).await,
            None => Logs::new(),
        });
    }
    if world.process(victim).is_none() {
        world.mount(victim, own);
    }
    world.journal.note("all nodes are connected again");
    world.heal().await;
    let exits = tokio::spawn(exit_on_divergence(world.clone()));
    sleep(CALM).await;
    load.is_over.store(true, Ordering::Release);
    sleep(CALM).await;

    if volume != Volume::Stale
        && let Err(why) = judge::settle(&world, Instant::now() + SETTLE).await
    {
        stuck(&world, &why);
    }
    exits.abort();
    let running = world.running().into_iter();
    let logs: Vec<_> = running
        .map(|(node, process)| (node, committed(&process)))
        .collect();
    compare(&world, &logs);
    let acknowledged = load.acknowledged.lock().expect("no holder panics").clone();
    for (node, logs) in logs.iter().filter(|_| volume != Volume::Stale) {
        let stored = || logs.values().flat_map(BTreeMap::values);
        let is_stored = |body: &&Bytes| stored().any(|batch| batch[BATCH_HEAD_BYTES..] == body[..]);
        let lost = acknowledged.len() - acknowledged.iter().filter(is_stored).count();
        if lost > 0 {
            world
                .journal
                .violation("LostWrite", format!("{lost} batches on {node}"));
        }
    }
    for (node, known) in world.nodes().zip(&known) {
        recover(&world, node, known);
    }
    let mut outcome = end(&world);
    outcome.counts.acknowledged = acknowledged.len() as u64;
    outcome
}

pub async fn pause(random: &mut Random, at_most_ms: u64) {
    sleep(Duration::from_millis(50 + random.below(at_most_ms))).await;
}

/// Without idempotence, so that it goes on after a truncation.
async fn produce(mut client: Client, partition: i32, load: Arc<Load>) {
    while !load.is_over.load(Ordering::Acquire) {
        if let Some(leader) = client.leader(partition).await {
            let now_ms = client.world.journal.now() as i64 / 1_000_000;
            let record = Record::of(format!("{partition} {now_ms}"), 1_700_000_000_000 + now_ms);
            let batch = Batch::plain(vec![record]).encode();
            let request = produce_request(TOPIC, partition, -1, batch.clone());
            let answer = client.ask(leader, PRODUCE, &request).await;
            if answer.is_some_and(|a| a.responses[0].partition_responses[0].error_code == 0) {
                let mut acknowledged = load.acknowledged.lock().expect("no holder panics");
                acknowledged.push(batch.slice(BATCH_HEAD_BYTES..));
            }
        }
        client.pause(20, 200).await;
    }
}

/// As the server does.
async fn exit_on_divergence(world: Arc<World>) {
    loop {
        for (node, process) in world.running() {
            let diverged = process.groups.diverged().borrow().clone();
            if diverged.contains(&METADATA_GROUP) {
                world
                    .journal
                    .note(format_args!("{node} exits: {diverged:?} diverged"));
                world.crash(node, 1000).await;
            }
        }
        sleep(Duration::from_millis(10)).await;
    }
}

fn by_offset(batches: Vec<Bytes>) -> BTreeMap<i64, Bytes> {
    let keyed = |batch: Bytes| (batch_span(&batch).expect("a batch").0, batch);
    batches.into_iter().map(keyed).collect()
}

fn committed(process: &Process) -> Logs {
    committed_in(&process.groups)
}

fn committed_in(groups: &ottla_raft::Groups) -> Logs {
    let mut logs = Logs::new();
    for group in groups.all() {
        for id in group.partition_ids() {
            let partition = group.partition(id);
            let (end, mut log) = (partition.bounds().high_watermark, BTreeMap::new());
            let mut next = 0;
            while next < end {
                let read = group.read(&partition, next, end, usize::MAX);
                let read = read.expect("memory can be read").concat();
                let batches = ottla_wire::batch::split(read.into()).expect("whole batches");
                let batches: Vec<Bytes> = batches.into_iter().collect();
                next = batch_span(batches.last().expect("a batch"))
                    .expect("a batch")
                    .1
                    + 1;
                log.extend(by_offset(batches));
            }
            logs.insert((group.id, id), log);
        }
    }
    logs
}

/// What a process that starts on this disk knows to be committed before it hears from anybody.
async fn committed_on(disk: &Disk, world: &World) -> Logs {
    let store = disk.open();
    let memory = ottla_proto::memory::MemoryShares::of(ottla_proto::memory::MIN_MEMORY_BYTES);
    let (transport, tuning) = (
        world.network.transport(99),
        ottla_raft::Tuning::simulated(0),
    );
    world.network.isolate(99, world.nodes());
    let groups =
        ottla_raft::Groups::clustered(store.clone(), Arc::new(|| 0), &memory, transport, tuning);
    for id in (0..=PARTITIONS as u32).map(GroupId) {
        if let Some(replica) = takeover::owner(&*store, id).expect("memory can be read") {
            groups
                .start(id, replica, &[])
                .await
                .expect("the group starts");
        }
    }
    let logs = committed_in(&groups);
    groups.shutdown().await;
    logs
}

fn compare(world: &World, logs: &[(NodeId, Logs)]) {
    for (at, (node, own)) in logs.iter().enumerate() {
        for (other, theirs) in &logs[at + 1..] {
            for (key, log) in own {
                let mut pairs = log.iter().zip(theirs.get(key).into_iter().flatten());
                if let Some(((offset, _), _)) = pairs.find(|(a, b)| a != b) {
                    let text =
                        format!("{key:?} differs on {node} and {other} from offset {offset}");
                    world.journal.violation("Unreported", text);
                }
            }
        }
    }
}

/// Does to a copy of the node's disk what `ottla recover survivor` does.
fn recover(world: &World, node: NodeId, known: &Logs) {
    let store = world.snapshot(node).open();
    for ((group, partition), log) in known {
        takeover::take_over(&*store, *group, 1, None).expect("the group is taken over");
        let found = store.batches(*partition, 0, i64::MAX, usize::MAX);
        let found = by_offset(found.expect("memory can be read"));
        if let Some((offset, _)) = log
            .iter()
            .find(|(offset, batch)| found.get(offset) != Some(batch))
        {
            let text = format!("offset {offset} of {partition} on {node}");
            world.journal.violation("Unrecoverable", text);
        }
    }
}
