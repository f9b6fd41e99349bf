//! What brokers hold, and why they cannot be emptied.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::list_partition_reassignments_response::OngoingPartitionReassignment;
use kafka_protocol::messages::metadata_response::MetadataResponsePartition;
use kafka_protocol::messages::{BrokerId, MetadataResponse, TopicName};
use kafka_protocol::protocol::StrBytes;
use ottla_proto::ids::NodeId;

use crate::cli::admin::output::safe;

/// What a broker has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Share {
    pub partitions: usize,
    pub led: usize,
}

pub fn shares(metadata: &MetadataResponse) -> BTreeMap<NodeId, Share> {
    let mut shares: BTreeMap<NodeId, Share> = BTreeMap::new();
    let partitions = metadata.topics.iter().flat_map(|topic| &topic.partitions);
    for partition in partitions {
        for replica in &partition.replica_nodes {
            shares.entry(replica.0).or_default().partitions += 1;
        }
        shares.entry(partition.leader_id.0).or_default().led += 1;
    }
    shares
}

/// The cluster at one moment.
#[derive(Default)]
pub struct Cluster {
    pub metadata: MetadataResponse,
    pub moves: BTreeMap<(TopicName, i32), OngoingPartitionReassignment>,
    /// Why moves are blocked, one reason per line.
    pub blocked: StrBytes,
}

/// A partition with a replica on one of the brokers that are drained.
struct Held<'a> {
    topic: &'a str,
    state: &'a MetadataResponsePartition,
    moving: Option<&'a OngoingPartitionReassignment>,
}

impl Held<'_> {
    fn name(&self) -> String {
        format!("{}:{}", safe(self.topic), self.state.partition_index)
    }

    /// Its replicas without those that its move adds, or those that it removes.
    fn replicas_without(
        &self,
        changed: fn(&OngoingPartitionReassignment) -> &[BrokerId],
    ) -> Vec<BrokerId> {
        let mut replicas = self.state.replica_nodes.clone();
        replicas.retain(|id| !self.moving.is_some_and(|m| changed(m).contains(id)));
        replicas
    }
}

impl Cluster {
    fn held_by(&self, brokers: &[NodeId]) -> Vec<Held<'_>> {
        let mut held = Vec::new();
        for topic in &self.metadata.topics {
            for state in &topic.partitions {
                if state.replica_nodes.iter().any(|id| brokers.contains(&id.0)) {
                    let name = topic.name.clone().unwrap_or_default();
                    held.push(Held {
                        topic: topic.name.as_ref().map_or("", |name| name.as_str()),
                        state,
                        moving: self.moves.get(&(name, state.partition_index)),
                    });
                }
            }
        }
        held
    }

    pub fn is_running(&self, id: NodeId) -> bool {
        self.metadata.brokers.iter().any(|b| b.node_id.0 == id)
    }
}

/// Partitions of these brokers for whose replicas there are too few takers: how many, and the replica count and name of
/// the one with the most replicas.
pub fn stuck(
    cluster: &Cluster,
    brokers: &[NodeId],
    takers: &BTreeSet<BrokerId>,
) -> Option<(usize, usize, String)> {
    let mut stuck = Vec::new();
    for held in cluster.held_by(brokers) {
        let replicas = held.replicas_without(|m| &m.removing_replicas);
        let homeless = replicas.iter().filter(|id| brokers.contains(&id.0)).count();
        let free = takers.iter().filter(|id| !replicas.contains(id)).count();
        if homeless > free {
            stuck.push((replicas.len(), held));
        }
    }
    let (replicas, held) = stuck.iter().max_by_key(|(replicas, _)| *replicas)?;
    Some((stuck.len(), *replicas, held.name()))
}

/// Whether these brokers lead a partition that one of the takers can lead.
pub fn can_transfer(cluster: &Cluster, brokers: &[NodeId], takers: &BTreeSet<BrokerId>) -> bool {
    cluster.held_by(brokers).iter().any(|Held { state, .. }| {
        brokers.contains(&state.leader_id.0) && state.isr_nodes.iter().any(|id| takers.contains(id))
    })
}

/// Describes the partitions of these brokers that cannot change their replicas because too few of them are running.
pub fn without_majority(cluster: &Cluster, brokers: &[NodeId]) -> Option<String> {
    let (mut partitions, mut offline) = (Vec::new(), BTreeSet::new());
    for held in cluster.held_by(brokers) {
        let voters = held.replicas_without(|m| &m.adding_replicas);
        let ids = voters.iter().map(|id| id.0);
        let stopped: Vec<_> = ids.filter(|id| !cluster.is_running(*id)).collect();
        if stopped.len() * 2 >= voters.len() {
            partitions.push(held);
            offline.extend(stopped);
        }
    }
    let example = partitions.first()?.name();
    Some(format!(
        "{} cannot move without {}: a majority of their replicas must run ({example} is one of them). \
         Start the brokers, or see docs/operate/recover.md",
        self::partitions(partitions.len()),
        names(&Vec::from_iter(offline))
    ))
}

/// Describes the moves of these brokers' partitions that wait for a new replica on a broker that is not running.
pub fn with_offline_target(cluster: &Cluster, brokers: &[NodeId]) -> Option<String> {
    let (mut example, mut offline) = (None, BTreeSet::new());
    for held in cluster.held_by(brokers) {
        let targets = held.moving.iter().flat_map(|it| &it.adding_replicas);
        for target in targets.filter(|id| !cluster.is_running(id.0)) {
            offline.insert(target.0);
            example.get_or_insert_with(|| held.name());
        }
    }
    Some(format!(
        "a move waits for {}: its new replicas must run ({} is one such partition). Start them, or cancel the move \
         with `ottla partition cancel`",
        names(&Vec::from_iter(offline)),
        example?
    ))
}

