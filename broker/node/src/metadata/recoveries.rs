//! Applies the recoveries in the metadata to the positions of groups, and reports this broker's corrections.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::time::Duration;

use ottla_base::Backoff;
use ottla_coordinator::{Partition, Position, Recoveries};
use ottla_proto::limits::{
    RECOVERY_BACKOFF_MAX_MS, RECOVERY_BACKOFF_MIN_MS, RECOVERY_GRACE_MS, RECOVERY_REPORT_BYTES,
    RECOVERY_REPORT_SIZE,
};
use ottla_proto::metadata::Image;
use ottla_proto::metadata::records::Recovery;

use super::Metadata;

/// A sink connector continues at the log start offset by itself. It needs its old offset to report what it has missed.
const CONNECTOR_GROUPS: &str = "connect-";

pub(crate) const STARTS_NOT_RECORDED: &str = "because ottla.version is below 3, a consumer group whose offset is before \
    the start of a recovered partition continues at auto.offset.reset, and `latest` skips new records. Reset such groups \
    to the earliest offset";

/// What a restore of the cluster with this metadata cannot make consistent.
pub fn restore_warnings(image: &Image) -> Vec<String> {
    let groups = "a consumer group whose first commit in a partition is newer than the backup continues at \
        auto.offset.reset, and `latest` skips new records. So can a consumer that keeps running at an offset before the \
        restored start. Restart the consumers before the producers";
    let transactions = "partitions end at different times, so a transaction can be restored in some of its partitions and \
        missing or aborted in others. If its offsets are restored and its output is not, reset its consumer group";
    // The bucket can have transactions although this metadata predates the first one.
    let mut warnings = vec![groups, transactions];
    warnings.extend((!image.records_recovered_starts()).then_some(STARTS_NOT_RECORDED));
    warnings.into_iter().map(str::to_owned).collect()
}

/// The corrections since this broker started.
#[derive(Default)]
pub(super) struct Corrections {
    lines: BTreeSet<String>,
    bytes: usize,
}

pub(crate) fn backoff() -> Backoff {
    let ms = Duration::from_millis;
    Backoff::new(ms(RECOVERY_BACKOFF_MIN_MS), ms(RECOVERY_BACKOFF_MAX_MS))
}

/// Whether a position was stored before a recovery. A client's leader epoch counts only briefly, because some clients
/// keep committing an old one.
pub(crate) fn precedes(leader_epoch: i32, commit_ms: Option<i64>, recovery: &Recovery) -> bool {
    let is_older = (0..recovery.leader_epoch).contains(&leader_epoch);
    commit_ms.map_or(is_older, |ms| {
        ms <= recovery.time_ms || is_older && ms <= recovery.period_end_ms(RECOVERY_GRACE_MS)
    })
}

/// Where a position continues. `start` is the log start offset after the last recovery, so later retention moves nothing.
fn corrected(
    offset: i64,
    (leader_epoch, commit_ms): (i32, Option<i64>),
    recoveries: &[Recovery],
    start: i64,
) -> i64 {
    let later = recoveries
        .iter()
        .filter(|recovery| precedes(leader_epoch, commit_ms, recovery));
    let offset = later.fold(offset, |offset, recovery| offset.min(recovery.end_offset));
    // A consumer that has kept running can commit its old position once more.
    let is_old = commit_ms
        .zip(recoveries.last())
        .is_some_and(|(ms, last)| ms <= last.period_end_ms(RECOVERY_GRACE_MS));
    match is_old && offset >= 0 {
        true => offset.max(start),
        false => offset,
    }
}

impl Recoveries for Metadata {
    fn correct(&self, position: Position<'_>) -> Option<i64> {
        let Position {
            group_id,
            partition: (topic_id, index),
            offset,
            leader_epoch,
            commit_ms,
            ..
        } = position;
        let image = self.current();
        let start = match group_id.starts_with(CONNECTOR_GROUPS) {
            true => 0,
            false => image.recovered_start(topic_id, index),
        };
        let to = corrected(
            offset,
            (leader_epoch, commit_ms),
            image.recoveries(topic_id, index),
            start,
        );
        (to != offset).then(|| {
            let kind = commit_ms.map_or("share", |_| "consumer");
            if !self.is_undecided((topic_id, index)) {
                self.report_move((kind, group_id), (topic_id, index), offset, to);
            }
            to
        })
    }

    fn is_undecided(&self, (topic_id, index): Partition) -> bool {
        let image = self.current();
        let last = image.recoveries(topic_id, index).last();
        let tiered = || {
            image
                .topic_configs(&image.topic_by_id(topic_id)?.name)
                .get("remote.storage.enable")
        };
        // With a bucket, any topic may have been tiered after the time of the restored metadata.
        last.is_some_and(|last| last.reported_ms.is_none())
            && (ottla_tier::is_enabled(&self.config())
                || tiered().is_some_and(|value| value.trim().eq_ignore_ascii_case("true")))
    }

