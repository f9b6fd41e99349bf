//! Derives the catch-up rate from the commit latency of this node's producers. See
//! docs/internals/decisions/0041-catch-up.md.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use ottla_proto::ids::NodeId;
use tokio::time::Instant;

/// The rate changes once per window, according to the window's slowest commit.
const WINDOW: Duration = Duration::from_millis(250);
const BASELINE_WINDOWS: usize = 240;
/// Producers and destinations count as active for this long. Also the smoothing time of the incoming rate.
const ACTIVE: Duration = Duration::from_secs(5);
/// The latency target is this multiple of the baseline.
const TOLERANCE: f64 = 1.5;
const TARGET_MIN: Duration = Duration::from_millis(5);
const TARGET_WITHOUT_BASELINE: Duration = Duration::from_millis(50);
/// These balance when one window in eight misses the target, about as many as exceed the baseline.
const INCREASE: f64 = 1.05;
const DECREASE: f64 = 0.7;
/// Until the first miss, the rate grows by this factor in each window whose latency is below this share of the target.
const FIRST_INCREASE: f64 = 1.3;
const UNAFFECTED: f64 = 0.8;
const INITIAL_BYTES_PER_S: f64 = (32 << 20) as f64;
/// The floor is this rate plus a multiple of the incoming rate for each destination, so the backlog always shrinks.
const FLOOR_BYTES_PER_S: f64 = (8 << 20) as f64;
const FLOOR_INCOMING_FACTOR: f64 = 1.25;

/// Each destination may need its own copy of everything that producers write.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Destination {
    Node(NodeId),
    /// Partition moves and repairs.
    Copies,
}

#[derive(Default)]
struct Window {
    slowest: Option<Duration>,
    incoming_bytes: usize,
    sent_bytes: usize,
}

pub(crate) struct Pacer {
    window: Window,
    window_start: Instant,
    /// The slowest commit of each recent window without catch-up traffic.
    baseline: VecDeque<Duration>,
    last_commit: Option<Instant>,
    last_sent: BTreeMap<Destination, Instant>,
    incoming_bytes_per_s: f64,
    bytes_per_s: f64,
    windows_near_floor: usize,
    has_missed: bool,
}

impl Default for Pacer {
    fn default() -> Pacer {
        Pacer {
            window: Window::default(),
            window_start: Instant::now(),
            baseline: VecDeque::new(),
            last_commit: None,
            last_sent: BTreeMap::new(),
            incoming_bytes_per_s: 0.0,
            bytes_per_s: INITIAL_BYTES_PER_S,
            windows_near_floor: 0,
            has_missed: false,
        }
    }
}

impl Pacer {
    pub fn committed(&mut self, now: Instant, bytes: usize, latency: Duration) {
        self.advance(now);
        self.window.incoming_bytes += bytes;
        self.window.slowest = self.window.slowest.max(Some(latency));
        self.last_commit = Some(now);
    }

    /// Records catch-up traffic and returns its rate in bytes per second. There is no limit without producers.
    pub fn send(&mut self, now: Instant, bytes: usize, to: Destination) -> Option<u64> {
        self.advance(now);
        self.window.sent_bytes += bytes;
        self.last_sent.insert(to, now);
        let has_producers = self.last_commit.is_some_and(|at| now - at < ACTIVE);
        has_producers.then_some(self.bytes_per_s as u64)
    }

    fn advance(&mut self, now: Instant) {
        let elapsed = now - self.window_start;
        if elapsed < WINDOW {
            return;
        }
        self.window_start = now;
        let window = std::mem::take(&mut self.window);
        let per_s = |bytes: usize| bytes as f64 / elapsed.as_secs_f64();
        let change = per_s(window.incoming_bytes) - self.incoming_bytes_per_s;
        self.incoming_bytes_per_s += change * elapsed.div_duration_f64(ACTIVE).min(1.0);
        self.last_sent.retain(|_, at| now - *at < ACTIVE);
        if self.last_sent.is_empty() {
            (self.bytes_per_s, self.windows_near_floor) = (INITIAL_BYTES_PER_S, 0);
            self.has_missed = false;
        } else {
            self.adjust(window.slowest, per_s(window.sent_bytes));
        }
        // Latency that stays high at the floor has another cause, such as a changed workload.
        if self.last_sent.is_empty() || self.windows_near_floor > BASELINE_WINDOWS {
            self.baseline.extend(window.slowest);
            if self.baseline.len() > BASELINE_WINDOWS {
                self.baseline.pop_front();
            }
        }
    }

