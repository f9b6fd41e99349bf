//! Reads of several partitions at once.

use std::fs;
use std::os::unix::fs::FileExt;

use bytes::Bytes;
use ottla_proto::ids::PartitionId;
use ottla_proto::memory::{MIN_MEMORY_BYTES, MemoryShares};
use proptest::prelude::*;
use tempfile::TempDir;

use crate::open::blob_files;
use crate::{
    BATCH_HEAD_BYTES, BatchRead, MemoryStore, Op, RocksStore, Store, StoreOptions, lost_batch,
};

const SIZE: usize = 8000;

/// The partition's nth batch, of ten offsets.
fn batch(partition: u64, nth: u64, size: usize) -> Bytes {
    let mut batch = lost_batch(10 * nth as i64, 10, 0).to_vec();
    batch.resize(size, partition as u8);
    batch.into()
}

/// Gives the partitions a batch each in turn.
fn interleave(store: &dyn Store, partitions: u64, batches: u64, size: fn(u64) -> usize) {
    let put = |number: u64| {
        let (partition, nth) = (number % partitions, number / partitions);
        let mut head = batch(partition, nth, size(number));
        Op::PutBatch {
            partition: PartitionId(partition),
            base_offset: 10 * nth as i64,
            body: head.split_off(BATCH_HEAD_BYTES),
            head,
        }
    };
    let ops = (0..partitions * batches).map(put);
    store.write(ops.collect()).unwrap();
}

fn open() -> (TempDir, RocksStore) {
    let folder = tempfile::tempdir().unwrap();
    let options = StoreOptions::new(MemoryShares::of(MIN_MEMORY_BYTES));
    let store = RocksStore::open(folder.path(), &options).unwrap();
    store.separate_lifetimes_when(|| true);
    (folder, store)
}

fn all_of(partitions: u64) -> Vec<BatchRead> {
    let read = |partition| BatchRead::new(PartitionId(partition), 0..i64::MAX, usize::MAX);
    (0..partitions).map(read).collect()
}

fn io_count(prefix: &str) -> u64 {
    let mut text = [0; 512];
    let file = fs::File::open("/proc/thread-self/io").unwrap();
    let length = file.read_at(&mut text, 0).unwrap();
    let mut lines = str::from_utf8(&text[..length]).unwrap().lines();
    let count = lines.find_map(|line| line.strip_prefix(prefix));
    count.unwrap().parse().unwrap()
}

#[test]
fn interleaved_partitions_take_one_system_call_per_megabyte() {
    let (_folder, store) = open();
    interleave(&store, 100, 5, |_| SIZE);
    // A process's first read also looks up the number of cores.
    store.batches_of(&all_of(1), 1);
    let before = io_count("syscr: ");
    let results = store.batches_of(&all_of(100), usize::MAX);
    // The counter includes its own read.
    assert_eq!(io_count("syscr: ") - before - 1, 4);
    assert_eq!(results.len(), 100);
    for (partition, found) in (0..).zip(results) {
        let expected = Vec::from_iter((0..5).map(|nth| batch(partition, nth, SIZE)));
        assert!(found.unwrap().unwrap() == expected, "{partition}");
    }
}

#[test]
fn a_corrupt_batch_affects_no_other_partition() {
    // The larger read takes several threads.
    for batches in [3, 600] {
        let (folder, store) = open();
        interleave(&store, 3, batches, |_| SIZE);
        let path = folder.path().join(&blob_files(folder.path())[0]);
        let file = fs::File::options().write(true).open(path).unwrap();
        // The first batch of partition 1, and the last two of partition 2.
        for number in [1, 3 * batches - 4, 3 * batches - 1] {
            let at = number * (SIZE as u64 + 48) + 1000;
            file.write_all_at(&[9], at).unwrap();
        }
        let results = store.batches_of(&all_of(3), usize::MAX).into_iter();
        let found = Vec::from_iter(results.flatten().map(Result::ok));
        let first = |partition, count| {
            Some(Vec::from_iter(
                (0..count).map(|nth| batch(partition, nth, SIZE)),
            ))
        };
        assert!(found == [first(0, batches), None, first(2, batches - 2)]);
        let mut unreadable = store.take_unreadable(&|_| true);
        unreadable.sort();
        let last = 10 * (batches as i64 - 2);
        assert_eq!(unreadable, [(PartitionId(1), 0), (PartitionId(2), last)]);
    }
}

#[test]
fn only_the_first_readable_batch_is_read_beyond_its_partitions_limit() {
    let (folder, store) = open();
    interleave(&store, 32, 1, |_| SIZE);
    let mut reads = all_of(32);
    reads[..31].iter_mut().for_each(|read| read.max_bytes = 100);
    store.batches_of(&reads, 1);
    let before = io_count("rchar: ");
    let results = store.batches_of(&reads, 4 * SIZE);
    assert_eq!((io_count("rchar: ") - before) / SIZE as u64, 2);
    let found = Vec::from_iter(results.into_iter().flatten().flat_map(Result::unwrap));
    assert!(found == [batch(0, 0, SIZE), batch(31, 0, SIZE)]);

    let path = folder.path().join(&blob_files(folder.path())[0]);
    let file = fs::File::options().write(true).open(path).unwrap();
    file.write_all_at(&[9], 1000).unwrap();
    let results = store.batches_of(&reads, 4 * SIZE);
    assert!(matches!(results[..], [Some(Err(_))]));
}

#[test]
fn the_limits_are_those_of_one_read_after_another() {
    let ((_folder, store), model) = (open(), MemoryStore::default());
    for store in [&store as &dyn Store, &model] {
        interleave(store, 4, 12, |number| {
            [100, 30_000, 700, SIZE, SIZE][number as usize % 5]
        });
    }
    let read = (0..5u64, 0..130i64, 0..130i64, 1..100_000usize).prop_map(
        |(id, from, count, max_bytes)| {
            BatchRead::new(PartitionId(id), from..from + count + 1, max_bytes)
        },
    );
    proptest!(|(reads in prop::collection::vec(read, 0..6), max_bytes in 1..200_000usize)| {
        let results = |store: &dyn Store| {
            Vec::from_iter(store.batches_of(&reads, max_bytes).into_iter().map(|it| it.transpose().unwrap()))
        };
        prop_assert!(results(&store) == results(&model));
    });
}
