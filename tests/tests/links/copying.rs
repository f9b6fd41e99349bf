//! What a link copies, and what it does when the source or the mirror changes under it.

use ottla_tests::batch::{Batch, Codec, Record, now_ms};
use ottla_tests::cluster::{Cluster, wait_for};
use ottla_tests::prometheus::wait_for_problem;

use super::Site;
use crate::doctor::{WHOLE, doctor};
use crate::telemetry::scrape;

fn keyed(keys: &str, value: Option<&str>) -> Batch {
    let record = |key: char| Record {
        key: Some(key.to_string().into()),
        value: value.map(|value| value.to_owned().into()),
        timestamp_ms: now_ms(),
    };
    Batch::plain(keys.chars().map(record).collect())
}

const COMPACTED: &[(&str, &str)] = &[
    ("cleanup.policy", "compact"),
    ("segment.ms", "100"),
    ("min.cleanable.dirty.ratio", "0.01"),
    ("delete.retention.ms", "1000"),
];

async fn compacted_to(site: &Site, topic: &str, records: usize) {
    wait_for("compaction", async || {
        let shown = site.run(&format!("topic consume {topic}")).ok();
        (shown.lines().count() == records)
            .then_some(())
            .ok_or(shown)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_has_the_same_bytes_offsets_and_transactions_and_refuses_changes() {
    let ((_old, source, _), (mut new, target, _)) = tokio::join!(Site::start(), Site::start());
    source
        .create("t", 3, &[("retention.ms", "123456789")])
        .await;
    source.create("table", 1, COMPACTED).await;
    source
        .write("t", 0, Batch::filled(10, 100).with_codec(Codec::Gzip))
        .await;
    assert_eq!(
        source
            .open_transaction("t", "aborted")
            .await
            .end(false)
            .await,
        0
    );
    let mut open = source.open_transaction("t", "open").await;
    source
        .places
        .any()
        .await
        .unwrap()
        .delete_records("t", 0, 4)
        .await
        .unwrap();
    for keys in ["abc", "d", "bd", "e"] {
        source.write("table", 0, keyed(keys, Some("v"))).await;
    }
    compacted_to(&source, "table", 5).await;
    source.commit("g", "t", 7).await;

    target.link_to(&source, "");
    target.mirrors(&source, "t", 0).await;
    target.mirrors(&source, "table", 0).await;
    target.resumes_at("g", "t", 7).await;
    assert_eq!(target.log("t", 0).await.offsets, (4, 12, 13));
    assert!(target.run("topic describe t").ok().contains("123456789"));
    target.refuses_writes("t").await;
    for change in ["topic delete t --yes", "topic alter t --partitions 9"] {
        let refused = target.run(change);
        assert!(
            refused.code != 0 && refused.stderr.contains("mirror of link l"),
            "{refused:#?}"
        );
    }
    assert!(
        target
            .places
            .any()
            .await
            .unwrap()
            .delete_records("t", 0, 5)
            .await
            .is_err()
    );

    new.kill9();
    doctor(&new).assert(WHOLE, &[]);
    assert_eq!(open.end(true).await, 0);
    source
        .run("topic alter t --partitions 4 --config retention.ms=987654321 --yes")
        .ok();
    source.write("t", 3, Batch::filled(2, 10)).await;
    source.commit("g", "t", 5).await;
    new.restart().await;
    target.mirrors(&source, "t", 0).await;
    target.mirrors(&source, "t", 3).await;
    target.resumes_at("g", "t", 5).await;
    assert!(target.run("topic describe t").ok().contains("987654321"));
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_pause_missed_records_are_reported_and_no_deleted_key_stays() {
    let ((_old, source, _), (mut new, target, metrics)) =
        tokio::join!(Site::start(), Site::start());
    source.create("t", 1, &[]).await;
    source.create("table", 1, COMPACTED).await;
    source.write("t", 0, Batch::filled(5, 10)).await;
    source.write("table", 0, keyed("ab", Some("v"))).await;
    target.link_to(&source, "");
    target.mirrors(&source, "t", 0).await;
    target.mirrors(&source, "table", 0).await;
    let copied =
        source.log("t", 0).await.batches.len() + source.log("table", 0).await.batches.len();
    wait_for("the link's metrics", async || {
        let (found, text) = scrape(metrics).await;
        let value = |name| found.value(&format!("ottla_link_{name}"), &[("link", "l")]);
        let is_right =
            ["partitions", "bytes_total", "lag_records"].map(value) == [2.0, copied as f64, 0.0];
        (is_right && found.has("ottla_link_lag_seconds"))
            .then_some(())
            .ok_or(text)
    })
    .await;
    target.run("link pause l").ok();
    wait_for_problem(metrics, "link_paused", true).await;

    source.write("t", 0, Batch::filled(20, 10)).await;
    source
        .places
        .any()
        .await
        .unwrap()
        .delete_records("t", 0, 25)
        .await
        .unwrap();
    source.write("table", 0, keyed("a", None)).await;
    source.write("table", 0, keyed("c", Some("v"))).await;
    compacted_to(&source, "table", 2).await;
    assert_eq!(target.log("t", 0).await.offsets, (0, 5, 5));

    target.run("link resume l").ok();
    target.mirrors(&source, "t", 0).await;
    target.mirrors(&source, "table", 0).await;
    assert_eq!(
        target.status()["mirrors"][0]["partitions"][0]["missed_offsets"],
        20
    );
    wait_for_problem(metrics, "link_records_missed", true).await;
    new.kill9();
    doctor(&new).assert(WHOLE, &[]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_source_stops_the_mirror_until_it_is_copied_again() {
    let ((mut old, source, _), (mut new, target, metrics)) =
        tokio::join!(Site::start(), Site::start());
    source.create("t", 1, &[]).await;
    source.write("t", 0, Batch::filled(5, 10)).await;
    let backup = tempfile::tempdir().unwrap();
    old.terminate().await;
    old.snapshot(&backup.path().join("data"));
    old.restart().await;
    source.write("t", 0, Batch::filled(5, 20)).await;
    target.link_to(&source, "");
    target.mirrors(&source, "t", 0).await;
    let copied = target.log("t", 0).await;

    old.kill9();
    old.restore(&backup.path().join("data"));
    old.restart().await;
    wait_for_problem(metrics, "link_diverged", true).await;
    source.write("t", 0, Batch::filled(5, 30)).await;
    source.write("t", 0, Batch::filled(5, 30)).await;
    new.kill9();
    new.restart().await;
    target
        .shows("differs from the source from offset 5 on")
        .await;
    target
        .run("link promote l --dry-run")
        .fails(4, "has diverged");
    assert_eq!(target.log("t", 0).await, copied);

    target.run("link recopy l --yes").ok();
    target.mirrors(&source, "t", 0).await;
    wait_for_problem(metrics, "link_diverged", false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recreated_or_local_topic_is_never_mixed_with_the_sources_full_only() {
    let ((_old, source, _), (_new, target, metrics)) = tokio::join!(Site::start(), Site::start());
    for name in ["t", "taken"] {
        source.create(name, 1, &[]).await;
        source.write(name, 0, Batch::filled(5, 10)).await;
    }
    target.create("taken", 1, &[]).await;
    target.link_to(&source, "");
    target.mirrors(&source, "t", 0).await;
    let copied = target.log("t", 0).await;
    source.run("topic delete t --yes").ok();
    source.create("t", 1, &[]).await;
    source.write("t", 0, Batch::filled(5, 20)).await;
    source.write("t", 0, Batch::filled(5, 20)).await;
    wait_for_problem(metrics, "link_broken", true).await;
    wait_for_problem(metrics, "link_incomplete", true).await;
    target.shows("re-created on the source").await;
    assert_eq!(target.log("t", 0).await, copied);
    assert_eq!(target.write("taken", 0, Batch::filled(1, 1)).await, 0);
    target
        .run("link promote l --dry-run")
        .fails(4, "a topic of this name exists here");

    target.run("link failover l --topics t --yes").ok();
    target.run("topic delete t --yes").ok();
    target.mirrors(&source, "t", 0).await;
    wait_for_problem(metrics, "link_broken", false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn three_brokers_mirror_through_kills_and_a_move_and_feed_another_mirror_full_only() {
    let (mut old, mut new) = tokio::join!(Cluster::start(&[]), Cluster::start(&[]));
    let (source, target) = (
        Site::of(old.places().brokers()),
        Site::of(new.places().brokers()),
    );
    let (_last, third, _) = Site::start().await;
    source.create("t", 3, &[]).await;
    target.link_to(&source, "--throttle 2000000");
    third.link_to(&target, "");
    for round in 0..6 {
        let cluster = if round % 2 == 0 { &mut new } else { &mut old };
        let id = cluster.leader(1, "t", 0).await;
        cluster.node(id).kill9();
        for partition in 0..3 {
            source.write("t", partition, Batch::filled(100, 1000)).await;
        }
        assert_eq!(
            source
                .open_transaction("t", "p")
                .await
                .end(round % 3 > 0)
                .await,
            0
        );
        cluster.node(id).restart().await;
        cluster.wait_until_whole().await;
    }
    target
        .run("partition move t:1 --replication-factor 2 --wait --yes")
        .ok();
    source
        .run("partition move t:2 --replication-factor 2 --wait --yes")
        .ok();
    for partition in 0..3 {
        source.write("t", partition, Batch::filled(1, 10)).await;
        target.mirrors(&source, "t", partition).await;
    }
    target.run("link promote l --yes").ok();
    for partition in 0..3 {
        target
            .write("t", partition, Batch::filled(1, 10).by(0, 0, 0))
            .await;
        third.mirrors(&target, "t", partition).await;
    }
    new.stop_all().await;
    for id in new.ids() {
        doctor(new.node(id)).assert(WHOLE, &[]);
    }
}
