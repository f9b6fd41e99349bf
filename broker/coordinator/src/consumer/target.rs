//! Keeps the group epoch in step with subscriptions and topics, and computes the target assignment of an epoch.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::rc::Rc;

use super::assignor::Subscriber;
use super::{
    Assignor, ConsumerChange, ConsumerConfig, ConsumerGroup, Edit, GroupEpoch, Matched,
    TargetEpoch, TopicInfo, pattern,
};
use crate::memory::{ASSIGNOR_TOPIC_BYTES, OWNED_PARTITION_BYTES, TARGET_BYTES};
use crate::{Event, Now, Refusal, Timing};

impl ConsumerGroup {
    /// The assignor that most members ask for, or the default.
    pub(super) fn assignor(&self, config: &ConsumerConfig) -> Assignor {
        if self.is_share {
            return Assignor::Simple;
        }
        let votes = |assignor: &Assignor| {
            let asked = self.members.values().map(|m| m.assignor.as_deref());
            Reverse(asked.filter(|name| *name == Some(assignor.name())).count())
        };
        let best = config.assignors.iter().copied().min_by_key(votes);
        best.unwrap_or(Assignor::Uniform)
    }

    /// The members with their topics as indexes into `names`. `None` if an assignor would need more than `max_bytes` for
    /// their distinct subscriptions.
    fn subscribers(
        &self,
        names: Vec<&String>,
        mut max_bytes: usize,
    ) -> Option<Vec<Subscriber<'_>>> {
        let indexes: HashMap<&String, usize> = names.into_iter().zip(0..).collect();
        let mut distinct: HashMap<_, Rc<[usize]>> = HashMap::new();
        let mut subscribers = Vec::with_capacity(self.members.len());
        for (id, member) in &self.members {
            let topics = match distinct.entry((&member.pattern, &member.topics)) {
                Entry::Occupied(known) => known.get().clone(),
                Entry::Vacant(new) => {
                    let topics = self.topics_of(member).filter_map(|t| indexes.get(t));
                    let mut topics: Vec<usize> = topics.copied().collect();
                    topics.sort_unstable();
                    topics.dedup();
                    max_bytes = max_bytes.checked_sub(topics.len() * ASSIGNOR_TOPIC_BYTES)?;
                    new.insert(topics.into()).clone()
                }
            };
            subscribers.push(Subscriber {
                instance_id: member.instance_id.as_deref(),
                topics,
                previous: self.target(id),
            });
        }
        Some(subscribers)
    }
}

