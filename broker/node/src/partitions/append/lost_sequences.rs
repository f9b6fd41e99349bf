//! Lets an idempotent producer continue after a recovery has lost its last batches. For librdkafka,
//! OUT_OF_ORDER_SEQUENCE_NUMBER after acknowledged batches is fatal.

use ottla_log::StoreError;
use ottla_raft::{BatchMeta, Command, ProducerMeta, ProducerState, next_sequence};

use crate::metadata::Metadata;
use crate::partitions::topics::Replica;

/// If `append` leaves a gap after a batch from before a recovery: the command that makes the partition forget the
/// producer, and so accept any sequence. It has no effect if another batch of the producer is appended first.
pub(super) async fn forget_producer(
    metadata: &Metadata,
    replica: &Replica,
    append: &Command,
) -> Result<Option<Command>, StoreError> {
    let Command::Append {
        meta: BatchMeta {
            producer: Some(producer),
            ..
        },
        ..
    } = append
    else {
        return Ok(None);
    };
    let Replica { group, partition } = replica;
    let read = |state: &ProducerState| {
        let batch = state.batches.last().map(|batch| batch.base_offset);
        let last_offset = batch.max(state.last_marker.map(|marker| marker.offset))?;
        leaves_gap(producer, state).then_some((last_offset, state.last_time_ms))
    };
    let gap = group.with_producer(partition, producer.id, read).await?;
    Ok(gap.flatten().and_then(|(last_offset, silent_since_ms)| {
        let image = metadata.current();
        let (topic, index) = image.partition_by_id(partition.id)?;
        let recovery = image.recoveries(topic.id, index).last()?;
        (last_offset < recovery.end_offset).then(|| Command::ExpireProducers {
            partition: partition.id,
            silent_since_ms,
            ids: vec![producer.id],
        })
    }))
}

fn leaves_gap(batch: &ProducerMeta, state: &ProducerState) -> bool {
    let last = state.last_sequence().filter(|_| batch.epoch == state.epoch);
    // Sequences wrap, so a distance of more than half their range is a retry.
    let ahead = batch
        .base_sequence
        .wrapping_sub(last.map_or(0, next_sequence))
        & i32::MAX;
    batch.epoch >= state.epoch && (1..i32::MAX / 2).contains(&ahead)
}
