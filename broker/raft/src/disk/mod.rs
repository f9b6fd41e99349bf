//! The health of this node's disk: its pending operations, and whether it keeps the node out of service.

pub mod report;
pub mod stalls;
pub mod store;
pub mod verdict;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use ottla_proto::limits::DISK_SAMPLE_MS;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::Instant;

use crate::disk::report::DiskState;
use crate::disk::stalls::{Sample, Stalls};

pub(crate) const SAMPLE_INTERVAL: Duration = Duration::from_millis(DISK_SAMPLE_MS as u64);

/// Shared by all Raft groups of a node. No method touches the disk.
#[derive(Default)]
pub struct DiskHealth {
    state: watch::Sender<DiskState>,
    /// A copy of the state for the hot path.
    is_offline: AtomicBool,
    offline_since: Mutex<Option<Instant>>,
    /// Writes that wait for space are not stalled.
    pub(crate) is_out_of_space: AtomicBool,
    pub(crate) stall_ms: AtomicU32,
    submitted: AtomicU64,
    completed: AtomicU64,
    completed_bytes: AtomicU64,
    /// The numbers of the reads in progress.
    reads: Mutex<BTreeSet<u64>>,
    started_reads: AtomicU64,
    unwritten_bytes: AtomicUsize,
    max_unwritten_bytes: usize,
    room: Notify,
    snapshot_room: OnceLock<Arc<Semaphore>>,
}

impl DiskHealth {
    pub(crate) fn new(max_unwritten_bytes: usize) -> DiskHealth {
        DiskHealth {
            max_unwritten_bytes,
            ..DiskHealth::default()
        }
    }

    pub fn state(&self) -> DiskState {
        *self.state.borrow()
    }

    pub(crate) fn set_state(&self, state: DiskState) {
        self.is_offline
            .store(state == DiskState::Offline, Ordering::SeqCst);
        let mut since = self.offline_since.lock().expect("never poisoned");
        *since = (state == DiskState::Offline).then(|| since.unwrap_or_else(Instant::now));
        self.state.send_replace(state);
        self.room.notify_waiters();
    }

    pub fn is_offline(&self) -> bool {
        self.is_offline.load(Ordering::SeqCst)
    }

    /// Zero while the node is not offline.
    pub fn offline_for(&self) -> Duration {
        let since = *self.offline_since.lock().expect("never poisoned");
        since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Waits until the node is offline.
    pub async fn offline(&self) {
        let mut states = self.state.subscribe();
        let _ = states.wait_for(|state| *state == DiskState::Offline).await;
    }

    pub(crate) async fn online(&self) {
        if self.is_offline() {
            let mut states = self.state.subscribe();
            let _ = states.wait_for(|state| *state != DiskState::Offline).await;
        }
    }

    /// The longest time that the disk has recently taken to make progress.
    pub fn stall(&self) -> Duration {
        Duration::from_millis(self.stall_ms.load(Ordering::Relaxed).into())
    }

    /// The memory of log entries that were submitted to the store and are not written yet.
    pub fn unwritten_bytes(&self) -> usize {
        self.unwritten_bytes.load(Ordering::SeqCst)
    }

    /// Whether new log entries must wait. An offline node refuses them instead.
    pub(crate) fn is_backlogged(&self) -> bool {
        self.unwritten_bytes() > self.max_unwritten_bytes && !self.is_offline()
    }

    /// Waits for the end of a backlog. All waiters then proceed, so that a busy group cannot starve the others; what
    /// they hold is limited by the append queue and the peers' windows.
    pub(crate) async fn room(&self) {
        let ended = self.room.notified();
        if self.is_backlogged() {
            ended.await;
        }
    }

    /// Waits until `bytes` of snapshot data may be submitted. All transfers to this node share one limit.
    pub(crate) async fn reserve_snapshot(&self, bytes: usize) -> OwnedSemaphorePermit {
        let limit = self.max_unwritten_bytes;
        let room = self
            .snapshot_room
            .get_or_init(|| Arc::new(Semaphore::new(limit)));
        let permit = room.clone().acquire_many_owned(bytes.min(limit) as u32);
        permit.await.expect("the semaphore is never closed")
    }

    /// Blocks the thread until the disk has made no progress for `limit`. Needs no async runtime.
    pub fn block_until_stalled(&self, limit: Duration) {
        let mut stalls = Stalls::default();
        while u128::from(stalls.add(self.sample()).current_ms) < limit.as_millis() {
            std::thread::sleep(SAMPLE_INTERVAL);
        }
    }

    fn reads(&self) -> MutexGuard<'_, BTreeSet<u64>> {
        self.reads.lock().expect("never poisoned")
    }

    pub(crate) fn sample(&self) -> Sample {
        let completed = self.completed.load(Ordering::SeqCst);
        let counts = !self.is_out_of_space.load(Ordering::Relaxed);
        Sample {
            completed,
            completed_bytes: self.completed_bytes.load(Ordering::SeqCst),
            is_writing: counts && self.submitted.load(Ordering::SeqCst) > completed,
            oldest_read: self.reads().first().copied().filter(|_| counts),
        }
    }
}
