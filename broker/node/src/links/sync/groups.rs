//! Reads the offsets of the source's groups, and sends those that have changed to their coordinators here.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use kafka_protocol::messages::{GroupId, ListGroupsRequest, OffsetFetchRequest};
use ottla_client::ErrorKind;
use ottla_proto::ids::{NodeId, PartitionId};
use ottla_proto::links::{MirrorState, Note};

use super::Findings;
use super::offsets::{Copied, GroupOffsets, Offset};
use super::share_groups::read_start_offsets;
use super::snapshot::Pending;
use crate::links::Links;
use crate::links::calls::Call;
use crate::links::source::{Name, Source, check};

const GROUPS_PER_REQUEST: usize = 200;
/// Every so many rounds, all offsets are sent again: they may have expired here, or been reset.
const FULL_ROUNDS: u64 = 12;
const RIGHT: &str = "Describe on the group and its topics";

#[derive(Clone, Copy)]
pub(in crate::links) enum Pass<'a> {
    /// These take turns: one reads a snapshot, and a later one stores it.
    Regular,
    /// The last one before these topics are promoted.
    Final {
        topics: &'a BTreeSet<String>,
        ignores_consumers: bool,
        ignores_lag: bool,
        /// Whether their mirrors equal the source. If not, the groups are only checked.
        is_drained: bool,
    },
    /// After a reversal: the source's offsets replace whatever the groups had here.
    Exact,
}

impl Pass<'_> {
    fn stores(self, topic: &str) -> bool {
        match self {
            Pass::Final {
                topics, is_drained, ..
            } => is_drained && topics.contains(topic),
            Pass::Regular | Pass::Exact => true,
        }
    }
}

#[derive(PartialEq, Eq, Hash)]
pub(super) struct Commit {
    pub offset: i64,
    pub leader_epoch: Option<i32>,
    pub metadata: String,
}

pub(super) type Offsets = BTreeMap<Name, Commit>;

#[derive(Default)]
pub(super) struct Seen {
    rounds: u64,
    /// A full round follows any change of them, because a new mirror has no offsets.
    partitions: Vec<PartitionId>,
    groups: BTreeMap<String, SeenGroup>,
    /// From the last full round.
    config_notes: Vec<Note>,
    pub pending: Pending,
}

#[derive(Default)]
struct SeenGroup {
    offsets: Offsets,
    /// Changed on the source, and not yet copied.
    moved: BTreeSet<Name>,
    /// `None` until its coordinator has answered for these offsets.
    outcome: Option<Copied>,
}

pub(super) struct SourceGroup {
    pub id: GroupId,
    is_share: bool,
    /// Kafka has none for classic groups.
    has_configs: bool,
    has_members: bool,
    pub offsets: Result<Offsets, String>,
    /// The partitions in which a share group has acknowledged records above its offset.
    pub repeats: Vec<Name>,
}

