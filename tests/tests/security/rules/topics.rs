//! Requests that describe or administer topics.

use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_topic_partitions_request::TopicRequest;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::*;
use ottla_tests::client::code::{
    INVALID_TOPIC_EXCEPTION, TOPIC_AUTHORIZATION_FAILED as DENIED, UNKNOWN_TOPIC_ID,
    UNKNOWN_TOPIC_OR_PARTITION as UNKNOWN,
};
use ottla_tests::client::{checked, text};
use ottla_tests::places::settled;
use ottla_tests::security::ADMIN;
use ottla_tests::security::Operation::*;
use ottla_tests::security::Resource::{Cluster, Topic};
use ottla_tests::within;
use uuid::Uuid;

use super::{CLOSED, OPEN, Scene, TEST_SECONDS, assert_results, bits, both, one_partition, topic};
use crate::security::matrix::server::is_kafka;

const TOPIC_CONFIGS: i8 = 2;
const EARLIEST: i64 = -2;

fn named(name: &str) -> MetadataRequestTopic {
    MetadataRequestTopic::default().with_name(Some(topic(name)))
}

#[tokio::test]
async fn a_denied_topic_leaves_the_rest_of_a_request_alone() {
    within(TEST_SECONDS, "mixed requests", async {
        let mut scene = Scene::start(&[], &[(All, Topic(OPEN))]).await;
        let (alice, admin) = (&mut scene.alice, &mut scene.admin);

        let latest = ListOffsetsPartition::default().with_timestamp(-1);
        let topics = both(|name| {
            ListOffsetsTopic::default()
                .with_name(topic(name))
                .with_partitions(vec![latest.clone()])
        });
        let request = ListOffsetsRequest::default()
            .with_replica_id((-1).into())
            .with_topics(topics);
        let listed = alice.call(9, &request).await.unwrap().topics;
        let results = listed.iter().map(|t| {
            (
                &t.name.0,
                (t.partitions[0].error_code, t.partitions[0].offset),
            )
        });
        assert_results(results, [(CLOSED, (DENIED, -1)), (OPEN, (0, 1))]);

        let all = DeleteRecordsPartition::default().with_offset(-1);
        let topics = both(|name| {
            DeleteRecordsTopic::default()
                .with_name(topic(name))
                .with_partitions(vec![all.clone()])
        });
        let request = DeleteRecordsRequest::default()
            .with_topics(topics)
            .with_timeout_ms(30_000);
        let deleted = alice.call(2, &request).await.unwrap().topics;
        assert_results(
            deleted
                .iter()
                .map(|t| (&t.name.0, t.partitions[0].error_code)),
            [(CLOSED, DENIED), (OPEN, 0)],
        );
        assert_eq!(
            admin.list_offset(OPEN, 0, EARLIEST).await.unwrap().offset,
            1
        );
        assert_eq!(
            admin.list_offset(CLOSED, 0, EARLIEST).await.unwrap().offset,
            0
        );

        let config = AlterableConfig::default()
            .with_name(text("retention.ms"))
            .with_value(Some(text("777777777")));
        let resource = AlterConfigsResource::default()
            .with_resource_type(TOPIC_CONFIGS)
            .with_configs(vec![config]);
        let request = IncrementalAlterConfigsRequest::default()
            .with_resources(both(|name| resource.clone().with_resource_name(text(name))));
        let altered = alice.call(1, &request).await.unwrap().responses;
        assert_results(
            altered.iter().map(|r| (&r.resource_name, r.error_code)),
            [(CLOSED, DENIED), (OPEN, 0)],
        );

        let keys = Some(vec![text("retention.ms")]);
        let resource = DescribeConfigsResource::default()
            .with_resource_type(TOPIC_CONFIGS)
            .with_configuration_keys(keys);
        let request = DescribeConfigsRequest::default()
            .with_resources(both(|name| resource.clone().with_resource_name(text(name))));
        let described = alice.call(4, &request).await.unwrap().results;
        let results = described
            .iter()
            .map(|r| (&r.resource_name, (r.error_code, r.configs.len())));
        assert_results(results, [(CLOSED, (DENIED, 0)), (OPEN, (0, 1))]);
        let described = admin.call(4, &request).await.unwrap().results;
        let closed = described
            .iter()
            .find(|r| r.resource_name.as_str() == CLOSED)
            .unwrap();
        assert_ne!(closed.configs[0].value, Some(text("777777777")));

        let grown = CreatePartitionsTopic::default()
            .with_count(2)
            .with_assignments(None);
        let topics = both(|name| grown.clone().with_name(topic(name)));
        let request = CreatePartitionsRequest::default()
            .with_topics(topics)
            .with_timeout_ms(30_000);
        let grown = alice.call(3, &request).await.unwrap().results;
        assert_results(
            grown.iter().map(|t| (&t.name.0, t.error_code)),
            [(CLOSED, DENIED), (OPEN, 0)],
        );
        assert_eq!(
            admin.metadata(CLOSED).await.unwrap().topics[0]
                .partitions
                .len(),
            1
        );

        let request = DeleteTopicsRequest::default()
            .with_topic_names(both(topic))
            .with_timeout_ms(30_000);
        let deleted = alice.call(5, &request).await.unwrap().responses;
        let results = deleted
            .iter()
            .map(|t| (&t.name.as_ref().unwrap().0, t.error_code));
        assert_results(results, [(CLOSED, DENIED), (OPEN, 0)]);
        assert_eq!(admin.topic_id(CLOSED).await.unwrap(), scene.closed_id);
    })
    .await;
}

