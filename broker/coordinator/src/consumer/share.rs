//! Members of share groups (KIP-932).
//!
//! A share group is a [`ConsumerGroup`] with other record types. Its members may have the same partitions, so each takes
//! its target at once and nothing is revoked. It has no committed offsets and does not expire.
//!
//! A member locks many records with its first fetch. So an empty group waits one assignment interval for more members
//! before it gives the first one all partitions.

use super::membership::Update;
use super::{
    ConsumerChange, ConsumerGroup, ConsumerHeartbeat, Current, Edit, Epochs, GroupEpoch,
    Heartbeated, LEAVE_EPOCH, Progress,
};
use crate::shard::{storable, valid_group_id};
use crate::{
    Cause, Command, Decision, GroupError, GroupState, JoinRefused, Now, Refusal, Rejected,
    Response, Shard,
};

impl Shard {
    pub(crate) fn share_group(&self, id: &str) -> Result<&ConsumerGroup, Rejected> {
        let group = self.durable.consumer(id).filter(|group| group.is_share);
        group.ok_or_else(|| {
            let message = match self.state_of(id) {
                GroupState::Dead => format!("Group {id} not found."),
                _ => format!("Group {id} is not a share group."),
            };
            Rejected::new(GroupError::GroupIdNotFound, message)
        })
    }

    /// The response to a request for consumer groups that names a share group. `None` for all other commands.
    pub(crate) fn refuse_share_group(&self, command: &Command) -> Option<Response> {
        let is_share = |id: &str| {
            self.durable
                .consumer(id)
                .is_some_and(|group| group.is_share)
        };
        let not_found = |id: &str| {
            let message = format!("Group {id} is not a consumer group.");
            Response::Rejected(Rejected::new(GroupError::GroupIdNotFound, message))
        };
        Some(match command {
            Command::JoinGroup(join) if is_share(&join.group_id) => {
                Response::Join(Err(JoinRefused {
                    error: GroupError::InconsistentGroupProtocol,
                    member_id: String::new(),
                }))
            }
            Command::SyncGroup(sync) if is_share(&sync.group_id) => {
                Response::Sync(Err(GroupError::UnknownMemberId))
            }
            Command::Heartbeat(beat) if is_share(&beat.group_id) => {
                Response::Heartbeat(Err(GroupError::UnknownMemberId))
            }
            Command::LeaveGroup(leave) if is_share(&leave.group_id) => {
                Response::Leave(Err(GroupError::UnknownMemberId))
            }
            Command::DeleteOffsets(delete) if is_share(&delete.group_id) => {
                Response::DeleteOffsets(Err(GroupError::GroupIdNotFound))
            }
            Command::CommitOffsets(commit)
            | Command::CommitWithEpoch(commit)
            | Command::CommitInTransaction { commit, .. }
                if is_share(&commit.group_id) =>
            {
                not_found(&commit.group_id)
            }
            Command::ConsumerHeartbeat(ConsumerHeartbeat { group_id, .. })
            | Command::DescribeConsumerGroup(group_id)
                if is_share(group_id) =>
            {
                not_found(group_id)
            }
            _ => return None,
        })
    }

    pub(crate) fn check_empty_share_group(
        &mut self,
        now: Now,
        id: &str,
        creates: bool,
        decision: &mut Decision,
    ) -> Result<(), Rejected> {
        if !creates || self.state_of(id) != GroupState::Dead {
            return match self.share_group(id)?.has_members() {
                true => Err(GroupError::NonEmptyGroup.into()),
                false => Ok(()),
            };
        } else if !valid_group_id(id) {
            return Err(GroupError::InvalidGroupId.into());
        } else if !self.may_store(id) {
            decision.refusals.push(Refusal::Memory {
                group_id: id.to_owned(),
            });
            return Err(GroupError::CoordinatorNotAvailable.into());
        }
        self.edit(now, decision, id, |edit| {
            edit.is_share = true;
            let epoch = GroupEpoch {
                epoch: edit.group().group_epoch(),
                topics_hash: 0,
            };
            edit.write(ConsumerChange::Epoch(Some(epoch)));
        });
        Ok(())
    }

