//! Versions that Kafka 4.4 has and `kafka-protocol` lacks. Each is one above the crate's highest.
//!
//! | Request | Change | Response |
//! | --- | --- | --- |
//! | ListOffsets v11 | A new special timestamp (KIP-1023) | As in v10 |
//! | OffsetCommit v10, OffsetFetch v10 | Topic ids replace names (KIP-848) | `kafka-protocol` has it |
//! | WriteTxnMarkers v2 | The transaction version of each marker (KIP-1228) | As in v1 |
//! | DescribeLogDirs v5 | None | [`describe_log_dirs_response`] (KIP-1066) |
//! | ShareFetch v2 | Acquire mode and lock renewal (KIP-1206, KIP-1222) | As in v1 |
//! | ShareAcknowledge v2 | Lock renewal (KIP-1222) | [`crate::share::acknowledge_response`] |
//! | DescribeShareGroupOffsets v1 | None | [`crate::share::describe_offsets_response`] (KIP-1226) |
//! | [`api_versions`] v5 | The cluster and node that the client expects (KIP-1242) | As in v4 |
//! | [`txn_offset_commit`] v6 | Topic ids replace names (KIP-1319) | [`txn_offset_commit_response`] |
//! | [`delete_groups`] v3 | None | [`delete_groups_response`] |
//!
//! [`decode`] reads those without a function of their own.

use bytes::{Buf, BufMut, Bytes};
use kafka_protocol::messages::offset_commit_request::OffsetCommitRequestTopic;
use kafka_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopics,
};
use kafka_protocol::messages::txn_offset_commit_request::TxnOffsetCommitRequestTopic;
use kafka_protocol::messages::write_txn_markers_request::WritableTxnMarker;
use kafka_protocol::messages::{
    ApiKey, ApiVersionsRequest, DeleteGroupsRequest, DeleteGroupsResponse, DescribeLogDirsRequest,
    DescribeLogDirsResponse, DescribeShareGroupOffsetsRequest, ListOffsetsRequest,
    OffsetCommitRequest, OffsetFetchRequest, ShareAcknowledgeRequest, ShareFetchRequest,
    TxnOffsetCommitRequest, TxnOffsetCommitResponse, WriteTxnMarkersRequest,
};
use kafka_protocol::protocol::{Decodable, Encodable, StrBytes};
use uuid::Uuid;

use crate::guard::{self, GuardError, GuardLimits};
use crate::response::{begin, finish, structs, text};
use crate::varint::{put_unsigned, read_unsigned};

/// A request as the message of the preceding version, with the fields that this message lacks.
#[derive(Debug, Clone, PartialEq)]
pub enum Request {
    ListOffsets(ListOffsetsRequest),
    /// The topics have empty names, and one id each.
    OffsetCommit {
        request: OffsetCommitRequest,
        topic_ids: Vec<Uuid>,
    },
    /// The topics have ids and empty names.
    OffsetFetch(OffsetFetchRequest),
    /// There is one transaction version for each marker.
    WriteTxnMarkers {
        request: WriteTxnMarkersRequest,
        transaction_versions: Vec<i8>,
    },
    DescribeLogDirs(DescribeLogDirsRequest),
    ShareFetch(ShareFetchRequest, ShareFetchOptions),
    ShareAcknowledge {
        request: ShareAcknowledgeRequest,
        renews: bool,
    },
    DescribeShareGroupOffsets(DescribeShareGroupOffsetsRequest),
}

/// The fields that ShareFetch v2 adds. The default is what v1 means.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct ShareFetchOptions {
    pub acquire_mode: i8,
    pub renews: bool,
}

/// Whether this version is one of this module.
pub fn is_newer(api_key: i16, version: i16) -> bool {
    guard::find_newer(api_key, version).is_some()
}

