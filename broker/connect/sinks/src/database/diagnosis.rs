//! Tells a record with a stray or missing field from a table whose columns were changed. Both give the same errors.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use ottla_connect_sdk::clients::http::Requests;

use super::batch::Batch;
use super::catalog;
use super::fault::Cause;
use super::search::Outcome;
use super::session::{Failure, Session};
use super::sql::{Dialect, TableName};

type Columns = HashMap<TableName, HashSet<String>>;

/// A changed table makes a task build a new sink, which is just when it needs to know the earlier columns.
static BY_TASK: Mutex<Vec<(Weak<Requests>, Filled)>> = Mutex::new(Vec::new());

/// The columns for which the task has had a field, since it started.
#[derive(Clone, Default)]
pub struct Filled(Arc<Mutex<Columns>>);

impl Filled {
    /// The sinks of a task share its requests, which identify it.
    pub fn of_task(requests: &Arc<Requests>) -> Filled {
        let task = Arc::downgrade(requests);
        let mut all = BY_TASK.lock().expect("no panic while it is held");
        all.retain(|(other, _)| other.strong_count() > 0);
        if let Some((_, filled)) = all.iter().find(|(other, _)| other.ptr_eq(&task)) {
            return filled.clone();
        }
        let filled = Filled::default();
        all.push((task, filled.clone()));
        filled
    }

    fn columns(&self) -> MutexGuard<'_, Columns> {
        self.0.lock().expect("no panic while it is held")
    }

    fn has(&self, table: &TableName, column: &str) -> bool {
        self.columns()[table]
            .iter()
            .any(|name| name.eq_ignore_ascii_case(column))
    }

    pub fn note(&self, batch: &Batch) {
        let mut columns = self.columns();
        for target in batch.targets() {
            let names = columns.entry(target.table.name.clone()).or_default();
            names.extend(target.columns().map(|column| column.name.clone()));
        }
    }

    /// Blames the table if the error can be due to an altered column that no record fills. The batch must be noted.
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
