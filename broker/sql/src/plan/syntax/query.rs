//! Parses a statement, its WITH clauses and its SELECTs.

use sqlparser::ast::{Expr, Ident, WindowSpec};
use sqlparser::tokenizer::Token;

use super::cursor::Cursor;
use super::{Item, Query, Select, from};
use crate::plan::error::{Result, SqlError};
use crate::plan::limits::MAX_SELECTS;

/// What surrounds the query that is being parsed.
#[derive(Default)]
pub(super) struct Context {
    /// The visible WITH queries. A reference takes the query, because there is only one input.
    pub with: Vec<(Ident, Option<Query>)>,
    queries: usize,
}

/// The target and the query.
pub(super) fn statement(cursor: &mut Cursor) -> Result<(Option<String>, Query)> {
    refuse_other_statement(cursor)?;
    let mut target = None;
    if cursor.eat_words("INSERT") {
        if cursor.word(0) == "OVERWRITE" {
            return Err(
                SqlError::unsupported(cursor.at(), "INSERT OVERWRITE").hint("write INSERT INTO")
            );
        }
        cursor.expect_words("INTO")?;
        target = Some(from::table_name(cursor)?.value);
        let columns = *cursor.peek(0) == Token::LParen
            && matches!(cursor.peek(2), Token::Comma | Token::RParen);
        if columns {
            return Err(
                SqlError::unsupported(cursor.at(), "a column list after INSERT INTO")
                    .hint("name the output columns with AS in the SELECT"),
            );
        }
    }
    let query = query(cursor, &mut Context::default())?;
    let mut ended = false;
    while cursor.eat(Token::SemiColon) {
        ended = true;
    }
    match cursor.peek(0) {
        Token::EOF => Ok((target, query)),
        _ if ended => Err(SqlError::unsupported(cursor.at(), "a second statement")
            .hint("run each statement in its own connector")),
        _ => Err(cursor.expected("the end of the statement")),
    }
}

fn refuse_other_statement(cursor: &Cursor) -> Result<()> {
    let word = cursor.word(0);
    let hint = match word.as_str() {
        "CREATE" if (1..=3).any(|ahead| cursor.word(ahead) == "VIEW") => {
            "use WITH name AS (SELECT ...)"
        }
        "CREATE" if (1..=3).any(|ahead| cursor.word(ahead) == "FUNCTION") => {
            "run user code on Flink"
        }
        "CREATE" | "ALTER" | "DROP" => {
            "tables are connector keys: topics, sql.columns, sql.time.field, sql.lateness.ms and sql.table.NAME.topic"
        }
        "SET" | "RESET" | "USE" => "settings are connector keys, such as sql.state.ttl.ms",
        "UPDATE" | "DELETE" | "MERGE" | "TRUNCATE" | "UPSERT" => {
            "output is append-only: write INSERT INTO topic SELECT ..."
        }
        "EXECUTE" | "BEGIN" => "run each INSERT in its own connector",
        "EXPLAIN" | "SHOW" | "DESCRIBE" | "CALL" => "write INSERT INTO topic SELECT ...",
        _ => return Ok(()),
    };
    Err(SqlError::unsupported(cursor.at(), &word).hint(hint))
}

pub(super) fn query(cursor: &mut Cursor, context: &mut Context) -> Result<Query> {
    context.queries += 1;
    if context.queries > MAX_SELECTS {
        let message = format!("the statement has more than {MAX_SELECTS} queries");
        return Err(SqlError::new(cursor.at(), message));
    }
    let outer = context.with.len();
    if cursor.eat_words("WITH") {
        with(cursor, context)?;
    }
    let query = match cursor.peek(0) {
        Token::LParen => parenthesized(cursor, context)?,
        _ => select(cursor, context)?,
    };
    refuse_other_clause(cursor)?;
    if let Some((name, _)) = context
        .with
        .drain(outer..)
        .find(|(_, query)| query.is_some())
    {
        let message = format!("the WITH query `{}` is never used", name.value);
        return Err(SqlError::new(name.span.start, message).hint("select from it, or remove it"));
    }
    Ok(query)
}

pub(super) fn parenthesized(cursor: &mut Cursor, context: &mut Context) -> Result<Query> {
    cursor.expect(Token::LParen)?;
    let query = query(cursor, context)?;
    cursor.expect(Token::RParen)?;
    Ok(query)
}

