//! Connector histories for the sinks that send requests: OpenSearch, with keys or offsets as document ids, and webhooks.
//!
//! The sinks and their HTTP clients are real. The brokers, the task loop and the endpoint are simulated. In the end the
//! endpoint has every record once, or the last record of every key, unless the history explains why not.

mod endpoint;
mod world;

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::time::Duration;

use ottla_connect::sink::Replaced;
use ottla_connect_sdk::clients::mark::MARK_PREFIX;
use ottla_connect_sdk::testing::{assert_none, variable};
use rand::RngExt;
use rand::seq::IndexedRandom;

use self::world::{Defect, Partition, Record, Sink, World, topic_partition};

const EVENTS: usize = 24;

/// The events that the documented exceptions to exactly-once delivery depend on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Seen {
    Batching,
    TransformChanged,
    MetadataDropped,
    LogReplaced,
    Mirrored,
}

struct History {
    world: World,
    seen: BTreeSet<Seen>,
}

impl History {
    async fn step(&mut self) -> Result<(), String> {
        let world = &mut self.world;
        match world.random.random_range(0..100) {
            0..20 => {}
            20..32 => world.commit(),
            32..42 => self.kill(),
            42..47 => self.stop().await,
            47..57 => self.change().await,
            57..62 => self.pause().await?,
            62..70 => {
                let failures = [world.random.random(), world.random.random()];
                world.note(format!("requests fail; they take effect: {failures:?}"));
                world.endpoint.received().failures = failures.into();
            }
            70..80 => self.move_offsets().await,
            80..84 => self.add_partition(),
            84..89 => self.recreate_topic().await,
            89..92 => self.mirror().await,
            92..95 => self.truncate().await,
            _ => self.expire(),
        }
        self.produce();
        let world = &mut self.world;
        let (count, turns) = (
            world.random.random_range(0..12),
            world.random.random_range(0..40),
        );
        world.read(count);
        world
            .work(if turns < 20 { turns } else { usize::MAX })
            .await;
        Ok(())
    }

    /// A key stays in one partition.
    fn produce(&mut self) {
        let world = &mut self.world;
        for _ in 0..world.random.random_range(0..10) {
            let index = world.random.random_range(0..world.partitions.len());
            world.partitions[index].log.push(world.records.len());
            world.records.push(Record {
                id: format!("t+{index}+{}", world.partitions[index].log.len() - 1),
                key: format!("{index}-{}", world.random.random_range(0..5)),
                is_tombstone: world.sink == Sink::Keys && world.random.random_ratio(1, 6),
            });
        }
    }

    fn kill(&mut self) {
        self.world.note("kill");
        self.world.task = None;
    }

    async fn stop(&mut self) {
        self.world.note("stop");
        self.world.work(usize::MAX).await;
        self.world.commit();
        self.world.task = None;
    }

    async fn stop_or_kill(&mut self) {
        match self.world.random.random() {
            true => self.stop().await,
            false => self.kill(),
        }
    }

    async fn change(&mut self) {
        self.stop_or_kill().await;
        let world = &mut self.world;
        let changes: &[(&str, &[&str])] = match world.sink {
            Sink::Webhook => &[
                ("transforms", &[]),
                ("max.in.flight.requests", &["1", "3"]),
                ("ottla.body.format", &["value", "record"]),
                ("batching.enabled", &["true", "false"]),
                ("batch.max.size", &["2", "5"]),
            ],
            _ => &[
                ("transforms", &[]),
                ("max.in.flight.requests", &["1", "3"]),
                ("batch.size", &["1", "4", "100"]),
                ("behavior.on.version.conflict", &["ignore", "warn"]),
            ],
        };
        let (key, values) = *changes.choose(&mut world.random).unwrap();
        let value = values.choose(&mut world.random);
        world.note(format!("change {key} to {value:?}"));
        match value {
            Some(value) => drop(world.props.insert(key.into(), value.to_string())),
            None => {
                world.transform += 1;
                world.props.insert(key.into(), world.transform.to_string());
                self.seen.insert(Seen::TransformChanged);
            }
        }
        if (key, value) == ("batching.enabled", Some(&"true")) {
            self.seen.insert(Seen::Batching);
        }
    }

