//! Binds OVER calls and their frames.

use sqlparser::ast::{
    self, Ident, OrderByExpr, OrderByOptions, OrderBySort, WindowFrame, WindowFrameBound,
    WindowFrameUnits, WindowSpec, WindowType,
};
use sqlparser::tokenizer::Location;

use super::calls::Call;
use super::scope::Scope;
use super::{
    At, Binder, DraftCall, DraftStage, Env, Slot, did_you_mean, intern, same_set, second_stage,
    start,
};
use crate::expr::Expr;
use crate::expr::aggregate::Kind;
use crate::plan::Frame;
use crate::plan::error::{Result, SqlError};
use crate::plan::limits::MAX_ROWS;
use crate::value::{Datum, Type};

const FRAME_HINT: &str = "write RANGE BETWEEN INTERVAL '1' HOUR PRECEDING AND CURRENT ROW, or ROWS BETWEEN 10 PRECEDING AND CURRENT ROW; run unbounded frames on Flink";

/// A window specification, with the parts that it takes from a named window.
#[derive(Clone, Copy)]
pub(super) struct Spec<'a> {
    partition_by: &'a [ast::Expr],
    order_by: &'a [OrderByExpr],
    frame: Option<&'a WindowFrame>,
}

/// Resolves a WINDOW clause. A window can extend an earlier one.
pub(super) fn named_windows(
    definitions: &[(Ident, WindowSpec)],
) -> Result<Vec<(&Ident, Spec<'_>)>> {
    let mut windows: Vec<(&Ident, Spec)> = Vec::new();
    for (name, spec) in definitions {
        if windows.iter().any(|(known, _)| known.value == name.value) {
            return Err(SqlError::new(
                name.span.start,
                format!("the window `{}` is defined twice", name.value),
            ));
        }
        let spec = resolve(spec, &windows)?;
        windows.push((name, spec));
    }
    Ok(windows)
}

fn find<'a>(name: &Ident, windows: &[(&Ident, Spec<'a>)]) -> Result<Spec<'a>> {
    let found = windows.iter().find(|(known, _)| known.value == name.value);
    found.map(|(_, spec)| *spec).ok_or_else(|| {
        let known: Vec<_> = windows
            .iter()
            .map(|(known, _)| known.value.as_str())
            .collect();
        let hint = did_you_mean(&name.value, &known);
        SqlError::new(name.span.start, format!("unknown window `{}`", name.value)).hint(
            hint.as_deref()
                .unwrap_or("define it in this SELECT with WINDOW name AS (...)"),
        )
    })
}

