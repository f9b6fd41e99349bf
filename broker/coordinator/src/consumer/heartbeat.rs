//! ConsumerGroupHeartbeat: joins, leaves, changes a subscription, and confirms or receives partitions.

use std::sync::Arc;

use super::membership::Update;
use super::{
    ConsumerChange, ConsumerConfig, ConsumerGroup, ConsumerHeartbeat, Current, Deadline, Epochs,
    Heartbeated, LEAVE_EPOCH, Matched, STATIC_LEAVE_EPOCH, Subscription, pattern,
};
use crate::shard::storable;
use crate::{Cause, Decision, GroupError, Now, Refusal, Rejected, Shard, Token, re2};

impl Shard {
    /// `None` if the response is held.
    pub(crate) fn consumer_heartbeat(
        &mut self,
        now: Now,
        token: Token,
        mut request: ConsumerHeartbeat,
        decision: &mut Decision,
    ) -> Result<Option<Heartbeated>, Rejected> {
        request.validate(&self.config.consumer)?;
        if request.member_epoch < 0 {
            return self.consumer_leave(now, request, decision).map(Some);
        }
        if request.member_id.is_empty() {
            request.member_id = (self.ids)().to_string();
        }
        let id = request.group_id.as_str();
        let joins = request.member_epoch == 0;
        let is_new = joins && self.durable.consumer(id).is_none();
        let upgraded = is_new.then(|| self.upgraded(id)).transpose()?;
        let group = match &upgraded {
            Some(group) => group,
            None => self.consumer_group(id)?,
        };
        let update = self.admit(now, group, &request, decision)?;

        Ok(self.edit(now, decision, id, |edit| {
            if let Some(group) = upgraded {
                edit.upgrade(group);
            }
            let member_id = &request.member_id;
            if update.subscription.is_some() {
                // The member may have used the classic protocol until now.
                edit.cancel_deadline(member_id, Deadline::Join);
                edit.cancel_deadline(member_id, Deadline::Sync);
            }
            edit.set_viewer(&update, request.viewer.as_ref());
            let resubscribed = edit.update(update);
            edit.assign();
            let is_changed = edit.reconcile(member_id, request.owned.as_ref(), resubscribed);
            edit.renew_session(member_id);
            let is_held = joins && edit.hold_join(member_id, token);
            (!is_held).then(|| edit.answer(member_id, is_changed || request.is_full()))
        }))
    }

    /// Makes all checks that depend on the group, and changes nothing.
    fn admit(
        &self,
        now: Now,
        group: &ConsumerGroup,
        request: &ConsumerHeartbeat,
        decision: &mut Decision,
    ) -> Result<Update, Rejected> {
        let (id, instance) = (request.member_id.as_str(), request.instance_id.as_deref());
        self.check_size(group, id, instance)?;
        let replaced = match request.member_epoch {
            0 => request.replaced(group)?,
            _ => {
                group.member(id, instance)?;
                request.check_epoch(group.current(id))?;
                None
            }
        };
        let old = group.members.get(replaced.as_deref().unwrap_or(id));
        let subscription = request.subscription(old.map(|old| &**old));
        let pattern = subscription.as_ref().map(|new| new.pattern.as_str());
        let pattern = pattern.filter(|p| !p.is_empty() && !group.patterns.contains_key(*p));
        let matched = pattern.map(|p| self.resolve(now, &request.group_id, p, decision));
        let mut matched = matched.transpose()?;
        if let Some((matched, viewer)) = matched.as_mut().zip(request.viewer.as_ref()) {
            matched.topics.retain(|topic| (viewer.may_describe)(topic));
        }
        let update = Update {
            member_id: id.into(),
            replaced,
            matched,
            subscription,
        };
        self.check_room(&request.group_id, group, &update, decision)?;
        Ok(update)
    }

    fn resolve(
        &self,
        now: Now,
        group_id: &str,
        text: &str,
        decision: &mut Decision,
    ) -> Result<Matched, Rejected> {
        pattern::resolve(text, &*self.catalog, now).map_err(|error| {
            if error == re2::Error::TooLarge {
                let group_id = group_id.to_owned();
                decision.refusals.push(Refusal::PatternSize { group_id });
            }
            Rejected::new(
                Cause::InvalidRegularExpression,
                format!(
                    "SubscribedTopicRegex `{text}` is not a valid regular expression: {error}."
                ),
            )
        })
    }

    fn consumer_leave(
        &mut self,
        now: Now,
        request: ConsumerHeartbeat,
        decision: &mut Decision,
    ) -> Result<Heartbeated, Rejected> {
        let group = self.consumer_group(&request.group_id)?;
        group.member(&request.member_id, request.instance_id.as_deref())?;
        let id: Arc<str> = request.member_id.as_str().into();
        self.edit(now, decision, &request.group_id, |edit| {
            if request.member_epoch == LEAVE_EPOCH {
                edit.remove(&id, "it left");
                return edit.members_left();
            }
            let current = edit.group().current(&id);
            let away = Current {
                epoch: STATIC_LEAVE_EPOCH,
                assigned: current.assigned.keys().map(|p| (*p, 0)).collect(),
                revoking: Epochs::new(),
                ..*current
            };
            edit.cancel_deadline(&id, Deadline::Revoke);
            edit.forget_pace(&id);
            edit.write(ConsumerChange::Current(id.clone(), Some(away)));
        });
        Ok(Heartbeated {
            member_id: request.member_id,
            member_epoch: request.member_epoch,
            heartbeat_interval_ms: 0,
            assignment: None,
        })
    }
}

