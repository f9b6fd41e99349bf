//! The other nodes, as this node reaches them: links that all groups share, and who is there.
//!
//! A node's process is taken for gone only when its system says that nobody listens (the dial is
//! refused) while no connection of its own is open here any more. A slow, paused or unreachable node
//! never looks like that.
//!
//! One task per link connects and reconnects it. Callers wait for the link instead of dialling, so the number of
//! attempts does not depend on the number of Raft groups.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ottla_base::supervisor;
use ottla_proto::ids::NodeId;
use ottla_proto::limits::{DISK_RECENT_MS, PEER_DIAL_MS, SNAPSHOT_TRANSFERS};
use tokio::sync::{Notify, Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::disk::DiskHealth;
use crate::disk::report::{DiskState, Report};
use crate::transport::deletions::Deletions;
use crate::transport::link::Link;
use crate::transport::reconnect::Reconnect;
use crate::transport::shortage::Shortage;
use crate::transport::throttle::Throttle;
use crate::transport::{Channel, ConnectError, Connection, Transport};

/// A peer reports its disk twice a second, on the control link that it has opened.
const UNHEARD_AFTER: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Presence {
    Unknown,
    Connected,
    /// Its process is gone, or it is offline because of its disk.
    Gone,
}

pub(crate) struct Peers {
    pub transport: Arc<dyn Transport>,
    /// This node's own.
    pub disk: Arc<DiskHealth>,
    /// Of snapshots that leave this node.
    pub throttle: Arc<Throttle>,
    pub deletions: Arc<Deletions>,
    /// Bytes of appends on their way to or from one node.
    pub in_flight_bytes: usize,
    seed: u64,
    nodes: Mutex<BTreeMap<NodeId, Arc<Peer>>>,
    /// The tasks that maintain links. They end when this is dropped.
    tasks: Mutex<JoinSet<()>>,
    /// Counts changes of anybody's presence and disk space.
    changes: watch::Sender<u64>,
}

impl Peers {
    pub fn new(
        transport: Arc<dyn Transport>,
        disk: Arc<DiskHealth>,
        in_flight_bytes: usize,
        seed: u64,
    ) -> Arc<Peers> {
        Arc::new(Peers {
            transport,
            disk,
            throttle: Arc::default(),
            deletions: Arc::default(),
            in_flight_bytes,
            seed,
            nodes: Mutex::default(),
            tasks: Mutex::default(),
            changes: watch::Sender::new(0),
        })
    }

    fn nodes(&self) -> MutexGuard<'_, BTreeMap<NodeId, Arc<Peer>>> {
        self.nodes
            .lock()
            .expect("no code panics while it holds the peers")
    }

    /// The peer; from its first use on a connection to it is kept.
    pub fn get(&self, node: NodeId) -> Arc<Peer> {
        let mut nodes = self.nodes();
        if let Some(found) = nodes.get(&node) {
            return found.clone();
        }
        let peer = Arc::new(Peer {
            node,
            transport: self.transport.clone(),
            replication: Slot::default(),
            control: Slot::default(),
            reconnect: Reconnect::new(self.seed ^ node as u64),
            permits: Arc::new(Semaphore::new(self.in_flight_bytes)),
            in_flight_bytes: self.in_flight_bytes,
            transfers: Semaphore::new(SNAPSHOT_TRANSFERS),
            urgent_transfer: Semaphore::new(1),
            presence: Mutex::new(Presence::Unknown),
            inbound: AtomicUsize::new(0),
            shortage: AtomicU32::new(0),
            own_disk: self.disk.clone(),
            report: Mutex::new((None, Instant::now())),
            sends_reports: AtomicBool::new(false),
            deletions: self.deletions.clone(),
            changes: self.changes.clone(),
        });
        nodes.insert(node, peer.clone());
        let mut tasks = self.tasks.lock().expect("never poisoned");
        for channel in [Channel::Control, Channel::Replication] {
            tasks.spawn(supervisor::forever(
                "peer-connection",
                peer.clone().maintain(channel),
            ));
        }
        peer
    }

    pub fn presence(&self, node: NodeId) -> Presence {
        let peer = self.nodes().get(&node).cloned();
        peer.map_or(Presence::Unknown, |peer| match peer.disk_state() {
            DiskState::Offline => Presence::Gone,
            _ => peer.presence(),
        })
    }

    /// Only this may end a promise to a leader: a report that it is offline can be outdated.
    pub fn is_process_gone(&self, node: NodeId) -> bool {
        let peer = self.nodes().get(&node).cloned();
        peer.is_some_and(|peer| peer.presence() == Presence::Gone)
    }

    /// As the node reported last.
    pub fn disk_state(&self, node: NodeId) -> DiskState {
        let peer = self.nodes().get(&node).cloned();
        peer.map(|peer| peer.disk_state()).unwrap_or_default()
    }

    pub fn note_disk(&self, node: NodeId, report: Report) {
        if let Some(peer) = self.nodes().get(&node) {
            peer.set_report(Some(report));
            peer.sends_reports.store(true, Ordering::Release);
        }
    }

    /// The peers to which this node has an open link, each with whether that peer's own link to this node works.
    pub fn connected(&self) -> BTreeMap<NodeId, bool> {
        let nodes = self.nodes();
        let connected = nodes
            .values()
            .filter(|p| p.presence() == Presence::Connected);
        connected.map(|peer| (peer.node, peer.is_heard())).collect()
    }

    /// The current reports of the connected peers. One that sends none runs an older release, and counts as healthy.
    pub fn disk_reports(&self) -> BTreeMap<NodeId, Report> {
        let current = |peer: &Arc<Peer>| {
            let (report, at) = *peer.report.lock().expect("never poisoned");
            let report = match at.elapsed() < Duration::from_millis(DISK_RECENT_MS.into()) {
                true => report?,
                false => report.is_none().then(Report::default)?,
            };
            (peer.presence() == Presence::Connected).then_some((peer.node, report))
        };
        self.nodes().values().filter_map(current).collect()
    }

    /// Tells all peers about this node's disk. An offline node also ends its replication sessions.
    pub fn report_disk(&self, report: Report) {
        for peer in self.nodes().values() {
            if let Some(link) = &*peer.control.link.borrow() {
                link.ping(report.to_ping());
            }
            if report.state == DiskState::Offline {
                peer.replication.close();
            }
        }
    }

    /// Of disk space, as the node said last.
    pub fn shortage(&self, node: NodeId) -> Shortage {
        let peer = self.nodes().get(&node).cloned();
        peer.map_or(Shortage::None, |peer| peer.shortage())
    }

    pub fn any_short(&self) -> bool {
        let nodes = self.nodes();
        nodes.values().any(|peer| peer.shortage() > Shortage::None)
    }

    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Counts a connection that `node` has opened, until the guard is dropped.
    pub fn inbound(&self, node: NodeId) -> Inbound {
        let peer = self.get(node);
        if peer.inbound.fetch_add(1, Ordering::AcqRel) == 0 {
            // It may have been restarted with an older release.
            peer.sends_reports.store(false, Ordering::Release);
        }
        peer.reconnect.reset();
        Inbound(peer)
    }

    /// Ends every link and lets go of every peer.
    pub fn close(&self) {
        let peers = std::mem::take(&mut *self.nodes());
        self.tasks.lock().expect("never poisoned").abort_all();
        for peer in peers.values() {
            peer.control.close();
            peer.replication.close();
        }
    }
}

