//! Explains in the log why a voter of the metadata quorum does not take part in it, and why a Raft group has
//! no majority.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use ottla_proto::ids::{GroupId, METADATA_GROUP, NodeId};
use ottla_proto::limits::VOTER_SILENT_MS;
use ottla_proto::peer::IntroduceReply;
use ottla_raft::{Groups, node_of};
use tokio::time::Instant;

use crate::base::identity::{Identity, cluster_name, list};
use crate::bootstrap::formation::{Ask, ask_within};
use crate::bootstrap::restored;
use crate::bootstrap::voters::Voters;
use crate::metadata::Metadata;

const LOOK: Duration = Duration::from_secs(5);
const MAJORITY_LOOK: Duration = Duration::from_secs(2);
/// An unchanged finding is logged again after this long.
const REPEAT: Duration = Duration::from_secs(300);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Finding {
    Unreachable(NodeId),
    OtherCluster(NodeId, String),
    /// The node, the replica that the quorum expects on it, and the one that it has.
    OtherDirectory(NodeId, u64, u64),
}

/// Runs for ever. It asks the voters only while the quorum has no leader, or while this node leads and a voter is silent.
pub async fn run(identity: Identity, groups: Arc<Groups>, voters: Voters, ask: Arc<Ask<'static>>) {
    let name = cluster_name(&identity.cluster_id, &identity.origin);
    let (mut logged, mut logged_at) = (Vec::new(), Instant::now());
    loop {
        tokio::time::sleep(LOOK).await;
        let Some(quorum) = groups.get(METADATA_GROUP) else {
            continue;
        };
        let is_led = quorum.present_leader().is_some();
        let silent = Duration::from_millis(VOTER_SILENT_MS);
        let mut members = quorum.progress().into_iter();
        let misses_one = members.any(|m| m.voter && m.answered.is_none_or(|ago| ago > silent));
        if is_led && !misses_one {
            logged.clear();
            continue;
        }
        let expected = quorum.members().0;
        let voters = voters.current();
        let others = voters.iter().filter(|v| v.id != identity.node_id);
        let asked = others.map(|voter| async {
            let reply = ask_within(&*ask, &voter.address()).await;
            judge(&name, &expected, voter.id, reply)
        });
        let mut findings: Vec<_> = join_all(asked).await.into_iter().flatten().collect();
        // A controller that has not been added hears of no leader.
        let is_led = is_led || (expected.is_empty() && findings.len() * 2 < voters.len());
        // With a leader, a voter that is down or has a new disk is routine.
        findings.retain(|finding| !is_led || matches!(finding, Finding::OtherCluster(..)));
        if findings != logged || logged_at.elapsed() > REPEAT {
            findings.iter().for_each(|finding| log(&name, finding));
            (logged, logged_at) = (findings, Instant::now());
        }
    }
}

fn judge(
    cluster_id: &str,
    expected: &BTreeSet<u64>,
    node: NodeId,
    reply: Option<IntroduceReply>,
) -> Option<Finding> {
    let Some(reply) = reply.filter(|reply| reply.node_id == node) else {
        return Some(Finding::Unreachable(node));
    };
    let theirs = cluster_name(&reply.cluster_id, &reply.origin);
    if !theirs.is_empty() && theirs != cluster_id {
        return Some(Finding::OtherCluster(node, theirs));
    }
    let wanted = expected.iter().find(|replica| node_of(**replica) == node)?;
    let is_gone = !expected.contains(&reply.replica);
    is_gone.then_some(Finding::OtherDirectory(node, *wanted, reply.replica))
}

fn log(cluster_id: &str, finding: &Finding) {
    match finding {
        Finding::Unreachable(node) => {
            tracing::warn!(
                node,
                "the metadata quorum has no leader, and voter {node} does not respond"
            );
        }
        Finding::OtherCluster(node, theirs) if restored::separates(cluster_id, theirs) => {
            tracing::error!(
                node,
                "voter {node} and this node were not restored with the same plan: its cluster is {theirs:?}, this node's is \
             {cluster_id:?}. Stop the node that missed `ottla recover restore`; see \"Restore a cluster\" in \
             docs/operate/recover.md"
            )
        }
        Finding::OtherCluster(node, theirs) => tracing::error!(
            node,
            "voter {node} belongs to a different cluster: its cluster id is {theirs:?}, this node's is {cluster_id:?}. Voters that \
             all start without their volumes create a new cluster. Keep the data directories whose meta.properties has \
             the original cluster id, and do not erase this node's before you know which that is; see \
             docs/operate/recover.md"
        ),
        Finding::OtherDirectory(node, wanted, found) => tracing::error!(
            node,
            "the metadata quorum has no leader and waits for voter {node} on the data directory whose directory.id \
             starts with {:08x}, but that node now runs on {:08x}. Mount the expected directory. If it is lost, keep \
             this node's data directory and see `ottla recover survivor` in docs/operate/recover.md",
            *wanted as u32,
            *found as u32
        ),
    }
}

