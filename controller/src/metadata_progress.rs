//! How far each broker has applied the metadata, as its heartbeats report. Not replicated.
//!
//! Each broker has a target, which is the controller's offset at an earlier heartbeat. It lags if it has not reached the
//! target within the session timeout, and until it reaches a later one in time.
use std::collections::BTreeMap;
use std::time::Duration;

use ottla_proto::ids::NodeId;
use ottla_proto::metadata::{Broker, Image};
use tokio::time::Instant;

pub struct MetadataProgress {
    timeout: Duration,
    brokers: BTreeMap<NodeId, Progress>,
}

struct Progress {
    /// The controller's leader epoch and the broker's epoch. A change of either discards the entry.
    epochs: (i32, i64),
    offset: i64,
    target: i64,
    target_set_at: Instant,
    is_late: bool,
}

impl MetadataProgress {
    pub fn new(timeout: Duration) -> Self {
        let brokers = BTreeMap::new();
        Self { timeout, brokers }
    }

    /// Takes the offset of a heartbeat. If the broker lags, returns the offset that it must reach.
    ///
    /// A broker lags only behind another unfenced one. If none gets the metadata, they keep serving as without a quorum.
    pub fn report(
        &mut self,
        (image, leader_epoch): (&Image, i32),
        broker: &Broker,
        offset: i64,
        now: Instant,
    ) -> Option<i64> {
        self.brokers.retain(|id, progress| {
            let epochs = image.broker(*id).map(|known| (leader_epoch, known.epoch));
            epochs == Some(progress.epochs)
        });
        let newest = image.applied_offset();
        let progress = self.brokers.entry(broker.id).or_insert(Progress {
            epochs: (leader_epoch, broker.epoch),
            offset,
            target: newest,
            target_set_at: now,
            // A previous controller may have fenced it for its lag.
            is_late: broker.fenced,
        });
        progress.offset = offset;
        let is_overdue = now.saturating_duration_since(progress.target_set_at) >= self.timeout;
        let is_in_time = offset >= newest || (offset >= progress.target && !is_overdue);
        if is_in_time || is_overdue {
            progress.is_late = !is_in_time;
            (progress.target, progress.target_set_at) = (newest, now);
        }
        let target = progress.is_late.then_some(progress.target)?;
        let mut others = self.brokers.iter();
        others
            .any(|(id, other)| other.offset > offset && image.live_broker(*id).is_some())
            .then_some(target)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::ClusterImage;

    const TIMEOUT: Duration = Duration::from_secs(9);

    struct Bench {
        cluster: ClusterImage,
        progress: MetadataProgress,
        start: Instant,
        leader_epoch: i32,
    }

    impl Bench {
        fn new() -> Bench {
            Bench {
                cluster: ClusterImage::with_brokers(3),
                progress: MetadataProgress::new(TIMEOUT),
                start: Instant::now(),
                leader_epoch: 1,
            }
        }

        fn newest(&self) -> i64 {
            self.cluster.image().applied_offset()
        }

        fn report(&mut self, id: NodeId, offset: i64, second: u64) -> Option<i64> {
            let (image, now) = (
                self.cluster.image(),
                self.start + Duration::from_secs(second),
            );
            let broker = image.broker(id).unwrap();
            self.progress
                .report((&image, self.leader_epoch), broker, offset, now)
        }
    }

    #[test]
    fn a_broker_lags_from_the_timeout_until_it_has_caught_up() {
        let mut bench = Bench::new();
        let newest = bench.newest();
        assert_eq!(bench.report(1, newest, 0), None);
        assert_eq!(bench.report(2, newest - 1, 0), None);
        assert_eq!(bench.report(2, newest - 1, 8), None);
        assert_eq!(bench.report(2, newest - 1, 10), Some(newest));
        bench.cluster.fence(2);
        let fenced = bench.newest();
        assert_eq!(bench.report(1, fenced, 11), None);
        assert_eq!(bench.report(2, newest - 1, 12), Some(newest));
        // The old target no longer counts once it is overdue.
        assert_eq!(bench.report(2, newest, 20), Some(fenced));
        assert_eq!(bench.report(2, fenced, 21), None);
    }

    #[test]
    fn a_broker_that_is_always_one_heartbeat_behind_does_not_lag() {
        let mut bench = Bench::new();
        for (round, id) in (0..).zip(4..14) {
            let before = bench.newest();
            bench.cluster.add_broker(id, None);
            assert_eq!(bench.report(1, bench.newest(), 2 * round), None);
            assert_eq!(bench.report(2, before, 2 * round), None);
        }
    }

    #[test]
    fn nobody_lags_if_no_broker_gets_the_metadata() {
        let mut bench = Bench::new();
        let old = bench.newest() - 1;
        for second in [0, 10, 20] {
            for id in 1..=3 {
                assert_eq!(bench.report(id, old, second), None);
            }
        }
    }

    #[test]
    fn a_new_controller_keeps_a_lagging_broker_fenced() {
        let mut bench = Bench::new();
        assert_eq!(bench.report(3, bench.newest(), 0), None);
        bench.cluster.fence(2);
        bench.leader_epoch = 2;
        let newest = bench.newest();
        assert_eq!(bench.report(1, newest, 60), None);
        assert_eq!(bench.report(2, newest - 1, 60), Some(newest));
        // The target of the previous epoch is not overdue: it is forgotten.
        assert_eq!(bench.report(3, newest - 1, 60), None);
    }
}
