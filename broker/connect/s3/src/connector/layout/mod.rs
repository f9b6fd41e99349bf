//! How records become objects: which output a record goes to, what the files are called, and what they contain.
//!
//! | file | contents |
//! | --- | --- |
//! | `config.rs` | the layout of Confluent's and of Aiven's keys |
//! | `described.rs` | the files of an object whose records have given schemas |
//! | `released.rs` | the paths in plans of earlier releases |

mod config;
mod described;
mod released;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::sync::Arc;

use ottla_connect::audit::hex;
use ottla_connect::data::SinkRecord;
use ottla_connect::error::ConnectError;
use ottla_connect::partition::{MAX_KEY_BYTES, Naming, before_file};
use sha2::{Digest, Sha256};

use super::evolution::Compatibility;
use super::format::Field;
use super::parquet::first_release_rejects;
use described::{Cache, FileKind, Variant};
pub use described::{Described, Encoding};

/// S3-compatible stores that keep objects in a file system reject longer path segments.
const SEGMENT_BYTES_MAX: usize = 255;
/// A shortened segment keeps its start, which has the field's name, and its end, which has the offset and extension.
const KEPT_START_BYTES: usize = 160;
const KEPT_END_BYTES: usize = 64;
/// Precedes the file name of replayed dead letters, whose offsets are those of the replay topic.
const REPLAYED: &str = "replayed+";

/// What happens to a record with a null value.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Tombstones {
    Fail,
    Skip,
    /// Skipped, with a dead letter.
    Report,
    /// Written among the other records.
    Inline,
    /// Only its key and headers are written, in this directory.
    Separate(String),
}

/// Where the directory `schema_name=NAME` goes, with the directory delimiter.
#[derive(Clone, Debug)]
enum SchemaDirectory {
    None,
    Before(String),
    After(String),
}

#[derive(Clone)]
pub struct Layout {
    pub naming: Naming,
    pub compatibility: Compatibility,
    /// The value's file comes first.
    files: Vec<Arc<FileKind>>,
    tombstones: Tombstones,
    schema_directory: SchemaDirectory,
    /// Whether records with different key schemas, or value schemas, go into different objects.
    by_key_schema: bool,
    by_value_schema: bool,
    /// Whether `rotate.interval.ms` is set.
    rotates_by_time: bool,
    /// Whether the store may limit the length of path segments.
    short_segments: bool,
    /// Whether it completes a plan of an earlier release.
    is_released: bool,
    /// `None` in the layout of the first revision itself.
    first_revision: Option<Box<Layout>>,
    cache: Cache,
}

impl Layout {
    /// The outputs, schema numbers, names and record errors of the first release, for completing its plans.
    pub fn first_revision(&self) -> Layout {
        let first = self.first_revision.as_deref().unwrap_or(self);
        first.second_revision()
    }

    /// The same for release 6d19166e, whose column types and paths decide which records are bad.
    pub fn second_revision(&self) -> Layout {
        Layout {
            files: self.files.iter().map(|f| f.carried().into()).collect(),
            is_released: true,
            cache: Cache::default(),
            ..self.clone()
        }
    }

    /// For a connector that an earlier release has run, which keeps its column types.
    pub fn existing(&self) -> Layout {
        Layout {
            files: self.files.iter().map(|f| f.existing().into()).collect(),
            cache: Cache::default(),
            ..self.clone()
        }
    }

    /// Whether [`Layout::existing`] differs from this one.
    pub fn uses_default_types(&self) -> bool {
        let mut encodings = self.files.iter().map(|file| &file.encoding);
        encodings.any(|each| matches!(each, Encoding::Parquet(.., types) if types.is_default))
    }

    fn is_first_revision(&self) -> bool {
        self.first_revision.is_none()
    }

    /// How values are stored.
    pub fn value_encoding(&self) -> &Encoding {
        &self.files[0].encoding
    }

    /// Whether an object consists of more than the file of its values.
    pub fn has_companions(&self) -> bool {
        self.files.len() > 1
    }

    /// The files of the record's object, or `None` if the record is skipped.
    pub fn describe(&mut self, record: &SinkRecord) -> Result<Option<Described>, ConnectError> {
        let is_tombstone = record.value.value.is_null();
        let mut files = &self.files[..];
        match &self.tombstones {
            _ if !is_tombstone => {}
            Tombstones::Skip => return Ok(None),
            Tombstones::Report => return Err(ConnectError::data("Skipping null value record.")),
            Tombstones::Fail => {
                return Err(ConnectError::data(
                    "Null valued records are not writeable with current behavior.on.null.values 'fail'",
                ));
            }
            Tombstones::Inline => {}
            Tombstones::Separate(_) => files = &files[1..],
        }
        let without_values = files.len() < self.files.len();
        let by_value = self.by_value_schema && !without_values;
        let schemas = [
            record.key.schema.as_ref().filter(|_| self.by_key_schema),
            record.value.schema.as_ref().filter(|_| by_value),
        ];
        let variant = Variant {
            without_values,
            untyped_null_key: self.by_key_schema
                && schemas[0].is_none()
                && record.key.value.is_null(),
            untyped_null_value: is_tombstone
                && schemas[1].is_none()
                && files[0].has_columns_of(Field::Value),
        };
        if self.is_first_revision() && (variant.untyped_null_key || variant.untyped_null_value) {
            return Err(ConnectError::data(
                "Parquet needs a schema, and a null key or value has none",
            ));
        }
        let was_rejected = |field, schema: Option<_>| {
            files[0].has_columns_of(field) && schema.is_some_and(first_release_rejects)
        };
        if self.is_first_revision()
            && (was_rejected(Field::Key, schemas[0]) || was_rejected(Field::Value, schemas[1]))
        {
            return Err(ConnectError::data(
                "A plan of version 0.1 excludes structs without fields and decimals with a negative scale",
            ));
        }
        self.cache.get(record, files, schemas, variant).map(Some)
    }

