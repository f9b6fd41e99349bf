//! One membership of the group, from joining to the first error.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ottla_connect::error::ConnectError;
use ottla_connect_sdk::base::job::{Counts, ROUND};
use ottla_connect_sdk::clients::brokers::Brokers;
use ottla_connect_sdk::clients::client::KafkaConfig;
use ottla_connect_sdk::clients::converters;
use ottla_connect_sdk::clients::start::{Reset, StartError, StartPolicy};
use ottla_connect_sdk::sinks::context::JobContext;
use rdkafka::Offset;

use super::active::Active;
use super::consumers::{self, ASK_WAIT, Reader};
use super::decode::RecordDecoder;
use super::fault::Fault;
use super::group::{self, Assignment, Change, Committed, Member};
use super::keys::Config;
use super::process::Halt;
use super::reconcile::{reconcile, recreated};
use super::restore::{Restorer, Stored};
use super::tables::Tables;
use super::topics::{Purger, Topic, Topics};
use super::writer::{Writer, transactional_id};

/// The time between checks of the topics and their end offsets.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// What does not change during a session.
pub struct Setup {
    pub context: JobContext,
    pub config: Config,
    pub group: String,
    pub topics: Topics,
    pub consumer: KafkaConfig,
    /// A `read_uncommitted` consumer that reads no records. It sees high watermarks, and waits for no transaction.
    pub probe: Reader,
    pub purger: Purger,
    /// Whether a partition without a committed offset is an error.
    pub requires_offset: bool,
}

impl Setup {
    /// The input partitions that feed this state partition.
    pub fn upstreams(&self, index: i32) -> Vec<i32> {
        match self.topics.repartition {
            Some(_) => (0..self.topics.input.partitions).collect(),
            None => vec![index],
        }
    }

    fn check_limit(&self, bytes: usize, counts: &mut Counts) -> Result<(), Fault> {
        counts.sql.get_or_insert_default().state_bytes = bytes as u64;
        let limit = self.config.state_max_bytes;
        if bytes <= limit {
            return Ok(());
        }
        Err(Fault::permanent(format!(
            "the state and lookup tables need {bytes} bytes, which exceeds sql.state.max.bytes ({limit}). Nothing is \
             lost. Raise the limit or tasks.max, and the connector continues from its last commit"
        )))
    }
}

/// An assignment whose state is not ready.
struct Loading {
    writer: Writer,
    committed: BTreeMap<i32, Committed>,
    restorer: Option<Restorer>,
    began: Instant,
}

enum Phase {
    Unassigned,
    Loading(Box<Loading>),
    Active(Box<Active>),
}

pub struct Session {
    /// Declared first, so that an open transaction is aborted before the member leaves.
    phase: Phase,
    member: Member,
    setup: Setup,
    brokers: Brokers,
    tables: Tables,
    /// The state of partitions that are not being processed: restored, or kept during a rebalance.
    stored: BTreeMap<i32, Stored>,
    /// Since when the task has been active, or has had no partitions.
    working_since: Option<Instant>,
    next_check: Instant,
}

fn start_policy(context: &JobContext) -> Result<StartPolicy, Fault> {
    let reset = context
        .kafka
        .consumer
        .get("auto.offset.reset")
        .unwrap_or("earliest");
    let invalid = || {
        format!(
            "Invalid value {reset} for configuration auto.offset.reset: use earliest, latest or none"
        )
    };
    let start = context
        .props
        .get("ottla.start.from")
        .map(|start| start.trim().parse());
    Ok(StartPolicy {
        start: start
            .transpose()
            .map_err(|error: String| Fault::permanent(error))?,
        reset: Reset::of(reset).ok_or_else(|| Fault::permanent(invalid()))?,
    })
}

/// Refuses to continue with state that was built for another partition count.
fn check_partition_count(probe: &Reader, input: &Topic) -> Result<(), Fault> {
    let committed = group::committed(probe.consumer(), &input.name, 0..input.partitions)?;
    let mut counts = committed
        .values()
        .filter_map(|c| c.mark)
        .map(|mark| mark.partitions);
    match counts.find(|count| ![0, input.partitions].contains(count)) {
        None => Ok(()),
        Some(before) => Err(Fault::permanent(format!(
            "topic {} has {} partitions, but the state was built for {before}. Stop the connector, remove sql.key.field \
             if it is set, set its offsets to their current values, and resume it to rebuild the state",
            input.name, input.partitions
        ))),
    }
}

