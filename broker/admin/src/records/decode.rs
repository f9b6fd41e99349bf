//! Decodes keys and values that name a schema in a registry. Data that cannot be decoded is kept as it is.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use ottla_client::rest_client::RestClient;
use ottla_connect::codec;
use ottla_connect::config::Props;
use ottla_connect::converter::registry::references::resolve;
use ottla_connect::converter::registry::{Registered, SchemaId, Uuid};
use ottla_connect::converter::write_plain_json;
use ottla_connect::data::{Notation, RawHeader, RawRecord};
use ottla_schema::{Dependency, Format, Schema};
use serde::de::IgnoredAny;
use tokio::time::Instant;

use super::format::DataFormat;
use super::logical::{self, Envelopes};
use super::view::{Encoding, RecordView};
use crate::schemas::{fetch_reference, fetch_root};

pub(super) const KEY_ID_HEADER: &str = "__key_schema_id";
pub(super) const VALUE_ID_HEADER: &str = "__value_schema_id";
pub(super) const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// How long failed lookups are remembered.
const FAILURE_TTL: Duration = Duration::from_secs(30);
/// Lookups pause after this many failures, because binary data can look like a new schema id in every record.
const FAILURES_MAX: usize = 100;
/// The cache is emptied when its schemas' text exceeds this.
const CACHE_BYTES: usize = 2 << 20;
/// These show values as they were written, where Connect's defaults would round or reject them.
const CODEC_OPTIONS: [(&str, &str); 4] = [
    ("uint64.handling.mode", "decimal"),
    ("struct.for.times", "true"),
    ("flatten.unions", "true"),
    ("wrapper.for.nullables", "true"),
];

/// A key or a value.
pub struct Part {
    /// JSON if `format` is set. Otherwise the stored bytes, or their text in the chosen [`DataFormat`].
    pub content: Bytes,
    pub format: Option<Encoding>,
    /// The stored size in bytes.
    pub size: usize,
    pub schema_id: Option<i32>,
    pub error: Option<String>,
}

pub struct Decoded<'a> {
    pub record: &'a RawRecord,
    pub key: Option<Part>,
    pub value: Option<Part>,
}

impl Part {
    fn stored(bytes: &Bytes) -> Part {
        Part {
            content: bytes.clone(),
            format: None,
            size: bytes.len(),
            schema_id: None,
            error: None,
        }
    }
}

impl<'a> Decoded<'a> {
    pub(crate) fn stored(record: &'a RawRecord) -> Decoded<'a> {
        Decoded {
            record,
            key: record.key.as_ref().map(Part::stored),
            value: record.value.as_ref().map(Part::stored),
        }
    }

    /// Shortens each part to `max_bytes`.
    pub fn view(&self, max_bytes: usize) -> RecordView {
        RecordView::new(
            self.record,
            [self.key.as_ref(), self.value.as_ref()],
            max_bytes,
        )
    }
}

pub struct Decoder {
    keys: PartDecoder,
    values: PartDecoder,
}

impl Decoder {
    /// Without a registry nothing is decoded.
    pub fn new(registry: Option<RestClient>) -> Decoder {
        let part = |name, id_header| PartDecoder {
            registry: registry
                .as_ref()
                .map(|client| client.with_timeout(LOOKUP_TIMEOUT)),
            name,
            id_header,
            ..PartDecoder::default()
        };
        Decoder {
            keys: part("key", KEY_ID_HEADER),
            values: part("value", VALUE_ID_HEADER),
        }
    }

    pub fn with_formats(mut self, key: DataFormat, value: DataFormat) -> Decoder {
        (self.keys.format, self.values.format) = (key, value);
        self
    }

    pub(super) fn formats(&self) -> [DataFormat; 2] {
        [self.keys.format, self.values.format]
    }

    /// What [`Decoder::decode`] has just returned, with the logical types in JSON payloads as text.
    pub(super) fn typed<'a>(&mut self, decoded: &Decoded<'a>) -> Decoded<'a> {
        let record = decoded.record;
        let (key, value) = (decoded.key.as_ref(), decoded.value.as_ref());
        Decoded {
            record,
            key: key.map(|part| self.keys.typed(record, record.key.as_ref(), part)),
            value: value.map(|part| self.values.typed(record, record.value.as_ref(), part)),
        }
    }

    /// Decodes what [`unframe`] returned for a key.
    pub(super) async fn key_json(
        &mut self,
        id: SchemaId,
        topic: &str,
        payload: &Bytes,
    ) -> Result<Bytes, String> {
        Ok(self.keys.plan(id, topic).await?.to_json(payload)?.1)
    }

    pub async fn decode<'a>(&mut self, record: &'a RawRecord) -> Decoded<'a> {
        Decoded {
            record,
            key: self.keys.decode(record, record.key.as_ref()).await,
            value: self.values.decode(record, record.value.as_ref()).await,
        }
    }
}

