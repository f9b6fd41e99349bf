//! Binds TUMBLE, HOP and SESSION windows, GROUP BY and aggregates.

use sqlparser::ast;
use sqlparser::tokenizer::Location;

use super::calls::Call;
use super::scope::{Member, Named, Scope};
use super::{At, Binder, DraftStage, Env, Place, Slot, intern, same_set, second_stage, start};
use crate::expr::aggregate::Kind;
use crate::expr::{BinaryOp, Expr};
use crate::plan::WindowKind;
use crate::plan::error::{Result, SqlError};
use crate::plan::limits::{MAX_CALLS, MAX_HOP_WINDOWS};
use crate::plan::syntax::{WindowFunction, WindowTable};
use crate::value::{Datum, Type};

/// A window table function that waits for its GROUP BY.
pub(super) struct OpenWindow {
    pub at: Location,
    kind: WindowKind,
    partition_by: Vec<Expr>,
}

fn is_bound(slot: &Slot) -> bool {
    matches!(slot, Slot::WindowStart | Slot::WindowEnd)
}

impl Binder<'_> {
    /// Adds the columns of a window table function to the scope's FROM item.
    pub(super) fn window_table(&mut self, table: &WindowTable, scope: &mut Scope) -> Result<()> {
        let WindowTable {
            at,
            function,
            partition_by,
            time,
            intervals,
        } = table;
        if self.stage.is_some() || self.open_window.is_some() {
            return Err(second_stage(*at, "a window after OVER or another window"));
        }
        self.event_time(time, scope, "DESCRIPTOR")?;
        let kind =
            self.window_kind(*function, &intervals.iter().collect::<Vec<_>>(), scope, *at)?;
        let partition_by = self.exprs(partition_by, Env::scalar(scope, "PARTITION BY"))?;
        self.open_window = Some(OpenWindow {
            at: *at,
            kind,
            partition_by,
        });
        let columns = [
            ("window_start", self.window_start()),
            ("window_end", self.window_end()),
            ("window_time", self.window_time(*at)?),
        ];
        let relation = &mut scope.tables[0].1;
        for (name, value) in columns {
            if relation.find(name).is_some() {
                return Err(SqlError::new(
                    *at,
                    format!("the window's input already has a column `{name}`"),
                )
                .hint("rename it in a subquery"));
            }
            relation
                .members
                .push(Member::Named(Named::simple(name, *at, value)));
        }
        Ok(())
    }

    fn window_start(&mut self) -> Expr {
        self.slot(Slot::WindowStart, "window_start", Type::Timestamp)
    }

    fn window_end(&mut self) -> Expr {
        self.slot(Slot::WindowEnd, "window_end", Type::Timestamp)
    }

    /// The last millisecond of the window.
    fn window_time(&mut self, at: Location) -> Result<Expr> {
        Expr::binary(
            BinaryOp::Subtract,
            self.window_end(),
            Expr::literal(Datum::Interval(1)),
        )
        .at(at)
    }

    fn window_kind(
        &mut self,
        function: WindowFunction,
        sources: &[&ast::Expr],
        scope: &Scope,
        at: Location,
    ) -> Result<WindowKind> {
        let (required, most, usage) = match function {
            WindowFunction::Tumble => (1, 2, "TUMBLE takes a size and an optional offset"),
            WindowFunction::Hop => (2, 3, "HOP takes a slide, a size and an optional offset"),
            WindowFunction::Session => (1, 1, "SESSION takes a gap"),
        };
        if !(required..=most).contains(&sources.len()) {
            return Err(SqlError::new(at, format!("after the time column, {usage}")));
        }
        let mut millis = [0; 3];
        for (index, source) in sources.iter().enumerate() {
            millis[index] = self.interval(source, scope, "a window's length or offset")?;
            if index < required && millis[index] <= 0 {
                return Err(SqlError::new(
                    start(source),
                    "a window's length must be positive",
                ));
            }
        }
        Ok(match (function, millis) {
            (WindowFunction::Tumble, [size, offset, _]) => WindowKind::Tumble {
                size,
                offset: offset.rem_euclid(size),
            },
            (WindowFunction::Session, [gap, ..]) => WindowKind::Session { gap },
            (WindowFunction::Hop, [slide, size, offset]) => {
                let at = start(sources[1]);
                if size % slide != 0 {
                    return Err(SqlError::new(
                        at,
                        "the size of a HOP window must be a multiple of its slide",
                    )
                    .hint("the slide comes first, then the size"));
                }
                if size / slide > MAX_HOP_WINDOWS {
                    let message = format!(
                        "each event would be in {} windows; the limit is {MAX_HOP_WINDOWS}",
                        size / slide
                    );
                    return Err(SqlError::new(at, message)
                        .hint("use a longer slide, or OVER with a RANGE frame"));
                }
                WindowKind::Hop {
                    slide,
                    size,
                    offset: offset.rem_euclid(slide),
                }
            }
        })
    }

    /// Starts the window stage and returns its key.
    pub(super) fn group_by(
        &mut self,
        sources: &[ast::Expr],
        scope: &Scope,
        at: Location,
    ) -> Result<Vec<Expr>> {
        if self.stage.is_some() {
            return Err(second_stage(at, "GROUP BY after OVER or a window"));
        }
        if sources.len() > MAX_CALLS {
            return Err(SqlError::new(
                at,
                format!("GROUP BY has more than {MAX_CALLS} expressions"),
            ));
        }
        let table = self.open_window.take();
        let mut kind = table.as_ref().map(|table| table.kind);
        let (mut has_start, mut has_end) = (false, false);
        let mut key = Vec::new();
        for source in sources {
            if let Some(group_window) = self.group_window(source, scope)? {
                if kind.replace(group_window).is_some() {
                    return Err(second_stage(start(source), "a second window"));
                }
                continue;
            }
            if let ast::Expr::Value(value) = source {
                return Err(SqlError::unsupported(
                    value.span.start,
                    "GROUP BY a position or a constant",
                )
                .hint("repeat the expression"));
            }
            let expr = self.expr(source, Env::scalar(scope, "GROUP BY"))?;
            match self.slot_of(&expr) {
                Some(Slot::WindowStart) => has_start = true,
                Some(Slot::WindowEnd) => has_end = true,
                // An expression of the bounds alone, such as window_time, splits no group.
                _ if self.uses(&expr, is_bound) && !self.uses(&expr, |slot| !is_bound(slot)) => {}
                _ if key.contains(&expr) => {}
                _ => key.push(self.before_window(expr, start(source))?),
            }
        }
        let Some(kind) = kind else {
            return Err(SqlError::unsupported(at, "GROUP BY without a window").hint(
                "select FROM TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '1' MINUTE) and group by window_start, window_end; run updating results on Flink",
            ));
        };
        if let Some(table) = table {
            if !(has_start && has_end) {
                return Err(SqlError::new(
                    at,
                    "GROUP BY must contain window_start and window_end",
                ));
            }
            if matches!(kind, WindowKind::Session { .. }) && !same_set(&table.partition_by, &key) {
                return Err(SqlError::new(at, "GROUP BY must have the same keys as the PARTITION BY of SESSION")
                    .hint("write SESSION(TABLE t PARTITION BY k, ...) and GROUP BY window_start, window_end, k"));
            }
        }
        self.stage = Some(DraftStage::Window {
            kind,
            key: key.clone(),
            aggregates: Vec::new(),
        });
        Ok(key)
    }

    /// The older `GROUP BY TUMBLE(ts, ...)`.
    fn group_window(&mut self, source: &ast::Expr, scope: &Scope) -> Result<Option<WindowKind>> {
        let ast::Expr::Function(function) = source else {
            return Ok(None);
        };
        let call = Call::read(function, start(source))?;
        WindowFunction::named(&call.name)
            .map(|function| self.window_call(function, &call, scope))
            .transpose()
    }

    fn window_call(
        &mut self,
        function: WindowFunction,
        call: &Call,
        scope: &Scope,
    ) -> Result<WindowKind> {
        call.not_aggregate()?;
        let (Some((time, intervals)), None) = (call.arguments.split_first(), call.over) else {
            return Err(SqlError::new(
                call.at,
                format!("{} takes the time column and intervals", call.name),
            ));
        };
        self.event_time(time, scope, "a window's first argument")?;
        self.window_kind(function, intervals, scope, call.at)
    }

    /// Binds `TUMBLE_START(ts, ...)` and its relatives.
    pub(super) fn window_bound(&mut self, call: &Call, env: Env) -> Result<Option<Expr>> {
        let (prefix, part) = call.name.split_once('_').unwrap_or((&call.name, ""));
        let (Some(function), "" | "START" | "END" | "ROWTIME") =
            (WindowFunction::named(prefix), part)
        else {
            return Ok(None);
        };
        if part.is_empty() {
            return Err(SqlError::new(
                call.at,
                format!("{prefix} is valid only in FROM or GROUP BY"),
            )
            .hint(format!("select {prefix}_START or {prefix}_END")));
        }
        let grouped = match (&self.stage, env.place) {
            (Some(DraftStage::Window { kind, .. }), Place::Groups(_)) => Some(*kind),
            _ => None,
        };
        if grouped.is_none() || grouped != Some(self.window_call(function, call, env.scope)?) {
            return Err(SqlError::new(
                call.at,
                format!(
                    "{} needs GROUP BY {prefix} with the same arguments",
                    call.name
                ),
            ));
        }
        Ok(Some(match part {
            "START" => self.window_start(),
            "END" => self.window_end(),
            _ => self.window_time(call.at)?,
        }))
    }

    /// Refuses a window's bounds in an expression that is evaluated for each event.
    pub(super) fn before_window(&self, expr: Expr, at: Location) -> Result<Expr> {
        if self.uses(&expr, is_bound) {
            return Err(SqlError::unsupported(
                at,
                "a use of window_start or window_end before the aggregation",
            )
            .hint("use them in the SELECT list or in HAVING"));
        }
        Ok(expr)
    }

    pub(super) fn group_aggregate(
        &mut self,
        kind: Kind,
        call: &Call,
        scope: &Scope,
    ) -> Result<Expr> {
        let aggregate = self.aggregate(kind, call, scope)?;
        self.before_window(aggregate.argument().clone(), call.at)?;
        let ty = aggregate.ty();
        let Some(DraftStage::Window { aggregates, .. }) = &mut self.stage else {
            unreachable!("GROUP BY is bound before its aggregates");
        };
        let index = intern(aggregates, aggregate, call.at)?;
        Ok(self.slot(Slot::Call(index), &format!("{}(...)", call.name), ty))
    }

    /// Binds `source` if it is a GROUP BY expression or the same for all rows of a window. With
    /// `None`, its operands are still to be examined.
    pub(super) fn grouped(
        &mut self,
        source: &ast::Expr,
        key: &[Expr],
        scope: &Scope,
    ) -> Result<Option<Expr>> {
        let is_name = matches!(
            source,
            ast::Expr::Identifier(_) | ast::Expr::CompoundIdentifier(_)
        );
        let terms = self.terms;
        match self.expr(source, Env::scalar(scope, "GROUP BY")) {
            Ok(expr) => {
                if let Some(index) = key.iter().position(|known| *known == expr) {
                    return Ok(Some(self.slot(
                        Slot::Key(index),
                        &expr.to_string(),
                        expr.ty(),
                    )));
                }
                if !self.uses(&expr, |slot| !is_bound(slot)) {
                    return Ok(Some(expr));
                }
                if is_name {
                    return Err(SqlError::new(start(source), format!("`{source}` is not in GROUP BY"))
                        .hint("add it there or aggregate it; HAVING cannot use an alias of the SELECT list"));
                }
            }
            Err(error) if is_name => return Err(error),
            // It contains an aggregate, or an error that binding its operands finds again.
            Err(_) => {}
        }
        self.terms = terms;
        Ok(None)
    }
}
