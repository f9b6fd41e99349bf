//! One seed's records and events. Nobody restarts a task: the connector must recover by itself.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ottla_tests::batch::{Batch, Record};
use ottla_tests::client::{Connection, Topic, code};
use ottla_tests::random::Random;
use serde_json::Value;
use tokio::runtime::Runtime;

use super::logins::Logins;
use super::model::{Format, Row, with_schema};
use crate::connect::audit::verify;
use crate::connect::changes::gate::Gate;
use crate::connect::replay::replay;
use crate::connect::rest::call;
use crate::connect::search::NOON_MS;
use crate::connect::seaweed::Seaweed;
use crate::connect::sinks::records;
use crate::connect::worker::Worker;

const WAIT: Duration = Duration::from_secs(180);
const LOOK_AGAIN: Duration = Duration::from_millis(100);
const ALL_ACTIONS: [&str; 3] = ["Read", "List", "Write"];

#[derive(Clone, Copy, Debug)]
enum Event {
    RotateKey,
    DenyWrites,
    /// Another connector has uploaded the next record already.
    SameObject,
    /// Another program's object has the next name for a while.
    OtherObject,
    UnrelatedObject,
    Expire,
    TimeOut,
    AddField,
    RenameField,
    Replay,
}

pub struct History<'a> {
    pub seed: u64,
    /// Of its topic, connector, bucket and user.
    pub name: String,
    random: Random,
    runtime: &'a Runtime,
    broker: SocketAddr,
    logins: &'a Logins<'a>,
    bucket: Seaweed,
    has_bucket: bool,
    gate: Gate,
    secret: String,
    format: Format,
    is_audited: bool,
    flush_size: u64,
    events: Vec<Event>,
    fields: Vec<String>,
    /// The end offset of each partition.
    ends: Vec<i64>,
    /// What the objects must have.
    rows: Vec<Row>,
    /// The values of the records at fault.
    bad: BTreeSet<Bytes>,
    /// The rows of those that the next replay rounds.
    too_precise: Vec<Row>,
    /// The owner's objects, which must stay as they are.
    foreign: BTreeMap<String, Vec<u8>>,
    expired: BTreeMap<String, Vec<u8>>,
}

