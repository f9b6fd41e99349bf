//! Only a record at fault is skipped. `owner/` has the faults of tables among kills and failovers.

use ottla_tests::client::Connection;
use ottla_tests::within;
use serde_json::json;

use super::{
    UPSERT, WITH_SCHEMAS, connector, dead_letters, fill, get, letter_keys, optional, retries, send,
    servers, started, status_with, with_schema,
};
use crate::connect::replay::replay;
use crate::connect::scripted::outcome;
use crate::connect::search::wait_until;

#[tokio::test(flavor = "multi_thread")]
async fn a_fault_of_the_table_is_a_problem_until_it_is_repaired_full_only() {
    within(300, "faults of tables", async {
        let (broker, postgres) = servers().await;
        postgres.sql(
            "CREATE FUNCTION broken() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RETURN NEW.absent; END $$;
             CREATE FUNCTION closed() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'closed'; END $$",
        );
        // A table, the number of records that it takes to tell, the fault and its repair.
        let cases = [
            ("late", 1, "ALTER TABLE @ DETACH PARTITION @_all", "ALTER TABLE @ ATTACH PARTITION @_all DEFAULT"),
            ("renamed", 1, "ALTER TABLE @ RENAME note TO remark", "ALTER TABLE @ RENAME remark TO note"),
            ("dropped", 1, "ALTER TABLE @ DROP note", "ALTER TABLE @ ADD note text"),
            ("required", 1, "ALTER TABLE @ ADD region int NOT NULL", "ALTER TABLE @ ALTER region SET DEFAULT 1"),
            ("typed", 1, "DROP TABLE @; CREATE TABLE @ (id int)", "ALTER TABLE @ ADD note text"),
            ("broken", 1, "CREATE TRIGGER t AFTER INSERT ON @ FOR EACH ROW EXECUTE FUNCTION broken()", "DROP TRIGGER t ON @"),
            ("closed", 150, "CREATE TRIGGER t AFTER INSERT ON @ FOR EACH ROW EXECUTE FUNCTION closed()", "DROP TRIGGER t ON @"),
            ("narrow", 150, "ALTER TABLE @ ALTER note TYPE varchar(1)", "ALTER TABLE @ ALTER note TYPE text"),
            ("checked", 150, "ALTER TABLE @ ADD CONSTRAINT c CHECK (id < 0)", "ALTER TABLE @ DROP CONSTRAINT c"),
        ];
        let mut files = Vec::new();
        for (name, count, fault, _) in cases {
            let create = "CREATE TABLE @ (id int, note text) PARTITION BY LIST (id); CREATE TABLE @_all PARTITION OF @ DEFAULT;";
            postgres.sql(&format!("{create}{fault}").replace('@', name));
            let (value, converter) = match name {
                "typed" => (with_schema(&[(optional("note", "string"), json!("text"))]), WITH_SCHEMAS),
                _ => (json!({"id": 1, "note": "text"}).to_string(), ""),
            };
            fill(&broker, name, &vec![("k", value); count]).await;
            let keys = dead_letters(name) + converter + "max.retries=1\nottla.linger.ms=1000\n";
            files.push(connector(name, &postgres.jdbc_url(), &keys));
        }
        let worker = started(&broker, &files);
        for (name, _, _, repair) in cases {
            let status = status_with(&worker, name, "ottla.max.consecutive.rejections");
            assert!(status.contains("destination_unavailable") && !status.contains("FAILED"), "{status}");
            postgres.sql(&format!("BEGIN; LOCK @; {repair}; COMMIT").replace('@', name));
        }
        for (name, count, ..) in cases {
            assert_eq!(outcome(&worker, name, count).await, Ok(()));
            assert_eq!(postgres.sql(&format!("SELECT count(note) FROM {name}")), count.to_string());
            assert_eq!(letter_keys(&broker, name).await, "", "{name}");
            assert!(retries(&worker.metrics(), name) < 40, "{name} does not back off");
            wait_until("the problem ends", || !get(&worker, name, "status").to_string().contains("destination_unavailable")).await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_wait_for_their_parents_and_only_bad_ones_are_skipped() {
    within(240, "foreign keys", async {
        let (broker, postgres) = servers().await;
        postgres.sql(
            "CREATE TABLE deferred (id text PRIMARY KEY, boss text REFERENCES deferred DEFERRABLE INITIALLY DEFERRED);
             CREATE TABLE immediate (id text PRIMARY KEY, boss text REFERENCES immediate);
             CREATE TABLE customers (id text PRIMARY KEY); CREATE TABLE orders (id text PRIMARY KEY, customer text REFERENCES customers);
             CREATE TABLE fields (id text PRIMARY KEY, note text); ALTER TABLE fields ADD n int NOT NULL",
        );
        let staff = [("a", "top"), ("b", "top"), ("b", "b"), ("orphan", "nobody"), ("top", "top"), ("x", "y"), ("y", "x")];
        let staff = staff.map(|(id, boss)| (id, json!({"boss": boss}).to_string()));
        fill(&broker, "deferred", &staff).await;
        fill(&broker, "immediate", &staff[..5]).await;
        fill(&broker, "fields", &[("lacks", "{}"), ("good", r#"{"n":1}"#), ("stray", r#"{"n":1,"x":1}"#)]).await;
        fill(&broker, "orders", &Vec::from_iter((0..30).map(|n| (n.to_string(), r#"{"customer":"late"}"#)))).await;
        fill(&broker, "customers", &[("early", "{}")]).await;
        let url = postgres.jdbc_url();
        let file = |name| connector(name, &url, &format!("{UPSERT}{}max.retries=2\nottla.linger.ms=500\n", dead_letters(name)));
        let shop = connector("shop", &url, &format!("{UPSERT}topics=orders,customers\nbatch.size=10\nmax.retries=100\n"));
        let worker = started(&broker, &[file("deferred"), file("immediate"), file("fields"), shop]);

        // The same task must write the parent, although more than a batch of children is ahead of it.
        wait_until("the orders wait", || retries(&worker.metrics(), "shop") > 0).await;
        send(&broker, "customers", &[("late", "{}")]).await;
        postgres.wait_for("SELECT count(*) FROM orders", "30");
        for (name, count, rows, letters) in [
            ("deferred", 7, "a|top b|b top|top x|y y|x", "orphan"),
            ("immediate", 5, "a|top b|b top|top", "orphan"),
            ("fields", 3, "good|NULL|1", "lacks stray"),
        ] {
            assert_eq!(outcome(&worker, name, count).await, Ok(()));
            assert_eq!(postgres.sql(&format!("TABLE {name} ORDER BY id")).replace('\n', " "), rows);
            assert_eq!(letter_keys(&broker, name).await, letters);
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replay_ends_with_an_error_while_the_table_is_at_fault_full_only() {
    within(240, "a replay", async {
        let (broker, postgres) = servers().await;
        postgres.sql(
            "CREATE TABLE t (id int PRIMARY KEY CONSTRAINT odd CHECK (id % 2 = 1)) PARTITION BY LIST (id);
             CREATE TABLE part PARTITION OF t DEFAULT",
        );
        fill(&broker, "t", &Vec::from_iter((0..300).map(|id| (id.to_string(), "{}")))).await;
        let worker = started(&broker, &[connector("t", &postgres.jdbc_url(), &(dead_letters("t") + UPSERT))]);
        assert_eq!(outcome(&worker, "t", 300).await, Ok(()));
        for (change, succeeds, expected) in [
            ("", false, "150 failed again"),
            ("ALTER TABLE t DROP CONSTRAINT odd; ALTER TABLE t DETACH PARTITION part", false, "no partition"),
            ("ALTER TABLE t ATTACH PARTITION part DEFAULT", true, "0 left"),
        ] {
            postgres.sql(change);
            let (succeeded, text) = replay(&worker, "t", &[]);
            assert!(succeeded == succeeds && text.contains(expected), "{text}");
        }
        assert_eq!(postgres.sql("SELECT count(*) FROM t"), "300");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn offsets_as_keys_survive_a_silent_restore_and_a_recreated_topic_full_only() {
    within(240, "offsets as keys", async {
        let (broker, postgres) = servers().await;
        let events = |age| vec![("", with_schema(&[(optional("age", "string"), json!(age))])); 3];
        fill(&broker, "audit", &events("old")).await;
        let keys = format!("{WITH_SCHEMAS}insert.mode=upsert\npk.mode=kafka\nauto.create=true\n");
        let mut worker = started(&broker, &[connector("audit", &postgres.jdbc_url(), &keys)]);
        assert_eq!(outcome(&worker, "audit", 3).await, Ok(()));
        let ages = "SELECT age, count(*) FROM audit GROUP BY age";

        // As behind a pooler, the connection stays open.
        postgres.sql(
            "TRUNCATE audit; UPDATE ottla_connect_offsets SET next_offset = 0, last_record = ''",
        );
        postgres.wait_for(ages, "old|3");

        let mut connection = Connection::open(broker.address).await.unwrap();
        connection.delete_topic("audit").await.unwrap();
        fill(&broker, "audit", &events("new")).await;
        for remedy in [
            "",
            "DROP TABLE audit; DELETE FROM ottla_connect_offsets WHERE next_offset = 3",
        ] {
            status_with(&worker, "audit", "have the keys of other rows");
            assert_eq!(postgres.sql(ages), "old|3");
            worker.stop();
            postgres.sql(remedy);
            worker.start();
        }
        postgres.wait_for(ages, "new|3");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rare_field_waits_for_its_renamed_column_but_a_stray_one_does_not_full_only() {
    within(240, "rare fields", async {
        let (broker, postgres) = servers().await;
        postgres.sql("CREATE TABLE t (n int, rare int, former int); ALTER TABLE t DROP former");
        let mut records = vec![("common", r#"{"n":1}"#); 200];
        records[0] = ("rare", r#"{"rare":1}"#);
        records[1] = ("stray", r#"{"stray":1}"#);
        fill(&broker, "t", &records).await;
        let keys = dead_letters("t") + "batch.size=20\n";
        let worker = started(&broker, &[connector("t", &postgres.jdbc_url(), &keys)]);
        assert_eq!(outcome(&worker, "t", 200).await, Ok(()));
        postgres.sql("ALTER TABLE t RENAME rare TO other");
        send(&broker, "t", &records).await;
        status_with(&worker, "t", "no column for the field rare");
        postgres.sql("ALTER TABLE t RENAME other TO rare");
        assert_eq!(outcome(&worker, "t", 400).await, Ok(()));
        assert_eq!(letter_keys(&broker, "t").await, "stray stray");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn valid_rows_wait_although_their_errors_look_like_those_of_bad_ones() {
    within(240, "ambiguous errors", async {
        let (broker, postgres) = servers().await;
        postgres.sql(
            "CREATE TABLE tenant (n int); CREATE TYPE state AS ENUM ('old'); CREATE TABLE labels (state state);
             CREATE TABLE serials (id serial PRIMARY KEY, n int); INSERT INTO serials SELECT generate_series(1, 10000);
             CREATE TABLE users (id text PRIMARY KEY, mail text UNIQUE); INSERT INTO users VALUES ('ann', 'taken')",
        );
        let row = r#"{"n":1}"#;
        fill(&broker, "routed", &[("stray", row), ("tenant", row)]).await;
        fill(&broker, "unborn", &[("created", row); 150]).await;
        let state = |n| ("k", json!({"state": if n % 10 == 0 { "old" } else { "new" }}).to_string());
        fill(&broker, "labels", &Vec::from_iter((0..200).map(state))).await;
        fill(&broker, "serials", &[("k", row); 3]).await;
        fill(&broker, "users", &[("bob", r#"{"mail":"taken"}"#), ("eve", r#"{"mail":"free"}"#)]).await;
        let route = "transforms=route\ntransforms.route.type=io.confluent.connect.transforms.ExtractTopic$Key\n";
        let cases = [
            ("routed", route, 3, "ALTER TABLE away RENAME TO tenant"),
            ("unborn", route, 150, "CREATE TABLE created (n int)"),
            ("labels", "", 200, "ALTER TYPE state ADD VALUE 'new'"),
            ("serials", "", 3, "SELECT setval('serials_id_seq', 10000)"),
            ("users", UPSERT, 2, "UPDATE users SET mail = 'other' WHERE id = 'ann'"),
        ];
        let files = cases.map(|(name, keys, ..)| {
            connector(name, &postgres.jdbc_url(), &(dead_letters(name) + keys + "max.retries=100\nottla.linger.ms=1000\n"))
        });
        let worker = started(&broker, &files);
        assert_eq!(outcome(&worker, "routed", 2).await, Ok(()));
        postgres.sql("ALTER TABLE tenant RENAME TO away");
        send(&broker, "routed", &[("tenant", row)]).await;
        for (name, .., repair) in cases {
            wait_until(name, || retries(&worker.metrics(), name) > 1).await;
            postgres.sql(repair);
        }
        for (name, _, count, _) in cases {
            assert_eq!(outcome(&worker, name, count).await, Ok(()));
            assert_eq!(letter_keys(&broker, name).await, if name == "routed" { "stray" } else { "" });
        }
        let counts = ["tenant", "created", "labels", "serials", "users"].map(|table| postgres.sql(&format!("SELECT count(*) FROM {table}")));
        assert_eq!(counts, ["2", "150", "200", "10003", "3"]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_check_sees_the_stored_value_of_a_column_that_an_upsert_omits() {
    within(240, "partial upserts", async {
        let (broker, postgres) = servers().await;
        let records = [
            ("a", r#"{"public":false,"body":"long","title":"A"}"#),
            ("a", r#"{"public":true,"body":"__debezium_unavailable_value"}"#),
            ("b", r#"{"public":true,"body":"short","title":"B"}"#),
            ("draft", r#"{"public":false}"#),
            ("empty", r#"{"public":true}"#),
        ];
        let mut files = Vec::new();
        for (name, size) in [("singly", 1), ("merged", 4)] {
            postgres.sql(&format!(
                "CREATE TABLE {name} (id text PRIMARY KEY, public bool, body text, title varchar(9) DEFAULT 'none',
                   CHECK (NOT public OR body IS NOT NULL AND title <> 'none'))"
            ));
            fill(&broker, name, &records).await;
            files.push(connector(name, &postgres.jdbc_url(), &format!("{UPSERT}{}batch.size={size}\n", dead_letters(name))));
        }
        let worker = started(&broker, &files);
        for name in ["singly", "merged"] {
            assert_eq!(outcome(&worker, name, 5).await, Ok(()));
            assert_eq!(postgres.sql(&format!("TABLE {name} ORDER BY id")), "a|t|long|A\nb|t|short|B\ndraft|f|NULL|none");
            assert_eq!(letter_keys(&broker, name).await, "empty");
        }
    })
    .await;
}
