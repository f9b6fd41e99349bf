//! Requests that change something go to the worker that does them, as in Kafka Connect: to the group's
//! leader, or to the one that runs the task. One that was sent on once is not sent on again.

use std::borrow::Cow;
use std::time::Duration;

use axum::body::to_bytes;
use axum::extract::{Request, State as Held};
use axum::http::{Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use ottla_connect::config::tables::rest::HTTPS;
use ottla_connect_sdk::clients::http;
use ottla_security::http::User;
use ottla_security::tls::{CRL_LOCATION, configure_http};
use percent_encoding::percent_decode_str;

use super::settings::ssl_keys;
use super::{Api, BODY_BYTES_MAX, RestError};
use crate::runtime::herder::Place;

/// Stopping tasks takes a while.
const FORWARD_WAIT: Duration = Duration::from_secs(90);
/// Longest answer that is handed on.
const ANSWER_BYTES_MAX: usize = 16 << 20;

pub async fn to_whom_it_concerns(Held(api): Held<Api>, request: Request, next: Next) -> Response {
    if request.method().is_safe() || !request.uri().path().starts_with("/connectors") {
        return next.run(request).await;
    }
    let task = task_of(request.method(), request.uri().path());
    let place = api
        .herder
        .place(task.as_ref().map(|(c, t)| (c.as_str(), *t)));
    let sent_on = request.uri().query().unwrap_or_default();
    let sent_on = sent_on.split('&').any(|p| p == "forward=false");
    // The other worker would see this worker's certificate, and apply its rights instead of the caller's.
    let loses_caller = api.herder.worker().rights.is_some()
        && !request
            .extensions()
            .get::<User>()
            .is_some_and(|user| user.has_credentials);
    match place {
        Place::Here => next.run(request).await,
        Place::Nowhere(why) => RestError::new(StatusCode::CONFLICT, why).into_response(),
        Place::There(_) if sent_on => {
            let why = "Cannot complete request because of a conflicting operation (e.g. worker rebalance)";
            RestError::new(StatusCode::CONFLICT, why).into_response()
        }
        Place::There(url) if loses_caller => {
            let path = request
                .uri()
                .path_and_query()
                .map_or("", |path| path.as_str());
            let target = format!("{}{path}", url.trim_end_matches('/'));
            let why =
                format!("A login by certificate cannot be forwarded. Send this request to {url}");
            (
                [(header::LOCATION, target.into_bytes())],
                RestError::new(StatusCode::TEMPORARY_REDIRECT, why),
            )
                .into_response()
        }
        Place::There(url) => match forward(&api, &url, request).await {
            Ok(response) => response,
            Err(why) => {
                let message = format!("IO Error trying to forward REST request: {why}");
                RestError::new(StatusCode::INTERNAL_SERVER_ERROR, message).into_response()
            }
        },
    }
}

/// The task that `POST /connectors/NAME/tasks/N/restart` names.
fn task_of(method: &Method, path: &str) -> Option<(String, u32)> {
    let mut parts = path.strip_prefix("/connectors/")?.split('/');
    let (name, tasks, task, restart) = (parts.next()?, parts.next()?, parts.next()?, parts.next()?);
    if method != Method::POST || tasks != "tasks" || restart != "restart" {
        return None;
    }
    Some((decoded(name).into_owned(), task.parse().ok()?))
}

/// A part of a path as it is meant.
fn decoded(part: &str) -> Cow<'_, str> {
    percent_decode_str(part).decode_utf8_lossy()
}

/// The other worker checks the caller's credentials again. Its TLS client is this worker, with its own certificate.
async fn forward(api: &Api, url: &str, request: Request) -> Result<Response, String> {
    let (parts, body) = request.into_parts();
    let is_tls = url.starts_with("https://");
    if api.uses_tls && !is_tls && parts.headers.contains_key(header::AUTHORIZATION) {
        return Err(format!(
            "{url} does not use TLS, so the credentials are not sent there. Send the request to that worker"
        ));
    }
    let body = to_bytes(body, BODY_BYTES_MAX)
        .await
        .map_err(|e| e.to_string())?;
    let query = parts.uri.query().map_or(String::new(), |q| format!("{q}&"));
    let address = format!(
        "{}{}?{query}forward=false",
        url.trim_end_matches('/'),
        parts.uri.path()
    );
    let wrong = |e: reqwest::Error| ottla_connect_sdk::clients::egress_policy::trace(&e);
    let mut client = reqwest::Client::builder()
        .timeout(FORWARD_WAIT)
        .no_proxy()
        .redirect(reqwest::redirect::Policy::none());
    if is_tls {
        let herder = api.herder.clone();
        // The stores are read for each request, so renewed certificates apply at once.
        let configured = tokio::task::spawn_blocking(move || {
            let ssl = ssl_keys(herder.worker().props(), &[HTTPS]);
            // The listener's CRLs are for its clients.
            configure_http(client, &|key| ssl(key).filter(|_| key != CRL_LOCATION))
        });
        client = configured
            .await
            .map_err(|e| e.to_string())?
            .map_err(|e| e.0)?;
    }
    let client = client.build().map_err(wrong)?;
    let mut request = client.request(parts.method, &address).body(body);
    for name in [header::CONTENT_TYPE, header::ACCEPT, header::AUTHORIZATION] {
        if let Some(value) = parts.headers.get(&name) {
            request = request.header(name, value);
        }
    }
    let asked = http::exchange(&client, request.build().map_err(wrong)?, ANSWER_BYTES_MAX);
    let answer = asked.await.map_err(|e| e.to_string())?;
    let mut response = Response::builder().status(answer.status);
    for name in [
        header::CONTENT_TYPE,
        header::LOCATION,
        header::WWW_AUTHENTICATE,
    ] {
        if let Some(value) = answer.headers.get(&name) {
            response = response.header(name, value);
        }
    }
    response.body(answer.body.into()).map_err(|e| e.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_are_found_in_paths() {
        let of = |path| task_of(&Method::POST, path);
        assert_eq!(
            of("/connectors/a%20b/tasks/3/restart"),
            Some(("a b".into(), 3))
        );
        assert_eq!(of("/connectors/a/restart"), None);
        assert_eq!(of("/connectors/a/tasks/x/restart"), None);
        assert_eq!(decoded("%zz%4"), "%zz%4");
    }
}
