//! Places slots in a row, and names them for the identity of the state.

use std::collections::{BTreeMap, BTreeSet};

use indexmap::{IndexMap, IndexSet};

use super::stream::{DraftCall, DraftStage, DraftStep, Node};
use super::{Binder, Origin, Slot};
use crate::expr::Expr;
use crate::expr::aggregate::{Aggregate, Kind};
use crate::plan::identity::Digest;
use crate::plan::{AggregateCall, Frame, History, Lookup, LookupTable, OverCall, Source, Step};
use crate::value::{Column, Type};

/// Indexes in `Binder::slots`.
pub(super) type Slots = BTreeSet<usize>;

pub(super) fn read_by<'e>(exprs: impl IntoIterator<Item = &'e Expr>, slots: &mut Slots) {
    for expr in exprs {
        expr.for_each_column(&mut |slot| slots.extend([slot]));
    }
}

/// The argument to store for each event. `COUNT(*)` and `COUNT(1)` need none.
fn stored_argument(aggregate: &Aggregate) -> Option<&Expr> {
    let argument = aggregate.argument();
    let constant = argument.as_literal().is_some_and(|value| !value.is_null());
    let counts_rows = aggregate.kind() == Kind::Count && !aggregate.is_distinct() && constant;
    (!counts_rows).then_some(argument)
}

impl DraftStage {
    /// The values that it keeps for each event, with repeats.
    pub fn stored(&self) -> Vec<&Expr> {
        match self {
            Self::Over(calls) => (calls.iter())
                .filter_map(|call| match call {
                    DraftCall::Aggregate(aggregate, _) => stored_argument(aggregate),
                    DraftCall::Gather(gather, _) => Some(&gather.argument),
                    DraftCall::Lag { value, .. } => Some(value),
                })
                .collect(),
            Self::Window {
                aggregates,
                gathers,
                ..
            } => (aggregates.iter().filter_map(stored_argument))
                .chain(gathers.iter().map(|gather| &gather.argument))
                .collect(),
            Self::Pattern { navigations, .. } => {
                navigations.iter().map(|read| &read.value).collect()
            }
            Self::Rank(_) | Self::Count(_) | Self::Interval { .. } | Self::Versioned { .. } => {
                Vec::new()
            }
        }
    }

    /// The expressions that it evaluates on the rows that it carries.
    pub fn evaluated(&self) -> Vec<&Expr> {
        match self {
            Self::Over(calls) => (calls.iter())
                .filter_map(|call| match call {
                    DraftCall::Lag { default, .. } => default.as_ref(),
                    DraftCall::Aggregate(..) | DraftCall::Gather(..) => None,
                })
                .collect(),
            Self::Interval { condition, .. } | Self::Versioned { condition, .. } => {
                condition.iter().collect()
            }
            Self::Window { .. } | Self::Rank(_) | Self::Count(_) | Self::Pattern { .. } => {
                Vec::new()
            }
        }
    }

    pub fn history(&self) -> History {
        let mut history = History::default();
        match self {
            Self::Window { span, .. } => history.millis = span.millis(),
            Self::Over(calls) => {
                for call in calls {
                    let frame = match *call {
                        DraftCall::Aggregate(_, frame) | DraftCall::Gather(_, frame) => frame,
                        DraftCall::Lag { offset, .. } => Frame::Rows {
                            start: offset,
                            end: 0,
                        },
                    };
                    match frame {
                        Frame::Range { start, .. } => history.millis = history.millis.max(start),
                        Frame::Rows { start, .. } => history.rows = history.rows.max(start),
                    }
                }
            }
            Self::Rank(_) => {}
            Self::Interval { bounds, .. } => history.millis = bounds.1.max(0) - bounds.0.min(0),
            Self::Versioned { .. }
            | Self::Pattern {
                within: i64::MAX, ..
            } => history.rows = 1,
            Self::Count(millis) | Self::Pattern { within: millis, .. } => history.millis = *millis,
        }
        history
    }
}

impl Node {
    /// Every expression over the rows of its inputs.
    pub fn exprs(&self) -> Vec<&Expr> {
        let mut exprs = [self.stage.stored(), self.stage.evaluated()].concat();
        exprs.extend(self.order.iter().map(|(value, _)| value));
        for port in &self.ports {
            exprs.extend([&port.time].into_iter().chain(&port.key));
        }
        if let DraftStage::Versioned { is_deleted, .. } = &self.stage {
            exprs.push(is_deleted);
        }
        exprs
    }
}

