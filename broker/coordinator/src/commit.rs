//! OffsetCommit: by members of the current generation, or by anyone while the group is empty
//! ("simple" consumers and administrators, generation -1). A member's commit counts as a heartbeat.
//!
//! TxnOffsetCommit (KIP-98, KIP-447) is the same with a producer: its offsets are pending until the
//! transaction ends. Old producers name no member, and may commit while there are members.

use ottla_base::connector_offsets::kept_metadata;

use crate::durable_group::DurableGroup;
use crate::group::Group;
use crate::memory::{OFFSET_BYTES, PENDING_PARTITION_BYTES, TOPIC_BYTES};
use crate::records::OffsetValue;
use crate::shard::{Shard, storable};
use crate::{
    CommitOffsets, CommitPartition, Decision, GroupError, GroupState, Now, Record, Refusal,
    Response, Token, TopicResult,
};

/// How much more offsets may take.
struct Room {
    offsets: usize,
    text_bytes: usize,
    memory_bytes: usize,
    /// What the next offset costs in addition, because it is the first of its topic.
    topic_bytes: usize,
    /// An offset did not fit.
    exceeded: bool,
}

impl Room {
    fn take(&mut self, offsets: usize, text_bytes: usize, memory_bytes: usize) -> Option<()> {
        let memory_bytes = memory_bytes + self.topic_bytes;
        *self = Room {
            offsets: self.offsets.checked_sub(offsets)?,
            text_bytes: self.text_bytes.checked_sub(text_bytes)?,
            memory_bytes: self.memory_bytes.checked_sub(memory_bytes)?,
            topic_bytes: 0,
            exceeded: self.exceeded,
        };
        Some(())
    }
}

impl Shard {
    pub(crate) fn commit_offsets(
        &mut self,
        now: Now,
        token: Token,
        request: CommitOffsets,
        knows_epochs: bool,
        decision: &mut Decision,
    ) {
        if let Err(cause) = self.check_consumer_commit(&request, knows_epochs) {
            return decision.reply(token, Err(cause.into()));
        }
        // The tombstones of a purge must not become part of the transaction. The client's retry finds none.
        let follows_purge = request.producer.is_some() && !decision.records.is_empty();
        let refused = match follows_purge {
            true => Some(GroupError::CoordinatorNotAvailable),
            false => self.check_commit(&request).err(),
        };
        if refused.is_none() && request.producer.is_none() {
            self.with_group(now, decision, &request.group_id, |group, cx| {
                group.touch(cx, &request.member_id);
            });
        }

        let retention_ms = request.retention_time_ms.filter(|&ms| ms >= 0);
        let expire_timestamp_ms = retention_ms.map(|ms| now.wall_ms.saturating_add(ms));
        let mut room = self.offset_room(&request.group_id);
        let pends = request.producer.is_some();
        let is_by_tool = request.generation_id < 0 && !pends;
        let group = request.group_id;
        let stored = self.durable.get(&group);
        let mut results = Vec::with_capacity(request.topics.len());
        for topic in request.topics {
            let topic_id = (self.topic_ids)(&topic.name).unwrap_or_default();
            room.topic_bytes = match stored.is_some_and(|g| g.offsets.contains_key(&topic.name)) {
                true => 0,
                false => TOPIC_BYTES + topic.name.len(),
            };
            let mut partitions = Vec::with_capacity(topic.partitions.len());
            for mut commit in topic.partitions {
                let index = commit.partition;
                // Kafka's tools commit no metadata, which would change the ids of what a connector delivers again.
                if is_by_tool
                    && commit.metadata.is_empty()
                    && let Some(old) = stored.and_then(|group| group.offset(&topic.name, index))
                {
                    commit.metadata = kept_metadata(&old.metadata).to_owned();
                }
                let checked = match refused {
                    Some(error) => Err(error),
                    None => self.check_offset(stored, &topic.name, &commit, pends, &mut room),
                };
                if checked.is_ok() {
                    let value = OffsetValue {
                        offset: commit.offset,
                        leader_epoch: commit.leader_epoch,
                        metadata: commit.metadata,
                        commit_timestamp_ms: now.wall_ms,
                        expire_timestamp_ms,
                        topic_id,
                    };
                    let record = Record::offset(&group, &topic.name, index, &value);
                    decision.records.push(record);
                }
                partitions.push((index, checked.err()));
            }
            let name = topic.name;
            results.push(TopicResult { name, partitions });
        }
        if room.exceeded {
            decision.refusals.push(Refusal::Memory { group_id: group });
        }
        let is_written = refused.is_none() && !decision.records.is_empty();
        decision.producer = request.producer.filter(|_| is_written);
        decision
            .replies
            .push((token, Response::CommitOffsets(results)));
    }

