//! How many statements and transactions records take, and that merging them changes no result.

use ottla_tests::random::Random;
use ottla_tests::within;
use serde_json::{Value, json};

use super::{UPSERT, connector, dead_letters, fill, letter_keys, send, servers, started};
use crate::connect::scripted::outcome;

/// Notes each statement that inserts, in the table `statements`.
const COUNTER: &str = "CREATE TABLE statements (name text);
    CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO statements VALUES (TG_TABLE_NAME); RETURN NULL; END $$;";

#[tokio::test(flavor = "multi_thread")]
async fn upserts_with_optional_fields_or_hot_keys_take_few_statements() {
    const RECORDS: usize = 20_000;
    within(240, "statements", async {
        let (broker, postgres) = servers().await;
        postgres.sql(COUNTER);
        let (mut random, mut tables, mut files) = (Random::new(1), Vec::new(), Vec::new());
        for (name, keys) in [("optional", 15_000), ("hot", 20)] {
            postgres.sql(&format!(
                "CREATE TABLE {name} (id int PRIMARY KEY, n int NOT NULL CHECK (n >= 0), a int, b int DEFAULT 7, c int);
                 CREATE TRIGGER note AFTER INSERT ON {name} EXECUTE FUNCTION note()"
            ));
            let mut rows = vec![json!({"a": null, "b": 7, "c": null}); keys];
            let records = Vec::from_iter((0..RECORDS).map(|n| {
                let (row, mut value) = (&mut rows[n % keys], json!({"n": n}));
                row["n"] = json!(n);
                for field in ["a", "b", "c"] {
                    if random.one_in(2) {
                        value[field] = json!((!random.one_in(4)).then_some(n));
                        row[field] = value[field].clone();
                    }
                }
                ((n % keys).to_string(), value.to_string())
            }));
            fill(&broker, name, &records[..RECORDS / 2]).await;
            send(&broker, name, &records[RECORDS / 2..]).await;
            // The size of a batch must not depend on the machine's load.
            files.push(connector(name, &postgres.jdbc_url(), &format!("{UPSERT}ottla.linger.ms=1000\n")));
            tables.push((name, rows));
        }
        let worker = started(&broker, &files);
        for (name, rows) in tables {
            assert_eq!(outcome(&worker, name, RECORDS).await, Ok(()));
            let stored = postgres.sql(&format!("SELECT to_jsonb(t) - 'id' FROM {name} t ORDER BY id"));
            assert!(stored.lines().map(|line| line.parse::<Value>().unwrap()).eq(rows), "{name}");
            let count = postgres.sql(&format!("SELECT count(*) FROM statements WHERE name = '{name}'"));
            println!("{name}: {count} statements");
            assert!(count.parse::<usize>().unwrap() < 100, "{name}: {count}");
        }
    })
    .await;
}

