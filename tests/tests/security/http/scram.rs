//! The cluster's SCRAM users on every HTTP service, and the audit records of what they change.

use std::net::SocketAddr;

use ottla_tests::broker::{Broker, free_address};
use ottla_tests::client::Connection;
use ottla_tests::http::Caller;
use ottla_tests::security::{ADMIN, Operation, Resource, Scram, Security, allowing, password};
use ottla_tests::within;
use serde_json::json;

use super::workers::login_settings;
use super::{TEST_SECONDS, borrowed, settings, until};
use crate::connect::worker::Worker;
use crate::security::audit::{CHANGES, REFUSALS, TOPIC, read, recorded, recorded_in};
use crate::security::disconnects::user_command;

const LOGINS: &str =
    "ottla.rest.scram.enable=true\nottla.rest.admin.users=ann\nottla.rest.read.users=*\n";
const SOURCE: &str =
    r#"{"connector.class":"HttpSourceConnector","kafka.topic":"events","http.auth.users":"*"}"#;
const SINK: &str = r#"{"connector.class":"WebhookSink","topics":"salaries","http.authorization.type":"static",
    "http.url":"http://127.0.0.1:1/in?key=url-secret","http.headers.authorization":"Bearer header-secret"}"#;

/// Creates ann and ben, one for each mechanism.
async fn add_users(broker: &Broker, security: &Security) -> Caller {
    let mut admin = Connection::open(broker.address).await.unwrap();
    for (hash, user) in [(Scram::Sha512, "ann"), (Scram::Sha256, "ben")] {
        admin
            .set_scram_password(hash, user, "pässword: 1")
            .await
            .unwrap();
    }
    Caller::new(security.tls()).basic("ann", "pässword: 1")
}

