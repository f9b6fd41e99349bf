//! Brings the members of the groups that this node leads to what the metadata says: new replicas are added
//! as learners, become voters when they have caught up, and those that are not meant to be there any more
//! go. A broker with a new disk is a new replica, and replaces its old one this way; a group that moves to other
//! brokers gets there this way. A leader that is not to stay hands over first: who leaves the group tells nobody
//! that it has left.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ottla_base::supervisor;
use ottla_client::Backoff;
use ottla_controller::space::Reservation;
use ottla_proto::ids::{GroupId, METADATA_GROUP, NodeId};
use ottla_proto::limits::{
    GROUP_MEMBERS, LEADER_HANDOVER_WAIT_MS, MEMBERSHIP_LOOK_MS, MEMBERSHIP_STEP_WAIT_MS,
    PREFERRED_LAG_MS,
};
use ottla_proto::metadata::{self, Image, OTTLA_VERSION};
use ottla_raft::{Group, Groups, MembershipError, node_of};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::cluster::disk_usage::ReservedSpace;
use crate::cluster::quorum_members::QuorumMembers;
use crate::metadata::Metadata;

const RETRY_MAX: Duration = Duration::from_secs(4);

pub struct Membership {
    pub metadata: Arc<Metadata>,
    pub groups: Arc<Groups>,
    pub quorum: Arc<QuorumMembers>,
    pub steps: Arc<Steps>,
    pub reserved: Arc<ReservedSpace>,
}

/// Groups that a step is being made in. It may lead to members that are not wanted any more: while one is under way a
/// group's move is not done, even if its voters are the right ones.
#[derive(Default)]
pub struct Steps {
    under_way: Mutex<HashSet<GroupId>>,
    /// Groups whose last step failed, and when the next may begin.
    failed: Mutex<BTreeMap<GroupId, (Backoff, Instant)>>,
}

impl Steps {
    /// False: one is under way, or has just failed.
    fn begin(&self, group: GroupId) -> bool {
        let failed = self.failed.lock().expect("never poisoned");
        failed
            .get(&group)
            .is_none_or(|(_, at)| *at <= Instant::now())
            && self.under_way.lock().expect("never poisoned").insert(group)
    }

    fn end(&self, group: GroupId, has_failed: bool) {
        let mut failed = self.failed.lock().expect("never poisoned");
        let earlier = failed.remove(&group).map(|(backoff, _)| backoff);
        if has_failed {
            let first = Duration::from_millis(MEMBERSHIP_LOOK_MS / 2);
            let mut backoff = earlier.unwrap_or_else(|| Backoff::new(first, RETRY_MAX));
            let at = Instant::now() + backoff.next_delay();
            failed.insert(group, (backoff, at));
        }
        self.under_way
            .lock()
            .expect("never poisoned")
            .remove(&group);
    }

    pub fn is_under_way(&self, group: GroupId) -> bool {
        self.under_way
            .lock()
            .expect("never poisoned")
            .contains(&group)
    }
}

/// What a group is to be.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Target {
    voters: BTreeSet<u64>,
    learners: BTreeSet<u64>,
    /// The voter that is to lead.
    preferred: Option<u64>,
}

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Add(u64),
    /// Waits until these have caught up, and makes the others the voters.
    Promote(Vec<u64>, BTreeSet<u64>),
    /// A leader that is not to stay hands over to one that is.
    HandOver(u64),
    Drop(u64),
}

/// A group's members in the metadata, which does not have the quorum's.
type Wanted = Option<Arc<[NodeId]>>;

/// What a leader knows of its group.
struct Present {
    leader: u64,
    voters: BTreeSet<u64>,
    /// More than one while voters change.
    voter_sets: Vec<BTreeSet<u64>>,
    learners: BTreeSet<u64>,
    in_sync: Vec<u64>,
}

