//! Caches temporary credentials, and refreshes them before they expire.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use async_trait::async_trait;
use object_store::CredentialProvider;
use object_store::aws::AwsCredential;
use ottla_client::Backoff;
use ottla_connect::time::{Zone, parse_iso};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::checked;
use super::errors::AwsError;

/// Credentials are refreshed this long before they expire, or halfway through a shorter life.
const REFRESH_MARGIN: Duration = Duration::from_secs(300);
/// The longest session that STS issues.
const LIFETIME_MAX: Duration = Duration::from_secs(12 * 3600);
/// The time between two requests to an issuer, doubled after each failure.
const BACKOFF_FIRST: Duration = Duration::from_millis(250);
const BACKOFF_MAX: Duration = Duration::from_secs(30);

pub struct Session {
    pub credential: AwsCredential,
    pub lifetime: Duration,
}

impl Session {
    pub fn new(
        id: &str,
        secret: &str,
        token: Option<&str>,
        expires: Option<SystemTime>,
    ) -> Result<Session, AwsError> {
        let (id, secret) = (id.trim(), secret.trim());
        if id.is_empty() || secret.is_empty() {
            return Err(AwsError::permanent(
                "the response has no AccessKeyId or no SecretAccessKey",
            ));
        }
        let left = expires.map(|at| at.duration_since(SystemTime::now()).unwrap_or_default());
        Ok(Session {
            credential: checked(id, secret, token.map(str::trim)).map_err(AwsError::permanent)?,
            lifetime: left.unwrap_or(LIFETIME_MAX).min(LIFETIME_MAX),
        })
    }

    /// From the fields of a container agent's response.
    pub fn read<'a>(field: impl Fn(&str) -> Option<&'a str>) -> Result<Session, AwsError> {
        let required = |name| {
            field(name).ok_or_else(|| AwsError::permanent(format!("the response has no {name}")))
        };
        let (id, secret) = (required("AccessKeyId")?, required("SecretAccessKey")?);
        let expires = expiration(required("Expiration")?)?;
        Session::new(id, secret, field("Token"), Some(expires))
    }
}

pub fn expiration(text: &str) -> Result<SystemTime, AwsError> {
    let ms = parse_iso(text, Zone::UTC)
        .ok_or_else(|| AwsError::permanent("the response's Expiration is not an ISO 8601 time"))?;
    Ok(UNIX_EPOCH + Duration::from_millis(ms.try_into().unwrap_or(0)))
}

#[async_trait]
pub trait Issuer: Debug + Send + Sync {
    /// What precedes its errors.
    fn name(&self) -> String;

    async fn issue(&self) -> Result<Session, AwsError>;
}

/// While refreshing fails, the old credentials are used until they expire.
pub struct Refreshing<I> {
    issuer: I,
    /// Held during a request, so concurrent uploads share one.
    state: Mutex<(Option<State>, Backoff)>,
}

impl<I: Debug> Debug for Refreshing<I> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Refreshing").field(&self.issuer).finish()
    }
}

struct State {
    result: Result<Arc<AwsCredential>, AwsError>,
    expires: Instant,
    next_request: Instant,
}

impl<I: Issuer> Refreshing<I> {
    pub fn new(issuer: I) -> Refreshing<I> {
        Refreshing {
            issuer,
            state: Mutex::new((None, Backoff::new(BACKOFF_FIRST, BACKOFF_MAX))),
        }
    }

    async fn refresh(&self, old: Option<&State>, backoff: &mut Backoff) -> State {
        let issued = self.issuer.issue().await;
        let now = Instant::now();
        let mut error = match issued {
            Ok(Session {
                credential,
                lifetime,
            }) => {
                backoff.reset();
                let fresh = lifetime - REFRESH_MARGIN.min(lifetime / 2);
                return State {
                    result: Ok(Arc::new(credential)),
                    expires: now + lifetime,
                    next_request: now + fresh.max(BACKOFF_FIRST),
                };
            }
            Err(error) => error,
        };
        error.message = format!("{}: {}", self.issuer.name(), error.message);
        let next_request = now + backoff.next_delay();
        match old.filter(|old| now < old.expires) {
            Some(old) => {
                tracing::warn!("using the current AWS credentials until they expire: {error}");
                State {
                    result: old.result.clone(),
                    expires: old.expires,
                    next_request: next_request.min(old.expires),
                }
            }
            None => State {
                result: Err(error),
                expires: now,
                next_request,
            },
        }
    }
}

#[async_trait]
impl<I: Issuer> CredentialProvider for Refreshing<I> {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let (slot, backoff) = &mut *self.state.lock().await;
        if let Some(state) = slot
            .as_ref()
            .filter(|state| Instant::now() < state.next_request)
        {
            return Ok(state.result.clone()?);
        }
        let state = self.refresh(slot.as_ref(), backoff).await;
        Ok(slot.insert(state).result.clone()?)
    }
}
