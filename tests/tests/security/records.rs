//! Authorization of Produce, Fetch and ShareFetch, including their sessions and long polls.

use std::cell::Cell;

use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::share_fetch_request::{
    AcknowledgementBatch, FetchPartition, FetchTopic,
};
use kafka_protocol::messages::{
    FetchRequest, FetchResponse, IncrementalAlterConfigsRequest, ProduceRequest, ShareFetchRequest,
    ShareFetchResponse, ShareGroupHeartbeatRequest,
};
use ottla_tests::batch::Batch;
use ottla_tests::broker::Broker;
use ottla_tests::client::{
    Connection, FETCH, FetchAsk, PRODUCE, Topic, code, fetch_request, produce_request, text,
};
use ottla_tests::cluster::wait_for;
use ottla_tests::security::{ADMIN, Operation, Resource, Security, allowing};
use uuid::Uuid;

const DENIED: i16 = code::TOPIC_AUTHORIZATION_FAILED;
const SHARE_SESSION_NOT_FOUND: i16 = 122;
const TOPIC: &str = "payments";
const GROUP: &str = "workers";
pub(super) const SHARE_SETTINGS: &[(&str, &str)] = &[
    ("share.coordinator.state.topic.num.partitions", "1"),
    ("group.share.assignment.interval.ms", "0"),
];

pub(super) async fn create(admin: &mut Connection, name: &str) -> Uuid {
    let topic = Topic {
        name,
        partitions: 1,
        configs: &[],
    };
    admin.create_topic(topic).await.unwrap()
}

pub(super) async fn append(admin: &mut Connection, topic: &str, value_bytes: usize) {
    let batch = Batch::filled(1, value_bytes).encode();
    assert_eq!(admin.produce(topic, 0, batch).await.unwrap().error_code, 0);
}

/// The error code and the bytes of records of the only partition.
pub(super) fn fetched(response: &FetchResponse) -> (i16, usize) {
    let partition = &response.responses[0].partitions[0];
    let bytes = partition
        .records
        .as_ref()
        .map_or(0, |records| records.len());
    (partition.error_code, bytes)
}

/// Continues a session without changing its partitions.
pub(super) fn incremental(session_id: i32, epoch: i32) -> FetchRequest {
    FetchRequest::default()
        .with_session_id(session_id)
        .with_session_epoch(epoch)
}

/// Makes [`GROUP`] a share group that reads `topic` from the beginning.
pub(super) async fn share_from_start(admin: &mut Connection, topic: &str) {
    let reset = AlterableConfig::default()
        .with_name(text("share.auto.offset.reset"))
        .with_value(Some(text("earliest")));
    let group = AlterConfigsResource::default()
        .with_resource_type(32)
        .with_resource_name(text(GROUP))
        .with_configs(vec![reset]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![group]);
    let response = admin.call(1, &request).await.unwrap();
    assert_eq!(response.responses[0].error_code, 0);

    // The group has a state in the partition once the partition is assigned to a member.
    let (address, epoch) = (admin.peer_address(), Cell::new(0));
    wait_for("an assignment", async || {
        let mut member = Connection::open(address).await.unwrap();
        member.coordinator(GROUP).await.map_err(|e| e.to_string())?;
        let request = ShareGroupHeartbeatRequest::default()
            .with_group_id(text(GROUP).into())
            .with_member_id(text("member"))
            .with_member_epoch(epoch.get())
            .with_subscribed_topic_names(Some(vec![text(topic).into()]));
        let response = member.call(1, &request).await.unwrap();
        epoch.set(response.member_epoch);
        let assignment = response.assignment.as_ref();
        let is_assigned = assignment.is_some_and(|a| !a.topic_partitions.is_empty());
        is_assigned.then_some(()).ok_or(format!("{response:?}"))
    })
    .await;
}

/// Asks for one record, and accepts the one at `accepted`.
pub(super) fn share_fetch(topic_id: Uuid, epoch: i32, accepted: Option<i64>) -> ShareFetchRequest {
    let accept = |offset| {
        AcknowledgementBatch::default()
            .with_first_offset(offset)
            .with_last_offset(offset)
            .with_acknowledge_types(vec![1])
    };
    let partition = FetchPartition::default()
        .with_acknowledgement_batches(Vec::from_iter(accepted.map(accept)));
    let topic = FetchTopic::default()
        .with_topic_id(topic_id)
        .with_partitions(vec![partition]);
    ShareFetchRequest::default()
        .with_group_id(Some(text(GROUP).into()))
        .with_member_id(Some(text("member")))
        .with_share_session_epoch(epoch)
        .with_max_wait_ms(25_000)
        .with_min_bytes(1)
        .with_max_records(1)
        .with_batch_size(1)
        .with_topics(vec![topic])
}

/// The only partition's error code, its acknowledgement's, and the offset and delivery count of an acquired record.
pub(super) fn shared(response: &ShareFetchResponse) -> (i16, i16, Option<(i64, i16)>) {
    assert_eq!(response.error_code, 0, "{response:?}");
    let partition = &response.responses[0].partitions[0];
    let acquired = partition.acquired_records.first();
    (
        partition.error_code,
        partition.acknowledge_error_code,
        acquired.map(|records| (records.first_offset, records.delivery_count)),
    )
}

