//! The cost of creating and deleting a topic beside many others.

use ottla_tests::broker::Broker;
use ottla_tests::client::{Connection, Topic};
use ottla_tests::process::cpu_seconds;

use super::scale;

const OTHERS: f64 = 10_000.0;
const CHANGED: usize = 600;
const CONFIGS: &[(&str, &str)] = &[("retention.ms", "3600000")];

async fn create(connection: &mut Connection, name: &str) {
    let topic = Topic {
        name,
        partitions: 1,
        configs: CONFIGS,
    };
    connection.create_topic(topic).await.unwrap();
}

async fn cost(broker: &Broker, connection: &mut Connection) -> f64 {
    let before = cpu_seconds(broker.pid()).unwrap();
    for number in 0..CHANGED {
        create(connection, &format!("changed-{number}")).await;
    }
    for number in 0..CHANGED {
        connection
            .delete_topic(&format!("changed-{number}"))
            .await
            .unwrap();
    }
    cpu_seconds(broker.pid()).unwrap() - before
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a benchmark"]
async fn creating_and_deleting_beside_many_topics() {
    let broker = Broker::start().await;
    let mut connection = Connection::open(broker.address).await.unwrap();
    let alone = cost(&broker, &mut connection).await;
    let others = (OTHERS * scale()) as usize;
    for number in 0..others {
        create(&mut connection, &format!("other-{number}")).await;
    }
    let beside = cost(&broker, &mut connection).await;
    println!(
        "{CHANGED} topics created and deleted: {alone:.2} CPU seconds alone, {beside:.2} beside {others} others: {:.2}x",
        beside / alone
    );
}
