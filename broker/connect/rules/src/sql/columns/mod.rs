//! Notices columns that a rule reads and that no record has, or whose values have stopped.
//!
//! Each partition has its own [`Share`] of each column. They are committed with its offset, so they move with it, and an
//! operator who sets the offset discards them.

mod share;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ottla_connect::audit::hex;
use ottla_connect::config::Props;
use ottla_connect_sdk::base::problems::{COLUMN_COLLAPSED, Problem, Severity, fault_if};
use ottla_sql::plan::Source;
use ottla_sql::value::{Column, Datum, Decoder, Type};
use sha2::{Digest, Sha256};

use self::share::{Numbers, Share};

pub(super) const OPTIONAL_KEY: &str = "sql.optional.columns";
/// The hex digits that identify a column in the stored text.
const ID_BYTES: usize = 6;
/// A partition without further records leaves its collapse after this time, if the others have this many values in a row.
const IDLE_MS: i64 = 300_000;
const IDLE_VALUES: u64 = 50;
/// How often the names of the records' fields are sampled.
const SAMPLE_MS: i64 = 5_000;

/// The entries of `sql.optional.columns`.
pub fn optional_columns(props: &Props) -> Vec<String> {
    let names = props
        .get(OPTIONAL_KEY)
        .map_or("", String::as_str)
        .split(',');
    let names = names.map(str::trim).filter(|name| !name.is_empty());
    names.map(str::to_owned).collect()
}

/// Whether `entry` is `COLUMN` or `TABLE.COLUMN` for this column.
pub(super) fn names(entry: &str, table: &Source, column: &Column) -> bool {
    entry == column.name() || entry == format!("{}.{}", table.name, column.name())
}

struct Watched {
    /// In a decoded row.
    position: usize,
    name: String,
    id: String,
    is_declared: bool,
    /// Of the task's partitions together. It is not stored.
    whole: Share,
    values_in_a_row: u64,
}

/// The columns of one input or lookup table.
pub struct Columns {
    topic: String,
    /// A lookup table counts as one partition.
    is_lookup: bool,
    watched: Vec<Watched>,
    /// By partition, one for each watched column.
    shares: BTreeMap<i32, Vec<Share>>,
    is_truncated: bool,
    /// The number of field names at the last sample, and its time.
    sampled: (usize, i64),
    new_field_at: i64,
}

/// Reads `IDS=NUMBER,NUMBER,...;` for each set of columns with equal shares. Skips what it cannot read.
fn decode(stored: &str) -> BTreeMap<&[u8], Share> {
    let sets = stored.split(';').filter_map(|set| {
        let (ids, numbers) = set.split_once('=')?;
        let numbers: Option<Vec<i64>> = numbers.split(',').map(|n| n.parse().ok()).collect();
        let share = Share::load(*numbers?.first_chunk()?)?;
        Some(ids.as_bytes().chunks(ID_BYTES).map(move |id| (id, share)))
    });
    sets.flatten().collect()
}

impl Columns {
    /// `stored` has each partition with its text from [`Columns::encode`], which may be empty.
    pub fn new(
        table: &Source,
        topic: &str,
        optional: &[String],
        stored: impl IntoIterator<Item = (i32, String)>,
    ) -> Columns {
        let mut watched: Vec<Watched> = Vec::new();
        for (position, column) in table.columns.iter().enumerate() {
            let name = column.name();
            if watched.iter().all(|known| known.name != name)
                && !optional.iter().any(|entry| names(entry, table, column))
            {
                let digest = Sha256::digest(format!("{topic} {name}"));
                watched.push(Watched {
                    position,
                    id: hex(&digest)[..ID_BYTES].to_owned(),
                    name,
                    is_declared: column.ty != Type::Any,
                    whole: Share::default(),
                    values_in_a_row: 0,
                });
            }
        }
        let shares = BTreeMap::from_iter(stored.into_iter().map(|(partition, text)| {
            let known = decode(&text);
            let of =
                |column: &Watched| known.get(column.id.as_bytes()).copied().unwrap_or_default();
            (partition, Vec::from_iter(watched.iter().map(of)))
        }));
        for (at, column) in watched.iter_mut().enumerate() {
            column.whole = Share::sum(shares.values().map(|shares| &shares[at]));
        }
        Columns {
            topic: topic.to_owned(),
            is_lookup: false,
            watched,
            shares,
            is_truncated: false,
            sampled: (0, 0),
            new_field_at: 0,
        }
    }

