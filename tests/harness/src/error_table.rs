//! The error codes that each API may return during a failover, a coordinator load, a move or an overload, and what
//! the Java client and librdkafka do with each.
//!
//! Three tests keep the table true: `tests/error_table/` gives every code to both clients, the broker's simulation
//! fails on a response with a code that is not listed, and `kafka/api/errors.rs` looks up each transient error.

use bytes::Bytes;
use kafka_protocol::error::ResponseError::{self, *};
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::Message;

use self::Reaction::*;
use crate::frames::{decoded, encoded};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reaction {
    /// The client recovers, and the application sees nothing.
    Recovers,
    /// The application gets an error that is not fatal, and may repeat the call.
    Reports,
    /// This client never sends the request, or no version that has the code.
    NotSent,
    /// librdkafka sends OffsetForLeaderEpoch only after a real leader change, and OffsetDelete only through its C API.
    Untested,
}

pub struct Row {
    pub api: ApiKey,
    pub codes: &'static [ResponseError],
    pub java: Reaction,
    pub librdkafka: Reaction,
}

const fn row(
    api: ApiKey,
    codes: &'static [ResponseError],
    java: Reaction,
    librdkafka: Reaction,
) -> Row {
    Row {
        api,
        codes,
        java,
        librdkafka,
    }
}

/// The broker does not serve the partition, or does not know of it yet.
const PARTITION: &[ResponseError] = &[
    NotLeaderOrFollower,
    UnknownTopicOrPartition,
    KafkaStorageError,
];
const EPOCH: &[ResponseError] = &[FencedLeaderEpoch, UnknownLeaderEpoch];
const REPLICATION: &[ResponseError] = &[
    RequestTimedOut,
    NotEnoughReplicas,
    NotEnoughReplicasAfterAppend,
];
const COORDINATOR: &[ResponseError] = &[NotCoordinator, CoordinatorNotAvailable];
const LOADING: &[ResponseError] = &[CoordinatorLoadInProgress];
const CONTROLLER: &[ResponseError] = &[NotController];
/// The outcome is unknown.
const TIMEOUT: &[ResponseError] = &[RequestTimedOut];

