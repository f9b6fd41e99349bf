//! Estimates of a shard's memory, and its budget.
//!
//! Groups with members or open transactions are *pinned* in memory, and only they count against the budget. Other
//! groups are *idle*: the shell evicts them when it needs the memory.

use crate::Shard;

// Heap bytes of each structure, including its share of map nodes and timers, but not its strings.
pub(crate) const STORED_GROUP_BYTES: usize = 1024;
pub(crate) const STORED_MEMBER_BYTES: usize = 224;
pub(crate) const TOPIC_BYTES: usize = 256;
pub(crate) const OFFSET_BYTES: usize = 112;
pub(crate) const PENDING_PARTITION_BYTES: usize = 1536;
pub(crate) const LIVE_GROUP_BYTES: usize = 1280;
pub(crate) const LIVE_MEMBER_BYTES: usize = 512;
pub(crate) const FENCE_BYTES: usize = 96;
// The same for groups of the consumer protocol.
pub(crate) const CONSUMER_GROUP_BYTES: usize = 4096;
pub(crate) const CONSUMER_MEMBER_BYTES: usize = 2048;
pub(crate) const SUBSCRIBED_TOPIC_BYTES: usize = 96;
pub(crate) const PATTERN_BYTES: usize = 1024;
pub(crate) const TARGET_BYTES: usize = 32;
pub(crate) const OWNED_PARTITION_BYTES: usize = 96;
// The same for streams groups. A name is also a config, a tag or a copartition group.
pub(crate) const STREAMS_SUBTOPOLOGY_BYTES: usize = 1024;
pub(crate) const STREAMS_NAME_BYTES: usize = 96;
pub(crate) const TASK_BYTES: usize = 72;
pub(crate) const OWNED_TASK_BYTES: usize = 192;
/// A topic of a distinct subscription, while an assignment is computed.
pub(crate) const ASSIGNOR_TOPIC_BYTES: usize = 24;

/// The memory that a shard holds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Memory {
    /// State that cannot be evicted.
    pub pinned_bytes: usize,
    /// State that can be evicted.
    pub idle_bytes: usize,
    /// When the next group to be evicted was last written, by [`Now::steady_ms`](crate::Now::steady_ms).
    pub idle_since_ms: Option<i64>,
}

impl Shard {
    pub fn memory(&self) -> Memory {
        Memory {
            pinned_bytes: self.pinned_bytes(),
            idle_bytes: self.durable.idle_bytes(),
            idle_since_ms: self.durable.idle_since_ms(),
        }
    }

    /// Lets pinned state grow by `more_bytes`. State that the shard already holds is kept, whatever its size.
    pub fn may_pin(&mut self, more_bytes: usize) {
        self.config.pinned_bytes_max = self.pinned_bytes().saturating_add(more_bytes);
    }

    /// How much pinned state may grow.
    pub(crate) fn room_bytes(&self) -> usize {
        (self.config.pinned_bytes_max).saturating_sub(self.pinned_bytes())
    }

    /// Whether a member and its group may take `needed` bytes. `old` is the weight of the member that it replaces.
    pub(crate) fn may_admit(&self, group: &str, needed: usize, old: Option<usize>) -> bool {
        let reserved = old.map_or(self.config.pinned_reserve_bytes, |_| 0);
        let room = self.room_bytes().saturating_sub(reserved);
        needed.saturating_sub(old.unwrap_or(0)) <= room && self.may_store(group)
    }

    fn pinned_bytes(&self) -> usize {
        self.durable.pinned_bytes()
            + self.groups.len() * LIVE_GROUP_BYTES
            + self.totals.members * LIVE_MEMBER_BYTES
            + self.totals.metadata_bytes
            + self.fences.weight()
            + self.streams.bytes
    }
}
