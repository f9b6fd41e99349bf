//! The SNS sink against moto, which checks signatures, and against a scripted endpoint that fails.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::SocketAddr;
use std::process::Command;
use std::sync::{Arc, Mutex};

use ottla_tests::broker::Broker;
use ottla_tests::{installed, source_path, within};
use serde_json::{Value, json};

use super::aws::Moto;
use super::rest;
use super::scripted::{outcome, serve};
use super::search::{NOON_MS, topic};
use super::sinks::records;
use super::worker::Worker;

const ARN: &str = "arn:aws:sns:us-east-1:123456789012:";
const DEAD_LETTERS: &str = "errors.tolerance=all\nerrors.deadletterqueue.topic.name=dead\n\
                            errors.deadletterqueue.topic.replication.factor=1\n";

/// Later lines of `more` override the defaults.
fn connector(name: &str, endpoint: SocketAddr, sns_topic: &str, more: &str) -> String {
    format!(
        "name={name}\nconnector.class=io.ottla.connect.SnsSinkConnector\ntopics=alerts\n\
         sns.topic.arn={ARN}{sns_topic}\nsns.endpoint=http://{endpoint}\nretry.backoff.ms=5\n\
         aws.access.key.id=dummy-id\naws.secret.access.key=dummy-secret\n{more}"
    )
}

fn started(broker: &Broker, connectors: &[String]) -> Worker {
    let mut worker = Worker::prepare(
        broker.address,
        &[("ottla.connect.restart.delay.ms", "0")],
        connectors,
    );
    worker.environment = vec![("AWS_EC2_METADATA_DISABLED".into(), "true".into())];
    worker.start();
    worker
}

/// A broker whose topic `alerts` has these keys and values.
async fn broker_with(alerts: &[(Option<&str>, Value)]) -> Broker {
    // Dead letters have the time of their records, which are old.
    let broker = Broker::start_with(&[("log.retention.ms", "-1")]).await;
    let values: Vec<_> = alerts.iter().map(|(_, value)| value.to_string()).collect();
    let all = alerts.iter().zip(&values);
    let all = all.map(|((key, _), value)| (*key, Some(value.as_str()), NOON_MS));
    topic(broker.address, "alerts", &all.collect::<Vec<_>>()).await;
    broker
}

fn boto(moto: &Moto, arguments: &[&str]) -> Value {
    let output = Command::new(installed("moto").join("bin/python"))
        .arg(source_path("aws/sns.py"))
        .arg(moto.address.port().to_string())
        .args(arguments)
        .env("AWS_EC2_METADATA_DISABLED", "true")
        .output()
        .expect("python starts");
    let errors = String::from_utf8_lossy(&output.stderr);
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{errors}"))
}

fn text(value: &Value) -> &str {
    value.as_str().expect("text")
}

fn number(message: &str) -> u64 {
    let message: Value = serde_json::from_str(message).expect("JSON");
    message["n"].as_u64().expect("a number")
}

