//! Who may write.

use std::process::Command;

use ottla_tests::broker::binary;
use ottla_tests::http::Caller;
use ottla_tests::security::{AUDIENCE, ISSUER, Security, jwks};

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn each_connector_admits_its_own_callers_over_https() {
    let broker = Broker::start().await;
    let (security, address) = (Security::generate(), free_address());
    let keys = security.write("ingest-keys.json", jwks(&[&security.signing_key]));
    let users = security.write("users", "alice=first-password\nbob=second-password\n");
    let secret = security.write("secret", "token=the-first-token\n");
    let own = [
        ("listeners", format!("https://{address}")),
        ("listeners.https.ssl.client.auth", "requested".into()),
        ("password.file", users),
        ("oauth.jwks.url", format!("file://{keys}")),
        ("oauth.issuer", ISSUER.into()),
        ("oauth.audience", AUDIENCE.into()),
    ];
    let own = own.map(|(key, value)| (format!("ottla.ingest.{key}"), value));
    let tls = security.tls_settings(address.ip()).into_iter();
    let tls = tls.map(|(key, value)| (format!("ottla.ingest.listeners.https.{key}"), value));
    let all: Vec<_> = tls.chain(own).collect();
    let mut all: Vec<_> = all.iter().map(|(k, v)| (k.as_str(), v.as_str())).collect();
    all.extend([
        ("ottla.connect.strict", "true"),
        ("config.providers", "env,file"),
        ("config.providers.file.class", "FileConfigProvider"),
        ("config.providers.file.param.allowed.paths", &secret),
    ]);
    let mut worker = Worker::prepare(broker.address, &all, &[]);
    worker.start();
    put(
        worker.rest,
        "users",
        json!({"http.auth.users": "alice; CN=carol"}),
    )
    .await;
    put(
        worker.rest,
        "token",
        json!({"http.auth.token": format!("${{file:{secret}:token}}")}),
    )
    .await;

    let status = async |caller: &Caller, name: &str| {
        let answer = caller
            .ask(address, "POST", &format!("/ingest/{name}"), "{}")
            .await;
        answer.expect("an answer").status
    };
    let nobody = Caller::new(security.tls());
    let jwt = |user| nobody.with(&format!("Bearer {}", security.signing_key.token(user)));
    let certified = |subject| {
        Caller::new(
            security
                .tls()
                .with_certificate(&security.authority.issue(subject, &[])),
        )
    };
    let first_token = nobody.with("Bearer the-first-token");
    for (index, (caller, of_users, of_token)) in [
        (nobody.clone(), 401, 401),
        (nobody.basic("alice", "first-password"), 200, 401),
        (nobody.basic("alice", "second-password"), 401, 401),
        (nobody.basic("bob", "second-password"), 403, 401),
        (jwt("alice"), 200, 401),
        (jwt("bob"), 403, 401),
        (certified("CN=carol"), 200, 401),
        (certified("CN=dave"), 401, 401),
        (first_token.clone(), 401, 200),
        (nobody.with("Bearer "), 401, 401),
    ]
    .into_iter()
    .enumerate()
    {
        let found = tokio::join!(status(&caller, "users"), status(&caller, "token"));
        assert_eq!(found, (of_users, of_token), "caller {index}");
    }
    assert_eq!(values(&broker, "users").await.len(), 3);
    assert_eq!(values(&broker, "token").await.len(), 1);
    assert_eq!(
        nobody
            .ask(address, "GET", "/health", "")
            .await
            .expect("an answer")
            .status,
        200
    );
    assert_eq!(
        nobody
            .ask(address, "GET", "/connectors", "")
            .await
            .expect("an answer")
            .status,
        404
    );

    security.write("secret", "token=the-second-token\n");
    let second_token = nobody.with("Bearer the-second-token");
    let look = async || {
        (status(&second_token, "token").await == 200)
            .then_some(())
            .ok_or("refused".into())
    };
    wait_for("the new token is accepted", look).await;
    assert_eq!(status(&first_token, "token").await, 401);
    let log = worker.log();
    assert!(log.contains("HTTP login failed"), "{log}");
    assert!(
        !log.contains("first-token") && !log.contains("-password"),
        "{log}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_source_is_open_only_if_operator_and_connector_say_so() {
    let broker = Broker::start().await;
    let mut closed = Worker::prepare(broker.address, &[], &[]);
    closed.start();
    let (worker, address) = standalone(broker.address, &[]);
    let create = async |api, topic, keys| {
        rest(api, "PUT", "/connectors/a/config", &source(topic, keys)).await
    };
    let open = json!({"http.auth.none": "true"});
    assert_refused(
        create(closed.rest, "a", open.clone()).await,
        400,
        "set ottla.ingest.listeners",
    );
    for (topic, keys, words) in [
        ("a", json!({}), "nobody could write"),
        (
            "a",
            json!({"http.auth.token": " "}),
            "http.auth.token is empty",
        ),
        (
            "a",
            json!({"http.auth.token": TOKEN, "http.auth.none": "true"}),
            "cannot be combined",
        ),
        (
            "a",
            json!({"http.auth.aws.access.key.id": "id"}),
            "must both be set",
        ),
        (
            "a",
            json!({"http.auth.users": "alice"}),
            "the worker has no users",
        ),
        ("a,b", open.clone(), "one topic name"),
        ("__consumer_offsets", open.clone(), "internal topic"),
    ] {
        assert_refused(create(worker.rest, topic, keys).await, 400, words);
    }
    put(worker.rest, "a", open).await;
    let page = ("origin", "https://example.test");
    assert_refused(post(address, "a", &[page], "{}").await, 403, "web pages");
    assert_eq!(post(address, "a", &[], "{}").await.0, 200);
    assert_eq!(values(&broker, "a").await.len(), 1);
}

#[test]
fn a_file_is_validated_without_a_worker() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("a.json");
    for (keys, code) in [
        (json!({"http.auth.token": TOKEN}), 0),
        (json!({"http.auth.users": "alice"}), 0),
        (json!({}), 1),
    ] {
        let connector = json!({"name": "a", "config": source("a", keys)});
        std::fs::write(&file, connector.to_string()).expect("a file");
        let output = Command::new(binary())
            .args(["connector", "validate", "--strict"])
            .arg(&file)
            .output()
            .expect("it runs");
        assert_eq!(output.status.code(), Some(code), "{output:?}");
    }
}
