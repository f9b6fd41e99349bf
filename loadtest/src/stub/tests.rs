//! The harness's own truth: what each scenario says of a broker that does wrong.

mod leaders;

use std::time::Instant;

use super::*;
use crate::args::{Cli, Scenario};
use crate::client::access::{Access, parse_properties};
use crate::client::cluster::wait_for_leaders;
use crate::client::connection::Connection;
use crate::error::LoadError;
use crate::report::Report;
use crate::scenario::audience::Written;
use crate::scenario::consume;
use crate::scenario::load::{self, LoadPlan, LoadResult};
use crate::scenario::many_partitions::{self, ManyPartitionsPlan};
use crate::scenario::{Interrupt, Target, run};
use ottla_security::tls::{Acceptor, KEY_LOCATION};

/// A scenario's plan as its command line gives it, small and quick.
fn plan(line: &str, bootstrap: &str) -> LoadPlan {
    let (scenario, options) = line.split_once(' ').unwrap();
    let line = format!(
        "ottla-loadtest {scenario} --bootstrap {bootstrap} --partitions 4 --topic t \
         --records 5000 --warmup-seconds 0 --seconds 60 --threads 1 --quiet --pid {} {options}",
        std::process::id()
    );
    let cli = Cli::parse_with_defaults(line.split_whitespace()).unwrap();
    let (name, args) = match cli.scenario {
        Scenario::Produce(args) => ("produce", args),
        Scenario::EndToEnd(args) => ("end-to-end", args),
        Scenario::FanOut(args) => ("fan-out", args),
        Scenario::ManyProducers(args) => ("many-producers", args),
        Scenario::CatchUp(args) => ("catch-up", args),
        Scenario::Mix(args) => ("mix", args),
        Scenario::Connect(args) => ("connect", args),
        _ => panic!("{line}"),
    };
    args.plan(name).unwrap()
}

const PRODUCE: &str = "produce --record-bytes 100 --batch-bytes 1000 --batches-per-request 2 \
                       --connections 3 --in-flight 4 --idempotent";

async fn load(fault: Fault, line: &str) -> crate::error::Result<LoadResult> {
    let plan = plan(line, &Stub::start(fault).await);
    load::run(&plan, &Interrupt::listen().unwrap()).await
}

#[tokio::test]
async fn an_honest_broker_verifies() {
    let result = load(Fault::None, PRODUCE).await.unwrap();
    let (findings, counts) = (result.findings.unwrap(), result.produced().counts);
    assert!(counts.records >= 5_000);
    assert_eq!(result.unacknowledged_batches, 0);
    assert_eq!(findings.batches, result.acknowledged_batches);
    assert_eq!(
        (
            findings.records,
            findings.foreign_batches,
            findings.problem()
        ),
        (counts.records, 0, None)
    );
    assert_eq!(counts.bytes, counts.records * 100);
    assert_eq!(result.produced().latency.count, counts.records);
}

/// Every scenario says what a broker does to its records, whoever reads them.
#[tokio::test]
async fn a_lying_broker_does_not_full_only() {
    for line in [
        PRODUCE,
        "end-to-end --rate 20000/s --linger-ms 0",
        "fan-out --rate max --consumers 3",
        "many-producers --connections 5",
        "catch-up --rate 20000/s --linger-ms 0 --backlog-mb 1 --connections 1 --batch-bytes 10000",
        "mix --rate 40 --batch-bytes 1 --keys 50",
    ] {
        for (fault, name) in [
            (Fault::None, ""),
            (Fault::Drop, "lost_batches"),
            (Fault::Duplicate, "duplicate_batches"),
            (Fault::Swap, "reordered_batches"),
            (Fault::Damage, "corrupt_batches"),
            (Fault::Misplace, "misplaced_batches"),
        ] {
            let findings = load(fault, line).await.unwrap().findings.unwrap();
            let problems = findings.problems();
            let found = problems.iter().find(|(problem, ..)| *problem == name);
            let said = found.map_or(findings.problem().is_none(), |(_, count, _)| *count > 0);
            assert!(said, "{line}, {fault:?}: {findings:?}");
        }
    }
}

