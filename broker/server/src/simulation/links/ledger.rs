//! What the clients have written and deleted. A record's value is its serial number.

use std::collections::{BTreeMap, BTreeSet};

use ottla_tests::batch::Record;
use ottla_tests::random::Random;

use crate::simulation::recoveries::{Place, any};

pub type Serial = usize;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writer {
    Plain,
    Idempotent,
    /// By its index in the ledger.
    Transaction(usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    NotCommitted,
    Unknown,
    Committed,
}

#[derive(Default)]
pub struct Era {
    pub acknowledged: BTreeSet<(Place, i64, Serial)>,
    /// Set if a failover has ended it. A partition that was not mirrored has none.
    pub forks: Option<BTreeMap<Place, i64>>,
    /// Those that its primary has given out.
    pub producer_ids: Vec<i64>,
    /// The operator has begun to fence its primary.
    pub may_refuse: bool,
}

#[derive(Default)]
pub struct Ledger {
    /// By serial: the era and the writer.
    pub written: Vec<(usize, Writer)>,
    pub transactions: Vec<Ending>,
    /// The records before this offset may be deleted.
    deleted: BTreeMap<Place, i64>,
    eras: BTreeMap<usize, Era>,
}

pub fn record(serial: Serial, timestamp_ms: i64) -> Record {
    Record::of(serial.to_string(), timestamp_ms)
}

pub fn serial_of(record: &Record) -> Serial {
    let text = str::from_utf8(record.value.as_deref().expect("a value"));
    text.expect("text").parse().expect("a serial")
}

impl Ledger {
    pub fn era(&mut self, era: usize) -> &mut Era {
        self.eras.entry(era).or_default()
    }

    pub fn new_serial(&mut self, era: usize, writer: Writer) -> Serial {
        self.written.push((era, writer));
        self.written.len() - 1
    }

    pub fn may_delete(&mut self, place: Place, before: i64) {
        let known = self.deleted.entry(place).or_default();
        *known = before.max(*known);
    }

    pub fn producer_id_of(&mut self, era: usize, random: &mut Random) -> Option<i64> {
        let ids = &self.era(era).producer_ids;
        (!ids.is_empty()).then(|| any(random, ids))
    }

    /// The forks of the failovers from one era to a later one.
    fn failovers(&self, from: usize, to: usize) -> impl Iterator<Item = &BTreeMap<Place, i64>> {
        let eras = self.eras.range(from..to);
        eras.filter_map(|(_, era)| era.forks.as_ref())
    }

    pub fn has_failover(&self) -> bool {
        self.failovers(0, usize::MAX).next().is_some()
    }

    /// The records that the primary of this era must have.
    pub fn required(&self, era: usize) -> impl Iterator<Item = (Place, i64, Serial)> {
        let eras = self.eras.range(..=era);
        let all = eras.flat_map(|(_, earlier)| earlier.acknowledged.iter().copied());
        all.filter(move |(place, offset, serial)| {
            let is_before = |of: &BTreeMap<Place, i64>| of.get(place).is_some_and(|at| offset < at);
            let mut failovers = self.failovers(self.written[*serial].0, era);
            !is_before(&self.deleted) && failovers.all(is_before)
        })
    }

    /// Whether `read_committed` must return the record in this era, or must not. A failover can lose a commit marker.
    pub fn is_visible(&self, serial: Serial, era: usize) -> Option<bool> {
        let (written_in, Writer::Transaction(at)) = self.written[serial] else {
            return Some(true);
        };
        match self.transactions[at] {
            Ending::NotCommitted => Some(false),
            Ending::Committed if self.failovers(written_in, era).next().is_none() => Some(true),
            _ => None,
        }
    }
}
