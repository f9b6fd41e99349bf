//! Which objects and manifests are uploaded next, and what follows when one is.

use std::collections::HashSet;
use std::sync::Arc;

use ottla_connect::audit::ObjectEntry;
use ottla_connect::error::ConnectError;
use ottla_connect::rotate::Segment;
use ottla_connect::rotate::segments::{ChainEnd, Planner};
use ottla_connect::sink::{Report, SinkError, TopicPartition};
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use super::partition::Partition;
use super::transfer::{Transfer, Uploaded};
use super::{S3Sink, fatal};
use crate::connector::audit::Auditor;
use crate::connector::buffer::Share;
use crate::connector::store::{Attempts, Bucket};

/// Objects that a task uploads at a time; each is in memory as a whole.
const UPLOADS_MAX: usize = 4;
/// The same while they are small.
pub(super) const SMALL_UPLOADS_MAX: usize = 16;
const SMALL_BYTES_MAX: u64 = 8 << 20;

/// Dropping it cancels them.
pub(super) type Jobs<T> = JoinSet<Result<T, SinkError>>;

/// The result of a job that has ended.
pub(super) fn ended<T: 'static>(jobs: &mut Jobs<T>) -> Option<Result<T, SinkError>> {
    let joined = jobs.try_join_next()?;
    Some(joined.unwrap_or_else(|e| Err(fatal(format!("an upload ended abnormally: {e}")))))
}

/// Until it has written an object, a task uploads one segment at a time and checks that no name is taken. After a reset of the offsets or with
/// a recreated topic it then fails with nothing written, instead of halfway through the segment.
pub(super) enum Probe {
    Due,
    Running(Jobs<HashSet<String>>),
    Passed,
}

enum Done {
    /// An object of so many bytes before compression, and its files.
    Object(u64, Uploaded),
    Manifest([u8; 32]),
}

/// A segment whose upload has begun.
#[derive(Default)]
pub(super) struct Upload {
    jobs: Jobs<Done>,
    attempts: Arc<Attempts>,
    /// Of the objects in `jobs`.
    bytes: u64,
    /// Its files in the bucket.
    entries: Vec<ObjectEntry>,
    manifest_begun: bool,
    manifest: Option<[u8; 32]>,
    failed: bool,
    /// How many of the next objects must be compared with another program's. The others wait for the results, so that
    /// a mismatch leaves no record in two objects.
    to_compare: Option<usize>,
}

impl Upload {
    pub fn is_running(&self) -> bool {
        !self.jobs.is_empty()
    }

    fn awaits_comparisons(&self) -> bool {
        self.to_compare == Some(0) && self.is_running()
    }

    /// Forbids further requests if none can have stored anything, and returns whether that is so.
    pub fn revoke(&self) -> bool {
        !self.manifest_begun && self.attempts.revoke()
    }

    fn collect(&mut self, renamed: &mut Option<String>) -> Result<(), SinkError> {
        while let Some(done) = ended(&mut self.jobs) {
            match done.inspect_err(|_| self.failed = true)? {
                Done::Object(bytes, uploaded) => {
                    self.bytes -= bytes;
                    self.entries.extend(uploaded.entries);
                    *renamed = renamed.take().or(uploaded.renamed);
                }
                Done::Manifest(hash) => self.manifest = Some(hash),
            }
        }
        Ok(())
    }
}

impl Partition {
    /// Takes the results of its requests, and moves past the segments that are complete. Returns the first error.
    fn collect(
        &mut self,
        report: &mut Report,
        renamed: &mut Option<String>,
    ) -> Result<(), SinkError> {
        let mut result = Ok(());
        if let Probe::Running(jobs) = &mut self.probe
            && let Some(probed) = ended(jobs)
        {
            self.probe = Probe::Passed;
            result = probed.map(|names| self.foreign = names);
        }
        for upload in &mut self.uploads {
            result = result.and(upload.collect(renamed));
        }
        self.stuck |= result.is_err();
        while self.has_all_objects() {
            let manifest = self.uploads[0].manifest;
            if self.chain.is_some() && manifest.is_none() {
                break;
            }
            let upload = self.uploads.pop_front().expect("it has all its objects");
            self.has_written |= upload.attempts.any();
            if !self.has_written && matches!(self.probe, Probe::Passed) {
                self.probe = Probe::Due;
            }
            self.segments.uploaded(manifest);
            report.manifests += u64::from(manifest.is_some());
        }
        result
    }

