//! The fields of a record that become a row: first the primary key, then the others.

use std::sync::{Arc, LazyLock};

use ottla_connect::data::{
    Schema, SchemaAndValue, SchemaRef, Semantic, SinkRecord, Type, Typed, Value,
};

use super::config::{Action, Config, KeyMode};
use super::event::{Event, has_new_key, is_unchanged, member};

/// The schema parameter in which Debezium has the column's name, if the source propagates it.
const SOURCE_COLUMN: &str = "__debezium.source.column.name";

static COORDINATE_SCHEMAS: LazyLock<[SchemaRef; 3]> = LazyLock::new(|| {
    [Type::String, Type::Int32, Type::Int64].map(|kind| Arc::new(Schema::new(kind)))
});

#[derive(Clone, Copy)]
pub struct Field<'a> {
    pub name: &'a str,
    pub schema: Option<&'a SchemaRef>,
    pub value: &'a Value,
    /// Whether it is part of a key by which rows are changed or deleted.
    pub identifies_row: bool,
    /// Whether it is the record's value, which is a string.
    pub is_whole_value: bool,
}

impl<'a> Field<'a> {
    pub fn new(name: &'a str, schema: Option<&'a SchemaRef>, value: &'a Value) -> Field<'a> {
        Field {
            name,
            schema,
            value,
            identifies_row: false,
            is_whole_value: false,
        }
    }

    fn of(name: &'a str, data: &'a SchemaAndValue) -> Field<'a> {
        Field::new(name, data.schema.as_ref(), &data.value)
    }

    /// `None` unless it is a struct or a map.
    pub fn fields(&self) -> Option<Vec<Field<'a>>> {
        match self.value {
            Value::Struct(fields) if fields.schema().semantic() == Semantic::Plain => {
                let fields = fields.iter();
                Some(
                    fields
                        .map(|(name, schema, value)| Field::new(name, Some(schema), value))
                        .collect(),
                )
            }
            Value::Map(entries) => {
                let schema = self.schema.and_then(|map| map.value.as_ref());
                let entries = entries.iter();
                Some(
                    entries
                        .map(|(name, value)| Field::new(name, schema, value))
                        .collect(),
                )
            }
            _ => None,
        }
    }

    /// The column that it uses in a table that has none of its own name.
    pub fn former_name(&self, config: &Config) -> Option<&'static str> {
        config.former_string_column.filter(|_| self.is_whole_value)
    }

    pub fn typed(&self) -> Result<Typed<'a>, String> {
        self.semantic()
            .read(self.value)
            .map_err(|error| error.message)
    }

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
    let mut keys: Vec<Field<'a>> = match config.key_mode {
        KeyMode::None => return Ok(Vec::new()),
        KeyMode::Kafka => {
            let all = names.iter().zip(&*COORDINATE_SCHEMAS).zip(coordinates);
            all.map(|((name, schema), value)| Field::new(name, Some(schema), value))
                .collect()
        }
        KeyMode::RecordValue => selected(values, names, "value")?,
        KeyMode::RecordKey => match (Field::of("", &record.key).fields(), &names[..]) {
            (Some(fields), _) => selected(&fields, names, "key")?,
            _ if record.key.value.is_null() => {
                return Err("pk.mode is record_key, but the record has no key".into());
            }
            (None, [name]) => vec![Field::of(name, &record.key)],
            (None, _) => {
                return Err(
                    "the record's key is not a struct, so pk.fields must name one column".into(),
                );
            }
        },
    };
    if let Some(filter) = config.debezium.as_ref().filter(|_| names.is_empty()) {
        keys.retain(|key| filter.keeps(&record.topic, key.name));
    }
    for key in &mut keys {
        key.identifies_row = config.action != Action::Insert || config.deletes;
    }
    match keys.is_empty() {
        true => Err("the record has no field for the primary key".into()),
        false => Ok(keys),
    }
}

fn is_wanted(field: &Field<'_>, record: &SinkRecord, config: &Config) -> bool {
    match &config.debezium {
        Some(filter) => filter.keeps(&record.topic, field.name),
        None => {
            config.whitelist.is_empty() || config.whitelist.iter().any(|name| name == field.name)
        }
    }
}

/// Whether the event has moved its row to another primary key of the sink's table.
fn is_moved(record: &SinkRecord, event: &Event<'_>, keys: &[Field<'_>], config: &Config) -> bool {
    let source_key = &record.key.value;
    let has_own_key = config.key_mode == KeyMode::RecordValue
        && matches!(source_key, Value::Struct(_) | Value::Map(_))
        && keys
            .iter()
            .all(|key| member(source_key, key.name).is_none());
    !has_own_key && (matches!(event, Event::Insert(_)) || has_new_key(record))
}

impl<'a> Row<'a> {
    /// `None` for a record that is skipped.
    pub fn of(
        record: &'a SinkRecord,
        coordinates: &'a [Value],
        config: &'a Config,
    ) -> Result<Option<Row<'a>>, String> {
        let event = match config.debezium {
            Some(_) => Event::of(&record.value)?,
            None => Event::Unwrapped,
        };
        let data = match event {
            // A tombstone names no table, and follows a delete event that does.
            Event::Unwrapped
                if !config.source_fields.is_empty() && record.original.value.is_none() =>
            {
                return Ok(None);
            }
            Event::Unwrapped => Field::of(&config.string_column, &record.value),
            Event::Insert(row) | Event::Update(row) => Field::new("", None, row),
            Event::Delete => Field::new("", None, &Value::Null),
            Event::Truncate => {
                let (connector, topic) = (&config.connector, &record.source);
                tracing::warn!(
                    "{connector}: a truncate event of {topic} is skipped, so the table keeps its rows"
                );
                return Ok(None);
            }
        };
        let (action, mut fields) = match (data.value, data.fields()) {
            (_, Some(fields)) => (config.action, fields),
            (Value::String(_), _) if config.debezium.is_none() => (
                config.action,
                vec![Field {
                    is_whole_value: true,
                    ..data
                }],
            ),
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
            is_wanted(field, record, config) && keys.iter().all(|key| key.name != field.name)
        });
        if action != Action::Insert
            && let Some(field) = fields.iter().find(|field| is_unchanged(field.value))
        {
            if action == Action::Upsert && is_moved(record, &event, &keys, config) {
                return Err(format!(
                    "the primary key has changed, and the event lacks the large value of the field {:.200}, which the \
                     new row needs. Set REPLICA IDENTITY FULL on the source table, skip this record, and update the \
                     row at the source",
                    field.name
                ));
            }
            fields.retain(|field| !is_unchanged(field.value));
        }
        fields.splice(..0, keys.iter().copied());
        if fields.is_empty() {
            return Err("the record has no field to write".into());
        }
        for field in &mut fields {
            if let Some(schema) = field.schema.filter(|_| config.replaces_null) {
                field.value = field.value.or_default(schema);
            }
            if let Some(schema) = field.schema.filter(|_| config.debezium.is_some())
                && let Some(name) = schema.parameters.get(SOURCE_COLUMN)
            {
                field.name = name.as_str();
            }
        }
        Ok(Some(Row {
            action,
            keys: keys.len(),
            fields,
        }))
    }
}
