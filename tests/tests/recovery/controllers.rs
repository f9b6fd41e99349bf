//! Controllers are lost, and the brokers survive.

use ottla_tests::broker::free_address;
use ottla_tests::cluster::{Cluster, NODES};

use super::*;

const VOTERS: &str = "controller.quorum.voters";

fn controller(cluster: &mut Cluster, id: i32) -> &mut Broker {
    cluster
        .controller_beside(id)
        .expect("a dedicated controller")
}

#[tokio::test(flavor = "multi_thread")]
async fn one_dedicated_controller_of_three_continues_the_quorum_full_only() {
    let mut cluster = started(Cluster::prepare_apart(SETTINGS)).await;
    // From here on, nothing is committed without the controller that survives.
    controller(&mut cluster, 3).kill9();
    create(&cluster.places(), "before", 1).await;
    controller(&mut cluster, 1).kill9();
    controller(&mut cluster, 2).kill9();
    for id in NODES {
        cluster.node(id).kill9();
        cluster.node(id).recover("survivor", &["--lost", "102,103"]);
    }
    let plan = controller(&mut cluster, 1).recover("survivor", &["--lost", "102,103"]);
    assert!(plan.contains("Node 101 becomes the only voter"), "{plan}");
    controller(&mut cluster, 2).wipe();
    controller(&mut cluster, 3).wipe();
    cluster.spawn_all();
    cluster.wait_until_whole().await;
    create(&cluster.places(), "after", 1).await;
    put_into(&cluster.places(), "before", 0, "first").await;
    assert_eq!(get(&cluster.places()).await, ["first"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_continues_the_quorum_after_all_controllers_are_lost() {
    let mut cluster = started(Cluster::prepare_apart(SETTINGS)).await;
    let places = cluster.places();
    // Node 1 stops last, so that no other broker has more of the metadata.
    for id in [3, 2, 1] {
        cluster.node(id).terminate().await;
    }
    for id in NODES {
        controller(&mut cluster, id).kill9();
        controller(&mut cluster, id).wipe();
        let plan = cluster
            .node(id)
            .recover("survivor", &["--lost", "101,102,103"]);
        assert_eq!(plan.contains("becomes the only voter"), id == 1, "{plan}");
    }
    let refusal = cluster.node(1).refusal().await;
    assert!(
        refusal.contains("does not have the controller role"),
        "{refusal}"
    );

    let address = free_address();
    listen_as_controller(cluster.node(1), address);
    for id in NODES {
        cluster.node(id).set(VOTERS, &format!("1@{address}"));
        cluster.node(id).spawn();
    }
    cluster.wait_for_in_sync(&NODES).await;
    put(&places, "second").await;

    let (old, mut voters) = (cluster.voters().to_vec(), format!("1@{address}"));
    voters += &format!(",101@{},102@{}", old[0], old[1]);
    for id in [1, 2] {
        controller(&mut cluster, id).set(VOTERS, &voters);
        controller(&mut cluster, id).spawn();
    }
    for id in NODES {
        cluster.node(id).terminate().await;
        cluster.node(id).set(VOTERS, &voters);
        cluster.node(id).restart().await;
        cluster.wait_for_in_sync(&NODES).await;
    }
    wait_for_log(cluster.node(1), "Promote").await;
    // Only the added controllers can fence node 1.
    cluster.node(1).kill9();
    cluster.wait_for_in_sync(&[2, 3]).await;
    assert_eq!(get(&places).await, ["first", "second"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn brokers_continue_without_their_only_controller() {
    let mut cluster = Cluster::prepare(SETTINGS);
    let (places, addresses) = (cluster.places(), cluster.voters().to_vec());
    let make_only_voter = |cluster: &mut Cluster, voter: i32| {
        let address = addresses[voter as usize - 1];
        for id in NODES {
            let node = cluster.node(id);
            node.set(VOTERS, &format!("{voter}@{address}"));
            node.set("process.roles", "broker");
            node.set("listeners", &format!("PLAINTEXT://{}", node.address));
        }
        listen_as_controller(cluster.node(voter), address);
    };
    make_only_voter(&mut cluster, 1);
    cluster.spawn_all();
    cluster.wait_for_in_sync(&NODES).await;
    assign(&places, TOPIC, &[1, 2, 3]).await;
    assign(&places, "single", &[1]).await;
    put(&places, "first").await;
    put_into(&places, "single", 0, "lost").await;
    // Node 2 stops last, so that node 3 does not have more of the metadata.
    cluster.node(3).kill9();
    put(&places, "second").await;
    cluster.node(2).terminate().await;
    cluster.node(1).kill9();
    cluster.node(1).wipe();

    let plan = cluster.node(2).recover("survivor", &["--lost", "1"]);
    assert!(plan.contains("no replica is left"), "{plan}");
    cluster.node(3).recover("survivor", &["--lost", "1"]);
    make_only_voter(&mut cluster, 2);
    cluster.node(1).set("ottla.storage.accept.loss", "true");
    cluster.spawn_all();
    put(&places, "third").await;
    assert_eq!(get(&places).await, ["first", "second", "third"]);
    put_into(&places, "single", 0, "new").await;
    assert_eq!(get_from(&places, "single", 0).await, ["new"]);
}
