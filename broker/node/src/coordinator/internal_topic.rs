//! A coordinator's topic, which is created when a client first looks for the coordinator.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::error::ResponseError;
use ottla_proto::limits::{OFFSETS_TOPIC_RETRY_MS, OFFSETS_TOPIC_WAIT_MS};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout_at};

use super::CoordinatorError;
use crate::controller_client::Controllers;
use crate::partitions::topics::{ServedTopic, Topics};

/// An internal topic, and how log lines refer to it.
#[derive(Clone, Copy)]
pub struct Names {
    pub topic: &'static str,
    /// What is unavailable without the topic, in the plural.
    pub serves: &'static str,
    pub replication_factor_key: &'static str,
}

pub struct InternalTopic {
    pub names: Names,
    topics: Arc<Topics>,
    controllers: Arc<Controllers>,
    /// One creation at a time.
    failures: Mutex<Failures>,
}

#[derive(Default)]
struct Failures {
    last_at_ms: Option<i64>,
    /// The reasons that were logged. Clients retry for ever, and each reason is logged once.
    logged: BTreeSet<String>,
}

impl InternalTopic {
    pub fn new(names: Names, topics: Arc<Topics>, controllers: Arc<Controllers>) -> InternalTopic {
        InternalTopic {
            names,
            topics,
            controllers,
            failures: Mutex::default(),
        }
    }

    pub fn get(&self) -> Option<Arc<ServedTopic>> {
        self.topics.by_name(self.names.topic).ok()
    }

    /// The topic, made if there is none. Clients ask again and again: after a failure they are
    /// answered at once for a while.
    pub async fn ensure(&self, now_ms: i64) -> Result<Arc<ServedTopic>, CoordinatorError> {
        if let Some(topic) = self.get() {
            return Ok(topic);
        }
        let mut failures = self.failures.lock().await;
        if let Some(topic) = self.get() {
            return Ok(topic);
        }
        let soon = |failed: i64| (failed..failed + OFFSETS_TOPIC_RETRY_MS).contains(&now_ms);
        if failures.last_at_ms.is_some_and(soon) {
            return Err(CoordinatorError::NotAvailable);
        }
        let (name, serves) = (self.names.topic, self.names.serves);
        match self.create().await {
            Ok(topic) => {
                if std::mem::take(&mut *failures).last_at_ms.is_some() {
                    tracing::info!("created {name}; {serves} are available");
                }
                Ok(topic)
            }
            Err(reason) => {
                failures.last_at_ms = Some(now_ms);
                if failures.logged.insert(reason.clone()) {
                    tracing::warn!(reason, "failed to create {name}; {serves} are unavailable");
                }
                Err(CoordinatorError::NotAvailable)
            }
        }
    }

    async fn create(&self) -> Result<Arc<ServedTopic>, String> {
        let made = self
            .controllers
            .create_topics(vec![self.names.topic.to_owned()])
            .await;
        for (_, error) in made.map_err(|e| e.to_string())? {
            match error {
                Some((code, why)) if code == ResponseError::InvalidReplicationFactor.code() => {
                    return Err(format!(
                        "{why}. Start more brokers, or lower {} on the controllers",
                        self.names.replication_factor_key
                    ));
                }
                Some((_, why)) => return Err(why),
                None => {}
            }
        }
        self.wait().await
    }

    /// The topic is in the metadata; waits until it is served here.
    async fn wait(&self) -> Result<Arc<ServedTopic>, String> {
        let deadline = Instant::now() + Duration::from_millis(OFFSETS_TOPIC_WAIT_MS);
        let mut changes = self.topics.changes();
        loop {
            if let Some(topic) = self.get() {
                return Ok(topic);
            }
            if timeout_at(deadline, changes.changed()).await.is_err() {
                return Err("the topic was created, but did not become available in time".into());
            }
        }
    }
}
