//! Properties of frame reading and guarded decoding.

use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request};
use ottla_wire::guard::{self, GuardLimits, sample};
use ottla_wire::streams::share_offsets::{ShareOffsetsRequest, ShareOffsetsResponse};
use proptest::prelude::*;
use proptest::sample::select;
use rand::SeedableRng;
use rand::rngs::StdRng;

use super::mock::{MAX_BYTES, framed};
use super::{mutated, seeded};
use crate::{ErrorKind, frame};

const CORRELATION_ID: i32 = 7;

fn has_header_tags(key: i16, version: i16) -> bool {
    key != ApiKey::ApiVersions as i16 && guard::find_response(key).unwrap().is_flexible(version)
}

/// Decodes a response frame and returns its body, encoded again.
fn reencode<R: Request>(version: i16, bytes: &[u8]) -> Result<Vec<u8>, ErrorKind> {
    let response = frame::decode::<R>(bytes.to_vec().into(), version, CORRELATION_ID, MAX_BYTES)?;
    let has_tags = has_header_tags(R::KEY, version);
    assert_eq!(R::Response::header_version(version), i16::from(has_tags));
    let mut body = Vec::new();
    response.encode(&mut body, version).unwrap();
    Ok(body)
}

fn reencode_key(key: i16, version: i16, bytes: &[u8]) -> Result<Vec<u8>, ErrorKind> {
    let reencode = match ApiKey::try_from(key).unwrap() {
        ApiKey::Metadata => reencode::<MetadataRequest>,
        ApiKey::OffsetCommit => reencode::<OffsetCommitRequest>,
        ApiKey::DescribeGroups => reencode::<DescribeGroupsRequest>,
        ApiKey::OffsetForLeaderEpoch => reencode::<OffsetForLeaderEpochRequest>,
        ApiKey::FindCoordinator => reencode::<FindCoordinatorRequest>,
        ApiKey::JoinGroup => reencode::<JoinGroupRequest>,
        ApiKey::Heartbeat => reencode::<HeartbeatRequest>,
        ApiKey::LeaveGroup => reencode::<LeaveGroupRequest>,
        ApiKey::SyncGroup => reencode::<SyncGroupRequest>,
        ApiKey::SaslHandshake => reencode::<SaslHandshakeRequest>,
        ApiKey::ApiVersions => reencode::<ApiVersionsRequest>,
        ApiKey::DescribeConfigs => reencode::<DescribeConfigsRequest>,
        ApiKey::SaslAuthenticate => reencode::<SaslAuthenticateRequest>,
        ApiKey::IncrementalAlterConfigs => reencode::<IncrementalAlterConfigsRequest>,
        ApiKey::ListPartitionReassignments => reencode::<ListPartitionReassignmentsRequest>,
        ApiKey::AddRaftVoter => reencode::<AddRaftVoterRequest>,
        ApiKey::RemoveRaftVoter => reencode::<RemoveRaftVoterRequest>,
        ApiKey::UnregisterBroker => reencode::<UnregisterBrokerRequest>,
        ApiKey::Produce => reencode::<ProduceRequest>,
        ApiKey::CreateTopics => reencode::<CreateTopicsRequest>,
        ApiKey::Fetch => reencode::<FetchRequest>,
        ApiKey::ListOffsets => reencode::<ListOffsetsRequest>,
        ApiKey::OffsetFetch => reencode::<OffsetFetchRequest>,
        ApiKey::ListGroups => reencode::<ListGroupsRequest>,
        ApiKey::DescribeAcls => reencode::<DescribeAclsRequest>,
        ApiKey::CreateAcls => reencode::<CreateAclsRequest>,
        ApiKey::DeleteAcls => reencode::<DeleteAclsRequest>,
        ApiKey::AlterUserScramCredentials => reencode::<AlterUserScramCredentialsRequest>,
        ApiKey::DescribeClientQuotas => reencode::<DescribeClientQuotasRequest>,
        ApiKey::DescribeUserScramCredentials => reencode::<DescribeUserScramCredentialsRequest>,
        ApiKey::ListTransactions => reencode::<ListTransactionsRequest>,
        ApiKey::DeleteTopics => reencode::<DeleteTopicsRequest>,
        ApiKey::CreatePartitions => reencode::<CreatePartitionsRequest>,
        ApiKey::DeleteGroups => reencode::<DeleteGroupsRequest>,
        ApiKey::DescribeLogDirs => reencode::<DescribeLogDirsRequest>,
        ApiKey::DescribeCluster => reencode::<DescribeClusterRequest>,
        ApiKey::DescribeQuorum => reencode::<DescribeQuorumRequest>,
        ApiKey::ConsumerGroupDescribe => reencode::<ConsumerGroupDescribeRequest>,
        ApiKey::ShareGroupDescribe => reencode::<ShareGroupDescribeRequest>,
        ApiKey::DescribeShareGroupOffsets => reencode::<DescribeShareGroupOffsetsRequest>,
        ApiKey::AlterShareGroupOffsets => reencode::<AlterShareGroupOffsetsRequest>,
        ApiKey::InitProducerId => reencode::<InitProducerIdRequest>,
        ApiKey::DeleteRecords => reencode::<DeleteRecordsRequest>,
        ApiKey::WriteTxnMarkers => reencode::<WriteTxnMarkersRequest>,
        ApiKey::ElectLeaders => reencode::<ElectLeadersRequest>,
        ApiKey::AlterPartitionReassignments => reencode::<AlterPartitionReassignmentsRequest>,
        ApiKey::OffsetDelete => reencode::<OffsetDeleteRequest>,
        ApiKey::AlterClientQuotas => reencode::<AlterClientQuotasRequest>,
        ApiKey::UpdateFeatures => reencode::<UpdateFeaturesRequest>,
        ApiKey::DescribeProducers => reencode::<DescribeProducersRequest>,
        ApiKey::DescribeTransactions => reencode::<DescribeTransactionsRequest>,
        ApiKey::DeleteShareGroupOffsets => reencode::<DeleteShareGroupOffsetsRequest>,
        other => panic!("add {other:?} to this test"),
    };
    reencode(version, bytes)
}

