//! Certificates that would lock out clients or nodes, and revoked ones.

use std::net::SocketAddr;
use std::process::Command;
use std::sync::Arc;

use ottla_tests::broker::{Broker, binary, free_address};
use ottla_tests::client::Connection;
use ottla_tests::cluster::{Cluster, NODES, wait_for};
use ottla_tests::http;
use ottla_tests::security::{ADMIN, Authority, Identity, Login, Security, set_default_login};

use super::listeners::{metric, set_dynamic};

const CRL: &str = "ssl.crl.location";
const FAILING: &str = "ottla_tls_reload_failing";
const INVALID_REQUEST: i16 = 42;
const HOUR: i64 = 3600;

async fn is_served(address: SocketAddr, login: &Login) -> bool {
    match Connection::open_as(address, login).await {
        Ok(mut connection) => connection.api_versions().await.is_ok(),
        Err(_) => false,
    }
}

async fn until(what: &str, holds: impl AsyncFn() -> bool) {
    wait_for(what, async || {
        holds().await.then_some(()).ok_or_else(String::new)
    })
    .await;
}

async fn presents(address: SocketAddr, login: &Login, identity: &Identity) -> bool {
    let connection = Connection::open_as(address, login).await.ok();
    let served = connection.and_then(|connection| connection.tls()?.peer_certificate());
    served.as_ref() == Some(&identity.certificate)
}

#[tokio::test]
async fn only_a_listener_for_nodes_needs_a_key_store_that_the_broker_trusts() {
    let (mut broker, security) = (Broker::prepare(&[]), Security::generate());
    let (clients, public) = (free_address(), Authority::new("public"));
    broker.secure(&security);
    broker.set(
        "listeners",
        &format!("{},SSL://{clients}", broker.listener()),
    );
    broker.set("ssl.client.auth", "required");
    broker.restart().await;
    let identity = public.issue_for_server("CN=broker", &[&clients.ip().to_string(), "localhost"]);
    let store = security.write("public.pem", identity.pem());
    let mut admin = security.connect(broker.address, ADMIN).await;
    for (key, store) in [
        ("listener.name.sasl_ssl.ssl.keystore.location", &store),
        (
            "listener.name.sasl_ssl.ssl.truststore.location",
            &security.write("public-ca.pem", public.pem()),
        ),
    ] {
        let (code, message) = set_dynamic(&mut admin, &[(key, store)]).await;
        assert!(
            code == INVALID_REQUEST && message.contains("trust store"),
            "{code}: {message}"
        );
    }
    let key = "listener.name.ssl.ssl.keystore.location";
    assert_eq!(set_dynamic(&mut admin, &[(key, &store)]).await.0, 0);
    let client = Login::tls(&public).with_certificate(&security.authority.issue("CN=client", &[]));
    until("the public certificate", async || {
        is_served(clients, &client).await
    })
    .await;
    broker.kill9();
    broker.restart().await;
    assert!(is_served(clients, &client).await);
}

/// Three nodes with mutual TLS, each with its own key store and metrics listener.
struct Nodes {
    cluster: Cluster,
    security: Security,
    identities: [Identity; 3],
    metrics: [SocketAddr; 3],
    admin: Login,
}

impl Nodes {
    async fn start() -> Nodes {
        let (mut cluster, security) = (Cluster::prepare(&[]), Security::generate());
        let host = cluster.node(1).address.ip().to_string();
        let identities = NODES.map(|_| security.authority.issue("CN=node", &[&host]));
        let metrics = NODES.map(|_| free_address());
        let admin = security
            .tls()
            .with_certificate(&security.authority.issue("CN=admin", &[]));
        let crl = security.write("crl.pem", security.authority.crl(&[], HOUR));
        for (index, id) in NODES.into_iter().enumerate() {
            let store = security.write(&format!("{id}.pem"), identities[index].pem());
            cluster.node(id).set_all([
                (
                    "listener.security.protocol.map",
                    "PLAINTEXT:SSL,CONTROLLER:SSL",
                ),
                ("ssl.client.auth", "required"),
                ("ssl.keystore.location", &store),
                ("ssl.truststore.location", &security.trust_store()),
                (CRL, &crl),
                ("ottla.metrics.listener", &metrics[index].to_string()),
            ]);
            cluster.node(id).set_login(admin.clone());
        }
        cluster.spawn_all();
        cluster.wait_until_whole().await;
        Nodes {
            cluster,
            security,
            identities,
            metrics,
            admin,
        }
    }

