//! A cache of limited size whose entries load in the background, once for all readers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ottla_base::Backoff;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use crate::RemoteError;

/// An entry is not evicted for this long after its last use. Otherwise many readers would evict each other's entries
/// before they have read them.
const GRACE: Duration = Duration::from_secs(1);
/// How often a reader that found no room looks again.
pub(crate) const ROOM_POLL: Duration = Duration::from_millis(50);
const RETRY: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(5));

/// An object's nonce, and a position in it.
pub(crate) type Key = (u64, u64);
type Loaded<T> = Result<Arc<T>, RemoteError>;

pub(crate) struct Cache<T> {
    capacity_bytes: u64,
    runtime: Handle,
    loaded: Arc<Notify>,
    entries: Mutex<Entries<T>>,
}

struct Entries<T> {
    by_key: BTreeMap<Key, Entry<T>>,
    used_bytes: u64,
}

struct Entry<T> {
    /// An error stays while the next attempt runs.
    result: Option<Loaded<T>>,
    /// `None` while it loads, and once it has loaded.
    retry_at: Option<Instant>,
    failures: u32,
    bytes: u64,
    kept_until: Instant,
    /// How many entries its reader has finished in a row. `None` once this one is finished.
    streak: Option<u32>,
}

impl<T> Entry<T> {
    fn is_loading(&self) -> bool {
        self.retry_at.is_none() && !matches!(self.result, Some(Ok(_)))
    }
}

impl<T> Entries<T> {
    fn evict(&mut self, is_unwanted: impl Fn(&Entry<T>) -> bool) {
        self.by_key.retain(|_, entry| {
            let is_kept = entry.is_loading() || !is_unwanted(entry);
            self.used_bytes -= if is_kept { 0 } else { entry.bytes };
            is_kept
        });
    }

    /// An entry that exceeds the capacity is admitted alone.
    fn make_room(&mut self, bytes: u64, capacity_bytes: u64) -> bool {
        let now = Instant::now();
        let fits = |used: u64| used == 0 || used.saturating_add(bytes) <= capacity_bytes;
        for only_finished in [true, false] {
            if !fits(self.used_bytes) {
                self.evict(|e| {
                    e.bytes > 0 && e.kept_until <= now && (!only_finished || e.streak.is_none())
                });
            }
        }
        fits(self.used_bytes)
    }
}

impl<T: Send + Sync + 'static> Cache<T> {
    pub fn new(capacity_bytes: u64, runtime: Handle, loaded: Arc<Notify>) -> Arc<Cache<T>> {
        let entries = Mutex::new(Entries {
            by_key: BTreeMap::new(),
            used_bytes: 0,
        });
        Arc::new(Cache {
            capacity_bytes,
            runtime,
            loaded,
            entries,
        })
    }

    fn entries(&self) -> MutexGuard<'_, Entries<T>> {
        self.entries.lock().expect("never poisoned")
    }

    /// Dropping the future does not cancel the load.
    pub async fn get<F>(self: &Arc<Self>, key: Key, bytes: u64, load: impl Fn() -> F) -> Loaded<T>
    where
        F: Future<Output = Result<T, RemoteError>> + Send + 'static,
    {
        loop {
            let loaded = self.loaded.notified();
            self.start(key, bytes, self.capacity_bytes, 0, &load);
            if let Some(result) = self.touch(key) {
                return result;
            }
            let _ = timeout(ROOM_POLL, loaded).await;
        }
    }

    /// Starts a load, unless that would take the last quarter of the cache. Returns whether the entry exists.
    pub fn prefetch<F>(
        self: &Arc<Self>,
        key: Key,
        bytes: u64,
        streak: u32,
        load: impl Fn() -> F,
    ) -> bool
    where
        F: Future<Output = Result<T, RemoteError>> + Send + 'static,
    {
        self.start(key, bytes, self.capacity_bytes / 4 * 3, streak, &load)
    }

    /// Lets the entry be evicted after `grace`. The first call returns its streak.
    pub fn finish(&self, key: Key, grace: Duration) -> Option<u32> {
        let mut entries = self.entries();
        let entry = entries.by_key.get_mut(&key)?;
        entry.kept_until = Instant::now() + grace;
        entry.streak.take()
    }

    /// Evicts what has been unused for `idle`, and returns the size of the rest.
    pub fn expire(&self, idle: Duration) -> u64 {
        let mut entries = self.entries();
        entries.evict(|entry| entry.kept_until.elapsed() >= idle);
        entries.used_bytes
    }

    fn touch(&self, key: Key) -> Option<Loaded<T>> {
        let mut entries = self.entries();
        let entry = entries.by_key.get_mut(&key)?;
        entry.kept_until = Instant::now() + GRACE;
        entry.result.clone()
    }

    fn start<F>(
        self: &Arc<Self>,
        key: Key,
        bytes: u64,
        limit_bytes: u64,
        streak: u32,
        load: &impl Fn() -> F,
    ) -> bool
    where
        F: Future<Output = Result<T, RemoteError>> + Send + 'static,
    {
        let (mut entries, now) = (self.entries(), Instant::now());
        let is_current = |entry: &Entry<T>| entry.retry_at.is_none_or(|at| at > now);
        if entries.by_key.get(&key).is_some_and(is_current) {
            return true;
        }
        if !entries.make_room(bytes, limit_bytes) {
            return false;
        }
        entries.used_bytes += bytes;
        let failed = entries.by_key.remove(&key);
        let (result, failures) = failed.map_or((None, 0), |e| (e.result, e.failures));
        let entry = Entry {
            result,
            retry_at: None,
            failures,
            bytes,
            kept_until: now,
            streak: Some(streak),
        };
        entries.by_key.insert(key, entry);
        drop(entries);
        let (cache, load) = (self.clone(), load());
        self.runtime
            .spawn(async move { cache.store(key, load.await) });
        true
    }

    fn store(&self, key: Key, result: Result<T, RemoteError>) {
        let (mut guard, now) = (self.entries(), Instant::now());
        let entries = &mut *guard;
        let entry = entries.by_key.get_mut(&key).expect("a loading entry stays");
        entry.kept_until = now + GRACE;
        if result.is_err() {
            entries.used_bytes -= std::mem::take(&mut entry.bytes);
            entry.retry_at = Some(now + RETRY.delay_after(entry.failures));
            entry.failures = entry.failures.saturating_add(1);
        }
        entry.result = Some(result.map(Arc::new));
        drop(guard);
        self.loaded.notify_waiters();
    }
}
