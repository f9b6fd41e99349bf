mod model;

use std::fs;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use ottla_proto::ids::PartitionId;
use ottla_proto::memory::{MIN_MEMORY_BYTES, MemoryShares};
use tempfile::TempDir;

use super::*;
use crate::open::{self, ACCEPTED};
use crate::rocks::tests::{delete_batches, flip_a_byte, tables};
use crate::{IndexRow, Lifetime, Op, RocksStore, Store, Table};

const MB: u64 = 1 << 20;
const KEPT: PartitionId = PartitionId(1);
const DELETED: PartitionId = PartitionId(2);

fn options() -> StoreOptions {
    StoreOptions::new(MemoryShares::of(MIN_MEMORY_BYTES))
}

fn open(path: &Path) -> RocksStore {
    let store = RocksStore::open(path, &options()).unwrap();
    store.stop_reclaimer();
    store
}

fn new_store() -> (TempDir, RocksStore) {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path());
    (folder, store)
}

/// A reclaimer for which an erasure round is always due.
fn reclaimer(store: &RocksStore) -> Reclaimer {
    store.reclaimer(&StoreOptions {
        erasure_time: Duration::ZERO,
        ..options()
    })
}

/// Runs one erasure round. False if it was incomplete.
fn erase(store: &RocksStore) -> bool {
    let mut reclaimer = reclaimer(store);
    reclaimer.erasure.advance(0);
    // A round that completes moves the deadline to this time.
    let later = SystemTime::now() + Duration::from_secs(3600);
    while reclaimer.erase(later) {}
    !reclaimer.erasure_deadline().is_overdue()
}

fn put(partition: PartitionId, base_offset: i64, body: Vec<u8>) -> Op {
    Op::PutBatch {
        partition,
        base_offset,
        head: [&base_offset.to_be_bytes()[..], &[0; 8]].concat().into(),
        body: body.into(),
    }
}

fn fill(store: &RocksStore, partition: PartitionId, offsets: Range<i64>, bytes: usize) {
    let ops = offsets.map(|offset| put(partition, offset, vec![0; bytes]));
    store.write(ops.collect()).unwrap();
}

fn delete(store: &RocksStore, partition: PartitionId, bytes: u64) {
    let all = Op::DeleteBatches {
        partition,
        from: 0,
        to: i64::MAX,
        bytes,
    };
    store.write(vec![all]).unwrap();
}

fn count(store: &RocksStore, partition: PartitionId) -> usize {
    let batches = store.batches(partition, 0, i64::MAX, usize::MAX);
    batches.unwrap().len()
}

/// The contents of every file, except the empty ballast.
fn contents(path: &Path) -> impl Iterator<Item = (String, Vec<u8>)> {
    let names = open::names(path).into_iter().filter(|n| n != "ballast");
    names.filter_map(move |name| Some((name.clone(), fs::read(path.join(name)).ok()?)))
}

/// The files that contain `mark`.
fn holders(path: &Path, mark: &str) -> Vec<String> {
    let holds = |(_, bytes): &(String, Vec<u8>)| String::from_utf8_lossy(bytes).contains(mark);
    contents(path).filter(holds).map(|(name, _)| name).collect()
}

#[test]
fn what_was_deleted_is_given_back_after_a_restart() {
    let folder = tempfile::tempdir().unwrap();
    let left = |store: &RocksStore| reclaimer(store).usage(Class::LOG).freed;
    delete_batches(&open(folder.path()));
    let store = open(folder.path());
    assert_eq!(left(&store), 400_000);
    assert!(store.stats().disk_bytes > 400_000);
    reclaimer(&store).pass(Pressure::Near);
    assert!(store.stats().disk_bytes < 100_000, "{:?}", store.stats());
    drop(store);
    assert_eq!(left(&open(folder.path())), 0);
}

#[test]
fn cached_blob_sizes_follow_flushes_and_compactions() {
    let (_folder, store) = new_store();
    let mut reclaimer = reclaimer(&store);
    assert_eq!(reclaimer.usage(Class::LOG).blobs, 0);
    delete_batches(&store);
    assert!(reclaimer.usage(Class::LOG).blobs > 400_000);
    assert!(reclaimer.sweep(Class::LOG, Way::Needed));
    assert_eq!(reclaimer.usage(Class::LOG).blobs, 0);
}

