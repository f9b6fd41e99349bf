//! What comes back: decisions, replies and events.

use std::fmt;

use bytes::Bytes;

use crate::{
    DescribedConsumerGroup, EndTransaction, GroupError, Guard, Heartbeated, Producer, Record,
    Rejected, Token, streams,
};

/// What an operation decided. See the crate's contract for the order of records and replies.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Decision {
    /// To append, in this order. Already replayed into the shard.
    pub records: Vec<Record>,
    /// The records belong into a transactional batch of this producer; else into a plain one.
    pub producer: Option<Producer>,
    /// To append after the records. Already applied to the shard.
    pub marker: Option<EndTransaction>,
    /// To send once the records, and all earlier ones, are committed.
    pub replies: Vec<(Token, Response)>,
    /// For logs and metrics; nothing depends on them.
    pub events: Vec<Event>,
    /// The limits at which requests were refused, for logs and metrics.
    pub refusals: Vec<Refusal>,
}

impl Decision {
    pub(crate) fn reply(&mut self, token: Token, outcome: Result<Response, Rejected>) {
        let response = outcome.unwrap_or_else(Response::Rejected);
        self.replies.push((token, response));
    }
}

/// A request of this group was refused at a limit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Refusal {
    /// [`GroupConfig::pinned_bytes_max`](crate::GroupConfig::pinned_bytes_max), or a cap on one kind of state.
    Memory { group_id: String },
    /// [`GroupConfig::group_record_bytes_max`](crate::GroupConfig::group_record_bytes_max).
    RecordSize { group_id: String, bytes: usize },
    /// A regular expression is too large when compiled.
    PatternSize { group_id: String },
}

/// The reply to a [`Command`](crate::Command). Topics and partitions come in the order of the request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Response {
    Join(Result<Joined, JoinRefused>),
    Sync(Result<Synced, GroupError>),
    Heartbeat(Result<(), GroupError>),
    Leave(Result<Vec<LeftMember>, GroupError>),
    CommitOffsets(Vec<TopicResult>),
    FetchOffsets(Vec<GroupOffsets>),
    DeleteOffsets(Result<Vec<TopicResult>, GroupError>),
    DeleteGroups(Vec<(String, Option<GroupError>)>),
    DescribeGroups(Vec<DescribedGroup>),
    ListGroups(Vec<ListedGroup>),
    TopicsDeleted,
    ConsumerHeartbeat(Heartbeated),
    DescribeConsumerGroup(DescribedConsumerGroup),
    /// Verify the transaction with its coordinator, then repeat the commit with this guard.
    Unverified(Guard),
    MarkerWritten,
    ShareGroupIsEmpty,
    /// Can answer the requests of the consumer protocol, commits, fetches with an epoch, and markers.
    Rejected(Rejected),
}

