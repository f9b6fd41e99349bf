//! The checks of a heartbeat. They change no stored state.

use std::sync::Arc;

use super::{Current, Edit, Heartbeat, Member, Settings, StreamsChange, Topology};
use crate::shard::storable;
use crate::{Cause, GroupError, Refusal, Rejected, STATIC_LEAVE_EPOCH};

/// The changes that a heartbeat makes to its member and its group.
pub(super) struct Update {
    /// The static member whose place it takes.
    pub(super) replaced: Option<Arc<str>>,
    /// `None` if it is unchanged.
    pub(super) member: Option<Box<Member>>,
    /// Set if the group has none yet.
    pub(super) topology: Option<Topology>,
}

fn invalid(message: impl Into<String>) -> Rejected {
    Rejected::new(GroupError::InvalidRequest, message)
}

impl Edit<'_> {
    pub(super) fn admit(
        &mut self,
        request: &mut Heartbeat,
        settings: &Settings,
    ) -> Result<Update, Rejected> {
        let replaced = self.check_membership(request, settings)?;
        let group = self.group();
        let old = group
            .members
            .get(replaced.as_deref().unwrap_or(&request.member_id));
        let member = request.member(old.map(|old| &**old));
        let topology = match (
            &group.topology,
            request.topology.take().map(Topology::sorted),
        ) {
            (None, None) => {
                let message = "The group has no topology. The member must rejoin.";
                return Err(Rejected::new(Cause::FencedMemberEpoch, message));
            }
            (Some(own), Some(new)) if new.epoch >= own.epoch && new != *own => {
                return Err(invalid("Topology updates are not supported yet."));
            }
            (Some(_), _) => None,
            (None, new) => new,
        };
        let update = Update {
            replaced,
            member,
            topology,
        };
        self.check_room(&request.member_id, &update)?;
        self.refresh_layout(update.topology.as_ref());
        self.check_owned(request)?;
        Ok(update)
    }

    /// Returns the static member whose place a joining member takes. A retried join replaces nobody.
    fn check_membership(
        &self,
        request: &Heartbeat,
        settings: &Settings,
    ) -> Result<Option<Arc<str>>, Rejected> {
        let (group, id, instance) = (
            self.group(),
            &*request.member_id,
            request.instance_id.as_deref(),
        );
        if request.member_epoch != 0 {
            group.member(id, instance)?;
            return request.check_epoch(group.current(id)).map(|()| None);
        }
        match instance.and_then(|instance| Some((instance, group.static_member(instance)?))) {
            Some((_, owner)) if **owner == *id => Ok(None),
            Some((_, owner)) if group.current(owner).epoch == STATIC_LEAVE_EPOCH => {
                Ok(Some(owner.clone()))
            }
            Some((instance, owner)) => Err(Rejected::new(
                Cause::UnreleasedInstanceId,
                format!("The instance id {instance} is still owned by member {owner}."),
            )),
            None if group.members.len() >= settings.max_size && !group.members.contains_key(id) => {
                Err(Rejected::new(
                    GroupError::GroupMaxSizeReached,
                    format!(
                        "The streams group has reached its maximum capacity of {} members.",
                        settings.max_size
                    ),
                ))
            }
            None => Ok(None),
        }
    }

    /// Checks that the update fits into records and into memory.
    fn check_room(&mut self, member_id: &str, update: &Update) -> Result<(), Rejected> {
        if update.member.is_none() && update.topology.is_none() {
            return Ok(());
        }
        let (shard, group, group_id) = (&*self.shard, self.group(), self.id.to_string());
        let changes = [
            StreamsChange::Member(member_id.into(), update.member.clone()),
            StreamsChange::Topology(update.topology.clone()),
        ];
        let bytes = changes
            .iter()
            .filter_map(|change| change.record("").value)
            .map(|value| value.len());
        let bytes = bytes.max().unwrap_or(0);
        if bytes > shard.config.group_record_bytes_max {
            self.decision
                .refusals
                .push(Refusal::RecordSize { group_id, bytes });
            let message = format!(
                "The topology or the member needs a record of {bytes} bytes. Raise max.message.bytes of __consumer_offsets."
            );
            return Err(Rejected::new(GroupError::UnknownServerError, message));
        }
        let old_id = update.replaced.as_deref().unwrap_or(member_id);
        let old = group.members.get(old_id).map(|old| old.weight(old_id));
        let needed = update
            .member
            .as_ref()
            .map_or(0, |new| new.weight(member_id))
            + update
                .topology
                .as_ref()
                .map_or(0, |topology| topology.weight() + group.weight())
            + shard.durable.bytes_to_pin(&self.id);
        if !shard.may_admit(&self.id, needed, old) {
            self.decision.refusals.push(Refusal::Memory { group_id });
            return Err(GroupError::CoordinatorNotAvailable.into());
        }
        Ok(())
    }

    fn check_owned(&self, request: &Heartbeat) -> Result<(), Rejected> {
        let layout = &self.live.layout;
        let owned = request.owned.iter().filter(|_| layout.obstacle.is_none());
        for (id, index) in owned.flat_map(|tasks| tasks.keys()) {
            let Some(count) = layout.tasks.get(id) else {
                return Err(invalid(format!(
                    "Subtopology {id} does not exist in the topology."
                )));
            };
            if !(0..*count).contains(index) {
                return Err(invalid(format!(
                    "Task {index} for subtopology {id} is invalid. Number of tasks for this subtopology: {count}"
                )));
            }
        }
        Ok(())
    }
}

