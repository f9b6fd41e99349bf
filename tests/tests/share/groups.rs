//! Membership and the admin requests.

use bytes::{Buf, BytesMut};
use kafka_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use kafka_protocol::messages::delete_share_group_offsets_request::DeleteShareGroupOffsetsRequestTopic;
use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use kafka_protocol::messages::*;
use ottla_tests::client::{ClientError, code, frame, text};
use ottla_tests::cluster::wait_for;

use super::member::{ACCEPT, heartbeat};
use super::{EARLIEST, NON_EMPTY_GROUP, Queue, broker};

impl Queue {
    fn group_id(&self) -> GroupId {
        text(&self.name).into()
    }

    /// The start offset and the lag, from DescribeShareGroupOffsets v1. `None` if the group has no state.
    pub async fn position(&self) -> Option<(i64, i64)> {
        let group = DescribeShareGroupOffsetsRequestGroup::default()
            .with_group_id(self.group_id())
            .with_topics(None);
        let request = DescribeShareGroupOffsetsRequest::default().with_groups(vec![group]);
        let mut connection = self.coordinator().await;
        let v0 = connection.call(0, &request).await.expect("a response");
        assert_eq!(v0.groups[0].error_code, 0);
        v0.groups[0].topics.first()?;
        let mut v1 = BytesMut::from(frame(0, 0, &request).expect("a frame"));
        v1[7] = 1;
        connection.write(&v1).await.expect("a connection");
        // The start offset, leader epoch and lag are followed by ten bytes of empty errors and tagged fields.
        let response = connection.read_frame().await.expect("a response");
        let mut fields = &response[response.len() - 30..];
        let (start_offset, _, lag) = (fields.get_i64(), fields.get_i32(), fields.get_i64());
        Some((start_offset, lag))
    }

    pub async fn wait_for_position(&self, expected: Option<(i64, i64)>) {
        wait_for("the group's position", async || {
            let found = self.position().await;
            (found == expected)
                .then_some(())
                .ok_or(format!("{found:?}"))
        })
        .await;
    }

    pub async fn alter(&self, start_offset: i64) -> i16 {
        let partition =
            AlterShareGroupOffsetsRequestPartition::default().with_start_offset(start_offset);
        let topic = AlterShareGroupOffsetsRequestTopic::default()
            .with_topic_name(text(&self.name).into())
            .with_partitions(vec![partition]);
        let request = AlterShareGroupOffsetsRequest::default()
            .with_group_id(self.group_id())
            .with_topics(vec![topic]);
        self.coordinator()
            .await
            .call(0, &request)
            .await
            .expect("a response")
            .error_code
    }

    /// The error code of the request, or else of the topic.
    async fn delete_offsets(&self) -> i16 {
        let topic =
            DeleteShareGroupOffsetsRequestTopic::default().with_topic_name(text(&self.name).into());
        let request = DeleteShareGroupOffsetsRequest::default()
            .with_group_id(self.group_id())
            .with_topics(vec![topic]);
        let response = self
            .coordinator()
            .await
            .call(0, &request)
            .await
            .expect("a response");
        response
            .responses
            .first()
            .map_or(response.error_code, |topic| topic.error_code)
    }

    async fn delete_group(&self) -> i16 {
        let request = DeleteGroupsRequest::default().with_groups_names(vec![self.group_id()]);
        self.coordinator()
            .await
            .call(2, &request)
            .await
            .expect("a response")
            .results[0]
            .error_code
    }

    async fn describe(&self) -> share_group_describe_response::DescribedGroup {
        let request = ShareGroupDescribeRequest::default().with_group_ids(vec![self.group_id()]);
        self.coordinator()
            .await
            .call(1, &request)
            .await
            .expect("a response")
            .groups
            .remove(0)
    }
}

