//! Debezium's `ToLogicalTopicRouter` and `ByLogicalTableRouter`: merge the topics of several tables into one, and
//! keep their keys distinct.

use std::collections::HashMap;
use std::sync::Arc;

use super::Transform;
use super::extract_new_record_state::is_event;
use super::operand::{SchemaCache, rebuilt, require_struct};
use super::regex_router::Substitution;
use super::reshape::{fields_of, schema_of};
use crate::config::tables::{NULL, REQUIRED, high, low, text};
use crate::config::{Check, Definition, Kind, Settings};
use crate::data::{Schema, SchemaAndValue, SinkRecord, Struct, Type, Value};
use crate::error::ConnectError;

const CACHED_ROUTES: usize = 10_000;
const FIXED_CACHE: &str = "the cache has a fixed size";

const fn table(key_field: &'static str) -> [Definition; 9] {
    [
        high("topic.regex", Kind::String, REQUIRED, "Pattern that must match the whole topic.").check(Check::Regex),
        high("topic.replacement", Kind::String, REQUIRED, "The new topic; $1 or ${name} stand for groups of the pattern."),
        low("key.enforce.uniqueness", Kind::Boolean, text("true"), "Whether the key gets a field that identifies the original topic."),
        low("key.field.name", Kind::String, text(key_field), "Name of that field.").check(Check::NonEmpty),
        low("key.field.regex", Kind::String, NULL, "Pattern for the original topic. If it matches, the field's value is key.field.replacement.")
            .check(Check::Regex),
        low("key.field.replacement", Kind::String, NULL, "The field's value; $1 or ${name} stand for groups of key.field.regex."),
        low("schema.name.adjustment.mode", Kind::String, text("none"), "How characters that Avro forbids are written in schema names.")
            .one_of(&["none", "avro", "avro_unicode"]),
        low("logical.destination.cache.size", Kind::Int, NULL, "Size of the schema cache.").without_effect(FIXED_CACHE),
        low("logical.table.cache.size", Kind::Int, NULL, "Size of the schema cache.").without_effect(FIXED_CACHE),
    ]
}

pub(super) const TO_TOPIC: &[Definition] = &table("__dbz__sourceIdentifier");
pub(super) const BY_TABLE: &[Definition] = &table("__dbz__physicalTableIdentifier");

pub(super) struct LogicalRouter {
    topic: Substitution,
    /// `None` if keys are unique already.
    key_field: Option<String>,
    key_value: Option<Substitution>,
    adjustment: String,
    /// By original topic. `None` if the pattern does not match.
    routes: HashMap<Arc<str>, Option<Route>>,
}

struct Route {
    topic: Arc<str>,
    /// The topic as a prefix of schema names.
    namespace: String,
    identifier: String,
    keys: SchemaCache,
    events: SchemaCache,
    rows: SchemaCache,
}

pub(super) fn build(settings: &Settings) -> Result<LogicalRouter, ConnectError> {
    let is_set = |key| settings.text(key).is_some_and(|text| !text.is_empty());
    let (regex, replacement) = ("key.field.regex", "key.field.replacement");
    let key_value = match (is_set(regex), is_set(replacement)) {
        (false, _) => None,
        (true, true) => Some(Substitution::of(settings, regex, replacement)?),
        (true, false) => return Err(ConnectError::config(format!("{regex} needs {replacement}"))),
    };
    let key_field = settings.required_text("key.field.name").to_owned();
    Ok(LogicalRouter {
        topic: Substitution::of(settings, "topic.regex", "topic.replacement")?,
        key_field: settings
            .boolean("key.enforce.uniqueness")
            .then_some(key_field),
        key_value,
        adjustment: settings.required_text("schema.name.adjustment.mode").into(),
        routes: HashMap::new(),
    })
}

