//! The kinds of history that must pass, and the injected bugs that their rules must find.

use ottla_simulation::{Lie as DiskLie, child};
use ottla_tests::lies::Lie;
use tokio::time::Instant;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::prelude::*;

use super::bucket::{Bug, MERGE};
use super::journal::{self, Counts, LogWriter};
use super::links::Bug as LinkBug;
use super::recoveries::Bug as RecoveryBug;
use super::runner::{apart, only_seed, run_seeds, seeds, written};
use super::world::World;
use super::{
    Broken, Outcome, SETTLE, WHOLE, block_on, costs, disks, finish, links, recoveries, restores,
    run, sessions, volumes,
};
use crate::http::telemetry::STANDARD_LEVELS;

/// Seeds that failed once, each with what was wrong. As the code changes, a seed becomes another history: what could be
/// shown without whole brokers also has a test of its own, beside the code that was wrong.
const FAILED_ONCE: &[(u64, &str)] = &[
    (
        19,
        "after a snapshot, a read of the aborted index waited for the group's next append",
    ),
    (
        47,
        "a coordinator with an overdue transaction reloaded in a busy loop after its Raft group had stopped",
    ),
    (
        65,
        "a replica that had left stayed for good: it knew of a change of members that was never committed",
    ),
    (
        72,
        "a leader waited for an answer of the follower that waited for its snapshot",
    ),
    (
        324,
        "the only replica with the whole log had deleted data of it, and after a restart did not know that it was committed",
    ),
    (
        347,
        "a controller whose disk failed returned KAFKA_STORAGE_ERROR, although another one took over",
    ),
    (
        378,
        "a follower that refused an append while it wrote the one before was never sent another one",
    ),
    (
        435,
        "a replica that stopped while it installed a snapshot overwrote the snapshot's checkpoint with an older one",
    ),
    (
        441,
        "a founder that started late had been forgotten, as its group's first move was called back",
    ),
    (
        737,
        "a founder that started late was leaving already, and gave nobody its vote",
    ),
    (
        880,
        "a controller that was cut off and asked to stop waited for its own answer for ever",
    ),
    (
        1005,
        "a founder that started late had been forgotten, and so had no log to be elected with",
    ),
    (
        1230,
        "a connection that lost a frame was kept: those who asked over it gave up before it was looked at",
    ),
    (
        2121,
        "a replica that had left and come back with nothing elected one that lacked what was acknowledged",
    ),
    (
        2197,
        "a follower that lacked an entry's data, while it still wrote the entry before, was sent neither that nor a snapshot",
    ),
    (
        3109,
        "a learner that had left and come back with nothing was made a voter: its leader remembered what it had had",
    ),
    (
        3189,
        "the same, and the next leader lacked what was acknowledged",
    ),
    (
        4035,
        "a member that had left was made a voter, by a step of the move that had been called back",
    ),
    (
        5371,
        "a learner that had left and come back with nothing was sent nothing: its leader took it for one that had lost its log",
    ),
    (
        5561,
        "a learner that had left and come back with nothing was sent nothing: its leader had just been elected, and expected more of it",
    ),
    (
        6881,
        "a leader had handed over to one that was gone, and the third lacked what was acknowledged: nobody led",
    ),
    (
        9371,
        "a founder that started late had been forgotten, as its group's first move was called back and done before",
    ),
];

