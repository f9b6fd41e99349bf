//! The feature level and the memory budget.

use kafka_protocol::messages::{
    FindCoordinatorRequest, InitProducerIdRequest, ListTransactionsRequest,
};
use ottla_tests::batch::Batch;
use ottla_tests::client::produce_request;
use ottla_tests::error_table::is_retried;

use super::*;
use crate::upgrade::features::{finalized, raise_to_newest};
use crate::upgrade::fixture::Fixture;

#[tokio::test]
async fn transactions_are_refused_until_the_feature_level_is_raised() {
    let fixtures = Fixture::all("one-broker");
    let first_release = fixtures.iter().find(|fixture| fixture.release == "ca1dd58");
    let mut broker = Broker::prepare(SETTINGS);
    first_release
        .expect("release 0.1.0")
        .restore(1, &mut broker);
    broker.restart().await;
    let bench = Bench::on(&broker).await;
    let mut connection = bench.connection().await;
    bench.expect(finalized(&mut connection, "transaction.version").await, 0);

    let find = FindCoordinatorRequest::default()
        .with_key_type(1)
        .with_key(text("id"));
    let found = connection.call(3, &find).await.expect("a response");
    let init = InitProducerIdRequest::default()
        .with_transactional_id(Some(text("id").into()))
        .with_transaction_timeout_ms(60_000);
    let initialized = connection.call(4, &init).await.expect("a response");
    bench.expect(
        (found.error_code != 0, initialized.error_code != 0),
        (true, true),
    );
    for version in [9, 12] {
        let batch = Batch::filled(1, 1).by(1, 0, 0).transactional().encode();
        let request = produce_request(&bench.topic, 0, -1, batch)
            .with_transactional_id(Some(text("id").into()));
        let response = connection
            .call(version, &request)
            .await
            .expect("a response");
        let code = response.responses[0].partition_responses[0].error_code;
        assert!(
            code != 0 && !is_retried(kafka_protocol::messages::ApiKey::Produce, code),
            "{code}"
        );
    }
    // Release 0.1.0 must still be able to read everything.
    bench.expect(bench.ends(0).await, (0, 0));
    let internal = connection
        .metadata("__transaction_state")
        .await
        .expect("a response");
    bench.expect(internal.topics[0].partitions.len(), 0);

    raise_to_newest(&broker.address.into()).await;
    let mut producer = bench.uninitialized(Versions::CLASSIC);
    bench.expect(producer.init().await, 0);
    bench.expect(producer.add_partition(0).await, 0);
    // The broker's clock shows the time of the fixture.
    let batch = producer
        .batch(0, vec![ottla_tests::batch::Record::of("a", 1000)])
        .encode();
    bench.expect(producer.send(0, batch).await, (0, 0));
    finish(&mut producer, COMMIT).await;
    bench.expect(bench.committed(0, 0).await, "a");
}

/// Each id commits one transaction. All of them are known after a crash.
async fn ids_fit_in_the_budget(ids: usize) {
    const BUDGET_BYTES: u64 = 1 << 30;
    const CLIENTS: usize = 100;
    let budget = BUDGET_BYTES.to_string();
    let mut broker =
        Broker::start_with(&[("ottla.memory.bytes", &budget), SETTINGS[1], SETTINGS[2]]).await;
    let mut bench = Bench::on(&broker).await;
    let mut clients = tokio::task::JoinSet::new();
    for client in 0..CLIENTS {
        let mut producer = bench.uninitialized(BOTH_PROTOCOLS[client % 2]);
        clients.spawn(async move {
            for number in (client..ids).step_by(CLIENTS) {
                producer.transactional_id = format!("payments-processor-{}-{number}", Uuid::nil());
                assert_eq!(producer.init().await, 0, "id {number}");
                write(&mut producer, number as i32 % PARTITIONS, "a").await;
                assert_eq!(producer.end(COMMIT).await, 0, "id {number}");
            }
            producer
        });
    }
    let mut producers = clients.join_all().await;
    let written = broker.peak_resident_bytes();
    broker.kill9();
    broker.restart().await;
    let (code, listed) = bench
        .session
        .call(&Target::Any, 1, &ListTransactionsRequest::default())
        .await;
    bench.expect((code, listed.transaction_states.len()), (0, ids));
    write(&mut producers[0], 0, "b").await;
    finish(&mut producers[0], COMMIT).await;
    let loaded = broker.peak_resident_bytes();
    println!(
        "peak memory: {} MiB, and {} MiB after the restart",
        written >> 20,
        loaded >> 20
    );
    assert!(written.max(loaded) < BUDGET_BYTES);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_thousand_transactional_ids_full_only() {
    ids_fit_in_the_budget(1000).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hundred_thousand_transactional_ids_full_only() {
    ids_fit_in_the_budget(100_000).await;
}
