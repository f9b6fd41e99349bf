//! `ottla broker`: looks after the brokers of a running cluster, as any Kafka client could: by Metadata,
//! ListPartitionReassignments, DescribeConfigs, IncrementalAlterConfigs and UnregisterBroker.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::process::ExitCode;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use clap::{Args, Subcommand};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{
    BrokerId, DescribeConfigsRequest, IncrementalAlterConfigsRequest,
    ListPartitionReassignmentsRequest, MetadataRequest, MetadataResponse, RequestHeader,
    ResponseHeader, TopicName, UnregisterBrokerRequest,
};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request, StrBytes};
use ottla_proto::ids::NodeId;
use ottla_proto::limits::{
    ADMIN_ANSWER_BYTES, ADMIN_CALL_WAIT_MS, ADMIN_LOOK_MS, ADMIN_SILENT_LOOKS,
};

const METADATA_VERSION: i16 = 9;
const ALTER_CONFIGS_VERSION: i16 = 1;
const DESCRIBE_CONFIGS_VERSION: i16 = 4;
const REASSIGNMENTS_VERSION: i16 = 0;
const UNREGISTER_VERSION: i16 = 0;
/// ConfigResource.Type of a broker, and AlterConfigOp's set and delete.
const BROKER: i8 = 4;
const SET: i8 = 0;
const DELETE: i8 = 1;
const DRAIN: &str = "ottla.broker.drain";
const CORDON: &str = "cordoned.log.dirs";

#[derive(Subcommand)]
pub enum BrokerCommand {
    /// The brokers, and how many partitions each has and leads.
    List {
        #[command(flatten)]
        to: To,
    },
    /// Empty brokers: what they lead goes to others, then their replicas. They may stop once this ends.
    ///
    /// Exit code 0: they have no replicas any more; 1: they have some, and there is no other broker for them.
    Drain {
        #[arg(required = true)]
        brokers: Vec<NodeId>,
        #[command(flatten)]
        to: To,
        /// Do not wait until they are empty.
        #[arg(long)]
        no_wait: bool,
        /// Change nothing where there are too few other brokers for what these have.
        #[arg(long)]
        all_or_nothing: bool,
    },
    /// Let brokers that were drained take replicas and leaderships again.
    Undrain {
        #[arg(required = true)]
        brokers: Vec<NodeId>,
        #[command(flatten)]
        to: To,
    },
    /// Forget drained brokers for good, once they have stopped. Others may have their ids then.
    ///
    /// Exit code 1: one of them has replicas. It is not forgotten.
    Forget {
        #[arg(required = true)]
        brokers: Vec<NodeId>,
        #[command(flatten)]
        to: To,
    },
}

#[derive(Args)]
pub struct To {
    /// Brokers to ask; one that answers is enough.
    #[arg(
        long,
        value_name = "HOST:PORT,...",
        value_delimiter = ',',
        default_value = "127.0.0.1:9092"
    )]
    bootstrap_server: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
enum AdminError {
    #[error("no broker answers: {0}. Name one with --bootstrap-server HOST:PORT")]
    Unreachable(String),
    #[error("{address}: {error}")]
    Lost { address: String, error: io::Error },
    #[error("{0} sent an answer that can't be read")]
    Malformed(String),
    #[error("{0}")]
    Refused(String),
}

pub fn run(command: BrokerCommand) -> ExitCode {
    let done = match command {
        BrokerCommand::List { to } => list(&to),
        BrokerCommand::Drain {
            brokers,
            to,
            no_wait,
            all_or_nothing,
        } => drain(&to, &brokers, !no_wait, all_or_nothing),
        BrokerCommand::Undrain { brokers, to } => undrain(&to, &brokers),
        BrokerCommand::Forget { brokers, to } => forget(&to, &brokers),
    };
    done.unwrap_or_else(|error| {
        eprintln!("ottla: {error}");
        ExitCode::FAILURE
    })
}

/// What a broker has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Share {
    partitions: usize,
    led: usize,
}

