//! Clients of the brokers, from Kafka's keys.
//!
//! The client library has Kafka's names for most keys; the rest is translated, or ignored with a notice. A key
//! that would protect the connection and cannot be followed is an error.

use ottla_connect::config::{Props, with_prefix};
use ottla_connect::error::ConnectError;
use ottla_security::tls::{KEY_LOCATION, STORE_KEYS};
use rdkafka::ClientConfig;

use super::certificates::Keys;
use super::client::KafkaConfig;
use super::login::{CIPHER_SUITES, Login};
use super::overrides::{self, TOKEN_URL};
use super::{msk_login, owner};

/// Keys that go to every client as they are.
const COMMON: &[&str] = &[
    "bootstrap.servers",
    "client.id",
    "client.dns.lookup",
    "client.rack",
    "connections.max.idle.ms",
    "reconnect.backoff.max.ms",
    "reconnect.backoff.ms",
    "retry.backoff.max.ms",
    "retry.backoff.ms",
    "sasl.kerberos.service.name",
    "socket.connection.setup.timeout.ms",
];

/// Keys that [`ottla_client::librdkafka_settings`] translates.
const SECURITY: &[&str] = &[
    "sasl.jaas.config",
    "sasl.mechanism",
    "sasl.password",
    "sasl.username",
    "security.protocol",
    "ssl.endpoint.identification.algorithm",
];

/// Token URLs that connectors may use. Kafka has a system property for this.
const ALLOWED_URLS: &str = "sasl.oauthbearer.allowed.urls";

const CONSUMER: &[&str] = &[
    "allow.auto.create.topics",
    "auto.offset.reset",
    "check.crcs",
    "fetch.max.bytes",
    "fetch.min.bytes",
    "group.id",
    "group.instance.id",
    "heartbeat.interval.ms",
    "isolation.level",
    "max.partition.fetch.bytes",
    "max.poll.interval.ms",
    "session.timeout.ms",
];

const PRODUCER: &[&str] = &[
    "acks",
    "batch.size",
    "compression.type",
    "delivery.timeout.ms",
    "enable.idempotence",
    "linger.ms",
    "max.in.flight.requests.per.connection",
    "request.timeout.ms",
    "retries",
];

/// Keys that [`translate`] follows for some role.
const TRANSLATED: &[&str] = &[
    "buffer.memory",
    "default.api.timeout.ms",
    "fetch.max.wait.ms",
    "max.request.size",
    "metadata.max.age.ms",
    "partition.assignment.strategy",
    "receive.buffer.bytes",
    "send.buffer.bytes",
];

const NO_JVM: &str = "Java classes cannot be loaded";
const NO_EQUIVALENT: &str = "librdkafka has no equivalent";
const OWN_COMMITS: &str = "the worker commits offsets once records are delivered";
const NO_REPORTERS: &str = "metrics are served for Prometheus";
/// Keys that files have and that mean nothing here, and why.
const WITHOUT_EFFECT: &[(&str, &str)] = &[
    ("auto.include.jmx.reporter", NO_REPORTERS),
    (
        "max.block.ms",
        "a dead letter waits up to two minutes for buffer space and its acknowledgement",
    ),
    (
        "max.poll.records",
        "polls are limited by bytes, not by record count",
    ),
    ("auto.commit.interval.ms", OWN_COMMITS),
    ("enable.auto.commit", OWN_COMMITS),
    ("interceptor.classes", NO_JVM),
    ("key.deserializer", NO_JVM),
    ("key.serializer", NO_JVM),
    ("partitioner.class", NO_JVM),
    ("value.deserializer", NO_JVM),
    ("value.serializer", NO_JVM),
    ("compression.gzip.level", NO_EQUIVALENT),
    ("compression.lz4.level", NO_EQUIVALENT),
    ("compression.zstd.level", NO_EQUIVALENT),
    ("enable.metrics.push", NO_EQUIVALENT),
    ("exclude.internal.topics", NO_EQUIVALENT),
    ("group.protocol", NO_EQUIVALENT),
    ("group.remote.assignor", NO_EQUIVALENT),
    ("metadata.max.idle.ms", NO_EQUIVALENT),
    ("metadata.recovery.rebootstrap.trigger.ms", NO_EQUIVALENT),
    ("metadata.recovery.strategy", NO_EQUIVALENT),
    ("partitioner.adaptive.partitioning.enable", NO_EQUIVALENT),
    ("partitioner.availability.timeout.ms", NO_EQUIVALENT),
    ("partitioner.ignore.keys", NO_EQUIVALENT),
    ("socket.connection.setup.timeout.max.ms", NO_EQUIVALENT),
    ("transaction.timeout.ms", NO_EQUIVALENT),
    ("transactional.id", NO_EQUIVALENT),
    ("metric.reporters", NO_REPORTERS),
    ("metrics.num.samples", NO_REPORTERS),
    ("metrics.recording.level", NO_REPORTERS),
    ("metrics.sample.window.ms", NO_REPORTERS),
];
/// librdkafka's cache age is three times this, and overflows a 32-bit count of microseconds above 2,147 s. Existing
/// topics then appear to be unknown.
const METADATA_AGE_MAX_MS: i64 = 700_000;
const SOCKET_BYTES_MAX: i64 = 100_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Consumer,
    Producer,
    Admin,
}