/// The next step from these members to the target.
fn step(present: &Present, target: &Target) -> Option<Step> {
    let (voters, learners) = (&present.voters, &present.learners);
    let is_here = |replica: &&u64| voters.contains(replica) || learners.contains(replica);
    let wanted = || target.voters.iter().chain(&target.learners);
    if let Some(missing) = wanted().find(|replica| !is_here(replica)) {
        return Some(Step::Add(*missing));
    }
    // A change that was left half done comes first: it asks nobody who is not asked already.
    if present.voter_sets.len() > 1 {
        let mut sets = present.voter_sets.iter().rev();
        let stays = sets.find(|set| set.contains(&present.leader));
        return stays.map(|set| Step::Promote(Vec::new(), set.clone()));
    }
    // The destination of a redirected move frees its space without waiting for the new one.
    let is_wanted = |replica: &&u64| wanted().any(|wanted| wanted == *replica);
    let spare = learners.iter().find(|replica| !is_wanted(replica));
    if spare.is_none() && *voters != target.voters {
        return change_voters(present, target);
    }
    spare.copied().map(Step::Drop)
}

fn change_voters(present: &Present, target: &Target) -> Option<Step> {
    let promote = |to: BTreeSet<u64>| {
        let new: Vec<u64> = to.difference(&present.voters).copied().collect();
        // The new ones are waited for. Of those that stay, enough must follow: nothing is committed without them.
        let follows = |replica: &&u64| {
            **replica == present.leader
                || new.contains(replica)
                || present.in_sync.contains(replica)
        };
        let is_able = to.iter().filter(follows).count() * 2 > to.len();
        (to != present.voters && is_able).then_some(Step::Promote(new, to))
    };
    if target.voters.contains(&present.leader) {
        return promote(target.voters.clone());
    }
    let follows = |replica: &u64| {
        let stays = target.voters.contains(replica) && present.voters.contains(replica);
        stays && present.in_sync.contains(replica)
    };
    let preferred = target.preferred.filter(follows);
    let other = || target.voters.iter().copied().find(follows);
    if let Some(next) = preferred.or_else(other) {
        return Some(Step::HandOver(next));
    }
    // None that stays could lead: this one goes on, among those that are to be voters.
    let others = target.preferred.iter().chain(&target.voters);
    let mut to = BTreeSet::from([present.leader]);
    for replica in others {
        if to.len() < GROUP_MEMBERS {
            to.insert(*replica);
        }
    }
    promote(to)
}

impl Membership {
    /// Looks for ever.
    pub async fn run(self) {
        let mut ticks = tokio::time::interval(Duration::from_millis(MEMBERSHIP_LOOK_MS));
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut throttled_to = None;
        loop {
            ticks.tick().await;
            let rate = self.metadata.config().replication.old_records_bytes_per_s;
            if rate != throttled_to {
                self.groups.set_old_records_rate(rate);
                throttled_to = rate;
            }
            let image = self.metadata.current();
            if image.feature(OTTLA_VERSION) >= 2 {
                self.groups
                    .all()
                    .iter()
                    .for_each(|group| group.allow_snapshot_gaps());
            }
            let led = |id| self.groups.get(id).filter(|g| g.leader_epoch().is_some());
            for group in image.groups() {
                let Some(running) = led(group.id) else {
                    continue;
                };
                let target = target_of(&image, &group.members, &by_node(&running.members().0));
                // Of a member that nobody knows any more there is nothing to bring.
                if target.voters.len() == group.members.len() {
                    let target = self
                        .until_reserved(&image, group, &running)
                        .unwrap_or_else(|| while_regrowing(group, &running, target));
                    self.bring(running, target, Some(group.members.clone()));
                }
            }
            if let Some(quorum) = led(METADATA_GROUP)
                && let Some(target) = self.quorum_target(&quorum).await
            {
                self.bring(quorum, target, None);
            }
        }
    }

    /// The target while a new member waits for disk space: the nodes that the group has, on their current disks.
    fn until_reserved(
        &self,
        image: &Image,
        group: &metadata::Group,
        running: &Group,
    ) -> Option<Target> {
        let (voters, mut learners) = running.members();
        let present = by_node(&(&voters | &learners));
        let mut missing = group.adding().filter(|id| !present.contains_key(id));
        missing.find(|id| !self.reserved.allows(Reservation::Replica(group.id, *id)))?;
        let voters = by_node(&voters);
        let target = target_of(image, &Vec::from_iter(voters.keys().copied()), &voters);
        learners.retain(|replica| group.members.contains(&node_of(*replica)));
        Some(Target { learners, ..target })
    }

