//! The text of dates, times and intervals for their columns.

use std::ops::RangeInclusive;

use ottla_connect::data::{Semantic, Typed, Unit, Value};
use ottla_connect::time::{Zone, parse_iso, parse_nanos};

use super::config::Config;
use super::number::Number;
use super::row::Field;
use super::sql::Dialect;
use super::table;
use super::value::{Unfit, mismatch, numeral, push};

const MILLISECOND: i128 = Unit::Millis.nanos();
const SECOND: i128 = 1000 * MILLISECOND;
const DAY: i128 = 86_400 * SECOND;
/// The years 1 to 9999, in days since 1970.
const COMMON_DAYS: RangeInclusive<i128> = -719_162..=2_932_896;
const TOO_PRECISE: &str = "the value is more precise than the column";
const OUT_OF_RANGE: &str = "the time is out of range";

/// The bits of an interval's type modifier that name its fields.
const MONTHS: i32 = 1 << 17;
const DAYS: i32 = 1 << 19;
const HOURS: i32 = 1 << 26;
const MINUTES: i32 = 1 << 27;
const SECONDS: i32 = 1 << 28;

/// In nanoseconds since 1970.
enum Moment {
    Instant(i128),
    Local(i128),
    Infinite { negative: bool },
}

/// Whether a fraction in the text needs more than so many digits.
fn exceeds(text: &str, digits: usize) -> bool {
    text.split(['.', ',']).skip(1).any(|rest| {
        let fraction = rest.bytes().take_while(u8::is_ascii_digit);
        fraction.skip(digits).any(|digit| digit != b'0')
    })
}

fn check_step(field: &Field<'_>, nanos: i128, step: i128) -> Result<(), Unfit> {
    // Parsers drop the digits after the ninth.
    match nanos % step != 0 || field.value.as_str().is_some_and(|text| exceeds(text, 9)) {
        true if field.schema.is_some_and(|schema| schema.has_fraction()) => Err(format!(
            "{TOO_PRECISE}. Use a text column, or cut times to milliseconds with the converter's struct.for.times=false"
        )
        .into()),
        true => Err(TOO_PRECISE.into()),
        false => Ok(()),
    }
}

/// Whether ISO 8601 text ends with an offset.
fn has_offset(text: &str) -> bool {
    let after_date = text.trim().get("2026-01-31".len()..).unwrap_or_default();
    after_date.contains(['Z', 'z', 'U', '+', '-'])
}

fn moment(field: &Field<'_>, typed: &Typed<'_>, config: &Config) -> Result<Moment, Unfit> {
    Ok(match *typed {
        Typed::Timestamp(nanos, _) => Moment::Instant(nanos),
        Typed::LocalTimestamp(nanos, _) => Moment::Local(nanos),
        Typed::Date(days) => Moment::Local(i128::from(days) * DAY),
        Typed::Infinity { negative } => Moment::Infinite { negative },
        Typed::Plain(_) | Typed::Decimal(_) => {
            let text = numeral(field, typed)?;
            match parse_nanos(&text) {
                Some(nanos) if has_offset(&text) => Moment::Instant(nanos),
                Some(nanos) => Moment::Local(nanos),
                None if matches!(&*text, "infinity" | "-infinity") => Moment::Infinite {
                    negative: text.starts_with('-'),
                },
                None => Moment::Instant(epoch_count(field, &text, config)?),
            }
        }
        _ => return Err(mismatch(field)),
    })
}

/// A time beyond the year 9999 is refused, because the number is then in a smaller unit.
fn epoch_count(field: &Field<'_>, text: &str, config: &Config) -> Result<i128, Unfit> {
    let unit = if field.is_listed_timestamp(config) {
        config.timestamp_unit
    } else {
        Unit::Millis
    };
    let number = Number::parse(text).ok_or("the value is neither an ISO 8601 time nor a number")?;
    let nanos = number.scaled(9 - unit.digits() as i64);
    nanos
        .filter(|nanos| COMMON_DAYS.contains(&nanos.div_euclid(DAY)))
        .ok_or("the number is not a time in the years 1 to 9999; timestamp.fields.list gives a field another unit".into())
}

