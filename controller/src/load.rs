//! The size and traffic of each Raft group, from the reports of its leader. Not replicated: measurement restarts after a failover.
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use ottla_proto::config::ServerConfig;
use ottla_proto::ids::{GroupId, METADATA_GROUP, NodeId};
use ottla_proto::limits::{BALANCE_BUDGET_BYTES_MIN, BALANCE_BUDGET_LIMIT, BALANCE_PERIOD_WINDOWS};
use ottla_proto::metadata::{Image, OTTLA_VERSION};
use ottla_proto::peer::{DataSize, DiskUsage, PartitionSizes};
use tokio::time::Instant;

use crate::balance::{Merge, Plan, can_move};
use crate::empty_groups::CopyTargets;

mod peaks;

use peaks::Peaks;

/// A group's traffic is trusted after this part of the averaging window.
const STEADY_PART: f64 = 0.1;
/// A group's peaks are stale once partitions leave whose appends amount to this part of its size.
const STALE_PART: f64 = 0.1;
/// Their traffic has left the average after this many windows.
const FADING_WINDOWS: f64 = 3.0;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Load {
    pub bytes: u64,
    pub bytes_per_s: f64,
}

impl Load {
    fn max(self, other: Load) -> Load {
        Load {
            bytes: self.bytes.max(other.bytes),
            bytes_per_s: self.bytes_per_s.max(other.bytes_per_s),
        }
    }
}

/// What balancing may copy in one period, and what it has copied in the last.
#[derive(Clone, Copy)]
pub(crate) struct Budget {
    pub bytes: u64,
    pub spent: u64,
}

/// What one decision knows. The default has no load, and splits nothing.
#[derive(Clone, Default)]
pub(crate) struct Loads {
    pub groups: BTreeMap<GroupId, Load>,
    /// The highest recent loads, which balancing evens out: unlike the current ones, they do not alternate.
    pub peaks: BTreeMap<GroupId, Load>,
    /// The groups that have been observed for a whole window.
    pub observed: BTreeSet<GroupId>,
    /// `None`: no limit.
    pub budget: Option<Budget>,
    /// Some group's leader has not reported twice.
    pub is_incomplete: bool,
    /// Some group has been observed too briefly to be moved for its traffic.
    pub is_unsteady: bool,
    /// The last decision balanced by load.
    pub was_loaded: bool,
    /// The groups whose partitions were recently found not to divide usefully.
    pub indivisible: BTreeSet<GroupId>,
    /// `None`: the feature level allows no split.
    pub split_bytes: Option<u64>,
    /// The groups that earlier decisions want to split, with their partitions once the leader has reported them.
    pub splits: BTreeMap<GroupId, Option<PartitionSizes>>,
}

impl Loads {
    pub fn of(&self, id: GroupId) -> Load {
        self.groups.get(&id).copied().unwrap_or_default()
    }

    pub fn peak(&self, id: GroupId) -> Load {
        self.peaks.get(&id).copied().unwrap_or_default()
    }
}

struct Sample {
    leader: NodeId,
    at: Instant,
    bytes: u64,
    appended_bytes: u64,
    /// Exponentially decayed sums. Their ratio is unbiased from the first interval on.
    recent_bytes: f64,
    recent_seconds: f64,
    observed_seconds: f64,
    /// A partition was being copied into the group at the last report.
    was_copy_target: bool,
    peaks: Peaks,
    /// Until it has been observed for this long, its traffic sets no peak.
    fading_seconds: f64,
}

impl Sample {
    fn new(leader: NodeId, size: &DataSize, now: Instant) -> Sample {
        Sample {
            leader,
            at: now,
            bytes: 0,
            appended_bytes: size.appended_bytes,
            recent_bytes: 0.0,
            recent_seconds: 0.0,
            observed_seconds: 0.0,
            was_copy_target: false,
            peaks: Peaks::default(),
            fading_seconds: 0.0,
        }
    }

    fn bytes_per_s(&self) -> f64 {
        match self.observed_seconds > 0.0 {
            true => self.recent_bytes / self.recent_seconds,
            false => 0.0,
        }
    }

