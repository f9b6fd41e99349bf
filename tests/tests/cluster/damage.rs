//! One of three brokers has damaged data: clients read everything from the others, what can be had from them heals,
//! and a broker that needs all of it comes whole.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;

use nix::errno::Errno;
use ottla_tests::batch::read_all;
use ottla_tests::broker::free_address;
use ottla_tests::client::{ClientError, Connection, FetchAsk, Topic, checked, code};
use ottla_tests::cluster::{Cluster, NODES, wait_for};
use ottla_tests::damage::{files, find, flip, flush};
use ottla_tests::disk::{Disk, kind};
use ottla_tests::history::{self, Id, name_of};
use ottla_tests::http;
use ottla_tests::places::{Places, settled};
use ottla_tests::prometheus::Scrape;

use super::alone;

const TOPIC: &str = "damaged";
const PARTITIONS: i32 = 3;
const RECORDS: u64 = 80;
/// In blob files, and in tables.
const LARGE: usize = 5000;
const SMALL: usize = 200;

struct Damaged {
    cluster: Cluster,
    metrics: Vec<SocketAddr>,
    size: usize,
}

impl Damaged {
    /// A cluster with records of this size in its files, and none in its memory.
    async fn with_records(size: usize) -> Damaged {
        // Leaderships go back to the preferred replicas soon.
        let settings = [("leader.imbalance.check.interval.seconds", "1")];
        let mut cluster = Cluster::prepare(&settings);
        let metrics: Vec<_> = NODES.iter().map(|_| free_address()).collect();
        for (id, address) in NODES.into_iter().zip(&metrics) {
            let address = address.to_string();
            cluster.node(id).set("ottla.metrics.listener", &address);
        }
        cluster.spawn_all();
        cluster.wait_until_whole().await;
        let topic = Topic {
            name: TOPIC,
            partitions: PARTITIONS,
            // The records say that they are old.
            configs: &[("retention.ms", "-1")],
        };
        let mut connection = cluster.connect(1).await;
        connection.create_topic(topic).await.expect("a topic");
        let places = cluster.places();
        for partition in 0..PARTITIONS {
            for number in 0..RECORDS {
                settled("a record", async || {
                    let mut leader = places.leader(TOPIC, partition).await?;
                    let records = history::batch(number, partition, size);
                    let answer = leader.produce(TOPIC, partition, records).await?;
                    checked("Produce", answer.error_code, ())
                })
                .await;
            }
        }
        for id in NODES {
            flush(cluster.node(id)).await;
            cluster.wait_until_whole().await;
        }
        Damaged {
            cluster,
            metrics,
            size,
        }
    }

    /// The preferred leader of partition 0, once it leads.
    async fn preferred(&self) -> i32 {
        wait_for("the preferred leader", async || {
            let topics = self.cluster.topics(1).await.map_err(|e| e.to_string())?;
            let topic = topics
                .iter()
                .find(|t| t.name.as_ref().is_some_and(|n| &*n.0 == TOPIC));
            let mut partitions = topic.into_iter().flat_map(|t| &t.partitions);
            let first = partitions.find(|p| p.partition_index == 0);
            let first = first.ok_or("no partition")?;
            match first.replica_nodes.first() {
                Some(id) if *id == first.leader_id => Ok(id.0),
                _ => Err(format!("{first:?}")),
            }
        })
        .await
    }

    /// Flips a bit of a record of partition 0 in a node's files.
    fn damage(&mut self, id: i32, number: u64, kind: &str) -> PathBuf {
        let name = Id {
            producer: 1,
            number,
        };
        let value = history::value(name, 0, self.size);
        let places = files(&self.cluster.node(id).data(), kind);
        let (file, at) = find(&places, &value[..64]).expect("the record is in a file");
        flip(&file, at + 100, 5);
        file
    }

    async fn scrape(&self, id: i32) -> Result<Scrape, String> {
        let address = self.metrics[id as usize - 1];
        let answer = http::get(address, "/metrics").await;
        Scrape::parse(&answer.map_err(|e| e.to_string())?.body)
    }

