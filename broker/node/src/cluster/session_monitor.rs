//! Decides whether this broker serves clients.
//!
//! An expired session alone decides nothing, because brokers must keep serving without a controller quorum. The broker
//! then asks a few other nodes whether the cluster has fenced it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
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
/// The most brokers that are asked besides the voters.
const WITNESS_BROKERS: usize = 8;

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
    Silent,
    /// Its host refuses the connection.
    Gone,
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
        let sample = others
            .iter()
            .step_by(others.len().div_ceil(WITNESS_BROKERS));
        let brokers: BTreeSet<_> = sample.map(|broker| broker.id).collect();
        let mut voters = self.metadata.known_voters().ids();
        voters.retain(|id| *id != me && !brokers.contains(id));
        let ask = |node: &NodeId| self.ask(*node);
        let asked = (
            join_all(brokers.iter().map(ask)),
            join_all(voters.iter().map(ask)),
        );
        let (brokers, voters) = join(asked.0, asked.1).await;
        let own = (image.applied_offset(), image.live_broker(me).is_none());
        without_session(own, &brokers, &voters)
    }

    async fn ask(&self, node: NodeId) -> Witness {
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
            Err(_) if self.groups.is_process_gone(node) => Witness::Gone,
            Err(_) => Witness::Silent,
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
fn without_session(own: (i64, bool), brokers: &[Witness], voters: &[Witness]) -> Standing {
    let state = |witness: &Witness| match *witness {
        Witness::Responds { offset, is_fenced } => Some((offset, is_fenced)),
        Witness::Silent | Witness::Gone => None,
    };
    let states = brokers.iter().chain(voters).filter_map(state);
    let (_, is_fenced) = states.fold(own, Ord::max);
    let responding = brokers.iter().filter_map(state).count();
    let silent = brokers
        .iter()
        .filter(|w| matches!(w, Witness::Silent))
        .count();
    if is_fenced {
        Standing::Fenced
    } else if silent > responding + 1 || (silent > 0 && responding == 0) {
        Standing::Isolated
    } else {
        Standing::InService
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
        let same = at(5, false);
        let judge = |brokers: &[_], voters: &[_]| without_session((5, false), brokers, voters);
        // Without a quorum.
        assert_eq!(judge(&[same, same], &[Silent, Silent, Gone]), InService);
        assert_eq!(judge(&[Gone, Gone], &[]), InService);
        assert_eq!(judge(&[Silent, Silent, same], &[]), InService);
        // Cut off alone, with a standby controller, and with a minority of the brokers.
        assert_eq!(judge(&[Silent, Gone], &[]), Isolated);
        assert_eq!(judge(&[Silent, Silent], &[Silent, Silent, same]), Isolated);
        assert_eq!(judge(&[Silent, Silent, Silent, same], &[]), Isolated);
        // The newest metadata decides.
        assert_eq!(judge(&[same], &[at(6, true)]), Fenced);
        assert_eq!(judge(&[at(4, true)], &[]), InService);
        assert_eq!(without_session((5, true), &[Silent], &[]), Fenced);
        assert_eq!(without_session((5, true), &[at(6, false)], &[]), InService);
    }
}
