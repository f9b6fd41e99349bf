//! Reads the records of a file, one at a time. The content shows whether it is JSON or CSV.

use std::io::{self, BufRead, BufReader, Read};

use ottla_base::text::Text;
use ottla_connect::data::RawHeader;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;
use serde_json::value::RawValue;

use super::RECORD_BYTES_MAX;
use super::table::{Table, timestamp};
use crate::records::{Content, Draft, exact};
use crate::{Error, Result};

const SAMPLE_BYTES: usize = 64 << 10;
const LEGACY_WARNING: &str = "the file is not UTF-8, so it is read as Windows-1252. If it is in another encoding, \
                              save it as CSV UTF-8";

pub(super) type Source = Text<BufReader<Box<dyn Read + Send>>>;

/// What the records keep of the file, beside their keys, values and headers.
#[derive(Clone, Copy, Debug)]
pub struct Keep {
    pub partitions: bool,
    pub timestamps: bool,
}

pub struct Import {
    rows: Rows,
    keep: Keep,
}

enum Rows {
    Json(Objects),
    Csv(Table),
}

fn unreadable(error: io::Error) -> Error {
    Error::invalid(format!("cannot read the file: {error}"))
}

impl Import {
    /// Also reads gzip and zstd, so the file's size does not limit the amount of data.
    pub fn decompressing(mut file: impl Read + Send + 'static, keep: Keep) -> Result<Import> {
        let mut magic = Vec::new();
        let read = file.by_ref().take(4).read_to_end(&mut magic);
        read.map_err(unreadable)?;
        let whole = io::Cursor::new(magic.clone()).chain(file);
        match magic[..] {
            [0x1f, 0x8b, ..] => Import::new(flate2::read::MultiGzDecoder::new(whole), keep),
            [0x28, 0xb5, 0x2f, 0xfd] => {
                Import::new(zstd::Decoder::new(whole).map_err(unreadable)?, keep)
            }
            _ => Import::new(whole, keep),
        }
    }

    pub fn new(mut file: impl Read + Send + 'static, keep: Keep) -> Result<Import> {
        let (mut start, mut sample) = (Vec::new(), Vec::new());
        let read = file
            .by_ref()
            .take(SAMPLE_BYTES as u64)
            .read_to_end(&mut start);
        read.map_err(unreadable)?;
        if let [b'P', b'K', 3, 4, ..]
        | [0x1f, 0x8b, ..]
        | [0x28, 0xb5, 0x2f, 0xfd, ..]
        | [0xd0, 0xcf, 0x11, 0xe0, ..] = start[..]
        {
            return Err(Error::invalid(
                "the file is a workbook or is compressed. Save it as CSV, or unpack it",
            ));
        }
        // The sample may end within a character.
        let _ = Text::new(&start[..]).and_then(|mut text| text.read_to_end(&mut sample));
        let whole: Box<dyn Read + Send> = Box::new(io::Cursor::new(start).chain(file));
        let text = Text::new(BufReader::with_capacity(SAMPLE_BYTES, whole)).map_err(unreadable)?;
        let rows = match sample.trim_ascii_start() {
            [] | [b'{' | b'[', ..] => Rows::Json(Objects {
                text,
                line: 1,
                next_line: 1,
                is_in_array: false,
            }),
            _ => Rows::Csv(Table::new(&sample, text.keeping_line_ends()).map_err(Error::invalid)?),
        };
        Ok(Import { rows, keep })
    }

    /// `None` at the end.
    pub fn next_record(&mut self) -> Result<Option<Draft>> {
        let draft = match &mut self.rows {
            Rows::Json(objects) => objects.next_record(self.keep),
            Rows::Csv(table) => table.next_record(self.keep),
        };
        let draft = draft.map_err(|cause| self.locate(Error::invalid(cause)))?;
        Ok(draft.map(|draft| Draft {
            partition: draft.partition.filter(|_| self.keep.partitions),
            timestamp: draft
                .timestamp
                .filter(|time| self.keep.timestamps && *time >= 0),
            ..draft
        }))
    }

    /// Adds the position of the latest record.
    pub fn locate(&self, error: Error) -> Error {
        let place = match &self.rows {
            Rows::Json(objects) => format!("line {}", objects.line),
            Rows::Csv(table) => format!("record {}", table.records),
        };
        Error::new(error.kind, format!("{place} of the file: {error}"))
    }

    pub fn warning(&self) -> Option<String> {
        matches!(&self.rows, Rows::Csv(table) if table.is_legacy).then(|| LEGACY_WARNING.to_owned())
    }
}

/// JSON objects, one after another or in an array.
struct Objects {
    text: Source,
    /// Where the latest object begins.
    line: usize,
    next_line: usize,
    is_in_array: bool,
}

