//! The writer thread's range reads, whose cost must not grow with earlier deletions.
//!
//! An ordinary iterator has two such costs. Creating one after a range deletion sorts all range tombstones of the memtable
//! again, and a backward seek walks over tombstones beyond its lower bound. A probe ignores range tombstones, so it may
//! find a deleted key, but it never misses a live one.

use std::ops::Range;

use ottla_proto::ids::PartitionId;
use rocksdb::{DBRawIteratorWithThreadMode, ReadOptions};

use crate::keys;
use crate::rocks::{Database, Db};
use crate::routes::{Segment, keys_only};

/// A probe fails instead of stepping over more point tombstones than this.
const SKIPPED_KEYS: u64 = 256;

/// An iterator over `keys` that also returns keys under range tombstones. It reads no blob.
pub(crate) fn probe<'a>(
    db: &'a Database,
    family: &str,
    keys: Range<impl Into<Vec<u8>>>,
) -> DBRawIteratorWithThreadMode<'a, Db> {
    let mut options = ReadOptions::default();
    options.set_iterate_range(keys);
    options.set_allow_unprepared_value(true);
    options.set_max_skippable_internal_keys(SKIPPED_KEYS);
    #[expect(deprecated, reason = "RocksDB has no replacement")]
    options.set_ignore_range_deletions(true);
    db.inner.raw_iterator_cf_opt(&db.family(family), options)
}

/// Whether the segment has a live batch at or above `from`. `None` if it cannot be read.
pub(crate) fn has_batch(
    db: &Database,
    partition: PartitionId,
    segment: Segment,
    from: i64,
) -> Option<bool> {
    if from >= segment.to {
        return Some(false);
    }
    let start = keys::batch(partition, from.max(segment.from));
    let mut last = probe(
        db,
        segment.class.name(),
        start..keys::batch(partition, segment.to),
    );
    last.seek_to_last();
    if !last.valid() && last.status().is_ok() {
        return Some(false);
    }
    // Trying the last key first avoids a walk over the partition's expired batches.
    let mut live = keys_only(&db.inner, segment.class, segment.bounds(partition));
    for key in last.key().into_iter().chain([&start[..]]) {
        live.seek(key);
        live.status().ok()?;
        if live.valid() {
            return Some(true);
        }
    }
    Some(false)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use bytes::Bytes;
    use ottla_proto::memory::MemoryShares;
    use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};

    use super::*;
    use crate::lifetime::Class;
    use crate::{
        IndexRow, Lifetime, Op, RocksStore, Store, StoreOptions, Table, Write, aborted_key,
    };

    /// Writes, and returns the number of keys that the writer thread has compared since the previous write.
    fn write(store: &RocksStore, ops: Vec<Op>) -> u64 {
        let (sender, receiver) = channel();
        let done = Box::new(move |result: Result<(), _>| {
            assert_eq!(std::thread::current().name(), Some("log-writer"));
            set_perf_stats(PerfStatsLevel::EnableCount);
            let mut context = PerfContext::default();
            let count = context.metric(PerfMetric::UserKeyComparisonCount);
            context.reset();
            sender.send(result.map(|()| count)).unwrap();
        });
        store.submit(Write {
            ops,
            sync: false,
            done,
        });
        receiver.recv().unwrap().unwrap()
    }

    /// A batch with its rows in both indexes.
    fn put(id: u64, base_offset: i64) -> Vec<Op> {
        let partition = PartitionId(id);
        let row = IndexRow {
            base_offset,
            max_timestamp_ms: 0,
            interval_timestamp_ms: 0,
            position_bytes: 0,
        };
        let key = Bytes::copy_from_slice(&aborted_key(partition, base_offset));
        vec![
            Op::PutBatch {
                partition,
                base_offset,
                head: Bytes::new(),
                body: "batch".into(),
            },
            Op::PutIndex { partition, row },
            Op::PutRow {
                table: Table::Aborted,
                key,
                value: Bytes::new(),
            },
        ]
    }

    fn delete(id: u64, to: i64) -> Vec<Op> {
        vec![Op::DeleteBatches {
            partition: PartitionId(id),
            from: 0,
            to,
            bytes: 0,
        }]
    }

    /// The cost of each operation that reads, in a partition after `earlier` others and with that many expired batches.
    fn costs(earlier: u64, were_written: bool, is_flushed: bool) -> Vec<(&'static str, u64)> {
        let directory = tempfile::tempdir().unwrap();
        let options = StoreOptions::new(MemoryShares::of(2 << 30));
        let store = RocksStore::open(directory.path(), &options).unwrap();
        store.stop_reclaimer();
        store.separate_lifetimes_when(|| true);
        let (new, old, end) = (earlier + 1, earlier + 2, earlier as i64);
        let written = (0..earlier).filter(|_| were_written);
        write(&store, written.flat_map(|id| put(id, 0)).collect());
        write(
            &store,
            (0..=end).flat_map(|offset| put(old, offset)).collect(),
        );
        write(
            &store,
            (0..earlier).flat_map(|id| delete(id, i64::MAX)).collect(),
        );
        write(&store, delete(old, end));
        if is_flushed {
            store.db.flush().unwrap();
        }
        let lifetime = Lifetime::Compacted;
        store.expect_lifetimes(vec![(PartitionId(new), Some(lifetime))]);
        let first = write(&store, put(new, 0));
        let route = store.db.routes.read().segment(PartitionId(new), 0);
        assert_eq!(route.class, Class::of(lifetime));
        vec![
            ("a first batch", first),
            ("an expiry", write(&store, delete(old, end))),
            ("a deletion", write(&store, delete(old, i64::MAX))),
            (
                "an empty deletion",
                write(&store, delete(earlier, i64::MAX)),
            ),
        ]
    }

    #[test]
    fn the_writer_compares_few_more_keys_after_a_hundred_times_the_deletions() {
        for case in [(false, false), (false, true), (true, false), (true, true)] {
            let [few, many] = [50, 5000].map(|earlier| costs(earlier, case.0, case.1));
            println!("{case:?}: {few:?}, then {many:?}");
            for ((what, few), (_, many)) in few.into_iter().zip(many) {
                assert!(
                    few > 0 && many < 5 * few + 100,
                    "{what}, {case:?}: {few}, then {many}"
                );
            }
        }
    }
}
