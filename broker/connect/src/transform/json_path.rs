//! Conditions on a record's fields, as JSONPath writes them: `$.card[?(@.country != 'FR' && @.amount > 1000)]`.
//!
//! What is before the brackets leads to an object, or to an array of which one element is enough. In the
//! brackets `@` is that object. A field that is missing or null is like nothing but `null`.
//!
//! | in the brackets | |
//! | --- | --- |
//! | `@.a.b`, `@['a']` | a field; by itself: it is there, and not null |
//! | `==` `!=` `<` `<=` `>` `>=` | with a field, a number, a text, `true`, `false` or `null` on either side |
//! | `=~ /.../i`, `in [1, 'a']`, `nin [..]` | with a field on the left |
//! | `&&` `||` `!` `( )` | |

use std::borrow::Cow;
use std::cmp::Ordering;

use regex::{Regex, RegexBuilder};

use crate::data::{Decimal, Value};

/// Parentheses and negations within each other.
const MAX_DEPTH: usize = 50;

#[derive(Debug)]
pub(super) struct Condition {
    path: Vec<String>,
    test: Option<Test>,
}

#[derive(Debug)]
enum Test {
    Any(Vec<Test>),
    All(Vec<Test>),
    Not(Box<Test>),
    There(Operand),
    Compare(Operand, Comparison, Operand),
    Matches(Operand, Regex),
    In(Operand, Vec<Value>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Comparison {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

#[derive(Debug)]
enum Operand {
    Field(Vec<String>),
    Is(Value),
}

impl Condition {
    pub fn parse(text: &str) -> Result<Condition, String> {
        let mut parser = Parser { text, rest: text };
        let parsed = parser.condition();
        parsed.map_err(|expected| {
            let at = text.len() - parser.rest.len();
            format!(
                "{expected} is expected at character {}",
                text[..at].chars().count() + 1
            )
        })
    }

    /// `None`: what the path leads to is missing or null.
    pub fn holds(&self, value: &Value) -> Option<bool> {
        let found = field(value, &self.path)?;
        let Some(test) = &self.test else {
            return Some(true);
        };
        Some(match found {
            Value::Array(items) => items.iter().any(|item| test.holds(item)),
            found => test.holds(found),
        })
    }
}

/// The names in a path without a condition, such as `$.a['b']`.
pub(super) fn parse_path(text: &str) -> Result<Vec<String>, String> {
    match Condition::parse(text)? {
        Condition { path, test: None } => Ok(path),
        _ => Err("a path without a condition is expected".into()),
    }
}

/// `None` if it is missing or null.
pub(super) fn field<'a>(value: &'a Value, path: &[String]) -> Option<&'a Value> {
    let found = path.iter().try_fold(value, |value, name| match value {
        Value::Struct(value) => value.get(name),
        Value::Map(map) => map.get(name),
        _ => None,
    });
    found.filter(|value| !value.is_null())
}

impl Operand {
    fn of<'a>(&'a self, value: &'a Value) -> Option<&'a Value> {
        match self {
            Operand::Field(path) => field(value, path),
            Operand::Is(value) => Some(value).filter(|v| !v.is_null()),
        }
    }
}

impl Test {
    fn holds(&self, value: &Value) -> bool {
        match self {
            Test::Any(tests) => tests.iter().any(|t| t.holds(value)),
            Test::All(tests) => tests.iter().all(|t| t.holds(value)),
            Test::Not(test) => !test.holds(value),
            Test::There(operand) => operand.of(value).is_some(),
            Test::Compare(left, comparison, right) => {
                compare(left.of(value), *comparison, right.of(value))
            }
            Test::Matches(operand, regex) => {
                let text = operand.of(value).and_then(Value::as_str);
                text.is_some_and(|text| regex.find(text).is_some_and(|m| m.len() == text.len()))
            }
            Test::In(operand, values) => {
                let found = operand.of(value);
                found.is_some_and(|found| {
                    values
                        .iter()
                        .any(|v| order(found, v) == Some(Ordering::Equal))
                })
            }
        }
    }
}

fn compare(left: Option<&Value>, comparison: Comparison, right: Option<&Value>) -> bool {
    let order = match (left, right) {
        (Some(left), Some(right)) => order(left, right),
        (None, None) => Some(Ordering::Equal),
        _ => None,
    };
    match comparison {
        Comparison::Equal => order == Some(Ordering::Equal),
        Comparison::NotEqual => order != Some(Ordering::Equal),
        Comparison::Less => order == Some(Ordering::Less),
        Comparison::LessOrEqual => matches!(order, Some(Ordering::Less | Ordering::Equal)),
        Comparison::Greater => order == Some(Ordering::Greater),
        Comparison::GreaterOrEqual => matches!(order, Some(Ordering::Greater | Ordering::Equal)),
    }
}

/// Numbers by their value, whatever their types; other things only with their like.
fn order(a: &Value, b: &Value) -> Option<Ordering> {
    match (a, b) {
        (Value::String(a), Value::String(b)) => Some(a.cmp(b)),
        (Value::Boolean(a), Value::Boolean(b)) => Some(a.cmp(b)),
        _ => match (integer(a), integer(b)) {
            (Some(a), Some(b)) => Some(a.cmp(&b)),
            _ => match (decimal(a), decimal(b)) {
                (Some(a), Some(b)) => Some(a.compare(&b)),
                _ => number(a)?.partial_cmp(&number(b)?),
            },
        },
    }
}

fn decimal(value: &Value) -> Option<Cow<'_, Decimal>> {
    match value {
        Value::Decimal(v) => Some(Cow::Borrowed(v)),
        other => Decimal::new(integer(other)?, 0).ok().map(Cow::Owned),
    }
}