/// Checks a request's body as [`guard::check`] does, and decodes it.
pub fn decode(
    api_key: i16,
    version: i16,
    body: Bytes,
    limits: &GuardLimits,
) -> Result<Request, GuardError> {
    let fields: fn(&mut Reader) -> Option<Request> = match ApiKey::try_from(api_key) {
        Ok(ApiKey::ListOffsets) => |reader| reader.unchanged().map(Request::ListOffsets),
        Ok(ApiKey::OffsetCommit) => offset_commit,
        Ok(ApiKey::OffsetFetch) => offset_fetch,
        Ok(ApiKey::WriteTxnMarkers) => write_txn_markers,
        Ok(ApiKey::DescribeLogDirs) => |reader| reader.unchanged().map(Request::DescribeLogDirs),
        Ok(ApiKey::ShareFetch) => share_fetch,
        Ok(ApiKey::ShareAcknowledge) => share_acknowledge,
        Ok(ApiKey::DescribeShareGroupOffsets) => {
            |reader| reader.unchanged().map(Request::DescribeShareGroupOffsets)
        }
        _ => return Err(GuardError::UnsupportedVersion { api_key, version }),
    };
    read(api_key, version, body, limits, fields)
}

fn read<T>(
    api_key: i16,
    version: i16,
    body: Bytes,
    limits: &GuardLimits,
    fields: impl FnOnce(&mut Reader) -> Option<T>,
) -> Result<T, GuardError> {
    let unsupported = GuardError::UnsupportedVersion { api_key, version };
    let api = guard::find_newer(api_key, version).ok_or(unsupported)?;
    guard::check_as(api, version, &body, limits)?;
    let mut reader = Reader {
        rest: body,
        preceding_version: version - 1,
    };
    fields(&mut reader).ok_or(GuardError::Malformed { field: api.name() })
}

/// The broker that a client means to connect to. The default is what older versions mean.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct Destination {
    pub cluster_id: Option<StrBytes>,
    pub node_id: Option<i32>,
}

/// Checks and decodes ApiVersions v5.
pub fn api_versions(
    body: Bytes,
    limits: &GuardLimits,
) -> Result<(ApiVersionsRequest, Destination), GuardError> {
    read(ApiKey::ApiVersions as i16, 5, body, limits, |reader| {
        let request = ApiVersionsRequest::default()
            .with_client_software_name(reader.string()??)
            .with_client_software_version(reader.string()??);
        let destination = Destination {
            cluster_id: reader.string()?,
            node_id: Some(reader.int32()?).filter(|id| *id != -1),
        };
        Some((request, destination))
    })
}

/// Checks and decodes TxnOffsetCommit v6. The topics have empty names, and one id each.
pub fn txn_offset_commit(
    body: Bytes,
    limits: &GuardLimits,
) -> Result<(TxnOffsetCommitRequest, Vec<Uuid>), GuardError> {
    read(ApiKey::TxnOffsetCommit as i16, 6, body, limits, |reader| {
        let mut topic_ids = Vec::new();
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(reader.string()??.into())
            .with_group_id(reader.string()??.into())
            .with_producer_id(i64::from_be_bytes(reader.fixed()?).into())
            .with_producer_epoch(i16::from_be_bytes(reader.fixed()?))
            .with_generation_id(reader.int32()?)
            .with_member_id(reader.string()??)
            .with_group_instance_id(reader.string()?)
            .with_topics(reader.structs(|reader| {
                topic_ids.push(Uuid::from_bytes(reader.fixed()?));
                let partitions = reader.array(Reader::unchanged)??;
                Some(TxnOffsetCommitRequestTopic::default().with_partitions(partitions))
            })??);
        Some((request, topic_ids))
    })
}

/// Checks and decodes DeleteGroups v3.
pub fn delete_groups(body: Bytes, limits: &GuardLimits) -> Result<DeleteGroupsRequest, GuardError> {
    read(
        ApiKey::DeleteGroups as i16,
        3,
        body,
        limits,
        Reader::unchanged,
    )
}

fn offset_commit(reader: &mut Reader) -> Option<Request> {
    let mut topic_ids = Vec::new();
    let request = OffsetCommitRequest::default()
        .with_group_id(reader.string()??.into())
        .with_generation_id_or_member_epoch(reader.int32()?)
        .with_member_id(reader.string()??)
        .with_group_instance_id(reader.string()?)
        .with_topics(reader.structs(|reader| {
            topic_ids.push(Uuid::from_bytes(reader.fixed()?));
            let partitions = reader.array(Reader::unchanged)??;
            Some(OffsetCommitRequestTopic::default().with_partitions(partitions))
        })??);
    Some(Request::OffsetCommit { request, topic_ids })
}

