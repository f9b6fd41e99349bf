//! The folders of a path as columns that a table is partitioned by, and which values they can have.

use ottla_connect::error::ConnectError;
use ottla_connect::time::{Dialect, Locale, Pattern, Zone};

/// Years that are projected beyond the current one: without a bound in its WHERE clause, a query looks at each.
const YEARS_AHEAD: i64 = 9;

/// A level of folders, usually `name=value`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Folder {
    pub name: String,
    /// What precedes the value.
    pub label: String,
    pub values: Values,
}

/// The times that paths may have, in milliseconds.
#[derive(Clone, Copy, Debug)]
pub struct Span {
    pub since_ms: i64,
    pub now_ms: i64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Values {
    /// With leading zeros up to so many digits.
    Numbers {
        first: i64,
        last: i64,
        digits: usize,
    },
    /// Times in Java's format, from `first` until now.
    Times {
        format: String,
        first: String,
        unit: &'static str,
    },
    /// Nobody knows but the store.
    Any,
}

impl Folder {
    pub fn new(name: &str, values: Values) -> Folder {
        Folder {
            name: name.to_owned(),
            label: format!("{name}="),
            values,
        }
    }

    pub fn any(name: &str) -> Folder {
        Folder::new(name, Values::Any)
    }

    /// The name of its partition column.
    pub fn column(&self) -> String {
        self.name
            .to_lowercase()
            .replace(|c: char| !c.is_alphanumeric(), "_")
    }

    /// Whether Athena finds these folders by the column's name alone.
    pub fn is_hive_style(&self) -> bool {
        self.label == self.column() + "="
    }

    /// `projection.*` properties. Values that only the store knows must be given by each query.
    pub fn projection(&self) -> Vec<(String, String)> {
        let named = |key: &str, value: &str| {
            (
                format!("projection.{}.{key}", self.column()),
                value.to_owned(),
            )
        };
        match &self.values {
            Values::Any => vec![named("type", "injected")],
            Values::Numbers {
                first,
                last,
                digits,
            } => {
                let range = named("range", &format!("{first},{last}"));
                let mut all = vec![named("type", "integer"), range];
                if *digits > 1 {
                    all.push(named("digits", &digits.to_string()));
                }
                all
            }
            Values::Times {
                format,
                first,
                unit,
            } => vec![
                named("type", "date"),
                named("format", format),
                // A path may be in a time zone where it is tomorrow.
                named("range", &format!("{first},NOW+1DAYS")),
                named("interval", "1"),
                named("interval.unit", unit),
            ],
        }
    }

    /// The values that a projected table is limited to, for a note to the user.
    pub fn limit(&self) -> Option<String> {
        let column = self.column();
        match &self.values {
            Values::Any => Some(format!("every query must compare `{column}` with = or IN")),
            Values::Times { first, .. } => {
                Some(format!("rows with `{column}` before {first} are not read"))
            }
            // Months, days, hours and minutes are complete.
            Values::Numbers { first, last, .. } if *first > 1 || column == "partition" => {
                Some(format!(
                    "rows with `{column}` outside {first} to {last} are not read: to extend the range, change the table \
                 property projection.{column}.range"
                ))
            }
            Values::Numbers { .. } => None,
        }
    }

