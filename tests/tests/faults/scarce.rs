//! A full disk gets back what is deleted, although it is little of the whole.

use bytes::Bytes;
use kafka_protocol::messages::produce_request::PartitionProduceData;
use ottla_tests::batch::{Batch, Record, now_ms};
use ottla_tests::broker::Broker;
use ottla_tests::client::{Connection, Topic, produce_request};
use ottla_tests::disk::SmallDisk;
use ottla_tests::within;

use super::support::{broker_on, connect, is_storage_error, until};
use crate::space::record_bytes;

const MB: u64 = 1 << 20;
const DISK_BYTES: u64 = 1024 * MB;
/// Room for one compaction. A quarter of it must come back before records are taken again.
const RESERVE_BYTES: &str = "209715200";
const PARTITIONS: i32 = 500;
/// Far below the size from which on batches lie in blob files.
const VALUE_BYTES: usize = 300;
/// About 80 MB.
const DELETED_REQUESTS: usize = 400;
const REFUSALS: usize = 100;

fn batch() -> Bytes {
    Batch::plain(vec![Record::of(vec![b'x'; VALUE_BYTES], now_ms())]).encode()
}

/// One small batch for each partition; false if one was refused.
async fn produce(connection: &mut Connection, topic: &str, batch: &Bytes) -> bool {
    let mut request = produce_request(topic, 0, -1, batch.clone());
    let data = |index| {
        PartitionProduceData::default()
            .with_index(index)
            .with_records(Some(batch.clone()))
    };
    request.topic_data[0].partition_data = (0..PARTITIONS).map(data).collect();
    let answer = connection.call(9, &request).await.expect("it is answered");
    let answers = &answer.responses[0].partition_responses;
    assert_eq!(answers.len(), PARTITIONS as usize);
    let codes = || answers.iter().map(|p| p.error_code);
    assert!(codes().all(|code| code == 0 || is_storage_error(code)));
    codes().all(|code| code == 0)
}

async fn make_topic(broker: &Broker, name: &str) {
    let topic = Topic {
        name,
        partitions: PARTITIONS,
        configs: &[],
    };
    let mut connection = connect(broker).await;
    connection.create_topic(topic).await.expect("a topic");
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_small_batches_gives_a_full_disk_space_full_only() {
    // Only root can mount one.
    let small = SmallDisk::mount(DISK_BYTES);
    within(400, "small batches", async {
        let (mut broker, disk, _) = broker_on(&[
            ("ottla.disk.reserve.bytes", RESERVE_BYTES),
            ("ottla.memory.bytes", "268435456"),
        ]);
        match &small {
            Some(small) => broker.set_data(small.path().join("data")),
            None => disk.set_quota(DISK_BYTES),
        }
        broker.restart().await;
        for topic in ["goes", "stays"] {
            make_topic(&broker, topic).await;
        }
        let mut connection = connect(&broker).await;
        let batch = batch();
        for _ in 0..DELETED_REQUESTS {
            assert!(produce(&mut connection, "goes", &batch).await);
        }
        // Until it is full for good: while memtables are flushed, there may be room again; and until what is to
        // go is so little that it would not come back anyhow. On a slow disk one compaction may last longer than
        // all refusals.
        let (mut kept, mut refused) = (0, 0);
        while refused < REFUSALS || kept <= 3 * DELETED_REQUESTS {
            match produce(&mut connection, "stays", &batch).await {
                true => (kept, refused) = (kept + 1, 0),
                false => {
                    refused += 1;
                    if refused == REFUSALS {
                        println!(
                            "full after {kept} requests that stay and {DELETED_REQUESTS} that go"
                        );
                    }
                    tokio::time::sleep(std::time::Duration::from_millis(50)).await;
                }
            }
        }
        connection
            .delete_topic("goes")
            .await
            .expect("deletes go on");
        until("records are taken again", || async {
            let mut connection = connect(&broker).await;
            produce(&mut connection, "stays", &batch).await
        })
        .await;
        broker.terminate().await;
    })
    .await;
}

/// Every blob file holds a little of each small topic, so nothing is freed without relocating the large one.
#[tokio::test(flavor = "multi_thread")]
async fn deleting_a_small_topic_among_a_large_one_gives_a_full_disk_space() {
    const SMALL: [&str; 2] = ["first", "second"];
    const DISK_BYTES: u64 = 400 * MB;
    const VALUE_BYTES: u64 = 256 << 10;
    let small = SmallDisk::mount(DISK_BYTES);
    within(400, "a small topic", async {
        let (mut broker, disk, _) = broker_on(&[("ottla.memory.bytes", "268435456")]);
        match &small {
            Some(small) => broker.set_data(small.path().join("data")),
            None => disk.set_quota(DISK_BYTES),
        }
        broker.restart().await;
        for name in ["large", SMALL[0], SMALL[1]] {
            let topic = Topic {
                name,
                partitions: 1,
                configs: &[],
            };
            connect(&broker).await.create_topic(topic).await.unwrap();
        }
        let batch = Batch::filled(1, VALUE_BYTES as usize).encode();
        let put = async |topic| {
            let sent = connect(&broker)
                .await
                .produce(topic, 0, batch.clone())
                .await;
            let code = sent.expect("it is answered").error_code;
            assert!(code == 0 || is_storage_error(code), "code {code}");
            code == 0
        };
        let mut topics = [&["large"; 4][..], &SMALL].concat();
        for name in SMALL {
            let (mut next, mut refused) = (topics.iter().cycle(), 0);
            while refused < REFUSALS / 4 {
                refused = match put(next.next().unwrap()).await {
                    true => 0,
                    false => {
                        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
                        refused + 1
                    }
                };
            }
            let mut connection = connect(&broker).await;
            connection.delete_topic(name).await.expect("deletes go on");
            topics.retain(|topic| *topic != name);
            topics.dedup();
            until("records are taken again", || put("large")).await;
            // Deleted bytes may stay while records are accepted, so keep the disk full.
            until("the deleted bytes are free", || async {
                while put("large").await {}
                let (mut connection, mut live_bytes) = (connect(&broker).await, 0);
                for topic in &topics {
                    let end = connection.list_offset(topic, 0, -1).await.unwrap();
                    live_bytes += end.offset as u64 * VALUE_BYTES;
                }
                record_bytes(&broker.data()) < live_bytes + 8 * MB
            })
            .await;
        }
        assert!(!broker.log().contains("writes are blocked"));
    })
    .await;
}
