//! Dates as spreadsheets format them. The engine itself reads ISO 8601.

use std::sync::LazyLock;

use chrono::{Month, NaiveDate};
use clap::ValueEnum;
use regex::Regex;

const DAY_MS: f64 = 86_400_000.0;
/// The serial number of 1970-01-01.
const SERIAL_EPOCH: f64 = 25_569.0;

static LOCAL_DATE: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r"(?x)^
        (?<a>[0-9]{1,4}|[A-Za-z]{3,9}) (?<separator>[-/.\ ])\ ?
        (?<b>[0-9]{1,2}|[A-Za-z]{3,9}) [-/.,\ ]\ ?
        (?<c>[0-9]{1,4})
        (?: (?:T|,?\ +)
            (?<hour>[0-9]{1,2}) : (?<minute>[0-9]{2})
            (?: : (?<second>[0-9]{2}) (?:[.,](?<fraction>[0-9]{1,9}))? )?
            (?: [\ \u{a0}\u{202f}]? (?<half>[AaPp])[Mm] )?
            \ ? (?: Z | UTC | GMT | (?<zone>[-+][0-9]{2}) :? (?<zone_minutes>[0-5][0-9])? )?
        )?$";
    Regex::new(pattern).expect("the pattern is valid")
});

/// The order of day and month in 01/02/2026.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum DateOrder {
    /// Day first.
    Dmy,
    /// Month first.
    Mdy,
}

/// A cell that is a date in at least one order, in milliseconds since 1970.
pub struct LocalDate {
    day_first: Option<i64>,
    month_first: Option<i64>,
    pub has_seconds: bool,
}

impl LocalDate {
    pub fn parse(cell: &str) -> Option<LocalDate> {
        let parts = LOCAL_DATE.captures(cell)?;
        let part = |name| parts.name(name).map(|found| found.as_str());
        let number = |name| part(name).and_then(|text| text.parse::<u32>().ok());
        let hour = match (number("hour").unwrap_or(0), part("half")) {
            (hour, None) => hour,
            (hour @ 1..=12, Some("A" | "a")) => hour % 12,
            (hour @ 1..=12, Some(_)) => hour % 12 + 12,
            _ => return None,
        };
        let (minute, second) = (number("minute").unwrap_or(0), number("second"));
        let milli = format!("{:0<3.3}", part("fraction").unwrap_or(""));
        let milli = milli.parse().ok()?;
        let zone = part("zone").unwrap_or("+00");
        let zone_minutes =
            zone[1..].parse::<i64>().ok()? * 60 + i64::from(number("zone_minutes").unwrap_or(0));
        let zone_ms = zone_minutes
            * if zone.starts_with('-') {
                -60_000
            } else {
                60_000
            };
        let at = |year: &str, month: &str, day: &str| {
            let year = match (year.len(), year.parse::<i32>().ok()?) {
                (4, year) => year,
                (2, year @ 0..70) => 2000 + year,
                (2, year) => 1900 + year,
                _ => return None,
            };
            let named = month.parse::<Month>().map(|name| name.number_from_month());
            let month = named.ok().or_else(|| month.parse().ok())?;
            let date = NaiveDate::from_ymd_opt(year, month, day.parse().ok()?)?;
            let time = date.and_hms_milli_opt(hour, minute, second.unwrap_or(0), milli)?;
            Some(time.and_utc().timestamp_millis() - zone_ms)
        };
        let (a, b, c) = (part("a")?, part("b")?, part("c")?);
        let is_name = |text: &str| text.starts_with(|c: char| c.is_ascii_alphabetic());
        let either = |time| (time, time);
        let (day_first, month_first) = match part("separator")? {
            _ if is_name(a) => either(at(c, a, b)),
            _ if a.len() == 4 => either(at(a, b, c)),
            _ if is_name(b) => either(at(c, b, a)),
            "." => either(at(c, b, a)),
            // 26-01-02 could also begin with the year.
            "-" if c.len() == 2 => return None,
            _ => (at(c, b, a), at(c, a, b)),
        };
        day_first.or(month_first).map(|_| LocalDate {
            day_first,
            month_first,
            has_seconds: second.is_some(),
        })
    }

    /// The order, if only one gives a valid date.
    pub fn evident_order(&self) -> Option<DateOrder> {
        match (self.day_first, self.month_first) {
            (Some(_), None) => Some(DateOrder::Dmy),
            (None, Some(_)) => Some(DateOrder::Mdy),
            _ => None,
        }
    }

    pub fn is_ambiguous(&self) -> bool {
        self.evident_order().is_none() && self.day_first != self.month_first
    }

    pub fn value(&self, order: DateOrder) -> Option<i64> {
        match order {
            DateOrder::Dmy => self.day_first,
            DateOrder::Mdy => self.month_first,
        }
    }
}

/// A spreadsheet's count of days since 1899-12-30, if it is in the years 2000 to 2049.
pub fn serial(number: &str) -> Option<i64> {
    let days = number.parse::<f64>().ok();
    let days = days.filter(|days| (36_526.0..54_789.0).contains(days))?;
    // Fewer than eight decimal places cannot express milliseconds.
    let places = number.split_once('.').map_or(0, |(_, digits)| digits.len());
    let step = if places < 8 { 1000.0 } else { 1.0 };
    Some((((days - SERIAL_EPOCH) * DAY_MS / step).round() * step) as i64)
}

/// Whether the cell is like 23:45.6, which Excel saves for a time with fractional seconds.
pub fn is_minutes_only(cell: &str) -> bool {
    matches!(
        cell.as_bytes(),
        [
            b'0'..=b'5',
            b'0'..=b'9',
            b':',
            b'0'..=b'5',
            b'0'..=b'9',
            b'.' | b',',
            b'0'..=b'9'
        ]
    )
}