/// Each table has a twin that gets one record in each transaction.
#[tokio::test(flavor = "multi_thread")]
async fn merged_upserts_equal_single_ones_under_any_constraint_or_trigger_full_only() {
    const RECORDS: usize = 200;
    within(400, "merged upserts", async {
        let (broker, postgres) = servers().await;
        let mut random = Random::new(2);
        let records = Vec::from_iter((0..RECORDS).map(|_| {
            let mut value = json!({});
            for field in ["a", "b", "c"] {
                if !random.one_in(3) {
                    value[field] = json!(Some(random.below(8)).filter(|n| *n > 0));
                }
            }
            let key = ["k", "K", "l", "m", "n"][random.below(5) as usize];
            (key, if random.one_in(12) { String::new() } else { value.to_string() })
        }));
        fill(&broker, "changes", &records).await;
        postgres.sql(
            "CREATE EXTENSION citext; CREATE DOMAIN small AS int DEFAULT 2 CHECK (VALUE < 7);
             CREATE TABLE parents (id int PRIMARY KEY); INSERT INTO parents SELECT generate_series(1, 6);
             CREATE TABLE seen (n serial, name text, content text);
             CREATE FUNCTION see() RETURNS trigger LANGUAGE plpgsql AS
               $$ BEGIN INSERT INTO seen (name, content) VALUES (TG_ARGV[0], to_json(NEW)); RETURN NEW; END $$;
             CREATE FUNCTION rekey() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN NEW.id := upper(NEW.id); RETURN NEW; END $$",
        );
        let changes = [
            "ALTER TABLE @ ADD CHECK (a < 7), ALTER b SET DEFAULT 1 + 2",
            "ALTER TABLE @ ADD CHECK (a + b < 12)",
            "ALTER TABLE @ ALTER a SET NOT NULL",
            "ALTER TABLE @ ALTER a TYPE small",
            "ALTER TABLE @ ADD FOREIGN KEY (a) REFERENCES parents",
            "CREATE UNIQUE INDEX ON @_all (a)",
            "CREATE UNIQUE INDEX ON @_all ((a + 1)) WHERE b > 3",
            "DROP TABLE @; CREATE TABLE @ (id citext PRIMARY KEY, a int, b int, c int)",
            "CREATE TRIGGER t AFTER INSERT OR UPDATE ON @_all FOR EACH ROW EXECUTE FUNCTION see('@')",
            "CREATE TRIGGER t AFTER UPDATE OF a ON @ FOR EACH ROW EXECUTE FUNCTION see('@')",
            "CREATE TRIGGER t BEFORE INSERT ON @_all FOR EACH ROW EXECUTE FUNCTION rekey()",
        ];
        let mut files = Vec::new();
        for (index, change) in changes.iter().enumerate() {
            for size in [1, RECORDS] {
                let name = format!("t{index}_{size}");
                let create = "CREATE TABLE @ (id text PRIMARY KEY, a int, b int, c int) PARTITION BY LIST (id);
                              CREATE TABLE @_all PARTITION OF @ DEFAULT;";
                postgres.sql(&format!("{create}{change}").replace('@', &name));
                let keys = format!("{UPSERT}topics=changes\ntable.name.format={name}\nbatch.size={size}\nmax.retries=0\nottla.max.consecutive.rejections=0\n");
                files.push(connector(&name, &postgres.jdbc_url(), &(keys + &dead_letters(&name))));
            }
        }
        let worker = started(&broker, &files);
        let result = async |name: String| {
            assert_eq!(outcome(&worker, &name, RECORDS).await, Ok(()));
            let rows = postgres.sql(&format!("TABLE {name} ORDER BY id; SELECT content FROM seen WHERE name = '{name}' ORDER BY n"));
            (rows, letter_keys(&broker, &name).await)
        };
        for (index, change) in changes.iter().enumerate() {
            assert_eq!(result(format!("t{index}_{RECORDS}")).await, result(format!("t{index}_1")).await, "{change}");
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn inserts_obey_the_batch_size_and_need_only_their_own_columns() {
    within(240, "inserts", async {
        let (broker, postgres) = servers().await;
        let records = (0..100).map(|n| ("", [r#"{"a":1}"#, r#"{"b":2}"#][n % 2]));
        fill(&broker, "events", &Vec::from_iter(records)).await;
        let user = &postgres.database;
        postgres.sql(&format!(
            "{COUNTER} CREATE TABLE events (a int, b int, private int); CREATE TRIGGER note AFTER INSERT ON events EXECUTE FUNCTION note();
             CREATE ROLE {user} LOGIN PASSWORD 'guest-secret'; CREATE SCHEMA own AUTHORIZATION {user};
             REVOKE CREATE ON SCHEMA public FROM PUBLIC; GRANT INSERT (a, b) ON events TO {user}; GRANT INSERT ON statements TO {user}"
        ));
        let keys = format!("topics=events\nconnection.user={user}\nconnection.password=guest-secret\nbatch.size=25\nottla.linger.ms=60000\n");
        let own = format!("{keys}ottla.offsets.table=own.offsets\n");
        let url = postgres.jdbc_url();
        let worker = started(&broker, &[connector("events", &url, &own), connector("denied", &url, &keys)]);
        assert_eq!(outcome(&worker, "events", 100).await, Ok(()));
        assert_eq!(postgres.sql("SELECT DISTINCT count(*) FROM events GROUP BY xmin::text"), "25");
        assert_eq!(postgres.sql("SELECT count(*) FROM statements"), "5");
        let trace = outcome(&worker, "denied", 100).await.expect_err("no CREATE");
        assert!(trace.contains(r#"offsets table "ottla_connect_offsets""#), "{trace}");
    })
    .await;
}