/// The stored values of a stage by their canonical text, so that the order of the SELECT list does not affect them.
pub(super) struct Stored<'a> {
    binder: &'a Binder<'a>,
    pub values: BTreeMap<String, &'a Expr>,
}

impl<'a> Stored<'a> {
    pub fn of(binder: &'a Binder<'a>, stage: &'a DraftStage) -> Self {
        let values = stage
            .stored()
            .into_iter()
            .map(|expr| (binder.canonical(expr), expr));
        Stored {
            binder,
            values: values.collect(),
        }
    }

    pub fn position(&self, expr: &Expr) -> usize {
        self.values.range(..self.binder.canonical(expr)).count()
    }

    /// The engine evaluates the stored value, so the aggregate's own argument only names it.
    pub fn call(&self, aggregate: &Aggregate, map: &dyn Fn(usize) -> usize) -> AggregateCall {
        AggregateCall {
            aggregate: aggregate.map_columns(map),
            argument: stored_argument(aggregate).map(|argument| self.position(argument)),
        }
    }

    /// `None` for a gather.
    pub fn over_call(
        &self,
        draft: &DraftCall,
        row: &Layout,
        map: &dyn Fn(usize) -> usize,
    ) -> Option<OverCall> {
        Some(match draft {
            DraftCall::Aggregate(aggregate, frame) => OverCall::Aggregate {
                call: self.call(aggregate, map),
                frame: *frame,
            },
            DraftCall::Lag {
                value,
                offset,
                default,
            } => OverCall::Lag {
                value: self.position(value),
                offset: *offset,
                default: default.as_ref().map(|default| row.expr(default)),
            },
            DraftCall::Gather(..) => return None,
        })
    }
}

impl Binder<'_> {
    /// The used columns of a table, sorted, without its `key`.
    pub(super) fn source(
        &self,
        name: &str,
        used: &Slots,
        is_table: impl Fn(Origin) -> bool,
        key: Option<&Column>,
    ) -> Source {
        let mut columns = BTreeMap::new();
        let mut keep_all = false;
        for &index in used {
            match self.slot_at(index) {
                Slot::Column(origin, path)
                    if is_table(*origin) && key.is_none_or(|key| key.path != *path) =>
                {
                    columns.insert(path.clone(), self.slots[index]);
                }
                Slot::Record(origin) => keep_all |= is_table(*origin),
                _ => {}
            }
        }
        let columns = columns
            .into_iter()
            .map(|(path, ty)| Column { path, ty })
            .collect();
        Source {
            name: name.to_owned(),
            columns,
            keep_all,
        }
    }

    /// The identity of stored state depends on these names, so they must not change.
    pub(super) fn slot_name(&self, slot: &Slot) -> String {
        let origin = |origin: &Origin| match origin {
            Origin::Input(0) => "input".to_owned(),
            Origin::Input(scan) => format!("input{scan}"),
            Origin::Join(join) => format!("join{join}"),
        };
        match slot {
            Slot::Column(of, path) => {
                let mut digest = Digest::default();
                digest.add_all(path.iter());
                digest.add(
                    &self
                        .slots
                        .get(slot)
                        .map(Type::to_string)
                        .unwrap_or_default(),
                );
                if let Ok(Some(derived)) = self.derivation(*of, path) {
                    digest.add(&format!("{derived:?}"));
                }
                if let Some(time) = self.computed_time(*of, path) {
                    digest.add(&self.canonical(time));
                }
                format!("{}.{}", origin(of), digest.finish())
            }
            Slot::Record(of) => format!("{}.*", origin(of)),
            Slot::Timestamp(0) => "timestamp".to_owned(),
            Slot::Timestamp(scan) => format!("timestamp{scan}"),
            Slot::Now => "now".to_owned(),
            Slot::Unnamed(_) => String::new(),
            Slot::WindowStart(id) => format!("start{id}"),
            Slot::WindowEnd(id) => format!("end{id}"),
            Slot::Key(id, index) => format!("key{id}.{index}"),
            Slot::Call(id, index) => format!("call{id}.{index}"),
            Slot::Value(id, index) => format!("value{id}.{index}"),
        }
    }

    pub(super) fn canonical(&self, expr: &Expr) -> String {
        expr.canonical(&|slot| self.slot_name(self.slot_at(slot)))
    }

    /// Adds a filter or a lookup to the identity of the state.
    pub(super) fn describe(&self, step: &DraftStep, digest: &mut Digest) {
        let exprs = Vec::from_iter(step.exprs().into_iter().map(|expr| self.canonical(expr)));
        let kind = match step {
            DraftStep::Filter(_) => {
                return ["filter", &exprs[0]]
                    .iter()
                    .for_each(|part| digest.add(part));
            }
            DraftStep::Lookup { join, left, .. } => {
                digest.add(if *left { "left join" } else { "join" });
                digest.add(&self.joins[*join].name);
                digest.add(&exprs[0]);
                return digest.add_all(exprs[1..].iter());
            }
            DraftStep::Compute(id, _) => format!("compute{id}"),
            DraftStep::Watermark(id) => format!("watermark{id}"),
            DraftStep::Assign(id, span, _) => {
                format!("assign{id} {}", super::single::span_name(*span))
            }
            DraftStep::Unnest(id, unnest) => {
                format!("unnest{id} {:?} {}", unnest.columns, unnest.is_outer)
            }
            DraftStep::Predict(id, predict) => format!("predict{id} {}", predict.name),
        };
        digest.add(&kind);
        digest.add_all(exprs.iter());
    }
}

