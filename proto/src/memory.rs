//! How a broker divides its memory. One number, `ottla.memory.bytes`, bounds all that grows with load:
//! a share here is the most that its owner holds, and the shares leave a rest for what is fixed
//! (code, stacks, some kilobytes per partition and connection).

use crate::limits::{
    DECOMPRESSED_BATCH_BYTES, FETCH_SESSION_MEMORY_DIVISOR, GROUP_MEMBERS, PEER_IN_FLIGHT_BYTES,
    SHARE_MEMORY_DIVISOR,
};

const MB: u64 = 1 << 20;
/// Less is not accepted as a budget.
pub const MIN_MEMORY_BYTES: u64 = 256 * MB;
/// More is not taken unless it is asked for: reads of old records profit from the page cache instead.
const DEFAULT_MAX_BYTES: u64 = 2048 * MB;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryShares {
    pub budget_bytes: u64,
    /// One memtable of record data; RocksDB holds at most [`MemoryShares::MEMTABLES`] of them, and
    /// stalls writes above. The column families for different lifetimes share that limit.
    /// A start after a crash fills as much again, before anything else is held.
    pub memtable_bytes: usize,
    /// One memtable of each of the small column families, which have two each.
    pub small_memtable_bytes: usize,
    pub block_cache_bytes: usize,
    /// Recent record batches, for apply, followers and consumers at the tail.
    pub tail_cache_bytes: usize,
    /// Record bytes that wait in sequencers; producers wait above it.
    pub append_queue_bytes: usize,
    /// Record bytes on their way to one peer, and as many on their way from it.
    pub peer_bytes: usize,
    /// Bytes that fetches hold from reads of the disk.
    pub fetch_bytes: usize,
    /// Bytes of large requests that are being read, unless `queued.max.request.bytes` says otherwise.
    pub request_bytes: usize,
    /// Consumer groups: their members and committed offsets.
    pub group_bytes: usize,
    /// Transactional ids and their open transactions.
    pub transaction_bytes: usize,
    /// The cache of incremental fetch sessions.
    pub fetch_session_bytes: usize,
    /// The stored state of the share groups that this broker coordinates.
    pub share_state_bytes: usize,
    /// Share sessions and their record locks.
    pub share_delivery_bytes: usize,
    /// Idempotent producers of all partitions.
    pub producer_bytes: usize,
    /// What one record batch may decompress to; see [`MemoryShares::DECOMPRESSIONS`].
    pub decompressed_bytes: usize,
    /// The most that compaction uses to find duplicate keys, whatever `log.cleaner.dedupe.buffer.size`
    /// says.
    pub dedupe_bytes: usize,
}

impl MemoryShares {
    pub const MEMTABLES: i32 = 4;
    /// Larger ones take in no more a second, and make a start after a crash longer.
    pub const MEMTABLE_BYTES_MAX: usize = 64 << 20;
    /// Buffers of decompressed records at a time: two batches that are looked into, and one that
    /// compaction reads, writes anew and compresses, however many threads it has.
    pub const DECOMPRESSIONS: u64 = 5;
    /// Peers to and from which records are on their way at a time, counted once in each direction: those of the
    /// largest replication group.
    const PEER_WAYS: u64 = 2 * (GROUP_MEMBERS as u64 - 1);

    /// The shares of a budget.
    pub fn of(budget_bytes: u64) -> MemoryShares {
        let share = |parts: u64, of: u64| -> usize {
            // A share counts in permits of a semaphore, which are 32 bits.
            let bytes = budget_bytes / of * parts;
            usize::try_from(bytes.min(2048 * MB)).unwrap_or(usize::MAX)
        };
        let memtable = share(1, 16).min(Self::MEMTABLE_BYTES_MAX);
        // The tail cache takes what the memtables cannot use of their share.
        let unused = (share(1, 16) - memtable) as u64 * Self::MEMTABLES as u64;
        let tail_cache = (share(3, 64) as u64 + unused).try_into();
        MemoryShares {
            budget_bytes,
            memtable_bytes: memtable,
            small_memtable_bytes: share(1, 128).min(Self::MEMTABLE_BYTES_MAX / 4),
            block_cache_bytes: share(7, 128),
            tail_cache_bytes: tail_cache.unwrap_or(usize::MAX),
            append_queue_bytes: share(1, 16),
            peer_bytes: share(1, 128).min(PEER_IN_FLIGHT_BYTES),
            fetch_bytes: share(3, 32),
            request_bytes: share(3, 32),
            group_bytes: share(1, 16),
            transaction_bytes: share(1, 64),
            fetch_session_bytes: share(1, FETCH_SESSION_MEMORY_DIVISOR),
            share_state_bytes: share(1, SHARE_MEMORY_DIVISOR),
            share_delivery_bytes: share(1, SHARE_MEMORY_DIVISOR),
            producer_bytes: share(1, 32),
            decompressed_bytes: share(1, 64).min(DECOMPRESSED_BATCH_BYTES),
            dedupe_bytes: share(1, 32),
        }
    }

    /// The budget of a process that may have `available_bytes`, the machine's or its control group's.
    pub fn default_budget(available_bytes: u64) -> u64 {
        (available_bytes / 2).clamp(MIN_MEMORY_BYTES, DEFAULT_MAX_BYTES)
    }

    /// All shares together, with memtables counted as often as they can exist.
    pub fn total_bytes(&self) -> u64 {
        // Two each of three column families, and two of half the size for the tables.
        let small_memtables = 7;
        let memtables = self.memtable_bytes as u64 * Self::MEMTABLES as u64
            + self.small_memtable_bytes as u64 * small_memtables;
        let rest = [
            self.block_cache_bytes,
            self.tail_cache_bytes,
            self.append_queue_bytes,
            self.fetch_bytes,
            self.request_bytes,
            self.group_bytes,
            self.transaction_bytes,
            self.fetch_session_bytes,
            self.share_state_bytes,
            self.share_delivery_bytes,
            self.producer_bytes,
            self.dedupe_bytes,
        ];
        let decompressed = self.decompressed_bytes as u64 * Self::DECOMPRESSIONS;
        let peers = self.peer_bytes as u64 * Self::PEER_WAYS;
        memtables + decompressed + peers + rest.iter().map(|bytes| *bytes as u64).sum::<u64>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shares_fit_the_budget() {
        for budget in [MIN_MEMORY_BYTES, 512 * MB, 2048 * MB, 4096 * MB, 1 << 40] {
            let shares = MemoryShares::of(budget);
            let rest = budget - shares.total_bytes();
            // Above 2 GiB some shares stop growing.
            match budget <= 2048 * MB {
                true => assert_eq!(rest, budget / 128 * 3, "{shares:?}"),
                false => assert!(rest > budget / 128 * 3, "{shares:?}"),
            }
            assert!(shares.small_memtable_bytes >= 2 * MB as usize, "{shares:?}");
        }
    }

    #[test]
    fn half_of_what_there_is_and_not_too_much() {
        assert_eq!(MemoryShares::default_budget(2048 * MB), 1024 * MB);
        assert_eq!(MemoryShares::default_budget(128 * MB), MIN_MEMORY_BYTES);
        assert_eq!(MemoryShares::default_budget(1 << 40), DEFAULT_MAX_BYTES);
    }
}
