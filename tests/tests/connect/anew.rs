//! Connectors of topics that are deleted and made again.

use std::time::{Duration, Instant};

use ottla_tests::broker::Broker;
use ottla_tests::client::Connection;
use ottla_tests::within;
use serde_json::{Value, json};

use super::receiver::Receiver;
use super::rest::call;
use super::search::{NOON_MS, topic};
use super::worker::Worker;

const WAIT: Duration = Duration::from_secs(60);

/// Until the connector has committed this offset.
async fn committed(worker: &Worker, offset: i64) {
    let began = Instant::now();
    loop {
        let (_, answer) = call(worker, "GET", "/connectors/alerts/offsets", &Value::Null);
        if answer["offsets"][0]["offset"] == json!({"kafka_offset": offset}) {
            return;
        }
        assert!(began.elapsed() < WAIT, "{answer}\n{}", worker.log());
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn offsets_begin_anew_with_a_topic() {
    within(240, "a topic made again", async {
        let broker = Broker::start().await;
        let old = [(Some("k"), Some("old"), NOON_MS); 5];
        topic(broker.address, "alerts", &old).await;
        let receiver = Receiver::start(&[]);
        let file = format!(
            "name=alerts\nconnector.class=WebhookSinkConnector\ntopics=alerts\nhttp.url={}\n\
             value.converter=org.apache.kafka.connect.storage.StringConverter\n",
            receiver.url()
        );
        // So that a topic that is there again is found soon.
        let soon = [("consumer.metadata.max.age.ms", "500")];
        let mut worker = Worker::prepare(broker.address, &soon, &[file]);
        worker.start();
        receiver.wait_for(5).await;
        committed(&worker, 5).await;
        let mut connection = Connection::open(broker.address)
            .await
            .expect("a connection");
        connection.delete_topic("alerts").await.expect("an answer");
        topic(
            broker.address,
            "alerts",
            &[(Some("k"), Some("new"), NOON_MS); 2],
        )
        .await;
        receiver.wait_for(7).await;
        committed(&worker, 2).await;
        assert_eq!(worker.stop(), 0, "{}", worker.log());
    })
    .await;
}
