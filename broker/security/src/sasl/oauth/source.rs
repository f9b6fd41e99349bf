//! Obtains a client's token: with the client credentials grant (RFC 6749, section 4.4), or from a file.

use std::time::Duration;

use reqwest::{RequestBuilder, Url};
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::endpoint::{self, Backoff, Endpoint};
use super::strimzi;
use super::validator::{parse_object, unix_seconds};
use crate::jaas::Entry;
use crate::sasl::{off_reactor, settings};
use crate::{Lookup, SettingsError};

const URL: &str = "sasl.oauthbearer.token.endpoint.url";
/// A token is replaced after this part of its lifetime, before its session must re-authenticate.
const REFRESH_AFTER: f64 = 0.8;
const MAX_LIFETIME_SECONDS: f64 = 86_400.0;

pub struct TokenSource {
    endpoint: Endpoint,
    client_id: String,
    client_secret: String,
    scope: Option<String>,
    audience: Option<String>,
    max_lifetime_seconds: f64,
    encodes_header: bool,
    extensions: Vec<String>,
    backoff: Backoff,
    cache: Mutex<Cache>,
}

struct Cache {
    /// A token and its expiry, or the last error.
    token: Result<(String, Instant), String>,
    refresh_at: Instant,
    failures: u32,
}

impl TokenSource {
    pub fn new(lookup: Lookup, entries: &[Entry]) -> Result<TokenSource, SettingsError> {
        let strimzi = strimzi::Login::read(lookup, entries)?;
        let endpoint = match strimzi.endpoint {
            None => Endpoint::new(lookup, URL, entries)?,
            endpoint => endpoint,
        };
        let endpoint = endpoint.ok_or_else(|| {
            SettingsError(format!(
                "OAUTHBEARER needs {URL}; unsecured tokens are not supported. For IAM on Amazon MSK, set {}={}",
                crate::sasl::aws_iam::LOGIN_HANDLER_KEY,
                crate::sasl::aws_iam::TOKEN_HANDLER
            ))
        })?;
        for key in [
            "sasl.oauthbearer.assertion.file",
            "sasl.oauthbearer.assertion.private.key.file",
        ] {
            if settings::text(lookup, key).is_some() {
                return Err(SettingsError(format!(
                    "{key}: assertions are not supported; use a client id and secret, or a token file"
                )));
            }
        }
        // Kafka's key, librdkafka's key, and Kafka's older JAAS option.
        let value = |keys: [&str; 2], option| {
            let from_key = keys
                .iter()
                .find_map(|key| settings::text(lookup, &format!("sasl.oauthbearer.{key}")));
            from_key.or_else(|| settings::option(entries, option).map(str::to_owned))
        };
        let client_id = value(["client.credentials.client.id", "client.id"], "clientId");
        let client_secret = value(
            ["client.credentials.client.secret", "client.secret"],
            "clientSecret",
        );
        let client_id = client_id.or(strimzi.client_id);
        let client_secret = client_secret.or(strimzi.client_secret);
        if matches!(endpoint, Endpoint::Http(..))
            && (client_id.is_none() || client_secret.is_none())
        {
            return Err(SettingsError(format!(
                "{URL} needs sasl.oauthbearer.client.credentials.client.id and \
                 sasl.oauthbearer.client.credentials.client.secret, or the JAAS options clientId and clientSecret"
            )));
        }
        let options = entries.iter().flat_map(Entry::options);
        let extensions = options.filter_map(|(name, value)| {
            Some(format!("{}={value}", name.strip_prefix("extension_")?))
        });
        let encodes_header = settings::text(lookup, "sasl.oauthbearer.header.urlencode");
        Ok(TokenSource {
            endpoint,
            client_id: client_id.unwrap_or_default(),
            client_secret: client_secret.unwrap_or_default(),
            scope: value(["scope"; 2], "scope").or(strimzi.scope),
            audience: strimzi.audience,
            max_lifetime_seconds: (strimzi.max_lifetime_seconds)
                .map_or(MAX_LIFETIME_SECONDS, f64::from),
            encodes_header: encodes_header.is_some_and(|value| value.eq_ignore_ascii_case("true")),
            extensions: extensions.chain(strimzi.extensions).collect(),
            backoff: Backoff::new(lookup, "sasl.login")?,
            cache: Mutex::new(Cache {
                token: Err(String::new()),
                refresh_at: Instant::now(),
                failures: 0,
            }),
        })
    }

