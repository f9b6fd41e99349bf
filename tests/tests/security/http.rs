//! HTTPS, logins and permissions of Connect's REST API and of the metrics listeners.

mod scram;
mod secrets;
mod teams;
mod workers;

use std::net::SocketAddr;
use std::process::{Command, Output};

use ottla_tests::broker::{Broker, binary, free_address};
use ottla_tests::cluster::wait_for;
use ottla_tests::http::{Answer, Caller};
use ottla_tests::security::{AUDIENCE, Authority, ISSUER, Security, SigningKey, claims, jwks};
use ottla_tests::{source_path, within};
use serde_json::json;
use tokio::task::JoinSet;

use super::audit::{REFUSALS, recorded};
use crate::connect::worker::Worker;

const TEST_SECONDS: u64 = 180;
/// As Windows saves it, with a comment and spaces at the end of a line.
const PASSWORDS: &str = "\u{feff}root=root-password  \r\n# others\r\nviewer: viewer-password\r\nguest=guest-password\r\n";

type Settings = Vec<(String, String)>;

fn settings(entries: &[(&str, &str)]) -> Settings {
    entries
        .iter()
        .map(|(k, v)| (k.to_string(), v.to_string()))
        .collect()
}

fn borrowed(settings: &Settings) -> Vec<(&str, &str)> {
    settings
        .iter()
        .map(|(k, v)| (k.as_str(), v.as_str()))
        .collect()
}

/// An HTTPS listener on `rest` where root administers and viewer reads.
fn rest_settings(security: &Security, rest: SocketAddr) -> Settings {
    let stores = security.tls_settings(rest.ip()).into_iter();
    let stores = stores.map(|(key, value)| (format!("listeners.https.{key}"), value));
    let own = settings(&[
        ("listeners", &format!("https://{rest}")),
        (
            "ottla.rest.password.file",
            &security.write("users", PASSWORDS),
        ),
        ("ottla.rest.admin.users", "root"),
        ("ottla.rest.read.users", "viewer"),
        ("listeners.https.ssl.allow.san.changes", "true"),
        ("ottla.connect.strict", "true"),
    ]);
    stores.chain(own).collect()
}

fn user(security: &Security, name: &str) -> Caller {
    Caller::new(security.tls()).basic(name, &format!("{name}-password"))
}

/// Repeats the request until it gets this status.
async fn until(
    status: u16,
    caller: &Caller,
    address: SocketAddr,
    request: &str,
    body: &str,
) -> Answer {
    let (method, path) = request.split_once(' ').unwrap();
    let look = async || match caller.ask(address, method, path, body).await {
        Ok(answer) if answer.status == status => Ok(answer),
        other => Err(format!("{other:?}")),
    };
    wait_for(&format!("status {status} for {request}"), look).await
}

async fn status(caller: &Caller, address: SocketAddr, path: &str) -> Option<u16> {
    let answer = caller.ask(address, "GET", path, "").await;
    answer.ok().map(|answer| answer.status)
}

