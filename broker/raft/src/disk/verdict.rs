//! Decides the state of a disk from its stalls and the peers' reports. No I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};

use ottla_proto::ids::NodeId;
use ottla_proto::limits::{
    DISK_PROBATION_MAX_MS, DISK_PROBATION_MS, DISK_SAMPLE_MS, DISK_SLOW_FACTOR, DISK_SLOW_MS,
};

use crate::disk::report::{DiskState, Report};
use crate::disk::stalls::Measurement;

/// The nodes that could take over from this one.
#[derive(Default)]
pub(crate) struct Others {
    /// The other members of each set of voters that this node belongs to.
    pub sets: BTreeSet<Vec<NodeId>>,
    /// Of the peers that are reachable.
    pub reports: BTreeMap<NodeId, Report>,
}

/// Whether the nodes that count are a majority of `others` and this node together.
pub(crate) fn is_majority(others: &[NodeId], counts: impl Fn(NodeId) -> bool) -> bool {
    others.iter().filter(|node| counts(**node)).count() * 2 > others.len() + 1
}

impl Others {
    fn have_majority(&self, set: &[NodeId], states: &[DiskState], max_stall_ms: u32) -> bool {
        is_majority(set, |node| {
            let report = self.reports.get(&node);
            report.is_some_and(|r| states.contains(&r.state) && r.stall_ms <= max_stall_ms)
        })
    }

    /// The sets of voters, and all reachable peers as one more.
    fn any_set(&self, test: impl Fn(&Vec<NodeId>) -> bool) -> bool {
        self.sets.iter().any(&test) || test(&self.reports.keys().copied().collect())
    }

    /// Whether so many peers report a slow or hung disk that no majority could be faster than this node. A single
    /// stall of a peer, or a peer that is down, does not count.
    fn are_slow_too(&self) -> bool {
        let is_slow = |r: &Report| r.state != DiskState::Healthy && r.stall_ms >= DISK_SLOW_MS;
        let may_be_faster = |node| !self.reports.get(&node).is_some_and(is_slow);
        self.reports.values().any(is_slow) && !self.any_set(|set| is_majority(set, may_be_faster))
    }
}

#[derive(Default)]
pub(crate) struct Verdict {
    state: DiskState,
    /// Since the last slow operation.
    good_ms: u32,
    /// Since the node was last degraded or offline.
    in_service_ms: u32,
    probation_ms: u32,
}

impl Verdict {
    /// Called for each sample. `others` is not called while the disk is healthy.
    pub fn next(&mut self, disk: Measurement, others: impl FnOnce() -> Others) -> DiskState {
        self.good_ms = match disk.current_ms < DISK_SLOW_MS {
            true => self.good_ms.saturating_add(DISK_SAMPLE_MS),
            false => 0,
        };
        let was_out = self.state >= DiskState::Degraded;
        let stays_out = was_out && self.good_ms < self.probation_ms;
        self.state = match stays_out || disk.is_slow || disk.is_hung {
            true => self.compare(disk, &others()),
            false => DiskState::Healthy,
        };
        self.in_service_ms = self.in_service_ms.saturating_add(DISK_SAMPLE_MS);
        if self.state >= DiskState::Degraded {
            if self.in_service_ms > DISK_PROBATION_MAX_MS {
                self.probation_ms = 0;
            }
            if !was_out {
                self.probation_ms =
                    (self.probation_ms * 2).clamp(DISK_PROBATION_MS, DISK_PROBATION_MAX_MS);
            }
            self.in_service_ms = 0;
        }
        self.state
    }

    fn compare(&self, disk: Measurement, others: &Others) -> DiskState {
        let mut sets = others.sets.iter();
        if self.state == DiskState::Offline {
            // One stall of a peer does not bring this node back.
            let is_needed =
                sets.any(|set| !others.have_majority(set, &[DiskState::Healthy], u32::MAX));
            return match is_needed && !disk.is_hung {
                true => DiskState::Degraded,
                false => DiskState::Offline,
            };
        }
        // A peer that is slow or on probation can still take over from a disk that does nothing.
        let able: &[_] = match disk.is_hung {
            true => &[DiskState::Healthy, DiskState::Slow, DiskState::Degraded],
            false => &[DiskState::Healthy],
        };
        let is_faster =
            |set: &Vec<NodeId>| others.have_majority(set, able, disk.current_ms / DISK_SLOW_FACTOR);
        let stalls = disk.is_slow || disk.is_hung;
        let is_outlier = stalls && disk.current_ms >= DISK_SLOW_MS && others.any_set(is_faster);
        let stays_degraded =
            self.state == DiskState::Degraded && !(stalls && others.are_slow_too());
        if is_outlier && (disk.is_hung || sets.all(is_faster)) {
            DiskState::Offline
        } else if is_outlier || stays_degraded {
            DiskState::Degraded
        } else if disk.is_hung {
            DiskState::Hung
        } else {
            DiskState::Slow
        }
    }
}