impl Links {
    /// Returns when the offsets were read, or `None` if they wait for the mirrors.
    pub(super) async fn copy_groups(
        &self,
        (link, source): (&str, &Source),
        seen: &mut Seen,
        pass: Pass<'_>,
        found: &mut Findings,
        obstacles: &mut Vec<String>,
    ) -> Result<Option<i64>, String> {
        let image = self.node.metadata.current();
        let following = image
            .mirrors_of(link)
            .filter(|(_, m)| m.state() == MirrorState::Following);
        let mut topics = BTreeMap::from_iter(following.map(|(topic, _)| (&*topic.name, topic)));
        let partitions = topics.values().flat_map(|topic| topic.partitions.iter());
        let partitions = Vec::from_iter(partitions.map(|partition| partition.id));
        if partitions != seen.partitions {
            (seen.partitions, seen.rounds) = (partitions, 0);
        }
        if topics.is_empty() || source.definition.groups.is_empty() {
            seen.pending = Pending::default();
            return Ok(Some(self.now_ms()));
        }
        let is_final = matches!(
            pass,
            Pass::Final {
                ignores_lag: false,
                ..
            }
        );
        let is_full = !matches!(pass, Pass::Regular) || seen.rounds.is_multiple_of(FULL_ROUNDS);
        let snapshot = if !matches!(pass, Pass::Regular) {
            (seen.pending.snapshot).take_if(|_| topics.keys().any(|topic| pass.stores(topic)));
            Some(self.read_all_groups(source, is_final, found).await?)
        } else if seen.pending.snapshot.is_some() {
            self.release_snapshot((link, source), &mut seen.pending)
                .await?
        } else {
            let pending = (!is_full).then_some(&seen.pending);
            seen.pending.snapshot = Some(self.read_snapshot(source, false, pending).await?);
            None
        };
        let Some(snapshot) = snapshot else {
            return Ok(None);
        };
        topics.retain(|name, _| !snapshot.is_recreated(&image, name));
        // The next round stores what a promotion leaves out.
        seen.rounds = match pass {
            Pass::Final { .. } => 0,
            _ => seen.rounds + 1,
        };
        let (mut listed, mut due, mut configurable) = (BTreeSet::new(), Vec::new(), Vec::new());
        for groups in snapshot.groups {
            let groups =
                groups.inspect_err(|why| found.fail(format!("Some groups are not copied: {why}.")));
            for group in groups.into_iter().flatten() {
                let name = group.id.to_string();
                listed.insert(name.clone());
                let mut offsets = match group.offsets {
                    Ok(offsets) => offsets,
                    Err(why) => {
                        found.fail(format!("Group {name} is not copied: {why}."));
                        continue;
                    }
                };
                let has = |(topic, index): &Name| {
                    topics
                        .get(&**topic)
                        .is_some_and(|t| (0..t.partitions.len() as i32).contains(index))
                };
                offsets.retain(|name, commit| {
                    has(name) && (commit.offset >= 0 || !commit.metadata.is_empty())
                });
                if let Pass::Final {
                    topics,
                    ignores_consumers: false,
                    ..
                } = pass
                    && group.has_members
                    && offsets.keys().any(|(topic, _)| topics.contains(topic))
                {
                    obstacles.push(format!("Group {name} has members on the source. Stop them, or add --ignore-consumers."));
                }
                if !group.has_members && group.repeats.iter().any(has) {
                    found.notes.push(Note::new(format!(
                        "Share group {name} will get some acknowledged records again, unless it first reads to the end on the source."
                    )));
                }
                let known = seen.groups.entry(name.clone()).or_default();
                if known.offsets != offsets {
                    let has_moved = |(name, now): &(&Name, &Commit)| {
                        known.offsets.get(*name).is_some_and(|before| {
                            (before.offset, &before.metadata) != (now.offset, &now.metadata)
                        })
                    };
                    let moved = Vec::from_iter(
                        offsets
                            .iter()
                            .filter(has_moved)
                            .map(|(name, _)| name.clone()),
                    );
                    known.moved.extend(moved);
                    (known.offsets, known.outcome) = (offsets, None);
                }
                if matches!(pass, Pass::Exact) {
                    known.moved.extend(known.offsets.keys().cloned());
                }
                if is_full && group.has_configs && !known.offsets.is_empty() {
                    configurable.push(name.clone());
                }
                if known.offsets.keys().any(|(topic, _)| pass.stores(topic))
                    && (is_full
                        || known.outcome == Some(Copied::HasMembers)
                        || known.outcome.as_ref().is_none_or(Copied::is_pending))
                {
                    due.push((name, group.is_share));
                }
            }
        }
        if found.errors.is_empty() {
            seen.groups.retain(|name, _| listed.contains(name));
        }
        let key = |(topic, index): &Name| (topics[&**topic].id, *index);
        let partitions = due
            .iter()
            .flat_map(|(name, _)| seen.groups[name].offsets.keys().map(key));
        let partitions = Vec::from_iter(BTreeSet::from_iter(partitions));
        let ends = self.node.share_groups.store.end_offsets(partitions).await;
        let mut by_coordinator = BTreeMap::<NodeId, Vec<GroupOffsets>>::new();
        for (group, is_share) in due {
            let known = seen.groups.get_mut(&group).expect("it was just seen");
            let offsets = known
                .offsets
                .iter()
                .filter(|((topic, _), _)| pass.stores(topic))
                .map(|(name, commit)| Offset {
                    topic: name.0.clone(),
                    partition: name.1,
                    offset: commit.offset,
                    // From the base on, epochs are the mirror's own. One above its leader's would stall a consumer.
                    leader_epoch: commit.leader_epoch.filter(|epoch| {
                        let mirror = topics
                            .get(&*name.0)
                            .and_then(|topic| topic.partitions.get(name.1 as usize));
                        mirror.is_some_and(|mirror| (0..mirror.epoch_base).contains(epoch))
                    }),
                    metadata: commit.metadata.clone(),
                    mirror_end: ends.get(&key(name)).copied(),
                    has_moved: known.moved.contains(name),
                });
            let offsets = offsets.collect();
            match self.node.coordinators.find(&group).await {
                Ok(node) => by_coordinator.entry(node).or_default().push(GroupOffsets {
                    group,
                    is_share,
                    offsets,
                }),
                Err(error) => known.outcome = Some(Copied::Failed(error.to_string())),
            }
        }
        let calls = by_coordinator
            .iter()
            .map(|(node, groups)| self.send_offsets(link, *node, groups));
        for (name, outcome) in join_all(calls).await.into_iter().flatten() {
            let known = seen.groups.get_mut(&name).expect("it was just seen");
            if !outcome.is_pending() {
                known.moved.retain(|(topic, _)| !pass.stores(topic));
            }
            known.outcome = Some(outcome);
        }
        if is_full {
            seen.config_notes = self.compare_group_configs(source, &configurable).await;
        }
        found.notes.extend(seen.config_notes.iter().cloned());
        seen.report(pass, found, obstacles);
        Ok(Some(snapshot.began_ms))
    }

