//! Domain errors to Kafka's error codes: the one place.

use kafka_protocol::error::ResponseError;
use kafka_protocol::protocol::StrBytes;
use ottla_controller::alter_configs::AlterConfigError;
use ottla_controller::create_partitions::CreatePartitionsError;
use ottla_controller::create_topics::CreateTopicError;
use ottla_controller::delete_topics::DeleteTopicError;
use ottla_controller::elect_leaders::ElectError;
use ottla_controller::features::FeatureError;
use ottla_controller::pins::PinError;
use ottla_controller::reassignments::ReassignError;
use ottla_controller::{ControllerError, PlacementError};
use ottla_coordinator::GroupError;
use ottla_coordinator::share::{AcknowledgeError, Failure};
use ottla_log::StoreError;
use ottla_node::cluster::voter_changes::VoterError;
use ottla_node::coordinator::CoordinatorError;
use ottla_node::partitions::append;
use ottla_node::partitions::topics::Unavailable;
use ottla_node::share::sessions::SessionError;
use ottla_proto::config::ConfigError;
use ottla_proto::limits::ERROR_MESSAGE_BYTES;
use ottla_raft::{AppendError, Outcome};
use ottla_wire::batch::{BatchError, Rejection};

pub(super) const NONE: i16 = 0;

/// Nothing was written, and later there may be room: Java's client and librdkafka both keep such a batch
/// and its sequence number, and send it again until `delivery.timeout.ms` is over. Neither does so for
/// THROTTLING_QUOTA_EXCEEDED, and KAFKA_STORAGE_ERROR would make them look for another leader.
const TOO_MANY_PRODUCERS: ResponseError = ResponseError::NotEnoughReplicas;

/// Retriable, with the code of [`TOO_MANY_PRODUCERS`] and for the same reasons.
fn stream_is_busy() -> Refusal {
    let message = "too many batches that expand beyond the memory budget wait for validation";
    Refusal::new(TOO_MANY_PRODUCERS, message)
}

/// Kafka's answer to every ACL request while it has no authorizer.
pub(super) fn no_authorizer() -> Refusal {
    let message = "No Authorizer is configured on the broker";
    Refusal::new(ResponseError::SecurityDisabled, message)
}

/// No request may create, change or delete the topic of the security audit log, not even a super user's.
pub(super) fn audit_topic() -> Refusal {
    let message = "The brokers manage this topic. See the settings ottla.security.audit.*";
    Refusal::new(ResponseError::InvalidRequest, message)
}

pub(super) fn not_controller() -> Refusal {
    let message = "This node is not the active controller. If this persists, the metadata quorum has no leader: see `ottla cluster health`.";
    Refusal::new(ResponseError::NotController, message)
}

pub(super) fn share_state_topic() -> Refusal {
    let message = "Share groups would lose their progress and skip records. To delete this topic, first set share.version to 0.";
    Refusal::new(ResponseError::InvalidRequest, message)
}

/// An error code with what the client's log will show.
#[derive(Clone, Debug)]
pub(super) struct Refusal {
    pub code: i16,
    pub message: Option<String>,
}

impl Refusal {
    pub fn new(error: ResponseError, message: impl Into<String>) -> Refusal {
        Refusal {
            code: error.code(),
            message: Some(message.into()),
        }
    }

    /// The message as it goes out. What quotes a request can be longer than its field.
    pub fn text(self) -> Option<StrBytes> {
        let mut text = self.message?;
        text.truncate(text.floor_char_boundary(ERROR_MESSAGE_BYTES));
        Some(StrBytes::from_string(text))
    }
}

/// Kafka's code of why a topic was not made.
pub fn create_topic_error_code(error: &CreateTopicError) -> i16 {
    Refusal::from(error).code
}

impl From<ResponseError> for Refusal {
    fn from(error: ResponseError) -> Refusal {
        Refusal {
            code: error.code(),
            message: None,
        }
    }
}

impl From<Unavailable> for Refusal {
    fn from(error: Unavailable) -> Refusal {
        match error {
            Unavailable::UnknownTopic => ResponseError::UnknownTopicOrPartition.into(),
            Unavailable::UnknownTopicId => ResponseError::UnknownTopicId.into(),
            Unavailable::UnknownPartition => ResponseError::UnknownTopicOrPartition.into(),
            Unavailable::Offline => ResponseError::KafkaStorageError.into(),
            Unavailable::NotLeader => ResponseError::NotLeaderOrFollower.into(),
            Unavailable::FencedEpoch => ResponseError::FencedLeaderEpoch.into(),
            Unavailable::UnknownEpoch => ResponseError::UnknownLeaderEpoch.into(),
        }
    }
}

