//! Reads remote logs through a cache, with read-ahead.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use ottla_log::batch_span;
use ottla_proto::limits::{REMOTE_CACHE_IDLE_MS, REMOTE_READ_AHEAD_CHUNKS};
use ottla_raft::AbortedTransaction;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::cache::{Cache, Key, ROOM_POLL};
use crate::footer::{ChunkEntry, Footer};
use crate::{Bucket, Chunk, Home, Index, Object, RemoteError};

/// The cost of a cache entry besides its data.
const ENTRY_BYTES: u64 = 1024;
/// The lookup of aborted transactions follows the read of their batches.
const LOOKUP_GRACE: Duration = Duration::from_millis(20);

type Result<T> = std::result::Result<T, RemoteError>;

pub struct Reader {
    bucket: Arc<Bucket>,
    runtime: Handle,
    loaded: Arc<Notify>,
    footers: Arc<Cache<Footer>>,
    chunks: Arc<Cache<Chunk>>,
    /// For each partition, the lowest offset at which an object was missing or corrupt.
    suspects: Mutex<BTreeMap<Home, i64>>,
}

/// Where a chunk is.
#[derive(Clone)]
pub(crate) struct Place {
    pub home: Home,
    pub object: Object,
    pub chunk: ChunkEntry,
}

impl Place {
    fn cache_key(&self) -> Key {
        (self.object.stamp.nonce, self.chunk.position)
    }

    fn cache_bytes(&self) -> u64 {
        self.chunk.size_bytes() + ENTRY_BYTES
    }
}

impl Reader {
    /// Requests run on `runtime`.
    pub fn new(bucket: Arc<Bucket>, cache_bytes: u64, runtime: Handle) -> Arc<Reader> {
        let (loaded, footer_bytes) = (Arc::new(Notify::new()), cache_bytes / 8);
        Arc::new(Reader {
            bucket,
            footers: Cache::new(footer_bytes, runtime.clone(), loaded.clone()),
            chunks: Cache::new(cache_bytes - footer_bytes, runtime.clone(), loaded.clone()),
            runtime,
            loaded,
            suspects: Mutex::default(),
        })
    }

    pub fn bucket(&self) -> &Arc<Bucket> {
        &self.bucket
    }

    /// Batches from the one that holds `offsets.start`, at most to the end of its chunk. The first is returned whatever its
    /// size.
    pub async fn read(
        self: &Arc<Self>,
        index: &Index,
        offsets: Range<i64>,
        max_bytes: usize,
    ) -> Result<Vec<Bytes>> {
        let place = self.locate(index, offsets.start).await?;
        let chunk = self.load(&place, offsets.start).await?;
        let batches = chunk.read(offsets, max_bytes);
        let last = batches.last().and_then(|batch| batch_span(batch));
        let grace = LOOKUP_GRACE * u32::from(chunk.has_transactions());
        if last.is_some_and(|(_, last)| last + 1 == chunk.end_offset())
            && let Some(streak) = self.chunks.finish(place.cache_key(), grace)
        {
            let ahead = self
                .clone()
                .read_ahead(index.clone(), chunk.end_offset(), streak);
            self.runtime.spawn(ahead);
        }
        Ok(batches)
    }

    /// Whether a read at `offset` would succeed without waiting. If not, it starts the next load that the read needs.
    pub fn is_ready(&self, index: &Index, offset: i64) -> Result<bool> {
        let chunk = self.chunk(index, offset).now_or_never();
        Ok(chunk.transpose()?.is_some())
    }

    /// Resolves when [`Reader::is_ready`] is worth asking again. Call it before that, so that no load is missed.
    pub fn progress(&self) -> impl Future<Output = ()> {
        timeout(ROOM_POLL, self.loaded.notified()).map(drop)
    }

    /// The chunk that holds `offset`, or the next batch after it.
    pub async fn chunk(&self, index: &Index, offset: i64) -> Result<Arc<Chunk>> {
        self.load(&self.locate(index, offset).await?, offset).await
    }

    /// The aborted transactions that overlap `offsets`. One that spans chunks is repeated.
    pub async fn aborted(
        &self,
        index: &Index,
        offsets: Range<i64>,
    ) -> Result<Vec<AbortedTransaction>> {
        let (mut next, mut found) = (offsets.start, Vec::new());
        while next < offsets.end {
            let chunk = self.chunk(index, next).await?;
            let overlaps = |row: &&AbortedTransaction| {
                row.first_offset < offsets.end && row.marker_offset >= offsets.start
            };
            found.extend(chunk.aborted.iter().filter(overlaps));
            next = chunk.end_offset();
        }
        Ok(found)
    }

    /// The entries of a page.
    pub async fn page(&self, home: Home, page: &Object) -> Result<Vec<Object>> {
        let footer = self.footer(home, page, page.start_offset).await?;
        // A sweep reads each page once.
        self.footers.finish((page.stamp.nonce, 0), Duration::ZERO);
        Ok(footer.objects.clone())
    }

