//! Keys of the metrics listener's security, and of the security audit log.

use super::super::{ConfigDef, Kind, boolean, long, password, text_unset};

pub(super) static DEFS: &[ConfigDef] = &[
    boolean(
        "ottla.metrics.tls.enable",
        "false",
        "Serves `ottla.metrics.listener` over HTTPS, with the keys `listener.name.metrics.ssl.*` or `ssl.*`.",
    ),
    text_unset(
        "ottla.metrics.username",
        "A user who can log in to the metrics listener with Basic authentication.",
    ),
    password(
        "ottla.metrics.password",
        "The password of `ottla.metrics.username`.",
    ),
    text_unset(
        "ottla.metrics.password.file",
        "A file of `user=password` lines for Basic authentication on the metrics listener. Reloaded when it changes.",
    ),
    boolean(
        "ottla.metrics.scram.enable",
        "false",
        "Lets the cluster's SCRAM users log in to the metrics listener with Basic authentication.",
    ),
    text_unset(
        "ottla.metrics.oauth.jwks.url",
        "The signing keys of Bearer tokens for the metrics listener.",
    ),
    text_unset(
        "ottla.metrics.oauth.issuer",
        "The issuer that Bearer tokens must have.",
    ),
    text_unset(
        "ottla.metrics.oauth.issuers",
        "Further issuers of Bearer tokens, each with its own keys, audience and user names, as a JSON array.",
    ),
    text_unset(
        "ottla.metrics.oauth.audience",
        "The audience that Bearer tokens must have.",
    ),
    text_unset(
        "ottla.metrics.oauth.user.claim",
        "The claim of a Bearer token that names the user. If unset, `sub`.",
    ),
    text_unset(
        "ottla.metrics.read.users",
        "The users who may read metrics, separated by semicolons. If unset, every user who can log in.",
    ),
    ConfigDef::new(
        Kind::Boolean,
        "ottla.security.audit.enable",
        None,
        "Records logins, denials and administrative changes in `__security_audit`. If unset, true with a secured \
         listener or an authorizer.",
    ),
    long(
        "ottla.security.audit.retention.ms",
        "7776000000",
        "`retention.ms` of `__security_audit`. The active controller's value applies.",
    )
    .at_least(60_000),
    long(
        "ottla.security.audit.retention.bytes",
        "268435456",
        "`retention.bytes` of each of the three partitions of `__security_audit`. The active controller's value applies.",
    )
    .at_least(1 << 20),
];
