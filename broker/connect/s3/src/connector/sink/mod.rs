//! The task of an S3 sink. [`ottla_connect::rotate::segments`] decides what is closed, planned and committed.
//!
//! | file | what |
//! | --- | --- |
//! | `task.rs` | the runtime's interface; which configuration a partition needs |
//! | `earlier.rs` | finishing the plans of an earlier configuration |
//! | `plan_keys.rs`, `level.rs` | the configuration as plans have it, and whether they may |
//! | `default_types.rs` | the column types of a partition that has no commit yet |
//! | `partition.rs` | the state of an assigned topic-partition |
//! | `place.rs` | a record's object, its names, its bytes |
//! | `room.rs` | what stays in memory, and what waits |
//! | `uploads.rs` | which objects and manifests are uploaded next |
//! | `transfer.rs` | uploading an object, and recognising one that exists |
//! | `foreign.rs` | comparing it with one that another program wrote |
//! | `recovery.rs` | continuing after the brokers have lost records or commits |
//! | `survivors.rs` | finding the objects of lost commits |
//! | `ending.rs` | leaving no plan behind when the task stops or fails |

mod default_types;
mod earlier;
mod ending;
mod foreign;
mod level;
mod partition;
mod place;
mod plan_keys;
mod recovery;
mod room;
mod survivors;
mod task;
#[cfg(test)]
mod tests;
pub(super) mod transfer;
mod uploads;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use ottla_connect::data::SinkRecord;
use ottla_connect::error::{ConnectError, ErrorKind};
use ottla_connect::rotate::Commit;
use ottla_connect::rotate::segments::{Bounds, Metadata, Origin, SegmentError, Segments, Start};
use ottla_connect::sink::{
    Assigned, BadRecord, Passed, Replaced, Report, SinkError, Source, TopicPartition,
};
use ottla_connect_sdk::clients::column_types;
use ottla_connect_sdk::sinks::blame::{Decision, Policy, Rejection, Suspect};
use ottla_connect_sdk::sinks::context::Surroundings;

use self::earlier::Waiting;
use self::ending::Failure;
use self::partition::Partition;
use self::place::{NotPlaced, Placer};
use self::recovery::Series;
use self::survivors::Search;
pub use self::task::S3Task;
use super::S3Config;
use super::audit::{Auditor, Clusters, Opening};
use super::store::Bucket;
use crate::connector::typing::{ROUNDING_KEY, in_millis};

/// New plans wait at most so long for inherited ones to be rebuilt, whose last records may have expired.
const REBUILD_WAIT_MS: i64 = 30_000;
/// Between two looks at requests in flight.
const POLL_MS: i64 = 5;

/// Whether closed segments are planned.
enum Planning {
    Later,
    /// With these keys.
    With(Option<Arc<str>>),
}

/// The partitions that are written under one configuration. Its methods follow [`ottla_connect::sink::SinkTask`].
pub struct S3Sink {
    planning: Planning,
    placer: Placer,
    bounds: Bounds,
    /// What a record is that cannot be written. `None`: it fails the task.
    tolerated: Option<Passed>,
    blame: Policy,
    /// Each topic's records that need rounding, less those that have fitted since. A streak would not do: of times with
    /// seven digits, every tenth fits.
    too_precise: BTreeMap<Arc<str>, usize>,
    bucket: Bucket,
    auditor: Option<Auditor>,
    around: Surroundings,
    /// Of the partitions that are opened next.
    sources: HashMap<TopicPartition, Source>,
    open: BTreeMap<TopicPartition, Partition>,
    /// Uploads that were started.
    turns: u64,
    rebuild_deadline_ms: i64,
    /// While the task is stopping: from when on it begins no further segment.
    last_start_ms: Option<i64>,
    failure: Option<Failure>,
    /// There is too much in memory, and no room in the spool.
    cramped: bool,
    warnings: Vec<String>,
}

fn fatal(message: impl ToString) -> SinkError {
    SinkError::Fatal(ConnectError::new(ErrorKind::Connect, message.to_string()))
}

