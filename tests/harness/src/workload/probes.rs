//! One producer per partition, to measure for how long a partition accepts no writes.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use tokio::task::JoinSet;

use super::session::{Session, Target, Transport};
use crate::batch::{Batch, Record};
use crate::client::{PRODUCE, produce_request};
use crate::history::Nanos;

const PAUSE_MS: u64 = 200;

/// An acknowledged record.
#[derive(Debug, Clone)]
pub struct Probe {
    pub partition: i32,
    /// A unique JSON object.
    pub value: String,
    pub sent_at: Nanos,
    pub answered_at: Nanos,
}

/// The producers stop when this is dropped.
pub struct Probes<T> {
    transport: T,
    partitions: i32,
    acknowledged: Arc<Mutex<Vec<Probe>>>,
    _producers: JoinSet<()>,
}

impl<T: Transport> Session<T> {
    /// Produces one record without idempotence. Returns the error code that remains after retries.
    pub async fn append(&mut self, topic: &str, partition: i32, value: Bytes) -> i16 {
        let batch = Batch::plain(vec![Record::of(value, self.transport.wall_ms())]).encode();
        let request = produce_request(topic, partition, -1, batch);
        let target = Target::Leader(topic.to_owned(), partition);
        self.call(&target, PRODUCE, &request).await.0
    }
}

impl<T: Transport> Probes<T> {
    pub fn start(transport: T, topic: &str, partitions: i32, seed: u64) -> Probes<T> {
        let (acknowledged, mut producers) = (Arc::<Mutex<Vec<Probe>>>::default(), JoinSet::new());
        for partition in 0..partitions {
            let mut session = Session::new(transport.clone(), partition as u32, seed);
            let (topic, acknowledged) = (topic.to_owned(), acknowledged.clone());
            producers.spawn(async move {
                loop {
                    let sent_at = session.transport.now();
                    let value = format!(r#"{{"at":{sent_at},"partition":{partition}}}"#);
                    if session
                        .append(&topic, partition, value.clone().into())
                        .await
                        == 0
                    {
                        let answered_at = session.transport.now();
                        let probe = Probe {
                            partition,
                            value,
                            sent_at,
                            answered_at,
                        };
                        acknowledged.lock().expect("no holder panics").push(probe);
                    }
                    session.pause(PAUSE_MS / 2, PAUSE_MS).await;
                }
            });
        }
        Probes {
            transport,
            partitions,
            acknowledged,
            _producers: producers,
        }
    }

    pub fn acknowledged(&self) -> Vec<Probe> {
        self.acknowledged.lock().expect("no holder panics").clone()
    }

    /// The partitions that have acknowledged no record sent after `since`.
    pub fn silent(&self, since: Nanos) -> Vec<i32> {
        let all = self.acknowledged();
        let has_answered = |index| {
            all.iter()
                .any(|p| p.partition == index && p.sent_at > since)
        };
        (0..self.partitions)
            .filter(|index| !has_answered(*index))
            .collect()
    }

    /// The longest time between `since` and now in which some partition acknowledged nothing.
    pub fn longest_gap(&self, since: Nanos) -> Duration {
        let (mut last, mut longest) = (vec![since; self.partitions as usize], 0);
        for probe in self.acknowledged().iter().filter(|p| p.answered_at > since) {
            let before = std::mem::replace(&mut last[probe.partition as usize], probe.answered_at);
            longest = longest.max(probe.answered_at - before);
        }
        let open = last.iter().map(|at| self.transport.now() - at);
        Duration::from_nanos(open.fold(longest, Nanos::max))
    }
}