#[tokio::test(flavor = "multi_thread")]
async fn signed_messages_reach_subscribers_and_a_fifo_topic_drops_a_replay_full_only() {
    installed("moto");
    within(240, "SNS in moto", async {
        let keys = [Some("card-1"), Some("card-2"), Some("Zoë Smith"), None];
        let alert = |n: usize| {
            let title = format!("Line one\nline two {}", "é".repeat(100));
            json!({"n": n, "_alert_id": format!("id-{}", n / 2), "title": title, "amount": 4.5, "empty": "",
                   "tags": ["a", 1], "geo": {"country": "DE"}, "note": "a+b &c=d%20 <é>"})
        };
        let alerts: Vec<_> = (0..14).map(|n| (keys[n % 4], alert(n))).collect();
        let broker = broker_with(&alerts).await;
        let moto = Moto::start();
        let user = boto(&moto, &["create", "plain", "keyed.fifo", "ids.fifo"]);
        let (id, secret) = (text(&user[0]), text(&user[1]));
        let sink = |name: &str, topic: &str, more: &str| {
            let more = format!("aws.access.key.id={id}\naws.secret.access.key={secret}\n{more}");
            connector(name, moto.address, topic, &more)
        };
        let parts = "sns.subject.field=title\nsns.attribute.fields=amount,tags,geo.country,empty,absent\n\
                     sns.attribute.headers=team\ntransforms=h\ntransforms.h.header=team\n\
                     transforms.h.type=org.apache.kafka.connect.transforms.InsertHeader\n\
                     transforms.h.value.literal=risk\n";
        let by_fields = "sns.deduplication.field=_alert_id\nsns.message.group.field=geo.country\nsns.subject=Alert\n\
                         value.converter=org.apache.kafka.connect.storage.StringConverter\n";
        let mut worker = started(
            &broker,
            &[
                sink("plain", "plain", parts),
                sink("keyed", "keyed.fifo", ""),
                sink("replay", "keyed.fifo", ""),
                sink("ids", "ids.fifo", by_fields),
                sink("missing", "missing", "errors.tolerance=all\n"),
                sink("forged", "plain", "aws.secret.access.key=another-secret\n"),
            ],
        );
        for name in ["plain", "keyed", "replay", "ids"] {
            assert_eq!(outcome(&worker, name, 14).await, Ok(()));
        }
        for (name, expected) in [("missing", "create the topic"), ("forged", "SignatureDoesNotMatch")] {
            let trace = outcome(&worker, name, 14).await.expect_err(name);
            assert!(trace.contains(expected), "{trace}");
        }
        assert_eq!(worker.stop(), 0, "{}", worker.log());
        assert!(!worker.log().contains(secret), "a secret is in the log");

        let queues = boto(&moto, &["receive", id, secret, "plain", "keyed.fifo", "ids.fifo"]);
        let queue = |name: &str| queues[name].as_array().expect("messages").clone();
        let mut plain = queue("plain");
        plain.sort_by_key(|m| number(text(&m["Message"])));
        assert_eq!(plain.len(), 14);
        for (message, (_, alert)) in plain.iter().zip(&alerts) {
            assert_eq!(message["Message"], alert.to_string());
            assert_eq!(message["Subject"], format!("Line one line two {}", "é".repeat(81)));
            let expected = json!({
                "amount": {"Type": "Number", "Value": "4.5"}, "tags": {"Type": "String.Array", "Value": "[\"a\",1]"},
                "geo.country": {"Type": "String", "Value": "DE"}, "team": {"Type": "String", "Value": "risk"}});
            assert_eq!(message["MessageAttributes"], expected);
        }
        let groups = |name: &str| {
            let mut groups: BTreeMap<String, Vec<u64>> = BTreeMap::new();
            for message in queue(name) {
                let group = text(&message["sqs"]["MessageGroupId"]).to_owned();
                groups.entry(group).or_default().push(number(text(&message["Message"])));
            }
            json!(groups)
        };
        let digest = openssl::sha::sha256("Zoë Smith".as_bytes());
        let hashed: String = digest.iter().map(|byte| format!("{byte:02x}")).collect();
        let expected = json!({
            "card-1": [0, 4, 8, 12], "card-2": [1, 5, 9, 13], hashed: [2, 6, 10], "alerts-0": [3, 7, 11]});
        assert_eq!(groups("keyed.fifo"), expected);
        assert_eq!(groups("ids.fifo"), json!({"DE": [0, 2, 4, 6, 8, 10, 12]}));
        let first = &queue("ids.fifo")[0];
        assert_eq!(first["sqs"]["MessageDeduplicationId"], "id-0");
        assert_eq!(first["Subject"], "Alert");
    })
    .await;
}

/// The parameters of one message, without the prefix of its batch entry.
pub type Entry = HashMap<String, String>;