impl Role {
    fn own(self) -> &'static [&'static str] {
        match self {
            Role::Consumer => CONSUMER,
            Role::Producer => PRODUCER,
            Role::Admin => &[],
        }
    }

    pub fn prefix(self) -> &'static str {
        match self {
            Role::Consumer => "consumer.",
            Role::Producer => "producer.",
            Role::Admin => "admin.",
        }
    }

    pub fn overrides(self) -> &'static str {
        match self {
            Role::Consumer => "consumer.override.",
            Role::Producer => "producer.override.",
            Role::Admin => "admin.override.",
        }
    }
}

/// `connector.client.config.override.policy`
fn check_policy(worker: &Props, key: &str) -> Result<(), ConnectError> {
    let policy = worker.get("connector.client.config.override.policy");
    let policy = policy.map_or("All", String::as_str);
    let policy = policy.rsplit('.').next().unwrap_or(policy);
    let principal = ["sasl.jaas.config", "sasl.mechanism", "security.protocol"];
    let allowed = match policy
        .strip_suffix("ConnectorClientConfigOverridePolicy")
        .unwrap_or(policy)
    {
        "None" => false,
        "Principal" => principal.contains(&key),
        "Allowlist" => {
            let list = worker.get("connector.client.config.override.allowlist");
            list.is_some_and(|l| l.split(',').any(|k| k.trim() == key))
        }
        _ => true,
    };
    if allowed {
        return Ok(());
    }
    Err(ConnectError::config(format!(
        "The '{policy}' policy does not allow '{key}' to be overridden in the connector configuration."
    )))
}

/// With a URL of its own, a connector could send any file to a broker, or the worker's client secret to any server.
fn check_token_url(worker: &Props, url: &str) -> Result<(), ConnectError> {
    let prefixes = [
        "",
        Role::Producer.prefix(),
        Role::Consumer.prefix(),
        Role::Admin.prefix(),
    ];
    let own = prefixes.map(|prefix| overrides::token_urls(&with_prefix(worker, prefix)));
    let listed = worker
        .get(ALLOWED_URLS)
        .into_iter()
        .flat_map(|list| list.split(','));
    let mut allowed = own.iter().flatten().map(String::as_str).chain(listed);
    match allowed.any(|allowed| allowed.trim() == url.trim()) {
        true => Ok(()),
        false => Err(ConnectError::config(format!(
            "A connector can override '{TOKEN_URL}' only with the worker's own URL, or one in its '{ALLOWED_URLS}'."
        ))),
    }
}

/// The worker's keys without a prefix that every client inherits.
fn shared_keys(worker: &Props) -> Props {
    let mut keys = Props::new();
    let everybody = [
        "bootstrap.servers",
        "client.dns.lookup",
        "security.protocol",
    ];
    for (key, value) in worker {
        let security = key.starts_with("sasl.") || key.starts_with("ssl.") || key == KEY_LOCATION;
        if security || everybody.contains(&key.as_str()) {
            keys.insert(key.clone(), value.clone());
        }
    }
    keys
}

