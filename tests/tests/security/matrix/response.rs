//! Finds the error codes in the response of any API.

use std::collections::BTreeSet;
use std::fmt::Debug;

use bytes::Bytes;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Decodable, Message};
use ottla_tests::client::code;
use uuid::Uuid;

use super::notation::{STREAMS_GROUP_DESCRIBE, STREAMS_GROUP_HEARTBEAT};

const AUTHORIZATION_ERRORS: [i16; 4] = [
    code::TOPIC_AUTHORIZATION_FAILED,
    code::GROUP_AUTHORIZATION_FAILED,
    code::CLUSTER_AUTHORIZATION_FAILED,
    code::TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
];

pub struct Response {
    pub body: Bytes,
    /// The Debug output, if `kafka-protocol` can decode the body.
    pub decoded: Option<String>,
    /// The distinct error codes at all levels.
    pub errors: BTreeSet<i16>,
}

pub fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

impl Response {
    pub fn new(key: i16, version: i16, mut body: Bytes, topic_id: Uuid) -> Response {
        let api = ApiKey::try_from(key);
        ResponseHeader::decode(
            &mut body,
            api.map_or(1, |api| api.response_header_version(version)),
        )
        .unwrap();
        // The one error code follows the throttle time, and the number of groups if there is one.
        let code_at = |at: usize| {
            Some(format!(
                "error_code: {},",
                i16::from_be_bytes([body[at], body[at + 1]])
            ))
        };
        let decoded = match key {
            STREAMS_GROUP_HEARTBEAT => code_at(4),
            STREAMS_GROUP_DESCRIBE => code_at(5),
            _ => decode(api.unwrap(), version, body.clone()),
        };
        let errors = match &decoded {
            Some(decoded) => {
                let fields = decoded.split("error_code: ").skip(1);
                let codes = fields.map(|rest| rest.split([',', ' ']).next().unwrap());
                let codes = codes.map(|code| code.parse().unwrap());
                codes.filter(|code| *code != 0).collect()
            }
            None => denials_in(body.to_vec(), topic_id),
        };
        Response {
            body,
            decoded,
            errors,
        }
    }

    pub fn is_denied(&self) -> bool {
        let mut codes = AUTHORIZATION_ERRORS.iter();
        codes.any(|code| self.errors.contains(code))
    }
}

/// Finds authorization errors by their two bytes, unless those are part of the topic's id or the length of a string. Other
/// numbers, such as sizes, can still look like one.
fn denials_in(mut body: Vec<u8>, topic_id: Uuid) -> BTreeSet<i16> {
    if let Some(at) = body.windows(16).position(|id| id == topic_id.as_bytes()) {
        body[at..at + 16].fill(0xff);
    }
    let is_text = |bytes: &[u8]| bytes.iter().all(|byte| (b' '..=b'~').contains(byte));
    let is_there = |code: &i16| {
        let mut after =
            (0..body.len()).filter_map(|at| body[at..].strip_prefix(&code.to_be_bytes()));
        after.any(|rest| !rest.get(..*code as usize).is_some_and(is_text))
    };
    AUTHORIZATION_ERRORS.into_iter().filter(is_there).collect()
}

/// A version above the crate's highest is tried as that one: most have the same response.
fn decode_as<R: Decodable + Message + Debug>(version: i16, mut body: Bytes) -> Option<String> {
    let response = R::decode(&mut body, version.min(R::VERSIONS.max)).ok();
    let response = response.filter(|_| body.is_empty());
    let is_known = (R::VERSIONS.min..=R::VERSIONS.max).contains(&version);
    assert!(
        response.is_some() || !is_known,
        "{}",
        std::any::type_name::<R>()
    );
    response.map(|response| format!("{response:?}"))
}

macro_rules! decoders {
    ($($request:ident)*) => {
        fn decode(api: ApiKey, version: i16, body: Bytes) -> Option<String> {
            use kafka_protocol::protocol::Request;
            $(if api as i16 == $request::KEY {
                return decode_as::<<$request as Request>::Response>(version, body);
            })*
            panic!("{api:?} has no decoder")
        }
    };
}

decoders! {
    AddOffsetsToTxnRequest AddPartitionsToTxnRequest AlterClientQuotasRequest AlterConfigsRequest
    AlterPartitionReassignmentsRequest AlterShareGroupOffsetsRequest AlterUserScramCredentialsRequest
    ApiVersionsRequest ConsumerGroupDescribeRequest ConsumerGroupHeartbeatRequest CreateAclsRequest
    CreatePartitionsRequest CreateTopicsRequest DeleteAclsRequest DeleteGroupsRequest DeleteRecordsRequest
    DeleteShareGroupOffsetsRequest DeleteTopicsRequest DescribeAclsRequest DescribeClientQuotasRequest
    DescribeClusterRequest DescribeConfigsRequest DescribeGroupsRequest DescribeLogDirsRequest
    DescribeProducersRequest DescribeQuorumRequest DescribeShareGroupOffsetsRequest
    DescribeTopicPartitionsRequest DescribeTransactionsRequest DescribeUserScramCredentialsRequest
    ElectLeadersRequest EndTxnRequest FetchRequest FindCoordinatorRequest HeartbeatRequest
    IncrementalAlterConfigsRequest InitProducerIdRequest JoinGroupRequest LeaveGroupRequest
    ListConfigResourcesRequest ListGroupsRequest ListOffsetsRequest ListPartitionReassignmentsRequest
    ListTransactionsRequest MetadataRequest OffsetCommitRequest OffsetDeleteRequest OffsetFetchRequest
    OffsetForLeaderEpochRequest ProduceRequest SaslAuthenticateRequest SaslHandshakeRequest
    ShareAcknowledgeRequest ShareFetchRequest ShareGroupDescribeRequest ShareGroupHeartbeatRequest
    SyncGroupRequest TxnOffsetCommitRequest UnregisterBrokerRequest UpdateFeaturesRequest
    WriteTxnMarkersRequest AddRaftVoterRequest RemoveRaftVoterRequest
}
