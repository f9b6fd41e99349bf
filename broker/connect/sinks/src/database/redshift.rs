//! Writes rows to Redshift, in few statements because each is slow.
//!
//! Redshift enforces no keys, so upserts join a temporary table. It has no triggers either, so only the order of
//! each key's records matters.

use std::collections::HashMap;
use std::sync::Arc;

use super::batch::{Batch, Line, Target};
use super::config::Action;
use super::session::{Failure, Session};
use super::sql::{Dialect, joined, quoted};
use super::table::{Column, ColumnType};

const STAGE: &str = "ottla_stage";
/// A statement may have 16 MB.
const STATEMENT_BYTES: usize = 4 << 20;

/// The lines of each statement, in the order in which they must run. Overwritten lines are left out.
pub fn groups<'a>(batch: &Batch, lines: &'a [Line]) -> Vec<Vec<&'a Line>> {
    // Each step of a key has the lines that one statement writes.
    let mut steps_by_key: Vec<Vec<Vec<&Line>>> = Vec::new();
    let mut indexes = HashMap::new();
    for line in lines {
        let target = &line.target;
        // Redshift ignores trailing blanks when it compares.
        let key: Vec<_> = batch
            .cells(line)
            .take(target.keys)
            .map(|cell| cell.trim_end_matches(' '))
            .collect();
        let index = *indexes
            .entry((&target.table.name, key))
            .or_insert(steps_by_key.len());
        if index == steps_by_key.len() {
            steps_by_key.push(Vec::new());
        }
        let steps = &mut steps_by_key[index];
        if target.action == Action::Delete {
            steps.clear();
        }
        let is_unkeyed = target.keys == 0;
        let mut candidates = steps
            .iter_mut()
            .rev()
            .take(if is_unkeyed { usize::MAX } else { 1 });
        match candidates.find(|step| Arc::ptr_eq(&step[0].target, target)) {
            Some(step) if target.action == Action::Insert => step.push(line),
            Some(step) => step[0] = line,
            None => steps.push(vec![line]),
        }
    }
    let mut groups: Vec<(usize, Vec<&Line>)> = Vec::new();
    for (round, step) in steps_by_key
        .into_iter()
        .flat_map(|steps| steps.into_iter().enumerate())
    {
        let is_same = |(other, group): &&mut (usize, Vec<&Line>)| {
            *other == round && Arc::ptr_eq(&group[0].target, &step[0].target)
        };
        match groups.iter_mut().find(is_same) {
            Some((_, group)) => group.extend(step),
            None => groups.push((round, step)),
        }
    }
    groups.sort_by_key(|(round, _)| *round);
    groups.into_iter().map(|(_, group)| group).collect()
}

pub async fn write(session: &Session, batch: &Batch, lines: &[Line]) -> Result<(), Failure> {
    for group in groups(batch, lines) {
        let target = &group[0].target;
        if target.action == Action::Insert {
            load(session, &target.table.name.to_string(), batch, &group).await?;
            continue;
        }
        let columns = target
            .columns()
            .map(|column| format!("{} {}", quoted(&column.name), column.cast));
        let create = format!("CREATE TEMP TABLE {STAGE} ({})", joined(columns, ", "));
        session.execute(&create).await?;
        load(session, STAGE, batch, &group).await?;
        // TRUNCATE would commit the transaction.
        for statement in merge(target)
            .into_iter()
            .chain([format!("DROP TABLE {STAGE}")])
        {
            session.execute(&statement).await?;
        }
    }
    Ok(())
}

fn merge(target: &Target) -> Vec<String> {
    let (table, names) = (&target.table.name, target.names());
    let matches = target.list(0..target.keys, " AND ", |_, name| {
        format!("{table}.{name} = {STAGE}.{name}")
    });
    let changes = target.list(target.keys..target.columns.len(), ", ", |_, name| {
        format!("{name} = {STAGE}.{name}")
    });
    let mut statements = Vec::new();
    if !changes.is_empty() {
        statements.push(format!(
            "UPDATE {table} SET {changes} FROM {STAGE} WHERE {matches}"
        ));
    }
    match target.action {
        Action::Delete => {
            statements.push(format!("DELETE FROM {table} USING {STAGE} WHERE {matches}"))
        }
        Action::Upsert => statements.extend([
            format!("DELETE FROM {STAGE} USING {table} WHERE {matches}"),
            format!("INSERT INTO {table} ({names}) SELECT {names} FROM {STAGE}"),
        ]),
        Action::Insert | Action::Update => {}
    }
    statements
}

fn expression(column: &Column, value: Option<&str>) -> String {
    match (
        value.map(|text| Dialect::Redshift.literal(text)),
        &column.kind,
    ) {
        (Some(literal), ColumnType::Json) => format!("JSON_PARSE({literal})"),
        (Some(literal), ColumnType::Bytes) => format!("FROM_HEX({literal})"),
        (literal, _) => format!(
            "CAST({} AS {})",
            literal.as_deref().unwrap_or("NULL"),
            column.cast
        ),
    }
}

async fn load(
    session: &Session,
    table: &str,
    batch: &Batch,
    lines: &[&Line],
) -> Result<(), Failure> {
    let target = &lines[0].target;
    let destination = format!("{table} ({})", target.names());
    if let Some(staging) = &session.config.staging {
        return staging.copy(session, &destination, batch, lines).await;
    }
    let (mut rows, mut bytes) = (Vec::new(), 0);
    for (index, line) in lines.iter().enumerate() {
        let values = target.columns().zip(batch.values(line));
        let row = joined(
            values.map(|(column, value)| expression(column, value.as_deref())),
            ", ",
        );
        bytes += row.len();
        rows.push(format!("({row})"));
        if index + 1 == lines.len()
            || rows.len() >= session.config.batch_rows
            || bytes >= STATEMENT_BYTES
        {
            let statement = format!(
                "INSERT INTO {destination} VALUES {}",
                joined(rows.drain(..), ", ")
            );
            session.execute(&statement).await?;
            bytes = 0;
        }
    }
    Ok(())
}