    pub fn of_lookup(table: &Source, topic: &str, optional: &[String], stored: &str) -> Columns {
        Columns {
            is_lookup: true,
            ..Columns::new(table, topic, optional, [(0, stored.to_owned())])
        }
    }

    /// Whether the shares of all columns are known.
    pub fn are_known(&self) -> bool {
        self.shares
            .values()
            .flatten()
            .all(|share| *share != Share::default())
    }

    /// Forgets the shares that have not collapsed.
    pub fn forget(&mut self) {
        for share in self
            .shares
            .values_mut()
            .flatten()
            .filter(|share| share.collapse.is_none())
        {
            *share = Share::default();
        }
    }

    /// Runs for every record, and allocates nothing.
    #[inline]
    pub fn count(&mut self, partition: i32, row: &[Datum], now: i64) {
        let is_pooled = self.shares.len() > 1;
        let Some(shares) = self.shares.get_mut(&partition) else {
            return;
        };
        for (column, share) in self.watched.iter_mut().zip(shares) {
            let has_value = !row[column.position].is_null();
            share.count(has_value, now);
            if is_pooled {
                column.whole.count(has_value, now);
                column.values_in_a_row = if has_value {
                    column.values_in_a_row + 1
                } else {
                    0
                };
            }
        }
    }

    /// Makes all records so far the usual ones, except in a column that has collapsed.
    pub fn accept(&mut self, now: i64) {
        for share in self
            .shares
            .values_mut()
            .flatten()
            .filter(|share| share.collapse.is_none())
        {
            share.accept(now);
        }
    }

    /// Returns the partitions in which a collapse has begun or ended.
    pub fn judge(&mut self, decoder: &Decoder, now: i64) -> Vec<i32> {
        if !(0..SAMPLE_MS).contains(&(now - self.sampled.1)) {
            let names = decoder.sample_names();
            if (1..names).contains(&self.sampled.0) {
                self.new_field_at = now;
            }
            self.sampled = (names, now);
        }
        let mut changed = Vec::new();
        for (at, column) in self.watched.iter_mut().enumerate() {
            let is_new = column.whole.collapse.is_none();
            column.whole.judge(false, now);
            for (partition, shares) in &mut self.shares {
                let (before, share) = (shares[at].collapse, &mut shares[at]);
                share.follow(&column.whole, is_new, now);
                share.judge(column.whole.is_optional(), now);
                share.note_new_field(self.new_field_at);
                if before.is_some()
                    && column.values_in_a_row >= IDLE_VALUES
                    && now - share.opened_at() >= IDLE_MS
                {
                    share.recover();
                }
                changed.extend((share.collapse != before).then_some(*partition));
            }
            let shares = self.shares.values().map(|shares| &shares[at]);
            if column.whole.collapse.is_some()
                && shares.clone().all(|share| share.collapse.is_none())
            {
                column.whole = Share::sum(shares);
            }
        }
        changed
    }

    /// If the text would be longer than `bytes_max`, it omits the columns that have values least often.
    pub fn encode(&mut self, partition: i32, bytes_max: usize) -> String {
        let mut sets: BTreeMap<(Reverse<_>, Numbers), String> = BTreeMap::new();
        for (column, share) in self.watched.iter().zip(&self.shares[&partition]) {
            if *share != Share::default() {
                let rank = Reverse((share.is_fault(), share.usual_percent()));
                *sets.entry((rank, share.store())).or_default() += &column.id;
            }
        }
        let mut text = String::new();
        for ((_, numbers), ids) in sets {
            let numbers = numbers.map(|number| number.to_string()).join(",");
            let free = bytes_max.saturating_sub(text.len() + numbers.len() + 2);
            let fitting = &ids[..ids.len().min(free - free % ID_BYTES)];
            self.is_truncated |= fitting.len() < ids.len();
            if !fitting.is_empty() {
                text.extend([fitting, "=", &numbers, ";"]);
            }
        }
        text
    }

