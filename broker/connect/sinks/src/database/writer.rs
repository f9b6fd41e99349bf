//! Runs a task's jobs in the database, and retries each until its result is known.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_connect::error::{ConnectError, ErrorKind};
use ottla_connect_sdk::base::denial::Denial;
use ottla_connect_sdk::clients::egress_policy::Guard;
use ottla_connect_sdk::clients::http::{Pauses, RequestError, Retries};
use ottla_connect_sdk::sinks::context::Surroundings;

use super::batch::{Attempt, Batch};
use super::config::Config;
use super::diagnosis::Filled;
use super::mapper::Preparation;
use super::offsets::{Checked, Claim, Claimed, Offsets};
use super::postgres::Statements;
use super::search::{Outcome, search};
use super::session::{Failure, Session};
use super::sql::Dialect;
use super::table::Table;
use super::{ddl, redshift};

pub enum Job {
    Claim(Vec<Claim>),
    Prepare(Preparation),
    Write(Batch),
}

pub enum Done {
    Claimed(Vec<Claimed>),
    Prepared(Option<Table>),
    Written,
    /// Nothing is written, because some lines are rejected. There is an outcome for each line.
    Rejected(Vec<Outcome>),
    /// The batch needs fewer lines. If its commit has timed out, the next check of the offsets shows the result.
    TooLarge,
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
    sessions: u64,
    /// `None` in a replay, whose records are no sample of the topic.
    filled: Option<Filled>,
    /// The backoff while batches shrink, which `max.retries` does not limit.
    shrinking: Option<Pauses>,
}

impl Writer {
    pub fn new(config: Arc<Config>, around: &Surroundings, group: String) -> Writer {
        Writer {
            filled: (!around.is_replay).then(|| Filled::of_task(around)),
            config,
            guard: around.guard.clone(),
            group,
            session: None,
            sessions: 0,
            shrinking: None,
        }
    }

    pub fn reconnects(&self) -> u64 {
        self.sessions.saturating_sub(1)
    }

    pub fn is_disconnected(&self) -> bool {
        self.session.as_ref().is_some_and(Session::is_closed)
    }

    pub async fn run(&mut self, job: &Job) -> Result<Done, ConnectError> {
        let failed = |why: String| ConnectError::new(ErrorKind::Connect, why);
        let mut pauses = Pauses::new(self.config.retries.clone());
        let shrinking = self.shrinking.take();
        if let (Job::Write(batch), Some(filled)) = (job, &self.filled) {
            filled.note(batch);
        }
        loop {
            let why = match self.attempt(job).await {
                Ok(done) => return Ok(done),
                Err(Failure::TooLarge(why)) if matches!(job, Job::Write(batch) if batch.lines.len() > 1) =>
                {
                    let retries = Retries {
                        most: u32::MAX,
                        ..self.config.retries.clone()
                    };
                    let pauses = self
                        .shrinking
                        .insert(shrinking.unwrap_or_else(|| Pauses::new(retries)));
                    let _ = pauses
                        .wait(
                            &self.config.connector,
                            RequestError::new(why),
                            Duration::ZERO,
                        )
                        .await;
                    return Ok(Done::TooLarge);
                }
                Err(Failure::Transient(why) | Failure::Locked(why) | Failure::TooLarge(why)) => why,
                Err(Failure::Fatal(why)) => return self.stale_or(job, failed(why)).await,
                Err(Failure::Denied(why)) => {
                    let error = Denial::Destination.mark(failed(why));
                    return self.stale_or(job, error).await;
                }
                Err(Failure::Row(fault)) => {
                    let code = fault.code;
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

    async fn connect(&mut self) -> Result<Session, Failure> {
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
        self.offsets(&session)
            .create_table()
            .await
            .map_err(Failure::without_rows)?;
        self.sessions += 1;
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
        let mut done = self.write_or_search(session, batch).await?;
        if let Done::Rejected(outcomes) = &mut done {
            session.begin().await?;
            if let Some(filled) = &self.filled {
                filled.diagnose(session, batch, outcomes).await?;
            }
            if is_stale(session, batch).await? {
                done = Done::Stale;
            }
            session.execute("ROLLBACK").await?;
        }
        Ok(done)
    }

    async fn write_or_search(&self, session: &Session, batch: &Batch) -> Result<Done, Failure> {
        let is_redshift = self.config.dialect == Dialect::Redshift;
        if batch.lines.iter().any(|line| line.refusal.is_some()) {
            if batch.attempt == Attempt::Retry && !is_redshift {
                return self.transaction(session, batch, Method::Searching).await;
            }
            // The database most likely accepts the other lines, and asking it would write them twice.
            let refusals = batch.lines.iter().map(|line| line.refusal.clone());
            return Ok(Done::Rejected(
                refusals
                    .map(|fault| fault.map_or(Outcome::Accepted, Outcome::Rejected))
                    .collect(),
            ));
        }
        let mut result = self.transaction(session, batch, Method::AllAtOnce).await;
        for method in [Method::Searching, Method::SearchingDeferred] {
            if !matches!(result, Err(Failure::Row(_))) {
                break;
            }
            session.execute("ROLLBACK").await?;
            if is_redshift {
                return rejected(search(session, batch, false).await?).map_or(result, Ok);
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
        let unwritten = match offsets
            .check(&batch.advances)
            .await
            .map_err(Failure::without_rows)?
        {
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
    if method != Method::AllAtOnce {
        let outcomes = search(session, batch, method == Method::SearchingDeferred).await?;
        if let Some(done) = rejected(outcomes) {
            return Ok(Some(done));
        }
    } else if session.config.dialect == Dialect::Postgres {
        Statements::new(session, batch).write(&batch.lines).await?;
    } else {
        redshift::write(session, batch, &batch.lines).await?;
    }
    // The tables are locked now, so they cannot change before the commit.
    Ok(is_stale(session, batch).await?.then_some(Done::Stale))
}

fn rejected(outcomes: Vec<Outcome>) -> Option<Done> {
    let has_fault = outcomes.iter().any(|outcome| outcome.fault().is_some());
    has_fault.then_some(Done::Rejected(outcomes))
}

/// Whether a column that the batch writes is no longer as it was described. It needs a transaction, whose search
/// path decides how types are named.
async fn is_stale(session: &Session, batch: &Batch) -> Result<bool, Failure> {
    let mut by_table: HashMap<_, Vec<_>> = HashMap::new();
    for target in batch.targets() {
        by_table.entry(&target.table.name).or_default().push(target);
    }
    let refused = Vec::from_iter(batch.lines.iter().filter(|line| line.refusal.is_some()));
    for (name, targets) in by_table {
        let Some(table) = Table::describe(session, name).await? else {
            if targets.iter().any(|target| target.table.exists()) {
                return Ok(true);
            }
            continue;
        };
        // Any change can make a refused record fit.
        let mut refusing = refused.iter().map(|line| &line.target.table);
        if refusing.any(|known| known.name == *name && known.columns != table.columns) {
            return Ok(true);
        }
        for target in targets {
            if target.table.takes_copy != table.takes_copy
                || target.omitted(&target.table).ne(target.omitted(&table))
                || target.table.generated().ne(table.generated())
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
