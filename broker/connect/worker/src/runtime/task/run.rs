//! The loop of a task: poll, convert, put, flush, commit.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, TryRecvError};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ottla_client::Backoff;
use ottla_connect::error::ConnectError;
use ottla_connect::errors::ErrorHandler;
use ottla_connect::errors::replay::Replayed;
use ottla_connect::sink::{Replaced, SinkError, SinkTask, Source, TopicPartition};
use ottla_connect_sdk::base::problems::{Problem, REGISTRY_UNAVAILABLE, TASK_BLOCKED};
use ottla_connect_sdk::base::system::now_ms;
use ottla_connect_sdk::clients::client::KafkaConfig;
use ottla_connect_sdk::clients::dead_letters::DeadLetters;
use ottla_connect_sdk::clients::group_requests::position;
use tokio::runtime::Handle;

use super::consumer::{Committed, Polled, TaskConsumer};
use super::job::{WARNINGS_MAX, for_status};
use super::partitions::Position;
use super::pipelines::Pipelines;
use super::rebalance::Progress;
use super::waiting::Waiting;
use super::{Builder, Control, Counts, Monitor, Spec, State, Status};

/// Longest wait for records: how soon a task hears of a stop.
const POLL_MS: i64 = 100;
/// One round takes no more than this before the sink is asked to flush. Of so many records what is read is still in
/// the processor's cache when it is converted and written.
const ROUND_RECORDS: usize = 250;
const ROUND_BYTES: usize = 4 << 20;
/// The backoff after a failed commit or flush. A task notices a stop only after it.
const RETRY_FIRST: Duration = Duration::from_millis(200);
const RETRY_MAX: Duration = Duration::from_secs(1);
/// The longest time for which a busy task relies on a confirmation of its topic ids.
const CONFIRMED_BUSY: Duration = Duration::from_millis(200);
/// More than one partition can take.
const RECORDS_PER_MICROSECOND_MAX: u64 = 5;
/// How often an idle task confirms its topics: the client may never fetch from a re-created one.
const CONFIRMED_IDLE: Duration = Duration::from_secs(5);
/// How often the lag of paused partitions is measured.
const LAG_EVERY: Duration = Duration::from_secs(5);
/// How long the status shows warnings after the last one.
const WARNINGS_SHOWN: Duration = Duration::from_secs(86_400);

/// How old a confirmation may be for a record at this offset: less than a re-created topic needs to reach that offset.
fn confirmation_age(offset: i64) -> Duration {
    let micros = u64::try_from(offset).unwrap_or(0) / RECORDS_PER_MICROSECOND_MAX;
    Duration::from_micros(micros).min(CONFIRMED_BUSY)
}

pub(super) struct Running<'a> {
    pub consumer: TaskConsumer,
    pub admin: KafkaConfig,
    pub runtime: Handle,
    pub sink: Box<dyn SinkTask>,
    pub pipelines: Pipelines<'a>,
    pub handler: ErrorHandler,
    pub dead_letters: Option<DeadLetters>,
    pub replayed: Option<Replayed>,
    pub retries: Arc<AtomicU64>,
    pub monitor: Arc<Monitor>,
    status: &'a Mutex<Status>,
    pub counts: Counts,
    pub positions: HashMap<TopicPartition, Position>,
    /// The last committed offset of every partition that this task has had.
    pub committed: HashMap<TopicPartition, i64>,
    /// Partitions of re-created topics that the sink still has open.
    pub replaced: HashSet<TopicPartition>,
    /// Records that wait for the confirmation of their topic, or for a schema.
    pub polled: Vec<Polled>,
    pub polled_bytes: usize,
    has_unconfirmed: bool,
    pub waiting: Option<Waiting>,
    /// Those that the sink has paused.
    pub held: HashSet<TopicPartition>,
    pub paused: &'a mut bool,
    /// The lag while partitions are paused, and when it was last asked for.
    paused_lag: (Option<u64>, Instant),
    pub markers_passed: Instant,
    stop_ms: i64,
    commit_interval_ms: i64,
    next_commit_ms: i64,
    /// After a failed commit, not even an urgent one is sent before this time.
    retry_commit_ms: i64,
    commit_backoff: Backoff,
    /// Why the last commit has failed, if it has.
    commit_error: Option<String>,
    flush_backoff: Backoff,
    wake_ms: Option<i64>,
    /// The sink has something to commit that should not wait.
    pub urgent: bool,
    /// The task fails because of a record that is not tolerated.
    pub met_bad_record: bool,
    /// The sink or a dead letter has failed, so the sink must not be flushed again.
    pub unsafe_to_drain: bool,
    /// Polled records were dropped after a truncation, so the task needs a new consumer and sink.
    pub must_restart: bool,
    warned_at: Instant,
}

