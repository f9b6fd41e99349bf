//! Metrics of share sessions and their records.

use metrics::{Counter, Gauge, counter, gauge};
use ottla_coordinator::share::Tally;

pub(super) struct Meters {
    pub sessions: Gauge,
    pub partitions: Gauge,
    pub delivered: Counter,
    /// In the order of the fields of [`Tally`].
    outcomes: [Counter; 6],
}

impl Meters {
    pub fn new() -> Meters {
        let records =
            |outcome: &'static str| counter!("ottla_share_records_total", "outcome" => outcome);
        Meters {
            sessions: gauge!("ottla_share_sessions"),
            partitions: gauge!("ottla_share_partitions"),
            delivered: records("delivered"),
            outcomes: [
                "accepted",
                "released",
                "rejected",
                "renewed",
                "expired",
                "exhausted",
            ]
            .map(records),
        }
    }

    pub fn count(&self, tally: Tally) {
        let counts = [
            tally.accepted,
            tally.released,
            tally.rejected,
            tally.renewed,
            tally.expired,
            tally.exhausted,
        ];
        for (counter, count) in self
            .outcomes
            .iter()
            .zip(counts)
            .filter(|(_, count)| *count > 0)
        {
            counter.increment(count);
        }
    }
}
