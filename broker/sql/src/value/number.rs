//! Numbers from text, and doubles as decimals.

use super::{Datum, Decimal, ShortText};

/// A double keeps this many significant digits.
const DOUBLE_DIGITS: usize = 17;

/// The parts of `[+-]digits[.digits][e[+-]digits]`.
pub(super) struct Numeral<'a> {
    negative: bool,
    whole: &'a [u8],
    fraction: &'a [u8],
    exponent: i64,
}

fn split_sign(bytes: &[u8]) -> (bool, &[u8]) {
    match bytes {
        [b'-', rest @ ..] => (true, rest),
        [b'+', rest @ ..] => (false, rest),
        _ => (false, bytes),
    }
}

fn split_digits(bytes: &[u8]) -> (&[u8], &[u8]) {
    bytes.split_at(bytes.iter().take_while(|b| b.is_ascii_digit()).count())
}

impl<'a> Numeral<'a> {
    /// Ignores surrounding white space.
    pub(super) fn parse(text: &'a str) -> Option<Numeral<'a>> {
        let (negative, rest) = split_sign(text.as_bytes().trim_ascii());
        let (whole, rest) = split_digits(rest);
        let (fraction, rest) = match rest {
            [b'.', rest @ ..] => split_digits(rest),
            _ => (&[][..], rest),
        };
        let exponent = match rest {
            [] => 0,
            [b'e' | b'E', rest @ ..] => {
                let (negative, rest) = split_sign(rest);
                let (digits @ [_, ..], []) = split_digits(rest) else {
                    return None;
                };
                let append =
                    |value: i64, digit: &u8| (value * 10 + i64::from(digit - b'0')).min(1 << 40);
                digits.iter().fold(0, append) * if negative { -1 } else { 1 }
            }
            _ => return None,
        };
        (whole.len() + fraction.len() > 0).then_some(Numeral {
            negative,
            whole,
            fraction,
            exponent,
        })
    }

    fn digits(&self) -> impl DoubleEndedIterator<Item = u8> {
        self.whole
            .iter()
            .chain(self.fraction)
            .map(|digit| digit - b'0')
    }

    /// The number of digits after the decimal point, negative for a value such as `1e3`.
    fn scale(&self) -> i64 {
        self.fraction.len() as i64 - self.exponent
    }

    fn trailing_zeros(&self) -> usize {
        self.digits().rev().take_while(|digit| *digit == 0).count()
    }

    /// The value rounded half up to `scale`. `None` on overflow.
    pub(super) fn rounded(&self, scale: u8) -> Option<Decimal> {
        let count = (self.whole.len() + self.fraction.len()) as i64;
        let kept = count + i64::from(scale) - self.scale();
        let mut digits = self.digits();
        let mut unscaled: i128 = 0;
        for digit in digits.by_ref().take(kept.max(0) as usize) {
            unscaled = unscaled.checked_mul(10)?.checked_add(digit.into())?;
        }
        if kept > count && unscaled != 0 {
            let zeros = u32::try_from(kept - count).ok()?;
            unscaled = unscaled.checked_mul(10i128.checked_pow(zeros)?)?;
        } else if kept >= 0 && digits.next().is_some_and(|digit| digit >= 5) {
            unscaled = unscaled.checked_add(1)?;
        }
        Decimal::new(if self.negative { -unscaled } else { unscaled }, scale)
    }

    /// The exact value, with the scale as written if that fits.
    pub(super) fn exact(&self) -> Option<Decimal> {
        if self.exponent == 0 && self.whole.len() + self.fraction.len() <= 18 {
            let value = self
                .digits()
                .fold(0, |value, digit| value * 10 + i64::from(digit));
            let value = if self.negative { -value } else { value };
            return Decimal::new(value.into(), self.fraction.len() as u8);
        }
        let at = |scale: i64| self.rounded(u8::try_from(scale.max(0)).ok()?);
        at(self.scale()).or_else(|| {
            let is_zero = self.digits().all(|digit| digit == 0);
            at(if is_zero {
                0
            } else {
                self.scale() - self.trailing_zeros() as i64
            })
        })
    }

    fn significant_digits(&self) -> usize {
        let digits = self.digits().skip_while(|digit| *digit == 0).count();
        digits.saturating_sub(self.trailing_zeros())
    }
}

impl Decimal {
    /// The exact value of a number in decimal or scientific notation, if it fits.
    pub fn parse(text: &str) -> Option<Decimal> {
        Numeral::parse(text)?.exact()
    }

    /// The shortest decimal that converts back to the same double, if it fits.
    pub fn from_f64(value: f64) -> Option<Decimal> {
        Decimal::parse(ShortText::of(format_args!("{value:e}")).as_str())
    }
}

impl Datum {
    /// An exact `Integer` or `Decimal`. A number outside the range of decimals, such as `1e-50`, becomes a
    /// `Double` if it has at most 17 significant digits.
    pub fn parse_number(text: &str) -> Option<Datum> {
        let numeral = Numeral::parse(text)?;
        if let Some(exact) = numeral.exact() {
            return Some(Datum::exact(exact));
        }
        let double: f64 = text.trim_ascii().parse().ok()?;
        (double.is_normal() && numeral.significant_digits() <= DOUBLE_DIGITS)
            .then_some(Datum::Double(double))
    }

    /// An `Integer` if the decimal has no fraction digits and fits one.
    pub(crate) fn exact(value: Decimal) -> Datum {
        match i64::try_from(value.unscaled()) {
            Ok(integer) if value.scale() == 0 => Datum::Integer(integer),
            _ => Datum::Decimal(value),
        }
    }

    /// The value of an `Integer` or a `Decimal`.
    pub fn as_decimal(&self) -> Option<Decimal> {
        match self {
            Datum::Integer(value) => Some((*value).into()),
            Datum::Decimal(value) => Some(*value),
            _ => None,
        }
    }

    /// The nearest double of any number.
    pub fn as_f64(&self) -> Option<f64> {
        match self {
            Datum::Integer(value) => Some(*value as f64),
            Datum::Decimal(value) => Some(value.to_f64()),
            Datum::Double(value) => Some(*value),
            _ => None,
        }
    }

    pub(crate) fn is_nan(&self) -> bool {
        matches!(self, Datum::Double(value) if value.is_nan())
    }

    pub fn is_number(&self) -> bool {
        matches!(
            self,
            Datum::Integer(_) | Datum::Decimal(_) | Datum::Double(_)
        )
    }
}