    /// `wanted`: the members that the metadata had when `target` was made of it.
    fn bring(&self, group: Arc<Group>, target: Target, wanted: Wanted) {
        let (voters, learners) = group.members();
        let present = Present {
            leader: group.replica,
            voters,
            voter_sets: group.voter_sets(),
            learners,
            in_sync: group.in_sync(Duration::from_millis(PREFERRED_LAG_MS)),
        };
        let Some(step) = step(&present, &target) else {
            return;
        };
        if !self.steps.begin(group.id) {
            return;
        }
        let (steps, images) = (self.steps.clone(), self.metadata.watch());
        tokio::spawn(supervisor::task("membership-change", async move {
            let id = group.id;
            match make(&group, &step, images, wanted).await {
                Ok(()) => tracing::info!(group = %id, ?step, "changed the Raft group's membership"),
                Err(MembershipError::NotLeader | MembershipError::Late) => {}
                Err(error) => {
                    tracing::warn!(group = %id, ?step, %error, "failed to change the Raft group's membership");
                    return steps.end(id, true);
                }
            }
            steps.end(id, false);
        }));
    }

    /// Every broker that does not vote follows, and so does a controller that is being added.
    async fn quorum_target(&self, quorum: &Group) -> Option<Target> {
        let voters = quorum.members().0;
        let (ids, known) = self.quorum.wanted(&voters).await?;
        let image = self.metadata.current();
        let mut target = target_of(&image, &ids, &known);
        let candidate = self.metadata.known_voters().candidate();
        let brokers = image.brokers().map(|broker| broker.replica_id());
        let others = brokers.chain(candidate.map(|candidate| candidate.replica));
        target.learners = others.filter(|r| !ids.contains(&node_of(*r))).collect();
        // Somebody has not said yet who it is. The other new voters need the metadata meanwhile.
        if target.voters.len() != ids.len() {
            target.learners.extend(&target.voters - &voters);
            target.voters = voters;
        }
        Some(target)
    }
}

/// A recovery leaves a group with one voter. Its members vote as soon as a majority of them has caught up, so that an absent
/// or slow one does not keep the group below `min.insync.replicas`.
fn while_regrowing(group: &metadata::Group, running: &Group, target: Target) -> Target {
    let present = running.members().0;
    if !group.former.is_empty() || present.len() >= target.voters.len() {
        return target;
    }
    let lag = Duration::from_millis(PREFERRED_LAG_MS);
    let mut ready = running.progress();
    ready.retain(|m| m.voter || m.answered.is_some() && m.caught_up.is_some_and(|ago| ago <= lag));
    let ready = &BTreeSet::from_iter(ready.iter().map(|m| m.replica)) & &target.voters;
    let voters = match ready.len() * 2 > target.voters.len() {
        true => ready,
        false => present,
    };
    Target {
        learners: &target.voters - &voters,
        preferred: target.preferred.filter(|replica| voters.contains(replica)),
        voters,
    }
}

fn by_node(replicas: &BTreeSet<u64>) -> BTreeMap<NodeId, u64> {
    replicas.iter().map(|r| (node_of(*r), *r)).collect()
}

/// Gives up as [`MembershipError::Late`] if other members are wanted before the voters begin to change.
async fn make(
    group: &Group,
    step: &Step,
    mut images: watch::Receiver<Arc<Image>>,
    wanted: Wanted,
) -> Result<(), MembershipError> {
    let wait = Duration::from_millis(MEMBERSHIP_STEP_WAIT_MS);
    let is_old = |image: &Arc<Image>| image.group(group.id).map(|g| &g.members) != wanted.as_ref();
    if is_old(&images.borrow()) {
        return Err(MembershipError::Late);
    }
    match step {
        Step::Add(replica) => group.add_learner(*replica, wait).await,
        Step::Drop(replica) => group.remove_learner(*replica, wait).await,
        Step::HandOver(replica) => {
            let wait = Duration::from_millis(LEADER_HANDOVER_WAIT_MS);
            group.transfer_leader(*replica, wait).await
        }
        Step::Promote(new, voters) => {
            let caught_up = async {
                for replica in new {
                    group.wait_caught_up(*replica, wait).await?;
                }
                Ok(())
            };
            // A replica whose broker has come back with another disk never catches up.
            let is_pointless = |image: &Arc<Image>| {
                let registered =
                    |replica: u64| image.broker(node_of(replica)).map(|b| b.replica_id());
                is_old(image)
                    || new
                        .iter()
                        .any(|r| registered(*r).is_some_and(|now| now != *r))
            };
            tokio::select! {
                biased;
                _ = images.wait_for(is_pointless) => return Err(MembershipError::Late),
                done = caught_up => done?,
            }
            group.change_membership(voters.clone(), wait).await
        }
    }
}

