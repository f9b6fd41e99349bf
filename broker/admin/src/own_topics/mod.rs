//! Recognises the topics in which brokers, registries, workers and rules keep their state, and guards them.
//!
//! Most are known by their names. The topics of a registry or a worker can have any name, but are compacted, so a
//! compacted topic is judged by its oldest records. Its name counts only if it has none that the user may read.

mod content;

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::DescribeConfigsRequest;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use ottla_client::metadata_request;
use serde::Serialize;

use crate::metadata::{Metadata, check_topic_name};
use crate::topics::{self, Alteration, TopicDescription, TopicList};
use crate::{Cluster, Error, Result, retry};

const SCHEMAS: &str = "the schemas of a schema registry";
const CONNECTORS: &str = "the connectors of Connect workers";
const OFFSETS: &str = "the source offsets of Connect workers";
const STATUSES: &str = "the task states of Connect workers";
/// Bits in a set of authorized operations.
const READ: i32 = 1 << 3;
const DESCRIBE_CONFIGS: i32 = 1 << 10;
const TOPIC_RESOURCE: i8 = 2;
const BROKER_RESOURCE: i8 = 4;

#[derive(Default)]
struct OwnTopics {
    purposes: BTreeMap<String, &'static str>,
    /// Why topics could not be examined.
    errors: BTreeMap<String, Error>,
}

/// A listing or a description of topics, with the purposes of the internal ones.
#[derive(Debug, Serialize)]
pub struct Marked<T> {
    #[serde(flatten)]
    pub value: T,
    /// What each of them holds, such as "the state of a SQL rule".
    pub purposes: BTreeMap<String, &'static str>,
}

/// [`topics::list`], in which Ottla's own topics are internal too.
pub async fn list(cluster: &Cluster) -> Result<Marked<TopicList>> {
    let (list, own) = tokio::join!(topics::list(cluster), find(cluster, None));
    let mut list = list?;
    let own = list.warnings.keep(own).unwrap_or_default();
    for topic in &mut list.topics {
        topic.internal |= own.purposes.contains_key(&topic.name);
    }
    Ok(Marked {
        value: list,
        purposes: own.purposes,
    })
}

/// [`topics::describe`], in which Ottla's own topics are internal too.
pub async fn describe(cluster: &Cluster, name: &str) -> Result<Marked<TopicDescription>> {
    let names = [name];
    let (topic, own) = tokio::join!(topics::describe(cluster, name), find(cluster, Some(&names)));
    let mut topic = topic?;
    let own = topic.warnings.keep(own).unwrap_or_default();
    topic.summary.internal |= own.purposes.contains_key(name);
    Ok(Marked {
        value: topic,
        purposes: own.purposes,
    })
}

/// Examines the named topics, or else all.
async fn find(cluster: &Cluster, names: Option<&[&str]>) -> Result<OwnTopics> {
    for name in names.unwrap_or_default() {
        check_topic_name(name)?;
    }
    let request = metadata_request(names).with_include_topic_authorized_operations(true);
    let response = retry(|| async { Ok(cluster.0.metadata(8..=12, &request).await?.0) }).await?;
    // Asking without the right would fill the audit log with denials.
    let mut rights = BTreeMap::new();
    for topic in &response.topics {
        let name = topic.name.clone().unwrap_or_default().to_string();
        rights.insert(name, topic.topic_authorized_operations);
    }
    let may = |name: &str, right: i32| rights.get(name).is_some_and(|bits| bits & right != 0);
    let metadata = Metadata::from(response);
    let mut own = OwnTopics::default();
    let (mut describable, mut undecided) = (Vec::new(), Vec::new());
    for (name, topic) in &metadata.topics {
        match by_name(name, topic.internal) {
            Some(purpose) => drop(own.purposes.insert(name.clone(), purpose)),
            None if may(name, DESCRIBE_CONFIGS) => describable.push(name.clone()),
            None => undecided.push(name.clone()),
        }
    }
    let mut readable = Vec::new();
    for name in compacted(cluster, describable).await? {
        match may(&name, READ) {
            true => readable.push(name),
            false => undecided.push(name),
        }
    }
    for (name, verdict) in content::examine(cluster, &metadata, readable).await {
        match verdict {
            Ok(content::Verdict::Own(purpose)) => drop(own.purposes.insert(name, purpose)),
            Ok(content::Verdict::Other) => {}
            Ok(content::Verdict::NoRecords) => undecided.push(name),
            Err(error) => {
                own.errors.insert(name.clone(), error);
                undecided.push(name);
            }
        }
    }
    if !undecided.is_empty() {
        let protected = protected(cluster, &metadata).await;
        for name in undecided {
            let listed = protected
                .contains(&name)
                .then_some("the state of a registry or a worker");
            if let Some(purpose) = by_usual_name(&name).or(listed) {
                own.purposes.insert(name, purpose);
            }
        }
    }
    Ok(own)
}

