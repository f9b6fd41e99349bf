//! The rows of one transaction, in the order of their records and in the text format of PostgreSQL's COPY.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

use ottla_connect::data::RawRecord;

use super::config::Action;
use super::offsets::Advance;
use super::sql::{joined, quoted};
use super::table::{Column, Table};

pub const NULL: &str = "\\N";
/// A record's memory besides its bytes.
pub const RECORD_BYTES: usize = 256;

/// What a statement does with a row. Rows that share one can share the statement.
#[derive(Debug)]
pub struct Target {
    pub table: Arc<Table>,
    pub action: Action,
    /// Indexes into the table's columns. The first `keys` are the primary key.
    pub columns: Vec<usize>,
    pub keys: usize,
}

impl Target {
    pub fn columns(&self) -> impl Iterator<Item = &Column> {
        self.columns.iter().map(|index| &self.table.columns[*index])
    }

    /// The columns of this version of its table that an upsert omits, although a new row would need them.
    pub fn omitted<'a>(&'a self, table: &'a Table) -> impl Iterator<Item = &'a Column> {
        table.columns.iter().filter(move |column| {
            self.action == Action::Upsert
                && !(column.is_nullable || column.has_default)
                && self.columns().all(|own| own.name != column.name)
        })
    }

    /// The quoted names of these of its columns, each formatted with its position.
    pub fn list(
        &self,
        positions: Range<usize>,
        separator: &str,
        format: impl Fn(usize, String) -> String,
    ) -> String {
        let name = |position: usize| quoted(&self.table.columns[self.columns[position]].name);
        joined(
            positions.map(|position| format(position, name(position))),
            separator,
        )
    }

    pub fn names(&self) -> String {
        self.list(0..self.columns.len(), ", ", |_, name| name)
    }
}

pub struct Line {
    pub target: Arc<Target>,
    /// In the batch's text, with the newline.
    pub text: Range<usize>,
    /// For a dead letter.
    pub record: Arc<RawRecord>,
    /// The id of its [`Partition`](super::partition::Partition).
    pub partition: u64,
}

#[derive(Default)]
pub struct Batch {
    pub text: String,
    pub lines: Vec<Line>,
    pub record_bytes: usize,
    pub advances: Vec<Advance>,
}

impl Batch {
    pub fn bytes(&self) -> usize {
        self.text.len() + self.record_bytes
    }

    pub fn retain_partitions(&mut self, is_open: impl Fn(u64) -> bool) {
        self.lines.retain(|line| is_open(line.partition));
        self.advances.retain(|advance| is_open(advance.partition));
    }

    /// The line's values, still escaped.
    pub fn cells(&self, line: &Line) -> impl Iterator<Item = &str> + use<'_> {
        self.text[line.text.start..line.text.end - 1].split('\t')
    }

    pub fn values(&self, line: &Line) -> impl Iterator<Item = Option<Cow<'_, str>>> + use<'_> {
        self.cells(line).map(unescape)
    }
}

/// Escapes the end of `text`, from `start` on. No text value can hold a NUL.
pub fn escape(text: &mut String, start: usize) -> Result<(), &'static str> {
    // Most values need nothing. Without an early exit, the compiler vectorizes this.
    let bytes = text.as_bytes()[start..].iter();
    if bytes.fold(0, |found: u8, byte| {
        found | u8::from(*byte < b' ') | u8::from(*byte == b'\\')
    }) == 0
    {
        return Ok(());
    }
    for c in text.split_off(start).chars() {
        match c {
            '\0' => return Err("the value contains a NUL character"),
            '\\' => text.push_str("\\\\"),
            '\t' => text.push_str("\\t"),
            '\n' => text.push_str("\\n"),
            '\r' => text.push_str("\\r"),
            _ => text.push(c),
        }
    }
    Ok(())
}

pub fn unescape(cell: &str) -> Option<Cow<'_, str>> {
    if !cell.contains('\\') {
        return Some(cell.into());
    }
    let mut chars = cell.chars();
    let next = || match chars.next()? {
        '\\' => chars.next().map(|escaped| match escaped {
            't' => '\t',
            'n' => '\n',
            'r' => '\r',
            other => other,
        }),
        other => Some(other),
    };
    (cell != NULL).then(|| std::iter::from_fn(next).collect())
}
