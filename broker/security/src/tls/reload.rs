//! Keeps a context current while its files and settings change, and reports when its certificates expire.

use std::os::unix::fs::MetadataExt;
use std::sync::{Arc, Mutex, MutexGuard, Once, OnceLock, PoisonError, Weak};
use std::time::Duration;

use metrics::gauge;
use openssl::asn1::Asn1Time;
use openssl::x509::X509;
use tracing::{error, info};

use super::context::{Context, subject};
use super::settings::{Role, Settings};
use crate::{Lookup, SettingsError};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A failed reload is repeated even if no file changes, because a certificate can become valid.
const POLLS_PER_RETRY: u32 = 30;

/// The device, inode, size and change time of each file. Symbolic links are followed, so replacing one counts.
type Stamps = Vec<Option<(u64, u64, u64, i64, i64)>>;

pub struct Reloading {
    /// Only listeners have a name, and only they report metrics.
    listener: OnceLock<String>,
    current: Mutex<Arc<Context>>,
    /// Held throughout a reload or an update, so that neither undoes the other.
    files: Mutex<Files>,
}

struct Files {
    /// At the last attempt to load them.
    loaded: Stamps,
    /// At the last poll.
    seen: Stamps,
    failure: Option<SettingsError>,
    polls_since_load: u32,
}

impl Files {
    fn loaded(stamps: Stamps) -> Files {
        Files {
            loaded: stamps.clone(),
            seen: stamps,
            failure: None,
            polls_since_load: 0,
        }
    }
}

impl Reloading {
    pub fn start(role: Role, lookup: Lookup) -> Result<Arc<Reloading>, SettingsError> {
        let settings = Settings::read(role, lookup)?;
        let files = Files::loaded(stamps(&settings));
        let reloading = Arc::new(Reloading {
            listener: OnceLock::new(),
            current: Mutex::new(Arc::new(Context::load(settings)?)),
            files: Mutex::new(files),
        });
        watch(Arc::downgrade(&reloading));
        Ok(reloading)
    }

    pub fn current(&self) -> Arc<Context> {
        lock(&self.current).clone()
    }

    pub fn name(&self, listener: &str) {
        self.listener.get_or_init(|| listener.to_owned());
        self.report(&lock(&self.files));
    }

    pub fn check_update(&self, lookup: Lookup) -> Result<(), SettingsError> {
        let settings = Settings::read(self.current().settings.role, lookup)?;
        self.successor(settings).map(drop)
    }

    pub fn update(&self, lookup: Lookup) -> Result<(), SettingsError> {
        let mut files = lock(&self.files);
        let settings = Settings::read(self.current().settings.role, lookup)?;
        let stamps = stamps(&settings);
        self.install(self.successor(settings)?);
        *files = Files::loaded(stamps);
        self.report(&files);
        Ok(())
    }

    /// Reloads changed files once they are the same at two polls in a row, which skips a file that is being written.
    pub fn poll(&self) {
        let mut files = lock(&self.files);
        let current = self.current();
        let stamps = stamps(&current.settings);
        let is_stable = stamps == files.seen;
        files.seen.clone_from(&stamps);
        files.polls_since_load = files.polls_since_load.saturating_add(1);
        let retry = files.failure.is_some() && files.polls_since_load >= POLLS_PER_RETRY;
        if is_stable && (stamps != files.loaded || retry) {
            let failure = self
                .successor(current.settings.clone())
                .map(|context| self.install(context))
                .err();
            if let Some(failure) = failure.as_ref().filter(|_| failure != files.failure) {
                let listener = self.listener.get();
                error!(
                    listener,
                    "cannot reload TLS certificates; the previous ones stay in use: {failure}"
                );
            }
            *files = Files {
                failure,
                ..Files::loaded(stamps)
            };
        }
        self.report(&files);
    }

    fn successor(&self, settings: Settings) -> Result<Context, SettingsError> {
        let context = Context::load(settings)?;
        context.check_replaces(&self.current())?;
        Ok(context)
    }

    fn install(&self, context: Context) {
        if let (Some(listener), Some(identity)) = (self.listener.get(), &context.material.identity)
        {
            let (subject, expires) = (subject(&identity.leaf), identity.leaf.not_after());
            info!(listener, subject, %expires, "reloaded TLS certificates");
        }
        *lock(&self.current) = Arc::new(context);
    }

    fn report(&self, files: &Files) {
        let Some(listener) = self.listener.get() else {
            return;
        };
        let material = &self.current().material;
        let identity = material.identity.iter();
        let chain = identity.flat_map(|identity| identity.issuers.iter().chain([&identity.leaf]));
        let trusted = material.trusted.iter().flatten();
        // A chain fails with its first certificate. A trust store may keep retired CAs, so its last one counts.
        for (store, expiry) in [
            ("keystore", chain.filter_map(expiry).min()),
            ("truststore", trusted.filter_map(expiry).max()),
        ] {
            if let Some(expiry) = expiry {
                gauge!("ottla_tls_certificate_expiry_timestamp_seconds", "listener" => listener.clone(), "store" => store)
                    .set(expiry as f64);
            }
        }
        gauge!("ottla_tls_reload_failing", "listener" => listener.clone())
            .set(u8::from(files.failure.is_some()));
    }
}

/// In seconds since 1970.
fn expiry(certificate: &X509) -> Option<i64> {
    let since = Asn1Time::from_unix(0).ok()?.diff(certificate.not_after());
    let since = since.ok()?;
    Some(i64::from(since.days) * 86_400 + i64::from(since.secs))
}

fn stamps(settings: &Settings) -> Stamps {
    let files = settings.stores.files().map(|path| path.metadata().ok());
    let stamp = |m: std::fs::Metadata| (m.dev(), m.ino(), m.size(), m.ctime(), m.ctime_nsec());
    files.map(|metadata| metadata.map(stamp)).collect()
}

/// One thread polls for the whole process, so a slow file system delays no handshake.
fn watch(reloading: Weak<Reloading>) {
    static WATCHED: Mutex<Vec<Weak<Reloading>>> = Mutex::new(Vec::new());
    static THREAD: Once = Once::new();
    lock(&WATCHED).push(reloading);
    THREAD.call_once(|| {
        let thread = std::thread::Builder::new().name("tls-reload".into());
        let spawned = thread.spawn(|| {
            loop {
                std::thread::sleep(POLL_INTERVAL);
                let mut watched = lock(&WATCHED);
                watched.retain(|reloading| reloading.strong_count() > 0);
                let alive: Vec<_> = watched.iter().filter_map(Weak::upgrade).collect();
                drop(watched);
                alive.iter().for_each(|reloading| reloading.poll());
            }
        });
        if let Err(error) = spawned {
            error!("changed TLS certificates will not be reloaded: cannot start a thread: {error}");
        }
    });
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
