//! Starts a job for each tiered partition that this broker leads and that needs one. The decision reads only memory.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use ottla_base::Backoff;
use ottla_proto::ids::PartitionId;
use ottla_proto::limits::{
    REMOTE_JOBS, REMOTE_SWEEPS, REMOTE_UPLOAD_AGE_MS, REMOTE_UPLOAD_BYTES_PER_S_MIN,
    REMOTE_UPLOAD_TURN_MS,
};
use ottla_tier::{Home, Index, RemoteError};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::context::{Context, Failure, is_copied, obstacle};
use super::job::{Job, Notes, Plan};
use super::status;
use crate::partitions::topics::{Replica, ServedTopic};

const RETRY: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(30));
const TICK_MIN: Duration = Duration::from_millis(50);
const TICK_MAX: Duration = Duration::from_secs(1);

pub(super) type Jobs = JoinSet<(Job, Plan, Result<(), Failure>)>;

/// A tiered partition that this broker leads.
pub(super) struct Task {
    pub topic: Arc<ServedTopic>,
    pub replica: Replica,
    pub home: Home,
    pub notes: Notes,
    /// Since when the records before `due_end` have been due for upload.
    pub due_since: Option<Instant>,
    due_end: i64,
    pub last_failure: Option<String>,
    /// Since when its jobs have failed.
    pub failing_since: Option<Instant>,
    term: i32,
    /// Since when it has had stable records that are not uploaded.
    waiting_since: Option<Instant>,
    /// No job before this, after a failure.
    retry_at: Instant,
    failures: u32,
    /// No upload before this, after a job that found nothing past the copy lag.
    held_until: Instant,
    /// Orders the turns. It begins as the time of the last uploaded record, so that a restart starves no partition.
    last_turn_ms: i64,
    maintain_at: Instant,
    sweep_at: Instant,
}

impl Task {
    fn new(
        topic: &Arc<ServedTopic>,
        index: i32,
        replica: &Replica,
        term: i32,
        now_ms: i64,
    ) -> Task {
        let now = Instant::now();
        let remote = replica
            .partition
            .remote()
            .and_then(|log| Index::of(&log).ok());
        let last =
            remote.and_then(|index| index.objects.last().map(|object| object.max_timestamp_ms));
        Task {
            topic: topic.clone(),
            replica: replica.clone(),
            home: Home {
                topic_id: topic.topic.id,
                index,
            },
            notes: Notes::default(),
            due_since: None,
            due_end: 0,
            last_failure: None,
            failing_since: None,
            term,
            waiting_since: None,
            retry_at: now,
            failures: 0,
            held_until: now,
            last_turn_ms: last.unwrap_or(0).min(now_ms),
            maintain_at: now,
            sweep_at: now,
        }
    }

    /// The bytes that are not uploaded, if any of them is stable.
    pub fn pending_bytes(&self) -> Option<u64> {
        is_copied(&self.topic).then_some(())?;
        self.replica.partition.with_state(|state| {
            let end = state
                .remote()
                .map_or(state.log_start_offset, |log| log.end_offset);
            let uploaded = self.notes.uploaded_position.max(state.start_position_bytes);
            (end < state.last_stable_offset())
                .then(|| state.position_bytes.saturating_sub(uploaded))
        })
    }
}

struct Schedule<'a> {
    context: &'a Arc<Context>,
    tasks: BTreeMap<PartitionId, Task>,
    /// Partitions with a job, and whether it is only a sweep.
    running: BTreeMap<PartitionId, bool>,
    queue: VecDeque<(PartitionId, Plan)>,
    sweeps: VecDeque<PartitionId>,
    next_turn: Instant,
    /// Where the next queue begins, so that a backlog starves no partition.
    cursor: PartitionId,
    /// No job starts before this, after the bucket has failed.
    paused_until: Instant,
    pauses: u32,
}

pub(super) async fn run(context: &Arc<Context>, jobs: &mut Jobs) {
    let mut tick = Instant::now();
    let mut schedule = Schedule {
        context,
        tasks: BTreeMap::new(),
        running: BTreeMap::new(),
        queue: VecDeque::new(),
        sweeps: VecDeque::new(),
        next_turn: tick,
        cursor: PartitionId(0),
        paused_until: tick,
        pauses: 0,
    };
    let mut report_at = tick;
    loop {
        tokio::select! {
            biased;
            () = sleep_until(tick) => {
                tick = Instant::now() + context.task_interval().clamp(TICK_MIN, TICK_MAX);
                schedule.refresh();
                schedule.plan();
                if Instant::now() >= report_at {
                    report_at = Instant::now() + context.task_interval().clamp(TICK_MAX, 5 * TICK_MAX);
                    status::report(context, schedule.tasks.values());
                }
            }
            Some(done) = jobs.join_next() => match done {
                Ok((job, plan, result)) => schedule.finish(job, plan, result),
                Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                Err(_) => return,
            },
        }
        schedule.start(jobs);
    }
}

