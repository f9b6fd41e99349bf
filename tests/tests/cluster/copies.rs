//! `min.insync.replicas` above a majority: what is acknowledged is on that many nodes.

use ottla_tests::client::{Topic, checked, code};
use ottla_tests::cluster::{Cluster, NODES};
use ottla_tests::history::batch;
use ottla_tests::places::settled;

use super::alone;

const TOPIC: &str = "everywhere";

#[tokio::test(flavor = "multi_thread")]
async fn who_asks_for_all_replicas_gets_all() {
    alone(500, "three of three copies", async |_| {
        // A follower that holds still counts as in sync for so long that a record is taken which it does not have.
        let mut cluster = Cluster::start(&[("replica.lag.time.max.ms", "12000")]).await;
        let mut connection = cluster.connect(1).await;
        let topic = Topic {
            name: TOPIC,
            partitions: 1,
            configs: &[("min.insync.replicas", "3")],
        };
        connection.create_topic(topic).await.expect("a topic");
        // On a busy machine another one may come to lead meanwhile, which says nothing.
        let refused = loop {
            cluster.wait_until_whole().await;
            match refusals(&mut cluster).await {
                Some(refused) => break refused,
                None => println!("another leader"),
            }
        };
        let expected = [
            code::NOT_ENOUGH_REPLICAS_AFTER_APPEND,
            code::NOT_ENOUGH_REPLICAS,
        ];
        assert_eq!(refused, expected);
        settled("all have it again", async || {
            let mut leader = cluster.places().leader(TOPIC, 0).await?;
            let answer = leader.produce(TOPIC, 0, batch(3, 0, 100)).await?;
            checked("Produce", answer.error_code, ())
        })
        .await;
        cluster.stop_all().await;
    })
    .await;
}

/// Why the leader refuses two records while a follower holds still, if it leads all the time.
async fn refusals(cluster: &mut Cluster) -> Option<[i16; 2]> {
    let leader = cluster.leader(1, TOPIC, 0).await;
    let follower = NODES.into_iter().find(|id| *id != leader);
    let follower = follower.expect("there are three");
    let mut connection = cluster.connect(leader).await;
    let mut produce = async |number| {
        let answer = connection.produce(TOPIC, 0, batch(number, 0, 100)).await;
        let code = answer.expect("answered").error_code;
        (code != code::NOT_LEADER_OR_FOLLOWER).then_some(code)
    };
    while produce(0).await? != 0 {
        println!("a replica is late");
    }
    cluster.node(follower).pause();
    let refused = async {
        let mut first = 0;
        while first == 0 {
            first = produce(1).await?;
        }
        Some([first, produce(2).await?])
    };
    let refused = refused.await;
    cluster.node(follower).resume();
    refused
}
