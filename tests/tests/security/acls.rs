//! The ACL APIs, and how ACLs match. The tests that use [`Server`] also pass against Apache Kafka.

use std::collections::BTreeSet;

use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{
    CreateAclsRequest, DeleteAclsRequest, DescribeAclsRequest, DescribeClusterRequest,
    DescribeGroupsRequest, MetadataRequest,
};
use ottla_tests::batch::Batch;
use ottla_tests::broker::Broker;
use ottla_tests::client::{ClientError, Connection, Topic, code, text};
use ottla_tests::cluster::{Cluster, NODES, wait_for};
use ottla_tests::places::{Places, settled};
use ottla_tests::security::Operation::{self, *};
use ottla_tests::security::{ADMIN, Resource, Sasl, Scram, allowing};
use ottla_tests::within;

use super::matrix::server::{Server, acl_count, all_acls, is_kafka};
use crate::doctor::doctor;
use crate::upgrade::features::raise_to_newest;
use crate::upgrade::fixture::Fixture;

const TEST_SECONDS: u64 = 600;
const ANY: i8 = 1;
const MATCH: i8 = 2;
const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;
const DENY: i8 = 2;
const TOPIC: i8 = 2;

fn on_topic(user: &str, operation: Operation, topic: &str) -> AclCreation {
    allowing(user, operation, Resource::Topic(topic))
}

fn on_prefix(user: &str, operation: Operation, prefix: &str) -> AclCreation {
    on_topic(user, operation, prefix).with_resource_pattern_type(PREFIXED)
}

fn denying(acl: AclCreation) -> AclCreation {
    acl.with_permission_type(DENY)
}

fn bits(operations: &[Operation]) -> i32 {
    operations.iter().map(|op| 1 << *op as i32).sum()
}

async fn create_topic(admin: &mut Connection, name: &str) {
    let topic = Topic {
        name,
        partitions: 1,
        configs: &[],
    };
    admin.create_topic(topic).await.unwrap();
}

/// The authorized operations of a topic, or the error code.
async fn operations(connection: &mut Connection, topic: &str) -> Result<i32, i16> {
    let topic = MetadataRequestTopic::default().with_name(Some(text(topic).into()));
    let request = MetadataRequest::default()
        .with_topics(Some(vec![topic]))
        .with_include_topic_authorized_operations(true);
    let topic = connection
        .call(12, &request)
        .await
        .unwrap()
        .topics
        .remove(0);
    match topic.error_code {
        0 => Ok(topic.topic_authorized_operations),
        code => Err(code),
    }
}

async fn wait_for_operations(connection: &mut Connection, topic: &str, expected: Result<i32, i16>) {
    let becomes = async { while operations(connection, topic).await != expected {} };
    within(60, &format!("{expected:?} on {topic}"), becomes).await;
}

/// The names of the matching resources. A prefix ends with `..`.
async fn described(admin: &mut Connection, filter: &DescribeAclsRequest) -> String {
    let response = admin.call(3, filter).await.unwrap();
    assert_eq!(response.error_code, 0);
    let names = response.resources.iter().map(|r| match r.pattern_type {
        PREFIXED => format!("{}..", r.resource_name),
        _ => r.resource_name.to_string(),
    });
    Vec::from_iter(BTreeSet::from_iter(names)).join(" ")
}

fn deleting(filter: DescribeAclsRequest) -> DeleteAclsFilter {
    DeleteAclsFilter::default()
        .with_resource_type_filter(filter.resource_type_filter)
        .with_resource_name_filter(filter.resource_name_filter)
        .with_pattern_type_filter(filter.pattern_type_filter)
        .with_principal_filter(filter.principal_filter)
        .with_host_filter(filter.host_filter)
        .with_operation(filter.operation)
        .with_permission_type(filter.permission_type)
}

