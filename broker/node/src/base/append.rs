//! Turns a validated record batch into the Raft command that appends it.

use bytes::Bytes;
use ottla_log::{BATCH_HEAD_BYTES, BatchFacts};
use ottla_proto::ids::PartitionId;
use ottla_raft::{BatchMeta, Command, ProducerMeta, TransactionMeta};
use ottla_wire::batch::BatchHeader;

/// A batch that passed validation, ready to be appended.
pub struct Checked {
    pub command: Command,
    /// Size of the batch.
    pub bytes: usize,
    pub records: i32,
    /// Set for topics with LogAppendTime.
    pub log_append_time_ms: i64,
}

/// The command that appends a batch that is known to be good.
pub fn append_command(partition: PartitionId, batch: &Bytes, header: &BatchHeader) -> Checked {
    let producer = header.has_producer_id().then(|| ProducerMeta {
        id: header.producer_id,
        epoch: header.producer_epoch,
        base_sequence: header.base_sequence,
        last_sequence: header.last_sequence(),
    });
    let facts = header.is_transactional().then(|| BatchFacts::of(batch));
    let meta = BatchMeta {
        partition,
        offsets: header.last_offset_delta + 1,
        max_timestamp_ms: header.max_timestamp,
        size_bytes: batch.len() as u32,
        producer,
        copied: None,
        transaction: facts.flatten().as_ref().and_then(TransactionMeta::of),
    };
    let command = Command::Append {
        meta,
        body: batch.slice(BATCH_HEAD_BYTES..),
    };
    Checked {
        command,
        bytes: batch.len(),
        records: header.record_count,
        log_append_time_ms: -1,
    }
}