/// Names for what is broken, to ask a process for it.
const BROKEN: &[(&str, Broken)] = &[
    ("whole", WHOLE),
    ("acknowledges-at-once", lying(Lie::AckAtOnce)),
    ("stale-reads", lying(Lie::StaleReads)),
    ("forgets-producers", lying(Lie::ForgetProducers)),
    ("old-offsets", lying(Lie::OldOffsets)),
    ("loses-uploads", bucket(Bug::LosesUploads)),
    ("refuses-uploads", bucket(Bug::RefusesUploads)),
    ("keeps-deleted", bucket(Bug::KeepsDeleted)),
    (
        "ignores-newer-objects",
        recovery(RecoveryBug::IgnoresNewerObjects),
    ),
    ("repairs-no-page", recovery(RecoveryBug::RepairsNoPage)),
    (
        "closes-no-transaction",
        recovery(RecoveryBug::ClosesNoTransaction),
    ),
    (
        "moves-no-group-forward",
        recovery(RecoveryBug::MovesNoGroupForward),
    ),
    ("adoption-deletes", recovery(RecoveryBug::AdoptionDeletes)),
    ("changes-batches", link(LinkBug::ChangesBatches)),
    ("keeps-tail", link(LinkBug::KeepsTail)),
    ("hides-aborts", link(LinkBug::HidesAborts)),
    ("skips-fence", link(LinkBug::SkipsFence)),
    ("promotes-unchecked", link(LinkBug::PromotesUnchecked)),
    ("keeps-producers", link(LinkBug::KeepsProducers)),
    ("resends", link(LinkBug::Resends)),
    ("shifts-offsets", link(LinkBug::ShiftsOffsets)),
    ("clamps-no-offset", link(LinkBug::ClampsNoOffset)),
    ("reports-no-abort", link(LinkBug::ReportsNoAbort)),
    ("resets-epochs", link(LinkBug::ResetsEpochs)),
    ("discards-first", link(LinkBug::DiscardsFirst)),
    ("shortens-epochs", link(LinkBug::ShortensEpochs)),
    ("drops-records", link(LinkBug::DropsRecords)),
    ("never-waits", link(LinkBug::NeverWaits)),
    (
        "resets-consumers",
        Broken {
            resets_consumers: true,
            ..WHOLE
        },
    ),
    (
        "refuses-for-ever",
        Broken {
            refuses_for_ever: true,
            ..WHOLE
        },
    ),
    ("never-syncs", disks(DiskLie::NeverSyncs)),
    (
        "splits-without-deletion",
        disks(DiskLie::SplitsWithoutDeletion),
    ),
    (
        "trusts-volumes",
        Broken {
            trusts_volumes: true,
            ..WHOLE
        },
    ),
    (
        "trusts-leaders",
        Broken {
            trusts_leaders: true,
            ..WHOLE
        },
    ),
    (
        "ignores-disks",
        Broken {
            ignores_disks: true,
            ..WHOLE
        },
    ),
    (
        "speaks-version-3",
        Broken {
            speaks_version_3: true,
            ..WHOLE
        },
    ),
    (
        "endless-leases",
        Broken {
            endless_leases: true,
            ..WHOLE
        },
    ),
];

const fn bucket(bucket: Bug) -> Broken {
    Broken { bucket, ..WHOLE }
}

const fn recovery(recovery: RecoveryBug) -> Broken {
    Broken { recovery, ..WHOLE }
}

const fn link(link: LinkBug) -> Broken {
    Broken { link, ..WHOLE }
}

const fn disks(disks: DiskLie) -> Broken {
    Broken { disks, ..WHOLE }
}

const fn lying(lie: Lie) -> Broken {
    Broken { lie, ..WHOLE }
}

/// In a process that was started for one simulation.
fn simulate(asked: &str) {
    let levels = EnvFilter::try_from_default_env().unwrap_or_else(|_| "off".into());
    let log = tracing_subscriber::fmt::layer().with_writer(std::io::stderr);
    let in_journal = tracing_subscriber::fmt::layer()
        .with_writer(|| LogWriter)
        .with_ansi(false)
        .without_time();
    let journal_levels = std::env::var("RUST_LOG").unwrap_or_else(|_| STANDARD_LEVELS.to_owned());
    // Its errors show the real time.
    let journal_levels = format!("{journal_levels},openraft::core::heartbeat=off");
    tracing_subscriber::registry()
        .with(in_journal.with_filter(costs::broker_lines(&journal_levels)))
        .with(log.with_filter(levels))
        .with(costs::log_layer())
        .init();
    // A panic of any task is one of the process.
    let hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        hook(panic);
        eprint!("{}", journal::logged_lines().unwrap_or_default());
        std::process::abort();
    }));
    let (seed, name) = asked.split_once(' ').expect("a seed and a name");
    let (name, run): (_, fn(u64, Broken) -> Outcome) = match name.split_once(' ') {
        Some(("volumes", name)) => (name, volumes::run),
        Some(("disks", name)) => (name, disks::run),
        Some(("restores", name)) => (name, restores::run),
        Some(("recoveries", name)) => (name, recoveries::run),
        Some(("links", name)) => (name, links::run),
        Some(("sessions", name)) => (name, sessions::run),
        _ => (name, run),
    };
    let mut known = BROKEN.iter().filter(|(known, _)| *known == name);
    let (_, broken) = known.next().expect("a known name");
    child::answer(&written(&run(seed.parse().expect("a seed"), *broken)));
}

