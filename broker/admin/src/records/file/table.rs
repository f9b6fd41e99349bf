//! Reads records from CSV as spreadsheets save it: with any usual separator, title rows and empty rows.

use std::borrow::Cow;
use std::io::{Read, Take};

use csv::{ByteRecord, Reader, ReaderBuilder};
use ottla_base::text::decode;
use ottla_connect::time::{Zone, parse_iso};

use super::RECORD_BYTES_MAX;
use super::cell::unmark;
use super::import::{Keep, Source, content, headers, without_position};
use crate::records::{Content, Draft};

type Result<T> = std::result::Result<T, String>;

/// The columns of an export. A file to import needs only `value`.
pub const COLUMNS: [&str; 8] = [
    "partition",
    "offset",
    "timestamp",
    "key",
    "value",
    "headers",
    "key_encoding",
    "value_encoding",
];
const SEPARATORS: [u8; 4] = *b",;\t|";
const HEADER_ROWS_MAX: usize = 50;

pub struct Table {
    reader: Reader<Take<Source>>,
    /// An unnamed column must be empty.
    names: Vec<String>,
    /// How many have been read, including the latest.
    pub records: u64,
    /// Whether some text was not UTF-8.
    pub is_legacy: bool,
}

fn reader<R: Read>(separator: u8, source: R) -> Reader<R> {
    let mut builder = ReaderBuilder::new();
    builder
        .delimiter(separator)
        .has_headers(false)
        .flexible(true);
    builder.from_reader(source)
}

/// The cells as column names, up to the last one that is not empty.
fn names_of(row: &ByteRecord) -> Vec<String> {
    let padding = |c: char| c.is_whitespace() || matches!(c, '"' | '\u{feff}');
    let name = |cell: &[u8]| {
        decode(cell)
            .trim_matches(padding)
            .to_lowercase()
            .replace(' ', "_")
    };
    let mut names = Vec::from_iter(row.iter().map(name));
    while names.pop_if(|name| name.is_empty()).is_some() {}
    names
}

impl Table {
    /// The header is the first row with a cell `value`.
    pub fn new(sample: &[u8], text: Source) -> Result<Table> {
        let find = |separator: u8| {
            let rows = reader(separator, sample)
                .into_byte_records()
                .take(HEADER_ROWS_MAX);
            let mut rows = rows.flatten().map(|row| names_of(&row)).enumerate();
            let (index, names) =
                rows.find(|(_, names)| names.iter().any(|name| name == "value"))?;
            Some((index, separator, names))
        };
        let headers = SEPARATORS.into_iter().filter_map(find);
        let Some((index, separator, names)) = headers.min_by_key(|(index, ..)| *index) else {
            return Err("the file is neither JSON nor CSV with a column named value".to_owned());
        };
        for (at, name) in names
            .iter()
            .enumerate()
            .filter(|(_, name)| !name.is_empty())
        {
            if names[..at].contains(name) {
                return Err(format!("the file has two columns named {name:?}"));
            }
            if name != "topic" && !COLUMNS.contains(&name.as_str()) {
                return Err(format!(
                    "a record has no place for the column {name:?}. The columns can be {}",
                    COLUMNS.join(", ")
                ));
            }
        }
        let mut table = Table {
            reader: reader(separator, text.take(0)),
            names,
            records: 0,
            is_legacy: false,
        };
        for _ in 0..=index {
            table.next_row()?;
        }
        Ok(table)
    }

    fn next_row(&mut self) -> Result<Option<ByteRecord>> {
        let mut row = ByteRecord::new();
        self.reader.get_mut().set_limit(RECORD_BYTES_MAX);
        let has_row = self
            .reader
            .read_byte_record(&mut row)
            .map_err(|error| error.to_string())?;
        let source = self.reader.get_ref();
        // Every line has a line end, so only an open quote reads past the last one.
        if source.limit() == 0 || has_row && source.get_ref().is_exhausted() {
            return Err(format!(
                "a quote is not closed, or the row is larger than {} MiB",
                RECORD_BYTES_MAX >> 20
            ));
        }
        Ok(has_row.then_some(row))
    }

    pub fn next_record(&mut self, keep: Keep) -> Result<Option<Draft>> {
        self.records += 1;
        while let Some(row) = self.next_row()? {
            let as_names = names_of(&row);
            let is_blank = row.iter().all(|cell| cell.trim_ascii().is_empty());
            // Joined exports repeat their header.
            if is_blank || self.names.len() > 1 && as_names == self.names {
                continue;
            }
            let is_unnamed = |at: usize| self.names.get(at).is_none_or(String::is_empty);
            let mut cells = row.iter().enumerate();
            if row.len() < self.names.len()
                || cells.any(|(at, cell)| is_unnamed(at) && !cell.trim_ascii().is_empty())
            {
                return Err("its cells do not match the header. A cell that contains the separator needs quotes".to_owned());
            }
            let cells = Vec::from_iter(row.iter().map(decode));
            self.is_legacy |= cells.iter().any(|cell| matches!(cell, Cow::Owned(_)));
            return self.draft(&cells, keep).map(Some);
        }
        Ok(None)
    }

    fn draft(&self, cells: &[Cow<str>], keep: Keep) -> Result<Draft> {
        let cell = |name: &str| {
            let at = self.names.iter().position(|known| known == name);
            at.map_or("", |at| &*cells[at])
        };
        let filled = |name: &str| Some(cell(name).trim()).filter(|text| !text.is_empty());
        let part = |name: &str| -> Result<Option<Content>> {
            match (cell(name), filled(&format!("{name}_encoding"))) {
                ("", Some("null")) => Ok(None),
                ("", None) if name == "key" => Ok(None),
                (text, None) => content(name, text.to_owned(), "").map(Some),
                // Only an export has encodings, and only its cells are marked.
                (text, Some(encoding)) => {
                    content(name, unmark(text).to_owned(), encoding).map(Some)
                }
            }
        };
        let partition = filled("partition")
            .filter(|_| keep.partitions)
            .map(str::parse::<i32>);
        let listed = serde_json::from_str(filled("headers").unwrap_or("[]")).map_err(|error| {
            format!(
                "the headers are not JSON such as [{{\"key\": \"a\", \"value\": \"b\"}}]: {}",
                without_position(&error)
            )
        })?;
        Ok(Draft {
            partition: partition
                .transpose()
                .map_err(|_| "the partition is not a whole number")?,
            timestamp: filled("timestamp")
                .filter(|_| keep.timestamps)
                .map(timestamp)
                .transpose()?,
            key: part("key")?,
            value: part("value")?,
            headers: headers(listed)?,
        })
    }
}

/// Refuses a time without a zone, and a number that is too small for milliseconds.
pub(super) fn timestamp(text: &str) -> Result<i64> {
    let iso = text.replacen(' ', "T", 1);
    let has_zone = iso
        .split_once('T')
        .is_some_and(|(_, time)| time.contains(['Z', '+', '-']));
    let millis = text.parse().ok().filter(|_| text.len() >= 12);
    millis.or_else(|| parse_iso(&iso, Zone::UTC).filter(|_| has_zone)).ok_or_else(|| {
        format!(
            "the timestamp {text:?} is neither a time with a zone, such as 2026-03-01T12:00Z, nor Unix \
             milliseconds. Correct it, or import with new timestamps"
        )
    })
}
