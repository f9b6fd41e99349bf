//! Keeps a context current while its files and settings change, and reports when its certificates expire.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, Once, OnceLock, PoisonError, Weak};
use std::time::Duration;

use metrics::gauge;
use openssl::asn1::{Asn1Time, Asn1TimeRef};
use openssl::x509::X509;
use ottla_base::supervisor;
use tracing::{error, info, warn};

use super::context::{Context, subject};
use super::settings::{Role, Settings};
use super::store::Material;
use super::trial::{self, Uses};
use crate::{Lookup, SettingsError};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A failed reload is repeated even if no file changes, because a certificate can become valid.
const POLLS_PER_RETRY: u32 = 30;

/// The device, inode, size and change time of each file. Symbolic links are followed, so replacing one counts.
type Stamps = Vec<Option<(u64, u64, u64, i64, i64)>>;

pub struct Reloading {
    /// Only listeners have a name, and only they report metrics.
    listener: OnceLock<String>,
    uses: Mutex<Uses>,
    current: Mutex<Arc<Context>>,
    /// Held throughout a reload or an update, so that neither undoes the other.
    state: Mutex<State>,
}

struct State {
    stores: Files,
    crls: Files,
    /// The stale CRL that was last logged.
    stale: Option<SettingsError>,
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

    /// Calls `load` once changed files are the same at two polls in a row, which skips a file that is being written.
    /// Returns a failure that differs from the last one.
    fn poll(
        &mut self,
        stamps: Stamps,
        load: impl FnOnce() -> Result<(), SettingsError>,
    ) -> Option<SettingsError> {
        let is_stable = stamps == self.seen;
        self.seen.clone_from(&stamps);
        self.polls_since_load = self.polls_since_load.saturating_add(1);
        let retry = self.failure.is_some() && self.polls_since_load >= POLLS_PER_RETRY;
        if !is_stable || (stamps == self.loaded && !retry) {
            return None;
        }
        let failure = load().err();
        let new = failure.clone().filter(|_| failure != self.failure);
        *self = Files {
            failure,
            ..Files::loaded(stamps)
        };
        new
    }
}

impl Reloading {
    pub fn start(role: Role, lookup: Lookup) -> Result<Arc<Reloading>, SettingsError> {
        let settings = Settings::read(role, lookup)?;
        let state = State {
            stores: Files::loaded(stamps(settings.stores.files())),
            crls: Files::loaded(stamps(settings.crl_file.as_deref())),
            stale: None,
        };
        let reloading = Arc::new(Reloading {
            listener: OnceLock::new(),
            uses: Mutex::new(Uses::of(role)),
            current: Mutex::new(Arc::new(Context::load(settings, None)?)),
            state: Mutex::new(state),
        });
        watch(Arc::downgrade(&reloading));
        Ok(reloading)
    }

    pub fn set_uses(&self, uses: Uses) {
        *lock(&self.uses) = uses;
    }

    pub fn warnings(&self) -> Vec<SettingsError> {
        let current = self.current();
        let fault = trial::fault(&current, &lock(&self.uses));
        let stale = current.crls.as_ref().and_then(|crls| crls.stale());
        fault.into_iter().chain(stale).collect()
    }

    pub fn current(&self) -> Arc<Context> {
        lock(&self.current).clone()
    }

    pub fn name(&self, listener: &str) {
        self.listener.get_or_init(|| listener.to_owned());
        self.report(&lock(&self.state));
    }

    pub fn check_update(&self, lookup: Lookup) -> Result<(), SettingsError> {
        let settings = Settings::read(self.current().settings.role, lookup)?;
        self.successor(settings).map(drop)
    }

    pub fn update(&self, lookup: Lookup) -> Result<(), SettingsError> {
        let mut state = lock(&self.state);
        let settings = Settings::read(self.current().settings.role, lookup)?;
        let stamps = stamps(settings.stores.files());
        self.install(self.successor(settings)?);
        state.stores = Files::loaded(stamps);
        self.report(&state);
        Ok(())
    }

