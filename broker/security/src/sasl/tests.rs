//! The client against the server, from their settings.

use std::sync::Arc;
use std::time::Duration;

use proptest::prelude::*;

use super::testing::{Store, block_on, lookup, mutated, seeded};
use super::*;
use crate::SettingsError;

const SERVER: &str = "sasl.enabled.mechanisms=PLAIN, SCRAM-SHA-256,SCRAM-SHA-512
sasl.mechanism.inter.broker.protocol=SCRAM-SHA-512
plain.sasl.jaas.config=KAFKA.plain.PlainLoginModule required username=node password=own user_ann=pw user_empty='';
scram-sha-256.sasl.jaas.config=KAFKA.scram.ScramLoginModule required username=node password=own;
scram-sha-512.sasl.jaas.config=KAFKA.scram.ScramLoginModule required username=node password=own \
    alternate_password=next user_ann=ignored;
";

fn settings(extra: &str) -> String {
    format!("{SERVER}{extra}").replace("KAFKA.", "org.apache.kafka.common.security.")
}

fn server(
    extra: &str,
    serves_peers: bool,
    store: &Arc<Store>,
) -> Result<Mechanisms, SettingsError> {
    Mechanisms::new(
        &lookup(&settings(extra)),
        "INTERNAL",
        serves_peers,
        store.clone(),
    )
}

pub async fn run(server: &Mechanisms, client: &Client) -> Result<Login, Failure> {
    let mut exchange = server.start(client.mechanism().name()).unwrap();
    let (mut own, mut message) = client.start().await.unwrap();
    loop {
        match exchange.step(&message).await {
            Step::Challenge(challenge) | Step::Rejected { challenge, .. } => {
                message = own.step(&challenge).await.unwrap().unwrap();
            }
            Step::Done { bytes, login } => {
                assert_eq!(own.step(&bytes).await, Ok(None));
                assert!(
                    matches!(exchange.step(&message).await, Step::Failed(_)),
                    "a replay"
                );
                return Ok(login);
            }
            Step::Failed(failure) => return Err(failure),
        }
    }
}

fn log_in(
    server: &Mechanisms,
    mechanism: &str,
    user: &str,
    password: &str,
) -> Result<Login, Failure> {
    let properties =
        format!("sasl.mechanism={mechanism}\nsasl.username={user}\nsasl.password={password}");
    block_on(run(server, &Client::new(&lookup(&properties)).unwrap()))
}

