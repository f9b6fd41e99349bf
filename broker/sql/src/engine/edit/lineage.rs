//! Follows rows through the stateless steps, and names each value by how it is computed.
//!
//! A name does not depend on aliases, on positions or on the other columns. Names are stored, so they must not change.

use sha2::{Digest, Sha256};

use super::unions::Branch;
use super::{Need, lookup_bit};
use crate::engine::Rule;
use crate::expr::Expr;
use crate::plan::flow::{Span, Step};
use crate::plan::program::Derived;
use crate::plan::{self, Source, WindowKind};

pub(super) fn hash(text: &str, parts: impl IntoIterator<Item = u64>) -> u64 {
    let mut digest = Sha256::new().chain_update(text).chain_update([0]);
    for part in parts {
        digest.update(part.to_be_bytes());
    }
    let digest = digest.finalize();
    u64::from_be_bytes(std::array::from_fn(|index| digest[index]))
}

pub(super) fn span_name(span: Span) -> u64 {
    let (text, numbers) = match span {
        Span::Window(WindowKind::Tumble { size, offset }) => ("hop", [size, size, offset]),
        Span::Window(WindowKind::Hop {
            slide,
            size,
            offset,
        }) => ("hop", [slide, size, offset]),
        Span::Window(WindowKind::Session { gap }) => ("session", [gap, 0, 0]),
        Span::Cumulate { step, size, offset } => ("cumulate", [step, size, offset]),
    };
    hash(text, numbers.map(i64::cast_unsigned))
}

/// For each input, the history from which something can be computed again.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Reach(pub Vec<Option<Need>>);

impl Reach {
    pub fn add(&mut self, other: &Reach) {
        self.0.resize(self.0.len().max(other.0.len()), None);
        for (own, other) in self.0.iter_mut().zip(&other.0) {
            *own = Need::greater(*own, *other);
        }
    }

    /// The history of something that reads this much of its past.
    pub fn further(&self, more: Need) -> Reach {
        self.map(|need| Need {
            millis: need.millis.saturating_add(more.millis),
            lookup_ms: match need.lookups {
                0 => 0,
                _ if more.has_rows || more.is_table => i64::MAX,
                _ => need.lookup_ms.saturating_add(more.millis),
            },
            ..need.or(more)
        })
    }

    /// A row that has yet to be evaluated or written may see a table's current rows.
    pub fn without_current_lookups(&self) -> Reach {
        self.map(|need| match need.lookup_ms {
            0 => Need { lookups: 0, ..need },
            _ => need,
        })
    }

