//! The AWS SDK for JavaScript with its defaults, and CBOR, over HTTP/2 with and without TLS.

use std::process::{Command, Stdio};

use ottla_tests::security::Security;
use ottla_tests::{installed, source_path};

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn the_javascript_sdk_writes_with_its_defaults_full_only() {
    let modules = installed("kinesis-js").join("node_modules");
    let (broker, security) = (Broker::start().await, Security::generate());
    let (plain, secure) = (free_address(), free_address());
    let urls = [format!("http://{plain}"), format!("https://{secure}")];
    let tls = security.tls_settings(secure.ip()).into_iter();
    let keys: Vec<_> = tls
        .map(|(key, value)| (format!("ottla.ingest.listeners.https.{key}"), value))
        .chain([("ottla.ingest.listeners".to_owned(), urls.join(","))])
        .collect();
    let keys: Vec<_> = keys.iter().map(|(k, v)| (k.as_str(), v.as_str())).collect();
    let mut worker = Worker::prepare(broker.address, &keys, &[]);
    worker.start();
    let signed = json!({"http.auth.aws.access.key.id": "AKIDTEST", "http.auth.aws.secret.access.key": "a/secret+key"});
    put(worker.rest, "events", signed).await;
    put(worker.rest, "open", json!({"http.auth.none": "true"})).await;

    let output = Command::new("node")
        .arg(source_path("aws/kinesis/client.js"))
        .args(urls)
        .env_clear()
        .env("PATH", std::env::var_os("PATH").expect("a PATH"))
        .env("NODE_PATH", modules)
        .env(
            "NODE_EXTRA_CA_CERTS",
            security.write("authority.pem", security.authority.pem()),
        )
        .envs([
            ("AWS_EC2_METADATA_DISABLED", "true"),
            ("AWS_CONFIG_FILE", "/dev/null"),
            ("AWS_SHARED_CREDENTIALS_FILE", "/dev/null"),
        ])
        .stdin(Stdio::null())
        .output()
        .expect("Node runs");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
    let large = "x".repeat((1 << 20) - 1);
    assert!(values(&broker, "events").await == ["one", "two", &large].repeat(2));
    assert_eq!(values(&broker, "open").await, ["x"; 100]);
    assert!(!worker.log().contains("illegal in HTTP/2"));
}
