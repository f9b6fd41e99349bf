//! Finds the topics that a job reads, and creates and checks those that it writes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ottla_connect::audit::hex;
use ottla_connect::sink::TopicPartition;
use ottla_connect_sdk::clients::brokers::{AdminError, Brokers, Described, NewTopic};
use ottla_connect_sdk::sinks::context::JobContext;
use sha2::{Digest, Sha256};
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use super::fault::Fault;
use super::keys::{Config, is_topic_character, is_topic_name};
use super::task::{has_skipped_epochs, merge};

/// A record that the job writes can be larger than the record that it read.
pub const RECORD_BYTES_MAX: &str = "67108864";
const ADMIN_WAIT: Duration = Duration::from_secs(15);
/// Leaves room for a suffix in the 249 bytes of a topic name.
const PREFIX_BYTES_MAX: usize = 200;

/// Small segments let compaction and deletion keep up with the job.
const SEGMENT_BYTES: (&str, &str) = ("segment.bytes", "52428800");
const CHANGELOG: &[(&str, &str)] = &[("cleanup.policy", "compact"), SEGMENT_BYTES];
/// The job deletes these records when it has processed them, and nothing else may.
const REPARTITION: &[(&str, &str)] = &[
    ("cleanup.policy", "delete"),
    ("retention.ms", "-1"),
    ("retention.bytes", "-1"),
    SEGMENT_BYTES,
];

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topic {
    pub name: String,
    /// Empty if the brokers have no topic ids.
    pub id: String,
    pub partitions: i32,
}

impl Topic {
    fn find(described: &Described, name: &str) -> Result<Topic, Fault> {
        if described.denied.contains(name) {
            return Err(Fault::denied(format!(
                "not authorized to describe topic {name}"
            )));
        }
        let Some(&partitions) = described.partition_counts.get(name) else {
            return Err(Fault::Retry(format!("topic {name} does not exist yet")));
        };
        Ok(Topic {
            name: name.to_owned(),
            id: described.topic_ids.get(name).cloned().unwrap_or_default(),
            partitions,
        })
    }

    /// 0 if the topic does not exist.
    pub(super) fn partitions(brokers: &mut Brokers, name: &str) -> Result<i32, Fault> {
        if !is_topic_name(name) {
            return Ok(0);
        }
        let described = describe(brokers, [name].into_iter())?;
        match described.unknown.contains(name) {
            true => Ok(0),
            false => Ok(Topic::find(&described, name)?.partitions),
        }
    }

    /// The topic as the brokers describe it now.
    pub(super) fn describe(brokers: &mut Brokers, name: &str) -> Result<Topic, Fault> {
        Topic::find(&describe(brokers, [name].into_iter())?, name)
    }
}

/// The topics of a session.
pub struct Topics {
    /// The topic that stands for all inputs.
    pub input: Topic,
    pub inputs: Vec<Topic>,
    /// In the order of the plan's lookup tables.
    pub lookups: Vec<Topic>,
    /// A statement without state has none.
    pub changelog: Option<Topic>,
    pub repartition: Option<Topic>,
}

struct Wanted<'a> {
    partitions: i32,
    replication_factor: i16,
    /// Only internal topics have any.
    configs: &'a [(&'a str, &'a str)],
}

impl Wanted<'_> {
    /// Each input partition has a checkpoint. More repartition partitions would move the keys.
    fn must_grow(&self, topic: &Topic) -> bool {
        self.configs == CHANGELOG && topic.partitions < self.partitions
    }
}

fn describe<'a>(
    brokers: &mut Brokers,
    names: impl Iterator<Item = &'a str>,
) -> Result<Described, Fault> {
    let described = brokers.describe(names);
    described.map_err(|error| Fault::broker("describe topics", &error))
}

/// The name of an internal topic. A group id can have any characters.
pub fn internal_name(group: &str, suffix: &str) -> String {
    let legal = group.chars().filter(|c| is_topic_character(*c));
    let prefix: String = legal.take(PREFIX_BYTES_MAX).collect();
    match prefix == group {
        true => format!("{prefix}-{suffix}"),
        false => format!("{prefix}-{}-{suffix}", hex(&Sha256::digest(group)[..8])),
    }
}

