//! Lets an idempotent producer continue after a recovery has lost its last batches. For librdkafka,
//! OUT_OF_ORDER_SEQUENCE_NUMBER after acknowledged batches is fatal.

use ottla_log::StoreError;
use ottla_raft::{Command, ProducerState, next_sequence};
use ottla_wire::batch::BatchHeader;

use crate::metadata::Metadata;
use crate::partitions::topics::Replica;

/// If the batch leaves a gap after a batch from before a recovery: the command that makes the partition forget the
/// producer, and so accept any sequence. It has no effect if another batch of the producer is appended first.
pub(super) async fn forget_producer(
    metadata: &Metadata,
    replica: &Replica,
    records: &[u8],
) -> Result<Option<Command>, StoreError> {
    let header = BatchHeader::parse(records).ok();
    let Some(header) = header.filter(|header| header.producer_id >= 0) else {
        return Ok(None);
    };
    let Replica {
        group, partition, ..
    } = replica;
    let read = |state: &ProducerState| {
        let batch = state.batches.last().map(|batch| batch.base_offset);
        let last_offset = batch.max(state.last_marker.map(|marker| marker.offset))?;
        leaves_gap(&header, state).then_some((last_offset, state.last_time_ms))
    };
    let gap = group
        .with_producer(partition, header.producer_id, read)
        .await?;
    Ok(gap.flatten().and_then(|(last_offset, silent_since_ms)| {
        let image = metadata.current();
        let (topic, index) = image.partition_by_id(partition.id)?;
        let recovery = image.recoveries(topic.id, index).last()?;
        (last_offset < recovery.end_offset).then(|| Command::ExpireProducers {
            partition: partition.id,
            silent_since_ms,
            ids: vec![header.producer_id],
        })
    }))
}

fn leaves_gap(batch: &BatchHeader, state: &ProducerState) -> bool {
    let last = state
        .last_sequence()
        .filter(|_| batch.producer_epoch == state.epoch);
    // Sequences wrap, so a distance of more than half their range is a retry.
    let ahead = batch
        .base_sequence
        .wrapping_sub(last.map_or(0, next_sequence))
        & i32::MAX;
    batch.producer_epoch >= state.epoch && (1..i32::MAX / 2).contains(&ahead)
}
