//! Sends requests to the right broker.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use kafka_protocol::messages::FindCoordinatorRequest;
use kafka_protocol::protocol::{Request, StrBytes};
use ottla_client::{Backoff, Config, Failover, Router, Security};
use ottla_proto::limits::{ADMIN_ANSWER_BYTES, ADMIN_CALL_WAIT_MS};
use tokio::time::{Instant, sleep, timeout};

use crate::error::Cause;
use crate::metadata::{Broker, address};
use crate::{Error, Result, check};

const REQUEST_TIMEOUT: Duration = Duration::from_millis(ADMIN_CALL_WAIT_MS);
/// How long a listing waits for one broker.
const LISTING_TIMEOUT: Duration = Duration::from_secs(10);
/// No retry starts later than this after the first attempt.
const RETRY_TIME: Duration = Duration::from_secs(15);
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(20);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The client settings of the command line and the console.
pub fn client_config(security: Security) -> Config {
    Config {
        client_id: "ottla".into(),
        security,
        max_response_bytes: ADMIN_ANSWER_BYTES,
    }
}

/// Repeats `attempt` with backoff, for a limited time, while its error is retriable and some broker is reachable.
/// An attempt should look up its leader or coordinator again: `retry(|| async { ... }).await`.
pub async fn retry<T, F>(mut attempt: impl FnMut() -> F) -> Result<T>
where
    F: Future<Output = Result<T>>,
{
    let deadline = Instant::now() + RETRY_TIME;
    let mut backoff = Backoff::new(FIRST_RETRY_DELAY, MAX_RETRY_DELAY);
    loop {
        match attempt().await {
            Err(error)
                if error.is_retriable()
                    && error.cause != Cause::NoBroker
                    && Instant::now() < deadline => {}
            result => return result,
        }
        sleep(backoff.next_delay()).await;
    }
}

/// A handle to a cluster. Clones share connections, and every call can be cancelled.
///
/// The `call` methods send a request once, in the highest of `versions` that the broker supports. See [`retry`].
#[derive(Clone)]
pub struct Cluster(pub(crate) Arc<Router>);

impl Cluster {
    /// Connects on first use.
    pub fn new(bootstrap: Vec<String>, config: Config) -> Cluster {
        let router = Router::new(bootstrap, config, Failover::Overlapping, REQUEST_TIMEOUT);
        Cluster(Arc::new(router))
    }

    pub fn config(&self) -> &Config {
        self.0.config()
    }

    /// Sends a request to the broker at `HOST:PORT`.
    pub async fn call<R: Request>(
        &self,
        address: &str,
        versions: RangeInclusive<i16>,
        request: &R,
    ) -> Result<R::Response> {
        Ok(self.0.call(address, versions, request).await?)
    }

    /// Like [`Cluster::call`] with a shorter timeout, for a listing that can do without this broker.
    pub async fn call_briefly<R: Request>(
        &self,
        address: &str,
        versions: RangeInclusive<i16>,
        request: &R,
    ) -> Result<R::Response> {
        let response = timeout(LISTING_TIMEOUT, self.call(address, versions, request)).await;
        response.unwrap_or_else(|_| {
            let message = format!("{address}: no response within {LISTING_TIMEOUT:?}");
            Err(Error::unavailable(message).caused_by(Cause::Connection))
        })
    }

    /// Sends a request to all of `brokers` at once, and returns the results in their order.
    pub async fn call_each<R: Request>(
        &self,
        brokers: &[Broker],
        versions: RangeInclusive<i16>,
        request: &R,
    ) -> Vec<Result<R::Response>> {
        let mut calls = Vec::new();
        for broker in brokers {
            calls.push(self.call_briefly(&broker.address, versions.clone(), request));
        }
        join_all(calls).await
    }

    /// Sends a request to any broker that responds.
    pub async fn call_any<R: Request>(
        &self,
        versions: RangeInclusive<i16>,
        request: &R,
    ) -> Result<R::Response> {
        Ok(self.0.call_any(versions, request).await?)
    }

    /// Sends a request to the controller. Only Kafka with ZooKeeper requires that; other brokers forward the request,
    /// so any of them is used if the one named as controller is unreachable.
    pub async fn call_controller<R: Request>(
        &self,
        versions: RangeInclusive<i16>,
        request: &R,
    ) -> Result<R::Response> {
        let metadata = self.metadata_of(&[]).await?;
        match metadata.controller.and_then(|id| metadata.broker(id)) {
            Some(Broker { address, .. }) => {
                Ok(self.0.call_preferring(address, versions, request).await?)
            }
            None => self.call_any(versions, request).await,
        }
    }

