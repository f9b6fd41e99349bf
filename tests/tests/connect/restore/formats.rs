//! A topic goes through each format and back.

use ottla_tests::client::{Connection, Topic};
use ottla_tests::within;
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};

use super::{Record, Site, TRANSACTIONS, WAIT};
use crate::connect::audit::wait_for_manifests;
use crate::connect::search::start;
use crate::connect::seaweed::{ACCESS_KEY, SECRET_KEY};
use crate::connect::speed::sink;
use crate::registry::support::{Rest, prepare};

/// Of each of two partitions. The third stays empty.
const RECORDS: i64 = 12;
const START_MS: i64 = 1_600_000_000_000;
const BYTES: &str = "value.converter=org.apache.kafka.connect.converters.ByteArrayConverter";
const TYPED: &str = r#"value.converter=org.apache.kafka.connect.json.JsonConverter
value.converter.schema.content={"type":"struct","optional":true,"name":"Event","fields":[{"field":"n","type":"int64"},{"field":"tags","type":"array","items":{"type":"string"}}]}"#;
const FIELDS: &str = "key,value,offset,timestamp,headers";

/// The format, the converter and further keys.
const CONFLUENT: &[(&str, &str, &str)] = &[
    (
        "JsonFormat",
        TYPED,
        "s3.compression.type=gzip\nheaders.format.class=JsonFormat",
    ),
    (
        "ByteArrayFormat",
        BYTES,
        "s3.compression.type=zstd\navro.codec=deflate",
    ),
    ("AvroFormat", TYPED, "avro.codec=snappy"),
    (
        "ParquetFormat",
        TYPED,
        "parquet.codec=lz4\nheaders.format.class=ParquetFormat",
    ),
];
const AIVEN: &[(&str, &str, &str)] = &[
    ("jsonl", TYPED, ""),
    ("json", BYTES, "file.compression.type=none"),
    ("csv", BYTES, "file.compression.type=zstd"),
    ("avro", TYPED, "avro.codec=zstandard"),
    ("parquet", TYPED, "file.compression.type=snappy"),
];

