//! Applies the dynamic settings of the stores, and retries those that cannot be used.

use std::sync::Arc;
use std::time::Duration;

use metrics::gauge;
use ottla_base::supervisor;
use ottla_client::Backoff;
use ottla_proto::config::ServerConfig;
use ottla_security::SettingsError;

use super::{Dialer, SecuredListener, SecuredListeners, saved_stores, tls_lookup, tls_settings};
use crate::metadata::Metadata;

const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(30);

enum Target {
    Listener(Arc<SecuredListener>),
    Dialer(Arc<Dialer>),
}

/// The stores of one listener, or of the connections to peers.
struct Stores {
    target: Target,
    in_use: Arc<ServerConfig>,
    /// Why `in_use` is not the latest configuration.
    failure: Option<SettingsError>,
}

impl Stores {
    fn install(&mut self, config: Arc<ServerConfig>) -> Result<(), SettingsError> {
        // A failed update changes nothing in a listener, but may have changed some of the dialer's logins.
        let is_mixed = matches!(self.target, Target::Dialer(_)) && self.failure.is_some();
        if !is_mixed && tls_settings(&config).eq(tls_settings(&self.in_use)) {
            return Ok(());
        }
        match &self.target {
            Target::Listener(listener) => {
                let lookup = tls_lookup(&config, &listener.name, listener.sasl.is_some());
                let updated = listener.tls.iter().try_for_each(|tls| tls.update(&lookup));
                updated.map_err(|error| super::in_listener(&listener.name, &error))?;
            }
            Target::Dialer(dialer) => dialer.update(&config)?,
        }
        self.in_use = config;
        Ok(())
    }

    /// If `wanted` cannot be used as a whole, its trust store is applied alone.
    fn update(&mut self, wanted: &Arc<ServerConfig>) {
        let failure = self.install(wanted.clone()).err();
        if let Some(error) = &failure {
            // This can only fail for the trust store or for the key store in use; the next retry repeats it.
            let _ = saved_stores::with_trust_of(&self.in_use, wanted)
                .and_then(|partial| self.install(Arc::new(partial)));
            if failure != self.failure {
                tracing::error!(%error, "cannot apply the dynamic TLS settings; retrying");
            }
        }
        // The series without `source` belongs to the thread that watches the files.
        if let Target::Listener(listener) = &self.target
            && failure != self.failure
        {
            gauge!("ottla_tls_reload_failing", "listener" => listener.name.to_string(), "source" => "dynamic")
                .set(u8::from(failure.is_some()));
        }
        self.failure = failure;
    }
}

async fn update(
    listeners: &SecuredListeners,
    mut all: Vec<Stores>,
    wanted: Arc<ServerConfig>,
) -> Vec<Stores> {
    let listeners = listeners.clone();
    let update = move || {
        saved_stores::save(&wanted, || listeners.check_update(&wanted).is_ok());
        for stores in &mut all {
            stores.update(&wanted);
        }
        all
    };
    // Empty if the runtime is shutting down.
    let updated = tokio::task::spawn_blocking(update).await;
    updated.unwrap_or_default()
}

impl SecuredListeners {
    /// Applies the dynamic settings of the stores now, and then in the background whenever they change. `applied` is the
    /// configuration that the listeners were built from. Fails if a replaced trust store would stay in use.
    pub async fn follow(
        &self,
        dialer: Arc<Dialer>,
        metadata: Arc<Metadata>,
        applied: Arc<ServerConfig>,
    ) -> Result<(), SettingsError> {
        let targets = self.all.iter().cloned().map(Target::Listener);
        let all = targets
            .chain([Target::Dialer(dialer)])
            .map(|target| Stores {
                target,
                in_use: applied.clone(),
                failure: None,
            });
        let all: Vec<Stores> = all.collect();
        let mut images = metadata.watch();
        let mut wanted = metadata.config();
        let mut all = update(self, all, wanted.clone()).await;
        for stores in &all {
            if let Some(cause) = &stores.failure
                && saved_stores::trust(&stores.in_use) != saved_stores::trust(&wanted)
            {
                return Err(saved_stores::refusal(&wanted, cause));
            }
        }
        let listeners = self.clone();
        tokio::spawn(supervisor::task("listener-updates", async move {
            let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
            loop {
                let is_failing = all.iter().any(|stores| stores.failure.is_some());
                let changed = async {
                    while Arc::ptr_eq(&metadata.config(), &wanted) {
                        if images.changed().await.is_err() {
                            return false;
                        }
                    }
                    true
                };
                tokio::select! {
                    is_open = changed => match is_open {
                        true => backoff.reset(),
                        false => return,
                    },
                    () = tokio::time::sleep(backoff.next_delay()), if is_failing => {}
                }
                wanted = metadata.config();
                all = update(&listeners, all, wanted.clone()).await;
            }
        }));
        Ok(())
    }
}
