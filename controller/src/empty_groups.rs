//! Removes replication groups that have held no partition for a while.
//!
//! Decisions are made one at a time, so no partition can be placed in a group between the check and its removal. Group
//! ids are never reused: a broker recognizes a removed group by its id alone ([`Image::is_removed_group`]).
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_proto::ids::{GroupId, METADATA_GROUP};
use ottla_proto::limits::{EMPTY_GROUP_MS, EMPTY_MANUAL_GROUP_MS, GROUP_CHANGES_PER_DECISION};
use ottla_proto::metadata::{Group, Image, MetadataRecord, OTTLA_VERSION, records, required_level};
use tokio::time::Instant;

use crate::Decision;

/// The groups that partitions are being copied to.
pub struct CopyTargets(BTreeSet<GroupId>);

impl CopyTargets {
    pub fn new(image: &Image) -> CopyTargets {
        CopyTargets(image.moves().map(|(_, to)| to.group).collect())
    }

    pub fn contains(&self, group: GroupId) -> bool {
        self.0.contains(&group)
    }

    pub fn insert(&mut self, group: GroupId) {
        self.0.insert(group);
    }

    /// Whether the group neither holds a partition nor is about to.
    pub fn is_empty_group(&self, group: &Group) -> bool {
        group.partitions == 0 && !self.contains(group.id)
    }
}

/// The source and the target group of each partition that is being copied.
pub fn copies(image: &Image) -> impl Iterator<Item = (GroupId, GroupId)> {
    image.moves().filter_map(|(from, to)| {
        let (topic, index) = image.partition_by_id(from)?;
        Some((topic.partitions[index as usize].group, to.group))
    })
}

/// The groups whose partitions are being copied to a standard group.
pub fn merging_groups(image: &Image) -> BTreeSet<GroupId> {
    let is_standard = |id: GroupId| image.group(id).is_some_and(|group| !group.by_hand);
    let merges = copies(image).filter(|(_, target)| is_standard(*target));
    merges.map(|(source, _)| source).collect()
}

/// Since when this controller has seen each group empty. Not replicated: another controller starts over.
#[derive(Default)]
pub struct EmptyGroups(BTreeMap<GroupId, Instant>);

impl EmptyGroups {
    /// Answers the groups that are removed.
    pub fn decide(&mut self, image: &Image, now: Instant) -> Decision<Vec<GroupId>> {
        let targets = CopyTargets::new(image);
        let before = std::mem::take(&mut self.0);
        let mut due = Vec::new();
        let groups = image.groups().filter(|group| group.id != METADATA_GROUP);
        for group in groups.filter(|group| targets.is_empty_group(group)) {
            let since = before.get(&group.id).copied().unwrap_or(now);
            self.0.insert(group.id, since);
            let kept_ms = match group.by_hand {
                true => EMPTY_MANUAL_GROUP_MS,
                false => EMPTY_GROUP_MS,
            };
            if now.saturating_duration_since(since) >= Duration::from_millis(kept_ms) {
                due.push(group.id);
            }
        }
        due.retain(|id| required_level(&removal(id)) <= image.feature(OTTLA_VERSION));
        due.truncate(GROUP_CHANGES_PER_DECISION);
        Decision {
            records: due.iter().map(removal).collect(),
            reply: due,
        }
    }
}

fn removal(id: &GroupId) -> MetadataRecord {
    MetadataRecord::Group(records::Group {
        group_id: id.0,
        removed: true,
        ..records::Group::default()
    })
}

#[cfg(test)]
mod tests {
    use ottla_proto::metadata::{restore, snapshot};

    use super::*;
    use crate::partition_moves;
    use crate::tests::ClusterImage;

    /// Looks at the cluster at given times.
    struct Remover(EmptyGroups, Instant);

    impl Remover {
        fn new() -> Remover {
            Remover(EmptyGroups::default(), Instant::now())
        }

        fn after(&mut self, cluster: &mut ClusterImage, ms: u64) -> Vec<u32> {
            self.1 += Duration::from_millis(ms);
            let decision = self.0.decide(&cluster.image(), self.1);
            cluster.apply(decision).iter().map(|id| id.0).collect()
        }
    }

    const NONE: [u32; 0] = [];

    #[test]
    fn standard_groups_outlast_a_short_time_without_topics() {
        let (mut cluster, mut remover) = (ClusterImage::with_brokers(3), Remover::new());
        cluster.raise_level();
        for _ in 0..3 {
            cluster.create("a", 3, 1);
            assert_eq!(remover.after(&mut cluster, EMPTY_GROUP_MS), NONE);
            cluster.delete("a");
            assert_eq!(remover.after(&mut cluster, 0), NONE);
            assert_eq!(remover.after(&mut cluster, EMPTY_GROUP_MS - 1), NONE);
        }
        assert_eq!(remover.after(&mut cluster, 1), [1, 2, 3]);

        // A snapshot has no record of them, and still tells that they are removed.
        let image = restore(0, &snapshot(&cluster.image())).unwrap();
        let removed = (0..6).filter(|id| image.is_removed_group(GroupId(*id)));
        assert_eq!(removed.collect::<Vec<_>>(), [1, 2, 3]);
        cluster.create("a", 1, 1);
        assert_eq!(cluster.image().partition("a", 0).unwrap().group.0, 4);
    }

    #[test]
    fn both_groups_of_a_copy_stay_until_it_ends() {
        let (mut cluster, mut remover) = (ClusterImage::with_brokers(3), Remover::new());
        cluster.raise_level();
        cluster.create_on("a", &[&[1], &[1]]);
        cluster.reassign("a", [vec![2], vec![3]]);
        for expected in [&[][..], &[], &[1]] {
            remover.after(&mut cluster, 0);
            assert_eq!(remover.after(&mut cluster, EMPTY_MANUAL_GROUP_MS), expected);
            let image = cluster.image();
            if let Some((_, to)) = image.moves().next() {
                cluster.apply(partition_moves::decide(&image, to.id, false));
            }
        }
    }

    #[test]
    fn nothing_is_removed_at_level_0() {
        let (mut cluster, mut remover) = (ClusterImage::with_brokers(1), Remover::new());
        cluster.create("a", 1, 1);
        cluster.delete("a");
        remover.after(&mut cluster, 0);
        assert_eq!(remover.after(&mut cluster, EMPTY_GROUP_MS), NONE);
        cluster.raise_level();
        assert_eq!(remover.after(&mut cluster, 0), [1]);
    }
}
