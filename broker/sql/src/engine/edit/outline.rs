//! Describes a rule's operators and outputs by hashes, which are stored with its state.

use serde::{Deserialize, Serialize};

use super::Need;
use super::lineage::{Reach, Rows, hash, names};
use super::operators::{Pace, Traced, trace};
use super::unions::Branch;
use crate::engine::output::Provenance;
use crate::engine::{Output, Rule};
use crate::expr::Expr;
use crate::plan::flow::{self, Aggregation, Flow, Frames, Kind, Pipe, Span, Step, Target};
use crate::plan::{Field, InputTable, Over, Stage, Window};

/// What a later version of a rule needs to know about this one. A deserialized outline lacks the history that the
/// new side of an edit needs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outline {
    pub(super) is_flow: bool,
    pub(super) inputs: Vec<Input>,
    pub(super) operators: Vec<Operator>,
    pub(super) outlets: Vec<Outlet>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Input {
    pub topic: u32,
    pub time: u32,
    /// The value that decides which partition has a record's state.
    pub route: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Operator {
    pub name: String,
    pub id: u64,
    /// Identifies the rows that it takes.
    pub rows: u32,
    pub limits: [i64; 3],
    pub queues: Vec<Queue>,
    /// Whether its state has the records of future rows, whose partitions are numbered by the list of inputs.
    #[serde(skip)]
    pub has_origins: bool,
    /// Counted from the watermark.
    #[serde(skip)]
    pub reach: Reach,
}

/// The rows that wait at one side of an operator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Queue {
    pub id: u64,
    pub columns: Vec<u32>,
    #[serde(skip)]
    pub reach: Reach,
}

/// An INSERT, or one branch of its union.
///
/// A row's *own time* is that of its latest event, or the last millisecond of its window. It does not depend on how long the
/// row waits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Outlet {
    /// Identifies when rows are written. It is 0 if they are written on arrival.
    pub timing: u32,
    /// The least and the greatest distance from a row's own time to the watermark that writes it.
    pub lag: (i64, i64),
    /// Whether some rows wait for a time-out.
    pub has_timeout: bool,
    /// Identifies the windows or sessions that its rows stand for. It is 0 for records.
    pub subject: u32,
    pub(super) target: u32,
    /// Identifies its rows after the last steps, its rows before them, and its columns.
    pub(super) likeness: [u32; 3],
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) branches: Vec<Branch>,
    #[serde(skip)]
    pub(super) shift: i64,
    #[serde(skip)]
    pub(super) reach: Reach,
    #[serde(skip)]
    is_window: bool,
    #[serde(skip)]
    pub(super) has_record_branch: bool,
    #[serde(skip)]
    salting: Option<u32>,
}

/// With [`Output::origin`], what identifies a row in every version of its rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RowIdentity {
    /// An index in [`Outline::outlets`].
    pub outlet: usize,
    pub own_time: i64,
    pub has_waited: bool,
    /// Whether rows with another own time are other rows.
    pub is_window: bool,
    /// For a pair or a match, how its other records are hashed, and that hash.
    pub others: Option<(u32, u32)>,
}

/// Rows on their way to an operator, and the delay of the operator that they come from.
type Feed = (Rows, Option<i64>);

struct Builder<'a> {
    rule: &'a Rule,
    lookups: &'a [String],
    outline: Outline,
}

fn label(kind: &Kind, key: &[Expr]) -> String {
    let key = Vec::from_iter(
        key.iter()
            .map(ToString::to_string)
            .filter(|text| !text.is_empty()),
    );
    let kind = kind.name().trim_start_matches("a ");
    match key.is_empty() {
        true => kind.to_owned(),
        false => format!("{kind} by {:.60}", key.join(", ")),
    }
}

/// Identifies the event time of an input's records. Declaring the type of its column does not change it.
fn time_name(rule: &Rule, table: &InputTable, rows: &Rows) -> u64 {
    match table.time {
        Some(index) if table.derived.iter().all(|(derived, _)| *derived != index) => {
            let column = &table.source.columns[index];
            let has_seconds = rule.settings().epoch_seconds && !column.ty.is_temporal();
            hash(&column.path.join("\0"), [has_seconds.into()])
        }
        time => rows.values[time.unwrap_or(table.source.width())].name,
    }
}

