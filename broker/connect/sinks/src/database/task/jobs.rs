//! Starts the writer's jobs, and applies their results to the task.

use std::collections::HashMap;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use ottla_connect::error::ConnectError;
use ottla_connect::sink::{Report, SinkError};
use ottla_connect_sdk::sinks::in_flight::without_panic;
use tokio::runtime::Handle;
use tokio::task::AbortHandle;

use super::{DatabaseSink, PAUSE_AFTER, fatal};
use crate::database::batch::{Attempt, Batch};
use crate::database::offsets::{Claim, Claimed};
use crate::database::partition::{Partition, Restart};
use crate::database::sql::Dialect;
use crate::database::writer::{Done, Job, Writer};

/// With a full batch, the task first waits for the writer in steps of this length. Pausing the partitions would
/// discard what the consumer has prefetched.
const WAIT: Duration = Duration::from_millis(100);
/// How often an idle task at most reconnects, to notice an outage or a restore.
const RECONNECT_EVERY: Duration = Duration::from_secs(5);
/// How often all stored offsets are checked. Behind a pooler, a failover does not end the connection.
const CHECK_EVERY: Duration = Duration::from_secs(15);

pub type Finished = Result<(Writer, Job, Done), ConnectError>;

/// Work on the runtime, which ends when this is dropped.
pub struct Running<T> {
    pub result: Receiver<T>,
    abort: AbortHandle,
    pub bytes: usize,
}

impl<T: Send + 'static> Running<T> {
    pub fn spawn(
        runtime: &Handle,
        bytes: usize,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Running<T> {
        let (sender, result) = mpsc::channel();
        // The task may have ended before the result is there.
        let handle = runtime.spawn(async move { drop(sender.send(work.await)) });
        Running {
            result,
            abort: handle.abort_handle(),
            bytes,
        }
    }
}

impl<T> Drop for Running<T> {
    fn drop(&mut self) {
        self.abort.abort();
    }
}

impl DatabaseSink {
    pub(super) fn collect(&mut self, report: &mut Report) -> Result<(), SinkError> {
        let Some(running) = &self.running else {
            return Ok(());
        };
        let waits =
            self.pending_bytes() >= self.batch_bytes() && self.job_began.elapsed() < PAUSE_AFTER;
        let finished = match running
            .result
            .recv_timeout(if waits { WAIT } else { Duration::ZERO })
        {
            Ok(finished) => finished,
            Err(RecvTimeoutError::Timeout) => return Ok(()),
            Err(RecvTimeoutError::Disconnected) => {
                return Err(fatal("the worker's runtime has shut down"));
            }
        };
        self.running = None;
        let (writer, job, done) = finished.map_err(SinkError::Fatal)?;
        // Another server may have answered.
        if self.reconnects != writer.reconnects() {
            (self.reconnects, self.checked) = (writer.reconnects(), None);
            self.mapper.forget_tables();
        }
        self.writer = Some(writer);
        match (job, done) {
            (Job::Claim(claims), Done::Claimed(results)) => self.claimed(&claims, results)?,
            (Job::Prepare(preparation), Done::Prepared(table)) => {
                self.mapper.prepared(preparation, table)
            }
            (Job::Write(batch), done) => self.written(batch, done, report)?,
            _ => unreachable!("a job has a result of its own kind"),
        }
        Ok(())
    }

    fn claimed(&mut self, claims: &[Claim], results: Vec<Claimed>) -> Result<(), SinkError> {
        let table = self.config.offsets_table.clone();
        let (mut partitions, mut restarts) = (self.by_id(), Vec::new());
        for (claim, result) in claims.iter().zip(results) {
            let Some(partition) = partitions.get_mut(&claim.partition) else {
                continue;
            };
            match result {
                Claimed::Granted(progress) => restarts.extend(partition.granted(progress).err()),
                Claimed::Superseded(epoch) => partition.superseded(epoch),
                Claimed::Reused(topic_id) => {
                    return Err(SinkError::permanent(format!(
                        "the connector has written these offsets of {} from another topic of that name, so with \
                         pk.mode=kafka its records have the keys of other rows. Move those rows or choose another \
                         table, delete the rows with topic_id '{topic_id}' from {table}, and restart the task",
                        partition.name()
                    )));
                }
                Claimed::Missing => {
                    return Err(SinkError::permanent(format!(
                        "the connector has written {} up to offset {}, but {table} has no row for it, so this is \
                         another database or an old backup. Stop the connector, reset its offsets to write all \
                         records or set them to continue from there, and resume it",
                        partition.name(),
                        partition.durable()
                    )));
                }
            }
        }
        restarts
            .into_iter()
            .for_each(|restart| self.restart(restart));
        Ok(())
    }

