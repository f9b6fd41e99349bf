//! Whole clusters are destroyed and restored.

use ottla_tests::client::CALL_WAIT;
use ottla_tests::cluster::Cluster;
use ottla_tests::history::Recorder;
use ottla_tests::within;
use ottla_tests::workload::{Producer, READ_COMMITTED, Session, Tcp, Versions};

use super::super::log::{EARLIEST, LATEST, assert_same};
use super::super::{
    SETTINGS, TEST_SECONDS, prepare, prepare_cluster, wait_until, wait_until_healthy,
};
use super::*;
use crate::registry::support::Rest;

const SHARED: &[(&str, &str)] = &[
    OFTEN,
    (KEY, SECRET),
    ("offsets.topic.num.partitions", "2"),
    (
        "authorizer.class.name",
        "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    ),
    ("super.users", "User:ANONYMOUS"),
];
const REGISTRY: &str = "ottla.rest.allow.unauthenticated=true";
const SCHEMA: &str = r#"{"schema":"{\"type\":\"fixed\",\"name\":\"Kept\",\"size\":4}"}"#;

/// Writes one record in a transaction, which stays open unless `commit` says otherwise.
pub async fn transact(log: &Log, id: &str, commit: Option<bool>) {
    let transport = Tcp::new(log.places.brokers(), CALL_WAIT, &Recorder::default());
    let mut producer = Producer::new(Session::new(transport, 0, 0), Versions::V2, &log.topic, id);
    assert_eq!(producer.init().await, 0);
    let batch = producer.batch(0, vec![keyed(id, Some(id))]).encode();
    assert_eq!(producer.send(0, batch).await.0, 0);
    if let Some(commit) = commit {
        assert_eq!(producer.end(commit).await, 0);
    }
}

/// The keys that a `read_committed` consumer gets.
pub async fn committed_keys(log: &Log) -> String {
    let records = log.read(0, READ_COMMITTED).await.into_iter();
    let keys = records.filter_map(|(_, record)| String::from_utf8(record.key?.to_vec()).ok());
    Vec::from_iter(keys).join(" ")
}

pub async fn commit(places: &Places, topic: &str, offset: i64) {
    let commit = async || {
        places
            .coordinator("g")
            .await?
            .commit("g", topic, 0, offset)
            .await
    };
    settled("OffsetCommit", commit).await;
}

pub async fn committed(places: &Places, topic: &str) -> i64 {
    let fetch = async || {
        places
            .coordinator("g")
            .await?
            .committed("g", topic, 0)
            .await
    };
    settled("OffsetFetch", fetch).await
}

async fn assert_metadata(places: &Places, registry: Rest) {
    assert_has(&admin(places, "acl list", ""), "User:auditor");
    assert_has(&admin(places, "user list", ""), "alice");
    registry
        .until("GET /subjects/kept/versions/1", "", "Kept")
        .await;
}

async fn start_all(cluster: &mut Cluster) {
    cluster.spawn_all();
    cluster.wait_until_whole().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn three_brokers_are_restored_and_then_restored_again_as_one() {
    within(TEST_SECONDS, "two restores", async {
        let bucket = Bucket::directory();
        let mut cluster = prepare_cluster(&bucket);
        cluster.name_addresses_only();
        for id in cluster.ids() {
            cluster.node(id).set_all(SHARED.iter().copied());
        }
        let registry = Rest::on(cluster.node(1), REGISTRY);
        start_all(&mut cluster).await;
        let places = cluster.places();
        let mut audit = Log::create(places.clone(), "audit", &[("segment.bytes", "16384")]).await;
        let mut table = Log::create(places.clone(), "table", COMPACTED).await;
        let mut plain = Log::create(places.clone(), "plain", PLAIN).await;
        let ledger = Log::create(places.clone(), "ledger", &[]).await;
        audit.append(40).await;
        plain.append(3).await;
        put(&mut table, "key", Some("a value in the table")).await;
        for (log, ids) in [(&table, ["t1", "t2"]), (&ledger, ["l1", "l2"])] {
            transact(log, ids[0], Some(false)).await;
            transact(log, ids[1], Some(true)).await;
            log.wait_for_offset(LATEST, log.end + 4).await;
        }
        transact(&table, "open", None).await;
        audit.wait_until_tiered().await;
        Log::open(places.clone(), "ledger")
            .await
            .wait_until_tiered()
            .await;
        // These records never reach the bucket.
        audit
            .alter(&[
                ("segment.ms", "3600000"),
                ("segment.bytes", "1000000"),
                ("local.retention.ms", "3600000"),
            ])
            .await;
        audit.clone().append(1).await;
        commit(&places, "audit", 410).await;
        commit(&places, "table", 1).await;
        admin(
            &places,
            "acl create --principal auditor --topic audit --operation read",
            "",
        );
        admin(&places, "user create alice", "a password");
        registry
            .until("POST /subjects/kept/versions", SCHEMA, "\"id\"")
            .await;
        wait_for_backups(&bucket, 3).await;
        assert!(
            !is_in_backups(&bucket, "alice") && !is_in_backups(&bucket, "a value in the table")
        );
        cluster.kill9_all();
        cluster
            .ids()
            .into_iter()
            .for_each(|id| destroy(cluster.node(id)));

        let before = bucket.keys();
        let report = recover(cluster.node(1), &["--dry-run"]);
        assert!(bucket.keys() == before && !cluster.node(1).data().exists());
        assert_row(
            &report,
            "audit",
            (0, 400),
            "tiered; lacks offsets 400 to 409",
        );
        assert_row(&report, "ledger", (0, 4), "tiered");
        assert_row(&report, "plain", (30, 30), "empty; lacks offsets 0 to 29");
        assert_row(
            &report,
            "table",
            (0, 6),
            "aborts the transaction of producer",
        );
        let report = recover(cluster.node(2), &[]);
        let (original, plan) = (
            value(&report, &format!("{ADOPTED}=")),
            value(&report, "--plan="),
        );
        assert_refused(cluster.node(1), &[], plan);
        for id in cluster.ids() {
            recover(cluster.node(id), &["--plan", plan]);
            doctor(cluster.node(id));
        }

        start_all(&mut cluster).await;
        audit.assert_holds(0).await;
        assert_eq!(committed_keys(&ledger).await, "l2");
        assert_eq!(
            (plain.offset(EARLIEST).await, plain.offset(LATEST).await),
            (30, 30)
        );
        assert_eq!(
            (
                committed(&places, "audit").await,
                committed(&places, "table").await
            ),
            (400, 1)
        );
        assert_metadata(&places, registry).await;
        transact(&table, "t1", Some(true)).await;
        let keys = async || committed_keys(&table).await;
        wait_until("the new transaction", "key t2 t1".to_owned(), keys).await;
        Log::open(places.clone(), "plain").await.append(1).await;
        let mut audit = Log::open(places.clone(), "audit").await;
        audit
            .alter(&[("segment.ms", "100"), ("local.retention.ms", "1")])
            .await;
        audit.append(2).await;
        audit.wait_until_tiered().await;
        audit.delete_records(100).await;
        cluster.stop_all().await;
        cluster
            .ids()
            .into_iter()
            .for_each(|id| doctor(cluster.node(id)));
        start_all(&mut cluster).await;
        audit.assert_holds(100).await;
        wait_for_backups(&bucket, 3).await;
        let now = bucket.keys();
        assert!(
            before.iter().all(|key| now.contains(key)),
            "the original's objects stay"
        );
        cluster.kill9_all();

        let mut alone = prepare(&bucket, SHARED);
        alone.set("node.id", "7");
        let registry = Rest::on(&mut alone, REGISTRY);
        let report = recover(&alone, &["--cluster", plan, "--brokers", "7"]);
        assert_row(&report, "audit", (100, 420), "tiered");
        let adopted = value(&report, &format!("{ADOPTED}="));
        assert!(
            adopted.contains(original) && adopted.contains(plan),
            "{adopted}"
        );
        age_markers(&bucket);
        alone.set(ADOPTED, adopted);
        // The first sweep waits for a round without a retention check.
        alone.set("log.retention.check.interval.ms", "1000");
        alone.restart().await;
        let audit = audit.at(alone.address);
        audit.assert_holds(100).await;
        assert_eq!(committed_keys(&table.at(alone.address)).await, "key t2 t1");
        assert_metadata(&audit.places, registry).await;
        bucket.wait_for_exactly(&audit, 100).await;
        wait_for(
            "the end of the adopted backups and of the plan",
            async || {
                let mut keys = backup_keys(&bucket, "");
                keys.retain(|key| {
                    key.starts_with(original) || key.starts_with(plan) || age(key).1 == 0
                });
                keys.is_empty().then_some(()).ok_or(format!("{keys:?}"))
            },
        )
        .await;
        wait_until_healthy(alone.address).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dedicated_controllers_are_restored_from_s3_full_only() {
    within(TEST_SECONDS, "a restore", async {
        let bucket = Bucket::s3();
        let mut cluster = Cluster::prepare_apart(&[SETTINGS, &[OFTEN]].concat());
        for id in cluster.ids() {
            cluster.on_host(id).for_each(|node| bucket.configure(node));
        }
        start_all(&mut cluster).await;
        let mut audit = Log::create(cluster.places(), "audit", &[]).await;
        let mut table = Log::create(cluster.places(), "table", COMPACTED).await;
        audit.append(20).await;
        audit.wait_until_tiered().await;
        put(&mut table, "key", Some("value")).await;
        // Only brokers that lead something keep a backup.
        let wide = "topic create wide --partitions 6";
        admin(&cluster.places(), wide, "");
        wait_for_backups(&bucket, 3).await;
        cluster.kill9_all();
        for id in cluster.ids() {
            cluster.on_host(id).for_each(destroy);
        }

        assert_refused(cluster.node(1), &[], "not a controller");
        let report = recover(cluster.controller_beside(1).expect("a controller"), &[]);
        let plan = ["--plan", value(&report, "--plan=")];
        for id in cluster.ids() {
            recover(cluster.node(id), &plan);
        }
        start_all(&mut cluster).await;
        audit.assert_holds(0).await;
        put(&mut table, "key", None).await;
        cluster.node(1).kill9();
        cluster.wait_for_in_sync(&[2, 3]).await;
        assert_same(&table.read(0, READ_COMMITTED).await, &table.records);
    })
    .await;
}
