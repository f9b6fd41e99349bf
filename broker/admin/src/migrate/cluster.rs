//! Connections to the brokers of one cluster, with leader lookup and bounded retries.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::MetadataResponse;
use kafka_protocol::protocol::{Request, StrBytes};
use ottla_client::{Backoff, Config, ErrorKind, Failover, RouteError, Router, metadata_request};
use ottla_proto::limits::{
    ADMIN_BACKOFF_MAX_MS, ADMIN_BACKOFF_TOTAL_MS, ADMIN_CALL_WAIT_MS, MIGRATE_EXHAUSTED_REQUESTS,
};
use tokio::time::Instant;

const TIMEOUT: Duration = Duration::from_millis(ADMIN_CALL_WAIT_MS);
/// The versions that return the client's permissions on the cluster. Version 10 adds topic ids.
const METADATA_VERSIONS: RangeInclusive<i16> = 8..=10;

/// A topic name and a partition index.
pub type Partition = (String, i32);

#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum Failure {
    #[error("permission denied ({0})")]
    Denied(ResponseError),
    #[error("{0}")]
    Transient(String),
    #[error("retention deleted records while they were being read")]
    OutOfRange,
    #[error("{0}")]
    Unsupported(String),
    #[error("{0}")]
    Fatal(String),
}

impl Failure {
    /// Turns a Kafka error code into a result.
    pub fn check(code: i16) -> Result<(), Failure> {
        ResponseError::try_from_code(code).map_or(Ok(()), |error| Err(Failure::of(error)))
    }

    fn of(error: ResponseError) -> Failure {
        use ResponseError::*;
        let message = format!("the broker returned {error} ({})", error.code());
        match error {
            TopicAuthorizationFailed
            | GroupAuthorizationFailed
            | ClusterAuthorizationFailed
            | TransactionalIdAuthorizationFailed => Failure::Denied(error),
            OffsetOutOfRange => Failure::OutOfRange,
            _ if error.is_retriable() => Failure::Transient(message),
            _ => Failure::Fatal(message),
        }
    }

    pub fn omitted(what: &str) -> Failure {
        Failure::Transient(format!("the broker's response omits {what}"))
    }
}

impl From<ottla_client::Error> for Failure {
    fn from(error: ottla_client::Error) -> Failure {
        let message = error.to_string();
        match error.kind {
            ErrorKind::Connect(_) | ErrorKind::Lost(_) => Failure::Transient(message),
            ErrorKind::UnsupportedVersion { .. } => Failure::Unsupported(message),
            _ => Failure::Fatal(message),
        }
    }
}

impl From<RouteError> for Failure {
    fn from(error: RouteError) -> Failure {
        match error {
            RouteError::Client(error) => error.into(),
            RouteError::Code(_, code) => Failure::of(code),
            _ => Failure::Transient(error.to_string()),
        }
    }
}

pub fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

pub struct Cluster {
    /// "source" or "target".
    pub side: &'static str,
    pub router: Router,
    state: Mutex<State>,
    /// Consecutive operations that ran out of retries.
    exhausted: AtomicUsize,
}

#[derive(Default)]
struct State {
    brokers: BTreeMap<i32, String>,
    leaders: BTreeMap<Partition, i32>,
}

impl Cluster {
    pub fn new(side: &'static str, bootstrap: Vec<String>, config: Config) -> Cluster {
        Cluster {
            side,
            router: Router::new(bootstrap, config, Failover::Sequential, TIMEOUT)
                .with_ipv6_brackets(),
            state: Mutex::default(),
            exhausted: AtomicUsize::new(0),
        }
    }

    fn state(&self) -> std::sync::MutexGuard<'_, State> {
        self.state.lock().expect("no holder panics")
    }

    /// The ids and addresses of the live brokers, as of the last Metadata response.
    pub fn brokers(&self) -> BTreeMap<i32, String> {
        self.state().brokers.clone()
    }

    /// Describes these topics, or all, without creating any. Remembers the brokers and the leaders.
    pub async fn metadata(&self, topics: Option<&[&str]>) -> Result<MetadataResponse, Failure> {
        let request =
            metadata_request(topics).with_include_cluster_authorized_operations(topics.is_none());
        let (response, brokers) = self.router.metadata(METADATA_VERSIONS, &request).await?;
        let mut state = self.state();
        state.brokers = brokers;
        for topic in &response.topics {
            let Some(name) = &topic.name else { continue };
            for partition in &topic.partitions {
                let key = (name.to_string(), partition.partition_index);
                state.leaders.insert(key, partition.leader_id.0);
            }
        }
        Ok(response)
    }

    /// The address of a partition's leader, as of the last Metadata response.
    pub fn leader(&self, partition: &Partition) -> Result<String, Failure> {
        let state = self.state();
        let leader = state.leaders.get(partition);
        let address = leader.and_then(|id| state.brokers.get(id)).cloned();
        address.ok_or_else(|| Failure::Transient("the partition has no leader".into()))
    }

    /// Runs `attempt` until it succeeds or fails permanently, or a minute has passed. Between attempts it backs off and
    /// looks up the brokers and the leaders of `topics` again.
    pub async fn retry<T, F: Future<Output = Result<T, Failure>>>(
        &self,
        topics: Option<&[&str]>,
        mut attempt: impl FnMut() -> F,
    ) -> Result<T, Failure> {
        if self.exhausted.load(Ordering::Relaxed) >= MIGRATE_EXHAUSTED_REQUESTS {
            return Err(Failure::Fatal("too many requests have failed".into()));
        }
        let ms = Duration::from_millis;
        let mut backoff = Backoff::new(ms(100), ms(ADMIN_BACKOFF_MAX_MS));
        let deadline = Instant::now() + ms(ADMIN_BACKOFF_TOTAL_MS);
        loop {
            match attempt().await {
                Err(Failure::Transient(_)) if Instant::now() < deadline => {}
                Err(Failure::Transient(why)) => {
                    self.exhausted.fetch_add(1, Ordering::Relaxed);
                    return Err(Failure::Transient(why));
                }
                result => {
                    self.exhausted.store(0, Ordering::Relaxed);
                    return result;
                }
            }
            tokio::time::sleep(backoff.next_delay()).await;
            // If this fails, so does the next attempt, which reports it.
            let _ = self.metadata(topics).await;
        }
    }

    /// Sends a request to any broker, and retries while the error code that `code` finds is transient.
    pub async fn ask<R: Request>(
        &self,
        versions: RangeInclusive<i16>,
        request: &R,
        code: fn(&R::Response) -> i16,
    ) -> Result<R::Response, Failure> {
        let attempt = || async {
            let response = self.router.call_any(versions.clone(), request).await?;
            Failure::check(code(&response)).map(|()| response)
        };
        self.retry(Some(&[]), attempt).await
    }

    /// Like [`Cluster::ask`], but asks every broker. Returns each one's address and response.
    pub async fn ask_all<R: Request>(
        &self,
        versions: RangeInclusive<i16>,
        request: &R,
        code: fn(&R::Response) -> i16,
    ) -> Result<Vec<(String, R::Response)>, Failure> {
        let attempt = || async {
            let mut responses = Vec::new();
            for address in self.brokers().into_values() {
                let response = self
                    .router
                    .call(&address, versions.clone(), request)
                    .await?;
                Failure::check(code(&response))?;
                responses.push((address, response));
            }
            match responses.is_empty() {
                true => Err(Failure::omitted("the brokers")),
                false => Ok(responses),
            }
        };
        self.retry(Some(&[]), attempt).await
    }
}
