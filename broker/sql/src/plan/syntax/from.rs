//! Parses a FROM clause: a table, a subquery or a window table function, and its joins.

use sqlparser::ast::{Expr, Ident};
use sqlparser::tokenizer::{Location, Token};

use super::cursor::Cursor;
use super::query::{Context, parenthesized};
use super::{Join, Query, WindowFunction, WindowTable};
use crate::plan::error::{Result, SqlError};
use crate::plan::limits::{MAX_NAME_BYTES, MAX_SELECTS};

const JOIN_HINT: &str =
    "only JOIN and LEFT JOIN to a compacted topic are supported; run other joins on Flink";

pub(super) struct Relation {
    pub query: Query,
    pub alias: Option<Ident>,
    pub window: Option<WindowTable>,
}

pub(super) fn relation(cursor: &mut Cursor, context: &mut Context) -> Result<Relation> {
    let mut relation = if cursor.word(0) == "TABLE" && *cursor.peek(1) == Token::LParen {
        cursor.skip();
        cursor.skip();
        let relation = window_table(cursor, context)?;
        cursor.expect(Token::RParen)?;
        relation
    } else if cursor.at_name() && *cursor.peek(1) == Token::LParen {
        window_table(cursor, context)?
    } else {
        source(cursor, context)?
    };
    refuse_table_suffix(cursor)?;
    if let Some(alias) = cursor.alias()? {
        relation.alias = Some(alias);
        refuse_column_list(cursor)?;
        refuse_table_suffix(cursor)?;
    }
    Ok(relation)
}

/// A subquery, a WITH query or the input.
fn source(cursor: &mut Cursor, context: &mut Context) -> Result<Relation> {
    if *cursor.peek(0) == Token::LParen {
        let query = parenthesized(cursor, context)?;
        return Ok(Relation {
            query,
            alias: None,
            window: None,
        });
    }
    let name = table_name(cursor)?;
    let query = match context
        .with
        .iter_mut()
        .rfind(|(known, _)| known.value == name.value)
    {
        Some((_, query)) => query.take().ok_or_else(|| {
            SqlError::flink_only(
                name.span.start,
                &format!("a second use of `{}`", name.value),
            )
        })?,
        None => Query {
            input: name.clone(),
            selects: Vec::new(),
        },
    };
    Ok(Relation {
        query,
        alias: Some(name),
        window: None,
    })
}

/// Dots are part of the name, because topics have them.
pub(super) fn table_name(cursor: &mut Cursor) -> Result<Ident> {
    let mut name = cursor.name("the name of a table")?;
    while cursor.eat(Token::Period) {
        name.value.push('.');
        name.value
            .push_str(&cursor.any_name("the rest of the table's name")?.value);
    }
    if name.value.len() > MAX_NAME_BYTES {
        let message = format!("a name must have 1 to {MAX_NAME_BYTES} bytes");
        return Err(SqlError::new(name.span.start, message));
    }
    if *cursor.peek(0) == Token::Minus {
        return Err(
            SqlError::new(cursor.at(), "a table name with a hyphen needs backticks")
                .hint(format!("write `{}-...`", name.value)),
        );
    }
    Ok(name)
}

pub(super) fn refuse_column_list(cursor: &Cursor) -> Result<()> {
    match cursor.peek(0) {
        Token::LParen => Err(SqlError::unsupported(
            cursor.at(),
            "a column list after a table's name",
        )
        .hint("name the columns with AS in the SELECT")),
        _ => Ok(()),
    }
}

fn refuse_table_suffix(cursor: &Cursor) -> Result<()> {
    let at = cursor.at();
    let word = cursor.word(0);
    match (word.as_str(), cursor.peek(1)) {
        ("MATCH_RECOGNIZE" | "TABLESAMPLE", _) | ("PIVOT" | "UNPIVOT", Token::LParen) => {
            Err(SqlError::flink_only(at, &word))
        }
        ("FOR", _) => Err(SqlError::new(
            at,
            "FOR SYSTEM_TIME AS OF is valid only on a joined table",
        )),
        ("OFFSET", Token::Number(..)) => Err(SqlError::unsupported(at, "OFFSET")),
        ("EMIT", _) if cursor.word(1) == "CHANGES" => {
            Err(SqlError::unsupported(at, "EMIT")
                .hint("remove it; every statement runs continuously"))
        }
        _ => Ok(()),
    }
}

