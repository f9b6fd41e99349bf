//! Aggregates and their accumulators.

use ottla_sql::expr::Expr;
use ottla_sql::expr::aggregate::{Accumulator, Aggregate, Kind};
use ottla_sql::value::{Datum, Decimal, Type};
use proptest::prelude::*;
use proptest::sample::select;

use super::{decimal, edits, json_text, mutate, seeded};

const MONEY: Type = Type::Decimal {
    precision: 12,
    scale: 2,
};
const NAMES: [&str; 8] = [
    "COUNT",
    "DISTINCT",
    "SUM",
    "AVG",
    "MIN",
    "MAX",
    "STDDEV_POP",
    "VAR_SAMP",
];

/// `DISTINCT` stands for COUNT DISTINCT.
fn aggregate(name: &str, ty: Type) -> Aggregate {
    let kind = Kind::from_name(name).unwrap_or(Kind::Count);
    Aggregate::new(kind, name == "DISTINCT", Some(Expr::column(0, "x", ty))).unwrap()
}

fn accumulate(aggregate: &Aggregate, values: &[Datum], removable: bool) -> Accumulator {
    let mut accumulator = aggregate.accumulator(removable);
    values.iter().for_each(|value| accumulator.add(value));
    accumulator
}

fn encode(accumulator: &Accumulator) -> Vec<u8> {
    let mut out = Vec::new();
    accumulator.encode(&mut out);
    out
}

/// The result for JSON values separated by spaces, or the error.
fn result(name: &str, ty: Type, values: &str) -> String {
    let aggregate = aggregate(name, ty);
    let argument = |json| {
        aggregate
            .argument()
            .eval(&[Datum::from_json(json)?.convert(ty)?])
    };
    let values: Result<Vec<Datum>, _> = values.split_whitespace().map(argument).collect();
    let result = values.and_then(|values| aggregate.result(&accumulate(&aggregate, &values, true)));
    result.map_or_else(|error| error.to_string(), |value| json_text(&value))
}

#[test]
fn a_count_in_the_state_is_ordered_among_the_times_that_follow_it() {
    let date = |days: i64| Datum::Date(days as i32);
    let times: [fn(i64) -> Datum; 3] = [date, Datum::Timestamp, Datum::Interval];
    for time in times {
        for removable in [false, true] {
            let extreme = |name: &str, values: [Datum; 2]| {
                let aggregate = aggregate(name, Type::Any);
                aggregate.result(&accumulate(&aggregate, &values, removable))
            };
            let stored = Datum::Integer(20);
            assert_eq!(extreme("MIN", [stored.clone(), time(19)]), Ok(time(19)));
            assert_eq!(extreme("MAX", [stored.clone(), time(19)]), Ok(stored));
        }
    }
}

