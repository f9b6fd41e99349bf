//! Broker configurations as people write them.

mod topologies;

use std::path::Path;
use std::process::Command;

use kafka_protocol::messages::IncrementalAlterConfigsRequest;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use ottla_tests::batch::Batch;
use ottla_tests::broker::{Broker, binary, free_address};
use ottla_tests::client::{Connection, Topic, text};
use ottla_tests::cluster::wait_for;
use ottla_tests::{http, within};

const TEST_SECONDS: u64 = 180;

/// Amazon MSK's default configuration for three zones, after what makes it a KRaft node.
const MSK_DEFAULTS: &str = "\
process.roles=broker,controller
node.id=1
allow.everyone.if.no.acl.found=true
auto.create.topics.enable=false
default.replication.factor=3
min.insync.replicas=2
num.io.threads=8
num.replica.fetchers=2
replica.lag.time.max.ms=30000
socket.request.max.bytes=104857600
unclean.leader.election.enable=true
zookeeper.session.timeout.ms=18000
";

/// The exit code and all output of `ottla config`.
fn config(directory: &Path, arguments: &[&str]) -> (Option<i32>, String) {
    let mut command = Command::new(binary());
    command.arg("config").args(arguments).env_clear();
    let output = command.current_dir(directory).output().unwrap();
    let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code(), said)
}

fn lines_with(broker: &Broker, part: &str) -> Vec<String> {
    let log = broker.log();
    let lines = log.lines().filter(|line| line.contains(part));
    lines.map(str::to_owned).collect()
}

#[test]
fn config_check_reads_every_encoding_and_writes_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let (path, file) = (directory.path(), directory.path().join("s.properties"));
    let check = |more: &[&str]| config(path, &[&["check", "s.properties"], more].concat());
    let text = format!("# Gr\u{f6}\u{df}e\n{MSK_DEFAULTS}log.dirs=data\n");
    std::fs::write(&file, &text).unwrap();
    let (code, said) = check(&[]);
    assert_eq!(code, Some(0), "{said}");
    assert_eq!(
        said.matches("zookeeper.session.timeout.ms").count(),
        1,
        "{said}"
    );
    assert!(said.contains("never elects an unclean leader"), "{said}");

    let latin_1: Vec<u8> = text.chars().map(|c| c as u8).collect();
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let utf_16 = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [latin_1, utf_16, windows.into_bytes()] {
        std::fs::write(&file, bytes).unwrap();
        assert_eq!(check(&[]), (Some(0), said.clone()));
    }

    let (code, said) = check(&["--strict"]);
    assert!(
        code == Some(1) && said.contains("s.properties:13: zookeeper"),
        "{said}"
    );
    let (code, said) = check(&["--override", "authorizer.class.name=Acl"]);
    assert!(code == Some(1) && said.contains("Java classes"), "{said}");
    assert_eq!(std::fs::read_dir(path).unwrap().count(), 1);

    let (code, said) = config(path, &["compression.type"]);
    assert!(
        code == Some(0) && said.contains("broker key") && said.contains("topic config"),
        "{said}"
    );
    let (code, said) = config(path, &["retension.ms"]);
    assert!(
        code == Some(1) && said.contains("did you mean retention.ms?"),
        "{said}"
    );
}

