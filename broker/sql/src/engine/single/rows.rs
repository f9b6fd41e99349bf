//! The whole rows of recent OVER events: those that wait for their turn, and those that an earlier event can change.
//!
//! They have changelog segments of their own, because they are larger than history entries and expire sooner. A row
//! stays until the horizon passes it, so that its latest version outlives the older ones in the changelog.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, HashMap, HashSet};

use crate::engine::changelog::{Changelog, PENDING, Place, SEPARATE, Store, StoredSegment};
use crate::engine::frames::NO_ROW;
use crate::engine::header::Series;
use crate::engine::packed::allocation;
use crate::engine::{Change, Event, Origin, Rule, StateError};
use crate::value::binary::{put_bytes, take_byte, take_bytes};

/// Rows expire in groups of 256 milliseconds.
const EXPIRY_MASK: i64 = 0xff;

/// The numbers are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Status {
    /// Not yet in its key's history.
    Waiting = 0,
    /// The same, for an event that must produce no output.
    Replayed = 1,
    /// In the history, without output so far.
    Open = 2,
    /// Open, and an error was reported for it.
    Failed = 3,
    Answered = 4,
    /// In the history, but it lacks columns of the current statement.
    Lost = 5,
    /// Removed from the history as a bad record.
    Dropped = 6,
    /// What the row was before a rebuild, until its event is replayed.
    WasWaiting = 7,
    WasOpen = 8,
    WasAnswered = 9,
}

impl Status {
    fn decode(byte: u8) -> Result<Status, StateError> {
        use Status::*;
        let all = [
            Waiting,
            Replayed,
            Open,
            Failed,
            Answered,
            Lost,
            Dropped,
            WasWaiting,
            WasOpen,
            WasAnswered,
        ];
        let status = all.get(usize::from(byte)).copied();
        status.ok_or_else(|| StateError::damaged("a row has an unknown status"))
    }

    pub fn is_queued(self) -> bool {
        matches!(self, Status::Waiting | Status::Replayed)
    }

    pub fn is_open(self) -> bool {
        matches!(self, Status::Open | Status::Failed)
    }

    pub fn has_entry(self) -> bool {
        self.is_open() || matches!(self, Status::Answered | Status::Lost)
    }

    /// The status with which a row passes through a rebuild.
    fn carried(self) -> Option<Status> {
        match self {
            Status::Waiting | Status::WasWaiting => Some(Status::WasWaiting),
            Status::Open | Status::Failed | Status::WasOpen => Some(Status::WasOpen),
            Status::Answered | Status::WasAnswered => Some(Status::WasAnswered),
            Status::Replayed | Status::Lost | Status::Dropped => None,
        }
    }

    fn has_values(self) -> bool {
        self.is_queued() || self.is_open()
    }
}

#[derive(Debug)]
pub(super) struct StoredRow {
    pub origin: Origin,
    pub status: Status,
    location: u32,
    /// The encoded event. It is empty in a vacant slot.
    bytes: Box<[u8]>,
}

impl StoredRow {
    pub fn event(&self) -> Event {
        Event::decode_any(&self.bytes).expect("the row was encoded or checked")
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(self.status as u8);
        put_bytes(out, &self.bytes);
    }
}

/// The event time, [`Origin::order`] and the row's id.
type Queue = BinaryHeap<Reverse<(i64, (i64, i32, i64), u32)>>;

#[derive(Debug)]
pub(super) struct Rows {
    rule: Rule,
    pub log: Changelog,
    /// Earlier rows are final.
    horizon: i64,
    slots: Vec<StoredRow>,
    vacant: Vec<u32>,
    /// Indexed by [`Status::Waiting`] and [`Status::Replayed`].
    queues: [Queue; 2],
    expiry: BTreeMap<i64, Vec<u32>>,
    /// By partition and offset, the rows that were read for a statement with other columns.
    pub stale: BTreeMap<(i32, i64), u32>,
    /// Likewise, the rows from before a rebuild.
    carried: HashMap<(i32, i64), u32>,
    /// Whether there have been any.
    pub has_carried: bool,
    scratch: Vec<u8>,
    heap: usize,
}

impl Rows {
    pub fn new(rule: &Rule) -> Rows {
        Rows {
            rule: rule.clone(),
            log: Changelog::new(Series::Rows),
            horizon: i64::MIN,
            slots: Vec::new(),
            vacant: Vec::new(),
            queues: Default::default(),
            expiry: BTreeMap::new(),
            stale: BTreeMap::new(),
            carried: HashMap::new(),
            has_carried: false,
            scratch: Vec::new(),
            heap: 0,
        }
    }

