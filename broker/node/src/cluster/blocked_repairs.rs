//! Tells operators about placement repairs that the active controller cannot make.

use std::collections::BTreeSet;

use ottla_controller::balance::{Blocked, Cause, Obstacle};
use ottla_proto::metadata::Image;

const CAUSES: [Cause; 4] = [
    Cause::LostRack,
    Cause::NoBroker,
    Cause::NoMajority,
    Cause::DiskFull,
];

#[derive(Default)]
pub struct BlockedRepairs {
    logged: BTreeSet<Obstacle>,
}

impl BlockedRepairs {
    /// Sets the gauge, and logs each obstacle when it appears.
    pub fn report(&mut self, image: &Image, blocked: &Blocked) {
        for (obstacle, groups) in blocked {
            if !self.logged.contains(obstacle) {
                let (reason, advice) = describe(obstacle.cause);
                let rack = image
                    .broker(obstacle.broker)
                    .and_then(|b| b.rack.as_deref());
                tracing::warn!(
                    reason,
                    broker = obstacle.broker,
                    rack,
                    groups = groups.len(),
                    "cannot repair replica placement: {advice}"
                );
            }
        }
        if blocked.is_empty() && !self.logged.is_empty() {
            tracing::info!("no repair of replica placement is blocked any more");
        }
        self.logged = blocked.keys().copied().collect();
        set_gauge(blocked);
    }

    /// For a node that is not the active controller.
    pub fn clear(&mut self) {
        self.logged.clear();
        set_gauge(&Blocked::new());
    }
}

fn set_gauge(blocked: &Blocked) {
    for cause in CAUSES {
        let of_cause = blocked.iter().filter(|(o, _)| o.cause == cause);
        let groups: BTreeSet<_> = of_cause.flat_map(|(_, groups)| groups).collect();
        let (reason, _) = describe(cause);
        metrics::gauge!("ottla_placement_blocked_groups", "reason" => reason)
            .set(groups.len() as f64);
    }
}

/// The value of the `reason` label, and what to do.
fn describe(cause: Cause) -> (&'static str, &'static str) {
    match cause {
        Cause::LostRack => (
            "lost_rack",
            "every broker in this rack is offline. Restart them, or start new brokers in the rack. To recreate the \
             replicas in other racks instead, check that their disks have room and run `ottla broker drain` for the \
             rack's brokers",
        ),
        Cause::NoBroker => (
            "no_broker",
            "this broker is offline, cordoned or being removed, and no other broker can take its place. Bring it back, \
             or add or uncordon a broker in its rack. To accept any rack, run `ottla broker drain` for it",
        ),
        Cause::NoMajority => (
            "no_majority",
            "Raft groups of this broker have lost their majority and cannot change members. Restart their brokers, \
             or see docs/operate/recover.md",
        ),
        Cause::DiskFull => (
            "disk_full",
            "replicas must move to this broker, but its disk has too little room; `ottla cluster health` shows the sizes. \
             Free or add space, or add a broker in its rack",
        ),
    }
}
