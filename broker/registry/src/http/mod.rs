//! Serves the REST API: logs the caller in, reads the body, and runs the route against the store.

mod access;
mod bodies;
mod changes;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::State;
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use ottla_security::http::{Client, Permission, Policy, Service};
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use crate::api::request::Request;
use crate::api::{self, Route};
use crate::error::{Code, Result};
use crate::store::Store;
use crate::telemetry::REQUESTS;
use access::{Access, Caller};
use bodies::SMALL_BODY_BYTES;

const MEDIA_TYPES: [&str; 3] = [
    "application/vnd.schemaregistry.v1+json",
    "application/vnd.schemaregistry+json",
    "application/json",
];
const CHALLENGE: &str = r#"Basic realm="ottla", charset="UTF-8""#;
const BODY_WAIT: Duration = Duration::from_secs(30);
/// Slows down the guessing of passwords.
const REFUSAL_DELAY: Duration = Duration::from_millis(100);
/// Requests in progress, including those whose caller has disconnected.
const REQUESTS_MAX: usize = 1024;

struct Server {
    store: Arc<Store>,
    access: Access,
    requests: Arc<Semaphore>,
}

pub fn service(store: Arc<Store>, policy: Policy) -> Service {
    let policy = Arc::new(policy);
    let requests = Arc::new(Semaphore::new(REQUESTS_MAX));
    let server = Server {
        access: Access::new(policy.clone(), &store.settings),
        store,
        requests,
    };
    Service::unguarded(
        Router::new().fallback(handle).with_state(Arc::new(server)),
        policy,
    )
}

async fn handle(State(server): State<Arc<Server>>, head: Parts, body: Body) -> Response {
    let accepted = head
        .headers
        .get(header::ACCEPT)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default();
    let media_type = MEDIA_TYPES
        .into_iter()
        .find(|name| accepted.contains(name))
        .unwrap_or(MEDIA_TYPES[0]);
    let is_surplus = head
        .extensions
        .get::<Client>()
        .is_some_and(|client| client.is_surplus);
    let mut retry_seconds = None;
    let result = admit(server, head, body, &mut retry_seconds).await;
    let (status, text) = render(result);
    let (status, text) = match bodies::hold(text) {
        Ok(text) => (status, text),
        Err(refusal) => {
            let (status, text) = render(Err(refusal));
            (status, text.into())
        }
    };
    metrics::counter!(REQUESTS, "status" => status.as_str().to_owned()).increment(1);
    let mut response = (status, [(header::CONTENT_TYPE, media_type)], text).into_response();
    let headers = response.headers_mut();
    if status == StatusCode::UNAUTHORIZED {
        headers.insert(
            header::WWW_AUTHENTICATE,
            HeaderValue::from_static(CHALLENGE),
        );
    }
    if let Some(seconds) = retry_seconds {
        headers.insert(header::RETRY_AFTER, seconds.into());
    }
    // Every application is a client, so idle connections must not fill the listener.
    if is_surplus || status == StatusCode::UNAUTHORIZED {
        headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

fn render(result: Result<Value>) -> (StatusCode, String) {
    let status = status(&result);
    let text = match result {
        Ok(Value::String(text)) => text,
        Ok(value) => value.to_string(),
        Err(error) => {
            json!({"error_code": error.code as u16, "message": error.message}).to_string()
        }
    };
    (status, text)
}

fn status(result: &Result<Value>) -> StatusCode {
    let status = result
        .as_ref()
        .err()
        .map_or(200, |error| error.code.status());
    StatusCode::from_u16(status).expect("every code starts with a status")
}

async fn admit(
    server: Arc<Server>,
    head: Parts,
    body: Body,
    retry_seconds: &mut Option<u64>,
) -> Result<Value> {
    if head.uri.path() == "/health" {
        return match server.store.is_loaded() {
            true => Ok(json!({"status": "healthy"})),
            false => Err(Code::NotReady.with("the registry has not loaded its topic yet")),
        };
    }
    let caller = match server.access.log_in(&head, retry_seconds).await {
        Ok(caller) => caller,
        Err(error) => {
            // Closing with unread data would reset the connection before the caller sees the response.
            let _ = tokio::join!(
                timeout(REFUSAL_DELAY, to_bytes(body, SMALL_BODY_BYTES)),
                sleep(REFUSAL_DELAY)
            );
            return Err(error);
        }
    };
    // In a task of its own, so that a change is completed and audited even if the caller disconnects.
    let permit = server.requests.clone().acquire_owned().await;
    let task = tokio::spawn(async move {
        let _permit = permit;
        server.respond(caller, head, body).await
    });
    task.await.map_err(|error| Code::Internal.with(error))?
}

impl Server {
    async fn respond(&self, caller: Caller, head: Parts, body: Body) -> Result<Value> {
        let (store, uri) = (&self.store, &head.uri);
        let late = |_| {
            Code::RequestTimeout.with(format!("the body was not received within {BODY_WAIT:?}"))
        };
        let body = timeout(BODY_WAIT, bodies::receive(body))
            .await
            .map_err(late)??;
        // A browser lets any page send a POST, even to a loopback address.
        if !head.method.is_safe() && head.headers.contains_key(header::ORIGIN) {
            return Err(Code::Forbidden
                .with("requests with an Origin header (from web pages) must use GET"));
        }
        let mut request = Request::new(
            store.settings.clone(),
            uri.path(),
            uri.query().unwrap_or_default(),
        )?;
        request.body = body;
        request.accepts_unknown_fields = head
            .headers
            .contains_key("confluent-accept-unknown-properties");
        request.rights = self.access.rights(&caller).await?;
        let request = Arc::new(request);
        let method = head.method.as_str();
        let route = api::route(method, &request)?;
        if !matches!(route, Route::Write(_)) {
            self.access
                .authorize(&caller, method, &request, Permission::Read)?;
        }
        let command = match route {
            Route::Constant(value) => return Ok(value),
            Route::ClusterId => {
                let id = store.cluster_id().await?;
                let clusters =
                    json!({"kafka-cluster": id, "schema-registry-cluster": "schema-registry"});
                return Ok(json!({"scope": {"path": [], "clusters": clusters}}));
            }
            Route::Read(query) => return store.read(move |state| query(state, &request)).await,
            Route::Check(query) => {
                return store.check(move |state| query(state, &request)).await;
            }
            Route::Ensure(query, command) => {
                let request = request.clone();
                match store.read(move |state| query(state, &request)).await {
                    Err(error) if error.code == Code::SchemaNotFound => command,
                    result => return result,
                }
            }
            Route::Write(command) => command,
        };
        self.access
            .authorize(&caller, method, &request, Permission::Administer)?;
        let administration = self.access.administration(caller);
        administration.begin(changes::detail(&request)).await;
        let result = store.write(move |state| command(state, &request)).await;
        if let Some(text) = result.as_ref().ok().and_then(changes::result) {
            administration.add_result(&text);
        }
        administration.finish(status(&result)).await;
        result
    }
}
