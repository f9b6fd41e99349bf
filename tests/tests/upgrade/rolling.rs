//! Three brokers of the first release are upgraded one at a time under load, and one is rolled back on the way.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use ottla_tests::broker::binary;
use ottla_tests::cluster::{Cluster, NODES, wait_for};
use ottla_tests::load::Load;
use ottla_tests::random::Random;
use ottla_tests::within;

use super::features::{
    INVALID_UPDATE_VERSION, OTTLA_VERSION, UPGRADE, directory_format, finalized, raise_to_newest,
    update,
};
use super::fixture;
use crate::cluster::SHAPE;

const RELEASE: &str = "ca1dd58";
const BATCHES_PER_SECOND: usize = 100;

fn released_binary() -> PathBuf {
    let mut build = Command::new(fixture::root().join("build-release"));
    let output = build.arg(RELEASE).stderr(Stdio::inherit()).output();
    let output = output.expect("build-release runs");
    assert!(output.status.success(), "{RELEASE} was not built");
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

/// Asks `asked` to raise the level, which `obstacle` must prevent.
async fn assert_upgrade_refused(cluster: &Cluster, asked: i32, obstacle: &str) {
    let mut connection = cluster.connect(asked).await;
    let response = update(&mut connection, 2, (OTTLA_VERSION, 1), UPGRADE).await;
    assert_eq!(response.error_code, INVALID_UPDATE_VERSION, "{response:?}");
    let message = response.error_message.expect("a message");
    assert!(message.contains(obstacle), "{message:?}");
    assert_eq!(finalized(&mut connection, OTTLA_VERSION).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_lost() {
    let released = released_binary();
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

        replace(&mut cluster, &mut load, 1, binary()).await;
        assert_upgrade_refused(&cluster, 1, "older release").await;
        replace(&mut cluster, &mut load, 1, released.clone()).await;
        for id in [1, 2] {
            replace(&mut cluster, &mut load, id, binary()).await;
        }
        assert_upgrade_refused(&cluster, 2, "Node 3").await;
        replace(&mut cluster, &mut load, 3, binary()).await;

        // A node that is down may come back with either release.
        cluster.node(3).terminate().await;
        assert_upgrade_refused(&cluster, 1, "Node 3").await;
        cluster.node(3).spawn();
        cluster.wait_until_whole().await;

        raise_to_newest(&cluster.places()).await;
        make_progress(&mut load).await;
        let node = cluster.node(2);
        wait_for("the new format", async || match directory_format(node) {
            2 => Err("it is 2".to_owned()),
            _ => Ok(()),
        })
        .await;
        node.terminate().await;
        node.set_binary(released);
        node.spawn();
        assert!(!node.ended().await.success());
        assert!(
            node.log_tail().contains("has format 3"),
            "{}",
            node.log_tail()
        );
        node.set_binary(binary());
        node.spawn();
        cluster.wait_until_whole().await;
        make_progress(&mut load).await;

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
