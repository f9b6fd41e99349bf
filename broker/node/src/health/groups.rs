//! The lag and the stalls of the consumer groups and share groups that this broker coordinates.
//!
//! Each check covers the groups with members, and a limited number of all groups, continuing where the last one ended.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::join_all;
use ottla_base::problems::{Problem, SubjectType};
use ottla_base::time::now_ms;
use ottla_coordinator::GroupOffsets;
use ottla_proto::limits::GROUP_LAG_LOOK_OFFSETS;
use tokio::time::Instant;

use super::finding::{Culprit, Finding, named};
use super::positions::{Cursor, Members, Sample};
use super::probe::Extra;
use super::progress::{Moment, Progress, Reports};
use super::{Sources, transactions};
use crate::share::SHARE_STATE_TOPIC;

/// The estimated memory for the groups' progress, and for samples that wait for their leaders' answers.
const PROGRESS_BYTES_MAX: usize = 16 << 20;
const PENDING_BYTES_MAX: usize = 4 << 20;
const ENTRY_BYTES: usize = 200;
/// Each search may read the disk. Those that only refine a lag in seconds get the smaller number.
const SEARCHES_MAX: usize = 500;
const OPTIONAL_SEARCHES_MAX: usize = 100;
const SHARE_CALLS_AT_ONCE: usize = 256;
/// Sinks commit when they have delivered, which can be hours apart. Their workers report their problems.
const CONNECTOR_GROUP_PREFIX: &str = "connect-";

#[derive(Default)]
pub(super) struct View {
    /// The highest lag first.
    pub lags: Vec<Lag>,
    pub findings: Vec<Finding>,
    /// Groups with less lag were left out for lack of memory.
    pub is_partial: bool,
}

/// Of one group in one topic.
pub(super) struct Lag {
    pub group: Arc<str>,
    pub topic: Arc<str>,
    pub records: Option<i64>,
    pub seconds: Option<i64>,
    /// The partitions without a committed offset in which a member has skipped the earlier records.
    pub start_offsets: Vec<(i32, i64)>,
}

struct Group {
    is_share: bool,
    has_members: bool,
    topics: Vec<Progress>,
    /// The last pass that has seen it.
    pass: u64,
}

#[derive(Default)]
pub(super) struct Check {
    groups: BTreeMap<Arc<str>, Group>,
    /// A pass over all groups takes several checks if many are idle.
    pass: u64,
    cursor: Cursor,
    last_partial_pass: Option<u64>,
    pending: Vec<Sample>,
    pending_bytes: usize,
    reports: Reports,
    not_ready: super::streams::NotReady,
}

impl Check {
    pub async fn run(&mut self, sources: &Sources) -> View {
        let mut active = sources.groups_with_members().await;
        let not_ready = active.iter().filter(|(_, members)| members.is_not_ready);
        let not_ready: Vec<String> = not_ready.map(|(id, _)| id.clone()).collect();
        let not_ready = self.not_ready.check(sources, not_ready, now()).await;
        let ends_pass = self.sample_consumer_groups(sources, &mut active).await;
        self.sample_share_groups(sources, &active, ends_pass).await;
        self.measure(sources).await;
        self.reports = Reports::new();
        if ends_pass {
            self.groups.retain(|_, group| group.pass == self.pass);
            (self.pass, self.cursor) = (self.pass + 1, Cursor::default());
        }
        self.search(sources).await;
        let mut view = self.view(sources).await;
        view.findings.extend(not_ready);
        view
    }

    /// Leaves only share groups in `active`. Returns whether the pass has reached its end.
    async fn sample_consumer_groups(
        &mut self,
        sources: &Sources,
        active: &mut BTreeMap<String, Members>,
    ) -> bool {
        let image = sources.metadata.current();
        let is_new_pass = self.cursor == Cursor::default();
        let (mut offsets, mut ends_pass) = (0, false);
        while offsets < GROUP_LAG_LOOK_OFFSETS {
            let Some(groups) = sources.scan(&mut self.cursor, false).await else {
                ends_pass = true;
                break;
            };
            for group in groups {
                offsets += group
                    .topics
                    .iter()
                    .map(|t| t.partitions.len())
                    .sum::<usize>();
                let members = active.remove(&group.group_id);
                self.add(sources, Sample::of(&image, group, members.as_ref()))
                    .await;
            }
        }
        if !(is_new_pass && ends_pass) {
            let mut cursor = Cursor::default();
            while let Some(groups) = sources.scan(&mut cursor, true).await {
                for group in groups {
                    if let Some(members) = active.remove(&group.group_id) {
                        self.add(sources, Sample::of(&image, group, Some(&members)))
                            .await;
                    }
                }
            }
        }
        // Scans skip groups that have never committed.
        for (group_id, members) in std::mem::take(active) {
            if members.is_share {
                active.insert(group_id, members);
                continue;
            }
            let topics = Vec::new();
            let sample = Sample::of(&image, GroupOffsets { group_id, topics }, Some(&members));
            self.add(sources, sample).await;
        }
        ends_pass
    }

