//! The routes of `ottla.metrics.listener`. Health probes never need a login.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;
use ottla_proto::config::ServerConfig;
use ottla_security::SettingsError;
use ottla_security::http::Permission::{Open, Read};
use ottla_security::http::common::{METRICS_BOUNDS, metrics_security};
use ottla_security::http::{Hooks, Listener, Policy, Routes};
use ottla_security::tls::Acceptor;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;

use crate::http::telemetry::{Sources, Telemetry};

/// The listener's name in `listener.name.NAME.ssl.*` and in the audit log.
pub const NAME: &str = "metrics";

/// After this wait, a scrape reports the store's previous statistics.
const STATISTICS_WAIT: Duration = Duration::from_secs(1);

type Shared = State<(Arc<Telemetry>, Arc<Sources>)>;

/// The security of the metrics listener, if there is one.
pub struct Endpoint(Option<(Policy, Option<Acceptor>)>);

impl Endpoint {
    pub fn new(config: &ServerConfig, hooks: &Hooks) -> Result<Endpoint, SettingsError> {
        if config.metrics_listener.is_none() {
            return Ok(Endpoint(None));
        }
        let lookup = |key: &str| config.values().get(key).map(str::to_owned);
        let (mut policy, tls) = metrics_security(&lookup, &|key| config.listener_value(NAME, key))?;
        policy.attach(hooks);
        Ok(Endpoint(Some((policy, tls))))
    }

    /// Serves for ever.
    pub async fn serve(
        self,
        socket: TcpListener,
        telemetry: Arc<Telemetry>,
        sources: Arc<Sources>,
    ) {
        let Some((policy, tls)) = self.0 else {
            return;
        };
        let routes = Routes::default()
            .get("/metrics", Read, metrics)
            .get("/recoveries", Read, recoveries)
            .get("/health/live", Open, live)
            .get("/health/ready", Open, ready);
        let not_found = async || {
            (
                StatusCode::NOT_FOUND,
                "GET /metrics, /recoveries, /health/live or /health/ready\n",
            )
        };
        let service = routes.into_service(Arc::new(policy), (telemetry, sources), not_found);
        let bounds = METRICS_BOUNDS;
        Listener {
            socket,
            tls,
            bounds,
        }
        .serve(service)
        .await;
    }
}

async fn metrics(State((telemetry, sources)): Shared) -> impl IntoResponse {
    let kind = "text/plain; version=0.0.4; charset=utf-8";
    // The store's statistics can block on a full or hung disk. They then occupy one thread, and none of the reactor's.
    static REFRESHING: Semaphore = Semaphore::const_new(1);
    let refresh = async {
        let (permit, sources) = (REFRESHING.acquire().await, sources.clone());
        tokio::task::spawn_blocking(move || {
            let _permit = permit;
            sources.refresh_store_metrics();
        })
        .await
    };
    let _ = tokio::time::timeout(STATISTICS_WAIT, refresh).await;
    static RENDERING: Semaphore = Semaphore::const_new(1);
    let permit = RENDERING.acquire().await;
    let render = move || {
        let _permit = permit;
        telemetry.render(&sources)
    };
    match tokio::task::spawn_blocking(render).await {
        Ok(text) => Ok(([(CONTENT_TYPE, kind)], text)),
        Err(_) => Err(StatusCode::INTERNAL_SERVER_ERROR),
    }
}

async fn recoveries(State((telemetry, _)): Shared) -> impl IntoResponse {
    telemetry
        .recovery_report()
        .ok_or((StatusCode::SERVICE_UNAVAILABLE, "starting\n"))
}

async fn live(State((telemetry, _)): Shared) -> impl IntoResponse {
    telemetry.liveness()
}

async fn ready(State((telemetry, sources)): Shared) -> impl IntoResponse {
    telemetry.readiness(&sources)
}
