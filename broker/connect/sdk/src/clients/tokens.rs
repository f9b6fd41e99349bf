//! Keeps the OAUTHBEARER token of librdkafka clients current.
//!
//! Tokens are pushed to the clients. librdkafka's own refresh event needs a client that is polled, which some
//! are not, and the `rdkafka` crate drops the SASL extensions from it.

use std::io;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use ottla_base::supervisor;
use ottla_security::sasl;

use super::certificates::lock;
use super::client::Native;

/// How often the source is asked. It caches a provider's token and backs off after failures.
const ASK_EVERY: Duration = Duration::from_millis(200);

pub(super) struct Tokens {
    source: sasl::Client,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    is_started: bool,
    /// With the SASL extensions.
    token: Option<(String, Vec<String>)>,
    clients: Vec<Arc<dyn Native>>,
}

impl Tokens {
    /// Fetches nothing before the first client is added, so validating a configuration sends no request.
    pub fn new(source: sasl::Client) -> Arc<Tokens> {
        let state = Mutex::default();
        Arc::new(Tokens { source, state })
    }

    pub fn add(self: &Arc<Self>, client: Arc<dyn Native>) -> io::Result<()> {
        let mut state = lock(&self.state);
        if !state.is_started {
            let (tokens, source) = (Arc::downgrade(self), self.source.clone());
            let thread = std::thread::Builder::new().name("oauth-tokens".into());
            thread.spawn(supervisor::thread(move || {
                let mut runtime = tokio::runtime::Builder::new_current_thread();
                match runtime.enable_all().build() {
                    Ok(runtime) => runtime.block_on(refresh(&tokens, &source)),
                    Err(error) => tracing::error!("cannot fetch OAUTHBEARER tokens: {error}"),
                }
            }))?;
            state.is_started = true;
        }
        if let Some((token, extensions)) = &state.token {
            client.set_token(token, extensions);
        }
        state.clients.push(client);
        Ok(())
    }

    pub fn remove<T>(&self, client: &Arc<T>) {
        let is_other =
            |c: &Arc<dyn Native>| !std::ptr::addr_eq(Arc::as_ptr(c), Arc::as_ptr(client));
        lock(&self.state).clients.retain(is_other);
    }

    fn publish(&self, token: String, extensions: &[String]) {
        let mut state = lock(&self.state);
        if state.token.as_ref().is_none_or(|(old, _)| *old != token) {
            for client in &state.clients {
                client.set_token(&token, extensions);
            }
            state.token = Some((token, extensions.to_vec()));
        }
    }
}

async fn refresh(tokens: &Weak<Tokens>, source: &sasl::Client) {
    let mut last_error = None;
    loop {
        let fetched = source.token().await;
        let Some(tokens) = tokens.upgrade() else {
            return;
        };
        let error = fetched.as_ref().err().cloned();
        match fetched {
            // The file is being rewritten.
            Ok((token, _)) if token.is_empty() => {}
            Ok((token, extensions)) => tokens.publish(token, extensions),
            Err(cause) if error != last_error => tracing::warn!("{cause}"),
            Err(_) => {}
        }
        last_error = error;
        drop(tokens);
        tokio::time::sleep(ASK_EVERY).await;
    }
}