/// Timestamps alternate between two hours, so hourly objects interleave.
fn record(partition: i32, n: i64) -> Record {
    let headers = [("trace-id", format!("é{n}")), ("attempt", n.to_string())];
    Record {
        partition,
        key: (n != 4).then(|| format!("key {partition} {}", n % 5).into()),
        value: (n % 6 != 2).then(|| format!(r#"{{"n":{n},"tags":["a,b"]}}"#).into()),
        headers: headers
            .into_iter()
            .take(n as usize % 3)
            .map(|(name, value)| (name.into(), Some(value.into())))
            .collect(),
        timestamp: START_MS + n % 2 * 3_600_000 + n,
    }
}

fn produce(site: &Site, records: &[Record]) {
    let producer: BaseProducer = site
        .client()
        .set("enable.idempotence", "true")
        .create()
        .expect("a producer");
    for record in records {
        let headers = record
            .headers
            .iter()
            .fold(OwnedHeaders::new(), |all, (key, value)| {
                all.insert(Header {
                    key,
                    value: value.as_ref(),
                })
            });
        let mut sent = BaseRecord::<[u8], [u8]>::to("events")
            .partition(record.partition)
            .timestamp(record.timestamp)
            .headers(headers);
        (sent.key, sent.payload) = (record.key.as_deref(), record.value.as_deref());
        producer.send(sent).expect("room");
    }
    producer.flush(WAIT).expect("acknowledgements");
}

async fn archive(site: &Site) {
    let confluent = CONFLUENT.iter().map(|(format, converter, more)| {
        let keys = format!(
            "format.class={format}\nkeys.format.class={format}\nstore.kafka.keys=true\nstore.kafka.headers=true\n\
             behavior.on.null.values=write\nflush.size=6\nottla.audit.enable=true\n{converter}\n{more}\n"
        );
        sink(&site.seaweed, format, &keys)
    });
    let aiven = AIVEN.iter().map(|(format, converter, more)| {
        format!(
            "name={format}\nconnector.class=AivenKafkaConnectS3SinkConnector\ntopics=events\naws.s3.bucket.name={}\n\
             aws.s3.endpoint={}\naws.access.key.id={ACCESS_KEY}\naws.secret.access.key={SECRET_KEY}\n\
             aws.s3.prefix={format}/{{{{timestamp:unit=HH}}}}/\nfile.name.timestamp.source=event\nfile.max.records=4\n\
             format.output.type={format}\nformat.output.fields={FIELDS}\nottla.audit.enable=true\n{converter}\n{more}\n",
            site.seaweed.bucket, site.endpoint
        )
    });
    let mut worker = start(&site.broker, &Vec::from_iter(confluent.chain(aiven)));
    for (format, ..) in CONFLUENT.iter().chain(AIVEN) {
        for partition in 0..2 {
            wait_for_manifests(&site.seaweed, format, "events", partition, RECORDS).await;
        }
    }
    assert_eq!(worker.stop(), 0, "{}", worker.log());
}

#[tokio::test(flavor = "multi_thread")]
async fn every_format_gives_back_what_it_kept() {
    within(400, "restores", async {
        let mut broker = prepare();
        broker.set_all(TRANSACTIONS.iter().copied());
        let registry = Rest::on(&mut broker, "");
        registry.restart(&mut broker).await;
        let site = Site::new(broker);
        let mut connection = Connection::open(site.broker.address)
            .await
            .expect("a connection");
        let source = Topic {
            name: "events",
            partitions: 3,
            configs: &[("retention.ms", "-1")],
        };
        connection.create_topic(source).await.expect("a topic");
        let sent = Vec::from_iter((0..2).flat_map(|p| (0..RECORDS).map(move |n| record(p, n))));
        produce(&site, &sent);
        archive(&site).await;

        let runs = CONFLUENT.iter().chain(AIVEN).map(|(format, ..)| {
            let base64 = if *format == "json" {
                "--base64 value"
            } else {
                ""
            };
            (
                format,
                site.restore(
                    format,
                    &format!("--into {format} --csv-fields {FIELDS} {base64}"),
                ),
            )
        });
        for (format, run) in Vec::from_iter(runs) {
            let output = run.ends(0, "Restored 24 records");
            assert!(output.contains("and 3 partitions\n"), "{output}");
            let mut restored = site.read(format, 3, sent.len());
            let loses_timestamps = format.ends_with("Format");
            assert_eq!(
                output.contains("did not keep timestamps"),
                loses_timestamps,
                "{output}"
            );
            for (restored, sent) in restored.iter_mut().zip(&sent).filter(|_| loses_timestamps) {
                restored.timestamp = sent.timestamp;
            }
            assert_eq!(restored, sent, "{format}");
        }

        let flags = format!(
            "--into framed --partition 0 --first-offset 3 --last-offset 3 --registry-url http://{}",
            registry.0
        );
        site.restore("avro", &flags).ends(0, "Restored 1 records");
        let framed = site.read("framed", 1, 1).remove(0).value.expect("a value");
        assert_eq!(framed, b"\0\0\0\0\x01\x06\x02\x06a,b\0");
        let (_, registered) = registry
            .send("GET /subjects/framed-value/versions/1", b"")
            .await
            .expect("a response");
        assert_eq!(registered["id"], 1);

        let small = Topic {
            name: "small",
            partitions: 1,
            configs: &[("retention.ms", "86400000")],
        };
        connection.create_topic(small).await.expect("a topic");
        site.restore("jsonl", "--into small")
            .ends(1, "Add partitions");
        site.restore("jsonl", "--into small --partition 0 --dry-run")
            .ends(1, "Raise its retention.ms");
        site.restore("jsonl", "--into events --dry-run")
            .ends(1, "already has records");
        site.restore("jsonl", "--into events --append --dry-run")
            .ends(0, "Would restore 24 records");
        site.restore("json", "--into json --dry-run")
            .ends(1, "with other flags (--base64=value ");
        connection
            .alter_topic("framed", "cleanup.policy", "compact")
            .await
            .expect("a change");
        site.restore("jsonl", "--into framed --append --dry-run")
            .ends(1, "archived values would replace");
        assert_eq!(site.read("events", 3, sent.len()), sent);
    })
    .await;
}
