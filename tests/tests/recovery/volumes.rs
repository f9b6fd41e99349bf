//! A member of a cluster comes back on the wrong volume.

use std::collections::BTreeMap;
use std::fs;

use ottla_tests::broker::{Broker, copy_directory, free_address};
use ottla_tests::cluster::{Cluster, NODES, wait_for};
use ottla_tests::damage::{files, flush_at_start};
use ottla_tests::http;
use ottla_tests::places::Places;
use ottla_tests::prometheus::wait_for_problem;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_its_own_database_does_not_vote() {
    let mut cluster = started(Cluster::prepare(SETTINGS)).await;
    let places = cluster.places();
    cluster.node(3).kill9();
    put(&places, "second").await;
    cluster.node(1).kill9();
    cluster.node(2).kill9();
    let (database, other) = (
        cluster.node(2).data().join("db"),
        cluster.node(3).data().join("db"),
    );
    let before = property(&cluster.node(2).data(), "directory.id");

    fs::remove_dir_all(&database).unwrap();
    assert!(
        cluster
            .node(2)
            .refusal()
            .await
            .contains("is missing or empty")
    );
    assert!(!database.exists(), "a refused start creates nothing");
    fs::create_dir_all(database.join("lost+found")).unwrap();
    assert!(
        cluster
            .node(2)
            .refusal()
            .await
            .contains("is missing or empty")
    );
    fs::remove_dir_all(&database).unwrap();
    copy_directory(&other, &database);
    assert!(
        cluster
            .node(2)
            .refusal()
            .await
            .contains("written by node 3")
    );

    fs::remove_dir_all(&database).unwrap();
    cluster.node(2).set("ottla.storage.accept.loss", "true");
    cluster.node(2).spawn();
    cluster.node(3).spawn();
    wait_for_log(cluster.node(3), "waits for voter 2").await;
    assert_ne!(property(&cluster.node(2).data(), "directory.id"), before);
    cluster.node(1).spawn();
    cluster.wait_until_whole().await;
    assert_eq!(get(&places).await, ["first", "second"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_broker_does_not_start_empty_unasked() {
    let mut broker = Broker::start_with(&[]).await;
    create(&Places::of(&[broker.address]), TOPIC, 1).await;
    broker.kill9();
    fs::remove_dir_all(broker.data().join("db")).unwrap();
    assert!(broker.refusal().await.contains("ottla.storage.accept.loss"));
    broker.set("ottla.storage.accept.loss", "true");
    broker.restart().await;
    assert!(broker.log().contains("starting without its data"));
    create(&Places::of(&[broker.address]), TOPIC, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_during_a_restore_changes_no_file() {
    let mut broker = Broker::start_with(&[]).await;
    let places = Places::of(&[broker.address]);
    create(&places, TOPIC, 1).await;
    put(&places, "first").await;
    broker.kill9();
    let (database, backup) = (broker.data().join("db"), broker.data().join("backup"));
    fs::rename(&database, &backup).unwrap();
    fs::create_dir(&database).unwrap();
    let current = fs::read_to_string(backup.join("CURRENT")).unwrap();
    let identity = fs::read_to_string(backup.join("IDENTITY")).unwrap();
    let restored = [
        ("IDENTITY", identity.as_str()),
        ("CURRENT", current.as_str()),
        (current.trim(), ""),
    ];
    for (index, (name, content)) in restored.iter().enumerate() {
        fs::write(database.join(name), content).unwrap();
        assert!(broker.refusal().await.contains("Mount or restore it"));
        assert_eq!(fs::read_dir(&database).unwrap().count(), index + 1);
        for (name, content) in &restored[..=index] {
            assert_eq!(fs::read_to_string(database.join(name)).unwrap(), *content);
        }
    }
    for file in fs::read_dir(&backup).unwrap().map(Result::unwrap) {
        fs::rename(file.path(), database.join(file.file_name())).unwrap();
    }
    fs::remove_dir(&backup).unwrap();
    broker.restart().await;
    assert_eq!(get(&places).await, ["first"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_without_its_sync_marker_is_refused_unchanged() {
    let mut broker = Broker::start_with(&[]).await;
    let places = Places::of(&[broker.address]);
    create(&places, TOPIC, 1).await;
    put(&places, "flushed").await;
    broker.kill9();
    flush_at_start(&broker);
    broker.restart().await;
    put(&places, "logged").await;
    broker.kill9();
    let database = broker.data().join("db");
    let sizes = || -> BTreeMap<_, _> {
        let entries = fs::read_dir(&database).unwrap().map(Result::unwrap);
        entries
            .map(|entry| (entry.path(), entry.metadata().unwrap().len()))
            .collect()
    };
    let marker = database.join("durable");
    fs::remove_file(&marker).unwrap();
    let current = fs::read_to_string(database.join("CURRENT")).unwrap();
    let newest_log = files(&broker.data(), ".log").into_iter().max().unwrap();
    for file in [database.join(current.trim()), newest_log] {
        let content = fs::read(&file).unwrap();
        fs::write(&file, &content[..content.len() / 2]).unwrap();
        let before = sizes();
        assert!(broker.refusal().await.contains("Finish restoring"));
        assert_eq!(sizes(), before);
        fs::write(&file, content).unwrap();
    }
    fs::write(marker, "").unwrap();
    broker.restart().await;
    assert_eq!(get(&places).await, ["flushed", "logged"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_backup_is_refused_and_rejoins_as_a_new_replica() {
    let mut cluster = Cluster::start(SETTINGS).await;
    let places = cluster.places();
    assign(&places, TOPIC, &[1, 2, 3]).await;
    assign(&places, "single", &[2]).await;
    put(&places, "first").await;
    put_into(&places, "single", 0, "first").await;
    let backups = tempfile::tempdir().unwrap();
    let backup = backups.path().join("2");
    cluster.node(2).kill9();
    cluster.node(2).snapshot(&backup);
    for _ in 0..2 {
        cluster.node(2).restart().await;
        put_into(&places, "single", 0, "second").await;
        cluster.node(2).kill9();
    }
    cluster.node(2).restart().await;
    put_into(&places, "single", 0, "second").await;
    let (epoch, end) = position(&places, "single", 0).await;
    cluster.node(3).kill9();
    put(&places, "second").await;
    cluster.node(1).kill9();
    cluster.node(2).kill9();

    cluster.node(2).restore(&backup);
    cluster.node(3).spawn();
    let node = cluster.node(2);
    for _ in 0..2 {
        assert!(node.refusal().await.contains("ottla recover rejoin"));
    }
    let before = listing(&node.data());
    let plan = node.recover("rejoin", &["--dry-run"]);
    assert!(
        plan.contains("may be missing") && plan.contains("discarded"),
        "{plan}"
    );
    assert_eq!(listing(&node.data()), before);
    node.recover("rejoin", &[]);
    node.recover("rejoin", &[]);
    node.spawn();
    wait_for_log(node, "keeping the remaining data").await;
    cluster.node(1).spawn();
    cluster.node(2).wait_until_up().await;
    assert_eq!(get(&places).await, ["first", "second"]);
    for _ in 0..end {
        put_into(&places, "single", 0, "third").await;
    }
    assert_eq!(get_from(&places, "single", 0).await, ["first", "third"]);
    assert!(epoch_end(&places, "single", 0, epoch).await < end);
    assert!(position(&places, "single", 0).await.0 > epoch);
}

/// Node 2 goes back to a snapshot of its running process, which no peer can tell from its real volume. With node 3,
/// which is behind, it commits `third` where node 1 has `second`. Node 1 is left stopped.
async fn diverge(cluster: &mut Cluster) {
    let places = cluster.places();
    let backups = tempfile::tempdir().unwrap();
    let backup = backups.path().join("2");
    cluster.node(2).snapshot(&backup);
    cluster.node(3).kill9();
    cluster.wait_for_in_sync(&[1, 2]).await;
    put(&places, "second").await;
    // Node 1 may be the follower, which learns of a commit with the next entry.
    put(&places, "second").await;
    cluster.node(2).kill9();
    cluster.node(1).terminate().await;
    cluster.node(2).restore(&backup);
    cluster.node(2).spawn();
    cluster.node(3).spawn();
    put(&places, "third").await;
}

async fn rescue_and_rejoin(cluster: &mut Cluster) {
    let plan = cluster
        .node(1)
        .recover("survivor", &["--lost", "3", "--dry-run"]);
    assert!(plan.contains("Add 1 to --lost"), "{plan}");
    assert_eq!(
        read_alone(1, &cluster.node(1).data()).await,
        ["first", "second"]
    );
    cluster.node(1).recover("rejoin", &[]);
    cluster.node(1).spawn();
    cluster.wait_until_whole().await;
    cluster.node(2).kill9();
    put(&cluster.places(), "fourth").await;
    let words = get(&cluster.places()).await;
    assert!(
        words.ends_with(&["third".into(), "fourth".into()]),
        "{words:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_has_diverged_stops_and_keeps_its_records() {
    let mut cluster = started(Cluster::prepare_apart(SETTINGS)).await;
    diverge(&mut cluster).await;
    // Were node 1 elected, the other two would be the ones to stop.
    cluster.node(3).kill9();
    cluster.node(3).restart().await;
    put(&cluster.places(), "third").await;
    let metrics = free_address();
    let node = cluster.node(1);
    node.set("ottla.metrics.listener", &metrics.to_string());
    for _ in 0..2 {
        node.restart().await;
        wait_for("a stopped group", async || {
            let ready = http::get(metrics, "/health/ready")
                .await
                .map_err(|e| e.to_string())?;
            let is_told = ready.status == 503 && ready.body.contains("have stopped");
            is_told.then_some(()).ok_or(ready.body)
        })
        .await;
        let scraped = http::get(metrics, "/metrics").await.unwrap().body;
        assert!(scraped.contains("ottla_raft_groups_stopped 1"), "{scraped}");
        wait_for_problem(metrics, "replica_stopped", true).await;
        node.kill9();
    }
    assert_eq!(node.log().matches("has a different history").count(), 1);
    let plan = node.recover("survivor", &["--lost", "3", "--dry-run"]);
    assert!(!plan.contains("nothing is missing"), "{plan}");
    rescue_and_rejoin(&mut cluster).await;
}

/// A cluster whose node 1 has exited, because its metadata has diverged.
async fn with_diverged_metadata() -> Cluster {
    let mut cluster = started(Cluster::prepare(SETTINGS)).await;
    diverge(&mut cluster).await;
    cluster.node(3).kill9();
    cluster.node(3).restart().await;
    put(&cluster.places(), "third").await;
    assert!(
        cluster
            .node(1)
            .refusal()
            .await
            .contains("has a different history")
    );
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_metadata_has_diverged_exits_and_keeps_its_records() {
    let mut cluster = with_diverged_metadata().await;
    assert!(cluster.node(1).refusal().await.contains("has diverged"));
    rescue_and_rejoin(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cluster_continues_from_the_node_that_diverged_full_only() {
    let mut cluster = with_diverged_metadata().await;
    cluster.node(2).kill9();
    cluster.node(3).kill9();
    cluster.node(1).recover("survivor", &[]);
    cluster.node(2).recover("rejoin", &[]);
    cluster.node(3).recover("rejoin", &[]);
    cluster.spawn_all();
    cluster.wait_until_whole().await;
    put(&cluster.places(), "fourth").await;
    assert_eq!(get(&cluster.places()).await, ["first", "second", "fourth"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_that_lost_acknowledged_entries_says_so_and_catches_up() {
    let mut cluster = started(Cluster::prepare(SETTINGS)).await;
    let places = cluster.places();
    let leader = cluster.leader(1, TOPIC, 0).await;
    let followers: Vec<_> = NODES.into_iter().filter(|id| *id != leader).collect();
    let backups = tempfile::tempdir().unwrap();
    let backup = backups.path().join("follower");
    cluster.node(followers[0]).snapshot(&backup);
    cluster.node(followers[1]).kill9();
    put(&places, "second").await;
    cluster.node(followers[1]).restart().await;
    let before = position(&places, TOPIC, 0).await;
    let node = cluster.node(followers[0]);
    node.kill9();
    node.restore(&backup);
    node.spawn();
    cluster.wait_until_whole().await;
    // Only the leader that got the acknowledgement remembers it.
    if position(&places, TOPIC, 0).await == before {
        wait_for_log(
            cluster.node(followers[0]),
            "has lost entries that it acknowledged",
        )
        .await;
    }
    // After so quick a restart it still counts as in sync. Only a write that needs it shows that it has caught up.
    cluster.node(followers[1]).kill9();
    put(&places, "third").await;
    cluster.node(followers[1]).restart().await;
    cluster.node(leader).kill9();
    assert_eq!(get(&places).await, ["first", "second", "third"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_volume_of_another_cluster_is_named_on_both_sides() {
    names_both_clusters(Cluster::prepare(SETTINGS), "cluster.id").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_clusters_with_one_configured_id_are_told_apart() {
    let mut cluster = Cluster::prepare(SETTINGS);
    for id in NODES {
        cluster.node(id).set_environment("CLUSTER_ID", "configured");
    }
    names_both_clusters(cluster, "ottla.origin").await;
}

/// `key`: the entry of `meta.properties` in which the two clusters differ.
async fn names_both_clusters(cluster: Cluster, key: &str) {
    let mut cluster = started(cluster).await;
    let volumes = tempfile::tempdir().unwrap();
    let real = |id: i32| volumes.path().join(id.to_string());
    cluster.kill9_all();
    for id in NODES {
        cluster.node(id).snapshot(&real(id));
        cluster.node(id).wipe();
    }
    cluster.spawn_all();
    cluster.wait_until_whole().await;
    let ids = [
        property(&real(1), key),
        property(&cluster.node(2).data(), key),
    ];
    cluster.node(1).kill9();
    cluster.node(1).restore(&real(1));
    cluster.node(1).spawn();
    // Of the new cluster, its active controller says so.
    for side in [&[1][..], &[2, 3]] {
        let line = wait_for("both cluster ids in the log", async || {
            let log: String = side.iter().map(|id| cluster.log(*id)).collect();
            let line = log
                .lines()
                .find(|line| line.contains("belongs to a different cluster"));
            line.map(str::to_owned).ok_or(format!("{side:?}"))
        })
        .await;
        assert!(ids.iter().all(|id| line.contains(id)), "{line}");
    }
    for id in [2, 3] {
        cluster.node(id).kill9();
        cluster.node(id).restore(&real(id));
    }
    for id in [2, 3] {
        cluster.node(id).spawn();
    }
    cluster.wait_until_whole().await;
    assert_eq!(get(&cluster.places()).await, ["first"]);
}
