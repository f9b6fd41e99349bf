//! Share groups (KIP-932) on this broker, apart from their members, which the group coordinator keeps.
//!
//! - `sessions.rs`: the share sessions of consumers.
//! - `partition.rs`: a group's records in flight on a partition that this broker leads, and the task that stores them.
//! - `store.rs`, `calls.rs`: reach the coordinator of a group's stored state, here or on another broker.
//! - `shard.rs`: that coordinator, on the shared runtime.
//! - `memory.rs`, `meters.rs`: the budget and the metrics of sessions and partitions.

mod calls;
mod memory;
mod meters;
pub mod partition;
pub mod sessions;
mod shard;
pub(crate) mod store;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use ottla_coordinator::share::Rules;
use ottla_proto::config::{ShareSettings, share_settings};
use ottla_proto::memory::MemoryShares;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::controller_client::Controllers;
use crate::metadata::Metadata;
use crate::partitions::topics::Topics;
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
    metadata: Arc<Metadata>,
    budget: Arc<Budget>,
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
        stopping: watch::Receiver<bool>,
    ) -> Arc<ShareGroups> {
        let state_bytes = memory.share_state_bytes;
        Arc::new(ShareGroups {
            store: StateStore::new(topics, metadata.clone(), controllers, clock, state_bytes),
            metadata,
            budget: Budget::new(memory.share_delivery_bytes),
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
            max_locks: match self.budget.has_room(0, "records in flight") {
                true => settings.max_record_locks.into(),
                false => 1,
            },
            may_renew: settings.may_renew,
        }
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
