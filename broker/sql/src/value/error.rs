//! The error for a record that cannot be processed.

use std::fmt::Display;

/// A record cannot be decoded, or an expression fails on its values.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct DataError {
    message: Box<str>,
}

impl DataError {
    #[cold]
    pub fn new(message: impl Into<String>) -> DataError {
        DataError {
            message: message.into().into(),
        }
    }

    /// Prefixes the message with the place of the error, such as ``column `amount` ``.
    #[cold]
    pub fn within(self, place: impl Display) -> DataError {
        DataError::new(format!("{place}: {}", self.message))
    }
}

/// The first `limit` characters of a text, with an ellipsis if there are more.
pub(crate) fn shorten(text: &str, limit: usize) -> String {
    match text.char_indices().nth(limit) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.to_owned(),
    }
}
