//! Maps records to the columns of their tables, and encodes them.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_connect::data::{RawRecord, SinkRecord, Value};

use super::batch::{NULL, Target, escape};
use super::config::{Action, Config};
use super::ddl::NewColumn;
use super::fault::{Cause, Fault};
use super::names::{LongNames, route};
use super::row::{Row, coordinates};
use super::sql::{Dialect, TableName, quoted};
use super::table::{Generated, Table};
use super::value;

/// A record is rejected only by a description this recent, because someone may have changed the table for it.
const FRESH: Duration = Duration::from_secs(1);
const TABLES_MAX: usize = 10_000;
const PLANS_MAX: usize = 64;
/// Every table has them, and no other column can have their names.
const SYSTEM_COLUMNS: [&str; 6] = ["cmax", "cmin", "ctid", "tableoid", "xmax", "xmin"];

/// Asks the writer to describe a table, and to create or extend it if the connector may.
pub struct Preparation {
    route: String,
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
    /// The record does not fit its table, which may be at fault. The target has the columns of its fields.
    Refused(Arc<Target>, Box<Fault>),
    /// No record of the topic can be written.
    Failed(String),
}

/// How rows with these fields are written.
struct Plan {
    names: Vec<String>,
    /// How many of the names are the primary key.
    keys: usize,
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
    by_route: HashMap<String, Known>,
    long_names: LongNames,
    /// The record for which the last preparation was made.
    prepared_for: Option<Arc<RawRecord>>,
}

enum Obstacle {
    NoTable,
    NoColumn(String),
    Unfit(String),
    TableKind,
}

/// Objects with and without an optional field can share one COPY, if NULL stands for the fields that earlier ones had.
fn pads(row: &Row<'_>, table: &Table) -> bool {
    row.action == Action::Insert
        && table.takes_copy
        && row.fields.iter().any(|field| field.schema.is_none())
}

impl Plan {
    fn is_for(&self, row: &Row<'_>) -> bool {
        let names = row.fields.iter().map(|field| field.name);
        (self.target.action, self.keys) == (row.action, row.keys)
            && names.eq(self.names.iter().map(String::as_str))
    }

