//! Numbers as spreadsheets format them.

use clap::ValueEnum;

const CURRENCIES: &[&str] = &[
    "$", "€", "£", "¥", "￥", "₹", "₩", "₽", "₺", "₪", "₦", "₱", "฿", "R$", "US$", "A$", "C$",
    "CA$", "zł", "Kč", "kr.", "kr", "AUD", "BRL", "CAD", "CHF", "CNY", "CZK", "DKK", "EUR", "GBP",
    "HKD", "INR", "JPY", "MXN", "NOK", "NZD", "PLN", "SEK", "SGD", "USD", "ZAR",
];
/// Group digits in every locale that uses them.
const SPACERS: [char; 6] = [' ', '\u{a0}', '\u{202f}', '\u{2009}', '\'', '’'];
/// The precision of DECIMAL.
const DIGITS_MAX: usize = 38;

/// The character between the whole and the fractional part.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum DecimalMark {
    /// 1,234.56
    Point,
    /// 1.234,56
    Comma,
}

/// A cell that is a number under at least one decimal mark.
pub struct Number {
    /// The value as JSON if the mark is a point.
    pub point: Option<String>,
    /// The value as JSON if the mark is a comma.
    pub comma: Option<String>,
    pub currency: Option<&'static str>,
    /// Displayed as 4.11111E+15, with digits missing.
    pub is_shortened: bool,
}

impl Number {
    pub fn parse(cell: &str) -> Option<Number> {
        let (is_negative, currency, body) = strip_signs(cell)?;
        let (mantissa, exponent) = match body.split_once(['e', 'E']) {
            // Without a sign or a fraction, 12e34 is more likely a hexadecimal id.
            Some((mantissa, exponent))
                if exponent.starts_with(['+', '-']) || mantissa.contains(['.', ',']) =>
            {
                (mantissa, Some(exponent.parse::<i16>().ok()?))
            }
            _ => (body, None),
        };
        let digits = mantissa.bytes().filter(u8::is_ascii_digit).count();
        if digits == 0 || digits > DIGITS_MAX || is_ip_address(mantissa) {
            return None;
        }
        let read = |mark, group| {
            let plain = plain(mantissa, mark, group, exponent.is_none())?;
            let signed = if is_negative {
                format!("-{plain}")
            } else {
                plain
            };
            Some(match exponent {
                Some(exponent) => format!("{signed}e{exponent}"),
                None => signed,
            })
        };
        let number = Number {
            point: read('.', ','),
            comma: read(',', '.'),
            currency,
            is_shortened: body.contains("E+")
                && exponent.is_some_and(|e| e >= 11 && digits <= e.unsigned_abs().into()),
        };
        (number.point.is_some() || number.comma.is_some()).then_some(number)
    }

    /// The mark, if only one is possible.
    pub fn evident_mark(&self) -> Option<DecimalMark> {
        match (&self.point, &self.comma) {
            (Some(_), None) => Some(DecimalMark::Point),
            (None, Some(_)) => Some(DecimalMark::Comma),
            _ => None,
        }
    }

    /// Whether the value depends on the mark, as that of 1,234 does.
    pub fn is_ambiguous(&self) -> bool {
        self.evident_mark().is_none() && self.point != self.comma
    }

    pub fn value(&self, mark: DecimalMark) -> Option<&str> {
        match mark {
            DecimalMark::Point => self.point.as_deref(),
            DecimalMark::Comma => self.comma.as_deref(),
        }
    }
}

/// Digits that would lose something as a number: 007, or the phone number +4930123456.
pub fn is_identifier(cell: &str) -> bool {
    match cell.as_bytes() {
        [b'0', rest @ ..] => !rest.is_empty() && rest.iter().all(u8::is_ascii_digit),
        [b'+', rest @ ..] => rest.len() >= 8 && rest.iter().all(u8::is_ascii_digit),
        _ => false,
    }
}

/// 192.168.100.200 also has the form of a number with thousands separators.
fn is_ip_address(text: &str) -> bool {
    text.parse::<std::net::Ipv4Addr>().is_ok()
}

/// Removes one sign and one currency, in any order and on either side.
fn strip_signs(cell: &str) -> Option<(bool, Option<&'static str>, &str)> {
    let (mut sign, mut currency, mut rest) = (None, None, cell);
    let is_edge = |c: char| c.is_ascii_digit() || c == '.' || c == ',';
    while !(rest.starts_with(is_edge) && rest.ends_with(|c: char| c.is_ascii_digit())) {
        let bracketed = rest.strip_prefix('(').and_then(|r| r.strip_suffix(')'));
        let negated = bracketed
            .or_else(|| rest.strip_prefix(['-', '−']))
            .or_else(|| rest.strip_suffix(['-', '−']));
        let signed = negated.or_else(|| rest.strip_prefix('+'));
        if let (Some(inner), None) = (signed, sign) {
            sign = Some(negated.is_some());
            rest = inner.trim();
        } else if currency.is_none() {
            let (name, inner) = CURRENCIES.iter().find_map(|name| {
                let inner = rest
                    .strip_prefix(name)
                    .or_else(|| rest.strip_suffix(name))?;
                // EUR123 is a reference, not an amount.
                let is_word = name.ends_with(|c: char| c.is_ascii_alphabetic());
                (!is_word || inner.trim() != inner).then_some((*name, inner))
            })?;
            currency = Some(name);
            rest = inner.trim();
        } else {
            return None;
        }
    }
    Some((sign == Some(true), currency, rest))
}

/// The number without grouping and with a decimal point, if it is well formed under these separators.
fn plain(text: &str, mark: char, group: char, may_group: bool) -> Option<String> {
    let is_digits = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit());
    let (whole, fraction) = match text.split_once(mark) {
        Some((_, fraction)) if fraction.is_empty() || !is_digits(fraction) => return None,
        Some(parts) => parts,
        None => (text, ""),
    };
    let mut plain = String::with_capacity(text.len() + 1);
    match whole.chars().find(|c| !c.is_ascii_digit()) {
        None => plain.push_str(whole.trim_start_matches('0')),
        Some(separator) if may_group && (separator == group || SPACERS.contains(&separator)) => {
            let groups: Vec<&str> = whole.split(separator).collect();
            let [first, middle @ .., last] = &groups[..] else {
                return None;
            };
            let all_have = |length| middle.iter().all(|part| part.len() == length);
            // India groups as 12,34,567.
            let is_regular = all_have(3) || separator == ',' && first.len() <= 2 && all_have(2);
            let begins_well = (1..=3).contains(&first.len()) && !first.starts_with('0');
            plain.extend(groups.iter().copied());
            if !(begins_well && is_regular && last.len() == 3 && is_digits(&plain)) {
                return None;
            }
        }
        Some(_) => return None,
    }
    if plain.is_empty() {
        plain.push('0');
    }
    if !fraction.is_empty() {
        plain.push('.');
        plain.push_str(fraction);
    }
    Some(plain)
}
