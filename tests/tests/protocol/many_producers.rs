//! More idempotent producers than the memory budget holds: none is refused, and none is forgotten.

use kafka_protocol::messages::DescribeProducersRequest;
use kafka_protocol::messages::describe_producers_request::TopicRequest;
use ottla_tests::broker::Broker;
use ottla_tests::client::{code, text};
use ottla_tests::within;

use super::TEST_SECONDS;
use super::wide::{TOPIC, Wide};

const BUDGET_BYTES: u64 = 256 << 20;

async fn described(wide: Wide) -> i64 {
    let topic = TopicRequest::default().with_name(text(TOPIC).into());
    let topic = topic.with_partition_indexes(vec![0]);
    let request = DescribeProducersRequest::default().with_topics(vec![topic]);
    let response = wide.connect().await.call(0, &request).await.unwrap();
    response.topics[0].partitions[0].active_producers.len() as i64
}

async fn serves(producers: i64, partitions: i32) {
    let budget = BUDGET_BYTES.to_string();
    let mut broker = Broker::start_with(&[("ottla.memory.bytes", &budget)]).await;
    let wide = Wide::create(broker.address, partitions).await;
    let all = |outcome| vec![outcome; partitions as usize];
    let mut connection = wide.connect().await;
    assert_eq!(wide.send(&mut connection, 0, 1, 0).await, all((0, 0)));
    assert_eq!(wide.send(&mut connection, 1, 1, 0).await, all((0, 1)));
    assert_eq!(wide.fill(2..producers, 0).await, 0);
    // Producer 0 before a crash, and producer 1 after it.
    for id in 0..2 {
        let mut connection = wide.connect().await;
        let mut send =
            async |id, epoch, sequence| wide.send(&mut connection, id, epoch, sequence).await;
        let end = producers + 2 * id;
        assert_eq!(send(id, 1, 1).await, all((0, end)), "the next batch");
        assert_eq!(send(id, 1, 0).await, all((0, id)), "a duplicate");
        assert_eq!(
            send(id, 0, 2).await,
            all((code::INVALID_PRODUCER_EPOCH, -1))
        );
        assert_eq!(send(producers + id, 0, 0).await, all((0, end + 1)));
        assert_eq!(described(wide).await, producers + id + 1);
        assert!(broker.peak_resident_bytes() < BUDGET_BYTES);
        broker.kill9();
        broker.restart().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn on_300_partitions() {
    within(TEST_SECONDS, "110 producers", serves(110, 300)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn ten_times_as_many_on_300_partitions_full_only() {
    within(TEST_SECONDS, "1,100 producers", serves(1100, 300)).await;
}