#[tokio::test]
async fn what_a_broker_ignores_or_cannot_do_is_logged_once() {
    within(TEST_SECONDS, "warnings", async {
        let metrics = free_address();
        let mut broker = Broker::prepare(&[
            ("num.partitons", "2"),
            ("offsets.topic.replication.factor", "3"),
            ("ottla.metrics.listener", &metrics.to_string()),
        ]);
        broker.set_environment("KAFKA_CFG_NUM_PARTITIONS", "3");
        broker.set_environment("KAFKA_ENABLE_KRAFT", "yes");
        broker.restart().await;
        let mut connection = Connection::open(broker.address).await.unwrap();
        let topic = Topic {
            name: "orders",
            partitions: -1,
            configs: &[("preallocate", "true")],
        };
        connection.create_topic(topic).await.unwrap();
        let described = connection.metadata("orders").await.unwrap();
        assert_eq!(described.topics[0].partitions.len(), 3);
        let unclean = "unclean.leader.election.enable";
        connection
            .alter_topic("orders", unclean, "true")
            .await
            .unwrap();

        // Longer than the pause between two attempts to create the offsets topic.
        for _ in 0..3 {
            assert!(connection.coordinator("g").await.is_err());
            tokio::time::sleep(std::time::Duration::from_millis(600)).await;
        }
        // OffsetCommit v0, with the client id "old" and no body.
        let old_commit = b"\0\0\0\x0d\0\x08\0\0\0\0\0\x01\0\x03old";
        for _ in 0..5 {
            let mut old = Connection::open(broker.address).await.unwrap();
            old.write(old_commit).await.unwrap();
            old.wait_until_closed().await.unwrap();
        }
        let scrape = http::get(metrics, "/metrics").await.unwrap().body;
        assert!(scrape.contains("\nottla_unsupported_requests_total 5\n"));

        for (subject, explanation) in [
            ("num.partitons", "did you mean num.partitions?"),
            ("KAFKA_ENABLE_KRAFT", "not a configuration key"),
            ("preallocate", "not segment files"),
            (unclean, "never elects"),
            (
                "__consumer_offsets",
                "lower offsets.topic.replication.factor",
            ),
            ("OffsetCommit version 0", r#""client_id":"old""#),
        ] {
            let lines = lines_with(&broker, subject);
            assert_eq!(lines.len(), 1, "{subject}: {}", broker.log());
            assert!(
                lines[0].contains("WARN") && lines[0].contains(explanation),
                "{lines:?}"
            );
        }
    })
    .await;
}

#[tokio::test]
async fn dynamic_keys_of_kafka_are_accepted_and_applied() {
    within(TEST_SECONDS, "dynamic keys", async {
        let broker = Broker::start_with(&[("log.cleaner.backoff.ms", "50")]).await;
        let mut connection = Connection::open(broker.address).await.unwrap();
        let set = |(key, value)| {
            AlterableConfig::default()
                .with_name(text(key))
                .with_value(Some(text(value)))
        };
        let settings = [
            ("num.io.threads", "10"),
            ("num.replica.fetchers", "2"),
            ("log.cleaner.threads", "3"),
            ("log.segment.bytes", "536870912"),
            ("compression.type", "zstd"),
        ];
        let resources = ["", "1"].map(|name| {
            AlterConfigsResource::default()
                .with_resource_type(4)
                .with_resource_name(text(name))
                .with_configs(settings.map(set).to_vec())
        });
        let request = IncrementalAlterConfigsRequest::default().with_resources(resources.to_vec());
        let answers = connection.call(1, &request).await.unwrap().responses;
        assert!(
            answers.iter().all(|answer| answer.error_code == 0),
            "{answers:?}"
        );
        wait_for("a third compaction thread", async || {
            let threads = std::fs::read_dir(format!("/proc/{}/task", broker.pid())).unwrap();
            let mut names =
                threads.flat_map(|t| std::fs::read_to_string(t.unwrap().path().join("comm")));
            names
                .any(|name| name == "log-cleaner-2\n")
                .then_some(())
                .ok_or(String::new())
        })
        .await;
    })
    .await;
}

#[tokio::test]
async fn several_log_dirs_never_hide_the_data() {
    within(TEST_SECONDS, "log.dirs", async {
        let root = tempfile::tempdir().unwrap();
        let [a, b, c] = ["a", "b", "c"].map(|name| root.path().join(name).display().to_string());
        let append = async |broker: &Broker| {
            let mut connection = Connection::open(broker.address).await.unwrap();
            let answer = connection
                .produce("t", 0, Batch::filled(1, 1).encode())
                .await
                .unwrap();
            (answer.error_code, answer.base_offset)
        };
        let mut broker = Broker::start_with(&[("log.dirs", &format!("{a},{b}"))]).await;
        let topic = Topic {
            name: "t",
            partitions: 1,
            configs: &[],
        };
        let mut connection = Connection::open(broker.address).await.unwrap();
        connection.create_topic(topic).await.unwrap();
        assert_eq!(append(&broker).await, (0, 0));
        assert!(
            broker
                .log()
                .contains(&format!("stored in {a}; not used: {b}."))
        );
        broker.terminate().await;

        broker.set("log.dirs", &format!("{c},{b}"));
        broker.spawn();
        assert_eq!(broker.ended().await.code(), Some(1));
        assert!(broker.log().contains(&format!("data was in {a},")));

        broker.set("log.dirs", &format!("{c},{b},{a}"));
        broker.restart().await;
        assert_eq!(append(&broker).await, (0, 1));
    })
    .await;
}