/// Every API key and version with a response schema that `kafka-protocol` decodes.
fn schemas() -> Vec<(i16, i16)> {
    let keys = (0..i16::MAX).filter(|key| ApiKey::try_from(*key).is_ok());
    let apis = keys.filter_map(guard::find_response);
    apis.flat_map(|api| api.versions().map(|version| (api.key(), version)))
        .filter(|schema| *schema != (ShareOffsetsRequest::KEY, 1))
        .collect()
}

/// The header and the body of a random valid response.
fn valid(key: i16, version: i16, seed: u64) -> (Vec<u8>, Vec<u8>) {
    let api = guard::find_response(key).unwrap();
    let mut header = CORRELATION_ID.to_be_bytes().to_vec();
    header.extend(has_header_tags(key, version).then_some(0));
    let mut random = StdRng::seed_from_u64(seed);
    (
        header,
        sample::body(api, version, 3, &mut || rand::Rng::next_u64(&mut random)),
    )
}

/// The guard protects the decoder only if both read the same fields.
#[test]
fn every_schema_agrees_with_the_decoder() {
    for (key, version) in schemas() {
        let mut compared = 0;
        for seed in 0..50 {
            let (header, body) = valid(key, version, seed);
            let again = reencode_key(key, version, &[header, body.clone()].concat());
            let again = again.map_err(|error| error.to_string());
            // The encoder omits a tagged field that has its default value. Only these versions have any.
            let has_tags = matches!(
                (ApiKey::try_from(key), version),
                (Ok(ApiKey::ApiVersions), 3..) | (Ok(ApiKey::CreateTopics), 5..)
            );
            if has_tags && again.as_ref().is_ok_and(|again| again.len() < body.len()) {
                continue;
            }
            assert_eq!(
                again,
                Ok(body),
                "API key {key}, version {version}, seed {seed}"
            );
            compared += 1;
        }
        assert!(compared >= 15, "API key {key}, version {version}");
    }
}

#[test]
fn the_offsets_of_share_groups_are_decoded_with_and_without_their_lag() {
    for (version, seed) in (0..=1).flat_map(|version| (0..50).map(move |seed| (version, seed))) {
        let (header, body) = valid(ShareOffsetsRequest::KEY, version, seed);
        let mut rest = &body[..];
        let response = <ShareOffsetsResponse as Decodable>::decode(&mut rest, version).unwrap();
        assert!(rest.is_empty(), "version {version}, seed {seed}");
        let frame = [header, body].concat().into();
        let guarded = frame::decode::<ShareOffsetsRequest>(frame, version, CORRELATION_ID, 1 << 20);
        assert_eq!(guarded.ok(), Some(response));
    }
}

fn corrupt_responses() -> impl Strategy<Value = (i16, i16, Vec<u8>)> {
    (select(schemas()), any::<u64>()).prop_flat_map(|((key, version), seed)| {
        let (header, body) = valid(key, version, seed);
        // Keep the correlation ID, so that the rest is reached.
        mutated([&header[4..], &body].concat())
            .prop_map(move |rest| (key, version, [&header[..4], &rest].concat()))
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 8192, ..seeded() })]

    #[test]
    fn a_corrupt_response_is_rejected_or_decodes_within_its_size((key, version, bytes) in corrupt_responses()) {
        let checked = frame::check(key, version, &bytes, &GuardLimits::DEFAULT);
        match reencode_key(key, version, &bytes) {
            Ok(body) => prop_assert!(checked.is_ok_and(|size| body.len() < size)),
            // The guard leaves only the validation of strings to the decoder.
            Err(ErrorKind::Malformed(why)) => {
                prop_assert!(checked.is_err() || why.contains("utf-8"), "{}", why);
            }
            Err(other) => prop_assert!(false, "{}", other),
        }
    }
}

proptest! {
    #![proptest_config(seeded())]

    #[test]
    fn a_frame_is_read_only_if_complete_and_within_the_limit(bytes in mutated(framed(&[1; 12]))) {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let read = runtime.block_on(frame::read(&mut &bytes[..], 16));
        let expected = bytes.split_first_chunk().and_then(|(length, rest)| {
            rest.get(..u32::from_be_bytes(*length) as usize).filter(|frame| frame.len() <= 16)
        });
        prop_assert_eq!(read.as_deref().ok(), expected);
    }
}
