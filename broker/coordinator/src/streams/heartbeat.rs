//! StreamsGroupHeartbeat: members join, leave, and confirm or receive tasks. Also their deadlines.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ottla_base::Backoff;

use super::admission::Update;
use super::queries::delayed;
use super::state::tasks_weight;
use super::{
    ChangelogOffsets, Current, Edit, Heartbeat, Heartbeated, InternalTopic, Member, Reply, Role,
    Settings, Status, StatusCode, StreamsChange, Tasks,
};
use crate::consumer::{Deadline, Progress, next_check_ms};
use crate::group::Group;
use crate::memory::{OWNED_TASK_BYTES, TASK_BYTES};
use crate::timers::Timer;
use crate::{
    Decision, Event, GroupState, LEAVE_EPOCH, Now, Record, Refusal, Rejected, STATIC_LEAVE_EPOCH,
    Shard,
};

/// The time between two attempts to create a group's internal topics.
const CREATION_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(15));

impl Shard {
    pub(super) fn streams_heartbeat(
        &mut self,
        now: Now,
        request: Heartbeat,
        decision: &mut Decision,
    ) -> Result<Reply, Rejected> {
        request.validate()?;
        if let Some(Err(message)) = request
            .topology
            .as_ref()
            .map(|topology| topology.validate())
        {
            return Ok(Reply::InvalidTopology(message));
        }
        let id = request.group_id.clone();
        // A classic group without members gives way, and its offsets stay.
        let is_free = matches!(self.state_of(&id), GroupState::Dead | GroupState::Empty)
            && self.durable.consumer(&id).is_none();
        if request.member_epoch != 0 || !is_free {
            self.streams_group(&id)?;
        }
        let heartbeated =
            self.edit_streams(now, decision, &id, |edit| match request.member_epoch {
                0.. => edit.heartbeat(request),
                _ => edit.leave(request),
            });
        heartbeated.map(Reply::Heartbeated)
    }

    /// Gives the members of a loaded group new deadlines.
    pub(crate) fn restore_streams(&mut self, now: Now, decision: &mut Decision, id: &str) {
        let timeout_ms = self.catalog.streams_settings(id).timing.session_timeout_ms;
        self.edit_streams(now, decision, id, |edit| {
            let group = edit.group();
            let ids: BTreeSet<_> = group
                .members
                .keys()
                .chain(group.currents.keys())
                .cloned()
                .collect();
            for id in &ids {
                edit.set_deadline(id, Deadline::Session, Some(timeout_ms));
                edit.watch_revocation(id);
            }
            // Members may not have taken up their targets yet.
            let replicas: usize = edit.group().targets.values().map(Tasks::len).sum();
            let bytes = replicas * (TASK_BYTES + OWNED_TASK_BYTES);
            edit.live.task_bytes = edit.live.task_bytes.max(bytes);
        });
    }

    pub(crate) fn on_streams_deadline(
        &mut self,
        now: Now,
        decision: &mut Decision,
        id: &str,
        member_id: &Arc<str>,
        deadline: Deadline,
    ) {
        let reason = match deadline {
            Deadline::Session => "its session expired",
            _ => "it did not revoke its tasks within the rebalance timeout",
        };
        self.edit_streams(now, decision, id, |edit| {
            edit.remove(member_id, reason);
            edit.member_left();
        });
    }
}

