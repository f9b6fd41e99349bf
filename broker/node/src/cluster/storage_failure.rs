//! Decides when a node goes offline because its storage has failed, hangs or is very slow.
//!
//! Such a node cannot store votes, entries or metadata. Transferring its leaderships would not be enough: it would
//! keep serving outdated leaders and ACLs.

use std::sync::Arc;
use std::time::Duration;

use ottla_log::{StoreError, Trouble};
use ottla_proto::limits::LEADERSHIP_LOOK_MS;
use ottla_raft::Groups;

use crate::metadata::Metadata;

/// Runs [`Groups::monitor_disk`] with the assignments of the metadata.
pub async fn monitor(groups: Arc<Groups>, metadata: Arc<Metadata>) {
    let assigned = || {
        let (image, me) = (metadata.current(), metadata.node_id());
        let own = image.groups().filter(|group| group.members.contains(&me));
        let members = own.map(|group| group.members.iter().copied());
        let others = members.map(|ids| ids.filter(|id| *id != me).collect());
        has_successor(&metadata).then(|| others.collect())
    };
    groups.monitor_disk(assigned).await;
}

/// Waits until the storage of a cluster member has failed. Never returns on a node that runs alone.
pub async fn wait(groups: &Groups) -> StoreError {
    while groups.is_clustered() {
        if let Some(Trouble::Failed(reason)) = groups.trouble() {
            return StoreError::Failed(reason);
        }
        tokio::time::sleep(Duration::from_millis(LEADERSHIP_LOOK_MS)).await;
    }
    std::future::pending().await
}

/// Whether another node has one of this node's roles. If not, going offline would only end its reads.
pub fn has_successor(metadata: &Metadata) -> bool {
    let (config, image, me) = (metadata.config(), metadata.current(), metadata.node_id());
    (config.roles.broker && image.brokers().any(|broker| broker.id != me))
        || (config.roles.controller && metadata.known_voters().ids().iter().any(|id| *id != me))
}