fn list(to: &To) -> Result<ExitCode, AdminError> {
    let metadata = metadata(to)?;
    let shares = shares(&metadata);
    let mut text = format!(
        "{:>6}  {:<28}{:<16}{:>12}{:>10}\n",
        "broker", "address", "rack", "partitions", "leads"
    );
    for broker in &metadata.brokers {
        let share = shares.get(&broker.node_id.0).copied().unwrap_or_default();
        let address = format!("{}:{}", broker.host, broker.port);
        let rack = broker.rack.as_deref().unwrap_or("-");
        let (id, Share { partitions, led }) = (broker.node_id.0, share);
        let _ = writeln!(
            text,
            "{id:>6}  {address:<28}{rack:<16}{partitions:>12}{led:>10}"
        );
    }
    // A closed pipe (`| head`) is no error.
    let _ = io::stdout().write_all(text.as_bytes());
    Ok(ExitCode::SUCCESS)
}

fn shares(metadata: &MetadataResponse) -> BTreeMap<NodeId, Share> {
    let mut shares: BTreeMap<NodeId, Share> = BTreeMap::new();
    let partitions = metadata.topics.iter().flat_map(|topic| &topic.partitions);
    for partition in partitions {
        for replica in &partition.replica_nodes {
            shares.entry(replica.0).or_default().partitions += 1;
        }
        shares.entry(partition.leader_id.0).or_default().led += 1;
    }
    shares
}

/// The cluster at one moment.
#[derive(Default)]
struct Cluster {
    metadata: MetadataResponse,
    /// Those of a partition's replicas that go once its move is done.
    leaving: BTreeMap<(TopicName, i32), Vec<BrokerId>>,
}

/// Partitions of these brokers for whose replicas there are too few takers, and the most replicas that one has.
fn stuck(
    cluster: &Cluster,
    brokers: &[NodeId],
    takers: &BTreeSet<BrokerId>,
) -> Option<(usize, usize)> {
    let mut stuck = Vec::new();
    for topic in &cluster.metadata.topics {
        for partition in &topic.partitions {
            let place = (
                topic.name.clone().unwrap_or_default(),
                partition.partition_index,
            );
            let mut replicas = partition.replica_nodes.clone();
            if let Some(leaving) = cluster.leaving.get(&place) {
                replicas.retain(|id| !leaving.contains(id));
            }
            let homeless = replicas.iter().filter(|id| brokers.contains(&id.0)).count();
            let free = takers.iter().filter(|id| !replicas.contains(id)).count();
            if homeless > free {
                stuck.push(replicas.len());
            }
        }
    }
    Some((stuck.len(), *stuck.iter().max()?))
}

/// Brokers other than these, but for those that say that they are drained or cordoned.
fn takers(metadata: &MetadataResponse, brokers: &[NodeId]) -> BTreeSet<BrokerId> {
    let others = metadata.brokers.iter();
    let others = others.filter(|other| !brokers.contains(&other.node_id.0));
    let mut takers = BTreeSet::new();
    for other in others {
        let resource = DescribeConfigsResource::default()
            .with_resource_type(BROKER)
            .with_resource_name(StrBytes::from_string(other.node_id.to_string()))
            .with_configuration_keys(Some(vec![
                StrBytes::from_static_str(DRAIN),
                StrBytes::from_static_str(CORDON),
            ]));
        let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
        let own = To {
            bootstrap_server: vec![format!("{}:{}", other.host, other.port)],
        };
        // Who has just gone is in no later answer to a metadata request.
        let results = call(&own, DESCRIBE_CONFIGS_VERSION, &request).map(|answer| answer.results);
        let mut configs = results
            .into_iter()
            .flatten()
            .flat_map(|result| result.configs);
        let closes = |value: &str| value == "true" || value == "*";
        if !configs.any(|config| config.value.is_some_and(|value| closes(&value))) {
            takers.insert(other.node_id);
        }
    }
    takers
}

