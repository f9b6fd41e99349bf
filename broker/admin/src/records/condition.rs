//! Tests records with the condition of a SQL WHERE clause.

use std::collections::BTreeMap;

use ottla_sql::expr::Expr;
use ottla_sql::plan::{self, Catalog, Step};
use ottla_sql::value::{self, Column, DataError, Datum};
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};

use super::decode::{Decoded, Part};
use super::format::DataFormat;
use super::view::Payload;
use crate::{Error, Result};

const CHARS_MAX: usize = 10_000;
/// The fields of [`Envelope`]. Any other column is a field of the value.
const ENVELOPE_COLUMNS: [&str; 5] = ["_key", "_value", "_headers", "_partition", "_offset"];

#[derive(Serialize)]
struct Envelope<'a> {
    _key: Option<Box<RawValue>>,
    _value: Option<Box<RawValue>>,
    _headers: BTreeMap<&'a str, Option<String>>,
    _partition: i32,
    _offset: i64,
}

pub(super) struct Condition {
    filters: Vec<Expr>,
    columns: Vec<Column>,
    fields: value::Decoder,
    envelope: value::Decoder,
}

fn is_in_envelope(column: &Column) -> bool {
    ENVELOPE_COLUMNS.contains(&column.path[0].as_str())
}

impl Condition {
    pub fn compile(text: &str) -> Result<Condition> {
        if text.chars().count() > CHARS_MAX {
            return Err(Error::invalid(format!(
                "the condition is longer than {CHARS_MAX} characters"
            )));
        }
        let statement = format!("SELECT TRUE AS found FROM _records WHERE\n{text}");
        let plan = plan::compile(&statement, &Catalog::default()).map_err(|mut error| {
            error.line = error.line.saturating_sub(1).max(1);
            Error::invalid(format!("the condition is invalid: {error}"))
        })?;
        let filters = plan.before.into_iter().map(|step| match step {
            Step::Filter(filter) => Some(filter),
            Step::Lookup(_) => None,
        });
        let filters: Option<Vec<Expr>> = filters.collect();
        let filters = filters.filter(|_| plan.stage.is_none()).ok_or_else(|| {
            Error::invalid("a condition tests one record at a time. For more, use a backtest")
        })?;
        let columns = plan.input.columns;
        let (envelope, fields): (Vec<Column>, Vec<Column>) =
            columns.iter().cloned().partition(is_in_envelope);
        Ok(Condition {
            filters,
            columns,
            fields: value::Decoder::new(&fields, false),
            envelope: value::Decoder::new(&envelope, false),
        })
    }

    /// `formats` are those that decoded the key and the value.
    pub fn test(&self, decoded: &Decoded, formats: [DataFormat; 2]) -> Result<bool, DataError> {
        let (mut fields, mut envelope) = (Vec::new(), Vec::new());
        if !self.columns.iter().all(is_in_envelope)
            && let Some(value) = &decoded.value
        {
            fields = self.fields.json(content(value)?)?;
        }
        if self.columns.iter().any(is_in_envelope) {
            envelope = self.envelope.json(&self.envelope_of(decoded, formats)?)?;
        }
        let (mut fields, mut envelope) = (fields.into_iter(), envelope.into_iter());
        let next = |column: &Column| match is_in_envelope(column) {
            true => envelope.next().unwrap_or_default(),
            false => fields.next().unwrap_or_default(),
        };
        let mut row: Vec<Datum> = self.columns.iter().map(next).collect();
        row.push(
            decoded
                .record
                .timestamp
                .map_or(Datum::Null, Datum::Timestamp),
        );
        for filter in &self.filters {
            if !filter.test(&row)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// A message for each column that no tested record has had.
    pub fn missing(&self) -> impl Iterator<Item = String> {
        let all = self
            .fields
            .missing()
            .into_iter()
            .chain(self.envelope.missing());
        all.map(|missing| missing.to_string())
    }

    fn envelope_of(
        &self,
        decoded: &Decoded,
        formats: [DataFormat; 2],
    ) -> Result<Vec<u8>, DataError> {
        let is_used = |name: &str| self.columns.iter().any(|column| column.path[0] == name);
        let part = |name: &str, part: &Option<Part>, format: DataFormat| {
            let part = part.as_ref().filter(|_| is_used(name));
            part.map(|part| as_json(part, format)).transpose()
        };
        let headers = decoded
            .record
            .headers
            .iter()
            .filter(|_| is_used("_headers"));
        let headers = headers.map(|header| {
            let value = header.value.as_ref();
            let text = value.map(|bytes| Payload::plain(bytes, usize::MAX).text);
            (header.key.as_str(), text)
        });
        let envelope = Envelope {
            _key: part("_key", &decoded.key, formats[0])?,
            _value: part("_value", &decoded.value, formats[1])?,
            _headers: headers.collect(),
            _partition: decoded.record.partition,
            _offset: decoded.record.offset,
        };
        Ok(serde_json::to_vec(&envelope).expect("its map has text keys"))
    }
}

fn content(part: &Part) -> Result<&[u8], DataError> {
    match &part.error {
        Some(error) => Err(DataError::new(error.clone())),
        None => Ok(&part.content),
    }
}

/// Decoded data and JSON objects keep their structure. Anything else is a string.
fn as_json(part: &Part, format: DataFormat) -> Result<Box<RawValue>, DataError> {
    let bytes = content(part)?;
    let is_json =
        part.format.is_some() || format.is_number() || bytes.trim_ascii_start().starts_with(b"{");
    if is_json && let Ok(json) = serde_json::from_slice(bytes) {
        return Ok(json);
    }
    Ok(to_raw_value(&Payload::plain(bytes, usize::MAX).text).expect("it is a string"))
}
