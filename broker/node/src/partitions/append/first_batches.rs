//! The very first batches of idempotent producers that are not written yet, or were refused, on a connection.
//!
//! A partition takes any sequence number from a producer that it does not know, as Kafka's do: it may have forgotten it. And
//! clients send up to five batches before the first answer. So a second batch could come first, and the first one would be out
//! of order for as long as its producer tries, in two ways:
//!
//! - The first one came a moment before the broker led the partition, and the second one a moment after. Or Raft refused the first
//!   one. So what is behind it is written in the same [`AppendOrder`], or once the partition knows the producer, and is refused
//!   until then.
//! - The first one is still on its way to the former leader. So a producer that is not known and does not begin at 0 is refused
//!   once: clients send again in order, so that the same number comes again only if nothing is missing before it.

use std::collections::HashMap;
use std::collections::hash_map::{Entry, RandomState};
use std::hash::BuildHasher;
use std::sync::{Mutex, MutexGuard};

use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use ottla_proto::limits::FIRST_BATCHES;
use ottla_raft::AppendOrder;
use ottla_wire::batch::BatchHeader;

/// From a producer in one of its epochs to a partition, and a batch's first sequence number.
#[derive(Clone, Copy, Debug)]
pub struct BatchIdentity {
    /// Of all of that: names are as long as clients want them.
    pub(super) hash: u64,
    pub producer_id: i64,
    pub(super) sequence: i32,
}

impl BatchIdentity {
    pub fn is_first(&self) -> bool {
        self.sequence == 0
    }
}

/// No state refuses a producer for long: the batch that it waits for may have been written by another leader.
#[derive(Clone, Copy, Debug)]
enum First {
    /// This batch was appended in this order, and is not answered yet.
    Placed { order: AppendOrder, sequence: i32 },
    /// The batches from `lowest` to `last` were refused in this leader epoch, because earlier ones might be missing.
    Skipped { epoch: i32, lowest: i32, last: i32 },
}

#[derive(Debug, Default)]
pub struct FirstBatches {
    hasher: RandomState,
    pending: Mutex<HashMap<u64, First>>,
}