    async fn sample_share_groups(
        &mut self,
        sources: &Sources,
        active: &BTreeMap<String, Members>,
        includes_idle: bool,
    ) {
        if sources
            .metadata
            .current()
            .topic(SHARE_STATE_TOPIC)
            .is_none()
        {
            return;
        }
        let ids: Vec<String> = match includes_idle {
            true => sources.share_group_ids().await,
            false => active.keys().cloned().collect(),
        };
        for ids in ids.chunks(SHARE_CALLS_AT_ONCE) {
            let mut calls = Vec::new();
            for id in ids {
                calls.push(sources.share_sample(id.clone(), active.get(id)));
            }
            let samples = join_all(calls).await;
            for (id, sample) in ids.iter().zip(samples) {
                if let Some(sample) = sample {
                    self.add(sources, sample).await;
                } else if let Some(group) = self.groups.get_mut(id.as_str()) {
                    group.pass = self.pass;
                    for topic in &mut group.topics {
                        topic.lag = None;
                    }
                }
            }
        }
    }

    async fn add(&mut self, sources: &Sources, sample: Sample) {
        let positions: usize = sample.topics.iter().map(|t| t.positions.len()).sum();
        self.pending_bytes += sample.id.len() + ENTRY_BYTES * (1 + positions);
        self.pending.push(sample);
        if self.pending_bytes > PENDING_BYTES_MAX {
            self.measure(sources).await;
        }
    }

    /// Compares the pending samples with the ends of their partitions.
    async fn measure(&mut self, sources: &Sources) {
        let mut asked = Vec::new();
        for sample in self.pending.iter().flat_map(|sample| &sample.topics) {
            for index in sample.positions.keys() {
                let partition = (sample.topic.id, *index);
                self.reports.entry(partition).or_insert_with(|| {
                    asked.push((partition, Extra::Nothing));
                    None
                });
            }
        }
        let reports = sources.probe_partitions(&asked).await;
        let partitions = asked.into_iter().map(|(partition, _)| partition);
        self.reports.extend(partitions.zip(reports));
        self.find_starts(sources).await;
        let now = now();
        self.pending_bytes = 0;
        for sample in std::mem::take(&mut self.pending) {
            let before = self.groups.remove(&*sample.id).into_iter();
            let before = before.flat_map(|group| group.topics);
            let mut before: BTreeMap<_, _> = before.map(|p| (p.topic_id, p)).collect();
            let topics = sample.topics.into_iter().map(|topic| {
                Progress::next(before.remove(&topic.topic.id), topic, &self.reports, now)
            });
            let group = Group {
                is_share: sample.is_share,
                has_members: sample.has_members,
                topics: topics.collect(),
                pass: self.pass,
            };
            self.groups.insert(sample.id.into(), group);
        }
        self.trim();
    }

    /// Asks where members have started in the partitions that have records and no committed offset.
    async fn find_starts(&mut self, sources: &Sources) {
        let (mut asked, mut unknown) = (Vec::new(), Vec::new());
        for sample in &mut self.pending {
            let before = self.groups.get(&*sample.id);
            for topic in sample.topics.iter_mut().filter(|t| !t.readers.is_empty()) {
                let id = topic.topic.id;
                let before = before.and_then(|g| g.topics.iter().find(|t| t.topic_id == id));
                for (index, reader) in &mut topic.readers {
                    let report = self.reports.get(&(id, *index)).and_then(Option::as_ref);
                    if reader.resume(before.and_then(|before| before.readers.get(index)))
                        && report.is_some_and(|report| report.start_offset < report.end_offset)
                    {
                        asked.push(((id, *index), Extra::StartOf(reader.client)));
                        unknown.push(reader);
                    }
                }
            }
        }
        let reports = sources.probe_partitions(&asked).await;
        for (reader, report) in unknown.into_iter().zip(reports) {
            reader.start_offset = report.and_then(|report| report.client_start_offset);
        }
    }

    /// Keeps the groups that have members or the most lag.
    fn trim(&mut self) {
        let bytes = |id: &str, group: &Group| {
            let entries = group.topics.iter();
            let entries = entries.map(|topic| 1 + topic.backlogs.len() + topic.readers.len() / 4);
            id.len() + ENTRY_BYTES * (1 + entries.sum::<usize>())
        };
        let total: usize = self.groups.iter().map(|(id, g)| bytes(id, g)).sum();
        if total <= PROGRESS_BYTES_MAX {
            return;
        }
        self.last_partial_pass = Some(self.pass);
        let mut groups = Vec::from_iter(std::mem::take(&mut self.groups));
        groups.sort_by_cached_key(|(_, group)| {
            Reverse((group.has_members, group.topics.iter().map(|t| t.lag).max()))
        });
        let mut room = PROGRESS_BYTES_MAX;
        for (id, group) in groups {
            if let Some(left) = room.checked_sub(bytes(&id, &group)) {
                room = left;
                self.groups.insert(id, group);
            }
        }
    }

