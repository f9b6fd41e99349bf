//! Syncs directly written batches on a thread of its own, so that the writer prepares the next ones meanwhile.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::Receiver;
use std::time::Instant;

use ottla_base::stages;

use crate::direct::Files;
use crate::durable::Durable;
use crate::health::Health;
use crate::store::{Done, StoreError};

/// Writes that RocksDB has taken and that are not acknowledged yet.
pub(crate) struct Round {
    pub waiting: Vec<Done>,
    /// The number of the sync that they need, if any.
    pub sync: Option<u64>,
    pub result: Result<(), StoreError>,
    pub queued: Instant,
}

impl Round {
    pub(crate) fn acknowledge(self, synced: Result<(), StoreError>) {
        let result = self.result.and(synced);
        self.waiting
            .into_iter()
            .for_each(|done| done(result.clone()));
    }
}

pub(crate) struct Syncer {
    files: Arc<Files>,
    health: Arc<Health>,
    durable: Arc<Durable>,
    /// Rounds that were handed to the thread and are not acknowledged yet.
    pub pending: AtomicUsize,
}

impl Syncer {
    pub(crate) fn new(
        files: Arc<Files>,
        health: Arc<Health>,
        durable: Arc<Durable>,
    ) -> Arc<Syncer> {
        let pending = AtomicUsize::new(0);
        Arc::new(Syncer {
            files,
            health,
            durable,
            pending,
        })
    }

    /// Acknowledges rounds in order, until the writer ends.
    pub(crate) fn run(&self, queue: Receiver<Round>) {
        let mut synced = Ok(());
        while let Ok(first) = queue.recv() {
            let mut rounds = vec![first];
            if rounds[0].sync.is_some() {
                rounds.extend(queue.try_iter());
            }
            if let Some(number) = rounds.iter().filter_map(|round| round.sync).max() {
                stages::SYNC_QUEUE.record(rounds[0].queued.elapsed());
                synced = synced.and_then(|()| self.sync(number));
            }
            for round in rounds {
                round.acknowledge(synced.clone());
                self.pending.fetch_sub(1, Ordering::Release);
            }
        }
    }

    fn sync(&self, number: u64) -> Result<(), StoreError> {
        let began = Instant::now();
        // An error that is no failure is a full disk during shutdown.
        let failed = |_| self.health.failure().unwrap_or(StoreError::DiskFull);
        self.files.sync().map_err(failed)?;
        self.record(number, began)
    }

    /// Records outside the database that it is synced this far.
    pub(crate) fn record(&self, number: u64, began: Instant) -> Result<(), StoreError> {
        let took = began.elapsed();
        stages::SYNC.record(took);
        metrics::counter!("ottla_log_flush_total").increment(1);
        metrics::counter!("ottla_log_flush_micros_total").increment(took.as_micros() as u64);
        match self.durable.set(|mark| mark.syncs = number) {
            // A later sync records a higher number once there is space.
            Err(e) if e.kind() == std::io::ErrorKind::StorageFull => Ok(()),
            Err(error) => Err(self.health.fail("write", &error.to_string())),
            Ok(()) => Ok(()),
        }
    }
}
