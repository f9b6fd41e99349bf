//! Whether plans may have their configuration. Workers of earlier releases cannot read such plans.

use std::time::Duration;

use ottla_client::Backoff;
use ottla_connect_sdk::clients::brokers::feature_level;
use ottla_connect_sdk::clients::client::KafkaConfig;
use ottla_connect_sdk::sinks::context::Surroundings;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

const FIRST_RETRY: Duration = Duration::from_secs(1);
const LAST_RETRY: Duration = Duration::from_secs(60);

pub(super) struct Level {
    /// `None` once the level is high enough.
    consumer: Option<KafkaConfig>,
    runtime: Handle,
    lookup: JoinSet<Result<Option<i16>, String>>,
    /// When to ask again. `None` until the first lookup has ended.
    retry_ms: Option<i64>,
    backoff: Backoff,
}

impl Level {
    pub fn new(around: &Surroundings) -> Level {
        Level {
            consumer: around.kafka.as_ref().map(|kafka| kafka.consumer.clone()),
            runtime: around.runtime.clone(),
            lookup: JoinSet::new(),
            retry_ms: None,
            backoff: Backoff::new(FIRST_RETRY, LAST_RETRY),
        }
    }

    /// Whether `ottla.version` is at least 2, or the brokers are Apache Kafka. `None` during the first lookup.
    pub fn poll(&mut self, now_ms: i64) -> Option<bool> {
        match self.lookup.try_join_next() {
            Some(Ok(Ok(None | Some(2..)))) => self.consumer = None,
            Some(other) => {
                if let (Ok(Err(error)), None) = (other, self.retry_ms) {
                    tracing::warn!("failed to read the feature levels, retrying: {error}");
                }
                self.retry_ms = Some(now_ms + self.backoff.next_delay().as_millis() as i64);
            }
            None => {}
        }
        let Some(consumer) = &self.consumer else {
            return Some(true);
        };
        if self.lookup.is_empty() && self.retry_ms.is_none_or(|due| due <= now_ms) {
            let consumer = consumer.clone();
            let lookup = async move { feature_level(&consumer, "ottla.version").await };
            self.lookup.spawn_on(lookup, &self.runtime);
        }
        self.retry_ms.map(|_| false)
    }
}