/// The keys of a client for the worker's own topics. A login under the role's prefix is for connectors.
pub fn worker_keys(role: Role, worker: &Props) -> Props {
    let (mut keys, mut specific) = (shared_keys(worker), with_prefix(worker, role.prefix()));
    overrides::keep_login(&keys, &mut specific);
    keys.extend(specific);
    keys
}

/// The keys of a connector's client: the worker's, then those under the role's prefix, then the connector's.
pub fn client_keys(role: Role, worker: &Props, connector: &Props) -> Result<Props, ConnectError> {
    let own = overrides::of(role, connector);
    for key in own.keys() {
        check_policy(worker, key)?;
    }
    for url in overrides::token_urls(&own) {
        check_token_url(worker, &url)?;
    }
    let mut keys = shared_keys(worker);
    overrides::apply(&mut keys, &with_prefix(worker, role.prefix()));
    let inherited = keys.clone();
    overrides::apply(&mut keys, &own);
    match msk_login::is_used(&keys) {
        true => msk_login::check(role.overrides(), &inherited, &keys)?,
        false => overrides::check_login(role.overrides(), &own, &keys)?,
    }
    // With a password, what remains of an inherited OAUTHBEARER login would be refused as unsupported.
    if (keys.contains_key(TOKEN_URL) || overrides::is_strimzi(&keys)) && !overrides::is_oauth(&keys)
    {
        keys.retain(|key, _| own.contains_key(key) || !is_oauth_key(key));
    }
    owner::restrict(&mut keys, connector)?;
    Ok(keys)
}

/// Keys of a client that mean nothing here, with their prefix, and why.
pub fn without_effect(prefix: &str, given: &Props) -> Vec<(String, &'static str)> {
    let keys = with_prefix(given, prefix);
    let idle = WITHOUT_EFFECT.iter().filter(|(k, _)| keys.contains_key(*k));
    idle.map(|(key, why)| (format!("{prefix}{key}"), *why))
        .collect()
}

/// Keys that the client with this prefix does not have, each with the nearest one that it has.
pub fn unknown(role: Role, prefix: &str, given: &Props) -> Vec<(String, Option<String>)> {
    let idle = WITHOUT_EFFECT.iter().map(|(key, _)| key);
    let known = COMMON
        .iter()
        .chain(role.own())
        .chain(SECURITY)
        .chain(STORE_KEYS)
        .chain(TRANSLATED)
        .chain(idle);
    let known = known.chain(&["request.timeout.ms"]).copied();
    let keys = with_prefix(given, prefix).into_keys();
    // `admin.listeners` configures the REST API.
    let keys = keys.filter(|key| !(prefix == "admin." && key.starts_with("listeners")));
    let unknown = keys.filter(|key| !is_security(key) && !known.clone().any(|k| k == key));
    let with_nearest = unknown.map(|key| {
        let nearest = ottla_base::nearest(&key, known.clone());
        (
            format!("{prefix}{key}"),
            nearest.map(|nearest| format!("{prefix}{nearest}")),
        )
    });
    with_nearest.collect()
}

fn is_security(key: &str) -> bool {
    key.starts_with("ssl.") || key.starts_with("sasl.") || key == "security.providers"
}

/// Whether a TLS or SASL key is left over from another `security.protocol`. Kafka's clients ignore it too.
fn is_left_over(key: &str, keys: &Props) -> bool {
    let protocol = keys
        .get("security.protocol")
        .map(|p| p.to_ascii_uppercase());
    let uses = |layer: &str| protocol.as_ref().is_some_and(|p| p.contains(layer));
    key.starts_with("ssl.") && !uses("SSL") || key.starts_with("sasl.") && !uses("SASL")
}