/// Each service is an address and a request that any user may send.
async fn check_logins(broker: &Broker, security: &Security, services: &[(SocketAddr, &str)]) {
    let nobody = Caller::new(security.tls());
    let all = async |status, user, password| {
        for (address, request) in services {
            until(
                status,
                &nobody.basic(user, password),
                *address,
                request,
                "{}",
            )
            .await;
        }
    };
    all(200, "ann", "pässword: 1").await;
    all(200, "ben", "pässword: 1").await;
    // A user of PLAIN is not a SCRAM user.
    all(401, "alice", "alice-secret").await;
    for (address, request) in services {
        let (method, path) = request.split_once(' ').unwrap();
        let mut guesses = 0;
        let throttled = loop {
            let guess = nobody.basic("eve", &guesses.to_string());
            let answer = guess.ask(*address, method, path, "{}").await.unwrap();
            if answer.status != 401 {
                break answer;
            }
            guesses += 1;
        };
        assert!(
            guesses >= 5 && throttled.status == 429,
            "{request}: {throttled:?}"
        );
        assert!(throttled.header("retry-after").is_some(), "{request}");
    }

    let mut admin = Connection::open(broker.address).await.unwrap();
    admin
        .set_scram_password(Scram::Sha512, "ann", "second")
        .await
        .unwrap();
    let config = security.java_properties(ADMIN);
    assert!(
        user_command(broker.address, &config, &["delete", "ben", "--yes"])
            .status
            .success()
    );
    all(401, "ann", "pässword: 1").await;
    all(401, "ben", "pässword: 1").await;
    all(200, "ann", "second").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_services_of_a_broker_take_scram_users_and_record_changes_before_a_crash() {
    within(TEST_SECONDS, "the services of a broker", async {
        let security = Security::generate();
        let [rest, ingest, registry, metrics] = [(); 4].map(|()| free_address());
        let worker = format!(
            "{LOGINS}listeners=https://{rest}\nottla.ingest.listeners=https://{ingest}\n\
             ottla.ingest.scram.enable=true\nottla.connect.spool.dir={}\n",
            security.path("spool").display()
        );
        let mut broker = Broker::prepare(&[
            ("process.roles", "broker,controller,connect,registry"),
            ("node.id", "1"),
            ("ottla.metrics.listener", &metrics.to_string()),
            ("ottla.metrics.tls.enable", "true"),
            ("ottla.metrics.scram.enable", "true"),
            ("ottla.connect.config", &security.write("worker", worker)),
            (
                "ottla.registry.config",
                &security.write("registry", format!("{LOGINS}listeners=https://{registry}")),
            ),
        ]);
        broker.secure(&security);
        broker.restart().await;
        let ann = add_users(&broker, &security).await;
        until(201, &ann, rest, "PUT /connectors/in/config", SOURCE).await;
        until(201, &ann, rest, "PUT /connectors/out/config", SINK).await;
        until(
            200,
            &ann,
            registry,
            "POST /subjects/a/versions",
            r#"{"schema":"\"int\""}"#,
        )
        .await;
        until(
            200,
            &ann,
            registry,
            "PUT /config",
            r#"{"compatibility":"NONE"}"#,
        )
        .await;
        until(204, &ann, rest, "DELETE /connectors/out", "").await;
        broker.kill9();
        broker.restart().await;

        for (resource, facts) in [
            (
                "PUT /connectors/out/config",
                &["set topics=salaries", "=http://127.0.0.1:1/[hidden]"][..],
            ),
            ("POST /subjects/a/versions", &[r#"set schema="int""#]),
            ("PUT /config", &["set compatibility=NONE"]),
            ("DELETE /connectors/out", &[]),
        ] {
            let done = json!({"principal": "User:ann", "resource": resource, "outcome": "OK"});
            let done = recorded(broker.address, CHANGES, done).await;
            let requested = json!({"event": "change_requested", "request_id": done["request_id"]});
            for record in [recorded(broker.address, CHANGES, requested).await, done] {
                let detail = record["detail"].as_str().unwrap();
                assert!(facts.iter().all(|fact| detail.contains(fact)), "{record}");
            }
        }
        let records = json!(read(broker.address, TOPIC, CHANGES).await.unwrap()).to_string();
        assert!(
            records.contains("schema id 1") && !records.contains("-secret"),
            "{records}"
        );

        let services = [
            (rest, "GET /connectors"),
            (ingest, "POST /ingest/in"),
            (registry, "GET /subjects"),
            (metrics, "GET /metrics"),
        ];
        check_logins(&broker, &security, &services).await;
        let throttled =
            json!({"user": "eve", "listener": "registry", "cause": "too many failed logins"});
        recorded(broker.address, REFUSALS, throttled).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_separate_worker_asks_the_brokers_and_records_changes_before_a_crash_full_only() {
    within(TEST_SECONDS, "the services of a worker", async {
        let (mut broker, security) = Broker::start_secured(&[]).await;
        let ann = add_users(&broker, &security).await;
        let [rest, ingest, metrics] = [(); 3].map(|()| free_address());
        let stores = security.tls_settings(rest.ip()).into_iter();
        let stores = stores.map(|(key, value)| (format!("listeners.https.{key}"), value));
        let mut own = settings(&[
            ("listeners", &format!("https://{rest}")),
            ("ottla.ingest.listeners", &format!("https://{ingest}")),
            ("ottla.ingest.scram.enable", "true"),
            ("ottla.metrics.listener", &metrics.to_string()),
            ("ottla.metrics.tls.enable", "true"),
            ("ottla.metrics.scram.enable", "true"),
            ("ottla.rest.scram.enable", "true"),
            ("ottla.rest.admin.users", "ann"),
            ("ottla.rest.read.users", "*"),
            ("ottla.rest.audit.topic", "connect-audit"),
        ]);
        own.extend(stores);
        let mut without_sasl = Worker::prepare(broker.address, &borrowed(&own), &[]);
        without_sasl.start();
        assert_eq!(without_sasl.wait(), 1);
        assert!(
            without_sasl
                .log()
                .contains("security.protocol must be SASL_SSL")
        );

        let acls = [Operation::Create, Operation::Write]
            .map(|o| allowing("alice", o, Resource::Topic("*")));
        let mut admin = Connection::open(broker.address).await.unwrap();
        admin.create_acls(&acls).await.unwrap();
        own.extend(login_settings(&security, &password("alice")));
        let mut worker = Worker::prepare(broker.address, &borrowed(&own), &[]);
        worker.start();
        until(201, &ann, rest, "PUT /connectors/in/config", SOURCE).await;
        let services = [
            (rest, "GET /connectors"),
            (ingest, "POST /ingest/in"),
            (metrics, "GET /metrics"),
        ];
        check_logins(&broker, &security, &services).await;

        let ann = ann.basic("ann", "second");
        broker.kill9();
        until(503, &ann, rest, "GET /connectors", "").await;
        broker.restart().await;
        until(202, &ann, rest, "PUT /connectors/in/pause", "").await;
        // The delivery may still be backing off, in which case the worker has logged the record.
        let paused = json!({"resource": "PUT /connectors/in/pause", "outcome": "OK"});
        recorded_in(broker.address, "connect-audit", CHANGES, paused).await;
        until(201, &ann, rest, "PUT /connectors/out/config", SINK).await;
        worker.signal(nix::sys::signal::Signal::SIGKILL);
        let created = json!({"resource": "PUT /connectors/out/config", "outcome": "OK"});
        let created = recorded_in(broker.address, "connect-audit", CHANGES, created).await;
        assert!(
            created["detail"]
                .as_str()
                .unwrap()
                .contains("set topics=salaries")
        );
    })
    .await;
}
