//! Functions that search text: regular expressions and JSON paths.

use ottla_budget::{Lease, STATE};
use regex::RegexBuilder;

use super::text::check_length;
use super::{Call, Function, INTEGER, Param, Prepared, TEXT, function};
use crate::expr::{Expr, TypeError};
use crate::value::{DataError, Datum, Type, json};

const MAX_COMPILED_REGEX_BYTES: usize = 4 << 20;
const MAX_PATH_STEPS: usize = 100;

pub(super) static FUNCTIONS: &[Function] = &[
    function(&["REGEXP"], &[TEXT, Param::Regex], Type::Boolean, |c| {
        Ok(c.prepared
            .regex
            .as_ref()
            .is_some_and(|regex| regex.search(|| regex.compiled.is_match(c.text(0))))
            .into())
    }),
    function(
        &["REGEXP_EXTRACT"],
        &[TEXT, Param::Regex, INTEGER],
        Type::Text,
        |c| Ok(extract(c).map_or(Datum::Null, Datum::text)),
    )
    .optional(1),
    function(
        &["REGEXP_COUNT"],
        &[TEXT, Param::Regex],
        Type::Integer,
        |c| Ok(Datum::Integer(matches(c).count() as i64)),
    ),
    function(
        &["REGEXP_REPLACE"],
        &[TEXT, Param::Regex, TEXT],
        Type::Text,
        replace,
    ),
    function(&["JSON_VALUE"], &[TEXT, Param::JsonPath], Type::Any, |c| {
        let scalar = select(c).filter(|raw| !raw.starts_with(['{', '[']));
        scalar.map_or(Ok(Datum::Null), |raw| json::read(raw, Type::Text))
    }),
    function(&["JSON_QUERY"], &[TEXT, Param::JsonPath], Type::Text, |c| {
        let nested = select(c).filter(|raw| raw.starts_with(['{', '[']));
        nested.map_or(Ok(Datum::Null), |raw| json::read(raw, Type::Text))
    }),
    function(
        &["JSON_EXISTS"],
        &[TEXT, Param::JsonPath],
        Type::Boolean,
        |c| Ok(select(c).is_some_and(|raw| raw != "null").into()),
    ),
    function(
        &["CARDINALITY"],
        &[Param::Of(Type::Json)],
        Type::Integer,
        |c| {
            let mut count = 0;
            if let Datum::Json(raw) = &c.values[0] {
                json::for_each_child(raw, |_, _| count += 1)?;
            }
            Ok(Datum::Integer(count))
        },
    ),
    function(
        &["ARRAY_CONTAINS"],
        &[Param::Of(Type::Json), Param::Value],
        Type::Boolean,
        array_contains,
    ),
];

#[derive(Debug)]
pub(super) struct Regex {
    compiled: regex::Regex,
    /// Searches fill caches of up to several megabytes.
    caches: Lease,
}

impl Regex {
    fn search<T>(&self, step: impl FnOnce() -> T) -> T {
        ottla_budget::check();
        self.caches.keep(step)
    }
}

pub(super) fn compile(pattern: &str) -> Result<Regex, TypeError> {
    let build = || {
        RegexBuilder::new(pattern)
            .size_limit(MAX_COMPILED_REGEX_BYTES)
            .build()
    };
    ottla_budget::compile_regex(pattern, build)
        .map(|compiled| Regex {
            compiled,
            caches: STATE.lease(),
        })
        .map_err(|error| {
            // The last line names the cause; the lines before it repeat the pattern.
            let error = error.to_string();
            let cause = error
                .lines()
                .last()
                .unwrap_or_default()
                .trim_start_matches("error: ");
            TypeError::new(format!(
                "invalid regular expression {}: {cause}",
                Datum::text(pattern).excerpt()
            ))
        })
}

/// Refuses a constant group number that the regular expression does not have.
pub(super) fn check_group(args: &[Expr], prepared: &Prepared) -> Result<(), TypeError> {
    match (&prepared.regex, args.get(2).and_then(Expr::as_literal)) {
        (Some(regex), Some(Datum::Integer(group)))
            if !(0..regex.compiled.captures_len() as i64).contains(group) =>
        {
            Err(
                TypeError::new(format!("the regular expression has no group {group}")).hint(
                    "group 0 is the whole match, and group 1 is the first pair of parentheses",
                ),
            )
        }
        _ => Ok(()),
    }
}