    /// Of the first closed segment.
    fn has_all_objects(&self) -> bool {
        let ended = |upload: &Upload| !upload.is_running() && !upload.failed;
        self.uploads.front().is_some_and(ended) && self.segments.closed()[0].objects.is_empty()
    }

    fn locate(&mut self, archive: u64, warnings: &mut Vec<String>) {
        let chain = self.chain.as_ref().filter(|_| self.locating);
        let Some(link) = chain.and_then(|chain| chain.try_located()) else {
            return;
        };
        warnings.extend(chain.and_then(|chain| chain.rewind_warning()));
        self.locating = false;
        let end = ChainEnd { link, archive };
        if end != self.segments.chain() {
            self.segments.relink(end);
            self.committed = None;
        }
    }

    /// Begins the next segment once all objects of the previous ones are on their way.
    fn begin_segments(&mut self, name: &TopicPartition, bucket: &Bucket, runtime: &Handle) {
        while !self.stuck && !self.locating && self.next_upload().is_none() {
            let origin = self.segments.origin();
            let Some(segment) = self.segments.uploadable(self.uploads.len()) else {
                return;
            };
            let own = segment.planner == Planner::ThisTask;
            if own && !self.has_written && !self.uploads.is_empty() {
                return;
            }
            match self.probe {
                Probe::Running(_) => return,
                // A single file's conditional upload is that check.
                Probe::Due if own && segment.objects.iter().flat_map(|o| &o.names).count() > 1 => {
                    let transfer = Transfer::new(bucket, name, origin, segment, self.is_truncated);
                    let mut jobs = Jobs::new();
                    jobs.spawn_on(transfer.probe(&segment.objects), runtime);
                    self.probe = Probe::Running(jobs);
                    return;
                }
                Probe::Due if !segment.objects.is_empty() => self.probe = Probe::Passed,
                _ => {}
            }
            let (foreign, mut upload) = (std::mem::take(&mut self.foreign), Upload::default());
            if !foreign.is_empty() {
                let is_free = |names: &[String]| !names.iter().any(|name| foreign.contains(name));
                let objects = segment.objects.make_contiguous();
                objects.sort_by_key(|object| is_free(&object.names));
                upload.to_compare = Some(objects.partition_point(|object| !is_free(&object.names)));
            }
            self.uploads.push_back(upload);
        }
    }

    /// The index of the begun segment that has objects left to start.
    fn next_upload(&self) -> Option<usize> {
        let index = self.uploads.len().checked_sub(1)?;
        let left = !self.segments.closed()[index].objects.is_empty();
        (left && !self.uploads[index].failed).then_some(index)
    }

    fn start_manifest(&mut self, runtime: &Handle) {
        let Some(chain) = self.chain.clone().filter(|_| self.has_all_objects()) else {
            return;
        };
        let (upload, closed) = (&mut self.uploads[0], &self.segments.closed()[0]);
        if std::mem::replace(&mut upload.manifest_begun, true) {
            return;
        }
        let segment = Segment {
            link: self.segments.chain().link,
            first: closed.plan.first,
            last: closed.plan.last,
            counts: closed.counts,
            complete: true,
        };
        let entries = std::mem::take(&mut upload.entries);
        let job = async move {
            let hash = chain.put_manifest(segment, entries).await;
            hash.map(Done::Manifest).map_err(SinkError::Fatal)
        };
        upload.jobs.spawn_on(job, runtime);
    }
}

