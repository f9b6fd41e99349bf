//! Bad records of every kind, with each setting for errors: what becomes of them is docs/reference/bad-records.md.
//!
//! `OTTLA_WRITE_DOCS=1` writes the page anew.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ottla_tests::broker::Broker;
use ottla_tests::within;
use serde_json::Value;

use super::lambda::{self, Lambda};
use super::opensearch::{OpenSearch, installed};
use super::postgres::{PASSWORD, Postgres, USER};
use super::receiver::Receiver;
use super::rest::call;
use super::search::{NOON_MS, topic};
use super::seaweed::{ACCESS_KEY, SECRET_KEY, Seaweed};
use super::sinks::records;
use super::sns::{Reply, Seen, scripted_sns};
use super::worker::Worker;

const WAIT: Duration = Duration::from_secs(300);
/// More than OpenSearch and the endpoint take here.
const LARGE_BYTES: usize = 200_000;

/// Topics, each with a good record, the bad one of the same key, and a good one.
const KINDS: [(&str, &str); 6] = [
    ("not-json", "not JSON"),
    ("schema", "a schema of an unknown type"),
    ("null-key", "no key"),
    ("null-value", "no value"),
    ("conflict", "text where the field has numbers"),
    (
        "large",
        "200 KB, where every destination but S3 accepts only 100 KB",
    ),
];

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Sink {
    S3,
    OpenSearch,
    Webhook,
    Sns,
    Lambda,
    Database,
}

const VALUE_ONLY: &str = "ottla.body.format=value";

/// A sink's own setting, and the kinds for which it matters; all without one.
const SETTINGS: [(Sink, &str, &[&str]); 14] = [
    (Sink::S3, "", &[]),
    (Sink::S3, "behavior.on.null.values=ignore", &["null-value"]),
    (Sink::OpenSearch, "", &[]),
    (
        Sink::OpenSearch,
        "behavior.on.null.values=delete",
        &["null-value"],
    ),
    (
        Sink::OpenSearch,
        "behavior.on.null.values=fail",
        &["null-value"],
    ),
    (
        Sink::OpenSearch,
        "behavior.on.malformed.documents=ignore",
        &["conflict", "large"],
    ),
    (Sink::OpenSearch, "drop.invalid.message=true", &["null-key"]),
    (Sink::Webhook, "", &[]),
    (Sink::Webhook, VALUE_ONLY, &["null-value"]),
    (Sink::Sns, "", &[]),
    (Sink::Lambda, "", &[]),
    (Sink::Database, "", &[]),
    (Sink::Database, "delete.enabled=true", &["null-value"]),
    (Sink::Database, "handle.tombstone=true", &["null-value"]),
];

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Tolerance {
    None,
    All,
    DeadLetters,
}

const TOLERANCES: [Tolerance; 3] = [Tolerance::None, Tolerance::All, Tolerance::DeadLetters];

struct Servers {
    broker: Broker,
    seaweed: Seaweed,
    search: OpenSearch,
    receiver: Receiver,
    postgres: Postgres,
    sns: (SocketAddr, Arc<Mutex<Seen>>),
    lambda: Lambda,
}

/// A connector of the test.
struct Case {
    name: String,
    setting: usize,
    tolerance: Tolerance,
    kinds: Vec<&'static str>,
}

