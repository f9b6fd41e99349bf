//! The brokers of one cluster.

use std::fmt::Display;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::{CreatePartitionsRequest, CreateTopicsRequest};
use ottla_proto::ids::NodeId;
use ottla_proto::metadata::Image;
use ottla_tests::client::{code, text};
use ottla_tests::workload::{Session, Target};
use tokio::time::{Instant, sleep, timeout};

use super::ledger::Ledger;
use super::scenario::{Bug, CASES, Scenario, Shape};
use super::wire::{self, Wire};
use crate::simulation::bucket::{self, FaultyStore};
use crate::simulation::clients::{PARTITIONS, Simulated, TOPIC};
use crate::simulation::journal::Journal;
use crate::simulation::recoveries::{Failed, Place};
use crate::simulation::world::{Options, World};
use crate::simulation::{Broken, judge};

const CREATE_TOPICS: i16 = 7;
const CREATE_PARTITIONS: i16 = 3;
pub const RETENTION_MS: i64 = 3_600_000;
/// It is created while the link runs.
pub const NEW_TOPIC: &str = "new";

pub struct Site {
    /// The parity of the eras in which it is the primary.
    pub index: usize,
    pub world: Arc<World>,
    pub scenario: Arc<Scenario>,
    ledger: Arc<Mutex<Ledger>>,
    /// Since when the operator knows that it refuses producers.
    read_only_since: Mutex<Option<Instant>>,
}

impl Site {
    pub fn pair(
        seed: u64,
        broken: Broken,
        scenario: &Arc<Scenario>,
        journal: &Arc<Journal>,
        wire: &Arc<Wire>,
    ) -> [Arc<Site>; 2] {
        let ledger = Arc::new(Mutex::new(Ledger::default()));
        [0, 1].map(|index| {
            let (shape, seed) = (scenario.shapes[index], seed + ((index as u64) << 24));
            let options = Options {
                settings: match shape.is_tiered {
                    true => bucket::BROKER_SETTINGS,
                    false => &[],
                },
                bucket: shape
                    .is_tiered
                    .then(|| FaultyStore::new(seed, broken.bucket)),
                splits: shape.has_splits,
                journal: Some(journal.clone()),
                site: Some((wire::SITES[index], wire.clone())),
                ..Options::default()
            };
            let world = World::with(seed, shape.voters, shape.brokers, broken, options);
            world.configure("ottla.rebalance.enable", shape.has_splits);
            wire.attach(index, &world);
            Arc::new(Site {
                index,
                world,
                scenario: scenario.clone(),
                ledger: ledger.clone(),
                read_only_since: Mutex::new(None),
            })
        })
    }

