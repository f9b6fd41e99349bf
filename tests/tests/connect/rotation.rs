//! Secrets that change, or cannot be read, while their connectors exist.

use std::process::Command;

use ottla_tests::broker::Broker;
use ottla_tests::client::Connection;
use ottla_tests::security::Security;
use ottla_tests::{installed, source_path, within};
use serde_json::{Value, json};

use super::aws::Moto;
use super::credentials::Endpoint;
use super::egress_proxy::{PASSWORD, Tinyproxy};
use super::rest::call;
use super::scripted::{outcome, serve};
use super::search::{NOON_MS, produce, topic, wait_until};
use super::worker::Worker;

const QUICK_RESTARTS: (&str, &str) = ("ottla.connect.restart.delay.ms", "100");
const RECORD: &[(Option<&str>, Option<&str>, i64)] = &[(None, Some("{}"), NOON_MS)];

fn get(worker: &Worker, name: &str, what: &str) -> Value {
    call(
        worker,
        "GET",
        &format!("/connectors/{name}/{what}"),
        &Value::Null,
    )
    .1
}

async fn shows(worker: &Worker, name: &str, text: &str) {
    wait_until(text, || {
        get(worker, name, "status").to_string().contains(text)
    })
    .await;
}

async fn commits(worker: &Worker, name: &str, offset: usize) {
    wait_until("a commit", || {
        get(worker, name, "lag")[0]["committed"] == offset
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_automatic_restart_reads_secrets_again_in_both_modes() {
    within(240, "rotation", async {
        let broker = Broker::start_with(&[("group.initial.rebalance.delay.ms", "0")]).await;
        topic(broker.address, "events", RECORD).await;
        let endpoint = serve(|request| match request.headers["authorization"].as_str() {
            "canary-third" => Some((200, String::new())),
            other => Some((401, format!("{other} has {} letters", other.len()))),
        });
        let keys = [QUICK_RESTARTS, ("config.providers", "env,file"), ("config.providers.file.class", "FileConfigProvider")];
        let directory = tempfile::tempdir().expect("a directory");
        for (name, mut worker) in [
            ("standalone", Worker::prepare(broker.address, &keys, &[])),
            ("distributed", Worker::distributed(broker.address, &keys)),
        ] {
            let file = directory.path().join(name);
            let write = |text: &str| std::fs::write(&file, text).expect("a file");
            write("token=canary-first");
            worker.start();
            let config = json!({"connector.class": "WebhookSink", "topics": "events", "http.url": format!("http://{endpoint}"),
                "http.authorization.type": "static", "http.headers.authorization": format!("${{file:{}:token}}", file.display())});
            wait_until("it is created", || call(&worker, "PUT", &format!("/connectors/{name}/config"), &config).0 < 300).await;
            shows(&worker, name, "[hidden] has 12 letters").await;
            write("");
            shows(&worker, name, "has no key token").await;
            write("token=canary-second");
            shows(&worker, name, "[hidden] has 13 letters").await;
            write("token=canary-third");
            commits(&worker, name, 1).await;
            assert!(!worker.log().contains("canary"));
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_follows_its_reference_away_from_an_unavailable_destination() {
    within(240, "a moved destination", async {
        let broker = Broker::start_with(&[("group.initial.rebalance.delay.ms", "0")]).await;
        topic(broker.address, "events", RECORD).await;
        let file = tempfile::NamedTempFile::new().expect("a file");
        let move_to = |status| {
            let endpoint = serve(move |_| Some((status, String::new())));
            std::fs::write(&file, format!("url=http://{endpoint}")).expect("a file");
        };
        move_to(503);
        let mut config = json!({"name": "hook", "connector.class": "WebhookSink", "topics": "events", "max.retries": "1000",
            "http.url": format!("${{file:{}:url}}", file.path().display())});
        let keys = [("ottla.connect.restart.delay.ms", "0"), ("task.shutdown.graceful.timeout.ms", "100")];
        let mut worker = Worker::prepare(broker.address, &keys, &[config.to_string()]);
        worker.start();
        shows(&worker, "hook", "destination_unavailable").await;
        move_to(200);
        commits(&worker, "hook", 1).await;
        assert_eq!(worker.log().matches("restarts with new secrets").count(), 1);

        config["config.providers"] = "own".into();
        config["http.url"] = "http://127.0.0.1:1/${own:path}".into();
        let (status, answer) = call(&worker, "PUT", "/connectors/hook/config", &config);
        assert!(status == 400 && answer.to_string().contains("in the worker's file"), "{answer}");
    })
    .await;
}

fn in_moto(moto: &Moto, arguments: &[&str]) -> String {
    let output = Command::new(installed("moto").join("bin/python"))
        .arg("-B")
        .arg(source_path("aws/providers.py"))
        .arg(moto.address.port().to_string())
        .args(arguments)
        .env("AWS_EC2_METADATA_DISABLED", "true")
        .output()
        .expect("python starts");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("text")
}

/// The worker reaches moto only through a proxy, and killing that is the outage.
#[tokio::test(flavor = "multi_thread")]
async fn aws_providers_follow_a_rotation_and_outlast_an_outage() {
    installed("moto");
    within(300, "providers", async {
        let broker = Broker::start_with(&[("group.initial.rebalance.delay.ms", "0")]).await;
        topic(broker.address, "events", RECORD).await;
        let (moto, security) = (Moto::start(), Security::generate());
        let user = in_moto(&moto, &["create", &security.trust_store()]);
        let (id, secret) = user.trim().split_once(' ').expect("two keys");
        let mut proxy = Tinyproxy::start("worker", true).await;
        let hook = Endpoint::hook(&security);
        let class = |name: &str| format!("com.amazonaws.kafka.config.providers.{name}ConfigProvider");
        let keys = [
            QUICK_RESTARTS,
            ("ottla.connect.strict", "true"),
            ("ottla.connect.proxy.url", &format!("http://worker:{PASSWORD}@{}", proxy.address())),
            ("ottla.connect.proxy.exceptions", hook.url.split('/').nth(2).expect("a host")),
            ("config.providers", "env,sm,ssm,s3import"),
            ("config.providers.sm.class", &class("SecretsManager")),
            ("config.providers.sm.param.region", "${env:TEST_REGION}"),
            ("config.providers.ssm.class", &class("SsmParamStore")),
            ("config.providers.ssm.param.region", "us-east-1"),
            ("config.providers.ssm.param.NotFoundStrategy", "ignore"),
            ("config.providers.s3import.class", &class("S3Import")),
        ];
        let arn = "arn%3Aaws%3Asecretsmanager%3Aus-east-1%3A123456789012%3Asecret%3Ashop%2Fhook";
        let config = |reload: &str| {
            json!({"name": reload, "connector.class": "WebhookSink", "topics": "events", "config.action.reload": reload,
                "http.url": format!("{}{reload}", hook.url), "http.ssl.truststore.location": "${s3import:us-east-1:archive/shop/ca.pem}",
                "http.authorization.type": "static", "http.headers.authorization": "${sm:shop/hook:token?ttl=1000}",
                "http.headers.additional": format!("x-values:${{ssm::/shop/tenant}}/${{ssm::/missing}}/${{sm:{arn}:port}}")})
        };
        let mut worker = Worker::prepare(broker.address, &keys, &[config("restart").to_string()]);
        let variables = [
            ("TEST_REGION", "us-east-1"),
            ("AWS_ACCESS_KEY_ID", id),
            ("AWS_SECRET_ACCESS_KEY", secret),
            ("AWS_EC2_METADATA_DISABLED", "true"),
            ("AWS_ENDPOINT_URL", &format!("http://{}", moto.address)),
        ];
        worker.environment = variables.map(|(name, value)| (name.into(), value.into())).into();
        let has_sent = |name: &str, text: &str| {
            let last = hook.requests().into_iter().rfind(|request| request.head.starts_with(&format!("POST /{name} ")));
            last.is_some_and(|request| request.head.contains(text))
        };

        // A worker starts during an outage, and its task after it.
        proxy.0.kill9();
        worker.start();
        shows(&worker, "restart", "cannot read sm:shop/hook").await;
        proxy.restart();
        commits(&worker, "restart", 1).await;
        assert!(has_sent("restart", "authorization: first-token") && has_sent("restart", "x-values: tenant-of-ssm//5432"));
        for (reference, why) in [("${sm:other:token}", "does not exist"), ("${sm:shop/hook:user}", "no such key")] {
            let mut invalid = config("none");
            invalid["http.headers.authorization"] = reference.into();
            let (status, answer) = call(&worker, "PUT", "/connectors/none/config", &invalid);
            assert!(status == 400 && answer.to_string().contains(why), "{answer}");
        }

        // During the next one, tasks run and start with the last values.
        proxy.0.kill9();
        shows(&worker, "restart", "its last value stays in use").await;
        assert_eq!(call(&worker, "PUT", "/connectors/none/config", &config("none")).0, 201);
        let mut connection = Connection::open(broker.address).await.expect("a connection");
        let mut deliver = async |offset| {
            produce(&mut connection, "events", RECORD).await;
            for name in ["restart", "none"] {
                assert_eq!(outcome(&worker, name, offset).await, Ok(()));
            }
        };
        deliver(2).await;

        proxy.restart();
        in_moto(&moto, &["rotate", id, secret]);
        let restarts = || worker.log().matches("restarts with new secrets").count();
        wait_until("the task restarts", || restarts() > 0).await;
        deliver(3).await;
        assert!(has_sent("restart", "second-token") && has_sent("none", "first-token"));
        assert_eq!((restarts(), hook.requests().len()), (1, 6));
        let shown = worker.log() + &get(&worker, "restart", "config").to_string();
        assert!(["first-token", "second-token", "tenant-of-ssm", PASSWORD].iter().all(|secret| !shown.contains(secret)));
    })
    .await;
}
