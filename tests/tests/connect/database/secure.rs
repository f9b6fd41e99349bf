//! TLS, logins and privileges.

use ottla_tests::broker::Broker;
use ottla_tests::security::Authority;
use ottla_tests::within;

use super::{connector, fill, started, status_with};
use crate::connect::postgres::{PASSWORD, Postgres};
use crate::connect::scripted::outcome;

#[tokio::test(flavor = "multi_thread")]
async fn the_server_is_verified_and_a_denial_is_a_problem() {
    within(240, "TLS", async {
        let directory = tempfile::tempdir().unwrap();
        let file = |name: &str, bytes: &[u8]| {
            let path = directory.path().join(name);
            std::fs::write(&path, bytes).unwrap();
            path.display().to_string()
        };
        let authority = Authority::new("database");
        let (server, client) = (authority.issue("CN=server", &["localhost"]), authority.issue("CN=writer", &[]));
        let ca = file("ca.pem", authority.pem().as_bytes());
        let other_ca = file("other.pem", Authority::new("other").pem().as_bytes());
        let (certificate, key) = (file("server.pem", server.certificate_pem().as_bytes()), file("server.key", server.key_pem().as_bytes()));
        let postgres = Postgres::start_private(&["--tls", &certificate, &key, &ca]);
        postgres.sql(
            "CREATE TABLE events (n int, who text DEFAULT current_setting('application_name'), tls bool);
             CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS
               $$ BEGIN NEW.tls := (SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()); RETURN NEW; END $$;
             CREATE TRIGGER note BEFORE INSERT ON events FOR EACH ROW EXECUTE FUNCTION note();
             CREATE ROLE writer LOGIN; CREATE ROLE reader LOGIN PASSWORD 'reader-secret';
             GRANT INSERT ON events TO writer; CREATE SCHEMA AUTHORIZATION writer; CREATE SCHEMA AUTHORIZATION reader;
             DO $$ BEGIN EXECUTE format($f$COPY (VALUES ('hostssl all writer all cert'), ('host all all all scram-sha-256')) TO %L$f$,
               current_setting('hba_file')); END $$;
             SELECT pg_reload_conf()",
        );
        let broker = Broker::start_with(&[("group.initial.rebalance.delay.ms", "0")]).await;
        fill(&broker, "events", &[("", r#"{"n":1}"#)]).await;
        let own_certificate = file("client.pem", client.certificate_pem().as_bytes());
        let own_key = file("client.pk8", &client.key.private_key_to_pkcs8().unwrap());
        let store = file("client.p12", &client.pkcs12("store-secret"));
        let verified = |mode: &str, ca: &str| format!("sslmode=verify-{mode}&sslrootcert={ca}");
        let cases = [
            ("plain", "localhost", "sslmode=disable".to_owned(), ""),
            ("preferred", "127.0.0.1", String::new(), ""),
            ("full", "localhost", verified("full", &ca) + "&channelBinding=require", ""),
            ("chain", "127.0.0.1", verified("ca", &ca), ""),
            ("pk8", "localhost", format!("user=writer&sslcert={own_certificate}&sslkey={own_key}"), ""),
            ("p12", "localhost", format!("user=writer&sslkey={store}&sslpassword=store-secret"), ""),
            ("wrong-host", "127.0.0.1", verified("full", &ca), "IP address mismatch"),
            ("wrong-ca", "localhost", verified("ca", &other_ca), "certificate verify failed"),
            ("system-ca", "localhost", "ssl=true".to_owned(), "certificate verify failed"),
            ("no-ca", "localhost", verified("ca", &key), "has no certificate"),
            ("wrong-password", "localhost", "password=wrong-secret".to_owned(), "destination_denied"),
            ("no-privilege", "localhost", "user=reader&password=reader-secret".to_owned(), "destination_denied"),
        ];
        let connectors = cases.each_ref().map(|(name, host, query, _)| {
            let (port, database) = (postgres.address().port(), &postgres.database);
            let url = format!("jdbc:postgresql://{host}:{port}/{database}?ApplicationName={name}&{query}");
            connector(name, &url, &format!("topics=events\nmax.retries=1\nerrors.tolerance=all\nottla.offsets.table={name}\n"))
        });
        let mut worker = started(&broker, &connectors);
        let mut shown = String::new();
        for (name, _, _, failure) in &cases {
            assert_eq!(outcome(&worker, name, 1).await.is_ok(), failure.is_empty(), "{name}");
            shown += &status_with(&worker, name, failure);
        }
        let written = postgres.sql("SELECT who, tls FROM events ORDER BY who");
        assert_eq!(written, "chain|t\nfull|t\np12|t\npk8|t\nplain|f\npreferred|t");
        assert_eq!(worker.stop(), 0, "{}", worker.log());
        for secret in [PASSWORD, "wrong-secret", "reader-secret", "store-secret"] {
            assert!(!worker.log().contains(secret), "{secret} is in the log");
            assert!(!shown.contains(secret), "{secret} is in {shown}");
        }
    })
    .await;
}
