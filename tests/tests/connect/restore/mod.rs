//! `ottla audit restore`, from what the sink has written to SeaweedFS.

mod formats;
mod interruptions;
mod speed;

use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use ottla_tests::broker::{Broker, binary};
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::KafkaError;
use rdkafka::message::Headers;
use rdkafka::{ClientConfig, Message, Offset, TopicPartitionList};

use super::seaweed::{ACCESS_KEY, SECRET_KEY, Seaweed};

const WAIT: Duration = Duration::from_secs(120);
const TRANSACTIONS: &[(&str, &str)] = &[
    ("transaction.state.log.replication.factor", "1"),
    ("transaction.state.log.min.isr", "1"),
];

#[derive(Clone, Debug, PartialEq)]
struct Record {
    partition: i32,
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    headers: Vec<(String, Option<Vec<u8>>)>,
    timestamp: i64,
}

struct Site {
    broker: Broker,
    seaweed: Seaweed,
    endpoint: String,
}

/// A restore that is killed when it is dropped.
struct Run {
    child: Child,
    output: tempfile::NamedTempFile,
}

impl Run {
    #[track_caller]
    fn ends(mut self, code: i32, expected: &str) -> String {
        let status = self.child.wait().expect("a status");
        let output = std::fs::read_to_string(&self.output).expect("text");
        assert!(
            status.code() == Some(code) && output.contains(expected),
            "{status}: {output}"
        );
        output
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Site {
    fn new(broker: Broker) -> Site {
        let seaweed = Seaweed::start();
        Site {
            broker,
            endpoint: seaweed.endpoint(),
            seaweed,
        }
    }

    fn restore(&self, directory: &str, flags: &str) -> Run {
        let output = tempfile::NamedTempFile::new().expect("a file");
        let file = || output.as_file().try_clone().expect("a file");
        let child = Command::new(binary())
            .args([
                "audit",
                "restore",
                &self.seaweed.target(directory),
                "--topic",
                "events",
            ])
            .args(["--endpoint", &self.endpoint])
            .args(["--bootstrap-server", &self.broker.address.to_string()])
            .args(flags.split_whitespace())
            .env("AWS_ACCESS_KEY_ID", ACCESS_KEY)
            .env("AWS_SECRET_ACCESS_KEY", SECRET_KEY)
            .env("AWS_EC2_METADATA_DISABLED", "true")
            .env("SSL_CERT_FILE", "/dev/null")
            .stdin(Stdio::null())
            .stdout(file())
            .stderr(file())
            .spawn();
        Run {
            child: child.expect("ottla runs"),
            output,
        }
    }

    fn client(&self) -> ClientConfig {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", self.broker.address.to_string());
        config
    }

    /// All committed records, by partition. Waits for at least `count`, because markers follow a commit.
    fn read(&self, topic: &str, partitions: i32, count: usize) -> Vec<Record> {
        let mut config = self.client();
        config
            .set("group.id", "reader")
            .set("enable.auto.commit", "false");
        config
            .set("enable.partition.eof", "true")
            .set("fetch.wait.max.ms", "10");
        let consumer: BaseConsumer = config.create().expect("a consumer");
        let mut assignment = TopicPartitionList::new();
        assignment.add_partition_range(topic, 0, partitions - 1);
        assignment
            .set_all_offsets(Offset::Offset(0))
            .expect("offsets");
        consumer.assign(&assignment).expect("an assignment");
        let (mut records, mut at_end, began) =
            (Vec::new(), vec![false; partitions as usize], Instant::now());
        while records.len() < count || at_end.contains(&false) {
            assert!(
                began.elapsed() < WAIT,
                "{topic} has {} of {count} records",
                records.len()
            );
            match consumer.poll(Duration::from_millis(100)) {
                Some(Ok(record)) => {
                    at_end[record.partition() as usize] = false;
                    let headers = record
                        .headers()
                        .into_iter()
                        .flat_map(|headers| headers.iter());
                    records.push(Record {
                        partition: record.partition(),
                        key: record.key().map(Vec::from),
                        value: record.payload().map(Vec::from),
                        headers: headers
                            .map(|h| (h.key.to_owned(), h.value.map(Vec::from)))
                            .collect(),
                        timestamp: record.timestamp().to_millis().expect("a timestamp"),
                    });
                }
                Some(Err(KafkaError::PartitionEOF(partition))) => at_end[partition as usize] = true,
                _ => {}
            }
        }
        records.sort_by_key(|record| record.partition);
        records
    }
}
