//! Writes large batches to their blob files on one thread and syncs them on another, so that the writer prepares the next
//! ones meanwhile.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender};
use std::time::Instant;

use metrics::Counter;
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
    /// When its current stage began.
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
    /// Rounds that were handed to the threads and are not acknowledged yet.
    pub pending: AtomicUsize,
    syncs: Counter,
    sync_micros: Counter,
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
            syncs: metrics::counter!("ottla_log_flush_total"),
            sync_micros: metrics::counter!("ottla_log_flush_micros_total"),
        })
    }

    /// Passes each round on to [`Syncer::run`] once its blob data is written, until the writer ends.
    pub(crate) fn write(&self, queue: Receiver<Round>, written: Sender<Round>) {
        for mut round in queue {
            // An error is final, so the sync reports it.
            let _ = self.files.write_queued();
            stages::WRITE.record(round.queued.elapsed());
            round.queued = Instant::now();
            if let Err(refused) = written.send(round) {
                refused.0.acknowledge(Err(StoreError::Closed));
            }
        }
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
        self.files.sync_written().map_err(failed)?;
        self.record(number, began)
    }

    /// Records outside the database that it is synced this far.
    pub(crate) fn record(&self, number: u64, began: Instant) -> Result<(), StoreError> {
        let took = began.elapsed();
        stages::SYNC.record(took);
        self.syncs.increment(1);
        self.sync_micros.increment(took.as_micros() as u64);
        match self.durable.set(|mark| mark.syncs = number) {
            // A later sync records a higher number once there is space.
            Err(e) if e.kind() == std::io::ErrorKind::StorageFull => Ok(()),
            Err(error) => Err(self.health.fail("write", &error.to_string())),
            Ok(()) => Ok(()),
        }
    }
}
