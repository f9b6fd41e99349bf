//! What `kafka-transactions` uses: describing, listing and aborting transactions.

use kafka_protocol::messages::describe_producers_request::TopicRequest;
use kafka_protocol::messages::describe_producers_response::ProducerState;
use kafka_protocol::messages::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic,
};
use kafka_protocol::messages::{
    DescribeProducersRequest, ListTransactionsRequest, WriteTxnMarkersRequest,
};
use ottla_tests::client::code::*;

use super::*;

const TRANSACTION_COORDINATOR_FENCED: i16 = 52;

/// The only producer of partition 0.
async fn producer_state(bench: &Bench) -> ProducerState {
    let topic = TopicRequest::default()
        .with_name(text(&bench.topic).into())
        .with_partition_indexes(vec![0]);
    let request = DescribeProducersRequest::default().with_topics(vec![topic]);
    let (_, response) = bench
        .session
        .clone()
        .call(&bench.leader(0), 0, &request)
        .await;
    response.topics[0].partitions[0].active_producers[0].clone()
}

#[tokio::test]
async fn transactions_are_described_and_listed() {
    let broker = start_broker().await;
    let mut bench = Bench::on(&broker).await;
    let unknown = describe(&bench.uninitialized(Versions::V2)).await;
    bench.expect(unknown.error_code, TRANSACTIONAL_ID_NOT_FOUND);
    let mut idle = bench.producer(Versions::CLASSIC).await;
    let empty = describe(&idle).await;
    bench.expect(
        (&*empty.transaction_state, empty.transaction_start_time_ms),
        ("Empty", -1),
    );
    let mut open = bench.producer(Versions::V2).await;
    write(&mut open, 0, "a").await;
    write(&mut open, 2, "b").await;
    write(&mut idle, 1, "c").await;
    finish(&mut idle, COMMIT).await;
    bench.expect(describe(&idle).await.topics, []);

    let mut state = describe(&open).await;
    state.topics[0].partitions.sort_unstable();
    bench.expect((state.producer_id.0, state.producer_epoch), (open.id, 0));
    bench.expect(
        (&*state.transaction_state, state.transaction_timeout_ms),
        ("Ongoing", open.timeout_ms),
    );
    bench.expect(&state.topics[0].partitions[..], [0, 2]);
    bench.expect(state.transaction_start_time_ms > 0, true);

    let all = ListTransactionsRequest::default()
        .with_producer_id_filters(vec![idle.id.into(), open.id.into()]);
    for (request, expected) in [
        (all.clone(), &["CompleteCommit", "Ongoing"][..]),
        (
            all.clone().with_state_filters(vec![text("Ongoing")]),
            &["Ongoing"],
        ),
        (
            all.clone().with_state_filters(vec![text("NoSuchState")]),
            &[],
        ),
        (all.clone().with_duration_filter(3_600_000), &[]),
        (
            all.with_transactional_id_pattern(Some(text(&idle.transactional_id))),
            &["CompleteCommit"],
        ),
    ] {
        let (code, response) = bench.session.call(&Target::Any, 2, &request).await;
        let listed = response.transaction_states.iter();
        let mut states: Vec<&str> = listed.map(|t| &*t.transaction_state).collect();
        states.sort_unstable();
        bench.expect((code, &states[..]), (0, expected));
    }
}

