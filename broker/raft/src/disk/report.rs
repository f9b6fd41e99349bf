//! What a node tells its peers about its disk.

/// The numbers are sent to peers, and are the values of the metric `ottla_disk_state`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum DiskState {
    #[default]
    Healthy = 0,
    /// Slow, but in service because too few other nodes are faster.
    Slow = 1,
    /// Hung, but in service because no other nodes can take over.
    Hung = 2,
    /// Transfers the leaderships that others can take, and stays online for the groups that need it.
    Degraded = 3,
    /// Takes no part in any Raft group and serves no clients.
    Offline = 4,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Report {
    pub state: DiskState,
    /// The longest recent stall.
    pub stall_ms: u32,
}

const IS_REPORT: u64 = 1 << 63;

impl Report {
    /// As `Frame.ping` in `peer.proto`.
    pub fn to_ping(self) -> u64 {
        IS_REPORT | (self.state as u64) << 32 | u64::from(self.stall_ms)
    }

    pub fn from_ping(ping: u64) -> Option<Report> {
        let state = match (ping >> 32) as u8 {
            0 => DiskState::Healthy,
            1 => DiskState::Slow,
            2 => DiskState::Hung,
            4 => DiskState::Offline,
            _ => DiskState::Degraded,
        };
        let stall_ms = ping as u32;
        (ping & IS_REPORT != 0).then_some(Report { state, stall_ms })
    }
}

#[cfg(test)]
mod tests {
    use super::DiskState::*;
    use super::*;

    proptest::proptest! {
        #[test]
        fn reports_round_trip_and_other_pings_are_none(stall_ms: u32, ping: u64) {
            for state in [Healthy, Slow, Hung, Degraded, Offline] {
                let report = Report { state, stall_ms };
                assert_eq!(Report::from_ping(report.to_ping()), Some(report));
            }
            assert_eq!(Report::from_ping(ping).is_some(), ping >= IS_REPORT);
        }
    }
}
