//! Finds the voters that must not be throttled.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::group::Group;
use crate::group::members::MemberProgress;
use crate::transport::peers::Presence;

/// The default of `replica.lag.time.max.ms`.
const IN_SYNC_LAG: Duration = Duration::from_secs(30);

impl Group {
    /// Whether compaction must keep tombstones and transaction markers, because another replica is catching up from this one.
    pub fn keeps_tombstones(&self) -> bool {
        self.throttle.tombstones.is_held()
    }

    pub(crate) fn exempt_needed_voters(&self) {
        let current = self.current_members();
        self.see_voter_sets(|sets| self.throttle.exempt_needed(sets, &current));
        let in_sync = self.role().0.then(|| self.in_sync(IN_SYNC_LAG));
        self.throttle.exempt_in_sync(in_sync.unwrap_or_default());
    }

    /// The members that can acknowledge a new entry promptly. Empty unless this replica serves as leader, so a new
    /// leader throttles no voter before its first commit.
    fn current_members(&self) -> BTreeSet<u64> {
        let Some(status) = self.status() else {
            return BTreeSet::new();
        };
        let behind = self.behind();
        let is_current = |member: &&MemberProgress| {
            // A member with a stalled disk may still answer heartbeats.
            let is_stalled = behind.get(&member.replica) >= Some(&self.tuning.heartbeat);
            !is_stalled
                && member.lag_entries <= status.end - status.committed
                && member.answered.is_some_and(|ago| ago < self.tuning.lease)
                && self.peers.presence(member.node) != Presence::Gone
        };
        let current = status.members.iter().filter(is_current);
        current.map(|member| member.replica).collect()
    }
}
