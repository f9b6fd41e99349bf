//! Parses SQL text.
//!
//! sqlparser tokenizes the text and parses expressions and window specifications. The clauses are
//! parsed here with its primitives, because it lacks Flink's table arguments and reports an error
//! in a subquery at the wrong position. A clause that is not parsed here is refused.

mod cursor;
mod dialect;
mod from;
mod query;
mod tokens;
mod types;

use sqlparser::ast::{Expr, Ident, WindowSpec};
use sqlparser::tokenizer::Location;

use super::error::Result;
use crate::value::{Column, Type};
use cursor::Cursor;
use dialect::Flink;

pub(super) struct Statement {
    pub target: Option<String>,
    pub query: Query,
    pub version: String,
}

/// A statement has one input, so its subqueries and WITH clauses form a chain.
pub(super) struct Query {
    pub input: Ident,
    /// The innermost first. Each reads the one before it.
    pub selects: Vec<Select>,
}

pub(super) struct Select {
    pub items: Vec<Item>,
    /// The name of the FROM item.
    pub alias: Option<Ident>,
    pub window: Option<WindowTable>,
    pub joins: Vec<Join>,
    pub filter: Option<Expr>,
    pub group_by: Option<(Location, Vec<Expr>)>,
    pub having: Option<Expr>,
    pub windows: Vec<(Ident, WindowSpec)>,
    pub qualify: Option<Expr>,
}

pub(super) enum Item {
    /// `*` or `table.*`.
    All(Location, Option<Ident>),
    Value(Box<Expr>, Option<Ident>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum WindowFunction {
    Tumble,
    Hop,
    Session,
}

impl WindowFunction {
    /// Finds a function by its name in upper case.
    pub fn named(name: &str) -> Option<Self> {
        match name {
            "TUMBLE" => Some(Self::Tumble),
            "HOP" => Some(Self::Hop),
            "SESSION" => Some(Self::Session),
            _ => None,
        }
    }
}

/// A window table function.
pub(super) struct WindowTable {
    pub at: Location,
    pub function: WindowFunction,
    pub partition_by: Vec<Expr>,
    pub time: Expr,
    pub intervals: Vec<Expr>,
}

pub(super) struct Join {
    pub table: Ident,
    pub alias: Option<Ident>,
    pub as_of: Option<Expr>,
    pub on: Expr,
    pub left: bool,
}

pub(super) fn parse(sql: &str) -> Result<Statement> {
    let dialect = Flink::default();
    let tokens = tokens::tokenize(sql, &dialect)?;
    let version = tokens::version(&tokens);
    let (target, query) = query::statement(&mut Cursor::new(&dialect, tokens))?;
    Ok(Statement {
        target,
        query,
        version,
    })
}

pub(super) fn columns(text: &str) -> Result<Vec<Column>> {
    let dialect = Flink::default();
    types::columns(&mut Cursor::new(
        &dialect,
        tokens::tokenize(text, &dialect)?,
    ))
}

/// Parses the name of a type, such as `DECIMAL(12, 2)`.
pub(super) fn data_type(text: &str) -> Result<Type> {
    let dialect = Flink::default();
    types::single(&mut Cursor::new(
        &dialect,
        tokens::tokenize(text, &dialect)?,
    ))
}
