//! The part of a search that concerns records which only the remote tier has.

use ottla_node::partitions::remote::in_time;
use ottla_node::partitions::topics::Replica;

use super::{Found, look};
use crate::kafka::api::errors::Refusal;
use crate::kafka::services::Services;

/// The end of the uploaded records. `None` if there are none.
pub(super) fn tiered_end(replica: &Replica) -> Option<i64> {
    let log = replica.partition.remote()?;
    (log.start_offset < log.end_offset).then_some(log.end_offset)
}

pub(super) async fn first_at_or_after(
    services: &Services,
    replica: &Replica,
    time: i64,
) -> Result<Found, Refusal> {
    let (reader, index) = replica.remote()?;
    let mut next = replica.partition.visible_bounds().log_start_offset;
    while let Some((facts, batch)) = in_time(reader.first_batch_since(&index, next, time)).await? {
        let found = look(services, &batch, time, next).await?;
        if found.is_some() {
            return Ok(found);
        }
        // Its matching records were deleted.
        next = facts.end();
    }
    Ok(None)
}

/// The first record that has the highest timestamp.
pub(super) async fn latest_record(
    services: &Services,
    replica: &Replica,
) -> Result<Found, Refusal> {
    let (reader, index) = replica.remote()?;
    let start = replica.partition.visible_bounds().log_start_offset;
    let first = in_time(reader.first_batch_since(&index, start, i64::MIN)).await?;
    // The first batch may have its highest timestamp in a deleted record.
    for from in [start]
        .into_iter()
        .chain(first.map(|(batch, _)| batch.end()))
    {
        if let Some(time) = in_time(reader.max_timestamp(&index, from)).await?
            && let Some(found) = first_at_or_after(services, replica, time).await?
        {
            return Ok(Some(found));
        }
    }
    Ok(None)
}
