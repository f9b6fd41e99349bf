//! Changes to single mirrored partitions. A broker names them by id, so a late request misses a newer copy.

use std::collections::BTreeSet;

use ottla_proto::ids::PartitionId;
use ottla_proto::limits::{LINK_EPOCH_HEADROOM, LINK_SOURCE_EPOCH_MAX};
use ottla_proto::links::Recopy;
use ottla_proto::metadata::records::extension::Kind;
use ottla_proto::metadata::records::{EpochBase, PartitionChange, Recovery};
use ottla_proto::metadata::{Image, MetadataRecord, Partition, Topic, partition_move};

use super::Records;
use crate::partition_moves::{has_epochs_left, to_copy};

/// The epoch base that keeps a mirror's leader epochs above this one of its source.
pub(crate) fn epoch_base_above(source_epoch: i32) -> i32 {
    source_epoch.clamp(0, LINK_SOURCE_EPOCH_MAX) + LINK_EPOCH_HEADROOM
}

fn mirrored<'a>(image: &'a Image, link: &str, id: u64) -> Option<(&'a Topic, i32, Partition)> {
    let (topic, index) = image.partition_by_id(PartitionId(id))?;
    let partition = topic.partitions[index as usize];
    (image.mirroring_link(topic.id) == Some(link)).then_some((topic, index, partition))
}

pub(super) fn raise_epochs(
    image: &Image,
    link: &str,
    epochs: &[(u64, i32)],
) -> Vec<MetadataRecord> {
    let raise = |&(id, source_epoch): &(u64, i32)| {
        let (topic, index, partition) = mirrored(image, link, id)?;
        let epoch_base = epoch_base_above(source_epoch);
        let raised = EpochBase {
            topic_id: Some(topic.id.into()),
            index,
            epoch_base,
        };
        let is_due = partition.epoch_base <= source_epoch && partition.epoch_base < epoch_base;
        is_due.then(|| Kind::EpochBase(raised).into())
    };
    epochs.iter().filter_map(raise).collect()
}

/// Replaces each partition by an empty one in the same Raft group. A lost tail is recorded as a recovery, so that
/// groups and sinks go back to the fork.
pub(super) fn recopy(image: &Image, link: &str, partitions: &[Recopy], now_ms: i64) -> Records {
    let (mut records, mut seen) = (Vec::new(), BTreeSet::new());
    for recopy in partitions {
        let found = mirrored(image, link, recopy.partition_id);
        let Some((topic, index, partition)) = found.filter(|_| seen.insert(recopy.partition_id))
        else {
            continue;
        };
        let id = PartitionId(image.next_partition_id().0 + seen.len() as u64 - 1);
        let copy = has_epochs_left(image, &partition)
            .then(|| to_copy(image, &partition, id, partition.group));
        let copy = copy
            .flatten()
            .ok_or_else(|| format!("{}-{index} has no leader epochs left.", topic.name))?;
        let topic_id = Some(topic.id.into());
        records.push(partition_move(topic.id, index, Some(&copy)));
        records.push(MetadataRecord::PartitionChange(PartitionChange {
            topic_id,
            index,
            group_id: copy.group.0,
            partition_id: id.0,
        }));
        if let Some(end_offset) = recopy.fork_offset {
            let recovery = Recovery {
                topic_id,
                index,
                leader_epoch: copy.epoch_base,
                end_offset,
                time_ms: now_ms,
                next_producer_id: image.next_producer_id(),
                reported_ms: Some(now_ms),
            };
            records.extend(image.recovery_records(recovery, 0));
        }
    }
    Ok(records)
}
