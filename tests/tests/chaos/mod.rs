//! A cluster of three brokers, in every fourth round of five, in another one with controllers of their own, each on its own
//! host, and everything that may happen to them: drawn from a seed, under load by clients of our own and by real ones, and judged by the checker. And
//! brokers that are broken on purpose, which it must find.
//!
//! Every third round is a storage round on three to seven brokers: lasting disk faults, then a restore from snapshots.
//! Half of the other rounds use tiered storage: SeaweedFS behind a faulty proxy, or a directory in a run of one round.
//! They have four or five brokers and three replicas, so that the tiered groups split and move during the faults.
//!
//! `OTTLA_CHAOS_ROUNDS` rounds (default 4), each with a new cluster and a seed of its own: `OTTLA_CHAOS_SEED` and
//! the numbers that follow it. Timing is not repeated: a failure may need several runs. Needs root, for the
//! hosts; without it tests/skips excludes these tests, and they fail if they are run.

mod broken;
mod disks;
mod faults;
mod firewall;
mod hosts;
mod imbalance;
mod java;
mod liar;
mod real;
mod recreation;
mod replicas;
mod restores;
mod round;
mod splits;
mod tiers;
mod vanished;
mod volumes;

use std::time::Instant;

use ottla_tests::load::Shape;
use ottla_tests::random::Random;
use ottla_tests::within;

use self::hosts::{Hosts, Layout};

/// Each client is of one partition, every other producer is impatient.
pub const SHAPE: Shape = Shape {
    producers: 12,
    readers: 1,
    partitions: 6,
    batch_records: 24,
    value_bytes: 400,
    one_fat_in: 80,
    fat_bytes: 150_000,
};
pub const TOPIC: &str = "chaos";
const SECONDS_PER_ROUND: u64 = 400;

/// One cluster at a time under `cargo test`. nextest limits them by a test group instead.
static TURN: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

fn number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    let number = text.parse();
    Some(number.unwrap_or_else(|_| panic!("{name}={text}: not a number")))
}

/// With `OTTLA_CHAOS_SECURITY=1`, brokers and clients use SASL_SSL and an authorizer.
fn security() -> Option<&'static ottla_tests::security::Security> {
    use ottla_tests::security::Security;
    static SECURITY: std::sync::OnceLock<Security> = std::sync::OnceLock::new();
    (number("OTTLA_CHAOS_SECURITY") == Some(1)).then(|| SECURITY.get_or_init(Security::generate))
}

/// Runs a test on hosts of its own, with random choices that can be had again.
async fn with_hosts<T: Future<Output = ()>>(
    what: &str,
    seed: u64,
    layout: Layout,
    test: impl FnOnce(Hosts, Random) -> T,
) {
    let _turn = TURN.lock().await;
    println!("--- {what}, {layout:?}: OTTLA_CHAOS_SEED={seed}");
    let _said_again = OnFailure(seed);
    let hosts = Hosts::make(layout, seed)
        .unwrap_or_else(|why| panic!("cannot create network namespaces, which need root: {why}"));
    let began = Instant::now();
    // Pinned here so that a timeout drops the brokers during the panic, which keeps their logs.
    let test = std::pin::pin!(test(hosts, Random::new(seed)));
    within(SECONDS_PER_ROUND, what, test).await;
    println!("{what}: {:.1} s", began.elapsed().as_secs_f32());
}

struct OnFailure(u64);

impl Drop for OnFailure {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!(
                "OTTLA_CHAOS_SEED={} OTTLA_CHAOS_ROUNDS=2 draws this round again, or 1 after a run of one round",
                self.0
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rounds() {
    let rounds = number("OTTLA_CHAOS_ROUNDS").unwrap_or(4);
    let first = number("OTTLA_CHAOS_SEED").unwrap_or_else(Random::seed);
    java::install().await;
    for step in 0..rounds {
        let seed = first.wrapping_add(step);
        let (is_tiered, is_s3) = ((seed / 4).is_multiple_of(2), rounds > 1);
        let layout = match (seed % 4, is_tiered) {
            (0, false) => Layout::Five,
            (1, false) => Layout::ThreeAndControllers,
            (_, false) => Layout::Three,
            (0, true) => Layout::Spread(5),
            (1, true) => Layout::FourAndControllers,
            (_, true) => Layout::Spread(4),
        };
        let what = format!("round {} of {rounds}", step + 1);
        // The connector of a storage round has no login.
        if seed.is_multiple_of(3) && security().is_none() {
            let layout = Layout::Spread(3 + (seed / 3 % 5) as i32);
            with_hosts(&what, seed, layout, restores::run).await;
        } else {
            let round = |hosts, random| round::run(hosts, random, is_tiered, is_s3);
            with_hosts(&what, seed, layout, round).await;
        }
    }
}
