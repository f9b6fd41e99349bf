//! A damaged batch of committed offsets on a single broker: its groups are not served, until the operator accepts
//! that what was in it is lost.

use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{GroupId, OffsetCommitRequest, TopicName};
use ottla_tests::broker::Broker;
use ottla_tests::client::{ClientError, Connection, Topic, code};
use ottla_tests::damage::{files, find, flip, flush};
use ottla_tests::within;

use super::support::{TOPIC, connect, text, until};

const OFFSETS_TOPIC: &str = "__consumer_offsets";
/// So many that one commit of all of them goes into a blob file.
const PARTITIONS: i32 = 60;
const OFFSET_COMMIT: i16 = 8;
const DAMAGED: &str = "the-damaged-group";

/// Commits the same offset for every partition, in one batch.
async fn commit_all(connection: &mut Connection, group: &str, offset: i64) {
    let partitions = (0..PARTITIONS).map(|index| {
        OffsetCommitRequestPartition::default()
            .with_partition_index(index)
            .with_committed_offset(offset)
            .with_committed_leader_epoch(-1)
            .with_committed_metadata(Some(text("")))
    });
    let topic = OffsetCommitRequestTopic::default()
        .with_name(TopicName(text(TOPIC)))
        .with_partitions(partitions.collect());
    let request = OffsetCommitRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_generation_id_or_member_epoch(-1)
        .with_topics(vec![topic]);
    let answer = connection.call(OFFSET_COMMIT, &request).await;
    let answer = answer.expect("it is answered");
    let mut partitions = answer.topics.iter().flat_map(|topic| &topic.partitions);
    assert!(partitions.all(|p| p.error_code == 0), "{answer:?}");
}

/// What the groups have committed, once their coordinator serves.
async fn assert_committed(broker: &Broker, expected: &[(&str, i64)]) {
    let mut connection = connect(broker).await;
    for (group, offset) in expected {
        until("the coordinator serves", || async {
            let mut connection = connect(broker).await;
            connection.committed(group, TOPIC, 5).await.is_ok()
        })
        .await;
        let found = connection.committed(group, TOPIC, 5).await;
        assert_eq!(found.expect("served"), *offset, "{group}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn groups_are_served_again_without_what_a_damaged_batch_held() {
    within(180, "damaged groups", async {
        let mut broker = Broker::start_with(&[("offsets.topic.num.partitions", "1")]).await;
        let mut connection = connect(&broker).await;
        let topic = Topic {
            name: TOPIC,
            partitions: PARTITIONS,
            configs: &[],
        };
        connection.create_topic(topic).await.expect("a topic");
        for (group, offset) in [("before", 7), (DAMAGED, 8), ("after", 9)] {
            commit_all(&mut connection, group, offset).await;
        }
        flush(&mut broker).await;
        let place = find(&files(&broker.data(), ".blob"), DAMAGED.as_bytes());
        let (file, at) = place.expect("the commit is in a blob file");
        broker.kill9();
        flip(&file, at + 2, 4);

        broker.restart().await;
        until("the damage is met", || async {
            broker.log().contains("failed to load coordinator state")
        })
        .await;
        let mut connection = connect(&broker).await;
        match connection.committed("after", TOPIC, 5).await {
            Err(ClientError::Kafka { code, .. }) => assert!(code::is_retriable(code), "{code}"),
            other => panic!("{other:?}"),
        }
        let refused = connection.delete_records(OFFSETS_TOPIC, 0, 1).await;
        assert!(refused.is_err(), "committed offsets are not deleted");

        broker.terminate().await;
        broker.set("ottla.storage.accept.loss", "true");
        broker.restart().await;
        let left = [("before", 7), (DAMAGED, -1), ("after", 9)];
        assert_committed(&broker, &left).await;
        let log = broker.log();
        let said = log.lines().find(|line| line.contains("are lost"));
        println!("{}", said.expect("what is lost is told"));
        commit_all(&mut connect(&broker).await, DAMAGED, 10).await;

        broker.terminate().await;
        broker.set("ottla.storage.accept.loss", "false");
        broker.restart().await;
        let all = [("before", 7), (DAMAGED, 10), ("after", 9)];
        assert_committed(&broker, &all).await;
        broker.terminate().await;
    })
    .await;
}