impl FirstBatches {
    fn pending(&self) -> MutexGuard<'_, HashMap<u64, First>> {
        self.pending
            .lock()
            .expect("no code panics while it holds them")
    }

    /// `None`: its batch is not of an idempotent producer.
    pub fn identity(
        &self,
        topic: &TopicProduceData,
        partition: &PartitionProduceData,
    ) -> Option<BatchIdentity> {
        let header = BatchHeader::parse(partition.records.as_ref()?).ok()?;
        let (id, epoch) = (header.producer_id, header.producer_epoch);
        let identity = (&topic.name, topic.topic_id, partition.index, id, epoch);
        (id >= 0).then(|| BatchIdentity {
            hash: self.hasher.hash_one(identity),
            producer_id: id,
            sequence: header.base_sequence,
        })
    }

    /// Whether nothing that has to come first would be overtaken in this order of the partition's group.
    pub fn admit(
        &self,
        identity: BatchIdentity,
        order: AppendOrder,
        knows_producer: impl FnOnce() -> bool,
    ) -> bool {
        if identity.is_first() {
            return true;
        }
        let mut pending = self.pending();
        if knows_producer() {
            // Its first batch has come, by whatever way. From here on the partition's state decides.
            pending.remove(&identity.hash);
            return true;
        }
        let (epoch, sequence) = (order.epoch, identity.sequence);
        let lowest = match pending.get(&identity.hash).copied() {
            None if pending.len() >= FIRST_BATCHES => return true,
            Some(First::Placed { order: placed, .. }) => return placed == order,
            Some(First::Skipped {
                epoch: skipped,
                lowest,
                last,
            }) if skipped == epoch => {
                if (lowest..=last).contains(&sequence) {
                    pending.insert(identity.hash, First::Placed { order, sequence });
                    return true;
                }
                lowest.min(sequence)
            }
            _ => sequence,
        };
        let skipped = First::Skipped {
            epoch,
            lowest,
            last: sequence,
        };
        pending.insert(identity.hash, skipped);
        false
    }

    /// A first batch has its place, and is not written yet.
    pub fn place(&self, identity: BatchIdentity, order: AppendOrder) {
        let (mut pending, sequence) = (self.pending(), identity.sequence);
        if pending.len() < FIRST_BATCHES || pending.contains_key(&identity.hash) {
            pending.insert(identity.hash, First::Placed { order, sequence });
        }
    }

    /// The outcome of a batch is known. Call it once for every batch, also for those that [`Self::admit`] refused.
    pub fn answer(&self, identity: BatchIdentity) {
        if let Entry::Occupied(first) = self.pending().entry(identity.hash) {
            let is_over = match *first.get() {
                First::Placed { sequence, .. } => identity.sequence == sequence,
                // An earlier batch has failed, so the later ones must be refused again.
                First::Skipped { last, .. } => identity.sequence < last,
            };
            if is_over {
                first.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(sequence: i32) -> BatchIdentity {
        BatchIdentity {
            hash: 7,
            producer_id: 1,
            sequence,
        }
    }

    fn order(epoch: i32) -> AppendOrder {
        AppendOrder { epoch, failures: 0 }
    }

    impl FirstBatches {
        /// As Produce handles a batch of an unknown producer.
        fn send(&self, sequence: i32, epoch: i32) -> bool {
            let is_admitted = self.admit(identity(sequence), order(epoch), || false);
            match is_admitted {
                true if sequence == 0 => self.place(identity(0), order(epoch)),
                true => {}
                false => self.answer(identity(sequence)),
            }
            is_admitted
        }
    }

    #[test]
    fn later_batches_wait_for_the_first_one() {
        let batches = FirstBatches::default();
        assert!(batches.send(0, 1) && batches.send(5, 1));
        assert!(!batches.send(10, 2) && !batches.send(10, 2));
        // The first batch fails again and again before it is placed.
        for _ in 0..3 {
            batches.answer(identity(0));
            assert!(!batches.send(5, 3) && !batches.send(10, 3));
        }
        assert!(batches.send(0, 3) && batches.send(5, 3));
        batches.answer(identity(0));
        assert!(batches.pending().is_empty());
    }

    #[test]
    fn a_first_batch_that_raft_refused_is_not_overtaken_before_it_is_answered() {
        let batches = FirstBatches::default();
        assert!(batches.send(0, 1));
        let after_refusal = AppendOrder {
            epoch: 1,
            failures: 1,
        };
        assert!(!batches.admit(identity(5), after_refusal, || false));
        batches.answer(identity(0));
        batches.answer(identity(5));
        batches.place(identity(0), after_refusal);
        assert!(batches.admit(identity(5), after_refusal, || false));
    }

    #[test]
    fn a_forgotten_producer_continues_where_it_was() {
        let batches = FirstBatches::default();
        assert!(!batches.send(50, 1) && !batches.send(55, 1) && !batches.send(60, 1));
        // All of them again, in order.
        assert!(batches.send(50, 1) && batches.send(55, 1) && batches.send(60, 1));
    }

    #[test]
    fn a_retry_that_fails_is_not_overtaken() {
        let batches = FirstBatches::default();
        assert!(!batches.send(50, 1) && !batches.send(55, 1));
        batches.answer(identity(50));
        assert!(!batches.send(55, 1));
        assert!(!batches.send(50, 1) && !batches.send(55, 1));
        assert!(batches.send(50, 1) && batches.send(55, 1));
    }

    #[test]
    fn a_first_batch_that_is_on_its_way_to_another_leader_comes_first() {
        let batches = FirstBatches::default();
        assert!(!batches.send(5, 1));
        assert!(batches.send(0, 1) && batches.send(5, 1));
    }

    #[test]
    fn a_known_producer_is_not_held_back() {
        let batches = FirstBatches::default();
        assert!(!batches.send(5, 1));
        assert!(batches.admit(identity(10), order(1), || true) && batches.pending().is_empty());
    }

    /// For every history of its earlier batches on this connection, with and without a leader change.
    #[test]
    fn a_returning_producer_is_refused_only_once() {
        let pasts: [fn(&FirstBatches); 4] = [
            |batches| batches.answer(identity(0)),
            |batches| assert!(!batches.send(1, 1)),
            |batches| {
                assert!(batches.send(0, 1));
                batches.answer(identity(0));
            },
            |batches| {
                assert!(!batches.send(1, 1) && batches.send(1, 1));
                batches.answer(identity(1));
            },
        ];
        for (case, past) in pasts.iter().enumerate() {
            for epoch in [1, 3] {
                let batches = FirstBatches::default();
                past(&batches);
                let tries = [(); 2].map(|()| batches.send(2, epoch));
                assert_eq!(tries, [false, true], "case {case}, epoch {epoch}");
            }
        }
    }

    #[test]
    fn the_table_is_bounded() {
        let batches = FirstBatches::default();
        for hash in 0..2 * FIRST_BATCHES as u64 {
            batches.admit(
                BatchIdentity {
                    hash,
                    ..identity(5)
                },
                order(1),
                || false,
            );
            batches.place(
                BatchIdentity {
                    hash,
                    ..identity(0)
                },
                order(1),
            );
        }
        assert_eq!(batches.pending().len(), FIRST_BATCHES);
    }
}
