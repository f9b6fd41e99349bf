//! Places the used slots in a row, and computes the plan's identifiers.
//!
//! Everything that `state_id` covers is named by its content and sorted by that name, so that the
//! order of the SELECT list and the columns that only the output uses do not affect it.

use std::collections::{BTreeMap, BTreeSet};

use indexmap::{IndexMap, IndexSet};

use super::scope::{Member, Relation};
use super::{Binder, DraftCall, DraftStage, DraftStep, Origin, Slot, Time};
use crate::expr::Expr;
use crate::expr::aggregate::{Aggregate, Kind};
use crate::plan::error::{Result, SqlError};
use crate::plan::identity::Digest;
use crate::plan::limits::MAX_COLUMNS;
use crate::plan::syntax::Statement;
use crate::plan::{
    AggregateCall, Field, Frame, History, Lookup, LookupTable, Over, OverCall, Plan,
    RESERVED_OUTPUTS, Source, Stage, Step, Window, WindowKind,
};
use crate::value::{Column, Type};

/// The argument to store for each event. `COUNT(*)` and `COUNT(1)` need none.
fn stored_argument(aggregate: &Aggregate) -> Option<&Expr> {
    let argument = aggregate.argument();
    let constant = argument.as_literal().is_some_and(|value| !value.is_null());
    let counts_rows = aggregate.kind() == Kind::Count && !aggregate.is_distinct() && constant;
    (!counts_rows).then_some(argument)
}

impl DraftCall {
    fn stored(&self) -> Option<&Expr> {
        match self {
            Self::Aggregate(aggregate, _) => stored_argument(aggregate),
            Self::Lag { value, .. } => Some(value),
        }
    }
}

impl DraftStage {
    fn key(&self) -> &[Expr] {
        match self {
            Self::Over { key, .. } | Self::Window { key, .. } => key,
        }
    }

    fn stored(&self) -> Vec<&Expr> {
        match self {
            Self::Over { calls, .. } => calls.iter().filter_map(DraftCall::stored).collect(),
            Self::Window { aggregates, .. } => {
                aggregates.iter().filter_map(stored_argument).collect()
            }
        }
    }

    fn history(&self) -> History {
        let mut history = History::default();
        match self {
            Self::Window { kind, .. } => {
                let (WindowKind::Tumble { size: millis, .. }
                | WindowKind::Hop { size: millis, .. }
                | WindowKind::Session { gap: millis }) = *kind;
                history.millis = millis;
            }
            Self::Over { calls, .. } => {
                for call in calls {
                    match *call {
                        DraftCall::Aggregate(_, Frame::Range { start, .. }) => {
                            history.millis = history.millis.max(start)
                        }
                        DraftCall::Aggregate(_, Frame::Rows { start: rows, .. })
                        | DraftCall::Lag { offset: rows, .. } => {
                            history.rows = history.rows.max(rows);
                        }
                    }
                }
            }
        }
        history
    }
}