impl<'a> History<'a> {
    pub fn new(
        seed: u64,
        runtime: &'a Runtime,
        broker: SocketAddr,
        logins: &'a Logins<'a>,
    ) -> History<'a> {
        use Event::*;
        let (mut random, name) = (Random::new(seed), format!("seed-{seed}"));
        let mut history = History {
            seed,
            runtime,
            broker,
            logins,
            bucket: logins.seaweed.other_bucket(&name),
            has_bucket: random.one_in(2),
            gate: runtime.block_on(Gate::start(logins.seaweed.address())),
            secret: String::new(),
            format: [Format::Parquet, Format::Json][seed as usize % 2],
            is_audited: random.one_in(2),
            flush_size: 2 + random.below(12),
            events: vec![
                RotateKey,
                DenyWrites,
                SameObject,
                OtherObject,
                UnrelatedObject,
                Expire,
                TimeOut,
                AddField,
                RenameField,
                Replay,
            ],
            fields: vec!["amount".into()],
            ends: vec![0; 1 + random.below(2) as usize],
            rows: Vec::new(),
            bad: BTreeSet::new(),
            too_precise: Vec::new(),
            foreign: BTreeMap::new(),
            expired: BTreeMap::new(),
            random,
            name,
        };
        let topic = Topic {
            name: &history.name,
            partitions: history.ends.len() as i32,
            configs: &[],
        };
        runtime
            .block_on(history.connect().create_topic(topic))
            .expect("a topic");
        if history.has_bucket {
            history.bucket.create_bucket();
        }
        history.rotate_key();
        history.allow_rounding(false);
        history
    }

    pub fn connector(&self) -> String {
        let History {
            name,
            format,
            is_audited,
            flush_size,
            ..
        } = self;
        let (url, secret) = (self.gate.url(), self.logins.reference(name));
        let rounding = self.logins.reference(&format!("{name}-rounding"));
        format!(
            "name={name}\nconnector.class=S3Sink\ntopics={name}\ns3.bucket.name={name}\ns3.region=us-east-1\n\
             store.url={url}\naws.access.key.id=key-{name}\naws.secret.access.key={secret}\n\
             value.converter=JsonConverter\nformat.class={format:?}Format\ns3.compression.type=gzip\n\
             flush.size={flush_size}\nottla.rotate.idle.ms=100\nottla.audit.enable={is_audited}\n\
             ottla.allow.rounding={rounding}\nretry.backoff.ms=1000\nerrors.tolerance=all\n\
             errors.deadletterqueue.topic.name={name}-dead\nerrors.deadletterqueue.topic.replication.factor=1\n\
             errors.deadletterqueue.context.headers.enable=true\n"
        )
    }

    fn connect(&self) -> Connection {
        self.runtime
            .block_on(Connection::open(self.broker))
            .expect("a connection")
    }

    fn rotate_key(&mut self) {
        self.secret = format!("secret-{:032x}", self.random.number());
        self.logins.write(&self.name, &self.secret);
        self.logins.set(&self.name, &self.secret, &ALL_ACTIONS);
    }

    fn allow_rounding(&self, allows: bool) {
        self.logins
            .write(&format!("{}-rounding", self.name), &allows.to_string());
    }

    fn draw_row(&mut self) -> Row {
        let n = self.ends.iter().sum();
        let at = NOON_MS * 1_000_000 + self.random.below(1 << 30) as i64 * 1000;
        let fields = self
            .fields
            .iter()
            .map(|name| (name.clone(), self.random.number() as i64));
        fields.chain([("n".into(), n), ("at".into(), at)]).collect()
    }

    fn send(&self, partition: usize, values: Vec<String>) {
        let records = values.into_iter().map(|value| Record::of(value, NOON_MS));
        let (batch, began) = (Batch::plain(records.collect()).encode(), Instant::now());
        let mut connection = self.connect();
        loop {
            let sent = connection.produce(&self.name, partition as i32, batch.clone());
            match self.runtime.block_on(sent).expect("a response").error_code {
                0 => return,
                error => assert!(
                    code::is_misdirected(error) && began.elapsed() < WAIT,
                    "code {error}"
                ),
            }
            std::thread::sleep(LOOK_AGAIN);
        }
    }

    /// At least one of the records is good.
    fn produce(&mut self) {
        let partition = self.random.below(self.ends.len() as u64) as usize;
        let (count, mut values) = (1 + self.random.below(10), Vec::new());
        let good = self.random.below(count);
        for index in 0..count {
            let row = self.draw_row();
            let mut finer = row.clone();
            finer.insert("at".into(), row["at"] + 1 + self.random.below(999) as i64);
            let (value, stored) = match self.random.below(8) {
                0 if index != good => (format!("no JSON {}", row["n"]), None),
                1 if self.format == Format::Json => (with_schema(&finer), Some(finer)),
                1 if index != good => {
                    self.too_precise.push(row);
                    (with_schema(&finer), None)
                }
                _ => (with_schema(&row), Some(row)),
            };
            self.bad
                .extend(stored.is_none().then(|| Bytes::from(value.clone())));
            self.rows.extend(stored);
            self.ends[partition] += 1;
            values.push(value);
        }
        self.send(partition, values);
    }

    fn status(&self, worker: &Worker) -> String {
        let path = format!("/connectors/{}/status", self.name);
        call(worker, "GET", &path, &Value::Null).1.to_string()
    }

    fn until(&self, worker: &Worker, what: &str, mut is_done: impl FnMut() -> bool) {
        let began = Instant::now();
        while !is_done() {
            assert!(
                began.elapsed() < WAIT,
                "waiting for {what}: {}",
                self.status(worker)
            );
            std::thread::sleep(LOOK_AGAIN);
        }
    }

    /// A status would also show earlier failures.
    fn denials(&self, worker: &Worker) -> usize {
        let (log, failed) = (worker.log(), format!("task {}-0 failed", self.name));
        let lines = log
            .split(&failed)
            .skip(1)
            .filter_map(|rest| rest.lines().next());
        lines.filter(|line| line.contains("AccessDenied")).count()
    }

    fn catch_up(&self, worker: &Worker) {
        let (group, mut connection) = (format!("connect-{}", self.name), self.connect());
        for (partition, end) in (0..).zip(&self.ends) {
            self.until(worker, "the last commit", || {
                let committed = connection.committed(&group, &self.name, partition);
                self.runtime.block_on(committed).is_ok_and(|at| at == *end)
            });
        }
    }

    /// The objects that have records.
    fn objects(&self) -> Vec<String> {
        let keys = self.bucket.list().into_iter();
        keys.filter(|key| key.ends_with(self.format.extension()))
            .collect()
    }

    /// Puts an object under the next record's name, and then produces that record.
    fn take_next_name(&mut self, worker: &Worker, is_same: bool) -> (String, Vec<u8>) {
        self.catch_up(worker);
        let (row, other) = (self.draw_row(), self.draw_row());
        let (name, offset, extension) = (&self.name, self.ends[0], self.format.extension());
        let key = format!("topics/{name}/partition=0/{name}+0+{offset:010}.{extension}");
        let object = self.format.write(if is_same { &row } else { &other });
        self.bucket.overwrite(&key, &object);
        self.send(0, vec![with_schema(&row)]);
        self.ends[0] += 1;
        self.rows.push(row);
        (key, object)
    }

    fn happen(&mut self, worker: &Worker, event: Event) {
        match event {
            Event::RotateKey => self.rotate_key(),
            Event::DenyWrites => {
                let (left, before) = (self.random.below(3) as usize, self.denials(worker));
                self.logins
                    .set(&self.name, &self.secret, &ALL_ACTIONS[..left]);
                self.produce();
                self.until(worker, "a denial", || self.denials(worker) > before);
                self.logins.set(&self.name, &self.secret, &ALL_ACTIONS);
            }
            Event::SameObject => {
                let (key, object) = self.take_next_name(worker, true);
                self.foreign.insert(key, object);
                self.catch_up(worker);
            }
            Event::OtherObject => {
                let (key, object) = self.take_next_name(worker, false);
                self.until(worker, "a mismatch", || {
                    self.status(worker).contains("does not match offsets")
                });
                assert_eq!(self.bucket.read(&key), object);
                self.bucket.delete(&key);
            }
            Event::UnrelatedObject => {
                let key = format!("topics/{}/partition=0/notes.txt", self.name);
                self.bucket.overwrite(&key, b"notes");
                self.foreign.insert(key, b"notes".into());
            }
            Event::Expire => {
                self.catch_up(worker);
                for key in self.objects() {
                    self.expired.insert(key.clone(), self.bucket.read(&key));
                    self.bucket.delete(&key);
                }
            }
            Event::TimeOut => {
                self.time_out(worker);
                self.gate.time_out(false);
            }
            Event::AddField => self.fields.push("added".into()),
            Event::RenameField => self.fields[0] = "renamed".into(),
            Event::Replay => {
                self.catch_up(worker);
                self.allow_rounding(true);
                let (is_done, text) = replay(worker, &self.name, &["--where", "stage=TASK_PUT"]);
                assert!(is_done, "{text}");
                self.allow_rounding(false);
                self.rows.append(&mut self.too_precise);
            }
        }
    }

    fn time_out(&mut self, worker: &Worker) {
        self.gate.time_out(true);
        self.produce();
        self.until(worker, "a timeout", || self.gate.has_timed_out());
    }

    /// The events of one run of the worker.
    pub fn live(&mut self, worker: &Worker, kills_left: usize) {
        self.gate.hold(None);
        self.gate.time_out(false);
        self.produce();
        if !std::mem::replace(&mut self.has_bucket, true) {
            // SeaweedFS denies an upload that would create the bucket.
            self.until(worker, "a denial", || self.denials(worker) > 0);
            self.bucket.create_bucket();
        }
        for _ in 0..self.events.len() / (kills_left + 1) {
            let index = self.random.below(self.events.len() as u64) as usize;
            let event = self.events.swap_remove(index);
            println!("{}: {event:?}", self.name);
            self.happen(worker, event);
            self.produce();
        }
        // A kill must not be what repairs the task.
        self.catch_up(worker);
    }

    /// Leaves a plan whose upload has or has not reached the bucket.
    pub fn interrupt_upload(&mut self, worker: &Worker) {
        if self.random.one_in(2) {
            return self.time_out(worker);
        }
        self.gate.hold(Some("partition"));
        self.produce();
        self.until(worker, "an upload", || self.gate.waiting() > 0);
    }

    pub fn check(&mut self) {
        let kept = self.objects();
        for (key, object) in &self.expired {
            assert!(!kept.contains(key), "{key} was written again");
            self.bucket.overwrite(key, object);
        }
        let mut found = Vec::new();
        for key in self.objects() {
            let rows = self.format.read(self.bucket.read(&key));
            assert!(
                key.contains("replayed+") || rows.is_sorted_by_key(|row| row["n"]),
                "{key}"
            );
            found.extend(rows);
        }
        found.sort_by_key(|row| row["n"]);
        self.rows.sort_by_key(|row| row["n"]);
        assert_eq!(found, self.rows);
        let dead = format!("{}-dead", self.name);
        let letters = self
            .runtime
            .block_on(records(self.broker, &dead, self.bad.len()));
        assert_eq!(
            BTreeSet::from_iter(letters.into_iter().filter_map(|letter| letter.value)),
            self.bad
        );
        for (key, object) in &self.foreign {
            assert_eq!(self.bucket.read(key), *object, "{key}");
            // The audit would report it.
            if !key.ends_with(self.format.extension()) {
                self.bucket.delete(key);
            }
        }
        if self.is_audited {
            let verified = verify(&self.bucket.target("topics"), &self.bucket, &[]);
            assert_eq!(verified.code, 0, "{verified}");
        }
    }
}