    pub fn warning(&self) -> Option<String> {
        self.is_truncated.then(|| {
            format!(
                "the rule reads too many columns of {} to store how often each has a value, so some are learnt again \
                 after a restart. List the unimportant ones in {OPTIONAL_KEY}",
                self.topic
            )
        })
    }

    /// The columns that no record has had, not even as null.
    pub fn missing(&self, decoder: &Decoder) -> Vec<(Severity, String)> {
        let find = |name: &str| self.watched.iter().position(|column| column.name == name);
        let found = decoder.missing().into_iter().filter_map(|missing| {
            let at = find(&missing.column)?;
            let severity = severity_of_missing(&self.watched[at], missing.nearest.as_deref());
            let is_known = self
                .shares
                .values()
                .any(|shares| shares[at].has_had_values());
            (!is_known).then(|| (severity, missing.to_string()))
        });
        found.collect()
    }

    /// The start, the severity and the description of each column's collapse.
    pub fn collapsed(&self) -> impl Iterator<Item = (i64, (Severity, String))> {
        self.watched.iter().enumerate().filter_map(|(at, column)| {
            let all = self.shares.iter().filter_map(|(partition, shares)| Some((partition, &shares[at], shares[at].collapse?)));
            let (partition, share, collapse) = all.clone().min_by_key(|(.., it)| (!it.is_fault, it.since))?;
            let (topic, name) = (&self.topic, &column.name);
            let place = match all.count() {
                _ if self.is_lookup => format!("lookup topic {topic}"),
                1 => format!("{topic}-{partition}"),
                count => format!("{topic}-{partition} (one of {count} such partitions)"),
            };
            let cause = format!(
                "the share of records with a value in column `{name}` fell from {}% to {}% in {place}",
                share.usual_percent(),
                collapse.percent
            );
            Some((collapse.since, (fault_if(collapse.is_fault), cause)))
        })
    }
}

/// Whether one character is added, removed or replaced, or two neighbours are swapped.
fn is_typo(one: &str, other: &str) -> bool {
    let start = one
        .bytes()
        .zip(other.bytes())
        .take_while(|(a, b)| a == b)
        .count();
    let (one, other) = (&one.as_bytes()[start..], &other.as_bytes()[start..]);
    let end = one
        .iter()
        .rev()
        .zip(other.iter().rev())
        .take_while(|(a, b)| a == b)
        .count();
    match (&one[..one.len() - end], &other[..other.len() - end]) {
        ([a, b], [c, d]) => (a, b) == (d, c),
        (one, other) => one.len().max(other.len()) == 1,
    }
}

/// Only a `similar` field in the records tells a wrong name from a field that is rarely sent.
fn severity_of_missing(column: &Watched, similar: Option<&str>) -> Severity {
    let agree_in = |keep: fn(char) -> bool| {
        let reduced = |name: &str| name.to_lowercase().replace(|c: char| !keep(c), "");
        similar.map(|similar| reduced(similar) == reduced(&column.name))
    };
    match (
        agree_in(char::is_alphanumeric),
        agree_in(char::is_alphabetic),
    ) {
        (Some(true), _) => Severity::Fault,
        (_, Some(false)) => {
            fault_if(!column.is_declared && similar.is_some_and(|it| is_typo(it, &column.name)))
        }
        // There is none, or it has another number, as `line1` for `line2`.
        _ if column.is_declared => Severity::Notice,
        _ => Severity::Warning,
    }
}

/// One problem for the collapsed columns of all these tables.
pub fn collapse_of<'a>(tables: impl Iterator<Item = &'a Columns>) -> Option<Problem> {
    let (starts, found): (Vec<_>, Vec<_>) = tables.flat_map(Columns::collapsed).unzip();
    Some(
        COLUMN_COLLAPSED
            .of_all(found)?
            .since(starts.into_iter().min()?),
    )
}
