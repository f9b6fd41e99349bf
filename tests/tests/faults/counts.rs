//! The system calls that a request costs, which do not depend on the machine.

use std::time::Duration;

use kafka_protocol::messages::{ProduceRequest, ProduceResponse};
use nix::errno::Errno;
use ottla_tests::batch::{Batch, sizes};
use ottla_tests::broker::Broker;
use ottla_tests::client::{Connection, FetchAsk, PRODUCE, Topic, produce_request};
use ottla_tests::disk::{Disk, kind, operation};
use tokio::time::sleep;

use super::support::{broker_on, connect, is_storage_error};

/// Each retention has a blob file of its own.
const TOPICS: [(&str, &str); 4] = [
    ("hour", "3600000"),
    ("day", "86400000"),
    ("month", "2592000000"),
    ("ever", "-1"),
];
const PARTITIONS: i32 = 8;

/// A batch for every partition of every topic.
fn request(value_bytes: usize) -> ProduceRequest {
    let records = Batch::filled(1, value_bytes).encode();
    let mut topics = TOPICS.iter().map(|(topic, _)| {
        let mut request = produce_request(topic, 0, -1, records.clone());
        let partitions = &mut request.topic_data[0].partition_data;
        let first = partitions[0].clone();
        partitions.extend((1..PARTITIONS).map(|index| first.clone().with_index(index)));
        request
    });
    let mut all = topics.next().unwrap();
    all.topic_data.extend(topics.flat_map(|one| one.topic_data));
    all
}

fn codes(response: &ProduceResponse) -> Vec<i16> {
    let partitions = response.responses.iter();
    let partitions = partitions.flat_map(|topic| &topic.partition_responses);
    partitions.map(|partition| partition.error_code).collect()
}

struct Scene {
    broker: Broker,
    disk: Disk,
    connection: Connection,
    /// The acknowledged requests.
    requests: usize,
}

impl Scene {
    /// Returns once large batches go straight to a file for each topic.
    async fn start() -> Scene {
        let (mut broker, disk, _) = broker_on(&[]);
        disk.can_lose_power();
        broker.restart().await;
        let mut connection = connect(&broker).await;
        for (name, retention) in TOPICS {
            let topic = Topic {
                name,
                partitions: PARTITIONS,
                configs: &[("retention.ms", retention)],
            };
            connection.create_topic(topic).await.unwrap();
        }
        let mut scene = Scene {
            broker,
            disk,
            connection,
            requests: 0,
        };
        for _ in 0..100 {
            if scene.cost(8000).await[1] == 4 {
                break;
            }
            sleep(Duration::from_millis(100)).await;
        }
        scene
    }

    /// The writes and syncs of blob files, and then those of the write-ahead log.
    async fn cost(&mut self, value_bytes: usize) -> Vec<u32> {
        let counts = || [kind::BLOB, kind::LOG].map(|kind| self.disk.writes_and_syncs(kind));
        let before = counts().concat();
        let response = self.connection.call(PRODUCE, &request(value_bytes)).await;
        assert_eq!(codes(&response.unwrap()), [0; 32]);
        self.requests += 1;
        let after = counts().concat().into_iter();
        after.zip(before).map(|(now, then)| now - then).collect()
    }

    /// The median leaves out the broker's own writes, and those that extend the write-ahead log.
    async fn usual_cost(&mut self, value_bytes: usize) -> Vec<u32> {
        let mut costs = Vec::new();
        for _ in 0..21 {
            costs.push(self.cost(value_bytes).await);
        }
        costs.sort();
        costs.remove(10)
    }
}

#[tokio::test]
async fn a_request_takes_one_write_and_one_sync_of_each_file() {
    let mut scene = Scene::start().await;
    assert_eq!(scene.usual_cost(8000).await, [4, 4, 1, 1]);
    assert_eq!(scene.usual_cost(100).await, [0, 0, 1, 1]);
}

#[tokio::test]
async fn blob_files_are_synced_at_the_same_time_and_a_failure_of_any_is_reported() {
    let mut scene = Scene::start().await;
    let (disk, large) = (&scene.disk, request(8000));
    // A sync of the broker's own can hang first, and keep the request's from starting.
    let mut attempts = 0..20;
    let sent = loop {
        attempts.next().expect("four syncs hang at once");
        disk.hang(operation::SYNC);
        let sent = scene.connection.send(PRODUCE, &large).await.unwrap();
        for _ in 0..100 {
            if disk.blocked() < 4 {
                sleep(Duration::from_millis(5)).await;
            }
        }
        if disk.blocked() == 4 {
            break sent;
        }
        disk.heal();
        let response = scene.connection.receive::<ProduceRequest>(PRODUCE, sent);
        assert_eq!(codes(&response.await.unwrap()), [0; 32]);
        scene.requests += 1;
    };
    disk.fail_syncs(kind::BLOB, Errno::EIO, 1);
    disk.hang(0);
    let response = scene.connection.receive::<ProduceRequest>(PRODUCE, sent);
    let codes = codes(&response.await.unwrap());
    assert!(
        codes.iter().all(|code| is_storage_error(*code)),
        "{codes:?}"
    );

    disk.lose_power(0);
    scene.broker.ended().await;
    disk.power_is_back();
    scene.broker.restart().await;
    let mut connection = connect(&scene.broker).await;
    for (topic, _) in TOPICS {
        let ask = FetchAsk {
            topic_id: connection.topic_id(topic).await.unwrap(),
            partition_max_bytes: 4 << 20,
            max_bytes: 4 << 20,
            ..FetchAsk::of(topic, PARTITIONS - 1, 0)
        };
        let found = connection.fetch(ask).await.unwrap();
        assert_eq!(found.high_watermark, scene.requests as i64);
        assert_eq!(sizes(&found.records.unwrap()).len(), scene.requests);
    }
}
