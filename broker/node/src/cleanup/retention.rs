//! Deletes old records: by time (`retention.ms`) and by size (`retention.bytes`), where
//! `cleanup.policy` contains `delete`.
//!
//! The leader of a partition raises its log start offset through the replicated log, so that all
//! replicas agree on it and it survives restarts; then each frees its own disk. A record goes when it
//! and all before it are older than `retention.ms`, or when `retention.bytes` remain without it. Both
//! are kept to the grain of the sparse index (64 KB), which is finer than any `segment.bytes`. Where little is
//! written, an interval of it may last for weeks: so the oldest records go without the rest of theirs once they
//! are late by `segment.ms`, as Kafka promises, or by a tenth of `retention.ms`, if that is less.
//!
//! Kafka's rules otherwise: a record with a timestamp in the
//! future keeps what follows it, and a negative limit is none. By size nothing goes while it is not known
//! what compaction has left: while a pass is under way, and until the disk has told. So that passes that
//! follow each other closely do not keep all of it, each ends with a look at its partition ([`after_pass`]).

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_log::{Store, StoreError};
use ottla_proto::config::TopicConfig;
use ottla_proto::ids::{GroupId, PartitionId};
use ottla_proto::limits::{RECLAIM_TRIMMED_MS, RETENTION_LATE_ONE_IN, RETENTION_STEP_PARTITIONS};
use ottla_raft::{Command, Outcome};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::cleanup::cleaner;
use crate::metadata::Metadata;
use crate::partitions::topics::{Replica, ServedTopic, Topics};

/// Partitions that are read before their deletions are written: see [`ottla_raft::Group::prepare_reclaim`].
const RECLAIM_STEP_PARTITIONS: usize = 4096;

pub struct Retention {
    store: Arc<dyn Store>,
    topics: Arc<Topics>,
    metadata: Arc<Metadata>,
    hints: HashMap<PartitionId, Oldest>,
    /// Reads logs whose sizes no row tells.
    measuring: Option<JoinHandle<()>>,
}

/// What the last look at a partition's disk told, so that most looks need none.
#[derive(Clone, Copy)]
struct Oldest {
    log_start_offset: i64,
    /// [Compactions](ottla_raft::Partition::compactions) before the look: another one may have taken
    /// what was young.
    compactions: (u64, u64),
    front: Front,
}

/// Highest timestamps at the front of a log, ms.
#[derive(Clone, Copy, Debug)]
struct Front {
    /// Of the first batch.
    batch_ms: i64,
    /// Up to and with the batch of the next index row; `i64::MAX` where no row follows.
    interval_ms: i64,
}

impl Oldest {
    /// Whether it still holds.
    fn is_of(&self, log_start_offset: i64, compactions: (u64, u64)) -> bool {
        (self.log_start_offset, self.compactions) == (log_start_offset, compactions)
    }
}

/// A partition that may have something to delete.
struct Candidate {
    topic: Arc<str>,
    index: i32,
    replica: Replica,
    cut: Cut,
}

/// What is to be deleted, as far as memory tells.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Cut {
    age: Option<Age>,
    /// All but this many bytes.
    keep_bytes: Option<u64>,
}

/// What is too old.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Age {
    /// Records with lower timestamps are.
    before_ms: i64,
    /// Those with timestamps below this go although the rest of their interval of the index is young.
    late_ms: i64,
}

impl Age {
    fn of(config: &TopicConfig, now_ms: i64) -> Option<Age> {
        let age_ms = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX);
        let retention_ms = config.retention_ms?;
        let late_ms = config
            .compaction
            .segment_ms
            .min(retention_ms / RETENTION_LATE_ONE_IN);
        let before_ms = now_ms.saturating_sub(age_ms(retention_ms));
        Some(Age {
            before_ms,
            late_ms: before_ms.saturating_sub(age_ms(late_ms)),
        })
    }

    /// Whether something has to go of a log that begins like this.
    fn is_over(self, front: Front) -> bool {
        front.interval_ms < self.before_ms || front.batch_ms < self.late_ms
    }

    /// Whether a log goes as a whole.
    fn is_over_for_all(self, newest_ms: i64) -> bool {
        (0..self.before_ms).contains(&newest_ms)
    }
}

