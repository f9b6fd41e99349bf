//! The running node's voter list.

use std::sync::Mutex;
use std::time::Duration;

use ottla_proto::config::QuorumVoter;
use ottla_proto::ids::NodeId;
use ottla_proto::metadata::{Image, OTTLA_VERSION};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::base::identity::list;
use crate::base::voter_list::{LEVEL, VoterList, VoterRecord};

/// How long a controller goes on catching up after the last request to add it.
const CANDIDATE_TIME: Duration = Duration::from_secs(300);

pub struct KnownVoters {
    list: watch::Sender<VoterList>,
    relocated: bool,
    candidate: Mutex<Option<(Candidate, Instant)>>,
}

/// A controller that this node, as the leader, is adding.
#[derive(Clone)]
pub(crate) struct Candidate {
    pub voter: QuorumVoter,
    pub replica: u64,
}

impl KnownVoters {
    pub fn new(list: VoterList, relocated: bool) -> KnownVoters {
        KnownVoters {
            list: watch::Sender::new(list),
            relocated,
            candidate: Mutex::default(),
        }
    }

    pub fn list(&self) -> VoterList {
        self.list.borrow().clone()
    }

    pub fn ids(&self) -> Vec<NodeId> {
        self.list
            .borrow()
            .voters
            .iter()
            .map(|voter| voter.id)
            .collect()
    }

    pub fn watch(&self) -> watch::Receiver<VoterList> {
        self.list.subscribe()
    }

    /// A controller that votes, or is about to start or stop voting.
    pub fn find(&self, id: NodeId) -> Option<QuorumVoter> {
        let candidate = self.candidate().map(|candidate| candidate.voter);
        let candidate = candidate.filter(|voter| voter.id == id);
        candidate.or_else(|| self.list.borrow().find(id).cloned())
    }

    pub(crate) fn candidate(&self) -> Option<Candidate> {
        let (candidate, since) = self.candidate.lock().expect("never poisoned").clone()?;
        (since.elapsed() < CANDIDATE_TIME).then_some(candidate)
    }

    pub(crate) fn set_candidate(&self, candidate: Option<Candidate>) {
        *self.candidate.lock().expect("never poisoned") = candidate.zip(Some(Instant::now()));
    }

    pub(crate) fn learn(&self, other: &VoterList) {
        self.update(|own| own.learn(other));
    }

    pub(super) fn follow(&self, image: &Image) {
        if image.feature(OTTLA_VERSION) < LEVEL {
            return;
        }
        self.update(|own| {
            own.epoch.get_or_insert(0);
            if let Some(record) = VoterRecord::read(image.quorum_configs()) {
                own.follow(&record, self.relocated);
            }
        });
    }

    fn update(&self, change: impl FnOnce(&mut VoterList)) {
        self.list.send_if_modified(|own| {
            let before = own.clone();
            change(own);
            let voters = list(&own.voters);
            if own.voters != before.voters && before.edited {
                tracing::warn!(
                    voters,
                    "ignoring the configured voters, which a later change has replaced. To return to them, use `ottla \
                     cluster add-controller` and `remove-controller`"
                );
            } else if own.voters != before.voters {
                tracing::info!(voters, "the voters of the metadata quorum have changed");
            }
            *own != before
        });
    }
}