fn resolve<'a>(spec: &'a WindowSpec, windows: &[(&Ident, Spec<'a>)]) -> Result<Spec<'a>> {
    let WindowSpec {
        window_name,
        partition_by,
        order_by,
        window_frame,
    } = spec;
    let own = Spec {
        partition_by,
        order_by,
        frame: window_frame.as_ref(),
    };
    let Some(name) = window_name else {
        return Ok(own);
    };
    let base = find(name, windows)?;
    let overrides = !own.partition_by.is_empty()
        || (!own.order_by.is_empty() && !base.order_by.is_empty())
        || (own.frame.is_some() && base.frame.is_some());
    if overrides {
        let message = format!(
            "a window that extends `{}` can only add an ORDER BY or a frame that it lacks",
            name.value
        );
        return Err(SqlError::new(name.span.start, message));
    }
    Ok(Spec {
        partition_by: base.partition_by,
        order_by: if own.order_by.is_empty() {
            base.order_by
        } else {
            own.order_by
        },
        frame: own.frame.or(base.frame),
    })
}

impl Binder<'_> {
    pub(super) fn over(
        &mut self,
        call: &Call,
        window: &WindowType,
        windows: &[(&Ident, Spec)],
        scope: &Scope,
    ) -> Result<Expr> {
        let at = call.at;
        let kind = Kind::from_name(&call.name);
        if kind.is_none() && call.name != "LAG" {
            return Err(call.no_over());
        }
        if self.open_window.is_some() || matches!(self.stage, Some(DraftStage::Window { .. })) {
            return Err(second_stage(at, "OVER after a window"));
        }
        if !self.after.is_empty() {
            return Err(second_stage(
                at,
                "OVER after a filter or join that follows another OVER",
            ));
        }
        let spec = match window {
            WindowType::WindowSpec(spec) => resolve(spec, windows)?,
            WindowType::NamedWindow(name) => find(name, windows)?,
        };
        let key = self.exprs(spec.partition_by, Env::scalar(scope, "PARTITION BY"))?;
        self.order(spec.order_by, scope, at)?;
        let draft = match (kind, spec.frame) {
            (Some(kind), Some(frame)) => DraftCall::Aggregate(
                self.aggregate(kind, call, scope)?,
                self.frame(frame, scope, at)?,
            ),
            (Some(_), None) => {
                return Err(
                    SqlError::unsupported(at, "an aggregate with OVER and no frame")
                        .hint(FRAME_HINT),
                );
            }
            (None, None) => self.lag(call, scope)?,
            (None, Some(_)) => {
                return Err(SqlError::new(at, "LAG takes no RANGE or ROWS frame")
                    .hint("give it a window without one; to limit the age, compare with LAG of the time column"));
            }
        };
        let (ty, inputs) = match &draft {
            DraftCall::Aggregate(aggregate, _) => {
                (aggregate.ty(), [Some(aggregate.argument()), None])
            }
            DraftCall::Lag {
                value,
                offset: 0,
                default: _,
            } => return Ok(value.clone()),
            DraftCall::Lag {
                value,
                offset: _,
                default,
            } => match default {
                Some(default) if default.ty() != value.ty() => {
                    (Type::Any, [Some(value), Some(default)])
                }
                _ => (value.ty(), [Some(value), default.as_ref()]),
            },
        };
        if inputs
            .into_iter()
            .flatten()
            .any(|input| self.uses(input, |slot| matches!(slot, Slot::Call(_))))
        {
            return Err(second_stage(at, "OVER on the result of another OVER"));
        }
        let stage = self.stage.get_or_insert_with(|| DraftStage::Over {
            key: key.clone(),
            calls: Vec::new(),
        });
        let index = match stage {
            DraftStage::Over { key: first, calls } if same_set(first, &key) => {
                intern(calls, draft, at)?
            }
            _ => {
                return Err(second_stage(
                    spec.partition_by.first().map_or(at, start),
                    "a different PARTITION BY",
                ));
            }
        };
        Ok(self.slot(Slot::Call(index), &format!("{}(...)", call.name), ty))
    }

    fn order(&mut self, order_by: &[OrderByExpr], scope: &Scope, at: Location) -> Result<()> {
        match order_by {
            [] => Err(SqlError::new(at, "OVER needs ORDER BY").hint("order by the time column")),
            [
                OrderByExpr {
                    expr,
                    // An event's time is never NULL.
                    options:
                        OrderByOptions {
                            sort: None | Some(OrderBySort::Asc),
                            nulls_first: _,
                        },
                    with_fill: None,
                },
            ] => self.event_time(expr, scope, "ORDER BY"),
            [only] => Err(SqlError::unsupported(
                start(&only.expr),
                "a descending ORDER BY in OVER",
            )
            .hint("events are processed from the oldest to the newest")),
            [_, second, ..] => Err(SqlError::unsupported(
                start(&second.expr),
                "a second ORDER BY column in OVER",
            )
            .hint("events with the same time are ordered by arrival")),
        }
    }

    fn frame(&mut self, frame: &WindowFrame, scope: &Scope, at: Location) -> Result<Frame> {
        let WindowFrame {
            units,
            start_bound,
            end_bound,
        } = frame;
        let range = match units {
            WindowFrameUnits::Range => true,
            WindowFrameUnits::Rows => false,
            WindowFrameUnits::Groups => {
                return Err(SqlError::unsupported(at, "a GROUPS frame").hint(FRAME_HINT));
            }
        };
        let start = self.bound(start_bound, range, scope, at)?;
        let end = self.bound(
            end_bound.as_ref().unwrap_or(&WindowFrameBound::CurrentRow),
            range,
            scope,
            at,
        )?;
        if start < end {
            return Err(SqlError::new(at, "the frame ends before it starts")
                .hint("put the older bound first"));
        }
        Ok(match range {
            true => Frame::Range {
                start: start.cast_signed(),
                end: end.cast_signed(),
            },
            false => Frame::Rows { start, end },
        })
    }

    /// The distance from the current row, in milliseconds or rows.
    fn bound(
        &mut self,
        bound: &WindowFrameBound,
        range: bool,
        scope: &Scope,
        at: Location,
    ) -> Result<u64> {
        match bound {
            WindowFrameBound::CurrentRow => Ok(0),
            WindowFrameBound::Preceding(None) => {
                Err(SqlError::unsupported(at, "UNBOUNDED PRECEDING").hint(FRAME_HINT))
            }
            WindowFrameBound::Following(distance) => Err(SqlError::unsupported(
                distance.as_deref().map_or(at, start),
                "FOLLOWING",
            )
            .hint("a row is answered when it arrives; end the frame at CURRENT ROW")),
            WindowFrameBound::Preceding(Some(distance)) if range => {
                u64::try_from(self.interval(distance, scope, "a RANGE bound")?).map_err(|_| {
                    SqlError::new(start(distance), "a RANGE bound must not be negative")
                })
            }
            WindowFrameBound::Preceding(Some(distance)) => {
                self.row_count(distance, scope, "a ROWS bound")
            }
        }
    }

    fn row_count(&mut self, source: &ast::Expr, scope: &Scope, what: &'static str) -> Result<u64> {
        let count = match self.expr(source, Env::scalar(scope, what))?.as_literal() {
            Some(Datum::Integer(count)) => u64::try_from(*count).ok(),
            _ => None,
        };
        count.filter(|count| *count <= MAX_ROWS).ok_or_else(|| {
            SqlError::new(
                start(source),
                format!("{what} must be a whole number from 0 to {MAX_ROWS}"),
            )
        })
    }

    fn lag(&mut self, call: &Call, scope: &Scope) -> Result<DraftCall> {
        call.not_aggregate()?;
        if !(1..=3).contains(&call.arguments.len()) {
            return Err(SqlError::new(
                call.at,
                "LAG takes a value, an optional offset and an optional default",
            ));
        }
        let env = Env::scalar(scope, "the argument of LAG");
        let mut value = self.expr(call.arguments[0], env)?;
        let offset = match call.arguments.get(1) {
            Some(offset) => self.row_count(offset, scope, "the offset of LAG")?,
            None => 1,
        };
        let Some(source) = call.arguments.get(2) else {
            return Ok(DraftCall::Lag {
                value,
                offset,
                default: None,
            });
        };
        let mut default = self.expr(source, env)?;
        if value.ty() != Type::Any && default.ty() != Type::Any {
            let at = start(source);
            let ty = Expr::call("COALESCE", vec![value.clone(), default.clone()])
                .map_err(|_| {
                    SqlError::new(
                        at,
                        format!(
                            "the default of LAG is {}, but its value is {}",
                            default.ty(),
                            value.ty()
                        ),
                    )
                })?
                .ty();
            let convert = |expr: Expr| {
                if expr.ty() == ty {
                    Ok(expr)
                } else {
                    Expr::cast(expr, ty).at(at)
                }
            };
            (value, default) = (convert(value)?, convert(default)?);
        }
        Ok(DraftCall::Lag {
            value,
            offset,
            default: Some(default),
        })
    }
}
