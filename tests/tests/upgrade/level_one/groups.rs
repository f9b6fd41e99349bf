//! A consumer group of KIP-848 and a share group. Each has the name of its topic.

use std::cell::Cell;

use kafka_protocol::messages::ConsumerGroupHeartbeatRequest;
use ottla_tests::client::text;
use ottla_tests::cluster::wait_for;
use ottla_tests::places::{Places, settled};
use ottla_tests::workload::Target;
use serde_json::{Value, json};

use super::{create_topic, session};
use crate::share::member::{ACCEPT, Member, RELEASE};
use crate::share::{EARLIEST, Queue};

const CONSUMERS: &str = "consumers";
const QUEUE: &str = "queue";
const COMMITTED: i64 = 7;
const REJECT: &[i8] = &[3];

/// Sends a full heartbeat. Returns the member's epoch and its assignment.
async fn heartbeat(places: &Places, member: &str, epoch: i32) -> (i32, Vec<i32>) {
    let request = ConsumerGroupHeartbeatRequest::default()
        .with_group_id(text(CONSUMERS).into())
        .with_member_id(text(member))
        .with_member_epoch(epoch)
        .with_rebalance_timeout_ms(60_000)
        .with_subscribed_topic_names(Some(vec![text(CONSUMERS).into()]))
        .with_topic_partitions(Some(Vec::new()));
    let coordinator = Target::Group(CONSUMERS.to_owned());
    let (code, response) = session(places).call(&coordinator, 1, &request).await;
    assert_eq!(code, 0, "{response:?}");
    let topics = response
        .assignment
        .into_iter()
        .flat_map(|assignment| assignment.topic_partitions);
    (
        response.member_epoch,
        topics.flat_map(|topic| topic.partitions).collect(),
    )
}

/// Returns the epoch at which the member gets the partition.
async fn wait_for_partition(places: &Places, member: &str, epoch: i32) -> i32 {
    let epoch = Cell::new(epoch);
    wait_for("an assignment", async || {
        let (next, partitions) = heartbeat(places, member, epoch.get()).await;
        epoch.set(next);
        (partitions == [0])
            .then_some(next)
            .ok_or(format!("{partitions:?}"))
    })
    .await
}

/// Returns the epoch of the only member.
pub async fn write_consumer_group(places: &Places) -> i32 {
    create_topic(places, CONSUMERS).await;
    settled("commit", async || {
        let mut coordinator = places.coordinator(CONSUMERS).await?;
        coordinator.commit(CONSUMERS, CONSUMERS, 0, COMMITTED).await
    })
    .await;
    wait_for_partition(places, "stored", 0).await
}

/// The stored member keeps its epoch, and its partition until it leaves.
pub async fn check_consumer_group(places: &Places, epoch: &Value) {
    let epoch = epoch.as_i64().expect("an epoch") as i32;
    assert_eq!(heartbeat(places, "stored", epoch).await, (epoch, vec![0]));
    assert_eq!(heartbeat(places, "new", 0).await, (epoch + 1, vec![]));
    heartbeat(places, "stored", -1).await;
    wait_for_partition(places, "new", epoch + 1).await;
    assert_eq!(
        session(places)
            .fetch_offset(CONSUMERS, CONSUMERS, true)
            .await,
        (0, COMMITTED)
    );
}

/// Returns the topic id.
pub async fn write_share_group(places: &Places) -> Value {
    let queue = Queue {
        places: places.clone(),
        name: QUEUE.to_owned(),
        topic_id: create_topic(places, QUEUE).await,
    };
    assert_eq!(queue.configure(&[EARLIEST]).await, 0);
    queue.fill(&[8]).await;
    let mut member = Member::join(&queue).await;
    assert_eq!(member.receive(10).await, [(0, 7, 1)]);
    let acks = [
        (0, 1, ACCEPT),
        (3, 3, ACCEPT),
        (4, 4, REJECT),
        (5, 5, RELEASE),
    ];
    assert_eq!(member.acknowledge(&acks).await, 0);
    // A closed connection would release the other records.
    std::mem::forget(member);
    json!(queue.topic_id.to_string())
}

/// Accepted and rejected records are not delivered again, and the released one keeps its delivery count.
pub async fn check_share_group(places: &Places, topic_id: &Value) {
    let topic_id = topic_id.as_str().and_then(|id| id.parse().ok());
    let queue = Queue {
        places: places.clone(),
        name: QUEUE.to_owned(),
        topic_id: topic_id.expect("a topic id"),
    };
    let mut member = Member::join(&queue).await;
    assert_eq!(member.receive(10).await, [(2, 2, 1), (5, 5, 2), (6, 7, 1)]);
    assert_eq!(
        member.acknowledge(&[(2, 2, ACCEPT), (5, 7, ACCEPT)]).await,
        0
    );
}
