use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ottla_proto::ids::PartitionId;
use ottla_proto::memory::{MIN_MEMORY_BYTES, MemoryShares};
use tempfile::{TempDir, tempdir};

use super::Files;
use crate::health::{Health, Pressure};
use crate::open::{blob_files, log_files, names};
use crate::options::{self, Families};
use crate::rocks::tests::flip_a_byte;
use crate::rocks::{Db, family};
use crate::verify::Offline;
use crate::{BATCH_HEAD_BYTES, Op, RocksStore, Store, StoreError, StoreOptions, Write, keys};

const PARTITION: PartitionId = PartitionId(1);
const LARGE: usize = 100_000;

fn options() -> StoreOptions {
    StoreOptions::new(MemoryShares::of(MIN_MEMORY_BYTES))
}

fn open_with(path: &Path, options: StoreOptions) -> RocksStore {
    let store = RocksStore::open(path, &options).unwrap();
    store.separate_lifetimes_when(|| true);
    store
}

fn open(path: &Path) -> RocksStore {
    open_with(path, options())
}

fn batch(offset: i64, size: usize) -> Bytes {
    let mut batch = crate::lost_batch(offset, 1, 0).to_vec();
    batch.resize(size, offset as u8);
    batch.into()
}

fn op(mut head: Bytes) -> Op {
    Op::PutBatch {
        partition: PARTITION,
        base_offset: crate::batch_span(&head).unwrap().0,
        body: head.split_off(BATCH_HEAD_BYTES),
        head,
    }
}

fn put(store: &RocksStore, offset: i64, size: usize) {
    store.write(vec![op(batch(offset, size))]).unwrap();
}

#[track_caller]
fn assert_has(store: &RocksStore, offset: i64, size: usize) {
    let found = store.batches(PARTITION, offset, offset + 1, 1).unwrap();
    assert!(found == [batch(offset, size)], "offset {offset}");
}

fn wal_bytes(path: &Path) -> u64 {
    let logs = log_files(path).into_iter();
    logs.map(|(_, log)| log.metadata().map_or(0, |m| m.len()))
        .sum()
}

