//! A member of a cluster whose operator has accepted that it lost data (decision 30): it has forgotten what it acknowledged
//! and what it voted, so it comes back as another replica, with nothing. Before it lets go of what is left, the
//! others must be seen to get on without it.

use std::time::Duration;

use ottla_proto::config::ServerConfig;
use ottla_proto::limits::FORMATION_CALL_WAIT_MS;
use ottla_proto::peer::{BrokerHeartbeat, ControlRequest, control_reply, control_request};
use tokio::time::Instant;

use crate::base::identity::{Identity, IdentityError};
use crate::bootstrap::formation::{ROUNDS_PER_LINE, pause_after};
use crate::controller_client::rpc::Calls;

/// Gives the folder another id if data was lost since it got its own. `losses`: how often that was accepted. `calls` are
/// there where the node has peers.
pub async fn after_losses(
    identity: &mut Identity,
    losses: u64,
    config: &ServerConfig,
    calls: Option<&dyn Calls>,
) -> Result<(), IdentityError> {
    if losses <= identity.losses {
        return Ok(());
    }
    let mut voters = config.quorum_voters.iter();
    let has_others = voters.any(|voter| voter.id != config.node_id);
    match calls.filter(|_| has_others) {
        Some(calls) => {
            wait_for_controller(identity, config, calls).await;
            identity.begin_anew(&config.log_dir, losses)
        }
        // What is left here is all there is.
        None => identity.go_on_after(&config.log_dir, losses),
    }
}

/// Waits until another node is the active controller: that takes a majority of the voters, without this one.
async fn wait_for_controller(identity: &Identity, config: &ServerConfig, calls: &dyn Calls) {
    // Nobody's heartbeat: whoever is the controller refuses it.
    let heartbeat = BrokerHeartbeat {
        broker_epoch: -1,
        want_fence: true,
        want_shut_down: false,
        disk_full: false,
    };
    let request = ControlRequest {
        cluster_id: identity.cluster_id.clone(),
        kind: Some(control_request::Kind::Heartbeat(heartbeat)),
    };
    let voters = config.quorum_voters.iter().map(|voter| voter.id);
    let others: Vec<_> = voters.filter(|id| *id != config.node_id).collect();
    for round in 0.. {
        let wait = Duration::from_millis(FORMATION_CALL_WAIT_MS);
        let asked = others
            .iter()
            .map(|id| calls.call(*id, request.clone(), Instant::now() + wait));
        let answers = futures_util::future::join_all(asked).await;
        let kinds = answers.into_iter().flatten().filter_map(|reply| reply.kind);
        if kinds.into_iter().any(|kind| leads(&kind)) {
            return;
        }
        if round % ROUNDS_PER_LINE == 0 {
            tracing::warn!(
                voters = ?others,
                "this node lost data and the metadata quorum has no leader; keeping the remaining data and \
                 waiting for the other controllers to elect a leader. If the cluster continues from a survivor \
                 that is not among these voters, see docs/operate/recover.md"
            );
        }
        tokio::time::sleep(pause_after(round)).await;
    }
}

fn leads(answer: &control_reply::Kind) -> bool {
    use control_reply::Kind;
    !matches!(answer, Kind::NotController(_) | Kind::Failed(_))
}
