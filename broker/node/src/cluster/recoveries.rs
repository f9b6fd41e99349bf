//! Records the recovery of a group in the metadata, before its partitions are served (decision 48).

use std::error::Error;

use ottla_proto::limits::RECOVERY_ITEMS_PER_CALL;
use ottla_proto::metadata::records::Recovery;
use ottla_proto::metadata::{Image, OTTLA_VERSION};
use ottla_raft::{Group, PendingRecovery};

use crate::controller_client::Controllers;
use crate::metadata::Metadata;
use crate::metadata::recoveries::backoff;

/// Returns once this broker's image has the group's recovery, if there was one.
pub(super) async fn record(group: &Group, metadata: &Metadata, controllers: &Controllers) {
    let pending = match group.pending_recovery().await {
        Ok(Some(pending)) => pending,
        Ok(None) => return,
        Err(error) => {
            tracing::error!(group = %group.id, %error, "failed to check for a recovery; group offsets and transactions will not follow it");
            return;
        }
    };
    let mut backoff = backoff();
    while let Err(error) = attempt(group, &pending, metadata, controllers).await {
        tracing::warn!(group = %group.id, %error, "failed to record a recovery; its partitions are not served until a retry succeeds");
        tokio::time::sleep(backoff.next_exact_delay()).await;
    }
    let image = metadata.current();
    for (partition, aborted) in pending.aborted {
        if let Some((topic, index)) = image.partition_by_id(partition) {
            metadata.report_abort(
                (&topic.name, index),
                aborted.producer_id,
                aborted.first_offset,
            );
        }
    }
}

async fn attempt(
    group: &Group,
    pending: &PendingRecovery,
    metadata: &Metadata,
    controllers: &Controllers,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let image = metadata.current();
    if image.feature(OTTLA_VERSION) < 2 {
        tracing::warn!(
            group = %group.id,
            "group offsets and transactional ids do not follow this recovery, because ottla.version is below 2. \
             See docs/operate/after-recovery.md"
        );
    } else {
        let recoveries = recoveries(&image, group, pending.term, metadata.now_ms());
        for chunk in recoveries.chunks(RECOVERY_ITEMS_PER_CALL) {
            let offset = controllers.record_recoveries(chunk.to_vec()).await?;
            metadata
                .watch()
                .wait_for(|image| image.applied_offset() >= offset)
                .await?;
        }
        tracing::info!(group = %group.id, partitions = recoveries.len(), "recorded a recovery");
    }
    Ok(group.clear_pending_recovery().await?)
}

fn recoveries(image: &Image, group: &Group, term: i32, time_ms: i64) -> Vec<Recovery> {
    let mut found = Vec::new();
    for topic in image.topics() {
        for (index, partition) in (0..)
            .zip(&topic.partitions)
            .filter(|(_, p)| p.group == group.id)
        {
            let last_epoch = term.saturating_add(partition.epoch_base);
            // A partition that cannot be loaded stays offline.
            let log = group.try_partition(partition.id).ok();
            let end = log.and_then(|log| log.epoch_end(last_epoch, i32::MAX));
            found.extend(end.map(|(_, end_offset)| Recovery {
                topic_id: Some(topic.id.into()),
                index,
                leader_epoch: last_epoch.saturating_add(1),
                end_offset,
                time_ms,
                next_producer_id: 0,
                reported_ms: Some(time_ms),
            }));
        }
    }
    found
}
