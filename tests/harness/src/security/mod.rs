//! Keys, users and settings for secured brokers, and the test client's logins.

mod admin;
mod certificates;
mod login;
mod tokens;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

pub use admin::{Operation, Resource, allowing};
pub use certificates::{Authority, Identity};
pub(crate) use login::default_login;
pub use login::{Login, Sasl, Scram, Tls, set_default_login};
pub use tokens::{AUDIENCE, ISSUER, SigningKey, claims, jwks};

use crate::client::Connection;

/// The super user. Brokers authenticate to each other as this user, too.
pub const ADMIN: &str = "admin";
/// The users of the PLAIN mechanism. Only [`ADMIN`] has any rights at first.
pub const USERS: [&str; 4] = [ADMIN, "alice", "bob", "carol"];

const MODULES: &str = "org.apache.kafka.common.security";
const TRUST_STORE: &str = "ca.pem";
const KEY_SET: &str = "jwks.json";

/// The password of one of [`USERS`].
pub fn password(user: &str) -> String {
    format!("{user}-secret")
}

/// The certificate authority and identity provider of one test, and a directory for their files.
#[derive(Clone)]
pub struct Security {
    pub authority: Authority,
    pub signing_key: SigningKey,
    directory: Arc<tempfile::TempDir>,
}

impl Security {
    pub fn generate() -> Security {
        let directory = tempfile::Builder::new().prefix("ottla-keys-").tempdir();
        let security = Security {
            authority: Authority::new("Ottla test CA"),
            signing_key: SigningKey::es256("first"),
            directory: Arc::new(directory.expect("a temporary directory")),
        };
        security.write(TRUST_STORE, security.authority.pem());
        security.publish_keys(&[&security.signing_key]);
        security
    }

