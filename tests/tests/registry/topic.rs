//! Compaction, outages, and topics that are misconfigured or replaced.

use ottla_tests::broker::{Broker, free_address};
use ottla_tests::cluster::{Cluster, wait_for};
use ottla_tests::http;

use super::support::{
    COMPACT, Rest, TOPIC, configure, create_topic, prepare, produce, read_topic, records, start,
};
use crate::connect::recovery::{back_up, restore};

const IMPATIENT: &str = "kafkastore.timeout.ms=300";
const INT: &str = r#"{"schema": "\"int\""}"#;

#[tokio::test]
async fn a_deleted_id_is_not_reused_after_compaction_and_a_restart() {
    let (mut broker, rest) = start("").await;
    // Neither reads nor refused writes create the topic.
    rest.script("GET /subjects -> []\nDELETE /subjects/a -> !40401")
        .await;
    let eager = [
        COMPACT,
        ("min.cleanable.dirty.ratio", "0"),
        ("segment.ms", "1"),
        ("delete.retention.ms", "0"),
    ];
    create_topic(&broker, 1, &eager).await;
    let legacy = r#"{"subject":"a","version":1,"magic":0,"keytype":"SCHEMA"} = {"id":7,<"int">}"#;
    produce(&[broker.address], records(legacy)).await;
    rest.script(
        r#"POST /subjects/a/versions {<"long">} -> {"id": 8}
        DELETE /subjects/a -> [1, 2]
        DELETE /subjects/a?permanent=true -> [1, 2]"#,
    )
    .await;
    wait_for("compaction", async || {
        produce(
            &[broker.address],
            records(r#"{"keytype":"NOOP","magic":0}"#),
        )
        .await;
        let mut left = read_topic(&[broker.address]).await;
        left.retain(|(key, _)| !key.contains("NOOP"));
        left.is_empty().then_some(()).ok_or(format!("{left:?}"))
    })
    .await;
    rest.restart(&mut broker).await;
    rest.script(r#"POST /subjects/a/versions {<"string">} -> {"id": 9}"#)
        .await;
}

#[tokio::test]
async fn an_outage_serves_known_schemas_and_never_says_not_found() {
    let (mut store, mut broker, metrics) = (Broker::start().await, prepare(), free_address());
    broker.set("ottla.metrics.listener", &metrics.to_string());
    let rest = Rest::on(
        &mut broker,
        &format!(
            "{IMPATIENT}\nkafkastore.bootstrap.servers=PLAINTEXT://{}",
            store.address
        ),
    );
    rest.restart(&mut broker).await;
    rest.until("POST /subjects/a/versions", INT, r#""id":1"#)
        .await;
    Rest(metrics)
        .until("GET /metrics", "", r"\nottla_registry_ready 1")
        .await;
    let (scraped, page) = (
        http::get(metrics, "/metrics").await.unwrap().body,
        std::fs::read_to_string(ottla_tests::source_path("../docs/reference/metrics.md")).unwrap(),
    );
    let exported: Vec<&str> = scraped
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE ottla_registry_"))
        .collect();
    assert_eq!(exported.len(), page.matches("| `ottla_registry_").count());
    assert!(
        exported
            .iter()
            .all(|metric| page.contains(&metric.replace(' ', "` | "))),
        "{exported:?}"
    );

    store.kill9();
    Rest(metrics)
        .until("GET /metrics", "", r"\nottla_registry_ready 0")
        .await;
    rest.script(
        r#"GET /health -> {}
        GET /schemas/ids/1 -> {<"int">}
        POST /subjects/a/versions {<"int">} -> {"id": 1}
        GET /schemas/ids/2 -> !50001 _schemas
        GET /subjects/b/versions -> !50001
        POST /compatibility/subjects/b/versions {<"int">} -> !50001
        DELETE /subjects/a -> !50001"#,
    )
    .await;
    broker.terminate().await;
    broker.restart().await;
    rest.until("GET /subjects", "", "50001").await;
    rest.script("GET /health -> !503").await;
    store.restart().await;
    rest.until("GET /schemas/ids/2", "", "40403").await;
    rest.script(r#"GET /subjects -> ["a"]"#).await;
}

#[tokio::test]
async fn a_misconfigured_deleted_or_recreated_topic_is_reported() {
    let (broker, rest) = start(IMPATIENT).await;
    let mut connection = create_topic(&broker, 2, &[COMPACT]).await;
    rest.until("GET /schemas/ids/1", "", "2 partitions").await;
    connection.delete_topic(TOPIC).await.unwrap();

    create_topic(&broker, 1, &[]).await;
    rest.until(
        "POST /subjects/a/versions",
        INT,
        "Set cleanup.policy=compact",
    )
    .await;
    connection
        .alter_topic(TOPIC, COMPACT.0, COMPACT.1)
        .await
        .unwrap();
    rest.until("POST /subjects/a/versions", INT, r#""id":1"#)
        .await;

    connection.delete_topic(TOPIC).await.unwrap();
    rest.until("POST /subjects/b/versions", INT, "was deleted")
        .await;
    rest.script(r#"GET /schemas/ids/1 -> {<"int">}"#).await;
    create_topic(&broker, 1, &[COMPACT]).await;
    rest.until("POST /subjects/b/versions", INT, r#""id":2"#)
        .await;
    rest.script(r#"GET /subjects -> ["b"]"#).await;
}

#[tokio::test]
async fn the_default_listener_waits_for_its_port() {
    let (mut broker, address) = (prepare(), free_address());
    let taken = std::net::TcpListener::bind(address).unwrap();
    configure(&mut broker, &format!("\u{feff}port={}", address.port()));
    broker.restart().await;
    wait_for("the error and the banner", async || {
        let log = broker.log();
        (log.contains("cannot listen") && log.contains(&format!("registry http://{address}")))
            .then_some(())
            .ok_or(log)
    })
    .await;
    drop(taken);
    Rest(address).until("GET /subjects", "", "[]").await;
}

#[tokio::test]
async fn nodes_agree_after_the_topic_is_restored_and_grows_again() {
    let mut store = Broker::start().await;
    let servers = format!("kafkastore.bootstrap.servers={}", store.address);
    let ((_broker, rest), (paused, other)) = (start(&servers).await, start(&servers).await);
    let backup = store.data().with_file_name("backup");
    rest.script(r#"POST /subjects/a/versions {<"int">} -> {"id": 1}"#)
        .await;
    store.snapshot(&backup);
    rest.script(r#"POST /subjects/lost/versions {<"long">} -> {"id": 2}"#)
        .await;
    other.until("GET /subjects", "", "lost").await;
    paused.pause();
    store.kill9();
    store.restore(&backup);
    store.restart().await;
    rest.script(r#"POST /subjects/b/versions {<"null">} -> {"id": 3}"#)
        .await;
    paused.resume();
    other
        .script(
            r#"GET /schemas/ids/3 -> {<"null">}
        GET /subjects -> ["a", "b"]"#,
        )
        .await;
    assert!(paused.log().contains("schemas may be lost"));
}

#[tokio::test]
async fn a_restarted_registry_does_not_reuse_the_ids_that_a_recovery_lost() {
    let (mut broker, rest) = start("").await;
    let register = async |name: &str| {
        let (path, body) = (
            format!("POST /subjects/{name}/versions"),
            INT.replace("int", name),
        );
        let (_, response) = rest.send(&path, body.as_bytes()).await.unwrap();
        response["id"].as_i64().expect("an id")
    };
    assert_eq!(register("int").await, 1);
    back_up(&broker);
    assert_eq!(register("long").await, 2);
    restore(&mut broker).await;
    rest.until("GET /health", "", "healthy").await;
    // A write without a schema must store the gap too.
    rest.script(r#"PUT /config {"compatibility": "FULL"} -> {}"#)
        .await;
    rest.restart(&mut broker).await;
    let id = register("string").await;
    assert!(id > 100_000, "{id}");
    assert_eq!(register("bytes").await, id + 1);
    rest.script(
        r#"GET /schemas/ids/2 -> !40403
        PUT /mode/long {"mode": "IMPORT"} -> {}
        POST /subjects/long/versions {<"long">, "id": 2} -> {"id": 2}"#,
    )
    .await;
    assert!(broker.log().contains("Ids above 1 may have been lost"));
}

#[tokio::test]
async fn ids_are_not_reused_after_the_only_replica_rejoins_from_a_backup_full_only() {
    let mut cluster = Cluster::prepare(&[]);
    let rest = Rest::on(cluster.node(1), "kafkastore.topic.replication.factor=1");
    cluster.spawn_all();
    cluster.wait_until_whole().await;
    let register = async |name: &str| {
        rest.until("GET /health", "", "healthy").await;
        let (path, body) = (
            format!("POST /subjects/{name}/versions"),
            INT.replace("int", name),
        );
        rest.send(&path, body.as_bytes()).await.unwrap().1["id"]
            .as_i64()
            .expect("an id")
    };
    assert_eq!(register("int").await, 1);
    let leader = cluster.leader(1, TOPIC, 0).await;
    let node = cluster.node(leader);
    back_up(node);
    assert_eq!(register("long").await, 2);
    node.kill9();
    node.restore(&node.data().with_file_name("backup"));
    node.recover("rejoin", &[]);
    node.restart().await;
    rest.restart(cluster.node(1)).await;
    let id = register("string").await;
    assert!(id > 100_000, "{id}");
}

#[tokio::test]
async fn an_application_topic_raises_the_alert_without_flooding_the_log() {
    let (mut broker, metrics) = (prepare(), free_address());
    broker.set("ottla.metrics.listener", &metrics.to_string());
    let rest = Rest::on(&mut broker, "");
    rest.restart(&mut broker).await;
    create_topic(&broker, 1, &[]).await;
    produce(&[broker.address], records(&"key = value\n".repeat(1000))).await;
    for metric in ["skipped_records_total 1000", "ready 0"] {
        Rest(metrics)
            .until("GET /metrics", "", &format!(r"\nottla_registry_{metric}"))
            .await;
    }
    assert_eq!(broker.log().matches("skips the record").count(), 103);
}
