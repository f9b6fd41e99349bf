//! Debezium's outbox `EventRouter`: turns each row that is inserted into an outbox table into the event that it holds.

use super::Transform;
use super::extract_new_record_state::is_event;
use super::occurrences::Occurrences;
use super::operand::{rebuilt, require_struct};
use super::outbox_payload::{Expansion, typed};
use super::regex_router::Substitution;
use super::reshape::{Field, Reshaper, schema_of};
use crate::config::tables::{NULL, low, medium, text};
use crate::config::{Check, Definition, Kind, Settings};
use crate::data::{
    Header, Schema, SchemaAndValue, SchemaRef, SinkRecord, Struct, Type, Typed, Value,
};
use crate::error::ConnectError;

const PLACEMENT: &str = "table.fields.additional.placement";
const NO_TRACING: &str = "the worker does not trace records";

pub(super) const TABLE: &[Definition] = &[
    low(
        "table.field.event.id",
        Kind::String,
        text("id"),
        "The column for the header id.",
    ),
    low(
        "table.field.event.key",
        Kind::String,
        text("aggregateid"),
        "The column for the key.",
    ),
    low(
        "table.field.event.payload",
        Kind::String,
        text("payload"),
        "The column for the value.",
    ),
    low(
        "table.field.event.timestamp",
        Kind::String,
        NULL,
        "The column for the timestamp. If not set, the event's ts_ms.",
    ),
    low(
        "table.field.event.schema.version",
        Kind::String,
        NULL,
        "The column for the version of the envelope's schema.",
    ),
    low(
        "table.field.event.type",
        Kind::String,
        text("type"),
        "The column with the event's type.",
    )
    .without_effect("as in Debezium, only table.fields.additional.placement adds columns"),
    medium(
        PLACEMENT,
        Kind::List,
        text(""),
        "Further columns, each as COLUMN:header or COLUMN:envelope, optionally followed by :NAME.",
    ),
    low(
        "table.field.additional.missing",
        Kind::String,
        text("error"),
        "What happens if the table lacks one of these columns.",
    )
    .one_of(&["error", "ignore"]),
    low(
        "table.fields.additional.error.on.missing",
        Kind::Boolean,
        text("true"),
        "Debezium 2: whether that is an error.",
    ),
    medium(
        "table.op.invalid.behavior",
        Kind::String,
        text("warn"),
        "warn, error: an update is logged and dropped. fatal: it is a bad record.",
    )
    .one_of(&["warn", "error", "fatal"]),
    medium(
        "table.expand.json.payload",
        Kind::Boolean,
        text("false"),
        "Whether a payload that is a JSON object becomes a struct.",
    ),
    low(
        "table.json.payload.null.behavior",
        Kind::String,
        text("ignore"),
        "Whether its nulls are left out or kept.",
    )
    .one_of(&["ignore", "optional_bytes"]),
    low(
        "table.json.payload.empty.array.behavior",
        Kind::String,
        text("ignore"),
        "Whether its empty arrays are left out or kept.",
    )
    .one_of(&["ignore", "optional_string"]),
    low(
        "field.name.adjustment.mode",
        Kind::String,
        text("none"),
        "How the names of its fields are adjusted.",
    )
    .only(&["none"], "each sink applies its own rules for names"),
    medium(
        "route.by.field",
        Kind::String,
        text("aggregatetype"),
        "The column that selects the topic.",
    ),
    medium(
        "route.topic.regex",
        Kind::String,
        text("(?<routedByValue>.*)"),
        "Pattern that must match the whole value of that column.",
    )
    .check(Check::Regex),
    medium(
        "route.topic.replacement",
        Kind::String,
        text("outbox.event.${routedByValue}"),
        "The topic; $1 or ${name} stand for groups of the pattern.",
    ),
    low(
        "route.tombstone.on.empty.payload",
        Kind::Boolean,
        text("false"),
        "Whether an empty payload becomes a tombstone.",
    ),
    low(
        "tracing.span.context.field",
        Kind::String,
        NULL,
        "The column with a span context.",
    )
    .without_effect(NO_TRACING),
    low(
        "tracing.operation.name",
        Kind::String,
        NULL,
        "The name of spans.",
    )
    .without_effect(NO_TRACING),
    low(
        "tracing.with.context.field.only",
        Kind::Boolean,
        NULL,
        "Whether only events with a context are traced.",
    )
    .without_effect(NO_TRACING),
];

/// An entry of `table.fields.additional.placement`.
struct Additional {
    column: String,
    name: String,
    in_envelope: bool,
}