    /// Evicts idle entries, so that deleted records leave the memory too. Returns the size of the cache.
    pub fn expire_cache(&self) -> u64 {
        let idle = Duration::from_millis(REMOTE_CACHE_IDLE_MS);
        self.footers.expire(idle) + self.chunks.expire(idle)
    }

    pub fn suspect(&self, home: Home, offset: i64) {
        let mut suspects = self.suspects();
        let lowest = suspects.entry(home).or_insert(offset);
        *lowest = offset.min(*lowest);
    }

    /// Where reads have failed since the last call. A reader with an outdated index can cause a false alarm.
    pub fn take_suspects(&self) -> BTreeMap<Home, i64> {
        std::mem::take(&mut self.suspects())
    }

    fn suspects(&self) -> MutexGuard<'_, BTreeMap<Home, i64>> {
        self.suspects.lock().expect("never poisoned")
    }

    fn noting<T>(&self, home: Home, offset: i64, result: Result<T>) -> Result<T> {
        if let Err(RemoteError::Missing(_) | RemoteError::Corrupt { .. }) = result {
            self.suspect(home, offset);
        }
        result
    }

    async fn read_ahead(self: Arc<Self>, index: Index, mut offset: i64, streak: u32) {
        for _ in 0..(2 << streak.min(8)).min(REMOTE_READ_AHEAD_CHUNKS) {
            let Ok(place) = self.locate(&index, offset).await else {
                return;
            };
            let (key, bytes) = (place.cache_key(), place.cache_bytes());
            let load = || get_chunk(self.bucket.clone(), place.clone());
            if !self
                .chunks
                .prefetch(key, bytes, streak.saturating_add(1), load)
            {
                return;
            }
            offset = place.chunk.end_offset;
        }
    }

    pub(crate) async fn locate(&self, index: &Index, offset: i64) -> Result<Place> {
        let home = index.home;
        let holder = |objects: &[Object]| {
            let at = objects.partition_point(|object| object.end_offset <= offset);
            let found = objects.get(at).cloned();
            found.ok_or_else(|| RemoteError::Unavailable(format!("offset {offset} is not tiered")))
        };
        let mut object = holder(&index.objects)?;
        loop {
            let footer = self.footer(home, &object, offset).await?;
            match footer.chunks.iter().find(|chunk| chunk.end_offset > offset) {
                Some(&chunk) => {
                    return Ok(Place {
                        home,
                        object,
                        chunk,
                    });
                }
                None => object = holder(&footer.objects)?,
            }
        }
    }

    /// `offset` is what the caller wants to read.
    pub(crate) async fn footer(
        &self,
        home: Home,
        object: &Object,
        offset: i64,
    ) -> Result<Arc<Footer>> {
        let bytes = 2 * u64::from(object.footer_bytes) + ENTRY_BYTES;
        let load = || get_footer(self.bucket.clone(), home, object.clone());
        let loaded = self.footers.get((object.stamp.nonce, 0), bytes, load).await;
        self.noting(home, offset, loaded)
    }

    pub(crate) async fn load(&self, place: &Place, offset: i64) -> Result<Arc<Chunk>> {
        let load = || get_chunk(self.bucket.clone(), place.clone());
        let loaded = self
            .chunks
            .get(place.cache_key(), place.cache_bytes(), load)
            .await;
        self.noting(place.home, offset, loaded)
    }
}

async fn get_footer(bucket: Arc<Bucket>, home: Home, object: Object) -> Result<Footer> {
    let key = object.key(home);
    let (bytes, size_bytes) = bucket.get(&key, None, object.footer_bytes.into()).await?;
    if size_bytes != object.size_bytes {
        let detail = format!("it has {size_bytes} bytes instead of {}", object.size_bytes);
        return Err(RemoteError::corrupt(&key, detail));
    }
    match Footer::decode(&bytes) {
        Ok(footer) if footer.belongs_to(&object) => Ok(footer),
        Ok(_) => Err(RemoteError::corrupt(&key, "it has another object's footer")),
        Err(error) => Err(RemoteError::corrupt(&key, error)),
    }
}

async fn get_chunk(bucket: Arc<Bucket>, place: Place) -> Result<Chunk> {
    let (key, entry) = (place.object.key(place.home), place.chunk);
    let (bytes, _) = bucket
        .get(&key, Some(entry.position), entry.size_bytes())
        .await?;
    let intact = (crc32fast::hash(&bytes) == entry.crc).then_some(bytes);
    let chunk = intact.and_then(|bytes| Chunk::decode(bytes, entry.batch_bytes as usize));
    let detail = || format!("checksum mismatch in the chunk at byte {}", entry.position);
    chunk
        .filter(|chunk| chunk.end_offset() == entry.end_offset)
        .ok_or_else(|| RemoteError::corrupt(&key, detail()))
}
