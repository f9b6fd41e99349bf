//! The consumer of a task: what it subscribes to, polls and commits.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use ottla_client::Backoff;
use ottla_connect::data::RawRecord;
use ottla_connect::error::{ConnectError, ErrorKind};
use ottla_connect::sink::TopicPartition;
use ottla_connect_sdk::base::denial::KafkaCause;
use ottla_connect_sdk::clients::brokers::{BrokerError, Brokers};
use ottla_connect_sdk::clients::client::Client;
use ottla_connect_sdk::clients::native;
use ottla_connect_sdk::clients::start::{Reset, StartError, StartPolicy, list_offsets};
use ottla_connect_sdk::clients::storage_topics::StorageTopics;
use ottla_connect_sdk::clients::subscription::{LastSubscription, Subscription};
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::Message;
use rdkafka::{Offset, TopicPartitionList};

use super::Spec;
use super::rebalance::{Context, Event, History, Progress, commit_list, lock};
use super::sources::Sources;

/// Longest wait for an answer of the brokers.
const ASK_WAIT: Duration = Duration::from_secs(30);
/// Longest wait for end offsets that only feed a metric.
const LAG_WAIT: Duration = Duration::from_secs(1);
/// What one task's client holds of records that are not polled yet.
const QUEUED_KILOBYTES: &str = "16384";

/// librdkafka also applies this limit to a decompressed batch, and brokers accept batches that expand past its default.
const RECEIVE_MAX_BYTES: &str = "1000000000";

/// While the client holds so much, it looks this often whether there is room for more.
const QUEUE_LOOK_MS: &str = "5";

/// How often the client says how far behind it is.
const STATISTICS_MS: &str = "5000";
/// librdkafka's default `session.timeout.ms`.
const SESSION_MS: u64 = 45_000;
/// Between two looks for new topics of a pattern.
const LOOK: Duration = Duration::from_secs(30);
/// A task fails once it has been unable to subscribe, or to confirm its topics, for this long.
const BLOCKED_MAX: Duration = Duration::from_secs(120);

/// Errors after which the consumer makes no progress, or has skipped a batch that it cannot read. A refused
/// login is left to the supervisor: librdkafka reports the same error when a broker stops during a login.
const FATAL: [RDKafkaErrorCode; 11] = [
    RDKafkaErrorCode::AutoOffsetReset,
    RDKafkaErrorCode::BadCompression,
    RDKafkaErrorCode::BadMessage,
    RDKafkaErrorCode::GroupAuthorizationFailed,
    RDKafkaErrorCode::InconsistentGroupProtocol,
    RDKafkaErrorCode::InvalidCommitOffsetSize,
    RDKafkaErrorCode::InvalidGroupId,
    RDKafkaErrorCode::InvalidSessionTimeout,
    RDKafkaErrorCode::NotImplemented,
    RDKafkaErrorCode::OffsetMetadataTooLarge,
    RDKafkaErrorCode::TopicAuthorizationFailed,
];

pub const NO_TOPIC: &str = "topics.regex matches no topic yet, or none that the ACLs let the connector's login and owner describe";

pub struct TaskConsumer {
    inner: Client<BaseConsumer<Context>>,
    group: String,
    pub session_timeout: Duration,
    /// Of the last record: most follow one of the same topic.
    topic: Arc<str>,
    wanted: Subscription,
    last_subscription: LastSubscription,
    storage_topics: StorageTopics,
    subscribed: Vec<String>,
    next_look: Option<Instant>,
    /// Since when requests have failed, and when the next one may be sent.
    blocked: Option<(Instant, Instant)>,
    blocked_by: String,
    backoff: Backoff,
}

/// How a commit ended.
pub enum Committed {
    Yes,
    /// The partitions are somebody else's by now, or nobody knows: what was to be committed is not.
    No(String),
}

/// A record, with the leader epoch under which it was appended.
pub type Polled = (RawRecord, Option<i32>);

pub(super) fn failure(message: impl ToString) -> ConnectError {
    ConnectError::new(ErrorKind::Connect, message.to_string())
}

