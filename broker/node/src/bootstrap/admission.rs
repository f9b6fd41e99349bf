//! What a node asks its peers before it takes part in any Raft group again: whether its data directory is a copy of
//! one that is in use, or older than the one that they know.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use ottla_client::Backoff;
use ottla_proto::config::{HostPort, QuorumVoter, ServerConfig};
use ottla_proto::ids::NodeId;
use ottla_proto::limits::FORMATION_PAUSE_MS;
use ottla_proto::peer::IntroduceReply;
use tokio::time::Instant;

use crate::base::identity::{Identity, list};
use crate::bootstrap::formation::{Ask, ask_within};
use crate::bootstrap::registrations::Registrations;
use crate::bootstrap::relocation::RELOCATED;
use crate::bootstrap::restored::{self, NotRestored};
use crate::bootstrap::voters::Voters;

/// How long a node waits for a majority's answers once one voter has answered.
const MAJORITY_WAIT: Duration = Duration::from_secs(10);
const PAUSE_MAX: Duration = Duration::from_millis(500);
const LOG_AFTER: Duration = Duration::from_secs(3);
const LOG_EVERY: Duration = Duration::from_secs(300);

#[derive(Debug, thiserror::Error)]
pub enum AdmissionError {
    #[error(
        "another process at {}:{} runs as this node, on a copy of this data directory or on its original. Stop one of \
         them. To start a backup beside its cluster, see docs/operate/recover.md",
        .0.host, .0.port
    )]
    Cloned(HostPort),
    #[error(
        "this data directory is an old copy: node {0} knows of a later start of this broker, which may have \
         acknowledged records that the copy lacks. Mount the current volume, or run `ottla recover rejoin` on the copy; \
         see docs/operate/recover.md"
    )]
    Stale(NodeId),
    #[error(transparent)]
    NotRestored(#[from] NotRestored),
}

/// Fails if another process with this replica id answers at one of this node's addresses. `identity` still has the
/// voters of the previous start.
pub async fn check_not_cloned(
    identity: &Identity,
    config: &ServerConfig,
    process_id: u64,
    ask: &Ask<'_>,
) -> Result<(), AdmissionError> {
    let listeners = &config.listeners;
    let advertised = listeners.advertised.iter();
    let advertised = advertised.filter(|l| l.name == listeners.inter_broker_name);
    let advertised = advertised.map(|l| HostPort {
        host: l.host.clone(),
        port: l.port,
    });
    // A copy that shares no voter with its original must not contact it.
    let is_connected = identity
        .voters
        .iter()
        .any(|v| config.quorum_voters.contains(v));
    let former = identity.voters.iter().filter(|_| is_connected);
    let own = config.quorum_voters.iter().chain(former);
    let own = own.filter(|voter| voter.id == identity.node_id);
    let mut addresses: Vec<_> = own.map(QuorumVoter::address).chain(advertised).collect();
    addresses.dedup();
    let replies = join_all(addresses.iter().map(|address| ask_within(ask, address))).await;
    let is_twin =
        |r: &IntroduceReply| r.replica == identity.replica_id() && r.process_id != process_id;
    let mut answered = addresses.into_iter().zip(replies);
    match answered.find(|(_, reply)| reply.as_ref().is_some_and(is_twin)) {
        Some((address, _)) => Err(AdmissionError::Cloned(address)),
        None => Ok(()),
    }
}

/// Waits until enough voters have said which registration of this node they know, and fails if the data directory
/// does not remember it. `is_only_voter`: whether this node can run the metadata quorum by itself.
pub async fn check_not_stale(
    identity: &Identity,
    registrations: &Registrations,
    voters: &Voters,
    is_only_voter: impl Fn() -> bool,
) -> Result<(), AdmissionError> {
    let me = identity.node_id;
    let mut informed: BTreeSet<NodeId> = BTreeSet::from([me]);
    let mut first_contact = None;
    let mut backoff = Backoff::new(Duration::from_millis(FORMATION_PAUSE_MS / 4), PAUSE_MAX);
    let mut log_at = Instant::now() + LOG_AFTER;
    loop {
        let replies = voters.ask(Some(me)).await;
        if !replies.is_empty() {
            first_contact.get_or_insert_with(Instant::now);
        }
        for reply in replies {
            restored::check(&identity.origin, reply.node_id, &reply.origin)?;
            let known = reply.registration.as_ref();
            if known.is_some_and(|known| registrations.has_missed(identity.replica_id(), known)) {
                return Err(AdmissionError::Stale(reply.node_id));
            }
            informed.extend((!reply.starting).then_some(reply.node_id));
        }
        let current = voters.current();
        let missing = current.iter().filter(|v| !informed.contains(&v.id));
        let missing: Vec<_> = missing.collect();
        if missing.len() * 2 < current.len()
            || missing.is_empty()
            || is_only_voter()
            || first_contact.is_some_and(|at: Instant| at.elapsed() > MAJORITY_WAIT)
        {
            return Ok(());
        }
        if Instant::now() >= log_at {
            log_at += LOG_EVERY;
            let advice = if identity.relocated { RELOCATED } else { "" };
            tracing::warn!(
                "waiting for voters {} to confirm that this data directory is current. Start them, or check the \
                 network and controller.quorum.voters{advice}",
                list(&missing)
            );
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}
