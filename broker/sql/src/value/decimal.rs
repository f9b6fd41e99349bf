//! Exact decimal numbers of up to 38 digits.
//!
//! Operations use `i128`, and a big integer when an intermediate result does not fit.

use std::cmp::Ordering;
use std::fmt;

use num_bigint::{BigInt, Sign};

use super::ShortText;

const POWERS: [i128; 39] = {
    let mut powers = [1; 39];
    let mut i = 1;
    while i < powers.len() {
        powers[i] = powers[i - 1] * 10;
        i += 1;
    }
    powers
};

/// The fraction digits that a result keeps at least, when it is rounded to fit 38 digits.
const MIN_ROUNDED_SCALE: u8 = 6;

pub(crate) fn big_power(exponent: u32) -> BigInt {
    BigInt::from(10).pow(exponent)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rounding {
    /// To the nearest value; a tie goes away from zero.
    HalfUp,
    TowardZero,
    Floor,
    Ceiling,
}

/// `unscaled / 10^scale`. `==` compares representations; [`Decimal::compare`] compares values.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Decimal {
    // Two halves, because the alignment of `i128` would make every `Datum` 48 bytes.
    low: u64,
    high: i64,
    scale: u8,
}

impl Decimal {
    pub const MAX_DIGITS: u8 = 38;

    /// `None` if `unscaled` has more than 38 digits or the scale exceeds 38.
    pub fn new(unscaled: i128, scale: u8) -> Option<Decimal> {
        let fits = unscaled.unsigned_abs() < POWERS[38] as u128 && scale <= Decimal::MAX_DIGITS;
        fits.then_some(Decimal::of(unscaled, scale))
    }

    fn of(unscaled: i128, scale: u8) -> Decimal {
        Decimal {
            low: unscaled as u64,
            high: (unscaled >> 64) as i64,
            scale,
        }
    }

    pub fn unscaled(self) -> i128 {
        (i128::from(self.high) << 64) | i128::from(self.low)
    }

    pub fn scale(self) -> u8 {
        self.scale
    }

    /// The number of digits of the unscaled value, at least 1.
    pub fn digits(self) -> u8 {
        let log = self.unscaled().unsigned_abs().checked_ilog10();
        log.map_or(1, |log| log as u8 + 1)
    }

    /// Whether the unscaled value has at most `precision` digits.
    pub fn fits(self, precision: u8) -> bool {
        let limit = POWERS.get(usize::from(precision));
        limit.is_none_or(|limit| self.unscaled().abs() < *limit)
    }

    pub fn is_zero(self) -> bool {
        self.unscaled() == 0
    }

    pub fn negate(self) -> Decimal {
        Decimal::of(-self.unscaled(), self.scale)
    }

    /// The same value without trailing zeros in the fraction.
    pub fn normalize(self) -> Decimal {
        let (mut unscaled, mut scale) = (self.unscaled(), self.scale);
        while scale > 0 {
            let (tenth, digit) = divide(unscaled, 10);
            if digit != 0 {
                break;
            }
            (unscaled, scale) = (tenth, scale - 1);
        }
        Decimal::of(unscaled, scale)
    }

    /// The value with another scale. `None` on overflow.
    pub fn rescale(self, scale: u8, rounding: Rounding) -> Option<Decimal> {
        match self.scale.checked_sub(scale) {
            Some(0) => Some(self),
            Some(fewer) => {
                let divisor = POWERS[usize::from(fewer)];
                Decimal::new(divide_rounded(self.unscaled(), divisor, rounding), scale)
            }
            None => Decimal::new(shift(self.unscaled(), scale - self.scale)?, scale),
        }
    }

    /// Rounds to `places` fraction digits; -2 rounds to hundreds. The scale never grows.
    pub fn round(self, places: i64, rounding: Rounding) -> Option<Decimal> {
        if places >= 0 {
            return self.rescale(places.min(self.scale.into()) as u8, rounding);
        }
        let zeros = places.unsigned_abs().min(39) as u8;
        let Some(divisor) = POWERS.get(usize::from(self.scale + zeros)) else {
            // The value is less than a tenth of the unit.
            let units = divide_rounded(self.unscaled().signum(), 10, rounding);
            return Decimal::new(if units == 0 { 0 } else { shift(units, zeros)? }, 0);
        };
        let units = divide_rounded(self.unscaled(), *divisor, rounding);
        Decimal::new(shift(units, zeros)?, 0)
    }

    pub fn compare(self, other: Decimal) -> Ordering {
        match self.align(other) {
            Some((a, b, _)) => a.cmp(&b),
            // The value with the smaller scale overflowed, so its magnitude is the greater one.
            None if self.scale < other.scale => self.unscaled().cmp(&0),
            None => 0.cmp(&other.unscaled()),
        }
    }

    /// The sum, rounded half up to `scale`. `None` on overflow.
    pub fn plus(self, other: Decimal, scale: u8) -> Option<Decimal> {
        let exact = self.align(other);
        match exact.and_then(|(a, b, common)| Decimal::new(a.checked_add(b)?, common)) {
            Some(sum) => sum.rescale(scale, Rounding::HalfUp),
            None => {
                let (a, b, common) = self.align_big(other);
                Decimal::from_ratio(a + b, big_power(common), scale)
            }
        }
    }

    /// The product, rounded half up to `scale`. `None` on overflow.
    pub fn times(self, other: Decimal, scale: u8) -> Option<Decimal> {
        let exact_scale = self.scale + other.scale;
        let exact = self.unscaled().checked_mul(other.unscaled());
        match exact.and_then(|product| Decimal::new(product, exact_scale)) {
            Some(product) => product.rescale(scale, Rounding::HalfUp),
            None => {
                let product = BigInt::from(self.unscaled()) * other.unscaled();
                Decimal::from_ratio(product, big_power(exact_scale.into()), scale)
            }
        }
    }

