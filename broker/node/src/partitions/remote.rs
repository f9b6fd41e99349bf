//! Reads a partition across its two tiers.
//!
//! A local read can race with the deletion of uploaded records, and then skips them. So each local result counts only if
//! its first offset is still local afterwards.

use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use ottla_log::StoreError;
use ottla_proto::limits::REMOTE_READ_WAIT_MS;
use ottla_raft::{AbortedTransaction, Group, RemoteLog, off_reactor};
use ottla_tier::{Index, Reader, RemoteError};

use crate::partitions::topics::Replica;

/// Each has an iterator open until the read ends.
const PARTITIONS_PER_READ: usize = 256;

/// Empty on a broker without remote storage.
pub type RemoteReader = Arc<OnceLock<Arc<Reader>>>;

/// Some of a partition's committed offsets, and the most to read of them.
#[derive(Clone)]
pub struct ColdRead {
    pub replica: Replica,
    pub offsets: Range<i64>,
    pub max_bytes: usize,
}

impl ColdRead {
    fn is_local(&self) -> bool {
        !self.replica.partition.is_remote(self.offsets.start)
    }

    /// [`Replica::read_cold`] for the first of `reads`, and for as many of the next as one pass over the disk serves.
    /// Each is also limited to what the earlier ones have left of `max_bytes`.
    pub async fn some_of(
        reads: &[ColdRead],
        max_bytes: usize,
    ) -> Vec<Result<Vec<Bytes>, StoreError>> {
        let local = reads.iter().take(PARTITIONS_PER_READ);
        let local = Vec::from_iter(local.take_while(|read| read.is_local()).cloned());
        if !local.is_empty() {
            let read = move || {
                let parts = local.iter().map(|read| {
                    let Replica {
                        group, partition, ..
                    } = &read.replica;
                    (&**group, &**partition, read.offsets.clone(), read.max_bytes)
                });
                Ok(Group::read_together(&Vec::from_iter(parts), max_bytes))
            };
            let mut results = off_reactor(read)
                .await
                .unwrap_or_else(|error| vec![Err(error)]);
            let read = reads.iter().take(results.len());
            results.truncate(read.take_while(|read| read.is_local()).count());
            if !results.is_empty() {
                return results;
            }
        }
        let Some(first) = reads.first() else {
            return Vec::new();
        };
        let (Range { start, end }, max_bytes) = (&first.offsets, first.max_bytes.min(max_bytes));
        vec![first.replica.read_cold(*start, *end, max_bytes).await]
    }
}

impl Replica {
    /// The reader and the index of the remote tier.
    pub fn remote(&self) -> Result<(&Arc<Reader>, Index), StoreError> {
        let unavailable = |why: &str| RemoteError::Unavailable(why.to_owned());
        let reader = self
            .reader
            .get()
            .ok_or_else(|| unavailable("it is not configured on this broker"))?;
        let log = self
            .partition
            .remote()
            .ok_or_else(|| unavailable("the partition is not tiered"))?;
        Ok((reader, Index::of(&log)?))
    }

    /// Runs a read of the remote tier, and again if a merge or a rebuild has replaced its objects meanwhile.
    pub async fn read_remote<T, F>(
        &self,
        read: impl Fn(Arc<Reader>, Index) -> F,
    ) -> Result<T, StoreError>
    where
        F: Future<Output = Result<T, RemoteError>>,
    {
        loop {
            let (reader, index) = self.remote()?;
            // Appended entries replace nothing.
            let entries = index.objects.clone();
            match read(reader.clone(), index).await {
                Err(error)
                    if error.is_lost() && !self.remote()?.1.objects.starts_with(&entries) => {}
                result => return Ok(result?),
            }
        }
    }

    pub fn has_remote_records(&self) -> bool {
        let has_records = |log: RemoteLog| log.start_offset < log.end_offset;
        self.partition.has_remote() && self.partition.remote().is_some_and(has_records)
    }

    /// Whether some records are only in the remote tier.
    pub fn has_remote_only_records(&self) -> bool {
        self.partition
            .is_remote(self.partition.visible_bounds().log_start_offset)
    }

    /// Whether a read at `offset` needs no request to the bucket. Otherwise this starts that request.
    pub fn is_readable(&self, offset: i64) -> Result<bool, StoreError> {
        if !self.partition.is_remote(offset) {
            return Ok(true);
        }
        let (reader, index) = self.remote()?;
        Ok(reader.is_ready(&index, offset)?)
    }

    /// Reads committed batches from the disk, off the reactor, or from the bucket.
    pub async fn read_cold(
        &self,
        offset: i64,
        end_offset: i64,
        max_bytes: usize,
    ) -> Result<Vec<Bytes>, StoreError> {
        if !self.partition.is_remote(offset) {
            let replica = self.clone();
            let read = move || {
                replica
                    .group
                    .read(&replica.partition, offset, end_offset, max_bytes)
            };
            let batches = off_reactor(read).await;
            if !self.partition.is_remote(offset) {
                return batches;
            }
        }
        let offset = offset.max(self.partition.visible_bounds().log_start_offset);
        match self.partition.is_remote(offset) {
            true => {
                let read = self.read_remote(|reader, index| async move {
                    reader.read(&index, offset..end_offset, max_bytes).await
                });
                in_time(read).await
            }
            // These records were deleted from both tiers.
            false => Box::pin(self.read_cold(offset, end_offset, max_bytes)).await,
        }
    }

    /// The aborted transactions that overlap the offsets, by first offset.
    pub(crate) async fn aborted_rows(
        &self,
        mut from: i64,
        to: i64,
    ) -> Result<Vec<AbortedTransaction>, StoreError> {
        let mut found = Vec::new();
        while from < to {
            if self.partition.is_remote(from) {
                let end = to.min(self.partition.bounds().log_start_offset);
                let start = from.max(self.partition.visible_bounds().log_start_offset);
                let read = self.read_remote(|reader, index| async move {
                    reader.aborted(&index, start..end).await
                });
                found.extend(in_time(read).await?);
                from = end;
                continue;
            }
            let local = self
                .group
                .aborted_transactions(&self.partition, from..to)
                .await;
            if !self.partition.is_remote(from) {
                found.extend(local?);
                break;
            }
        }
        found.sort_unstable_by_key(|row| (row.first_offset, row.producer_id));
        found.dedup();
        Ok(found)
    }
}

/// The load continues after a timeout, so the client's next attempt finds it.
async fn in_time<T>(read: impl Future<Output = Result<T, StoreError>>) -> Result<T, StoreError> {
    let timed = tokio::time::timeout(Duration::from_millis(REMOTE_READ_WAIT_MS), read).await;
    let late = |_| RemoteError::Unavailable("the read timed out".to_owned());
    timed.map_err(late)?
}