#[derive(Default)]
struct PartDecoder {
    registry: Option<RestClient>,
    name: &'static str,
    id_header: &'static str,
    format: DataFormat,
    plans: HashMap<SchemaId, Plan>,
    cached_bytes: usize,
    envelopes: Envelopes,
    failures: HashMap<SchemaId, String>,
    /// Why no lookups are sent until the failures expire.
    paused: Option<String>,
    first_failure: Option<Instant>,
}

impl PartDecoder {
    async fn decode(&mut self, record: &RawRecord, bytes: Option<&Bytes>) -> Option<Part> {
        let bytes = bytes?;
        let mut part = Part::stored(bytes);
        if self.format != DataFormat::Auto {
            match self.format.decode(bytes) {
                Ok(text) => part.content = text,
                Err(cause) => {
                    let (name, format) = (self.name, self.format.name());
                    part.error = Some(format!("cannot decode the {name} as {format}: {cause}"));
                }
            }
            return Some(part);
        }
        let Some((id, payload)) = unframe(id_header(&record.headers, self.id_header), bytes) else {
            return Some(part);
        };
        if let SchemaId::Number(id) = id {
            part.schema_id = Some(id);
        }
        let plan = self.plan(id, &record.topic).await;
        match plan.and_then(|plan| plan.to_json(&payload)) {
            Ok((format, json)) => (part.format, part.content) = (Some(format), json),
            Err(cause) => {
                part.error = Some(format!(
                    "cannot decode the {} with {id}: {cause}",
                    self.name
                ))
            }
        }
        Some(part)
    }

    fn typed(&mut self, record: &RawRecord, stored: Option<&Bytes>, part: &Part) -> Part {
        let content = match (&part.error, &part.format) {
            (None, None) => self
                .envelopes
                .read(&part.content)
                .map_err(|e| e.to_string()),
            (None, Some(Encoding::JsonSchema)) => {
                let header = id_header(&record.headers, self.id_header);
                let framed = stored.and_then(|stored| unframe(header, stored));
                match framed.and_then(|(id, _)| self.plans.get(&id)) {
                    Some(Plan::Json(Some(Ok(decoder)))) => decoder
                        .decode(&part.content)
                        .and_then(|data| logical::of_payload(&part.content, &data))
                        .map(Some)
                        .map_err(|error| error.to_string()),
                    Some(Plan::Json(Some(Err(cause)))) => Err(cause.clone()),
                    _ => Ok(None),
                }
            }
            _ => Ok(None),
        };
        let (content, error) = match content {
            Ok(content) => (content, part.error.clone()),
            Err(cause) => {
                let name = self.name;
                (
                    None,
                    Some(format!("cannot read the {name} by its schema: {cause}")),
                )
            }
        };
        Part {
            content: content.unwrap_or_else(|| part.content.clone()),
            error,
            ..*part
        }
    }

    async fn plan(&mut self, id: SchemaId, topic: &str) -> Result<&Plan, String> {
        if self.plans.contains_key(&id) {
            return Ok(&self.plans[&id]);
        }
        if self
            .first_failure
            .take_if(|at| at.elapsed() > FAILURE_TTL)
            .is_some()
        {
            self.failures.clear();
            self.paused = None;
        }
        if let Some(cause) = self.failures.get(&id).or(self.paused.as_ref()) {
            return Err(cause.clone());
        }
        match Box::pin(self.load(id, topic)).await {
            Ok(plan) => Ok(self.plans.entry(id).or_insert(plan)),
            Err(cause) => {
                self.first_failure.get_or_insert_with(Instant::now);
                self.failures.insert(id, cause.clone());
                if self.failures.len() >= FAILURES_MAX {
                    self.paused = Some(format!(
                        "the lookups of {FAILURES_MAX} other ids failed: {cause}"
                    ));
                }
                Err(cause)
            }
        }
    }

    async fn load(&mut self, id: SchemaId, topic: &str) -> Result<Plan, String> {
        let registry = self
            .registry
            .as_ref()
            .ok_or("no schema registry is configured. Set --registry-url")?;
        let root = fetch_root(registry, id, &format!("{topic}-{}", self.name)).await;
        let root = root.map_err(|error| {
            if matches!(error.status, None | Some(401 | 429 | 500..)) {
                self.paused = Some(error.message.clone());
            }
            error.message
        })?;
        let schema = resolve(root, |reference| fetch_reference(registry, reference)).await?;
        let referenced: usize = schema.dependencies.iter().map(|(_, text)| text.len()).sum();
        if self.cached_bytes > CACHE_BYTES {
            self.plans.clear();
            self.cached_bytes = 0;
        }
        self.cached_bytes += schema.text.len() + referenced;
        Plan::new(&schema)
    }
}

pub(super) fn id_header<'a>(headers: &'a [RawHeader], name: &str) -> Option<&'a Bytes> {
    let header = headers.iter().rfind(|header| header.key == name);
    header?.value.as_ref()
}

