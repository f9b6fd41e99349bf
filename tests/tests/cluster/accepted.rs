//! A node that lost synced data, which its operator accepts: it comes back as another replica, and what only it had is
//! served as far as it is whole.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use kafka_protocol::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopic};
use kafka_protocol::messages::{BrokerId, CreateTopicsRequest, ElectLeadersRequest};
use ottla_tests::batch::read_all;
use ottla_tests::client::{ClientError, Connection, FetchAsk, Topic, checked, text};
use ottla_tests::cluster::{Cluster, wait_for};
use ottla_tests::damage::{cut, files, flip};
use ottla_tests::history::{batch, name_of};
use ottla_tests::places::{Places, settled};

use super::alone;

const SHARED: &str = "shared";
const ONLY_HERE: &str = "only-here";
const RECORDS: u64 = 400;
const VALUE_BYTES: usize = 2000;
/// The damage is in the middle of the newest log: at least what was written before it is whole.
const LEAST_FOUND: usize = 100;
const CREATE_TOPICS: i16 = 5;
const ELECT_LEADERS: i16 = 2;
const VICTIM: i32 = 3;

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_lost_data_comes_back_as_another_replica_full_only() {
    alone(400, "an accepted loss", async |_| {
        let mut cluster = Cluster::start(&[("log.retention.ms", "-1")]).await;
        let places = cluster.places();
        let mut connection = cluster.connect(1).await;
        let shared = Topic {
            name: SHARED,
            partitions: 1,
            configs: &[],
        };
        connection.create_topic(shared).await.expect("a topic");
        create_on(&mut connection, ONLY_HERE, &[VICTIM]).await;
        for number in 0..RECORDS {
            for topic in [SHARED, ONLY_HERE] {
                send(&places, topic, number).await;
            }
        }
        let before = directory_id(&cluster.node(VICTIM).data());
        cluster.node(VICTIM).kill9();
        damage(&cluster.node(VICTIM).data());
        cluster.node(VICTIM).spawn();
        let ended = cluster.node(VICTIM).up_or_ended().await;
        assert!(!ended.expect_err("it must not start").success());

        cluster
            .node(VICTIM)
            .set("ottla.storage.accept.loss", "true");
        cluster.node(VICTIM).restart().await;
        let after = directory_id(&cluster.node(VICTIM).data());
        assert_ne!(before, after, "it has forgotten what it promised");
        let found = settled("what only it had", async || {
            let mut leader = places.leader(ONLY_HERE, 0).await?;
            numbers(&mut leader, ONLY_HERE).await
        })
        .await;
        let lost = RECORDS as usize - found.len();
        println!("{lost} of {RECORDS} records are lost where there was one replica");
        assert!(found.len() >= LEAST_FOUND, "{lost} records are lost");
        send(&places, ONLY_HERE, RECORDS).await;
        connection.delete_topic(ONLY_HERE).await.expect("deleted");
        wait_for("one topic less", async || {
            let topics = cluster.topics(1).await.map_err(|e| e.to_string())?;
            match topics.len() {
                1 => Ok(()),
                _ => Err(format!("{topics:?}")),
            }
        })
        .await;
        cluster.wait_until_whole().await;

        // From here on its copies count. The key does no harm where nothing is lost.
        cluster.node(VICTIM).terminate().await;
        cluster.node(VICTIM).restart().await;
        assert_eq!(directory_id(&cluster.node(VICTIM).data()), after);
        cluster.wait_until_whole().await;
        cluster.node(1).kill9();
        send(&places, SHARED, RECORDS).await;
        let found = settled("what others had, too", async || {
            let mut leader = places.leader(SHARED, 0).await?;
            numbers(&mut leader, SHARED).await
        })
        .await;
        assert_eq!(found.len() as u64, RECORDS + 1, "nothing is lost");
        cluster.node(1).spawn();
        cluster.wait_until_whole().await;
        cluster.stop_all().await;
    })
    .await;
}

