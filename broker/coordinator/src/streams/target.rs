//! Keeps the group epoch in step with members, topics and settings, and computes the target assignment of an epoch.

use std::collections::BTreeMap;

use super::assignor::{self, Candidate, Work};
use super::{Edit, GroupEpoch, Settings, StreamsChange, Tasks, Topology, by_subtopology};
use crate::consumer::{TargetEpoch, hash};
use crate::memory::{OWNED_TASK_BYTES, TASK_BYTES};
use crate::{Event, Refusal};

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
        let subtopologies = group
            .topology
            .iter()
            .flat_map(|topology| &topology.subtopologies);
        let standbys = settings.standby_replicas.min(group.members.len() - 1);
        let work = subtopologies.map(|one| Work {
            id: &one.id,
            tasks: self.live.layout.tasks.get(&one.id).copied().unwrap_or(0),
            standbys: if one.changelogs.is_empty() {
                0
            } else {
                standbys
            },
        });
        let work: Vec<_> = work.collect();
        let replicas = |work: &Work<'_>| work.tasks as usize * (1 + work.standbys);
        let id_bytes =
            |work: &Work<'_>| 4 * work.id.len() * replicas(work).min(group.members.len());
        let bytes = work
            .iter()
            .map(|work| replicas(work) * (TASK_BYTES + OWNED_TASK_BYTES) + id_bytes(work));
        let bytes: usize = bytes.sum();
        let group_id = self.id.to_string();
        // Only additional tasks need room. Otherwise those of a departed member would stay without an owner.
        if bytes.saturating_sub(self.live.task_bytes) > self.shard.room_bytes() {
            self.decision.refusals.push(Refusal::Memory { group_id });
            return Err("the coordinator's memory limit");
        }
        let candidates = group.members.iter().map(|(id, member)| Candidate {
            member,
            previous: group.target(id),
            offsets: self.live.offsets.get(id).map(|reported| &reported.offsets),
        });
        let targets = assignor::assign(&work, &candidates.collect::<Vec<_>>(), &settings.rack_tags);
        let largest = targets.iter().map(record_bytes).max().unwrap_or(0);
        if largest > self.shard.config.group_record_bytes_max {
            self.decision.refusals.push(Refusal::RecordSize {
                group_id,
                bytes: largest,
            });
            return Err("max.message.bytes of __consumer_offsets");
        }
        let changes: Vec<_> = (group.members.keys().zip(targets))
            .filter(|(id, target)| group.targets.get(*id) != Some(target))
            .map(|(id, target)| StreamsChange::Target(id.clone(), Some(target)))
            .collect();
        changes.into_iter().for_each(|change| self.write(change));
        self.live.task_bytes = bytes;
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
