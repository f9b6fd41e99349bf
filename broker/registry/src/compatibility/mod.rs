//! Decides whether a schema may follow an earlier version. docs/reference/schema-compatibility.md lists the rules.

mod avro;
mod json;
mod level;
mod protobuf;
mod solver;

use ottla_schema::{Format, Schema};

pub use level::{Level, UnknownLevel};
use solver::Reason;

/// The reasons why `new` may not follow `existing`, in the form of Confluent's messages; empty if it may.
///
/// For a transitive level, call this for every version.
pub fn check(level: Level, new: &Schema, version: i32, existing: &Schema) -> Vec<String> {
    let mut messages = Vec::new();
    for (applies, reader, writer, direction) in [
        (
            level.is_backward(),
            new,
            existing,
            "The new schema (reader) is incompatible with the old schema (writer)",
        ),
        (
            level.is_forward(),
            existing,
            new,
            "The old schema (reader) is incompatible with the new schema (writer)",
        ),
    ] {
        if applies {
            messages.extend(
                reasons(reader, writer)
                    .iter()
                    .map(|reason| message(new.format(), direction, reason)),
            );
        }
    }
    if !messages.is_empty() {
        messages.push(format!("{{oldSchemaVersion: {version}}}"));
        messages.push(format!("{{oldSchema: '{}'}}", existing.canonical()));
        messages.push(format!("{{compatibility: '{level}'}}"));
    }
    messages
}

fn reasons(reader: &Schema, writer: &Schema) -> Vec<Reason> {
    match (reader, writer) {
        (Schema::Avro(reader), Schema::Avro(writer)) => avro::reasons(reader, writer),
        (Schema::Protobuf(reader), Schema::Protobuf(writer)) => protobuf::reasons(reader, writer),
        (Schema::Json(reader), Schema::Json(writer)) => json::reasons(reader, writer),
        _ => vec![Reason::at_root(
            "SCHEMA_TYPE_CHANGED",
            format!(
                "the reader's schema type is {} and the writer's is {}",
                reader.format(),
                writer.format()
            ),
        )],
    }
}

/// Tools parse these messages, so the keys and quotes are those that Confluent uses for the format.
fn message(format: Format, direction: &str, reason: &Reason) -> String {
    let Reason {
        error_type,
        path,
        text,
    } = reason;
    let path = if path.is_empty() { "/" } else { path };
    if format == Format::Avro {
        format!(
            "{{errorType:'{error_type}', description:'{direction} at path '{path}': {text}', additionalInfo:'{text}'}}"
        )
    } else {
        let description = serde_json::Value::from(format!("{direction} at path '#{path}': {text}"));
        format!("{{errorType:\"{error_type}\", description:{description}}}")
    }
}
