//! Builds the flow of a rule with several stages, inputs or outputs. Each operator carries only the slots that later
//! steps read.

use super::insert::Root;
use super::layout::{Layout, LookupTables, Slots, Stored, read_by};
use super::single::{fields, span_name};
use super::stream::{DraftCall, DraftSource, DraftStage, DraftStep, Node, Stream};
use super::{Binder, Origin, Slot};
use crate::expr::Expr;
use crate::plan::flow::{
    Aggregation, Flow, Frames, IntervalJoin, Kind, Navigation, Operator, Pattern, Pipe, Predict,
    Reads, Scan, Skip, Step, Target, Unnest, Variable, VersionedJoin, Wait,
};
use crate::plan::identity::Digest;
use crate::plan::program::RecordKey;
use crate::plan::{self, History, InputTable, Over, Plan};

/// The default of Kafka's `delete.retention.ms`.
const TOMBSTONE_MS: i64 = 86_400_000;

struct Builder<'a> {
    binder: &'a Binder<'a>,
    inputs: &'a [InputTable],
    used: &'a Slots,
    tables: LookupTables<'a>,
    flow: Flow,
    /// Describes everything that determines the stored rows, and the events in the repartition topic.
    identity: Digest,
}

impl<'a> Binder<'a> {
    /// Returns the completed summary, the record key of each sink, and the flow.
    pub(super) fn flow(
        &'a self,
        roots: &'a [Root],
        inputs: &'a [InputTable],
        used: &'a Slots,
        mut plan: Plan,
    ) -> (Plan, Vec<RecordKey>, Flow) {
        let mut builder = Builder {
            binder: self,
            inputs,
            used,
            tables: LookupTables::new(),
            flow: Flow::default(),
            identity: Digest::default(),
        };
        let mut keys = Vec::new();
        for (index, root) in roots.iter().enumerate() {
            let key = root
                .key
                .clone()
                .unwrap_or(RecordKey::Text(root.stream.key.clone()));
            let mut slots = root.slots();
            for (time, delay) in &root.stream.times {
                let mut read = Slots::new();
                read_by([time], &mut read);
                if read.is_subset(&slots) {
                    builder.flow.output_delay = builder.flow.output_delay.max(*delay);
                }
            }
            read_by(key.values(), &mut slots);
            let mut row = Layout::new(self);
            let wanted = builder.carry(&slots, &mut row);
            builder.flow.outputs.push(fields(&root.fields, &row));
            keys.push(key.map(|value| row.expr(value)));
            let pipe = Pipe {
                steps: Vec::new(),
                target: Target::Sink(index),
            };
            let history = builder.lay(&root.stream, &wanted, &pipe, false);
            plan.history = longest(plan.history, history);
        }
        let routes = self.routes(roots).unwrap_or_default();
        for input in inputs {
            let route = routes.get(input.source.name.as_str());
            builder
                .identity
                .add_all(route.iter().map(|(_, value)| self.canonical(value)));
            builder.flow.routes.push(route.map(|(scan, value)| {
                let mut row = Layout::new(self);
                row.append_source(Origin::Input(*scan), &input.source);
                row.expr(value)
            }));
        }
        let mut flow = builder.flow;
        flow.waits.reverse();
        flow.is_stateful |= !flow.operators.is_empty();
        plan.history.millis = plan.history.millis.saturating_add(flow.delay());
        plan.lookups = builder.tables.into_values().collect();
        plan.state_id = builder.identity.finish();
        plan.row_id.clone_from(&plan.state_id);
        (plan, keys, flow)
    }
}

fn longest(a: History, b: History) -> History {
    History {
        millis: a.millis.max(b.millis),
        rows: a.rows.max(b.rows),
    }
}

/// The slots that a step appends.
fn filled(step: &DraftStep) -> Vec<Slot> {
    let values = |id: usize, count: usize| (0..count).map(|index| Slot::Value(id, index)).collect();
    match step {
        DraftStep::Filter(_) | DraftStep::Lookup { .. } => Vec::new(),
        DraftStep::Compute(id, exprs) => values(*id, exprs.len()),
        DraftStep::Watermark(id) => values(*id, 1),
        DraftStep::Assign(id, ..) => vec![Slot::WindowStart(*id), Slot::WindowEnd(*id)],
        DraftStep::Unnest(id, unnest) => values(*id, unnest.columns.len() + 1),
        DraftStep::Predict(id, predict) => values(*id, predict.outputs.len()),
    }
}

