//! A change that took effect has its record, whenever a node crashes.

use std::collections::BTreeSet;

use ottla_tests::broker::Broker;
use ottla_tests::client::Connection;
use ottla_tests::cluster::{Cluster, wait_for};
use ottla_tests::within;
use serde_json::json;
use tokio::sync::mpsc;

use super::{CHANGES, TEST_SECONDS, TOPIC, has, read, recorded, topic};

const REPLICAS: &str = "offsets.topic.replication.factor";

#[tokio::test(flavor = "multi_thread")]
async fn a_controller_that_is_killed_among_changes_and_stays_down_loses_no_record_full_only() {
    within(TEST_SECONDS, "a controller failover", async {
        let (mut cluster, _security) = Cluster::start_secured(&[(REPLICAS, "3")]).await;
        recorded(cluster.node(1).address, super::LOGINS, json!({})).await;
        let controller = cluster.controller(1, None).await;
        let (acknowledge, mut acknowledgements) = mpsc::unbounded_channel();
        for client in 0..8 {
            let (mut admin, acknowledge) = (cluster.connect(controller).await, acknowledge.clone());
            tokio::spawn(async move {
                for name in (0..).map(|n| format!("t-{client}-{n}")) {
                    if admin.create_topic(topic(&name)).await.is_err() {
                        return;
                    }
                    acknowledge.send(name).unwrap();
                }
            });
        }
        drop(acknowledge);
        let mut acknowledged = BTreeSet::new();
        while let Some(name) = acknowledgements.recv().await {
            acknowledged.insert(name);
            if acknowledged.len() == 20 {
                cluster.node(controller).kill9();
            }
        }
        assert!(acknowledged.len() >= 20);

        let other = cluster
            .ids()
            .into_iter()
            .find(|id| *id != controller)
            .unwrap();
        let successor = cluster.controller(other, Some(controller)).await;
        let address = cluster.node(successor).address;
        // This change follows all that the old controller committed.
        let last = async || {
            let mut admin = Connection::open(address).await.map_err(|e| e.to_string())?;
            let altered = admin.alter_topic(acknowledged.first().unwrap(), "retention.ms", "99999");
            altered.await.map_err(|e| e.to_string())
        };
        wait_for("a change after the failover", last).await;
        recorded(
            address,
            CHANGES,
            json!({"detail": "set retention.ms=99999", "outcome": "OK"}),
        )
        .await;
        let records = wait_for("the records", async || read(address, TOPIC, CHANGES).await).await;
        let topics = cluster.topics(successor).await.unwrap().into_iter();
        let names = topics.filter_map(|topic| Some(topic.name?.to_string()));
        let names = BTreeSet::from_iter(names.filter(|name| name != TOPIC));
        assert!(names.is_superset(&acknowledged));
        for name in names {
            let fields =
                json!({"event": "change_requested", "resource": name, "principal": "User:admin"});
            let requested = records.iter().find(|record| has(record, &fields));
            let id = &requested.unwrap_or_else(|| panic!("{name} has no record"))["request_id"];
            let done = json!({"event": "change", "request_id": id, "outcome": "OK"});
            let is_done = records.iter().any(|record| has(record, &done));
            assert!(is_done || !acknowledged.contains(&name), "{name}");
        }
    })
    .await;
}

#[tokio::test]
async fn without_the_audit_topic_changes_succeed_and_their_records_survive_crashes() {
    within(TEST_SECONDS, "an unavailable audit topic", async {
        let (mut broker, _security) = Broker::start_secured(&[(REPLICAS, "3")]).await;
        let (address, journal) = (broker.address, broker.data().join("pending-audit.jsonl"));
        for (name, replicas_after) in [("first", "3"), ("second", "1")] {
            let mut admin = Connection::open(address).await.unwrap();
            admin.create_topic(topic(name)).await.unwrap();
            broker.kill9();
            assert!(journal.exists());
            broker.set(REPLICAS, replicas_after);
            broker.restart().await;
        }
        for name in ["first", "second"] {
            recorded(
                address,
                CHANGES,
                json!({"resource": name, "event": "change_requested"}),
            )
            .await;
            recorded(address, CHANGES, json!({"resource": name, "outcome": "OK"})).await;
        }
        let is_deleted = async || {
            (!journal.exists())
                .then_some(())
                .ok_or("it exists".to_owned())
        };
        wait_for("the journal's deletion", is_deleted).await;
    })
    .await;
}
