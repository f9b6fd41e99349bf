//! The keys of a converter's connection to its registry.

use ottla_connect::config::{Check, DefaultValue, Definition, Importance, Kind};

use crate::clients::http::tls::tls_keys;

pub const URL: &str = "schema.registry.url";
/// The keys of [`CONFLUENT`] and [`TLS`] may have this prefix.
pub const CLIENT_PREFIX: &str = "schema.registry.";
pub const HEADER_PREFIX: &str = "request.header.";

const NULL: DefaultValue = DefaultValue::Null;
const CLAIMS: &str = "a token is used until the registry refuses it";

const fn text(value: &'static str) -> DefaultValue {
    DefaultValue::Text(value)
}

const fn key(
    name: &'static str,
    kind: Kind,
    default: DefaultValue,
    doc: &'static str,
) -> Definition {
    Definition::new(name, kind, default, Importance::Low, doc)
}

pub const TLS: &[Definition] = tls_keys!("");

pub const CONFLUENT: &[Definition] = &[
    key(
        "basic.auth.credentials.source",
        Kind::String,
        text("URL"),
        "Where the user and password are.",
    )
    .only(
        &["URL", "USER_INFO", ""],
        "put the user and password in basic.auth.user.info",
    ),
    key(
        "basic.auth.user.info",
        Kind::Password,
        NULL,
        "USER:PASSWORD",
    ),
    key(
        "bearer.auth.credentials.source",
        Kind::String,
        text("STATIC_TOKEN"),
        "Where the token comes from.",
    )
    .only(
        &["STATIC_TOKEN", "OAUTHBEARER", ""],
        "set bearer.auth.token, or the keys of an OAuth client",
    ),
    key(
        "bearer.auth.token",
        Kind::Password,
        NULL,
        "The static token.",
    ),
    key(
        "bearer.auth.issuer.endpoint.url",
        Kind::String,
        NULL,
        "The OAuth token endpoint.",
    ),
    key(
        "bearer.auth.client.id",
        Kind::String,
        NULL,
        "The OAuth client id.",
    ),
    key(
        "bearer.auth.client.secret",
        Kind::Password,
        NULL,
        "The OAuth client secret.",
    ),
    key("bearer.auth.scope", Kind::String, NULL, "The OAuth scope."),
    key(
        "bearer.auth.logical.cluster",
        Kind::String,
        NULL,
        "The registry's cluster id in Confluent Cloud.",
    ),
    key(
        "bearer.auth.identity.pool.id",
        Kind::String,
        NULL,
        "The identity pool in Confluent Cloud.",
    ),
    key(
        "bearer.auth.cache.expiry.buffer.seconds",
        Kind::Short,
        NULL,
        "How early a token is replaced.",
    )
    .without_effect(CLAIMS),
    key(
        "bearer.auth.scope.claim.name",
        Kind::String,
        NULL,
        "The token's scope claim.",
    )
    .without_effect(CLAIMS),
    key(
        "bearer.auth.sub.claim.name",
        Kind::String,
        NULL,
        "The token's subject claim.",
    )
    .without_effect(CLAIMS),
    key(
        "http.connect.timeout.ms",
        Kind::Int,
        text("10000"),
        "The timeout of connecting.",
    )
    .check(Check::AtLeast(1)),
    key(
        "http.read.timeout.ms",
        Kind::Int,
        text("10000"),
        "The timeout of a request. It doubles after each timeout, up to a minute.",
    )
    .check(Check::AtLeast(1)),
    key(
        "retries.wait.ms",
        Kind::Int,
        text("200"),
        "The first backoff.",
    )
    .check(Check::AtLeast(1)),
    key(
        "retries.max.wait.ms",
        Kind::Int,
        text("20000"),
        "The longest backoff.",
    )
    .check(Check::AtLeast(1)),
    key("max.retries", Kind::Int, NULL, "The retries of a request.")
        .without_effect("requests are retried until the registry answers"),
    key(
        "proxy.host",
        Kind::String,
        NULL,
        "The host of an HTTP proxy.",
    ),
    key(
        "proxy.port",
        Kind::Int,
        text("-1"),
        "The port of an HTTP proxy.",
    ),
];

pub const GLUE: &[Definition] = &[
    key(
        "region",
        Kind::String,
        NULL,
        "The AWS region. If not set, the worker's AWS_REGION or AWS_DEFAULT_REGION.",
    ),
    key(
        "endpoint",
        Kind::String,
        NULL,
        "The URL of AWS Glue. If not set, that of the region.",
    ),
    key(
        "assumeRoleArn",
        Kind::String,
        NULL,
        "A role to assume, for a registry in another account.",
    ),
    key(
        "assumeRoleSessionName",
        Kind::String,
        text("kafka-connect-session"),
        "The session name for that role.",
    ),
    key("proxyUrl", Kind::String, NULL, "The URL of an HTTP proxy."),
];