    /// Sends a request to the coordinator of a group.
    pub async fn call_coordinator<R: Request>(
        &self,
        group: &str,
        versions: RangeInclusive<i16>,
        request: &R,
    ) -> Result<R::Response> {
        let coordinator = self.coordinator(group).await?;
        self.call(&coordinator.address, versions, request).await
    }

    pub async fn coordinator(&self, group: &str) -> Result<Broker> {
        let found = self.coordinators(&[group.to_owned()]).await?.remove(group);
        found.ok_or_else(|| {
            Error::unavailable(format!("the broker named no coordinator for group {group}"))
        })?
    }

    /// Looks up the coordinators of many groups in one request.
    pub async fn coordinators(
        &self,
        groups: &[String],
    ) -> Result<BTreeMap<String, Result<Broker>>> {
        let keys = groups.iter().cloned().map(StrBytes::from_string).collect();
        let request = FindCoordinatorRequest::default().with_coordinator_keys(keys);
        let mut coordinators = BTreeMap::new();
        for found in self.call_any(4..=4, &request).await?.coordinators {
            let broker = Broker {
                id: found.node_id.0,
                address: address(&found.host, found.port),
                rack: None,
            };
            let action = format!("find the coordinator of group {}", found.key);
            let checked = check(&action, found.error_code, found.error_message);
            coordinators.insert(found.key.to_string(), checked.map(|()| broker));
        }
        Ok(coordinators)
    }

    /// The bootstrap servers and the brokers of the latest metadata, the most recently used first.
    pub fn candidates(&self) -> Vec<String> {
        self.0.candidates()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use kafka_protocol::ResponseError;
    use kafka_protocol::messages::ApiVersionsRequest;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    /// Answers this many ApiVersions requests.
    async fn answer(socket: &mut TcpStream, requests: usize) {
        for _ in 0..requests {
            let mut request = vec![0; socket.read_u32().await.unwrap() as usize];
            socket.read_exact(&mut request).await.unwrap();
            let only_api_versions = [0, 0, 0, 0, 0, 1, 0, 18, 0, 0, 0, 0];
            let frame = [&16u32.to_be_bytes(), &request[4..8], &only_api_versions].concat();
            socket.write_all(&frame).await.unwrap();
        }
    }

    /// Makes a call that must open a connection, and returns the broker's end of it.
    async fn call_on_new_connection(cluster: &Cluster, broker: &TcpListener) -> TcpStream {
        let request = ApiVersionsRequest::default();
        let serve = async {
            let (mut socket, _) = broker.accept().await.unwrap();
            // The negotiation, the pool's test and the call.
            answer(&mut socket, 3).await;
            Ok(socket)
        };
        tokio::try_join!(serve, cluster.call_any(0..=0, &request))
            .unwrap()
            .0
    }

    #[tokio::test]
    async fn hung_brokers_and_cancelled_or_closed_connections_are_not_used() {
        let hung = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let broker = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let bootstrap = [&hung, &broker].map(|l| l.local_addr().unwrap().to_string());
        let cluster = Cluster::new(bootstrap.into(), client_config(Security::default()));
        let mut first = call_on_new_connection(&cluster, &broker).await;

        // The next call reuses the connection, and is cancelled once its request arrives.
        let request = ApiVersionsRequest::default();
        tokio::select! {
            result = cluster.call_any(0..=0, &request) => panic!("{result:?}"),
            length = first.read_u32() => assert!(length.is_ok()),
        }
        drop(call_on_new_connection(&cluster, &broker).await);

        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(600)).await;
        tokio::time::resume();
        call_on_new_connection(&cluster, &broker).await;
    }

    #[tokio::test(start_paused = true)]
    async fn only_transient_errors_are_retried_and_not_forever() {
        for (error, expected) in [
            (Error::with_code(ResponseError::NotCoordinator, ""), 15..30),
            (Error::with_code(ResponseError::InvalidConfig, ""), 1..2),
            (Error::unavailable("").caused_by(Cause::NoBroker), 1..2),
        ] {
            let attempts = AtomicUsize::new(0);
            let result: Result<()> = retry(|| async {
                attempts.fetch_add(1, Ordering::Relaxed);
                Err(error.clone())
            })
            .await;
            assert_eq!(result, Err(error));
            assert!(expected.contains(&attempts.into_inner()));
        }
    }
}
