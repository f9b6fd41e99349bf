//! No acknowledged record is lost, and unreachable brokers give an answer that can be retried.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use ottla_tests::cluster::Cluster;
use ottla_tests::within;

use super::*;

const PARTITIONS: i32 = 3;

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_records_survive_killed_brokers_and_workers_full_only() {
    within(300, "kills under load", async {
        let mut cluster = Cluster::start(&[]).await;
        let first = cluster.node(1).address;
        let servers = [1, 2, 3].map(|id| cluster.node(id).address.to_string()).join(",");
        // The source must not follow this `acks`.
        let (mut worker, address) = standalone(first, &[("bootstrap.servers", &servers), ("producer.acks", "0")]);
        let keys = json!({"http.auth.token": TOKEN, "http.key.field": "id", "topic.creation.default.partitions": PARTITIONS,
            "topic.creation.default.replication.factor": "3"});
        put(worker.rest, "events", keys.clone()).await;

        let (is_over, answered) = (AtomicBool::new(false), AtomicUsize::new(0));
        let send = async |sender: u32| {
            let mut acknowledged = Vec::new();
            for request in (0..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                let lines: Vec<_> = (0..10).map(|n| format!("{{\"id\":\"{sender}-{request}-{n}\"}}")).collect();
                match call(address, "POST", "/ingest/events", &[BEARER], lines.join("\n").as_bytes()).await {
                    Ok(answer) if answer.status == 200 => {
                        acknowledged.extend(lines);
                        answered.fetch_add(1, Ordering::Relaxed);
                    }
                    // A standalone worker forgets its connectors.
                    Ok(answer) => assert!([503, 404].contains(&answer.status), "{answer:?}"),
                    Err(_) => tokio::time::sleep(std::time::Duration::from_millis(20)).await,
                }
            }
            acknowledged
        };
        let progress = async || {
            let goal = answered.load(Ordering::Relaxed) + 50;
            let look = async || (answered.load(Ordering::Relaxed) >= goal).then_some(()).ok_or("too few".into());
            wait_for("requests are answered", look).await;
        };
        let faults = async {
            for partition in 0..2 {
                progress().await;
                let leader = cluster.leader(1, "events", partition).await;
                cluster.node(leader).kill9();
                progress().await;
                cluster.node(leader).restart().await;
                cluster.wait_until_whole().await;
            }
            progress().await;
            worker.kill9();
            worker.start();
            put(worker.rest, "events", keys).await;
            progress().await;
            is_over.store(true, Ordering::Relaxed);
        };
        let (a, b, c, ()) = tokio::join!(send(0), send(1), send(2), faults);

        let mut stored = HashSet::new();
        for index in 0..PARTITIONS {
            for (_, value) in partition(first, "events", index).await {
                assert!(stored.insert(value.clone()), "{value} was sent once and stored twice");
            }
        }
        let lost: Vec<_> = [a, b, c].concat().into_iter().filter(|line| !stored.contains(line)).collect();
        assert_eq!(lost, [] as [String; 0]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_an_acknowledgement_the_answer_is_retriable_full_only() {
    within(120, "a broker that is down", async {
        let mut broker = Broker::start().await;
        let (worker, address) = standalone(broker.address, &[]);
        put(
            worker.rest,
            "events",
            json!({"http.auth.none": "true", "http.write.timeout.ms": "1000"}),
        )
        .await;
        let until_written = async |line: &str| {
            let look = async || {
                (post(address, "events", &[], line).await.0 == 200)
                    .then_some(())
                    .ok_or("refused".into())
            };
            wait_for("the source writes", look).await;
        };
        until_written("{\"n\":1}").await;
        // A broker that hangs keeps its connections open.
        broker.pause();
        assert_refused(
            post(address, "events", &[], "{}").await,
            503,
            "did not acknowledge",
        );
        broker.kill9();
        assert_refused(
            post(address, "events", &[], "{}").await,
            503,
            "did not acknowledge",
        );
        broker.restart().await;
        until_written("{\"n\":2}").await;
        let mut stored = values(&broker, "events").await;
        stored.retain(|value| value != "{}");
        stored.dedup();
        assert_eq!(stored, ["{\"n\":1}", "{\"n\":2}"]);
    })
    .await;
}
