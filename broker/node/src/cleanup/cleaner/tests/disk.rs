//! The stores that the tests run on.

use std::sync::Arc;

use ottla_log::{MemoryStore, Op, RocksStore, Store, StoreOptions, Write};
use ottla_proto::memory::MemoryShares;
use ottla_simulation::DiskStore;

/// A store that can be closed and opened again.
pub enum Disk {
    Memory(Arc<MemoryStore>),
    Rocks(Option<Box<RocksStore>>, tempfile::TempDir),
    /// An append does not wait for its write.
    Simulated(Arc<DiskStore>),
}

impl Disk {
    pub fn memory() -> Disk {
        Disk::Memory(Arc::default())
    }

    pub fn rocks() -> Disk {
        let folder = tempfile::tempdir().expect("a folder");
        let mut disk = Disk::Rocks(None, folder);
        disk.reopen();
        disk
    }

    pub fn store(&self) -> &dyn Store {
        match self {
            Disk::Memory(store) => &**store,
            Disk::Rocks(store, _) => store.as_deref().expect("open"),
            Disk::Simulated(store) => &**store,
        }
    }

    pub fn append(&self, ops: Vec<Op>) {
        match self {
            Disk::Simulated(store) => store.submit(Write {
                ops,
                sync: true,
                done: Box::new(|result| result.expect("written")),
            }),
            disk => disk.store().write(ops).expect("written"),
        }
    }

    pub fn reopen(&mut self) {
        if let Disk::Rocks(store, folder) = self {
            drop(store.take());
            let options = StoreOptions::new(MemoryShares::of(256 << 20));
            *store = Some(Box::new(
                RocksStore::open(folder.path(), &options).expect("it opens"),
            ));
        }
    }
}
