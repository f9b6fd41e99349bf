//! Decides when the row of an event is evaluated, and evaluates it again after an earlier event has arrived.

use super::{Histories, Stores};
use crate::engine::frames::NO_ROW;
use crate::engine::output::{Emitter, Subject};
use crate::engine::single::rows::{Rows, Status};
use crate::engine::{Event, Failure};
use crate::value::DataError;

/// A key is busy once an event arrives behind more of its rows than this. Its new rows are then evaluated together
/// with the changed ones, in one pass, instead of moving the running accumulators back and forth.
const BUSY_ROWS: usize = 16;

/// The times of a key's events that have arrived out of order since the last pass.
#[derive(Clone, Copy, Debug)]
pub(super) struct Changed {
    first: i64,
    last: i64,
    is_busy: bool,
}

impl Histories {
    /// Whether a final row would have read the event, or the event's row would read an expired entry.
    pub fn lacks_state_for(&mut self, event: &Event, rows: &Rows) -> bool {
        let (time, retention) = (event.time, self.retention);
        let empty = Default::default();
        let entries = match self.keys.find(&event.key) {
            Some(slot) => &self.keys.get(slot).1.entries,
            None => &empty,
        };
        let position = entries
            .partition_point(|entry| entry.time < time || (entry.time == time && !self.in_order));
        if let Some(next) = entries.get(position)
            && (retention.rows > 0 || next.time - time <= retention.range)
        {
            let row = rows.of(next.time, next.row);
            if self.in_order || row.is_none_or(|row| row.status == Status::Lost) {
                return true;
            }
        }
        let has_all_of = |millis: i64| {
            let start = time.saturating_sub(millis);
            start > self.expired || entries.front().is_some_and(|first| first.time < start)
        };
        let has_range = (retention.range == 0 && retention.rows > 0) || has_all_of(retention.range);
        let has_rows = position as u64 >= retention.rows
            || retention.ttl == i64::MAX
            || time >= rows.horizon()
            || has_all_of(retention.ttl);
        !(has_range && has_rows)
    }

    /// Keeps an event whose row has this id, and answers it. With `may_defer`, a busy key leaves that to `reevaluate`.
    pub fn process(
        &mut self,
        event: Event,
        id: u32,
        may_defer: bool,
        stores: &mut Stores,
        emitter: &mut Emitter,
    ) -> Result<(), DataError> {
        let (slot, position) = self.insert_event(&event, id, stores);
        let later = self.keys.get(slot).1.entries.len() - position - 1;
        let is_busy = later > BUSY_ROWS || self.changed.get(&slot).is_some_and(|key| key.is_busy);
        if later > 0 || is_busy {
            self.mark_changed(slot, event.time, is_busy);
        }
        let is_deferred = is_busy && may_defer && id != NO_ROW && !self.spoils(slot, position);
        let result = match is_deferred {
            true => Ok(()),
            false => self.evaluate_new(slot, position, event, stores, emitter),
        };
        // The oldest entry of an active key expires here, while the key is in the CPU's cache.
        self.trim(slot, stores);
        result
    }

    /// Keeps an event whose row was evaluated before a rebuild.
    pub fn restore(&mut self, event: &Event, id: u32, stores: &mut Stores) {
        let (slot, _) = self.insert_event(event, id, stores);
        self.trim(slot, stores);
    }

    /// A silent pass would mark rows as answered that are known to be open.
    pub fn forget_changes(&mut self) {
        self.changed.clear();
    }

    pub(super) fn mark_changed(&mut self, slot: u32, time: i64, is_busy: bool) {
        let key = self.changed.entry(slot).or_insert(Changed {
            first: time,
            last: time,
            is_busy,
        });
        (key.first, key.last) = (key.first.min(time), key.last.max(time));
        key.is_busy |= is_busy;
    }

