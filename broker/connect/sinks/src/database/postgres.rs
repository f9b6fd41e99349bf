//! Writes rows to PostgreSQL in their order, so that triggers and foreign keys see every record.
//!
//! Values are never part of a statement: they are COPY data, or arrays in parameters.

use std::collections::HashSet;
use std::ops::Range;
use std::sync::Arc;

use super::batch::{Batch, Line, Target};
use super::config::Action;
use super::session::{Failure, Session};
use super::sql::{joined, quoted};

const CHUNK_BYTES: usize = 64 << 10;

pub async fn write(session: &Session, batch: &Batch, lines: &[Line]) -> Result<(), Failure> {
    let mut rest = lines;
    while let Some(first) = rest.first() {
        let target = &first.target;
        let copies = target.action == Action::Insert && target.table.takes_copy;
        let most = if copies {
            usize::MAX
        } else {
            session.config.batch_rows
        };
        let (run, later) = rest.split_at(run_length(batch, rest, most));
        rest = later;
        if copies {
            let statement = format!("COPY {} ({}) FROM STDIN", target.table.name, target.names());
            session.copy(&statement, &chunks(batch, run)).await?;
        } else if let Some(statement) = statement(target) {
            let mut columns = vec![Vec::with_capacity(run.len()); target.columns.len()];
            for line in run {
                for (column, value) in columns.iter_mut().zip(batch.values(line)) {
                    column.push(value);
                }
            }
            let arrays: Vec<Vec<_>> = columns
                .iter()
                .map(|column| column.iter().map(Option::as_deref).collect())
                .collect();
            session.execute_with(&statement, &arrays).await?;
        }
    }
    Ok(())
}

/// How many of the first lines one statement can write. It cannot change a row twice.
fn run_length(batch: &Batch, lines: &[Line], most: usize) -> usize {
    let target = &lines[0].target;
    let repeats_keys = matches!(target.action, Action::Insert | Action::Delete);
    let mut keys = HashSet::new();
    let belongs = |line: &&Line| {
        Arc::ptr_eq(&line.target, target)
            && (repeats_keys || keys.insert(Vec::from_iter(batch.cells(line).take(target.keys))))
    };
    lines.iter().take(most).take_while(belongs).count()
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

/// The statement that takes one array for each column. `None` if it would change nothing.
fn statement(target: &Target) -> Option<String> {
    let (table, count) = (&target.table.name, target.columns.len());
    let (keys, others) = (0..target.keys, target.keys..count);
    let values = target.columns().enumerate();
    let values = Vec::from_iter(values.map(|(n, column)| format!("u.c{n}::{}", column.cast)));
    let mut casts = Vec::from_iter((0..count).map(|n| format!("{} AS v{n}", values[n])));
    let mut names = target.names();
    // PostgreSQL checks NOT NULL before it looks for a conflict, so these get the values of the existing row.
    for column in target.omitted(&target.table) {
        let name = quoted(&column.name);
        let is_row = target.list(keys.clone(), " AND ", |n, key| {
            format!("t.{key} = {}", values[n])
        });
        casts.push(format!(
            "(SELECT t.{name} FROM {table} t WHERE {is_row} LIMIT 1)"
        ));
        names += &format!(", {name}");
    }
    let rows = format!(
        "{} FROM unnest({}) WITH ORDINALITY AS u({}, n)",
        joined(casts, ", "),
        joined((1..=count).map(|n| format!("${n}")), ", "),
        joined((0..count).map(|n| format!("c{n}")), ", ")
    );
    let insert = format!("INSERT INTO {table} ({names}) OVERRIDING SYSTEM VALUE SELECT {rows}");
    let matches = target.list(keys.clone(), " AND ", |n, name| {
        format!("t.{name} = r.v{n}")
    });
    Some(match target.action {
        Action::Insert => insert,
        Action::Upsert => {
            let keys = target.list(keys, ", ", |_, name| name);
            match target
                .list(others, ", ", |_, name| format!("{name} = EXCLUDED.{name}"))
                .as_str()
            {
                "" => format!("{insert} ON CONFLICT ({keys}) DO NOTHING"),
                changes => format!("{insert} ON CONFLICT ({keys}) DO UPDATE SET {changes}"),
            }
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
