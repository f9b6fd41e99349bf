//! Workers whose certificates, passwords and tokens are renewed or refused while their tasks run.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use openssl::ssl::{SslAcceptor, SslMethod, SslVerifyMode};
use ottla_tests::batch::now_ms;
use ottla_tests::broker::{Broker, free_address};
use ottla_tests::client::Connection;
use ottla_tests::cluster::wait_for;
use ottla_tests::security::{Authority, Identity, Login, Scram, Security, claims};
use ottla_tests::within;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::rest::call;
use super::search::{produce, topic};
use super::secure::SCRAM;
use super::sinks::records;
use super::worker::Worker;

const TEST_SECONDS: u64 = 300;
const TOPIC: &str = "events";
const QUICK_RESTARTS: (&str, &str) = ("ottla.connect.restart.delay.ms", "200");
const SUPER_USERS: (&str, &str) = ("super.users", "User:admin;User:dave");
const REFUSED: &str = "Authentication with the brokers failed";

#[derive(Clone)]
pub struct Request {
    /// The subject of the client's certificate, if it has one.
    client: String,
    pub head: String,
    body: String,
}

/// An HTTPS server that records its requests.
pub struct Endpoint {
    pub url: String,
    requests: Arc<Mutex<Vec<Request>>>,
}

impl Endpoint {
    /// `respond` gives the status and the body of a response.
    pub fn start(
        security: &Security,
        respond: impl Fn() -> (u16, String) + Send + 'static,
    ) -> Endpoint {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("https://{}/", listener.local_addr().unwrap());
        let identity = security.authority.issue("CN=endpoint", &["127.0.0.1"]);
        let mut acceptor = SslAcceptor::mozilla_intermediate_v5(SslMethod::tls()).unwrap();
        acceptor.set_certificate(&identity.certificate).unwrap();
        acceptor.set_private_key(&identity.key).unwrap();
        acceptor.set_verify_callback(SslVerifyMode::PEER, |_, _| true);
        let acceptor = acceptor.build();
        let requests = Arc::new(Mutex::new(Vec::new()));
        let recorded = requests.clone();
        let serve = move |socket| -> Option<()> {
            let mut stream = BufReader::new(acceptor.accept(socket).ok()?);
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                stream.read_line(&mut head).ok().filter(|read| *read > 0)?;
            }
            let length = head
                .lines()
                .find_map(|l| l.strip_prefix("content-length: "));
            let mut body = vec![0; length?.parse().ok()?];
            stream.read_exact(&mut body).ok()?;
            let certificate = stream.get_ref().ssl().peer_certificate();
            let client = certificate.map(|c| format!("{:?}", c.subject_name()));
            recorded.lock().unwrap().push(Request {
                client: client.unwrap_or_default(),
                head,
                body: String::from_utf8(body).ok()?,
            });
            let (status, body) = respond();
            let length = body.len();
            let response = format!(
                "HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}"
            );
            stream.get_mut().write_all(response.as_bytes()).ok()
        };
        std::thread::spawn(move || {
            for socket in listener.incoming().flatten() {
                serve(socket);
            }
        });
        Endpoint { url, requests }
    }

    pub fn hook(security: &Security) -> Endpoint {
        Endpoint::start(security, || (200, String::new()))
    }

    pub fn requests(&self) -> Vec<Request> {
        self.requests.lock().unwrap().clone()
    }

    /// The configuration of a sink that posts here.
    fn sink(&self, name: &str, security: &Security) -> Value {
        json!({"name": name, "connector.class": "WebhookSink", "topics": TOPIC, "http.url": self.url,
            "http.authorization.type": "none", "http.ssl.truststore.location": security.trust_store()})
    }

    /// Waits until the records from 0 to `end` have arrived, each once and in order.
    async fn has(&self, end: usize) {
        until("the records arrive", || self.requests().len() >= end).await;
        let bodies: Vec<_> = self.requests().into_iter().map(|r| r.body).collect();
        assert_eq!(bodies, Vec::from_iter((0..end).map(|n| n.to_string())));
    }
}

