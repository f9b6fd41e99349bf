//! Writes rows to PostgreSQL in their order, so that triggers and foreign keys see every record.
//!
//! Values are never part of a statement: they are COPY data, or arrays in parameters.

use std::borrow::Cow;
use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;

use super::batch::{Batch, Line, Target, unescape};
use super::catalog::{self, Rules};
use super::config::Action;
use super::merge::{Cells, is_compatible, merge};
use super::session::{Failure, Session};
use super::sql::{joined, quoted};
use super::table::{Column, Generated};

const CHUNK_BYTES: usize = 64 << 10;

/// The statements of one transaction.
pub struct Statements<'a> {
    session: &'a Session,
    batch: &'a Batch,
    /// By the address of the table's description.
    rules: HashMap<usize, Option<Rules>>,
}

impl<'a> Statements<'a> {
    pub fn new(session: &'a Session, batch: &'a Batch) -> Statements<'a> {
        Statements {
            session,
            batch,
            rules: HashMap::new(),
        }
    }

    pub async fn write(&mut self, mut lines: &[Line]) -> Result<(), Failure> {
        while !lines.is_empty() {
            lines = &lines[self.write_first(lines).await?..];
        }
        Ok(())
    }

    /// Returns how many lines it has written.
    async fn write_first(&mut self, lines: &[Line]) -> Result<usize, Failure> {
        let (session, batch, target) = (self.session, self.batch, &lines[0].target);
        if target.action == Action::Insert && target.table.takes_copy {
            let run = &lines[..run_length(batch, lines)];
            let statement = format!("COPY {} ({}) FROM STDIN", target.table.name, target.names());
            session.copy(&statement, &chunks(batch, run)).await?;
            return Ok(run.len());
        }
        let lines = &lines[..lines.len().min(session.config.batch_rows)];
        let (run, later) = lines.split_at(run_length(batch, lines));
        if later
            .first()
            .is_some_and(|next| is_compatible(target, &next.target))
        {
            let rules = match self.rules.entry(Arc::as_ptr(&target.table).addr()) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => new.insert(catalog::rules(session, &target.table).await?),
            };
            if let Some(rules) = rules {
                let merged = merge(batch, lines, rules);
                upsert_merged(session, &merged.target, rules, &merged.rows, true).await?;
                if !merged.versions.is_empty() {
                    // Their keys exist now, so this only checks types and constraints.
                    upsert_merged(session, &merged.target, rules, &merged.versions, false).await?;
                }
                return Ok(merged.count);
            }
        }
        if let Some(statement) = statement(target) {
            let mut columns = vec![Vec::with_capacity(run.len()); target.columns.len()];
            for line in run {
                for (column, value) in columns.iter_mut().zip(batch.values(line)) {
                    column.push(value);
                }
            }
            execute(session, &statement, &columns).await?;
        }
        Ok(run.len())
    }
}

async fn execute(
    session: &Session,
    statement: &str,
    columns: &[Vec<Option<Cow<'_, str>>>],
) -> Result<(), Failure> {
    let arrays: Vec<Vec<_>> = columns
        .iter()
        .map(|column| column.iter().map(Option::as_deref).collect())
        .collect();
    session.execute_with(statement, &arrays).await
}

/// A last array has a digit for each column of each row, which is 0 if the row lacks the field.
async fn upsert_merged(
    session: &Session,
    target: &Target,
    rules: &Rules,
    rows: &[Cells<'_>],
    updates: bool,
) -> Result<(), Failure> {
    let (mut arrays, mut is_optional) = (Vec::new(), Vec::new());
    for column in &target.columns {
        arrays.push(Vec::from_iter(
            rows.iter().map(|row| row[*column].and_then(unescape)),
        ));
        is_optional.push(rows.iter().any(|row| row[*column].is_none()));
    }
    arrays.push(Vec::from_iter(rows.iter().map(|row| {
        let digits = target
            .columns
            .iter()
            .map(|column| if row[*column].is_some() { '1' } else { '0' });
        Some(digits.collect())
    })));
    execute(
        session,
        &merged_statement(target, rules, &is_optional, updates),
        &arrays,
    )
    .await
}

/// How many of the first lines one statement can write. It cannot change a row twice.
fn run_length(batch: &Batch, lines: &[Line]) -> usize {
    let target = &lines[0].target;
    let repeats_keys = matches!(target.action, Action::Insert | Action::Delete);
    let mut keys = HashSet::new();
    let belongs = |line: &&Line| {
        Arc::ptr_eq(&line.target, target)
            && (repeats_keys || keys.insert(Vec::from_iter(batch.cells(line).take(target.keys))))
    };
    lines.iter().take_while(belongs).count()
}

fn chunks<'a>(batch: &'a Batch, lines: &[Line]) -> Vec<&'a [u8]> {
    let mut spans: Vec<Range<usize>> = Vec::new();
    for line in lines {
        match spans.last_mut() {
            Some(span) if span.end == line.text.start => span.end = line.text.end,
            _ => spans.push(line.text.clone()),
        }
    }
    let text = batch.text.as_bytes();
    spans
        .into_iter()
        .flat_map(|span| text[span].chunks(CHUNK_BYTES))
        .collect()
}

