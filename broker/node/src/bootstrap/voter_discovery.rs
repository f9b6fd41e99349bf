//! Finds the voters where only the controllers' addresses are configured
//! (`controller.quorum.bootstrap.servers` without `controller.quorum.voters`), as in the sample files of
//! Kafka 4 (KIP-853).
//!
//! A node that belongs to a cluster says who votes there, and that is taken. Where there is no cluster
//! yet, the addresses are the quorum: each is asked who it is until all have said so. What was found is
//! written down with the node's identity, so that the next start needs nobody; other addresses are
//! asked again, and name the voters if a different controller answers at each.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use ottla_proto::config::{HostPort, QuorumVoter, ServerConfig};
use ottla_proto::ids::NodeId;
use ottla_proto::limits::GROUP_MEMBERS;
use ottla_proto::peer::IntroduceReply;
use tokio::time::Instant;

use crate::base::identity::list;
use crate::base::voter_list::VoterList;
use crate::bootstrap::formation::{Ask, FormationError, ROUNDS_PER_LINE, ask_within, pause_after};
use crate::bootstrap::relocation::RELOCATED;

/// How long a node waits for all addresses of a changed list before it goes on with the present voters.
const CHANGED_LIST_WAIT: Duration = Duration::from_secs(3);

/// Whether a node has to find its quorum. A process that is broker and controller and names no address
/// but one is its own.
pub fn is_to_be_found(config: &ServerConfig) -> bool {
    let listed = config.quorum_bootstrap_servers.len();
    let is_all = config.roles.broker && config.roles.controller && listed == 1;
    config.quorum_voters.is_empty() && listed > 0 && !is_all
}

/// The voters, however long they take to answer. `known`: what was found before.
pub async fn find(
    config: &ServerConfig,
    known: &[QuorumVoter],
    ask: &Ask<'_>,
) -> Result<Vec<QuorumVoter>, FormationError> {
    let addresses = &config.quorum_bootstrap_servers;
    if !known.is_empty() && same_addresses(known, addresses) {
        return Ok(known.to_vec());
    }
    let began = Instant::now();
    for round in 0.. {
        let asked = addresses.iter().map(|address| ask_within(ask, address));
        let answers = join_all(asked).await;
        let found = match decide(addresses, &answers)? {
            Next::Voters(voters) if known.is_empty() && !config.roles.controller => voters,
            // One address is how a new controller finds a sole voter, or a load balancer.
            Next::Voters(voters) if known.is_empty() && addresses.len() == 1 => voters,
            Next::Voters(voters) if same_addresses(&voters, addresses) => voters,
            Next::Voters(_) if answers.contains(&None) && began.elapsed() < CHANGED_LIST_WAIT => {
                tokio::time::sleep(pause_after(round)).await;
                continue;
            }
            Next::Voters(voters) => readdressed(voters, addresses, &answers),
            Next::Wait(missing) => {
                if round % ROUNDS_PER_LINE == ROUNDS_PER_LINE - 1 {
                    let advice = if known.is_empty() { "" } else { RELOCATED };
                    tracing::info!(?missing, "waiting for the other controllers{advice}");
                }
                tokio::time::sleep(pause_after(round)).await;
                continue;
            }
        };
        let votes = found.iter().any(|voter| voter.id == config.node_id);
        return match (config.roles.controller, votes) {
            (true, false) => {
                tracing::info!(
                    voters = list(&found),
                    "this controller is not a voter yet; add it with `ottla cluster add-controller`"
                );
                Ok(found)
            }
            (false, true) => Err(FormationError::NotAController(config.node_id)),
            _ => {
                tracing::info!(voters = list(&found), "discovered the controllers");
                Ok(found)
            }
        };
    }
    unreachable!("rounds go on")
}