/// Whether a slot has its value from a stream's steps or sources.
fn provides(stream: &Stream, slot: &Slot) -> bool {
    let in_step = |step: &DraftStep| match (step, slot) {
        (DraftStep::Lookup { join, .. }, Slot::Column(origin, _) | Slot::Record(origin)) => {
            *origin == Origin::Join(*join)
        }
        _ => filled(step).contains(slot),
    };
    let in_source = match (&stream.source, slot) {
        (DraftSource::Scan(scan), Slot::Column(origin, _) | Slot::Record(origin)) => {
            *origin == Origin::Input(*scan)
        }
        (DraftSource::Scan(scan), Slot::Timestamp(of)) => scan == of,
        (DraftSource::Union(id, _), Slot::Value(of, _)) => id == of,
        (
            DraftSource::Node(node),
            Slot::WindowStart(of)
            | Slot::WindowEnd(of)
            | Slot::Key(of, _)
            | Slot::Call(of, _)
            | Slot::Value(of, _),
        ) => node.id == *of,
        _ => false,
    };
    in_source
        || stream.steps.iter().any(in_step)
        || stream.inputs().iter().any(|input| provides(input, slot))
}

impl<'a> Builder<'a> {
    /// Appends slots to a row, ordered by their names, and returns the expressions that read them.
    fn carry(&self, slots: &Slots, row: &mut Layout) -> Vec<Expr> {
        let binder = self.binder;
        let mut slots = Vec::from_iter(slots.iter().copied());
        slots.sort_by_cached_key(|slot| binder.slot_name(binder.slot_at(*slot)));
        row.row
            .extend(slots.iter().map(|slot| binder.slot_at(*slot).clone()));
        slots
            .iter()
            .map(|slot| Expr::column(*slot, "", binder.slots[*slot]))
            .collect()
    }

