//! Seeded histories of an S3 sink whose bucket belongs to somebody else. `OTTLA_OWNER_SEEDS` is their number, and
//! `OTTLA_OWNER_FIRST` the first seed. Each has its own topic, connector, bucket and login. Many run at once, and share
//! the servers and the worker's kills.

mod columns;
mod history;
mod logins;
mod model;

use std::thread;

use tokio::runtime::Runtime;

use self::history::History;
use self::logins::Logins;
use super::changes::scene::Scene;
use super::seaweed::Seaweed;
use super::worker::Worker;

/// The server has volumes for 70 buckets.
const SEEDS_AT_ONCE: usize = 40;
const KILLS: usize = 2;

/// Runs a step of each history in its own thread. Histories that fail are removed, and their seeds added to `failed`.
fn each<'a>(
    histories: &mut Vec<History<'a>>,
    failed: &mut Vec<u64>,
    step: impl Fn(&mut History<'a>) + Sync,
) {
    thread::scope(|scope| {
        let (step, mut threads) = (&step, Vec::new());
        for history in histories.iter_mut() {
            let (seed, thread) = (
                history.seed,
                thread::Builder::new().name(history.name.clone()),
            );
            threads.push((
                seed,
                thread
                    .spawn_scoped(scope, move || step(history))
                    .expect("a thread"),
            ));
        }
        failed.extend(
            threads
                .into_iter()
                .filter_map(|(seed, thread)| thread.join().is_err().then_some(seed)),
        );
    });
    histories.retain(|history| !failed.contains(&history.seed));
}

fn run(runtime: &Runtime, seeds: &[u64]) {
    let (broker, seaweed) = (runtime.block_on(Scene::broker()), Seaweed::start_private());
    let logins = Logins::new(&seaweed);
    let history = |seed: &u64| History::new(*seed, runtime, broker.address, &logins);
    let (mut histories, mut failed) = (Vec::from_iter(seeds.iter().map(history)), Vec::new());
    let keys = [
        ("config.providers", "directory"),
        (
            "config.providers.directory.class",
            "DirectoryConfigProvider",
        ),
        (
            "config.providers.directory.param.allowed.paths",
            logins.directory(),
        ),
        ("ottla.connect.restart.delay.ms", "200"),
        ("consumer.session.timeout.ms", "3000"),
        ("consumer.heartbeat.interval.ms", "500"),
    ];
    let connectors = Vec::from_iter(histories.iter().map(History::connector));
    let mut worker = Worker::prepare(broker.address, &keys, &connectors);
    worker.environment = vec![("AWS_EC2_METADATA_DISABLED".into(), "true".into())];
    for kills_left in (1..=KILLS).rev() {
        worker.start();
        each(&mut histories, &mut failed, |history| {
            history.live(&worker, kills_left);
            history.interrupt_upload(&worker);
        });
        worker.kill9();
    }
    worker.start();
    each(&mut histories, &mut failed, |history| {
        history.live(&worker, 0)
    });
    assert_eq!(worker.stop(), 0);
    each(&mut histories, &mut failed, |history| history.check());
    drop(histories);
    assert!(failed.is_empty(), "the seeds {failed:?} failed");
}

#[test]
fn the_bucket_equals_the_topic_whatever_its_owner_does() {
    let number = |name: &str, default: u64| {
        std::env::var(name).map_or(default, |n| n.parse().expect("a number"))
    };
    let first = number("OTTLA_OWNER_FIRST", 0);
    let seeds = Vec::from_iter(first..first + number("OTTLA_OWNER_SEEDS", 2));
    let runtime = Runtime::new().expect("a runtime");
    seeds
        .chunks(SEEDS_AT_ONCE)
        .for_each(|seeds| run(&runtime, seeds));
}
