use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use ottla_proto::memory::{MIN_MEMORY_BYTES, MemoryShares};

use super::*;
use crate::store::Op;
use crate::verify::Offline;

const GROUP: GroupId = GroupId(1);

fn put(store: &RocksStore, index: u64) -> Result<(), StoreError> {
    store.write(vec![Op::PutRaft {
        group: GROUP,
        index,
        row: Bytes::from(vec![index as u8; 1000]),
    }])
}

pub(crate) fn tables(path: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(path).unwrap().flatten().map(|e| e.path());
    entries
        .filter(|p| p.extension().is_some_and(|e| e == "sst"))
        .collect()
}

pub(crate) fn flip_a_byte(file: &Path) {
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .open(file)
        .unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, 500).unwrap();
    file.write_all_at(&[!byte[0]], 500).unwrap();
}

/// Batches that lie in blob files, and a deletion of all of them, not given back.
pub(crate) fn delete_batches(store: &RocksStore) {
    let partition = PartitionId(1);
    let put = |base_offset: i64| Op::PutBatch {
        partition,
        base_offset,
        head: Bytes::from([&base_offset.to_be_bytes()[..], &[0; 8]].concat()),
        body: Bytes::from(vec![7; 4000]),
    };
    store.write((0..100).map(put).collect()).unwrap();
    store
        .db
        .inner
        .flush_cf(&store.db.family(keys::LOG))
        .unwrap();
    let deleted = Op::DeleteBatches {
        partition,
        from: 0,
        to: i64::MAX,
        bytes: 400_000,
    };
    store.write(vec![deleted]).unwrap();
}

/// One small row keeps all logs from its own on, until it is flushed.
#[test]
fn logs_are_let_go_soon_however_much_memory_there_is() {
    let folder = tempfile::tempdir().unwrap();
    let options = StoreOptions::new(MemoryShares::of(64 << 30));
    let store = RocksStore::open(folder.path(), &options).unwrap();
    put(&store, 1).unwrap();
    let body = Bytes::from(vec![7; 1 << 20]);
    for base_offset in 0..250 {
        let batch = Op::PutBatch {
            partition: PartitionId(1),
            base_offset,
            head: Bytes::new(),
            body: body.clone(),
        };
        store.write(vec![batch]).unwrap();
    }
    let rows = "rocksdb.num-entries-active-mem-table";
    let unflushed = store.db.inner.property_int_value_cf(&store.db.raft(), rows);
    assert_eq!(unflushed.unwrap(), Some(0));
}

/// Whatever is flushed in between: see `delete_range` in `writer.rs`.
#[test]
fn an_empty_deletion_keeps_no_later_start_from_replaying() {
    let folder = tempfile::tempdir().unwrap();
    let open = || {
        let options = StoreOptions::new(MemoryShares::of(MIN_MEMORY_BYTES));
        RocksStore::open(folder.path(), &options).unwrap()
    };
    let empty = |offset| Op::DeleteBatches {
        partition: PartitionId(5),
        from: offset,
        to: offset,
        bytes: 0,
    };
    let store = open();
    put(&store, 1).unwrap();
    store.write(vec![empty(7)]).unwrap();
    drop(store);
    let store = open();
    put(&store, 2).unwrap();
    delete_batches(&store);
    for family in [store.db.family(keys::LOG), store.db.index()] {
        store.db.inner.flush_cf(&family).unwrap();
    }
    drop(store);
    put(&open(), 3).unwrap();
}

#[test]
fn a_compaction_that_meets_damage_stops_no_writes() {
    let folder = tempfile::tempdir().unwrap();
    let store = RocksStore::open(
        folder.path(),
        &StoreOptions::new(MemoryShares::of(MIN_MEMORY_BYTES)),
    )
    .unwrap();
    let family = store.db.raft();
    // As many tables of the same rows as make RocksDB compact them; the first is damaged.
    for round in 0..4 {
        (0..100).for_each(|index| put(&store, index).unwrap());
        store.db.inner.flush_cf(&family).unwrap();
        if round == 0 {
            let table = tables(folder.path());
            assert_eq!(table.len(), 1);
            flip_a_byte(&table[0]);
        }
    }
    let began = Instant::now();
    while store.health.damages() == 0 {
        assert!(began.elapsed() < Duration::from_secs(30), "no compaction");
        std::thread::sleep(Duration::from_millis(10));
    }
    for index in 100..200 {
        put(&store, index).unwrap();
    }
    assert_eq!(store.trouble(), None);
    assert!(store.raft_rows(GROUP, 100, 200, usize::MAX).unwrap().len() == 100);
}

