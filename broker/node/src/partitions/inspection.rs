//! Validates, searches and recompresses record batches. A batch can be a thousand times larger inside, so the work is
//! queued by how far the batch expands: a decompression bomb delays only other large batches.

use std::sync::Arc;

use bytes::Bytes;
use ottla_proto::config::{self, TopicCompression, TopicConfig};
use ottla_proto::ids::PartitionId;
use ottla_proto::limits::{
    BATCH_INSPECTIONS, DECOMPRESSED_BATCH_LIMIT, DECOMPRESSION_BACKLOG_LIMIT, EXPANDED_BATCH_BYTES,
    INSPECTION_IN_PLACE_BYTES, SMALL_INSPECTION_BYTES, SMALL_INSPECTIONS,
};
use ottla_raft::off_reactor;
use ottla_wire::batch::{
    self, BatchError, BatchHeader, HEADER_BYTES, Reading, Rejection, Rules, TimestampType,
    Validated,
};
use ottla_wire::compress::{Codec, Compression};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::base::append::{Checked, append_command};

pub struct Inspector {
    small: Arc<Semaphore>,
    buffered: Arc<Semaphore>,
    /// One at a time: a zstd stream may hold a window of 128 MiB.
    streamed: Arc<Semaphore>,
    /// Bytes of the requests that wait for `streamed`: `buffered_bytes` in all. They hold the memory quota that all
    /// large requests share, so an unlimited queue would stall other producers.
    backlog: Arc<Semaphore>,
    /// The most decompressed bytes of one batch that are held in memory.
    buffered_bytes: usize,
    /// Quota for recompressed batches that the append queue does not count yet: `buffered_bytes` in all.
    recompressed: Arc<Semaphore>,
}

/// A batch that passed validation.
pub struct Accepted {
    batch: Bytes,
    validated: Validated,
    log_append_time_ms: Option<i64>,
    /// Held through recompression, which may wait for the stream again.
    _backlog: Option<OwnedSemaphorePermit>,
}

#[derive(Debug)]
pub enum ReadError {
    Rejected(Rejection),
    /// Too many batches wait to be streamed; a retry may succeed.
    Busy,
}

impl From<BatchError> for ReadError {
    fn from(error: BatchError) -> Self {
        ReadError::Rejected(error.into())
    }
}

impl Inspector {
    pub fn new(buffered_bytes: usize) -> Inspector {
        let semaphore = |permits| Arc::new(Semaphore::new(permits));
        Inspector {
            small: semaphore(SMALL_INSPECTIONS),
            buffered: semaphore(BATCH_INSPECTIONS),
            streamed: semaphore(1),
            backlog: semaphore(buffered_bytes),
            buffered_bytes,
            recompressed: semaphore(buffered_bytes),
        }
    }

    /// Runs `work` with the cheapest reading that the batch fits. `request_bytes` is the request quota that the
    /// caller holds meanwhile.
    pub async fn read<T: Send + 'static>(
        &self,
        batch: &Bytes,
        request_bytes: usize,
        work: impl Fn(&Bytes, Reading) -> Result<T, Rejection> + Clone + Send + 'static,
    ) -> Result<(T, Option<OwnedSemaphorePermit>), ReadError> {
        let small = Reading::Buffered(SMALL_INSPECTION_BYTES);
        let is_plain = BatchHeader::parse(batch)?.compression()? == Codec::None;
        let job = |reading| {
            let (batch, work) = (batch.clone(), work.clone());
            move || work(&batch, reading)
        };
        // Handing it to another thread costs more than most small ones do.
        let mut result = match is_plain || batch.len() <= INSPECTION_IN_PLACE_BYTES {
            true => work(batch, small),
            false => run(self.small.clone(), job(small)).await,
        };
        let is_too_large =
            |r: &Rejection| matches!(r.error, BatchError::DecompressedTooLarge { .. });
        if result.as_ref().is_err_and(is_too_large) {
            let buffered = Reading::Buffered(self.buffered_bytes);
            result = run(self.buffered.clone(), job(buffered)).await;
        }
        let mut backlog = None;
        if result.as_ref().is_err_and(is_too_large) {
            let bytes = request_bytes.min(self.buffered_bytes) as u32;
            let permit = self.backlog.clone().try_acquire_many_owned(bytes);
            let Ok(permit) = permit else {
                let most = self.buffered_bytes;
                DECOMPRESSION_BACKLOG_LIMIT.reached(format_args!(
                    "too many batches that expand beyond {most} bytes wait for validation"
                ));
                return Err(ReadError::Busy);
            };
            backlog = Some(permit);
            let streamed = Reading::Streamed(EXPANDED_BATCH_BYTES);
            result = run(self.streamed.clone(), job(streamed)).await;
            if result.as_ref().is_err_and(is_too_large) {
                DECOMPRESSED_BATCH_LIMIT.reached(format_args!(
                    "a batch expands beyond {EXPANDED_BATCH_BYTES} bytes"
                ));
            }
        }
        Ok((result.map_err(ReadError::Rejected)?, backlog))
    }

    /// Checks what a producer sent for one partition: exactly one batch, intact and allowed. A rejection lists up to
    /// `max_listed` invalid records.
    pub async fn validate(
        &self,
        config: &TopicConfig,
        records: Bytes,
        request_bytes: usize,
        allow_zstd: bool,
        max_listed: usize,
        now_ms: i64,
    ) -> Result<Accepted, ReadError> {
        let log_append_time = config.message_timestamp_type == config::TimestampType::LogAppendTime;
        let rules = Rules {
            max_message_bytes: config.max_message_bytes as usize,
            max_decompressed_bytes: EXPANDED_BATCH_BYTES,
            timestamp_type: if log_append_time {
                TimestampType::LogAppendTime
            } else {
                TimestampType::CreateTime
            },
            message_timestamp_before_max_ms: config.message_timestamp_before_max_ms as i64,
            message_timestamp_after_max_ms: config.message_timestamp_after_max_ms as i64,
            require_keys: config.cleanup_compact,
            allow_zstd,
        };
        let batch = batch::exactly_one(records)?;
        let inspect = move |batch: &Bytes, reading| {
            batch::inspect(batch, &rules, now_ms, reading, max_listed)
        };
        let (validated, backlog) = self.read(&batch, request_bytes, inspect).await?;
        Ok(Accepted {
            batch,
            validated,
            log_append_time_ms: log_append_time.then_some(now_ms),
            _backlog: backlog,
        })
    }

    fn quota_bytes(&self, accepted: &Accepted, max_bytes: usize) -> u32 {
        let expected = HEADER_BYTES + accepted.validated.records_bytes();
        expected.min(max_bytes).min(self.buffered_bytes) as u32
    }

    /// Quota for the result of [`Inspector::recompress`], if it is free now.
    pub fn try_quota(&self, accepted: &Accepted, max_bytes: usize) -> Option<OwnedSemaphorePermit> {
        let bytes = self.quota_bytes(accepted, max_bytes);
        self.recompressed.clone().try_acquire_many_owned(bytes).ok()
    }

    /// Waits for that quota. The caller must hold none of it.
    pub async fn quota(&self, accepted: &Accepted, max_bytes: usize) -> OwnedSemaphorePermit {
        let bytes = self.quota_bytes(accepted, max_bytes);
        let permit = self.recompressed.clone().acquire_many_owned(bytes).await;
        permit.expect("the semaphore is never closed")
    }

    /// Fails if the result is larger than `max_bytes`.
    pub async fn recompress(
        &self,
        accepted: &mut Accepted,
        target: Compression,
        max_bytes: usize,
    ) -> Result<(), BatchError> {
        let (batch, validated) = (accepted.batch.clone(), accepted.validated);
        let queue = match validated.records_bytes() {
            bytes if bytes <= SMALL_INSPECTION_BYTES => &self.small,
            bytes if bytes <= self.buffered_bytes => &self.buffered,
            _ => &self.streamed,
        };
        let work = move || batch::recompress(&batch, &validated, target, max_bytes);
        accepted.batch = run(queue.clone(), work).await?;
        Ok(())
    }
}