fn offset_fetch(reader: &mut Reader) -> Option<Request> {
    let topic = |reader: &mut Reader| {
        let topic = OffsetFetchRequestTopics::default()
            .with_topic_id(Uuid::from_bytes(reader.fixed()?))
            .with_partition_indexes(reader.array(Reader::int32)??);
        Some(topic)
    };
    let group = |reader: &mut Reader| {
        let group = OffsetFetchRequestGroup::default()
            .with_group_id(reader.string()??.into())
            .with_member_id(reader.string()?)
            .with_member_epoch(reader.int32()?)
            .with_topics(reader.structs(topic)?);
        Some(group)
    };
    let request = OffsetFetchRequest::default()
        .with_groups(reader.structs(group)??)
        .with_require_stable(reader.boolean()?);
    Some(Request::OffsetFetch(request))
}

fn write_txn_markers(reader: &mut Reader) -> Option<Request> {
    let mut transaction_versions = Vec::new();
    let markers = reader.structs(|reader| {
        let marker = WritableTxnMarker::default()
            .with_producer_id(i64::from_be_bytes(reader.fixed()?).into())
            .with_producer_epoch(i16::from_be_bytes(reader.fixed()?))
            .with_transaction_result(reader.boolean()?)
            .with_topics(reader.array(Reader::unchanged)??)
            .with_coordinator_epoch(reader.int32()?);
        transaction_versions.push(i8::from_be_bytes(reader.fixed()?));
        Some(marker)
    })??;
    Some(Request::WriteTxnMarkers {
        request: WriteTxnMarkersRequest::default().with_markers(markers),
        transaction_versions,
    })
}

fn share_fetch(reader: &mut Reader) -> Option<Request> {
    let request = ShareFetchRequest::default()
        .with_group_id(reader.string()?.map(Into::into))
        .with_member_id(reader.string()?)
        .with_share_session_epoch(reader.int32()?)
        .with_max_wait_ms(reader.int32()?)
        .with_min_bytes(reader.int32()?)
        .with_max_bytes(reader.int32()?)
        .with_max_records(reader.int32()?)
        .with_batch_size(reader.int32()?);
    let options = ShareFetchOptions {
        acquire_mode: i8::from_be_bytes(reader.fixed()?),
        renews: reader.boolean()?,
    };
    let request = request
        .with_topics(reader.array(Reader::unchanged)??)
        .with_forgotten_topics_data(reader.array(Reader::unchanged)??);
    Some(Request::ShareFetch(request, options))
}

fn share_acknowledge(reader: &mut Reader) -> Option<Request> {
    let mut request = ShareAcknowledgeRequest::default()
        .with_group_id(reader.string()?.map(Into::into))
        .with_member_id(reader.string()?)
        .with_share_session_epoch(reader.int32()?);
    let renews = reader.boolean()?;
    request.topics = reader.array(Reader::unchanged)??;
    Some(Request::ShareAcknowledge { request, renews })
}

/// Reads the flexible encoding (KIP-482). Each method returns `None` if the bytes are malformed. Strings and arrays are
/// in a second `Option`, which is `None` for null.
struct Reader {
    rest: Bytes,
    preceding_version: i16,
}

impl Reader {
    /// A message or struct that is the same in the preceding version.
    fn unchanged<T: Decodable>(&mut self) -> Option<T> {
        T::decode(&mut self.rest, self.preceding_version).ok()
    }

    fn take(&mut self, size: usize) -> Option<Bytes> {
        (size <= self.rest.len()).then(|| self.rest.split_to(size))
    }

    fn fixed<const N: usize>(&mut self) -> Option<[u8; N]> {
        let bytes = *self.rest.first_chunk()?;
        self.rest.advance(N);
        Some(bytes)
    }

    fn boolean(&mut self) -> Option<bool> {
        Some(self.fixed()? != [0])
    }

