//! Versions that Kafka 4.4 has and `kafka-protocol` cannot write. The requests are built by hand.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Decodable, Encodable};
use ottla_tests::broker::is_reference;
use ottla_tests::client::{Connection, code, text};
use ottla_tests::cluster::wait_for;
use ottla_tests::within;
use uuid::Uuid;

use super::{Bench, TEST_SECONDS, small};

/// API keys and versions.
pub const NEWER_THAN_THE_CRATE: [(i16, i16); 11] = [
    (2, 11),
    (8, 10),
    (9, 10),
    (18, 5),
    (27, 2),
    (28, 6),
    (35, 5),
    (42, 3),
    (78, 2),
    (79, 2),
    (90, 1),
];

const NO_TAGS: u8 = 0;
const NULL: u8 = 0;

/// Sends a body of the API's newest version, and returns the response's body.
pub async fn call(connection: &mut Connection, api: ApiKey, body: &[u8]) -> Bytes {
    let newest = NEWER_THAN_THE_CRATE
        .iter()
        .find(|(key, _)| *key == api as i16);
    let (key, version) = *newest.unwrap();
    let mut frame = Vec::new();
    frame.put_i32(11 + body.len() as i32);
    frame.put_i16(key);
    frame.put_i16(version);
    frame.put_i32(7);
    frame.put_i16(-1); // no client id
    frame.put_u8(NO_TAGS);
    frame.put_slice(body);
    connection.write(&frame).await.unwrap();
    let mut response = connection.read_frame().await.unwrap();
    assert_eq!(response.get_i32(), 7);
    if api != ApiKey::ApiVersions {
        assert_eq!(response.get_u8(), NO_TAGS);
    }
    response
}

pub fn decode<T: Decodable>(mut body: Bytes, version: i16) -> T {
    let response = T::decode(&mut body, version).unwrap();
    assert!(body.is_empty(), "{body:?} follows the response");
    response
}

fn put_count(body: &mut Vec<u8>, count: usize) {
    assert!(count < 127, "one byte of a varint");
    body.put_u8(count as u8 + 1);
}

fn put_string(body: &mut Vec<u8>, text: &str) {
    put_count(body, text.len());
    body.put_slice(text.as_bytes());
}

/// KIP-1242.
#[tokio::test]
async fn a_client_that_expects_another_broker_must_bootstrap_again() {
    const REBOOTSTRAP_REQUIRED: i16 = 129;
    within(TEST_SECONDS, "ApiVersions v5", async {
        let mut bench = Bench::start().await;
        let metadata = bench.connection.metadata(&bench.topic).await.unwrap();
        let (cluster, node) = (metadata.cluster_id.unwrap(), metadata.brokers[0].node_id.0);
        for (cluster, node, expected) in [
            (None, -1, 0),
            (Some(cluster.as_str()), node, 0),
            (Some(cluster.as_str()), node + 1, REBOOTSTRAP_REQUIRED),
            (Some("another"), node, REBOOTSTRAP_REQUIRED),
            (Some(cluster.as_str()), -1, code::INVALID_REQUEST),
            (None, node, code::INVALID_REQUEST),
        ] {
            let mut body = Vec::new();
            put_string(&mut body, "tests");
            put_string(&mut body, "1");
            match cluster {
                Some(cluster) => put_string(&mut body, cluster),
                None => body.put_u8(NULL),
            }
            body.put_i32(node);
            body.put_u8(NO_TAGS);
            let response = call(&mut bench.connect().await, ApiKey::ApiVersions, &body).await;
            let response: ApiVersionsResponse = decode(response, 4);
            assert_eq!(response.error_code, expected, "{cluster:?} {node}");
            assert_eq!(response.api_keys.is_empty(), expected != 0);
        }
    })
    .await;
}

/// KIP-1023.
#[tokio::test]
async fn no_offset_is_pending_upload() {
    within(TEST_SECONDS, "ListOffsets v11", async {
        let mut bench = Bench::start().await;
        bench.append(&small(3)).await;
        for (timestamp, expected) in [(-1, 3), (-6, -1)] {
            let topic = ListOffsetsTopic::default()
                .with_name(text(&bench.topic).into())
                .with_partitions(vec![
                    ListOffsetsPartition::default().with_timestamp(timestamp),
                ]);
            let request = ListOffsetsRequest::default().with_replica_id((-1).into());
            let mut body = Vec::new();
            request
                .with_topics(vec![topic])
                .encode(&mut body, 10)
                .unwrap();
            let response = call(&mut bench.connection, ApiKey::ListOffsets, &body).await;
            let response: ListOffsetsResponse = decode(response, 10);
            let partition = &response.topics[0].partitions[0];
            assert_eq!((partition.error_code, partition.offset), (0, expected));
        }
        let response = bench
            .connection
            .list_offset_at(10, &bench.topic, 0, -6)
            .await;
        assert_eq!(response.unwrap().error_code, code::UNSUPPORTED_VERSION);
    })
    .await;
}