/// Method, path and permission of every route in a source file's table.
fn routes(file: &str) -> Vec<(String, String, String)> {
    let source = std::fs::read_to_string(source_path("..").join(file)).unwrap();
    let source: String = source.split_whitespace().collect();
    let mut routes = Vec::new();
    for method in ["get", "post", "put", "patch", "delete"] {
        for row in source.split(&format!(".{method}(\"/")).skip(1) {
            let (path, rest) = row.split_once("\",").unwrap();
            let path = format!("/{path}")
                .replace("{task}", "0")
                .replace(['{', '}'], "");
            let permission = rest.split(',').next().unwrap().to_owned();
            routes.push((method.to_uppercase(), path, permission));
        }
    }
    routes
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Rights {
    NoHandshake,
    NoLogin,
    None,
    Read,
    Administer,
}

/// Sends every request as every kind of caller.
async fn check_matrix(
    security: &Security,
    address: SocketAddr,
    routes: &[(String, String, String)],
    root: Rights,
) {
    let anonymous = Caller::new(security.tls());
    let holder = |identity| Caller::new(security.tls().with_certificate(&identity));
    let bearer = |token: String| anonymous.with(&format!("Bearer {token}"));
    let (key, authority) = (&security.signing_key, &security.authority);
    let mut elsewhere = claims("root", 600);
    elsewhere["aud"] = json!("another service");
    let callers = [
        ("no login", anonymous.clone(), Rights::NoLogin),
        (
            "wrong password",
            anonymous.basic("root", "viewer-password"),
            Rights::NoLogin,
        ),
        (
            "malformed header",
            anonymous.with("Basic !"),
            Rights::NoLogin,
        ),
        (
            "expired token",
            bearer(key.sign(&claims("root", -600))),
            Rights::NoLogin,
        ),
        (
            "forged token",
            bearer(SigningKey::es256("other").token("root")),
            Rights::NoLogin,
        ),
        (
            "wrong audience",
            bearer(key.sign(&elsewhere)),
            Rights::NoLogin,
        ),
        (
            "unlisted certificate",
            holder(authority.issue("CN=guest", &[])),
            Rights::NoLogin,
        ),
        (
            "expired certificate",
            holder(authority.issue_expired("CN=root", &[])),
            Rights::NoHandshake,
        ),
        (
            "foreign certificate",
            holder(Authority::new("other").issue("CN=root", &[])),
            Rights::NoHandshake,
        ),
        ("user without rights", user(security, "guest"), Rights::None),
        (
            "token without rights",
            bearer(key.token("guest")),
            Rights::None,
        ),
        ("reader", user(security, "viewer"), Rights::Read),
        ("password", user(security, "root"), root),
        ("token", bearer(key.token("root")), root),
        ("certificate", holder(authority.issue("CN=root", &[])), root),
    ];
    for (who, caller, rights) in callers {
        let mut requests = JoinSet::new();
        for route in routes {
            let (method, path, permission) = route.clone();
            let caller = caller.clone();
            requests.spawn(async move {
                let answer = caller.ask(address, &method, &path, "").await;
                let what = format!("{who}: {method} {path}: {answer:?}");
                let refusal = match (rights, permission.as_str()) {
                    (Rights::NoHandshake, _) => return assert!(answer.is_err(), "{what}"),
                    (_, "Open") => None,
                    (Rights::NoLogin, _) => Some(401),
                    (Rights::None, _) | (Rights::Read, "Administer") => Some(403),
                    _ => None,
                };
                let answer = answer.expect(&what);
                if who == "wrong password" && refusal.is_some() && answer.status == 429 {
                    return;
                }
                assert_eq!(
                    Some(answer.status).filter(|s| [401, 403].contains(s)),
                    refusal,
                    "{what}"
                );
                assert_eq!(
                    answer.header("www-authenticate").is_some(),
                    refusal == Some(401),
                    "{what}"
                );
                assert!(refusal.is_none() || !answer.body.contains("name"), "{what}");
            });
        }
        requests.join_all().await;
    }
}

fn token_settings(security: &Security, prefix: &str) -> Settings {
    let keys = format!(
        "file://{}",
        security.write("http-keys", jwks(&[&security.signing_key]))
    );
    let keys = [
        ("jwks.url", &*keys),
        ("issuer", ISSUER),
        ("audience", AUDIENCE),
    ];
    keys.map(|(key, value)| (format!("{prefix}oauth.{key}"), value.to_owned()))
        .into()
}

fn connector_list(rest: SocketAddr, options: &[&str], environment: &[(&str, &str)]) -> Output {
    let mut command = Command::new(binary());
    command
        .args(["connector", "list", "--url", &format!("https://{rest}")])
        .args(options);
    command.envs(environment.iter().copied()).output().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_rest_route_checks_every_caller() {
    within(TEST_SECONDS, "the REST matrix", async {
        let (broker, security, rest) =
            (Broker::start().await, Security::generate(), free_address());
        let own = settings(&[
            ("listeners.https.ssl.client.auth", "requested"),
            ("ottla.rest.admin.users", "User:root; CN=root"),
        ]);
        let all = [
            rest_settings(&security, rest),
            token_settings(&security, "ottla.rest."),
            own,
        ]
        .concat();
        let mut worker = Worker::prepare(broker.address, &borrowed(&all), &[]);
        worker.start();
        let root = user(&security, "root");
        until(200, &root, rest, "GET /connectors", "").await;

        let mut routes = routes("broker/connect/worker/src/rest/routes.rs");
        assert!(routes.len() >= 31, "{routes:?}");
        for (method, path, permission) in &routes {
            let expected = match (method.as_str(), path.as_str()) {
                ("GET", "/health") => "Open",
                ("GET", _) => "Read",
                _ => "Administer",
            };
            assert_eq!(permission, expected, "{method} {path}");
        }
        routes.extend(
            [("HEAD", "/connectors"), ("GET", "/nowhere")]
                .map(|(m, p)| (m.into(), p.into(), "Read".into())),
        );
        check_matrix(&security, rest, &routes, Rights::Administer).await;

        let trust = ["--ca-file", &security.trust_store()];
        let login = [
            ("OTTLA_CONNECT_USERNAME", "viewer"),
            ("OTTLA_CONNECT_PASSWORD", "viewer-password"),
        ];
        assert!(connector_list(rest, &trust, &login).status.success());
        assert!(
            !connector_list(rest, &[], &login).status.success(),
            "an unknown CA"
        );
        let refused = String::from_utf8(connector_list(rest, &trust, &[]).stderr).unwrap();
        assert!(refused.contains("--command-config"), "{refused}");
        let token = security.signing_key.token("viewer");
        let file = format!(
            "token={token}\nssl.truststore.type=PEM\nssl.truststore.location={}\n",
            trust[1]
        );
        let options = ["--command-config", &security.write("cli.properties", file)];
        assert!(connector_list(rest, &options, &[]).status.success());

        security.write("users", "root=a-new-password\n");
        until(401, &root, rest, "GET /connectors", "").await;
        until(
            200,
            &root.basic("root", "a-new-password"),
            rest,
            "GET /connectors",
            "",
        )
        .await;
        let log = worker.log();
        assert!(
            log.contains("HTTP login failed")
                && !log.contains("-password")
                && !log.contains(&token)
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn kafka_connects_own_settings_work() {
    within(TEST_SECONDS, "Kafka Connect's settings", async {
        let (broker, security) = (Broker::start().await, Security::generate());
        let [rest, admin, metrics] = [(); 3].map(|()| free_address());
        let package = "org.apache.kafka.connect.rest.basic.auth.extension";
        let own = settings(&[
            ("listeners", &format!("HTTPS://{rest}")),
            ("admin.listeners", &format!("https://{admin}")),
            ("rest.advertised.listener", "https"),
            ("rest.extension.classes", &format!("{package}.BasicAuthSecurityRestExtension")),
            ("ssl.client.auth", "required"),
            ("ottla.metrics.listener", &metrics.to_string()),
            ("ottla.metrics.tls.enable", "true"),
            ("ottla.connect.strict", "true"),
        ]);
        let all = [own, security.tls_settings(rest.ip())].concat();
        let mut worker = Worker::prepare(broker.address, &borrowed(&all), &[]);
        worker.start();
        assert_eq!(worker.wait(), 1);
        assert!(worker.log().contains("requires a JAAS file"));

        let users = security.write("users", PASSWORDS);
        let jaas = format!("KafkaConnect {{\n  {package}.PropertyFileLoginModule required\n  file=\"{users}\";\n}};\n");
        let option = format!("-Xmx1g -Djava.security.auth.login.config={}", security.write("jaas.conf", jaas));
        worker.environment.push(("KAFKA_OPTS".into(), option));
        worker.start();
        let holder = Caller::new(security.tls().with_certificate(&security.authority.issue("CN=ops", &[])));
        let (guest, anonymous) = (holder.basic("guest", "guest-password"), Caller::new(security.tls()));
        until(404, &guest, rest, "DELETE /connectors/absent", "").await;
        for (caller, address, path, expected) in [
            (&holder, rest, "/connectors", Some(401)),
            (&user(&security, "guest"), rest, "/connectors", None),
            (&guest, rest, "/admin/loggers", Some(404)),
            (&guest, admin, "/admin/loggers", Some(200)),
            (&holder, admin, "/admin/loggers", Some(401)),
            (&guest, admin, "/connectors", Some(404)),
            (&anonymous, metrics, "/health", Some(200)),
            (&anonymous, metrics, "/metrics", Some(401)),
            (&holder, metrics, "/metrics", Some(200)),
        ] {
            assert_eq!(status(caller, address, path).await, expected, "{address}{path}");
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_as_the_only_login_is_logged() {
    within(TEST_SECONDS, "a worker with client certificates", async {
        let (broker, security, rest) =
            (Broker::start().await, Security::generate(), free_address());
        let own = settings(&[
            ("listeners", &format!("https://{rest}")),
            ("ssl.client.auth", "required"),
        ]);
        let all = [own, security.tls_settings(rest.ip())].concat();
        let mut worker = Worker::prepare(broker.address, &borrowed(&all), &[]);
        worker.start();
        let identity = security.authority.issue("CN=ops", &[]);
        let holder = Caller::new(security.tls().with_certificate(&identity));
        until(404, &holder, rest, "DELETE /connectors/absent", "").await;
        let look = async || match worker.log() {
            log if log.contains("User:CN=ops") => Ok(()),
            log => Err(log),
        };
        wait_for("the request is logged with its user", look).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_metrics_route_checks_every_caller() {
    within(TEST_SECONDS, "the metrics matrix", async {
        let (mut broker, security, metrics) =
            (Broker::prepare(&[]), Security::generate(), free_address());
        broker.secure(&security);
        broker.set_all(token_settings(&security, "ottla.metrics."));
        broker.set_all(settings(&[
            ("ottla.metrics.listener", &metrics.to_string()),
            ("ottla.metrics.tls.enable", "true"),
            ("listener.name.metrics.ssl.client.auth", "requested"),
            (
                "ottla.metrics.password.file",
                &security.write("users", PASSWORDS),
            ),
            ("ottla.metrics.read.users", "root;viewer;CN=root"),
        ]));
        broker.restart().await;
        let routes = routes("broker/server/src/http/endpoint.rs");
        let open: Vec<_> = routes
            .iter()
            .map(|(_, path, permission)| (&**path, permission == "Open"))
            .collect();
        assert_eq!(
            open,
            [
                ("/metrics", false),
                ("/recoveries", false),
                ("/health/live", true),
                ("/health/ready", true)
            ]
        );
        check_matrix(&security, metrics, &routes, Rights::Read).await;
        let scraped = until(200, &user(&security, "viewer"), metrics, "GET /metrics", "").await;
        assert!(
            scraped
                .body
                .contains("ottla_http_refused_total{reason=\"login\"}")
        );
        let failed = json!({"listener": "metrics", "user": "root", "cause": "wrong password"});
        recorded(broker.address, REFUSALS, failed).await;
    })
    .await;
}
