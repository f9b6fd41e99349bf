//! Which topics and groups of a source belong to a link.

use ottla_proto::limits::LINK_PATTERN_BYTES;
use ottla_proto::links::LinkDefinition;
use ottla_proto::metadata::is_internal_topic;
use regex::Regex;

/// Topics in which a source's brokers keep their own state.
const BROKER_TOPICS: [&str; 4] = [
    "__amazon_msk_canary",
    "__cluster_metadata",
    "__redpanda",
    "__remote_log_metadata",
];

/// Matches whole names.
pub(super) struct Pattern(Regex);

impl Pattern {
    pub fn new(option: &str, text: &str) -> Result<Pattern, String> {
        if text.len() > LINK_PATTERN_BYTES {
            return Err(format!(
                "{option} is longer than {LINK_PATTERN_BYTES} bytes."
            ));
        }
        // Checked alone first: `a)|(b` is valid only inside the group.
        let whole = Regex::new(text).and_then(|_| Regex::new(&format!("^(?:{text})$")));
        let invalid = |error| format!("{option} is not a regular expression: {error}");
        whole.map(Pattern).map_err(invalid)
    }

    /// Without a text, it matches every name.
    pub fn of_topics(text: Option<&str>) -> Result<Pattern, String> {
        Pattern::new("--topics", text.unwrap_or(".*"))
    }

    pub fn matches(&self, name: &str) -> bool {
        self.0.is_match(name)
    }
}

pub(super) struct Selection {
    topics: Pattern,
    excluded: Pattern,
    pub groups: Pattern,
}

impl Selection {
    pub fn of(definition: &LinkDefinition) -> Result<Selection, String> {
        Ok(Selection {
            topics: Pattern::new("--topics", &definition.topics)?,
            excluded: Pattern::new("--exclude-topics", &definition.excluded_topics)?,
            groups: Pattern::new("--groups", &definition.groups)?,
        })
    }

    pub fn has_topic(&self, name: &str) -> bool {
        let is_internal =
            is_internal_topic(name) || BROKER_TOPICS.iter().any(|t| name.starts_with(t));
        !is_internal && self.topics.matches(name) && !self.excluded.matches(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_whole_names_and_never_the_topics_of_brokers() {
        let definition = LinkDefinition {
            topics: "orders|_.*".into(),
            excluded_topics: "_tmp".into(),
            ..LinkDefinition::default()
        };
        let selection = Selection::of(&definition).unwrap();
        let names = [
            "orders",
            "orders2",
            "_schemas",
            "_tmp",
            "__consumer_offsets",
            "__remote_log_metadata",
        ];
        let selected = Vec::from_iter(names.into_iter().filter(|name| selection.has_topic(name)));
        assert_eq!(selected, ["orders", "_schemas"]);
        assert!(!selection.groups.matches("billing"));
        assert!(Pattern::new("--topics", "a)|(b").is_err());
    }
}