    /// The next `take_changes` deletes the records.
    pub fn clear(&mut self) {
        self.log.clear();
        let log = std::mem::take(&mut self.log);
        *self = Rows::new(&self.rule);
        self.log = log;
    }

    /// Like `clear`, but it remembers which rows were waiting, open and answered.
    pub fn carry(&mut self) {
        let (rows, horizon) = (std::mem::take(&mut self.slots), self.horizon);
        self.clear();
        for row in rows.into_iter().filter(|row| row.location != SEPARATE) {
            let mut event = row.event();
            event.values.clear();
            if let Some(status) = row.status.carried().filter(|_| event.time >= horizon) {
                self.add(&event, status);
            }
        }
    }

    /// Removes what `carry` has kept of a record.
    pub fn take_carried(&mut self, origin: Origin) -> Option<Status> {
        let id = self.carried.remove(&(origin.partition, origin.offset))?;
        if self.carried.is_empty() {
            self.carried.shrink_to_fit();
        }
        self.release(id);
        Some(self.get(id).status)
    }

    fn release(&mut self, id: u32) {
        self.set_bytes(id, Box::default());
        let location = &mut self.slots[id as usize].location;
        self.log.release(std::mem::replace(location, SEPARATE));
    }

    pub fn horizon(&self) -> i64 {
        self.horizon
    }

    pub fn get(&self, id: u32) -> &StoredRow {
        &self.slots[id as usize]
    }

    /// The row of a history entry, unless it is final.
    pub fn of(&self, time: i64, id: u32) -> Option<&StoredRow> {
        (id != NO_ROW && time >= self.horizon).then(|| self.get(id))
    }

    /// Returns [`NO_ROW`] for an event before the horizon.
    pub fn add(&mut self, event: &Event, status: Status) -> u32 {
        let id = self.insert(event, status, PENDING);
        if id != NO_ROW {
            self.log.changed(place(id));
        }
        id
    }

    fn insert(&mut self, event: &Event, status: Status, location: u32) -> u32 {
        let (time, origin) = (event.time, event.origin);
        if time < self.horizon {
            return NO_ROW;
        }
        let row = StoredRow {
            origin,
            status,
            location,
            bytes: self.encode(event),
        };
        self.heap += allocation::<u8>(row.bytes.len());
        let id = self.vacant.pop().unwrap_or(self.slots.len() as u32);
        match self.slots.get_mut(id as usize) {
            Some(slot) => *slot = row,
            None => self.slots.push(row),
        }
        let group = self.expiry.entry(time | EXPIRY_MASK).or_default();
        self.heap -= allocation::<u32>(group.capacity());
        group.push(id);
        self.heap += allocation::<u32>(group.capacity());
        if status.is_queued() {
            self.queues[status as usize].push(Reverse((time, origin.order(), id)));
        }
        if status.carried() == Some(status) {
            self.has_carried = true;
            self.carried.insert((origin.partition, origin.offset), id);
        }
        if status.has_values() && event.layout != self.rule.layout() {
            self.stale.insert((origin.partition, origin.offset), id);
        }
        id
    }

    fn encode(&mut self, event: &Event) -> Box<[u8]> {
        self.scratch.clear();
        event.encode(&mut self.scratch);
        self.scratch.as_slice().into()
    }

    fn set_bytes(&mut self, id: u32, bytes: Box<[u8]>) {
        self.heap += allocation::<u8>(bytes.len());
        let old = std::mem::replace(&mut self.slots[id as usize].bytes, bytes);
        self.heap -= allocation::<u8>(old.len());
    }

    fn touch(&mut self, id: u32) {
        let location = std::mem::replace(&mut self.slots[id as usize].location, PENDING);
        if location != PENDING {
            self.log.release(location);
            self.log.changed(place(id));
        }
    }

    pub fn set_status(&mut self, id: u32, status: Status) {
        let Some(row) = self.slots.get_mut(id as usize) else {
            return;
        };
        row.status = status;
        if !status.has_values() {
            let head = Event::without_values(&row.bytes).into();
            self.set_bytes(id, head);
        }
        self.touch(id);
    }

    pub fn set_event(&mut self, id: u32, event: &Event) {
        let bytes = self.encode(event);
        self.set_bytes(id, bytes);
        self.touch(id);
    }

    /// The time of the first row that is queued with this status.
    pub fn next_time(&self, status: Status) -> Option<i64> {
        self.queues[status as usize].peek().map(|first| first.0.0)
    }