fn drain(
    to: &To,
    brokers: &[NodeId],
    wait: bool,
    all_or_nothing: bool,
) -> Result<ExitCode, AdminError> {
    if all_or_nothing {
        let cluster = cluster(to)?;
        let takers = takers(&cluster.metadata, brokers);
        if let Some((count, replicas)) = stuck(&cluster, brokers, &takers) {
            eprintln!(
                "ottla: {count} partitions have {replicas} replicas, and without {} there are not as many brokers \
                 that take some. Nothing was changed",
                names(brokers)
            );
            return Ok(ExitCode::FAILURE);
        }
    }
    // All of them at once: what leaves one must not go to another.
    for broker in brokers {
        set_drain(to, *broker, Some("true"))?;
    }
    if !wait {
        return Ok(ExitCode::SUCCESS);
    }
    let mut told = BTreeMap::new();
    loop {
        let cluster = cluster_in_time(to)?;
        let shares = shares(&cluster.metadata);
        let share = |id: &NodeId| shares.get(id).copied().unwrap_or_default();
        for broker in brokers {
            let Share { partitions, led } = share(broker);
            if told.insert(*broker, share(broker)) != Some(share(broker)) {
                eprintln!("broker {broker} has {partitions} partitions, and leads {led}");
            }
        }
        if brokers.iter().all(|id| share(id) == Share::default()) {
            let (be, they) = match brokers.len() {
                1 => ("is", "it"),
                _ => ("are", "they"),
            };
            println!("{} {be} empty: {they} may stop", names(brokers));
            return Ok(ExitCode::SUCCESS);
        }
        if brokers.iter().all(|id| share(id).led == 0)
            && let Some((count, replicas)) =
                stuck(&cluster, brokers, &takers(&cluster.metadata, brokers))
        {
            eprintln!(
                "ottla: {count} partitions stay: they have {replicas} replicas, and there are not as many other \
                 brokers that take some (those that are drained or cordoned do not). Start another one, or undrain \
                 one: what is marked stays so, and is emptied then"
            );
            return Ok(ExitCode::FAILURE);
        }
        std::thread::sleep(Duration::from_millis(ADMIN_LOOK_MS));
    }
}

fn names(brokers: &[NodeId]) -> String {
    let ids: Vec<String> = brokers.iter().map(NodeId::to_string).collect();
    match ids.len() {
        1 => format!("broker {}", ids[0]),
        _ => format!("brokers {}", ids.join(", ")),
    }
}

fn undrain(to: &To, brokers: &[NodeId]) -> Result<ExitCode, AdminError> {
    for broker in brokers {
        // Its server.properties may say that it is to be drained.
        set_drain(to, *broker, Some("false"))?;
    }
    Ok(ExitCode::SUCCESS)
}

fn forget(to: &To, brokers: &[NodeId]) -> Result<ExitCode, AdminError> {
    let mut told = false;
    let metadata = loop {
        let metadata = cluster_in_time(to)?.metadata;
        let runs = |id: &NodeId| metadata.brokers.iter().any(|b| b.node_id.0 == *id);
        let running: Vec<_> = brokers.iter().copied().filter(runs).collect();
        if running.is_empty() {
            break metadata;
        }
        if !told {
            eprintln!("waiting until {} stopped", names(&running));
            told = true;
        }
        std::thread::sleep(Duration::from_millis(ADMIN_LOOK_MS));
    };
    let shares = shares(&metadata);
    for broker in brokers {
        if let Some(Share { partitions, .. }) = shares.get(broker) {
            eprintln!(
                "ottla: broker {broker} has {partitions} partitions: start it again, and drain it first"
            );
            return Ok(ExitCode::FAILURE);
        }
    }
    for broker in brokers {
        // The mark is for the one that goes, not for the next one with its id. Who is not registered has none.
        let request = UnregisterBrokerRequest::default().with_broker_id(BrokerId(*broker));
        let unmarked = set_drain(to, *broker, None);
        let answer = call(to, UNREGISTER_VERSION, &request)?;
        if answer.error_code != ResponseError::BrokerIdNotRegistered.code() {
            accepted(answer.error_code, answer.error_message)?;
            unmarked?;
        }
        println!("broker {broker} is forgotten");
    }
    Ok(ExitCode::SUCCESS)
}