/// Fails if the topic is one of Ottla's own, or may be. `action` is a phrase such as "delete".
pub async fn guard(cluster: &Cluster, name: &str, action: &str) -> Result<()> {
    let own = find(cluster, Some(&[name])).await?;
    let remedy = "The command line does it with --force";
    match (own.purposes.get(name), own.errors.get(name)) {
        (Some(purpose), _) => Err(Error::invalid(format!(
            "cannot {action} topic {name}: it holds {purpose}. {remedy}"
        ))),
        (None, Some(error)) => Err(Error::new(
            error.kind,
            format!("cannot tell whether topic {name} holds Ottla's own state: {error}. {remedy}"),
        )),
        (None, None) => Ok(()),
    }
}

/// Like [`guard`], for the alterations that can lose state: more partitions, or another retention.
pub async fn guard_alteration(cluster: &Cluster, name: &str, change: &Alteration) -> Result<()> {
    let deletes = |key: &String| match key.as_str() {
        "cleanup.policy" => change.set.get(key).is_none_or(|policy| policy != "compact"),
        "retention.ms" | "retention.bytes" => change.set.get(key).is_none_or(|limit| limit != "-1"),
        _ => false,
    };
    let changes_retention = change.set.keys().chain(&change.unset).any(deletes);
    match (changes_retention, change.partitions) {
        (true, _) => guard(cluster, name, "change the retention of").await,
        (false, Some(_)) => guard(cluster, name, "add partitions to").await,
        (false, None) => Ok(()),
    }
}

fn by_name(name: &str, is_internal: bool) -> Option<&'static str> {
    let of_rule = |suffix| name.starts_with("connect-") && name.ends_with(suffix);
    Some(match name {
        ottla_proto::metadata::AUDIT_TOPIC => "the security audit log",
        _ if is_internal => "the brokers' own state",
        "_schemas" => SCHEMAS,
        "connect-configs" | "ottla-connect-config" => CONNECTORS,
        "connect-offsets" | "ottla-connect-offset" => OFFSETS,
        "connect-status" | "ottla-connect-status" => STATUSES,
        "_ottla_audit_checkpoints" => "the checkpoints of audited archives",
        _ if of_rule("-changelog") => "the state of a SQL rule",
        _ if of_rule("-repartition") => "the unprocessed events of a SQL rule",
        _ => return None,
    })
}

/// For names such as `connect-cluster-offsets`.
fn by_usual_name(name: &str) -> Option<&'static str> {
    let mut words = name.split(['-', '_', '.']);
    let purpose = match words.next_back()? {
        "config" | "configs" => CONNECTORS,
        "offset" | "offsets" => OFFSETS,
        "status" | "statuses" => STATUSES,
        _ => return None,
    };
    words.any(|word| word == "connect").then_some(purpose)
}

fn request(kind: i8, names: Vec<String>, key: &'static str) -> DescribeConfigsRequest {
    let resources = names.into_iter().map(|name| {
        DescribeConfigsResource::default()
            .with_resource_type(kind)
            .with_resource_name(name.into())
            .with_configuration_keys(Some(vec![key.into()]))
    });
    DescribeConfigsRequest::default().with_resources(resources.collect())
}

async fn compacted(cluster: &Cluster, names: Vec<String>) -> Result<Vec<String>> {
    let mut compacted = Vec::new();
    if names.is_empty() {
        return Ok(compacted);
    }
    let request = request(TOPIC_RESOURCE, names, "cleanup.policy");
    for result in retry(|| cluster.call_any(1..=4, &request)).await?.results {
        let mut policies = result.configs.iter().flat_map(|config| &config.value);
        if policies.any(|policy| policy.contains("compact")) {
            compacted.push(result.resource_name.to_string());
        }
    }
    Ok(compacted)
}

/// The brokers' `ottla.protected.topics`, which include the topics of their own roles.
async fn protected(cluster: &Cluster, metadata: &Metadata) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    if cluster.may_describe().await != Ok(true) {
        return names;
    }
    let mut calls = Vec::new();
    for broker in &metadata.brokers {
        let id = vec![broker.id.to_string()];
        let request = request(BROKER_RESOURCE, id, "ottla.protected.topics");
        calls.push(async move { cluster.call_briefly(&broker.address, 1..=4, &request).await });
    }
    let responses = futures_util::future::join_all(calls).await;
    for result in responses.into_iter().flatten().flat_map(|r| r.results) {
        for list in result.configs.iter().flat_map(|config| &config.value) {
            names.extend(list.split(',').map(|name| name.trim().to_owned()));
        }
    }
    names
}
