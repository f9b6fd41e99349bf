//! `ottla broker`: looks after the brokers of a running cluster, as any Kafka client could: by Metadata,
//! ListPartitionReassignments, DescribeConfigs, IncrementalAlterConfigs and UnregisterBroker.

mod replicas;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::io::{self, Write};
use std::ops::RangeInclusive;
use std::process::ExitCode;
use std::time::Duration;

use clap::Subcommand;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{
    BrokerId, DescribeConfigsRequest, IncrementalAlterConfigsRequest,
    ListPartitionReassignmentsRequest, MetadataRequest, MetadataResponse, UnregisterBrokerRequest,
};
use kafka_protocol::protocol::StrBytes;
use ottla_admin::{Result, check};
use ottla_client::Backoff;
use ottla_proto::ids::NodeId;
use ottla_proto::limits::{ADMIN_BACKOFF_MAX_MS, ADMIN_BACKOFF_TOTAL_MS, ADMIN_LOOK_MS};

use self::replicas::{
    Cluster, Share, can_transfer, names, shares, stuck, with_offline_target, without_majority,
};
use super::admin::output::{note, safe};
use super::admin_client::{AdminClient, ClientOptions};

const METADATA_VERSIONS: RangeInclusive<i16> = 4..=9;
const ALTER_CONFIGS_VERSIONS: RangeInclusive<i16> = 0..=1;
const DESCRIBE_CONFIGS_VERSIONS: RangeInclusive<i16> = 1..=4;
const REASSIGNMENTS_VERSIONS: RangeInclusive<i16> = 0..=0;
const UNREGISTER_VERSIONS: RangeInclusive<i16> = 0..=0;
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
        options: ClientOptions,
    },
    /// Empty brokers: what they lead goes to others, then their replicas. They may stop once this ends.
    ///
    /// Exit code 0: they have no replicas any more; 1: they have some, and there is no other broker for them.
    Drain {
        #[arg(required = true)]
        brokers: Vec<NodeId>,
        #[command(flatten)]
        options: ClientOptions,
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
        options: ClientOptions,
    },
    /// Permanently unregister drained brokers that have stopped. Their ids can then be reused.
    ///
    /// Exit code 1: one of them has replicas. It is not forgotten.
    Forget {
        #[arg(required = true)]
        brokers: Vec<NodeId>,
        #[command(flatten)]
        options: ClientOptions,
    },
}

pub fn run(command: BrokerCommand) -> ExitCode {
    let (BrokerCommand::List { options }
    | BrokerCommand::Drain { options, .. }
    | BrokerCommand::Undrain { options, .. }
    | BrokerCommand::Forget { options, .. }) = &command;
    let done = AdminClient::new(options).and_then(|client| match &command {
        BrokerCommand::List { .. } => list(&client),
        BrokerCommand::Drain {
            brokers,
            no_wait,
            all_or_nothing,
            ..
        } => drain(&client, brokers, !no_wait, *all_or_nothing),
        BrokerCommand::Undrain { brokers, .. } => undrain(&client, brokers),
        BrokerCommand::Forget { brokers, .. } => forget(&client, brokers),
    });
    done.unwrap_or_else(|error| {
        note(&format!("ottla: {error}"));
        ExitCode::FAILURE
    })
}

fn list(client: &AdminClient) -> Result<ExitCode> {
    let metadata = metadata(client)?;
    let shares = shares(&metadata);
    let mut text = format!(
        "{:>6}  {:<27} {:<16}{:>12}{:>10}\n",
        "broker", "address", "rack", "partitions", "leads"
    );
    for broker in &metadata.brokers {
        let share = shares.get(&broker.node_id.0).copied().unwrap_or_default();
        let address = format!("{}:{}", safe(&broker.host), broker.port);
        let rack = safe(broker.rack.as_deref().unwrap_or("-"));
        let (id, Share { partitions, led }) = (broker.node_id.0, share);
        let _ = writeln!(
            text,
            "{id:>6}  {address:<27} {rack:<16}{partitions:>12}{led:>10}"
        );
    }
    // A closed pipe (`| head`) is no error.
    let _ = io::stdout().write_all(text.as_bytes());
    Ok(ExitCode::SUCCESS)
}

