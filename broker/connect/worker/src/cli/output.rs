//! What `ottla connector` prints, and its exit codes.

use std::fmt::Display;
use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;

use ottla_client::rest_client::RestError;
use ottla_connect_sdk::base::terminal::{Table, json_line, note, safe, safe_json};
use serde_json::{Value, json};

/// Escapes everything but tabs. Returns `false` if the reader has closed the pipe.
fn write_line(line: &str) -> bool {
    let cells: Vec<_> = line.split('\t').map(safe).collect();
    match writeln!(io::stdout(), "{}", cells.join("\t")) {
        Ok(()) => true,
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => false,
        Err(error) => {
            print_error(&format!("cannot write to standard output: {error}"));
            std::process::exit(1)
        }
    }
}

/// A closed pipe does not stop the command, which may have more changes to make.
pub fn print_line(line: &str) {
    write_line(line);
}

/// A closed pipe ends the command, which might otherwise never end.
pub fn print_progress(line: &str) {
    if !write_line(line) {
        std::process::exit(1)
    }
}

pub fn print_json(value: &Value) {
    safe_json(serde_json::to_string_pretty(value))
        .lines()
        .for_each(print_line);
}

/// Aligned columns on a terminal, and tab-separated values otherwise.
pub fn print_rows<const N: usize>(
    header: Option<[&str; N]>,
    rows: impl Iterator<Item = [String; N]>,
) {
    let rows = header
        .map(|header| header.map(str::to_owned))
        .into_iter()
        .chain(rows);
    if io::stdout().is_terminal() {
        let mut table = Table::default();
        rows.for_each(|row| table.row(row.each_ref().map(|cell| cell as &dyn Display)));
        table.to_string().lines().for_each(print_line);
    } else {
        rows.for_each(|row| print_line(&row.map(|cell| safe(&cell)).join("\t")));
    }
}

pub fn print_error(message: &str) {
    for line in message.lines() {
        note(&format!("ottla: {}", line.replace('\t', " ")));
    }
}

/// Reports an error with the kinds and exit codes of `ottla topic` and the other commands in docs/use/cli.md.
pub fn report_error(error: &RestError, as_json: bool) -> ExitCode {
    let (kind, code) = match error.status {
        Some(404) => ("not_found", 3),
        Some(409) => ("conflict", 4),
        Some(401) => ("unauthenticated", 5),
        Some(403) => ("denied", 6),
        Some(408 | 429 | 500..) | None => ("unavailable", 7),
        Some(_) => ("invalid", 2),
    };
    if as_json {
        note(&json_line(&json!({"kind": kind, "message": error.message})));
    } else {
        print_error(&error.message);
    }
    ExitCode::from(code)
}