/// Runs for ever. Logs once for each Raft group that has lost its majority to replaced data directories.
pub async fn watch_majorities(groups: Arc<Groups>, metadata: Arc<Metadata>) {
    let (mut seen, mut logged) = (BTreeSet::new(), BTreeSet::new());
    loop {
        tokio::time::sleep(MAJORITY_LOOK).await;
        let image = metadata.current();
        let registered = |node| image.broker(node).map(|broker| broker.replica_id());
        let mut stuck: BTreeMap<GroupId, BTreeSet<NodeId>> = BTreeMap::new();
        for group in groups.all() {
            // A leader that has lost its majority stays in office, but commits nothing.
            let follows = group.present_leader().is_some_and(|l| l != group.replica);
            if group.id != METADATA_GROUP && !follows {
                let lost = lost_majority(&group.voter_sets(), registered);
                stuck.extend(lost.map(|lost| (group.id, lost)));
            }
        }
        // Only on the second look: a replica that has just started may know an outdated membership.
        let is_new = |id: &&GroupId| seen.contains(*id) && !logged.contains(*id);
        let new: Vec<GroupId> = stuck.keys().filter(is_new).copied().collect();
        if !new.is_empty() {
            let lost: BTreeSet<NodeId> = new.iter().flat_map(|id| &stuck[id]).copied().collect();
            let lost = list(&Vec::from_iter(lost));
            tracing::error!(
                groups = list(&new),
                "Raft groups have lost their majority and are offline: they need the replicas on the former data directory \
                 of node {lost}. Mount that directory again. If it is lost, stop this node, run `ottla recover survivor \
                 DIR --lost {lost}` on its data directory and start it; see docs/operate/recover.md"
            );
        }
        seen = stuck.into_keys().collect();
        logged.extend(new);
        logged.retain(|id| seen.contains(id));
    }
}

/// The nodes that have registered with another replica than the one that votes, if no majority is left without them.
fn lost_majority(
    voter_sets: &[BTreeSet<u64>],
    registered: impl Fn(NodeId) -> Option<u64>,
) -> Option<BTreeSet<NodeId>> {
    let is_lost = |voter: &&u64| registered(node_of(**voter)).is_some_and(|now| now != **voter);
    let lacks_majority = |set: &BTreeSet<u64>| {
        !set.is_empty() && set.iter().filter(is_lost).count() * 2 >= set.len()
    };
    let lost = voter_sets.iter().flatten().filter(is_lost);
    let lost = lost.map(|voter| node_of(*voter));
    voter_sets
        .iter()
        .any(lacks_majority)
        .then(|| lost.collect())
}

#[cfg(test)]
mod tests {
    use ottla_raft::replica_id;

    use super::*;

    #[test]
    fn a_majority_is_lost_when_half_of_the_voters_have_other_directories() {
        // Nodes 2 and 4 have new directories, and node 5 is not registered.
        let registered = |node| (node != 5).then(|| replica_id(node, 1 + (node % 2 == 0) as u32));
        let lost = |sets: &[&[NodeId]]| {
            let set = |nodes: &&[NodeId]| nodes.iter().map(|node| replica_id(*node, 1)).collect();
            lost_majority(&sets.iter().map(set).collect::<Vec<_>>(), registered)
        };
        assert_eq!(lost(&[&[1, 2]]), Some([2].into()));
        assert_eq!(lost(&[&[1, 2, 4]]), Some([2, 4].into()));
        assert_eq!(lost(&[&[1, 2, 3], &[1, 2]]), Some([2].into()));
        assert_eq!(lost(&[&[1, 2, 5]]), None);
        assert_eq!(lost(&[&[]]), None);
    }

    #[test]
    fn each_kind_of_missing_voter_is_told_apart() {
        let (old, new) = (replica_id(2, 1), replica_id(2, 9));
        let expected = BTreeSet::from([replica_id(1, 1), old]);
        let says = |node_id, cluster_id: &str, replica| {
            let reply = IntroduceReply {
                node_id,
                replica,
                cluster_id: cluster_id.into(),
                ..IntroduceReply::default()
            };
            judge("c", &expected, 2, Some(reply))
        };
        assert_eq!(
            judge("c", &expected, 2, None),
            Some(Finding::Unreachable(2))
        );
        assert_eq!(says(3, "c", old), Some(Finding::Unreachable(2)));
        assert_eq!(
            says(2, "d", new),
            Some(Finding::OtherCluster(2, "d".into()))
        );
        assert_eq!(
            says(2, "c", new),
            Some(Finding::OtherDirectory(2, old, new))
        );
        assert_eq!(says(2, "", new), Some(Finding::OtherDirectory(2, old, new)));
        assert_eq!(says(2, "c", old), None);
    }
}