    /// A worker stops for longer than its session, with records that it has read. Another takes over. Then it wakes.
    async fn pause(&mut self) -> Result<(), String> {
        self.world.note("pause");
        self.world.catch_up().await;
        if self.world.defect != Some(Defect::KeepsLease) {
            self.world
                .task
                .as_mut()
                .unwrap()
                .sink
                .set_session_timeout(Duration::ZERO);
        }
        self.produce();
        self.world.read(usize::MAX);
        let mut paused = self.world.task.take().unwrap();
        let writes = |world: &World| {
            world
                .endpoint
                .received()
                .writes
                .get(&paused.number)
                .copied()
        };
        let before = writes(&self.world);
        self.produce();
        self.world.catch_up().await;
        for _ in 0..50 {
            paused.sink.flush(0, None).unwrap();
            tokio::task::yield_now().await;
        }
        match writes(&self.world) == before {
            true => Ok(()),
            false => Err("a worker wrote after its session had ended".into()),
        }
    }

    /// Through the REST API, which keeps the metadata, or with a tool, which drops it.
    async fn move_offsets(&mut self) {
        self.stop_or_kill().await;
        let world = &mut self.world;
        let index = world.random.random_range(0..world.partitions.len());
        let partition = &mut world.partitions[index];
        let (from, to) = (
            partition.committed,
            world.random.random_range(0..=partition.log.len()),
        );
        partition.committed = to;
        let by_tool = world.random.random();
        if by_tool {
            partition.metadata.clear();
            // Such an offset looks like one of release 0.1, whose ids do not tell logs apart. After a log was replaced,
            // the documentation says to use the REST API or a new group.
            partition.resumed = !self.seen.contains(&Seen::LogReplaced);
            self.seen.insert(Seen::MetadataDropped);
        } else if partition.metadata.is_empty() {
            partition.metadata = MARK_PREFIX.into();
        }
        world.abandon(index, from..to);
        world.note(format!(
            "move {index} from {from} to {to}; by a tool: {by_tool}"
        ));
    }

    fn add_partition(&mut self) {
        self.world.note("add a partition");
        self.world.partitions.push(Partition::default());
        self.produce();
        if self.world.defect == Some(Defect::SkipsAddedPartitions) {
            let added = self.world.partitions.last_mut().unwrap();
            added.committed = added.log.len();
        }
    }

    async fn recreate_topic(&mut self) {
        if self.world.random.random() {
            self.stop_or_kill().await;
        }
        let world = &mut self.world;
        world.note("recreate the topic");
        for index in 0..world.partitions.len() {
            world.abandon(index, world.partitions[index].committed..usize::MAX);
            world.partitions[index] = Partition::default();
        }
        world.topic_id += 1;
        self.seen.insert(Seen::LogReplaced);
        self.produce();
        if let Some(task) = &mut self.world.task {
            let revoked: Vec<_> = (0..std::mem::take(&mut task.positions).len())
                .map(topic_partition)
                .collect();
            task.sink.close(&revoked).unwrap();
            self.world.assign(Some(Replaced::Recreated));
        }
    }

    /// The topic is copied to another cluster from some offset on, with its offsets and perhaps their metadata.
    async fn mirror(&mut self) {
        let world = &mut self.world;
        world.note("mirror");
        world.catch_up().await;
        world.task = None;
        world.topic_id += 1;
        for partition in &mut world.partitions {
            partition.log.drain(
                ..world
                    .random
                    .random_range(partition.start..=partition.log.len()),
            );
            (partition.start, partition.committed, partition.resumed) =
                (0, partition.log.len(), false);
            if world.random.random() {
                partition.metadata.clear();
            }
        }
        self.seen.extend([Seen::LogReplaced, Seen::Mirrored]);
    }

    /// A partition loses its newest records.
    async fn truncate(&mut self) {
        self.stop_or_kill().await;
        let world = &mut self.world;
        let index = world.random.random_range(0..world.partitions.len());
        let partition = &world.partitions[index];
        let end = world
            .random
            .random_range(partition.start..=partition.log.len());
        world.note(format!("truncate {index} at {end}"));
        world.abandon(index, end..usize::MAX);
        world.leader_epoch += 1;
        let partition = &mut world.partitions[index];
        partition.log.truncate(end);
        partition.truncated = partition.committed > end;
        partition.committed = partition.committed.min(end);
        self.seen.insert(Seen::LogReplaced);
    }

    fn expire(&mut self) {
        let world = &mut self.world;
        let index = world.random.random_range(0..world.partitions.len());
        let partition = &mut world.partitions[index];
        partition.start = world
            .random
            .random_range(partition.start..=partition.log.len());
        let offsets = partition.committed..partition.start;
        world.note(format!(
            "retention of {index} deletes up to {}",
            offsets.end
        ));
        world.abandon(index, offsets);
    }

    /// Whether the documentation allows a record to arrive twice after this history.
    fn may_repeat(&self) -> bool {
        let seen = |event| self.seen.contains(&event);
        let unmarked = seen(Seen::MetadataDropped) || seen(Seen::LogReplaced);
        seen(Seen::Mirrored)
            || match self.world.sink {
                Sink::Webhook => seen(Seen::Batching) || seen(Seen::MetadataDropped),
                _ => seen(Seen::TransformChanged) && unmarked,
            }
    }

