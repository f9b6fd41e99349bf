//! Resolves names, checks types and builds the plan.
//!
//! Undeclared columns are discovered as they are used, so the layout of a row is known only at the
//! end. Until then an expression refers to a [`Slot`], and `layout` replaces slots by row indexes.

mod calls;
mod interval;
mod join;
mod layout;
mod over;
mod position;
mod scalar;
mod scope;
mod select;
mod timed;
mod window;

use indexmap::IndexMap;
use ottla_base::nearest;
use sqlparser::ast;
use sqlparser::tokenizer::Location;

use super::error::{Result, SqlError};
use super::limits::{MAX_CALLS, MAX_DEPTH, MAX_TERMS};
use super::syntax::Statement;
use super::{Catalog, Frame, Plan, TIMESTAMP_COLUMN, WindowKind};
use crate::expr::aggregate::Aggregate;
use crate::expr::{Expr, TypeError};
use crate::value::{Column, Type};
use position::start;
use scope::Scope;

pub(super) fn plan(statement: &Statement, catalog: &Catalog) -> Result<Plan> {
    let mut binder = Binder::new(catalog, configured_time(catalog));
    let mut output = binder.query(&statement.query);
    // The time column has the type TIMESTAMP from its first use, so finding it needs a new start.
    if let Some(path) = binder.inferred_time.take() {
        binder = Binder::new(catalog, Time::Column(path));
        output = binder.query(&statement.query);
    }
    binder.finish(statement, output?)
}

fn configured_time(catalog: &Catalog) -> Time {
    let Some(name) = catalog.time_field.as_deref() else {
        return Time::Unknown;
    };
    let mut declared = catalog.input.columns.iter().flatten();
    if declared.any(|column| column.path == [name]) {
        Time::Column(vec![name.to_owned()])
    } else if name == TIMESTAMP_COLUMN {
        Time::Kafka
    } else {
        Time::Column(name.split('.').map(str::to_owned).collect())
    }
}

/// Where the event time comes from.
enum Time {
    /// The Kafka timestamp, unless the statement orders by a column.
    Unknown,
    Kafka,
    Column(Vec<String>),
}

/// One use of a table.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Origin {
    Input,
    /// An index in `Binder::joins`.
    Join(usize),
}

/// A value that a row can hold.
#[derive(Clone, PartialEq, Eq, Hash)]
enum Slot {
    Column(Origin, Vec<String>),
    /// A whole record, for `*`.
    Record(Origin),
    KafkaTimestamp,
    WindowStart,
    WindowEnd,
    /// A GROUP BY expression.
    Key(usize),
    /// The result of an OVER call or of a window's aggregate.
    Call(usize),
}

enum DraftStep {
    Filter(Expr),
    Lookup {
        join: usize,
        /// The column that stands for the record key.
        column: Column,
        key: Expr,
        condition: Option<Expr>,
        left: bool,
    },
}

enum DraftStage {
    Over {
        key: Vec<Expr>,
        calls: Vec<DraftCall>,
    },
    Window {
        kind: WindowKind,
        key: Vec<Expr>,
        aggregates: Vec<Aggregate>,
    },
}

#[derive(PartialEq)]
enum DraftCall {
    Aggregate(Aggregate, Frame),
    Lag {
        value: Expr,
        offset: u64,
        default: Option<Expr>,
    },
}

struct JoinedTable {
    name: String,
    /// The path of the key column and the type of the value that it is compared with.
    key: Option<(Vec<String>, Type)>,
    /// FOR SYSTEM_TIME AS OF says that the join is a lookup.
    has_as_of: bool,
}

/// What an expression can use.
#[derive(Clone, Copy)]
struct Env<'a> {
    scope: &'a Scope,
    place: Place<'a>,
}

impl<'a> Env<'a> {
    fn scalar(scope: &'a Scope, clause: &'static str) -> Self {
        Self {
            scope,
            place: Place::Scalar(clause),
        }
    }
}

