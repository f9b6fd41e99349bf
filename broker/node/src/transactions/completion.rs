//! Completes a prepared transaction: waits until the decision is durable, sends the markers until every partition has
//! one, and tells the shard. Each transaction has its own task, so an unavailable partition delays only its own.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use kafka_protocol::error::ResponseError;
use ottla_base::Backoff;
use ottla_coordinator::transactions::{Command, Markers};
use ottla_proto::ids::NodeId;
use ottla_proto::limits::{
    MARKER_BACKOFF_MAX_MS, MARKER_BACKOFF_MIN_MS, MARKER_COMMIT_WAIT_MS, MARKER_LOG_INTERVAL_MS,
    MARKER_RETRY_SPACING_MS, MARKERS_PER_CALL,
};
use ottla_proto::peer::{MarkerPartition, WriteMarkers, control_request};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::Transactions;

/// What the completions of one broker share.
#[derive(Default)]
pub(super) struct Retries {
    /// See [`Fences`](super::markers::Fences).
    generation: AtomicU64,
    next_slow_retry: Mutex<Option<Instant>>,
    next_log: Mutex<Option<Instant>>,
}

fn backoff_from(first_ms: u64) -> Backoff {
    let ms = Duration::from_millis;
    Backoff::new(ms(first_ms), ms(MARKER_BACKOFF_MAX_MS))
}

impl Retries {
    /// Has the leaders refuse all earlier calls that are still on their way. Returns a number that is unique in this
    /// process.
    pub fn next_generation(&self) -> u64 {
        self.generation.fetch_add(1, Ordering::SeqCst) + 1
    }

    /// Waits before a retry.
    async fn pause(&self, backoff: &mut Backoff) {
        let is_slow = backoff.is_at_max();
        sleep(backoff.next_exact_delay()).await;
        if is_slow {
            let turn = {
                let mut next = self.next_slow_retry.lock().expect("never poisoned");
                let turn = next.map_or_else(Instant::now, |next| next.max(Instant::now()));
                *next = Some(turn + Duration::from_millis(MARKER_RETRY_SPACING_MS));
                turn
            };
            sleep_until(turn).await;
        }
    }

    fn should_log(&self, started: Instant) -> bool {
        let (now, interval) = (
            Instant::now(),
            Duration::from_millis(MARKER_LOG_INTERVAL_MS),
        );
        let mut next = self.next_log.lock().expect("never poisoned");
        let is_due = now >= started + interval && next.is_none_or(|next| now >= next);
        if is_due {
            *next = Some(now + interval);
        }
        is_due
    }
}

pub(super) struct Completion {
    pub owner: Arc<Transactions>,
    pub markers: Markers,
    /// The shard's partition. The transactional id hashes to another one if partitions were added to the topic.
    pub index: i32,
    pub coordinator_epoch: i32,
    pub load: u64,
    /// Closed when the shard is dropped. Its successor completes the transaction.
    pub shard: watch::Receiver<()>,
}

/// A partition by topic name, as the transaction's record has it. If the topic was recreated, the new one gets the
/// marker: the producer may have written to it, and a marker without a transaction is harmless.
type Named<'a> = (&'a str, i32);

/// A partition that still lacks its marker, and why.
type Missing<'a> = (Named<'a>, ResponseError);

impl Completion {
    pub async fn run(self) {
        let mut shard = self.shard.clone();
        let complete = || Command::Complete {
            transactional_id: self.markers.transactional_id.clone(),
            load: self.load,
        };
        let work = async {
            self.tell_shard(|| Command::Barrier).await;
            self.write_all().await;
            self.tell_shard(complete).await;
        };
        tokio::select! {
            biased;
            _ = shard.changed() => {}
            () = work => {}
        }
    }

    /// A request can fail while the shard lives on, if its lease lapses briefly.
    async fn tell_shard(&self, command: impl Fn() -> Command) {
        let mut backoff = backoff_from(MARKER_BACKOFF_MIN_MS);
        let shards = &self.owner.shards;
        while shards.ask_partition(self.index, command()).await.is_err() {
            self.owner.retries.pause(&mut backoff).await;
        }
    }