#[tokio::test]
async fn listings_and_ids_reveal_only_topics_that_the_user_may_describe() {
    within(TEST_SECONDS, "listings", async {
        let mut scene =
            Scene::start(&[], &[(Read, Topic(OPEN)), (Describe, Topic("absent"))]).await;
        scene
            .admin
            .create_topic(one_partition("sealed"))
            .await
            .unwrap();
        let alice = &mut scene.alice;
        let operations = bits(&[Read, Describe]);

        let all = MetadataRequest::default()
            .with_topics(None)
            .with_include_topic_authorized_operations(true)
            .with_include_cluster_authorized_operations(true);
        let listed = alice.call(10, &all).await.unwrap();
        let results = listed
            .topics
            .iter()
            .map(|t| (&t.name.as_ref().unwrap().0, t.topic_authorized_operations));
        assert_results(results, [(OPEN, operations)]);
        assert_eq!(listed.cluster_authorized_operations, 0);

        // In v0 an empty list means all topics, and a list of denied topics must not.
        let denied = MetadataRequest::default().with_topics(Some(vec![named(CLOSED)]));
        let listed = alice.call(0, &denied).await.unwrap().topics;
        assert_results(
            listed
                .iter()
                .map(|t| (&t.name.as_ref().unwrap().0, t.error_code)),
            [(CLOSED, DENIED)],
        );

        let by_id = |id| {
            MetadataRequestTopic::default()
                .with_name(None)
                .with_topic_id(id)
        };
        let request = MetadataRequest::default()
            .with_topics(Some(vec![by_id(scene.closed_id), by_id(scene.open_id)]));
        let mut listed = alice.call(12, &request).await.unwrap().topics;
        listed.sort_by_key(|t| t.error_code);
        let results: Vec<_> = listed
            .into_iter()
            .map(|t| (t.topic_id, t.name, t.error_code))
            .collect();
        assert_eq!(
            results,
            [
                (scene.open_id, Some(topic(OPEN)), 0),
                (scene.closed_id, None, DENIED)
            ]
        );

        // Hidden topics sort before and after the only visible one. They neither fill the page nor give it a cursor.
        let page = DescribeTopicPartitionsRequest::default().with_response_partition_limit(1);
        let described = alice.call(0, &page).await.unwrap();
        let results = described
            .topics
            .iter()
            .map(|t| (&t.name.as_ref().unwrap().0, t.topic_authorized_operations));
        assert_results(results, [(OPEN, operations)]);
        assert_eq!(described.next_cursor, None);
        let page = page.with_topics(both(|name| TopicRequest::default().with_name(topic(name))));
        let described = alice.call(0, &page).await.unwrap().topics;
        let results = described
            .iter()
            .map(|t| (&t.name.as_ref().unwrap().0, (t.error_code, t.topic_id)));
        assert_results(
            results,
            [(CLOSED, (DENIED, Uuid::nil())), (OPEN, (0, scene.open_id))],
        );

        let unknown_id = Uuid::new_v4();
        let by_id = |id| {
            DeleteTopicState::default()
                .with_name(None)
                .with_topic_id(id)
        };
        let by_name = |name| DeleteTopicState::default().with_name(Some(topic(name)));
        for (asked, name, code) in [
            (by_id(scene.closed_id), None, DENIED),
            (by_id(scene.open_id), Some(OPEN), DENIED),
            (by_id(unknown_id), None, UNKNOWN_TOPIC_ID),
            (by_name("absent"), Some("absent"), UNKNOWN),
            (by_name("absent-too"), Some("absent-too"), DENIED),
        ] {
            let id = asked.topic_id;
            let request = DeleteTopicsRequest::default()
                .with_topics(vec![asked])
                .with_timeout_ms(30_000);
            let result = alice.call(6, &request).await.unwrap().responses.remove(0);
            assert_eq!(
                (result.topic_id, result.name, result.error_code),
                (id, name.map(topic), code)
            );
            assert!(!result.error_message.unwrap_or_default().contains(CLOSED));
        }
    })
    .await;
}