fn integer(value: &Value) -> Option<i64> {
    match value {
        Value::Timestamp(ms) => Some(*ms),
        Value::Date(v) | Value::Time(v) => Some(i64::from(*v)),
        other => other.as_i64(),
    }
}

fn number(value: &Value) -> Option<f64> {
    match value {
        Value::Float32(v) => Some(f64::from(*v)),
        Value::Float64(v) => Some(*v),
        Value::Decimal(v) => Some(v.to_f64()),
        other => integer(other).map(|v| v as f64),
    }
}

struct Parser<'a> {
    text: &'a str,
    rest: &'a str,
}

/// What was expected instead.
type Parsed<T> = Result<T, String>;

impl Parser<'_> {
    fn skip(&mut self, token: &str) -> bool {
        self.rest = self.rest.trim_start();
        let rest = self.rest.strip_prefix(token);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    fn need(&mut self, token: &str) -> Parsed<()> {
        if self.skip(token) {
            Ok(())
        } else {
            Err(token.to_owned())
        }
    }

    fn condition(&mut self) -> Parsed<Condition> {
        self.need("$")?;
        let path = self.path()?;
        let test = if self.skip("[") {
            self.need("?")?;
            self.need("(")?;
            let test = self.any(0)?;
            self.need(")")?;
            self.need("]")?;
            Some(test)
        } else {
            None
        };
        if self.rest.trim().is_empty() {
            return Ok(Condition { path, test });
        }
        Err("the end".into())
    }

    /// `.a.b` and `['a']`, as far as they go.
    fn path(&mut self) -> Parsed<Vec<String>> {
        let mut path = Vec::new();
        loop {
            if let Some(rest) = self.rest.strip_prefix('.') {
                let is_name = |c: char| c.is_alphanumeric() || c == '_' || c == '-';
                let end = rest.find(|c| !is_name(c)).unwrap_or(rest.len());
                if end == 0 {
                    return Err("a name".into());
                }
                path.push(rest[..end].to_owned());
                self.rest = &rest[end..];
            } else if self.rest.starts_with("['") || self.rest.starts_with("[\"") {
                self.rest = &self.rest[1..];
                path.push(self.quoted()?);
                self.need("]")?;
            } else {
                return Ok(path);
            }
        }
    }

    fn any(&mut self, depth: usize) -> Parsed<Test> {
        let mut tests = vec![self.all(depth)?];
        while self.skip("||") {
            tests.push(self.all(depth)?);
        }
        Ok(Test::Any(tests))
    }

    fn all(&mut self, depth: usize) -> Parsed<Test> {
        let mut tests = vec![self.test(depth)?];
        while self.skip("&&") {
            tests.push(self.test(depth)?);
        }
        Ok(Test::All(tests))
    }

    fn test(&mut self, depth: usize) -> Parsed<Test> {
        if depth > MAX_DEPTH {
            return Err("something that is nested less".into());
        }
        if self.skip("!") {
            return Ok(Test::Not(self.test(depth + 1)?.into()));
        }
        if self.skip("(") {
            let test = self.any(depth + 1)?;
            self.need(")")?;
            return Ok(test);
        }
        let left = self.operand()?;
        for (token, comparison) in [
            ("==", Comparison::Equal),
            ("!=", Comparison::NotEqual),
            ("<=", Comparison::LessOrEqual),
            (">=", Comparison::GreaterOrEqual),
            ("<", Comparison::Less),
            (">", Comparison::Greater),
        ] {
            if self.skip(token) {
                return Ok(Test::Compare(left, comparison, self.operand()?));
            }
        }
        if self.skip("=~") {
            return Ok(Test::Matches(left, self.regex()?));
        }
        let negated = self.skip("nin");
        if negated || self.skip("in") {
            let test = Test::In(left, self.list()?);
            return Ok(if negated {
                Test::Not(test.into())
            } else {
                test
            });
        }
        match left {
            Operand::Field(_) => Ok(Test::There(left)),
            Operand::Is(_) => Err("a comparison".into()),
        }
    }

    fn operand(&mut self) -> Parsed<Operand> {
        if self.skip("@") {
            return Ok(Operand::Field(self.path()?));
        }
        self.literal().map(Operand::Is)
    }

    fn literal(&mut self) -> Parsed<Value> {
        for (token, value) in [
            ("true", Value::Boolean(true)),
            ("false", Value::Boolean(false)),
            ("null", Value::Null),
        ] {
            if self.skip(token) {
                return Ok(value);
            }
        }
        if self.rest.starts_with(['\'', '"']) {
            return self.quoted().map(Value::String);
        }
        let is_number = |c: char| c.is_ascii_digit() || "+-.eE".contains(c);
        let end = self.rest.find(|c| !is_number(c)).unwrap_or(self.rest.len());
        let text = &self.rest[..end];
        let integer = text.parse().ok().map(Value::Int64);
        let number = integer.or_else(|| text.parse::<Decimal>().ok().map(Value::Decimal));
        let number = number.ok_or("a field, number, text, true, false or null")?;
        self.rest = &self.rest[end..];
        Ok(number)
    }

    /// A text; a backslash stands before a quote or backslash in it.
    fn quoted(&mut self) -> Parsed<String> {
        let quote = self.rest.chars().next().filter(|c| "'\"".contains(*c));
        let quote = quote.ok_or("a text")?;
        let mut text = String::new();
        let mut escaped = false;
        for (at, c) in self.rest.char_indices().skip(1) {
            match c {
                '\\' if !escaped => escaped = true,
                c if c == quote && !escaped => {
                    self.rest = &self.rest[at + 1..];
                    return Ok(text);
                }
                c => {
                    text.push(c);
                    escaped = false;
                }
            }
        }
        Err(format!(
            "an end of the text that begins at character {}",
            self.at()
        ))
    }

    fn at(&self) -> usize {
        let before = self.text.len() - self.rest.len();
        self.text[..before].chars().count() + 1
    }

    fn regex(&mut self) -> Parsed<Regex> {
        self.need("/")?;
        let end = self.rest.find('/').ok_or("a / at the end of the pattern")?;
        let pattern = &self.rest[..end];
        let after = &self.rest[end + 1..];
        let ignore_case = after.starts_with('i');
        let regex = ottla_budget::compile_regex(pattern, || {
            RegexBuilder::new(pattern)
                .case_insensitive(ignore_case)
                .build()
        });
        let regex = regex.map_err(|_| "a regular expression")?;
        self.rest = after.strip_prefix('i').unwrap_or(after);
        Ok(regex)
    }

    fn list(&mut self) -> Parsed<Vec<Value>> {
        self.need("[")?;
        let mut values = vec![self.spaced_literal()?];
        while self.skip(",") {
            values.push(self.spaced_literal()?);
        }
        self.need("]")?;
        Ok(values)
    }

    fn spaced_literal(&mut self) -> Parsed<Value> {
        self.rest = self.rest.trim_start();
        self.literal()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Props, Settings, tables::connector::CONVERTER};
    use crate::converter::{Converter, JsonConverter};

    fn value(json: &str) -> Value {
        let mut props = Props::new();
        props.insert("schemas.enable".into(), "false".into());
        let settings = Settings::parse(CONVERTER, &props).unwrap();
        let mut converter = JsonConverter::new(&settings).unwrap();
        let bytes = bytes::Bytes::copy_from_slice(json.as_bytes());
        converter.to_connect(Some(&bytes)).unwrap().value
    }

    #[test]
    fn conditions_hold_or_not() {
        let payment = value(
            r#"{"amount":1250.5,"n":3,"country":"FR","card":{"kind":"debit","last-4":"1"},"none":null,
            "items":[{"sku":"a","price":5},{"sku":"b","price":50}],"it's":true}"#,
        );
        for (condition, expected) in [
            ("$[?(@.amount > 1000)]", Some(true)),
            (
                "$[?(@.amount>1000 && @.country in ['DE', 'FR'])]",
                Some(true),
            ),
            (
                "$[?(@.amount > 1000 && !(@.country == \"FR\"))]",
                Some(false),
            ),
            ("$[?(@.n == 3.0 || @.n == 'x')]", Some(true)),
            ("$.card[?(@.kind =~ /DEB.*/i)]", Some(true)),
            ("$.card[?(@.kind =~ /eb/)]", Some(false)),
            ("$.card[?(@['last-4'] nin ['1'])]", Some(false)),
            ("$.items[?(@.price >= 50)]", Some(true)),
            ("$.items[?(@.price > 50)]", Some(false)),
            ("$[?(@.missing < 1)]", Some(false)),
            ("$[?(@.missing != 1)]", Some(true)),
            ("$[?(@.none == null && @.missing == null)]", Some(true)),
            ("$[?(@.missing)]", Some(false)),
            ("$['it\\'s']", Some(true)),
            ("$.none[?(@.x == 1)]", None),
            ("$.missing", None),
        ] {
            let parsed = Condition::parse(condition).unwrap();
            assert_eq!(parsed.holds(&payment), expected, "{condition}");
        }
    }

    #[test]
    fn what_is_wrong_is_pointed_at() {
        for (condition, said) in [
            ("amount > 3", "$ is expected at character 1"),
            ("$[?(@.a = 3)]", ") is expected at character 9"),
            ("$[?(@.a > )]", "at character 11"),
            ("$[?(@.a > 'x)]", "an end of the text"),
            ("$[?(@.a > 1)] and", "the end is expected"),
            ("$[?(3)]", "a comparison"),
            ("$[?(@.ä =~ /(/)]", "a regular expression"),
        ] {
            let error = Condition::parse(condition).unwrap_err();
            assert!(error.contains(said), "{condition}: {error}");
        }
        let deep = format!("$[?({}@.a{})]", "(".repeat(200), ")".repeat(200));
        assert!(Condition::parse(&deep).is_err());
    }
}