    fn int32(&mut self) -> Option<i32> {
        self.fixed().map(i32::from_be_bytes)
    }

    fn varint(&mut self) -> Option<usize> {
        let mut after = &self.rest[..];
        let value = read_unsigned(&mut after)?;
        let size = self.rest.len() - after.len();
        self.rest.advance(size);
        Some(value as usize)
    }

    fn string(&mut self) -> Option<Option<StrBytes>> {
        match self.varint()?.checked_sub(1) {
            Some(size) => StrBytes::from_utf8(self.take(size)?).ok().map(Some),
            None => Some(None),
        }
    }

    /// The guard has limited the count.
    fn array<T>(
        &mut self,
        mut element: impl FnMut(&mut Reader) -> Option<T>,
    ) -> Option<Option<Vec<T>>> {
        let Some(count) = self.varint()?.checked_sub(1) else {
            return Some(None);
        };
        let mut elements = Vec::with_capacity(count);
        for _ in 0..count {
            elements.push(element(self)?);
        }
        Some(Some(elements))
    }

    /// An array of structs. Their tagged fields are skipped.
    fn structs<T>(
        &mut self,
        mut fields: impl FnMut(&mut Reader) -> Option<T>,
    ) -> Option<Option<Vec<T>>> {
        self.array(|reader| {
            let element = fields(reader)?;
            for _ in 0..reader.varint()? {
                let (_tag, size) = (reader.varint()?, reader.varint()?);
                reader.take(size)?;
            }
            Some(element)
        })
    }
}

/// Encodes a DescribeLogDirs v5 response with its length and header. `is_cordoned` applies to every directory.
pub fn describe_log_dirs_response(
    correlation_id: i32,
    response: &DescribeLogDirsResponse,
    is_cordoned: bool,
) -> Result<Bytes, String> {
    const NO_TAGGED_FIELDS: u8 = 0;
    let mut frame = vec![0; 4];
    frame.put_i32(correlation_id);
    frame.push(NO_TAGGED_FIELDS);
    frame.put_i32(response.throttle_time_ms);
    frame.put_i16(response.error_code);
    put_unsigned(&mut frame, response.results.len() as u32 + 1);
    for result in &response.results {
        assert!(
            result.unknown_tagged_fields.is_empty(),
            "the broker sets none"
        );
        result.encode(&mut frame, 4).map_err(|e| e.to_string())?;
        // The new field precedes the count of tagged fields.
        frame.pop();
        frame.extend([is_cordoned.into(), NO_TAGGED_FIELDS]);
    }
    frame.push(NO_TAGGED_FIELDS);
    let length = i32::try_from(frame.len() - 4).map_err(|e| e.to_string())?;
    frame[..4].copy_from_slice(&length.to_be_bytes());
    Ok(frame.into())
}

/// Encodes a TxnOffsetCommit v6 response with its length and header. `topic_ids` has one id for each topic.
pub fn txn_offset_commit_response(
    correlation_id: i32,
    response: &TxnOffsetCommitResponse,
    topic_ids: Vec<Uuid>,
) -> Vec<Bytes> {
    let mut topic_ids = topic_ids.into_iter();
    let mut out = begin(correlation_id, response.throttle_time_ms);
    structs(&mut out, &response.topics, |out, topic| {
        let id = topic_ids.next().unwrap_or_default();
        out.fixed.extend_from_slice(id.as_bytes());
        structs(out, &topic.partitions, |out, partition| {
            out.int32(partition.partition_index);
            out.int16(partition.error_code);
        });
    });
    finish(out)
}

/// Encodes a DeleteGroups v3 response with its length and header. `messages` has one entry for each result.
pub fn delete_groups_response(
    correlation_id: i32,
    response: &DeleteGroupsResponse,
    messages: Vec<Option<StrBytes>>,
) -> Vec<Bytes> {
    let mut messages = messages.into_iter();
    let mut out = begin(correlation_id, response.throttle_time_ms);
    structs(&mut out, &response.results, |out, result| {
        text(out, Some(&result.group_id.0));
        out.int16(result.error_code);
        text(out, messages.next().flatten().as_ref());
    });
    finish(out)
}
