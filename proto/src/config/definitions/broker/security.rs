//! TLS, ACLs and delegation tokens. Keys that turn on delegation tokens or name a custom Java class are refused.

use super::super::{
    ConfigDef, boolean, class, class_unset, list, long, password, text, text_unset,
};

const TOKENS: &str = "delegation tokens";
const NO_TOKENS: &str = "delegation tokens are not supported";
const NO_JVM: &str = "Java classes cannot be loaded";
const OPENSSL: &str = "OpenSSL provides TLS";
const PRINCIPAL_BUILDER: &str =
    "org.apache.kafka.common.security.authenticator.DefaultKafkaPrincipalBuilder";

pub(super) static DEFS: &[ConfigDef] = &[
    text(
        "authorizer.class.name",
        "",
        "The authorizer that checks ACLs; empty allows all operations.",
    )
    .low()
    .only(
        &[
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "kafka.security.authorizer.AclAuthorizer",
            "",
        ],
        NO_JVM,
    ),
    text_unset(
        "super.users",
        "Principals that bypass ACLs, semicolon separated.",
    )
    .low(),
    boolean(
        "allow.everyone.if.no.acl.found",
        "false",
        "Whether a resource without ACLs is open to everybody.",
    )
    .low(),
    list(
        "ottla.protected.topics",
        "",
        "Further topics that allow.everyone.if.no.acl.found does not open, such as the storage topics of separate Connect workers.",
    )
    .low(),
    class(
        "principal.builder.class",
        PRINCIPAL_BUILDER,
        "Derives the principal from the SASL login or the client certificate.",
    )
    .only(&[PRINCIPAL_BUILDER, "io.strimzi.kafka.oauth.server.OAuthKafkaPrincipalBuilder", ""], NO_JVM),
    text_unset("security.providers", "Java security providers.")
        .low()
        .no_effect(OPENSSL),
    password(
        "delegation.token.secret.key",
        "The secret that signs delegation tokens.",
    )
    .not_built(TOKENS),
    password(
        "delegation.token.master.key",
        "The older name of `delegation.token.secret.key`.",
    )
    .not_built(TOKENS),
    long(
        "delegation.token.max.lifetime.ms",
        "604800000",
        "How long a delegation token can be renewed.",
    )
    .at_least(1)
    .no_effect(NO_TOKENS),
    long(
        "delegation.token.expiry.time.ms",
        "86400000",
        "How long a delegation token lasts without renewal.",
    )
    .at_least(1)
    .no_effect(NO_TOKENS),
    long(
        "delegation.token.expiry.check.interval.ms",
        "3600000",
        "How often expired delegation tokens are removed.",
    )
    .at_least(1)
    .low()
    .no_effect(NO_TOKENS),
    list(
        "ssl.cipher.suites",
        "",
        "The enabled cipher suites, by their Java names, in order of preference.",
    ),
    text(
        "ssl.client.auth",
        "none",
        "Whether clients present a certificate: `none`, `requested` or `required`.",
    ),
    text_unset(
        "ssl.crl.location",
        "A file of CRLs, in PEM or DER, against which the certificates of clients and other nodes are checked. It is \
         reloaded when it changes.",
    ),
    list(
        "ssl.enabled.protocols",
        "TLSv1.2,TLSv1.3",
        "The enabled TLS versions. Versions before TLSv1.2 are never used.",
    ),
    text(
        "ssl.endpoint.identification.algorithm",
        "https",
        "`https` verifies the host name in a peer's certificate; empty disables the check.",
    ),
    class_unset(
        "ssl.engine.factory.class",
        "A Java class that creates TLS engines.",
    )
    .only(
        &[
            "org.apache.kafka.common.security.ssl.DefaultSslEngineFactory",
            "",
        ],
        NO_JVM,
    ),
    password("ssl.key.password", "The password of the private key.").per_broker(),
    text(
        "ssl.keymanager.algorithm",
        "SunX509",
        "The algorithm of the key manager.",
    )
    .no_effect(OPENSSL),
    password(
        "ssl.keystore.certificate.chain",
        "The certificate chain, as PEM.",
    )
    .per_broker(),
    password("ssl.keystore.key", "The private key, as PEM.").per_broker(),
    text_unset(
        "ssl.keystore.location",
        "The file of the key store. It is reloaded when it changes.",
    )
    .per_broker(),
    text_unset(
        "ottla.ssl.key.location",
        "A PEM file with the private key, if the key store holds only certificates.",
    )
    .per_broker(),
    password("ssl.keystore.password", "The password of the key store.").per_broker(),
    text(
        "ssl.keystore.type",
        "JKS",
        "The format of the key store: `JKS`, `PKCS12` or `PEM`. The content decides which is read.",
    )
    .per_broker(),
    text(
        "ssl.principal.mapping.rules",
        "DEFAULT",
        "Rules that turn the subject of a client certificate into a principal.",
    ),
    text(
        "ssl.protocol",
        "TLSv1.3",
        "`TLSv1.2` keeps connections to other nodes from using TLS 1.3.",
    ),
    text_unset("ssl.provider", "The Java provider of TLS.").no_effect(OPENSSL),
    text_unset(
        "ssl.secure.random.implementation",
        "The source of random numbers.",
    )
    .no_effect(OPENSSL),
    text(
        "ssl.trustmanager.algorithm",
        "PKIX",
        "The algorithm of the trust manager.",
    )
    .no_effect(OPENSSL),
    password(
        "ssl.truststore.certificates",
        "The trusted certificates, as PEM.",
    )
    .per_broker(),
    text_unset(
        "ssl.truststore.location",
        "The file of the trust store. It is reloaded when it changes.",
    )
    .per_broker(),
    password(
        "ssl.truststore.password",
        "The password of the trust store.",
    )
    .per_broker(),
    text(
        "ssl.truststore.type",
        "JKS",
        "The format of the trust store: `JKS`, `PKCS12` or `PEM`. The content decides which is read.",
    )
    .per_broker(),
    boolean(
        "ssl.allow.dn.changes",
        "false",
        "Whether a reloaded certificate may have another subject.",
    ),
    boolean(
        "ssl.allow.san.changes",
        "false",
        "Whether a reloaded certificate may lack some of the previous alternative names.",
    ),
];
