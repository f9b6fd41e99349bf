use std::fs;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use ottla_proto::memory::{MIN_MEMORY_BYTES, MemoryShares};
use tempfile::TempDir;

use super::*;
use crate::health::Pressure;
use crate::open::blob_files;
use crate::rocks::tests::flip_a_byte;
use crate::{BATCH_HEAD_BYTES, Op, RocksStore, Store, StoreOptions, lost_batch};

const PARTITION: PartitionId = PartitionId(1);
const LARGE: usize = 64 << 10;
const SMALL: usize = 16 << 10;

/// A batch of ten offsets.
fn batch(base_offset: i64, size: usize, fill: u8) -> Bytes {
    let mut batch = lost_batch(base_offset, 10, 0).to_vec();
    batch.resize(size, fill);
    batch.into()
}

fn put(batch: &Bytes) -> Op {
    Op::PutBatch {
        partition: PARTITION,
        base_offset: batch_span(batch).unwrap().0,
        head: batch.slice(..BATCH_HEAD_BYTES),
        body: batch.slice(BATCH_HEAD_BYTES..),
    }
}

/// A store whose files hold batches of these sizes.
fn stored(sizes: &[usize]) -> (TempDir, RocksStore, Vec<Bytes>) {
    let folder = tempfile::tempdir().unwrap();
    let options = StoreOptions::new(MemoryShares::of(MIN_MEMORY_BYTES));
    let store = RocksStore::open(folder.path(), &options).unwrap();
    let sizes = sizes.iter().zip(0..);
    let written: Vec<_> = sizes.map(|(size, i)| batch(10 * i, *size, 1)).collect();
    store.write(written.iter().map(put).collect()).unwrap();
    store.db.flush().unwrap();
    (folder, store, written)
}

fn read(store: &RocksStore, offset: i64, max_bytes: usize) -> Vec<Bytes> {
    let found = store.batches(PARTITION, offset, i64::MAX, max_bytes);
    found.unwrap()
}

fn blob_file(folder: &TempDir) -> fs::File {
    let path = folder.path().join(&blob_files(folder.path())[0]);
    fs::File::options().write(true).open(path).unwrap()
}

#[test]
fn adjacent_batches_share_one_buffer() {
    let (_folder, store, written) = stored(&[SMALL; 5]);
    let found = read(&store, 0, 4 * SMALL);
    assert!(found == written[..4]);
    for pair in found.windows(2) {
        let distance = pair[1].as_ptr() as usize - pair[0].as_ptr() as usize;
        assert_eq!(distance, SMALL + 48);
    }
}

#[test]
fn a_batch_before_a_gap_does_not_count_towards_the_limit() {
    let (_folder, store, written) = stored(&[LARGE, SMALL, SMALL, SMALL, SMALL]);
    let delete = Op::DeleteBatch {
        partition: PARTITION,
        base_offset: 10,
        bytes: 0,
    };
    store.write(vec![delete]).unwrap();
    assert!(read(&store, 15, 1) == written[2..3]);
    assert!(read(&store, 15, 2 * SMALL) == written[2..4]);
    assert!(read(&store, 5, LARGE) == written[..1]);
    assert!(read(&store, 25, 2 * SMALL) == written[2..4]);
}

#[test]
fn mixed_sizes_are_read_in_order_from_any_offset() {
    let (_folder, store, mut written) = stored(&[100, LARGE, 100, SMALL, LARGE, 100, SMALL]);
    written.push(batch(70, LARGE, 1));
    store.write(vec![put(&written[7])]).unwrap();
    for end in 1..=written.len() {
        for first in 0..end {
            let (offset, end_offset) = (10 * first as i64 + 5, 10 * end as i64);
            let found = store.batches(PARTITION, offset, end_offset, usize::MAX);
            assert!(found.unwrap() == written[first..end], "{first}..{end}");
        }
    }
}

#[test]
fn a_change_affects_later_reads_only() {
    let (_folder, store, written) = stored(&[LARGE; 4]);
    let held = read(&store, 0, usize::MAX);
    let delete = |from, to| Op::DeleteBatches {
        partition: PARTITION,
        from,
        to,
        bytes: 0,
    };
    let changed = [batch(10, LARGE, 2), batch(20, LARGE, 3)];
    let replace = Op::ReplaceBatch {
        partition: PARTITION,
        base_offset: 10,
        batch: changed[0].clone(),
        freed_bytes: 0,
    };
    store
        .write(vec![delete(0, 10), replace, delete(20, 40)])
        .unwrap();
    store.write(vec![put(&changed[1])]).unwrap();
    assert!(read(&store, 0, usize::MAX) == changed);
    store.db.flush().unwrap();
    assert!(read(&store, 0, usize::MAX) == changed);
    assert!(held == written);
}

