//! Turns the entries of a request into Kafka records, a window at a time, so that memory does not depend on how far
//! the entries expand.

use std::borrow::Cow;
use std::fmt;

use bytes::Bytes;
use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::cloudwatch;
use super::keys::RECORD_BYTES;
use super::memory::Lease;
use super::refusal::{Reason, Refusal};

/// A window ends with the entry that takes its memory above this.
const WINDOW_BYTES: usize = 8 << 20;
/// What the producer and the pending acknowledgement need for a record, besides its bytes.
const RECORD_OVERHEAD: usize = 512;
/// The uncompressed payloads and the records of one request. Logs compress about tenfold, and a body has up to 64 MiB.
const EXPANDED_BYTES_MAX: usize = 2 << 30;

/// Where an entry is in its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// Counted from 1.
    Line(usize),
    /// Counted from 0.
    Index(usize),
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Place::Line(line) => write!(f, "line {line}"),
            Place::Index(index) => write!(f, "records[{index}]"),
        }
    }
}

/// A line, or a record of Kinesis or Firehose.
#[derive(Debug)]
pub struct Entry {
    pub place: Place,
    pub key: Option<Bytes>,
    pub data: Bytes,
}

#[derive(Debug)]
pub struct Record {
    /// The index of the entry that it comes from.
    pub entry: usize,
    pub key: Option<Bytes>,
    pub value: Bytes,
}

impl Record {
    pub fn size(&self) -> usize {
        self.key.as_ref().map_or(0, Bytes::len) + self.value.len()
    }
}

/// The records of consecutive entries.
#[derive(Debug)]
pub struct Window {
    pub records: Vec<Record>,
    /// The index of the first entry after it.
    pub end: usize,
    /// What it added to the lease.
    pub leased: usize,
    expanded: usize,
}

#[derive(Clone, Debug)]
pub struct Format {
    pub is_cloudwatch: bool,
    pub key_field: Option<String>,
    pub record_bytes: usize,
}

impl Format {
    /// Checks every entry, so that nothing of a bad request is written. Returns the first window.
    pub fn check(&self, entries: &[Entry], lease: &mut Lease) -> Result<Window, Refusal> {
        let first = self.window(entries, 0, lease)?;
        let (mut next, mut expanded) = (first.end, first.expanded);
        while next < entries.len() {
            let window = self.window(entries, next, lease)?;
            lease.shrink(window.leased);
            (next, expanded) = (window.end, expanded + window.expanded);
            if expanded > EXPANDED_BYTES_MAX {
                let message =
                    format!("the request expands to more than {EXPANDED_BYTES_MAX} bytes");
                return Err(Reason::TooLarge.because(message));
            }
        }
        Ok(first)
    }

    /// Each window waits for a CPU slot, so that a large request takes turns with others.
    pub fn window(
        &self,
        entries: &[Entry],
        start: usize,
        lease: &mut Lease,
    ) -> Result<Window, Refusal> {
        ottla_budget::run(|| self.fill_window(entries, start, lease))?
    }

    fn fill_window(
        &self,
        entries: &[Entry],
        start: usize,
        lease: &mut Lease,
    ) -> Result<Window, Refusal> {
        let before = lease.bytes();
        let (mut records, mut end, mut unpacked) = (Vec::new(), start, 0);
        while end < entries.len() && lease.bytes() - before + unpacked < WINDOW_BYTES {
            let entry = &entries[end];
            let mut add = |key, value, lease: &mut Lease| {
                let record = self.record(end, key, value)?;
                // The producer makes a copy.
                lease.grow(2 * record.size() + RECORD_OVERHEAD)?;
                records.push(record);
                Ok(())
            };
            let added = match self.is_cloudwatch {
                true => cloudwatch::unpack(&entry.data, lease, |key, value, lease| {
                    add(Some(key), value, lease)
                }),
                false => add(entry.key.clone(), entry.data.clone(), lease).map(|()| 0),
            };
            unpacked += added.map_err(|refusal| refusal.at(entry.place))?;
            end += 1;
        }
        Ok(Window {
            expanded: unpacked + records.iter().map(Record::size).sum::<usize>(),
            leased: lease.bytes() - before,
            records,
            end,
        })
    }

    fn record(&self, entry: usize, key: Option<Bytes>, value: Bytes) -> Result<Record, Refusal> {
        let key = match &self.key_field {
            None => key,
            Some(field) => Some(key_of(&value, field).map_err(|why| {
                Reason::Invalid.because(format_args!(
                    "cannot take the key from the field {field}: {why}"
                ))
            })?),
        };
        let record = Record { entry, key, value };
        if record.size() > self.record_bytes {
            return Err(Reason::TooLarge.because(format_args!(
                "the record has {} bytes, and {RECORD_BYTES} is {}",
                record.size(),
                self.record_bytes
            )));
        }
        Ok(record)
    }
}

/// A string's text, or a number or boolean as it is written: what Java's `StringSerializer` would send.
fn key_of(json: &[u8], path: &str) -> Result<Bytes, Cow<'static, str>> {
    let mut parser = serde_json::Deserializer::from_slice(json);
    let found = parser.deserialize_map(Field(path));
    let found = found.and_then(|found| parser.end().map(|()| found));
    let found = found.map_err(|_| "the data is not one JSON object")?;
    let text = found.ok_or("it is missing")?.get();
    match text.as_bytes().first() {
        Some(b'"') => Ok(serde_json::from_str::<String>(text)
            .map_err(|e| e.to_string())?
            .into()),
        Some(b'n') => Err("it is null".into()),
        Some(b'{' | b'[') => Err("it is an object or an array".into()),
        _ => Ok(Bytes::copy_from_slice(text.as_bytes())),
    }
}

/// Finds the value at a dotted path without building a tree. A name can itself contain dots.
struct Field<'p>(&'p str);

#[derive(Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'de> Visitor<'de> for Field<'_> {
    type Value = Option<&'de RawValue>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut found = None;
        while let Some(Name(name)) = map.next_key()? {
            match self.0.strip_prefix(&*name) {
                Some("") => found = Some(map.next_value()?),
                Some(rest) if rest.starts_with('.') => {
                    let inner: &'de RawValue = map.next_value()?;
                    let mut parser = serde_json::Deserializer::from_str(inner.get());
                    found = parser
                        .deserialize_map(Field(&rest[1..]))
                        .ok()
                        .flatten()
                        .or(found);
                }
                _ => _ = map.next_value::<IgnoredAny>()?,
            }
        }
        Ok(found)
    }
}
