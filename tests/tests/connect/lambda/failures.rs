//! Records that the function fails on, records that are too large, and outages.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ottla_tests::within;
use serde_json::Value;

use super::{Lambda, Record, Reply, broker, dead_letters, numbered, started, topic, until};
use crate::connect::rest::call;
use crate::connect::scripted::outcome;
use crate::connect::sinks::records;
use crate::connect::worker::Worker;

pub const PAYMENTS: &str = "payments-0";

/// Each problem of the connector's task, as `kind: cause`.
pub fn problems(worker: &Worker, name: &str) -> Vec<String> {
    let status = call(
        worker,
        "GET",
        &format!("/connectors/{name}/status"),
        &Value::Null,
    )
    .1;
    let all = status["tasks"][0]["problems"]
        .as_array()
        .into_iter()
        .flatten();
    let text = |field: &Value| field.as_str().expect("text").to_owned();
    all.map(|p| format!("{}: {}", text(&p["kind"]), text(&p["cause"])))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn bisection_finds_bad_records_and_keeps_the_order() {
    within(120, "bisection", async {
        let broker = broker().await;
        topic(&broker, "payments", &[], &numbered(100)).await;
        let mixed = (0..90).map(|n| Record {
            partition: n % 3,
            ..Record::of("x")
        });
        topic(&broker, "mixed", &[], &Vec::from_iter(mixed)).await;
        let sizes = [1, 4_800_000, 1].map(|bytes| Record::of(vec![b'x'; bytes]));
        topic(&broker, "large", &[], &sizes).await;

        let poison = Lambda::start(|i| {
            match i.offsets(PAYMENTS).contains(&99) || i.offsets(PAYMENTS).contains(&37) {
                true => Reply::Raise("KeyError"),
                false => Reply::Succeed,
            }
        });
        // It times out on more than five records, and fails on every fourth invocation.
        let mut count = 0;
        let flaky = Lambda::start(move |i| {
            count += 1;
            let records: usize = (0..3).map(|p| i.offsets(&format!("mixed-{p}")).len()).sum();
            match (records, count % 4) {
                (6.., _) => Reply::Raise("Sandbox.Timedout"),
                (_, 0) => Reply::Raise("ConnectionError"),
                _ => Reply::Succeed,
            }
        });
        let [large, strict] = [(); 2].map(|()| Lambda::start(|_| Reply::Succeed));
        let connectors = [
            poison.connector("poison", &dead_letters("dead")),
            flaky.connector("flaky", "topics=mixed\nerrors.tolerance=all\n"),
            large.connector(
                "large",
                &format!("topics=large\n{}", dead_letters("dead-large")),
            ),
            strict.connector("strict", "topics=large\n"),
        ];
        let mut worker = started(&broker, &connectors);

        assert_eq!(outcome(&worker, "poison", 100).await, Ok(()));
        assert_eq!(
            poison.processed(PAYMENTS),
            Vec::from_iter((0..99).filter(|n| *n != 37))
        );
        let dead = records(broker.address, "dead", 2).await;
        assert_eq!(
            Vec::from_iter(dead.into_iter().filter_map(|r| r.value)),
            ["37", "99"]
        );
        // The batch, and for each bad record at most two invocations on each of seven levels and three retries.
        let invocations = poison.invocations();
        println!(
            "two bad records in 100 cost {} invocations",
            invocations.len()
        );
        assert!(
            invocations.len() <= 1 + 2 * (2 * 7 + 3),
            "{}",
            invocations.len()
        );
        assert_eq!(
            invocations
                .iter()
                .filter(|i| i.offsets(PAYMENTS) == [37])
                .count(),
            4
        );

        for partition in ["mixed-0", "mixed-1", "mixed-2"] {
            until(|| flaky.processed(partition).contains(&29)).await;
            assert_eq!(flaky.processed(partition), Vec::from_iter(0..30));
        }

        assert_eq!(outcome(&worker, "large", 3).await, Ok(()));
        assert_eq!(large.processed("large-0"), [0, 2]);
        let dead = records(broker.address, "dead-large", 1).await;
        assert!(dead[0].value.as_deref() == sizes[1].value.as_deref());
        let trace = outcome(&worker, "strict", 3).await.expect_err("too large");
        assert!(
            trace.contains("large+0+1") && trace.contains("Lambda accepts 6291456"),
            "{trace}"
        );
        assert!(
            strict
                .processed("large-0")
                .iter()
                .all(|offset| *offset == 0)
        );
        assert_eq!(worker.stop(), 0, "{}", worker.log());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn outages_show_in_the_status_skip_nothing_and_end_full_only() {
    within(180, "outages", async {
        let broker = broker().await;
        topic(&broker, "payments", &[], &numbered(100)).await;
        let is_fixed = Arc::new(AtomicBool::new(false));
        // `None` does not respond.
        let failing = |reply: Option<Reply>| {
            let is_fixed = is_fixed.clone();
            Lambda::start(move |_| {
                while !is_fixed.load(Ordering::Relaxed) {
                    match reply {
                        Some(reply) => return reply,
                        None => std::thread::sleep(Duration::from_millis(50)),
                    }
                }
                Reply::Succeed
            })
        };
        let (reject, raise) = (
            |status, code| Some(Reply::Reject(status, code)),
            |kind| Some(Reply::Raise(kind)),
        );
        let unavailable = "destination_unavailable";
        let cases = [
            (
                "throttled",
                reject(429, "TooManyRequestsException"),
                "",
                unavailable,
                "HTTP 429: TooManyRequestsException",
            ),
            (
                "updating",
                reject(409, "ResourceConflictException"),
                "",
                unavailable,
                "HTTP 409",
            ),
            (
                "silent",
                None,
                "aws.lambda.socket.timeout=1000",
                unavailable,
                "requests to the destination fail",
            ),
            (
                "missing",
                reject(404, "ResourceNotFoundException"),
                "",
                "task_failed",
                "create the function",
            ),
            (
                "denied",
                reject(403, "AccessDeniedException"),
                "",
                "destination_denied",
                "need lambda:InvokeFunction",
            ),
            (
                "unstartable",
                raise("Runtime.ImportModuleError"),
                "",
                unavailable,
                "does not start",
            ),
            (
                "broken",
                raise("KeyError"),
                "ottla.lambda.record.retries=0",
                unavailable,
                "the function has rejected 10 records alike",
            ),
            (
                "strict",
                raise("KeyError"),
                "errors.tolerance=none\nerrors.log.include.messages=false",
                unavailable,
                "payments+0+0 with KeyError (errors.tolerance=all",
            ),
        ];
        let cases =
            cases.map(|(name, reply, more, kind, cause)| (name, failing(reply), more, kind, cause));
        let connector = |(name, lambda, more, ..): &(&str, Lambda, &str, &str, &str)| {
            lambda.connector(name, &format!("errors.tolerance=all\n{more}\n"))
        };
        let mut worker = started(&broker, &Vec::from_iter(cases.iter().map(connector)));
        for (name, _, _, kind, cause) in &cases {
            let mut found = Vec::new();
            until(|| {
                found = problems(&worker, name);
                !found.is_empty()
            })
            .await;
            assert!(
                found[0].starts_with(kind) && found[0].contains(cause),
                "{name}: {found:?}"
            );
        }
        for (name, lambda, ..) in &cases {
            let invocations = lambda.invocations();
            let offsets = Vec::from_iter(invocations.iter().map(|i| i.offsets(PAYMENTS)));
            println!("{name}: {} invocations", offsets.len());
            // Without backoff there would be thousands.
            assert!(offsets.len() < 100, "{name}: {}", offsets.len());
            match *name {
                "broken" => {
                    let last = offsets
                        .iter()
                        .position(|o| *o == [9])
                        .expect("the tenth record");
                    println!("the tenth record failed in invocation {}", last + 1);
                    assert!(
                        last < 2 * 10 + 7 && offsets[last + 1..].iter().all(|o| *o == [0]),
                        "{offsets:?}"
                    );
                }
                "strict" => assert_eq!(offsets.last(), Some(&vec![0])),
                "missing" | "denied" | "silent" => {
                    assert!(offsets.iter().all(|o| o[0] == 0), "{name}")
                }
                _ => assert!(
                    offsets.iter().all(|o| *o == offsets[0]),
                    "{name} was bisected"
                ),
            }
        }

        is_fixed.store(true, Ordering::Relaxed);
        for (name, lambda, ..) in &cases {
            until(|| {
                lambda.processed(PAYMENTS).contains(&99) && problems(&worker, name).is_empty()
            })
            .await;
            assert_eq!(outcome(&worker, name, 100).await, Ok(()));
            let mut processed = lambda.processed(PAYMENTS);
            if *name == "silent" {
                // The invocations that timed out have run too.
                processed.sort_unstable();
                processed.dedup();
            }
            assert_eq!(processed, Vec::from_iter(0..100), "{name}");
        }
        assert_eq!(worker.stop(), 0, "{}", worker.log());
    })
    .await;
}