/// A chain is opened only once the inherited plan is known to fit, since the plan may belong to another directory.
fn open_chains<'a>(
    auditor: &mut Auditor,
    partitions: impl Iterator<Item = &'a mut Partition>,
) -> Result<(), ConnectError> {
    let ready = partitions.filter(|p| !p.segments.is_rebuilding() && !p.replaced);
    let (openings, partitions): (Vec<_>, Vec<_>) =
        ready.filter_map(|p| Some((p.opening.take()?, p))).unzip();
    if !openings.is_empty() {
        for (partition, chain) in partitions.into_iter().zip(auditor.open(openings)?) {
            partition.chain = Some(chain);
        }
    }
    Ok(())
}

impl S3Sink {
    pub(super) fn collect(&mut self, report: &mut Report) {
        let mut result = Ok(());
        for (name, partition) in &mut self.open {
            if let Some(auditor) = &self.auditor {
                partition.locate(auditor.archive_tag(), &mut self.warnings);
            }
            let mut renamed = None;
            result = result.and(partition.collect(report, &mut renamed));
            if let Some(object) = renamed.filter(|_| !partition.has_renamed) {
                partition.has_renamed = true;
                // The directories can have the values of fields.
                let file = object.rsplit('/').next().unwrap_or_default();
                self.warnings.push(format!(
                    "the brokers have lost records or commits of {}-{}. The old objects stay, and new ones with the \
                     same names get a prefix, as in {file}. Records that survived can be in both",
                    name.topic, name.partition
                ));
            }
        }
        if let Err(error) = result {
            self.fail(error);
        }
    }

    /// Whether a checkpoint is being written.
    pub(super) fn poll_auditor(&mut self, stopping: bool) -> bool {
        let Some(auditor) = &mut self.auditor else {
            return false;
        };
        let opened = open_chains(auditor, self.open.values_mut());
        opened
            .and_then(|()| auditor.poll(stopping))
            .unwrap_or_else(|error| {
                self.open.values_mut().for_each(|p| p.stuck |= p.locating);
                self.fail(SinkError::Fatal(error));
                false
            })
    }

    /// Starts as much of what is planned durably as there is room for. Partitions take turns.
    pub(super) fn start_uploads(&mut self) {
        let runtime = &self.around.runtime;
        for (name, partition) in &mut self.open {
            partition.begin_segments(name, &self.bucket, runtime);
            partition.start_manifest(runtime);
        }
        while self.has_room() {
            let ready = self.open.iter_mut();
            let ready = ready.filter_map(|(name, p)| Some((name, p.next_upload()?, p)));
            let ready = ready.filter(|(_, index, p)| !p.uploads[*index].awaits_comparisons());
            let Some((name, index, partition)) = ready.min_by_key(|(.., p)| p.turn) else {
                return;
            };
            self.turns += 1;
            partition.turn = self.turns;
            let origin = partition.segments.origin();
            let segment = partition.segments.uploadable(index).expect("it has begun");
            let transfer =
                Transfer::new(&self.bucket, name, origin, segment, partition.is_truncated);
            let object = segment.objects.pop_front().expect("it has one left");
            let upload = &mut partition.uploads[index];
            let (bytes, attempts) = (object.bytes, upload.attempts.clone());
            let share = Share::new(self.around.held_bytes.clone(), bytes as usize);
            let audit = self.placer.audit.clone();
            let job = async move {
                let uploaded = transfer.upload(object, share, &attempts, audit).await?;
                Ok(Done::Object(bytes, uploaded))
            };
            upload.bytes += bytes;
            upload.to_compare = upload.to_compare.and_then(|left| left.checked_sub(1));
            upload.jobs.spawn_on(job, &self.around.runtime);
            partition.begin_segments(name, &self.bucket, &self.around.runtime);
        }
    }

    fn has_room(&self) -> bool {
        let uploads = self.open.values().flat_map(|p| &p.uploads);
        let (count, bytes) = uploads.fold((0, 0), |(n, b), u| (n + u.jobs.len(), b + u.bytes));
        match count {
            0 => true,
            _ if self.is_crowded() => false,
            _ => count < UPLOADS_MAX || count < SMALL_UPLOADS_MAX && bytes < SMALL_BYTES_MAX,
        }
    }
}
