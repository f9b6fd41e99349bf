//! Finds out how far a lookup topic must be read to have all acknowledged updates.

use std::sync::mpsc::{self, Receiver};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use ottla_client::Backoff;
use ottla_connect_sdk::clients::client::KafkaConfig;
use rdkafka::Offset;
use rdkafka::consumer::Consumer as _;
use tokio::runtime::Handle;

use crate::sql::consumers::Reader;
use crate::sql::fault::Fault;
use crate::sql::task::END_WAIT;

const LIST_WAIT: Duration = Duration::from_secs(3);
/// A commit is acknowledged before its markers are written, so a transaction that looks open is awaited for this long.
const MARKER_WAIT: Duration = Duration::from_secs(1);
/// Those waits take at most one part in this many of the time, because some writers always have an open transaction.
const MARKER_WAIT_SHARE: u32 = 10;

pub struct Ends {
    /// By partition.
    pub offsets: Vec<i64>,
    /// An open transaction hides later records.
    pub are_held_back: bool,
    /// A partition ends before records that were read from it.
    pub have_shrunk: bool,
}

/// Has its own connections, on which no fetch is waiting.
pub struct Lister {
    topic: String,
    written: Reader,
    committed: Reader,
    /// The time that is left to wait for markers, and when that was computed.
    allowance: Mutex<(Duration, Instant)>,
    runtime: Handle,
}

impl Lister {
    pub fn new(base: &KafkaConfig, topic: &str, runtime: &Handle) -> Result<Arc<Lister>, Fault> {
        Ok(Arc::new(Lister {
            topic: topic.to_owned(),
            written: Reader::new(base, topic, &[("isolation.level", "read_uncommitted")])?,
            committed: Reader::new(base, topic, &[])?,
            allowance: Mutex::new((MARKER_WAIT, Instant::now())),
            runtime: runtime.clone(),
        }))
    }

    /// Lists the ends on another thread. `next` has the next offset to read in each known partition.
    pub fn start(self: Arc<Self>, next: Vec<i64>) -> Receiver<Result<Ends, Fault>> {
        let (sender, receiver) = mpsc::channel();
        self.runtime
            .clone()
            .spawn_blocking(move || drop(sender.send(self.list(&next))));
        receiver
    }

    fn list(&self, next: &[i64]) -> Result<Ends, Fault> {
        for reader in [&self.written, &self.committed] {
            // Serves the error events.
            while reader.consumer().poll(Duration::ZERO).is_some() {}
        }
        let partitions = self.partitions(&self.written).max(next.len());
        if partitions > next.len() {
            self.partitions(&self.committed);
        }
        let written = self.offsets(&self.written, partitions)?;
        let have_shrunk = written.iter().zip(next).any(|(end, next)| end < next);
        if written == next || have_shrunk {
            return Ok(Ends {
                offsets: written,
                are_held_back: false,
                have_shrunk,
            });
        }
        let mut allowance = self
            .allowance
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let earned = allowance.1.elapsed() / MARKER_WAIT_SHARE;
        *allowance = (MARKER_WAIT.min(allowance.0 + earned), Instant::now());
        let mut backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(50));
        loop {
            let offsets = self.offsets(&self.committed, partitions)?;
            let are_held_back = offsets
                .iter()
                .zip(&written)
                .any(|(stable, end)| stable < end);
            let pause = backoff.next_delay();
            if !are_held_back || pause > allowance.0 {
                return Ok(Ends {
                    offsets,
                    are_held_back,
                    have_shrunk,
                });
            }
            allowance.0 -= pause;
            std::thread::sleep(pause);
        }
    }

    /// Refreshes the client's metadata, and returns the partition count, or 0 if it is unknown.
    fn partitions(&self, reader: &Reader) -> usize {
        let metadata = reader
            .consumer()
            .fetch_metadata(Some(&self.topic), END_WAIT);
        metadata.map_or(0, |found| {
            found
                .topics()
                .iter()
                .map(|topic| topic.partitions().len())
                .sum()
        })
    }

    fn offsets(&self, reader: &Reader, partitions: usize) -> Result<Vec<i64>, Fault> {
        let (topic, all) = (&self.topic, 0..partitions as i32);
        let found = reader.offsets(topic, all.clone(), Offset::End, LIST_WAIT)?;
        let missing = |partition| Fault::Retry(format!("{topic}-{partition} has no end offset"));
        all.map(|partition| {
            found
                .get(&partition)
                .copied()
                .ok_or_else(|| missing(partition))
        })
        .collect()
    }
}
