//! Regular expressions in the dialect of RE2/J 1.8, with which Kafka matches topic names and transactional ids.
//!
//! The regex crate's dialect differs in many details: `[\w-.]`, `a{,2}` and `\Q..\E` are errors there, `\w` is not
//! ASCII, and `[a&&b]` or `\<` mean something else. So an expression is parsed here and rewritten with only groups,
//! explicit classes, anchors and repetitions, which the crate then compiles.

mod class;
mod escape;
mod translate;

use regex::bytes::{Regex, RegexBuilder};

/// About what the regex crate needs for one ASCII character of an expression.
const STATE_BYTES: usize = 32;
/// The compiled size allowed for each byte of an expression's text, so that a long list of names always fits.
const BYTES_PER_TEXT_BYTE: usize = 4 * STATE_BYTES;
/// The regex crate compiles recursively, and counts up to four levels for each group.
const NESTING_MAX: u32 = 400;

/// The characters of the texts that are matched. Classes such as `\pL` are far smaller for ASCII.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Alphabet {
    Ascii,
    Unicode,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// RE2/J refuses it too.
    #[error("{0}")]
    Syntax(&'static str),
    #[error("its repetitions make it too large, or it is nested too deeply")]
    TooLarge,
}

#[derive(Debug, Clone)]
pub struct Pattern(Regex);

impl Pattern {
    /// `expansion_bytes` limits what counted repetitions and Unicode classes add to the compiled expression, and with
    /// it the time to match.
    pub fn compile(
        text: &str,
        alphabet: Alphabet,
        expansion_bytes: usize,
    ) -> Result<Pattern, Error> {
        let size_bytes = expansion_bytes + BYTES_PER_TEXT_BYTE * text.len();
        let limits = translate::Limits {
            repeated_items: expansion_bytes / STATE_BYTES,
            output_bytes: size_bytes,
        };
        let translated = translate::translate(text, alphabet, limits)?;
        let built = RegexBuilder::new(&format!(r"\A(?:{translated})\z"))
            .size_limit(size_bytes)
            .nest_limit(NESTING_MAX)
            .build();
        built.map(Pattern).map_err(|_| Error::TooLarge)
    }

    /// Whether the whole text matches.
    pub fn matches(&self, text: &str) -> bool {
        self.0.is_match(text.as_bytes())
    }
}

/// The rest of an expression.
struct Input<'a>(&'a str);

impl<'a> Input<'a> {
    fn next(&mut self) -> Option<char> {
        let mut chars = self.0.chars();
        let first = chars.next();
        self.0 = chars.as_str();
        first
    }

    /// Skips `prefix` if it comes next.
    fn eat(&mut self, prefix: &str) -> bool {
        let rest = self.0.strip_prefix(prefix);
        self.0 = rest.unwrap_or(self.0);
        rest.is_some()
    }

    /// The text before `end`. Skips both, or nothing.
    fn until(&mut self, end: &str) -> Option<&'a str> {
        let before;
        (before, self.0) = self.0.split_once(end)?;
        Some(before)
    }

    /// Up to `most` digits.
    fn digits(&mut self, radix: u32, most: usize) -> &'a str {
        let digits = self.0.chars().take(most).take_while(|c| c.is_digit(radix));
        let before;
        (before, self.0) = self.0.split_at(digits.count());
        before
    }
}
