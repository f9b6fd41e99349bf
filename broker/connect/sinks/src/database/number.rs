//! Decimal numbers in a normal form, to decide whether a column holds them exactly.

use std::fmt;

/// Beyond every number that a converter produces.
const EXPONENT_MAX: u32 = 10_000;

/// `0.DIGITS` times ten to the power of `point`.
#[derive(Debug, PartialEq, Eq)]
pub struct Number {
    is_negative: bool,
    /// Without leading or trailing zeros; empty for zero.
    digits: String,
    point: i64,
}

impl Number {
    pub fn parse(text: &str) -> Option<Number> {
        let (mantissa, exponent) = match text.split_once(['e', 'E']) {
            Some((mantissa, exponent)) => (mantissa, exponent.parse::<i32>().ok()?),
            None => (text, 0),
        };
        let unsigned = mantissa.strip_prefix(['+', '-']).unwrap_or(mantissa);
        let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
        let mut digits = [whole, fraction].concat();
        if digits.is_empty()
            || !digits.bytes().all(|b| b.is_ascii_digit())
            || exponent.unsigned_abs() > EXPONENT_MAX
        {
            return None;
        }
        digits.truncate(digits.trim_end_matches('0').len());
        let zeros = digits.len() - digits.trim_start_matches('0').len();
        digits.drain(..zeros);
        let is_zero = digits.is_empty();
        Some(Number {
            is_negative: !is_zero && mantissa.starts_with('-'),
            digits,
            point: if is_zero {
                0
            } else {
                whole.len() as i64 - zeros as i64 + i64::from(exponent)
            },
        })
    }

    /// The digits that it needs after the point. Negative for a multiple of ten.
    fn scale(&self) -> i64 {
        self.digits.len() as i64 - self.point
    }

    pub fn fits(&self, precision: i64, scale: i64) -> bool {
        self.digits.is_empty() || self.scale() <= scale && self.point <= precision - scale
    }

    pub fn exceeds(&self, scale: i64) -> bool {
        !self.digits.is_empty() && self.scale() > scale
    }

    /// Rounds to so many digits after the point. A half goes away from zero, as in the database.
    pub fn round(&mut self, scale: i64) {
        if !self.exceeds(scale) {
            return;
        }
        let kept = usize::try_from(self.point + scale).ok();
        let goes_up = kept.is_some_and(|kept| self.digits.as_bytes()[kept] >= b'5');
        self.digits.truncate(kept.unwrap_or(0));
        let dropped = if goes_up { '9' } else { '0' };
        self.digits
            .truncate(self.digits.trim_end_matches(dropped).len());
        match (self.digits.pop(), goes_up) {
            (Some(last), _) => self.digits.push(char::from(last as u8 + u8::from(goes_up))),
            (None, true) => (self.digits, self.point) = ("1".into(), self.point + 1),
            (None, false) => (self.is_negative, self.point) = (false, 0),
        }
    }

    /// The number times ten to the power of `digits`, if that is an integer.
    pub fn scaled(&self, digits: i64) -> Option<i128> {
        if self.digits.is_empty() {
            return Some(0);
        }
        let factor = 10_i128.checked_pow(u32::try_from(digits - self.scale()).ok()?)?;
        let magnitude = self.digits.parse::<i128>().ok()?.checked_mul(factor)?;
        Some(if self.is_negative {
            -magnitude
        } else {
            magnitude
        })
    }

    /// Whether the float has this value, or prints as it.
    pub fn is_kept_by<F: fmt::LowerExp + Into<f64> + Copy>(&self, float: F) -> bool {
        let is_same = |text: String| Number::parse(&text).as_ref() == Some(self);
        let wide: f64 = float.into();
        // No float has more than 767 significant digits.
        is_same(format!("{float:e}"))
            || is_same(format!("{wide:e}"))
            || is_same(format!("{wide:.767e}"))
    }
}

/// Without an exponent.
impl fmt::Display for Number {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (sign, digits) = (if self.is_negative { "-" } else { "" }, &self.digits);
        let zeros = |count: i64| "0".repeat(count.unsigned_abs() as usize);
        if digits.is_empty() {
            f.write_str("0")
        } else if self.scale() <= 0 {
            write!(f, "{sign}{digits}{}", zeros(self.scale()))
        } else if self.point <= 0 {
            write!(f, "{sign}0.{}{digits}", zeros(self.point))
        } else {
            let (whole, fraction) = digits.split_at(self.point as usize);
            write!(f, "{sign}{whole}.{fraction}")
        }
    }
}
