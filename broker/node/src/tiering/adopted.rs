//! Decides which objects of adopted clusters a sweep may delete. Such a cluster may have gone on after this one was copied
//! or restored from it, so its versions and offsets say nothing about this log unless the log has inherited them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_tier::{Index, Object, ObjectName};

/// Whether two directories in the bucket are of the same cluster id. A restore keeps the id, and a copy changes it.
pub(super) fn have_same_id(one: &str, other: &str) -> bool {
    let id = |cluster: &str| cluster.rsplit_once('-').map(|(id, _)| id.to_owned());
    id(one) == id(other)
}

/// What a partition's log is known to have inherited. It holds for one committed index.
pub(super) struct Inheritance<'a> {
    index: &'a Index,
    /// By cluster, the highest version and end offset of its data objects in the index.
    newest: BTreeMap<Arc<str>, (u64, i64)>,
    /// The cluster that this one was restored from, and an offset before which both have the same records.
    original: Option<(Arc<str>, i64)>,
}

impl<'a> Inheritance<'a> {
    /// `referenced` has all objects below the index. `clusters` are this one and the adopted ones, in that order.
    pub fn new<'b>(
        index: &'a Index,
        referenced: impl Iterator<Item = &'b Object>,
        clusters: &[Arc<str>],
        recovered_ends: impl Iterator<Item = i64>,
    ) -> Inheritance<'a> {
        let mut newest: BTreeMap<Arc<str>, (u64, i64)> = BTreeMap::new();
        for object in referenced.filter(|object| !object.is_page()) {
            let (version, end) = newest.entry(object.stamp.cluster.clone()).or_default();
            *version = object.stamp.version.max(*version);
            *end = object.end_offset.max(*end);
        }
        // A recovery names no cluster. Among several, one may be another restore, with other records at the same offsets.
        let original = match clusters {
            [own, only] if have_same_id(own, only) => Some(only.clone()),
            _ => None,
        };
        Inheritance {
            index,
            newest,
            original: original.zip(recovered_ends.min()),
        }
    }

    /// Whether this log has held all records of a data object.
    fn has_held(&self, name: &ObjectName) -> bool {
        let (stamp, lost) = (&name.stamp, &self.index.lost);
        let precedes_inherited = self
            .newest
            .get(&stamp.cluster)
            .is_some_and(|(version, end)| stamp.version <= *version && name.end_offset <= *end);
        let precedes_restore = self.original.as_ref().is_some_and(|(cluster, end)| {
            *cluster == stamp.cluster
                && name.end_offset <= *end
                && lost.iter().all(|lost| stamp.version < lost.version)
        });
        (precedes_inherited || precedes_restore) && !self.index.is_of_lost_history(stamp)
    }

    /// Splits objects that the index does not refer to into those to delete and those to keep. The log starts at
    /// `start_offset`, and the bucket has its records from there to `intact_end`.
    pub fn split(
        &self,
        names: Vec<ObjectName>,
        start_offset: i64,
        intact_end: i64,
    ) -> (Vec<ObjectName>, Vec<ObjectName>) {
        let (pages, data): (Vec<_>, Vec<_>) = names.into_iter().partition(|name| name.is_page);
        let (mut garbage, mut kept): (Vec<_>, Vec<_>) = data.into_iter().partition(|name| {
            name.start_offset < start_offset
                && name.end_offset <= intact_end.max(start_offset)
                && self.has_held(name)
        });
        // A page has no records. It stays with the last object that it lists.
        let end = |name: &ObjectName| (name.stamp.cluster.clone(), name.end_offset);
        let kept_ends = BTreeSet::from_iter(kept.iter().map(end));
        for page in pages {
            match kept_ends.contains(&end(&page)) {
                true => kept.push(page),
                false => garbage.push(page),
            }
        }
        (garbage, kept)
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use ottla_tier::{Home, LostHistory, Stamp};
    use uuid::Uuid;

    use super::*;

    const OWN: &str = "id-own";
    const ORIGINAL: &str = "id-original";
    const OTHER: &str = "id-other";

    /// Every cluster uploads one object for each offset, with that offset as its version.
    fn name(cluster: &str, offset: i64) -> ObjectName {
        ObjectName {
            stamp: Stamp {
                cluster: cluster.into(),
                version: offset as u64,
                leader_epoch: 1,
                nonce: 0,
            },
            start_offset: offset,
            end_offset: offset + 1,
            is_page: false,
        }
    }

    fn names(cluster: &str, offsets: Range<i64>) -> Vec<ObjectName> {
        offsets.map(|offset| name(cluster, offset)).collect()
    }

    /// The index after recoveries at these versions.
    fn index(lost: &[u64]) -> Index {
        let mut index = Index::new(Home {
            topic_id: Uuid::max(),
            index: 0,
        });
        index.lost.extend(lost.iter().map(|&version| LostHistory {
            leader_epoch: 70_000,
            version,
        }));
        index
    }

    /// Of a log that refers to no inherited object.
    fn inheritance<'a>(index: &'a Index, clusters: &[&str], ends: &[i64]) -> Inheritance<'a> {
        let clusters = Vec::from_iter(clusters.iter().map(|name| Arc::<str>::from(*name)));
        Inheritance::new(index, std::iter::empty(), &clusters, ends.iter().copied())
    }

    /// Of a log whose last inherited object ends at offset 20.
    fn inheritance_to_20(index: &Index) -> Inheritance<'_> {
        let mut inheritance = inheritance(index, &[OWN, ORIGINAL, OTHER], &[]);
        inheritance.newest.insert(ORIGINAL.into(), (19, 20));
        inheritance
    }

    #[test]
    fn later_objects_stay_whatever_the_index_says_of_the_recovery() {
        // A copy records no recovery, and older restores recorded a version that was too high.
        for lost in [&[][..], &[20], &[22], &[40]] {
            let index = index(lost);
            let listed = [names(ORIGINAL, 0..10), names(ORIGINAL, 20..25)].concat();
            assert_eq!(
                inheritance_to_20(&index).split(listed, 10, i64::MAX),
                (names(ORIGINAL, 0..10), names(ORIGINAL, 20..25))
            );
            let expired = inheritance(&index, &[OWN, ORIGINAL], &[20, 30]);
            assert_eq!(
                expired.split(names(ORIGINAL, 0..25), 100, i64::MAX),
                (names(ORIGINAL, 0..20), names(ORIGINAL, 20..25))
            );
        }
    }

    #[test]
    fn nothing_is_deleted_without_proof_that_it_was_inherited() {
        let (empty, recovered, never_uploaded) = (index(&[]), index(&[20]), index(&[0]));
        for (cluster, inheritance) in [
            // A partition that was added again.
            (ORIGINAL, inheritance(&empty, &[OWN, ORIGINAL], &[])),
            // One that had records, but no objects.
            (
                ORIGINAL,
                inheritance(&never_uploaded, &[OWN, ORIGINAL], &[20]),
            ),
            // Another restore of the original.
            (OTHER, inheritance_to_20(&recovered)),
            (
                OTHER,
                inheritance(&recovered, &[OWN, ORIGINAL, OTHER], &[20]),
            ),
            // The recovery is later than the copy.
            (
                ORIGINAL,
                inheritance(&recovered, &["copy-own", ORIGINAL], &[20]),
            ),
        ] {
            let listed = names(cluster, 0..10);
            let split = inheritance.split(listed.clone(), 100, i64::MAX);
            assert_eq!(split, (Vec::new(), listed));
        }
    }

    #[test]
    fn what_the_original_itself_had_lost_stays() {
        let index = index(&[5]);
        assert_eq!(
            inheritance_to_20(&index).split(names(ORIGINAL, 0..10), 10, i64::MAX),
            (names(ORIGINAL, 0..5), names(ORIGINAL, 5..10))
        );
    }

    #[test]
    fn an_object_with_live_records_goes_only_if_it_has_deleted_ones_and_is_not_their_only_copy() {
        let (index, mut object) = (index(&[]), name(ORIGINAL, 5));
        object.end_offset = 10;
        for (start, intact_end, is_deleted) in [(7, 10, true), (7, 7, false), (5, 10, false)] {
            let split = inheritance_to_20(&index).split(vec![object.clone()], start, intact_end);
            assert_eq!(split.1.is_empty(), is_deleted, "{start} {intact_end}");
        }
    }

    #[test]
    fn a_page_stays_only_with_its_last_object() {
        let page = |offsets: Range<i64>| ObjectName {
            start_offset: offsets.start,
            is_page: true,
            ..name(ORIGINAL, offsets.end - 1)
        };
        let (index, later) = (index(&[]), name(ORIGINAL, 31));
        let listed = vec![page(0..16), page(16..32), later.clone()];
        assert_eq!(
            inheritance_to_20(&index).split(listed, 0, i64::MAX),
            (vec![page(0..16)], vec![later, page(16..32)])
        );
    }
}
