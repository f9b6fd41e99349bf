//! Reads where the groups of this broker's coordinators are: their offsets, and the partitions assigned to them.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_coordinator::share::{Operation, Outcome};
use ottla_coordinator::streams::State;
use ottla_coordinator::{
    Command, GroupOffsets, GroupState, GroupType, ListedGroup, Response, assigned_partitions,
    by_topic, successor,
};
use ottla_proto::metadata::{Image, Topic};

use super::Sources;
use super::starts::{Reader, Readers};

const STATES_WITH_MEMBERS: [GroupState; 5] = [
    GroupState::PreparingRebalance,
    GroupState::CompletingRebalance,
    GroupState::Stable,
    GroupState::Assigning,
    GroupState::Reconciling,
];

/// One group at one time.
pub(super) struct Sample {
    pub id: String,
    pub is_share: bool,
    pub has_members: bool,
    pub topics: Vec<TopicSample>,
}

pub(super) struct TopicSample {
    pub topic: Arc<Topic>,
    /// The group has moved on to other topics, and only its old offsets remain.
    pub is_abandoned: bool,
    pub positions: BTreeMap<i32, Position>,
    /// Of the assigned partitions that have no offset.
    pub readers: Readers,
}

/// It changes whenever the group makes progress in a partition.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Position {
    /// The committed offset, or a share group's start offset. `None` before the first commit.
    pub offset: Option<i64>,
    /// Before the first commit, where the member has started, if that is known.
    pub start_offset: Option<i64>,
    /// The records after that offset which a share group has finished.
    pub finished: i64,
}

impl Position {
    fn at(offset: i64, finished: i64) -> Position {
        Position {
            offset: Some(offset),
            start_offset: None,
            finished,
        }
    }

    /// The first offset that the group has yet to process, or a lower one.
    pub fn next_offset(&self) -> i64 {
        self.offset.or(self.start_offset).unwrap_or(0)
    }
}

/// A group with members.
#[derive(Default)]
pub(super) struct Members {
    pub is_share: bool,
    /// A streams group that is NotReady or Assigning.
    pub is_not_ready: bool,
    is_stable: bool,
    assigned: BTreeMap<String, Readers>,
}

/// The next group of a scan: its partition of `__consumer_offsets`, and its id.
pub(super) type Cursor = (i32, String);

impl Sources {
    async fn list(&self, shard: i32, with_members_only: bool) -> Vec<ListedGroup> {
        let states = STATES_WITH_MEMBERS
            .map(GroupState::as_str)
            .into_iter()
            .chain([State::NotReady.as_str()]);
        let states = states
            .filter(|_| with_members_only)
            .map(str::to_owned)
            .collect();
        let command = Command::ListGroups { states };
        match self.coordinators.ask_partition(shard, command).await {
            Ok(Response::ListGroups(groups)) => groups,
            _ => Vec::new(),
        }
    }

    pub(super) async fn groups_with_members(&self) -> BTreeMap<String, Members> {
        let mut found = BTreeMap::new();
        for shard in self.coordinators.stored_partitions() {
            for group in self.list(shard, true).await {
                let mut members = Members {
                    is_share: group.group_type == GroupType::Share,
                    is_not_ready: group.is_streams()
                        && [State::NotReady, State::Assigning]
                            .map(GroupState::from)
                            .contains(&group.state),
                    is_stable: group.state == GroupState::Stable,
                    assigned: BTreeMap::new(),
                };
                for (reader, topic, indexes) in self.assignments(shard, &group).await {
                    let readers = members.assigned.entry(topic).or_default();
                    readers.extend(indexes.into_iter().map(|index| (index, reader)));
                }
                found.insert(group.group_id, members);
            }
        }
        found
    }

    async fn assignments(
        &self,
        shard: i32,
        group: &ListedGroup,
    ) -> Vec<(Reader, String, Vec<i32>)> {
        let id = group.group_id.clone();
        let command = match group.group_type {
            GroupType::Share => Command::DescribeShareGroup(id),
            GroupType::Consumer if group.is_streams() => {
                return self
                    .describe_streams(&id)
                    .await
                    .map_or_else(Vec::new, super::streams::assignments);
            }
            GroupType::Consumer => Command::DescribeConsumerGroup(id),
            GroupType::Classic if group.protocol_type == "consumer" => {
                Command::DescribeGroups(vec![id])
            }
            GroupType::Classic => return Vec::new(),
        };
        match self.coordinators.ask_partition(shard, command).await {
            Ok(Response::DescribeConsumerGroup(group)) => {
                let topics = group.members.into_iter().flat_map(|m| {
                    let reader = Reader::new(&m.member_id, &m.client_id, &m.client_host);
                    let topics = m.assignment.into_iter();
                    topics.map(move |t| (reader, t.name, t.partitions))
                });
                topics.collect()
            }
            Ok(Response::DescribeGroups(groups)) => {
                let members = groups.iter().flat_map(|group| &group.members);
                let topics = members.flat_map(|m| {
                    let reader = Reader::new(&m.member_id, &m.client_id, &m.client_host);
                    let topics = assigned_partitions(&m.assignment).into_iter();
                    topics.map(move |t| (reader, t.name, t.partitions))
                });
                topics.collect()
            }
            _ => Vec::new(),
        }
    }