/// The nodes at the configured addresses, if a different one answers at each and they are no fewer than the voters. In a
/// rolling change, the running nodes still name the former list. Any other list may name only some of the voters, or a
/// load balancer.
fn readdressed(
    voters: Vec<QuorumVoter>,
    addresses: &[HostPort],
    answers: &[Option<IntroduceReply>],
) -> Vec<QuorumVoter> {
    let answered = addresses
        .iter()
        .zip(answers)
        .filter_map(|(address, answer)| {
            let (id, HostPort { host, port }) = (answer.as_ref()?.node_id, address.clone());
            Some(QuorumVoter { id, host, port })
        });
    let found = VoterList::new(&Vec::from_iter(answered), None);
    let count = found.ids().len();
    match count == addresses.len() && (voters.len()..=GROUP_MEMBERS).contains(&count) {
        true => found.voters,
        false => voters,
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Next {
    Voters(Vec<QuorumVoter>),
    /// For these addresses.
    Wait(Vec<String>),
}

/// `answers`: one for each address.
fn decide(
    addresses: &[HostPort],
    answers: &[Option<IntroduceReply>],
) -> Result<Next, FormationError> {
    let formed = answers
        .iter()
        .flatten()
        .filter(|a| !a.cluster_id.is_empty());
    if let Some(voters) = formed.map(voters_of).find(|v| !v.is_empty()) {
        return Ok(Next::Voters(voters));
    }
    let mut voters: Vec<QuorumVoter> = Vec::new();
    let mut missing = Vec::new();
    for (address, answer) in addresses.iter().zip(answers) {
        let Some(answer) = answer else {
            missing.push(text(address));
            continue;
        };
        let id: NodeId = answer.node_id;
        if let Some(other) = voters.iter().find(|voter| voter.id == id) {
            return Err(FormationError::SameNode(
                text(&other.address()),
                text(address),
                id,
            ));
        }
        voters.push(QuorumVoter {
            id,
            host: address.host.clone(),
            port: address.port,
        });
    }
    Ok(match missing.is_empty() {
        true => Next::Voters(voters),
        false => Next::Wait(missing),
    })
}

/// None if one of them cannot be read.
fn voters_of(answer: &IntroduceReply) -> Vec<QuorumVoter> {
    VoterList::parse(&answer.voters).unwrap_or_default().voters
}

fn same_addresses(voters: &[QuorumVoter], addresses: &[HostPort]) -> bool {
    let of_voters: BTreeSet<_> = voters.iter().map(|v| (v.host.as_str(), v.port)).collect();
    let listed: BTreeSet<_> = addresses
        .iter()
        .map(|a| (a.host.as_str(), a.port))
        .collect();
    of_voters == listed
}

fn text(address: &HostPort) -> String {
    format!("{}:{}", address.host, address.port)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};
    use std::time::Duration;

    use super::*;

    const ADDRESSES: [(&str, u16); 3] = [("a", 1), ("b", 2), ("::1", 3)];

    fn addresses() -> Vec<HostPort> {
        let address = |(host, port): (&str, u16)| HostPort {
            host: host.into(),
            port,
        };
        ADDRESSES.map(address).to_vec()
    }

    fn says(node_id: NodeId, cluster_id: &str, voters: &[&str]) -> Option<IntroduceReply> {
        Some(IntroduceReply {
            node_id,
            cluster_id: cluster_id.into(),
            voters: voters.iter().map(|v| v.to_string()).collect(),
            ..IntroduceReply::default()
        })
    }

    fn next(answers: [Option<IntroduceReply>; 3]) -> Next {
        decide(&addresses(), &answers).unwrap()
    }

    fn voters(texts: &[&str]) -> Vec<QuorumVoter> {
        texts.iter().map(|v| v.parse().unwrap()).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn attempts_to_reach_absent_controllers_back_off() {
        let mut config = ServerConfig::load(None, [], &[]).unwrap().0;
        config.quorum_bootstrap_servers = addresses();
        let attempts = AtomicU32::new(0);
        let ask: &Ask<'_> = &|_| {
            attempts.fetch_add(1, Ordering::Relaxed);
            Box::pin(async { None })
        };
        let found = tokio::time::timeout(Duration::from_secs(600), find(&config, &[], ask));
        assert!(found.await.is_err());
        let per_address = attempts.load(Ordering::Relaxed) / 3;
        assert!((1200..1400).contains(&per_address), "{per_address}");
    }

    #[test]
    fn the_addresses_are_the_quorum_once_all_have_answered() {
        let wait = next([says(7, "", &[]), None, says(5, "", &[])]);
        assert_eq!(wait, Next::Wait(vec!["b:2".into()]));
        let all = next([says(7, "", &[]), says(6, "", &[]), says(5, "", &[])]);
        let found = voters(&["7@a:1", "6@b:2", "5@[::1]:3"]);
        assert_eq!(all, Next::Voters(found.clone()));
        assert!(same_addresses(&found, &addresses()));
        assert!(!same_addresses(&found[..2], &addresses()));
    }

    #[test]
    fn a_cluster_says_who_votes_in_it() {
        let told = ["1@x:9", "2@y:9"];
        let joined = next([None, says(2, "c", &told), None]);
        assert_eq!(joined, Next::Voters(voters(&told)));
        // What cannot be read counts as nothing.
        let wait = next([None, says(2, "c", &["1"]), says(3, "c", &[])]);
        assert_eq!(wait, Next::Wait(vec!["a:1".into()]));
    }

    #[test]
    fn voters_get_the_configured_addresses_only_if_each_answers_at_one() {
        let former = voters(&["1@x:9", "2@y:9", "3@z:9"]);
        let found = |ids: [Option<NodeId>; 3]| {
            let answers = ids.map(|id| says(id?, "c", &[]));
            readdressed(former.clone(), &addresses(), &answers)
        };
        let new = voters(&["1@b:2", "2@a:1", "3@[::1]:3"]);
        assert_eq!(found([Some(2), Some(1), Some(3)]), new);
        let replaced = voters(&["1@a:1", "2@b:2", "4@[::1]:3"]);
        assert_eq!(found([Some(1), Some(2), Some(4)]), replaced);
        let some = [says(1, "c", &[]), says(2, "c", &[])];
        assert_eq!(
            readdressed(former.clone(), &addresses()[..2], &some),
            former
        );
        assert_eq!(found([Some(2), Some(1), None]), former);
        assert_eq!(found([Some(2), Some(1), Some(1)]), former);
    }

    #[test]
    fn two_names_of_one_node_are_refused() {
        let twice = [says(1, "", &[]), says(2, "", &[]), says(1, "", &[])];
        let refused = decide(&addresses(), &twice).unwrap_err().to_string();
        assert!(
            refused.contains("a:1 and ::1:3 are both node 1"),
            "{refused}"
        );
    }
}
