//! One membership of the group, from joining to the first error.

mod loading;
mod status;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use ottla_connect::config::Start;
use ottla_connect::error::ConnectError;
use ottla_connect::sink::TopicPartition;
use ottla_connect_sdk::base::job::{Counts, ROUND};
use ottla_connect_sdk::clients::brokers::Brokers;
use ottla_connect_sdk::clients::client::KafkaConfig;
use ottla_connect_sdk::clients::converters;
use ottla_connect_sdk::clients::start::{Reset, StartError, StartPolicy};
use ottla_connect_sdk::sinks::context::JobContext;
use ottla_sql::engine::Format;

use self::loading::Loading;
use self::status::Delay;
use super::budget::Usage;
use super::columns::{Columns, optional_columns};
use super::consumers;
use super::disk::{Copies, FORMAT_KEY, Membership};
use super::group::Member;
use super::kafka::Kafka;
use super::keys::{Config, check_format, given, loads_history};
use super::restore::Restorer;
use super::tables::Tables;
use super::task::{
    self, Cluster, Fault, Marks, Merged, RecordDecoder, Setup, Stored, Task, Work, merge, recreated,
};
use super::topics::{Purger, Topic, Topics};

/// The time between checks of the topics.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// The time between deletions of processed repartition records. They stay for at least this long, so that a cluster link
/// can copy them.
const PURGE_EVERY: Duration = Duration::from_secs(10);

const POLL_INTERVAL: &str = "max.poll.interval.ms";
/// Its default with a remote model. Thousands of rows can be scored between two commits, and before format 3 all of a window.
const SCORING_MAX: Duration = Duration::from_secs(3600);

enum Phase {
    Unassigned,
    Loading(Box<Loading>),
    Active(Box<Task>),
}