#[tokio::test]
async fn an_operator_aborts_a_transaction_in_one_partition() {
    let broker = start_broker().await;
    let mut bench = Bench::on(&broker).await;
    let mut producer = bench.producer(Versions::CLASSIC).await;
    bench.expect(producer.init().await, 0);
    write(&mut producer, 0, "a").await;
    finish(&mut producer, COMMIT).await;
    bench.expect(producer_state(&bench).await.current_txn_start_offset, -1);
    write(&mut producer, 0, "b").await;
    let state = producer_state(&bench).await;
    bench.expect(
        (state.current_txn_start_offset, state.last_sequence),
        (2, 1),
    );

    let coordinator = state.coordinator_epoch;
    for (epoch, coordinator_epoch, code, ends) in [
        (0, coordinator, INVALID_PRODUCER_EPOCH, (2, 3)),
        (1, coordinator - 1, TRANSACTION_COORDINATOR_FENCED, (2, 3)),
        (1, coordinator, 0, (4, 4)),
    ] {
        let topic = WritableTxnMarkerTopic::default()
            .with_name(text(&bench.topic).into())
            .with_partition_indexes(vec![0]);
        let marker = WritableTxnMarker::default()
            .with_producer_id(producer.id.into())
            .with_producer_epoch(epoch)
            .with_coordinator_epoch(coordinator_epoch)
            .with_topics(vec![topic]);
        let request = WriteTxnMarkersRequest::default().with_markers(vec![marker]);
        let response = bench
            .connection()
            .await
            .call(1, &request)
            .await
            .expect("a response");
        bench.expect(response.markers[0].topics[0].partitions[0].error_code, code);
        bench.expect(bench.ends(0).await, ends);
    }
    bench.expect(bench.committed(0, 0).await, "a");
}

/// What `kafka-transactions find-hanging` and `abort` do.
#[tokio::test]
async fn an_operator_aborts_a_transaction_whose_state_topic_was_deleted() {
    if is_reference() {
        // The other tests share that broker.
        return;
    }
    let broker = start_broker().await;
    let mut bench = Bench::on(&broker).await;
    let mut producer = bench.producer(Versions::CLASSIC).await;
    write(&mut producer, 0, "hanging").await;
    let mut connection = bench.connection().await;
    let deleted = connection.delete_topic("__transaction_state").await;
    deleted.expect("the topic is deleted");
    wait_for("no listed transaction", async || {
        let request = ListTransactionsRequest::default();
        let listed = bench.connection().await.call(1, &request).await.unwrap();
        let is_empty = listed.error_code == 0 && listed.transaction_states.is_empty();
        is_empty.then_some(()).ok_or(format!("{listed:?}"))
    })
    .await;
    let state = producer_state(&bench).await;
    bench.expect(state.current_txn_start_offset, 0);
    let mut successor = bench.uninitialized(Versions::CLASSIC);
    successor.transactional_id = producer.transactional_id.clone();
    bench.expect(successor.init().await, 0);
    write(&mut successor, 0, "later").await;
    finish(&mut successor, COMMIT).await;
    bench.expect(bench.ends(0).await, (0, 3));

    let topic = WritableTxnMarkerTopic::default()
        .with_name(text(&bench.topic).into())
        .with_partition_indexes(vec![0]);
    let marker = WritableTxnMarker::default()
        .with_producer_id(state.producer_id)
        .with_producer_epoch(state.producer_epoch as i16)
        .with_coordinator_epoch(state.coordinator_epoch.max(0))
        .with_topics(vec![topic]);
    let request = WriteTxnMarkersRequest::default().with_markers(vec![marker]);
    let response = connection.call(1, &request).await.expect("a response");
    bench.expect(response.markers[0].topics[0].partitions[0].error_code, 0);
    bench.expect(bench.ends(0).await, (4, 4));
    bench.expect(bench.committed(0, 0).await, "later");
}

#[tokio::test]
async fn a_partition_that_is_named_many_times_gets_one_marker() {
    let broker = start_broker().await;
    let mut bench = Bench::on(&broker).await;
    let mut producer = bench.producer(Versions::CLASSIC).await;
    write(&mut producer, 0, "a").await;
    let topic = WritableTxnMarkerTopic::default()
        .with_name(text(&bench.topic).into())
        .with_partition_indexes([PARTITIONS, 0].repeat(1000));
    let marker = WritableTxnMarker::default()
        .with_producer_id(producer.id.into())
        .with_producer_epoch(producer.epoch)
        .with_topics(vec![topic]);
    let request = WriteTxnMarkersRequest::default().with_markers(vec![marker]);
    let response = bench.connection().await.call(1, &request).await;
    for result in &response.expect("a response").markers[0].topics[0].partitions {
        bench.expect(result.error_code == 0, result.partition_index == 0);
    }
    bench.expect(bench.ends(0).await, (2, 2));
}