/// Whether the connection is as safe without this TLS or SASL key.
fn is_harmless(key: &str, value: &str) -> bool {
    match key {
        // These configure servers.
        "ssl.client.auth" => true,
        ALLOWED_URLS => true,
        // Java's defaults, which some tools write into every file.
        "ssl.keymanager.algorithm" => value == "SunX509",
        "ssl.trustmanager.algorithm" => value == "PKIX",
        // OpenSSL 3 negotiates TLS 1.2 or 1.3.
        "ssl.protocol" => ["TLS", "TLSv1.2", "TLSv1.3"].contains(&value),
        "ssl.enabled.protocols" => value.contains("TLSv1.2"),
        _ => value.is_empty(),
    }
}

/// A record is written once, however often it is sent; unless the keys say otherwise, or do not go with it.
pub fn idempotent(producer: &mut KafkaConfig) {
    let number = |key| producer.get(key).and_then(|n| n.parse::<i64>().ok());
    let (retries, in_flight) = (
        number("retries"),
        number("max.in.flight.requests.per.connection"),
    );
    let goes = retries.is_none_or(|n| n > 0) && in_flight.is_none_or(|n| n <= 5);
    producer.set("acks", "all");
    if producer.get("enable.idempotence").is_none() && goes {
        producer.set("enable.idempotence", "true");
    }
}

fn is_oauth_key(key: &str) -> bool {
    let prefixes = ["sasl.oauthbearer.", "sasl.login.", "sasl.client.callback."];
    prefixes.iter().any(|prefix| key.starts_with(prefix))
}

/// Whether [`Login`] reads this key.
fn is_login_key(key: &str, is_oauth: bool) -> bool {
    SECURITY.contains(&key)
        || STORE_KEYS.contains(&key)
        || key == CIPHER_SUITES
        || is_oauth && is_oauth_key(key)
}

/// The client library's configuration, or the key that it cannot follow.
pub fn client_config(role: Role, keys: &Props) -> Result<KafkaConfig, ConnectError> {
    let uses_sasl = !is_left_over("sasl.", keys);
    let is_iam = msk_login::is_used(keys);
    let is_oauth = is_iam || uses_sasl && overrides::is_oauth(keys);
    let (mut config, mut login_keys) = (ClientConfig::new(), Keys::new());
    for (key, value) in keys.iter().filter(|(key, _)| !is_left_over(key, keys)) {
        if is_login_key(key, is_oauth) {
            login_keys.insert(key.clone(), value.clone());
        } else if COMMON.contains(&key.as_str()) || role.own().contains(&key.as_str()) {
            config.set(key, value.trim());
        } else {
            translate(role, key, value.trim(), &mut config)?;
        }
    }
    if is_iam {
        msk_login::as_oauth(keys, &mut login_keys);
    }
    let login = Login::of(login_keys)?;
    for (key, value) in &login.settings {
        config.set(*key, value);
    }
    if is_oauth {
        let security = login.security.as_ref();
        security.map_err(|error| ConnectError::config(error.to_string()))?;
    } else if uses_sasl
        && keys.contains_key("sasl.jaas.config")
        && config
            .get("sasl.username")
            .and(config.get("sasl.password"))
            .is_none()
    {
        return Err(ConnectError::config(format!(
            "{}sasl.jaas.config needs a username and a password",
            role.prefix()
        )));
    }
    let is_secured = config.get("security.protocol") != Some("PLAINTEXT");
    let id = keys.get(owner::CLIENT_ID_PREFIX).cloned();
    Ok(KafkaConfig::new(config, is_secured.then_some(login), id))
}