fn matches<'a>(call: &'a Call<'_>) -> impl Iterator<Item = regex::Match<'a>> {
    call.prepared.regex.iter().flat_map(|regex| {
        let mut found = regex.search(|| regex.compiled.find_iter(call.text(0)));
        std::iter::from_fn(move || regex.search(|| found.next()))
    })
}

fn extract<'a>(call: &'a Call<'_>) -> Option<&'a str> {
    let found = match usize::try_from(call.integer(2)).ok()? {
        0 => matches(call).next(),
        group => {
            let regex = call.prepared.regex.as_ref()?;
            regex.search(|| regex.compiled.captures(call.text(0))?.get(group))
        }
    };
    found.map(|found| found.as_str())
}

/// The replacement is literal text, as in Flink.
fn replace(call: &Call<'_>) -> Result<Datum, DataError> {
    let (text, replacement) = (call.text(0), call.text(2));
    let (mut result, mut copied) = (String::new(), 0);
    for found in matches(call) {
        result.extend([&text[copied..found.start()], replacement]);
        copied = found.end();
        check_length(result.len())?;
    }
    result.push_str(&text[copied..]);
    Ok(result.into())
}

fn array_contains(call: &Call<'_>) -> Result<Datum, DataError> {
    let raw = match &call.values[0] {
        Datum::Json(raw) if raw.starts_with('[') => raw,
        other => return Err(json::wrong_shape(other, "an array")),
    };
    let mut found = Ok(false);
    json::for_each_child(raw, |_, element| {
        if found == Ok(false) && element != "null" {
            found = json::read(element, Type::Any)
                .and_then(|element| Ok(element.compare(&call.values[1])?.is_eq()));
        }
    })?;
    found.map(Datum::Boolean)
}

#[derive(Debug)]
pub(super) enum Step {
    Member(String),
    Element(usize),
}

/// Parses `[lax|strict] $.name['other name'][0]`.
pub(super) fn parse_path(path: &str) -> Result<Vec<Step>, TypeError> {
    let steps = || {
        let path = path.trim();
        let path = path
            .strip_prefix("lax ")
            .or(path.strip_prefix("strict "))
            .unwrap_or(path);
        let mut rest = path.trim_start().strip_prefix('$')?;
        let mut steps = Vec::new();
        while !rest.is_empty() {
            let (step, later) = parse_step(rest).filter(|_| steps.len() < MAX_PATH_STEPS)?;
            steps.push(step);
            rest = later;
        }
        Some(steps)
    };
    steps().ok_or_else(|| {
        TypeError::new(format!("invalid JSON path {}", Datum::text(path).excerpt()))
            .hint("write a path such as '$.user.name' or '$.items[0]'; wildcards and filters are not supported")
    })
}

fn parse_step(path: &str) -> Option<(Step, &str)> {
    for (open, close) in [("['", "']"), (".['", "']"), ("[\"", "\"]"), (".\"", "\"")] {
        if let Some(rest) = path.strip_prefix(open) {
            return rest
                .split_once(close)
                .map(|(name, rest)| (Step::Member(name.into()), rest));
        }
    }
    if let Some(rest) = path.strip_prefix('[') {
        let (index, rest) = rest.split_once(']')?;
        return Some((Step::Element(index.parse().ok()?), rest));
    }
    let rest = path.strip_prefix('.')?;
    let (name, rest) = rest.split_at(rest.find(['.', '[']).unwrap_or(rest.len()));
    (!name.is_empty() && !name.contains(['*', '(', ' '])).then(|| (Step::Member(name.into()), rest))
}

/// The raw value at the path. Text that is not JSON has none, as with Flink's default `NULL ON ERROR`.
fn select<'a>(call: &'a Call<'_>) -> Option<&'a str> {
    let root = json::raw(call.text(0)).ok()?;
    call.prepared
        .path
        .iter()
        .try_fold(root, |raw, step| match step {
            Step::Member(name) => json::member(raw, name).ok()?,
            Step::Element(index) => json::element(raw, *index).ok()?,
        })
}
