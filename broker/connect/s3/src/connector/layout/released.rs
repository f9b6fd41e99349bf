//! Paths in the plans of releases up to 6d19166e, which read a field without its logical type.

use ottla_connect::data::{SinkRecord, Value};
use ottla_connect::error::ConnectError;
use ottla_connect::partition::{Nulls, Partitioner, TimestampExtractor, field};
use ottla_connect::time::{Zone, parse_iso};

/// Changes the partitioner so that it gives the record that path, if the returned time is passed as the wall clock.
/// Fails for a record that had no path.
pub fn adapt(
    partitioner: &mut Partitioner,
    record: &SinkRecord,
    now_ms: i64,
) -> Result<i64, ConnectError> {
    let value = &record.value.value;
    let check = |name: &String| match field(value, name, Nulls::Keep) {
        Ok(found @ (Value::Decimal(_) | Value::Bytes(_) | Value::Struct(_)))
            if found.as_i64().is_none() =>
        {
            Err(excluded(name))
        }
        _ => Ok(()),
    };
    match partitioner {
        Partitioner::Default => Ok(now_ms),
        Partitioner::Field { fields, .. } => fields.iter().try_for_each(check).map(|()| now_ms),
        Partitioner::FieldAndTime { fields, time, .. } => {
            fields.iter().try_for_each(|(name, _)| check(name))?;
            adapt(time, record, now_ms)
        }
        Partitioner::TimeBased { extractor, .. } => {
            let TimestampExtractor::RecordField(name) = &*extractor else {
                return Ok(now_ms);
            };
            let time = time_ms(field(value, name, Nulls::UseDefault)?);
            let time = time.ok_or_else(|| excluded(name))?;
            *extractor = TimestampExtractor::Wallclock;
            Ok(time)
        }
    }
}

fn excluded(name: &str) -> ConnectError {
    ConnectError::data(format!(
        "A plan of an earlier release excludes the record, because that release made no path of its field {name}"
    ))
}

fn time_ms(value: &Value) -> Option<i64> {
    match value {
        Value::Timestamp(_) | Value::Date(_) => ottla_connect::partition::time_ms(value),
        Value::Int32(_) | Value::Int64(_) => value.as_i64(),
        Value::Float64(ms) if ms.fract() == 0.0 && ms.abs() < 9e15 => Some(*ms as i64),
        Value::Decimal(ms) => ms.to_i64(),
        Value::String(text) => {
            let (date, time) = text.split_once('T').unwrap_or((text.as_str(), ""));
            let is_strict =
                !date.trim_start().contains([' ', 't', 'Z']) && !time.contains([' ', ',', 'z']);
            parse_iso(text, Zone::UTC).filter(|_| is_strict)
        }
        _ => None,
    }
}
