//! Reads the rows of a Parquet file. Dates and times of day become numbers in their column's unit.

use arrow_array::cast::AsArray;
use arrow_array::{Array, StructArray, types as t};
use arrow_schema::{DataType, FieldRef, Fields, Schema, TimeUnit};
use bytes::Bytes;
use ottla_connect::data::{Decimal, Map, Unit, Value};
use parquet::arrow::arrow_reader::{
    ArrowReaderMetadata, ArrowReaderOptions, ParquetRecordBatchReader,
    ParquetRecordBatchReaderBuilder,
};
use parquet::basic::ConvertedType;
use parquet::file::reader::ChunkReader;
use parquet::schema::types::ColumnDescPtr;

use super::{Result, text};

/// Few, because a dictionary hides how large the rows are.
const BATCH_ROWS_MAX: i64 = 32;
const BATCH_BYTES: i64 = 4 << 20;

/// The value of a timestamp.
type Stamp = fn(i64, Unit) -> Value;

pub struct Rows {
    batches: ParquetRecordBatchReader,
    stamp: Stamp,
    batch: StructArray,
    next: usize,
}

/// The library reads an enum as bytes. `leaves` are the file's columns from this field's first one on.
fn enums_as_text(field: &FieldRef, leaves: &mut std::slice::Iter<'_, ColumnDescPtr>) -> FieldRef {
    let data_type = match field.data_type() {
        DataType::Struct(fields) => DataType::Struct(
            fields
                .iter()
                .map(|field| enums_as_text(field, leaves))
                .collect(),
        ),
        DataType::List(item) => DataType::List(enums_as_text(item, leaves)),
        DataType::Map(entry, is_sorted) => DataType::Map(enums_as_text(entry, leaves), *is_sorted),
        leaf => match leaves.next().map(|column| column.converted_type()) {
            Some(ConvertedType::ENUM) => DataType::Utf8,
            _ => leaf.clone(),
        },
    };
    field.as_ref().clone().with_data_type(data_type).into()
}

impl Rows {
    pub fn open(file: impl ChunkReader + 'static, stamp: Stamp) -> Result<Rows> {
        let options = ArrowReaderOptions::new().with_skip_arrow_metadata(true);
        let plain = ArrowReaderMetadata::load(&file, options.clone()).map_err(text)?;
        let mut leaves = plain.parquet_schema().columns().iter();
        let typed: Fields = plain
            .schema()
            .fields()
            .iter()
            .map(|field| enums_as_text(field, &mut leaves))
            .collect();
        let metadata = match typed == *plain.schema().fields() {
            true => plain,
            false => {
                let options = options.with_schema(Schema::new(typed).into());
                ArrowReaderMetadata::try_new(plain.metadata().clone(), options).map_err(text)?
            }
        };
        let builder = ParquetRecordBatchReaderBuilder::new_with_metadata(file, metadata);
        let groups = builder.metadata().row_groups().iter();
        let row_bytes = groups.map(|group| group.total_byte_size() / group.num_rows().max(1));
        let rows = (BATCH_BYTES / row_bytes.fold(1, i64::max)).clamp(1, BATCH_ROWS_MAX);
        Ok(Rows {
            batches: builder
                .with_batch_size(rows as usize)
                .build()
                .map_err(text)?,
            stamp,
            batch: StructArray::new_empty_fields(0, None),
            next: 0,
        })
    }

    /// The next row's values by column, or `None` at the end.
    pub fn read(&mut self) -> Result<Option<Map>> {
        while self.next == self.batch.len() {
            let Some(batch) = self.batches.next() else {
                return Ok(None);
            };
            (self.batch, self.next) = (batch.map_err(text)?.into(), 0);
        }
        self.next += 1;
        members(self.stamp, &self.batch, self.next - 1).map(Some)
    }
}

fn members(stamp: Stamp, array: &StructArray, row: usize) -> Result<Map> {
    let columns = array.fields().iter().zip(array.columns());
    columns
        .map(|(field, column)| Ok((field.name().clone(), value(stamp, column, row)?)))
        .collect()
}

fn values(stamp: Stamp, array: &dyn Array) -> Result<Vec<Value>> {
    (0..array.len())
        .map(|row| value(stamp, array, row))
        .collect()
}

fn value(stamp: Stamp, array: &dyn Array, row: usize) -> Result<Value> {
    macro_rules! get {
        ($type:ident) => {
            array.as_primitive::<t::$type>().value(row)
        };
    }
    let decimal = |bytes: &[u8], scale: i8| {
        Decimal::from_bytes(bytes, scale.into())
            .map(Value::Decimal)
            .map_err(text)
    };
    let binary = |bytes: &[u8]| Value::Bytes(Bytes::copy_from_slice(bytes));
    Ok(match array.data_type() {
        DataType::Null => Value::Null,
        _ if array.is_null(row) => Value::Null,
        DataType::Boolean => Value::Boolean(array.as_boolean().value(row)),
        DataType::Int8 => Value::Int8(get!(Int8Type)),
        DataType::Int16 => Value::Int16(get!(Int16Type)),
        DataType::Int32 => Value::Int32(get!(Int32Type)),
        DataType::Int64 => Value::Int64(get!(Int64Type)),
        DataType::Float32 => Value::Float32(get!(Float32Type)),
        DataType::Float64 => Value::Float64(get!(Float64Type)),
        DataType::Decimal128(_, scale) => decimal(&get!(Decimal128Type).to_be_bytes(), *scale)?,
        DataType::Decimal256(_, scale) => decimal(&get!(Decimal256Type).to_be_bytes(), *scale)?,
        DataType::Utf8 => array.as_string::<i32>().value(row).into(),
        DataType::Binary => binary(array.as_binary::<i32>().value(row)),
        DataType::FixedSizeBinary(_) => binary(array.as_fixed_size_binary().value(row)),
        DataType::Date32 => Value::Int32(get!(Date32Type)),
        DataType::Time32(TimeUnit::Millisecond) => Value::Int32(get!(Time32MillisecondType)),
        DataType::Time64(TimeUnit::Microsecond) => Value::Int64(get!(Time64MicrosecondType)),
        DataType::Time64(TimeUnit::Nanosecond) => Value::Int64(get!(Time64NanosecondType)),
        DataType::Timestamp(TimeUnit::Millisecond, _) => {
            stamp(get!(TimestampMillisecondType), Unit::Millis)
        }
        DataType::Timestamp(TimeUnit::Microsecond, _) => {
            stamp(get!(TimestampMicrosecondType), Unit::Micros)
        }
        DataType::Timestamp(TimeUnit::Nanosecond, _) => {
            stamp(get!(TimestampNanosecondType), Unit::Nanos)
        }
        DataType::List(_) => Value::Array(values(stamp, &array.as_list::<i32>().value(row))?),
        DataType::Struct(_) => Value::Map(members(stamp, array.as_struct(), row)?),
        DataType::Map(..) => {
            let entries = array.as_map().value(row);
            let pairs = values(stamp, entries.column(0))?
                .into_iter()
                .zip(values(stamp, entries.column(1))?);
            match entries.column(0).data_type() {
                DataType::Utf8 => Value::Map(
                    pairs
                        .map(|(key, value)| (key.java_string(), value))
                        .collect(),
                ),
                _ => Value::Pairs(pairs.collect()),
            }
        }
        other => return Err(format!("the column type {other} is not supported")),
    })
}