    /// Call it before the sample takes the new size.
    fn note_peaks(&mut self, size: &DataSize, window: Duration, now: Instant) {
        let removed = self.appended_bytes.saturating_sub(size.appended_bytes);
        if removed as f64 > STALE_PART * self.bytes as f64 {
            self.peaks = Peaks::default();
            self.fading_seconds = self.observed_seconds + FADING_WINDOWS * window.as_secs_f64();
        }
        // The average of a shorter time would take a burst for a peak.
        let is_average = self.observed_seconds >= self.fading_seconds.max(window.as_secs_f64());
        let load = Load {
            bytes: size.bytes,
            bytes_per_s: if is_average { self.bytes_per_s() } else { 0.0 },
        };
        self.peaks.note(load, period(window), now);
    }
}

/// The last sample of a group that was split.
#[derive(Clone, Copy)]
struct Parent {
    peak: Load,
    bytes: u64,
    appended_bytes: u64,
}

impl Parent {
    /// Its peak is divided as its records are.
    fn peak_of(&self, child: &Sample) -> Load {
        let part = |own: u64, all: u64| (own as f64 / all.max(1) as f64).min(1.0);
        Load {
            bytes: (self.peak.bytes as f64 * part(child.bytes, self.bytes)) as u64,
            bytes_per_s: self.peak.bytes_per_s * part(child.appended_bytes, self.appended_bytes),
        }
    }
}

fn period(window: Duration) -> Duration {
    window.saturating_mul(BALANCE_PERIOD_WINDOWS)
}

#[derive(Default)]
pub(crate) struct Meter {
    /// Zero until the first decision.
    window: Duration,
    started: Option<Instant>,
    samples: BTreeMap<GroupId, Sample>,
    splits: BTreeMap<GroupId, Option<PartitionSizes>>,
    /// By child, until that has been reported.
    parents: BTreeMap<GroupId, Parent>,
    /// Forgotten after a window, or when `split_bytes` changes.
    indivisible: BTreeMap<GroupId, Instant>,
    split_bytes: Option<u64>,
    was_loaded: bool,
    /// Of all replicas, at the last decision.
    stored_bytes: u64,
    /// What each decision of the last period has spent, and the bytes that were stored then. Deleting a topic therefore
    /// does not shrink the budget below what it was when its replicas were moved.
    spent: VecDeque<(Instant, Budget)>,
}

impl Meter {
    /// Takes a broker's report. Returns the groups whose partitions its next report is to list.
    pub fn report(
        &mut self,
        image: &Image,
        id: NodeId,
        usage: &DiskUsage,
        now: Instant,
    ) -> Vec<u32> {
        let leads = |group: GroupId| image.group(group).is_some_and(|g| g.leader == Some(id));
        let copy_targets = CopyTargets::new(image);
        for (group, size) in &usage.groups {
            let group = GroupId(*group);
            if !leads(group) {
                continue;
            }
            let sample = self.samples.entry(group);
            let sample = sample.or_insert_with(|| Sample::new(id, size, now));
            // The copy of a partition is not the producers' traffic.
            let is_copying = sample.was_copy_target || copy_targets.contains(group);
            sample.was_copy_target = copy_targets.contains(group);
            if sample.leader == id && !is_copying && !self.window.is_zero() {
                let seconds = now.saturating_duration_since(sample.at).as_secs_f64();
                let decay = (-seconds / self.window.as_secs_f64()).exp();
                let appended = size.appended_bytes.saturating_sub(sample.appended_bytes);
                sample.recent_bytes = sample.recent_bytes * decay + appended as f64;
                sample.recent_seconds = sample.recent_seconds * decay + seconds;
                sample.observed_seconds += seconds;
            }
            sample.note_peaks(size, self.window, now);
            (sample.leader, sample.at) = (id, now);
            (sample.bytes, sample.appended_bytes) = (size.bytes, size.appended_bytes);
        }
        let own = self.splits.iter_mut().filter(|(group, _)| leads(**group));
        let asked = own.map(|(group, partitions)| {
            *partitions = usage.splits.get(&group.0).cloned();
            group.0
        });
        asked.collect()
    }

