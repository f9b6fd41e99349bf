//! The task that writes a partition's dead letters. A record is finished only after its dead letter is committed, so a
//! failure can repeat a dead letter, but not lose it.

use std::sync::Arc;
use std::time::Duration;

use ottla_base::supervisor;
use ottla_client::Backoff;
use ottla_coordinator::share::Archiving;
use ottla_proto::limits::{DEAD_LETTER_RETRY_FIRST_MS, DEAD_LETTER_RETRY_MAX_MS};
use tokio::time::sleep;

use super::{Inner, Phase, SharePartition};

/// The most ranges of offsets that one write considers.
const RANGES_MAX: usize = 1000;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Archiver {
    Idle,
    Running,
    /// Leaves the records to the next leader, or to a later time when there is memory.
    Stopped,
}

impl Inner {
    pub(super) fn has_dead_letters(&self) -> bool {
        matches!(&self.phase, Phase::Active(window) if window.archiving().next().is_some())
    }
}

impl SharePartition {
    pub(super) fn start_archiver(self: &Arc<Self>, inner: &mut Inner) {
        if inner.archiver != Archiver::Idle || !inner.has_dead_letters() {
            return;
        }
        inner.archiver = Archiver::Running;
        let (partition, mut stored) = (self.clone(), self.stored.subscribe());
        tokio::spawn(supervisor::task("share-archiver", async move {
            tokio::select! {
                biased;
                _ = stored.wait_for(|stored| stored.is_closed) => {}
                () = partition.archive() => {}
            }
        }));
    }

    async fn archive(&self) {
        let (groups, ms) = (&self.groups, Duration::from_millis);
        let mut backoff =
            Backoff::new(ms(DEAD_LETTER_RETRY_FIRST_MS), ms(DEAD_LETTER_RETRY_MAX_MS));
        let (mut stored, mut has_failed) = (self.stored.subscribe(), false);
        while let Some((mut records, version)) = self.next_dead_letters(has_failed) {
            // Until then a failover would deliver the records again, and a member could accept them.
            let _ = stored.wait_for(|stored| stored.version >= version).await;
            let written = groups
                .dead_letters
                .write(&self.key, &self.replica, &records)
                .await;
            has_failed = written.is_none();
            let Some(end_offset) = written else {
                self.check_lease(&mut self.inner());
                sleep(backoff.next_delay()).await;
                continue;
            };
            backoff.reset();
            for one in &mut records {
                one.offsets.end = one.offsets.end.min(end_offset);
            }
            let rules = groups.rules(&groups.settings(&self.key.0));
            self.update(&rules, |window| window.archive(&records));
        }
    }

    /// The waiting records, and the version that has them. `None` ends the task.
    fn next_dead_letters(&self, has_failed: bool) -> Option<(Vec<Archiving>, i64)> {
        let groups = &self.groups;
        let leads = (groups.led(self.key.1))
            .is_some_and(|(replica, leader_epoch)| self.is_of(&replica, leader_epoch));
        let mut inner = self.inner();
        let Phase::Active(window) = &inner.phase else {
            return None;
        };
        let records: Vec<_> = window.archiving().take(RANGES_MAX).collect();
        let yields = has_failed && inner.holders.is_empty() && groups.is_short(groups.now_ms());
        inner.archiver = if records.is_empty() {
            Archiver::Idle
        } else if !leads || yields {
            Archiver::Stopped
        } else {
            return Some((records, inner.version()));
        };
        self.work.notify_one();
        None
    }
}