/// A partition's log, as memory tells.
#[derive(Clone, Copy, Debug)]
struct Extent {
    log_start_offset: i64,
    high_watermark: i64,
    /// 0 if it is not known.
    size_bytes: u64,
    newest_ms: i64,
    front: Option<Front>,
}

impl Extent {
    fn of(replica: &Replica, front: Option<Front>) -> Extent {
        let bounds = replica.partition.bounds();
        Extent {
            log_start_offset: bounds.log_start_offset,
            high_watermark: bounds.high_watermark,
            size_bytes: match replica.partition.knows_sizes() {
                true => replica.partition.size_bytes(),
                false => 0,
            },
            newest_ms: newest_ms(replica),
            front,
        }
    }
}

impl Cut {
    /// What the configuration deletes of such a log now; `None` if that is nothing.
    fn of(config: &TopicConfig, log: Extent, now_ms: i64) -> Option<Cut> {
        if !config.cleanup_delete || log.log_start_offset >= log.high_watermark {
            return None;
        }
        let keep_bytes = config.retention_bytes;
        let is_over = |age: &Age| {
            age.is_over_for_all(log.newest_ms) || log.front.is_none_or(|front| age.is_over(front))
        };
        let cut = Cut {
            age: Age::of(config, now_ms).filter(is_over),
            keep_bytes: keep_bytes.filter(|bytes| log.size_bytes > *bytes),
        };
        (cut != Cut::default()).then_some(cut)
    }
}

impl Retention {
    pub fn new(store: Arc<dyn Store>, topics: Arc<Topics>, metadata: Arc<Metadata>) -> Retention {
        topics.report_lifetimes_to(store.clone());
        Retention {
            store,
            topics,
            metadata,
            hints: HashMap::new(),
            measuring: None,
        }
    }

    /// Looks at all partitions every `log.retention.check.interval.ms`, until the broker stops.
    pub async fn run(mut self, mut stopping: watch::Receiver<bool>) {
        let config = self.metadata.config().retention.clone();
        let mut due = Instant::now() + Duration::from_millis(config.initial_delay_ms);
        loop {
            // A follower learns of deletions from its leader at any time, and must not keep them until its next pass.
            let soon = Instant::now() + Duration::from_millis(RECLAIM_TRIMMED_MS);
            tokio::select! {
                () = tokio::time::sleep_until(due.min(soon)) => {}
                _ = stopping.wait_for(|stop| *stop) => return,
            }
            if due <= soon {
                self.pass(&stopping).await;
                due = Instant::now() + Duration::from_millis(config.check_interval_ms);
            }
            self.reclaim_all().await;
        }
    }

    async fn pass(&mut self, stopping: &watch::Receiver<bool>) {
        self.learn_sizes(stopping).await;
        let mut seen = HashMap::with_capacity(self.hints.len());
        let candidates = self.candidates(&mut seen);
        // Partitions that are gone or empty take their hints with them.
        self.hints = seen;
        for step in candidates.chunks(RETENTION_STEP_PARTITIONS) {
            self.step(step).await;
        }
    }

    /// Has the disk tell what compaction has left, wherever nobody knows. Where a whole log has to be read for it, nobody
    /// waits.
    async fn learn_sizes(&mut self, stopping: &watch::Receiver<bool>) {
        let mut unknown = Vec::new();
        for topic in self.topics.all() {
            let replicas = topic.replicas().map(|(_, replica)| replica);
            unknown.extend(replicas.filter(|r| !r.partition.knows_sizes()).cloned());
        }
        let is_measuring = |task: &JoinHandle<()>| !task.is_finished();
        if unknown.is_empty() || self.measuring.as_ref().is_some_and(is_measuring) {
            return;
        }
        let store = self.store.clone();
        let recall = move || {
            unknown.retain(|replica| !is_told(replica, cleaner::recall_sizes(&*store, replica)));
            unknown
        };
        let unknown = tokio::task::spawn_blocking(recall)
            .await
            .unwrap_or_default();
        if unknown.is_empty() {
            return;
        }
        let (store, stopping) = (self.store.clone(), stopping.clone());
        self.measuring = Some(tokio::task::spawn_blocking(move || {
            let is_stopping = || *stopping.borrow();
            for replica in unknown {
                is_told(
                    &replica,
                    cleaner::learn_sizes(&*store, &replica, &is_stopping),
                );
            }
        }));
    }