    /// Processes the rows that are queued with this status and earlier than `before`, in time order.
    pub fn release(
        &mut self,
        status: Status,
        before: i64,
        stores: &mut Stores,
        emitter: &mut Emitter,
        failures: &mut Vec<Failure>,
    ) {
        let mut peers = Vec::new();
        while let Some(id) = stores.rows.pop(status, before) {
            let event = stores.rows.get(id).event();
            let (time, origin) = (event.time, event.origin);
            stores.rows.set_status(id, Status::Open);
            if event.layout != emitter.rule.layout() {
                stores.rows.set_status(id, Status::Lost);
                let (slot, _) = self.insert_event(&event, id, stores);
                self.mark_changed(slot, time, false);
                self.trim(slot, stores);
            } else if self.in_order {
                let (slot, position) = self.insert_event(&event, id, stores);
                peers.push((slot, position, id, event));
            } else if let Err(error) =
                self.process(event, id, status == Status::Waiting, stores, emitter)
            {
                failures.push(Failure { origin, error });
            }
            // In order, a RANGE frame has all rows with the same time.
            if stores.rows.next_time(status) == Some(time) {
                continue;
            }
            for (slot, position, id, event) in peers.drain(..) {
                // Expired and bad entries may have left since.
                let entries = &self.keys.get(slot).1.entries;
                let position = (entries.range(..entries.len().min(position + 1)))
                    .rposition(|entry| entry.time == time && entry.row == id)
                    .expect("the entry is after the horizon");
                let origin = event.origin;
                if position + 1 < entries.len() {
                    self.mark_changed(slot, time, false);
                }
                if let Err(error) = self.evaluate_new(slot, position, event, stores, emitter) {
                    failures.push(Failure { origin, error });
                }
                self.trim(slot, stores);
            }
        }
    }

    /// Evaluates the open rows that can read an event that has arrived out of order.
    pub fn reevaluate(
        &mut self,
        rows: &mut Rows,
        emitter: &mut Emitter,
        failures: &mut Vec<Failure>,
    ) {
        for (slot, changed) in std::mem::take(&mut self.changed) {
            let history = self.keys.get(slot).1;
            let after = |time: i64| history.first_at(time.saturating_add(1));
            let by_range = after(changed.last.saturating_add(self.retention.range));
            let by_rows = after(changed.last).saturating_add(self.retention.rows as usize);
            let end = by_range.max(by_rows).min(history.entries.len());
            for position in history.first_at(changed.first)..end {
                let entry = &self.keys.get(slot).1.entries[position];
                let id = entry.row;
                let Some(row) = rows.of(entry.time, id).filter(|row| row.status.is_open()) else {
                    continue;
                };
                self.calls.work.operations += 1;
                let (origin, status) = (row.origin, row.status);
                let result = self.evaluate(slot, position, row.event(), emitter);
                match result.and_then(|emitted| emitted) {
                    Ok(true) => rows.set_status(id, Status::Answered),
                    Err(error) if status == Status::Open => {
                        rows.set_status(id, Status::Failed);
                        failures.push(Failure { origin, error });
                    }
                    Ok(false) | Err(_) => {}
                }
            }
        }
    }

    fn spoils(&mut self, slot: u32, position: usize) -> bool {
        let entry = &self.keys.get(slot).1.entries[position];
        self.calls
            .groups
            .iter()
            .any(|group| group.is_spoiled_by(entry))
    }

    /// Evaluates a row for the first time, and removes its entry if the record is bad.
    fn evaluate_new(
        &mut self,
        slot: u32,
        position: usize,
        event: Event,
        stores: &mut Stores,
        emitter: &mut Emitter,
    ) -> Result<(), DataError> {
        let id = self.keys.get(slot).1.entries[position].row;
        let skips = emitter.rule.settings().skips_bad_records;
        let (status, result) = match self.evaluate(slot, position, event, emitter) {
            Ok(Ok(false)) if !self.in_order => return Ok(()),
            Ok(Ok(_)) => (Status::Answered, Ok(())),
            // An earlier event can be why a row fails, as in `x / LAG(x)`. Only a kept event displaces it.
            Ok(Err(error)) if skips && !self.spoils(slot, position) => (Status::Failed, Err(error)),
            Ok(Err(error)) | Err(error) => {
                self.remove_new(slot, position, stores.log);
                (Status::Dropped, Err(error))
            }
        };
        stores.rows.set_status(id, status);
        result
    }

    /// Returns whether the row was emitted. The outer error is from the OVER calls, and the inner from a later step.
    fn evaluate(
        &mut self,
        slot: u32,
        position: usize,
        event: Event,
        emitter: &mut Emitter,
    ) -> Result<Result<bool, DataError>, DataError> {
        let mut row = event.values;
        row.truncate(row.len() - self.over.stored.len());
        self.heap -= self.keys.get(slot).1.heap_size();
        let answered = self.calls.answer(
            self.keys.get(slot).1,
            position,
            self.retention.ttl,
            self.in_order,
            &mut row,
        );
        self.heap += self.keys.get(slot).1.heap_size();
        let subject = Subject {
            group: &event.key,
            window: None,
            time: event.time,
            origin: event.origin,
        };
        answered.map(|()| emitter.emit(row, subject))
    }
}
