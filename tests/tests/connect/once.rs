//! Every offset is in exactly one object, byte for byte, however often the worker, the broker and the S3 server are
//! killed and whatever becomes of requests on their way, with objects closed by the wall clock; and manifests prove it.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ottla_tests::batch::{Batch, Record, now_ms};
use ottla_tests::broker::Broker;
use ottla_tests::client::{Connection, Topic};
use ottla_tests::proxy::Proxy;
use ottla_tests::random::Random;
use ottla_tests::within;
use parquet::file::reader::{FileReader, SerializedFileReader};
use parquet::record::RowAccessor;

use super::audit::{verify, wait_for_manifests};
use super::seaweed::{ACCESS_KEY, Seaweed};
use super::worker::Worker;

const TOPIC: &str = "payments";
const PARTITIONS: i32 = 3;
const BATCH: i64 = 100;
const PARQUET: &str = r#"value.converter=org.apache.kafka.connect.json.JsonConverter
value.converter.schema.content={"type":"struct","fields":[{"field":"n","type":"int64"},{"field":"partition","type":"int64"},{"field":"country","type":"string"}]}
"#;
const DELIVERY_WAIT: Duration = Duration::from_secs(90);

fn connector(name: &str, endpoint: &str, bucket: &str, more: &str) -> String {
    format!(
        "name={name}\nconnector.class=io.confluent.connect.s3.S3SinkConnector\ntasks.max=2\n\
         topics={TOPIC}\ns3.bucket.name={bucket}\ns3.region=us-east-1\nstore.url={endpoint}\n\
         aws.access.key.id={ACCESS_KEY}\naws.secret.access.key=${{env:TEST_SECRET_KEY}}\n\
         storage.class=io.confluent.connect.s3.storage.S3Storage\n\
         format.class=io.confluent.connect.s3.format.json.JsonFormat\n\
         schema.compatibility=NONE\ntopics.dir={name}\nflush.size=700\n\
         rotate.schedule.interval.ms=1000\ntimezone=UTC\n{more}"
    )
}