/// The bad record's key and value.
fn bad(kind: &str) -> (Option<&'static str>, Option<String>) {
    let value = |payload: &str| Some(format!(r#"{{"schema":null,"payload":{payload}}}"#));
    match kind {
        "not-json" => (Some("x"), Some("not json".into())),
        "schema" => (
            Some("x"),
            Some(r#"{"schema":{"type":"mystery"},"payload":1}"#.into()),
        ),
        "null-key" => (None, value(r#"{"n":2}"#)),
        "null-value" => (Some("x"), None),
        "conflict" => (Some("x"), value(r#"{"n":"two"}"#)),
        _ => (
            Some("x"),
            value(&format!(
                r#"{{"n":2,"text":"{}"}}"#,
                "x".repeat(LARGE_BYTES)
            )),
        ),
    }
}

impl Servers {
    async fn start() -> Servers {
        let servers = Servers {
            // Dead letters have the time of their records, which are old.
            broker: Broker::start_with(&[("log.retention.ms", "-1")]).await,
            seaweed: Seaweed::start(),
            search: OpenSearch::start_private(&["http.max_content_length=100kb"]),
            receiver: Receiver::start(&["--largest", "100000"]),
            postgres: Postgres::start(),
            sns: scripted_sns(|_, _, _| Reply::Accept),
            lambda: Lambda::start(|invocation| match invocation.request.body.len() {
                ..=100_000 => lambda::Reply::Succeed,
                _ => lambda::Reply::Reject(413, "RequestTooLargeException"),
            }),
        };
        for (kind, _) in KINDS {
            let (key, value) = bad(kind);
            let good = r#"{"schema":null,"payload":{"n":1}}"#;
            let all = [
                (Some("x"), Some(good), NOON_MS),
                (key, value.as_deref(), NOON_MS),
                (Some("last"), Some(good), NOON_MS),
            ];
            topic(servers.broker.address, kind, &all).await;
        }
        servers
    }

    fn file(&self, case: &Case) -> String {
        let (sink, setting, _) = SETTINGS[case.setting];
        let (name, bucket) = (&case.name, &self.seaweed.bucket);
        let own = match sink {
            Sink::S3 => format!(
                "connector.class=S3Sink\ns3.bucket.name={bucket}\ns3.region=us-east-1\nstore.url={}\n\
                 aws.access.key.id={ACCESS_KEY}\naws.secret.access.key={SECRET_KEY}\nformat.class=JsonFormat\n\
                 flush.size=1\ntopics.dir={name}\n",
                self.seaweed.endpoint()
            ),
            Sink::OpenSearch => format!(
                "connector.class=io.aiven.kafka.connect.opensearch.OpensearchSinkConnector\nconnection.url={}\n\
                 schema.ignore=true\nindex.name={name}-${{topic}}\n",
                self.search.url()
            ),
            Sink::Webhook => {
                let url = self.receiver.url().replace("/hook", &format!("/{name}"));
                let body = match setting {
                    VALUE_ONLY => "",
                    _ => "ottla.body.format=record\n",
                };
                format!("connector.class=WebhookSink\nhttp.url={url}\n{body}")
            }
            Sink::Sns => format!(
                "connector.class=SnsSink\nsns.topic.arn=arn:aws:sns:us-east-1:123456789012:{name}\n\
                 sns.endpoint=http://{}\nsns.message.max.bytes=100000\naws.access.key.id=dummy-id\n\
                 aws.secret.access.key=dummy-secret\n",
                self.sns.0
            ),
            Sink::Lambda => self.lambda.keys(name),
            Sink::Database => {
                let columns = "(id text PRIMARY KEY, n int, text varchar(100000))";
                let create = |kind| format!("CREATE TABLE \"{name}-{kind}\" {columns};");
                self.postgres
                    .sql(&String::from_iter(case.kinds.iter().map(create)));
                format!(
                    "connector.class=JdbcSink\nconnection.url={}\nconnection.user={USER}\n\
                     connection.password={PASSWORD}\ntable.name.format={name}-${{topic}}\ninsert.mode=upsert\n\
                     pk.mode=record_key\npk.fields=id\n",
                    self.postgres.jdbc_url()
                )
            }
        };
        let errors = match case.tolerance {
            Tolerance::None => "errors.tolerance=none\n".to_owned(),
            Tolerance::All => "errors.tolerance=all\n".to_owned(),
            Tolerance::DeadLetters => format!(
                "errors.tolerance=all\nerrors.deadletterqueue.topic.name=dead-{name}\n\
                 errors.deadletterqueue.topic.replication.factor=1\n"
            ),
        };
        let topics = case.kinds.join(",");
        format!(
            "name={name}\ntopics={topics}\nvalue.converter=org.apache.kafka.connect.json.JsonConverter\n\
             value.converter.schemas.enable=true\n{own}{setting}\n{errors}"
        )
    }

    /// What became of the bad record.
    async fn outcome(&self, case: &Case, kind: &str) -> &'static str {
        let name = &case.name;
        let (sink, ..) = SETTINGS[case.setting];
        let written = match sink {
            Sink::S3 => {
                let key = format!("{name}/{kind}/partition=0/{kind}+0+0000000001.json");
                self.seaweed.list().contains(&key)
            }
            Sink::OpenSearch => {
                let index = format!("{name}-{kind}");
                self.search.count(&index);
                let all = self.search.all(&index);
                match all.iter().find(|(id, ..)| id == "x") {
                    None => return "deletes the document",
                    Some((_, version, _)) => *version == 1,
                }
            }
            Sink::Webhook => self.receiver.taken().iter().any(|request| {
                let path = request["path"].as_str().expect("text");
                let body = request["body"].as_str().expect("text");
                let place = format!(r#""topic":"{kind}","partition":0,"offset":1,"#);
                path.starts_with(&format!("/{name}?")) && body.contains(&place)
            }),
            Sink::Sns => {
                let (seen, value) = (self.sns.1.lock().expect("no panic"), bad(kind).1);
                let mut all = seen.accepted.get(name).into_iter().flatten();
                all.any(|entry| {
                    value
                        .as_ref()
                        .is_some_and(|v| v.contains(&entry["Message"]))
                })
            }
            Sink::Lambda => self.lambda.invocations().iter().any(|invocation| {
                invocation.has_succeeded
                    && invocation.request.path.contains(&format!("/{name}/"))
                    && invocation.offsets(&format!("{kind}-0")).contains(&1)
            }),
            Sink::Database => {
                let rows = format!("SELECT id, n FROM \"{name}-{kind}\" WHERE id <> 'last'");
                match self.postgres.sql(&rows).as_str() {
                    "" => return "deletes the row",
                    rows => rows != "x|1",
                }
            }
        };
        if written {
            return "written";
        }
        if case.tolerance == Tolerance::DeadLetters {
            let letters = records(self.broker.address, &format!("dead-{name}"), 0).await;
            let (key, value) = bad(kind);
            let is_it = |key: Option<&str>, value: Option<&str>| {
                letters.iter().any(|l| {
                    (l.key.as_deref(), l.value.as_deref())
                        == (key.map(str::as_bytes), value.map(str::as_bytes))
                })
            };
            if is_it(key, value.as_deref()) {
                return "dead letter";
            }
        }
        "skipped"
    }
}

fn cases() -> Vec<Case> {
    let mut cases = Vec::new();
    for (setting, (_, _, kinds)) in SETTINGS.iter().enumerate() {
        let all: Vec<_> = KINDS.iter().map(|(kind, _)| *kind).collect();
        let kinds = if kinds.is_empty() {
            all
        } else {
            kinds.to_vec()
        };
        let mut add = |tolerance, kinds| {
            let name = format!("c{}", cases.len());
            cases.push(Case {
                name,
                setting,
                tolerance,
                kinds,
            });
        };
        // Without tolerance, the first bad record is the last.
        kinds
            .iter()
            .for_each(|kind| add(Tolerance::None, vec![*kind]));
        add(Tolerance::All, kinds.clone());
        add(Tolerance::DeadLetters, kinds);
    }
    cases
}

/// Whether the task has failed; waits until it has, or is through.
async fn ended(worker: &Worker, case: &Case) -> bool {
    let began = Instant::now();
    loop {
        let path = |what: &str| format!("/connectors/{}/{what}", case.name);
        let status = call(worker, "GET", &path("status"), &Value::Null).1;
        if status["tasks"][0]["state"] == "FAILED" {
            return true;
        }
        let lag = call(worker, "GET", &path("lag"), &Value::Null).1;
        let rows = lag.as_array().map_or(&[][..], Vec::as_slice);
        let through = rows.iter().filter(|row| row["committed"] == 3).count();
        if through == case.kinds.len() {
            return false;
        }
        assert!(began.elapsed() < WAIT, "{}: {status} {lag}", case.name);
        tokio::time::sleep(Duration::from_millis(250)).await;
    }
}

fn page(outcomes: &BTreeMap<(usize, &str, Tolerance), &str>) -> String {
    let mut text = "# Bad records\n\nWhat becomes of a record that cannot be delivered, by sink, kind and setting. A test \
                    (`tests/tests/connect/bad_records.rs`) sends each kind through each sink and writes this page.\n\n\
                    FAILED: the task stops with the cause, and reads the same record again after a restart. skipped: the record is \
                    left out. dead letter: it is written to `errors.deadletterqueue.topic.name`, from where you can \
                    [replay it](../pipelines/errors.md#replay-dead-letters). Later records are delivered unless the task fails.\n"
        .to_owned();
    for (sink, title) in [
        (Sink::S3, "S3"),
        (Sink::OpenSearch, "OpenSearch (Aiven's keys)"),
        (Sink::Webhook, "Webhook (`ottla.body.format=record`)"),
        (Sink::Sns, "SNS (`sns.message.max.bytes=100000`)"),
        (Sink::Lambda, "Lambda (with `value.converter`)"),
        (Sink::Database, "Database (`pk.mode=record_key`)"),
    ] {
        let _ = write!(
            text,
            "\n## {title}\n\n| record | the sink's own setting | `errors.tolerance=none` | `all` | `all`, with dead letters |\n\
             | --- | --- | --- | --- | --- |\n"
        );
        for (kind, what) in KINDS {
            let own = SETTINGS.iter().enumerate().filter(|(_, s)| s.0 == sink);
            for (setting, (_, key, _)) in own {
                let cells = TOLERANCES.map(|t| outcomes.get(&(setting, kind, t)));
                let [Some(none), Some(all), Some(letters)] = cells else {
                    continue;
                };
                let key = if key.is_empty() {
                    String::new()
                } else {
                    format!("`{key}`")
                };
                let _ = writeln!(text, "| {what} | {key} | {none} | {all} | {letters} |");
            }
        }
    }
    text
}

#[tokio::test(flavor = "multi_thread")]
async fn what_goes_where_is_as_the_docs_say_full_only() {
    installed();
    within(1200, "bad records", async {
        let servers = Servers::start().await;
        let cases = cases();
        let files: Vec<_> = cases.iter().map(|c| servers.file(c)).collect();
        let mut worker = Worker::prepare(servers.broker.address, &[], &files);
        worker.environment = vec![("AWS_EC2_METADATA_DISABLED".into(), "true".into())];
        worker.start();
        // The REST API answers once all connectors have started, which can outlast a request on a busy machine.
        let began = Instant::now();
        while worker.metrics().is_empty() {
            assert!(began.elapsed() < WAIT, "no answer:\n{}", worker.log());
            tokio::time::sleep(Duration::from_millis(250)).await;
        }
        let mut outcomes = BTreeMap::new();
        for case in &cases {
            let failed = ended(&worker, case).await;
            for kind in &case.kinds {
                let outcome = match failed {
                    true => "FAILED",
                    false => servers.outcome(case, kind).await,
                };
                outcomes.insert((case.setting, *kind, case.tolerance), outcome);
            }
        }
        let text = page(&outcomes);
        let path = ottla_tests::source_path("../docs/reference/bad-records.md");
        if std::env::var_os("OTTLA_WRITE_DOCS").is_some() {
            std::fs::write(&path, &text).expect("docs are writable");
        }
        let there = std::fs::read_to_string(&path).unwrap_or_default();
        assert_eq!(
            text, there,
            "docs/reference/bad-records.md is stale: run this test with OTTLA_WRITE_DOCS=1"
        );
        assert_eq!(worker.stop(), 0, "{}", worker.log());
    })
    .await;
}