/// The error code and the number of deleted ACLs for each filter.
async fn delete(admin: &mut Connection, filters: Vec<DescribeAclsRequest>) -> Vec<(i16, usize)> {
    let filters = filters.into_iter().map(deleting).collect();
    let request = DeleteAclsRequest::default().with_filters(filters);
    let results = admin.call(3, &request).await.unwrap().filter_results;
    let results = results.iter();
    results
        .map(|r| (r.error_code, r.matching_acls.len()))
        .collect()
}

async fn create(admin: &mut Connection, acls: Vec<AclCreation>) -> Vec<i16> {
    let request = CreateAclsRequest::default().with_creations(acls);
    let results = admin.call(3, &request).await.unwrap().results;
    results.iter().map(|result| result.error_code).collect()
}

#[tokio::test]
async fn acls_are_managed_and_matched_as_in_kafka() {
    within(TEST_SECONDS, "ACLs", async {
        let server = Server::start(&[]).await;
        invalid_acls_are_refused_one_by_one(&server).await;
        filters_select_acls(&server).await;
        one_request_changes_up_to_10_000_acls(&server).await;
        patterns_hosts_and_denials_decide(&server).await;
        idempotence_needs_one_writable_topic(&server).await;
    })
    .await;
}

async fn invalid_acls_are_refused_one_by_one(server: &Server) {
    let mut admin = server.connect(ADMIN).await;
    let valid = || on_topic("alice", Read, "orders");
    let mut invalid = vec![
        valid().with_resource_name(text("")),
        valid().with_resource_type(4),
        valid().with_principal(text("alice")),
        valid().with_resource_type(99),
        valid().with_resource_pattern_type(99),
        valid().with_operation(99),
        valid().with_permission_type(99),
    ];
    // For these, Kafka fails the whole request with UNKNOWN_SERVER_ERROR or closes the connection.
    if !is_kafka() {
        invalid.push(valid().with_resource_pattern_type(MATCH));
        invalid.extend([0, ANY].map(|code| valid().with_operation(code)));
    }
    let mut expected = vec![code::INVALID_REQUEST; invalid.len()];
    expected.extend([0, 0]);
    let acls = [invalid, vec![valid(), valid()]].concat();
    assert_eq!(create(&mut admin, acls).await, expected);
    assert_eq!(create(&mut admin, vec![valid()]).await, [0]);
    server.wait_for_acls(1).await;

    let filters = vec![all_acls().with_operation(99), all_acls(), all_acls()];
    let expected = [(code::INVALID_REQUEST, 0), (0, 1), (0, 1)];
    assert_eq!(delete(&mut admin, filters).await, expected);
    server.wait_for_acls(0).await;
}

async fn filters_select_acls(server: &Server) {
    let acls = [
        on_topic("alice", Read, "orders"),
        on_prefix("alice", Write, "orders"),
        on_prefix("bob", All, "ord").with_host(text("10.0.0.1")),
        denying(on_topic("*", Read, "*")),
        on_topic("bob", Read, "ord"),
        allowing("bob", Read, Resource::Group("orders-app")),
    ];
    server.grant(&acls).await;
    let named = |pattern, name| {
        let filter = all_acls().with_resource_name_filter(Some(text(name)));
        filter.with_pattern_type_filter(pattern)
    };
    let of_pattern = |pattern| all_acls().with_pattern_type_filter(pattern);
    let of_principal = |name| all_acls().with_principal_filter(Some(text(name)));
    let of_host = |host| all_acls().with_host_filter(Some(text(host)));
    let of_topic = |pattern, name| named(pattern, name).with_resource_type_filter(TOPIC);
    let mut admin = server.connect(ADMIN).await;
    for (filter, expected) in [
        (of_pattern(MATCH), "* ord ord.. orders orders-app orders.."),
        (of_pattern(PREFIXED), "ord.. orders.."),
        (of_topic(ANY, "orders"), "orders orders.."),
        (of_topic(LITERAL, "orders"), "orders"),
        (of_topic(PREFIXED, "orders"), "orders.."),
        (of_topic(LITERAL, "*"), "*"),
        (of_topic(MATCH, "orders"), "* ord.. orders orders.."),
        (named(MATCH, "orders-app"), "* ord.. orders-app orders.."),
        (named(LITERAL, ""), ""),
        (of_principal("User:alice"), "orders orders.."),
        (of_principal("User:*"), "*"),
        (of_host("10.0.0.1"), "ord.."),
        (all_acls().with_operation(Write as i8), "orders.."),
        (all_acls().with_operation(All as i8), "ord.."),
        (all_acls().with_permission_type(DENY), "*"),
    ] {
        assert_eq!(described(&mut admin, &filter).await, expected, "{filter:?}");
    }
    let deleted = delete(&mut admin, vec![of_topic(MATCH, "orders")]).await;
    assert_eq!(deleted, [(0, 4)]);
    server.wait_for_acls(2).await;
    assert_eq!(described(&mut admin, &all_acls()).await, "ord orders-app");
}

