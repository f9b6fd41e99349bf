//! `+`, `-`, `*`, `/` and `%`: result types and values.

use super::typing::{advice, bounded_decimal};
use super::{Expr, Op, TypeError};
use crate::value::{DataError, Datum, Decimal, Type, time};

/// The fraction digits of a quotient whose type is not declared.
const QUOTIENT_SCALE: u8 = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operator {
    Add,
    Subtract,
    Multiply,
    Divide,
    Modulo,
}

#[cold]
pub(super) fn overflow(ty: Type) -> DataError {
    match ty {
        Type::Any => DataError::new("the result does not fit 38 digits"),
        _ => DataError::new(format!("the result is out of the range of {ty}")),
    }
}

/// The result of a floating-point operation. The bits of a NaN depend on the processor, so all become the same one.
pub(super) fn double(value: f64) -> Datum {
    Datum::Double(if value.is_nan() { f64::NAN } else { value })
}

/// The scale of an undeclared quotient. It does not depend on trailing zeros of the dividend.
pub(super) fn quotient_scale(normalized_scale: u8) -> u8 {
    QUOTIENT_SCALE.max(normalized_scale.saturating_add(6))
}

pub(super) fn negate(value: &Datum, ty: Type) -> Result<Datum, DataError> {
    let negated = match value {
        Datum::Null => Some(Datum::Null),
        Datum::Integer(value) if ty == Type::Integer => value.checked_neg().map(Datum::Integer),
        Datum::Interval(value) => value.checked_neg().map(Datum::Interval),
        Datum::Double(value) => Some(double(-value)),
        _ => value.as_decimal().map(|value| typed(value.negate(), ty)),
    };
    negated.ok_or_else(|| overflow(ty))
}

fn typed(value: Decimal, ty: Type) -> Datum {
    if ty == Type::Any {
        Datum::exact(value)
    } else {
        Datum::Decimal(value)
    }
}

