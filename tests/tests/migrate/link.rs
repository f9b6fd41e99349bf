//! Both commands with `--link`.

use kafka_protocol::messages::AlterShareGroupOffsetsRequest;
use kafka_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use ottla_tests::broker::Broker;
use ottla_tests::client::text;
use ottla_tests::cluster::wait_for;

use super::verify::start;
use super::*;

const KEYS: [&str; 5] = [
    "group",
    "topic",
    "records",
    "source_offset",
    "target_offset",
];

fn admin(broker: &Broker, words: &str) {
    let line = format!("{words} --bootstrap-server {}", broker.address);
    let run = ottla(&Vec::from_iter(line.split(' ')));
    assert_eq!(run.code, 0, "{run:#?}");
}

fn link(target: &Broker, source: &Broker, options: &str) {
    admin(
        target,
        &format!("link create l --source {} {options}", source.address),
    );
}

fn verify_link(target: &Broker, options: &[&str]) -> Run {
    let target = target.address.to_string();
    let run = migrate(
        &[
            &["verify", "--json", "--link", "l", "--target", &target],
            options,
        ]
        .concat(),
    );
    assert!(!run.stdout.contains("MirrorMaker"), "{run:#?}");
    run
}

async fn passes(target: &Broker) -> Run {
    let passed = async || match verify_link(target, &[]) {
        run if run.code == 0 => Ok(run),
        run => Err(format!("{run:#?}")),
    };
    wait_for("verify passes", passed).await
}

