//! The headers that authenticate a converter to a Confluent-compatible registry.

use std::sync::Mutex;

use ottla_connect::config::{Props, Settings, with_prefix};
use ottla_connect::error::ConnectError;
use reqwest::Method;
use reqwest::header::{AUTHORIZATION, HeaderMap, HeaderName, HeaderValue};
use serde_json::Value;

use super::Http;
use super::keys::HEADER_PREFIX;
use super::lookup::Outage;
use crate::clients::certificates::lock;
use crate::clients::http::{Cluster, basic, typed};

const ISSUER: &str = "bearer.auth.issuer.endpoint.url";
const CLOUD_HEADERS: [(&str, &str); 2] = [
    ("bearer.auth.logical.cluster", "target-sr-cluster"),
    ("bearer.auth.identity.pool.id", "confluent-identity-pool-id"),
];

pub struct Login {
    headers: HeaderMap,
    issuer: Option<Issuer>,
}

/// Issues tokens by OAuth's client credentials grant.
struct Issuer {
    endpoint: Cluster,
    headers: HeaderMap,
    form: String,
    token: Mutex<Option<HeaderValue>>,
}

fn header_value(key: &str, text: &str) -> Result<HeaderValue, ConnectError> {
    let value = HeaderValue::from_bytes(text.trim().as_bytes());
    let mut value =
        value.map_err(|_| ConnectError::config(format!("{key} contains a control character")))?;
    value.set_sensitive(true);
    Ok(value)
}

fn given<'a>(settings: &'a Settings, key: &str) -> Option<&'a str> {
    let secret = settings.secret(key).map(|secret| secret.reveal());
    secret
        .or(settings.text(key))
        .filter(|text| !text.is_empty())
}

impl Login {
    pub fn new(http: &Http, props: &Props) -> Result<Login, ConnectError> {
        let settings = &http.settings;
        let is_oauth = settings.required_text("bearer.auth.credentials.source") == "OAUTHBEARER";
        let authorization = match (
            given(settings, "basic.auth.user.info"),
            given(settings, "bearer.auth.token"),
        ) {
            (Some(_), token) if token.is_some() || is_oauth => {
                return Err(ConnectError::config(
                    "basic.auth.user.info and a bearer login are both set; remove one",
                ));
            }
            (Some(info), _) => {
                let malformed =
                    || ConnectError::config("basic.auth.user.info must be USER:PASSWORD");
                let (user, password) = info.split_once(':').ok_or_else(malformed)?;
                basic(user, password)
            }
            (None, Some(token)) => Some(header_value(
                "bearer.auth.token",
                &format!("Bearer {token}"),
            )?),
            (None, None) => None,
        };
        let mut headers = typed("application/vnd.schemaregistry.v1+json");
        headers.extend(authorization.map(|value| (AUTHORIZATION, value)));
        for (key, name) in CLOUD_HEADERS {
            if let Some(value) = given(settings, key) {
                headers.insert(name, header_value(key, value)?);
            }
        }
        for (name, value) in with_prefix(props, HEADER_PREFIX) {
            let key = format!("{HEADER_PREFIX}{}", name.escape_debug());
            let invalid = || ConnectError::config(format!("{key} cannot be sent as a header"));
            let name = HeaderName::try_from(name).map_err(|_| invalid())?;
            headers
                .try_insert(name, header_value(&key, &value)?)
                .map_err(|_| invalid())?;
        }
        let issuer = is_oauth.then(|| Issuer::new(http)).transpose()?;
        Ok(Login { headers, issuer })
    }

    pub async fn headers(&self) -> Result<HeaderMap, Outage> {
        let mut headers = self.headers.clone();
        if let Some(issuer) = &self.issuer {
            headers.insert(AUTHORIZATION, issuer.token().await?);
        }
        Ok(headers)
    }

    /// The next request gets a new token.
    pub fn refused(&self) {
        if let Some(issuer) = &self.issuer {
            *lock(&issuer.token) = None;
        }
    }
}

impl Issuer {
    fn new(http: &Http) -> Result<Issuer, ConnectError> {
        let required = |key: &str| {
            given(&http.settings, key)
                .ok_or_else(|| ConnectError::config(format!("OAUTHBEARER needs {key}")))
        };
        let endpoint = http.cluster(ISSUER, required(ISSUER)?, None)?;
        let client = basic(
            required("bearer.auth.client.id")?,
            required("bearer.auth.client.secret")?,
        );
        let mut headers = typed("application/x-www-form-urlencoded");
        headers.extend(client.map(|value| (AUTHORIZATION, value)));
        let form = form_urlencoded::Serializer::new(String::new())
            .append_pair("grant_type", "client_credentials")
            .extend_pairs(given(&http.settings, "bearer.auth.scope").map(|scope| ("scope", scope)))
            .finish();
        Ok(Issuer {
            endpoint,
            headers,
            form,
            token: Mutex::default(),
        })
    }

    async fn token(&self) -> Result<HeaderValue, Outage> {
        if let Some(token) = lock(&self.token).clone() {
            return Ok(token);
        }
        let sent = self.endpoint.send(
            Method::POST,
            "",
            self.headers.clone(),
            self.form.clone().into(),
        );
        let answer = sent
            .await
            .map_err(|error| Outage::new(format!("{ISSUER}: {error}")))?;
        if !answer.is_success() {
            return Err(Outage::unexpected("the token request", &answer));
        }
        let body: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
        let token = body["access_token"].as_str();
        let token = token
            .ok_or_else(|| Outage::new(format!("{ISSUER}: the response has no access_token")))?;
        let token =
            header_value("the access token", &format!("Bearer {token}")).map_err(Outage::new)?;
        Ok(lock(&self.token).insert(token).clone())
    }
}