    pub fn loads(&mut self, image: &Image, server: &ServerConfig, now: Instant) -> Loads {
        self.follow_splits(image, now);
        // Brokers of earlier releases report nothing.
        if image.feature(OTTLA_VERSION) < 2 {
            return Loads::default();
        }
        let number = |key| server.values().get(key)?.trim().parse().ok();
        self.window = Duration::from_millis(number("ottla.rebalance.window.ms").unwrap_or(0));
        let steady = self.window.mul_f64(STEADY_PART);
        // Until then, a burst would look like sustained traffic. But evening out the numbers of groups meanwhile would undo
        // what an earlier controller has balanced by load.
        let counts_traffic =
            now >= *self.started.get_or_insert(now) + steady || image.splits().next().is_some();
        let window = self.window;
        let split_bytes = number("ottla.rebalance.split.bytes");
        let is_same_size = std::mem::replace(&mut self.split_bytes, split_bytes) == split_bytes;
        self.indivisible
            .retain(|_, at| is_same_size && now.saturating_duration_since(*at) < window);
        let mut loads = Loads {
            split_bytes,
            splits: self.splits.clone(),
            was_loaded: self.was_loaded,
            indivisible: self.indivisible.keys().copied().collect(),
            ..Loads::default()
        };
        let mut stored: u64 = 0;
        for group in image.groups().filter(|group| group.id != METADATA_GROUP) {
            let sample = self.samples.get(&group.id);
            let observed = sample.map_or(0.0, |sample| sample.observed_seconds);
            if group.partitions > 0 && can_move(image, group) && !group.by_hand {
                loads.is_incomplete |= observed == 0.0;
                loads.is_unsteady |= observed < steady.as_secs_f64();
            }
            let Some(sample) = sample else { continue };
            let load = Load {
                bytes: sample.bytes,
                bytes_per_s: match counts_traffic {
                    true => sample.bytes_per_s(),
                    false => 0.0,
                },
            };
            loads.groups.insert(group.id, load);
            loads
                .peaks
                .insert(group.id, load.max(sample.peaks.highest()));
            if observed >= window.as_secs_f64() {
                loads.observed.insert(group.id);
            }
            let replicas = group.members.len() as u64;
            stored = stored.saturating_add(load.bytes.saturating_mul(replicas));
        }
        self.spent
            .retain(|(at, _)| now.saturating_duration_since(*at) < period(window));
        self.stored_bytes = stored;
        let (mut bytes, mut spent) = (stored.max(BALANCE_BUDGET_BYTES_MIN), 0u64);
        for (_, earlier) in &self.spent {
            (bytes, spent) = (
                bytes.max(earlier.bytes),
                spent.saturating_add(earlier.spent),
            );
        }
        loads.budget = Some(Budget { bytes, spent });
        loads
    }

    /// Forgets the groups that are gone. The children of a split inherit its peaks.
    fn follow_splits(&mut self, image: &Image, now: Instant) {
        self.samples.retain(|id, sample| {
            let exists = image.group(*id).is_some();
            if !exists {
                let parent = Parent {
                    peak: sample.peaks.highest(),
                    bytes: sample.bytes,
                    appended_bytes: sample.appended_bytes,
                };
                let children = image.lineage(*id).into_iter().skip(1);
                self.parents.extend(children.map(|child| (child, parent)));
            }
            exists
        });
        self.parents.retain(|id, parent| {
            let Some(child) = self.samples.get_mut(id) else {
                return image.group(*id).is_some();
            };
            let peak = parent.peak_of(child);
            child.peaks.note(peak, period(self.window), now);
            false
        });
    }

    /// The groups that exceeded the split size at their leaders' last reports.
    pub fn oversized(&self) -> BTreeSet<GroupId> {
        let limit = self.split_bytes.unwrap_or(u64::MAX);
        let large = self
            .samples
            .iter()
            .filter(|(_, sample)| sample.bytes > limit);
        large.map(|(id, _)| *id).collect()
    }

    /// Remembers a decision, and asks the leaders of the groups that it wants to split for their partitions.
    pub fn note(&mut self, plan: &Plan, now: Instant) {
        self.was_loaded = plan.is_loaded;
        if plan.spent > 0 {
            let (bytes, spent) = (self.stored_bytes, plan.spent);
            self.spent.push_back((now, Budget { bytes, spent }));
        }
        if let Some(Budget { bytes, spent }) = plan.exhausted {
            BALANCE_BUDGET_LIMIT.reached(format_args!(
                "balancing is paused, because it has copied {} MiB in the last {} s, and its budget is {} MiB",
                spent >> 20,
                period(self.window).as_secs(),
                bytes >> 20
            ));
        }
        for Merge { source, target } in &plan.merges {
            tracing::info!(%source, %target, "merging a small Raft group into another");
        }
        self.indivisible
            .extend(plan.indivisible.iter().map(|id| (*id, now)));
        self.splits.retain(|id, _| plan.splits.contains(id));
        for id in &plan.splits {
            self.splits.entry(*id).or_default();
        }
    }
}