impl Binder<'_> {
    pub(super) fn finish(mut self, statement: &Statement, output: Relation) -> Result<Plan> {
        let mut fields = Vec::new();
        for member in output.members {
            fields.push(match member {
                Member::Named(named) if RESERVED_OUTPUTS.contains(&named.name.as_str()) => {
                    return Err(SqlError::new(
                        named.at,
                        format!("`{}` is added to every output row", named.name),
                    )
                    .hint("rename this column with AS"));
                }
                Member::Named(named) => Field::Named {
                    name: named.name,
                    value: named.value,
                },
                Member::Undeclared(origin) => {
                    Field::All(self.slots.insert_full(Slot::Record(origin), Type::Json).0)
                }
            });
        }
        let time = match &self.time {
            Time::Column(path) => {
                let path = path.clone();
                self.column(Origin::Input, path).as_column()
            }
            Time::Kafka | Time::Unknown => None,
        };
        let used = self.used(&fields, time);
        let name = &statement.query.input;
        let input = self.source(&name.value, &used, |origin| origin == Origin::Input, None);
        if used
            .iter()
            .filter(|index| matches!(self.slot_at(**index), Slot::Column(..)))
            .count()
            > MAX_COLUMNS
        {
            return Err(SqlError::new(
                name.span.start,
                format!("the statement reads more than {MAX_COLUMNS} columns"),
            ));
        }

        let mut row = Layout::new(&self, &used);
        row.append_source(Origin::Input, &input);
        row.append(Slot::KafkaTimestamp);
        let time_index = time.map(|slot| row.index(slot));
        let before = row.steps(&self.before);
        let row_id = row.id();
        let stage = self.stage.as_ref().map(|stage| row.stage(stage));
        let after = row.steps(&self.after);
        let output = (fields.into_iter())
            .map(|field| match field {
                Field::Named { name, value } => Field::Named {
                    name,
                    value: row.expr(&value),
                },
                Field::All(slot) => Field::All(row.index(slot)),
            })
            .collect();
        let key_field = match self.stage.as_ref().map(DraftStage::key) {
            Some([key]) => match self.slot_of(key) {
                Some(Slot::Column(Origin::Input, path)) => Some(path.join(".")),
                _ => None,
            },
            _ => None,
        };
        Ok(Plan {
            input,
            time: time_index,
            lookups: row.lookups.into_values().collect(),
            before,
            stage,
            after,
            output,
            target: statement.target.clone(),
            key_field,
            version: statement.version.clone(),
            state_id: self.state_id(time),
            row_id,
            history: self
                .stage
                .as_ref()
                .map(DraftStage::history)
                .unwrap_or_default(),
        })
    }

    /// The slots that the plan reads.
    fn used(&self, fields: &[Field], time: Option<usize>) -> BTreeSet<usize> {
        let mut used: BTreeSet<usize> = time.into_iter().collect();
        let mut exprs: Vec<&Expr> = Vec::new();
        for field in fields {
            match field {
                Field::Named { value, .. } => exprs.push(value),
                Field::All(slot) => used.extend([*slot]),
            }
        }
        for step in self.before.iter().chain(&self.after) {
            match step {
                DraftStep::Filter(condition) => exprs.push(condition),
                DraftStep::Lookup { key, condition, .. } => {
                    exprs.extend([key].into_iter().chain(condition))
                }
            }
        }
        if let Some(stage) = &self.stage {
            exprs.extend(stage.key());
            exprs.extend(stage.stored());
        }
        if let Some(DraftStage::Over { calls, .. }) = &self.stage {
            for call in calls {
                if let DraftCall::Lag { default, .. } = call {
                    exprs.extend(default);
                }
            }
        }
        for expr in exprs {
            expr.for_each_column(&mut |slot| used.extend([slot]));
        }
        used
    }

    /// The used columns of a table, sorted, without its `key`.
    fn source(
        &self,
        name: &str,
        used: &BTreeSet<usize>,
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

    /// A name for a slot that exists before the stage.
    fn slot_name(&self, slot: &Slot) -> String {
        let origin = |origin: &Origin| match origin {
            Origin::Input => "input".to_owned(),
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
                format!("{}.{}", origin(of), digest.finish())
            }
            Slot::Record(of) => format!("{}.*", origin(of)),
            Slot::KafkaTimestamp => "timestamp".to_owned(),
            Slot::WindowStart | Slot::WindowEnd | Slot::Key(_) | Slot::Call(_) => {
                unreachable!("a stage does not read its own results")
            }
        }
    }

    fn canonical(&self, expr: &Expr) -> String {
        expr.canonical(&|slot| self.slot_name(self.slot_at(slot)))
    }

    /// The stored expressions by their canonical text.
    fn stored<'s>(&self, stage: &'s DraftStage) -> BTreeMap<String, &'s Expr> {
        stage
            .stored()
            .into_iter()
            .map(|expr| (self.canonical(expr), expr))
            .collect()
    }

    /// The indexes of a window's aggregates, sorted by their canonical text.
    fn sorted(&self, aggregates: &[Aggregate]) -> Vec<(String, usize)> {
        let canonical =
            |aggregate: &Aggregate| aggregate.canonical(&|slot| self.slot_name(self.slot_at(slot)));
        let mut sorted: Vec<_> = aggregates.iter().map(canonical).zip(0..).collect();
        sorted.sort();
        sorted
    }

    fn state_id(&self, time: Option<usize>) -> String {
        let mut digest = Digest::default();
        let Some(stage) = &self.stage else {
            return digest.finish();
        };
        digest.add(&self.slot_name(time.map_or(&Slot::KafkaTimestamp, |slot| self.slot_at(slot))));
        for step in &self.before {
            match step {
                DraftStep::Filter(condition) => {
                    digest.add("filter");
                    digest.add(&self.canonical(condition));
                }
                DraftStep::Lookup {
                    join,
                    column: _,
                    key,
                    condition,
                    left,
                } => {
                    digest.add(if *left { "left join" } else { "join" });
                    digest.add(&self.joins[*join].name);
                    digest.add(&self.canonical(key));
                    digest.add_all(condition.iter().map(|condition| self.canonical(condition)));
                }
            }
        }
        digest.add(&match stage {
            DraftStage::Over { .. } => "over".to_owned(),
            DraftStage::Window { kind, .. } => match kind {
                WindowKind::Tumble { size, offset } => format!("tumble {size} {offset}"),
                WindowKind::Hop {
                    slide,
                    size,
                    offset,
                } => format!("hop {slide} {size} {offset}"),
                WindowKind::Session { gap } => format!("session {gap}"),
            },
        });
        digest.add_all(stage.key().iter().map(|key| self.canonical(key)));
        digest.add_all(self.stored(stage).keys());
        if let DraftStage::Window { aggregates, .. } = stage {
            digest.add_all(self.sorted(aggregates).iter().map(|(text, _)| text));
        }
        digest.finish()
    }
}

