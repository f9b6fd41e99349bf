//! What is compared, and whether every row has the figures that it names.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::rows::Step;
use super::*;
use crate::args::{Cli, Scenario};
use crate::client::access::Access;
use crate::client::connection::Connection;
use crate::client::topics::exists;
use crate::scenario::groups;
use crate::stub::{Fault, Stub};
use crate::verify::Findings;

pub const FLOOR: Floor = Floor {
    file_mb_per_s: 500.0,
    file_pattern: "O_DIRECT overwrite",
    file_ms: 1.0,
    file_ms_pattern: "buffered overwrite",
    loopback_mb_per_s: 2_000.0,
    loopback_ms: 0.1,
};

pub fn args(line: &str) -> CompareArgs {
    let words = ["ottla-loadtest", "compare"].into_iter();
    let cli = Cli::parse_with_defaults(words.chain(line.split_whitespace())).unwrap();
    match cli.scenario {
        Scenario::Compare(args) => args,
        _ => unreachable!("compare was asked for"),
    }
}

/// A row with one broker, of which nothing was measured.
pub fn comparison(row: &str, look: impl FnOnce(&Comparison<'_>)) {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let _entered = runtime.enter();
    look(&Comparison {
        args: &args(""),
        row: ROWS.iter().find(|known| known.name == row).unwrap(),
        brokers: 1,
        client: None,
        options: &[],
        floor: FLOOR,
        interrupt: &Interrupt::listen().unwrap(),
    });
}

#[test]
fn rows_have_the_brokers_that_they_need() {
    let count = |line: &str| wanted(&args(line)).map(|rows| rows.len()).ok();
    let few = ROWS.iter().filter(|row| row.least == 1).count();
    assert!(few < ROWS.len());
    assert_eq!(count("--all"), Some(few + ROWS.len()));
    assert_eq!(count("--all --brokers 1"), Some(few));
    for row in ROWS {
        let own = wanted(&args(&format!("--scenario {}", row.name))).unwrap();
        assert_eq!(own[0].0, row.brokers, "{}", row.name);
        assert!(row.least <= row.brokers, "{}", row.name);
    }
    let brokers = |options: &str| {
        let line = format!("--scenario end-to-end-2000 {options}");
        wanted(&args(&line)).unwrap()[0].0
    };
    assert_eq!((brokers(""), brokers("--brokers 1")), (3, 1));
    assert_eq!(brokers("--bootstrap 127.0.0.1:1"), 1);
    assert_eq!(count("--scenario produce,latency --brokers 1,3"), Some(4));
    assert_eq!(count("--scenario failover --brokers 2,3"), None);
    assert_eq!(count("--scenario no-such-row"), None);
}

#[test]
fn security_options_that_cannot_work_are_refused() {
    for (line, is_valid) in [
        ("--security sasl-ssl --acls 10000 --all", true),
        ("--acls 10000", false),
        ("--quota-bytes 1000000 --scenario produce,produce-1", true),
        ("--quota-bytes 1000000 --scenario consume", false),
        ("--security sasl-ssl --scenario share", false),
    ] {
        let args = args(line);
        let checked = check_security(&args, &wanted(&args).unwrap());
        assert_eq!(checked.is_ok(), is_valid, "{line}");
    }
}

#[test]
fn all_replicas_together_are_related_to_the_file() {
    let produced = FLOOR.beside("mb_per_s", 125.0, 3);
    assert!(produced.contains(&("share_of_file".into(), 0.25)));
    assert!(produced.contains(&("replicas_share_of_file".into(), 0.75)));
    let caught_up = FLOOR.beside("catch_up_mb_per_s", 125.0, 3);
    assert_eq!(caught_up, [("share_of_file".to_string(), 0.25)]);
}

#[test]
fn every_figure_has_a_label() {
    for row in ROWS {
        comparison(row.name, |comparison| {
            for figure in comparison.figures() {
                assert_ne!(label(&figure), figure);
            }
        });
    }
}

#[test]
fn names_are_unique() {
    let names: BTreeSet<&str> = ROWS.iter().map(|row| row.name).collect();
    assert_eq!(names.len(), ROWS.len());
}

#[test]
fn what_did_not_verify_is_refused() {
    let report = |findings: Findings| {
        let mut report = Report::new("produce");
        report.findings(&findings);
        report
    };
    let found = Findings::default();
    assert!(verified(report(found)).is_ok());
    let (lost_batches, compressed_batches) = (3, 3);
    for wrong in [
        report(Findings {
            lost_batches,
            ..found
        }),
        report(Findings {
            batches: 3,
            compressed_batches,
            ..found
        }),
        Report::new("produce"),
    ] {
        assert!(matches!(verified(wrong), Err(LoadError::NotVerified(_))));
    }
    let mut broken = report(found);
    broken.fail(&LoadError::Timeout("x".into()));
    assert!(matches!(verified(broken), Err(LoadError::Incomplete(_))));
}

#[tokio::test]
async fn a_signal_leaves_no_topic_on_a_broker_that_runs_on() {
    let bootstrap = Stub::start(Fault::None).await;
    let line = format!("--only other --bootstrap {bootstrap} --warm-records 0 --quiet");
    let args = args(&line);
    let contenders = Contender::all(&args).await.unwrap();
    let (signals, interrupt) = Interrupt::by_hand();
    let comparison = Comparison {
        args: &args,
        row: &ROWS[0],
        brokers: 1,
        client: None,
        options: &[],
        floor: FLOOR,
        interrupt: &interrupt,
    };
    let control = Connection::open(&Access::default(), &bootstrap).await;
    let mut control = control.unwrap();
    let stop = async {
        while !exists(&mut control, "t").await.unwrap() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        signals.send_modify(|signals| signals.extend([Instant::now(); 2]));
    };
    let round = Round::measure(comparison, &contenders[0], Path::new(""), "t".into());
    let (measured, ()) = tokio::join!(round, stop);
    assert!(measured.unwrap().is_none());
    assert!(!exists(&mut control, "t").await.unwrap());
}

/// Each row's scenario is run, small, and its report must have what the row shows. Rows that end brokers are
/// tried in tests/tests/loadtest.rs.
#[tokio::test]
async fn every_row_has_the_figures_that_it_names() {
    let interrupt = Interrupt::listen().unwrap();
    for row in ROWS {
        let Some(Step::Run(line)) = row.steps.last() else {
            continue;
        };
        let small = match line.split(' ').next().unwrap() {
            "many-partitions" => "--partitions=4 --settle-seconds=0 --idle-seconds=0",
            "groups" => "",
            // The stub has no coordinator; tests/tests/loadtest.rs checks the figures of these.
            "transactions" | "consumer-group" | "share" => continue,
            "idle-consumer" => "--partitions=4 --warmup-seconds=0 --seconds=1",
            "catch-up" => "--records=500 --warmup-seconds=0 --partitions=4 --backlog-mb=20",
            _ => "--records=500 --warmup-seconds=0 --partitions=4",
        };
        let line = format!(
            "ottla-loadtest {line} --quiet --bootstrap={} --pid={} {small}",
            Stub::start(Fault::None).await,
            std::process::id()
        );
        let cli = Cli::parse_with_defaults(line.split_whitespace()).unwrap();
        let report = match cli.scenario {
            // The stub coordinates no groups.
            Scenario::Groups(args) => groups::report(&args, &groups::GroupsResult::complete()),
            scenario => crate::scenario::run(scenario, interrupt.clone())
                .await
                .unwrap(),
        };
        let report = verified(report).unwrap();
        let names: BTreeSet<&str> = report.numbers().map(|(name, _)| name).collect();
        for figure in row.figures {
            assert!(
                names.contains(figure),
                "{}: {figure} of {names:?}",
                row.name
            );
        }
    }
}
