//! Runs a task's jobs in the database, and retries each until its result is known.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use ottla_connect::error::{ConnectError, ErrorKind};
use ottla_connect_sdk::base::denial::Denial;
use ottla_connect_sdk::clients::egress_policy::Guard;
use ottla_connect_sdk::clients::http::{Pauses, RequestError};

use super::batch::{Batch, Line};
use super::config::Config;
use super::mapper::Preparation;
use super::offsets::{Checked, Claim, Claimed, Offsets};
use super::session::{Failure, Session};
use super::sql::Dialect;
use super::table::Table;
use super::{ddl, postgres, redshift};

pub enum Job {
    Claim(Vec<Claim>),
    Prepare(Preparation),
    Write(Batch),
}

pub enum Done {
    Claimed(Vec<Claimed>),
    Prepared(Option<Table>),
    Written,
    /// Nothing is written, because of these lines. Their indexes ascend.
    Rejected(Vec<(usize, String)>),
    /// Nothing is written, because these partitions are not as the task left them.
    Lost(Vec<u64>),
    /// Nothing is written, because a column has changed since the values were checked against it.
    Stale,
}

/// How a transaction writes its rows. Each is tried after a row has failed the one before.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Method {
    AllAtOnce,
    Searching,
    /// For a row that fails only the commit.
    SearchingDeferred,
}

pub struct Writer {
    config: Arc<Config>,
    guard: Guard,
    group: String,
    session: Option<Session>,
}

impl Writer {
    pub fn new(config: Arc<Config>, guard: Guard, group: String) -> Writer {
        Writer {
            config,
            guard,
            group,
            session: None,
        }
    }

    pub fn is_disconnected(&self) -> bool {
        self.session.as_ref().is_some_and(Session::is_closed)
    }

    pub async fn run(&mut self, job: &Job) -> Result<Done, ConnectError> {
        let failed = |why: String| ConnectError::new(ErrorKind::Connect, why);
        let mut pauses = Pauses::new(self.config.retries.clone());
        loop {
            let why = match self.attempt(job).await {
                Ok(done) => return Ok(done),
                Err(Failure::Transient(why) | Failure::Locked(why)) => why,
                Err(Failure::Fatal(why)) => return self.stale_or(job, failed(why)).await,
                Err(Failure::Denied(why)) => {
                    let error = Denial::Destination.mark(failed(why));
                    return self.stale_or(job, error).await;
                }
                Err(Failure::Row { code, .. }) => {
                    let why = format!(
                        "the database rejected a transaction with SQLSTATE {code}, but none of its rows. See its log"
                    );
                    return Err(failed(why));
                }
            };
            let waited = pauses
                .wait(
                    &self.config.connector,
                    RequestError::new(&why),
                    Duration::ZERO,
                )
                .await;
            waited.map_err(|exhausted| failed(exhausted.to_string()))?;
        }
    }

    /// A statement also fails if its table or a column was dropped, which a restarted task can handle.
    async fn stale_or(&mut self, job: &Job, error: ConnectError) -> Result<Done, ConnectError> {
        if let Job::Write(batch) = job
            && let Ok(session) = Session::connect(&self.config, &self.guard).await
            && session.begin().await.is_ok()
            && let Ok(true) = is_stale(&session, batch).await
        {
            return Ok(Done::Stale);
        }
        Err(error)
    }

    async fn connect(&self) -> Result<Session, Failure> {
        let mut pauses = Pauses::new(self.config.connect_retries.clone());
        let session = loop {
            match Session::connect(&self.config, &self.guard).await {
                Err(Failure::Transient(why)) => {
                    let waited = pauses
                        .wait(
                            &self.config.connector,
                            RequestError::new(&why),
                            Duration::ZERO,
                        )
                        .await;
                    waited.map_err(|_| Failure::Transient(why))?;
                }
                connected => break connected?,
            }
        };
        self.offsets(&session).create_table().await?;
        Ok(session)
    }

    fn offsets<'a>(&'a self, session: &'a Session) -> Offsets<'a> {
        Offsets {
            session,
            group: &self.group,
        }
    }

    /// A failure drops the session, and with it the open transaction.
    async fn attempt(&mut self, job: &Job) -> Result<Done, Failure> {
        let session = match self.session.take().filter(|session| !session.is_closed()) {
            Some(session) => session,
            None => self.connect().await?,
        };
        let done = match job {
            Job::Claim(claims) => Done::Claimed(self.offsets(&session).claim(claims).await?),
            Job::Prepare(preparation) => Done::Prepared(prepare(&session, preparation).await?),
            Job::Write(batch) => self.write(&session, batch).await?,
        };
        self.session = Some(session);
        Ok(done)
    }

    async fn write(&self, session: &Session, batch: &Batch) -> Result<Done, Failure> {
        let mut result = self.transaction(session, batch, Method::AllAtOnce).await;
        for method in [Method::Searching, Method::SearchingDeferred] {
            if !matches!(result, Err(Failure::Row { .. })) {
                break;
            }
            session.execute("ROLLBACK").await?;
            session.begin().await?;
            let has_changed = is_stale(session, batch).await?;
            session.execute("ROLLBACK").await?;
            if has_changed {
                return Ok(Done::Stale);
            }
            if self.config.dialect == Dialect::Redshift {
                // It has no savepoints, and its rows do not depend on each other.
                let rejected = search(session, batch, ["BEGIN", "ROLLBACK", "ROLLBACK"]).await?;
                return if rejected.is_empty() {
                    result
                } else {
                    Ok(Done::Rejected(rejected))
                };
            }
            result = self.transaction(session, batch, method).await;
        }
        result
    }

