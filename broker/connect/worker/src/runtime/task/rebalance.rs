//! The consumer's callbacks: where newly assigned partitions begin, and the last commit of revoked ones.

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ottla_connect::error::ConnectError;
use ottla_connect::rotate::Commit;
use ottla_connect::sink::{Assigned, Replaced, Source, TopicPartition};
use ottla_connect_sdk::base::denial::KafkaCause;
use ottla_connect_sdk::clients::client::Reporter;
use ottla_connect_sdk::clients::group_offsets::partition_of;
use ottla_connect_sdk::clients::mark::{MARK_PREFIX, Mark};
use ottla_connect_sdk::clients::native;
use ottla_connect_sdk::clients::start::{StartPolicy, list_offsets};
use rdkafka::client::ClientContext;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer, ConsumerContext, RebalanceProtocol};
use rdkafka::error::{KafkaError, KafkaResult};
use rdkafka::statistics::Statistics;
use rdkafka::types::RDKafkaRespErr;
use rdkafka::{Offset, TopicPartitionList};

use super::consumer::failure;
use super::sources::Sources;

/// Longest wait for an answer of the brokers.
const ASK_WAIT: Duration = Duration::from_secs(30);
/// Longest wait for the bounds of the logs. A task can start without them.
const BOUNDS_WAIT: Duration = Duration::from_secs(10);

/// What happened to the assignment during a poll, in its order.
pub enum Event {
    Assigned(Vec<Opening>),
    Revoked {
        partitions: Vec<TopicPartition>,
        /// Another task may have had them already.
        lost: bool,
    },
    Failed(ConnectError),
}

/// A newly assigned partition.
pub struct Opening {
    pub assigned: Assigned,
    pub source: Source,
    /// The committed leader epoch, unless it ends before the committed offset.
    pub epoch: Option<i32>,
    /// Whether the partition has no committed offset yet.
    pub fresh: bool,
}

impl Opening {
    /// A leader epoch that ends at or after the committed offset. One above the leader's was copied from another cluster.
    pub fn start_epoch(&self) -> Option<i32> {
        let leader = self.source.leader_epoch;
        let epoch = self.epoch.or(leader);
        epoch.filter(|epoch| leader.is_none_or(|leader| *epoch <= leader))
    }

    /// `end` is where the committed leader epoch ends now, if an earlier leader had it and the brokers have answered.
    fn rewind(&mut self, end: Option<i64>) {
        let committed = &mut self.assigned.committed;
        let retained = self.source.start_offset < Some(committed.offset);
        if let Some(end) = end.filter(|end| retained && *end < committed.offset) {
            committed.offset = end;
            self.source.intact_end = Some(end);
            self.epoch = None;
            self.source.resumed = false;
            self.source.replaced = Some(Replaced::Truncated);
        } else if !committed.metadata.starts_with(MARK_PREFIX) {
            // A plan reaches beyond the committed offset.
            self.source.intact_end = end;
        } else if end.is_some() || self.epoch.is_some() && self.epoch == self.source.leader_epoch {
            self.source.intact_end = Some(committed.offset);
        }
    }
}

/// An offset to commit, with the leader epoch of the last record that was read.
pub type Progress = (TopicPartition, Commit, Option<i32>);

/// What is known before the consumer subscribes.
#[derive(Default)]
pub struct History {
    pub has_had_members: Option<bool>,
    /// Start offsets from [`StartPolicy::apply`].
    pub starts: HashMap<TopicPartition, i64>,
    /// Partitions of re-created topics, with the offset that this task last committed in the old topic.
    pub recreated: HashMap<TopicPartition, i64>,
}

pub struct Context {
    pub events: Mutex<Vec<Event>>,
    /// What is to be committed of topic-partitions that are taken away.
    pub ready: Mutex<Vec<Progress>>,
    /// Records that the brokers have above what is committed.
    pub lag: AtomicI64,
    /// The client's explanation of its latest error.
    pub reason: Mutex<String>,
    pub reporter: Reporter,
    pub policy: StartPolicy,
    pub history: Mutex<History>,
    pub sources: Mutex<Sources>,
}

/// A panic while the lock is held ends the task, whose consumer still runs these callbacks as it closes.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex
        .lock()
        .unwrap_or_else(|poisoned| poisoned.into_inner())
}

impl ClientContext for Context {
    fn error(&self, error: KafkaError, reason: &str) {
        self.reporter.error(error, reason);
        reason.clone_into(&mut lock(&self.reason));
    }

