//! Debezium's `ExtractNewRecordState`: takes the row after the change out of a change event.
//!
//! Keys of Debezium 2 (`delete.handling.mode`, `drop.tombstones`) and 3
//! (`delete.tombstone.handling.mode`); where none is given, Debezium 3's default `tombstone`.

use super::Transform;
use super::reshape::{Field, Reshaper};
use crate::config::tables::{NULL, low, medium, text};
use crate::config::{Check, ConfigValue, Definition, Kind, Settings, settings_list};
use crate::data::{Header, Schema, SchemaAndValue, SchemaRef, SinkRecord, Struct, Type, Value};
use crate::error::ConnectError;

pub(super) const TABLE: &[Definition] = &[
    medium("delete.tombstone.handling.mode", Kind::String, NULL, "What becomes of deletions and of the tombstones after them.")
        .one_of(&["drop", "tombstone", "rewrite", "rewrite-with-tombstone", "delete-to-tombstone"]),
    medium("delete.handling.mode", Kind::String, NULL, "Debezium 2: drop deletions, rewrite them with __deleted, or (none) make them tombstones.")
        .one_of(&["drop", "rewrite", "none"]),
    low("drop.tombstones", Kind::Boolean, NULL, "Debezium 2: whether tombstones are dropped."),
    low("add.fields", Kind::List, text(""), "What of the event goes into fields: op, ts_ms, source.lsn, table:name. Without a struct before the dot, from source.")
        .check(Check::By(references)),
    low("add.fields.prefix", Kind::String, text("__"), "Prefix for the names of added fields."),
    low("add.headers", Kind::List, text(""), "What of the event goes into headers.").check(Check::By(references)),
    low("add.headers.prefix", Kind::String, text("__"), "Prefix for the names of added headers."),
    low("replace.null.with.default", Kind::Boolean, NULL, "Whether a null becomes the default of its field.")
        .without_effect("the converter's key of the same name decides"),
    low("route.by.field", Kind::String, text(""), "Field of the row whose value becomes the topic."),
    low("drop.fields.header.name", Kind::String, NULL, "Header with names of fields to drop."),
    low("drop.fields.from.key", Kind::Boolean, text("false"), "Whether they are dropped from the key too."),
    low("drop.fields.keep.schema.compatible", Kind::Boolean, text("true"), "Whether only optional fields are dropped."),
];

/// Which field of the event, and what it is called in the record.
struct Reference {
    /// `None` is the event itself.
    structure: Option<&'static str>,
    field: String,
    name: String,
}

const STRUCTURES: [&str; 4] = ["source", "transaction", "before", "after"];

impl Reference {
    fn parse(text: &str, prefix: &str) -> Result<Reference, String> {
        let (path, alias) = match text.split_once(':') {
            Some((path, alias)) => (path, Some(alias)),
            None => (text, None),
        };
        let invalid = || format!("{text} is no field such as op, source.lsn or table:name");
        let (structure, field) = match path.split_once('.') {
            Some((structure, field)) => {
                let known = STRUCTURES.into_iter().find(|s| *s == structure);
                (Some(known.ok_or_else(invalid)?), field)
            }
            None => (None, path),
        };
        if field.is_empty() || field.contains('.') || alias == Some("") {
            return Err(invalid());
        }
        let name = match (alias, structure) {
            (Some(alias), _) => alias.to_owned(),
            (None, Some(structure)) => format!("{structure}_{field}"),
            (None, None) => field.to_owned(),
        };
        let structure = structure.or(match field {
            "op" | "ts_ms" | "ts_us" | "ts_ns" => None,
            "id" | "total_order" | "data_collection_order" => Some("transaction"),
            _ => Some("source"),
        });
        Ok(Reference {
            structure,
            field: field.to_owned(),
            name: format!("{prefix}{name}"),
        })
    }

