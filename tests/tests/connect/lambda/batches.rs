//! Which records run again after a partial failure or a timeout.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use ottla_tests::within;
use serde_json::{Value, json};

use super::failures::{PAYMENTS, problems};
use super::{Lambda, Reply, broker, dead_letters, numbered, started, topic, until};
use crate::connect::scripted::{outcome, serve};
use crate::connect::sinks::records;

/// The first batch has more than may fail in a row.
const BAD: [i64; 13] = [3, 9, 15, 21, 37, 38, 45, 51, 60, 72, 80, 99, 250];

/// Lists the event's bad records, with their offsets moved by `error`.
fn failures(event: &Value, error: i64) -> Value {
    let records = event["records"][PAYMENTS].as_array().expect("records");
    let offsets = records
        .iter()
        .filter_map(|record| record["offset"].as_i64());
    let item =
        |offset: i64| json!({"itemIdentifier": {"partition": PAYMENTS, "offset": offset + error}});
    json!({"batchItemFailures": Vec::from_iter(offsets.filter(|o| BAD.contains(o)).map(item))})
}

fn sent(lambda: &Lambda) -> Vec<i64> {
    let invocations = lambda.invocations().into_iter();
    invocations.flat_map(|i| i.offsets(PAYMENTS)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn only_listed_records_run_again_and_slow_batches_shrink() {
    within(120, "batches", async {
        let broker = broker().await;
        topic(&broker, "payments", &[], &numbered(1000)).await;
        let exact = Lambda::start(|_| Reply::Return(|event| failures(event, 0)));
        let wrong = Lambda::start(|_| Reply::Return(|event| failures(event, 5000)));
        let slow = Lambda::start(|i| match i.offsets(PAYMENTS).len() {
            21.. => Reply::Raise("Sandbox.Timedout"),
            _ => Reply::Succeed,
        });
        let posted = Arc::new(Mutex::new(Vec::new()));
        let shared = posted.clone();
        let hook = serve(move |request| {
            let lines = Vec::from_iter(request.body.lines().map(|n| n.parse::<i64>().unwrap()));
            if lines.len() > 100 {
                return Some((504, String::new()));
            }
            shared.lock().unwrap().extend(lines);
            Some((200, String::new()))
        });
        let connectors = [
            exact.connector("exact", &dead_letters("exact-dead")),
            wrong.connector("wrong", &dead_letters("wrong-dead")),
            slow.connector("slow", ""),
            format!(
                "name=hook\ntopics=payments\nconnector.class=WebhookSinkConnector\nhttp.url=http://{hook}\n\
                 batching.enabled=true\nbatch.max.size=500\nretry.backoff.ms=1\n\
                 value.converter=org.apache.kafka.connect.storage.StringConverter\n"
            ),
        ];
        let mut worker = started(&broker, &connectors);
        for name in ["exact", "wrong", "slow", "hook"] {
            assert_eq!(outcome(&worker, name, 1000).await, Ok(()), "{name}");
        }
        for dead in ["exact-dead", "wrong-dead"] {
            let letters = records(broker.address, dead, BAD.len()).await.into_iter();
            assert_eq!(Vec::from_iter(letters.filter_map(|r| r.value)), BAD.map(|offset| offset.to_string()));
        }
        let is_good = |offset: &i64| !BAD.contains(offset);
        assert_eq!(
            Vec::from_iter(sent(&exact).into_iter().filter(is_good)),
            Vec::from_iter((0..1000).filter(is_good))
        );
        assert_eq!(slow.processed(PAYMENTS), Vec::from_iter(0..1000));
        // Bisecting each batch from the start would send 4,000.
        assert!(sent(&slow).len() < 1300, "{}", sent(&slow).len());
        assert_eq!(*posted.lock().unwrap(), Vec::from_iter(0..1000));
        assert_eq!(worker.stop(), 0, "{}", worker.log());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_invocation_is_no_problem_full_only() {
    within(120, "a long invocation", async {
        let broker = broker().await;
        topic(&broker, "payments", &[], &numbered(1)).await;
        let lambda = Lambda::start(|_| {
            std::thread::sleep(Duration::from_secs(25));
            Reply::Succeed
        });
        let worker = started(&broker, &[lambda.connector("long", "")]);
        until(|| {
            assert_eq!(problems(&worker, "long"), [""; 0]);
            !lambda.invocations().is_empty()
        })
        .await;
        assert_eq!(outcome(&worker, "long", 1).await, Ok(()));
    })
    .await;
}