    async fn send_offsets(
        &self,
        link: &str,
        node: NodeId,
        groups: &[GroupOffsets],
    ) -> Vec<(String, Copied)> {
        let mut outcomes = Vec::new();
        for part in groups.chunks(GROUPS_PER_REQUEST) {
            let call = Call::Offsets(link.to_owned(), part.to_vec());
            let copied = self.call::<Vec<Copied>>(node, &call).await;
            let copied =
                copied.unwrap_or_else(|error| vec![Copied::Failed(error.to_string()); part.len()]);
            outcomes.extend(part.iter().map(|group| group.group.clone()).zip(copied));
        }
        outcomes
    }
}

impl Seen {
    pub fn count(&self) -> usize {
        let groups = self.groups.values();
        groups.filter(|group| !group.offsets.is_empty()).count()
    }

    fn report(&self, pass: Pass<'_>, found: &mut Findings, obstacles: &mut Vec<String>) {
        for (name, group) in &self.groups {
            match (&group.outcome, pass) {
                (Some(Copied::Failed(why)), _) => {
                    found.fail(format!("Group {name} is not copied: {why}."))
                }
                (
                    Some(Copied::Behind(behind)),
                    Pass::Final {
                        topics,
                        ignores_lag,
                        ..
                    },
                ) if !ignores_lag && !behind.is_disjoint(topics) => {
                    obstacles.push(format!(
                        "Group {name} has an offset on the source beyond the mirror's end."
                    ));
                }
                (
                    Some(Copied::HasMembers),
                    Pass::Final {
                        topics,
                        ignores_consumers: false,
                        ..
                    },
                ) if group
                    .offsets
                    .keys()
                    .any(|(topic, _)| topics.contains(topic)) =>
                {
                    obstacles.push(format!(
                        "Group {name} has members here, so it lacks its offsets from the source. Stop them and wait for \
                         their sessions to end, or add --ignore-consumers."
                    ));
                }
                (Some(Copied::HasMembers), _) => {
                    found.notes.push(Note::new(format!(
                        "Group {name} has members here, so its offsets are not copied."
                    )));
                }
                (Some(Copied::Ahead), _) => {
                    found.notes.push(Note::new(format!("Group {name} has read further here than on the source, and keeps those offsets.")));
                }
                _ => {}
            }
        }
    }
}