impl From<BatchError> for Refusal {
    fn from(error: BatchError) -> Refusal {
        let code = match &error {
            BatchError::Corrupt(_) => ResponseError::CorruptMessage,
            BatchError::TooLarge { .. } | BatchError::DecompressedTooLarge { .. } => {
                ResponseError::MessageTooLarge
            }
            BatchError::InvalidRecord(_) | BatchError::UnsupportedMagic(_) => {
                ResponseError::InvalidRecord
            }
            BatchError::InvalidTimestamp { .. } | BatchError::InvalidTimestampType => {
                ResponseError::InvalidTimestamp
            }
            BatchError::UnsupportedCompression(_) => ResponseError::UnsupportedCompressionType,
        };
        Refusal::new(code, error.to_string())
    }
}

impl From<Rejection> for Refusal {
    fn from(Rejection { error, records }: Rejection) -> Refusal {
        let message = match (records.count, records.listed.len()) {
            (0, _) => error.to_string(),
            (count, listed) if listed == count || listed == 0 => {
                format!("{error} ({count} invalid record(s))")
            }
            (count, listed) => {
                format!("{error} ({count} invalid records; the first {listed} are listed)")
            }
        };
        Refusal {
            message: Some(message),
            ..error.into()
        }
    }
}

/// No client retries this error.
pub(super) fn mirrored(link: &str) -> Refusal {
    let message =
        format!("The topic is a read-only mirror of link {link}. Use its source, or promote it.");
    Refusal::new(ResponseError::PolicyViolation, message)
}

impl From<append::Error> for Refusal {
    fn from(error: append::Error) -> Refusal {
        use append::Error::*;
        match error {
            Unavailable(error) => error.into(),
            NotEnoughReplicas => ResponseError::NotEnoughReplicas.into(),
            Mirrored(link) => mirrored(&link),
            Rejected(rejection) => rejection.into(),
            Busy => stream_is_busy(),
            Recompression { codec, error } => Refusal {
                message: Some(format!(
                    "after recompression to {codec} (the topic's compression.type): {error}"
                )),
                ..error.into()
            },
            Batch(error) => error.into(),
            Store(error) => error.into(),
            Append(error) => error.into(),
            TimedOut => ResponseError::RequestTimedOut.into(),
        }
    }
}

impl From<AppendError> for Refusal {
    fn from(error: AppendError) -> Refusal {
        let code = match error {
            AppendError::NotLeader => ResponseError::NotLeaderOrFollower,
            // The record may be in the log: the client tries again, and idempotence sorts it out.
            AppendError::Unknown => ResponseError::RequestTimedOut,
            AppendError::Stopped => ResponseError::KafkaStorageError,
            AppendError::TooManyProducers => TOO_MANY_PRODUCERS,
        };
        Refusal::new(code, error.to_string())
    }
}

impl From<StoreError> for Refusal {
    fn from(error: StoreError) -> Refusal {
        // The store logs what happens to it, once.
        let code = match error {
            StoreError::Damaged { .. } => ResponseError::CorruptMessage,
            _ => ResponseError::KafkaStorageError,
        };
        Refusal::new(code, error.to_string())
    }
}

/// The offset a command brought, or why not.
pub(super) fn offset_of(outcome: &Outcome) -> Result<i64, Refusal> {
    match outcome {
        Outcome::Appended { base_offset } | Outcome::Duplicate { base_offset } => Ok(*base_offset),
        Outcome::Trimmed { log_start_offset } => Ok(*log_start_offset),
        Outcome::OutOfOrderSequence { expected } => {
            let message = format!("the next sequence number of this producer is {expected}");
            Err(Refusal::new(
                ResponseError::OutOfOrderSequenceNumber,
                message,
            ))
        }
        Outcome::InvalidProducerEpoch { current } => {
            let message = format!("this producer id is at epoch {current}");
            Err(Refusal::new(ResponseError::InvalidProducerEpoch, message))
        }
        Outcome::InvalidTransactionState => {
            let message = "the batch is not part of this producer's ongoing transaction";
            Err(Refusal::new(ResponseError::InvalidTxnState, message))
        }
        Outcome::CoordinatorFenced { current } => {
            let message = format!("this producer's transaction coordinator is at epoch {current}");
            Err(Refusal::new(
                ResponseError::TransactionCoordinatorFenced,
                message,
            ))
        }
        Outcome::TooManyProducers => Err(AppendError::TooManyProducers.into()),
        Outcome::OffsetOutOfRange => Err(ResponseError::OffsetOutOfRange.into()),
        // Another group has it, or soon will; metadata tell, also where the topic is gone.
        Outcome::Away | Outcome::UnknownPartition => Err(AppendError::NotLeader.into()),
        Outcome::Removed
        | Outcome::ProducersForgotten
        | Outcome::Released
        | Outcome::Resumed
        | Outcome::Adopted => Err(ResponseError::UnknownTopicOrPartition.into()),
    }
}