async fn one_request_changes_up_to_10_000_acls(server: &Server) {
    let mut admin = server.connect(ADMIN).await;
    let before = acl_count(&mut admin).await;
    let acl = |n| on_topic("many", Read, &format!("{n:060}"));
    let acls: Vec<_> = (0..=10_000).map(acl).collect();
    let refused = create(&mut admin, acls.clone()).await;
    assert_eq!(
        BTreeSet::from_iter(refused),
        [code::POLICY_VIOLATION].into()
    );
    server.grant(&acls[1..]).await;
    let refused = delete(&mut admin, vec![all_acls()]).await;
    assert_eq!(refused, [(code::INVALID_REQUEST, 0)]);
    let filter = all_acls().with_principal_filter(Some(text("User:many")));
    assert_eq!(delete(&mut admin, vec![filter]).await, [(0, 10_000)]);
    server.wait_for_acls(before).await;
}

async fn patterns_hosts_and_denials_decide(server: &Server) {
    let (mut admin, mut alice) = (server.connect(ADMIN).await, server.connect("alice").await);
    let every = [
        Read,
        Write,
        Create,
        Delete,
        Alter,
        Describe,
        DescribeConfigs,
        AlterConfigs,
    ];
    let (denied, from) = (
        Err(code::TOPIC_AUTHORIZATION_FAILED),
        AclCreation::with_host,
    );
    let expected = [
        ("read", Ok(bits(&[Read, Describe]))),
        ("read-more", denied),
        ("shop.orders", Ok(bits(&[Write, Describe]))),
        ("shop.cards", Ok(bits(&[Describe]))),
        ("shop.hidden", denied),
        (
            "public",
            Ok(bits(&[Describe, AlterConfigs, DescribeConfigs])),
        ),
        ("here", Ok(bits(&every))),
        ("elsewhere", denied),
    ];
    for (topic, _) in expected {
        create_topic(&mut admin, topic).await;
    }
    let acls = [
        on_topic("alice", Read, "read"),
        on_prefix("alice", Write, "shop."),
        denying(on_topic("alice", Write, "shop.cards")),
        denying(on_prefix("*", All, "shop.h")),
        on_topic("*", Describe, "public"),
        on_topic("alice", AlterConfigs, "public"),
        from(on_topic("alice", All, "here"), text("127.0.0.1")),
        from(on_topic("alice", All, "elsewhere"), text("127.0.0.2")),
        from(on_topic("alice", All, "elsewhere"), text("localhost")),
        on_topic("Alice", All, "elsewhere"),
        on_topic("bob", Delete, "*"),
        denying(on_topic(ADMIN, All, "*")),
        allowing("alice", All, Resource::Group("*")),
        allowing("alice", Alter, Resource::Cluster),
    ];
    server.grant(&acls).await;
    for (topic, expected) in expected {
        assert_eq!(operations(&mut alice, topic).await, expected, "{topic}");
        assert_eq!(operations(&mut admin, topic).await, Ok(bits(&every)));
    }
    let of_bob = operations(&mut server.connect("bob").await, "read").await;
    assert_eq!(of_bob, Ok(bits(&[Delete, Describe])));

    let request =
        DescribeClusterRequest::default().with_include_cluster_authorized_operations(true);
    let cluster = alice.call(1, &request).await.unwrap();
    assert_eq!(
        cluster.cluster_authorized_operations,
        bits(&[Alter, Describe])
    );
    settled("a group", async || {
        let mut admin = server.connect(ADMIN).await;
        admin.find_coordinator("group").await?;
        admin.commit("group", "read", 0, 0).await
    })
    .await;
    let request = DescribeGroupsRequest::default()
        .with_groups(vec![text("group").into()])
        .with_include_authorized_operations(true);
    let group = alice.call(5, &request).await.unwrap().groups.remove(0);
    let expected = bits(&[Read, Delete, Describe, DescribeConfigs, AlterConfigs]);
    assert_eq!(group.authorized_operations, expected);
}

