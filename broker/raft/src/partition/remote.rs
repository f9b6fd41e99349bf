//! What readers ask a partition about its remote tier.

use std::sync::atomic::Ordering;

use super::{Bounds, Partition};
use crate::model::remote::RemoteLog;
use crate::model::state::PartitionState;

/// Negative if the partition was never tiered.
pub(super) fn start_offset(state: &PartitionState) -> i64 {
    state.remote().map_or(-1, |remote| remote.start_offset)
}

impl Partition {
    /// The bounds that clients see. [`Partition::bounds`] are those of the local tier.
    pub fn visible_bounds(&self) -> Bounds {
        // In this order, because the remote start is published before the first local deletion.
        let mut bounds = self.bounds();
        if let start @ 0.. = self.remote_start_offset.load(Ordering::Acquire) {
            bounds.log_start_offset = start.min(bounds.log_start_offset);
        }
        bounds
    }

    /// Whether the partition was ever tiered.
    pub fn has_remote(&self) -> bool {
        self.remote_start_offset.load(Ordering::Acquire) >= 0
    }

    /// Whether only the remote tier has this offset, unless it is deleted.
    pub fn is_remote(&self, offset: i64) -> bool {
        offset < self.log_start_offset.load(Ordering::Acquire) && self.has_remote()
    }

    /// The remote log at the high watermark.
    pub fn remote(&self) -> Option<RemoteLog> {
        self.with_state(|state| state.remote().cloned())
    }
}
