//! Chooses the log that each partition continues from. That is normally the newest replica of its group. If the
//! partition moved between the snapshots, another group or an older replica can have more of it.

use std::collections::BTreeMap;

use ottla_proto::ids::{GroupId, NodeId, PartitionId};
use ottla_proto::limits::LEADER_EPOCHS_PER_GROUP;
use ottla_proto::metadata::{Partition, Topic};

use super::RestoreError;
use super::report::{Report, Row};
use super::volumes::Volumes;
use crate::recover::survivor::clock_seconds;

/// What one replica has of a partition.
struct Source {
    place: Partition,
    node: NodeId,
    offsets: (i64, i64),
    transactions: Vec<(i64, i64)>,
    /// The replica's group does not continue from it.
    is_discarded: bool,
}

/// A new group for the partitions that are taken out of a discarded replica.
pub struct Split {
    pub id: GroupId,
    pub members: Vec<NodeId>,
    pub by_hand: bool,
}

pub struct Placement {
    /// By their id in the newest metadata: the partitions whose id, group or leader epoch base changes.
    pub changed: BTreeMap<PartitionId, Partition>,
    /// By the group and node of the discarded replica.
    pub splits: BTreeMap<(GroupId, NodeId), Split>,
    next_group_id: u32,
    next_partition_id: u64,
    lowest_epoch_base: i32,
}

impl Placement {
    pub fn new(
        volumes: &Volumes,
        report: &mut Report,
        now_ms: i64,
    ) -> Result<Placement, RestoreError> {
        let mut placement = Placement {
            changed: BTreeMap::new(),
            splits: BTreeMap::new(),
            next_group_id: volumes.next_group_id(),
            next_partition_id: volumes.next_partition_id(),
            lowest_epoch_base: clock_seconds(now_ms),
        };
        for topic in volumes.image.topics() {
            let rows =
                (0..topic.partitions.len()).map(|index| placement.place(volumes, topic, index));
            report
                .topics
                .insert(topic.name.clone(), rows.collect::<Result<_, _>>()?);
        }
        Ok(placement)
    }

    fn place(
        &mut self,
        volumes: &Volumes,
        topic: &Topic,
        index: usize,
    ) -> Result<Row, RestoreError> {
        let home = topic.partitions[index];
        let others = volumes.moved.get(&(topic.id, index)).into_iter().flatten();
        let places: Vec<Partition> = others.copied().chain([home]).collect();
        // A copy has the offsets of its original. Among equals, the one that needs the least change wins.
        let sources = places.iter().filter_map(|place| source(volumes, *place));
        let best =
            sources.max_by_key(|s| (s.offsets.1, !s.is_discarded, s.place == home, s.place.id));
        let newest = volumes.replicas(home.group).first();
        let is_removed = newest.is_some_and(|(_, replica)| replica.has_removed(home.id));
        let mut place = best.as_ref().map_or(home, |best| best.place);
        match &best {
            Some(best) if best.is_discarded => place.group = self.split(volumes, best, home.group),
            // A group never serves an id again that it has removed.
            None if is_removed => {
                place.id = PartitionId(self.next_partition_id);
                self.next_partition_id += 1;
            }
            _ => {}
        }
        // Clients may have seen the leader epochs of any of its places, or of a move that no metadata knows.
        let epoch = |place: &Partition| {
            volumes
                .term(place.group)
                .saturating_add(place.epoch_base.max(0) as u64)
        };
        let step = LEADER_EPOCHS_PER_GROUP as u64;
        let highest = places
            .iter()
            .map(epoch)
            .fold(0, u64::max)
            .saturating_add(u64::from(is_removed) * step);
        if highest
            .max(self.lowest_epoch_base as u64)
            .saturating_add(volumes.term(place.group))
            > i32::MAX as u64 - 3 * step
        {
            return Err(RestoreError::NoEpochs(format!("{}-{index}", topic.name)));
        }
        if place != home || highest > epoch(&home) {
            place.epoch_base = highest as i32;
        }
        place.epoch_base = place.epoch_base.max(self.lowest_epoch_base);
        if place != home {
            self.changed.insert(home.id, place);
        }
        let note = match volumes.image.partition_move(home.id) {
            Some(copy) if (copy.id, copy.group) == (place.id, place.group) => {
                "; its reassignment is completed"
            }
            _ if place.group != home.group => {
                "; it moved between the snapshots, so check its replica assignment"
            }
            Some(_) => "; its reassignment is cancelled",
            None => "",
        };
        let was_never_written = !is_removed && home.epoch_base == 0;
        let empty = newest
            .filter(|_| was_never_written)
            .map(|(node, _)| (*node, (0, 0)));
        let source = best
            .as_ref()
            .map(|best| (best.node, best.offsets))
            .or(empty);
        let transactions = best.map(|best| best.transactions).unwrap_or_default();
        Ok(Row {
            source,
            note,
            transactions,
        })
    }

    fn split(&mut self, volumes: &Volumes, source: &Source, home: GroupId) -> GroupId {
        let former = source.place.group;
        let id = GroupId(self.next_group_id + self.splits.len() as u32);
        let split = self.splits.entry((former, source.node)).or_insert_with(|| {
            let like = volumes.image.group(former).or(volumes.image.group(home));
            let members = like.expect("a partition's group exists").members.to_vec();
            Split {
                id,
                members,
                by_hand: false,
            }
        });
        split.by_hand |= volumes.image.group(home).is_some_and(|group| group.by_hand);
        split.id
    }
}

/// The newest replica that has not removed the partition, if it has any state of it.
fn source(volumes: &Volumes, place: Partition) -> Option<Source> {
    let mut replicas = volumes.replicas(place.group).iter().enumerate();
    let (rank, (node, replica)) =
        replicas.find(|(_, (_, replica))| !replica.has_removed(place.id))?;
    Some(Source {
        place,
        node: *node,
        offsets: *replica.partitions.get(&place.id.0)?,
        transactions: replica
            .transactions
            .get(&place.id.0)
            .cloned()
            .unwrap_or_default(),
        is_discarded: rank > 0 || volumes.image.group(place.group).is_none(),
    })
}