/// Its records are followed one by one, not by the batch.
#[tokio::test]
async fn a_real_client_notices_lies_too() {
    let line = "end-to-end --client librdkafka --rate 20000/s --batch-bytes 5000 --acks 1";
    let found = async |fault| load(fault, line).await.unwrap().findings.unwrap();
    assert_eq!(found(Fault::None).await.problem(), None);
    assert!(found(Fault::Drop).await.lost_batches > 0);
    assert!(found(Fault::Duplicate).await.duplicate_batches > 0);
}

/// Its offsets and its CRC are as they should be.
#[tokio::test]
async fn a_record_that_is_missing_from_its_batch_is_missed() {
    for line in [PRODUCE, "fan-out --rate max --consumers 3"] {
        let findings = load(Fault::Shorten, line).await.unwrap().findings.unwrap();
        assert!(findings.short_batches > 0, "{line}: {findings:?}");
    }
}

#[tokio::test]
async fn compressed_batches_are_counted_and_not_missed() {
    for line in [PRODUCE, "fan-out --rate max --consumers 3"] {
        let plan = plan(line, &Stub::start(Fault::Compress).await);
        let result = load::run(&plan, &Interrupt::listen().unwrap()).await;
        let result = result.unwrap();
        let report = load::report(&plan, &result);
        assert!(report.first_problem().is_none() && !report.is_verified());
        assert!(report.table(None).contains("cannot verify compressed"));
        let findings = result.findings.unwrap();
        assert_eq!(findings.compressed_batches, findings.batches);
        assert!(findings.records >= result.produced().counts.records);
    }
}

/// Nobody sees when they were due. Those that were never sent would be the only ones that are late.
#[tokio::test]
async fn compressed_records_have_no_latency_for_readers() {
    let line = "end-to-end --rate 1000000/s --linger-ms 0 --batch-bytes 1 --seconds 0.1 \
                --records 1000000";
    let result = load(Fault::Compress, line).await.unwrap();
    let counts = [0, 1].map(|flow| result.measured.flows[flow].latency.count);
    assert!(counts[0] > 0 && counts[1] == 0, "{counts:?}");
}

/// After one signal there is time for a little topic, after two there is none.
#[tokio::test]
async fn a_second_signal_leaves_reading_back_out() {
    for (count, verified) in [(1, true), (2, false)] {
        let (signals, interrupt) = Interrupt::by_hand();
        signals.send_modify(|signals| signals.extend(vec![Instant::now(); count]));
        let plan = plan(PRODUCE, &Stub::start(Fault::None).await);
        let result = load::run(&plan, &interrupt).await.unwrap();
        let report = load::report(&plan, &result);
        assert!(report.interrupted && report.first_problem().is_none());
        assert_eq!(report.is_verified(), verified);
    }
}

/// The same where something else is awaited.
#[tokio::test]
async fn a_second_signal_leaves_out_what_is_asked_at_the_end() {
    let bootstrap = Stub::start(Fault::None).await;
    for (line, figure) in [
        (
            format!("churn --data=src --pid={}", std::process::id()),
            "kept_gb",
        ),
        ("commits -- sleep 60".to_string(), "readable_ms"),
    ] {
        let (scenario, options) = line.split_once(' ').unwrap();
        for count in [1, 2] {
            let (signals, interrupt) = Interrupt::by_hand();
            signals.send_modify(|signals| signals.extend(vec![Instant::now(); count]));
            let words = ["x", scenario, "--bootstrap", &bootstrap].into_iter();
            let cli = Cli::parse_with_defaults(words.chain(options.split(' '))).unwrap();
            let report = run(cli.scenario, interrupt).await.unwrap();
            let asked = report.numbers().any(|(name, _)| name == figure);
            assert_eq!((report.interrupted, asked), (true, count == 1), "{line}");
        }
    }
}