#[test]
fn results_follow_the_type_of_the_argument() {
    for (name, ty, values, expected) in [
        ("COUNT", Type::Any, "1 null \"x\"", "2"),
        ("COUNT", Type::Any, "", "0"),
        (
            "DISTINCT",
            Type::Any,
            "4111 \"4111\" 1.0 1.00 7 \"007\" null",
            "4",
        ),
        ("SUM", Type::Any, "null", "null"),
        ("SUM", Type::Any, "0.10 \"0.20\" 3", "3.3"),
        (
            "SUM",
            Type::Any,
            "1 \"n/a\"",
            "column `x`: \"n/a\" is not a number",
        ),
        (
            "SUM",
            Type::Any,
            "9e37 9e37",
            "`SUM(x)`: the result does not fit 38 digits",
        ),
        ("SUM", Type::Any, "9e37 9e37 -9e37 -9e37 1", "1"),
        ("SUM", MONEY, "0.1 0.2", "0.30"),
        (
            "SUM",
            Type::Integer,
            "9223372036854775807 1",
            "`SUM(x)`: the result is out of the range of BIGINT",
        ),
        ("SUM", Type::Double, "1e300 1 -1e300", "1.0"),
        ("AVG", Type::Integer, "-1 -2", "-1"),
        (
            "AVG",
            Type::Integer,
            "9223372036854775807 9223372036854775807",
            "9223372036854775807",
        ),
        ("AVG", Type::Any, "1 2", "1.5"),
        ("AVG", MONEY, "1 1 0", "0.666667"),
        ("AVG", Type::Double, "1 2", "1.5"),
        ("MAX", Type::Any, "\"900\" \"1000\" 950", "\"1000\""),
        ("MAX", Type::Text, "\"900\" \"1000\"", "\"900\""),
        (
            "MIN",
            Type::Timestamp,
            "2000 null 1000",
            "\"1970-01-01T00:00:01.000Z\"",
        ),
        ("STDDEV_POP", Type::Integer, "2 4 4 4 5 5 7 9", "2.0"),
        ("VAR_POP", MONEY, "5", "0.0"),
        ("VAR_SAMP", MONEY, "5", "null"),
        (
            "stddev",
            Type::Double,
            "1000000000000001 1000000000000002 1000000000000003",
            "1.0",
        ),
    ] {
        assert_eq!(
            result(name, ty, values),
            expected,
            "{name}({values}) of {ty}"
        );
    }
    assert_eq!(
        aggregate("SUM", MONEY).ty(),
        Type::Decimal {
            precision: 38,
            scale: 2
        }
    );
    assert_eq!(
        aggregate("AVG", MONEY).ty(),
        Type::Decimal {
            precision: 38,
            scale: 6
        }
    );
}

