//! Probes and samples the disk, sets its state, and reports it to the peers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ottla_log::{Trouble, Write};
use ottla_proto::ids::NodeId;
use ottla_proto::limits::{DISK_PROBE_MS, DISK_REPORT_MS, DISK_SAMPLE_MS};

use crate::disk::SAMPLE_INTERVAL;
use crate::disk::report::{DiskState, Report};
use crate::disk::stalls::Stalls;
use crate::disk::verdict::{Others, Verdict};
use crate::node::group_manager::Groups;
use crate::transport::shortage::Shortage;

impl Groups {
    /// Takes this node out of service while its disk has failed, hangs or is much slower than its peers'. Never returns.
    ///
    /// `assigned` returns the other members of each group that is assigned to this node, whether it runs yet or not; or
    /// `None` if no other node has this node's roles.
    pub async fn monitor_disk(&self, assigned: impl Fn() -> Option<Vec<Vec<NodeId>>>) {
        let (disk, store) = (self.disk(), self.store());
        let (mut stalls, mut verdict) = (Stalls::default(), Verdict::default());
        let mut probe = Probe::default();
        for since_report in (0..DISK_REPORT_MS / DISK_SAMPLE_MS).cycle() {
            let shortage = Shortage::of(&**store);
            let has_failed = matches!(store.trouble(), Some(Trouble::Failed(_)));
            let is_out_of_space = shortage == Shortage::Everything && !has_failed;
            disk.is_out_of_space
                .store(is_out_of_space, Ordering::Relaxed);
            if self.is_clustered()
                && shortage == Shortage::None
                && let Some(write) = probe.next_write()
            {
                store.submit(write);
            }
            let measured = stalls.add(disk.sample());
            let others = || assigned().map(|sets| self.others(sets)).unwrap_or_default();
            let state = match has_failed && self.is_clustered() && assigned().is_some() {
                true => DiskState::Offline,
                false => verdict.next(measured, others),
            };
            let stall_ms = measured.recent_ms;
            disk.stall_ms.store(stall_ms, Ordering::Relaxed);
            let has_changed = state != disk.state();
            if has_changed {
                disk.set_state(state);
                // The store logs its own failure.
                if !has_failed {
                    log_change(state, stall_ms);
                }
            }
            if has_changed || since_report == 0 {
                // Followers of the same leader have no link to each other yet.
                for node in self.other_voters().into_iter().flatten() {
                    self.peers.get(node);
                }
                self.peers.report_disk(Report { state, stall_ms });
            }
            tokio::time::sleep(SAMPLE_INTERVAL).await;
        }
    }

    /// False if another node reports a slow, hung or failed disk.
    pub fn has_healthy_disk(&self, node: NodeId) -> bool {
        self.peers.disk_state(node) == DiskState::Healthy
    }

    fn other_voters(&self) -> BTreeSet<Vec<NodeId>> {
        let groups = self.all().into_iter();
        groups.flat_map(|group| group.other_voters()).collect()
    }

    fn others(&self, assigned: Vec<Vec<NodeId>>) -> Others {
        Others {
            sets: self.other_voters().into_iter().chain(assigned).collect(),
            reports: self.peers.disk_reports(),
        }
    }
}

/// An empty synced write, so that the disk of an idle or offline node is measured too.
#[derive(Default)]
struct Probe {
    elapsed_ms: u32,
    /// Shared with the write while that is pending.
    token: Arc<()>,
}

impl Probe {
    fn next_write(&mut self) -> Option<Write> {
        self.elapsed_ms = self.elapsed_ms.saturating_add(DISK_SAMPLE_MS);
        if self.elapsed_ms < DISK_PROBE_MS || Arc::strong_count(&self.token) > 1 {
            return None;
        }
        self.elapsed_ms = 0;
        let token = self.token.clone();
        Some(Write {
            ops: Vec::new(),
            sync: true,
            done: Box::new(move |_| drop(token)),
        })
    }
}

fn log_change(state: DiskState, stall_ms: u32) {
    match state {
        DiskState::Healthy => tracing::info!("the disk has recovered"),
        DiskState::Slow => tracing::warn!(
            stall_ms,
            "the disk is very slow; staying in service while too few other nodes are faster"
        ),
        DiskState::Hung => tracing::error!(
            stall_ms,
            "the disk does not respond; staying in service while too few other nodes can take over"
        ),
        DiskState::Degraded => tracing::error!(
            stall_ms,
            "the disk stalls; transferring leaderships, but staying online for the Raft groups that have no healthy \
             majority without this node"
        ),
        DiskState::Offline => tracing::error!(
            stall_ms,
            "the disk is hung or very slow; going offline until it recovers, so that other nodes take over"
        ),
    }
}
