//! Four nodes whose Raft groups were split, and whose voters are no longer those of their configuration.

use std::collections::BTreeMap;
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use ottla_tests::batch::{Batch, Record};
use ottla_tests::cluster::{Cluster, NODES, wait_for};
use ottla_tests::places::{Places, settled};
use ottla_tests::within;
use serde_json::{Value, json};

use crate::cluster::splits::{column, create, ottla, plan};
use crate::recovery::voters::wait_for_voters;
use crate::upgrade::data_directories::{assert_doctor_passes, produce, read};
use crate::upgrade::features::raise_to_newest;
use crate::upgrade::fixture::{self, Fixture, LEVEL_TWO};

const ARCHIVE: &str = "level-2-cluster";
/// Also the name of the consumer group.
const TOPIC: &str = "orders";
const PARTITIONS: i32 = 8;
/// The archive has one batch in each partition from before the splits, and one from after them.
const BATCHES: i32 = 2;
const BROKER_PORT: u16 = 10_992;
const CONTROLLER_PORT: u16 = 10_993;
const SETTINGS: &[(&str, &str)] = &[
    ("ottla.rebalance.enable", "false"),
    ("broker.heartbeat.interval.ms", "300"),
    ("leader.imbalance.check.interval.seconds", "1"),
];

/// A node uses its stored voters only while its quorum setting is unchanged, so the addresses are always the same.
fn address(id: i32, port: u16) -> SocketAddr {
    ([127, 94, 2, id as u8], port).into()
}

fn voter(id: i32) -> String {
    format!("{id}@{}", address(id, CONTROLLER_PORT))
}

/// Keeps other runs of this test away from the addresses.
async fn reserve_addresses() -> UdpSocket {
    let bind = async || UdpSocket::bind(address(1, BROKER_PORT)).map_err(|e| e.to_string());
    wait_for("the end of another run", bind).await
}

/// Nodes 1 to 3 name each other as voters. Node 4 also names itself.
fn prepare() -> Cluster {
    let mut cluster = Cluster::prepare(SETTINGS);
    cluster.add_broker();
    cluster.expect_spread_replicas();
    for id in cluster.ids() {
        let voters = Vec::from_iter((1..=id.max(3)).map(voter));
        let node = cluster.node(id);
        node.address = address(id, BROKER_PORT);
        let (own, controller) = (node.listener(), address(id, CONTROLLER_PORT));
        node.set("process.roles", "broker,controller");
        node.set("controller.quorum.voters", &voters.join(","));
        node.set("listeners", &format!("{own},CONTROLLER://{controller}"));
        node.set("advertised.listeners", &own);
    }
    cluster
}

/// Sends the producer's batch with this number to every partition, and commits the offset after it.
async fn write_round(places: &Places, producer_id: i64, number: i32) {
    for partition in 0..PARTITIONS {
        let record = Record::of(format!("batch {number} of {partition}"), 1_000);
        let batch = Batch::plain(vec![record]).by(producer_id, 0, number);
        let offset = i64::from(number);
        assert_eq!(produce(places, TOPIC, partition, batch).await, (0, offset));
        settled("commit", async || {
            let mut coordinator = places.coordinator(TOPIC).await?;
            coordinator
                .commit(TOPIC, TOPIC, partition, offset + 1)
                .await
        })
        .await;
    }
}

/// The replicas, records and committed offset of each partition.
async fn contents(cluster: &Cluster) -> Value {
    let (places, mut contents) = (cluster.places(), BTreeMap::new());
    let metadata = cluster.connect(1).await.metadata(TOPIC).await;
    for partition in &metadata.expect("a response").topics[0].partitions {
        let index = partition.partition_index;
        let mut replicas = Vec::from_iter(partition.replica_nodes.iter().map(|id| id.0));
        replicas.sort_unstable();
        let records = read(&places, TOPIC, index).await.into_iter();
        let records = Vec::from_iter(records.map(|(offset, record)| {
            json!([
                offset,
                String::from_utf8_lossy(&record.value.unwrap_or_default())
            ])
        }));
        let committed = settled("committed offset", async || {
            let mut coordinator = places.coordinator(TOPIC).await?;
            coordinator.committed(TOPIC, TOPIC, index).await
        });
        let stored =
            json!({"replicas": replicas, "records": records, "committed": committed.await});
        contents.insert(index.to_string(), stored);
    }
    json!(contents)
}

