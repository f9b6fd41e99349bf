//! From confluent-kafka's serializers, through the registry role and the S3 sink, to fastavro, pyarrow and DuckDB.
//! `tests/lake/` has the streams and the checks.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use ottla_tests::broker::{Broker, binary};
use ottla_tests::{installed, source_path, within};

use super::audit::{verify, wait_for_manifests};
use super::aws::Moto;
use super::changes::gate::Gate;
use super::parquet::download;
use super::seaweed::{ACCESS_KEY, SECRET_KEY, Seaweed, run};
use super::worker::Worker;

/// Of each topic.
const RECORDS: i64 = 150;
const POLL: Duration = Duration::from_millis(50);

/// `STREAM-FORMAT-COMPATIBILITY`, which is also the connector's directory, and further keys.
const SINKS: &[(&str, &str)] = &[
    (
        "payments-avro-NONE",
        "store.kafka.keys=true\nstore.kafka.headers=true",
    ),
    (
        "payments-avro-BACKWARD",
        "avro.codec=snappy\nenhanced.avro.schema.support=true",
    ),
    ("payments-avro-FORWARD", "avro.codec=deflate"),
    ("payments-parquet-NONE", "ottla.column.types=logical"),
    ("payments-parquet-FULL", "ottla.column.types=logical"),
    ("payments-parquet-FORWARD", "ottla.column.types=logical"),
    ("payments-json-NONE", ""),
    ("changes-avro-NONE", "avro.codec=zstandard"),
    ("changes-parquet-BACKWARD", ""),
    ("changes-json-NONE", ""),
    ("changes-aiven-NONE", "avro.codec=deflate"),
    ("unwrapped-avro-BACKWARD", UNWRAP),
    ("unwrapped-parquet-NONE", UNWRAP),
    ("unwrapped-json-NONE", UNWRAP),
    ("clicks-avro-NONE", ""),
    ("clicks-parquet-BACKWARD", ""),
    ("clicks-json-NONE", ""),
    ("signups-avro-BACKWARD", ""),
    ("signups-parquet-NONE", ""),
    ("signups-json-NONE", ""),
];
const UNWRAP: &str = "transforms=unwrap\ntransforms.unwrap.type=io.debezium.transforms.ExtractNewRecordState\n\
                      transforms.unwrap.delete.tombstone.handling.mode=rewrite\ntransforms.unwrap.add.fields=op,source.lsn";

/// A broker with the registry role.
pub struct Node {
    pub broker: Broker,
    pub registry: String,
}

impl Node {
    pub async fn start() -> Node {
        let (broker, rest) = crate::registry::support::start("").await;
        let registry = format!("http://{}", rest.0);
        Node { broker, registry }
    }

    /// Runs `tests/lake/produce.py`.
    pub fn produce(&self, command: &str, records: i64) {
        let (script, broker) = (
            source_path("lake/produce.py"),
            self.broker.address.to_string(),
        );
        let arguments = [
            "-B",
            text(&script),
            &broker,
            &self.registry,
            command,
            &records.to_string(),
        ];
        run(&installed("python-clients"), &arguments);
    }
}

fn text(path: &Path) -> &str {
    path.to_str().expect("UTF-8")
}

fn topic(sink: &str) -> &str {
    match sink.split('-').next().expect("a stream") {
        "unwrapped" => "changes",
        topic => topic,
    }
}