    async fn wait_for_failure(&self, index: usize, labels: &[(&str, &str)]) {
        until(FAILING, async || {
            metric(self.metrics[index], FAILING, labels).await == 1.0
        })
        .await;
    }

    /// A restart makes the other nodes connect again.
    async fn restart(&mut self, id: i32) {
        self.cluster.node(id).kill9();
        self.cluster.node(id).restart().await;
        self.cluster.wait_until_whole().await;
    }
}

#[tokio::test]
async fn nodes_keep_a_working_certificate_and_reject_a_revoked_one() {
    let mut nodes = Nodes::start().await;
    let (security, address) = (nodes.security.clone(), nodes.cluster.node(1).address);
    let host = address.ip().to_string();
    let unfit = security.authority.issue_for_server("CN=node", &[&host]);

    // Node 2 cannot try the store of node 1, so the change is stored.
    let key = "listener.name.plaintext.ssl.keystore.location";
    let store = security.write("dynamic.pem", unfit.pem());
    assert_eq!(
        set_dynamic(&mut nodes.cluster.connect(2).await, &[(key, &store)])
            .await
            .0,
        0
    );
    nodes
        .wait_for_failure(0, &[("listener", "PLAINTEXT"), ("source", "dynamic")])
        .await;
    security.write("2.pem", unfit.pem());
    nodes
        .wait_for_failure(1, &[("listener", "CONTROLLER")])
        .await;
    nodes.restart(1).await;
    assert!(presents(address, &nodes.admin, &nodes.identities[0]).await);
    assert!(nodes.cluster.log(2).contains("clientAuth"));

    let revoked = security.tls().with_certificate(&nodes.identities[2]);
    security.write(
        "crl.pem",
        security.authority.crl(&[&nodes.identities[2]], HOUR),
    );
    until("the new CRL", async || !is_served(address, &revoked).await).await;
    nodes.cluster.node(3).kill9();
    nodes.cluster.node(3).spawn();
    let rejection = "the server's certificate is rejected: certificate revoked";
    until(rejection, async || {
        nodes.cluster.log(1).contains(rejection) || nodes.cluster.log(2).contains(rejection)
    })
    .await;
    security.write("3.pem", security.authority.issue("CN=node", &[&host]).pem());
    nodes.cluster.wait_until_whole().await;
}

#[tokio::test]
async fn nodes_change_their_ca_without_a_restart_full_only() {
    let mut nodes = Nodes::start().await;
    let (security, next) = (nodes.security.clone(), Authority::new("next"));
    let addresses = NODES.map(|id| nodes.cluster.node(id).address);
    let client = next.issue("CN=admin", &[]);
    security.write(
        "crl.pem",
        [&security.authority, &next]
            .map(|ca| ca.crl(&[], HOUR))
            .concat(),
    );
    security.write("ca.pem", security.authority.pem() + &next.pem());
    let early = security.tls().with_certificate(&client);
    for address in addresses {
        until("the new CA", async || is_served(address, &early).await).await;
    }
    let admin = Arc::new(Login::tls(&next).with_certificate(&client));
    for (id, address) in NODES.into_iter().zip(addresses) {
        let identity = next.issue("CN=node", &[&address.ip().to_string()]);
        security.write(&format!("{id}.pem"), identity.pem());
        until("the new certificate", async || {
            presents(address, &admin, &identity).await
        })
        .await;
        set_default_login(address, &admin);
    }
    security.write("ca.pem", next.pem());
    let late = Login::tls(&next).with_certificate(&nodes.identities[0]);
    for address in addresses {
        until("the old CA is removed", async || {
            !is_served(address, &late).await
        })
        .await;
    }
    nodes.cluster.node(1).set_login(Login::clone(&admin));
    nodes.restart(1).await;
}

