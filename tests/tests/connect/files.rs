//! Files as users have them: they run, and `ottla connector validate` says what is wrong with others.

use std::process::Command;
use std::time::Duration;

use ottla_tests::broker::{Broker, binary};
use ottla_tests::within;

use super::opensearch::{OpenSearch, installed};
use super::search::{NOON_MS, topic};
use super::seaweed::{ACCESS_KEY, SECRET_KEY, Seaweed};
use super::sinks::objects;
use super::worker::Worker;

const WAIT: Duration = Duration::from_secs(60);

pub fn validate(text: &str) -> (bool, String) {
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    std::fs::write(file.path(), text).expect("a file");
    let output = Command::new(binary())
        .args(["connector", "validate"])
        .arg(file.path())
        .output();
    let output = output.expect("ottla runs");
    let name = format!("{}: ", file.path().display());
    let text = String::from_utf8_lossy(&output.stdout).replace(&name, "");
    let errors = String::from_utf8_lossy(&output.stderr).into_owned();
    (output.status.success(), text + &errors)
}

/// As their makers' documentation shows them.
const CONFLUENT_S3: &str = "name=s3-sink\nconnector.class=io.confluent.connect.s3.S3SinkConnector\ntasks.max=1\n\
    topics=s3_topic\ns3.region=us-west-2\ns3.bucket.name=confluent-kafka-connect-s3-testing\n\
    s3.part.size=5242880\nflush.size=3\nstorage.class=io.confluent.connect.s3.storage.S3Storage\n\
    format.class=io.confluent.connect.s3.format.json.JsonFormat\n\
    partitioner.class=io.confluent.connect.storage.partitioner.DefaultPartitioner\n\
    schema.compatibility=NONE\n";
const AIVEN_S3: &str = "name=aiven-s3\nconnector.class=io.aiven.kafka.connect.s3.AivenKafkaConnectS3SinkConnector\n\
    key.converter=org.apache.kafka.connect.converters.ByteArrayConverter\n\
    value.converter=org.apache.kafka.connect.converters.ByteArrayConverter\ntasks.max=1\n\
    topics=some-topic\naws.access.key.id=YOUR_AWS_ACCESS_KEY\naws.secret.access.key=YOUR_SECRET\n\
    aws.s3.bucket.name=my-bucket\naws.s3.region=eu-central-1\nfile.compression.type=gzip\n\
    format.output.fields=key,value,offset,timestamp\n\
    file.name.template={{topic}}-{{partition}}-{{start_offset:padding=true}}.gz\n";
const MSK: &str = r#"{"connectorName":"msk","kafkaConnectVersion":"2.7.1","capacity":{"provisionedCapacity":{}},
    "connectorConfiguration":{"connector.class":"io.confluent.connect.s3.S3SinkConnector",
    "s3.region":"us-east-1","format.class":"io.confluent.connect.s3.format.json.JsonFormat",
    "flush.size":"1","schema.compatibility":"NONE","tasks.max":"2","topics":"t",
    "partitioner.class":"io.confluent.connect.storage.partitioner.DefaultPartitioner",
    "storage.class":"io.confluent.connect.s3.storage.S3Storage","s3.bucket.name":"bucket"}}"#;
const CONFLUENT_SEARCH: &str = "name=es-sink\n\
    connector.class=io.confluent.connect.elasticsearch.ElasticsearchSinkConnector\n\
    tasks.max=1\ntopics=test-elasticsearch-sink\nkey.ignore=true\nconnection.url=http://localhost:9200\n\
    type.name=kafka-connect\n";
const AIVEN_SEARCH: &str = r#"{"name":"os-sink","connector.class":"io.aiven.kafka.connect.opensearch.OpensearchSinkConnector",
    "topics":"t","connection.url":"https://os.example.com:9200","connection.username":"u",
    "connection.password":"p","type.name":"t","tasks.max":"1","key.ignore":"true",
    "key.ignore.id.strategy":"record.key","value.converter":"org.apache.kafka.connect.json.JsonConverter",
    "value.converter.schemas.enable":"false","schema.ignore":"true","behavior.on.version.conflict":"ignore"}"#;

