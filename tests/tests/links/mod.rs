//! Cluster links between two Ottla clusters. tests/deploy has those from Apache Kafka.

mod chaos;
mod copying;
mod offsets;
mod security;
mod switching;

use std::net::SocketAddr;
use std::process::Command;

use bytes::Bytes;
use ottla_tests::batch::{Batch, read_all};
use ottla_tests::broker::{Broker, binary, free_address};
use ottla_tests::client::{CALL_WAIT, FetchAsk, Topic, checked, fetch_request};
use ottla_tests::cluster::wait_for;
use ottla_tests::history::Recorder;
use ottla_tests::places::{Places, settled};
use ottla_tests::workload::{Producer, Session, Tcp, Versions};
use serde_json::Value;

const OFFSET_OUT_OF_RANGE: i16 = 1;
const POLICY_VIOLATION: i16 = 44;
const SINGLE: &[(&str, &str)] = &[
    ("offsets.topic.num.partitions", "2"),
    ("transaction.state.log.num.partitions", "2"),
    ("transaction.state.log.replication.factor", "1"),
    ("transaction.state.log.min.isr", "1"),
    ("share.coordinator.state.topic.num.partitions", "1"),
    ("share.coordinator.state.topic.replication.factor", "1"),
    ("share.coordinator.state.topic.min.isr", "1"),
    ("log.cleaner.backoff.ms", "100"),
];

#[derive(Debug)]
struct Run {
    code: i32,
    stdout: String,
    stderr: String,
}

impl Run {
    #[track_caller]
    fn ok(self) -> String {
        assert_eq!(self.code, 0, "{self:#?}");
        self.stdout
    }

    #[track_caller]
    fn fails(self, code: i32, cause: &str) {
        assert!(
            self.code == code && self.stderr.contains(cause),
            "{self:#?}"
        );
    }
}

/// A cluster, as its operator and its clients reach it.
#[derive(Clone)]
struct Site {
    places: Places,
    options: String,
}

/// The raw batches, the start and the last stable offset, and the aborted transactions of a partition.
#[derive(Debug, Default, PartialEq)]
struct Log {
    batches: Vec<u8>,
    offsets: (i64, i64, i64),
    aborted: Vec<(i64, i64)>,
}

impl Site {
    fn of(brokers: &[SocketAddr]) -> Site {
        let places = Places::of(brokers);
        let options = format!("--bootstrap-server {}", places.bootstrap());
        Site { places, options }
    }

    /// Also returns the address of its metrics.
    async fn start() -> (Broker, Site, SocketAddr) {
        let metrics = free_address();
        let listener = [("ottla.metrics.listener", &*metrics.to_string())];
        let broker = Broker::start_with(&[SINGLE, &listener].concat()).await;
        let site = Site::of(&[broker.address]);
        (broker, site, metrics)
    }

    fn run(&self, words: &str) -> Run {
        let mut command = Command::new(binary());
        command.args(words.split(' ').chain(self.options.split(' ')));
        let output = tokio::task::block_in_place(|| command.output()).expect("ottla runs");
        Run {
            code: output.status.code().expect("no signal ends it"),
            stdout: String::from_utf8_lossy(&output.stdout).into(),
            stderr: String::from_utf8_lossy(&output.stderr).into(),
        }
    }

    fn link_to(&self, source: &Site, options: &str) {
        let source = source.places.bootstrap();
        self.run(format!("link create l --source {source} --topics .* {options}").trim())
            .ok();
    }

    fn status(&self) -> Value {
        let json: Value = serde_json::from_str(&self.run("link status l --json").ok()).unwrap();
        json["links"][0].clone()
    }

    async fn shows(&self, text: &str) {
        wait_for(text, async || {
            let shown = self.run("link status l").stdout;
            shown.contains(text).then_some(()).ok_or(shown)
        })
        .await;
    }

    async fn create(&self, name: &str, partitions: i32, configs: &[(&str, &str)]) {
        let topic = Topic {
            name,
            partitions,
            configs,
        };
        self.places
            .any()
            .await
            .unwrap()
            .create_topic(topic)
            .await
            .unwrap();
    }