#[tokio::test]
async fn an_open_loop_counts_from_when_requests_were_due() {
    // One request per 10 ms is due, and the broker takes 20: each waits longer than the last.
    let result = load(
        Fault::Delay(20),
        "produce --connections 1 --in-flight 1 --batch-bytes 1 --partitions 1 --rate 100/s \
         --records 50",
    );
    let latency = result.await.unwrap().produced().latency;
    assert!(
        latency.p50_ms > 150.0 && latency.max_ms > 300.0,
        "{latency:?}"
    );
}

#[tokio::test]
async fn a_stall_until_the_end_shows_in_what_was_never_sent() {
    // A request is due every 10 ms for a second. The first one takes longer than that, however late a client
    // gets to send it: librdkafka may need a second to begin.
    for client in ["own", "librdkafka"] {
        let line = format!(
            "end-to-end --client {client} --in-flight 1 --batch-bytes 1 --partitions 1 --rate 100/s \
             --linger-ms 0 --seconds 1"
        );
        let result = load(Fault::Delay(1_500), &line).await.unwrap();
        assert_eq!(result.produced().counts.records, 0);
        for flow in &result.measured.flows {
            let latency = &flow.latency;
            assert!((99..=101).contains(&latency.count), "{client}: {flow:?}");
            assert!(latency.p50_ms > 700.0, "{client}: {flow:?}");
        }
    }
}

#[tokio::test]
async fn what_all_consumers_read_is_added_up() {
    let result = load(Fault::None, "fan-out --rate max --consumers 3");
    let result = result.await.unwrap();
    let read = &result.measured.flows[1];
    assert_eq!(read.latency.count, 3 * result.produced().latency.count);
}

#[tokio::test]
async fn a_slow_broker_shows_where_records_are_read() {
    let line = "end-to-end --rate 100/s --linger-ms 0 --records 50";
    let result = load(Fault::Delay(20), line).await.unwrap();
    let read = &result.measured.flows[1];
    assert_eq!(read.latency.count, result.produced().counts.records);
    assert!(read.latency.p50_ms > 20.0, "{read:?}");
}

#[tokio::test]
async fn a_sink_is_followed_until_it_has_everything() {
    let line = "connect --sink-group connect-x --rate 20000/s --linger-ms 0";
    let result = load(Fault::None, line).await.unwrap();
    let sink = &result.measured.flows[1];
    let sent = result.produced().counts.records;
    assert_eq!((sink.label, sink.latency.count), ("delivered", sent));
    assert!(sent >= 5_000);
}

#[tokio::test]
async fn tls_and_a_login_as_clients_have_them() {
    let folder = std::env::temp_dir().join(uuid::Uuid::new_v4().to_string());
    std::fs::create_dir(&folder).unwrap();
    let (key, certificate) = (folder.join("key.pem"), folder.join("certificate.pem"));
    let made = std::process::Command::new("openssl")
        .args("req -x509 -newkey rsa:2048 -nodes -days 2 -subj /CN=x".split(' '))
        .args(["-addext", "subjectAltName=IP:127.0.0.1", "-keyout"])
        .arg(&key)
        .arg("-out")
        .arg(&certificate)
        .output()
        .expect("openssl is installed");
    assert!(made.status.success(), "{made:?}");
    let acceptor = Acceptor::new(&|name| match name {
        "ssl.keystore.location" => Some(certificate.display().to_string()),
        KEY_LOCATION => Some(key.display().to_string()),
        _ => None,
    });
    let secure = Some((acceptor.unwrap(), "\0ann\0secret"));
    let bootstrap = Stub::start_with(Fault::None, secure).await;

    let trust = format!("ssl.truststore.location={}", certificate.display());
    let login = "security.protocol=SASL_SSL\nsasl.username=ann\nsasl.password=";
    for (properties, word) in [
        (format!("{login}secret\n{trust}"), ""),
        (format!("{login}wrong\n{trust}"), "user and password"),
        (format!("{login}secret"), "ssl.truststore.location"),
        (
            format!("{login}secret\n{trust}\nsasl.mechanism=SCRAM-SHA-256"),
            "offers PLAIN",
        ),
        (String::new(), "--command-config"),
    ] {
        let mut plan = plan("end-to-end --rate 20000/s", &bootstrap);
        plan.target.access = Access::new(&parse_properties(&properties)).unwrap();
        let result = load::run(&plan, &Interrupt::listen().unwrap()).await;
        match result {
            Ok(result) => assert_eq!((word, result.findings.unwrap().problem()), ("", None)),
            Err(error) => {
                let error = error.to_string();
                assert!(
                    !word.is_empty() && error.contains(word),
                    "{properties}: {error}"
                );
            }
        }
    }
    std::fs::remove_dir_all(folder).unwrap();
}

