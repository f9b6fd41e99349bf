//! Tells a record with a stray or missing field from a table whose columns were changed. Both give the same errors.

use std::collections::{HashMap, HashSet};

use super::batch::Batch;
use super::catalog;
use super::fault::Cause;
use super::search::Outcome;
use super::session::{Failure, Session};
use super::sql::{Dialect, TableName};

/// The columns for which the task has had a field, since it started.
#[derive(Default)]
pub struct Filled(HashMap<TableName, HashSet<String>>);

impl Filled {
    pub fn note(&mut self, batch: &Batch) {
        for target in batch.targets() {
            let names = self.0.entry(target.table.name.clone()).or_default();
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
            let filled = &self.0[table];
            match &fault.cause {
                Cause::Null(column) if filled.contains(column) => fault.cause = Cause::Record,
                Cause::Null(_) | Cause::NoColumn if session.config.dialect == Dialect::Postgres => {
                    if !unfilled.contains_key(table) {
                        let mut altered = catalog::altered_columns(session, table).await?;
                        altered.retain(|column| !filled.contains(column));
                        unfilled.insert(table, altered);
                    }
                    match &fault.cause {
                        Cause::Null(column) if unfilled[table].contains(column) => {
                            fault.cause = Cause::Table
                        }
                        Cause::NoColumn if !unfilled[table].is_empty() => {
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
