//! A rule whose tasks a test starts and runs one by one.

use std::ops::Range;

use ottla_connect_rules::sql::task::Fault;

use super::*;
use crate::session::{Phase, Session};

pub const BOTH: &[i32] = &[0, 1];

/// Task N reads partition N of each input.
pub struct Job {
    pub world: World,
    tasks: BTreeMap<i32, Session>,
    pub sent: i64,
}

impl Job {
    pub fn new(partitions: usize, sql: &str, keys: &str) -> Job {
        let mut world = World::of_rule("SELECT id FROM t", "");
        world.connectors.clear();
        world.client.kafka.borrow_mut().grow("u", 2);
        world
            .client
            .kafka
            .borrow_mut()
            .topics
            .get_mut("t")
            .unwrap()
            .truncate(partitions);
        let mut job = Job {
            world,
            tasks: BTreeMap::new(),
            sent: 0,
        };
        job.start(&BOTH[..partitions], sql, keys).unwrap();
        job
    }

    /// Restarts these tasks with a statement. In `keys`, `~` stands for a space. The error is a refusal.
    pub fn start(&mut self, tasks: &[i32], sql: &str, keys: &str) -> Result<(), String> {
        for mut session in tasks.iter().filter_map(|task| self.tasks.remove(task)) {
            session.stop().unwrap();
        }
        let keys =
            format!("name=r connector.class=SqlConnector topics=t sql.late.topic=kept {keys}");
        let pairs = keys.split(' ').filter_map(|pair| pair.split_once('='));
        let props = pairs
            .chain([("sql", sql)])
            .map(|(key, value)| (key.to_owned(), value.replace('~', " ")));
        let version = Version::new(0, props.collect());
        for &task in tasks {
            let mut session = Session::open(&self.world.client, &version, &Rc::default(), false);
            let setup = &session.setup;
            let own = setup
                .topics
                .inputs
                .iter()
                .filter_map(|it| setup.index_of(&it.name, task));
            session.phase = Phase::Assigned(own.collect());
            for _ in 0..2 {
                self.run(&[], 1);
                match session.round(false, &Rc::default()) {
                    Err(Fault::Fail(error)) => return Err(error.message),
                    outcome => outcome.unwrap(),
                }
            }
            assert!(matches!(session.phase, Phase::Active(_)));
            self.tasks.insert(task, session);
        }
        Ok(())
    }

    /// Also ends all tasks.
    pub fn delete_changelog(&mut self) {
        self.tasks.clear();
        let mut kafka = self.world.client.kafka.borrow_mut();
        kafka.topics.remove("connect-r-changelog").unwrap();
    }

    /// A round takes half a second. A task that finds a later epoch stops.
    pub fn run(&mut self, tasks: &[i32], rounds: usize) {
        for _ in 0..rounds {
            self.world.run_until(self.world.client.now() + 500);
            self.tasks.retain(|task, session| {
                !tasks.contains(task) || session.round(false, &Rc::default()).is_ok()
            });
        }
    }

    /// Sends a record of each card, with an event time and a Kafka timestamp of these ages.
    pub fn send(&mut self, (topic, partition): (&str, i32), cards: Range<i64>, ages: [i64; 2]) {
        let [time, timestamp] = ages.map(|age| self.world.client.now() - age);
        for card in cards {
            let value = json!({"id": self.sent, "card": card, "shop": card + 100, "one": 1, "ts": time, "paid": time - 3000});
            self.world.produce(&json!({
                "do": "send", "topic": topic, "partition": partition, "timestamp": timestamp,
                "key": json!({"card": card}).to_string(), "value": value.to_string(),
            }));
            self.sent += 1;
        }
    }

    /// Card 0 pays every two seconds.
    pub fn pay(&mut self, partition: i32, count: usize) {
        for _ in 0..count {
            self.send(("t", partition), 0..1, [0, 0]);
            self.run(BOTH, 4);
        }
    }

    pub fn rows(&self, topics: &[&str]) -> Vec<Value> {
        let kafka = self.world.client.kafka.borrow();
        let logs = topics.iter().flat_map(|topic| &kafka.topics[*topic]);
        let records = logs.flat_map(|log| kafka.logs[*log].committed());
        records
            .map(|it| serde_json::from_slice(it.value.as_deref().unwrap()).unwrap())
            .collect()
    }

    /// The values of a column in these topics, in ascending order.
    pub fn column(&self, topics: &[&str], name: &str) -> Vec<i64> {
        let mut values = Vec::from_iter(self.rows(topics).iter().map(|row| number(&row[name])));
        values.sort_unstable();
        values
    }

    #[track_caller]
    pub fn assert_each_record_once(&mut self, topics: &[&str], case: &str) {
        self.run(BOTH, 50);
        assert_eq!(
            self.column(topics, "id"),
            Vec::from_iter(0..self.sent),
            "{case}"
        );
    }

    /// The second task has not received its part of these records.
    pub fn with_events_in_flight(sql: &str, keys: &str, count: i64, ages: [i64; 2]) -> Job {
        let mut job = Job::new(2, sql, keys);
        job.pay(1, 8);
        job.send(("t", 0), 1..1 + count, ages);
        job.run(&[0], 4 + count as usize / 100);
        job
    }
}
