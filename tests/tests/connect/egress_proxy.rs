//! The worker's and the connectors' HTTP proxies, with tinyproxy.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::sync::{Arc, Mutex};

use ottla_tests::broker::Broker;
use ottla_tests::security::Security;
use ottla_tests::within;
use serde_json::json;

use super::credentials::Endpoint;
use super::rest::call;
use super::scripted::{outcome, serve};
use super::search::{NOON_MS, topic, wait_until};
use super::server::Server;
use super::worker::Worker;

pub const PASSWORD: &str = "password-at-the-proxy";

pub struct Tinyproxy(pub Server<1>);

impl Tinyproxy {
    /// `name` is in its Via headers. With a login, it is also the user.
    pub async fn start(name: &str, has_login: bool) -> Tinyproxy {
        let proxy = Tinyproxy(Server::private(|server| {
            let port = server.addresses[0].port();
            let mut file =
                format!("Listen 127.0.0.1\nPort {port}\nMaxClients 100\nViaProxyName \"{name}\"\n");
            if has_login {
                file += &format!("BasicAuth {name} {PASSWORD}\n");
            }
            std::fs::write(server.directory.join("conf"), file).expect("a file");
            Tinyproxy::command(server)
        }));
        wait_until("tinyproxy listens", || {
            TcpStream::connect(proxy.address()).is_ok()
        })
        .await;
        proxy
    }

    fn command(server: &Server<1>) -> Command {
        let mut command = Command::new("tinyproxy");
        command
            .args(["-d", "-c"])
            .arg(server.directory.join("conf"));
        command
    }

    pub fn restart(&mut self) {
        self.0.spawn(Tinyproxy::command(&self.0));
    }

    pub fn address(&self) -> SocketAddr {
        self.0.addresses[0]
    }
}

/// By the first segment of a request's path, its Via header.
type Routes = Arc<Mutex<BTreeMap<String, String>>>;

