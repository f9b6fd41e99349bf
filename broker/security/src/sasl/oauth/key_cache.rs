//! The identity provider's signing keys: fetched when they are old or a token names a new one, and kept while the
//! provider is down.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::endpoint::{self, Backoff, Endpoint};
use super::keys::{self, Key};
use crate::jaas::Entry;
use crate::sasl::{off_reactor, settings};
use crate::{Lookup, SettingsError};

const URL: &str = "sasl.oauthbearer.jwks.endpoint.url";
/// The longest that a login waits for a fetch.
const WAIT: Duration = Duration::from_secs(5);

pub struct KeyCache {
    endpoint: Endpoint,
    max_age: Duration,
    backoff: Backoff,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    keys: Arc<Vec<Key>>,
    /// When the last fetch ended, with or without success.
    attempted_at: Option<Instant>,
    /// Failed fetches since the last good one.
    failures: u32,
    /// Its sender is dropped when the fetch ends.
    fetch: Option<watch::Receiver<()>>,
}

impl KeyCache {
    /// A file must be readable now. An HTTP endpoint need not be up.
    pub fn new(lookup: Lookup, entries: &[Entry]) -> Result<Arc<KeyCache>, SettingsError> {
        let endpoint = Endpoint::new(lookup, URL, entries)?.ok_or_else(|| {
            SettingsError(format!(
                "{URL} is required to validate tokens. Kafka's default, unsecured tokens, is not supported, because \
                 anybody can forge them"
            ))
        })?;
        let mut state = State::default();
        if let Endpoint::File(path) = &endpoint {
            let failed = |why: String| SettingsError(format!("{URL}: {why}"));
            let keys = endpoint::read_file(path)
                .and_then(|bytes| keys::parse_set(&bytes))
                .map_err(failed)?;
            if keys.is_empty() {
                return Err(failed(NO_KEYS.into()));
            }
            (state.keys, state.attempted_at) = (Arc::new(keys), Some(Instant::now()));
        }
        let max_age_ms = settings::number(
            lookup,
            "sasl.oauthbearer.jwks.endpoint.refresh.ms",
            3_600_000,
        )?;
        Ok(Arc::new(KeyCache {
            endpoint,
            max_age: Duration::from_millis(max_age_ms),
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
        let is_known = state.keys.iter().any(|key| key.matches(id));
        let interval = match state.failures {
            0 if is_known => self.max_age,
            // Anybody can send an unknown key id, so this is the rate limit.
            0 => self.max_age.min(self.backoff.max),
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
        let mut state = self.state();
        match fetched {
            Ok(keys) => {
                if keys.is_empty() && (state.attempted_at.is_none() || !state.keys.is_empty()) {
                    tracing::warn!("{URL}: {NO_KEYS}; all tokens are rejected");
                } else if state.failures > 0 {
                    tracing::info!(keys = keys.len(), "fetched the token signing keys again");
                }
                (state.keys, state.failures) = (Arc::new(keys), 0);
            }
            Err(error) => {
                state.failures = state.failures.saturating_add(1);
                if state.failures.is_power_of_two() {
                    tracing::warn!(
                        error,
                        failures = state.failures,
                        cached_keys = state.keys.len(),
                        "failed to fetch the token signing keys from {URL}; using the cached keys"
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