    /// An idle group can be evicted, but it must fit beside the pinned groups whenever it is used.
    fn offset_room(&self, group: &str) -> Room {
        let (config, stored) = (&self.config, self.durable.counts());
        let own_bytes = self.durable.bytes_to_pin(group);
        Room {
            offsets: config.offsets_max.saturating_sub(stored.offsets),
            text_bytes: (config.offset_text_bytes_max).saturating_sub(stored.text_bytes),
            memory_bytes: self.room_bytes().saturating_sub(own_bytes),
            topic_bytes: 0,
            exceeded: false,
        }
    }

    fn check_commit(&self, request: &CommitOffsets) -> Result<(), GroupError> {
        if !storable(&request.group_id) {
            return Err(GroupError::InvalidGroupId);
        }
        if let Some(group) = self.groups.get(&*request.group_id) {
            group.check_commit(request)?;
        } else if request.generation_id >= 0
            && !self.has_consumers(&request.group_id)
            && !self.is_streams_group(&request.group_id)
        {
            return Err(match self.durable.contains(&request.group_id) {
                true => GroupError::UnknownMemberId,
                false => GroupError::IllegalGeneration,
            });
        }
        match self.may_store(&request.group_id) {
            true => Ok(()),
            false => Err(GroupError::CoordinatorNotAvailable),
        }
    }

    fn check_offset(
        &self,
        group: Option<&DurableGroup>,
        topic: &str,
        commit: &CommitPartition,
        transactional: bool,
        room: &mut Room,
    ) -> Result<(), GroupError> {
        if !storable(topic) {
            return Err(GroupError::InvalidRequest);
        }
        let bytes_max = self.config.offset_metadata_bytes_max;
        if commit.metadata.len() > bytes_max || !storable(&commit.metadata) {
            return Err(GroupError::OffsetMetadataTooLarge);
        }
        // A pending offset takes a place of its own.
        let committed = group.and_then(|group| group.offset(topic, commit.partition));
        let replaced = committed.filter(|_| !transactional);
        let places = usize::from(replaced.is_none());
        let more_bytes = (commit.metadata.len())
            .saturating_sub(replaced.map_or(0, |offset| offset.metadata.len()));
        let pending_bytes = usize::from(transactional) * PENDING_PARTITION_BYTES;
        let memory_bytes = places * OFFSET_BYTES + more_bytes + pending_bytes;
        let taken = room.take(places, more_bytes, memory_bytes);
        room.exceeded |= taken.is_none();
        taken.ok_or(GroupError::CoordinatorNotAvailable)
    }
}

impl Group {
    fn check_commit(&self, request: &CommitOffsets) -> Result<(), GroupError> {
        if request.generation_id < 0 && self.state == GroupState::Empty {
            return Ok(());
        }
        let instance = request.group_instance_id.as_deref();
        let names_member = !request.member_id.is_empty() || instance.is_some();
        if request.generation_id < 0 && !names_member {
            return match request.producer {
                Some(_) => Ok(()),
                // Only members commit while there are members.
                None => Err(GroupError::UnknownMemberId),
            };
        }
        self.check_member(&request.member_id, instance)?;
        if request.generation_id != self.generation_id {
            return Err(GroupError::IllegalGeneration);
        }
        // The member has joined this generation but may not own what it commits any longer.
        match self.state {
            GroupState::CompletingRebalance if request.producer.is_none() => {
                Err(GroupError::RebalanceInProgress)
            }
            _ => Ok(()),
        }
    }
}
