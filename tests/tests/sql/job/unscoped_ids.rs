//! The offset metadata that tells whether a rule's alert ids include the topic id.

use ottla_tests::cluster::wait_for;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::{Offset, TopicPartitionList};
use serde_json::{Value, json};

use super::scene::{Scene, WAIT, config, velocity};

const UNSCOPED: &str = "sql-unscoped-ids";
const SCOPED: &str = r#""scoped":true"#;

fn at_start(metadata: &str) -> TopicPartitionList {
    let mut list = TopicPartitionList::new();
    let mut element = list.add_partition("payments", 0);
    element.set_offset(Offset::Offset(0)).unwrap();
    if !metadata.is_empty() {
        element.set_metadata(metadata);
    }
    list
}

fn committed(group: &BaseConsumer) -> (Offset, String) {
    let list = group.committed_offsets(at_start(""), WAIT).unwrap();
    let element = list.find_partition("payments", 0).unwrap();
    (element.offset(), element.metadata().to_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn unscoped_ids_outlive_altered_and_reset_offsets() {
    let Scene { kafka, api, .. } = &Scene::start(1).await;
    kafka.pay(&[("a", "c1", 0)]).await;
    let config = config(&velocity(60, 1), &[("ottla.start.from", "latest")]);
    let stopped = json!({"name": "rule", "config": config, "initial_state": "STOPPED"});
    api.text("POST", "/connectors", &stopped).await;
    let mut client = kafka.config.clone();
    let group: BaseConsumer = client.set("group.id", "connect-rule").create().unwrap();
    let partition = json!({"kafka_topic": "payments", "kafka_partition": 0});
    let offsets = json!({"offsets": [{"partition": partition, "offset": {"kafka_offset": 1}}]});

    let released = "sql1:1:7:0:false";
    let scoped = format!("{released}:{{{SCOPED}}}");
    for (before, after) in [
        (scoped.as_str(), ""),
        (UNSCOPED, UNSCOPED),
        (released, UNSCOPED),
    ] {
        for (method, body, offset) in [
            ("PATCH", offsets.clone(), Offset::Offset(1)),
            ("DELETE", Value::Null, Offset::Invalid),
        ] {
            group.commit(&at_start(before), CommitMode::Sync).unwrap();
            api.call(method, "offsets", body).await;
            assert_eq!(
                committed(&group),
                (offset, after.into()),
                "{method} {before}"
            );
        }
    }

    // The start position is committed before the task reads the metadata.
    api.command("resume").await;
    api.catch_up().await;
    kafka.pay(&[("b", "c1", 1)]).await;
    let metadata = wait_for("the task's commit", async || match committed(&group) {
        (Offset::Offset(2), metadata) => Ok(metadata),
        other => Err(format!("{other:?}")),
    })
    .await;
    assert!(
        metadata.starts_with("sql1:") && !metadata.contains(SCOPED),
        "{metadata}"
    );
}
