//! Parquet: a file of columns, with the schema of its records.
//!
//! | file | what |
//! | --- | --- |
//! | `shape.rs` | the columns of a schema |
//! | `rows.rs` | records as they are gathered |
//! | `columns.rs` | many rows turned into columns |
//!
//! The same rows always give the same file: nothing in it depends on time, memory or chance.

mod columns;
mod rows;
mod shape;
#[cfg(test)]
mod tests;

use std::io::{self, Read};
use std::sync::Arc;

use arrow_array::RecordBatch;
use bytes::Bytes;
use ottla_connect::data::{SchemaAndValue, SchemaRef, SinkRecord, Unit, Value};
use ottla_connect::error::ConnectError;
use parquet::arrow::ArrowWriter;
use parquet::arrow::arrow_writer::ArrowWriterOptions;
use parquet::basic::{Compression, GzipLevel, ZstdLevel};
use parquet::file::properties::{WriterProperties, WriterPropertiesBuilder};
use parquet::file::reader::{FileReader, SerializedFileReader};

use super::format::{Field, header_text};
use super::source::{Source, field_value, no_row, no_schema};
use super::typing::Typing;
use rows::Rows;
pub use shape::first_release_rejects;
use shape::{Kind, Shape};

const FORMAT: &str = "Parquet";
/// Bytes of rows that are turned into columns at a time.
const BATCH_BYTES: u64 = 1 << 20;
/// Bytes of rows after which a row group ends: what is in memory uncompressed, and what a reader takes at once.
const ROW_GROUP_BYTES: u64 = 64 << 20;
/// Hadoop's LZ4 codec, which Spark uses, fails on a larger page.
const LZ4_PAGE_BYTES_MAX: usize = 256 << 10;
/// Each column has its own buffers, and a short schema that reuses named types can expand to very many.
const COLUMNS_MAX: usize = 20_000;
/// Readers parse this as a name and a version; it must stay the same for a file to be made again.
const CREATED_BY: &str = "ottla version 1";

/// `parquet.codec`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Codec {
    None,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

impl Codec {
    pub fn of(name: &str) -> Codec {
        match name {
            "gzip" => Codec::Gzip,
            "snappy" => Codec::Snappy,
            "lz4" => Codec::Lz4,
            "zstd" => Codec::Zstd,
            _ => Codec::None,
        }
    }

    /// As Confluent's sink writes it before `.parquet`.
    pub fn extension(self) -> &'static str {
        match self {
            Codec::None => "",
            Codec::Gzip => ".gz",
            Codec::Snappy => ".snappy",
            Codec::Lz4 => ".lz4",
            Codec::Zstd => ".zstd",
        }
    }

    fn compression(self) -> Compression {
        match self {
            Codec::None => Compression::UNCOMPRESSED,
            Codec::Gzip => Compression::GZIP(GzipLevel::default()),
            Codec::Snappy => Compression::SNAPPY,
            // The older framing is what readers of the Java world call lz4.
            Codec::Lz4 => Compression::LZ4,
            Codec::Zstd => Compression::ZSTD(ZstdLevel::try_new(3).expect("a level of zstd")),
        }
    }
}

/// The columns of an object.
#[derive(Debug)]
pub struct Table {
    source: Source,
    columns: Vec<(String, Shape)>,
    codec: Codec,
    typing: Typing,
    rounds: bool,
}

impl Table {
    /// For records with the schemas of this one.
    pub fn of(
        record: &SinkRecord,
        source: &Source,
        codec: Codec,
        typing: Typing,
    ) -> Result<Table, ConnectError> {
        let source = source.typed(record);
        let columns = match &source {
            Source::Value if record.value == SchemaAndValue::NULL => return Err(no_row(FORMAT)),
            Source::Value => value_columns(record.value.schema.as_ref(), typing)?,
            Source::Key => vec![("key".to_owned(), field_shape(Field::Key, record, typing)?)],
            Source::HeaderList => {
                let key = ("key".to_owned(), Shape::required(Kind::String));
                let value = ("value".to_owned(), Shape::optional(Kind::String));
                let header = Shape::required(Kind::Struct(vec![key, value]));
                vec![(
                    "headers".to_owned(),
                    Shape::required(Kind::List(header.into())),
                )]
            }
            Source::Fields(fields) => {
                let column =
                    |f: &Field| Ok((f.name().to_owned(), field_shape(*f, record, typing)?));
                fields
                    .iter()
                    .map(column)
                    .collect::<Result<_, ConnectError>>()?
            }
        };
        let leaves: usize = columns.iter().map(|(_, shape)| shape.leaves()).sum();
        if leaves > COLUMNS_MAX {
            return Err(ConnectError::data(format!(
                "The schema has {leaves} Parquet columns, and the limit is {COLUMNS_MAX}"
            )));
        }
        Ok(Table {
            source,
            columns,
            codec,
            typing,
            rounds: false,
        })
    }

    /// Whether a value with more digits than its column is rounded.
    pub fn rounding(self, rounds: bool) -> Table {
        Table { rounds, ..self }
    }

    pub fn columns(&self) -> &[(String, Shape)] {
        &self.columns
    }