fn value(partition: i64, n: i64) -> String {
    let country = n % 5;
    format!(r#"{{"n":{n},"partition":{partition},"country":"c{country}"}}"#)
}

async fn produce(broker: &Broker, ends: &mut [i64; PARTITIONS as usize]) {
    let mut connection = Connection::open(broker.address)
        .await
        .expect("a connection");
    for partition in 0..PARTITIONS {
        let end = &mut ends[partition as usize];
        let values = (*end..*end + BATCH).map(|n| value(partition.into(), n));
        let records = values.map(|value| Record::of(value.into_bytes(), now_ms()));
        let batch = Batch::plain(records.collect()).encode();
        let answer = connection
            .produce(TOPIC, partition, batch)
            .await
            .expect("an answer");
        assert_eq!((answer.error_code, answer.base_offset), (0, *end));
        *end += BATCH;
    }
}

/// Partition and offset of each record.
fn places_in_json(body: Vec<u8>) -> Vec<(i64, i64)> {
    let text = String::from_utf8(body).expect("text");
    let places = text.lines().map(|line| {
        let record: serde_json::Value = serde_json::from_str(line).expect("a line of JSON");
        let number = |field: &str| record[field].as_i64().expect("a number");
        let place = (number("partition"), number("n"));
        assert_eq!(line, value(place.0, place.1));
        place
    });
    places.collect()
}

fn places_in_parquet(body: Vec<u8>) -> Vec<(i64, i64)> {
    let file = SerializedFileReader::new(Bytes::from(body)).expect("a Parquet file");
    let rows = file.get_row_iter(None).expect("rows");
    let places = rows.map(|row| {
        let row = row.expect("a row");
        let number = |column| row.get_long(column).expect("a number");
        (number(1), number(0))
    });
    places.collect()
}

/// How often each offset of each partition is in an object under a folder.
fn delivered(seaweed: &Seaweed, folder: &str) -> HashMap<(i64, i64), usize> {
    let mut found = HashMap::new();
    for key in seaweed.list() {
        if !key.starts_with(&format!("{folder}/")) || key.contains("/_manifests/") {
            continue;
        }
        let body = seaweed.read(&key);
        let places = if key.ends_with(".parquet") {
            places_in_parquet(body)
        } else {
            places_in_json(body)
        };
        let (partition, offset) = *places.first().unwrap_or_else(|| panic!("{key} is empty"));
        let name = format!("/{TOPIC}+{partition}+{offset:010}.");
        assert!(
            key.contains(&name),
            "{key} begins with {offset} of {partition}"
        );
        for place in places {
            *found.entry(place).or_insert(0) += 1;
        }
    }
    found
}

async fn wait_for(seaweed: &Seaweed, folder: &str, ends: &[i64]) {
    let total: i64 = ends.iter().sum();
    let began = Instant::now();
    loop {
        let found = delivered(seaweed, folder);
        if let Some((place, times)) = found.iter().find(|(_, times)| **times != 1) {
            panic!("{folder}: {place:?} is in {times} objects");
        }
        if found.len() as i64 == total {
            return;
        }
        assert!(
            began.elapsed() < DELIVERY_WAIT,
            "{folder}: {} of {total} records after {DELIVERY_WAIT:?}",
            found.len()
        );
        tokio::time::sleep(Duration::from_millis(250)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_offset_is_in_exactly_one_object() {
    let kills = std::env::var("OTTLA_CONNECT_KILLS").map_or(8, |k| k.parse().expect("a number"));
    within(120 + kills * 30, "exactly once", async {
        let mut random = Random::new(Random::seed());
        let mut broker = Broker::start().await;
        let mut seaweed = Seaweed::start_private();
        let topic = Topic {
            name: TOPIC,
            partitions: PARTITIONS,
            configs: &[],
        };
        let mut connection = Connection::open(broker.address).await.expect("a connection");
        connection.create_topic(topic).await.expect("a topic");
        drop(connection);
        let by_field = "partitioner.class=io.confluent.connect.storage.partitioner.FieldPartitioner\n\
                        partition.field.name=country\n";
        let by_clock = "partitioner.class=io.confluent.connect.storage.partitioner.TimeBasedPartitioner\n\
                        partition.duration.ms=1000\npath.format='t'=HH-mm-ss\nlocale=en-US\n\
                        timestamp.extractor=Wallclock\n";
        let proxy = Proxy::start(seaweed.address(), Duration::from_secs(2), random.fork()).await;
        let (endpoint, bucket) = (proxy.url(), &seaweed.bucket);
        let connectors = [
            connector("plain", &endpoint, bucket, ""),
            connector("by-field", &endpoint, bucket, by_field),
            connector("by-clock", &endpoint, bucket, by_clock),
            connector("audited", &endpoint, bucket, &format!("{by_field}ottla.audit.enable=true\n")),
            connector("parquet", &endpoint, bucket, "").replace("json.JsonFormat", "parquet.ParquetFormat") + PARQUET,
        ];
        let mut worker = Worker::prepare(broker.address, &[], &connectors);
        let mut ends = [0; PARTITIONS as usize];
        worker.start();
        for round in 0..kills {
            for _ in 0..1 + random.below(6) {
                produce(&broker, &mut ends).await;
                tokio::time::sleep(Duration::from_millis(random.below(400))).await;
            }
            // Long enough for the group to form at times, and to be in the middle of things at others.
            tokio::time::sleep(Duration::from_millis(random.below(9000))).await;
            match round % 4 {
                1 => {
                    broker.kill9();
                    broker.restart().await;
                }
                2 => {
                    seaweed.kill9();
                    seaweed.restart();
                }
                _ => {
                    worker.kill9();
                    worker.start();
                }
            }
        }
        println!("{kills} kills and {:?}", proxy.made());
        assert!(!proxy.made().is_empty(), "all requests passed");
        proxy.calm();
        for folder in ["plain", "by-field", "by-clock", "audited", "parquet"] {
            wait_for(&seaweed, folder, &ends).await;
        }
        for (partition, end) in (0..).zip(ends) {
            wait_for_manifests(&seaweed, "audited", TOPIC, partition, end).await;
        }
        let code = worker.stop();
        assert_eq!(code, 0, "{}", worker.log());
        let verified = verify(&seaweed.target("audited"), &seaweed, &[]);
        assert_eq!(verified.code, 0, "{verified}");
        for (partition, end) in ends.iter().enumerate() {
            let row = verified.row(TOPIC, partition);
            assert_eq!((row.offsets, row.written), ((0, end - 1), *end as u64), "{verified}");
        }
        let log = worker.log();
        assert!(!log.contains(super::seaweed::SECRET_KEY), "a secret is in the log");
        assert!(!log.contains("\"message\":\"task "), "a task failed:\n{log}");
    })
    .await;
}