    fn stats(&self, statistics: Statistics) {
        let topics = statistics.topics.values();
        let partitions = topics.flat_map(|topic| topic.partitions.values());
        // Of others' partitions it is -1.
        let lag = partitions.map(|partition| partition.consumer_lag.max(0));
        self.lag.store(lag.sum(), Ordering::Relaxed);
        self.reporter.stats(statistics);
    }
}

impl ConsumerContext for Context {
    fn rebalance(
        &self,
        consumer: &BaseConsumer<Self>,
        what: RDKafkaRespErr,
        list: &mut TopicPartitionList,
    ) {
        let cooperative = matches!(
            consumer.rebalance_protocol(),
            RebalanceProtocol::Cooperative
        );
        let event = if what == RDKafkaRespErr::RD_KAFKA_RESP_ERR__ASSIGN_PARTITIONS {
            let assign = |starts: &TopicPartitionList| match cooperative {
                true => consumer.incremental_assign(starts),
                false => consumer.assign(starts),
            };
            let assigned = self.openings(consumer, list).and_then(|openings| {
                let done = starts(&openings).and_then(|starts| assign(&starts));
                done.map(|()| openings).map_err(failure)
            });
            assigned.map_or_else(
                |error| {
                    // The client cannot leave the group before the callback has assigned something.
                    let _ = assign(&TopicPartitionList::new());
                    Event::Failed(error)
                },
                Event::Assigned,
            )
        } else {
            let revoked: Vec<_> = list.elements().iter().map(partition_of).collect();
            let lost = consumer.assignment_lost();
            self.commit_last(consumer, &revoked);
            let done = if cooperative {
                consumer.incremental_unassign(list)
            } else {
                consumer.unassign()
            };
            if let Err(error) = done {
                tracing::warn!("revoked partitions: {error}");
            }
            Event::Revoked {
                partitions: revoked,
                lost,
            }
        };
        lock(&self.events).push(event);
    }
}

/// Explicit offsets, so that the sink and the client agree on where reading begins. With their leader epochs, the client
/// detects a truncation by a later leader even if it has read nothing yet.
fn starts(openings: &[Opening]) -> KafkaResult<TopicPartitionList> {
    let mut list = TopicPartitionList::new();
    for (index, opening) in openings.iter().enumerate() {
        let assigned = &opening.assigned;
        let (tp, offset) = (&assigned.partition, assigned.committed.offset);
        list.add_partition_offset(&tp.topic, tp.partition, Offset::Offset(offset))?;
        if let Some(epoch) = opening.start_epoch() {
            native::set_committed_epoch(&mut list, index, epoch);
        }
    }
    Ok(list)
}

pub fn commit_list(all: &[Progress]) -> KafkaResult<TopicPartitionList> {
    let mut list = TopicPartitionList::with_capacity(all.len());
    for (index, (tp, commit, epoch)) in all.iter().enumerate() {
        let mut element = list.add_partition(&tp.topic, tp.partition);
        element.set_offset(Offset::Offset(commit.offset))?;
        element.set_metadata(&commit.metadata);
        if let Some(epoch) = epoch {
            native::set_committed_epoch(&mut list, index, *epoch);
        }
    }
    Ok(list)
}

impl Context {
    /// Whoever gets them goes on where this task has come to, and not where its last interval ended.
    fn commit_last(&self, consumer: &BaseConsumer<Self>, revoked: &[TopicPartition]) {
        let ready = std::mem::take(&mut *lock(&self.ready));
        let revoked = |(tp, ..): &Progress| revoked.contains(tp);
        let (ready, kept) = ready.into_iter().partition::<Vec<_>, _>(revoked);
        *lock(&self.ready) = kept;
        if ready.is_empty() || consumer.assignment_lost() {
            return;
        }
        let mut sources = lock(&self.sources);
        let confirmed = sources.confirm(Duration::ZERO).map_err(|e| e.to_string());
        let is_gone = |topic| sources.recreated.contains(topic) || sources.missing.contains(topic);
        let ready = ready
            .iter()
            .filter(|(tp, ..)| !sources.moved && !is_gone(&tp.topic));
        let ready: Vec<_> = ready.cloned().collect();
        if ready.is_empty() {
            return;
        }
        let committed = confirmed.and_then(|()| {
            let sent = commit_list(&ready).and_then(|l| consumer.commit(&l, CommitMode::Sync));
            sent.map_err(|e| e.to_string())
        });
        if let Err(error) = committed {
            tracing::warn!("could not commit the offsets of revoked partitions: {error}");
        }
    }

