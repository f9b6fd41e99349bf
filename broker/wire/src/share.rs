//! Encoders for responses of share groups (KIP-932): ShareFetch without copying its records, and the versions that
//! `kafka-protocol` lacks. Each returns a frame with its length and header.

use bytes::Bytes;
use kafka_protocol::messages::{
    DescribeShareGroupOffsetsResponse, ShareAcknowledgeResponse, ShareFetchResponse,
};
use kafka_protocol::protocol::{Encodable, StrBytes};

use crate::fetch::Encoder;
use crate::response::{begin, finish, structs, text};

/// The version of ShareFetch and ShareAcknowledge that `kafka-protocol` has.
const KNOWN_VERSION: i16 = 1;

fn error(out: &mut Encoder, code: i16, message: &Option<StrBytes>) {
    out.int16(code);
    text(out, message.as_ref());
}

fn known(out: &mut Encoder, part: &impl Encodable) {
    part.encode(&mut out.fixed, KNOWN_VERSION)
        .expect("all its fields are in this version");
}

fn known_array(out: &mut Encoder, parts: &[impl Encodable]) {
    out.count(parts.len());
    parts.iter().for_each(|part| known(out, part));
}

/// ShareFetch v1 or v2. `records` has the batches of each partition in order, and replaces their field.
pub fn fetch_response(
    correlation_id: i32,
    response: &ShareFetchResponse,
    records: Vec<Vec<Bytes>>,
) -> Vec<Bytes> {
    let mut records = records.into_iter();
    let mut out = begin(correlation_id, response.throttle_time_ms);
    error(&mut out, response.error_code, &response.error_message);
    out.int32(response.acquisition_lock_timeout_ms);
    structs(&mut out, &response.responses, |out, topic| {
        out.fixed.extend_from_slice(topic.topic_id.as_bytes());
        structs(out, &topic.partitions, |out, partition| {
            out.int32(partition.partition_index);
            error(out, partition.error_code, &partition.error_message);
            error(
                out,
                partition.acknowledge_error_code,
                &partition.acknowledge_error_message,
            );
            known(out, &partition.current_leader);
            out.records(records.next().unwrap_or_default());
            known_array(out, &partition.acquired_records);
        });
    });
    known_array(&mut out, &response.node_endpoints);
    finish(out)
}

/// ShareAcknowledge v2 (KIP-1222).
pub fn acknowledge_response(
    correlation_id: i32,
    response: &ShareAcknowledgeResponse,
    lock_timeout_ms: i32,
) -> Vec<Bytes> {
    let mut out = begin(correlation_id, response.throttle_time_ms);
    error(&mut out, response.error_code, &response.error_message);
    out.int32(lock_timeout_ms);
    known_array(&mut out, &response.responses);
    known_array(&mut out, &response.node_endpoints);
    finish(out)
}

/// DescribeShareGroupOffsets v1 (KIP-1226). `lags` has one value for each partition, in order.
pub fn describe_offsets_response(
    correlation_id: i32,
    response: &DescribeShareGroupOffsetsResponse,
    lags: Vec<i64>,
) -> Vec<Bytes> {
    let mut lags = lags.into_iter();
    let mut out = begin(correlation_id, response.throttle_time_ms);
    structs(&mut out, &response.groups, |out, group| {
        text(out, Some(&group.group_id.0));
        structs(out, &group.topics, |out, topic| {
            text(out, Some(&topic.topic_name.0));
            out.fixed.extend_from_slice(topic.topic_id.as_bytes());
            structs(out, &topic.partitions, |out, partition| {
                out.int32(partition.partition_index);
                out.int64(partition.start_offset);
                out.int32(partition.leader_epoch);
                out.int64(lags.next().unwrap_or(-1));
                error(out, partition.error_code, &partition.error_message);
            });
        });
        error(out, group.error_code, &group.error_message);
    });
    finish(out)
}
