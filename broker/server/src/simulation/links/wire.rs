//! The network between the sites. It carries a link's byte streams to the other cluster's connections.

use std::io;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use kafka_protocol::messages::{
    ApiKey, FetchResponse, OffsetFetchResponse, OffsetForLeaderEpochResponse,
};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion};
use ottla_node::links::{Dialer, Stream};
use ottla_proto::ids::NodeId;
use ottla_tests::batch::{seal, sizes};
use ottla_tests::frames::{decoded, encoded};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::scenario::{Bug, Scenario};
use crate::simulation::connection::Connection;
use crate::simulation::costs::Cost;
use crate::simulation::world::World;

/// Their cluster ids, and the domains of their brokers.
pub const SITES: [&str; 2] = ["east", "west"];
/// On the source's network, a broker of the other site is the client with this id plus its own.
const LINK_CLIENTS: NodeId = 190;
const BUFFER_BYTES: usize = 64 << 10;
/// The last byte of a batch's highest timestamp.
const MAX_TIMESTAMP_END: usize = 42;

/// What happens to the connections that one site opens. Lost frames arrive once the fault ends, as in TCP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    None,
    /// New connections are refused, and others are reset.
    Resets,
    LosesRequests,
    LosesResponses,
}

pub struct Wire {
    worlds: [OnceLock<Weak<World>>; 2],
    /// By the site that connects.
    faults: [watch::Sender<Fault>; 2],
    latency: Duration,
    /// How long it waits for the source.
    timeout: Duration,
    bug: Bug,
}

impl Wire {
    pub fn new(scenario: &Scenario, bug: Bug) -> Arc<Wire> {
        Arc::new(Wire {
            worlds: Default::default(),
            faults: [(); 2].map(|()| watch::Sender::new(Fault::None)),
            latency: scenario.latency,
            timeout: Duration::from_secs(if scenario.has_gateway { 2 } else { 60 }),
            bug,
        })
    }

    pub fn attach(&self, site: usize, world: &Arc<World>) {
        self.worlds[site].get_or_init(|| Arc::downgrade(world));
    }

    fn world(&self, site: usize) -> Option<Arc<World>> {
        self.worlds[site].get()?.upgrade()
    }

    pub fn set(&self, site: usize, fault: Fault) {
        if self.faults[site].send_replace(fault) != fault
            && let Some(world) = self.world(site)
        {
            let name = SITES[site];
            let journal = &world.journal;
            journal.note(format_args!("the wire from {name}: {fault:?}"));
        }
    }

    pub fn heal(&self) {
        (0..SITES.len()).for_each(|site| self.set(site, Fault::None));
    }

    /// What this broker of this site reaches its sources by.
    pub fn dialer(self: &Arc<Wire>, site: &str, node: NodeId) -> Dialer {
        let from = SITES.iter().position(|name| *name == site);
        let (wire, from) = (self.clone(), (from.expect("a site"), node));
        Arc::new(move |address| {
            let (wire, to) = (wire.clone(), parse(address));
            Box::pin(async move {
                let stream = wire.dial(from, to.expect("a broker's address")).await;
                stream.ok_or_else(|| io::ErrorKind::ConnectionRefused.into())
            })
        })
    }

    /// One direction of the wire. `None` resets the connection.
    async fn carry(&self, site: usize, blocking: Fault) -> Option<()> {
        sleep(self.latency).await;
        let mut faults = self.faults[site].subscribe();
        let fault = *faults.wait_for(|fault| *fault != blocking).await.ok()?;
        (fault != Fault::Resets).then_some(())
    }

    async fn dial(self: Arc<Wire>, from: (usize, NodeId), to: (usize, NodeId)) -> Option<Stream> {
        Cost::LinkConnectionAttempts(SITES[from.0], from.1, to.1).count();
        self.carry(from.0, Fault::LosesRequests).await?;
        let source = self.world(to.0)?;
        let opened = Connection::open(&source, LINK_CLIENTS + from.1, to.1);
        let connection = timeout(self.timeout, opened).await.ok()??;
        self.carry(from.0, Fault::LosesResponses).await?;
        let (near, far) = tokio::io::duplex(BUFFER_BYTES);
        tokio::spawn(self.forward(from, far, connection));
        let (read, write) = tokio::io::split(near);
        Some(Stream {
            read: Box::new(read),
            write: Box::new(write),
        })
    }

