//! A plan that outlives its task must be rebuilt by the next one. So before a task stops or fails, it finishes
//! the segments that may have reached the bucket, withdraws the others, and commits.

use ottla_connect::rotate::segments::{Object, SegmentError};
use ottla_connect::sink::{SinkError, TopicPartition};

use super::partition::Partition;
use super::place::Contents;
use super::{S3Sink, fatal, segment_error};

/// A failure is reported after this time at the latest.
const FAILURE_WAIT_MS: i64 = 30_000;
/// A stopping task does not begin more than this, which it can expect to upload in time. The next task reads the rest
/// again.
const STOP_BYTES_MAX: u64 = 32 << 20;
const STOP_OBJECTS_MAX: usize = 200;

pub(super) struct Failure {
    error: SinkError,
    /// Whether the error says what to do about an unfinished upload.
    pub has_remedy: bool,
    /// Set by the first flush after it.
    deadline_ms: Option<i64>,
}

fn is_small<'a>(objects: impl Iterator<Item = &'a Object<Contents>>) -> bool {
    let (count, bytes) = objects.fold((0, 0), |(n, bytes), o| (n + 1, bytes + o.bytes));
    count <= STOP_OBJECTS_MAX && bytes <= STOP_BYTES_MAX
}

impl S3Sink {
    /// The task fails with its first error, once [`S3Sink::due_failure`] says so.
    pub(super) fn fail(&mut self, error: SinkError) {
        self.failure.get_or_insert(Failure {
            error,
            has_remedy: false,
            deadline_ms: None,
        });
    }

    pub(super) fn fail_partition(&mut self, name: &TopicPartition, error: &SegmentError) {
        if let Some(partition) = self.open.get_mut(name) {
            partition.halted = true;
            if let SegmentError::Order { .. } | SegmentError::Replaced(_) = error {
                partition.replaced = true;
                partition.withdraw();
            }
        }
        self.failure.get_or_insert(Failure {
            error: segment_error(name, error),
            has_remedy: !matches!(error, SegmentError::Metadata(_)),
            deadline_ms: None,
        });
    }

    /// It also waits for inherited plans that do fit the configuration. Otherwise two partitions with plans of two
    /// configurations would each prevent the other's from finishing.
    pub(super) fn due_failure(
        &mut self,
        now_ms: i64,
        idle: bool,
        stop_deadline_ms: Option<i64>,
    ) -> Option<SinkError> {
        let failure = self.failure.as_mut()?;
        let deadline_ms = *failure.deadline_ms.get_or_insert(now_ms + FAILURE_WAIT_MS);
        let reads = |p: &Partition| p.segments.is_rebuilding() && !p.halted && !p.stuck;
        let reading = stop_deadline_ms.is_none() && self.open.values().any(reads);
        (idle && !reading || now_ms >= deadline_ms).then(|| failure.error.clone())
    }

    pub(super) fn close_for_stop(&mut self) {
        let open = self.open.values().flat_map(|p| p.segments.open_objects());
        if is_small(self.waiting_objects().chain(open)) {
            self.open.values_mut().for_each(|p| p.segments.close());
        }
    }

    /// Segments begin only in the first half of the time that is left for stopping.
    pub(super) fn note_deadline(&mut self, now_ms: i64, deadline_ms: Option<i64>) {
        match (deadline_ms, self.last_start_ms) {
            (Some(deadline_ms), None) if is_small(self.waiting_objects()) => {
                self.last_start_ms = Some(now_ms + (deadline_ms - now_ms) / 2);
            }
            (Some(_), None) => self.last_start_ms = Some(now_ms),
            // It continues with the partitions that were not revoked.
            (None, Some(_)) => {
                self.last_start_ms = None;
                if self.open.values().any(|p| p.abandoned) {
                    self.fail(fatal("the bucket accepted no upload during a rebalance"));
                }
            }
            _ => {}
        }
    }

    fn waiting_objects(&self) -> impl Iterator<Item = &Object<Contents>> {
        let closed = self.open.values().flat_map(|p| p.segments.closed());
        closed.flat_map(|segment| &segment.objects)
    }
}
