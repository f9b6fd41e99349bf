//! Workers that talk to brokers by TLS and SASL: against Apache Kafka, whose listeners have both.

use std::fs::File;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use ottla_tests::broker::free_address;
use ottla_tests::client::Connection;
use ottla_tests::cluster::wait_for;
use ottla_tests::installed;
use ottla_tests::{last_lines, within};
use serde_json::json;

use super::audit::verify;
use super::search::{NOON_MS, topic};
use super::seaweed::{ACCESS_KEY, SECRET_KEY, Seaweed, http, run};
use super::worker::Worker;

/// A busy machine takes minutes to start a JVM.
const WAIT: Duration = Duration::from_secs(300);
const PLAIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required";
pub const SCRAM: &str = "org.apache.kafka.common.security.scram.ScramLoginModule required";

/// One node of Apache Kafka with a plain port for the test, and secured ones for workers.
pub struct Kafka {
    folder: tempfile::TempDir,
    pub plain: SocketAddr,
    pub sasl: SocketAddr,
    /// Asks clients for a certificate.
    pub tls: SocketAddr,
    child: Child,
}

fn openssl(folder: &Path, arguments: &str) {
    let here = |word: &str| match word.strip_prefix("./") {
        Some(name) => folder.join(name).display().to_string(),
        None => word.to_owned(),
    };
    let arguments: Vec<String> = arguments.split(' ').map(here).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    run(Path::new("openssl"), &arguments);
}

/// An authority, and a certificate by it for a broker at 127.0.0.1 and for a client.
fn certificates(folder: &Path) {
    let new = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2";
    openssl(
        folder,
        &format!("{new} -subj /CN=authority -keyout ./ca.key -out ./ca.pem"),
    );
    for name in ["broker", "client"] {
        let signed = format!(
            "-CA ./ca.pem -CAkey ./ca.key -addext subjectAltName=IP:127.0.0.1 -subj /CN={name}"
        );
        let leaf = "-addext basicConstraints=critical,CA:FALSE";
        openssl(
            folder,
            &format!("{new} {signed} {leaf} -keyout ./{name}.key -out ./{name}.crt"),
        );
        let part = |end: &str| {
            std::fs::read_to_string(folder.join(format!("{name}.{end}"))).expect("a file")
        };
        std::fs::write(
            folder.join(format!("{name}.pem")),
            part("key") + &part("crt"),
        )
        .expect("a file");
    }
}

pub fn java(class: &str) -> Command {
    let mut command = Command::new("java");
    let jars = installed("kafka").join("*");
    let options = ["-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"];
    command
        .env("CLASSPATH", jars)
        .args(options)
        .arg(class)
        .stdin(Stdio::null());
    command
}

