//! Decimals against fractions of big integers.

use num_bigint::{BigInt, Sign};
use ottla_sql::value::{Datum, Decimal, Rounding, Type};
use proptest::prelude::*;
use proptest::sample::select;

use super::{decimal, seeded};

fn power(exponent: impl Into<u32>) -> BigInt {
    BigInt::from(10).pow(exponent.into())
}

/// The value in units of 10^-38.
fn units(value: Decimal) -> BigInt {
    power(38 - value.scale()) * value.unscaled()
}

fn round(numerator: BigInt, denominator: BigInt, rounding: Rounding) -> BigInt {
    let (quotient, remainder) = (&numerator / &denominator, &numerator % &denominator);
    let negative = numerator.sign() != denominator.sign();
    let away = remainder.sign() != Sign::NoSign
        && match rounding {
            Rounding::HalfUp => remainder.magnitude() * 2u8 >= *denominator.magnitude(),
            Rounding::TowardZero => false,
            Rounding::Floor => negative,
            Rounding::Ceiling => !negative,
        };
    quotient + i32::from(away) * if negative { -1 } else { 1 }
}

fn narrow(unscaled: BigInt, scale: u8) -> Option<Decimal> {
    Decimal::new(unscaled.try_into().ok()?, scale)
}

fn fraction(numerator: BigInt, denominator: BigInt, scale: u8) -> Option<Decimal> {
    narrow(
        round(numerator * power(scale), denominator, Rounding::HalfUp),
        scale,
    )
}

proptest! {
    #![proptest_config(seeded(8))]

    #[test]
    fn arithmetic_is_correctly_rounded_or_overflows(a in decimal(), b in decimal(), scale in 0..=38u8) {
        let (x, y) = (units(a), units(b));
        prop_assert_eq!(a.compare(b), x.cmp(&y));
        prop_assert_eq!(a.plus(b, scale), fraction(&x + &y, power(38u8), scale));
        prop_assert_eq!(a.times(b, scale), fraction(&x * &y, power(76u8), scale));
        if b.is_zero() {
            prop_assert_eq!((a.divided_by(b, scale), a.modulo(b, scale)), (None, None));
        } else {
            prop_assert_eq!(a.modulo(b, scale), fraction(&x % &y, power(38u8), scale));
            prop_assert_eq!(a.divided_by(b, scale), fraction(x, y, scale));
        }
    }

    #[test]
    fn rounding_follows_its_mode(
        value in decimal(),
        places in -45..45i64,
        rounding in select(&[Rounding::HalfUp, Rounding::TowardZero, Rounding::Floor, Rounding::Ceiling][..]),
    ) {
        let kept = places.min(value.scale().into());
        let rounded = round(units(value), power((38 - kept) as u32), rounding);
        let expected = narrow(rounded * power((-kept).max(0) as u32), kept.max(0) as u8);
        prop_assert_eq!(value.round(places, rounding), expected);
    }

    #[test]
    fn text_and_doubles_keep_the_value(value in decimal()) {
        prop_assert_eq!(Decimal::parse(&value.to_string()), Some(value));
        prop_assert_eq!(units(value.normalize()), units(value));
        prop_assert_eq!(value.to_f64(), value.to_string().parse::<f64>().unwrap());
    }

    #[test]
    fn long_numerals_are_rounded_once(whole in "-?[0-9]{1,45}", digits in "[0459]{0,45}", exponent in -50..50i32, scale in 0..=38u8) {
        let numerator = format!("{whole}{digits}").parse::<BigInt>().unwrap() * power((50 + exponent) as u32);
        let denominator = power(50 + digits.len() as u32);
        let text = format!("{whole}.{digits}e{exponent}");
        if let Some(exact) = Decimal::parse(&text) {
            prop_assert_eq!(units(exact) * &denominator, &numerator * power(38u8));
        }
        let cast = Datum::from(text).cast(Type::Decimal { precision: 38, scale });
        prop_assert_eq!(cast.ok(), fraction(numerator, denominator, scale).map(Datum::Decimal));
    }
}