fn segment_error(partition: &TopicPartition, error: &SegmentError) -> SinkError {
    let name = format!("{}-{}", partition.topic, partition.partition);
    match error {
        // During a rolling change or upgrade, another worker may yet finish the plan.
        SegmentError::Metadata(_) => fatal(format!("{name}: {error}")),
        SegmentError::Changed { .. } => fatal(format!("{name} {error}")),
        _ => SinkError::permanent(format!("{name} {error}")),
    }
}

impl S3Sink {
    pub fn new(config: S3Config, bucket: Bucket, around: Surroundings) -> S3Sink {
        let auditor = |audit| Auditor::new(audit, bucket.clone(), &around);
        S3Sink {
            planning: Planning::Later,
            auditor: config.audit.clone().map(auditor),
            placer: Placer::new(config.layout, config.folder, config.audit, &around),
            bounds: Bounds {
                policy: config.policy,
                count_per_object: config.count_per_object,
                wait_max_ms: config.wait_max_ms,
            },
            tolerated: config.tolerate.then_some(config.bad),
            blame: config.blame,
            too_precise: BTreeMap::new(),
            bucket,
            around,
            sources: HashMap::new(),
            open: BTreeMap::new(),
            turns: 0,
            rebuild_deadline_ms: 0,
            last_start_ms: None,
            failure: None,
            cramped: false,
            warnings: Vec::new(),
        }
    }

    fn open_one(&mut self, assigned: Assigned, source: Source) -> Result<(), SegmentError> {
        let (partition, committed) = (assigned.partition, assigned.committed);
        let cluster_id = source.cluster_id.clone().or(assigned.cluster_id.clone());
        let origin = Origin::of(cluster_id.as_deref(), source.topic_id.as_deref());
        let mut start = committed.clone();
        let is_portable = column_types::take(&mut start.metadata);
        let idle_series = Series::take_from(&mut start);
        let metadata = Metadata::decode(&start)?;
        let last_plan = metadata.segments.last();
        let stored_series =
            idle_series.or(last_plan.and_then(|plan| Series::of_upload(plan.upload)));
        // The chain refuses offsets that were set back, so an audited connector needs only one series.
        let audit_series = self.auditor.as_ref().map(|a| Series::new(a.writer_tag()));
        let series = audit_series.or(stored_series);
        let search = series.and_then(|series| Search::new(series, &source));
        let series = series.unwrap_or_else(|| Series::new(rand::random()));
        let is_truncated = recovery::is_truncated(&metadata, start.offset, origin, &source);
        if is_truncated {
            start.metadata = metadata.origin.to_string();
            self.warnings.extend(last_plan.map(|plan| {
                format!(
                    "{}-{} has lost records of the unfinished upload of offsets {} to {}, which is abandoned. Any of \
                     its objects that were uploaded stay in the bucket",
                    partition.topic, partition.partition, metadata.segments[0].first, plan.last
                )
            }));
        }
        let segments = Segments::restore(Start {
            bounds: self.bounds.clone(),
            bucket: &self.bucket.name,
            origin,
            committed: &start,
            seed: series.first_upload(),
        })?;
        let mut chain = metadata.chain;
        // A commit before the first manifest does not name the archive.
        if let Some(auditor) = self.auditor.as_ref().filter(|_| chain.archive == 0)
            && (is_truncated || stored_series == audit_series)
        {
            chain.archive = auditor.archive_tag();
        }
        if chain.link.sequence > 0 && self.auditor.is_none() {
            tracing::warn!(
                "{}-{}: the manifest chain ends at offset {} because ottla.audit.enable is no longer set",
                partition.topic,
                partition.partition,
                committed.offset
            );
        }
        let opening = self.auditor.is_some().then(|| Opening {
            partition: partition.clone(),
            offset: committed.offset,
            link: chain.link,
            archive_tag: chain.archive,
            planned: segments.inherited(),
            cluster: Clusters::new(assigned.cluster_id, cluster_id),
            topic_id: source.topic_id,
        });
        let mut state = Partition::new(segments, committed, opening, series);
        state.is_portable = is_portable;
        state.is_truncated = is_truncated;
        state.search = search;
        self.open.insert(partition, state);
        Ok(())
    }

