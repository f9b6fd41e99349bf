//! One round: faults drawn from a seed, one or two at a time, under load; then all is well again, and the
//! checker looks at what clients saw.

use std::time::{Duration, Instant};

use ottla_tests::checker;
use ottla_tests::client::Topic;
use ottla_tests::history::Recorder;
use ottla_tests::keyed::{Keyed, KeyedStopped};
use ottla_tests::load::{Load, Stopped};
use ottla_tests::places::Places;
use ottla_tests::random::Random;
use ottla_tests::workload::{PARTITIONS, Plan, ShareGroup, Tcp, Workload};

use super::faults::{Fault, hold, one, torn};
use super::hosts::Hosts;
use super::java::Java;
use super::real::{self, Real};
use super::tiers::{self, TIERED_SHAPE, Tiers};
use super::{SHAPE, TOPIC, imbalance, recreation, replicas, splits};

pub const BATCHES_PER_SECOND: usize = 160;
/// Acknowledged after everything is well again.
const PROGRESS_BATCHES: u64 = 100;
/// How long a round without faults lasts.
const QUIET: Duration = Duration::from_secs(10);
/// How long the CPU use of the healthy cluster is measured.
const BASELINE: Duration = Duration::from_millis(500);
const TRANSACTIONAL_TOPIC: &str = "transactional";
/// Shorter than many faults, so that requests are repeated while the first attempt is still under way.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the share group may take to finish its records at the end.
pub const DRAIN: Duration = Duration::from_secs(60);
const STEPS_MIN: u64 = 3;
const STEPS_MAX: u64 = 6;

/// One fault, and perhaps another one that begins while it lasts.
#[derive(Debug)]
struct Step {
    first: Fault,
    first_lasts: Duration,
    second: Option<(Duration, Fault, Duration)>,
    /// Whether the next step waits until the cluster is whole; otherwise this much.
    pause: Option<Duration>,
}

/// Whose keys are written and deleted all the time; tombstones go soon, and so does what is old.
const COMPACTED: &[(&str, &str)] = &[
    ("cleanup.policy", "compact"),
    ("min.cleanable.dirty.ratio", "0.01"),
    ("segment.ms", "100"),
    ("delete.retention.ms", "500"),
];
const EXPIRING: &[(&str, &str)] = &[("retention.ms", "3000"), ("segment.ms", "100")];

fn plan(random: &mut Random, hosts: &mut Hosts) -> Vec<Step> {
    // A healthy cluster must keep its promises, too.
    if random.one_in(16) {
        return Vec::new();
    }
    let steps = STEPS_MIN + random.below(STEPS_MAX - STEPS_MIN + 1);
    let brokers = hosts.ids();
    let rotten = one(&brokers, random);
    let have_controllers = hosts.have_controllers();
    let draw = |random: &mut Random| match have_controllers && random.one_in(4) {
        true => Fault::draw_for_controllers(random, &brokers),
        false => Fault::draw(random, &brokers, rotten),
    };
    (0..steps).map(|_| step(random, &brokers, &draw)).collect()
}

fn step(random: &mut Random, brokers: &[i32], draw: &impl Fn(&mut Random) -> Fault) -> Step {
    let first = draw(random);
    let first_lasts = hold(random);
    let another = (hold(random), draw(random), hold(random));
    let second = (random.one_in(3) && another.1.goes_with(&first, brokers)).then_some(another);
    let pause = (!random.one_in(3)).then(|| Duration::from_millis(random.below(2000)));
    Step {
        first,
        first_lasts,
        second,
        pause,
    }
}

pub async fn run(mut hosts: Hosts, mut random: Random, is_tiered: bool, is_s3: bool) {
    let bucket = match is_tiered {
        true => Some(Tiers::configure(&mut hosts, is_s3).await),
        false => None,
    };
    let plan = plan(&mut random, &mut hosts);
    imbalance::draw_disks(&mut hosts);
    let has_shifts = random.one_in(2);
    if has_shifts {
        hosts.set_all(&[imbalance::WINDOW]);
    }
    let shape = if is_tiered {
        splits::start_paused(&mut hosts).await;
        TIERED_SHAPE
    } else {
        hosts.start().await;
        SHAPE
    };
    let mut load = Load::start(hosts.places(), TOPIC, shape, &mut random).await;
    let real = Real::start(hosts.places(), &mut random).await;
    let java = Java::start(hosts.places()).await;
    let pace = load.pace(BATCHES_PER_SECOND);
    let places = hosts.places();
    let compacted = Keyed::start(&places, "compacted", COMPACTED, &mut random).await;
    let expiring = Keyed::start(&places, "expiring", EXPIRING, &mut random).await;
    let recorder = Recorder::default();
    let (mut workload, mut share_group) = start_workload(&places, &recorder, random.number()).await;
    if let Some(bucket) = &bucket {
        tiers::enable(&hosts, &[TOPIC, TRANSACTIONAL_TOPIC]).await;
        tiers::wait_for_local_deletion(&hosts, TOPIC).await;
        bucket.begin_faults(Random::new(hosts.random.number()));
        splits::begin(&hosts).await;
    }
    let shifts = match has_shifts {
        true => Some(imbalance::start_shifts(&mut hosts).await),
        false => None,
    };
    let began = Instant::now();
    progress(&mut load).await;
    let healthy = if plan.is_empty() { QUIET } else { BASELINE };
    measure(&mut hosts, healthy, began).await;
    if !plan.is_empty() {
        recreation::run(&mut hosts).await;
    }
    for step in &plan {
        apply(step, &mut hosts, began).await;
    }
    bucket.iter().for_each(Tiers::end_faults);
    say(began, "all is well again");
    drop(shifts);
    splits::report(&hosts);
    splits::end(&hosts).await;
    hosts.make_whole().await;
    say(began, "every replica is in sync");
    progress(&mut load).await;
    drop(pace);
    let (stopped, real, java, (), ()) = tokio::join!(
        load.stop(),
        real.stop(),
        java.stop(),
        workload.stop(),
        share_group.stop()
    );
    workload.take_over_group().await;
    let keyed = [compacted.stop().await, expiring.stop().await];
    hosts.make_whole().await;
    if is_tiered {
        tiers::wait_for_local_deletion(&hosts, TOPIC).await;
    }
    judge(
        &mut hosts,
        &mut random,
        &stopped,
        &[real, java],
        &keyed,
        &workload,
        &share_group,
    )
    .await;
    println!("{:?}", checker::assert_kept(&recorder, TRANSACTIONAL_TOPIC));
}

