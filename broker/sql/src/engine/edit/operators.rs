//! What each kind of operator stores, which rows it gives, and when.

use super::Need;
use super::lineage::{Reach, Rows, Value, hash, names, span_name};
use crate::expr::Expr;
use crate::expr::gather::Gather;
use crate::plan::flow::{Aggregation, Frames, Kind, Operator, Pattern, Reads, Skip, Span};
use crate::plan::{AggregateCall, Frame, OverCall, WindowKind};

/// A pattern without a time limit can hold a match for any time. Its written rows are remembered for this long.
const UNTIMED_MS: i64 = 86_400_000;

/// When an operator writes a row, relative to the row's own time: that of its latest event, or the last millisecond of its
/// window.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pace {
    /// From there to the time of an item that has not waited.
    pub shift: i64,
    /// The least distance to the watermark that writes it.
    pub least: i64,
    /// How much more it can be, from any of its time attributes.
    pub spread: i64,
    /// Identifies what decides that a row waits for longer than `least`, or is 0.
    pub wait: u64,
}

#[derive(Default)]
pub(super) struct Traced {
    /// Identifies what it stores.
    pub id: u64,
    /// A state with greater limits has everything that it needs.
    pub limits: [i64; 3],
    /// The history of its state, counted from its clock.
    pub reach: Reach,
    pub output: Rows,
    pub pace: Pace,
}

fn call_name(call: &AggregateCall, stored: &[Value]) -> u64 {
    let text = call.aggregate.canonical(&|_| String::new());
    hash(&text, call.argument.map(|index| stored[index].name))
}

fn gather_name(gather: &Gather, value: &Value) -> u64 {
    hash(&gather.canonical(&|_| String::new()), [value.name])
}

/// Identifies some rows and their first `count` values.
fn content(rows: &Rows, count: usize) -> u64 {
    hash("content", names(&rows.values).take(count).chain([rows.id]))
}

/// `inputs` has the rows of each side.
pub(super) fn trace(plan: &Operator, inputs: &[Rows]) -> Traced {
    let (input, head) = (&inputs[0], 1 + plan.keys);
    let order = plan
        .order
        .iter()
        .flat_map(|&(column, is_descending)| [input.values[column].name, is_descending.into()]);
    // The rows of a key, in their order.
    let series = hash("series", order.chain([content(input, head)]));
    let shift = input.values[0].shift;
    let mut traced = Traced {
        output: Rows {
            is_ahead: false,
            ..input.clone()
        },
        pace: Pace {
            shift,
            least: shift,
            ..Pace::default()
        },
        ..Traced::default()
    };
    let ordered = input.reach_of(head + plan.order.len());
    match &plan.kind {
        Kind::Over(frames) => traced.over(frames, input, head, series),
        Kind::Window(window) => traced.window(window, input, head, series),
        Kind::Pattern(pattern) => traced.pattern(pattern, input, head, series),
        Kind::Rank(ranking) => {
            traced.id = hash("rank", [series]);
            traced.append(hash("rank", [series, *ranking as u64]), ordered);
        }
        Kind::Count { ttl } => {
            traced.id = hash("count", [series, ttl.cast_unsigned()]);
            traced.reach = ordered.further(Need {
                has_chains: true,
                ..Need::of(*ttl)
            });
            traced.append(traced.id, traced.reach.clone());
        }
        Kind::Interval(join) => {
            let reaches = [join.bounds.1, -join.bounds.0];
            let shape = reaches
                .map(i64::cast_unsigned)
                .into_iter()
                .chain(join.outer.map(u64::from));
            let shape = hash("interval", shape);
            traced.join(inputs, head, join.widths, join.condition.as_ref(), shape);
            let waits = (0..2).any(|side| join.outer[side] && reaches[side] > 0);
            (traced.pace.spread, traced.pace.wait) =
                (reaches[0].max(reaches[1]), if waits { shape } else { 0 });
            // An outer join also stores which rows have had a match.
            let matches = join.outer.contains(&true).then_some(traced.output.id);
            let sides = inputs.iter().map(|side| content(side, usize::MAX));
            traced.id = hash("interval", sides.chain(matches).chain([head as u64]));
            traced.limits = [reaches[0], reaches[1], 0];
            let own = Need::of(reaches[0].max(0) + reaches[1].max(0));
            inputs
                .iter()
                .for_each(|side| traced.reach.add(&side.reach_of(usize::MAX).further(own)));
            (traced.output.reach, traced.output.has_pairs) = (traced.reach.clone(), true);
            traced.output.is_compound = true;
        }
        Kind::Versioned(join) => {
            let shape = hash("versioned", [join.is_outer.into()]);
            traced.join(inputs, head, join.widths, join.condition.as_ref(), shape);
            traced.id = hash("versioned", [content(&inputs[1], usize::MAX), head as u64]);
            traced.reach = inputs[1].reach_of(usize::MAX).further(Need {
                is_table: true,
                ..Need::default()
            });
            traced.output.reach.add(&traced.reach);
        }
    }
    traced.id = hash("operator", [traced.id, plan.delay.cast_unsigned()]);
    traced.pace.least = traced.pace.least.saturating_add(plan.delay);
    traced
}