/// Commits offset 42 for partitions 0 and 1 of each topic. Returns each topic id with its error codes.
async fn commit(
    connection: &mut Connection,
    group: &str,
    topics: &[Uuid],
) -> Vec<(Uuid, Vec<i16>)> {
    let mut body = Vec::new();
    put_string(&mut body, group);
    body.put_i32(-1);
    put_string(&mut body, "");
    body.put_u8(NULL);
    put_count(&mut body, topics.len());
    for topic in topics {
        body.put_slice(topic.as_bytes());
        put_count(&mut body, 2);
        for partition in 0..2 {
            body.put_i32(partition);
            body.put_i64(42);
            body.put_i32(-1);
            put_string(&mut body, "metadata");
            body.put_u8(NO_TAGS);
        }
        body.put_u8(NO_TAGS);
    }
    body.put_u8(NO_TAGS);
    let response = call(connection, ApiKey::OffsetCommit, &body).await;
    let topics = decode::<OffsetCommitResponse>(response, 10)
        .topics
        .into_iter();
    let mut results = Vec::from_iter(topics.map(|topic| {
        let mut codes = Vec::from_iter(topic.partitions.iter().map(|p| p.error_code));
        codes.sort_unstable();
        (topic.topic_id, codes)
    }));
    results.sort();
    results
}

/// Returns each topic id with the error code, offset and metadata of its partition 0.
async fn committed(
    connection: &mut Connection,
    group: &str,
    topics: Option<&[Uuid]>,
) -> Vec<(Uuid, i16, i64, String)> {
    let mut body = Vec::new();
    put_count(&mut body, 1);
    put_string(&mut body, group);
    body.put_u8(NULL);
    body.put_i32(-1);
    match topics {
        Some(topics) => put_count(&mut body, topics.len()),
        None => body.put_u8(NULL),
    }
    for topic in topics.unwrap_or_default() {
        body.put_slice(topic.as_bytes());
        put_count(&mut body, 1);
        body.put_i32(0);
        body.put_u8(NO_TAGS);
    }
    body.extend([NO_TAGS, 1, NO_TAGS]); // require_stable is true
    let response = call(connection, ApiKey::OffsetFetch, &body).await;
    let group = decode::<OffsetFetchResponse>(response, 10).groups.remove(0);
    assert_eq!(group.error_code, 0);
    let mut results = Vec::from_iter(group.topics.iter().map(|topic| {
        let p = &topic.partitions[0];
        let metadata = p.metadata.as_ref().unwrap().to_string();
        (topic.topic_id, p.error_code, p.committed_offset, metadata)
    }));
    results.sort();
    results
}

#[tokio::test]
async fn offsets_are_committed_and_fetched_by_topic_id() {
    within(TEST_SECONDS, "OffsetCommit and OffsetFetch v10", async {
        let mut bench = Bench::start().await;
        let (group, known, unknown) = (bench.topic.clone(), bench.topic_id, Uuid::max());
        let expected = [
            (known, vec![0, code::UNKNOWN_TOPIC_OR_PARTITION]),
            (unknown, vec![code::UNKNOWN_TOPIC_ID; 2]),
        ];
        wait_for("a coordinator", async || {
            let mut connection = bench.connect().await;
            connection
                .find_coordinator(&group)
                .await
                .map_err(|e| e.to_string())?;
            let results = commit(&mut connection, &group, &[unknown, known]).await;
            (results == expected)
                .then_some(())
                .ok_or(format!("{results:?}"))
        })
        .await;
        let connection = &mut bench.connection;
        let expected = [
            (known, 0, 42, "metadata".to_owned()),
            (unknown, code::UNKNOWN_TOPIC_ID, -1, String::new()),
        ];
        assert_eq!(
            committed(connection, &group, Some(&[unknown, known])).await,
            expected
        );
        assert_eq!(
            committed(connection, &group, Some(&[unknown])).await,
            expected[1..]
        );
        assert_eq!(committed(connection, &group, None).await, expected[..1]);
    })
    .await;
}

/// KIP-1228.
#[tokio::test]
async fn markers_have_a_transaction_version() {
    within(TEST_SECONDS, "WriteTxnMarkers v2", async {
        let mut bench = Bench::start().await;
        let (producer_id, epoch) = bench.connection.init_producer_id().await.unwrap();
        let mut body = Vec::new();
        put_count(&mut body, 1);
        body.put_i64(producer_id);
        body.put_i16(epoch);
        body.put_u8(0); // abort
        put_count(&mut body, 1);
        put_string(&mut body, &bench.topic);
        put_count(&mut body, 1);
        body.put_i32(0);
        body.put_u8(NO_TAGS);
        body.put_i32(0); // the coordinator's epoch
        body.extend([2, NO_TAGS, NO_TAGS]);
        let response = call(&mut bench.connection, ApiKey::WriteTxnMarkers, &body).await;
        let response: WriteTxnMarkersResponse = decode(response, 1);
        assert_eq!(response.markers[0].topics[0].partitions[0].error_code, 0);
        let end = bench
            .connection
            .list_offset(&bench.topic, 0, -1)
            .await
            .unwrap();
        assert_eq!(end.offset, 1, "the marker was written");
    })
    .await;
}

