//! The plan: the metadata of the restored cluster, and the node that continues each group.

use std::collections::{BTreeMap, BTreeSet};

use ottla_node::bootstrap::restored;
use ottla_proto::ids::{GroupId, METADATA_GROUP, NodeId, PartitionId};
use ottla_proto::metadata::{self, Group, MetadataRecord, records};
use ottla_raft::takeover::restore::continues;
use serde::{Deserialize, Serialize};
use uuid::{Builder, Uuid};

use super::RestoreError;
use super::document::{DirectoryId, Document, EncodedImage};
use super::inventory::Inventory;
use super::partitions::Placement;
use super::report::Report;
use super::volumes::Volumes;

#[derive(Serialize, Deserialize)]
pub struct Plan {
    pub(super) cluster_id: String,
    /// The `ottla.origin` of the restored cluster. It also names the plan.
    pub(super) origin: String,
    pub(super) former_origin: String,
    pub(super) nodes: BTreeMap<NodeId, NodePlan>,
    pub(super) quorum: Takeover,
    pub(super) groups: BTreeMap<u32, Takeover>,
    /// By topic and partition index, including the abort markers that the restore adds.
    pub(super) end_offsets: BTreeMap<String, Vec<i64>>,
    pub(super) metadata: EncodedImage,
}

impl Document for Plan {
    const FORMAT: &'static str = "ottla-restore-plan/1";
}

#[derive(Serialize, Deserialize)]
pub struct NodePlan {
    pub directory_id: DirectoryId,
    /// `None` for a controller that starts on an empty directory.
    pub former_directory_id: Option<DirectoryId>,
    /// Where each of its replicas ended in the inventory.
    pub ends: BTreeMap<u32, Option<(u64, u64)>>,
    /// The groups whose replica it keeps as a follower, each with the node that continues it.
    pub follows: BTreeMap<u32, NodeId>,
}

#[derive(Serialize, Deserialize)]
pub struct Takeover {
    pub node: NodeId,
    /// The highest known term.
    pub term: u64,
    /// For a new group: the group whose replica on that node has its partitions.
    pub source: Option<u32>,
}

impl NodePlan {
    fn new(inventory: Option<&Inventory>, plan: Uuid) -> NodePlan {
        let former_directory_id = inventory.map(|inventory| inventory.directory_id);
        // The replica id has the top 32 bits, of which at least one changes.
        let bits = former_directory_id.map_or(0, |id| id.0.as_u128()) ^ (plan.as_u128() | 1 << 96);
        let replicas = inventory
            .into_iter()
            .flat_map(|inventory| &inventory.groups);
        NodePlan {
            directory_id: DirectoryId(Builder::from_random_bytes(bits.to_be_bytes()).into_uuid()),
            former_directory_id,
            ends: replicas.map(|(id, replica)| (*id, replica.end)).collect(),
            follows: BTreeMap::new(),
        }
    }
}

impl Plan {
    /// `lost` are the nodes without a volume, `controller` overrides which node starts the metadata quorum, and `id` is
    /// random.
    pub fn new(
        inventories: &[Inventory],
        lost: &[NodeId],
        controller: Option<NodeId>,
        id: Uuid,
        now_ms: i64,
    ) -> Result<(Plan, Report), RestoreError> {
        let stored = Volumes::new(inventories)?;
        stored.check_splits_known()?;
        let split = inventories.iter().map(|i| i.after_splits(&stored.image));
        let split: Vec<_> = split.collect();
        let volumes = Volumes::new(&split)?;
        volumes.check_complete(lost)?;
        let controller = volumes.controller(controller)?;
        let mut report = Report::new(&volumes, lost, controller);
        let placement = Placement::new(&volumes, &mut report, now_ms)?;

        let nodes = volumes.nodes.keys().copied().chain([controller]);
        let nodes = nodes.map(|node| (node, NodePlan::new(stored.nodes.get(&node).copied(), id)));
        let mut nodes: BTreeMap<_, _> = nodes.collect();
        let takeover = |node, group, source| Takeover {
            node,
            term: volumes.term(group),
            source,
        };
        let mut groups = BTreeMap::new();
        for ((source, node), split) in &placement.splits {
            groups.insert(split.id.0, takeover(*node, split.id, Some(source.0)));
        }
        let sources: BTreeSet<GroupId> = placement.splits.keys().map(|(group, _)| *group).collect();
        for group in volumes.image.groups() {
            let leader = leader(&volumes, group)?;
            groups.insert(group.id.0, takeover(leader, group.id, None));
            // A follower that catches up would delete the partitions that now belong to a new group.
            if !sources.contains(&group.id) {
                for node in followers(&volumes, group) {
                    let node = nodes.get_mut(&node).expect("it has an inventory");
                    node.follows.insert(group.id.0, leader);
                }
            }
        }
        report.note_leaders(
            &volumes,
            groups.values().map(|takeover| takeover.node).collect(),
        );

        let records = restored_metadata(&volumes, &placement, &nodes, &groups);
        let plan = Plan {
            cluster_id: volumes.newest.cluster_id.clone(),
            origin: restored::next_origin(&volumes.newest.origin, id),
            former_origin: volumes.newest.origin.clone(),
            nodes,
            quorum: takeover(controller, METADATA_GROUP, None),
            groups,
            end_offsets: report.restored_end_offsets(),
            metadata: EncodedImage::new(volumes.image.applied_offset(), &records),
        };
        plan.metadata.decode()?;
        Ok((plan, report))
    }
}

