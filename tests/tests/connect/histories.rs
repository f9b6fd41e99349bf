//! Seeded histories of an audited S3 sink, an OpenSearch sink and a webhook sink on one worker. Each history has every
//! kind of event once, in an order and at moments drawn from `OTTLA_SEED`. `OTTLA_CONNECT_HISTORIES` is their number.
//! The worker crate's `histories` module runs many more against the S3 sink in one process.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::{CreatePartitionsRequest, TopicName};
use nix::sys::signal::Signal;
use ottla_tests::client::text;
use ottla_tests::random::Random;
use ottla_tests::within;
use serde_json::{Value, json};

use super::audit::verify;
use super::changes::scene::{Scene, with};
use super::opensearch::{OpenSearch, installed};
use super::receiver::Receiver;
use super::search::NOON_MS;

const CONNECTORS: [&str; 3] = ["archive", "index", "hook"];
const LAYOUTS: [&str; 4] = [
    "partitioner.class=FieldPartitioner partition.field.name=region",
    "partitioner.class=FieldPartitioner partition.field.name=region,kind",
    "partitioner.class=DailyPartitioner timestamp.extractor=Record",
    "partitioner.class=DailyPartitioner timestamp.extractor=Record timezone=Europe/Berlin",
];

#[derive(Clone, Copy, Debug)]
enum Event {
    Change,
    KillAndChange,
    Pause,
    MoveOffsets,
    AddPartition,
    RecreateTopic,
    Retention,
}

struct History {
    scene: Scene,
    search: OpenSearch,
    receiver: Receiver,
    random: Random,
    topic: String,
    /// The numbers of each partition's records, by offset.
    logs: Vec<Vec<i64>>,
    /// The log start offset of partition 0.
    start: usize,
    /// For each number, in how many objects it must be. 0: it expired before it was read.
    copies: Vec<usize>,
    layout: usize,
    /// Of the S3 sink; earlier ones keep their chains.
    directory: usize,
}

impl History {
    fn config(&self, name: &str, layout: usize) -> Value {
        let keys = format!("topics={} tasks.max={}", self.topic, 1 + layout % 2);
        let config = match name {
            "archive" => self.scene.config(name, &format!(
                "{} topics.dir=archive/{} flush.size=7 ottla.rotate.idle.ms=400 ottla.audit.enable=true",
                LAYOUTS[layout], self.directory
            )),
            "index" => json!({
                "connector.class": "io.aiven.kafka.connect.opensearch.OpensearchSinkConnector",
                "connection.url": self.search.url(), "schema.ignore": "true", "key.ignore": "true"}),
            _ => json!({"connector.class": "WebhookSinkConnector", "http.url": self.receiver.url()}),
        };
        with(config, &keys)
    }

    fn configure(&self, name: &str, layout: usize) {
        self.scene
            .ask("PUT", &format!("{name}/config"), &self.config(name, layout));
    }

    fn configure_all(&self) {
        CONNECTORS
            .iter()
            .for_each(|name| self.configure(name, self.layout));
    }

    fn change(&mut self) {
        self.layout = (self.layout + 1 + self.random.below(3) as usize) % LAYOUTS.len();
        self.configure_all();
    }

    async fn stop_all(&self) {
        for name in CONNECTORS {
            self.scene.stop(name).await;
        }
    }

    fn resume_all(&self) {
        CONNECTORS.iter().for_each(|name| self.scene.resume(name));
    }

