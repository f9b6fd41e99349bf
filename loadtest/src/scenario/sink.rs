//! Follows a sink connector from outside: what its consumer group has committed is delivered. How late a
//! record is counts from when the topic's end was last seen before it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::reader::Ends;
use crate::client::cluster::{LATEST, Topic, follow_offsets};
use crate::client::group::{NOT_YET, committed, find_coordinator};
use crate::error::{LoadError, Result};
use crate::flow::Flow;

/// Both offsets are looked at so often: no lateness is known better.
const LOOK_INTERVAL: Duration = Duration::from_millis(50);
/// Kafka Connect commits once a minute (`offset.flush.interval.ms`).
const PATIENCE: Duration = Duration::from_secs(180);

pub struct Sink {
    pub bootstrap: String,
    pub group: String,
    pub topic: Topic,
    /// Mean size of a value.
    pub record_bytes: f64,
    pub flow: Arc<Flow>,
    /// Known once everything was written.
    pub ends: Arc<Ends>,
}

/// One partition: where it ended at which time, and how much of it is delivered.
struct Progress {
    ends: VecDeque<(Instant, i64)>,
    delivered: i64,
}

impl Progress {
    fn new(start: Instant, end: i64) -> Progress {
        Progress {
            ends: VecDeque::from([(start, end)]),
            delivered: end,
        }
    }

    /// The end was seen there.
    fn grow(&mut self, now: Instant, end: i64) {
        match self.ends.back_mut() {
            Some((at, last)) if *last == end => *at = now,
            _ => self.ends.push_back((now, end)),
        }
    }

    /// Hands each newly delivered stretch to `each`: when it began to exist at the earliest, and its length.
    fn deliver(&mut self, committed: i64, mut each: impl FnMut(Instant, u64)) {
        while self.delivered < committed {
            let Some((since, from)) = self.ends.front().copied() else {
                return;
            };
            let Some((_, until)) = self.ends.get(1).copied() else {
                return;
            };
            let reached = committed.min(until);
            each(since, (reached - self.delivered.max(from)).max(0) as u64);
            self.delivered = reached;
            if reached == until {
                self.ends.pop_front();
            }
        }
    }
}

impl Sink {
    /// Until all that was written is delivered.
    pub async fn follow(self, first_offsets: Vec<i64>) -> Result<()> {
        let (access, count) = (&self.topic.access, self.topic.partitions());
        let mut topic = self.topic.clone();
        let mut coordinator = find_coordinator(access, &self.bootstrap, &self.group).await?;
        let start = Instant::now();
        let partitions = first_offsets.iter().map(|end| Progress::new(start, *end));
        let mut partitions: Vec<Progress> = partitions.collect();
        let mut tally = self.flow.tally();
        let mut moved = Instant::now();
        loop {
            let now = Instant::now();
            let ends = follow_offsets(&mut topic, LATEST).await?;
            for (partition, end) in partitions.iter_mut().zip(&ends) {
                partition.grow(now, *end);
            }
            let name = &self.topic.name;
            let (code, mut offsets) = committed(&mut coordinator, &self.group, name, count).await?;
            if NOT_YET.contains(&code) {
                coordinator = find_coordinator(access, &self.bootstrap, &self.group).await?;
                offsets.clear();
            } else {
                LoadError::check(code, || format!("asking for the offsets of {}", self.group))?;
            }
            let now = Instant::now();
            for (partition, offset) in partitions.iter_mut().zip(offsets) {
                partition.deliver(offset, |due, records| {
                    let bytes = records as f64 * self.record_bytes;
                    tally.add(now, records, bytes as u64);
                    tally.late(now, due, records);
                    moved = now;
                });
            }
            let reached = |(partition, end): (&Progress, &i64)| partition.delivered >= *end;
            let last = self.ends.get();
            if last.is_some_and(|ends| partitions.iter().zip(ends).all(reached)) {
                return Ok(());
            }
            if self.ends.is_stopped() {
                return Ok(());
            }
            if moved.elapsed() > PATIENCE {
                return Err(LoadError::Timeout(format!(
                    "group {} commits nothing more: see whether the connector runs and reads {name}, \
                     and the group's name (connect-NAME)",
                    self.group
                )));
            }
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lateness_counts_from_the_end_before() {
        let start = Instant::now();
        let at = |ms: u64| start + Duration::from_millis(ms);
        let mut partition = Progress::new(start, 100);
        partition.grow(at(50), 100);
        partition.grow(at(100), 110);
        partition.grow(at(150), 130);
        let mut delivered = |committed| {
            let mut each = Vec::new();
            partition.deliver(committed, |due, records| each.push((due, records)));
            each
        };
        assert_eq!(delivered(-1), []);
        assert_eq!(delivered(100), []);
        assert_eq!(delivered(104), [(at(50), 4)]);
        assert_eq!(delivered(125), [(at(50), 6), (at(100), 15)]);
        assert_eq!(delivered(500), [(at(100), 5)]);
    }
}
