//! A source whose brokers cannot reach each other. Needs root, for the network namespaces.

use std::time::Duration;

use ottla_tests::batch::Batch;
use ottla_tests::cluster::{Cluster, NODES, wait_for};
use ottla_tests::network::{CUT, End, Network, Trouble};

use super::Site;

const OFFSETS_TOPIC: &str = "__consumer_offsets";
/// Other topics have one replica, so that they stay readable.
const SETTINGS: &[(&str, &str)] = &[
    ("offsets.topic.num.partitions", "1"),
    ("default.replication.factor", "1"),
    ("min.insync.replicas", "1"),
];

/// No broker lists the groups of a coordinator that has stepped down, and the other brokers still name it.
#[tokio::test(flavor = "multi_thread")]
async fn promote_and_verify_wait_for_a_coordinator_that_has_stepped_down() {
    let network = Network::make(&NODES).expect("network namespaces need root");
    let mut old = Cluster::prepare_on(&network, SETTINGS, false);
    old.spawn_all();
    old.wait_until_whole().await;
    let source = Site::of(old.places().brokers());
    let (_new, target, _) = Site::start().await;
    source.create("t", 1, &[]).await;
    source.write("t", 0, Batch::filled(5, 10)).await;
    source.commit("billing", "t", 1).await;
    target.link_to(&source, "");
    target.resumes_at("billing", "t", 1).await;
    source.commit("billing", "t", 4).await;

    let leader = old.leader(1, OFFSETS_TOPIC, 0).await;
    let pairs = NODES.iter().flat_map(|from| NODES.map(|to| (*from, to)));
    let cuts = pairs.filter(|(from, to)| from != to);
    let cuts = cuts.map(|(from, to)| Trouble {
        from: End::Node(from),
        to: End::Node(to),
        lost_percent: CUT,
        only_outgoing: false,
    });
    network.set(&Vec::from_iter(cuts)).unwrap();
    wait_for("no broker coordinates the group", async || {
        for id in NODES {
            let mut connection = old.connect(id).await;
            if connection.committed("billing", "t", 0).await.is_ok() {
                return Err(format!("broker {id} does"));
            }
        }
        Ok(())
    })
    .await;
    target
        .run("link promote l --yes --wait 0")
        .fails(4, "the coordinator of __consumer_offsets-0 is unavailable");

    let follower = old.node(leader % 3 + 1).address;
    let verifier = Site {
        options: format!("--source {follower} --target {}", target.places.bootstrap()),
        ..target.clone()
    };
    let verified = tokio::spawn(async move { verifier.run("migrate verify --link l") });
    // Lets the command start during the fault. The result is the same if it starts later.
    tokio::time::sleep(Duration::from_secs(2)).await;
    network.set(&[]).unwrap();
    let verified = verified.await.unwrap();
    assert!(verified.stdout.contains("billing"), "{verified:#?}");

    target.run("link promote l --yes --wait 60").ok();
    target.resumes_at("billing", "t", 4).await;
}
