//! The chunks in memory, by partition and offset. A lookup needs no index, so nothing else must stay cached for it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use ottla_proto::limits::REMOTE_READ_AHEAD_CHUNKS;
use tokio::time::Instant;

use crate::{Chunk, Home};

/// A chunk that is not read to its end stays this long after its last use. Otherwise many readers would evict each other's
/// chunks before they have read them.
pub(crate) const GRACE: Duration = Duration::from_secs(3);
/// The lookup of aborted transactions follows the read of their batches.
const LOOKUP_GRACE: Duration = Duration::from_millis(20);
/// The least that a chunk is charged, which limits their number.
const CHUNK_BYTES_MIN: u64 = 16 << 10;
/// Chunks overlap only if records were uploaded twice.
const OVERLAPS_MAX: usize = 4;

/// A partition, and the end offset of a chunk.
pub(crate) type Key = (Home, i64);

pub(crate) struct Slot {
    start_offset: i64,
    /// `None` while it loads.
    pub chunk: Option<Arc<Chunk>>,
    bytes: u64,
    kept_until: Instant,
    /// While a reader approaches the chunk, no read-ahead evicts it. Otherwise slow readers would download their windows
    /// again and again.
    awaited_until: Instant,
    /// How many chunks its reader has finished in a row. `None` once this one is finished.
    streak: Option<u32>,
}

#[derive(Default)]
pub(crate) struct Cache {
    slots: BTreeMap<Key, Slot>,
    used_bytes: u64,
}

impl Cache {
    /// The slot of the chunk that holds `offset`, and its end offset.
    pub fn find(&mut self, home: Home, offset: i64) -> Option<(i64, &mut Slot)> {
        let later = self
            .slots
            .range_mut((home, offset.checked_add(1)?)..=(home, i64::MAX));
        let found = later
            .take(OVERLAPS_MAX)
            .find(|(_, slot)| slot.start_offset <= offset);
        found.map(|((_, end), slot)| (*end, slot))
    }

    pub fn contains(&self, key: Key) -> bool {
        self.slots.contains_key(&key)
    }

    /// Makes a slot for a chunk that is not in the cache, if the cache then stays within `limit_bytes`. A larger chunk is
    /// admitted alone.
    pub fn admit(
        &mut self,
        home: Home,
        offsets: Range<i64>,
        bytes: u64,
        streak: u32,
        limit_bytes: u64,
    ) -> bool {
        let (bytes, now) = (bytes.max(CHUNK_BYTES_MIN), Instant::now());
        let fits = |used: u64| used == 0 || used.saturating_add(bytes) <= limit_bytes;
        let is_unused = |slot: &Slot| {
            let is_awaited = streak > 0 && slot.streak.is_some() && now < slot.awaited_until;
            slot.chunk.is_some() && slot.kept_until <= now && !is_awaited
        };
        while !fits(self.used_bytes) {
            let unused = self.slots.iter().filter(|(_, slot)| is_unused(slot));
            match unused.min_by_key(|(_, slot)| (slot.streak.is_some(), slot.kept_until)) {
                Some((&key, _)) => self.remove(key),
                None => return false,
            }
        }
        self.used_bytes += bytes;
        let slot = Slot {
            start_offset: offsets.start,
            chunk: None,
            bytes,
            kept_until: now,
            awaited_until: now,
            streak: Some(streak),
        };
        self.slots.insert((home, offsets.end), slot);
        true
    }

    pub fn fill(&mut self, key: Key, chunk: Chunk) {
        let slot = self.slots.get_mut(&key).expect("a loading slot stays");
        (slot.chunk, slot.kept_until) = (Some(Arc::new(chunk)), Instant::now() + GRACE);
    }

    pub fn remove(&mut self, key: Key) {
        self.used_bytes -= self.slots.remove(&key).map_or(0, |slot| slot.bytes);
    }

    /// Notes a read of the chunk. The first read that reaches its end returns its streak.
    pub fn note_read(&mut self, home: Home, chunk: &Chunk, reached_end: bool) -> Option<u32> {
        self.renew_window(home, chunk.end_offset());
        let slot = self.slots.get_mut(&(home, chunk.end_offset()))?;
        let grace = match reached_end {
            true => LOOKUP_GRACE * u32::from(chunk.has_transactions()),
            false => GRACE,
        };
        slot.kept_until = Instant::now() + grace;
        slot.streak.take_if(|_| reached_end)
    }

    /// Marks the consecutive chunks from `offset` on as awaited.
    fn renew_window(&mut self, home: Home, mut offset: i64) {
        let until = Instant::now() + GRACE;
        for _ in 0..REMOTE_READ_AHEAD_CHUNKS {
            let Some((end, slot)) = self.find(home, offset) else {
                return;
            };
            (offset, slot.awaited_until) = (end, until);
        }
    }

    /// Evicts what has been unused for `idle`, and returns the size of the rest.
    pub fn expire(&mut self, idle: Duration) -> u64 {
        self.slots
            .retain(|_, slot| slot.chunk.is_none() || slot.kept_until.elapsed() < idle);
        self.used_bytes = self.slots.values().map(|slot| slot.bytes).sum();
        self.used_bytes
    }
}
