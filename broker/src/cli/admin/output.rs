//! Tables, JSON, confirmations and exit codes. Text from a cluster never reaches a terminal as control characters.

use std::fmt::Display;
use std::io::{self, Write};
use std::process::{ExitCode, Termination};

use ottla_admin::{Error, ErrorKind, Result};
use ottla_connect_worker::terminal::{self, safe_json};
pub use ottla_connect_worker::terminal::{Table, json_line, note, safe};
use serde::Serialize;

const UNKNOWN: &str = "-";

/// Reports an error on standard error, and returns the exit code.
pub fn finish(result: Result<impl Termination>, as_json: bool) -> ExitCode {
    let error = match result {
        Ok(value) => return value.report(),
        Err(error) => error,
    };
    match as_json {
        true => note(&json_line(&error)),
        false if error.kind == ErrorKind::Denied => {
            let reason = error.message.trim_end_matches('.');
            note(&format!(
                "ottla: {reason}. Ask an administrator for an ACL that allows it"
            ));
        }
        false => note(&format!("ottla: {error}")),
    }
    ExitCode::from(match error.kind {
        ErrorKind::Invalid => 2,
        ErrorKind::NotFound => 3,
        ErrorKind::Conflict => 4,
        ErrorKind::Unauthenticated => 5,
        ErrorKind::Denied => 6,
        ErrorKind::Unavailable => 7,
    })
}

/// Writes unescaped bytes to standard output. Returns `false` if the reader has closed the pipe, as `head` does.
pub fn write(bytes: &[u8]) -> Result<bool> {
    let mut stdout = io::stdout().lock();
    match stdout.write_all(bytes).and_then(|()| stdout.flush()) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(Error::unavailable(format!(
            "cannot write to standard output: {error}"
        ))),
    }
}

/// Prints lines, each made [`safe`] and ended with a line feed.
pub fn print(text: &str) -> Result<()> {
    let lines: String = text.lines().map(|line| safe(line) + "\n").collect();
    write(lines.as_bytes()).map(drop)
}

pub fn print_json(value: &impl Serialize) -> Result<()> {
    print(&safe_json(serde_json::to_string_pretty(value)))
}

pub fn warn(warnings: &[String]) {
    for warning in warnings {
        note(&format!("ottla: warning: {warning}"));
    }
}

/// Asks before a destructive action, such as "delete topic orders", unless `--yes` was given.
pub fn confirm(yes: bool, action: &str) -> Result<()> {
    if yes {
        return Ok(());
    }
    terminal::confirm(action).map_err(Error::invalid)
}

/// The value, or `-`.
pub fn optional(value: Option<impl Display>) -> String {
    value.map_or_else(|| UNKNOWN.to_owned(), |value| value.to_string())
}

/// The values separated by commas, or `-`.
pub fn list(values: impl IntoIterator<Item = impl Display>) -> String {
    let values: Vec<_> = values.into_iter().map(|value| value.to_string()).collect();
    optional((!values.is_empty()).then(|| values.join(",")))
}

/// "1 topic" or "2 topics".
pub fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

pub fn size(bytes: Option<i64>) -> String {
    optional(
        bytes
            .and_then(|bytes| bytes.try_into().ok())
            .map(ottla_base::progress::size),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_align_by_display_width_after_escaping() {
        let mut table = Table::new(["name", "lag"]);
        table.row([&"注文", &1]);
        table.row([&"a\n\x1b", &optional(None::<i64>)]);
        assert_eq!(
            table.to_string(),
            "NAME       LAG\n注文       1\na\\n\\u{1b}  -\n"
        );
    }

    #[test]
    fn a_long_cell_does_not_widen_other_rows() {
        let mut table = Table::new(["a", "b"]);
        table.row([&"x".repeat(70_000), &1]);
        assert!(table.to_string().starts_with("A  B\nxxx"));
    }

    #[test]
    fn json_keeps_every_character_and_contains_no_control() {
        let text: String = ('\0'..='\u{3000}').chain(['😀']).collect();
        let json = json_line(&text);
        let is_unsafe = |c: char| c.is_control() || "\u{2028}\u{202e}\u{2066}".contains(c);
        assert!(!json.contains(is_unsafe) && !safe(&text).contains(is_unsafe));
        assert_eq!(serde_json::from_str::<String>(&json).unwrap(), text);
    }
}
