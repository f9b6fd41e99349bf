//! The load harness as its users have it: each scenario's command line against a broker that runs, small and
//! quick. What it says of brokers that lose records is tried in its own crate.

use std::process::{Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use ottla_tests::broker::{Broker, binary};
use ottla_tests::client::Connection;
use ottla_tests::cluster::{Cluster, NODES};
use ottla_tests::within;
use serde_json::Value;

fn harness(scenario: &str) -> Command {
    let mut command = Command::new(binary().with_file_name("ottla-loadtest"));
    command.args([scenario, "--json"]);
    command
}

/// Runs the harness to its end; the JSON it prints.
async fn run(broker: &Broker, scenario: &str, options: &[&str]) -> Value {
    let mut command = harness(scenario);
    if scenario != "file" {
        command.args(["--bootstrap", &broker.address.to_string()]);
    }
    command.args(options);
    finish(command).await
}

async fn finish(mut command: Command) -> Value {
    let shown = format!("{command:?}");
    let run = move || {
        command
            .output()
            .expect("ottla-loadtest lies beside the broker")
    };
    let output = tokio::task::spawn_blocking(run).await.unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{shown}: {errors}");
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Runs end by their records, not by the clock: a client may be slow to begin, and a disk to sync.
const QUICK: [&str; 5] = [
    "--records=2000",
    "--seconds=120",
    "--warmup-seconds=0",
    "--partitions=4",
    "--topic=t",
];

#[tokio::test(flavor = "multi_thread")]
async fn transactions_and_consumer_groups_are_measured() {
    let broker = Broker::start_with(&[
        ("group.consumer.min.heartbeat.interval.ms", "50"),
        ("group.consumer.heartbeat.interval.ms", "50"),
        ("group.consumer.assignment.interval.ms", "0"),
    ])
    .await;
    let pid = format!("--pid={}", std::process::id());
    for (scenario, options, figures) in [
        (
            "transactions",
            "--producers=2 --warmup-seconds=0 --seconds=1",
            [
                "transactions_per_s",
                "p50_ms",
                "broker_cpu_us_per_transaction",
            ],
        ),
        (
            "consumer-group",
            "--members=3",
            ["together_ms", "join_ms", "leave_ms"],
        ),
    ] {
        let options = options.split(' ').chain(["--partitions=8", &pid]);
        let report = run(&broker, scenario, &options.collect::<Vec<_>>()).await;
        assert_eq!(report["verified"], true, "{scenario}: {report}");
        for figure in figures {
            assert!(report[figure].is_number(), "{figure}: {report}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn real_kafka_share_consumers_are_measured_full_only() {
    let broker = Broker::start().await;
    run(&broker, "produce", &QUICK).await;
    let pid = format!("--pid={}", std::process::id());
    let report = run(&broker, "share", &["--topic=t", &pid]).await;
    assert_eq!(report["repeated"], 0, "{report}");
    for figure in ["records_per_s", "broker_cpu_us_per_record"] {
        assert!(report[figure].is_number(), "{figure}: {report}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn real_kafka_producers_and_consumers_are_measured_full_only() {
    let broker = Broker::start().await;
    let mut produced = 0;
    for (scenario, options, latency) in [
        ("produce", "--command-property=batch.size=65536", "p50_ms"),
        ("many-producers", "--connections=4 --records=200", "p50_ms"),
        ("end-to-end", "--rate=2000/s", "read_p50_ms"),
    ] {
        let options = QUICK.into_iter().chain(options.split(' '));
        let options: Vec<_> = options.chain(["--client=java"]).collect();
        let report = run(&broker, scenario, &options).await;
        assert_eq!(report["verified"], true, "{report}");
        assert_eq!(report["verified_batches"], report["records"], "{report}");
        assert!(report[latency].as_f64() > Some(0.0), "{report}");
        produced += report["records"].as_u64().unwrap();
    }
    assert_eq!(produced, 4_200);
    let report = run(&broker, "consume", &["--topic=t", "--client=java"]).await;
    assert_eq!(report["records"], produced, "{report}");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_scenario_measures_and_verifies() {
    let broker = Broker::start().await;
    for (scenario, options) in [
        ("produce", "--idempotent --batches-per-request=2"),
        ("latency", "--records=200"),
        ("many-producers", "--connections=8"),
        ("end-to-end", "--rate=2000/s"),
        ("end-to-end", "--rate=2000/s --client=librdkafka"),
        ("fan-out", "--rate=max --consumers=3"),
        ("mix", "--shape=1x0.2,4x0.1 --records=10000"),
        ("mix", "--client=librdkafka"),
    ] {
        let options = QUICK.into_iter().chain(options.split_whitespace());
        let report = run(&broker, scenario, &options.collect::<Vec<_>>()).await;
        assert_eq!(report["verified"], true, "{scenario}: {report}");
        assert!(
            report["mb_per_s"].as_f64() > Some(0.0),
            "{scenario}: {report}"
        );
        assert!(
            report["p50_ms"].as_f64() > Some(0.0),
            "{scenario}: {report}"
        );
    }
    let options = [&QUICK[1..], &["--backlog-mb=20"]].concat();
    let report = run(&broker, "catch-up", &options).await;
    assert_eq!(report["verified"], true, "{report}");
    assert_eq!(report["caught_up"], true, "{report}");
    assert!(report["past_mb_per_s"].as_f64() > Some(0.0), "{report}");
    let report = run(&broker, "consume", &["--topic=t"]).await;
    assert_eq!(
        (&report["verified"], &report["missing_batches"]),
        (&true.into(), &0.into())
    );
    let real = run(&broker, "consume", &["--topic=t", "--client=librdkafka"]).await;
    assert_eq!(real["records"], report["records"], "{real}");
    // The backlog alone was as much.
    assert!(report["records"].as_u64() > Some(19_000), "{report}");
    let options = "--partitions=50 --topic=many --settle-seconds=0 --idle-seconds=0.1";
    let options: Vec<&str> = options.split(' ').collect();
    let report = run(&broker, "many-partitions", &options).await;
    assert!(report["acknowledged_ms"].as_f64() > Some(0.0), "{report}");
    assert_eq!(report["verified"], true, "{report}");
}

#[tokio::test(flavor = "multi_thread")]
async fn groups_become_stable() {
    let broker = Broker::start().await;
    let options = ["--members=3", "--partitions=20", "--heartbeat-ms=50"];
    let report = run(&broker, "groups", &options).await;
    assert_eq!(report["split"], 0);
    assert_eq!(
        report["all_join_ms"].as_array().map(Vec::len),
        Some(3),
        "{report}"
    );
    assert!(report["together_ms"].as_f64() > Some(0.0), "{report}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_runs_several_at_once_and_makes_a_page() {
    let broker = Broker::start().await;
    let folder = tempfile::tempdir().unwrap();
    let (file, page) = (
        folder.path().join("load.toml"),
        folder.path().join("report.html"),
    );
    let text = format!(
        "[all]\nbootstrap = '{}'\nseconds = 1\nwarmup-seconds = 0\n\
         [[load]]\nscenario = 'mix'\ntopic = 'a'\n\
         [[load]]\nscenario = 'end-to-end'\ntopic = 'b'\nstart = 0.2\nrate = '1000/s'\n",
        broker.address
    );
    std::fs::write(&file, text).unwrap();
    let (file, html) = (
        file.display().to_string(),
        format!("--html={}", page.display()),
    );
    let report = run(&broker, "file", &[&file, &html]).await;
    let parts = report["parts"].as_array().unwrap();
    assert_eq!(parts.len(), 2);
    assert!(
        parts.iter().all(|part| part["verified"] == true),
        "{report}"
    );
    let page = std::fs::read_to_string(page).unwrap();
    assert!(page.matches("<svg").count() >= parts.len(), "{page}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_silence_after_a_kill_is_measured() {
    let mut cluster = Cluster::start(&[]).await;
    let kills = NODES.map(|id| {
        let node = cluster.node(id);
        format!("{}) kill -9 {};;", node.address, node.pid())
    });
    let command = format!("case $LEADER in {} esac", kills.concat());
    let options = [
        "--before-seconds=1",
        "--after-seconds=5",
        "--failover-partitions=6",
    ];
    let options = [&options[..], &["--command", command.as_str()]].concat();
    let report = run(cluster.node(1), "failover", &options).await;
    assert_eq!(report["verified"], true, "{report}");
    // Whoever it killed had led, so somebody had to send again.
    assert_ne!(report["repeated"], serde_json::json!({}), "{report}");
    assert!(report["silence_ms"].as_f64() > Some(0.0), "{report}");
    let alive = NODES.map(|id| cluster.node(id).is_running());
    assert_eq!(alive.iter().filter(|alive| **alive).count(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_that_ends_no_broker_is_noticed() {
    let broker = Broker::start().await;
    let short = [
        "--before-seconds=0.2",
        "--after-seconds=1",
        "--patience-ms=60000",
        "--replication-factor=1",
    ];
    // Its output does not get into the result.
    let options = [&short[..], &["--command=echo done"]].concat();
    let report = run(&broker, "failover", &options).await;
    let notes = report["notes"].to_string();
    assert!(notes.contains("nothing seems to have ended"), "{report}");

    let mut command = harness("failover");
    command.args(["--bootstrap", &broker.address.to_string()]);
    command
        .args(short)
        .args(["--command=exit 3", "--after-seconds=60"]);
    let output = tokio::task::spawn_blocking(move || command.output().unwrap()).await;
    let output = output.unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success() && errors.contains("exit status: 3"),
        "{errors}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_signal_prints_the_result_so_far() {
    let broker = Broker::start().await;
    let mut command = harness("produce");
    command.args(["--seconds=3600", "--warmup-seconds=0", "--partitions=1"]);
    command.args(["--rate=1000/s", "--bootstrap", &broker.address.to_string()]);
    let running = command
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn();
    let running = running.expect("ottla-loadtest lies beside the broker");
    let mut client = Connection::open(broker.address).await.unwrap();
    let written = async || {
        let end = client.list_offset("loadtest", 0, -1).await;
        end.is_ok_and(|end| end.offset > 100)
    };
    until(written).await;
    kill(Pid::from_raw(running.id() as i32), Signal::SIGINT).unwrap();
    let wait = move || running.wait_with_output().unwrap();
    let output = tokio::task::spawn_blocking(wait).await.unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    let said = (&report["interrupted"], &report["verified"]);
    assert_eq!(said, (&true.into(), &true.into()), "{report}");
    assert!(report["records"].as_u64() > Some(0), "{report}");
}

async fn until(mut comes: impl AsyncFnMut() -> bool) {
    let look = async {
        while !comes().await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    within(60, "a look at the broker", look).await;
}

/// Real brokers that the harness starts, kills, stops and brings back; without a figure missing, and with nothing lost.
async fn compare(options: &str) -> Value {
    let folder = tempfile::tempdir().unwrap();
    let mut command = harness("compare");
    command.args([
        "--runs=1",
        "--warm-records=1000",
        "--fill-records=3000",
        "--ottla-bin",
    ]);
    command.arg(binary()).arg("--work-dir").arg(folder.path());
    command.args(options.split(' '));
    let report = finish(command).await;
    let left = std::fs::read_dir(folder.path()).unwrap().count();
    assert_eq!(left, 0, "files are left behind");
    let parts = report["parts"].as_array().unwrap();
    // The first is the machine's floor.
    for part in &parts[1..] {
        let columns: Vec<&str> = part["columns"]
            .as_array()
            .unwrap()
            .iter()
            .flat_map(Value::as_str)
            .collect();
        let figures = part
            .as_object()
            .unwrap()
            .iter()
            .filter(|(_, value)| value.is_object());
        let others = ["start_ms", "series", "latency_curves"];
        for (name, figure) in figures.filter(|(name, _)| !others.contains(&name.as_str())) {
            for column in &columns {
                assert!(figure[column]["median"].is_number(), "{name}: {part}");
            }
        }
    }
    report
}

#[tokio::test(flavor = "multi_thread")]
async fn brokers_are_compared_across_restarts() {
    let report = compare("--only=ottla --scenario=consume,consume-cold,recovery").await;
    assert_eq!(report["parts"].as_array().map(Vec::len), Some(4));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_summary_shares_a_cluster_and_survives_a_failing_row_full_only() {
    let folder = tempfile::tempdir().unwrap();
    let markdown = folder.path().join("table.md");
    let mut command = harness("compare");
    command.arg("--ottla-bin").arg(binary());
    command.arg("--work-dir").arg(folder.path());
    command.arg("--markdown").arg(&markdown);
    // Only `consume` has `--fetch-bytes`, so the first row fails.
    let options = "--summary --only=ottla --runs=1 --warm-seconds=1 --fill-records=3000 \
                   --scenario=latency,consume,consume-cold -- --client=own --fetch-bytes=1000000";
    command.args(options.split(' '));
    let output = tokio::task::spawn_blocking(move || command.output());
    let output = output.await.unwrap().unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    let parts = &report["parts"];
    assert!(parts[1]["p50_ms"]["ottla"]["median"].is_null(), "{report}");
    for read in [&parts[2], &parts[3]] {
        assert!(read["mb_per_s"]["ottla"]["median"].is_number(), "{report}");
    }
    let table = std::fs::read_to_string(markdown).unwrap();
    assert!(table.contains("| Read from disk, 1 broker: MB/s | built-in |"));
}

#[tokio::test(flavor = "multi_thread")]
async fn secured_brokers_are_compared_full_only() {
    compare("--only=ottla --security=sasl-ssl --acls=50 --scenario=consume").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn real_kafka_is_secured_and_throttled_full_only() {
    let options = "--security=sasl-ssl --acls=50 --quota-bytes=1000000";
    let report = compare(&format!("{options} -- --warmup-seconds=0 --seconds=1")).await;
    assert!(report["parts"][1]["share_of_quota"].is_object(), "{report}");
}

#[tokio::test(flavor = "multi_thread")]
async fn real_kafka_is_started_and_measured_full_only() {
    let report =
        compare("--scenario=produce -- --records=20000 --seconds=120 --warmup-seconds=0").await;
    let both = serde_json::json!(["kafka", "ottla"]);
    assert_eq!(report["parts"][1]["columns"], both);
}

#[tokio::test(flavor = "multi_thread")]
async fn clusters_are_compared_while_a_broker_is_gone_full_only() {
    let short =
        "--only=ottla --scenario=failover --brokers=3 -- --before-seconds=1 --after-seconds=5";
    compare(&format!("{short} --client=librdkafka")).await;
    let report = compare("--only=ottla --scenario=return --ottla-property=replica.lag.time.max.ms=3000 -- --seconds=1 --rate=1").await;
    let returned = &report["parts"][1]["in_sync_ms"]["ottla"]["median"];
    assert!(returned.as_f64() > Some(0.0), "{report}");
}

#[tokio::test(flavor = "multi_thread")]
async fn real_kafka_producers_are_measured_across_a_failover_full_only() {
    let options = "--only=ottla --scenario=failover -- --client=java --after-seconds=3";
    let report = compare(options).await;
    let notes = report["parts"][1]["notes"].to_string();
    assert!(notes.contains("Java kafka-clients"), "{report}");
}

#[tokio::test(flavor = "multi_thread")]
async fn degraded_clusters_are_compared_full_only() {
    let options = "--only=ottla --scenario=degraded,degraded-long \
                   --ottla-property=replica.lag.time.max.ms=3000 \
                   -- --seconds=1 --warmup-seconds=0 --rate=1";
    let report = compare(options).await;
    for figure in ["rss_share_of_budget", "disk_end_mb"] {
        let value = &report["parts"][2][figure]["ottla"]["median"];
        assert!(value.as_f64() > Some(0.0), "{figure}: {report}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_that_runs_is_compared_and_left_as_it_was() {
    let broker = Broker::start().await;
    let folder = tempfile::tempdir().unwrap();
    let page = folder.path().join("report.html");
    let options = format!(
        "--only=other,ottla --scenario=produce --bootstrap={} --pid={} --html={} -- --records=20000 --seconds=120 --warmup-seconds=0",
        broker.address,
        broker.pid(),
        page.display()
    );
    let report = compare(&options).await;
    let row = &report["parts"][1];
    assert_eq!(row["columns"], serde_json::json!(["other", "ottla"]));
    for name in ["other", "ottla"] {
        let curve = &row["latency_curves"][name]["acknowledged"];
        assert!(curve.is_array(), "{row}");
    }
    let page = std::fs::read_to_string(page).unwrap();
    assert!(page.contains("<svg"), "{page}");
    let mut client = Connection::open(broker.address).await.unwrap();
    let all = kafka_protocol::messages::MetadataRequest::default().with_topics(None);
    let cleaned = async || client.call(12, &all).await.unwrap().topics.is_empty();
    until(cleaned).await;
}