/// The row as it grows from step to step.
struct Layout<'a> {
    binder: &'a Binder<'a>,
    used: &'a BTreeSet<usize>,
    row: IndexSet<Slot>,
    lookups: IndexMap<&'a str, LookupTable>,
}

impl<'a> Layout<'a> {
    fn new(binder: &'a Binder<'a>, used: &'a BTreeSet<usize>) -> Self {
        Self {
            binder,
            used,
            row: IndexSet::new(),
            lookups: IndexMap::new(),
        }
    }

    fn append(&mut self, slot: Slot) {
        self.row.insert(slot);
    }

    fn append_source(&mut self, origin: Origin, source: &Source) {
        for column in &source.columns {
            self.append(Slot::Column(origin, column.path.clone()));
        }
        if source.keep_all {
            self.append(Slot::Record(origin));
        }
    }

    fn index(&self, slot: usize) -> usize {
        self.row
            .get_index_of(self.binder.slot_at(slot))
            .expect("a slot is placed before it is read")
    }

    fn expr(&self, expr: &Expr) -> Expr {
        expr.map_columns(&|slot| self.index(slot))
    }

    fn id(&self) -> String {
        let mut digest = Digest::default();
        digest.add_all(self.row.iter().map(|slot| self.binder.slot_name(slot)));
        digest.finish()
    }

    fn steps(&mut self, steps: &[DraftStep]) -> Vec<Step> {
        steps.iter().map(|step| self.step(step)).collect()
    }

    fn step(&mut self, step: &DraftStep) -> Step {
        match step {
            DraftStep::Filter(condition) => Step::Filter(self.expr(condition)),
            DraftStep::Lookup {
                join,
                column,
                key,
                condition,
                left,
            } => {
                let binder = self.binder;
                let name = binder.joins[*join].name.as_str();
                let is_table = |origin| matches!(origin, Origin::Join(other) if binder.joins[other].name == name);
                let source = binder.source(name, self.used, is_table, Some(column));
                self.append(Slot::Column(Origin::Join(*join), column.path.clone()));
                self.append_source(Origin::Join(*join), &source);
                let (table, _) = self.lookups.insert_full(
                    name,
                    LookupTable {
                        source,
                        key: column.clone(),
                    },
                );
                Step::Lookup(Lookup {
                    table,
                    key: self.expr(key),
                    condition: condition.as_ref().map(|condition| self.expr(condition)),
                    left: *left,
                })
            }
        }
    }

    fn stage(&mut self, stage: &DraftStage) -> Stage {
        let key = stage.key().iter().map(|key| self.expr(key)).collect();
        let by_text = self.binder.stored(stage);
        let stored = by_text.values().map(|expr| self.expr(expr)).collect();
        let position = |expr: &Expr| by_text.range(..self.binder.canonical(expr)).count();
        let call = |aggregate: &Aggregate| AggregateCall {
            aggregate: aggregate.map_columns(&|slot| self.index(slot)),
            argument: stored_argument(aggregate).map(position),
        };
        match stage {
            DraftStage::Over { calls: drafts, .. } => {
                let calls = (drafts.iter())
                    .map(|draft| match draft {
                        DraftCall::Aggregate(aggregate, frame) => OverCall::Aggregate {
                            call: call(aggregate),
                            frame: *frame,
                        },
                        DraftCall::Lag {
                            value,
                            offset,
                            default,
                        } => OverCall::Lag {
                            value: position(value),
                            offset: *offset,
                            default: default.as_ref().map(|default| self.expr(default)),
                        },
                    })
                    .collect();
                self.row.extend((0..drafts.len()).map(Slot::Call));
                Stage::Over(Over { key, stored, calls })
            }
            DraftStage::Window {
                kind,
                aggregates: drafts,
                ..
            } => {
                let order = self.binder.sorted(drafts);
                let aggregates = order
                    .iter()
                    .map(|(_, index)| call(&drafts[*index]))
                    .collect();
                self.row.clear();
                self.row.extend([Slot::WindowStart, Slot::WindowEnd]);
                self.row.extend((0..stage.key().len()).map(Slot::Key));
                self.row
                    .extend(order.iter().map(|(_, index)| Slot::Call(*index)));
                Stage::Window(Window {
                    kind: *kind,
                    key,
                    stored,
                    aggregates,
                })
            }
        }
    }
}
