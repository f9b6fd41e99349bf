//! Applies a client's more specific keys to those that it inherits.
//!
//! A login has several spellings, and a client prefers some to others. Merged key by key, an inherited login could
//! therefore win over a more specific one.

use ottla_connect::config::{Props, with_prefix};
use ottla_connect::error::ConnectError;
use ottla_security::jaas::{self, CONFIG_KEY as JAAS};
use ottla_security::sasl::STRIMZI_LOGIN;
use ottla_security::tls::KEY_LOCATION;

use super::kafka::Role;
use super::msk_login;

const SERVERS: &str = "bootstrap.servers";
pub const TOKEN_URL: &str = "sasl.oauthbearer.token.endpoint.url";
const PROTOCOL: &str = "security.protocol";
const KEY_STORES: &[&str] = &["ssl.keystore.location", "ssl.keystore.certificate.chain"];
const PRIVATE_KEYS: &[&str] = &["ssl.keystore.key", KEY_LOCATION];
const TRUST_STORES: &[&str] = &["ssl.truststore.location", "ssl.truststore.certificates"];

/// A part of a SASL login: its keys, and the JAAS options that apply without them.
struct Field(&'static [&'static str], &'static [&'static str]);

const USER: Field = Field(&["sasl.username"], &["username"]);
const PASSWORD: Field = Field(&["sasl.password"], &["password"]);
const CLIENT_ID: Field = Field(
    &[
        "sasl.oauthbearer.client.credentials.client.id",
        "sasl.oauthbearer.client.id",
    ],
    &["clientId", "oauth.client.id"],
);
const CLIENT_SECRET: Field = Field(
    &[
        "sasl.oauthbearer.client.credentials.client.secret",
        "sasl.oauthbearer.client.secret",
    ],
    &["clientSecret", "oauth.client.secret"],
);
const SCOPE: Field = Field(&["sasl.oauthbearer.scope"], &["scope", "oauth.scope"]);
const TOKEN_ENDPOINT: Field = Field(&[TOKEN_URL], &["oauth.token.endpoint.uri"]);
/// Strimzi's logins without a client secret. A connector could read any file with them.
const OTHER_GRANTS: Field = Field(
    &[],
    &[
        "oauth.access.token",
        "oauth.access.token.location",
        "oauth.password.grant.username",
        "oauth.refresh.token",
        "oauth.refresh.token.location",
    ],
);

impl Field {
    /// The value in each spelling that is present, also if it is blank.
    fn values(&self, keys: &Props) -> Vec<String> {
        let entries = jaas::parse(text(keys, JAAS)).unwrap_or_default();
        let options = entries
            .iter()
            .flat_map(|entry| self.1.iter().filter_map(move |name| entry.option(name)));
        let values = self.0.iter().filter_map(|key| keys.get(*key).cloned());
        values.chain(options.map(str::to_owned)).collect()
    }

    fn is_in(&self, keys: &Props) -> bool {
        !self.values(keys).is_empty()
    }
}

fn text<'a>(keys: &'a Props, key: &str) -> &'a str {
    keys.get(key).map_or("", |value| value.trim())
}

fn has_any(keys: &Props, names: &[&str]) -> bool {
    names.iter().any(|name| !text(keys, name).is_empty())
}

pub fn is_oauth(keys: &Props) -> bool {
    text(keys, "sasl.mechanism").eq_ignore_ascii_case("OAUTHBEARER")
}

/// Whether the login handler is Strimzi's, which also takes credentials from the environment.
pub fn is_strimzi(keys: &Props) -> bool {
    text(keys, "sasl.login.callback.handler.class") == STRIMZI_LOGIN
}

/// The token URLs in Kafka's key and in Strimzi's JAAS option.
pub fn token_urls(keys: &Props) -> Vec<String> {
    TOKEN_ENDPOINT.values(keys)
}

fn has_login(keys: &Props) -> bool {
    let has_name = USER.is_in(keys) || CLIENT_ID.is_in(keys) || msk_login::names_identity(keys);
    has_name || has_any(keys, KEY_STORES)
}

fn is_security(key: &str) -> bool {
    key.starts_with("sasl.") || key.starts_with("ssl.") || [PROTOCOL, KEY_LOCATION].contains(&key)
}

