//! The webhook sink against a scripted Splunk HTTP Event Collector.

use std::sync::{Arc, Mutex};

use ottla_tests::broker::Broker;
use ottla_tests::within;
use serde_json::{Value, json};

use super::rest;
use super::scripted::{Request, outcome, serve};
use super::search::{NOON_MS, topic};
use super::sinks::records;
use super::worker::Worker;

const TOKEN: &str = "11111111-2222-3333-4444-555555555555";

#[derive(Default)]
struct Collector {
    indexed: Vec<Value>,
    busy_responses: usize,
    wrong_tokens: usize,
}

impl Collector {
    /// Busy twice. Indexes the events before the first one that it rejects, which has `bad` set.
    fn respond(&mut self, request: &Request) -> (u16, Value) {
        if request.path != "/services/collector/event" {
            return (200, json!("a login page"));
        }
        if request.headers["authorization"] != format!("Splunk {TOKEN}") {
            self.wrong_tokens += 1;
            return (403, json!({"text": "Invalid token", "code": 4}));
        }
        if self.busy_responses < 2 {
            self.busy_responses += 1;
            return (503, json!({"text": "Server is busy", "code": 9}));
        }
        let events = serde_json::Deserializer::from_str(&request.body).into_iter::<Value>();
        for (i, event) in events.map(|event| event.expect("JSON")).enumerate() {
            let (text, code) = match (event["index"] == "closed", event["event"]["bad"] == true) {
                (true, _) => ("Incorrect index", 7),
                (_, true) => ("Invalid data format", 6),
                _ => {
                    self.indexed.push(event);
                    continue;
                }
            };
            return (
                400,
                json!({"text": text, "code": code, "invalid-event-number": i}),
            );
        }
        (200, json!({"text": "Success", "code": 0}))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_valid_event_is_indexed_once_and_failures_name_their_cause() {
    within(180, "Splunk", async {
        // Dead letters have the time of their records, which are old.
        let broker = Broker::start_with(&[("log.retention.ms", "-1")]).await;
        let value = |n: usize| {
            json!({"n": n, "bad": ([0, 4, 5, 9].contains(&n)), "at": "2026-01-01 10:00:00.023",
                   "geo": {"country": "DE"}, "tags": ["a", 1]})
        };
        let values: Vec<_> = (0..10).map(|n| value(n).to_string()).collect();
        let all = values.iter().map(|v| (None, Some(v.as_str()), NOON_MS + 5));
        topic(broker.address, "alerts", &all.collect::<Vec<_>>()).await;
        let collector = Arc::new(Mutex::new(Collector::default()));
        let shared = collector.clone();
        let address = serve(move |request| {
            let (status, body) = shared.lock().expect("no panic").respond(&request);
            Some((status, body.to_string()))
        });
        let sink = |name: &str, more: &str| {
            format!(
                "name={name}\nconnector.class=WebhookSink\ntopics=alerts\nhttp.url=http://{address}\n\
                 ottla.body.format=splunk\nottla.splunk.token={TOKEN}\nbatching.enabled=true\nretry.backoff.ms=5\n\
                 errors.tolerance=all\n{more}"
            )
        };
        let full = "ottla.splunk.index=fraud\nottla.splunk.host=worker\nottla.splunk.source=kafka:${topic}\n\
                    ottla.splunk.sourcetype=_json\nottla.splunk.time.field=at\n\
                    ottla.splunk.fields=n,geo,geo.country,tags,absent\nerrors.deadletterqueue.topic.name=dead\n\
                    errors.deadletterqueue.topic.replication.factor=1\n";
        let connectors = [
            sink("full", full),
            sink("lines", "value.converter=org.apache.kafka.connect.storage.StringConverter\nbatching.enabled=false\n"),
            sink("token", "ottla.splunk.token=another-token\n"),
            sink("index", "ottla.splunk.index=closed\n"),
            sink("page", &format!("http.url=http://{address}/login\n")),
        ];
        let mut worker = Worker::prepare(broker.address, &[("ottla.connect.restart.delay.ms", "0")], &connectors);
        worker.start();
        let trace = outcome(&worker, "token", 10).await.expect_err("a wrong token");
        assert!(trace.contains("check ottla.splunk.token") && !trace.contains("another-token"), "{trace}");
        assert_eq!(collector.lock().expect("no panic").wrong_tokens, 1);
        for (name, expected) in [("index", "ottla.splunk.index"), ("page", "not the response of Splunk")] {
            let trace = outcome(&worker, name, 10).await.expect_err(name);
            assert!(trace.contains(expected), "{trace}");
        }
        for name in ["full", "lines"] {
            assert_eq!(outcome(&worker, name, 10).await, Ok(()));
        }

        let indexed = collector.lock().expect("no panic").indexed.clone();
        let (full, lines): (Vec<_>, Vec<_>) = indexed.into_iter().partition(|e| e["index"] == "fraud");
        let expected = [1, 2, 3, 6, 7, 8].map(|n| {
            let fields = json!({"n": n.to_string(), "geo": "{\"country\":\"DE\"}", "geo.country": "DE", "tags": ["a", "1"]});
            json!({"event": value(n), "time": 1_767_261_600.023, "host": "worker", "source": "kafka:alerts",
                   "sourcetype": "_json", "index": "fraud", "fields": fields})
        });
        assert_eq!(full, expected);
        let expected = values.iter().map(|line| json!({"event": line, "time": 1_772_366_400.005}));
        assert_eq!(lines, Vec::from_iter(expected));
        let dead = records(broker.address, "dead", 4).await;
        let dead: Vec<_> = dead.iter().map(|r| r.value.as_deref().expect("a value")).collect();
        assert_eq!(dead, [0, 4, 5, 9].map(|n| values[n].as_bytes()));

        for (key, value, expected) in [
            ("ottla.splunk.token", "", "needs ottla.splunk.token"),
            ("ottla.body.format", "value", "needs ottla.body.format=splunk"),
            ("batch.prefix", "[", "batch.prefix cannot be set"),
        ] {
            let mut config = json!({
                "connector.class": "WebhookSink", "topics": "alerts", "http.url": format!("http://{address}"),
                "ottla.body.format": "splunk", "ottla.splunk.token": TOKEN});
            config[key] = json!(value);
            let (status, answer) = rest::call(&worker, "PUT", "/connectors/refused/config", &config);
            assert!(status == 400 && answer.to_string().contains(expected), "{key}: {answer}");
        }
        let (_, config) = rest::call(&worker, "GET", "/connectors/full/config", &Value::Null);
        assert_eq!(config["ottla.splunk.index"], "fraud");
        assert_eq!(worker.stop(), 0, "{}", worker.log());
        assert!(!worker.log().contains(TOKEN), "the token is in the log");
    })
    .await;
}
