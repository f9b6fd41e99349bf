//! SASL authentication. A key is read and checked only if a listener uses its mechanism.

use super::super::{
    ConfigDef, boolean, class, class_unset, double, int, int_unset, list, long, password, short,
    text, text_unset,
};
use super::list_unset;

const NO_KERBEROS: &str = "Kerberos is not supported";
const NO_ASSERTIONS: &str = "nodes get their tokens with a client id and secret, or from a file";
const FIXED_REFRESH: &str = "a token is renewed after 80% of its lifetime";

const CLIENT_KEY: &str = "it is a client setting";
const NOT_KAFKAS: &str = "Kafka has no such key";
const NOT_THE_USER: &str =
    "Kafka has no such key, and sasl.oauthbearer.sub.claim.name selects the user";

/// What follows `sasl.oauthbearer.` at the start of keys that Kafka's brokers ignore and that restrict no login.
const STRAY_OAUTH_KEYS: &[(&str, &str)] = &[
    ("allowed.urls", NOT_KAFKAS),
    ("client.", CLIENT_KEY),
    ("config", CLIENT_KEY),
    ("extensions", CLIENT_KEY),
    ("grant.type", CLIENT_KEY),
    ("groups.claim", NOT_KAFKAS),
    ("jwks.endpoint.uri", NOT_KAFKAS),
    ("jwks.ur", NOT_KAFKAS),
    ("method", CLIENT_KEY),
    ("principal.claim", NOT_THE_USER),
    ("scope.claim", NOT_KAFKAS),
    ("token.endpoint", NOT_KAFKAS),
    ("token.ur", NOT_KAFKAS),
    ("user.claim", NOT_THE_USER),
    ("username.claim", NOT_THE_USER),
];

/// Why an unknown OAuth key can be ignored, with or without a listener's prefix.
pub(super) fn stray(name: &str) -> Option<&'static str> {
    let (prefix, rest) = name.rsplit_once("sasl.oauthbearer.")?;
    let (_, why) = STRAY_OAUTH_KEYS
        .iter()
        .find(|(start, _)| rest.starts_with(start))?;
    (prefix.is_empty() || prefix.starts_with("listener.name.")).then_some(*why)
}

