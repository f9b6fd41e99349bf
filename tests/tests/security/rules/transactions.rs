//! Idempotent and transactional producers.

use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::*;
use ottla_tests::batch::Batch;
use ottla_tests::client::code::{
    CLUSTER_AUTHORIZATION_FAILED, OPERATION_NOT_ATTEMPTED, TOPIC_AUTHORIZATION_FAILED as DENIED,
    TRANSACTIONAL_ID_AUTHORIZATION_FAILED as ID_DENIED,
};
use ottla_tests::client::{checked, produce_request, text};
use ottla_tests::cluster::wait_for;
use ottla_tests::places::settled;
use ottla_tests::security::ADMIN;
use ottla_tests::security::Operation::*;
use ottla_tests::security::Resource::{self, Group, Topic};
use ottla_tests::within;

use super::{CLOSED, OPEN, Scene, TEST_SECONDS, assert_results, both, group, topic};

fn id(id: &str) -> TransactionalId {
    TransactionalId(text(id))
}

/// Also makes the broker create `__transaction_state`, for which the user has no permission.
async fn init(scene: &Scene, user: &str, name: &str) -> InitProducerIdResponse {
    settled("InitProducerId", async || {
        let mut connection = scene.server.connect(user).await;
        let find = FindCoordinatorRequest::default()
            .with_key_type(1)
            .with_key(text(name));
        checked(
            "FindCoordinator",
            connection.call(3, &find).await?.error_code,
            (),
        )?;
        let init = InitProducerIdRequest::default()
            .with_transactional_id(Some(id(name)))
            .with_transaction_timeout_ms(60_000);
        let producer = connection.call(4, &init).await?;
        checked("InitProducerId", producer.error_code, producer)
    })
    .await
}

#[tokio::test]
async fn a_transaction_needs_exactly_the_documented_acls() {
    within(TEST_SECONDS, "a transaction", async {
        let acls = [
            (Write, Resource::TransactionalId(OPEN)),
            (Read, Group(OPEN)),
            (Read, Topic(OPEN)),
        ];
        let mut scene = Scene::start(&[], &acls).await;
        let idempotent = InitProducerIdRequest::default().with_transactional_id(None);
        assert_eq!(
            scene.alice.call(4, &idempotent).await.unwrap().error_code,
            CLUSTER_AUTHORIZATION_FAILED
        );
        scene.grant(&[(Write, Topic(OPEN))]).await;
        settled("a producer id", async || {
            scene.server.connect("alice").await.init_producer_id().await
        })
        .await;

        let producer = init(&scene, "alice", OPEN).await;
        let (producer_id, epoch) = (producer.producer_id, producer.producer_epoch);
        init(&scene, ADMIN, CLOSED).await;
        settled("the group", async || {
            let mut alice = scene.server.connect("alice").await;
            alice.coordinator(OPEN).await?;
            alice.committed(OPEN, OPEN, 0).await
        })
        .await;
        let alice = &mut scene.alice;

        let add = |names: &[&str]| {
            let partition = AddPartitionsToTxnTopic::default().with_partitions(vec![0]);
            AddPartitionsToTxnRequest::default()
                .with_v3_and_below_transactional_id(id(OPEN))
                .with_v3_and_below_producer_id(producer_id)
                .with_v3_and_below_producer_epoch(epoch)
                .with_v3_and_below_topics(
                    names
                        .iter()
                        .map(|name| partition.clone().with_name(topic(name)))
                        .collect(),
                )
        };
        for (names, expected) in [
            (
                &[CLOSED, OPEN][..],
                vec![(CLOSED, DENIED), (OPEN, OPERATION_NOT_ATTEMPTED)],
            ),
            (&[OPEN], vec![(OPEN, 0)]),
        ] {
            let added = alice
                .call(3, &add(names))
                .await
                .unwrap()
                .results_by_topic_v3_and_below;
            assert_results(
                added
                    .iter()
                    .map(|t| (&t.name.0, t.results_by_partition[0].partition_error_code)),
                expected,
            );
        }
        let records = Batch::filled(1, 10)
            .by(producer_id.0, epoch, 0)
            .transactional()
            .encode();
        let produce = produce_request(OPEN, 0, -1, records).with_transactional_id(Some(id(OPEN)));
        assert_eq!(
            alice.call(9, &produce).await.unwrap().responses[0].partition_responses[0].error_code,
            0
        );

        let add_group = AddOffsetsToTxnRequest::default()
            .with_transactional_id(id(OPEN))
            .with_producer_id(producer_id)
            .with_producer_epoch(epoch)
            .with_group_id(group(OPEN));
        assert_eq!(alice.call(3, &add_group).await.unwrap().error_code, 0);
        let offset = TxnOffsetCommitRequestPartition::default().with_committed_offset(1);
        let offsets = TxnOffsetCommitRequestTopic::default().with_partitions(vec![offset]);
        let commit = TxnOffsetCommitRequest::default()
            .with_transactional_id(id(OPEN))
            .with_producer_id(producer_id)
            .with_producer_epoch(epoch)
            .with_group_id(group(OPEN))
            .with_topics(both(|name| offsets.clone().with_name(topic(name))));
        let committed = alice.call(3, &commit).await.unwrap().topics;
        assert_results(
            committed
                .iter()
                .map(|t| (&t.name.0, t.partitions[0].error_code)),
            [(CLOSED, DENIED), (OPEN, 0)],
        );

        // The transaction also has a partition of `__consumer_offsets`.
        let describe = DescribeTransactionsRequest::default().with_transactional_ids(both(id));
        let states = alice.call(0, &describe).await.unwrap().transaction_states;
        assert_results(
            states.iter().map(|s| (&s.transactional_id.0, s.error_code)),
            [(CLOSED, ID_DENIED), (OPEN, 0)],
        );
        assert_results(
            states
                .iter()
                .flat_map(|s| &s.topics)
                .map(|t| (&t.topic.0, ())),
            [(OPEN, ())],
        );
        let listed = alice
            .call(1, &ListTransactionsRequest::default())
            .await
            .unwrap()
            .transaction_states;
        assert_results(
            listed.iter().map(|s| (&s.transactional_id.0, ())),
            [(OPEN, ())],
        );

        let end = EndTxnRequest::default()
            .with_transactional_id(id(OPEN))
            .with_producer_id(producer_id)
            .with_producer_epoch(epoch)
            .with_committed(true);
        assert_eq!(alice.call(3, &end).await.unwrap().error_code, 0);
        wait_for("the offset is committed", async || {
            match scene
                .server
                .connect("alice")
                .await
                .committed(OPEN, OPEN, 0)
                .await
            {
                Ok(1) => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
        assert_eq!(scene.admin.committed(OPEN, CLOSED, 0).await.unwrap(), -1);
    })
    .await;
}
