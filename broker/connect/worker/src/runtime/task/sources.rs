//! The identity of the topics that a task reads, and whether it still holds.
//!
//! librdkafka follows a re-created topic without telling the application. The task therefore confirms the topic ids
//! before it hands records to the sink and before it commits.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_client::Backoff;
use ottla_connect::sink::TopicPartition;
use ottla_connect_sdk::clients::brokers::{BrokerError, Brokers, Described};

/// How long a request that an assignment depends on is retried.
const RETRY_FOR: Duration = Duration::from_secs(30);

pub struct Sources {
    /// `None` if this client cannot use the consumer's security settings. Identities are then unknown.
    brokers: Option<Brokers>,
    cluster_id: Option<String>,
    topic_ids: HashMap<Arc<str>, String>,
    /// When the request that last confirmed the ids was sent.
    confirmed: Option<Instant>,
    /// Topics that existed, and that the last confirmation did not find.
    pub missing: HashSet<Arc<str>>,
    /// Topics that now have another id.
    pub recreated: HashSet<Arc<str>>,
    /// Whether the addresses now lead to another cluster.
    pub moved: bool,
}

fn retried<T>(mut request: impl FnMut() -> Result<T, BrokerError>) -> Result<T, BrokerError> {
    let began = Instant::now();
    let mut backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));
    loop {
        match request() {
            Err(error) if !error.is_denied() && began.elapsed() < RETRY_FOR => {
                std::thread::sleep(backoff.next_delay());
            }
            outcome => return outcome,
        }
    }
}

impl Sources {
    pub fn new(brokers: Option<Brokers>) -> Sources {
        Sources {
            brokers,
            cluster_id: None,
            topic_ids: HashMap::new(),
            confirmed: None,
            missing: HashSet::new(),
            recreated: HashSet::new(),
            moved: false,
        }
    }

    /// `None` if it cannot be known.
    pub fn has_had_members(&mut self, group: &str) -> Result<Option<bool>, BrokerError> {
        let brokers = self.brokers.as_mut();
        brokers.map(|b| b.has_had_members(group)).transpose()
    }

    /// Describes newly assigned topics, and watches them from now on.
    pub fn watch(&mut self, topics: &BTreeSet<Arc<str>>) -> Result<Described, BrokerError> {
        let Some(brokers) = &mut self.brokers else {
            return Ok(Described::default());
        };
        let described = retried(|| brokers.describe(topics.iter().map(|t| &**t)))?;
        for topic in topics {
            // Empty until a broker that lags behind has heard of the topic.
            self.topic_ids.entry(topic.clone()).or_default();
        }
        self.compare(&described);
        Ok(described)
    }

    /// The current epochs of the partitions that have a leader. Empty, with a warning, if no broker answers.
    pub fn leader_epochs(&mut self, topics: &BTreeSet<Arc<str>>) -> HashMap<TopicPartition, i32> {
        let Some(brokers) = &mut self.brokers else {
            return HashMap::new();
        };
        let described = retried(|| brokers.describe(topics.iter().map(|t| &**t)));
        let described = described.unwrap_or_else(|error| {
            tracing::warn!("could not check the assigned partitions for new leaders: {error}");
            Described::default()
        });
        let leaders = described.leaders.into_iter();
        leaders.map(|(tp, leader)| (tp, leader.epoch)).collect()
    }

    /// Where these leader epochs end. A leader that does not answer is skipped, with a warning.
    pub fn epoch_ends(&mut self, epochs: &[(TopicPartition, i32)]) -> HashMap<TopicPartition, i64> {
        let Some(brokers) = self.brokers.as_mut().filter(|_| !epochs.is_empty()) else {
            return HashMap::new();
        };
        let topics: BTreeSet<&str> = epochs.iter().map(|(tp, _)| &*tp.topic).collect();
        let ends = retried(|| {
            let described = brokers.describe(topics.iter().copied())?;
            brokers.epoch_ends(&described, epochs)
        });
        ends.unwrap_or_else(|error| {
            tracing::warn!("could not check the committed offsets for log truncation: {error}");
            HashMap::new()
        })
    }

    /// Asks for the ids again, unless they were confirmed within `age`.
    pub fn confirm(&mut self, age: Duration) -> Result<(), BrokerError> {
        let fresh = self.confirmed.is_some_and(|at| at.elapsed() < age);
        let brokers = self.brokers.as_mut();
        let Some(brokers) = brokers.filter(|_| !fresh && !self.topic_ids.is_empty()) else {
            return Ok(());
        };
        let asked = Instant::now();
        let described = brokers.describe(self.topic_ids.keys().map(|t| &**t))?;
        self.compare(&described);
        let known = self.topic_ids.iter().filter(|(_, id)| !id.is_empty());
        let missing = known.filter(|(topic, _)| described.unknown.contains(&***topic));
        self.missing = missing.map(|(topic, _)| topic.clone()).collect();
        self.confirmed = Some(asked);
        Ok(())
    }

    /// Stops watching the re-created topics, and returns them.
    pub fn take_recreated(&mut self) -> HashSet<Arc<str>> {
        let recreated = std::mem::take(&mut self.recreated);
        self.topic_ids.retain(|topic, _| !recreated.contains(topic));
        recreated
    }

    pub fn has_changed(&self) -> bool {
        self.moved || !self.recreated.is_empty()
    }

    /// A deleted topic counts as changed only once it is re-created with another id.
    fn compare(&mut self, described: &Described) {
        if let Some(now) = &described.cluster_id {
            self.moved |= self.cluster_id.get_or_insert_with(|| now.clone()) != now;
        }
        for (topic, known) in &mut self.topic_ids {
            match described.topic_ids.get(&**topic) {
                Some(now) if known.is_empty() => known.clone_from(now),
                Some(now) if now != known => self.recreated.extend([topic.clone()]),
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each response is a cluster id and the id of topic `t`, either of which can be empty.
    fn after(responses: &str) -> Sources {
        let mut sources = Sources::new(None);
        sources.topic_ids.insert("t".into(), String::new());
        for response in responses.split(' ') {
            let (cluster, topic) = response.split_once('/').unwrap();
            let given = |id: &str| (!id.is_empty()).then(|| id.to_owned());
            let topic_ids = given(topic).map(|id| ("t".to_owned(), id));
            sources.compare(&Described {
                cluster_id: given(cluster),
                topic_ids: topic_ids.into_iter().collect(),
                ..Described::default()
            });
        }
        sources
    }

    #[test]
    fn only_another_id_shows_that_a_topic_or_the_cluster_has_changed() {
        for (responses, moved, recreated) in [
            ("c/a c/a", false, false),
            ("/ c/ c/a /a", false, false),
            ("c/a c/ c/a", false, false),
            ("c/a c/ c/b", false, true),
            ("c/ c/a c/b c/a", false, true),
            ("c/a d/a c/a", true, false),
        ] {
            let sources = after(responses);
            let found = (sources.moved, sources.recreated.contains("t"));
            assert_eq!(found, (moved, recreated), "{responses}");
            assert_eq!(sources.has_changed(), moved || recreated);
        }
    }

    #[test]
    fn a_recreated_topic_is_reported_once() {
        let mut sources = after("c/a c/b");
        assert!(sources.take_recreated().contains("t"));
        sources.compare(&Described {
            topic_ids: HashMap::from([("t".to_owned(), "b".to_owned())]),
            ..Described::default()
        });
        assert!(!sources.has_changed());
    }
}
