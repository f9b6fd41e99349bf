//! Shards with more idle groups than their memory holds.

use std::sync::atomic::{AtomicBool, AtomicUsize};

use ottla_log::{IndexRow, Op, StateKey, Store, StoreError, Tag, Write};

use super::*;
use crate::coordinator::runtime::bounds::Bounds;

const BUDGET_BYTES: usize = 2 << 20;
/// More than twice the budget.
const GROUPS: i64 = 3_000;

type Running = (mpsc::Sender<Request>, JoinHandle<()>);

/// A store for rows only, whose reads can fail and whose disk can be full.
#[derive(Default)]
struct Faulty {
    rows: MemoryStore,
    is_unreadable: AtomicBool,
    is_full: AtomicBool,
}

impl Faulty {
    fn read(&self) -> Result<&MemoryStore, StoreError> {
        match self.is_unreadable.load(Ordering::Relaxed) {
            true => Err(StoreError::Io("injected".into())),
            false => Ok(&self.rows),
        }
    }

    fn all(&self) -> Vec<(Bytes, Bytes)> {
        let rows = self.rows.rows(Table::Groups, &[], &[0xff], usize::MAX);
        rows.expect("memory can be read")
    }

    fn put(&self, rows: Vec<(Bytes, Bytes)>) {
        let table = Table::Groups;
        let put = |(key, value)| Op::PutRow { table, key, value };
        let written = self.rows.write(rows.into_iter().map(put).collect());
        written.expect("memory can be written");
    }
}

impl Store for Faulty {
    fn submit(&self, write: Write) {
        self.rows.submit(write);
    }

    fn admit_small(&self) -> Result<(), StoreError> {
        match self.is_full.load(Ordering::Relaxed) {
            true => Err(StoreError::DiskFull),
            false => Ok(()),
        }
    }

    fn row(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.read()?.row(table, key)
    }

    fn rows(
        &self,
        table: Table,
        from: &[u8],
        to: &[u8],
        max_bytes: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, StoreError> {
        self.read()?.rows(table, from, to, max_bytes)
    }

    fn raft_rows(
        &self,
        _: GroupId,
        _: u64,
        _: u64,
        _: usize,
    ) -> Result<Vec<(u64, Bytes)>, StoreError> {
        unreachable!()
    }

    fn last_raft_row(&self, _: GroupId) -> Result<Option<(u64, Bytes)>, StoreError> {
        unreachable!()
    }

    fn batches(&self, _: PartitionId, _: i64, _: i64, _: usize) -> Result<Vec<Bytes>, StoreError> {
        unreachable!()
    }

    fn index_at(&self, _: PartitionId, _: i64) -> Result<Option<IndexRow>, StoreError> {
        unreachable!()
    }

    fn index_rows(&self, _: PartitionId, _: i64, _: usize) -> Result<Vec<IndexRow>, StoreError> {
        unreachable!()
    }

    fn state(&self, _: StateKey) -> Result<Option<Bytes>, StoreError> {
        unreachable!()
    }

    fn states(&self, _: Tag, _: GroupId) -> Result<Vec<(u64, Bytes)>, StoreError> {
        unreachable!()
    }
}

struct Small {
    world: World,
    store: Arc<Faulty>,
    table: Arc<RowTable>,
    bounds: Arc<Bounds<group_shard::Counts>>,
    peak_bytes: Arc<AtomicUsize>,
}

impl Small {
    /// With a running shard that has all groups, each with its number as its offset.
    async fn filled() -> (Small, Running) {
        let peak_bytes = Arc::<AtomicUsize>::default();
        let peak = peak_bytes.clone();
        let small = Small {
            world: World::new().await,
            store: Arc::default(),
            table: RowTable::new(Table::Groups),
            bounds: Bounds::new(BUDGET_BYTES, move |_, bytes| {
                peak.fetch_max(bytes.pinned + bytes.idle, Ordering::Relaxed);
            }),
            peak_bytes,
        };
        small.table.open(small.store.clone()).await;
        let shard = small.start();
        let commits = (0..GROUPS).map(|n| ask(shard.0.clone(), commit(&name(n), 0, n)));
        for answer in futures_util::future::join_all(commits).await {
            answer.expect("committed");
        }
        (small, shard)
    }

