//! `ottla connector replay-dlq`: each dead letter goes through its connector again, once, whatever is killed meanwhile
//! and however often it is called.

use std::collections::BTreeMap;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use ottla_tests::broker::{Broker, binary};
use ottla_tests::random::Random;
use ottla_tests::within;

use super::opensearch::{OpenSearch, installed};
use super::receiver::Receiver;
use super::rest;
use super::scripted::outcome;
use super::search::{NOON_MS, connector, start, topic};
use super::seaweed::{ACCESS_KEY, SECRET_KEY, Seaweed};
use super::sinks::records;
use super::worker::Worker;

const LETTERS: usize = 300;
const DEAD: &str = "errors.tolerance=all\nerrors.deadletterqueue.topic.name=dead\n\
                    errors.deadletterqueue.topic.replication.factor=1\n\
                    errors.deadletterqueue.context.headers.enable=true\n";

pub fn command(worker: &Worker, name: &str, more: &[&str]) -> Command {
    let mut command = Command::new(binary());
    command
        .args(["connector", "replay-dlq", name, "--url"])
        .arg(format!("http://{}", worker.rest))
        .args(more)
        .stdin(Stdio::null());
    command
}

pub fn replay(worker: &Worker, name: &str, more: &[&str]) -> (bool, String) {
    // Until it listens.
    rest::call(worker, "GET", "/", &serde_json::Value::Null);
    let Output {
        status,
        stdout,
        stderr,
    } = command(worker, name, more).output().expect("ottla runs");
    let text = String::from_utf8_lossy(&stdout) + String::from_utf8_lossy(&stderr);
    (status.success(), text.into_owned())
}

/// How often each line is in an object that was made by a replay.
fn replayed(seaweed: &Seaweed) -> BTreeMap<String, usize> {
    let mut found = BTreeMap::new();
    for key in seaweed.list() {
        if key.contains("/replayed+texts+") {
            let body = String::from_utf8(seaweed.read(&key)).expect("text");
            for line in body.lines() {
                *found.entry(line.to_owned()).or_insert(0) += 1;
            }
        }
    }
    found
}