async fn until(what: &str, holds: impl Fn() -> bool) {
    wait_for(what, async || holds().then_some(()).ok_or_else(String::new)).await;
}

async fn send(broker: &Broker, values: impl IntoIterator<Item = impl ToString>) {
    let mut connection = Connection::open(broker.address).await.unwrap();
    for value in values {
        let value = value.to_string();
        produce(&mut connection, TOPIC, &[(None, Some(&value), now_ms())]).await;
    }
}

/// Waits until a GET returns `expected` at the JSON pointer, and returns the whole response.
async fn shows(worker: &Worker, path: &str, pointer: &str, expected: Value) -> Value {
    let look = async || match call(worker, "GET", path, &Value::Null).1 {
        answer if answer.pointer(pointer) == Some(&expected) => Ok(answer),
        answer => Err(answer.to_string()),
    };
    wait_for(&format!("{path} has {expected}"), look).await
}

/// Waits until the task is in this state, and returns its trace.
async fn task_in(worker: &Worker, name: &str, state: &str) -> String {
    let path = format!("/connectors/{name}/tasks/0/status");
    shows(worker, &path, "/state", json!(state)).await["trace"].to_string()
}

async fn committed(worker: &Worker, name: &str, offset: usize) {
    let path = format!("/connectors/{name}/offsets");
    shows(
        worker,
        &path,
        "/offsets/0/offset/kafka_offset",
        json!(offset),
    )
    .await;
}

/// Sends records, and waits until the connector `hook` has delivered and committed them.
async fn deliver(broker: &Broker, worker: &Worker, hook: &Endpoint, numbers: Range<usize>) {
    send(broker, numbers.clone()).await;
    hook.has(numbers.end).await;
    committed(worker, "hook", numbers.end).await;
}

async fn create(worker: &Worker, config: &Value) {
    let path = format!("/connectors/{}/config", config["name"].as_str().unwrap());
    let look = async || match call(worker, "PUT", &path, config) {
        (200 | 201, _) => Ok(()),
        (_, answer) => Err(answer.to_string()),
    };
    wait_for("the connector is created", look).await;
}

fn with_dead_letters(mut config: Value) -> Value {
    config["errors.tolerance"] = json!("all");
    config["errors.deadletterqueue.topic.name"] = json!("dead");
    config["errors.deadletterqueue.topic.replication.factor"] = json!("1");
    config
}

fn started(mut worker: Worker) -> Worker {
    worker.start();
    worker
}

/// Files that change as those of a Kubernetes Secret do: all at once, behind a symbolic link.
struct Secret(tempfile::TempDir);

