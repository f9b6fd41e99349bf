//! Reads and writes ISO 8601 dates, times and durations to the nanosecond, in any year.

use std::fmt;

pub(crate) const SECOND: i128 = 1_000_000_000;
pub(crate) const MINUTE: i128 = 60 * SECOND;
pub(crate) const HOUR: i128 = 60 * MINUTE;
pub(crate) const DAY: i128 = 24 * HOUR;

/// The calendar repeats after 400 years.
const DAYS_PER_ERA: i64 = 146_097;
/// From 0000-03-01 to 1970-01-01. In a year that starts in March, the leap day comes last.
const DAYS_BEFORE_1970: i64 = 719_468;

/// Days since 1970, if the date exists.
pub(crate) fn days_of(year: i64, month: i64, day: i64) -> Option<i64> {
    if !(1..=12).contains(&month) || !(1..=31).contains(&day) {
        return None;
    }
    let march_year = year - i64::from(month < 3);
    let (era, years) = (march_year.div_euclid(400), march_year.rem_euclid(400));
    let in_year = (153 * ((month + 9) % 12) + 2) / 5 + day - 1;
    let in_era = years * 365 + years / 4 - years / 100 + in_year;
    let days = era * DAYS_PER_ERA + in_era - DAYS_BEFORE_1970;
    (day <= 28 || date_of(days) == (year, month, day)).then_some(days)
}

pub(crate) fn date_of(days: i64) -> (i64, i64, i64) {
    let days = days + DAYS_BEFORE_1970;
    let (era, in_era) = (days.div_euclid(DAYS_PER_ERA), days.rem_euclid(DAYS_PER_ERA));
    let years = (in_era - in_era / 1460 + in_era / 36_524 - in_era / (DAYS_PER_ERA - 1)) / 365;
    let in_year = in_era - (years * 365 + years / 4 - years / 100);
    let from_march = (5 * in_year + 2) / 153;
    let month = (from_march + 2) % 12 + 1;
    let day = in_year - (153 * from_march + 2) / 5 + 1;
    (era * 400 + years + i64::from(month < 3), month, day)
}

struct Reader<'a>(&'a [u8]);

impl Reader<'_> {
    /// A number of `least` to `most` digits, which must be at most 18.
    fn number(&mut self, least: usize, most: usize) -> Option<i64> {
        let digits = self.0.iter().take(most).take_while(|b| b.is_ascii_digit());
        let (count, value) = digits.fold((0, 0), |(count, value), digit| {
            (count + 1, value * 10 + i64::from(digit - b'0'))
        });
        self.0 = &self.0[count..];
        (count >= least).then_some(value)
    }

    /// Consumes the next byte if it is one of `choices`.
    fn accept(&mut self, choices: &[u8]) -> Option<u8> {
        let (first, rest) = self.0.split_first()?;
        choices.contains(first).then(|| {
            self.0 = rest;
            *first
        })
    }

    fn sign(&mut self) -> Option<i64> {
        self.accept(b"+-").map(|b| if b == b'-' { -1 } else { 1 })
    }

    fn date(&mut self) -> Option<i64> {
        let year = match self.sign() {
            Some(sign) => sign * self.number(4, 9)?,
            None => self.number(4, 4)?,
        };
        self.accept(b"-")?;
        let month = self.number(1, 2)?;
        self.accept(b"-")?;
        days_of(year, month, self.number(1, 2)?)
    }

    /// The nanoseconds after a decimal point, if one follows. Later digits are dropped.
    fn fraction(&mut self) -> Option<i128> {
        if self.accept(b".,").is_none() {
            return Some(0);
        }
        let before = self.0.len();
        let nanos = self.number(1, 9)? * 10_i64.pow((9 + self.0.len() - before) as u32);
        while self.accept(b"0123456789").is_some() {}
        Some(nanos.into())
    }

    /// With any number of hours. A leap second runs into the next minute.
    fn time(&mut self) -> Option<i128> {
        let hour = self.number(1, 12)?;
        self.accept(b":")?;
        let minute = self.number(1, 2).filter(|minute| *minute < 60)?;
        let mut nanos = i128::from(hour) * HOUR + i128::from(minute) * MINUTE;
        if self.accept(b":").is_some() {
            let second = self.number(1, 2).filter(|second| *second <= 60)?;
            nanos += i128::from(second) * SECOND + self.fraction()?;
        }
        Some(nanos)
    }

    /// The remaining text as seconds east of UTC. The inner `None` is an empty text.
    fn offset(mut self) -> Option<Option<i32>> {
        self.accept(b" ");
        match self.0 {
            b"" => return Some(None),
            b"Z" | b"z" | b"UTC" => return Some(Some(0)),
            _ => {}
        }
        let sign = self.sign()?;
        let least = if self.0.len() == 1 { 1 } else { 2 };
        let mut seconds = self.number(least, 2).filter(|hours| *hours < 24)? * 3600;
        for weight in [60, 1] {
            if !self.0.is_empty() {
                self.accept(b":");
                seconds += self.number(2, 2).filter(|part| *part < 60)? * weight;
            }
        }
        self.0.is_empty().then_some(Some((sign * seconds) as i32))
    }
}

