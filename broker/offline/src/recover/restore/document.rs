//! The file format of inventories and plans: one JSON object each, with a checksum of its content.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ottla_proto::metadata::{self, Image, MetadataRecord};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use uuid::Uuid;

use super::RestoreError;

pub trait Document: Serialize + DeserializeOwned {
    const FORMAT: &'static str;
}

#[derive(Serialize, Deserialize)]
#[serde(expecting = "an object with format, crc32 and content")]
struct Envelope {
    format: String,
    /// Of the content as this program writes it, so that reformatting does no harm.
    crc32: u32,
    content: Box<RawValue>,
}

fn seal<T: Document>(document: &T) -> Envelope {
    let content =
        serde_json::value::to_raw_value(document).expect("all keys are numbers or strings");
    Envelope {
        format: T::FORMAT.to_owned(),
        crc32: crc32fast::hash(content.get().as_bytes()),
        content,
    }
}

/// One line.
pub fn encode<T: Document>(document: &T) -> String {
    serde_json::to_string(&seal(document)).expect("the content is JSON") + "\n"
}

/// Reads one or more concatenated documents.
pub fn decode<T: Document>(bytes: &[u8]) -> Result<Vec<T>, String> {
    let expected = T::FORMAT;
    let malformed = |error| format!("not a complete {expected} file: {error}");
    let mut documents = Vec::new();
    for envelope in serde_json::Deserializer::from_str(&text(bytes)).into_iter() {
        let envelope: Envelope = envelope.map_err(malformed)?;
        if envelope.format != expected {
            return Err(format!(
                "its format is {:.40}, but {expected} is expected",
                envelope.format
            ));
        }
        let document = serde_json::from_str(envelope.content.get()).map_err(malformed)?;
        if seal(&document).crc32 != envelope.crc32 {
            return Err("checksum mismatch: the file is corrupt or was edited".to_owned());
        }
        documents.push(document);
    }
    match documents.is_empty() {
        true => Err("the file is empty".to_owned()),
        false => Ok(documents),
    }
}

/// Windows PowerShell redirects output as UTF-16, or adds a byte order mark.
fn text(bytes: &[u8]) -> String {
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => {
            let units = rest
                .as_chunks::<2>()
                .0
                .iter()
                .copied()
                .map(u16::from_le_bytes);
            String::from_utf16_lossy(&units.collect::<Vec<_>>()).into()
        }
        _ => String::from_utf8_lossy(bytes),
    };
    text.replace('\u{feff}', "")
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct DirectoryId(pub Uuid);

impl TryFrom<String> for DirectoryId {
    type Error = uuid::Error;

    fn try_from(text: String) -> Result<DirectoryId, uuid::Error> {
        text.parse().map(DirectoryId)
    }
}

impl From<DirectoryId> for String {
    fn from(id: DirectoryId) -> String {
        id.0.to_string()
    }
}

/// A metadata image, as the records of its snapshot in base64.
#[derive(Clone, Serialize, Deserialize)]
pub struct EncodedImage {
    offset: i64,
    records: Vec<String>,
}

impl EncodedImage {
    pub fn new(offset: i64, records: &[MetadataRecord]) -> EncodedImage {
        let records = records
            .iter()
            .map(|record| STANDARD.encode(metadata::encode(record)));
        EncodedImage {
            offset,
            records: records.collect(),
        }
    }

    pub fn decode(&self) -> Result<Arc<Image>, RestoreError> {
        let decode = || -> Result<_, Box<dyn std::error::Error>> {
            let mut records = Vec::with_capacity(self.records.len());
            for text in &self.records {
                records.push(metadata::decode(&STANDARD.decode(text)?)?);
            }
            Ok(metadata::restore(self.offset, &records)?)
        };
        decode().map_err(|error| RestoreError::Metadata(error.to_string()))
    }
}
