//! The [event] that Lambda builds from an Amazon MSK cluster's records, and the event of Confluent's connector.
//!
//! [event]: https://docs.aws.amazon.com/lambda/latest/dg/with-msk.html

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ottla_connect::data::{RawRecord, SchemaAndValue, SinkRecord, TimestampType, Value};
use ottla_connect::error::ConnectError;
use ottla_connect_sdk::sinks::in_flight::content;
use serde::{Deserialize, Serialize};
use serde_json::json;

/// Lambda's limit for the request of a synchronous invocation.
const EVENT_BYTES_MAX: usize = 6 << 20;
const EVENT_END: &str = "}}";

/// How an event and a response identify a record.
#[derive(Debug, PartialEq, Eq, Hash, Deserialize)]
pub struct Item {
    pub topic: String,
    pub partition: i32,
    pub offset: i64,
}

/// One record of an event.
pub struct Message {
    pub record: Arc<RawRecord>,
    pub place: String,
    pub item: Item,
    /// The function has listed it as failed, but not the record before it.
    pub follows_success: bool,
    /// Its key in `records`, as a JSON string.
    list: String,
    json: Vec<u8>,
}

impl Message {
    /// What it adds to an event that has no other record of its partition.
    pub fn bytes(&self) -> usize {
        self.list.len() + ":[]".len() + self.json.len()
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Record<'a> {
    topic: &'a str,
    partition: i32,
    offset: i64,
    timestamp: i64,
    timestamp_type: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    /// The bytes are signed, as in Java. AWS's Go, .NET and Rust libraries reject numbers above 127.
    headers: Vec<BTreeMap<&'a str, Vec<i8>>>,
}

/// Builds the events of one connector.
pub enum Envelope {
    Msk {
        /// Everything before the first key of `records`.
        start: String,
    },
    Confluent,
}

impl Envelope {
    pub fn msk(source_arn: &str, bootstrap_servers: &str) -> Envelope {
        let (arn, servers) = (json!(source_arn), json!(bootstrap_servers));
        Envelope::Msk {
            start: format!(
                r#"{{"eventSource":"aws:kafka","eventSourceArn":{arn},"bootstrapServers":{servers},"records":{{"#
            ),
        }
    }

    /// Fails for a record that no event can hold.
    pub fn message(&self, record: &SinkRecord) -> Result<Message, ConnectError> {
        let (start, json) = match self {
            Envelope::Msk { start } => (start.len(), msk_record(record)?),
            Envelope::Confluent => (0, confluent_record(record)?),
        };
        let message = Message {
            record: record.original.clone(),
            place: content::place(record),
            list: json!(format!("{}-{}", record.topic, record.partition)).to_string(),
            item: Item {
                topic: record.topic.to_string(),
                partition: record.partition,
                offset: record.offset,
            },
            follows_success: false,
            json,
        };
        let bytes = start + message.bytes() + EVENT_END.len();
        if bytes > EVENT_BYTES_MAX {
            return Err(ConnectError::data(format!(
                "the event for {} has {bytes} bytes after encoding, and Lambda accepts {EVENT_BYTES_MAX}",
                message.place
            )));
        }
        Ok(message)
    }

    /// Each partition's records keep their order.
    pub fn event(&self, messages: &[Message]) -> Vec<u8> {
        let Envelope::Msk { start } = self else {
            let records = Vec::from_iter(messages.iter().map(|message| &message.json[..]));
            return [&b"["[..], &records.join(&b',')[..], &b"]"[..]].concat();
        };
        let mut lists: BTreeMap<&str, Vec<&[u8]>> = BTreeMap::new();
        for message in messages {
            lists.entry(&message.list).or_default().push(&message.json);
        }
        let mut event = start.clone().into_bytes();
        for (index, (list, records)) in lists.into_iter().enumerate() {
            if index > 0 {
                event.push(b',');
            }
            event.extend_from_slice(list.as_bytes());
            event.extend_from_slice(b":[");
            event.extend(records.join(&b','));
            event.push(b']');
        }
        event.extend_from_slice(EVENT_END.as_bytes());
        event
    }
}

fn msk_record(record: &SinkRecord) -> Result<Vec<u8>, ConnectError> {
    let mut headers = Vec::with_capacity(record.headers.len());
    for header in &record.headers {
        let bytes = bytes_of(&header.value)?.unwrap_or_default();
        let signed = bytes.iter().map(|byte| *byte as i8).collect();
        headers.push(BTreeMap::from([(header.key.as_str(), signed)]));
    }
    let fields = Record {
        topic: &record.topic,
        partition: record.partition,
        offset: record.offset,
        timestamp: record.timestamp.unwrap_or(-1),
        timestamp_type: match record.timestamp_type {
            TimestampType::NoTimestamp => "NO_TIMESTAMP_TYPE",
            TimestampType::CreateTime => "CREATE_TIME",
            TimestampType::LogAppendTime => "LOG_APPEND_TIME",
        },
        key: bytes_of(&record.key)?.map(|bytes| STANDARD.encode(bytes)),
        value: bytes_of(&record.value)?.map(|bytes| STANDARD.encode(bytes)),
        headers,
    };
    Ok(serde_json::to_vec(&fields).expect("all map keys are strings"))
}

fn confluent_record(record: &SinkRecord) -> Result<Vec<u8>, ConnectError> {
    let (timestamp, topic) = (json!(record.timestamp), json!(&*record.topic));
    let (partition, offset) = (record.partition, record.offset);
    let mut out = Vec::from(format!(
        r#"{{"payload":{{"timestamp":{timestamp},"topic":{topic},"partition":{partition},"offset":{offset}"#
    ));
    for (name, data) in [(r#","key":"#, &record.key), (r#","value":"#, &record.value)] {
        out.extend_from_slice(name.as_bytes());
        content::json(data, &mut out)?;
    }
    out.extend_from_slice(b"}}");
    Ok(out)
}

/// Bytes and text are unchanged, and other types become JSON.
fn bytes_of(data: &SchemaAndValue) -> Result<Option<Cow<'_, [u8]>>, ConnectError> {
    Ok(match &data.value {
        Value::Null => None,
        Value::Bytes(bytes) => Some(Cow::Borrowed(&bytes[..])),
        _ => {
            let mut bytes = Vec::new();
            content::value(data, &mut bytes)?;
            Some(Cow::Owned(bytes))
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(value_bytes: usize) -> SinkRecord {
        let raw = RawRecord {
            topic: "t".into(),
            partition: 0,
            offset: 0,
            timestamp: None,
            timestamp_type: TimestampType::NoTimestamp,
            key: None,
            value: None,
            headers: Vec::new(),
        };
        let data = |value| SchemaAndValue {
            schema: None,
            value,
        };
        let value = data(Value::Bytes(vec![0; value_bytes].into()));
        SinkRecord::new(Arc::new(raw), data(Value::Null), value, Vec::new())
    }

    #[test]
    fn the_size_limit_applies_to_the_whole_event() {
        let size = |arn: &str, record: &SinkRecord| {
            let envelope = Envelope::msk(arn, "b:9092");
            let message = envelope.message(record);
            message.map(|message| envelope.event(&[message]).len())
        };
        let large = record(EVENT_BYTES_MAX / 4 * 3 - 300);
        let arn = "a".repeat(EVENT_BYTES_MAX - size("", &large).unwrap());
        assert_eq!(size(&arn, &large), Ok(6_291_456));
        let error = size(&format!("{arn}a"), &large).unwrap_err();
        assert!(error.message.contains("t+0+0 has 6291457 bytes"), "{error}");
    }
}