impl ConsumerHeartbeat {
    fn validate(&self, config: &ConsumerConfig) -> Result<(), Rejected> {
        if let Some(message) = self.defect() {
            return Err(Rejected::new(GroupError::InvalidRequest, message));
        }
        let supported = || config.assignors.iter().map(|assignor| assignor.name());
        match &self.assignor {
            Some(name) if !supported().any(|known| known == name) => {
                let all = supported().collect::<Vec<_>>().join(", ");
                Err(Rejected::new(
                    Cause::UnsupportedAssignor,
                    format!("ServerAssignor {name} is not supported. Supported assignors: {all}."),
                ))
            }
            _ => Ok(()),
        }
    }

    /// Why the request is invalid, in the order of Kafka's checks.
    fn defect(&self) -> Option<&'static str> {
        let blank = |text: &str| text.trim().is_empty();
        let epoch = self.member_epoch;
        let needs_id = self.requires_member_id || epoch > 0 || epoch == LEAVE_EPOCH;
        let ids = [
            &self.group_id,
            &self.member_id,
            &self.client_id,
            &self.client_host,
        ];
        let optional = [&self.instance_id, &self.rack_id, &self.pattern];
        let mut texts = (ids.into_iter())
            .chain(optional.into_iter().flatten())
            .chain(self.topics.iter().flatten());
        Some(if needs_id && blank(&self.member_id) {
            "MemberId can't be empty."
        } else if blank(&self.group_id) {
            "GroupId can't be empty."
        } else if self.instance_id.as_deref().is_some_and(blank) {
            "InstanceId can't be empty."
        } else if self.rack_id.as_deref().is_some_and(blank) {
            "RackId can't be empty."
        } else if epoch == 0 && self.rebalance_timeout_ms.is_none() {
            "RebalanceTimeoutMs must be provided in first request."
        } else if epoch == 0 && self.owned.as_ref().is_none_or(|owned| !owned.is_empty()) {
            "TopicPartitions must be empty when (re-)joining."
        } else if epoch == 0 && self.topics.is_none() && self.pattern.is_none() {
            "Either SubscribedTopicNames or SubscribedTopicRegex must be non-null when (re-)joining."
        } else if epoch == STATIC_LEAVE_EPOCH && self.instance_id.is_none() {
            "InstanceId can't be null."
        } else if epoch < STATIC_LEAVE_EPOCH {
            "MemberEpoch is invalid."
        } else if !texts.all(|text| storable(text)) {
            "A string of the request is longer than 32767 bytes."
        } else {
            return None;
        })
    }

    /// A client sends all fields when it joins and after an error, and then needs its assignment.
    fn is_full(&self) -> bool {
        let subscribes = self.topics.is_some() || self.pattern.is_some();
        subscribes && self.rebalance_timeout_ms.is_some() && self.owned.is_some()
    }

    /// The static member whose place a joining member takes. A retried join replaces nobody.
    fn replaced(&self, group: &ConsumerGroup) -> Result<Option<Arc<str>>, Rejected> {
        let Some(instance) = &self.instance_id else {
            return Ok(None);
        };
        let owner = group.static_member(instance);
        let Some(owner) = owner.filter(|owner| ***owner != *self.member_id) else {
            return Ok(None);
        };
        // Classic static members do not leave when they shut down.
        if group.current(owner).epoch == STATIC_LEAVE_EPOCH
            || group.members[owner].classic.is_some()
        {
            return Ok(Some(owner.clone()));
        }
        Err(Rejected::new(
            Cause::UnreleasedInstanceId,
            format!("The instance id {instance} is still owned by member {owner}."),
        ))
    }

    /// The previous epoch is accepted if the member only missed the response with the current one.
    fn check_epoch(&self, current: &Current) -> Result<(), Rejected> {
        let (epoch, expected) = (self.member_epoch, current.epoch);
        let owns_no_more = || {
            let owned = self.owned.as_ref();
            owned.is_some_and(|owned| owned.iter().all(|p| current.assigned.contains_key(p)))
        };
        if epoch == expected
            || (epoch < expected && epoch == current.previous_epoch && owns_no_more())
        {
            return Ok(());
        }
        Err(Rejected::new(
            Cause::FencedMemberEpoch,
            format!(
                "The member epoch is {expected}, not {epoch}. The member must abandon all its partitions and rejoin."
            ),
        ))
    }

    /// The member's subscription after this request. `None` if it is still `old`.
    pub(super) fn subscription(&self, old: Option<&Subscription>) -> Option<Box<Subscription>> {
        fn keeps<T: PartialEq>(new: &Option<T>, old: Option<&T>) -> bool {
            new.is_none() || new.as_ref() == old
        }
        let is_same = |old: &Subscription| {
            (&old.client_id, &old.client_host) == (&self.client_id, &self.client_host)
                && old.classic.is_none()
                && keeps(&self.instance_id, old.instance_id.as_ref())
                && keeps(&self.rack_id, old.rack_id.as_ref())
                && keeps(&self.assignor, old.assignor.as_ref())
                && keeps(&self.topics, Some(&old.topics))
                && keeps(&self.pattern, Some(&old.pattern))
                && keeps(&self.rebalance_timeout_ms, Some(&old.rebalance_timeout_ms))
        };
        if old.is_some_and(is_same) {
            return None;
        }
        let old = old.cloned().unwrap_or_default();
        Some(Box::new(Subscription {
            instance_id: self.instance_id.clone().or(old.instance_id),
            rack_id: self.rack_id.clone().or(old.rack_id),
            client_id: self.client_id.clone(),
            client_host: self.client_host.clone(),
            topics: self.topics.clone().unwrap_or(old.topics),
            pattern: self.pattern.clone().unwrap_or(old.pattern),
            rebalance_timeout_ms: (self.rebalance_timeout_ms).unwrap_or(old.rebalance_timeout_ms),
            assignor: self.assignor.clone().or(old.assignor),
            classic: None,
        }))
    }
}