fn with(cursor: &mut Cursor, context: &mut Context) -> Result<()> {
    if cursor.word(0) == "RECURSIVE" {
        return Err(SqlError::unsupported(cursor.at(), "WITH RECURSIVE"));
    }
    cursor.list(|cursor| {
        let name = cursor.name("the name of a query")?;
        from::refuse_column_list(cursor)?;
        cursor.expect_words("AS")?;
        let query = parenthesized(cursor, context)?;
        context.with.push((name, Some(query)));
        Ok(())
    })?;
    if cursor.word(0) == "INSERT" {
        return Err(cursor
            .expected("SELECT")
            .hint("put INSERT INTO before WITH"));
    }
    Ok(())
}

fn refuse_other_clause(cursor: &Cursor) -> Result<()> {
    let at = cursor.at();
    let word = cursor.word(0);
    Err(match word.as_str() {
        "ORDER" => SqlError::unsupported(at, "ORDER BY outside OVER")
            .hint("a stream has no end to sort; remove it, or run a Top-N query on Flink"),
        "LIMIT" | "OFFSET" | "FETCH" => SqlError::unsupported(at, &word)
            .hint("a stream has no end; remove it, or run a Top-N query on Flink"),
        "UNION" => SqlError::unsupported(at, "UNION")
            .hint("run each SELECT in its own connector, with the same output topic"),
        "INTERSECT" | "EXCEPT" => SqlError::flink_only(at, &word),
        "EMIT" => SqlError::unsupported(at, "EMIT").hint("remove it; a window gives one final row"),
        _ => return Ok(()),
    })
}

fn select(cursor: &mut Cursor, context: &mut Context) -> Result<Query> {
    if cursor.word(0) == "VALUES" {
        return Err(SqlError::unsupported(cursor.at(), "VALUES").hint("select from a topic"));
    }
    cursor.expect_words("SELECT")?;
    if cursor.word(0) == "DISTINCT" {
        return Err(SqlError::unsupported(cursor.at(), "SELECT DISTINCT").hint(
            "to drop repeats within a period, keep the rows where COUNT(*) OVER a RANGE frame is 1",
        ));
    }
    cursor.eat_words("ALL");
    let items = cursor.list(item)?;
    if !cursor.eat_words("FROM") {
        return Err(cursor.expected("a comma or FROM"));
    }
    let from::Relation {
        mut query,
        alias,
        window,
    } = from::relation(cursor, context)?;
    let joins = from::joins(cursor, context, &query.input)?;
    let filter = clause(cursor, "WHERE")?;
    let at = cursor.at();
    let group_by = match cursor.eat_words("GROUP BY") {
        true => Some((at, cursor.list(Cursor::expr)?)),
        false => None,
    };
    let having = clause(cursor, "HAVING")?;
    let windows = match cursor.eat_words("WINDOW") {
        true => cursor.list(named_window)?,
        false => Vec::new(),
    };
    let qualify = clause(cursor, "QUALIFY")?;
    query.selects.push(Select {
        items,
        alias,
        window,
        joins,
        filter,
        group_by,
        having,
        windows,
        qualify,
    });
    Ok(query)
}

fn clause(cursor: &mut Cursor, word: &str) -> Result<Option<Expr>> {
    cursor.eat_words(word).then(|| cursor.expr()).transpose()
}

fn named_window(cursor: &mut Cursor) -> Result<(Ident, WindowSpec)> {
    let name = cursor.name("the name of a window")?;
    if WINDOW_WORDS.contains(&name.value.to_ascii_uppercase().as_str()) && cursor.word(0) != "AS" {
        return Err(SqlError::unsupported(name.span.start, &format!("WINDOW {name}"))
            .hint("write FROM TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '1' MINUTE), or HOP or SESSION"));
    }
    cursor.expect_words("AS")?;
    Ok((name, cursor.window_spec()?))
}

/// ksqlDB's windows.
const WINDOW_WORDS: [&str; 3] = ["TUMBLING", "HOPPING", "SESSION"];

fn item(cursor: &mut Cursor) -> Result<Item> {
    let at = cursor.at();
    let mut table = None;
    if (cursor.peek(1), cursor.peek(2)) == (&Token::Period, &Token::Mul) {
        table = Some(cursor.name("a table")?);
        cursor.skip();
    }
    if cursor.eat(Token::Mul) {
        let word = cursor.word(0);
        if matches!(word.as_str(), "EXCEPT" | "EXCLUDE" | "REPLACE" | "RENAME") {
            return Err(
                SqlError::unsupported(cursor.at(), &format!("* {word}")).hint("list the columns")
            );
        }
        return Ok(Item::All(at, table));
    }
    let value = Box::new(cursor.expr()?);
    Ok(Item::Value(value, cursor.alias()?))
}