/// The node with the best replica. A group without any starts empty, on a member if one has a volume.
fn leader(volumes: &Volumes, group: &Group) -> Result<NodeId, RestoreError> {
    let holders = volumes.replicas(group.id).iter().map(|(node, _)| *node);
    let brokers = volumes.image.brokers().map(|broker| broker.id);
    let mut nodes = holders.chain(group.replicas()).chain(brokers);
    nodes
        .find(|node| volumes.nodes.contains_key(node))
        .ok_or(RestoreError::NoBroker)
}

/// The other members whose committed entries are all in the best replica.
fn followers(volumes: &Volumes, group: &Group) -> Vec<NodeId> {
    let Some(((_, best), others)) = volumes.replicas(group.id).split_first() else {
        return Vec::new();
    };
    let fitting = others.iter().filter(|(node, replica)| {
        let is_sound = !(replica.damaged || replica.diverged || best.diverged);
        is_sound && group.members.contains(node) && continues(best.position(), replica.position())
    });
    fitting.map(|(node, _)| *node).collect()
}

/// The newest metadata, with all brokers fenced and everything where the plan puts it.
fn restored_metadata(
    volumes: &Volumes,
    placement: &Placement,
    nodes: &BTreeMap<NodeId, NodePlan>,
    groups: &BTreeMap<u32, Takeover>,
) -> Vec<MetadataRecord> {
    let splits = placement.splits.values().map(|split| {
        MetadataRecord::Group(records::Group {
            group_id: split.id.0,
            members: split.members.clone(),
            by_hand: split.by_hand,
            ..records::Group::default()
        })
    });
    let mut records: Vec<_> = splits.chain(metadata::snapshot(&volumes.image)).collect();
    // A copy may be ahead of its restored original, so no move can resume.
    records.retain(|record| !matches!(record, MetadataRecord::PartitionMove(_)));
    for record in &mut records {
        match record {
            MetadataRecord::RegisterBroker(broker) => {
                broker.fenced = true;
                if let Some(node) = nodes.get(&broker.broker_id) {
                    broker.log_dirs = vec![node.directory_id.0.into()];
                    // The id of a start after the node's snapshot would mark its directory as an old copy.
                    broker.incarnation_id = Some(node.directory_id.0.into());
                }
            }
            MetadataRecord::Group(group) => {
                // A leader that is no member hands the group over, as in a reassignment.
                let leader = groups[&group.group_id].node;
                group.leaving =
                    Vec::from_iter((!group.members.contains(&leader)).then_some(leader));
                group.former.clear();
                group.founders.clear();
            }
            MetadataRecord::LeaderChange(change) => {
                change.leader = -1;
                change.in_sync.clear();
            }
            MetadataRecord::Partition(partition) => {
                if let Some(place) = placement.changed.get(&PartitionId(partition.partition_id)) {
                    partition.partition_id = place.id.0;
                    partition.group_id = place.group.0;
                    partition.epoch_base = place.epoch_base;
                }
            }
            _ => {}
        }
    }
    let changed = placement.changed.iter();
    let pinned = changed.filter(|(id, _)| volumes.image.has_pin(**id));
    let pinned = pinned.map(|(_, place)| place.id);
    records.extend(metadata::pin_records(records::PinState::Pinned, pinned));
    records
}
