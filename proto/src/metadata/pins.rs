//! Pins: the partitions whose replicas a person chose, and which the balancer leaves where they are (decision 16).
//!
//! Below [`PINS_LEVEL`], a pin is [`Group::by_hand`] and covers the whole group. From that level on each partition has its
//! own, and replay derives the group's mark from them.

use std::collections::BTreeSet;

use super::features::OTTLA_VERSION;
use super::image::{Group, Image, Partition};
use super::record::MetadataRecord;
use super::records::{PinState, Pins, extension::Kind};
use super::replay::{Replayed, impossible};
use crate::ids::{GroupId, PartitionId};

/// The level of `ottla.version` from which the metadata stores a pin for each partition.
pub const PINS_LEVEL: i16 = 3;

/// If a Metadata request has this tagged field, so has each topic of the response: the indexes of its pinned partitions,
/// as big-endian 32-bit integers.
pub const LIST_PINS_TAG: i32 = 20_310;
/// AlterPartitionReassignments with this tagged field also pins partitions that only gain or lose replicas.
pub const PIN_TAG: i32 = 20_311;
/// AlterPartitionReassignments with this tagged field unpins its partitions and moves nothing. Their replica lists are
/// empty, so that a broker that does not know the field refuses the request.
pub const UNPIN_TAG: i32 = 20_312;

/// So that a record stays below the size limit with any ids.
const PINS_PER_RECORD: usize = 8192;

/// The records that give these partitions, or copies, a state.
pub fn pin_records(
    state: PinState,
    ids: impl IntoIterator<Item = PartitionId>,
) -> Vec<MetadataRecord> {
    let ids: Vec<_> = ids.into_iter().map(|id| id.0).collect();
    let record = |ids: &[u64]| {
        let (state, partition_ids) = (state.into(), ids.to_vec());
        MetadataRecord::from(Kind::Pins(Pins {
            state,
            partition_ids,
        }))
    };
    ids.chunks(PINS_PER_RECORD).map(record).collect()
}

impl Image {
    /// Whether each partition has its own pin.
    pub fn stores_pins(&self) -> bool {
        self.feature(OTTLA_VERSION) >= PINS_LEVEL
    }

    /// Whether the partition is pinned, or will be once its reassignment is complete.
    pub fn is_pinned(&self, partition: &Partition) -> bool {
        if !self.stores_pins() {
            return self.group(partition.group).is_some_and(|g| g.by_hand);
        }
        let copy = self.partition_move(partition.id);
        self.has_pin(partition.id) || copy.is_some_and(|copy| self.has_pin(copy.id))
    }

    /// Whether a pin is stored for this partition or copy.
    pub fn has_pin(&self, id: PartitionId) -> bool {
        self.pins.contains_key(&id)
    }

    /// How many of the group's partitions have a stored pin.
    pub fn pin_count(&self, group: GroupId) -> u32 {
        self.pin_counts.get(&group).copied().unwrap_or(0)
    }

    pub(super) fn all_pin_records(&self) -> impl Iterator<Item = MetadataRecord> {
        let states = [PinState::Pinned, PinState::AfterMove].into_iter();
        states.flat_map(|state| pin_records(state, self.pins_in_state(state)))
    }

    fn pins_in_state(&self, state: PinState) -> impl Iterator<Item = PartitionId> {
        let pins = self.pins.iter().filter(move |(_, own)| **own == state);
        pins.map(|(id, _)| *id)
    }

    fn group_of(&self, id: PartitionId) -> Option<&Group> {
        let (topic, index) = self.partition_by_id(id)?;
        self.group(topic.partitions[index as usize].group)
    }

    pub(super) fn replay_pins(&mut self, record: &Pins) -> Replayed {
        let state = PinState::try_from(record.state);
        let state = state.map_err(|_| impossible("pin state", record.state))?;
        for id in record.partition_ids.iter().copied().map(PartitionId) {
            let group = self.group_of(id);
            // A restore drops unfinished copies, and can give a partition another id.
            if group.is_none() && !self.copies.contains_key(&id) {
                continue;
            }
            let can_be_cancelled = group.is_some_and(|group| !group.former.is_empty());
            let was_pinned = self.pins.get(&id) == Some(&PinState::Pinned);
            match state {
                PinState::AfterMove if was_pinned || !can_be_cancelled => {
                    self.set_pin(id, PinState::Pinned)
                }
                state => self.set_pin(id, state),
            }
        }
        Ok(())
    }

    fn set_pin(&mut self, id: PartitionId, state: PinState) {
        let before = match state {
            PinState::Unpinned => self.pins.remove(&id),
            state => self.pins.insert(id, state),
        };
        if let Some(group) = self.group_of(id).map(|group| group.id) {
            let change = i32::from(self.has_pin(id)) - i32::from(before.is_some());
            self.count_pins(group, change);
        }
    }

    /// Changes the group's number of pins, and derives its mark. A group that is empty or moves also keeps the mark that
    /// its record gave it: it was made for a replica list, or an operator asked for the move.
    pub(super) fn count_pins(&mut self, id: GroupId, change: i32) {
        let count = self.pin_count(id).checked_add_signed(change);
        let count = count.expect("a group's pins are counted in and out");
        match count {
            _ if change == 0 => None,
            0 => self.pin_counts.remove(&id),
            _ => self.pin_counts.insert(id, count),
        };
        if self.stores_pins()
            && let Some(group) = self.groups.get_mut(&id)
        {
            let keeps_mark = group.partitions == 0 || !group.former.is_empty();
            group.by_hand = count > 0 || (group.by_hand && keeps_mark);
        }
    }

    /// Follows a group record that has replaced `before`. If that ends a move, so do the pins that wait for it.
    pub(super) fn update_pins(&mut self, id: GroupId, before: Option<Group>) {
        let set = |ids: &[i32]| BTreeSet::from_iter(ids.iter().copied());
        if let Some((before, now)) = before.as_ref().zip(self.group(id))
            && !before.former.is_empty()
            && now.former.is_empty()
            && self.pin_count(id) > 0
        {
            let state = match set(&now.members) == set(&before.former) {
                true => PinState::Unpinned,
                false => PinState::Pinned,
            };
            let waiting = self.pins_in_state(PinState::AfterMove);
            let waiting = waiting.filter(|p| self.group_of(*p).is_some_and(|g| g.id == id));
            for partition in waiting.collect::<Vec<_>>() {
                self.set_pin(partition, state);
            }
        }
        self.count_pins(id, 0);
    }

    /// When the level is reached: pins the partitions of each marked group, and the copies on their way there.
    pub(super) fn convert_group_pins(&mut self) {
        let partitions = self.topics().flat_map(|topic| &topic.partitions);
        let all = partitions.chain(self.moves.values());
        let marked = all.filter(|p| self.group(p.group).is_some_and(|group| group.by_hand));
        for id in marked.map(|partition| partition.id).collect::<Vec<_>>() {
            self.set_pin(id, PinState::Pinned);
        }
    }
}
