//! The topics that a connector's configuration selects.

use std::sync::{Arc, Mutex};

use ottla_connect::config::{Props, whole_regex};
use ottla_connect::error::ConnectError;

#[derive(Clone)]
pub enum Subscription {
    Topics(Vec<String>),
    /// Matched against the names of topics here, because patterns are Java's.
    Pattern(regex::Regex),
}

/// What a task last subscribed to on this worker. It outlives the task, so that the next one can tell a topic that
/// the configuration has added from one that was created in between.
pub type LastSubscription = Arc<Mutex<Option<Subscription>>>;

impl Subscription {
    pub fn of(props: &Props) -> Result<Subscription, ConnectError> {
        let topics = props.get("topics").map_or("", String::as_str);
        let topics = topics.split(',').map(str::trim).filter(|t| !t.is_empty());
        let topics: Vec<_> = topics.map(str::to_owned).collect();
        // As in librdkafka, a name that starts with ^ is a pattern.
        if topics.iter().any(|topic| topic.starts_with('^')) {
            let patterns = topics.iter().map(|topic| match topic.starts_with('^') {
                true => format!("(?:{topic})"),
                false => format!("^{}$", regex::escape(topic)),
            });
            let pattern = regex::Regex::new(&Vec::from_iter(patterns).join("|"));
            return pattern
                .map(Subscription::Pattern)
                .map_err(|e| ConnectError::config(format!("topics: {e}")));
        }
        if !topics.is_empty() {
            return Ok(Subscription::Topics(topics));
        }
        let pattern = whole_regex(props.get("topics.regex").map_or("", String::as_str));
        let pattern = pattern.map_err(|e| ConnectError::config(format!("topics.regex: {e}")))?;
        Ok(Subscription::Pattern(pattern))
    }

    pub fn includes(&self, topic: &str) -> bool {
        match self {
            Subscription::Topics(topics) => topics.iter().any(|t| t == topic),
            Subscription::Pattern(pattern) => pattern.is_match(topic),
        }
    }
}
