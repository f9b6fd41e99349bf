//! Promotion, failover, and the way back.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::EndTxnRequest;
use ottla_tests::batch::Batch;
use ottla_tests::client::text;

use super::Site;

#[tokio::test(flavor = "multi_thread")]
async fn a_promotion_waits_for_a_drained_source_and_no_old_producer_id_drops_a_record() {
    let ((_old, source, _), (_new, target, _)) = tokio::join!(Site::start(), Site::start());
    let (id, epoch) = target
        .places
        .any()
        .await
        .unwrap()
        .init_producer_id()
        .await
        .unwrap();
    let mut connection = source.places.any().await.unwrap();
    assert_eq!(connection.init_producer_id().await.unwrap(), (id, epoch));
    let batch = || Batch::filled(1, 10).by(id, epoch, 0);
    for name in ["t", "other"] {
        source.create(name, 1, &[]).await;
        source.write(name, 0, batch()).await;
    }
    target.link_to(&source, "");
    let mut open = source.open_transaction("t", "p").await;
    target
        .run("link promote l --yes --wait 0")
        .fails(4, "open transaction on the source");
    target
        .run("link promote l --yes --topics o")
        .fails(2, "matches no topic");
    assert_eq!(open.end(true).await, 0);
    source.commit("g", "t", 3).await;

    target.run("link promote l --yes --topics t").ok();
    target.refuses_writes("other").await;
    target.mirrors(&source, "t", 0).await;
    let mut connection = target.places.any().await.unwrap();
    assert_eq!(connection.committed("g", "t", 0).await.unwrap(), 3);
    assert_eq!(target.write("t", 0, batch()).await, 3);
    // As Flink repeats the last commit of its savepoint.
    let repeated = EndTxnRequest::default()
        .with_transactional_id(text("p").into())
        .with_producer_id((id + 1).into())
        .with_committed(true);
    target.open_transaction("t", "p").await;
    let answer = connection.call(3, &repeated).await.unwrap();
    assert_eq!(answer.error_code, ResponseError::ProducerFenced.code());
    assert!(connection.init_producer_id().await.unwrap().0 > 1 << 32);
    target
        .run("link delete l")
        .fails(2, "other is still a mirror");
    source.write("other", 0, Batch::filled(1, 10)).await;
    target.mirrors(&source, "other", 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failover_needs_no_source_and_the_old_site_returns_with_its_extra_records_saved() {
    let ((mut old, source, _), (mut new, target, _)) = tokio::join!(Site::start(), Site::start());
    source.create("t", 2, &[]).await;
    source.write("t", 0, Batch::filled(5, 10)).await;
    source.write("t", 1, Batch::filled(5, 10)).await;
    let mut open = source.open_transaction("t", "torn").await;
    source.write("t", 0, Batch::filled(1, 10)).await;
    source.commit("g", "t", 2).await;
    target.link_to(&source, "");
    target.mirrors(&source, "t", 0).await;
    target.mirrors(&source, "t", 1).await;
    target.resumes_at("g", "t", 2).await;
    new.kill9();
    assert_eq!(open.end(true).await, 0);
    source.write("t", 0, Batch::filled(3, 10)).await;
    source.commit("g", "t", 11).await;
    source.commit("only-there", "t", 11).await;
    old.kill9();
    new.restart().await;

    let shown = target.run("link failover l --yes").ok();
    assert!(
        shown.contains("Last known lag") && shown.contains("Aborted transactions"),
        "{shown}"
    );
    let partition = &target.status()["mirrors"][0]["partitions"][0];
    assert_eq!(
        (
            &partition["fork_offset"],
            &partition["aborted"][0]["first_offset"]
        ),
        (&7.into(), &5.into())
    );
    assert_eq!(target.write("t", 0, Batch::filled(20, 10)).await, 8);
    assert_eq!(target.log("t", 0).await.offsets, (0, 28, 28));

    old.restart().await;
    target.run("link reverse l --yes").fails(4, "Pass --export");
    let saved = tempfile::tempdir().unwrap();
    target
        .run(&format!(
            "link reverse l --yes --export {}",
            saved.path().display()
        ))
        .ok();
    let files = Vec::from_iter(std::fs::read_dir(saved.path()).unwrap().flatten());
    assert_eq!(
        Vec::from_iter(files.iter().map(|file| file.file_name())),
        ["t-0-7-11.jsonl"]
    );
    // The record of the torn transaction is before the fork, and only the old site had it committed. Both have the next one.
    assert_eq!(
        std::fs::read_to_string(files[0].path())
            .unwrap()
            .lines()
            .count(),
        4
    );
    source.refuses_writes("t").await;
    source.mirrors(&target, "t", 0).await;
    source.mirrors(&target, "t", 1).await;
    source.resumes_at("g", "t", 2).await;
    source.resumes_at("only-there", "t", 7).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_is_reversed_and_reversed_again_without_a_new_copy() {
    let ((_a, mut source, _), (_b, mut target, _)) = tokio::join!(Site::start(), Site::start());
    source.create("t", 1, &[]).await;
    target.link_to(&source, "");
    for round in 0..2 {
        assert_eq!(source.write("t", 0, Batch::filled(5, 10)).await, round * 5);
        source.commit("g", "t", round * 5 + 3).await;
        target.run("link reverse l --dry-run").ok();
        let shown = target.run("link reverse l --yes").ok();
        assert!(!shown.contains("copy each"), "{shown}");
        source.refuses_writes("t").await;
        target.resumes_at("g", "t", round * 5 + 3).await;
        assert_eq!(target.status()["state"], "ended");
        (source, target) = (target, source);
    }
    source.write("t", 0, Batch::filled(1, 10)).await;
    target.mirrors(&source, "t", 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_request_names_its_cause_and_changes_nothing() {
    let ((_old, source, _), (_new, target, _)) = tokio::join!(Site::start(), Site::start());
    let (own, other) = (target.places.bootstrap(), source.places.bootstrap());
    let nobody = ottla_tests::broker::free_address();
    for (words, cause) in [
        (
            format!("l --source {own} --topics .*"),
            "The source is this cluster",
        ),
        (
            format!("l --source {nobody} --topics .*"),
            "cannot use the source",
        ),
        (
            format!("l --source {other} --topics *"),
            "not a regular expression",
        ),
        (format!("a/b --source {other} --topics .*"), "A link's name"),
    ] {
        target.run(&format!("link create {words}")).fails(2, cause);
    }
    target.link_to(&source, "--dry-run");
    target.run("link pause l").fails(3, "There is no link l");
    assert_eq!(target.run("link status").ok(), "There are no links.\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reversal_that_cannot_succeed_leaves_the_source_writable() {
    let ((_old, source, _), (_new, target, _)) = tokio::join!(Site::start(), Site::start());
    for name in ["t", "gone"] {
        source.create(name, 1, &[]).await;
    }
    target.link_to(&source, "");
    target.run("link pause l").ok();
    target.run("link reverse l --yes").fails(2, "is paused");
    target.run("link resume l").ok();
    source.run("topic delete gone --yes").ok();
    target
        .run("link reverse l --yes")
        .fails(4, "no longer has the topic");
    assert_eq!(source.write("t", 0, Batch::filled(1, 10)).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_that_was_failed_over_for_a_drill_is_listed_until_it_is_mirrored_again() {
    let ((mut old, source, _), (_new, target, _)) = tokio::join!(Site::start(), Site::start());
    source.create("t", 1, &[]).await;
    source.write("t", 0, Batch::filled(5, 10)).await;
    target.link_to(&source, "");
    target.run("link failover l --yes --topics t").ok();
    target.write("t", 0, Batch::filled(9, 20)).await;
    target.run("topic delete t --yes").ok();
    let shown = target.run("link promote l --dry-run").ok();
    assert!(
        shown.contains("ottla link recopy --topics=t -- l"),
        "{shown}"
    );
    target.run("link recopy l --yes --topics t").ok();
    target.shows("following").await;
    target.mirrors(&source, "t", 0).await;

    // As a deployment repeats it.
    old.kill9();
    target.link_to(&source, "--replace");
}
