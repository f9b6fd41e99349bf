//! Starts openraft's tasks for one group.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use openraft::Config;

use crate::log::storage::{LogStorage, StateMachine};
use crate::model::types;
use crate::replication::Raft;
use crate::replication::network::Network;

/// Boxed, so that openraft is compiled in this crate and not in each one that starts a group.
pub(super) fn start(
    seed: u64,
    replica: u64,
    config: Arc<Config>,
    network: Network,
    storage: LogStorage,
    machine: StateMachine,
) -> BoxFuture<'static, Result<Raft, String>> {
    Box::pin(async move {
        let raft = Raft::new(replica, config, network, storage, machine);
        types::seeded(seed, raft).await.map_err(|e| e.to_string())
    })
}
