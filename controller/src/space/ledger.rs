//! Divides the brokers' free space among moves: first replicas that catch up, then started moves, then waiting ones.
use std::collections::{BTreeMap, BTreeSet};

use ottla_proto::ids::{GroupId, NodeId, PartitionId};
use ottla_proto::limits::{MOVE_HEADROOM_BYTES_MAX, MOVE_HEADROOM_PERCENT, MOVE_REVERT_PERCENT};
use ottla_proto::metadata::{Group, Image};
use ottla_proto::peer::{DataSize, DiskUsage};
use tokio::time::Instant;

use super::{Reporter, Reservation, Space};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fit {
    Yes,
    No,
    /// A report is outstanding.
    Unknown,
}

/// What a move has yet to write to one broker.
#[derive(Clone, Copy, Default)]
struct Need {
    bytes: u64,
    /// What producers will probably add during the copy.
    growth: u64,
}

impl Need {
    fn total(self) -> u64 {
        self.bytes.saturating_add(self.growth)
    }

    fn less(self, present: u64) -> Need {
        let bytes = self.bytes.saturating_sub(present);
        Need {
            bytes,
            growth: self.growth.min(bytes),
        }
    }
}

struct Account {
    capacity: u64,
    /// Free bytes, less those that reserved moves have yet to copy.
    room: u64,
    /// What new moves leave free, in addition to the growth of the reserved ones.
    headroom: u64,
    growth: u64,
}

impl Account {
    fn available(&self) -> u64 {
        self.room
            .saturating_sub(self.headroom)
            .saturating_sub(self.growth)
    }
}

/// A move in the metadata.
struct Move {
    reservations: Vec<Reservation>,
    /// The group that receives the data.
    group: GroupId,
    copy: Option<PartitionId>,
    /// The leaders of the sending and the receiving group.
    leaders: [Option<NodeId>; 2],
    size: Option<Need>,
    /// Each destination, and the bytes that it already has.
    destinations: Vec<(NodeId, u64)>,
}

/// The default knows no sizes, so everything fits.
#[derive(Default)]
pub(crate) struct Ledger {
    /// Brokers without one have no known limit.
    accounts: BTreeMap<NodeId, Account>,
    /// Brokers whose free space or reservations are not known yet.
    unknown: BTreeSet<NodeId>,
    paused: BTreeSet<NodeId>,
    /// `None`: not known yet.
    sizes: BTreeMap<GroupId, Option<Need>>,
    /// What the slowest new member of each moving group has.
    copied: BTreeMap<GroupId, u64>,
    /// The smallest move that each broker has no room for.
    refused: BTreeMap<NodeId, u64>,
    /// Receiving groups and destinations of the moves that do not fit.
    pub waiting: BTreeSet<(GroupId, NodeId)>,
    /// New members among those that already occupy space.
    pub filling: BTreeSet<(GroupId, NodeId)>,
    /// One partition copy that does.
    pub filling_copy: Option<(PartitionId, GroupId, NodeId)>,
}

impl Ledger {
    /// Also returns the reservations that hold from now on.
    pub(super) fn new(
        image: &Image,
        space: &Space,
        now: Instant,
    ) -> (Ledger, BTreeSet<Reservation>) {
        let mut ledger = Ledger::default();
        for broker in image.brokers() {
            let id = broker.id;
            ledger.unknown.extend(space.is_awaited(id).then_some(id));
            ledger.paused.extend(space.is_paused(id, now).then_some(id));
            let known = space.brokers.get(&id);
            let account = known.and_then(|known| account(known, broker.disk_full));
            ledger.accounts.extend(account.map(|account| (id, account)));
        }
        let mut moves = Vec::from_iter(
            image
                .groups()
                .filter_map(|group| ledger.add_group(space, group)),
        );
        moves.extend(
            image
                .moves()
                .filter_map(|(from, _)| partition_move(image, space, from)),
        );
        // A leader that has not reported may hold a reservation from the previous controller.
        let is_awaited = |id: &NodeId| image.live_broker(*id).is_some() && space.is_awaited(*id);
        for unsure in moves
            .iter()
            .filter(|m| m.leaders.iter().flatten().any(is_awaited))
        {
            ledger
                .unknown
                .extend(unsure.destinations.iter().map(|(id, _)| *id));
        }
        // Of the started moves, those nearest to completion keep their space.
        moves.sort_by_cached_key(|m| {
            (
                !m.has_started(space),
                m.needs().map(|(_, need)| need.bytes).max(),
            )
        });
        moves.retain(|m| ledger.admit(m, m.has_started(space)));
        (
            ledger,
            moves.into_iter().flat_map(|m| m.reservations).collect(),
        )
    }

