//! UpdateFeatures (KIP-584, KIP-778): which level of each feature the cluster runs at.
use std::collections::{BTreeMap, BTreeSet};

use ottla_proto::ids::NodeId;
use ottla_proto::metadata::{
    FeatureRange, GROUP_VERSION, Image, METADATA_VERSION, MetadataRecord, OTTLA_VERSION,
    SHARE_VERSION, STREAMS_VERSION, SUPPORTED_FEATURES, TIERED_STORAGE_VERSION,
    TRANSACTION_VERSION, records,
};
use thiserror::Error;

use crate::Decision;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UpdateFeatures {
    pub updates: Vec<FeatureUpdate>,
    pub validate_only: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FeatureUpdate {
    pub feature: String,
    /// 0 turns the feature off.
    pub level: i16,
    pub allow_downgrade: bool,
}

/// For each voter and registered broker: the name, lowest and highest level of each feature that it supports, or why
/// it did not report them.
pub type NodeFeatures = BTreeMap<NodeId, Result<Vec<(String, i16, i16)>, String>>;

/// The updates are made together: the first that cannot be fails them all.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum FeatureError {
    /// INVALID_UPDATE_VERSION
    #[error("Invalid update version {level} for feature {feature}. {reason}")]
    Level {
        feature: String,
        level: i16,
        reason: String,
    },
    /// INVALID_REQUEST
    #[error("The request names feature {0} more than once")]
    Duplicate(String),
}

/// The record that sets a feature's level.
pub(crate) fn record(name: &str, level: i16) -> MetadataRecord {
    MetadataRecord::Feature(records::Feature {
        name: name.to_owned(),
        level: level.into(),
    })
}

pub fn decide(image: &Image, request: &UpdateFeatures) -> Decision<Result<(), FeatureError>> {
    decide_among(image, request, SUPPORTED_FEATURES)
}

/// As [`decide`], and raises a level only if every node is known to support it.
pub fn decide_for(
    image: &Image,
    request: &UpdateFeatures,
    nodes: &NodeFeatures,
) -> Decision<Result<(), FeatureError>> {
    let decision = decide(image, request);
    if decision.reply.is_err() {
        return decision;
    }
    // A broker may have registered since the nodes were asked.
    let brokers = image.brokers().map(|broker| broker.id);
    let ids: BTreeSet<NodeId> = brokers.chain(nodes.keys().copied()).collect();
    let raised = request.updates.iter();
    for update in raised.filter(|update| update.level > image.feature(&update.feature)) {
        if let Some(reason) = ids.iter().find_map(|id| objection(*id, nodes, update)) {
            let (feature, level) = (update.feature.clone(), update.level);
            return Decision::reply(Err(FeatureError::Level {
                feature,
                level,
                reason,
            }));
        }
    }
    decision
}

/// Why a node prevents an update, if it does.
fn objection(node: NodeId, nodes: &NodeFeatures, update: &FeatureUpdate) -> Option<String> {
    let supports = |(name, min, max): &(String, i16, i16)| {
        *name == update.feature && (*min..=*max).contains(&update.level)
    };
    match nodes.get(&node) {
        Some(Ok(features)) if features.iter().any(supports) => None,
        Some(Ok(_)) => Some(format!(
            "Node {node} does not support this level. Upgrade it first."
        )),
        Some(Err(why)) => Some(format!(
            "Node {node} did not confirm that it supports this level: {why}. Start it with a release that does, or \
             unregister it if it is a broker that was removed."
        )),
        None => Some(format!(
            "Broker {node} registered during this request. Try again."
        )),
    }
}

fn decide_among(
    image: &Image,
    request: &UpdateFeatures,
    supported: &[FeatureRange],
) -> Decision<Result<(), FeatureError>> {
    let mut names = BTreeSet::new();
    for update in &request.updates {
        let checked = match names.insert(&update.feature) {
            true => check(image, update, supported).and(check_dependency(image, request, update)),
            false => Err(FeatureError::Duplicate(update.feature.clone())),
        };
        if checked.is_err() {
            return Decision::reply(checked);
        }
    }
    let changes = request.updates.iter();
    let changes =
        changes.filter(|u| !request.validate_only && image.feature(&u.feature) != u.level);
    Decision {
        records: changes.map(|u| record(&u.feature, u.level)).collect(),
        reply: Ok(()),
    }
}