/// Brokers other than these, but for those that say that they are drained or cordoned.
fn takers(
    client: &AdminClient,
    metadata: &MetadataResponse,
    brokers: &[NodeId],
) -> BTreeSet<BrokerId> {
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
        let address = format!("{}:{}", other.host, other.port);
        // Who has just gone is in no later answer to a metadata request.
        let results = client
            .call_broker(&address, DESCRIBE_CONFIGS_VERSIONS, &request)
            .map(|answer| answer.results);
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
    client: &AdminClient,
    brokers: &[NodeId],
    wait: bool,
    all_or_nothing: bool,
) -> Result<ExitCode> {
    if all_or_nothing {
        let cluster = cluster(client)?;
        let takers = takers(client, &cluster.metadata, brokers);
        if let Some((count, replicas, example)) = stuck(&cluster, brokers, &takers) {
            eprintln!(
                "ottla: {} cannot move: without {}, too few brokers accept replicas ({example} needs {replicas}). \
                 Nothing was changed",
                replicas::partitions(count),
                names(brokers)
            );
            return Ok(ExitCode::FAILURE);
        }
    }
    // All of them at once: what leaves one must not go to another.
    let mut unregistered = mark(client, brokers, "true")?;
    if !wait {
        return Ok(ExitCode::SUCCESS);
    }
    let mut told = BTreeMap::new();
    let mut told_blocked = BTreeSet::new();
    loop {
        let cluster = cluster_with_retries(client)?;
        // A broker that has started meanwhile would receive replicas.
        let started = unregistered.extract_if(.., |id| cluster.is_running(*id));
        let started: Vec<_> = started.collect();
        unregistered.extend(mark(client, &started, "true")?);
        let shares = shares(&cluster.metadata);
        let share = |id: &NodeId| shares.get(id).copied().unwrap_or_default();
        for broker in brokers {
            let Share { partitions, led } = share(broker);
            if told.insert(*broker, share(broker)) != Some(share(broker)) {
                let held = replicas::partitions(partitions);
                eprintln!("broker {broker} has {held}, and leads {led}");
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
        let offline = [without_majority, with_offline_target].map(|why| why(&cluster, brokers));
        let offline = offline.iter().flatten().map(String::as_str);
        for line in cluster.blocked.lines().chain(offline) {
            // The sizes after the colon change all the time.
            if told_blocked.insert(line.split(':').next().map(str::to_owned)) {
                note(line);
            }
        }
        let takers = takers(client, &cluster.metadata, brokers);
        if !can_transfer(&cluster, brokers, &takers)
            && let Some((count, replicas, example)) = stuck(&cluster, brokers, &takers)
        {
            eprintln!(
                "ottla: {} cannot move: too few other brokers accept replicas ({example} needs {replicas}). Start, \
                 undrain or uncordon a broker; the drain then continues",
                replicas::partitions(count)
            );
            return Ok(ExitCode::FAILURE);
        }
        std::thread::sleep(Duration::from_millis(ADMIN_LOOK_MS));
    }
}

fn undrain(client: &AdminClient, brokers: &[NodeId]) -> Result<ExitCode> {
    // Its server.properties may say that it is to be drained.
    mark(client, brokers, "false")?;
    Ok(ExitCode::SUCCESS)
}

/// Sets [`DRAIN`] of each broker. Returns those that are not registered, which have no configs to set. The controller
/// gives them no replicas, and moves away any that they have.
fn mark(client: &AdminClient, brokers: &[NodeId], value: &'static str) -> Result<Vec<NodeId>> {
    use ResponseError::{BrokerNotAvailable, InvalidRequest};
    let mut unregistered = Vec::new();
    for broker in brokers {
        match set_drain(client, *broker, Some(value)) {
            Err(error) if matches!(error.code(), Some(InvalidRequest | BrokerNotAvailable)) => {
                eprintln!("broker {broker} is not registered");
                unregistered.push(*broker);
            }
            marked => marked?,
        }
    }
    Ok(unregistered)
}

fn forget(client: &AdminClient, brokers: &[NodeId]) -> Result<ExitCode> {
    let mut told = false;
    let metadata = loop {
        let cluster = cluster_with_retries(client)?;
        let runs = |id: &NodeId| cluster.is_running(*id);
        let running: Vec<_> = brokers.iter().copied().filter(runs).collect();
        if running.is_empty() {
            break cluster.metadata;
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
            let held = replicas::partitions(*partitions);
            eprintln!(
                "ottla: broker {broker} has {held}: run `ottla broker drain {broker}` first. It can stay \
                 stopped if they have a majority without it"
            );
            return Ok(ExitCode::FAILURE);
        }
    }
    for broker in brokers {
        // The mark is for the one that goes, not for the next one with its id. Who is not registered has none.
        let request = UnregisterBrokerRequest::default().with_broker_id(BrokerId(*broker));
        let unmarked = set_drain(client, *broker, None);
        let answer = client.call(UNREGISTER_VERSIONS, &request)?;
        if answer.error_code != ResponseError::BrokerIdNotRegistered.code() {
            let action = format!("unregister broker {broker}");
            check(&action, answer.error_code, answer.error_message)?;
            unmarked?;
        }
        println!("broker {broker} is forgotten");
    }
    Ok(ExitCode::SUCCESS)
}

/// Like [`cluster`], but retries with backoff: brokers may restart while a command waits.
fn cluster_with_retries(client: &AdminClient) -> Result<Cluster> {
    let ms = Duration::from_millis;
    let mut backoff = Backoff::new(ms(ADMIN_LOOK_MS), ms(ADMIN_BACKOFF_MAX_MS));
    let mut waited = Duration::ZERO;
    loop {
        match cluster(client) {
            Err(error) if error.is_retriable() && waited < ms(ADMIN_BACKOFF_TOTAL_MS) => {}
            done => return done,
        }
        let delay = backoff.next_delay();
        std::thread::sleep(delay);
        waited += delay;
    }
}

fn cluster(client: &AdminClient) -> Result<Cluster> {
    // Before and after, so that no move begins or ends unseen.
    let mut cluster = Cluster::default();
    add_moves(client, &mut cluster)?;
    cluster.metadata = metadata(client)?;
    add_moves(client, &mut cluster)?;
    Ok(cluster)
}

fn add_moves(client: &AdminClient, cluster: &mut Cluster) -> Result<()> {
    let all = ListPartitionReassignmentsRequest::default().with_topics(None);
    let answer = client.call(REASSIGNMENTS_VERSIONS, &all)?;
    check(
        "list the reassignments",
        answer.error_code,
        answer.error_message.clone(),
    )?;
    cluster.blocked = answer.error_message.unwrap_or_default();
    for topic in answer.topics {
        for partition in topic.partitions {
            let name = (topic.name.clone(), partition.partition_index);
            cluster.moves.insert(name, partition);
        }
    }
    Ok(())
}

fn metadata(client: &AdminClient) -> Result<MetadataResponse> {
    let everything = MetadataRequest::default()
        .with_topics(None)
        .with_allow_auto_topic_creation(false);
    client.call(METADATA_VERSIONS, &everything)
}

fn set_drain(client: &AdminClient, broker: NodeId, value: Option<&'static str>) -> Result<()> {
    let config = AlterableConfig::default()
        .with_name(StrBytes::from_static_str(DRAIN))
        .with_config_operation(if value.is_some() { SET } else { DELETE })
        .with_value(value.map(StrBytes::from_static_str));
    let resource = AlterConfigsResource::default()
        .with_resource_type(BROKER)
        .with_resource_name(StrBytes::from_string(broker.to_string()))
        .with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let answer = client.call(ALTER_CONFIGS_VERSIONS, &request)?;
    let mut altered = answer.responses.into_iter();
    let action = format!("change {DRAIN} of broker {broker}");
    altered.try_for_each(|altered| check(&action, altered.error_code, altered.error_message))
}
