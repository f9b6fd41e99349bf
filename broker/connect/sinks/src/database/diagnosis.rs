//! Decides whether the record or the table is at fault, where both give the same error.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard};

use ottla_connect_sdk::sinks::context::Surroundings;

use super::batch::Batch;
use super::catalog;
use super::config::Action;
use super::fault::Cause;
use super::search::Outcome;
use super::session::{Failure, Session};
use super::sql::{Dialect, TableName, quoted};
use super::table::{Generated, Table};

const UNIQUE_VIOLATION: &str = "23505";

type Columns = HashMap<TableName, HashSet<String>>;

/// The columns for which the task has had a field, since it started.
#[derive(Clone, Default)]
pub struct Filled(Arc<Mutex<Columns>>);

impl Filled {
    /// A changed table makes a task build a new sink, which is just when it needs to know the earlier columns.
    pub fn of_task(around: &Surroundings) -> Filled {
        let kept = around.kept.get_or_init(|| Box::new(Filled::default()));
        let filled = kept.downcast_ref::<Filled>();
        filled.expect("a task has one kind of sink").clone()
    }

    fn columns(&self) -> MutexGuard<'_, Columns> {
        self.0.lock().expect("no panic while it is held")
    }

    fn has(&self, table: &TableName, column: &str) -> bool {
        self.columns()[table]
            .iter()
            .any(|name| name.eq_ignore_ascii_case(column))
    }

    fn has_table(&self, table: &TableName) -> bool {
        self.columns().keys().any(|known| {
            known.name == table.name && (table.schema.is_none() || known.schema == table.schema)
        })
    }

    /// Whether the detail of a unique violation names one column that only its default fills, such as a sequence that is
    /// behind the table's rows.
    fn is_duplicate_default(&self, table: &Table, detail: &str) -> bool {
        let key = detail
            .split_once(")=(")
            .and_then(|(start, _)| start.split_once('('));
        table.columns.iter().any(|column| {
            key.is_some_and(|(_, name)| name == column.name || name == quoted(&column.name))
                && column.has_default
                && column.generated != Generated::Expression
                && !self.has(&table.name, &column.name)
        })
    }

    pub fn note(&self, batch: &Batch) {
        let mut columns = self.columns();
        for target in batch
            .targets()
            .iter()
            .filter(|target| target.table.exists())
        {
            let names = columns.entry(target.table.name.clone()).or_default();
            names.extend(target.columns().map(|column| column.name.clone()));
        }
    }

    /// Blames the table if the error can be due to a column that no record fills, or if the table is gone.
    /// The batch must be noted.
    pub async fn diagnose(
        &self,
        session: &Session,
        batch: &Batch,
        outcomes: &mut [Outcome],
    ) -> Result<(), Failure> {
        let mut unfilled = HashMap::new();
        for (line, outcome) in batch.lines.iter().zip(outcomes) {
            let Outcome::Rejected(fault) = outcome else {
                continue;
            };
            let table = &line.target.table.name;
            match &fault.cause {
                Cause::NoTable if self.has_table(table) => fault.cause = Cause::Table,
                Cause::NoTable => fault.cause = Cause::Record,
                Cause::Record if fault.code == UNIQUE_VIOLATION => {
                    if self.is_duplicate_default(&line.target.table, &fault.detail) {
                        fault.cause = Cause::Table;
                    } else if line.target.action != Action::Insert {
                        fault.cause = Cause::Taken;
                    }
                }
                Cause::Null(column) if self.has(table, column) => fault.cause = Cause::Record,
                Cause::NoColumn(field) if self.has(table, field) => fault.cause = Cause::Table,
                Cause::Null(_) | Cause::NoColumn(_)
                    if session.config.dialect == Dialect::Postgres =>
                {
                    if !unfilled.contains_key(table) {
                        let mut altered = catalog::altered_columns(session, table).await?;
                        altered.retain(|column| !self.has(table, column));
                        unfilled.insert(table, altered);
                    }
                    match &fault.cause {
                        Cause::Null(column) if unfilled[table].contains(column) => {
                            fault.cause = Cause::Table
                        }
                        Cause::NoColumn(_) if !unfilled[table].is_empty() => {
                            fault.cause = Cause::LostColumn
                        }
                        _ => {}
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }
}
