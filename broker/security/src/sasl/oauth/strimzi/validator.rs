//! The options of Strimzi's validator handler.

use std::time::Duration;

use super::{CLIENT_ID, Options, Unsupported};
use crate::jaas::Entry;
use crate::sasl::oauth::claims::{self, Dialect, Expected, Rules, UserClaim};
use crate::sasl::oauth::key_cache::{KeyCache, Refresh};
use crate::sasl::oauth::validator::{self, Issuer};
use crate::sasl::settings::{self, STRIMZI_VALIDATOR};
use crate::{Lookup, SettingsError};

const HANDLER: &str = "sasl.server.callback.handler.class";
const URL: &str = "oauth.jwks.endpoint.uri";
const ISSUER: &str = "oauth.valid.issuer.uri";
const CHECK_ISSUER: &str = "oauth.check.issuer";
const CHECK_AUDIENCE: &str = "oauth.check.audience";
const CHECK_TYPE: &str = "oauth.check.access.token.type";
const CLAIM_CHECK: &str = "oauth.custom.claim.check";
const INTROSPECTION: &str = "oauth.introspection.endpoint.uri";
const USER: &str = "oauth.username.claim";
const USER_PREFIX: &str = "oauth.username.prefix";
const FALLBACK: &str = "oauth.fallback.username.claim";
const FALLBACK_PREFIX: &str = "oauth.fallback.username.prefix";
const REFRESH: &str = "oauth.jwks.refresh.seconds";
const EXPIRY: &str = "oauth.jwks.expiry.seconds";
const MIN_PAUSE: &str = "oauth.jwks.refresh.min.pause.seconds";

pub const OPTIONS: &[&str] = &[
    URL,
    ISSUER,
    CHECK_ISSUER,
    CHECK_AUDIENCE,
    CHECK_TYPE,
    USER,
    USER_PREFIX,
    FALLBACK,
    FALLBACK_PREFIX,
    REFRESH,
    EXPIRY,
    MIN_PAUSE,
];

const NO_INTROSPECTION: &str = "tokens must be JWTs, with their keys at oauth.jwks.endpoint.uri";
const NO_CREDENTIALS: &str =
    "keys are fetched without credentials. Copy them to a file, and use a file: URL";
pub const UNSUPPORTED: &Unsupported = &[
    (INTROSPECTION, NO_INTROSPECTION),
    ("oauth.userinfo.endpoint.uri", NO_INTROSPECTION),
    ("oauth.valid.token.type", NO_INTROSPECTION),
    (
        CLAIM_CHECK,
        "restrict logins with oauth.check.audience, or users with ACLs",
    ),
    ("oauth.server.bearer.token", NO_CREDENTIALS),
    ("oauth.server.bearer.token.location", NO_CREDENTIALS),
];

/// `None` if the listener has another handler.
pub fn issuer(lookup: Lookup, entries: &[Entry]) -> Result<Option<Issuer>, SettingsError> {
    if settings::text(lookup, HANDLER).as_deref() != Some(STRIMZI_VALIDATOR) {
        return refuse_checks(entries).map(|()| None);
    }
    let options = Options::new(lookup, entries, UNSUPPORTED)?;
    let url = options.text(URL);
    let url = url.ok_or_else(|| SettingsError(format!("{URL} is required to validate tokens")))?;
    let (rules, refresh) = (rules(&options)?, refresh(&options)?);
    for (key, option, is_checked) in [
        (validator::ISSUER, ISSUER, rules.issuer.is_some()),
        (
            validator::AUDIENCE,
            CHECK_AUDIENCE,
            rules.audiences.is_some(),
        ),
    ] {
        if settings::text(lookup, key).is_none() {
            continue;
        }
        let message = format!(
            "{key} does not apply to a listener with Strimzi's handler, which reads {option}"
        );
        if !is_checked {
            return Err(SettingsError(format!(
                "{message}. Set that option, or give the key an empty value for this listener"
            )));
        }
        tracing::warn!("{message}");
    }
    let keys = KeyCache::new(lookup, URL, options.endpoint(URL, &url)?, refresh)?;
    Ok(Some(Issuer { keys, rules }))
}

/// Kafka's own validator would skip the checks that these options ask for.
fn refuse_checks(entries: &[Entry]) -> Result<(), SettingsError> {
    let checks = [
        ISSUER,
        CHECK_AUDIENCE,
        CHECK_TYPE,
        CLAIM_CHECK,
        INTROSPECTION,
    ];
    let is_on = |name: &&str| {
        settings::option(entries, name).is_some_and(|value| !value.eq_ignore_ascii_case("false"))
    };
    // Another listener may have the handler.
    let is_global = |name: &&str| {
        super::of_process(name).is_some_and(|value| !value.eq_ignore_ascii_case("false"))
    };
    for name in checks.into_iter().filter(is_global) {
        tracing::warn!("{name} does not apply to a listener without {HANDLER}={STRIMZI_VALIDATOR}");
    }
    match checks.into_iter().find(is_on) {
        Some(name) => Err(SettingsError(format!(
            "the JAAS option {name} needs {HANDLER}={STRIMZI_VALIDATOR}"
        ))),
        None => Ok(()),
    }
}

fn rules(options: &Options) -> Result<Rules, SettingsError> {
    let issuer = options.text(ISSUER);
    if options.boolean(CHECK_ISSUER, true)? && issuer.is_none() {
        return Err(SettingsError(format!(
            "{ISSUER} is required, unless {CHECK_ISSUER} is false"
        )));
    }
    let audience = match (
        options.boolean(CHECK_AUDIENCE, false)?,
        options.text(CLIENT_ID),
    ) {
        (false, _) => None,
        (true, Some(id)) => Some(id),
        (true, None) => {
            return Err(SettingsError(format!(
                "{CHECK_AUDIENCE} needs {CLIENT_ID}, which is the audience"
            )));
        }
    };
    let checks_type = options.boolean(CHECK_TYPE, true)?;
    Ok(Rules {
        issuer: issuer.map(|issuer| Expected::new(issuer, ISSUER)),
        audiences: audience.map(|id| Expected::new(vec![id], CHECK_AUDIENCE)),
        users: users(options)?,
        dialect: Dialect::Strimzi { checks_type },
        clock_skew_seconds: claims::clock_skew_seconds(options.lookup)?,
    })
}

fn users(options: &Options) -> Result<Vec<UserClaim>, SettingsError> {
    let claim = |name: &str, text: &str, prefix: &str| {
        let prefix = options.text(prefix).unwrap_or_default();
        claims::parse_path(name, text).map(|path| UserClaim { path, prefix })
    };
    let user = options.text(USER);
    let mut users = vec![claim(USER, user.as_deref().unwrap_or("sub"), USER_PREFIX)?];
    if let Some(fallback) = options.text(FALLBACK) {
        if user.is_none() {
            return Err(SettingsError(format!("{FALLBACK} needs {USER}")));
        }
        users.push(claim(FALLBACK, &fallback, FALLBACK_PREFIX)?);
    }
    Ok(users)
}

fn refresh(options: &Options) -> Result<Refresh, SettingsError> {
    let seconds = |name, default: u64| options.number(name, default).map(Duration::from_secs);
    let (max_age, expiry) = (seconds(REFRESH, 300)?, seconds(EXPIRY, 360)?);
    if max_age.is_zero() || expiry <= max_age {
        return Err(SettingsError(format!(
            "{REFRESH} must be greater than 0 and less than {EXPIRY}"
        )));
    }
    Ok(Refresh {
        max_age,
        min_pause: Some(seconds(MIN_PAUSE, 1)?),
        expiry: Some(expiry),
    })
}