/// The first record of a WAL names the directory's owner after the first start, and holds the loss count after a loss.
#[tokio::test(flavor = "multi_thread")]
async fn every_further_loss_gives_another_replica() {
    alone(400, "repeated losses", async |_| {
        let mut cluster = Cluster::start(&[
            ("ottla.storage.accept.loss", "true"),
            ("log.retention.ms", "-1"),
            ("broker.heartbeat.interval.ms", "500"),
            ("broker.session.timeout.ms", "3000"),
        ])
        .await;
        let (places, data) = (cluster.places(), cluster.node(VICTIM).data());
        create_on(&mut cluster.connect(1).await, SHARED, &[VICTIM, 1, 2]).await;
        let newest_log = || files(&data, ".log").pop().expect("a log");
        let mut identities = BTreeSet::from([directory_id(&data)]);
        for round in 0..3 {
            let end = 30 * (round + 1);
            for number in end - 30..end {
                send(&places, SHARED, number).await;
            }
            cluster.node(VICTIM).kill9();
            damage(&data);
            flip(&newest_log(), 30, 0);
            if round == 2 {
                interrupt_acceptance(&mut cluster).await;
                cut(&newest_log(), 0);
            }
            cluster.node(VICTIM).restart().await;
            assert!(identities.insert(directory_id(&data)), "round {round}");
            cluster.wait_until_whole().await;
            let found = settled("the victim leads", async || {
                let mut victim = cluster.connect(VICTIM).await;
                let elect = ElectLeadersRequest::default().with_topic_partitions(None);
                victim.call(ELECT_LEADERS, &elect).await?;
                numbers(&mut victim, SHARED).await
            })
            .await;
            assert_eq!(found, (0..end).collect(), "round {round}");
            cluster.wait_until_whole().await;
        }
    })
    .await;
}

/// Kills the victim after it has counted the loss, and before it has a new `directory.id`.
async fn interrupt_acceptance(cluster: &mut Cluster) {
    cluster.node(1).kill9();
    cluster.node(2).kill9();
    let known = cluster.log(VICTIM).len();
    cluster.node(VICTIM).spawn();
    wait_for("a counted loss", async || {
        let log = cluster.log(VICTIM).split_off(known);
        log.contains("this node lost data").then_some(()).ok_or(log)
    })
    .await;
    cluster.node(VICTIM).kill9();
    cluster.node(1).spawn();
    cluster.node(2).spawn();
}

async fn create_on(connection: &mut Connection, name: &str, nodes: &[i32]) {
    let assignment = CreatableReplicaAssignment::default()
        .with_partition_index(0)
        .with_broker_ids(nodes.iter().copied().map(BrokerId).collect());
    let topic = CreatableTopic::default()
        .with_name(text(name).into())
        .with_num_partitions(-1)
        .with_replication_factor(-1)
        .with_assignments(vec![assignment]);
    let request = CreateTopicsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(30_000);
    let answer = connection.call(CREATE_TOPICS, &request).await;
    let made = answer.expect("answered").topics;
    assert_eq!(made[0].error_code, 0, "{made:?}");
}

async fn send(places: &Places, topic: &str, number: u64) {
    settled("a record is acknowledged", async || {
        let mut leader = places.leader(topic, 0).await?;
        let answer = leader
            .produce(topic, 0, batch(number, 0, VALUE_BYTES))
            .await?;
        checked("Produce", answer.error_code, ())
    })
    .await;
}

/// Numbers of the records that are there.
async fn numbers(leader: &mut Connection, topic: &str) -> Result<BTreeSet<u64>, ClientError> {
    let end = leader.list_offset(topic, 0, -1).await?;
    checked("ListOffsets", end.error_code, ())?;
    let (mut found, mut next) = (BTreeSet::new(), 0);
    while next < end.offset {
        let data = leader.fetch(FetchAsk::of(topic, 0, next)).await?;
        checked("Fetch", data.error_code, ())?;
        let batches = read_all(data.records.unwrap_or_default()).expect("whole batches");
        assert!(!batches.is_empty(), "it ends at {next}, not {}", end.offset);
        for batch in batches {
            next = batch.last_offset + 1;
            let values = batch
                .records
                .into_iter()
                .filter_map(|(_, record)| record.value);
            found.extend(values.map(|value| name_of(&value, 0).expect("what was sent").number));
        }
    }
    Ok(found)
}

/// Flips a bit in the middle of the newest write-ahead log.
fn damage(folder: &Path) {
    let logs = files(folder, ".log");
    let newest = logs.last().expect("a log");
    let bytes = fs::read(newest).expect("a file");
    let used = bytes.iter().rposition(|byte| *byte != 0).expect("records");
    flip(newest, used as u64 / 2, 3);
}

fn directory_id(folder: &Path) -> String {
    let text = fs::read_to_string(folder.join("meta.properties")).expect("the folder is formatted");
    let line = text
        .lines()
        .find_map(|line| line.strip_prefix("directory.id="));
    line.expect("it has an id").to_owned()
}