fn to_local(instant: i128, zone: Zone) -> Option<i128> {
    if zone == Zone::UTC {
        return Some(instant);
    }
    let offset = zone.offset_seconds(instant.div_euclid(MILLISECOND).try_into().ok()?)?;
    Some(instant + i128::from(offset) * SECOND)
}

fn to_instant(local: i128, zone: Zone) -> Option<i128> {
    if zone == Zone::UTC {
        return Some(local);
    }
    let ms = parse_iso(&Typed::LocalTimestamp(local, Unit::Nanos).to_string(), zone)?;
    let instant = i128::from(ms) * MILLISECOND + local.rem_euclid(MILLISECOND);
    // The clocks skip some local times.
    (to_local(instant, zone)? == local).then_some(instant)
}

fn infinity(negative: bool, config: &Config, out: &mut String) -> Result<(), Unfit> {
    if config.dialect == Dialect::Redshift {
        return Err(OUT_OF_RANGE.into());
    }
    push(out, Typed::Infinity { negative });
    Ok(())
}

/// Writes the date, and returns the era that must end the value.
fn calendar_date(days: i128, config: &Config, out: &mut String) -> Result<&'static str, Unfit> {
    let date = Typed::Date(days.try_into().map_err(|_| OUT_OF_RANGE)?);
    if COMMON_DAYS.contains(&days) {
        push(out, date);
        return Ok("");
    }
    let text = date.to_string();
    let (year, rest) = text.split_at(text.len() - "-01-31".len());
    match (year.parse::<i64>(), config.dialect) {
        (Ok(year), Dialect::Postgres) => {
            let (year, era) = if year > 0 {
                (year, "")
            } else {
                (1 - year, " BC")
            };
            push(out, format_args!("{year:04}{rest}"));
            Ok(era)
        }
        _ => Err(OUT_OF_RANGE.into()),
    }
}

pub fn date(
    field: &Field<'_>,
    typed: &Typed<'_>,
    config: &Config,
    out: &mut String,
) -> Result<(), Unfit> {
    // A number could count days or milliseconds.
    if matches!(typed, Typed::Plain(_) | Typed::Decimal(_)) && field.value.as_str().is_none() {
        return Err(mismatch(field));
    }
    let local = match moment(field, typed, config)? {
        Moment::Infinite { negative } => return infinity(negative, config, out),
        Moment::Local(nanos) => nanos,
        Moment::Instant(nanos) => to_local(nanos, config.zone).ok_or(OUT_OF_RANGE)?,
    };
    check_step(field, local, DAY)?;
    let era = calendar_date(local / DAY, config, out)?;
    out.push_str(era);
    Ok(())
}

pub fn timestamp(
    field: &Field<'_>,
    typed: &Typed<'_>,
    step: i128,
    has_zone: bool,
    config: &Config,
    out: &mut String,
) -> Result<(), Unfit> {
    let nanos = match (moment(field, typed, config)?, has_zone) {
        (Moment::Infinite { negative }, _) => return infinity(negative, config, out),
        (Moment::Instant(nanos), true) | (Moment::Local(nanos), false) => nanos,
        (Moment::Instant(nanos), false) => to_local(nanos, config.zone).ok_or(OUT_OF_RANGE)?,
        (Moment::Local(nanos), true) => {
            to_instant(nanos, config.zone).ok_or("the time does not exist in db.timezone")?
        }
    };
    check_step(field, nanos, step)?;
    let era = calendar_date(nanos.div_euclid(DAY), config, out)?;
    let (clock, zone) = (
        Typed::Time(nanos.rem_euclid(DAY), Unit::Micros),
        if has_zone { "+00" } else { "" },
    );
    push(out, format_args!(" {clock}{zone}{era}"));
    Ok(())
}

