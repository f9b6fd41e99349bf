//! Validates a JSON Web Token (RFC 7519): first its signature, then its claims.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::Value;

use super::key_cache::KeyCache;
use super::keys::{Algorithm, decode};
use crate::jaas::Entry;
use crate::sasl::settings;
use crate::{Lookup, SettingsError};

/// The header is parsed before the signature is checked. This leaves room for a certificate chain.
const MAX_HEADER_BYTES: usize = 16 << 10;
/// The end of the year 9999. A later expiry is lowered to it.
const LATEST_SECONDS: f64 = 253_402_300_799.0;

/// Cheap to clone.
#[derive(Clone)]
pub struct Validator {
    keys: Arc<KeyCache>,
    rules: Arc<Rules>,
}

struct Rules {
    issuer: Option<String>,
    audiences: Vec<String>,
    subject_claim: String,
    clock_skew_seconds: u32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    pub subject: String,
    /// In the past if the token is valid only because of the allowed clock skew.
    pub expires_at: SystemTime,
}

/// For the log. It contains no part of the token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    #[error("the token is not a signed JWT")]
    Malformed,
    #[error("the token's algorithm is not one of RS256/384/512, PS256/384/512 and ES256/384/512")]
    Algorithm,
    #[error("no signing keys are available from sasl.oauthbearer.jwks.endpoint.url")]
    NoKeys,
    #[error("the token's key id is not in the JWKS")]
    UnknownKey,
    #[error("the token's signature is invalid")]
    Signature,
    #[error("the token's {0} claim is missing or invalid")]
    Claim(&'static str),
    #[error("the token has expired")]
    Expired,
    #[error("the token is not valid yet")]
    NotYetValid,
    #[error("the token's issuer is not sasl.oauthbearer.expected.issuer")]
    Issuer,
    #[error("the token's audience is not in sasl.oauthbearer.expected.audience")]
    Audience,
}

impl Validator {
    /// Reads the `sasl.oauthbearer.*` keys. Does not use the network.
    pub fn new(lookup: Lookup) -> Result<Validator, SettingsError> {
        Validator::with_jaas(lookup, &[])
    }

    /// Also takes the trust store for the JWKS endpoint from the `ssl.*` options of `entries`.
    pub fn with_jaas(lookup: Lookup, entries: &[Entry]) -> Result<Validator, SettingsError> {
        let rules = Rules {
            issuer: settings::text(lookup, "sasl.oauthbearer.expected.issuer"),
            audiences: settings::list(lookup, "sasl.oauthbearer.expected.audience"),
            subject_claim: settings::text(lookup, "sasl.oauthbearer.sub.claim.name")
                .unwrap_or_else(|| "sub".into()),
            clock_skew_seconds: settings::number(
                lookup,
                "sasl.oauthbearer.clock.skew.seconds",
                30,
            )?,
        };
        Ok(Validator {
            keys: KeyCache::new(lookup, entries)?,
            rules: Arc::new(rules),
        })
    }

    /// May wait a few seconds for the provider's keys.
    pub async fn validate(&self, token: &str) -> Result<Token, TokenError> {
        let (signed, signature) = token.rsplit_once('.').ok_or(TokenError::Malformed)?;
        let (header, claims) = signed.split_once('.').ok_or(TokenError::Malformed)?;
        let (algorithm, key_id) = parse_header(header)?;
        let signature = decode(signature).ok_or(TokenError::Malformed)?;

        let keys = self.keys.keys(key_id.as_deref()).await;
        let mut candidates = keys
            .iter()
            .filter(|key| key.matches(key_id.as_deref()))
            .peekable();
        if candidates.peek().is_none() {
            return Err(if keys.is_empty() {
                TokenError::NoKeys
            } else {
                TokenError::UnknownKey
            });
        }
        if !candidates.any(|key| key.verifies(algorithm, signed.as_bytes(), &signature)) {
            return Err(TokenError::Signature);
        }
        self.rules.check(&parse_object(claims)?)
    }
}

pub(super) fn parse_object(base64url: &str) -> Result<Value, TokenError> {
    let parsed = decode(base64url).and_then(|json| serde_json::from_slice(&json).ok());
    parsed.filter(Value::is_object).ok_or(TokenError::Malformed)
}

/// The algorithm and the key id. Keys that the header itself offers (`jwk`, `jku`, `x5c`, `x5u`) are never used.
fn parse_header(header: &str) -> Result<(Algorithm, Option<String>), TokenError> {
    if header.len() > MAX_HEADER_BYTES {
        return Err(TokenError::Malformed);
    }
    let header = parse_object(header)?;
    // No critical extension is implemented, so RFC 7515 requires rejecting any.
    if !header["crit"].is_null() {
        return Err(TokenError::Malformed);
    }
    let algorithm = header["alg"]
        .as_str()
        .and_then(Algorithm::from_name)
        .ok_or(TokenError::Algorithm)?;
    Ok((algorithm, header["kid"].as_str().map(str::to_owned)))
}

pub(super) fn unix_seconds() -> f64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64()
}

impl Rules {
    fn check(&self, claims: &Value) -> Result<Token, TokenError> {
        let (now, skew) = (unix_seconds(), f64::from(self.clock_skew_seconds));
        let time = |name: &'static str| {
            claims[name]
                .as_f64()
                .filter(|at| *at >= 0.0)
                .ok_or(TokenError::Claim(name))
        };
        let expiry = time("exp")?;
        // Kafka requires this claim, but does not compare it with the clock.
        time("iat")?;
        if now - skew >= expiry {
            return Err(TokenError::Expired);
        }
        if !claims["nbf"].is_null() && now + skew < time("nbf")? {
            return Err(TokenError::NotYetValid);
        }
        if self
            .issuer
            .as_ref()
            .is_some_and(|issuer| claims["iss"] != *issuer)
        {
            return Err(TokenError::Issuer);
        }
        // As in Kafka, a token that names an audience is rejected if none is expected: it is meant for another service.
        let is_expected =
            |audience: &Value| self.audiences.iter().any(|expected| audience == expected);
        let is_for_us = match &claims["aud"] {
            Value::Null => self.audiences.is_empty(),
            Value::Array(audiences) => audiences.iter().any(is_expected),
            audience => is_expected(audience),
        };
        if !is_for_us {
            return Err(TokenError::Audience);
        }
        let subject = claims[&self.subject_claim]
            .as_str()
            .map(|subject| subject.trim_matches(|c| c <= ' '));
        Ok(Token {
            subject: subject
                .filter(|subject| !subject.is_empty())
                .ok_or(TokenError::Claim("subject"))?
                .to_owned(),
            expires_at: UNIX_EPOCH + Duration::from_secs_f64(expiry.min(LATEST_SECONDS)),
        })
    }
}
