//! Finds the lines of a batch that the database rejects, and writes the others in the open transaction.

use std::collections::{HashMap, HashSet};

use ottla_connect_sdk::sinks::blame::Streaks;

use super::batch::Batch;
use super::fault::{Cause, Fault};
use super::postgres::Statements;
use super::redshift;
use super::session::{Failure, Session};
use super::sql::{Dialect, TableName};

/// Each postponed line costs round trips, and a line in the database's log.
const POSTPONED_MAX: usize = 3000;
/// The most lines that are written again to tell cycles from orphans.
const CYCLE_LINES_MAX: usize = 10_000;
const IMMEDIATE: &str = "SET CONSTRAINTS ALL IMMEDIATE";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// An earlier line of its partition has ended the search there.
    Untried,
    Accepted,
    Rejected(Box<Fault>),
}

impl Outcome {
    pub fn fault(&self) -> Option<&Fault> {
        match self {
            Outcome::Rejected(fault) => Some(fault),
            Outcome::Untried | Outcome::Accepted => None,
        }
    }
}

struct Search<'a> {
    session: &'a Session,
    batch: &'a Batch,
    statements: Statements<'a>,
    /// Whether deferred constraints are checked after each statement.
    is_deferred: bool,
    outcomes: Vec<Outcome>,
    streaks: Streaks,
    /// By partition, the last line that is worth trying.
    ends: HashMap<u64, usize>,
}

/// The transaction may be committed if no line is rejected.
pub async fn search(
    session: &Session,
    batch: &Batch,
    is_deferred: bool,
) -> Result<Vec<Outcome>, Failure> {
    let mut search = Search {
        session,
        batch,
        statements: Statements::new(session, batch),
        is_deferred,
        outcomes: vec![Outcome::Untried; batch.lines.len()],
        streaks: Streaks::default(),
        ends: HashMap::new(),
    };
    if is_deferred {
        session.execute(IMMEDIATE).await?;
    }
    let mut left = search
        .settle(Vec::from_iter(0..batch.lines.len()), true)
        .await?;
    let Some(&first) = left.first() else {
        return Ok(search.outcomes);
    };
    // Nothing is committed now, so the order no longer matters. What follows only clears lines of suspicion.
    let rejection = search.outcomes[first].clone();
    if left.iter().any(|n| search.outcomes[*n] == Outcome::Untried) {
        left = search.settle(left, false).await?;
    }
    if is_deferred {
        search.clear_cycles(left).await?;
    }
    if search
        .outcomes
        .iter()
        .all(|outcome| outcome.fault().is_none())
    {
        search.outcomes[first] = rejection;
    }
    Ok(search.outcomes)
}

impl<'a> Search<'a> {
    /// The same for keys that a column may take as equal, such as `1.0` and `1`, or `A` and `a`.
    fn key(&self, index: usize) -> Option<(&'a TableName, Vec<String>)> {
        let line = &self.batch.lines[index];
        let plain = |cell: &str| match cell.contains('.') {
            true => cell
                .trim_end_matches(['0', ' '])
                .trim_end_matches('.')
                .to_lowercase(),
            false => cell.trim_end().to_lowercase(),
        };
        let cells = line.target.columns.iter().zip(self.batch.cells(line));
        let mut cells = Vec::from_iter(cells.take(line.target.keys));
        cells.sort_unstable();
        let key = Vec::from_iter(cells.into_iter().map(|(_, cell)| plain(cell)));
        (!key.is_empty()).then_some((&line.target.table.name, key))
    }

    async fn write(&mut self, indexes: &[usize], defers: bool) -> Result<(), Failure> {
        if defers {
            self.session.execute("SET CONSTRAINTS ALL DEFERRED").await?;
        }
        let runs = Vec::from_iter(indexes.chunk_by(|a, b| a + 1 == *b));
        for run in runs {
            let lines = &self.batch.lines[run[0]..][..run.len()];
            match self.session.config.dialect {
                Dialect::Postgres => self.statements.write(lines).await?,
                Dialect::Redshift => redshift::write(self.session, self.batch, lines).await?,
            }
        }
        if defers {
            self.session.execute(IMMEDIATE).await?;
        }
        Ok(())
    }