    fn openings(
        &self,
        consumer: &BaseConsumer<Self>,
        list: &TopicPartitionList,
    ) -> Result<Vec<Opening>, ConnectError> {
        let partitions: Vec<_> = list.elements().iter().map(partition_of).collect();
        if partitions.is_empty() {
            return Ok(Vec::new());
        }
        // The ids come first: if a topic is re-created after this, the next confirmation notices it.
        let topics = partitions.iter().map(|tp| tp.topic.clone()).collect();
        let described = lock(&self.sources).watch(&topics);
        let described =
            described.map_err(|e| e.classify(failure(format!("failed to read topic ids: {e}"))))?;
        if lock(&self.sources).has_changed() {
            return Ok(Vec::new());
        }
        let wrong =
            |e: KafkaError| e.classify(failure(format!("failed to read committed offsets: {e}")));
        let stored = consumer.committed_offsets(list.clone(), ASK_WAIT);
        let stored = stored.map_err(wrong)?;
        let cluster_id = described.cluster_id.clone();
        let cluster_id = cluster_id.or_else(|| consumer.client().fetch_cluster_id(ASK_WAIT));
        let [lows, highs] = [Offset::Beginning, Offset::End].map(|at| {
            list_offsets(consumer, partitions.iter(), at, BOUNDS_WAIT).unwrap_or_else(|error| {
                tracing::warn!("could not list the offsets of the assigned partitions: {error}");
                HashMap::new()
            })
        });
        let mut history = lock(&self.history);
        let mut openings = Vec::new();
        for (index, element) in stored.elements().iter().enumerate() {
            element.error().map_err(wrong)?;
            let partition = partition_of(element);
            let mut offset = match element.offset() {
                Offset::Offset(offset) => Some(offset),
                _ => None,
            };
            let old = history.recreated.remove(&partition);
            // The brokers may not have deleted the old topic's offset yet.
            let recreated = old.is_some() && (offset.is_none() || offset == old);
            let mut metadata = element.metadata().to_owned();
            if recreated || offset.is_none() && !metadata.starts_with(MARK_PREFIX) {
                (offset, metadata) = (None, String::new());
            }
            let origin = described.origins.get(&*partition.topic);
            let source = Source {
                cluster_id: origin.or(cluster_id.as_ref()).cloned(),
                topic_id: described.topic_ids.get(&*partition.topic).cloned(),
                leader_epoch: described.leaders.get(&partition).map(|l| l.epoch),
                start_offset: lows.get(&partition).copied(),
                end_offset: highs.get(&partition).copied(),
                intact_end: None,
                resumed: offset.is_some() && history.has_had_members != Some(false),
                replaced: recreated.then_some(Replaced::Recreated),
            };
            let configured = history.starts.remove(&partition).filter(|_| !recreated);
            let start = match offset.or(configured) {
                Some(start) => start,
                None => self.log_start(consumer, &partition, &source)?,
            };
            let committed = Commit {
                offset: start,
                metadata,
            };
            openings.push(Opening {
                assigned: Assigned {
                    partition,
                    committed,
                    cluster_id: cluster_id.clone(),
                },
                source,
                epoch: offset.and_then(|_| native::committed_epoch(&stored, index)),
                fresh: offset.is_none(),
            });
        }
        self.update_leaders(&topics, &mut openings);
        self.rewind_truncated(&mut openings);
        self.find_intact_ends(&mut openings);
        Ok(openings)
    }

    fn log_start(
        &self,
        consumer: &BaseConsumer<Self>,
        tp: &TopicPartition,
        source: &Source,
    ) -> Result<i64, ConnectError> {
        let name = format!("{}-{}", tp.topic, tp.partition);
        if self.policy.requires_offset() {
            return Err(failure(format!(
                "{name} has no committed offset, and auto.offset.reset is none"
            )));
        }
        if let Some(low) = source.start_offset {
            return Ok(low);
        }
        let lows = list_offsets(consumer, [tp].into_iter(), Offset::Beginning, ASK_WAIT);
        let mut lows = lows.map_err(|e| e.classify(failure(format!("{name}: {e}"))))?;
        let low = lows.remove(tp);
        low.ok_or_else(|| failure(format!("{name}: the broker named no log start offset")))
    }

    /// A leader can be elected while offsets are listed, which takes long if a partition is offline. The client would not
    /// check that leader's log for truncation, because it learns of it before the assignment.
    fn update_leaders(&self, topics: &BTreeSet<Arc<str>>, openings: &mut [Opening]) {
        let epochs = lock(&self.sources).leader_epochs(topics);
        for opening in openings {
            let now = epochs.get(&opening.assigned.partition).copied();
            opening.source.leader_epoch = opening.source.leader_epoch.max(now);
        }
    }

