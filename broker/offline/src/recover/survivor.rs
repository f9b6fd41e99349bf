//! `ottla recover survivor`: continues Raft groups that have lost their majority from this node's replicas.

use std::collections::BTreeSet;
use std::path::Path;

use bytes::Bytes;
use ottla_base::time::now_ms;
use ottla_log::Store;
use ottla_node::base::identity::{Identity, LearnedVoters};
use ottla_node::base::voter_list::VoterRecord;
use ottla_proto::ids::{GroupId, METADATA_GROUP, METADATA_PARTITION, NodeId};
use ottla_proto::metadata::{self, Image, MetadataRecord, QUORUM_RESOURCE, records};
use ottla_raft::verify::Members;
use ottla_raft::{node_of, split_replica, takeover};
use ottla_wire::batch::BatchBuilder;
use uuid::Uuid;

use super::RecoverError;
use super::contents::Contents;

/// How many ids of each kind are skipped. The lost controllers may have given out some that this node never saw.
const SKIPPED_PRODUCER_IDS: i64 = 1 << 32;
const SKIPPED_PARTITION_IDS: u64 = 1 << 24;
const SKIPPED_GROUP_IDS: u32 = 1 << 16;
const SKIPPED_BROKER_EPOCHS: i64 = 1 << 24;
const SKIPPED_VOTER_EPOCHS: u64 = 1 << 16;
const PRODUCER_IDS_PER_SECOND: i64 = 1 << 16;

/// Seconds since 2023, up to half the range of a leader epoch. A backup does not know what an earlier recovery from it has
/// assigned, so only the clock can put the next one ahead.
pub fn clock_seconds(now_ms: i64) -> i32 {
    (now_ms / 1000 - 1_672_531_200).clamp(0, 1 << 30) as i32
}

pub struct Plan {
    me: NodeId,
    /// Empty: all other nodes.
    lost: BTreeSet<NodeId>,
    /// The groups of which this node becomes the only voter.
    pub taken: BTreeSet<GroupId>,
}

impl Plan {
    pub fn new(me: NodeId, lost: &[NodeId], contents: &Contents) -> Plan {
        let mut plan = Plan {
            me,
            lost: lost.iter().copied().collect(),
            taken: BTreeSet::new(),
        };
        for (id, replica) in &contents.groups {
            // A replica that has been moved away may not know it.
            let group = contents.image.group(*id);
            let is_member = *id == METADATA_GROUP || group.is_some_and(|g| g.has_replica(me));
            if lost.is_empty() || is_member && plan.successor(&replica.members) == Some(me) {
                plan.taken.insert(*id);
            }
        }
        plan
    }

    pub fn is_lost(&self, node: NodeId) -> bool {
        node != self.me && (self.lost.is_empty() || self.lost.contains(&node))
    }

    /// The node that continues a group without a majority. Every survivor computes the same one.
    pub fn successor(&self, members: &Members) -> Option<NodeId> {
        let left = |replicas: &BTreeSet<u64>| -> BTreeSet<NodeId> {
            let nodes = replicas.iter().map(|replica| node_of(*replica));
            nodes.filter(|node| !self.is_lost(*node)).collect()
        };
        let sets = &members.voter_sets;
        if sets.iter().all(|set| left(set).len() * 2 > set.len()) {
            return None;
        }
        let voter = sets.iter().flat_map(left).min();
        voter.or_else(|| left(&members.learners).first().copied())
    }

    /// If this node takes over the quorum but is not among the stored voters, no node would look for the controller here.
    /// Returns a record that lets its configuration replace them, even with a former list.
    pub fn voters_without_me(&self, image: &Image) -> Option<VoterRecord> {
        let mut record = VoterRecord::default();
        record.list = VoterRecord::read(image.quorum_configs())?.list;
        record.list.epoch = Some(record.list.epoch?.saturating_add(SKIPPED_VOTER_EPOCHS));
        (self.taken.contains(&METADATA_GROUP) && !record.list.ids().contains(&self.me))
            .then_some(record)
    }