#[test]
fn a_failed_sweep_leaves_the_bytes_due_and_erasure_incomplete() {
    let (folder, store) = new_store();
    delete_batches(&store);
    flip_a_byte(&tables(folder.path())[0]);
    let mut reclaimer = reclaimer(&store);
    assert!(!reclaimer.sweep(Class::LOG, Way::Needed));
    assert_eq!(reclaimer.usage(Class::LOG).freed, 400_000);
    assert!(reclaimer.is_backing_off(Class::LOG, Pressure::Full));
    assert!(!erase(&store));
}

/// A replica that leaves its group is deleted without a size.
#[test]
fn a_deletion_of_unknown_size_is_measured() {
    let (_folder, store) = new_store();
    let row = |base_offset: i64| Op::PutIndex {
        partition: DELETED,
        row: IndexRow {
            base_offset,
            max_timestamp_ms: 0,
            interval_timestamp_ms: 0,
            position_bytes: base_offset as u64 * MB,
        },
    };
    store.write(vec![row(3), row(5), row(8)]).unwrap();
    delete(&store, DELETED, 0);
    assert_eq!(reclaimer(&store).usage(Class::LOG).freed / MB, 5);
}

const ROUND_BATCHES: i64 = 250;
const BATCH_BYTES: usize = 4000;
const ROUNDS: i64 = 8;
const PARTITION_BYTES: u64 = (ROUNDS * ROUND_BATCHES) as u64 * BATCH_BYTES as u64;

/// Two partitions written alternately and flushed, with their keys in the last level.
fn two_partitions(store: &RocksStore) {
    let mut reclaimer = reclaimer(store);
    for round in 0..ROUNDS {
        for partition in [KEPT, DELETED] {
            let from = round * ROUND_BATCHES;
            fill(store, partition, from..from + ROUND_BATCHES, BATCH_BYTES);
        }
        store.db.flush().unwrap();
        reclaimer.compactor.fit_pieces();
    }
    assert!(reclaimer.compact(keys::LOG, Way::Everything));
}

#[test]
fn lifetimes_share_no_files_once_that_is_permitted() {
    for is_permitted in [false, true] {
        let (folder, store) = new_store();
        store.separate_lifetimes_when(move || is_permitted);
        let lifetimes = [(KEPT, Lifetime::Unlimited), (DELETED, Lifetime::Ms(5000))];
        store.expect_lifetimes(lifetimes.map(|(id, time)| (id, Some(time))).into());
        two_partitions(&store);
        assert_eq!(store.db.classes().len(), if is_permitted { 3 } else { 1 });
        let before = open::blob_files(folder.path());
        delete(&store, DELETED, PARTITION_BYTES);
        let mut reclaimer = reclaimer(&store);
        while reclaimer.pass(Pressure::Full) {}
        assert!(store.stats().disk_bytes < PARTITION_BYTES * 11 / 10);
        assert_eq!(count(&store, KEPT) as i64, ROUNDS * ROUND_BATCHES);
        let after = open::blob_files(folder.path());
        let is_untouched = after.iter().all(|file| before.contains(file));
        assert_eq!(is_untouched, is_permitted);
    }
}

#[test]
fn only_files_with_garbage_are_relocated() {
    let (folder, store) = new_store();
    fill(&store, PartitionId(7), 0..1000, BATCH_BYTES);
    store.db.flush().unwrap();
    let oldest = open::blob_files(folder.path());
    two_partitions(&store);
    delete(&store, DELETED, PARTITION_BYTES);
    let mut reclaimer = reclaimer(&store);
    while reclaimer.pass(Pressure::Near) {}
    assert!(
        reclaimer.usage(Class::LOG).garbage > 0,
        "it is within the slack"
    );
    while reclaimer.pass(Pressure::Full) {}
    assert_eq!(reclaimer.usage(Class::LOG).garbage, 0);
    assert_eq!(open::blob_files(folder.path())[0], oldest[0]);
}

/// As after a repair, or a relocation that was interrupted.
#[test]
fn relocation_ends_although_a_batch_is_in_two_files() {
    let (_folder, store) = new_store();
    for other in [1, 2] {
        fill(&store, KEPT, 0..1, BATCH_BYTES);
        fill(&store, KEPT, other..other + 1, BATCH_BYTES);
        store.db.flush().unwrap();
    }
    let mut reclaimer = reclaimer(&store);
    assert!(reclaimer.sweep(Class::LOG, Way::Needed));
    assert!((0..10).any(|_| !reclaimer.pass(Pressure::Full)));
    assert_eq!(reclaimer.usage(Class::LOG).garbage, 0);
    assert_eq!(count(&store, KEPT), 3);
}