fn wait_until(mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !holds() {
        assert!(Instant::now() < deadline);
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// The files as a crash of the process would leave them.
fn copy_of(path: &Path) -> TempDir {
    let copy = tempdir().unwrap();
    for name in names(path).iter().filter(|name| *name != "ballast") {
        fs::copy(path.join(name), copy.path().join(name)).unwrap();
    }
    copy
}

/// Reads a batch from a copy of the database as RocksDB does by itself, and as release 0.1.0 does.
fn read_without_filter(path: &Path, offset: i64) -> Result<Option<Vec<u8>>, rocksdb::Error> {
    let copy = copy_of(path);
    let families = Families::new(path, &options()).descriptors(path, true);
    let db = Db::open_cf_descriptors(&options::database(&options()), &copy, families).unwrap();
    db.get_cf(&family(&db, keys::LOG), keys::batch(PARTITION, offset))
}

#[test]
fn only_large_writes_of_large_batches_bypass_the_wal() {
    for (count, size, is_direct) in [
        (1, LARGE, true),
        (8, 8000, true),
        (4, 1000, false),
        (100, 1000, false),
        (1, 16_000, false),
    ] {
        let directory = tempdir().unwrap();
        let (path, store) = (directory.path(), open(directory.path()));
        store
            .write((0..count).map(|offset| op(batch(offset, size))).collect())
            .unwrap();
        assert_eq!(
            blob_files(path).len(),
            usize::from(is_direct),
            "{count} of {size}"
        );
        assert_eq!(wal_bytes(path) < 1000, is_direct, "{count} of {size}");
        (0..count).for_each(|offset| assert_has(&store, offset, size));
    }
}

#[test]
fn the_wal_stays_readable_for_the_first_release_until_the_format_is_raised() {
    let directory = tempdir().unwrap();
    let store = RocksStore::open(directory.path(), &options()).unwrap();
    (0..3).for_each(|offset| put(&store, offset, LARGE));
    drop(store);
    assert!(blob_files(directory.path()).is_empty());
    assert!(read_without_filter(directory.path(), 2).unwrap().unwrap() == batch(2, LARGE));
}

#[test]
fn unregistered_blob_files_are_restored_at_every_start_and_removed_after_a_flush() {
    let directory = tempdir().unwrap();
    let path = directory.path();
    // The smallest blob files, so that some are finished before the flush. RocksDB would delete those.
    let options = |direct_write| StoreOptions {
        disk_reserve_bytes: Some(0),
        direct_write,
        ..StoreOptions::new(MemoryShares::of(4 << 30))
    };
    let store = open_with(path, options(true));
    let mut end = 0;
    while blob_files(path).len() < 2 {
        put(&store, end, LARGE);
        end += 1;
    }
    assert_eq!(store.db.property(keys::LOG, "rocksdb.num-blob-files"), 0);
    drop(store);
    assert!(read_without_filter(path, 0).is_err());

    for direct_write in [true, false, true] {
        let store = open_with(path, options(direct_write));
        (0..end).for_each(|offset| assert_has(&store, offset, LARGE));
        put(&store, end, LARGE);
        end += 1;
    }
    let unregistered = blob_files(path);
    let store = open_with(path, options(true));
    store.db.flush().unwrap();
    wait_until(|| unregistered.iter().all(|name| !path.join(name).exists()));
    drop(store);
    let store = open(path);
    (0..end).for_each(|offset| assert_has(&store, offset, LARGE));
}

#[test]
fn a_wal_record_is_written_only_after_the_blob_data_before_it_is_synced() {
    let directory = tempdir().unwrap();
    let path = directory.path();
    let files = Files::new(path, true, Arc::new(Health::new(path)));
    let create = |name| files.create(&path.join(name), None, true).unwrap().unwrap();
    let logs = || ["1.log", "3.log"].map(|name| fs::read_to_string(path.join(name)).unwrap());
    let (old, blob, new) = (create("1.log"), create("2.blob"), create("3.log"));
    files.append(&old, 0, b"a").unwrap();
    files.append(&blob, 0, b"value").unwrap();
    files.append(&old, 1, b"b").unwrap();
    files.append(&old, 2, b"c").unwrap();
    files.append(&new, 0, b"d").unwrap();
    assert_eq!(logs(), ["a", ""]);
    files.write_queued().unwrap();
    assert_eq!(logs(), ["a", ""]);
    files.sync().unwrap();
    files.append(&new, 1, b"e").unwrap();
    assert_eq!(logs(), ["abc", "de"]);
}

#[test]
fn a_sync_leaves_the_wal_records_of_unwritten_blob_data_behind() {
    let directory = tempdir().unwrap();
    let path = directory.path();
    let files = Files::new(path, true, Arc::new(Health::new(path)));
    let names = ["1.log", "2.blob", "3.blob"];
    let [log, first, second] =
        names.map(|n| files.create(&path.join(n), None, true).unwrap().unwrap());
    let contents = || names.map(|name| fs::read_to_string(path.join(name)).unwrap());
    for (file, offset, data) in [
        (&first, 0, "x"),
        (&second, 0, "y"),
        (&first, 1, "z"),
        (&log, 0, "a"),
    ] {
        files.append(file, offset, data.as_bytes()).unwrap();
    }
    files.write_queued().unwrap();
    files.append(&second, 1, b"w").unwrap();
    files.append(&log, 1, b"b").unwrap();
    files.sync_written().unwrap();
    assert_eq!(contents(), ["a", "xz", "y"]);
    files.append(&log, 2, b"c").unwrap();
    assert_eq!(contents(), ["a", "xz", "y"]);
    files.sync().unwrap();
    assert_eq!(contents(), ["abc", "xz", "yw"]);
    assert!(!files.is_holding());
}

#[test]
fn only_the_headers_of_batches_are_copied_between_rocksdb_and_the_file() {
    let directory = tempdir().unwrap();
    let store = open(directory.path());
    // More pieces than one system call takes, and a batch that stays with its key.
    let sizes = [vec![LARGE, 100, 600], vec![8000; 700]].concat();
    let batches = (0..).zip(&sizes).map(|(offset, size)| batch(offset, *size));
    store.write(batches.map(op).collect()).unwrap();
    let replacement = Op::ReplaceBatch {
        partition: PARTITION,
        base_offset: 0,
        batch: batch(0, LARGE),
        freed_bytes: 0,
    };
    store.write(vec![replacement]).unwrap();
    let file_headers = 30 * blob_files(directory.path()).len();
    let copied = store.db.files.queue.lock().unwrap().copied_bytes;
    assert_eq!(copied, file_headers + 64 * sizes.len());
    (0..)
        .zip(sizes)
        .for_each(|(offset, size)| assert_has(&store, offset, size));
}

#[test]
fn a_batch_is_readable_before_it_is_in_its_file() {
    let directory = tempdir().unwrap();
    let (path, store) = (directory.path(), open(directory.path()));
    put(&store, 0, LARGE);
    let file = path.join(blob_files(path).remove(0));
    let written = file.metadata().unwrap().len();
    // No round follows this write, so it stays in the queue.
    let (family, key) = (store.db.family(keys::LOG), keys::batch(PARTITION, 1));
    store
        .db
        .inner
        .put_cf(&family, key, batch(1, LARGE))
        .unwrap();
    assert_eq!(file.metadata().unwrap().len(), written);
    let found = store.batches(PARTITION, 0, 2, usize::MAX).unwrap();
    assert!(found == [batch(0, LARGE), batch(1, LARGE)]);
    // The failure of any file is final for all.
    let missing = path.join("missing/1.blob");
    assert!(store.db.files.create(&missing, None, true).is_err());
    assert!(store.db.files.write_queued().is_err());
    assert_has(&store, 1, LARGE);
    assert_eq!(store.take_unreadable(&|_| true), []);
    assert_eq!(file.metadata().unwrap().len(), written);
}

#[test]
fn queued_bytes_are_readable_while_a_part_of_them_is_written() {
    let directory = tempdir().unwrap();
    let path = directory.path().join("1.blob");
    let files = Files::new(
        directory.path(),
        true,
        Arc::new(Health::new(directory.path())),
    );
    let blob = files.create(&path, None, true).unwrap().unwrap();
    files.append(&blob, 0, b"ab").unwrap();
    files.write_queued().unwrap();
    files.append(&blob, 2, b"cd").unwrap();
    files.queue.lock().unwrap().take();
    files.append(&blob, 4, b"e").unwrap();
    files.append(&blob, 5, b"fg").unwrap();
    for (offset, stored, expected) in [(1, 1, b".cde"), (3, 0, b"defg"), (7, 4, b"....")] {
        let mut buffer = *b"....";
        assert_eq!(files.read_queued(&path, offset, &mut buffer), stored);
        assert_eq!(&buffer, expected);
    }
}

#[test]
fn no_flush_commits_after_a_file_has_failed() {
    let directory = tempdir().unwrap();
    let (path, store) = (directory.path(), open(directory.path()));
    put(&store, 0, LARGE);
    assert!(
        store
            .db
            .files
            .create(&path.join("missing/1.blob"), None, true)
            .is_err()
    );
    assert!(matches!(
        store.write(vec![op(batch(1, LARGE))]),
        Err(StoreError::Failed(_))
    ));
    assert!(
        store
            .db
            .inner
            .resume()
            .and_then(|()| store.db.flush())
            .is_err()
    );
    assert_has(&store, 0, LARGE);
    drop(store);
    assert_has(&open(path), 0, LARGE);
}

#[test]
fn a_corrupt_unflushed_batch_refuses_the_start_until_it_is_restored_or_its_loss_is_accepted() {
    let directory = tempdir().unwrap();
    let (path, store) = (directory.path(), open(directory.path()));
    (0..3).for_each(|offset| put(&store, offset, LARGE));
    drop(store);
    let name = blob_files(path).remove(0);
    let (file, intact) = (path.join(&name), fs::read(path.join(&name)).unwrap());
    let faults: [fn(&Path); 3] = [
        flip_a_byte,
        |file| fs::write(file, [0; 1000]).unwrap(),
        |file| fs::remove_file(file).unwrap(),
    ];
    for fault in faults {
        fault(&file);
        let Err(StoreError::Lost(error)) = RocksStore::open(path, &options()) else {
            panic!("the loss was not reported");
        };
        assert!(
            error.contains(&name) && error.contains("accept.loss"),
            "{error}"
        );
        let mut failures = Vec::new();
        assert!(Offline::open(path, &mut failures).is_some());
        assert!(failures[0].contains(&name), "{failures:?}");
        fs::write(&file, &intact).unwrap();
        assert_has(&open(path), 0, LARGE);
    }
    flip_a_byte(&file);
    for accept_loss in [true, false] {
        let store = open_with(
            path,
            StoreOptions {
                accept_loss,
                ..options()
            },
        );
        assert_eq!(store.losses(), 1);
        assert!(store.batches(PARTITION, 0, 1, 1).unwrap().is_empty());
        (1..3).for_each(|offset| assert_has(&store, offset, LARGE));
    }
}

#[test]
fn a_batch_that_ends_like_a_blob_file_is_readable() {
    let directory = tempdir().unwrap();
    let (path, store) = (directory.path(), open(directory.path()));
    put(&store, 0, LARGE);
    store.db.flush().unwrap();
    let file = fs::read(path.join(&blob_files(path)[0])).unwrap();
    let nested = Bytes::from([&batch(1, 100)[..], &file].concat());
    store.write(vec![op(nested.clone())]).unwrap();
    assert!(store.batches(PARTITION, 1, 2, 1).unwrap() == [nested]);
}

#[test]
fn mixed_writes_complete_in_order_and_leave_little_to_replay() {
    let directory = tempdir().unwrap();
    let (path, store) = (directory.path(), open(directory.path()));
    let size = |offset: i64| [200, 900_000, 1000, LARGE, 5000][offset as usize % 5];
    let memtable = options().memory.memtable_bytes;
    let (end, in_flight) = (5 * (20 * memtable / 1_000_000) as i64, 3);
    let (sender, completed) = channel();
    for offset in 0..end + in_flight {
        let sender = sender.clone();
        store.submit(Write {
            ops: vec![op(batch(offset, size(offset)))],
            sync: offset % 3 == 0,
            done: Box::new(move |result| _ = sender.send(result.map(|()| offset))),
        });
        if let oldest @ 0.. = offset - in_flight {
            assert_eq!(completed.recv().unwrap().unwrap(), oldest);
            assert_has(&store, oldest, size(oldest));
        }
    }
    let flushed = || store.db.property(keys::LOG, "rocksdb.live-blob-file-size");
    wait_until(|| flushed() >= 18 * memtable as u64 && log_files(path).len() <= 10);
    drop(store);
    let store = open(path);
    (0..end).for_each(|offset| assert_has(&store, offset, size(offset)));
}

#[test]
fn a_corrupt_batch_that_a_read_has_found_does_not_refuse_the_next_start() {
    let directory = tempdir().unwrap();
    let (path, store) = (directory.path(), open(directory.path()));
    (0..3).for_each(|offset| put(&store, offset, LARGE));
    flip_a_byte(&path.join(&blob_files(path)[0]));
    let error = store.batches(PARTITION, 0, 1, 1).unwrap_err();
    assert!(matches!(error, StoreError::Damaged { .. }), "{error}");
    wait_until(|| store.db.property(keys::LOG, "rocksdb.num-blob-files") == 1);
    // As a repair from another replica does.
    put(&store, 0, LARGE);
    drop(store);
    let store = open(path);
    (0..3).for_each(|offset| assert_has(&store, offset, LARGE));
}

#[test]
fn a_blob_file_that_dies_during_a_read_is_removed_after_it() {
    let directory = tempdir().unwrap();
    let (path, store) = (directory.path(), open(directory.path()));
    store.stop_reclaimer();
    let mut reclaimer = store.reclaimer(&options());
    put(&store, 1, LARGE);
    store.db.flush().unwrap();
    put(&store, 0, LARGE);
    let dead = path.join(&blob_files(path)[1]);
    let reader = store.db.inner.raw_iterator_cf(&store.db.family(keys::LOG));
    let delete = Op::DeleteBatches {
        partition: PARTITION,
        from: 0,
        to: 1,
        bytes: 1 << 30,
    };
    store.write(vec![delete]).unwrap();
    reclaimer.pass(Pressure::Full);
    assert!(dead.exists());
    drop(reader);
    put(&store, 2, LARGE);
    wait_until(|| {
        reclaimer.pass(Pressure::None);
        !dead.exists()
    });
    drop((reclaimer, store));
    let store = open(path);
    (1..3).for_each(|offset| assert_has(&store, offset, LARGE));
}

#[test]
fn a_write_that_finds_the_disk_full_frees_the_ballast_itself() {
    let directory = tempdir().unwrap();
    let path = directory.path();
    let (ballast, blob) = (path.join("ballast"), path.join("1.blob"));
    fs::write(&ballast, "x").unwrap();
    std::os::unix::fs::symlink("/dev/full", &blob).unwrap();
    let health = Arc::new(Health::new(path));
    health.stop_waiting();
    let files = Files::new(path, true, health);
    files.opened(Default::default());
    let blob = files.create(&blob, None, true).unwrap().unwrap();
    files.append(&blob, 0, b"value").unwrap();
    assert!(files.write_queued().is_err());
    assert!(!ballast.exists());
}

#[test]
fn small_writes_rarely_grow_the_wal_and_its_padding_survives_repeated_crashes() {
    const SIZE: usize = 2000;
    let (mut directory, mut end) = (tempdir().unwrap(), 0);
    for _crash in 0..3 {
        let store = open(directory.path());
        (0..end).for_each(|offset| assert_has(&store, offset, SIZE));
        let mut growths = 0;
        for written in 0..250 {
            let before = wal_bytes(directory.path());
            put(&store, end, SIZE);
            end += 1;
            growths += usize::from(written >= 150 && wal_bytes(directory.path()) > before);
        }
        assert!((1..=4).contains(&growths), "{growths}");
        let copy = copy_of(directory.path());
        drop(store);
        let mut failures = Vec::new();
        assert!(Offline::open(copy.path(), &mut failures).is_some());
        assert!(failures.is_empty(), "{failures:?}");
        directory = copy;
    }
    // A flush leaves an empty WAL behind one that was padded.
    let store = open(directory.path());
    (end..end + 250).for_each(|offset| put(&store, offset, SIZE));
    let family = store.db.family(keys::LOG);
    store.db.inner.flush_cf(&family).unwrap();
    drop(family);
    drop(store);
    let store = open(directory.path());
    (0..end + 250).for_each(|offset| assert_has(&store, offset, SIZE));
}