    pub fn client_id(&self) -> &str {
        &self.client_id
    }

    pub fn extensions(&self) -> &[String] {
        &self.extensions
    }

    pub async fn token(&self) -> Result<String, String> {
        let token = match &self.endpoint {
            Endpoint::Http(client, url) => self.cached(client.post(url.clone())).await,
            Endpoint::File(path) => {
                let path = path.clone();
                let bytes = off_reactor(move || endpoint::read_file(&path)).await;
                bytes.map(|bytes| String::from_utf8_lossy(&bytes).trim().to_owned())
            }
        };
        token.map_err(|why| format!("cannot get a token from {URL}: {why}"))
    }

    /// A server refused the token, perhaps because its key was withdrawn. Replaces it soon.
    pub async fn rejected(&self) {
        let mut cache = self.cache.lock().await;
        cache.refresh_at = cache.refresh_at.min(Instant::now() + self.backoff.max);
    }

    /// While the provider is down, a token is used until it expires.
    async fn cached(&self, request: RequestBuilder) -> Result<String, String> {
        let mut cache = self.cache.lock().await;
        if Instant::now() >= cache.refresh_at {
            let fetched = self.fetch(request).await;
            let now = Instant::now();
            match fetched {
                Ok((token, lifetime)) => {
                    let refresh_at =
                        now + lifetime.mul_f64(REFRESH_AFTER).max(self.backoff.after(1));
                    *cache = Cache {
                        token: Ok((token, now + lifetime)),
                        refresh_at,
                        failures: 0,
                    };
                }
                Err(error) => {
                    cache.failures = cache.failures.saturating_add(1);
                    cache.refresh_at = now + self.backoff.after(cache.failures);
                    if !cache.token.as_ref().is_ok_and(|(_, expiry)| now < *expiry) {
                        cache.token = Err(error);
                    }
                }
            }
        }
        cache.token.clone().map(|(token, _)| token)
    }

    async fn fetch(&self, request: RequestBuilder) -> Result<(String, Duration), String> {
        let header_part = |text: &str| {
            if self.encodes_header {
                form_encode(text)
            } else {
                text.to_owned()
            }
        };
        let parameters: String = [("scope", &self.scope), ("audience", &self.audience)]
            .into_iter()
            .filter_map(|(name, value)| Some(format!("&{name}={}", form_encode(value.as_ref()?))))
            .collect();
        let request = request
            .basic_auth(
                header_part(&self.client_id),
                Some(header_part(&self.client_secret)),
            )
            .header("Content-Type", "application/x-www-form-urlencoded")
            .body(format!("grant_type=client_credentials{parameters}"));
        let body = endpoint::send(request).await?;
        let body: Value = serde_json::from_slice(&body).map_err(|_| "the response is not JSON")?;
        let token = body["access_token"]
            .as_str()
            .ok_or("the response has no access_token")?;
        let claims = token
            .split('.')
            .nth(1)
            .and_then(|claims| parse_object(claims).ok());
        let from_claims = claims
            .and_then(|claims| claims["exp"].as_f64())
            .map(|expiry| expiry - unix_seconds());
        let seconds = from_claims.or(body["expires_in"].as_f64()).unwrap_or(0.0);
        Ok((
            token.to_owned(),
            Duration::from_secs_f64(seconds.clamp(0.0, self.max_lifetime_seconds)),
        ))
    }
}

/// `application/x-www-form-urlencoded`, which `Url` implements for its query.
fn form_encode(text: &str) -> String {
    let mut url = Url::parse("form:").expect("a scheme alone is a URL");
    url.query_pairs_mut().append_key_only(text);
    url.query().unwrap_or_default().to_owned()
}
