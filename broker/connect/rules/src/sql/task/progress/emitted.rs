//! Records the rows that a partition writes, and withholds those that an earlier statement has written.

use std::ops::Range;
use std::rc::Rc;

use ottla_sql::engine::edit::{Outline, Reuse, RowIdentity};
use ottla_sql::engine::{Event, Output};

use super::Progress;
use crate::sql::task::formats::ledger::{
    Entry, Fresh, Frontier, Ledger, Page, Pages, Place, Version,
};
use crate::sql::task::setup::{Setup, hash};

const PAGE_ENTRIES: usize = 16_384;
/// The most pages that one commit deletes, beyond as many as it writes.
const DELETED_PAGES: u64 = 256;

/// The rows of earlier epochs.
#[derive(Default)]
pub struct Known {
    /// Sorted.
    pub entries: Vec<Entry>,
    pub newest: Option<i64>,
}

impl Known {
    fn of(&self, row: u64) -> &[Entry] {
        let from = |row| self.entries.partition_point(|known| known.0 < row);
        &self.entries[from(row)..from(row.saturating_add(1))]
    }

    /// Salts that were hashed differently say nothing, so the latest record decides.
    fn contains(&self, entry: Entry) -> bool {
        let same = self.of(entry.0);
        let mut ends = same.first().into_iter().chain(same.last());
        ends.any(|known| known.1 != entry.1) || same.binary_search(&entry).is_ok()
    }

    /// Whether an earlier statement has written a row, under its outlet's id or a linked one.
    fn has_row(&self, ledger: &Ledger, row: RowIdentity, place: Place, offset: i64) -> bool {
        let id = ledger.ids[row.outlet];
        let own = entry(id, row, place, offset);
        let is_linked = ledger.linked(id).next().is_some();
        let Some((_, salt)) = row.others.filter(|_| is_linked) else {
            return self.contains(own);
        };
        // The stage after a union keeps a row's salt, which tells the branches apart. With a branch of windows, it
        // takes all rows for windows that end at their time.
        let has_salt = |id| {
            let rows = [0, row.own_time, row.own_time.saturating_sub(1)]
                .map(|time| row_hash(id, place, offset, time));
            rows.iter()
                .flat_map(|row| self.of(*row))
                .any(|known| known.2 == salt)
        };
        let is_whole = row.is_window || self.of(own.0).iter().any(|known| known.1 == 0);
        (is_whole && self.contains(own)) || ledger.linked(id).chain([id]).any(has_salt)
    }
}

/// Stored entries depend on this function.
fn mix(hash: u64, value: u64) -> u64 {
    let product = u128::from(hash ^ value) * 0x9e37_79b9_7f4a_7c15;
    (product >> 64) as u64 ^ product as u64
}

fn row_hash(id: u32, place: Place, offset: i64, window: i64) -> u64 {
    let parts = [id.into(), offset, window].map(i64::cast_unsigned);
    parts.into_iter().fold(place, mix)
}

fn entry(id: u32, row: RowIdentity, place: Place, offset: i64) -> Entry {
    let (salting, salt) = row.others.unwrap_or_default();
    let window = if row.is_window { row.own_time } else { 0 };
    (row_hash(id, place, offset, window), salting, salt)
}

fn is_fresh(fresh: &Fresh, place: Place, offset: i64) -> bool {
    fresh.get(&place).is_some_and(|first| offset >= *first)
}

pub fn add_fresh(fresh: &mut Fresh, place: Place, offset: i64) {
    let first = fresh.entry(place).or_insert(offset);
    *first = offset.min(*first);
}

impl Frontier {
    fn covers(&self, id: u32, row: RowIdentity, place: Place, offset: i64) -> bool {
        self.outlets.get(&id).is_some_and(|&(all, prompt)| {
            let closed = self
                .closed
                .get(&place)
                .map_or(all, |closed| all.max(*closed));
            let is_final = row.own_time < closed || (row.own_time < prompt && !row.has_waited);
            is_final && !is_fresh(&self.fresh, place, offset)
        })
    }
}

impl Pages {
    fn add(&mut self, newest: i64, lag: i64) -> u64 {
        let known = self.newest[1].get_or_insert((newest, lag));
        *known = (known.0.max(newest), known.1.max(lag));
        self.next += 1;
        self.next - 1
    }

