//! An error in SQL text, with its position.

use std::fmt;

use sqlparser::tokenizer::Location;

/// Why a statement or a column list was refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SqlError {
    /// The line, from 1.
    pub line: u64,
    /// The character in that line, from 1.
    pub column: u64,
    /// What is wrong.
    pub message: String,
    /// What to do about it.
    pub hint: Option<String>,
}

pub(super) type Result<T> = std::result::Result<T, SqlError>;

/// Messages quote the statement, so they are cut at this many characters.
const MAX_MESSAGE_CHARS: usize = 400;

impl SqlError {
    pub(super) fn new(at: Location, message: impl AsRef<str>) -> Self {
        Self {
            line: at.line.max(1),
            column: at.column.max(1),
            message: one_line(message.as_ref()),
            hint: None,
        }
    }

    pub(super) fn unsupported(at: Location, what: &str) -> Self {
        Self::new(at, format!("{what} is not supported"))
    }

    /// Refuses a feature that Flink has and that needs a larger engine.
    pub(super) fn flink_only(at: Location, what: &str) -> Self {
        Self::unsupported(at, what).hint("run this statement on Flink")
    }

    pub(super) fn hint(mut self, hint: impl AsRef<str>) -> Self {
        self.hint = Some(one_line(hint.as_ref()));
        self
    }
}

/// Escapes control characters and limits the length, so that the text is safe to log.
fn one_line(text: &str) -> String {
    let mut line = String::new();
    for (count, character) in text.chars().enumerate() {
        if count == MAX_MESSAGE_CHARS {
            line.push_str("...");
            break;
        }
        if character.is_control() {
            line.extend(character.escape_default());
        } else {
            line.push(character);
        }
    }
    line
}

impl fmt::Display for SqlError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "line {}, column {}: {}",
            self.line, self.column, self.message
        )?;
        match &self.hint {
            Some(hint) => write!(f, ". Hint: {hint}"),
            None => Ok(()),
        }
    }
}

impl std::error::Error for SqlError {}