impl Edit<'_> {
    fn heartbeat(&mut self, mut request: Heartbeat) -> Result<Heartbeated, Rejected> {
        let settings = self.shard.catalog.streams_settings(&self.id);
        let update = self.admit(&mut request, &settings)?;
        let id: Arc<str> = request.member_id.as_str().into();
        if !self.group().has_members() {
            self.replace_classic_group();
            self.live.delayed_until_ms =
                Some(self.now.steady_ms + i64::from(settings.initial_rebalance_delay_ms));
        }
        let needs_target = self.update(&id, update);
        self.note_offsets(&id, &mut request);
        self.note_shutdown(&request);
        self.refresh_epoch(needs_target, &settings);
        let delay = self.assign(&settings).err();
        let is_changed = self.reconcile(&id, request.owned.as_ref());
        self.set_deadline(
            &id,
            Deadline::Session,
            Some(settings.timing.session_timeout_ms),
        );

        let create = self.topics_to_create();
        let (current, joins) = (self.group().current(&id), request.member_epoch == 0);
        // A member that reports other tasks may have missed a response.
        let is_behind = request.member_epoch != current.epoch
            || request
                .owned
                .is_some_and(|owned| !same_tasks(&owned, &current.assigned));
        // A member that is told of a delay pauses all its tasks, and a limit can last.
        let delay = delay.filter(|_| self.live.limit.is_none() || current.assigned.is_empty());
        let endpoints_epoch = self.live.endpoints_epoch;
        Ok(Heartbeated {
            member_id: request.member_id,
            member_epoch: current.epoch,
            heartbeat_interval_ms: self.heartbeat_interval_ms(current.progress, &settings),
            statuses: self.statuses(&self.group().members[&id], &settings, delay),
            assignment: (joins || is_changed || is_behind).then(|| current.assigned.clone()),
            endpoints_epoch,
            endpoints: (joins || request.endpoints_epoch != endpoints_epoch)
                .then(|| self.shard.endpoints(self.group())),
            create,
        })
    }

    fn heartbeat_interval_ms(&self, progress: Progress, settings: &Settings) -> i32 {
        // Kafka Streams fails if source topics are missing for two of the intervals that it was given.
        if let Some((StatusCode::MissingSourceTopics, _)) = self.live.layout.obstacle {
            return settings.timing.heartbeat_interval_ms;
        }
        let (until_ms, target) = (self.live.delayed_until_ms, self.group().target_epoch);
        next_check_ms(self.now, settings.timing, until_ms, target, progress)
    }

    fn leave(&mut self, request: Heartbeat) -> Result<Heartbeated, Rejected> {
        self.group()
            .member(&request.member_id, request.instance_id.as_deref())?;
        self.note_shutdown(&request);
        let id: Arc<str> = request.member_id.as_str().into();
        if request.member_epoch == LEAVE_EPOCH {
            self.remove(&id, "it left");
            self.member_left();
        } else {
            let current = self.group().current(&id);
            // Its successor starts with epoch 0.
            let reset = |role: Role| {
                if role.is_active() {
                    Role::Active(0)
                } else {
                    role
                }
            };
            let away = Current {
                epoch: STATIC_LEAVE_EPOCH,
                assigned: current
                    .assigned
                    .iter()
                    .map(|(task, role)| (task.clone(), reset(*role)))
                    .collect(),
                revoking: Tasks::new(),
                ..*current
            };
            self.write(StreamsChange::Current(id.clone(), Some(away)));
            self.watch_revocation(&id);
        }
        Ok(Heartbeated {
            member_id: request.member_id,
            member_epoch: request.member_epoch,
            ..Heartbeated::default()
        })
    }

    fn replace_classic_group(&mut self) {
        (self.shard).with_group(self.now, self.decision, &self.id, Group::dissolve);
        if self.shard.durable.metadata(&self.id).is_some() {
            self.decision
                .records
                .push(Record::group_tombstone(&self.id));
        }
    }

    /// Stores the update. Returns whether it needs a new target assignment.
    fn update(&mut self, id: &Arc<str>, update: Update) -> bool {
        let mut needs_target = false;
        if let Some(topology) = update.topology {
            self.write(StreamsChange::Topology(Some(topology)));
        }
        if let Some(old_id) = update.replaced {
            // The id may be that of another member, whose tasks then need a new owner.
            needs_target = self.group().members.contains_key(id);
            self.replace(&old_id, id);
        }
        if let Some(new) = update.member {
            // A static member keeps its tasks when it restarts on another host.
            needs_target |= new.instance_id.is_none()
                || self.group().members.get(id).is_none_or(|old| {
                    (old.topology_epoch, &old.rack_id, &old.tags, &old.process_id)
                        != (new.topology_epoch, &new.rack_id, &new.tags, &new.process_id)
                });
            self.endpoint_changed(id);
            self.write(StreamsChange::Member(id.clone(), Some(new)));
            self.endpoint_changed(id);
        }
        needs_target
    }

    /// Moves a static member's tasks to its new id.
    fn replace(&mut self, old_id: &Arc<str>, id: &Arc<str>) {
        let group = self.group();
        let (member, target) = (group.members[old_id].clone(), group.target(old_id).clone());
        let current = Current {
            epoch: 0,
            previous_epoch: 0,
            ..group.current(old_id).clone()
        };
        self.remove(old_id, "a new member took over its instance id");
        self.write(StreamsChange::Member(id.clone(), Some(member)));
        self.write(StreamsChange::Target(id.clone(), Some(target)));
        self.write(StreamsChange::Current(id.clone(), Some(current)));
    }

    /// Frees the member's tasks.
    fn remove(&mut self, id: &Arc<str>, reason: &str) {
        self.set_deadline(id, Deadline::Session, None);
        self.set_deadline(id, Deadline::Revoke, None);
        self.take_offsets(id);
        self.endpoint_changed(id);
        self.write(StreamsChange::Current(id.clone(), None));
        self.write(StreamsChange::Target(id.clone(), None));
        self.write(StreamsChange::Member(id.clone(), None));
        self.decision.events.push(Event::MemberRemoved {
            group_id: self.id.to_string(),
            member_id: id.to_string(),
            reason: reason.to_owned(),
        });
    }

    /// Makes all members fetch the endpoints again, if this member has one.
    pub(super) fn endpoint_changed(&mut self, id: &str) {
        if self
            .group()
            .members
            .get(id)
            .is_some_and(|member| member.endpoint.is_some())
        {
            self.live.endpoints_epoch = self.live.endpoints_epoch.checked_add(1).unwrap_or(0);
        }
    }

    fn note_shutdown(&mut self, request: &Heartbeat) {
        if request.requests_shutdown {
            self.live
                .shutdown_by
                .get_or_insert_with(|| request.member_id.clone());
        }
    }

    /// The offsets only guide the assignor, so they are dropped if memory is short.
    fn note_offsets(&mut self, id: &Arc<str>, request: &mut Heartbeat) {
        if request.offsets.is_none() && request.end_offsets.is_none() {
            return;
        }
        let old = self.take_offsets(id);
        let new = ChangelogOffsets {
            offsets: request.offsets.take().unwrap_or(old.offsets),
            end_offsets: request.end_offsets.take().unwrap_or(old.end_offsets),
        };
        if new.weight() + self.shard.config.pinned_reserve_bytes > self.shard.room_bytes() {
            let group_id = self.id.to_string();
            return self.decision.refusals.push(Refusal::Memory { group_id });
        }
        self.shard.streams.bytes += new.weight();
        self.live.offsets.insert(id.clone(), new);
    }

    fn take_offsets(&mut self, id: &str) -> ChangelogOffsets {
        let old = self.live.offsets.remove(id).unwrap_or_default();
        self.shard.streams.bytes -= old.weight();
        old
    }

    /// One member at a time is asked to create them.
    fn topics_to_create(&mut self) -> Vec<InternalTopic> {
        let (creation, missing) = (&mut self.live.creation, &self.live.layout.missing);
        if missing.is_empty() {
            *creation = Default::default();
        } else if creation
            .next_ms
            .is_none_or(|next_ms| next_ms <= self.now.steady_ms)
        {
            let delay = CREATION_BACKOFF.delay_after(creation.attempts);
            creation.next_ms = Some(self.now.steady_ms + delay.as_millis() as i64);
            creation.attempts = creation.attempts.saturating_add(1);
            return missing.clone();
        }
        Vec::new()
    }

    fn statuses(&self, member: &Member, settings: &Settings, delay: Option<&str>) -> Vec<Status> {
        let own = member.topology_epoch;
        let stale = self
            .group()
            .topology
            .as_ref()
            .filter(|topology| own < topology.epoch)
            .map(|topology| {
                let detail = format!(
                    "The member's topology epoch {own} is behind the group's topology epoch {}.",
                    topology.epoch
                );
                (StatusCode::StaleTopology, detail)
            });
        let delay = delay.map(delayed);
        let obstacle = self.live.explain(self.live.layout.obstacle.clone());
        let shutdown = self.live.shutdown_by.as_ref().map(|id| {
            let detail = format!("Streams group member {id} encountered a fatal error and requested a shutdown for the entire application.");
            (StatusCode::ShutdownApplication, detail)
        });
        let lacking = settings
            .rack_tags
            .iter()
            .filter(|key| !member.tags.contains_key(*key));
        let lacking: Vec<&str> = lacking.map(String::as_str).collect();
        let tags = (!lacking.is_empty()).then(|| {
            let detail = format!(
                "Missing required client tags for rack-aware standby assignment: [{}]. Set client.tag.<key> in the application.",
                lacking.join(", ")
            );
            (StatusCode::MissingClientTags, detail)
        });
        [stale, delay, obstacle, shutdown, tags]
            .into_iter()
            .flatten()
            .collect()
    }

    /// Starts the rebalance timeout if the member must revoke tasks, and cancels it otherwise.
    pub(super) fn watch_revocation(&mut self, id: &Arc<str>) {
        let (group, current) = (self.group(), self.group().current(id));
        let member = group
            .members
            .get(id)
            .filter(|_| current.progress == Progress::Revoking && current.epoch >= 0);
        self.set_deadline(
            id,
            Deadline::Revoke,
            member.map(|member| member.rebalance_timeout_ms),
        );
    }

    /// `None` cancels it.
    fn set_deadline(&mut self, id: &Arc<str>, deadline: Deadline, timeout_ms: Option<i32>) {
        let timer = Timer::Streams {
            group: self.id.clone(),
            member: id.clone(),
            deadline,
        };
        match timeout_ms {
            Some(ms) => self
                .shard
                .timers
                .set(timer, self.now.steady_ms + i64::from(ms)),
            None => self.shard.timers.cancel(timer),
        }
    }
}

impl ChangelogOffsets {
    fn weight(&self) -> usize {
        tasks_weight(&self.offsets, TASK_BYTES) + tasks_weight(&self.end_offsets, TASK_BYTES)
    }
}

/// Ignores the epochs of active tasks.
fn same_tasks(a: &Tasks, b: &Tasks) -> bool {
    a.keys().eq(b.keys())
        && a.values()
            .zip(b.values())
            .all(|(a, b)| a.is_active() == b.is_active())
}
