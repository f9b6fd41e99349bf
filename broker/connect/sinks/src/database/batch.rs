//! The rows of one transaction, in the order of their records and in the text format of PostgreSQL's COPY.

use std::borrow::Cow;
use std::collections::HashSet;
use std::ops::Range;
use std::sync::Arc;

use ottla_connect::data::RawRecord;

use super::config::Action;
use super::fault::Fault;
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

    /// The columns of this version of its table that an upsert omits, although a constraint needs their values.
    pub fn omitted<'a>(&'a self, table: &'a Table) -> impl Iterator<Item = &'a Column> {
        table.columns.iter().filter(move |column| {
            self.action == Action::Upsert
                && column.is_constrained()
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

    /// What its streak of rejections is counted under. A table that accepts deletes may still reject every row.
    pub fn destination(&self) -> String {
        format!("{:?} {}", self.action, self.table.name)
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
    /// The partition's preceding record, with or without a row. `None` if the offsets table has it already.
    pub previous: Option<Arc<RawRecord>>,
    /// The id of its [`Partition`](super::partition::Partition).
    pub partition: u64,
    /// Why the record does not fit its table. The line then has no values.
    pub refusal: Option<Box<Fault>>,
    pub retries: u32,
    /// Whether its partition has had to wait for it.
    pub has_blocked: bool,
}

impl Line {
    pub fn new(
        target: Arc<Target>,
        text: Range<usize>,
        record: Arc<RawRecord>,
        partition: u64,
    ) -> Line {
        Line {
            target,
            text,
            record,
            previous: None,
            partition,
            refusal: None,
            retries: 0,
            has_blocked: false,
        }
    }
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Attempt {
    #[default]
    First,
    /// Of lines that were held.
    Retry,
    /// Of what remains after rejections.
    Rest,
}

#[derive(Default)]
pub struct Batch {
    pub text: String,
    pub lines: Vec<Line>,
    record_bytes: usize,
    pub attempt: Attempt,
    pub advances: Vec<Advance>,
}

impl Batch {
    pub fn bytes(&self) -> usize {
        self.text.len() + self.record_bytes
    }

    /// The line's text must be in this batch.
    pub fn push(&mut self, line: Line) {
        self.record_bytes += line.record.size_bytes() + RECORD_BYTES;
        self.lines.push(line);
    }

    fn copy(&mut self, mut line: Line, text: &str) {
        let start = self.text.len();
        self.text.push_str(&text[line.text]);
        line.text = start..self.text.len();
        self.push(line);
    }

    /// Moves the lines that are selected, by index or content, to a new batch.
    pub fn extract(&mut self, is_selected: impl Fn(usize, &Line) -> bool) -> Batch {
        let mut selected = Batch::default();
        if self
            .lines
            .iter()
            .enumerate()
            .any(|(index, line)| is_selected(index, line))
        {
            let text = std::mem::take(&mut self.text);
            self.record_bytes = 0;
            for (index, line) in std::mem::take(&mut self.lines).into_iter().enumerate() {
                match is_selected(index, &line) {
                    true => selected.copy(line, &text),
                    false => self.copy(line, &text),
                }
            }
        }
        selected
    }

    pub fn prepend(&mut self, earlier: Batch) {
        let count = earlier.lines.len();
        for line in earlier.lines {
            self.copy(line, &earlier.text);
        }
        self.lines.rotate_right(count);
    }

    /// Each once.
    pub fn targets(&self) -> Vec<&Target> {
        let mut seen = HashSet::new();
        let runs = self
            .lines
            .chunk_by(|a, b| Arc::ptr_eq(&a.target, &b.target));
        let new = runs.filter(|run| seen.insert(Arc::as_ptr(&run[0].target)));
        new.map(|run| &*run[0].target).collect()
    }

    pub fn retain_partitions(&mut self, is_open: impl Fn(u64) -> bool) {
        self.extract(|_, line| !is_open(line.partition));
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