/// A generation has formed (or the member's place in the current one is confirmed).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Joined {
    pub member_id: String,
    pub generation_id: i32,
    pub protocol_type: Option<String>,
    pub protocol_name: Option<String>,
    pub leader: String,
    /// The leader is to sync without computing an assignment (KIP-814).
    pub skip_assignment: bool,
    /// All members with the metadata of the chosen protocol; only for the leader.
    pub members: Vec<JoinedMember>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinedMember {
    pub member_id: String,
    pub group_instance_id: Option<String>,
    pub metadata: Bytes,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinRefused {
    pub error: GroupError,
    /// With [`GroupError::MemberIdRequired`] the id to join with; else the request's, or empty.
    pub member_id: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Synced {
    pub protocol_type: Option<String>,
    pub protocol_name: Option<String>,
    pub assignment: Bytes,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeftMember {
    pub member_id: String,
    pub group_instance_id: Option<String>,
    pub error: Option<GroupError>,
}

/// Outcome per partition; `None` is success.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicResult {
    pub name: String,
    pub partitions: Vec<(i32, Option<GroupError>)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupOffsets {
    pub group_id: String,
    pub topics: Vec<TopicOffsets>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicOffsets {
    pub name: String,
    pub partitions: Vec<PartitionOffset>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionOffset {
    pub partition: i32,
    /// -1 where nothing is committed.
    pub offset: i64,
    /// -1 where the committer gave none.
    pub leader_epoch: i32,
    pub metadata: String,
    pub error: Option<GroupError>,
}

/// An unknown group has state Dead and [`GroupError::GroupIdNotFound`], which the wire shows from
/// DescribeGroups v6 on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DescribedGroup {
    pub group_id: String,
    pub error: Option<GroupError>,
    pub state: GroupState,
    /// Empty for a group that only stores offsets.
    pub protocol_type: String,
    /// Empty unless Stable, as are the members' metadata and assignment.
    pub protocol: String,
    pub members: Vec<DescribedMember>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DescribedMember {
    pub member_id: String,
    pub group_instance_id: Option<String>,
    pub client_id: String,
    pub client_host: String,
    pub metadata: Bytes,
    pub assignment: Bytes,
}

/// A streams group has [`GroupType::Consumer`] with a protocol type of its own, and
/// [`GroupState::PreparingRebalance`] while it is not ready. The methods give Kafka's names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedGroup {
    pub group_id: String,
    pub protocol_type: String,
    pub state: GroupState,
    pub group_type: GroupType,
}

/// The protocol by which a group rebalances.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GroupType {
    Classic,
    Consumer,
    Share,
}

impl GroupType {
    pub fn as_str(self) -> &'static str {
        match self {
            GroupType::Classic => "classic",
            GroupType::Consumer => "consumer",
            GroupType::Share => "share",
        }
    }
}

impl ListedGroup {
    pub fn is_streams(&self) -> bool {
        self.group_type == GroupType::Consumer && self.protocol_type == streams::PROTOCOL_TYPE
    }

    pub fn type_name(&self) -> &'static str {
        match self.is_streams() {
            true => streams::PROTOCOL_TYPE,
            false => self.group_type.as_str(),
        }
    }

    pub fn state_name(&self) -> &'static str {
        let not_ready = streams::State::NotReady;
        match self.is_streams() && self.state == not_ready.into() {
            true => not_ready.as_str(),
            false => self.state.as_str(),
        }
    }

    /// Estimated memory of the group in a ListGroups response, as a value and encoded.
    pub fn weight(&self) -> usize {
        192 + 2 * (self.group_id.len() + self.protocol_type.len())
    }
}

/// The state of a group; [`Display`](fmt::Display) gives Kafka's words.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum GroupState {
    /// No members; it may have offsets.
    Empty,
    /// Members are (re)joining.
    PreparingRebalance,
    /// A generation has formed and waits for the leader's assignment.
    CompletingRebalance,
    /// Every member can have its assignment.
    Stable,
    /// There is no such group.
    Dead,
    /// Consumer protocol: the target assignment is older than the group epoch.
    Assigning,
    /// Consumer protocol: some members do not have their target assignment yet.
    Reconciling,
}

impl GroupState {
    pub fn as_str(self) -> &'static str {
        match self {
            GroupState::Empty => "Empty",
            GroupState::PreparingRebalance => "PreparingRebalance",
            GroupState::CompletingRebalance => "CompletingRebalance",
            GroupState::Stable => "Stable",
            GroupState::Dead => "Dead",
            GroupState::Assigning => "Assigning",
            GroupState::Reconciling => "Reconciling",
        }
    }
}

impl fmt::Display for GroupState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Something an operator may want to read in the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// The group left `generation_id` and waits for its members to join again.
    Rebalancing {
        group_id: String,
        generation_id: i32,
        reason: String,
    },
    /// A generation has formed.
    Formed {
        group_id: String,
        generation_id: i32,
        members: usize,
    },
    /// The leader's assignment is stored.
    Stabilized {
        group_id: String,
        generation_id: i32,
    },
    MemberRemoved {
        group_id: String,
        member_id: String,
        reason: String,
    },
    /// The last member is gone.
    Emptied {
        group_id: String,
        generation_id: i32,
    },
    /// A group of the consumer protocol needs a new target assignment.
    EpochRaised { group_id: String, epoch: i32 },
    /// A group with members changed its protocol.
    Converted { group_id: String, to: GroupType },
    /// Offsets whose retention is over, and whether the group went with them.
    Expired {
        group_id: String,
        offsets: usize,
        group_removed: bool,
    },
}