#[tokio::test]
async fn more_batches_per_request_than_partitions_are_refused() {
    let line = "produce --batches-per-request 5";
    let error = load(Fault::None, line).await.err().unwrap().to_string();
    assert!(error.contains("--batches-per-request"), "{error}");
}

#[tokio::test]
async fn consume_reads_everything_and_finds_damage() {
    for (fault, good) in [
        (Fault::None, true),
        (Fault::Damage, false),
        (Fault::Duplicate, false),
    ] {
        let bootstrap = Stub::start(fault).await;
        let mut plan = plan(PRODUCE, &bootstrap);
        plan.verify = false;
        let interrupt = Interrupt::listen().unwrap();
        let produced = load::run(&plan, &interrupt).await.unwrap();
        for (option, good) in [("--no-verify", true), ("--quiet", good)] {
            let line = [
                "x",
                "consume",
                "--topic=t",
                "--bootstrap",
                &bootstrap,
                option,
            ];
            let cli = Cli::parse_with_defaults(line).unwrap();
            let report = run(cli.scenario, interrupt.clone()).await.unwrap();
            assert_eq!(report.first_problem().is_none(), good, "{fault:?}");
            let (_, records) = report
                .numbers()
                .find(|(name, _)| *name == "records")
                .unwrap();
            assert!(!good || records >= produced.produced().counts.records as f64);
        }
    }
}

#[tokio::test]
async fn what_was_read_in_part_is_not_verified() {
    let bootstrap = Stub::start(Fault::None).await;
    let written = load::run(&plan(PRODUCE, &bootstrap), &Interrupt::listen().unwrap()).await;
    assert!(written.is_ok());
    let (signals, interrupt) = Interrupt::by_hand();
    signals.send_modify(|signals| signals.push(Instant::now()));
    let line = ["x", "consume", "--topic=t", "--bootstrap", &bootstrap];
    let cli = Cli::parse_with_defaults(line).unwrap();
    let report = run(cli.scenario, interrupt).await.unwrap();
    assert!(report.interrupted && report.first_problem().is_none());
    assert!(!report.is_verified());
}

/// Who only reads can't know of what is gone altogether; who remembers what was acknowledged does.
#[tokio::test]
async fn what_was_filled_is_missed() {
    let bootstrap = Stub::start(Fault::Drop).await;
    let mut fill = plan(PRODUCE, &bootstrap);
    fill.verify = false;
    let (interrupt, mut written) = (Interrupt::listen().unwrap(), Written::default());
    load::write(&fill, &interrupt, &mut written).await.unwrap();
    let line = ["x", "consume", "--topic=t", "--bootstrap", &bootstrap];
    let Scenario::Consume(args) = Cli::parse_with_defaults(line).unwrap().scenario else {
        unreachable!("consume was asked for");
    };
    let plan = args.plan().unwrap();
    let found = consume::run(&plan, &interrupt).await.unwrap().findings;
    assert_eq!(found.problem(), None);
    let mut control = Connection::open(&plan.target.access, &bootstrap)
        .await
        .unwrap();
    let topic = wait_for_leaders(&mut control, "t", None).await.unwrap();
    let from = written.from.clone().unwrap();
    let read_back = written.read_back(&topic, &from, false, &interrupt);
    let (found, whole) = read_back.await.unwrap();
    assert!(whole && found.lost_batches > 10, "{found:?}");
}

