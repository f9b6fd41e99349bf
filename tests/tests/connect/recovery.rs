//! Sinks and workers after a broker is restored from a backup, or a mirror takes over.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::process::Command;

use nix::sys::signal::Signal;
use ottla_tests::broker::{Broker, binary};
use ottla_tests::client::Connection;
use ottla_tests::cluster::wait_for;
use serde_json::{Value, json};

use super::audit::{TOPIC, connector, verify};
use super::identity::{
    broker, commit, committed, create, eventually, hook, indexed, numbers, produce, start,
    wait_for_commit,
};
use super::opensearch::{OpenSearch, installed};
use super::receiver::Receiver;
use super::rest::{self, call};
use super::search;
use super::seaweed::{ACCESS_KEY, SECRET_KEY, Seaweed};
use super::worker::Worker;
use crate::upgrade::features::{OTTLA_VERSION, UPGRADE, update};
use crate::upgrade::fixture::Fixture;

const ARCHIVES: [&str; 2] = ["plain", "audited"];
const SINKS: [&str; 3] = ["plain", "audited", "hook"];

pub fn back_up(broker: &Broker) {
    broker.snapshot(&broker.data().with_file_name("backup"));
}

pub async fn restore(broker: &mut Broker) {
    broker.kill9();
    broker.restore(&broker.data().with_file_name("backup"));
    broker.recover("survivor", &[]);
    broker.restart().await;
}

async fn shows(worker: &Worker, path: &str, text: &str) {
    wait_for(text, async || {
        let body = call(worker, "GET", path, &Value::Null).1.to_string();
        body.contains(text).then_some(()).ok_or(body)
    })
    .await;
}

fn sinks(seaweed: &Seaweed, receiver: &Receiver, keys: &str) -> [String; 3] {
    let [plain, audited] = ARCHIVES.map(|name| {
        connector(seaweed, name, name, keys)
            .replace(
                "FieldPartitioner\npartition.field.name=country",
                "DefaultPartitioner",
            )
            .replace("ottla.rotate.idle.ms=300\n", "")
            .replace("enable=true", &format!("enable={}", name == "audited"))
    });
    [plain, audited, hook("hook", TOPIC, receiver, "")]
}

struct Scene {
    worker: Worker,
    broker: Broker,
    seaweed: Seaweed,
    receiver: Receiver,
}

impl Scene {
    /// Has delivered the records 0 to 3. Each object has four records.
    async fn start(seaweed: Seaweed, keys: &str) -> Scene {
        Scene::on(broker().await, seaweed, keys).await
    }

    async fn on(broker: Broker, seaweed: Seaweed, keys: &str) -> Scene {
        let receiver = Receiver::start(&[]);
        create(&broker, TOPIC, 0..4).await;
        let worker = start(&broker, &sinks(&seaweed, &receiver, keys));
        let scene = Scene {
            worker,
            broker,
            seaweed,
            receiver,
        };
        scene.commits(4).await;
        scene
    }

    async fn produce(&self, numbers: Range<i64>) {
        produce(&self.broker, TOPIC, 0, numbers).await;
    }

    async fn commits(&self, offset: i64) -> Vec<(i64, i32, String)> {
        let mut all = Vec::new();
        for name in SINKS {
            all.push(wait_for_commit(&self.broker, name, offset).await);
        }
        all
    }

