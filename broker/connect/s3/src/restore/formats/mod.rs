//! Recognises the format of each file, and decodes the files of an object into [`Row`]s.

mod delimited;
mod found;
mod row;
#[cfg(test)]
mod tests;
mod typed;

use std::fs::File;
use std::io::{BufReader, Cursor, Read, Seek};

use prost::Message;

use super::options::Reading;
use super::scratch::{BUFFER_BYTES, Scratch, Span};
use super::{Result, names, text};
use crate::connector::decode::{Input, avro};
use crate::connector::format::Field;
pub use found::Found;
use row::Builder;
pub use row::Row;

/// The tag of a row whose offset is not stored.
pub const NO_OFFSET: i64 = -1;

trait Reader {
    /// Adds the file's part of the next record. False at the end.
    fn read(&mut self, row: &mut Builder<'_>) -> Result<bool>;
}

/// Encoded [`Row`]s, each tagged with its offset.
pub struct Rows {
    pub span: Span,
    pub count: u64,
    /// The first and the last one, if the format stores them.
    pub offsets: Option<(i64, i64)>,
}

/// `files` are the names and contents of one object's files.
pub fn decode(
    files: Vec<(String, File)>,
    reading: &Reading,
    rows_max: u64,
) -> Result<(Rows, Found)> {
    let (mut builder, mut readers) = (Builder::new(reading), Vec::new());
    for (name, file) in files {
        let opened = open(&name, file, reading);
        let (format, reader) = opened.map_err(|why| format!("object {name}: {why}"))?;
        builder.found.format.get_or_insert(format);
        readers.push((name, reader));
    }
    let (mut scratch, mut body) = (Scratch::new()?, Vec::new());
    let (mut count, mut offsets) = (0, None::<(i64, i64)>);
    while count < rows_max {
        let mut parts = 0;
        for (name, reader) in &mut readers {
            let read = reader.read(&mut builder);
            parts += usize::from(
                read.map_err(|why| format!("record {} of object {name}: {why}", count + 1))?,
            );
        }
        let name = &readers[0].0;
        if parts == 0 {
            break;
        } else if parts < readers.len() {
            let hint = builder.found.split_hint();
            return Err(format!(
                "object {name} and its keys or headers have different numbers of records{hint}"
            ));
        }
        let row = builder.take();
        offsets = match (offsets, row.offset) {
            (None, None) => None,
            (None, Some(offset)) if count == 0 => Some((offset, offset)),
            (Some((first, last)), Some(offset)) if offset > last => Some((first, offset)),
            _ => return Err(format!("the offsets in object {name} do not ascend")),
        };
        body.clear();
        row.encode(&mut body).map_err(text)?;
        scratch.push(row.offset.unwrap_or(NO_OFFSET), &body)?;
        count += 1;
    }
    let span = scratch.take_span()?;
    Ok((
        Rows {
            span,
            count,
            offsets,
        },
        builder.found,
    ))
}

fn magic(input: &mut impl Read) -> Result<Vec<u8>> {
    let mut start = Vec::new();
    input.take(4).read_to_end(&mut start).map_err(text)?;
    Ok(start)
}

/// The name of the file's format, and its reader.
fn open(name: &str, mut file: File, reading: &Reading) -> Result<(&'static str, Box<dyn Reader>)> {
    let (part, is_confluent) = (names::part(name), names::is_confluent(name));
    let may_be_envelope = !is_confluent && !reading.no_envelope;
    let unpacked = name.strip_suffix(".gz").or(name.strip_suffix(".zst"));
    let has = |extension: &str| unpacked.unwrap_or(name).ends_with(extension);
    // Raw values can begin with anything, so only the name counts.
    let is_bytes = (part != Field::Headers && has(&reading.bytes_extension))
        || (is_confluent && ![".json", ".avro", ".parquet"].into_iter().any(has));
    let start = magic(&mut file)?;
    file.rewind().map_err(text)?;
    let mut input: Box<dyn Read> = match &start[..] {
        _ if is_bytes && unpacked.is_none() => Box::new(file),
        b"PAR1" => {
            return Ok((
                "Parquet",
                Box::new(typed::Parquet::open(file, part, may_be_envelope)?),
            ));
        }
        [0x1f, 0x8b, ..] => Box::new(flate2::read::MultiGzDecoder::new(file)),
        [0x28, 0xb5, 0x2f, 0xfd] => Box::new(zstd::Decoder::new(file).map_err(text)?),
        b"\x82SNA" => {
            return Err(
                "Snappy streams are not supported. Restore from a decompressed copy".into(),
            );
        }
        _ => Box::new(file),
    };
    let start = magic(&mut input)?;
    let input = Cursor::new(start.clone()).chain(input);
    let input: Input = Box::new(BufReader::with_capacity(BUFFER_BYTES, input));
    let may_be_csv = !is_confluent && !reading.csv_fields.is_empty();
    let begins_with_value =
        may_be_csv && reading.csv_plain_values && reading.csv_fields[0] == Field::Value;
    let is_json = matches!(start[..], [] | [b'{' | b'[' | b'"', ..]) && !begins_with_value;
    if is_bytes {
        Ok((
            "byte array",
            Box::new(delimited::Raw::new(input, part, reading)),
        ))
    } else if start == avro::MAGIC {
        Ok((
            "Avro",
            Box::new(typed::Avro(avro::Container::open(input)?, part)),
        ))
    } else if has(".avro") || has(".parquet") {
        Err("it is not in the format that its name says".into())
    } else if may_be_csv && !is_json {
        Ok(("csv", Box::new(delimited::Csv(input))))
    } else if is_json || has(".json") || !may_be_envelope {
        Ok((
            "JSON",
            Box::new(delimited::Json::new(input, part, may_be_envelope)),
        ))
    } else {
        Err("its format is not known. For csv, pass the connector's format.output.fields as --csv-fields".into())
    }
}
