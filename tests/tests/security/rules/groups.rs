//! Consumer groups, share groups and their offsets.

use std::collections::BTreeSet;

use kafka_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
};
use kafka_protocol::messages::*;
use ottla_tests::client::code::{
    self, GROUP_AUTHORIZATION_FAILED as GROUP_DENIED, TOPIC_AUTHORIZATION_FAILED as DENIED,
};
use ottla_tests::client::{Connection, checked, text};
use ottla_tests::places::settled;
use ottla_tests::security::ADMIN;
use ottla_tests::security::Operation::*;
use ottla_tests::security::Resource::{Cluster, Group, Topic};
use ottla_tests::within;
use uuid::Uuid;

use super::{CLOSED, OPEN, Scene, TEST_SECONDS, assert_results, bits, both, group, topic};

/// A member of the consumer protocol that subscribes to every topic, and takes what it is assigned at once.
pub struct Member {
    request: ConsumerGroupHeartbeatRequest,
}

impl Member {
    pub fn new(group_id: &str) -> Member {
        let request = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(group(group_id))
            .with_member_id(text(&Uuid::new_v4().to_string()))
            .with_rebalance_timeout_ms(60_000)
            .with_subscribed_topic_regex(Some(text("[a-z]+")))
            .with_topic_partitions(Some(Vec::new()));
        Member { request }
    }