async fn idempotence_needs_one_writable_topic(server: &Server) {
    let mut carol = server.connect("carol").await;
    for (acl, is_allowed) in [
        (denying(on_prefix("carol", Write, "logs")), false),
        (on_topic("carol", Write, "logs.app"), false),
        (on_prefix("carol", Write, "logs.web"), false),
        (on_prefix("carol", Write, "log"), true),
        (denying(on_topic("carol", All, "*")), false),
    ] {
        server.grant(std::slice::from_ref(&acl)).await;
        let denied = code::CLUSTER_AUTHORIZATION_FAILED;
        let result = carol.init_producer_id().await;
        let is_denied = matches!(result, Err(ClientError::Kafka { code, .. }) if code == denied);
        assert_eq!(is_denied, !is_allowed, "{acl:?}: {result:?}");
    }
}

#[tokio::test]
async fn a_resource_without_acls_can_be_open_to_everyone() {
    within(TEST_SECONDS, "allow.everyone.if.no.acl.found", async {
        let server = Server::start(&[("allow.everyone.if.no.acl.found", "true")]).await;
        let (mut admin, mut alice) = (server.connect(ADMIN).await, server.connect("alice").await);
        create_topic(&mut alice, "open").await;
        create_topic(&mut alice, "owned").await;
        // An ACL for anybody closes the resource for everybody else.
        let acl = denying(on_prefix("bob", Write, "own").with_host(text("10.0.0.1")));
        server.grant(std::slice::from_ref(&acl)).await;
        let open = operations(&mut alice, "open").await;
        assert_eq!(open, operations(&mut admin, "open").await);
        let denied = Err(code::TOPIC_AUTHORIZATION_FAILED);
        assert_eq!(operations(&mut alice, "owned").await, denied);
        admin.delete_acl(&acl).await.unwrap();
        wait_for_operations(&mut alice, "owned", open).await;
    })
    .await;
}