    async fn write_all(&self) {
        let (started, mut backoff) = (Instant::now(), backoff_from(MARKER_BACKOFF_MIN_MS));
        let mut remaining: Vec<Named<'_>> = self.markers.partitions.iter().collect();
        let mut needed_offset = self.markers.metadata_offset;
        let node = &self.owner.node;
        while !remaining.is_empty() {
            let is_current = |offset| node.metadata.current().applied_offset() >= offset;
            // After a disaster recovery, the metadata log may end before the offset in the record.
            if !is_current(needed_offset)
                && backoff.is_at_max()
                && let Ok(end) = node.controllers.metadata_offset().await
            {
                needed_offset = needed_offset.min(end);
            }
            let missing = match is_current(needed_offset) {
                true => self.attempt(&remaining).await,
                false => {
                    let unknown = ResponseError::UnknownTopicOrPartition;
                    remaining.iter().map(|named| (*named, unknown)).collect()
                }
            };
            let Some(&((topic, partition), error)) = missing.first() else {
                return;
            };
            metrics::counter!("ottla_transaction_marker_retries_total").increment(1);
            if self.owner.retries.should_log(started) {
                tracing::warn!(
                    transactional_id = &*self.markers.transactional_id,
                    partitions = missing.len(),
                    topic,
                    partition,
                    %error,
                    "failed to write transaction markers; retrying until the partitions are available"
                );
            }
            remaining = missing.into_iter().map(|(named, _)| named).collect();
            self.owner.retries.pause(&mut backoff).await;
        }
    }

    /// Makes one call to each leader.
    async fn attempt<'a>(&self, partitions: &[Named<'a>]) -> Vec<Missing<'a>> {
        // In this order: a shard that is still alive now has no successor that raised the generation before the read.
        // The check also covers a barrier that the successor answered.
        let generation = self.owner.retries.generation.load(Ordering::SeqCst);
        if self.shard.has_changed().is_err() {
            return std::future::pending().await;
        }
        let mut missing = Vec::new();
        let mut by_leader: BTreeMap<NodeId, Vec<(Named<'a>, MarkerPartition)>> = BTreeMap::new();
        let image = self.owner.node.metadata.current();
        for &(name, index) in partitions {
            // Otherwise the topic was deleted.
            let (Some(topic), Some(partition)) = (image.topic(name), image.partition(name, index))
            else {
                continue;
            };
            let Some((leader, leader_epoch)) = self.owner.leader_of(&image, partition) else {
                missing.push(((name, index), ResponseError::LeaderNotAvailable));
                continue;
            };
            let target = MarkerPartition {
                topic_id: Some(topic.id.into()),
                index,
                leader_epoch,
            };
            let targets = by_leader.entry(leader).or_default();
            targets.push(((name, index), target));
        }
        drop(image);
        let mut calls = Vec::new();
        for (leader, targets) in &by_leader {
            for targets in targets.chunks(MARKERS_PER_CALL) {
                calls.push(self.call(*leader, generation, targets));
            }
        }
        missing.extend(join_all(calls).await.into_iter().flatten());
        missing
    }

    async fn call<'a>(
        &self,
        leader: NodeId,
        generation: u64,
        targets: &[(Named<'a>, MarkerPartition)],
    ) -> Vec<Missing<'a>> {
        let node = &self.owner.node;
        let request = control_request::Kind::WriteMarkers(WriteMarkers {
            producer_id: self.markers.producer.id,
            producer_epoch: self.markers.producer.epoch.into(),
            committed: self.markers.commit,
            coordinator_epoch: self.coordinator_epoch,
            bumps_epoch: self.markers.bumps_epoch,
            broker_epoch: node.registration.epoch(),
            generation,
            partitions: targets.iter().map(|(_, target)| *target).collect(),
        });
        let (count, wait_ms) = (targets.len(), 2 * MARKER_COMMIT_WAIT_MS);
        let codes = self.owner.call(leader, request, count, wait_ms).await;
        let codes = codes.unwrap_or_else(|| vec![ResponseError::NetworkException.code(); count]);
        let errors = codes.into_iter().map(ResponseError::try_from_code);
        let failed = targets.iter().zip(errors);
        // A partition that has seen a newer epoch of this producer has no open transaction of this one.
        failed
            .filter_map(|((named, _), error)| Some((*named, error?)))
            .filter(|(_, error)| *error != ResponseError::InvalidProducerEpoch)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_slow_retries_share_a_rate_limit() {
        let (retries, started) = (Retries::default(), Instant::now());
        let retries = &retries;
        let pause = |first_ms| async move {
            let mut backoff = backoff_from(first_ms);
            retries.pause(&mut backoff).await;
            (
                started.elapsed().as_millis() as u64,
                backoff.next_exact_delay().as_millis() as u64,
            )
        };
        let slow = join_all((0..1000).map(|_| pause(MARKER_BACKOFF_MAX_MS)));
        let late = async {
            sleep(Duration::from_millis(MARKER_BACKOFF_MAX_MS + 1)).await;
            pause(MARKER_BACKOFF_MIN_MS).await
        };
        let (slow, (late_ms, next_backoff_ms)) = tokio::join!(slow, late);
        let (last_ms, _) = *slow.iter().max().unwrap();
        assert!(last_ms >= MARKER_BACKOFF_MAX_MS + 999 * MARKER_RETRY_SPACING_MS);
        assert!(late_ms < MARKER_BACKOFF_MAX_MS + 100, "{late_ms}");
        assert_eq!(next_backoff_ms, 2 * MARKER_BACKOFF_MIN_MS);
    }
}
