//! Client quotas. The exact rates are tested in simulated time, in the broker's unit tests.

pub(super) mod admin;

use std::time::{Duration, Instant};

use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::{
    CreatePartitionsRequest, CreateTopicsRequest, DeleteTopicsRequest, MetadataRequest,
};
use ottla_tests::batch::Batch;
use ottla_tests::broker::Broker;
use ottla_tests::client::{
    Connection, FETCH, FetchAsk, PRODUCE, code, fetch_request, produce_request, text,
};
use ottla_tests::cluster::{Cluster, NODES, wait_for};
use ottla_tests::security::{ADMIN, Operation, Resource, allowing};
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::{ClientConfig, Message, Offset, TopicPartitionList};

use super::records::{
    SHARE_SETTINGS, append, create, fetched, incremental, share_fetch, share_from_start, shared,
};
use admin::set;

const TOPIC: &str = "metered";
const APP: (&str, Option<&str>) = ("client-id", Some("app"));
const MAX_THROTTLE_MS: i32 = 20_000;

async fn connect(broker: &Broker, client_id: &'static str) -> Connection {
    let mut connection = Connection::open(broker.address).await.unwrap();
    connection.set_client_id(client_id);
    connection
}

/// Returns the throttle time.
async fn produce(client: &mut Connection, value_bytes: usize) -> i32 {
    let request = produce_request(TOPIC, 0, -1, Batch::filled(1, value_bytes).encode());
    let response = client.call(PRODUCE, &request).await.unwrap();
    assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
    response.throttle_time_ms
}

#[tokio::test]
async fn a_users_quota_covers_its_client_ids_and_survives_a_restart() {
    let (mut broker, security) = Broker::start_secured(&[]).await;
    let mut admin = connect(&broker, ADMIN).await;
    create(&mut admin, TOPIC).await;
    let acls =
        ["alice", "bob"].map(|user| allowing(user, Operation::Write, Resource::Topic(TOPIC)));
    admin.create_acls(&acls).await.unwrap();
    set(&mut admin, &[("user", None)], "producer_byte_rate", 1000.0).await;
    set(
        &mut admin,
        &[("user", Some("alice")), APP],
        "producer_byte_rate",
        1e9,
    )
    .await;
    broker.kill9();
    broker.restart().await;

    let throttle_ms = async |user, client_id, bytes| {
        let mut client = security.connect(broker.address, user).await;
        client.set_client_id(client_id);
        wait_for("a leader", async || {
            let found = connect(&broker, ADMIN)
                .await
                .list_offset(TOPIC, 0, -1)
                .await;
            let code = found.unwrap().error_code;
            (code == 0).then_some(()).ok_or(format!("error {code}"))
        })
        .await;
        produce(&mut client, bytes).await
    };
    assert!((100_000..=300_000).contains(&throttle_ms("alice", "first", 500_000).await));
    assert!(throttle_ms("alice", "second", 1).await > 0);
    assert_eq!(throttle_ms("alice", "app", 500_000).await, 0);
    assert_eq!(throttle_ms("bob", "first", 1).await, 0);
    assert!(broker.log().contains("throttling a client"));
}

#[tokio::test]
async fn a_muted_connection_is_not_read_and_not_closed_as_idle() {
    let broker = Broker::start_with(&[("connections.max.idle.ms", "1000")]).await;
    create(&mut connect(&broker, ADMIN).await, TOPIC).await;
    set(
        &mut connect(&broker, ADMIN).await,
        &[APP],
        "producer_byte_rate",
        10_000.0,
    )
    .await;
    // Without a response, only the mute slows the client down. It must wait for all but one second's worth.
    let (mut client, began) = (connect(&broker, "app").await, Instant::now());
    let request = produce_request(TOPIC, 0, 0, Batch::filled(1, 25_000).encode());
    client.send(PRODUCE, &request).await.unwrap();
    assert_eq!(client.list_offset(TOPIC, 0, -1).await.unwrap().offset, 1);
    assert_within_quota(25_000, 10_000, began);
}

/// An upper bound on the rate, which a slow machine cannot break. A new client has one second of credit.
#[track_caller]
fn assert_within_quota(bytes: usize, rate: usize, began: Instant) {
    let allowed = rate as f64 * (began.elapsed().as_secs_f64() + 1.0);
    assert!(bytes as f64 <= allowed, "{bytes} bytes, {allowed} allowed");
}