impl TaskConsumer {
    /// `recreated` is [`History::recreated`].
    pub fn start(
        spec: &Spec,
        recreated: HashMap<TopicPartition, i64>,
    ) -> Result<TaskConsumer, ConnectError> {
        let mut config = spec.consumer.clone();
        let reset = config.get("auto.offset.reset").unwrap_or("earliest");
        let reset = Reset::of(reset).ok_or_else(|| {
            ConnectError::config(format!(
                "Invalid value {reset} for configuration auto.offset.reset: use earliest, latest or none"
            ))
        })?;
        let group = config.get("group.id").map(str::to_owned);
        let group = group.unwrap_or_else(|| format!("connect-{}", spec.connector));
        if config.get("check.crcs").is_none() {
            config.set("check.crcs", "true");
        }
        if config.get("receive.message.max.bytes").is_none() {
            config.set("receive.message.max.bytes", RECEIVE_MAX_BYTES);
        }
        // The client resets only offsets that are out of range. Going to the end would skip the retained records.
        let out_of_range = match reset {
            Reset::Fail => "error",
            _ => "earliest",
        };
        config
            .set("group.id", &group)
            .set("auto.offset.reset", out_of_range)
            .set("enable.auto.commit", "false")
            .set("enable.auto.offset.store", "false")
            .set("statistics.interval.ms", STATISTICS_MS)
            .set("queued.max.messages.kbytes", QUEUED_KILOBYTES)
            .set("fetch.queue.backoff.ms", QUEUE_LOOK_MS);
        let brokers = Brokers::new(&config, spec.runtime.clone()).inspect_err(|error| {
            let name = &spec.connector;
            tracing::warn!(
                "{name}: cannot read topic ids, so a re-created topic may go unnoticed: {error}"
            );
        });
        let start = spec.props.get("ottla.start.from").map(|s| s.trim().parse());
        let start = start.transpose().map_err(ConnectError::config)?;
        let context = Context {
            events: Mutex::default(),
            ready: Mutex::default(),
            lag: AtomicI64::new(0),
            reason: Mutex::default(),
            reporter: config.reporter(),
            policy: StartPolicy { start, reset },
            history: Mutex::new(History {
                recreated,
                ..History::default()
            }),
            sources: Mutex::new(Sources::new(brokers.ok())),
        };
        let inner = config.create(context);
        let inner = inner.map_err(|e| ConnectError::config(format!("consumer: {e}")))?;
        let session_ms = config.get("session.timeout.ms");
        let session_ms = session_ms.and_then(|ms| ms.parse().ok());
        Ok(TaskConsumer {
            inner,
            group,
            session_timeout: Duration::from_millis(session_ms.unwrap_or(SESSION_MS)),
            topic: "".into(),
            wanted: Subscription::of(&spec.props)?,
            last_subscription: spec.last_subscription.clone(),
            storage_topics: spec.storage_topics.clone(),
            subscribed: Vec::new(),
            next_look: None,
            blocked: None,
            blocked_by: String::new(),
            backoff: Backoff::new(Duration::from_millis(50), Duration::from_secs(2)),
        })
    }