#[test]
fn plain_accepts_only_the_listed_users() {
    let server = server("", true, &Arc::default()).unwrap();
    assert_eq!(server.names(), ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"]);
    assert!(server.start("OAUTHBEARER").is_none() && server.start("plain").is_none());
    let login = log_in(&server, "PLAIN", "ann", "pw").unwrap();
    assert!(login.principal.as_str() == "User:ann" && !server.is_revoked(&login));
    let long = "é".repeat(1000);
    for (message, expected) in [
        ("\0ann\0p", "Invalid username or password"),
        ("\0node\0own", "Invalid username or password"),
        (&format!("\0x{long}\0pw"), "Invalid username or password"),
        ("\0empty\0", "password not specified"),
        ("\0nobody\0", "password not specified"),
        ("\0\0pw", "username not specified"),
        ("node\0ann\0pw", "authorization id"),
        ("ann\0pw", "expected 3 tokens, got 2"),
    ] {
        let step = block_on(server.start("PLAIN").unwrap().step(message.as_bytes()));
        let Step::Failed(failure) = step else {
            panic!("{message:?} was accepted")
        };
        assert!(failure.message.contains(expected), "{failure:?}");
        assert!(
            failure
                .user
                .is_none_or(|user| user.len() <= REPORTED_USER_BYTES)
        );
    }
}

#[test]
fn only_deleting_a_scram_user_revokes_its_login() {
    let store = Arc::new(Store::default());
    let server = server("", true, &store).unwrap();
    store.set_password(Hash::Sha256, "a,b=é", "pässword");
    assert!(log_in(&server, "SCRAM-SHA-512", "a,b=é", "pässword").is_err());
    let login = log_in(&server, "SCRAM-SHA-256", "a,b=é", "pässword").unwrap();
    store.set_password(Hash::Sha256, "a,b=é", "new");
    assert!(!server.is_revoked(&login));
    assert!(log_in(&server, "SCRAM-SHA-256", "a,b=é", "pässword").is_err());
    store.clear();
    assert!(server.is_revoked(&login));
}

#[test]
fn a_node_accepts_its_own_passwords_only_where_peers_log_in() {
    let store = Arc::new(Store::default());
    let [peers, clients] =
        [true, false].map(|serves_peers| server("", serves_peers, &store).unwrap());
    let accepted = |server| {
        let passwords = ["own", "next", "stored"].into_iter();
        Vec::from_iter(
            passwords.filter(|password| log_in(server, "SCRAM-SHA-512", "node", password).is_ok()),
        )
    };
    assert_eq!(
        (accepted(&peers), accepted(&clients)),
        (vec!["own", "next"], vec![])
    );
    assert!(log_in(&peers, "SCRAM-SHA-256", "node", "own").is_err());
    assert!(log_in(&peers, "SCRAM-SHA-512", "ann", "ignored").is_err());
    assert!(log_in(&peers, "SCRAM-SHA-512", "ann", "own").is_err());

    store.set_password(Hash::Sha512, "node", "stored");
    assert_eq!(
        (accepted(&peers), accepted(&clients)),
        (vec!["own", "next", "stored"], vec!["stored"])
    );
    let node = Client::for_peers(&lookup(&settings("")), "INTERNAL", "SCRAM-SHA-512").unwrap();
    let as_node = block_on(run(&peers, &node)).unwrap();
    let as_user = log_in(&peers, "SCRAM-SHA-512", "node", "stored").unwrap();
    store.clear();
    assert!(!peers.is_revoked(&as_node) && peers.is_revoked(&as_user));
}

#[test]
fn a_session_limit_can_differ_by_mechanism() {
    let extra = "connections.max.reauth.ms=5\nplain.connections.max.reauth.ms=0";
    let server = server(extra, false, &Arc::default()).unwrap();
    assert_eq!(server.max_session(Mechanism::Plain), None);
    assert_eq!(
        server.max_session(Mechanism::Scram(Hash::Sha256)),
        Some(Duration::from_millis(5))
    );
}

#[test]
fn unusable_server_settings_are_explained() {
    const OAUTH: &str = "sasl.enabled.mechanisms=OAUTHBEARER\n";
    const HANDLER: &str = "sasl.server.callback.handler.class";
    let own_handler = format!("plain.{HANDLER}=KAFKA.plain.internals.PlainServerCallbackHandler");
    assert!(server(&own_handler, false, &Arc::default()).is_ok());
    for (extra, expected) in [
        (
            "sasl.enabled.mechanisms=PLAIN,GSSAPI".to_owned(),
            "GSSAPI is not built in",
        ),
        ("sasl.enabled.mechanisms= ".into(), "at least one mechanism"),
        (
            "plain.sasl.jaas.config=".into(),
            "PLAIN has no users: set listener.name.internal.plain.sasl.jaas.config",
        ),
        (
            "plain.sasl.jaas.config=com.example.Ldap required;".into(),
            "com.example.Ldap is not supported",
        ),
        (
            "plain.sasl.jaas.config=M required a=hunter2".into(),
            "internal.plain.sasl.jaas.config: line 1",
        ),
        (
            format!("scram-sha-256.{HANDLER}=com.example.Ldap"),
            "com.example.Ldap: Java classes cannot be loaded",
        ),
        (OAUTH.into(), "unsecured tokens"),
        (
            format!(
                "{OAUTH}oauthbearer.{HANDLER}=KAFKA.x.OAuthBearerUnsecuredValidatorCallbackHandler"
            ),
            "forge",
        ),
        (
            format!("{OAUTH}sasl.oauthbearer.jwks.endpoint.url=ftp://a:hunter2@localhost"),
            "must start with",
        ),
        (
            format!("{OAUTH}sasl.oauthbearer.jwks.endpoint.url=file:///no/such"),
            "cannot read /no/such",
        ),
    ] {
        let error = server(&extra, false, &Arc::default())
            .err()
            .expect(&extra)
            .0;
        assert!(
            error.contains(expected) && !error.contains("hunter2"),
            "{extra}: {error}"
        );
    }
}

#[test]
fn unusable_client_settings_are_explained() {
    for (properties, expected) in [
        ("", "sasl.mechanism=GSSAPI is not built in"),
        (
            "sasl.mechanism=AWS_MSK_IAM",
            "use SCRAM-SHA-512 on port 9096",
        ),
        (
            "sasl.mechanism=PLAIN sasl.password=hunter2",
            "PLAIN... is not built in",
        ),
        (
            "sasl.mechanism=PLAIN\nsasl.jaas.config=M required password=hunter2;",
            "a user name and a password",
        ),
        (
            "sasl.mechanisms=OAUTHBEARER",
            "needs sasl.oauthbearer.token.endpoint.url",
        ),
        (
            "sasl.mechanism=OAUTHBEARER\nsasl.oauthbearer.token.endpoint.url=http://localhost/",
            "clientSecret",
        ),
        (
            "sasl.mechanism=OAUTHBEARER\nsasl.login.callback.handler.class=software.amazon.msk.X",
            "Only clients of Amazon MSK",
        ),
    ] {
        let error = Client::new(&lookup(properties)).err().expect(properties).0;
        assert!(
            error.contains(expected) && !error.contains("hunter2"),
            "{properties}: {error}"
        );
    }
    let error = Client::for_peers(&lookup(""), "CONTROLLER", "PLAIN")
        .err()
        .unwrap()
        .0;
    assert!(
        error.contains("listener.name.controller.plain.sasl.jaas.config"),
        "{error}"
    );
}

proptest! {
    #![proptest_config(seeded())]

    #[test]
    fn only_the_password_passes_plain(message in mutated("ann\0ann\0pw")) {
        let server = server("", false, &Arc::default()).unwrap();
        let is_done = matches!(block_on(server.start("PLAIN").unwrap().step(&message)), Step::Done { .. });
        prop_assert_eq!(is_done, message == b"ann\0ann\0pw" || message == b"\0ann\0pw");
    }
}
