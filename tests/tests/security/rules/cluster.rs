//! Forwarded requests, changes of ACLs on open connections, and the failover of a coordinator, on three brokers.

use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::{CreateAclsRequest, CreateTopicsRequest};
use ottla_tests::client::code::{
    CLUSTER_AUTHORIZATION_FAILED, TOPIC_AUTHORIZATION_FAILED as DENIED,
};
use ottla_tests::client::{ClientError, Connection};
use ottla_tests::cluster::{Cluster, NODES, wait_for};
use ottla_tests::places::settled;
use ottla_tests::security::Operation::*;
use ottla_tests::security::Resource::{Group, Topic};
use ottla_tests::security::{Security, allowing};
use ottla_tests::within;

use super::groups::Member;
use super::{CLOSED, OPEN, TEST_SECONDS, assert_results, both, one_partition, topic};
use crate::security::matrix::server::acl_count;

async fn wait_for_acls(cluster: &Cluster, nodes: &[i32], expected: usize) {
    for node in nodes {
        wait_for("the ACLs are applied", async || {
            let count = acl_count(&mut cluster.connect(*node).await).await;
            (count == expected)
                .then_some(())
                .ok_or(format!("{count} of {expected}"))
        })
        .await;
    }
}

async fn grant(cluster: &Cluster, node: i32, acls: &[AclCreation]) {
    settled("CreateAcls", async || {
        cluster.connect(node).await.create_acls(acls).await
    })
    .await;
}

fn is_denied<T>(result: Result<T, ClientError>) -> bool {
    matches!(result, Err(ClientError::Kafka { code: DENIED, .. }))
}

/// A connection of alice to the group's coordinator, which is not `gone`, and that broker's id.
async fn coordinator(
    cluster: &mut Cluster,
    security: &Security,
    gone: Option<i32>,
) -> (Connection, i32) {
    let asked = NODES.into_iter().find(|node| Some(*node) != gone).unwrap();
    let node = wait_for("a coordinator", async || {
        let found = cluster.connect(asked).await.find_coordinator(OPEN).await;
        let (node, _) = found.map_err(|error| error.to_string())?;
        (Some(node) != gone)
            .then_some(node)
            .ok_or(format!("it is still broker {node}"))
    })
    .await;
    (
        security.connect(cluster.node(node).address, "alice").await,
        node,
    )
}

#[tokio::test]
async fn permissions_hold_across_brokers() {
    within(TEST_SECONDS, "three brokers", async {
        let (mut cluster, security) = Cluster::start_secured(&[]).await;
        let controller = cluster.controller(1, None).await;
        let other = NODES.into_iter().find(|node| *node != controller).unwrap();
        let may_alter = allowing("alice", AlterConfigs, Topic(OPEN));
        let acls = [
            allowing("alice", Create, Topic(OPEN)),
            allowing("alice", Read, Topic(OPEN)),
            allowing("alice", Read, Group(OPEN)),
            may_alter.clone(),
        ];
        grant(&cluster, other, &acls).await;
        wait_for_acls(&cluster, &NODES, 4).await;

        // The brokers are super users. A forwarded request has the rights of its client.
        let mut alice = security.connect(cluster.node(other).address, "alice").await;
        let new = CreatableTopic::default()
            .with_num_partitions(1)
            .with_replication_factor(3);
        let topics = both(|name| new.clone().with_name(topic(name)));
        let create = CreateTopicsRequest::default()
            .with_topics(topics)
            .with_timeout_ms(30_000);
        let created = alice.call(7, &create).await.unwrap().topics;
        let results = created
            .iter()
            .map(|t| (&t.name.0, (t.error_code, t.topic_config_error_code)));
        assert_results(results, [(CLOSED, (DENIED, 0)), (OPEN, (0, 0))]);
        let own_acl = CreateAclsRequest::default().with_creations(vec![allowing(
            "alice",
            All,
            Topic(CLOSED),
        )]);
        assert_eq!(
            alice.call(3, &own_acl).await.unwrap().results[0].error_code,
            CLUSTER_AUTHORIZATION_FAILED
        );
        assert!(is_denied(alice.delete_topic(OPEN).await));

        alice
            .alter_topic(OPEN, "retention.ms", "777777777")
            .await
            .unwrap();
        let mut admin = cluster.connect(controller).await;
        admin.delete_acl(&may_alter).await.unwrap();
        // The controller refuses at once, whether or not the client's broker has seen the change.
        assert!(is_denied(
            alice.alter_topic(OPEN, "retention.ms", "1").await
        ));

        // A regular expression follows new topics and changes of ACLs.
        let open = admin.topic_id(OPEN).await.unwrap();
        let (mut alice, first) = coordinator(&mut cluster, &security, None).await;
        let mut member = Member::new(OPEN);
        member.gets(&mut alice, &[open], &[]).await;
        let closed = admin.create_topic(one_partition(CLOSED)).await.unwrap();
        let later = admin.create_topic(one_partition("later")).await.unwrap();
        let may_describe = allowing("alice", Describe, Topic("later"));
        grant(&cluster, other, std::slice::from_ref(&may_describe)).await;
        member.gets(&mut alice, &[open, later], &[closed]).await;

        // The next coordinator has stored no principal.
        cluster.node(first).kill9();
        let (mut alice, second) = coordinator(&mut cluster, &security, Some(first)).await;
        member.gets(&mut alice, &[open, later], &[closed]).await;
        settled("DeleteAcls", async || {
            cluster
                .connect(second)
                .await
                .delete_acl(&may_describe)
                .await
        })
        .await;
        member.gets(&mut alice, &[open], &[closed]).await;
        assert!(is_denied(alice.topic_id("later").await));
    })
    .await;
}
