//! Prepares schema text for the recursive parsers.

use serde_json::Value;

use crate::{
    SchemaError,
    limits::{self, Budget},
};

/// Parses JSON that may have a byte order mark and, as Java Avro allows, comments.
pub(crate) fn parse_json(text: &str) -> Result<Value, SchemaError> {
    let text = scan(text, Language::Json)?;
    // Printing makes a second tree.
    ottla_budget::expect(2 * ottla_budget::json_tree_bytes(text.as_bytes()));
    serde_json::from_str(&text).map_err(|error| SchemaError::new(format!("invalid JSON: {error}")))
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Language {
    Json,
    Protobuf,
}

/// Blanks out comments and limits the nesting and the number of elements.
pub(crate) fn scan(text: &str, language: Language) -> Result<String, SchemaError> {
    let protobuf = language == Language::Protobuf;
    let max_depth = if protobuf {
        limits::MAX_PROTOBUF_NESTING
    } else {
        limits::MAX_JSON_NESTING
    };
    let mut rest = text.trim_start_matches('\u{feff}');
    if rest.trim().is_empty() {
        bail!("the schema is empty");
    }
    let mut out = String::with_capacity(rest.len());
    let mut open = Vec::new();
    let mut elements = Budget::elements();
    let error = |what: &str, out: &str| {
        SchemaError::new(format!("{what} at line {}", out.split('\n').count()))
    };
    while let Some(next) = rest.chars().next() {
        let length;
        if rest.starts_with("//") || (protobuf && next == '#') {
            length = rest.find('\n').unwrap_or(rest.len());
        } else if let Some(comment) = rest.strip_prefix("/*") {
            length = comment
                .find("*/")
                .ok_or_else(|| error("unterminated comment", &out))?
                + 4;
            out.extend(
                rest[..length]
                    .chars()
                    .map(|c| if c == '\n' { c } else { ' ' }),
            );
        } else if next == '"' || (protobuf && next == '\'') {
            length =
                string_length(rest.as_bytes()).ok_or_else(|| error("unterminated string", &out))?;
            if protobuf {
                push_escaped(&mut out, &rest[..length]);
            } else {
                out.push_str(&rest[..length]);
            }
        } else {
            match next {
                '{' => open.push('}'),
                '[' => open.push(']'),
                '<' => open.push('>'),
                '}' | ']' | '>' if open.pop() != Some(next) => {
                    return Err(error(&format!("unexpected '{next}'"), &out));
                }
                _ => {}
            }
            if matches!(next, '{' | '[' | '<') || (protobuf && matches!(next, ';' | ',')) {
                limits::check("the nesting depth", open.len(), max_depth)?;
                elements.spend(1)?;
            }
            length = next.len_utf8();
            out.push(next);
        }
        rest = &rest[length..];
    }
    Ok(out)
}

/// The length, with both quotes, of the string literal at the start of `text`.
fn string_length(text: &[u8]) -> Option<usize> {
    let mut escaped = false;
    for (index, &byte) in text
        .iter()
        .enumerate()
        .skip(1)
        .take_while(|(_, byte)| **byte != b'\n')
    {
        if byte == text[0] && !escaped {
            return Some(index + 1);
        }
        escaped = byte == b'\\' && !escaped;
    }
    None
}

/// The lexer of protox uses a stack frame for each non-ASCII character in a string, but none for an escape.
fn push_escaped(out: &mut String, literal: &str) {
    for c in literal.chars() {
        // After a backslash, an added escape would change the meaning.
        if c.is_ascii() || out.ends_with('\\') {
            out.push(c);
        } else {
            out.push_str(&format!("\\U{:08x}", u32::from(c)));
        }
    }
}