fn adjusted(name: &str, mode: &str) -> String {
    let mut adjusted = String::new();
    for (at, c) in name.char_indices() {
        let is_valid = c.is_ascii_alphabetic() || at > 0 && (c.is_ascii_digit() || c == '.');
        match mode {
            "avro" if c.is_ascii_digit() && at == 0 => adjusted.extend(['_', c]),
            "avro" if !is_valid => adjusted.push('_'),
            "avro_unicode" if !is_valid => adjusted += &format!("_u{:04x}", u32::from(c)),
            _ => adjusted.push(c),
        }
    }
    adjusted
}

fn renamed(schema: &Schema, namespace: &str, name: &str) -> Schema {
    schema.clone().named(format!("{namespace}.{name}"))
}

impl LogicalRouter {
    fn route(&self, original: &str) -> Option<Route> {
        let topic = self.topic.apply(original).filter(|t| !t.is_empty())?;
        let identifier = self.key_value.as_ref().and_then(|s| s.apply(original));
        Some(Route {
            namespace: adjusted(&topic, &self.adjustment),
            topic: topic.into(),
            identifier: identifier.unwrap_or_else(|| original.to_owned()),
            keys: SchemaCache::default(),
            events: SchemaCache::default(),
            rows: SchemaCache::default(),
        })
    }
}

impl Route {
    fn key(&mut self, key: Struct, field: Option<&str>) -> Result<SchemaAndValue, ConnectError> {
        let schema = self.keys.get(key.schema(), |schema| {
            let mut fields = fields_of(schema, key.clone());
            fields.extend(field.map(|name| (name, Schema::new(Type::String).into(), Value::Null)));
            let extended = schema_of(schema, &fields)?.with_optional(schema.optional);
            Ok(renamed(&extended, &self.namespace, "Key"))
        })?;
        let mut values = key.into_values();
        values.extend(field.map(|_| Value::from(self.identifier.as_str())));
        Ok(rebuilt(schema, values))
    }

    fn event(&mut self, event: Struct) -> Result<SchemaAndValue, ConnectError> {
        let is_row = |name: &str| name == "before" || name == "after";
        let row_schema = |schema: &Schema| Ok(renamed(schema, &self.namespace, "Value"));
        let schema = self.events.get(event.schema(), |schema| {
            let mut schema = renamed(schema, &self.namespace, "Envelope");
            for (name, field) in &mut schema.fields {
                if is_row(name) && field.kind == Type::Struct {
                    *field = self.rows.get(field, row_schema)?;
                }
            }
            Ok(schema)
        })?;
        let mut values = Vec::with_capacity(schema.fields.len());
        for (name, value) in schema.fields.keys().zip(event.into_values()) {
            values.push(match value {
                Value::Struct(row) if is_row(name) => {
                    let schema = self.rows.get(row.schema(), row_schema)?;
                    Value::Struct(Struct::of(schema, row.into_values()))
                }
                other => other,
            });
        }
        Ok(rebuilt(schema, values))
    }
}

impl Transform for LogicalRouter {
    fn apply(&mut self, mut record: SinkRecord) -> Result<Option<SinkRecord>, ConnectError> {
        if !self.routes.contains_key(&record.topic) {
            if self.routes.len() == CACHED_ROUTES {
                self.routes.clear();
            }
            let route = self.route(&record.topic);
            self.routes.insert(record.topic.clone(), route);
        }
        let Some(Some(route)) = self.routes.get_mut(&record.topic) else {
            return Ok(Some(record));
        };
        let (field, key) = (self.key_field.as_deref(), &mut record.key.value);
        if matches!(key, Value::Struct(_)) || field.is_some() && !key.is_null() {
            let key = std::mem::replace(key, Value::Null);
            record.key = route.key(require_struct(key, "key.enforce.uniqueness")?, field)?;
        }
        if is_event(&record.value) {
            let event = std::mem::replace(&mut record.value.value, Value::Null);
            record.value = route.event(require_struct(event, "routing")?)?;
        }
        record.topic = route.topic.clone();
        Ok(Some(record))
    }
}