/// What files of Confluent's platform have besides.
const CONFLUENT_MORE: &str = "confluent.license=\nconfluent.topic.bootstrap.servers=broker:9092\n\
    confluent.topic.replication.factor=1\ntombstone.encoded.partition=tombstone\nallow.optional.map.keys=true\n\
    keys.format.class=io.confluent.connect.s3.format.avro.AvroFormat\nstore.kafka.keys=false\n\
    headers.format.class=io.confluent.connect.s3.format.avro.AvroFormat\nstore.kafka.headers=false\n\
    s3.elastic.buffer.enable=true\ns3.elastic.buffer.init.capacity=4096\ns3.schema.partition.affix.type=NONE\n\
    behavior.on.null.values=IGNORE\nconsumer.override.max.poll.records=500\n\
    consumer.override.receive.buffer.bytes=104857600\n";

#[test]
fn published_files_pass_unchanged() {
    // Keys of its first versions.
    let old = AIVEN_S3
        .replace("aws.access.key.id", "aws_access_key_id")
        .replace("aws.secret.access.key", "aws_secret_access_key")
        .replace("aws.s3.bucket.name", "aws_s3_bucket")
        .replace("aws.s3.region", "aws_s3_region")
        .replace("file.compression.type", "output_compression")
        .replace("format.output.fields", "output_fields");
    let more = CONFLUENT_S3.to_owned() + CONFLUENT_MORE;
    for text in [
        CONFLUENT_S3,
        &more,
        AIVEN_S3,
        &old,
        MSK,
        CONFLUENT_SEARCH,
        AIVEN_SEARCH,
    ] {
        let (passes, said) = validate(text);
        assert!(passes, "{text}\n{said}");
    }
    let (_, said) = validate(&more);
    for part in [
        "confluent.topic.bootstrap.servers has no effect here: there is no license to check",
        "consumer.override.max.poll.records has no effect here",
    ] {
        assert_eq!(
            said.matches(part).count(),
            1,
            "{part:?} is not once in:\n{said}"
        );
    }
}

