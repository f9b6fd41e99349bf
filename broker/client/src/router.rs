//! Finds the brokers and coordinators of a cluster, and sends requests to them.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{FindCoordinatorRequest, MetadataRequest, MetadataResponse};
use kafka_protocol::protocol::{Request, StrBytes};
use tokio::time::timeout;

use crate::ErrorKind::{Connect, Lost, Tls};
use crate::pool::Pool;
use crate::{Config, Connection, Error, RouteError};

/// How long a connection attempt runs before the next broker is tried as well.
const NEXT_BROKER_DELAY: Duration = Duration::from_millis(500);

/// How [`Router::call_any`] replaces the current broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Failover {
    /// Overlaps connection attempts to all known brokers, and sends the request once, on a tested connection.
    Overlapping,
    /// Sends the request to one known broker after another. It must be idempotent.
    Sequential,
    /// Sends the request to at most one more broker, and never forgets an address. It must be idempotent.
    RoundRobin,
    /// Returns the error. The next call uses the next bootstrap server.
    NextCall,
}

/// Connects on first use, and every call can be cancelled. See [`Connection::call`] for `versions`.
pub struct Router {
    pool: Pool,
    failover: Failover,
    bootstrap_count: usize,
    brackets_ipv6: bool,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    /// Tried first, so that successive reads see the same broker's metadata.
    current: Option<String>,
    /// The bootstrap servers, then the brokers that they have named.
    addresses: Vec<String>,
    turn: usize,
}

/// A request for these topics, or all, that creates none.
pub fn metadata_request(topics: Option<&[&str]>) -> MetadataRequest {
    let topic = |name: &&str| {
        let name = StrBytes::from_string(name.to_string());
        MetadataRequestTopic::default().with_name(Some(name.into()))
    };
    MetadataRequest::default()
        .with_topics(topics.map(|names| names.iter().map(topic).collect()))
        .with_allow_auto_topic_creation(false)
}

impl Router {
    /// The timeout applies to each step of a call.
    pub fn new(
        servers: Vec<String>,
        config: Config,
        failover: Failover,
        timeout: Duration,
    ) -> Self {
        Router {
            pool: Pool::new(config, timeout, failover == Failover::Overlapping),
            failover,
            bootstrap_count: servers.len(),
            brackets_ipv6: false,
            known: Mutex::new(Known {
                addresses: servers,
                ..Known::default()
            }),
        }
    }

    /// Writes advertised IPv6 addresses as `[HOST]:PORT`.
    pub fn with_ipv6_brackets(mut self) -> Self {
        self.brackets_ipv6 = true;
        self
    }

    pub fn config(&self) -> &Config {
        &self.pool.config
    }

    /// Sends a request to the broker at `HOST:PORT`.
    pub async fn call<R: Request>(
        &self,
        address: &str,
        versions: RangeInclusive<i16>,
        request: &R,
    ) -> Result<R::Response, Error> {
        let connection = self.pool.take(address).await?;
        self.pool.send(connection, versions, request).await
    }

    /// Sends a request to the current broker, or to the one that the [`Failover`] selects.
    pub async fn call_any<R: Request>(
        &self,
        versions: RangeInclusive<i16>,
        request: &R,
    ) -> Result<R::Response, RouteError> {
        match self.failover {
            Failover::Overlapping => {
                let connection = self.connect_any().await?;
                self.known().current = Some(connection.address.clone());
                Ok(self.pool.send(connection, versions, request).await?)
            }
            Failover::Sequential => {
                let mut failures = Vec::new();
                for address in self.candidates() {
                    match self.call(&address, versions.clone(), request).await {
                        Err(e) if matches!(e.kind, Connect(_) | Lost(_)) => {
                            failures.push(e.to_string())
                        }
                        result => {
                            self.known().current = Some(address);
                            return Ok(result?);
                        }
                    }
                }
                Err(RouteError::NoBroker(failures))
            }
            Failover::RoundRobin | Failover::NextCall => {
                let mut may_resend = self.failover == Failover::RoundRobin && self.is_connected();
                loop {
                    let address = self.take_current().ok_or(RouteError::NoAddress)?;
                    match self.call(&address, versions.clone(), request).await {
                        Ok(response) => {
                            self.known().current = Some(address);
                            return Ok(response);
                        }
                        Err(_) if may_resend => may_resend = false,
                        Err(error) => return Err(error.into()),
                    }
                }
            }
        }
    }