impl Traced {
    fn append(&mut self, name: u64, reach: Reach) {
        self.output.values.push(Value {
            name,
            reach,
            shift: 0,
        });
    }

    fn over(&mut self, plan: &Frames, input: &Rows, head: usize, series: u64) {
        let stored = &input.values[head..][..plan.over.stored.len()];
        let ttl = if plan.history.rows > 0 { plan.ttl } else { 0 };
        self.id = hash("over", names(stored).chain([series]));
        self.limits = [plan.history.millis, plan.history.rows.cast_signed(), ttl];
        let calls = plan.over.calls.iter().map(|call| match call {
            OverCall::Aggregate { call, frame } => (Value::named(call_name(call, stored)), *frame),
            OverCall::Lag {
                value,
                offset,
                default,
            } => {
                let mut lag = input.combined("lag", default);
                lag.name = hash("lag", [lag.name, stored[*value].name]);
                (
                    lag,
                    Frame::Rows {
                        start: *offset,
                        end: *offset,
                    },
                )
            }
        });
        let gathers = plan.gathers.iter().map(|(gather, index, frame)| {
            (Value::named(gather_name(gather, &stored[*index])), *frame)
        });
        let events = input.reach_of(head + stored.len());
        for (mut call, frame) in calls.chain(gathers) {
            let (bounds, need) = match frame {
                Frame::Range { start, end } => {
                    ([start, end, -1].map(i64::cast_unsigned), Need::of(start))
                }
                Frame::Rows { start, end } => ([start, end, ttl.cast_unsigned()], Need::of(ttl)),
            };
            let reach = events.further(need);
            self.reach.add(&reach);
            call.reach.add(&reach);
            self.append(
                hash("frame", bounds.into_iter().chain([call.name, series])),
                call.reach,
            );
        }
    }

    /// Makes the output new rows, which have these values and depend on all that the operator stores.
    fn replace(&mut self, id: u64, values: Vec<Value>, own: Need) {
        self.reach = self.output.reach_of(usize::MAX).further(own);
        let output = &mut self.output;
        (output.id, output.values, output.reach) = (id, values, self.reach.clone());
    }