/// The replicas of these nodes. A node that is not registered has the one that is known of it.
fn target_of(image: &Image, nodes: &[NodeId], known: &BTreeMap<NodeId, u64>) -> Target {
    let replica = |id: &NodeId| {
        let registered = image.broker(*id).map(|broker| broker.replica_id());
        registered.or_else(|| known.get(id).copied())
    };
    Target {
        voters: nodes
            .iter()
            .filter_map(replica)
            .take(GROUP_MEMBERS)
            .collect(),
        learners: BTreeSet::new(),
        preferred: nodes.first().and_then(replica),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(ids: &[u64]) -> BTreeSet<u64> {
        ids.iter().copied().collect()
    }

    fn target(voters: &[u64], learners: &[u64]) -> Target {
        Target {
            voters: set(voters),
            learners: set(learners),
            preferred: voters.first().copied(),
        }
    }

    /// A group led by the first voter; all are in sync but `gone`.
    fn present(voters: &[u64], learners: &[u64], gone: &[u64]) -> Present {
        let in_sync = voters.iter().filter(|id| !gone.contains(id));
        Present {
            leader: voters[0],
            voters: set(voters),
            voter_sets: vec![set(voters)],
            learners: set(learners),
            in_sync: in_sync.copied().collect(),
        }
    }

    fn apply(present: &mut Present, gone: &[u64], step: Step) {
        match step {
            Step::Add(replica) => {
                assert!(present.learners.insert(replica) && !present.voters.contains(&replica));
            }
            Step::Drop(replica) => assert!(present.learners.remove(&replica)),
            Step::HandOver(replica) => {
                assert!(present.in_sync.contains(&replica) && present.voters.contains(&replica));
                present.leader = replica;
            }
            Step::Promote(new, voters) => {
                assert!(new.iter().all(|replica| present.learners.contains(replica)));
                assert!(voters.contains(&present.leader) && voters.len() <= GROUP_MEMBERS);
                for replica in &voters {
                    present.learners.remove(replica);
                }
                // Old voters are no members any more.
                let in_sync = voters.iter().filter(|id| !gone.contains(id));
                present.in_sync = in_sync.copied().collect();
                present.voter_sets = vec![voters.clone()];
                present.voters = voters;
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn failed_steps_back_off() {
        let (steps, group, mut attempts) = (Steps::default(), GroupId(1), 0);
        for _ in 0..120 {
            if steps.begin(group) {
                attempts += 1;
                steps.end(group, true);
            }
            assert!(!steps.is_under_way(group));
            tokio::time::sleep(Duration::from_millis(MEMBERSHIP_LOOK_MS)).await;
        }
        assert!((15..=22).contains(&attempts), "{attempts}");
        steps.end(group, false);
        assert!(steps.begin(group));
    }

    #[test]
    fn steps_lead_to_the_target_and_end() {
        let none: &[u64] = &[];
        for (voters, learners, gone, voters_to_be, to_follow) in [
            (&[1, 2, 3][..], none, none, &[1, 2, 3][..], none),
            (&[1, 2, 3], none, none, &[1, 2, 4], none),
            (&[1, 2, 3], &[9], none, &[4, 5, 6], none),
            (&[1], none, none, &[1, 2, 3], &[7]),
            (&[1, 2, 3], &[4, 5], none, &[1], &[5]),
            (&[1, 2, 3], &[4], none, &[1, 2, 4], none),
            (&[1, 2, 3], none, none, &[2], none),
            (&[1], none, none, &[2], none),
            (&[1, 2, 3], none, &[3], &[3, 4, 5], none),
            (&[1, 2, 3, 4, 5], none, none, &[6, 7, 8, 9, 10], none),
            (&[1, 2, 3, 4, 5], none, &[5], &[5, 6, 7, 8, 9], none),
        ] {
            let mut present = present(voters, learners, gone);
            let target = target(voters_to_be, to_follow);
            let mut steps = 0;
            while let Some(step) = step(&present, &target) {
                apply(&mut present, gone, step);
                steps += 1;
                assert!(steps < 20);
            }
            let reached = (present.voters, present.learners);
            assert_eq!(reached, (target.voters, target.learners));
        }
    }

    #[test]
    fn nothing_is_dropped_before_what_replaces_it_has_caught_up() {
        let target = target(&[1, 2, 4], &[]);
        let first = step(&present(&[1, 2, 3], &[], &[]), &target);
        assert_eq!(first, Some(Step::Add(4)));
        let redirected = step(&present(&[1, 2, 3], &[4, 5], &[]), &target);
        assert_eq!(redirected, Some(Step::Drop(5)));
        let promoted = step(&present(&[1, 2, 3], &[4], &[]), &target);
        assert_eq!(promoted, Some(Step::Promote(vec![4], set(&[1, 2, 4]))));
    }

    /// As after a leader that was lost between the two entries of a change: both sets together may be the target.
    #[test]
    fn a_change_that_was_left_half_done_is_finished() {
        for (leader, before, after, voters_to_be) in [
            (1, &[1][..], &[1, 2, 3][..], &[1, 2, 3][..]),
            (2, &[1, 2, 3], &[1, 4, 5], &[1, 4, 5]),
            (1, &[1, 2, 3], &[1], &[3]),
        ] {
            let both = &set(before) | &set(after);
            let all: Vec<u64> = both.into_iter().collect();
            let (mut present, target) = (present(&all, &[], &[]), target(voters_to_be, &[]));
            present.leader = leader;
            present.voter_sets = vec![set(before), set(after)];
            let first = step(&present, &target);
            assert!(matches!(first, Some(Step::Promote(new, _)) if new.is_empty()));
            let mut steps = 0;
            while let Some(step) = step(&present, &target) {
                apply(&mut present, &[], step);
                steps += 1;
                assert!(steps < 20);
            }
            assert_eq!(present.voter_sets, [target.voters]);
        }
    }

    #[test]
    fn those_that_stay_must_follow() {
        let step_to = |voters: &[u64], gone: &[u64], to: &[u64]| {
            step(&present(voters, &[], gone), &target(to, &[]))
        };
        assert_eq!(step_to(&[1, 2, 3], &[3], &[3]), None);
        assert_eq!(step_to(&[1, 2, 3, 4, 5], &[4, 5], &[1, 4, 5]), None);
        let fewer = Step::Promote(vec![], set(&[1, 2, 5]));
        assert_eq!(step_to(&[1, 2, 3, 4, 5], &[5], &[1, 2, 5]), Some(fewer));
    }

    #[test]
    fn a_leader_that_leaves_hands_over_before_it_is_none() {
        let target = target(&[4, 2, 5], &[]);
        let step_of = |voters: &[u64], learners: &[u64], gone: &[u64]| {
            step(&present(voters, learners, gone), &target)
        };
        let handed = step_of(&[1, 2, 3], &[4, 5], &[]);
        assert_eq!(handed, Some(Step::HandOver(2)));
        // Broker 2 cannot lead: the others join the leader first.
        let joined = Step::Promote(vec![4, 5], set(&[1, 2, 4, 5]));
        assert_eq!(step_of(&[1, 2, 3], &[4, 5], &[2]), Some(joined));
        assert_eq!(step_of(&[1, 2, 4, 5], &[], &[2]), Some(Step::HandOver(4)));
        // Nobody can: it stays.
        assert_eq!(step_of(&[1, 2, 4, 5], &[], &[2, 4, 5]), None);
    }
}
