//! Starts the writer's jobs, and applies their results to the task.

use std::collections::{HashMap, HashSet};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use ottla_connect::error::ConnectError;
use ottla_connect::sink::{Report, SinkError};
use ottla_connect_sdk::sinks::in_flight::without_panic;
use tokio::task::AbortHandle;

use super::{DatabaseSink, PAUSE_AFTER, fatal};
use crate::database::batch::Batch;
use crate::database::offsets::{Claim, Claimed};
use crate::database::partition::{Partition, Restart};
use crate::database::sql::Dialect;
use crate::database::writer::{Done, Job, Writer};

/// With a full batch, the task first waits for the writer in steps of this length. Pausing the partitions would
/// discard what the consumer has prefetched.
const WAIT: Duration = Duration::from_millis(100);
/// How often an idle task at most reconnects, to notice an outage or a restore.
const RECONNECT_EVERY: Duration = Duration::from_secs(5);

type Finished = Result<(Writer, Job, Done), ConnectError>;

pub struct Running {
    result: Receiver<Finished>,
    abort: AbortHandle,
    pub bytes: usize,
}

impl Drop for Running {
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
        self.writer = Some(writer);
        match (job, done) {
            (Job::Claim(claims), Done::Claimed(results)) => self.claimed(&claims, results)?,
            (Job::Prepare(preparation), Done::Prepared(table)) => {
                self.mapper.prepared(preparation, table)
            }
            (Job::Write(batch), done) => self.written(batch, done, report),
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

    fn written(&mut self, mut batch: Batch, done: Done, report: &mut Report) {
        let open = self.open_ids();
        match done {
            Done::Written => {
                let mut partitions = self.by_id();
                for advance in batch.advances {
                    if let Some(partition) = partitions.get_mut(&advance.partition) {
                        partition.advanced(advance.to);
                    }
                }
                return;
            }
            _ if self.needs_restart => return,
            Done::Rejected(lines) => self.remove_rejected(&mut batch, lines, &open, report),
            Done::Lost(partitions) if !partitions.iter().any(|id| open.contains(id)) => {}
            _ => {
                let connector = &self.config.connector;
                tracing::info!(
                    "{connector}: a table or a stored offset has changed; the task starts again"
                );
                return self.restart(Restart(None));
            }
        }
        batch.retain_partitions(|id| open.contains(&id));
        self.sealed = Some(batch);
    }

    fn remove_rejected(
        &mut self,
        batch: &mut Batch,
        mut rejected: Vec<(usize, String)>,
        open: &HashSet<u64>,
        report: &mut Report,
    ) {
        rejected.retain(|(index, _)| open.contains(&batch.lines[*index].partition));
        let indexes: HashSet<_> = rejected.iter().map(|(index, _)| *index).collect();
        for (index, why) in rejected {
            self.reject(batch.lines[index].record.clone(), why, report);
        }
        if self.config.tolerates_errors {
            let mut index = 0..;
            return batch
                .lines
                .retain(|_| index.next().is_some_and(|index| !indexes.contains(&index)));
        }
        // The records before the bad one are written, so that an operator can skip exactly that one.
        let Some(first) = indexes.into_iter().min() else {
            return;
        };
        self.discard();
        let unwritten = batch.lines.drain(first..).rev();
        let ends: HashMap<_, _> = unwritten
            .map(|line| (line.partition, line.record.offset))
            .collect();
        for advance in &mut batch.advances {
            if let Some(end) = ends.get(&advance.partition) {
                (advance.to.offset, advance.to.last_record) = (*end, String::new());
            }
        }
    }

    /// When the next batch is to be written.
    pub(super) fn due_ms(&self) -> Option<i64> {
        let is_full = self.filling.lines.len() >= self.config.batch_rows
            || self.pending_bytes() >= self.batch_bytes();
        let lingers = !(is_full || self.is_finishing || self.is_crowded());
        Some(self.filling_since_ms? + if lingers { self.config.linger_ms } else { 0 })
    }

    fn seal(&mut self, checks_all: bool) {
        let mut batch = std::mem::take(&mut self.filling);
        self.filling_since_ms = None;
        batch.advances = self
            .partitions
            .values_mut()
            .filter_map(|partition| partition.advance(checks_all))
            .collect();
        self.sealed = Some(batch);
    }

    pub(super) fn next_job(&mut self, now_ms: i64) -> Option<Job> {
        let writer = self.writer.as_ref()?;
        // Redshift Serverless bills for the time that it is kept awake.
        let checks = writer.is_disconnected()
            && self.config.dialect == Dialect::Postgres
            && self.job_began.elapsed() >= RECONNECT_EVERY
            && !(self.is_halted || self.is_finishing);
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
            if checks || self.due_ms().is_some_and(|due| due <= now_ms) {
                self.seal(checks);
            }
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
        let (sender, result) = mpsc::channel();
        let work = without_panic(async move {
            let done = writer.run(&job).await?;
            Ok((writer, job, done))
        });
        // The task may have ended before the result is there.
        let handle = self
            .around
            .runtime
            .spawn(async move { drop(sender.send(work.await)) });
        self.running = Some(Running {
            result,
            abort: handle.abort_handle(),
            bytes,
        });
        self.job_began = Instant::now();
    }
}
