//! Retention of a tiered partition: of its local copies, of records that only the bucket has, and of the index.
//! `cleanup/retention.rs` expires records that are still local.

use ottla_log::StoreError;
use ottla_proto::config::Threshold;
use ottla_proto::limits::{INDEX_INTERVAL_BYTES, REMOTE_RETENTION_LATE_MS, RETENTION_LATE_ONE_IN};
use ottla_raft::{Command, RemoteLog, off_reactor};
use ottla_tier::{Draft, Index};

use super::context::Failure;
use super::job::Job;
use crate::cleanup::retention;

impl Job {
    pub(super) async fn expire(&mut self) -> Result<(), Failure> {
        self.delete_local().await?;
        let trimmed = self.apply_retention().await;
        self.tidy().await.and(trimmed)
    }

    /// The local offset before which all records are past the threshold.
    pub(super) async fn offset_past(&self, threshold: Threshold) -> Result<i64, StoreError> {
        let mut config = (*self.topic.config).clone();
        config.cleanup_delete = true;
        (config.retention_ms, config.retention_bytes) = (threshold.ms, threshold.bytes);
        let (replica, now_ms) = (self.replica.clone(), self.context.topics.now_ms());
        off_reactor(move || retention::expired_end(&replica, &config, now_ms)).await
    }

    /// Applies the local retention to the records that the bucket has.
    pub(super) async fn delete_local(&self) -> Result<(), Failure> {
        let (log, index) = self.state()?;
        let local_start = self.replica.partition.bounds().log_start_offset;
        if !self.is_copied() || local_start >= log.end_offset {
            return Ok(());
        }
        let offset = self
            .offset_past(self.topic.tiering.local_retention)
            .await?
            .min(log.end_offset);
        match offset > local_start {
            true => self.commit(log, &index, offset).await,
            false => Ok(()),
        }
    }

    async fn apply_retention(&mut self) -> Result<(), Failure> {
        let (log, index) = self.state()?;
        if !self.topic.config.cleanup_delete || !self.replica.has_remote_only_records() {
            return Ok(());
        }
        let by_size = self.end_by_size(&log, &index).await?;
        let by_age = self.end_by_age(&log, &index).await;
        // An unreadable first object must not stop retention by size.
        let log_start_offset = by_size.max(*by_age.as_ref().unwrap_or(&0));
        if log_start_offset > log.start_offset {
            let partition = self.replica.partition.id;
            self.append(Command::Trim {
                partition,
                log_start_offset,
            })
            .await?;
            tracing::info!(topic = %self.topic.topic.name, partition = self.home.index, log_start_offset, "deleted remote records past retention");
        }
        by_age.map(drop)
    }

    /// Records that both tiers have count once.
    async fn end_by_size(&self, log: &RemoteLog, index: &Index) -> Result<i64, Failure> {
        let Some(limit) = self.topic.config.retention_bytes else {
            return Ok(0);
        };
        let partition = &self.replica.partition;
        let uploaded = self.position(log.end_offset).await? + INDEX_INTERVAL_BYTES;
        let waiting = partition
            .with_state(|s| s.position_bytes)
            .saturating_sub(uploaded);
        let mut live = index.clone();
        let reader = &self.context.reader;
        reader.prune(&mut live, log.start_offset).await?;
        let total = live.record_bytes(log.start_offset) + waiting.min(partition.size_bytes());
        match total.checked_sub(limit) {
            Some(excess) => Ok(reader.end_within(&live, log.start_offset, excess).await?),
            None => Ok(0),
        }
    }

    /// A search costs requests, so it waits until the first batch is somewhat late.
    async fn end_by_age(&mut self, log: &RemoteLog, index: &Index) -> Result<i64, Failure> {
        let config = &self.topic.config;
        let first = index
            .objects
            .iter()
            .find(|object| object.end_offset > log.start_offset);
        let (Some(retention_ms), Some(first)) = (config.retention_ms, first) else {
            return Ok(0);
        };
        let late_ms = (retention_ms / RETENTION_LATE_ONE_IN)
            .min(config.compaction.segment_ms)
            .min(REMOTE_RETENTION_LATE_MS);
        let before_ms = self
            .context
            .topics
            .now_ms()
            .saturating_sub_unsigned(retention_ms);
        let known = self
            .notes
            .first_batch
            .filter(|(offset, _)| *offset == log.start_offset);
        if known.map_or(first.min_timestamp_ms, |(_, ms)| ms)
            >= before_ms.saturating_sub_unsigned(late_ms)
        {
            return Ok(0);
        }
        let found = self
            .context
            .reader
            .first_batch_since(index, log.start_offset, before_ms)
            .await?;
        self.notes.first_batch = found.map(|(batch, _)| {
            (
                batch.base_offset.max(log.start_offset),
                batch.max_timestamp_ms,
            )
        });
        Ok(self
            .notes
            .first_batch
            .map_or(log.end_offset, |(offset, _)| offset))
    }

    /// Drops deleted objects from the index, and rewrites one that has held deleted records for too long.
    async fn tidy(&mut self) -> Result<(), Failure> {
        let (log, before) = self.state()?;
        let (context, start_offset, mut index) =
            (self.context.clone(), log.start_offset, before.clone());
        let pruned = context.reader.prune(&mut index, start_offset).await?;
        let now_ms = context.topics.now_ms();
        if index
            .objects
            .first()
            .is_some_and(|first| first.start_offset < start_offset)
        {
            index.trimmed_since_ms.get_or_insert(now_ms);
        }
        if index != before {
            // A sweep is the fallback: it lists all of the partition's objects.
            let needed_sweep = std::mem::replace(&mut self.notes.needs_sweep, true);
            self.commit(log, &index, 0).await?;
            self.notes.needs_sweep = self.delete_pruned(pruned).await.is_err() || needed_sweep;
        }
        self.notes.start_offset = start_offset;
        let wait_ms = context.metadata.config().storage.erasure_ms / 2;
        match index.trimmed_since_ms {
            Some(since_ms) if now_ms.saturating_sub_unsigned(wait_ms) >= since_ms => {
                self.rewrite_first().await
            }
            _ => Ok(()),
        }
    }

    async fn rewrite_first(&mut self) -> Result<(), Failure> {
        let ((log, mut index), context) = (self.state()?, self.context.clone());
        let is_partial =
            |first: &&ottla_tier::Object| !first.is_page() && first.end_offset > log.start_offset;
        let Some(first) = index.objects.first().filter(is_partial) else {
            return Ok(());
        };
        let _memory = context.reserve_upload(first.size_bytes).await;
        let mut draft = Draft::new(log.start_offset);
        while draft.end_offset() < first.end_offset {
            let chunk = context.reader.chunk(&index, draft.end_offset()).await?;
            let rest = chunk.without_before(draft.end_offset());
            draft.push(&rest.expect("the chunk ends after that offset"));
        }
        self.check_current()?;
        self.notes.needs_sweep = true;
        let rewritten = draft
            .upload(context.bucket(), self.home, self.stamp(&log))
            .await?;
        let replaced = std::mem::replace(&mut index.objects[0], rewritten);
        index.trimmed_since_ms = None;
        self.commit(log, &index, 0).await?;
        self.delete_dropped(vec![replaced]).await
    }
}
