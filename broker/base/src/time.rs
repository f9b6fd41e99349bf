//! The system clock and ISO 8601 timestamps.

use std::time::{SystemTime, UNIX_EPOCH};

use chrono::{DateTime, Datelike, NaiveDateTime};

/// The years that are written and read: what fits four digits, and what chrono can reckon with.
pub const YEARS: std::ops::RangeInclusive<i32> = -9999..=9999;

/// Milliseconds since 1970.
pub fn now_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |d| i64::try_from(d.as_millis()).unwrap_or(i64::MAX))
}

/// In UTC, if the year can be written.
pub fn naive(time_ms: i64) -> Option<NaiveDateTime> {
    let time = DateTime::from_timestamp_millis(time_ms)?.naive_utc();
    // A day's room for the zone.
    YEARS.contains(&time.year()).then_some(time)
}

/// `2026-11-23T13:05:00.000Z`
pub fn iso_timestamp(ms: i64) -> String {
    match naive(ms) {
        Some(time) => time.format("%Y-%m-%dT%H:%M:%S%.3fZ").to_string(),
        None => ms.to_string(),
    }
}

/// `2026-11-23 13:05:00.000 UTC`
pub fn utc_text(ms: i64) -> String {
    iso_timestamp(ms).replace('T', " ").replace('Z', " UTC")
}

/// `from TIME until TIME`, or the half that is set.
pub fn describe_range(since: Option<i64>, until: Option<i64>) -> Option<String> {
    let bounds = [("from", since), ("until", until)].into_iter();
    let parts = bounds.filter_map(|(word, time)| Some(format!("{word} {}", utc_text(time?))));
    parts.reduce(|first, second| format!("{first} {second}"))
}