#[test]
fn promises_are_kept() {
    if let Some(asked) = child::asked() {
        return simulate(&asked);
    }
    let totals = run_seeds("whole", seeds());
    if only_seed().is_some() {
        return;
    }
    // A short run takes as many of these as it takes other seeds.
    let failed_once = FAILED_ONCE.iter().rev().take(seeds().count());
    run_seeds("whole", failed_once.map(|(seed, _)| *seed));
    totals.assert_covers(&[MERGE]);
    // A few histories can lack an event by chance, and every change to the brokers draws them again.
    let (mut all, mut spare) = (totals.counts, (seeds().end..).take(8));
    while coverage(&all) < totals.seeds {
        let Some(seed) = spare.next() else {
            panic!("too little happened: {all:?}");
        };
        all += run_seeds("whole", seed..seed + 1).counts;
    }
}

/// The number of seeds for which there are enough events of every kind.
fn coverage(all: &Counts) -> u64 {
    let seen = [all.acknowledged / 50, all.commits / 5, all.elections / 4];
    let done = [
        all.crashes,
        all.generations,
        all.operations,
        all.transactions / 5,
        all.assignments / 4,
        all.shared / 10,
        all.splits,
        all.deletions * 2,
    ];
    seen.into_iter().chain(done).min().unwrap_or(0)
}

#[test]
fn wrong_volumes_lose_nothing_that_a_replica_knows_to_be_committed() {
    run_kind("volumes whole", |counts| counts.acknowledged);
}

#[test]
fn one_bad_disk_is_no_outage() {
    run_kind("disks whole", |counts| counts.acknowledged);
}

#[test]
fn clients_follow_a_restore_from_unsynchronised_snapshots() {
    run_kind("restores whole", |counts| {
        counts.transactions.min(counts.shared)
    });
}

#[test]
fn one_blocked_node_is_no_outage() {
    run_kind("sessions whole", |counts| counts.acknowledged);
}

#[test]
fn what_reached_the_bucket_survives_every_recovery() {
    // Three seeds have all procedures.
    let least = if only_seed().is_some() { 1 } else { 3 };
    let seeds = (seeds().start..).take(seeds().count().max(least));
    run_seeds("recoveries whole", seeds).assert_covers(recoveries::CASES);
}

#[test]
fn a_mirror_equals_its_source_through_every_switch() {
    run_seeds("links whole", seeds()).assert_covers(links::CASES);
}

fn run_kind(name: &str, activity: fn(Counts) -> u64) {
    let totals = run_seeds(name, seeds());
    let is_enough = only_seed().is_some() || activity(totals.counts) >= 20 * totals.seeds;
    assert!(is_enough, "too little happened: {totals:?}");
}

#[test]
fn a_seed_is_one_history() {
    let recoveries = (0..3).map(|seed| (seed, "recoveries whole"));
    let links = (0..3).map(|seed| (seed, "links whole"));
    let all = [(4, "whole"), (5, "whole")].into_iter();
    let all = all.chain(recoveries).chain(links);
    for (seed, name) in all.take(seeds().count().div_ceil(2)) {
        let [one, other] = [(); 2].map(|()| apart(seed, name));
        let lines = one.whole.lines().zip(other.whole.lines());
        for (line, (a, b)) in lines.enumerate() {
            assert_eq!(a, b, "seed {seed}: line {line}");
        }
        assert!(one.whole == other.whole, "seed {seed}");
    }
}

/// Runs a cluster that is broken on purpose until the checker has found it by one of these rules.
fn is_found(broken: &str, rules: &[&str]) {
    const TRIES: u64 = 100;
    for seed in 0..TRIES {
        let answer = apart(seed, broken);
        let has_died = answer
            .violations
            .iter()
            .any(|violation| violation.starts_with("Panic"));
        assert!(!has_died, "{broken}, seed {seed}: {}", answer.whole);
        let breaks = |violation: &&String| rules.iter().any(|rule| violation.starts_with(rule));
        if let Some(violation) = answer.violations.iter().find(breaks) {
            println!("{broken}: found with seed {seed}: {violation}");
            return;
        }
    }
    panic!("{broken}: not found by {rules:?} with {TRIES} seeds");
}

#[test]
fn an_early_acknowledgement_is_found() {
    is_found("acknowledges-at-once", &["LostWrite"]);
}

#[test]
fn a_stale_read_is_found_full_only() {
    is_found("stale-reads", &["Realtime", "TakenBack"]);
}

#[test]
fn a_forgotten_producer_is_found() {
    is_found("forgets-producers", &["Duplicate"]);
}