impl Session {
    /// `input_id` is the id of the input topic in earlier sessions.
    pub fn open(
        context: &JobContext,
        converters: &converters::Context,
        config: &Config,
        input_id: &mut Option<String>,
    ) -> Result<Session, Fault> {
        let given = &context.kafka.consumer;
        let default_group = || format!("connect-{}", context.connector);
        let group = given
            .get("group.id")
            .map_or_else(default_group, str::to_owned);
        let consumer = consumers::config(given, &group);
        let mut brokers = Brokers::new(&consumer, context.runtime.clone()).map_err(Fault::fail)?;
        let input = Topic::describe(&mut brokers, &config.input)?;
        let probe = Reader::new(
            &consumer,
            &input.name,
            &[("isolation.level", "read_uncommitted")],
        )?;
        if config.rule.is_stateful() {
            check_partition_count(&probe, &input)?;
        } else if *input_id.get_or_insert_with(|| input.id.clone()) != input.id {
            return Err(recreated(&input.name, None));
        }
        let admin = context.kafka.admin.admin();
        let admin = admin.map_err(|error| Fault::kafka("create an admin client", &error))?;
        let topics = Topics::prepare(context, config, &group, input, &mut brokers, &admin)?;

        let member = Member::new(&consumer)?;
        let policy = start_policy(context)?;
        let inputs = std::slice::from_ref(&config.input);
        match policy.apply(&member.consumer, &group, inputs, |_| false, None) {
            Ok(_) => member.join(&config.input)?,
            Err(StartError::Client(error)) => {
                return Err(Fault::kafka("set the start offsets", &error));
            }
            Err(error) => return Err(Fault::permanent(error.to_string())),
        }
        Ok(Session {
            phase: Phase::Unassigned,
            member,
            brokers,
            tables: Tables::open(
                &config.rule,
                &topics.lookups,
                &consumer,
                context,
                converters,
            )?,
            setup: Setup {
                context: context.clone(),
                config: config.clone(),
                group,
                topics,
                consumer,
                probe,
                purger: Purger::new(admin),
                requires_offset: policy.requires_offset(),
            },
            stored: BTreeMap::new(),
            working_since: None,
            next_check: Instant::now(),
        })
    }

    /// Set while an input or lookup record waits for its schema.
    pub fn waiting(&self) -> Option<&ConnectError> {
        self.tables.waiting().or(match &self.phase {
            Phase::Active(active) => active.waiting(),
            _ => None,
        })
    }

    pub fn has_worked_for(&self, time: Duration) -> bool {
        self.working_since
            .is_some_and(|since| since.elapsed() >= time)
    }

    pub fn commit(&mut self, counts: &mut Counts) -> Result<(), Fault> {
        match &mut self.phase {
            Phase::Active(active) => active.commit(&self.setup, counts),
            _ => Ok(()),
        }
    }

    pub fn round(
        &mut self,
        decoder: &mut RecordDecoder,
        paused: bool,
        counts: &mut Counts,
    ) -> Result<(), Fault> {
        let mut wait = Duration::ZERO;
        match &mut self.phase {
            Phase::Unassigned => {
                self.tables.poll(Duration::ZERO, counts)?;
                wait = ROUND;
            }
            Phase::Loading(_) => self.load(counts)?,
            Phase::Active(active) => {
                let processed =
                    active.process(&self.setup, &mut self.tables, decoder, paused, counts);
                if let Err(Halt::Now(fault)) = processed {
                    return Err(fault);
                }
                self.setup
                    .check_limit(active.state_bytes() + self.tables.lookups.bytes(), counts)?;
                if processed.is_err() || active.is_commit_due() {
                    active.commit(&self.setup, counts)?;
                }
                if let Err(Halt::AfterCommit(fault)) = processed {
                    return Err(fault);
                }
                counts.sql.get_or_insert_default().restoring = active.is_replaying().into();
                if active.needs_commit() {
                    return Ok(());
                }
            }
        }
        if let Some(change) = self.member.poll(wait)? {
            self.rebalance(change, counts)?;
        }
        if Instant::now() >= self.next_check {
            self.check(decoder, paused, counts)?;
        }
        Ok(())
    }

    fn check(
        &mut self,
        decoder: &RecordDecoder,
        paused: bool,
        counts: &mut Counts,
    ) -> Result<(), Fault> {
        self.setup.topics.confirm(&mut self.brokers)?;
        // Serves the probe's error events.
        while self.setup.probe.consumer().poll(Duration::ZERO).is_some() {}
        let paused = paused || self.waiting().is_some();
        if let Phase::Active(active) = &mut self.phase {
            active.check_ends(&self.setup, paused, counts);
        }
        let idle_ms = self.setup.config.rule.settings().idle_timeout_ms;
        let idle = idle_ms.map_or(CHECK_EVERY, |ms| Duration::from_millis(ms as u64 / 2));
        self.next_check = Instant::now() + idle.clamp(ROUND, CHECK_EVERY);

        let mut missing = decoder.missing_columns();
        missing.extend(self.tables.missing_columns());
        let sql = counts.sql.get_or_insert_default();
        if sql.missing_columns == 0 {
            for column in &missing {
                tracing::warn!("{}: {column}", self.setup.context.connector);
            }
        }
        sql.missing_columns = missing.len() as u64;
        Ok(())
    }