    pub fn column_type(&self) -> &'static str {
        match self.values {
            Values::Numbers { .. } => "int",
            Values::Times { .. } | Values::Any => "string",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Piece {
    Text(String),
    Letter(char, usize),
}

/// The folders of a Joda pattern such as `'dt'=YYYY-MM-dd/'hour'=HH`.
pub fn of_pattern(pattern: &str, span: Span) -> Result<Vec<Folder>, ConnectError> {
    let mut folders = vec![Vec::new()];
    for piece in pieces(pattern) {
        let Piece::Text(text) = piece else {
            folders.last_mut().expect("there is one").push(piece);
            continue;
        };
        for (i, part) in text.split('/').enumerate() {
            if i > 0 {
                folders.push(Vec::new());
            }
            let last = folders.last_mut().expect("there is one");
            match last.last_mut() {
                Some(Piece::Text(before)) => before.push_str(part),
                _ if part.is_empty() => {}
                _ => last.push(Piece::Text(part.to_owned())),
            }
        }
    }
    let folders = folders.iter().filter(|f| !f.is_empty());
    folders.map(|f| folder(f, span, pattern)).collect()
}

/// Text stands between quotes; letters stand for fields; all else is text.
fn pieces(pattern: &str) -> Vec<Piece> {
    let mut pieces: Vec<Piece> = Vec::new();
    let mut quoted = false;
    for c in pattern.chars() {
        if c == '\'' {
            quoted = !quoted;
            continue;
        }
        let letter = !quoted && c.is_ascii_alphabetic();
        match (pieces.last_mut(), letter) {
            (Some(Piece::Letter(last, count)), true) if *last == c => *count += 1,
            (_, true) => pieces.push(Piece::Letter(c, 1)),
            (Some(Piece::Text(text)), false) => text.push(c),
            (_, false) => pieces.push(Piece::Text(c.into())),
        }
    }
    pieces
}

fn folder(pieces: &[Piece], span: Span, pattern: &str) -> Result<Folder, ConnectError> {
    let name = match pieces.first() {
        Some(Piece::Text(text)) => text.split_once('=').filter(|(name, _)| !name.is_empty()),
        _ => None,
    };
    let Some((name, rest)) = name else {
        return Err(ConnectError::config(format!(
            "path.format {pattern} creates unnamed directories, which cannot be partition columns: write \
             them as 'dt'=YYYY-MM-dd"
        )));
    };
    let mut value = pieces[1..].to_vec();
    if !rest.is_empty() {
        value.insert(0, Piece::Text(rest.to_owned()));
    }
    Ok(Folder::new(
        name,
        values(&value, span).unwrap_or(Values::Any),
    ))
}

fn values(pieces: &[Piece], span: Span) -> Option<Values> {
    let at = |pattern: &str, time_ms| {
        let pattern = Pattern::parse(pattern, Dialect::Joda, &Locale::english()).ok()?;
        pattern.format(time_ms, Zone::UTC)
    };
    if let [Piece::Letter(letter, count)] = pieces {
        let (first, last) = match letter {
            'Y' | 'y' if *count == 4 => {
                let year = |time_ms| at("yyyy", time_ms)?.parse::<i64>().ok();
                (
                    year(span.since_ms)?,
                    year(span.now_ms.max(span.since_ms))? + YEARS_AHEAD,
                )
            }
            'M' if *count <= 2 => (1, 12),
            'd' => (1, 31),
            'H' => (0, 23),
            'm' => (0, 59),
            _ => return None,
        };
        let digits = *count;
        return Some(Values::Numbers {
            first,
            last,
            digits,
        });
    }
    let mut format = String::new();
    for piece in pieces {
        match piece {
            Piece::Letter('Y' | 'y', 4) => format.push_str("yyyy"),
            Piece::Letter(letter @ ('M' | 'd' | 'H' | 'm'), 2) => format.extend([letter, letter]),
            Piece::Letter(..) => return None,
            Piece::Text(text) if text.chars().any(char::is_alphabetic) => {
                format += &format!("'{text}'");
            }
            Piece::Text(text) => format.push_str(text),
        }
    }
    let has = |letter| pieces.contains(&Piece::Letter(letter, 2));
    let unit = match (has('m'), has('H'), has('d') && has('M')) {
        (true, true, true) => "MINUTES",
        (false, true, true) => "HOURS",
        (false, false, true) => "DAYS",
        _ => return None,
    };
    Some(Values::Times {
        first: at(&format, span.since_ms)?,
        format,
        unit,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-03-04T05:06:00Z
    const SINCE: i64 = 1_772_600_760_000;
    const SPAN: Span = Span {
        since_ms: SINCE,
        now_ms: SINCE,
    };

    #[test]
    fn patterns_become_columns() {
        let numbers = |name: &str, first, last, digits| {
            Folder::new(
                name,
                Values::Numbers {
                    first,
                    last,
                    digits,
                },
            )
        };
        let times = |format: &str, first: &str, unit| {
            let (format, first) = (format.into(), first.into());
            Folder::new(
                "dt",
                Values::Times {
                    format,
                    first,
                    unit,
                },
            )
        };
        for (pattern, folders) in [
            (
                "'year'=YYYY/'month'=MM/'day'=dd/'hour'=HH",
                vec![
                    numbers("year", 2026, 2035, 4),
                    numbers("month", 1, 12, 2),
                    numbers("day", 1, 31, 2),
                    numbers("hour", 0, 23, 2),
                ],
            ),
            (
                "'dt'=YYYY-MM-dd/'h='H",
                vec![
                    times("yyyy-MM-dd", "2026-03-04", "DAYS"),
                    numbers("h", 0, 23, 1),
                ],
            ),
            (
                "'dt='yyyy-MM-dd'T'HH",
                vec![times("yyyy-MM-dd'T'HH", "2026-03-04T05", "HOURS")],
            ),
            ("'week'=ww", vec![Folder::any("week")]),
            ("'month'=YYYY-MM", vec![Folder::any("month")]),
        ] {
            assert_eq!(of_pattern(pattern, SPAN), Ok(folders), "{pattern}");
        }
        assert!(of_pattern("YYYY/MM/dd", SPAN).is_err());
    }
}
