//! A connector keeps its default column types, also in partitions that have no commit of their own.

use bytes::Bytes;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{GroupId, OffsetCommitRequest, TopicName};
use ottla_tests::client::text;
use parquet::file::reader::{FileReader, SerializedFileReader};
use serde_json::Value;

use crate::connect::changes::scene::Scene;
use crate::connect::replay::replay;
use crate::connect::search::NOON_MS;

const SCHEMA: &str = r#"{"type":"struct","fields":[{"field":"at","type":"int64","name":"io.debezium.time.NanoTimestamp"}]}"#;

/// Commits offset 0 as release 5ebf9211 does.
async fn commit_as_released(scene: &Scene, connector: &str, topic: &str) {
    let partition = OffsetCommitRequestPartition::default()
        .with_committed_metadata(Some(text("cluster=0,topic=0,series=7a000001")));
    let topic = OffsetCommitRequestTopic::default()
        .with_name(TopicName(text(topic)))
        .with_partitions(vec![partition]);
    let group = format!("connect-{connector}");
    let request = OffsetCommitRequest::default()
        .with_group_id(GroupId(text(&group)))
        .with_topics(vec![topic]);
    let committed = async || {
        let mut connection = scene.connect().await;
        connection.coordinator(&group).await.is_ok()
            && connection
                .call(7, &request)
                .await
                .expect("a response")
                .topics[0]
                .partitions[0]
                .error_code
                == 0
    };
    scene.until("a commit", committed).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn types_outlast_new_offsets_added_partitions_and_replays() {
    let mut scene = Scene::prepare().await;
    for topic in ["first", "added"] {
        scene.create_topic(topic).await;
        // The second is a bad record until the field is optional.
        let record = |n| (format!(r#""at":{}"#, ["1000", "null"][n as usize]), NOON_MS);
        scene.produce((topic, 0), 0..2, record).await;
    }
    commit_as_released(&scene, "existing", "first").await;
    scene.worker.start();
    for (name, unit) in [("existing", "NANOS"), ("new", "MICROS")] {
        let keys = format!(
            "topics=first format.class=ParquetFormat flush.size=1 value.converter=JsonConverter \
             value.converter.schema.content={SCHEMA} errors.tolerance=all errors.deadletterqueue.topic.name={name}-dead \
             errors.deadletterqueue.topic.replication.factor=1 errors.deadletterqueue.context.headers.enable=true"
        );
        let scene = &scene;
        let delivered = |topic: &'static str| {
            scene.until(topic, async move || {
                scene.committed(name, (topic, 0)).await == 2
            })
        };
        scene.configure(name, &keys);
        delivered("first").await;
        scene.stop(name).await;
        scene.set_offset(name, "first", 1).await;
        scene.ask("DELETE", &format!("{name}/offsets"), &Value::Null);
        scene.resume(name);
        delivered("first").await;
        let optional = keys.replace(r#""at","#, r#""at","optional":true,"#);
        scene.configure(name, &format!("{optional} topics=first,added tasks.max=2"));
        delivered("added").await;
        let (is_done, output) = replay(&scene.worker, name, &[]);
        assert!(is_done, "{output}");
        let objects = scene.objects(name);
        for part in ["/first+", "/added+", "/replayed+"] {
            assert!(objects.iter().any(|key| key.contains(part)), "{objects:?}");
        }
        for key in objects {
            let file =
                SerializedFileReader::new(Bytes::from(scene.seaweed.read(&key))).expect("Parquet");
            let schema = format!("{:?}", file.metadata().file_metadata().schema());
            assert!(schema.contains(unit), "{key}: {schema}");
        }
    }
}
