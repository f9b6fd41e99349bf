//! One index of a job: its input position, its state, and what it has not committed.

use std::collections::BTreeMap;

use ottla_sql::engine::{Format, Input, State};

use super::feed::Queue;
use super::inflow::Inflow;
use super::waits::Waits;
use super::watch::Activity;
use crate::sql::fault::Fault;
use crate::sql::task::cluster::{GroupOffset, Outgoing, Sink};
use crate::sql::task::formats::checkpoint::{CHECKPOINT_KEY, STATE_PREFIX};
use crate::sql::task::formats::marks::{Mark, Report, Shares};
use crate::sql::task::progress::emitted::Emitted;
use crate::sql::task::progress::{Progress, unless_max};
use crate::sql::task::recovery::draft::Recovered;
use crate::sql::task::recovery::lookups;
use crate::sql::task::setup::Setup;

/// How far a replay stays behind the old watermark at most. The rows of that period wait in the state.
const HELD_MS: i64 = 60_000;

pub type Partitions = BTreeMap<i32, Partition>;

pub struct Partition {
    pub index: i32,
    pub progress: Progress,
    pub emitted: Emitted,
    pub input: Input,
    pub queue: Queue,
    pub activity: Activity,
    pub waits: Waits,
    pub inflow: Inflow,
    /// It stays empty in a partition that was added to a job that repartitions.
    pub state: State,
    pub has_state: bool,
    /// What the state has written to the changelog since the task last asked for a local checkpoint.
    pub tail_bytes: usize,
    /// For each input partition, the frontier that it has sent during this assignment.
    pub frontiers: Vec<Option<i64>>,
    /// Whether the state must be sent to the repartition topic.
    pub must_move: bool,
    /// Whether a record has shown that `sql.key.field` does not hold.
    pub is_spread: bool,
    /// Whether the next commit must include this partition.
    pub is_dirty: bool,
    /// The last one that was committed.
    pub reported: Option<Report>,
    lateness_ms: i64,
}

impl Partition {
    pub fn new(setup: &Setup, index: i32, recovered: Recovered) -> Partition {
        let Recovered {
            progress,
            mut state,
            emitted,
            end,
            must_move,
        } = recovered;
        let (rule, now) = (&setup.config.rule, setup.cluster.now());
        state.set_id_scope(if progress.layout.scoped {
            &setup.topics.input.id
        } else {
            ""
        });
        Partition {
            index,
            emitted,
            input: Input::new(rule),
            queue: Queue::new(progress.position.next(), end, now),
            activity: Activity::new(end, now),
            waits: Waits::default(),
            inflow: Inflow::default(),
            progress,
            state,
            has_state: index < setup.shards(),
            tail_bytes: 0,
            frontiers: Vec::new(),
            must_move,
            is_spread: false,
            is_dirty: true,
            reported: None,
            lateness_ms: rule.settings().lateness_ms,
        }
    }

    /// How far the input's event time has come.
    pub fn time(&self) -> i64 {
        self.progress.time.clock.time()
    }

    /// The time by which other partitions measure their lead. An idle one must not hold back the one that it follows.
    pub fn reported_time(&self) -> i64 {
        match self.activity.is_idle {
            true => self.progress.time.clock.idle_time(),
            false => self.time(),
        }
    }

    pub fn watermark(&self) -> i64 {
        self.progress.time.watermark(self.lateness_ms)
    }

    /// The watermark for the repartition topic. A replay reads the partitions at another pace than the first reading,
    /// so it stays before the events with unwritten rows. Otherwise it could drop a delayed one that was accepted.
    pub(super) fn sent_watermark(&self, setup: &Setup) -> i64 {
        let (rule, progress) = (&setup.config.rule, &self.progress);
        // Earlier formats keep the waiting rows in memory, which a backlog would exceed.
        if !progress.is_replaying() || !rule.waits_for_watermark() || rule.format() < Format::V3 {
            return self.watermark();
        }
        let floor = (progress.written.emitted())
            .min(progress.handover.job_floor.unwrap_or(i64::MAX))
            .max(progress.written.history_end());
        let has_predecessor = (progress.ledger.as_ref()).is_some_and(|it| it.version.is_some());
        if floor == i64::MIN && !has_predecessor {
            return self.watermark();
        }
        let (mut first, mut last) = (floor.saturating_sub(HELD_MS), floor);
        while first < last {
            let middle = first + (last - first) / 2;
            match rule.completion(middle).1 > floor {
                true => last = middle,
                false => first = middle + 1,
            }
        }
        self.watermark().min(first)
    }

    /// Whether the watermark is beyond the committed one.
    pub fn has_advanced(&self) -> bool {
        self.progress.time.has_advanced(self.lateness_ms)
    }

    /// Records that all input below this offset is handled.
    #[inline]
    pub fn move_to(&mut self, next: i64) {
        self.is_dirty |= self.progress.move_to(next);
    }

