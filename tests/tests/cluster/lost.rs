//! A node that comes back with another disk, and a majority that is gone.

use std::collections::BTreeMap;

use ottla_tests::client::{Topic, checked};
use ottla_tests::cluster::{Cluster, NODES, wait_for};
use ottla_tests::history;
use ottla_tests::load::Load;
use ottla_tests::places::{Places, settled};

use super::restarts::{end, judge};
use super::{SHAPE, alone};

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_disk_is_made_good_and_one_more_node_may_go() {
    alone(400, "lost disk", async |mut random| {
        let mut cluster = Cluster::start(&[]).await;
        let mut load = Load::start(cluster.places(), "load", SHAPE, &mut random).await;
        more(&mut load).await;
        let lost = NODES[random.below(3) as usize];
        let others: Vec<_> = NODES.into_iter().filter(|id| *id != lost).collect();
        cluster.node(lost).kill9();
        more(&mut load).await;
        // Only a replica that has left the ones in sync is seen to be one of them again.
        cluster.wait_for_in_sync(&others).await;
        cluster.node(lost).wipe();
        cluster.node(lost).spawn();
        more(&mut load).await;
        cluster.wait_until_whole().await;

        // What is acknowledged from here on needs the new replica.
        let gone = others[random.below(2) as usize];
        cluster.node(gone).kill9();
        more(&mut load).await;
        let stopped = load.stop().await;
        println!("node {lost} lost its disk, node {gone} is down");
        stopped.assert_sequences_known().await;
        stopped.check().await;
        cluster.node(gone).spawn();
        cluster.wait_until_whole().await;
        judge(&mut cluster, &stopped).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_minority_acknowledges_nothing() {
    alone(400, "minority", async |mut random| {
        let mut cluster = Cluster::start(&[]).await;
        let places = cluster.places();
        let mut load = Load::start(places.clone(), "load", SHAPE, &mut random).await;
        more(&mut load).await;
        make(&places, "alone").await;
        cluster.wait_until_whole().await;

        let left = NODES[random.below(3) as usize];
        let others: Vec<_> = NODES.into_iter().filter(|id| *id != left).collect();
        let mut survivor = cluster.connect(left).await;
        for id in &others {
            cluster.node(*id).kill9();
        }
        for partition in 0..SHAPE.partitions {
            let record = history::batch(0, partition, 100);
            let answer = survivor.produce("alone", partition, record).await;
            println!("node {left} alone, partition {partition}: {answer:?}");
            match answer {
                Ok(answer) => assert_ne!(answer.error_code, 0, "acknowledged: {answer:?}"),
                // No answer is none, and the connection cannot be used for another question.
                Err(_) => survivor = cluster.connect(left).await,
            }
        }
        for id in &others {
            cluster.node(*id).spawn();
        }
        cluster.wait_until_whole().await;
        for partition in 0..SHAPE.partitions {
            append(&places, "alone", partition).await;
        }
        more(&mut load).await;
        let stopped = end(&mut cluster, load).await;
        judge(&mut cluster, &stopped).await;
    })
    .await;
}

/// Nobody else has what a single replica had: its disk may come back. Once the operator accepts that it does not, its
/// partitions are empty, and clients go on.
#[tokio::test(flavor = "multi_thread")]
async fn single_replicas_on_a_lost_disk_begin_anew_once_that_is_accepted() {
    alone(300, "lost single replicas", async |mut random| {
        let mut cluster = Cluster::start(&[("default.replication.factor", "1")]).await;
        let places = cluster.places();
        make(&places, "single").await;
        for partition in 0..SHAPE.partitions {
            assert_eq!(append(&places, "single", partition).await, 0);
        }
        let lost = NODES[random.below(3) as usize];
        let before = leaders(&cluster, "single").await;
        cluster.node(lost).kill9();
        cluster.node(lost).wipe();
        start_again(&mut cluster, lost, false).await;
        let log = cluster.log(lost);
        assert!(
            log.contains("--override ottla.storage.accept.loss"),
            "{log}"
        );
        // New ones are not among those that nobody leads.
        make(&places, "later").await;
        for partition in 0..SHAPE.partitions {
            assert_eq!(append(&places, "later", partition).await, 0);
        }
        let now = leaders(&cluster, "single").await;
        for (partition, (leader, _)) in &before {
            let is_led = now[partition].0 >= 0;
            assert_eq!(is_led, *leader != lost, "partition {partition}: {now:?}");
        }

        start_again(&mut cluster, lost, true).await;
        for (partition, (leader, _)) in &before {
            let offset = append(&places, "single", *partition).await;
            assert_eq!(offset, i64::from(*leader != lost), "partition {partition}");
        }
        // Clients go by no metadata that has an older leader epoch than they know.
        wait_for("higher leader epochs", async || {
            let now = leaders(&cluster, "single").await;
            let mut each = now.iter().map(|(partition, now)| (now, &before[partition]));
            let fits = each.all(|(now, then)| now.0 == then.0 && (now.1 > then.1 || now.0 != lost));
            fits.then_some(())
                .ok_or(format!("{before:?}, then {now:?}"))
        })
        .await;
        start_again(&mut cluster, lost, false).await;
        for partition in 0..SHAPE.partitions {
            assert!(append(&places, "single", partition).await > 0);
            assert_eq!(append(&places, "later", partition).await, 1);
        }
    })
    .await;
}

async fn start_again(cluster: &mut Cluster, id: i32, accept_loss: bool) {
    let node = cluster.node(id);
    if node.is_running() {
        node.kill9();
    }
    node.set("ottla.storage.accept.loss", &accept_loss.to_string());
    node.spawn();
    node.wait_until_up().await;
}

async fn make(places: &Places, name: &str) {
    let topic = Topic {
        name,
        partitions: SHAPE.partitions,
        configs: &[],
    };
    let mut connection = places.any().await.expect("the broker is up");
    connection.create_topic(topic).await.expect("a topic");
}

/// Each partition's leader and leader epoch.
async fn leaders(cluster: &Cluster, name: &str) -> BTreeMap<i32, (i32, i32)> {
    let mut connection = cluster.connect(1).await;
    let told = connection.metadata(name).await.expect("answered");
    let partitions = told.topics[0].partitions.iter();
    let each = partitions.map(|p| (p.partition_index, (p.leader_id.0, p.leader_epoch)));
    each.collect()
}

/// Waits until a record is acknowledged; its offset.
async fn append(places: &Places, topic: &str, partition: i32) -> i64 {
    settled("the leader acknowledges", async || {
        let mut leader = places.leader(topic, partition).await?;
        let record = history::batch(1, partition, 100);
        let answer = leader.produce(topic, partition, record).await?;
        checked("Produce", answer.error_code, answer.base_offset)
    })
    .await
}

async fn more(load: &mut Load) {
    const BATCHES: u64 = 300;
    let before = load.acknowledged_batches();
    load.allow(BATCHES as usize);
    load.wait_for_acknowledged(before + BATCHES).await;
}
