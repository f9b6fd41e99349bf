//! The formats that separate records by a delimiter: byte arrays, JSON and Aiven's csv.

use std::collections::BTreeMap;
use std::io::{BufRead, Read};

use bytes::Bytes;
use ottla_connect::data::Value;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::Reader;
use super::found::Loss;
use super::row::{Builder, base64};
use crate::connector::decode::{Input, RECORD_BYTES_MAX, too_large};
use crate::connector::format::Field;
use crate::restore::options::Reading;
use crate::restore::{Result, text};

const NO_VALUES: &str = "the archive has no values: format.output.fields did not include them";

/// The bytes before the next separator, and whether there is one. `None` at the end.
fn until(input: &mut Input, separator: &[u8]) -> Result<Option<(Bytes, bool)>> {
    let last = *separator.last().expect("a separator is not empty");
    let (mut limited, mut piece) = (input.take(RECORD_BYTES_MAX as u64), Vec::new());
    while limited.read_until(last, &mut piece).map_err(text)? > 0 {
        if piece.ends_with(separator) {
            piece.truncate(piece.len() - separator.len());
            return Ok(Some((piece.into(), true)));
        }
    }
    match limited.limit() {
        0 => Err(too_large()),
        _ => Ok((!piece.is_empty()).then(|| (piece.into(), false))),
    }
}

/// Aiven's connector does not end the last line.
fn line(input: &mut Input) -> Result<Option<Bytes>> {
    Ok(until(input, b"\n")?.map(|(line, _)| line))
}

/// For formats that write null as nothing.
fn set_nullable(row: &mut Builder<'_>, part: Field, bytes: Bytes) -> Result<()> {
    row.found.lose(Loss::Empty(part));
    row.set(
        part,
        if bytes.is_empty() {
            Value::Null
        } else {
            Value::Bytes(bytes)
        },
    )
}

pub struct Raw {
    input: Input,
    part: Field,
    separator: Vec<u8>,
}

impl Raw {
    pub fn new(input: Input, part: Field, reading: &Reading) -> Raw {
        let separator = reading.bytes_separator.as_deref().unwrap_or("\n").into();
        Raw {
            input,
            part,
            separator,
        }
    }
}

impl Reader for Raw {
    fn read(&mut self, row: &mut Builder<'_>) -> Result<bool> {
        row.found.lose(Loss::Separator);
        match until(&mut self.input, &self.separator)? {
            None => return Ok(false),
            Some((_, false)) => {
                return Err("it does not end with the separator. Check --bytes-separator".into());
            }
            Some((key, _)) if self.part == Field::Key => set_nullable(row, self.part, key)?,
            Some((value, _)) => row.set(self.part, Value::Bytes(value))?,
        }
        Ok(true)
    }
}

/// A record on each line, also within the array of Aiven's `json`.
pub struct Json {
    input: Input,
    part: Field,
    /// The first record decides.
    is_envelope: Option<bool>,
    is_in_array: bool,
}

#[derive(Deserialize)]
struct JsonHeader<'a> {
    key: String,
    #[serde(borrow)]
    value: &'a RawValue,
}

fn parse<'a, T: Deserialize<'a>>(json: &'a [u8]) -> Result<T> {
    serde_json::from_slice(json).map_err(|error| format!("invalid JSON: {error}"))
}

fn envelope(json: &[u8]) -> Option<Vec<(Field, &RawValue)>> {
    let members: BTreeMap<&str, &RawValue> = serde_json::from_slice(json).ok()?;
    let fields = members
        .into_iter()
        .map(|(name, json)| Some((Field::of(name)?, json)));
    fields
        .collect::<Option<Vec<_>>>()
        .filter(|fields| !fields.is_empty())
}

/// Anything but a string or null keeps its text, and so all its digits. `json` is a part of `line`.
fn json_value(line: &Bytes, json: &RawValue) -> Result<Value> {
    Ok(match json.get().as_bytes() {
        b"null" => Value::Null,
        string @ [b'"', ..] => Value::String(parse(string)?),
        other => Value::Bytes(line.slice_ref(other)),
    })
}