impl Additional {
    fn parse(entry: &str) -> Result<Additional, ConnectError> {
        let invalid = |why: &str| Err(ConnectError::config(format!("{PLACEMENT}: {entry} {why}")));
        let (column, place, name) = match Vec::from_iter(entry.split(':').map(str::trim))[..] {
            [column, place] => (column, place, column),
            [column, place, name] => (column, place, name),
            _ => ("", "", ""),
        };
        let in_envelope = match place.to_ascii_lowercase().as_str() {
            "partition" => {
                return invalid("is not supported: a consumed record keeps its partition");
            }
            place @ ("header" | "envelope") if !column.is_empty() && !name.is_empty() => {
                place == "envelope"
            }
            _ => return invalid("is not COLUMN:header or COLUMN:envelope, with an optional :NAME"),
        };
        Ok(Additional {
            column: column.to_owned(),
            name: name.to_owned(),
            in_envelope,
        })
    }
}

pub(super) struct EventRouter {
    id: String,
    key: String,
    payload: String,
    timestamp: Option<String>,
    version: Option<String>,
    additional: Vec<Additional>,
    requires_additional: bool,
    on_update: String,
    expansion: Option<Expansion>,
    route_by: String,
    topic: Substitution,
    empty_is_tombstone: bool,
    payloads: Reshaper,
    envelopes: Reshaper,
    updates: Occurrences,
    unexpanded: Occurrences,
}

pub(super) fn build(settings: &Settings) -> Result<EventRouter, ConnectError> {
    let owned = |key| settings.required_text(key).to_owned();
    let optional = |key| {
        settings
            .text(key)
            .filter(|name| !name.is_empty())
            .map(str::to_owned)
    };
    let is_ignored = |key| settings.required_text(key) == "ignore";
    let additional = settings
        .list(PLACEMENT)
        .iter()
        .map(|entry| Additional::parse(entry));
    Ok(EventRouter {
        id: owned("table.field.event.id"),
        key: owned("table.field.event.key"),
        payload: owned("table.field.event.payload"),
        timestamp: optional("table.field.event.timestamp"),
        version: optional("table.field.event.schema.version"),
        additional: additional.collect::<Result<_, _>>()?,
        requires_additional: !is_ignored("table.field.additional.missing")
            && settings.boolean("table.fields.additional.error.on.missing"),
        on_update: owned("table.op.invalid.behavior"),
        expansion: settings
            .boolean("table.expand.json.payload")
            .then(|| Expansion {
                keeps_nulls: !is_ignored("table.json.payload.null.behavior"),
                keeps_empty_arrays: !is_ignored("table.json.payload.empty.array.behavior"),
            }),
        route_by: owned("route.by.field"),
        topic: Substitution::of(settings, "route.topic.regex", "route.topic.replacement")?,
        empty_is_tombstone: settings.boolean("route.tombstone.on.empty.payload"),
        payloads: Reshaper::default(),
        envelopes: Reshaper::default(),
        updates: Occurrences::default(),
        unexpanded: Occurrences::default(),
    })
}

fn column(row: &Struct, name: &str) -> Result<(SchemaRef, Value), ConnectError> {
    let found = row.schema().field_schema(name).zip(row.get(name));
    let found = found.map(|(schema, value)| (schema.clone(), value.clone()));
    found.ok_or_else(|| ConnectError::data(format!("The outbox table has no column {name}")))
}

fn with_schema((schema, value): (SchemaRef, Value)) -> SchemaAndValue {
    SchemaAndValue::new(schema, value)
}

impl EventRouter {
    fn drop_update(&mut self, record: &SinkRecord) -> Result<(), ConnectError> {
        let what = "EventRouter dropped an update of the outbox table";
        match self.on_update.as_str() {
            "warn" => self.updates.warn(record, what),
            "error" => self.updates.error(record, what),
            _ => return Err(ConnectError::data("A row of the outbox table was updated")),
        }
        Ok(())
    }

    fn time_ms(&self, event: &Struct, row: &Struct) -> Result<Option<i64>, ConnectError> {
        let processed = event.get("ts_ms").and_then(Value::as_i64);
        let Some(name) = &self.timestamp else {
            return Ok(processed);
        };
        let (schema, value) = column(row, name)?;
        if value.is_null() {
            return Ok(processed);
        }
        let not_a_time = || ConnectError::data(format!("The column {name} is not a timestamp"));
        let time_ms = Typed::of(Some(&*schema), &value)?.epoch_millis();
        time_ms.map(Some).ok_or_else(not_a_time)
    }