    fn window(&mut self, plan: &Aggregation, input: &Rows, head: usize, series: u64) {
        let (key, stored) = input.values[1..].split_at(head - 1);
        let (span, shift) = (span_name(plan.span), self.pace.shift);
        let id = hash("window", [series, span]);
        let (is_session, shift) = match plan.span {
            Span::Window(WindowKind::Session { gap }) => (true, shift + gap),
            // It groups rows that already have their windows.
            Span::Window(WindowKind::Tumble { size: 1, .. }) => (false, shift + 1),
            _ => (false, 1),
        };
        let bounds = ["start", "end"].map(|bound| Value {
            shift,
            ..Value::named(hash(bound, [span]))
        });
        let calls = plan.aggregates.iter().map(|call| call_name(call, stored));
        let gathers = plan
            .gathers
            .iter()
            .map(|(gather, index)| gather_name(gather, &stored[*index]));
        let mut values = [&bounds[..], key].concat();
        values.extend(
            calls
                .chain(gathers)
                .map(|call| Value::named(hash("result", [id, call]))),
        );
        self.id = hash("window", names(&values).chain(names(stored)).chain([id]));
        self.replace(
            id,
            values,
            Need {
                has_chains: is_session,
                ..Need::of(plan.span.millis())
            },
        );
        // A session closes one millisecond after its end.
        (self.pace.shift, self.pace.least) = (shift - 1, shift - i64::from(!is_session));
        let output = &mut self.output;
        output.subject = hash("subject", names(key).chain((!is_session).then_some(span)));
        output.salting = hash("window", [output.salting, span]);
        (output.is_window, output.is_ahead) = (!is_session, true);
        output.has_record_branch = false;
        output.is_compound |= is_session;
    }

    fn pattern(&mut self, plan: &Pattern, input: &Rows, head: usize, series: u64) {
        let (key, stored) = input.values[1..].split_at(head - 1);
        let reads = plan.navigations.iter().map(|read| {
            let (value, variable) = (
                &stored[read.value],
                read.variable.map_or(0, |index| index as u64 + 1),
            );
            let name = match &read.reads {
                Reads::First(offset) => hash("first", [variable, value.name, *offset as u64]),
                Reads::Last(offset) => hash("last", [variable, value.name, *offset as u64]),
                Reads::All(gather) => hash("all", [variable, gather_name(gather, value)]),
            };
            Value {
                name,
                ..value.clone()
            }
        });
        let reads = Rows {
            values: reads.collect(),
            ..Rows::default()
        };
        let variables = plan.variables.iter().flat_map(|variable| {
            let (quantifier, condition) = (
                variable.quantifier,
                reads.combined("define", &variable.condition),
            );
            [
                quantifier.min.into(),
                quantifier.max.into(),
                quantifier.is_greedy.into(),
                condition.name,
            ]
        });
        let skip = match plan.skip {
            Skip::ToNextRow => [0, 0],
            Skip::PastLastRow => [1, 0],
            Skip::ToFirst(variable) => [2, variable as u64],
            Skip::ToLast(variable) => [3, variable as u64],
        };
        let id = hash(
            "pattern",
            variables
                .chain(skip)
                .chain([series, plan.within.cast_unsigned()]),
        );
        self.id = hash("pattern", names(stored).chain([id]));
        self.replace(
            id,
            [key, &reads.values[..]].concat(),
            Need {
                has_chains: plan.has_chains(),
                ..Need::of(plan.within)
            },
        );
        (self.output.salting, self.output.has_pairs) = (hash("pattern", [input.salting]), true);
        self.output.is_compound = true;
        if plan
            .variables
            .iter()
            .any(|it| it.quantifier.min != it.quantifier.max)
        {
            let within = if plan.within == i64::MAX {
                UNTIMED_MS
            } else {
                plan.within
            };
            (self.pace.spread, self.pace.wait) = (within, id);
        }
    }

    /// Makes the output pairs of rows. The left values keep their names, so that a further join does not rename them.
    fn join(
        &mut self,
        inputs: &[Rows],
        head: usize,
        widths: [usize; 2],
        condition: Option<&Expr>,
        shape: u64,
    ) {
        let (left, right, output) = (&inputs[0], &inputs[1], &mut self.output);
        output.joins += 1 + right.joins;
        output.is_compound |= right.is_compound;
        output.branches.extend(&right.branches);
        output.values = left.values[head..][..widths[0]].to_vec();
        for value in &right.values[head..][..widths[1]] {
            output.values.push(Value {
                name: hash("right", [output.joins, value.name]),
                ..value.clone()
            });
        }
        let condition = output.combined("on", condition);
        output.id = hash(
            "join",
            [
                content(left, head),
                content(right, head),
                condition.name,
                shape,
            ],
        );
        output.salting = hash("join", [left.salting, right.salting]);
        output.reach = left.reach_of(head);
        output.reach.add(&condition.reach);
    }
}