    /// Creates or atomically replaces a file in the directory. Returns its path.
    pub fn write(&self, name: &str, contents: impl AsRef<[u8]>) -> String {
        let partial = self.path(&format!("{name}.partial"));
        std::fs::write(&partial, contents).expect("the file can be written");
        std::fs::rename(partial, self.path(name)).expect("the file can be renamed");
        self.path(name).display().to_string()
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// The path of the authority's certificate, in PEM.
    pub fn trust_store(&self) -> String {
        self.path(TRUST_STORE).display().to_string()
    }

    /// Replaces the JWKS file that brokers read.
    pub fn publish_keys(&self, keys: &[&SigningKey]) {
        self.write(KEY_SET, jwks(keys));
    }

    /// TLS, and no login.
    pub fn tls(&self) -> Login {
        Login::tls(&self.authority)
    }

    /// SASL_SSL with PLAIN, as one of [`USERS`].
    pub fn user(&self, user: &str) -> Login {
        self.tls().with_sasl(Sasl::plain(user, &password(user)))
    }

    /// A connection of one of [`USERS`].
    pub async fn connect(&self, address: SocketAddr, user: &str) -> Connection {
        let opened = Connection::open_as(address, &self.user(user)).await;
        opened.unwrap_or_else(|error| panic!("{user} cannot log in: {error}"))
    }

    /// The `ssl.*` settings of a server on `host`, with a new certificate for `CN=broker`.
    pub fn tls_settings(&self, host: IpAddr) -> Vec<(String, String)> {
        let hosts = [&host.to_string(), "localhost"];
        let identity = self.authority.issue("CN=broker", &hosts);
        let key_store = self.write(&format!("broker-{host}.pem"), identity.pem());
        owned(&[
            ("ssl.keystore.type", "PEM"),
            ("ssl.keystore.location", &key_store),
            ("ssl.truststore.type", "PEM"),
            ("ssl.truststore.location", &self.trust_store()),
        ])
    }

    /// The settings that give a listener PLAIN, both SCRAM mechanisms and OAUTHBEARER.
    pub fn sasl_settings(&self, listener: &str) -> Vec<(String, String)> {
        let scram = format!("{MODULES}.scram.ScramLoginModule required;");
        let bearer = format!("{MODULES}.oauthbearer.OAuthBearerLoginModule required;");
        let validator = format!("{MODULES}.oauthbearer.OAuthBearerValidatorCallbackHandler");
        let mechanisms = "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512,OAUTHBEARER";
        let key_set = format!("file://{}", self.path(KEY_SET).display());
        let settings = [
            ("sasl.enabled.mechanisms", mechanisms),
            ("plain.sasl.jaas.config", &plain_users()),
            ("scram-sha-256.sasl.jaas.config", &scram),
            ("scram-sha-512.sasl.jaas.config", &scram),
            ("oauthbearer.sasl.jaas.config", &bearer),
            ("oauthbearer.sasl.server.callback.handler.class", &validator),
            ("sasl.oauthbearer.jwks.endpoint.url", &key_set),
            ("sasl.oauthbearer.expected.issuer", ISSUER),
            ("sasl.oauthbearer.expected.audience", AUDIENCE),
        ];
        let prefix = format!("listener.name.{}", listener.to_lowercase());
        let prefixed = |(key, value): (&str, &str)| (format!("{prefix}.{key}"), value.to_owned());
        settings.map(prefixed).into()
    }

    /// Everything but `listeners` for a node on `host` with the listeners SASL_SSL and CONTROLLER, and ACLs.
    pub fn broker_settings(&self, host: IpAddr) -> Vec<(String, String)> {
        let protocols = "CONTROLLER:SASL_SSL,SASL_SSL:SASL_SSL,SSL:SSL,\
            SASL_PLAINTEXT:SASL_PLAINTEXT,PLAINTEXT:PLAINTEXT";
        let authorizer = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
        let users = plain_users();
        let own = owned(&[
            ("listener.security.protocol.map", protocols),
            ("inter.broker.listener.name", "SASL_SSL"),
            ("sasl.mechanism.inter.broker.protocol", "PLAIN"),
            ("sasl.mechanism.controller.protocol", "PLAIN"),
            ("listener.name.controller.sasl.enabled.mechanisms", "PLAIN"),
            ("listener.name.controller.plain.sasl.jaas.config", &users),
            ("authorizer.class.name", authorizer),
            ("super.users", &format!("User:{ADMIN}")),
        ]);
        [own, self.tls_settings(host), self.sasl_settings("SASL_SSL")].concat()
    }

    /// The settings of a librdkafka client for one of [`USERS`].
    pub fn librdkafka_settings(&self, user: &str) -> Vec<(String, String)> {
        owned(&[
            ("security.protocol", "SASL_SSL"),
            ("ssl.ca.location", &self.trust_store()),
            ("sasl.mechanism", "PLAIN"),
            ("sasl.username", user),
            ("sasl.password", &password(user)),
        ])
    }

    /// Writes the properties of a Java client for one of [`USERS`]. Returns the file's path.
    pub fn java_properties(&self, user: &str) -> String {
        let properties = format!(
            "security.protocol=SASL_SSL\nssl.truststore.type=PEM\nssl.truststore.location={}\n\
             sasl.mechanism=PLAIN\nsasl.jaas.config={};\n",
            self.trust_store(),
            plain_login(user),
        );
        self.write(&format!("{user}.properties"), properties)
    }
}

fn plain_login(user: &str) -> String {
    let password = password(user);
    format!(r#"{MODULES}.plain.PlainLoginModule required username="{user}" password="{password}""#)
}

/// A broker's JAAS entry for PLAIN: its own login, and the users that it accepts.
fn plain_users() -> String {
    let users = USERS.map(|user| format!(r#"user_{user}="{}""#, password(user)));
    format!("{} {};", plain_login(ADMIN), users.join(" "))
}

fn owned(settings: &[(&str, &str)]) -> Vec<(String, String)> {
    let own = |(key, value): &(&str, &str)| (key.to_string(), value.to_string());
    settings.iter().map(own).collect()
}
