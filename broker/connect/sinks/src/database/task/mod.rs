//! The task. Its thread encodes records into the next batch while the writer runs the previous one.

mod hold;
mod jobs;
mod judge;

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use ottla_connect::data::{RawRecord, SinkRecord};
use ottla_connect::error::{ConnectError, ErrorKind};
use ottla_connect::rotate::Commit;
use ottla_connect::sink::{
    Assigned, BadRecord, Passed, Replaced, Report, SinkError, SinkTask, Source, TopicPartition,
};
use ottla_connect_sdk::base::system;
use ottla_connect_sdk::sinks::blame::BatchSize;
use ottla_connect_sdk::sinks::context::Surroundings;

use super::batch::{Batch, Line, RECORD_BYTES};
use super::config::{Action, Config, KeyMode};
use super::mapper::{Mapped, Mapper, Preparation};
use super::partition::{Partition, Restart};
use super::sql::Dialect;
use super::writer::{Job, Writer};
use hold::Hold;
use jobs::{Finished, Running};
use judge::Judge;

/// The memory at which a batch is full, if the worker's budget is at least eight times as much.
const BATCH_BYTES: usize = 32 << 20;
/// The most retries of a transaction in a replay, for which someone waits.
const REPLAY_RETRIES: u32 = 10;
/// A job that takes this long is slow, so the partitions are paused once the next batch is full.
const PAUSE_AFTER: Duration = Duration::from_secs(2);
/// A decoded record takes about this many times its size.
const DECODED_FACTOR: usize = 4;

enum Input {
    Record(Box<SinkRecord>),
    Passed(TopicPartition, i64),
}

impl Input {
    fn partition(&self) -> TopicPartition {
        match self {
            Input::Record(record) => TopicPartition::of(&record.original),
            Input::Passed(partition, _) => partition.clone(),
        }
    }

    fn bytes(&self) -> usize {
        match self {
            Input::Record(record) => (record.original.size_bytes() + RECORD_BYTES) * DECODED_FACTOR,
            Input::Passed(..) => RECORD_BYTES,
        }
    }
}

pub struct DatabaseSink {
    config: Arc<Config>,
    around: Surroundings,
    mapper: Mapper,
    sources: HashMap<TopicPartition, Source>,
    partitions: HashMap<TopicPartition, Partition>,
    opened: u64,
    /// What waits, in order, for its partition's claim, its table's description or the next batch.
    waiting: VecDeque<Input>,
    waiting_bytes: usize,
    preparation: Option<Preparation>,
    filling: Batch,
    /// When the next transaction got its first record or offset.
    filling_since_ms: Option<i64>,
    /// A batch that is sent, or sent again, by the next `flush`.
    sealed: Option<Batch>,
    /// Exactly one of these two is set, until the task fails.
    writer: Option<Writer>,
    running: Option<Running<Finished>>,
    /// The most rows of a transaction.
    size: BatchSize,
    judge: Judge,
    hold: Hold,
    /// When all stored offsets were last checked. `None` after one of the writer's `reconnects`.
    checked: Option<Instant>,
    reconnects: u64,
    job_began: Instant,
    /// Its share of the worker's `held_bytes`.
    held_bytes: usize,
    /// Whether a bad record was reported since the last `flush` ended. The runtime has its dead letter acknowledged
    /// only after a `flush`, and no transaction may pass the record before that.
    awaits_letters: bool,
    /// Takes no more input, because the task is about to fail or restart.
    is_halted: bool,
    /// Lines were dropped, so no new batch may be sealed.
    is_discarded: bool,
    is_finishing: bool,
    needs_restart: bool,
    warnings: Vec<String>,
}

fn fatal(why: impl Into<String>) -> SinkError {
    SinkError::Fatal(ConnectError::new(ErrorKind::Connect, why))
}

fn truncated(partition: &TopicPartition) -> SinkError {
    SinkError::permanent(format!(
        "{}-{} was truncated, so with pk.mode=kafka its new records can have the keys of other rows. Stop the \
         connector, move those rows or choose another table, set its offsets, and resume it",
        partition.topic, partition.partition
    ))
}