#[derive(Clone, Copy)]
enum Place<'a> {
    /// The named clause, which allows no aggregates.
    Scalar(&'static str),
    /// A SELECT without GROUP BY, and its named windows.
    Rows(&'a [(&'a ast::Ident, over::Spec<'a>)]),
    /// A SELECT with GROUP BY, and its key.
    Groups(&'a [Expr]),
}

struct Binder<'a> {
    catalog: &'a Catalog,
    time: Time,
    inferred_time: Option<Vec<String>>,
    /// Each slot with the type that it is decoded as.
    slots: IndexMap<Slot, Type>,
    joins: Vec<JoinedTable>,
    bounds: timed::Bounds,
    before: Vec<DraftStep>,
    stage: Option<DraftStage>,
    after: Vec<DraftStep>,
    /// A window table function that no GROUP BY has used yet.
    open_window: Option<window::OpenWindow>,
    /// The aliases of `PROCTIME()`.
    processing_times: Vec<String>,
    /// The unqualified names that were taken for undeclared columns.
    assumed: Vec<ast::Ident>,
    /// The terms bound so far, the current depth, and the greatest depth in this SELECT item.
    terms: usize,
    depth: usize,
    deepest: usize,
}

impl<'a> Binder<'a> {
    fn new(catalog: &'a Catalog, time: Time) -> Self {
        Self {
            catalog,
            time,
            inferred_time: None,
            slots: IndexMap::new(),
            joins: Vec::new(),
            bounds: timed::Bounds::default(),
            before: Vec::new(),
            stage: None,
            after: Vec::new(),
            open_window: None,
            processing_times: Vec::new(),
            assumed: Vec::new(),
            terms: 0,
            depth: 0,
            deepest: 0,
        }
    }

    fn slot(&mut self, slot: Slot, name: &str, ty: Type) -> Expr {
        Expr::column(self.slots.insert_full(slot, ty).0, name, ty)
    }

    fn slot_at(&self, index: usize) -> &Slot {
        self.slots
            .get_index(index)
            .expect("expressions refer only to known slots")
            .0
    }

    /// The slot that `expr` is, if it is nothing more.
    fn slot_of(&self, expr: &Expr) -> Option<&Slot> {
        expr.as_column().map(|index| self.slot_at(index))
    }

    fn uses(&self, expr: &Expr, wanted: impl Fn(&Slot) -> bool) -> bool {
        let mut found = false;
        expr.for_each_column(&mut |index| found |= wanted(self.slot_at(index)));
        found
    }

    fn push(&mut self, step: DraftStep) {
        match self.stage {
            None => self.before.push(step),
            Some(_) => self.after.push(step),
        }
    }

    /// Counts an expression of this size and depth at the current depth.
    fn charge(&mut self, terms: usize, depth: usize, at: Location) -> Result<()> {
        ottla_budget::check();
        self.terms += terms;
        self.deepest = self.deepest.max(self.depth + depth);
        let message = if self.terms > MAX_TERMS {
            format!("the statement has more than {MAX_TERMS} terms")
        } else if self.depth + depth > MAX_DEPTH {
            format!("the expression is more than {MAX_DEPTH} operations deep")
        } else {
            return Ok(());
        };
        Err(SqlError::new(at, message)
            .hint("each use of a subquery's column counts as its whole expression"))
    }

    fn is_time(&self, slot: &Slot) -> bool {
        match (slot, &self.time) {
            (Slot::Column(Origin::Input, path), Time::Column(time)) => path == time,
            (Slot::KafkaTimestamp, Time::Kafka | Time::Unknown) => true,
            _ => false,
        }
    }

    /// Checks that the argument of `clause` is the event time.
    fn event_time(
        &mut self,
        source: &ast::Expr,
        scope: &Scope,
        clause: &'static str,
    ) -> Result<()> {
        let expr = self.expr(source, Env::scalar(scope, clause))?;
        let slot = self.slot_of(&expr).cloned();
        if slot.as_ref().is_some_and(|slot| self.is_time(slot)) {
            return Ok(());
        }
        let hint = match &self.time {
            Time::Unknown => {
                "name a column of the input that holds a time, without a function or CAST"
                    .to_owned()
            }
            Time::Kafka => format!("it is {TIMESTAMP_COLUMN}; sql.time.field selects another"),
            Time::Column(path) => {
                format!("it is `{}`; sql.time.field selects another", path.join("."))
            }
        };
        if let (Time::Unknown, Some(Slot::Column(Origin::Input, path))) = (&self.time, slot)
            && matches!(
                expr.ty(),
                Type::Any | Type::Timestamp | Type::Integer | Type::Text
            )
        {
            self.inferred_time = Some(path);
        }
        Err(SqlError::new(start(source), format!("{clause} must name the time column")).hint(hint))
    }
}

/// The index of `call` in `calls`, which gets it if it is new.
fn intern<T: PartialEq>(calls: &mut Vec<T>, call: T, at: Location) -> Result<usize> {
    if let Some(index) = calls.iter().position(|known| *known == call) {
        return Ok(index);
    }
    if calls.len() == MAX_CALLS {
        return Err(SqlError::new(
            at,
            format!("the statement has more than {MAX_CALLS} aggregate and LAG calls"),
        ));
    }
    calls.push(call);
    Ok(calls.len() - 1)
}

fn same_set(a: &[Expr], b: &[Expr]) -> bool {
    a.iter().all(|expr| b.contains(expr)) && b.iter().all(|expr| a.contains(expr))
}

fn second_stage(at: Location, what: &str) -> SqlError {
    SqlError::new(
        at,
        format!("{what} needs a second stateful stage, and a statement has only one"),
    )
    .hint("write the first result to a topic and read it with a second connector")
}

/// A hint with the known name that differs from `name` in case or by a typing error.
fn did_you_mean(name: &str, known: &[&str]) -> Option<String> {
    let same = known
        .iter()
        .copied()
        .find(|known| known.eq_ignore_ascii_case(name));
    same.or_else(|| nearest(name, known.iter().copied()))
        .map(|known| format!("did you mean `{known}`?"))
}

/// Gives a type error its position.
trait At<T> {
    fn at(self, at: Location) -> Result<T>;
}

impl<T> At<T> for std::result::Result<T, TypeError> {
    fn at(self, at: Location) -> Result<T> {
        self.map_err(|TypeError { message, hint }| match hint {
            Some(hint) => SqlError::new(at, message).hint(hint),
            None => SqlError::new(at, message),
        })
    }
}