    /// Removes that row from its queue, if it is earlier than `before`.
    pub fn pop(&mut self, status: Status, before: i64) -> Option<u32> {
        self.next_time(status).filter(|time| *time < before)?;
        self.queues[status as usize].pop().map(|first| first.0.2)
    }

    pub fn queued(&self, status: Status) -> impl ExactSizeIterator<Item = &StoredRow> {
        (self.queues[status as usize].iter()).map(|queued| self.get(queued.0.2))
    }

    /// Moves the horizon forward, but not past a queued row.
    pub fn expire(&mut self, horizon: i64) {
        let queued = [Status::Waiting, Status::Replayed].map(|status| self.next_time(status));
        let horizon = queued.into_iter().flatten().fold(horizon, i64::min);
        self.horizon = self.horizon.max(horizon);
        while let Some(group) = self.expiry.first_entry()
            && *group.key() < self.horizon
        {
            let group = group.remove();
            self.heap -= allocation::<u32>(group.capacity());
            for &id in &group {
                let &StoredRow { origin, status, .. } = self.get(id);
                if status.carried() == Some(status) {
                    self.take_carried(origin);
                }
                self.release(id);
            }
            self.vacant.extend(group);
        }
        for queue in &mut self.queues {
            if queue.len() < queue.capacity() / 16 {
                queue.shrink_to(queue.capacity() / 2);
            }
        }
    }

    /// Reads what [`StoredRow::encode`] wrote.
    pub fn decode(&self, input: &mut &[u8]) -> Result<(Status, Event), StateError> {
        let (status, event) = decode_any(input)?;
        if status.has_values() {
            self.rule.check_width(&event)?;
        }
        Ok((status, event))
    }

    /// Reads segments, oldest first. The rows of another statement are only fit for `carry`.
    pub fn load(
        &mut self,
        segments: Vec<StoredSegment>,
        horizon: i64,
        is_foreign: bool,
    ) -> Result<(), StateError> {
        self.horizon = horizon;
        let mut seen = HashSet::new();
        for segment in segments.into_iter().rev() {
            let location = self.log.adopt(segment.id, segment.parts);
            let (input, mut dead) = (&mut segment.bytes.as_slice(), 0);
            loop {
                let (status, event) = if is_foreign {
                    decode_any(input)?
                } else {
                    self.decode(input)?
                };
                let id = match seen.insert((event.origin.partition, event.origin.offset)) {
                    true => self.insert(&event, status, location),
                    false => NO_ROW,
                };
                dead += usize::from(id == NO_ROW);
                self.log.hold(location, place(id));
                if input.is_empty() {
                    break;
                }
            }
            self.log.seal(location);
            (0..dead).for_each(|_| self.log.release(location));
        }
        Ok(())
    }

    /// The loaded rows that have a history entry, last in order first.
    pub fn in_histories(&self) -> Vec<u32> {
        let ids = (0..self.slots.len() as u32).filter(|id| self.get(*id).status.has_entry());
        let mut ids = Vec::from_iter(ids);
        ids.sort_unstable_by_key(|id| Reverse(self.get(*id).origin.order()));
        ids
    }

    pub fn take_changes(&mut self) -> Vec<Change> {
        self.log.take(&mut self.slots)
    }

    pub fn bytes(&self) -> usize {
        let queued = self.queues.iter().map(Queue::capacity).sum();
        self.heap
            + allocation::<StoredRow>(self.slots.capacity())
            + allocation::<u32>(self.vacant.capacity())
            + allocation::<<Queue as IntoIterator>::Item>(queued)
            + self.expiry.len() * 2 * size_of::<(i64, Vec<u32>)>()
            + allocation::<((i32, i64), u32)>(self.carried.capacity())
            + self.log.bytes()
    }
}

fn decode_any(input: &mut &[u8]) -> Result<(Status, Event), StateError> {
    Ok((
        Status::decode(take_byte(input)?)?,
        Event::decode_any(take_bytes(input)?)?,
    ))
}

fn place(id: u32) -> Place {
    Place {
        slot: id,
        time: 0,
        rank: 0,
    }
}

impl Store for Vec<StoredRow> {
    fn places(&mut self) -> Vec<Place> {
        (0..self.len() as u32).map(place).collect()
    }

    fn write(&mut self, place: Place, from: u32, log: &mut Changelog) {
        if let Some(row) = self.get_mut(place.slot as usize)
            && row.location == from
        {
            log.release(from);
            row.location = log.append(place, |out| row.encode(out));
        }
    }
}