    /// Notes the group's size, sets space aside for members that are catching up, and returns its move.
    fn add_group(&mut self, space: &Space, group: &Group) -> Option<Move> {
        let find = |usage: &DiskUsage| usage.groups.get(&group.id.0).copied();
        let size = size(space, group, find);
        self.sizes.insert(group.id, size);
        let mut destinations = Vec::new();
        for id in group
            .members
            .iter()
            .copied()
            .filter(|id| !group.in_sync.contains(id))
        {
            let present = space.usage(id).and_then(find).map_or(0, |size| size.bytes);
            match group.adding().any(|new| new == id) {
                true => destinations.push((id, present)),
                false => self.take(id, size.unwrap_or_default().less(present)),
            }
        }
        let copied = destinations.iter().map(|(_, present)| *present).min();
        self.copied.extend(copied.map(|bytes| (group.id, bytes)));
        (!destinations.is_empty()).then(|| Move {
            reservations: group
                .adding()
                .map(|id| Reservation::Replica(group.id, id))
                .collect(),
            group: group.id,
            copy: None,
            leaders: [group.leader; 2],
            size,
            destinations,
        })
    }

    pub fn copied(&self, group: &Group) -> u64 {
        self.copied.get(&group.id).copied().unwrap_or(0)
    }

    /// Reserves space on all destinations or on none.
    fn admit(&mut self, wanted: &Move, has_started: bool) -> bool {
        let mut fits = has_started || wanted.size.is_some();
        for ((id, need), (_, present)) in wanted.needs().zip(&wanted.destinations) {
            let fit = match has_started {
                true => self.may_continue(id, need),
                false => self.may_start(id, need),
            };
            fits &= fit == Fit::Yes;
            if fit != Fit::No {
                continue;
            }
            self.refuse(id, need);
            self.waiting.insert((wanted.group, id));
            if *present > 0 && self.may_continue(id, need) == Fit::No {
                match wanted.copy {
                    Some(copy) => self.filling_copy = Some((copy, wanted.group, id)),
                    None => self.filling.extend([(wanted.group, id)]),
                }
            }
        }
        if fits {
            wanted.needs().for_each(|(id, need)| self.take(id, need));
        }
        fits
    }

    fn may_start(&self, id: NodeId, need: Need) -> Fit {
        let is_short = self
            .accounts
            .get(&id)
            .is_some_and(|a| a.available() < need.total());
        if is_short || (need.bytes > 0 && self.paused.contains(&id)) {
            Fit::No
        } else if need.bytes > 0 && self.unknown.contains(&id) {
            Fit::Unknown
        } else {
            Fit::Yes
        }
    }

    fn may_continue(&self, id: NodeId, need: Need) -> Fit {
        let usable = |a: &Account| {
            a.room
                .saturating_sub(a.headroom * MOVE_REVERT_PERCENT / 100)
        };
        match self.accounts.get(&id) {
            Some(account) if usable(account) < need.bytes => Fit::No,
            _ => Fit::Yes,
        }
    }

    fn take(&mut self, id: NodeId, need: Need) {
        if let Some(account) = self.accounts.get_mut(&id) {
            account.room = account.room.saturating_sub(need.bytes);
            account.growth = account.growth.saturating_add(need.growth);
        }
    }

    fn refuse(&mut self, id: NodeId, need: Need) {
        let smallest = self.refused.entry(id).or_insert(u64::MAX);
        *smallest = need.total().min(*smallest);
    }

    /// What a new replica of the group needs on a broker.
    fn need(&self, group: &Group, to: NodeId) -> Option<Need> {
        let has_data = group.in_sync.contains(&to) || group.home().contains(&to);
        match has_data {
            true => Some(Need::default()),
            false => self.size(group),
        }
    }

    pub fn fit(&self, group: &Group, to: NodeId) -> Fit {
        self.need(group, to)
            .map_or(Fit::Unknown, |need| self.may_start(to, need))
    }

    /// For copies of all the group's partitions, which also need space on brokers that have them.
    pub fn fit_copy(&self, group: &Group, to: NodeId) -> Fit {
        self.size(group)
            .map_or(Fit::Unknown, |need| self.may_start(to, need))
    }

