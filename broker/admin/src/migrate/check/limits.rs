//! Compares a cluster's size with the limits of docs/reference/limits.md.

use std::collections::BTreeMap;

use ottla_base::progress::size;
use ottla_proto::config::definitions::broker;
use ottla_proto::limits::{
    GROUP_MEMBERS, PARTITIONS_PER_BROKER, PARTITIONS_PER_CLUSTER, PARTITIONS_PER_REQUEST,
    PARTITIONS_PER_SMALL_CLUSTER, PARTITIONS_PER_TOPIC,
};

use crate::migrate::cluster::Cluster;
use crate::migrate::groups::Groups;
use crate::migrate::report::Finding;
use crate::migrate::topics::{Listing, Settings, Topic, value};

/// The figures of the `group_memory` limit: a sixteenth of the largest default budget, and the cost of a group with
/// one member and of an offset.
const GROUP_SHARE: u64 = 16;
const DEFAULT_BUDGET_BYTES: u64 = 2 << 30;
const GROUP_BYTES: u64 = 3584;
const OFFSET_BYTES: u64 = 112;

fn limit(name: &str, message: String, action: impl Into<String>) -> Finding {
    Finding::difference("limit", message)
        .with("limit", name)
        .action(action)
}

pub fn of_topics(
    listing: &Listing,
    names: &[&str],
    settings: &BTreeMap<String, Settings>,
) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut add = |finding: Finding, applies: &dyn Fn(&str, &Topic) -> bool| {
        let names = names
            .iter()
            .filter(|name| applies(name, &listing.topics[**name]));
        let names: Vec<String> = names.map(|name| name.to_string()).collect();
        findings.extend((!names.is_empty()).then(|| finding.names("topics", names)));
    };
    add(
        limit(
            "replication_factor",
            format!("a topic can have at most {GROUP_MEMBERS} replicas"),
            "Set MirrorMaker's replication.factor to 3 or 5.",
        ),
        &|_, topic| topic.replicas > GROUP_MEMBERS,
    );
    let message = "a write needs a majority of the replicas, so 2 replicas tolerate no failure and 4 tolerate one";
    add(
        Finding::difference("replication_factor", message)
            .action("Set MirrorMaker's replication.factor to 3 or 5."),
        &|_, topic| [2, 4].contains(&topic.replicas),
    );
    add(
        limit(
            "partitions_per_topic",
            format!("a topic can have at most {PARTITIONS_PER_TOPIC} partitions"),
            "Split the topic.",
        ),
        &|_, topic| topic.partitions as usize > PARTITIONS_PER_TOPIC,
    );
    add(
        limit(
            "partitions_per_request",
            format!("one request can create at most {PARTITIONS_PER_REQUEST} partitions"),
            "Create the topic yourself before you copy, and add its partitions in steps.",
        ),
        &|_, topic| topic.partitions as usize > PARTITIONS_PER_REQUEST,
    );
    let request_max = broker::find("socket.request.max.bytes").and_then(|def| def.default);
    let number = |text: Option<&str>| text.and_then(|text| text.parse::<u64>().ok());
    add(
        limit(
            "request_size",
            "max.message.bytes exceeds the largest request that Ottla accepts by default".into(),
            "If records are that large, raise socket.request.max.bytes and ottla.memory.bytes.",
        ),
        &|name, _| {
            number(
                settings
                    .get(name)
                    .and_then(|s| value(s, "max.message.bytes")),
            ) > number(request_max)
        },
    );
    let total: usize = names
        .iter()
        .map(|name| listing.topics[*name].partitions as usize)
        .sum();
    if total > PARTITIONS_PER_SMALL_CLUSTER {
        let action = match total > PARTITIONS_PER_CLUSTER {
            true => {
                format!("Migrate to several clusters: one holds at most {PARTITIONS_PER_CLUSTER}.")
            }
            false => format!(
                "Start at least {} brokers.",
                total.div_ceil(PARTITIONS_PER_BROKER)
            ),
        };
        let message = format!(
            "the source has {total} partitions, and Ottla holds {PARTITIONS_PER_BROKER} per broker"
        );
        findings.push(limit("partitions_per_cluster", message, action));
    }
    findings
}

/// Groups with members stay in memory. Assumes as many brokers as the source has.
pub async fn of_groups(source: &Cluster, groups: &Groups) -> Option<Finding> {
    let active = groups.committed(source, |_, group| {
        group.has_members && group.kind != "share"
    });
    let mut bytes = 0;
    for committed in active.await.values() {
        match committed {
            Ok(offsets) => bytes += GROUP_BYTES + OFFSET_BYTES * offsets.len() as u64,
            Err(failure) => {
                let permission = "Describe on all groups (*)";
                return Some(Finding::failed(
                    "limit",
                    "the groups' offsets",
                    failure,
                    permission,
                ));
            }
        }
    }
    let budget = bytes * GROUP_SHARE / source.brokers().len().max(1) as u64;
    (budget > DEFAULT_BUDGET_BYTES).then(|| {
        let message = format!("the active groups need at least {} of memory", size(bytes));
        let action = format!(
            "Set ottla.memory.bytes above {budget}, or start more brokers than the source has."
        );
        limit("group_memory", message, action)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_exceeded_limits_are_reported() {
        let kinds = |shapes: &[(i32, usize)]| {
            let topic = |(index, &(partitions, replicas)): (usize, &(i32, usize))| {
                (
                    index.to_string(),
                    Topic {
                        partitions,
                        replicas,
                        ..Topic::default()
                    },
                )
            };
            let listing = Listing {
                cluster_id: None,
                topics: shapes.iter().enumerate().map(topic).collect(),
                may_hide_topics: false,
                may_describe_cluster: true,
            };
            let names: Vec<&str> = listing.topics.keys().map(String::as_str).collect();
            let found = of_topics(&listing, &names, &BTreeMap::new());
            let name = |f: &Finding| {
                f.details
                    .get("limit")
                    .map_or("even".into(), |l| l.to_string())
            };
            found.iter().map(name).collect::<String>()
        };
        assert_eq!(kinds(&[(10_000, 5), (1, 3), (1, 1)]), "");
        assert_eq!(kinds(&[(1, 2)]), "even");
        assert_eq!(kinds(&[(1, 6)]), r#""replication_factor""#);
        assert_eq!(
            kinds(&[(50_001, 3)]),
            r#""partitions_per_topic""partitions_per_request""#
        );
        assert_eq!(kinds(&[(10_000, 3); 21]), r#""partitions_per_cluster""#);
    }
}