#[tokio::test]
async fn a_stale_crl_stays_in_force_and_is_reported() {
    let (mut broker, security) = (Broker::prepare(&[]), Security::generate());
    let (tls, metrics) = (free_address(), free_address());
    let [kept, revoked] = ["CN=kept", "CN=revoked"].map(|name| security.authority.issue(name, &[]));
    broker.set_all(security.tls_settings(tls.ip()));
    broker.set_all([
        ("listeners", &*format!("{},SSL://{tls}", broker.listener())),
        ("ssl.client.auth", "required"),
        ("ottla.metrics.listener", &metrics.to_string()),
    ]);
    broker.set_environment(
        "JAVA_TOOL_OPTIONS",
        "-Dcom.sun.net.ssl.checkRevocation=true",
    );
    assert!(broker.refusal().await.contains("set ssl.crl.location"));
    broker.set(
        CRL,
        &security.write("crl.pem", security.authority.crl(&[&revoked], -HOUR)),
    );
    broker.restart().await;
    assert!(is_served(tls, &security.tls().with_certificate(&kept)).await);
    assert!(!is_served(tls, &security.tls().with_certificate(&revoked)).await);
    assert!(broker.log().contains("was due for an update"));
    let name = "ottla_tls_crl_next_update_timestamp_seconds";
    let due = async || metric(metrics, name, &[("listener", "SSL")]).await;
    let stale = due().await;
    assert!(
        stale > 0.0,
        "{}",
        http::get(metrics, "/metrics").await.unwrap().body
    );
    security.write("crl.pem", security.authority.crl(&[], HOUR));
    until("the new CRL", async || {
        due().await >= stale + 2.0 * HOUR as f64
    })
    .await;
    assert!(is_served(tls, &security.tls().with_certificate(&revoked)).await);
}

#[test]
fn config_check_tries_the_certificate_in_the_uses_that_the_node_has() {
    let security = Security::generate();
    let identity = security.authority.issue_for_server("CN=node", &["a"]);
    let (store, trusted) = (
        security.write("node.pem", identity.pem()),
        security.trust_store(),
    );
    for (roles, listeners, voters, is_warned) in [
        (
            "broker,controller",
            "SSL://a:1,CONTROLLER://a:2",
            "1@a:2",
            false,
        ),
        (
            "broker,controller",
            "SSL://a:1,CONTROLLER://a:2",
            "1@a:2,2@b:2,3@c:2",
            true,
        ),
        ("broker", "PLAINTEXT://a:1", "2@b:2", true),
    ] {
        let inter_broker = listeners.split(':').next().unwrap();
        let file = format!(
            "process.roles={roles}\nnode.id=1\nlisteners={listeners}\ncontroller.quorum.voters={voters}\n\
             controller.listener.names=CONTROLLER\ninter.broker.listener.name={inter_broker}\n\
             listener.security.protocol.map=SSL:SSL,CONTROLLER:SSL,PLAINTEXT:PLAINTEXT\nssl.client.auth=required\n\
             ssl.keystore.location={store}\nssl.truststore.location={trusted}\nlog.dirs={}\n",
            security.path("data").display()
        );
        let file = security.write("server.properties", file);
        for (options, is_valid) in [(&[][..], true), (&["--strict"], !is_warned)] {
            let mut command = Command::new(binary());
            let output = command
                .env_clear()
                .args(["config", "check", &file])
                .args(options)
                .output()
                .unwrap();
            let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            assert_eq!(
                (output.status.success(), text.contains("clientAuth")),
                (is_valid, is_warned),
                "{text}"
            );
        }
    }
}