    /// The field with an optional schema, if its part of the event or the event itself has it.
    fn get<'a>(&'a self, event: &Struct) -> Option<Field<'a>> {
        let in_part = self.structure.and_then(|part| {
            let schema = event
                .schema()
                .field_schema(part)?
                .field_schema(&self.field)?;
            match event.get(part)? {
                Value::Struct(part) => Some((schema, part.get(&self.field)?)),
                _ => Some((schema, &Value::Null)),
            }
        });
        let in_event = || {
            event
                .schema()
                .field_schema(&self.field)
                .zip(event.get(&self.field))
        };
        let (schema, value) = in_part.or_else(in_event)?;
        let optional = Schema {
            default: None,
            ..Schema::clone(schema).optional()
        };
        Some((self.name.as_str(), optional.into(), value.clone()))
    }
}

fn references(text: &str) -> Result<(), String> {
    settings_list(text)
        .iter()
        .try_for_each(|r| Reference::parse(r, "").map(|_| ()))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Deletions {
    Drop,
    Rewrite,
    ToTombstone,
}

pub(super) struct ExtractNewRecordState {
    deletions: Deletions,
    drop_tombstones: bool,
    fields: Vec<Reference>,
    headers: Vec<Reference>,
    route_by: String,
    drop_header: String,
    drops_from_key: bool,
    drops_required: bool,
    deleted_schema: SchemaRef,
    rows: Reshaper,
    reduced: Reshaper,
}

pub(super) fn build(settings: &Settings) -> Result<ExtractNewRecordState, ConnectError> {
    let given = |key: &str| *settings.get(key) != ConfigValue::Null;
    // As in Debezium, the newer key wins.
    let old = (given("delete.handling.mode") || given("drop.tombstones"))
        && !given("delete.tombstone.handling.mode");
    let (deletions, drop_tombstones) = if old {
        let deletions = match settings.text("delete.handling.mode") {
            Some("rewrite") => Deletions::Rewrite,
            Some("none") => Deletions::ToTombstone,
            _ => Deletions::Drop,
        };
        (
            deletions,
            !given("drop.tombstones") || settings.boolean("drop.tombstones"),
        )
    } else {
        match settings.text("delete.tombstone.handling.mode") {
            Some("drop") => (Deletions::Drop, true),
            Some("rewrite") => (Deletions::Rewrite, true),
            Some("rewrite-with-tombstone") => (Deletions::Rewrite, false),
            // Debezium's `tombstone` keeps a schema on the null, which would start a new file in the S3 sink.
            _ => (Deletions::ToTombstone, true),
        }
    };
    let references = |key: &str, prefix: &str| {
        let prefix = settings.required_text(prefix);
        let parsed = settings
            .list(key)
            .iter()
            .map(|r| Reference::parse(r, prefix));
        parsed
            .collect::<Result<Vec<_>, _>>()
            .map_err(ConnectError::config)
    };
    Ok(ExtractNewRecordState {
        deletions,
        drop_tombstones,
        fields: references("add.fields", "add.fields.prefix")?,
        headers: references("add.headers", "add.headers.prefix")?,
        route_by: settings.required_text("route.by.field").to_owned(),
        drop_header: settings
            .text("drop.fields.header.name")
            .unwrap_or_default()
            .to_owned(),
        drops_from_key: settings.boolean("drop.fields.from.key"),
        drops_required: !settings.boolean("drop.fields.keep.schema.compatible"),
        deleted_schema: Schema::new(Type::String).optional().into(),
        rows: Reshaper::default(),
        reduced: Reshaper::default(),
    })
}

/// A schema such as `server.table.Envelope`.
pub(super) fn is_event(value: &SchemaAndValue) -> bool {
    let name = value.schema.as_ref().and_then(|s| s.name.as_deref());
    name.is_some_and(|n| n.ends_with("Envelope")) && matches!(value.value, Value::Struct(_))
}

impl ExtractNewRecordState {
    /// The row, with `__deleted` where deletions are rewritten and with the fields that are added.
    fn row(
        &mut self,
        row: Struct,
        event: &Struct,
        deleted: bool,
    ) -> Result<SchemaAndValue, ConnectError> {
        let mut added: Vec<Field<'_>> = Vec::new();
        if self.deletions == Deletions::Rewrite {
            let text = Value::String(deleted.to_string());
            added.push(("__deleted", self.deleted_schema.clone(), text));
        }
        added.extend(self.fields.iter().filter_map(|field| field.get(event)));
        self.rows.change(row, added, |_, _| true)
    }

    fn route(&self, record: &mut SinkRecord, row: &Struct) -> Result<(), ConnectError> {
        let topic = match row.get(&self.route_by) {
            Some(Value::Null) => Some(String::new()),
            value => value.and_then(Value::to_text),
        };
        let missing = || ConnectError::data(format!("The row has no field {}", self.route_by));
        let topic = topic.ok_or_else(missing)?;
        if !topic.trim().is_empty() {
            record.topic = topic.into();
        }
        Ok(())
    }

    fn drop_fields(&mut self, record: &mut SinkRecord) -> Result<(), ConnectError> {
        let names = match record.header(&self.drop_header).map(|h| &h.value.value) {
            None | Some(Value::Null) => return Ok(()),
            Some(Value::Array(names)) => names.clone(),
            Some(_) => {
                let message = format!("The header {} is no list of fields", self.drop_header);
                return Err(ConnectError::data(message));
            }
        };
        let drops_required = self.drops_required;
        let keep = |name: &str, schema: &Schema| {
            !(schema.optional || drops_required) || names.iter().all(|n| n.as_str() != Some(name))
        };
        let key = self.drops_from_key.then_some(&mut record.key);
        for part in key.into_iter().chain([&mut record.value]) {
            if let Value::Struct(fields) = &part.value {
                *part = self.reduced.change(fields.clone(), Vec::new(), keep)?;
            }
        }
        Ok(())
    }
}

impl Transform for ExtractNewRecordState {
    fn apply(&mut self, mut record: SinkRecord) -> Result<Option<SinkRecord>, ConnectError> {
        if record.value.value.is_null() {
            if self.drop_tombstones {
                return Ok(None);
            }
            if let Some(op) = self
                .headers
                .iter()
                .find(|r| r.structure.is_none() && r.field == "op")
            {
                record.headers.push(Header {
                    key: op.name.clone(),
                    value: SchemaAndValue::new(Schema::new(Type::String), "d".into()),
                });
            }
            return Ok(Some(record));
        }
        // What is no change event, such as a heartbeat, passes.
        if !is_event(&record.value) {
            return Ok(Some(record));
        }
        let value = std::mem::replace(&mut record.value, SchemaAndValue::NULL);
        let Value::Struct(event) = value.value else {
            unreachable!("an event is a struct");
        };
        let headers = self.headers.iter().filter_map(|r| r.get(&event));
        record
            .headers
            .extend(headers.map(|(key, schema, value)| Header {
                key: key.to_owned(),
                value: SchemaAndValue::new(schema, value),
            }));
        let of = |name: &str| match event.get(name) {
            Some(Value::Struct(row)) => Some(row.clone()),
            _ => None,
        };
        let after = of("after");
        let deleted = after.is_none();
        let row = after.or_else(|| of("before"));
        let is_truncation = row.is_none() && event.get("op").and_then(Value::as_str) != Some("d");
        if is_truncation || deleted && self.deletions == Deletions::Drop {
            return Ok(None);
        }
        if let Some(row) = row.as_ref().filter(|_| self.routes_by_content()) {
            self.route(&mut record, row)?;
        }
        if !deleted || self.deletions == Deletions::Rewrite {
            let missing = || ConnectError::data("The event has neither before nor after");
            record.value = self.row(row.ok_or_else(missing)?, &event, deleted)?;
        }
        if !self.drop_header.is_empty() {
            self.drop_fields(&mut record)?;
        }
        Ok(Some(record))
    }

    fn routes_by_content(&self) -> bool {
        !self.route_by.is_empty()
    }
}
