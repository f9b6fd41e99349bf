//! Unpacks the payloads of a CloudWatch Logs subscription filter into log events.

use std::borrow::Cow;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::body::{gunzip, has_gzip_magic};
use super::memory::Lease;
use super::refusal::{Reason, Refusal};

/// CloudWatch Logs takes at most 1 MiB of events in a batch, which JSON escapes can make six times as long.
const PAYLOAD_BYTES_MAX: usize = 16 << 20;
/// A parsed payload takes at most this many times the memory of its text.
const PARSED_FACTOR: usize = 3;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Payload<'a> {
    message_type: MessageType,
    #[serde(default)]
    owner: String,
    #[serde(default)]
    log_group: String,
    #[serde(default)]
    log_stream: String,
    #[serde(borrow)]
    log_events: Vec<Event<'a>>,
}

#[derive(Deserialize, PartialEq)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
enum MessageType {
    DataMessage,
    /// CloudWatch Logs checks that it can reach the destination.
    ControlMessage,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct Event<'a> {
    #[serde(borrow)]
    id: Cow<'a, str>,
    timestamp: i64,
    /// Not decoded: a message that was cut inside a surrogate pair must not refuse its whole batch.
    #[serde(borrow)]
    message: &'a RawValue,
    /// Present if the subscription's filter pattern names fields.
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    extracted_fields: Option<&'a RawValue>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Output<'a> {
    owner: &'a str,
    log_group: &'a str,
    log_stream: &'a str,
    #[serde(flatten)]
    event: &'a Event<'a>,
}

/// Calls `emit` with the key and the JSON of each log event, and returns the length of the uncompressed data. The data
/// is gzip, unless Firehose has decompressed it.
pub fn unpack(
    data: &[u8],
    lease: &mut Lease,
    mut emit: impl FnMut(Bytes, Bytes, &mut Lease) -> Result<(), Refusal>,
) -> Result<usize, Refusal> {
    let before = lease.bytes();
    let text = match has_gzip_magic(data) {
        true => Cow::Owned(gunzip(data, PAYLOAD_BYTES_MAX, lease)?),
        false => Cow::Borrowed(data),
    };
    lease.grow(PARSED_FACTOR * text.len())?;
    let scratch = lease.bytes() - before;
    for payload in serde_json::Deserializer::from_slice(&text).into_iter::<Payload>() {
        let payload = payload.map_err(|error| {
            Reason::Invalid.because(format_args!(
                "not a CloudWatch Logs subscription payload: {error}"
            ))
        })?;
        if payload.message_type == MessageType::ControlMessage {
            continue;
        }
        let key = Bytes::from(format!("{}:{}", payload.log_group, payload.log_stream));
        for event in &payload.log_events {
            let output = Output {
                owner: &payload.owner,
                log_group: &payload.log_group,
                log_stream: &payload.log_stream,
                event,
            };
            let mut value = serde_json::to_vec(&output).expect("text and numbers are JSON");
            replace_lone_surrogates(&mut value);
            emit(key.clone(), value.into(), lease)?;
        }
    }
    lease.shrink(scratch);
    Ok(text.len())
}

/// Replaces half of a surrogate pair with U+FFFD. SQL rules and the JSON converter would fail on it.
fn replace_lone_surrogates(json: &mut [u8]) {
    let mut at = 0;
    while at < json.len() {
        if json[at] != b'\\' {
            at += 1;
            continue;
        }
        at += match (code_unit(json, at), code_unit(json, at + 6)) {
            (Some(0xd800..=0xdbff), Some(0xdc00..=0xdfff)) => 12,
            (Some(0xd800..=0xdfff), _) => {
                json[at..at + 6].copy_from_slice(br"\ufffd");
                6
            }
            _ => 2,
        };
    }
}

/// The value of the `\uXXXX` escape at this index, if there is one.
fn code_unit(json: &[u8], at: usize) -> Option<u16> {
    let digits = json.get(at..at + 6)?.strip_prefix(br"\u")?;
    u16::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()
}