pub struct Session {
    /// Declared first, so that an open transaction is aborted before the member leaves.
    phase: Phase,
    member: Member,
    /// `None` for a static member, which replaces its predecessor by itself.
    membership: Option<Membership>,
    copies: Rc<Copies>,
    setup: Setup,
    context: JobContext,
    consumer: KafkaConfig,
    brokers: Rc<RefCell<Brokers>>,
    /// The format of the state once the feature level allows it.
    wanted_format: Format,
    purger: Purger,
    /// When repartition records were last deleted, and below which offsets.
    purged: (Instant, Vec<(i32, i64)>),
    /// The offsets below which they were processed at that time.
    purgeable: Vec<(i32, i64)>,
    tables: Tables,
    /// Whether polled records wait for the lookup tables to catch up.
    awaits_tables: bool,
    /// The state of partitions that are not being processed: restored, or kept during a rebalance.
    stored: BTreeMap<i32, Stored>,
    /// Since when the task has been active, or has had no partitions.
    working_since: Option<Instant>,
    /// The inputs' columns as they were committed, so that a collapse stays visible until the task is active.
    stored_columns: Vec<Columns>,
    /// Whether the group has yet to give the first assignment.
    is_joining: bool,
    delay: Option<Delay>,
    next_check: Instant,
    leader_epochs: BTreeMap<TopicPartition, i32>,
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

/// The newest format that the cluster's feature level and the worker allow. Apache Kafka has no such feature.
pub(super) fn allowed_format(context: &JobContext, brokers: &mut Brokers) -> Result<Format, Fault> {
    match brokers.feature_level("ottla.version") {
        Ok(Some(..2)) => Ok(Format::V1),
        Ok(Some(2)) => Ok(Format::V2),
        Ok(_) if given(&context.worker, FORMAT_KEY).is_some() => Ok(Format::V2),
        Ok(_) => Ok(Format::V3),
        Err(error) => Err(Fault::broker("read the feature levels", &error)),
    }
}

impl Session {
    /// `input_id` is the id of the input topic in earlier sessions.
    pub fn open(
        context: &JobContext,
        converters: &converters::Context,
        archives: &task::Archives,
        copies: &Rc<Copies>,
        config: &Config,
        input_id: &mut Option<String>,
        must_repartition: bool,
    ) -> Result<Session, Fault> {
        let given = &context.kafka.consumer;
        let default_group = || format!("connect-{}", context.connector);
        let group = given
            .get("group.id")
            .map_or_else(default_group, str::to_owned);
        let mut consumer = consumers::config(given, &group);
        if config.rule.program().has_remote_model() && given.get(POLL_INTERVAL).is_none() {
            consumer.set(POLL_INTERVAL, SCORING_MAX.as_millis().to_string());
        }
        let mut brokers = Brokers::new(&consumer, context.runtime.clone()).map_err(Fault::fail)?;
        let inputs = config
            .rule
            .topics()
            .iter()
            .map(|name| Topic::describe(&mut brokers, name));
        let inputs = inputs.collect::<Result<Vec<_>, _>>()?;
        let input = merge(&inputs);
        let (mut config, wanted_format) = (config.clone(), config.rule.format());
        if config.rule.is_stateful() {
            config.rule = config
                .rule
                .with_format(wanted_format.min(allowed_format(context, &mut brokers)?));
            check_format(&config.rule).map_err(|problem| Fault::fail(problem.message))?;
        } else if *input_id.get_or_insert_with(|| input.id.clone()) != input.id {
            return Err(recreated(&input.name, None));
        }
        let brokers = Rc::new(RefCell::new(brokers));
        let history = task::History::new(&context.props, Some(archives.clone()));
        let cluster = Merged {
            cluster: Kafka::new(&consumer, brokers.clone(), context.runtime.clone(), history)?,
            inputs: inputs.clone(),
        };
        // If the offsets cannot be read yet, the assignment finds out. Lookup tables need their shares before that.
        let fetch = |waits| Marks::fetch(&cluster, &group, &input.name, input.partitions, waits);
        let marks = match fetch(false) {
            Err(_) if !config.tables.is_empty() => Some(fetch(true)?),
            marks => marks.ok(),
        };
        let is_keyed = config.key_field.is_some()
            && !must_repartition
            && !marks.as_ref().is_some_and(Marks::need_repartitioning);
        let admin = Brokers::admin(&context.kafka.admin, context.runtime.clone());
        let admin = admin.map_err(|error| Fault::admin("create an admin client", &error))?;
        let topics = Topics::prepare(
            context,
            &config,
            &group,
            inputs,
            is_keyed,
            &mut brokers.borrow_mut(),
            &admin,
        )?;

        let is_dynamic = consumer.get("group.instance.id").is_none();
        let membership = is_dynamic.then(|| {
            copies
                .directory
                .membership(&group, &context.index.to_string())
        });
        if let Some(dead) = membership.as_ref().and_then(Membership::take_predecessor) {
            // It is unknown to the group if it has left or timed out.
            let _ = brokers.borrow_mut().remove_member(&group, &dead);
        }
        let member = Member::new(&consumer)?;
        let policy = start_policy(context)?;
        let inputs = config.rule.topics();
        match policy.apply(&member.consumer, &group, inputs, |_| false, None) {
            Ok(_) => member.join(inputs)?,
            Err(StartError::Client(error)) => {
                return Err(Fault::kafka("set the start offsets", &error));
            }
            Err(error) => return Err(Fault::permanent(error.to_string())),
        }
        let starts_at = match policy.start {
            Some(Start::TimeMs(time)) => Some(time.min(cluster.now())),
            Some(Start::Latest) => Some(cluster.now()),
            None if policy.reset == Reset::Latest => Some(cluster.now()),
            _ => None,
        };
        let mut session = Session {
            phase: Phase::Unassigned,
            member,
            membership,
            copies: copies.clone(),
            brokers,
            tables: Tables::open(
                &config.rule,
                &topics.lookups,
                &consumer,
                context,
                converters,
                marks.as_ref().map(|it| it.shares(0)).unwrap_or_default(),
            )?,
            setup: Setup {
                config,
                group,
                topics,
                handler: context.handler.clone(),
                cluster: Box::new(cluster),
                disk: copies.clone(),
                requires_offset: policy.requires_offset(),
                starts_at: starts_at.filter(|_| loads_history(&context.props)),
                optional_columns: optional_columns(&context.props),
            },
            context: context.clone(),
            consumer,
            wanted_format,
            purger: Purger::new(admin),
            purged: (Instant::now(), Vec::new()),
            purgeable: Vec::new(),
            awaits_tables: false,
            stored: BTreeMap::new(),
            working_since: None,
            next_check: Instant::now(),
            leader_epochs: BTreeMap::new(),
            stored_columns: Vec::new(),
            is_joining: true,
            delay: None,
        };
        if let Some(marks) = marks.filter(|_| context.index == 0) {
            let indexes = Vec::from_iter(session.setup.indexes());
            session.stored_columns = marks.columns(&session.setup, &indexes);
        }
        Ok(session)
    }

