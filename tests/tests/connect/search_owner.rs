//! Seeded histories of records and of what an index's owner does between them, on a real server. The documents must
//! equal a model of the topic, and only records that the mapping rejects may be dead letters.
//!
//! `OTTLA_OWNER_SEEDS` seeds run, from `OTTLA_OWNER_FIRST` on. Each has its own topic, connector and indexes. They share
//! the worker and its faults, whose schedule is fixed so that a seed has the same history when it runs alone.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine};
use ottla_tests::batch::now_ms;
use ottla_tests::broker::Broker;
use ottla_tests::client::{Connection, Topic};
use ottla_tests::proxy::{Proxy, Trouble};
use ottla_tests::random::Random;
use serde_json::{Value, json};

use super::opensearch::OpenSearch;
use super::replay::replay;
use super::search::{DEAD, connector, produce};
use super::sinks::records;
use super::worker::Worker;

const SEEDS_AT_ONCE: usize = 25;
const WAIT: Duration = Duration::from_secs(120);
/// How long a fault of an index stays.
const FAULT: Duration = Duration::from_millis(400);
const NO_ADDRESS: &str = "unknown";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    /// Keys are IDs, behind an alias.
    Replace,
    Stream,
    Upsert,
    /// Offsets are IDs, behind an alias.
    Append,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Round {
    Calm,
    /// One of the two nodes answers reads, but fails every other write or lookup.
    Timeouts,
    /// One of the two nodes is down.
    Failover,
    RotatedPassword,
    /// Before the written records are committed.
    KillAfterWrites,
    KillDuringWrites,
}

struct History<'a> {
    search: &'a OpenSearch,
    name: String,
    mode: Mode,
    random: Random,
    write_index: String,
    /// Keys and documents. A tombstone is null.
    log: Vec<(String, Value)>,
    /// The number in the name of a field that is renamed.
    renames: u64,
    /// The setting that keeps the write index from accepting records.
    fault: Option<&'static str>,
    is_replayed: bool,
    notes: Vec<String>,
}

fn is_bad(document: &Value) -> bool {
    document["address"] == NO_ADDRESS
}