    /// The CRLs come first, because the certificate of a new CA needs them.
    pub fn poll(&self) {
        let mut state = lock(&self.state);
        let (current, listener) = (self.current(), self.listener.get());
        if let (Some(crls), Some(path)) = (&current.crls, current.settings.crl_file.as_deref()) {
            let Material { trusted, identity } = &current.material;
            let issuers = identity.iter().flat_map(|identity| &identity.issuers);
            let reload = || crls.reload(path, trusted.iter().flatten().chain(issuers));
            if let Some(failure) = state.crls.poll(stamps([path]), reload) {
                error!(
                    listener,
                    "cannot reload a CRL; the previous one stays in use: {failure}"
                );
            }
            let stale = crls.stale();
            if let Some(stale) = stale.as_ref().filter(|_| stale != state.stale) {
                warn!(listener, "{stale}");
            }
            state.stale = stale;
        }
        let stamps = stamps(current.settings.stores.files());
        if let Some(failure) = state.stores.poll(stamps, || self.reload(&current)) {
            error!(
                listener,
                "cannot reload TLS certificates; the previous ones stay in use: {failure}"
            );
        }
        self.report(&state);
    }

    /// If the key store is refused, a changed trust store is tried alone, so that a removed CA does not stay trusted.
    fn reload(&self, current: &Context) -> Result<(), SettingsError> {
        let failure = match self.successor(current.settings.clone()) {
            Ok(context) => {
                self.install(context);
                return Ok(());
            }
            Err(failure) => failure,
        };
        if let Ok(trusted) = Material::load_trusted(&current.settings.stores)
            && trusted != current.material.trusted
        {
            let identity = current.material.identity.clone();
            let material = Material { trusted, identity };
            let context = Context::new(current.settings.clone(), material, current.crls.clone());
            if let Ok(context) = context.and_then(|context| self.checked(context)) {
                info!(
                    listener = self.listener.get(),
                    "reloaded only the trust store"
                );
                *lock(&self.current) = Arc::new(context);
            }
        }
        Err(failure)
    }

    fn successor(&self, settings: Settings) -> Result<Context, SettingsError> {
        self.checked(Context::load(settings, Some(&self.current()))?)
    }

    fn checked(&self, context: Context) -> Result<Context, SettingsError> {
        let (current, uses) = (self.current(), lock(&self.uses).clone());
        context.check_replaces(&current)?;
        trial::check_replaces(&context, &current, &uses)?;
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

    fn report(&self, state: &State) {
        let Some(listener) = self.listener.get() else {
            return;
        };
        let current = self.current();
        let material = &current.material;
        let expiry = |certificate: &X509| seconds(certificate.not_after());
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
        let crls = current.crls.iter().flat_map(|crls| crls.current());
        if let Some(due) = crls.filter_map(|crl| seconds(crl.next_update()?)).min() {
            gauge!("ottla_tls_crl_next_update_timestamp_seconds", "listener" => listener.clone())
                .set(due as f64);
        }
        let is_failing = state.stores.failure.is_some() || state.crls.failure.is_some();
        gauge!("ottla_tls_reload_failing", "listener" => listener.clone())
            .set(u8::from(is_failing));
    }
}

/// In seconds since 1970.
fn seconds(time: &Asn1TimeRef) -> Option<i64> {
    let since = Asn1Time::from_unix(0).ok()?.diff(time);
    let since = since.ok()?;
    Some(i64::from(since.days) * 86_400 + i64::from(since.secs))
}

fn stamps<'a>(files: impl IntoIterator<Item = &'a Path>) -> Stamps {
    let files = files.into_iter().map(|path| path.metadata().ok());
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
        let spawned = thread.spawn(supervisor::thread(|| {
            loop {
                std::thread::sleep(POLL_INTERVAL);
                let mut watched = lock(&WATCHED);
                watched.retain(|reloading| reloading.strong_count() > 0);
                let alive: Vec<_> = watched.iter().filter_map(Weak::upgrade).collect();
                drop(watched);
                alive.iter().for_each(|reloading| reloading.poll());
            }
        }));
        if let Err(error) = spawned {
            error!("changed TLS certificates will not be reloaded: cannot start a thread: {error}");
        }
    });
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
