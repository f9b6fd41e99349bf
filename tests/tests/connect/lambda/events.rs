//! What the function receives, and which configurations are refused.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ottla_tests::within;
use serde_json::{Value, json};

use super::{Lambda, Record, Reply, SECRET, broker, started, topic, until};
use crate::connect::rest::call;
use crate::connect::search::NOON_MS;

/// The records of this partition in all invocations.
fn received(lambda: &Lambda, partition: &str) -> Vec<Value> {
    let invocations = lambda.invocations().into_iter();
    let lists = invocations.filter_map(|i| i.event["records"][partition].as_array().cloned());
    lists.flatten().collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_event_is_msks_and_bad_keys_are_refused() {
    within(120, "events", async {
        let broker = broker().await;
        let payments = [
            Record {
                key: Some(vec![0xff, 0]),
                headers: vec![("h", Some(b"1.50")), ("h", Some(&[0x7f, 0x80, 0xff])), ("null", None)],
                ..Record::of([0xfb, 0xff, 0xfe, b'{'])
            },
            Record::default(),
            Record { partition: 1, key: Some(Vec::new()), ..Record::of("") },
        ];
        topic(&broker, "payments", &[], &payments).await;
        let append_time = [("message.timestamp.type", "LogAppendTime")];
        topic(&broker, "cards", &append_time, &[Record::of(r#"{"pan": "4111", "n": 1}"#)]).await;
        let [raw, converted] = [(); 2].map(|()| Lambda::start(|_| Reply::Succeed));
        let masked = "topics=cards\nvalue.converter=org.apache.kafka.connect.json.JsonConverter\n\
                      value.converter.schemas.enable=false\ntransforms=drop\ntransforms.drop.exclude=pan\n\
                      transforms.drop.type=org.apache.kafka.connect.transforms.ReplaceField$Value\n\
                      ottla.lambda.event.source.arn=arn:aws:kafka:eu-west-1:1:cluster/old/2\n";
        let connectors = [
            raw.connector("raw", "aws.lambda.function.name=score:live\n"),
            converted.connector("converted", masked),
        ];
        let mut worker = started(&broker, &connectors);
        until(|| received(&raw, "payments-0").len() + received(&raw, "payments-1").len() == 3).await;
        until(|| !received(&converted, "cards-0").is_empty()).await;

        let expected = json!([
            {"topic": "payments", "partition": 0, "offset": 0, "timestamp": NOON_MS, "timestampType": "CREATE_TIME",
             "key": "/wA=", "value": "+//+ew==", "headers": [{"h": [49, 46, 53, 48]}, {"h": [127, -128, -1]}, {"null": []}]},
            {"topic": "payments", "partition": 0, "offset": 1, "timestamp": NOON_MS, "timestampType": "CREATE_TIME",
             "headers": []}]);
        assert_eq!(json!(received(&raw, "payments-0")), expected);
        let expected = json!([
            {"topic": "payments", "partition": 1, "offset": 0, "timestamp": NOON_MS, "timestampType": "CREATE_TIME",
             "key": "", "value": "", "headers": []}]);
        assert_eq!(json!(received(&raw, "payments-1")), expected);
        let mut first = raw.invocations().remove(0);
        assert_eq!(first.request.path, "/2015-03-31/functions/score%3Alive/invocations");
        assert!(first.request.headers["authorization"].contains("/eu-west-1/lambda/aws4_request"));
        first.event["records"].take();
        let expected = json!({
            "eventSource": "aws:kafka", "bootstrapServers": broker.address.to_string(), "records": null,
            "eventSourceArn": "arn:aws:kafka:eu-west-1:000000000000:cluster/ottla/00000000-0000-0000-0000-000000000000-1"});
        assert_eq!(first.event, expected);

        let event = converted.invocations().remove(0).event;
        assert_eq!(event["eventSourceArn"], "arn:aws:kafka:eu-west-1:1:cluster/old/2");
        assert_eq!(event["records"]["cards-0"][0]["value"], STANDARD.encode(r#"{"n":1}"#));
        assert_eq!(event["records"]["cards-0"][0]["timestampType"], "LOG_APPEND_TIME");

        let other = "com.example.InvokeLambdaConnector";
        for (key, value, expected) in [
            ("connector.class", other, "sends Amazon MSK's event"),
            ("input.data.format", "AVRO", "not that of Confluent's connector"),
            ("aws.lambda.function.name", "a/b", "expected a function such as"),
            ("aws.lambda.function.name", "arn:aws:lambda:us-east-1:1:function:f", "ARN is in us-east-1"),
            ("aws.lambda.region", "EU West", "expected a region"),
            ("aws.lambda.invocation.type", "async", "keep no order"),
            ("aws.lambda.endpoint", "ftp://127.0.0.1", "not an http:// or https:// URL"),
            ("aws.lambda.batch.size", "0", "aws.lambda.batch.size"),
            ("aws.secret.access.key", "", "set both"),
        ] {
            let keys = raw.keys("f");
            let keys = keys.lines().filter_map(|line| line.split_once('='));
            let mut config = Value::from_iter(keys.chain([("topics", "payments")]));
            config[key] = json!(value);
            let (status, answer) = call(&worker, "PUT", "/connectors/refused/config", &config);
            let message = answer["message"].as_str().unwrap_or_default();
            assert!(status >= 400 && message.contains(expected), "{key}: {answer}");
        }
        assert_eq!(worker.stop(), 0, "{}", worker.log());
        assert!(!worker.log().contains(SECRET), "a secret is in the log");
    })
    .await;
}
