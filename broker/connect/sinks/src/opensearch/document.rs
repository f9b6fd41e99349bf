//! What becomes of a record: a line or two of a bulk request.

use std::collections::{HashMap, HashSet};
use std::io::Write;

use ottla_connect::converter::{json_pieces, read_json};
use ottla_connect::data::{Notation, Schema, SchemaRef, SinkRecord, Typed, Value, java_f64};
use ottla_connect::error::ConnectError;
use ottla_connect::partition::{IndexName, time_ms};
use ottla_connect::time::iso_timestamp;
use ottla_connect_sdk::sinks::change::{Change, ChangeOf, Effect};

use super::{json, typed};

/// OpenSearch's own bound.
const ID_BYTES_MAX: usize = 512;
const INDEX_BYTES_MAX: usize = 255;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IdStrategy {
    /// The server makes it: a replay makes another document.
    None,
    RecordKey,
    TopicPartitionOffset,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnNull {
    Ignore,
    Delete,
    Fail,
}

/// `routing.type`: what chooses a document's shard in place of its ID.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Routing {
    None,
    Key,
    /// A JSON Pointer into the document.
    Value(String),
}

/// From where a data stream's `@timestamp` comes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StreamTime {
    /// The first of these fields that is there, else the record's time.
    FirstOf(Vec<String>),
    /// This field; the record's time where it is missing.
    Field(String),
}

impl StreamTime {
    pub fn field(&self) -> &str {
        match self {
            StreamTime::FirstOf(_) => "@timestamp",
            StreamTime::Field(name) => name,
        }
    }

    /// The value to set the time field to. `None` if the document has the right one.
    fn value(
        &self,
        document: &Value,
        of_record: Option<i64>,
    ) -> Result<Option<Value>, ConnectError> {
        let schema = |name: &str| match document {
            Value::Struct(fields) => fields.schema().field_schema(name).map(|schema| &**schema),
            _ => None,
        };
        let field = |name: &str| match document {
            Value::Map(map) => map.get(name).filter(|v| !v.is_null()),
            Value::Struct(fields) => fields.get(name).filter(|v| !v.is_null()),
            _ => None,
        };
        let names = match self {
            StreamTime::Field(name) => std::slice::from_ref(name),
            StreamTime::FirstOf(names) => names.as_slice(),
        };
        let own = self.field();
        let found = names
            .iter()
            .find_map(|name| Some((name.as_str(), field(name)?)));
        let (name, value) = match (found, of_record) {
            (Some(found), _) => found,
            (None, Some(ms)) => {
                return Ok(Some(StreamTime::stamp(schema(own), Value::Timestamp(ms))));
            }
            (None, None) => field(own).map(|value| (own, value)).ok_or_else(|| {
                ConnectError::data("the record has no timestamp, which a data stream requires")
            })?,
        };
        // OpenSearch reads a number as milliseconds, as Connect's own Timestamp has them.
        let text = Notation::Text.convert(schema(name), value);
        let is_millis = matches!(value, Value::Timestamp(_) | Value::Decimal(_));
        Ok(match text.filter(|_| !is_millis) {
            None if name == own => None,
            None => Some(StreamTime::stamp(schema(own), value.clone())),
            text => text,
        })
    }

    /// Milliseconds must not be taken for the unit of the document's own time field, which they replace.
    fn stamp(own: Option<&Schema>, time: Value) -> Value {
        let millis = own
            .filter(|own| typed::is_rewritten(own))
            .and(time_ms(&time));
        millis.map_or(time, |ms| Value::String(iso_timestamp(ms)))
    }
}

/// How a topic's index is called.
#[derive(Clone, Debug)]
pub struct Indexes {
    /// `index.name`
    pub name: Option<IndexName>,
    /// Topics with an index, data stream or alias of another name.
    pub of_topics: HashMap<String, String>,
    /// Before and after what the topic says.
    pub prefix: String,
    pub suffix: String,
    /// Stands in the topic's place.
    pub fixed: Option<String>,
}

