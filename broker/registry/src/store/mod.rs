//! This node's copy of the topic: [`follower`] keeps it current, and [`writer`] appends to the topic.

mod follower;
mod recovery;
mod topic;
mod writer;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tokio::sync::{Mutex, Notify, RwLock, watch};
use tokio::time::{Instant, timeout};
use uuid::Uuid;

use crate::error::{Code, Error, Result};
use crate::model::state::State;
use crate::settings::Settings;
use topic::Topic;

/// How long a read waits for the topic before it settles for what this node already knows.
const FRESH_WAIT: Duration = Duration::from_secs(2);

/// A query works on a clone, so that a slow one holds no lock.
#[derive(Clone, Default)]
struct Replica {
    /// Copied if it changes while a query uses it. The copies share the schemas.
    state: Arc<State>,
    /// `None` until the topic exists.
    topic_id: Option<Uuid>,
    /// The next offset to read.
    position: i64,
    /// The offset and the timestamp of the last record read.
    last_record: Option<(i64, i64)>,
    /// The leader epoch of that record.
    last_epoch: i32,
    skipped_records: u64,
    /// The response of each attempt of this node's current write, by write id. An attempt can arrive late.
    attempts: HashMap<String, Arc<Value>>,
    /// The response of the attempt whose records were all applied.
    outcome: Option<Arc<Value>>,
}

#[derive(Default)]
struct Status {
    /// The replica has everything that was acknowledged before this time.
    current_at: Option<Instant>,
    is_loaded: bool,
    /// Of the last attempt to catch up.
    error: Option<Error>,
    cluster_id: String,
}

pub struct Store {
    pub settings: Arc<Settings>,
    replica: Arc<RwLock<Replica>>,
    status: watch::Sender<Status>,
    wanted: Notify,
    writer: Mutex<Topic>,
}

impl Store {
    pub fn new(settings: Settings) -> Store {
        let settings = Arc::new(settings);
        Store {
            replica: Arc::default(),
            status: watch::Sender::default(),
            wanted: Notify::new(),
            writer: Mutex::new(Topic::new(settings.clone())),
            settings,
        }
    }

    pub fn is_loaded(&self) -> bool {
        self.status.borrow().is_loaded
    }

    pub async fn cluster_id(&self) -> Result<String> {
        self.read(|_| Ok(())).await?;
        Ok(self.status.borrow().cluster_id.clone())
    }

    /// Waits until the replica has every write that was acknowledged before this call. Concurrent callers share a fetch.
    async fn catch_up(&self, wait: Duration) -> Result<()> {
        let now = Some(Instant::now());
        self.wanted.notify_one();
        let mut status = self.status.subscribe();
        if timeout(wait, status.wait_for(|status| status.current_at >= now))
            .await
            .is_ok()
        {
            return Ok(());
        }
        let error = status.borrow().error.clone();
        Err(error.unwrap_or_else(|| {
            Code::Timeout.with(format!(
                "timed out reading the topic {}",
                self.settings.topic
            ))
        }))
    }

    /// Runs off the reactor, because a query may parse schemas.
    async fn query<T: Send + 'static>(
        &self,
        query: impl FnOnce(&Replica) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let replica = self.replica.clone();
        let result = tokio::task::spawn_blocking(move || {
            let snapshot = replica.blocking_read().clone();
            ottla_budget::run(|| query(&snapshot))?
        })
        .await;
        result.map_err(|error| Code::Internal.with(error))?
    }

    /// During an outage, a query that succeeds on the known state is still answered. One that fails is not.
    pub async fn read<T: Send + 'static>(
        &self,
        query: impl Fn(&State) -> Result<T> + Clone + Send + 'static,
    ) -> Result<T> {
        let is_failing = self.status.borrow().error.is_some();
        let is_current = !is_failing
            && self
                .catch_up(FRESH_WAIT.min(self.settings.timeout))
                .await
                .is_ok();
        if self.is_loaded() {
            let query = query.clone();
            let result = self.query(move |replica| query(&replica.state)).await;
            if is_current || result.is_ok() {
                return result;
            }
        }
        self.catch_up(self.settings.timeout).await?;
        self.query(move |replica| query(&replica.state)).await
    }

    /// Runs a query that needs the current state.
    pub async fn check<T: Send + 'static>(
        &self,
        query: impl FnOnce(&State) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        self.catch_up(self.settings.timeout).await?;
        self.query(move |replica| query(&replica.state)).await
    }
}
