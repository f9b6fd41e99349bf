//! Writes records to a file.

use ottla_base::time::iso_timestamp;
use ottla_connect::data::RawRecord;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::cell::mark;
use super::line::JsonLine;
use super::table::COLUMNS;
use crate::records::browse::{UPDATE_INTERVAL, offset_count};
use crate::records::{Decoded, Decoder, Encoding, Event, Filter, Part, Payload, Reader, Search};
use crate::{Cluster, Result, Warnings};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum FileFormat {
    /// The stored bytes.
    Jsonl,
    /// The decoded text.
    Csv,
}

impl FileFormat {
    /// What precedes the first record. Excel needs the byte order mark to read UTF-8.
    pub fn header(self) -> String {
        match self {
            FileFormat::Jsonl => String::new(),
            FileFormat::Csv => format!("\u{feff}{}\r\n", COLUMNS.join(",")),
        }
    }

    /// Includes the line end.
    pub fn line(self, decoded: &Decoded) -> String {
        let record = decoded.record;
        match self {
            FileFormat::Jsonl => {
                let line = JsonLine::of(&Decoded::stored(record));
                serde_json::to_string(&line).expect("it has no maps") + "\n"
            }
            FileFormat::Csv => {
                let [(key, key_encoding), (value, value_encoding)] =
                    [&decoded.key, &decoded.value].map(|part| cells(part.as_ref()));
                let headers = Decoded {
                    record,
                    key: None,
                    value: None,
                };
                let time = record.timestamp.map(iso_timestamp).unwrap_or_default();
                let RawRecord {
                    partition, offset, ..
                } = record;
                let headers = quote(&JsonLine::of(&headers).headers());
                format!(
                    "{partition},{offset},{time},{key},{value},{headers},{key_encoding},{value_encoding}\r\n"
                )
            }
        }
    }
}

fn quote(text: &str) -> String {
    format!("\"{}\"", text.replace('"', "\"\""))
}

/// The text and the encoding.
fn cells(part: Option<&Part>) -> (String, &'static str) {
    let Some(part) = part else {
        return (String::new(), "null");
    };
    let payload = Payload::of(part, usize::MAX);
    let encoding = match payload.encoding {
        Encoding::Text => "text",
        Encoding::Base64 => "base64",
        Encoding::Avro => "avro",
        Encoding::Protobuf => "protobuf",
        Encoding::JsonSchema => "json_schema",
    };
    (quote(&mark(payload.text)), encoding)
}

/// The next part of the file, and the progress since the first.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct ExportUpdate {
    pub text: String,
    pub records: u64,
    pub scanned: i64,
    pub total: i64,
    pub warnings: Warnings,
}

/// All matches of a search, oldest first in each partition.
pub struct Export {
    search: Search,
    reader: Reader,
    filter: Filter,
    format: FileFormat,
    bytes_max: usize,
    bytes: usize,
    update: ExportUpdate,
    is_done: bool,
}

impl Export {
    /// The file ends with a warning before it exceeds `bytes_max`.
    pub async fn open(
        cluster: &Cluster,
        decoder: Decoder,
        search: Search,
        format: FileFormat,
        bytes_max: usize,
    ) -> Result<Export> {
        let (mut reader, filter) = search.open(cluster, decoder).await?;
        let ranges = reader.unassign();
        let update = ExportUpdate {
            text: format.header(),
            total: offset_count(&ranges),
            warnings: search.hidden(cluster).await,
            ..ExportUpdate::default()
        };
        reader.assign(ranges);
        Ok(Export {
            search,
            reader,
            filter,
            format,
            bytes_max,
            bytes: update.text.len(),
            update,
            is_done: false,
        })
    }

    /// Scans for a moment. Returns `None` after the file is complete.
    pub async fn next(&mut self) -> Result<Option<ExportUpdate>> {
        if self.is_done {
            return Ok(None);
        }
        let due = Instant::now() + UPDATE_INTERVAL;
        while !self.is_done && Instant::now() < due {
            match self.reader.next().await? {
                Some(Event::Records(records)) => self.append(&records).await,
                Some(Event::Skipped(message)) => self.update.warnings.add(message),
                Some(Event::Failed(_, error)) => return Err(error),
                None => {
                    self.update.scanned = self.update.total;
                    self.is_done = true;
                }
            }
        }
        if self.is_done {
            self.reader.check_topic().await?;
            for warning in self.filter.warnings() {
                self.update.warnings.add(warning);
            }
        }
        Ok(Some(ExportUpdate {
            text: std::mem::take(&mut self.update.text),
            ..self.update.clone()
        }))
    }

    async fn append(&mut self, records: &[RawRecord]) {
        for record in records {
            self.update.scanned += 1;
            if !self.search.is_in_time(record) {
                continue;
            }
            let Some(decoded) = self.filter.select(record).await else {
                continue;
            };
            let line = self.format.line(&decoded);
            self.bytes += line.len();
            if self.bytes > self.bytes_max {
                let others = std::mem::take(&mut self.update.warnings);
                self.update.warnings.add(format!(
                    "the file is incomplete: it reached the limit of {} MiB. Narrow the search, or use \
                     `ottla topic consume --export`",
                    self.bytes_max >> 20
                ));
                for warning in others.iter() {
                    self.update.warnings.add(warning.clone());
                }
                self.is_done = true;
                return;
            }
            self.update.text += &line;
            self.update.records += 1;
        }
    }
}
