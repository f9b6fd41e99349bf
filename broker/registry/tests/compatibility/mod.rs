//! The rules of docs/reference/schema-compatibility.md.

mod avro;
mod avro_oracle;
mod choice;
mod json;
mod json_soundness;
mod levels;
mod limits;
mod protobuf;

use ottla_registry::compatibility::{Level, check};
use ottla_schema::{Dependency, Format, Schema};

fn parse(format: Format, text: impl ToString) -> Schema {
    let text = text.to_string();
    Schema::parse(format, &text, &[]).unwrap_or_else(|error| panic!("{error}: {text:.2000}"))
}

fn parse_with_reference(format: Format, schema: &str, name: &str, text: &str) -> Schema {
    Schema::parse(format, schema, &[Dependency { name, text }]).unwrap()
}

/// Why `new` cannot read data of `old`, each reason as `ERROR_TYPE path`.
fn refusals(old: &Schema, new: &Schema) -> Vec<String> {
    let summary = |message: &String| {
        let error_type = message
            .strip_prefix("{errorType:")?
            .split(['"', '\''])
            .nth(1)
            .unwrap();
        let path = message
            .split_once("at path '")
            .unwrap()
            .1
            .split_once("':")
            .unwrap()
            .0;
        Some(format!("{error_type} {path}"))
    };
    check(Level::Backward, new, 1, old)
        .iter()
        .filter_map(summary)
        .collect()
}

/// Runs a table of cases separated by blank lines. A case has a title, two schemas, and the refusals of the change
/// from the first to the second and of its reverse.
fn run_cases(table: &str, parse: impl Fn(&str) -> Schema) {
    let mut failures = Vec::new();
    for case in table.split("\n\n") {
        let [title, old, new, backward, forward] = case.lines().collect::<Vec<_>>()[..] else {
            panic!("a case has five lines: {case}");
        };
        let (old, new) = (parse(old), parse(new));
        for (label, expected, found) in [
            ("backward", backward, refusals(&old, &new)),
            ("forward", forward, refusals(&new, &old)),
        ] {
            let found = if found.is_empty() {
                "ok".to_owned()
            } else {
                found.join(", ")
            };
            if expected != format!("{label}: {found}") {
                failures.push(format!("{title}\n  expected {expected}\n  found {found}"));
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
