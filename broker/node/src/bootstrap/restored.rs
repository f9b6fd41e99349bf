//! Keeps a node that has missed `ottla recover restore` out of the restored cluster.
//!
//! A restore replaces `ottla.origin` with `restore-GENERATION-PLAN`. Nodes with different origins refuse each other's
//! connections, and the generation tells which of them is out of date.

use ottla_proto::ids::NodeId;
use uuid::Uuid;

const PREFIX: &str = "restore-";

#[derive(Debug, thiserror::Error)]
#[error(
    "node {node} was restored with plan {plan}, and this data directory was not. Run `ottla recover restore` on it with \
     that plan or, if the plan does not include it, start on an empty directory; see \"Restore a cluster\" in \
     docs/operate/recover.md. After `ottla recover bucket`, all brokers need the same --plan"
)]
pub struct NotRestored {
    node: NodeId,
    plan: String,
}

/// The origin of a cluster after the restore with this plan.
pub fn next_origin(origin: &str, plan: Uuid) -> String {
    let generation = generation(origin).saturating_add(1);
    format!("{PREFIX}{generation}-{}", plan.simple())
}

/// How often the cluster has been restored.
pub fn generation(origin: &str) -> u32 {
    let parts = origin.strip_prefix(PREFIX).and_then(|s| s.split_once('-'));
    parts
        .and_then(|(number, _)| number.parse().ok())
        .unwrap_or(0)
}

/// Fails if `node`, which has this node's cluster id, has taken part in a restore that this node has missed.
pub fn check(own: &str, node: NodeId, theirs: &str) -> Result<(), NotRestored> {
    if own != theirs && generation(theirs) >= generation(own).max(1) {
        let plan = theirs.to_owned();
        return Err(NotRestored { node, plan });
    }
    Ok(())
}

/// Whether two different cluster names belong to one cluster before and after a restore.
pub fn separates(own: &str, theirs: &str) -> bool {
    let is_restored = |name: &str| name.contains(&format!("={PREFIX}"));
    own.split(' ').next() == theirs.split(' ').next() && (is_restored(own) || is_restored(theirs))
}