/// The rows of the arrays at these positions.
fn unnest(positions: impl Iterator<Item = usize> + Clone) -> String {
    format!(
        "unnest({}) WITH ORDINALITY AS u({}, n)",
        joined(positions.clone().map(|n| format!("${}", n + 1)), ", "),
        joined(positions.map(|n| format!("c{n}")), ", ")
    )
}

fn value(target: &Target, position: usize) -> String {
    format!(
        "u.c{position}::{}",
        target.table.columns[target.columns[position]].cast
    )
}

/// PostgreSQL evaluates NOT NULL and CHECK before it looks for a conflict, so an omitted column needs the existing row's value.
fn existing(target: &Target, column: &Column) -> String {
    let is_row = target.list(0..target.keys, " AND ", |n, key| {
        format!("t.{key} = {}", value(target, n))
    });
    let row = format!("FROM {} t WHERE {is_row} LIMIT 1", target.table.name);
    let stored = format!("(SELECT t.{} {row})", quoted(&column.name));
    match column
        .checked_default
        .as_ref()
        .filter(|_| column.has_default)
    {
        Some(default) => format!(
            "CASE WHEN (SELECT true {row}) THEN {stored} ELSE ({default})::{} END",
            column.cast
        ),
        None => stored,
    }
}

fn insert(target: &Target, arrays: usize, value: impl Fn(usize, &Column) -> String) -> String {
    let given = target
        .columns()
        .enumerate()
        .filter(|(_, column)| column.generated != Generated::Expression);
    let given = given.map(|(n, column)| (quoted(&column.name), value(n, column)));
    let omitted = target
        .omitted(&target.table)
        .map(|column| (quoted(&column.name), existing(target, column)));
    let (names, values): (Vec<_>, Vec<_>) = given.chain(omitted).unzip();
    format!(
        "INSERT INTO {} AS stored ({}) OVERRIDING SYSTEM VALUE SELECT {} FROM {}",
        target.table.name,
        names.join(", "),
        values.join(", "),
        unnest(0..arrays)
    )
}

fn on_conflict(target: &Target, changes: &str) -> String {
    let keys = target.list(0..target.keys, ", ", |_, name| name);
    match changes {
        "" => format!(" ON CONFLICT ({keys}) DO NOTHING"),
        _ => format!(" ON CONFLICT ({keys}) DO UPDATE SET {changes}"),
    }
}

/// A column without a field gets its default in a new row, and keeps its value in an existing one.
fn merged_statement(target: &Target, rules: &Rules, is_optional: &[bool], updates: bool) -> String {
    let (keys, count) = (0..target.keys, target.columns.len());
    let rule = |n: usize| &rules.columns[target.columns[n]];
    let lacks = |n: usize| format!("substr(u.c{count}, {}, 1) = '0'", n + 1);
    let insert = insert(target, count + 1, |n, column| {
        let absent = match is_optional[n] {
            true if column.is_constrained() => existing(target, column),
            true if column.has_default => format!("({})::{}", rule(n).default, column.cast),
            _ => return value(target, n),
        };
        format!(
            "CASE WHEN {} THEN {absent} ELSE {} END",
            lacks(n),
            value(target, n)
        )
    });
    // An update sees only the proposed row, so it looks up its digits by key. As text, any key can be hashed.
    let proposed = target.list(keys.clone(), ", ", |_, name| {
        format!("EXCLUDED.{name}::text")
    });
    let given = target.list(keys.clone(), ", ", |n, _| {
        format!("u.c{n}::{}::text", rule(n).full_type)
    });
    let rows = unnest(keys.chain([count]));
    let changes = target.list(target.keys..count, ", ", |n, name| match is_optional[n] {
        true => format!(
            "{name} = CASE WHEN ({proposed}) IN (SELECT {given} FROM {rows} WHERE {}) THEN stored.{name} ELSE EXCLUDED.{name} END",
            lacks(n)
        ),
        false => format!("{name} = EXCLUDED.{name}"),
    });
    insert + &on_conflict(target, if updates { &changes } else { "" })
}

/// The statement that takes one array for each column. `None` if it would change nothing.
fn statement(target: &Target) -> Option<String> {
    let (table, count) = (&target.table.name, target.columns.len());
    let (keys, others) = (0..target.keys, target.keys..count);
    let casts = target.list(0..count, ", ", |n, _| {
        format!("{} AS v{n}", value(target, n))
    });
    let rows = format!("{casts} FROM {}", unnest(0..count));
    let insert = insert(target, count, |n, _| value(target, n));
    let matches = target.list(keys.clone(), " AND ", |n, name| {
        format!("t.{name} = r.v{n}")
    });
    Some(match target.action {
        Action::Insert => insert,
        Action::Upsert => {
            let changes = target.list(others, ", ", |_, name| format!("{name} = EXCLUDED.{name}"));
            insert + &on_conflict(target, &changes)
        }
        Action::Update if others.is_empty() => return None,
        // Keys with different texts can still be equal, such as 1.0 and 1.00. The last one wins.
        Action::Update => {
            let keys = target.list(keys, ", ", |n, _| format!("v{n}"));
            let changes = target.list(others, ", ", |n, name| format!("{name} = r.v{n}"));
            format!(
                "UPDATE {table} t SET {changes} FROM (SELECT DISTINCT ON ({keys}) {rows} ORDER BY {keys}, n DESC) r WHERE {matches}"
            )
        }
        Action::Delete => format!("DELETE FROM {table} t USING (SELECT {rows}) r WHERE {matches}"),
    })
}
