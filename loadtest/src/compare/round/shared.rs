//! Several rows on one cluster, for the summary.

use std::path::Path;
use std::time::{Duration, Instant};

use super::{Measured, Round};
use crate::compare::Comparison;
use crate::compare::activity::{JitWatch, settle};
use crate::compare::rows::Step;
use crate::error::Result;

/// Bulk writes and reads, small requests, and a steady rate. The JIT compiler counts calls, so the built-in client adds
/// as many requests as possible. Real clients use other protocol versions, and thus other code.
const WARM_UP: [&str; 4] = [
    "produce --client=librdkafka --seconds=1 --consumers=1 --rate=100",
    "many-producers --idempotent --seconds=2",
    "many-producers --client=librdkafka --connections=8 --seconds=1",
    "end-to-end --client=librdkafka --rate=10000/s --seconds=1.5",
];
/// Fills Ottla's caches, as in a broker that has been running for a while.
const BULK_WARM_UP: &str =
    "produce --batch-bytes=250000 --records=1200000 --warmup-seconds=0 --no-verify";
const JAVA_WARM_UP: &str = "end-to-end --client=java --rate=5000/s --seconds=2";
/// A JVM is warm when its compilers use less than this during a cycle of the warm-up.
const WARM_JIT_CORES: f64 = 0.05;
/// Of the topic that the warm-up shares with the rows, unless their options say otherwise.
const PARTITIONS: u32 = 16;

impl<'a> Round<'a> {
    /// Repeats every kind of load until JIT compilation has ended, or the time is up. Ottla gets one cycle.
    pub async fn warm_for_all(&mut self, limit: Duration, has_java: bool) -> Result<()> {
        // With few cores, compilation competes with the load and would take much longer.
        let compilers = JitWatch::start(&self.cluster.pids());
        compilers.renice(-10);
        let warmed = async {
            self.repeat_warm_up(limit, has_java).await?;
            self.scenario(BULK_WARM_UP, &[]).await.map(drop)
        };
        let warmed = warmed.await;
        compilers.renice(0);
        warmed
    }

    async fn repeat_warm_up(&mut self, limit: Duration, has_java: bool) -> Result<()> {
        self.topic = stream_topic(PARTITIONS);
        let (start, mut java) = (Instant::now(), has_java.then_some(JAVA_WARM_UP));
        loop {
            let jit = JitWatch::start(&self.cluster.pids());
            for line in WARM_UP.into_iter().chain(java.take()) {
                if start.elapsed() >= limit || self.of.interrupt.is_set() {
                    return Ok(());
                }
                let line = format!("{line} --warmup-seconds=0 --no-verify");
                self.scenario(&line, &[]).await?;
            }
            if jit.cores() < WARM_JIT_CORES {
                return Ok(());
            }
        }
    }

    /// Measures another row, once the disk has finished the work of the previous ones. No topic is deleted, because
    /// brokers free the space at a time of their own choosing.
    pub async fn measure_next(&mut self, of: Comparison<'a>, folder: &Path) -> Result<Measured> {
        self.of = of;
        let topic = match of.row.steps {
            // A new topic would make Kafka's followers back off during the window.
            [Step::Run(line)] => stream_topic(self.producing(line, of.options)?.partitions),
            [Step::Fill { records, .. }, ..] => format!("filled-{records}"),
            _ => of.row.name.to_string(),
        };
        if topic != self.topic {
            (self.topic, self.written, self.is_filled) = (topic, Default::default(), false);
        }
        // Between two reads of the same data, a sync would let the kernel evict it.
        if !self.is_filled {
            settle(folder).await?;
        }
        let jit = JitWatch::start(&self.cluster.pids());
        let mut measured = self.measure_row().await?;
        measured.figures.push(("jit_cores".into(), jit.cores()));
        Ok(measured)
    }

    pub fn has_lost_a_broker(&mut self) -> bool {
        self.cluster.check_alive().is_err() || self.cluster.pids().len() < self.of.brokers
    }
}

fn stream_topic(partitions: u32) -> String {
    format!("stream-{partitions}")
}
