//! Debezium's `HeaderToValue`: moves or copies headers into fields of the value.

use super::Transform;
use super::operand::require_struct;
use super::reshape::{Reshaper, fields_of};
use crate::config::tables::{REQUIRED, high};
use crate::config::{Check, Definition, Kind, Settings};
use crate::data::{Schema, SchemaAndValue, SchemaRef, SinkRecord, Struct, Type, Value};
use crate::error::ConnectError;

const PURPOSE: &str = "header field insertion";

pub(super) const TABLE: &[Definition] = &[
    high("headers", Kind::List, REQUIRED, "Names of the headers.").check(Check::NonEmptyList),
    high(
        "fields",
        Kind::List,
        REQUIRED,
        "Names of the fields, in the order of the headers. A dot leads into a struct.",
    )
    .check(Check::NonEmptyList),
    high(
        "operation",
        Kind::String,
        REQUIRED,
        "move: the headers are removed. copy: they stay.",
    )
    .one_of(&["move", "copy"]),
];

pub(super) struct HeaderToValue {
    /// Each header with the path of its field.
    targets: Vec<(String, Vec<String>)>,
    moves: bool,
    reshaper: Reshaper,
}

pub(super) fn build(settings: &Settings) -> Result<HeaderToValue, ConnectError> {
    let (headers, fields) = (settings.list("headers"), settings.list("fields"));
    if headers.len() != fields.len() {
        let message = "fields must have as many names as headers";
        return Err(ConnectError::config(message));
    }
    let path = |field: &String| Vec::from_iter(field.split('.').map(str::to_owned));
    if fields.iter().flat_map(path).any(|name| name.is_empty()) {
        return Err(ConnectError::config("fields has an empty name"));
    }
    Ok(HeaderToValue {
        targets: headers
            .iter()
            .cloned()
            .zip(fields.iter().map(path))
            .collect(),
        moves: settings.required_text("operation") == "move",
        reshaper: Reshaper::default(),
    })
}

/// The rest of a path, and the header to put there.
type Insertion<'a> = (&'a [String], &'a SchemaAndValue);

fn insert(
    reshaper: &mut Reshaper,
    value: Value,
    insertions: &[Insertion<'_>],
    optional: bool,
) -> Result<SchemaAndValue, ConnectError> {
    let value = require_struct(value, PURPOSE)?;
    let schema = value.schema().clone();
    let mut fields = fields_of(&schema, value);
    for (path, header) in insertions {
        let name = path[0].as_str();
        match (fields.iter().position(|field| field.0 == name), path.len()) {
            (None, 1) => fields.push((name, header_schema(header), header.value.clone())),
            (Some(at), 1) => {
                header.value.check(&fields[at].1, name)?;
                fields[at].2 = header.value.clone();
            }
            (None, _) => {
                let empty = SchemaRef::new(Schema::new(Type::Struct).optional());
                fields.push((name, empty.clone(), Value::Struct(Struct::new(empty))));
            }
            (Some(_), _) => {}
        }
    }
    for (name, schema, value) in &mut fields {
        let inner = insertions
            .iter()
            .filter(|(path, _)| path.len() > 1 && path[0] == *name);
        let inner = Vec::from_iter(inner.map(|(path, header)| (&path[1..], *header)));
        // A null struct, such as `after` in a deletion, stays null.
        if !inner.is_empty() && !value.is_null() {
            let parent = std::mem::replace(value, Value::Null);
            let changed = insert(reshaper, parent, &inner, schema.optional)?;
            *schema = changed.schema.expect("a struct has a schema");
            *value = changed.value;
        }
    }
    reshaper.build(&schema, fields, optional)
}

fn header_schema(header: &SchemaAndValue) -> SchemaRef {
    header.schema.clone().unwrap_or_else(|| {
        let inferred = match &header.value {
            Value::Null => Some(Schema::new(Type::String).optional()),
            value => value.infer_schema(),
        };
        inferred.unwrap_or_else(Schema::open).into()
    })
}

impl Transform for HeaderToValue {
    fn apply(&mut self, mut record: SinkRecord) -> Result<Option<SinkRecord>, ConnectError> {
        if record.value.value.is_null() {
            return Ok(Some(record));
        }
        let path_of = |key: &str| self.targets.iter().find(|(header, _)| header == key);
        let mut insertions: Vec<Insertion<'_>> = Vec::new();
        for header in &record.headers {
            if let Some((_, path)) = path_of(&header.key) {
                // Of several headers for one field, the last counts.
                insertions.retain(|(earlier, _)| *earlier != path.as_slice());
                insertions.push((path.as_slice(), &header.value));
            }
        }
        if insertions.is_empty() {
            return Ok(Some(record));
        }
        let value = std::mem::replace(&mut record.value.value, Value::Null);
        record.value = insert(&mut self.reshaper, value, &insertions, false)?;
        if self.moves {
            record.headers.retain(|h| path_of(&h.key).is_none());
        }
        Ok(Some(record))
    }
}
