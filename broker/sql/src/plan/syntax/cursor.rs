//! sqlparser's parser, with errors that have a position.

use sqlparser::ast::{Expr, Ident, WindowSpec};
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::{Location, Token, TokenWithSpan};

use super::dialect::{self, Flink, bare_word};
use crate::plan::error::{Result, SqlError};
use crate::plan::limits::MAX_NESTING;

pub(super) struct Cursor<'a> {
    parser: Parser<'a>,
    dialect: &'a Flink,
    end: Location,
}

impl<'a> Cursor<'a> {
    pub fn new(dialect: &'a Flink, tokens: Vec<TokenWithSpan>) -> Self {
        let end = tokens
            .last()
            .map_or(Location::empty(), |token| token.span.start);
        let parser = Parser::new(dialect)
            .with_recursion_limit(MAX_NESTING + 2)
            .with_tokens_with_locations(tokens);
        Self {
            parser,
            dialect,
            end,
        }
    }

    /// The position of the next token.
    pub fn at(&self) -> Location {
        let at = self.parser.peek_token_ref().span.start;
        if at.line == 0 { self.end } else { at }
    }

    pub fn peek(&self, ahead: usize) -> &Token {
        &self.parser.peek_nth_token_ref(ahead).token
    }

    /// That token in upper case if it is an unquoted word, or else an empty string.
    pub fn word(&self, ahead: usize) -> String {
        bare_word(self.peek(ahead)).unwrap_or_default()
    }

    pub fn skip(&mut self) {
        self.parser.advance_token();
    }

    pub fn eat(&mut self, token: Token) -> bool {
        self.parser.consume_token(&token)
    }

    /// Consumes all of the space-separated words, or nothing.
    pub fn eat_words(&mut self, words: &str) -> bool {
        let found = words
            .split(' ')
            .enumerate()
            .all(|(ahead, word)| self.word(ahead) == word);
        if found {
            words.split(' ').for_each(|_| self.skip());
        }
        found
    }

    pub fn expected(&self, what: &str) -> SqlError {
        dialect::expected(what, self.parser.peek_token_ref())
    }

    pub fn expect(&mut self, token: Token) -> Result<()> {
        match self.parser.consume_token(&token) {
            true => Ok(()),
            false => Err(self.expected(&token.to_string())),
        }
    }

    pub fn expect_words(&mut self, words: &str) -> Result<()> {
        match self.eat_words(words) {
            true => Ok(()),
            false => Err(self.expected(words)),
        }
    }

    pub fn at_name(&self) -> bool {
        matches!(self.peek(0), Token::Word(_)) && !dialect::is_reserved(&self.word(0))
    }

    pub fn name(&mut self, what: &str) -> Result<Ident> {
        if !self.at_name() {
            return Err(dialect::expected_name(what, self.parser.peek_token_ref()));
        }
        self.run(Parser::parse_identifier)
    }

    /// Any word, also a reserved one.
    pub fn any_name(&mut self, what: &str) -> Result<Ident> {
        match self.peek(0) {
            Token::Word(_) => self.run(Parser::parse_identifier),
            _ => Err(self.expected(what)),
        }
    }

    /// `[AS] name`, if there is one.
    pub fn alias(&mut self) -> Result<Option<Ident>> {
        if self.eat_words("AS") || self.at_name() {
            return self.name("an alias").map(Some);
        }
        Ok(None)
    }

    pub fn expr(&mut self) -> Result<Expr> {
        self.run(Parser::parse_expr)
    }

    pub fn window_spec(&mut self) -> Result<WindowSpec> {
        self.expect(Token::LParen)?;
        self.run(Parser::parse_window_spec)
    }

    /// One or more items, separated by commas.
    pub fn list<T>(&mut self, mut item: impl FnMut(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        let mut items = vec![item(self)?];
        while self.eat(Token::Comma) {
            items.push(item(self)?);
        }
        Ok(items)
    }

    fn run<T>(
        &mut self,
        parse: impl FnOnce(&mut Parser<'a>) -> std::result::Result<T, ParserError>,
    ) -> Result<T> {
        let start = self.at();
        let outcome = parse(&mut self.parser);
        if let Some(refusal) = self.dialect.take_refusal() {
            return Err(refusal);
        }
        outcome.map_err(|error| match error {
            ParserError::RecursionLimitExceeded => SqlError::new(
                start,
                format!("the expression is nested more than {MAX_NESTING} levels deep"),
            ),
            ParserError::ParserError(text) | ParserError::TokenizerError(text) => {
                self.reword(&text)
            }
        })
    }

    /// sqlparser gives the position only as a part of its message.
    fn reword(&self, text: &str) -> SqlError {
        let located = text
            .rsplit_once(" at Line: ")
            .and_then(|(message, position)| {
                let (line, column) = position.split_once(", Column: ")?;
                Some((
                    message,
                    Location::new(line.parse().ok()?, column.parse().ok()?),
                ))
            });
        let (message, at) = located.unwrap_or((text, self.at()));
        let message = message
            .replacen("Expected: ", "expected ", 1)
            .replacen("found: EOF", "found the end of the text", 1)
            .replacen("found: ", "found ", 1);
        SqlError::new(at, message)
    }
}