impl Operator {
    pub(super) fn symbol(self) -> &'static str {
        match self {
            Operator::Add => "+",
            Operator::Subtract => "-",
            Operator::Multiply => "*",
            Operator::Divide => "/",
            Operator::Modulo => "%",
        }
    }

    pub(super) fn build(self, left: Expr, right: Expr) -> Result<Expr, TypeError> {
        if [left.ty, right.ty]
            .iter()
            .any(|ty| ty.is_temporal() || *ty == Type::Interval)
        {
            return self.build_temporal(left, right);
        }
        let user = format!("the operator {}", self.symbol());
        if (left.ty, right.ty) == (Type::Text, Type::Text) {
            return Err(left
                .unexpected(&user, "a number")
                .hint("join text with ||, or CAST it to a number"));
        }
        let (left, right) = (left.numeric(&user)?, right.numeric(&user)?);
        let ty = match (left.ty, right.ty, left.digits().zip(right.digits())) {
            (Type::Double, ..) | (_, Type::Double, _) => Type::Double,
            (Type::Integer, Type::Integer, _) => Type::Integer,
            (.., Some((a, b))) => self.decimal_type(a, b),
            _ => Type::Any,
        };
        Expr::node(Op::Arithmetic(self), vec![left, right], ty)
    }

    /// Flink's result type for operands with these precisions and scales.
    fn decimal_type(self, (p1, s1): (u8, u8), (p2, s2): (u8, u8)) -> Type {
        let (whole, scale) = match self {
            Operator::Add | Operator::Subtract => ((p1 - s1).max(p2 - s2) + 1, s1.max(s2)),
            Operator::Multiply => (p1 - s1 + p2 - s2 + 1, s1 + s2),
            Operator::Divide => (p1 - s1 + s2, (s1 + p2 + 1).max(6)),
            Operator::Modulo => ((p1 - s1).min(p2 - s2), s1.max(s2)),
        };
        bounded_decimal(whole + scale, scale)
    }

    fn build_temporal(self, left: Expr, right: Expr) -> Result<Expr, TypeError> {
        use Operator::{Add, Divide, Multiply, Subtract};
        use Type::{Integer, Interval, Timestamp};
        let is_time =
            |ty: Type| ty.is_temporal() || matches!(ty, Type::Any | Type::Text | Type::Null);
        let is_count = |ty: Type| matches!(ty, Integer | Type::Any | Type::Null);
        let (a, b, ty) = match (self, left.ty, right.ty) {
            (Add | Subtract, Interval, Interval) => (Interval, Interval, Interval),
            (Add | Subtract, a, Interval) if is_time(a) => (Timestamp, Interval, Timestamp),
            (Add, Interval, b) if is_time(b) => return self.build_temporal(right, left),
            (Subtract, a, b) if is_time(a) && is_time(b) => (Timestamp, Timestamp, Interval),
            (Multiply | Divide, Interval, b) if is_count(b) => (Interval, Integer, Interval),
            (Multiply, a, Interval) if is_count(a) => (Integer, Interval, Interval),
            (_, a, b) => {
                let message = format!(
                    "the operator {} is not defined for {a} and {b}",
                    self.symbol()
                );
                return Err(TypeError::new(message).hint(advice(a, b)));
            }
        };
        let whole_days =
            matches!(right.as_literal(), Some(Datum::Interval(millis)) if millis % time::DAY == 0);
        let stays_date = left.ty == Type::Date && whole_days;
        let args = vec![
            left.coerce(a, self.symbol())?,
            right.coerce(b, self.symbol())?,
        ];
        let result = Expr::node(Op::Arithmetic(self), args, ty)?;
        if stays_date {
            Expr::cast(result, Type::Date)
        } else {
            Ok(result)
        }
    }

    /// Computes a result of the type that `build` chose.
    pub(super) fn apply(self, a: &Datum, b: &Datum, ty: Type) -> Result<Datum, DataError> {
        if a.is_null() || b.is_null() {
            return Ok(Datum::Null);
        }
        let is_exact = !matches!((a, b), (Datum::Double(_), _) | (_, Datum::Double(_)));
        if (self == Operator::Modulo || (self == Operator::Divide && is_exact))
            && b.as_f64() == Some(0.0)
        {
            return Err(DataError::new("division by zero"));
        }
        let decimals = || a.as_decimal().zip(b.as_decimal());
        let result = match ty {
            Type::Integer => self.integers(a, b).map(Datum::Integer),
            Type::Interval => self.integers(a, b).map(Datum::Interval),
            Type::Timestamp => self
                .integers(a, b)
                .filter(|millis| time::RANGE.contains(millis))
                .map(Datum::Timestamp),
            Type::Decimal { precision, scale } => decimals()
                .and_then(|(a, b)| self.decimals(a, b, scale))
                .filter(|result| result.fits(precision))
                .map(Datum::Decimal),
            _ => match decimals() {
                Some((a, b)) if ty == Type::Any => self.undeclared(a, b).map(Datum::exact),
                _ => self.doubles(a, b).map(double),
            },
        };
        result.ok_or_else(|| overflow(ty))
    }

    fn integers(self, a: &Datum, b: &Datum) -> Option<i64> {
        let integer = |value: &Datum| match value {
            Datum::Integer(value) | Datum::Timestamp(value) | Datum::Interval(value) => {
                Some(*value)
            }
            _ => None,
        };
        let (a, b) = (integer(a)?, integer(b)?);
        match self {
            Operator::Add => a.checked_add(b),
            Operator::Subtract => a.checked_sub(b),
            Operator::Multiply => a.checked_mul(b),
            Operator::Divide => a.checked_div(b),
            Operator::Modulo => (b != 0).then(|| a.wrapping_rem(b)),
        }
    }

    fn doubles(self, a: &Datum, b: &Datum) -> Option<f64> {
        let (a, b) = (a.as_f64()?, b.as_f64()?);
        Some(match self {
            Operator::Add => a + b,
            Operator::Subtract => a - b,
            Operator::Multiply => a * b,
            Operator::Divide => a / b,
            Operator::Modulo => a % b,
        })
    }

    fn decimals(self, a: Decimal, b: Decimal, scale: u8) -> Option<Decimal> {
        match self {
            Operator::Add => a.plus(b, scale),
            Operator::Subtract => a.plus(b.negate(), scale),
            Operator::Multiply => a.times(b, scale),
            Operator::Divide => a.divided_by(b, scale),
            Operator::Modulo => a.modulo(b, scale),
        }
    }

    /// Without declared types the scale follows the values. Division keeps the fraction, because `499` and
    /// `499.00` in JSON are the same amount.
    fn undeclared(self, a: Decimal, b: Decimal) -> Option<Decimal> {
        let scale = match self {
            Operator::Add | Operator::Subtract | Operator::Modulo => a.scale().max(b.scale()),
            Operator::Multiply => a.scale() + b.scale(),
            Operator::Divide => quotient_scale(a.normalize().scale()),
        };
        let result = Decimal::best_fit(scale, |scale| self.decimals(a, b, scale))?;
        Some(if self == Operator::Divide {
            result.normalize()
        } else {
            result
        })
    }
}
