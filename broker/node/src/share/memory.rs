//! The memory of share sessions and of the records in flight.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use metrics::Gauge;
use ottla_proto::limits::SHARE_DELIVERY_MEMORY;

// Estimates, without group ids.
pub(super) const SESSION_BYTES: usize = 1024;
pub(super) const SESSION_PARTITION_BYTES: usize = 192;
/// Includes its task.
pub(super) const PARTITION_BYTES: usize = 4096;

pub(super) struct Budget {
    max_bytes: usize,
    used_bytes: AtomicUsize,
    gauge: Gauge,
}

impl Budget {
    pub fn new(max_bytes: usize) -> Arc<Budget> {
        Arc::new(Budget {
            max_bytes,
            used_bytes: AtomicUsize::new(0),
            gauge: metrics::gauge!("ottla_share_memory_bytes", "use" => "delivery"),
        })
    }

    /// Reports the limit if there is no room.
    pub fn has_room(&self, bytes: usize, purpose: &str) -> bool {
        let has_room = self.used_bytes.load(Relaxed) + bytes <= self.max_bytes;
        if !has_room {
            SHARE_DELIVERY_MEMORY.reached(format_args!(
                "no memory for more {purpose} of share groups within {} bytes",
                self.max_bytes
            ));
        }
        has_room
    }
}

/// A part of the budget, returned when it is dropped.
pub(super) struct Charge {
    budget: Arc<Budget>,
    bytes: usize,
}

impl Charge {
    pub fn new(budget: &Arc<Budget>, bytes: usize) -> Charge {
        let mut charge = Charge {
            budget: budget.clone(),
            bytes: 0,
        };
        charge.set(bytes);
        charge
    }

    pub fn set(&mut self, bytes: usize) {
        let change = bytes.wrapping_sub(std::mem::replace(&mut self.bytes, bytes));
        if change != 0 {
            let before = self.budget.used_bytes.fetch_add(change, Relaxed);
            self.budget.gauge.set(before.wrapping_add(change) as f64);
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}