fn window_table(cursor: &mut Cursor, context: &mut Context) -> Result<Relation> {
    let at = cursor.at();
    let name = cursor
        .name("TUMBLE, HOP or SESSION")?
        .value
        .to_ascii_uppercase();
    let Some(function) = WindowFunction::named(&name) else {
        return Err(
            SqlError::unsupported(at, &format!("the table function {name}"))
                .hint("use TUMBLE, HOP or SESSION, or run this statement on Flink"),
        );
    };
    cursor.expect(Token::LParen)?;
    parameter(cursor, "DATA")?;
    if !cursor.eat_words("TABLE") && *cursor.peek(0) != Token::LParen {
        return Err(cursor
            .expected("TABLE")
            .hint(format!("write {name}(TABLE t, DESCRIPTOR(ts), ...)")));
    }
    let mut relation = source(cursor, context)?;
    let mut partition_by = Vec::new();
    if function == WindowFunction::Session && cursor.eat_words("PARTITION BY") {
        partition_by = session_key(cursor)?;
    }
    cursor.expect(Token::Comma)?;
    parameter(cursor, "TIMECOL")?;
    cursor.expect_words("DESCRIPTOR")?;
    cursor.expect(Token::LParen)?;
    let time = cursor.expr()?;
    cursor.expect(Token::RParen)?;
    let mut parameters = match function {
        WindowFunction::Tumble => ["SIZE", "OFFSET"].iter(),
        WindowFunction::Hop => ["SLIDE", "SIZE", "OFFSET"].iter(),
        WindowFunction::Session => ["GAP"].iter(),
    };
    let mut intervals = Vec::new();
    while cursor.eat(Token::Comma) {
        if let Some(name) = parameters.next() {
            parameter(cursor, name)?;
        }
        intervals.push(cursor.expr()?);
    }
    cursor.expect(Token::RParen)?;
    relation.window = Some(WindowTable {
        at,
        function,
        partition_by,
        time,
        intervals,
    });
    Ok(relation)
}

/// Consumes an optional `NAME =>`.
fn parameter(cursor: &mut Cursor, expected: &str) -> Result<()> {
    if *cursor.peek(1) == Token::RArrow {
        let name = cursor.any_name("the name of a parameter")?;
        if !name.value.eq_ignore_ascii_case(expected) {
            let message = format!("expected the parameter {expected}, found {}", name.value);
            return Err(SqlError::new(name.span.start, message)
                .hint("named arguments must be in the order of the parameters"));
        }
        cursor.skip();
    }
    Ok(())
}

/// `k`, `k1, k2` or `(k1, k2)`.
fn session_key(cursor: &mut Cursor) -> Result<Vec<Expr>> {
    if cursor.eat(Token::LParen) {
        let key = cursor.list(Cursor::expr)?;
        cursor.expect(Token::RParen)?;
        return Ok(key);
    }
    let mut key = vec![cursor.expr()?];
    while cursor.word(1) != "DESCRIPTOR"
        && *cursor.peek(2) != Token::RArrow
        && cursor.eat(Token::Comma)
    {
        key.push(cursor.expr()?);
    }
    Ok(key)
}

pub(super) fn joins(cursor: &mut Cursor, context: &Context, input: &Ident) -> Result<Vec<Join>> {
    let mut joins = Vec::new();
    loop {
        let at = cursor.at();
        let left = cursor.eat_words("LEFT JOIN") || cursor.eat_words("LEFT OUTER JOIN");
        if !left && !cursor.eat_words("JOIN") && !cursor.eat_words("INNER JOIN") {
            let word = cursor.word(0);
            return match (word.as_str(), cursor.peek(0)) {
                ("RIGHT" | "FULL" | "CROSS" | "NATURAL", _) => {
                    Err(other_join(at, &format!("{word} JOIN")))
                }
                (_, Token::Comma) => Err(other_join(at, "a second table in FROM")),
                _ => Ok(joins),
            };
        }
        if joins.len() == MAX_SELECTS {
            return Err(SqlError::new(
                at,
                format!("the SELECT has more than {MAX_SELECTS} joins"),
            ));
        }
        joins.push(join(cursor, context, input, left)?);
    }
}

fn other_join(at: Location, what: &str) -> SqlError {
    SqlError::unsupported(at, what).hint(JOIN_HINT)
}

fn join(cursor: &mut Cursor, context: &Context, input: &Ident, left: bool) -> Result<Join> {
    let at = cursor.at();
    if *cursor.peek(0) == Token::LParen {
        return Err(other_join(at, "a join with a subquery"));
    }
    if cursor.word(0) == "LATERAL" || *cursor.peek(1) == Token::LParen {
        return Err(other_join(at, "a join with a table function"));
    }
    let table = table_name(cursor)?;
    if table.value == input.value {
        return Err(
            SqlError::unsupported(at, "a join of the stream with itself")
                .hint("compare with earlier events by LAG or OVER, or run this statement on Flink"),
        );
    }
    if context
        .with
        .iter()
        .any(|(name, _)| name.value == table.value)
    {
        return Err(other_join(at, "a join with a WITH query"));
    }
    let mut as_of = system_time(cursor)?;
    let alias = cursor.alias()?;
    if as_of.is_none() {
        as_of = system_time(cursor)?;
    }
    if cursor.word(0) == "USING" {
        return Err(
            SqlError::unsupported(cursor.at(), "USING").hint("write ON a.column = b.column")
        );
    }
    cursor.expect_words("ON")?;
    let on = cursor.expr()?;
    Ok(Join {
        table,
        alias,
        as_of,
        on,
        left,
    })
}

fn system_time(cursor: &mut Cursor) -> Result<Option<Expr>> {
    if !cursor.eat_words("FOR") {
        return Ok(None);
    }
    cursor.expect_words("SYSTEM_TIME AS OF")?;
    cursor.expr().map(Some)
}