    pub fn name(&self) -> &'static str {
        wire::SITES[self.index]
    }

    pub fn shape(&self) -> Shape {
        self.scenario.shapes[self.index]
    }

    pub fn bug(&self) -> Bug {
        self.world.broken.link
    }

    pub fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().expect("no holder panics")
    }

    pub fn read_only_since(&self) -> Option<Instant> {
        *self.read_only_since.lock().expect("no holder panics")
    }

    pub fn set_read_only(&self, is_read_only: bool) {
        let mut since = self.read_only_since.lock().expect("no holder panics");
        *since = is_read_only.then(|| since.unwrap_or_else(Instant::now));
    }

    /// A client without connections or routes.
    pub fn session(&self, name: u32) -> Session<Simulated> {
        self.patient_session(name, Duration::from_secs(3))
    }

    pub fn patient_session(&self, name: u32, timeout: Duration) -> Session<Simulated> {
        let transport = Simulated::new(&self.world, name as NodeId).with_timeout(timeout);
        Session::new(transport, name, self.world.seed ^ self.world.journal.now())
    }

    pub fn note(&self, what: impl Display) {
        let journal = &self.world.journal;
        journal.note(format_args!("{}: {what}", self.name()));
    }

    pub fn cover(&self, case: &'static str) {
        assert!(CASES.contains(&case), "{case} is not listed");
        self.world.journal.cover(case);
    }

    pub fn fail(&self, rule: &str, what: impl Display) -> Failed {
        let journal = &self.world.journal;
        journal.violation(rule, format!("{}: {what}", self.name()));
        Failed
    }

    /// Longer than the faults, a link's timeouts and its backoff together. Scenarios with a bug have no faults.
    pub fn patience(&self) -> Duration {
        Duration::from_secs(if self.bug() == Bug::None { 120 } else { 15 })
    }

    pub async fn within<T>(
        &self,
        rule: &str,
        what: impl Display,
        step: impl Future<Output = T>,
    ) -> Result<T, Failed> {
        let done = timeout(self.patience(), step).await;
        done.map_err(|_| self.fail(rule, format_args!("{what} timed out")))
    }

    /// Repeats `attempt` while it names an obstacle.
    pub async fn retry<T>(
        &self,
        mut attempt: impl AsyncFnMut() -> Result<Result<T, String>, Failed>,
    ) -> Result<T, Failed> {
        let (deadline, mut delay) = (Instant::now() + self.patience(), Duration::from_millis(50));
        loop {
            match self.within("Stuck", "a request", attempt()).await?? {
                Ok(done) => return Ok(done),
                Err(why) if Instant::now() >= deadline => return Err(self.fail("Stuck", why)),
                Err(why) => self.note(format_args!("waits: {why}")),
            }
            sleep(delay).await;
            delay = (delay * 2).min(Duration::from_secs(1));
        }
    }

    /// The newest of its running brokers.
    pub fn image(&self) -> Option<Arc<Image>> {
        let running = self.world.running().into_iter();
        let images =
            running.filter_map(|(_, process)| Some(process.services()?.metadata.current()));
        images.max_by_key(|image| image.applied_offset())
    }

    /// Empty while no broker runs.
    pub fn places(&self) -> Vec<Place> {
        let image = self.image();
        let of = |topic: &'static str| {
            let known = image.as_ref().and_then(|image| image.topic(topic));
            let count = known.map_or(0, |known| known.partitions.len() as i32);
            (0..count).map(move |index| Place { topic, index })
        };
        of(TOPIC).chain(of(NEW_TOPIC)).collect()
    }

    /// Waits until every broker serves, and knows what the others knew.
    pub async fn all_places(&self) -> Result<Vec<Place>, Failed> {
        let mut newest = None;
        self.retry(async || {
            let offset = |node| {
                let image = self.world.process(node)?.services()?.metadata.current();
                image.live_broker(node).map(|_| image.applied_offset())
            };
            let offsets = Vec::from_iter(self.world.nodes().map(offset));
            newest = newest.or(offsets.iter().copied().max().flatten());
            let is_ready = newest.is_some() && offsets.iter().all(|offset| *offset >= newest);
            let behind = || format!("the brokers' metadata is at {offsets:?}");
            Ok(is_ready.then(|| self.places()).ok_or_else(behind))
        })
        .await
    }

    /// The first site gets the topic.
    pub async fn start(&self) -> Result<(), Failed> {
        self.world.nodes().for_each(|node| self.world.start(node));
        self.all_places().await?;
        self.set_read_only(self.index == 1);
        if self.index == 0 {
            self.create_topic(TOPIC, PARTITIONS).await?;
        }
        if self.shape().has_moves {
            // A partition that has a Raft group to itself moves with it, and is not copied.
            self.create_topic("beside", PARTITIONS).await?;
        }
        Ok(())
    }

    pub async fn create_topic(&self, name: &str, partitions: i32) -> Result<(), Failed> {
        let retention_ms = RETENTION_MS.to_string();
        let mut configs = vec![("retention.ms", &*retention_ms)];
        if self.shape().is_tiered {
            let tiering = bucket::TOPIC_CONFIGS.iter();
            configs.extend(tiering.filter(|(key, _)| *key != "retention.ms"));
        }
        let configs = configs.iter().map(|(key, value)| {
            CreatableTopicConfig::default()
                .with_name(text(key))
                .with_value(Some(text(value)))
        });
        let topic = CreatableTopic::default()
            .with_name(text(name).into())
            .with_num_partitions(partitions)
            .with_replication_factor(self.world.voters as i16)
            .with_configs(configs.collect());
        let request = CreateTopicsRequest::default()
            .with_topics(vec![topic])
            .with_timeout_ms(2000);
        self.retry(async || {
            let mut session = self.session(100);
            Ok(
                match session.call(&Target::Any, CREATE_TOPICS, &request).await {
                    (0 | code::TOPIC_ALREADY_EXISTS, _) => Ok(()),
                    (_, response) => Err(format!("{response:?}")),
                },
            )
        })
        .await
    }

    pub async fn add_partition(&self) -> Result<(), Failed> {
        let count = |places: Vec<Place>| places.iter().filter(|p| p.topic == TOPIC).count();
        let wanted = count(self.all_places().await?) + 1;
        let topic = CreatePartitionsTopic::default()
            .with_name(text(TOPIC).into())
            .with_count(wanted as i32)
            .with_assignments(None);
        let request = CreatePartitionsRequest::default()
            .with_topics(vec![topic])
            .with_timeout_ms(2000);
        self.retry(async || {
            let mut session = self.session(100);
            let (code, response) = session
                .call(&Target::Any, CREATE_PARTITIONS, &request)
                .await;
            let is_done = code == 0 || count(self.places()) >= wanted;
            Ok(is_done.then_some(()).ok_or_else(|| format!("{response:?}")))
        })
        .await
    }

    /// Writes the state of the brokers to the journal.
    pub fn describe(&self) {
        let groups = judge::describe(&self.world);
        self.note(format_args!("Raft groups:\n{groups}"));
        for place in self.places() {
            for (node, replica) in judge::replicas(&self.world, place.topic, place.index) {
                let (partition, group) = (&replica.partition, replica.group.id);
                let (id, bounds) = (partition.id, partition.visible_bounds());
                let mirror = partition.with_state(|state| state.mirror().cloned());
                self.note(format_args!(
                    "{place} is {id} in {group} on {node}: {bounds:?} {mirror:?}"
                ));
            }
        }
    }
}
