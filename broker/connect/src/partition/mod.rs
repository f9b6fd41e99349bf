//! Which output a record goes to, and what its objects are called.
//!
//! An *output* is what records of one topic-partition are gathered under: the encoded partition of
//! Confluent's partitioners, or what Aiven's template gives. Each output has one object open at a time.

mod extractor;
mod index_name;
mod naming;
mod partitioner;
mod template;

pub use extractor::{Nulls, TimestampExtractor, described_field, field, time_ms};
pub use index_name::{IndexName, IndexNameError};
pub use naming::{MAX_KEY_BYTES, Naming, before_file, object_key};
pub use partitioner::Partitioner;
pub use template::{Template, TemplateError};

use crate::config::{Settings, classes};
use crate::error::ConnectError;
use crate::time::{Dialect, Locale, Pattern, Zone};

pub(crate) const HOUR_MS: i64 = 3_600_000;
const DAY_MS: i64 = 24 * HOUR_MS;

/// The partitioner that the keys of [`crate::config::tables::storage::PARTITIONING`] describe.
pub fn partitioner(settings: &Settings) -> Result<Partitioner, ConnectError> {
    let delimiter = settings.required_text("directory.delim");
    let class = classes::simple_name(settings.required_text("partitioner.class"));
    let format = settings.required_text("path.format");
    let duration = settings.long("partition.duration.ms");
    let time_based = |format: &str, duration: i64| {
        let locale = settings.required_text("locale");
        let locale = if locale.is_empty() {
            Locale::english()
        } else {
            locale
                .parse()
                .map_err(|e| ConnectError::config(format!("locale: {e}")))?
        };
        let zone = settings.required_text("timezone");
        let zone = if zone.is_empty() {
            Zone::UTC
        } else {
            zone.parse()
                .map_err(|e| ConnectError::config(format!("timezone: {e}")))?
        };
        let pattern = Pattern::parse(format, Dialect::Joda, &locale)
            .map_err(|e| ConnectError::config(format!("path.format: {e}")))?;
        Ok(Partitioner::TimeBased {
            pattern,
            duration_ms: duration,
            zone,
            extractor: extractor(settings)?,
        })
    };
    let by_path_format = || {
        let missing = match (duration < 1, format.is_empty()) {
            (true, _) => "partition.duration.ms, a positive number of milliseconds",
            (false, true) => "path.format",
            (false, false) => return time_based(format, duration),
        };
        Err(ConnectError::config(format!("{class} needs {missing}")))
    };
    match class {
        "DefaultPartitioner" => Ok(Partitioner::Default),
        "FieldPartitioner" => match settings.list("partition.field.name") {
            [] => Err(ConnectError::config(
                "FieldPartitioner needs partition.field.name",
            )),
            fields => Ok(Partitioner::Field {
                fields: fields.to_vec(),
                delimiter: delimiter.to_owned(),
            }),
        },
        "DailyPartitioner" => {
            let format = format!("'year'=YYYY{delimiter}'month'=MM{delimiter}'day'=dd");
            time_based(&format, DAY_MS)
        }
        "HourlyPartitioner" => {
            let format =
                format!("'year'=YYYY{delimiter}'month'=MM{delimiter}'day'=dd{delimiter}'hour'=HH");
            time_based(&format, HOUR_MS)
        }
        "TimeBasedPartitioner" => by_path_format(),
        "FieldAndTimeBasedPartitioner" => Ok(Partitioner::FieldAndTime {
            fields: labelled_fields(settings)?,
            delimiter: delimiter.to_owned(),
            time: Box::new(by_path_format()?),
        }),
        other => Err(ConnectError::config(format!(
            "partitioner.class {other} is not supported: use DefaultPartitioner, FieldPartitioner, \
             TimeBasedPartitioner, DailyPartitioner, HourlyPartitioner or FieldAndTimeBasedPartitioner"
        ))),
    }
}

/// The fields of FieldAndTimeBasedPartitioner, each with the text before its value.
fn labelled_fields(settings: &Settings) -> Result<Vec<(String, String)>, ConnectError> {
    let label = |name: &str| match name {
        "" => String::new(),
        name => format!("{name}="),
    };
    let fields = settings.list("partition.field.name");
    match (fields, settings.required_text("partition.field")) {
        ([], "") => Err(ConnectError::config(
            "FieldAndTimeBasedPartitioner needs partition.field.name",
        )),
        ([], field) => {
            let label = label(settings.required_text("partition.name"));
            Ok(vec![(field.to_owned(), label)])
        }
        (fields, _) => {
            let labelled = settings.boolean("partition.field.format.path");
            let with_label =
                |name: &String| (name.clone(), label(if labelled { name } else { "" }));
            Ok(fields.iter().map(with_label).collect())
        }
    }
}

fn extractor(settings: &Settings) -> Result<TimestampExtractor, ConnectError> {
    let name = settings.required_text("timestamp.extractor");
    let simple = classes::simple_name(name);
    match simple.strip_suffix("TimestampExtractor").unwrap_or(simple) {
        "Wallclock" | "WallClock" => Ok(TimestampExtractor::Wallclock),
        "Record" => Ok(TimestampExtractor::Record),
        "RecordField" => Ok(TimestampExtractor::RecordField(
            settings.required_text("timestamp.field").to_owned(),
        )),
        _ => Err(ConnectError::config(format!(
            "timestamp.extractor {name} is not supported: use Wallclock, Record or RecordField"
        ))),
    }
}

#[cfg(test)]
mod tests;