/// What the scripted SNS does with a message.
pub enum Reply {
    Accept,
    /// The error code and whether it is a sender fault. In a batch, only this entry fails.
    FailEntry(&'static str, bool),
    /// The whole request fails with this status and error code.
    FailRequest(u16, &'static str),
    /// The message is accepted, and the response is lost.
    Lose,
}

#[derive(Default)]
pub struct Seen {
    /// By the name of the topic.
    pub requests: HashMap<String, Vec<Vec<Entry>>>,
    pub accepted: HashMap<String, Vec<Entry>>,
}

fn decoded(text: &str) -> String {
    let text = text.replace('+', " ");
    let mut pieces = text.split('%');
    let mut bytes = pieces.next().expect("a piece").as_bytes().to_vec();
    for piece in pieces {
        bytes.push(u8::from_str_radix(&piece[..2], 16).expect("two hex digits"));
        bytes.extend_from_slice(&piece.as_bytes()[2..]);
    }
    String::from_utf8(bytes).expect("UTF-8")
}

/// The topic's name and the messages of a request.
fn entries(form: &str) -> (String, Vec<Entry>) {
    let pairs = form.split('&').filter_map(|pair| pair.split_once('='));
    let all: Entry = pairs.map(|(k, v)| (k.to_owned(), decoded(v))).collect();
    let topic = all["TopicArn"].replace(ARN, "");
    if all["Action"] == "Publish" {
        return (topic, vec![all]);
    }
    let entries = (1..).map_while(|n| {
        let prefix = format!("PublishBatchRequestEntries.member.{n}.");
        let own = all.iter();
        let own = own.filter_map(|(k, v)| Some((k.strip_prefix(&prefix)?.to_owned(), v.clone())));
        Some(own.collect::<Entry>()).filter(|entry| !entry.is_empty())
    });
    (topic, entries.collect())
}

/// `script` gets the topic's name, the message, and the number of earlier attempts to publish it.
pub fn scripted_sns(
    script: impl Fn(&str, &str, usize) -> Reply + Send + 'static,
) -> (SocketAddr, Arc<Mutex<Seen>>) {
    let seen = Arc::new(Mutex::new(Seen::default()));
    let shared = seen.clone();
    let address = serve(move |request| {
        let (topic, entries) = entries(&request.body);
        let mut seen = shared.lock().expect("no panic");
        let earlier = seen.requests.entry(topic.clone()).or_default();
        let reply = |entry: &Entry| {
            let same = |other: &&Entry| other["Message"] == entry["Message"];
            script(
                &topic,
                &entry["Message"],
                earlier.iter().flatten().filter(same).count(),
            )
        };
        let replies: Vec<_> = entries.iter().map(reply).collect();
        earlier.push(entries.clone());
        let whole = replies.iter().find_map(|reply| match *reply {
            Reply::FailRequest(status, code) => Some((status, code)),
            Reply::FailEntry(code, sender) if entries.len() == 1 => {
                Some((if sender { 400 } else { 500 }, code))
            }
            _ => None,
        });
        if let Some((status, code)) = whole {
            let error = format!("<Error><Code>{code}</Code><Message>Scripted</Message></Error>");
            return Some((status, format!("<ErrorResponse>{error}</ErrorResponse>")));
        }
        let (mut successful, mut failed) = (String::new(), String::new());
        for (entry, reply) in entries.iter().zip(&replies) {
            let id = format!("<Id>{}</Id>", entry.get("Id").map_or("", String::as_str));
            if let Reply::FailEntry(code, sender) = reply {
                failed += &format!(
                    "<member>{id}<Code>{code}</Code><SenderFault>{sender}</SenderFault></member>"
                );
            } else {
                successful += &format!("<member>{id}<MessageId>m</MessageId></member>");
                seen.accepted
                    .entry(topic.clone())
                    .or_default()
                    .push(entry.clone());
            }
        }
        let body = format!(
            "<Result><Failed>{failed}</Failed><Successful>{successful}</Successful></Result>"
        );
        (!replies.iter().any(|reply| matches!(reply, Reply::Lose))).then_some((200, body))
    });
    (address, seen)
}

impl Seen {
    fn attempts(&self, topic: &str, n: u64) -> usize {
        let all = self.requests[topic].iter().flatten();
        all.filter(|entry| number(&entry["Message"]) == n).count()
    }

    fn numbers(&self, topic: &str) -> Vec<u64> {
        let all = self.accepted.get(topic).into_iter().flatten();
        all.map(|entry| number(&entry["Message"])).collect()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_group_keeps_its_order_when_entries_fail() {
    within(180, "failed entries", async {
        let keys = ["a", "b", "c"];
        let alerts: Vec<_> = (0..30)
            .map(|n| (Some(keys[n % 3]), json!({"n": n})))
            .collect();
        let broker = broker_with(&alerts).await;
        let (sns, seen) = scripted_sns(|_, message, attempt| match (number(message), attempt) {
            (0, 0..3) => Reply::FailEntry("InternalError", false),
            (4, 0) => Reply::FailEntry("KMSThrottling", true),
            (8, _) => Reply::FailEntry("InvalidParameter", true),
            (20, _) => Reply::FailRequest(400, "ParameterValueInvalid"),
            (25, 0..2) => Reply::FailRequest(400, "Throttling"),
            (27, 0) => Reply::Lose,
            _ => Reply::Accept,
        });
        let connectors = [
            connector("tolerant", sns, "tolerant.fifo", DEAD_LETTERS),
            connector("strict", sns, "strict.fifo", ""),
        ];
        let mut worker = started(&broker, &connectors);
        assert_eq!(outcome(&worker, "tolerant", 30).await, Ok(()));
        let trace = outcome(&worker, "strict", 30)
            .await
            .expect_err("a rejection");
        assert!(
            trace.contains("SNS rejected alerts+0+8: InvalidParameter"),
            "{trace}"
        );
        let dead = records(broker.address, "dead", 2).await;
        let dead: Vec<_> = dead
            .iter()
            .map(|r| r.value.as_deref().expect("a value"))
            .collect();
        assert_eq!(dead, [&br#"{"n":8}"#[..], br#"{"n":20}"#]);
        assert_eq!(worker.stop(), 0, "{}", worker.log());

        let seen = seen.lock().expect("no panic");
        let attempts = [0, 1, 4, 8].map(|n| seen.attempts("tolerant.fifo", n));
        assert_eq!(attempts, [4, 1, 2, 1]);
        // As SNS does, drop the messages whose deduplication ID it knows.
        let mut ids = HashSet::new();
        let accepted = seen.accepted["tolerant.fifo"].iter();
        let delivered: Vec<_> = accepted
            .filter(|e| ids.insert(&e["MessageDeduplicationId"]))
            .collect();
        for (i, key) in keys.iter().enumerate() {
            let group = delivered.iter().filter(|e| e["MessageGroupId"] == *key);
            let expected = (i as u64..30).step_by(3).filter(|n| ![8, 20].contains(n));
            assert_eq!(
                Vec::from_iter(group.map(|e| number(&e["Message"]))),
                Vec::from_iter(expected)
            );
        }
        assert_eq!(
            seen.attempts("strict.fifo", 11),
            0,
            "a message overtook the rejected one"
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deduplication_ids_survive_a_kill_full_only() {
    within(180, "a kill", async {
        let alerts: Vec<_> = (0..5).map(|n| (Some("a"), json!({"n": n}))).collect();
        let broker = broker_with(&alerts).await;
        let killed = Arc::new(Mutex::new(false));
        let was_killed = killed.clone();
        let (sns, seen) = scripted_sns(move |_, message, _| match number(message) {
            3 if !*was_killed.lock().expect("no panic") => Reply::Lose,
            _ => Reply::Accept,
        });
        let mut worker = started(&broker, &[connector("c", sns, "t.fifo", "")]);
        while !seen
            .lock()
            .expect("no panic")
            .numbers("t.fifo")
            .contains(&3)
        {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
        worker.kill9();
        *killed.lock().expect("no panic") = true;
        worker.start();
        assert_eq!(outcome(&worker, "c", 5).await, Ok(()));
        let seen = seen.lock().expect("no panic");
        let (accepted, mut ids) = (&seen.accepted["t.fifo"], HashSet::new());
        let delivered = accepted
            .iter()
            .filter(|e| ids.insert(&e["MessageDeduplicationId"]));
        assert_eq!(
            Vec::from_iter(delivered.map(|e| number(&e["Message"]))),
            [0, 1, 2, 3, 4]
        );
        assert!(accepted.len() > 5);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_stay_within_the_limits_and_failures_name_their_cause() {
    within(180, "limits and failures", async {
        let size = |n| match n {
            22..25 => 100_000,
            25 => 262_144,
            _ => 1,
        };
        let alerts: Vec<_> = (0..26).map(|n| (None, json!({"n": n, "pad": "x".repeat(size(n))}))).collect();
        let broker = broker_with(&alerts).await;
        let (sns, seen) = scripted_sns(|topic, _, attempt| match (topic, attempt) {
            ("expired", _) | ("renewed", 0..2) => Reply::FailRequest(403, "ExpiredToken"),
            ("denied", _) => Reply::FailRequest(403, "AuthorizationError"),
            ("throttled", _) => Reply::FailRequest(400, "Throttling"),
            ("picky", _) => Reply::FailEntry("InvalidParameter", true),
            _ => Reply::Accept,
        });
        let sink = |name: &str, more: &str| connector(name, sns, name, &format!("errors.tolerance=all\n{more}"));
        let connectors = [
            sink("sizes", DEAD_LETTERS),
            sink("renewed", ""),
            sink("expired", ""),
            sink("denied", ""),
            sink("throttled", "max.retries=2\n"),
            sink("picky", "ottla.max.consecutive.rejections=5\n"),
        ];
        let mut worker = started(&broker, &connectors);
        for (name, expected, attempts) in [
            ("expired", "ExpiredToken: Scripted (renew the AWS credentials)", 4),
            ("denied", "need sns:Publish", 1),
            ("throttled", "max.retries (2) is reached: HTTP 400: Throttling", 3),
            ("picky", "SNS has rejected", 1),
        ] {
            let trace = outcome(&worker, name, 26).await.expect_err(name);
            assert!(trace.contains(expected), "{trace}");
            assert_eq!(seen.lock().expect("no panic").attempts(name, 0), attempts, "{name}");
        }
        for name in ["sizes", "renewed"] {
            assert_eq!(outcome(&worker, name, 26).await, Ok(()));
            let mut numbers = seen.lock().expect("no panic").numbers(name);
            numbers.sort_unstable();
            assert_eq!(numbers, Vec::from_iter(0..25), "{name}");
        }
        let dead = records(broker.address, "dead", 1).await;
        assert_eq!(dead[0].value.as_deref(), Some(alerts[25].1.to_string().as_bytes()));
        let requests = seen.lock().expect("no panic").requests["sizes"].clone();
        assert_eq!(requests.iter().map(Vec::len).max(), Some(10));
        for request in requests {
            assert!(request.iter().map(|e| e["Message"].len()).sum::<usize>() <= 262_144);
        }

        let long = "x".repeat(100);
        let subscription = format!("{ARN}t:8a21d249");
        for (key, value, expected) in [
            ("sns.topic.arn", "alerts", "expected a topic ARN"),
            ("sns.topic.arn", &subscription, "ARN of a subscription"),
            ("sns.subject", &long, "at most 99 characters"),
            ("sns.attribute.fields", "a,AWS.b", "AWS.b is not a valid attribute name"),
            ("sns.attribute.headers", "a,a", "a occurs twice"),
            ("sns.deduplication.field", "_alert_id", "needs a FIFO topic"),
            ("sns.endpoint", "ftp://127.0.0.1", "not an http:// or https:// URL"),
            ("aws.secret.access.key", "", "set both"),
            ("batch.max.size", "11", "batch.max.size"),
        ] {
            let mut config = json!({
                "connector.class": "SnsSink", "topics": "alerts", "sns.topic.arn": format!("{ARN}t"),
                "sns.endpoint": format!("http://{sns}"), "aws.access.key.id": "dummy-id",
                "aws.secret.access.key": "dummy-secret"});
            config[key] = json!(value);
            let (status, answer) = rest::call(&worker, "PUT", "/connectors/refused/config", &config);
            assert!(status == 400 && text(&answer["message"]).contains(expected), "{key}: {answer}");
        }
        assert_eq!(worker.stop(), 0, "{}", worker.log());
    })
    .await;
}