    /// Takes one record, or says why it is bad.
    fn take(
        &mut self,
        name: &TopicPartition,
        record: &SinkRecord,
        now_ms: i64,
    ) -> Result<Option<ConnectError>, SegmentError> {
        let Some(partition) = self.open.get_mut(name).filter(|p| !p.halted) else {
            return Ok(None);
        };
        let offset = record.original.offset;
        partition.segments.advance(offset, Passed::NoRecord)?;
        // Earlier releases cut Protobuf's times, and their plans depend on that.
        let plan = partition.segments.rebuilt();
        let is_earlier = partition.segments.is_upgrading()
            || plan.is_some_and(|plan| recovery::Series::of_upload(plan.upload).is_none());
        let mut is_cut = false;
        let planned = is_earlier.then(|| in_millis(record, &mut is_cut)).flatten();
        let mut placed = self
            .placer
            .place(partition, planned.as_ref().unwrap_or(record), now_ms);
        // A column of nanoseconds has only the years 1678 to 2261. One of milliseconds may be exact too.
        if matches!(placed, Err(NotPlaced::Bad(_)))
            && !is_earlier
            && let Some(coarse) = in_millis(record, &mut is_cut).filter(|_| !is_cut)
        {
            placed = self.placer.place(partition, &coarse, now_ms);
        }
        // An inherited plan has skipped its bad records already.
        if let Err(NotPlaced::Bad(error)) = &placed
            && error.message.contains(ROUNDING_KEY)
            && !partition.segments.is_rebuilding()
        {
            let count = self.too_precise.entry(name.topic.clone()).or_default();
            *count += 1;
            let rejection = Rejection {
                suspect: Suspect::Record,
                retries: 0,
                alike: *count,
            };
            if self.blame.judge(rejection) == Decision::Stop {
                partition.halted = true;
                let column = format!("A Parquet column of topic {}", name.topic);
                // Each restart would skip as many again.
                self.fail(SinkError::permanent(self.blame.explain(
                    &column,
                    rejection,
                    &error.message,
                )));
                return Ok(None);
            }
        }
        let (why, error) = match placed {
            Ok(()) => {
                if let Some(count) = self.too_precise.get_mut(&name.topic) {
                    *count = count.saturating_sub(1);
                }
                return partition.segments.settle().map(|()| None);
            }
            Err(NotPlaced::Ignored) => (Some(Passed::Skipped), None),
            Err(NotPlaced::Bad(error)) => (self.tolerated, Some(error)),
        };
        match why {
            Some(why) => partition.segments.advance(offset + 1, why)?,
            // The runtime fails the task. Whatever it commits until then stays below this record.
            None => partition.halted = true,
        }
        Ok(error)
    }

    /// Plans closed segments. While an inherited plan may still turn out not to fit the configuration, nothing new is
    /// written.
    fn plan(&mut self, now_ms: i64) {
        let rebuilding = self.open.values().any(|p| p.segments.is_rebuilding());
        if let Planning::With(keys) = &self.planning
            && (!rebuilding || now_ms >= self.rebuild_deadline_ms)
        {
            for partition in self.open.values_mut() {
                partition.segments.plan_with(keys.as_deref());
            }
        }
    }

    fn identify(&mut self, partition: &TopicPartition, source: &Source) -> Result<(), SinkError> {
        self.sources.insert(partition.clone(), source.clone());
        let what = match source.replaced {
            None => return Ok(()),
            Some(Replaced::Recreated) => "was deleted and recreated",
            Some(Replaced::Truncated) if !self.open.contains_key(partition) => return Ok(()),
            // The offsets went back without a new leader epoch, so it is unknown where the logs diverge.
            Some(Replaced::Truncated) => "has lost its newest records",
        };
        self.fail_partition(partition, &SegmentError::Replaced(what));
        Ok(())
    }