#[test]
fn a_read_keeps_its_files_while_their_batches_are_deleted_and_reclaimed() {
    for is_direct in [false, true] {
        let (_folder, store, mut written) = stored(&[LARGE, 100, LARGE]);
        store.stop_reclaimer();
        store.separate_lifetimes_when(move || is_direct);
        written.push(batch(30, LARGE, 1));
        store.write(vec![put(&written[3])]).unwrap();
        let view = View::new(&store.db, PARTITION, i64::MAX).unwrap();
        let cursor = view.containing(0);
        let delete = Op::DeleteBatches {
            partition: PARTITION,
            from: 0,
            to: i64::MAX,
            bytes: 1 << 30,
        };
        store.write(vec![delete]).unwrap();
        let options = StoreOptions::new(MemoryShares::of(MIN_MEMORY_BYTES));
        let mut reclaimer = store.reclaimer(&options);
        (0..2).for_each(|_| _ = reclaimer.pass(Pressure::Full));
        assert_eq!(store.db.property(keys::LOG, "rocksdb.num-blob-files"), 0);
        let mut reader = Reader::of(&store.db);
        let reading = Reading::begin(cursor, 0, usize::MAX, &mut reader);
        let mut found = finish(vec![Some(reading)], &mut reader, &|_, e, _| panic!("{e}"));
        assert!(found.remove(0).unwrap() == written);
    }
}

#[test]
fn every_read_verifies_the_file() {
    let (folder, store, written) = stored(&[LARGE; 2]);
    assert!(read(&store, 0, usize::MAX) == written);
    let name = blob_files(folder.path()).remove(0);
    flip_a_byte(&folder.path().join(&name));
    let error = store.batches(PARTITION, 0, i64::MAX, 1).unwrap_err();
    assert!(matches!(error, StoreError::Damaged { .. }), "{error}");
    let text = error.to_string();
    assert!(
        text.contains("byte 30 of") && text.contains(&name),
        "{text}"
    );
    assert!(read(&store, 10, 1) == written[1..]);
}

#[test]
fn held_batches_outlive_the_database() {
    let (_folder, store, mut written) = stored(&[LARGE, 100]);
    written.push(batch(20, LARGE, 1));
    store.write(vec![put(&written[2])]).unwrap();
    let held = read(&store, 0, usize::MAX);
    let db = Arc::downgrade(&store.db);
    drop(store);
    assert_eq!(db.strong_count(), 0);
    assert!(held == written);
}

#[test]
fn the_batches_before_a_corrupt_or_truncated_one_are_served() {
    let faults: [fn(&fs::File, u64); 2] = [
        |file, at| file.write_all_at(&[9], at).unwrap(),
        |file, at| file.set_len(at).unwrap(),
    ];
    // In the record's header, its key and its value.
    for (fault, within) in faults
        .into_iter()
        .flat_map(|f| [3, 40, 900].map(|at| (f, at)))
    {
        let (folder, store, written) = stored(&[100, SMALL, SMALL, 100, SMALL, 100]);
        fault(&blob_file(&folder), 30 + 2 * (48 + SMALL as u64) + within);
        assert!(read(&store, 0, usize::MAX) == written[..4]);
        assert_eq!(store.take_unreadable(&|_| true), [(PARTITION, 40)]);
        let error = store.batches(PARTITION, 45, i64::MAX, 1).unwrap_err();
        assert!(matches!(error, StoreError::Damaged { .. }), "{error}");
        assert!(read(&store, 50, usize::MAX) == written[5..]);
    }
}

#[test]
fn a_corrupt_header_or_footer_of_a_file_loses_no_batch() {
    let (folder, store, written) = stored(&[SMALL; 2]);
    let file = blob_file(&folder);
    for at in [0, file.metadata().unwrap().len() - 30] {
        file.write_all_at(&[9; 30], at).unwrap();
    }
    assert!(read(&store, 0, usize::MAX) == written);
    let path = folder.path().join(&blob_files(folder.path())[0]);
    assert_eq!(crate::verify::record_keys(&path).unwrap().len(), 2);
}