    async fn write(&self, topic: &str, partition: i32, batch: Batch) -> i64 {
        settled("produce", async || {
            let mut leader = self.places.leader(topic, partition).await?;
            let produced = leader.produce(topic, partition, batch.encode()).await?;
            checked("Produce", produced.error_code, produced.base_offset)
        })
        .await
    }

    async fn refuses_writes(&self, topic: &str) {
        let mut leader = self.places.leader(topic, 0).await.unwrap();
        let refused = leader
            .produce(topic, 0, Batch::filled(1, 1).encode())
            .await
            .unwrap();
        let message = refused.error_message.unwrap_or_default();
        assert!(
            refused.error_code == POLICY_VIOLATION && message.contains("link l"),
            "{message}"
        );
    }

    /// With a record in partition 0.
    async fn open_transaction(&self, topic: &str, id: &str) -> Producer<Tcp> {
        let transport = Tcp::new(self.places.brokers(), CALL_WAIT, &Recorder::default());
        let mut producer = Producer::new(Session::new(transport, 0, 0), Versions::V2, topic, id);
        assert_eq!(producer.init().await, 0);
        assert_eq!(producer.produce(0, Bytes::from(id.to_owned())).await.0, 0);
        producer
    }

    async fn commit(&self, group: &str, topic: &str, offset: i64) {
        let commit = async || {
            self.places
                .coordinator(group)
                .await?
                .commit(group, topic, 0, offset)
                .await
        };
        settled("commit", commit).await;
    }

    async fn resumes_at(&self, group: &str, topic: &str, offset: i64) {
        wait_for("the group's offset", async || {
            let committed = async {
                self.places
                    .coordinator(group)
                    .await?
                    .committed(group, topic, 0)
                    .await
            };
            let committed = committed.await.map_err(|error| error.to_string())?;
            (committed == offset)
                .then_some(())
                .ok_or(committed.to_string())
        })
        .await;
    }

    async fn log(&self, topic: &str, partition: i32) -> Log {
        settled("read", async || {
            let mut leader = self.places.leader(topic, partition).await?;
            let start = leader.list_offset(topic, partition, -2).await?;
            let (mut log, start) = (
                Log::default(),
                checked("ListOffsets", start.error_code, start.offset)?,
            );
            for isolation_level in [0, 1] {
                let mut offset = start;
                loop {
                    let request = fetch_request(&[FetchAsk::of(topic, partition, offset)]);
                    let request = request
                        .with_isolation_level(isolation_level)
                        .with_max_wait_ms(0);
                    let data = leader
                        .call(11, &request)
                        .await?
                        .responses
                        .remove(0)
                        .partitions
                        .remove(0);
                    // The start has moved meanwhile. This log equals no other, so the caller reads again.
                    if data.error_code == OFFSET_OUT_OF_RANGE {
                        log.offsets = (start, -1, -1);
                        return Ok(log);
                    }
                    let records =
                        checked("Fetch", data.error_code, data.records.unwrap_or_default())?;
                    log.offsets = (start, data.last_stable_offset, data.high_watermark);
                    let aborted = data.aborted_transactions.iter().flatten();
                    log.aborted
                        .extend(aborted.map(|each| (each.first_offset, each.producer_id.0)));
                    let Some(last) = read_all(records.clone()).unwrap().pop() else {
                        break;
                    };
                    offset = last.last_offset + 1;
                    log.batches
                        .extend(records.iter().filter(|_| isolation_level == 0));
                }
            }
            log.aborted.sort_unstable();
            log.aborted.dedup();
            Ok(log)
        })
        .await
    }

    async fn mirrors(&self, source: &Site, topic: &str, partition: i32) {
        wait_for("equal logs", async || {
            let (original, copy) = (
                source.log(topic, partition).await,
                self.log(topic, partition).await,
            );
            let shown = |log: &Log| {
                format!(
                    "{} bytes, {:?}, {:?}",
                    log.batches.len(),
                    log.offsets,
                    log.aborted
                )
            };
            (original == copy).then_some(()).ok_or(format!(
                "{}; {}",
                shown(&original),
                shown(&copy)
            ))
        })
        .await;
    }
}