    fn adjust(&mut self, slowest: Option<Duration>, sent_bytes_per_s: f64) {
        let (latency, target) = (slowest.unwrap_or_default(), self.target());
        if latency > target {
            self.bytes_per_s *= DECREASE;
            self.has_missed = true;
            metrics::counter!("ottla_raft_catchup_latency_misses_total").increment(1);
        } else if sent_bytes_per_s >= self.bytes_per_s * DECREASE {
            // Only a rate that is used grows, so that the next decrease takes effect.
            let is_far_below = !self.has_missed && latency < target.mul_f64(UNAFFECTED);
            self.bytes_per_s *= if is_far_below {
                FIRST_INCREASE
            } else {
                INCREASE
            };
        }
        let incoming = self.incoming_bytes_per_s * self.last_sent.len() as f64;
        let floor = FLOOR_BYTES_PER_S + FLOOR_INCOMING_FACTOR * incoming;
        self.bytes_per_s = self.bytes_per_s.max(floor);
        self.windows_near_floor = match self.bytes_per_s * DECREASE < floor {
            true => self.windows_near_floor + 1,
            false => 0,
        };
    }

    /// The 90th percentile of the windows' maxima stands in for the producers' p99. A percentile of commits would
    /// undercount stalls: one slow commit delays every request that queues behind it.
    fn target(&self) -> Duration {
        let mut sorted = Vec::from(self.baseline.clone());
        sorted.sort_unstable();
        match sorted.get(sorted.len() * 9 / 10) {
            Some(baseline) => baseline.mul_f64(TOLERANCE).max(TARGET_MIN),
            None => TARGET_WITHOUT_BASELINE,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: f64 = 1e6;

    /// Producers write 10 MB/s, and have had a latency of 20 ms.
    struct Model(Pacer, Instant);

    impl Model {
        fn new() -> Model {
            let mut model = Model(Pacer::default(), Instant::now());
            model.run(60, 0, |_| 20.0);
            model
        }

        /// Returns the catch-up MB/s of each window. `latency_ms` is a function of that rate.
        fn run(&mut self, seconds: u32, nodes: NodeId, latency_ms: fn(f64) -> f64) -> Vec<f64> {
            let Model(pacer, now) = self;
            let window = |_| {
                *now += WINDOW;
                pacer.advance(*now);
                let rate = pacer.bytes_per_s;
                let latency = Duration::from_secs_f64(latency_ms(rate / MB) / 1000.0);
                pacer.committed(*now, 2_500_000, latency);
                for node in 0..nodes {
                    let bytes = rate as usize / 4 / nodes as usize;
                    pacer.send(*now, bytes, Destination::Node(node));
                }
                rate / MB
            };
            (0..4 * seconds).map(window).collect()
        }
    }

    #[test]
    fn catch_up_gets_half_of_a_disk_within_twice_the_latency() {
        // A fixed cost and a queue in front of a 240 MB/s disk.
        let latency_ms = |rate: f64| 16.0 + 4.0 / (1.0 - rate / 240.0).max(0.01);
        let rates = Model::new().run(60, 1, latency_ms);
        let mean = rates.iter().sum::<f64>() / rates.len() as f64;
        assert!(mean > 120.0, "{mean}");
        assert!(rates[8] > 120.0, "after two seconds: {}", rates[8]);
        assert!(rates.iter().all(|rate| latency_ms(*rate) < 40.0));
    }

    #[test]
    fn the_floor_exceeds_the_incoming_rate_of_every_destination() {
        for nodes in 1..=4 {
            let rates = Model::new().run(10, nodes, |_| 500.0);
            let each = rates[39] / f64::from(nodes);
            assert!((12.5..21.0).contains(&each), "{nodes}: {each}");
        }
    }

    #[test]
    fn lasting_latency_at_the_floor_becomes_the_baseline() {
        let rates = Model::new().run(80, 1, |_| 100.0);
        assert!(rates[200] < 21.0 && rates[319] > 100.0, "{rates:?}");
    }

    #[test]
    fn there_is_no_limit_without_producers() {
        let Model(mut pacer, now) = Model::new();
        assert!(pacer.send(now, 1, Destination::Copies).is_some());
        assert_eq!(pacer.send(now + ACTIVE, 1, Destination::Copies), None);
    }
}