impl Indexes {
    pub fn index(&self, topic: &str, time_ms: Option<i64>) -> Result<String, ConnectError> {
        if let Some(found) = self.of_topics.get(topic) {
            return Ok(found.clone());
        }
        if let Some(name) = &self.name {
            let name = name.index(topic, time_ms);
            return name.map_err(|e| ConnectError::data(format!("index.name: {e}")));
        }
        let middle = match &self.fixed {
            Some(text) => text.replace("${topic}", topic),
            None => topic.to_owned(),
        };
        let (prefix, suffix) = (&self.prefix, &self.suffix);
        Ok(format!("{prefix}{}{suffix}", index_of(&middle)))
    }
}

/// A topic's name as an index's, by the rules of Aiven's sink: names of topics are ASCII.
fn index_of(topic: &str) -> String {
    let mut name = topic.to_lowercase();
    name.truncate(INDEX_BYTES_MAX);
    let name = name.replace(':', "_");
    let name = name.strip_prefix(['-', '_', '+']).unwrap_or(&name);
    match name {
        "." => "dot".into(),
        ".." => "dotdot".into(),
        name => name.to_owned(),
    }
}

/// How records become documents.
#[derive(Clone, Debug)]
pub struct Documents {
    pub indexes: Indexes,
    pub ignored_key: IdStrategy,
    pub key_ignore: bool,
    pub topic_key_ignore: HashSet<String>,
    pub on_null: OnNull,
    pub upsert: bool,
    pub routing: Routing,
    pub data_stream: Option<StreamTime>,
    pub compact_maps: bool,
    /// `external.version.header`
    pub version_header: Option<String>,
    pub schema_ignore: bool,
    pub topic_schema_ignore: HashSet<String>,
}

/// A document on its way.
#[derive(Debug, PartialEq)]
pub struct Action {
    pub index: String,
    pub id: Option<String>,
    pub strategy: IdStrategy,
    pub version: Option<Version>,
    pub routing: Option<String>,
    /// Makes the index's mapping.
    pub schema: Option<SchemaRef>,
    /// Where the document begins in the output. It is empty for a delete.
    pub document_at: usize,
}

/// The external version of a write.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Version {
    /// It replaces only lower versions.
    Above(i64),
    /// It also replaces this version.
    AtLeast(i64),
}

impl Documents {
    fn strategy(&self, topic: &str) -> IdStrategy {
        if self.key_ignore || self.topic_key_ignore.contains(topic) {
            self.ignored_key
        } else {
            IdStrategy::RecordKey
        }
    }

    /// Whether the server orders the writes to a document by the records' own versions. It forgets those of deletes.
    fn has_own_versions(&self) -> bool {
        self.version_header.is_some() && !self.upsert
    }

    /// `None` if no record can undo another.
    pub fn change_of(self) -> Option<ChangeOf> {
        let has_keys = !self.key_ignore || self.ignored_key == IdStrategy::RecordKey;
        let is_ordered = self.has_own_versions() && self.on_null != OnNull::Delete;
        if !has_keys || is_ordered || self.data_stream.is_some() {
            return None;
        }
        Some(Box::new(move |record| self.change(record)))
    }

    fn change(&self, record: &SinkRecord) -> Option<Change> {
        let strategy = self.strategy(&record.topic);
        let delete = record.value.value.is_null();
        if strategy != IdStrategy::RecordKey || delete && self.on_null != OnNull::Delete {
            return None;
        }
        let index = self.indexes.index(&record.topic, record.timestamp).ok()?;
        let effect = match (self.has_own_versions(), delete) {
            (false, _) => Effect::Overwrite,
            (true, false) => Effect::Add,
            (true, true) => Effect::Remove,
        };
        let key = vec![index, id(strategy, record).ok()??];
        Some(Change { key, effect })
    }

