//! Columns of many rows, as Arrow has them.

use std::io::{self, Read};
use std::sync::Arc;

use arrow_array::builder::{
    BinaryBuilder, BooleanBuilder, Decimal128Builder, Float32Builder, Float64Builder, Int8Builder,
    Int16Builder, Int32Builder, Int64Builder, NullBufferBuilder, StringBuilder,
};
use arrow_array::{Array, ArrayRef, ListArray, MapArray, StructArray, make_array};
use arrow_buffer::{OffsetBuffer, ScalarBuffer};
use arrow_schema::{ArrowError, DataType, Field, Fields, TimeUnit};
use ottla_connect::data::Unit;

use super::rows::Rows;
use super::shape::{Kind, Shape};
use crate::connector::typing::DECIMAL_DIGITS;

fn time_unit(unit: Unit) -> TimeUnit {
    match unit {
        Unit::Millis => TimeUnit::Millisecond,
        Unit::Micros => TimeUnit::Microsecond,
        Unit::Nanos => TimeUnit::Nanosecond,
    }
}

/// Integers as the date, time or timestamp that they stand for.
fn retyped(integers: impl Array, shape: &Shape) -> Result<ArrayRef, ArrowError> {
    let data = integers.into_data().into_builder();
    Ok(make_array(data.data_type(data_type(shape)).build()?))
}

/// The Arrow type of a column.
pub fn data_type(shape: &Shape) -> DataType {
    match &shape.kind {
        Kind::Boolean => DataType::Boolean,
        Kind::Int8 => DataType::Int8,
        Kind::Int16 => DataType::Int16,
        Kind::Int32 => DataType::Int32,
        Kind::Int64 => DataType::Int64,
        Kind::Float32 => DataType::Float32,
        Kind::Float64 => DataType::Float64,
        Kind::String | Kind::Text | Kind::Json => DataType::Utf8,
        Kind::Bytes => DataType::Binary,
        Kind::Decimal(scale) => DataType::Decimal128(DECIMAL_DIGITS, *scale),
        Kind::Date => DataType::Date32,
        Kind::Time(Unit::Millis) if shape.is_portable => DataType::Int32,
        Kind::Time(_) if shape.is_portable => DataType::Int64,
        Kind::Time(Unit::Millis) => DataType::Time32(TimeUnit::Millisecond),
        Kind::Time(unit) => DataType::Time64(time_unit(*unit)),
        Kind::Timestamp(unit) => DataType::Timestamp(time_unit(*unit), Some("UTC".into())),
        Kind::LocalTimestamp(unit) => DataType::Timestamp(time_unit(*unit), None),
        Kind::List(element) => DataType::List(field("element", element).into()),
        Kind::Map(key, value) => {
            let entries = DataType::Struct(entries(key, value));
            DataType::Map(Field::new("key_value", entries, false).into(), false)
        }
        Kind::Struct(columns) => DataType::Struct(fields(columns)),
    }
}

fn field(name: &str, shape: &Shape) -> Field {
    Field::new(name, data_type(shape), shape.optional)
}

fn entries(key: &Shape, value: &Shape) -> Fields {
    vec![field("key", key), field("value", value)].into()
}

pub fn fields(columns: &[(String, Shape)]) -> Fields {
    columns
        .iter()
        .map(|(name, shape)| field(name, shape))
        .collect()
}

/// Takes the values of a column, row after row.
pub enum Column {
    Boolean(BooleanBuilder),
    Int8(Int8Builder),
    Int16(Int16Builder),
    Int32(Int32Builder),
    Int64(Int64Builder),
    Float32(Float32Builder),
    Float64(Float64Builder),
    String(StringBuilder),
    Bytes(BinaryBuilder),
    Decimal(Decimal128Builder),
    List(Lists, Box<Column>),
    Map(Lists, Box<[Column; 2]>),
    Struct(NullBufferBuilder, Vec<Column>),
}

/// Where the elements of each list end, and which lists are there.
pub struct Lists {
    ends: Vec<i32>,
    there: NullBufferBuilder,
}

impl Lists {
    fn new() -> Lists {
        Lists {
            ends: vec![0],
            there: NullBufferBuilder::new(0),
        }
    }

    fn push(&mut self, length: usize, is_there: bool) -> io::Result<()> {
        let last = *self.ends.last().expect("it begins with 0");
        let end = i32::try_from(length).ok().and_then(|l| last.checked_add(l));
        self.ends
            .push(end.ok_or_else(|| io::Error::other("too many list elements"))?);
        self.there.append(is_there);
        Ok(())
    }

    fn offsets(&mut self) -> OffsetBuffer<i32> {
        let ends = std::mem::replace(&mut self.ends, vec![0]);
        OffsetBuffer::new(ScalarBuffer::from(ends))
    }
}

/// Appends the next row's value to a builder, or a null.
macro_rules! number {
    ($builder:expr, $rows:expr, $type:ty) => {
        match $rows {
            Some(rows) => $builder.append_value(<$type>::from_le_bytes(rows.take()?)),
            None => $builder.append_null(),
        }
    };
}

