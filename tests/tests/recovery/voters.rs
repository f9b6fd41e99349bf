//! Controllers are added and removed while the cluster runs, as docs/operate/controllers.md describes.

use kafka_protocol::error::ResponseError::*;
use kafka_protocol::messages::add_raft_voter_request::Listener;
use kafka_protocol::messages::describe_quorum_request::{PartitionData, TopicData};
use kafka_protocol::messages::{
    AddRaftVoterRequest, DescribeQuorumRequest, RemoveRaftVoterRequest,
};
use ottla_tests::broker::binary;
use ottla_tests::client::Connection;
use ottla_tests::cluster::NODES;
use uuid::Uuid;

use super::*;

pub const VOTERS: &str = "controller.quorum.voters";
const SERVERS: &str = "controller.quorum.bootstrap.servers";

/// Runs `ottla cluster VERB-controller`, and returns its error message.
pub fn change(broker: SocketAddr, verb: &str, argument: impl ToString, exit_code: i32) -> String {
    let output = Command::new(binary())
        .args([
            "cluster",
            &format!("{verb}-controller"),
            &argument.to_string(),
        ])
        .args(["--bootstrap-server", &broker.to_string()])
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(exit_code), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

/// The leader and the voters.
async fn quorum(broker: SocketAddr) -> (i32, Vec<i32>) {
    let topic = TopicData::default()
        .with_topic_name(TopicName(text("__cluster_metadata")))
        .with_partitions(vec![PartitionData::default()]);
    let request = DescribeQuorumRequest::default().with_topics(vec![topic]);
    let response = settled("the quorum has a leader", async || {
        let response = Connection::open(broker).await?.call(2, &request).await?;
        checked("DescribeQuorum", response.error_code, response)
    })
    .await;
    let log = &response.topics[0].partitions[0];
    let voters = log.current_voters.iter().map(|voter| voter.replica_id.0);
    (log.leader_id.0, voters.collect())
}

pub async fn wait_for_voters(broker: SocketAddr, expected: &[i32]) {
    wait_for("the voters", async || match quorum(broker).await.1 {
        voters if voters == expected => Ok(()),
        voters => Err(format!("{voters:?}")),
    })
    .await;
}

/// Starts a dedicated controller. In `value`, SELF stands for its address.
pub async fn controller(id: i32, key: &str, value: &str) -> Broker {
    let mut node = Broker::prepare(SETTINGS);
    node.set("node.id", &id.to_string());
    node.set("process.roles", "controller");
    node.set("controller.listener.names", "CONTROLLER");
    node.set("listeners", &format!("CONTROLLER://{}", node.address));
    node.set(key, &value.replace("SELF", &node.address.to_string()));
    node.restart().await;
    node
}

async fn replace_all_voters(key: &str) {
    let mut cluster = Cluster::prepare_apart(SETTINGS);
    if key == SERVERS {
        cluster.name_addresses_only();
    }
    let mut cluster = started(cluster).await;
    let (places, broker) = (cluster.places(), cluster.node(1).address);
    // This broker misses every change.
    cluster.node(3).terminate().await;
    let mut voters = Vec::from_iter((101..).zip(cluster.voters().to_vec()));
    let mut added = Vec::new();
    for id in 104..=106 {
        let (known, at) = voters[0];
        let value = match key {
            SERVERS => at.to_string(),
            _ => format!("{known}@{at},{id}@SELF"),
        };
        let node = controller(id, key, &value).await;
        change(broker, "add", format!("{id}@{}", node.address), 0);
        voters.push((id, node.address));
        added.push(node);
        let leader = quorum(broker).await.0;
        let old = if leader <= 103 { leader } else { known };
        change(broker, "remove", old, 0);
        voters.retain(|(id, _)| *id != old);
        assert_eq!(
            quorum(broker).await.1,
            Vec::from_iter(voters.iter().map(|v| v.0))
        );
        cluster
            .controller_beside(old - 100)
            .unwrap()
            .terminate()
            .await;
        put(&places, &id.to_string()).await;
    }
    // No configuration names a voter that still exists.
    added.iter_mut().for_each(Broker::kill9);
    cluster.node(1).kill9();
    cluster.node(2).kill9();
    added.iter_mut().for_each(Broker::spawn);
    NODES.into_iter().for_each(|id| cluster.node(id).spawn());
    cluster.wait_for_in_sync(&NODES).await;
    // The removed controllers return with their old data and configuration.
    for id in NODES {
        cluster.controller_beside(id).unwrap().restart().await;
    }
    added[quorum(broker).await.0 as usize - 104].kill9();
    assert_eq!(quorum(broker).await.1, [104, 105, 106]);
    create(&places, "after", 1).await;
    assert_eq!(get(&places).await, ["first", "104", "105", "106"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn all_listed_voters_are_replaced_full_only() {
    replace_all_voters(VOTERS).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn all_bootstrap_servers_are_replaced() {
    replace_all_voters(SERVERS).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_changes_are_refused_and_all_are_audited() {
    let acls = [
        (
            "authorizer.class.name",
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        ),
        ("super.users", "User:ANONYMOUS"),
    ];
    let mut cluster = started(Cluster::prepare(&[SETTINGS, &acls].concat())).await;
    let (broker, at) = (cluster.node(1).address, cluster.voters().to_vec());
    cluster.node(3).kill9();
    assert!(change(broker, "remove", 2, 2).contains("voters 1,3 would have no majority without 3"));
    assert!(change(broker, "remove", 9, 3).contains("the voters are 1,2,3"));
    assert!(change(broker, "add", format!("2@{}", at[1]), 4).contains("already a voter"));
    assert!(change(broker, "add", format!("9@{}", at[1]), 2).contains("is node 2, not 9"));

    let mut connection = cluster.connect(2).await;
    let remove = RemoveRaftVoterRequest::default()
        .with_cluster_id(None)
        .with_voter_id(3);
    for (request, error) in [
        (
            remove.clone().with_cluster_id(Some(text("other"))),
            InconsistentClusterId,
        ),
        (remove.clone().with_voter_id(-1), InvalidRequest),
        (remove.with_voter_directory_id(Uuid::max()), VoterNotFound),
    ] {
        assert_eq!(
            connection.call(0, &request).await.unwrap().error_code,
            error.code()
        );
    }
    for (id, name, error) in [
        (9, "CONTROLLER", RequestTimedOut),
        (9, "OTHER", InvalidRequest),
        (-1, "CONTROLLER", InvalidRequest),
    ] {
        let stopped = Listener::default()
            .with_name(text(name))
            .with_host(text(&at[2].ip().to_string()))
            .with_port(at[2].port());
        let request = AddRaftVoterRequest::default()
            .with_cluster_id(None)
            .with_voter_id(id)
            .with_listeners(vec![stopped]);
        assert_eq!(
            connection.call(0, &request).await.unwrap().error_code,
            error.code()
        );
    }
    assert_eq!(quorum(broker).await.1, NODES);

    change(broker, "remove", 3, 0);
    change(broker, "remove", 1, 0);
    assert!(change(broker, "remove", 2, 3).contains("the only voter"));
    assert!(change(broker, "add", format!("1@{broker}"), 2).contains("as a broker"));
    cluster.node(3).spawn();
    cluster.wait_until_whole().await;
    assert_eq!(quorum(broker).await, (2, vec![2]));
    change(broker, "add", format!("3@{}", at[2]), 0);
    assert_eq!(quorum(broker).await.1, [2, 3]);

    let added = format!("add voter 3 at {}", at[2]);
    for (detail, is_ok) in [
        (&*added, true),
        ("remove voter 1", true),
        ("remove voter 9", false),
    ] {
        wait_for(detail, async || {
            let events = get_from(&cluster.places(), "__security_audit", 0).await;
            let found = events
                .iter()
                .any(|e| e.contains(detail) && e.contains(r#""OK""#) == is_ok);
            found.then_some(()).ok_or(format!("{events:?}"))
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn edited_files_change_the_voters_unless_they_are_outdated_full_only() {
    let mut cluster = started(Cluster::prepare(SETTINGS)).await;
    let (broker, first) = (cluster.node(1).address, voter_list(cluster.voters()));
    let four = controller(4, VOTERS, &format!("{first},4@SELF")).await;
    let five = controller(5, VOTERS, &format!("{first},5@SELF")).await;
    change(broker, "add", format!("4@{}", four.address), 0);
    change(broker, "remove", 4, 0);
    for (id, node, expected) in [(4, &four, &[1, 2, 3][..]), (5, &five, &[1, 2, 3, 5])] {
        for edited in [2, 3] {
            let edited = cluster.node(edited);
            edited.terminate().await;
            edited.set(VOTERS, &format!("{first},{id}@{}", node.address));
            edited.spawn();
            cluster.wait_until_whole().await;
        }
        // One of the edited nodes leads from here on.
        cluster.node(1).terminate().await;
        wait_for_voters(cluster.node(2).address, expected).await;
        cluster.node(1).restart().await;
        cluster.wait_until_whole().await;
        assert_eq!(quorum(broker).await.1, expected);
    }
    assert!(cluster.log(2).contains("ignoring the configured voters"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_broker_hands_its_quorum_to_a_new_controller() {
    let (mut first, address) = sole_controller();
    first.restart().await;
    let places = Places::of(&[first.address]);
    create(&places, TOPIC, 1).await;
    put(&places, "first").await;
    let second = controller(2, SERVERS, &address.to_string()).await;
    wait_for_log(&first, "stopped; everything is on disk").await;
    first.wait_until_up().await;
    change(first.address, "add", format!("2@{}", second.address), 0);
    change(first.address, "remove", 1, 0);
    first.terminate().await;
    let backup = tempfile::tempdir().unwrap();
    first.snapshot(&backup.path().join("data"));
    first.restart().await;
    put(&places, "second").await;
    // A copy does not use the voters that its original has learned.
    assert_eq!(read_alone(1, &backup.path().join("data")).await, ["first"]);
    assert_eq!(quorum(first.address).await, (2, vec![2]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_survivor_regains_its_brokers_while_an_added_voter_stays_lost_full_only() {
    let mut cluster = started(Cluster::prepare(SETTINGS)).await;
    let (broker, first) = (cluster.node(1).address, voter_list(cluster.voters()));
    let mut four = controller(4, VOTERS, &format!("{first},4@SELF")).await;
    change(broker, "add", format!("4@{}", four.address), 0);
    four.kill9();
    cluster.kill9_all();
    cluster.node(1).recover("survivor", &[]);
    cluster.node(2).wipe();
    cluster.node(3).wipe();
    cluster.spawn_all();
    cluster.wait_until_whole().await;
    change(broker, "remove", 4, 0);
    wait_for_voters(broker, &NODES).await;
}
