//! The transforms of a connector, one after the other, each with the predicate it asks first.

use ottla_budget::{COMPILED, Lease};

use super::operand::Side;
use super::registry::{self, TransformClass};
use super::{Predicate, Transform};
use crate::config::tables::{NULL, REQUIRED, high, medium, text};
use crate::config::validate::Validation;
use crate::config::{
    ConfigValue, Definition, Kind, Problem, Props, Settings, settings_list, with_prefix,
};
use crate::data::SinkRecord;
use crate::error::ConnectError;

const TYPE: &str = "type";
const PREDICATE: &str = "predicate";
const NEGATE: &str = "negate";
/// Kafka's limit.
const TOPIC_BYTES_MAX: usize = 249;

/// Keys of every transform, besides its own.
const OF_TRANSFORM: &[Definition] = &[
    high(TYPE, Kind::Class, REQUIRED, "Class of the transformation."),
    medium(
        PREDICATE,
        Kind::String,
        NULL,
        "Alias of the predicate that decides whether the transformation is applied.",
    ),
    medium(
        NEGATE,
        Kind::Boolean,
        text("false"),
        "Whether it is applied where the predicate does not hold.",
    ),
];

const OF_PREDICATE: &[Definition] = &[high(TYPE, Kind::Class, REQUIRED, "Class of the predicate.")];

struct Step {
    class: String,
    transform: Box<dyn Transform>,
    predicate: Option<Predicate>,
    negate: bool,
}

#[derive(Default)]
pub struct Chain {
    steps: Vec<Step>,
    _memory: Option<Lease>,
}

/// A transform that failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failed {
    /// Its class, for the dead letter.
    pub class: String,
    pub error: ConnectError,
}

impl Chain {
    /// From the keys of a connector; all problems at once.
    pub fn build(props: &Props) -> Result<Chain, Vec<Problem>> {
        let mut problems = Vec::new();
        let mut steps = Vec::new();
        for alias in aliases(props, "transforms") {
            match step(props, &alias) {
                Ok(step) => steps.push(step),
                Err(error) => problems.push(Problem {
                    key: format!("transforms.{alias}.{TYPE}"),
                    message: error.to_string(),
                }),
            }
        }
        if problems.is_empty() {
            Ok(Chain {
                steps,
                _memory: None,
            })
        } else {
            Err(problems)
        }
    }

    /// As [`Chain::build`], for a task. Within a computation of the service budget, the chain counts until it is dropped.
    pub fn build_counted(props: &Props) -> Result<Chain, Vec<Problem>> {
        let memory = COMPILED.lease();
        let steps = memory.keep(|| Chain::build(props))?.steps;
        Ok(Chain {
            steps,
            _memory: Some(memory),
        })
    }

    pub fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    /// `None` if a transform drops the record.
    pub fn apply(&mut self, mut record: SinkRecord) -> Result<Option<SinkRecord>, Failed> {
        let mut router = None;
        for (at, step) in self.steps.iter_mut().enumerate() {
            let holds = step.predicate.as_ref().is_none_or(|p| p.test(&record));
            if holds == step.negate && (step.predicate.is_some() || step.negate) {
                continue;
            }
            let changed = step.transform.apply(record).map_err(|error| Failed {
                class: step.class.clone(),
                error,
            })?;
            match changed {
                Some(changed) => record = changed,
                None => return Ok(None),
            }
            if step.transform.routes_by_content() {
                router = Some(at);
            }
        }
        match router {
            Some(at) if record.topic != record.source && !is_safe_topic(&record.topic) => {
                Err(Failed {
                    class: self.steps[at].class.clone(),
                    error: ConnectError::data(format!(
                        "The topic taken from the record must start with a letter or digit and have at most \
                     {TOPIC_BYTES_MAX} of the characters a-z, A-Z, 0-9, '.', '_' and '-'"
                    )),
                })
            }
            _ => Ok(Some(record)),
        }
    }
}

