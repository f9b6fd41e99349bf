//! Disk space for moves: what brokers report, and which moves have a reservation.
//!
//! The metadata says which moves are wanted. A leader copies data only for those with a reservation. Reservations are not
//! replicated: brokers report the ones they hold, and a new controller adopts them. `space/ledger.rs` does the accounting.
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_proto::ids::{GroupId, NodeId, PartitionId};
use ottla_proto::limits::{FULL_DISK_REST_MS, MOVE_REPORT_MS, MOVE_RETRY_MS};
use ottla_proto::metadata::{Group, Image};
use ottla_proto::peer::{DiskUsage, Reservations, ReservedReplica};
use tokio::time::Instant;

use crate::balance::{Blocked, Cause, Obstacle};
use crate::load::Meter;

mod capacity;
mod ledger;

use capacity::Capacity;
pub(crate) use ledger::{Fit, Ledger};

/// What space is reserved for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Reservation {
    /// A new member of a group.
    Replica(GroupId, NodeId),
    /// A partition's copy, on all members of its group.
    Copy(PartitionId),
}

impl Reservation {
    pub fn all_of(list: &Reservations) -> impl Iterator<Item = Reservation> {
        let replicas = list
            .replicas
            .iter()
            .map(|r| Reservation::Replica(GroupId(r.group), r.broker));
        replicas.chain(
            list.copies
                .iter()
                .map(|id| Reservation::Copy(PartitionId(*id))),
        )
    }
}

/// A move that was undone because it was filling a broker's disk.
pub(crate) struct Reverted {
    pub group: GroupId,
    pub broker: NodeId,
    /// It was a manual reassignment, which the controller does not start again.
    pub is_cancelled: bool,
}

/// One registration of a broker.
struct Reporter {
    epoch: i64,
    /// When this controller last saw it fenced, or else first saw it.
    since: Instant,
    usage: Option<DiskUsage>,
    capacity: Option<Capacity>,
}

#[derive(Default)]
pub(crate) struct Space {
    leader_epoch: Option<i32>,
    brokers: BTreeMap<NodeId, Reporter>,
    /// Live brokers that have not reported within a session timeout: they run an older release.
    silent: BTreeSet<NodeId>,
    reserved: BTreeSet<Reservation>,
    updated_at: Option<Instant>,
    /// When a move to each broker was last reverted, and for how long no other one starts.
    pauses: BTreeMap<NodeId, (Instant, Duration)>,
    cancelled: BTreeMap<GroupId, (NodeId, Instant)>,
    /// See [`crate::Controller::space_problems`].
    pub problems: Vec<String>,
    /// The time of the last decision, and the repairs that it could not make.
    pub blocked: Option<(Instant, Blocked)>,
    pub meter: Meter,
}

impl Space {
    /// Forgets what this node knew in an earlier term.
    pub fn activate(&mut self, leader_epoch: i32) {
        let leader_epoch = Some(leader_epoch);
        if self.leader_epoch != leader_epoch {
            *self = Space {
                leader_epoch,
                ..Space::default()
            };
        }
    }

    /// Takes a broker's report, and answers with the reservations of its groups. `timeout` is the session timeout.
    pub fn report(
        &mut self,
        image: &Image,
        id: NodeId,
        usage: DiskUsage,
        timeout: Duration,
        now: Instant,
    ) -> Reservations {
        if self.usage(id).is_none() {
            self.reserved
                .extend(usage.held.iter().flat_map(Reservation::all_of));
        }
        let splits = self.meter.report(image, id, &usage, now);
        if let Some(broker) = image.broker(id) {
            let earlier = self.brokers.get(&id).and_then(|known| known.capacity);
            let reporter = Reporter {
                epoch: broker.epoch,
                since: now,
                capacity: Capacity::after(earlier, &usage, broker.disk_full, now),
                usage: Some(usage),
            };
            self.brokers.insert(id, reporter);
        }
        // An update visits every group, so a large cluster cannot afford one per report.
        let interval = Duration::from_millis(MOVE_REPORT_MS / 2);
        if self.updated_at.is_none_or(|at| at + interval <= now) {
            self.update(image, timeout, now);
        }
        let is_member = |group| image.group(group).is_some_and(|g| g.has_replica(id));
        let mut reply = Reservations {
            splits,
            ..Reservations::default()
        };
        for reservation in &self.reserved {
            match *reservation {
                Reservation::Replica(group, broker) if is_member(group) => {
                    reply.replicas.push(ReservedReplica {
                        group: group.0,
                        broker,
                    });
                }
                Reservation::Copy(copy)
                    if image.copy(copy).is_some_and(|to| is_member(to.group)) =>
                {
                    reply.copies.push(copy.0)
                }
                _ => {}
            }
        }
        reply
    }

