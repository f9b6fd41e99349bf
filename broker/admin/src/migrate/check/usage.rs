//! Finds the Kafka features that a cluster uses and that Ottla lacks, and the state that MirrorMaker does not copy.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::ResponseError;
use kafka_protocol::messages::{
    ApiVersionsRequest, DescribeClientQuotasRequest, DescribeUserScramCredentialsRequest,
};

use crate::migrate::cluster::{Cluster, Failure, text};
use crate::migrate::groups::Groups;
use crate::migrate::report::{Finding, counted};

/// `kafka-protocol` has no name for this key.
const STREAMS_GROUP_HEARTBEAT: i16 = 88;

/// Each group type, its feature flag, the API that its members need, and the way out.
const GROUP_TYPES: [(&str, &str, i16, &str); 1] = [(
    "streams",
    "streams.version",
    STREAMS_GROUP_HEARTBEAT,
    "Set group.protocol=classic in the Kafka Streams applications.",
)];

pub fn group_types(groups: &Groups, served: &[i16]) -> Vec<Finding> {
    let mut by_kind: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (name, group) in groups
        .all
        .iter()
        .filter(|(_, g)| !["classic", "consumer"].contains(&&*g.kind))
    {
        by_kind.entry(&group.kind).or_default().push(name.clone());
    }
    let finding = |(kind, names): (&str, Vec<String>)| {
        if kind == "share" {
            let action = "MirrorMaker copies no start offsets either. Let these groups finish their records first, or set \
                those on Ottla with `ottla group seek`. Otherwise they start at share.auto.offset.reset.";
            let message = "delivery counts, and acknowledgements above a share group's start offset, are not copied";
            let finding = Finding::difference("share_state", message);
            return Some(finding.action(action).names("groups", names));
        }
        let action = match GROUP_TYPES.iter().find(|known| known.0 == kind) {
            Some((_, _, key, _)) if served.contains(key) => {
                let action = "MirrorMaker does not copy them. Run these applications with group.protocol=classic until they \
                    have moved to Ottla.";
                let finding = Finding::difference(
                    "streams_offsets",
                    "streams groups need their offsets on Ottla",
                );
                return Some(finding.action(action).names("groups", names));
            }
            Some((.., action)) => *action,
            None => "Keep these applications on Kafka.",
        };
        let message = format!("Ottla does not support groups of type {kind}");
        let finding = Finding::difference("group_type", message).action(action);
        Some(finding.with("type", kind).names("groups", names))
    };
    by_kind.into_iter().filter_map(finding).collect()
}

pub async fn of_cluster(source: &Cluster, served: &[i16]) -> Vec<Finding> {
    let (describe, configs) = ("Describe on the cluster", "DescribeConfigs on the cluster");
    let results = [
        ("acls", "the ACLs", describe, acls(source).await),
        (
            "scram_users",
            "the SCRAM users",
            describe,
            scram_users(source).await,
        ),
        ("quotas", "the quotas", configs, quotas(source).await),
        (
            "features",
            "the feature levels",
            describe,
            features(source, served).await,
        ),
    ];
    let mut findings = Vec::new();
    for (kind, what, permission, result) in results {
        findings.extend(
            result
                .unwrap_or_else(|failure| Some(Finding::failed(kind, what, &failure, permission))),
        );
    }
    findings
}

type Found = Result<Option<Finding>, Failure>;

/// The finding, if there are any names.
fn if_any(finding: Finding, label: &str, names: BTreeSet<String>) -> Found {
    Ok((!names.is_empty()).then(|| finding.names(label, names.into_iter().collect())))
}

async fn acls(source: &Cluster) -> Found {
    let request = crate::acls::list_request();
    let response = source.ask(1..=1, &request, |response| match response.error_code {
        code if code == ResponseError::SecurityDisabled.code() => 0,
        code => code,
    });
    let resources = response.await?.resources;
    let acls = || resources.iter().flat_map(|resource| &resource.acls);
    let message = format!(
        "the source has {}, which Ottla needs too",
        counted(acls().count() as u64, "ACL")
    );
    let finding = Finding::difference("acls", message)
        .action("Turn on the authorizer, and create them with `ottla acl create` or `ottla access apply`; see docs/operate/migrate.md.");
    if_any(
        finding,
        "principals",
        acls().map(|acl| acl.principal.to_string()).collect(),
    )
}

async fn scram_users(source: &Cluster) -> Found {
    // Both an empty list and null mean all users. With null, a user without permission gets no response from Kafka.
    let request = DescribeUserScramCredentialsRequest::default().with_users(Some(Vec::new()));
    let response = source.ask(0..=0, &request, |r| r.error_code).await?;
    let users = response.results.iter().map(|each| each.user.to_string());
    let finding = Finding::difference("scram_users", "SCRAM passwords cannot be read from the source").action(
        "Create these users on Ottla with the same passwords, with `ottla user create` or `ottla access apply`.",
    );
    if_any(finding, "users", users.collect())
}

async fn quotas(source: &Cluster) -> Found {
    let request = DescribeClientQuotasRequest::default();
    let response = source.ask(0..=0, &request, |r| r.error_code).await?;
    let mut entities = BTreeSet::new();
    for entry in response.entries.iter().flatten() {
        let parts = entry.entity.iter().map(|part| {
            let name = part.entity_name.as_deref().unwrap_or("<default>");
            format!("{}={name}", part.entity_type)
        });
        entities.insert(parts.collect::<Vec<_>>().join("/"));
    }
    let finding = Finding::difference(
        "quotas",
        "the source has client quotas, which Ottla needs too",
    )
    .action("Set them on Ottla with `ottla quota alter`.");
    if_any(finding, "entities", entities)
}

/// Kafka 4 enables these whether or not a client uses them, so they are only a note.
async fn features(source: &Cluster, served: &[i16]) -> Found {
    let request = ApiVersionsRequest::default()
        .with_client_software_name(text("ottla"))
        .with_client_software_version(text(env!("CARGO_PKG_VERSION")));
    let response = source.ask(3..=3, &request, |r| r.error_code).await?;
    let of_groups = GROUP_TYPES.iter().map(|(_, name, key, _)| (*name, *key));
    let needs: BTreeMap<&str, i16> = of_groups.collect();
    let mut lacking = BTreeSet::new();
    for feature in response.finalized_features {
        let (name, level) = (feature.name.as_str(), feature.max_version_level);
        if level > 0 && needs.get(name).is_some_and(|key| !served.contains(key)) {
            lacking.insert(format!("{name}={level}"));
        }
    }
    let message = "the source offers features that Ottla lacks; clients that use them are listed as differences";
    if_any(Finding::note("features", message), "features", lacking)
}