struct Fixture {
    broker: Broker,
    security: Security,
    admin: Connection,
    topic_id: Uuid,
}

impl Fixture {
    async fn start() -> Fixture {
        let (broker, security) = Broker::start_secured(SHARE_SETTINGS).await;
        let mut admin = security.connect(broker.address, ADMIN).await;
        let topic_id = create(&mut admin, TOPIC).await;
        append(&mut admin, TOPIC, 10).await;
        Fixture {
            broker,
            security,
            admin,
            topic_id,
        }
    }

    async fn connect(&self, user: &str) -> Connection {
        self.security.connect(self.broker.address, user).await
    }

    async fn allow(&mut self, user: &str, operation: Operation, resource: Resource<'_>) {
        let acl = allowing(user, operation, resource);
        self.admin.create_acls(&[acl]).await.unwrap();
    }

    async fn revoke_read(&mut self, user: &str, resource: Resource<'_>) {
        let acl = allowing(user, Operation::Read, resource);
        self.admin.delete_acl(&acl).await.unwrap();
    }

    /// Returns once a request that was sent before has had time to begin its long poll.
    async fn let_poll_begin(&self) {
        self.connect(ADMIN).await.api_versions().await.unwrap();
    }
}

async fn produce(client: &mut Connection, version: i16, request: &ProduceRequest) -> i16 {
    let response = client.call(version, request).await.unwrap();
    assert!(version < 13 || response.responses[0].name.is_empty());
    response.responses[0].partition_responses[0].error_code
}

#[tokio::test]
async fn produce_needs_write_on_the_topic_and_the_transactional_id() {
    let mut fixture = Fixture::start().await;
    let mut alice = fixture.connect("alice").await;
    let to = |topic, acks| produce_request(topic, 0, acks, Batch::filled(1, 10).encode());
    let to_id = |id| {
        let mut request = to("", -1);
        request.topic_data[0].topic_id = id;
        request
    };
    fixture
        .allow("alice", Operation::Read, Resource::Topic(TOPIC))
        .await;
    for request in [to(TOPIC, -1), to("missing", -1), to(TOPIC, 7)] {
        assert_eq!(produce(&mut alice, PRODUCE, &request).await, DENIED);
    }
    assert_eq!(
        produce(&mut alice, 13, &to_id(fixture.topic_id)).await,
        DENIED
    );
    let unknown = produce(&mut alice, 13, &to_id(Uuid::new_v4())).await;
    assert_eq!(unknown, code::UNKNOWN_TOPIC_ID);
    alice.send(PRODUCE, &to(TOPIC, 0)).await.unwrap();
    alice.wait_until_closed().await.unwrap();

    fixture
        .allow("alice", Operation::Write, Resource::Topic(TOPIC))
        .await;
    let mut alice = fixture.connect("alice").await;
    let batch = Batch::filled(1, 10).by(1, 0, 0).transactional().encode();
    let transactional = |topic| {
        produce_request(topic, 0, -1, batch.clone()).with_transactional_id(Some(text("t").into()))
    };
    let refused = produce(&mut alice, 12, &transactional(TOPIC)).await;
    assert_eq!(refused, code::TRANSACTIONAL_ID_AUTHORIZATION_FAILED);
    fixture
        .allow("alice", Operation::Write, Resource::TransactionalId("t"))
        .await;
    create(&mut fixture.admin, "other").await;
    assert_eq!(
        produce(&mut alice, 12, &transactional("other")).await,
        DENIED
    );

    // One denied topic does not fail the others, and nothing that was denied has been written.
    let mut both = to("other", -1);
    both.topic_data.extend(to(TOPIC, -1).topic_data);
    let response = alice.call(PRODUCE, &both).await.unwrap();
    let results = response.responses.iter().map(|t| &t.partition_responses[0]);
    let results = Vec::from_iter(results.map(|p| (p.error_code, p.base_offset)));
    assert_eq!(results, [(DENIED, -1), (0, 1)]);
}

#[tokio::test]
async fn fetch_needs_read_or_cluster_action() {
    let mut fixture = Fixture::start().await;
    let (mut alice, mut bob) = (fixture.connect("alice").await, fixture.connect("bob").await);
    let by_name = |topic| fetch_request(&[FetchAsk::of(topic, 0, 0)]);
    let mut by_id = by_name("");
    by_id.topics[0].topic_id = fixture.topic_id;
    for (version, request) in [
        (4, by_name(TOPIC)),
        (FETCH, by_name("missing")),
        (17, by_id.clone()),
    ] {
        let response = alice.call(version, &request).await.unwrap();
        assert_eq!(fetched(&response), (DENIED, 0));
        let partition = &response.responses[0].partitions[0];
        assert_eq!(partition.high_watermark, -1);
        assert_eq!(partition.current_leader.leader_id.0, -1);
        assert!(response.node_endpoints.is_empty());
    }

    fixture
        .allow("alice", Operation::Read, Resource::Topic(TOPIC))
        .await;
    fixture
        .allow("bob", Operation::ClusterAction, Resource::Cluster)
        .await;
    assert_eq!(fetched(&alice.call(17, &by_id).await.unwrap()).0, 0);
    assert_eq!(fetched(&bob.call(17, &by_id).await.unwrap()).0, DENIED);
    by_id.replica_state.replica_id = 2.into();
    for (version, request) in [
        (FETCH, by_name(TOPIC).with_replica_id(2.into())),
        (17, by_id),
    ] {
        assert_eq!(
            fetched(&alice.call(version, &request).await.unwrap()),
            (DENIED, 0)
        );
        assert_eq!(fetched(&bob.call(version, &request).await.unwrap()).0, 0);
    }
}