impl DatabaseSink {
    pub fn new(mut config: Config, around: Surroundings) -> DatabaseSink {
        for retries in [&mut config.retries, &mut config.connect_retries] {
            (retries.count, retries.requests) = (around.retries.clone(), around.requests.clone());
        }
        let group = around
            .kafka
            .as_ref()
            .and_then(|kafka| kafka.consumer.get("group.id"));
        let group = group.map_or_else(|| format!("connect-{}", config.connector), str::to_owned);
        if around.is_replay {
            // Many dead letters in a row can fail again, and must not block the later ones.
            config.policy.limit = config.policy.limit.saturating_mul(usize::MAX);
            config.policy.retries = 0;
            config.retries.most = config.retries.most.min(REPLAY_RETRIES);
        }
        // PostgreSQL keeps every version of a row until the commit, so the time for the changes of one key grows with
        // the square of their number.
        let is_limited = config.is_batch_size_set
            || config.action != Action::Insert && config.dialect == Dialect::Postgres;
        let config = Arc::new(config);
        DatabaseSink {
            mapper: Mapper::new(config.clone()),
            writer: Some(Writer::new(config.clone(), &around, group)),
            size: BatchSize::new(if is_limited {
                config.batch_rows
            } else {
                usize::MAX
            }),
            judge: Judge::new(config.policy, config.hides_row_errors),
            hold: Hold::default(),
            checked: Some(Instant::now()),
            reconnects: 0,
            config,
            around,
            sources: HashMap::new(),
            partitions: HashMap::new(),
            opened: 0,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            preparation: None,
            filling: Batch::default(),
            filling_since_ms: None,
            sealed: None,
            running: None,
            job_began: Instant::now(),
            held_bytes: 0,
            awaits_letters: false,
            is_halted: false,
            is_discarded: false,
            is_finishing: false,
            needs_restart: false,
            warnings: Vec::new(),
        }
    }

    fn by_id(&mut self) -> HashMap<u64, &mut Partition> {
        self.partitions
            .values_mut()
            .map(|partition| (partition.id, partition))
            .collect()
    }

    fn open_ids(&self) -> HashSet<u64> {
        self.partitions
            .values()
            .map(|partition| partition.id)
            .collect()
    }

    /// Drops everything that has not been handed to the writer. The next sink reads it again.
    fn discard(&mut self) {
        (self.is_halted, self.is_discarded, self.hold) = (true, true, Hold::default());
        (self.waiting, self.waiting_bytes, self.preparation) = (VecDeque::new(), 0, None);
        (self.filling, self.filling_since_ms, self.sealed) = (Batch::default(), None, None);
    }

    fn restart(&mut self, Restart(warning): Restart) {
        self.warnings.extend(warning);
        self.needs_restart = true;
        self.discard();
    }

    fn reject(&mut self, record: Arc<RawRecord>, why: String, report: &mut Report) {
        // A second error would end the runtime's last flushes and commits.
        if self.config.tolerates_errors || !(self.is_halted || self.is_finishing) {
            report.bad.push(BadRecord {
                record,
                error: ConnectError::data(why),
            });
            self.awaits_letters = true;
        }
        self.is_halted |= !self.config.tolerates_errors;
    }

    /// Returns false if the record must wait.
    fn take(
        &mut self,
        record: &SinkRecord,
        now_ms: i64,
        report: &mut Report,
    ) -> Result<bool, SinkError> {
        let raw = &record.original;
        let Some(partition) = self
            .partitions
            .get_mut(&TopicPartition::of(raw))
            .filter(|_| !self.is_halted)
        else {
            return Ok(true);
        };
        partition.received = partition.received.max(raw.offset + 1);
        let is_held = self.hold.partitions.contains(&partition.id);
        let is_full = !is_held && self.filling.lines.len() >= self.size.get();
        if is_full || !partition.is_claimed() {
            return Ok(false);
        }
        match partition.is_written(raw) {
            Ok(false) => {}
            Ok(true) => {
                partition.pass(raw.offset + 1);
                report.duplicates += 1;
                return Ok(true);
            }
            Err(restart) => {
                self.restart(restart);
                return Ok(true);
            }
        }
        let has_unwritten = is_held
            || self.running.is_some()
            || self.sealed.is_some()
            || !self.filling.lines.is_empty();
        let batch = if is_held {
            &mut self.hold.batch
        } else {
            &mut self.filling
        };
        let start = batch.text.len();
        let line = |target, end| Line {
            previous: partition.newest.clone(),
            ..Line::new(target, start..end, raw.clone(), partition.id)
        };
        let mut bad = None;
        match self.mapper.map(record, &mut batch.text) {
            Mapped::Line(target) => batch.push(line(target, batch.text.len())),
            Mapped::Refused(target, fault) => {
                batch.text.push('\n');
                batch.push(Line {
                    refusal: Some(fault),
                    ..line(target, start + 1)
                });
            }
            Mapped::Skipped => {}
            // The task fails only once the earlier records are written, so that an operator can skip this one.
            Mapped::Bad(_) if has_unwritten && !self.config.tolerates_errors => return Ok(false),
            Mapped::Bad(why) => bad = Some(why),
            Mapped::Waits(preparation) => {
                self.preparation = Some(preparation);
                return Ok(false);
            }
            Mapped::Failed(why) => return Err(fatal(why)),
        }
        if bad.is_none() || self.config.tolerates_errors {
            partition.take(raw);
            if !is_held {
                self.filling_since_ms.get_or_insert(now_ms);
            }
        }
        if let Some(why) = bad {
            self.reject(raw.clone(), why, report);
        }
        Ok(true)
    }

