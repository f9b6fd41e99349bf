//! The topics that a connector reads and writes, according to its configuration.

use ottla_connect::config::Props;
use ottla_connect_rules::sql;
use serde::{Deserialize, Serialize};

use crate::ingest;
use crate::registry::{Class, any_class};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Flow {
    pub inputs: Vec<String>,
    /// `topics.regex`
    pub input_pattern: Option<String>,
    /// The topics of a rule's lookup tables.
    pub lookups: Vec<String>,
    pub outputs: Vec<String>,
    pub late_topic: Option<String>,
    pub dead_letter_topic: Option<String>,
    /// The consumer group that holds the offsets of the inputs.
    pub group: Option<String>,
}

impl Flow {
    /// A rule whose statement does not compile has no lookups and no outputs.
    pub fn of(name: &str, config: &Props) -> Flow {
        let config = &super::classes::effective(config);
        let get = |key: &str| {
            let value = config.get(key).map(|value| value.trim().to_owned());
            value.filter(|value| !value.is_empty())
        };
        let topics = get("topics").unwrap_or_default();
        let topics = topics.split(',').map(str::trim).filter(|t| !t.is_empty());
        let mut flow = Flow {
            inputs: topics.map(str::to_owned).collect(),
            input_pattern: get("topics.regex"),
            dead_letter_topic: get("errors.deadletterqueue.topic.name"),
            ..Flow::default()
        };
        if flow.inputs.is_empty() && flow.input_pattern.is_none() {
            flow.outputs = ingest::topics(config);
            return flow;
        }
        flow.group = get("consumer.override.group.id").or_else(|| Some(format!("connect-{name}")));
        if let Ok(Class::Sql) = any_class(config)
            && let Ok(rule) = sql::keys::Config::of(config)
        {
            flow.lookups = rule.tables.into_iter().map(|table| table.topic).collect();
            flow.outputs = rule.rule.targets().to_vec();
            flow.outputs.dedup();
            flow.late_topic = rule.late_topic;
        }
        flow
    }
}
