//! Routes requests to leaders and coordinators, and retries them after transient errors.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{ApiKey, FindCoordinatorRequest, MetadataRequest, MetadataResponse};
use kafka_protocol::protocol::Request;
use tokio::time::Instant;

use super::FetchSession;
use crate::batch::now_ms;
use crate::client::{Connection, code, frame, text};
use crate::error_table::{ErrorCodes, is_retried};
use crate::frames::decoded;
use crate::history::{Event, Nanos, Recorder, TxnEvent};
use crate::random::Random;

const METADATA: i16 = 12;
const FIND_COORDINATOR: i16 = 3;
/// How long a request is retried.
const GIVE_UP: Duration = Duration::from_secs(90);
const MAX_BACKOFF_MS: u64 = 100;

/// A broker as Metadata and FindCoordinator name it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Node {
    pub id: i32,
    pub address: String,
}

/// The network, clocks and history of one client: real or simulated. A clone opens its own connections.
pub trait Transport: Clone + Send + Sync + 'static {
    /// Sends a frame, which begins with its length, and returns the response without its length. `None` if the
    /// connection failed or timed out; the broker may still handle the request.
    fn exchange(&mut self, to: &Node, frame: Bytes) -> impl Future<Output = Option<Bytes>> + Send;
    fn bootstrap(&self) -> Vec<Node>;
    fn now(&self) -> Nanos;
    /// The timestamp for a record.
    fn wall_ms(&self) -> i64;
    fn record(&self, event: Event);
}

pub struct Tcp {
    brokers: Vec<SocketAddr>,
    timeout: Duration,
    recorder: Recorder,
    connections: BTreeMap<String, Connection>,
}

impl Tcp {
    pub fn new(brokers: &[SocketAddr], timeout: Duration, recorder: &Recorder) -> Tcp {
        Tcp {
            brokers: brokers.to_vec(),
            timeout,
            recorder: recorder.clone(),
            connections: BTreeMap::new(),
        }
    }
}

impl Clone for Tcp {
    fn clone(&self) -> Tcp {
        Tcp::new(&self.brokers, self.timeout, &self.recorder)
    }
}

impl Transport for Tcp {
    async fn exchange(&mut self, to: &Node, frame: Bytes) -> Option<Bytes> {
        let mut connection = match self.connections.remove(&to.address) {
            Some(connection) => connection,
            None => {
                let opened = Connection::open_within(to.address.parse().ok()?, self.timeout);
                opened.await.ok()?
            }
        };
        connection.write(&frame).await.ok()?;
        let response = connection.read_frame().await.ok()?;
        self.connections.insert(to.address.clone(), connection);
        Some(response)
    }

    fn bootstrap(&self) -> Vec<Node> {
        let node = |address: &SocketAddr| Node {
            id: -1,
            address: address.to_string(),
        };
        self.brokers.iter().map(node).collect()
    }

    fn now(&self) -> Nanos {
        self.recorder.now()
    }

    fn wall_ms(&self) -> i64 {
        now_ms()
    }

    fn record(&self, event: Event) {
        self.recorder.add(event);
    }
}

/// The broker that a request is for.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Target {
    Any,
    Leader(String, i32),
    Group(String),
    Transaction(String),
}

#[derive(Clone)]
pub struct Session<T> {
    pub transport: T,
    pub random: Random,
    /// Counts the attempts that failed and may still take effect.
    pub uncertain: u64,
    /// The client's name in the history.
    pub name: u32,
    /// `None` sends full fetch requests.
    pub(super) fetch_session: Option<FetchSession>,
    routes: BTreeMap<Target, Node>,
}

impl<T: Transport> Session<T> {
    pub fn new(transport: T, name: u32, seed: u64) -> Session<T> {
        Session {
            transport,
            random: Random::new(seed ^ u64::from(name) << 32),
            uncertain: 0,
            name,
            fetch_session: None,
            routes: BTreeMap::new(),
        }
    }

