//! Three brokers of a release are upgraded one at a time under load, and one is rolled back on the way.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use ottla_tests::broker::{Broker, binary};
use ottla_tests::cluster::{Cluster, NODES, wait_for};
use ottla_tests::load::Load;
use ottla_tests::random::Random;
use ottla_tests::within;

use super::features::{
    INVALID_UPDATE_VERSION, OTTLA_VERSION, UPGRADE, directory_format, finalized, newest,
    raise_to_newest, update,
};
use super::fixture;
use crate::cluster::SHAPE;

const BATCHES_PER_SECOND: usize = 100;

fn released_binary(release: &str) -> PathBuf {
    let mut build = Command::new(fixture::root().join("build-release"));
    let output = build.arg(release).stderr(Stdio::inherit()).output();
    let output = output.expect("build-release runs");
    assert!(output.status.success(), "{release} was not built");
    String::from_utf8_lossy(&output.stdout).trim().into()
}

async fn make_progress(load: &mut Load) {
    let before = load.acknowledged_batches();
    load.wait_for_acknowledged(before + BATCHES_PER_SECOND as u64)
        .await;
}

async fn replace(cluster: &mut Cluster, load: &mut Load, id: i32, binary: PathBuf) {
    cluster.node(id).terminate().await;
    make_progress(load).await;
    cluster.node(id).set_binary(binary);
    cluster.node(id).spawn();
    cluster.wait_until_whole().await;
    make_progress(load).await;
}

/// Asks `asked` to raise the level from `old` to `new`, which `obstacle` must prevent.
async fn assert_upgrade_refused(
    cluster: &Cluster,
    asked: i32,
    (old, new): (i16, i16),
    obstacle: &str,
) {
    let mut connection = cluster.connect(asked).await;
    let response = update(&mut connection, 2, (OTTLA_VERSION, new), UPGRADE).await;
    assert_eq!(response.error_code, INVALID_UPDATE_VERSION, "{response:?}");
    let message = response.error_message.expect("a message");
    // A controller of the old release does not know the new level.
    let is_unknown = message.contains(&format!("Levels 0 to {old} are supported"));
    assert!(message.contains(obstacle) || is_unknown, "{message:?}");
    assert_eq!(finalized(&mut connection, OTTLA_VERSION).await, old);
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_lost_from_ca1dd58_full_only() {
    upgrade_from("ca1dd58").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_lost_from_6d19166e_full_only() {
    upgrade_from("6d19166e").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_lost_from_5ebf9211_full_only() {
    upgrade_from("5ebf9211").await;
}

/// Once the level is raised, the release refuses the node's data directory.
async fn assert_rollback_refused(node: &mut Broker, released: PathBuf, old_format: u32) {
    let format = wait_for("the new format", async || match directory_format(node) {
        format if format == old_format => Err(format!("it is {format}")),
        format => Ok(format),
    })
    .await;
    node.terminate().await;
    node.set_binary(released);
    let log = node.refusal().await;
    assert!(log.contains(&format!(" format {format}")), "{log}");
    node.set_binary(binary());
    node.spawn();
}

async fn upgrade_from(release: &str) {
    let released = released_binary(release);
    let seed = Random::seed();
    println!("OTTLA_SEED={seed}");
    within(600, "a rolling upgrade", async {
        let mut cluster = Cluster::prepare(&[]);
        for id in NODES {
            cluster.node(id).set_binary(released.clone());
        }
        cluster.spawn_all();
        cluster.wait_until_whole().await;
        let mut load = Load::start(cluster.places(), "load", SHAPE, &mut Random::new(seed)).await;
        let pace = load.pace(BATCHES_PER_SECOND);
        make_progress(&mut load).await;

        let old_format = directory_format(cluster.node(2));
        replace(&mut cluster, &mut load, 1, binary()).await;
        let mut upgraded = cluster.connect(1).await;
        let old = finalized(&mut upgraded, OTTLA_VERSION).await;
        let new = newest(&mut upgraded, OTTLA_VERSION).await;
        if new > old {
            // A controller at level 0 may not know the request.
            let obstacle = if old == 0 { "older release" } else { "Node " };
            assert_upgrade_refused(&cluster, 1, (old, new), obstacle).await;
        }
        replace(&mut cluster, &mut load, 1, released.clone()).await;
        for id in [1, 2] {
            replace(&mut cluster, &mut load, id, binary()).await;
        }
        if new > old {
            assert_upgrade_refused(&cluster, 2, (old, new), "Node 3").await;
        }
        replace(&mut cluster, &mut load, 3, binary()).await;

        if new > old {
            // A node that is down may come back with either release.
            cluster.node(3).terminate().await;
            assert_upgrade_refused(&cluster, 1, (old, new), "Node 3").await;
            cluster.node(3).spawn();
            cluster.wait_until_whole().await;

            raise_to_newest(&cluster.places()).await;
            make_progress(&mut load).await;
            assert_rollback_refused(cluster.node(2), released, old_format).await;
            cluster.wait_until_whole().await;
            make_progress(&mut load).await;
        } else {
            // Without a new level, a node can roll back even after all have been upgraded.
            replace(&mut cluster, &mut load, 2, released).await;
            replace(&mut cluster, &mut load, 2, binary()).await;
        }

        drop(pace);
        let stopped = load.stop().await;
        cluster.kill9_all();
        cluster.spawn_all();
        cluster.wait_until_whole().await;
        stopped.assert_sequences_known().await;
        let summary = stopped.check().await;
        println!("{summary:?}");
        assert!(summary.acknowledged_records > 0 && summary.commits_acknowledged > 0);
        cluster.stop_all().await;
    })
    .await;
}
