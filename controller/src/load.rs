//! The size and traffic of each Raft group, from the reports of its leader. Not replicated: measurement restarts after a failover.
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_proto::config::ServerConfig;
use ottla_proto::ids::{GroupId, METADATA_GROUP, NodeId};
use ottla_proto::metadata::{Image, OTTLA_VERSION};
use ottla_proto::peer::{DiskUsage, PartitionSizes};
use tokio::time::Instant;

use crate::balance::{Plan, can_move};
use crate::empty_groups::CopyTargets;

/// A group's traffic is trusted after this part of the averaging window.
const STEADY_PART: f64 = 0.1;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Load {
    pub bytes: u64,
    pub bytes_per_s: f64,
}

/// What one decision knows. The default has no load, and splits nothing.
#[derive(Clone, Default)]
pub(crate) struct Loads {
    pub groups: BTreeMap<GroupId, Load>,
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
}

#[derive(Default)]
pub(crate) struct Meter {
    /// Zero until the first decision.
    window: Duration,
    started: Option<Instant>,
    samples: BTreeMap<GroupId, Sample>,
    splits: BTreeMap<GroupId, Option<PartitionSizes>>,
    indivisible: BTreeMap<GroupId, Instant>,
    was_loaded: bool,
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
            let sample = self.samples.entry(group).or_insert(Sample {
                leader: id,
                at: now,
                bytes: 0,
                appended_bytes: size.appended_bytes,
                recent_bytes: 0.0,
                recent_seconds: 0.0,
                observed_seconds: 0.0,
            });
            // The copy of a partition is not the producers' traffic.
            if sample.leader == id && !copy_targets.contains(group) && !self.window.is_zero() {
                let seconds = now.saturating_duration_since(sample.at).as_secs_f64();
                let decay = (-seconds / self.window.as_secs_f64()).exp();
                let appended = size.appended_bytes.saturating_sub(sample.appended_bytes);
                sample.recent_bytes = sample.recent_bytes * decay + appended as f64;
                sample.recent_seconds = sample.recent_seconds * decay + seconds;
                sample.observed_seconds += seconds;
            }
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
        self.samples.retain(|id, _| image.group(*id).is_some());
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
        self.indivisible
            .retain(|_, at| now.saturating_duration_since(*at) < window);
        let mut loads = Loads {
            split_bytes: number("ottla.rebalance.split.bytes"),
            splits: self.splits.clone(),
            was_loaded: self.was_loaded,
            indivisible: self.indivisible.keys().copied().collect(),
            ..Loads::default()
        };
        for group in image.groups().filter(|group| group.id != METADATA_GROUP) {
            let sample = self.samples.get(&group.id);
            let observed = sample.map_or(0.0, |sample| sample.observed_seconds);
            if group.partitions > 0 && can_move(image, group) && !group.by_hand {
                loads.is_incomplete |= observed == 0.0;
                loads.is_unsteady |= observed < steady.as_secs_f64();
            }
            let load = |sample: &Sample| Load {
                bytes: sample.bytes,
                bytes_per_s: match counts_traffic && observed > 0.0 {
                    true => sample.recent_bytes / sample.recent_seconds,
                    false => 0.0,
                },
            };
            loads.groups.extend(sample.map(|s| (group.id, load(s))));
        }
        loads
    }

    /// Remembers a decision, and asks the leaders of the groups that it wants to split for their partitions.
    pub fn note(&mut self, plan: &Plan, now: Instant) {
        self.was_loaded = plan.is_loaded;
        self.indivisible
            .extend(plan.indivisible.iter().map(|id| (*id, now)));
        self.splits.retain(|id, _| plan.splits.contains(id));
        for id in &plan.splits {
            self.splits.entry(*id).or_default();
        }
    }
}
