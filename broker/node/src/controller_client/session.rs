//! A broker's view of its session with the controller, and whether it may serve clients.
//! `cluster/session_monitor.rs` decides that.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, RwLock};
use std::time::Duration;

use ottla_proto::ids::NodeId;
use tokio::sync::watch;
use tokio::time::Instant;

/// How long an isolated broker serves one connection.
const ISOLATED_CONNECTION_LIFETIME: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Standing {
    /// The session is current, or no controller is active.
    #[default]
    InService,
    /// Most other brokers do not respond. Either this one is cut off or their hosts have failed, and it cannot tell which.
    Isolated,
    /// The session has expired, and the cluster continues without this broker.
    Fenced,
    Lagging,
    /// No other broker can connect, so clients are assumed to be unable to as well.
    Unreachable,
}

impl Standing {
    /// Such a broker transfers its leaderships and serves no client, but still votes and replicates.
    pub fn is_out_of_service(self) -> bool {
        !matches!(self, Standing::InService | Standing::Isolated)
    }

    /// Whether a request on a client's connection is served. Closing the connection makes the client try another broker.
    pub fn serves(self, connected_at: Instant) -> bool {
        match self {
            Standing::InService => true,
            Standing::Isolated => connected_at.elapsed() < ISOLATED_CONNECTION_LIFETIME,
            Standing::Fenced | Standing::Lagging | Standing::Unreachable => false,
        }
    }

    /// Why the broker is not ready.
    pub fn problem(self) -> Option<&'static str> {
        match self {
            Standing::InService => None,
            Standing::Isolated => Some("this broker reaches neither a controller nor most brokers"),
            Standing::Fenced => {
                Some("this broker is fenced and cannot reach the active controller")
            }
            Standing::Lagging => Some("this broker is fenced because its metadata lags"),
            Standing::Unreachable => Some("no other broker can connect to this one"),
        }
    }
}

/// The controller's response to a heartbeat. One before peer version 4 leaves the optional fields empty.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Renewal {
    pub is_fenced: bool,
    pub controller: Option<NodeId>,
    pub timeout: Option<Duration>,
    /// The broker is fenced until its metadata reaches this offset.
    pub required_offset: Option<i64>,
}

#[derive(Default)]
pub struct Session {
    standing: RwLock<Standing>,
    renewals: watch::Sender<Renewal>,
    blocked: Mutex<BTreeSet<NodeId>>,
}

impl Session {
    pub fn standing(&self) -> Standing {
        *self.standing.read().expect("never poisoned")
    }

    pub(crate) fn set_standing(&self, standing: Standing) {
        *self.standing.write().expect("never poisoned") = standing;
    }

    pub(super) fn renew(&self, renewal: Renewal) {
        self.renewals.send_replace(renewal);
    }

    pub(crate) fn renewals(&self) -> watch::Receiver<Renewal> {
        self.renewals.subscribe()
    }

    fn blocked(&self) -> MutexGuard<'_, BTreeSet<NodeId>> {
        self.blocked.lock().expect("never poisoned")
    }

    /// The nodes that cannot connect to this one, and use a connection that it offers. A node leaves the set when that
    /// connection ends.
    pub(crate) fn blocked_nodes(&self) -> BTreeSet<NodeId> {
        self.blocked().clone()
    }

    /// Returns whether that is a change.
    pub(crate) fn set_blocked(&self, node: NodeId, is_blocked: bool) -> bool {
        match is_blocked {
            true => self.blocked().insert(node),
            false => self.blocked().remove(&node),
        }
    }
}
