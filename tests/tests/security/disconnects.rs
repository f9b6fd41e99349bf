//! `ottla user disconnect`.

use std::net::SocketAddr;
use std::process::{Command, Output};
use std::time::Duration;

use ottla_tests::broker::{Broker, binary};
use ottla_tests::client::Connection;
use ottla_tests::cluster::{Cluster, wait_for};
use ottla_tests::security::{ADMIN, Login, Sasl, Scram, Security};
use ottla_tests::within;
use serde_json::json;

use super::audit::{CHANGES, recorded};

const TEST_SECONDS: u64 = 180;
/// Longer than the interval at which a connection checks its user.
const RECHECK: Duration = Duration::from_millis(2500);

/// Runs `ottla user` with the client properties in `config`.
pub fn user_command(address: SocketAddr, config: &str, words: &[&str]) -> Output {
    let mut command = Command::new(binary());
    command.arg("user").args(words);
    command.args([
        "--bootstrap-server",
        &address.to_string(),
        "--command-config",
        config,
    ]);
    command.output().unwrap()
}

async fn open(address: SocketAddr, login: &Login) -> Connection {
    let look = async || {
        let mut connection = Connection::open_as(address, login)
            .await
            .map_err(|e| e.to_string())?;
        connection.api_versions().await.map_err(|e| e.to_string())?;
        Ok(connection)
    };
    wait_for("a login", look).await
}

#[tokio::test(flavor = "multi_thread")]
async fn one_command_ends_the_connections_of_all_mechanisms_on_all_brokers() {
    within(TEST_SECONDS, "a disconnect", async {
        let (mut cluster, security) = Cluster::start_secured(&[]).await;
        let mut admin = cluster.connect(1).await;
        admin.set_scram_password(Scram::Sha512, "alice", "leaked").await.unwrap();
        let scram = |password| security.tls().with_sasl(Sasl::scram(Scram::Sha512, "alice", password));
        let token = security.tls().with_sasl(Sasl::Bearer(security.signing_key.token("alice")));
        let brokers = Vec::from_iter(cluster.ids().into_iter().map(|id| cluster.node(id).address));
        let (mut ended, mut kept) = (Vec::new(), Vec::new());
        for &address in &brokers {
            for login in [&scram("leaked"), &security.user("alice"), &token] {
                ended.push(open(address, login).await);
            }
            kept.push(open(address, &security.user("bob")).await);
        }

        let denied = user_command(brokers[0], &security.java_properties("carol"), &["disconnect", "bob"]);
        assert!(String::from_utf8_lossy(&denied.stderr).contains("cannot disconnect bob"), "{denied:?}");
        let file = security.write("password", "fresh");
        let words = ["set-password", "alice", "--password-file", &file, "--disconnect"];
        let done = user_command(brokers[0], &security.java_properties(ADMIN), &words);
        assert!(done.status.success(), "{done:?}");
        for mut connection in ended {
            connection.wait_until_closed().await.unwrap();
        }
        for &address in &brokers {
            kept.push(open(address, &scram("fresh")).await);
        }
        tokio::time::sleep(RECHECK).await;
        for mut connection in kept {
            connection.api_versions().await.unwrap();
        }
        let fields = json!({"principal": "User:admin", "resource": "alice", "detail": "disconnect", "outcome": "OK"});
        recorded(brokers[0], CHANGES, fields).await;

        // The nodes log in as admin too, and connect to each other again.
        let done = user_command(brokers[1], &security.java_properties(ADMIN), &["disconnect", ADMIN]);
        assert!(done.status.success(), "{done:?}");
        admin.wait_until_closed().await.unwrap();
        tokio::time::sleep(RECHECK).await;
        let change = async || {
            let mut admin = Connection::open(brokers[2]).await.map_err(|e| e.to_string())?;
            let changed = admin.set_scram_password(Scram::Sha512, "alice", "later").await;
            changed.map_err(|e| e.to_string())
        };
        wait_for("a change", change).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_holder_is_disconnected_by_its_subject() {
    within(TEST_SECONDS, "a disconnect by subject", async {
        let (mut broker, security) = (Broker::prepare(&[]), Security::generate());
        broker.secure(&security);
        let (root, shop) = ("CN=root", "CN=shop");
        let [root_key, shop_key] =
            [root, shop].map(|subject| security.authority.issue(subject, &[]));
        broker.set_all([
            (
                "listener.security.protocol.map",
                "CONTROLLER:SASL_SSL,SASL_SSL:SSL",
            ),
            ("ssl.client.auth", "required"),
            ("super.users", "User:admin;User:CN=root;User:CN=broker"),
        ]);
        broker.set_login(security.tls().with_certificate(&root_key));
        broker.restart().await;
        let mut connection =
            open(broker.address, &security.tls().with_certificate(&shop_key)).await;
        let config = format!(
            "security.protocol=SSL\nssl.truststore.type=PEM\nssl.truststore.location={}\n\
             ssl.keystore.type=PEM\nssl.keystore.location={}\n",
            security.trust_store(),
            security.write("root.pem", root_key.pem())
        );
        let config = security.write("root.properties", config);
        let done = user_command(broker.address, &config, &["disconnect", shop]);
        assert!(done.status.success(), "{done:?}");
        connection.wait_until_closed().await.unwrap();
        for name in ["ANONYMOUS", "User:shop", ""] {
            assert!(
                !user_command(broker.address, &config, &["disconnect", name])
                    .status
                    .success()
            );
        }
    })
    .await;
}