    fn payload(
        &mut self,
        record: &SinkRecord,
        row: &Struct,
    ) -> Result<(SchemaRef, Value), ConnectError> {
        let (schema, value) = column(row, &self.payload)?;
        let Some(expansion) = self.expansion.filter(|_| !is_empty(&value)) else {
            return Ok((schema, value));
        };
        let inferred = value
            .as_str()
            .and_then(|text| expansion.infer(&self.payload, text));
        let Some((schema, json)) = inferred else {
            let what = "EventRouter did not expand a payload, because it is no JSON object or has an array of mixed types";
            self.unexpanded.warn(record, what);
            return Ok((schema, value));
        };
        let schema = self.payloads.intern(schema)?;
        let value = typed(json, &schema);
        Ok((schema, value))
    }

    /// For the table's schema `shop.outbox.Value` and the route `order`, the envelope's is `shop.outbox.order.Value`.
    fn envelope_basics(&self, row: &Struct, route: &str) -> Result<Schema, ConnectError> {
        let name = match row
            .schema()
            .name
            .as_deref()
            .map(|name| (name, name.rsplit_once('.')))
        {
            Some((_, Some((namespace, last)))) => format!("{namespace}.{route}.{last}"),
            Some((name, None)) => format!("{route}.{name}"),
            None => route.to_owned(),
        };
        let mut schema = Schema::new(Type::Struct).named(name);
        if let Some(name) = &self.version {
            schema.version = match column(row, name)?.1 {
                Value::Null => None,
                Value::Int32(version) => Some(version),
                _ => {
                    return Err(ConnectError::data(format!(
                        "The column {name} is not an int32"
                    )));
                }
            };
        }
        Ok(schema)
    }

    fn route(
        &mut self,
        record: &mut SinkRecord,
        event: &Struct,
        row: &Struct,
    ) -> Result<(), ConnectError> {
        let route = column(row, &self.route_by)?.1.to_text().ok_or_else(|| {
            ConnectError::data(format!("The column {} names no topic", self.route_by))
        })?;
        record.topic = self.topic.apply(&route).as_deref().unwrap_or(&route).into();
        record.timestamp = self.time_ms(event, row)?.or(record.timestamp);
        record.key = with_schema(column(row, &self.key)?);
        record.headers.push(Header {
            key: "id".to_owned(),
            value: with_schema(column(row, &self.id)?),
        });
        let (schema, payload) = self.payload(record, row)?;
        let is_tombstone = self.empty_is_tombstone && is_empty(&payload);
        let mut fields: Vec<Field<'_>> = vec![("payload", schema, payload)];
        for additional in &self.additional {
            let (schema, value) = match column(row, &additional.column) {
                Err(_) if !self.requires_additional => continue,
                found => found?,
            };
            if additional.in_envelope {
                fields.push((additional.name.as_str(), schema, value));
            } else {
                let (key, value) = (additional.name.clone(), with_schema((schema, value)));
                record.headers.push(Header { key, value });
            }
        }
        record.value = if is_tombstone {
            SchemaAndValue::NULL
        } else if self
            .additional
            .iter()
            .any(|additional| additional.in_envelope)
        {
            let schema = schema_of(&self.envelope_basics(row, &route)?, &fields)?;
            let values = fields.into_iter().map(|(_, _, value)| value);
            rebuilt(self.envelopes.intern(schema)?, values.collect())
        } else {
            let (_, schema, payload) = fields.swap_remove(0);
            with_schema((schema, payload))
        };
        Ok(())
    }
}

fn is_empty(payload: &Value) -> bool {
    payload.is_null() || payload.as_str().is_some_and(|text| text.trim().is_empty())
}

impl Transform for EventRouter {
    fn apply(&mut self, mut record: SinkRecord) -> Result<Option<SinkRecord>, ConnectError> {
        if !is_event(&record.value) {
            return Ok((!record.value.value.is_null()).then_some(record));
        }
        let event = std::mem::replace(&mut record.value.value, Value::Null);
        let event = require_struct(event, "outbox routing")?;
        match (event.get("op").and_then(Value::as_str), event.get("after")) {
            (Some("d" | "t"), _) => Ok(None),
            (Some("u"), _) => self.drop_update(&record).map(|()| None),
            (_, Some(Value::Struct(row))) => {
                self.route(&mut record, &event, row).map(|()| Some(record))
            }
            _ => Err(ConnectError::data("The event has no row in after")),
        }
    }

    fn routes_by_content(&self) -> bool {
        true
    }
}