/// Keys whose name or value differs.
fn translate(
    role: Role,
    key: &str,
    value: &str,
    config: &mut ClientConfig,
) -> Result<(), ConnectError> {
    match (role, key) {
        (Role::Consumer, "fetch.max.wait.ms") => {
            config.set("fetch.wait.max.ms", value);
        }
        (_, "metadata.max.age.ms") => {
            // The library looks for new topics by another key, and forgets what it knows by this one.
            let age: i64 = value.parse().map_err(|_| bad(key, value, "a number"))?;
            let age = age.clamp(10, METADATA_AGE_MAX_MS);
            config.set("topic.metadata.refresh.interval.ms", age.to_string());
            config.set(key, (3 * age).to_string());
        }
        (_, "receive.buffer.bytes" | "send.buffer.bytes") => {
            let bytes: i64 = value.parse().map_err(|_| bad(key, value, "a number"))?;
            // -1 is the system's own size, which is 0 for the library.
            let bytes = bytes.clamp(0, SOCKET_BYTES_MAX);
            config.set(format!("socket.{key}"), bytes.to_string());
        }
        (Role::Consumer, "partition.assignment.strategy") => {
            config.set(key, strategies(value)?);
        }
        (Role::Producer, "max.request.size") => {
            config.set("message.max.bytes", value);
        }
        (Role::Producer, "buffer.memory") => {
            let bytes: u64 = value.parse().map_err(|_| bad(key, value, "a number"))?;
            let kilobytes = (bytes / 1024).clamp(1, i32::MAX as u64);
            config.set("queue.buffering.max.kbytes", kilobytes.to_string());
        }
        (_, "request.timeout.ms" | "default.api.timeout.ms") => {
            config.set("socket.timeout.ms", value);
        }
        _ if !is_security(key) || is_harmless(key, value) => {}
        _ => {
            let name = format!("{}{key}", role.prefix());
            let why = match key {
                _ if key.contains("class") => NO_JVM,
                _ => NO_EQUIVALENT,
            };
            return Err(ConnectError::config(format!(
                "{name} is not supported by this worker's clients: {why}"
            )));
        }
    }
    Ok(())
}

fn bad(key: &str, value: &str, what: &str) -> ConnectError {
    ConnectError::config(format!(
        "Invalid value {value} for configuration {key}: not {what}"
    ))
}

