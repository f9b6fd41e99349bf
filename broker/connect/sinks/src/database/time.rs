//! The text of dates, times and intervals for their columns.

use std::ops::RangeInclusive;

use ottla_connect::data::{Semantic, Typed, Unit, Value};
use ottla_connect::time::{Zone, parse_iso, parse_nanos};

use super::config::Config;
use super::number::Number;
use super::row::Field;
use super::sql::Dialect;
use super::table;
use super::value::{Unfit, check_rounding, mismatch, numeral, push, with_scale};

const MILLISECOND: i128 = Unit::Millis.nanos();
const SECOND: i128 = 1000 * MILLISECOND;
const DAY: i128 = 86_400 * SECOND;
/// The years 1 to 9999, in days since 1970.
const COMMON_DAYS: RangeInclusive<i128> = -719_162..=2_932_896;
const CALENDAR_DIGITS: &str = "the digits could be a calendar date or a count since 1970. Read a date with TimestampConverter, or send a count as a number and set ottla.timestamp.unit";
const OUT_OF_RANGE: &str = "the time is out of range";

/// The bits of an interval's type modifier that name its fields.
const MONTHS: i32 = 1 << 17;
const DAYS: i32 = 1 << 19;
const HOURS: i32 = 1 << 26;
const MINUTES: i32 = 1 << 27;
const SECONDS: i32 = 1 << 28;

/// The unit of numbers without a logical type.
#[derive(Clone, Copy)]
pub struct EpochUnit {
    /// After the second: 0, 3, 6 or 9.
    digits: i64,
    /// Otherwise it is a default, which applies only to numbers that are no time in a larger unit.
    is_configured: bool,
}

impl EpochUnit {
    pub const NAMES: &'static [&'static str] =
        &["seconds", "milliseconds", "microseconds", "nanoseconds"];

    pub fn of(configured: Option<&str>, default: Unit) -> EpochUnit {
        let index = EpochUnit::NAMES
            .iter()
            .position(|name| Some(*name) == configured);
        EpochUnit {
            digits: index.map_or(default.digits(), |index| 3 * index) as i64,
            is_configured: index.is_some(),
        }
    }
}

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

/// The nearest multiple of the column's resolution. A half goes up.
fn with_step(field: &Field<'_>, nanos: i128, step: i128, config: &Config) -> Result<i128, Unfit> {
    let rest = nanos.rem_euclid(step);
    // Parsers drop the digits after the ninth.
    if rest != 0 || field.value.as_str().is_some_and(|text| exceeds(text, 9)) {
        check_rounding(field, config)?;
    }
    Ok(nanos - rest + if 2 * rest >= step { step } else { 0 })
}

/// Whether ISO 8601 text ends with an offset.
fn has_offset(text: &str) -> bool {
    let after_date = text.trim().get("2026-01-31".len()..).unwrap_or_default();
    after_date.contains(['Z', 'z', 'U', '+', '-'])
}

fn iso_moment(text: &str) -> Option<Moment> {
    let nanos = parse_nanos(text)?;
    Some(if has_offset(text) {
        Moment::Instant(nanos)
    } else {
        Moment::Local(nanos)
    })
}