    /// The record as a row.
    pub fn write(&self, record: &SinkRecord, out: &mut Vec<u8>) -> Result<(), ConnectError> {
        match (&self.source, &record.value.value) {
            (Source::Value, Value::Struct(value)) if value.values().len() == self.columns.len() => {
                let columns = self.columns.iter().zip(value.values());
                for ((name, shape), value) in columns {
                    rows::write(value, shape, name, self.rounds, out)?;
                }
                Ok(())
            }
            (Source::Value, Value::Null) => Err(no_row(FORMAT)),
            (Source::Key, _) => rows::write(
                &record.key.value,
                &self.columns[0].1,
                "key",
                self.rounds,
                out,
            ),
            (Source::HeaderList, _) => {
                let headers = record.headers.iter();
                rows::write_pairs(
                    headers.map(|h| (h.key.as_str(), header_text(&h.value.value))),
                    "headers",
                    out,
                )
            }
            (Source::Value, other) => {
                let kind = other.type_name();
                Err(ConnectError::data(format!(
                    "ParquetFormat needs structs, not {kind}"
                )))
            }
            (Source::Fields(fields), _) => {
                for (field, (name, shape)) in fields.iter().zip(&self.columns) {
                    rows::write(&field_value(*field, record), shape, name, self.rounds, out)?;
                }
                Ok(())
            }
        }
    }

    /// The file of these rows.
    pub fn file(&self, mut rows: impl Read) -> io::Result<Vec<u8>> {
        let with = |codec: Codec| WriterProperties::builder().set_compression(codec.compression());
        if (self.codec, self.typing) != (Codec::Lz4, Typing::Portable) {
            return self.encode(rows, with(self.codec), BATCH_BYTES);
        }
        let mut all = Vec::new();
        rows.read_to_end(&mut all)?;
        drop(rows);
        // A page can exceed its limit by a batch, and a batch by a row.
        let limit = LZ4_PAGE_BYTES_MAX / 4;
        let small = with(Codec::Lz4)
            .set_data_page_size_limit(limit)
            .set_dictionary_page_size_limit(limit);
        let file = Bytes::from(self.encode(&all[..], small, limit as u64)?);
        if largest_page(file.clone())? <= LZ4_PAGE_BYTES_MAX {
            return Ok(file.into());
        }
        drop(file);
        self.encode(&all[..], with(Codec::Snappy), BATCH_BYTES)
    }

    fn encode(
        &self,
        rows: impl Read,
        properties: WriterPropertiesBuilder,
        batch_bytes: u64,
    ) -> io::Result<Vec<u8>> {
        let schema = Arc::new(arrow_schema::Schema::new(columns::fields(&self.columns)));
        let properties = properties.set_created_by(CREATED_BY.into()).build();
        let options = ArrowWriterOptions::new()
            .with_properties(properties)
            .with_skip_arrow_metadata(true);
        let mut file = ArrowWriter::try_new_with_options(Vec::new(), schema.clone(), options)?;
        let mut rows = Rows::new(rows);
        let columns = self.columns.iter();
        let columns = columns.map(|(_, shape)| (shape, columns::Column::new(shape)));
        let mut columns: Vec<_> = columns.collect();
        let mut group = 0;
        while !rows.is_empty()? {
            let start = rows.read;
            while rows.read - start < batch_bytes && !rows.is_empty()? {
                for (shape, column) in &mut columns {
                    column.read(shape, &mut rows)?;
                }
            }
            let arrays = columns
                .iter_mut()
                .map(|(shape, column)| column.finish(shape));
            let arrays = arrays.collect::<Result<_, _>>().map_err(io::Error::other)?;
            let batch = RecordBatch::try_new(schema.clone(), arrays).map_err(io::Error::other)?;
            file.write(&batch)?;
            if rows.read - group >= ROW_GROUP_BYTES {
                file.flush()?;
                group = rows.read;
            }
        }
        Ok(file.into_inner()?)
    }
}

/// In bytes before compression.
fn largest_page(file: Bytes) -> io::Result<usize> {
    let (file, mut largest) = (SerializedFileReader::new(file)?, 0);
    for index in 0..file.num_row_groups() {
        let group = file.get_row_group(index)?;
        for column in 0..group.num_columns() {
            for page in group.get_column_page_reader(column)? {
                largest = page?.buffer().len().max(largest);
            }
        }
    }
    Ok(largest)
}

/// The columns of values with this schema.
fn value_columns(
    schema: Option<&SchemaRef>,
    typing: Typing,
) -> Result<Vec<(String, Shape)>, ConnectError> {
    let schema = schema.ok_or_else(|| no_schema(FORMAT, "value"))?;
    match Shape::of(schema, typing)?.kind {
        Kind::Struct(columns) => Ok(columns),
        Kind::Json => Err(ConnectError::data(
            "Parquet cannot store a struct without fields",
        )),
        _ => Err(ConnectError::data(format!(
            "Parquet needs values that are structs, not {}",
            schema.kind
        ))),
    }
}

fn field_shape(field: Field, record: &SinkRecord, typing: Typing) -> Result<Shape, ConnectError> {
    let of = |data: &SchemaAndValue| match &data.schema {
        Some(schema) => Shape::of(schema, typing),
        // A file needs at least one column.
        None if data.value.is_null() => Ok(Shape::optional(Kind::String)),
        None => Err(no_schema(FORMAT, field.name())),
    };
    match field {
        Field::Key => of(&record.key),
        // Tombstones go into the same file.
        Field::Value => of(&record.value).map(Shape::nullable),
        Field::Offset => Ok(Shape::required(Kind::Int64)),
        Field::Timestamp => Ok(Shape::optional(Kind::Timestamp(Unit::Millis))),
        Field::Headers => {
            let (name, text) = (Shape::required(Kind::String), Shape::optional(Kind::String));
            Ok(Shape::required(Kind::Map(name.into(), text.into())))
        }
    }
}