#[tokio::test]
async fn a_throttled_fetch_is_empty_and_its_session_continues() {
    let broker = Broker::start_with(&[]).await;
    let mut admin = connect(&broker, ADMIN).await;
    create(&mut admin, TOPIC).await;
    for bytes in [900_000, 100] {
        append(&mut admin, TOPIC, bytes).await;
    }
    set(&mut admin, &[APP], "consumer_byte_rate", 1000.0).await;
    let from = |offset| fetch_request(&[FetchAsk::of(TOPIC, 0, offset)]).with_session_epoch(0);
    let mut client = connect(&broker, "app").await;
    // A batch above the quota is delivered, so that the consumer makes progress.
    let first = client.call(FETCH, &from(0)).await.unwrap();
    assert!(matches!(fetched(&first), (0, 900_000..900_100)));

    let session = first.session_id;
    let next = from(1).with_session_id(session).with_session_epoch(1);
    for (request, session_id) in [(from(1), 0), (next, session)] {
        let response = connect(&broker, "app")
            .await
            .call(FETCH, &request)
            .await
            .unwrap();
        assert!((1..=MAX_THROTTLE_MS).contains(&response.throttle_time_ms));
        assert_eq!(
            (response.session_id, response.responses.len()),
            (session_id, 0)
        );
    }
    set(&mut admin, &[APP], "consumer_byte_rate", 1e12).await;
    let response = client.call(FETCH, &incremental(session, 2)).await.unwrap();
    assert!(matches!(fetched(&response), (0, 100..200)));
}

#[tokio::test]
async fn a_throttled_share_fetch_acknowledges_and_acquires_nothing() {
    let broker = Broker::start_with(SHARE_SETTINGS).await;
    let mut admin = connect(&broker, ADMIN).await;
    let id = create(&mut admin, TOPIC).await;
    share_from_start(&mut admin, TOPIC).await;
    for bytes in [900_000, 100] {
        append(&mut admin, TOPIC, bytes).await;
    }
    set(&mut admin, &[APP], "consumer_byte_rate", 1000.0).await;
    let mut client = connect(&broker, "app").await;
    let response = client.call(1, &share_fetch(id, 0, None)).await.unwrap();
    assert_eq!(shared(&response), (0, 0, Some((0, 1))));
    let response = client.call(1, &share_fetch(id, 1, Some(0))).await.unwrap();
    assert_eq!(shared(&response), (0, 0, None));
    assert!(response.throttle_time_ms > 0);
    let response = admin.call(1, &share_fetch(id, 2, None)).await.unwrap();
    assert_eq!(shared(&response), (0, 0, Some((1, 1))));
}

#[tokio::test]
async fn request_time_and_connections_are_limited() {
    let broker = Broker::start_with(&[("quota.window.num", "2")]).await;
    let mut admin = connect(&broker, ADMIN).await;
    set(&mut admin, &[APP], "request_percentage", 0.0001).await;
    let request = MetadataRequest::default();
    let throttle_ms = wait_for("a throttle time", async || {
        let mut client = connect(&broker, "app").await;
        client.call(12, &request).await.unwrap();
        let time_ms = client.call(12, &request).await.unwrap().throttle_time_ms;
        (time_ms > 0).then_some(time_ms).ok_or("none".to_owned())
    });
    assert!(throttle_ms.await <= 1000);
    assert_eq!(admin.call(12, &request).await.unwrap().throttle_time_ms, 0);

    set(
        &mut admin,
        &[("ip", Some("127.0.0.1"))],
        "connection_creation_rate",
        1.0,
    )
    .await;
    for admitted in [false, true] {
        wait_for("a refusal, then an admission", async || {
            let answer = connect(&broker, ADMIN).await.api_versions().await;
            let is_expected = answer.is_ok() == admitted;
            is_expected
                .then_some(())
                .ok_or(format!("{:?}", answer.err()))
        })
        .await;
    }
    admin.api_versions().await.unwrap();
}

