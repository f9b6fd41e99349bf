//! Decides whether this broker serves clients.
//!
//! An expired session alone decides nothing, because brokers must keep serving without a controller quorum. The broker
//! then asks a few other nodes whether the cluster has fenced it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use ottla_proto::ids::NodeId;
use ottla_proto::metadata::Image;
use ottla_raft::Groups;
use tokio::time::{Instant, timeout};

use crate::controller_client::session::{Renewal, Session, Standing};
use crate::controller_client::{ControlError, Controllers};
use crate::metadata::Metadata;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A longer interval counts as this long, so that a process that was paused first gets to send a heartbeat.
const LONGEST_INTERVAL: Duration = Duration::from_secs(1);
/// Brokers that are asked besides the voters.
const WITNESS_BROKERS: usize = 4;

pub struct SessionMonitor {
    pub metadata: Arc<Metadata>,
    pub groups: Arc<Groups>,
    pub controllers: Arc<Controllers>,
    pub session: Arc<Session>,
}

/// What one of the asked nodes shows.
#[derive(Clone, Copy, Debug)]
enum Witness {
    Responds {
        offset: i64,
        is_fenced: bool,
    },
    /// It is an unfenced broker, and its process is not known to be gone.
    MayServe,
    Absent,
}

impl SessionMonitor {
    /// Never returns.
    pub async fn run(self) {
        let mut renewals = self.session.renewals();
        let (mut silence, mut pending) = (Duration::ZERO, (Standing::InService, Instant::now()));
        loop {
            let began = Instant::now();
            silence = match timeout(CHECK_INTERVAL, renewals.changed()).await {
                Ok(_) => Duration::ZERO,
                Err(_) => silence + began.elapsed().min(LONGEST_INTERVAL),
            };
            let renewal = *renewals.borrow();
            let found = self.check(renewal, silence).await;
            if found != pending.0 {
                pending = (found, Instant::now());
            }
            // A broker leaves service only if a later check agrees.
            if found == Standing::InService || pending.1.elapsed() >= CHECK_INTERVAL {
                self.publish(found);
            }
        }
    }

    fn publish(&self, standing: Standing) {
        if standing == self.session.standing() {
            return;
        }
        self.session.set_standing(standing);
        match standing.problem() {
            None => tracing::info!("this broker serves clients again"),
            Some(problem) => tracing::warn!(
                "{problem}; sending clients to other brokers. Check the network between the nodes"
            ),
        }
    }

    async fn check(&self, renewal: Renewal, silence: Duration) -> Standing {
        let (image, me) = (self.metadata.current(), self.metadata.node_id());
        if self.is_unreachable(&image) {
            return Standing::Unreachable;
        }
        let configured = Duration::from_millis(self.metadata.config().lifecycle.session_timeout_ms);
        if silence < renewal.timeout.unwrap_or(configured) {
            return match renewal.required_offset > Some(image.applied_offset()) {
                true => Standing::Lagging,
                false => Standing::InService,
            };
        }
        let others: Vec<_> = image
            .brokers()
            .filter(|b| b.id != me && !b.fenced)
            .collect();
        if others.is_empty() {
            return Standing::InService;
        }
        let (before, after) = others.split_at(others.partition_point(|b| b.id < me));
        let brokers = after.iter().chain(before).take(WITNESS_BROKERS);
        let mut nodes: BTreeSet<_> = brokers.map(|broker| broker.id).collect();
        nodes.extend(self.metadata.known_voters().ids());
        nodes.remove(&me);
        let witnesses = join_all(nodes.into_iter().map(|node| self.ask(&image, node))).await;
        let own = (image.applied_offset(), image.live_broker(me).is_none());
        without_session(own, &witnesses)
    }

    async fn ask(&self, image: &Image, node: NodeId) -> Witness {
        self.groups.connect_to(node);
        match self.controllers.own_state_at(node).await {
            Ok(state) => Witness::Responds {
                offset: state.metadata_offset,
                is_fenced: state.is_fenced,
            },
            // An older release, which does not report its metadata.
            Err(ControlError::Refused(_)) => Witness::Responds {
                offset: i64::MIN,
                is_fenced: false,
            },
            Err(_) if image.live_broker(node).is_some() && !self.groups.is_process_gone(node) => {
                Witness::MayServe
            }
            Err(_) => Witness::Absent,
        }
    }

    /// One blocked node may be at fault itself, so it takes two.
    fn is_unreachable(&self, image: &Image) -> bool {
        let blocked = self.session.blocked_nodes();
        if blocked.len() < 2 {
            return false;
        }
        let connected = self.groups.connected_nodes().into_keys();
        let mut brokers = connected
            .chain(blocked.iter().copied())
            .filter(|node| image.live_broker(*node).is_some())
            .peekable();
        brokers.peek().is_some() && brokers.all(|node| blocked.contains(&node))
    }
}

/// `own` is this broker's metadata offset, and whether it is fenced there. The newest metadata counts.
fn without_session(own: (i64, bool), witnesses: &[Witness]) -> Standing {
    let states = witnesses.iter().filter_map(|witness| match *witness {
        Witness::Responds { offset, is_fenced } => Some((offset, is_fenced)),
        Witness::MayServe | Witness::Absent => None,
    });
    let newest = states.max();
    let (_, is_fenced) = newest.map_or(own, |newest| newest.max(own));
    let others_may_serve = witnesses.iter().any(|w| matches!(w, Witness::MayServe));
    match newest {
        _ if is_fenced => Standing::Fenced,
        None if others_may_serve => Standing::Isolated,
        _ => Standing::InService,
    }
}

#[cfg(test)]
mod tests {
    use super::Standing::*;
    use super::Witness::*;
    use super::*;

    #[test]
    fn only_evidence_of_a_working_cluster_ends_service() {
        let at = |offset, is_fenced| Responds { offset, is_fenced };
        for (case, own, witnesses, expected) in [
            (
                "the quorum is lost",
                (5, false),
                vec![Absent, at(5, false)],
                InService,
            ),
            (
                "all other processes are gone",
                (5, false),
                vec![Absent, Absent],
                InService,
            ),
            (
                "some hosts are gone",
                (5, false),
                vec![MayServe, at(5, false)],
                InService,
            ),
            (
                "nobody responds",
                (5, false),
                vec![Absent, MayServe],
                Isolated,
            ),
            (
                "newer metadata fences it",
                (5, false),
                vec![at(5, false), at(6, true)],
                Fenced,
            ),
            (
                "older metadata fences it",
                (5, false),
                vec![at(4, true)],
                InService,
            ),
            (
                "its own metadata fences it",
                (5, true),
                vec![MayServe],
                Fenced,
            ),
            (
                "it was unfenced since",
                (5, true),
                vec![at(6, false)],
                InService,
            ),
        ] {
            assert_eq!(without_session(own, &witnesses), expected, "{case}");
        }
    }
}