/// Transactions, the consumer protocol and share groups store records that `ottla.version` 0 forbids. Dead-letter
/// queues, streams groups and tiered storage need its level 2.
fn check_dependency(
    image: &Image,
    request: &UpdateFeatures,
    update: &FeatureUpdate,
) -> Result<(), FeatureError> {
    let requested = request.updates.iter().find(|u| u.feature == OTTLA_VERSION);
    let level = requested.map_or(image.feature(OTTLA_VERSION), |u| u.level);
    let depends = [
        TRANSACTION_VERSION,
        GROUP_VERSION,
        SHARE_VERSION,
        STREAMS_VERSION,
        TIERED_STORAGE_VERSION,
    ]
    .contains(&&*update.feature);
    let needed = match (&*update.feature, update.level) {
        (SHARE_VERSION, 2..) | (STREAMS_VERSION | TIERED_STORAGE_VERSION, _) => 2,
        _ => 1,
    };
    match depends && update.level > 0 && level < needed {
        true => Err(FeatureError::Level {
            feature: update.feature.clone(),
            level: update.level,
            reason: format!("It requires {OTTLA_VERSION} {needed}. Raise that feature first."),
        }),
        false => Ok(()),
    }
}

fn check(
    image: &Image,
    update: &FeatureUpdate,
    supported: &[FeatureRange],
) -> Result<(), FeatureError> {
    let refuse = |reason: String| {
        let (feature, level) = (update.feature.clone(), update.level);
        Err(FeatureError::Level {
            feature,
            level,
            reason,
        })
    };
    let range = supported.iter().find(|range| range.name == update.feature);
    let Some(range) = range else {
        return refuse("This version does not support the feature.".to_owned());
    };
    let off = update.level == 0 && update.feature != METADATA_VERSION;
    if !off && !(range.min_level..=range.max_level).contains(&update.level) {
        return refuse(format!(
            "Levels {} to {} are supported.",
            range.min_level, range.max_level
        ));
    }
    let current = image.feature(&update.feature);
    if update.level < current && [OTTLA_VERSION, TIERED_STORAGE_VERSION].contains(&&*update.feature)
    {
        return refuse(format!(
            "The cluster stores data in the formats of level {current}, which cannot be converted back."
        ));
    }
    if update.level < current && !update.allow_downgrade {
        return refuse(format!(
            "This is a downgrade from level {current}, but the request does not allow downgrades."
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::ClusterImage;

    const RANGES: &[FeatureRange] = &[
        FeatureRange {
            name: METADATA_VERSION,
            min_level: 25,
            max_level: 27,
            bootstrap_level: 25,
        },
        FeatureRange {
            name: "example.version",
            min_level: 1,
            max_level: 1,
            bootstrap_level: 0,
        },
    ];

    fn update(feature: &str, level: i16, allow_downgrade: bool) -> FeatureUpdate {
        FeatureUpdate {
            feature: feature.to_owned(),
            level,
            allow_downgrade,
        }
    }

    #[test]
    fn levels_go_up_and_on_request_down() {
        let mut cluster = ClusterImage::with_brokers(1);
        for (feature, level, downgrade, fine) in [
            (METADATA_VERSION, 26, false, true),
            (METADATA_VERSION, 25, false, false),
            (METADATA_VERSION, 28, false, false),
            (METADATA_VERSION, 0, true, false),
            (METADATA_VERSION, 25, true, true),
            ("example.version", 1, false, true),
            ("example.version", 0, false, false),
            ("example.version", 0, true, true),
            ("streams.version", 1, false, false),
        ] {
            let updates = vec![update(feature, level, downgrade)];
            let request = UpdateFeatures {
                updates,
                validate_only: false,
            };
            let decision = decide_among(&cluster.image(), &request, RANGES);
            let before = cluster.image().feature(feature);
            let result = cluster.apply(decision);
            assert_eq!(result.is_ok(), fine, "{feature} {level}: {result:?}");
            let expected = if fine { level } else { before };
            assert_eq!(cluster.image().feature(feature), expected);
        }
    }

    fn set_ottla_version(image: &Image, level: i16, nodes: &NodeFeatures) -> Result<usize, String> {
        let request = UpdateFeatures {
            updates: vec![update(OTTLA_VERSION, level, true)],
            validate_only: false,
        };
        let Decision { records, reply } = decide_for(image, &request, nodes);
        assert!(reply.is_ok() || records.is_empty());
        reply
            .map(|()| records.len())
            .map_err(|error| error.to_string())
    }

    #[test]
    fn a_level_is_raised_only_when_every_node_supports_it() {
        let mut cluster = ClusterImage::with_brokers(2);
        let level_0 = Decision {
            records: vec![record(OTTLA_VERSION, 0)],
            reply: (),
        };
        cluster.apply(level_0);
        let image = cluster.image();
        let ids: Vec<NodeId> = image
            .brokers()
            .map(|broker| broker.id)
            .chain([100])
            .collect();
        let current = || Ok(crate::brokers::supported_features());
        let all: NodeFeatures = ids.iter().map(|id| (*id, current())).collect();
        assert_eq!(set_ottla_version(&image, 1, &all), Ok(1));

        // The last id is a controller that is not a broker.
        for id in &ids {
            for report in [
                Ok(vec![(OTTLA_VERSION.to_owned(), 0, 0)]),
                Err("timed out".to_owned()),
            ] {
                let mut nodes = all.clone();
                nodes.insert(*id, report);
                let error = set_ottla_version(&image, 1, &nodes).unwrap_err();
                assert!(error.contains(&format!("Node {id} ")), "{error}");
                assert_eq!(
                    set_ottla_version(&image, 0, &nodes),
                    Ok(0),
                    "nothing is raised"
                );
            }
        }
        let mut unasked = all.clone();
        unasked.remove(&ids[0]);
        assert!(set_ottla_version(&image, 1, &unasked).is_err());
    }

    #[test]
    fn ottla_version_is_never_lowered() {
        let mut cluster = ClusterImage::with_brokers(1);
        cluster.apply(Decision {
            records: vec![record(OTTLA_VERSION, 1)],
            reply: (),
        });
        let error = set_ottla_version(&cluster.image(), 0, &NodeFeatures::new()).unwrap_err();
        assert!(error.contains("cannot be converted back"), "{error}");
    }

    #[test]
    fn streams_groups_need_level_2() {
        let mut cluster = ClusterImage::with_brokers(1);
        for level in [1, 2] {
            cluster.apply(Decision {
                records: vec![record(OTTLA_VERSION, level), record(STREAMS_VERSION, 0)],
                reply: (),
            });
            let request = UpdateFeatures {
                updates: vec![update(STREAMS_VERSION, 1, false)],
                validate_only: false,
            };
            let reply = decide(&cluster.image(), &request).reply;
            assert_eq!(reply.is_ok(), level == 2, "{reply:?}");
        }
    }

    #[test]
    fn all_or_none() {
        let cluster = ClusterImage::with_brokers(1);
        let decide = |updates: &[FeatureUpdate], validate_only| {
            let updates = updates.to_vec();
            let request = UpdateFeatures {
                updates,
                validate_only,
            };
            decide_among(&cluster.image(), &request, RANGES)
        };
        let (good, bad) = (update(METADATA_VERSION, 26, false), update("x", 1, false));
        assert!(decide(&[good.clone(), bad], false).records.is_empty());
        let twice = decide(&[good.clone(), good.clone()], false);
        let duplicate = FeatureError::Duplicate(METADATA_VERSION.to_owned());
        assert_eq!(twice, Decision::reply(Err(duplicate)));
        assert_eq!(
            decide(std::slice::from_ref(&good), true),
            Decision::reply(Ok(()))
        );
        assert_eq!(decide(&[good], false).records.len(), 1);
    }
}
