//! Where reads met damage, for whoever can make it good: one place of each partition.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};

use ottla_proto::ids::PartitionId;

#[derive(Default)]
pub(crate) struct Unreadable {
    /// Set where there is a place, so that a look where there is none takes no lock.
    any: AtomicBool,
    places: Mutex<BTreeMap<PartitionId, i64>>,
}

impl Unreadable {
    fn places(&self) -> MutexGuard<'_, BTreeMap<PartitionId, i64>> {
        self.places
            .lock()
            .expect("no code panics while it holds the places")
    }

    pub(crate) fn note(&self, partition: PartitionId, offset: i64) {
        let mut places = self.places();
        let first = places.entry(partition).or_insert(offset);
        *first = offset.min(*first);
        self.any.store(true, Ordering::Release);
    }

    /// Takes out the places in partitions that are `wanted`.
    pub(crate) fn take(&self, wanted: &dyn Fn(PartitionId) -> bool) -> Vec<(PartitionId, i64)> {
        if !self.any.load(Ordering::Acquire) {
            return Vec::new();
        }
        let mut places = self.places();
        let taken = places.extract_if(.., |id, _| wanted(*id)).collect();
        self.any.store(!places.is_empty(), Ordering::Release);
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_has_a_partition_takes_its_first_place_once() {
        let places = Unreadable::default();
        let (one, two) = (PartitionId(1), PartitionId(2));
        for (id, offset) in [(one, 7), (two, 9), (one, 5), (one, 6)] {
            places.note(id, offset);
        }
        assert_eq!(places.take(&|id| id == one), [(one, 5)]);
        assert_eq!(places.take(&|id| id == one), []);
        assert_eq!(places.take(&|_| true), [(two, 9)]);
        assert_eq!(places.take(&|_| true), []);
    }
}