fn strategies(value: &str) -> Result<String, ConnectError> {
    let names = value.split(',').map(|class| {
        let simple = class.trim().rsplit('.').next().unwrap_or_default();
        match simple {
            "RangeAssignor" => Ok("range"),
            "RoundRobinAssignor" => Ok("roundrobin"),
            "CooperativeStickyAssignor" | "StickyAssignor" => Ok("cooperative-sticky"),
            _ => Err(bad(
                "partition.assignment.strategy",
                simple,
                "a built-in assignor",
            )),
        }
    });
    Ok(names.collect::<Result<Vec<_>, _>>()?.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn props(pairs: &[(&str, &str)]) -> Props {
        pairs
            .iter()
            .map(|(k, v)| (k.to_string(), v.to_string()))
            .collect()
    }

    #[test]
    fn worker_then_prefix_then_connector() {
        let worker = props(&[
            ("bootstrap.servers", "a:1"),
            ("key.converter", "x"),
            ("consumer.fetch.max.wait.ms", "7"),
            ("consumer.auto.offset.reset", "latest"),
            ("producer.linger.ms", "5"),
        ]);
        let connector = props(&[("consumer.override.auto.offset.reset", "earliest")]);
        let keys = client_keys(Role::Consumer, &worker, &connector).unwrap();
        let config = client_config(Role::Consumer, &keys).unwrap();
        assert_eq!(config.get("bootstrap.servers"), Some("a:1"));
        assert_eq!(config.get("auto.offset.reset"), Some("earliest"));
        assert_eq!(config.get("fetch.wait.max.ms"), Some("7"));
        assert_eq!(config.get("key.converter"), None);
        assert_eq!(config.get("linger.ms"), None);
    }

    #[test]
    fn overrides_follow_the_policy() {
        let mut worker = props(&[("connector.client.config.override.policy", "None")]);
        let connector = props(&[("consumer.override.fetch.min.bytes", "1")]);
        assert!(client_keys(Role::Consumer, &worker, &connector).is_err());
        worker.insert(
            "connector.client.config.override.policy".into(),
            "Allowlist".into(),
        );
        worker.insert(
            "connector.client.config.override.allowlist".into(),
            "fetch.min.bytes".into(),
        );
        assert!(client_keys(Role::Consumer, &worker, &connector).is_ok());
    }

    #[test]
    fn only_keys_that_protect_the_connection_are_refused() {
        for (protocol, key, value, is_accepted) in [
            ("SSL", "interceptor.classes", "x", true),
            ("SSL", "no.such.key", "x", true),
            ("SSL", "ssl.enabled.protocols", "TLSv1.2,TLSv1.3", true),
            ("SSL", "ssl.enabled.protocols", "TLSv1.3", false),
            ("SSL", "ssl.cipher.suites", "TLS_AES_256_GCM_SHA384", true),
            ("SSL", "ssl.cipher.suites", "TLS_NO_SUCH_SUITE", false),
            ("SSL", "ssl.truststore.location", "/a.jks", false),
            ("SSL", "ssl.truststore.type", "JKS", true),
            ("SASL_SSL", "sasl.username", "me", true),
            ("SASL_SSL", "sasl.mechanism", "OAUTHBEARER", false),
            ("PLAINTEXT", "ssl.truststore.location", "/a.jks", true),
            ("SASL_SSL", "sasl.client.callback.handler.class", "x", false),
            ("SSL", "sasl.client.callback.handler.class", "x", true),
        ] {
            let keys = props(&[("security.protocol", protocol), (key, value)]);
            let config = client_config(Role::Consumer, &keys);
            assert_eq!(config.is_ok(), is_accepted, "{protocol} {key}");
        }
        let given = props(&[
            ("consumer.fetch.min.byte", "1"),
            ("consumer.max.poll.records", "1"),
        ]);
        let nearest = Some("consumer.fetch.min.bytes".to_owned());
        let expected = [("consumer.fetch.min.byte".to_owned(), nearest)];
        assert_eq!(unknown(Role::Consumer, "consumer.", &given), expected);
    }

    #[test]
    fn producers_keys_of_workers_files_are_taken() {
        let worker = props(&[
            ("producer.enable.idempotence", "true"),
            ("producer.retries", "2147483647"),
            ("producer.max.in.flight.requests.per.connection", "1"),
            ("producer.max.block.ms", "9223372036854775807"),
            ("producer.send.buffer.bytes", "-1"),
        ]);
        let keys = client_keys(Role::Producer, &worker, &Props::new()).unwrap();
        let mut config = client_config(Role::Producer, &keys).unwrap();
        assert_eq!(config.get("socket.send.buffer.bytes"), Some("0"));
        idempotent(&mut config);
        assert!(config.producer().is_ok());
        let idle = without_effect("producer.", &worker);
        assert_eq!(idle[0].0, "producer.max.block.ms");

        // What does not go with idempotence is not refused: it was not asked for.
        let mut many = KafkaConfig::default();
        many.set("max.in.flight.requests.per.connection", "10");
        idempotent(&mut many);
        assert_eq!(many.get("enable.idempotence"), None);
        assert!(many.producer().is_ok());
    }

    #[test]
    fn java_cipher_suites_become_an_openssl_list() {
        let list = |suites| {
            let keys = props(&[("security.protocol", "SSL"), ("ssl.cipher.suites", suites)]);
            let config = client_config(Role::Producer, &keys).unwrap();
            assert!(config.producer().is_ok(), "{suites}");
            config.get("ssl.cipher.suites").map(str::to_owned)
        };
        let both = list("TLS_AES_128_GCM_SHA256, TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384");
        assert_eq!(both.unwrap(), "ECDHE-RSA-AES256-GCM-SHA384:!aNULL:!eNULL");
        assert!(list("TLS_AES_128_GCM_SHA256").unwrap().starts_with("PSK-"));
        assert_eq!(list(""), None);
    }

    #[test]
    fn passwords_come_out_of_jaas() {
        let text = "org.apache.kafka.common.security.plain.PlainLoginModule required \
                    username=\"me\" password=\"p w\";";
        let keys = props(&[
            ("security.protocol", "sasl_ssl"),
            ("sasl.jaas.config", text),
        ]);
        let config = client_config(Role::Producer, &keys).unwrap();
        assert_eq!(config.get("sasl.username"), Some("me"));
        assert_eq!(config.get("sasl.password"), Some("p w"));
    }
}
