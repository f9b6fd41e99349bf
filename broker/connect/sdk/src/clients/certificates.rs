//! Key stores and trust stores that follow their files.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use ottla_security::SettingsError;
use ottla_security::tls::{Connector, Stores};

/// The stores are converted and compared at most this often.
const COMPARE_EVERY: Duration = Duration::from_millis(500);

pub(super) type Keys = BTreeMap<String, String>;

/// One value for all clients with the same keys. A client that is created while the files are invalid thus gets the
/// last valid stores.
pub(super) struct Shared<T>(Mutex<BTreeMap<Keys, Weak<T>>>);

impl<T> Shared<T> {
    pub const fn new() -> Shared<T> {
        Shared(Mutex::new(BTreeMap::new()))
    }

    pub fn get<E>(&self, keys: Keys, load: impl Fn(&Keys) -> Result<T, E>) -> Result<Arc<T>, E> {
        let known = lock(&self.0).get(&keys).and_then(Weak::upgrade);
        if let Some(known) = known {
            return Ok(known);
        }
        let loaded = Arc::new(load(&keys)?);
        let mut all = lock(&self.0);
        all.retain(|_, value| value.strong_count() > 0);
        let entry = all.entry(keys).or_insert_with(|| Arc::downgrade(&loaded));
        Ok(entry.upgrade().unwrap_or(loaded))
    }
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The stores of a [`Connector`], which reloads and validates the files.
pub struct Certificates {
    connector: Connector,
    current: Mutex<(Instant, Loaded)>,
}

#[derive(Clone)]
pub struct Loaded {
    /// Increases when the content changes, and not when a file is only rewritten.
    pub version: u64,
    pub stores: Arc<Stores>,
}

impl Certificates {
    pub(super) fn new(connector: Connector) -> Result<Certificates, SettingsError> {
        let stores = Arc::new(connector.stores()?);
        Ok(Certificates {
            connector,
            current: Mutex::new((Instant::now(), Loaded { version: 0, stores })),
        })
    }

    pub fn current(&self) -> Loaded {
        let (compared, loaded) = &mut *lock(&self.current);
        if compared.elapsed() >= COMPARE_EVERY {
            *compared = Instant::now();
            if let Ok(stores) = self.connector.stores()
                && stores != *loaded.stores
            {
                loaded.version += 1;
                loaded.stores = Arc::new(stores);
            }
        }
        loaded.clone()
    }
}
