//! One of three disks fills up, while the others have plenty of room: nothing acknowledged is lost, the others go on, and
//! the node comes back by itself once retention gives it space.

use bytes::Bytes;
use ottla_tests::batch::{Batch, Record, now_ms};
use ottla_tests::client::Topic;
use ottla_tests::cluster::{Cluster, wait_for};
use ottla_tests::disk::{Disk, SmallDisk};
use ottla_tests::load::Load;
use ottla_tests::places::Places;

use super::restarts::{end, judge};
use super::{SHAPE, alone};

const MB: u64 = 1 << 20;
/// The node whose disk is small.
const SMALL: i32 = 2;
const DISK_BYTES: u64 = 700 * MB;
const FAT: &str = "fat";
const PARTITIONS: i32 = 3;
const RECORD_BYTES: usize = 900_000;
/// What goes to the others while the disk is full: far more than its reserve.
const BEYOND_BYTES: u64 = 300 * MB;
const BATCHES: u64 = 200;

/// Gives the small node a file system of its own, or what looks like one where this is not root. It goes away with
/// what is returned.
fn make_small(cluster: &mut Cluster) -> (Option<SmallDisk>, Option<Disk>) {
    let node = cluster.node(SMALL);
    if let Some(disk) = SmallDisk::mount(DISK_BYTES) {
        node.set_data(disk.path().join("data"));
        return (Some(disk), None);
    }
    let disk = Disk::new(&node.data());
    disk.set_quota(DISK_BYTES);
    for (key, value) in disk.environment() {
        node.set_environment(key, &value);
    }
    (None, Some(disk))
}

/// Sends large records until `enough` says so, whoever leads and whatever is refused; how many were acknowledged.
async fn send(places: &Places, enough: impl Fn(u64) -> bool) -> u64 {
    let batch: Bytes = Batch::plain(vec![Record::of(vec![b'x'; RECORD_BYTES], now_ms())]).encode();
    let mut acknowledged = 0;
    for partition in (0..PARTITIONS).cycle() {
        if enough(acknowledged) {
            break;
        }
        let sent = async {
            let mut leader = places.leader(FAT, partition).await.ok()?;
            let answer = leader.produce(FAT, partition, batch.clone()).await.ok()?;
            (answer.error_code == 0).then_some(())
        };
        match sent.await {
            Some(()) => acknowledged += 1,
            None => tokio::time::sleep(std::time::Duration::from_millis(20)).await,
        }
    }
    acknowledged
}

/// Waits until others lead what the small node led.
async fn wait_for_others_to_lead(cluster: &Cluster) {
    wait_for("other leaders", async || {
        let topics = cluster.topics(1).await.map_err(|e| e.to_string())?;
        let mut partitions = topics.iter().flat_map(|topic| &topic.partitions);
        match partitions.find(|partition| partition.leader_id.0 == SMALL) {
            None => Ok(()),
            Some(led) => Err(format!("{led:?}")),
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_stops_its_node_only() {
    alone(500, "one full disk", async |mut random| {
        let mut cluster = Cluster::prepare(&[
            ("log.retention.check.interval.ms", "200"),
            ("log.initial.task.delay.ms", "0"),
        ]);
        let _disk = make_small(&mut cluster);
        cluster.spawn_all();
        cluster.wait_until_whole().await;
        let topic = Topic {
            name: FAT,
            partitions: PARTITIONS,
            configs: &[("retention.ms", "-1")],
        };
        cluster.connect(1).await.create_topic(topic).await.unwrap();
        let mut load = Load::start(cluster.places(), "load", SHAPE, &mut random).await;
        load.allow(BATCHES as usize);
        load.wait_for_acknowledged(BATCHES).await;

        // It leads a third of the partitions, and follows in the others.
        let is_full = || {
            cluster
                .log(SMALL)
                .contains("disk full: new records are refused")
        };
        let sent = send(&cluster.places(), |_| is_full()).await;
        println!("full after {sent} large records");
        // A flush may free some of it again: it has to stay full.
        let places = cluster.places();
        tokio::select! {
            _ = send(&places, |_| false) => unreachable!("there is always more"),
            () = wait_for_others_to_lead(&cluster) => {}
        }
        let beyond = BEYOND_BYTES / RECORD_BYTES as u64;
        send(&cluster.places(), |acknowledged| acknowledged >= beyond).await;
        let before = load.acknowledged_batches();
        load.allow(BATCHES as usize);
        load.wait_for_acknowledged(before + BATCHES).await;
        let log = cluster.log(SMALL);
        assert!(
            !log.contains("writes are blocked until space is available"),
            "its reserve is gone"
        );

        // Nobody touches the node: what the others delete gives it room.
        let mut connection = cluster.connect(1).await;
        let kept = (20 * MB).to_string();
        connection
            .alter_topic(FAT, "retention.bytes", &kept)
            .await
            .unwrap();
        cluster.wait_until_whole().await;
        load.allow(BATCHES as usize);
        load.wait_for_acknowledged(before + 2 * BATCHES).await;
        let stopped = end(&mut cluster, load).await;
        judge(&mut cluster, &stopped).await;
    })
    .await;
}
