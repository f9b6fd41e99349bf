//! Consumer offsets inside transactions (KIP-447).

use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::{ConsumerGroupHeartbeatRequest, JoinGroupRequest, SyncGroupRequest};
use ottla_tests::client::code::*;

use super::*;
use crate::protocol::newest_versions::commit_in_transaction;

#[tokio::test]
async fn an_offset_is_pending_until_its_transaction_ends() {
    let broker = start_broker().await;
    for versions in ALL_VERSIONS {
        let mut bench = Bench::on(&broker).await;
        let (mut producer, group) = (bench.producer(versions).await, bench.group());
        for (offset, commit, before, after) in [
            (3, ABORT, -1, -1),
            (5, COMMIT, -1, 5),
            (7, ABORT, 5, 5),
            (2, COMMIT, 5, 2),
        ] {
            write_offset(&mut producer, &group, offset).await;
            bench.expect(bench.offset(false).await, (0, before));
            bench.expect(bench.offset(true).await, (UNSTABLE_OFFSET_COMMIT, -1));
            finish(&mut producer, commit).await;
            bench.expect(bench.offset(true).await, (0, after));
        }
    }
}

#[tokio::test]
async fn the_offset_written_last_wins_whichever_commits_last() {
    let broker = start_broker().await;
    let mut bench = Bench::on(&broker).await;
    let mut first = bench.producer(Versions::CLASSIC).await;
    let (mut second, group) = (bench.producer(Versions::V2).await, bench.group());
    write_offset(&mut first, &group, 1).await;
    write_offset(&mut second, &group, 2).await;
    finish(&mut second, COMMIT).await;
    bench.expect(bench.offset(true).await, (UNSTABLE_OFFSET_COMMIT, -1));
    finish(&mut first, COMMIT).await;
    bench.expect(bench.offset(true).await, (0, 2));

    write_offset(&mut first, &group, 3).await;
    let mut connection = bench.connection().await;
    connection
        .commit(&group, &bench.topic, 0, 4)
        .await
        .expect("a commit");
    finish(&mut first, COMMIT).await;
    bench.expect(bench.offset(true).await, (0, 4));
}

#[tokio::test]
async fn oversized_metadata_is_refused() {
    let broker = start_broker().await;
    for versions in BOTH_PROTOCOLS {
        let mut bench = Bench::on(&broker).await;
        let (mut producer, group) = (bench.producer(versions).await, bench.group());
        write_offset(&mut producer, &group, 1).await;
        let mut request = producer.offset_request(&group, 2);
        request.topics[0].partitions[0].committed_metadata = Some(text(&"m".repeat(4097)));
        bench.expect(
            producer.send_offsets(&request).await,
            OFFSET_METADATA_TOO_LARGE,
        );
        finish(&mut producer, COMMIT).await;
        bench.expect(bench.offset(true).await, (0, 1));
    }
}

/// Returns the member id and the generation.
async fn join_classic(bench: &Bench) -> (String, i32) {
    let (mut session, target) = (bench.session.clone(), Target::Group(bench.group()));
    let protocol = JoinGroupRequestProtocol::default().with_name(text("range"));
    let join = JoinGroupRequest::default()
        .with_group_id(text(&bench.group()).into())
        .with_session_timeout_ms(600_000)
        .with_rebalance_timeout_ms(600_000)
        .with_protocol_type(text("test"))
        .with_protocols(vec![protocol]);
    let (code, joined) = session.call(&target, 3, &join).await;
    assert_eq!(code, 0, "JoinGroup");
    let sync = SyncGroupRequest::default()
        .with_group_id(join.group_id)
        .with_generation_id(joined.generation_id)
        .with_member_id(joined.member_id.clone());
    assert_eq!(session.call(&target, 3, &sync).await.0, 0, "SyncGroup");
    (joined.member_id.to_string(), joined.generation_id)
}