pub fn workload_plan(seed: u64) -> Plan {
    Plan {
        topic: TRANSACTIONAL_TOPIC.to_owned(),
        seed,
        timeout_ms: 10_000,
        pause_ms: 80,
        // One that began while a clock was ahead would outlast the round.
        leaves_open: false,
    }
}

pub async fn start_workload(
    places: &Places,
    recorder: &Recorder,
    seed: u64,
) -> (Workload<Tcp>, ShareGroup<Tcp>) {
    let plan = workload_plan(seed);
    let connect = |_| Tcp::new(places.brokers(), REQUEST_TIMEOUT, recorder);
    let share_group = ShareGroup::start(&plan, connect).await;
    let topic = Topic {
        name: TRANSACTIONAL_TOPIC,
        partitions: PARTITIONS,
        configs: &[],
    };
    let mut connection = places.any().await.expect("the broker is up");
    connection.create_topic(topic).await.expect("a topic");
    (Workload::start(plan, connect), share_group)
}

async fn apply(step: &Step, hosts: &mut Hosts, began: Instant) {
    let (first, mut first_left) = (&step.first, step.first_lasts);
    say(began, &format!("{first:?} for {first_left:?}"));
    first.begin(hosts).await;
    if let Some((after, second, lasts)) = &step.second {
        let after = (*after).min(first_left);
        measure(hosts, after, began).await;
        first_left -= after;
        say(began, &format!("  and {second:?} for {lasts:?}"));
        second.begin(hosts).await;
        let mut ends = [(first_left, first), (*lasts, second)];
        ends.sort_by_key(|(left, _)| *left);
        let [(sooner, one), (later, other)] = ends;
        measure(hosts, sooner, began).await;
        end(one, hosts, began).await;
        measure(hosts, later - sooner, began).await;
        end(other, hosts, began).await;
    } else {
        measure(hosts, first_left, began).await;
        end(first, hosts, began).await;
    }
    match step.pause {
        Some(pause) => tokio::time::sleep(pause).await,
        None => hosts.make_whole().await,
    }
}

/// Lets `time` pass, and reports the CPU that the nodes use meanwhile.
async fn measure(hosts: &mut Hosts, time: Duration, began: Instant) {
    let (before, started) = (hosts.cpu_seconds(), Instant::now());
    tokio::time::sleep(time).await;
    let after = hosts.cpu_seconds();
    let used = after
        .iter()
        .filter_map(|(pid, now)| Some(now - before.get(pid)?));
    let cores = used.sum::<f64>().abs() / started.elapsed().as_secs_f64();
    // Linux counts CPU time in steps of 10 ms.
    if time >= Duration::from_millis(100) {
        say(
            began,
            &format!("  {} nodes use {cores:.2} cores", after.len()),
        );
    }
}

async fn end(fault: &Fault, hosts: &mut Hosts, began: Instant) {
    fault.end(hosts).await;
    say(began, &format!("  end of {fault:?}"));
}

fn say(began: Instant, what: &str) {
    println!("{:7.2} s  {what}", began.elapsed().as_secs_f32());
}

async fn progress(load: &mut Load) {
    let before = load.acknowledged_batches();
    load.wait_for_acknowledged(before + PROGRESS_BATCHES).await;
}

/// Most rounds end with a restart of everything: what is read back comes from the disks.
async fn judge(
    hosts: &mut Hosts,
    random: &mut Random,
    stopped: &Stopped,
    real: &[real::Stopped],
    keyed: &[KeyedStopped],
    workload: &Workload<Tcp>,
    share_group: &ShareGroup<Tcp>,
) {
    match random.below(3) {
        0 => hosts.lose_power(&hosts.ids(), torn(random)).await,
        1 => hosts.cluster.kill9_all(),
        _ => {}
    }
    hosts.start_again(&hosts.ids());
    hosts.make_whole().await;
    stopped.assert_sequences_known().await;
    stopped.read_back().await;
    replicas::read_each(hosts, stopped, keyed, real, workload).await;
    share_group.drain(DRAIN).await;
    for keyed in keyed {
        let (writes, starts) = keyed.assert_kept();
        println!("{writes} writes of keys, of which each log's start has passed {starts:?}");
    }
    let summary = stopped.assert_kept();
    println!("{summary:?}, {:?}", stopped.trouble);
    assert!(
        summary.acknowledged_records > 0 && summary.commits_acknowledged > 0,
        "nothing was tried: {summary:?}"
    );
    for clients in real {
        clients.check().await;
    }
    hosts.cluster.stop_all().await;
}
