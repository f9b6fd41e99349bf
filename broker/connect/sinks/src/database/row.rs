//! The fields of a record that become a row: first the primary key, then the others.

use std::sync::{Arc, LazyLock};

use ottla_connect::data::{Schema, SchemaAndValue, SchemaRef, Semantic, SinkRecord, Type, Value};

use super::config::{Action, Config, KeyMode};

/// What Debezium sends for a large value that an update has not changed.
const UNCHANGED: &str = "__debezium_unavailable_value";

static COORDINATE_SCHEMAS: LazyLock<[SchemaRef; 3]> = LazyLock::new(|| {
    [Type::String, Type::Int32, Type::Int64].map(|kind| Arc::new(Schema::new(kind)))
});

#[derive(Clone, Copy)]
pub struct Field<'a> {
    pub name: &'a str,
    pub schema: Option<&'a SchemaRef>,
    pub value: &'a Value,
}

impl Field<'_> {
    pub fn semantic(&self) -> Semantic {
        self.schema
            .map_or(Semantic::Plain, |schema| schema.semantic())
    }

    pub fn is_listed_timestamp(&self, config: &Config) -> bool {
        config.timestamp_fields.iter().any(|name| name == self.name)
            && self.semantic() == Semantic::Plain
    }
}

pub struct Row<'a> {
    pub action: Action,
    /// How many of the fields are the primary key.
    pub keys: usize,
    pub fields: Vec<Field<'a>>,
}

/// Topic, partition and offset, if they are the primary key.
pub fn coordinates(record: &SinkRecord, config: &Config) -> Vec<Value> {
    match config.key_mode {
        KeyMode::Kafka => vec![
            Value::from(&*record.source),
            Value::Int32(record.partition),
            Value::Int64(record.offset),
        ],
        _ => Vec::new(),
    }
}

/// `None` unless the data is a struct or a map.
fn fields_of(data: &SchemaAndValue) -> Option<Vec<Field<'_>>> {
    match &data.value {
        Value::Struct(fields) if fields.schema().semantic() == Semantic::Plain => {
            let field = |(name, schema, value)| Field {
                name,
                schema: Some(schema),
                value,
            };
            Some(fields.iter().map(field).collect())
        }
        Value::Map(entries) => {
            let schema = data.schema.as_ref().and_then(|map| map.value.as_ref());
            Some(
                entries
                    .iter()
                    .map(|(name, value)| Field {
                        name,
                        schema,
                        value,
                    })
                    .collect(),
            )
        }
        _ => None,
    }
}

fn whole<'a>(name: &'a str, data: &'a SchemaAndValue) -> Vec<Field<'a>> {
    vec![Field {
        name,
        schema: data.schema.as_ref(),
        value: &data.value,
    }]
}

fn selected<'a>(
    fields: &[Field<'a>],
    names: &[String],
    part: &str,
) -> Result<Vec<Field<'a>>, String> {
    if names.is_empty() {
        return Ok(fields.to_vec());
    }
    let find = |name: &String| {
        let found = fields.iter().find(|field| field.name == name).copied();
        found.ok_or_else(|| format!("the record's {part} lacks the field {name} of pk.fields"))
    };
    names.iter().map(find).collect()
}

fn key_fields<'a>(
    record: &'a SinkRecord,
    coordinates: &'a [Value],
    values: &[Field<'a>],
    config: &'a Config,
) -> Result<Vec<Field<'a>>, String> {
    let names = &config.key_fields;
    let keys = match config.key_mode {
        KeyMode::None => return Ok(Vec::new()),
        KeyMode::Kafka => {
            let all = names.iter().zip(&*COORDINATE_SCHEMAS).zip(coordinates);
            all.map(|((name, schema), value)| Field {
                name,
                schema: Some(schema),
                value,
            })
            .collect()
        }
        KeyMode::RecordValue => selected(values, names, "value")?,
        KeyMode::RecordKey => match (fields_of(&record.key), &names[..]) {
            (Some(fields), _) => selected(&fields, names, "key")?,
            _ if record.key.value.is_null() => {
                return Err("pk.mode is record_key, but the record has no key".into());
            }
            (None, [name]) => whole(name, &record.key),
            (None, _) => {
                return Err(
                    "the record's key is not a struct, so pk.fields must name one column".into(),
                );
            }
        },
    };
    match keys.is_empty() {
        true => Err("the record has no field for the primary key".into()),
        false => Ok(keys),
    }
}

fn is_unchanged(value: &Value) -> bool {
    match value {
        Value::String(text) => text == UNCHANGED,
        Value::Bytes(bytes) => bytes == UNCHANGED.as_bytes(),
        Value::Array(items) => matches!(&items[..], [item] if is_unchanged(item)),
        _ => false,
    }
}

impl<'a> Row<'a> {
    /// `None` for a tombstone that is skipped.
    pub fn of(
        record: &'a SinkRecord,
        coordinates: &'a [Value],
        config: &'a Config,
    ) -> Result<Option<Row<'a>>, String> {
        let (action, mut fields) = match (&record.value.value, fields_of(&record.value)) {
            (_, Some(fields)) => (config.action, fields),
            (Value::String(_), _) => (config.action, whole(&config.string_column, &record.value)),
            (Value::Null, _) if config.deletes => (Action::Delete, Vec::new()),
            (Value::Null, _) if config.skips_tombstones => return Ok(None),
            (Value::Null, _) => {
                return Err("the record has no value. Set delete.enabled to delete its row, or handle.tombstone to skip it".into());
            }
            (other, _) => {
                return Err(format!(
                    "the record's value is of type {}, not a struct or an object",
                    other.type_name()
                ));
            }
        };
        let keys = key_fields(record, coordinates, &fields, config)?;
        fields.retain(|field| {
            let is_wanted = config.whitelist.is_empty()
                || config.whitelist.iter().any(|name| name == field.name);
            let is_kept = action != Action::Insert && is_unchanged(field.value);
            is_wanted && !is_kept && keys.iter().all(|key| key.name != field.name)
        });
        fields.splice(..0, keys.iter().copied());
        if fields.is_empty() {
            return Err("the record has no field to write".into());
        }
        for field in &mut fields {
            if let Some(schema) = field.schema.filter(|_| config.replaces_null) {
                field.value = field.value.or_default(schema);
            }
        }
        Ok(Some(Row {
            action,
            keys: keys.len(),
            fields,
        }))
    }
}