    /// Frees what lies before log start offsets, also those that were raised before the last stop.
    async fn reclaim_all(&self) {
        let mut due = Vec::new();
        for topic in self.topics.all() {
            let replicas = topic.replicas().map(|(_, replica)| replica);
            due.extend(replicas.filter(|r| r.partition.needs_reclaim()).cloned());
        }
        let _ = tokio::task::spawn_blocking(move || reclaim(&due)).await;
    }

    /// Partitions led here that have something to delete, as far as memory tells.
    fn candidates(&self, seen: &mut HashMap<PartitionId, Oldest>) -> Vec<Candidate> {
        let now_ms = self.topics.now_ms();
        let mut candidates = Vec::new();
        for topic in self.topics.all() {
            for (index, replica) in topic.replicas() {
                let id = replica.partition.id;
                let log_start_offset = replica.partition.bounds().log_start_offset;
                let compactions = replica.partition.compactions();
                let hint = self.hints.get(&id).copied();
                let hint = hint.filter(|h| h.is_of(log_start_offset, compactions));
                seen.extend(hint.map(|hint| (id, hint)));
                let front = hint.map(|hint| hint.front);
                candidates.extend(Candidate::of(&topic, index, replica, front, now_ms));
            }
        }
        candidates
    }

    /// Finds the new log start offsets of some partitions, and commits them.
    async fn step(&mut self, candidates: &[Candidate]) {
        let mut trims: HashMap<GroupId, Vec<(&Candidate, i64)>> = HashMap::new();
        let cuts: Vec<_> = candidates
            .iter()
            .map(|c| (c.replica.clone(), c.cut))
            .collect();
        let look_all = move || {
            cuts.iter()
                .map(|(replica, cut)| look(replica, *cut))
                .collect()
        };
        let looked: Vec<_> = match tokio::task::spawn_blocking(look_all).await {
            Ok(looked) => looked,
            Err(error) => {
                return tracing::error!(%error, "failed to find the records past retention");
            }
        };
        for (candidate, looked) in candidates.iter().zip(looked) {
            match looked {
                // Local deletion moved the start of the search.
                Ok(_)
                    if candidate.cut.age.is_some()
                        && candidate.replica.has_remote_only_records() => {}
                Ok(Looked::Cut(offset)) => {
                    let group = candidate.replica.group.id;
                    trims.entry(group).or_default().push((candidate, offset));
                }
                Ok(Looked::Keep(oldest)) => {
                    self.hints.insert(candidate.replica.partition.id, oldest);
                }
                Err(error) => candidate.not_looked_at(&error),
            }
        }
        for trims in trims.into_values() {
            trim(&trims).await;
        }
    }
}

impl Candidate {
    /// `None` if nothing is to be deleted of it, or not by this broker.
    fn of(
        topic: &ServedTopic,
        index: i32,
        replica: &Replica,
        front: Option<Front>,
        now_ms: i64,
    ) -> Option<Candidate> {
        let mut cut = Cut::of(&topic.config, Extent::of(replica, front), now_ms)?;
        // Records expire in order, and the tiering task expires the remote ones.
        cut.age.take_if(|_| replica.has_remote_only_records());
        replica.lead(-1).ok().filter(|_| cut != Cut::default())?;
        Some(Candidate {
            topic: topic.topic.name.clone(),
            index,
            replica: replica.clone(),
            cut,
        })
    }

    fn not_looked_at(&self, error: &StoreError) {
        tracing::error!(%error, topic = %self.topic, partition = self.index, "failed to find the records past retention");
    }
}