#[tokio::test]
async fn a_fetch_session_belongs_to_its_principal_and_follows_revocations() {
    let mut fixture = Fixture::start().await;
    for user in ["alice", "bob"] {
        fixture
            .allow(user, Operation::Read, Resource::Topic(TOPIC))
            .await;
    }
    let (mut alice, mut bob) = (fixture.connect("alice").await, fixture.connect("bob").await);
    let full = fetch_request(&[FetchAsk::of(TOPIC, 0, 1)]).with_session_epoch(0);
    let session = alice.call(FETCH, &full).await.unwrap().session_id;
    assert_ne!(session, 0);
    let foreign = bob.call(FETCH, &incremental(session, 1)).await.unwrap();
    assert_eq!(foreign.error_code, code::FETCH_SESSION_ID_NOT_FOUND);
    // Nor can he close it.
    bob.call(FETCH, &incremental(session, -1)).await.unwrap();

    let poll = incremental(session, 1)
        .with_min_bytes(1)
        .with_max_wait_ms(25_000);
    let waiting = alice.send(FETCH, &poll).await.unwrap();
    fixture.let_poll_begin().await;
    fixture.revoke_read("alice", Resource::Topic(TOPIC)).await;
    append(&mut fixture.admin, TOPIC, 10).await;
    let response = alice.receive::<FetchRequest>(FETCH, waiting).await.unwrap();
    assert_eq!(fetched(&response), (DENIED, 0));
    let response = alice.call(FETCH, &incremental(session, 2)).await.unwrap();
    assert_eq!(fetched(&response), (DENIED, 0));

    fixture
        .allow("alice", Operation::Read, Resource::Topic(TOPIC))
        .await;
    let response = alice.call(FETCH, &incremental(session, 3)).await.unwrap();
    assert!(matches!(fetched(&response), (0, 1..)));
}

#[tokio::test]
async fn a_share_session_belongs_to_its_principal_and_follows_revocations() {
    let mut fixture = Fixture::start().await;
    share_from_start(&mut fixture.admin, TOPIC).await;
    let (mut alice, mut bob) = (fixture.connect("alice").await, fixture.connect("bob").await);
    let id = fixture.topic_id;
    let call = async |client: &mut Connection, epoch, accepted| {
        client
            .call(1, &share_fetch(id, epoch, accepted))
            .await
            .unwrap()
    };
    assert_eq!(
        call(&mut alice, 0, None).await.error_code,
        code::GROUP_AUTHORIZATION_FAILED
    );
    for user in ["alice", "bob"] {
        fixture
            .allow(user, Operation::Read, Resource::Group(GROUP))
            .await;
    }
    assert_eq!(shared(&call(&mut alice, 0, None).await), (DENIED, 0, None));
    fixture
        .allow("alice", Operation::Read, Resource::Topic(TOPIC))
        .await;
    assert_eq!(
        shared(&call(&mut alice, 1, None).await),
        (0, 0, Some((0, 1)))
    );

    // With the same member id, he can neither continue her session nor replace it.
    assert_eq!(
        call(&mut bob, 2, Some(0)).await.error_code,
        SHARE_SESSION_NOT_FOUND
    );
    assert_eq!(shared(&call(&mut bob, 0, None).await), (DENIED, 0, None));
    assert_eq!(
        shared(&call(&mut bob, 1, Some(0)).await),
        (DENIED, DENIED, None)
    );

    for (epoch, resource) in [(2, Resource::Topic(TOPIC)), (4, Resource::Group(GROUP))] {
        let waiting = alice.send(1, &share_fetch(id, epoch, None)).await.unwrap();
        fixture.let_poll_begin().await;
        fixture.revoke_read("alice", resource).await;
        append(&mut fixture.admin, TOPIC, 10).await;
        let response = alice
            .receive::<ShareFetchRequest>(1, waiting)
            .await
            .unwrap();
        let mut partitions = response.responses.iter().flat_map(|t| &t.partitions);
        assert!(
            partitions.all(|p| p.acquired_records.is_empty()),
            "{response:?}"
        );
        if epoch == 2 {
            fixture.allow("alice", Operation::Read, resource).await;
            assert_eq!(
                shared(&call(&mut alice, 3, Some(0)).await),
                (0, 0, Some((1, 1)))
            );
        }
    }
}