    fn describe<'e>(&mut self, exprs: impl IntoIterator<Item = &'e Expr>) {
        let texts = Vec::from_iter(exprs.into_iter().map(|expr| self.binder.canonical(expr)));
        self.identity.add_all(texts.iter());
    }

    /// Adds what sends the values `wanted` of a stream's rows through `tail`. `is_stored` says that they reach an
    /// operator. Returns the history that the stream reads.
    fn lay(
        &mut self,
        stream: &'a Stream,
        wanted: &[Expr],
        tail: &Pipe,
        is_stored: bool,
    ) -> History {
        let binder = self.binder;
        let mut needed = Slots::new();
        read_by(
            wanted
                .iter()
                .chain(stream.steps.iter().flat_map(DraftStep::exprs)),
            &mut needed,
        );
        // The rows of a scan pass the repartition topic, even if no operator follows.
        if is_stored || !matches!(stream.source, DraftSource::Node(_)) {
            stream
                .steps
                .iter()
                .for_each(|step| binder.describe(step, &mut self.identity));
            self.describe(wanted);
        }
        let mut row = Layout::new(binder);
        let mut history = History::default();
        match &stream.source {
            DraftSource::Scan(scan) => {
                let mut inputs = self.inputs.iter();
                let input = inputs.position(|input| input.source.name == binder.scans[*scan]);
                let input = input.expect("each scanned table is an input");
                self.identity.add(&format!("scan {scan} of {input}"));
                row.append_source(Origin::Input(*scan), &self.inputs[input].source);
                let pipe = self.pipe(stream, row, &needed, wanted, tail);
                self.flow.scans.push(Scan { input, pipe });
            }
            DraftSource::Union(id, branches) => {
                let column = |slot: &usize| match binder.slot_at(*slot) {
                    Slot::Value(of, index) if of == id => Some(*index),
                    _ => None,
                };
                let mut columns = Vec::from_iter(needed.iter().filter_map(column));
                columns.sort_unstable();
                row.row
                    .extend(columns.iter().map(|index| Slot::Value(*id, *index)));
                let pipe = self.pipe(stream, row, &needed, wanted, tail);
                for (number, (input, values)) in (0..).zip(branches) {
                    let values = Vec::from_iter(columns.iter().map(|index| values[*index].clone()));
                    let mut pipe = pipe.clone();
                    pipe.steps.insert(0, Step::Branch(number));
                    history = longest(history, self.lay(input, &values, &pipe, is_stored));
                }
            }
            DraftSource::Node(node) => {
                let (kind, order, taken) = self.operator(node, &needed, &mut row);
                let (index, pipe) = (
                    self.flow.operators.len(),
                    self.pipe(stream, row, &needed, wanted, tail),
                );
                self.flow.waits.extend(wait(&kind));
                self.flow.operators.push(Operator {
                    kind,
                    keys: node.ports[0].key.len(),
                    order,
                    delay: node.delay,
                    pipe,
                });
                for (side, (port, values)) in (0..).zip(node.ports.iter().zip(taken)) {
                    let pipe = Pipe {
                        steps: Vec::new(),
                        target: Target::Operator(index, side),
                    };
                    history = longest(history, self.lay(&port.stream, &values, &pipe, true));
                }
                let mut own = node.stage.history();
                if let (DraftStage::Over(_), 1.., Some(ttl)) = (&node.stage, own.rows, binder.ttl())
                {
                    (own.millis, own.rows) = (own.millis.max(ttl), 0);
                }
                history.millis = history.millis.saturating_add(own.millis);
                history.rows = history.rows.max(own.rows);
            }
        }
        for step in &stream.steps {
            if let DraftStep::Assign(_, span, _) = step {
                history.millis = history.millis.saturating_add(span.millis());
            }
        }
        history
    }

    /// The steps of a stream whose source gives `row`, followed by `tail`.
    fn pipe(
        &mut self,
        stream: &Stream,
        mut row: Layout<'a>,
        needed: &Slots,
        wanted: &[Expr],
        tail: &Pipe,
    ) -> Pipe {
        let mut steps = Vec::new();
        if needed
            .iter()
            .any(|slot| *self.binder.slot_at(*slot) == Slot::Now)
        {
            row.row.insert(Slot::Now);
            steps.push(Step::Now);
        }
        let first_wait = self.flow.waits.len();
        for step in &stream.steps {
            let width = row.row.len();
            steps.push(match step {
                DraftStep::Filter(_) | DraftStep::Lookup { .. } => {
                    let basic = row
                        .basic_step(step, self.used, &mut self.tables)
                        .expect("a filter or a lookup");
                    if let plan::Step::Lookup(lookup) = &basic {
                        self.flow.lookups.push((lookup.clone(), width));
                    }
                    Step::Basic(basic)
                }
                DraftStep::Compute(_, values) => Step::Compute(row.exprs(values)),
                DraftStep::Watermark(_) => {
                    self.flow.is_stateful = true;
                    Step::Watermark
                }
                DraftStep::Assign(_, span, time) => {
                    self.flow.waits.insert(first_wait, Wait::Window(*span));
                    Step::Assign(*span, row.expr(time))
                }
                DraftStep::Unnest(_, unnest) => Step::Unnest(Unnest {
                    value: row.expr(&unnest.value),
                    ..unnest.clone()
                }),
                DraftStep::Predict(_, predict) => Step::Predict(Predict {
                    inputs: row.exprs(&predict.inputs),
                    ..predict.clone()
                }),
            });
            row.row.extend(filled(step));
        }
        steps.push(Step::Project(row.exprs(wanted)));
        steps.extend_from_slice(&tail.steps);
        Pipe {
            steps,
            target: tail.target,
        }
    }

    /// Fills `row` with the layout of a node's output. Returns its kind, its order, and the values of each input.
    fn operator(
        &mut self,
        node: &'a Node,
        needed: &Slots,
        row: &mut Layout<'a>,
    ) -> (Kind, Vec<(usize, bool)>, Vec<Vec<Expr>>) {
        let (binder, id) = (self.binder, node.id);
        let (stored, keys) = (Stored::of(binder, &node.stage), node.ports[0].key.len());
        let mut needed = needed.clone();
        read_by(node.stage.evaluated(), &mut needed);
        let is_join = node.ports.len() > 1;
        let keeps_rows = !matches!(
            node.stage,
            DraftStage::Window { .. } | DraftStage::Pattern { .. }
        );
        let (mut taken, mut widths) = (Vec::new(), [0; 2]);
        let sorted_from = 1 + keys + stored.values.len();
        for (port, width) in node.ports.iter().zip(&mut widths) {
            let mut values = vec![port.time.clone()];
            values.extend(
                port.key
                    .iter()
                    .chain(stored.values.values().copied())
                    .cloned(),
            );
            values.extend(node.order.iter().map(|(value, _)| value.clone()));
            if keeps_rows {
                row.skip(if is_join { 0 } else { values.len() });
                let own = needed
                    .iter()
                    .filter(|slot| provides(&port.stream, binder.slot_at(**slot)));
                let carried = self.carry(&own.copied().collect(), row);
                *width = carried.len();
                values.extend(carried);
            }
            taken.push(values);
        }
        let results = |count: usize| (0..count).map(move |index| Slot::Call(id, index));
        let key_slots = (0..keys).map(|index| Slot::Key(id, index));
        let name = |slot| binder.slot_name(binder.slot_at(slot));
        let mut description = vec![format!("{id} {keys} {}", node.delay)];
        let kind = match &node.stage {
            DraftStage::Over(drafts) => {
                let (mut calls, mut gathers, mut slots) =
                    (Vec::new(), Vec::new(), [Vec::new(), Vec::new()]);
                for (draft, slot) in drafts.iter().zip(results(drafts.len())) {
                    description.push(match draft {
                        DraftCall::Aggregate(aggregate, frame) => {
                            format!("{} {frame:?}", aggregate.canonical(&name))
                        }
                        DraftCall::Gather(gather, frame) => {
                            gathers.push((
                                gather.clone(),
                                stored.position(&gather.argument),
                                *frame,
                            ));
                            format!("{} {frame:?}", gather.canonical(&name))
                        }
                        DraftCall::Lag { value, offset, .. } => {
                            format!("LAG({}, {offset})", value.canonical(&name))
                        }
                    });
                    let call = stored.over_call(draft, row, &|slot| slot);
                    slots[usize::from(call.is_none())].push(slot);
                    calls.extend(call);
                }
                row.row.extend(slots.concat());
                let (history, ttl) = (node.stage.history(), binder.ttl().unwrap_or(i64::MAX));
                description.extend((history.rows > 0).then(|| ttl.to_string()));
                let over = Over {
                    key: Vec::new(),
                    stored: stored
                        .values
                        .values()
                        .map(|value| (*value).clone())
                        .collect(),
                    calls,
                };
                Kind::Over(Frames {
                    over,
                    gathers,
                    history,
                    ttl,
                })
            }
            DraftStage::Window {
                span,
                aggregates,
                gathers,
            } => {
                description.push(span_name(*span));
                description.extend(
                    aggregates
                        .iter()
                        .map(|aggregate| aggregate.canonical(&name)),
                );
                description.extend(gathers.iter().map(|gather| gather.canonical(&name)));
                row.row.extend([Slot::WindowStart(id), Slot::WindowEnd(id)]);
                row.row.extend(key_slots.chain(results(aggregates.len())));
                row.row
                    .extend((0..gathers.len()).map(|index| Slot::Value(id, index)));
                Kind::Window(Aggregation {
                    span: *span,
                    aggregates: aggregates
                        .iter()
                        .map(|aggregate| stored.call(aggregate, &|slot| slot))
                        .collect(),
                    gathers: (gathers
                        .iter()
                        .map(|gather| (gather.clone(), stored.position(&gather.argument))))
                    .collect(),
                })
            }
            DraftStage::Rank(ranking) => {
                description.push(format!("{ranking:?}"));
                row.row.extend(results(1));
                Kind::Rank(*ranking)
            }
            DraftStage::Count(ttl) => {
                description.push(format!("repeats {ttl}"));
                row.row.extend(results(1));
                Kind::Count { ttl: *ttl }
            }
            DraftStage::Interval {
                bounds,
                outer,
                condition,
            } => {
                description.push(format!("between {bounds:?} {outer:?}"));
                Kind::Interval(IntervalJoin {
                    bounds: *bounds,
                    outer: *outer,
                    widths,
                    condition: condition.as_ref().map(|condition| row.expr(condition)),
                })
            }
            DraftStage::Versioned {
                is_outer,
                is_deleted,
                condition,
            } => {
                description.push(format!("versions {is_outer}"));
                taken[1].push(is_deleted.clone());
                Kind::Versioned(VersionedJoin {
                    is_outer: *is_outer,
                    tombstone_ms: binder.ttl().unwrap_or(TOMBSTONE_MS),
                    widths,
                    condition: condition.as_ref().map(|condition| row.expr(condition)),
                })
            }
            DraftStage::Pattern {
                variables,
                navigations,
                skip,
                within,
            } => {
                description.push(format!("matches {skip:?} {within}"));
                for Variable {
                    quantifier,
                    condition,
                } in variables
                {
                    let condition = condition
                        .as_ref()
                        .map(|condition| condition.canonical(&name));
                    description.push(format!("{quantifier:?} {condition:?}"));
                }
                description.extend(navigations.iter().map(|read| match &read.reads {
                    Reads::All(gather) => {
                        format!("{:?} {}", read.variable, gather.canonical(&name))
                    }
                    reads => format!(
                        "{:?} {reads:?} {}",
                        read.variable,
                        read.value.canonical(&name)
                    ),
                }));
                row.row.extend(key_slots.chain(results(navigations.len())));
                Kind::Pattern(self.pattern(
                    node,
                    &stored,
                    &needed,
                    (variables, navigations, *skip, *within),
                ))
            }
        };
        let order = Vec::from_iter(
            (sorted_from..).zip(node.order.iter().map(|(_, is_descending)| *is_descending)),
        );
        description.push(format!("{order:?}"));
        self.identity.add_all(description.iter());
        self.describe(node.stage.evaluated());
        (kind, order, taken)
    }

    fn pattern(
        &self,
        node: &Node,
        stored: &Stored,
        needed: &Slots,
        (variables, navigations, skip, within): (
            &[Variable],
            &[Navigation<Expr>],
            Skip<usize>,
            i64,
        ),
    ) -> Pattern {
        let navigation = |slot: usize| match self.binder.slot_at(slot) {
            Slot::Call(id, index) if *id == node.id => Some(*index),
            _ => None,
        };
        let index = |slot| navigation(slot).expect("a condition reads only navigations");
        let variables = variables.iter().map(|variable| Variable {
            condition: variable
                .condition
                .as_ref()
                .map(|condition| condition.map_columns(&index)),
            quantifier: variable.quantifier,
        });
        let navigations = navigations.iter().map(|read| Navigation {
            variable: read.variable,
            reads: read.reads.clone(),
            value: stored.position(&read.value),
        });
        Pattern {
            variables: variables.collect(),
            navigations: navigations.collect(),
            measured: needed.iter().filter_map(|slot| navigation(*slot)).collect(),
            skip,
            within,
            width: stored.values.len(),
        }
    }
}

/// What can postpone an operator's rows beyond the time of their last event.
fn wait(kind: &Kind) -> Option<Wait> {
    match kind {
        Kind::Window(window) => Some(Wait::Window(window.span)),
        Kind::Interval(IntervalJoin { bounds, outer, .. }) => {
            let waits = [bounds.1, -bounds.0].into_iter().zip(outer);
            waits
                .filter(|(_, is_outer)| **is_outer)
                .map(|(millis, _)| millis.max(0))
                .max()
                .map(Wait::Millis)
        }
        Kind::Pattern(pattern) if pattern.within != i64::MAX => {
            let mut quantifiers = pattern.variables.iter().map(|variable| variable.quantifier);
            quantifiers
                .any(|quantifier| quantifier.min != quantifier.max)
                .then_some(Wait::Millis(pattern.within))
        }
        _ => None,
    }
}
