//! Share groups (KIP-932) on this broker, apart from their members, which the group coordinator keeps.
//!
//! - `sessions.rs`: the share sessions of consumers.
//! - `turns.rs`: which of its partitions a session holds open.
//! - `partition.rs`: a group's records in flight on a partition that this broker leads, and the task that stores them.
//! - `dead_letters/`: writes the dead letters of rejected and exhausted records.
//! - `store.rs`, `calls.rs`: reach the coordinator of a group's stored state, here or on another broker.
//! - `shard.rs`: that coordinator, on the shared runtime.
//! - `memory.rs`, `meters.rs`: the budget and the metrics of sessions and partitions.

mod calls;
pub(crate) mod dead_letters;
mod memory;
mod meters;
pub mod partition;
pub mod sessions;
mod shard;
pub(crate) mod store;
pub mod turns;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU32};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use ottla_coordinator::Partition;
use ottla_coordinator::share::Rules;
use ottla_proto::config::{ShareSettings, share_settings};
use ottla_proto::limits::SHARE_SHORTAGE_MS;
use ottla_proto::memory::MemoryShares;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::controller_client::Controllers;
use crate::metadata::Metadata;
use crate::partitions::topics::{Replica, Topics};
use dead_letters::DeadLetters;
use memory::Budget;
use meters::Meters;
use partition::SharePartition;
use sessions::Session;
use store::StateStore;

pub const SHARE_STATE_TOPIC: &str = "__share_group_state";

/// Any client can fetch a partition without stored state, so the warning is limited for the whole broker.
const MISSING_STATE_LOG_INTERVAL: Duration = Duration::from_secs(60);

pub struct ShareGroups {
    pub store: StateStore,
    pub(crate) dead_letters: DeadLetters,
    topics: Arc<Topics>,
    metadata: Arc<Metadata>,
    budget: Arc<Budget>,
    /// Until then, partitions take turns.
    short_until_ms: AtomicI64,
    /// Changes when a partition has closed and returned its memory.
    freed: watch::Sender<()>,
    /// Counts the sessions that have kept only some of their partitions.
    partial_sessions: AtomicU32,
    /// The partitions whose state did not fit into its coordinator, and until when they deliver one record at a time.
    one_by_one: Mutex<BTreeMap<partition::Key, i64>>,
    metrics: Meters,
    /// By group id and member id. Their connections own them.
    sessions: Mutex<BTreeMap<sessions::Key, Weak<Session>>>,
    /// By group id and partition. Each removes itself when it closes.
    partitions: Mutex<BTreeMap<partition::Key, Arc<SharePartition>>>,
    /// The origin of lock deadlines.
    started: Instant,
    missing_state_logged_at: Mutex<Option<Instant>>,
    stopping: watch::Receiver<bool>,
}

impl ShareGroups {
    pub fn new(
        topics: Arc<Topics>,
        metadata: Arc<Metadata>,
        controllers: Arc<Controllers>,
        clock: ottla_raft::Clock,
        memory: &MemoryShares,
        protected_topics: Vec<String>,
        stopping: watch::Receiver<bool>,
    ) -> Arc<ShareGroups> {
        let state_bytes = memory.share_state_bytes;
        Arc::new(ShareGroups {
            dead_letters: DeadLetters::new(
                topics.clone(),
                metadata.clone(),
                controllers.clone(),
                protected_topics,
                memory.decompressed_bytes,
            ),
            store: StateStore::new(
                topics.clone(),
                metadata.clone(),
                controllers,
                clock,
                state_bytes,
            ),
            topics,
            metadata,
            budget: Budget::new(memory.share_delivery_bytes),
            short_until_ms: AtomicI64::new(0),
            freed: watch::Sender::new(()),
            partial_sessions: AtomicU32::new(0),
            one_by_one: Mutex::default(),
            metrics: Meters::new(),
            sessions: Mutex::default(),
            partitions: Mutex::default(),
            started: Instant::now(),
            missing_state_logged_at: Mutex::default(),
            stopping,
        })
    }

    pub fn settings(&self, group_id: &str) -> ShareSettings {
        share_settings(
            &self.metadata.config(),
            self.metadata.current().group_configs(group_id),
        )
    }

    /// While memory is short, each partition has one batch in flight at a time.
    pub fn rules(&self, settings: &ShareSettings) -> Rules {
        Rules {
            lock_ms: settings.lock_duration_ms.into(),
            delivery_limit: u8::try_from(settings.delivery_count_limit).expect("it is at most 25"),
            max_locks: match self.budget.free_for_partitions() {
                0 => {
                    self.budget.report_limit("records in flight");
                    1
                }
                _ => settings.max_record_locks.into(),
            },
            may_renew: settings.may_renew,
        }
    }

    /// Changes whenever there may be memory for another partition.
    pub fn freed(&self) -> watch::Receiver<()> {
        self.freed.subscribe()
    }

    fn is_short(&self, now_ms: i64) -> bool {
        now_ms < self.short_until_ms.load(Relaxed)
    }

    fn report_shortage(&self) {
        self.budget.report_limit("open partitions");
        let until_ms = self.now_ms() + SHARE_SHORTAGE_MS;
        self.short_until_ms.store(until_ms, Relaxed);
    }

    /// A partition that this broker leads, with its leader epoch.
    fn led(&self, (topic_id, index): Partition) -> Option<(Replica, i32)> {
        let topic = self.topics.by_id(topic_id).ok()?;
        let replica = topic.replica(index).ok()?;
        Some((replica.clone(), replica.lead(-1).ok()?))
    }

    fn warn_of_missing_state(&self, (group_id, (topic_id, index)): &partition::Key) {
        let mut logged_at = self.missing_state_logged_at.lock().expect("never poisoned");
        if logged_at.is_none_or(|at| at.elapsed() >= MISSING_STATE_LOG_INTERVAL) {
            *logged_at = Some(Instant::now());
            tracing::warn!(
                group_id = &**group_id,
                %topic_id,
                index,
                "a share group has no stored state for a partition that it fetches, and gets no records from it. \
                 If __share_group_state has lost data, restart the group's members"
            );
        }
    }

    fn now_ms(&self) -> i64 {
        self.started.elapsed().as_millis() as i64
    }
}
