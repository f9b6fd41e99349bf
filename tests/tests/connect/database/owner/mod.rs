//! Whatever a table's owner does, the table equals a model of the topic, and only bad records are dead letters.
//!
//! Each seed has its own connector and table, and draws its records and the changes of its table. Seeds run at once and
//! share kills, failovers and passwords, which come in a fixed order, so a seed can be repeated alone.

mod model;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use ottla_tests::batch::{Batch, Record, now_ms};
use ottla_tests::broker::Broker;
use ottla_tests::client::{Connection, Topic};
use ottla_tests::within;
use serde_json::{Value, json};
use tempfile::NamedTempFile;

use super::{WAIT, connector, dead_letters, get, retries};
use crate::connect::postgres::Postgres;
use crate::connect::rest::call;
use crate::connect::sinks::records;
use crate::connect::worker::Worker;
use model::{FUNCTIONS, PARTITIONS, Seed};

const AT_ONCE: usize = 50;
const POLL: Duration = Duration::from_millis(100);

struct Scene {
    worker: Worker,
    broker: Broker,
    postgres: Postgres,
    connection: Connection,
    secret: NamedTempFile,
    seeds: Vec<Seed>,
}

impl Scene {
    async fn start(numbers: &[u64]) -> Scene {
        let mut seeds = Vec::from_iter(numbers.iter().copied().map(Seed::new));
        let settings = [
            ("group.initial.rebalance.delay.ms", "0"),
            ("group.min.session.timeout.ms", "1000"),
        ];
        let broker = Broker::start_with(&settings).await;
        let postgres = Postgres::start_private(&["fsync=off", "max_connections=300"]);
        let tables = String::from_iter(seeds.iter().map(Seed::create));
        postgres.sql(&format!(
            "CREATE ROLE app LOGIN SUPERUSER PASSWORD 'first-secret'; ALTER ROLE app SET statement_timeout = '1s'; {FUNCTIONS}{tables}"
        ));
        let secret = NamedTempFile::new().unwrap();
        std::fs::write(&secret, "password=first-secret").unwrap();
        let login = format!(
            "connection.user=app\nconnection.password=${{file:{}:password}}\n",
            secret.path().display()
        );
        let mut connection = Connection::open(broker.address).await.unwrap();
        let mut files = Vec::new();
        for seed in &mut seeds {
            let keys = seed.keys() + &login + &dead_letters(&seed.name);
            files.push(connector(
                &seed.name,
                &(postgres.jdbc_url() + "?sslmode=disable"),
                &keys,
            ));
            for (name, partitions) in [
                (&seed.name, PARTITIONS as i32),
                (&format!("dead-{}", seed.name), 1),
            ] {
                connection
                    .create_topic(Topic {
                        name,
                        partitions,
                        configs: &[],
                    })
                    .await
                    .unwrap();
            }
        }
        let settings = [
            ("config.providers", "env,file"),
            ("config.providers.file.class", "FileConfigProvider"),
            ("ottla.connect.restart.delay.ms", "200"),
            ("consumer.session.timeout.ms", "3000"),
            ("consumer.heartbeat.interval.ms", "500"),
        ];
        let mut worker = Worker::prepare(broker.address, &settings, &files);
        worker.start();
        Scene {
            worker,
            broker,
            postgres,
            connection,
            secret,
            seeds,
        }
    }

    async fn produce(&mut self, partitions: usize) {
        for seed in &mut self.seeds {
            let mut batches = [const { Vec::new() }; PARTITIONS];
            for sent in seed.records(partitions) {
                batches[sent.id as usize % PARTITIONS].push(Record {
                    key: Some(sent.id.to_string().into()),
                    value: sent.value.map(|value| value.to_string().into()),
                    timestamp_ms: now_ms(),
                });
            }
            for (partition, records) in (0..)
                .zip(batches)
                .filter(|(_, records)| !records.is_empty())
            {
                let response = self
                    .connection
                    .produce(&seed.name, partition, Batch::plain(records).encode())
                    .await;
                assert_eq!(response.unwrap().error_code, 0);
            }
        }
    }

    fn describe(&self, seed: &Seed) -> String {
        format!(
            "{}: {}\n{}",
            seed.name,
            get(&self.worker, &seed.name, "status"),
            seed.history
        )
    }