/// Why a task ends without a failure.
enum Ended {
    Stopped,
    /// It needs a new consumer and sink. Has the partitions of re-created topics, with their last committed offsets.
    SourceChanged(HashMap<TopicPartition, i64>),
}

/// Until it is told to stop, or fails. `paused` outlives a failure.
pub fn run(
    spec: &Spec,
    sink: &Builder<dyn SinkTask>,
    paused: &mut bool,
    commands: &Receiver<Control>,
    status: &Mutex<Status>,
) -> Result<(), ConnectError> {
    let mut recreated = HashMap::new();
    loop {
        let mut running = Running::start(spec, sink, paused, status, recreated)?;
        let ended = running.work(commands);
        if ended.is_err() {
            running.wind_down();
        }
        running.count_all_lost();
        // What the last round did counts, however it ended.
        running.show();
        match ended? {
            Ended::Stopped => return Ok(()),
            Ended::SourceChanged(partitions) => recreated = partitions,
        }
    }
}

impl<'a> Running<'a> {
    fn start(
        spec: &'a Spec,
        sink: &Builder<dyn SinkTask>,
        paused: &'a mut bool,
        status: &'a Mutex<Status>,
        recreated: HashMap<TopicPartition, i64>,
    ) -> Result<Running<'a>, ConnectError> {
        let pipelines = Pipelines::new(spec)?;
        let dead_letters = (spec.dead_letters)()?;
        let mut sink = sink()?;
        let consumer = TaskConsumer::start(spec, recreated)?;
        sink.set_session_timeout(consumer.session_timeout);
        Ok(Running {
            consumer,
            admin: spec.admin.clone(),
            runtime: spec.runtime.clone(),
            sink,
            pipelines,
            handler: spec.handler.clone(),
            dead_letters,
            replayed: spec.replayed.clone(),
            retries: spec.retries.clone(),
            monitor: spec.monitor.clone(),
            status,
            counts: status.lock().expect("no panic while it is held").counts,
            positions: HashMap::new(),
            committed: HashMap::new(),
            replaced: HashSet::new(),
            polled: Vec::new(),
            polled_bytes: 0,
            has_unconfirmed: false,
            waiting: None,
            held: HashSet::new(),
            paused,
            paused_lag: (None, Instant::now()),
            markers_passed: Instant::now(),
            stop_ms: spec.stop_ms,
            commit_interval_ms: spec.commit_interval_ms,
            next_commit_ms: now_ms() + spec.commit_interval_ms,
            retry_commit_ms: 0,
            commit_backoff: Backoff::new(RETRY_FIRST, RETRY_MAX),
            commit_error: None,
            flush_backoff: Backoff::new(RETRY_FIRST, RETRY_MAX),
            wake_ms: None,
            urgent: false,
            met_bad_record: false,
            unsafe_to_drain: false,
            must_restart: false,
            warned_at: Instant::now(),
        })
    }

    pub(super) fn sink_failed(&mut self, error: SinkError) -> ConnectError {
        self.unsafe_to_drain = true;
        let (SinkError::Retriable(error) | SinkError::Fatal(error)) = error;
        error
    }

    /// Logs the warning, and adds it to the status.
    pub(super) fn warn(&mut self, warning: String) {
        tracing::warn!("{}: {warning}", self.handler.connector);
        self.warned_at = Instant::now();
        let mut status = self.status.lock().expect("no panic while it is held");
        status.warnings.splice(..0, for_status(vec![warning]));
        status.warnings.truncate(WARNINGS_MAX);
    }

    fn problems(&self) -> Vec<Problem> {
        let waiting = self.waiting.as_ref().map(|waiting| &waiting.cause);
        let waiting = waiting.map(|cause| REGISTRY_UNAVAILABLE.because(cause.to_string()));
        let blocked = self.consumer.blocked_by().or(self.commit_error.as_deref());
        let blocked = blocked.map(|cause| TASK_BLOCKED.because(cause));
        waiting.into_iter().chain(blocked).collect()
    }

    fn show(&self) {
        let lag = self.paused_lag.0.unwrap_or_else(|| self.consumer.lag());
        self.monitor.end_round(&self.counts, || {
            let open = self
                .committed
                .iter()
                .filter(|(tp, _)| self.positions.contains_key(*tp));
            let positions = open.map(|(tp, offset)| position(&tp.topic, tp.partition, *offset));
            self.monitor.lag.follow(lag, || positions.collect());
            if let Some(probe) = &self.monitor.probe {
                probe.follow(self.consumer.subscribed());
            }
            self.problems()
        });
        let mut status = self.status.lock().expect("no panic while it is held");
        if self.warned_at.elapsed() > WARNINGS_SHOWN {
            status.warnings.clear();
        }
        status
            .warnings
            .retain(|warning| warning != super::consumer::NO_TOPIC);
        if self.consumer.matches_no_topic() {
            status.warnings.push(super::consumer::NO_TOPIC.into());
        }
        status.counts = self.counts;
        status.counts.lag = lag;
        status.counts.partitions = self.positions.len() as u64;
        status.counts.retries = self.retries.load(Ordering::Relaxed);
        let waiting = self
            .waiting
            .as_ref()
            .filter(|waiting| waiting.has_paused && !*self.paused);
        status.trace = waiting.map(|waiting| waiting.cause.trace());
        status.state = if *self.paused {
            State::Paused
        } else {
            State::Running
        };
    }

    fn work(&mut self, commands: &Receiver<Control>) -> Result<Ended, ConnectError> {
        self.show();
        loop {
            let stopped = self.told_to_stop(commands);
            let changed = self.consumer.sources().has_changed();
            if stopped || changed || self.must_restart || self.sink.needs_restart() {
                let recreated = self.abandon_changed()?;
                self.drain()?;
                return Ok(match stopped {
                    true => Ended::Stopped,
                    false => Ended::SourceChanged(recreated),
                });
            }
            self.round()?;
        }
    }

    fn told_to_stop(&mut self, commands: &Receiver<Control>) -> bool {
        loop {
            match commands.try_recv() {
                Ok(Control::Pause) => {
                    *self.paused = true;
                    self.consumer
                        .pause(&self.positions.keys().cloned().collect());
                }
                Ok(Control::Resume) => {
                    *self.paused = false;
                    self.resume();
                }
                Ok(Control::Stop) | Err(TryRecvError::Disconnected) => return true,
                Err(TryRecvError::Empty) => return false,
            }
        }
    }

    fn round(&mut self) -> Result<(), ConnectError> {
        self.consumer.look_for_topics()?;
        self.poll()?;
        if !(*self.paused && self.waiting.is_some()) {
            self.put_confirmed()?;
        }
        if self.must_restart {
            return Ok(());
        }
        self.pass_markers()?;
        self.finish_deleted()?;
        let report = self.sink.flush(now_ms(), None);
        match report {
            Ok(report) => {
                self.flush_backoff.reset();
                self.wake_ms = report.wake_ms;
                self.take(report)?;
            }
            Err(SinkError::Retriable(error)) => self.later("flush", &error),
            Err(fatal) => return Err(self.sink_failed(fatal)),
        }
        self.finish_letters()?;
        let now = now_ms();
        if now >= self.next_commit_ms || self.urgent {
            self.commit(now)?;
        }
        self.measure_paused_lag();
        self.show();
        Ok(())
    }

    fn put_confirmed(&mut self) -> Result<(), ConnectError> {
        let busy = !self.polled.is_empty();
        // Records that wait for a schema are confirmed already.
        let new = self.polled.iter().filter(|_| self.has_unconfirmed);
        let lowest = new.map(|(record, _)| record.offset).min();
        let age = lowest.map_or(CONFIRMED_IDLE, confirmation_age);
        if self.consumer.confirm(age, busy)? {
            self.has_unconfirmed = false;
            self.put_polled()?;
        } else if busy {
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(())
    }

    fn later(&mut self, what: &str, error: &ConnectError) {
        tracing::warn!("retrying {what} after an error: {error}");
        self.retries.fetch_add(1, Ordering::Relaxed);
        std::thread::sleep(self.flush_backoff.next_delay());
    }

    /// Polls records of open topic-partitions. What happened to the assignment meanwhile is done first, so
    /// that no record comes before its topic-partition is open.
    fn poll(&mut self) -> Result<(), ConnectError> {
        // A poll may take topic-partitions away.
        let ready = self.progress(now_ms())?;
        let is_urgent = |(tp, _, epoch): &Progress| self.positions[tp].is_urgent(*epoch);
        self.urgent |= ready.iter().any(is_urgent);
        self.consumer.ready(ready);
        if self.poll_waiting()? {
            return Ok(());
        }
        let until_wake = self.wake_ms.map_or(POLL_MS, |wake| wake - now_ms());
        let commit_ms = match self.urgent {
            true => self.retry_commit_ms,
            false => self.next_commit_ms,
        };
        let mut wait = POLL_MS.min(until_wake).min(commit_ms - now_ms()).max(1);
        while self.polled.len() < ROUND_RECORDS
            && self.polled_bytes < ROUND_BYTES
            && self.poll_one(wait as u64)?
        {
            wait = 0;
        }
        Ok(())
    }

    /// Returns whether a record came.
    pub(super) fn poll_one(&mut self, wait_ms: u64) -> Result<bool, ConnectError> {
        let polled = self.consumer.poll(Duration::from_millis(wait_ms));
        self.assignments()?;
        let Some(polled) = polled? else {
            return Ok(false);
        };
        self.polled_bytes += polled.0.size_bytes();
        self.polled.push(polled);
        self.has_unconfirmed = true;
        Ok(true)
    }

    /// The client learns end offsets only from fetches, so its lag stands still for paused partitions.
    fn measure_paused_lag(&mut self) {
        if !self.is_consumer_paused() && self.held.is_empty() {
            self.paused_lag = (None, Instant::now());
        } else if self.paused_lag.1.elapsed() >= LAG_EVERY {
            let ends = self.consumer.end_offsets(self.positions.keys());
            let behind = |(tp, end): (&TopicPartition, &i64)| {
                let committed = self.committed.get(tp)?;
                u64::try_from(end - committed).ok()
            };
            let lag = ends.map(|ends| ends.iter().filter_map(behind).sum());
            self.paused_lag = (lag.or(self.paused_lag.0), Instant::now());
        }
    }

    /// What the sink has to commit, and the start offsets that are not committed yet.
    fn progress(&mut self, now: i64) -> Result<Vec<Progress>, ConnectError> {
        let offsets = self.sink.pre_commit(now);
        let mut offsets = offsets.map_err(|e| self.sink_failed(e))?;
        for (tp, position) in &self.positions {
            if let Some(start) = &position.uncommitted_start
                && offsets.iter().all(|(other, _)| other != tp)
            {
                offsets.push((tp.clone(), start.clone()));
            }
        }
        let with_epochs = offsets.into_iter().filter_map(|(tp, commit)| {
            let epoch = self.positions.get(&tp)?.epoch_for(commit.offset);
            Some((tp, commit, epoch))
        });
        Ok(with_epochs.collect())
    }

    fn commit(&mut self, now: i64) -> Result<(), ConnectError> {
        if now < self.retry_commit_ms {
            return Ok(());
        }
        self.next_commit_ms = now + self.commit_interval_ms;
        self.urgent = false;
        self.commit_error = None;
        let offsets = self.progress(now)?;
        // What was ready before is older.
        self.consumer.ready(Vec::new());
        if offsets.is_empty() {
            return Ok(());
        }
        let owned = offsets.iter().filter(|(tp, ..)| !self.is_finishing(tp));
        let owned: Vec<_> = owned.cloned().collect();
        match self.consumer.commit(&owned)? {
            Committed::Yes => {
                self.commit_backoff.reset();
                self.counts.commits += 1;
                self.note_committed(offsets);
                self.finish_deleted()?;
                let told = self.sink.committed(now_ms());
                told.map_err(|e| self.sink_failed(e))
            }
            Committed::No(why) => {
                tracing::warn!(
                    "{}: could not commit offsets: {why}",
                    self.handler.connector
                );
                self.retry_commit_ms =
                    now_ms() + self.commit_backoff.next_delay().as_millis() as i64;
                self.next_commit_ms = self.retry_commit_ms;
                self.commit_error = Some(format!("failed to commit offsets: {why}"));
                Ok(())
            }
        }
    }

    fn note_committed(&mut self, committed: Vec<Progress>) {
        for (partition, commit, epoch) in committed {
            if let Some(position) = self.positions.get_mut(&partition) {
                if position.committed.map(|(offset, _)| offset) != Some(commit.offset) {
                    position.unended_epoch = None;
                }
                position.committed = position.committed.and(Some((commit.offset, epoch)));
                position.uncommitted_start = None;
                let newest = position.delivered.committed(commit.offset);
                let all = &mut self.counts.delivered_seconds;
                *all = newest.unwrap_or(0).max(*all);
            }
            self.committed.insert(partition, commit.offset);
        }
    }

    /// Commits nothing more for partitions whose offsets now refer to another log. The sink may still finish what it
    /// has begun for a re-created topic. Returns the last committed offsets of such topics.
    fn abandon_changed(&mut self) -> Result<HashMap<TopicPartition, i64>, ConnectError> {
        let name = &self.handler.connector;
        if self.consumer.sources().moved {
            tracing::warn!("{name}: the brokers now belong to another cluster; starting again");
            let all: Vec<_> = self.positions.keys().cloned().collect();
            return self.close(&all).map(|()| HashMap::new());
        }
        let topics = self.consumer.sources().take_recreated();
        for topic in &topics {
            tracing::warn!("{name}: topic {topic} was deleted and recreated");
            self.consumer.ready(Vec::new());
        }
        let mut recreated = self.committed.clone();
        recreated.retain(|tp, _| topics.contains(&tp.topic));
        let source = Source {
            replaced: Some(Replaced::Recreated),
            ..Source::default()
        };
        for tp in recreated.keys() {
            if self.positions.remove(tp).is_some() {
                self.replaced.insert(tp.clone());
                let told = self.sink.identify(tp, &source);
                told.map_err(|e| self.sink_failed(e))?;
            }
        }
        Ok(recreated)
    }

    /// Finishes what can be finished in time, and says so to the brokers.
    fn drain(&mut self) -> Result<(), ConnectError> {
        let deadline = now_ms() + self.stop_ms;
        self.consumer
            .pause(&self.positions.keys().cloned().collect());
        let finished = self.sink.finish(now_ms());
        finished.map_err(|e| self.sink_failed(e))?;
        self.retry_commit_ms = 0;
        loop {
            let report = self.sink.flush(now_ms(), Some(deadline));
            let report = report.map_err(|e| self.sink_failed(e))?;
            let busy = report.commit || report.wake_ms.is_some();
            self.take(report)?;
            self.finish_letters()?;
            self.commit(now_ms())?;
            if !busy || now_ms() >= deadline {
                break;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        self.count_all_lost();
        self.sink.stop();
        Ok(())
    }

    /// Before the task fails, lets a sink with committed plans complete what it can.
    fn wind_down(&mut self) {
        if self.unsafe_to_drain || !self.sink.drains_after_bad_record() {
            return;
        }
        if self.met_bad_record {
            if let Err(error) = self.drain() {
                let name = &self.handler.connector;
                tracing::warn!("{name}: could not finish the open outputs: {error}");
            }
            return;
        }
        // Nothing can be committed, but uploads that have begun are completed.
        let deadline = now_ms() + self.stop_ms;
        while now_ms() < deadline
            && let Ok(report) = self.sink.flush(now_ms(), Some(deadline))
            && report.wake_ms.is_some()
        {
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_at_low_offsets_need_a_fresh_confirmation() {
        assert_eq!(confirmation_age(4), Duration::ZERO);
        assert_eq!(confirmation_age(50_000), Duration::from_millis(10));
        assert_eq!(confirmation_age(i64::MAX), CONFIRMED_BUSY);
    }
}