/// Whether the only log directory is cordoned. Without that field, the response is one of v4.
async fn is_cordoned(connection: &mut Connection) -> bool {
    let mut response = call(connection, ApiKey::DescribeLogDirs, &[NULL, NO_TAGS])
        .await
        .to_vec();
    let is_cordoned = response.remove(response.len() - 3);
    let response: DescribeLogDirsResponse = decode(response.into(), 4);
    assert_eq!(
        (response.results.len(), response.results[0].error_code),
        (1, 0)
    );
    assert!(response.results[0].usable_bytes > 0);
    is_cordoned == 1
}

/// KIP-1066.
#[tokio::test]
async fn a_log_directory_says_whether_it_is_cordoned() {
    use incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
    const BROKER: i8 = 4;
    within(TEST_SECONDS, "DescribeLogDirs v5", async {
        let mut bench = Bench::start().await;
        assert!(!is_cordoned(&mut bench.connection).await);
        if is_reference() {
            return; // The other tests need to create topics on it.
        }
        let node = bench
            .connection
            .metadata(&bench.topic)
            .await
            .unwrap()
            .brokers[0]
            .node_id;
        let cordon = AlterableConfig::default()
            .with_name(text("cordoned.log.dirs"))
            .with_value(Some(text("*")));
        let resource = AlterConfigsResource::default()
            .with_resource_type(BROKER)
            .with_resource_name(text(&node.0.to_string()))
            .with_configs(vec![cordon]);
        let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
        let response = bench.connection.call(1, &request).await.unwrap();
        assert_eq!(response.responses[0].error_code, 0);
        assert!(is_cordoned(&mut bench.connection).await);
    })
    .await;
}

/// Sends the offset of a request's first partition with v6 (KIP-1319), for each of these topics in place of its own.
/// Returns each topic's error code.
pub async fn commit_in_transaction(
    connection: &mut Connection,
    request: &TxnOffsetCommitRequest,
    topics: &[Uuid],
) -> Vec<i16> {
    let mut body = Vec::new();
    let without_topics = request.clone().with_topics(Vec::new());
    without_topics.encode(&mut body, 5).unwrap();
    body.truncate(body.len() - 2); // the count of topics and of tagged fields
    put_count(&mut body, topics.len());
    for topic in topics {
        body.put_slice(topic.as_bytes());
        put_count(&mut body, 1);
        request.topics[0].partitions[0]
            .encode(&mut body, 5)
            .unwrap();
        body.put_u8(NO_TAGS);
    }
    body.put_u8(NO_TAGS);
    let mut response = call(connection, ApiKey::TxnOffsetCommit, &body).await;
    assert_eq!(response.get_i32(), 0);
    let mut codes = BTreeMap::new();
    for _ in 1..response.get_u8() {
        let id = Uuid::from_u128(response.get_u128());
        assert_eq!((response.get_u8(), response.get_i32()), (2, 0));
        codes.insert(id, response.get_i16());
        assert_eq!([response.get_u8(), response.get_u8()], [NO_TAGS; 2]);
    }
    assert_eq!(response[..], [NO_TAGS]);
    topics.iter().map(|id| codes[id]).collect()
}

#[tokio::test]
async fn a_group_that_is_not_deleted_has_an_error_message() {
    within(TEST_SECONDS, "DeleteGroups v3", async {
        let mut bench = Bench::start().await;
        let group = bench.topic.clone();
        wait_for("a coordinator", async || {
            let mut connection = bench.connect().await;
            let found = connection.find_coordinator(&group).await;
            found.map_err(|e| e.to_string())?;
            let committed = connection.commit(&group, &group, 0, 1).await;
            committed.map_err(|e| e.to_string())
        })
        .await;
        let request = DeleteGroupsRequest::default().with_groups_names(vec![text(&group).into()]);
        let mut body = Vec::new();
        request.encode(&mut body, 2).unwrap();
        let absent = (!is_reference()).then_some("the group does not exist");
        for (code, message) in [(0, None), (code::GROUP_ID_NOT_FOUND, absent)] {
            let mut expected = vec![0; 4];
            put_count(&mut expected, 1);
            put_string(&mut expected, &group);
            expected.put_i16(code);
            match message {
                Some(message) => put_string(&mut expected, message),
                None => expected.put_u8(NULL),
            }
            expected.extend([NO_TAGS; 2]);
            let response = call(&mut bench.connection, ApiKey::DeleteGroups, &body).await;
            assert_eq!(response, expected);
        }
    })
    .await;
}