#[rustfmt::skip]
pub const TRANSIENT: &[Row] = &[
    //  API, codes, Java, librdkafka
    row(ApiKey::Metadata, &[LeaderNotAvailable, UnknownTopicOrPartition], Recovers, Recovers),
    row(ApiKey::InitProducerId, LOADING, Recovers, Recovers),
    row(ApiKey::Produce, PARTITION, Recovers, Recovers),
    row(ApiKey::Produce, REPLICATION, Recovers, Recovers),
    row(ApiKey::Produce, &[UnknownTopicId], Recovers, NotSent),
    row(ApiKey::Fetch, PARTITION, Recovers, Recovers),
    row(ApiKey::Fetch, EPOCH, Recovers, Recovers),
    row(ApiKey::Fetch, &[UnknownTopicId], Recovers, Recovers),
    row(ApiKey::ListOffsets, &[NotLeaderOrFollower, KafkaStorageError], Recovers, Recovers),
    row(ApiKey::ListOffsets, &[UnknownTopicOrPartition], Recovers, Reports),
    row(ApiKey::ListOffsets, EPOCH, Recovers, Recovers),
    row(ApiKey::OffsetForLeaderEpoch, PARTITION, Recovers, Untested),
    row(ApiKey::OffsetForLeaderEpoch, EPOCH, Recovers, Untested),
    row(ApiKey::FindCoordinator, &[CoordinatorNotAvailable], Recovers, Recovers),
    row(ApiKey::JoinGroup, COORDINATOR, Recovers, Recovers),
    row(ApiKey::JoinGroup, LOADING, Recovers, Recovers),
    // During a load, SyncGroup gets REBALANCE_IN_PROGRESS and Heartbeat succeeds: the Java client would throw otherwise.
    row(ApiKey::SyncGroup, COORDINATOR, Recovers, Recovers),
    row(ApiKey::Heartbeat, COORDINATOR, Recovers, Recovers),
    row(ApiKey::LeaveGroup, COORDINATOR, Recovers, Recovers),
    row(ApiKey::LeaveGroup, LOADING, Recovers, Recovers),
    row(ApiKey::OffsetFetch, COORDINATOR, Recovers, Reports),
    row(ApiKey::OffsetFetch, LOADING, Recovers, Recovers),
    row(ApiKey::OffsetCommit, COORDINATOR, Recovers, Recovers),
    row(ApiKey::OffsetCommit, LOADING, Recovers, Recovers),
    row(ApiKey::OffsetCommit, &[UnknownTopicOrPartition], Recovers, Recovers),
    row(ApiKey::DescribeGroups, COORDINATOR, Recovers, Reports),
    row(ApiKey::DescribeGroups, LOADING, Recovers, Reports),
    row(ApiKey::ListGroups, &[CoordinatorLoadInProgress, CoordinatorNotAvailable], Recovers, Reports),
    row(ApiKey::DeleteGroups, COORDINATOR, Recovers, Reports),
    row(ApiKey::DeleteGroups, LOADING, Recovers, Reports),
    row(ApiKey::OffsetDelete, COORDINATOR, Recovers, Untested),
    row(ApiKey::OffsetDelete, LOADING, Recovers, Untested),
    row(ApiKey::DeleteRecords, PARTITION, Recovers, Reports),
    row(ApiKey::DeleteRecords, TIMEOUT, Recovers, Reports),
    row(ApiKey::DescribeProducers, &[NotLeaderOrFollower, UnknownTopicOrPartition], Recovers, NotSent),
    row(ApiKey::DescribeProducers, &[KafkaStorageError], Reports, NotSent),
    row(ApiKey::CreateTopics, CONTROLLER, Recovers, Reports),
    row(ApiKey::CreateTopics, TIMEOUT, Reports, Reports),
    row(ApiKey::DeleteTopics, CONTROLLER, Recovers, Reports),
    row(ApiKey::DeleteTopics, TIMEOUT, Reports, Reports),
    row(ApiKey::CreatePartitions, CONTROLLER, Recovers, Reports),
    row(ApiKey::CreatePartitions, TIMEOUT, Reports, Reports),
    row(ApiKey::IncrementalAlterConfigs, CONTROLLER, Recovers, Reports),
    row(ApiKey::IncrementalAlterConfigs, TIMEOUT, Reports, Reports),
    row(ApiKey::AlterConfigs, CONTROLLER, NotSent, Reports),
    row(ApiKey::AlterConfigs, TIMEOUT, NotSent, Reports),
    row(ApiKey::DescribeConfigs, &[UnknownTopicOrPartition], Reports, Reports),
    row(ApiKey::DescribeTopicPartitions, &[UnknownTopicOrPartition], Reports, NotSent),
    row(ApiKey::DescribeQuorum, &[NotLeaderOrFollower, RequestTimedOut], Recovers, NotSent),
    row(ApiKey::UnregisterBroker, CONTROLLER, Reports, NotSent),
    row(ApiKey::UnregisterBroker, TIMEOUT, Recovers, NotSent),
    row(ApiKey::AddRaftVoter, &[NotLeaderOrFollower, RequestTimedOut], Reports, NotSent),
    row(ApiKey::RemoveRaftVoter, &[NotLeaderOrFollower, RequestTimedOut], Reports, NotSent),
    row(ApiKey::UpdateFeatures, CONTROLLER, Recovers, NotSent),
    row(ApiKey::UpdateFeatures, TIMEOUT, Reports, NotSent),
    row(ApiKey::AlterPartitionReassignments, CONTROLLER, Recovers, NotSent),
    row(ApiKey::AlterPartitionReassignments, TIMEOUT, Reports, NotSent),
    row(ApiKey::AlterPartitionReassignments, &[KafkaStorageError], Reports, NotSent),
    row(ApiKey::ListPartitionReassignments, CONTROLLER, Recovers, NotSent),
    row(ApiKey::ElectLeaders, CONTROLLER, Reports, Reports),
    row(ApiKey::ElectLeaders, TIMEOUT, Reports, Reports),
];