impl Heartbeat {
    /// The checks that need no group, in Kafka's order.
    pub(super) fn validate(&self) -> Result<(), Rejected> {
        let blank = |text: &str| text.trim().is_empty();
        let (epoch, joins) = (self.member_epoch, self.member_epoch == 0);
        let owns = |active| {
            self.owned
                .as_ref()
                .is_none_or(|owned| owned.values().any(|role| role.is_active() == active))
        };
        let too_low = format!("MemberEpoch is {epoch}, but must be greater than or equal to -2.");
        let checks = [
            (blank(&self.member_id), "MemberId can't be empty."),
            (blank(&self.group_id), "GroupId can't be empty."),
            (
                self.instance_id.as_deref().is_some_and(blank),
                "InstanceId can't be empty.",
            ),
            (
                self.rack_id.as_deref().is_some_and(blank),
                "RackId can't be empty.",
            ),
            (
                joins && self.rebalance_timeout_ms.is_none(),
                "RebalanceTimeoutMs must be provided in first request.",
            ),
            (
                joins && owns(true),
                "ActiveTasks must be empty when (re-)joining.",
            ),
            (
                joins && owns(false),
                "StandbyTasks must be empty when (re-)joining.",
            ),
            (
                joins && self.topology.is_none(),
                "Topology must be non-null when (re-)joining.",
            ),
            (
                epoch == STATIC_LEAVE_EPOCH && self.instance_id.is_none(),
                "InstanceId can't be null.",
            ),
            (epoch < STATIC_LEAVE_EPOCH, too_low.as_str()),
            (
                !joins && self.topology.is_some(),
                "Topology can only be provided when (re-)joining.",
            ),
            (
                !self.texts().all(storable),
                "A string of the request is longer than 32767 bytes.",
            ),
        ];
        checks
            .into_iter()
            .find(|(fails, _)| *fails)
            .map_or(Ok(()), |(_, message)| Err(invalid(message)))
    }

    /// The strings that are stored.
    fn texts(&self) -> impl Iterator<Item = &str> {
        let subtopologies = self
            .topology
            .iter()
            .flat_map(|topology| &topology.subtopologies);
        let internal = subtopologies
            .clone()
            .flat_map(|one| one.changelogs.iter().chain(&one.repartition_sources));
        let pairs = internal
            .flat_map(|topic| &topic.configs)
            .chain(self.tags.iter().flatten());
        let optional = [&self.instance_id, &self.rack_id, &self.process_id]
            .into_iter()
            .flatten();
        optional
            .chain([
                &self.group_id,
                &self.member_id,
                &self.client_id,
                &self.client_host,
            ])
            .chain(self.endpoint.iter().map(|endpoint| &endpoint.host))
            .chain(self.topology.iter().flat_map(Topology::required_topics))
            .chain(subtopologies.clone().flat_map(|one| &one.repartition_sinks))
            .chain(pairs.flat_map(|(key, value)| [key, value]))
            .map(String::as_str)
            .chain(subtopologies.map(|one| &*one.id))
    }

    /// The previous epoch is accepted if the member only missed the response with the current one.
    fn check_epoch(&self, current: &Current) -> Result<(), Rejected> {
        let (epoch, expected) = (self.member_epoch, current.epoch);
        // That response may have promoted a standby.
        let owns_no_more = || {
            self.owned.as_ref().is_some_and(|owned| {
                owned.iter().all(|(task, role)| {
                    current
                        .assigned
                        .get(task)
                        .is_some_and(|own| own.is_active() || !role.is_active())
                })
            })
        };
        if epoch == expected
            || (epoch < expected && epoch == current.previous_epoch && owns_no_more())
        {
            return Ok(());
        }
        Err(Rejected::new(
            Cause::FencedMemberEpoch,
            format!(
                "The member epoch is {expected}, not {epoch}. The member must abandon all its tasks and rejoin."
            ),
        ))
    }

    /// The member after this request. `None` if it is still `old`.
    fn member(&self, old: Option<&Member>) -> Option<Box<Member>> {
        let base = old.cloned().unwrap_or_default();
        let new = Member {
            instance_id: self.instance_id.clone().or(base.instance_id),
            rack_id: self.rack_id.clone().or(base.rack_id),
            client_id: self.client_id.clone(),
            client_host: self.client_host.clone(),
            rebalance_timeout_ms: self
                .rebalance_timeout_ms
                .unwrap_or(base.rebalance_timeout_ms),
            topology_epoch: self
                .topology
                .as_ref()
                .map_or(base.topology_epoch, |topology| topology.epoch),
            process_id: self.process_id.clone().unwrap_or(base.process_id),
            endpoint: self
                .endpoint
                .clone()
                .or(base.endpoint.filter(|_| self.member_epoch != 0)),
            tags: self.tags.clone().unwrap_or(base.tags),
        };
        (old != Some(&new)).then(|| Box::new(new))
    }
}