    /// The part of its object's name that does not depend on the object's first offset.
    pub fn output(&self, record: &SinkRecord, now_ms: i64) -> Result<String, ConnectError> {
        let Naming::Confluent { partitioner, .. } = &self.naming else {
            return self.naming.output(record, now_ms);
        };
        if let Tombstones::Separate(directory) = &self.tombstones
            && record.value.value.is_null()
        {
            return Ok(directory.clone());
        }
        let mut partitioner = Cow::Borrowed(partitioner);
        let now_ms = match self.is_released {
            true => released::adapt(partitioner.to_mut(), record, now_ms)?,
            false => now_ms,
        };
        if self.is_first_revision() {
            return partitioner.encode_without_nulls(record, now_ms);
        }
        let path = partitioner.encode(record, now_ms)?;
        let schema_name = || {
            let schema = record.value.schema.as_ref();
            schema
                .and_then(|schema| schema.name.as_deref())
                .unwrap_or("null")
        };
        let output = match &self.schema_directory {
            SchemaDirectory::None => path,
            SchemaDirectory::Before(delimiter) => {
                format!("schema_name={}{delimiter}{path}", schema_name())
            }
            SchemaDirectory::After(delimiter) => {
                format!("{path}{delimiter}schema_name={}", schema_name())
            }
        };
        // The sink uses control characters as markers in outputs.
        if output.bytes().any(|byte| byte.is_ascii_control()) {
            return Err(ConnectError::data(format!(
                "The path {:?} has a control character",
                abbreviated(&output)
            )));
        }
        Ok(output)
    }

    /// The time that `rotate.interval.ms` measures: that of the path if it has one, as in Confluent's sink.
    pub fn rotation_time(&self, record: &SinkRecord, now_ms: i64) -> Option<i64> {
        let extractor = match &self.naming {
            Naming::Confluent { partitioner, .. } if self.rotates_by_time => {
                partitioner.extractor()
            }
            _ => None,
        };
        extractor.map_or(record.timestamp, |extractor| {
            extractor.extract(record, now_ms).ok()
        })
    }

    /// The names of the files of the output's object that begins at offset `first`. `topics` are the record's topic
    /// after and before the transforms. An error is the record's: the store would reject the name.
    pub fn names(
        &self,
        topics: (&str, &str),
        partition: i32,
        output: &str,
        first: i64,
        is_replay: bool,
        described: &Described,
    ) -> Result<Vec<String>, ConnectError> {
        let name = |extension| {
            let name = self
                .naming
                .object(topics, partition, output, first, extension)?;
            let name = if is_replay {
                before_file(&name, REPLAYED)
            } else {
                name
            };
            match self.fault(&name) {
                None if self.short_segments => {
                    Ok(name.split('/').map(shortened).collect::<Vec<_>>().join("/"))
                }
                None => Ok(name),
                Some(fault) => Err(ConnectError::data(format!(
                    "The object's name {:?} {fault}",
                    abbreviated(&name)
                ))),
            }
        };
        described.extensions().map(name).collect()
    }

    /// What some stores reject in a name that [`Naming::object`] accepts.
    fn fault(&self, name: &str) -> Option<String> {
        if name.len() > MAX_KEY_BYTES {
            Some(format!("has more than {MAX_KEY_BYTES} bytes"))
        } else if self.is_first_revision() {
            None
        } else if name
            .split(['/', '\\'])
            .any(|segment| matches!(segment.trim(), "." | ".."))
        {
            Some("has a path segment . or ..".into())
        } else if name.contains(['\u{fffe}', '\u{ffff}']) {
            Some("has a character that a bucket listing cannot represent".into())
        } else {
            None
        }
    }
}

fn abbreviated(text: &str) -> String {
    format!("{text:.200}")
}

/// Replaces the middle of a segment that is too long with the segment's hash.
fn shortened(segment: &str) -> Cow<'_, str> {
    if segment.len() <= SEGMENT_BYTES_MAX {
        return segment.into();
    }
    let start = &segment[..segment.floor_char_boundary(KEPT_START_BYTES)];
    let end = &segment[segment.ceil_char_boundary(segment.len() - KEPT_END_BYTES)..];
    format!("{start}-{:.24}-{end}", hex(&Sha256::digest(segment))).into()
}