    /// After a transform has changed, another log's document at the record's offset can be taken for a redelivery.
    fn may_be_mistaken(&self, number: usize) -> bool {
        let documents = self.world.endpoint.documents();
        let id = &self.world.records[number].id;
        self.seen.contains(&Seen::TransformChanged) && documents.contains_key(id)
    }

    fn check(&self) -> Result<(), String> {
        let world = &self.world;
        if let Some(at) = world
            .partitions
            .iter()
            .position(|p| p.committed != p.log.len())
        {
            return Err(format!("the end of partition {at} is not committed"));
        }
        let is_owed = |number: &usize| !world.abandoned.contains(number);
        if world.sink == Sink::Keys {
            let documents = world.endpoint.documents();
            let last: BTreeMap<_, _> = world
                .records
                .iter()
                .enumerate()
                .map(|(n, r)| (&r.key, n))
                .collect();
            for (key, number) in last.into_iter().filter(|(_, number)| is_owed(number)) {
                let (found, right) = (
                    documents.get(key),
                    (!world.records[number].is_tombstone).then_some(&number),
                );
                if found != right {
                    return Err(format!(
                        "record {number} is missing: key {key} has {found:?}, not {right:?}"
                    ));
                }
            }
            return Ok(());
        }
        let mut counts = vec![0; world.records.len()];
        world
            .endpoint
            .records()
            .into_iter()
            .for_each(|number| counts[number] += 1);
        for (number, count) in counts.into_iter().enumerate() {
            if count == 0 && is_owed(&number) && !self.may_be_mistaken(number) {
                return Err(format!("record {number} is missing"));
            }
            if count > 1 && !self.may_repeat() {
                let mut ids = world.endpoint.documents();
                ids.retain(|_, found| *found == number);
                return Err(format!("record {number} arrived {count} times: {ids:?}"));
            }
        }
        Ok(())
    }
}

async fn run(seed: u64, sink: Sink, defect: Option<Defect>) -> Result<(), String> {
    let mut history = History {
        world: World::new(seed, sink, defect).await,
        seen: BTreeSet::new(),
    };
    let outcome = async {
        for _ in 0..EVENTS {
            history.step().await?;
        }
        history.world.catch_up().await;
        history.check()
    };
    let outcome = outcome.await;
    outcome.map_err(|wrong| format!("seed {seed}: {wrong}\n{}", history.world.notes.join("\n")))
}

/// Runs the current test again in a process without trusted certificates, unless this is that process. Loading them for
/// each task's HTTP client would take twenty times as long as the histories.
fn ran_in_child() -> bool {
    if std::env::var("SSL_CERT_FILE").is_ok_and(|file| file == "/dev/null") {
        return false;
    }
    let mut child = Command::new(std::env::current_exe().unwrap());
    child.args(["--exact", std::thread::current().name().unwrap()]);
    let output = child
        .envs([
            ("SSL_CERT_FILE", "/dev/null"),
            ("SSL_CERT_DIR", "/dev/null"),
        ])
        .output()
        .unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(report.contains("ok. 1 passed"), "{report}");
    true
}

async fn run_seeds(sink: Sink) {
    if ran_in_child() {
        return;
    }
    let first = variable("OTTLA_HISTORY_FIRST", 0);
    let mut failed = Vec::new();
    for seed in first..first + variable("OTTLA_HISTORY_SEEDS", 20) {
        failed.extend(run(seed, sink, None).await.err());
    }
    assert_none(&failed);
}

#[tokio::test]
async fn opensearch_has_the_last_record_of_every_key() {
    run_seeds(Sink::Keys).await;
}

#[tokio::test]
async fn opensearch_has_every_record_once() {
    run_seeds(Sink::Offsets).await;
}

#[tokio::test]
async fn a_webhook_receiver_has_every_record_once() {
    run_seeds(Sink::Webhook).await;
}

#[tokio::test]
async fn the_checks_find_injected_defects() {
    if ran_in_child() {
        return;
    }
    for sink in [Sink::Keys, Sink::Offsets, Sink::Webhook] {
        for (defect, finding) in [
            (Defect::IgnoresTopicIds, "is missing"),
            (Defect::KeepsLease, "after its session"),
            (Defect::SkipsAddedPartitions, "is missing"),
        ] {
            let mut seed = 0;
            while !run(seed, sink, Some(defect))
                .await
                .is_err_and(|wrong| wrong.contains(finding))
            {
                seed += 1;
                assert!(seed < 100, "{sink:?}: {defect:?} was not found");
            }
        }
    }
}
