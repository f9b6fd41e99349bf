//! A broker with a secured inter-broker listener offers connections to the dedicated controllers. As in Kafka, they then
//! need neither a login nor a trust store for that listener.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_base::supervisor;
use ottla_client::Backoff;
use ottla_peer::{GrpcTransport, PeerServer};
use ottla_proto::config::{HostPort, SecurityProtocol, ServerConfig};
use ottla_proto::ids::NodeId;
use ottla_proto::limits::{PEER_REDIAL_MAX_MS, PEER_REDIAL_MIN_MS};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::metadata::Metadata;

/// A controller of an older release is asked again after this long.
const UPGRADE_WAIT: Duration = Duration::from_secs(30);
/// A connection that lasted this long ends the backoff.
const STABLE_AFTER: Duration = Duration::from_secs(5);

/// A voter needs no offers: controllers reach it on its controller listener.
fn makes_offers(config: &ServerConfig) -> bool {
    let mut listeners = config.listeners.broker.iter();
    let inter_broker = listeners.find(|l| l.name == config.listeners.inter_broker_name);
    !config.roles.controller
        && inter_broker.is_some_and(|l| l.protocol != SecurityProtocol::Plaintext)
}

/// The voters that are not brokers. The others log in on the inter-broker listener.
fn dedicated_controllers(metadata: &Metadata) -> BTreeMap<NodeId, HostPort> {
    let (image, voters) = (metadata.current(), metadata.known_voters().list());
    let dedicated = voters.contacts().filter(|v| image.broker(v.id).is_none());
    dedicated.map(|voter| (voter.id, voter.address())).collect()
}

/// Keeps an offer open at every dedicated controller, until the node stops.
pub async fn offer_connections(
    transport: Arc<GrpcTransport>,
    server: PeerServer,
    metadata: Arc<Metadata>,
    mut stopped: watch::Receiver<bool>,
) {
    if !makes_offers(&metadata.config()) {
        return;
    }
    let (mut images, mut voters) = (metadata.watch(), metadata.known_voters().watch());
    // Dropping a set ends its task.
    let mut running: BTreeMap<NodeId, (HostPort, JoinSet<()>)> = BTreeMap::new();
    while !*stopped.borrow() {
        let controllers = dedicated_controllers(&metadata);
        running.retain(|node, (address, _)| controllers.get(node) == Some(address));
        for (node, address) in controllers {
            running.entry(node).or_insert_with(|| {
                let (transport, server) = (transport.clone(), server.clone());
                let mut task = JoinSet::new();
                task.spawn(supervisor::forever(
                    "connection-offer",
                    keep_offering(transport, server, node, address.clone(), stopped.clone()),
                ));
                (address, task)
            });
        }
        let changed = tokio::select! {
            changed = images.changed() => changed,
            changed = voters.changed() => changed,
            changed = stopped.changed() => changed,
        };
        if changed.is_err() {
            return;
        }
    }
}

async fn keep_offering(
    transport: Arc<GrpcTransport>,
    server: PeerServer,
    node: NodeId,
    address: HostPort,
    stopped: watch::Receiver<bool>,
) {
    let ms = Duration::from_millis;
    let mut backoff = Backoff::new(ms(PEER_REDIAL_MIN_MS), ms(PEER_REDIAL_MAX_MS));
    loop {
        let began = Instant::now();
        let Err(error) = transport.offer(node, &address, &server, &stopped).await else {
            sleep(UPGRADE_WAIT).await;
            continue;
        };
        tracing::debug!(node, %error, "cannot offer a connection to a controller; retrying");
        if began.elapsed() > STABLE_AFTER {
            backoff.reset();
        }
        sleep(backoff.next_delay()).await;
    }
}