impl From<CoordinatorError> for Refusal {
    fn from(error: CoordinatorError) -> Refusal {
        let code = match error {
            CoordinatorError::NotCoordinator => ResponseError::NotCoordinator,
            CoordinatorError::LoadInProgress => ResponseError::CoordinatorLoadInProgress,
            CoordinatorError::NotAvailable => ResponseError::CoordinatorNotAvailable,
            CoordinatorError::InvalidGroupId => ResponseError::InvalidGroupId,
        };
        Refusal::new(code, error.to_string())
    }
}

/// Kafka's response to a read under a negative size limit.
pub(super) fn negative_size() -> Refusal {
    let message = "The size limit of the fetch is negative.";
    Refusal::new(ResponseError::UnknownServerError, message)
}

impl From<SessionError> for Refusal {
    fn from(error: SessionError) -> Refusal {
        Refusal::from(match error {
            SessionError::NotFound => ResponseError::ShareSessionNotFound,
            SessionError::WrongEpoch => ResponseError::InvalidShareSessionEpoch,
            SessionError::LimitReached => ResponseError::ShareSessionLimitReached,
        })
    }
}

impl From<AcknowledgeError> for Refusal {
    fn from(error: AcknowledgeError) -> Refusal {
        use AcknowledgeError::*;
        let code = match error {
            Malformed | NeverDelivered => ResponseError::InvalidRequest,
            NotLocked | RenewDisabled => ResponseError::InvalidRecordState,
        };
        Refusal::new(code, error.to_string())
    }
}

/// For heartbeats and admin requests, which clients retry.
impl From<Failure> for Refusal {
    fn from(failure: Failure) -> Refusal {
        Refusal::new(ResponseError::CoordinatorNotAvailable, failure.to_string())
    }
}

/// For ShareFetch. The Java client retries these codes there, and throws on those of coordinators.
pub(super) fn share_state_unread(failure: Failure) -> Refusal {
    let error = match failure {
        Failure::Uninitialized => ResponseError::UnknownTopicOrPartition,
        Failure::Fenced => ResponseError::FencedLeaderEpoch,
        Failure::Unavailable | Failure::NoMemory => ResponseError::OffsetNotAvailable,
    };
    Refusal::new(error, failure.to_string())
}

impl From<GroupError> for Refusal {
    fn from(error: GroupError) -> Refusal {
        let code = match error {
            GroupError::CoordinatorNotAvailable => ResponseError::CoordinatorNotAvailable,
            GroupError::IllegalGeneration => ResponseError::IllegalGeneration,
            GroupError::InconsistentGroupProtocol => ResponseError::InconsistentGroupProtocol,
            GroupError::InvalidGroupId => ResponseError::InvalidGroupId,
            GroupError::UnknownMemberId => ResponseError::UnknownMemberId,
            GroupError::InvalidSessionTimeout => ResponseError::InvalidSessionTimeout,
            GroupError::RebalanceInProgress => ResponseError::RebalanceInProgress,
            GroupError::OffsetMetadataTooLarge => ResponseError::OffsetMetadataTooLarge,
            GroupError::NonEmptyGroup => ResponseError::NonEmptyGroup,
            GroupError::GroupIdNotFound => ResponseError::GroupIdNotFound,
            GroupError::MemberIdRequired => ResponseError::MemberIdRequired,
            GroupError::GroupMaxSizeReached => ResponseError::GroupMaxSizeReached,
            GroupError::FencedInstanceId => ResponseError::FencedInstanceId,
            GroupError::GroupSubscribedToTopic => ResponseError::GroupSubscribedToTopic,
            GroupError::UnstableOffsetCommit => ResponseError::UnstableOffsetCommit,
            GroupError::InvalidRequest => ResponseError::InvalidRequest,
            GroupError::UnknownServerError => ResponseError::UnknownServerError,
        };
        Refusal::new(code, error.to_string())
    }
}

/// The code of a group operation's outcome.
pub(super) fn group_code(error: Option<GroupError>) -> i16 {
    error.map_or(NONE, |error| Refusal::from(error).code)
}