#[cfg(test)]
mod tests {
    use super::DiskState::*;
    use super::*;

    fn stalled(ms: u32) -> Measurement {
        Measurement {
            current_ms: ms,
            recent_ms: ms,
            is_slow: ms >= 1000,
            is_hung: ms >= 5000,
        }
    }

    /// The peers are numbered from 2.
    fn others(sets: &[&[NodeId]], stalls: &[u32]) -> Others {
        let state = Healthy;
        let reports = stalls.iter().map(|&stall_ms| Report { state, stall_ms });
        Others {
            sets: sets.iter().map(|set| set.to_vec()).collect(),
            reports: (2..).zip(reports).collect(),
        }
    }

    #[test]
    fn a_disk_is_judged_against_its_peers() {
        let judge = |ms, sets: &[&[NodeId]], stalls: &[u32]| {
            Verdict::default().next(stalled(ms), || others(sets, stalls))
        };
        assert_eq!(judge(2000, &[&[2, 3]], &[100, 100]), Offline);
        assert_eq!(judge(2000, &[&[2, 3]], &[100, 900]), Slow);
        assert_eq!(judge(2000, &[&[2, 3]], &[100]), Slow);
        assert_eq!(judge(5000, &[&[2, 3]], &[4000, 4000]), Hung);
        assert_eq!(judge(5000, &[&[]], &[]), Hung);
        assert_eq!(judge(2000, &[], &[100, 100]), Offline);
        assert_eq!(judge(2000, &[&[2, 3], &[]], &[100, 100]), Degraded);
        assert_eq!(judge(2000, &[&[2, 3], &[2]], &[100, 100]), Degraded);
        assert_eq!(judge(5000, &[&[2, 3], &[]], &[100, 100]), Offline);
        let most_hang = [100, 100, 5000, 5000];
        assert_eq!(judge(5000, &[&[2, 3], &[4, 5]], &most_hang), Offline);
    }

    #[test]
    fn a_peer_on_probation_takes_over_from_a_hung_disk_only() {
        let judge = |ms, state, stall_ms| {
            let mut others = others(&[&[2, 3]], &[0, 0]);
            others.reports.insert(2, Report { state, stall_ms });
            Verdict::default().next(stalled(ms), || others)
        };
        assert_eq!(judge(5000, Degraded, 0), Offline);
        assert_eq!(judge(9000, Slow, 1000), Offline);
        assert_eq!(judge(5000, Degraded, 4000), Hung);
        assert_eq!(judge(5000, Offline, 0), Hung);
        assert_eq!(judge(2000, Degraded, 0), Slow);
    }

    #[test]
    fn a_degraded_node_returns_only_if_its_peers_are_slow_too() {
        let judge = |ms, sets: &[&[NodeId]], peers: &[(DiskState, u32)]| {
            let mut others = others(sets, &[]);
            let reports = peers
                .iter()
                .map(|&(state, stall_ms)| Report { state, stall_ms });
            others.reports = (2..).zip(reports).collect();
            let mut verdict = Verdict {
                state: Degraded,
                probation_ms: DISK_PROBATION_MS,
                ..Verdict::default()
            };
            verdict.next(stalled(ms), || others)
        };
        let (fast, slow) = ((Healthy, 0), (Slow, 2000));
        assert_eq!(judge(2000, &[&[2, 3]], &[slow, slow]), Slow);
        assert_eq!(judge(2000, &[&[2, 3]], &[fast, (Degraded, 2000)]), Slow);
        assert_eq!(judge(2000, &[&[]], &[fast, slow]), Slow);
        assert_eq!(judge(5000, &[&[2, 3]], &[slow, slow]), Hung);
        // One stall of a peer, a peer that is down, and the probation of this node or a peer change nothing.
        assert_eq!(judge(2000, &[&[2, 3]], &[fast, (Healthy, 2000)]), Degraded);
        assert_eq!(judge(2000, &[&[2, 3]], &[fast]), Degraded);
        assert_eq!(judge(2000, &[&[]], &[fast]), Degraded);
        assert_eq!(judge(0, &[&[2, 3]], &[slow, slow]), Degraded);
        assert_eq!(judge(2000, &[&[2, 3]], &[fast, (Offline, 0)]), Degraded);
        let peers = [slow, slow, fast, (Healthy, 2000)];
        assert_eq!(judge(2000, &[&[2, 3], &[4, 5]], &peers), Degraded);
    }

    #[test]
    fn probation_doubles_with_each_relapse_and_is_forgotten() {
        let mut verdict = Verdict::default();
        let mut next = |ms| verdict.next(stalled(ms), || others(&[&[2, 3]], &[0, 0]));
        for _ in 0..2 {
            for seconds in [10, 20, 40, 80, 160, 320, 320] {
                assert_eq!(next(5000), Offline);
                assert_eq!((1..9999).find(|_| next(0) == Healthy), Some(seconds * 10));
            }
            assert!((0..3200).all(|_| next(0) == Healthy));
        }
    }
}
