//! Avro objects. The same records always give the same file.

mod container;
mod wide;

use std::borrow::Cow;
use std::sync::Arc;
use std::{fmt, io};

use ottla_connect::codec::{Encoder, Options};
use ottla_connect::config::{Props, Settings};
use ottla_connect::data::{
    Header, Schema, SchemaAndValue, SchemaRef, SinkRecord, Struct, Type, Value,
};
use ottla_connect::error::ConnectError;

use super::buffer::write_framed;
use super::format::{Compression, Field};
use super::source::{Source, field_value, header_value, no_row, no_schema};
use super::typing::Typing;
use container::Codec;

const FORMAT: &str = "Avro";
/// Readers match records by name, so the envelope has the name that Aiven's connector gives it.
pub const ENVELOPE: &str = "io.aiven.avro.output.schema.connector_records";

#[derive(Clone, Debug)]
pub struct AvroConfig {
    pub source: Source,
    /// Aiven's `file.compression.type`, which compresses the whole file in addition to its blocks.
    pub compression: Compression,
    pub typing: Typing,
    codec: Codec,
    options: Options,
}

impl AvroConfig {
    pub fn of(
        settings: &Settings,
        source: Source,
        compression: Compression,
    ) -> Result<AvroConfig, ConnectError> {
        let flags = ["enhanced.avro.schema.support", "connect.meta.data"];
        let flags = flags.map(|key| (key.to_owned(), settings.boolean(key).to_string()));
        let mut props = Props::from_iter(flags);
        // As in the other formats, a null that reaches the sink is written as null.
        props.insert("ignore.default.for.nullables".into(), "true".into());
        Ok(AvroConfig {
            source,
            compression,
            typing: Typing::of(settings),
            codec: Codec::of(settings.required_text("avro.codec"))?,
            options: Options::read(&props)?,
        })
    }
}

/// Writes the records of one schema.
pub struct AvroWriter {
    config: AvroConfig,
    datum: Datum,
    encoder: Encoder,
    /// The schema of a datum, if it has decimals that are written as text.
    wide: Option<SchemaRef>,
    /// The schema of the records, if their times are cut to milliseconds.
    cut: Option<SchemaRef>,
}

/// What each record becomes.
enum Datum {
    Value,
    Key,
    /// An array of structs with this schema.
    Headers(SchemaRef),
    Envelope(SchemaRef, Vec<Field>),
}

impl fmt::Debug for AvroWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.schema())
    }
}

impl AvroWriter {
    /// For records with the schemas of this one.
    pub fn of(record: &SinkRecord, config: &AvroConfig) -> Result<AvroWriter, ConnectError> {
        let (datum, schema) = match config.source.typed(record) {
            // Query engines need a record at the top, not a union with null.
            Source::Value => (
                Datum::Value,
                record
                    .value
                    .schema
                    .as_ref()
                    .map(|s| with_optional(s, false)),
            ),
            Source::Key => (Datum::Key, schema_of(&record.key)),
            Source::HeaderList => {
                let header = Schema::new(Type::Struct)
                    .field("key", text())
                    .field("value", text().optional());
                let header = Arc::new(header);
                (
                    Datum::Headers(header.clone()),
                    Some(Schema::array(header).into()),
                )
            }
            Source::Fields(listed) => {
                let (mut schema, mut fields) =
                    (Schema::new(Type::Struct).named(ENVELOPE), Vec::new());
                for field in listed {
                    let repeated = schema
                        .fields
                        .insert(field.name().into(), field_schema(field, record)?);
                    fields.extend(repeated.is_none().then_some(field));
                }
                let schema = Arc::new(schema);
                (Datum::Envelope(schema.clone(), fields), Some(schema))
            }
        };
        let is_carried = config.typing == Typing::Carried;
        let cut = schema
            .clone()
            .filter(|schema| is_carried && schema.contains_fraction());
        let schema = cut.as_ref().map(|schema| schema.in_millis()).or(schema);
        let wide = schema.clone();
        let wide = wide.filter(|schema| !is_carried && wide::occurs(schema));
        let schema = wide.as_ref().map(wide::text_schema).transpose()?.or(schema);
        Ok(AvroWriter {
            encoder: Encoder::new(schema.as_ref(), &config.options)?,
            wide,
            cut,
            config: config.clone(),
            datum,
        })
    }

    /// The Avro schema in the file's header.
    pub fn schema(&self) -> &str {
        self.encoder.schema()
    }

    /// Appends the record in the form that [`AvroWriter::file`] reads.
    pub fn write(&self, record: &SinkRecord, out: &mut Vec<u8>) -> Result<(), ConnectError> {
        let datum = match &self.datum {
            Datum::Value if record.value.value.is_null() => return Err(no_row(FORMAT)),
            Datum::Value => Cow::Borrowed(&record.value.value),
            Datum::Key => Cow::Borrowed(&record.key.value),
            Datum::Headers(schema) => {
                let pair = |header: &Header| {
                    let values = vec![
                        header.key.as_str().into(),
                        header_value(&header.value.value),
                    ];
                    Value::Struct(Struct::of(schema.clone(), values))
                };
                Cow::Owned(Value::Array(record.headers.iter().map(pair).collect()))
            }
            Datum::Envelope(schema, fields) => {
                let values = fields.iter().map(|&field| match field {
                    Field::Timestamp => field_value(field, record).to_base(),
                    _ => field_value(field, record).into_owned(),
                });
                Cow::Owned(Value::Struct(Struct::of(schema.clone(), values.collect())))
            }
        };
        let datum = match (&self.wide, &self.cut) {
            (Some(schema), _) => Cow::Owned(wide::text_value(Some(schema), &datum)?),
            (_, Some(schema)) => Cow::Owned(datum.in_millis(Some(schema), &mut false)),
            _ => datum,
        };
        write_framed(out, |out| self.encoder.encode(&datum, out))
    }

    /// The file of these records, in pieces.
    pub fn file(&self, records: impl io::Read) -> io::Result<Vec<Vec<u8>>> {
        let file = container::file(self.schema(), self.config.codec, records)?;
        self.config.compression.compress(vec![file])
    }
}

fn text() -> Schema {
    Schema::new(Type::String)
}

fn with_optional(schema: &Schema, optional: bool) -> SchemaRef {
    schema.clone().with_optional(optional).into()
}

/// A null without a schema is written as an optional string.
fn schema_of(data: &SchemaAndValue) -> Option<SchemaRef> {
    let of_null = || data.value.is_null().then(|| text().optional().into());
    data.schema.clone().or_else(of_null)
}

fn field_schema(field: Field, record: &SinkRecord) -> Result<SchemaRef, ConnectError> {
    let schema = match field {
        Field::Key => schema_of(&record.key),
        // Tombstones go into the same file.
        Field::Value => schema_of(&record.value).map(|schema| with_optional(&schema, true)),
        Field::Offset => Some(Schema::new(Type::Int64).into()),
        Field::Timestamp => Some(Schema::new(Type::Int64).optional().into()),
        Field::Headers => Some(Schema::map(text(), text().optional()).into()),
    };
    schema.ok_or_else(|| no_schema(FORMAT, field.name()))
}