    async fn produce(&mut self) {
        for partition in 0..self.logs.len() {
            let first = self.copies.len() as i64;
            let numbers = first..first + 8 + self.random.below(12) as i64;
            let record = |n: i64| {
                let region = if n % 6 == 0 { "eu" } else { "us" };
                (
                    format!(r#""region":"{region}","kind":{}"#, n % 2),
                    NOON_MS + n * 1_800_000,
                )
            };
            self.scene
                .produce((&self.topic, partition as i32), numbers.clone(), record)
                .await;
            self.copies.resize(numbers.end as usize, 1);
            self.logs[partition].extend(numbers);
        }
    }

    async fn has_caught_up(&self, name: &str) -> bool {
        for (partition, log) in (0..).zip(&self.logs) {
            if self.scene.committed(name, (&self.topic, partition)).await != log.len() as i64 {
                return false;
            }
        }
        true
    }

    /// Until all connectors have committed everything. None may fail.
    async fn catch_up(&self) {
        for name in CONNECTORS {
            let ended = async || self.has_caught_up(name).await || self.scene.trace(name).is_some();
            self.scene.until(name, ended).await;
            assert_eq!(self.scene.trace(name), None, "{name}");
        }
    }

    async fn happen(&mut self, event: Event) {
        match event {
            Event::Change => self.change(),
            Event::KillAndChange => {
                self.scene.worker.kill9();
                self.scene.worker.start();
                self.change();
            }
            Event::Pause => {
                self.scene.worker.signal(Signal::SIGSTOP);
                // Longer than the consumers' sessions.
                tokio::time::sleep(Duration::from_millis(3500)).await;
                self.scene.worker.signal(Signal::SIGCONT);
            }
            Event::MoveOffsets => self.move_offsets().await,
            Event::AddPartition => {
                let topic = CreatePartitionsTopic::default()
                    .with_name(TopicName(text(&self.topic)))
                    .with_count(self.logs.len() as i32 + 1)
                    .with_assignments(None);
                let request = CreatePartitionsRequest::default()
                    .with_topics(vec![topic])
                    .with_timeout_ms(30_000);
                let response = self.scene.connect().await.call(3, &request).await;
                assert_eq!(response.expect("a response").results[0].error_code, 0);
                self.logs.push(Vec::new());
            }
            Event::RecreateTopic => self.recreate_topic().await,
            Event::Retention => {
                self.catch_up().await;
                self.stop_all().await;
                let unread = self.logs[0].len();
                self.produce().await;
                self.start = unread + 5;
                let mut connection = self.scene.connect().await;
                let deleted = connection
                    .delete_records(&self.topic, 0, self.start as i64)
                    .await;
                deleted.expect("records are deleted");
                self.logs[0][unread..self.start]
                    .iter()
                    .for_each(|n| self.copies[*n as usize] = 0);
                self.resume_all();
            }
        }
    }

    /// The S3 sink delivers the records again, into a new directory. The others recognise them.
    async fn move_offsets(&mut self) {
        self.catch_up().await;
        self.stop_all().await;
        let offset =
            self.start + self.random.below((self.logs[0].len() - self.start) as u64) as usize;
        for name in CONNECTORS {
            self.scene
                .set_offset(name, &self.topic, offset as i64)
                .await;
        }
        self.logs[0][offset..]
            .iter()
            .for_each(|n| self.copies[*n as usize] += 1);
        self.directory += 1;
        self.configure("archive", self.layout);
        self.resume_all();
    }

    async fn recreate_topic(&mut self) {
        self.catch_up().await;
        let deleted = self.scene.connect().await.delete_topic(&self.topic).await;
        deleted.expect("the topic is deleted");
        self.scene.create_topic(&self.topic).await;
        (self.logs, self.start) = (vec![Vec::new()], 0);
        self.produce().await;
        let trace = self.scene.failure("archive").await;
        assert!(trace.contains("topics.dir"), "{trace}");
        self.scene.stop("archive").await;
        self.scene.ask("DELETE", "archive/offsets", &Value::Null);
        self.directory += 1;
        self.configure("archive", self.layout);
        self.scene.resume("archive");
    }

    fn check(&self) {
        let numbered = || (0..).zip(&self.copies);
        let objects = numbered().flat_map(|(n, copies)| vec![n; *copies]);
        assert_eq!(
            self.scene.numbers("archive"),
            objects.collect::<Vec<i64>>(),
            "objects"
        );
        for directory in 0..=self.directory {
            let target = self.scene.seaweed.target(&format!("archive/{directory}"));
            let verified = verify(&target, &self.scene.seaweed, &[]);
            assert_eq!(verified.code, 0, "{verified}");
        }
        let once: Vec<i64> = numbered()
            .filter(|(_, copies)| **copies > 0)
            .map(|(n, _)| n)
            .collect();
        let number = |record: &Value| record["n"].as_i64().expect("a number");
        self.search
            .ask("POST", &format!("/{}/_refresh", self.topic), "");
        let documents = self.search.all(&self.topic);
        let mut documents: Vec<_> = documents
            .iter()
            .map(|(.., source)| number(source))
            .collect();
        documents.sort_unstable();
        assert_eq!(documents, once, "documents");
        // As a receiver that remembers ids sees them.
        let mut by_id = BTreeMap::new();
        for request in self.receiver.taken() {
            let body = serde_json::from_str(request["body"].as_str().expect("text")).expect("JSON");
            let numbers: &mut BTreeSet<_> = by_id.entry(request["id"].to_string()).or_default();
            numbers.insert(number(&body));
        }
        assert!(
            by_id.values().all(|numbers| numbers.len() == 1),
            "{by_id:?}"
        );
        let mut posts: Vec<_> = by_id.into_values().flatten().collect();
        posts.sort_unstable();
        assert_eq!(posts, once, "webhook requests");
    }
}

async fn run(mut random: Random) {
    use Event::*;
    let mut events = vec![
        Change,
        KillAndChange,
        Pause,
        MoveOffsets,
        AddPartition,
        RecreateTopic,
        Retention,
    ];
    let layout = random.below(LAYOUTS.len() as u64) as usize;
    let mut history = History {
        scene: Scene::prepare().await,
        search: OpenSearch::start(),
        receiver: Receiver::start(&[]),
        random,
        // The index has this name, on a server that tests share.
        topic: format!("history-{}", uuid::Uuid::new_v4().simple()),
        logs: vec![Vec::new()],
        start: 0,
        copies: Vec::new(),
        layout,
        directory: 0,
    };
    history.scene.create_topic(&history.topic).await;
    history.scene.worker.start();
    history.configure_all();
    while !events.is_empty() {
        let event = events.swap_remove(history.random.below(events.len() as u64) as usize);
        println!("{event:?}");
        history.produce().await;
        tokio::time::sleep(Duration::from_millis(history.random.below(300))).await;
        history.happen(event).await;
        history.produce().await;
        history.catch_up().await;
    }
    assert_eq!(history.scene.worker.stop(), 0);
    history.check();
}

#[tokio::test(flavor = "multi_thread")]
async fn every_sink_has_each_record_once_and_the_chains_verify_full_only() {
    installed();
    let count =
        std::env::var("OTTLA_CONNECT_HISTORIES").map_or(1, |n| n.parse().expect("a number"));
    let mut random = Random::new(Random::seed());
    for _ in 0..count {
        within(600, "a history", run(random.fork())).await;
    }
}