/// The cluster for somebody who waits for long: brokers may restart meanwhile.
fn cluster_in_time(to: &To) -> Result<Cluster, AdminError> {
    let mut left = ADMIN_SILENT_LOOKS;
    loop {
        match cluster(to) {
            Err(AdminError::Unreachable(_) | AdminError::Lost { .. }) if left > 0 => left -= 1,
            done => return done,
        }
        std::thread::sleep(Duration::from_millis(ADMIN_LOOK_MS));
    }
}

fn cluster(to: &To) -> Result<Cluster, AdminError> {
    // Before and after, so that no move begins or ends unseen.
    let mut leaving = leaving(to)?;
    let metadata = metadata(to)?;
    leaving.extend(self::leaving(to)?);
    Ok(Cluster { metadata, leaving })
}

fn leaving(to: &To) -> Result<BTreeMap<(TopicName, i32), Vec<BrokerId>>, AdminError> {
    let all = ListPartitionReassignmentsRequest::default().with_topics(None);
    let answer = call(to, REASSIGNMENTS_VERSION, &all)?;
    accepted(answer.error_code, answer.error_message)?;
    let mut leaving = BTreeMap::new();
    for topic in answer.topics {
        for partition in topic.partitions {
            let name = (topic.name.clone(), partition.partition_index);
            leaving.insert(name, partition.removing_replicas);
        }
    }
    Ok(leaving)
}

fn metadata(to: &To) -> Result<MetadataResponse, AdminError> {
    let everything = MetadataRequest::default()
        .with_topics(None)
        .with_allow_auto_topic_creation(false);
    call(to, METADATA_VERSION, &everything)
}

fn set_drain(to: &To, broker: NodeId, value: Option<&'static str>) -> Result<(), AdminError> {
    let config = AlterableConfig::default()
        .with_name(StrBytes::from_static_str(DRAIN))
        .with_config_operation(if value.is_some() { SET } else { DELETE })
        .with_value(value.map(StrBytes::from_static_str));
    let resource = AlterConfigsResource::default()
        .with_resource_type(BROKER)
        .with_resource_name(StrBytes::from_string(broker.to_string()))
        .with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let answer = call(to, ALTER_CONFIGS_VERSION, &request)?;
    let mut altered = answer.responses.into_iter();
    altered.try_for_each(|altered| accepted(altered.error_code, altered.error_message))
}

fn accepted(error_code: i16, message: Option<StrBytes>) -> Result<(), AdminError> {
    let Some(error) = ResponseError::try_from_code(error_code) else {
        return Ok(());
    };
    let told = message.map(|text| text.to_string());
    Err(AdminError::Refused(told.unwrap_or(error.to_string())))
}

/// One request to the first broker that takes a connection.
fn call<R: Request>(to: &To, version: i16, request: &R) -> Result<R::Response, AdminError> {
    let (address, mut stream) = connect(to)?;
    let header = RequestHeader::default()
        .with_request_api_key(R::KEY)
        .with_request_api_version(version)
        .with_client_id(Some(StrBytes::from_static_str("ottla")));
    let mut body = BytesMut::new();
    header
        .encode(&mut body, R::header_version(version))
        .and_then(|()| request.encode(&mut body, version))
        .map_err(|error| AdminError::Refused(error.to_string()))?;
    let answer = exchange(&mut stream, &body);
    let mut answer = answer.map_err(|error| AdminError::Lost {
        address: address.clone(),
        error,
    })?;
    let decoded = ResponseHeader::decode(&mut answer, R::Response::header_version(version))
        .and_then(|_| R::Response::decode(&mut answer, version));
    decoded.map_err(|_| AdminError::Malformed(address))
}

fn connect(to: &To) -> Result<(String, TcpStream), AdminError> {
    let mut tried = String::new();
    for address in &to.bootstrap_server {
        match open(address) {
            Ok(stream) => return Ok((address.clone(), stream)),
            Err(error) => {
                let comma = if tried.is_empty() { "" } else { ", " };
                let _ = write!(tried, "{comma}{address}: {error}");
            }
        }
    }
    Err(AdminError::Unreachable(tried))
}