/// Steps of the group protocol, and refusals that are the right result of a request in the cluster's current state.
#[rustfmt::skip]
const RESULTS: &[(ApiKey, &[ResponseError])] = &[
    (ApiKey::JoinGroup, &[MemberIdRequired, UnknownMemberId, RebalanceInProgress]),
    (ApiKey::SyncGroup, &[UnknownMemberId, IllegalGeneration, RebalanceInProgress]),
    (ApiKey::Heartbeat, &[UnknownMemberId, IllegalGeneration, RebalanceInProgress]),
    (ApiKey::OffsetCommit, &[UnknownMemberId, IllegalGeneration, RebalanceInProgress]),
    (ApiKey::CreateTopics, &[TopicAlreadyExists, InvalidReplicationFactor]),
    (ApiKey::DeleteTopics, &[UnknownTopicOrPartition]),
];

/// Further transient errors, which the clients in `workload` retry. No test gives these to real clients.
#[rustfmt::skip]
const RETRIED: &[(&[ApiKey], &[ResponseError])] = &[
    (
        &[
            ApiKey::InitProducerId, ApiKey::AddPartitionsToTxn, ApiKey::AddOffsetsToTxn, ApiKey::TxnOffsetCommit,
            ApiKey::EndTxn, ApiKey::DescribeTransactions, ApiKey::ListTransactions, ApiKey::ConsumerGroupHeartbeat,
        ],
        &[NotCoordinator, CoordinatorNotAvailable, CoordinatorLoadInProgress],
    ),
    (
        &[
            ApiKey::InitProducerId, ApiKey::AddPartitionsToTxn, ApiKey::AddOffsetsToTxn, ApiKey::TxnOffsetCommit,
            ApiKey::EndTxn, ApiKey::Produce,
        ],
        &[ConcurrentTransactions],
    ),
    (&[ApiKey::AddPartitionsToTxn, ApiKey::TxnOffsetCommit], &[UnknownTopicOrPartition]),
];

/// Whether the clients in `workload` send the request again. NETWORK_EXCEPTION stands for a missing response.
pub fn is_retried(api: ApiKey, code: i16) -> bool {
    let has_code = |codes: &[ResponseError]| codes.iter().any(|c| c.code() == code);
    code == NetworkException.code()
        || TRANSIENT
            .iter()
            .any(|row| row.api == api && has_code(row.codes))
        || RETRIED
            .iter()
            .any(|(apis, codes)| apis.contains(&api) && has_code(codes))
}

/// Whether a well-behaved client may get this code from this API while brokers fail and recover.
pub fn is_listed(api: ApiKey, code: i16) -> bool {
    let transient = TRANSIENT.iter().map(|row| (row.api, row.codes));
    let mut rows = transient.chain(RESULTS.iter().copied());
    code == 0 || rows.any(|(of, codes)| of == api && codes.iter().any(|c| c.code() == code))
}

/// The fields of a response in which the broker reports a transient error.
pub trait ErrorCodes {
    fn error_codes(&mut self) -> Vec<&mut i16>;
}

macro_rules! error_codes {
    ($($api:ident, $response:ident: $r:ident => $codes:expr;)*) => {
        $(impl ErrorCodes for $response {
            fn error_codes(&mut self) -> Vec<&mut i16> {
                let $r = self;
                $codes.into_iter().collect()
            }
        })*

        /// The response frame with `code` in each of those fields.
        pub fn with_code(api: ApiKey, version: i16, frame: Bytes, code: i16) -> Option<Bytes> {
            match api {
                ApiKey::Metadata if code == LeaderNotAvailable.code() => without_leaders(version, frame),
                $(ApiKey::$api => {
                    // The versions that the crate lacks have the response of its newest one.
                    let version = version.min($response::VERSIONS.max);
                    let (id, mut response) = decoded::<$response>(frame, version)?;
                    response.error_codes().into_iter().for_each(|field| *field = code);
                    encoded(id, &response, version)
                })*
                _ => None,
            }
        }
    };
}

/// The error code of each element of a list, or of a list of lists.
macro_rules! each {
    ($list:expr) => {
        $list.iter_mut().map(|item| &mut item.error_code)
    };
    ($list:expr, $inner:ident) => {
        $list.iter_mut().flat_map(|item| each!(item.$inner))
    };
}

/// Later versions have a list with a code for each element instead of one code.
macro_rules! batched {
    ($r:ident, $list:ident) => {
        match $r.$list.is_empty() {
            true => vec![&mut $r.error_code],
            false => each!($r.$list).collect(),
        }
    };
}

fn topic_and_partitions(topic: &mut MetadataResponseTopic) -> impl Iterator<Item = &mut i16> {
    each!(topic.partitions).chain([&mut topic.error_code])
}

