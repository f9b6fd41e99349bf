//! What the server cannot take now is written later; what it never takes is a dead letter, however much there is of it.

use std::time::Duration;

use ottla_tests::broker::Broker;
use ottla_tests::client::Connection;
use ottla_tests::within;

use super::opensearch::{OpenSearch, installed};
use super::search::{DEAD, NOON_MS, connector, produce, start, topic, wait_until};

const WAIT: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread")]
async fn a_full_cluster_and_a_closed_index_cost_no_record_full_only() {
    installed();
    within(240, "the server's trouble", async {
        let broker = Broker::start().await;
        let search = OpenSearch::start_private(&["cluster.max_shards_per_node=1"]);
        let value = |n| (Some(n), Some(r#"{"n":1}"#), NOON_MS);
        topic(broker.address, "audit", &[value("a"), value("b")]).await;
        // Who tolerates errors and keeps no dead letters would lose all that is called bad.
        let more = "errors.tolerance=all\nindex.name=audit-%{+YYYY.MM.dd}\n";
        let file = connector("audit", "audit", &search.url(), more);
        let mut worker = start(&broker, &[file]);
        let said = |text: &str| worker.log().contains(text);
        wait_until("the limit is met", || said("this action would add [2] total")).await;
        let delivered = "ottla_connect_task_delivered_timestamp_seconds{connector=\"audit\",task=\"0\"}";
        let none = format!("{delivered} 0\n");
        assert!(worker.metrics().contains(&none), "{}", worker.metrics());
        let settings = r#"{"persistent":{"cluster.max_shards_per_node":1000}}"#;
        let (status, answer) = search.ask("PUT", "/_cluster/settings", settings).expect("an answer");
        assert_eq!(status, 200, "{answer}");
        let index = "audit-2026.03.01";
        search.wait_for(index, 2, WAIT).await;
        let all = format!("{delivered} {}\n", NOON_MS / 1000);
        wait_until("what is delivered has a time", || worker.metrics().contains(&all)).await;

        let (status, _) = search.ask("POST", &format!("/{index}/_close"), "").expect("an answer");
        assert_eq!(status, 200);
        let mut connection = Connection::open(broker.address).await.expect("a connection");
        produce(&mut connection, "audit", &[value("c")]).await;
        wait_until("the index is closed", || said("index_closed_exception")).await;
        let (status, _) = search.ask("POST", &format!("/{index}/_open"), "").expect("an answer");
        assert_eq!(status, 200);
        search.wait_for(index, 3, WAIT).await;
        let skipped = "kafka_connect_task_error_metrics_total_records_skipped{connector=\"audit\",task=\"0\"} 0\n";
        assert!(worker.metrics().contains(skipped), "{}", worker.metrics());
        assert_eq!(worker.stop(), 0, "{}", worker.log());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_requests_that_infer_different_types_lose_no_record() {
    const FIELDS: u64 = 20;
    installed();
    within(240, "a race of dynamic mapping", async {
        let broker = Broker::start().await;
        let search = OpenSearch::start();
        // Each type accepts the other's value once it is mapped. The last document conflicts with itself.
        let mut values = Vec::from_iter((0..FIELDS).flat_map(|n| ["908", "7.5"].map(|v| format!(r#"{{"f{n}":{v}}}"#))));
        values.push(r#"{"mixed":[1,"a"]}"#.into());
        let records = Vec::from_iter(values.iter().map(|value| (None, Some(value.as_str()), NOON_MS)));
        topic(broker.address, "raced", &records).await;
        let more = format!("{DEAD}key.ignore=true\nbatch.size=1\nmax.in.flight.requests=4\n");
        let mut worker = start(&broker, &[connector("raced", "raced", &search.url(), &more)]);
        search.wait_for("raced", 2 * FIELDS, WAIT).await;
        let skipped = "kafka_connect_task_error_metrics_total_records_skipped{connector=\"raced\",task=\"0\"} 1\n";
        wait_until("one record is skipped", || worker.metrics().contains(skipped)).await;
        assert_eq!(worker.stop(), 0, "{}", worker.log());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn many_refused_documents_become_letters_together() {
    const REFUSED: usize = 20_000;
    const TOGETHER: usize = 2000;
    installed();
    within(240, "many dead letters", async {
        let broker = Broker::start().await;
        let search = OpenSearch::start();
        let mapping = r#"{"mappings":{"properties":{"n":{"type":"long"}}}}"#;
        let (status, answer) = search.ask("PUT", "/refused", mapping).expect("an answer");
        assert_eq!(status, 200, "{answer}");
        let records = [(Some("k"), Some(r#"{"n":"no number"}"#), NOON_MS); TOGETHER];
        topic(broker.address, "refused", &records).await;
        let mut connection = Connection::open(broker.address).await.expect("a connection");
        for _ in 1..REFUSED / TOGETHER {
            produce(&mut connection, "refused", &records).await;
        }
        let more = format!("{DEAD}ottla.max.consecutive.rejections=0\n");
        let mut worker = start(&broker, &[connector("refused", "refused", &search.url(), &more)]);
        // One at a time they would take minutes.
        let letters = format!(
            "kafka_connect_task_error_metrics_deadletterqueue_produce_requests{{connector=\"refused\",task=\"0\"}} {REFUSED}\n"
        );
        wait_until("all are dead letters", || worker.metrics().contains(&letters)).await;
        let end = connection.list_offset("dead", 0, -1).await.expect("an offset");
        assert_eq!(end.offset, REFUSED as i64);
        assert_eq!(worker.stop(), 0, "{}", worker.log());
    })
    .await;
}
