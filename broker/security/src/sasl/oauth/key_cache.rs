//! The identity provider's signing keys: fetched when they are old or a token names a new one, and kept while the
//! provider is down.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::endpoint::{self, Backoff, Endpoint};
use super::keys::{self, Key};
use crate::sasl::{off_reactor, settings};
use crate::{Lookup, SettingsError};

/// The longest that a login waits for a fetch.
const WAIT: Duration = Duration::from_secs(5);

pub struct KeyCache {
    /// Where the URL is configured, for the log.
    pub setting: String,
    endpoint: Endpoint,
    refresh: Refresh,
    backoff: Backoff,
    state: Mutex<State>,
}

pub struct Refresh {
    pub max_age: Duration,
    /// The shortest time between fetches for unknown key ids. `None` is the longest backoff.
    pub min_pause: Option<Duration>,
    /// Older keys are not used, even while the provider is down.
    pub expiry: Option<Duration>,
}

impl Refresh {
    pub fn new(lookup: Lookup) -> Result<Refresh, SettingsError> {
        let key = "sasl.oauthbearer.jwks.endpoint.refresh.ms";
        Ok(Refresh {
            max_age: Duration::from_millis(settings::number(lookup, key, 3_600_000)?),
            min_pause: None,
            expiry: None,
        })
    }
}

#[derive(Default)]
struct State {
    keys: Arc<Vec<Key>>,
    fetched_at: Option<Instant>,
    /// When the last fetch ended, with or without success.
    attempted_at: Option<Instant>,
    /// Failed fetches since the last good one.
    failures: u32,
    /// Its sender is dropped when the fetch ends.
    fetch: Option<watch::Receiver<()>>,
}

impl KeyCache {
    /// A file must be readable now. An HTTP endpoint need not be up.
    pub fn new(
        lookup: Lookup,
        setting: &str,
        endpoint: Endpoint,
        refresh: Refresh,
    ) -> Result<Arc<KeyCache>, SettingsError> {
        let mut state = State::default();
        if let Endpoint::File(path) = &endpoint {
            let failed = |why: String| SettingsError(format!("{setting}: {why}"));
            let keys = endpoint::read_file(path)
                .and_then(|bytes| keys::parse_set(&bytes))
                .map_err(failed)?;
            if keys.is_empty() {
                return Err(failed(NO_KEYS.into()));
            }
            (state.keys, state.attempted_at) = (Arc::new(keys), Some(Instant::now()));
            state.fetched_at = state.attempted_at;
        }
        Ok(Arc::new(KeyCache {
            setting: setting.to_owned(),
            endpoint,
            refresh,
            backoff: Backoff::new(lookup, "sasl.oauthbearer.jwks.endpoint")?,
            state: Mutex::new(state),
        }))
    }

    /// The current keys, for a token with this key id.
    pub async fn keys(self: &Arc<Self>, id: Option<&str>) -> Arc<Vec<Key>> {
        if let Some(mut fetch) = self.fetch_if_due(id) {
            let _ = tokio::time::timeout(WAIT, fetch.changed()).await;
        }
        self.state().keys.clone()
    }

    /// Returns the fetch that the caller should wait for.
    fn fetch_if_due(self: &Arc<Self>, id: Option<&str>) -> Option<watch::Receiver<()>> {
        let mut state = self.state();
        let Refresh {
            max_age,
            min_pause,
            expiry,
        } = self.refresh;
        let age = state.fetched_at.map(|at| at.elapsed());
        if expiry.zip(age).is_some_and(|(expiry, age)| age >= expiry) {
            state.keys = Arc::default();
        }
        let is_known = state.keys.iter().any(|key| key.matches(id));
        let interval = match state.failures {
            0 if is_known => max_age,
            // Anybody can send an unknown key id, so this is the rate limit.
            0 => max_age.min(min_pause.unwrap_or(self.backoff.max)),
            failures => self.backoff.after(failures),
        };
        if state.attempted_at.is_some_and(|at| at.elapsed() < interval) {
            return None;
        }
        if state
            .fetch
            .as_ref()
            .is_none_or(|fetch| fetch.has_changed().is_err())
        {
            let (running, fetch) = watch::channel(());
            state.fetch = Some(fetch);
            // In a task of its own, because the connection that asks may close.
            let cache = self.clone();
            tokio::spawn(async move {
                cache.record(cache.fetch().await);
                drop(running);
            });
        }
        // While the provider is down, a login with a known key does not wait for it.
        state
            .fetch
            .clone()
            .filter(|_| !is_known || state.failures == 0)
    }

    async fn fetch(&self) -> Result<Vec<Key>, String> {
        let document = match &self.endpoint {
            Endpoint::Http(client, url) => endpoint::send(client.get(url.clone())).await?,
            Endpoint::File(path) => {
                let path = path.clone();
                off_reactor(move || endpoint::read_file(&path)).await?
            }
        };
        off_reactor(move || keys::parse_set(&document)).await
    }

    fn record(&self, fetched: Result<Vec<Key>, String>) {
        let result = if fetched.is_ok() {
            "success"
        } else {
            "failure"
        };
        metrics::counter!("ottla_oauth_key_fetches_total", "result" => result).increment(1);
        let (mut state, setting) = (self.state(), &self.setting);
        match fetched {
            Ok(keys) => {
                if keys.is_empty() && (state.attempted_at.is_none() || !state.keys.is_empty()) {
                    tracing::warn!("{setting}: {NO_KEYS}; all its tokens are rejected");
                } else if state.failures > 0 {
                    tracing::info!(
                        keys = keys.len(),
                        "fetched the token signing keys from {setting} again"
                    );
                }
                (state.keys, state.failures) = (Arc::new(keys), 0);
                state.fetched_at = Some(Instant::now());
            }
            Err(error) => {
                state.failures = state.failures.saturating_add(1);
                if state.failures.is_power_of_two() {
                    tracing::warn!(
                        error,
                        failures = state.failures,
                        cached_keys = state.keys.len(),
                        "failed to fetch the token signing keys from {setting}; using the cached keys"
                    );
                }
            }
        }
        state.attempted_at = Some(Instant::now());
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder of the lock panics")
    }
}

const NO_KEYS: &str =
    "the JWKS has no usable signing key (RSA with at least 2048 bits, P-256, P-384 or P-521)";
