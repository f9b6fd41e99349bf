//! Requests, replies and settings of streams groups.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{InternalTopic, Topology};
use crate::{GroupState, Rejected, Timing, TopicPartitions};

/// A subtopology's id and a partition index.
pub type Task = (Arc<str>, i32);
pub type Tasks = BTreeMap<Task, Role>;
/// The sum of a task's changelog offsets.
pub type TaskOffsets = BTreeMap<Task, i64>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Role {
    /// With the member epoch in which the task was assigned. That is 0 in a target and in a member's report.
    Active(i32),
    Standby,
}

impl Role {
    pub fn is_active(self) -> bool {
        self != Role::Standby
    }
}

/// The partitions of the active tasks, or of the standby tasks, by subtopology.
pub fn by_subtopology(tasks: &Tasks, active: bool) -> Vec<(&Arc<str>, Vec<i32>)> {
    let mut grouped: Vec<(&Arc<str>, Vec<i32>)> = Vec::new();
    for ((id, index), _) in tasks.iter().filter(|(_, role)| role.is_active() == active) {
        match grouped.last_mut().filter(|(last, _)| *last == id) {
            Some((_, indexes)) => indexes.push(*index),
            None => grouped.push((id, vec![*index])),
        }
    }
    grouped
}

/// The settings in force for one group. The default is Kafka's.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Settings {
    pub timing: Timing,
    pub initial_rebalance_delay_ms: i32,
    pub standby_replicas: usize,
    /// The keys of the client tags over whose values a task's replicas are spread.
    pub rack_tags: Vec<String>,
    pub max_size: usize,
}

impl Default for Settings {
    fn default() -> Self {
        Settings {
            timing: Timing {
                session_timeout_ms: 45_000,
                heartbeat_interval_ms: 5_000,
                assignment_interval_ms: 1_000,
            },
            initial_rebalance_delay_ms: 3_000,
            standby_replicas: 0,
            rack_tags: Vec::new(),
            max_size: i32::MAX as usize,
        }
    }
}

#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum Request {
    Heartbeat(Box<Heartbeat>),
    Describe(String),
    /// The topics of [`Heartbeated::create`] were not created. The group's members are told why.
    CreationFailed {
        group_id: String,
        reason: String,
    },
}

impl Request {
    pub fn group_id(&self) -> &str {
        match self {
            Request::Heartbeat(heartbeat) => &heartbeat.group_id,
            Request::Describe(group_id) | Request::CreationFailed { group_id, .. } => group_id,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reply {
    Heartbeated(Heartbeated),
    Described(Described),
    Noted,
    /// STREAMS_INVALID_TOPOLOGY, with its message.
    InvalidTopology(String),
    Rejected(Rejected),
}

/// StreamsGroupHeartbeat. `None` means unchanged since the member's last heartbeat.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Heartbeat {
    pub group_id: String,
    pub member_id: String,
    /// 0 to join.
    pub member_epoch: i32,
    pub endpoints_epoch: i32,
    pub instance_id: Option<String>,
    pub rack_id: Option<String>,
    pub rebalance_timeout_ms: Option<i32>,
    pub topology: Option<Topology>,
    pub owned: Option<Tasks>,
    pub process_id: Option<String>,
    pub endpoint: Option<Endpoint>,
    pub tags: Option<BTreeMap<String, String>>,
    pub offsets: Option<TaskOffsets>,
    pub end_offsets: Option<TaskOffsets>,
    pub requests_shutdown: bool,
    pub client_id: String,
    pub client_host: String,
}

/// Where an instance serves interactive queries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    pub host: String,
    pub port: u16,
}

/// What a member has said about itself.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Member {
    pub instance_id: Option<String>,
    pub rack_id: Option<String>,
    pub client_id: String,
    pub client_host: String,
    pub rebalance_timeout_ms: i32,
    pub topology_epoch: i32,
    /// The members of one process share a state directory.
    pub process_id: String,
    pub endpoint: Option<Endpoint>,
    pub tags: BTreeMap<String, String>,
}

/// How far a member's local state reaches, and where it last saw its changelogs end.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChangelogOffsets {
    pub offsets: TaskOffsets,
    pub end_offsets: TaskOffsets,
}

/// The numbers are those of the wire.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum StatusCode {
    StaleTopology = 0,
    MissingSourceTopics = 1,
    IncorrectlyPartitionedTopics = 2,
    MissingInternalTopics = 3,
    ShutdownApplication = 4,
    AssignmentDelayed = 5,
    MissingClientTags = 6,
}

/// A code, and its details for people.
pub type Status = (StatusCode, String);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Heartbeated {
    pub member_id: String,
    pub member_epoch: i32,
    pub heartbeat_interval_ms: i32,
    pub statuses: Vec<Status>,
    /// `None` if the member knows it.
    pub assignment: Option<Tasks>,
    pub endpoints_epoch: i32,
    /// One for each member that has an endpoint. `None` if the member knows them.
    pub endpoints: Option<Vec<Served>>,
    /// The internal topics that the caller is to create with the member's permissions.
    pub create: Vec<InternalTopic>,
}

/// The input partitions of a member's tasks.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Served {
    pub endpoint: Endpoint,
    pub active: Vec<TopicPartitions>,
    pub standby: Vec<TopicPartitions>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Described {
    pub state: State,
    pub group_epoch: i32,
    pub assignment_epoch: i32,
    /// Once the group is ready, its internal topics have their numbers of partitions.
    pub topology: Topology,
    /// Why the topology cannot run, or the limit that blocks the assignment.
    pub obstacle: Option<Status>,
    pub members: Vec<DescribedMember>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DescribedMember {
    pub member_id: String,
    pub member_epoch: i32,
    pub member: Member,
    pub offsets: ChangelogOffsets,
    pub assignment: Tasks,
    pub target: Tasks,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum State {
    #[default]
    Empty,
    /// Topics are missing, or have the wrong number of partitions.
    NotReady,
    Assigning,
    Reconciling,
    Stable,
}

impl State {
    pub fn as_str(self) -> &'static str {
        match self {
            State::NotReady => "NotReady",
            state => GroupState::from(state).as_str(),
        }
    }
}

impl From<State> for GroupState {
    fn from(state: State) -> GroupState {
        match state {
            State::Empty => GroupState::Empty,
            State::NotReady => GroupState::PreparingRebalance,
            State::Assigning => GroupState::Assigning,
            State::Reconciling => GroupState::Reconciling,
            State::Stable => GroupState::Stable,
        }
    }
}

/// How many streams groups are in which state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct States([usize; 5]);

impl States {
    pub const ALL: &[State] = &[
        State::Empty,
        State::NotReady,
        State::Assigning,
        State::Reconciling,
        State::Stable,
    ];

    /// The counts of one group, or of none.
    pub(crate) fn of(state: Option<State>) -> States {
        States(std::array::from_fn(|i| {
            usize::from(state == Some(Self::ALL[i]))
        }))
    }

    pub fn count(self, state: State) -> usize {
        self.0[state as usize]
    }

    pub fn plus(self, other: States) -> States {
        States(std::array::from_fn(|i| self.0[i] + other.0[i]))
    }

    /// Saturates at zero.
    pub fn less(self, other: States) -> States {
        States(std::array::from_fn(|i| {
            self.0[i].saturating_sub(other.0[i])
        }))
    }
}