pub(crate) struct Inbound(Arc<Peer>);

impl Drop for Inbound {
    fn drop(&mut self) {
        self.0.inbound.fetch_sub(1, Ordering::AcqRel);
    }
}

/// The current link of one channel. Its subscribers are the callers that wait for a link.
#[derive(Default)]
struct Slot {
    link: watch::Sender<Option<Arc<Link>>>,
    wanted: Notify,
}

impl Slot {
    async fn wait_for_caller(&self) {
        while self.link.receiver_count() == 0 {
            self.wanted.notified().await;
        }
    }

    fn close(&self) {
        if let Some(link) = self.link.send_replace(None) {
            link.close();
        }
    }
}

pub(crate) struct Peer {
    pub node: NodeId,
    transport: Arc<dyn Transport>,
    replication: Slot,
    control: Slot,
    reconnect: Reconnect,
    /// Bytes of appends on their way, and how many there may be.
    pub permits: Arc<Semaphore>,
    pub in_flight_bytes: usize,
    /// Snapshots on their way.
    pub transfers: Semaphore,
    /// One more transfer, reserved for a voter that a majority needs.
    pub urgent_transfer: Semaphore,
    presence: Mutex<Presence>,
    inbound: AtomicUsize,
    shortage: AtomicU32,
    own_disk: Arc<DiskHealth>,
    /// The peer's last report on its disk and when it came; without one, when its presence changed.
    report: Mutex<(Option<Report>, Instant)>,
    sends_reports: AtomicBool,
    deletions: Arc<Deletions>,
    changes: watch::Sender<u64>,
}

