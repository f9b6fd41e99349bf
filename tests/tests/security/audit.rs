//! The security audit log of real processes.

mod crashes;

use std::net::SocketAddr;

use kafka_protocol::messages::AlterPartitionReassignmentsRequest;
use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use ottla_tests::batch::{Batch, read_all};
use ottla_tests::broker::Broker;
use ottla_tests::client::{Connection, FetchAsk, Topic, checked, code, text};
use ottla_tests::cluster::{Cluster, wait_for};
use ottla_tests::security::{Operation, Resource, Sasl, Security, allowing};
use ottla_tests::within;
use serde_json::{Value, json};

pub const TOPIC: &str = "__security_audit";
pub const CHANGES: i32 = 0;
pub const LOGINS: i32 = 1;
pub const REFUSALS: i32 = 2;
const TEST_SECONDS: u64 = 180;

pub async fn read(address: SocketAddr, topic: &str, partition: i32) -> Result<Vec<Value>, String> {
    let read = async {
        let leader = Connection::open(address)
            .await?
            .leader(topic, partition)
            .await?;
        let (mut leader, mut records) = (Connection::open(leader).await?, Vec::new());
        loop {
            let data = leader
                .fetch(FetchAsk::of(topic, partition, records.len() as i64))
                .await?;
            checked("Fetch", data.error_code, ())?;
            let batches = read_all(data.records.unwrap_or_default()).expect("whole batches");
            let values = batches
                .into_iter()
                .flat_map(|b| b.records)
                .filter_map(|(_, r)| r.value);
            records
                .extend(values.map(|value| serde_json::from_slice::<Value>(&value).expect("JSON")));
            if records.len() as i64 >= data.high_watermark {
                return Ok::<_, ottla_tests::client::ClientError>(records);
            }
        }
    };
    read.await.map_err(|error| error.to_string())
}

fn has(record: &Value, fields: &Value) -> bool {
    let fields = fields.as_object().expect("an object");
    fields.iter().all(|(key, value)| record[key] == *value)
}

/// Waits for a record with these fields.
pub async fn recorded(address: SocketAddr, partition: i32, fields: Value) -> Value {
    recorded_in(address, TOPIC, partition, fields).await
}

pub async fn recorded_in(address: SocketAddr, topic: &str, partition: i32, fields: Value) -> Value {
    let look = async || {
        let records = read(address, topic, partition).await?;
        let found = records.iter().find(|record| has(record, &fields)).cloned();
        found.ok_or_else(|| format!("not among {:?}", &records[..records.len().min(20)]))
    };
    wait_for(&format!("an audit record with {fields}"), look).await
}

fn topic(name: &str) -> Topic<'_> {
    Topic {
        name,
        partitions: 1,
        configs: &[],
    }
}

async fn fail_login(security: &Security, address: SocketAddr, user: &str) {
    let login = security
        .tls()
        .with_sasl(Sasl::plain(user, "a-wrong-password"));
    assert!(Connection::open_as(address, &login).await.is_err());
}

#[tokio::test]
async fn logins_denials_and_changes_are_recorded_in_a_protected_topic() {
    within(TEST_SECONDS, "the audit log", async {
        let (broker, security) = Broker::start_secured(&[]).await;
        let address = broker.address;
        let mut admin = Connection::open(address).await.unwrap();
        admin.create_topic(topic("orders")).await.unwrap();
        let mut bob = security.connect(address, "bob").await;
        let batch = Batch::filled(1, 10).encode();
        let refused = bob.produce("orders", 0, batch.clone()).await.unwrap();
        assert_eq!(refused.error_code, code::TOPIC_AUTHORIZATION_FAILED);
        fail_login(&security, address, "eve\n\"x").await;

        let created = json!({"event": "change", "principal": "User:admin", "api": "CreateTopics",
            "resource": "orders", "outcome": "OK", "count": 1, "address": address.ip().to_string()});
        let created = recorded(address, CHANGES, created).await;
        assert!(created["time"].as_str().unwrap().ends_with('Z') && created["id"].is_string());
        let login = json!({"event": "login", "principal": "User:bob", "listener": "SASL_SSL", "mechanism": "PLAIN"});
        recorded(address, LOGINS, login).await;
        let denied = json!({"event": "denied", "principal": "User:bob", "api": "Produce", "operation": "WRITE",
            "resource_type": "TOPIC", "resource": "orders"});
        recorded(address, REFUSALS, denied).await;
        let failed = recorded(address, REFUSALS, json!({"event": "login_failed", "user": "eve\n\"x"})).await;
        assert!(!failed.to_string().contains("a-wrong-password"), "{failed}");

        let forged = admin.produce(TOPIC, CHANGES, batch.clone()).await.unwrap();
        assert_eq!(forged.error_code, code::INVALID_TOPIC_EXCEPTION);
        admin.set_client_id("__admin_client");
        let forged = admin.produce(TOPIC, CHANGES, batch).await.unwrap();
        assert_eq!(forged.error_code, code::INVALID_TOPIC_EXCEPTION);
        assert!(admin.delete_topic(TOPIC).await.is_err());
        assert!(admin.delete_records(TOPIC, CHANGES, 1).await.is_err());
        assert!(admin.alter_topic(TOPIC, "retention.ms", "1").await.is_err());
        assert_eq!(read(address, TOPIC, CHANGES).await.unwrap()[1], created);

        let unread = bob.fetch(FetchAsk::of(TOPIC, CHANGES, 0)).await.unwrap();
        assert_eq!(unread.error_code, code::TOPIC_AUTHORIZATION_FAILED);
        let acl = allowing("bob", Operation::Read, Resource::Topic(TOPIC));
        admin.create_acls(&[acl]).await.unwrap();
        let data = bob.fetch(FetchAsk::of(TOPIC, CHANGES, 0)).await.unwrap();
        assert!(data.error_code == 0 && data.high_watermark > 0, "{data:?}");
        recorded(address, CHANGES, json!({"api": "CreateAcls"})).await;
    })
    .await;
}