impl Secret {
    fn new(identity: &Identity, trusted: &str) -> Secret {
        let secret = Secret(tempfile::tempdir().unwrap());
        secret.update(&identity.pem(), trusted);
        for name in ["tls.pem", "ca.crt"] {
            std::os::unix::fs::symlink(format!("..data/{name}"), secret.path(name)).unwrap();
        }
        secret
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    fn update(&self, key_store: &str, trusted: &str) {
        let version = tempfile::tempdir_in(&self.0).unwrap().keep();
        std::fs::write(version.join("tls.pem"), key_store).unwrap();
        std::fs::write(version.join("ca.crt"), trusted).unwrap();
        std::os::unix::fs::symlink(version, self.path("..next")).unwrap();
        std::fs::rename(self.path("..next"), self.path("..data")).unwrap();
    }

    /// Calls `prepare` with the keys of a worker that uses these files.
    fn worker(&self, prepare: impl Fn(&[(&str, &str)]) -> Worker) -> Worker {
        started(prepare(&[
            ("security.protocol", "SSL"),
            ("ssl.keystore.location", &self.path("tls.pem")),
            ("ssl.truststore.location", &self.path("ca.crt")),
            // Only new certificates can restart a failed task.
            ("ottla.connect.restart.delay.ms", "600000"),
        ]))
    }
}

/// Starts the broker, or restarts it, with a certificate from `issuer` and mutual TLS for the clients of `trusted`.
async fn serve_tls(broker: &mut Broker, security: &Security, issuer: &Authority, trusted: &str) {
    if broker.is_running() {
        broker.terminate().await;
    }
    let identity = issuer.issue("CN=broker", &[&broker.address.ip().to_string()]);
    broker.set("listeners", &format!("SSL://{}", broker.address));
    broker.set("inter.broker.listener.name", "SSL");
    broker.set("ssl.client.auth", "required");
    broker.set(
        "ssl.keystore.location",
        &security.write("broker.pem", identity.pem()),
    );
    broker.set(
        "ssl.truststore.location",
        &security.write("clients.pem", trusted),
    );
    broker.set_login(Login::tls(issuer).with_certificate(&identity));
    broker.restart().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn renewed_certificates_reach_every_client_full_only() {
    within(TEST_SECONDS, "renewed certificates", async {
        let (security, old, new) = (
            Security::generate(),
            Authority::new("old"),
            Authority::new("new"),
        );
        let both = old.pem() + &new.pem();
        let mut broker = Broker::prepare(&[]);
        serve_tls(&mut broker, &security, &old, &both).await;
        topic(broker.address, TOPIC, &[(None, Some("0"), now_ms())]).await;
        let secret = Secret::new(&old.issue("CN=worker", &[]), &old.pem());
        let worker = secret.worker(|keys| Worker::distributed(broker.address, keys));
        let [hook, paused, late] = [(); 3].map(|()| Endpoint::hook(&security));
        create(&worker, &with_dead_letters(hook.sink("hook", &security))).await;
        create(&worker, &paused.sink("paused", &security)).await;
        committed(&worker, "paused", 1).await;
        call(&worker, "PUT", "/connectors/paused/pause", &Value::Null);
        task_in(&worker, "paused", "PAUSED").await;

        // Invalid files: even a task that starts now gets the previous certificates. The trust store does not change,
        // because it would be loaded alone and restart the tasks.
        secret.update("not a key store", &old.pem());
        let complaints = || {
            worker
                .log()
                .matches("cannot reload TLS certificates")
                .count()
        };
        until("the invalid file is logged", || complaints() > 0).await;
        let restarted = call(
            &worker,
            "POST",
            "/connectors/hook/tasks/0/restart",
            &Value::Null,
        );
        assert_eq!(restarted.0, 204);
        deliver(&broker, &worker, &hook, 1..5).await;

        let renewals = || {
            worker
                .log()
                .matches("restarts with new certificates")
                .count()
        };
        assert_eq!(renewals(), 0);
        secret.update(&new.issue("CN=worker", &[]).pem(), &both);
        let mut end = 5;
        while renewals() < 2 {
            send(&broker, end..end + 3).await;
            end += 3;
            until("the task keeps up", || hook.requests().len() + 6 >= end).await;
        }
        deliver(&broker, &worker, &hook, end..end + 1).await;

        // From here on, the old certificate and the old trust store are useless.
        serve_tls(&mut broker, &security, &new, &new.pem()).await;
        deliver(&broker, &worker, &hook, end + 1..end + 2).await;
        create(&worker, &late.sink("late", &security)).await;
        task_in(&worker, "late", "RUNNING").await;
        task_in(&worker, "paused", "PAUSED").await;
        paused.has(1).await;
        assert!(!worker.log().contains("-0 failed"));
        send(&broker, ["not JSON"]).await;
        records(broker.address, "dead", 1).await;
        hook.has(end + 2).await;
        assert_eq!(complaints(), 1);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sink_reloads_its_https_certificate() {
    within(TEST_SECONDS, "a sink's certificate", async {
        let (broker, security) = (Broker::start_with(&[]).await, Security::generate());
        topic(broker.address, TOPIC, &[(None, Some("0"), now_ms())]).await;
        let issue =
            |subject| security.write("sink.pem", security.authority.issue(subject, &[]).pem());
        let hook = Endpoint::hook(&security);
        let mut config = hook.sink("hook", &security);
        config["http.ssl.keystore.location"] = json!(issue("CN=first"));
        let worker = started(Worker::prepare(broker.address, &[], &[config.to_string()]));
        hook.has(1).await;
        issue("CN=second");
        until("the task restarts", || {
            worker.log().contains("restarts with new certificates")
        })
        .await;
        deliver(&broker, &worker, &hook, 1..2).await;
        let requests = hook.requests();
        assert!(requests[0].client.contains("first") && requests[1].client.contains("second"));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_certificate_fails_tasks_until_it_is_replaced_full_only() {
    within(TEST_SECONDS, "a refused certificate", async {
        let (security, withdrawn) = (Security::generate(), Authority::new("withdrawn"));
        let own = &security.authority;
        let mut broker = Broker::prepare(&[]);
        serve_tls(&mut broker, &security, own, &(own.pem() + &withdrawn.pem())).await;
        topic(broker.address, TOPIC, &[(None, Some("0"), now_ms())]).await;
        let secret = Secret::new(&withdrawn.issue("CN=worker", &[]), &own.pem());
        let workers = [
            (
                "alone",
                secret.worker(|keys| Worker::prepare(broker.address, keys, &[])),
            ),
            (
                "grouped",
                secret.worker(|keys| Worker::distributed(broker.address, keys)),
            ),
        ];
        let hooks = [(); 2].map(|()| Endpoint::hook(&security));
        for ((name, worker), hook) in workers.iter().zip(&hooks) {
            create(worker, &hook.sink(name, &security)).await;
            committed(worker, name, 1).await;
        }

        serve_tls(&mut broker, &security, own, &own.pem()).await;
        send(&broker, 1..2).await;
        for (name, worker) in &workers {
            let trace = task_in(worker, name, "FAILED").await;
            assert!(trace.contains("alert unknown ca"), "{name}: {trace}");
        }
        // The status must also be right once the worker has lost its group.
        let grouped = &workers[1].1;
        until("the worker stops its tasks", || {
            grouped.log().contains("stopping all tasks")
        })
        .await;
        assert!(
            task_in(grouped, "grouped", "FAILED")
                .await
                .contains(REFUSED)
        );

        secret.update(&own.issue("CN=worker", &[]).pem(), &own.pem());
        for ((name, worker), hook) in workers.iter().zip(&hooks) {
            task_in(worker, name, "RUNNING").await;
            hook.has(2).await;
        }
    })
    .await;
}

async fn set_password(broker: &Broker, password: &str) {
    let mut admin = Connection::open(broker.address).await.unwrap();
    let changed = admin.set_scram_password(Scram::Sha256, "dave", password);
    changed.await.unwrap();
}

fn scram_login(password: &str) -> String {
    format!("{SCRAM} username=\"dave\" password=\"{password}\";")
}

fn scram_worker(address: SocketAddr, security: &Security, connector: &Value) -> Worker {
    let keys = [
        ("security.protocol", "SASL_SSL"),
        ("sasl.mechanism", "SCRAM-SHA-256"),
        ("sasl.jaas.config", &scram_login("dave-secret")),
        ("ssl.truststore.location", &security.trust_store()),
        ("consumer.reconnect.backoff.max.ms", "100"),
        // This must not fail a task that has no producer.
        ("producer.sasl.jaas.config", &scram_login("unused")),
        QUICK_RESTARTS,
    ];
    started(Worker::prepare(address, &keys, &[connector.to_string()]))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_password_fails_a_task_until_it_is_valid_again() {
    within(TEST_SECONDS, "a refused password", async {
        let (mut broker, security) = Broker::start_secured(&[SUPER_USERS]).await;
        topic(broker.address, TOPIC, &[(None, Some("0"), now_ms())]).await;
        set_password(&broker, "dave-secret").await;
        let hook = Endpoint::hook(&security);
        let worker = scram_worker(broker.address, &security, &hook.sink("hook", &security));
        committed(&worker, "hook", 1).await;

        set_password(&broker, "another").await;
        broker.terminate().await;
        broker.restart().await;
        let trace = task_in(&worker, "hook", "FAILED").await;
        assert!(trace.contains("authentication as dave failed"), "{trace}");
        until("the task is retried", || {
            worker.log().matches("hook-0 failed").count() > 1
        })
        .await;
        set_password(&broker, "dave-secret").await;
        deliver(&broker, &worker, &hook, 1..2).await;
        task_in(&worker, "hook", "RUNNING").await;
        assert!(!worker.log().contains("dave-secret"));
    })
    .await;
}

/// Forwards a connection, and closes it in place of the client's write number `last`.
async fn forward(mut client: tokio::net::TcpStream, server: SocketAddr, last: usize) -> Option<()> {
    let mut server = tokio::net::TcpStream::connect(server).await.ok()?;
    let ((mut from_client, mut to_client), (mut from_server, mut to_server)) =
        (client.split(), server.split());
    let upstream = async {
        let mut buffer = vec![0; 1 << 16];
        for _ in 0..last {
            let read = from_client
                .read(&mut buffer)
                .await
                .ok()
                .filter(|read| *read > 0)?;
            to_server.write_all(&buffer[..read]).await.ok()?;
        }
        from_client.read(&mut buffer).await.ok().map(drop)
    };
    tokio::select! {
        ended = upstream => ended,
        _ = tokio::io::copy(&mut from_server, &mut to_client) => None,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cut_handshakes_do_not_fail_a_task_full_only() {
    within(TEST_SECONDS, "cut handshakes", async {
        let (mut broker, security) = (Broker::prepare(&[]), Security::generate());
        let listener = tokio::net::TcpListener::bind((broker.address.ip(), 0))
            .await
            .unwrap();
        let (proxy, behind) = (listener.local_addr().unwrap(), free_address());
        broker.secure(&security);
        broker.set_all(security.sasl_settings("PROXIED"));
        broker.set_all([SUPER_USERS]);
        broker.set(
            "listeners",
            &format!("{},PROXIED://{behind}", broker.listener()),
        );
        broker.set(
            "advertised.listeners",
            &format!("{},PROXIED://{proxy}", broker.listener()),
        );
        broker.set(
            "listener.security.protocol.map",
            "CONTROLLER:SASL_SSL,SASL_SSL:SASL_SSL,PROXIED:SASL_SSL",
        );
        broker.restart().await;
        let (cuts, cut) = (
            Arc::new(AtomicBool::new(false)),
            Arc::new(AtomicUsize::new(0)),
        );
        let (is_cutting, count) = (cuts.clone(), cut.clone());
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let last = match is_cutting.load(Ordering::Relaxed) {
                    true => count.fetch_add(1, Ordering::Relaxed) % 5,
                    false => usize::MAX,
                };
                tokio::spawn(forward(client, behind, last));
            }
        });
        topic(broker.address, TOPIC, &[(None, Some("0"), now_ms())]).await;
        set_password(&broker, "dave-secret").await;
        let hook = Endpoint::hook(&security);
        let worker = scram_worker(proxy, &security, &hook.sink("hook", &security));
        committed(&worker, "hook", 1).await;

        cuts.store(true, Ordering::Relaxed);
        broker.terminate().await;
        broker.restart().await;
        let enough = cut.load(Ordering::Relaxed) + 40;
        until(
            "librdkafka reports a cut login as an authentication error",
            || {
                cut.load(Ordering::Relaxed) >= enough
                    && worker.log().contains("Local: Authentication failure")
            },
        )
        .await;
        cuts.store(false, Ordering::Relaxed);
        deliver(&broker, &worker, &hook, 1..2).await;
        assert!(!worker.log().contains("hook-0 failed"));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn workers_log_in_with_oauth_tokens_and_refresh_them_full_only() {
    within(TEST_SECONDS, "OAUTHBEARER", async {
        let no_skew = ("sasl.oauthbearer.clock.skew.seconds", "0");
        let (broker, security) = Broker::start_secured(&[SUPER_USERS, no_skew]).await;
        topic(broker.address, TOPIC, &[(None, Some("0"), now_ms())]).await;
        let key = security.signing_key.clone();
        let provider = Endpoint::start(&security, move || {
            (200, json!({"access_token": key.sign(&claims("dave", 8))}).to_string())
        });
        let module = "org.apache.kafka.common.security.oauthbearer.OAuthBearer";
        let (trusted, handler) = (security.trust_store(), format!("{module}LoginCallbackHandler"));
        let jaas = format!(
            "{module}LoginModule required clientId=\"id\" clientSecret=\"client-secret\" scope=\"kafka\" \
             extension_cluster=\"a=b\" ssl.truststore.location=\"{trusted}\";"
        );
        let url_key = "sasl.oauthbearer.token.endpoint.url";
        let file_url = format!("file://{}", security.path("token").display());
        let keys = [
            ("security.protocol", "SASL_SSL"),
            ("ssl.truststore.location", &trusted),
            ("ssl.cipher.suites", "TLS_AES_256_GCM_SHA384"),
            ("sasl.mechanism", "OAUTHBEARER"),
            ("sasl.login.callback.handler.class", &handler),
            ("sasl.jaas.config", &jaas),
            (url_key, &provider.url),
            ("sasl.oauthbearer.allowed.urls", &file_url),
            QUICK_RESTARTS,
        ];
        let worker = started(Worker::distributed(broker.address, &keys));
        let [hook, from_file] = [(); 2].map(|()| Endpoint::hook(&security));
        create(&worker, &with_dead_letters(hook.sink("hook", &security))).await;
        deliver(&broker, &worker, &hook, 1..2).await;
        let request = &provider.requests()[0];
        assert_eq!(request.body, "grant_type=client_credentials&scope=kafka");
        assert!(request.head.contains("Basic aWQ6Y2xpZW50LXNlY3JldA=="));

        let mut config = from_file.sink("file", &security);
        let overridden = format!("consumer.override.{url_key}");
        config[&overridden] = json!(format!("file://{trusted}"));
        let (status, answer) = call(&worker, "PUT", "/connectors/file/config", &config);
        assert!(status == 400 && answer.to_string().contains("sasl.oauthbearer.allowed.urls"), "{answer}");
        config[&overridden] = json!(file_url);
        create(&worker, &config).await;
        let has_failed_with = async |cause: &str| {
            let look = async || match task_in(&worker, "file", "FAILED").await {
                trace if trace.contains(cause) => Ok(()),
                trace => Err(trace),
            };
            wait_for(cause, look).await;
        };
        has_failed_with("cannot get a token").await;
        security.write("token", security.signing_key.sign(&claims("dave", -60)));
        has_failed_with("invalid_token").await;
        security.write("token", security.signing_key.token("dave") + "\n");
        from_file.has(2).await;

        // The tokens that the clients began with have expired by then.
        let later = provider.requests().len() + 2;
        until("tokens are refreshed", || provider.requests().len() >= later).await;
        deliver(&broker, &worker, &hook, 2..3).await;
        send(&broker, ["not JSON"]).await;
        records(broker.address, "dead", 1).await;
        call(&worker, "PUT", "/connectors/hook/pause", &Value::Null);
        task_in(&worker, "hook", "PAUSED").await;
        let log = worker.log();
        assert!(!log.contains("hook-0 failed") && !log.contains("client-secret") && !log.contains("eyJ"));
    })
    .await;
}