impl<'a> History<'a> {
    fn new(search: &'a OpenSearch, seed: u64) -> History<'a> {
        let mode = [Mode::Replace, Mode::Stream, Mode::Upsert, Mode::Append][seed as usize % 4];
        let name = format!("owner-{seed}-events");
        let prefix = if mode == Mode::Stream { ".ds-" } else { "" };
        let mut history = History {
            search,
            write_index: format!("{prefix}{name}-000001"),
            name,
            mode,
            random: Random::new(seed),
            log: Vec::new(),
            renames: 0,
            fault: None,
            is_replayed: false,
            notes: Vec::new(),
        };
        history.put_template();
        if mode != Mode::Stream {
            let mut alias = json!({"is_write_index": true});
            if history.random.one_in(3) {
                alias["index_routing"] = "tenant".into();
            }
            search.put(
                &history.write_index,
                json!({"aliases": {&history.name: alias}}),
            );
        }
        history
    }

    fn note(&mut self, what: &str) {
        self.notes.push(format!("{what} at {}", self.log.len()));
    }

    fn put_template(&mut self) {
        let settings = json!({"number_of_shards": 1 + self.random.below(2), "number_of_replicas": 0, "translog.durability": "async"});
        let mut fields = json!({"address": {"type": "ip"}});
        let mut template = json!({"index_patterns": [format!("{}*", self.name)], "priority": 100});
        if self.mode == Mode::Stream {
            // Only the template can type a document that arrives while a data stream rolls over.
            fields["ref"] = json!({"type": "text"});
            fields["amount"] = json!({"type": "double"});
            template["data_stream"] = json!({});
        }
        template["template"] = json!({"settings": settings, "mappings": {"properties": fields}});
        self.search
            .put(&format!("_index_template/{}", self.name), template);
    }

    fn connector(&mut self, url: &str, secret: &Path) -> String {
        let own = match self.mode {
            Mode::Replace => "behavior.on.null.values=delete",
            Mode::Upsert => "behavior.on.null.values=delete\nindex.write.method=upsert",
            Mode::Stream => "data.stream.enabled=true",
            Mode::Append => "key.ignore=true",
        };
        let (name, size) = (&self.name, 3 + self.random.below(12));
        let keys = format!(
            "{DEAD}errors.deadletterqueue.topic.name={name}-dead\nschema.ignore=false\nbatch.size={size}\n\
             read.timeout.ms=60000\nretry.backoff.ms=20\n{own}\n\
             connection.username=app\nconnection.password=${{file:{}:password}}\n",
            secret.display()
        );
        connector(name, name, url, &keys)
    }

    fn roll_over(&mut self) {
        self.note("rollover");
        self.write_index = self.search.roll_over(&self.name);
    }

    fn set_fault(&mut self, setting: &'static str, value: Value) {
        self.note(&format!("{setting}={value}"));
        self.fault = (!value.is_null()).then_some(setting);
        self.search.put(
            &format!("{}/_settings", self.write_index),
            json!({setting: value}),
        );
    }

    fn act(&mut self) {
        match self.random.below(6) {
            0 => self.roll_over(),
            1 => self.put_template(),
            2 => self.renames += 1,
            3 => self.set_fault("index.blocks.write", true.into()),
            4 => {
                self.renames += 1;
                self.set_fault("index.mapping.total_fields.limit", 1.into());
            }
            _ => {}
        }
    }

    async fn produce(&mut self, connection: &mut Connection) {
        let renamed = format!("field{}", self.renames);
        let fields = [
            ("n", "int64"),
            ("address", "string"),
            ("ref", "string"),
            ("amount", "double"),
            (&renamed, "int64"),
        ];
        let fields = fields.map(|(name, kind)| json!({"field": name, "type": kind}));
        let mut values = Vec::new();
        for left in (0..4 + self.random.below(16)).rev() {
            let (n, key) = (self.log.len(), format!("k{}", self.random.below(16)));
            let reference = ["2026-03-01", "INV-7"][self.random.below(2) as usize];
            let mut document = json!({"n": n, "address": "10.1.2.3", "ref": reference, "amount": 0.5, &renamed: n});
            match self.random.below(10) {
                // The last one shows that the connector has read them all.
                _ if left == 0 => {}
                0 => document["address"] = NO_ADDRESS.into(),
                1 | 2 => document = Value::Null,
                _ => {}
            }
            let value =
                json!({"schema": {"type": "struct", "fields": fields}, "payload": document});
            values.push((
                key.clone(),
                (!document.is_null()).then(|| value.to_string()),
            ));
            self.log.push((key, document));
        }
        let values = values
            .iter()
            .map(|(key, value)| (Some(key.as_str()), value.as_deref(), now_ms()));
        produce(connection, &self.name, &Vec::from_iter(values)).await;
    }

    fn model(&self) -> Vec<(String, Value)> {
        let id = |offset: usize| match self.mode {
            Mode::Replace | Mode::Upsert => self.log[offset].0.clone(),
            Mode::Stream | Mode::Append => format!("{}+0+{offset}", self.name),
        };
        let mut documents = BTreeMap::new();
        for (offset, (_, document)) in self.log.iter().enumerate() {
            let supersedes = |later: usize| id(later) == id(offset) && !is_bad(&self.log[later].1);
            if is_bad(document) && (!self.is_replayed || (offset..self.log.len()).any(supersedes)) {
                continue;
            }
            let before = documents
                .remove(&id(offset))
                .filter(|_| self.mode == Mode::Upsert);
            if let Some(fields) = document.as_object() {
                let mut merged: serde_json::Map<_, _> = before.unwrap_or_default();
                merged.extend(fields.clone());
                documents.insert(id(offset), merged);
            }
        }
        documents
            .into_iter()
            .map(|(id, fields)| (id, fields.into()))
            .collect()
    }

    /// The documents that are missing, wrong or there twice.
    fn differences(&self) -> Vec<String> {
        let mut missing = self.model();
        let mut wrong = Vec::new();
        if self.search.count(&self.name) > 0 {
            for (id, _, mut source) in self.search.all(&self.name) {
                source
                    .as_object_mut()
                    .expect("a document")
                    .remove("@timestamp");
                match missing
                    .iter()
                    .position(|(own, document)| *own == id && *document == source)
                {
                    Some(at) => drop(missing.remove(at)),
                    None => wrong.push(format!("surplus {id}: {source}")),
                }
            }
        }
        wrong.extend(
            missing
                .iter()
                .map(|(id, document)| format!("missing {id}: {document}")),
        );
        wrong
    }

    fn describe(&self) -> String {
        format!("{} ({:?}) after {:?}", self.name, self.mode, self.notes)
    }

    async fn converge(&self) {
        let began = Instant::now();
        while let wrong @ [_, ..] = &self.differences()[..] {
            assert!(
                began.elapsed() < WAIT,
                "{}:\n{}",
                self.describe(),
                wrong.join("\n")
            );
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Once all records are committed.
    async fn check(&self, broker: &Broker, connection: &mut Connection) {
        let (name, began) = (&self.name, Instant::now());
        while connection
            .committed(&format!("connect-{name}"), name, 0)
            .await
            .ok()
            != Some(self.log.len() as i64)
        {
            assert!(
                began.elapsed() < WAIT,
                "{} does not commit",
                self.describe()
            );
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        assert_eq!(self.differences(), [""; 0], "{}", self.describe());
        let bad = BTreeSet::from_iter(
            self.log
                .iter()
                .filter(|(_, d)| is_bad(d))
                .map(|(_, d)| d["n"].as_u64()),
        );
        let letters = records(broker.address, &format!("{name}-dead"), bad.len()).await;
        let number =
            |value: &[u8]| serde_json::from_slice::<Value>(value).ok()?["payload"]["n"].as_u64();
        let letters = BTreeSet::from_iter(
            letters
                .iter()
                .map(|letter| number(letter.value.as_deref()?)),
        );
        assert_eq!(letters, bad, "dead letters of {}", self.describe());
        let mappings = self.search.get(&format!("/{name}/_mapping"));
        for (index, mapping) in mappings.as_object().expect("indexes") {
            let fields = &mapping["mappings"]["properties"];
            if !fields["n"].is_null() {
                let types = ["address", "ref", "amount"].map(|field| &fields[field]["type"]);
                assert_eq!(
                    types,
                    ["ip", "text", "double"],
                    "{index} of {}",
                    self.describe()
                );
            }
        }
    }

    fn relax_mapping_and_replay(&mut self, worker: &Worker) {
        self.note("replay");
        let relaxed = json!({"properties": {"address": {"type": "ip", "ignore_malformed": true}}});
        self.search.put(&format!("{}/_mapping", self.name), relaxed);
        let (is_done, text) = replay(worker, &self.name, &[]);
        assert!(is_done, "{}: {text}", self.describe());
        self.is_replayed = true;
    }

    fn remove(&self) {
        let path = match self.mode {
            Mode::Stream => format!("/_data_stream/{}", self.name),
            _ => format!("/{}-*", self.name),
        };
        self.search.ask("DELETE", &path, "");
    }
}

/// The server has no security plugin, so the proxies check the password.
fn set_password(nodes: &[Proxy; 2], secret: &Path, password: &str) {
    std::fs::write(secret, format!("password={password}")).expect("a file");
    let login = BASE64_STANDARD.encode(format!("app:{password}"));
    for node in nodes {
        node.require_authorization(&format!("Basic {login}"));
    }
}

fn set_faults(nodes: &[Proxy; 2], round: Round) {
    nodes.iter().for_each(Proxy::calm);
    let mut troubles = [
        Some(Trouble::AnswerSilent),
        None,
        Some(Trouble::Refused(504)),
        None,
        Some(Trouble::AnswerLost),
        None,
    ]
    .into_iter()
    .cycle();
    match round {
        Round::Timeouts => {
            nodes[1].set_rule(move |line| line.starts_with("POST").then(|| troubles.next()?)?)
        }
        Round::Failover => nodes[0].set_rule(|_| Some(Trouble::Cut)),
        _ => {}
    }
}

async fn run(search: &OpenSearch, seeds: &[u64]) {
    let broker = Broker::start().await;
    let mut connection = Connection::open(broker.address)
        .await
        .expect("a connection");
    let node = || Proxy::start_at(Ipv4Addr::LOCALHOST, search.address, FAULT);
    let nodes = [node().await, node().await];
    let url = format!("{},{}", nodes[0].url(), nodes[1].url());
    let mut all = Vec::from_iter(seeds.iter().map(|seed| History::new(search, *seed)));
    for history in &mut all {
        for name in [&history.name, &format!("{}-dead", history.name)] {
            let topic = Topic {
                name,
                partitions: 1,
                configs: &[],
            };
            connection.create_topic(topic).await.expect("a topic");
        }
    }
    let secret = tempfile::NamedTempFile::new().expect("a file");
    set_password(&nodes, secret.path(), "first-secret");
    let files = Vec::from_iter(
        all.iter_mut()
            .map(|history| history.connector(&url, secret.path())),
    );
    let start = |commit_interval_ms| {
        let keys = [
            ("offset.flush.interval.ms", commit_interval_ms),
            ("value.converter.schemas.enable", "true"),
            ("config.providers", "env,file"),
            ("config.providers.file.class", "FileConfigProvider"),
            ("ottla.connect.restart.delay.ms", "100"),
        ];
        let mut worker = Worker::prepare(broker.address, &keys, &files);
        worker.start();
        worker
    };
    let mut worker = start("600000");
    for round in [
        Round::Calm,
        Round::KillAfterWrites,
        Round::Timeouts,
        Round::Failover,
        Round::RotatedPassword,
        Round::KillDuringWrites,
    ] {
        set_faults(&nodes, round);
        if round == Round::RotatedPassword {
            set_password(&nodes, secret.path(), "second-secret");
        }
        for history in &mut all {
            if round != Round::Calm {
                history.act();
            }
            history.produce(&mut connection).await;
            // While the records are being written.
            if round != Round::Calm && history.fault.is_none() && history.random.one_in(3) {
                history.roll_over();
            }
        }
        if round == Round::KillDuringWrites {
            worker.kill9();
            worker = start("200");
        }
        if all.iter().any(|history| history.fault.is_some()) {
            tokio::time::sleep(FAULT).await;
        }
        for history in &mut all {
            if let Some(setting) = history.fault {
                history.set_fault(setting, Value::Null);
            }
        }
        for history in &all {
            history.converge().await;
        }
        if round == Round::KillAfterWrites {
            worker.kill9();
            all.iter_mut().for_each(History::roll_over);
            worker.start();
        }
    }
    for history in &all {
        history.check(&broker, &mut connection).await;
    }
    std::thread::scope(|scope| {
        for history in &mut all {
            scope.spawn(|| history.relax_mapping_and_replay(&worker));
        }
    });
    for history in &all {
        history.check(&broker, &mut connection).await;
        history.remove();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn documents_equal_the_topic_whatever_the_owner_does() {
    let number = |name, default: u64| {
        std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
    };
    let first = number("OTTLA_OWNER_FIRST", 0);
    let seeds = Vec::from_iter(first..first + number("OTTLA_OWNER_SEEDS", 2));
    let search = OpenSearch::start();
    for seeds in seeds.chunks(SEEDS_AT_ONCE) {
        run(&search, seeds).await;
        println!("seeds {seeds:?} passed");
    }
}
