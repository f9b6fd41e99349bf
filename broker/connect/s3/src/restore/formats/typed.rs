//! The formats that have a schema: Avro and Parquet.

use std::fs::File;

use ottla_connect::data::Value;

use super::Reader;
use super::row::Builder;
use crate::connector::ENVELOPE;
use crate::connector::decode::avro::Container;
use crate::connector::decode::parquet::Rows;
use crate::connector::format::Field;
use crate::restore::Result;

fn set_envelope(
    row: &mut Builder<'_>,
    members: impl IntoIterator<Item = (impl AsRef<str>, Value)>,
) -> Result<()> {
    members.into_iter().try_for_each(|(name, value)| {
        let field = Field::of(name.as_ref()).ok_or("the envelope has an unknown field")?;
        row.set(field, value)
    })
}

pub struct Avro(pub Container, pub Field);

impl Reader for Avro {
    fn read(&mut self, row: &mut Builder<'_>) -> Result<bool> {
        let Avro(container, part) = self;
        match container.read()? {
            None => return Ok(false),
            Some(Value::Struct(envelope))
                if envelope.schema().name.as_deref() == Some(ENVELOPE) =>
            {
                let schema = envelope.schema().clone();
                set_envelope(row, schema.fields.keys().zip(envelope.into_values()))?;
            }
            Some(value) => row.set(*part, value)?,
        }
        Ok(true)
    }
}

pub struct Parquet {
    rows: Rows,
    part: Field,
    may_be_envelope: bool,
}

impl Parquet {
    /// Timestamps become numbers in their column's unit, as in Connect's JSON.
    pub fn open(file: File, part: Field, may_be_envelope: bool) -> Result<Parquet> {
        let rows = Rows::open(file, |count, _| Value::Int64(count))?;
        Ok(Parquet {
            rows,
            part,
            may_be_envelope,
        })
    }
}

impl Reader for Parquet {
    fn read(&mut self, row: &mut Builder<'_>) -> Result<bool> {
        let Some(columns) = self.rows.read()? else {
            return Ok(false);
        };
        let is_field = |name: &String| match self.part {
            Field::Value => self.may_be_envelope && Field::of(name).is_some(),
            part => name == part.name(),
        };
        match columns.keys().all(is_field) {
            true => set_envelope(row, columns)?,
            false => row.set(self.part, Value::Map(columns))?,
        }
        Ok(true)
    }
}