    fn new(
        row: &Row<'_>,
        table: &Arc<Table>,
        others: &[Plan],
        long_names: &mut LongNames,
        config: &Config,
    ) -> Result<Plan, Obstacle> {
        if !config.table_kinds.contains(&table.kind.as_str()) {
            return Err(Obstacle::TableKind);
        }
        let folded: Vec<_> = row
            .fields
            .iter()
            .map(|field| config.identifier(field.name))
            .collect();
        let mut pairs: Vec<(usize, Option<usize>)> = Vec::new();
        for (field, column) in table.find(&folded).into_iter().enumerate() {
            let name = row.fields[field].name;
            let column = column.or_else(|| table.find_one(row.fields[field].former_name(config)?));
            let column = column.ok_or_else(|| Obstacle::NoColumn(name.to_owned()))?;
            if pairs.iter().any(|(taken, _)| *taken == column) {
                return Err(Obstacle::Unfit(format!(
                    "the field {name} and another one have the same column"
                )));
            }
            let place = || format!("{}.{}", table.name, quoted(&table.columns[column].name));
            long_names
                .claim(place, name, config.dialect)
                .map_err(Obstacle::Unfit)?;
            pairs.push((column, Some(field)));
        }
        let is_key = |field: Option<usize>| field.is_some_and(|field| field < row.keys);
        let inserts = row.action == Action::Insert;
        pairs.retain(|(column, field)| match table.columns[*column].generated {
            Generated::No => true,
            Generated::Identity => inserts || is_key(*field),
            Generated::Expression => !inserts && is_key(*field),
        });
        if pairs.is_empty() {
            return Err(Obstacle::Unfit(
                "the record has only fields of generated columns".into(),
            ));
        }
        let keys = pairs.iter().filter(|(_, field)| is_key(*field)).count();
        if pads(row, table) {
            for (index, column) in table.columns.iter().enumerate() {
                if column.is_nullable
                    && !column.has_default
                    && pairs.iter().all(|(taken, _)| *taken != index)
                    && others
                        .iter()
                        .any(|plan| plan.target.columns.contains(&index))
                {
                    pairs.push((index, None));
                }
            }
        }
        pairs[keys..].sort_unstable();
        let (columns, fields): (Vec<_>, _) = pairs.into_iter().unzip();
        let mut targets = others.iter().map(|plan| &plan.target);
        let same = targets.find(|target| {
            (target.action, target.keys, &target.columns) == (row.action, keys, &columns)
        });
        let new = || {
            Arc::new(Target {
                table: table.clone(),
                action: row.action,
                columns,
                keys,
            })
        };
        Ok(Plan {
            names: row
                .fields
                .iter()
                .map(|field| field.name.to_owned())
                .collect(),
            keys: row.keys,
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
            let needs_value = position < self.target.keys
                || !column.is_nullable && config.dialect == Dialect::Redshift;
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
    fn refuse(&self, row: &Row<'_>, cause: Cause, why: String, config: &Config) -> Mapped {
        if matches!(cause, Cause::Record | Cause::NoTable) && !config.tolerates_errors {
            return Mapped::Bad(why);
        }
        let missing = || Arc::new(Table::missing(self.name.clone()));
        let table = self.table.clone().unwrap_or_else(missing);
        let names = Vec::from_iter(row.fields.iter().map(|field| config.identifier(field.name)));
        let columns = table.find(&names).into_iter().flatten().collect();
        let target = Target {
            table,
            action: row.action,
            columns,
            keys: 0,
        };
        Mapped::Refused(Arc::new(target), Fault::own(cause, config.worded(why)))
    }

    fn encode(
        &mut self,
        row: &Row<'_>,
        long_names: &mut LongNames,
        config: &Config,
        out: &mut String,
    ) -> Result<Arc<Target>, Obstacle> {
        let table = self.table.as_ref().ok_or(Obstacle::NoTable)?;
        match self.plans.iter().position(|plan| plan.is_for(row)) {
            Some(index) => self.plans[..=index].rotate_right(1),
            None => {
                let plan = Plan::new(row, table, &self.plans, long_names, config)?;
                if pads(row, table) {
                    for column in plan
                        .target
                        .columns()
                        .filter(|column| column.is_nullable && !column.has_default)
                    {
                        self.plans.retain(|other| {
                            other.target.columns().any(|own| own.name == column.name)
                        });
                    }
                }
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
            by_route: HashMap::new(),
            long_names: LongNames::default(),
            prepared_for: None,
        }
    }

    pub fn forget_tables(&mut self) {
        self.by_route.clear();
        self.prepared_for = None;
    }

    pub fn prepared(&mut self, preparation: Preparation, table: Option<Table>) {
        if self.by_route.len() >= TABLES_MAX {
            self.by_route.clear();
        }
        let known = Known {
            name: preparation.table,
            table: table.map(Arc::new),
            described: Instant::now(),
            plans: Vec::new(),
        };
        self.by_route.insert(preparation.route, known);
        self.prepared_for = Some(preparation.record);
    }

    pub fn map(&mut self, record: &SinkRecord, out: &mut String) -> Mapped {
        match self.map_row(record, out) {
            Mapped::Bad(why) => Mapped::Bad(self.config.worded(why)),
            Mapped::Failed(why) => Mapped::Failed(self.config.worded(why)),
            other => other,
        }
    }

    fn map_row(&mut self, record: &SinkRecord, out: &mut String) -> Mapped {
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
        let route = match route(record, &config.source_fields) {
            Ok(route) => route,
            Err(why) => return Mapped::Bad(why),
        };
        let (table, obstacle, is_fresh) = match self.by_route.get_mut(&*route) {
            Some(known) => match known.encode(&row, &mut self.long_names, config, out) {
                Ok(target) => return Mapped::Line(target),
                Err(obstacle) => (
                    known.name.clone(),
                    obstacle,
                    known.described.elapsed() < FRESH,
                ),
            },
            None => match config.table_name(&route) {
                Ok(table) => match config.claim_table(&route, &table, &mut self.long_names) {
                    Ok(()) => (table, Obstacle::NoTable, false),
                    Err(why) => return no_table(why),
                },
                Err(why) if !config.source_fields.is_empty() => return Mapped::Bad(why),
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
                route: route.into_owned(),
                table,
                columns: columns.unwrap_or_default(),
                record: record.original.clone(),
            });
        }
        let is_schemaless = row.fields.iter().any(|field| field.schema.is_none());
        let refuse = |cause, why| self.by_route[&*route].refuse(&row, cause, why, config);
        let is_unnamable = may_fix && columns.is_err() && !is_schemaless;
        let no_column = |name: &str| {
            if is_unnamable {
                Cause::Record
            } else if is_schemaless
                || config.records_choose_topic
                || !matches!(record.value.value, Value::Struct(_))
            {
                Cause::NoColumn(config.identifier(name))
            } else {
                // Every record of its schema has the field.
                Cause::Table
            }
        };
        match (obstacle, columns.err().filter(|_| may_fix)) {
            (Obstacle::Unfit(why), _) => refuse(Cause::Record, why),
            (Obstacle::NoColumn(name), why) => refuse(no_column(&name), format!(
                "{table} has no column for the field {name:.200}: {}",
                why.as_deref().unwrap_or("add the column, or leave the field out with fields.whitelist. auto.evolve adds all but key columns")
            )),
            (Obstacle::NoTable, _) if row.action == Action::Delete && config.creates => Mapped::Skipped,
            (Obstacle::NoTable, Some(why)) if !is_schemaless => Mapped::Bad(format!("cannot create {table}: {why}")),
            (Obstacle::NoTable, why) => {
                let remedy = why.as_deref().unwrap_or("create it, or set auto.create=true");
                let why = format!("the table {table} does not exist: {remedy}");
                match config.records_choose_topic {
                    true => refuse(Cause::NoTable, why),
                    false => Mapped::Failed(why),
                }
            }
            (Obstacle::TableKind, _) => no_table(format!("{table} is of a kind that table.types does not list")),
        }
    }
}