    /// Grants and withdraws reservations, and returns what is left for further moves.
    pub fn update(&mut self, image: &Image, timeout: Duration, now: Instant) -> Ledger {
        self.updated_at = Some(now);
        self.brokers
            .retain(|id, known| image.broker(*id).is_some_and(|b| b.epoch == known.epoch));
        self.silent.clear();
        for broker in image.brokers() {
            let new = Reporter {
                epoch: broker.epoch,
                since: now,
                usage: None,
                capacity: None,
            };
            let known = self.brokers.entry(broker.id).or_insert(new);
            if broker.fenced {
                known.since = now;
            } else if known.usage.is_none() && now.saturating_duration_since(known.since) >= timeout
            {
                self.silent.insert(broker.id);
            }
        }
        let rest = Duration::from_millis(FULL_DISK_REST_MS);
        self.pauses
            .retain(|_, (at, pause)| now < *at + *pause + rest);
        let is_unchanged = |group: &Group| group.former.is_empty() && group.partitions > 0;
        self.cancelled
            .retain(|id, (_, at)| now < *at + rest && image.group(*id).is_some_and(is_unchanged));
        let (ledger, reserved) = Ledger::new(image, self, now);
        self.reserved = reserved;
        ledger
    }

    pub fn note_reverted(&mut self, reverted: &Reverted, now: Instant) {
        let Reverted {
            group,
            broker,
            is_cancelled,
        } = *reverted;
        tracing::warn!(%group, broker, "reverting a move that is filling a disk");
        if !self.is_paused(broker, now) {
            let doubled = self.pauses.get(&broker).map(|(_, pause)| *pause * 2);
            let pause = doubled.unwrap_or(Duration::from_millis(MOVE_RETRY_MS));
            self.pauses.insert(
                broker,
                (now, pause.min(Duration::from_millis(FULL_DISK_REST_MS))),
            );
        }
        if is_cancelled {
            self.cancelled.insert(group, (broker, now));
        }
    }

    /// Describes the moves that lack space, and adds the recently cancelled ones to `blocked`.
    pub fn explain(&mut self, ledger: &Ledger, blocked: &mut Blocked) {
        let cause = Cause::DiskFull;
        let waiting = blocked
            .iter()
            .filter(|(obstacle, _)| obstacle.cause == cause);
        let waiting = waiting.map(|(Obstacle { broker, .. }, groups)| {
            let moves = match groups.len() {
                1 => "1 move waits".to_owned(),
                count => format!("{count} moves wait"),
            };
            format!(
                "{moves} for disk space on broker {broker}: {}",
                ledger.shortage(*broker)
            )
        });
        self.problems = waiting.collect();
        let mut filled = BTreeSet::new();
        for (group, &(broker, _)) in &self.cancelled {
            blocked
                .entry(Obstacle { cause, broker })
                .or_default()
                .insert(*group);
            if filled.insert(broker) {
                self.problems.push(format!("a reassignment was cancelled because it was filling the disk of broker {broker}"));
            }
        }
    }

    /// Adds the moves that corrupt data blocks to the descriptions of [`Space::explain`].
    pub fn explain_corruption(&mut self, image: &Image) {
        for (broker, known) in &self.brokers {
            for (id, offset) in known.usage.iter().flat_map(|usage| &usage.corrupt) {
                if let Some((topic, index)) = image.partition_by_id(PartitionId(*id)) {
                    self.problems.push(format!(
                        "{}-{index} and its Raft group cannot move, because broker {broker} cannot read it from offset \
                         {offset}: see docs/runbooks/OttlaDamagedData.md",
                        topic.name
                    ));
                }
            }
        }
    }

    /// Brokers that report a hung or very slow disk.
    pub fn failing(&self) -> BTreeSet<NodeId> {
        let ids = self.brokers.keys().copied();
        ids.filter(|id| self.usage(*id).is_some_and(|usage| usage.is_failing))
            .collect()
    }

    fn usage(&self, id: NodeId) -> Option<&DiskUsage> {
        self.brokers.get(&id)?.usage.as_ref()
    }

    fn is_awaited(&self, id: NodeId) -> bool {
        self.usage(id).is_none() && !self.silent.contains(&id)
    }

    fn is_paused(&self, id: NodeId, now: Instant) -> bool {
        self.pauses
            .get(&id)
            .is_some_and(|(at, pause)| now < *at + *pause)
    }
}

#[cfg(test)]
mod tests;