async fn open(fixture: &Fixture) {
    let mut cluster = prepare();
    for id in cluster.ids() {
        fixture.restore(id, cluster.node(id));
        assert_doctor_passes(cluster.node(id), &fixture.release);
    }
    cluster.spawn_all();
    cluster.wait_until_whole().await;
    if fixture.is_raised {
        raise_to_newest(&cluster.places()).await;
        cluster.kill9_all();
        cluster.spawn_all();
        cluster.wait_until_whole().await;
    }
    wait_for_voters(address(1, BROKER_PORT), &[2, 3, 4]).await;
    assert_eq!(contents(&cluster).await, fixture.expected["contents"]);

    ottla(&cluster, &format!("cluster add-controller {}", voter(1)));
    wait_for_voters(address(1, BROKER_PORT), &[1, 2, 3, 4]).await;
    create(&cluster, "new", 1, &[]).await;
    // The first round repeats the release's last one, so its batches are duplicates.
    let producer_id = fixture.expected["producer_id"].as_i64();
    for number in [BATCHES - 1, BATCHES] {
        write_round(&cluster.places(), producer_id.expect("an id"), number).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn split_groups_and_changed_voters_continue() {
    let _addresses = reserve_addresses().await;
    for fixture in Fixture::at_both_levels(LEVEL_TWO, ARCHIVE) {
        within(300, ARCHIVE, open(&fixture)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes the fixtures of a release: see tests/fixtures/README.md"]
async fn write_fixtures() {
    let _addresses = reserve_addresses().await;
    let mut cluster = prepare();
    NODES.into_iter().for_each(|id| cluster.node(id).spawn());
    cluster.wait_for_in_sync(&NODES).await;
    create(&cluster, TOPIC, PARTITIONS, &[("retention.ms", "-1")]).await;
    let places = Places::of(&NODES.map(|id| address(id, BROKER_PORT)));
    let init = async || places.any().await?.init_producer_id().await;
    let (producer_id, _) = settled("a producer id", init).await;
    write_round(&places, producer_id, 0).await;

    cluster.node(4).spawn();
    cluster.wait_until_whole().await;
    ottla(&cluster, &format!("cluster add-controller {}", voter(4)));
    ottla(&cluster, "cluster remove-controller 1");
    let alter = "broker alter --defaults --config ottla.rebalance.enable";
    let replicas = |plan: &Value| column(plan, "groups").iter().sum::<u64>();
    let before = replicas(&plan(&cluster));
    ottla(
        &cluster,
        &format!("{alter}=true --config ottla.rebalance.split.bytes=1"),
    );
    wait_for("splits and moves", async || {
        tokio::time::sleep(Duration::from_millis(500)).await;
        let plan = plan(&cluster);
        let is_done = plan["steps"] == json!([])
            && replicas(&plan) > before
            && !column(&plan, "groups").contains(&0);
        is_done.then_some(()).ok_or(plan.to_string())
    })
    .await;
    ottla(&cluster, &format!("{alter}=false"));
    cluster.wait_until_whole().await;
    write_round(&places, producer_id, 1).await;

    let expected = json!({"producer_id": producer_id, "contents": contents(&cluster).await});
    cluster.kill9_all();
    let directories = Vec::from_iter(cluster.ids().into_iter().map(|id| cluster.node(id).data()));
    fixture::save(ARCHIVE, &directories, expected);
}
