//! Maps records to the columns of their tables, and encodes them.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_connect::data::{RawRecord, SinkRecord};

use super::batch::{NULL, Target, escape};
use super::config::{Action, Config};
use super::ddl::NewColumn;
use super::row::{Row, coordinates};
use super::sql::{Dialect, TableName};
use super::table::Table;
use super::value;

/// A record is rejected only by a description this recent, because someone may have changed the table for it.
const FRESH: Duration = Duration::from_secs(1);
const TABLES_MAX: usize = 10_000;
const PLANS_MAX: usize = 64;
/// Every table has them, and no other column can have their names.
const SYSTEM_COLUMNS: [&str; 6] = ["cmax", "cmin", "ctid", "tableoid", "xmax", "xmin"];

/// Asks the writer to describe a table, and to create or extend it if the connector may.
pub struct Preparation {
    pub topic: Arc<str>,
    pub table: TableName,
    /// Empty unless the record has a schema.
    pub columns: Vec<NewColumn>,
    record: Arc<RawRecord>,
}

pub enum Mapped {
    /// The text has a new line.
    Line(Arc<Target>),
    Skipped,
    /// The record must be mapped again after this.
    Waits(Preparation),
    Bad(String),
    /// No record of the topic can be written.
    Failed(String),
}

/// How rows with these fields are written.
struct Plan {
    names: Vec<String>,
    target: Arc<Target>,
    /// The field for each of the target's columns, or `None` for NULL.
    fields: Vec<Option<usize>>,
}

struct Known {
    name: TableName,
    table: Option<Arc<Table>>,
    described: Instant,
    /// The last one that was used is the first.
    plans: Vec<Plan>,
}

pub struct Mapper {
    config: Arc<Config>,
    by_topic: HashMap<Arc<str>, Known>,
    /// The record for which the last preparation was made.
    prepared_for: Option<Arc<RawRecord>>,
}

enum Obstacle {
    NoTable,
    NoColumn(String),
    Unfit(String),
    TableKind,
}

impl Plan {
    fn is_for(&self, row: &Row<'_>) -> bool {
        let names = row.fields.iter().map(|field| field.name);
        (self.target.action, self.target.keys) == (row.action, row.keys)
            && names.eq(self.names.iter().map(String::as_str))
    }

    fn new(
        row: &Row<'_>,
        table: &Arc<Table>,
        others: &[Plan],
        config: &Config,
    ) -> Result<Plan, Obstacle> {
        if !config.table_kinds.contains(&table.kind.as_str()) {
            return Err(Obstacle::TableKind);
        }
        let folded: Vec<_> = row
            .fields
            .iter()
            .map(|field| config.folded(field.name))
            .collect();
        let mut pairs: Vec<(usize, Option<usize>)> = Vec::new();
        for (field, column) in table.find(&folded).into_iter().enumerate() {
            let name = row.fields[field].name;
            let column = column.ok_or_else(|| Obstacle::NoColumn(name.to_owned()))?;
            if pairs.iter().any(|(taken, _)| *taken == column) {
                return Err(Obstacle::Unfit(format!(
                    "the field {name} and another one have the same column"
                )));
            }
            pairs.push((column, Some(field)));
        }
        // Objects with and without an optional field can then share one COPY.
        if row.action == Action::Insert
            && table.takes_copy
            && row.fields.iter().any(|field| field.schema.is_none())
        {
            for (index, column) in table.columns.iter().enumerate() {
                if column.is_nullable
                    && !column.has_default
                    && pairs.iter().all(|(taken, _)| *taken != index)
                {
                    pairs.push((index, None));
                }
            }
        }
        pairs[row.keys..].sort_unstable();
        let (columns, fields): (Vec<_>, _) = pairs.into_iter().unzip();
        let mut targets = others.iter().map(|plan| &plan.target);
        let same = targets.find(|target| {
            (target.action, target.keys, &target.columns) == (row.action, row.keys, &columns)
        });
        let new = || {
            Arc::new(Target {
                table: table.clone(),
                action: row.action,
                columns,
                keys: row.keys,
            })
        };
        Ok(Plan {
            names: row
                .fields
                .iter()
                .map(|field| field.name.to_owned())
                .collect(),
            target: same.cloned().unwrap_or_else(new),
            fields,
        })
    }

    fn encode(&self, row: &Row<'_>, config: &Config, out: &mut String) -> Result<(), String> {
        for (position, (column, field)) in self.target.columns().zip(&self.fields).enumerate() {
            if position > 0 {
                out.push('\t');
            }
            let start = out.len();
            let written = match field {
                Some(index) => value::write(&row.fields[*index], &column.kind, config, out),
                None => Ok(false),
            };
            // In PostgreSQL, a trigger may still replace the NULL.
            let needs_value =
                position < row.keys || !column.is_nullable && config.dialect == Dialect::Redshift;
            let checked = written.and_then(|is_value| match is_value {
                true => Ok(escape(out, start)?),
                false if needs_value => Err("the value is null".into()),
                false => {
                    out.push_str(NULL);
                    Ok(())
                }
            });
            checked.map_err(|why| {
                format!(
                    "column {} ({}) of {}: {why}",
                    column.name, column.cast, self.target.table.name
                )
            })?;
        }
        out.push('\n');
        Ok(())
    }
}