pub fn partitions(count: usize) -> String {
    format!("{count} partition{}", if count == 1 { "" } else { "s" })
}

pub fn names(brokers: &[NodeId]) -> String {
    let ids: Vec<String> = brokers.iter().map(NodeId::to_string).collect();
    match ids.len() {
        1 => format!("broker {}", ids[0]),
        _ => format!("brokers {}", ids.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::metadata_response::{
        MetadataResponseBroker, MetadataResponseTopic,
    };

    use super::*;

    fn cluster(brokers: i32, partitions: &[&[i32]]) -> Cluster {
        let broker = |id| MetadataResponseBroker::default().with_node_id(BrokerId(id));
        let partitions = (0..).zip(partitions).map(|(index, replicas)| {
            MetadataResponsePartition::default()
                .with_partition_index(index)
                .with_leader_id(BrokerId(replicas[0]))
                .with_replica_nodes(replicas.iter().map(|id| BrokerId(*id)).collect())
                .with_isr_nodes(replicas.iter().map(|id| BrokerId(*id)).collect())
        });
        let topic = MetadataResponseTopic::default().with_partitions(partitions.collect());
        let metadata = MetadataResponse::default()
            .with_brokers((1..=brokers).map(broker).collect())
            .with_topics(vec![topic]);
        Cluster {
            metadata,
            ..Cluster::default()
        }
    }

    #[test]
    fn what_a_broker_has() {
        let cluster = cluster(3, &[&[1, 2, 3], &[1], &[2]]);
        let shares = shares(&cluster.metadata);
        let share = |partitions, led| Share { partitions, led };
        assert_eq!(shares[&1], share(2, 2));
        assert_eq!(shares[&2], share(2, 1));
        assert_eq!(shares[&3], share(1, 0));
    }

    #[test]
    fn replicas_need_brokers_that_take_them() {
        let stuck = |cluster: &Cluster, brokers: &[i32], takers: &[i32]| {
            stuck(
                cluster,
                brokers,
                &takers.iter().copied().map(BrokerId).collect(),
            )
            .map(|(count, replicas, _)| (count, replicas))
        };
        let two = cluster(4, &[&[1, 2, 3], &[1]]);
        assert_eq!(stuck(&two, &[1], &[2, 3]), Some((1, 3)));
        assert_eq!(stuck(&two, &[1], &[2, 3, 4]), None);
        assert_eq!(stuck(&two, &[1], &[]), Some((2, 3)), "others are drained");
        // What a cordoned broker has may stay there.
        assert_eq!(stuck(&two, &[1], &[4]), None);
        assert_eq!(stuck(&cluster(3, &[&[2], &[3]]), &[1], &[]), None);
        // Those that leave together take nothing from each other.
        assert_eq!(stuck(&two, &[1, 4], &[2, 3]), Some((1, 3)));
        assert_eq!(stuck(&two, &[1, 4], &[2, 3, 5]), None);
        // It moves from 2 to 4, and has four only meanwhile.
        let mut moving = cluster(4, &[&[1, 4, 3, 2]]);
        assert_eq!(stuck(&moving, &[1], &[2, 3, 4]), Some((1, 4)));
        let place = (TopicName::default(), 0);
        let reassignment =
            OngoingPartitionReassignment::default().with_removing_replicas(vec![BrokerId(2)]);
        moving.moves.insert(place, reassignment);
        assert_eq!(stuck(&moving, &[1], &[2, 3, 4]), None);
    }

    #[test]
    fn a_drain_waits_only_for_leaderships_that_can_move() {
        let takers = BTreeSet::from([BrokerId(3)]);
        assert!(can_transfer(&cluster(3, &[&[1, 2, 3]]), &[1, 2], &takers));
        let alone = cluster(3, &[&[1], &[1, 2], &[3, 1]]);
        assert!(!can_transfer(&alone, &[1, 2], &takers));
    }

    #[test]
    fn partitions_without_a_majority_are_named() {
        // Brokers 4 to 6 are offline.
        let cluster = cluster(3, &[&[1, 2, 4], &[1, 5, 6], &[4]]);
        assert_eq!(without_majority(&cluster, &[2]), None);
        let message = without_majority(&cluster, &[1, 4]).unwrap();
        let expected = "2 partitions cannot move without brokers 4, 5, 6:";
        assert!(message.starts_with(expected), "{message}");
    }

    #[test]
    fn a_move_to_a_broker_that_is_not_running_is_named() {
        // Partition 1 moves from broker 2 to broker 4, which is offline.
        let mut cluster = cluster(3, &[&[1, 2, 4], &[3, 1, 4, 2]]);
        assert_eq!(with_offline_target(&cluster, &[4]), None);
        let moving = OngoingPartitionReassignment::default()
            .with_adding_replicas(vec![BrokerId(4)])
            .with_removing_replicas(vec![BrokerId(2)]);
        cluster.moves.insert((TopicName::default(), 1), moving);
        for drained in [2, 4] {
            let message = with_offline_target(&cluster, &[drained]).unwrap();
            let expected = "a move waits for broker 4: its new replicas must run (:1 is";
            assert!(message.starts_with(expected), "{message}");
        }
        assert_eq!(with_offline_target(&cluster, &[5]), None);
        let back = MetadataResponseBroker::default().with_node_id(BrokerId(4));
        cluster.metadata.brokers.push(back);
        assert_eq!(with_offline_target(&cluster, &[4]), None);
    }
}