fn connector(name: &str, registry: &str, endpoint: &str, bucket: &str) -> String {
    let (topic, parts) = (topic(name), Vec::from_iter(name.split('-')));
    let converter = match topic {
        "clicks" => "protobuf.ProtobufConverter",
        "signups" => "json.JsonSchemaConverter",
        _ => "avro.AvroConverter",
    };
    let confluent = |format: &str| {
        format!(
            "connector.class=io.confluent.connect.s3.S3SinkConnector\ns3.bucket.name={bucket}\ns3.region=us-east-1\n\
             store.url={endpoint}\ntopics.dir={name}\nformat.class=io.confluent.connect.s3.format.{format}\n\
             schema.compatibility={}\nflush.size=20\nottla.rotate.idle.ms=1000\nbehavior.on.null.values=ignore",
            parts[2]
        )
    };
    let sink = match parts[1] {
        "avro" => confluent("avro.AvroFormat"),
        "parquet" => confluent("parquet.ParquetFormat"),
        "json" => confluent("json.JsonFormat"),
        _ => format!(
            "connector.class=io.aiven.kafka.connect.s3.AivenKafkaConnectS3SinkConnector\naws.s3.bucket.name={bucket}\n\
             aws.s3.region=us-east-1\naws.s3.endpoint={endpoint}\naws.s3.prefix={name}/\nfile.max.records=4\n\
             format.output.type=avro\nformat.output.fields=key,value,offset,timestamp,headers"
        ),
    };
    format!(
        "name={name}\ntopics={topic}\n{sink}\naws.access.key.id={ACCESS_KEY}\naws.secret.access.key={SECRET_KEY}\n\
         key.converter=io.confluent.connect.avro.AvroConverter\nkey.converter.schema.registry.url={registry}\n\
         value.converter=io.confluent.connect.{converter}\nvalue.converter.schema.registry.url={registry}\n\
         ottla.audit.enable=true\n"
    )
}

/// Deletes and returns the objects that no manifest names yet. The next worker must build them again.
fn take_unfinished(seaweed: &Seaweed) -> Vec<(String, Vec<u8>)> {
    let keys = seaweed.list().into_iter();
    let (manifests, mut objects): (Vec<_>, Vec<_>) =
        keys.partition(|key| key.contains("/_manifests/"));
    for key in manifests {
        let (directory, _) = key.split_once("_manifests/").expect("a manifest");
        let manifest = String::from_utf8(seaweed.read(&key)).expect("text");
        objects.retain(|key| {
            !key.strip_prefix(directory)
                .is_some_and(|name| manifest.contains(name))
        });
    }
    let take = |key: String| {
        let bytes = seaweed.read(&key);
        seaweed.delete(&key);
        (key, bytes)
    };
    objects.into_iter().map(take).collect()
}

/// Saves the output of `ottla connector table` as `NAME.sql`.
fn save_table(name: &str, connector: &str, directory: &Path) {
    let file = directory.join(name).with_extension("properties");
    std::fs::write(&file, connector).expect("a file");
    let arguments = ["--replace", "--partitions=1", text(&file)];
    let sql = table(&arguments).unwrap_or_else(|error| panic!("{name}: {error}"));
    std::fs::write(file.with_extension("sql"), sql).expect("a file");
}

fn table(arguments: &[&str]) -> Result<String, String> {
    let mut command = Command::new(binary());
    command.args(["connector", "table"]).args(arguments).envs([
        ("AWS_ACCESS_KEY_ID", "dummy"),
        ("AWS_SECRET_ACCESS_KEY", "dummy"),
        ("AWS_EC2_METADATA_DISABLED", "true"),
        ("SSL_CERT_FILE", "/dev/null"),
    ]);
    let output = command.output().expect("ottla runs");
    let [out, error] =
        [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).expect("text"));
    output.status.success().then_some(out).ok_or(error)
}

