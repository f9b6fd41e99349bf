//! Ottla on both sides: a correct copy passes, and each injected fault is named.

use kafka_protocol::messages::{ListGroupsRequest, MetadataRequest};
use ottla_tests::broker::Broker;
use ottla_tests::cluster::{Cluster, wait_for};

use super::*;

const FEW_GROUP_PARTITIONS: (&str, &str) = ("offsets.topic.num.partitions", "3");

pub(super) async fn start() -> (Broker, Places) {
    let broker =
        Broker::start_with(&[FEW_GROUP_PARTITIONS, ("auto.create.topics.enable", "true")]).await;
    let places = Places::of(&[broker.address]);
    (broker, places)
}

/// Every partition with its end offset, and every group. A join or a commit would move the end of `__consumer_offsets`.
async fn state(places: &Places) -> Vec<String> {
    let mut connection = places.any().await.unwrap();
    let all = MetadataRequest::default().with_topics(None);
    let mut state = Vec::new();
    for topic in connection.call(9, &all).await.unwrap().topics {
        let name = topic.name.unwrap().to_string();
        for index in 0..topic.partitions.len() as i32 {
            let end = connection.list_offset(&name, index, -1).await.unwrap();
            state.push(format!("{name} {index} {}", end.offset));
        }
    }
    let groups = connection.call(4, &ListGroupsRequest::default()).await;
    state.extend(
        groups
            .unwrap()
            .groups
            .iter()
            .map(|g| g.group_id.to_string()),
    );
    state.sort();
    state
}

