//! Gives CSV cells their JSON types. A column's whole content decides, so that no row depends on the order.

use ottla_connect::time::{iso_date, iso_timestamp};
use ottla_sql::value::Type;
use serde::de::IgnoredAny;

use super::Conventions;
use super::dates::{self, DateOrder, LocalDate};
use super::json::write_string;
use super::numbers::{DecimalMark, Number, is_identifier};
use crate::backtest::console::quoted;

/// This many different long numbers that all end in 0 are no coincidence.
const TRUNCATED_MIN: u64 = 5;
const DAY_MS: i64 = 86_400_000;

/// How the rule uses a column.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Role {
    EventTime {
        has_unit: bool,
    },
    Value(Type),
    /// The rule reads fields of it.
    Object,
    /// Only `SELECT *` reads it, so a doubtful cell stays text.
    Copied,
}

impl Role {
    pub fn has_dates(self) -> bool {
        matches!(
            self,
            Role::EventTime { .. } | Role::Value(Type::Timestamp | Type::Date)
        )
    }
}

/// Which of two conventions the cells require.
#[derive(Clone, Copy, Default)]
enum Evidence<T> {
    #[default]
    None,
    Only(T),
    Mixed,
}

impl<T: Copy + PartialEq> Evidence<T> {
    fn add(&mut self, seen: Option<T>) {
        *self = match (*self, seen) {
            (known, None) => known,
            (Evidence::None, Some(seen)) => Evidence::Only(seen),
            (Evidence::Only(known), Some(seen)) if known == seen => Evidence::Only(seen),
            _ => Evidence::Mixed,
        };
    }

    fn or(self, default: Option<T>) -> Option<T> {
        match self {
            Evidence::None => default,
            Evidence::Only(only) => Some(only),
            Evidence::Mixed => None,
        }
    }
}

/// What the rest of the file says about the decimal mark.
#[derive(Clone, Copy)]
pub struct Locale {
    mark: Option<DecimalMark>,
    /// Nothing suggests a decimal comma, so 1.234 is what programs mean by it.
    is_plain: bool,
}

/// What a column contains.
#[derive(Default)]
pub struct Survey {
    pub has_dates: bool,
    values: u64,
    numbers: u64,
    booleans: u64,
    serials: u64,
    /// A value such as 007 or A12.
    has_code: bool,
    /// A number that is more than digits.
    has_quantity: bool,
    has_ambiguous_point: bool,
    has_seconds: bool,
    has_time_of_day: bool,
    mark: Evidence<DecimalMark>,
    order: Evidence<DateOrder>,
    currency: Evidence<&'static str>,
    /// Whole numbers of 16 digits and more: how often the value changed, the last one, and whether all end in 0.
    long_changes: u64,
    last_long: String,
    has_exact_long: bool,
}

impl Survey {
    pub fn observe(&mut self, cell: &str) {
        if is_null(cell) {
            return;
        }
        self.values += 1;
        self.booleans += u64::from(boolean(cell).is_some());
        if is_identifier(cell) {
            self.has_code = true;
            self.numbers += 1;
        } else if let Some(number) = Number::parse(cell) {
            self.numbers += 1;
            self.has_quantity |= !cell.bytes().all(|byte| byte.is_ascii_digit());
            self.mark.add(number.evident_mark());
            self.currency.add(number.currency);
            self.has_ambiguous_point |= number.is_ambiguous() && cell.contains('.');
            if self.has_dates {
                let mut values = number.point.iter().chain(&number.comma);
                self.serials += u64::from(values.any(|value| dates::serial(value).is_some()));
            } else if cell.len() >= 16 && cell.bytes().all(|byte| byte.is_ascii_digit()) {
                self.has_exact_long |= !cell.ends_with('0');
                self.long_changes += u64::from(self.last_long != cell);
                cell.clone_into(&mut self.last_long);
            }
        } else if let Some(date) = self.has_dates.then(|| LocalDate::parse(cell)).flatten() {
            self.order.add(date.evident_order());
            self.has_seconds |= date.has_seconds;
            self.has_time_of_day |= cell.contains(':');
        } else {
            self.has_code |= cell.contains(|c: char| c.is_ascii_digit()) && !cell.contains(' ');
        }
    }

