//! Exact numbers of any size, for sums that must not overflow or drift before their result is read.

use num_bigint::BigInt;

use crate::value::binary::{
    corrupt, put_bytes, put_signed, put_unsigned, take_byte, take_bytes, take_signed, take_unsigned,
};
use crate::value::{DataError, Datum, Decimal, ShortText, big_power};

/// Bounds for stored values. A sum of squares of doubles needs at most 680 fraction digits and 560 bytes.
const MAX_SCALE: u32 = 1024;
const MAX_BYTES: usize = 1024;

#[derive(Clone, Debug)]
pub(super) enum Exact {
    Small(Decimal),
    /// An unscaled value and its scale.
    Big(Box<(BigInt, u32)>),
    /// The sum of the finite terms, and the counts of the others. The sum is finite again when those are removed.
    NonFinite(Box<(Exact, Counts)>),
}

/// How many terms are Infinity, -Infinity and NaN.
type Counts = [i64; 3];

impl Default for Exact {
    fn default() -> Exact {
        Exact::Small(0.into())
    }
}

impl From<u64> for Exact {
    fn from(count: u64) -> Exact {
        Exact::new(count.into(), 0)
    }
}

impl Exact {
    fn new(unscaled: i128, scale: u32) -> Exact {
        let small = u8::try_from(scale)
            .ok()
            .and_then(|scale| Decimal::new(unscaled, scale));
        small.map_or_else(
            || Exact::Big(Box::new((unscaled.into(), scale))),
            Exact::Small,
        )
    }

    fn from_big(unscaled: BigInt, scale: u32) -> Exact {
        match i128::try_from(&unscaled) {
            Ok(unscaled) => Exact::new(unscaled, scale),
            Err(_) => Exact::Big(Box::new((unscaled, scale))),
        }
    }

    /// The value of a number. A double counts as its shortest decimal text.
    pub(super) fn of(value: &Datum) -> Option<Exact> {
        let Datum::Double(value) = value else {
            return value.as_decimal().map(Exact::Small);
        };
        if !value.is_finite() {
            let counts = [*value > 0.0, *value < 0.0, value.is_nan()];
            return Some(Exact::default().with(counts.map(i64::from)));
        }
        let text = ShortText::of(format_args!("{value:e}"));
        let (mantissa, exponent) = text.as_str().split_once('e')?;
        let mantissa = Decimal::parse(mantissa)?;
        let scale = i32::from(mantissa.scale()) - exponent.parse::<i32>().ok()?;
        Some(match u32::try_from(scale) {
            Ok(scale) => Exact::new(mantissa.unscaled(), scale),
            Err(_) => match Decimal::parse(text.as_str()) {
                Some(whole) => Exact::Small(whole),
                None => Exact::from_big(big_power(scale.unsigned_abs()) * mantissa.unscaled(), 0),
            },
        })
    }

    fn with(self, counts: Counts) -> Exact {
        match counts {
            [0, 0, 0] => self,
            _ => Exact::NonFinite(Box::new((self, counts))),
        }
    }

    fn split(&self) -> (&Exact, Counts) {
        match self {
            Exact::NonFinite(terms) => (&terms.0, terms.1),
            finite => (finite, [0; 3]),
        }
    }

    pub(super) fn is_finite(&self) -> bool {
        !matches!(self, Exact::NonFinite(_))
    }

    /// Of the finite terms.
    fn parts(&self) -> (BigInt, u32) {
        match self {
            Exact::Small(value) => (value.unscaled().into(), value.scale().into()),
            Exact::Big(parts) => (**parts).clone(),
            Exact::NonFinite(terms) => terms.0.parts(),
        }
    }

    /// What removes this value from a sum.
    pub(super) fn negated(&self) -> Exact {
        match self {
            Exact::Small(value) => Exact::Small(value.negate()),
            Exact::Big(parts) => Exact::Big(Box::new((-&parts.0, parts.1))),
            Exact::NonFinite(terms) => terms.0.negated().with(terms.1.map(i64::saturating_neg)),
        }
    }

