//! Finds out whether the brokers have lost records that a rule has read or written.
//!
//! All offsets of a group are in one partition, so they are consistent with each other after any loss. The state is fitted
//! to them, and they are fitted to the logs.

use std::collections::{BTreeMap, HashMap};

use super::draft::Recovered;
use crate::sql::fault::Fault;
use crate::sql::task::cluster::{EpochEnd, Source, bounds};
use crate::sql::task::formats::epochs::{Anchor, has_skipped_epochs, is_promoted};
use crate::sql::task::formats::marks::Marks;
use crate::sql::task::progress::Progress;
use crate::sql::task::setup::{Setup, hash};
use crate::sql::topics::Topic;

fn topics(setup: &Setup) -> impl Iterator<Item = (usize, &Topic)> {
    let topics = &setup.topics;
    let all = [
        Some(&topics.input),
        topics.repartition.as_ref(),
        topics.changelog.as_ref(),
    ];
    all.into_iter()
        .enumerate()
        .filter_map(|(slot, topic)| Some((slot, topic?)))
}

/// What has happened to a log since its anchor was committed.
#[derive(Clone, Copy, Default)]
pub struct Finding {
    /// In the current leader epoch.
    pub anchor: Option<Anchor>,
    /// The first offset that was read and then lost.
    pub lost_from: Option<i64>,
    pub is_recovered_or_moved: bool,
    pub is_promoted: bool,
}

/// The findings for each partition, in the order of the anchors.
pub fn examine(
    setup: &Setup,
    indexes: &[i32],
    marks: &Marks,
) -> Result<HashMap<i32, [Finding; 3]>, Fault> {
    let mut all: HashMap<i32, [Finding; 3]> = HashMap::new();
    for (
        slot,
        Topic {
            name,
            id,
            partitions,
        },
    ) in topics(setup)
    {
        let topic = hash(&id.as_str().into()) as u32;
        let stored = |index: i32| {
            let mark = marks.mark(index);
            let report = mark.filter(|mark| !mark.has_other_shape(setup))?.report?;
            report.anchors[slot].filter(|anchor| anchor.topic == topic)
        };
        let existing = indexes.iter().filter(|index| *index < partitions);
        let epochs = Vec::from_iter(
            existing.map(|index| (*index, stored(*index).map(|anchor| anchor.epoch))),
        );
        for (index, EpochEnd { current, end }) in setup.cluster.epoch_ends(name, &epochs)? {
            let stored = stored(index);
            all.entry(index).or_default()[slot] = Finding {
                anchor: Some(Anchor {
                    topic,
                    epoch: current,
                    offset: 0,
                }),
                lost_from: stored.filter(|anchor| end < anchor.offset).map(|_| end),
                is_recovered_or_moved: stored
                    .is_some_and(|anchor| has_skipped_epochs(anchor.epoch, current)),
                is_promoted: stored.is_some_and(|anchor| is_promoted(anchor.epoch, current)),
            };
        }
    }
    Ok(all)
}

/// Moves the anchors to the positions that are about to be committed. Fails if a new leader lacks the previous ones.
pub fn advance(
    setup: &Setup,
    source: &dyn Source,
    mut partitions: BTreeMap<i32, &mut Progress>,
) -> Result<(), Fault> {
    for (slot, Topic { name, .. }) in topics(setup).filter(|(slot, _)| *slot < 2) {
        let outdated = source
            .leader_epochs(name)
            .into_iter()
            .filter_map(|(index, read)| {
                let anchor = partitions.get(&index)?.anchors[slot]?;
                (read > anchor.epoch).then_some((index, Some(anchor.epoch)))
            });
        let ends = setup.cluster.epoch_ends(name, &Vec::from_iter(outdated))?;
        for (index, progress) in &mut partitions {
            let offset = [
                progress.position.committed(),
                progress.repartition.next().unwrap_or(0),
            ][slot];
            let Some(anchor) = &mut progress.anchors[slot] else {
                continue;
            };
            if let Some(found) = ends.get(index) {
                if found.end < anchor.offset || has_skipped_epochs(anchor.epoch, found.current) {
                    return Err(Fault::Retry(format!(
                        "{name}-{index} was truncated or moved"
                    )));
                }
                anchor.epoch = found.current;
            }
            anchor.offset = offset;
        }
    }
    Ok(())
}

/// Takes the offsets that no checkpoint has from the group, and checks that all records after them exist.
pub fn find_repartition_offsets(
    setup: &Setup,
    topic: &str,
    partitions: &mut BTreeMap<i32, Recovered>,
    is_recovering: bool,
) -> Result<(), Fault> {
    let committed = setup
        .cluster
        .committed(&setup.group, topic, setup.shards(), true)?;
    let indexes = Vec::from_iter(partitions.range(..setup.shards()).map(|(index, _)| *index));
    let ranges = bounds(&*setup.cluster, topic, &indexes)?;
    for (partition, (index, (low, high))) in partitions.values_mut().zip(ranges) {
        let progress = &mut partition.progress;
        if progress.repartition.next().is_none()
            && let Some((offset @ 0.., metadata)) = committed.get(index as usize)
        {
            progress.repartition.resume(*offset, metadata);
        }
        let mut next = progress.repartition.next().unwrap_or(low);
        if is_recovering
            && progress
                .recovery
                .is_some_and(|recovery| recovery.loss.rebuilds())
        {
            // Records below the start were processed in commits that are lost.
            next = next.min(high).max(low);
        } else if !(low..=high).contains(&next) {
            return Err(Fault::permanent(format!(
                "the connector needs offset {next} of {topic}-{index}, which has offsets {low} to {high}. Delete that \
                 topic and restart the connector to rebuild the state; the alerts of the missing records are lost"
            )));
        }
        progress.repartition.seek(next);
    }
    Ok(())
}