    /// Waits until each connector has committed all records, or has more retries than in these metrics.
    async fn wait(&mut self, metrics: Option<&str>) {
        let mut now = String::new();
        for seed in &self.seeds {
            let (name, group, began) =
                (&seed.name, format!("connect-{}", seed.name), Instant::now());
            for partition in 0..PARTITIONS {
                while self
                    .connection
                    .committed(&group, name, partition as i32)
                    .await
                    .ok()
                    != Some(seed.end(partition))
                    && metrics.is_none_or(|before| retries(&now, name) <= retries(before, name))
                {
                    assert!(
                        began.elapsed() < WAIT,
                        "no progress of {}",
                        self.describe(seed)
                    );
                    tokio::time::sleep(POLL).await;
                    if metrics.is_some() {
                        now = self.worker.metrics();
                    }
                }
            }
        }
    }

    async fn check(&mut self) {
        self.wait(None).await;
        for seed in &self.seeds {
            let letters = records(self.broker.address, &format!("dead-{}", seed.name), 0).await;
            let values = letters.into_iter().map(|letter| {
                String::from_utf8_lossy(&letter.value.unwrap_or_default()).into_owned()
            });
            assert_eq!(
                BTreeSet::from_iter(values),
                seed.letters(),
                "dead letters of {}",
                self.describe(seed)
            );
        }
        // After a failover, the committed offsets are ahead of the tables.
        let (queries, began) = (
            String::from_iter(self.seeds.iter().map(Seed::query)),
            Instant::now(),
        );
        loop {
            let lines = self.postgres.sql(&queries);
            let tables = Vec::from_iter(lines.lines().map(|line| line.parse::<Value>().unwrap()));
            assert_eq!(tables.len(), self.seeds.len());
            let Some((seed, table)) = self
                .seeds
                .iter()
                .zip(tables)
                .find(|(seed, table)| seed.table() != *table)
            else {
                return;
            };
            assert!(
                began.elapsed() < WAIT,
                "{}found {table}\nexpected {}",
                self.describe(seed),
                seed.table()
            );
            tokio::time::sleep(POLL).await;
        }
    }

    /// The owners change their tables, and `event` happens before they repair them.
    async fn round(&mut self, event: fn(&mut Scene)) {
        let changes = Vec::from_iter(self.seeds.iter_mut().map(Seed::change));
        self.postgres.sql(&String::from_iter(
            changes.iter().map(|change| &*change.before),
        ));
        let metrics = self.worker.metrics();
        self.produce(PARTITIONS).await;
        self.wait(Some(&metrics)).await;
        self.produce(PARTITIONS).await;
        event(self);
        self.postgres.sql(&String::from_iter(
            changes.iter().map(|change| &*change.repair),
        ));
        self.check().await;
        self.postgres.sql(&String::from_iter(
            changes.iter().map(|change| &*change.after),
        ));
    }

    fn kill(&mut self) {
        self.worker.kill9();
        self.worker.start();
    }

    fn rotate_password(&mut self) {
        std::fs::write(&self.secret, "password=second-secret").unwrap();
        self.postgres.sql(
            "ALTER ROLE app PASSWORD 'second-secret'; SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'app'",
        );
    }

    /// The standby lacks the last records. Only one partition gets more.
    async fn fail_over(&mut self) {
        self.postgres.copy_to_standby();
        self.produce(PARTITIONS).await;
        self.check().await;
        self.postgres.kill9();
        self.produce(1).await;
        self.postgres.promote_standby();
        self.check().await;
    }

    async fn replay(&mut self) {
        self.postgres.sql(&String::from_iter(
            self.seeds.iter_mut().map(Seed::widen_and_replay),
        ));
        let worker = &self.worker;
        std::thread::scope(|scope| {
            for Seed { name, .. } in &self.seeds {
                scope.spawn(move || {
                    let (path, began) = (format!("/connectors/{name}/replay-dlq"), Instant::now());
                    let mut steps =
                        std::iter::repeat_with(|| call(worker, "POST", &path, &json!({})).1);
                    let last = steps
                        .find(|step| step["done"] != false || began.elapsed() > WAIT)
                        .unwrap();
                    assert!(
                        last["done"] == true && last["error"].is_null(),
                        "{name}: {last}"
                    );
                });
            }
        });
        self.check().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_equals_its_topic_whatever_its_owner_does() {
    let number = |name, default| {
        std::env::var(name).map_or(default, |text| text.parse::<u64>().expect("a number"))
    };
    let (first, count) = (
        number("OTTLA_OWNER_FIRST", 0),
        number("OTTLA_OWNER_SEEDS", 2),
    );
    for numbers in Vec::from_iter(first..first + count).chunks(AT_ONCE) {
        within(900, "a table's owner", async {
            let mut scene = Scene::start(numbers).await;
            scene.round(|_| {}).await;
            scene.round(Scene::kill).await;
            scene.fail_over().await;
            scene.replay().await;
            scene.round(Scene::rotate_password).await;
            assert_eq!(scene.worker.stop(), 0);
        })
        .await;
    }
}
