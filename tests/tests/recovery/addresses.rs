//! A rolling change of the voters' addresses, which a node must tell apart from the start of a copy.

use std::net::SocketAddr;

use ottla_tests::broker::free_address;
use ottla_tests::cluster::{Cluster, NODES};

use super::*;

/// Opens a second controller listener on every node, rolls out the new list, and closes the first listeners.
async fn change_all_ports(cluster: Cluster, key: &str, list: fn(&[SocketAddr]) -> String) {
    let mut cluster = started(cluster).await;
    let (old, new) = (cluster.voters().to_vec(), NODES.map(|_| free_address()));
    for step in ["open", "list", "close"] {
        for id in NODES {
            let (node, at) = (cluster.node(id), id as usize - 1);
            node.terminate().await;
            match step {
                "open" => {
                    let (own, old, new) = (node.address, old[at], new[at]);
                    let listeners = format!("PLAINTEXT://{own},CONTROLLER://{old},NEXT://{new}");
                    node.set("listeners", &listeners);
                    node.set("controller.listener.names", "CONTROLLER,NEXT");
                    let protocols = "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,NEXT:PLAINTEXT";
                    node.set("listener.security.protocol.map", protocols);
                }
                "list" => node.set(key, &list(&new)),
                _ => listen_as_controller(node, new[at]),
            }
            node.restart().await;
            cluster.wait_until_whole().await;
        }
        put(&cluster.places(), step).await;
    }
    assert_eq!(
        get(&cluster.places()).await,
        ["first", "open", "list", "close"]
    );
    for id in NODES {
        let stored = property(&cluster.node(id).data(), "ottla.voters");
        assert_eq!(stored, voter_list(&new), "node {id}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rolling_restarts_change_the_ports_of_all_voters() {
    let cluster = Cluster::prepare(SETTINGS);
    change_all_ports(cluster, "controller.quorum.voters", voter_list).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rolling_restarts_change_all_bootstrap_servers_full_only() {
    let mut cluster = Cluster::prepare(SETTINGS);
    cluster.name_addresses_only();
    let list = |new: &[SocketAddr]| format!("{},{},{}", new[0], new[1], new[2]);
    change_all_ports(cluster, "controller.quorum.bootstrap.servers", list).await;
}

/// The live nodes dial the copy there, just as they would dial the original after a change of its voter list.
#[tokio::test(flavor = "multi_thread")]
async fn a_copy_at_the_address_of_its_stopped_original_stays_out() {
    let mut live = started(Cluster::prepare(SETTINGS)).await;
    live.node(3).terminate().await;
    let mut copy = Cluster::prepare(SETTINGS);
    let controller = copy.voters()[2];
    let node = copy.node(3);
    node.restore(&live.node(3).data());
    node.address = live.node(3).address;
    node.set(
        "advertised.listeners",
        &format!("PLAINTEXT://{}", node.address),
    );
    listen_as_controller(node, controller);
    node.spawn();
    wait_for_log(node, "this node may be a copy").await;
    assert_eq!(live.describe(1).await.unwrap().brokers.len(), 2);
    assert!(!node.log().contains("is up"), "{}", node.log());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_keeps_no_address_is_told_how_to_move_full_only() {
    let mut cluster = started(Cluster::prepare(SETTINGS)).await;
    let new = NODES.map(|_| free_address());
    let mut present = cluster.voters().to_vec();
    for id in [3, 2, 1] {
        let (node, at) = (cluster.node(id), id as usize - 1);
        node.terminate().await;
        node.address = free_address();
        node.set(
            "advertised.listeners",
            &format!("PLAINTEXT://{}", node.address),
        );
        listen_as_controller(node, new[at]);
        if id == 3 {
            node.set("controller.quorum.voters", &voter_list(&new));
            node.spawn();
            wait_for_log(
                node,
                "configure the address at which each voter listens now",
            )
            .await;
            let waits = format!("waiting for voters {}", voter_list(&new[..2]));
            assert_eq!(node.log().matches(&waits).count(), 1);
            node.kill9();
        }
        present[at] = new[at];
        node.set("controller.quorum.voters", &voter_list(&present));
        node.restart().await;
        cluster.wait_until_whole().await;
    }
    put(&cluster.places(), "second").await;
    assert_eq!(get(&cluster.places()).await, ["first", "second"]);
}
