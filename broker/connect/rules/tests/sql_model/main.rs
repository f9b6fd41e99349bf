//! Runs the scenarios of `tests/tests/sql/model` with the worker's real tasks on an in-memory Kafka.
//!
//! `OTTLA_SQL_MODEL_SEEDS` seeds run, from `OTTLA_SQL_FIRST` on. A single seed prints its history.

mod clients;
mod connector;
mod disk;
mod edits;
mod failover;
mod job;
mod kafka;
#[path = "../../../../../tests/tests/sql/model/oracle.rs"]
mod oracle;
mod problems;
mod session;
mod slices;
mod time;
mod unions;
mod upgrade;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use ottla_connect_rules::sql::task::{Cluster, Outgoing};
use serde_json::{Value, json};

use self::clients::{Client, Kill};
use self::connector::Connector;
use self::kafka::Kafka;
use self::oracle::{Oracle, list, number, record, seeds, text};
use self::session::Version;

const START_MS: i64 = 1_800_000_000_000;
/// This many seeds from 0 on cover every feature.
const DEFAULT_SEEDS: u64 = 120;
/// After the last step, the tasks must stop committing within this time.
const PATIENCE_MS: i64 = 600_000;

struct World {
    client: Client,
    connectors: BTreeMap<String, Connector>,
    /// Writes the input, if that is transactional.
    producer: Option<usize>,
}

impl World {
    fn run_until(&mut self, end: i64) {
        while self.client.now() < end {
            let next = self
                .connectors
                .values()
                .map(Connector::next_round)
                .fold(end, i64::min);
            let next = next.max(self.client.now() + 1);
            self.client.kafka.borrow_mut().advance(next);
            for connector in self.connectors.values_mut() {
                connector.run(&self.client);
            }
        }
    }

    fn apply(&mut self, step: &Value) {
        self.client.trace(format_args!("step {step}"));
        let Some(rule) = step["rule"].as_str() else {
            return self.produce(step);
        };
        let connector = self.connectors.entry(rule.to_owned()).or_default();
        let task = || number(&step["task"]) as usize;
        let fate = || step["copy"].as_str().unwrap_or("kept copy");
        match text(&step["do"]) {
            "configure" => {
                let keys = step["config"].as_object().unwrap().iter();
                let props = keys.map(|(key, value)| (key.clone(), text(value).to_owned()));
                let version = Version::new(step["version"].as_i64().unwrap_or(0), props.collect());
                connector.configure(&self.client, Rc::new(version));
            }
            "delete" => {
                connector.restart();
                self.client
                    .kafka
                    .borrow_mut()
                    .topics
                    .remove(text(&step["topic"]));
            }
            "expire" | "compact" if connector.is_calm(self.client.now()) => self.remove(rule, step),
            "expire" | "compact" => {}
            "freeze" => connector.freeze(task(), number(&step["until"])),
            "kill" => connector.kill(task(), Kill::Done, fate()),
            "kill in a send" => {
                connector.kill(task(), Kill::AfterSends(number(&step["sends"])), fate())
            }
            "kill before a commit" => connector.kill(task(), Kill::BeforeCommit, fate()),
            "kill after a commit" => connector.kill(task(), Kill::AfterCommit, fate()),
            other => panic!("unknown step {other}"),
        }
    }

    /// Applies retention or compaction to the records that a rule has read.
    fn remove(&self, rule: &str, step: &Value) {
        let (topic, compacts) = (text(&step["topic"]), step["do"] == "compact");
        let partitions = self.client.partitions(topic).unwrap();
        let committed = self
            .client
            .committed(&format!("connect-{rule}"), topic, partitions, true);
        for (partition, (below, _)) in (0..).zip(committed.unwrap()) {
            let mut kafka = self.client.kafka.borrow_mut();
            let log = kafka.find(topic, partition);
            let (log, below) = (&mut kafka.logs[log], below.max(0));
            let records = match compacts {
                true => log.compact(below, |key| key.split(|byte| *byte == b',').next().unwrap()),
                false => log.expire(below, number(&step["before"])),
            };
            let offsets = Vec::from_iter(records.iter().map(|record| record.offset));
            log.removed.extend(offsets.iter().copied().zip(records));
            drop(kafka);
            if !offsets.is_empty() {
                self.client.note(json!({
                    "did": "remove", "rule": rule, "log": [topic, partition], "offsets": offsets, "compacts": compacts,
                }));
            }
        }
    }

