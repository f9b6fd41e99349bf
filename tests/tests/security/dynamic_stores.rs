//! Dynamic key and trust stores whose files are missing at a start, in `ottla config check` and in `ottla recover`.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;

use ottla_tests::broker::{Broker, binary, free_address};
use ottla_tests::client::Connection;
use ottla_tests::cluster::{Cluster, wait_for};
use ottla_tests::security::{Authority, Identity, Security};

use super::listeners::{metric, set_dynamic};

const KEY_STORE: &str = "listener.name.ssl.ssl.keystore.location";
const TRUST_STORE: &str = "listener.name.ssl.ssl.truststore.location";
const SAVED: &str = "dynamic-tls.json";

/// A stopped broker with dynamic stores. Only its static trust store has the CA `removed`.
struct Scene {
    broker: Broker,
    security: Security,
    removed: Authority,
    dynamic: Identity,
    tls: SocketAddr,
    metrics: SocketAddr,
    settings: Vec<(&'static str, String)>,
}

impl Scene {
    async fn new() -> Scene {
        let (mut broker, security) = (Broker::prepare(&[]), Security::generate());
        let (removed, tls, metrics) = (Authority::new("removed"), free_address(), free_address());
        let host = tls.ip().to_string();
        let [fixed, dynamic] = [(); 2].map(|()| security.authority.issue("CN=broker", &[&host]));
        let both = security.authority.pem() + &removed.pem();
        let settings = vec![
            ("listeners", format!("{},SSL://{tls}", broker.listener())),
            ("log.dirs", broker.data().display().to_string()),
            ("ottla.metrics.listener", metrics.to_string()),
            ("ssl.client.auth", "required".to_owned()),
            (KEY_STORE, security.write("static.pem", fixed.pem())),
            (TRUST_STORE, security.write("both.pem", both)),
        ];
        broker.set_all(settings.iter().map(|(key, value)| (*key, value.as_str())));
        broker.restart().await;
        let key_store = security.write("dynamic.pem", dynamic.pem());
        let trust_store = security.write("narrow.pem", security.authority.pem());
        let mut scene = Scene {
            broker,
            security,
            removed,
            dynamic,
            tls,
            metrics,
            settings,
        };
        assert!(scene.served(&scene.removed).await.is_some());
        let mut admin = Connection::open(scene.broker.address).await.unwrap();
        let stores = [(KEY_STORE, &*key_store), (TRUST_STORE, &*trust_store)];
        assert_eq!(set_dynamic(&mut admin, &stores).await.0, 0);
        scene.wait_for_dynamic_key().await;
        scene.broker.terminate().await;
        scene
    }

    /// Whether a client of `issuer` gets the dynamic certificate. `None` if it is refused.
    async fn served(&self, issuer: &Authority) -> Option<bool> {
        let login = self
            .security
            .tls()
            .with_certificate(&issuer.issue("CN=client", &[]));
        let mut connection = Connection::open_as(self.tls, &login).await.ok()?;
        connection.api_versions().await.ok()?;
        Some(connection.tls()?.peer_certificate()? == self.dynamic.certificate)
    }

    async fn wait_for_dynamic_key(&self) {
        let look = async || match self.served(&self.security.authority).await {
            Some(true) => Ok(()),
            other => Err(format!("{other:?}")),
        };
        wait_for("the dynamic certificate", look).await;
    }

    async fn failing(&self) -> f64 {
        let labels = [("listener", "SSL"), ("source", "dynamic")];
        metric(self.metrics, "ottla_tls_reload_failing", &labels).await
    }

    /// Whether `ottla config check` succeeds, and what it prints.
    fn check(&self, options: &[&str]) -> (bool, String) {
        let mut command = Command::new(binary());
        command.env_clear().args(["config", "check"]).args(options);
        for (key, value) in &self.settings {
            command.args(["--override", &format!("{key}={value}")]);
        }
        let output = command.output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat());
        (output.status.success(), text.unwrap())
    }
}

#[tokio::test]
async fn a_missing_dynamic_store_does_not_bring_back_a_removed_ca() {
    let mut scene = Scene::new().await;
    let saved = scene.broker.data().join(SAVED);
    // Without the saved copy, as on a new disk, the settings come from the metadata.
    for has_saved_copy in [true, false] {
        let forget = || {
            if !has_saved_copy {
                fs::remove_file(&saved).unwrap();
            }
        };
        forget();
        fs::remove_file(scene.security.path("narrow.pem")).unwrap();
        let log = scene.broker.refusal().await;
        assert!(
            log.contains("narrow.pem") && log.contains("Put a valid store at that path"),
            "{log}"
        );
        scene
            .security
            .write("narrow.pem", scene.security.authority.pem());

        forget();
        fs::remove_file(scene.security.path("dynamic.pem")).unwrap();
        scene.broker.restart().await;
        assert_eq!(scene.served(&scene.security.authority).await, Some(false));
        assert_eq!(scene.served(&scene.removed).await, None);
        assert_eq!(scene.failing().await, 1.0);

        scene.security.write("dynamic.pem", scene.dynamic.pem());
        scene.wait_for_dynamic_key().await;
        let look = async || {
            (scene.failing().await == 0.0)
                .then_some(())
                .ok_or_else(String::new)
        };
        wait_for("the gauge is cleared", look).await;
        assert_eq!(scene.served(&scene.removed).await, None);
        scene.broker.terminate().await;
    }
}

#[tokio::test]
async fn config_check_reads_the_static_and_the_dynamic_stores() {
    let scene = Scene::new().await;
    let (is_valid, text) = scene.check(&["--strict"]);
    assert!(is_valid && !text.contains(".pem"), "{text}");
    for name in ["static.pem", "dynamic.pem"] {
        let (path, away) = (scene.security.path(name), scene.security.path("away"));
        fs::rename(&path, &away).unwrap();
        let (is_valid, text) = scene.check(&[]);
        let warns = text
            .lines()
            .any(|line| line.starts_with("warning: ") && line.contains(name));
        assert!(is_valid && warns, "{text}");
        let (is_valid, text) = scene.check(&["--strict"]);
        assert!(!is_valid && text.contains(name), "{text}");
        fs::rename(away, path).unwrap();
    }
}

#[tokio::test]
async fn recover_copy_names_the_dynamic_keys() {
    let scene = Scene::new().await;
    let copy = || scene.broker.recover("copy", &["--cluster-id", "clone"]);
    let with_saved_copy = copy();
    fs::remove_file(scene.broker.data().join(SAVED)).unwrap();
    for text in [with_saved_copy, copy()] {
        assert!(
            text.contains("Warning") && text.contains(KEY_STORE) && text.contains(TRUST_STORE),
            "{text}"
        );
    }
}

#[tokio::test]
async fn recover_rejoin_deletes_the_saved_keys() {
    let mut cluster = Cluster::start(&[]).await;
    let node = cluster.node(3);
    node.kill9();
    let saved = node.data().join(SAVED);
    fs::write(&saved, format!(r#"{{"{TRUST_STORE}":"stale.pem"}}"#)).unwrap();
    let text = node.recover("rejoin", &["--dry-run"]);
    assert!(
        text.contains("dynamic TLS settings") && saved.exists(),
        "{text}"
    );
    node.recover("rejoin", &[]);
    assert!(!saved.exists());
}
