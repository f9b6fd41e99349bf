//! AWS's protocols: Firehose's delivery as its specification has it, and the APIs as boto3 calls them.

use std::process::{Command, Stdio};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ottla_tests::client::Topic;
use ottla_tests::{installed, source_path};

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn firehose_delivers_records_and_cloudwatch_logs() {
    let broker = Broker::start().await;
    let (worker, address) = standalone(broker.address, &[]);
    let mut keys =
        json!({"http.auth.firehose.access.key": "the access key", "http.auth.token": TOKEN});
    put(worker.rest, "raw", keys.clone()).await;
    keys["http.record.format"] = json!("cloudwatch-logs");
    put(worker.rest, "logs", keys).await;
    let attributes = format!(
        "{{\"commonAttributes\":{{\"a\":\"{}\"}}}}",
        "x".repeat(65_000)
    );
    let deliver = async |name: &str, key: &str, data: &[Vec<u8>]| {
        let records: Vec<_> = data
            .iter()
            .map(|data| json!({"data": STANDARD.encode(data)}))
            .collect();
        let body = json!({"requestId": "r-1", "timestamp": 1, "records": records});
        let headers = [
            ("X-Amz-Firehose-Request-Id", "r-1"),
            ("X-Amz-Firehose-Access-Key", key),
            ("X-Amz-Firehose-Common-Attributes", &attributes),
            ("Content-Encoding", "gzip"),
        ];
        let answer = call(
            address,
            "POST",
            &format!("/ingest/{name}"),
            &headers,
            &gzip(body.to_string()),
        )
        .await;
        let answer = answer.expect("an answer");
        assert_eq!(answer.header("content-type"), Some("application/json"));
        let body: Value = serde_json::from_str(&answer.body).expect("JSON");
        assert!(
            body["requestId"] == "r-1" && body["timestamp"].is_i64(),
            "{body}"
        );
        assert_eq!(body["errorMessage"].is_null(), answer.status == 200);
        (answer.status, body)
    };
    let key = "the access key";
    let raw = [b"hello".to_vec(), Vec::new(), vec![b'x'; 1_024_000]];
    assert_eq!(deliver("raw", key, &raw).await.0, 200);
    assert_refused(deliver("raw", TOKEN, &raw[..1]).await, 401, "access key");
    assert_refused(deliver("none", key, &raw[..1]).await, 404, "no HTTP source");
    // Firehose would drop the batch after a 413.
    assert_refused(
        deliver("raw", key, &[vec![0; 2 << 20]]).await,
        400,
        "http.record.max.bytes",
    );
    assert!(values(&broker, "raw").await == raw.map(|data| String::from_utf8(data).expect("text")));

    let payload = |kind: &str, messages: &[&str]| {
        let events: Vec<_> = messages
            .iter()
            .map(|m| json!({"id": "7", "timestamp": 1_510_109_208_016_i64, "message": m}))
            .collect();
        let payload = json!({"messageType": kind, "owner": "123456789012", "logGroup": "/aws/lambda/pay",
            "logStream": "s1", "subscriptionFilters": ["all"], "logEvents": events});
        payload.to_string().into_bytes()
    };
    let control = gzip(payload(
        "CONTROL_MESSAGE",
        &["CWL CONTROL MESSAGE: Checking health of destination Firehose."],
    ));
    let data = [
        control,
        gzip(payload("DATA_MESSAGE", &["one", "two\n\"é\""])),
        payload("DATA_MESSAGE", &["three"]),
    ];
    assert_eq!(deliver("logs", key, &data[..1]).await.0, 200);
    assert_refused(
        deliver("logs", key, &[data[1].clone(), gzip("text")]).await,
        400,
        "records[1]: not a CloudWatch",
    );
    assert_eq!(deliver("logs", key, &data).await.0, 200);
    let stored = partition(broker.address, "logs", 0).await;
    assert_eq!(stored.len(), 3);
    for ((key, value), message) in stored.into_iter().zip(["one", "two\n\"é\"", "three"]) {
        let expected = json!({"owner": "123456789012", "logGroup": "/aws/lambda/pay", "logStream": "s1", "id": "7",
            "timestamp": 1_510_109_208_016_i64, "message": message});
        assert_eq!(key.as_deref(), Some("/aws/lambda/pay:s1"));
        assert_eq!(
            serde_json::from_str::<Value>(&value).expect("JSON"),
            expected
        );
    }
    let cut = String::from_utf8(payload("DATA_MESSAGE", &["cut"])).expect("text");
    let cut = gzip(cut.replace("cut", r"cut \ud83d"));
    assert_eq!(deliver("logs", key, &[cut]).await.0, 200);
    assert!(values(&broker, "logs").await[3].ends_with(r#""message":"cut \ufffd"}"#));
}

#[tokio::test(flavor = "multi_thread")]
async fn boto3_writes_and_retries_only_what_can_succeed_full_only() {
    let broker = Broker::start().await;
    let mut connection = Connection::open(broker.address)
        .await
        .expect("a connection");
    let small = Topic {
        name: "small",
        partitions: 1,
        configs: &[("max.message.bytes", "2000")],
    };
    connection.create_topic(small).await.expect("a topic");
    let (worker, address) = standalone(broker.address, &[]);
    for (name, bytes) in [
        ("events", 1 << 20),
        ("small", 4000),
        ("large", 10 << 20),
        ("paused", 1024),
    ] {
        let keys = json!({"http.auth.aws.access.key.id": "AKIDTEST", "http.auth.aws.secret.access.key": "a/secret+key",
            "http.record.max.bytes": bytes});
        put(worker.rest, name, keys).await;
    }
    rest(worker.rest, "PUT", "/connectors/paused/pause", &Value::Null).await;

    let output = Command::new(installed("moto").join("bin/python"))
        .arg(source_path("tests/ingest/boto3_client.py"))
        .arg(format!("http://{address}"))
        .env_clear()
        .envs([
            ("AWS_EC2_METADATA_DISABLED", "true"),
            ("AWS_CONFIG_FILE", "/dev/null"),
            ("AWS_SHARED_CREDENTIALS_FILE", "/dev/null"),
        ])
        .stdin(Stdio::null())
        .output()
        .expect("Python runs");
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let expected = [
        (Some("a"), "one"),
        (Some("é"), "two"),
        (Some("b"), ""),
        (None, "three"),
        (None, "four"),
        (None, "five"),
    ];
    let expected = expected.map(|(key, value)| (key.map(str::to_owned), value.to_owned()));
    assert_eq!(partition(broker.address, "events", 0).await, expected);
    let small = values(&broker, "small").await;
    assert_eq!((small.len(), small[0].as_str()), (8, "fits"));
    assert_eq!(values(&broker, "large").await[0].len(), (10 << 20) - 1);
}
