//! Writes logical types in the notation that the index's mapping expects.
//!
//! A document starts with its values as they are carried, such as microseconds in a number. That is right for a field
//! of the type `long`, but a `date` would read milliseconds. Only the server knows which of the two an index has.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::{Arc, Mutex, PoisonError};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use ottla_connect::converter::{read_json, write_plain_json};
use ottla_connect::data::{Notation, Schema, SchemaRef, Semantic, Struct, Type, Value};
use ottla_connect::error::ConnectError;
use ottla_connect_sdk::clients::egress_policy::path_part;
use ottla_connect_sdk::clients::http::{Pauses, RequestError, typed};
use reqwest::Method;
use serde_json::Value as Json;

use super::bulk::{Batch, Bulk, fatal};
use super::indices::{Failed, Target, is_throttled, write_mapping};

/// Pairs of an index and a schema whose mapping is remembered.
const REMEMBERED: usize = 256;

/// Mappings by index and schema, because a new schema can add fields. The schema is kept so that its address stays its own.
type Known = HashMap<(String, usize), (SchemaRef, Arc<Json>)>;

#[derive(Default)]
pub struct Mappings(Mutex<Known>);

impl Mappings {
    fn with<T>(&self, change: impl FnOnce(&mut Known) -> T) -> T {
        change(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// The index has been deleted.
    pub fn forget(&self, target: &Target) {
        self.with(|known| known.retain(|(index, _), _| *index != target.index));
    }
}

/// Whether the notation of the schema's values can depend on the mapping.
pub fn is_rewritten(schema: &Schema) -> bool {
    match schema.semantic() {
        Semantic::Plain => {
            let inner = schema.fields.values().chain(&schema.key);
            inner.chain(&schema.value).any(|inner| is_rewritten(inner))
        }
        Semantic::Date if schema.kind == Type::String => true,
        _ => schema.kind != Type::String && schema.logical_type().is_none(),
    }
}

/// Whether a field with this mapping takes the text of the logical type.
fn takes_text(schema: &Schema, mapping: &Json) -> bool {
    let is_iso = |format: &str| format.contains("date_optional_time");
    match (schema.semantic(), mapping["type"].as_str()) {
        (_, None | Some("object" | "nested" | "binary")) => false,
        (
            Semantic::Date | Semantic::Timestamp(_) | Semantic::LocalTimestamp(_),
            Some("date" | "date_nanos"),
        ) => mapping["format"].as_str().is_none_or(is_iso),
        _ => matches!(schema.kind, Type::Bytes | Type::Struct),
    }
}

/// The value that a document has as `written`.
fn carried(schema: &SchemaRef, written: &Value) -> Option<Value> {
    Some(match (schema.kind, written) {
        (Type::Int32, _) => Value::Int32(written.as_i64()?.try_into().ok()?),
        (Type::Int64, Value::Int64(_)) | (Type::String, _) => written.clone(),
        (Type::Bytes, Value::String(text)) => {
            Value::Bytes(BASE64_STANDARD.decode(text).ok()?.into())
        }
        (Type::Struct, Value::Map(map)) => {
            let fields = schema.fields.iter();
            let values = fields.map(|(name, field)| carried(field, map.get(name)?));
            Value::Struct(Struct::of(schema.clone(), values.collect::<Option<_>>()?))
        }
        _ => return None,
    })
}

fn property<'a>(mapping: &'a Json, name: &str) -> &'a Json {
    let names = name.split('.');
    names.fold(mapping, |mapping, name| &mapping["properties"][name])
}

fn rewrite(schema: &SchemaRef, mapping: &Json, value: &mut Value) {
    if schema.semantic() != Semantic::Plain {
        if is_rewritten(schema)
            && takes_text(schema, mapping)
            && let Some(carried) = carried(schema, value)
        {
            // Debezium's IsoDate ends with a Z.
            let date = || Some(carried.as_str()?.trim_end_matches('Z').into());
            if let Some(text) = Notation::Text.convert(Some(schema), &carried).or_else(date) {
                *value = text;
            }
        }
        return;
    }
    let field = |name: &str, schema: &SchemaRef, parent: &mut Value| {
        if let Value::Map(map) = parent
            && let Some(value) = map.get_mut(name)
        {
            rewrite(schema, property(mapping, name), value);
        }
    };
    match (&schema.key, &schema.value, value) {
        (Some(key), Some(element), Value::Array(entries)) => {
            for entry in entries {
                field("key", key, entry);
                field("value", element, entry);
            }
        }
        (_, Some(element), Value::Array(items)) => {
            for item in items {
                rewrite(element, mapping, item);
            }
        }
        (_, Some(element), Value::Map(map)) => {
            for (name, value) in map {
                rewrite(element, property(mapping, name), value);
            }
        }
        (.., value) => {
            for (name, schema) in &schema.fields {
                field(name, schema, value);
            }
        }
    }
}