/// Splits off a magic byte and a schema id. A header can carry these, and Protobuf's message indexes, instead.
pub(super) fn unframe(header: Option<&Bytes>, data: &Bytes) -> Option<(SchemaId, Bytes)> {
    let (id, rest) = match header.unwrap_or(data).split_first()? {
        (0, rest) => {
            let (id, rest) = rest.split_first_chunk()?;
            // Small 64-bit integers begin with five zeros.
            let id = Some(i32::from_be_bytes(*id)).filter(|id| *id > 0)?;
            (SchemaId::Number(id), rest)
        }
        (1, rest) => {
            let (guid, rest) = rest.split_first_chunk()?;
            (SchemaId::Guid(Uuid(*guid)), rest)
        }
        _ => return None,
    };
    Some(match header {
        Some(_) => (id, [rest, &data[..]].concat().into()),
        None => (id, data.slice_ref(rest)),
    })
}

enum Plan {
    Binary(Encoding, Box<codec::Decoder>),
    /// The payload is JSON already. Converting it would drop the properties that the schema does not list, so only
    /// conditions use a decoder, if the schema has logical types.
    Json(Option<Result<Box<codec::Decoder>, String>>),
}

impl Plan {
    fn new(schema: &Registered) -> Result<Plan, String> {
        let encoding = match schema.format {
            Format::Avro => Encoding::Avro,
            Format::Protobuf => Encoding::Protobuf,
            Format::Json => {
                let mut referenced = schema.dependencies.iter();
                let is_typed = logical::is_declared(&schema.text)
                    || referenced.any(|(_, text)| logical::is_declared(text));
                return Ok(Plan::Json(is_typed.then(|| Plan::decoder(schema))));
            }
        };
        Ok(Plan::Binary(encoding, Plan::decoder(schema)?))
    }

    fn decoder(schema: &Registered) -> Result<Box<codec::Decoder>, String> {
        let dependencies = schema.dependencies.iter();
        let dependencies =
            Vec::from_iter(dependencies.map(|(name, text)| Dependency { name, text }));
        let parsed =
            Schema::parse(schema.format, &schema.text, &dependencies).map_err(|e| e.to_string())?;
        let props = Props::from_iter(CODEC_OPTIONS.map(|(key, value)| (key.into(), value.into())));
        codec::Options::read(&props)
            .and_then(|options| codec::Decoder::new(&parsed, None, &options))
            .map(Box::new)
            .map_err(|error| error.to_string())
    }

    fn to_json(&self, payload: &Bytes) -> Result<(Encoding, Bytes), String> {
        match self {
            Plan::Binary(encoding, decoder) => {
                let mut json = Vec::new();
                decoder
                    .decode(payload)
                    .and_then(|data| {
                        write_plain_json(
                            data.schema.as_ref(),
                            &data.value,
                            Notation::Text,
                            &mut json,
                        )
                    })
                    .map_err(|error| error.to_string())?;
                Ok((*encoding, json.into()))
            }
            Plan::Json(_) => {
                let text = str::from_utf8(payload).map_err(|error| error.to_string())?;
                serde_json::from_str::<IgnoredAny>(text)
                    .map_err(|e| format!("invalid JSON: {e}"))?;
                // In valid JSON these occur only between tokens.
                Ok((
                    Encoding::JsonSchema,
                    text.replace(['\n', '\r', '\t'], "").into(),
                ))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn the_id_comes_from_the_header_or_else_the_data() {
        let bytes = Bytes::from_static;
        let framed = bytes(b"\0\0\0\0\x07a");
        assert_eq!(
            unframe(None, &framed),
            Some((SchemaId::Number(7), bytes(b"a")))
        );
        assert_eq!(
            unframe(Some(&framed), &bytes(b"b")),
            Some((SchemaId::Number(7), bytes(b"ab")))
        );
        assert_eq!(
            unframe(None, &bytes(&[1; 17])),
            Some((SchemaId::Guid(Uuid([1; 16])), bytes(b"")))
        );
        assert_eq!(unframe(None, &bytes(&[0, 0, 0, 0, 0, 0, 0, 9])), None);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_mutated_record_gives_one_line_of_json_or_an_error(
            case in 0..3usize, at in 0..12usize, byte: u8, length in 0..40usize,
        ) {
            let (format, text, payload) = [
                (Format::Avro, r#"{"type":"array","items":"string"}"#, b"\x02\x08abcd\0"),
                (Format::Protobuf, "syntax='proto3'; message M { string s = 1; }", b"\0\n\x04abcd"),
                (Format::Json, "{}", b"[\n\"ab\"]"),
            ][case];
            let plan = Plan::new(&Registered { format, text: text.into(), ..Registered::default() }).unwrap();
            prop_assert!(plan.to_json(&Bytes::from_static(payload)).is_ok());
            let mut data = [&[0, 0, 0, 0, 1], &payload[..]].concat();
            data[at] = byte;
            data.truncate(length);
            if let Some(Ok((_, json))) = unframe(None, &data.into()).map(|(_, rest)| plan.to_json(&rest)) {
                prop_assert!(serde_json::from_slice::<serde_json::Value>(&json).is_ok());
                prop_assert!(!json.contains(&b'\n'));
            }
        }
    }
}