    /// Sends a request to `address`, or to any broker if no connection to it can be opened.
    pub async fn call_preferring<R: Request>(
        &self,
        address: &str,
        versions: RangeInclusive<i16>,
        request: &R,
    ) -> Result<R::Response, RouteError> {
        match self.pool.take(address).await {
            Ok(connection) => Ok(self.pool.send(connection, versions, request).await?),
            Err(_) => self.call_any(versions, request).await,
        }
    }

    /// Also returns the addresses of the live brokers by id, and remembers them for failover.
    pub async fn metadata(
        &self,
        versions: RangeInclusive<i16>,
        request: &MetadataRequest,
    ) -> Result<(MetadataResponse, BTreeMap<i32, String>), RouteError> {
        let response = self.call_any(versions, request).await?;
        let brokers = response.brokers.iter();
        let brokers = brokers.map(|b| (b.node_id.0, self.address(&b.host, b.port)));
        let brokers = BTreeMap::from_iter(brokers);
        let addresses = &mut self.known().addresses;
        if self.failover != Failover::RoundRobin {
            addresses.truncate(self.bootstrap_count);
        }
        if self.failover != Failover::NextCall {
            add_missing(addresses, brokers.values());
        }
        Ok((response, brokers))
    }

    /// The address of a group's coordinator. Versions above 3 use another request format.
    pub async fn group_coordinator(
        &self,
        versions: RangeInclusive<i16>,
        group: &str,
    ) -> Result<String, RouteError> {
        self.coordinator(versions, 0, group).await
    }

    /// The address of a transactional id's coordinator.
    pub async fn transaction_coordinator(&self, id: &str) -> Result<String, RouteError> {
        self.coordinator(1..=2, 1, id).await
    }

    /// The current broker, then the bootstrap servers, then the other known brokers.
    pub fn candidates(&self) -> Vec<String> {
        let known = self.known();
        let mut candidates = Vec::from_iter(known.current.clone());
        add_missing(&mut candidates, known.addresses.iter());
        candidates
    }

    /// Sets the current broker. If that is a change, closes the connections to the previous one.
    pub fn select(&self, address: Option<String>) {
        let previous = std::mem::replace(&mut self.known().current, address.clone());
        if let Some(previous) = previous.filter(|previous| Some(previous) != address.as_ref()) {
            self.pool.clear(&previous);
        }
    }

    /// Whether there is an idle connection to the current broker.
    pub fn is_connected(&self) -> bool {
        let current = self.known().current.clone();
        current.is_some_and(|address| self.pool.has_idle(&address))
    }

    fn coordinator<'a>(
        &'a self,
        versions: RangeInclusive<i16>,
        key_type: i8,
        key: &'a str,
    ) -> BoxFuture<'a, Result<String, RouteError>> {
        Box::pin(async move {
            let request = FindCoordinatorRequest::default()
                .with_key_type(key_type)
                .with_key(StrBytes::from_string(key.to_owned()));
            let found = self.call_any(versions, &request).await?;
            RouteError::check("FindCoordinator", found.error_code)?;
            Ok(self.address(&found.host, found.port))
        })
    }

    /// Attempts overlap, so that a hung broker delays the result only briefly.
    fn connect_any(&self) -> BoxFuture<'_, Result<Connection, RouteError>> {
        Box::pin(async move {
            let mut candidates = self.candidates().into_iter();
            let mut attempts = FuturesUnordered::new();
            let mut failures = Vec::new();
            loop {
                if let Some(address) = candidates.next() {
                    attempts.push(async move { self.pool.take(&address).await });
                }
                match timeout(NEXT_BROKER_DELAY, attempts.next()).await {
                    Ok(Some(Err(e))) if matches!(e.kind, Connect(_) | Tls(_) | Lost(_)) => {
                        failures.push(e.to_string())
                    }
                    // Another broker would reject the same credentials.
                    Ok(Some(result)) => return Ok(result?),
                    Ok(None) => return Err(RouteError::NoBroker(failures)),
                    Err(_elapsed) => {}
                }
            }
        })
    }

    /// Leaves no current broker, so that the call after a failed or cancelled one uses the next address.
    fn take_current(&self) -> Option<String> {
        let mut known = self.known();
        known.current.take().or_else(|| {
            let index = known.turn.checked_rem(known.addresses.len())?;
            known.turn += 1;
            Some(known.addresses[index].clone())
        })
    }

    fn address(&self, host: &str, port: i32) -> String {
        match self.brackets_ipv6 && host.contains(':') && !host.starts_with('[') {
            true => format!("[{host}]:{port}"),
            false => format!("{host}:{port}"),
        }
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn add_missing<'a>(addresses: &mut Vec<String>, more: impl Iterator<Item = &'a String>) {
    for address in more {
        if !addresses.contains(address) {
            addresses.push(address.clone());
        }
    }
}