impl Bulk {
    /// A copy with the documents of these items rewritten, if any needs it. Their indexes must have been prepared.
    pub(super) async fn follow_mappings(
        &self,
        batch: &Batch,
        items: &[usize],
        pauses: &mut Pauses,
    ) -> Result<Option<Batch>, ConnectError> {
        let mut found = HashMap::new();
        for target in items.iter().map(|i| batch.items[*i].target) {
            if let Entry::Vacant(entry) = found.entry(target) {
                entry.insert(self.mapping(&batch.targets[target], pauses).await?);
            }
        }
        if found.values().all(Option::is_none) {
            return Ok(None);
        }
        let mut copy = Batch {
            lines: Vec::with_capacity(batch.lines.len()),
            items: batch.items.clone(),
            targets: batch.targets.clone(),
        };
        let (old, lines) = (&batch.lines, &mut copy.lines);
        for i in items {
            let (item, start) = (&mut copy.items[*i], lines.len());
            lines.extend_from_slice(&old[item.lines.start..item.document_at]);
            let (document_at, written) = (lines.len(), &old[item.document_at..item.lines.end]);
            let mapping = found.get(&item.target).and_then(Option::as_ref);
            // A delete has no document.
            match mapping.and_then(|mapping| Some((mapping, read_json(written).ok()?))) {
                Some(((schema, mapping), mut line)) => {
                    let document = match &mut line {
                        Value::Map(update) if self.upsert => update.get_mut("doc"),
                        document => Some(document),
                    };
                    if let Some(document) = document {
                        rewrite(schema, mapping, document);
                    }
                    write_plain_json(None, &line, Notation::Carried, lines)?;
                    lines.push(b'\n');
                }
                None => lines.extend_from_slice(written),
            }
            (item.lines, item.document_at) = (start..lines.len(), document_at);
        }
        Ok(Some(copy))
    }

    /// `None` if the target's documents do not depend on it.
    async fn mapping(
        &self,
        target: &Target,
        pauses: &mut Pauses,
    ) -> Result<Option<(SchemaRef, Arc<Json>)>, ConnectError> {
        let Some(schema) = target.schema.as_ref().filter(|schema| is_rewritten(schema)) else {
            return Ok(None);
        };
        let key = (target.index.clone(), Arc::as_ptr(schema) as usize);
        if let Some(known) = self.mappings.with(|known| known.get(&key).cloned()) {
            return Ok(Some(known));
        }
        let path = format!("/{}/_mapping", path_part(&target.index));
        let answer = loop {
            let sent =
                self.cluster
                    .send(Method::GET, &path, typed("application/json"), Bytes::new());
            let (why, is_permanent) = match self.retries.requests.attempt(0, sent).await {
                Ok(answer) if answer.is_success() => break answer,
                Ok(answer) if answer.status == 404 => return Ok(None),
                Ok(answer) => {
                    let passes =
                        matches!(answer.status, 408 | 429 | 500..) || is_throttled(&answer);
                    (RequestError::of(&answer), !passes)
                }
                Err(unanswered) => {
                    let is_permanent = unanswered.permanent;
                    (unanswered.into(), is_permanent)
                }
            };
            let why = why.at(format!("mapping of {}", target.index));
            if is_permanent {
                return Err(why.into_failure());
            }
            self.pause(pauses, why).await?;
        };
        let indexes: HashMap<String, Json> = serde_json::from_slice(&answer.body)
            .map_err(|error| fatal(format!("mapping of {}: {error}", target.index)))?;
        let mapping = if indexes.len() == 1 {
            let only = indexes.into_values().next();
            only.and_then(|mut index| index.get_mut("mappings").map(Json::take))
        } else {
            loop {
                match write_mapping(&self.cluster, &target.index).await {
                    Ok(mapping) => break mapping,
                    Err(Failed::Later(why)) => self.pause(pauses, why).await?,
                    Err(Failed::Refused(why) | Failed::Never(why)) => {
                        return Err(why.into_failure());
                    }
                }
            }
        };
        let found = (schema.clone(), Arc::new(mapping.unwrap_or_default()));
        self.mappings.with(|known| {
            if known.len() >= REMEMBERED {
                known.clear();
            }
            known.insert(key, found.clone());
        });
        Ok(Some(found))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_mapping_decides_the_notation() {
        let named = |kind, name: &str| Schema::new(kind).named(format!("io.debezium.{name}"));
        let micros = || named(Type::Int64, "time.MicroTimestamp");
        let amount = named(Type::Struct, "data.VariableScaleDecimal")
            .field("scale", Schema::new(Type::Int32))
            .field("value", Schema::new(Type::Bytes));
        let schema = Schema::new(Type::Struct)
            .field("at", Schema::array(micros()))
            .field("own", micros())
            .field("amount", amount);
        let schema = SchemaRef::from(schema);
        let carried = r#"{"at":[1,null],"own":2,"amount":{"scale":2,"value":"AJw="}}"#;
        let rewritten = |document: &str, mapping: Json| {
            let (mut value, mut out) = (read_json(document.as_bytes()).unwrap(), Vec::new());
            rewrite(&schema, &json!({"properties": mapping}), &mut value);
            write_plain_json(None, &value, Notation::Carried, &mut out).unwrap();
            String::from_utf8(out).unwrap()
        };
        let numbers = json!({"at": {"type": "long"}, "amount": {"properties": {}}});
        assert_eq!(rewritten(carried, numbers), carried);
        let own = json!({"type": "date", "format": "epoch_micros"});
        let dates = json!({"at": {"type": "date"}, "own": own, "amount": {"type": "double"}});
        let text = r#"{"at":["1970-01-01T00:00:00.000001",null],"own":2,"amount":1.56}"#;
        assert_eq!(rewritten(carried, dates), text);
    }
}
