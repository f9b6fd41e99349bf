//! Blocks connections by who opens them, and stands in for the offered connections of `ottla_peer`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use ottla_proto::ids::NodeId;
use ottla_proto::peer::Frame;
use ottla_raft::{Channel, ConnectError, Connection, Transport};
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::world::World;

/// Stands for every client in a rule.
pub const CLIENTS: NodeId = 100;
/// A node first finds out that its own connection attempt fails.
const PROBE: Duration = Duration::from_millis(400);
const POLL: Duration = Duration::from_millis(250);

#[derive(Default)]
pub struct Firewall(Mutex<State>);

#[derive(Default)]
struct State {
    /// (from, to): all packets of the connections that `from` opens to `to` are dropped.
    blocked: BTreeSet<(NodeId, NodeId)>,
    /// By the offering and the receiving node. Whether the offer was used.
    offers: BTreeMap<(NodeId, NodeId), Weak<Mutex<bool>>>,
}

/// What carries a connection.
#[derive(Clone)]
pub struct Route {
    opened: (NodeId, NodeId),
    offer: Option<Weak<Mutex<bool>>>,
}

impl Firewall {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no holder panics")
    }

    pub fn block(&self, from: NodeId, to: NodeId) {
        self.state().blocked.insert((from, to));
    }

    pub fn open(&self) {
        self.state().blocked.clear();
    }

    pub fn is_blocked(&self, from: NodeId, to: NodeId) -> bool {
        self.state().blocked.contains(&(from.min(CLIENTS), to))
    }

    /// Never returns while the connection is blocked.
    pub async fn pass(&self, from: NodeId, to: NodeId) {
        if self.is_blocked(from, to) {
            std::future::pending::<()>().await;
        }
    }

    /// `None` if `from` can neither connect nor use an offer.
    pub fn route(&self, from: NodeId, to: NodeId) -> Option<Route> {
        if !self.is_blocked(from, to) {
            let (opened, offer) = ((from, to), None);
            return Some(Route { opened, offer });
        }
        let offer = self.state().offers.get(&(to, from))?.upgrade()?;
        *offer.lock().expect("no holder panics") = true;
        let (opened, offer) = ((to, from), Some(Arc::downgrade(&offer)));
        (!self.is_blocked(to, from)).then_some(Route { opened, offer })
    }
}

/// Ends when a real offer would: its connection fails, or `to` has used it and can connect again.
pub async fn offer(world: &World, from: NodeId, to: NodeId, accepted: &(dyn Fn() + Sync)) {
    let (firewall, is_used) = (&world.firewall, Arc::new(Mutex::new(false)));
    let Some(process) = world.process(to).map(|process| Arc::downgrade(&process)) else {
        return;
    };
    let offer = Arc::downgrade(&is_used);
    firewall.state().offers.insert((from, to), offer);
    let is_running = || {
        world
            .process(to)
            .is_some_and(|now| Arc::as_ptr(&now) == process.as_ptr())
    };
    while is_running() && !firewall.is_blocked(from, to) {
        if *is_used.lock().expect("no holder panics") {
            accepted();
            if !firewall.is_blocked(to, from) {
                return;
            }
        }
        sleep(POLL).await;
    }
}

pub struct FilteredTransport {
    pub world: Weak<World>,
    pub node: NodeId,
    pub inner: Arc<dyn Transport>,
}

impl Transport for FilteredTransport {
    fn connect(
        &self,
        to: NodeId,
        channel: Channel,
    ) -> BoxFuture<'static, Result<Connection, ConnectError>> {
        let (world, from) = (self.world.upgrade(), self.node);
        let connect = self.inner.connect(to, channel);
        Box::pin(async move {
            let over = || ConnectError::Unreachable("the simulation is over".to_owned());
            let world = world.ok_or_else(over)?;
            let Some(route) = world.firewall.route(from, to) else {
                return std::future::pending().await;
            };
            if route.offer.is_some() {
                sleep(PROBE).await;
            }
            let inner = connect.await?;
            let ((sender, sent), (deliver, receiver)) = (mpsc::channel(1), mpsc::channel(1));
            tokio::spawn(relay(world.clone(), route.clone(), sent, inner.sender));
            tokio::spawn(relay(world, route, inner.receiver, deliver));
            Ok(Connection { sender, receiver })
        })
    }
}

async fn relay(
    world: Arc<World>,
    route: Route,
    mut frames: mpsc::Receiver<Frame>,
    sender: mpsc::Sender<Frame>,
) {
    let forward = async {
        while let Some(mut frame) = frames.recv().await {
            if route.offer.as_ref().is_some_and(|o| o.strong_count() == 0) {
                return;
            }
            world.firewall.pass(route.opened.0, route.opened.1).await;
            if world.broken.speaks_version_3 {
                frame.append_replies.retain(|reply| reply.result.is_some());
            }
            if sender.send(frame).await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        biased;
        () = forward => {}
        () = sender.closed() => {}
    }
}
