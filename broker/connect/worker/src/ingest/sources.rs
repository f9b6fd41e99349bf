//! The HTTP sources that this worker has opened. A source is opened by its first request, and every request looks at
//! the connector's current configuration and state.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_connect::cluster::configs::Target;
use ottla_connect::config::Props;
use ottla_connect_sdk::base::error::WorkerError;
use ottla_connect_sdk::base::secrets;
use ottla_connect_sdk::sinks::context::KafkaClients;
use tokio::runtime::Handle;
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;

use super::keys::Config;
use super::refusal::{Reason, Refusal};
use super::topic;
use super::writer::Writer;
use crate::registry::Class;

/// How often secrets are read again, and a source that failed to open is tried again.
pub const REVIEW_EVERY: Duration = Duration::from_secs(2);

/// What the HTTP source needs from its worker.
pub trait Connectors: Send + Sync + 'static {
    /// A connector's configuration as it was given, and its target state. Never blocks.
    fn configured(&self, name: &str) -> Option<(Props, Target)>;

    /// The configuration with its secrets, and those of its Kafka clients. May read files.
    fn clients(&self, shown: &Props) -> Result<(Props, KafkaClients), WorkerError>;

    /// The worker's own configuration.
    fn worker(&self) -> &Props;
}

pub struct Source {
    pub config: Config,
    pub writer: Writer,
    resolved: Props,
}

#[derive(Clone)]
struct Slot {
    shown: Props,
    /// `None`: it failed to open.
    source: Option<Arc<Source>>,
}

pub struct Sources {
    connectors: Arc<dyn Connectors>,
    memory_bytes: usize,
    open: Mutex<HashMap<String, Slot>>,
}

impl Sources {
    pub fn new(connectors: Arc<dyn Connectors>, memory_bytes: usize) -> Sources {
        Sources {
            connectors,
            memory_bytes,
            open: Mutex::default(),
        }
    }

    /// The configuration and state of a connector, if it is an HTTP source.
    pub fn configured(&self, name: &str) -> Option<(Props, Target)> {
        self.connectors.configured(name).filter(|(shown, _)| {
            let class = shown
                .get("connector.class")
                .and_then(|name| Class::named(name));
            matches!(class, Some(Class::HttpSource))
        })
    }

    pub async fn get(
        &self,
        name: &str,
        shown: Props,
        target: Target,
    ) -> Result<Arc<Source>, Refusal> {
        if target != Target::Running {
            return Err(
                Reason::Unavailable.because(format_args!("the connector is {}", target.name()))
            );
        }
        let mut open = self.open.lock().await;
        let source = match open.get(name).filter(|slot| slot.shown == shown) {
            Some(slot) => slot.source.clone(),
            None => {
                let source = self.open(name.to_owned(), shown.clone()).await;
                let slot = Slot {
                    shown,
                    source: source.clone(),
                };
                open.insert(name.to_owned(), slot);
                source
            }
        };
        source.ok_or_else(|| {
            Reason::Unavailable.because("the connector failed to start; see the worker's log")
        })
    }

    async fn open(&self, name: String, shown: Props) -> Option<Arc<Source>> {
        let (connectors, memory_bytes) = (self.connectors.clone(), self.memory_bytes);
        let opened = spawn_blocking(move || {
            let open = || -> Result<Source, WorkerError> {
                let (resolved, kafka) = connectors.clients(&shown)?;
                let config = Config::read(&resolved, connectors.worker())?;
                let runtime = Handle::current();
                let batch_limit = topic::batch_limit(&config.topic, &kafka, &runtime);
                let writer = Writer::new(
                    kafka.producer,
                    &name,
                    &config,
                    batch_limit,
                    memory_bytes,
                    runtime,
                )?;
                Ok(Source {
                    config,
                    writer,
                    resolved,
                })
            };
            let log = |error: &WorkerError| {
                tracing::error!(
                    "HTTP source {name} failed to start: {}",
                    secrets::hide(&error.to_string())
                );
            };
            open().inspect_err(log).ok().map(Arc::new)
        });
        opened.await.ok().flatten()
    }

    /// Closes the sources that the next request, if there is one, must open again. Their requests in flight finish.
    pub async fn review(&self) {
        let open = self.open.lock().await.clone();
        for (name, slot) in open {
            if !self.is_current(&name, slot).await {
                self.open.lock().await.remove(&name);
            }
        }
    }

    async fn is_current(&self, name: &str, Slot { shown, source }: Slot) -> bool {
        let is_configured =
            |(now, target): (Props, Target)| now == shown && target == Target::Running;
        let source = source.filter(|source| !source.writer.is_stale());
        let Some(source) = source.filter(|_| self.configured(name).is_some_and(is_configured))
        else {
            return false;
        };
        if source.resolved == shown {
            return true;
        }
        // While a secret cannot be read, the previous one stays valid.
        let connectors = self.connectors.clone();
        let has_changed = move || {
            connectors
                .clients(&shown)
                .is_ok_and(|(now, _)| now != source.resolved)
        };
        !spawn_blocking(has_changed).await.unwrap_or(true)
    }
}