    /// A few cells such as "n/a" do not make a column text. Codes do, if its numbers are only digits.
    fn is_numeric(&self) -> bool {
        let is_code = self.has_code && !self.has_quantity;
        2 * self.numbers >= self.values && !is_code
    }

    /// Spreadsheets separate fields with semicolons where the decimal mark is a comma.
    pub fn locale(columns: &[Survey], separator: u8) -> Locale {
        let mut all = Evidence::None;
        for column in columns.iter().filter(|column| column.is_numeric()) {
            match column.mark {
                Evidence::Mixed => all = Evidence::Mixed,
                mark => all.add(mark.or(None)),
            }
        }
        let contrary = match separator {
            b',' => Some(DecimalMark::Comma),
            b';' => Some(DecimalMark::Point),
            _ => None,
        };
        Locale {
            mark: all.or(None).filter(|mark| Some(*mark) != contrary),
            is_plain: separator != b';' && matches!(all, Evidence::None),
        }
    }

    pub fn conclude(
        &self,
        role: Role,
        conventions: Conventions,
        locale: Locale,
        note: &mut dyn FnMut(&str),
    ) -> Cells {
        let is_inferred = matches!(role, Role::Value(Type::Any) | Role::Copied);
        let has_unit = role == Role::EventTime { has_unit: true };
        let kind = match role {
            Role::Object => Kind::Object,
            _ if role.has_dates() => Kind::Time {
                is_serial: self.serials > 0 && self.serials == self.numbers && !has_unit,
            },
            Role::Value(ty) if ty.is_numeric() => Kind::Number,
            _ if is_inferred && self.is_numeric() => Kind::Number,
            _ if is_inferred && self.booleans == self.values => Kind::Boolean,
            _ => Kind::Text,
        };
        let mark = conventions.decimal_mark.or(self.mark.or(locale.mark));
        let assumes_point = mark.is_none() && locale.is_plain;
        if kind == Kind::Number && assumes_point && self.has_ambiguous_point {
            note(
                "a point is read as the decimal mark. If 1.234 means 1234, add --decimal-mark comma",
            );
        }
        if kind == (Kind::Time { is_serial: true }) {
            note("numbers are read as a spreadsheet's serial dates, counted from 1900");
        }
        if self.has_time_of_day && !self.has_seconds {
            note(
                "the times have no seconds. A spreadsheet drops them on saving unless the cell format shows them",
            );
        }
        if self.long_changes >= TRUNCATED_MIN && !self.has_exact_long {
            note(
                "every long number ends in 0. A spreadsheet keeps only 15 digits, so different values may have merged",
            );
        }
        Cells {
            role,
            kind,
            mark,
            is_mark_given: conventions.decimal_mark.is_some(),
            assumes_point,
            order: conventions.date_order.or(self.order.or(None)),
            has_mixed_currencies: matches!(self.currency, Evidence::Mixed),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Text,
    Boolean,
    Number,
    Time { is_serial: bool },
    Object,
}

/// Converts the cells of one column.
pub struct Cells {
    role: Role,
    kind: Kind,
    mark: Option<DecimalMark>,
    is_mark_given: bool,
    assumes_point: bool,
    order: Option<DateOrder>,
    has_mixed_currencies: bool,
}

impl Cells {
    /// A cell that does not fit its column stays text, which the engine refuses where it needs another type.
    pub fn write(&self, cell: &str, json: &mut Vec<u8>) -> Result<(), String> {
        if cell.is_empty() || self.kind != Kind::Text && is_null(cell) {
            json.extend_from_slice(b"null");
            return Ok(());
        }
        // ="007" is how exports protect text from a spreadsheet.
        if let Some(text) = cell
            .strip_prefix("=\"")
            .and_then(|rest| rest.strip_suffix('"'))
        {
            write_string(json, text);
            return Ok(());
        }
        let converted = match self.kind {
            Kind::Text => self.check_text(cell).map(|()| None),
            Kind::Boolean => Ok(boolean(cell).map(|value| value.to_string())),
            // The engine converts 007 where it needs a number, and keeps it apart from 7 as a key.
            Kind::Number if is_identifier(cell) => Ok(None),
            Kind::Number => self.number(cell),
            Kind::Time { is_serial } => self.time(cell, is_serial),
            Kind::Object => Ok(serde_json::from_str::<IgnoredAny>(cell)
                .ok()
                .map(|_| cell.to_owned())),
        };
        match converted {
            Ok(Some(value)) => json.extend_from_slice(value.as_bytes()),
            Err(why) if self.role != Role::Copied => return Err(format!("{} {why}", quoted(cell))),
            _ => write_string(json, cell),
        }
        Ok(())
    }

    /// In a column of mostly text, the engine would still convert 1.234 with a point.
    fn check_text(&self, cell: &str) -> Result<(), &'static str> {
        let is_undeclared = self.role == Role::Value(Type::Any);
        let is_suspect =
            cell.contains("E+") || is_undeclared && self.mark == Some(DecimalMark::Comma);
        match is_suspect.then(|| Number::parse(cell)).flatten() {
            Some(number) if number.is_shortened => Err(SHORTENED),
            Some(number) if number.is_ambiguous() && cell.contains('.') => Err(
                "is a number in a column of mostly text. Declare the column's type with --columns",
            ),
            _ => Ok(()),
        }
    }

    fn number(&self, cell: &str) -> Result<Option<String>, &'static str> {
        let Some(number) = Number::parse(cell) else {
            return Ok(None);
        };
        if number.is_shortened && self.role != Role::Value(Type::Double) {
            return Err(SHORTENED);
        }
        if number.currency.is_some() && self.has_mixed_currencies {
            return Err(
                "is in a column with several currencies. Move the currency to a column of its own",
            );
        }
        let assumed = (self.assumes_point && cell.contains('.')).then_some(DecimalMark::Point);
        let mark = match self.mark.or(assumed) {
            Some(mark) if self.is_mark_given => mark,
            Some(mark) => number.evident_mark().unwrap_or(mark),
            None if number.is_ambiguous() => {
                return Err(
                    "can have a decimal mark or a thousands separator. Add --decimal-mark point or --decimal-mark comma",
                );
            }
            None => number.evident_mark().unwrap_or(DecimalMark::Point),
        };
        let value = number.value(mark).ok_or("contradicts --decimal-mark")?;
        Ok(Some(value.to_owned()))
    }