    fn recovery_epoch(&self, (topic_id, index): Partition) -> i32 {
        let image = self.current();
        image
            .recoveries(topic_id, index)
            .last()
            .map_or(0, |recovery| recovery.leader_epoch)
    }
}

impl Metadata {
    /// Logs, counts and lists a correction, once.
    pub(crate) fn report_correction(&self, line: String) {
        let mut corrections = self.0.corrections.lock().expect("never poisoned");
        if corrections.bytes >= RECOVERY_REPORT_BYTES || !corrections.lines.insert(line.clone()) {
            return;
        }
        corrections.bytes += line.len();
        if corrections.bytes >= RECOVERY_REPORT_BYTES {
            RECOVERY_REPORT_SIZE.reached("the list of corrections after a recovery is full");
        }
        drop(corrections);
        metrics::counter!("ottla_recovery_corrections_total").increment(1);
        tracing::warn!("correction after a recovery: {line}");
    }

    fn report_move(
        &self,
        (kind, group_id): (&str, &str),
        (topic_id, index): Partition,
        from: i64,
        to: i64,
    ) {
        if let Some(topic) = self.current().topic_by_id(topic_id) {
            let direction = if to < from { "back" } else { "forward" };
            self.report_correction(format!(
                "{}-{index}: moved {kind} group {group_id:?} {direction} from offset {from} to {to}", topic.name
            ));
        }
    }

    /// A partition's leader always moves a share group to the log start offset. This lists it if a recovery is the cause.
    pub(crate) fn report_share_start(&self, group_id: &str, partition: Partition, offset: i64) {
        let start = self.current().recovered_start(partition.0, partition.1);
        if (0..start).contains(&offset) {
            self.report_move(("share", group_id), partition, offset, start);
        }
    }

    pub(crate) fn report_abort(
        &self,
        (topic, index): (&str, i32),
        producer_id: i64,
        first_offset: i64,
    ) {
        self.report_correction(format!("{topic}-{index}: aborted the transaction of producer {producer_id} from offset {first_offset}"));
    }

    /// The text of `GET /recoveries`.
    pub fn recovery_report(&self) -> String {
        let (image, mut text) = (
            self.current(),
            "Recovered partitions of the cluster:\n".to_owned(),
        );
        for topic in image.topics() {
            let indexes = 0..topic.partitions.len() as i32;
            for r in indexes.flat_map(|index| image.recoveries(topic.id, index)) {
                let _ = writeln!(
                    text,
                    "{}-{}: end_offset={} leader_epoch={} time_ms={}",
                    topic.name, r.index, r.end_offset, r.leader_epoch, r.time_ms
                );
            }
        }
        text += "\nCorrections by this broker since it started:\n";
        let corrections = self.0.corrections.lock().expect("never poisoned");
        for line in &corrections.lines {
            let _ = writeln!(text, "{line}");
        }
        if corrections.bytes >= RECOVERY_REPORT_BYTES {
            text += "The list is full. Further corrections are not listed.\n";
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_moves_into_the_log_of_the_last_recovery() {
        let recovery = |end_offset, time_ms| Recovery {
            end_offset,
            time_ms,
            reported_ms: Some(time_ms),
            ..Recovery::default()
        };
        let both = [recovery(100, 10), recovery(300, 20)];
        for (offset, commit_ms, start, expected) in [
            (40, 5, 50, 50),
            (60, 5, 50, 60),
            (250, 5, 50, 100),
            (250, 5, 200, 200),
            (250, 15, 200, 250),
            (350, 15, 200, 300),
            (-1, 5, 50, -1),
            (40, 20 + RECOVERY_GRACE_MS, 50, 50),
            (40, 21 + RECOVERY_GRACE_MS, 50, 40),
        ] {
            let found = corrected(offset, (-1, Some(commit_ms)), &both, start);
            assert_eq!(found, expected, "{offset} at {commit_ms}");
        }
    }

    #[test]
    fn a_position_is_dated_by_its_commit_time_and_leader_epoch() {
        let recovery = Recovery {
            leader_epoch: 9,
            time_ms: 100,
            reported_ms: Some(200),
            ..Recovery::default()
        };
        for (leader_epoch, commit_ms, expected) in [
            (-1, Some(100), true),
            (-1, Some(101), false),
            (8, Some(101), true),
            (9, Some(101), false),
            (0, Some(200 + RECOVERY_GRACE_MS), true),
            (0, Some(201 + RECOVERY_GRACE_MS), false),
            (8, None, true),
            (9, None, false),
        ] {
            assert_eq!(
                precedes(leader_epoch, commit_ms, &recovery),
                expected,
                "{leader_epoch} {commit_ms:?}"
            );
        }
    }
}
