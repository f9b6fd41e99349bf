//! A route table in which every route names the permission that it requires.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::to_bytes;
use axum::extract::{Request, State};
use axum::handler::Handler;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, MethodRouter, on};
use axum::{Json, Router};
use serde_json::json;

use super::changes::Administration;
use super::listener::Client;
use super::policy::{Permission, Policy};
use super::report::Outcome;
use crate::Principal;

/// The delay before a refusal, as `connection.failed.authentication.delay.ms` has by default.
pub(super) const FAILURE_DELAY: Duration = Duration::from_millis(100);
/// How much of a refused request's body is read. Closing with unread data would reset the connection.
const DISCARDED_BYTES: usize = 64 << 10;
/// A longer path is truncated in reports.
const REPORTED_PATH_CHARS: usize = 512;

/// Who sent a request. It is among the request's extensions, unless the route is open.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct User {
    pub principal: Principal,
    pub address: IpAddr,
    /// The login is in the `Authorization` header, so another server can repeat it.
    pub has_credentials: bool,
}

/// Routes with handlers that share the state `S`. Paths have axum's syntax.
pub struct Routes<S>(Vec<(&'static str, Permission, MethodRouter<S>)>);

/// Routes under a policy: the only thing that a [`Listener`](super::Listener) serves.
#[derive(Clone)]
pub struct Service {
    pub(super) router: Router,
    pub(super) policy: Arc<Policy>,
    pub(super) speaks_http2: bool,
}

impl Service {
    /// For handlers whose logins depend on the request. Each finds the [`Client`] among the request's extensions, and
    /// admits it after a login. `policy` only reports failed TLS handshakes.
    pub fn unguarded(router: Router, policy: Arc<Policy>) -> Service {
        Service {
            router,
            policy,
            speaks_http2: false,
        }
    }

    /// Also accepts HTTP/2: by ALPN, or with prior knowledge.
    pub fn with_http2(mut self) -> Service {
        self.speaks_http2 = true;
        self
    }
}

impl<S> Default for Routes<S> {
    fn default() -> Self {
        Routes(Vec::new())
    }
}

macro_rules! methods {
    ($($name:ident $filter:ident),*) => {$(
        #[doc = concat!("Adds a route for ", stringify!($filter), ".")]
        pub fn $name<T: 'static>(
            mut self,
            path: &'static str,
            permission: Permission,
            handler: impl Handler<T, S>,
        ) -> Self {
            self.0.push((path, permission, on(MethodFilter::$filter, handler)));
            self
        }
    )*};
}

impl<S: Clone + Send + Sync + 'static> Routes<S> {
    methods!(get GET, post POST, put PUT, patch PATCH, delete DELETE);

    pub fn merge(mut self, other: Routes<S>) -> Self {
        self.0.extend(other.0);
        self
    }

    /// Adds middleware to the routes so far. It runs after the permission check.
    pub fn wrap(self, wrap: impl Fn(MethodRouter<S>) -> MethodRouter<S>) -> Self {
        let routes = self.0.into_iter();
        let routes = routes.map(|(path, permission, route)| (path, permission, wrap(route)));
        Routes(routes.collect())
    }

    /// `not_found` answers other paths, after a login.
    pub fn into_service<T: 'static>(
        self,
        policy: Arc<Policy>,
        state: S,
        not_found: impl Handler<T, S>,
    ) -> Service {
        let guard = |permission| from_fn_with_state((policy.clone(), permission), check);
        let mut router = Router::new()
            .fallback(not_found)
            .layer(guard(Permission::Read));
        for (path, permission, route) in self.0 {
            router = router.route(path, route.route_layer(guard(permission)));
        }
        Service::unguarded(router.with_state(state), policy.clone())
    }
}

/// An error in the format of Kafka Connect and Schema Registry.
pub fn error(status: StatusCode, message: &str) -> Response {
    let body = json!({"error_code": status.as_u16(), "message": message});
    (status, Json(body)).into_response()
}

