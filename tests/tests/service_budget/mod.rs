//! No request to the registry, the Connect API or an HTTP source, and nothing that they store, takes a broker down.

mod floods;
mod stored;

use std::time::Duration;

use ottla_tests::batch::{Batch, Record, now_ms};
use ottla_tests::broker::{Broker, free_address};
use ottla_tests::client::{Connection, Topic};
use serde_json::{Value, json};

use crate::registry::support::{Rest, prepare};

const MIB: usize = 1 << 20;
const BUDGET: usize = 512 * MIB;
const CAP: u64 = BUDGET as u64 / 4 * 5;
const KEY: &str = "ottla.services.memory.bytes";

/// A broker with all side services.
struct Node {
    broker: Broker,
    registry: Rest,
    connect: Rest,
    ingest: Rest,
}

impl Node {
    async fn start(services_mib: Option<usize>) -> Node {
        let mut broker = prepare();
        let registry = Rest::on(&mut broker, "");
        broker.set("process.roles", "broker,controller,registry,connect");
        broker.set("ottla.memory.bytes", &BUDGET.to_string());
        broker.set("group.initial.rebalance.delay.ms", "0");
        broker.set("transaction.state.log.replication.factor", "1");
        broker.set("transaction.state.log.min.isr", "1");
        let [connect, ingest] = [(); 2].map(|()| Rest(free_address()));
        let mut node = Node {
            broker,
            registry,
            connect,
            ingest,
        };
        node.restart(services_mib).await;
        let mut connection = Connection::open(node.broker.address).await.unwrap();
        for name in ["probe", "in"] {
            connection
                .create_topic(Topic {
                    name,
                    partitions: 1,
                    configs: &[],
                })
                .await
                .unwrap();
        }
        node
    }

    async fn restart(&mut self, services_mib: Option<usize>) {
        if self.broker.is_running() {
            self.broker.terminate().await;
        }
        let file = self.broker.data().with_file_name("worker.properties");
        let text = format!(
            "listeners=http://{}\nottla.ingest.listeners=http://{}\nottla.connect.spool.dir={}\n\
             ottla.connect.restart.delay.ms=500\n{}",
            self.connect.0,
            self.ingest.0,
            file.with_file_name("spool").display(),
            services_mib.map_or(String::new(), |mib| format!("{KEY}={}", mib * MIB))
        );
        std::fs::write(&file, text).unwrap();
        self.broker
            .set("ottla.connect.config", file.to_str().unwrap());
        self.registry.restart(&mut self.broker).await;
        self.validates_a_small_rule().await;
    }

    async fn validates_a_small_rule(&self) {
        let body = rule("SELECT a FROM t").to_string();
        self.connect
            .until("PUT /connectors/r/config/validate", &body, r#""errors":[]"#)
            .await;
    }

    async fn put(&self, name: &str, config: Value) {
        self.connect
            .until(
                &format!("PUT /connectors/{name}/config"),
                &config.to_string(),
                r#""tasks""#,
            )
            .await;
    }

    async fn status_has(&self, name: &str, text: &str) {
        self.connect
            .until(&format!("GET /connectors/{name}/status"), "", text)
            .await;
    }

    async fn produce(&self, topic: &str, value: impl Into<Vec<u8>>) {
        let mut connection = Connection::open(self.broker.address).await.unwrap();
        let batch = Batch::plain(vec![Record::of(value.into(), now_ms())]).encode();
        assert_eq!(
            connection
                .produce(topic, 0, batch)
                .await
                .unwrap()
                .error_code,
            0
        );
    }

    /// Produces throughout `work`, and fails if the peak memory passes the cap at which a container would be killed.
    async fn survives<T>(&self, what: &str, work: impl Future<Output = T>) -> T {
        let probe = async || {
            self.produce("probe", "x").await;
            let peak = self.broker.peak_resident_bytes();
            assert!(peak <= CAP, "{what}: {} MiB", peak >> 20);
        };
        let watch = async {
            loop {
                probe().await;
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        let result = tokio::select! {
            result = work => result,
            never = watch => never,
        };
        probe().await;
        println!(
            "{what}: peak of {} MiB",
            self.broker.peak_resident_bytes() >> 20
        );
        self.broker.reset_peak();
        assert!(!self.broker.log().contains("panicked"));
        result
    }
}

fn list(count: usize, separator: &str, item: impl Fn(usize) -> String) -> String {
    Vec::from_iter((0..count).map(item)).join(separator)
}

fn rule(select: &str) -> Value {
    json!({"connector.class": "io.ottla.connect.SqlConnector", "topics": "in", "sql": format!("INSERT INTO alerts {select}")})
}

fn filter(condition: &str) -> Value {
    rule(&format!("SELECT a FROM t WHERE {condition}"))
}

/// Each compiles to 3.5 MiB.
fn patterns(count: usize) -> Value {
    filter(&list(count, " OR ", |n| {
        format!(r"REGEXP(a, '\w{{1,64}}@shop{n}\.com')")
    }))
}

fn schema(format: &str, text: &str) -> Value {
    json!({"schemaType": format, "schema": text})
}

/// With 20 fields in each message.
fn protobuf(messages: usize) -> Value {
    let fields = list(20, "", |n| format!("string f{n}={};", n + 1));
    let messages = list(messages, "", |n| format!("message M{n} {{{fields}}}"));
    schema("PROTOBUF", &format!("syntax='proto3';{messages}"))
}

/// Just below this size.
fn long_avro(id: usize, mib: usize) -> Value {
    schema(
        "AVRO",
        &format!(
            r#"{{"type":"int","n{id}":"{}"}}"#,
            "x".repeat(mib * MIB - 1000)
        ),
    )
}
