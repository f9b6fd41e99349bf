//! Which rows records become.

use ottla_tests::client::Connection;
use ottla_tests::within;
use serde_json::{Value, json};

use super::{
    WITH_SCHEMAS, connector, dead_letters, fill, get, optional, servers, started, with_schema,
};
use crate::connect::rest::call;
use crate::connect::scripted::outcome;
use crate::connect::search::{NOON_MS, produce};
use crate::connect::sinks::records;

/// A change event of Debezium, with its key. The second version of the table has the column `tier`.
fn change(id: i64, op: &str, after: Value) -> (String, String) {
    let mut fields = vec![
        json!({"field": "id", "type": "int32"}),
        optional("note", "string"),
        json!({"field": "born", "type": "int32", "optional": true, "name": "io.debezium.time.Date"}),
    ];
    if after.get("tier").is_some() {
        fields.push(json!({"field": "tier", "type": "string", "default": "it's \\ basic"}));
    }
    let row = |name| json!({"field": name, "type": "struct", "optional": true, "name": "shop.customers.Value", "fields": fields});
    let source = json!({"field": "source", "type": "struct", "fields": []});
    let envelope = [
        row("before"),
        row("after"),
        source,
        optional("op", "string"),
    ];
    let schema = json!({"type": "struct", "name": "shop.customers.Envelope", "fields": envelope});
    let before = (op == "d").then(|| json!({"id": id}));
    let value = json!({"schema": schema, "payload": {"before": before, "after": after, "source": {}, "op": op}});
    (
        with_schema(&[(json!({"field": "id", "type": "int32"}), json!(id))]),
        value.to_string(),
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn records_are_inserted_upserted_updated_and_deleted() {
    within(240, "rows", async {
        let (broker, postgres) = servers().await;
        let tombstone = |id| (change(id, "d", Value::Null).0, String::new());
        let changes = [
            tombstone(9),
            change(1, "r", json!({"id": 1, "note": "long", "born": 20_000})),
            change(2, "c", json!({"id": 2, "note": "b"})),
            change(2, "u", json!({"id": 2, "note": "c"})),
            change(3, "c", json!({"id": 3})),
            change(3, "d", Value::Null),
            tombstone(3),
            change(1, "u", json!({"id": 1, "note": "__debezium_unavailable_value", "born": -1, "tier": "gold"})),
        ];
        fill(&broker, "customers", &changes).await;
        let alerts = [
            ("a", r#"{"_rule":"burst","At":"2026-03-01T12:00:00.250Z","amount":12.50,"cards":[1,{"a":null}]}"#),
            ("b", r#"{"amount":7,"_rule":"limit"}"#),
            ("c", ""),
        ];
        fill(&broker, "alerts", &alerts).await;
        fill(&broker, "counters", &[("a", r#"{"n":1}"#), ("b", r#"{"n":2}"#), ("a", r#"{"n":3,"x":0}"#)]).await;
        let odd = "a\"; DROP TABLE alerts; --'\\ $1";
        fill(&broker, "odd", &[("", with_schema(&[(optional(odd, "string"), json!(odd))]))]).await;
        postgres.sql(
            "CREATE TABLE alerts (n serial, _rule text, at timestamptz, amount numeric(8,2), cards jsonb, seen bool DEFAULT false);
             CREATE SCHEMA other; CREATE TABLE other.counters (name text PRIMARY KEY, n int);
             INSERT INTO other.counters VALUES ('a', 0);
             CREATE TABLE log (line text, n bigint GENERATED ALWAYS AS IDENTITY); CREATE VIEW lines AS SELECT line FROM log;",
        );
        let url = postgres.jdbc_url();
        let replica = format!(
            "{WITH_SCHEMAS}key.converter=JsonConverter\nkey.converter.schemas.enable=true\ninsert.mode=UPSERT\n\
             pk.mode=record_key\ndelete.enabled=true\nauto.create=true\nauto.evolve=true\ntransforms=unwrap\n\
             transforms.unwrap.type=io.debezium.transforms.ExtractNewRecordState\ntransforms.unwrap.drop.tombstones=false\n"
        );
        let update = "insert.mode=update\npk.mode=record_key\npk.fields=name\nfields.whitelist=n\n";
        let view = "topics=counters\ntable.name.format=lines\nvalue.converter=StringConverter\nstring.output.value.column.name=line\n";
        let mut worker = started(
            &broker,
            &[
                connector("customers", &url, &replica),
                connector("alerts", &url, "handle.tombstone=true\n"),
                connector("counters", &format!("{url}?currentSchema=other"), update),
                connector("odd", &url, &format!("{WITH_SCHEMAS}auto.create=true\npk.mode=kafka\ntable.name.format=It's ${{topic}}\n")),
                connector("view", &url, &format!("{view}table.types=VIEW\n")),
                connector("no-view", &url, view),
                connector("no-table", &url, "topics=counters\ntable.name.format=absent\nauto.create=true\nerrors.tolerance=all\n"),
            ],
        );
        for (name, count) in [("customers", 8), ("alerts", 3), ("counters", 3), ("odd", 1), ("view", 3)] {
            assert_eq!(outcome(&worker, name, count).await, Ok(()), "{name}");
        }
        for (name, cause) in [("no-view", "table.types"), ("no-table", "need records with a schema")] {
            let trace = outcome(&worker, name, 3).await.expect_err(name);
            assert!(trace.contains(cause), "{trace}");
        }
        for (query, rows) in [
            ("TABLE customers ORDER BY id", "1|long|1969-12-31|gold\n2|c|NULL|it's \\ basic"),
            ("TABLE alerts ORDER BY n", "1|burst|2026-03-01 12:00:00.25+00|12.50|[1, {\"a\": null}]|f\n2|limit|NULL|7.00|NULL|f"),
            ("TABLE other.counters", "a|3"),
            ("SELECT consumer_group, next_offset FROM other.ottla_connect_offsets", "connect-counters|3"),
            ("TABLE \"It's odd\"", &format!("odd|0|0|{odd}")),
            ("SELECT attname FROM pg_attribute WHERE attrelid = '\"It''s odd\"'::regclass AND attnum = 4", odd),
            ("SELECT line FROM log WHERE n = 2", r#"{"n":2}"#),
        ] {
            assert_eq!(postgres.sql(query), rows);
        }
        assert_eq!(worker.stop(), 0, "{}", worker.log());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_that_the_database_rejects_are_bad_records() {
    within(240, "rejected rows", async {
        let (broker, postgres) = servers().await;
        let order = |n: usize| {
            let (id, amount, parent) = match n {
                40 => (39, 1, 0),
                41 => (n, -1, 0),
                70 => (n, 13, 0),
                99 => (n, 1, 1000),
                _ => (n, 1, 0),
            };
            (n.to_string(), json!({"id": id, "amount": amount, "parent": parent}).to_string())
        };
        fill(&broker, "orders", &Vec::from_iter((0..100).map(order))).await;
        postgres.sql(
            "CREATE TABLE orders (id int PRIMARY KEY, amount numeric(6,2) CONSTRAINT positive CHECK (amount > 0),
               parent int REFERENCES orders DEFERRABLE INITIALLY DEFERRED);
             CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'unlucky %', NEW.id; END $$;
             CREATE TRIGGER unlucky BEFORE INSERT ON orders FOR EACH ROW WHEN (NEW.amount = 13) EXECUTE FUNCTION refuse();
             CREATE TABLE strict (LIKE orders INCLUDING ALL);",
        );
        let url = postgres.jdbc_url();
        let strict = "topics=orders\ntable.name.format=strict\nerrors.log.include.messages=false\n";
        let mut worker = started(&broker, &[connector("orders", &url, &(dead_letters("orders") + "max.retries=1\n")), connector("strict", &url, strict)]);
        let letters = async |count| {
            let letters = records(broker.address, "dead-orders", count).await;
            Vec::from_iter(letters.iter().map(|letter| String::from_utf8_lossy(letter.key.as_deref().unwrap()).into_owned()))
        };
        assert_eq!(outcome(&worker, "orders", 100).await, Ok(()));
        assert_eq!(letters(4).await, ["40", "41", "70", "99"]);
        assert_eq!(postgres.sql("SELECT count(*) FROM orders"), "96");

        let trace = outcome(&worker, "strict", 100).await.expect_err("a duplicate key");
        assert!(trace.contains("at offset 40") && !trace.contains("duplicate"), "{trace}");
        assert_eq!(postgres.sql("SELECT count(*), max(id) FROM strict"), "40|39");
        assert_eq!(get(&worker, "strict", "lag")[0]["committed"], 40);

        // The running task has checked values against the wider column.
        postgres.sql("DROP TRIGGER unlucky ON orders; ALTER TABLE orders ALTER amount TYPE numeric(6,1)");
        let mut connection = Connection::open(broker.address).await.unwrap();
        let late = [r#"{"id":100,"amount":1.25,"parent":0}"#, r#"{"id":101,"amount":1.5,"parent":0}"#];
        produce(&mut connection, "orders", &late.map(|value| (Some("late"), Some(value), NOON_MS))).await;
        assert_eq!(outcome(&worker, "orders", 102).await, Ok(()));
        assert_eq!(letters(5).await[4], "late");
        assert_eq!(postgres.sql("SELECT id, amount FROM orders WHERE id >= 100"), "101|1.5");

        for _ in 0..2 {
            while call(&worker, "POST", "/connectors/orders/replay-dlq", &json!({"from": "2", "to": "3"})).1["done"] == false {}
            assert_eq!(postgres.sql("SELECT count(*) FROM orders WHERE id = 70"), "1");
        }
        assert_eq!(letters(5).await.len(), 5);
        assert_eq!(worker.stop(), 0, "{}", worker.log());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn upserts_keep_required_columns_and_commit_in_bounded_transactions_full_only() {
    const CHANGES: usize = 7000;
    within(240, "upserts", async {
        let (broker, postgres) = servers().await;
        let unchanged = r#"{"body":"__debezium_unavailable_value","n":2}"#;
        fill(&broker, "posts", &[("1", r#"{"body":"long","n":1}"#), ("1", unchanged), ("2", unchanged)]).await;
        let counts = (0..CHANGES).map(|n| ((n % 100).to_string(), format!(r#"{{"n":{n}}}"#)));
        fill(&broker, "counts", &Vec::from_iter(counts)).await;
        postgres.sql(
            "CREATE TABLE posts (id int PRIMARY KEY, body text NOT NULL, n int, c0 int);
             CREATE TABLE counts (id int PRIMARY KEY, n int); CREATE TABLE history (n int);
             CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO history VALUES (NEW.n); RETURN NULL; END $$;
             CREATE TRIGGER keep AFTER INSERT OR UPDATE ON counts FOR EACH ROW EXECUTE FUNCTION keep()",
        );
        let (url, upsert) = (postgres.jdbc_url(), "insert.mode=upsert\npk.mode=record_key\npk.fields=id\n");
        let posts = connector("posts", &url, &format!("{upsert}{}", dead_letters("posts")));
        let mut worker = started(&broker, &[posts, connector("counts", &url, upsert)]);
        assert_eq!(outcome(&worker, "posts", 3).await, Ok(()));
        assert_eq!(postgres.sql("SELECT id, body, n FROM posts"), "1|long|2");
        let letters = records(broker.address, "dead-posts", 1).await;
        assert_eq!(Vec::from_iter(letters.iter().map(|letter| letter.key.as_deref())), [Some(&b"2"[..])]);

        // The statement names the omitted column.
        postgres.sql("ALTER TABLE posts DROP body");
        let mut connection = Connection::open(broker.address).await.unwrap();
        produce(&mut connection, "posts", &[(Some("1"), Some(r#"{"n":3}"#), NOON_MS)]).await;
        postgres.wait_for("SELECT n FROM posts", "3");

        assert_eq!(outcome(&worker, "counts", CHANGES).await, Ok(()));
        let by_transaction = "SELECT count(*) AS rows FROM history GROUP BY xmin::text";
        let sizes = postgres.sql(&format!("SELECT sum(rows), max(rows) <= 3000 FROM ({by_transaction}) t"));
        assert_eq!(sizes, format!("{CHANGES}|t"));
        assert_eq!(postgres.sql("SELECT min(n) FROM counts"), (CHANGES - 100).to_string());
        assert_eq!(worker.stop(), 0, "{}", worker.log());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_that_the_database_cannot_take_does_not_stop_the_task_full_only() {
    within(240, "unusual records", async {
        let (broker, postgres) = servers().await;
        let of = |name, kind, value| with_schema(&[(optional(name, kind), value)]);
        let deep = "[".repeat(100_000) + &"]".repeat(100_000);
        let routed = [
            ("boxes", of("xmin", "int32", json!(1))),
            ("notes", of("xmax", "int32", json!(1))),
            ("notes_pkey", of("added", "int32", json!(1))),
            ("notes", of("body", "string", json!(deep))),
            ("notes", of("body", "string", json!("[]"))),
        ];
        fill(&broker, "routed", &routed).await;
        postgres.sql("CREATE TABLE notes (id serial PRIMARY KEY, body jsonb)");
        let keys = format!(
            "{WITH_SCHEMAS}{}auto.create=true\nauto.evolve=true\ntransforms=route\n\
             transforms.route.type=io.confluent.connect.transforms.ExtractTopic$Key\n",
            dead_letters("routed")
        );
        let url = postgres.jdbc_url();
        let option = "topics=routed\nconnection.options=-c work_mem=much\n";
        let mut worker = started(
            &broker,
            &[
                connector("routed", &url, &keys),
                connector("option", &url, option),
            ],
        );
        assert_eq!(outcome(&worker, "routed", 5).await, Ok(()));
        assert_eq!(records(broker.address, "dead-routed", 4).await.len(), 4);
        assert_eq!(postgres.sql("SELECT body FROM notes"), "[]");
        let trace = outcome(&worker, "option", 5)
            .await
            .expect_err("a bad option");
        assert!(trace.contains("work_mem"), "{trace}");
        assert_eq!(worker.stop(), 0, "{}", worker.log());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delete_that_row_level_security_would_ignore_fails_the_task_full_only() {
    within(240, "row-level security", async {
        let (broker, postgres) = servers().await;
        postgres.sql(
            "CREATE ROLE writer LOGIN PASSWORD 'writer-secret'; GRANT CREATE ON SCHEMA public TO writer;
             CREATE TABLE users (id text PRIMARY KEY); INSERT INTO users VALUES ('a'); GRANT ALL ON users TO writer;
             ALTER TABLE users ENABLE ROW LEVEL SECURITY; CREATE POLICY reads ON users FOR SELECT USING (true)",
        );
        fill(&broker, "users", &[("a", "")]).await;
        let keys = "connection.user=writer\nconnection.password=writer-secret\ninsert.mode=upsert\n\
                    pk.mode=record_key\npk.fields=id\ndelete.enabled=true\nkey.converter=StringConverter\n";
        let mut worker = started(&broker, &[connector("users", &postgres.jdbc_url(), keys)]);
        let trace = outcome(&worker, "users", 1).await.expect_err("no policy");
        assert!(trace.contains("no policy allows this user to DELETE"), "{trace}");
        postgres.sql("CREATE POLICY deletes ON users FOR DELETE TO writer USING (true)");
        call(&worker, "POST", "/connectors/users/tasks/0/restart", &Value::Null);
        postgres.wait_for("SELECT count(*) FROM users", "0");
        assert_eq!(worker.stop(), 0, "{}", worker.log());
    })
    .await;
}