#[tokio::test]
async fn mutations_are_limited_through_any_broker() {
    const EXCEEDED: i16 = code::THROTTLING_QUOTA_EXCEEDED;
    let cluster = Cluster::start(&[]).await;
    let controller = cluster.controller(1, None).await;
    let other = NODES.into_iter().find(|id| *id != controller).unwrap();
    // The first topic causes a debt of a quarter of an hour.
    set(
        &mut cluster.connect(other).await,
        &[APP],
        "controller_mutation_rate",
        0.001,
    )
    .await;
    let client = async || {
        let mut client = cluster.connect(other).await;
        client.set_client_id("app");
        client
    };
    let create = async |version, topics: &[(&str, i16)], validate_only| {
        let topic = |(name, factor): &(&str, i16)| {
            CreatableTopic::default()
                .with_name(text(name).into())
                .with_num_partitions(1)
                .with_replication_factor(*factor)
        };
        let request = CreateTopicsRequest::default()
            .with_topics(topics.iter().map(topic).collect())
            .with_validate_only(validate_only)
            .with_timeout_ms(25_000);
        let response = client().await.call(version, &request).await.unwrap();
        let codes = Vec::from_iter(response.topics.iter().map(|topic| topic.error_code));
        (codes, response.throttle_time_ms > 0)
    };
    // Neither a validation nor a failure is charged.
    assert_eq!(create(7, &[("a", 1)], true).await, (vec![0], false));
    let invalid = vec![code::INVALID_REPLICATION_FACTOR];
    assert_eq!(create(7, &[("a", 9)], false).await, (invalid, false));
    assert_eq!(
        create(7, &[("a", 1), ("b", 1)], false).await,
        (vec![0, EXCEEDED], true)
    );
    let exists = vec![code::TOPIC_ALREADY_EXISTS];
    assert_eq!(create(7, &[("a", 1)], false).await, (exists, false));
    // This version does not know the error.
    assert_eq!(create(5, &[("b", 1)], false).await, (vec![0], true));

    let more = CreatePartitionsTopic::default()
        .with_name(text("a").into())
        .with_count(2)
        .with_assignments(None);
    let grow = CreatePartitionsRequest::default().with_topics(vec![more]);
    let response = client().await.call(3, &grow).await.unwrap();
    assert_eq!(response.results[0].error_code, EXCEEDED);
    let delete = DeleteTopicsRequest::default().with_topic_names(vec![text("a").into()]);
    let response = client().await.call(5, &delete).await.unwrap();
    assert_eq!(response.responses[0].error_code, EXCEEDED);
    cluster
        .connect(other)
        .await
        .delete_topic("a")
        .await
        .unwrap();
}

#[tokio::test]
async fn librdkafka_is_held_to_its_quotas_and_loses_nothing() {
    const RATE: usize = 100_000;
    const RECORDS: usize = 330;
    const VALUE: [u8; 1000] = [7; 1000];
    const WAIT: Duration = Duration::from_secs(60);
    let broker = Broker::start_with(&[]).await;
    let mut admin = connect(&broker, ADMIN).await;
    create(&mut admin, TOPIC).await;
    for key in ["producer_byte_rate", "consumer_byte_rate"] {
        set(&mut admin, &[APP], key, RATE as f64).await;
    }
    let mut config = ClientConfig::new();
    config
        .set("bootstrap.servers", broker.address.to_string())
        .set("client.id", "app");

    let began = Instant::now();
    let producer = config.clone().set("batch.size", "10000").create();
    let producer: BaseProducer = producer.unwrap();
    for _ in 0..RECORDS {
        let record = BaseRecord::<(), _>::to(TOPIC).payload(&VALUE[..]);
        producer.send(record).map_err(|(error, _)| error).unwrap();
    }
    producer.flush(WAIT).unwrap();
    // The last request or response is charged after it.
    assert_within_quota(RECORDS * VALUE.len() - 10_000, RATE, began);

    let began = Instant::now();
    let consumer: BaseConsumer = config.set("group.id", "unused").create().unwrap();
    let mut partitions = TopicPartitionList::new();
    partitions
        .add_partition_offset(TOPIC, 0, Offset::Beginning)
        .unwrap();
    consumer.assign(&partitions).unwrap();
    for offset in 0..RECORDS as i64 {
        assert_eq!(consumer.poll(WAIT).unwrap().unwrap().offset(), offset);
    }
    assert_within_quota(RECORDS * VALUE.len() - RATE, RATE, began);
}
