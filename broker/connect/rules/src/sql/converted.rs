//! Converts the records of lookup tables and backtests to plain JSON.

use std::borrow::Cow;

use bytes::Bytes;
use ottla_connect::config::Props;
use ottla_connect::converter::Converter;
use ottla_connect::data::{RawRecord, SchemaAndValue, Value};
use ottla_connect::error::{ConnectError, ErrorKind};
use ottla_connect_sdk::clients::converters::{self, Context};
use ottla_sql::value::{DataError, Datum};

/// A key or value that may be null, or why it is bad.
pub type Converted<'a> = Result<Option<Cow<'a, [u8]>>, DataError>;

/// Passes bytes through if there is no converter. Its methods fail only while they wait for a schema.
#[derive(Default)]
pub struct ToJson(pub Option<Box<dyn Converter>>);

impl ToJson {
    /// With the converter that this key names, if it is set.
    pub fn new(key: &str, props: &Props, context: &Context) -> Result<ToJson, ConnectError> {
        let converter = props
            .contains_key(key)
            .then(|| converters::build(key, props, context));
        converter.transpose().map(ToJson)
    }

    pub fn value<'a>(&mut self, record: &'a RawRecord) -> Result<Converted<'a>, ConnectError> {
        self.convert(record, record.value.as_ref(), json)
    }

    fn convert<'a>(
        &mut self,
        record: &RawRecord,
        bytes: Option<&'a Bytes>,
        write: fn(&SchemaAndValue) -> Converted<'static>,
    ) -> Result<Converted<'a>, ConnectError> {
        let Some(converter) = &mut self.0 else {
            return Ok(Ok(bytes.map(|bytes| Cow::Borrowed(&bytes[..]))));
        };
        match converter.to_connect_in(record, bytes) {
            Ok(data) => Ok(write(&data)),
            Err(error) if error.kind == ErrorKind::Retriable => Err(error),
            Err(error) => Ok(Err(DataError::new(error.to_string()))),
        }
    }
}

/// A struct with one field, such as Debezium's primary key, stands for that field.
pub fn bare_key(key: &SchemaAndValue) -> Result<Datum, DataError> {
    match &key.value {
        Value::Struct(fields) if fields.values().len() == 1 => {
            Datum::from_described(Some(&fields.schema().fields[0]), &fields.values()[0])
        }
        _ => datum(key),
    }
}

/// A key whose only field is null is no key.
fn key_json(key: &SchemaAndValue) -> Converted<'static> {
    match bare_key(key)? {
        Datum::Null => Ok(None),
        _ => json(key),
    }
}

fn datum(data: &SchemaAndValue) -> Result<Datum, DataError> {
    Datum::from_described(data.schema.as_deref(), &data.value)
}

fn json(data: &SchemaAndValue) -> Converted<'static> {
    let mut json = Vec::new();
    match datum(data)? {
        Datum::Null => return Ok(None),
        Datum::Text(text) => json.extend_from_slice(text.as_bytes()),
        datum => datum.write_json(&mut json),
    }
    Ok(Some(json.into()))
}

/// The converters of a lookup table.
pub struct TableConverters {
    key: ToJson,
    value: ToJson,
}

impl TableConverters {
    pub fn new(
        table: &str,
        props: &Props,
        context: &Context,
    ) -> Result<TableConverters, ConnectError> {
        TableConverters::with(table, |key| ToJson::new(key, props, context))
    }

    /// `build` gets the connector key that names each converter.
    pub fn with<E>(
        table: &str,
        build: impl Fn(&str) -> Result<ToJson, E>,
    ) -> Result<TableConverters, E> {
        let of = |part: &str| build(&format!("sql.table.{table}.{part}.converter"));
        Ok(TableConverters {
            key: of("key")?,
            value: of("value")?,
        })
    }

    /// The key and the value. If the key is missing or bad, it is empty and the value has the error.
    pub fn convert<'a>(
        &mut self,
        record: &'a RawRecord,
    ) -> Result<(Cow<'a, [u8]>, Converted<'a>), ConnectError> {
        let error = match self.key.convert(record, record.key.as_ref(), key_json)? {
            Ok(Some(key)) => return Ok((key, self.value.value(record)?)),
            Ok(None) => DataError::new("the record has no key"),
            Err(error) => error,
        };
        Ok((Cow::default(), Err(error)))
    }
}
