//! Points in time, their text, and the two pattern languages that Connect's configurations use:
//! Joda's (paths, index names) and `SimpleDateFormat`'s (TimestampConverter, TimestampRouter).
//!
//! Nothing here asks what time it is.

mod format;
pub(crate) mod iso;
mod parse;
mod pattern;

use std::str::FromStr;

use chrono::{FixedOffset, NaiveDateTime, Offset, TimeZone};
use chrono_tz::{OffsetName, Tz};
pub use ottla_base::time::iso_timestamp;
use ottla_base::time::{YEARS, naive};

use crate::data::{Typed, Unit};
pub use iso::parse_nanos;
pub use pattern::{Dialect, Locale, Pattern, PatternError};

pub(crate) const NANOS_PER_MS: i128 = 1_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Zone {
    Named(Tz),
    Fixed(FixedOffset),
}

impl Zone {
    pub const UTC: Zone = Zone::Named(Tz::UTC);

    /// Local time, its distance from UTC, and what the zone is called then.
    fn local(self, utc: NaiveDateTime) -> (NaiveDateTime, FixedOffset, String) {
        let (offset, name) = match self {
            Zone::Fixed(offset) => (offset, offset.to_string()),
            Zone::Named(tz) => {
                let offset = tz.offset_from_utc_datetime(&utc);
                let name = offset.abbreviation();
                (
                    offset.fix(),
                    name.map_or_else(|| offset.fix().to_string(), Into::into),
                )
            }
        };
        let shift = chrono::TimeDelta::seconds(offset.local_minus_utc().into());
        (utc + shift, offset, name)
    }

    /// From local time. In the hour that the clocks skip, the time an hour later; in the hour that
    /// they repeat, the first.
    fn utc(self, local: NaiveDateTime) -> NaiveDateTime {
        match self {
            Zone::Fixed(offset) => {
                local - chrono::TimeDelta::seconds(offset.local_minus_utc().into())
            }
            Zone::Named(tz) => match tz.from_local_datetime(&local).earliest() {
                Some(time) => time.naive_utc(),
                None => {
                    let hour = chrono::TimeDelta::hours(1);
                    let before = tz.from_local_datetime(&(local - hour)).earliest();
                    before.map_or(local, |time| time.naive_utc() + hour)
                }
            },
        }
    }

    /// Seconds east of UTC at this time, in the years -9999 to 9999.
    pub fn offset_seconds(self, time_ms: i64) -> Option<i32> {
        Some(self.local(naive(time_ms)?).1.local_minus_utc())
    }

    fn id(self) -> String {
        match self {
            Zone::Named(tz) => tz.name().to_owned(),
            Zone::Fixed(offset) => offset.to_string(),
        }
    }

    /// The start of the slice of local time that `time_ms` lies in, slices being `duration_ms` long
    /// and counted from local 1970: what TimeBasedPartitioner calls the partition's time.
    pub fn slice_start(self, time_ms: i64, duration_ms: i64) -> Option<i64> {
        let (local, ..) = self.local(naive(time_ms)?);
        let start = local.and_utc().timestamp_millis();
        // Towards zero before 1970, as Java's division.
        let start = start / duration_ms * duration_ms;
        Some(self.utc(naive(start)?).and_utc().timestamp_millis())
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a time zone: use a name such as Europe/Paris, or an offset such as +02:00")]
pub struct ZoneError(String);

impl FromStr for Zone {
    type Err = ZoneError;

    fn from_str(text: &str) -> Result<Zone, ZoneError> {
        if let Ok(tz) = text.parse::<Tz>() {
            return Ok(Zone::Named(tz));
        }
        let offset = text.strip_prefix("GMT").or(text.strip_prefix("UTC"));
        fixed_offset(offset.unwrap_or(text))
            .map(Zone::Fixed)
            .ok_or_else(|| ZoneError(text.to_owned()))
    }
}

/// `+02:00`, `+0200` or `+02`.
fn fixed_offset(text: &str) -> Option<FixedOffset> {
    let negative = match text.bytes().next()? {
        b'+' => false,
        b'-' => true,
        _ => return None,
    };
    let digits: String = text[1..].chars().filter(|c| *c != ':').collect();
    if !matches!(digits.len(), 1 | 2 | 4) || !digits.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    let (hours, minutes) = digits.split_at(digits.len().min(2));
    let hours: i32 = hours.parse().ok()?;
    let minutes: i32 = if minutes.is_empty() {
        0
    } else {
        minutes.parse().ok()?
    };
    if hours > 23 || minutes > 59 {
        return None;
    }
    let seconds = hours * 3600 + minutes * 60;
    FixedOffset::east_opt(if negative { -seconds } else { seconds })
}

/// `2026-11-23`
pub fn iso_date(days: i32) -> String {
    Typed::Date(days).to_string()
}

/// `13:05:00.000Z`
pub fn iso_time(ms: i32) -> String {
    let time = Typed::Time(i128::from(ms) * NANOS_PER_MS, Unit::Millis);
    format!("{time}Z")
}

/// Milliseconds since 1970 from what [`parse_nanos`] reads, in the years -9999 to 9999. Without an offset it is in
/// `zone`.
pub fn parse_iso(text: &str, zone: Zone) -> Option<i64> {
    let (local, offset) = iso::read_date_time(text)?;
    let local = naive(local.div_euclid(NANOS_PER_MS).try_into().ok()?)?;
    let zone = match offset {
        Some(seconds) => Zone::Fixed(FixedOffset::east_opt(seconds)?),
        None => zone,
    };
    Some(zone.utc(local).and_utc().timestamp_millis())
}

/// Reads a time that a person typed: an age before `now_ms` such as `15m`, or a date and time. That is in UTC unless it
/// ends with an offset or a zone, as in `2026-11-23 13:05 Europe/Paris`.
pub fn parse_time_or_age(text: &str, now_ms: i64) -> Option<i64> {
    let units = [
        ('s', 1000),
        ('m', 60_000),
        ('h', 3_600_000),
        ('d', 86_400_000),
    ];
    let ago = |(unit, size): (char, i64)| {
        let count: u32 = text.strip_suffix(unit)?.parse().ok()?;
        Some(now_ms - i64::from(count) * size)
    };
    units.into_iter().find_map(ago).or_else(|| {
        let zoned = text.rsplit_once(' ');
        let zoned = zoned.and_then(|(time, zone)| Some((time, zone.parse::<Zone>().ok()?)));
        let (time, zone) = zoned.unwrap_or((text, Zone::UTC));
        parse_iso(time, zone)
    })
}

#[cfg(test)]
mod tests;