/// A name may stand for several brokers.
fn open(address: &str) -> io::Result<TcpStream> {
    let wait = Duration::from_millis(ADMIN_CALL_WAIT_MS);
    let mut last = io::ErrorKind::NotFound.into();
    for found in address.to_socket_addrs()? {
        match TcpStream::connect_timeout(&found, wait) {
            Ok(stream) => {
                stream.set_read_timeout(Some(wait))?;
                stream.set_write_timeout(Some(wait))?;
                return Ok(stream);
            }
            Err(error) => last = error,
        }
    }
    Err(last)
}

fn exchange(stream: &mut TcpStream, body: &[u8]) -> io::Result<Bytes> {
    stream.write_all(&(body.len() as u32).to_be_bytes())?;
    stream.write_all(body)?;
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let length = u32::from_be_bytes(length) as usize;
    if length > ADMIN_ANSWER_BYTES {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut answer = Vec::new();
    stream.take(length as u64).read_to_end(&mut answer)?;
    if answer.len() < length {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(answer.into())
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::metadata_response::{
        MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
    };

    use super::*;

    fn cluster(brokers: i32, partitions: &[&[i32]]) -> Cluster {
        let broker = |id| MetadataResponseBroker::default().with_node_id(BrokerId(id));
        let partitions = (0..).zip(partitions).map(|(index, replicas)| {
            MetadataResponsePartition::default()
                .with_partition_index(index)
                .with_leader_id(BrokerId(replicas[0]))
                .with_replica_nodes(replicas.iter().map(|id| BrokerId(*id)).collect())
        });
        let topic = MetadataResponseTopic::default().with_partitions(partitions.collect());
        let metadata = MetadataResponse::default()
            .with_brokers((1..=brokers).map(broker).collect())
            .with_topics(vec![topic]);
        Cluster {
            metadata,
            ..Cluster::default()
        }
    }

    #[test]
    fn what_a_broker_has() {
        let cluster = cluster(3, &[&[1, 2, 3], &[1], &[2]]);
        let shares = shares(&cluster.metadata);
        let share = |partitions, led| Share { partitions, led };
        assert_eq!(shares[&1], share(2, 2));
        assert_eq!(shares[&2], share(2, 1));
        assert_eq!(shares[&3], share(1, 0));
    }

    #[test]
    fn replicas_need_brokers_that_take_them() {
        let stuck = |cluster: &Cluster, brokers: &[i32], takers: &[i32]| {
            stuck(
                cluster,
                brokers,
                &takers.iter().copied().map(BrokerId).collect(),
            )
        };
        let two = cluster(4, &[&[1, 2, 3], &[1]]);
        assert_eq!(stuck(&two, &[1], &[2, 3]), Some((1, 3)));
        assert_eq!(stuck(&two, &[1], &[2, 3, 4]), None);
        assert_eq!(stuck(&two, &[1], &[]), Some((2, 3)), "others are drained");
        // What a cordoned broker has may stay there.
        assert_eq!(stuck(&two, &[1], &[4]), None);
        assert_eq!(stuck(&cluster(3, &[&[2], &[3]]), &[1], &[]), None);
        // Those that leave together take nothing from each other.
        assert_eq!(stuck(&two, &[1, 4], &[2, 3]), Some((1, 3)));
        assert_eq!(stuck(&two, &[1, 4], &[2, 3, 5]), None);
        // It moves from 2 to 4, and has four only meanwhile.
        let mut moving = cluster(4, &[&[1, 4, 3, 2]]);
        assert_eq!(stuck(&moving, &[1], &[2, 3, 4]), Some((1, 4)));
        let place = (TopicName::default(), 0);
        moving.leaving.insert(place, vec![BrokerId(2)]);
        assert_eq!(stuck(&moving, &[1], &[2, 3, 4]), None);
    }
}