    fn time(&self, cell: &str, is_serial: bool) -> Result<Option<String>, &'static str> {
        let time = if is_serial && let Some(number) = Number::parse(cell) {
            let mut values = number.point.iter().chain(&number.comma);
            values.find_map(|value| dates::serial(value))
        } else if let Some(date) = LocalDate::parse(cell) {
            let order = match self.order {
                Some(order) => order,
                None if date.is_ambiguous() => {
                    return Err(
                        "can begin with the day or the month. Add --date-order dmy or --date-order mdy",
                    );
                }
                None => date.evident_order().unwrap_or(DateOrder::Dmy),
            };
            Some(date.value(order).ok_or("contradicts --date-order")?)
        } else if dates::is_minutes_only(cell) {
            return Err(
                "has only minutes and seconds. In the spreadsheet, format the column as yyyy-mm-dd hh:mm:ss.000 and save it again",
            );
        } else {
            return self.number(cell);
        };
        Ok(time.map(|time| match self.role {
            Role::Value(Type::Date) => format!("\"{}\"", iso_date(time.div_euclid(DAY_MS) as i32)),
            _ => format!("\"{}\"", iso_timestamp(time)),
        }))
    }
}

const SHORTENED: &str = "is a long number whose last digits a spreadsheet has dropped. \
    Export the data again, and import this column as text before you save it";

/// Database exports write NULL in these ways. In a text column only an empty cell is NULL.
fn is_null(cell: &str) -> bool {
    matches!(cell, "" | "\\N" | "NULL" | "null")
}

fn boolean(cell: &str) -> Option<bool> {
    let is = |word| cell.eq_ignore_ascii_case(word);
    (is("true") || is("false")).then(|| is("true"))
}
