//! Recoveries with a node that starts late, and after the voters have changed.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::OffsetFetchRequest;
use ottla_tests::cluster::NODES;

use super::positions::{commit, committed};
use super::snapshots::Backups;
use super::voters::{VOTERS, change, controller, wait_for_voters};
use super::*;

/// Every snapshot of this cluster has the records that were acknowledged before it.
fn writing_to_all() -> Cluster {
    Cluster::prepare(&[&SETTINGS[..2], &[("min.insync.replicas", "3")]].concat())
}

#[tokio::test(flavor = "multi_thread")]
async fn offsets_are_corrected_before_the_broker_of_their_partition_starts() {
    let (mut cluster, backups) = (Cluster::prepare(SETTINGS), Backups::new());
    cluster.spawn_all();
    cluster.wait_until_whole().await;
    let places = cluster.places();
    assign(&places, "__consumer_offsets", &[1]).await;
    assign(&places, TOPIC, &[3]).await;
    let coordinator = async |cluster: &Cluster| {
        let request = OffsetFetchRequest::default().with_group_id(text("g").into());
        settled("the coordinator", async || {
            let mut connection = cluster.connect(1).await;
            let code = connection.call(7, &request).await?.error_code;
            checked("OffsetFetch", code, connection)
        })
        .await
    };
    put(&places, "first").await;
    backups.take(cluster.node(3));
    put(&places, "lost").await;
    commit(&mut coordinator(&cluster).await, "g", 2, -1).await;
    backups.take(cluster.node(1));
    backups.take(cluster.node(2));
    cluster.kill9_all();
    backups.restore(&mut cluster, &[], &[]);

    cluster.node(1).restart().await;
    let groups = &mut coordinator(&cluster).await;
    assert_eq!(committed(groups, "g").await, (1, -1));
    commit(groups, "later", 7, -1).await;
    cluster.node(3).spawn();
    put(&places, "new").await;
    assert_eq!(committed(groups, "g").await, (1, -1));
    assert_eq!(committed(groups, "later").await, (7, -1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_majority_is_needed_and_enough_for_min_insync_replicas() {
    let (mut cluster, backups) = (writing_to_all(), Backups::new());
    cluster.spawn_all();
    cluster.wait_until_whole().await;
    let places = cluster.places();
    assign(&places, TOPIC, &NODES).await;
    backups.take(cluster.node(2));
    backups.take(cluster.node(3));
    put(&places, "first").await;
    backups.take(cluster.node(1));
    cluster.kill9_all();
    for id in NODES {
        cluster.node(id).set("min.insync.replicas", "2");
    }
    backups.restore(&mut cluster, &[], &[]);
    cluster.node(1).restart().await;
    assert_eq!(get(&places).await, ["first"]);
    let batch = Batch::filled(1, 1).encode();
    let alone = cluster.connect(1).await.produce(TOPIC, 0, batch).await;
    assert_eq!(
        alone.unwrap().error_code,
        ResponseError::NotEnoughReplicas.code()
    );
    cluster.node(2).spawn();
    put(&places, "new").await;
    cluster.node(3).spawn();
    cluster.wait_until_whole().await;
    assert_eq!(get(&places).await, ["first", "new"]);
}

/// Controller 4 has replaced voter 1. The snapshots of the `stale` nodes are from before that.
async fn replaced_voter(stale: &[i32]) -> (Cluster, Broker, Backups) {
    let (mut cluster, backups) = (started(writing_to_all()).await, Backups::new());
    let (broker, first) = (cluster.node(1).address, voter_list(cluster.voters()));
    stale.iter().for_each(|id| backups.take(cluster.node(*id)));
    let mut four = controller(4, VOTERS, &format!("{first},4@SELF")).await;
    change(broker, "add", format!("4@{}", four.address), 0);
    change(broker, "remove", 1, 0);
    create(&cluster.places(), "changed", 1).await;
    cluster.wait_until_whole().await;
    for id in NODES.into_iter().filter(|id| !stale.contains(id)) {
        backups.take(cluster.node(id));
    }
    backups.take(&four);
    four.kill9();
    cluster.kill9_all();
    (cluster, four, backups)
}

async fn starts_with_voters(mut cluster: Cluster, mut four: Broker, nodes: &[i32], voters: &[i32]) {
    four.spawn();
    nodes.iter().for_each(|id| cluster.node(*id).spawn());
    cluster.wait_for_in_sync(&NODES).await;
    wait_for_voters(cluster.node(2).address, voters).await;
    put(&cluster.places(), "new").await;
    assert_eq!(get(&cluster.places()).await, ["first", "new"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_snapshot_of_an_added_voter_knows_it_full_only() {
    let (mut cluster, four, backups) = replaced_voter(&NODES).await;
    backups.restore(&mut cluster, &[&four], &[]);
    starts_with_voters(cluster, four, &NODES, &[2, 3, 4]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_snapshot_of_a_removed_voter_knows_the_change_full_only() {
    let (mut cluster, four, backups) = replaced_voter(&[2, 3]).await;
    four.wipe();
    backups.restore(&mut cluster, &[], &["--lost", "4"]);
    starts_with_voters(cluster, four, &NODES, &[2, 3, 4]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_voter_survives_full_only() {
    let (mut cluster, four, _) = replaced_voter(&[]).await;
    cluster.node(1).recover("survivor", &[]);
    cluster.node(2).wipe();
    cluster.node(3).recover("rejoin", &[]);
    four.wipe();
    cluster.node(1).restart().await;
    starts_with_voters(cluster, four, &[2, 3], &NODES).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_survivor_has_missed_the_change_that_the_rejoining_nodes_know_full_only() {
    let (mut cluster, four, backups) = replaced_voter(&[2]).await;
    let survivor = cluster.node(2);
    survivor.restore(&backups.of(survivor));
    survivor.recover("survivor", &[]);
    cluster.node(1).recover("rejoin", &[]);
    cluster.node(3).recover("rejoin", &[]);
    four.recover("rejoin", &[]);
    starts_with_voters(cluster, four, &NODES, &[2, 3, 4]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_survivor_has_missed_its_own_removal_full_only() {
    let (mut cluster, four, backups) = replaced_voter(&[1]).await;
    let all = format!("{},4@{}", voter_list(cluster.voters()), four.address);
    NODES
        .into_iter()
        .for_each(|id| cluster.node(id).set(VOTERS, &all));
    let survivor = cluster.node(1);
    survivor.restore(&backups.of(survivor));
    survivor.recover("survivor", &[]);
    survivor.restart().await;
    cluster.node(2).recover("rejoin", &[]);
    cluster.node(3).recover("rejoin", &[]);
    four.wipe();
    starts_with_voters(cluster, four, &[2, 3], &[1, 2, 3, 4]).await;
}
