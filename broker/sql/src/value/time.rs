//! Timestamps, dates and intervals as text. All times are in UTC.

use std::fmt;
use std::ops::RangeInclusive;

use chrono::{DateTime, Datelike, NaiveDate};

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

struct Reader<'a>(&'a [u8]);

impl Reader<'_> {
    /// Exactly `count` digits with a value of at most `max`.
    fn number(&mut self, count: usize, max: i64) -> Option<i64> {
        let (digits, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        let append =
            |value: i64, b: &u8| b.is_ascii_digit().then(|| value * 10 + i64::from(b - b'0'));
        digits
            .iter()
            .try_fold(0, append)
            .filter(|value| *value <= max)
    }

    /// Consumes the next byte if it is one of `choices`.
    fn accept(&mut self, choices: &[u8]) -> Option<u8> {
        let (first, rest) = self
            .0
            .split_first()
            .filter(|(first, _)| choices.contains(first))?;
        self.0 = rest;
        Some(*first)
    }

    fn date(&mut self) -> Option<i64> {
        let year = self.number(4, 9999)?;
        self.accept(b"-")?;
        let month = self.number(2, 12)?;
        self.accept(b"-")?;
        let day = self.number(2, 31)?;
        NaiveDate::from_ymd_opt(year as i32, month as u32, day as u32).map(start_of)
    }

    fn time_of_day(&mut self) -> Option<i64> {
        let mut millis = self.number(2, 23)? * HOUR;
        self.accept(b":")?;
        millis += self.number(2, 59)? * MINUTE;
        if self.accept(b":").is_some() {
            millis += self.number(2, 59)? * SECOND;
            if self.accept(b".,").is_some() {
                millis += self.number(1, 9)? * 100;
                let mut weight = 10;
                while let Some(digit) = self.accept(b"0123456789") {
                    millis += i64::from(digit - b'0') * weight;
                    weight /= 10;
                }
            }
        }
        Some(millis)
    }

    /// The remaining text as an offset from UTC.
    fn offset(mut self) -> Option<i64> {
        self.accept(b" ");
        if matches!(self.0, b"" | b"Z" | b"z" | b"UTC") {
            return Some(0);
        }
        let sign = if self.accept(b"+-")? == b'-' { -1 } else { 1 };
        let mut millis = self.number(2, 18)? * HOUR;
        if !self.0.is_empty() {
            self.accept(b":");
            millis += self.number(2, 59)? * MINUTE;
        }
        self.0.is_empty().then_some(sign * millis)
    }
}

/// Reads `2026-01-01[(T| )10:00[:00[.123]][Z|+01:00]]`. Digits after the millisecond are dropped.
pub(crate) fn parse_timestamp(text: &str) -> Option<i64> {
    let mut reader = Reader(text.as_bytes().trim_ascii());
    let date = reader.date()?;
    if reader.0.is_empty() {
        return Some(date);
    }
    reader.accept(b"Tt ")?;
    Some(date + reader.time_of_day()? - reader.offset()?)
}

pub(super) fn write_date(f: &mut fmt::Formatter<'_>, days: i64) -> fmt::Result {
    match date_of(days.saturating_mul(DAY)) {
        Some(date) => write!(
            f,
            "{:04}-{:02}-{:02}",
            date.year(),
            date.month(),
            date.day()
        ),
        None => write!(f, "{days}"),
    }
}

fn write_time_of_day(f: &mut fmt::Formatter<'_>, millis: i64) -> fmt::Result {
    let (hour, minute, second) = (millis / HOUR, millis / MINUTE % 60, millis / SECOND % 60);
    write!(
        f,
        "{hour:02}:{minute:02}:{second:02}.{:03}",
        millis % SECOND
    )
}

pub(super) fn write_timestamp(
    f: &mut fmt::Formatter<'_>,
    millis: i64,
    separator: char,
) -> fmt::Result {
    write_date(f, millis.div_euclid(DAY))?;
    write!(f, "{separator}")?;
    write_time_of_day(f, millis.rem_euclid(DAY))
}

/// `+1 02:03:04.005`, as Flink writes it.
pub(super) fn write_interval(f: &mut fmt::Formatter<'_>, millis: i64) -> fmt::Result {
    write!(
        f,
        "{}{} ",
        if millis < 0 { '-' } else { '+' },
        (millis / DAY).abs()
    )?;
    write_time_of_day(f, (millis % DAY).abs())
}

/// Displays a timestamp as `2026-01-01T10:00:00.123Z`.
pub(super) struct Iso(pub(super) i64);

impl fmt::Display for Iso {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_timestamp(f, self.0, 'T')?;
        f.write_str("Z")
    }
}