#[tokio::test]
async fn creating_a_topic_needs_create_and_reveals_no_more_than_allowed() {
    within(TEST_SECONDS, "topic creation", async {
        let acls = [
            (Describe, Topic("described")),
            (Create, Topic("hidden")),
            (All, Topic("automatic")),
            (Create, Topic("plain")),
            (All, Topic("configured")),
            (Create, Topic("pay.roll")),
        ];
        let mut scene = Scene::start(&[("auto.create.topics.enable", "true")], &acls).await;

        let asked = ["described", "hidden", "automatic"].map(named).into();
        let request = MetadataRequest::default()
            .with_topics(Some(asked))
            .with_allow_auto_topic_creation(true);
        let listed = scene.alice.call(12, &request).await.unwrap().topics;
        let results = listed
            .iter()
            .map(|t| (&t.name.as_ref().unwrap().0, t.error_code == DENIED));
        assert_results(
            results,
            [("described", true), ("hidden", true), ("automatic", false)],
        );
        settled("the automatic topic", async || {
            let found = scene
                .server
                .connect(ADMIN)
                .await
                .metadata("automatic")
                .await?;
            checked("Metadata", found.topics[0].error_code, ())
        })
        .await;
        for name in ["described", "hidden"] {
            assert_eq!(
                scene.admin.metadata(name).await.unwrap().topics[0].error_code,
                UNKNOWN
            );
        }

        let create = |names: &[&str]| {
            let new = CreatableTopic::default()
                .with_num_partitions(1)
                .with_replication_factor(1);
            let topics = names.iter().map(|name| new.clone().with_name(topic(name)));
            CreateTopicsRequest::default()
                .with_topics(topics.collect())
                .with_timeout_ms(30_000)
        };
        let created = scene
            .alice
            .call(7, &create(&["plain", "configured", "other"]))
            .await
            .unwrap()
            .topics;
        let results = created.iter().map(|t| {
            let has_configs = t
                .configs
                .as_ref()
                .is_some_and(|configs| !configs.is_empty());
            (
                &t.name.0,
                (
                    t.error_code,
                    t.topic_config_error_code,
                    has_configs,
                    t.num_partitions,
                ),
            )
        });
        let expected = [
            ("plain", (0, DENIED, false, -1)),
            ("configured", (0, 0, true, 1)),
            ("other", (DENIED, 0, false, -1)),
        ];
        assert_results(results, expected);

        scene
            .admin
            .create_topic(one_partition("pay_roll"))
            .await
            .unwrap();
        let collided = scene
            .alice
            .call(7, &create(&["pay.roll"]))
            .await
            .unwrap()
            .topics
            .remove(0);
        assert_eq!(collided.error_code, INVALID_TOPIC_EXCEPTION);
        // Kafka names the other topic.
        assert_eq!(
            collided.error_message.unwrap().contains("pay_roll"),
            is_kafka()
        );

        scene.grant(&[(Create, Cluster)]).await;
        assert_eq!(
            scene
                .alice
                .call(7, &create(&["other"]))
                .await
                .unwrap()
                .topics[0]
                .error_code,
            0
        );
    })
    .await;
}
