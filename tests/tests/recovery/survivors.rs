//! A majority of the volumes is lost.

use std::fs;

use ottla_tests::broker::{Broker, binary};
use ottla_tests::cluster::{Cluster, NODES};
use ottla_tests::places::Places;

use super::*;

pub(super) async fn producer_id(places: &Places) -> i64 {
    let ask = async || Ok(places.any().await?.init_producer_id().await?.0);
    settled("a producer id", ask).await
}

#[tokio::test(flavor = "multi_thread")]
async fn one_disk_of_three_becomes_the_cluster_again() {
    let mut cluster = started(Cluster::prepare(SETTINGS)).await;
    let places = cluster.places();
    // Node 1 has what is acknowledged without node 2, and misses what comes after it has stopped.
    cluster.node(2).kill9();
    put(&places, "kept").await;
    cluster.node(2).restart().await;
    let (_, kept) = position(&places, TOPIC, 0).await;
    cluster.node(1).kill9();
    put(&places, "lost").await;
    let (epoch, _) = position(&places, TOPIC, 0).await;
    let given = producer_id(&places).await;
    for id in [2, 3] {
        cluster.node(id).kill9();
        cluster.node(id).wipe();
    }

    let node = cluster.node(1);
    let before = listing(&node.data());
    let plan = node.recover("survivor", &["--dry-run"]);
    let line = format!("records from offset {kept} on may be missing");
    assert!(plan.contains(&line), "{plan}");
    assert_eq!(listing(&node.data()), before);
    node.recover("survivor", &[]);
    // As if the command had been killed before its last step.
    let file = node.data().join("meta.properties");
    fs::write(
        &file,
        fs::read_to_string(&file).unwrap() + "ottla.recovering=true\n",
    )
    .unwrap();
    assert!(node.refusal().await.contains("Run the same command again"));
    let interrupted = property(&node.data(), "directory.id");
    node.recover("survivor", &[]);
    assert_ne!(property(&node.data(), "directory.id"), interrupted);
    let doctor = Command::new(binary())
        .arg("doctor")
        .arg(node.data())
        .output()
        .unwrap();
    assert!(doctor.status.success(), "{doctor:?}");

    node.restart().await;
    let mut busy = Command::new(binary());
    let busy = busy
        .args(["recover", "survivor"])
        .arg(node.data())
        .output()
        .unwrap();
    assert!(
        String::from_utf8_lossy(&busy.stderr).contains("stop the node first"),
        "{busy:?}"
    );
    put(&places, "new").await;
    assert_eq!(epoch_end(&places, TOPIC, 0, epoch).await, kept);
    assert!(producer_id(&places).await > given);

    cluster.node(2).spawn();
    cluster.node(3).spawn();
    cluster.wait_until_whole().await;
    create(&places, "later", 3).await;
    cluster.wait_until_whole().await;
    cluster.node(1).terminate().await;
    put(&places, "last").await;
    assert_eq!(get(&places).await, ["first", "kept", "new", "last"]);
}

