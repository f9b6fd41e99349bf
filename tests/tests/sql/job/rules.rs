//! Rules on a healthy cluster: their alerts, bad and late records, lookups, and the REST API.

use std::process::Command;
use std::time::Duration;

use ottla_tests::broker::binary;
use ottla_tests::cluster::wait_for;
use rdkafka::Message;
use rdkafka::consumer::Consumer;
use rdkafka::message::Headers;
use rdkafka::producer::{FutureProducer, FutureRecord, Producer};
use serde_json::{Value, json};

use super::scene::{Keys, REPARTITION, Scene, WAIT, config, payment, text, totals, velocity};

const COMMITS: &str = "kafka_connect_sink_task_metrics_offset_commit_completion_total";
const READ: &str = "kafka_connect_sink_task_metrics_sink_record_read_total";

/// The records have no keys and no time field, and one amount is text.
#[tokio::test(flavor = "multi_thread")]
async fn fifty_small_payments_in_three_countries_raise_alerts() {
    let Scene {
        alerts, kafka, api, ..
    } = &Scene::start(1).await;
    for n in 0..50 {
        let country = ["DE", "BR", "JP"][n % 3];
        let value = json!({"id": format!("v{n}"), "card": "c1", "amount": 499, "declined": 0, "country": country});
        kafka.put(0, &value.to_string()).await;
    }
    for n in 0..20 {
        kafka
            .put(
                0,
                &json!({"id": format!("d{n}"), "card": "c2", "amount": 1, "declined": 1})
                    .to_string(),
            )
            .await;
    }
    kafka
        .put(
            0,
            r#"{"id":"text","card":"c3","amount":"9000","declined":0}"#,
        )
        .await;
    let sql = "INSERT INTO alerts SELECT id, n FROM (
          SELECT id, amount, COUNT(*) OVER w AS n, COUNT(DISTINCT country) OVER w AS countries,
            SUM(declined) OVER w AS declines
          FROM payments
          WINDOW w AS (PARTITION BY card ORDER BY _timestamp RANGE BETWEEN INTERVAL '5' MINUTE PRECEDING AND CURRENT ROW))
        WHERE n >= 49 AND countries >= 3 OR declines >= 20 OR amount > 500";
    api.run(sql, &[]).await;
    let first = alerts.records(1).remove(0);
    assert_eq!(first.key(), Some(&b"c1"[..]));
    let mut first: Value = serde_json::from_str(&text(&first)).unwrap();
    assert_eq!(first["_alert_id"].take().as_str().map(str::len), Some(32));
    assert!(first["_rule_version"].take().is_string());
    let expected = json!({"id": "v48", "n": 49, "_alert_id": null, "_rule": "rule", "_rule_version": null,
        "_topic": "payments", "_partition": 0, "_offset": 48});
    assert_eq!(first, expected);
    alerts.expect(&[("v49", 50), ("d19", 20), ("text", 1)]);

    api.catch_up().await;
    api.metric_reaches(READ, 71.0).await;
    api.metric_reaches(
        "kafka_connect_sink_task_metrics_sink_record_send_total",
        4.0,
    )
    .await;
    assert!(api.metric("ottla_connect_sql_state_bytes").await > 0.0);
    let topics = api.call("GET", "topics", Value::Null).await;
    assert_eq!(topics["rule"]["topics"], json!(["alerts", "payments"]));
    let offsets = api.call("GET", "offsets", Value::Null).await;
    assert_eq!(offsets["offsets"][0]["offset"]["kafka_offset"], 71);

    // A paused task measures its lag, reads nothing and commits nothing.
    let commits = api.metric(COMMITS).await;
    api.command("pause").await;
    api.task_is("PAUSED").await;
    kafka
        .put(0, r#"{"id":"d20","card":"c2","amount":1,"declined":1}"#)
        .await;
    api.metric_reaches("ottla_connect_task_lag_records", 1.0)
        .await;
    assert_eq!(
        (api.metric(READ).await, api.metric(COMMITS).await),
        (71.0, commits)
    );
    api.command("resume").await;
    alerts.expect(&[("d20", 21)]);

    api.restart().await;
    kafka
        .put(0, r#"{"id":"d21","card":"c2","amount":1,"declined":1}"#)
        .await;
    alerts.expect(&[("d21", 22)]);
}

#[test]
fn validation_names_the_key_and_the_cause() {
    let folder = tempfile::tempdir().unwrap();
    let rule = velocity(60, 3);
    let join = "INSERT INTO alerts SELECT p.id FROM payments p JOIN blocked b ON p.card = b.card";
    let cases: [(&str, Keys, &str); 11] = [
        (&rule, &[("sql.key.field", "card")], "is valid"),
        (join, &[("sql.table.blocked.topic", "cards")], "is valid"),
        (
            "\nINSERT INTO alerts\nSELECT NOPE() AS t FROM payments",
            &[],
            "sql: line 3, column 8",
        ),
        ("SELECT id FROM payments", &[], "INSERT INTO"),
        (
            "INSERT INTO payments SELECT id FROM payments",
            &[],
            "that is its input",
        ),
        (&rule, &[("topics", "a,b")], "one input"),
        (
            &rule,
            &[("sql.key.field", "id")],
            "the statement's key is \"card\"",
        ),
        (
            &rule,
            &[("sql.columns", "id STRING, card STRNG")],
            "sql.columns: line 1",
        ),
        (&rule, &[("sql.lateness", "1")], "sql.lateness.ms"),
        (
            &rule,
            &[("sql.late.topic", "too late")],
            "is not a topic name",
        ),
        (
            join,
            &[("sql.table.blocket.topic", "cards")],
            "no table \"blocket\"",
        ),
    ];
    for (sql, more, expected) in cases {
        let file = folder.path().join("rule.json");
        std::fs::write(
            &file,
            json!({"name": "rule", "config": config(sql, more)}).to_string(),
        )
        .unwrap();
        let output = Command::new(binary())
            .args(["connector", "validate", "--strict"])
            .arg(&file)
            .output()
            .unwrap();
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(printed.contains(expected), "{expected}: {printed}");
        assert_eq!(output.status.success(), expected == "is valid", "{printed}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_records_fail_the_task_or_become_dead_letters() {
    let scene = Scene::start(1).await;
    let Scene {
        alerts, kafka, api, ..
    } = &scene;
    kafka.pay(&[("a", "c1", 0)]).await;
    kafka.put(0, "not JSON").await;
    kafka.pay(&[("b", "c1", 1)]).await;
    kafka
        .put(
            0,
            r#"{"id":"future","card":"c1","ts":"9000-01-01 00:00:00"}"#,
        )
        .await;
    kafka
        .send(FutureRecord::to("payments").key("tombstone"))
        .await;
    kafka.pay(&[("c", "c1", 2)]).await;
    api.run(&velocity(60, 1), &[]).await;
    api.fails_with(&["Tolerance exceeded", "payments-0 at offset 1"])
        .await;
    alerts.expect(&[("a", 1)]);

    // Skipping the record keeps the state.
    api.move_offsets(Some(&[2])).await;
    alerts.expect(&[("b", 2)]);
    api.fails_with(&["at offset 3", "ahead of the clock"]).await;

    let tolerant = [
        ("errors.tolerance", "all"),
        ("errors.deadletterqueue.topic.name", "letters"),
        ("errors.deadletterqueue.context.headers.enable", "true"),
    ];
    api.run(&velocity(60, 1), &tolerant).await;
    alerts.expect(&[("c", 3)]);
    let letter = kafka.tail("letters").records(1).remove(0);
    assert!(text(&letter).contains("future"));
    let offset = letter
        .headers()
        .unwrap()
        .iter()
        .find(|h| h.key == "__connect.errors.offset");
    assert_eq!(offset.unwrap().value, Some(&b"3"[..]));

    let misspelt = "INSERT INTO alerts SELECT id, 1 AS n FROM payments WHERE crad IS NULL";
    api.run(misspelt, &[]).await;
    kafka.pay(&[("d", "c1", 3)]).await;
    alerts.expect(&[("d", 1)]);
    api.metric_reaches("ottla_connect_sql_missing_columns", 1.0)
        .await;
    scene.logs("crad").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn converters_and_transforms_apply_to_the_input() {
    let Scene {
        alerts, kafka, api, ..
    } = &Scene::start(1).await;
    let fields = json!([{"field": "name", "type": "string"}, {"field": "n", "type": "int32"}]);
    for (name, n) in [("small", 1), ("large", 7)] {
        let envelope = json!({"schema": {"type": "struct", "fields": fields}, "payload": {"name": name, "n": n}});
        kafka.put(0, &envelope.to_string()).await;
    }
    let keys = [
        (
            "value.converter",
            "org.apache.kafka.connect.json.JsonConverter",
        ),
        ("transforms", "rename"),
        (
            "transforms.rename.type",
            "org.apache.kafka.connect.transforms.ReplaceField$Value",
        ),
        ("transforms.rename.renames", "name:id"),
    ];
    api.run(
        "INSERT INTO alerts SELECT * FROM payments WHERE n > 5",
        &keys,
    )
    .await;
    alerts.expect(&[("large", 7)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn lookups_are_loaded_before_the_input_and_then_follow_their_topic() {
    let scene = Scene::start(1).await;
    let Scene {
        alerts, kafka, api, ..
    } = &scene;
    kafka
        .pay(&[("a", "c1", 0), ("b", "c2", 1), ("c", "c3", 2)])
        .await;
    let sql = "INSERT INTO alerts SELECT p.id, b.risk AS n FROM payments p JOIN blocked b ON p.card = b.card";
    api.run(sql, &[("sql.table.blocked.topic", "cards")]).await;
    scene.logs("topic cards does not exist yet").await;
    api.command("stop").await;

    kafka
        .create("cards", 2, &[("cleanup.policy", "compact")])
        .await;
    let set = async |card: &str, value: Option<&str>| {
        let mut record = FutureRecord::to("cards").key(card);
        record.payload = value;
        kafka.send(record).await;
    };
    set("c1", Some("corrected below")).await;
    for n in 0..5000 {
        let key = format!("other{n}");
        kafka
            .producer
            .send_result(FutureRecord::to("cards").key(&key).payload(r#"{"risk":0}"#))
            .unwrap();
    }
    set("c1", Some(r#"{"risk":1}"#)).await;
    set("c2", Some(r#"{"risk":2}"#)).await;
    set("c3", Some(r#"{"risk":3}"#)).await;
    set("c2", None).await;
    api.command("resume").await;
    alerts.expect(&[("a", 1), ("c", 3)]);

    set("c2", Some(r#"{"risk":4}"#)).await;
    let alert = wait_for("the new row", async || {
        kafka.pay(&[("d", "c2", 3)]).await;
        alerts
            .poll(Duration::from_millis(200))
            .ok_or_else(String::new)
    });
    assert!(text(&alert.await).starts_with(r#"{"id":"d","n":4,"#));
    set("c1", Some("not JSON")).await;
    api.fails_with(&["lookup record cards-"]).await;
}

/// The input has no keys, and its last partition no records.
#[tokio::test(flavor = "multi_thread")]
async fn repartitioned_windows_close_with_idle_upstreams_and_then_nothing_is_committed_full_only() {
    let Scene {
        alerts, kafka, api, ..
    } = &Scene::start(3).await;
    // One partition is far ahead of the other, which makes nothing late.
    for (partition, card, second) in [
        (0, "c1", 1),
        (0, "c2", 2),
        (0, "c1", 11),
        (0, "c1", 95),
        (1, "c1", 3),
        (1, "c2", 12),
    ] {
        kafka.put(partition, &payment("", card, second)).await;
    }
    let keys = [
        ("sql.idle.timeout.ms", "300"),
        ("sql.lateness.ms", "0"),
        ("sql.late.topic", "late"),
        ("tasks.max", "2"),
    ];
    api.run(&totals(1), &keys).await;
    // An idle partition advances at the clock's pace from the newest event of any partition.
    alerts.expect(&[("c1", 2), ("c2", 1), ("c1", 1), ("c2", 1), ("c1", 1)]);
    let late = payment("late", "c1", 4);
    kafka.put(0, &late).await;
    kafka.put(0, &payment("", "c3", 86_409)).await;
    alerts.expect(&[("c3", 1)]);
    assert_eq!(
        Vec::from_iter(kafka.tail("late").records(1).iter().map(text)),
        [late]
    );

    // Only transaction markers remain. If transactions continued, their records would be waiting for deletion.
    let consumer = kafka.consumer();
    wait_for("the deletion of repartition records", async || {
        let bounds = Vec::from_iter(
            (0..3).map(|p| consumer.fetch_watermarks(REPARTITION, p, WAIT).unwrap()),
        );
        let is_empty = bounds.iter().all(|(low, high)| *low > 0 && high - low <= 2);
        is_empty.then_some(()).ok_or(format!("{bounds:?}"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backlog_is_not_idle() {
    let Scene {
        alerts, kafka, api, ..
    } = &Scene::start(1).await;
    let sql = "INSERT INTO alerts SELECT card AS id, COUNT(*) AS n
        FROM TABLE(TUMBLE(TABLE payments, DESCRIPTOR(ts), INTERVAL '1' SECOND)) GROUP BY card, window_start, window_end";
    let value = payment("", "c1", 0);
    kafka.put(0, &value).await;
    // The open transaction hides the record, for longer than the window and the idle timeout.
    let mut config = kafka.config.clone();
    let producer: FutureProducer = config.set("transactional.id", "slow").create().unwrap();
    producer.init_transactions(WAIT).unwrap();
    producer.begin_transaction().unwrap();
    producer
        .send(FutureRecord::<str, _>::to("payments").payload(&value), WAIT)
        .await
        .unwrap();
    api.run(
        sql,
        &[("sql.idle.timeout.ms", "100"), ("sql.lateness.ms", "0")],
    )
    .await;
    api.metric_reaches(READ, 1.0).await;
    tokio::time::sleep(Duration::from_millis(1500)).await;
    producer.commit_transaction(WAIT).unwrap();
    alerts.expect(&[("c1", 2)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_declared_key_that_does_not_hold_is_repartitioned() {
    let Scene {
        alerts, kafka, api, ..
    } = &Scene::start(7).await;
    let keys = [("sql.key.field", "card")];
    let cards = Vec::from_iter((0..12).map(|n| format!("c{n}")));
    kafka
        .pay(&Vec::from_iter(
            cards.iter().map(|card| ("first", card.as_str(), 0)),
        ))
        .await;
    api.run(&velocity(60, 2), &keys).await;
    api.catch_up().await;

    // Java's partitioner puts the same cards elsewhere.
    let mut config = kafka.config.clone();
    let java: FutureProducer = config.set("partitioner", "murmur2").create().unwrap();
    for card in &cards {
        let value = payment("second", card, 1);
        java.send(FutureRecord::to("payments").key(card).payload(&value), WAIT)
            .await
            .unwrap();
    }
    alerts.expect(&[("second", 2); 12]);
    api.warns("repartitioned despite sql.key.field").await;

    kafka.create("by-java", 7, &[]).await;
    for (key, card) in cards.iter().zip(&cards).chain([(&cards[0], &cards[1])]) {
        java.send(
            FutureRecord::to("by-java")
                .key(key)
                .payload(&payment("", card, 0)),
            WAIT,
        )
        .await
        .unwrap();
    }
    api.run(&velocity(60, 2), &[keys[0], ("topics", "by-java")])
        .await;
    // The last record has the key of another card.
    alerts.expect(&[("", 2)]);
}
