//! What becomes of a run when batches are refused, leaders change or brokers end.

use super::*;
use crate::args::failover_plan;
use crate::scenario::failover;

#[tokio::test]
async fn refused_batches_are_counted_and_not_missed() {
    let result = load(Fault::Refuse, PRODUCE).await.unwrap();
    // A broker takes nothing from an idempotent producer that has left something out.
    let refused: u64 = result.errors.values().sum();
    assert!(result.errors[&6] > 10 && result.failure.is_none());
    assert_eq!(result.unacknowledged_batches, refused);
    let findings = result.findings.unwrap();
    assert_eq!(findings.batches, result.acknowledged_batches);
    assert_eq!(findings.problem(), None);
}

/// Half of the partitions move to another broker. Only what was on its way is refused.
#[tokio::test]
async fn streams_follow_their_leaders() {
    for line in [
        PRODUCE,
        "produce --record-bytes 100 --batch-bytes 1000 --in-flight 1",
        "end-to-end --rate 20000/s --linger-ms 0",
        "connect --sink-group connect-x --rate 20000/s --linger-ms 0",
    ] {
        let plan = plan(line, &Stub::start(Fault::Move).await);
        let result = load::run(&plan, &Interrupt::listen().unwrap()).await;
        let result = result.unwrap();
        assert!(result.failure.is_none(), "{line}: {:?}", result.failure);
        let refused: u64 = result.errors.values().sum();
        let on_their_way = (2 * plan.connections * plan.in_flight) as u64;
        assert!(
            (1..=on_their_way).contains(&refused),
            "{line}: {:?}",
            result.errors
        );
        assert_eq!(result.unacknowledged_batches, refused, "{line}");
        let report = load::report(&plan, &result);
        assert!(report.is_verified(), "{line}: {}", report.table(None));
    }
}

/// What was written until then is read back, from another broker if the first has ended.
#[tokio::test]
async fn a_lost_connection_ends_the_run_with_the_result_so_far() {
    for line in [PRODUCE, "end-to-end --rate 2000/s --linger-ms 0"] {
        for fault in [Fault::Close, Fault::Die] {
            let plan = plan(line, &Stub::start(fault).await);
            let result = load::run(&plan, &Interrupt::listen().unwrap()).await;
            let result = result.unwrap();
            assert!(matches!(result.failure, Some(LoadError::Lost { .. })));
            let report = load::report(&plan, &result);
            assert!(report.first_missing().unwrap().contains("broke"));
            assert!(report.is_verified(), "{line}, {fault:?}");
            assert!(result.acknowledged_batches > 0);
        }
    }
}

/// Who has read along misses nothing: it was there then.
#[tokio::test]
async fn what_the_next_leader_does_not_have_is_lost() {
    let line = "end-to-end --rate 2000/s --linger-ms 0 --in-flight 1";
    let findings = load(Fault::Lose, line).await.unwrap().findings;
    assert!(findings.unwrap().lost_batches > 0);
}

#[tokio::test]
async fn what_the_command_of_failover_does_is_noticed() {
    let bootstrap = Stub::start(Fault::None).await;
    for (command, seconds, word) in [
        ("test -n \"$LEADER\"", 0.2, "nothing seems to have ended"),
        ("exit 3", 60.0, "exit status: 3"),
    ] {
        let (command, after) = (
            format!("--command={command}"),
            format!("--after-seconds={seconds}"),
        );
        let line = [
            "x",
            "failover",
            "--before-seconds=0",
            "--patience-ms=60000",
            "--replication-factor=1",
            "--bootstrap",
        ];
        let line = line.into_iter().chain([&*bootstrap, &command, &after]);
        let cli = Cli::parse_with_defaults(line).unwrap();
        let said = match run(cli.scenario, Interrupt::listen().unwrap()).await {
            Ok(report) => report.is_verified().then(|| report.notes.concat()),
            Err(error) => Some(error.to_string()),
        };
        assert!(said.as_ref().unwrap().contains(word), "{said:?}");
    }
}

#[tokio::test]
async fn a_producer_that_fails_for_good_does_not_hide_what_is_lost() {
    let bootstrap = Stub::start(Fault::Forget).await;
    let line = format!("x failover --command=true --before-seconds=0 --bootstrap={bootstrap}");
    let line = line.split(' ').chain(["--after-seconds=60"]);
    let cli = Cli::parse_with_defaults(line).unwrap();
    let report = run(cli.scenario, Interrupt::listen().unwrap()).await;
    let report = report.unwrap();
    assert!(report.first_problem().unwrap().contains("are lost"));
    assert!(report.first_missing().unwrap().contains("(45)"));
}

#[tokio::test]
async fn a_partition_that_never_recovers_fails_the_run() {
    let bootstrap = Stub::start(Fault::TooFewReplicas).await;
    let line = format!(
        "x failover --command=true --before-seconds=0 --after-seconds=3 --bootstrap={bootstrap}"
    );
    let Scenario::Failover(args) = Cli::parse_with_defaults(line.split(' ')).unwrap().scenario
    else {
        unreachable!("failover was asked for");
    };
    let mut plan = failover_plan(args.target.target().unwrap(), &args.topic, 1, &args.writing);
    plan.overtime = Duration::ZERO;
    let result = failover::run(&plan, &Interrupt::listen().unwrap(), async |_| Ok(())).await;
    let report = failover::report(&plan, &result.unwrap());
    assert!(
        report
            .first_missing()
            .unwrap()
            .contains("has not recovered")
    );
    assert!(report.series.unwrap()["mb_per_s"].is_array());
}

#[tokio::test]
async fn a_signal_before_the_fault_prints_the_result_so_far() {
    let bootstrap = Stub::start(Fault::None).await;
    let (signals, interrupt) = Interrupt::by_hand();
    signals.send_modify(|signals| signals.push(Instant::now()));
    let line = format!("x failover --command=false --before-seconds=60 --bootstrap={bootstrap}");
    let cli = Cli::parse_with_defaults(line.split(' ')).unwrap();
    let report = run(cli.scenario, interrupt).await.unwrap();
    assert!(report.interrupted && report.is_verified());
    assert!(report.numbers().all(|(name, _)| !name.contains("silence")));
}
