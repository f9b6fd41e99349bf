//! The config providers of MSK Connect: AWS Secrets Manager, SSM Parameter Store and S3.
//!
//! | file | contents |
//! | --- | --- |
//! | `definition.rs` | classes and their parameters |
//! | `reference.rs` | the syntax of references |
//! | `client.rs` | requests |
//! | `imports.rs` | local copies of objects |
//! | `entry.rs` | a cached value, and when it is read again |
//! | `watch.rs` | rotation |

mod client;
mod definition;
mod entry;
mod imports;
mod reference;
#[cfg(test)]
mod tests;
mod watch;

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ottla_connect::config::Props;
use ottla_connect::config::providers::{Lookup, Providers, Resolved};
use ottla_connect::error::ConnectError;

use super::certificates::lock;
use super::egress_policy::Guard;
use crate::base::error::WorkerError;
use crate::base::secrets;
use crate::base::system::System;
use client::{Client, Failure};
use definition::{Definition, Service};
use entry::{Entry, Last};
use reference::{Item, Reference};
use watch::Used;
pub use watch::Watch;

/// With this many cached values, those that no task uses are dropped.
const ENTRIES_MAX: usize = 1000;
/// For [`Freshness::Cached`], if a reference has no time to live.
const CACHED_TTL: Duration = Duration::from_secs(300);

#[derive(Clone, Copy)]
pub enum Freshness {
    /// Waits for new values, and takes the last ones while their service is unavailable.
    Current,
    /// Waits only for values that were never requested. Expired ones are read again in the background.
    Cached,
}

/// A worker's AWS providers.
#[derive(Default)]
pub struct AwsProviders {
    clients: Vec<Arc<Client>>,
    /// By provider and item.
    entries: Mutex<HashMap<(String, Item), Arc<Entry>>>,
}

impl AwsProviders {
    /// Sends no request. Copies of objects go to `spool` by default.
    pub fn new(
        providers: &Providers,
        worker: &Props,
        guard: &Guard,
        spool: &Path,
    ) -> Result<AwsProviders, ConnectError> {
        let client =
            |name: &str| Client::new(Definition::read(name, worker)?, guard, spool).map(Arc::new);
        let clients: Result<_, String> = providers.remote().map(client).collect();
        Ok(AwsProviders {
            clients: clients.map_err(ConnectError::config)?,
            entries: Mutex::default(),
        })
    }

    /// The worker keys of their parameters.
    pub fn known_keys(&self) -> impl Iterator<Item = String> {
        self.clients.iter().flat_map(|client| {
            let Definition {
                name, parameters, ..
            } = &client.definition;
            parameters
                .iter()
                .map(move |key| format!("config.providers.{name}.param.{key}"))
        })
    }

    fn client(&self, name: &str) -> Option<&Arc<Client>> {
        self.clients
            .iter()
            .find(|client| client.definition.name == name)
    }

    pub fn are_used_in(&self, value: &str) -> bool {
        let mut references = value
            .split("${")
            .skip(1)
            .filter_map(|rest| rest.split_once(':'));
        references.any(|(name, _)| self.client(name).is_some())
    }

    /// Whether the value is nothing but one reference to an S3 object.
    pub fn is_import(&self, value: &str) -> bool {
        let inner = value
            .strip_prefix("${")
            .and_then(|rest| rest.strip_suffix('}'));
        let parts = inner
            .filter(|inner| !inner.contains('}'))
            .and_then(|inner| inner.split_once(':'));
        let client = parts.and_then(|(name, _)| self.client(name));
        client.is_some_and(|client| client.definition.service == Service::S3)
    }

    /// The name that ACLs have for `${inner}`. For an AWS provider it says what is read, however that was spelled.
    pub fn resource(&self, inner: &str) -> Result<String, String> {
        let (name, text) = inner.split_once(':').unwrap_or_default();
        let Some(client) = self.client(name) else {
            return Ok(inner.to_owned());
        };
        let Reference { item, key, .. } = Reference::parse(text, &client.definition)?;
        let key = key.map_or(String::new(), |key| format!(":{key}"));
        Ok(format!("{name}:{}{key}", item.name))
    }