/// Restarts one node after another, and lets `change` replace its volume meanwhile.
async fn roll_volumes(cluster: &mut Cluster, change: impl Fn(i32, &Broker)) {
    for id in [3, 2, 1] {
        cluster.node(id).kill9();
        let others: Vec<_> = NODES.into_iter().filter(|other| *other != id).collect();
        cluster.wait_for_in_sync(&others).await;
        change(id, cluster.node(id));
        let metrics = free_address();
        cluster
            .node(id)
            .set("ottla.metrics.listener", &metrics.to_string());
        cluster.node(id).spawn();
        cluster.wait_until_whole().await;
        wait_for("the node is ready", async || {
            let ready = ottla_tests::http::get(metrics, "/health/ready").await;
            let ready = ready.map_err(|error| error.to_string())?;
            (ready.status == 200).then_some(()).ok_or(ready.body)
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn real_volumes_are_mounted_again_one_after_another_full_only() {
    let mut cluster = started(Cluster::prepare(SETTINGS)).await;
    let volumes = tempfile::tempdir().unwrap();
    let real = |id: i32| volumes.path().join(id.to_string());
    roll_volumes(&mut cluster, |id, node| {
        node.snapshot(&real(id));
        node.wipe();
    })
    .await;
    put(&cluster.places(), "interim").await;
    roll_volumes(&mut cluster, |id, node| node.restore(&real(id))).await;
    assert_eq!(get(&cluster.places()).await, ["first", "interim"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn real_volumes_return_after_a_rolling_restart_on_empty_ones_full_only() {
    let mut cluster = started(Cluster::prepare(SETTINGS)).await;
    let volumes = tempfile::tempdir().unwrap();
    let real = |id: i32| volumes.path().join(id.to_string());
    roll_volumes(&mut cluster, |id, node| {
        node.snapshot(&real(id));
        node.wipe();
    })
    .await;
    cluster.kill9_all();
    for id in NODES {
        cluster.node(id).restore(&real(id));
    }
    cluster.spawn_all();
    wait_for_log(cluster.node(1), "ottla recover survivor").await;
    cluster.kill9_all();
    cluster.node(1).recover("survivor", &[]);
    cluster.node(2).recover("rejoin", &[]);
    cluster.node(3).recover("rejoin", &[]);
    cluster.spawn_all();
    cluster.wait_until_whole().await;
    assert_eq!(get(&cluster.places()).await, ["first"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_groups_that_lost_their_majority_are_taken_over() {
    let mut cluster = started(Cluster::prepare_apart(SETTINGS)).await;
    let places = cluster.places();
    cluster.node(2).kill9();
    put(&places, "kept").await;
    cluster.node(1).terminate().await;
    cluster.node(3).kill9();
    let plan = cluster.node(1).recover("survivor", &["--lost", "2,3"]);
    assert!(plan.contains("is not changed"), "{plan}");
    let again = cluster.node(1).recover("survivor", &["--lost", "2,3"]);
    assert!(!again.contains("run this command"), "{again}");
    cluster.node(1).restart().await;
    put(&places, "new").await;
    for id in [2, 3] {
        cluster.node(id).wipe();
        cluster.node(id).spawn();
    }
    cluster.wait_until_whole().await;
    assert_eq!(get(&places).await, ["first", "kept", "new"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_of_two_that_lost_a_disk_logs_a_remedy_that_works() {
    let (mut first, mut second) = two_brokers().await;
    let places = Places::of(&[first.address, second.address]);
    put(&places, "first").await;
    second.kill9();
    second.wipe();
    second.spawn();
    let remedy = "ottla recover survivor DIR --lost 2";
    wait_for_log(&first, remedy).await;
    first.terminate().await;
    first.recover("survivor", &["--lost", "2"]);
    first.restart().await;
    wait_for_log(&first, "Promote").await;
    put(&places, "second").await;
    assert_eq!(get(&places).await, ["first", "second"]);
    assert_eq!(first.log().matches(remedy).count(), 1);
    first.kill9();
    second.kill9();
    assert_eq!(read_alone(2, &second.data()).await, ["first", "second"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn consumers_detect_that_a_single_broker_was_restored() {
    let mut broker = Broker::start_with(&[]).await;
    let places = Places::of(&[broker.address]);
    create(&places, TOPIC, 1).await;
    put(&places, "first").await;
    let backups = tempfile::tempdir().unwrap();
    let backup = backups.path().join("backup");
    broker.snapshot(&backup);
    broker.kill9();
    broker.restart().await;
    put(&places, "lost").await;
    let (epoch, _) = position(&places, TOPIC, 0).await;
    broker.kill9();
    broker.restore(&backup);
    broker.recover("survivor", &[]);
    broker.restart().await;
    put(&places, "new").await;
    assert_eq!(epoch_end(&places, TOPIC, 0, epoch).await, 1);
    assert_eq!(get(&places).await, ["first", "new"]);
}