    /// Whether partitions that are far ahead wait for this one. An idle one follows them at the next check.
    pub fn is_awaited(&self, setup: &Setup) -> bool {
        let can_idle = setup.config.rule.settings().idle_timeout_ms.is_some();
        setup.repartitions() && (self.queue.is_behind() || (can_idle && self.activity.is_dormant()))
    }

    pub fn report(&self, setup: &Setup) -> Report {
        let progress = &self.progress;
        Report {
            scoped: progress.layout.scoped,
            epoch: progress.rebuild.epoch(),
            content: progress.layout.content,
            time: self.reported_time(),
            horizon: progress.time.horizon(),
            completed: self.completed(),
            closed: progress.handover.closed,
            direct_partitions: progress.handover.direct_partitions,
            unanswered: progress.rebuild.unanswered().unwrap_or(i64::MAX),
            sessions_since: progress.sessions.since().unwrap_or(i64::MAX),
            lead: progress.time.lead().unwrap_or(i64::MIN),
            skipped: progress.skipped,
            anchors: progress.anchors,
            recovery: progress.recovery,
            outputs: progress.outputs,
            at: progress.saved_at,
            overlap: progress.overlap,
            shape: setup.shape(),
            job_floor: progress.handover.job_floor,
            is_reshaping: progress.rebuild.is_reshaping(),
            replays_from: (progress.is_replaying() && setup.topics.changelog.is_none())
                .then(|| progress.position.next()),
            is_spread: self.is_spread,
            is_active: !self.activity.is_idle,
            is_overloaded: self.inflow.is_overloaded,
            due: self.state.due(),
            delays: progress.time.clock.delays,
            is_behind: self.queue.is_behind(),
            is_awaited: self.is_awaited(setup),
            is_drained: self.activity.is_drained && !self.state.has_pending_output(),
        }
    }

    /// The time before which this partition has written its rows.
    pub fn completed(&self) -> i64 {
        if self.has_state {
            self.progress.written.completed()
        } else {
            i64::MAX
        }
    }

    /// The highest watermark that its settled state has had in any epoch.
    pub fn floor(&self) -> i64 {
        self.progress.written.floor().max(if self.has_state {
            self.state.settled_watermark()
        } else {
            self.watermark()
        })
    }

    /// Writes everything that is uncommitted to the transaction, and adds the offsets to `offsets`.
    pub fn save<'a>(
        &mut self,
        setup: &'a Setup,
        sink: &mut dyn Sink,
        shares: &Shares,
        offsets: &mut Vec<GroupOffset<'a>>,
    ) -> Result<(), Fault> {
        let (topics, floor, progress) = (&setup.topics, self.floor(), &mut self.progress);
        progress.time.save(self.lateness_ms);
        progress.written.raise_floor(floor);
        progress
            .rebuild
            .save(unless_max(self.state.first_waiting()));
        lookups::expire(setup, progress);
        progress.stamp = rand::random();
        progress.saved_at = Some(setup.cluster.now());
        self.reported = Some(self.report(setup));
        let mut mark = Mark {
            partitions: 0,
            repartitions: setup.repartitions(),
            stamp: self.progress.stamp,
            floor: floor.max(self.progress.position.newest().unwrap_or(floor)),
            report: self.reported,
        };
        if let Some(changelog) = &topics.changelog {
            (mark.partitions, mark.floor) = (setup.shards(), floor);
            self.save_state(setup, sink, &changelog.name)?;
        }
        let mut add = |topic, partition, offset, metadata| {
            offsets.push(GroupOffset {
                topic,
                partition,
                offset,
                metadata,
            })
        };
        // This copy is used if the changelog is lost.
        if let (Some(topic), Some(next)) = (&topics.repartition, self.progress.repartition.next()) {
            add(
                topic.name.as_str(),
                self.index,
                next,
                self.progress.repartition.metadata(),
            );
        }
        let (input, partition) = setup.locate(self.index);
        add(
            &input.name,
            partition,
            self.progress.position.committed(),
            mark.encode(shares),
        );
        self.is_dirty = false;
        Ok(())
    }

    fn save_state(&mut self, setup: &Setup, sink: &mut dyn Sink, topic: &str) -> Result<(), Fault> {
        let partition = Some(self.index);
        let mut send = |key: &[u8], value: Option<&[u8]>| {
            sink.send(Outgoing {
                topic,
                partition,
                key: Some(key),
                value,
                headers: &[],
            })
        };
        let changes = self.state.try_take_changes();
        for mut change in changes.map_err(|error| Fault::Retry(error.to_string()))? {
            self.tail_bytes += change.value.as_ref().map_or(0, Vec::len);
            change.key.insert(0, STATE_PREFIX);
            send(&change.key, change.value.as_deref())?;
        }
        for (key, value) in self.emitted.take_changes(setup, &mut self.progress) {
            send(&key, value.as_deref())?;
        }
        let json =
            serde_json::to_vec(&self.progress.checkpoint()).expect("a checkpoint is valid JSON");
        send(CHECKPOINT_KEY, Some(&json))
    }
}