    /// Returns the pages to delete. `lag` is the greatest of the current statement.
    fn expire(&mut self, floor: i64, lag: i64, most: u64) -> Range<u64> {
        for _ in 0..2 {
            if self.newest[0]
                .is_none_or(|(newest, own)| newest.saturating_add(lag.max(own)) < floor)
            {
                (self.starts, self.newest) = ([self.starts[1], self.next], [self.newest[1], None]);
            }
        }
        let first = self.first;
        self.first = self.starts[0].min(first + most);
        first..self.first
    }
}

/// The part of a [`Ledger`] that is only in memory.
#[derive(Clone)]
pub struct Emitted {
    pub outline: Rc<Outline>,
    pub known: Rc<Known>,
    /// No state that can take over this one's keys has a lower watermark.
    pub floor: i64,
    /// The greatest of all outlets.
    lag: i64,
    topics: Vec<u64>,
    /// Each with the latest own time that a statement can give its row, and its outlet's lag.
    unsaved: Vec<(Entry, i64, i64)>,
}

impl Emitted {
    pub fn new(setup: &Setup) -> Emitted {
        let (outline, topics) = (setup.outline(), setup.config.rule.topics().iter());
        Emitted {
            lag: outline
                .outlets()
                .iter()
                .map(|outlet| outlet.lag.1)
                .fold(0, i64::max),
            outline: Rc::new(outline),
            known: Rc::default(),
            floor: i64::MIN,
            topics: topics.map(|topic| hash(&topic.as_str().into())).collect(),
            unsaved: Vec::new(),
        }
    }

    pub fn place(&self, setup: &Setup, index: i32) -> Place {
        let (input, partition) = setup.config.rule.locate(index);
        mix(self.topics[input], partition as u64)
    }

    /// Takes an event for the state. Returns whether the state that the edit continues from has had it.
    #[inline]
    pub fn receive(
        &self,
        setup: &Setup,
        progress: &mut Progress,
        event: &Event,
        is_replayed: bool,
    ) -> bool {
        let ledger = progress.ledger.as_mut();
        let Some(ledger) = ledger.filter(|it| it.pending.is_some() || !it.frontiers.is_empty())
        else {
            return is_replayed;
        };
        let (place, offset) = (
            self.place(setup, event.origin().partition),
            event.origin().offset,
        );
        if !is_replayed {
            let all = ledger
                .frontiers
                .iter_mut()
                .map(|frontier| &mut frontier.fresh);
            let all = all.chain(ledger.pending.as_mut().map(|pending| &mut pending.fresh));
            all.for_each(|fresh| add_fresh(fresh, place, offset));
            return false;
        }
        let Some(pending) = &ledger.pending else {
            return true;
        };
        if let Some(frontier) = ledger
            .frontiers
            .last_mut()
            .filter(|_| pending.follows_stateless)
        {
            frontier.until = frontier.until.max(event.time());
        }
        // An edit that was replaced during its replay has processed it, and that state is gone.
        pending.reuse != Reuse::Everything || !is_fresh(&pending.fresh, place, offset)
    }

    /// Returns whether the row is to be written, and records it if so. `is_replayed`: the old watermark completes it.
    pub fn admit(
        &mut self,
        setup: &Setup,
        progress: &Progress,
        output: &Output,
        is_replayed: bool,
    ) -> bool {
        let Some(ledger) = &progress.ledger else {
            return !is_replayed;
        };
        let (row, offset) = (self.outline.identify(output), output.origin.offset);
        let (id, place) = (
            ledger.ids[row.outlet],
            self.place(setup, output.origin.partition),
        );
        let is_stateful = setup.config.rule.is_stateful();
        let is_replayed =
            is_replayed || (!is_stateful && offset < progress.position.replay_until());
        let owed = ledger
            .pending
            .as_ref()
            .and_then(|pending| pending.owed.get(row.outlet));
        if (is_replayed && owed.is_none_or(|since| row.own_time < *since))
            || ledger
                .frontiers
                .iter()
                .any(|it| it.covers(id, row, place, offset))
            || (ledger.checks_until.is_some() && self.known.has_row(ledger, row, place, offset))
        {
            return false;
        }
        let lag = self.outline.outlets()[row.outlet].lag.1;
        let entry = entry(id, row, place, offset);
        self.unsaved
            .extend(is_stateful.then_some((entry, row.own_time.saturating_add(lag), lag)));
        true
    }