    /// If the committed leader epoch now ends below the committed offset, the log was truncated there.
    fn rewind_truncated(&self, openings: &mut [Opening]) {
        let epochs = openings.iter().filter_map(|opening| {
            let (assigned, source) = (&opening.assigned, &opening.source);
            let epoch = opening.epoch.filter(|e| Some(*e) < source.leader_epoch)?;
            Some((assigned.partition.clone(), epoch))
        });
        let ends = lock(&self.sources).epoch_ends(&epochs.collect::<Vec<_>>());
        for opening in openings {
            let end = ends.get(&opening.assigned.partition).copied();
            opening.rewind(end);
        }
    }

    /// A mark outlives a change of the offset, so it may name delivered records that the committed offset does not
    /// vouch for. They are intact up to the end of the mark's leader epoch.
    fn find_intact_ends(&self, openings: &mut [Opening]) {
        let epochs = openings.iter().filter_map(|opening| {
            let (assigned, source) = (&opening.assigned, &opening.source);
            let mark = Mark::decode(&assigned.committed.metadata, source.topic_id.as_ref()?)?;
            let unproven = source.intact_end < Some(mark.delivered.end)
                && (0..source.leader_epoch?).contains(&mark.leader_epoch);
            unproven.then(|| (assigned.partition.clone(), mark.leader_epoch))
        });
        let ends = lock(&self.sources).epoch_ends(&epochs.collect::<Vec<_>>());
        for Opening {
            assigned, source, ..
        } in openings
        {
            let end = ends.get(&assigned.partition).copied();
            source.intact_end = source.intact_end.max(end);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Offset 10 was committed in leader epoch 3.
    fn opening(metadata: &str, leader_epoch: i32, start_offset: i64) -> Opening {
        Opening {
            assigned: Assigned {
                partition: TopicPartition {
                    topic: "t".into(),
                    partition: 0,
                },
                committed: Commit {
                    offset: 10,
                    metadata: metadata.to_owned(),
                },
                cluster_id: None,
            },
            source: Source {
                leader_epoch: Some(leader_epoch),
                start_offset: Some(start_offset),
                resumed: true,
                ..Source::default()
            },
            epoch: Some(3),
            fresh: false,
        }
    }

    #[test]
    fn a_sink_goes_back_only_if_its_leader_epoch_ends_before_its_offset() {
        for (start, end, offset) in [
            (0, Some(9), 9),
            (0, Some(0), 0),
            (0, Some(10), 10),
            (0, Some(15), 10),
            (0, None, 10),
            // Retention has deleted the epoch, so its end shows nothing.
            (10, Some(7), 10),
        ] {
            let mut opening = opening("", 4, start);
            opening.rewind(end);
            let is_rewound = offset < 10;
            assert_eq!(opening.assigned.committed.offset, offset, "{end:?}");
            assert_eq!(
                opening.source.replaced,
                is_rewound.then_some(Replaced::Truncated)
            );
            assert_eq!(
                (opening.epoch.is_none(), !opening.source.resumed),
                (is_rewound, is_rewound)
            );
        }
    }

    #[test]
    fn the_client_starts_with_the_leaders_epoch_or_an_earlier_one() {
        for (epoch, expected) in [(Some(3), Some(3)), (None, Some(4)), (Some(1000), None)] {
            let opening = Opening {
                epoch,
                ..opening("", 4, 0)
            };
            let starts = starts(&[opening]).unwrap();
            assert_eq!(native::committed_epoch(&starts, 0), expected, "{epoch:?}");
        }
    }

    #[test]
    fn records_count_as_intact_only_as_far_as_the_brokers_confirm_it() {
        for (metadata, leader_epoch, end, expected) in [
            ("a plan", 4, Some(15), Some(15)),
            ("a plan", 4, Some(7), Some(7)),
            ("a plan", 4, None, None),
            (MARK_PREFIX, 4, Some(15), Some(10)),
            (MARK_PREFIX, 4, Some(7), Some(7)),
            (MARK_PREFIX, 4, None, None),
            (MARK_PREFIX, 3, None, Some(10)),
        ] {
            let mut opening = opening(metadata, leader_epoch, 0);
            opening.rewind(end);
            let found = opening.source.intact_end;
            assert_eq!(found, expected, "{metadata}, {leader_epoch}, {end:?}");
        }
    }
}