impl Objects {
    fn next_record(&mut self, keep: Keep) -> Result<Option<Draft>, String> {
        loop {
            self.line = self.next_line;
            let buffer = self.text.fill_buf().map_err(|error| error.to_string())?;
            match buffer.first() {
                None if self.is_in_array => return Err("the array is not closed".to_owned()),
                None => return Ok(None),
                Some(b'{') => break,
                Some(b'\n') => self.next_line += 1,
                Some(b'[') if !self.is_in_array => self.is_in_array = true,
                Some(b']') if self.is_in_array => self.is_in_array = false,
                // Joined files have a byte order mark each.
                Some(b' ' | b'\t' | b',' | 0xef | 0xbb | 0xbf) => {}
                Some(_) => return Err("expected a JSON object".to_owned()),
            }
            self.text.consume(1);
        }
        let mut limited = self.text.by_ref().take(RECORD_BYTES_MAX);
        let raw =
            Box::<RawValue>::deserialize(&mut serde_json::Deserializer::from_reader(&mut limited));
        let raw = raw.map_err(|error| match limited.limit() {
            0 => format!("the record is larger than {} MiB", RECORD_BYTES_MAX >> 20),
            _ => format!("invalid JSON: {}", without_position(&error)),
        })?;
        self.next_line += raw.get().matches('\n').count();
        let object: Object = serde_json::from_str(raw.get()).map_err(|error| {
            format!(
                "{}. A record is an object such as {{\"key\": \"a\", \"value\": \"b\"}}",
                without_position(&error)
            )
        })?;
        Ok(Some(Draft {
            partition: object.partition,
            timestamp: match object.timestamp.filter(|_| keep.timestamps) {
                None => None,
                Some(Value::Number(ms)) if ms.is_i64() => ms.as_i64(),
                Some(Value::String(text)) => Some(timestamp(&text)?),
                Some(other) => Some(timestamp(&other.to_string())?),
            },
            key: json_content("key", object.key, object.key_format)?,
            value: json_content("value", Some(object.value), object.value_format)?,
            headers: headers(object.headers.unwrap_or_default())?,
        }))
    }
}

/// The position is within one record, not in the file.
pub(super) fn without_position(error: &serde_json::Error) -> String {
    let text = error.to_string();
    text.rsplit_once(" at line ")
        .map_or(&text[..], |(cause, _)| cause)
        .to_owned()
}

/// The fields of a [`super::JsonLine`].
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Object {
    #[serde(rename = "topic")]
    _topic: Option<IgnoredAny>,
    #[serde(rename = "offset")]
    _offset: Option<IgnoredAny>,
    partition: Option<i32>,
    timestamp: Option<Value>,
    key: Option<Box<RawValue>>,
    key_format: Option<Origin>,
    value: Box<RawValue>,
    value_format: Option<Origin>,
    headers: Option<Vec<Header>>,
}

#[derive(Deserialize)]
struct Origin {
    encoding: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Header {
    key: String,
    value: Option<Box<RawValue>>,
    value_format: Option<Origin>,
}

pub(super) fn headers(headers: Vec<Header>) -> Result<Vec<RawHeader>, String> {
    let convert = |Header {
                       key,
                       value,
                       value_format,
                   }: Header|
     -> Result<RawHeader, String> {
        let origin = value_format.filter(|_| value.is_some());
        let value = json_content("header", value, origin)?
            .map(|(Content::Text(bytes) | Content::Decoded(bytes) | Content::Stored(bytes))| bytes);
        Ok(RawHeader { key, value })
    };
    headers.into_iter().map(convert).collect()
}

/// A string is the text itself, and other JSON is sent as it is written.
fn json_content(
    name: &str,
    json: Option<Box<RawValue>>,
    origin: Option<Origin>,
) -> Result<Option<Content>, String> {
    let encoding = origin.map(|origin| origin.encoding).unwrap_or_default();
    let json = json.as_deref().map_or("null", RawValue::get);
    let text = match encoding.as_str() {
        "" | "text" | "base64" if json == "null" => return Ok(None),
        "" | "text" | "base64" if json.starts_with('"') => {
            serde_json::from_str(json).map_err(|error| without_position(&error))?
        }
        _ => json.to_owned(),
    };
    content(name, text, &encoding).map(Some)
}

pub(super) fn content(name: &str, text: String, encoding: &str) -> Result<Content, String> {
    match encoding {
        "" | "text" => Ok(Content::Text(text.into())),
        "base64" => match exact::base64(&text) {
            Ok(bytes) => Ok(Content::Stored(bytes.into())),
            Err(cause) => Err(format!("cannot read the {name}: {cause}")),
        },
        "avro" | "protobuf" | "json_schema" => Ok(Content::Decoded(text.into())),
        _ => Err(format!(
            "the {name} has the unknown encoding {encoding:?}. Expected text or base64"
        )),
    }
}
