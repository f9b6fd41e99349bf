//! Flink scripts, and rules with several inputs, stages or outputs.

use std::path::Path;
use std::process::Command;

use ottla_tests::broker::binary;
use rdkafka::Message;
use rdkafka::message::{Header, Headers, OwnedHeaders, OwnedMessage};
use rdkafka::producer::FutureRecord;
use serde_json::{Value, json};

use super::scene::{CHANGELOG, Kafka, Keys, START_MS, Scene, config, payment, velocity};

const SCRIPT: &str = "
SET 'table.exec.source.idle-timeout' = '500 ms';
CREATE TABLE payments (
  card STRING, amount INT, currency STRING, ts TIMESTAMP(3), headers MAP<STRING, BYTES> METADATA VIRTUAL,
  WATERMARK FOR ts AS ts - INTERVAL '1' SECOND
) WITH (
  'connector' = 'kafka', 'topic' = 'payments', 'value.format' = 'json',
  'key.format' = 'raw', 'key.fields' = 'card', 'value.fields-include' = 'EXCEPT_KEY');
CREATE TABLE rates (
  currency STRING, rate INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts, PRIMARY KEY (currency) NOT ENFORCED
) WITH ('connector' = 'upsert-kafka', 'topic' = 'fx', 'key.format' = 'raw', 'value.format' = 'json');
CREATE TABLE converted (card STRING, channel STRING, total INT) WITH ('connector' = 'kafka', 'topic' = 'alerts');
CREATE VIEW priced AS
  SELECT p.card, p.ts, CAST(p.headers['channel'] AS STRING) AS channel, p.amount * r.rate AS total
  FROM payments AS p LEFT JOIN rates FOR SYSTEM_TIME AS OF p.ts AS r ON p.currency = r.currency;
EXECUTE STATEMENT SET BEGIN
  INSERT INTO converted SELECT card, channel, total FROM priced;
  INSERT INTO sums SELECT card, SUM(total) AS total
    FROM TUMBLE(TABLE priced, DESCRIPTOR(ts), INTERVAL '1' MINUTE) GROUP BY card, window_start, window_end;
END;";

/// Counts the logins with a payment's card in the ten seconds before it.
const JOIN: &str = "INSERT INTO alerts
  SELECT p.id, COUNT(l.id) AS n
  FROM payments p LEFT JOIN logins l ON p.card = l.card AND l.ts BETWEEN p.ts - INTERVAL '10' SECOND AND p.ts
  GROUP BY p.card, p.id, TUMBLE(p.ts, INTERVAL '1' SECOND)";

