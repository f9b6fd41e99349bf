//! The protocols of an HTTP source. They share a URL, and a request's headers say which one it uses.

mod api;
mod cbor;
mod delivery;
mod lines;
mod request;

use std::fmt;
use std::marker::PhantomData;

use axum::http::HeaderMap;
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

use super::body::header_text;
use super::memory::Lease;
use super::records::{Entry, Place};
use super::refusal::{Reason, Refusal};
use super::writer::Written;

#[derive(Clone, Debug)]
pub enum Protocol {
    Lines,
    /// Firehose's delivery to an HTTP endpoint.
    Delivery(delivery::Delivery),
    /// The Kinesis and Firehose APIs.
    Api(api::Call),
}

#[derive(Debug)]
pub struct Parsed {
    pub entries: Vec<Entry>,
    pub is_dry_run: bool,
}

impl Protocol {
    pub fn of(headers: &HeaderMap) -> Protocol {
        if let Some(target) = header_text(headers, "x-amz-target") {
            let content_type = header_text(headers, "content-type").unwrap_or_default();
            Protocol::Api(api::Call::new(target, content_type))
        } else if let Some(id) = header_text(headers, "x-amz-firehose-request-id") {
            Protocol::Delivery(delivery::Delivery::new(id))
        } else {
            Protocol::Lines
        }
    }

    /// Refuses what the headers alone rule out.
    pub fn check(&self) -> Result<(), Refusal> {
        match self {
            Protocol::Api(call) => call.operation().map(drop),
            _ => Ok(()),
        }
    }

    /// The limit on the body, both before and after decompression.
    pub fn body_bytes(&self) -> usize {
        match self {
            Protocol::Lines => lines::BODY_BYTES_MAX,
            Protocol::Delivery(_) => delivery::BODY_BYTES_MAX,
            Protocol::Api(_) => api::BODY_BYTES_MAX,
        }
    }

    /// The lease already covers the body, and afterwards covers the entries.
    pub fn parse(&self, body: Bytes, topic: &str, lease: &mut Lease) -> Result<Parsed, Refusal> {
        // The parsers copy JSON strings that have escapes, and CBOR strings.
        let copies = match self {
            Protocol::Lines => 0,
            Protocol::Api(call) if call.is_cbor() => body.len(),
            _ if body.contains(&b'\\') => body.len(),
            _ => 0,
        };
        lease.grow(copies)?;
        let parsed = match self {
            Protocol::Lines => return lines::parse(&body, lease),
            Protocol::Delivery(_) => delivery::parse(&body, lease),
            Protocol::Api(call) => call.parse(&body, topic, lease),
        };
        lease.shrink(body.len() + copies);
        parsed
    }

    pub fn answer(&self, written: Result<Written, Refusal>, now_ms: i64) -> Response {
        match self {
            Protocol::Lines => lines::answer(written.and_then(Written::all)),
            Protocol::Delivery(delivery) => delivery.answer(written.and_then(Written::all), now_ms),
            Protocol::Api(call) => call.answer(written),
        }
    }
}

fn invalid_request(error: impl fmt::Display) -> Refusal {
    Reason::Invalid.because(format_args!("invalid request: {error}"))
}

fn parse_json<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, Refusal> {
    serde_json::from_slice(body).map_err(invalid_request)
}

/// The entry for a record of Kinesis or Firehose, whose data is base64.
fn decode(
    index: usize,
    key: Option<&str>,
    data: &str,
    lease: &mut Lease,
) -> Result<Entry, Refusal> {
    let invalid = |error| Reason::Invalid.because(format_args!("the data is not base64: {error}"));
    let decoded = || STANDARD.decode(data).map(Bytes::from).map_err(invalid);
    entry(index, key, data.len() / 4 * 3, lease, decoded)
}

/// Leases the memory of an entry before `data` takes it.
fn entry(
    index: usize,
    key: Option<&str>,
    data_bytes: usize,
    lease: &mut Lease,
    data: impl FnOnce() -> Result<Bytes, Refusal>,
) -> Result<Entry, Refusal> {
    let place = Place::Index(index);
    lease.grow(size_of::<Entry>() + key.map_or(0, str::len) + data_bytes)?;
    Ok(Entry {
        place,
        key: key.map(|key| Bytes::copy_from_slice(key.as_bytes())),
        data: data().map_err(|refusal| refusal.at(place))?,
    })
}

/// A list of records whose parsing stops at the limit, before it has taken the memory.
struct AtMost<T, const N: usize>(Vec<T>);

impl<'de, T: Deserialize<'de>, const N: usize> Deserialize<'de> for AtMost<T, N> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(Items::<T, N>(PhantomData))
    }
}

struct Items<T, const N: usize>(PhantomData<T>);

impl<'de, T: Deserialize<'de>, const N: usize> Visitor<'de> for Items<T, N> {
    type Value = AtMost<T, N>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of records")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Self::Value, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = seq.next_element()? {
            if items.len() == N {
                return Err(A::Error::custom(format_args!("more than {N} records")));
            }
            items.push(item);
        }
        Ok(AtMost(items))
    }
}
