//! Operators, casts and functions.

use ottla_sql::expr::aggregate::Kind;
use ottla_sql::expr::{BinaryOp, Expr, UnaryOp, function_names};
use ottla_sql::plan::{Catalog, Field, compile, parse_columns};
use ottla_sql::value::{Datum, Decoder, Type};
use proptest::prelude::*;
use proptest::sample::{Index, select};

use super::{datum, edits, json_text, mutate, seeded};

const TYPES: [Type; 10] = [
    Type::Any,
    Type::Boolean,
    Type::Integer,
    Type::Decimal {
        precision: 38,
        scale: 10,
    },
    Type::Double,
    Type::Text,
    Type::Timestamp,
    Type::Date,
    Type::Interval,
    Type::Json,
];

const OPERATORS: [BinaryOp; 10] = [
    BinaryOp::Add,
    BinaryOp::Subtract,
    BinaryOp::Multiply,
    BinaryOp::Divide,
    BinaryOp::Modulo,
    BinaryOp::Concat,
    BinaryOp::Equal,
    BinaryOp::Less,
    BinaryOp::IsDistinctFrom,
    BinaryOp::And,
];

fn evaluate(expression: &str, catalog: &Catalog, record: &str) -> Result<(Datum, Type), String> {
    let plan = compile(&format!("SELECT {expression} AS result FROM t"), catalog);
    let plan = plan.map_err(|error| format!("{} {:?}", error.message, error.hint))?;
    let Field::Named { value: expr, .. } = &plan.output[0] else {
        panic!("{expression} is not a value")
    };
    let row = Decoder::new(&plan.input.columns, false).json(record.as_bytes());
    let value = row
        .and_then(|row| expr.eval(&row))
        .map_err(|error| error.to_string())?;
    Ok((value, expr.ty()))
}

#[test]
fn expressions_give_the_listed_results() {
    check_cases(include_str!("cases.txt"));
}

#[test]
fn functions_give_the_recorded_results_of_flink() {
    check_cases(include_str!("flink.txt"));
}