/// Unites the feeds of one side of an operator.
fn queue(feeds: &[Feed], delay: i64) -> (Rows, Queue) {
    let (mut rows, mut id, mut reach) = (Rows::default(), 0_u64, Reach::default());
    for (feed, from) in feeds {
        // An operator with the same clock passes on only rows that are due at once.
        if from.is_none_or(|from| from < delay || feed.is_ahead) {
            let parts = [feed.id, feed.values[0].name, feed.is_ahead.into()];
            id = id.wrapping_add(hash(
                "queue",
                parts.into_iter().chain(from.map(i64::cast_unsigned)),
            ));
            reach.add(&feed.reach_of(usize::MAX).further(Need::of(delay)));
        }
        rows.unite(feed);
    }
    if let [(only, _)] = feeds {
        rows = only.clone();
    }
    let columns = names(&rows.values)
        .filter(|_| id != 0)
        .map(|name| name as u32)
        .collect();
    (rows, Queue { id, columns, reach })
}

impl Builder<'_> {
    /// `pace` is `None` for rows that are written on arrival. `source` identifies the rows before the last steps.
    fn outlet(&self, sink: usize, rows: &Rows, source: u64, pace: Option<(Pace, u64)>) -> Outlet {
        let timing = pace.map_or(0, |(pace, time)| {
            let parts = [
                pace.least.cast_unsigned(),
                pace.wait,
                if pace.least > 0 { time } else { 0 },
            ];
            hash("timing", parts) as u32 | 1
        });
        let (pace, _) = pace.unwrap_or_default();
        let topics = self
            .outline
            .inputs
            .iter()
            .map(|input| u64::from(input.topic));
        let fields = self.rule.fields(sink).iter().map(|field| match field {
            Field::Named { name, value } => hash(
                &format!("{name} {}", value.as_literal().cloned().unwrap_or_default()),
                [],
            ),
            Field::All(_) => 0,
        });
        Outlet {
            timing,
            lag: (pace.least, pace.least.saturating_add(pace.spread)),
            has_timeout: pace.wait != 0,
            subject: rows.subject as u32,
            target: hash(self.rule.targets().get(sink).map_or("", String::as_str), []) as u32,
            likeness: [rows.id, source, hash("fields", fields)].map(|id| id as u32),
            branches: rows.branches.clone(),
            shift: pace.shift,
            reach: rows.reach_of(usize::MAX),
            is_window: rows.is_window,
            has_record_branch: rows.has_record_branch,
            salting: rows
                .has_pairs
                .then(|| hash("salting", topics.chain([rows.salting])) as u32),
        }
    }

    /// Operators are added last to first.
    fn operator(
        &mut self,
        plan: &flow::Operator,
        name: String,
        inputs: &[Rows],
        queues: Vec<Queue>,
    ) -> Traced {
        let traced = trace(plan, inputs);
        let operator = Operator {
            name,
            id: traced.id,
            rows: hash("rows", inputs.iter().map(|rows| rows.id)) as u32,
            limits: traced.limits,
            queues,
            has_origins: matches!(
                plan.kind,
                Kind::Window(_) | Kind::Interval(_) | Kind::Pattern(_)
            ),
            reach: traced.reach.further(Need::of(plan.delay)),
        };
        self.outline.operators.insert(0, operator);
        traced
    }

    fn flow(&mut self, flow: &Flow) {
        let mut feeds: Vec<[Vec<Feed>; 2]> = vec![Default::default(); flow.operators.len()];
        let mut labels = vec![String::new(); flow.operators.len()];
        for (number, pipe) in flow.pipes().enumerate() {
            let (mut rows, source, from) = match flow.scans.get(number) {
                Some(scan) => (
                    Rows::of(self.rule, scan.input),
                    self.outline.inputs[scan.input].topic.into(),
                    None,
                ),
                None => {
                    let (index, sides) = (feeds.len() - 1, feeds.pop().unwrap_or_default());
                    let (plan, sides) = (
                        &flow.operators[index],
                        sides.iter().filter(|side| !side.is_empty()),
                    );
                    let (inputs, queues): (Vec<_>, _) =
                        sides.map(|side| queue(side, plan.delay)).unzip();
                    let traced = self.operator(plan, labels[index].clone(), &inputs, queues);
                    (
                        traced.output,
                        hash(&labels[index], []),
                        Some((plan.delay, (traced.pace, inputs[0].values[0].name))),
                    )
                }
            };
            let is_written = matches!(pipe.target, Target::Sink(_));
            for step in &pipe.steps {
                let id = rows.id;
                if let Step::Branch(number) = step {
                    rows.enter_union(*number, source);
                }
                rows.apply(step, self.rule, self.lookups);
                // The branches of an output can change places.
                if is_written && matches!(step, Step::Branch(_)) {
                    rows.id = id;
                }
            }
            let (delay, pace) = from.unzip();
            match pipe.target {
                Target::Sink(sink) => {
                    let outlet = self.outlet(sink, &rows, source, pace);
                    self.outline.outlets.push(outlet);
                }
                Target::Operator(index, side) => {
                    if let (0, Some(Step::Project(values))) = (side, pipe.steps.last()) {
                        let plan = &flow.operators[index];
                        labels[index] = label(&plan.kind, &values[1..=plan.keys]);
                    }
                    feeds[index][usize::from(side)].push((rows, delay));
                }
            }
        }
    }

    /// Describes the stage as the operator that a flow would have for it.
    fn single(&mut self) {
        let (rule, plan) = (self.rule, self.rule.plan());
        let (mut rows, mut pace) = (Rows::of(rule, 0), None);
        let mut source = self.outline.inputs[0].topic.into();
        plan.before
            .iter()
            .for_each(|step| rows.apply_basic(step, rule, self.lookups));
        if let Some(stage) = &plan.stage {
            let (Stage::Over(Over { stored, .. }) | Stage::Window(Window { stored, .. })) = stage;
            let time = rows.values[plan.time.unwrap_or(plan.input.width())].clone();
            let mut head = vec![time.clone()];
            head.extend(
                stage
                    .key()
                    .iter()
                    .chain(stored)
                    .map(|value| rows.value(value)),
            );
            self.outline.inputs[0].route =
                hash("route", names(&head[1..=stage.key().len()])) as u32;
            let (kind, added) = match stage {
                Stage::Over(over) => {
                    let frames = Frames {
                        over: over.clone(),
                        gathers: Vec::new(),
                        history: plan.history,
                        ttl: rule.settings().ttl_ms,
                    };
                    (Kind::Over(frames), head.len())
                }
                Stage::Window(window) => {
                    rows.values.clear();
                    let window = Aggregation {
                        span: Span::Window(window.kind),
                        aggregates: window.aggregates.clone(),
                        gathers: Vec::new(),
                    };
                    (Kind::Window(window), 0)
                }
            };
            rows.values.splice(..0, head);
            let (name, pipe) = (
                label(&kind, stage.key()),
                Pipe {
                    steps: Vec::new(),
                    target: Target::Sink(0),
                },
            );
            let operator = flow::Operator {
                kind,
                keys: stage.key().len(),
                order: Vec::new(),
                delay: 0,
                pipe,
            };
            source = hash(&name, []);
            let traced = self.operator(&operator, name, &[rows], Vec::new());
            (rows, pace) = (
                traced.output,
                rule.waits_for_watermark()
                    .then_some((traced.pace, time.name)),
            );
            rows.values.drain(..added);
        }
        plan.after
            .iter()
            .for_each(|step| rows.apply_basic(step, rule, self.lookups));
        let outlet = self.outlet(0, &rows, source, pace);
        self.outline.outlets.push(outlet);
    }
}