fn set_json(row: &mut Builder<'_>, field: Field, line: &Bytes, json: &RawValue) -> Result<()> {
    match (field, json_value(line, json)?) {
        (Field::Headers, Value::Bytes(list)) => {
            row.found.keep(field);
            for header in parse::<Vec<JsonHeader>>(&list)? {
                row.header(header.key, json_value(line, header.value)?)?;
            }
            Ok(())
        }
        (Field::Offset | Field::Timestamp, Value::Bytes(number)) => {
            row.set(field, Value::Int64(parse(&number)?))
        }
        (_, value @ Value::Bytes(_)) => {
            row.found.lose(Loss::Json(field));
            row.set(field, value)
        }
        (_, value) => row.set(field, value),
    }
}

impl Json {
    pub fn new(input: Input, part: Field, may_be_envelope: bool) -> Json {
        Json {
            input,
            part,
            is_envelope: (!may_be_envelope).then_some(false),
            is_in_array: false,
        }
    }

    fn next_record(&mut self) -> Result<Option<Bytes>> {
        while let Some(line) = line(&mut self.input)? {
            match (line.trim_ascii(), self.is_in_array) {
                (b"[", false) | (b"]", true) => self.is_in_array = !self.is_in_array,
                (b"", _) => {}
                ([json @ .., b','], true) | (json, _) => return Ok(Some(line.slice_ref(json))),
            }
        }
        match self.is_in_array {
            true => Err("the array is not closed".into()),
            false => Ok(None),
        }
    }
}

impl Reader for Json {
    fn read(&mut self, row: &mut Builder<'_>) -> Result<bool> {
        let Some(line) = self.next_record()? else {
            return Ok(false);
        };
        if !*self
            .is_envelope
            .get_or_insert_with(|| envelope(&line).is_some())
        {
            return set_json(row, self.part, &line, parse(&line)?).map(|()| true);
        }
        let fields = envelope(&line)
            .ok_or("it is not a valid envelope. If the archive has none, pass --no-envelope")?;
        if !fields.iter().any(|(field, _)| *field == Field::Value) {
            return Err(NO_VALUES.into());
        }
        for (field, json) in fields {
            set_json(row, field, &line, json)?;
        }
        Ok(true)
    }
}

pub struct Csv(pub Input);

impl Reader for Csv {
    fn read(&mut self, row: &mut Builder<'_>) -> Result<bool> {
        let Some(line) = line(&mut self.0)? else {
            return Ok(false);
        };
        let fields = &row.reading.csv_fields;
        let at = fields
            .iter()
            .position(|field| *field == Field::Value)
            .ok_or(NO_VALUES)?;
        // Only a plain value can contain commas, so the other cells are counted from both ends.
        let is_comma = |byte: &u8| *byte == b',';
        let mut cells = Vec::from_iter(line.splitn(at + 1, is_comma));
        let rest = cells.pop().unwrap_or_default();
        let before = cells.len();
        cells.extend(rest.rsplitn(fields.len() - at, is_comma));
        cells[before..].reverse();
        if cells.len() != fields.len() {
            return Err("it has fewer fields than --csv-fields".into());
        }
        for (field, cell) in fields.iter().zip(cells) {
            set_cell(row, *field, line.slice_ref(cell)).map_err(|why| {
                format!(
                    "{}: {why}. Check --csv-fields and --csv-plain-values",
                    field.name()
                )
            })?;
        }
        Ok(true)
    }
}

fn set_cell(row: &mut Builder<'_>, field: Field, cell: Bytes) -> Result<()> {
    match field {
        Field::Value if row.reading.csv_plain_values => {
            row.found.lose(Loss::Separator);
            set_nullable(row, field, cell)
        }
        Field::Key | Field::Value => set_nullable(row, field, base64(&cell)?),
        _ if cell.is_empty() => row.set(field, Value::Null),
        Field::Offset | Field::Timestamp => {
            let number = String::from_utf8_lossy(&cell).parse().map_err(text)?;
            row.set(field, Value::Int64(number))
        }
        Field::Headers => {
            row.found.keep(field);
            row.found.lose(Loss::NullHeaders);
            for header in str::from_utf8(&cell).map_err(text)?.split_terminator(';') {
                let (name, value) = header.split_once(':').ok_or("expected NAME:VALUE")?;
                let name = String::from_utf8(base64(name.as_bytes())?.into()).map_err(text)?;
                row.header(name, Value::Bytes(base64(value.as_bytes())?))?;
            }
            Ok(())
        }
    }
}
