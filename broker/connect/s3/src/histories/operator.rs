//! An operator who does what the message of a failed task says.

use std::sync::atomic::Ordering;

use super::task::BAD_RECORD;
use super::world::World;

/// More rounds than any backlog of a history takes.
const ROUNDS_MAX: usize = 3000;
const WAIT_MAX_MS: i64 = 15 * 60_000;

impl World {
    pub fn remedy(&mut self, error: &str) {
        self.note(format!("FAILED: {error}"));
        let kind = if error.contains("Restore the previous configuration") {
            self.violate("a change of the configuration needs an operator");
            self.discard_plan(partition_of(error));
            "unknown"
        } else if error.contains("discard the plan") {
            // The previous configuration would have failed too.
            let causes = ["AccessDenied", "exists and does not match", "topics.dir"];
            if !causes.iter().any(|cause| error.contains(cause)) {
                self.violate("a plan was not finished");
            }
            self.discard_plan(partition_of(error));
            "previous configuration unusable"
        } else if error.contains("retention or compaction") {
            self.discard_plan(partition_of(error));
            "records lost"
        } else if error.contains(BAD_RECORD) {
            self.config.tolerate();
            "bad record"
        } else if error.contains("AccessDenied") {
            self.config.correct_bucket();
            "access denied"
        } else if error.contains("A restart of the task") && !error.contains("not restarted") {
            "automatic restart"
        } else if error.contains("topics.dir") {
            self.directories += 1;
            self.config.directory = self.directories;
            "directory taken"
        } else {
            self.violate(format!("a failure without a way out: {error}"));
            "unknown"
        };
        *self.remedies.entry(kind).or_insert(0) += 1;
    }

    /// Moves the objects of the plan away, except those that a manifest names, and continues at the first offset that
    /// is left without one. The connector is stopped everywhere, so no worker is paused.
    fn discard_plan(&mut self, index: usize) {
        self.paused.clear();
        let Some(previous) = self.logs[index].planned_by.clone() else {
            return self.violate("the failure is about no plan");
        };
        let committed = self.logs[index].offset();
        let offset = self.remove_planned(&previous, index);
        let (metadata, log) = (String::new(), &mut self.logs[index]);
        log.committed = Some(ottla_connect::rotate::Commit { offset, metadata });
        self.note(format!(
            "discarded the plan from {committed}, continuing at {offset}"
        ));
    }

    /// Lets the connector deliver everything, and stops it.
    pub fn settle(&mut self) {
        self.down.store(false, Ordering::Relaxed);
        self.note("settle");
        for _ in 0..ROUNDS_MAX / 20 {
            // Only the longest wait closes the last objects of some configurations.
            self.now_ms += WAIT_MAX_MS;
            self.run(20);
            if self.logs.iter().all(|log| log.offset() >= log.end()) || self.violation.is_some() {
                self.run(20);
                self.stop();
                return self.wake();
            }
        }
        self.violate("the connector does not catch up");
    }
}

/// Messages start with the topic-partition.
fn partition_of(error: &str) -> usize {
    let name = error.split(' ').next().and_then(|n| n.strip_prefix("t-"));
    name.and_then(|n| n.parse().ok()).expect("a partition")
}