impl Outline {
    /// `lookups` has the topic of each lookup table.
    pub fn of(rule: &Rule, lookups: &[String]) -> Outline {
        let inputs = rule
            .program()
            .inputs
            .iter()
            .enumerate()
            .map(|(input, table)| {
                let rows = Rows::of(rule, input);
                let route = rule.flow().and_then(|flow| flow.routes[input].as_ref());
                Input {
                    topic: rows.id as u32,
                    time: time_name(rule, table, &rows) as u32,
                    route: rows.combined("route", route).name as u32,
                }
            });
        let outline = Outline {
            is_flow: rule.program().is_flow(),
            inputs: inputs.collect(),
            ..Outline::default()
        };
        let mut builder = Builder {
            rule,
            lookups,
            outline,
        };
        match rule.flow() {
            Some(flow) => builder.flow(flow),
            None => builder.single(),
        }
        builder.outline
    }

    pub fn outlets(&self) -> &[Outlet] {
        &self.outlets
    }

    /// `output` is a row of this outline's rule.
    pub fn identify(&self, output: &Output) -> RowIdentity {
        let from = Provenance::decode(&output.group)
            .filter(|_| self.is_flow)
            .unwrap_or_default();
        let outlet = &self.outlets[from.outlet];
        RowIdentity {
            outlet: from.outlet,
            own_time: output
                .time
                .saturating_sub(from.waited)
                .saturating_sub(outlet.shift),
            has_waited: from.waited > 0,
            is_window: outlet.is_window,
            others: outlet.salting.map(|salting| (salting, from.salt as u32)),
        }
    }
}
