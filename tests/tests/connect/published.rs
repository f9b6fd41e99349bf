//! Worker and connector files of the kinds that Kafka Connect's users have: with stray keys, old keys, comments,
//! other encodings and environment variables.

use std::process::Command;
use std::time::Duration;

use ottla_tests::broker::{Broker, binary, free_address};
use ottla_tests::process::ServerProcess;
use ottla_tests::{installed, within};
use serde_json::{Value, json};

use super::receiver::Receiver;
use super::search::{NOON_MS, topic};
use super::seaweed::http;
use super::worker::Worker;

const HOOK: &str = "name=x\ntopics=t\nconnector.class=WebhookSink\nhttp.url=http://127.0.0.1:1/\n";
const S3: &str = "name=x\ntopics=t\nconnector.class=S3Sink\ns3.bucket.name=lake\nflush.size=1\n\
    format.class=JsonFormat\nstore.url=http://127.0.0.1:1/\n";

/// Whether `ottla` succeeds with a file of this name as its last argument, and what it prints.
fn ottla(arguments: &[&str], name: &str, content: impl AsRef<[u8]>) -> (bool, String) {
    let folder = tempfile::tempdir().expect("a folder");
    std::fs::write(folder.path().join(name), content).expect("a file");
    let mut command = Command::new(binary());
    let output = command
        .args(arguments)
        .arg(name)
        .current_dir(folder.path())
        .output();
    let output = output.expect("ottla runs");
    let text = String::from_utf8([output.stdout, output.stderr].concat());
    (output.status.success(), text.expect("text"))
}

fn validate(name: &str, content: impl AsRef<[u8]>) -> (bool, String) {
    ottla(&["connector", "validate"], name, content)
}

#[test]
fn an_unknown_key_is_one_warning_and_an_error_in_strict_mode() {
    for (more, message) in [
        (
            "http.timeot=5",
            "Configuration is not defined: http.timeot. Did you mean http.timeout?",
        ),
        (
            "TASKS.MAX=2",
            "Configuration is not defined: TASKS.MAX. Did you mean tasks.max?",
        ),
        ("flush.size=5", "Configuration is not defined: flush.size"),
        (
            "consumer.auto.offset.reset=latest",
            "Configuration is not defined: consumer.auto.offset.reset. Did you mean consumer.override.auto.offset.reset?",
        ),
        (
            "consumer.override.fetch.min.byte=1",
            "Configuration is not defined: consumer.override.fetch.min.byte. Did you mean consumer.override.fetch.min.bytes?",
        ),
        (
            "value.converter=Json\nvalue.converter.schema.enable=false",
            "Configuration is not defined: value.converter.schema.enable. Did you mean value.converter.schemas.enable?",
        ),
        (
            "transforms.old.type=Filter",
            "transforms.old.type is ignored, because transforms does not list old",
        ),
        (
            "transforms=f\ntransforms.f.type=Flatten$Value\ntransforms.f.delimeter=_",
            "Configuration is not defined: transforms.f.delimeter. Did you mean transforms.f.delimiter?",
        ),
    ] {
        let text = format!("{HOOK}_comment=a note\n{more}");
        let valid = format!("warning: c: {message}\nc: connector x is valid\n");
        assert_eq!(validate("c", &text), (true, valid));
        let strict = ottla(&["connector", "validate", "--strict"], "c", &text);
        assert_eq!(strict, (false, format!("c: {message}\n")));
    }
}