    /// Includes those without members, which makes it as expensive as ListGroups.
    pub(super) async fn share_group_ids(&self) -> Vec<String> {
        let mut ids = Vec::new();
        for shard in self.coordinators.stored_partitions() {
            let groups = self.list(shard, false).await.into_iter();
            let shares = groups.filter(|group| group.group_type == GroupType::Share);
            ids.extend(shares.map(|group| group.group_id));
        }
        ids
    }

    /// The offsets of the next few groups, or `None` at the end. Waits for groups that are being loaded.
    pub(super) async fn scan(
        &self,
        cursor: &mut Cursor,
        with_members_only: bool,
    ) -> Option<Vec<GroupOffsets>> {
        let (shard, from) = cursor.clone();
        let command = Command::ScanOffsets {
            from,
            with_members_only,
        };
        let groups = match self.coordinators.ask_partition(shard, command).await {
            Ok(Response::FetchOffsets(groups)) => groups,
            _ => Vec::new(),
        };
        *cursor = match groups.last() {
            Some(last) => (shard, successor(&last.group_id)),
            None => {
                let mut shards = self.coordinators.stored_partitions().into_iter();
                (shards.find(|next| *next > shard)?, String::new())
            }
        };
        Some(groups)
    }

    /// `None` if the coordinator of its state does not answer.
    pub(super) async fn share_sample(
        &self,
        id: String,
        members: Option<&Members>,
    ) -> Option<Sample> {
        let described = self.share_groups.store.call(&id, Operation::Describe).await;
        let Ok(Outcome::Described { partitions, .. }) = described else {
            return None;
        };
        // A partition has no start offset until a member first fetches it.
        let started = partitions.iter().filter(|one| one.start_offset >= 0);
        let started: BTreeMap<_, _> = started.map(|one| (one.partition, one)).collect();
        let image = self.metadata.current();
        let topics = by_topic(started.keys()).into_iter();
        let topics = topics.filter_map(|(topic_id, indexes)| {
            let positions = indexes.into_iter().map(|index| {
                let one = started[&(topic_id, index)];
                (index, Position::at(one.start_offset, one.finished))
            });
            let topic = image.topic_by_id(topic_id)?;
            Some(TopicSample::new(topic, positions.collect(), members))
        });
        Some(Sample {
            topics: topics.collect(),
            id,
            is_share: true,
            has_members: members.is_some(),
        })
    }
}

impl Sample {
    /// A consumer group, with the assigned partitions that have no offset yet.
    pub fn of(image: &Image, offsets: GroupOffsets, members: Option<&Members>) -> Sample {
        let mut topics: BTreeMap<&str, BTreeMap<i32, Position>> = BTreeMap::new();
        for topic in &offsets.topics {
            let committed = topic.partitions.iter().filter(|p| p.offset >= 0);
            let positions = committed.map(|p| (p.partition, Position::at(p.offset, 0)));
            topics.insert(&topic.name, positions.collect());
        }
        for (name, readers) in members.iter().flat_map(|members| &members.assigned) {
            let positions = topics.entry(name).or_default();
            for index in readers.keys() {
                positions.entry(*index).or_default();
            }
        }
        let topics = topics.into_iter().filter_map(|(name, positions)| {
            Some(TopicSample::new(image.topic(name)?, positions, members))
        });
        Sample {
            topics: topics.filter(|t| !t.positions.is_empty()).collect(),
            id: offsets.group_id.clone(),
            is_share: false,
            has_members: members.is_some(),
        }
    }
}

impl TopicSample {
    fn new(
        topic: &Arc<Topic>,
        mut positions: BTreeMap<i32, Position>,
        members: Option<&Members>,
    ) -> TopicSample {
        // A classic group's leader can assign any number.
        positions.retain(|index, _| (0..topic.partitions.len() as i32).contains(index));
        let is_abandoned = members.is_some_and(|members| {
            let assigned = &members.assigned;
            members.is_stable && !assigned.is_empty() && !assigned.contains_key(&*topic.name)
        });
        let assigned = members.and_then(|members| members.assigned.get(&*topic.name));
        let uncommitted = positions.iter().filter(|(_, at)| at.offset.is_none());
        let readers = uncommitted.filter_map(|(index, _)| Some((*index, *assigned?.get(index)?)));
        TopicSample {
            topic: topic.clone(),
            is_abandoned,
            readers: readers.collect(),
            positions,
        }
    }
}
