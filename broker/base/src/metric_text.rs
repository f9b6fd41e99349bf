//! Writes Prometheus's text format.

use std::fmt::Write;

/// Says of what kind the values that follow are.
pub fn begin(text: &mut String, name: &str, kind: &str) {
    let _ = writeln!(text, "# TYPE {name} {kind}");
}

/// A label's value: groups and connectors may have any name.
pub fn label(name: &str) -> String {
    let mut value = String::new();
    for letter in name.chars() {
        match letter {
            '\\' => value.push_str("\\\\"),
            '"' => value.push_str("\\\""),
            '\n' => value.push_str("\\n"),
            letter => value.push(letter),
        }
    }
    value
}
