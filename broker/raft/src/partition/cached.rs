//! A partition's part of the tail cache.

use std::time::Duration;

use bytes::Bytes;
use ottla_log::BATCH_HEAD_BYTES;
use ottla_proto::ids::METADATA_GROUP;
use tokio::time::Instant;

use super::{Inner, Partition};

/// A follower caches batches for this long after the partition was last read there.
const READ_MEMORY: Duration = Duration::from_secs(60);

/// A recent batch, in the two parts it is written in.
pub(super) struct CachedBatch {
    pub base_offset: i64,
    last_offset: i64,
    head: Bytes,
    body: Bytes,
}

impl Inner {
    /// The position of the batch that holds `offset`, unless that lies before the cache.
    fn seek_cached(&mut self, offset: i64) -> Option<usize> {
        self.read = Some(Instant::now());
        let first = self.cache.partition_point(|b| b.last_offset < offset);
        (self.cache.get(first)?.base_offset <= offset).then_some(first)
    }

    fn evict(&mut self, base_offset: i64) {
        let cache = &mut self.cache;
        while cache.front().is_some_and(|b| b.base_offset <= base_offset) {
            cache.pop_front();
        }
        // The budget covers a few slots for each cached batch, and none for a past burst.
        if cache.capacity() > 4 * cache.len() {
            cache.shrink_to(2 * cache.len());
        }
    }
}

impl Partition {
    /// The metadata always has one, which must not depend on the disk.
    pub(crate) fn has_readers(&self) -> bool {
        let inner = self.inner();
        self.group == METADATA_GROUP
            || !inner.waiters.is_empty()
            || inner.read.is_some_and(|at| at.elapsed() < READ_MEMORY)
    }

    pub(crate) fn cache(&self, base_offset: i64, last_offset: i64, head: Bytes, body: Bytes) {
        let cache = &mut self.inner().cache;
        assert!(
            cache.back().is_none_or(|b| b.last_offset < base_offset),
            "the cache is in order"
        );
        cache.push_back(CachedBatch {
            base_offset,
            last_offset,
            head,
            body,
        });
    }

    /// For a batch that shares its buffers with uncached ones. Its slices would keep those in memory, outside the budget.
    pub(crate) fn cache_copy(&self, base_offset: i64, last_offset: i64, head: &[u8], body: &[u8]) {
        let mut copy = Bytes::from([head, body].concat());
        self.cache(base_offset, last_offset, copy.split_to(head.len()), copy);
    }

    /// Drops cached batches up to and with the one at `base_offset`.
    pub(crate) fn evict(&self, base_offset: i64) {
        let mut inner = self.inner();
        inner.recent_aborts.forget_before(base_offset + 1);
        inner.evict(base_offset);
    }

    /// Drops cached batches that end before `offset`: the disk has others by now.
    pub fn forget_cached_before(&self, offset: i64) {
        let mut inner = self.inner();
        inner.recent_aborts.forget_before(offset);
        let cache = &mut inner.cache;
        while cache.front().is_some_and(|b| b.last_offset < offset) {
            cache.pop_front();
        }
    }

    /// After a rewind some of the log's end may have been staged again without its data: a cache that
    /// does not end there has a gap.
    pub(crate) fn drop_broken_cache(&self) {
        let mut inner = self.inner();
        let end = inner.tail.log_end_offset;
        if inner.cache.back().is_some_and(|b| b.last_offset + 1 != end) {
            inner.cache.clear();
        }
    }

    /// The body of the batch at `base_offset`, if it is in the cache.
    pub(crate) fn cached_body(&self, base_offset: i64) -> Option<Bytes> {
        let inner = self.inner();
        let at = inner
            .cache
            .binary_search_by_key(&base_offset, |b| b.base_offset)
            .ok()?;
        Some(inner.cache[at].body.clone())
    }

    /// Bytes of record data from `offset` to the high watermark, as far as the cache knows, up to
    /// `enough`; `None` if `offset` lies before the cache (then there is plenty).
    pub fn cached_bytes(&self, offset: i64, enough: usize) -> Option<usize> {
        let mut inner = self.inner();
        let first = inner.seek_cached(offset)?;
        let end = inner.applied.log_end_offset;
        let mut bytes = 0;
        for batch in inner
            .cache
            .range(first..)
            .take_while(|b| b.base_offset < end)
        {
            bytes += BATCH_HEAD_BYTES + batch.body.len();
            if bytes >= enough {
                break;
            }
        }
        Some(bytes)
    }

    /// Whole batches from the one that holds `offset`, with base offsets below `end_offset`, as
    /// slices of what the producer sent. The first is returned whatever its size. `None` if `offset`
    /// lies before the cache. A caller that passes the high watermark as the end sees committed data.
    pub fn read_cached(
        &self,
        offset: i64,
        end_offset: i64,
        max_bytes: usize,
    ) -> Option<Vec<Bytes>> {
        // Their aborted transactions are in the bucket, and a lookup there covers one chunk at a time.
        if self.is_remote(offset) {
            return None;
        }
        let mut inner = self.inner();
        let first = inner.seek_cached(offset)?;
        let mut found = Vec::new();
        let mut bytes = 0;
        for batch in inner
            .cache
            .range(first..)
            .take_while(|b| b.base_offset < end_offset)
        {
            let size = BATCH_HEAD_BYTES + batch.body.len();
            if !found.is_empty() && bytes + size > max_bytes {
                break;
            }
            bytes += size;
            found.push(batch.head.clone());
            found.push(batch.body.clone());
        }
        Some(found)
    }
}

#[cfg(test)]
mod tests {
    use ottla_proto::limits::BATCH_OVERHEAD_BYTES;

    use super::*;

    #[test]
    fn the_queue_never_takes_more_than_its_batches_are_charged() {
        let mut inner = Inner::default();
        inner.cache.extend((0..20_000).map(|offset| CachedBatch {
            base_offset: offset,
            last_offset: offset,
            head: Bytes::new(),
            body: Bytes::new(),
        }));
        for offset in 0..20_000 {
            inner.evict(offset);
            let bytes = inner.cache.capacity() * size_of::<CachedBatch>();
            assert!(bytes <= inner.cache.len() * BATCH_OVERHEAD_BYTES);
        }
        assert_eq!(inner.cache.capacity(), 0);
    }
}
