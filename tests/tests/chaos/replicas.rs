//! Where replicas are: moved while other things happen, brought back, and in the end each one read. For that each
//! node in turn is made the preferred leader of everything, and elected.

use std::time::Duration;

use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::elect_leaders_request::TopicPartitions;
use kafka_protocol::messages::metadata_response::{
    MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, BrokerId, ElectLeadersRequest,
    ListPartitionReassignmentsRequest, MetadataRequest,
};
use ottla_tests::client::{ClientError, Connection, checked, code};
use ottla_tests::cluster::wait_for;
use ottla_tests::keyed::KeyedStopped;
use ottla_tests::load::Stopped;
use ottla_tests::workload::{Tcp, Workload};

use super::hosts::Hosts;
use super::real;

const REASSIGN: i16 = 0;
const LIST_MOVES: i16 = 0;
const ELECT: i16 = 2;
const METADATA: i16 = 12;
const TIMEOUT_MS: i32 = 10_000;
const HANGS_AFTER: Duration = Duration::from_secs(60);
const PREFERRED: i8 = 0;

/// What each replica has becomes part of the history.
pub async fn read_each(
    hosts: &mut Hosts,
    stopped: &Stopped,
    keyed: &[KeyedStopped],
    real: &[real::Stopped],
    workload: &Workload<Tcp>,
) {
    for id in hosts.ids() {
        let address = hosts.node(id).address;
        wait_for(&format!("node {id} leads"), async || {
            lead(hosts, id).await.map_err(|e| e.to_string())?;
            // It may move on in between.
            let read = async {
                stopped.read_from(id, address).await?;
                for keyed in keyed {
                    keyed.read_from(id, address).await?;
                }
                for clients in real {
                    clients.read_from(id, address).await?;
                }
                Ok::<_, ClientError>(())
            };
            read.await.map_err(|e| e.to_string())
        })
        .await;
        workload.read_back(HANGS_AFTER).await;
    }
}

/// Makes a node the preferred replica of every partition, and has it elected.
async fn lead(hosts: &Hosts, id: i32) -> Result<(), ClientError> {
    let mut connection = hosts.cluster.connect(id).await;
    let all = hosts.ids();
    reassign(&mut connection, None, |_| Some(first_of(&all, id))).await?;
    let request = ElectLeadersRequest::default()
        .with_election_type(PREFERRED)
        .with_topic_partitions(None::<Vec<TopicPartitions>>)
        .with_timeout_ms(TIMEOUT_MS);
    let answer = connection.call(ELECT, &request).await?;
    checked("ElectLeaders", answer.error_code, ())
}

/// Partitions that have the same replicas go to the same new ones; which, the plan says. `only`: of each topic the
/// partition with this index. Partitions for which the plan has no replicas stay as they are.
pub async fn reassign(
    connection: &mut Connection,
    only: Option<i32>,
    plan: impl Fn(&[i32]) -> Option<Vec<i32>>,
) -> Result<(), ClientError> {
    let topics = topics(connection).await?;
    let topics = topics.into_iter().map(|topic| {
        let moves = |partition: &&MetadataResponsePartition| {
            only.is_none_or(|index| index == partition.partition_index)
        };
        let partitions = topic
            .partitions
            .iter()
            .filter(moves)
            .filter_map(|partition| {
                let wanted = plan(&replicas(partition))?.into_iter().map(BrokerId);
                Some(
                    ReassignablePartition::default()
                        .with_partition_index(partition.partition_index)
                        .with_replicas(Some(wanted.collect())),
                )
            });
        ReassignableTopic::default()
            .with_name(topic.name.clone().unwrap_or_default())
            .with_partitions(partitions.collect())
    });
    let request = AlterPartitionReassignmentsRequest::default()
        .with_timeout_ms(TIMEOUT_MS)
        .with_topics(topics.collect());
    let answer = connection.call(REASSIGN, &request).await?;
    checked("AlterPartitionReassignments", answer.error_code, ())?;
    let mut partitions = answer.responses.iter().flat_map(|topic| &topic.partitions);
    let refused = partitions.find(|partition| partition.error_code != 0);
    refused.map_or(Ok(()), |partition| {
        checked("AlterPartitionReassignments", partition.error_code, ())
    })
}

/// Whether every partition has all its replicas and none is moving; where not, a move begins.
pub async fn restore(hosts: &Hosts) -> Result<(), ClientError> {
    let (mut connection, all) = (hosts.cluster.connect(1).await, hosts.ids());
    let is_still = !is_moving(&mut connection).await?;
    let mut is_restored = is_still;
    // A node that was cut off can have missed a complete move, so every node is asked.
    for id in &all {
        let topics = topics(&mut hosts.cluster.connect(*id).await).await?;
        let mut partitions = topics.iter().flat_map(|topic| &topic.partitions);
        is_restored &= partitions.all(|partition| replicas(partition).len() == hosts.replicas);
    }
    if is_restored {
        return Ok(());
    }
    // A reassigned group is no longer split or balanced, so the balancer's own moves must not be replaced.
    let plan = |now: &[i32]| {
        let is_due = hosts.replicas == all.len() || (is_still && now.len() != hosts.replicas);
        is_due.then(|| first_of(&all, now[0])[..hosts.replicas].to_vec())
    };
    reassign(&mut connection, None, plan).await?;
    let again = code::REASSIGNMENT_IN_PROGRESS;
    checked("it has only begun", again, ())
}

/// Whether a move that was asked for is not done yet.
async fn is_moving(connection: &mut Connection) -> Result<bool, ClientError> {
    let request = ListPartitionReassignmentsRequest::default()
        .with_timeout_ms(TIMEOUT_MS)
        .with_topics(None);
    let answer = connection.call(LIST_MOVES, &request).await?;
    checked("ListPartitionReassignments", answer.error_code, ())?;
    Ok(!answer.topics.is_empty())
}

/// All nodes, this one first.
fn first_of(all: &[i32], id: i32) -> Vec<i32> {
    let others = all.iter().copied().filter(|other| *other != id);
    [id].into_iter().chain(others).collect()
}

fn replicas(partition: &MetadataResponsePartition) -> Vec<i32> {
    partition.replica_nodes.iter().map(|id| id.0).collect()
}

async fn topics(connection: &mut Connection) -> Result<Vec<MetadataResponseTopic>, ClientError> {
    let ask = MetadataRequest::default().with_topics(None);
    Ok(connection.call(METADATA, &ask).await?.topics)
}
