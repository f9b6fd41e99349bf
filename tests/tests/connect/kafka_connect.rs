//! Kafka Connect itself beside a worker: the same requests get the same statuses, and answers with the same fields.

use std::fs::File;
use std::net::SocketAddr;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use ottla_tests::broker::{Broker, free_address};
use ottla_tests::installed;
use ottla_tests::{last_lines, within};
use serde_json::{Value, json};

use super::search::{NOON_MS, topic};
use super::seaweed::{ACCESS_KEY, SECRET_KEY, Seaweed, http};
use super::secure::java;
use super::worker::Worker;

const START_WAIT: Duration = Duration::from_secs(240);
const WAIT: Duration = Duration::from_secs(60);

/// `connect-standalone` of Apache Kafka.
struct KafkaConnect {
    folder: tempfile::TempDir,
    rest: SocketAddr,
    child: Child,
}

impl KafkaConnect {
    fn start(broker: SocketAddr) -> KafkaConnect {
        let folder = tempfile::tempdir().expect("a folder");
        let rest = free_address();
        let at = |name: &str| folder.path().join(name);
        let converter = "org.apache.kafka.connect.storage.StringConverter";
        let properties = format!(
            "bootstrap.servers={broker}\nkey.converter={converter}\nvalue.converter={converter}\n\
             listeners=http://{rest}\noffset.storage.file.filename={}\noffset.flush.interval.ms=500\n\
             plugin.discovery=service_load\n",
            at("offsets").display(),
        );
        std::fs::write(at("worker.properties"), properties).expect("a file");
        let log = File::create(at("log")).expect("a log");
        let child = java("org.apache.kafka.connect.cli.ConnectStandalone")
            .env("CLASSPATH", installed("mirror-maker").join("*"))
            .arg(at("worker.properties"))
            .stdout(log.try_clone().expect("a log"))
            .stderr(log)
            .stdin(Stdio::null())
            .spawn();
        let connect = KafkaConnect {
            child: child.expect("java starts"),
            folder,
            rest,
        };
        let began = Instant::now();
        while http(rest, "GET", "/connectors", b"").is_none_or(|(status, _)| status != 200) {
            assert!(began.elapsed() < START_WAIT, "Kafka Connect does not start");
            std::thread::sleep(Duration::from_millis(100));
        }
        connect
    }
}

impl Drop for KafkaConnect {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            let log = std::fs::read_to_string(self.folder.path().join("log"));
            eprintln!(
                "--- Kafka Connect\n{}",
                last_lines(&log.unwrap_or_default(), 30)
            );
        }
    }
}

/// A worker's address, and its connector.
struct Side {
    rest: SocketAddr,
    config: Value,
}

impl Side {
    fn ask(&self, method: &str, path: &str, body: &Value) -> (u16, Value) {
        let class = self.config["connector.class"].as_str().expect("a class");
        let path = path.replace("CLASS", class);
        let text = match body {
            Value::Null => String::new(),
            body => body.to_string(),
        };
        let answer = http(self.rest, method, &path, text.as_bytes());
        let (status, answer) = answer.unwrap_or_else(|| panic!("{method} {path} has no answer"));
        let answer = match answer.as_slice() {
            [] => Value::Null,
            text => serde_json::from_slice(text)
                .unwrap_or_else(|_| String::from_utf8_lossy(text).into()),
        };
        (status, answer)
    }

