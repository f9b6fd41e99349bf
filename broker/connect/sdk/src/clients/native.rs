//! Calls into librdkafka that the `rdkafka` crate lacks, or wraps with a panic.
#![allow(unsafe_code, reason = "librdkafka has a C interface")]

use std::ffi::{CStr, CString};
use std::ptr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_connect::data::{RawHeader, RawRecord, TimestampType};
use ottla_connect::sink::TopicPartition;
use rdkafka::TopicPartitionList;
use rdkafka::client::{Client, ClientContext};
use rdkafka::message::{BorrowedMessage, Message, Timestamp};
use rdkafka::types::RDKafkaRespErr::RD_KAFKA_RESP_ERR_NO_ERROR as NO_ERROR;
use rdkafka_sys::bindings as sys;

/// The expiry that librdkafka is told, in the year 2255. It only schedules refresh events, which are not used.
const TOKEN_EXPIRY_MS: i64 = 9_000_000_000_000;

/// Sets the OAUTHBEARER token for the client's next logins. `extensions` are `name=value`.
pub fn set_token<C: ClientContext>(client: &Client<C>, token: &str, extensions: &[String]) {
    let parts = extensions.iter().flat_map(|pair| pair.splitn(2, '='));
    let parts: Result<Vec<_>, _> = parts.map(CString::new).collect();
    let is_set = CString::new(token)
        .ok()
        .zip(parts.ok())
        .is_some_and(|(token, parts)| {
            let mut pointers: Vec<_> = parts.iter().map(|part| part.as_ptr()).collect();
            let mut message = [0; 256];
            // SAFETY: all pointers are valid for the duration of the call, which copies the strings.
            let code = unsafe {
                sys::rd_kafka_oauthbearer_set_token(
                    client.native_ptr(),
                    token.as_ptr(),
                    TOKEN_EXPIRY_MS,
                    c"".as_ptr(),
                    pointers.as_mut_ptr(),
                    pointers.len(),
                    message.as_mut_ptr(),
                    message.len(),
                )
            };
            code == NO_ERROR
        });
    if !is_set {
        // librdkafka's message would quote the token.
        tracing::error!("the OAUTHBEARER token or a SASL extension contains an invalid character");
    }
}

/// The headers of a message. Invalid UTF-8 in a name becomes U+FFFD, as in the Java client.
pub fn headers(message: &BorrowedMessage<'_>) -> Vec<RawHeader> {
    let mut all = Vec::new();
    let mut list = ptr::null_mut();
    // SAFETY: the message is alive and owns the list.
    if unsafe { sys::rd_kafka_message_headers(message.ptr(), &mut list) } != NO_ERROR {
        return all;
    }
    loop {
        let (mut name, mut value, mut size) = (ptr::null(), ptr::null(), 0);
        // SAFETY: on success `name` is a C string and `value` is null or has `size` bytes. The list owns both, and
        // they are copied here.
        unsafe {
            let found =
                sys::rd_kafka_header_get_all(list, all.len(), &mut name, &mut value, &mut size);
            if found != NO_ERROR {
                return all;
            }
            let value = (!value.is_null()).then(|| std::slice::from_raw_parts(value.cast(), size));
            all.push(RawHeader {
                key: CStr::from_ptr(name).to_string_lossy().into_owned(),
                value: value.map(Bytes::copy_from_slice),
            });
        }
    }
}

/// What the client has, in memory of its own: a message would keep the whole answer that it came in.
pub fn record(message: &BorrowedMessage<'_>, topic: Arc<str>) -> RawRecord {
    let (timestamp, timestamp_type) = match message.timestamp() {
        Timestamp::NotAvailable => (None, TimestampType::NoTimestamp),
        Timestamp::CreateTime(ms) => (Some(ms), TimestampType::CreateTime),
        Timestamp::LogAppendTime(ms) => (Some(ms), TimestampType::LogAppendTime),
    };
    RawRecord {
        topic,
        partition: message.partition(),
        offset: message.offset(),
        timestamp: timestamp.filter(|ms| *ms >= 0),
        timestamp_type,
        key: message.key().map(Bytes::copy_from_slice),
        value: message.payload().map(Bytes::copy_from_slice),
        headers: headers(message),
    }
}

/// The leader epoch under which the message was appended.
pub fn leader_epoch(message: &BorrowedMessage<'_>) -> Option<i32> {
    // SAFETY: the message is alive and comes from a consumer.
    let epoch = unsafe { sys::rd_kafka_message_leader_epoch(message.ptr()) };
    (epoch >= 0).then_some(epoch)
}

fn element(list: &TopicPartitionList, index: usize) -> *mut sys::rd_kafka_topic_partition_t {
    assert!(index < list.count(), "the list has this element");
    // SAFETY: `elems` has `count()` elements.
    unsafe { (*list.ptr()).elems.add(index) }
}

/// The leader epoch that was committed with an element's offset.
pub fn committed_epoch(list: &TopicPartitionList, index: usize) -> Option<i32> {
    // SAFETY: the element belongs to the list, which is alive.
    let epoch = unsafe { sys::rd_kafka_topic_partition_get_leader_epoch(element(list, index)) };
    (epoch >= 0).then_some(epoch)
}

pub fn set_committed_epoch(list: &mut TopicPartitionList, index: usize, epoch: i32) {
    // SAFETY: the element belongs to the list, which is borrowed exclusively.
    unsafe { sys::rd_kafka_topic_partition_set_leader_epoch(element(list, index), epoch) }
}

/// The log start offset in the latest fetch response. Sends no request.
pub fn fetched_log_start<C: ClientContext>(client: &Client<C>, tp: &TopicPartition) -> Option<i64> {
    let (low, _) = fetched_bounds(client, &tp.topic, tp.partition)?;
    (low >= 0).then_some(low)
}

/// The log start offset and high watermark in the latest fetch response. An unknown one is negative.
pub fn fetched_bounds<C: ClientContext>(
    client: &Client<C>,
    topic: &str,
    partition: i32,
) -> Option<(i64, i64)> {
    let topic = CString::new(topic).ok()?;
    let (mut low, mut high) = (-1, -1);
    // SAFETY: all pointers are valid for the duration of the call.
    let found = unsafe {
        let client = client.native_ptr();
        sys::rd_kafka_get_watermark_offsets(client, topic.as_ptr(), partition, &mut low, &mut high)
    };
    (found == NO_ERROR).then_some((low, high))
}

/// Sends a producer's queued records, and returns whether all were settled in time. Another thread must poll the
/// producer. The crate's own `flush` sleeps for 100 ms at a time.
pub fn flush<C: ClientContext>(client: &Client<C>, wait: Duration) -> bool {
    let millis = i32::try_from(wait.as_millis()).unwrap_or(i32::MAX);
    // SAFETY: the client is alive.
    unsafe { sys::rd_kafka_flush(client.native_ptr(), millis) == NO_ERROR }
}

/// The id that the group coordinator has given a consumer.
pub fn member_id<C: ClientContext>(client: &Client<C>) -> Option<String> {
    // SAFETY: the client is alive. The result is null, or a C string that the caller must free.
    unsafe {
        let raw = ptr::NonNull::new(sys::rd_kafka_memberid(client.native_ptr()))?.as_ptr();
        let id = CStr::from_ptr(raw).to_string_lossy().into_owned();
        sys::rd_kafka_mem_free(client.native_ptr(), raw.cast());
        Some(id)
    }
}
