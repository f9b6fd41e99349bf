//! The partitions of one share session, and which of them it holds open.
//!
//! With enough memory it holds all. Otherwise it serves them round-robin: the session releases a partition that has
//! had its turn once the member has no locks there, and opens it again only after all others have had theirs. A
//! partition without waiting records is skipped until new ones arrive.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_coordinator::Partition;
use ottla_coordinator::share::Rules;
use ottla_proto::limits::SHARE_DRAINED_MS;

use super::partition::{Hold, SharePartition, Standing};
use super::sessions::Session;
use crate::partitions::topics::Replica;

/// A partition that this broker leads, as one fetch sees it.
pub struct Visit<'a> {
    pub partition: Partition,
    pub replica: &'a Replica,
    pub leader_epoch: i32,
    /// The end of the records that the group may read.
    pub end_offset: i64,
    pub rules: &'a Rules,
}

pub enum Turn {
    Now(Arc<SharePartition>),
    Later,
    /// The session has ended, or no longer has the partition.
    Never,
}

#[derive(Default)]
enum Place {
    #[default]
    Waiting,
    Held {
        hold: Hold,
        since_ms: i64,
    },
    /// Looked at again in the end, because the group's offsets may have been reset.
    Drained {
        end_offset: i64,
        until_ms: i64,
    },
}

#[derive(Default)]
struct Slot {
    place: Place,
    /// The first round in which it may have another turn.
    round: u32,
    /// The end offset at which it began to wait for memory.
    waiting_from: Option<i64>,
}

#[derive(Default)]
pub(super) struct Turns {
    slots: BTreeMap<Partition, Slot>,
    held: usize,
    round: u32,
    /// Since the last [`Turns::end_pass`], a partition has waited for memory, or for the next round.
    lacks_memory: bool,
    awaits_round: bool,
}

/// What a fetch that has visited all partitions should do.
#[derive(PartialEq, Eq)]
pub(super) enum Pass {
    Complete,
    Repeat,
    LacksMemory,
}

impl Turns {
    pub fn partitions(&self) -> impl ExactSizeIterator<Item = Partition> {
        self.slots.keys().copied()
    }

    pub fn contains(&self, partition: &Partition) -> bool {
        self.slots.contains_key(partition)
    }

    pub fn add(&mut self, partition: Partition) {
        self.slots.entry(partition).or_default();
    }

    pub fn remove(&mut self, partition: &Partition) {
        let place = self.slots.remove(partition).map(|slot| slot.place);
        self.held -= usize::from(matches!(place, Some(Place::Held { .. })));
    }

    pub fn waiting_from(&self, partition: &Partition) -> Option<i64> {
        self.slots.get(partition)?.waiting_from
    }

    pub fn visit(&mut self, session: &Session, visit: &Visit<'_>, now_ms: i64) -> Turn {
        let groups = &session.groups;
        let Some(slot) = self.slots.get_mut(&visit.partition) else {
            return Turn::Never;
        };
        if let Place::Held { hold, since_ms } = &slot.place {
            let shared = &hold.partition;
            let (place, round) = if !shared.serves(visit.replica, visit.leader_epoch) {
                (Place::Waiting, slot.round)
            } else if !groups.is_short(now_ms) {
                return Turn::Now(shared.clone());
            } else {
                let place = match shared.standing(&session.member_id, visit, *since_ms) {
                    Standing::InTurn => return Turn::Now(shared.clone()),
                    Standing::HasLocks => return Turn::Later,
                    Standing::Done => Place::Waiting,
                    Standing::Drained => Place::Drained {
                        end_offset: visit.end_offset,
                        until_ms: now_ms + SHARE_DRAINED_MS,
                    },
                };
                (place, self.round.wrapping_add(1))
            };
            (slot.place, slot.round, slot.waiting_from) = (place, round, None);
            self.held -= 1;
        }
        if let Place::Drained {
            end_offset,
            until_ms,
        } = slot.place
            && end_offset == visit.end_offset
            && now_ms < until_ms
        {
            return Turn::Later;
        }
        if slot.round == self.round.wrapping_add(1) {
            self.awaits_round = true;
            return Turn::Later;
        }
        let key = (session.group_id.clone(), visit.partition);
        let (wake, may_open) = (&session.wake, groups.budget.can_open(self.held == 0));
        let Some(hold) = groups.hold(key, visit.replica, visit.leader_epoch, wake, may_open) else {
            slot.waiting_from.get_or_insert(visit.end_offset);
            self.lacks_memory = true;
            return Turn::Later;
        };
        let (shared, since_ms) = (hold.partition.clone(), now_ms);
        slot.place = Place::Held { hold, since_ms };
        self.held += 1;
        Turn::Now(shared)
    }

    /// Begins the next round if no partition is left in this one.
    pub fn end_pass(&mut self) -> Pass {
        let awaits_round = std::mem::take(&mut self.awaits_round);
        if std::mem::take(&mut self.lacks_memory) {
            Pass::LacksMemory
        } else if awaits_round {
            self.round = self.round.wrapping_add(1);
            Pass::Repeat
        } else {
            Pass::Complete
        }
    }
}
