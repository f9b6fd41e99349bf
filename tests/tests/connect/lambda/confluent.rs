//! The class of Confluent's connector: its event, its result and error topics, and asynchronous invocations.

use ottla_tests::within;
use serde_json::{Value, json};

use super::{Lambda, Record, Reply, broker, started, topic};
use crate::connect::rest::call;
use crate::connect::scripted::outcome;
use crate::connect::search::NOON_MS;
use crate::connect::sinks::records;

const KEYS: &str = "connector.class=io.confluent.connect.aws.lambda.AwsLambdaSinkConnector\n\
    key.converter=org.apache.kafka.connect.storage.StringConverter\n\
    value.converter=org.apache.kafka.connect.json.JsonConverter\n\
    confluent.topic.bootstrap.servers=127.0.0.1:9\nreporter.bootstrap.servers=127.0.0.1:9\n";

fn elements(event: &Value) -> Vec<Value> {
    event.as_array().expect("an array").clone()
}

fn doubled(event: &Value) -> Value {
    let mut results = elements(event);
    for result in &mut results {
        let amount = result["payload"]["value"]["amount"]
            .as_i64()
            .expect("an amount");
        result["payload"]["result"] = json!(amount * 2);
    }
    json!(results)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_function_for_confluents_connector_runs_unchanged() {
    within(120, "Confluent's class", async {
        let broker = broker().await;
        let schema = json!({"type": "struct", "fields": [{"field": "amount", "type": "int32"}]});
        let payment = |amount: i32| Record {
            key: Some(format!("card \"{amount}\"").into()),
            ..Record::of(json!({"schema": schema, "payload": {"amount": amount}}).to_string())
        };
        topic(&broker, "payments", &[], &[payment(5), Record::default(), payment(7), payment(9)]).await;
        let function = Lambda::start(|i| {
            match elements(&i.event).iter().any(|e| e["payload"]["value"].is_null()) {
                true => Reply::Raise("TypeError"),
                false => Reply::Return(doubled),
            }
        });
        let queue = Lambda::start(|_| Reply::Queue);
        let connectors = [
            function.connector("sync", &format!("{KEYS}behavior.on.error=log\n")),
            queue.connector("async", &format!("{KEYS}aws.lambda.invocation.type=async\n")),
        ];
        let mut worker = started(&broker, &connectors);

        assert_eq!(outcome(&worker, "async", 4).await, Ok(()));
        let queued = queue.invocations();
        assert_eq!(queued[0].request.headers["x-amz-invocation-type"], "Event");
        let queued = Vec::from_iter(queued.iter().flat_map(|i| elements(&i.event)));
        let element = |offset: i64, key: Value, value: Value| {
            json!({"payload": {"timestamp": NOON_MS, "topic": "payments", "partition": 0, "offset": offset, "key": key, "value": value}})
        };
        assert_eq!(queued.len(), 4);
        assert_eq!(queued[0], element(0, json!("card \"5\""), json!({"amount": 5})));
        assert_eq!(queued[1], element(1, Value::Null, Value::Null));

        assert_eq!(outcome(&worker, "sync", 4).await, Ok(()));
        let results = records(broker.address, "sync-success", 3).await;
        assert_eq!(results.len(), 3);
        for (result, amount) in results.into_iter().zip([5, 7, 9]) {
            let value: Value = serde_json::from_slice(&result.value.unwrap()).unwrap();
            assert_eq!(value["result"], amount * 2);
            assert_eq!(result.key.as_deref(), payment(amount).key.as_deref());
        }
        let errors = records(broker.address, "sync-error", 1).await;
        assert!(errors.len() == 1 && errors[0].value.is_none());

        // A name that is built from the connector's must not reach a storage topic either.
        for key in ["reporter.result.topic.name", "reporter.error.topic.name"] {
            let keys = function.connector("connect", &format!("{KEYS}behavior.on.error=log\n"));
            let mut config = Value::from_iter(keys.lines().filter_map(|line| line.split_once('=')));
            config[key] = json!("${connector}-configs");
            let (status, answer) = call(&worker, "PUT", "/connectors/connect/config", &config);
            assert!(status == 400 && answer.to_string().contains("internal topic"), "{answer}");
        }
        assert_eq!(worker.stop(), 0, "{}", worker.log());
    })
    .await;
}
