//! Runs the registry on threads of its own, so that it cannot stall the broker beside it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use ottla_base::supervisor;
use ottla_client::Backoff;
use ottla_proto::limits::HTTP_CONNECTIONS;
use ottla_security::http::{Bounds, Listener, Policy};
use ottla_security::tls::Acceptor;
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Runtime};

use crate::settings::Settings;
use crate::store::Store;
use crate::{http, telemetry};

/// More than can run or wait as expensive work of the service budget, so that cheap queries find a thread.
const QUERY_THREADS: usize = 32;
/// Per listener. Half of them can be kept alive.
const CONNECTIONS_MAX: usize = 2048;
/// Parsing and comparing schemas is recursive.
const STACK_BYTES: usize = 16 << 20;

/// A running registry.
pub struct Registry(Runtime);

impl Registry {
    /// Returns at once. Each listener is `HOST:PORT` with optional TLS.
    pub fn start(
        settings: Settings,
        listeners: Vec<(String, Option<Acceptor>)>,
        bounds: Bounds,
        policy: Policy,
    ) -> io::Result<Registry> {
        telemetry::register();
        ottla_budget::set_bytes(settings.memory_bytes);
        let runtime = Builder::new_multi_thread()
            .thread_name("registry")
            .worker_threads(2)
            .max_blocking_threads(QUERY_THREADS)
            .thread_stack_size(STACK_BYTES)
            .enable_all()
            .build()?;
        let store = Arc::new(Store::new(settings));
        let bounds = Bounds {
            connections: CONNECTIONS_MAX,
            on_full: || {
                HTTP_CONNECTIONS.reached(format_args!(
                    "the schema registry has {CONNECTIONS_MAX} connections"
                ))
            },
            ..bounds
        };
        let service = http::service(store.clone(), policy);
        runtime.spawn(supervisor::task("registry-follower", async move {
            for (address, tls) in listeners {
                let socket = bind(&address).await;
                tokio::spawn(supervisor::forever(
                    "registry-listener",
                    Listener {
                        socket,
                        tls,
                        bounds,
                    }
                    .serve(service.clone()),
                ));
            }
            store.follow().await;
        }));
        Ok(Registry(runtime))
    }

    /// Closes all connections. Every acknowledged write is already in the topic.
    pub fn stop(self) {
        self.0.shutdown_background();
    }
}

async fn bind(address: &str) -> TcpListener {
    let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));
    loop {
        let pause = backoff.next_delay();
        match TcpListener::bind(address).await {
            Ok(socket) => return socket,
            Err(error) => tracing::error!(
                "the schema registry cannot listen on {address}: {error}. Retrying in {pause:.0?}"
            ),
        }
        tokio::time::sleep(pause).await;
    }
}