    fn size(&self, group: &Group) -> Option<Need> {
        let size = self.sizes.get(&group.id).copied();
        size.unwrap_or(Some(Need::default()))
    }

    /// `None`: not known yet.
    pub fn bytes(&self, group: &Group) -> Option<u64> {
        Some(self.size(group)?.bytes)
    }

    /// `None`: no limit is known.
    pub fn capacity(&self, id: NodeId) -> Option<u64> {
        Some(self.accounts.get(&id)?.capacity)
    }

    pub fn is_awaited(&self, id: NodeId) -> bool {
        self.unknown.contains(&id)
    }

    /// For a move that the current decision starts.
    pub fn reserve(&mut self, group: &Group, to: NodeId) {
        self.take(to, self.need(group, to).unwrap_or_default());
    }

    /// For a move that the current decision cannot start.
    pub fn note_refused(&mut self, group: &Group, to: NodeId) {
        self.refuse(to, self.need(group, to).unwrap_or_default());
    }

    /// The bytes that further moves may take.
    pub fn available(&self, id: NodeId) -> u64 {
        self.accounts.get(&id).map_or(u64::MAX, Account::available)
    }

    /// Why moves to the broker wait.
    pub fn shortage(&self, id: NodeId) -> String {
        match self.refused.get(&id) {
            Some(need) if *need > self.available(id) => {
                let (need, available) = (need.div_ceil(1 << 20), self.available(id) >> 20);
                format!("the next needs {need} MiB, and {available} MiB are available for moves")
            }
            _ if self.paused.contains(&id) => {
                "an earlier move was reverted because it was filling the disk".to_owned()
            }
            _ => "its disk is full or very slow, or was within the last hour".to_owned(),
        }
    }
}

impl Move {
    /// A leader of an older release copies without a reservation.
    fn has_started(&self, space: &Space) -> bool {
        self.reservations.iter().all(|r| space.reserved.contains(r))
            || self.destinations.iter().all(|(_, present)| *present > 0)
    }

    fn needs(&self) -> impl Iterator<Item = (NodeId, Need)> {
        let size = self.size.unwrap_or_default();
        self.destinations
            .iter()
            .map(move |(id, present)| (*id, size.less(*present)))
    }
}

fn account(known: &Reporter, is_full: bool) -> Option<Account> {
    let (room, capacity) = (known.usage.as_ref()?.room_bytes, known.capacity?.bytes);
    Some(Account {
        capacity,
        room: if is_full { 0 } else { room? },
        headroom: (capacity / 100 * MOVE_HEADROOM_PERCENT).min(MOVE_HEADROOM_BYTES_MAX),
        growth: 0,
    })
}

fn partition_move(image: &Image, space: &Space, from: PartitionId) -> Option<Move> {
    let (topic, index) = image.partition_by_id(from)?;
    let source = image.group(topic.partitions[index as usize].group)?;
    let copy = image.partition_move(from)?;
    let target = image.group(copy.group)?;
    let present = |id| Some(space.usage(id)?.partitions.get(&copy.id.0)?.bytes);
    Some(Move {
        reservations: vec![Reservation::Copy(copy.id)],
        group: target.id,
        copy: Some(copy.id),
        leaders: [source.leader, target.leader],
        size: size(space, source, |usage| {
            usage.partitions.get(&from.0).copied()
        }),
        destinations: target
            .members
            .iter()
            .map(|id| (*id, present(*id).unwrap_or(0)))
            .collect(),
    })
}

/// The size that the leader reports, or else an in-sync replica. It counts as zero if only older releases could tell.
fn size(
    space: &Space,
    group: &Group,
    find: impl Fn(&DiskUsage) -> Option<DataSize>,
) -> Option<Need> {
    let replicas = || group.leader.iter().chain(group.in_sync.iter());
    let reported = replicas().find_map(|id| {
        let usage = space.usage(*id)?;
        let DataSize {
            bytes, bytes_per_s, ..
        } = find(usage)?;
        let seconds = bytes.div_ceil(usage.copy_bytes_per_s.max(1));
        Some(Need {
            bytes,
            growth: bytes_per_s.saturating_mul(seconds).min(bytes),
        })
    });
    let is_unreported = || group.leader.is_some() && replicas().all(|id| space.silent.contains(id));
    reported.or_else(|| is_unreported().then(Need::default))
}