/// The request as a whole did not go through.
impl From<&ControllerError> for Refusal {
    fn from(error: &ControllerError) -> Refusal {
        use ottla_controller::AppendError;
        let code = match error {
            ControllerError::Append(AppendError::NotController) => ResponseError::NotController,
            ControllerError::Append(AppendError::Timeout) => ResponseError::RequestTimedOut,
            ControllerError::Append(AppendError::Storage(_)) => ResponseError::KafkaStorageError,
            ControllerError::TooLarge(_) => ResponseError::PolicyViolation,
        };
        Refusal::new(code, error.to_string())
    }
}

impl From<&VoterError> for Refusal {
    fn from(error: &VoterError) -> Refusal {
        let code = match error {
            VoterError::Controller(ControllerError::Append(
                ottla_controller::AppendError::NotController,
            )) => ResponseError::NotLeaderOrFollower,
            VoterError::Controller(error) => return error.into(),
            VoterError::Level => ResponseError::UnsupportedVersion,
            VoterError::OtherCluster(_) => ResponseError::InconsistentClusterId,
            VoterError::Duplicate(_) => ResponseError::DuplicateVoter,
            VoterError::NotFound(_) => ResponseError::VoterNotFound,
            VoterError::Invalid(_) => ResponseError::InvalidRequest,
            VoterError::TimedOut(_) => ResponseError::RequestTimedOut,
        };
        Refusal::new(code, error.to_string())
    }
}

impl From<&FeatureError> for Refusal {
    fn from(error: &FeatureError) -> Refusal {
        let code = match error {
            FeatureError::Level { .. } => ResponseError::InvalidUpdateVersion,
            FeatureError::Duplicate(_) => ResponseError::InvalidRequest,
        };
        Refusal::new(code, error.to_string())
    }
}

impl From<&CreateTopicError> for Refusal {
    fn from(error: &CreateTopicError) -> Refusal {
        let code = match error {
            CreateTopicError::Name(_) => ResponseError::InvalidTopicException,
            CreateTopicError::Prohibited => ResponseError::TopicAuthorizationFailed,
            CreateTopicError::Exists(_) => ResponseError::TopicAlreadyExists,
            CreateTopicError::Duplicate | CreateTopicError::CountsWithAssignments => {
                ResponseError::InvalidRequest
            }
            CreateTopicError::NoPartitions(_) | CreateTopicError::TooManyPartitions(_) => {
                ResponseError::InvalidPartitions
            }
            CreateTopicError::RequestTooLarge | CreateTopicError::ClusterFull => {
                ResponseError::PolicyViolation
            }
            CreateTopicError::Assignment(_) => ResponseError::InvalidReplicaAssignment,
            CreateTopicError::Placement(e) => placement(e),
            CreateTopicError::Config(e) => config(e),
        };
        Refusal::new(code, error.to_string())
    }
}

impl From<&CreatePartitionsError> for Refusal {
    fn from(error: &CreatePartitionsError) -> Refusal {
        use CreatePartitionsError as E;
        let code = match error {
            E::UnknownTopic => ResponseError::UnknownTopicOrPartition,
            E::Duplicate => ResponseError::InvalidRequest,
            E::NoIncrease { .. } | E::TooManyPartitions(_) => ResponseError::InvalidPartitions,
            E::RequestTooLarge | E::ClusterFull => ResponseError::PolicyViolation,
            E::Assignment(_) => ResponseError::InvalidReplicaAssignment,
            E::Placement(e) => placement(e),
        };
        Refusal::new(code, error.to_string())
    }
}

impl From<&ElectError> for Refusal {
    fn from(error: &ElectError) -> Refusal {
        let code = match error {
            ElectError::UnknownTopic | ElectError::UnknownPartition => {
                ResponseError::UnknownTopicOrPartition
            }
            ElectError::NotNeeded => ResponseError::ElectionNotNeeded,
            ElectError::PreferredNotAvailable(_) | ElectError::NoLeader(_) => {
                ResponseError::PreferredLeaderNotAvailable
            }
            ElectError::NoUnclean => ResponseError::EligibleLeadersNotAvailable,
        };
        Refusal::new(code, error.to_string())
    }
}

impl From<&ReassignError> for Refusal {
    fn from(error: &ReassignError) -> Refusal {
        use ReassignError as E;
        let code = match error {
            E::UnknownTopic | E::UnknownPartition => ResponseError::UnknownTopicOrPartition,
            E::NotMoving => ResponseError::NoReassignmentInProgress,
            E::Factor { .. } => ResponseError::InvalidReplicationFactor,
            E::TooManyGroups(_) => ResponseError::PolicyViolation,
            E::Placement(e) => placement(e),
            E::Shared(_) | E::NeverLed | E::Assignment(_) => {
                ResponseError::InvalidReplicaAssignment
            }
        };
        Refusal::new(code, error.to_string())
    }
}