    /// Writes the record's lines. `None` if it makes none.
    pub fn write(
        &self,
        record: &SinkRecord,
        out: &mut Vec<u8>,
    ) -> Result<Option<Action>, ConnectError> {
        let strategy = self.strategy(&record.topic);
        let delete = record.value.value.is_null();
        if delete {
            match self.on_null {
                OnNull::Ignore => return Ok(None),
                // No document has such an id.
                OnNull::Delete
                    if strategy != IdStrategy::RecordKey || record.key.value.is_null() =>
                {
                    return Ok(None);
                }
                OnNull::Delete => {}
                OnNull::Fail => {
                    return Err(ConnectError::data(
                        "the value is null (behavior.on.null.values is fail)",
                    ));
                }
            }
        }
        let id = id(strategy, record)?;
        let index = self.indexes.index(&record.topic, record.timestamp)?;
        // Without an id of ours there is nothing that a version could be of, and updates count their own:
        // there the order of requests decides, also of deletes.
        let versioned = id.is_some() && self.data_stream.is_none() && !self.upsert;
        let version = match versioned {
            true => Some(Version::Above(self.version(record)?)),
            false => None,
        };
        let routing = self.routing(record)?.filter(|text| !text.is_empty());
        self.action_line(
            &index,
            id.as_deref(),
            routing.as_deref(),
            version,
            delete,
            out,
        );
        let document_at = out.len();
        if !delete {
            self.document(record, out)?;
        }
        let ignored = self.schema_ignore || self.topic_schema_ignore.contains(&*record.topic);
        let schema = record.value.schema.clone();
        Ok(Some(Action {
            index,
            id,
            strategy,
            version,
            routing,
            schema: schema.filter(|_| !ignored && !delete),
            document_at,
        }))
    }

    fn routing(&self, record: &SinkRecord) -> Result<Option<String>, ConnectError> {
        let pointer = match &self.routing {
            Routing::None => return Ok(None),
            Routing::Key => {
                let wrong = || {
                    ConnectError::data(
                        "routing.type=key needs a key that is a string or an integer",
                    )
                };
                return key_text(record).map(Some).ok_or_else(wrong);
            }
            Routing::Value(pointer) => pointer,
        };
        let mut line = Vec::new();
        self.document(record, &mut line)?;
        let line: serde_json::Value = serde_json::from_slice(&line).unwrap_or_default();
        let document = if self.upsert { &line["doc"] } else { &line };
        match document.pointer(pointer) {
            Some(serde_json::Value::String(text)) => Ok(Some(text.clone())),
            // As Java prints it, so that it reaches the shard to which Aiven's connector has sent it.
            Some(number) if number.is_f64() => Ok(number.as_f64().map(java_f64)),
            Some(number) if number.is_number() => Ok(Some(number.to_string())),
            _ => Err(ConnectError::data(format!(
                "the value has no string or number at {pointer} (routing.type.record.value.path)"
            ))),
        }
    }

    pub fn action_line(
        &self,
        index: &str,
        id: Option<&str>,
        routing: Option<&str>,
        version: Option<Version>,
        delete: bool,
        out: &mut Vec<u8>,
    ) {
        let kind = match (delete, self.upsert, &self.data_stream) {
            (true, ..) => "delete",
            (_, true, _) => "update",
            (.., Some(_)) => "create",
            _ => "index",
        };
        write!(out, "{{\"{kind}\":{{\"_index\":").expect("a Vec takes all");
        json_pieces::text(index, out);
        if let Some(id) = id {
            out.extend_from_slice(b",\"_id\":");
            json_pieces::text(id, out);
        }
        if let Some(routing) = routing {
            out.extend_from_slice(b",\"routing\":");
            json_pieces::text(routing, out);
        }
        if let Some(version) = version {
            let (version, kind) = match version {
                Version::Above(version) => (version, "external"),
                Version::AtLeast(version) => (version, "external_gte"),
            };
            write!(out, ",\"version\":{version},\"version_type\":\"{kind}\"")
                .expect("a Vec takes all");
        }
        if kind == "update" {
            out.extend_from_slice(b",\"retry_on_conflict\":3");
        }
        out.extend_from_slice(b"}}\n");
    }