impl Known {
    fn encode(
        &mut self,
        row: &Row<'_>,
        config: &Config,
        out: &mut String,
    ) -> Result<Arc<Target>, Obstacle> {
        let table = self.table.as_ref().ok_or(Obstacle::NoTable)?;
        match self.plans.iter().position(|plan| plan.is_for(row)) {
            Some(index) => self.plans[..=index].rotate_right(1),
            None => {
                let plan = Plan::new(row, table, &self.plans, config)?;
                self.plans.truncate(PLANS_MAX - 1);
                self.plans.insert(0, plan);
            }
        }
        let (plan, start) = (&self.plans[0], out.len());
        plan.encode(row, config, out).map_err(|why| {
            out.truncate(start);
            Obstacle::Unfit(why)
        })?;
        Ok(plan.target.clone())
    }
}

/// The columns that the row needs, or why the sink cannot create them.
fn new_columns(row: &Row<'_>, config: &Config) -> Result<Vec<NewColumn>, String> {
    let mut columns: Vec<NewColumn> = Vec::new();
    for (index, field) in row.fields.iter().enumerate() {
        let column = NewColumn::of(field, index < row.keys, config);
        let column = column.ok_or("auto.create and auto.evolve need records with a schema")?;
        config.dialect.check_name(&column.name)?;
        if SYSTEM_COLUMNS.contains(&column.name.as_str())
            || column.name == "oid" && config.dialect == Dialect::Redshift
        {
            return Err(format!(
                "{} is the name of a system column; rename the field with ReplaceField",
                column.name
            ));
        }
        if columns.iter().any(|other| other.name == column.name) {
            return Err(format!("two fields would have the column {}", column.name));
        }
        columns.push(column);
    }
    Ok(columns)
}

impl Mapper {
    pub fn new(config: Arc<Config>) -> Mapper {
        Mapper {
            config,
            by_topic: HashMap::new(),
            prepared_for: None,
        }
    }

    pub fn prepared(&mut self, preparation: Preparation, table: Option<Table>) {
        if self.by_topic.len() >= TABLES_MAX {
            self.by_topic.clear();
        }
        let known = Known {
            name: preparation.table,
            table: table.map(Arc::new),
            described: Instant::now(),
            plans: Vec::new(),
        };
        self.by_topic.insert(preparation.topic, known);
        self.prepared_for = Some(preparation.record);
    }

    pub fn map(&mut self, record: &SinkRecord, out: &mut String) -> Mapped {
        let config = &*self.config;
        let no_table = |why: String| match config.records_choose_topic {
            true => Mapped::Bad(why),
            false => Mapped::Failed(why),
        };
        let coordinates = coordinates(record, config);
        let row = match Row::of(record, &coordinates, config) {
            Ok(Some(row)) => row,
            Ok(None) => return Mapped::Skipped,
            Err(why) => return Mapped::Bad(why),
        };
        let (table, obstacle, is_fresh) = match self.by_topic.get_mut(&record.topic) {
            Some(known) => match known.encode(&row, config, out) {
                Ok(target) => return Mapped::Line(target),
                Err(obstacle) => (
                    known.name.clone(),
                    obstacle,
                    known.described.elapsed() < FRESH,
                ),
            },
            None => match config.table_name(&record.topic) {
                Ok(table) => (table, Obstacle::NoTable, false),
                Err(why) => return no_table(why),
            },
        };
        let may_fix = match obstacle {
            Obstacle::NoTable => config.creates,
            Obstacle::NoColumn(_) => config.evolves,
            Obstacle::Unfit(_) | Obstacle::TableKind => false,
        };
        let columns = match row.action != Action::Delete && (config.creates || config.evolves) {
            true => new_columns(&row, config),
            false => Ok(Vec::new()),
        };
        let can_fix = may_fix && columns.as_ref().is_ok_and(|columns| !columns.is_empty());
        let is_prepared = self
            .prepared_for
            .as_ref()
            .is_some_and(|last| Arc::ptr_eq(last, &record.original));
        if !is_prepared && (can_fix || !is_fresh) {
            return Mapped::Waits(Preparation {
                topic: record.topic.clone(),
                table,
                columns: columns.unwrap_or_default(),
                record: record.original.clone(),
            });
        }
        let is_schemaless = row.fields.iter().any(|field| field.schema.is_none());
        match (obstacle, columns.err().filter(|_| may_fix)) {
            (Obstacle::Unfit(why), _) => Mapped::Bad(why),
            (Obstacle::NoColumn(name), why) => Mapped::Bad(format!(
                "{table} has no column for the field {name:.200}: {}",
                why.as_deref().unwrap_or("add the column, or leave the field out with fields.whitelist. auto.evolve adds all but key columns")
            )),
            (Obstacle::NoTable, _) if row.action == Action::Delete && config.creates => Mapped::Skipped,
            (Obstacle::NoTable, Some(why)) if !is_schemaless => Mapped::Bad(format!("cannot create {table}: {why}")),
            (Obstacle::NoTable, why) => no_table(format!(
                "the table {table} does not exist: {}",
                why.as_deref().unwrap_or("create it, or set auto.create=true")
            )),
            (Obstacle::TableKind, _) => no_table(format!("{table} is of a kind that table.types does not list")),
        }
    }
}
