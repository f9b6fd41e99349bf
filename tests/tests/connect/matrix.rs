//! Every Avro, Protobuf, JSON Schema, Connect and Debezium type through every sink, the partitioners, SQL and the
//! console. `tests/values/matrix.py` writes the values and checks them.

use std::process::Command;

use ottla_tests::broker::{binary, free_address};
use ottla_tests::{installed, source_path};

use super::opensearch::OpenSearch;
use super::postgres::Postgres;
use super::seaweed::{ACCESS_KEY, SECRET_KEY};
use super::worker::Worker;
use crate::registry::support::{Rest, prepare};

async fn run_matrix(arguments: &[String]) {
    // The serializers are in one environment, and pyarrow is in the other.
    let (python, reader) = (installed("python-clients"), installed("reader"));
    let mut versions = std::fs::read_dir(reader.join("lib")).expect("a virtual environment");
    let version = versions.next().expect("a Python").expect("a directory");
    let paths = [source_path(""), version.path().join("site-packages")];

    let mut broker = prepare();
    // Rules write in transactions.
    broker.set("transaction.state.log.replication.factor", "1");
    broker.set("transaction.state.log.min.isr", "1");
    let registry = Rest::on(&mut broker, "");
    registry.restart(&mut broker).await;
    let mut worker = Worker::prepare(broker.address, &[], &[]);
    worker.environment = [
        ("AWS_ACCESS_KEY_ID", ACCESS_KEY),
        ("AWS_SECRET_ACCESS_KEY", SECRET_KEY),
        ("AWS_EC2_METADATA_DISABLED", "true"),
    ]
    .map(|(name, value)| (name.into(), value.into()))
    .into();
    worker.start();
    let status = Command::new(python)
        .arg("-B")
        .arg(source_path("values/matrix.py"))
        .env("PYTHONPATH", std::env::join_paths(paths).expect("paths"))
        .arg(format!("--ottla={}", binary().display()))
        .arg(format!("--broker={}", broker.address))
        .arg(format!("--registry=http://{}", registry.0))
        .arg(format!("--worker=http://{}", worker.rest))
        .arg(format!("--console-address={}", free_address()))
        .args(arguments)
        .status();
    assert!(status.expect("python starts").success());
    assert_eq!(worker.stop(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn debezium_types_are_exact_or_refused_in_the_main_places() {
    let places = "--places=parquet,webhook,sql,produce,time-partitioner,splunk-time,sql-time";
    run_matrix(&["--families=connect-avro".into(), places.into()]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_type_is_exact_or_refused_everywhere_full_only() {
    // Its indexes have the names of the topics.
    let (search, postgres) = (OpenSearch::start_private(&[]), Postgres::start());
    run_matrix(&[
        format!("--opensearch={}", search.url()),
        format!("--postgres-port={}", postgres.address().port()),
        format!("--database={}", postgres.database),
    ])
    .await;
}