#[tokio::test]
async fn unpinning_is_authorized_and_recorded_like_a_reassignment() {
    const UNPIN_TAG: i32 = 20_312;
    within(TEST_SECONDS, "unpinning", async {
        let (broker, security) = Broker::start_secured(&[]).await;
        let mut admin = Connection::open(broker.address).await.unwrap();
        admin.create_topic(topic("orders")).await.unwrap();
        let partition = ReassignablePartition::default().with_replicas(Some(Vec::new()));
        let orders = ReassignableTopic::default()
            .with_name(text("orders").into())
            .with_partitions(vec![partition]);
        let unpin = AlterPartitionReassignmentsRequest::default()
            .with_topics(vec![orders])
            .with_unknown_tagged_field(UNPIN_TAG, Default::default());
        let mut bob = security.connect(broker.address, "bob").await;
        let refused = bob.call(0, &unpin).await.unwrap();
        assert_eq!(refused.error_code, code::CLUSTER_AUTHORIZATION_FAILED);
        admin.call(0, &unpin).await.unwrap();
        let change = json!({"event": "change", "principal": "User:admin", "resource": "orders",
            "detail": "unpin partition 0", "outcome": "OK"});
        recorded(broker.address, CHANGES, change).await;
    })
    .await;
}

#[tokio::test]
async fn floods_are_counted_and_a_stopping_broker_flushes() {
    within(TEST_SECONDS, "a flood of denials", async {
        let (mut broker, security) = Broker::start_secured(&[]).await;
        let address = broker.address;
        let mut bob = security.connect(address, "bob").await;
        let batch = Batch::filled(1, 10).encode();
        let names = (0..1100).map(|n| format!("topic-{n}"));
        for name in std::iter::repeat_n("orders".to_owned(), 200).chain(names) {
            bob.produce(&name, 0, batch.clone()).await.unwrap();
        }
        let mut admin = Connection::open(address).await.unwrap();
        admin.create_topic(topic("last")).await.unwrap();
        broker.terminate().await;
        broker.set("ottla.security.audit.retention.bytes", "2000000");
        broker.restart().await;

        recorded(address, CHANGES, json!({"resource": "last"})).await;
        let records = read(address, TOPIC, REFUSALS).await.unwrap();
        let count = |fields: Value| -> (usize, u64) {
            let matching = records.iter().filter(|record| has(record, &fields));
            let counts: Vec<_> = matching.map(|r| r["count"].as_u64().unwrap()).collect();
            (counts.len(), counts.iter().sum())
        };
        let (repeats, denied) = (
            count(json!({"resource": "orders"})),
            count(json!({"event": "denied"})),
        );
        assert!(repeats.0 <= 4 && repeats.1 == 200, "{repeats:?}");
        let dropped = count(json!({"event": "dropped", "kind": "refusals"}));
        assert_eq!((denied.1 + dropped.1, dropped.0), (1300, 1));

        let applied = async || match broker
            .log()
            .contains("applied ottla.security.audit.retention")
        {
            true => Ok(()),
            false => Err("not logged".to_owned()),
        };
        wait_for("the new retention", applied).await;
    })
    .await;
}

#[tokio::test]
async fn an_unsecured_broker_records_nothing() {
    within(TEST_SECONDS, "no audit log", async {
        let mut broker = Broker::start().await;
        let mut connection = Connection::open(broker.address).await.unwrap();
        connection.create_topic(topic("orders")).await.unwrap();
        broker.terminate().await;
        broker.restart().await;
        let mut connection = Connection::open(broker.address).await.unwrap();
        let topics = connection.metadata(TOPIC).await.unwrap().topics;
        assert_eq!(topics[0].error_code, code::UNKNOWN_TOPIC_OR_PARTITION);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_delivers_also_after_the_leader_is_lost_full_only() {
    within(TEST_SECONDS, "the audit log of a cluster", async {
        let mut cluster = Cluster::prepare_apart(&[("offsets.topic.replication.factor", "3")]);
        let security = Security::generate();
        cluster.secure(&security);
        cluster.spawn_all();
        cluster.wait_until_whole().await;
        let (ids, first) = (cluster.ids(), cluster.node(1).address);
        let brokers: Vec<_> = ids.iter().map(|id| cluster.node(*id).address).collect();
        for (n, address) in brokers.iter().chain(cluster.voters()).enumerate() {
            let user = format!("user-{n}");
            fail_login(&security, *address, &user).await;
            recorded(first, REFUSALS, json!({"user": user})).await;
        }

        let leader = cluster.leader(1, TOPIC, REFUSALS).await;
        cluster.node(leader).kill9();
        let other = ids.into_iter().find(|id| *id != leader).unwrap();
        let address = cluster.node(other).address;
        fail_login(&security, address, "meanwhile").await;
        recorded(
            address,
            REFUSALS,
            json!({"user": "meanwhile", "node": other}),
        )
        .await;
    })
    .await;
}
