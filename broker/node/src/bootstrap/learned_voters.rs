//! Chooses at startup between the configured voters and those that the node has learned. The configuration counts
//! only if it was edited since.

use ottla_proto::config::{QuorumVoter, ServerConfig};

use crate::base::identity::{Folder, Identity, IdentityError, LearnedVoters, format_at, list};
use crate::base::voter_list::{LEVEL, VoterList};
use crate::bootstrap::formation::Ask;
use crate::bootstrap::voters::newest_list;

/// What the operator has configured, in a canonical form. With the cluster id in it, `ottla recover copy` counts as an
/// edit, so that a copy does not use the voters of its original.
fn setting(identity: &Identity, config: &ServerConfig) -> String {
    let items = |key| {
        let items = config.values().get(key).unwrap_or_default().split(',');
        Vec::from_iter(items.map(str::trim).filter(|item| !item.is_empty()))
    };
    let mut named = items("controller.quorum.voters");
    if named.is_empty() {
        named = items("controller.quorum.bootstrap.servers");
    }
    named.sort_unstable();
    format!("{}/{}", identity.cluster_id, named.join(","))
}

/// Puts the learned voters in the place of the configured ones, unless those were edited.
pub fn resume(folder: &Folder, config: &mut ServerConfig) {
    if let Folder::Formed(identity) = folder
        && let Some(learned) = &identity.learned
        && learned.setting == setting(identity, config)
        && !learned.list.edited
    {
        let voters = list(&learned.list.voters);
        tracing::info!(
            voters,
            "using the voters of the last change instead of the configured ones"
        );
        config.quorum_voters.clone_from(&learned.list.voters);
        config.has_joined_brokers = true;
    }
}

/// Stores the voters with which the node starts. With `ask`, it first asks them whether they have changed.
pub async fn settle(
    identity: &mut Identity,
    config: &mut ServerConfig,
    ask: Option<&Ask<'_>>,
) -> Result<(), IdentityError> {
    let mut own = identity.voter_list(&config.quorum_voters);
    let configured = VoterList::new(&config.quorum_voters, own.epoch);
    if own.voters != configured.voters {
        own = VoterList {
            edited: true,
            ..configured
        };
    }
    if let Some(ask) = ask {
        // After a recovery, the only voter can be a node that just the file names.
        let file = config
            .values()
            .get("controller.quorum.voters")
            .unwrap_or_default();
        let named = file
            .split(',')
            .filter_map(|voter| voter.trim().parse::<QuorumVoter>().ok());
        let all = named
            .filter(|voter| !own.voters.contains(voter))
            .chain(own.voters.clone());
        let others = all.filter(|voter| voter.id != identity.node_id);
        let addresses: Vec<_> = others.map(|voter| voter.address()).collect();
        own.learn(&newest_list(identity, &addresses, ask).await);
    }
    let next = with_list(identity, config, own);
    if next != *identity {
        next.write(&config.log_dir)?;
        config.quorum_voters.clone_from(&next.voters);
        *identity = next;
    }
    Ok(())
}

/// The identity of a node that knows these voters.
pub fn with_list(identity: &Identity, config: &ServerConfig, list: VoterList) -> Identity {
    let mut next = identity.clone();
    // A controller gets no metadata before it is added, and Kafka's tool needs this format to add it.
    if list.epoch.is_some() {
        next.raise_format(format_at(LEVEL));
    }
    if list.epoch > Some(0) {
        next.voters.clone_from(&list.voters);
        let setting = setting(identity, config);
        next.learned = Some(LearnedVoters { list, setting });
    }
    next
}