/// Returns the member id and the member epoch.
async fn join_consumer(bench: &Bench) -> (String, i32) {
    let (mut session, target) = (bench.session.clone(), Target::Group(bench.group()));
    let join = ConsumerGroupHeartbeatRequest::default()
        .with_group_id(text(&bench.group()).into())
        .with_member_id(text("member"))
        .with_rebalance_timeout_ms(600_000)
        .with_subscribed_topic_names(Some(vec![text(&bench.topic).into()]))
        .with_topic_partitions(Some(vec![]));
    let (code, joined) = session.call(&target, 1, &join).await;
    assert_eq!(code, 0, "ConsumerGroupHeartbeat");
    ("member".to_owned(), joined.member_epoch)
}

#[tokio::test]
async fn the_group_fences_a_consumer_that_is_not_its_current_member() {
    let broker = start_broker().await;
    for (versions, is_classic_group) in [
        (Versions::FENCED, true),
        (Versions::V2, true),
        (Versions::FENCED, false),
        (Versions::V2, false),
    ] {
        let mut bench = Bench::on(&broker).await;
        let (mut producer, group) = (bench.producer(versions).await, bench.group());
        bench.ends(0).await;
        let (member, generation) = match is_classic_group {
            true => join_classic(&bench).await,
            false => join_consumer(&bench).await,
        };
        bench.expect(producer.add_offsets(&group).await, 0);
        for (offset, member, generation, code) in [
            // Producers from before KIP-447 name no member.
            (1, "", -1, 0),
            (2, &*member, generation, 0),
            (3, &*member, generation + 1, ILLEGAL_GENERATION),
            (4, "stranger", generation, UNKNOWN_MEMBER_ID),
        ] {
            bench.case =
                format!("{versions:?}, classic group: {is_classic_group}, offset {offset}");
            let request = producer.offset_request(&group, offset);
            let request = request
                .with_member_id(text(member))
                .with_generation_id(generation);
            bench.expect(producer.send_offsets(&request).await, code);
        }
        finish(&mut producer, COMMIT).await;
        bench.expect(bench.offset(true).await, (0, 2));
    }
}

/// KIP-1319.
#[tokio::test]
async fn version_6_has_topic_ids_and_the_errors_of_the_consumer_protocol() {
    const STALE_MEMBER_EPOCH: i16 = 113;
    let broker = start_broker().await;
    for is_classic_group in [true, false] {
        let mut bench = Bench::on(&broker).await;
        let (mut producer, group) = (bench.producer(Versions::V2).await, bench.group());
        bench.ends(0).await;
        let mut connection = bench.connection().await;
        let topic = connection.topic_id(&bench.topic).await.unwrap();
        let of_no_group = producer.offset_request(&group, 1).with_generation_id(1);
        bench.expect(
            producer.send_offsets(&of_no_group).await,
            ILLEGAL_GENERATION,
        );
        let codes = commit_in_transaction(&mut connection, &of_no_group, &[topic]).await;
        bench.expect(codes, [GROUP_ID_NOT_FOUND]);

        let ((member, generation), stale) = match is_classic_group {
            true => (join_classic(&bench).await, ILLEGAL_GENERATION),
            false => (join_consumer(&bench).await, STALE_MEMBER_EPOCH),
        };
        if !is_classic_group {
            let request = producer.offset_request(&group, 1);
            let without_epoch = request.with_member_id(text(&member));
            let code = producer.send_offsets(&without_epoch).await;
            bench.expect(code, ILLEGAL_GENERATION);
        }
        for (offset, generation, code) in [(2, generation, 0), (3, generation + 1, stale)] {
            let request = producer.offset_request(&group, offset);
            let request = request
                .with_member_id(text(&member))
                .with_generation_id(generation);
            let topics = [Uuid::max(), topic];
            let codes = commit_in_transaction(&mut connection, &request, &topics).await;
            bench.expect(codes, [UNKNOWN_TOPIC_ID, code]);
        }
        bench.expect(bench.offset(true).await, (UNSTABLE_OFFSET_COMMIT, -1));
        finish(&mut producer, COMMIT).await;
        bench.expect(bench.offset(true).await, (0, 2));
    }
}