    fn wait_for(&self, state: &str) {
        let began = Instant::now();
        loop {
            let (_, status) = self.ask("GET", "/connectors/c/status", &Value::Null);
            let tasks = status["tasks"].as_array().cloned().unwrap_or_default();
            let is_there = match state {
                "STOPPED" => tasks.is_empty(),
                _ => !tasks.is_empty() && tasks.iter().all(|task| task["state"] == state),
            };
            if status["connector"]["state"] == state && is_there {
                return;
            }
            assert!(began.elapsed() < WAIT, "{state}: {status}");
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

/// Fields that may be null in one answer, and not in the other: keys of connectors differ, and when levels were changed.
const MAY_BE_NULL: [&str; 6] = [
    ".default_value",
    ".definition",
    ".group",
    ".last_modified",
    ".value.value",
    ".version",
];

/// Where two answers differ in their fields.
fn difference(theirs: &Value, ours: &Value, place: &str) -> Option<String> {
    let may_be_null = || MAY_BE_NULL.iter().any(|field| place.ends_with(field));
    match (theirs, ours) {
        (Value::Null, Value::Null) => None,
        (Value::Null, _) | (_, Value::Null) if may_be_null() => None,
        // Keys of connectors, which are not the same ones.
        (Value::Object(_), Value::Object(ours)) if place.ends_with("config") => {
            let text = ours.values().all(Value::is_string);
            (!text).then(|| format!("{place}: not all of {ours:?} is text"))
        }
        (Value::Object(theirs), Value::Object(ours)) => {
            let names = |map: &serde_json::Map<String, Value>| {
                let mut names: Vec<_> = map.keys().cloned().collect();
                names.sort();
                names
            };
            if names(theirs) != names(ours) {
                return Some(format!(
                    "{place}: {:?}, and not {:?}",
                    names(ours),
                    names(theirs)
                ));
            }
            let mut fields = theirs.iter();
            fields.find_map(|(name, value)| {
                difference(value, &ours[name], &format!("{place}.{name}"))
            })
        }
        (Value::Array(theirs), Value::Array(ours)) => {
            let first = theirs.first()?;
            // Errors and suggestions of keys, which are not the same ones.
            if ours.is_empty() && !place.contains("configs[]") {
                return Some(format!("{place} is empty"));
            }
            let mut ours = ours.iter();
            ours.find_map(|item| difference(first, item, &format!("{place}[]")))
        }
        _ if std::mem::discriminant(theirs) == std::mem::discriminant(ours) => None,
        _ => Some(format!("{place}: {ours}, and not {theirs}")),
    }
}

#[test]
fn what_is_missing_is_a_difference() {
    let theirs = json!({"name": "c", "tasks": [{"id": 0}]});
    for ours in [
        Value::Null,
        json!("<html>"),
        json!({"name": "c"}),
        json!({"name": null, "tasks": [{"id": 0}]}),
        json!({"name": "c", "tasks": []}),
        json!({"name": "c", "tasks": [{"id": "0"}]}),
    ] {
        assert!(difference(&theirs, &ours, "answer").is_some(), "{ours}");
    }
    assert_eq!(difference(&theirs, &theirs, "answer"), None);
    assert!(difference(&Value::Null, &theirs, "answer").is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_same_requests_get_the_same_answers_full_only() {
    installed("mirror-maker");
    within(600, "both workers", async {
        let broker = Broker::start().await;
        let record = (None, Some("{}"), NOON_MS);
        topic(broker.address, "t", &[record; 3]).await;
        let seaweed = Seaweed::start();
        let theirs = KafkaConnect::start(broker.address);
        let mut worker = Worker::prepare(broker.address, &[], &[]);
        worker.start();
        let began = Instant::now();
        while http(worker.rest, "GET", "/", b"").is_none() {
            assert!(began.elapsed() < WAIT, "{}", worker.log());
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let sides = [
            Side {
                rest: theirs.rest,
                config: json!({
                    "connector.class": "org.apache.kafka.connect.file.FileStreamSinkConnector", "topics": "t",
                    "tasks.max": "1", "file": theirs.folder.path().join("sink")}),
            },
            Side {
                rest: worker.rest,
                config: json!({
                    "connector.class": "io.confluent.connect.s3.S3SinkConnector", "topics": "t", "tasks.max": "1",
                    "s3.bucket.name": seaweed.bucket, "store.url": seaweed.endpoint(), "flush.size": "1",
                    "format.class": "io.confluent.connect.s3.format.json.JsonFormat",
                    "aws.access.key.id": ACCESS_KEY, "aws.secret.access.key": SECRET_KEY}),
            },
        ];
        let both = |method: &str, path: &str, body: &dyn Fn(&Value) -> Value| {
            let [theirs, ours] = sides.each_ref().map(|side| side.ask(method, path, &body(&side.config)));
            println!("{method} {path}: {}", theirs.0);
            assert_eq!(ours.0, theirs.0, "{method} {path}: {} and {}", ours.1, theirs.1);
            let place = match (method, path.rsplit('/').next(), theirs.0) {
                ("GET", Some("config"), 200) => "config",
                _ => "answer",
            };
            let difference = difference(&theirs.1, &ours.1, place);
            assert_eq!(difference, None, "{method} {path}");
        };
        let wait_for = |state: &str| sides.iter().for_each(|side| side.wait_for(state));
        let nothing = |_: &Value| Value::Null;
        let whole = |config: &Value| config.clone();
        let named = |config: &Value| json!({"name": "c", "config": config});

        both("GET", "/", &nothing);
        both("GET", "/connectors", &nothing);
        both("POST", "/connectors", &named);
        wait_for("RUNNING");
        both("POST", "/connectors", &named);
        both("POST", "/connectors", &|_| json!({"name": "d", "config": {"topics": "t"}}));
        for path in ["", "?expand=status&expand=info", "/c", "/c/config", "/c/status", "/c/tasks", "/c/tasks/0/status",
            "/c/tasks/9/status", "/d", "/d/config", "/d/status", "/d/tasks", "/d/offsets"]
        {
            both("GET", &format!("/connectors{path}"), &nothing);
        }
        both("PUT", "/connectors/c/config", &whole);
        wait_for("RUNNING");
        both("PATCH", "/connectors/c/config", &|_| json!({"tasks.max": "2"}));
        wait_for("RUNNING");
        for path in ["restart", "restart?includeTasks=true&onlyFailed=true", "tasks/0/restart"] {
            both("POST", &format!("/connectors/c/{path}"), &nothing);
            wait_for("RUNNING");
        }
        both("PUT", "/connectors/c/pause", &nothing);
        wait_for("PAUSED");
        both("PUT", "/connectors/c/resume", &nothing);
        wait_for("RUNNING");
        let offsets = |_: &Value| {
            let partition = json!({"kafka_topic": "t", "kafka_partition": 0});
            json!({"offsets": [{"partition": partition, "offset": {"kafka_offset": 1}}]})
        };
        both("PATCH", "/connectors/c/offsets", &offsets);
        both("DELETE", "/connectors/c/offsets", &nothing);
        both("PUT", "/connectors/c/stop", &nothing);
        wait_for("STOPPED");
        both("PATCH", "/connectors/c/offsets", &offsets);
        both("GET", "/connectors/c/offsets", &nothing);
        both("DELETE", "/connectors/c/offsets", &nothing);
        both("GET", "/connectors/c/topics", &nothing);
        both("PUT", "/connectors/c/topics/reset", &nothing);
        for path in ["", "?connectorsOnly=false", "/CLASS/config", "/Unknown/config", "/JsonConverter/config",
            "/org.apache.kafka.connect.transforms.Cast$Value/config", "/HasHeaderKey/config"]
        {
            both("GET", &format!("/connector-plugins{path}"), &nothing);
        }
        both("PUT", "/connector-plugins/CLASS/config/validate", &whole);
        both("GET", "/nothing", &nothing);
        both("GET", "/admin/loggers/root", &nothing);
        both("PUT", "/admin/loggers/root", &|_| json!({"level": "warn"}));
        both("PUT", "/admin/loggers/root", &|_| json!({"level": "loud"}));
        both("DELETE", "/connectors/c", &nothing);
        both("DELETE", "/connectors/c", &nothing);
        assert_eq!(worker.stop(), 0, "{}", worker.log());
    })
    .await;
}
