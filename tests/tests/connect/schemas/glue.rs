//! AWS Glue's converter against moto.

use std::io::Read;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use flate2::Compression;
use flate2::read::ZlibEncoder;
use ottla_tests::broker::{Broker, binary};
use ottla_tests::{installed, source_path};
use serde_json::{Value, json};
use uuid::Uuid;

use super::mock::{NUMBER, Registry, long, number};
use super::{Hook, converter, topic, until, waits_with};
use crate::connect::aws::Moto;
use crate::connect::scripted::serve;
use crate::connect::worker::Worker;

pub const GLUE: &str = "com.amazonaws.services.schemaregistry.kafkaconnect.AWSKafkaAvroConverter";

const KEYS: [(&str, &str); 3] = [
    ("AWS_ACCESS_KEY_ID", "dummy"),
    ("AWS_SECRET_ACCESS_KEY", "dummy"),
    ("AWS_EC2_METADATA_DISABLED", "true"),
];

#[tokio::test(flavor = "multi_thread")]
async fn plain_compressed_and_secondary_records_are_read() {
    let (moto, registry, hook) = (Moto::start(), Registry::start(), Hook::start());
    let output = Command::new(installed("moto").join("bin/python"))
        .arg(source_path("aws/glue.py"))
        .args([&moto.address.port().to_string(), NUMBER])
        .env("AWS_EC2_METADATA_DISABLED", "true")
        .output()
        .unwrap();
    let id =
        Uuid::try_parse_ascii(output.stdout.trim_ascii()).unwrap_or_else(|_| panic!("{output:?}"));
    let framed = |compression, id: Uuid, payload: &[u8]| {
        [&[3, compression][..], id.as_bytes(), payload].concat()
    };
    let mut compressed = Vec::new();
    ZlibEncoder::new(&long(2)[..], Compression::fast())
        .read_to_end(&mut compressed)
        .unwrap();
    let unknown = Uuid::new_v4();
    let values = vec![
        framed(0, id, &long(1)),
        framed(0, unknown, &[0]),
        framed(5, id, &compressed),
        number(1, 3),
    ];
    let broker = Broker::start().await;
    topic(&broker, "t", &[values]).await;
    let denying = serve(|_| Some((400, r#"{"__type":"AccessDeniedException"}"#.into())));
    let files = [("c", moto.address), ("denied", denying)].map(|(name, address)| {
        let keys = format!(
            "endpoint=http://{address} region=eu-west-1 registry.name=shop avroRecordType=GENERIC_RECORD \
             assumeRoleArn=arn:aws:iam::123456789012:role/reader \
             secondaryDeserializer=io.confluent.kafka.serializers.KafkaAvroDeserializer"
        );
        hook.connector(name, "t", &(converter(GLUE, &registry.url, &keys) + "errors.tolerance=all\nerrors.log.enable=true"))
    });
    let mut worker = Worker::prepare(broker.address, &[("ottla.connect.strict", "true")], &files);
    worker.environment = KEYS.map(|(name, value)| (name.into(), value.into())).into();
    let endpoint = format!("http://{}", moto.address);
    (worker.environment).push(("AWS_ENDPOINT_URL".into(), endpoint));
    worker.start();
    waits_with(&worker, "denied", "AccessDeniedException").await;
    assert_eq!(
        hook.bodies(3).await,
        [r#"{"n":1}"#, r#"{"n":2}"#, r#"{"n":3}"#]
    );
    assert!(worker.log().contains(&format!(
        "{unknown}: The registry does not have this schema"
    )));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_denial_fails_the_status_command_until_it_ends_full_only() {
    let (broker, hook) = (Broker::start().await, Hook::start());
    let record = [&[3, 0][..], Uuid::nil().as_bytes(), &long(1)].concat();
    topic(&broker, "t", &[vec![record]]).await;
    let is_allowed = Arc::new(AtomicBool::new(false));
    let allows = is_allowed.clone();
    let glue = serve(move |_| {
        let version = json!({"SchemaDefinition": NUMBER, "DataFormat": "AVRO", "VersionNumber": 1});
        Some(match allows.load(Ordering::Relaxed) {
            true => (200, version.to_string()),
            false => (400, r#"{"__type":"AccessDeniedException"}"#.into()),
        })
    });
    let keys = converter(
        GLUE,
        "",
        &format!("endpoint=http://{glue} region=eu-west-1"),
    );
    let mut worker = Worker::prepare(broker.address, &[], &[hook.connector("c", "t", &keys)]);
    worker.environment = KEYS.map(|(name, value)| (name.into(), value.into())).into();
    worker.start();
    waits_with(&worker, "c", "AccessDeniedException").await;
    let status = || {
        let url = format!("http://{}", worker.rest);
        let arguments = ["connector", "status", "c", "--url", &url];
        Command::new(binary()).args(arguments).output().unwrap()
    };
    until("the command fails", || status().status.code() == Some(1)).await;
    let text = String::from_utf8(status().stdout).unwrap();
    assert!(text.contains("AccessDeniedException"), "{text}");
    is_allowed.store(true, Ordering::Relaxed);
    assert_eq!(hook.bodies(1).await, [r#"{"n":1}"#]);
    until("the command succeeds", || status().status.success()).await;
}

#[test]
fn a_table_has_the_columns_of_available_versions_only() {
    let statuses = ["AVAILABLE", "FAILURE", "DELETING", "AVAILABLE", "PENDING"];
    let glue = serve(move |request| {
        let request: Value = request.body.parse().unwrap();
        let number = request["SchemaVersionNumber"]["VersionNumber"].as_u64();
        let number = number.map_or(statuses.len(), |number| number as usize);
        let field =
            json!({"name": format!("v{number}"), "type": ["null", "long"], "default": null});
        let schema = json!({"type": "record", "name": "R", "fields": [field]});
        let version = json!({"SchemaDefinition": schema.to_string(), "DataFormat": "AVRO", "VersionNumber": number,
            "Status": statuses[number - 1]});
        Some((200, version.to_string()))
    });
    let file = tempfile::Builder::new()
        .suffix(".properties")
        .tempfile()
        .unwrap();
    let sink = "name=c\ntopics=t\nconnector.class=io.confluent.connect.s3.S3SinkConnector\ns3.bucket.name=lake\n\
        flush.size=1\nstorage.class=io.confluent.connect.s3.storage.S3Storage\n\
        format.class=io.confluent.connect.s3.format.parquet.ParquetFormat\n";
    let keys = converter(
        GLUE,
        "",
        &format!("endpoint=http://{glue} region=eu-west-1"),
    );
    std::fs::write(&file, format!("{sink}store.url=http://{glue}\n{keys}")).unwrap();
    let output = Command::new(binary())
        .args(["connector", "table"])
        .arg(file.path())
        .envs(KEYS)
        .output()
        .unwrap();
    let statement = String::from_utf8_lossy(&output.stdout);
    let columns = (1..=5).filter(|number| statement.contains(&format!("`v{number}`")));
    assert_eq!(Vec::from_iter(columns), [1, 4], "{output:?}");
}
