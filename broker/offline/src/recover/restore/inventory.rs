//! What one volume holds: its metadata, and where each of its replicas ends.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_log::{StateKey, Store, Tag, batch_span};
use ottla_node::base::identity::Identity;
use ottla_node::metadata::content;
use ottla_proto::ids::{
    GroupId, LogPosition, METADATA_GROUP, METADATA_PARTITION, NodeId, PartitionId,
};
use ottla_proto::limits::MEND_READ_BYTES;
use ottla_proto::metadata::{self, Follower, Image};
use ottla_raft::node_of;
use serde::{Deserialize, Serialize};

use super::RestoreError;
use super::document::{DirectoryId, Document, EncodedImage};
use crate::doctor::remote::first_offset;
use crate::recover::contents::Rows;

#[derive(Clone, Serialize, Deserialize)]
pub struct Inventory {
    pub(super) node: NodeId,
    pub(super) cluster_id: String,
    pub(super) origin: String,
    pub(super) directory_id: DirectoryId,
    /// The voters of the metadata quorum at the end of its log here.
    pub(super) voters: BTreeSet<NodeId>,
    /// Every group that has rows here.
    pub(super) groups: BTreeMap<u32, Replica>,
    /// `None` if it is missing or unreadable.
    pub(super) metadata: Option<EncodedImage>,
}

impl Document for Inventory {
    const FORMAT: &'static str = "ottla-inventory/1";
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Replica {
    /// The term and index of the last log entry.
    pub end: Option<(u64, u64)>,
    pub vote_term: u64,
    /// Data before the end may be missing.
    pub damaged: bool,
    pub diverged: bool,
    /// The log start and end offset by partition id.
    pub partitions: BTreeMap<u64, (i64, i64)>,
    /// The producer id and first offset of each open transaction, by partition id.
    pub transactions: BTreeMap<u64, Vec<(i64, i64)>>,
    /// Removed partition ids, as sorted half-open ranges.
    pub removed: Vec<(u64, u64)>,
}

impl Replica {
    pub fn position(&self) -> LogPosition {
        let (term, index) = self.end.unwrap_or_default();
        LogPosition { term, index }
    }

    pub fn has_removed(&self, id: PartitionId) -> bool {
        let next = self.removed.partition_point(|(first, _)| *first <= id.0);
        self.removed[..next]
            .last()
            .is_some_and(|(_, end)| id.0 < *end)
    }
}

impl Inventory {
    /// Of a store that no group runs on. A store cannot list its groups, so `groups` must include all of them.
    pub fn of_store(
        identity: &Identity,
        store: &dyn Store,
        groups: impl IntoIterator<Item = GroupId>,
    ) -> Result<Inventory, RestoreError> {
        use Tag::{Checkpoint, Committed, Mended, Partition, Purged, Removed, Staged, Vote};
        let mut rows = Rows {
            losses: store.losses(),
            ..Rows::default()
        };
        for group in groups {
            for tag in [
                Vote, Checkpoint, Purged, Mended, Removed, Staged, Committed, Partition,
            ] {
                for (id, row) in store.states(tag, group)? {
                    rows.state_row(StateKey { tag, group, id }, &row);
                }
            }
            let mut next = Some(0);
            while let Some(from) = next.take() {
                for (index, row) in store.raft_rows(group, from, u64::MAX, MEND_READ_BYTES)? {
                    rows.check(group).raft_row(index, &row);
                    next = Some(index + 1);
                }
            }
        }
        Ok(Inventory::new(identity, rows, read_metadata(store)))
    }

    pub(super) fn new(identity: &Identity, rows: Rows, image: Option<Arc<Image>>) -> Inventory {
        let quorum = rows.checks.get(&METADATA_GROUP);
        let voters = quorum.and_then(|check| check.members().voter_sets.pop());
        let mut groups = BTreeMap::new();
        for (id, check) in rows.checks {
            let (position, removed) = (check.position(), check.removed().to_vec());
            let end = check.finish();
            // The image was read from all stored batches, including those of an unfinished snapshot transfer.
            let is_mixed = end
                .partitions
                .get(&METADATA_PARTITION)
                .is_some_and(|p| p.staged_end.is_some());
            let has_lost = rows.mended.get(&id).copied().unwrap_or(0) < rows.losses;
            let mut replica = Replica {
                end: position.map(|at| (at.term, at.index)),
                vote_term: end.vote_term.unwrap_or(0),
                damaged: has_lost || is_mixed || !end.is_certain,
                diverged: rows.diverged.contains(&id),
                partitions: BTreeMap::new(),
                transactions: BTreeMap::new(),
                removed,
            };
            let mut removed_later = Vec::new();
            for (id, partition) in end.partitions {
                if replica.has_removed(id) {
                    continue;
                }
                for (producer, open) in partition.transactions.iter() {
                    replica
                        .transactions
                        .entry(id.0)
                        .or_default()
                        .push((producer, open.first_offset));
                }
                if partition.removed {
                    removed_later.push((id.0, id.0.saturating_add(1)));
                } else {
                    replica
                        .partitions
                        .insert(id.0, (first_offset(&partition), partition.log_end_offset));
                }
            }
            replica.removed.extend(removed_later);
            replica.removed.sort_unstable();
            groups.insert(id.0, replica);
        }
        let image = image.filter(|image| image.cluster_id().is_some());
        Inventory {
            node: identity.node_id,
            cluster_id: identity.cluster_id.clone(),
            origin: identity.origin.clone(),
            directory_id: DirectoryId(identity.directory_id),
            voters: voters.into_iter().flatten().map(node_of).collect(),
            groups,
            metadata: image.map(|image| {
                EncodedImage::new(image.applied_offset(), &metadata::snapshot(&image))
            }),
        }
    }
}

impl Inventory {
    /// As it will be once the node has made the splits of `image`.
    pub(super) fn after_splits(&self, image: &Image) -> Inventory {
        let mut after = self.clone();
        for (parent, split) in image.splits() {
            let replica = after.groups.remove(&parent.0);
            let Some(replica) = replica.filter(|replica| replica.end.is_some()) else {
                continue;
            };
            for child in split.children() {
                let is_own = |id: &u64| split.child_of(PartitionId(*id)) == child;
                let mut own = replica.clone();
                own.partitions.retain(|id, _| is_own(id));
                own.transactions.retain(|id, _| is_own(id));
                after.groups.entry(child.0).or_insert(own);
            }
        }
        after
    }
}

pub fn read_metadata(store: &dyn Store) -> Option<Arc<Image>> {
    let (mut follower, mut next) = (None, Some(0));
    while let Some(from) = next.take() {
        for batch in store
            .batches(METADATA_PARTITION, from, i64::MAX, MEND_READ_BYTES)
            .ok()?
        {
            let (first, last) = batch_span(&batch)?;
            let follower = follower.get_or_insert_with(|| Follower::new(first));
            follower.replay(first, last, content(&batch).ok()?).ok()?;
            next = Some(last + 1);
        }
    }
    follower?.image().cloned()
}