    /// Returns false if the position must wait.
    fn pass(&mut self, partition: &TopicPartition, position: i64) -> bool {
        let Some(partition) = self
            .partitions
            .get_mut(partition)
            .filter(|_| !self.is_halted)
        else {
            return true;
        };
        if !partition.is_claimed() {
            return false;
        }
        match partition.skip(position) {
            Ok(()) => _ = self.filling_since_ms.get_or_insert_with(system::now_ms),
            Err(restart) => self.restart(restart),
        }
        true
    }

    fn wait(&mut self, input: Input) {
        if let (Input::Record(record), Some(partition)) =
            (&input, self.partitions.get_mut(&input.partition()))
        {
            partition.received = record.original.offset + 1;
        }
        self.waiting_bytes += input.bytes();
        self.waiting.push_back(input);
    }

    fn take_waiting(&mut self, now_ms: i64, report: &mut Report) -> Result<(), SinkError> {
        while let Some(input) = self.waiting.pop_front() {
            self.waiting_bytes -= input.bytes();
            let is_taken = match &input {
                Input::Record(record) => self.take(record, now_ms, report)?,
                Input::Passed(partition, position) => self.pass(partition, *position),
            };
            if !is_taken {
                self.waiting_bytes += input.bytes();
                self.waiting.push_front(input);
                break;
            }
        }
        Ok(())
    }

    fn batch_bytes(&self) -> usize {
        BATCH_BYTES.min(self.around.memory_bytes / 8)
    }

    fn pending_bytes(&self) -> usize {
        self.filling.bytes() + self.waiting_bytes
    }

    fn is_crowded(&self) -> bool {
        self.around.held_bytes.load(Ordering::Relaxed) > self.around.memory_bytes
    }

    fn account(&mut self, bytes: usize) {
        self.around.held_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.around.held_bytes.fetch_sub(
            std::mem::replace(&mut self.held_bytes, bytes),
            Ordering::Relaxed,
        );
    }

    fn apply_backpressure(&mut self, report: &mut Report) {
        let (pending, limit) = (self.pending_bytes(), self.batch_bytes());
        let sealed = self.sealed.as_ref().map_or(0, Batch::bytes);
        let held = self.hold.batch.bytes();
        self.account(
            pending + held + sealed + self.running.as_ref().map_or(0, |running| running.bytes),
        );
        let is_crowded = self.is_crowded() && self.held_bytes > 0 || held >= 4 * limit;
        let is_slow = self.job_began.elapsed() >= PAUSE_AFTER;
        let pauses = is_crowded || pending >= if is_slow { limit } else { 2 * limit };
        let resumes = !is_crowded && pending < limit;
        for (name, partition) in &mut self.partitions {
            let is_stuck = held >= limit / 8 && self.hold.partitions.contains(&partition.id);
            if (pauses || is_stuck) && !partition.is_paused {
                partition.is_paused = true;
                report.pause.push(name.clone());
            } else if resumes && !is_stuck && partition.is_paused {
                partition.is_paused = false;
                report.resume.push(name.clone());
            }
        }
    }

    fn wake_ms(&self, now_ms: i64) -> Option<i64> {
        if self.running.is_some() || !self.waiting.is_empty() {
            Some(
                now_ms
                    + if self.job_began.elapsed() < PAUSE_AFTER {
                        2
                    } else {
                        50
                    },
            )
        } else if self.sealed.is_some() {
            Some(now_ms)
        } else {
            self.due_ms()
        }
    }
}

impl SinkTask for DatabaseSink {
    fn drains_after_bad_record(&self) -> bool {
        true
    }

    fn restarts_after_truncation(&self) -> bool {
        true
    }

    fn stores_offsets(&self) -> bool {
        true
    }

    fn leader_changed(&mut self, partition: &TopicPartition, source: &Source) {
        if let Some(partition) = self.partitions.get_mut(partition) {
            partition.source = source.clone();
        }
    }

    fn needs_restart(&self) -> bool {
        self.needs_restart
    }

    fn take_warnings(&mut self) -> Vec<String> {
        std::mem::take(&mut self.warnings)
    }