/// A connector's overrides for one client. Without a login, it gets that of another client for the same servers.
pub fn of(role: Role, connector: &Props) -> Props {
    let own = with_prefix(connector, role.overrides());
    if has_login(&own) {
        return own;
    }
    let mut keys = [Role::Producer, Role::Consumer, Role::Admin]
        .into_iter()
        .map(|other| with_prefix(connector, other.overrides()))
        .find(|other| has_login(other) && other.get(SERVERS) == own.get(SERVERS))
        .unwrap_or_default();
    keys.retain(|key, _| is_security(key));
    keys.extend(own);
    keys
}

/// Removes the login from `specific`, if `keys` have one for the same servers.
pub fn keep_login(keys: &Props, specific: &mut Props) {
    let has_same_servers = specific
        .get(SERVERS)
        .is_none_or(|own| Some(own) == keys.get(SERVERS));
    let has_token = is_oauth(keys) || msk_login::is_named(keys);
    let logs_in = keys.contains_key(PROTOCOL) && (has_login(keys) || has_token);
    if logs_in && has_login(specific) && has_same_servers {
        specific.retain(|key, _| !is_security(key));
    }
}

/// `sasl.username` takes precedence over every other spelling, so alone it can use the inherited password.
fn inherits_password(keys: &Props) -> bool {
    has_any(keys, USER.0) && !PASSWORD.is_in(keys)
}

/// Adds `specific` to `keys`. Its login, key store or trust store replaces the inherited one in every spelling.
pub fn apply(keys: &mut Props, specific: &Props) {
    let has_other_login =
        USER.is_in(specific) || CLIENT_ID.is_in(specific) || has_any(specific, &[TOKEN_URL]);
    msk_login::drop_replaced(keys, specific, has_other_login);
    let mut replaced: Vec<&str> = Vec::new();
    let has_user = USER.is_in(specific) && !inherits_password(specific);
    if has_user {
        replaced.push(JAAS);
    }
    // An inherited JAAS entry for OAUTHBEARER stays, for its extensions and trust store. Keys take precedence over it.
    if has_user || CLIENT_ID.is_in(specific) {
        replaced.extend([USER.0, PASSWORD.0, CLIENT_ID.0, CLIENT_SECRET.0].concat());
    }
    for field in [SCOPE, TOKEN_ENDPOINT] {
        if field.is_in(specific) {
            replaced.extend(field.0);
        }
    }
    if has_any(specific, KEY_STORES) {
        replaced.extend([KEY_STORES, PRIVATE_KEYS].concat());
        if specific.contains_key("ssl.keystore.password") {
            replaced.push("ssl.key.password");
        }
    }
    if has_any(specific, TRUST_STORES) {
        replaced.extend(TRUST_STORES);
    }
    keys.retain(|key, _| !replaced.contains(&key.as_str()));
    keys.extend(specific.clone());
}

