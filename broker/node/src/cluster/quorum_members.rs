//! Decides, on the active controller, which nodes are to vote in the metadata quorum. `membership.rs` then changes
//! Raft's members, and `voter_changes.rs` handles the operator's requests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use ottla_controller::{AppendError, Controller, ControllerError};
use ottla_proto::config::QuorumVoter;
use ottla_proto::ids::NodeId;
use ottla_proto::limits::{FORMATION_CALL_WAIT_MS, GROUP_MEMBERS, PREFERRED_LAG_MS};
use ottla_proto::metadata::Image;
use ottla_proto::peer::IntroduceReply;
use ottla_raft::node_of;
use tokio::time::timeout;

use crate::base::voter_list::{VoterList, VoterRecord};
use crate::controller_client::rpc::Calls;
use crate::metadata::Metadata;

const WAIT: Duration = Duration::from_millis(FORMATION_CALL_WAIT_MS);

pub struct QuorumMembers {
    pub metadata: Arc<Metadata>,
    pub controller: Arc<Controller<Metadata>>,
    /// `None` on a node that runs alone.
    pub calls: Option<Arc<dyn Calls>>,
}

impl QuorumMembers {
    /// The nodes that are to vote, and the known replicas of controllers. `None` while the image may lack a change,
    /// which acting on it would undo.
    pub(super) async fn wanted(
        &self,
        voters: &BTreeSet<u64>,
    ) -> Option<(Vec<NodeId>, BTreeMap<NodeId, u64>)> {
        timeout(WAIT, self.controller.committed_offset())
            .await
            .ok()?
            .ok()?;
        let image = self.metadata.current();
        let mut known: BTreeMap<_, _> = voters.iter().map(|r| (node_of(*r), *r)).collect();
        let ids = self.ids(&image, known.keys().copied().collect()).await?;
        // A controller that is no broker has no registration. It is asked for its replica unless the known one follows:
        // it may be new, or have a new disk.
        let follows = self
            .metadata
            .following(Duration::from_millis(PREFERRED_LAG_MS))?;
        let is_silent = |id: &NodeId| {
            image.broker(*id).is_none()
                && known
                    .get(id)
                    .is_none_or(|replica| !follows.contains(replica))
        };
        let silent = ids.iter().copied().filter(is_silent).collect();
        let replies = self.ask(&image, silent).await;
        known.extend(replies.iter().map(|reply| (reply.node_id, reply.replica)));
        let is_current = self.metadata.current().quorum_configs() == image.quorum_configs();
        is_current.then(|| (ids.into_iter().collect(), known))
    }

    async fn ids(&self, image: &Image, present: BTreeSet<NodeId>) -> Option<BTreeSet<NodeId>> {
        let own = self.metadata.known_voters().list();
        let ids = own.ids();
        // A node that is its own quorum needs no voter list, also after other brokers have joined it.
        if ids.is_empty() {
            return Some(present);
        }
        let Some(mut record) = VoterRecord::read(image.quorum_configs()) else {
            let is_agreed =
                ids == present || self.majority_has(image, &present, |l| l.ids() == ids).await;
            return Some(if is_agreed { ids } else { present });
        };
        if own.voters != record.list.voters
            && ids.len() <= GROUP_MEMBERS
            && self
                .majority_has(image, &present, |l| l.voters == own.voters)
                .await
        {
            record.list = VoterList::new(&own.voters, record.list.epoch);
            // Whatever the outcome, the next look starts from a new image.
            let _ = timeout(WAIT, self.store(image, record)).await;
            return None;
        }
        Some(record.list.ids())
    }

    /// Configurations change one after another, and leaders with different ones would undo each other's changes. A
    /// leader therefore acts on its own list only once a majority of the present voters has the same.
    async fn majority_has(
        &self,
        image: &Image,
        present: &BTreeSet<NodeId>,
        is_same: impl Fn(&VoterList) -> bool,
    ) -> bool {
        let mut others = present.clone();
        let votes = others.remove(&self.metadata.node_id());
        let replies = self.ask(image, others).await;
        let lists = replies
            .iter()
            .filter_map(|reply| VoterList::parse(&reply.voters));
        (lists.filter(is_same).count() + usize::from(votes)) * 2 > present.len()
    }

    async fn ask(&self, image: &Image, ids: BTreeSet<NodeId>) -> Vec<IntroduceReply> {
        let asked = ids.into_iter().map(|id| async move {
            let reply = self
                .introduce(&self.metadata.known_voters().find(id)?)
                .await?;
            (reply.node_id == id && Some(&*reply.cluster_id) == image.cluster_id()).then_some(reply)
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    pub(super) async fn introduce(&self, voter: &QuorumVoter) -> Option<IntroduceReply> {
        timeout(WAIT, self.calls.as_ref()?.introduce(voter))
            .await
            .ok()?
    }

    /// Commits the record under the next epoch, if the voters are still those of `image`.
    pub(super) async fn store(
        &self,
        image: &Image,
        mut record: VoterRecord,
    ) -> Result<(), ControllerError> {
        let known = self.metadata.known_voters();
        let last = record.list.epoch.max(known.list().epoch).unwrap_or(0);
        record.list.epoch = Some(last.saturating_add(1));
        if !self
            .controller
            .set_quorum_configs(image.quorum_configs(), record.configs())
            .await?
        {
            return Err(AppendError::Timeout.into());
        }
        known.learn(&record.list);
        Ok(())
    }
}