pub fn time(
    field: &Field<'_>,
    typed: &Typed<'_>,
    step: i128,
    has_zone: bool,
    out: &mut String,
) -> Result<(), Unfit> {
    let read = |semantic: Semantic| semantic.read(field.value).ok();
    let typed = match typed {
        Typed::Plain(Value::String(_)) => {
            read(Semantic::ZonedTime).or_else(|| read(Semantic::Time(Unit::Nanos)))
        }
        other => Some(other.clone()),
    };
    let (nanos, offset) = match typed {
        Some(Typed::Time(nanos, _)) => (nanos, 0),
        Some(Typed::ZonedTime(nanos, offset)) if has_zone || offset == 0 => (nanos, offset),
        _ => return Err(mismatch(field)),
    };
    if !(0..=DAY).contains(&nanos) {
        return Err(OUT_OF_RANGE.into());
    }
    check_step(field, nanos, step)?;
    push(out, Typed::Time(nanos, Unit::Micros));
    if has_zone {
        let (sign, seconds) = (if offset < 0 { '-' } else { '+' }, offset.abs());
        push(
            out,
            format_args!("{sign}{:02}:{:02}", seconds / 3600, seconds / 60 % 60),
        );
        if seconds % 60 != 0 {
            push(out, format_args!(":{:02}", seconds % 60));
        }
    }
    Ok(())
}

pub fn interval(
    field: &Field<'_>,
    typed: &Typed<'_>,
    modifier: i32,
    out: &mut String,
) -> Result<(), Unfit> {
    let typed = match typed {
        Typed::Plain(Value::String(_)) => Semantic::Interval.read(field.value).ok(),
        other => Some(other.clone()),
    };
    let (months, days, nanos) = match typed {
        Some(Typed::Interval {
            months,
            days,
            nanos,
        }) => (months, days, nanos),
        Some(Typed::Time(nanos, _)) => (0, 0, nanos),
        _ => return Err(mismatch(field)),
    };
    // The column drops what is smaller than its last field. Without a modifier, all bits are set.
    let has = |fields: i32| modifier & fields != 0;
    let step = match () {
        () if has(SECONDS) => table::step(modifier & 0xffff),
        () if has(MINUTES) => 60 * SECOND,
        () if has(HOURS) => 3600 * SECOND,
        () => i128::MAX,
    };
    check_step(field, nanos, step)?;
    let keeps_days = has(DAYS | HOURS | MINUTES | SECONDS);
    if !keeps_days && (days != 0 || !has(MONTHS) && months % 12 != 0) {
        return Err(TOO_PRECISE.into());
    }
    // With a sign on each part, IntervalStyle does not matter.
    let (sign, clock) = (
        if nanos < 0 { '-' } else { '+' },
        Typed::Time(nanos.abs(), Unit::Micros),
    );
    push(
        out,
        format_args!("{months:+} mons {days:+} days {sign}{clock}"),
    );
    Ok(())
}

pub fn range(field: &Field<'_>, has_zone: bool, out: &mut String) -> Result<(), Unfit> {
    let text = field.value.as_str().ok_or_else(|| mismatch(field))?;
    if exceeds(text, Unit::Micros.digits()) {
        return Err(TOO_PRECISE.into());
    }
    // The database would drop an offset, or supply that of the session's time zone.
    let mut bounds = text
        .split(['[', ']', '(', ')', '{', '}', ',', '"'])
        .map(str::trim);
    let has_offset = |bound: &str| {
        let clock = bound.split_once(':').map_or("", |(_, clock)| clock);
        clock.contains(['+', '-', 'Z', 'z'])
    };
    if bounds.any(|b| b.starts_with(|c: char| c.is_ascii_digit()) && has_offset(b) != has_zone) {
        return Err(match has_zone {
            true => "each bound of the range needs a UTC offset",
            false => "the column cannot hold the UTC offset of the range's bounds",
        }
        .into());
    }
    out.push_str(text);
    Ok(())
}
