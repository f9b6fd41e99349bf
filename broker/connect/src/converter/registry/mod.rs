//! Converters whose records name their schema in a registry. A [`SchemaSource`] does the I/O.

mod cache;
mod class;
mod framing;
pub mod keys;
pub mod references;
mod source;
mod subject;

use std::collections::btree_map::Entry;
use std::sync::Arc;

use bytes::Bytes;
use ottla_schema::Schema;

use super::Converter;
use crate::codec::{Decoder, Options};
use crate::config::{Props, Settings};
use crate::data::{RawHeader, RawRecord, SchemaAndValue, SchemaRef, Value};
use crate::error::{ConnectError, ErrorKind};
use cache::Cache;
use subject::Strategy;

pub use cache::{CACHE_BYTES, CACHE_ENTRIES};
pub use class::RegistryClass;
pub use source::{Reference, Registered, SchemaId, SchemaSource, Uuid};

fn unreadable(message: impl Into<String>) -> ConnectError {
    ConnectError::new(ErrorKind::Serialization, message)
}

pub struct RegistryConverter {
    class: RegistryClass,
    /// `key` or `value`.
    part: &'static str,
    /// The header that may have the schema id.
    id_header: Option<String>,
    has_secondary: bool,
    strategy: Strategy,
    validates_json: bool,
    options: Options,
    cache: Cache,
    source: Box<dyn SchemaSource>,
}

impl RegistryConverter {
    /// `props` are the converter's keys without their prefix.
    pub fn new(
        class: RegistryClass,
        props: &Props,
        is_key: bool,
        source: Box<dyn SchemaSource>,
    ) -> Result<RegistryConverter, ConnectError> {
        let settings = Settings::read(&[keys::CONFLUENT, keys::GLUE].concat(), props)?;
        let part = if is_key { "key" } else { "value" };
        let own = |key: &str| settings.required_text(&format!("{part}.{key}"));
        Ok(RegistryConverter {
            class,
            part,
            id_header: (own("schema.id.deserializer") != keys::PREFIX_ONLY)
                .then(|| format!("__{part}_schema_id")),
            has_secondary: settings.text(keys::SECONDARY).is_some(),
            strategy: Strategy::named(own("subject.name.strategy"))
                .map_err(ConnectError::config)?,
            validates_json: settings.boolean("json.fail.invalid.schema"),
            options: Options::read(props)?,
            cache: Cache::default(),
            source,
        })
    }

    fn read(
        &mut self,
        topic: &Arc<str>,
        headers: &[RawHeader],
        bytes: Option<&Bytes>,
    ) -> Result<SchemaAndValue, ConnectError> {
        let Some(bytes) = bytes else {
            return Ok(SchemaAndValue::NULL);
        };
        let (id, payload) = self.unframe(headers, bytes)?;
        self.decode(topic, id, &payload).map_err(|mut error| {
            if error.kind != ErrorKind::Retriable {
                // Dead letters can be selected by this message, but not by its causes.
                error.message =
                    format!("Cannot read the {} with {id}: {}", self.part, error.message);
            }
            error
        })
    }

    fn unframe(
        &self,
        headers: &[RawHeader],
        bytes: &Bytes,
    ) -> Result<(SchemaId, Bytes), ConnectError> {
        let header = headers
            .iter()
            .rfind(|header| Some(&header.key) == self.id_header.as_ref());
        let header = header.and_then(|header| Some((&header.key, header.value.as_ref()?)));
        let is_glue = self.class == RegistryClass::GlueAvro;
        match header {
            _ if is_glue && !self.has_secondary => framing::glue(bytes),
            Some((name, header)) => framing::in_header(name, header, bytes),
            None if is_glue && bytes.first() == Some(&framing::GLUE_MAGIC) => framing::glue(bytes),
            None => framing::confluent(bytes),
        }
    }

    fn decode(
        &mut self,
        topic: &Arc<str>,
        id: SchemaId,
        payload: &Bytes,
    ) -> Result<SchemaAndValue, ConnectError> {
        let subject = |record: Option<&str>| self.strategy.subject(topic, self.part, record);
        let entry =
            self.cache
                .get_or_fetch((topic.clone(), id), || subject(None), &mut *self.source)?;
        let (found, expected) = (entry.registered.format, self.class.format());
        if found != expected {
            return Err(unreadable(format!(
                "The schema's type is {found}, but the converter reads {expected}"
            )));
        }
        let schema = entry.schema.as_ref().map_err(Clone::clone)?;
        let decoder = match entry
            .decoders
            .entry(self.strategy.record_name(schema, payload))
        {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(slot) => {
                let version = match (entry.registered.version, subject(slot.key().as_deref())) {
                    (None, Some(subject)) => self.source.version(&subject, &entry.registered)?,
                    (version, _) => version,
                };
                let build = || {
                    if self.validates_json
                        && let Schema::Json(schema) = schema
                    {
                        // The first validation compiles the schema.
                        let _ = schema.validate(&serde_json::Value::Null);
                    }
                    Decoder::new(schema, version, &self.options)
                };
                match ottla_budget::run(|| entry.memory.keep(build)) {
                    Ok(decoder) => slot.insert(decoder),
                    Err(refusal) => return Err(self.cache.back_off(refusal, &mut *self.source)),
                }
            }
        };
        let data = decoder.as_ref().map_err(Clone::clone)?.decode(payload)?;
        if self.validates_json
            && let Schema::Json(schema) = schema
        {
            let invalid = |error: String| {
                unreadable(format!("The payload does not match its schema: {error}"))
            };
            let json =
                serde_json::from_slice(payload).map_err(|error| invalid(error.to_string()))?;
            schema
                .validate(&json)
                .map_err(|error| invalid(error.to_string()))?;
        }
        Ok(data)
    }
}

impl Converter for RegistryConverter {
    fn class_name(&self) -> &'static str {
        self.class.name()
    }

    fn to_connect(&mut self, bytes: Option<&Bytes>) -> Result<SchemaAndValue, ConnectError> {
        self.read(&Arc::default(), &[], bytes)
    }

    fn to_connect_in(
        &mut self,
        record: &RawRecord,
        bytes: Option<&Bytes>,
    ) -> Result<SchemaAndValue, ConnectError> {
        self.read(&record.topic, &record.headers, bytes)
    }

    fn from_connect(
        &mut self,
        _: Option<&SchemaRef>,
        _: &Value,
    ) -> Result<Option<Bytes>, ConnectError> {
        Err(ConnectError::config(format!(
            "{} only reads records",
            self.class.name()
        )))
    }
}