    fn written(
        &mut self,
        mut batch: Batch,
        done: Done,
        report: &mut Report,
    ) -> Result<(), SinkError> {
        let open = self.open_ids();
        match done {
            Done::Written => {
                self.size.succeeded(batch.lines.len());
                if batch.attempt != Attempt::Rest {
                    self.judge.accepted(&batch);
                }
                if batch.attempt == Attempt::Retry {
                    self.release();
                }
                let mut partitions = self.by_id();
                for advance in batch.advances {
                    if let Some(partition) = partitions.get_mut(&advance.partition) {
                        partition.advanced(advance.to);
                    }
                }
                return Ok(());
            }
            _ if self.needs_restart => return Ok(()),
            Done::Rejected(outcomes) => self.sort_out(&mut batch, outcomes, report)?,
            Done::TooLarge => self.shrink(&mut batch),
            Done::Lost(partitions) if !partitions.iter().any(|id| open.contains(id)) => {}
            _ => {
                let connector = &self.config.connector;
                tracing::info!(
                    "{connector}: a table or a stored offset has changed; the task starts again"
                );
                self.restart(Restart(None));
                return Ok(());
            }
        }
        batch.retain_partitions(|id| open.contains(&id));
        self.sealed = Some(batch);
        Ok(())
    }

    fn shrink(&mut self, batch: &mut Batch) {
        self.size.shrink(batch.lines.len());
        let size = self.size.get();
        tracing::warn!(
            "{}: a transaction of {} rows has timed out or run out of memory; continuing with {size}",
            self.config.connector,
            batch.lines.len()
        );
        let later = batch.extract(|index, _| index >= size);
        self.stop_before(batch, &later);
        self.put_back(later);
    }

    /// Keeps the batch's offsets below these lines, which it does not write.
    pub(super) fn stop_before(&self, batch: &mut Batch, unwritten: &Batch) {
        if unwritten.lines.is_empty() {
            return;
        }
        let runs = unwritten.lines.chunk_by(|a, b| a.partition == b.partition);
        let firsts: HashMap<_, _> = runs.rev().map(|run| (run[0].partition, &run[0])).collect();
        let partitions: HashMap<_, _> = self
            .partitions
            .values()
            .map(|open| (open.id, open))
            .collect();
        for advance in &mut batch.advances {
            let id = &advance.partition;
            if let Some((first, partition)) = firsts.get(id).zip(partitions.get(id))
                && first.record.offset < advance.to.offset
            {
                advance.to.offset = first.record.offset;
                advance.to.last_record = partition.last_record(first.previous.as_deref());
            }
        }
    }

    /// When the next batch is to be written.
    pub(super) fn due_ms(&self) -> Option<i64> {
        let is_full = self.filling.lines.len() >= self.config.batch_rows.min(self.size.get())
            || self.pending_bytes() >= self.batch_bytes();
        let lingers = !(is_full || self.is_finishing || self.is_crowded());
        Some(self.filling_since_ms? + if lingers { self.config.linger_ms } else { 0 })
    }

    fn take_filling(&mut self) -> Batch {
        let (mut batch, size) = (std::mem::take(&mut self.filling), self.size.get());
        self.filling = batch.extract(|index, _| index >= size);
        if self.filling.lines.is_empty() {
            self.filling_since_ms = None;
        }
        batch
    }

    fn seal(&mut self, mut batch: Batch, checks_all: bool) {
        let partitions = self.partitions.values();
        batch.advances = partitions
            .filter_map(|partition| partition.advance(checks_all))
            .collect();
        self.stop_before(&mut batch, &self.filling);
        self.stop_before(&mut batch, &self.hold.batch);
        if checks_all {
            self.checked = Some(Instant::now());
        }
        self.sealed = Some(batch);
    }

    fn seal_if_due(&mut self, now_ms: i64, is_disconnected: bool) {
        let is_running = !(self.is_halted || self.is_finishing);
        let interval = if is_disconnected {
            RECONNECT_EVERY
        } else {
            CHECK_EVERY
        };
        let checks = self.checked.is_none_or(|at| at.elapsed() >= interval);
        // Redshift Serverless bills for the time that it is kept awake.
        let may_wake = self.config.dialect == Dialect::Postgres || self.checked.is_none();
        if is_running && let Some(batch) = self.hold.due(self.size.get()) {
            self.seal(batch, checks);
        } else if self.due_ms().is_some_and(|due| due <= now_ms) {
            let batch = self.take_filling();
            self.seal(batch, checks);
        } else if is_running && checks && may_wake {
            self.seal(Batch::default(), true);
        }
    }

    pub(super) fn next_job(&mut self, now_ms: i64) -> Option<Job> {
        let is_disconnected = self.writer.as_ref()?.is_disconnected();
        if self.sealed.is_none() && !self.needs_restart {
            let claims: Vec<_> = self
                .partitions
                .values()
                .filter_map(Partition::claim)
                .collect();
            if !claims.is_empty() {
                return Some(Job::Claim(claims));
            }
            if let Some(preparation) = self.preparation.take() {
                return Some(Job::Prepare(preparation));
            }
            self.seal_if_due(now_ms, is_disconnected);
            if self.awaits_letters {
                return None;
            }
        }
        self.sealed
            .take()
            .filter(|batch| !batch.advances.is_empty())
            .map(Job::Write)
    }

    pub(super) fn start(&mut self, job: Job) {
        let mut writer = self.writer.take().expect("no job is running");
        let bytes = match &job {
            Job::Write(batch) => batch.bytes(),
            Job::Claim(_) | Job::Prepare(_) => 0,
        };
        let work = without_panic(async move {
            let done = writer.run(&job).await?;
            Ok((writer, job, done))
        });
        self.running = Some(Running::spawn(&self.around.runtime, bytes, work));
        self.job_began = Instant::now();
    }
}