#[test]
fn each_error_is_reported_once() {
    for (base, more, part) in [
        (
            S3,
            "s3.sse.kms.keyid=k",
            "Did you mean s3.sse.kms.key.id? It asks for protection",
        ),
        (
            S3,
            "s3.server.side.encryption=AES256",
            "It asks for protection",
        ),
        (S3, "ottla.audit.enabled=true", "It asks for protection"),
        (
            S3,
            "s3.sse.customer.key=k",
            "s3.sse.customer.key is not supported",
        ),
        (S3, "format.class=OrcFormat", "must be AvroFormat"),
        (
            S3,
            "value.converter=io.confluent.connect.avro.AvroConverter",
            "schema.registry.url",
        ),
        (HOOK, "http.authorization.type=basic", "is not supported"),
        (HOOK, "topics.regex=t.*", "mutually exclusive"),
        (
            HOOK,
            "transforms=f\ntransforms.f.type=Filter\ntransforms.f.negate=perhaps",
            "Invalid value perhaps",
        ),
        (
            HOOK,
            "transforms=f\ntransforms.f.type=Filter\ntransforms.f.predicate=p\npredicates=p\npredicates.p.type=Odd",
            "Predicate Odd is not supported",
        ),
        (
            "name=x\ntopics=t\n",
            "",
            "Missing required configuration \"connector.class\"",
        ),
        (
            S3,
            "connector.class=com.example.aws.s3.S3SinkConnector",
            "connector.class=io.ottla.connect.S3SinkConnector",
        ),
        (
            S3,
            "connector.class=com.example.ElasticSinkConnector",
            "io.ottla.connect.OpenSearchSinkConnector",
        ),
        (
            S3,
            "connector.class=com.example.S3SourceConnector",
            "Run Java plugins on Apache Kafka Connect",
        ),
        (
            HOOK,
            "connector.class=HttpSink\nhttp.api.url=http://127.0.0.1:1/${key}",
            "placeholders",
        ),
    ] {
        let (valid, said) = validate("c", format!("{base}{more}"));
        let errors: Vec<_> = said
            .lines()
            .filter(|line| !line.starts_with("warning: "))
            .collect();
        assert!(
            !valid && errors.len() == 1 && errors[0].contains(part),
            "{more}: {said}"
        );
    }
}

#[test]
fn files_are_read_in_any_encoding_and_without_a_name() {
    let text = format!("# Größe\n{HOOK}errors.tolerance=ALL\n").replace('\n', "\r\n");
    let utf16: Vec<u8> = format!("\u{feff}{text}")
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect();
    let latin1: Vec<u8> = text.chars().map(|c| c as u8).collect();
    for content in [format!("\u{feff}{text}").into_bytes(), utf16, latin1] {
        assert_eq!(
            validate("c", content),
            (true, "c: connector x is valid\n".into())
        );
    }
    let body =
        r#"{"connector.class": "WebhookSink", "topics": "t", "http.url": "http://127.0.0.1:1/"}"#;
    let (valid, said) = validate("orders.json", body);
    assert!(
        valid && said.ends_with("connector orders is valid\n"),
        "{said}"
    );
}

