//! Binds the listener and assembles the routes.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::extract::DefaultBodyLimit;
use axum::middleware::{from_fn_with_state, map_response};
use axum::routing::get;
use axum::{Extension, Router};
use ottla_security::http::common::{BOUNDS, read_properties};
use ottla_security::http::{Bounds, Listener, Policy, Service};
use tokio::net::{TcpListener, lookup_host};

use crate::error::{self, ApiError};
use crate::metrics::Sampler;
use crate::session::{self, Sessions};
use crate::settings::{Options, Settings};
use crate::{api, assets, guard};

/// Browsers send the cookies of every application on the same host.
const HEADER_BYTES_MAX: usize = 64 << 10;

/// A console that is bound to its address. It contacts no server before its first request.
pub struct Console {
    listener: Listener,
    service: Service,
    url: String,
}

impl Console {
    pub async fn bind(options: &Options) -> Result<Console, String> {
        let settings = Arc::new(Settings::new(options)?);
        let router = router(&settings)?;
        let failed = |error| {
            format!(
                "cannot listen on {}: {error}. Set --listen to a free HOST:PORT",
                options.listen
            )
        };
        let addresses: Vec<_> = lookup_host(&options.listen)
            .await
            .map_err(failed)?
            .collect();
        check_exposure(&addresses, options, &settings)?;
        let socket = TcpListener::bind(&addresses[..]).await.map_err(failed)?;
        let policy = Policy::new("", &|_| None, read_properties).map_err(|error| error.0)?;
        Ok(Console {
            url: format!(
                "{}://{}",
                settings.scheme(),
                socket.local_addr().map_err(failed)?
            ),
            service: Service::unguarded(router, Arc::new(policy)),
            listener: Listener {
                socket,
                tls: settings.tls.clone(),
                bounds: Bounds {
                    header_bytes: HEADER_BYTES_MAX,
                    ..BOUNDS
                },
            },
        })
    }

    pub fn url(&self) -> &str {
        &self.url
    }

    /// Serves until the future is dropped.
    pub async fn serve(self) {
        self.listener.serve(self.service).await;
    }
}

fn check_exposure(
    addresses: &[SocketAddr],
    options: &Options,
    settings: &Settings,
) -> Result<(), String> {
    if addresses
        .iter()
        .all(|address| address.ip().to_canonical().is_loopback())
    {
        return Ok(());
    }
    let listen = &options.listen;
    if settings.requires_sign_in() {
        if settings.tls.is_none() {
            tracing::warn!("the console receives passwords on {listen} without TLS");
        }
        return Ok(());
    }
    let risk = format!("anyone who reaches {listen} can read and change the cluster");
    if !options.allow_unauthenticated {
        return Err(format!(
            "without sign-in, {risk}. Listen on 127.0.0.1, use a SASL listener with --command-config, \
             or pass --allow-unauthenticated"
        ));
    }
    tracing::warn!("{risk}");
    Ok(())
}

fn router(settings: &Arc<Settings>) -> Result<Router, String> {
    let sessions = Arc::new(Sessions::new(settings.clone())?);
    let api = api::routes()
        .layer(Extension(Sampler::new(settings.clone())))
        // The gate limits the body.
        .layer(DefaultBodyLimit::disable())
        .layer(from_fn_with_state(sessions.clone(), session::gate))
        .merge(session::routes(sessions))
        .fallback(async || {
            ApiError::not_found("The console has no such API route. Reload the page.")
        })
        .layer(map_response(error::as_json));
    Ok(Router::new()
        .nest("/api", api)
        .fallback_service(get(assets::serve))
        .layer(from_fn_with_state(settings.clone(), guard::guard))
        .route("/health", get(async || "ok\n")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::tests::{SASL, options};

    #[test]
    fn beyond_loopback_the_console_needs_sign_in_or_the_flag() {
        for (address, client, allow_unauthenticated, expected) in [
            ("127.0.0.1:1", "", false, true),
            ("[::1]:1", "", false, true),
            ("0.0.0.0:1", "", false, false),
            ("[::]:1", "security.protocol=SSL", false, false),
            ("0.0.0.0:1", "", true, true),
            ("0.0.0.0:1", SASL, false, true),
        ] {
            let options = Options {
                allow_unauthenticated,
                ..options(client, "")
            };
            let settings = Settings::new(&options).unwrap();
            let checked = check_exposure(&[address.parse().unwrap()], &options, &settings);
            assert_eq!(checked.is_ok(), expected, "{address} {client}");
        }
    }
}