    fn rebalance(&mut self, change: Change, counts: &mut Counts) -> Result<(), Fault> {
        if let Phase::Active(active) = std::mem::replace(&mut self.phase, Phase::Unassigned) {
            self.stored = active.suspend();
        }
        (counts.partitions, counts.lag) = (0, 0);
        counts.sql.get_or_insert_default().restoring = 0;
        match change {
            Change::Revoked => self.working_since = Some(Instant::now()),
            Change::Assigned(assignment) => {
                counts.partitions = assignment.partitions.len() as u64;
                counts.sql.get_or_insert_default().restoring = 1;
                self.working_since = None;
                self.phase = Phase::Loading(Box::new(self.take_over(assignment)?));
            }
        }
        Ok(())
    }

    /// Fences the previous owners, and finds out which state must be read from the changelog.
    fn take_over(&mut self, assignment: Assignment) -> Result<Loading, Fault> {
        let (setup, began) = (&self.setup, Instant::now());
        let Assignment {
            partitions,
            generation,
        } = assignment;
        let id = transactional_id(&setup.group, partitions[0]);
        let writer = Writer::start(&setup.context.kafka.producer, &id, generation)?;
        // This only saves time: a transaction that stays open is aborted by its timeout, and its generation is stale.
        for index in partitions[1..]
            .iter()
            .filter(|index| !self.stored.contains_key(index))
        {
            if let Err(error) = self.brokers.fence(&transactional_id(&setup.group, *index)) {
                tracing::debug!(
                    "{}: failed to fence partition {index}: {error}",
                    setup.group
                );
                break;
            }
        }
        let committed = group::committed(
            &self.member.consumer,
            &setup.topics.input.name,
            partitions.iter().copied(),
        )?;
        // The stamp differs if another task has had the partition in between.
        self.stored.retain(|index, stored| {
            let mark = committed.get(index).and_then(|committed| committed.mark);
            let stamps = mark.zip(stored.checkpoint.as_ref());
            stamps.is_some_and(|(mark, checkpoint)| mark.stamp == checkpoint.stamp)
        });
        let missing = partitions
            .iter()
            .copied()
            .filter(|index| !self.stored.contains_key(index));
        let missing: Vec<_> = missing.collect();
        let (mut restorer, mut empty) = (None, missing.clone());
        if let Some(changelog) = &setup.topics.changelog {
            let mut ends =
                setup
                    .probe
                    .offsets(&changelog.name, missing.into_iter(), Offset::End, ASK_WAIT)?;
            if ends.len() < empty.len() {
                return Err(Fault::Retry(format!(
                    "a partition of {} has no leader",
                    changelog.name
                )));
            }
            ends.retain(|_, end| *end > 0);
            empty.retain(|index| !ends.contains_key(index));
            if !ends.is_empty() {
                restorer = Some(Restorer::new(setup, &changelog.name, ends)?);
            }
        }
        self.stored.extend(
            empty
                .into_iter()
                .map(|index| (index, Stored::empty(setup, index))),
        );
        Ok(Loading {
            writer,
            committed,
            restorer,
            began,
        })
    }

    /// Continues to read the state and the lookup tables, and starts processing when both are complete.
    fn load(&mut self, counts: &mut Counts) -> Result<(), Fault> {
        let Phase::Loading(loading) = &mut self.phase else {
            return Ok(());
        };
        let mut restoring_bytes = 0;
        match &mut loading.restorer {
            Some(restorer) => {
                restorer.round(&mut self.stored)?;
                // Superseded records take memory until a partition is complete.
                restoring_bytes = restorer.bytes() / 2;
            }
            None => self.tables.poll(ROUND, counts)?,
        }
        loading.restorer.take_if(|restorer| restorer.is_done());
        self.setup
            .check_limit(restoring_bytes + self.tables.lookups.bytes(), counts)?;
        if loading.restorer.is_some() || !self.tables.are_loaded() {
            return Ok(());
        }
        if let Phase::Loading(loading) = std::mem::replace(&mut self.phase, Phase::Unassigned) {
            let partitions = reconcile(
                &self.setup,
                std::mem::take(&mut self.stored),
                &loading.committed,
            )?;
            let indexes = Vec::from_iter(partitions.keys().copied());
            let active = Active::start(&self.setup, loading.writer, partitions)?;
            tracing::info!(
                "{}: processing partitions {indexes:?}; loading {} bytes of state took {:.1?}",
                self.setup.group,
                active.state_bytes(),
                loading.began.elapsed()
            );
            self.phase = Phase::Active(Box::new(active));
            self.working_since = Some(Instant::now());
        }
        Ok(())
    }
}