    fn produce(&mut self, step: &Value) {
        let mut kafka = self.client.kafka.borrow_mut();
        match text(&step["do"]) {
            "send" => {
                let record = Outgoing {
                    topic: text(&step["topic"]),
                    partition: Some(number(&step["partition"]) as i32),
                    key: step["key"].as_str().map(str::as_bytes),
                    value: step["value"].as_str().map(str::as_bytes),
                    headers: &[],
                };
                kafka.append(self.producer, record, step["timestamp"].as_i64());
            }
            "grow" => drop(kafka.grow(text(&step["topic"]), number(&step["partitions"]) as i32)),
            end @ ("commit" | "abort") => {
                kafka.end_transaction(self.producer.unwrap(), end == "commit")
            }
            other => panic!("unknown step {other}"),
        }
    }
}

/// Returns the committed records of the scenario's topics, also the removed ones, and the journal.
fn run(seed: u64, scenario: &Value, traces: bool) -> (Value, Value) {
    let (mut kafka, topics) = (
        Kafka::new(seed, START_MS),
        scenario["topics"].as_object().unwrap(),
    );
    for (name, partitions) in topics {
        kafka.grow(name, number(partitions) as i32);
    }
    let mut world = World {
        producer: (scenario["transactional"] == true)
            .then(|| kafka.start_producer("input".to_owned())),
        connectors: BTreeMap::new(),
        client: Client {
            kafka: Rc::new(RefCell::new(kafka)),
            fetch_records: number(&scenario["fetch_records"]),
            fetch_ms: number(&scenario["fetch_ms"]),
            round_ms: number(&scenario["round_ms"]),
            traces,
            slices: slices::draw(seed, scenario),
            history: None,
        },
    };
    for step in list(&scenario["steps"]) {
        world.run_until(number(&step["at"]));
        world.apply(step);
    }
    let mut active_at = world.client.now();
    let deadline = active_at + PATIENCE_MS;
    while world.client.now() < active_at + number(&scenario["quiet_ms"]) {
        assert!(
            active_at < deadline,
            "the tasks do not start, or keep committing without input"
        );
        world.run_until(active_at + number(&scenario["quiet_ms"]));
        active_at = match world.connectors.values().all(Connector::is_running) {
            true => active_at.max(world.client.kafka.borrow().committed_at),
            false => world.client.now(),
        };
    }
    let kafka = world.client.kafka.borrow();
    let topics = Value::from_iter(topics.keys().map(|name| {
        let records = kafka.topics[name]
            .iter()
            .map(|log| &kafka.logs[*log])
            .flat_map(|log| log.removed.values().chain(log.committed()));
        let records = records.map(|r| {
            record(
                r.partition,
                r.offset,
                r.timestamp,
                r.key.as_deref(),
                r.value.as_deref(),
            )
        });
        (name, Value::from_iter(records))
    }));
    (topics, json!(kafka.journal))
}

/// Returns what the seeds cover.
fn assert_pass(seeds: &[u64]) -> Value {
    let (mut oracle, mut failed) = (Oracle::start(), Vec::new());
    for &seed in seeds {
        let scenario = oracle.call("draw", &[&json!(seed), &json!(START_MS)]);
        let problems = match std::panic::catch_unwind(|| run(seed, &scenario, seeds.len() == 1)) {
            Ok((topics, journal)) => oracle.call("check", &[&json!(seed), &topics, &journal]),
            Err(_) => json!(["the panic above"]),
        };
        if !list(&problems).is_empty() {
            println!("seed {seed} ({}): {problems}", text(&scenario["features"]));
            failed.push(seed);
        }
    }
    let coverage = oracle.call("coverage", &[]);
    println!("{coverage}");
    assert!(
        failed.is_empty(),
        "seeds {failed:?} fail. Replay one with OTTLA_SQL_MODEL_SEEDS=1 OTTLA_SQL_FIRST=SEED"
    );
    coverage
}

#[test]
fn seeds_that_have_failed_before_pass() {
    assert_pass(&[194, 527, 707, 1236, 1411, 1639, 1651, 1806, 2516, 6316]);
}

#[test]
fn alerts_do_not_depend_on_the_delivery() {
    let seeds = seeds("OTTLA_SQL_MODEL_SEEDS", DEFAULT_SEEDS);
    let coverage = assert_pass(&seeds);
    if (0..DEFAULT_SEEDS).all(|seed| seeds.contains(&seed)) {
        assert_eq!(coverage["lacking"], json!([]));
    }
}

#[test]
fn a_seed_gives_the_same_records_twice() {
    let scenario = Oracle::start().call("draw", &[&json!(1), &json!(START_MS)]);
    assert_eq!(run(1, &scenario, false), run(1, &scenario, false));
}