/// Runs `ottla` in a folder, and returns its standard output.
#[track_caller]
fn ottla(folder: &Path, arguments: &str, code: i32) -> String {
    let mut command = Command::new(binary());
    let output = command.current_dir(folder).args(arguments.split(' '));
    let output = output.output().unwrap();
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn parse(lines: &str) -> Vec<Value> {
    let rows = lines.lines().map(serde_json::from_str);
    rows.collect::<Result<_, _>>().unwrap()
}

/// The given fields of each row, sorted.
fn fields(rows: &[Value], names: &str) -> Vec<String> {
    let mut all = Vec::from_iter(rows.iter().map(|row| {
        let values = names.split(' ').map(|name| row[name].to_string());
        Vec::from_iter(values).join(" ").replace('"', "")
    }));
    all.sort();
    all
}

/// The values of the headers that name a record's source.
fn source(record: &OwnedMessage, prefix: &str) -> [String; 3] {
    ["topic", "partition", "offset"].map(|name| {
        let mut headers = record.headers().unwrap().iter();
        let found = headers.find(|header| header.key == format!("{prefix}{name}"));
        String::from_utf8_lossy(found.unwrap().value.unwrap()).into_owned()
    })
}

/// Sends an event with the card `c1`. Its time is also the Kafka timestamp.
async fn put(kafka: &Kafka, (topic, partition): (&str, i32), id: &str, second: i64) {
    let value = payment(id, "c1", second);
    let record = FutureRecord::to(topic).payload(value.as_str());
    let record = record.timestamp(START_MS + second * 1000);
    kafka.send(record.partition(partition)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_script_runs_as_one_file_and_its_backtest_gives_the_same_rows() {
    let Scene {
        alerts,
        kafka,
        api,
        broker,
        ..
    } = &Scene::start(3).await;
    kafka.create("fx", 2, &[("retention.ms", "-1")]).await;
    kafka.create("sums", 1, &[]).await;
    let at = |second: i64| START_MS + second * 1000;
    for (second, rate) in [(1, Some(2)), (3, Some(3)), (5, None)] {
        let value = rate.map(|rate| json!({"rate": rate, "ts": at(second)}).to_string());
        let mut record = FutureRecord::to("fx").key("EUR").timestamp(at(second));
        record.payload = value.as_deref();
        kafka.send(record.partition(1)).await;
    }
    for (partition, second, card) in [(2, 0, "c1"), (0, 2, "c1"), (2, 4, "c1"), (0, 6, "c2")] {
        let value = json!({"amount": 10, "currency": "EUR", "ts": at(second)}).to_string();
        let channel = format!("web{second}");
        let headers = OwnedHeaders::new().insert(Header {
            key: "channel",
            value: Some(&channel),
        });
        let record = FutureRecord::to("payments").key(card).headers(headers);
        let record = record.payload(value.as_str()).timestamp(at(second));
        kafka.send(record.partition(partition)).await;
    }
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("rule.sql"), SCRIPT).unwrap();
    api.text("GET", "/connectors", &Value::Null).await;
    let apply = format!("connector apply rule.sql --url http://{}", api.0);
    ottla(folder.path(), &apply, 0);

    let (converted, sums) = (alerts.values(4), kafka.tail("sums").values(2));
    assert_eq!(
        fields(&converted, "card channel total _topic _partition _offset"),
        [
            "c1 web0 null payments 2 0",
            "c1 web2 20 payments 0 0",
            "c1 web4 30 payments 2 1",
            "c2 web6 null payments 0 1"
        ]
    );
    assert_eq!(fields(&sums, "card total"), ["c1 50", "c2 null"]);

    let backtest = format!(
        "sql backtest rule.sql --input payments=topic:payments --input rates=topic:fx --bootstrap-server {}",
        broker.address
    );
    let all = "card channel total _alert_id _rule_version _topic _partition _offset";
    assert_eq!(
        fields(&parse(&ottla(folder.path(), &backtest, 0)), all),
        fields(&[converted, sums].concat(), all)
    );
}

#[test]
fn a_backtest_joins_files_of_different_formats() {
    let folder = tempfile::tempdir().unwrap();
    let payments = [("p2", "c1", 30), ("p1", "c1", 9), ("p3", "c2", 10)];
    let payments = payments.map(|(id, card, second)| payment(id, card, second));
    let logins = "id,card,ts\nl1,c1,2026-01-01 00:00:01\nl2,c1,2026-01-01 00:00:09\nl3,c2,2026-01-01 00:00:11\n";
    let files = [
        ("rule.sql", JOIN),
        ("payments.jsonl", &payments.join("\n")),
        ("logins.csv", logins),
    ];
    for (name, text) in files {
        std::fs::write(folder.path().join(name), text).unwrap();
    }
    let backtest =
        "sql backtest rule.sql --input payments=payments.jsonl --input logins=logins.csv";
    let rows = parse(&ottla(folder.path(), backtest, 0));
    assert_eq!(fields(&rows, "id n"), ["p1 2", "p2 0", "p3 0"]);
}

#[test]
fn keys_that_do_not_fit_a_flow_are_refused() {
    let folder = tempfile::tempdir().unwrap();
    let cases = [
        ("topics", "logins, payments", "is valid"),
        ("topics", "payments", "Set topics=payments,logins"),
        ("topics", "payments,logins,x", "Set topics=payments,logins"),
        ("sql.key.field", "card", "always repartitions"),
        ("sql.emit", "on-arrival", "writes its rows in order"),
        ("sql.state.format", "1", "needs state format 2"),
    ];
    for (key, value, expected) in cases {
        let config = config(JOIN, &[("topics", "payments,logins"), (key, value)]);
        let file = json!({"name": "rule", "config": config}).to_string();
        std::fs::write(folder.path().join("rule.json"), file).unwrap();
        let code = i32::from(expected != "is valid");
        let printed = ottla(folder.path(), "connector validate rule.json", code);
        assert!(printed.contains(expected), "{key}: {printed}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn late_records_and_dead_letters_name_their_topic_and_partition() {
    let Scene {
        alerts, kafka, api, ..
    } = &Scene::start(2).await;
    for (topic, partitions) in [("logins", 3), ("late", 1), ("dead", 1)] {
        let configs = [("retention.ms", "-1")];
        kafka.create(topic, partitions, &configs).await;
    }
    put(kafka, ("logins", 2), "l1", 100).await;
    put(kafka, ("payments", 0), "p1", 101).await;
    let keys = [
        ("topics", "payments,logins"),
        ("sql.lateness.ms", "0"),
        ("sql.idle.timeout.ms", "300"),
        ("sql.late.topic", "late"),
        ("errors.tolerance", "all"),
        ("errors.deadletterqueue.topic.name", "dead"),
        ("errors.deadletterqueue.context.headers.enable", "true"),
    ];
    let sql = JOIN.replace("COUNT(l.id) AS n", "2 / (3 - COUNT(l.id)) AS n");
    api.run(&sql, &keys).await;
    alerts.expect(&[("p1", 1)]);

    put(kafka, ("logins", 2), "old", 1).await;
    let late = kafka.tail("late").records(1).remove(0);
    assert_eq!(source(&late, "__connect.late."), ["logins", "2", "1"]);
    assert_eq!(late.payload(), Some(payment("old", "c1", 1).as_bytes()));
    api.warns("late records: 1. The last was offset 1 of logins-2")
        .await;

    let dead = kafka.tail("dead");
    let bad = FutureRecord::to("logins").payload("not JSON");
    kafka.send(bad.partition(1)).await;
    let letter = dead.records(1).remove(0);
    assert_eq!(source(&letter, "__connect.errors."), ["logins", "1", "0"]);

    // The row of this payment divides by zero.
    api.command("stop").await;
    put(kafka, ("payments", 1), "p2", 1002).await;
    for second in [1000, 1001, 1002] {
        put(kafka, ("logins", 2), "l", second).await;
    }
    api.command("resume").await;
    let letter = dead.records(1).remove(0);
    assert_eq!(source(&letter, "__connect.errors."), ["payments", "1", "0"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn edits_of_the_stages_and_inputs_lose_no_row() {
    let scene = Scene::start(2).await;
    let Scene {
        alerts, kafka, api, ..
    } = &scene;
    kafka.create("logins", 1, &[("retention.ms", "-1")]).await;
    let one_stage = velocity(60, 1);
    let over = |source: &str| one_stage.replace("FROM payments", &format!("FROM ({source})"));
    let select = |table| format!("SELECT id, card, ts FROM {table}");
    let run = async |sql: &str, topics| {
        let keys: Keys<'_> = &[
            ("topics", topics),
            ("sql.lateness.ms", "0"),
            ("sql.idle.timeout.ms", "0"),
        ];
        api.run(sql, keys).await;
    };
    // Two records at this time in each partition move the watermark. Their rows wait.
    let reach = async |second: i64, topics: &[(&str, i32)]| {
        for place in topics.iter().chain(topics) {
            let value = json!({"id": "tick", "card": "none", "ts": START_MS + second * 1000});
            let value = value.to_string();
            let record = FutureRecord::to(place.0).payload(value.as_str());
            kafka.send(record.partition(place.1)).await;
        }
    };
    let next = || loop {
        let alert = alerts.values(1).remove(0);
        if alert["id"] != "tick" {
            return fields(&[alert], "id n").remove(0);
        }
    };
    let places = [("payments", 0), ("payments", 1), ("logins", 0)];
    put(kafka, places[2], "history", 1).await;
    put(kafka, places[1], "a", 2).await;
    reach(3, &places[..2]).await;
    run(&one_stage, "payments").await;
    assert_eq!(next(), "a 1");
    api.catch_up().await;

    // The added input's earlier record counts, and is neither late nor an alert.
    let union = format!("{} UNION ALL {}", select("logins"), select("payments"));
    run(&over(&union), "payments,logins").await;
    scene.logs("of logins-0").await;
    put(kafka, places[1], "b", 10).await;
    put(kafka, places[2], "c", 11).await;
    reach(12, &places).await;
    assert_eq!([next(), next()], ["b 3", "c 4"]);
    let status = api.call("GET", "status", Value::Null).await;
    assert_eq!(status["tasks"][0].get("warnings"), None, "{status}");

    // This row waits for the watermark when the input is removed.
    put(kafka, places[1], "d", 20).await;
    api.catch_up().await;
    run(&one_stage, "payments").await;
    assert_eq!(next(), "d 3");
    put(kafka, places[0], "e", 21).await;
    assert_eq!(next(), "e 4");
    let status = api.call("GET", "status", Value::Null).await;
    assert_eq!(status["tasks"][0].get("warnings"), None, "{status}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rebuild_follows_a_chain_of_repeats_or_says_that_it_is_too_long() {
    let Scene {
        alerts, kafka, api, ..
    } = &Scene::start(1).await;
    let sql = "INSERT INTO alerts SELECT id, 1 AS n FROM payments
      QUALIFY ROW_NUMBER() OVER (PARTITION BY card ORDER BY ts) = 1";
    let keys = [
        ("sql.state.ttl.ms", "10000"),
        ("sql.lateness.ms", "0"),
        ("sql.idle.timeout.ms", "0"),
    ];
    let send = async |seconds: std::ops::Range<i64>| {
        for second in seconds {
            put(kafka, ("payments", 0), &second.to_string(), second).await;
        }
    };
    let rebuild = async || {
        api.catch_up().await;
        api.command("stop").await;
        kafka.delete(CHANGELOG).await;
        api.command("resume").await;
    };
    send(0..46).await;
    api.run(sql, &keys).await;
    alerts.expect(&["0", "10", "20", "30", "40"].map(|id| (id, 1)));
    rebuild().await;
    send(46..126).await;
    let ids = ["50", "60", "70", "80", "90", "100", "110", "120"];
    alerts.expect(&ids.map(|id| (id, 1)));
    let status = api.call("GET", "status", Value::Null).await;
    assert!(!status.to_string().contains("long chain"), "{status}");
    rebuild().await;
    api.warns("from within a long chain").await;
}
