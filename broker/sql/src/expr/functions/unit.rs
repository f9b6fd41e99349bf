//! Calendar arithmetic by time unit, in UTC. `None` means that a time is out of range.

use chrono::{Datelike, Months, NaiveDate};

use crate::expr::TypeError;
use crate::value::shorten;
use crate::value::time::{DAY, HOUR, MINUTE, SECOND, date_of, start_of};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unit {
    Millisecond,
    Second,
    Minute,
    Hour,
    Day,
    Week,
    Month,
    Quarter,
    Year,
    DayOfWeek,
    IsoDayOfWeek,
    DayOfYear,
    Epoch,
}

/// The units of EXTRACT.
pub(super) const FIELDS: &[Unit] = &[
    Unit::Millisecond,
    Unit::Second,
    Unit::Minute,
    Unit::Hour,
    Unit::Day,
    Unit::Week,
    Unit::Month,
    Unit::Quarter,
    Unit::Year,
    Unit::DayOfWeek,
    Unit::IsoDayOfWeek,
    Unit::DayOfYear,
    Unit::Epoch,
];

/// The units that have a length.
pub(super) const PERIODS: &[Unit] = FIELDS.split_at(9).0;

enum Length {
    Millis(i64),
    Months(i64),
}

impl Unit {
    pub(super) fn name(self) -> &'static str {
        match self {
            Unit::Millisecond => "MILLISECOND",
            Unit::Second => "SECOND",
            Unit::Minute => "MINUTE",
            Unit::Hour => "HOUR",
            Unit::Day => "DAY",
            Unit::Week => "WEEK",
            Unit::Month => "MONTH",
            Unit::Quarter => "QUARTER",
            Unit::Year => "YEAR",
            Unit::DayOfWeek => "DOW",
            Unit::IsoDayOfWeek => "ISODOW",
            Unit::DayOfYear => "DOY",
            Unit::Epoch => "EPOCH",
        }
    }

    /// Accepts any case, and plurals.
    pub(super) fn parse(text: &str, allowed: &[Unit], function: &str) -> Result<Unit, TypeError> {
        let singular = text.strip_suffix(['s', 'S']).unwrap_or(text);
        let unit = allowed
            .iter()
            .find(|unit| unit.name().eq_ignore_ascii_case(singular));
        unit.copied().ok_or_else(|| {
            let names: Vec<&str> = allowed.iter().map(|unit| unit.name()).collect();
            TypeError::new(format!(
                "{function} does not support the unit {}",
                shorten(text, 48)
            ))
            .hint(format!("use one of {}", names.join(", ")))
        })
    }

    fn length(self) -> Length {
        match self {
            Unit::Millisecond => Length::Millis(1),
            Unit::Second | Unit::Epoch => Length::Millis(SECOND),
            Unit::Minute => Length::Millis(MINUTE),
            Unit::Hour => Length::Millis(HOUR),
            Unit::Day | Unit::DayOfWeek | Unit::IsoDayOfWeek | Unit::DayOfYear => {
                Length::Millis(DAY)
            }
            Unit::Week => Length::Millis(7 * DAY),
            Unit::Month => Length::Months(1),
            Unit::Quarter => Length::Months(3),
            Unit::Year => Length::Months(12),
        }
    }

    pub(super) fn extract(self, time: i64) -> Option<i64> {
        let date = || date_of(time);
        Some(match self {
            Unit::Millisecond => time.rem_euclid(SECOND),
            Unit::Second => time.rem_euclid(MINUTE) / SECOND,
            Unit::Minute => time.rem_euclid(HOUR) / MINUTE,
            Unit::Hour => time.rem_euclid(DAY) / HOUR,
            Unit::Day => date()?.day().into(),
            Unit::Week => date()?.iso_week().week().into(),
            Unit::Month => date()?.month().into(),
            Unit::Quarter => (date()?.month0() / 3 + 1).into(),
            Unit::Year => date()?.year().into(),
            Unit::DayOfWeek => date()?.weekday().number_from_sunday().into(),
            Unit::IsoDayOfWeek => date()?.weekday().number_from_monday().into(),
            Unit::DayOfYear => date()?.ordinal().into(),
            Unit::Epoch => time.div_euclid(SECOND),
        })
    }

    /// Adding months keeps the day of the month, or gives the last day of a shorter month.
    pub(super) fn add(self, count: i64, time: i64) -> Option<i64> {
        match self.length() {
            Length::Millis(length) => time.checked_add(count.checked_mul(length)?),
            Length::Months(length) => {
                let months =
                    Months::new(count.checked_mul(length)?.unsigned_abs().try_into().ok()?);
                let date = date_of(time)?;
                let date = if count < 0 {
                    date.checked_sub_months(months)
                } else {
                    date.checked_add_months(months)
                };
                Some(start_of(date?) + time.rem_euclid(DAY))
            }
        }
    }

    /// The number of whole units from one time to another.
    pub(super) fn between(self, from: i64, to: i64) -> Option<i64> {
        match self.length() {
            Length::Millis(length) => Some(to.checked_sub(from)? / length),
            Length::Months(_) if to < from => self.between(to, from).map(|count| -count),
            Length::Months(length) => {
                let month = |time| {
                    date_of(time).map(|date| i64::from(date.year()) * 12 + i64::from(date.month()))
                };
                let months = month(to)? - month(from)?;
                Some((months - i64::from(Unit::Month.add(months, from)? > to)) / length)
            }
        }
    }

    /// Weeks start on Sunday, as in Flink.
    pub(super) fn floor(self, time: i64) -> Option<i64> {
        const FIRST_SUNDAY: i64 = 3 * DAY;
        match self.length() {
            Length::Millis(length) => {
                time.checked_sub(time.checked_sub(FIRST_SUNDAY)?.rem_euclid(length))
            }
            Length::Months(length) => {
                let date = date_of(time)?;
                let month0 = date.month0() - date.month0() % length as u32;
                NaiveDate::from_ymd_opt(date.year(), month0 + 1, 1).map(start_of)
            }
        }
    }

    pub(super) fn ceil(self, time: i64) -> Option<i64> {
        let floor = self.floor(time)?;
        if floor == time {
            Some(time)
        } else {
            self.add(1, floor)
        }
    }
}
