//! Partitions that leave the others of their replication group.
//!
//! A copy of the partition is made in a group of the wanted members, under a partition id of its own. Its leader says
//! when it is complete; then one record puts it in the partition's place. Until then the move may end, or begin anew with
//! another copy: what is said of the former one comes to nothing, because no id is given out twice.
use std::collections::{BTreeMap, BTreeSet};

use ottla_proto::ids::{GroupId, METADATA_GROUP, NodeId, PartitionId};
use ottla_proto::limits::LEADER_EPOCHS_PER_GROUP;
use ottla_proto::metadata::{Group, Image, MetadataRecord, Partition, partition_move, records};

use crate::empty_groups::CopyTargets;
use crate::placement::Placer;
use crate::reassignments::ReassignError;
use crate::{AssignmentError, Decision};

/// Moves that one request begins or ends.
pub(crate) struct PartitionMoves<'a> {
    image: &'a Image,
    pub placer: Placer,
    /// Also of the moves that this request begins. These groups stay where the partitions were sent.
    pub targets: CopyTargets,
    /// The groups that this request moves as a whole.
    pub moved: BTreeSet<GroupId>,
    by_members: BTreeMap<&'a [NodeId], Vec<&'a Group>>,
    /// The targets that get a pinned partition.
    pinned_targets: BTreeSet<GroupId>,
    next_partition_id: u64,
    records: Vec<MetadataRecord>,
}

impl<'a> PartitionMoves<'a> {
    pub fn new(image: &'a Image) -> Self {
        let mut by_members: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for group in image.groups().filter(|group| group.id != METADATA_GROUP) {
            by_members.entry(&*group.members).or_default().push(group);
        }
        PartitionMoves {
            image,
            by_members,
            moved: BTreeSet::new(),
            pinned_targets: BTreeSet::new(),
            placer: Placer::new(image),
            targets: CopyTargets::new(image),
            next_partition_id: image.next_partition_id().0,
            records: Vec::new(),
        }
    }

    /// The manual or the standard groups that had exactly these members before the request.
    pub fn groups_on(&self, members: &[NodeId], by_hand: bool) -> Vec<&'a Group> {
        let groups = self.by_members.get(members).into_iter().flatten().copied();
        groups.filter(|group| group.by_hand == by_hand).collect()
    }

    /// A standard group of these members that stays where it is.
    fn standard_group(&self, members: &[NodeId]) -> Option<GroupId> {
        let groups = self.groups_on(members, false).into_iter();
        let staying = groups.filter(|group| {
            !group.is_moving() && !self.moved.contains(&group.id) && !self.image.is_lost(group)
        });
        Some(staying.min_by_key(|group| group.partitions)?.id)
    }

    /// Copies a partition to a group of these members, unless it is on its way there. Returns the id of the copy.
    pub fn begin(
        &mut self,
        name: &str,
        index: i32,
        replicas: &[NodeId],
        is_pinned: bool,
    ) -> Result<PartitionId, ReassignError> {
        let (image, partition) = (self.image, self.partition(name, index));
        let members = |group: GroupId| &*image.group(group).expect("it has partitions").members;
        let on_its_way = image.partition_move(partition.id);
        if let Some(to) = on_its_way.filter(|to| members(to.group) == replicas) {
            return Ok(to.id);
        }
        if !has_epochs_left(image, &partition) {
            return Err(AssignmentError::NoEpochsLeft(index).into());
        }
        let group = match self.standard_group(replicas) {
            Some(group) if !is_pinned => group,
            _ => self.placer.place_on(replicas, true)?,
        };
        self.targets.insert(group);
        self.pinned_targets.extend(is_pinned.then_some(group));
        let id = PartitionId(self.next_partition_id);
        self.next_partition_id += 1;
        self.records.push(record(
            image,
            &partition,
            to_copy(image, &partition, id, group),
        ));
        Ok(id)
    }

    /// Whether there was a move to end.
    pub fn end(&mut self, name: &str, index: i32) -> bool {
        let partition = self.partition(name, index);
        let moves = self.image.partition_move(partition.id).is_some();
        if moves {
            self.records.push(record(self.image, &partition, None));
        }
        moves
    }

    fn partition(&self, name: &str, index: i32) -> Partition {
        let partition = self.image.partition(name, index);
        *partition.expect("callers have found it")
    }

    /// New groups first: the others name them. One that gets no pinned partition is a standard group.
    pub fn into_records(self) -> Vec<MetadataRecord> {
        let mut records = self.placer.into_new_groups();
        for record in &mut records {
            if let MetadataRecord::Group(group) = record {
                group.by_hand = self.pinned_targets.contains(&GroupId(group.group_id));
            }
        }
        records.extend(self.records);
        records
    }
}

/// One step for a move, and one for the elections of each of the two groups.
pub(crate) fn has_epochs_left(image: &Image, partition: &Partition) -> bool {
    let term = image.group(partition.group).map_or(0, |g| g.leader_epoch);
    partition.epoch_base.saturating_add(term) <= i32::MAX - 3 * LEADER_EPOCHS_PER_GROUP
}

/// Starts a copy with this id in an existing group. `None`: the partition cannot move any more.
pub(crate) fn copy(
    image: &Image,
    partition: &Partition,
    id: PartitionId,
    group: GroupId,
) -> Option<MetadataRecord> {
    has_epochs_left(image, partition)
        .then(|| record(image, partition, to_copy(image, partition, id, group)))
}

/// What the partition will be in the group. Its leader epochs go on above all that the former group has had.
pub(crate) fn to_copy(
    image: &Image,
    partition: &Partition,
    id: PartitionId,
    group: GroupId,
) -> Option<Partition> {
    let term = image.group(partition.group)?.leader_epoch.max(0);
    let epoch_base = partition.epoch_base + term + LEADER_EPOCHS_PER_GROUP;
    Some(Partition {
        id,
        group,
        epoch_base,
    })
}

fn record(image: &Image, partition: &Partition, to: Option<Partition>) -> MetadataRecord {
    let (topic, index) = image
        .partition_by_id(partition.id)
        .expect("an image has what its topics have");
    partition_move(topic.id, index, to.as_ref())
}

/// The leader of a copy says that it is complete, and that the partition takes nothing more: it takes its place. If it
/// failed, another one is begun.
pub fn decide(image: &Image, copy: PartitionId, failed: bool) -> Decision<()> {
    let records = || {
        let (topic, index) = image.partition_by_id(image.copied_from(copy)?)?;
        let partition = topic.partitions[index as usize];
        let to = image.partition_move(partition.id)?;
        if failed {
            let again = to_copy(image, &partition, image.next_partition_id(), to.group);
            return Some(record(image, &partition, again));
        }
        Some(MetadataRecord::PartitionChange(records::PartitionChange {
            topic_id: Some(topic.id.into()),
            index,
            group_id: to.group.0,
            partition_id: copy.0,
        }))
    };
    Decision {
        records: records().into_iter().collect(),
        reply: (),
    }
}

#[cfg(test)]
mod tests;