/// Reads `2026-01-31[(T| )10:00[:00[.123456789]]][Z|+01:00]`: nanoseconds since 1970 on that clock, and its offset.
pub(crate) fn read_date_time(text: &str) -> Option<(i128, Option<i32>)> {
    let mut reader = Reader(text.as_bytes().trim_ascii());
    let mut nanos = i128::from(reader.date()?) * DAY;
    let has_time = reader.accept(b"Tt ").is_some();
    if has_time && reader.0.first().is_some_and(u8::is_ascii_digit) {
        nanos += reader.time().filter(|time| *time < DAY + SECOND)?;
    } else if !has_time && !matches!(reader.0, b"" | b"Z") {
        // `2026-01-31-10` is more likely an hour than an offset.
        return None;
    }
    Some((nanos, reader.offset()?))
}

/// Nanoseconds since 1970 from an ISO 8601 date, or date and time. A space may replace the `T`. Without an offset
/// it is in UTC.
pub fn parse_nanos(text: &str) -> Option<i128> {
    let (local, offset) = read_date_time(text)?;
    Some(local - i128::from(offset.unwrap_or(0)) * SECOND)
}

/// Reads `[-]10:00[:00[.123456789]][Z|+01:00]`: nanoseconds since midnight, and the offset.
pub(crate) fn read_time(text: &str) -> Option<(i128, Option<i32>)> {
    let mut reader = Reader(text.as_bytes().trim_ascii());
    let sign = i128::from(reader.sign().unwrap_or(1));
    Some((sign * reader.time()?, reader.offset()?))
}

/// Reads `P1Y2M3DT4H5M6.7S`, in which each part may be absent or negative: months, days and nanoseconds.
pub(crate) fn read_duration(text: &str) -> Option<(i64, i64, i128)> {
    let mut reader = Reader(text.as_bytes());
    reader.accept(b"P")?;
    let (mut months, mut days, mut nanos) = (0, 0, 0);
    // The letters that may still follow.
    let mut letters: &[u8] = b"YMD";
    let mut in_time = false;
    loop {
        if !in_time && reader.accept(b"T").is_some() {
            (in_time, letters) = (true, b"HMS");
        }
        let sign = reader.sign().unwrap_or(1);
        let count = sign * reader.number(1, 17)?;
        let fraction = i128::from(sign) * reader.fraction()?;
        let letter = reader.accept(letters)?;
        letters = &letters[letters.iter().position(|other| *other == letter)? + 1..];
        match (letter, in_time) {
            (b'S', _) => nanos += i128::from(count) * SECOND + fraction,
            _ if fraction != 0 => return None,
            (b'Y', _) => months += count * 12,
            (b'M', false) => months += count,
            (b'D', _) => days += count,
            (b'H', _) => nanos += i128::from(count) * HOUR,
            _ => nanos += i128::from(count) * MINUTE,
        }
        if reader.0.is_empty() {
            return Some((months, days, nanos));
        }
    }
}

/// A year outside 0000 to 9999 has a sign.
pub(crate) fn write_date(f: &mut fmt::Formatter<'_>, days: i64) -> fmt::Result {
    match date_of(days) {
        (year @ 0..=9999, month, day) => write!(f, "{year:04}-{month:02}-{day:02}"),
        (year, month, day) => write!(f, "{year:+05}-{month:02}-{day:02}"),
    }
}

/// With `digits` after the point. MySQL's times can be negative, and longer than a day.
pub(crate) fn write_time(f: &mut fmt::Formatter<'_>, nanos: i128, digits: usize) -> fmt::Result {
    let (sign, nanos) = (if nanos < 0 { "-" } else { "" }, nanos.abs());
    let (hour, minute, second) = (nanos / HOUR, nanos / MINUTE % 60, nanos / SECOND % 60);
    let fraction = nanos % SECOND / 10_i128.pow(9 - digits as u32);
    write!(
        f,
        "{sign}{hour:02}:{minute:02}:{second:02}.{fraction:0digits$}"
    )
}