/// The link's groups that one broker of the source coordinates.
pub(super) async fn read(
    source: &Source,
    broker: &str,
    requires_stable: bool,
) -> Result<Vec<SourceGroup>, String> {
    let response = source
        .call(broker, 4..=5, &ListGroupsRequest::default())
        .await?;
    check(response.error_code, "Describe on the cluster")?;
    let listed = response.groups.into_iter();
    let listed = listed.filter(|group| {
        !group.group_id.is_empty() && source.selection.groups.matches(&group.group_id)
    });
    let groups = listed.map(|group| SourceGroup {
        is_share: group.group_type.eq_ignore_ascii_case("share"),
        has_configs: !["", "classic"].contains(&&*group.group_type.to_ascii_lowercase()),
        has_members: !["Empty", "Dead"].contains(&group.group_state.as_str()),
        id: group.group_id,
        repeats: Vec::new(),
        offsets: Err("the source has not answered for it".into()),
    });
    let (mut share, mut others): (Vec<_>, Vec<_>) = groups.partition(|group| group.is_share);
    for part in others.chunks_mut(GROUPS_PER_REQUEST) {
        read_committed(source, broker, part, requires_stable).await?;
    }
    for part in share.chunks_mut(GROUPS_PER_REQUEST) {
        read_start_offsets(source, broker, part).await?;
    }
    others.append(&mut share);
    Ok(others)
}

/// A group's result, from its error code and the topic, index, error code and commit of each partition.
pub(super) fn collect<'a>(
    code: i16,
    partitions: impl Iterator<Item = (&'a str, i32, i16, Commit)>,
) -> Result<Offsets, String> {
    if code != ResponseError::GroupIdNotFound.code() {
        check(code, RIGHT)?;
    }
    let offset = |(topic, index, code, commit): (&str, i32, i16, Commit)| {
        check(code, RIGHT).map(|()| ((topic.to_owned(), index), commit))
    };
    partitions.map(offset).collect()
}

/// The two forms of an OffsetFetch response have the same fields in different types.
macro_rules! committed {
    ($group:expr) => {
        collect(
            $group.error_code,
            $group.topics.iter().flat_map(|topic| {
                topic.partitions.iter().map(|p| {
                    let commit = Commit {
                        offset: p.committed_offset,
                        leader_epoch: Some(p.committed_leader_epoch),
                        metadata: p.metadata.as_deref().unwrap_or_default().to_owned(),
                    };
                    (topic.name.as_str(), p.partition_index, p.error_code, commit)
                })
            }),
        )
    };
}

async fn read_committed(
    source: &Source,
    broker: &str,
    groups: &mut [SourceGroup],
    requires_stable: bool,
) -> Result<(), String> {
    let asked = groups.iter().map(|group| {
        OffsetFetchRequestGroup::default()
            .with_group_id(group.id.clone())
            .with_topics(None)
    });
    let request = OffsetFetchRequest::default().with_require_stable(requires_stable);
    match source
        .router
        .call(broker, 8..=8, &request.clone().with_groups(asked.collect()))
        .await
    {
        Err(error) if matches!(error.kind, ErrorKind::UnsupportedVersion { .. }) => {
            for group in groups {
                let request = request
                    .clone()
                    .with_group_id(group.id.clone())
                    .with_topics(None);
                let response = source.call(broker, 7..=7, &request).await?;
                group.offsets = committed!(response);
            }
        }
        response => {
            for answer in response.map_err(|error| error.to_string())?.groups {
                if let Some(group) = groups.iter_mut().find(|group| group.id == answer.group_id) {
                    group.offsets = committed!(answer);
                }
            }
        }
    }
    Ok(())
}