    fn open(&mut self, partitions: Vec<Assigned>, now_ms: i64) -> Result<(), SinkError> {
        self.rebuild_deadline_ms = now_ms + REBUILD_WAIT_MS;
        for assigned in partitions {
            let name = assigned.partition.clone();
            let source = self.sources.remove(&name).unwrap_or_default();
            // The task only finishes the uploads that have begun, and fails.
            if source.replaced.is_some() && self.failure.is_some() {
                continue;
            }
            if let Err(error) = self.open_one(assigned, source) {
                self.fail_partition(&name, &error);
            }
        }
        Ok(())
    }

    fn put(&mut self, records: Vec<SinkRecord>, now_ms: i64) -> Result<Report, SinkError> {
        let mut report = Report::default();
        for record in records {
            self.put_one(record, &mut report, now_ms);
        }
        self.spool();
        self.pressure(&mut report);
        Ok(report)
    }

    fn put_one(&mut self, record: SinkRecord, report: &mut Report, now_ms: i64) {
        let name = TopicPartition::of(&record.original);
        if self.look_up(&name, &record, now_ms) {
            let bytes = record.original.size_bytes();
            return self.hold(&name, Waiting::Record(record.into()), bytes);
        }
        match self.take(&name, &record, now_ms) {
            Ok(None) => {}
            Ok(Some(error)) => report.bad.push(BadRecord {
                record: record.original,
                error,
            }),
            Err(error) => self.fail_partition(&name, &error),
        }
    }

    fn passed(
        &mut self,
        name: &TopicPartition,
        position: i64,
        why: Passed,
    ) -> Result<(), SinkError> {
        if self.open.get(name).is_some_and(Partition::awaits_lookup) {
            self.hold(name, Waiting::Passed(position, why), 0);
        } else if let Some(partition) = self.open.get_mut(name).filter(|p| !p.halted) {
            match partition.segments.advance(position, why) {
                Ok(()) | Err(SegmentError::Order { .. }) => {}
                Err(error) => self.fail_partition(name, &error),
            }
        }
        Ok(())
    }

    fn flush(&mut self, now_ms: i64, deadline_ms: Option<i64>) -> Result<Report, SinkError> {
        let mut report = Report::default();
        self.collect(&mut report);
        if deadline_ms.is_none() {
            self.collect_lookups(&mut report, now_ms)?;
        }
        self.note_deadline(now_ms, deadline_ms);
        if self.failure.is_some() || self.last_start_ms.is_some_and(|last| now_ms >= last) {
            self.open.values_mut().for_each(Partition::withdraw);
        } else {
            if self.cramped {
                self.spool();
            }
            self.open.values_mut().for_each(|p| p.segments.tick(now_ms));
            self.plan(now_ms);
        }
        self.start_uploads();
        report.commit = self.open.values().any(Partition::must_commit);
        let uploading = self.open.values().any(Partition::is_uploading);
        let idle = !uploading && !report.commit;
        let checkpointing = self.poll_auditor(deadline_ms.is_some() && idle);
        if let Some(error) = self.due_failure(now_ms, idle, deadline_ms) {
            return Err(error);
        }
        let clocks = self.open.values().filter_map(|p| p.segments.deadline_ms());
        report.wake_ms = match deadline_ms {
            _ if uploading || checkpointing || self.failure.is_some() => Some(now_ms + POLL_MS),
            Some(_) => None,
            None if self.open.values().any(|p| p.locating || p.awaits_lookup()) => {
                Some(now_ms + POLL_MS)
            }
            None => clocks.min(),
        };
        self.pressure(&mut report);
        Ok(report)
    }

    fn pre_commit(&mut self) -> Vec<(TopicPartition, Commit)> {
        let partitions = self.open.iter_mut();
        let commits = partitions.filter_map(|(name, p)| Some((name.clone(), p.pre_commit()?)));
        commits.collect()
    }

    fn committed(&mut self) {
        self.open.values_mut().for_each(Partition::note_committed);
        self.start_uploads();
    }

    fn forget(&mut self, partition: &TopicPartition) {
        self.open.remove(partition);
        if let Some(auditor) = &mut self.auditor {
            auditor.close(partition);
        }
    }
}
