//! Idle connections, by broker address.

use std::collections::HashMap;
use std::ops::RangeInclusive;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::BoxFuture;
use kafka_protocol::messages::ApiVersionsRequest;
use kafka_protocol::protocol::Request;
use tokio::time::Instant;

use crate::{Config, Connection, Error, ErrorKind};

/// Applies to each step of opening a tested connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// A connection that was idle for longer is tested before use, and replaced if the test takes longer.
const TRUSTED_IDLE_TIME: Duration = Duration::from_secs(1);
const IDLE_PER_BROKER: usize = 4;

type Idle = HashMap<String, Vec<(Connection, Instant)>>;

pub(crate) struct Pool {
    pub(crate) config: Config,
    timeout: Duration,
    /// Hands out only connections on which the broker has just responded, and keeps few. A request that is not
    /// idempotent then does not fail because the broker closed an idle connection.
    is_tested: bool,
    idle: Mutex<Idle>,
}

impl Pool {
    pub(crate) fn new(config: Config, timeout: Duration, is_tested: bool) -> Pool {
        Pool {
            config,
            timeout,
            is_tested,
            idle: Mutex::default(),
        }
    }

    pub(crate) fn take<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Result<Connection, Error>> {
        Box::pin(async move {
            let probe = ApiVersionsRequest::default();
            let idle = self.idle().get_mut(address).and_then(Vec::pop);
            if let Some((mut connection, since)) = idle {
                if !self.is_tested
                    || since.elapsed() < TRUSTED_IDLE_TIME
                    || connection
                        .call(0..=0, &probe, TRUSTED_IDLE_TIME)
                        .await
                        .is_ok()
                {
                    return Ok(connection);
                }
                self.clear(address);
            }
            if !self.is_tested {
                return Connection::open(address, &self.config, self.timeout).await;
            }
            let mut connection = Connection::open(address, &self.config, CONNECT_TIMEOUT).await?;
            connection.call(0..=0, &probe, CONNECT_TIMEOUT).await?;
            Ok(connection)
        })
    }

    /// Sends a request, and keeps the connection if it is still usable.
    pub(crate) async fn send<R: Request>(
        &self,
        mut connection: Connection,
        versions: RangeInclusive<i16>,
        request: &R,
    ) -> Result<R::Response, Error> {
        let response = connection.call(versions, request, self.timeout).await;
        let mut idle = self.idle();
        let connections = idle.entry(connection.address.clone()).or_default();
        connections.push((connection, Instant::now()));
        if self.is_tested && connections.len() > IDLE_PER_BROKER {
            connections.remove(0);
        }
        match response.as_ref().map_err(|error| &error.kind) {
            Ok(_) => {}
            Err(ErrorKind::UnsupportedVersion { .. }) if self.is_tested => {}
            // The other connections to this broker are probably closed too.
            Err(_) => connections.clear(),
        }
        response
    }

    pub(crate) fn has_idle(&self, address: &str) -> bool {
        self.idle().get(address).is_some_and(|all| !all.is_empty())
    }

    pub(crate) fn clear(&self, address: &str) {
        self.idle().remove(address);
    }

    fn idle(&self) -> MutexGuard<'_, Idle> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