#[test]
fn a_table_comes_from_the_glue_registry_of_the_worker() {
    let (moto, directory) = (Moto::start(), tempfile::tempdir().expect("a directory"));
    let (script, port) = (source_path("aws/glue.py"), moto.address.port().to_string());
    let schema = r#"{"type":"record","name":"Row","fields":[{"name":"n","type":"long"}]}"#;
    run(
        &installed("moto").join("bin/python"),
        &[text(&script), &port, schema],
    );
    let [sink, worker] = ["sink", "worker"].map(|name| directory.path().join(name));
    let keys = "name=c\nconnector.class=S3Sink\ntopics=t\ns3.bucket.name=b\nflush.size=1\nformat.class=AvroFormat";
    std::fs::write(&sink, keys).expect("a file");
    let keys = format!(
        "value.converter=AWSKafkaAvroConverter\nvalue.converter.endpoint=http://{}\n\
         value.converter.region=eu-west-1\nvalue.converter.registry.name=shop",
        moto.address
    );
    std::fs::write(&worker, keys).expect("a file");
    let arguments = [
        text(&sink),
        "--worker-config",
        text(&worker),
        "--subject=other",
    ];
    assert!(
        table(&arguments[..1])
            .unwrap_err()
            .contains("--worker-config")
    );
    assert!(table(&arguments[..3]).unwrap().contains("`n` bigint"));
    assert!(
        table(&arguments)
            .unwrap_err()
            .contains("no subject \"other\"")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_get_what_was_produced_across_a_schema_change_and_kills_full_only() {
    let python = installed("reader").join("bin/python");
    installed("python-clients");
    within(400, "the lake", async {
        let (node, seaweed) = (Node::start().await, Seaweed::start());
        let gate = Gate::start(seaweed.address()).await;
        node.produce("streams", RECORDS);
        let configure = |&(name, more): &(&str, &str)| {
            connector(name, &node.registry, &gate.url(), &seaweed.bucket) + more
        };
        let connectors: Vec<_> = SINKS.iter().map(configure).collect();
        let mut worker = Worker::prepare(node.broker.address, &[], &connectors);
        let mut deleted = Vec::new();
        // The worker is killed while every connector has a plan whose objects exist and whose manifest does not.
        for manifest in ["/00000000000000000001.json", "/00000000000000000004.json"] {
            gate.hold(Some(manifest));
            worker.start();
            while gate.waiting() < SINKS.len() {
                assert!(
                    !worker.log().contains("\"message\":\"task "),
                    "a task failed"
                );
                tokio::time::sleep(POLL).await;
            }
            worker.kill9();
            while gate.waiting() > 0 {
                tokio::time::sleep(POLL).await;
            }
            // After the second kill the objects stay, and the worker must recognise them.
            if deleted.is_empty() {
                deleted = take_unfinished(&seaweed);
                assert!(deleted.len() >= SINKS.len());
            }
        }
        gate.hold(None);
        worker.start();
        for (name, _) in SINKS {
            wait_for_manifests(&seaweed, name, topic(name), 0, RECORDS).await;
        }
        assert_eq!(worker.stop(), 0);
        for (key, bytes) in &deleted {
            assert!(
                seaweed.read(key) == *bytes,
                "{key} differs after the replay"
            );
        }

        let copy = tempfile::tempdir().expect("a directory");
        download(&seaweed, copy.path());
        let bucket = copy.path().join(&seaweed.bucket);
        for ((name, _), connector) in SINKS.iter().zip(&connectors) {
            let verified = verify(text(&bucket.join(name)), &seaweed, &[]);
            assert_eq!(verified.code, 0, "{name}: {verified}");
            assert_eq!(verified.row(topic(name), 0).offsets, (0, RECORDS - 1));
            let tabular = connector.replace("store.kafka.", "#") + "\nfile.compression.type=none";
            save_table(name, &tabular, &bucket);
        }
        let script = source_path("lake/verify.py");
        run(
            &python,
            &["-B", text(&script), text(&bucket), &RECORDS.to_string()],
        );

        let (key, bytes) = deleted
            .iter_mut()
            .find(|(key, _)| key.ends_with(".avro"))
            .expect("an Avro object");
        let (name, object) = key.split_once('/').expect("a directory");
        *bytes.last_mut().expect("a sync marker") ^= 1;
        seaweed.overwrite(key, bytes);
        let verified = verify(&seaweed.target(name), &seaweed, &[]);
        assert!(
            verified.code == 1 && verified.text.contains(object),
            "{verified}"
        );
    })
    .await;
}