impl From<&PinError> for Refusal {
    fn from(error: &PinError) -> Refusal {
        match error {
            PinError::Reassign(error) => Refusal::from(error),
            _ => Refusal::new(ResponseError::UnsupportedVersion, error.to_string()),
        }
    }
}

impl From<&DeleteTopicError> for Refusal {
    fn from(error: &DeleteTopicError) -> Refusal {
        let code = match error {
            DeleteTopicError::UnknownName => ResponseError::UnknownTopicOrPartition,
            DeleteTopicError::UnknownId => ResponseError::UnknownTopicId,
            DeleteTopicError::Duplicate => ResponseError::InvalidRequest,
            DeleteTopicError::Disabled => ResponseError::TopicDeletionDisabled,
        };
        Refusal::new(code, error.to_string())
    }
}

impl From<&AlterConfigError> for Refusal {
    fn from(error: &AlterConfigError) -> Refusal {
        let code = match error {
            AlterConfigError::UnknownTopic(_) => ResponseError::UnknownTopicOrPartition,
            AlterConfigError::UnknownBroker(_) => ResponseError::BrokerNotAvailable,
            AlterConfigError::Duplicate(_) => ResponseError::InvalidRequest,
            AlterConfigError::Config(e) => config(e),
            AlterConfigError::Together(_) | AlterConfigError::TooLong { .. } => {
                ResponseError::InvalidConfig
            }
        };
        Refusal::new(code, error.to_string())
    }
}

fn config(error: &ConfigError) -> ResponseError {
    match error.is_invalid_request() {
        true => ResponseError::InvalidRequest,
        false => ResponseError::InvalidConfig,
    }
}

fn placement(error: &PlacementError) -> ResponseError {
    match error {
        PlacementError::TooManyGroups(_) => ResponseError::PolicyViolation,
        _ => ResponseError::InvalidReplicationFactor,
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::ApiKey::{self, *};
    use ottla_tests::error_table::is_listed;

    use super::*;

    fn assert_listed(apis: &[ApiKey], errors: impl IntoIterator<Item = impl Into<Refusal>>) {
        for refusal in errors.into_iter().map(Into::into) {
            for api in apis {
                assert!(is_listed(*api, refusal.code), "{api:?}: {refusal:?}");
            }
        }
    }

    #[test]
    fn every_transient_error_has_a_code_that_clients_were_tested_with() {
        use Unavailable::*;
        let reads = [Fetch, ListOffsets, OffsetForLeaderEpoch];
        let writes = [Produce, DeleteRecords];
        let unavailable = [UnknownTopic, UnknownPartition, Offline, NotLeader];
        assert_listed(
            &[&reads[..], &writes, &[DescribeProducers]].concat(),
            unavailable,
        );
        assert_listed(&reads, [FencedEpoch, UnknownEpoch]);
        assert_listed(&[Produce, Fetch], [UnknownTopicId]);
        let storage = [
            StoreError::DiskFull,
            StoreError::Closed,
            StoreError::Healing("".into()),
        ];
        assert_listed(&[Produce, Fetch, ListOffsets], storage);
        assert_listed(
            &writes,
            [
                AppendError::NotLeader,
                AppendError::Unknown,
                AppendError::Stopped,
            ],
        );
        let moved = [Outcome::Away, Outcome::UnknownPartition, Outcome::Removed];
        assert_listed(
            &writes,
            moved.map(|outcome| offset_of(&outcome).unwrap_err()),
        );
        assert_listed(
            &[Produce],
            [AppendError::TooManyProducers.into(), stream_is_busy()],
        );

        let groups = [
            JoinGroup,
            LeaveGroup,
            OffsetCommit,
            OffsetFetch,
            OffsetDelete,
            DescribeGroups,
            DeleteGroups,
        ];
        assert_listed(&groups, [CoordinatorError::LoadInProgress]);
        let groups = [&groups[..], &[SyncGroup, Heartbeat]].concat();
        assert_listed(
            &groups,
            [
                CoordinatorError::NotCoordinator,
                CoordinatorError::NotAvailable,
            ],
        );
        assert_listed(&groups, [GroupError::CoordinatorNotAvailable]);

        use ottla_controller::AppendError::{NotController, Timeout};
        let changes = [
            CreateTopics,
            DeleteTopics,
            CreatePartitions,
            IncrementalAlterConfigs,
            AlterPartitionReassignments,
        ];
        assert_listed(
            &changes,
            &[NotController, Timeout].map(ControllerError::Append),
        );
    }
}
