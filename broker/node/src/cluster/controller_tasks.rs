//! What the active controller does by itself, on whichever node that is: it makes the cluster's first
//! records, fences brokers that are not heard of, moves replicas to where they should be, removes empty
//! groups, and writes snapshots of the metadata.

use std::sync::Arc;
use std::time::Duration;

use ottla_controller::balance::Replacement;
use ottla_controller::{AppendError, Controller, ControllerError};
use tokio::time::Instant;

use crate::cluster::blocked_repairs::BlockedRepairs;
use crate::cluster::controller_reachability::Reachability;
use crate::metadata::Metadata;
use crate::metadata::snapshot;
use crate::security::credentials::InitialUsers;

/// Looks per `broker.session.timeout.ms`.
const LOOKS: u32 = 8;

/// Looks for ever.
pub async fn run(
    controller: Arc<Controller<Metadata>>,
    metadata: Arc<Metadata>,
    cluster_id: String,
    mut reachability: Reachability,
) {
    let session = Duration::from_millis(metadata.config().lifecycle.session_timeout_ms);
    let mut blocked = BlockedRepairs::default();
    let users = InitialUsers::derive(&metadata.config()).await;
    loop {
        let mut pause = session / LOOKS;
        if metadata.is_leader() {
            if metadata.current().cluster_id().is_none() {
                match controller.bootstrap(&cluster_id).await {
                    Ok(Ok(())) => {}
                    Ok(Err(error)) => {
                        tracing::error!(%error, "failed to bootstrap the cluster metadata")
                    }
                    Err(error) => told(&error),
                }
            }
            if let Err(error) = users.store(&controller).await {
                told(&error);
            }
            reachability.check(&controller, &metadata).await;
            if let Err(error) = controller.fence_expired(Instant::now()).await {
                told(&error);
            }
            if let Err(error) = maintain_placement(&controller, &mut blocked).await {
                told(&error);
            }
            if let Err(error) = snapshot::write_if_due(&metadata).await {
                told(&error.into());
            }
        } else {
            blocked.clear();
            if metadata.current().cluster_id().is_none() {
                pause = Duration::from_millis(ottla_proto::limits::CONTROL_PAUSE_MS);
            }
        }
        tokio::time::sleep(pause).await;
    }
}

async fn maintain_placement(
    controller: &Controller<Metadata>,
    blocked: &mut BlockedRepairs,
) -> Result<(), ControllerError> {
    let groups = controller.remove_empty_groups(Instant::now()).await?;
    if !groups.is_empty() {
        tracing::info!(groups = groups.len(), "removing empty Raft groups");
    }
    controller.separate_pinned().await?;
    let now = Instant::now();
    for Replacement { group, from, to } in controller.balance(now).await? {
        tracing::info!(%group, from, to, "reassigning a replica to another broker");
    }
    let found = controller.blocked_repairs(now).await?;
    blocked.report(&controller.image(), &found);
    Ok(())
}

fn told(error: &ControllerError) {
    match error {
        ControllerError::Append(AppendError::NotController) => {}
        error => tracing::warn!(%error, "a periodic controller task failed"),
    }
}