#[tokio::test]
async fn members_join_and_leave_a_group_that_consumers_cannot_use() {
    let broker = broker().await;
    let queue = Queue::new(broker.address, &[]).await;
    let a = queue.join().await;
    for (id, epoch, expected) in [
        ("", 0, code::INVALID_REQUEST),
        (&*a.id, -2, code::INVALID_REQUEST),
        ("stranger", 1, code::UNKNOWN_MEMBER_ID),
        (&*a.id, a.member_epoch + 1, code::FENCED_MEMBER_EPOCH),
    ] {
        assert_eq!(
            heartbeat(&queue, id, epoch).await.error_code,
            expected,
            "{id:?} {epoch}"
        );
    }
    let group = queue.describe().await;
    assert_eq!(
        (
            &*group.group_state,
            &*group.assignor_name,
            &*group.members[0].member_id
        ),
        ("Stable", "simple", &*a.id)
    );
    assert_eq!(
        group.members[0].assignment.topic_partitions[0].partitions,
        [0]
    );

    let mut connection = queue.coordinator().await;
    let list = ListGroupsRequest::default().with_types_filter(vec![text("share")]);
    let listed = connection.call(5, &list).await.expect("a response").groups;
    let listed = listed
        .iter()
        .find(|group| group.group_id == queue.group_id())
        .expect("it is listed");
    assert_eq!(
        (
            &*listed.protocol_type,
            &*listed.group_type,
            &*listed.group_state
        ),
        ("share", "share", "Stable")
    );
    let describe = ConsumerGroupDescribeRequest::default().with_group_ids(vec![queue.group_id()]);
    assert_eq!(
        connection
            .call(1, &describe)
            .await
            .expect("a response")
            .groups[0]
            .error_code,
        code::GROUP_ID_NOT_FOUND
    );
    a.leave().await;
    assert_eq!(&*queue.describe().await.group_state, "Empty");
    let committed = connection.commit(&queue.name, &queue.name, 0, 0).await;
    assert!(
        matches!(
            committed,
            Err(ClientError::Kafka {
                code: code::GROUP_ID_NOT_FOUND,
                ..
            })
        ),
        "{committed:?}"
    );

    assert_eq!(queue.delete_group().await, 0);
    assert_eq!(queue.describe().await.error_code, code::GROUP_ID_NOT_FOUND);
    connection
        .commit(&queue.name, &queue.name, 0, 0)
        .await
        .expect("the id is free");
    assert_eq!(
        heartbeat(&queue, "b", 0).await.error_code,
        code::GROUP_ID_NOT_FOUND
    );
    assert_eq!(queue.alter(0).await, code::GROUP_ID_NOT_FOUND);
}

#[tokio::test]
async fn offsets_are_described_reset_and_deleted() {
    let broker = broker().await;
    let queue = Queue::new(broker.address, &[EARLIEST]).await;
    queue.fill(&[5, 5]).await;
    let mut a = queue.join().await;
    assert_eq!(queue.position().await, Some((-1, -1)));
    assert_eq!(a.receive(10).await, [(0, 9, 1)]);
    assert_eq!(a.acknowledge(&[(0, 1, ACCEPT)]).await, 0);
    assert_eq!(a.acknowledge(&[(4, 6, ACCEPT)]).await, 0);
    queue.wait_for_position(Some((2, 5))).await;
    assert_eq!(
        [
            queue.alter(0).await,
            queue.delete_offsets().await,
            queue.delete_group().await
        ],
        [NON_EMPTY_GROUP; 3]
    );
    a.leave().await;

    assert_eq!(queue.alter(5).await, 0);
    queue.wait_for_position(Some((5, 5))).await;
    for delete in [false, true] {
        let mut b = queue.join().await;
        let first = if delete { 0 } else { 5 };
        assert_eq!(b.receive(10).await, [(first, 9, 1)]);
        assert_eq!(b.acknowledge(&[(first, 9, ACCEPT)]).await, 0);
        b.leave().await;
        match delete {
            false => assert_eq!(
                [queue.delete_offsets().await, queue.delete_offsets().await],
                [0, code::UNKNOWN_TOPIC_OR_PARTITION]
            ),
            true => assert_eq!(queue.delete_group().await, 0),
        }
        assert_eq!(queue.position().await, None);
    }
    assert_eq!(queue.join().await.receive(10).await, [(0, 9, 1)]);
    queue
        .leader()
        .await
        .delete_topic(&queue.name)
        .await
        .expect("a deletion");
    queue.wait_for_position(None).await;
}

#[tokio::test]
async fn a_reset_takes_effect_although_a_former_member_keeps_its_session() {
    let broker = ottla_tests::broker::Broker::start_with(super::SETTINGS).await;
    let queue = Queue::new(broker.address, &[EARLIEST]).await;
    queue.fill(&[3]).await;
    let mut a = queue.join().await;
    assert_eq!(a.receive(10).await, [(0, 2, 1)]);
    assert_eq!(a.acknowledge(&[(0, 2, ACCEPT)]).await, 0);
    assert_eq!(heartbeat(&queue, &a.id, -1).await.error_code, 0);
    assert_eq!(queue.alter(1).await, 0);
    assert_eq!(queue.join().await.receive(10).await, [(1, 2, 1)]);
}

#[tokio::test]
async fn a_reset_reaches_a_member_that_returns_with_its_old_session() {
    let broker = ottla_tests::broker::Broker::start_with(super::SETTINGS).await;
    let queue = Queue::new(broker.address, &[EARLIEST]).await;
    queue.fill(&[3]).await;
    let mut a = queue.join().await;
    assert_eq!(a.receive(10).await, [(0, 2, 1)]);
    assert_eq!(a.acknowledge(&[(0, 2, ACCEPT)]).await, 0);
    assert_eq!(heartbeat(&queue, &a.id, -1).await.error_code, 0);
    assert_eq!(queue.alter(1).await, 0);
    assert_eq!(heartbeat(&queue, &a.id, 0).await.error_code, 0);
    assert_eq!(a.receive(10).await, [(1, 2, 1)]);
}