#[test]
fn tiny_blob_files_are_merged() {
    let (folder, store) = new_store();
    let one_file_each = [("blob_file_size", "1")];
    let (db, log) = (&store.db.inner, store.db.family(keys::LOG));
    db.set_options_cf(&log, &one_file_each).unwrap();
    fill(&store, KEPT, 0..300, 600);
    store.db.flush().unwrap();
    assert_eq!(open::blob_files(folder.path()).len(), 300);
    drop(log);
    drop(store);
    let store = open(folder.path());
    while reclaimer(&store).pass(Pressure::None) {}
    assert!(open::blob_files(folder.path()).len() < 10);
    assert_eq!(count(&store, KEPT), 300);
}

/// One corrupt block, or one corrupt live batch: most of the space of another topic returns, and nothing is copied twice.
#[test]
fn damage_keeps_little_on_the_disk() {
    for is_of_a_table in [false, true] {
        let (folder, store) = new_store();
        two_partitions(&store);
        for partition in [0, 3] {
            fill(&store, PartitionId(partition), 0..1, 16);
        }
        let tables = store.db.last_level(keys::LOG);
        assert!(tables.len() > 3, "{tables:?}");
        let first = tables.iter().min_by_key(|table| &table.start_key).unwrap();
        flip_a_byte(&folder.path().join(match is_of_a_table {
            true => first.name.trim_start_matches('/').to_owned(),
            false => open::blob_files(folder.path()).remove(0),
        }));
        delete(&store, DELETED, PARTITION_BYTES);
        let mut reclaimer = reclaimer(&store);
        for _ in 0..ROUNDS {
            reclaimer.pass(Pressure::Full);
        }
        let left = store.stats().disk_bytes;
        assert!(left < PARTITION_BYTES * 3 / 2, "{is_of_a_table}: {left}");
        assert_eq!(store.trouble(), None);
    }
}

/// Small batches are stored in the SST files. Those of other partitions are not rewritten for a deleted one.
#[test]
fn a_dead_stretch_goes_without_the_rest() {
    let (_folder, store) = new_store();
    for partition in [KEPT, DELETED] {
        fill(&store, partition, 0..10_000, 300);
    }
    store.db.flush().unwrap();
    let mut reclaimer = reclaimer(&store);
    reclaimer.compactor.fit_pieces();
    assert!(reclaimer.compact(keys::LOG, Way::Everything));
    let files = || {
        let files = store.db.last_level(keys::LOG).into_iter();
        let of_kept = keys::batch(DELETED, 0);
        let files = files.filter(|file| file.end_key.as_deref() < Some(&of_kept[..]));
        files.map(|file| file.name).collect::<Vec<_>>()
    };
    let (before, kept) = (store.db.sorted_bytes(keys::LOG), files());
    assert!(kept.len() > 3, "{kept:?}");
    delete(&store, DELETED, 3_000_000);
    reclaimer.give_back_stretches(Class::LOG, 3_000_001);
    assert!(store.db.sorted_bytes(keys::LOG) >= before, "it was to wait");
    reclaimer.give_back_stretches(Class::LOG, 3_000_000);
    let after = store.db.sorted_bytes(keys::LOG);
    assert!(after < before * 6 / 10, "{after} of {before}");
    let still = files();
    assert!(kept.iter().all(|file| still.contains(file)), "{still:?}");
}

#[test]
fn disk_pressure_ends_a_rest() {
    let (_folder, store) = new_store();
    let mut reclaimer = reclaimer(&store);
    reclaimer.health = Arc::new(Health::new(store.path()));
    let health = reclaimer.health.clone();
    let resting = std::thread::spawn(move || reclaimer.rest(Duration::MAX, Pressure::None));
    health.measured(0, 800, 800);
    resting.join().unwrap();
    assert_eq!(health.pressure(), Pressure::Full);
}

#[test]
fn many_busy_families_stay_within_the_memory_of_one() {
    let (_folder, store) = new_store();
    store.separate_lifetimes_when(|| true);
    let lifetime = |id| (PartitionId(id), Some(Lifetime::Ms(1000 << id)));
    store.expect_lifetimes((1..=8).map(lifetime).collect());
    let memtable_bytes = options().memory.memtable_bytes as u64;
    for offset in 0..12 {
        for id in 1..=8 {
            fill(&store, PartitionId(id), offset..offset + 1, MB as usize);
            let bytes = store.db.unflushed_bytes();
            assert!(bytes < memtable_bytes * 9 / 2, "{bytes}");
        }
    }
}