impl Topics {
    /// A flow's state cannot move, so it repartitions even one partition, which may get more.
    pub fn repartitions(config: &Config, input: &Topic, is_keyed: bool) -> bool {
        config.rule.is_stateful()
            && (config.rule.program().is_flow() || (input.partitions > 1 && !is_keyed))
    }

    /// The number of indexes before the first that no input has. Only these can have state.
    pub fn dense(inputs: &[Topic]) -> i32 {
        let unused = (0..)
            .zip(inputs)
            .map(|(input, topic)| topic.partitions * inputs.len() as i32 + input);
        unused.min().unwrap_or(0)
    }

    /// Creates the missing topics that the job writes. `is_keyed` says that `sql.key.field` holds.
    pub(super) fn prepare(
        context: &JobContext,
        config: &Config,
        group: &str,
        inputs: Vec<Topic>,
        is_keyed: bool,
        brokers: &mut Brokers,
        admin: &Brokers,
    ) -> Result<Topics, Fault> {
        let (input, is_stateful) = (merge(&inputs), config.rule.is_stateful());
        let changelog = is_stateful.then(|| internal_name(group, "changelog"));
        let repartition = Topics::repartitions(config, &input, is_keyed)
            .then(|| internal_name(group, "repartition"));

        let wanted = |partitions, configs| Wanted {
            partitions,
            replication_factor: config.replication_factor as i16,
            configs,
        };
        let targets = config.rule.targets().iter();
        let mut written =
            BTreeMap::from_iter(targets.map(|name| (name, wanted(inputs[0].partitions, &[]))));
        written.extend(config.late_topic.iter().map(|name| (name, wanted(1, &[]))));
        let policy = &context.handler.policy;
        if let Some(name) = &policy.dead_letter_topic {
            let mut topic = wanted(1, &[]);
            let key = "errors.deadletterqueue.topic.replication.factor";
            if context.props.contains_key(key) {
                topic.replication_factor = policy.dead_letter_replication_factor;
            }
            written.insert(name, topic);
        }
        written.extend(
            changelog
                .iter()
                .map(|name| (name, wanted(input.partitions, CHANGELOG))),
        );
        written.extend(
            repartition
                .iter()
                .map(|name| (name, wanted(Topics::dense(&inputs), REPARTITION))),
        );

        let names = || {
            written
                .keys()
                .map(|name| name.as_str())
                .chain(config.sources())
        };
        let unique = || BTreeSet::from_iter(names()).into_iter();
        let mut described = describe(brokers, unique())?;
        let mut has_changed = false;
        for (name, wanted) in &written {
            if described.unknown.contains(*name) {
                create(admin, &context.runtime, name, wanted)?;
                has_changed = true;
            } else if !wanted.configs.is_empty() {
                let topic = Topic::find(&described, name)?;
                has_changed |= adopt(admin, &context.runtime, &topic, wanted)?;
            }
        }
        if has_changed {
            described = describe(brokers, unique())?;
        }
        for (name, wanted) in &written {
            let topic = Topic::find(&described, name)?;
            if wanted.must_grow(&topic) {
                return Err(Fault::Retry(format!(
                    "topic {name} lacks its new partitions"
                )));
            }
        }
        let find = |name: &String| Topic::find(&described, name);
        let lookups = config.tables.iter().map(|table| find(&table.topic));
        Ok(Topics {
            lookups: lookups.collect::<Result<_, _>>()?,
            changelog: changelog.as_ref().map(find).transpose()?,
            repartition: repartition.as_ref().map(find).transpose()?,
            input,
            inputs,
        })
    }

