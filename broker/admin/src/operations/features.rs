//! Feature levels (KIP-584).

use std::collections::BTreeMap;

use kafka_protocol::messages::update_features_request::FeatureUpdateKey;
use kafka_protocol::messages::{ApiVersionsRequest, UpdateFeaturesRequest};
use ottla_proto::metadata::TIERED_STORAGE_VERSION;
use serde::Serialize;

use super::{BROKER_TIMEOUT_MS, text};
use crate::{Cluster, Error, Result, check, retry, topics};

/// Raised only if named. The first changes how Kafka's controllers must be configured. The second activates topic
/// configs that earlier releases stored without effect.
const OPT_IN: [&str; 2] = ["kraft.version", TIERED_STORAGE_VERSION];

#[derive(Debug, Serialize)]
pub struct Feature {
    pub name: String,
    /// The cluster's level. At 0 the feature is off.
    pub level: i16,
    /// What the broker that responded supports.
    pub min_level: i16,
    pub max_level: i16,
}

#[derive(Debug, Serialize)]
pub struct Upgrade {
    pub feature: String,
    pub current_level: i16,
    pub new_level: i16,
}

/// Ordered by name.
pub async fn list(cluster: &Cluster) -> Result<Vec<Feature>> {
    let request = ApiVersionsRequest::default()
        .with_client_software_name(text("ottla"))
        .with_client_software_version(text(env!("CARGO_PKG_VERSION")));
    let response = retry(|| cluster.call_any(3..=4, &request)).await?;
    check("list the features", response.error_code, None)?;
    let mut features = Vec::new();
    for supported in &response.supported_features {
        let mut finalized = response.finalized_features.iter();
        let finalized = finalized.find(|feature| feature.name == supported.name);
        features.push(Feature {
            name: supported.name.to_string(),
            level: finalized.map_or(0, |feature| feature.max_version_level),
            min_level: supported.min_version,
            max_level: supported.max_version,
        });
    }
    features.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(features)
}

/// The changes that reach `levels`, or else the highest levels. The controller has checked them.
pub async fn plan(cluster: &Cluster, levels: &BTreeMap<String, i16>) -> Result<Vec<Upgrade>> {
    let features = list(cluster).await?;
    let is_unknown = |name: &&String| features.iter().all(|feature| feature.name != **name);
    if let Some(name) = levels.keys().find(is_unknown) {
        return Err(Error::not_found(format!(
            "the cluster has no feature {name}. `ottla feature list` shows the features"
        )));
    }
    let mut upgrades = Vec::new();
    for feature in features {
        let new_level = target_level(&feature, levels);
        let Feature { name, level, .. } = feature;
        if new_level < level {
            return Err(Error::invalid(format!(
                "{name} is at level {level}, and an upgrade cannot lower it"
            )));
        }
        if new_level > level {
            upgrades.push(Upgrade {
                feature: name,
                current_level: level,
                new_level,
            });
        }
    }
    if !upgrades.is_empty() {
        update(cluster, &upgrades, true).await?;
    }
    Ok(upgrades)
}

fn target_level(feature: &Feature, levels: &BTreeMap<String, i16>) -> i16 {
    match levels.get(&feature.name) {
        Some(wanted) => *wanted,
        None if levels.is_empty() && !OPT_IN.contains(&feature.name.as_str()) => {
            feature.max_level.max(feature.level)
        }
        None => feature.level,
    }
}

pub async fn apply(cluster: &Cluster, upgrades: &[Upgrade]) -> Result<()> {
    update(cluster, upgrades, false).await?;
    topics::wait_until(|| async {
        let features = list(cluster).await?;
        Ok(upgrades.iter().all(|upgrade| {
            let mut features = features.iter();
            features.any(|f| f.name == upgrade.feature && f.level >= upgrade.new_level)
        }))
    })
    .await;
    Ok(())
}

async fn update(cluster: &Cluster, upgrades: &[Upgrade], validate_only: bool) -> Result<()> {
    const UPGRADE: i8 = 1;
    let updates = upgrades.iter().map(|upgrade| {
        FeatureUpdateKey::default()
            .with_feature(text(&upgrade.feature))
            .with_max_version_level(upgrade.new_level)
            .with_upgrade_type(UPGRADE)
    });
    let request = UpdateFeaturesRequest::default()
        .with_timeout_ms(BROKER_TIMEOUT_MS)
        .with_feature_updates(updates.collect())
        .with_validate_only(validate_only);
    retry(|| async {
        let response = cluster.call_controller(1..=1, &request).await?;
        check("upgrade", response.error_code, response.error_message)?;
        for result in response.results {
            let action = format!("upgrade {}", result.feature);
            check(&action, result.error_code, result.error_message)?;
        }
        Ok(())
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tiered_storage_is_raised_only_if_it_is_named() {
        let off = |name: &str| Feature {
            name: name.to_owned(),
            level: 0,
            min_level: 0,
            max_level: 1,
        };
        let (tiered, other) = (off(TIERED_STORAGE_VERSION), off("group.version"));
        let targets = |levels| [&tiered, &other].map(|feature| target_level(feature, &levels));
        assert_eq!(targets(BTreeMap::new()), [0, 1]);
        assert_eq!(targets(BTreeMap::from([(tiered.name.clone(), 1)])), [1, 0]);
    }
}
