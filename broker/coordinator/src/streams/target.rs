//! Keeps the group epoch in step with members, topics and settings, and computes the target assignment of an epoch.

use std::collections::{BTreeMap, BTreeSet};

use super::assignor::{self, Candidate, Work};
use super::{Edit, GroupEpoch, Settings, StreamsChange, Tasks, Topology, by_subtopology};
use crate::consumer::{TargetEpoch, hash};
use crate::memory::{OWNED_TASK_BYTES, TASK_BYTES};
use crate::{Event, Refusal};

/// This much of a subtopology's id needs no room, so that the same tasks fit however they are spread over the members.
const SHORT_ID_BYTES: usize = 16;

impl Edit<'_> {
    /// Lays the topology out again if topics may have changed. `new` is the topology that the group is about to get.
    pub(super) fn refresh_layout(&mut self, new: Option<&Topology>) {
        let catalog = &*self.shard.catalog;
        let version = Some(catalog.version());
        if let Some(topology) = new.or(self.group().topology.as_ref())
            && (new.is_some() || self.live.catalog_version != version)
        {
            let layout = topology.layout(&|name| catalog.partitions(name));
            let topics_hash = hash(
                topology
                    .required_topics()
                    .filter_map(|name| catalog.topic(name)),
            );
            (self.live.layout, self.live.topics_hash) = (layout, topics_hash);
            self.live.catalog_version = version;
        }
    }

    /// Raises the group epoch if the members have changed, or the topics, or the assignor's settings.
    pub(super) fn refresh_epoch(&mut self, members_changed: bool, settings: &Settings) {
        let mut configs = BTreeMap::from([(
            "num.standby.replicas".to_owned(),
            settings.standby_replicas.to_string(),
        )]);
        if !settings.rack_tags.is_empty() {
            configs.insert(
                "rack.aware.assignment.tags".to_owned(),
                settings.rack_tags.join(","),
            );
        }
        let group = self.group();
        let topology = group
            .topology
            .as_ref()
            .filter(|_| self.live.layout.obstacle.is_none());
        let epoch = GroupEpoch {
            epoch: group.group_epoch(),
            topics_hash: self.live.topics_hash,
            validated: topology.map(|topology| topology.epoch),
            configs,
        };
        if members_changed || group.epoch.as_ref() != Some(&epoch) {
            self.raise_epoch(epoch);
        }
    }

    pub(super) fn member_left(&mut self) {
        self.raise_epoch(self.group().epoch.clone().unwrap_or_default());
        if !self.group().has_members() {
            self.write_target_epoch(0);
        }
    }

    fn raise_epoch(&mut self, reason: GroupEpoch) {
        let (group_id, epoch) = (
            self.id.to_string(),
            self.group().group_epoch().saturating_add(1),
        );
        self.decision
            .events
            .push(Event::EpochRaised { group_id, epoch });
        self.write(StreamsChange::Epoch(Some(GroupEpoch { epoch, ..reason })));
    }

    /// Computes the target assignment of the group epoch. Fails with what delays it.
    pub(super) fn assign(&mut self, settings: &Settings) -> Result<(), &'static str> {
        self.live.limit = None;
        let group = self.group();
        if self
            .live
            .delayed_until_ms
            .is_some_and(|until_ms| self.now.steady_ms < until_ms)
        {
            return Err("the configured initial rebalance delay");
        } else if group.group_epoch() <= group.assignment_epoch() {
            return Ok(());
        } else if group
            .target_epoch
            .is_some_and(|last| last.is_recent(self.now, settings.timing))
        {
            return Err("the configured assignment interval");
        }
        let assigned = self.assign_within_memory(settings);
        self.live.limit = assigned.err();
        assigned
    }

    /// Tasks without an owner do not wait for memory that only standbys need. They get a target with fewer standbys,
    /// and the next epoch waits for the rest.
    fn assign_within_memory(&mut self, settings: &Settings) -> Result<(), &'static str> {
        let group = self.group();
        let processes = group.members.values().map(|member| &member.process_id);
        let processes = processes.collect::<BTreeSet<_>>().len();
        let wanted = settings.standby_replicas.min(processes - 1);
        // Only additional tasks need room. Otherwise those of a departed member would stay without an owner.
        let room = self.live.task_bytes.saturating_add(self.shard.room_bytes());
        let fits = |standbys: &usize| self.task_bytes(*standbys) <= room;
        let affordable = (0..=wanted).rev().find(fits);
        if affordable == Some(wanted) {
            return self.write_targets(wanted, settings);
        }
        let roles = group.targets.values().flat_map(Tasks::values);
        let owned = roles.filter(|role| role.is_active()).count();
        let tasks: usize = self.work(0).map(|work| work.tasks as usize).sum();
        if let Some(standbys) = affordable.filter(|_| owned < tasks) {
            self.write_targets(standbys, settings)?;
            self.raise_epoch(self.group().epoch.clone().unwrap_or_default());
        }
        let group_id = self.id.to_string();
        self.decision.refusals.push(Refusal::Memory { group_id });
        Err("the coordinator's memory limit")
    }

    /// `standbys` is the number for each task with state.
    fn work(&self, standbys: usize) -> impl Iterator<Item = Work<'_>> {
        let topology = self.group().topology.iter();
        let subtopologies = topology.flat_map(|topology| &topology.subtopologies);
        subtopologies.map(move |one| Work {
            id: &one.id,
            tasks: self.live.layout.tasks.get(&one.id).copied().unwrap_or(0),
            standbys: if one.changelogs.is_empty() {
                0
            } else {
                standbys
            },
        })
    }

    /// The memory of a target assignment, once the members have their tasks.
    fn task_bytes(&self, standbys: usize) -> usize {
        let members = self.group().members.len();
        let bytes = self.work(standbys).map(|work| {
            let replicas = work.tasks as usize * (1 + work.standbys);
            let id_bytes = 4 * work.id.len().saturating_sub(SHORT_ID_BYTES);
            replicas * (TASK_BYTES + OWNED_TASK_BYTES) + id_bytes * replicas.min(members)
        });
        bytes.sum()
    }

    fn write_targets(&mut self, standbys: usize, settings: &Settings) -> Result<(), &'static str> {
        let (group, work) = (self.group(), Vec::from_iter(self.work(standbys)));
        let candidates = group.members.iter().map(|(id, member)| Candidate {
            member,
            previous: group.target(id),
            offsets: self.live.offsets.get(id).map(|reported| &reported.offsets),
        });
        let targets = assignor::assign(&work, &candidates.collect::<Vec<_>>(), &settings.rack_tags);
        let largest = targets.iter().map(record_bytes).max().unwrap_or(0);
        if largest > self.shard.config.group_record_bytes_max {
            self.decision.refusals.push(Refusal::RecordSize {
                group_id: self.id.to_string(),
                bytes: largest,
            });
            return Err("max.message.bytes of __consumer_offsets");
        }
        let changes: Vec<_> = (group.members.keys().zip(targets))
            .filter(|(id, target)| group.targets.get(*id) != Some(target))
            .map(|(id, target)| StreamsChange::Target(id.clone(), Some(target)))
            .collect();
        changes.into_iter().for_each(|change| self.write(change));
        self.live.task_bytes = self.task_bytes(standbys);
        self.write_target_epoch(self.now.wall_ms);
        Ok(())
    }

    fn write_target_epoch(&mut self, timestamp_ms: i64) {
        let epoch = self.group().group_epoch();
        self.write(StreamsChange::TargetEpoch(Some(TargetEpoch {
            epoch,
            timestamp_ms,
        })));
    }
}

/// An upper limit for the record of a member that holds these tasks. A subtopology can be in four of its lists.
fn record_bytes(tasks: &Tasks) -> usize {
    let ids = [true, false]
        .into_iter()
        .flat_map(|active| by_subtopology(tasks, active));
    32 + 12 * tasks.len() + ids.map(|(id, _)| 4 * (id.len() + 16)).sum::<usize>()
}