    async fn transaction(
        &self,
        session: &Session,
        batch: &Batch,
        method: Method,
    ) -> Result<Done, Failure> {
        let offsets = self.offsets(session);
        session.begin().await?;
        let unwritten = match offsets.check(&batch.advances).await? {
            Checked::Applied => Some(Done::Written),
            Checked::Lost(partitions) => Some(Done::Lost(partitions)),
            Checked::Pending => write_rows(session, batch, method).await?,
        };
        match unwritten {
            Some(done) => session.execute("ROLLBACK").await.map(|()| done),
            None => offsets
                .advance(&batch.advances)
                .await
                .map(|()| Done::Written),
        }
    }
}

async fn prepare(session: &Session, preparation: &Preparation) -> Result<Option<Table>, Failure> {
    let (config, name, columns) = (&session.config, &preparation.table, &preparation.columns);
    session.begin().await?;
    let mut table = Table::describe(session, name).await?;
    if table.is_none() && config.creates && !columns.is_empty() {
        ddl::create(session, name, columns).await?;
        table = Table::describe(session, name).await?;
    }
    let may_alter =
        |kind: &str| config.evolves && kind != "v" && config.table_kinds.contains(&kind);
    if let Some(found) = table.as_ref().filter(|table| may_alter(&table.kind)) {
        ddl::evolve(session, found, columns).await?;
        table = Table::describe(session, name).await?;
    }
    session.execute("COMMIT").await?;
    Ok(table)
}

/// Returns why the transaction must not be committed, if it must not.
async fn write_rows(
    session: &Session,
    batch: &Batch,
    method: Method,
) -> Result<Option<Done>, Failure> {
    if method == Method::SearchingDeferred {
        session.execute("SET CONSTRAINTS ALL IMMEDIATE").await?;
    }
    if method == Method::AllAtOnce {
        apply(session, batch, &batch.lines).await?;
    } else {
        let steps = [
            "SAVEPOINT lines",
            "RELEASE lines",
            "ROLLBACK TO lines; RELEASE lines",
        ];
        let rejected = search(session, batch, steps).await?;
        if !rejected.is_empty() {
            return Ok(Some(Done::Rejected(rejected)));
        }
    }
    // The tables are locked now, so they cannot change before the commit.
    Ok(is_stale(session, batch).await?.then_some(Done::Stale))
}

async fn apply(session: &Session, batch: &Batch, lines: &[Line]) -> Result<(), Failure> {
    match session.config.dialect {
        Dialect::Postgres => postgres::write(session, batch, lines).await,
        Dialect::Redshift => redshift::write(session, batch, lines).await,
    }
}

/// Finds the lines that the database rejects. It writes them in order, in groups that halve after a failure and
/// double after a success.
async fn search(
    session: &Session,
    batch: &Batch,
    [begin, keep, undo]: [&str; 3],
) -> Result<Vec<(usize, String)>, Failure> {
    let (config, lines) = (&session.config, &batch.lines);
    let (mut rejected, mut next, mut size) = (Vec::new(), 0, lines.len().div_ceil(2));
    while next < lines.len() && (rejected.is_empty() || config.tolerates_errors) {
        size = size.min(lines.len() - next);
        session.execute(begin).await?;
        match apply(session, batch, &lines[next..next + size]).await {
            Ok(()) => {
                session.execute(keep).await?;
                (next, size) = (next + size, size * 2);
            }
            Err(Failure::Row { code, message }) => {
                session.execute(undo).await?;
                if size == 1 {
                    let table = &lines[next].target.table.name;
                    let why =
                        format!("the database rejected the row for {table} with SQLSTATE {code}");
                    rejected.push((
                        next,
                        if config.hides_row_errors {
                            why
                        } else {
                            format!("{why}: {message}")
                        },
                    ));
                    next += 1;
                }
                size = size.div_ceil(2);
            }
            Err(other) => return Err(other),
        }
    }
    Ok(rejected)
}

/// Whether a column that the batch writes is no longer as it was described. It needs a transaction, whose search
/// path decides how types are named.
async fn is_stale(session: &Session, batch: &Batch) -> Result<bool, Failure> {
    let mut by_table: HashMap<_, Vec<_>> = HashMap::new();
    let mut seen = HashSet::new();
    for run in batch
        .lines
        .chunk_by(|a, b| Arc::ptr_eq(&a.target, &b.target))
    {
        let target = &run[0].target;
        if seen.insert(Arc::as_ptr(target).addr()) {
            by_table.entry(&target.table.name).or_default().push(target);
        }
    }
    for (name, targets) in by_table {
        let Some(table) = Table::describe(session, name).await? else {
            return Ok(true);
        };
        for target in targets {
            if target.table.takes_copy != table.takes_copy
                || target.omitted(&target.table).ne(target.omitted(&table))
                || target
                    .columns()
                    .any(|column| !table.columns.contains(column))
            {
                return Ok(true);
            }
        }
    }
    Ok(false)
}
