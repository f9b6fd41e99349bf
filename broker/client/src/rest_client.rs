//! A client for JSON APIs at an address that an operator configured: Kafka Connect and the schema registry.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_security::Lookup;
use ottla_security::tls::configure_http;
use percent_encoding::percent_decode_str;
pub use reqwest::Method;
use reqwest::header::{CONTENT_TYPE, LOCATION};
use reqwest::{Client, Url, redirect};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::http::{Answer, exchange, path_part};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Enough for all connectors of a worker with their configurations.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

#[derive(Clone)]
pub enum Credentials {
    Basic { username: String, password: String },
    Bearer(String),
}

#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct RestError {
    /// The HTTP status. It is 400 if the request was too wrong to send, and `None` without a usable response.
    pub status: Option<u16>,
    /// The response's `error_code`, which a schema registry makes more specific than the status.
    pub code: Option<i64>,
    pub message: String,
}

impl RestError {
    pub fn invalid(message: impl Into<String>) -> RestError {
        RestError {
            status: Some(400),
            code: None,
            message: message.into(),
        }
    }
}

/// Clones share their connections.
#[derive(Clone)]
pub struct RestClient {
    http: Client,
    base: Arc<str>,
    credentials: Option<Arc<Credentials>>,
    timeout: Duration,
}

impl RestClient {
    /// `ssl` looks up Kafka's `ssl.*` keys. A user and password in the URL become the credentials.
    /// Redirects are errors, so requests reach only the configured server.
    pub fn new(url: &str, ssl: Lookup) -> Result<RestClient, RestError> {
        RestClient::with_redirects(url, ssl, redirect::Policy::none())
    }

    #[doc(hidden)]
    pub fn with_redirects(
        url: &str,
        ssl: Lookup,
        redirects: redirect::Policy,
    ) -> Result<RestClient, RestError> {
        let parsed = Url::parse(url).ok().filter(|url| {
            matches!(url.scheme(), "http" | "https") && url.query().or(url.fragment()).is_none()
        });
        let parsed = parsed.ok_or_else(|| {
            let shown = url.rsplit('@').next().unwrap_or_default();
            RestError::invalid(format!(
                "{shown:?} is not a server's URL. Write http://HOST:PORT or https://HOST:PORT"
            ))
        })?;
        let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let credentials = (!parsed.username().is_empty()).then(|| Credentials::Basic {
            username: decode(parsed.username()),
            password: decode(parsed.password().unwrap_or_default()),
        });
        let builder = Client::builder()
            .connect_timeout(CONNECT_TIMEOUT)
            .redirect(redirects);
        let builder = configure_http(builder, ssl).map_err(|e| RestError::invalid(e.0))?;
        let http = builder.build();
        let origin = parsed.origin().ascii_serialization();
        Ok(RestClient {
            http: http.map_err(|e| RestError::invalid(format!("{origin}: {e}")))?,
            base: format!("{origin}{}", parsed.path().trim_end_matches('/')).into(),
            credentials: credentials.map(Arc::new),
            timeout: REQUEST_TIMEOUT,
        })
    }

    /// The same server as another user, or anonymously.
    pub fn with_credentials(&self, credentials: Option<Credentials>) -> RestClient {
        RestClient {
            credentials: credentials.map(Arc::new),
            ..self.clone()
        }
    }

    /// The same server with another time limit for each request.
    pub fn with_timeout(&self, timeout: Duration) -> RestClient {
        RestClient {
            timeout,
            ..self.clone()
        }
    }

    /// The base URL, without credentials.
    pub fn url(&self) -> &str {
        &self.base
    }

    pub async fn get<T: DeserializeOwned>(&self, path: &[&str]) -> Result<T, RestError> {
        self.request(Method::GET, path, &[], None).await
    }

    /// Each element of `path` is one segment, whatever it contains. An empty response reads as JSON's `null`.
    pub async fn request<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &[&str],
        query: &[(&str, &str)],
        body: Option<&Value>,
    ) -> Result<T, RestError> {
        let response = self.send(method, path, query, body).await?;
        let json: &[u8] = if response.is_empty() {
            b"null"
        } else {
            &response
        };
        serde_json::from_slice(json)
            .map_err(|e| self.unavailable(&format!("unexpected response ({e}). Check the URL")))
    }

    /// Like [`request`](Self::request), for a response that is not JSON.
    pub async fn send(
        &self,
        method: Method,
        path: &[&str],
        query: &[(&str, &str)],
        body: Option<&Value>,
    ) -> Result<Bytes, RestError> {
        let request = self.http.request(method, self.address(path, query)?);
        let mut request = match self.credentials.as_deref() {
            None => request,
            Some(Credentials::Bearer(token)) => request.bearer_auth(token),
            Some(Credentials::Basic { username, password }) => {
                request.basic_auth(username, Some(password))
            }
        };
        if let Some(body) = body {
            request = request.header(CONTENT_TYPE, "application/json");
            request = request.body(body.to_string());
        }
        let request = request.timeout(self.timeout).build().map_err(|_| {
            RestError::invalid("a name is too long for a URL, or the token has control characters")
        })?;
        let response = exchange(&self.http, request, RESPONSE_BYTES_MAX).await;
        let response = response.map_err(|e| self.unavailable(&e.reason))?;
        if response.is_success() {
            Ok(response.body)
        } else {
            Err(self.rejected(&response))
        }
    }

    fn address(&self, path: &[&str], query: &[(&str, &str)]) -> Result<String, RestError> {
        let mut address = self.base.to_string();
        for segment in path {
            // URL parsers resolve dot segments even if they are percent-encoded.
            if matches!(*segment, "" | "." | "..") {
                return Err(RestError::invalid(format!(
                    "{segment:?} cannot be a name in a URL. Choose another name"
                )));
            }
            address.push('/');
            address.push_str(&path_part(segment));
        }
        if !query.is_empty() {
            let mut encoded = form_urlencoded::Serializer::new(String::new());
            address.push('?');
            address.push_str(&encoded.extend_pairs(query).finish());
        }
        Ok(address)
    }

    fn unavailable(&self, reason: &str) -> RestError {
        RestError {
            status: None,
            code: None,
            message: format!("{}: {reason}", self.base),
        }
    }

    fn rejected(&self, response: &Answer) -> RestError {
        let json: Value = serde_json::from_slice(&response.body).unwrap_or_default();
        let message = match (json["message"].as_str(), response.headers.get(LOCATION)) {
            (Some(message), _) => message.to_owned(),
            (None, Some(target)) => format!(
                "{} redirects to {target:?}. Redirects are not followed: configure the final URL",
                self.base
            ),
            (None, None) => format!("{}: {}", self.base, response.reason()),
        };
        RestError {
            status: Some(response.status),
            code: json["error_code"].as_i64(),
            message,
        }
    }
}
