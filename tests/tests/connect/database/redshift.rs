//! Redshift's statements, run by a PostgreSQL that is dressed up as Redshift. A relay turns COPY from S3 into COPY
//! from a file. This checks the flow and the text of the statements, not that Redshift accepts them.

use std::collections::HashMap;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::sync::{Arc, Mutex};

use ottla_tests::client::Connection;
use ottla_tests::within;
use serde_json::{Value, json};

use super::relay::{Step, relay};
use super::{WITH_SCHEMAS, dead_letters, fill, optional, servers, started, with_schema};
use crate::connect::postgres::{PASSWORD, USER};
use crate::connect::scripted::outcome;
use crate::connect::search::produce;
use crate::connect::seaweed::{ACCESS_KEY, SECRET_KEY, Seaweed};
use crate::connect::sinks::records;

const ROLE: &str = "arn:aws:iam::123456789012:role/load";
const TEXT: &str = "it's \"a\", \\N\\'\nb";

fn order(id: i64, note: Value) -> (String, String) {
    let amount = json!({"field": "Amount", "type": "bytes", "name": "org.apache.kafka.connect.data.Decimal", "parameters": {"scale": "2"}});
    let tags = json!({"field": "tags", "type": "array", "items": {"type": "string"}});
    (
        id.to_string(),
        with_schema(&[
            (optional("note", "string"), note),
            (amount, json!("AJw=")),
            (tags, json!(["a"])),
        ]),
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_reach_redshift_by_copy_from_s3_or_by_insert_full_only() {
    within(240, "Redshift", async {
        let ((broker, postgres), seaweed) = (servers().await, Arc::new(Seaweed::start()));
        postgres.sql(&format!(
            "ALTER DATABASE {} SET standard_conforming_strings = off; CREATE DOMAIN super AS jsonb;
             CREATE FUNCTION json_parse(text) RETURNS jsonb LANGUAGE sql AS 'SELECT $1::jsonb'",
            postgres.database
        ));
        let tombstone = |id: i64| (id.to_string(), String::new());
        let orders = [
            order(1, json!("first")),
            order(2, json!("deleted")),
            order(3, json!("é".repeat(40_000))),
            tombstone(2),
            order(1, json!(TEXT)),
            tombstone(4),
            order(4, Value::Null),
            order(5, json!("")),
        ];
        fill(&broker, "orders", &orders).await;
        let directory = tempfile::tempdir().unwrap();
        std::fs::set_permissions(directory.path(), Permissions::from_mode(0o755)).unwrap();
        let statements = Arc::new(Mutex::new(Vec::new()));
        let (log, bucket, file) = (statements.clone(), seaweed.clone(), directory.path().join("staged"));
        let mut loaded = 0;
        let address = relay(postgres.address(), move |query| {
            log.lock().unwrap().push(query.to_owned());
            let Some((copy, rest)) = query.split_once(&format!(" FROM 's3://{}/", bucket.bucket)) else {
                return Step::Send(query.replace("pg_last_copy_count()", &loaded.to_string()));
            };
            let quoted = Vec::from_iter(rest.split('\''));
            let csv = String::from_utf8(bucket.read(quoted[0])).unwrap();
            loaded = String::from_iter(csv.split('"').step_by(2)).lines().count();
            std::fs::write(&file, csv).unwrap();
            std::fs::set_permissions(&file, Permissions::from_mode(0o644)).unwrap();
            Step::Send(format!("{copy} FROM '{}' (FORMAT csv, NULL '{}')", file.display(), quoted[6]))
        });
        let connector = |name: &str, more: &str| {
            format!(
                "name={name}\nconnector.class=io.confluent.connect.aws.redshift.RedshiftSinkConnector\ntopics=orders\n\
                 aws.redshift.domain=127.0.0.1\naws.redshift.port={}\naws.redshift.database={}\naws.redshift.user={USER}\n\
                 aws.redshift.password={PASSWORD}\nconnection.ssl=false\ntable.name.format={name}\nauto.create=true\n\
                 pk.mode=record_key\npk.fields=id\ndelete.enabled=true\ninsert.mode=upsert\nottla.linger.ms=200\n\
                 ottla.offsets.table={name}_offsets\n{WITH_SCHEMAS}{}{more}",
                address.port(),
                postgres.database,
                dead_letters(name)
            )
        };
        let staging = format!(
            "ottla.redshift.s3.bucket={}\nottla.redshift.s3.endpoint={}\nottla.redshift.s3.region=us-east-1\n\
             ottla.redshift.iam.role={ROLE}\naws.access.key.id={ACCESS_KEY}\naws.secret.access.key={SECRET_KEY}\n",
            seaweed.bucket,
            seaweed.endpoint()
        );
        let mut worker = started(&broker, &[connector("copied", &staging), connector("inserted", "")]);
        let names = ["copied", "inserted"];
        let mut expected = HashMap::from([("1", TEXT), ("4", "NULL"), ("5", "")]);
        let assert_rows = |name: &str, expected: &HashMap<&str, &str>| {
            let mut rows = Vec::from_iter(expected.iter().map(|(id, note)| format!("{id}|{note}|1.56|[\"a\"]")));
            rows.sort();
            assert_eq!(postgres.sql(&format!("TABLE {name} ORDER BY id")), rows.join("\n"));
        };
        for name in names {
            assert_eq!(outcome(&worker, name, orders.len()).await, Ok(()));
            assert_rows(name, &expected);
            // It has fewer characters than the column has bytes.
            assert_eq!(records(broker.address, &format!("dead-{name}"), 1).await[0].key.as_deref(), Some(&b"3"[..]));
            postgres.sql(&format!("ALTER TABLE {name} ADD CHECK (note <> 'rejected')"));
        }
        let later = [order(1, json!("updated")), order(6, json!("rejected")), tombstone(5)];
        let later = later.each_ref().map(|(key, value)| (Some(&**key), Some(&**value).filter(|v| !v.is_empty()), 0));
        let mut connection = Connection::open(broker.address).await.unwrap();
        produce(&mut connection, "orders", &later).await;
        expected.insert("1", "updated");
        expected.remove("5");
        for name in names {
            assert_eq!(outcome(&worker, name, orders.len() + later.len()).await, Ok(()));
            assert_rows(name, &expected);
            assert_eq!(records(broker.address, &format!("dead-{name}"), 2).await.len(), 2);
        }
        assert_eq!(worker.stop(), 0, "{}", worker.log());
        assert_eq!(seaweed.list(), [""; 0]);

        let statements = statements.lock().unwrap().join("\n");
        for expected in [
            r#"CREATE TABLE IF NOT EXISTS "copied" ("id" varchar(65535) NOT NULL, "note" varchar(65535), "amount" numeric(38,2) NOT NULL, "tags" super NOT NULL, PRIMARY KEY ("id"))"#,
            r#"LOCK "copied_offsets"; SELECT"#,
            &format!("IAM_ROLE '{ROLE}' REGION 'us-east-1' FORMAT AS CSV NULL AS 'null-"),
            r#"DELETE FROM ottla_stage USING "public"."copied" WHERE "public"."copied"."id" = ottla_stage."id""#,
        ] {
            assert!(statements.contains(expected), "no {expected} in {statements}");
        }
        for absent in ["ON CONFLICT", "FOR UPDATE", "SAVEPOINT", "STDIN", "TRUNCATE", "RECURSIVE", "E'", SECRET_KEY] {
            assert!(!statements.contains(absent), "{absent} in {statements}");
        }
    })
    .await;
}
