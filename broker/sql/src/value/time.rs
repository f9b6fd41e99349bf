//! Timestamps, dates and intervals as text. All times are in UTC.

use std::fmt;
use std::ops::RangeInclusive;

use chrono::{DateTime, Datelike, NaiveDate};
use ottla_connect::data::{Semantic, Typed, Unit, Value};
use ottla_connect::time::parse_nanos;

pub(crate) const SECOND: i64 = 1000;
pub(crate) const MINUTE: i64 = 60 * SECOND;
pub(crate) const HOUR: i64 = 60 * MINUTE;
pub(crate) const DAY: i64 = 24 * HOUR;

/// The years 0000 to 9999.
pub(crate) const RANGE: RangeInclusive<i64> = -62_167_219_200_000..=253_402_300_799_999;

/// The calendar date of a timestamp.
pub(crate) fn date_of(millis: i64) -> Option<NaiveDate> {
    DateTime::from_timestamp_millis(millis).map(|time| time.date_naive())
}

/// The timestamp at which a date starts.
pub(crate) fn start_of(date: NaiveDate) -> i64 {
    const DAYS_BEFORE_1970: i64 = 719_163;
    (i64::from(date.num_days_from_ce()) - DAYS_BEFORE_1970) * DAY
}

/// Milliseconds since 1970 from ISO 8601 text. Later digits are dropped.
pub(crate) fn parse_timestamp(text: &str) -> Option<i64> {
    millis_of(parse_nanos(text)?)
}

/// Milliseconds from a time of day such as `10:00:00.123456`, a duration without months such as `PT1.5S`, or the text
/// of [`write_interval`]. Later digits are dropped.
pub(super) fn parse_interval(text: &str) -> Option<i64> {
    parse_time_or_duration(text).or_else(|| parse_days_and_time(text))
}

/// `-1 02:03:04.005`. The sign applies to both parts.
fn parse_days_and_time(text: &str) -> Option<i64> {
    let (days, time) = text.split_once(' ')?;
    let sign = match days.chars().next()? {
        '+' => 1,
        '-' => -1,
        _ => return None,
    };
    let time = parse_time_or_duration(time).filter(|millis| (0..DAY).contains(millis))?;
    let days: i64 = days.parse().ok()?;
    days.checked_mul(DAY)?.checked_add(sign * time)
}

fn parse_time_or_duration(text: &str) -> Option<i64> {
    let text = Value::from(text);
    let time = Semantic::Time(Unit::Nanos).read(&text);
    match time.or_else(|_| Semantic::Interval.read(&text)).ok()? {
        Typed::Time(nanos, _) => millis_of(nanos),
        Typed::Interval {
            months: 0,
            days,
            nanos,
        } => days.checked_mul(DAY)?.checked_add(millis_of(nanos)?),
        _ => None,
    }
}

fn millis_of(nanos: i128) -> Option<i64> {
    nanos.div_euclid(Unit::Millis.nanos()).try_into().ok()
}

/// `2026-01-01T10:00:00.123Z`
pub(super) fn iso(millis: i64) -> Typed<'static> {
    Typed::Timestamp(i128::from(millis) * Unit::Millis.nanos(), Unit::Millis)
}

fn time_of_day(millis: i64) -> Typed<'static> {
    Typed::Time(i128::from(millis) * Unit::Millis.nanos(), Unit::Millis)
}

/// `2026-01-01 10:00:00.123`
pub(super) fn write_timestamp(f: &mut fmt::Formatter<'_>, millis: i64) -> fmt::Result {
    let text = iso(millis).to_string();
    f.write_str(&text.trim_end_matches('Z').replace('T', " "))
}

/// `+1 02:03:04.005`, as Flink writes it.
pub(super) fn write_interval(f: &mut fmt::Formatter<'_>, millis: i64) -> fmt::Result {
    write!(
        f,
        "{}{} ",
        if millis < 0 { '-' } else { '+' },
        (millis / DAY).abs()
    )?;
    write!(f, "{}", time_of_day((millis % DAY).abs()))
}