impl Kafka {
    /// `extra` holds further lines of server.properties.
    pub async fn start(extra: &str) -> Kafka {
        let folder = tempfile::tempdir().expect("a folder");
        certificates(folder.path());
        let [plain, sasl, tls, controller] = [(); 4].map(|()| free_address());
        let at = |name: &str| folder.path().join(name).display().to_string();
        let properties = format!(
            "process.roles=broker,controller\nnode.id=1\ncontroller.quorum.voters=1@{controller}\n\
             listeners=PLAINTEXT://{plain},SASL_SSL://{sasl},SSL://{tls},CONTROLLER://{controller}\n\
             controller.listener.names=CONTROLLER\ninter.broker.listener.name=PLAINTEXT\n\
             listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SASL_SSL:SASL_SSL,SSL:SSL\n\
             log.dirs={}\noffsets.topic.replication.factor=1\noffsets.topic.num.partitions=2\n\
             group.initial.rebalance.delay.ms=0\ntransaction.state.log.replication.factor=1\n\
             transaction.state.log.min.isr=1\nauto.create.topics.enable=false\n\
             ssl.keystore.type=PEM\nssl.keystore.location={}\nssl.truststore.type=PEM\nssl.truststore.location={}\n\
             listener.name.ssl.ssl.client.auth=required\nsasl.enabled.mechanisms=PLAIN,SCRAM-SHA-512\n\
             listener.name.sasl_ssl.plain.sasl.jaas.config={PLAIN} user_me=\"plain secret\";\n\
             listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config={SCRAM};\n{extra}",
            at("data"),
            at("broker.pem"),
            at("ca.pem")
        );
        std::fs::write(at("server.properties"), properties).expect("a file");
        let log = || {
            File::options()
                .create(true)
                .append(true)
                .open(at("log"))
                .expect("a log")
        };
        let user = "SCRAM-SHA-512=[name=me,password=scram secret]";
        let formatted = java("kafka.tools.StorageTool")
            .args([
                "format",
                "-t",
                "4L6g3nShT-eMCtK--X86sw",
                "-c",
                &at("server.properties"),
                "--add-scram",
                user,
            ])
            .stdout(log())
            .stderr(log())
            .status();
        assert!(
            formatted.expect("java runs").success(),
            "{}",
            std::fs::read_to_string(at("log")).expect("a log")
        );
        let kafka = Kafka {
            child: Kafka::spawn(folder.path()),
            folder,
            plain,
            sasl,
            tls,
        };
        kafka.wait_until_up().await;
        kafka
    }

    fn spawn(folder: &Path) -> Child {
        let log = || File::options().append(true).open(folder.join("log"));
        let child = java("kafka.Kafka")
            .arg(folder.join("server.properties"))
            .stdout(log().expect("a log"))
            .stderr(log().expect("a log"))
            .spawn();
        child.expect("java starts")
    }

    async fn wait_until_up(&self) {
        let began = Instant::now();
        while Connection::open(self.plain).await.is_err() {
            assert!(
                began.elapsed() < WAIT,
                "Kafka does not start:\n{}",
                self.log()
            );
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Shuts the node down cleanly, and starts it again.
    pub async fn restart(&mut self) {
        kill(Pid::from_raw(self.child.id() as i32), Signal::SIGTERM).expect("our own child");
        self.child.wait().expect("our own child");
        self.child = Kafka::spawn(self.folder.path());
        self.wait_until_up().await;
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.folder.path().join("log")).unwrap_or_default()
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }
}

impl Drop for Kafka {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!("--- Kafka's log\n{}", last_lines(&self.log(), 40));
        }
    }
}

