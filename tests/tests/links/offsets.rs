//! When the offsets of groups are copied.

use kafka_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use kafka_protocol::messages::{AlterShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequest};
use ottla_tests::batch::Batch;
use ottla_tests::client::text;
use ottla_tests::cluster::wait_for;
use ottla_tests::places::settled;
use rdkafka::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};

use super::Site;

#[tokio::test(flavor = "multi_thread")]
async fn offsets_wait_for_the_output_that_was_written_before_them() {
    let ((_old, source, _), (_new, target, _)) = tokio::join!(Site::start(), Site::start());
    for name in ["in", "out", "gone"] {
        source.create(name, 1, &[]).await;
        source.write(name, 0, Batch::filled(5, 10)).await;
    }
    source.commit("g", "in", 1).await;
    target.link_to(&source, "");
    for name in ["in", "out", "gone"] {
        target.mirrors(&source, name, 0).await;
    }
    target.resumes_at("g", "in", 1).await;
    target.link_to(&source, "--replace --throttle 1");
    for _ in 0..5 {
        source.write("out", 0, Batch::filled(10, 100)).await;
    }
    source.commit("g", "in", 5).await;
    target.shows("Newer group offsets wait").await;
    target
        .run("link promote l --yes --wait 0")
        .fails(4, "out-0");
    target.resumes_at("g", "in", 1).await;

    // A mirror that cannot catch up is not waited for.
    source.run("topic delete gone --yes").ok();
    target.link_to(&source, "--replace");
    target.resumes_at("g", "in", 5).await;
    assert_eq!(target.log("out", 0).await.offsets, (0, 55, 55));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failover_during_a_copy_moves_a_share_group_back_to_the_fork() {
    let ((_old, source, _), (_new, target, _)) = tokio::join!(Site::start(), Site::start());
    source.create("t", 1, &[]).await;
    for _ in 0..5 {
        source.write("t", 0, Batch::filled(10, 100)).await;
    }
    target.link_to(&source, "--throttle 1");
    wait_for("the first batch", async || {
        let (.., end) = target.log("t", 0).await.offsets;
        (end == 10).then_some(()).ok_or(end.to_string())
    })
    .await;
    let partition = AlterShareGroupOffsetsRequestPartition::default().with_start_offset(40);
    let topic = AlterShareGroupOffsetsRequestTopic::default()
        .with_topic_name(text("t").into())
        .with_partitions(vec![partition]);
    let alter = AlterShareGroupOffsetsRequest::default()
        .with_group_id(text("s").into())
        .with_topics(vec![topic]);
    let group = DescribeShareGroupOffsetsRequestGroup::default()
        .with_group_id(text("s").into())
        .with_topics(None);
    let describe = DescribeShareGroupOffsetsRequest::default().with_groups(vec![group]);
    let coordinator = async || {
        settled("the coordinator", async || {
            target.places.coordinator("s").await
        })
        .await
    };
    let start = async || {
        let described = coordinator().await.call(0, &describe).await.unwrap();
        Some(
            described.groups[0]
                .topics
                .first()?
                .partitions
                .first()?
                .start_offset,
        )
    };
    wait_for("the share group", async || {
        let altered = coordinator().await.call(0, &alter).await.unwrap();
        (start().await == Some(40))
            .then_some(())
            .ok_or(format!("{altered:?}"))
    })
    .await;
    target.run("link failover l --yes").ok();
    assert_eq!(start().await, Some(10));
}

#[tokio::test(flavor = "multi_thread")]
async fn offsets_wait_for_a_new_topic_and_ignore_a_recreated_one() {
    let ((_old, source, _), (_new, target, _)) = tokio::join!(Site::start(), Site::start());
    for name in ["in", "again"] {
        source.create(name, 1, &[]).await;
        source.write(name, 0, Batch::filled(5, 10)).await;
        source.commit("g", name, 1).await;
    }
    target.link_to(&source, "");
    target.resumes_at("g", "again", 1).await;
    source.run("topic delete again --yes").ok();
    for name in ["again", "new"] {
        source.create(name, 1, &[]).await;
        source.write(name, 0, Batch::filled(5, 10)).await;
    }
    source.commit("g", "again", 4).await;
    source.commit("g", "in", 5).await;
    target.resumes_at("g", "in", 5).await;
    target.run("link failover l --yes").ok();
    assert_eq!(target.log("new", 0).await.offsets, (0, 5, 5));
    target.resumes_at("g", "again", 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn offsets_are_copied_during_a_steady_backlog() {
    let ((_old, source, _), (_new, target, _)) = tokio::join!(Site::start(), Site::start());
    source.create("t", 1, &[]).await;
    target.link_to(&source, "--throttle 2000");
    target.shows("following").await;
    let refill = async || {
        while source.log("t", 0).await.offsets.2 < target.log("t", 0).await.offsets.2 + 6 {
            source.write("t", 0, Batch::filled(1, 1000)).await;
        }
    };
    refill().await;
    source.commit("g", "t", 1).await;
    wait_for("the offset", async || {
        refill().await;
        let committed = async {
            target
                .places
                .coordinator("g")
                .await?
                .committed("g", "t", 0)
                .await
        };
        let committed = committed.await;
        matches!(committed, Ok(1))
            .then_some(())
            .ok_or(format!("{committed:?}"))
    })
    .await;
    assert!(target.log("t", 0).await.offsets.2 >= 6);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promotion_waits_for_members_that_keep_offsets_from_being_copied() {
    let ((_old, source, _), (_new, target, _)) = tokio::join!(Site::start(), Site::start());
    source.create("t", 1, &[]).await;
    source.write("t", 0, Batch::filled(5, 10)).await;
    target.link_to(&source, "");
    target.mirrors(&source, "t", 0).await;
    let member: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", target.places.bootstrap())
        .set("group.id", "g")
        .set("enable.auto.commit", "false")
        .set("auto.offset.reset", "earliest")
        .create()
        .unwrap();
    member.subscribe(&["t"]).unwrap();
    wait_for("a record", async || {
        let polled = member.poll(std::time::Duration::ZERO);
        matches!(polled, Some(Ok(_)))
            .then_some(())
            .ok_or_else(String::new)
    })
    .await;
    source.commit("g", "t", 4).await;
    target.shows("has members here").await;
    target
        .run("link promote l --yes --wait 0")
        .fails(4, "has members here");
    target
        .run("link promote l --dry-run --ignore-consumers")
        .ok();
    drop(member);
    target.run("link promote l --yes").ok();
    target.resumes_at("g", "t", 4).await;
}
