//! Confluent's partitioners.

use super::TimestampExtractor;
use super::extractor::{Nulls, described_field};
use super::naming::ESCAPED_SLASH;
use crate::data::{SinkRecord, Typed, Value};
use crate::error::ConnectError;
use crate::time::{Pattern, Zone};

#[derive(Clone, Debug)]
pub enum Partitioner {
    /// `partition=3`
    Default,
    /// `country=fr/city=paris`
    Field {
        fields: Vec<String>,
        delimiter: String,
    },
    /// `year=2026/month=11`, by the slice of time that the record's time lies in.
    TimeBased {
        pattern: Pattern,
        duration_ms: i64,
        zone: Zone,
        extractor: TimestampExtractor,
    },
    /// `country=fr/year=2026/month=11`: directories by field, then those of `time`.
    FieldAndTime {
        /// The path of each field, and what precedes its value: `country=`, or nothing.
        fields: Vec<(String, String)>,
        delimiter: String,
        time: Box<Partitioner>,
    },
}

/// Hive's directory name for an empty value.
const EMPTY_VALUE: &str = "__HIVE_DEFAULT_PARTITION__";

impl Partitioner {
    /// Whether a record always gets the same path.
    pub fn is_stable(&self) -> bool {
        self.extractor().is_none_or(TimestampExtractor::is_stable)
    }

    /// The source of the time in the path, if the path has one.
    pub fn extractor(&self) -> Option<&TimestampExtractor> {
        match self {
            Partitioner::TimeBased { extractor, .. } => Some(extractor),
            Partitioner::FieldAndTime { time, .. } => time.extractor(),
            Partitioner::Default | Partitioner::Field { .. } => None,
        }
    }

    /// The encoded partition of a record.
    pub fn encode(&self, record: &SinkRecord, now_ms: i64) -> Result<String, ConnectError> {
        self.encode_with(record, now_ms, Nulls::Keep)
    }

    /// As [`Partitioner::encode`], but a null field takes its schema's default, and is an error without one. Plans of
    /// the first release were made this way.
    pub fn encode_without_nulls(
        &self,
        record: &SinkRecord,
        now_ms: i64,
    ) -> Result<String, ConnectError> {
        self.encode_with(record, now_ms, Nulls::UseDefault)
    }

    fn encode_with(
        &self,
        record: &SinkRecord,
        now_ms: i64,
        nulls: Nulls,
    ) -> Result<String, ConnectError> {
        match self {
            Partitioner::Default => Ok(format!("partition={}", record.partition)),
            Partitioner::Field { fields, delimiter } => {
                let mut path = String::new();
                for (i, name) in fields.iter().enumerate() {
                    if i > 0 {
                        path.push_str(delimiter);
                    }
                    path.push_str(name);
                    path.push('=');
                    path.push_str(&field_text(record, name, nulls)?);
                }
                Ok(path)
            }
            Partitioner::TimeBased {
                pattern,
                duration_ms,
                zone,
                extractor,
            } => {
                let time = extractor.extract(record, now_ms)?;
                let path = zone
                    .slice_start(time, *duration_ms)
                    .and_then(|start| pattern.format(start, *zone));
                path.ok_or_else(|| {
                    ConnectError::data(format!("The time {time} ms is out of range"))
                })
            }
            Partitioner::FieldAndTime {
                fields,
                delimiter,
                time,
            } => {
                let mut path = String::new();
                for (name, label) in fields {
                    let text = field_text(record, name, nulls)?;
                    path.push_str(label);
                    // Without a label, these values would start with an empty directory name.
                    match text.strip_prefix('/') {
                        Some(rest) if label.is_empty() => path.extend([ESCAPED_SLASH, rest]),
                        None if label.is_empty() && text.is_empty() => path.push_str(EMPTY_VALUE),
                        _ => path.push_str(&text),
                    }
                    path.push_str(delimiter);
                }
                let time = time.encode(record, now_ms)?;
                let directories = time.split('/').filter(|part| !part.is_empty());
                path.extend(directories.flat_map(|part| ["/", part]).skip(1));
                Ok(path)
            }
        }
    }
}

/// Integers, booleans, strings and nulls make paths. So does a logical type, by its text unless it is carried as one
/// of those.
fn field_text(record: &SinkRecord, name: &str, nulls: Nulls) -> Result<String, ConnectError> {
    let (schema, value) = described_field(&record.value.value, name, nulls)?;
    let text = match value {
        Value::Null if nulls == Nulls::Keep => Some("null".to_owned()),
        Value::String(_)
        | Value::Boolean(_)
        | Value::Date(_)
        | Value::Time(_)
        | Value::Timestamp(_) => value.to_text(),
        other => match (other.as_i64(), Typed::of(schema, other)) {
            (Some(number), _) => Some(number.to_string()),
            (_, Ok(Typed::Plain(_)) | Err(_)) => None,
            // A JSON number without a schema has many notations.
            (_, Ok(typed)) => schema.map(|_| typed.to_string()),
        },
    };
    text.ok_or_else(|| {
        let kind = value.type_name();
        ConnectError::data(format!(
            "Error encoding partition: field {name} of type {kind} cannot be part of a path"
        ))
    })
}