impl Column {
    pub fn new(shape: &Shape) -> Column {
        match &shape.kind {
            Kind::Boolean => Column::Boolean(BooleanBuilder::new()),
            Kind::Int8 => Column::Int8(Int8Builder::new()),
            Kind::Int16 => Column::Int16(Int16Builder::new()),
            Kind::Int32 | Kind::Date | Kind::Time(Unit::Millis) => {
                Column::Int32(Int32Builder::new())
            }
            Kind::Int64 | Kind::Time(_) | Kind::Timestamp(_) | Kind::LocalTimestamp(_) => {
                Column::Int64(Int64Builder::new())
            }
            Kind::Float32 => Column::Float32(Float32Builder::new()),
            Kind::Float64 => Column::Float64(Float64Builder::new()),
            Kind::String | Kind::Text | Kind::Json => Column::String(StringBuilder::new()),
            Kind::Bytes => Column::Bytes(BinaryBuilder::new()),
            Kind::Decimal(_) => {
                Column::Decimal(Decimal128Builder::new().with_data_type(data_type(shape)))
            }
            Kind::List(element) => Column::List(Lists::new(), Column::new(element).into()),
            Kind::Map(key, value) => {
                Column::Map(Lists::new(), [Column::new(key), Column::new(value)].into())
            }
            Kind::Struct(columns) => {
                let columns = columns.iter().map(|(_, shape)| Column::new(shape));
                Column::Struct(NullBufferBuilder::new(0), columns.collect())
            }
        }
    }

    /// Takes the next value of the rows.
    pub fn read(&mut self, shape: &Shape, rows: &mut Rows<impl Read>) -> io::Result<()> {
        let there = rows.is_there(shape)?;
        self.take(shape, there.then_some(rows))
    }

    /// Takes a value, or a null where there are no rows. A missing struct has missing fields, required ones too.
    fn take<R: Read>(&mut self, shape: &Shape, rows: Option<&mut Rows<R>>) -> io::Result<()> {
        match (self, &shape.kind) {
            (Column::Boolean(b), _) => match rows {
                Some(rows) => b.append_value(rows.take::<1>()? != [0]),
                None => b.append_null(),
            },
            (Column::Int8(b), _) => number!(b, rows, i8),
            (Column::Int16(b), _) => number!(b, rows, i16),
            (Column::Int32(b), _) => number!(b, rows, i32),
            (Column::Int64(b), _) => number!(b, rows, i64),
            (Column::Float32(b), _) => number!(b, rows, f32),
            (Column::Float64(b), _) => number!(b, rows, f64),
            (Column::Decimal(b), _) => number!(b, rows, i128),
            (Column::Bytes(b), _) => match rows {
                Some(rows) => b.append_value(rows.bytes()?),
                None => b.append_null(),
            },
            (Column::String(b), _) => match rows {
                Some(rows) => {
                    b.append_value(std::str::from_utf8(rows.bytes()?).map_err(io::Error::other)?)
                }
                None => b.append_null(),
            },
            (Column::List(lists, column), Kind::List(element)) => {
                let Some(rows) = rows else {
                    return lists.push(0, false);
                };
                let length = rows.length()?;
                for _ in 0..length {
                    column.read(element, rows)?;
                }
                lists.push(length, true)?;
            }
            (Column::Map(lists, columns), Kind::Map(key, value)) => {
                let Some(rows) = rows else {
                    return lists.push(0, false);
                };
                let length = rows.length()?;
                for _ in 0..length {
                    columns[0].read(key, rows)?;
                    columns[1].read(value, rows)?;
                }
                lists.push(length, true)?;
            }
            (Column::Struct(there, columns), Kind::Struct(fields)) => {
                there.append(rows.is_some());
                let columns = columns.iter_mut().zip(fields);
                match rows {
                    Some(rows) => {
                        for (column, (_, shape)) in columns {
                            column.read(shape, rows)?;
                        }
                    }
                    None => {
                        for (column, (_, shape)) in columns {
                            column.take::<R>(shape, None)?;
                        }
                    }
                }
            }
            _ => unreachable!("a column is made from its shape"),
        }
        Ok(())
    }

    /// What was taken since the last time.
    pub fn finish(&mut self, shape: &Shape) -> Result<ArrayRef, ArrowError> {
        Ok(match (self, &shape.kind) {
            (Column::Boolean(b), _) => Arc::new(b.finish()),
            (Column::Int8(b), _) => Arc::new(b.finish()),
            (Column::Int16(b), _) => Arc::new(b.finish()),
            (Column::Int32(b), _) => retyped(b.finish(), shape)?,
            (Column::Int64(b), _) => retyped(b.finish(), shape)?,
            (Column::Float32(b), _) => Arc::new(b.finish()),
            (Column::Float64(b), _) => Arc::new(b.finish()),
            (Column::String(b), _) => Arc::new(b.finish()),
            (Column::Bytes(b), _) => Arc::new(b.finish()),
            (Column::Decimal(b), _) => Arc::new(b.finish()),
            (Column::List(lists, column), Kind::List(element)) => {
                let values = column.finish(element)?;
                let field = field("element", element).into();
                Arc::new(ListArray::try_new(
                    field,
                    lists.offsets(),
                    values,
                    lists.there.finish(),
                )?)
            }
            (Column::Map(lists, columns), Kind::Map(key, value)) => {
                let arrays = vec![columns[0].finish(key)?, columns[1].finish(value)?];
                let fields = entries(key, value);
                let field = Field::new("key_value", DataType::Struct(fields.clone()), false);
                let entries = StructArray::try_new(fields, arrays, None)?;
                let (offsets, there) = (lists.offsets(), lists.there.finish());
                Arc::new(MapArray::try_new(
                    field.into(),
                    offsets,
                    entries,
                    there,
                    false,
                )?)
            }
            (Column::Struct(there, columns), Kind::Struct(shapes)) => {
                let arrays = columns.iter_mut().zip(shapes);
                let arrays = arrays.map(|(column, (_, shape))| column.finish(shape));
                let arrays = arrays.collect::<Result<_, _>>()?;
                Arc::new(StructArray::try_new(
                    fields(shapes),
                    arrays,
                    there.finish(),
                )?)
            }
            _ => unreachable!("a column is made from its shape"),
        })
    }
}
