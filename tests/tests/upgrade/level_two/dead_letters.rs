//! A share group whose rejected records wait for their dead-letter topic.

use ottla_tests::batch::{Batch, Record};
use ottla_tests::client::Topic;
use ottla_tests::cluster::wait_for;
use ottla_tests::places::Places;
use serde_json::{Value, json};
use uuid::Uuid;

use crate::share::member::{ACCEPT, Member, REJECT, RELEASE};
use crate::share::{EARLIEST, Queue};
use crate::upgrade::data_directories::{produce, read};
use crate::upgrade::level_one::create_topic;

const QUEUE: &str = "jobs";
const LETTERS: &str = "dlq.jobs";

fn queue(places: &Places, topic_id: Uuid) -> Queue {
    Queue {
        places: places.clone(),
        name: QUEUE.to_owned(),
        topic_id,
    }
}

/// Returns the topic id.
pub async fn write(places: &Places) -> Value {
    let queue = queue(places, create_topic(places, QUEUE).await);
    let configs = [
        EARLIEST,
        ("errors.deadletterqueue.topic.name", LETTERS),
        ("errors.deadletterqueue.copy.record.enable", "true"),
    ];
    assert_eq!(queue.configure(&configs).await, 0);
    let records = (0..4).map(|offset| Record::of(format!("job {offset}"), 1_000));
    let batch = Batch::plain(records.collect());
    assert_eq!(produce(places, QUEUE, 0, batch).await, (0, 0));
    let mut member = Member::join(&queue).await;
    assert_eq!(member.receive(10).await, [(0, 3, 1)]);
    let acks = [(0, 0, ACCEPT), (1, 2, REJECT), (3, 3, RELEASE)];
    assert_eq!(member.acknowledge(&acks).await, 0);
    json!(queue.topic_id.to_string())
}

async fn wait_for_letters(places: &Places, expected: &[&str]) {
    wait_for("dead letters", async || {
        let letters = read(places, LETTERS, 0).await.into_values();
        let values = Vec::from_iter(letters.filter_map(|letter| letter.value));
        (values == expected)
            .then_some(())
            .ok_or(format!("{values:?}"))
    })
    .await;
}

/// The waiting records get their dead letters once the topic exists, and are not delivered again.
pub async fn check(places: &Places, topic_id: &Value) {
    let topic = Topic {
        name: LETTERS,
        partitions: 1,
        configs: &[
            ("errors.deadletterqueue.group.enable", "true"),
            ("retention.ms", "-1"),
        ],
    };
    let mut connection = places.any().await.expect("a connection");
    connection.create_topic(topic).await.expect("a topic");
    wait_for_letters(places, &["job 1", "job 2"]).await;

    let topic_id = topic_id.as_str().and_then(|id| id.parse().ok());
    let mut member = Member::join(&queue(places, topic_id.expect("a topic id"))).await;
    assert_eq!(member.receive(10).await, [(3, 3, 2)]);
    assert_eq!(member.acknowledge(&[(3, 3, REJECT)]).await, 0);
    wait_for_letters(places, &["job 1", "job 2", "job 3"]).await;
}