impl Peer {
    fn presence_lock(&self) -> MutexGuard<'_, Presence> {
        self.presence
            .lock()
            .expect("no code panics while it holds a presence")
    }

    fn presence(&self) -> Presence {
        match *self.presence_lock() {
            // It is back, which the next dial will show.
            Presence::Gone if self.inbound.load(Ordering::Acquire) > 0 => Presence::Unknown,
            known => known,
        }
    }

    fn disk_state(&self) -> DiskState {
        let (report, _) = *self.report.lock().expect("never poisoned");
        report.unwrap_or_default().state
    }

    /// A connection whose packets are dropped stays open for long, so reports are the better evidence.
    fn is_heard(&self) -> bool {
        let (_, at) = *self.report.lock().expect("never poisoned");
        let is_open = self.inbound.load(Ordering::Acquire) > 0;
        at.elapsed() < UNHEARD_AFTER || (is_open && !self.sends_reports.load(Ordering::Acquire))
    }

    fn set_report(&self, report: Option<Report>) {
        *self.report.lock().expect("never poisoned") = (report, Instant::now());
    }

    fn shortage(&self) -> Shortage {
        Shortage::from_number(self.shortage.load(Ordering::Acquire))
    }

    /// Takes what an answer of the node says.
    pub fn note_shortage(&self, number: u32) {
        if self.shortage.swap(number, Ordering::AcqRel) != number {
            tracing::info!(node = self.node, shortage = ?self.shortage(), "a peer's disk space changed");
            self.changes.send_modify(|n| *n += 1);
        }
    }

    fn set_presence(&self, presence: Presence) {
        let before = std::mem::replace(&mut *self.presence_lock(), presence);
        if before != presence {
            self.set_report(None);
            tracing::debug!(node = self.node, ?before, now = ?presence, "a peer's presence changed");
            self.changes.send_modify(|n| *n += 1);
        }
    }

    fn slot(&self, channel: Channel) -> &Slot {
        match channel {
            Channel::Replication => &self.replication,
            _ => &self.control,
        }
    }

    /// The open link of a channel. Waits for as long as the peer is unreachable, so callers set a timeout: an
    /// immediate error would make openraft retry without a pause. An offline node reaches no peer.
    pub async fn link(&self, channel: Channel) -> Arc<Link> {
        self.own_disk.online().await;
        let slot = self.slot(channel);
        let mut links = slot.link.subscribe();
        loop {
            let current = links.borrow_and_update().clone();
            if let Some(link) = current.filter(|link| !link.is_closed()) {
                return link;
            }
            slot.wanted.notify_one();
            links.changed().await.expect("the peer owns the sender");
        }
    }

    /// A connection for one transfer. Its wait for the backoff is limited, because the caller holds a snapshot.
    pub async fn connect(&self, channel: Channel) -> Result<Connection, ConnectError> {
        let turn = timeout(Duration::from_millis(PEER_DIAL_MS), self.reconnect.turn()).await;
        turn.map_err(|_| ConnectError::Unreachable("the peer is not reachable".to_owned()))?;
        let connection = self.dial(channel).await?;
        if self.presence() == Presence::Connected {
            self.reconnect.reset();
        }
        Ok(connection)
    }

    /// One connection attempt.
    async fn dial(&self, channel: Channel) -> Result<Connection, ConnectError> {
        let dial = self.transport.connect(self.node, channel);
        let result = timeout(Duration::from_millis(PEER_DIAL_MS), dial).await;
        let timed_out = || ConnectError::Unreachable("the connection attempt timed out".to_owned());
        let result = result.unwrap_or_else(|_| Err(timed_out()));
        let Err(error) = &result else {
            return result;
        };
        self.reconnect.failed();
        // An open control link is better evidence than a failed attempt on another channel.
        if self.presence() != Presence::Connected {
            let is_gone =
                *error == ConnectError::Refused && self.inbound.load(Ordering::Acquire) == 0;
            self.set_presence(if is_gone {
                Presence::Gone
            } else {
                Presence::Unknown
            });
        }
        result
    }

    /// Keeps the link of a channel open: the control link always, because it shows the peer's presence, and the
    /// replication link while a group waits for it.
    async fn maintain(self: Arc<Self>, channel: Channel) {
        let (slot, is_control) = (self.slot(channel), channel == Channel::Control);
        loop {
            if !is_control {
                slot.wait_for_caller().await;
            }
            self.reconnect.turn().await;
            let Ok(connection) = self.dial(channel).await else {
                continue;
            };
            let link = Link::start(connection, self.deletions.clone());
            slot.link.send_replace(Some(link.clone()));
            if is_control {
                self.set_presence(Presence::Connected);
            }
            self.reconnect.watch(&link).await;
            if is_control {
                self.set_presence(Presence::Unknown);
            }
        }
    }
}