    pub(crate) fn share_heartbeat(
        &mut self,
        now: Now,
        request: ConsumerHeartbeat,
        decision: &mut Decision,
    ) -> Result<Heartbeated, Rejected> {
        if let Some(message) = request.share_defect() {
            return Err(Rejected::new(GroupError::InvalidRequest, message));
        }
        let (id, member_id, epoch) = (
            &*request.group_id,
            &*request.member_id,
            request.member_epoch,
        );
        let new = ConsumerGroup::default();
        let group = match epoch == 0 && self.state_of(id) == GroupState::Dead {
            true => &new,
            false => self.share_group(id)?,
        };
        let mut reply = Heartbeated {
            member_id: member_id.to_owned(),
            member_epoch: epoch,
            heartbeat_interval_ms: 0,
            assignment: None,
        };
        if epoch != 0 {
            group.member(member_id, None)?;
        }
        if epoch == LEAVE_EPOCH {
            self.edit(now, decision, id, |edit| {
                edit.remove(&member_id.into(), "it left");
                edit.members_left();
            });
            return Ok(reply);
        }
        let (old, current) = (group.members.get(member_id), group.current(member_id));
        if old.is_none() && group.members.len() >= self.config.share_max_size {
            return Err(GroupError::GroupMaxSizeReached.into());
        } else if ![0, current.epoch, current.previous_epoch].contains(&epoch) {
            let message = format!(
                "The member epoch is {}, not {epoch}. The member must rejoin.",
                current.epoch
            );
            return Err(Rejected::new(Cause::FencedMemberEpoch, message));
        }
        // A member that has missed a response may have missed an assignment.
        let needs_assignment = request.topics.is_some() || epoch != current.epoch;
        let update = Update {
            member_id: member_id.into(),
            replaced: None,
            subscription: request.subscription(old.map(|old| &**old)),
            matched: None,
        };
        self.check_room(id, group, &update, decision)?;
        self.edit(now, decision, id, |edit| {
            edit.is_share = true;
            if !edit.group().has_members() {
                let delay_ms = i64::from(edit.timing().assignment_interval_ms);
                edit.checked.delayed_until_ms = Some(now.steady_ms + delay_ms);
            }
            let resubscribed = edit.update(update);
            edit.assign();
            let is_changed = edit.take_target(member_id, resubscribed);
            edit.renew_session(member_id);
            let current = edit.group().current(member_id);
            reply.member_epoch = current.epoch;
            reply.heartbeat_interval_ms = edit.next_check_ms(member_id);
            reply.assignment = (is_changed || needs_assignment)
                .then(|| current.assigned.keys().copied().collect());
        });
        Ok(reply)
    }
}

impl Edit<'_> {
    /// Gives the member its target, without the topics that it no longer subscribes to. Returns whether its partitions
    /// have changed.
    fn take_target(&mut self, member_id: &str, resubscribed: bool) -> bool {
        let (group, catalog) = (self.group(), &self.shard.catalog);
        let (old, epoch) = (group.current(member_id), group.assignment_epoch());
        if old.epoch == epoch && !resubscribed {
            return false;
        }
        let topics = group.members[member_id]
            .topics
            .iter()
            .filter_map(|name| catalog.topic(name));
        let target = group.target(member_id);
        let subscribed =
            topics.flat_map(|topic| target.range((topic.id, 0)..=(topic.id, i32::MAX)));
        let assigned: Epochs = subscribed.map(|partition| (*partition, 0)).collect();
        let is_changed = !assigned.keys().eq(old.assigned.keys());
        let current = Current {
            epoch,
            previous_epoch: if old.epoch == epoch {
                old.previous_epoch
            } else {
                old.epoch
            },
            progress: Progress::Stable,
            assigned,
            revoking: Epochs::new(),
        };
        self.write(ConsumerChange::Current(member_id.into(), Some(current)));
        is_changed
    }
}

impl ConsumerHeartbeat {
    /// Why a ShareGroupHeartbeat is invalid, in the order of Kafka's checks.
    fn share_defect(&self) -> Option<&'static str> {
        let blank = |text: &str| text.trim().is_empty();
        let ids = [&self.group_id, &self.member_id, &self.client_id].into_iter();
        let mut texts = ids.chain(&self.rack_id).chain(self.topics.iter().flatten());
        let checks = [
            (blank(&self.member_id), "MemberId can't be empty."),
            (blank(&self.group_id), "GroupId can't be empty."),
            (
                self.rack_id.as_deref().is_some_and(blank),
                "RackId can't be empty.",
            ),
            (
                self.member_epoch == 0 && self.topics.as_ref().is_none_or(|t| t.is_empty()),
                "SubscribedTopicNames must be set in first request.",
            ),
            (self.member_epoch < LEAVE_EPOCH, "MemberEpoch is invalid."),
            (
                !texts.all(|text| storable(text)),
                "A string of the request is longer than 32767 bytes.",
            ),
        ];
        checks
            .into_iter()
            .find_map(|(fails, message)| fails.then_some(message))
    }
}