    pub fn apply(
        &self,
        identity: &mut Identity,
        directory: &Path,
        store: &dyn Store,
        image: &Image,
    ) -> Result<(), RecoverError> {
        if self.lost.is_empty() {
            // Former peers that come back must not count this node as one of their voters.
            // Also after an interrupted run, which may have had `--lost` and kept the id.
            identity.directory_id = Uuid::new_v4();
            identity.losses = store.losses();
        } else if store.losses() > identity.losses {
            return Err(RecoverError::LostData);
        }
        if let Some(record) = self.voters_without_me(image) {
            // No setting equals this one, so the configuration counts as edited.
            let (list, setting) = (record.list, "recovered".to_owned());
            identity.learned = Some(LearnedVoters { list, setting });
        }
        identity.recovering = true;
        identity.write(directory)?;
        for (parent, split) in image.splits() {
            split_replica(store, parent, split)?;
        }
        for id in &self.taken {
            let batch = (*id == METADATA_GROUP).then(|| (METADATA_PARTITION, self.batch(image)));
            takeover::take_over(store, *id, identity.replica_id(), batch)?;
        }
        identity.recovering = false;
        Ok(identity.write(directory)?)
    }

    /// The metadata records that go with a takeover of the quorum.
    fn batch(&self, image: &Image) -> Bytes {
        let mut records = Vec::new();
        for group in image.groups() {
            let is_taken = self.taken.contains(&group.id);
            let is_gone = |node| self.is_lost(node) || node == self.me && self.lost.is_empty();
            let only = match is_taken {
                true if group.has_replica(self.me) => continue,
                true => self.me,
                // As a group with one replica it gets no new partitions, and its broker can re-create it empty.
                false if group.replicas().count() > 1 && group.replicas().all(is_gone) => {
                    image.broker(self.me).map_or(group.members[0], |_| self.me)
                }
                false => continue,
            };
            records.push(MetadataRecord::Group(records::Group {
                group_id: group.id.0,
                members: vec![only],
                by_hand: group.by_hand,
                ..records::Group::default()
            }));
        }
        for (key, value) in self
            .voters_without_me(image)
            .iter()
            .flat_map(VoterRecord::configs)
        {
            records.push(MetadataRecord::Config(records::Config {
                resource_type: records::ConfigResource::Broker.into(),
                resource_name: QUORUM_RESOURCE.to_owned(),
                key,
                value: Some(value),
            }));
        }
        takeover_batch(image, &records, now_ms())
    }
}

/// The batch that every takeover of the metadata quorum appends: it skips ids, and ends with `more`.
pub fn takeover_batch(image: &Image, more: &[MetadataRecord], now_ms: i64) -> Bytes {
    let skips = [
        MetadataRecord::ProducerIds(records::ProducerIds {
            broker_id: -1,
            broker_epoch: -1,
            next_producer_id: image.next_producer_id()
                + SKIPPED_PRODUCER_IDS
                + i64::from(clock_seconds(now_ms)) * PRODUCER_IDS_PER_SECOND,
        }),
        MetadataRecord::Counters(records::Counters {
            next_partition_id: image.next_partition_id().0 + SKIPPED_PARTITION_IDS,
            next_group_id: image.next_group_id().0 + SKIPPED_GROUP_IDS,
            next_broker_epoch: image.next_broker_epoch() + SKIPPED_BROKER_EPOCHS,
        }),
    ];
    let mut builder = BatchBuilder::new();
    for record in skips.iter().chain(more) {
        builder.append(None, Some(&metadata::encode(record)), now_ms);
    }
    builder.build()
}

#[cfg(test)]
mod tests {
    use ottla_raft::replica_id;

    use super::*;

    #[test]
    fn one_survivor_continues_a_group_that_lost_its_majority() {
        let plan = Plan {
            me: 4,
            lost: [1, 2, 3].into(),
            taken: BTreeSet::new(),
        };
        let set = |nodes: &[NodeId]| nodes.iter().map(|node| replica_id(*node, 1)).collect();
        let successor = |sets: &[&[NodeId]], learners: &[NodeId]| {
            plan.successor(&Members {
                voter_sets: sets.iter().map(|nodes| set(nodes)).collect(),
                learners: set(learners),
            })
        };
        assert_eq!(successor(&[&[1, 4, 5]], &[]), None);
        assert_eq!(successor(&[&[4]], &[1]), None, "taken over before");
        assert_eq!(successor(&[&[1, 4]], &[]), Some(4));
        assert_eq!(successor(&[&[1, 2, 5]], &[4]), Some(5));
        assert_eq!(successor(&[&[1, 2, 3, 4, 5]], &[]), Some(4));
        assert_eq!(successor(&[&[1, 2, 5], &[4, 5, 6]], &[]), Some(4));
        assert_eq!(successor(&[&[1, 2, 3]], &[5, 4]), Some(4));
        assert_eq!(successor(&[&[1, 2, 3]], &[]), None);
    }
}
