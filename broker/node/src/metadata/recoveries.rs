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
use ottla_proto::metadata::records::Recovery;

use super::Metadata;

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
fn precedes(leader_epoch: i32, commit_ms: Option<i64>, recovery: &Recovery) -> bool {
    let is_older = (0..recovery.leader_epoch).contains(&leader_epoch);
    commit_ms.map_or(is_older, |ms| {
        ms <= recovery.time_ms || is_older && ms <= recovery.period_end_ms(RECOVERY_GRACE_MS)
    })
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
        let all = image.recoveries(topic_id, index).iter();
        let later = all.filter(|recovery| precedes(leader_epoch, commit_ms, recovery));
        let end = later
            .map(|recovery| recovery.end_offset)
            .min()
            .filter(|end| *end < offset)?;
        let topic = &image.topic_by_id(topic_id)?.name;
        let kind = commit_ms.map_or("share", |_| "consumer");
        self.report_correction(format!(
            "{topic}-{index}: moved {kind} group {group_id:?} back from offset {offset} to {end}"
        ));
        Some(end)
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