/// A name that Kafka allows, so that it is one segment in a path. Destinations reserve names that start with
/// punctuation, as for system indices and an archive's manifests.
fn is_safe_topic(name: &str) -> bool {
    name.len() <= TOPIC_BYTES_MAX
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b))
}

fn aliases(props: &Props, key: &str) -> Vec<String> {
    settings_list(props.get(key).map_or("", String::as_str))
}

fn step(props: &Props, alias: &str) -> Result<Step, ConnectError> {
    let keys = with_prefix(props, &format!("transforms.{alias}."));
    let common = Settings::read(OF_TRANSFORM, &keys)?;
    let (class, side) = registry::transform(common.required_text(TYPE))?;
    let own = Settings::read(class.table, &keys)?;
    let predicate = match common.get(PREDICATE) {
        ConfigValue::String(alias) => Some(predicate(props, alias)?),
        _ => None,
    };
    let negate = common.boolean(NEGATE);
    if negate && predicate.is_none() {
        let message = format!("transforms.{alias}.negate needs transforms.{alias}.predicate");
        return Err(ConnectError::config(message));
    }
    Ok(Step {
        class: class_name(class, side),
        transform: (class.build)(side, &own)?,
        predicate,
        negate,
    })
}

fn class_name(class: &TransformClass, side: Side) -> String {
    match (class.sided, side) {
        (false, _) => class.class.to_owned(),
        (true, Side::Key) => format!("{}$Key", class.class),
        (true, Side::Value) => format!("{}$Value", class.class),
    }
}

fn predicate(props: &Props, alias: &str) -> Result<Predicate, ConnectError> {
    if !aliases(props, "predicates").iter().any(|a| a == alias) {
        let message = format!("No such predicate: {alias}; it must be one of \"predicates\"");
        return Err(ConnectError::config(message));
    }
    let keys = with_prefix(props, &format!("predicates.{alias}."));
    let common = Settings::read(OF_PREDICATE, &keys)?;
    let class = registry::predicate(common.required_text(TYPE))?;
    (class.build)(&Settings::read(class.table, &keys)?)
}

/// Checks all keys of transforms and predicates, each alias a group of its own.
pub fn validate(v: &mut Validation<'_>, props: &Props) {
    for alias in aliases(props, "transforms") {
        let prefix = format!("transforms.{alias}.");
        let group = format!("Transforms: {alias}");
        v.table(&prefix, OF_TRANSFORM, Some(&group));
        let class = props.get(&format!("{prefix}{TYPE}"));
        match class.map(|class| registry::transform(class)) {
            Some(Ok((class, _))) => v.table(&prefix, class.table, Some(&group)),
            Some(Err(error)) => {
                v.error(&format!("{prefix}{TYPE}"), error.to_string());
                v.pass(&prefix);
            }
            None => v.pass(&prefix),
        }
    }
    for alias in aliases(props, "predicates") {
        let prefix = format!("predicates.{alias}.");
        let group = format!("Predicates: {alias}");
        v.table(&prefix, OF_PREDICATE, Some(&group));
        match props
            .get(&format!("{prefix}{TYPE}"))
            .map(|class| registry::predicate(class))
        {
            Some(Ok(class)) => v.table(&prefix, class.table, Some(&group)),
            Some(Err(error)) => {
                v.error(&format!("{prefix}{TYPE}"), error.to_string());
                v.pass(&prefix);
            }
            None => v.pass(&prefix),
        }
    }
    // What only several keys together get wrong, unless one of them has an error of its own.
    for alias in aliases(props, "transforms") {
        let prefix = format!("transforms.{alias}.");
        if v.errors(&prefix).chain(v.errors("predicates.")).count() == 0
            && let Err(error) = step(props, &alias)
        {
            v.error(&format!("{prefix}{TYPE}"), error.to_string());
        }
    }
}