impl Accepted {
    /// Applies `max.decompressed.message.bytes`. As in Kafka, only `max.message.bytes` limits an uncompressed batch.
    pub(super) fn with_records_up_to(self, max_bytes: u32) -> Result<Accepted, ReadError> {
        let is_plain = self.validated.header.compression() == Ok(Codec::None);
        if is_plain || !self.validated.has_record_above(max_bytes) {
            return Ok(self);
        }
        let reason = "a record exceeds max.decompressed.message.bytes when decompressed";
        Err(BatchError::InvalidRecord(reason).into())
    }

    /// What the batch must be recompressed to, if anything. As in Kafka, a batch that has the topic's codec stays as it
    /// is, whatever its level.
    pub fn recompression(&self, topic: Option<TopicCompression>) -> Option<Compression> {
        let (codec, level) = match topic? {
            TopicCompression::Uncompressed => (Codec::None, None),
            TopicCompression::Gzip { level } => (Codec::Gzip, Some(level)),
            TopicCompression::Snappy => (Codec::Snappy, None),
            TopicCompression::Lz4 => (Codec::Lz4, None),
            TopicCompression::Zstd { level } => (Codec::Zstd, Some(level)),
        };
        (self.validated.header.compression() != Ok(codec)).then_some(Compression { codec, level })
    }

    /// Sets the batch's timestamp and turns it into a command.
    pub fn into_command(self, partition: PartitionId) -> Result<Checked, BatchError> {
        let batch = match self.log_append_time_ms {
            Some(now_ms) => batch::with_append_time(&self.batch, now_ms)?,
            None => batch::with_max_timestamp(&self.batch, self.validated.header.max_timestamp)?,
        };
        let header = BatchHeader::parse(&batch)?;
        Ok(Checked {
            log_append_time_ms: self.log_append_time_ms.unwrap_or(-1),
            ..append_command(partition, &batch, &header)
        })
    }
}

/// Runs `work` off the reactor. It holds its permit until it ends, even if the request is abandoned.
async fn run<T: Send + 'static>(
    queue: Arc<Semaphore>,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    let permit = queue.acquire_owned().await;
    let done = off_reactor(move || {
        let _permit = permit;
        Ok(work())
    });
    done.await.expect("reading a batch does not panic")
}

#[cfg(test)]
mod tests {
    use ottla_proto::config::ServerConfig;
    use ottla_wire::batch::BatchBuilder;

    use super::*;

    #[tokio::test]
    async fn a_full_stream_backlog_refuses_only_batches_that_need_the_stream() {
        const BUFFERED: usize = 2 << 20;
        let (server, _) = ServerConfig::load(None, [], &[]).unwrap();
        let config = config::topic_config(&server, &Default::default()).unwrap();
        let inspector = Inspector::new(BUFFERED);
        let validate = |value_bytes: usize| {
            let mut builder = BatchBuilder::new();
            builder
                .codec(Codec::Zstd)
                .append(None, Some(&vec![0; value_bytes]), 0);
            inspector.validate(&config, builder.build(), BUFFERED, true, 0, 0)
        };
        let first = validate(BUFFERED).await.unwrap();
        assert!(matches!(validate(BUFFERED).await, Err(ReadError::Busy)));
        assert!(validate(BUFFERED / 2).await.is_ok());
        drop(first);
        assert!(validate(BUFFERED).await.is_ok());
    }
}