    /// Looks for the first waiting record: where a group has not moved, then where it is furthest behind, then elsewhere.
    async fn search(&mut self, sources: &Sources) {
        const OPTIONAL: u8 = 2;
        let mut wanted = Vec::new();
        for group in self.groups.values_mut() {
            for topic in &mut group.topics {
                let mut furthest = topic.backlogs.values().map(|backlog| backlog.lag).max();
                for (index, backlog) in &mut topic.backlogs {
                    let is_furthest = furthest.take_if(|lag| *lag == backlog.lag).is_some();
                    let rank = match (backlog.is_new, is_furthest) {
                        (false, _) => 0,
                        (true, true) => 1,
                        (true, false) => OPTIONAL,
                    };
                    if let Some(from) = backlog.search_from() {
                        let asked = ((topic.topic_id, *index), Extra::SearchFrom(from));
                        wanted.push(((rank, !group.has_members), asked, backlog));
                    }
                }
            }
        }
        wanted.sort_by_key(|(order, ..)| *order);
        let needed = wanted.partition_point(|((rank, _), ..)| *rank < OPTIONAL);
        wanted.truncate(needed.clamp(OPTIONAL_SEARCHES_MAX, SEARCHES_MAX));
        let asked: Vec<_> = wanted.iter().map(|(_, asked, _)| *asked).collect();
        let reports = sources.probe_partitions(&asked).await;
        for ((_, _, backlog), report) in wanted.into_iter().zip(reports) {
            if let Some(report) = report {
                backlog.searched(&report);
            }
        }
    }

    async fn view(&self, sources: &Sources) -> View {
        let (now, mut lags, mut stalls) = (now(), Vec::new(), Vec::new());
        for (id, group) in &self.groups {
            for topic in &group.topics {
                let readers = topic.readers.iter();
                let starts = readers.filter_map(|(index, r)| Some((*index, r.start_offset?)));
                lags.push(Lag {
                    start_offsets: starts.filter(|(_, offset)| *offset > 0).collect(),
                    group: id.clone(),
                    topic: topic.topic.clone(),
                    records: topic.lag,
                    seconds: topic.lag_seconds(now.wall_ms),
                });
                if !id.starts_with(CONNECTOR_GROUP_PREFIX) {
                    stalls.extend(stall(id, group, topic, now));
                }
            }
        }
        lags.sort_by_key(|lag| Reverse(lag.records));
        let producers: BTreeSet<i64> = stalls.iter().filter_map(|(_, blocker)| *blocker).collect();
        let ids = sources.transactional_ids(producers).await;
        let findings = stalls.into_iter().map(|(finding, blocker)| Finding {
            culprit: blocker.and_then(|id| ids.get(&id).cloned().map(Culprit::TransactionalId)),
            ..finding
        });
        View {
            lags,
            findings: findings.collect(),
            is_partial: self.last_partial_pass.is_some_and(|p| p + 1 >= self.pass),
        }
    }
}

fn now() -> Moment {
    Moment {
        instant: Instant::now(),
        wall_ms: now_ms(),
    }
}

/// The group's problem in this topic, and the producer whose transaction causes it.
fn stall(id: &str, group: &Group, topic: &Progress, now: Moment) -> Option<(Finding, Option<i64>)> {
    let stalls: Vec<_> = topic.stalls(now).collect();
    let since_ms = stalls.iter().map(|(_, _, since_ms)| *since_ms).min()?;
    let indexes: Vec<i32> = stalls.iter().map(|(index, ..)| *index).collect();
    let backlogs = || stalls.iter().map(|(_, backlog, _)| *backlog);
    let lag: i64 = backlogs().map(|backlog| backlog.lag).sum();
    let place = format!("{} (lag {lag})", named("partition", &indexes));
    let blockers: Option<Vec<i64>> = backlogs().map(|backlog| backlog.blocker()).collect();
    let blocker = blockers.map(|producers| producers[0]);
    let (kind, cause, remedy) = match blocker {
        Some(producer) => (
            "group_blocked",
            format!("in {place} it waits for an open transaction of producer {producer}"),
            transactions::REMEDY,
        ),
        None if !group.has_members => (
            "group_without_members",
            format!("it has no members, and records wait in {place}"),
            "Start its consumers. If it is no longer used, remove it with `ottla group delete`.",
        ),
        None if backlogs().all(|backlog| backlog.position.offset.is_none()) => (
            "group_never_committed",
            format!("it has never committed an offset in {place}"),
            "Check the consumer's log. If it skips the existing records on purpose, make it commit its position.",
        ),
        None => (
            "group_stalled",
            format!("it makes no progress while records wait in {place}"),
            "`ottla group describe` names the member. Check its log for a record that fails or a call that hangs.",
        ),
    };
    let subject = match group.is_share {
        true => SubjectType::ShareGroup,
        false => SubjectType::Group,
    };
    let problem = Problem::new(kind, subject, id, cause, remedy);
    let finding = Finding {
        problem: problem
            .in_part(format!("topic {}", topic.topic))
            .since(since_ms),
        topic: Some(topic.topic.clone()),
        culprit: None,
    };
    Some((finding, blocker))
}