#[test]
fn a_worker_refuses_stray_keys_in_strict_mode_and_missing_protection_always() {
    let worker = format!(
        "bootstrap.servers=127.0.0.1:1\nlisteners=http://{}\nkey.converter=String\nvalue.converter=String\n",
        free_address()
    );
    let (strict, lenient) = (
        &["connect-standalone", "--strict"][..],
        &["connect-standalone"][..],
    );
    for (command, more, part) in [
        (strict, "rest.port=1", "rest.port was removed in Kafka 3.0"),
        (
            strict,
            "group.id=g",
            "group.id applies only to distributed workers",
        ),
        (strict, "plugin.paths=/a", "Did you mean plugin.path?"),
        (
            lenient,
            "ottla.connect.allowed.host=a",
            "It asks for protection",
        ),
        (lenient, "security.protocl=SSL", "It asks for protection"),
        (
            lenient,
            "rest.extension.classes=com.example.Extension",
            "is not supported",
        ),
        (
            lenient,
            "listeners=HTTPS://127.0.0.1:1",
            "uses listeners.https.ssl.* or ssl.*",
        ),
    ] {
        let (started, said) = ottla(command, "w", format!("{worker}{more}"));
        assert!(
            !started && said.matches(part).count() == 1,
            "{more}: {said}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn old_worker_keys_and_other_vendors_http_sinks_run() {
    installed("webhooks");
    within(180, "files with stray keys", async {
        let (broker, receiver) = (Broker::start().await, Receiver::start(&[]));
        topic(broker.address, "one", &[(None, Some(r#"{"n":1.50}"#), NOON_MS)]).await;
        topic(broker.address, "two", &[(Some("k"), None, NOON_MS), (None, Some("2"), NOON_MS)]).await;
        let url = receiver.url();
        let strimzi = format!(
            "apiVersion: kafka.strimzi.io/v1beta2\nkind: KafkaConnector\nmetadata:\n  name: aiven\nspec:\n  \
             class: io.aiven.kafka.connect.http.HttpSinkConnector\n  tasksMax: 1\n  config:\n    topics: one\n    \
             http.url: {url}\n    http.authorization.type: none\n    flush.size: 3\n"
        );
        let confluent = format!(
            r#"// Posts to the billing service.
            {{"connector.class": "io.confluent.connect.http.HttpSinkConnector", "topics": "two",
              "http.api.url": "{url}", "request.body.format": "json", "headers": "Content-Type: text/json|X-Team: a",
              "auth.type": "BASIC", "connection.user": "u", "connection.password": "p",
              "reporter.result.topic.name": "answers", "confluent.topic.replication.factor": 1,
            }}"#
        );
        let keys = [
            ("rest.port", "1"),
            ("internal.key.converter.schemas.enable", "false"),
            ("consumer.interceptor.classes", "com.example.Monitor"),
            ("value.converter.enhanced.avro.schema.support", "true"),
            ("zookeeper.connect", "127.0.0.1:1"),
        ];
        let mut worker = Worker::prepare(broker.address, &keys, &[strimzi, confluent]);
        worker.environment = vec![("CONNECT_PLUGIN_PATHS".into(), "/a".into()), ("CONNECT_KMS_KEY".into(), "k".into())];
        worker.start();
        let mut requests = receiver.wait_for(2).await;
        requests.sort_by_key(|request| request["body"].to_string());
        assert_eq!((&requests[0]["body"], &requests[1]["body"]), (&json!("[2]"), &json!(r#"{"n":1.50}"#)));
        let headers = ["content-type", "x-team", "authorization"].map(|name| requests[0]["headers"][name].clone());
        assert_eq!(headers, ["text/json", "a", "Basic dTpw"]);

        let config = json!({"connector.class": "WebhookSink", "topics": "t", "http.url": url, "http.timeot": 1});
        let path = "/connector-plugins/WebhookSink/config/validate";
        let answer = loop {
            match http(worker.rest, "PUT", path, format!("\u{feff}{config}").as_bytes()) {
                Some((_, answer)) => break serde_json::from_slice::<Value>(&answer).expect("JSON"),
                None => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        };
        assert_eq!(answer["error_count"], 0, "{answer}");
        assert_eq!(worker.stop(), 0);
        let log = worker.log();
        let others = ["flush.size", "Did you mean http.timeout?", "CONNECT_PLUGIN_PATHS: Configuration is not defined"];
        for part in keys.iter().map(|(key, _)| *key).chain(others) {
            assert_eq!(log.matches(part).count(), 1, "{part}");
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_distributed_worker_starts_from_the_environment_alone() {
    within(120, "a worker without a file", async {
        let (broker, rest) = (Broker::start().await, free_address());
        let spool = tempfile::tempdir().expect("a folder");
        let mut command = Command::new(binary());
        command
            .arg("connect-distributed")
            .arg("--strict")
            .env("CONNECT_BOOTSTRAP_SERVERS", broker.address.to_string())
            .env("CONNECT_LISTENERS", format!("HTTP://{rest}"))
            .env("CONNECT_OTTLA_CONNECT_SPOOL_DIR", spool.path())
            .env("CONNECT_REQUEST_TIMEOUT_MS", "20000")
            .env("CONNECT_LOG4J_ROOT_LOGLEVEL", "INFO")
            // Kubernetes sets these for a service named `connect`.
            .env("CONNECT_PORT", "tcp://127.0.0.1:1")
            .env("CONNECT_SERVICE_HOST", "127.0.0.1")
            .env("GROUP_ID", "1");
        for topic in ["CONFIG", "OFFSET", "STATUS"] {
            command.env(format!("{topic}_STORAGE_TOPIC"), topic);
            command.env(format!("CONNECT_{topic}_STORAGE_REPLICATION_FACTOR"), "1");
        }
        let mut worker = ServerProcess::spawn(&mut command);
        while http(rest, "GET", "/connectors", b"") != Some((200, b"[]".to_vec())) {
            assert_eq!(worker.child.try_wait().expect("our own child"), None);
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
}
