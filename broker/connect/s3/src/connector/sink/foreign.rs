//! Compares a file with the one of its name that another program wrote. Confluent's and Aiven's connectors upload before
//! they commit, so a connector that continues from their offsets can meet their last files.

use std::io::{BufRead, BufReader, Read};

use bytes::{Buf, Bytes};
use ottla_connect::converter::write_json;
use ottla_connect::data::{Unit, Value};

use crate::connector::decode::avro::{Container, MAGIC};
use crate::connector::decode::parquet::Rows;
use crate::connector::decode::{Input, RECORD_BYTES_MAX, Result, text};
use crate::connector::format::JSON;

/// Gives each record as a line, and then `None`.
type Lines = Box<dyn FnMut() -> Result<Option<Vec<u8>>>>;

/// Whether the files have the same records in the same order. Compression, the order of fields and the units of
/// timestamps may differ. Blocks.
pub fn has_same_records(own: Bytes, found: Bytes) -> Result<bool> {
    if own == found {
        return Ok(true);
    }
    let (mut own, mut found) = (lines(own)?, lines(found)?);
    loop {
        match (own()?, found()?) {
            (None, None) => return Ok(true),
            (Some(a), Some(b)) if a == b || json(&a).is_some_and(|a| Some(a) == json(&b)) => {}
            _ => return Ok(false),
        }
    }
}

/// The lines of Aiven's array end with a comma.
fn json(line: &[u8]) -> Option<serde_json::Value> {
    serde_json::from_slice(line.strip_suffix(b",").unwrap_or(line)).ok()
}

fn line(value: Value) -> Result<Vec<u8>> {
    let mut line = Vec::new();
    write_json(None, &value, JSON, &mut line).map_err(text)?;
    Ok(line)
}

fn lines(file: Bytes) -> Result<Lines> {
    let unpacked: Box<dyn Read> = match file.first_chunk::<4>().copied() {
        Some([b'P', b'A', b'R', b'1']) => {
            let nanos = |count: i64, unit: Unit| {
                Value::String((i128::from(count) * unit.nanos()).to_string())
            };
            let mut rows = Rows::open(file, nanos)?;
            return Ok(Box::new(move || {
                rows.read()?.map(|row| line(Value::Map(row))).transpose()
            }));
        }
        Some([0x1f, 0x8b, ..]) => Box::new(flate2::read::MultiGzDecoder::new(file.reader())),
        Some([0x28, 0xb5, 0x2f, 0xfd]) => {
            Box::new(zstd::Decoder::new(file.reader()).map_err(text)?)
        }
        _ => Box::new(file.reader()),
    };
    let mut input: Input = Box::new(BufReader::new(unpacked));
    if input.fill_buf().map_err(text)?.starts_with(MAGIC) {
        let mut container = Container::open(input)?;
        return Ok(Box::new(move || container.read()?.map(line).transpose()));
    }
    Ok(Box::new(move || {
        // A longer line is compared in pieces.
        let (mut limited, mut line) = ((&mut input).take(RECORD_BYTES_MAX as u64), Vec::new());
        let length = limited.read_until(b'\n', &mut line).map_err(text)?;
        line.pop_if(|last| *last == b'\n');
        Ok((length > 0).then_some(line))
    }))
}