pub(super) static DEFS: &[ConfigDef] = &[
    text_unset(
        "ottla.oauth.issuers",
        "Further issuers of OAUTHBEARER tokens, each with its own keys, audience and user names, as a JSON array.",
    ),
    password(
        "ottla.scram.initial.users",
        "SCRAM users that the controller creates if the cluster has none, in the syntax of kafka-storage's \
         --add-scram: SCRAM-SHA-512=[name=admin,password=secret].",
    ),
    class_unset(
        "sasl.client.callback.handler.class",
        "The client callback handler of logins between nodes. Only Kafka's own classes are accepted.",
    ),
    list(
        "sasl.enabled.mechanisms",
        "GSSAPI",
        "The mechanisms of a SASL listener: PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, OAUTHBEARER. GSSAPI is refused.",
    ),
    password(
        "sasl.jaas.config",
        "The JAAS entry of a mechanism. Set it as listener.name.LISTENER.MECHANISM.sasl.jaas.config.",
    ),
    text(
        "sasl.kerberos.kinit.cmd",
        "/usr/bin/kinit",
        "The kinit command.",
    )
    .no_effect(NO_KERBEROS),
    long(
        "sasl.kerberos.min.time.before.relogin",
        "60000",
        "The wait between two Kerberos logins.",
    )
    .no_effect(NO_KERBEROS),
    list(
        "sasl.kerberos.principal.to.local.rules",
        "DEFAULT",
        "Rules that shorten Kerberos names.",
    )
    .no_effect(NO_KERBEROS),
    text_unset(
        "sasl.kerberos.service.name",
        "The Kerberos name of the brokers.",
    )
    .no_effect(NO_KERBEROS),
    double(
        "sasl.kerberos.ticket.renew.jitter",
        "0.05",
        "Jitter of the ticket renewal time.",
    )
    .no_effect(NO_KERBEROS),
    double(
        "sasl.kerberos.ticket.renew.window.factor",
        "0.8",
        "The part of a ticket's life after which it is renewed.",
    )
    .no_effect(NO_KERBEROS),
    class_unset(
        "sasl.login.callback.handler.class",
        "The login callback handler of logins between nodes. Only Kafka's own classes and Strimzi's OAuth handler are accepted.",
    ),
    class_unset(
        "sasl.login.class",
        "The login class of logins between nodes. Only Kafka's own classes are accepted.",
    ),
    int_unset(
        "sasl.login.connect.timeout.ms",
        "Timeout for connecting to the identity provider.",
    ),
    int_unset(
        "sasl.login.read.timeout.ms",
        "Timeout for a response of the identity provider.",
    ),
    short(
        "sasl.login.refresh.buffer.seconds",
        "300",
        "Time before expiry at which a login is renewed at the latest.",
    )
    .no_effect(FIXED_REFRESH),
    short(
        "sasl.login.refresh.min.period.seconds",
        "60",
        "The least time between two renewals.",
    )
    .no_effect(FIXED_REFRESH),
    double(
        "sasl.login.refresh.window.factor",
        "0.8",
        "The part of a login's life after which it is renewed.",
    )
    .no_effect(FIXED_REFRESH),
    double(
        "sasl.login.refresh.window.jitter",
        "0.05",
        "Jitter of the login renewal time.",
    )
    .no_effect(FIXED_REFRESH),
    long(
        "sasl.login.retry.backoff.ms",
        "100",
        "Initial retry backoff after a failed login.",
    ),
    long(
        "sasl.login.retry.backoff.max.ms",
        "10000",
        "Maximum retry backoff after a failed login.",
    ),
    text(
        "sasl.mechanism.controller.protocol",
        "GSSAPI",
        "The SASL mechanism between brokers and controllers.",
    ),
    text(
        "sasl.mechanism.inter.broker.protocol",
        "GSSAPI",
        "The SASL mechanism between brokers.",
    ),
    class_unset(
        "sasl.server.callback.handler.class",
        "The server callback handler of a mechanism. Only Strimzi's OAuth validator and Kafka's own classes are accepted, except the unsecured token validator.",
    ),
    int(
        "sasl.server.max.receive.size",
        "524288",
        "The largest request before a connection has logged in.",
    )
    .partly("a message before the login has at most 256 KiB"),
    long(
        "connections.max.reauth.ms",
        "0",
        "How long a SASL session lasts before the client must re-authenticate; 0 is unlimited.",
    ),
    text(
        "sasl.oauthbearer.assertion.algorithm",
        "RS256",
        "How assertions are signed.",
    )
    .no_effect(NO_ASSERTIONS),
    text_unset(
        "sasl.oauthbearer.assertion.claim.aud",
        "The audience in assertions.",
    )
    .no_effect(NO_ASSERTIONS),
    int(
        "sasl.oauthbearer.assertion.claim.exp.seconds",
        "300",
        "How long assertions are valid.",
    )
    .no_effect(NO_ASSERTIONS),
    text_unset(
        "sasl.oauthbearer.assertion.claim.iss",
        "The issuer in assertions.",
    )
    .no_effect(NO_ASSERTIONS),
    boolean(
        "sasl.oauthbearer.assertion.claim.jti.include",
        "false",
        "Whether assertions have an id.",
    )
    .no_effect(NO_ASSERTIONS),
    int(
        "sasl.oauthbearer.assertion.claim.nbf.seconds",
        "60",
        "How far in the past an assertion's validity starts.",
    )
    .no_effect(NO_ASSERTIONS),
    text_unset(
        "sasl.oauthbearer.assertion.claim.sub",
        "The subject in assertions.",
    )
    .no_effect(NO_ASSERTIONS),
    text_unset(
        "sasl.oauthbearer.assertion.file",
        "A file with a ready assertion.",
    )
    .no_effect(NO_ASSERTIONS),
    text_unset(
        "sasl.oauthbearer.assertion.private.key.file",
        "The file of the key that signs assertions.",
    )
    .no_effect(NO_ASSERTIONS),
    password(
        "sasl.oauthbearer.assertion.private.key.passphrase",
        "The passphrase of that key.",
    )
    .no_effect(NO_ASSERTIONS),
    text_unset(
        "sasl.oauthbearer.assertion.template.file",
        "A file with the fixed parts of assertions.",
    )
    .no_effect(NO_ASSERTIONS),
    text_unset(
        "sasl.oauthbearer.client.credentials.client.id",
        "The client id at the identity provider.",
    ),
    password(
        "sasl.oauthbearer.client.credentials.client.secret",
        "The client secret at the identity provider.",
    ),
    int(
        "sasl.oauthbearer.clock.skew.seconds",
        "30",
        "The clock skew allowed for the expiry and not-before time of a token.",
    ),
    boolean(
        "sasl.oauthbearer.allow.unverified.audience",
        "false",
        "Whether a token may name any audience if none is expected.",
    )
    .only(
        &["false"],
        "a token for another service must not log in. List the audiences in sasl.oauthbearer.expected.audience",
    ),
    boolean(
        "sasl.oauthbearer.allow.unverified.issuer",
        "false",
        "Whether a token may name any issuer if none is expected.",
    )
    .partly("only an explicit false makes sasl.oauthbearer.expected.issuer mandatory"),
    list_unset(
        "sasl.oauthbearer.expected.audience",
        "A token must name one of these audiences. If unset, it must name none.",
    ),
    text_unset(
        "sasl.oauthbearer.expected.issuer",
        "The issuer that a token must name.",
    ),
    boolean(
        "sasl.oauthbearer.header.urlencode",
        "false",
        "Whether credentials are URL-encoded.",
    ),
    long(
        "sasl.oauthbearer.jwks.endpoint.refresh.ms",
        "3600000",
        "The maximum age of the cached signing keys.",
    ),
    long(
        "sasl.oauthbearer.jwks.endpoint.retry.backoff.ms",
        "100",
        "Initial retry backoff after a failed JWKS fetch.",
    ),
    long(
        "sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms",
        "10000",
        "Maximum retry backoff after a failed JWKS fetch, and the minimum interval between fetches for unknown key ids.",
    ),
    text_unset(
        "sasl.oauthbearer.jwks.endpoint.url",
        "The https:, http: or file: URL of the identity provider's signing keys. Required for OAUTHBEARER, unless ottla.oauth.issuers or Strimzi's options supply keys.",
    ),
    class(
        "sasl.oauthbearer.jwt.retriever.class",
        "org.apache.kafka.common.security.oauthbearer.DefaultJwtRetriever",
        "The token retriever of logins between nodes. Only Kafka's classes for client credentials and files are accepted.",
    ),
    class(
        "sasl.oauthbearer.jwt.validator.class",
        "org.apache.kafka.common.security.oauthbearer.DefaultJwtValidator",
        "The token validator. Only Kafka's own classes for brokers are accepted.",
    ),
    text_unset(
        "sasl.oauthbearer.scope",
        "The scope that a node requests for its token.",
    ),
    text(
        "sasl.oauthbearer.scope.claim.name",
        "scope",
        "The claim that holds the scope.",
    )
    .no_effect("ACLs use the subject of a token, not its scope"),
    text(
        "sasl.oauthbearer.sub.claim.name",
        "sub",
        "The claim that holds the subject.",
    ),
    text_unset(
        "sasl.oauthbearer.token.endpoint.url",
        "The https:, http: or file: URL from which a node gets its token for logins between nodes.",
    ),
];