    /// Retries until the response has no transient error. Returns its first error code, which is a transient one or
    /// NETWORK_EXCEPTION only after [`GIVE_UP`].
    pub async fn call<R>(
        &mut self,
        target: &Target,
        version: i16,
        request: &R,
    ) -> (i16, R::Response)
    where
        R: Request<Response: ErrorCodes + Default>,
    {
        let api = ApiKey::try_from(R::KEY).expect("a known API");
        let deadline = Instant::now() + GIVE_UP;
        let mut backoff_ms = 2;
        loop {
            let (code, response) = match self.call_once(target, version, request).await {
                Some(mut response) => {
                    let codes = response.error_codes().into_iter();
                    let code = codes.map(|code| *code).find(|code| *code != 0);
                    (code.unwrap_or(0), response)
                }
                None => (code::NETWORK_EXCEPTION, R::Response::default()),
            };
            if !is_retried(api, code) || Instant::now() >= deadline {
                return (code, response);
            }
            if code != code::CONCURRENT_TRANSACTIONS {
                self.uncertain += 1;
                self.routes.remove(target);
            }
            let client = self.name;
            self.record(TxnEvent::Retried { client, api, code });
            self.pause(backoff_ms, 2 * backoff_ms).await;
            backoff_ms = MAX_BACKOFF_MS.min(2 * backoff_ms);
        }
    }

    /// `None` if the target was not found or did not respond.
    pub async fn call_once<R: Request>(
        &mut self,
        target: &Target,
        version: i16,
        request: &R,
    ) -> Option<R::Response> {
        let node = match self.routes.get(target) {
            Some(node) => node.clone(),
            None => self.find(target).await?,
        };
        let response = self.exchange(&node, version, request).await?;
        self.routes.insert(target.clone(), node);
        Some(response)
    }

    pub(super) async fn exchange<R: Request>(
        &mut self,
        node: &Node,
        version: i16,
        request: &R,
    ) -> Option<R::Response> {
        let frame = frame(version, 0, request).expect("the request has this version");
        let response = self.transport.exchange(node, frame).await?;
        Some(decoded(response, version).expect("a valid response").1)
    }

    fn any_broker(&mut self) -> Node {
        let mut nodes = self.transport.bootstrap();
        nodes.swap_remove(self.random.below(nodes.len() as u64) as usize)
    }

    /// The metadata of a topic, as some broker knows it.
    pub async fn metadata(&mut self, topic: &str) -> Option<MetadataResponse> {
        let topic = MetadataRequestTopic::default().with_name(Some(text(topic).into()));
        let request = MetadataRequest::default()
            .with_topics(Some(vec![topic]))
            .with_allow_auto_topic_creation(false);
        let node = self.any_broker();
        self.exchange(&node, METADATA, &request).await
    }

    /// Looks the target up, as some broker knows it.
    pub async fn find(&mut self, target: &Target) -> Option<Node> {
        let (key_type, key) = match target {
            Target::Any => return Some(self.any_broker()),
            Target::Leader(topic, index) => return self.find_leader(topic, *index).await,
            Target::Group(group) => (0, group),
            Target::Transaction(id) => (1, id),
        };
        let request = FindCoordinatorRequest::default()
            .with_key_type(key_type)
            .with_key(text(key));
        let node = self.any_broker();
        let found = self.exchange(&node, FIND_COORDINATOR, &request).await?;
        (found.error_code == 0).then(|| Node {
            id: found.node_id.0,
            address: format!("{}:{}", found.host, found.port),
        })
    }

    async fn find_leader(&mut self, topic: &str, index: i32) -> Option<Node> {
        let metadata = self.metadata(topic).await?;
        let mut partitions = metadata.topics.iter().flat_map(|topic| &topic.partitions);
        let leader = partitions.find(|p| p.partition_index == index)?.leader_id;
        let broker = metadata.brokers.iter().find(|b| b.node_id == leader)?;
        Some(Node {
            id: leader.0,
            address: format!("{}:{}", broker.host, broker.port),
        })
    }

    /// Sleeps for a random time between `from` and `to` milliseconds.
    pub async fn pause(&mut self, from: u64, to: u64) {
        let ms = from + self.random.below(to - from + 1);
        tokio::time::sleep(Duration::from_millis(ms)).await;
    }

    pub fn record(&self, event: TxnEvent) {
        self.transport.record(Event::Transaction(event));
    }

    /// Records an error that a correct broker does not return to this client.
    pub fn unexpected(&self, api: ApiKey, error: impl std::fmt::Display) {
        self.record(TxnEvent::Unexpected {
            client: self.name,
            api,
            error: error.to_string(),
        });
    }
}