async fn set_start_offset(places: &Places, group: &str, topic: &str, offset: i64) {
    let partition = AlterShareGroupOffsetsRequestPartition::default().with_start_offset(offset);
    let topic = AlterShareGroupOffsetsRequestTopic::default()
        .with_topic_name(text(topic).into())
        .with_partitions(vec![partition]);
    let request = AlterShareGroupOffsetsRequest::default()
        .with_group_id(text(group).into())
        .with_topics(vec![topic]);
    let alter = async || {
        let response = places.coordinator(group).await?.call(0, &request).await?;
        checked("AlterShareGroupOffsets", response.error_code, ())
    };
    settled("start offset", alter).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_link_copies_is_only_a_note_of_the_check() {
    let broker = Broker::start_with(&[("log.retention.hours", "1"), ("num.partitions", "4")]).await;
    let places = Places::of(&[broker.address]);
    create(&places, "inherits", 1, &[]).await;
    set_start_offset(&places, "workers", "inherits", 0).await;
    admin(
        &broker,
        "quota alter --user me --config producer_byte_rate=1000000",
    );
    let source = broker.address.to_string();
    let without = migrate(&["check", "--json", "--source", &source]);
    let with = migrate(&["check", "--json", "--source", &source, "--link"]);
    let has =
        |run: &Run, severity, kind: &str| run.findings(severity, &[]).iter().any(|k| k == kind);
    for kind in ["inherited_setting", "quotas", "share_state"] {
        assert!(has(&without, "difference", kind), "{without:#?}");
        assert!(
            has(&with, "note", kind) && !has(&with, "difference", kind),
            "{with:#?}"
        );
    }
    assert!(has(&without, "note", "link") && has(&with, "difference", "broker_setting"));
    assert!(
        with.code == 1 && !with.stdout.contains("MirrorMaker"),
        "{with:#?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_passes_until_its_source_moves_on() {
    let ((source, old), (target, new)) = tokio::join!(start(), start());
    for topic in ["orders", "recreated", "excluded"] {
        fill(&old, topic, &[FOREVER], "abcd").await;
    }
    commit(&old, "app", "orders", 2).await;
    commit(&old, "other", "orders", 2).await;
    set_start_offset(&old, "workers", "orders", 1).await;
    link(
        &target,
        &source,
        "--topics .* --exclude-topics excluded --groups app|workers",
    );
    let json = passes(&target).await.json();
    let names = |table: &str, key: &str| {
        let rows = json[table].as_array().unwrap().iter();
        Vec::from_iter(rows.map(|row| row[key].as_str().unwrap()))
    };
    assert_eq!(names("topics", "topic"), ["orders", "recreated"]);
    assert_eq!(names("groups", "group"), ["app", "workers"]);
    assert_eq!(json["topics"][0]["target_records"], 4);

    admin(&target, "link pause l");
    // A fetch or a round that began before the pause may still arrive.
    let is_paused = async || {
        write(&old, "orders", 0, "e", Codec::None).await;
        let run = verify_link(&target, &["--groups", ""]);
        (run.code == 1).then_some(()).ok_or(format!("{run:#?}"))
    };
    wait_for("the pause", is_paused).await;
    commit(&old, "app", "orders", 3).await;
    set_start_offset(&old, "workers", "orders", 0).await;
    let mut connection = old.any().await.unwrap();
    connection.delete_topic("recreated").await.unwrap();
    for topic in ["recreated", "added", "taken"] {
        fill(&old, topic, &[FOREVER], "abcd").await;
    }
    fill(&new, "taken", &[FOREVER], "abcd").await;
    let run = verify_link(&target, &[]);
    let expected = [
        "group_lags app orders",
        "group_skips workers orders",
        "missing_records orders",
        "missing_topic added",
        "not_mirrored taken",
        "topic_id recreated",
    ];
    assert_eq!(run.findings("difference", &KEYS[..2]), expected);
    assert!(run.code == 1 && run.stdout.contains("`ottla link status l`"));

    let (_other, elsewhere) = start().await;
    for (options, expected) in [
        (
            &["--source", &elsewhere.bootstrap()][..],
            "link l belongs to cluster",
        ),
        (&["--topics", "excluded"], "matches no topic of the link"),
        (&["--apply-seeks"], "cannot be used with"),
    ] {
        let run = verify_link(&target, options);
        assert!(run.code == 2 && run.stderr.contains(expected), "{run:#?}");
    }
    let run = verify_link(&source, &[]);
    assert!(
        run.code == 2 && run.stderr.contains("no link l"),
        "{run:#?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promoted_link_is_compared_up_to_the_fork() {
    let ((source, old), (target, new)) = tokio::join!(start(), start());
    fill(&old, "orders", &[FOREVER], "abcd").await;
    commit(&old, "app", "orders", 2).await;
    link(&target, &source, "--topics orders");
    admin(&target, "link promote l --yes");
    write(&new, "orders", 0, "xyz", Codec::None).await;
    commit(&new, "app", "orders", 6).await;
    commit(&new, "later", "orders", 1).await;
    let run = verify_link(&target, &[]);
    assert_eq!(run.code, 0, "{run:#?}");
    assert_eq!(run.json()["topics"][0]["target_records"], 4);

    write(&old, "orders", 0, "ef", Codec::None).await;
    commit(&old, "app", "orders", 6).await;
    commit(&new, "app", "orders", 3).await;
    let mut connection = new.any().await.unwrap();
    connection.delete_records("orders", 0, 1).await.unwrap();
    let run = verify_link(&target, &[]);
    let expected = ["group_lags app orders 6 3", "written_after_fork orders 2 4"];
    assert_eq!(run.findings("difference", &KEYS), expected);
    assert_eq!(run.findings("note", &KEYS), ["target_trimmed orders 1"]);
    assert_eq!(run.json()["topics"][0]["target_records"], 3);

    let export = tempfile::tempdir().unwrap();
    admin(
        &target,
        &format!("link reverse l --yes --export {}", export.path().display()),
    );
    let run = verify_link(&target, &[]);
    assert!(
        run.code == 2 && run.stderr.contains("is reversed"),
        "{run:#?}"
    );
    assert_eq!(
        passes(&source).await.json()["topics"][0]["target_records"],
        6
    );
}
