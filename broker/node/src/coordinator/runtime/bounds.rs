//! The memory budget that all shards of one kind share.
//!
//! Pinned state may take all but a sixteenth of it. Idle state uses the rest, and is evicted from whichever shard has
//! the least recently written.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use ottla_coordinator::Memory;
use ottla_proto::limits::{COORDINATOR_EVICTION_BYTES_MAX, COORDINATOR_HEADROOM_BYTES_MIN};
use tokio::sync::Notify;

/// Counts of a shard's state, for metrics.
pub trait Usage: Copy + Default + Send + Sync + 'static {
    fn plus(self, other: Self) -> Self;
    /// Saturates at zero.
    fn less(self, other: Self) -> Self;
}

type Report<U> = Box<dyn Fn(&U, Bytes) + Send + Sync>;

pub struct Bounds<U> {
    budget_bytes: usize,
    used: Mutex<Used<U>>,
    report: Report<U>,
}

/// Memory of one shard, or of all.
#[derive(Clone, Copy, Default)]
pub struct Bytes {
    pub pinned: usize,
    pub idle: usize,
    /// The part of `idle` that evictions in flight will free.
    leaving: usize,
}

#[derive(Default)]
struct Used<U> {
    usage: U,
    bytes: Bytes,
    next_id: u64,
    /// The shards that can evict, by the age of their oldest idle state and their id.
    candidates: BTreeMap<(i64, u64), Arc<Notify>>,
}

impl<U: Usage> Bounds<U> {
    /// `report` receives the totals after every change.
    pub fn new(
        budget_bytes: usize,
        report: impl Fn(&U, Bytes) + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Bounds {
            budget_bytes,
            used: Mutex::default(),
            report: Box::new(report),
        })
    }
}

/// What the budget asks of a shard.
#[derive(Debug, PartialEq, Eq)]
pub struct Room {
    /// How much more all shards together may pin.
    pub pinnable_bytes: usize,
    pub must_evict: bool,
    /// The budget is exceeded: the shard takes no more work while its eviction is in flight.
    pub is_exceeded: bool,
}

/// What one shard holds; given back with it.
pub struct Part<U: Usage> {
    bounds: Arc<Bounds<U>>,
    id: u64,
    usage: U,
    bytes: Bytes,
    idle_since_ms: Option<i64>,
    /// Notified when it is this shard's turn to evict.
    pub turn: Arc<Notify>,
}

impl<U: Usage> Part<U> {
    pub fn new(bounds: Arc<Bounds<U>>) -> Self {
        let id = {
            let mut used = bounds.used.lock().expect("never poisoned");
            used.next_id += 1;
            used.next_id
        };
        Part {
            bounds,
            id,
            usage: U::default(),
            bytes: Bytes::default(),
            idle_since_ms: None,
            turn: Arc::default(),
        }
    }

    /// The memory that one eviction frees, and that one step of a load may add.
    pub fn step_bytes(&self) -> usize {
        (self.bounds.budget_bytes / 64).min(COORDINATOR_EVICTION_BYTES_MAX)
    }

    /// Reports what the shard holds now. Without [`Memory::idle_since_ms`] it is not asked to evict.
    pub fn update(&mut self, usage: U, memory: Memory, leaving_bytes: usize) -> Room {
        let mut used = self.bounds.used.lock().expect("never poisoned");
        let new = Bytes {
            pinned: memory.pinned_bytes,
            idle: memory.idle_bytes,
            leaving: leaving_bytes,
        };
        let old = std::mem::replace(&mut self.bytes, new);
        let all = Bytes {
            pinned: used.bytes.pinned - old.pinned + new.pinned,
            idle: used.bytes.idle - old.idle + new.idle,
            leaving: used.bytes.leaving - old.leaving + new.leaving,
        };
        used.bytes = all;
        used.usage = used.usage.less(self.usage).plus(usage);
        self.usage = usage;
        (self.bounds.report)(&used.usage, all);
        if self.idle_since_ms != memory.idle_since_ms {
            if let Some(since_ms) = self.idle_since_ms {
                used.candidates.remove(&(since_ms, self.id));
            }
            if let Some(since_ms) = memory.idle_since_ms {
                let turn = self.turn.clone();
                used.candidates.insert((since_ms, self.id), turn);
            }
            self.idle_since_ms = memory.idle_since_ms;
        }

        let budget = self.bounds.budget_bytes;
        let headroom = (budget / 16).max(COORDINATOR_HEADROOM_BYTES_MIN);
        let is_exceeded = all.pinned + all.idle > budget;
        let mut must_evict = false;
        if all.pinned + all.idle - all.leaving > budget.saturating_sub(headroom)
            && let Some(((_, oldest), turn)) = used.candidates.first_key_value()
        {
            must_evict = *oldest == self.id || (is_exceeded && self.idle_since_ms.is_some());
            if *oldest != self.id {
                turn.notify_one();
            }
        }
        Room {
            pinnable_bytes: (budget - budget / 16).saturating_sub(all.pinned),
            must_evict,
            is_exceeded,
        }
    }
}

impl<U: Usage> Drop for Part<U> {
    fn drop(&mut self) {
        self.update(U::default(), Memory::default(), 0);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use ottla_coordinator::Memory;

    use super::{Part, Room};
    use crate::coordinator::group_shard::{self, Counts};

    const MIB: usize = 1 << 20;

    fn parts() -> [Part<Counts>; 2] {
        let bounds = group_shard::bounds(32 * MIB);
        [Part::new(bounds.clone()), Part::new(bounds)]
    }

    fn holds(part: &mut Part<Counts>, pinned_mib: usize, idle_mib: usize, since_ms: i64) -> Room {
        let memory = Memory {
            pinned_bytes: pinned_mib * MIB,
            idle_bytes: idle_mib * MIB,
            idle_since_ms: (idle_mib > 0).then_some(since_ms),
        };
        part.update(Counts::default(), memory, 0)
    }

    #[test]
    fn only_pinned_state_takes_room() {
        let [mut first, mut second] = parts();
        assert_eq!(holds(&mut first, 10, 15, 0).pinnable_bytes, 20 * MIB);
        assert_eq!(holds(&mut second, 25, 0, 0).pinnable_bytes, 0);
        drop(first);
        assert_eq!(holds(&mut second, 25, 0, 0).pinnable_bytes, 5 * MIB);
    }

    #[test]
    fn the_shard_with_the_oldest_idle_state_evicts_first() {
        let [mut quiet, mut busy] = parts();
        let is_woken = |part: &Part<Counts>| part.turn.notified().now_or_never().is_some();
        assert!(!holds(&mut quiet, 0, 20, 1).must_evict);
        assert!(!holds(&mut busy, 0, 10, 2).must_evict && !is_woken(&quiet));
        assert!(!holds(&mut busy, 0, 11, 2).must_evict && is_woken(&quiet));
        assert!(holds(&mut quiet, 0, 20, 1).must_evict);
        let room = holds(&mut busy, 0, 13, 2);
        assert!(room.must_evict && room.is_exceeded, "now all shards evict");
    }
}