    pub fn sources(&self) -> MutexGuard<'_, Sources> {
        lock(&self.inner.context().sources)
    }

    fn is_backing_off(&self) -> bool {
        self.blocked.is_some_and(|(_, next)| Instant::now() < next)
    }

    fn unblock(&mut self) {
        self.blocked = None;
        self.backoff.reset();
    }

    /// Notes a failed request. If the task cannot work without it, `needed` fails the task once that has lasted.
    fn block(
        &mut self,
        why: String,
        cause: &dyn KafkaCause,
        needed: bool,
    ) -> Result<(), ConnectError> {
        let now = Instant::now();
        if self.blocked.is_none() {
            tracing::warn!("{}: waiting for the brokers: {why}", self.group);
        }
        let since = self.blocked.filter(|_| needed).map_or(now, |(at, _)| at);
        self.blocked = Some((since, now + self.backoff.next_delay()));
        self.blocked_by.clone_from(&why);
        match now - since > BLOCKED_MAX {
            true => Err(cause.classify(failure(why))),
            false => Ok(()),
        }
    }

    fn unanswered(&mut self, error: &BrokerError, needed: bool) -> Result<(), ConnectError> {
        match error.is_denied() {
            true => Err(error.classify(failure(format!("consumer: {error}")))),
            false => self.block(error.to_string(), error, needed),
        }
    }

    /// Subscribes to the connector's topics, or to what its pattern matches by now.
    pub fn look_for_topics(&mut self) -> Result<(), ConnectError> {
        if self.is_backing_off() || self.next_look.is_some_and(|at| Instant::now() < at) {
            return Ok(());
        }
        let first = self.next_look.is_none();
        let mut has_had_members = None;
        if first {
            let asked = self.sources().has_had_members(&self.group);
            match asked {
                Ok(answer) => has_had_members = answer,
                Err(error) => return self.unanswered(&error, true),
            }
        }
        let topics = match &self.wanted {
            Subscription::Topics(topics) => topics.clone(),
            Subscription::Pattern(pattern) => match self.inner.fetch_metadata(None, ASK_WAIT) {
                Ok(metadata) => {
                    let names = metadata.topics().iter().map(|t| t.name());
                    let names = names.filter(|n| pattern.is_match(n));
                    let (skipped, mut names): (Vec<_>, Vec<_>) = names
                        .map(str::to_owned)
                        .partition(|name| self.storage_topics.contains(name));
                    if first && !skipped.is_empty() {
                        let (group, skipped) = (&self.group, skipped.join(", "));
                        tracing::info!(
                            "{group}: topics.regex skips the workers' internal topics {skipped}"
                        );
                    }
                    names.sort();
                    names
                }
                Err(error) => {
                    self.next_look = self.next_look.map(|_| Instant::now() + LOOK);
                    return self.block(format!("could not list topics: {error}"), &error, first);
                }
            },
        };
        if first {
            let context = self.inner.context().clone();
            let mut history = lock(&context.history);
            let restarted = !history.recreated.is_empty();
            history.has_had_members = has_had_members.map(|joined| joined || restarted);
            let before = lock(&self.last_subscription).clone();
            // After a restart of the worker, a topic without offsets may have been created or re-created meanwhile.
            let is_added = |topic: &str| before.as_ref().is_some_and(|b| !b.includes(topic));
            let (policy, joined) = (&context.policy, history.has_had_members);
            let applied = policy.apply(&self.inner, &self.group, &topics, is_added, joined);
            match applied {
                Ok(starts) => history.starts = starts,
                Err(ref error @ StartError::Client(ref cause)) => {
                    return self.block(error.to_string(), cause, true);
                }
                Err(error) => return Err(failure(error)),
            }
            *lock(&self.last_subscription) = Some(self.wanted.clone());
            if topics.is_empty() {
                tracing::warn!("{}: {NO_TOPIC}", self.group);
            }
            self.unblock();
        }
        self.next_look = Some(Instant::now() + LOOK);
        if topics != self.subscribed && !topics.is_empty() {
            let names: Vec<&str> = topics.iter().map(String::as_str).collect();
            let subscribed = self.inner.subscribe(&names);
            subscribed.map_err(|e| ConnectError::config(format!("consumer: {e}")))?;
            self.subscribed = topics;
        }
        Ok(())
    }

    /// Why the last request to the brokers has failed, if it has.
    pub fn blocked_by(&self) -> Option<&str> {
        self.blocked.map(|_| self.blocked_by.as_str())
    }

    /// `None` before the first look for topics.
    pub fn subscribed(&self) -> Option<&[String]> {
        self.next_look.map(|_| self.subscribed.as_slice())
    }

    pub fn matches_no_topic(&self) -> bool {
        self.next_look.is_some() && self.subscribed.is_empty()
    }

    /// Whether the topics were the same no longer than `age` ago. `needed`: records are waiting for the answer.
    pub fn confirm(&mut self, age: Duration, needed: bool) -> Result<bool, ConnectError> {
        if self.next_look.is_none() || self.is_backing_off() {
            return Ok(false);
        }
        let confirmed = self.sources().confirm(age);
        if let Err(error) = confirmed {
            return self.unanswered(&error, needed).map(|()| false);
        }
        self.unblock();
        Ok(!self.sources().has_changed())
    }

    pub fn events(&self) -> Vec<Event> {
        std::mem::take(&mut lock(&self.inner.context().events))
    }

    /// The task's failure, if the consumer cannot recover from this error.
    fn fatal(&self, error: &KafkaError) -> Option<ConnectError> {
        if let Some((code, reason)) = self.inner.client().fatal_error() {
            return Some(code.classify(failure(format!("consumer: {code}: {reason}"))));
        }
        error.rdkafka_error_code().filter(|c| FATAL.contains(c))?;
        Some(error.classify(failure(match error {
            KafkaError::ConsumerCommit(_) => format!("failed to commit offsets: {error}"),
            _ => format!("consumer: {error}: {}", lock(&self.inner.context().reason)),
        })))
    }

    /// `None` if no record came in time, or an event came instead.
    pub fn poll(&mut self, wait: Duration) -> Result<Option<Polled>, ConnectError> {
        let message = match self.inner.poll(wait) {
            None => return Ok(None),
            Some(Ok(message)) => message,
            // The context has logged it.
            Some(Err(error)) => return self.fatal(&error).map_or(Ok(None), Err),
        };
        if *self.topic != *message.topic() {
            // The group's leader decides the assignment, and it may be any client.
            self.storage_topics
                .check(message.topic())
                .map_err(failure)?;
            self.topic = message.topic().into();
        }
        let epoch = native::leader_epoch(&message);
        Ok(Some((native::record(&message, self.topic.clone()), epoch)))
    }

    /// What to commit of these topic-partitions if they are taken away before the next commit.
    pub fn ready(&self, offsets: Vec<Progress>) {
        *lock(&self.inner.context().ready) = offsets;
    }

    /// As of the latest fetches, which paused partitions do not have.
    pub fn lag(&self) -> u64 {
        let lag = self.inner.context().lag.load(Ordering::Relaxed);
        u64::try_from(lag).unwrap_or(0)
    }

    pub fn end_offsets<'a>(
        &self,
        partitions: impl Iterator<Item = &'a TopicPartition>,
    ) -> Option<HashMap<TopicPartition, i64>> {
        list_offsets(&self.inner, partitions, Offset::End, LAG_WAIT).ok()
    }

    /// For each partition that has been read: the offset after the last record or transaction marker that was polled,
    /// and the leader epoch of that record or marker.
    pub fn positions(&self) -> Vec<(TopicPartition, i64, Option<i32>)> {
        let list = self.inner.position().unwrap_or_default();
        let elements = list.elements().into_iter().enumerate();
        let position = elements.filter_map(|(index, element)| {
            let Offset::Offset(offset) = element.offset() else {
                return None;
            };
            let (topic, partition) = (element.topic().into(), element.partition());
            let epoch = native::committed_epoch(&list, index);
            Some((TopicPartition { topic, partition }, offset, epoch))
        });
        position.collect()
    }

    /// As of the latest fetch.
    pub fn log_start(&self, partition: &TopicPartition) -> Option<i64> {
        native::fetched_log_start(self.inner.client(), partition)
    }

    /// Commits, and waits until the group's coordinator has it.
    pub fn commit(&mut self, all: &[Progress]) -> Result<Committed, ConnectError> {
        // A commit names its topic, so it would apply to a re-created one.
        if !self.confirm(Duration::ZERO, false)? {
            return Ok(Committed::No("the topic ids are not confirmed".into()));
        }
        if all.is_empty() {
            return Ok(Committed::Yes);
        }
        let list = commit_list(all).map_err(|e| ConnectError::data(e.to_string()))?;
        let mut outcome = self.inner.commit(&list, CommitMode::Sync);
        let code = outcome
            .as_ref()
            .err()
            .and_then(KafkaError::rdkafka_error_code);
        if code == Some(RDKafkaErrorCode::UnknownTopicOrPartition) {
            // A deleted topic fails the whole commit. No other task can read its records, so they need no commit.
            let missing = self.sources().missing.clone();
            let rest = all.iter().filter(|(tp, ..)| !missing.contains(&tp.topic));
            let rest: Vec<_> = rest.cloned().collect();
            outcome = match rest.is_empty() {
                true => Ok(()),
                false => commit_list(&rest).and_then(|l| self.inner.commit(&l, CommitMode::Sync)),
            };
        }
        match outcome {
            Ok(()) => Ok(Committed::Yes),
            Err(error) => match self.fatal(&error) {
                Some(fatal) => Err(fatal),
                None => Ok(Committed::No(error.to_string())),
            },
        }
    }

    pub fn pause(&self, partitions: &HashSet<TopicPartition>) {
        if let Err(error) = self.inner.pause(&listed(partitions)) {
            tracing::warn!("could not pause partitions: {error}");
        }
    }

    pub fn resume(&self, partitions: &HashSet<TopicPartition>) {
        if let Err(error) = self.inner.resume(&listed(partitions)) {
            tracing::warn!("could not resume partitions: {error}");
        }
    }
}

fn listed(partitions: &HashSet<TopicPartition>) -> TopicPartitionList {
    let mut list = TopicPartitionList::with_capacity(partitions.len());
    for tp in partitions {
        list.add_partition(&tp.topic, tp.partition);
    }
    list
}
