//! Clears pins, and gives pinned partitions groups of their own. Reassignments and explicit assignments set pins.

use std::collections::{BTreeMap, BTreeSet};

use ottla_proto::ids::{GroupId, NodeId};
use ottla_proto::limits::{SPLIT_GROUPS_LIMIT, SPLIT_GROUPS_PER_BROKER, SPLIT_PARTITIONS};
use ottla_proto::metadata::records::PinState;
use ottla_proto::metadata::{
    Group, Image, MetadataRecord, OTTLA_VERSION, PINS_LEVEL, Split, pin_records,
};
use thiserror::Error;

use crate::balance::{can_move, is_cordoned};
use crate::reassignments::{self, AlterReassignments, ReassignError};
use crate::{Controller, ControllerError, Decision, MetadataLog, refusals};

/// One per partition, in the order of the request.
pub type Reply = Vec<(String, i32, Result<(), PinError>)>;

#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum PinError {
    #[error(transparent)]
    Reassign(#[from] ReassignError),
    /// UNSUPPORTED_VERSION
    #[error(
        "Pinning a partition where it is needs {OTTLA_VERSION} {PINS_LEVEL}. Upgrade all nodes, then run \
         `ottla feature upgrade`"
    )]
    InPlace,
    /// UNSUPPORTED_VERSION
    #[error(
        "Below {OTTLA_VERSION} {PINS_LEVEL} a pin covers a whole Raft group, which also holds {0}. Unpin all of them \
         together, or upgrade all nodes and run `ottla feature upgrade`"
    )]
    Shared(String),
}

impl<L: MetadataLog> Controller<L> {
    /// As [`Controller::alter_reassignments`], and also pins the partitions that only gain or lose replicas.
    pub async fn pin(&self, request: &AlterReassignments) -> Result<Reply, ControllerError> {
        let reply = self.run(|image, _| pin(image, request)).await?;
        for (topic, _, result) in &reply {
            if let Err(PinError::Reassign(error)) = result {
                refusals::report(topic, &Err::<(), _>(error.clone()));
            }
        }
        Ok(reply)
    }

    /// Lets the balancer move these partitions again. Reassignments in progress go on.
    pub async fn unpin(
        &self,
        topics: &BTreeMap<String, BTreeSet<i32>>,
    ) -> Result<Reply, ControllerError> {
        self.run(|image, _| unpin(image, topics)).await
    }

    /// Splits a group that holds both pinned and other partitions, so that the others can be balanced. To be called every
    /// second or so.
    pub async fn separate_pinned(&self) -> Result<(), ControllerError> {
        self.run(|image, server| {
            let split = server.replication.rebalance.then(|| separate(image));
            let records = split.flatten().into_iter().collect();
            Decision { records, reply: () }
        })
        .await
    }
}

fn pin(image: &Image, request: &AlterReassignments) -> Decision<Reply> {
    let Decision { records, reply } = reassignments::decide_pinning(image, request, true);
    let marked = records.iter().filter_map(|record| match record {
        MetadataRecord::Group(group) if group.by_hand => Some(GroupId(group.group_id)),
        _ => None,
    });
    let marked: BTreeSet<_> = marked.collect();
    let stays_unpinned = |name: &str, index: i32| {
        let group = image.group(image.partition(name, index)?.group)?;
        let stays = request.topics[name][&index].as_deref()? == &*group.members;
        Some(stays && !image.stores_pins() && !group.by_hand && !marked.contains(&group.id))
    };
    let reply = reply.into_iter().map(|(name, index, result)| {
        let result = match result {
            Ok(()) if stays_unpinned(&name, index) == Some(true) => Err(PinError::InPlace),
            result => result.map_err(PinError::from),
        };
        (name, index, result)
    });
    let reply = reply.collect();
    Decision { records, reply }
}

fn unpin(image: &Image, topics: &BTreeMap<String, BTreeSet<i32>>) -> Decision<Reply> {
    let is_named = |name: &str, index| topics.get(name).is_some_and(|all| all.contains(&index));
    let (mut ids, mut groups) = (Vec::new(), BTreeMap::new());
    let mut one = |name: &str, index| -> Result<(), PinError> {
        let partition = reassignments::find(image, name, index)?;
        if image.stores_pins() {
            let copy = image.partition_move(partition.id);
            ids.extend([partition].into_iter().chain(copy).map(|each| each.id));
        } else if image.is_pinned(partition) {
            let unnamed = || reassignments::unnamed(image, partition.group, is_named);
            if let Some(others) = groups.entry(partition.group).or_insert_with(unnamed) {
                return Err(PinError::Shared(others.clone()));
            }
        }
        Ok(())
    };
    let mut reply = Vec::new();
    for (name, indexes) in topics {
        for index in indexes {
            reply.push((name.clone(), *index, one(name, *index)));
        }
    }
    ids.retain(|id| image.has_pin(*id));
    let mut records = pin_records(PinState::Unpinned, ids);
    groups.retain(|_, unnamed| unnamed.is_none());
    for group in groups.keys().filter_map(|id| image.group(*id)) {
        let record = reassignments::record(group, &group.members, group.home(), false);
        records.push(record);
    }
    Decision { records, reply }
}

/// One split at a time, because a broker pauses the partitions meanwhile. A split cannot be undone, so it waits until a
/// broker outside the group takes replicas, and no copy is going to change what the group holds.
fn separate(image: &Image) -> Option<MetadataRecord> {
    let is_mixed = |group: &&Group| (1..group.partitions).contains(&image.pin_count(group.id));
    image.groups().find(is_mixed)?;
    let ready = image.brokers().filter(|b| b.is_active() && !b.disk_full);
    let ready: BTreeSet<_> = ready.map(|broker| broker.id).collect();
    let mut copying = BTreeSet::new();
    for (id, to) in image.moves() {
        let (topic, index) = image.partition_by_id(id)?;
        copying.extend([topic.partitions[index as usize].group, to.group]);
    }
    let group = image.groups().filter(is_mixed).find(|group| {
        let follows = |id: &NodeId| group.in_sync.contains(id) && ready.contains(id);
        let takes = |id: &NodeId| !group.members.contains(id) && !is_cordoned(image, *id);
        !group.is_moving()
            && !copying.contains(&group.id)
            && can_move(image, group)
            && group.members.iter().all(follows)
            && ready.iter().any(takes)
            && is_below_limit(image, group)
    })?;
    // The record lists the second child's partitions, so that child gets the kind of which there are fewer.
    let lists_pinned = image.pin_count(group.id) * 2 <= group.partitions;
    let partitions = image.topics().flat_map(|topic| &topic.partitions);
    let listed = partitions.filter(|p| p.group == group.id && image.has_pin(p.id) == lists_pinned);
    let listed = listed.map(|partition| partition.id).take(SPLIT_PARTITIONS);
    Some(Split::new(image.next_group_id(), listed).record(group.id))
}

fn is_below_limit(image: &Image, group: &Group) -> bool {
    let count = |id: &NodeId| {
        let standard = image.groups().filter(|other| !other.by_hand);
        standard.filter(|other| other.members.contains(id)).count()
    };
    let mut members = group.members.iter();
    let crowded = members.find(|id| count(id) >= SPLIT_GROUPS_PER_BROKER);
    if let Some(id) = crowded {
        SPLIT_GROUPS_LIMIT.reached(format_args!(
            "the pinned partitions of Raft group {} are not split off, because broker {id} is in \
             {SPLIT_GROUPS_PER_BROKER} groups",
            group.id
        ));
    }
    crowded.is_none()
}

#[cfg(test)]
mod tests;
