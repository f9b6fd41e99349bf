//! Raft groups that have been split in two (decision 56).

use std::sync::Arc;

use super::image::{Group, Image};
use super::record::MetadataRecord;
use super::records::{self, extension::Kind};
use super::replay::{Replayed, impossible};
use crate::ids::{GroupId, METADATA_GROUP, PartitionId};

/// The two groups that continue a group's log, each for some of its partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Split {
    first: GroupId,
    /// The partitions of the second child, sorted. All others belong to the first.
    partitions: Arc<[u64]>,
}

impl Split {
    /// The children have the id `first` and the next one. `partitions` go to the second.
    pub fn new(first: GroupId, partitions: impl IntoIterator<Item = PartitionId>) -> Split {
        let mut ids: Vec<_> = partitions.into_iter().map(|id| id.0).collect();
        ids.sort_unstable();
        let partitions = ids.into();
        Split { first, partitions }
    }

    pub fn children(&self) -> [GroupId; 2] {
        [self.first, GroupId(self.first.0 + 1)]
    }

    pub fn child_of(&self, partition: PartitionId) -> GroupId {
        self.children()[usize::from(self.partitions.binary_search(&partition.0).is_ok())]
    }

    pub fn record(&self, parent: GroupId) -> MetadataRecord {
        let split = records::Split {
            group_id: parent.0,
            first_child_id: self.first.0,
            partition_ids: self.partitions.to_vec(),
        };
        Kind::Split(split).into()
    }
}

impl Image {
    /// The splits that an existing group descends from, by the id of the group that was split. Parents come before their
    /// children.
    pub fn splits(&self) -> impl Iterator<Item = (GroupId, &Split)> {
        self.splits.iter().map(|(id, split)| (*id, split))
    }

    /// The group, and all that have come from it by splits.
    pub fn lineage(&self, id: GroupId) -> Vec<GroupId> {
        let children = self.splits.get(&id).into_iter().flat_map(Split::children);
        let descendants = children.flat_map(|child| self.lineage(child));
        [id].into_iter().chain(descendants).collect()
    }

    /// In a snapshot, the parent no longer exists and the record changes no group.
    pub(super) fn replay_split(&mut self, record: records::Split) -> Replayed {
        let (id, first) = (GroupId(record.group_id), record.first_child_id);
        let is_new = !self.groups.contains_key(&id) || first >= self.next_group_id;
        let after = first.checked_add(2);
        let after = after.filter(|_| is_new && id != METADATA_GROUP && id.0 < first);
        let after = after.ok_or_else(|| impossible("child group id", first))?;
        let partitions = record.partition_ids.into_iter().map(PartitionId);
        let split = Split::new(GroupId(first), partitions);
        if let Some(parent) = self.groups.remove(&id) {
            self.replace_with_children(&parent, &split);
        }
        self.next_group_id = self.next_group_id.max(after);
        self.splits.insert(id, split);
        Ok(())
    }

    fn replace_with_children(&mut self, parent: &Group, split: &Split) {
        let replaced = self.replaced.remove(&parent.id);
        self.pin_counts.remove(&parent.id);
        for id in split.children() {
            let child = Group {
                id,
                partitions: 0,
                ..parent.clone()
            };
            self.groups.insert(id, child);
            if let Some(replicas) = &replaced {
                self.replaced.insert(id, replicas.clone());
            }
        }
        let affected = self
            .topics()
            .filter(|topic| topic.partitions.iter().any(|p| p.group == parent.id));
        for mut topic in affected.cloned().collect::<Vec<_>>() {
            for partition in &mut Arc::make_mut(&mut topic).partitions {
                if partition.group == parent.id {
                    partition.group = split.child_of(partition.id);
                    self.count_partition(partition, 1);
                }
            }
            self.topics.insert(topic.name.clone(), topic);
        }
        let incoming = self.moves().filter(|(_, to)| to.group == parent.id);
        for (from, mut to) in incoming.map(|(id, to)| (id, *to)).collect::<Vec<_>>() {
            to.group = split.child_of(to.id);
            self.moves.insert(from, to);
        }
    }

    /// Forgets the splits that no group descends from once `removed` is gone.
    pub(super) fn prune_splits(&mut self, mut removed: GroupId) {
        let exists =
            |image: &Image, id| image.groups.contains_key(&id) || image.splits.contains_key(&id);
        loop {
            let is_obsolete = |(_, split): &(GroupId, &Split)| {
                let children = split.children();
                children.contains(&removed) && !children.iter().any(|id| exists(self, *id))
            };
            let Some((parent, _)) = self.splits().find(is_obsolete) else {
                return;
            };
            self.splits.remove(&parent);
            removed = parent;
        }
    }
}
