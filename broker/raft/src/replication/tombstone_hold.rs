//! Keeps compaction from removing tombstones while this replica sends old data to another one.
//!
//! The receiver may already have the records that they delete, so its copy would have to start again. The hold depends
//! on transfers and not on membership: an offline replica keeps no tombstone alive.

use std::sync::Mutex;
use std::time::Duration;

use ottla_proto::limits::TOMBSTONE_HOLD_MS;
use tokio::time::Instant;

use crate::log::lock;

#[derive(Default)]
pub(crate) struct TombstoneHold(Mutex<Transfers>);

#[derive(Default)]
struct Transfers {
    active: usize,
    last_ended: Option<Instant>,
}

pub(crate) struct Holding<'a>(&'a Mutex<Transfers>);

impl TombstoneHold {
    /// The hold lasts until [`TOMBSTONE_HOLD_MS`] after the result is dropped.
    pub fn acquire(&self) -> Holding<'_> {
        lock(&self.0).active += 1;
        Holding(&self.0)
    }

    pub fn is_held(&self) -> bool {
        let transfers = lock(&self.0);
        let linger = Duration::from_millis(TOMBSTONE_HOLD_MS);
        transfers.active > 0 || transfers.last_ended.is_some_and(|at| at.elapsed() < linger)
    }
}

impl Drop for Holding<'_> {
    fn drop(&mut self) {
        let mut transfers = lock(self.0);
        transfers.active -= 1;
        transfers.last_ended = Some(Instant::now());
    }
}
