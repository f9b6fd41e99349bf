//! The inventories of one cluster taken together: its newest metadata, and the replicas of each group by age.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_node::base::identity::{cluster_name, list};
use ottla_proto::ids::{GroupId, METADATA_GROUP, NodeId, PartitionId};
use ottla_proto::metadata::{Image, Partition};
use uuid::Uuid;

use super::RestoreError;
use super::inventory::{Inventory, Replica};

pub struct Volumes<'a> {
    pub nodes: BTreeMap<NodeId, &'a Inventory>,
    /// The inventory with the newest metadata.
    pub newest: &'a Inventory,
    pub image: Arc<Image>,
    replicas: BTreeMap<GroupId, Vec<(NodeId, &'a Replica)>>,
    /// The highest known term of each group.
    terms: BTreeMap<GroupId, u64>,
    /// By topic id and index: the other ids that a partition has had or was being copied to.
    pub moved: BTreeMap<(Uuid, usize), Vec<Partition>>,
    /// The topics that only older metadata has.
    pub deleted: BTreeSet<Arc<str>>,
    /// The topics that some older metadata lacks.
    pub created: BTreeSet<Arc<str>>,
    /// The brokers and voters that any inventory knows.
    known_nodes: BTreeSet<NodeId>,
}

impl<'a> Volumes<'a> {
    pub fn new(inventories: &'a [Inventory]) -> Result<Volumes<'a>, RestoreError> {
        let nodes = by_node(inventories)?;
        let age = |inventory: &&Inventory| inventory.groups.get(&METADATA_GROUP.0).map(rank);
        let readable = nodes
            .values()
            .rev()
            .copied()
            .filter(|inventory| inventory.metadata.is_some());
        let newest = readable.max_by_key(age).ok_or(RestoreError::NoMetadata)?;
        let mut volumes = Volumes {
            known_nodes: nodes.keys().copied().collect(),
            nodes,
            newest,
            image: newest.metadata.as_ref().expect("it is readable").decode()?,
            replicas: BTreeMap::new(),
            terms: BTreeMap::new(),
            moved: BTreeMap::new(),
            deleted: BTreeSet::new(),
            created: BTreeSet::new(),
        };
        for inventory in inventories {
            volumes.known_nodes.extend(&inventory.voters);
            if let Some(metadata) = &inventory.metadata {
                volumes.compare(&*metadata.decode()?);
            }
            for (id, replica) in &inventory.groups {
                volumes.note_term(GroupId(*id), replica.vote_term.max(replica.position().term));
                let replicas = volumes.replicas.entry(GroupId(*id)).or_default();
                replicas.extend(replica.end.map(|_| (inventory.node, replica)));
            }
        }
        for (id, replicas) in &mut volumes.replicas {
            // Among equals, the preferred leader comes first and a former member last.
            let members = volumes
                .image
                .group(*id)
                .map_or(&[][..], |group| &group.members[..]);
            let order = |node| {
                members
                    .iter()
                    .position(|m| *m == node)
                    .unwrap_or(usize::MAX)
            };
            replicas.sort_by_key(|(node, replica)| (Reverse(rank(replica)), order(*node), *node));
        }
        Ok(volumes)
    }

    fn note_term(&mut self, group: GroupId, term: u64) {
        let known = self.terms.entry(group).or_default();
        *known = term.max(*known);
    }

    /// Notes how one node's metadata differs from the newest.
    fn compare(&mut self, other: &Image) {
        self.known_nodes
            .extend(other.brokers().map(|broker| broker.id));
        for group in other.groups() {
            self.known_nodes.extend(group.replicas());
            self.note_term(group.id, group.leader_epoch.max(0) as u64);
        }
        let created = self
            .image
            .topics()
            .filter(|topic| other.topic_by_id(topic.id).is_none());
        self.created.extend(created.map(|topic| topic.name.clone()));
        for topic in other.topics() {
            let Some(newest) = self.image.topic_by_id(topic.id) else {
                self.deleted.insert(topic.name.clone());
                continue;
            };
            for (index, (theirs, home)) in
                topic.partitions.iter().zip(&newest.partitions).enumerate()
            {
                let places = [theirs].into_iter().chain(other.partition_move(theirs.id));
                for place in places.filter(|place| place.id != home.id) {
                    let known = self.moved.entry((topic.id, index)).or_default();
                    if !known.contains(place) {
                        known.push(*place);
                    }
                }
            }
        }
    }

    /// The replicas that have a log, the best one first.
    pub fn replicas(&self, group: GroupId) -> &[(NodeId, &'a Replica)] {
        self.replicas.get(&group).map_or(&[], Vec::as_slice)
    }

    pub fn term(&self, group: GroupId) -> u64 {
        self.terms.get(&group).copied().unwrap_or(0)
    }

    /// Above every group id in use. A replica can be ahead of all metadata.
    pub fn next_group_id(&self) -> u32 {
        let stored = self.terms.keys().map(|id| id.0.saturating_add(1));
        stored.fold(self.image.next_group_id().0, u32::max)
    }

    /// Above every partition id in use.
    pub fn next_partition_id(&self) -> u64 {
        let stored = self.replicas.values().flatten().flat_map(|(_, replica)| {
            let live = replica
                .partitions
                .keys()
                .next_back()
                .map(|id| id.saturating_add(1));
            live.max(replica.removed.last().map(|(_, end)| *end))
        });
        stored.fold(self.image.next_partition_id().0, u64::max)
    }

    /// Every broker and voter must have an inventory or be declared lost.
    pub fn check_complete(&self, lost: &[NodeId]) -> Result<(), RestoreError> {
        for node in lost {
            if self.nodes.contains_key(node) {
                return Err(RestoreError::NotLost(*node));
            }
            self.check_known("--lost", *node)?;
        }
        let mut missing = self.newest.voters.clone();
        missing.extend(self.image.brokers().map(|broker| broker.id));
        missing.retain(|node| !self.nodes.contains_key(node) && !lost.contains(node));
        match missing.is_empty() {
            true => Ok(()),
            false => Err(RestoreError::Missing(list(&Vec::from_iter(missing)))),
        }
    }

    /// Fails if a replica comes from a split that no readable metadata has. The restore would delete its partitions.
    pub fn check_splits_known(&self) -> Result<(), RestoreError> {
        let exists = |id: &u64| self.image.partition_by_id(PartitionId(*id)).is_some();
        for (group, replicas) in self.replicas.range(self.image.next_group_id()..) {
            let mut replicas = replicas.iter();
            if let Some((node, _)) = replicas.find(|(_, r)| r.partitions.keys().any(exists)) {
                return Err(RestoreError::UnknownSplit(*node, *group));
            }
        }
        Ok(())
    }

    fn check_known(&self, flag: &'static str, node: NodeId) -> Result<NodeId, RestoreError> {
        let known = self.known_nodes.get(&node).copied();
        known.ok_or(RestoreError::UnknownNode(flag, node))
    }

    /// The node that starts the metadata quorum: a voter, if possible one whose own volume knows the newest voters.
    pub fn controller(&self, wanted: Option<NodeId>) -> Result<NodeId, RestoreError> {
        if let Some(node) = wanted {
            return self.check_known("--controller", node);
        }
        let voters = &self.newest.voters;
        let is_current = |node: &NodeId| self.nodes.get(node).map(|own| own.voters == *voters);
        let best = voters.iter().rev().copied().max_by_key(is_current);
        best.ok_or(RestoreError::NoMetadata)
    }
}

/// Raft's order of logs, except that an intact one beats any that may have holes.
fn rank(replica: &Replica) -> (bool, Option<(u64, u64)>) {
    (!replica.damaged, replica.end)
}

fn by_node(inventories: &[Inventory]) -> Result<BTreeMap<NodeId, &Inventory>, RestoreError> {
    let cluster = |inventory: &Inventory| cluster_name(&inventory.cluster_id, &inventory.origin);
    let mut nodes = BTreeMap::new();
    for inventory in inventories {
        let first = &inventories[0];
        if cluster(inventory) != cluster(first) {
            return Err(RestoreError::OtherCluster {
                node: inventory.node,
                found: cluster(inventory),
                other: format!("node {}", first.node),
                expected: cluster(first),
            });
        }
        if nodes.insert(inventory.node, inventory).is_some() {
            return Err(RestoreError::Duplicate(inventory.node));
        }
    }
    Ok(nodes)
}