/// A Metadata response as during an election: the topics are there, and their partitions have no leader.
fn without_leaders(version: i16, frame: Bytes) -> Option<Bytes> {
    let (id, mut response) = decoded::<MetadataResponse>(frame, version)?;
    for partition in response.topics.iter_mut().flat_map(|t| &mut t.partitions) {
        partition.error_code = LeaderNotAvailable.code();
        partition.leader_id = BrokerId(-1);
    }
    encoded(id, &response, version)
}

error_codes! {
    Metadata, MetadataResponse: r => r.topics.iter_mut().flat_map(topic_and_partitions);
    InitProducerId, InitProducerIdResponse: r => [&mut r.error_code];
    Produce, ProduceResponse: r => each!(r.responses, partition_responses);
    Fetch, FetchResponse: r => each!(r.responses, partitions);
    ListOffsets, ListOffsetsResponse: r => each!(r.topics, partitions);
    OffsetForLeaderEpoch, OffsetForLeaderEpochResponse: r => each!(r.topics, partitions);
    FindCoordinator, FindCoordinatorResponse: r => batched!(r, coordinators);
    JoinGroup, JoinGroupResponse: r => [&mut r.error_code];
    SyncGroup, SyncGroupResponse: r => [&mut r.error_code];
    Heartbeat, HeartbeatResponse: r => [&mut r.error_code];
    LeaveGroup, LeaveGroupResponse: r => [&mut r.error_code];
    OffsetFetch, OffsetFetchResponse: r => batched!(r, groups);
    OffsetCommit, OffsetCommitResponse: r => each!(r.topics, partitions);
    DescribeGroups, DescribeGroupsResponse: r => each!(r.groups);
    ListGroups, ListGroupsResponse: r => [&mut r.error_code];
    DeleteGroups, DeleteGroupsResponse: r => each!(r.results);
    OffsetDelete, OffsetDeleteResponse: r => [&mut r.error_code];
    DeleteRecords, DeleteRecordsResponse: r => each!(r.topics, partitions);
    DescribeProducers, DescribeProducersResponse: r => each!(r.topics, partitions);
    CreateTopics, CreateTopicsResponse: r => each!(r.topics);
    DeleteTopics, DeleteTopicsResponse: r => each!(r.responses);
    CreatePartitions, CreatePartitionsResponse: r => each!(r.results);
    IncrementalAlterConfigs, IncrementalAlterConfigsResponse: r => each!(r.responses);
    AlterPartitionReassignments, AlterPartitionReassignmentsResponse: r => [&mut r.error_code];
    ListPartitionReassignments, ListPartitionReassignmentsResponse: r => [&mut r.error_code];
    AlterConfigs, AlterConfigsResponse: r => each!(r.responses);
    DescribeConfigs, DescribeConfigsResponse: r => each!(r.results);
    DescribeTopicPartitions, DescribeTopicPartitionsResponse: r => each!(r.topics);
    DescribeQuorum, DescribeQuorumResponse: r => [&mut r.error_code];
    AddRaftVoter, AddRaftVoterResponse: r => [&mut r.error_code];
    RemoveRaftVoter, RemoveRaftVoterResponse: r => [&mut r.error_code];
    UnregisterBroker, UnregisterBrokerResponse: r => [&mut r.error_code];
    UpdateFeatures, UpdateFeaturesResponse: r => [&mut r.error_code];
    ElectLeaders, ElectLeadersResponse: r => [&mut r.error_code];
    AddOffsetsToTxn, AddOffsetsToTxnResponse: r => [&mut r.error_code];
    AddPartitionsToTxn, AddPartitionsToTxnResponse: r => r.results_by_topic_v3_and_below.iter_mut()
        .flat_map(|topic| &mut topic.results_by_partition)
        .map(|partition| &mut partition.partition_error_code);
    TxnOffsetCommit, TxnOffsetCommitResponse: r => each!(r.topics, partitions);
    EndTxn, EndTxnResponse: r => [&mut r.error_code];
    DescribeTransactions, DescribeTransactionsResponse: r => each!(r.transaction_states);
    ListTransactions, ListTransactionsResponse: r => [&mut r.error_code];
    ConsumerGroupHeartbeat, ConsumerGroupHeartbeatResponse: r => [&mut r.error_code];
}
