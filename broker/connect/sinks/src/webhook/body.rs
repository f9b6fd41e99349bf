//! What is posted: forms of bodies, and ids that follow from the records in them.

use std::sync::Arc;

use ottla_connect::converter::json_pieces::{base64, sequence, text};
use ottla_connect::data::{RawRecord, SinkRecord};
use ottla_connect::error::ConnectError;
use ottla_connect::time::iso_timestamp;
use ottla_connect_sdk::sinks::in_flight::content::{self, place, uuid, value};
use reqwest::header::{HeaderMap, HeaderName, HeaderValue};
use serde_json::json;

use super::splunk::Envelope;

/// Headers that `http.headers.additional` may set to the values that a receiver expects.
pub const OVERRIDABLE: [&str; 2] = [SUBSCRIPTION_ARN, SOURCE_ARN];
const SUBSCRIPTION_ARN: &str = "x-amz-sns-subscription-arn";
const SOURCE_ARN: &str = "x-amz-firehose-source-arn";
const STREAM_ARN_PREFIX: &str = "arn:aws:firehose:us-east-1:000000000000:deliverystream/";

/// A record as it is posted.
pub struct Event {
    pub record: Arc<RawRecord>,
    /// `topic+partition+offset`, with the topic that the record came from: transforms may merge several.
    pub place: String,
    /// What the id is derived from: the place and the record's fingerprint.
    name: String,
    topic: Arc<str>,
    time_ms: Option<i64>,
    /// The value, or all of the record.
    pub text: Vec<u8>,
}

/// How several records make a body.
#[derive(Clone, Debug)]
pub struct Batching {
    pub prefix: Vec<u8>,
    pub separator: Vec<u8>,
    pub suffix: Vec<u8>,
}

#[derive(Clone, Debug)]
pub enum Form {
    Value,
    Record,
    Sns {
        topic_arn: String,
        subject: Option<String>,
    },
    Firehose,
    Splunk(Box<Envelope>),
}

/// A request but for what changes with each try.
pub struct Post {
    pub id: String,
    pub headers: HeaderMap,
    pub body: Vec<u8>,
}

impl Form {
    pub fn content_type(&self) -> HeaderValue {
        HeaderValue::from_static(match self {
            Form::Sns { .. } => "text/plain; charset=UTF-8",
            _ => "application/json",
        })
    }

    /// Without a fingerprint the id is the one that release 0.1 gave the record.
    pub fn event(
        &self,
        record: &SinkRecord,
        fingerprint: Option<&str>,
    ) -> Result<Event, ConnectError> {
        let place = place(record);
        let name = fingerprint.map_or_else(|| place.clone(), |f| format!("{place}+{f}"));
        let mut text = Vec::new();
        match self {
            Form::Record => whole(record, &name, &mut text)?,
            Form::Splunk(envelope) => envelope.write(record, &mut text)?,
            _ => value(&record.value, &mut text)?,
        }
        if matches!(self, Form::Sns { .. }) && std::str::from_utf8(&text).is_err() {
            return Err(ConnectError::data(
                "the value is not valid UTF-8, which the message of a notification must be",
            ));
        }
        Ok(Event {
            record: record.original.clone(),
            place,
            name,
            topic: record.topic.clone(),
            time_ms: record.timestamp,
            text,
        })
    }

    /// The request with these records, of which there is one unless they are batched.
    pub fn post(&self, events: &[&Event], batching: Option<&Batching>, now_ms: i64) -> Post {
        let id = id(events);
        let mut headers = HeaderMap::new();
        let mut header = |name: &'static str, value: &str| {
            // Names of topics may have what a header may not; the body has them too.
            if let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) {
                headers.insert(HeaderName::from_static(name), value);
            }
        };
        header("webhook-id", &id);
        let body = match self {
            Form::Value | Form::Record | Form::Splunk(_) => joined(events, batching),
            Form::Sns { topic_arn, subject } => {
                let event = &events[0];
                let arn = topic_arn.replace("${topic}", &event.topic);
                header("x-amz-sns-message-type", "Notification");
                header("x-amz-sns-message-id", &id);
                header("x-amz-sns-topic-arn", &arn);
                header(SUBSCRIPTION_ARN, &format!("{arn}:{}", uuid(&[&arn])));
                let mut body = json!({"Type": "Notification", "MessageId": id, "TopicArn": arn});
                if let Some(subject) = subject {
                    body["Subject"] = json!(subject);
                }
                body["Message"] = json!(String::from_utf8_lossy(&event.text));
                body["Timestamp"] = json!(iso_timestamp(event.time_ms.unwrap_or(now_ms)));
                body.to_string().into_bytes()
            }
            Form::Firehose => {
                header("x-amz-firehose-protocol-version", "1.0");
                header("x-amz-firehose-request-id", &id);
                header(
                    SOURCE_ARN,
                    &format!("{STREAM_ARN_PREFIX}{}", events[0].topic),
                );
                let mut body =
                    format!("{{\"requestId\":\"{id}\",\"timestamp\":{now_ms},\"records\":")
                        .into_bytes();
                let record = |event: &Event, out: &mut Vec<u8>| {
                    out.extend_from_slice(b"{\"data\":");
                    base64(&event.text, out);
                    out.push(b'}');
                    Ok(())
                };
                sequence(b"[]", events.iter().copied(), &mut body, record)
                    .expect("base64 takes all");
                body.push(b'}');
                body
            }
        };
        Post { id, headers, body }
    }
}

fn joined(events: &[&Event], batching: Option<&Batching>) -> Vec<u8> {
    let Some(batching) = batching else {
        return events[0].text.clone();
    };
    let mut body = batching.prefix.clone();
    for (i, event) in events.iter().enumerate() {
        if i > 0 {
            body.extend_from_slice(&batching.separator);
        }
        body.extend_from_slice(&event.text);
    }
    body.extend_from_slice(&batching.suffix);
    body
}

fn whole(record: &SinkRecord, name: &str, out: &mut Vec<u8>) -> Result<(), ConnectError> {
    let id = uuid(&[name]);
    let time = record.timestamp.map_or("null".into(), |ms| ms.to_string());
    let (partition, offset) = (record.partition, record.offset);
    out.extend_from_slice(format!("{{\"id\":\"{id}\",\"topic\":").as_bytes());
    text(&record.topic, out);
    let place = format!(",\"partition\":{partition},\"offset\":{offset},\"timestamp\":{time}");
    out.extend_from_slice(place.as_bytes());
    out.extend_from_slice(b",\"key\":");
    content::json(&record.key, out)?;
    out.extend_from_slice(b",\"value\":");
    content::json(&record.value, out)?;
    // A record may have several headers of one name.
    out.extend_from_slice(b",\"headers\":");
    sequence(b"[]", record.headers.iter(), out, |header, out| {
        out.extend_from_slice(b"{\"key\":");
        text(&header.key, out);
        out.extend_from_slice(b",\"value\":");
        content::json(&header.value, out)?;
        out.push(b'}');
        Ok(())
    })?;
    out.push(b'}');
    Ok(())
}

fn id(events: &[&Event]) -> String {
    let names: Vec<&str> = events.iter().map(|e| e.name.as_str()).collect();
    uuid(&names)
}
