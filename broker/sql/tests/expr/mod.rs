//! Values, expressions and aggregates.

mod aggregates;
mod binary;
mod decimals;
mod decoder;
mod scalars;

use ottla_sql::value::{Datum, Decimal};
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::{Config, RngSeed};

/// Runs `factor` times the default number of cases, from a fixed seed.
fn seeded(factor: u32) -> Config {
    Config {
        cases: Config::default().cases * factor,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..Config::default()
    }
}

/// Decimals of every length and scale, with many at powers of ten and at ties.
fn decimal() -> impl Strategy<Value = Decimal> {
    (any::<i128>(), 0..=38u32, 0..=38u8, 0..6).prop_map(|(random, digits, scale, shape)| {
        let limit = 10i128.pow(digits);
        let unscaled = match shape {
            0 => (limit - 1) * random.signum(),
            1 => limit / 10 * random.signum(),
            2 => limit / 2 * random.signum(),
            _ => random % limit,
        };
        Decimal::new(unscaled, scale).unwrap()
    })
}

fn extreme_integer() -> impl Strategy<Value = i64> {
    prop_oneof![
        -40..40i64,
        any::<i64>(),
        Just(i64::MIN),
        Just(i64::MAX),
        Just(1_767_261_600_000)
    ]
}

fn datum() -> impl Strategy<Value = Datum> {
    prop_oneof![
        Just(Datum::Null),
        any::<bool>().prop_map(Datum::Boolean),
        extreme_integer().prop_map(Datum::Integer),
        decimal().prop_map(Datum::Decimal),
        any::<f64>().prop_map(|value| Datum::Double(if value.is_finite() {
            value
        } else {
            f64::MAX
        })),
        prop::sample::select(vec![f64::INFINITY, f64::NEG_INFINITY]).prop_map(Datum::Double),
        "[-0-9.e%_ aé€\"\\\\]{0,30}".prop_map(Datum::from),
        extreme_integer().prop_map(|value| value.to_string().into()),
        extreme_integer().prop_map(Datum::Timestamp),
        any::<i32>().prop_map(Datum::Date),
        extreme_integer().prop_map(Datum::Interval),
        Just(Datum::from_json(r#"{"a": [1, "x", null]}"#).unwrap()),
        Just(Datum::from_json("[1, [2]]").unwrap()),
    ]
}

type Edit = (u8, Index, u8);

fn edits() -> impl Strategy<Value = Vec<Edit>> {
    let byte = prop_oneof![
        any::<u8>(),
        prop::sample::select(&b"{}[]\",:\\u0159e-+. TZ"[..])
    ];
    prop::collection::vec((0..7u8, any::<Index>(), byte), 0..4)
}

fn mutate(bytes: &[u8], edits: &[Edit]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    for (kind, position, byte) in edits {
        let position = position.index(bytes.len() + 1);
        match kind {
            0 => bytes.truncate(position),
            1 | 2 if position < bytes.len() => bytes[position] = *byte,
            3 | 4 if position < bytes.len() => drop(bytes.remove(position)),
            _ => bytes.insert(position, *byte),
        }
    }
    bytes
}

fn json_text(value: &Datum) -> String {
    let mut out = Vec::new();
    value.write_json(&mut out);
    String::from_utf8(out).unwrap()
}