fn unavailable_server(routes: &Routes) -> SocketAddr {
    let routes = routes.clone();
    serve(move |request| {
        assert!(!request.headers.contains_key("proxy-authorization"));
        let via = request.headers.get("via").map_or("direct", String::as_str);
        let name = request.path.split(['/', '?']).nth(1)?;
        routes.lock().unwrap().insert(name.into(), via.into());
        Some((503, String::new()))
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_take_their_connectors_proxy_or_else_the_workers() {
    within(240, "proxies", async {
        let (broker, security) = (Broker::start().await, Security::generate());
        for (name, value) in [("events", "{}"), ("avro", "\0\0\0\0\x01\x02"), ("glue", "\x03\0aaaabbbbccccdddd\x02")] {
            topic(broker.address, name, &[(Some("k"), Some(value), NOON_MS)]).await;
        }
        let shared = Tinyproxy::start("shared", true).await;
        let own = Tinyproxy::start("own", true).await;
        let open = Tinyproxy::start("open", false).await;
        let routes = Routes::default();
        let (target, excepted) = (unavailable_server(&routes), unavailable_server(&routes));
        let port = own.address().port();
        let by_url = |p: &str| format!("{p}.url=http://localhost:{port} {p}.user=own {p}.password={PASSWORD}");
        let by_host = |p: &str, user: &str| format!("{p}.host=127.0.0.1 {p}.port={port} {p}.{user}=own {p}.password={PASSWORD}");
        let keys = "aws.access.key.id=a aws.secret.access.key=b";
        let s3 = "S3Sink store.url=URL s3.bucket.name=bucket format.class=JsonFormat flush.size=1";
        let lambda = format!("LambdaSink aws.lambda.endpoint=URL aws.lambda.function.name=f {keys}");
        let hook = "WebhookSink http.url=URL";
        let avro = format!("{hook} topics=avro value.converter=io.confluent.connect.avro.AvroConverter value.converter.schema.registry.url=URL");
        let glue = format!(
            "{hook} topics=glue value.converter.endpoint=URL \
             value.converter=com.amazonaws.services.schemaregistry.kafkaconnect.AWSKafkaAvroConverter"
        );
        let search = "io.confluent.connect.elasticsearch.ElasticsearchSinkConnector connection.url=URL schema.ignore=true";
        let cases = [
            ("shared", hook.to_owned()),
            ("shared", s3.to_owned()),
            ("shared", format!("{s3} s3.credentials.provider.sts.role.arn=arn:r aws.sts.config.endpoint=URL")),
            ("shared", "SnsSink sns.endpoint=URL sns.topic.arn=arn:aws:sns:us-east-1:123456789012:t".to_owned()),
            ("shared", lambda.clone()),
            ("shared", search.to_owned()),
            ("shared", avro.clone()),
            ("own", format!("{s3} {}", by_url("s3.proxy"))),
            ("own", format!("{lambda} {}", by_url("aws.lambda.proxy"))),
            ("own", format!("{search} {}", by_host("proxy", "username"))),
            ("own", format!("io.confluent.connect.http.HttpSinkConnector http.api.url=URL {}", by_host("http.proxy", "user"))),
            ("open", format!("{avro} value.converter.proxy.host=localhost value.converter.proxy.port={}", open.address().port())),
            ("open", format!("{glue} value.converter.proxyUrl=http://{}", open.address())),
            ("direct", hook.to_owned()),
        ];
        let file = |name: &str, keys: &str| format!("name={name} topics=events connector.class={keys}").replace(' ', "\n");
        let mut files = Vec::from_iter(cases.iter().enumerate().map(|(i, (route, keys))| {
            let port = if *route == "direct" { excepted.port() } else { target.port() };
            file(&format!("c{i}"), &keys.replace("URL", &format!("http://localhost:{port}/c{i}")))
        }));
        let tls = Endpoint::hook(&security);
        let secure = format!("WebhookSink http.url={} http.ssl.truststore.location={}", tls.url, security.trust_store());
        let no_login = format!("http.proxy.host=127.0.0.1 http.proxy.port={port} errors.tolerance=all");
        files.push(file("tunnel", &secure));
        files.push(file("refused-tunnel", &format!("{secure} {no_login}")));
        files.push(file("refused", &format!("WebhookSink http.url=http://{target} {no_login}")));
        let settings = [
            ("ottla.connect.allowed.hosts", "localhost,127.0.0.1"),
            ("ottla.connect.proxy.url", &format!("http://{}", shared.address())),
            ("ottla.connect.proxy.username", "shared"),
            ("ottla.connect.proxy.password", PASSWORD),
            ("ottla.connect.proxy.exceptions", &format!("localhost:{}", excepted.port())),
        ];
        let mut worker = Worker::prepare(broker.address, &settings, &files);
        let variables = [
            ("AWS_REGION", "us-east-1"),
            ("AWS_ACCESS_KEY_ID", "a"),
            ("AWS_SECRET_ACCESS_KEY", "b"),
            ("AWS_EC2_METADATA_DISABLED", "true"),
            ("HTTP_PROXY", &format!("http://{}", open.address())),
        ];
        worker.environment = variables.map(|(name, value)| (name.into(), value.into())).into();
        worker.start();

        for (i, (expected, keys)) in cases.iter().enumerate() {
            let route = || routes.lock().unwrap().get(&format!("c{i}")).cloned();
            wait_until(keys, || route().is_some()).await;
            assert!(route().unwrap().contains(expected), "{keys}: {:?}", route());
        }
        assert_eq!(outcome(&worker, "tunnel", 1).await, Ok(()));
        wait_until("the tunnel is logged", || shared.0.log().contains("CONNECT 127.0.0.1:")).await;
        for name in ["refused", "refused-tunnel"] {
            let trace = outcome(&worker, name, 1).await.unwrap_err();
            assert!(trace.contains("proxy authorization required"), "{trace}");
        }
        assert!(!worker.log().contains(PASSWORD));

        let mut strict = Worker::prepare(broker.address, &[("ottla.connect.allowed.hosts", "127.0.0.1")], &[]);
        strict.start();
        for (proxy, host) in [("localhost", "127.0.0.1"), ("127.0.0.1", "localhost")] {
            let config = json!({"connector.class": "WebhookSink", "topics": "events", "http.proxy.host": proxy,
                "http.proxy.port": port.to_string(), "http.url": format!("http://{host}:{}", target.port())});
            let (status, answer) = call(&strict, "PUT", "/connectors/x/config", &config);
            assert!(status == 400 && answer.to_string().contains("localhost is not in ottla.connect.allowed.hosts"), "{answer}");
        }
    })
    .await;
}