async fn check(
    State((policy, permission)): State<(Arc<Policy>, Permission)>,
    mut request: Request,
    next: Next,
) -> Response {
    let client = request.extensions_mut().remove::<Client>();
    let client = client.expect("the listener adds it");
    let (method, path) = (request.method().as_str(), request.uri().path());
    let line = format!("{method:.16} {path:.REPORTED_PATH_CHARS$}");
    // A client certificate can be the only login, and its requests are reported like any other user's.
    let user = if !policy.requires_login() && client.certificate.is_none() {
        User {
            principal: Principal::anonymous(),
            address: client.address,
            has_credentials: false,
        }
    } else if permission == Permission::Open {
        return next.run(request).await;
    } else {
        match authorize(&policy, permission, &client, request.headers(), &line).await {
            Ok(user) => user,
            Err(response) => return refuse(request, *response).await,
        }
    };
    client.admit();
    request.extensions_mut().insert(user.clone());
    if permission != Permission::Administer {
        return next.run(request).await;
    }
    let administration = Administration::new(policy, user.principal, user.address, line.clone());
    request.extensions_mut().insert(administration.clone());
    // In a task of its own, so that a caller who disconnects cannot avoid the report.
    let administer = tokio::spawn(async move {
        let response = next.run(request).await;
        // The path of a POST does not name what it created.
        let created = response.headers().get(header::LOCATION);
        if let Some(location) = created.and_then(|location| location.to_str().ok()) {
            administration.set_request(format!("{line} -> {location:.REPORTED_PATH_CHARS$}"));
        }
        administration.finish(response.status()).await;
        response
    });
    let failed = |_| error(StatusCode::INTERNAL_SERVER_ERROR, "the request failed");
    administer.await.unwrap_or_else(failed)
}

/// Logs the caller in and checks the permission. The error is the response.
async fn authorize(
    policy: &Policy,
    permission: Permission,
    client: &Client,
    headers: &HeaderMap,
    line: &str,
) -> Result<User, Box<Response>> {
    let report = |outcome| policy.reporter.report(client.address, line, outcome);
    let authorization = headers
        .get(header::AUTHORIZATION)
        .map(HeaderValue::as_bytes);
    let login = policy.log_in_from(client.address, authorization, client.certificate.as_ref());
    let (principal, mechanism) = login.await.map_err(|refusal| {
        let advice = refusal.advice();
        let message = advice
            .as_deref()
            .unwrap_or("User cannot access the resource.");
        let mut response = error(refusal.status, message);
        let headers = response.headers_mut();
        match refusal.retry_seconds {
            Some(seconds) => _ = headers.insert(header::RETRY_AFTER, seconds.into()),
            None => {
                for challenge in policy.challenges().map(HeaderValue::from_static) {
                    headers.append(header::WWW_AUTHENTICATE, challenge);
                }
            }
        }
        report(Outcome::LoginFailed(refusal.failure));
        Box::new(response)
    })?;
    report(Outcome::LoggedIn {
        principal: principal.clone(),
        mechanism,
    });
    if !policy.permits(&principal, permission) {
        let message = format!("{principal} lacks the permission {}.", permission.name());
        report(Outcome::Denied {
            principal,
            permission,
        });
        return Err(Box::new(error(StatusCode::FORBIDDEN, &message)));
    }
    Ok(User {
        principal,
        address: client.address,
        has_credentials: mechanism != "SSL",
    })
}

/// Answers after a delay and closes the connection, which slows down guessing.
async fn refuse(request: Request, response: Response) -> Response {
    let body = to_bytes(request.into_body(), DISCARDED_BYTES);
    let discarded = tokio::time::timeout(FAILURE_DELAY, body);
    let _ = tokio::join!(discarded, tokio::time::sleep(FAILURE_DELAY));
    closing(response)
}

pub(super) fn closing(mut response: Response) -> Response {
    let close = HeaderValue::from_static("close");
    response.headers_mut().insert(header::CONNECTION, close);
    response
}