    /// Waits until the node has no damaged partition any more, and has healed so many batches at least.
    async fn wait_until_healed(&self, id: i32, batches: f64) {
        wait_for("healed data", async || {
            let scrape = self.scrape(id).await?;
            let damaged = scrape.value("ottla_damaged_partitions", &[]);
            let healed = scrape.value("ottla_healed_batches_total", &[]);
            match damaged == 0.0 && healed >= batches {
                true => Ok(()),
                false => Err(format!(
                    "{damaged} damaged partitions, {healed} healed batches"
                )),
            }
        })
        .await;
    }
}

/// Reads every record; what a client is told on the way must send it to look for the leader again.
async fn read_everything(places: &Places) {
    for partition in 0..PARTITIONS {
        let mut found = BTreeSet::new();
        while found.len() < RECORDS as usize {
            let next = found.len() as i64;
            let numbers = settled("a read", async || {
                let mut leader = places.leader(TOPIC, partition).await?;
                read(&mut leader, partition, next).await
            })
            .await;
            assert!(!numbers.is_empty(), "nothing at {next}");
            found.extend(numbers);
        }
        assert!(found.into_iter().eq(0..RECORDS), "partition {partition}");
    }
}

async fn read(
    leader: &mut Connection,
    partition: i32,
    offset: i64,
) -> Result<Vec<u64>, ClientError> {
    let data = leader.fetch(FetchAsk::of(TOPIC, partition, offset)).await?;
    assert_ne!(
        data.error_code,
        code::CORRUPT_MESSAGE,
        "a consumer would give up"
    );
    checked("Fetch", data.error_code, ())?;
    let batches = read_all(data.records.unwrap_or_default()).expect("whole batches");
    let records = batches.into_iter().flat_map(|batch| batch.records);
    let number = |value: &[u8]| name_of(value, partition).expect("what was sent").number;
    let numbers = records.map(|(_, record)| number(&record.value.expect("a value")));
    Ok(numbers.collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_blob_heals() {
    alone(400, "a damaged blob", async |_| {
        let mut damaged = Damaged::with_records(LARGE).await;
        let places = damaged.cluster.places();
        let broken = damaged.preferred().await;
        damaged.damage(broken, 7, ".blob");
        read_everything(&places).await;
        damaged.wait_until_healed(broken, 1.0).await;
        let log = damaged.cluster.log(broken);
        assert!(
            log.contains("repaired corrupt data from another replica"),
            "{log}"
        );
        // It leads again, and has what it was given on its disk.
        damaged.cluster.node(broken).kill9();
        damaged.cluster.node(broken).spawn();
        damaged.cluster.wait_until_whole().await;
        assert_eq!(damaged.preferred().await, broken);
        let found = settled("it reads its own", async || {
            let mut leader = damaged.cluster.connect(broken).await;
            read(&mut leader, 0, 7).await
        });
        assert!(found.await.contains(&7));

        // Another broker comes with an empty disk, and needs what is damaged here.
        // What it was given above lies elsewhere by now.
        damaged.damage(broken, 3, ".blob");
        let new = NODES.into_iter().find(|id| *id != broken).expect("another");
        let others: Vec<_> = NODES.into_iter().filter(|id| *id != new).collect();
        damaged.cluster.node(new).kill9();
        damaged.cluster.wait_for_in_sync(&others).await;
        damaged.cluster.node(new).wipe();
        damaged.cluster.node(new).spawn();
        damaged.cluster.wait_until_whole().await;
        damaged.wait_until_healed(broken, 1.0).await;
        read_everything(&places).await;
        damaged.cluster.stop_all().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_scrubber_finds_corruption_that_no_client_reads_full_only() {
    alone(400, "the scrubber", async |_| {
        let mut damaged = Damaged::with_records(LARGE).await;
        damaged.cluster.node(3).terminate().await;
        damaged.damage(3, RECORDS / 2, ".blob");
        damaged.cluster.node(3).restart().await;
        damaged.wait_until_healed(3, 1.0).await;
    })
    .await;
}

/// For a while one disk gives nothing back of its blob files.
#[tokio::test(flavor = "multi_thread")]
async fn what_one_disk_does_not_read_is_had_from_others_full_only() {
    alone(400, "reads that fail", async |_| {
        let mut damaged = Damaged::with_records(LARGE).await;
        let places = damaged.cluster.places();
        let broken = damaged.preferred().await;
        let node = damaged.cluster.node(broken);
        node.kill9();
        let disk = Disk::new(&node.data());
        for (key, value) in disk.environment() {
            node.set_environment(key, &value);
        }
        node.spawn();
        damaged.cluster.wait_until_whole().await;
        assert_eq!(damaged.preferred().await, broken);
        disk.fail_reads(kind::BLOB, Errno::EIO, u32::MAX);
        read_everything(&places).await;
        assert!(disk.failed_reads() > 0, "nobody asked the disk");
        disk.heal();
        // What it reads again need not come from elsewhere.
        damaged.wait_until_healed(broken, 0.0).await;
        assert_eq!(damaged.preferred().await, broken);
        read_everything(&places).await;
        damaged.cluster.stop_all().await;
    })
    .await;
}

/// RocksDB can't be rid of a damaged table, so the broker does not heal by itself. It leads nothing that is damaged,
/// and the runbook's remedy helps: a new data folder.
#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_table_is_left_to_others_until_the_folder_is_new_full_only() {
    alone(400, "a damaged table", async |_| {
        let mut damaged = Damaged::with_records(SMALL).await;
        let places = damaged.cluster.places();
        let broken = damaged.preferred().await;
        // Blocks of tables are cached.
        damaged.cluster.node(broken).kill9();
        damaged.damage(broken, 40, ".sst");
        damaged.cluster.node(broken).spawn();
        damaged.cluster.wait_until_whole().await;
        read_everything(&places).await;
        wait_for("the broker says what it needs", async || {
            let log = damaged.cluster.log(broken);
            let said = log.contains("needs a new data directory");
            said.then_some(()).ok_or_else(|| "it does not".to_owned())
        })
        .await;
        let scrape = damaged.scrape(broken).await.expect("metrics");
        assert!(scrape.value("ottla_damaged_partitions", &[]) > 0.0);
        read_everything(&places).await;

        let others: Vec<_> = NODES.into_iter().filter(|id| *id != broken).collect();
        damaged.cluster.node(broken).terminate().await;
        damaged.cluster.wait_for_in_sync(&others).await;
        damaged.cluster.node(broken).wipe();
        damaged.cluster.node(broken).spawn();
        damaged.cluster.wait_until_whole().await;
        assert_eq!(damaged.preferred().await, broken);
        read_everything(&places).await;
        let scrape = damaged.scrape(broken).await.expect("metrics");
        assert_eq!(scrape.value("ottla_damaged_partitions", &[]), 0.0);
        damaged.cluster.stop_all().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_metadata_heals_at_the_start() {
    alone(300, "damaged metadata", async |_| {
        let mut cluster = Cluster::start(&[]).await;
        // So long that its batch lies in a blob file.
        let name = "long".repeat(60);
        let topic = Topic {
            name: &name,
            partitions: 50,
            configs: &[("retention.ms", "-1")],
        };
        let mut connection = cluster.connect(1).await;
        connection.create_topic(topic).await.expect("a topic");
        // After the first start it has the topic for certain.
        for _ in 0..2 {
            flush(cluster.node(1)).await;
            cluster.wait_until_whole().await;
        }
        let node = cluster.node(1);
        node.terminate().await;
        let found = find(&files(&node.data(), ".blob"), name.as_bytes());
        let (file, at) = found.expect("the topic's record is in a file");
        flip(&file, at, 0);
        node.restart().await;
        cluster.wait_until_whole().await;
        let told = cluster.connect(1).await.metadata(&name).await;
        assert_eq!(told.expect("answered").topics[0].partitions.len(), 50);
        let log = cluster.log(1);
        assert!(log.contains("partition p0, from offset"), "{log}");
    })
    .await;
}
