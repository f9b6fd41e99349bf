//! The very first batches of idempotent producers that are not written yet, or were refused, on a connection.
//!
//! A partition takes any sequence number from a producer that it does not know, as Kafka's do: it may have forgotten it. And
//! clients send up to five batches before the first answer. So a second batch could come first, and the first one would be out
//! of order for as long as its producer tries, in two ways:
//!
//! - The first one came a moment before the broker led the partition, and the second one a moment after. So what is behind it
//!   is written in the same leader epoch, or once the partition knows the producer, and is refused until then.
//! - The first one is still on its way to the former leader. So a producer that is not known and does not begin at 0 is refused
//!   once: clients send again in order, so that the same number comes again only if nothing is missing before it.

use std::collections::HashMap;
use std::collections::hash_map::{Entry, RandomState};
use std::hash::BuildHasher;
use std::sync::{Mutex, MutexGuard};

use kafka_protocol::ResponseError;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use ottla_proto::limits::FIRST_BATCHES;
use ottla_wire::batch::BatchHeader;

/// From a producer in one of its epochs to a partition, and a batch's first sequence number.
#[derive(Clone, Copy, Debug)]
pub struct Way {
    /// Of all of that: names are as long as clients want them.
    pub(super) hash: u64,
    pub producer_id: i64,
    pub(super) sequence: i32,
}

impl Way {
    pub fn is_first(&self) -> bool {
        self.sequence == 0
    }
}

#[derive(Debug)]
enum First {
    /// It has its place in this leader epoch, before all that come later in the same one.
    Placed(i32),
    Refused,
    /// What came does not begin at 0, but here, and was refused for that.
    Skipped(i32),
}

#[derive(Debug, Default)]
pub struct FirstBatches {
    hasher: RandomState,
    ways: Mutex<HashMap<u64, First>>,
}

impl FirstBatches {
    fn ways(&self) -> MutexGuard<'_, HashMap<u64, First>> {
        self.ways
            .lock()
            .expect("no code panics while it holds them")
    }

    /// `None`: its batch is not of an idempotent producer.
    pub fn way(&self, topic: &TopicProduceData, partition: &PartitionProduceData) -> Option<Way> {
        let header = BatchHeader::parse(partition.records.as_ref()?).ok()?;
        let (id, epoch) = (header.producer_id, header.producer_epoch);
        let way = (&topic.name, topic.topic_id, partition.index, id, epoch);
        (id >= 0).then(|| Way {
            hash: self.hasher.hash_one(way),
            producer_id: id,
            sequence: header.base_sequence,
        })
    }

    /// Whether nothing that has to come first would be overtaken in this leader epoch of the partition's group.
    pub fn admit(&self, way: Way, epoch: i32, knows_producer: impl FnOnce() -> bool) -> bool {
        if way.is_first() {
            return true;
        }
        let mut ways = self.ways();
        if knows_producer() {
            // Its first batch has come, by whatever way. From here on the partition's state decides.
            ways.remove(&way.hash);
            return true;
        }
        let is_full = ways.len() >= FIRST_BATCHES;
        match ways.entry(way.hash) {
            Entry::Vacant(_) if is_full => true,
            Entry::Vacant(place) => {
                place.insert(First::Skipped(way.sequence));
                false
            }
            Entry::Occupied(mut first) => match *first.get() {
                First::Placed(placed) => placed == epoch,
                First::Refused => false,
                First::Skipped(sequence) if sequence == way.sequence => {
                    first.insert(First::Placed(epoch));
                    true
                }
                First::Skipped(sequence) => {
                    first.insert(First::Skipped(sequence.min(way.sequence)));
                    false
                }
            },
        }
    }

    /// A first batch has its place, and is not written yet.
    pub fn place(&self, way: Way, epoch: i32) {
        self.note(way, First::Placed(epoch));
    }

    /// What became of a first batch. Its producer sends it again, if the error says that this helps.
    pub fn answer(&self, way: Way, error_code: i16) {
        let error = ResponseError::try_from_code(error_code);
        match error.is_some_and(|error| error.is_retriable()) {
            true => self.note(way, First::Refused),
            false => drop(self.ways().remove(&way.hash)),
        }
    }

    fn note(&self, way: Way, first: First) {
        let mut ways = self.ways();
        if ways.len() < FIRST_BATCHES || ways.contains_key(&way.hash) {
            ways.insert(way.hash, first);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refuse(batches: &FirstBatches, way: Way) {
        batches.answer(way, ResponseError::NotLeaderOrFollower.code());
    }

    fn way(sequence: i32) -> Way {
        Way {
            hash: 7,
            producer_id: 1,
            sequence,
        }
    }

    #[test]
    fn what_is_behind_waits_for_the_first_one() {
        let batches = FirstBatches::default();
        let admits = |sequence, epoch| batches.admit(way(sequence), epoch, || false);
        batches.place(way(0), 1);
        // Both have their places in one epoch, or the second one comes before the first.
        assert!(admits(5, 1) && !admits(5, 2));
        refuse(&batches, way(0));
        assert!(!admits(5, 1) && !admits(5, 3) && !admits(5, 3) && admits(0, 3));
        batches.place(way(0), 3);
        assert!(admits(5, 3));
        batches.answer(way(0), 0);
        assert!(batches.admit(way(5), 4, || true) && batches.ways().is_empty());
    }

    #[test]
    fn a_producer_that_was_forgotten_goes_on_where_it_was() {
        let batches = FirstBatches::default();
        let admits = |sequence| batches.admit(way(sequence), 1, || false);
        assert!(!admits(50) && !admits(55) && !admits(60));
        // All of them again, in order.
        assert!(admits(50) && admits(55) && admits(60));
    }

    #[test]
    fn a_first_one_that_is_on_its_way_to_another_leader_comes_first() {
        let batches = FirstBatches::default();
        assert!(!batches.admit(way(5), 1, || false));
        assert!(batches.admit(way(0), 1, || false));
        batches.place(way(0), 1);
        assert!(batches.admit(way(5), 1, || false));
    }

    #[test]
    fn a_first_one_that_came_by_another_way_is_not_waited_for() {
        let batches = FirstBatches::default();
        refuse(&batches, way(0));
        assert!(batches.admit(way(5), 1, || true) && batches.ways().is_empty());
    }

    #[test]
    fn what_is_remembered_has_a_bound() {
        let batches = FirstBatches::default();
        for hash in 0..2 * FIRST_BATCHES as u64 {
            refuse(&batches, Way { hash, ..way(0) });
        }
        assert_eq!(batches.ways().len(), FIRST_BATCHES);
    }
}