    /// For how long after its own time the current statement can still write a row of an earlier one.
    fn delay(&self, setup: &Setup, ledger: &Ledger) -> i64 {
        let rule = &setup.config.rule;
        let evaluates_again = ledger.checks_until.is_some() && !rule.waits_for_watermark();
        self.lag
            .max(if evaluates_again { rule.grace_ms() } else { 0 })
    }

    /// Takes the watermark of a complete state whose rows are written, and [`Version::advancing_to`].
    pub fn settle(
        &mut self,
        setup: &Setup,
        index: i32,
        progress: &mut Progress,
        watermark: i64,
        advancing_to: Option<i64>,
    ) {
        if progress
            .ledger
            .take_if(|_| !setup.config.rule.is_stateful())
            .is_some()
        {
            self.known = Rc::default();
        }
        let Some(ledger) = &mut progress.ledger else {
            return;
        };
        if index >= setup.shards() {
            // It can have had state for the previous statement, whose version and pages the others still need.
            (ledger.pending, ledger.checks_until, self.known) = Default::default();
            return;
        }
        match (ledger.pending.take(), &mut ledger.version) {
            (None, Some(version)) => {
                (version.floor, version.advancing_to) = (watermark, advancing_to)
            }
            (_, version) => {
                ledger.inputs.retain(|layout, _| *layout == setup.layout());
                *version = Some(Version {
                    outline: Outline::clone(&self.outline),
                    ids: ledger.ids.clone(),
                    epoch: progress.rebuild.epoch().number,
                    placement: setup.placement(),
                    place: self.place(setup, index),
                    floor: watermark,
                    advancing_to,
                    recorded_since: version.as_ref().map_or(watermark, |old| old.recorded_since),
                });
            }
        }
        let passed = watermark.saturating_sub(self.delay(setup, ledger));
        let is_checking = ledger.checks_until.is_some();
        ledger
            .frontiers
            .retain(|it| it.until >= passed || (is_checking && !it.links.is_empty()));
        if ledger
            .checks_until
            .take_if(|until| self.known.newest.max(Some(*until)) < Some(passed))
            .is_some()
        {
            self.known = Rc::default();
        }
    }

    /// The changelog records that bring the pages up to date.
    pub fn take_changes(
        &mut self,
        setup: &Setup,
        progress: &mut Progress,
    ) -> Vec<(Vec<u8>, Option<Vec<u8>>)> {
        let Some(ledger) = &mut progress.ledger else {
            return Vec::new();
        };
        // The next edit would start from the old statement's watermark.
        let floor = if ledger.pending.is_some() && ledger.version.is_some() {
            i64::MIN
        } else {
            self.floor
        };
        let (mut rows, mut changes) = (std::mem::take(&mut self.unsaved), Vec::new());
        rows.retain(|(_, newest, lag)| newest.saturating_add(*lag) >= floor);
        for rows in rows.chunks(PAGE_ENTRIES) {
            let page = Page {
                epoch: progress.rebuild.epoch().number,
                newest: rows.iter().map(|row| row.1).fold(i64::MIN, i64::max),
                entries: rows.iter().map(|row| row.0).collect(),
            };
            changes.push((
                Page::key(ledger.pages.add(page.newest, self.lag)),
                Some(page.encode()),
            ));
        }
        let (lag, most) = (
            self.delay(setup, ledger),
            DELETED_PAGES + changes.len() as u64,
        );
        changes.extend(
            ledger
                .pages
                .expire(floor, lag, most)
                .map(|number| (Page::key(number), None)),
        );
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_is_deleted_once_and_only_after_its_lag() {
        let (mut pages, mut deleted) = (Pages::default(), Vec::new());
        for time in 0..300 {
            if time < 200 {
                assert_eq!(pages.add(time, 10), time as u64);
            }
            for number in pages.expire(time, 0, 3) {
                assert!(
                    (11..30).contains(&(time - number as i64)),
                    "{number} at {time}"
                );
                deleted.push(number);
            }
        }
        assert_eq!(deleted, Vec::from_iter(0..200));
    }

    #[test]
    fn pairs_with_one_latest_record_are_told_apart_if_their_salts_compare() {
        let known = Known {
            entries: vec![(5, 1, 70), (5, 1, 90), (8, 0, 0)],
            newest: None,
        };
        let rows = [
            (5, 1, 90),
            (5, 1, 80),
            (5, 2, 80),
            (5, 0, 0),
            (6, 1, 70),
            (8, 1, 3),
        ];
        assert_eq!(
            rows.map(|row| known.contains(row)),
            [true, false, true, true, false, true]
        );
    }
}