pub(crate) fn write_offset(f: &mut fmt::Formatter<'_>, seconds: i32) -> fmt::Result {
    if seconds == 0 {
        return f.write_str("Z");
    }
    let (sign, seconds) = (if seconds < 0 { '-' } else { '+' }, seconds.abs());
    write!(f, "{sign}{:02}:{:02}", seconds / 3600, seconds / 60 % 60)?;
    match seconds % 60 {
        0 => Ok(()),
        rest => write!(f, ":{rest:02}"),
    }
}

/// `P14M3DT4.005S`, or `PT4.005S` without months and days.
pub(crate) fn write_duration(
    f: &mut fmt::Formatter<'_>,
    months: i64,
    days: i64,
    nanos: i128,
) -> fmt::Result {
    f.write_str("P")?;
    for (count, letter) in [(months, 'M'), (days, 'D')] {
        if count != 0 {
            write!(f, "{count}{letter}")?;
        }
    }
    let (sign, nanos) = (if nanos < 0 { "-" } else { "" }, nanos.abs());
    let fraction = format!(".{:09}", nanos % SECOND);
    let fraction = fraction.trim_end_matches('0').trim_end_matches('.');
    write!(f, "T{sign}{}{fraction}S", nanos / SECOND)
}

#[cfg(test)]
mod tests {
    use chrono::{Datelike, NaiveDate};
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn the_calendar_agrees_with_chrono() {
        for days in (-800_000..3_000_000).step_by(13) {
            let date = NaiveDate::from_num_days_from_ce_opt(days + 719_163).unwrap();
            let (year, month, day) = (date.year().into(), date.month().into(), date.day().into());
            assert_eq!(date_of(days.into()), (year, month, day));
            assert_eq!(days_of(year, month, day), Some(days.into()));
        }
        assert_eq!(days_of(2100, 2, 29), None);
    }

    #[test]
    fn every_notation_of_a_time_is_read() {
        let ten = 1_769_853_600 * SECOND;
        for (text, nanos) in [
            ("2026-01-31", ten - 10 * HOUR),
            ("2026-01-31Z", ten - 10 * HOUR),
            ("2026-01-31T10:00", ten),
            (" 2026-01-31 10:00:00 UTC ", ten),
            ("2026-01-31t11:30:00,5+0130", ten + SECOND / 2),
            ("2026-01-31T05:00:00.1234567891-05", ten + 123_456_789),
            ("2026-01-30T24:00:00Z", ten - 10 * HOUR),
            ("+10000-01-01T00:00:00Z", 253_402_300_800 * SECOND),
        ] {
            assert_eq!(parse_nanos(text), Some(nanos), "{text}");
        }
        for text in [
            "",
            "26-01-31",
            "2026-02-30",
            "2026-01-31-10",
            "2026-01-31T24:01",
            "2026-01-31T10:00:00.",
            "2026-01-31T10:00+25",
        ] {
            assert_eq!(parse_nanos(text), None, "{text}");
        }
    }

    #[test]
    fn mutated_text_never_panics() {
        let mut random = StdRng::seed_from_u64(1);
        for sample in [
            "+999999999-12-31T23:59:60.123456789+23:59:59",
            "24:00:00.000000000-15:59",
            "P999999999999999Y-2M3DT999999999999999H5M-6.5S",
        ] {
            for _ in 0..20_000 {
                let mut bytes = sample.as_bytes().to_vec();
                for _ in 0..random.random_range(1..4) {
                    let (from, to) = (0..bytes.len(), 0..bytes.len());
                    let byte = bytes[random.random_range(from)];
                    match (random.random_range(0..3), random.random_range(to)) {
                        (0, at) => bytes[at] = byte,
                        (1, at) => bytes.insert(at, byte),
                        (_, at) => drop(bytes.remove(at)),
                    }
                }
                let text = String::from_utf8(bytes).unwrap();
                let read = [
                    parse_nanos(&text).is_some(),
                    read_time(&text).is_some(),
                    read_duration(&text).is_some(),
                ];
                assert!(read.iter().filter(|is_read| **is_read).count() <= 1);
            }
        }
    }
}
