//! Pattern matching for LIKE.

use crate::value::{DataError, Datum};

/// Matching takes at most this many steps for each character of the text.
const MAX_PATTERN_BYTES: usize = 1024;

pub(super) fn check(pattern: &str, escape: Option<char>) -> Result<(), DataError> {
    if pattern.len() > MAX_PATTERN_BYTES {
        return Err(DataError::new(format!(
            "a LIKE pattern has more than {MAX_PATTERN_BYTES} bytes"
        )));
    }
    let Some(escape) = escape else { return Ok(()) };
    let mut characters = pattern.chars();
    while characters.any(|c| c == escape) {
        if !characters
            .next()
            .is_some_and(|c| c == '%' || c == '_' || c == escape)
        {
            return Err(DataError::new(format!(
                "in the LIKE pattern {}, the escape character must precede %, _ or itself",
                Datum::text(pattern).excerpt()
            )));
        }
    }
    Ok(())
}

/// Whether the whole text matches a pattern that passed `check`.
pub(super) fn matches(text: &str, pattern: &str, escape: Option<char>, ignore_case: bool) -> bool {
    let same = |a: char, b: char| a == b || (ignore_case && a.to_lowercase().eq(b.to_lowercase()));
    let (mut text, mut pattern) = (text.chars(), pattern.chars());
    // The positions after the latest `%`. A mismatch resumes there, one character later in the text.
    let mut resume = None;
    loop {
        let matched = match pattern.next() {
            Some(c) if Some(c) == escape => text
                .next()
                .zip(pattern.next())
                .is_some_and(|(a, b)| same(a, b)),
            Some('%') if pattern.as_str().is_empty() => return true,
            Some('%') => {
                resume = Some((text.clone(), pattern.clone()));
                true
            }
            Some('_') => text.next().is_some(),
            Some(c) => text.next().is_some_and(|a| same(a, c)),
            None if text.as_str().is_empty() => return true,
            None => false,
        };
        if !matched {
            let Some((later_text, later_pattern)) = &mut resume else {
                return false;
            };
            if later_text.next().is_none() {
                return false;
            }
            ottla_budget::check();
            (text, pattern) = (later_text.clone(), later_pattern.clone());
        }
    }
}