    /// The quotient, rounded half up to `scale`. `None` on overflow or division by zero.
    pub fn divided_by(self, other: Decimal, scale: u8) -> Option<Decimal> {
        if other.is_zero() {
            return None;
        }
        let digits = scale.checked_add(other.scale)?.checked_sub(self.scale);
        match digits.and_then(|digits| shift(self.unscaled(), digits)) {
            Some(dividend) => {
                let quotient = divide_rounded(dividend, other.unscaled(), Rounding::HalfUp);
                Decimal::new(quotient, scale)
            }
            None => {
                let (a, b, _) = self.align_big(other);
                Decimal::from_ratio(a, b, scale)
            }
        }
    }

    /// The remainder, which has the sign of `self`. `None` on overflow or division by zero.
    pub fn modulo(self, other: Decimal, scale: u8) -> Option<Decimal> {
        if other.is_zero() {
            return None;
        }
        match self.align(other) {
            Some((a, b, common)) => Decimal::new(a % b, common)?.rescale(scale, Rounding::HalfUp),
            None => {
                let (a, b, common) = self.align_big(other);
                Decimal::from_ratio(a % b, big_power(common), scale)
            }
        }
    }

    /// `numerator / denominator`, rounded half up. The denominator is not zero.
    pub(crate) fn from_ratio(numerator: BigInt, denominator: BigInt, scale: u8) -> Option<Decimal> {
        let negative = (numerator.sign() == Sign::Minus) != (denominator.sign() == Sign::Minus);
        let (numerator, denominator) =
            (numerator * big_power(scale.into()), denominator.magnitude());
        let magnitude = (numerator.magnitude() * 2u8 + denominator) / (denominator * 2u8);
        let magnitude = i128::try_from(magnitude).ok()?;
        Decimal::new(if negative { -magnitude } else { magnitude }, scale)
    }

    /// The result of `compute` at the largest scale up to `scale` at which it fits 38 digits.
    pub(crate) fn best_fit(scale: u8, compute: impl Fn(u8) -> Option<Decimal>) -> Option<Decimal> {
        let scales = scale.min(MIN_ROUNDED_SCALE)..=scale.min(Decimal::MAX_DIGITS);
        scales.rev().find_map(compute)
    }

    /// The value if it is a whole number that fits.
    pub fn to_i64(self) -> Option<i64> {
        let (whole, fraction) = divide(self.unscaled(), POWERS[usize::from(self.scale)]);
        i64::try_from(whole).ok().filter(|_| fraction == 0)
    }

    /// The nearest double.
    pub fn to_f64(self) -> f64 {
        let unscaled = self.unscaled();
        // Both operands are exact, so the division rounds once.
        if unscaled.unsigned_abs() <= 1 << 53 && self.scale <= 18 {
            return unscaled as i64 as f64 / POWERS[usize::from(self.scale)] as i64 as f64;
        }
        let text = ShortText::of(format_args!("{unscaled}e-{}", self.scale));
        text.as_str().parse().unwrap_or_default()
    }

    /// Both unscaled values at the larger scale, and that scale.
    fn align(self, other: Decimal) -> Option<(i128, i128, u8)> {
        let scale = self.scale.max(other.scale);
        let a = shift(self.unscaled(), scale - self.scale)?;
        Some((a, shift(other.unscaled(), scale - other.scale)?, scale))
    }

    fn align_big(self, other: Decimal) -> (BigInt, BigInt, u32) {
        let scale = self.scale.max(other.scale);
        let widen = |value: Decimal| big_power((scale - value.scale).into()) * value.unscaled();
        (widen(self), widen(other), scale.into())
    }
}

/// `value * 10^digits`. The result is never `i128::MIN`, which is no multiple of ten.
fn shift(value: i128, digits: u8) -> Option<i128> {
    match digits {
        0 => Some(value),
        _ => value.checked_mul(*POWERS.get(usize::from(digits))?),
    }
}

/// Quotient and remainder. 64-bit division is several times faster, and most values fit.
#[inline]
fn divide(a: i128, b: i128) -> (i128, i128) {
    match (i64::try_from(a), i64::try_from(b)) {
        (Ok(a), Ok(b)) if b > 0 => ((a / b).into(), (a % b).into()),
        _ => (a / b, a % b),
    }
}

fn divide_rounded(a: i128, b: i128, rounding: Rounding) -> i128 {
    let (quotient, remainder) = divide(a, b);
    let sign = remainder.signum() * b.signum();
    let away_from_zero = match rounding {
        Rounding::HalfUp => remainder.unsigned_abs() * 2 >= b.unsigned_abs(),
        Rounding::TowardZero => false,
        Rounding::Floor => sign < 0,
        Rounding::Ceiling => sign > 0,
    };
    quotient + if away_from_zero { sign } else { 0 }
}

impl From<i64> for Decimal {
    fn from(value: i64) -> Decimal {
        Decimal::of(value.into(), 0)
    }
}

impl fmt::Display for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let width = usize::from(self.scale);
        let sign = if self.high < 0 { "-" } else { "" };
        let (whole, fraction) = divide(self.unscaled().abs(), POWERS[width]);
        match width {
            0 => write!(f, "{sign}{whole}"),
            _ => write!(f, "{sign}{whole}.{fraction:0width$}"),
        }
    }
}

impl fmt::Debug for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