async fn many(fault: Fault) -> ManyPartitionsPlan {
    let target = Target {
        bootstrap: Stub::start(fault).await,
        access: Access::default(),
        pids: vec![std::process::id()],
        threads: 1,
        progress: false,
        part: false,
    };
    let mut plan = ManyPartitionsPlan::new(target, "many", 300, 1);
    (plan.settle, plan.idle) = (Duration::ZERO, Duration::from_millis(50));
    plan.partitions_per_request = 70;
    plan
}

#[tokio::test]
async fn many_partitions_all_acknowledge() {
    let (plan, interrupt) = (many(Fault::Refuse).await, Interrupt::listen().unwrap());
    let mut result = many_partitions::run(&plan, &interrupt).await.unwrap();
    assert_eq!(result.retried[&6], 15);
    assert!(result.created_ms <= result.leaders_ms && result.leaders_ms < result.acknowledged_ms);
    assert!(many_partitions::report(&plan, &result).is_verified());
    let again = many_partitions::run(&plan, &interrupt).await;
    assert!(matches!(again, Err(LoadError::Usage(_))));
    // Of a broker that ends meanwhile nobody knows what it needs at rest.
    result.idle = None;
    let report = many_partitions::report(&plan, &result);
    assert!(report.numbers().all(|(name, _)| !name.contains("idle")));
}

#[tokio::test]
async fn a_partition_without_its_record_is_noticed() {
    let interrupt = Interrupt::listen().unwrap();
    let plan = many(Fault::Drop).await;
    let result = many_partitions::run(&plan, &interrupt).await.unwrap();
    let findings = result.findings.unwrap();
    assert_eq!((findings.batches, findings.lost_batches), (285, 15));
}

#[tokio::test]
async fn many_partitions_keep_what_was_measured_until_a_failure() {
    let (plan, interrupt) = (many(Fault::Close).await, Interrupt::listen().unwrap());
    let result = many_partitions::run(&plan, &interrupt).await.unwrap();
    assert!(result.leaders_ms.is_some() && result.acknowledged_ms.is_none());
    let report = many_partitions::report(&plan, &result);
    assert!(report.first_missing().unwrap().contains("broke"));
}

#[tokio::test]
async fn many_partitions_end_at_a_signal() {
    let (signals, interrupt) = Interrupt::by_hand();
    signals.send_modify(|signals| signals.push(Instant::now()));
    let plan = many(Fault::Delay(600_000)).await;
    let result = many_partitions::run(&plan, &interrupt).await.unwrap();
    let report = many_partitions::report(&plan, &result);
    assert!(report.interrupted && !report.is_verified());
}

/// One of them has no broker: the other's result is there, and CPU stands once for both.
#[tokio::test]
async fn a_file_reports_who_fails_beside_the_others() {
    let bootstrap = Stub::start(Fault::None).await;
    let path = std::env::temp_dir().join(uuid::Uuid::new_v4().to_string());
    let text = format!(
        "[all]\nseconds = 5\nrate = 1\npid = {}\n[[load]]\nscenario = 'produce'\nwarmup-seconds = 0\n\
         bootstrap = '{bootstrap}'\n[[load]]\nscenario = 'mix'\nbootstrap = '127.0.0.1:1'\n",
        std::process::id()
    );
    std::fs::write(&path, text).unwrap();
    let line = ["x", "file", "--quiet", path.to_str().unwrap()];
    let cli = Cli::parse_with_defaults(line).unwrap();
    let report = run(cli.scenario, Interrupt::listen().unwrap()).await;
    let report = report.unwrap();
    std::fs::remove_file(path).unwrap();
    let figures = |report: &Report| {
        let names = report.numbers().map(|(name, _)| name.to_string());
        names
            .filter(|name| name.contains("cpu"))
            .collect::<Vec<_>>()
    };
    let cpu = ["own_cpu_s_per_gb", "broker_cpu_s", "broker_cpu_s_per_gb"];
    assert_eq!(figures(&report), cpu);
    assert!(report.parts[0].is_verified() && figures(&report.parts[0]).is_empty());
    assert_eq!(report.parts[1].scenario, "mix");
    assert!(report.first_missing().unwrap().contains("127.0.0.1:1"));
}
