//! Hands groups to their preferred replicas: on request (`ElectLeaders`), and by itself where
//! `auto.leader.rebalance.enable` says so, once the preferred replica has been in sync for a while. A
//! group's partitions have one leader, and move together. A broker that is drained leads nothing that another
//! can lead, nor does one whose disk is full or very slow, where another one's is not, nor one that is
//! out of service.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_controller::balance::is_drained;
use ottla_log::Trouble;
use ottla_proto::ids::{GroupId, NodeId};
use ottla_proto::limits::{
    LEADER_HANDOVER_WAIT_MS, PREFERRED_LAG_MS, PREFERRED_LOOK_MS, PREFERRED_STEADY_MS,
};
use ottla_proto::metadata::Image;
use ottla_raft::{DiskState, Group, Groups, MemberProgress, MembershipError, Shortage, node_of};
use tokio::time::Instant;

use crate::cluster::leader_monitor;
use crate::controller_client::session::Session;
use crate::metadata::Metadata;

pub struct Preferred {
    pub metadata: Arc<Metadata>,
    pub groups: Arc<Groups>,
    pub session: Arc<Session>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HandOverError {
    #[error("broker {0} lags too far behind the leader, or its disk is full or very slow")]
    NotInSync(NodeId),
    #[error(transparent)]
    Group(#[from] MembershipError),
}

/// Hands the group to the broker's replica, which follows closely, and waits until it leads.
pub async fn hand_over(image: &Image, group: &Group, to: NodeId) -> Result<(), HandOverError> {
    let replica = close_follower(image, group, to).ok_or(HandOverError::NotInSync(to))?;
    transfer(group, replica).await
}

/// Hands the group to the broker that asks for it: that it can be sent clients, it knows better than a leader that may
/// have lost the controller.
pub async fn hand_over_to_caller(group: &Group, caller: NodeId) -> Result<(), HandOverError> {
    let follower = followers(group).find(|replica| node_of(*replica) == caller);
    let replica = follower.ok_or(HandOverError::NotInSync(caller))?;
    transfer(group, replica).await
}

async fn transfer(group: &Group, replica: u64) -> Result<(), HandOverError> {
    let wait = Duration::from_millis(LEADER_HANDOVER_WAIT_MS);
    Ok(group.transfer_leader(replica, wait).await?)
}

/// Replicas that vote, answer, have a healthy disk with room, and have had all there was a moment ago.
fn followers(group: &Group) -> impl Iterator<Item = u64> {
    let close = group.in_sync(Duration::from_millis(PREFERRED_LAG_MS));
    let has_room = |replica: &u64| group.shortage(*replica) == Shortage::None;
    let is_healthy = |replica: &u64| group.has_healthy_disk(*replica);
    close.into_iter().filter(has_room).filter(is_healthy)
}

/// The one of them that an active broker has.
fn close_follower(image: &Image, group: &Group, broker: NodeId) -> Option<u64> {
    let broker = image.broker(broker).filter(|broker| broker.is_active())?;
    followers(group).find(|replica| *replica == broker.replica_id())
}

/// Since when something has been so of a group, and in which epoch of its leader.
pub type Since = BTreeMap<GroupId, (i32, Instant)>;

impl Preferred {
    /// Looks for ever.
    pub async fn run(self) {
        let mut ticks = tokio::time::interval(Duration::from_millis(PREFERRED_LOOK_MS));
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let (mut since, mut checked) = (Since::new(), Instant::now());
        loop {
            ticks.tick().await;
            let image = self.metadata.current();
            let now = Instant::now();
            note(&mut since, self.close(&image), now);
            if self.session.standing().is_out_of_service() {
                let wanted = |member: &MemberProgress| {
                    image
                        .broker(member.node)
                        .is_none_or(|other| other.is_active())
                };
                let mut groups = self.groups.all();
                groups.sort_by_key(|group| group.id);
                let max_lag = Duration::from_millis(PREFERRED_LAG_MS);
                leader_monitor::hand_over(groups, max_lag, &wanted).await;
                continue;
            }
            if self.groups.disk().state() == DiskState::Degraded {
                self.leave_slow_disk().await;
                continue;
            }
            let replication = &self.metadata.config().replication;
            let is_full = self.groups.trouble() == Some(Trouble::DiskFull);
            if replication.drain || is_full {
                let max_lag = Duration::from_millis(PREFERRED_LAG_MS);
                let wanted = |member: &MemberProgress| {
                    let has_room = member.shortage == Shortage::None;
                    !is_drained(&image, member.node)
                        && (has_room || replication.drain)
                        && self.groups.has_healthy_disk(member.node)
                };
                leader_monitor::hand_over(self.groups.all(), max_lag, &wanted).await;
                continue;
            }
            let interval = Duration::from_secs(replication.leader_check_interval_s.into());
            if now < checked + interval {
                continue;
            }
            checked = now;
            if replication.leader_rebalance {
                for id in steady(&since, now) {
                    self.give_back(&image, id).await;
                }
            }
        }
    }

    /// Transfers the groups that can commit without this node. The others would be as slow under any leader.
    async fn leave_slow_disk(&self) {
        let mut groups = self.groups.all();
        groups.retain(|group| group.has_healthy_majority_elsewhere());
        groups.sort_by_key(|group| group.id);
        let wanted = |member: &MemberProgress| {
            member.shortage == Shortage::None && self.groups.has_healthy_disk(member.node)
        };
        leader_monitor::hand_over(groups, Duration::from_millis(PREFERRED_LAG_MS), &wanted).await;
    }

    /// Groups that this broker leads in place of their preferred replica, which follows closely.
    fn close(&self, image: &Image) -> Vec<(GroupId, i32)> {
        let groups = image.groups().filter_map(|known| {
            let group = self.groups.get(known.id)?;
            let epoch = group.leader_epoch()?;
            let preferred = known.members[0];
            let is_other = preferred != group.node() && !is_drained(image, preferred);
            let is_close = is_other && close_follower(image, &group, preferred).is_some();
            is_close.then_some((known.id, epoch))
        });
        groups.collect()
    }

    async fn give_back(&self, image: &Image, id: GroupId) {
        let (Some(known), Some(group)) = (image.group(id), self.groups.get(id)) else {
            return;
        };
        let to = known.members[0];
        match hand_over(image, &group, to).await {
            Ok(()) => {
                tracing::info!(group = %id, to, "transferred leadership to the preferred replica")
            }
            Err(error) => {
                tracing::warn!(group = %id, to, %error, "preferred leader election failed");
            }
        }
    }
}

/// A group that is not among `seen` begins anew when it is again, and so does one with a new leader epoch.
pub fn note(since: &mut Since, seen: Vec<(GroupId, i32)>, now: Instant) {
    let before = std::mem::take(since);
    let noted = seen.into_iter().map(|(id, epoch)| {
        let known = before.get(&id).filter(|(known, _)| *known == epoch);
        (id, (epoch, known.map_or(now, |(_, at)| *at)))
    });
    *since = noted.collect();
}

fn steady(since: &Since, now: Instant) -> Vec<GroupId> {
    let long = Duration::from_millis(PREFERRED_STEADY_MS);
    let steady = since.iter().filter(|(_, (_, at))| now - *at >= long);
    steady.map(|(id, _)| *id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_who_stays_close_in_one_epoch_is_steady() {
        let (one, two) = (GroupId(1), GroupId(2));
        let (began, mut since) = (Instant::now(), Since::new());
        let at = |looks: u64| began + Duration::from_millis(looks * PREFERRED_STEADY_MS / 4);
        for (look, close, expected) in [
            (0, vec![(one, 5), (two, 7)], vec![]),
            (1, vec![(one, 5)], vec![]),
            (2, vec![(one, 5), (two, 7)], vec![]),
            (4, vec![(one, 5), (two, 7)], vec![one]),
            (5, vec![(one, 6), (two, 7)], vec![]),
            (6, vec![(one, 6), (two, 7)], vec![two]),
            (7, vec![], vec![]),
        ] {
            note(&mut since, close, at(look));
            assert_eq!(steady(&since, at(look)), expected, "look {look}");
        }
    }
}
