//! Text for a terminal. Names and messages from a server never reach it as control characters.

use std::fmt::{self, Display};
use std::io::{self, IsTerminal, Write};

use serde::Serialize;
use unicode_width::UnicodeWidthStr;

/// A longer cell does not widen its column for the other rows.
const MAX_COLUMN_WIDTH: usize = 100;

/// Compact JSON that is safe for a terminal, without a line feed at the end.
pub fn json_line(value: &impl Serialize) -> String {
    safe_json(serde_json::to_string(value))
}

pub fn safe_json(json: serde_json::Result<String>) -> String {
    let json = json.expect("results have only string keys");
    let mut escaped = String::with_capacity(json.len());
    for c in json.chars() {
        match c {
            // Within strings these are already escaped, so this is white space of embedded JSON.
            '\t' | '\r' => escaped.push(' '),
            c if c != '\n' && is_unsafe(c) => escaped += &format!("\\u{:04x}", u32::from(c)),
            c => escaped.push(c),
        }
    }
    escaped
}

/// Prints one line on standard error.
pub fn note(text: &str) {
    let _ = writeln!(io::stderr(), "{}", safe(text));
}

/// Escapes control characters, including line breaks, and the characters that reorder text.
pub fn safe(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        match is_unsafe(c) {
            true => escaped.extend(c.escape_default()),
            false => escaped.push(c),
        }
    }
    escaped
}

fn is_unsafe(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Writes the unsafe characters that JSON encoders leave unchanged as `\uXXXX`, which keeps JSON's meaning. A write must
/// not end within a character.
pub struct Escaping<W>(pub W);

impl<W: Write> Write for Escaping<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let needs_escape = |c: char| c > '~' && is_unsafe(c);
        if bytes.iter().all(|byte| *byte <= b'~') {
            return self.0.write_all(bytes).map(|()| bytes.len());
        }
        let mut escaped = String::with_capacity(bytes.len());
        for c in String::from_utf8_lossy(bytes).chars() {
            match needs_escape(c) {
                true => escaped += &format!("\\u{:04x}", u32::from(c)),
                false => escaped.push(c),
            }
        }
        self.0.write_all(escaped.as_bytes())?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Asks before a destructive action, such as "delete topic orders".
pub fn confirm(action: &str) -> Result<(), String> {
    if !io::stdin().is_terminal() {
        return Err(format!("this would {action}. Pass --yes to confirm"));
    }
    let _ = write!(io::stderr(), "This will {}. Continue? [y/N] ", safe(action));
    let answer = io::stdin()
        .lines()
        .next()
        .and_then(Result::ok)
        .unwrap_or_default();
    match answer.trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err("cancelled; nothing was changed".into()),
    }
}

/// Left-aligned columns. The default has no header, for names and their values.
#[derive(Default)]
pub struct Table<const N: usize> {
    rows: Vec<[String; N]>,
}

impl<const N: usize> Table<N> {
    pub fn new(header: [&str; N]) -> Table<N> {
        Table {
            rows: vec![header.map(str::to_uppercase)],
        }
    }

    pub fn row(&mut self, cells: [&dyn Display; N]) {
        self.rows.push(cells.map(|cell| safe(&cell.to_string())));
    }
}

impl<const N: usize> Display for Table<N> {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let widths: [usize; N] = std::array::from_fn(|column| {
            let widths = self.rows.iter().map(|row| row[column].width());
            widths
                .filter(|width| *width <= MAX_COLUMN_WIDTH)
                .max()
                .unwrap_or(0)
        });
        for row in &self.rows {
            let mut line = String::new();
            for (cell, width) in row.iter().zip(widths) {
                line += cell;
                line += &" ".repeat(width.saturating_sub(cell.width()) + 2);
            }
            writeln!(f, "{}", line.trim_end())?;
        }
        Ok(())
    }
}