#[test]
fn a_start_without_synced_data_is_refused_until_it_is_accepted() {
    let folder = tempfile::tempdir().unwrap();
    let open = |accept_loss| {
        let options = StoreOptions {
            accept_loss,
            ..StoreOptions::new(MemoryShares::of(MIN_MEMORY_BYTES))
        };
        RocksStore::open(folder.path(), &options)
    };
    let store = open(false).unwrap();
    (0..100).for_each(|index| put(&store, index).unwrap());
    drop(store);
    let logs: Vec<_> = fs::read_dir(folder.path())
        .unwrap()
        .flatten()
        .map(|e| e.path())
        .filter(|p| p.extension().is_some_and(|e| e == "log"))
        .collect();
    let log = OpenOptions::new().write(true).open(&logs[0]).unwrap();
    log.set_len(log.metadata().unwrap().len() / 2).unwrap();
    for _ in 0..2 {
        let Err(StoreError::Lost(why)) = open(false) else {
            panic!("it started");
        };
        assert!(
            why.contains("is missing") && why.contains("accept.loss"),
            "{why}"
        );
    }
    let store = open(true).unwrap();
    let left = store.raft_rows(GROUP, 0, 100, usize::MAX).unwrap().len();
    assert!((10..90).contains(&left), "{left}");
    put(&store, 200).unwrap();
    drop(store);
    assert!(open(false).is_ok(), "what was accepted is forgotten");
}

#[test]
fn an_empty_current_or_manifest_makes_no_new_database() {
    let folder = tempfile::tempdir().unwrap();
    let open = || {
        RocksStore::open(
            folder.path(),
            &StoreOptions::new(MemoryShares::of(MIN_MEMORY_BYTES)),
        )
    };
    put(&open().unwrap(), 1).unwrap();
    let current = folder.path().join("CURRENT");
    let name = fs::read(&current).unwrap();
    for damaged in [
        None,
        Some(&b""[..]),
        Some(b"MANIFEST-0000"),
        Some(&[0xff; 20]),
    ] {
        match damaged {
            None => fs::remove_file(&current).unwrap(),
            Some(bytes) => fs::write(&current, bytes).unwrap(),
        }
        assert!(matches!(open(), Err(StoreError::Lost(_))), "{damaged:?}");
    }
    fs::write(&current, name).unwrap();
    assert_eq!(open().unwrap().raft_rows(GROUP, 0, 9, 9).unwrap().len(), 1);
}

/// RocksDB's reader does not come back from such records.
#[test]
fn a_damaged_manifest_stops_a_start_instead_of_letting_it_hang() {
    let folder = tempfile::tempdir().unwrap();
    let options = StoreOptions::new(MemoryShares::of(MIN_MEMORY_BYTES));
    let open = || RocksStore::open(folder.path(), &options);
    let store = open().unwrap();
    (0..20).for_each(|index| put(&store, index).unwrap());
    drop(store);
    let name = fs::read_to_string(folder.path().join("CURRENT")).unwrap();
    let file = folder.path().join(name.trim_end());
    let good = fs::read(&file).unwrap();
    let second = 7 + usize::from(u16::from_le_bytes([good[4], good[5]])) + 6;
    let mut bad = good.clone();
    bad[second] += 4;
    fs::write(&file, &bad).unwrap();
    // Also where nothing says how far the manifest was synced.
    let kept = fs::read(folder.path().join("durable")).unwrap();
    for durable in [Some(&kept), None] {
        match durable {
            Some(_) => {}
            None => fs::remove_file(folder.path().join("durable")).unwrap(),
        }
        assert!(matches!(open(), Err(StoreError::Lost(_))));
    }
    let mut failures = Vec::new();
    assert!(Offline::open(folder.path(), &mut failures).is_none());
    assert!(failures[0].contains("corrupt at byte"), "{failures:?}");
    fs::write(&file, &good).unwrap();
    fs::write(folder.path().join("durable"), &kept).unwrap();
    let rows = open().unwrap().raft_rows(GROUP, 0, 99, 1 << 20).unwrap();
    assert_eq!(rows.len(), 20);
}

/// RocksDB begins another while it runs, and removes the one that the mark of what is synced names.
#[test]
fn a_manifest_that_has_grown_is_replaced() {
    let folder = tempfile::tempdir().unwrap();
    let options = StoreOptions::new(MemoryShares::of(MIN_MEMORY_BYTES));
    let open = || RocksStore::open(folder.path(), &options);
    let current = || open::manifest(folder.path()).unwrap().unwrap();
    let store = open().unwrap();
    let (first, mark) = (current().0, folder.path().join("durable"));
    let early = fs::read(&mark).unwrap();
    let tiny = [
        ("max_manifest_file_size", "1"),
        ("max_manifest_space_amp_pct", "0"),
    ];
    store.db.inner.set_db_options(&tiny).unwrap();
    for index in 0..5 {
        put(&store, index).unwrap();
        store.db.inner.flush_cf(&store.db.raft()).unwrap();
    }
    assert!(current().0 > first, "it was not replaced");
    assert_eq!(store.trouble(), None);
    drop(store);
    // As a crash leaves it before the monitor has looked again.
    fs::write(&mark, early).unwrap();
    let rows = open().unwrap().raft_rows(GROUP, 0, 99, 1 << 20).unwrap();
    assert_eq!(rows.len(), 5);
    let file = OpenOptions::new().write(true).open(current().1).unwrap();
    // A background compaction may have appended to the manifest since the mark was written.
    let synced = crate::durable::Durable::open(folder.path()).unwrap().mark();
    assert_eq!(synced.manifest, current().0);
    file.set_len(synced.manifest_bytes - 1).unwrap();
    assert!(matches!(open(), Err(StoreError::Lost(_))));
}