#[test]
fn a_bucket_that_breaks_its_promises_is_found_full_only() {
    is_found("loses-uploads", &["LostObject"]);
    is_found("refuses-uploads", &["NotTiered"]);
    is_found("keeps-deleted", &["Orphan"]);
}

#[test]
fn a_recovery_that_loses_records_is_found_full_only() {
    is_found("recoveries ignores-newer-objects", &["Unserved"]);
    is_found("recoveries repairs-no-page", &["Unserved"]);
    is_found("recoveries adoption-deletes", &["Destroyed"]);
}

#[test]
fn a_recovery_that_is_no_consistent_cut_is_found_full_only() {
    is_found("recoveries closes-no-transaction", &["Torn"]);
    is_found("recoveries moves-no-group-forward", &["Skipped"]);
}

#[test]
fn a_faulty_mirror_is_found_full_only() {
    is_found("links changes-batches", &["Differs"]);
    is_found("links hides-aborts", &["Isolation"]);
    is_found("links resets-epochs", &["LowEpoch"]);
    is_found("links shortens-epochs", &["Diverged"]);
    is_found("links drops-records", &["Stuck"]);
    is_found("links never-waits", &["Storm"]);
}

#[test]
fn a_faulty_promotion_is_found_full_only() {
    is_found("links promotes-unchecked", &["Lost"]);
    is_found("links keeps-producers", &["Lost"]);
    is_found("links resends", &["Repeated"]);
    is_found("links shifts-offsets", &["GroupMoved"]);
}

#[test]
fn a_faulty_failover_is_found_full_only() {
    is_found("links clamps-no-offset", &["BeyondFork"]);
    is_found("links reports-no-abort", &["OpenTransaction"]);
}

#[test]
fn a_faulty_reversal_is_found_full_only() {
    is_found("links keeps-tail", &["Differs"]);
    is_found("links skips-fence", &["Writable"]);
    is_found("links discards-first", &["TailLost"]);
}

#[test]
fn a_faulty_split_is_found_full_only() {
    is_found("splits-without-deletion", &["Unsplit"]);
}

#[test]
fn an_old_offset_is_found() {
    is_found("old-offsets", &["OffsetRegress"]);
}

#[test]
fn a_disk_that_never_syncs_is_found_full_only() {
    is_found("never-syncs", &["LostWrite"]);
}

#[test]
fn a_node_that_ignores_its_disk_is_found_full_only() {
    is_found("disks ignores-disks", &["Unavailable"]);
    is_found("disks ignores-disks", &["OverBudget"]);
}

#[test]
fn a_broker_that_serves_stale_metadata_is_found_full_only() {
    let mut missing = vec!["DeletedAck", "Unavailable", "NotServing"];
    for seed in 0..100 {
        let found = apart(seed, "sessions speaks-version-3").violations;
        println!("seed {seed}: {found:?}");
        missing.retain(|rule| !found.iter().any(|violation| violation.starts_with(rule)));
        if missing.is_empty() {
            return;
        }
    }
    panic!("{missing:?} not found");
}

#[test]
fn an_acknowledgement_for_a_deleted_topic_is_found_full_only() {
    is_found("speaks-version-3", &["DeletedAck"]);
}

#[test]
fn a_start_on_a_wrong_volume_is_found() {
    is_found("volumes trusts-volumes", &["LostWrite"]);
}

#[test]
fn committed_entries_given_up_after_a_stale_volume_are_found() {
    is_found("volumes trusts-leaders", &["Unrecoverable", "Unreported"]);
}

#[test]
fn a_lease_that_never_ends_is_found_full_only() {
    // Who reads on at a leader that knows less is told that the offset is out of range.
    is_found("endless-leases", &["Realtime", "TakenBack", "FailedRead"]);
}

#[test]
fn a_follower_that_resets_consumers_is_found() {
    is_found("resets-consumers", &["UnlistedError"]);
}

#[test]
fn a_producer_that_is_refused_after_a_leader_change_is_found_full_only() {
    is_found("refuses-for-ever", &["Stall"]);
}

/// A cluster that nobody starts.
#[test]
fn what_does_not_come_about_is_found() {
    let violations = block_on(async {
        let world = World::new(1, 3, 3, WHOLE);
        finish(&world, Instant::now() + SETTLE).await;
        world.journal.end().0
    });
    assert!(!violations.is_empty());
    assert!(
        violations.iter().all(|v| v.rule == "Stuck"),
        "{violations:?}"
    );
}
