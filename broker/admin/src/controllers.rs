//! Adds and removes voters of the metadata quorum. The requests name no data directory, which only Ottla accepts.

use kafka_protocol::messages::add_raft_voter_request::Listener;
use kafka_protocol::messages::{AddRaftVoterRequest, RemoveRaftVoterRequest};
use ottla_proto::config::QuorumVoter;

use crate::{Cluster, Result, check, retry};

const TIMEOUT_MS: i32 = 30_000;

/// Makes a running controller a voter, once it has caught up.
pub async fn add(cluster: &Cluster, voter: &QuorumVoter) -> Result<()> {
    let listener = Listener::default()
        .with_host(voter.host.clone().into())
        .with_port(voter.port);
    let request = AddRaftVoterRequest::default()
        .with_cluster_id(None)
        .with_timeout_ms(TIMEOUT_MS)
        .with_voter_id(voter.id)
        .with_listeners(vec![listener]);
    let action = format!("add controller {}", voter.id);
    let change = retry(|| async {
        let response = cluster.call_any(0..=0, &request).await?;
        check(&action, response.error_code, response.error_message)
    });
    confirmed(cluster, voter.id, true, change).await
}

/// Removes a voter, which may be down or be the active controller.
pub async fn remove(cluster: &Cluster, id: i32) -> Result<()> {
    let request = RemoveRaftVoterRequest::default()
        .with_cluster_id(None)
        .with_voter_id(id);
    let action = format!("remove controller {id}");
    let change = retry(|| async {
        let response = cluster.call_any(0..=0, &request).await?;
        check(&action, response.error_code, response.error_message)
    });
    confirmed(cluster, id, false, change).await
}

/// A request that is retried after it took effect is refused. The voters before and after it show that it succeeded.
async fn confirmed(
    cluster: &Cluster,
    id: i32,
    is_to_vote: bool,
    change: impl Future<Output = Result<()>>,
) -> Result<()> {
    let before = is_voter(cluster, id).await;
    let outcome = change.await;
    if outcome.is_err()
        && before == Some(!is_to_vote)
        && is_voter(cluster, id).await == Some(is_to_vote)
    {
        return Ok(());
    }
    outcome
}

async fn is_voter(cluster: &Cluster, id: i32) -> Option<bool> {
    let quorum = crate::health::quorum(cluster).await.ok()?;
    Some(quorum.voters.iter().any(|voter| voter.id == id))
}