    pub(super) fn plus(&self, other: &Exact) -> Exact {
        if let (Exact::Small(a), Exact::Small(b)) = (self, other)
            && let Some(sum) = a.plus(*b, a.scale().max(b.scale()))
        {
            return Exact::Small(sum);
        }
        if !(self.is_finite() && other.is_finite()) {
            let ((a, a_counts), (b, b_counts)) = (self.split(), other.split());
            return a.plus(b).with(std::array::from_fn(|i| {
                a_counts[i].saturating_add(b_counts[i])
            }));
        }
        let ((a, a_scale), (b, b_scale)) = (self.parts(), other.parts());
        let scale = a_scale.max(b_scale);
        Exact::from_big(
            a * big_power(scale - a_scale) + b * big_power(scale - b_scale),
            scale,
        )
    }

    /// The product of the finite terms.
    pub(super) fn times(&self, other: &Exact) -> Exact {
        if let (Exact::Small(a), Exact::Small(b)) = (self, other)
            && let Some(product) = a.unscaled().checked_mul(b.unscaled())
        {
            return Exact::new(product, (a.scale() + b.scale()).into());
        }
        let ((a, a_scale), (b, b_scale)) = (self.parts(), other.parts());
        Exact::from_big(a * b, a_scale + b_scale)
    }

    /// The scale without trailing zeros, which values that were removed may have left.
    pub(super) fn least_scale(&self) -> u8 {
        if let Exact::Small(value) = self {
            return value.normalize().scale();
        }
        let (mut unscaled, mut scale) = self.parts();
        while scale > 0 && &unscaled % 10 == BigInt::ZERO {
            (unscaled, scale) = (unscaled / 10, scale - 1);
        }
        u8::try_from(scale).unwrap_or(u8::MAX)
    }

    /// `self / count`, rounded half up. The count is not zero.
    pub(super) fn quotient(&self, count: u64, scale: u8) -> Option<Decimal> {
        match self {
            Exact::NonFinite(_) => None,
            Exact::Small(value) if count == 1 && value.scale() == scale => Some(*value),
            Exact::Small(value) => value.divided_by(Decimal::new(count.into(), 0)?, scale),
            Exact::Big(parts) => {
                Decimal::from_ratio(parts.0.clone(), big_power(parts.1) * count, scale)
            }
        }
    }

    /// The nearest double, which may be infinite.
    pub(super) fn to_f64(&self) -> f64 {
        match self {
            Exact::Small(value) => value.to_f64(),
            Exact::NonFinite(terms) => match terms.1 {
                [_, 0, 0] => f64::INFINITY,
                [0, _, 0] => f64::NEG_INFINITY,
                _ => f64::NAN,
            },
            Exact::Big(parts) => format!("{}e-{}", parts.0, parts.1)
                .parse()
                .unwrap_or(f64::NAN),
        }
    }

    pub(super) fn heap_size(&self) -> usize {
        match self {
            Exact::Small(_) => 0,
            Exact::NonFinite(terms) => size_of::<(Exact, Counts)>() + terms.0.heap_size(),
            Exact::Big(parts) => {
                size_of::<(BigInt, u32)>() + parts.0.bits().div_ceil(64) as usize * 8
            }
        }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Exact::Small(value) => {
                out.push(0);
                Datum::Decimal(*value).encode(out);
            }
            Exact::Big(parts) => {
                out.push(1);
                put_unsigned(out, parts.1.into());
                put_bytes(out, &parts.0.to_signed_bytes_le());
            }
            Exact::NonFinite(terms) => {
                out.push(2);
                for count in terms.1 {
                    put_signed(out, count);
                }
                terms.0.encode(out);
            }
        }
    }

    pub(super) fn decode(input: &mut &[u8]) -> Result<Exact, DataError> {
        let (mut tag, mut counts) = (take_byte(input)?, [0; 3]);
        if tag == 2 {
            for count in &mut counts {
                *count = take_signed(input)?;
            }
            tag = take_byte(input)?;
        }
        let value = match tag {
            0 => Datum::decode(input)?.as_decimal().map(Exact::Small),
            1 => {
                let (scale, bytes) = (take_unsigned(input)?, take_bytes(input)?);
                (scale <= MAX_SCALE.into() && bytes.len() <= MAX_BYTES)
                    .then(|| Exact::from_big(BigInt::from_signed_bytes_le(bytes), scale as u32))
            }
            _ => None,
        };
        value
            .map(|value| value.with(counts))
            .ok_or_else(|| corrupt("a sum is invalid"))
    }
}