    /// Both archives have exactly these records, and the audit passes. Returns its report.
    fn check(&self, ranges: &[Range<i64>]) -> String {
        let mut expected = Vec::from_iter(ranges.iter().cloned().flatten());
        expected.sort_unstable();
        for name in ARCHIVES {
            let mut found = Vec::new();
            for key in self
                .seaweed
                .list()
                .iter()
                .filter(|key| key.starts_with(&format!("{name}/{TOPIC}/")))
            {
                let text = String::from_utf8(self.seaweed.read(key)).unwrap();
                found.extend(
                    text.lines()
                        .filter_map(|line| line.parse::<Value>().unwrap()["n"].as_i64()),
                );
            }
            found.sort_unstable();
            assert_eq!(found, expected, "{name}");
        }
        let taken = self.receiver.taken();
        let ids = taken.iter().map(|request| request["id"].to_string());
        let deduplicated =
            BTreeSet::from_iter(BTreeMap::from_iter(ids.zip(numbers(&taken))).into_values());
        assert!(
            expected.iter().all(|n| deduplicated.contains(n)),
            "{deduplicated:?}"
        );
        let verified = verify(&self.seaweed.target("audited"), &self.seaweed, &[]);
        assert_eq!(verified.code, 0, "{verified}");
        verified.text
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn running_sinks_deliver_the_records_at_reused_offsets() {
    // The tasks keep their partitions.
    let keys = "consumer.override.session.timeout.ms=120000\n";
    let mut scene = Scene::start(Seaweed::start(), keys).await;
    scene.produce(4..6).await;
    back_up(&scene.broker);
    scene.produce(6..12).await;
    scene.commits(12).await;
    scene.worker.signal(Signal::SIGSTOP);
    restore(&mut scene.broker).await;
    scene.produce(106..116).await;
    scene.worker.signal(Signal::SIGCONT);
    scene.commits(16).await;
    let report = scene.check(&[0..12, 4..6, 106..116]);
    assert!(
        report.contains("manifest 3 goes back to offset 4"),
        "{report}"
    );
    let worker = &scene.worker;
    shows(worker, "/connectors/plain/status", "from offset 6 on").await;
    shows(worker, "/connectors/plain/status", "recovered-").await;
    shows(
        worker,
        "/connectors/audited/status",
        "offsets 4 to 11 a second time",
    )
    .await;
    for (offset, manifest) in [(3, "000.json"), (6, "003.json"), (11, "004.json")] {
        let path =
            format!("/connectors/audited/audit/record?topic={TOPIC}&partition=0&offset={offset}");
        let (_, finding) = call(worker, "GET", &path, &Value::Null);
        assert!(
            finding["manifest"].to_string().contains(manifest),
            "{finding}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_sinks_continue_from_older_and_from_newer_offsets_full_only() {
    let mut scene = Scene::start(Seaweed::start(), "").await;
    assert_eq!(scene.worker.stop(), 0);
    scene.produce(4..8).await;
    back_up(&scene.broker);
    scene.worker.start();
    scene.produce(8..12).await;
    let newer = scene.commits(12).await;
    assert_eq!(scene.worker.stop(), 0);

    restore(&mut scene.broker).await;
    scene.produce(108..116).await;
    scene.worker.start();
    scene.commits(16).await;
    assert_eq!(scene.worker.stop(), 0);
    scene.check(&[0..12, 108..116]);

    restore(&mut scene.broker).await;
    scene.produce(208..220).await;
    for (name, (offset, epoch, metadata)) in SINKS.into_iter().zip(newer) {
        commit(&scene.broker, name, TOPIC, (offset, epoch, &metadata)).await;
    }
    scene.worker.start();
    scene.commits(20).await;
    scene.check(&[0..12, 108..116, 208..220]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failover_with_old_offsets_archives_no_record_twice() {
    let keys = "rotate.schedule.interval.ms=1000\ntimezone=UTC\n";
    let (mut scene, mirror) = (Scene::start(Seaweed::start(), keys).await, broker().await);
    let link = |words: &[&str]| {
        let mut command = Command::new(binary());
        command
            .arg("link")
            .args(words)
            .arg(format!("--bootstrap-server={}", mirror.address));
        let output = command.output().unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    let source = format!("--source={}", scene.broker.address);
    link(&["create", "l", &source, "--topics=.*"]);
    for (name, commit) in SINKS.into_iter().zip(scene.commits(4).await) {
        eventually("the offset", async || {
            committed(&mirror, name).await.filter(|it| *it == commit)
        })
        .await;
    }
    link(&[
        "create",
        "l",
        &source,
        "--topics=.*",
        "--replace",
        "--groups=",
    ]);
    for numbers in [4..6, 6..7, 7..10] {
        scene.produce(numbers.clone()).await;
        scene.commits(numbers.end).await;
    }
    eventually("the records", async || {
        let mut connection = Connection::open(mirror.address).await.ok()?;
        (connection.list_offset(TOPIC, 0, -1).await.ok()?.offset == 10).then_some(())
    })
    .await;
    scene.worker.kill9();
    scene.broker.kill9();
    link(&["failover", "l", "--yes"]);

    scene.broker = mirror;
    scene.produce(10..15).await;
    scene.worker = start(&scene.broker, &sinks(&scene.seaweed, &scene.receiver, keys));
    scene.commits(15).await;
    scene.check(&[0..10, 10..15]);
    let taken = scene.receiver.taken();
    let ids = BTreeSet::from_iter(taken.iter().map(|request| request["id"].to_string()));
    assert_eq!(ids.len(), 15);
}

/// The log is truncated at `end` while the offsets 8 to 11 are planned.
async fn supersede_plan(end: i64) {
    let mut scene = Scene::start(Seaweed::start_private(), "").await;
    assert_eq!(scene.worker.stop(), 0);
    scene.produce(4..end).await;
    back_up(&scene.broker);
    scene.worker.start();
    scene.produce(end..11).await;
    for name in ARCHIVES {
        wait_for_commit(&scene.broker, name, 8).await;
    }
    scene.receiver.wait_for(11).await;
    scene.seaweed.kill9();
    scene.produce(11..12).await;
    let mut plans = Vec::new();
    for name in ARCHIVES {
        let plan = async || {
            committed(&scene.broker, name)
                .await
                .filter(|c| c.2.contains("ottla2:"))
        };
        plans.push((name, eventually("a plan", plan).await));
    }
    scene.worker.kill9();
    scene.seaweed.restart();
    restore(&mut scene.broker).await;
    let last = end.min(8) + 8;
    scene.produce(100 + end..100 + last).await;
    for (name, (offset, epoch, metadata)) in plans {
        // As brokers report the offset with and without a correction.
        let (offset, epoch) = if name == "audited" && end < offset {
            (end, -1)
        } else {
            (offset, epoch)
        };
        commit(&scene.broker, name, TOPIC, (offset, epoch, &metadata)).await;
    }
    scene.worker.start();
    scene.commits(last).await;
    scene.check(&[0..end.max(8), 100 + end..100 + last]);
    shows(
        &scene.worker,
        "/connectors/audited/status",
        "offsets 8 to 11, which is abandoned",
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plan_beyond_the_truncation_is_superseded_full_only() {
    supersede_plan(6).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plan_across_the_truncation_is_superseded_full_only() {
    supersede_plan(10).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn opensearch_indexes_the_records_at_reused_offsets_full_only() {
    installed();
    let (mut broker, search) = (broker().await, OpenSearch::start());
    let names = ["restored-keys", "restored-offsets"];
    let files = names.map(|name| {
        let more = format!("index.name={name}\nkey.ignore={}\n", name == names[1]);
        search::connector(name, "t", &search.url(), &more)
    });
    create(&broker, "t", 0..5).await;
    let deliver = async |broker: &Broker, end| {
        let mut worker = start(broker, &files);
        for name in names {
            wait_for_commit(broker, name, end).await;
        }
        assert_eq!(worker.stop(), 0);
    };
    deliver(&broker, 5).await;
    back_up(&broker);
    produce(&broker, "t", 0, 5..20).await;
    deliver(&broker, 20).await;
    restore(&mut broker).await;
    produce(&broker, "t", 0, 105..110).await;
    deliver(&broker, 10).await;
    assert_eq!(indexed(&search, names[0]), Vec::from_iter(105..110));
    assert_eq!(
        indexed(&search, names[1]),
        Vec::from_iter((0..20).chain(105..110))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_worker_reloads_its_topics() {
    let (mut broker, receiver) = (broker().await, Receiver::start(&[]));
    create(&broker, "t", 0..1).await;
    let mut worker = Worker::distributed(broker.address, &[]);
    worker.start();
    let config =
        json!({"connector.class": "WebhookSink", "topics": "t", "http.url": receiver.url()});
    let add = async |name: &str| {
        let path = format!("/connectors/{name}/config");
        eventually(&path, async || {
            (call(&worker, "PUT", &path, &config).0 < 300).then_some(())
        })
        .await;
        rest::wait_for(&worker, name, "RUNNING", &["RUNNING"]);
    };
    add("kept").await;
    back_up(&broker);
    add("lost").await;
    call(&worker, "PUT", "/connectors/kept/pause", &Value::Null);
    rest::wait_for(&worker, "kept", "PAUSED", &["PAUSED"]);
    restore(&mut broker).await;
    shows(&worker, "/connectors", r#"["kept"]"#).await;
    rest::wait_for(&worker, "kept", "RUNNING", &["RUNNING"]);
    shows(
        &worker,
        "/connectors/kept/status",
        "has lost the latest changes",
    )
    .await;
    add("new").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_sinks_rewind_no_chain_below_level_2_full_only() {
    let mut broker = Broker::prepare(&[("log.retention.ms", "-1")]);
    let fixtures = Fixture::all("one-broker");
    let fixture = fixtures.iter().find(|f| f.release == "ca1dd58").unwrap();
    fixture.restore(1, &mut broker);
    broker.restart().await;
    let mut scene = Scene::on(broker, Seaweed::start(), "").await;
    back_up(&scene.broker);
    scene.produce(4..8).await;
    scene.commits(8).await;
    assert_eq!(scene.worker.stop(), 0);
    restore(&mut scene.broker).await;
    scene.produce(104..112).await;
    scene.worker.start();
    wait_for_commit(&scene.broker, "plain", 12).await;
    shows(
        &scene.worker,
        "/connectors/audited/status",
        "raise ottla.version to 2",
    )
    .await;
    assert!(!scene.seaweed.list().concat().contains("_rewinds"));
    let mut connection = Connection::open(scene.broker.address).await.unwrap();
    let raised = update(&mut connection, 2, (OTTLA_VERSION, 2), UPGRADE).await;
    assert_eq!(raised.error_code, 0);
    scene.commits(12).await;
    scene.check(&[0..8, 104..112]);
}

#[tokio::test(flavor = "multi_thread")]
async fn opensearch_links_at_reused_offsets_are_ambiguous_full_only() {
    installed();
    let (mut scene, search) = (
        Scene::start(Seaweed::start(), "").await,
        OpenSearch::start(),
    );
    let deliver = async |broker: &Broker, name: &str, end| {
        let more = format!("index.name={name}\nkey.ignore=true\n");
        let mut worker = start(
            broker,
            &[search::connector(name, TOPIC, &search.url(), &more)],
        );
        wait_for_commit(broker, name, end).await;
        assert_eq!(worker.stop(), 0);
    };
    back_up(&scene.broker);
    // The archive gets four lost records, one index six, and the other none.
    scene.produce(4..10).await;
    wait_for_commit(&scene.broker, "audited", 8).await;
    deliver(&scene.broker, "link-ahead", 10).await;
    scene.worker.kill9();
    restore(&mut scene.broker).await;
    scene.produce(104..112).await;
    scene.worker.start();
    scene.commits(12).await;
    for (name, certain) in [("link-ahead", 110..112), ("link-behind", 108..112)] {
        deliver(&scene.broker, name, 12).await;
        search.ask("POST", &format!("/{name}/_refresh"), "");
        let output = Command::new(binary())
            .args(["audit", "link", &scene.seaweed.target("audited")])
            .arg(format!("{}/{name}", search.url()))
            .args(["--endpoint", &scene.seaweed.endpoint()])
            .env("AWS_ACCESS_KEY_ID", ACCESS_KEY)
            .env("AWS_SECRET_ACCESS_KEY", SECRET_KEY)
            .output()
            .unwrap();
        search.ask("POST", &format!("/{name}/_refresh"), "");
        let mut linked = BTreeSet::new();
        for (_, _, document) in search.all(name) {
            let (n, evidence) = (&document["n"], &document["evidence"]);
            if let Some(url) = evidence["object"]
                .as_str()
                .filter(|_| evidence["ambiguous"] != true)
            {
                let object = scene.seaweed.read(&url[scene.seaweed.target("").len()..]);
                let object = String::from_utf8(object).unwrap();
                assert!(
                    object.contains(&json!({"n": n}).to_string()),
                    "{document}: {object}"
                );
                linked.extend(n.as_i64());
            }
        }
        assert_eq!(linked, BTreeSet::from_iter((0..4).chain(certain)));
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(
            output.status.success() && text.contains("ambiguous") && !text.contains("failed"),
            "{output:?}"
        );
    }
}