    /// Set while an input or lookup record waits for its schema.
    pub fn waiting(&self) -> Option<&ConnectError> {
        self.tables.waiting().or(match &self.phase {
            Phase::Active(active) => active.waiting(),
            _ => None,
        })
    }

    pub fn usage(&self) -> Usage {
        let current = match &self.phase {
            Phase::Unassigned => 0,
            Phase::Loading(loading) => loading.restorer.as_ref().map_or(0, Restorer::bytes),
            Phase::Active(task) => task.state_bytes(),
        };
        let state = current + self.stored.values().map(Stored::bytes).sum::<usize>();
        let cached = match self.setup.config.rule.format() >= Format::V3 {
            true => state,
            false => 0,
        };
        Usage {
            cached,
            fixed: state - cached + self.tables.lookups.bytes(),
        }
    }

    pub fn has_worked_for(&self, time: Duration) -> bool {
        self.working_since
            .is_some_and(|since| since.elapsed() >= time)
    }

    /// Commits, and completes the local copies.
    pub fn stop(&mut self, decoder: &mut RecordDecoder, counts: &mut Counts) -> Result<(), Fault> {
        let (setup, lookups) = (&self.setup, &self.tables.lookups);
        if let Phase::Active(task) = &mut self.phase {
            task.commit_last(&mut Work {
                setup,
                decoder,
                lookups,
                counts,
            })?;
            if let Err(Fault::Retry(cause)) = task.checkpoint(setup) {
                tracing::warn!(
                    "{}: {cause}; the next start reads more of the changelog",
                    setup.group
                );
            }
        }
        Ok(())
    }

    pub fn round(
        &mut self,
        decoder: &mut RecordDecoder,
        paused: bool,
        counts: &mut Counts,
    ) -> Result<(), Fault> {
        self.follow_delay();
        let paused = paused || self.copies.is_full();
        let mut wait = Duration::ZERO;
        match &mut self.phase {
            Phase::Unassigned => {
                self.tables.poll(Duration::ZERO, counts)?;
                wait = ROUND;
            }
            Phase::Loading(_) => self.load(decoder, counts)?,
            Phase::Active(task) => {
                if paused {
                    std::thread::sleep(ROUND);
                } else if !self.awaits_tables {
                    self.awaits_tables = task.poll(&self.setup, counts)?;
                }
                // The polled records must see every update that was acknowledged before them.
                match self.awaits_tables {
                    true => self.awaits_tables = !self.tables.catch_up(counts)?,
                    false => self.tables.poll(Duration::ZERO, counts)?,
                }
                let (setup, lookups) = (&self.setup, &self.tables.lookups);
                task.observe_lookups(setup, self.tables.offsets());
                task.process(
                    &mut Work {
                        setup,
                        decoder,
                        lookups,
                        counts,
                    },
                    paused || self.awaits_tables,
                )?;
                if task.needs_commit(setup) {
                    return Ok(());
                }
            }
        }
        if let Some(change) = self.member.poll(wait)? {
            self.rebalance(change, counts)?;
        }
        if Instant::now() >= self.next_check {
            self.copies.measure(counts.sql.get_or_insert_default());
            self.check()?;
            self.check_columns(decoder, counts);
        }
        Ok(())
    }

    /// Nothing may be uncommitted.
    fn check(&mut self) -> Result<(), Fault> {
        let (brokers, format) = (
            &mut self.brokers.borrow_mut(),
            self.setup.config.rule.format(),
        );
        self.setup
            .topics
            .confirm(brokers, &mut self.leader_epochs)?;
        if format < self.wanted_format
            && allowed_format(&self.context, brokers).is_ok_and(|allowed| allowed > format)
        {
            return Err(Fault::Retry(
                "ottla.version now allows a newer state format".to_owned(),
            ));
        }
        if let (Phase::Active(task), Some(topic)) = (&self.phase, &self.setup.topics.repartition)
            && self.purged.0.elapsed() >= PURGE_EVERY
        {
            let mut received = std::mem::replace(&mut self.purgeable, task.received().collect());
            received.retain(|(index, offset)| {
                self.purgeable
                    .iter()
                    .any(|now| now.0 == *index && now.1 >= *offset)
            });
            if received != self.purged.1 && !received.is_empty() {
                self.purger
                    .delete(&self.context.runtime, &topic.name, &received);
            }
            self.purged = (Instant::now(), received);
        }
        self.next_check = Instant::now() + CHECK_EVERY;
        Ok(())
    }
}