#[test]
fn erasure_covers_recycled_logs_table_keys_and_saved_logs() {
    const MARK: &str = "to-be-erased";
    let folder = tempfile::tempdir().unwrap();
    let saved = folder.path().join(format!("{ACCEPTED}1"));
    fs::create_dir(&saved).unwrap();
    let store = open(folder.path());
    let (table, key) = (Table::Groups, Bytes::from(format!("0-{MARK}")));
    for offset in 0..6 {
        // Each log is shorter than the one whose file it reuses.
        let body = [vec![0; 60_000 - 9000 * offset as usize], MARK.into()].concat();
        let row = Op::PutRow {
            table,
            key: key.clone(),
            value: MARK.into(),
        };
        store.write(vec![put(DELETED, offset, body), row]).unwrap();
        fill(&store, KEPT, offset..offset + 1, 1000);
        store.db.flush().unwrap();
    }
    store.write(vec![Op::DeleteRow { table, key }]).unwrap();
    delete(&store, DELETED, 0);
    let before = holders(folder.path(), MARK);
    for kind in [".log", ".blob", ".sst", "MANIFEST"] {
        assert!(before.iter().any(|name| name.contains(kind)), "{before:?}");
    }
    assert!(erase(&store));
    assert_eq!(holders(folder.path(), MARK), [""; 0]);
    assert!(!saved.exists());
    drop(store);
    assert_eq!(count(&open(folder.path()), KEPT), 6);
}

#[test]
fn a_restart_does_not_postpone_erasure() {
    let folder = tempfile::tempdir().unwrap();
    let erasure_time = Duration::from_secs(3600);
    let options = StoreOptions {
        erasure_time,
        ..options()
    };
    let long_ago = SystemTime::now() - 2 * erasure_time;
    open(folder.path()).reclaimer(&options).erase(long_ago);
    let store = open(folder.path());
    let mut reclaimer = store.reclaimer(&options);
    assert!(reclaimer.erasure_deadline().is_overdue());
    while reclaimer.erase(SystemTime::now()) {}
    assert!(!reclaimer.erasure_deadline().is_overdue());
}

/// A family was flushed, and the log with the route that leads to it is lost.
#[test]
fn flushed_batches_survive_the_loss_of_their_route() {
    let (folder, store) = new_store();
    store.separate_lifetimes_when(|| true);
    fill(&store, KEPT, 0..10, 1000);
    store.db.flush().unwrap();
    store.expect_lifetimes(vec![(KEPT, Some(Lifetime::Unlimited))]);
    fill(&store, KEPT, 10..20, 1000);
    let family = store.db.family(Class::of(Lifetime::Unlimited).name());
    store.db.inner.flush_cf(&family).unwrap();
    drop(family);
    drop(store);
    for (_, log) in open::log_files(folder.path()) {
        fs::write(log, "").unwrap();
    }
    let options = StoreOptions {
        accept_loss: true,
        ..options()
    };
    let store = RocksStore::open(folder.path(), &options).unwrap();
    assert_eq!((store.losses(), count(&store, KEPT)), (1, 20));
}

#[test]
fn compactions_rewrite_a_key_a_few_times_however_much_is_stored() {
    const FLUSH_BATCHES: i64 = 800;
    let (_folder, store) = new_store();
    let mut reclaimer = reclaimer(&store);
    reclaimer.memtable_bytes = 600 * FLUSH_BATCHES as u64;
    let family = store.db.family(keys::LOG);
    for flush in 0..128 {
        let offsets = flush * FLUSH_BATCHES..(flush + 1) * FLUSH_BATCHES;
        let ops = offsets.map(|n| put(PartitionId(n as u64 % 16), n, vec![0; 536]));
        store.write(ops.collect()).unwrap();
        store.db.inner.flush_cf(&family).unwrap();
        store
            .db
            .inner
            .wait_for_compact(&Default::default())
            .unwrap();
        reclaimer.compactor.fit_pieces();
        reclaimer.fit_levels();
    }
    let keys = store.compactions.read_keys.load(Ordering::Relaxed);
    // RocksDB's default levels rewrite each key 11 times here, and more with each flush.
    let rewrites = keys / (128 * FLUSH_BATCHES as u64);
    assert!((1..8).contains(&rewrites), "{rewrites}");
}