    /// Ends the session if a topic was re-created or recovered, or has more partitions. The next session decides what that
    /// means. `epochs` has the last leader epochs that the session has seen.
    pub(super) fn confirm(
        &self,
        brokers: &mut Brokers,
        epochs: &mut BTreeMap<TopicPartition, i32>,
    ) -> Result<(), Fault> {
        let internal = self.changelog.iter().chain(&self.repartition);
        let all = self.lookups.iter().chain(internal).chain(&self.inputs);
        // Unavailable brokers fail the next commit, if they stay so.
        let Ok(described) = brokers.describe(all.clone().map(|topic| topic.name.as_str())) else {
            return Ok(());
        };
        for topic in all {
            let now = Topic::find(&described, &topic.name);
            if now.is_ok_and(|now| now.id != topic.id || now.partitions > topic.partitions) {
                let name = &topic.name;
                return Err(Fault::Retry(format!(
                    "topic {name} was re-created or has new partitions"
                )));
            }
        }
        for (tp, leader) in &described.leaders {
            if has_skipped_epochs(
                epochs
                    .insert(tp.clone(), leader.epoch)
                    .unwrap_or(leader.epoch),
                leader.epoch,
            ) {
                return Err(Fault::Retry(format!(
                    "{}-{} was recovered or moved",
                    tp.topic, tp.partition
                )));
            }
        }
        Ok(())
    }
}

fn create(admin: &Brokers, runtime: &Handle, name: &str, wanted: &Wanted<'_>) -> Result<(), Fault> {
    let mut configs = wanted.configs.to_vec();
    configs.push(("max.message.bytes", RECORD_BYTES_MAX));
    let topic = NewTopic {
        name,
        partitions: wanted.partitions,
        replication_factor: wanted.replication_factor,
        configs: &configs,
    };
    match runtime.block_on(admin.ensure_topic(&topic, ADMIN_WAIT)) {
        Ok(_) => Ok(()),
        Err(error) => Err(Fault::admin(format_args!("create topic {name}"), &error)),
    }
}

/// Checks an existing internal topic. Returns whether partitions had to be added.
fn adopt(
    admin: &Brokers,
    runtime: &Handle,
    topic: &Topic,
    wanted: &Wanted<'_>,
) -> Result<bool, Fault> {
    let name = topic.name.as_str();
    let found = runtime.block_on(admin.topic_configs(name, ADMIN_WAIT));
    let found = found.map_err(|error| match error {
        AdminError::Denied(_) => Fault::denied(format!(
            "failed to read cleanup.policy of topic {name}; the connector needs the DescribeConfigs permission on it"
        )),
        error => Fault::admin(format_args!("check topic {name}"), &error),
    })?;
    let required = wanted.configs.iter();
    for &(key, needed) in required.filter(|config| **config != SEGMENT_BYTES) {
        let Some(value) = found.get(key) else {
            return Err(Fault::fail(format!(
                "the brokers do not report {key} of topic {name}"
            )));
        };
        if value != needed {
            return Err(Fault::fail(format!(
                "topic {name} has {key}={value}, which could lose state. Set {key}={needed} on the topic"
            )));
        }
    }
    if !wanted.must_grow(topic) {
        return Ok(false);
    }
    let added = runtime.block_on(admin.add_partitions(name, wanted.partitions, ADMIN_WAIT));
    added.map(|()| true).map_err(|error| {
        let what = format!("add partitions to topic {name}, which needs the Alter permission");
        Fault::admin(what, &error)
    })
}

/// Deletes processed repartition records without blocking the task.
pub struct Purger {
    admin: Arc<Brokers>,
    /// Whether the last request failed. Only the first of several failures is logged.
    is_failing: Arc<AtomicBool>,
    /// Aborted with the session, because its offsets do not apply to a re-created topic.
    requests: JoinSet<()>,
}

impl Purger {
    pub fn new(admin: Brokers) -> Purger {
        Purger {
            admin: Arc::new(admin),
            is_failing: Arc::default(),
            requests: JoinSet::new(),
        }
    }

    pub fn delete(&mut self, runtime: &Handle, topic: &str, below: &[(i32, i64)]) {
        let (admin, is_failing) = (self.admin.clone(), self.is_failing.clone());
        let (topic, below) = (topic.to_owned(), below.to_vec());
        let request = async move {
            let outcome = admin.delete_records(&topic, &below, ADMIN_WAIT).await;
            let was_failing = is_failing.swap(outcome.is_err(), Ordering::Relaxed);
            if let (Err(error), false) = (outcome, was_failing) {
                tracing::warn!(
                    "topic {topic} grows, because its processed records cannot be deleted: {error}"
                );
            }
        };
        while self.requests.try_join_next().is_some() {}
        self.requests.spawn_on(request, runtime);
    }
}