    /// Writes all of these lines, or none.
    async fn attempt(
        &mut self,
        indexes: &[usize],
        defers: bool,
    ) -> Result<Option<Box<Fault>>, Failure> {
        let [begin, keep, undo] = match self.session.config.dialect {
            Dialect::Postgres => [
                "SAVEPOINT lines",
                "RELEASE lines",
                "ROLLBACK TO lines; RELEASE lines",
            ],
            // It has no savepoints, and its rows do not depend on each other.
            Dialect::Redshift => ["BEGIN", "ROLLBACK", "ROLLBACK"],
        };
        self.session.execute(begin).await?;
        match self.write(indexes, defers).await {
            Ok(()) => {
                for index in indexes {
                    self.outcomes[*index] = Outcome::Accepted;
                }
                let last = &self.batch.lines[indexes[indexes.len() - 1]];
                self.streaks.accepted(&last.target.destination());
                self.session.execute(keep).await.map(|()| None)
            }
            Err(Failure::Row(fault)) => self.session.execute(undo).await.map(|()| Some(fault)),
            Err(other) => Err(other),
        }
    }

    /// Tries postponed lines again for as long as other lines are written after them. Returns those that remain.
    async fn settle(
        &mut self,
        mut pending: Vec<usize>,
        keeps_order: bool,
    ) -> Result<Vec<usize>, Failure> {
        loop {
            let postponed = self.pass(&pending, keeps_order).await?;
            let may_help = |n: &usize| {
                postponed.first().is_some_and(|first| n > first)
                    && self.outcomes[*n] == Outcome::Accepted
            };
            if !pending.iter().any(may_help) {
                return Ok(postponed);
            }
            pending = postponed;
        }
    }

    /// Writes lines in groups that halve after a failure and double after a success. It postpones those that may need
    /// a later line, and with `keeps_order` also the later lines of their keys.
    async fn pass(&mut self, mut rest: &[usize], keeps_order: bool) -> Result<Vec<usize>, Failure> {
        let lines = &self.batch.lines;
        let (mut postponed, mut keys, mut size) =
            (Vec::new(), HashSet::new(), rest.len().div_ceil(2));
        while let Some(&first) = rest.first() {
            let is_ended = |n: usize| {
                self.ends
                    .get(&lines[n].partition)
                    .is_some_and(|end| n > *end)
            };
            let follows =
                |n: usize| !keys.is_empty() && self.key(n).is_some_and(|key| keys.contains(&key));
            if is_ended(first) || follows(first) {
                postponed.extend((!is_ended(first)).then_some(first));
                self.outcomes[first] = Outcome::Untried;
                rest = &rest[1..];
                continue;
            }
            let is_ready =
                |n: &&usize| lines[**n].refusal.is_none() && !is_ended(**n) && !follows(**n);
            let count = rest.iter().take(size).take_while(is_ready).count();
            let fault = match count {
                0 => lines[first].refusal.clone(),
                _ => self.attempt(&rest[..count], false).await?,
            };
            match fault {
                None => (rest, size) = (&rest[count..], size.max(count * 2)),
                Some(_) if count > 1 => size = count.div_ceil(2),
                Some(fault) => {
                    if self.reject(first, fault, postponed.len()) {
                        postponed.push(first);
                        keys.extend(self.key(first).filter(|_| keeps_order));
                    }
                    rest = &rest[1..];
                }
            }
        }
        Ok(postponed)
    }

    /// Returns whether the line is postponed. The search ends for its partition if the task will not get past it.
    fn reject(&mut self, index: usize, fault: Box<Fault>, postponed: usize) -> bool {
        let (config, line) = (&self.session.config, &self.batch.lines[index]);
        let may_wait =
            fault.cause == Cause::Reference || self.is_deferred && fault.cause != Cause::Table;
        let ends = if may_wait {
            postponed >= POSTPONED_MAX
        } else {
            let (streak, limit) = (
                self.streaks.rejected(&line.target.destination()),
                config.policy.limit,
            );
            limit > 0 && (fault.cause == Cause::Table || streak > limit)
                || fault.cause == Cause::Record && !config.tolerates_errors
        };
        if ends {
            self.ends.insert(line.partition, index);
        }
        self.outcomes[index] = Outcome::Rejected(fault);
        may_wait && !ends
    }

    /// Rows that refer to each other fail one by one, but not together. An orphan gives the same error both ways.
    async fn clear_cycles(&mut self, mut left: Vec<usize>) -> Result<(), Failure> {
        let mut written = 0;
        while left.len() > 1 && written < CYCLE_LINES_MAX {
            let before = left.len();
            written += before;
            if let Some(fault) = self.attempt(&left, true).await? {
                left.retain(|n| self.outcomes[*n].fault() != Some(&*fault));
            }
            if left.len() == before {
                break;
            }
        }
        Ok(())
    }
}