    fn identify(&mut self, partition: &TopicPartition, source: &Source) -> Result<(), SinkError> {
        if self.config.key_mode == KeyMode::Kafka && source.replaced == Some(Replaced::Truncated) {
            return Err(truncated(partition));
        }
        self.sources.insert(partition.clone(), source.clone());
        Ok(())
    }

    fn open(&mut self, partitions: Vec<Assigned>, _now_ms: i64) -> Result<(), SinkError> {
        for assigned in partitions {
            let source = self.sources.remove(&assigned.partition).unwrap_or_default();
            self.opened += 1;
            match self.partitions.get_mut(&assigned.partition) {
                // The consumer has gone back, to offsets that now hold other records.
                Some(partition) => {
                    partition.id = self.opened;
                    partition.begin_run(partition.durable().min(assigned.committed.offset));
                    self.restart(Restart(None));
                }
                None => {
                    let partition = Partition::open(self.opened, &assigned, source);
                    self.partitions.insert(assigned.partition, partition);
                }
            }
        }
        Ok(())
    }

    fn put(&mut self, records: Vec<SinkRecord>, now_ms: i64) -> Result<Report, SinkError> {
        let mut report = Report::default();
        for record in records {
            if !(self.waiting.is_empty() && self.take(&record, now_ms, &mut report)?) {
                self.wait(Input::Record(Box::new(record)));
            }
        }
        Ok(report)
    }

    fn passed(
        &mut self,
        partition: &TopicPartition,
        position: i64,
        _: Passed,
    ) -> Result<(), SinkError> {
        if !(self.waiting.is_empty() && self.pass(partition, position)) {
            self.wait(Input::Passed(partition.clone(), position));
        }
        Ok(())
    }

    fn flush(&mut self, now_ms: i64, deadline_ms: Option<i64>) -> Result<Report, SinkError> {
        let mut report = Report::default();
        // The task is failing, and the runtime no longer writes dead letters.
        if deadline_ms.is_some() && !self.is_finishing {
            return Ok(report);
        }
        let was_sealed = self.sealed.is_some();
        self.collect(&mut report)?;
        if self.writer.is_some() {
            self.preparation = None;
            self.take_waiting(now_ms, &mut report)?;
        }
        // A batch that has just come back may have dead letters of this flush.
        if (was_sealed || self.sealed.is_none())
            && let Some(job) = self.next_job(now_ms)
        {
            let is_write = matches!(job, Job::Write(_));
            self.start(job);
            // The next batch is encoded while the database works.
            if is_write {
                self.take_waiting(now_ms, &mut report)?;
            }
        }
        if self.config.key_mode == KeyMode::Kafka
            && let Some((name, _)) = self.partitions.iter().find(|(_, open)| open.is_truncated)
        {
            return Err(truncated(name));
        }
        self.awaits_letters = false;
        self.apply_backpressure(&mut report);
        report.commit = self.partitions.values().any(Partition::needs_commit);
        report.wake_ms = self.wake_ms(now_ms);
        Ok(report)
    }

    fn pre_commit(&mut self, _now_ms: i64) -> Result<Vec<(TopicPartition, Commit)>, SinkError> {
        let partitions = self.partitions.iter_mut();
        Ok(partitions
            .filter_map(|(name, partition)| Some((name.clone(), partition.pre_commit()?)))
            .collect())
    }

    fn committed(&mut self, _now_ms: i64) -> Result<(), SinkError> {
        self.partitions.values_mut().for_each(Partition::committed);
        Ok(())
    }

    fn undelivered(&self, partition: &TopicPartition) -> u64 {
        let open = self.partitions.get(partition);
        open.map_or(0, |open| (open.received - open.durable()).max(0) as u64)
    }

    fn close(&mut self, partitions: &[TopicPartition]) -> Result<(), SinkError> {
        for partition in partitions {
            self.partitions.remove(partition);
        }
        self.waiting
            .retain(|input| self.partitions.contains_key(&input.partition()));
        self.waiting_bytes = self.waiting.iter().map(Input::bytes).sum();
        let open = self.open_ids();
        self.hold.retain_partitions(&open);
        for batch in self.sealed.iter_mut().chain([&mut self.filling]) {
            batch.retain_partitions(|id| open.contains(&id));
        }
        Ok(())
    }

    fn finish(&mut self, _now_ms: i64) -> Result<(), SinkError> {
        self.is_finishing = true;
        Ok(())
    }

    fn stop(&mut self) {
        self.discard();
        (self.running, self.writer) = (None, None);
        self.account(0);
    }
}

impl Drop for DatabaseSink {
    fn drop(&mut self) {
        self.stop();
    }
}
