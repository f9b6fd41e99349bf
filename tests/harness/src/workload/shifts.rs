//! A load that alternates between two topics, so that the busiest brokers keep changing.

use std::time::Duration;

use bytes::Bytes;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::session::{Session, Transport};

/// With the pause, about 0.5 MiB/s: the balancer ignores much smaller differences in traffic.
const RECORD_BYTES: usize = 32 << 10;
const PAUSE_MS: u64 = 50;

/// The producer stops when this is dropped.
pub struct Shifts {
    _producer: JoinSet<()>,
}

impl Shifts {
    /// The caller creates these with one partition each.
    pub const TOPICS: [&str; 2] = ["day", "night"];

    pub fn start<T: Transport>(mut session: Session<T>, shift: Duration) -> Shifts {
        let (mut producer, value) = (JoinSet::new(), Bytes::from(vec![1; RECORD_BYTES]));
        producer.spawn(async move {
            for topic in Shifts::TOPICS.into_iter().cycle() {
                let end = Instant::now() + shift;
                while Instant::now() < end {
                    session.append(topic, 0, value.clone()).await;
                    session.pause(PAUSE_MS, PAUSE_MS).await;
                }
            }
        });
        Shifts {
            _producer: producer,
        }
    }
}