/// Unchanged but for the servers, and what these ask for. Two of them name no keys: those are in a shared file.
#[tokio::test(flavor = "multi_thread")]
async fn published_files_run() {
    installed();
    within(300, "five files", async {
        let broker = Broker::start().await;
        let (seaweed, search) = (Seaweed::start(), OpenSearch::start());
        let value = Some(r#"{"n":1}"#);
        let records = ["a", "b", "c"].map(|key| (Some(key), value, NOON_MS));
        for name in ["s3_topic", "some-topic", "t", "test-elasticsearch-sink"] {
            topic(broker.address, name, &records).await;
        }
        let bucket = &seaweed.bucket;
        let endpoint = seaweed.endpoint();
        let files = [
            CONFLUENT_S3.replace("confluent-kafka-connect-s3-testing", bucket)
                + &format!("store.url={endpoint}\n"),
            AIVEN_S3
                .replace("my-bucket", bucket)
                .replace("YOUR_AWS_ACCESS_KEY", ACCESS_KEY)
                .replace("YOUR_SECRET", SECRET_KEY)
                + &format!("aws.s3.endpoint={endpoint}\n"),
            MSK.replace(
                "\"bucket\"",
                &format!("\"{bucket}\",\"store.url\":\"{endpoint}\""),
            ),
            CONFLUENT_SEARCH.replace("http://localhost:9200", &search.url()),
            AIVEN_SEARCH.replace("https://os.example.com:9200", &search.url()),
        ];
        let keys = tempfile::NamedTempFile::new().expect("a file");
        let profile = format!(
            "[team]\naws_access_key_id = {ACCESS_KEY}\naws_secret_access_key = {SECRET_KEY}\n"
        );
        std::fs::write(keys.path(), profile).expect("a file");
        // As Kafka Connect's own examples for exactly-once producers have them.
        let keys_of_producers = [
            ("producer.enable.idempotence", "true"),
            ("producer.retries", "2147483647"),
            ("producer.max.in.flight.requests.per.connection", "1"),
            ("producer.max.block.ms", "9223372036854775807"),
        ];
        let mut worker = Worker::prepare(broker.address, &keys_of_producers, &files);
        worker.environment = vec![
            (
                "AWS_SHARED_CREDENTIALS_FILE".into(),
                keys.path().display().to_string(),
            ),
            ("AWS_PROFILE".into(), "team".into()),
        ];
        worker.start();
        let found = objects(&seaweed, 5).await;
        let names = [
            "some-topic-0-00000000000000000000.gz",
            "topics/s3_topic/partition=0/s3_topic+0+0000000000.json",
            "topics/t/partition=0/t+0+0000000000.json",
            "topics/t/partition=0/t+0+0000000001.json",
            "topics/t/partition=0/t+0+0000000002.json",
        ];
        assert_eq!(found, names);
        search.wait_for("test-elasticsearch-sink", 3, WAIT).await;
        search.wait_for("t", 3, WAIT).await;
        assert_eq!(worker.stop(), 0, "{}", worker.log());
    })
    .await;
}

#[test]
fn wrong_keys_are_named_with_the_nearest_right_one() {
    let text = "name=x\nconnector.class=S3Sink\ntopics=t\ns3.bucket.nam=b\nflush.size=0\n\
        format.class=io.confluent.connect.hdfs.orc.OrcFormat\n\
        consumer.override.interceptor.classes=a\n";
    let (passes, said) = validate(text);
    assert!(!passes);
    for part in [
        "Configuration is not defined: s3.bucket.nam. Did you mean s3.bucket.name?",
        "Missing required configuration \"s3.bucket.name\"",
        "Invalid value 0 for configuration flush.size",
        "must be AvroFormat, JsonFormat, ParquetFormat or ByteArrayFormat",
        "consumer.override.interceptor.classes has no effect here",
    ] {
        assert!(said.contains(part), "{part:?} is not in:\n{said}");
    }
}

#[test]
fn keys_of_opensearch_that_do_not_go_together_are_refused() {
    let with = |class: &str, more: &str| {
        let text = format!(
            "name=x\ntopics=t\nconnector.class={class}\nconnection.url=http://localhost:9200\n{more}"
        );
        validate(&text)
    };
    let (aiven, confluent) = ("OpensearchSinkConnector", "ElasticsearchSinkConnector");
    for (class, more, expected) in [
        (
            aiven,
            "data.stream.enabled=true\nindex.write.method=upsert\n",
            "data streams do not support upsert",
        ),
        (
            aiven,
            "index.write.method=upsert\nkey.ignore=true\n",
            "upsert needs the record's key as id",
        ),
        (
            aiven,
            "connection.username=u\n",
            "set both connection.username and",
        ),
        (
            aiven,
            "index.name=a-%{+QQ}\n",
            "Invalid value a-%{+QQ} for configuration index.name",
        ),
        (
            aiven,
            "connection.ssl.truststore.type=JCEKS\n",
            "no other format is supported",
        ),
        (
            confluent,
            "data.stream.type=logs\n",
            "set both data.stream.type and",
        ),
        (confluent, "proxy.host=p/q\n", "ends with its port"),
    ] {
        let (passes, said) = with(class, more);
        assert!(
            !passes && said.contains(expected),
            "{more}: {expected:?} is not in:\n{said}"
        );
    }
}

#[test]
fn cloud_metadata_is_refused() {
    let link_local = "ottla.connect.allow.link.local";
    for (more, why) in [
        (
            "s3.bucket.name=bbb\nstore.url=http://169.254.169.254/\n",
            link_local,
        ),
        (
            "s3.bucket.name=169.254.169.254/x\ns3.path.style.access.enabled=false\n",
            "the bucket 169.254.169.254/x may contain only letters",
        ),
        (
            "s3.bucket.name=bbb\nconsumer.override.bootstrap.servers=b:9092,169.254.169.254:80\n",
            link_local,
        ),
    ] {
        let (passes, said) = validate(&format!(
            "name=x\nconnector.class=S3Sink\ntopics=t\nflush.size=1\nformat.class=JsonFormat\n{more}"
        ));
        assert!(!passes && said.contains(why), "{more}: {said}");
    }
}
