//! The memory of share sessions and of the records in flight.
//!
//! Sessions may fill half of the budget, and open partitions the rest. Both take turns when it is short, so that every
//! member keeps getting records.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use metrics::Gauge;
use ottla_proto::limits::SHARE_DELIVERY_MEMORY;

// Estimates, without group ids.
pub(super) const SESSION_BYTES: usize = 1024;
pub(super) const SESSION_PARTITION_BYTES: usize = 128;
/// Includes its task.
pub(super) const PARTITION_BYTES: usize = 4096;

#[derive(Clone, Copy)]
pub(super) enum Use {
    Sessions,
    Partitions,
}

pub(super) struct Budget {
    max_bytes: usize,
    /// By [`Use`].
    used_bytes: [AtomicUsize; 2],
    gauge: Gauge,
}

impl Budget {
    pub fn new(max_bytes: usize) -> Arc<Budget> {
        Arc::new(Budget {
            max_bytes,
            used_bytes: Default::default(),
            gauge: metrics::gauge!("ottla_share_memory_bytes", "use" => "delivery"),
        })
    }

    fn used(&self, purpose: Use) -> usize {
        self.used_bytes[purpose as usize].load(Relaxed)
    }

    pub fn free_for_sessions(&self) -> usize {
        (self.max_bytes / 2).saturating_sub(self.used(Use::Sessions))
    }

    /// The smallest sessions are never refused, so they can exceed their half. That takes nothing from partitions.
    pub fn free_for_partitions(&self) -> usize {
        let sessions = self.used(Use::Sessions).min(self.max_bytes / 2);
        (self.max_bytes - sessions).saturating_sub(self.used(Use::Partitions))
    }

    /// The last eighth is reserved for locks, and for the first partition of each session.
    pub fn can_open(&self, is_first: bool) -> bool {
        let reserved = if is_first { 0 } else { self.max_bytes / 8 };
        self.free_for_partitions() >= PARTITION_BYTES + reserved
    }

    pub fn report_limit(&self, purpose: &str) {
        SHARE_DELIVERY_MEMORY.reached(format_args!(
            "no memory for more {purpose} of share groups within {} bytes",
            self.max_bytes
        ));
    }
}

/// A part of the budget, returned when it is dropped.
pub(super) struct Charge {
    budget: Arc<Budget>,
    purpose: Use,
    bytes: usize,
}

impl Charge {
    pub fn new(budget: &Arc<Budget>, purpose: Use, bytes: usize) -> Charge {
        let mut charge = Charge {
            budget: budget.clone(),
            purpose,
            bytes: 0,
        };
        charge.set(bytes);
        charge
    }

    pub fn set(&mut self, bytes: usize) {
        let change = bytes.wrapping_sub(std::mem::replace(&mut self.bytes, bytes));
        if change != 0 {
            let budget = &self.budget;
            budget.used_bytes[self.purpose as usize].fetch_add(change, Relaxed);
            let total = budget.used(Use::Sessions) + budget.used(Use::Partitions);
            budget.gauge.set(total as f64);
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}