fn check_cases(cases: &str) {
    let (mut catalog, mut record, mut failures) = (Catalog::default(), "", Vec::new());
    for line in cases
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
    {
        if let Some(columns) = line.strip_prefix("declared ") {
            catalog.input.columns = Some(parse_columns(columns).unwrap());
        } else if line == "undeclared" {
            catalog.input.columns = None;
        } else if let Some(json) = line.strip_prefix("record ") {
            record = json;
        } else {
            let (expression, expected) = line.split_once(" => ").unwrap();
            let actual = match evaluate(expression, &catalog, record) {
                Ok((value, ty)) if expected.contains(" :: ") => {
                    format!("{} :: {ty}", json_text(&value))
                }
                Ok((value, _)) => json_text(&value),
                Err(error) => format!("! {error}"),
            };
            let error = expected.strip_prefix("! ").zip(actual.strip_prefix("! "));
            if actual != expected && !error.is_some_and(|(part, error)| error.contains(part)) {
                failures.push(format!("{line}\n    but got {actual}"));
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn an_interval_is_read_from_its_own_text() {
    let read = |text: &str| Datum::text(text).cast(Type::Interval);
    assert_eq!(read("-1 00:00:01.500"), Ok(Datum::Interval(-86_401_500)));
    for millis in [0, 1, -1, 3_780_000, 86_400_000, i64::MAX, i64::MIN] {
        let text = Datum::Interval(millis).cast(Type::Text).unwrap();
        assert_eq!(text.cast(Type::Interval), Ok(Datum::Interval(millis)));
    }
    for text in ["1 00:00:00", "+ 00:00:00", "+999999999999 00:00:00"] {
        assert!(read(text).is_err(), "{text}");
    }
}

#[test]
fn the_manual_lists_every_function() {
    let manual = include_str!("../../../../docs/reference/sql-functions.md");
    let is_listed = |name: &&str| {
        manual.contains(&format!("`{name}(")) || manual.contains(&format!("`{name}`"))
    };
    let absent: Vec<&str> = function_names()
        .chain(Kind::names())
        .filter(|name| !is_listed(name))
        .collect();
    assert_eq!(absent, [""; 0]);
}

#[test]
fn depth_is_bounded_but_chains_of_or_are_flat() {
    let column = || Expr::column(0, "n", Type::Integer);
    let mut sum = column();
    let error = loop {
        match Expr::binary(BinaryOp::Add, sum.clone(), column()) {
            Ok(deeper) => sum = deeper,
            Err(error) => break error,
        }
    };
    assert!(error.message.contains("more than 200 levels"), "{error}");
    assert_eq!(sum.eval(&[1.into()]), Ok(200.into()));

    let equals = |n: i64| Expr::binary(BinaryOp::Equal, column(), Expr::literal(n.into())).unwrap();
    let any = (1..10_000).fold(equals(0), |any, n| {
        Expr::binary(BinaryOp::Or, any, equals(n)).unwrap()
    });
    assert_eq!(
        (any.test(&[9_999.into()]), any.test(&[10_000.into()])),
        (Ok(true), Ok(false))
    );
}

#[test]
fn errors_show_a_bounded_and_escaped_part_of_the_value() {
    let items = (0..5_000).map(|n| Expr::literal(n.into())).collect();
    let expr = Expr::in_list(Expr::column(0, "amount", Type::Any), items).unwrap();
    let error = expr
        .eval(&["é\n".repeat(10_000).into()])
        .unwrap_err()
        .to_string();
    assert!(
        error.starts_with("`amount IN (0, 1, ") && error.len() < 300 && !error.contains('\n'),
        "{error}"
    );
}

/// A change of this text discards the state of running rules.
#[test]
fn canonical_text_is_stable() {
    let sql = "SELECT CASE WHEN b IN ('y', 'x''') AND NOT a LIKE 'p%' THEN round(a * 1.50, 1) - 1e0 END AS r FROM t";
    let plan = compile(sql, &Catalog::default()).unwrap();
    let Field::Named { value: expr, .. } = &plan.output[0] else {
        panic!()
    };
    assert_eq!(
        expr.canonical(&|index| plan.input.columns[index].name()),
        "CASE WHEN ((b IN ('x''', 'y')) AND (NOT (CONVERT(a AS STRING) LIKE 'p%'))) \
         THEN (NUMBER(ROUND(NUMBER(a) * 1.50, 1)) - 1e0) ELSE NULL END"
    );
}

/// Whether a value can be a value of the type.
fn conforms(value: &Datum, ty: Type) -> bool {
    match (value, ty) {
        (Datum::Null, _) | (_, Type::Any) => true,
        (Datum::Decimal(value), Type::Decimal { precision, scale }) => {
            value.scale() == scale && value.fits(precision)
        }
        _ => value.ty() == ty,
    }
}

/// A column of the value's own type, or an undeclared one.
fn columns(row: &[(Datum, bool)]) -> Vec<Expr> {
    let ty =
        |(value, is_declared): &(Datum, bool)| if *is_declared { value.ty() } else { Type::Any };
    row.iter()
        .enumerate()
        .map(|(index, value)| Expr::column(index, "c", ty(value)))
        .collect()
}

proptest! {
    #![proptest_config(seeded(1))]

    #[test]
    fn every_function_and_operator_gives_its_type_or_an_error(
        row in prop::collection::vec((datum(), any::<bool>()), 4),
        constant in select(&["MONTH", "WEEK", "SECOND", "(a)|.", "$.a[1]", "yyyy-MM-dd", "Asia/Tokyo"][..]),
        position in 0..8usize,
    ) {
        let mut args = columns(&row);
        if let Some(arg) = args[..2].get_mut(position) {
            *arg = Expr::literal(constant.into());
        }
        let arg = |index: usize| args[index].clone();
        let mut exprs = vec![
            Expr::unary(UnaryOp::Negate, arg(0)),
            Expr::between(arg(0), arg(1), arg(2)),
            Expr::in_list(arg(0), args[1..].to_vec()),
            Expr::like(arg(0), arg(1), Some('\\'), true),
            Expr::element(arg(0), arg(1)),
            Expr::case(Some(arg(0)), vec![(arg(1), arg(2))], Some(arg(3))),
        ];
        exprs.extend(OPERATORS.map(|op| Expr::binary(op, arg(0), arg(1))));
        exprs.extend(TYPES.map(|ty| Expr::cast(arg(0), ty)));
        for name in function_names() {
            exprs.extend((1..=4).map(|count| Expr::call(name, args[..count].to_vec())));
        }
        let row: Vec<Datum> = row.into_iter().map(|(value, _)| value).collect();
        for expr in exprs.into_iter().flatten() {
            if let Ok(value) = expr.eval(&row) {
                prop_assert!(conforms(&value, expr.ty()), "{expr} is {} but gave {value:?}", expr.ty());
            }
        }
    }
}

proptest! {
    #![proptest_config(seeded(4))]

    #[test]
    fn like_agrees_with_a_recursive_matcher(text in "[abé]{0,7}", pattern in "[abé%_]{0,6}") {
        fn matches(text: &[char], pattern: &[char]) -> bool {
            match pattern {
                [] => text.is_empty(),
                ['%', rest @ ..] => (0..=text.len()).any(|skipped| matches(&text[skipped..], rest)),
                [c, rest @ ..] => text.first().is_some_and(|t| *c == '_' || c == t) && matches(&text[1..], rest),
            }
        }
        let expected = matches(&Vec::from_iter(text.chars()), &Vec::from_iter(pattern.chars()));
        let like = Expr::like(Expr::literal(text.into()), Expr::literal(pattern.into()), None, false).unwrap();
        prop_assert_eq!(like.test(&[]), Ok(expected));
    }

    #[test]
    fn a_cast_from_mutated_text_fails_or_survives_a_round_trip(seed: Index, edits in edits()) {
        let seeds = ["-1234.5678e-2", "99999999999999999999999999999999999999", "1e308", "2026-01-31T23:30:15.250+01:00",
            "9999-12-31 23:59:59", "0000-01-01", "true", r#"{"a": ["\u00e9"]}"#];
        let text = Datum::text(&String::from_utf8_lossy(&mutate(seed.get(&seeds).as_bytes(), &edits)));
        for ty in TYPES {
            if let Ok(value) = text.cast(ty) {
                prop_assert!(conforms(&value, ty));
                prop_assert_eq!(value.cast(Type::Text).and_then(|text| text.cast(ty)), Ok(value));
            }
        }
    }

    #[test]
    fn timestamps_are_read_as_chrono_reads_them(seconds in -60_000_000_000..250_000_000_000i64, nanos in 0..1_000_000_000u32, offset in -1080..=1080i32) {
        let time = chrono::DateTime::from_timestamp(seconds, nanos).unwrap();
        let text = time.with_timezone(&chrono::FixedOffset::east_opt(offset * 60).unwrap()).to_rfc3339();
        prop_assert_eq!(Datum::from(text).to_timestamp(), Ok(time.timestamp_millis()));
    }

    #[test]
    fn similar_to_agrees_with_like_on_their_common_patterns(text in "[abé$%]{0,5}", pattern in "([abé$%_]|#%){0,5}") {
        let test = |operator: &str| evaluate(&format!("'{text}' {operator} '{pattern}' ESCAPE '#'"), &Catalog::default(), "{}");
        prop_assert_eq!(test("SIMILAR TO").unwrap(), test("LIKE").unwrap());
    }

    #[test]
    fn mutated_patterns_urls_and_constructors_give_their_type_or_an_error(edits in edits()) {
        for seed in [
            "'a1' SIMILAR TO '(a|[^[:ALPHA:]x-z]){1,2}#%_' ESCAPE '#'",
            "PARSE_URL('http://u@[::1]:80/é?a=1#b', 'HOST')",
            "URL_DECODE('%C3%A9+é%41')",
            "STR_TO_MAP('é=1;b', ';|', '=*')",
            "JSON_OBJECT(KEY 'a' VALUE MAP[1, ARRAY[ROW(2)]], 'b': JSON_ARRAY(NULL NULL ON NULL))",
            "JSON_QUERY('[[1], {}]', '$[*][0][*]')",
        ] {
            let expression = String::from_utf8_lossy(&mutate(seed.as_bytes(), &edits)).into_owned();
            if let Ok((value, ty)) = evaluate(&format!("({expression})"), &Catalog::default(), "{}") {
                prop_assert!(conforms(&value, ty), "{expression}");
                prop_assert!(Datum::from_json(&json_text(&value)).is_ok(), "{expression}");
            }
        }
    }

    #[test]
    fn a_mutated_json_path_is_refused_or_evaluated(edits in edits()) {
        let path = String::from_utf8_lossy(&mutate(br#"lax $.a['b'][0]."c""#, &edits)).into_owned();
        let json = Expr::literal(r#"{"a": {"b": [{"c": 1}]}}"#.into());
        match Expr::call("JSON_VALUE", vec![json, Expr::literal(path.into())]) {
            Ok(value) => prop_assert!(matches!(json_text(value.as_literal().unwrap()).as_str(), "null" | "\"1\"")),
            Err(error) => prop_assert!(error.message.starts_with("invalid JSON path")),
        }
    }
}
