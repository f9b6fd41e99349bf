//! Converts the records of lookup tables and backtests to plain JSON.

use std::borrow::Cow;

use bytes::Bytes;
use ottla_connect::config::Props;
use ottla_connect::converter::Converter;
use ottla_connect::data::{RawRecord, Value};
use ottla_connect::error::{ConnectError, ErrorKind};
use ottla_connect_sdk::clients::converters::{self, Context};
use ottla_sql::value::{DataError, Datum, ObjectWriter};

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
        write: fn(&Value) -> Converted<'static>,
    ) -> Result<Converted<'a>, ConnectError> {
        let Some(converter) = &mut self.0 else {
            return Ok(Ok(bytes.map(|bytes| Cow::Borrowed(&bytes[..]))));
        };
        match converter.to_connect_in(record, bytes) {
            Ok(data) => Ok(write(&data.value)),
            Err(error) if error.kind == ErrorKind::Retriable => Err(error),
            Err(error) => Ok(Err(DataError::new(error.to_string()))),
        }
    }
}

/// A struct with one field, such as Debezium's primary key, stands for that field.
pub fn bare_key(key: &Value) -> &Value {
    match key {
        Value::Struct(fields) if fields.iter().count() == 1 => {
            fields.iter().next().map_or(key, |field| field.2)
        }
        key => key,
    }
}

/// The only field of a struct keeps its name, and the value of [`bare_key`]: a time in microseconds stays a number.
fn key_json(key: &Value) -> Converted<'static> {
    let Value::Struct(fields) = key else {
        return json(key);
    };
    let mut fields = fields.iter();
    let (Some((name, _, value)), None) = (fields.next(), fields.next()) else {
        return json(key);
    };
    let (value, mut json) = (Datum::from_connect(value)?, Vec::new());
    let mut object = ObjectWriter::new(&mut json);
    object.field(name, &value);
    object.finish();
    Ok((!value.is_null()).then(|| json.into()))
}

fn json(value: &Value) -> Converted<'static> {
    let mut json = Vec::new();
    match Datum::from_connect(value)? {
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
