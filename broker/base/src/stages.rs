//! Histograms of the time that produced records spend in each stage. Recording a time costs two atomic additions.

use std::fmt::Write;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::metric_text::begin;

const METRIC: &str = "ottla_produce_stage_seconds";
/// Upper bounds of the buckets. One more bucket has no bound.
const BOUNDS_MICROS: [u64; 14] = [
    50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 1_000_000,
    5_000_000,
];
/// Longer times are logged at the debug level.
const STALL: Duration = Duration::from_millis(10);

/// From the arrival of a request until its batches are queued in their Raft groups.
pub static VALIDATE: Stage = Stage::new("validate");
/// Until the group starts an entry, for the entry's oldest request.
pub static QUEUE: Stage = Stage::new("queue");
/// From then until the entry is committed and applied. The next five stages run within this one.
pub static COMMIT: Stage = Stage::new("commit");
/// Until the log writer takes a set of writes, for the oldest of them.
pub static WRITE_QUEUE: Stage = Stage::new("write_queue");
/// Passing those writes to RocksDB.
pub static WRITE: Stage = Stage::new("write");
/// Until their sync starts, if an earlier one is still running.
pub static SYNC_QUEUE: Stage = Stage::new("sync_queue");
/// Syncing the blob file and the write-ahead log.
pub static SYNC: Stage = Stage::new("sync");
/// From sending entries to a follower until it has synced and acknowledged them.
pub static REPLICATE: Stage = Stage::new("replicate");
/// The log writer starts flushes, or waits for them. Later writes queue meanwhile.
pub static FLUSH: Stage = Stage::new("flush");

static STAGES: [&Stage; 9] = [
    &VALIDATE,
    &QUEUE,
    &COMMIT,
    &WRITE_QUEUE,
    &WRITE,
    &SYNC_QUEUE,
    &SYNC,
    &REPLICATE,
    &FLUSH,
];

pub struct Stage {
    name: &'static str,
    counts: [AtomicU64; BOUNDS_MICROS.len() + 1],
    total_nanos: AtomicU64,
}

impl Stage {
    const fn new(name: &'static str) -> Stage {
        Stage {
            name,
            counts: [const { AtomicU64::new(0) }; BOUNDS_MICROS.len() + 1],
            total_nanos: AtomicU64::new(0),
        }
    }

    pub fn record(&self, took: Duration) {
        let nanos = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        let bucket = BOUNDS_MICROS.partition_point(|bound| bound * 1000 < nanos);
        self.counts[bucket].fetch_add(1, Ordering::Relaxed);
        self.total_nanos.fetch_add(nanos, Ordering::Relaxed);
        if took > STALL {
            let ms = nanos / 1_000_000;
            tracing::debug!(stage = self.name, ms, "a stage of a produce stalled");
        }
    }

    fn write(&self, text: &mut String) {
        let (stage, mut count) = (self.name, 0);
        for (bucket, counted) in self.counts.iter().enumerate() {
            count += counted.load(Ordering::Relaxed);
            let seconds = |micros: &u64| (*micros as f64 / 1e6).to_string();
            let le = BOUNDS_MICROS.get(bucket).map_or("+Inf".into(), seconds);
            let _ = writeln!(
                text,
                "{METRIC}_bucket{{stage=\"{stage}\",le=\"{le}\"}} {count}"
            );
        }
        let seconds = self.total_nanos.load(Ordering::Relaxed) as f64 / 1e9;
        let _ = writeln!(text, "{METRIC}_sum{{stage=\"{stage}\"}} {seconds}");
        let _ = writeln!(text, "{METRIC}_count{{stage=\"{stage}\"}} {count}");
    }
}

/// Writes all stages in Prometheus's text format.
pub fn write(text: &mut String) {
    begin(text, METRIC, "histogram");
    STAGES.iter().for_each(|stage| stage.write(text));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_cumulative_and_include_their_bound() {
        let (stage, mut text) = (Stage::new("test"), String::new());
        for micros in [50, 51, 10_000, 60_000_000] {
            stage.record(Duration::from_micros(micros));
        }
        stage.write(&mut text);
        for line in [
            "_bucket{stage=\"test\",le=\"0.00005\"} 1\n",
            "_bucket{stage=\"test\",le=\"0.005\"} 2\n",
            "_bucket{stage=\"test\",le=\"0.01\"} 3\n",
            "_bucket{stage=\"test\",le=\"5\"} 3\n",
            "_bucket{stage=\"test\",le=\"+Inf\"} 4\n",
            "_sum{stage=\"test\"} 60.010101\n",
            "_count{stage=\"test\"} 4\n",
        ] {
            assert!(text.contains(line), "{line} is not in {text}");
        }
    }
}
