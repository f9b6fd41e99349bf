//! RUNNING means working: no record blocks a task, and a failure that is not a record's shows its cause and loses nothing.

use ottla_tests::batch::{Batch, HEADER_BYTES, Record, seal};
use ottla_tests::broker::Broker;
use ottla_tests::client::{Connection, Topic};
use ottla_tests::within;
use serde_json::Value;

use super::opensearch::{OpenSearch, installed};
use super::receiver::Receiver;
use super::rest::{call, wait_for};
use super::search::{DEAD, NOON_MS, connector, start, topic, wait_until};
use super::sinks::records;
use super::worker::Worker;

fn hook(name: &str, topic: &str, receiver: &Receiver, more: &str) -> String {
    let url = receiver.url();
    format!("name={name}\nconnector.class=WebhookSink\ntopics={topic}\nhttp.url={url}\n{more}")
}

fn assert_failed(worker: &Worker, name: &str, cause: &str) {
    let status = wait_for(worker, name, "RUNNING", &["FAILED"]);
    let trace = status["tasks"][0]["trace"].as_str().expect("a trace");
    assert!(trace.contains(cause), "{name}: {trace}");
    let (_, lag) = call(
        worker,
        "GET",
        &format!("/connectors/{name}/lag"),
        &Value::Null,
    );
    assert_eq!(lag[0]["committed"], 0, "{name}");
}

/// A batch of one short record with a header that is named by the byte 0xFF.
fn with_invalid_header_name(record: Record) -> bytes::Bytes {
    let mut batch = Batch::plain(vec![record]).encode_mut();
    batch.truncate(batch.len() - 1);
    // Zigzag varints: one header, a name of one byte, a value of one byte.
    batch.extend_from_slice(&[2, 2, 0xff, 2, b'v']);
    batch[HEADER_BYTES] += 2 * 4;
    let length = batch.len() as i32 - 12;
    batch[8..12].copy_from_slice(&length.to_be_bytes());
    seal(&mut batch);
    batch.freeze()
}

#[tokio::test(flavor = "multi_thread")]
async fn no_header_name_or_timestamp_blocks_a_task() {
    within(180, "odd records", async {
        let broker = Broker::start_with(&[("log.retention.ms", "-1")]).await;
        let mut connection = Connection::open(broker.address)
            .await
            .expect("a connection");
        // The dead letter topic has the default limit of one hour.
        let odd = Topic {
            name: "odd",
            partitions: 1,
            configs: &[("message.timestamp.after.max.ms", "9223372036854775807")],
        };
        connection.create_topic(odd).await.expect("a topic");
        let mut batches = vec![with_invalid_header_name(Record::of("1", NOON_MS))];
        for time in [NOON_MS, i64::MAX, -1, 0] {
            for value in ["not json", "2"] {
                batches.push(Batch::plain(vec![Record::of(value, time)]).encode());
            }
        }
        for batch in batches {
            let response = connection.produce("odd", 0, batch).await;
            assert_eq!(response.expect("a response").error_code, 0);
        }
        let receivers = ["record", "sns"].map(|form| (form, Receiver::start(&[])));
        let files = receivers.each_ref().map(|(form, receiver)| {
            hook(
                form,
                "odd",
                receiver,
                &format!("ottla.body.format={form}\n{DEAD}"),
            )
        });
        let _worker = start(&broker, &files);
        receivers[1].1.wait_for(5).await;
        let taken = receivers[0].1.wait_for(5).await;
        let body: Value =
            serde_json::from_str(taken[0]["body"].as_str().expect("text")).expect("JSON");
        assert_eq!(body["headers"][0]["key"], "\u{fffd}");
        // The other letters keep their timestamps.
        let letters = records(broker.address, "dead", 8).await;
        assert_eq!(
            letters.iter().filter(|l| l.timestamp_ms == NOON_MS).count(),
            2
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_endpoint_that_refuses_everything_and_a_fenced_consumer_fail_the_task() {
    within(180, "failures", async {
        let broker = Broker::start_with(&[("log.retention.ms", "-1")]).await;
        topic(broker.address, "t", &[(Some("k"), Some("1"), NOON_MS); 120]).await;
        let cases = [
            (
                "down",
                "503,503,503",
                "max.retries (1) is reached: status 503",
            ),
            ("media-type", "415,415,415", "status 415"),
            ("all-bad", "400,400,400", "rejected 100 records alike"),
        ];
        let receivers = cases.map(|(_, script, _)| Receiver::start(&["--script", script]));
        let more = format!("max.retries=1\nretry.backoff.ms=1\n{DEAD}");
        let files = cases.iter().zip(&receivers);
        let mut files: Vec<_> = files
            .map(|((name, ..), to)| hook(name, "t", to, &more))
            .collect();
        let healthy = Receiver::start(&[]);
        files.push(hook(
            "twins",
            "t",
            &healthy,
            "tasks.max=2\nconsumer.override.group.instance.id=same\n",
        ));
        let mut worker = Worker::prepare(
            broker.address,
            &[("ottla.connect.restart.delay.ms", "0")],
            &files,
        );
        worker.start();
        for (name, _, cause) in cases {
            assert_failed(&worker, name, cause);
        }
        let mut connection = Connection::open(broker.address)
            .await
            .expect("a connection");
        assert_eq!(
            connection
                .list_offset("dead", 0, -1)
                .await
                .expect("an offset")
                .offset,
            0
        );
        wait_until("a twin is fenced", || {
            let (_, status) = call(&worker, "GET", "/connectors/twins/status", &Value::Null);
            let tasks = status["tasks"].as_array().expect("tasks");
            let fenced =
                |task: &Value| task["trace"].as_str().is_some_and(|t| t.contains("fenced"));
            tasks
                .iter()
                .any(|task| task["state"] == "FAILED" && fenced(task))
        })
        .await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn opensearch_refusing_everything_drops_nothing_and_values_arrive_as_sent() {
    installed();
    within(240, "refusals", async {
        let broker = Broker::start().await;
        let search = OpenSearch::start();
        let value =
            r#"{"@timestamp":"2026-01-01T00:00:00Z","amount":12345678901234567890.12,"none":null}"#;
        topic(broker.address, "t", &[(Some("k"), Some(value), NOON_MS)]).await;
        for index in ["/unwritable-1", "/unwritable-2"] {
            let made = search.ask("PUT", index, r#"{"aliases":{"unwritable":{}}}"#);
            assert_eq!(made.expect("an answer").0, 200);
        }
        let text = "value.converter=org.apache.kafka.connect.storage.StringConverter\n";
        let files = [
            (
                "unwritable",
                "behavior.on.malformed.documents=ignore\nerrors.tolerance=all\n".to_owned(),
            ),
            ("exact-json", String::new()),
            ("exact-text", text.to_owned()),
            ("exact-stream", format!("{text}data.stream.enabled=true\n")),
        ];
        let files = files.map(|(name, more)| {
            connector(
                name,
                "t",
                &search.url(),
                &format!("index.name={name}\n{more}"),
            )
        });
        let mut worker = Worker::prepare(
            broker.address,
            &[("ottla.connect.restart.delay.ms", "0")],
            &files,
        );
        worker.start();
        assert_failed(&worker, "unwritable", "no write index");
        for index in ["exact-json", "exact-text", "exact-stream"] {
            wait_until(index, || search.count(index) == 1).await;
            let path = format!("/{index}/_search");
            let (_, found) =
                super::seaweed::http(search.address, "GET", &path, b"").expect("an answer");
            let found = String::from_utf8_lossy(&found);
            assert!(found.contains(value), "{found}");
        }
    })
    .await;
}