#[tokio::test(flavor = "multi_thread")]
async fn a_correct_copy_passes_although_offsets_codecs_and_cleaning_differ() {
    let ((source, old), (target, new)) = tokio::join!(start(), start());
    for (places, codec) in [(&old, Codec::Gzip), (&new, Codec::Lz4)] {
        create(places, "wide", 20, &[FOREVER]).await;
        write(places, "wide", 7, "abc", codec).await;
        fill(
            places,
            "stamped",
            &[("message.timestamp.type", "LogAppendTime")],
            "aaa",
        )
        .await;
    }
    for (topic, copied) in [("trimmed-before", "cde"), ("trimmed-after", "abcde")] {
        fill(&old, topic, &[FOREVER], "abcde").await;
        old.any()
            .await
            .unwrap()
            .delete_records(topic, 0, 2)
            .await
            .unwrap();
        fill(&new, topic, &[FOREVER], copied).await;
        commit(&old, "app", topic, 3).await;
        commit(&new, "app", topic, copied.len() as i64 - 2).await;
    }
    fill(&old, "compacted", &[("cleanup.policy", "compact")], "abcAB").await;
    fill(&new, "compacted", &[("cleanup.policy", "compact")], "cAB").await;
    commit(&old, "at-end", "compacted", 5).await;
    commit(&new, "at-end", "compacted", 3).await;
    commit(&old, "console-consumer-1", "compacted", 1).await;
    fill(&old, "mm2-offsets.new.internal", &[], "a").await;

    let run = verify(source.address, target.address, &["--json"]);
    assert_eq!(run.code, 0, "{run:#?}");
    assert_eq!(
        run.findings("note", &["topic", "records"]),
        ["skipped", "source_trimmed trimmed-after 2"]
    );
    let json = run.json();
    let topics = json["topics"].as_array().unwrap();
    assert_eq!(
        (topics.len(), json["groups"].as_array().unwrap().len()),
        (5, 2)
    );
    for topic in topics {
        assert_eq!(topic["source_records"], 3, "{topic}");
        assert_eq!(topic["target_records"], 3, "{topic}");
        assert_eq!(topic["source_hash"], topic["target_hash"], "{topic}");
    }
    let run = verify(source.address, target.address, &[]);
    assert!(
        run.stdout.starts_with("topic ") && run.stdout.ends_with("No differences.\n"),
        "{run:#?}"
    );
    assert!(
        run.stderr.contains("Compared 24 of 24 partitions, 100%"),
        "{run:#?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn each_injected_fault_is_caught() {
    let ((source, old), (target, new)) = tokio::join!(start(), start());
    let run = verify(source.address, target.address, &[]);
    assert!(
        run.code == 2 && run.stderr.contains("no topics"),
        "{run:#?}"
    );
    for (topic, copied) in [
        ("good", "abcd"),
        ("gap", "abd"),
        ("changed", "aBcd"),
        ("behind", "ab"),
        ("duplicated", "abcbcd"),
    ] {
        fill(&old, topic, &[FOREVER], "abcd").await;
        fill(&new, topic, &[FOREVER], copied).await;
    }
    fill(&old, "stale", &[("cleanup.policy", "compact")], "abA").await;
    fill(&new, "stale", &[("cleanup.policy", "compact")], "ab").await;
    create(&old, "expiring", 1, &[FOREVER]).await;
    create(&new, "expiring", 1, &[]).await;
    create(&old, "strict", 1, &[]).await;
    create(
        &new,
        "strict",
        1,
        &[("message.timestamp.before.max.ms", "5")],
    )
    .await;
    commit(&old, "tried", "strict", 0).await;
    commit(&new, "tried", "strict", 0).await;
    commit(&new, "tried", "good", 4).await;
    create(&old, "narrow", 3, &[]).await;
    create(&new, "narrow", 2, &[]).await;
    create(&old, "absent", 1, &[]).await;
    for (group, offset) in [
        ("right", Some(2)),
        ("lagging", Some(0)),
        ("skipping", Some(3)),
        ("lost", None),
    ] {
        commit(&old, group, "good", 2).await;
        if let Some(offset) = offset {
            commit(&new, group, "good", offset).await;
        }
    }

    let run = verify(source.address, target.address, &["--json"]);
    let keys = [
        "group",
        "topic",
        "key",
        "records",
        "source_offset",
        "target_offset",
        "expected_target_offset",
    ];
    let expected = [
        "extra_records duplicated 2 3 3",
        "group_extra tried good 4",
        "group_lags lagging good 2 2 0 2",
        "group_missing lost good 2 null 2",
        "group_skips skipping good 1 2 3 2",
        "keys_differ stale 1 2 0",
        "missing_records behind 2 2 2",
        "missing_topic absent",
        "partition_count narrow",
        "records_differ changed 1 1",
        "records_differ gap 2 2",
        "setting expiring retention.ms",
        "setting strict message.timestamp.before.max.ms",
    ];
    assert_eq!(run.findings("difference", &keys), expected);
    assert_eq!(run.code, 1);
    let run = verify(
        source.address,
        target.address,
        &["--topics", "good", "--groups", "skip.*"],
    );
    assert!(
        run.code == 1 && run.stdout.contains("would SKIP 1 record"),
        "{run:#?}"
    );
    let run = verify(
        source.address,
        target.address,
        &["--topics", "good", "--groups", "right"],
    );
    assert_eq!(run.code, 0, "{run:#?}");
    for wrong in [
        ["--topics", "goo"],
        ["--groups", "righ"],
        ["--topics", "("],
        ["--topics", "good|gpa"],
        ["--groups", "right|lsot"],
    ] {
        let run = verify(source.address, target.address, &wrong);
        assert!(run.code == 2 && run.stderr.contains(wrong[0]), "{run:#?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn seeks_are_applied_to_the_groups_that_differ_and_to_no_others() {
    let ((source, old), (target, new)) = tokio::join!(start(), start());
    fill(&old, "orders", &[FOREVER], "abcdef").await;
    let mut connection = old.any().await.unwrap();
    connection.delete_records("orders", 0, 2).await.unwrap();
    fill(&new, "orders", &[FOREVER], "cdef").await;
    // Each group's offset on the source, and on the target before and after.
    let groups = [
        ("lagging", 4, 0, 2),
        ("skipping", 3, 4, 1),
        ("lost", 6, -1, 4),
        ("right", 5, 3, 3),
        ("reset", 1, -1, -1),
        ("unselected", 4, 0, 0),
    ];
    for (group, from, to, _) in groups {
        commit(&old, group, "orders", from).await;
        if to >= 0 {
            commit(&new, group, "orders", to).await;
        }
    }
    let options = ["--json", "--apply-seeks", "--groups", "[^u].*"];
    let run = verify(source.address, target.address, &options);
    let moved = ["lagging", "lost", "skipping"].map(|group| format!("group_moved {group}"));
    let notes = run.findings("note", &["group"]);
    assert_eq!(notes, [&moved[..], &["group_reset reset".into()]].concat());
    assert_eq!(run.code, 0, "{run:#?}");
    for (group, .., expected) in groups {
        let committed = async || {
            new.coordinator(group)
                .await?
                .committed(group, "orders", 0)
                .await
        };
        assert_eq!(settled("offset", committed).await, expected, "{group}");
    }
    let run = verify(source.address, target.address, &options);
    assert_eq!(run.findings("note", &[]), ["group_reset"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_source_that_is_still_written_does_not_pass() {
    let ((source, old), (target, new)) = tokio::join!(start(), start());
    fill(&old, "live", &[FOREVER], "a").await;
    fill(&new, "live", &[FOREVER], "a").await;
    // On a thread of its own, because the command blocks this one.
    let (stop, stopped) = std::sync::mpsc::channel::<()>();
    let runtime = tokio::runtime::Handle::current();
    let writer = std::thread::spawn(move || {
        while stopped.try_recv() == Err(std::sync::mpsc::TryRecvError::Empty) {
            runtime.block_on(write(&old, "live", 0, "a", Codec::None));
        }
    });
    let noticed = async || {
        let run = verify(source.address, target.address, &["--json"]);
        match run.findings("difference", &[]) == ["missing_records", "still_written"] {
            true => Ok(run.code),
            false => Err(format!("{run:#?}")),
        }
    };
    assert_eq!(wait_for("a write during the run", noticed).await, 1);
    drop(stop);
    writer.join().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn both_commands_only_read() {
    let ((source, old), (target, new)) = tokio::join!(start(), start());
    fill(&old, "shared", &[FOREVER], "ab").await;
    fill(&new, "shared", &[FOREVER], "ab").await;
    fill(&old, "absent", &[FOREVER], "ab").await;
    commit(&old, "app", "shared", 1).await;
    let before = (state(&old).await, state(&new).await);
    assert_eq!(verify(source.address, target.address, &[]).code, 1);
    for broker in [&source, &target] {
        let run = migrate(&["check", "--json", "--source", &broker.address.to_string()]);
        assert!(run.findings("not_checked", &[]).is_empty(), "{run:#?}");
    }
    assert_eq!((state(&old).await, state(&new).await), before);
    assert_eq!(before.1, ["shared 0 2"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_passes_while_the_leaders_of_a_killed_broker_move() {
    let settings = [FEW_GROUP_PARTITIONS, ("default.replication.factor", "3")];
    let ((source, old), mut target) = tokio::join!(start(), Cluster::start(&settings));
    let new = target.places();
    for places in [&old, &new] {
        create(places, "wide", 6, &[FOREVER]).await;
        for partition in 0..6 {
            write(places, "wide", partition, "abc", Codec::None).await;
        }
        for group in ["a", "b", "c"] {
            commit(places, group, "wide", 2).await;
        }
    }
    let leader = target.leader(1, "wide", 0).await;
    target.node(leader).kill9();
    let run = migrate(&[
        "verify",
        "--json",
        "--source",
        &source.address.to_string(),
        "--target",
        &new.bootstrap(),
    ]);
    assert_eq!(run.code, 0, "{run:#?}");
    assert_eq!(run.json()["topics"][0]["target_records"], 18);
    assert_eq!(run.json()["groups"].as_array().unwrap().len(), 3);
}
