//! Splits JAAS text into tokens by the rules of Java's `StreamTokenizer`.

use crate::SettingsError;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Syntax {
    /// `sasl.jaas.config`, where braces are ordinary characters.
    Property,
    File,
}

pub enum Token {
    /// A bare word or a quoted string.
    Text(String),
    Symbol(char),
    End,
}

pub struct Tokens<'a> {
    text: &'a str,
    rest: &'a str,
    syntax: Syntax,
}

impl<'a> Tokens<'a> {
    pub fn new(text: &'a str, syntax: Syntax) -> Tokens<'a> {
        let text = text.trim_start_matches('\u{feff}');
        Tokens {
            text,
            rest: text,
            syntax,
        }
    }

    pub fn error(&self, message: &str) -> SettingsError {
        let consumed = &self.text[..self.text.len() - self.rest.len()];
        SettingsError(format!(
            "line {}: {message}",
            consumed.matches('\n').count() + 1
        ))
    }

    /// Skips white space and comments, and says whether the text ends there.
    pub fn is_at_end(&mut self) -> Result<bool, SettingsError> {
        loop {
            self.rest = self.rest.trim_start_matches(|c| c <= ' ');
            if let Some(comment) = self.rest.strip_prefix("/*") {
                let end = comment.split_once("*/");
                self.rest = end.ok_or_else(|| self.error("a comment is not closed"))?.1;
            } else if self.rest.starts_with('/') {
                // A single slash also starts a comment.
                self.rest = self.rest.trim_start_matches(|c| c != '\n' && c != '\r');
            } else {
                return Ok(self.rest.is_empty());
            }
        }
    }

    pub fn next(&mut self) -> Result<Token, SettingsError> {
        self.is_at_end()?;
        match self.rest.chars().next() {
            None => Ok(Token::End),
            Some(symbol) if self.is_symbol(symbol) => {
                self.take();
                Ok(Token::Symbol(symbol))
            }
            Some(quote @ ('"' | '\'')) => self.quoted(quote).map(Token::Text),
            Some(_) => {
                let ends_word = |c| c <= ' ' || matches!(c, '/' | '"' | '\'') || self.is_symbol(c);
                let (word, rest) = self
                    .rest
                    .split_at(self.rest.find(ends_word).unwrap_or(self.rest.len()));
                self.rest = rest;
                Ok(Token::Text(word.to_owned()))
            }
        }
    }

    pub fn text(&mut self, expected: &str) -> Result<String, SettingsError> {
        match self.next()? {
            Token::Text(text) => Ok(text),
            _ => Err(self.error(&format!("expected {expected}"))),
        }
    }

    pub fn expect(&mut self, symbol: char, expected: &str) -> Result<(), SettingsError> {
        match self.next()? {
            Token::Symbol(found) if found == symbol => Ok(()),
            _ => Err(self.error(&format!("expected {expected}"))),
        }
    }

    fn is_symbol(&self, c: char) -> bool {
        matches!(c, ';' | '=') || (self.syntax == Syntax::File && matches!(c, '{' | '}'))
    }

    fn take(&mut self) -> Option<char> {
        let mut chars = self.rest.chars();
        let next = chars.next();
        self.rest = chars.as_str();
        next
    }

    fn quoted(&mut self, quote: char) -> Result<String, SettingsError> {
        self.take();
        let mut value = String::new();
        while !self.rest.starts_with(['\n', '\r']) {
            match self.take() {
                None => break,
                Some('\\') => value.extend(self.escape()),
                Some(c) if c == quote => return Ok(value),
                Some(c) => value.push(c),
            }
        }
        Err(self.error("a quoted value is not closed on its line"))
    }

    /// The character that the text after a backslash stands for.
    fn escape(&mut self) -> Option<char> {
        Some(match self.take()? {
            'a' => '\x07',
            'b' => '\x08',
            'f' => '\x0c',
            'n' => '\n',
            'r' => '\r',
            't' => '\t',
            'v' => '\x0b',
            first @ '0'..='7' => {
                let mut code = first as u8 - b'0';
                // The largest octal escape is \377.
                for _ in 0..if first <= '3' { 2 } else { 1 } {
                    if let Some(digit @ b'0'..=b'7') = self.rest.bytes().next() {
                        code = code * 8 + (digit - b'0');
                        self.take();
                    }
                }
                char::from(code)
            }
            other => other,
        })
    }
}