fn is_digits(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Reads ISO 8601's basic format: `20260131[T1000[00[.123]][Z|+0100]]`.
fn basic_moment(text: &str) -> Option<Moment> {
    let (date, rest) = text.split_at_checked(8)?;
    if !is_digits(date) || !(rest.is_empty() || rest.starts_with('T')) {
        return None;
    }
    let clock = match rest.bytes().skip(1).take_while(u8::is_ascii_digit).count() {
        4 => format!("{}:{}", &rest[..3], &rest[3..]),
        6 => format!("{}:{}:{}", &rest[..3], &rest[3..5], &rest[5..]),
        _ => rest.to_owned(),
    };
    iso_moment(&format!(
        "{}-{}-{}{clock}",
        &date[..4],
        &date[4..6],
        &date[6..]
    ))
}

/// Whether the text is `yyyyMMdd[HHmm[ss[SSS]]]` in the years 1900 to 2099, with an optional fraction.
fn is_calendar_digits(text: &str) -> bool {
    let whole = text.split('.').next().unwrap_or_default();
    matches!(whole.len(), 8 | 12 | 14 | 17)
        && is_digits(whole)
        && matches!(&whole[..2], "19" | "20")
        && basic_moment(&format!("{}T{:0<6.6}", &whole[..8], &whole[8..])).is_some()
}

/// A string or a number without a logical type.
fn plain_moment(field: &Field<'_>, text: &str, config: &Config) -> Result<Moment, Unfit> {
    if let Some(moment) = iso_moment(text) {
        return Ok(moment);
    }
    if matches!(text, "infinity" | "-infinity") {
        let negative = text.starts_with('-');
        return Ok(Moment::Infinite { negative });
    }
    let unit = match field.is_listed_timestamp(config) {
        true => config.listed_unit,
        false => config.epoch_unit,
    };
    let is_string = field.value.as_str().is_some();
    let may_count = unit.is_configured && is_digits(text);
    if is_string
        && !may_count
        && let Some(moment) = basic_moment(text)
    {
        return Ok(moment);
    }
    if (is_string || !unit.is_configured) && is_calendar_digits(text) {
        return Err(CALENDAR_DIGITS.into());
    }
    let number = Number::parse(text).ok_or("the value is neither an ISO 8601 time nor a number")?;
    let scale = 9 - unit.digits;
    let is_common = |nanos: i128| COMMON_DAYS.contains(&nanos.div_euclid(DAY));
    let nanos = with_scale(number, scale, field, config)?.scaled(scale);
    match nanos.filter(|nanos| is_common(*nanos)) {
        Some(nanos) if unit.is_configured || nanos == 0 || !is_common(nanos * 1000) => {
            Ok(Moment::Instant(nanos))
        }
        Some(_) => {
            Err("the number is a time in more than one unit; set ottla.timestamp.unit".into())
        }
        None => Err(
            "the number is not a time in the years 1 to 9999; ottla.timestamp.unit sets its unit"
                .into(),
        ),
    }
}

fn moment(field: &Field<'_>, typed: &Typed<'_>, config: &Config) -> Result<Moment, Unfit> {
    Ok(match *typed {
        Typed::Timestamp(nanos, _) => Moment::Instant(nanos),
        Typed::LocalTimestamp(nanos, _) => Moment::Local(nanos),
        Typed::Date(days) => Moment::Local(i128::from(days) * DAY),
        Typed::Infinity { negative } => Moment::Infinite { negative },
        Typed::Plain(_) | Typed::Decimal(_) => {
            plain_moment(field, &numeral(field, typed)?, config)?
        }
        _ => return Err(mismatch(field)),
    })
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
    let basic = field.value.as_str().and_then(basic_moment);
    let local = match basic.map_or_else(|| moment(field, typed, config), Ok)? {
        Moment::Infinite { negative } => return infinity(negative, config, out),
        Moment::Local(nanos) => nanos,
        Moment::Instant(nanos) => to_local(nanos, config.zone).ok_or(OUT_OF_RANGE)?,
    };
    // A time belongs to its own day, not to the nearest midnight.
    with_step(field, local, DAY, config)?;
    let era = calendar_date(local.div_euclid(DAY), config, out)?;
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
    let nanos = with_step(field, nanos, step, config)?;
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
    config: &Config,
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
    let nanos = with_step(field, nanos, step, config)?;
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
    config: &Config,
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
        // Days and months have no fixed length to round to.
        () if nanos != 0 || !has(DAYS) && (days != 0 || !has(MONTHS) && months % 12 != 0) => {
            return Err("the interval has a field that the column lacks".into());
        }
        () => 1,
    };
    let nanos = nanos.signum() * with_step(field, nanos.abs(), step, config)?;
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

pub fn range(
    field: &Field<'_>,
    has_zone: bool,
    config: &Config,
    out: &mut String,
) -> Result<(), Unfit> {
    let text = field.value.as_str().ok_or_else(|| mismatch(field))?;
    if exceeds(text, Unit::Micros.digits()) {
        check_rounding(field, config)?;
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