impl Schedule<'_> {
    /// Follows leadership and configuration.
    fn refresh(&mut self) {
        let context = self.context;
        context.bucket().set_quotas(
            context.setting("remote.log.manager.copy.max.bytes.per.second"),
            context.setting("remote.log.manager.fetch.max.bytes.per.second"),
        );
        let (mut before, mut terms) = (std::mem::take(&mut self.tasks), BTreeMap::new());
        if !context.is_feature_enabled() {
            return;
        }
        for topic in context.topics.all() {
            let is_wanted = topic.tiering.is_enabled && obstacle(&topic).is_none();
            for (index, replica) in topic
                .replicas()
                .filter(|(_, r)| is_wanted || r.partition.has_remote())
            {
                let term = *terms
                    .entry(replica.group.id)
                    .or_insert_with(|| replica.group.leader_epoch());
                let Some(term) = term.filter(|_| replica.epoch_base().is_ok()) else {
                    continue;
                };
                let known = before
                    .remove(&replica.partition.id)
                    .filter(|task| task.term == term);
                let mut task = known.unwrap_or_else(|| {
                    Task::new(&topic, index, replica, term, context.topics.now_ms())
                });
                if !Arc::ptr_eq(&task.topic, &topic) {
                    (task.topic, task.replica) = (topic.clone(), replica.clone());
                    (task.maintain_at, task.held_until) = (Instant::now(), Instant::now());
                }
                self.tasks.insert(replica.partition.id, task);
            }
        }
    }

    fn plan(&mut self) {
        let (now, ms) = (Instant::now(), Duration::from_millis);
        self.queue.clear();
        self.sweeps.clear();
        let (mut turns, mut due_bytes) = (Vec::new(), 0);
        let clusters = self.context.owned_clusters().ok();
        for (id, task) in &mut self.tasks {
            // An adoption can take effect some minutes after the start.
            if clusters
                .as_ref()
                .is_some_and(|all| *all != task.notes.swept_clusters)
            {
                task.sweep_at = task.sweep_at.min(now);
            }
            let pending = task.pending_bytes();
            task.waiting_since = pending.map(|_| task.waiting_since.unwrap_or(now));
            let waited = task
                .waiting_since
                .filter(|_| now >= task.held_until)
                .map(|since| now - since);
            let flush =
                waited.is_some_and(|waited| waited >= ms(task.topic.config.compaction.segment_ms));
            let is_full =
                waited.is_some() && pending >= Some(self.context.object_bytes(&task.topic));
            if !flush && !is_full {
                task.due_since = None;
            } else if task.due_since.is_none() {
                (task.due_since, task.due_end) = (Some(now), task.replica.last_stable_offset());
            }
            due_bytes += task.due_since.and(pending).unwrap_or(0);
            if self.running.contains_key(id) || now < task.retry_at {
                continue;
            }
            let local_ms = task.topic.tiering.local_retention.ms.unwrap_or(u64::MAX);
            let has_new_start =
                task.replica.partition.visible_bounds().log_start_offset != task.notes.start_offset;
            if !flush
                && waited.is_some_and(|waited| waited >= ms(REMOTE_UPLOAD_AGE_MS.min(local_ms)))
            {
                turns.push((task.last_turn_ms, *id));
            }
            // An urgent sweep joins the partition's other work. A routine one waits for the queue to empty.
            let has_work = flush || is_full || has_new_start || now >= task.maintain_at;
            let is_urgent =
                task.notes.needs_sweep || now >= task.sweep_at + ms(REMOTE_UPLOAD_AGE_MS);
            let sweep = now >= task.sweep_at && has_work && is_urgent;
            if has_work {
                self.queue.push_back((*id, Plan { flush, sweep }));
            }
            if now >= task.sweep_at && !sweep {
                self.sweeps.push_back(*id);
            }
        }
        // What is due takes a second, the longest tick, so the pace rises with any backlog.
        let pace = due_bytes.max(REMOTE_UPLOAD_BYTES_PER_S_MIN);
        self.context.bucket().set_pace(pace);
        let after_cursor = self.queue.partition_point(|(id, _)| *id <= self.cursor);
        self.queue.rotate_left(after_cursor);
        if now >= self.next_turn
            && let Some((_, id)) = turns.into_iter().min()
        {
            self.next_turn = now + ms(REMOTE_UPLOAD_TURN_MS);
            self.queue.retain(|(queued, _)| *queued != id);
            self.sweeps.retain(|queued| *queued != id);
            self.queue.push_front((
                id,
                Plan {
                    flush: true,
                    sweep: false,
                },
            ));
        }
    }

    fn start(&mut self, jobs: &mut Jobs) {
        // After a failure of the bucket, one job tests it.
        let limit = if self.pauses > 0 { 1 } else { REMOTE_JOBS };
        while self.running.len() < limit
            && self.context.is_open()
            && Instant::now() >= self.paused_until
        {
            let may_sweep = self
                .running
                .values()
                .filter(|only_sweep| **only_sweep)
                .count()
                < REMOTE_SWEEPS;
            let (id, plan, only_sweep) = match self.queue.pop_front() {
                Some((id, plan)) => (id, plan, false),
                None => {
                    let is_idle = |id| !self.running.contains_key(id);
                    let at = self.sweeps.iter().position(is_idle).filter(|_| may_sweep);
                    let Some(id) = at.and_then(|at| self.sweeps.remove(at)) else {
                        return;
                    };
                    let (flush, sweep) = (false, true);
                    (id, Plan { flush, sweep }, true)
                }
            };
            if !only_sweep {
                self.cursor = id;
            }
            let task = self
                .tasks
                .get_mut(&id)
                .expect("the queues are rebuilt with the tasks");
            if plan.flush {
                task.last_turn_ms = self.context.topics.now_ms();
            }
            let check_ms = self.context.metadata.config().retention.check_interval_ms;
            task.maintain_at = Instant::now()
                + self
                    .context
                    .sweep_interval()
                    .min(Duration::from_millis(check_ms));
            let mut job = Job {
                context: self.context.clone(),
                topic: task.topic.clone(),
                replica: task.replica.clone(),
                home: task.home,
                term: task.term,
                notes: task.notes.clone(),
                has_uploaded: false,
                has_caught_up: false,
            };
            self.running.insert(id, only_sweep);
            jobs.spawn(async move {
                let result = job.run(plan).await;
                (job, plan, result)
            });
        }
    }

    fn finish(&mut self, job: Job, plan: Plan, result: Result<(), Failure>) {
        let (id, now, context) = (job.replica.partition.id, Instant::now(), self.context);
        self.running.remove(&id);
        let is_outage = matches!(result, Err(Failure::Remote(RemoteError::Unavailable(_))));
        if !is_outage {
            self.pauses = 0;
        } else if now >= self.paused_until {
            self.paused_until = now + RETRY.delay_after(self.pauses);
            self.pauses += 1;
        }
        let Some(task) = self.tasks.get_mut(&id).filter(|task| task.term == job.term) else {
            return;
        };
        task.notes = job.notes;
        let uploaded_end = task
            .replica
            .partition
            .remote()
            .map_or(0, |log| log.end_offset);
        if job.has_caught_up || uploaded_end >= task.due_end {
            task.due_since = None;
        }
        if job.has_uploaded && job.has_caught_up {
            task.waiting_since = None;
        }
        if task.notes.needs_sweep {
            task.sweep_at = task.sweep_at.min(now);
        }
        let Err(failure) = result else {
            if !job.has_uploaded && task.topic.tiering.copy_lag.is_some() {
                task.held_until = now + context.task_interval();
            }
            if plan.sweep && !task.notes.needs_sweep {
                // A reported problem should clear soon after its repair.
                let is_reported = task.notes.unadopted.is_some() || task.notes.kept.is_some();
                let soon = is_reported.then(|| 10 * context.marker_interval());
                task.sweep_at = now + soon.unwrap_or(Duration::MAX).min(context.sweep_interval());
            }
            (task.failures, task.last_failure, task.failing_since) = (0, None, None);
            return;
        };
        task.retry_at = now + RETRY.delay_after(task.failures);
        task.failures = task.failures.saturating_add(1);
        task.maintain_at = now;
        if !matches!(failure, Failure::Interrupted) {
            // An outage is logged once for all partitions.
            if !is_outage && task.last_failure.is_none() {
                tracing::warn!(topic = %task.topic.topic.name, partition = task.home.index, error = %failure, "tiering a partition failed; will retry");
            }
            task.last_failure = Some(failure.to_string());
            task.failing_since.get_or_insert(now);
        }
    }
}