/// Whether nothing is left to find out of a partition's size.
fn is_told(replica: &Replica, learned: Result<bool, StoreError>) -> bool {
    learned.unwrap_or_else(|error| {
        tracing::error!(%error, partition = %replica.partition.id, "failed to determine the partition's size; size-based retention is skipped");
        true
    })
}

/// What a compaction has left of a partition may still be too much: looks at it now, before the next pass
/// hides its size again. Blocks on the disk; what is to be deleted is committed by `runtime`.
pub fn after_pass(
    topic: &ServedTopic,
    index: i32,
    replica: &Replica,
    now_ms: i64,
    runtime: &Handle,
) {
    let Some(mut candidate) = Candidate::of(topic, index, replica, None, now_ms) else {
        return;
    };
    // Time is no matter of sizes.
    candidate.cut.age = None;
    match look(&candidate.replica, candidate.cut) {
        Ok(Looked::Cut(offset)) => {
            runtime.spawn(async move { trim(&[(&candidate, offset)]).await });
        }
        Ok(Looked::Keep(_)) => {}
        Err(error) => candidate.not_looked_at(&error),
    }
}

/// The offset before which `config` would delete the local records now. Blocks on the disk.
pub fn expired_end(
    replica: &Replica,
    config: &TopicConfig,
    now_ms: i64,
) -> Result<i64, StoreError> {
    let cut = Cut::of(config, Extent::of(replica, None), now_ms);
    match cut.map(|cut| look(replica, cut)).transpose()? {
        Some(Looked::Cut(offset)) => Ok(offset),
        _ => Ok(0),
    }
}

/// What a look at a partition's disk came to.
enum Looked {
    /// Everything before this offset goes.
    Cut(i64),
    /// Nothing does; to be remembered until the next look.
    Keep(Oldest),
}

/// Blocks on the disk.
fn look(replica: &Replica, cut: Cut) -> Result<Looked, StoreError> {
    let compactions = replica.partition.compactions();
    let bounds = replica.partition.bounds();
    let (start, end) = (bounds.log_start_offset, bounds.high_watermark);
    let (id, group) = (replica.partition.id, &replica.group);
    // Where it is damaged, the index alone decides.
    let batch_ms = group.first_timestamp(id, start, end).ok().flatten();
    let batch_ms = batch_ms.unwrap_or(i64::MAX);
    let mut offset = start;
    if let Some(age) = cut.age {
        offset = if age.is_over_for_all(newest_ms(replica)) {
            end
        } else if batch_ms < age.late_ms {
            group.first_since(id, age.before_ms, start, end)?
        } else {
            group.seek_timestamp(id, age.before_ms, start, end)?
        };
    }
    if let Some(keep_bytes) = cut.keep_bytes {
        let by_size = group.seek_size(&replica.partition, keep_bytes, start, end)?;
        offset = offset.max(by_size);
    }
    if offset > start {
        return Ok(Looked::Cut(offset));
    }
    let interval_ms = group.first_interval_timestamp(id, start, end)?;
    Ok(Looked::Keep(Oldest {
        log_start_offset: start,
        compactions,
        front: Front {
            batch_ms,
            interval_ms: interval_ms.unwrap_or(i64::MAX),
        },
    }))
}

/// Highest timestamp of all records; -1 while there is none.
fn newest_ms(replica: &Replica) -> i64 {
    replica.partition.with_state(|s| s.max_timestamp_ms())
}

/// Raises the log start offsets of partitions of one group.
async fn trim(trims: &[(&Candidate, i64)]) {
    let Some((first, _)) = trims.first() else {
        return;
    };
    let command = |(candidate, offset): &(&Candidate, i64)| Command::Trim {
        partition: candidate.replica.partition.id,
        log_start_offset: *offset,
    };
    let commands = trims.iter().map(command).collect();
    let outcomes = match first
        .replica
        .group
        .append(commands, 0, None)
        .outcome()
        .await
    {
        Ok(outcomes) => outcomes,
        // The next look tries again.
        Err(error) => {
            return tracing::warn!(%error, partitions = trims.len(), "failed to delete records past retention; will retry");
        }
    };
    for ((candidate, _), outcome) in trims.iter().zip(outcomes) {
        if let Outcome::Trimmed { log_start_offset } = outcome {
            tracing::info!(topic = %candidate.topic, partition = candidate.index, log_start_offset, "deleted records past retention");
        }
    }
}