#[tokio::test(flavor = "multi_thread")]
async fn every_letter_is_sent_once_through_kills_and_second_calls() {
    let kills = std::env::var("OTTLA_CONNECT_KILLS").map_or(5, |k| k.parse().expect("a number"));
    within(240 + kills * 30, "replay", async {
        let mut random = Random::new(Random::seed());
        // Dead letters have the time of their records, which are old.
        let broker = Broker::start_with(&[("log.retention.ms", "-1")]).await;
        let seaweed = Seaweed::start();
        let values: Vec<_> = (0..LETTERS).map(|n| format!("text {n}")).collect();
        let all = values.iter().map(|v| (Some("k"), Some(v.as_str()), NOON_MS));
        topic(broker.address, "texts", &all.collect::<Vec<_>>()).await;
        let bucket = &seaweed.bucket;
        let file = format!(
            "name=archive\nconnector.class=S3Sink\ntopics=texts\ns3.bucket.name={bucket}\ns3.region=us-east-1\n\
             store.url={}\naws.access.key.id={ACCESS_KEY}\naws.secret.access.key={SECRET_KEY}\n\
             format.class=JsonFormat\nflush.size=7\n{DEAD}",
            seaweed.endpoint()
        );
        // None of it is JSON.
        let mut worker = Worker::prepare(broker.address, &[], std::slice::from_ref(&file));
        worker.start();
        records(broker.address, "dead", LETTERS).await;
        assert_eq!(worker.stop(), 0, "{}", worker.log());

        // With another converter all of it can be written.
        let repaired = format!("{file}value.converter=org.apache.kafka.connect.storage.StringConverter\n");
        let mut worker = Worker::prepare(broker.address, &[], &[repaired]);
        worker.start();
        let few = ["--to", "20", "--where", "stage=VALUE_CONVERTER", "--where", "exception.message~serialization error"];
        let (done, text) = replay(&worker, "archive", &few);
        assert!(done && text.contains("20 dead letters selected, 0 left"), "{text}");
        assert_eq!(replayed(&seaweed).len(), 20);
        for _ in 0..kills {
            rest::call(&worker, "GET", "/", &serde_json::Value::Null);
            let mut running = command(&worker, "archive", &[]).stdout(Stdio::null()).spawn().expect("ottla runs");
            tokio::time::sleep(Duration::from_millis(random.below(2500))).await;
            worker.kill9();
            running.wait().expect("our own child can be waited for");
            worker.start();
        }
        let (done, text) = replay(&worker, "archive", &[]);
        assert!(done, "{text}\n{}", worker.log());
        let once: BTreeMap<_, _> = values.iter().map(|v| (format!("\"{v}\""), 1)).collect();
        assert_eq!(replayed(&seaweed), once);
        let objects = seaweed.list();
        let (done, text) = replay(&worker, "archive", &[]);
        assert!(done && text.contains("0 dead letters selected, 0 left"), "{text}");
        assert_eq!(seaweed.list(), objects);
        assert_eq!(worker.stop(), 0, "{}", worker.log());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_letter_keeps_its_id_and_may_fail_again() {
    within(240, "replayed ids", async {
        // Dead letters have the time of their records, which are old.
        let broker = Broker::start_with(&[("log.retention.ms", "-1")]).await;
        let receiver = Receiver::start(&["--refuse", "bad"]);
        let values = [r#"{"n":"bad"}"#, r#"{"n":"good"}"#].map(|v| (Some("k"), Some(v), NOON_MS));
        topic(broker.address, "events", &values).await;
        let file = |url: &str| {
            format!(
                "name=a hook\nconnector.class=WebhookSink\ntopics=events\nhttp.url={url}\n{DEAD}"
            )
        };
        let mut worker = Worker::prepare(broker.address, &[], &[file(&receiver.url())]);
        worker.start();
        records(broker.address, "dead", 1).await;
        let refused = receiver.requests()[0]["id"].clone();

        // It is refused once more: that is another letter.
        let (done, text) = replay(&worker, "a hook", &[]);
        assert!(
            !done && text.contains("1 dead letters selected, 0 left, 1 failed again"),
            "{text}"
        );
        records(broker.address, "dead", 2).await;
        assert_eq!(worker.stop(), 0, "{}", worker.log());

        let kinder = Receiver::start(&[]);
        let mut worker = Worker::prepare(broker.address, &[], &[file(&kinder.url())]);
        worker.start();
        let (done, text) = replay(&worker, "a hook", &["--where", "stage=TASK_PUT"]);
        assert!(
            done && text.contains("1 dead letters selected, 0 left, 0 failed again"),
            "{text}"
        );
        let taken = kinder.taken();
        assert_eq!((taken.len(), &taken[0]["id"]), (1, &refused));
        let (done, text) = replay(&worker, "a hook", &[]);
        assert!(done && text.contains("0 dead letters selected"), "{text}");
        let (done, text) = replay(&worker, "nobody", &[]);
        assert!(
            !done && text.contains("Connector nobody not found"),
            "{text}"
        );
        let (done, text) = replay(&worker, "a hook", &["--from", "yesterday"]);
        assert!(
            !done && text.contains("neither an offset nor a time"),
            "{text}"
        );
        assert_eq!(worker.stop(), 0, "{}", worker.log());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn opensearch_keeps_later_upserts_and_forgotten_deletes_full_only() {
    installed();
    within(240, "replayed documents", async {
        let broker = Broker::start_with(&[("log.retention.ms", "-1")]).await;
        let search = OpenSearch::start();
        let old = Some(r#"{"n":1,"extra":1}"#);
        let values = [("a", old), ("b", old), ("c", old), ("a", Some(r#"{"n":2}"#)), ("b", None)];
        let mut files = Vec::new();
        let names = ["replayed-insert", "replayed-upsert"];
        for name in names {
            topic(broker.address, name, &values.map(|(key, value)| (Some(key), value, NOON_MS))).await;
            let strict = r#"{"settings":{"gc_deletes":"0s"},"mappings":{"dynamic":"strict","properties":{"n":{"type":"long"}}}}"#;
            assert_eq!(search.ask("PUT", &format!("/{name}"), strict).unwrap().0, 200);
            let method = name.trim_start_matches("replayed-");
            let more = format!(
                "index.write.method={method}\nbehavior.on.null.values=delete\nbehavior.on.malformed.documents=report\n{DEAD}"
            );
            files.push(connector(name, name, &search.url(), &more));
        }
        let worker = start(&broker, &files);
        for name in names {
            assert_eq!(outcome(&worker, name, 5).await, Ok(()));
            assert_eq!(search.ask("PUT", &format!("/{name}/_mapping"), r#"{"dynamic":true}"#).unwrap().0, 200);
            let (done, text) = replay(&worker, name, &[]);
            assert!(done && text.contains("2 dead letters were skipped"), "{text}");
            assert_eq!(search.count(name), 2);
            let found = search.all(name).into_iter();
            let found = found.map(|(id, _, source)| format!("{id}={}", source["n"]));
            assert_eq!(Vec::from_iter(found), ["a=2", "c=1"]);
        }
    })
    .await;
}