    /// Sends heartbeats until it has exactly these topics. It must never be given a topic in `hidden`.
    pub async fn gets(&mut self, connection: &mut Connection, topics: &[Uuid], hidden: &[Uuid]) {
        loop {
            let response = connection.call(1, &self.request).await.unwrap();
            assert!(
                response.error_code == 0 || code::is_retriable(response.error_code),
                "{response:?}"
            );
            if response.error_code == 0 {
                self.request.member_epoch = response.member_epoch;
                let assigned = response
                    .assignment
                    .expect("a full heartbeat gets the assignment")
                    .topic_partitions;
                let ids: BTreeSet<_> = assigned.iter().map(|topic| topic.topic_id).collect();
                assert!(
                    hidden.iter().all(|id| !ids.contains(id)),
                    "a hidden topic is assigned"
                );
                let owned = assigned.into_iter().map(|topic| {
                    TopicPartitions::default()
                        .with_topic_id(topic.topic_id)
                        .with_partitions(topic.partitions)
                });
                self.request.topic_partitions = Some(owned.collect());
                if ids == topics.iter().copied().collect() {
                    return;
                }
            }
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    }
}

#[tokio::test]
async fn offsets_and_groups_are_filtered() {
    within(TEST_SECONDS, "offsets", async {
        let mut scene = Scene::start(&[], &[(Read, Topic(OPEN)), (Read, Group(OPEN))]).await;
        scene.commit(OPEN, CLOSED, 1).await;
        scene.commit(CLOSED, OPEN, 1).await;
        let alice = &mut scene.alice;

        let offset = OffsetCommitRequestPartition::default().with_committed_offset(7);
        let topics = both(|name| {
            OffsetCommitRequestTopic::default()
                .with_name(topic(name))
                .with_partitions(vec![offset.clone()])
        });
        let request = OffsetCommitRequest::default()
            .with_group_id(group(OPEN))
            .with_topics(topics);
        let committed = alice.call(9, &request).await.unwrap().topics;
        assert_results(
            committed
                .iter()
                .map(|t| (&t.name.0, t.partitions[0].error_code)),
            [(CLOSED, DENIED), (OPEN, 0)],
        );
        assert_eq!(scene.admin.committed(OPEN, CLOSED, 0).await.unwrap(), 1);

        let (denied, allowed) = ((CLOSED, (DENIED, -1)), (OPEN, (0, 7)));
        for (names, expected) in [
            (None, vec![allowed]),
            (Some(vec![CLOSED, OPEN]), vec![denied, allowed]),
            (Some(vec![CLOSED]), vec![denied]),
        ] {
            let old = |name: &&str| {
                OffsetFetchRequestTopic::default()
                    .with_name(topic(name))
                    .with_partition_indexes(vec![0])
            };
            let topics = names.as_ref().map(|names| names.iter().map(old).collect());
            let request = OffsetFetchRequest::default()
                .with_group_id(group(OPEN))
                .with_topics(topics);
            let fetched = alice.call(7, &request).await.unwrap().topics;
            let results = fetched.iter().map(|t| {
                (
                    &t.name.0,
                    (t.partitions[0].error_code, t.partitions[0].committed_offset),
                )
            });
            assert_results(results, expected.clone());

            let new = |name: &&str| {
                OffsetFetchRequestTopics::default()
                    .with_name(topic(name))
                    .with_partition_indexes(vec![0])
            };
            let asked = OffsetFetchRequestGroup::default()
                .with_topics(names.map(|names| names.iter().map(new).collect()));
            let request = OffsetFetchRequest::default()
                .with_groups(both(|id| asked.clone().with_group_id(group(id))));
            let groups = alice.call(9, &request).await.unwrap().groups;
            assert_results(
                groups.iter().map(|g| (&g.group_id.0, g.error_code)),
                [(CLOSED, GROUP_DENIED), (OPEN, 0)],
            );
            let fetched = groups.iter().flat_map(|group| &group.topics);
            let results = fetched.map(|t| {
                (
                    &t.name.0,
                    (t.partitions[0].error_code, t.partitions[0].committed_offset),
                )
            });
            assert_results(results, expected);
        }

        let request = FindCoordinatorRequest::default().with_coordinator_keys(both(text));
        let found = alice.call(4, &request).await.unwrap().coordinators;
        let results = found.iter().map(|c| (&c.key, (c.error_code, c.port > 0)));
        assert_results(
            results,
            [(CLOSED, (GROUP_DENIED, false)), (OPEN, (0, true))],
        );

        let request = DescribeGroupsRequest::default()
            .with_groups(both(group))
            .with_include_authorized_operations(true);
        let described = alice.call(5, &request).await.unwrap().groups;
        let results = described
            .iter()
            .map(|g| (&g.group_id.0, (g.error_code, g.authorized_operations)));
        assert_results(
            results,
            [
                (CLOSED, (GROUP_DENIED, i32::MIN)),
                (OPEN, (0, bits(&[Read, Describe]))),
            ],
        );

        let listed = alice
            .call(5, &ListGroupsRequest::default())
            .await
            .unwrap()
            .groups;
        assert_results(listed.iter().map(|g| (&g.group_id.0, ())), [(OPEN, ())]);
        scene
            .grant(&[(Describe, Cluster), (Delete, Group(OPEN))])
            .await;
        let listed = scene
            .alice
            .call(5, &ListGroupsRequest::default())
            .await
            .unwrap()
            .groups;
        assert_results(
            listed.iter().map(|g| (&g.group_id.0, ())),
            [(CLOSED, ()), (OPEN, ())],
        );

        let request = DeleteGroupsRequest::default().with_groups_names(both(group));
        let deleted = scene.alice.call(2, &request).await.unwrap().results;
        assert_results(
            deleted.iter().map(|g| (&g.group_id.0, g.error_code)),
            [(CLOSED, GROUP_DENIED), (OPEN, 0)],
        );
        assert_eq!(scene.admin.committed(CLOSED, OPEN, 0).await.unwrap(), 1);
    })
    .await;
}

#[tokio::test]
async fn groups_reveal_only_topics_that_the_user_may_describe() {
    within(TEST_SECONDS, "assignments", async {
        let acls = [
            (Read, Topic(OPEN)),
            (Read, Group(OPEN)),
            (Describe, Group(CLOSED)),
            (Read, Group("shared")),
        ];
        let mut scene = Scene::start(&[], &acls).await;
        scene.commit("shared-neighbour", OPEN, 1).await;
        let (open, closed) = (scene.open_id, scene.closed_id);
        Member::new(OPEN)
            .gets(&mut scene.alice, &[open], &[closed])
            .await;
        Member::new(CLOSED)
            .gets(&mut scene.admin, &[open, closed], &[])
            .await;

        let request = ConsumerGroupDescribeRequest::default()
            .with_group_ids(both(group))
            .with_include_authorized_operations(true);
        let described = scene.alice.call(1, &request).await.unwrap().groups;
        let results = described.iter().map(|g| {
            (
                &g.group_id.0,
                (g.error_code, g.members.len(), g.authorized_operations),
            )
        });
        assert_results(
            results,
            [
                (CLOSED, (DENIED, 0, i32::MIN)),
                (OPEN, (0, 1, bits(&[Read, Describe]))),
            ],
        );

        let by_name = Member::new(OPEN)
            .request
            .with_subscribed_topic_names(Some(both(topic)));
        assert_eq!(
            scene.alice.call(1, &by_name).await.unwrap().error_code,
            DENIED
        );

        let start = AlterShareGroupOffsetsRequestPartition::default().with_start_offset(1);
        let asked = AlterShareGroupOffsetsRequestTopic::default().with_partitions(vec![start]);
        let alter = AlterShareGroupOffsetsRequest::default()
            .with_group_id(group("shared"))
            .with_topics(both(|name| asked.clone().with_topic_name(topic(name))));
        settled("share offsets", async || {
            let altered = scene.server.connect(ADMIN).await.call(0, &alter).await?;
            checked("AlterShareGroupOffsets", altered.error_code, ())
        })
        .await;
        let altered = scene.alice.call(0, &alter).await.unwrap().responses;
        let results = altered
            .iter()
            .map(|t| (&t.topic_name.0, t.partitions[0].error_code));
        assert_results(results, [(CLOSED, DENIED), (OPEN, 0)]);

        let all = DescribeShareGroupOffsetsRequestGroup::default()
            .with_group_id(group("shared"))
            .with_topics(None);
        let request = DescribeShareGroupOffsetsRequest::default().with_groups(vec![all]);
        let described = scene
            .alice
            .call(0, &request)
            .await
            .unwrap()
            .groups
            .remove(0)
            .topics;
        assert_results(
            described
                .iter()
                .map(|t| (&t.topic_name.0, t.partitions[0].start_offset)),
            [(OPEN, 1)],
        );
    })
    .await;
}