impl Edit<'_> {
    pub(super) fn set_pattern(&mut self, pattern: String, matched: Matched) {
        let patterns = &mut self.checked.patterns;
        patterns.insert(pattern.clone(), matched.catalog_version);
        self.write(ConsumerChange::Pattern(pattern, Some(matched)));
    }

    pub(super) fn drop_unused_patterns(&mut self) {
        let group = self.group();
        let unused = group.patterns.keys().filter(|p| !group.uses_pattern(p));
        for pattern in unused.cloned().collect::<Vec<_>>() {
            self.checked.patterns.remove(&pattern);
            self.write(ConsumerChange::Pattern(pattern, None));
        }
    }

    /// Matches the member's regular expression again if topics or ACLs have changed, so that one heartbeat evaluates at
    /// most one expression. Returns whether it matches other topics now.
    pub(super) fn refresh_pattern(&mut self, member_id: &str) -> bool {
        let (group, catalog) = (self.group(), &*self.shard.catalog);
        let text = &group.members[member_id].pattern;
        if text.is_empty() {
            return false;
        }
        let (version, old) = (catalog.version(), group.patterns.get(text));
        let current = old.filter(|_| self.checked.patterns.get(text) == Some(&version));
        let viewer = self.unchecked_viewer(member_id, version);
        let mut matched = match current {
            Some(_) if viewer.is_none() => return false,
            Some(old) => Matched {
                topics: old.topics.clone(),
                catalog_version: version,
                timestamp_ms: self.now.wall_ms,
            },
            None => match pattern::resolve_stored(text, catalog, self.now) {
                Some(matched) => self.without_hidden_additions(text, matched),
                None => return false,
            },
        };
        if let Some(viewer) = viewer {
            matched.topics.retain(|topic| (viewer.may_describe)(topic));
        }
        let text = text.clone();
        if old.is_some_and(|old| old.topics == matched.topics) {
            self.checked.patterns.insert(text, matched.catalog_version);
            self.viewer_checked(member_id, version);
            return false;
        }
        let old_bytes = old.map_or(0, |old| old.weight(&text));
        let fits = self.has_room(matched.weight(&text).saturating_sub(old_bytes));
        if fits {
            self.set_pattern(text, matched);
            self.viewer_checked(member_id, version);
        }
        fits
    }

    /// Raises the group epoch if the members have changed, or the topics that they subscribe to.
    pub(super) fn refresh_epoch(&mut self, members_changed: bool) {
        let version = Some(self.shard.catalog.version());
        if !members_changed && self.checked.topics == version {
            return;
        }
        self.checked.topics = version;
        let group = self.group();
        let topics_hash = hash(self.existing_topics().map(|(_, topic)| topic));
        if members_changed || topics_hash != group.epoch.map_or(0, |e| e.topics_hash) {
            let epoch = group.group_epoch().saturating_add(1);
            let group_id = self.id.to_string();
            let event = Event::EpochRaised { group_id, epoch };
            self.decision.events.push(event);
            let epoch = GroupEpoch { epoch, topics_hash };
            self.write(ConsumerChange::Epoch(Some(epoch)));
        }
    }

    /// Computes the target assignment of the group epoch, unless it is delayed.
    pub(super) fn assign(&mut self) {
        let group = self.group();
        let epoch = group.group_epoch();
        if epoch <= group.assignment_epoch() || self.is_target_delayed() {
            return;
        }
        let (names, topics): (Vec<&String>, Vec<TopicInfo>) = self.existing_topics().unzip();
        let partitions: usize = topics.iter().map(|t| t.partitions as usize).sum();
        let bytes = partitions * (TARGET_BYTES + OWNED_PARTITION_BYTES);
        // Only additional partitions need room. Otherwise those of a departed member would stay without an owner.
        if bytes.saturating_sub(self.checked.partition_bytes) > self.shard.room_bytes() {
            return self.refuse_memory();
        }
        // Names and expressions are in the group's weight. Only the same expression beside different names can exceed it.
        let max_bytes = group.weight().saturating_add(self.shard.room_bytes());
        let Some(subscribers) = group.subscribers(names, max_bytes) else {
            return self.refuse_memory();
        };
        let assignor = group.assignor(&self.shard.config.consumer);
        let targets = assignor.assign(&topics, &subscribers);
        let changes: Vec<_> = (group.members.keys().zip(targets))
            .filter(|(id, target)| group.targets.get(*id) != Some(target))
            .map(|(id, target)| ConsumerChange::Target(id.clone(), Some(target)))
            .collect();
        changes.into_iter().for_each(|change| self.write(change));
        self.checked.partition_bytes = bytes;
        self.write(ConsumerChange::TargetEpoch(Some(TargetEpoch {
            epoch,
            timestamp_ms: self.now.wall_ms,
        })));
    }

    /// Whether the group needs a new target and must wait for it.
    pub(super) fn is_target_delayed(&self) -> bool {
        let (group, now) = (self.group(), self.now);
        let is_starting = (self.checked.delayed_until_ms).is_some_and(|ms| now.steady_ms < ms);
        let is_recent = |last: TargetEpoch| last.is_recent(now, self.timing());
        group.group_epoch() > group.assignment_epoch()
            && (is_starting || group.target_epoch.is_some_and(is_recent))
    }

    fn existing_topics(&self) -> impl Iterator<Item = (&String, TopicInfo)> {
        let names = self.group().subscribed_topics();
        names.filter_map(|name| Some((name, self.shard.catalog.topic(name)?)))
    }

    fn has_room(&mut self, bytes: usize) -> bool {
        let fits = bytes <= self.shard.room_bytes();
        if !fits {
            self.refuse_memory();
        }
        fits
    }

    fn refuse_memory(&mut self) {
        let group_id = self.id.to_string();
        self.decision.refusals.push(Refusal::Memory { group_id });
    }
}

impl TargetEpoch {
    /// Whether the next target must wait.
    pub(crate) fn is_recent(self, now: Now, timing: Timing) -> bool {
        self.interval_left_ms(now, timing).is_some()
    }

    /// `None` if the next target need not wait.
    pub(super) fn interval_left_ms(self, now: Now, timing: Timing) -> Option<i64> {
        let left_ms = i64::from(timing.assignment_interval_ms) - self.age_ms(now)?;
        (left_ms > 0).then_some(left_ms)
    }

    /// `None` if it is unknown, as after the clock was set back.
    pub(super) fn age_ms(self, now: Now) -> Option<i64> {
        let age_ms = now.wall_ms.saturating_sub(self.timestamp_ms);
        (self.timestamp_ms != 0 && age_ms >= 0).then_some(age_ms)
    }
}

/// FNV-1a, except that no topics give 0. The hash is stored, so it must not differ between builds.
pub(crate) fn hash(topics: impl Iterator<Item = TopicInfo>) -> i64 {
    const BASIS: u64 = 0xcbf2_9ce4_8422_2325;
    let bytes =
        topics.flat_map(|t| (t.id.into_bytes().into_iter()).chain(t.partitions.to_be_bytes()));
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
    (bytes.fold(BASIS, step) ^ BASIS) as i64
}