#[test]
fn infinities_and_nan_count_only_while_they_are_in_the_frame() {
    let values = [
        1.0,
        f64::INFINITY,
        f64::NEG_INFINITY,
        4.0,
        5.0,
        f64::NAN,
        f64::NAN,
        8.0,
        9.0,
    ]
    .map(Datum::Double);
    for (name, expected) in [
        ("SUM", "Infinity NaN -Infinity 9.0 NaN NaN NaN 17.0"),
        ("AVG", "Infinity NaN -Infinity 4.5 NaN NaN NaN 8.5"),
        ("MIN", "1.0 -Infinity -Infinity 4.0 5.0 NaN 8.0 8.0"),
        ("MAX", "Infinity Infinity 4.0 5.0 NaN NaN NaN 9.0"),
        ("VAR_POP", "NaN NaN NaN 0.25 NaN NaN NaN 0.25"),
        ("DISTINCT", "2 2 2 2 2 1 2 2"),
    ] {
        let aggregate = aggregate(name, Type::Double);
        let mut running = accumulate(&aggregate, &values[..1], true);
        for (frame, expected) in values.windows(2).zip(expected.split(' ')) {
            running.add(&frame[1]);
            running = aggregate.decode(&mut &encode(&running)[..]).unwrap();
            let mut merged = accumulate(&aggregate, &frame[..1], false);
            merged.merge(&accumulate(&aggregate, &frame[1..], false));
            for accumulator in [&running, &merged] {
                assert_eq!(
                    aggregate.result(accumulator).unwrap().to_string(),
                    expected,
                    "{name} {frame:?}"
                );
            }
            running.remove(&frame[0]);
        }
    }
    assert_eq!(result("SUM", Type::Any, r#"1 "Infinity""#), r#""Infinity""#);
    assert_eq!(result("MAX", Type::Any, r#"1 "-Infinity""#), "1");
}

#[test]
fn invalid_calls_are_refused() {
    let column = |ty| Some(Expr::column(0, "x", ty));
    let error = |kind, distinct, argument| {
        Aggregate::new(kind, distinct, argument)
            .unwrap_err()
            .message
    };
    assert_eq!(error(Kind::Sum, false, None), "SUM needs a value, not *");
    assert_eq!(
        error(Kind::Sum, true, column(MONEY)),
        "SUM(DISTINCT ...) is not supported"
    );
    assert_eq!(
        error(Kind::Avg, false, column(Type::Boolean)),
        "AVG needs a number, but `x` is BOOLEAN"
    );
}

#[test]
fn memory_follows_the_live_values() {
    let values: Vec<Datum> = (0..1000).map(|n| format!("{n:040}").into()).collect();
    let mut distinct = accumulate(&aggregate("DISTINCT", Type::Text), &values, true);
    assert!(distinct.heap_size() > 100_000);
    values[1..].iter().for_each(|value| distinct.remove(value));
    assert!(distinct.heap_size() < 500, "{}", distinct.heap_size());
    assert_eq!(
        accumulate(&aggregate("AVG", Type::Any), &[1.into(), 2.into()], true).heap_size(),
        0
    );
}

#[test]
fn the_stored_bytes_do_not_change() {
    let stored = |name, removable| {
        encode(&accumulate(
            &aggregate(name, Type::Any),
            &[3.into(), 3.into()],
            removable,
        ))
    };
    assert_eq!(stored("COUNT", false), [0, 2]);
    assert_eq!(stored("SUM", false), [1, 2, 0, 4, 0, 12]);
    assert_eq!(
        stored("VAR_POP", false),
        [2, 2, 0, 4, 0, 12, 2, 0, 4, 0, 36]
    );
    assert_eq!(stored("MAX", false), [3, 3, 6]);
    assert_eq!(stored("MAX", true), [4, 1, 3, 6, 2]);
    assert_eq!(stored("DISTINCT", true), [5, 1, 6, 1, b'3', 2]);
}

fn typed_values() -> impl Strategy<Value = (Type, Vec<Datum>)> {
    let small = || {
        (-30..30i128, 0..3u8).prop_map(|(unscaled, scale)| Decimal::new(unscaled, scale).unwrap())
    };
    let undeclared = prop_oneof![
        1 => Just(Datum::Null),
        1 => decimal().prop_map(Datum::Decimal),
        4 => (-3..3i64).prop_map(Datum::Integer),
        8 => small().prop_map(Datum::Decimal),
        4 => small().prop_map(|value| value.to_string().into()),
    ];
    let double = (-1.0..1.0f64, -45..45)
        .prop_map(|(value, exponent)| Datum::Double(value * 10f64.powi(exponent)));
    prop_oneof![
        (Just(Type::Any), prop::collection::vec(undeclared, 0..90)),
        (Just(Type::Double), prop::collection::vec(double, 0..50)),
    ]
}

proptest! {
    #![proptest_config(seeded(1))]

    #[test]
    fn the_result_depends_only_on_the_values_held(
        name in select(&NAMES[..]),
        (ty, values) in typed_values(),
        cut: prop::sample::Index,
        edits in edits(),
    ) {
        let aggregate = aggregate(name, ty);
        let values: Vec<Datum> = values.into_iter().map(|value| aggregate.argument().eval(&[value]).unwrap()).collect();
        let (old, new) = values.split_at(cut.index(values.len() + 1));
        let reversed: Vec<Datum> = new.iter().rev().cloned().collect();

        let bytes = encode(&accumulate(&aggregate, &values, true));
        let mut sliding = aggregate.decode(&mut bytes.as_slice()).unwrap();
        let whole = aggregate.result(&sliding);
        old.iter().for_each(|value| sliding.remove(value));
        prop_assert_eq!(aggregate.result(&sliding), aggregate.result(&accumulate(&aggregate, &reversed, false)));

        for removable in [false, true] {
            let mut merged = accumulate(&aggregate, new, removable);
            merged.merge(&accumulate(&aggregate, old, removable));
            prop_assert_eq!(&aggregate.result(&merged), &whole);
        }

        if let Ok(mut damaged) = aggregate.decode(&mut mutate(&bytes, &edits).as_slice()) {
            new.iter().for_each(|value| damaged.add(value));
            if let Err(error) = aggregate.result(&damaged) {
                prop_assert!(error.to_string().contains("the result"), "{error}");
            }
        }
    }
}