/// Frees the space before the partitions' log start offsets. Blocks on the disk.
pub fn reclaim(replicas: &[Replica]) {
    for step in replicas.chunks(RECLAIM_STEP_PARTITIONS) {
        let prepared: Vec<_> = step
            .iter()
            .map(|r| r.group.prepare_reclaim(&r.partition))
            .collect();
        for (replica, prepared) in step.iter().zip(prepared) {
            if let Err(error) = prepared.and_then(|p| p.map_or(Ok(()), |p| p.submit())) {
                tracing::error!(%error, partition = %replica.partition.id, "failed to reclaim disk space from deleted records");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ottla_proto::config::{ServerConfig, topic_config};

    const NOW_MS: i64 = 1_000_000_000;

    fn cut(configs: &[(&str, &str)], log: Extent) -> Option<Cut> {
        let server = ServerConfig::load(None, [], &[])
            .expect("the defaults are valid")
            .0;
        let own = configs
            .iter()
            .map(|(k, v)| (k.to_string(), v.to_string()))
            .collect();
        Cut::of(&topic_config(&server, &own).expect("valid"), log, NOW_MS)
    }

    const LOG: Extent = Extent {
        log_start_offset: 5,
        high_watermark: 100,
        size_bytes: 1000,
        newest_ms: NOW_MS,
        front: None,
    };

    #[test]
    fn only_what_the_configuration_lets_go() {
        let by_time = |before_ms, late_ms| {
            Some(Cut {
                age: Some(Age { before_ms, late_ms }),
                keep_bytes: None,
            })
        };
        let by_size = |bytes| {
            Some(Cut {
                age: None,
                keep_bytes: Some(bytes),
            })
        };
        assert_eq!(
            cut(&[], LOG),
            by_time(NOW_MS - 604_800_000, NOW_MS - 665_280_000)
        );
        let size = |bytes| cut(&[("retention.ms", "-1"), ("retention.bytes", bytes)], LOG);
        assert_eq!(
            (size("999"), size("1000"), size("-1")),
            (by_size(999), None, None)
        );
        assert_eq!(cut(&[("cleanup.policy", "compact")], LOG), None);
        assert!(cut(&[("cleanup.policy", "compact,delete")], LOG).is_some());
        assert_eq!(
            cut(
                &[],
                Extent {
                    high_watermark: 5,
                    ..LOG
                }
            ),
            None
        );
        assert_eq!(
            cut(&[("retention.ms", "9223372036854775807")], LOG),
            by_time(NOW_MS - i64::MAX, NOW_MS - i64::MAX - 604_800_000)
        );
    }

    #[test]
    fn what_is_known_to_be_young_needs_no_look() {
        let is_looked_at = |segment_ms, batch_age_ms, interval_age_ms| {
            let front = Some(Front {
                batch_ms: NOW_MS - batch_age_ms,
                interval_ms: NOW_MS - interval_age_ms,
            });
            let configs = [("retention.ms", "1000"), ("segment.ms", segment_ms)];
            cut(&configs, Extent { front, ..LOG }).is_some()
        };
        assert!(!is_looked_at("9999", 1000, 1000));
        assert!(is_looked_at("9999", 1001, 1001));
        // A young record shares the interval: the first batch is let be late.
        assert!(!is_looked_at("9999", 1100, 0));
        assert!(is_looked_at("9999", 1101, 0));
        assert!(!is_looked_at("20", 1020, 0));
        assert!(is_looked_at("20", 1021, 0));
        // Nothing is young.
        let front = Some(Front {
            batch_ms: NOW_MS - 1001,
            interval_ms: i64::MAX,
        });
        let old = |newest_ms| Extent {
            newest_ms,
            front,
            ..LOG
        };
        assert!(cut(&[("retention.ms", "1000")], old(NOW_MS - 1001)).is_some());
        assert!(cut(&[("retention.ms", "1000")], old(NOW_MS)).is_none());
    }
}