    /// Resolves the references to all `providers`, and hides their values in messages from now on. The error is
    /// [`WorkerError::Client`] if nothing is wrong but that a service is unavailable.
    pub fn resolve(
        &self,
        providers: &Providers,
        shown: &Props,
        freshness: Freshness,
    ) -> Result<(Resolved, Watch), WorkerError> {
        let session = Session {
            providers: self,
            freshness,
            began: Instant::now(),
            used: RefCell::default(),
            unavailable: Cell::new(0),
        };
        match providers.resolve(shown, &session) {
            Ok(resolved) => {
                secrets::remember(&resolved);
                Ok((resolved, Watch(session.used.into_inner())))
            }
            Err(problems) if problems.len() == session.unavailable.get() => Err(
                WorkerError::Client(WorkerError::Config(problems).to_string()),
            ),
            Err(problems) => Err(WorkerError::Config(problems)),
        }
    }

    fn entry(&self, client: &Arc<Client>, item: &Item) -> Arc<Entry> {
        let key = (client.definition.name.clone(), item.clone());
        let mut entries = lock(&self.entries);
        if entries.len() >= ENTRIES_MAX && !entries.contains_key(&key) {
            entries.retain(|_, entry| Arc::strong_count(entry) > 1);
        }
        let new = || Arc::new(Entry::new(client.clone(), item.clone()));
        entries.entry(key).or_insert_with(new).clone()
    }
}

/// Resolves one configuration.
struct Session<'a> {
    providers: &'a AwsProviders,
    freshness: Freshness,
    began: Instant,
    used: RefCell<Vec<Used>>,
    /// Counts the references with a transient failure.
    unavailable: Cell<usize>,
}

impl Session<'_> {
    fn content(&self, entry: &Arc<Entry>, ttl: Option<Duration>) -> Result<Arc<str>, Failure> {
        if matches!(self.freshness, Freshness::Cached) {
            entry.refresh(ttl.unwrap_or(CACHED_TTL));
        }
        // A user and its password must come from the same version of their secret.
        let used = self.used.borrow();
        if let Some(earlier) = used.iter().find(|used| Arc::ptr_eq(&used.entry, entry)) {
            return earlier.content.clone().ok_or(Failure::Missing);
        }
        let Last { value, failure } = entry.last();
        match (self.freshness, value, failure) {
            (Freshness::Cached, Some(value), _) => Ok(value),
            (Freshness::Cached, None, Some(failure)) => Err(failure),
            _ => entry.read(self.began),
        }
    }

    fn value(&self, client: &Arc<Client>, text: &str) -> Result<String, String> {
        let reference = Reference::parse(text, &client.definition)?;
        let entry = self.providers.entry(client, &reference.item);
        let ignores_missing = client.definition.ignores_missing;
        let content = match self.content(&entry, reference.ttl) {
            Ok(content) => Some(content),
            Err(Failure::Missing) if ignores_missing => None,
            Err(failure) => {
                if matches!(failure, Failure::Transient(_)) {
                    self.unavailable.set(self.unavailable.get() + 1);
                }
                return Err(failure.to_string());
            }
        };
        let value = content
            .as_deref()
            .map_or(Ok(None), |content| reference.select(content))?;
        let value = value
            .or(ignores_missing.then(String::new))
            .ok_or("the secret has no such key")?;
        self.used.borrow_mut().push(Used {
            entry,
            reference,
            content,
            value: value.clone(),
        });
        Ok(value)
    }
}

impl Lookup for Session<'_> {
    fn environment(&self, name: &str) -> Option<String> {
        System.environment(name)
    }

    fn file(&self, path: &str) -> Result<String, String> {
        System.file(path)
    }

    fn remote(&self, provider: &str, reference: &str) -> Result<String, String> {
        let client = self.providers.client(provider);
        let client =
            client.ok_or("the AWS providers depend on this key, so it cannot refer to them")?;
        self.value(client, reference)
            .map_err(|why| format!("cannot read {provider}:{reference}: {why}"))
    }
}