pub(super) type LookupTables<'a> = IndexMap<&'a str, LookupTable>;

/// A row as it grows from step to step.
pub(super) struct Layout<'a> {
    binder: &'a Binder<'a>,
    pub row: IndexSet<Slot>,
}

impl<'a> Layout<'a> {
    pub fn new(binder: &'a Binder<'a>) -> Self {
        Self {
            binder,
            row: IndexSet::new(),
        }
    }

    /// Appends positions that no expression reads.
    pub fn skip(&mut self, count: usize) {
        let first = self.row.len();
        self.row.extend((first..first + count).map(Slot::Unnamed));
    }

    pub fn append_source(&mut self, origin: Origin, source: &Source) {
        let columns = source.columns.iter();
        self.row
            .extend(columns.map(|column| Slot::Column(origin, column.path.clone())));
        self.row
            .extend(source.keep_all.then_some(Slot::Record(origin)));
        if let Origin::Input(scan) = origin {
            self.row.insert(Slot::Timestamp(scan));
        }
    }

    pub fn index(&self, slot: usize) -> usize {
        self.row
            .get_index_of(self.binder.slot_at(slot))
            .expect("a slot is placed before it is read")
    }

    pub fn expr(&self, expr: &Expr) -> Expr {
        expr.map_columns(&|slot| self.index(slot))
    }

    pub fn exprs<'e>(&self, exprs: impl IntoIterator<Item = &'e Expr>) -> Vec<Expr> {
        exprs.into_iter().map(|expr| self.expr(expr)).collect()
    }

    pub fn id(&self) -> String {
        let mut digest = Digest::default();
        digest.add_all(self.row.iter().map(|slot| self.binder.slot_name(slot)));
        digest.finish()
    }

    /// `None` unless it is a filter or a lookup.
    pub fn basic_step(
        &mut self,
        step: &DraftStep,
        used: &Slots,
        tables: &mut LookupTables<'a>,
    ) -> Option<Step> {
        let DraftStep::Lookup {
            join,
            column,
            key,
            condition,
            left,
        } = step
        else {
            return match step {
                DraftStep::Filter(condition) => Some(Step::Filter(self.expr(condition))),
                _ => None,
            };
        };
        let binder = self.binder;
        let name = binder.joins[*join].name.as_str();
        let is_table =
            |origin| matches!(origin, Origin::Join(other) if binder.joins[other].name == name);
        let source = binder.source(name, used, is_table, Some(column));
        self.row
            .insert(Slot::Column(Origin::Join(*join), column.path.clone()));
        self.append_source(Origin::Join(*join), &source);
        let table = LookupTable {
            source,
            key: column.clone(),
        };
        Some(Step::Lookup(Lookup {
            table: tables.insert_full(name, table).0,
            key: self.expr(key),
            condition: condition.as_ref().map(|condition| self.expr(condition)),
            left: *left,
        }))
    }
}