#[tokio::test]
async fn acls_and_users_survive_a_snapshot_and_a_crash() {
    within(TEST_SECONDS, "restart", async {
        let (mut broker, security) = Broker::start_secured(&[
            ("metadata.log.max.record.bytes.between.snapshots", "2000"),
            ("allow.everyone.if.no.acl.found", "true"),
        ])
        .await;
        let mut admin = security.connect(broker.address, ADMIN).await;
        create_topic(&mut admin, "orders").await;
        let created = admin.set_scram_password(Scram::Sha512, "dave", "dave's password");
        created.await.unwrap();
        let (write, read) = (
            on_topic("dave", Write, "orders"),
            on_prefix("dave", Read, "o"),
        );
        admin.create_acls(&[write.clone(), read]).await.unwrap();
        let snapshots = |broker: &Broker| broker.log().matches("wrote a snapshot").count();
        let before = snapshots(&broker);
        let filler: Vec<_> = (0..200)
            .map(|n| on_topic("bob", Read, &n.to_string()))
            .collect();
        admin.create_acls(&filler).await.unwrap();
        let written = async || {
            (snapshots(&broker) > before)
                .then_some(())
                .ok_or_else(String::new)
        };
        wait_for("a snapshot", written).await;
        admin.delete_acl(&write).await.unwrap();

        broker.kill9();
        broker.restart().await;
        let dave = Sasl::scram(Scram::Sha512, "dave", "dave's password");
        let login = security.tls().with_sasl(dave);
        let mut dave = Connection::open_as(broker.address, &login).await.unwrap();
        assert_eq!(
            operations(&mut dave, "orders").await,
            Ok(bits(&[Read, Describe]))
        );
        let mut admin = security.connect(broker.address, ADMIN).await;
        assert_eq!(acl_count(&mut admin).await, filler.len() + 1);
        broker.terminate().await;
        let report = doctor(&broker).assert(0, &[]);
        assert!(!report.text.contains("dave"), "{}", report.text);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_on_any_broker_reaches_open_connections_on_all() {
    within(TEST_SECONDS, "ACLs in a cluster", async {
        let (mut cluster, security) = Cluster::start_secured(&[]).await;
        create_topic(&mut cluster.connect(1).await, "orders").await;
        let mut connections = Vec::new();
        for id in NODES {
            connections.push(security.connect(cluster.node(id).address, "alice").await);
        }
        let denied = code::TOPIC_AUTHORIZATION_FAILED;
        let acl = on_topic("alice", Write, "orders");
        // At least two of the brokers forward the requests to the controller.
        for id in NODES {
            let mut admin = cluster.connect(id).await;
            admin.create_acls(std::slice::from_ref(&acl)).await.unwrap();
            for alice in &mut connections {
                wait_for_operations(alice, "orders", Ok(bits(&[Write, Describe]))).await;
                let own = create(alice, vec![on_topic("alice", All, "*")]).await;
                assert_eq!(own, [code::CLUSTER_AUTHORIZATION_FAILED]);
            }
            admin.delete_acl(&acl).await.unwrap();
            for alice in &mut connections {
                wait_for_operations(alice, "orders", Err(denied)).await;
                let produced = alice.produce("orders", 0, Batch::filled(1, 8).encode());
                assert_eq!(produced.await.unwrap().error_code, denied);
            }
        }
    })
    .await;
}

#[tokio::test]
async fn an_upgraded_cluster_stores_acls_once_its_level_is_raised() {
    within(TEST_SECONDS, "ACLs at level 0", async {
        let fixtures = Fixture::all("one-broker");
        let fixture = fixtures.iter().find(|f| f.release == "ca1dd58").unwrap();
        let mut broker = Broker::prepare(&[]);
        fixture.restore(1, &mut broker);
        let authorizer = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
        broker.set("authorizer.class.name", authorizer);
        broker.set("super.users", "User:ANONYMOUS");
        broker.restart().await;
        let mut admin = Connection::open(broker.address).await.unwrap();
        let acls = vec![on_topic("alice", Read, "orders")];
        let request = CreateAclsRequest::default().with_creations(acls.clone());
        let refusal = admin.call(3, &request).await.unwrap().results.remove(0);
        assert_eq!(refusal.error_code, code::UNSUPPORTED_VERSION);
        assert!(refusal.error_message.unwrap().contains("ottla.version=1"));
        raise_to_newest(&Places::of(&[broker.address])).await;
        admin.create_acls(&acls).await.unwrap();
        assert_eq!(acl_count(&mut admin).await, 1);
    })
    .await;
}

#[tokio::test]
async fn a_broker_without_an_authorizer_warns_of_stored_acls() {
    within(TEST_SECONDS, "ACLs without an authorizer", async {
        let (mut broker, security) = Broker::start_secured(&[]).await;
        let mut admin = security.connect(broker.address, ADMIN).await;
        let acls = [on_topic("alice", Read, "orders")];
        admin.create_acls(&acls).await.unwrap();
        drop(admin);
        broker.terminate().await;
        let warning = "this node does not enforce them";
        assert!(!broker.log().contains(warning));

        broker.set("authorizer.class.name", "");
        broker.restart().await;
        broker.terminate().await;
        assert!(broker.log().contains(warning));
    })
    .await;
}