/// Keys of a worker's clients, whatever they speak.
type Keys = Vec<(&'static str, String)>;

fn sasl(kafka: &Kafka, mechanism: &str, module: &str, password: &str) -> Keys {
    let jaas = format!("{module} username=\"me\" password=\"{password}\";");
    vec![
        ("security.protocol", "SASL_SSL".into()),
        ("sasl.mechanism", mechanism.into()),
        ("sasl.jaas.config", jaas),
        ("ssl.truststore.type", "PEM".into()),
        (
            "ssl.truststore.location",
            kafka.path("ca.pem").display().to_string(),
        ),
    ]
}

/// A group of one, with topics of its own.
fn distributed(address: SocketAddr, name: &str, keys: &Keys) -> Worker {
    let names = [
        "group.id",
        "config.storage.topic",
        "offset.storage.topic",
        "status.storage.topic",
    ];
    let own = names.map(|key| {
        (
            key,
            format!("{name}-{}", key.split('.').next().expect("a word")),
        )
    });
    let all: Vec<_> = own
        .iter()
        .chain(keys)
        .map(|(k, v)| (*k, v.as_str()))
        .collect();
    let mut worker = Worker::distributed(address, &all);
    worker.start();
    worker
}

#[tokio::test(flavor = "multi_thread")]
async fn workers_speak_tls_and_sasl_full_only() {
    installed("kafka");
    within(1200, "TLS and SASL", async {
        let kafka = Kafka::start("").await;
        let seaweed = Seaweed::start();
        topic(kafka.plain, "events", &[(None, Some(r#"{"n":1}"#), NOON_MS)]).await;
        let scram = sasl(&kafka, "SCRAM-SHA-512", SCRAM, "scram secret");
        let plain = sasl(&kafka, "PLAIN", PLAIN, "plain secret");
        let pem = |name: &str| kafka.path(name).display().to_string();
        let certificate = vec![
            ("security.protocol", "SSL".into()),
            ("ssl.truststore.location", pem("ca.pem")),
            ("ssl.keystore.type", "PEM".into()),
            ("ssl.keystore.location", pem("client.pem")),
            ("ssl.cipher.suites", "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384".into()),
        ];
        let config = |name: &str| {
            json!({"name": name, "connector.class": "S3Sink", "topics": "events", "s3.bucket.name": seaweed.bucket,
                "s3.region": "us-east-1", "store.url": seaweed.endpoint(), "aws.access.key.id": ACCESS_KEY,
                "aws.secret.access.key": SECRET_KEY, "format.class": "JsonFormat", "flush.size": "1", "topics.dir": name})
        };
        let mut workers = Vec::new();
        for (name, address, keys) in [
            ("scram", kafka.sasl, &scram),
            ("plain", kafka.sasl, &plain),
            ("certificate", kafka.tls, &certificate),
        ] {
            let worker = distributed(address, name, keys);
            let body = json!({"name": name, "config": config(name)}).to_string();
            let began = Instant::now();
            while http(worker.rest, "POST", "/connectors", body.as_bytes()).is_none_or(|(status, _)| status != 201) {
                assert!(began.elapsed() < WAIT, "{name}:\n{}", last_lines(&worker.log(), 40));
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            workers.push(worker);
        }
        let keys: Vec<_> = scram.iter().map(|(k, v)| (*k, v.as_str())).collect();
        let alone = config("alone").to_string();
        let mut audited = config("audited");
        audited["ottla.audit.enable"] = "true".into();
        let mut alone = Worker::prepare(kafka.sasl, &keys, &[alone, audited.to_string()]);
        alone.start();
        workers.push(alone);
        let names = ["alone", "audited", "certificate", "plain", "scram"];
        let found = wait_for("an object of each connector", async || {
            let mut keys = seaweed.list();
            keys.retain(|key| !key.contains("/_manifests/"));
            (keys.len() >= names.len()).then_some(keys).ok_or_else(String::new)
        })
        .await;
        assert_eq!(found, names.map(|name| format!("{name}/events/partition=0/events+0+0000000000.json")));
        for worker in &mut workers {
            assert_eq!(worker.stop(), 0, "{}", worker.log());
            assert!(!worker.log().contains("scram secret"), "a password is in the log");
        }
        let wrong = sasl(&kafka, "PLAIN", PLAIN, "wrong secret");
        for (address, keys, code, phrase) in [
            (kafka.sasl, &scram, 0, "Every partition is complete"),
            (kafka.tls, &certificate, 0, "Every partition is complete"),
            (kafka.sasl, &wrong, 2, "Authentication failed"),
        ] {
            let lines: Vec<_> = keys.iter().map(|(key, value)| format!("{key}={value}")).collect();
            std::fs::write(kafka.path("client.properties"), lines.join("\n")).expect("a file");
            let options = ["--bootstrap-server", &address.to_string(), "--command-config", &pem("client.properties")];
            let verified = verify(&seaweed.target("audited"), &seaweed, &options);
            assert!(verified.code == code && verified.text.contains(phrase), "{verified}");
        }
        // Unsecured tokens are refused at once.
        let mut bearer = plain.clone();
        bearer[1].1 = "OAUTHBEARER".into();
        let mut bearer = distributed(kafka.sasl, "bearer", &bearer);
        assert_eq!(bearer.wait(), 1);
        assert!(bearer.log().contains("OAUTHBEARER needs sasl.oauthbearer.token.endpoint.url"), "{}", bearer.log());
    })
    .await;
}