/// Refuses a connector's SASL login if a client with the `merged` keys would not use it. `own` are its overrides.
pub fn check_login(prefix: &str, own: &Props, merged: &Props) -> Result<(), ConnectError> {
    let protocol = text(merged, PROTOCOL).to_ascii_uppercase();
    let is_oauth = is_oauth(merged);
    let refuse = |why: &str| {
        let message = format!("The login in {prefix}sasl.* cannot be used: {why}");
        Err(ConnectError::config(message))
    };
    if OTHER_GRANTS.is_in(own) {
        return refuse(&format!(
            "use oauth.client.id and oauth.client.secret, or a file: URL in {TOKEN_URL}"
        ));
    }
    // For OAUTHBEARER, a JAAS entry may hold only options. With Strimzi's handler, it replaces the worker's credentials.
    let has_entry = own.contains_key(JAAS) && (!is_oauth || is_strimzi(merged));
    if !(USER.is_in(own) || CLIENT_ID.is_in(own) || has_entry || is_strimzi(own)) {
        return Ok(());
    }
    if !protocol.starts_with("SASL") {
        if protocol == "SSL" && has_any(merged, KEY_STORES) && !has_any(own, KEY_STORES) {
            return refuse(
                "security.protocol is SSL, so the client would log in with the worker's certificate",
            );
        }
        return Ok(());
    }
    if has_any(own, &[JAAS])
        && let Err(error) = jaas::parse(text(own, JAAS))
    {
        return refuse(&format!("{JAAS}: {error}"));
    }
    let has = |field: Field| {
        field
            .values(own)
            .iter()
            .any(|value| !value.trim().is_empty())
    };
    let url = reqwest::Url::parse(text(merged, TOKEN_URL));
    let reads_file = url.is_ok_and(|url| url.scheme() == "file");
    match (is_oauth, reads_file) {
        (false, _) if !(has(USER) && has(PASSWORD) || inherits_password(own)) => {
            refuse("the client's sasl.mechanism needs a username and a password")
        }
        (true, false) if !(has(CLIENT_ID) && has(CLIENT_SECRET)) => {
            refuse("sasl.mechanism=OAUTHBEARER needs a client id and a client secret")
        }
        (true, true) if !own.contains_key(TOKEN_URL) => refuse(&format!(
            "the client would log in with the worker's token file. Override {TOKEN_URL} or sasl.mechanism too"
        )),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clients::kafka::{Role, client_config, client_keys};

    const ROLES: [Role; 3] = [Role::Consumer, Role::Producer, Role::Admin];
    const SASL: &str =
        "security.protocol=SASL_PLAINTEXT\nsasl.oauthbearer.token.endpoint.url=http://127.0.0.1:1/";

    fn props(prefix: &str, lines: &str) -> Props {
        let pairs = lines.lines().map(|line| line.split_once('=').unwrap());
        pairs
            .map(|(key, value)| (format!("{prefix}{key}"), value.to_owned()))
            .collect()
    }

    /// In every mechanism and spelling.
    fn logins(user: &str) -> Vec<String> {
        let mut all = Vec::new();
        for mechanism in ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"] {
            all.push(format!(
                "{mechanism}\nsasl.username={user}\nsasl.password={user}-secret"
            ));
            all.push(format!(
                "{mechanism}\n{JAAS}=M required username=\"{user}\" password=\"{user}-secret\";"
            ));
        }
        for (id, secret) in CLIENT_ID.0.iter().zip(CLIENT_SECRET.0) {
            all.push(format!("OAUTHBEARER\n{id}={user}\n{secret}={user}-secret"));
        }
        all.push(format!(
            "OAUTHBEARER\n{JAAS}=M required clientId=\"{user}\" clientSecret=\"{user}-secret\";"
        ));
        all.iter()
            .map(|login| format!("sasl.mechanism={login}"))
            .collect()
    }

    fn assert_user(role: Role, worker: &Props, connector: &Props, user: &str) {
        let keys = client_keys(role, worker, connector).unwrap();
        let (name, secret) = match text(&keys, "sasl.mechanism") {
            "OAUTHBEARER" => (
                CLIENT_ID.values(&keys).remove(0),
                CLIENT_SECRET.values(&keys).remove(0),
            ),
            _ => {
                let config = client_config(role, &keys).unwrap();
                assert_eq!(config.security().unwrap().sasl().unwrap().user(), user);
                let get = |key| config.get(key).unwrap().to_owned();
                (get("sasl.username"), get("sasl.password"))
            }
        };
        assert_eq!(
            (name, secret),
            (user.to_owned(), format!("{user}-secret")),
            "{keys:?}"
        );
    }

    #[test]
    fn the_most_specific_login_is_used() {
        for role in ROLES {
            for inherited in logins("worker") {
                let worker = props("", &format!("{SASL}\n{inherited}"));
                assert_user(role, &worker, &Props::new(), "worker");
                for own in logins("alice") {
                    for other in ROLES {
                        assert_user(other, &worker, &props(role.overrides(), &own), "alice");
                    }
                    let for_storage = crate::clients::kafka::worker_keys(role, &worker);
                    let mut worker = worker.clone();
                    worker.extend(props(role.prefix(), &own));
                    assert_eq!(
                        crate::clients::kafka::worker_keys(role, &worker),
                        for_storage
                    );
                    for other in ROLES {
                        let user = if other == role { "alice" } else { "worker" };
                        assert_user(other, &worker, &Props::new(), user);
                    }
                    for own in logins("bob") {
                        assert_user(role, &worker, &props(role.overrides(), &own), "bob");
                    }
                }
            }
        }
    }

    #[test]
    fn a_user_name_alone_applies_with_the_inherited_password() {
        for inherited in &logins("worker")[..2] {
            let worker = props("", &format!("{SASL}\n{inherited}"));
            let own = props("consumer.override.", "sasl.username=alice");
            let keys = client_keys(Role::Consumer, &worker, &own).unwrap();
            let config = client_config(Role::Consumer, &keys).unwrap();
            assert_eq!(config.get("sasl.username"), Some("alice"));
            assert_eq!(config.get("sasl.password"), Some("worker-secret"));
        }
    }

    #[test]
    fn options_alone_keep_the_inherited_login() {
        let worker = props("", &format!("{SASL}\n{}", logins("worker")[6]));
        let options = props(
            "admin.override.",
            "sasl.jaas.config=M required extension_pool=\"a\";",
        );
        assert_user(Role::Admin, &worker, &options, "worker");
    }

    #[test]
    fn a_login_that_would_be_ignored_is_refused() {
        let (plain, oauth) = (&logins("worker")[0], &logins("worker")[8]);
        let token_file = &format!("{oauth}\n{TOKEN_URL}=file:///token");
        let certificate = &"security.protocol=SSL\nssl.keystore.location=/worker.pem".to_owned();
        let password = "sasl.username=alice\nsasl.password=s";
        let client = "sasl.oauthbearer.client.id=alice\nsasl.oauthbearer.client.secret=s";
        for (inherited, own, cause) in [
            (plain, "sasl.jaas.config=", "a username and a password"),
            (
                plain,
                "sasl.jaas.config=M required;",
                "a username and a password",
            ),
            (plain, "sasl.jaas.config=M username", JAAS),
            (plain, client, "a username and a password"),
            (oauth, password, "a client id"),
            (oauth, "sasl.oauthbearer.client.id=alice", "a client secret"),
            (token_file, client, "the worker's token file"),
            (certificate, password, "the worker's certificate"),
        ] {
            let worker = props("", &format!("{SASL}\n{inherited}"));
            let keys = client_keys(Role::Producer, &worker, &props("producer.override.", own));
            let error = keys.unwrap_err().to_string();
            assert!(error.contains(cause), "{own}: {error}");
        }
    }

    #[test]
    fn strimzis_options_follow_the_rules_of_kafkas_keys() {
        let uri = "oauth.token.endpoint.uri='http://127.0.0.1:1/'";
        let entry = |user: &str, more: &str| {
            format!(
                "{JAAS}=M required oauth.client.id={user} oauth.client.secret={user}-secret {more};"
            )
        };
        let handler = format!("sasl.login.callback.handler.class={STRIMZI_LOGIN}");
        let worker = format!(
            "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER\n{handler}\n{}",
            entry("worker", uri)
        );
        let user = |own: &str| {
            let own = props("consumer.override.", own);
            let keys = client_keys(Role::Consumer, &props("", &worker), &own)?;
            let config = client_config(Role::Consumer, &keys)?;
            let user = config.security().unwrap().sasl().unwrap().user().to_owned();
            Ok::<_, ConnectError>(user)
        };
        assert_eq!(user("").unwrap(), "worker");
        for own in [
            &entry("alice", uri),
            &logins("alice")[0],
            &logins("alice")[6],
        ] {
            assert_eq!(user(own).unwrap(), "alice", "{own}");
        }
        for (own, cause) in [
            (
                entry("alice", "oauth.token.endpoint.uri='http://127.0.0.1:2/'"),
                "allowed.urls",
            ),
            (
                entry("alice", "oauth.access.token.location='/token'"),
                "a file: URL",
            ),
            (format!("{JAAS}=M required {uri};"), "a client id"),
            (handler, "a client id"),
        ] {
            let error = user(&own).unwrap_err().to_string();
            assert!(error.contains(cause), "{own}: {error}");
        }
    }

    #[test]
    fn a_store_replaces_the_inherited_one() {
        let inline =
            "ssl.keystore.certificate.chain=c\nssl.keystore.key=k\nssl.truststore.certificates=t";
        let pem = "ssl.keystore.location=c\nottla.ssl.key.location=k\nssl.truststore.location=t";
        let pkcs12 = "ssl.keystore.location=p\nssl.keystore.password=s\nssl.truststore.location=u";
        for (inherited, own) in [
            (inline, pem),
            (pem, inline),
            (pem, pkcs12),
            ("ssl.key.password=w", pkcs12),
        ] {
            let mut keys = props("", inherited);
            apply(&mut keys, &props("", own));
            assert_eq!(keys, props("", own));
        }
        let mut keys = props("", pkcs12);
        apply(&mut keys, &props("", "ssl.keystore.location=own"));
        assert_eq!(keys["ssl.keystore.password"], "s");
    }
}