    fn document(&self, record: &SinkRecord, out: &mut Vec<u8>) -> Result<(), ConnectError> {
        let parsed;
        let (value, compact) = match &record.value.value {
            // Without a schema nothing tells a map from an object.
            value @ Value::Map(_) if record.value.schema.is_none() => (value, true),
            Value::Map(_) if !self.compact_maps => {
                return Err(no_object(
                    "compact.map.entries=false turns a map into a list",
                ));
            }
            value @ (Value::Map(_) | Value::Struct(_)) => (value, self.compact_maps),
            // Text or bytes may hold a document. A line feed would end its line, so it is written anew.
            Value::String(text) => {
                parsed = object(text.as_bytes())?;
                (&parsed, true)
            }
            Value::Bytes(bytes) => {
                parsed = object(bytes)?;
                (&parsed, true)
            }
            other => {
                return Err(ConnectError::data(format!(
                    "a document must be an object, not {}",
                    other.type_name()
                )));
            }
        };
        if self.upsert {
            out.extend_from_slice(b"{\"doc\":");
        }
        match &self.data_stream {
            Some(time) => match time.value(value, record.timestamp)? {
                Some(stamp) => json::write_with(value, (time.field(), &stamp), compact, out)?,
                None => json::write(value, compact, out)?,
            },
            None => json::write(value, compact, out)?,
        }
        if self.upsert {
            out.extend_from_slice(b",\"doc_as_upsert\":true}");
        }
        out.push(b'\n');
        Ok(())
    }

    fn version(&self, record: &SinkRecord) -> Result<i64, ConnectError> {
        let Some(name) = &self.version_header else {
            return Ok(record.offset);
        };
        let header = record
            .header(name)
            .ok_or_else(|| ConnectError::data(format!("the version header {name} is missing")))?;
        let value = &header.value.value;
        let parsed = value
            .as_i64()
            .or_else(|| value.to_text().and_then(|t| t.trim().parse().ok()));
        let wrong = || {
            ConnectError::data(format!(
                "header {name} is not a valid version (an integer of at least 0)"
            ))
        };
        parsed.filter(|v| *v >= 0).ok_or_else(wrong)
    }
}

fn no_object(why: impl std::fmt::Display) -> ConnectError {
    ConnectError::data(format!("a document must be an object: {why}"))
}

fn object(bytes: &[u8]) -> Result<Value, ConnectError> {
    match read_json(bytes).map_err(no_object)? {
        value @ Value::Map(_) => Ok(value),
        _ => Err(no_object("the JSON value is of another type")),
    }
}

fn key_text(record: &SinkRecord) -> Option<String> {
    match &record.key.value {
        Value::String(text) => Some(text.clone()),
        key => match (key.as_i64(), Typed::of(record.key.schema.as_deref(), key)) {
            (Some(number), _) => Some(number.to_string()),
            (_, Ok(uuid @ Typed::Uuid(_))) => Some(uuid.to_string()),
            _ => None,
        },
    }
}

fn id(strategy: IdStrategy, record: &SinkRecord) -> Result<Option<String>, ConnectError> {
    let id = match strategy {
        IdStrategy::None => return Ok(None),
        IdStrategy::TopicPartitionOffset => {
            format!("{}+{}+{}", record.source, record.partition, record.offset)
        }
        IdStrategy::RecordKey => match &record.key.value {
            Value::Null => {
                return Err(ConnectError::data(
                    "the key is null and cannot be the document's id (key.ignore is false)",
                ));
            }
            key => key_text(record).ok_or_else(|| {
                ConnectError::data(format!(
                    "{} cannot be a document's id: use a string or an integer",
                    key.type_name()
                ))
            })?,
        },
    };
    if id.is_empty() || id.len() > ID_BYTES_MAX {
        return Err(ConnectError::data(format!(
            "a document's id must have 1 to {ID_BYTES_MAX} bytes, not {}",
            id.len()
        )));
    }
    Ok(Some(id))
}

#[cfg(test)]
mod tests;