    fn map(&self, change: impl Fn(Need) -> Need) -> Reach {
        Reach(self.0.iter().map(|need| need.map(&change)).collect())
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Value {
    pub name: u64,
    /// In addition to that of its row.
    pub reach: Reach,
    /// For a time attribute, how far it is after the row's own time.
    pub shift: i64,
}

impl Value {
    pub fn named(name: u64) -> Value {
        Value {
            name,
            ..Value::default()
        }
    }
}

pub(super) fn names(values: &[Value]) -> impl Iterator<Item = u64> {
    values.iter().map(|value| value.name)
}

/// The rows at one point of a rule.
#[derive(Clone, Debug, Default)]
pub(super) struct Rows {
    /// Identifies which rows there are. A stage that only appends values does not change it.
    pub id: u64,
    pub reach: Reach,
    pub values: Vec<Value>,
    /// Identifies the windows or sessions that the rows stand for. It is 0 for records.
    pub subject: u64,
    pub is_window: bool,
    /// Whether some are from a branch of a union, and stand for records whatever the subject is.
    pub has_record_branch: bool,
    /// Identifies the stages that have made the rows' salts.
    pub salting: u64,
    /// Whether rows with one latest record can be written at different times, or in different slices.
    pub has_pairs: bool,
    pub joins: u64,
    /// Whether a session, an interval join or a pattern has made them. Their time attribute can then differ from their own time.
    pub is_compound: bool,
    /// The branches of unions that they come from.
    pub branches: Vec<Branch>,
    /// Whether a row's time can be at or beyond the clock at which the last operator wrote it.
    pub is_ahead: bool,
}

fn columns(source: &Source, table: u64) -> impl Iterator<Item = Value> {
    let columns = source.columns.iter();
    let texts = columns.map(|column| format!("{}\0{}", column.path.join("\0"), column.ty));
    let texts = texts.chain(source.keep_all.then(|| "*".to_owned()));
    texts.map(move |text| Value::named(hash(&text, [table])))
}

impl Rows {
    /// The decoded records of an input.
    pub fn of(rule: &Rule, input: usize) -> Rows {
        let (table, id) = (
            &rule.program().inputs[input],
            hash(&rule.topics()[input], []),
        );
        let mut rows = Rows {
            id,
            reach: Reach(
                (0..=input)
                    .map(|at| (at == input).then(Need::default))
                    .collect(),
            ),
            values: columns(&table.source, id).collect(),
            ..Rows::default()
        };
        rows.values.push(Value::named(hash("timestamp", [id])));
        for (index, how) in &table.derived {
            rows.values[*index].name = match how {
                Derived::Computed(value) => rows.value(value).name,
                other => hash(&format!("{other:?}"), [rows.values[*index].name]),
            };
        }
        if let Some(time) = table.time.map(|index| &mut rows.values[index]) {
            time.name = hash("time", [time.name, rule.settings().epoch_seconds.into()]);
        }
        rows
    }

    pub fn value(&self, expr: &Expr) -> Value {
        if let Some(column) = expr.as_column() {
            return self.values[column].clone();
        }
        let text = expr.canonical(&|column| format!("${:x}", self.values[column].name));
        let mut value = Value::named(hash(&text, []));
        expr.for_each_column(&mut |column| {
            value.reach.add(&self.values[column].reach);
            // The only computed time attribute is the last millisecond of a window.
            value.shift = value.shift.max(self.values[column].shift - 1);
        });
        value
    }

    /// A value that depends on all these.
    pub fn combined<'a>(&self, text: &str, exprs: impl IntoIterator<Item = &'a Expr>) -> Value {
        let values = Vec::from_iter(exprs.into_iter().map(|expr| self.value(expr)));
        let mut combined = Value::named(hash(text, names(&values)));
        values
            .iter()
            .for_each(|value| combined.reach.add(&value.reach));
        combined
    }

    /// The history of the rows with their first `count` values.
    pub fn reach_of(&self, count: usize) -> Reach {
        let mut reach = self.reach.clone();
        self.values
            .iter()
            .take(count)
            .for_each(|value| reach.add(&value.reach));
        reach
    }

    /// Makes a value decide which rows there are. The order of such steps does not matter.
    fn select(&mut self, by: &Value) {
        self.id = self.id.wrapping_add(by.name);
        self.reach.add(&by.reach);
    }

    /// Appends the parts of a value.
    fn append(&mut self, whole: &Value, parts: impl IntoIterator<Item = u64>) {
        self.values.extend(parts.into_iter().map(|part| Value {
            name: hash("part", [whole.name, part]),
            ..whole.clone()
        }));
    }

    fn multiply(&mut self, by: &Value) {
        self.select(by);
        self.salting = hash("rows", [self.salting, by.name]);
        self.has_pairs = true;
    }

    /// `lookups` has the topic of each lookup table.
    pub fn apply_basic(&mut self, step: &plan::Step, rule: &Rule, lookups: &[String]) {
        let lookup = match step {
            plan::Step::Filter(condition) => {
                let terms = condition.conjuncts().iter();
                return terms.for_each(|term| self.select(&self.value(term)));
            }
            plan::Step::Lookup(lookup) => lookup,
        };
        let (table, width) = (&rule.plan().lookups[lookup.table], self.values.len());
        let topic = lookups.get(lookup.table).unwrap_or(&table.source.name);
        self.values.push(Value::named(hash(&table.key.name(), [])));
        self.values.extend(columns(&table.source, 0));
        let mut found = self.combined(topic, [&lookup.key].into_iter().chain(&lookup.condition));
        found.reach.add(&self.reach.map(|_| Need {
            lookups: lookup_bit(lookup.table),
            ..Need::RECENT
        }));
        let parts = self.values.split_off(width);
        self.append(&found, names(&parts));
        if !lookup.left {
            self.select(&found);
        }
    }

    pub fn apply(&mut self, step: &Step, rule: &Rule, lookups: &[String]) {
        match step {
            Step::Basic(step) => self.apply_basic(step, rule, lookups),
            Step::Project(values) => {
                self.values = values.iter().map(|value| self.value(value)).collect()
            }
            Step::Compute(values) => values
                .iter()
                .for_each(|value| self.values.push(self.value(value))),
            Step::Branch(number) => {
                self.multiply(&Value::named(hash("branch", [*number])));
                self.has_record_branch |= self.subject == 0;
            }
            Step::Now => self.values.push(Value::named(hash("now", [self.salting]))),
            Step::Watermark => self.values.push(Value::named(hash("watermark", []))),
            Step::Assign(span, time) => {
                let mut window = self.value(time);
                (window.name, window.shift) = (hash("assign", [window.name, span_name(*span)]), 1);
                self.multiply(&window);
                self.append(&window, 0..2);
                let values = self.values.iter_mut().map(|value| &mut value.reach);
                for reach in values.chain([&mut self.reach]) {
                    *reach = reach.further(Need::of(span.millis()));
                }
                (self.subject, self.is_window, self.is_ahead) = (window.name, true, true);
                self.has_record_branch = false;
            }
            Step::Unnest(unnest) => {
                let element =
                    self.combined(&format!("unnest {}", unnest.is_outer), [&unnest.value]);
                let fields = (0..).zip(&unnest.columns);
                let fields =
                    fields.map(|(index, (field, ty))| hash(&format!("{field:?} {ty}"), [index]));
                self.multiply(&element);
                self.append(&element, fields.chain([0]));
            }
            Step::Predict(predict) => {
                let outputs = (0..).zip(&predict.outputs);
                let outputs = outputs.map(|(index, ty)| hash(&ty.to_string(), [index]));
                self.append(&self.combined(&predict.name, &predict.inputs), outputs);
            }
        }
    }

    /// Adds a branch of a union. The order of the calls does not matter.
    pub fn unite(&mut self, other: &Rows) {
        self.values.resize(other.values.len(), Value::default());
        for (own, value) in self.values.iter_mut().zip(&other.values) {
            own.name = own
                .name
                .wrapping_add(hash("union", [other.salting, value.name]));
            own.reach.add(&value.reach);
            own.shift = own.shift.max(value.shift);
        }
        self.id = self.id.wrapping_add(hash("union", [other.id]));
        self.reach.add(&other.reach);
        self.subject = self.subject.max(other.subject);
        self.salting = self.salting.wrapping_add(other.salting);
        self.joins += other.joins;
        self.is_window |= other.is_window;
        self.has_record_branch |= other.has_record_branch;
        self.has_pairs |= other.has_pairs;
        self.is_compound |= other.is_compound;
        self.branches.extend(&other.branches);
    }
}