    async fn forward(
        self: Arc<Wire>,
        (site, node): (usize, NodeId),
        mut stream: DuplexStream,
        connection: Connection,
    ) -> Option<()> {
        loop {
            let mut request = BytesMut::zeroed(stream.read_u32().await.ok()? as usize);
            stream.read_exact(&mut request).await.ok()?;
            Cost::LinkRequests(SITES[site], node).count();
            let mut header = &request[..];
            let (api, version) = (ApiKey::try_from(header.get_i16()).ok()?, header.get_i16());
            if (self.bug, api) == (Bug::NeverWaits, ApiKey::Fetch) {
                clear_max_wait(&mut request);
            }
            self.carry(site, Fault::LosesRequests).await?;
            let response = timeout(self.timeout, connection.send(request.freeze()));
            let response = response.await.ok()?.ok()?;
            let response = falsify(self.bug, api, version, response)?;
            self.carry(site, Fault::LosesResponses).await?;
            stream.write_u32(response.len() as u32).await.ok()?;
            stream.write_all(&response).await.ok()?;
        }
    }
}

/// The site and the node of `nNODE.SITE:PORT`.
fn parse(address: &str) -> Option<(usize, NodeId)> {
    let (host, _) = address.strip_prefix('n')?.split_once(':')?;
    let (node, site) = host.split_once('.')?;
    let site = SITES.iter().position(|name| *name == site)?;
    Some((site, node.parse().ok()?))
}

/// In Fetch v13, it follows the client id, the header's tagged fields and the replica id.
fn clear_max_wait(request: &mut [u8]) {
    let at = 10 + (&request[8..]).get_u16() as usize + 1 + 4;
    request[at..at + 4].fill(0);
}

fn edit<R: Decodable + Encodable + HeaderVersion>(
    frame: Bytes,
    version: i16,
    change: impl FnOnce(&mut R),
) -> Option<Bytes> {
    let (id, mut response) = decoded::<R>(frame, version)?;
    change(&mut response);
    encoded(id, &response, version)
}

fn with_other_timestamps(records: Bytes) -> Bytes {
    let (mut changed, mut at) = (records.to_vec(), 0);
    for size in sizes(&records) {
        changed[at + MAX_TIMESTAMP_END] ^= 1;
        seal(&mut changed[at..at + size]);
        at += size;
    }
    changed.into()
}

/// What the bug makes of a response.
fn falsify(bug: Bug, api: ApiKey, version: i16, frame: Bytes) -> Option<Bytes> {
    match (bug, api) {
        (Bug::ChangesBatches | Bug::DropsRecords, ApiKey::Fetch) => {
            edit(frame, version, |response: &mut FetchResponse| {
                let topics = response.responses.iter_mut();
                for data in topics.flat_map(|topic| &mut topic.partitions) {
                    let records = data.records.take().filter(|_| bug != Bug::DropsRecords);
                    data.records = records.map(with_other_timestamps);
                }
            })
        }
        (Bug::ShiftsOffsets, ApiKey::OffsetFetch) => {
            edit(frame, version, |response: &mut OffsetFetchResponse| {
                let topics = response.groups.iter_mut().flat_map(|g| &mut g.topics);
                let partitions = topics.flat_map(|topic| &mut topic.partitions);
                partitions.for_each(|partition| partition.committed_offset /= 2);
            })
        }
        (Bug::ShortensEpochs, ApiKey::OffsetForLeaderEpoch) => edit(
            frame,
            version,
            |response: &mut OffsetForLeaderEpochResponse| {
                let partitions = response.topics.iter_mut().flat_map(|t| &mut t.partitions);
                partitions.for_each(|partition| partition.end_offset = 0);
            },
        ),
        _ => Some(frame),
    }
}