#[test]
fn a_start_removes_unfinished_blob_files_and_keeps_damaged_ones() {
    let folder = tempfile::tempdir().unwrap();
    let options = StoreOptions::new(MemoryShares::of(MIN_MEMORY_BYTES));
    let store = RocksStore::open(folder.path(), &options).unwrap();
    for base_offset in 0..2i64 {
        let batch = Op::PutBatch {
            partition: PartitionId(1),
            base_offset,
            head: Bytes::from([&base_offset.to_be_bytes()[..], &[0; 8]].concat()),
            body: Bytes::from(vec![0; 4000]),
        };
        store.write(vec![batch]).unwrap();
        store
            .db
            .inner
            .flush_cf(&store.db.family(keys::LOG))
            .unwrap();
    }
    drop(store);
    let used = open::blob_files(folder.path());
    assert_eq!(used.len(), 2);
    let cut = &fs::read(folder.path().join(&used[1])).unwrap()[..1000];
    for name in [&used[1], "000099.blob"] {
        fs::write(folder.path().join(name), cut).unwrap();
    }
    let store = RocksStore::open(folder.path(), &options).unwrap();
    assert_eq!(open::blob_files(folder.path()), used);
    assert_eq!(store.batches(PartitionId(1), 0, 1, 1).unwrap().len(), 1);
}

/// The CPU time that all threads of the process use during `work`.
fn cpu_time(work: impl FnOnce()) -> Duration {
    let now = || {
        let usage = getrusage(UsageWho::RUSAGE_SELF).unwrap();
        (usage.user_time() + usage.system_time()).num_microseconds() as u64
    };
    let before = now();
    work();
    Duration::from_micros(now() - before)
}

/// Each flush adds a blob file, so 10 TiB of records are about 160,000 files. Here each file holds one small batch.
#[test]
#[ignore = "prints figures and finds no faults"]
fn figures_with_many_blob_files() {
    let folder = tempfile::tempdir_in("/dev/shm").unwrap();
    let options = StoreOptions::new(MemoryShares::of(2 << 30));
    let mut files = 0;
    for target in [1_600, 16_000, 160_000] {
        let store = RocksStore::open(folder.path(), &options).unwrap();
        // It would merge the tiny files.
        store.stop_reclaimer();
        let (db, log) = (&store.db.inner, store.db.family(keys::LOG));
        db.set_options_cf(&log, &[("blob_file_size", "1")]).unwrap();
        let mut add = |count: i64| {
            let put = |base_offset: i64| Op::PutBatch {
                partition: PartitionId(1),
                base_offset,
                head: Bytes::from([&base_offset.to_be_bytes()[..], &[0; 8]].concat()),
                body: Bytes::from(vec![7; 600]),
            };
            store
                .write((files..files + count).map(put).collect())
                .unwrap();
            db.flush_cf(&log).unwrap();
            files += count;
            files
        };
        while add(1600) < target {}
        let flush = cpu_time(|| (0..20).for_each(|_| _ = add(1))) / 20;
        let stats = cpu_time(|| _ = store.stats());
        let listing = cpu_time(|| _ = db.property_value_cf(&log, "rocksdb.sstables"));
        let (_, manifest) = open::manifest(folder.path()).unwrap().unwrap();
        let began = Instant::now();
        let manifest_bytes = crate::wal::scan(&manifest, None).unwrap().whole_bytes;
        let scan = began.elapsed();
        drop(log);
        drop(store);
        let mut store = None;
        let start = cpu_time(|| store = Some(RocksStore::open(folder.path(), &options).unwrap()));
        store.unwrap().stop_reclaimer();
        let peak_mib = getrusage(UsageWho::RUSAGE_SELF).unwrap().max_rss() >> 10;
        println!(
            "{files} blob files: CPU for a flush {flush:.1?}, metrics {stats:.1?}, a listing {listing:.1?}, a start \
             {start:.1?}; peak RSS {peak_mib} MiB; manifest of {manifest_bytes} bytes read in {scan:.1?}"
        );
    }
}
