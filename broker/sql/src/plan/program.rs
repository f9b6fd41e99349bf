//! A compiled script.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::flow::Flow;
use super::{Plan, Source};
use crate::expr::Expr;
use crate::model::Model;

/// What a script is compiled with, beside its catalog.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Environment {
    /// By name. A rule with a model that is missing here can be examined, but fails on every record.
    pub models: BTreeMap<String, Arc<dyn Model>>,
    /// The time to live of the state. It replaces the script's.
    pub ttl_ms: Option<i64>,
}

/// A checked script.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Program {
    /// For a rule with several stages, only the first input and target, the lookup tables, the identifiers and the
    /// history.
    pub plan: Plan,
    /// The tables that are read as streams.
    pub inputs: Vec<InputTable>,
    /// One for each INSERT.
    pub sinks: Vec<Sink>,
    /// By table, the topics that CREATE TABLE names.
    pub topics: BTreeMap<String, String>,
    /// The connector keys that stand for the script's settings and options.
    pub keys: BTreeMap<String, String>,
    /// Sentences about the settings and options that have no effect.
    pub notes: Vec<String>,
    pub(crate) flow: Option<Arc<Flow>>,
}

impl Program {
    /// Whether it needs more than one input, one stage of OVER or a window, and one output.
    pub fn is_flow(&self) -> bool {
        self.flow.is_some()
    }

    /// Whether it calls a model at an endpoint.
    pub fn has_remote_model(&self) -> bool {
        self.flow
            .as_ref()
            .is_some_and(|flow| flow.has_remote_model())
    }

    /// Whether it keeps state.
    pub fn is_stateful(&self) -> bool {
        self.plan.stage.is_some() || self.flow.as_ref().is_some_and(|flow| flow.is_stateful)
    }
}

impl From<Plan> for Program {
    fn from(plan: Plan) -> Program {
        Program {
            inputs: vec![InputTable {
                source: plan.input.clone(),
                time: plan.time,
                derived: Vec::new(),
            }],
            sinks: vec![Sink {
                table: plan.target.clone(),
                key: None,
            }],
            topics: BTreeMap::new(),
            keys: BTreeMap::new(),
            notes: Vec::new(),
            flow: None,
            plan,
        }
    }
}

/// A table that is read as a stream.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct InputTable {
    pub source: Source,
    /// As [`Plan::time`].
    pub time: Option<usize>,
    /// By index, the columns that are not fields of the record's value. A computed one is last.
    pub(crate) derived: Vec<(usize, Derived)>,
}

#[derive(Clone, Debug)]
pub(crate) enum Derived {
    /// A field of the record key, or all of it as text.
    Key(Option<String>),
    Headers,
    Topic,
    Partition,
    Offset,
    Timestamp,
    IsTombstone,
    Computed(Expr),
}

/// Where the rows of an INSERT go.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Sink {
    /// `None` for a query without INSERT INTO.
    pub table: Option<String>,
    /// `None` stands for the key of the plan's stage.
    pub(crate) key: Option<RecordKey>,
}

#[derive(Clone, Debug)]
pub(crate) enum RecordKey {
    /// Separated by commas. Without values, the record has no key.
    Text(Vec<Expr>),
    Object(Vec<(String, Expr)>),
}

impl RecordKey {
    pub fn values(&self) -> Vec<&Expr> {
        match self {
            RecordKey::Text(values) => values.iter().collect(),
            RecordKey::Object(fields) => fields.iter().map(|(_, value)| value).collect(),
        }
    }

    pub fn map(&self, map: impl Fn(&Expr) -> Expr) -> RecordKey {
        match self {
            RecordKey::Text(values) => RecordKey::Text(values.iter().map(map).collect()),
            RecordKey::Object(fields) => {
                let fields = fields
                    .iter()
                    .map(|(name, value)| (name.clone(), map(value)));
                RecordKey::Object(fields.collect())
            }
        }
    }
}