    fn start(&self) -> Running {
        let (sender, requests) = mpsc::channel(64);
        let task = Task {
            bounds: self.bounds.clone(),
            table: self.table.clone(),
            ..self.world.task(requests, clock())
        };
        (sender, tokio::spawn(task.run()))
    }
}

fn name(group: i64) -> String {
    format!("group-{group:04}")
}

async fn stop((sender, task): Running) {
    drop(sender);
    within(task).await.expect("it ends without a panic");
}

/// The number of groups, once the shard serves.
async fn listed(shard: &Running) -> usize {
    loop {
        match within(ask(shard.0.clone(), Command::ListGroups { states: vec![] })).await {
            Ok(Response::ListGroups(groups)) => return groups.len(),
            Err(CoordinatorError::NotAvailable) => {}
            other => panic!("{other:?}"),
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn assert_offsets(shard: &Running, groups: impl Iterator<Item = i64>) {
    for n in groups {
        assert_eq!(offsets(&shard.0, &name(n)).await, [(0, n, "note".into())]);
    }
}

#[tokio::test(start_paused = true)]
async fn serving_and_loading_stay_within_the_budget() {
    let (small, shard) = Small::filled().await;
    assert_eq!(listed(&shard).await, GROUPS as usize);
    assert_offsets(&shard, 0..GROUPS).await;
    assert!(small.store.all().len() > GROUPS as usize / 2);
    stop(shard).await;
    assert_eq!(small.store.all(), [], "the rows end with their shard");
    let shard = small.start();
    assert_eq!(listed(&shard).await, GROUPS as usize);
    assert_offsets(&shard, 0..GROUPS).await;
    assert_eq!(joined(&shard.0, &name(0)).await.generation_id, 1);
    assert!(small.peak_bytes.load(Ordering::Relaxed) <= BUDGET_BYTES);
}

#[tokio::test(start_paused = true)]
async fn unreadable_and_corrupt_rows_are_refused_and_rebuilt() {
    let (small, shard) = Small::filled().await;
    let refused = Err(CoordinatorError::NotAvailable);
    for command in [fetch(&name(0)), Command::ListGroups { states: vec![] }] {
        small.store.is_unreadable.store(true, Ordering::Relaxed);
        assert_eq!(ask(shard.0.clone(), command).await, refused);
        small.store.is_unreadable.store(false, Ordering::Relaxed);
        assert_eq!(listed(&shard).await, GROUPS as usize);
    }
    let cut = |(key, row): (Bytes, Bytes)| (key, row.slice(..row.len() - 1));
    small
        .store
        .put(small.store.all().into_iter().map(cut).collect());
    assert_eq!(ask(shard.0.clone(), fetch(&name(0))).await, refused);
    assert_eq!(listed(&shard).await, GROUPS as usize);
    assert_offsets(&shard, 0..10).await;
}

#[tokio::test(start_paused = true)]
async fn groups_are_loaded_and_served_on_a_full_disk() {
    let (small, shard) = Small::filled().await;
    small.store.is_full.store(true, Ordering::Relaxed);
    assert_offsets(&shard, 0..10).await;
    stop(shard).await;
    let shard = small.start();
    assert_eq!(listed(&shard).await, GROUPS as usize);
}

#[tokio::test(start_paused = true)]
async fn rows_of_an_earlier_process_or_load_are_not_read() {
    let (mut small, shard) = Small::filled().await;
    let stale = small.store.all();
    let delete = Command::DeleteGroups((0..100).map(name).collect());
    ask(shard.0.clone(), delete).await.expect("deleted");
    stop(shard).await;
    for is_new_process in [false, true] {
        small.store.put(stale.clone());
        if is_new_process {
            small.table = RowTable::new(Table::Groups);
            small.table.open(small.store.clone()).await;
        }
        let shard = small.start();
        assert_eq!(listed(&shard).await, GROUPS as usize - 100);
        assert_eq!(offsets(&shard.0, &name(0)).await, []);
        stop(shard).await;
    }
    assert_eq!(small.store.all(), []);
}
