//! Ends a group that is split, and lets its leader continue in the children.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ottla_base::Backoff;
use ottla_log::StoreError;
use tokio::time::{Instant, sleep};

use crate::group::Group;
use crate::log::lock;
use crate::model::types::RaftState;

/// The followers split their replicas at about the same time as the leader.
const FIRST_RETRY: Duration = Duration::from_millis(4);

impl Group {
    /// Stops the replica. When this returns, all its writes are stored and none follows.
    pub(crate) async fn seal(&self) -> Result<(), StoreError> {
        self.is_split.store(true, Ordering::Release);
        self.shutdown().await;
        drop(self.log.state_machine.lock().await);
        lock(&self.log.applied).is_sealed = true;
        for partition in self.log.partitions() {
            partition.retire();
            partition.wake();
        }
        self.log.write(Vec::new()).await
    }

    /// For a child of a group that this node led. The followers' promises were made to this node, so they vote for it
    /// without waiting.
    pub fn resume_leadership(self: &Arc<Self>) {
        let (group, (_, term)) = (Arc::downgrade(self), self.role());
        // Like a leadership transfer, this election is no sign of a fault.
        self.log.invited.store(term, Ordering::Release);
        let mut backoff = Backoff::new(FIRST_RETRY, self.tuning.heartbeat / 2);
        let deadline = self.votes_from;
        tokio::spawn(async move {
            while let Some(group) = group.upgrade()
                && Instant::now() < deadline
                && group.is_in_term(term).await
            {
                let _ = group.raft.trigger().elect(true).await;
                drop(group);
                sleep(backoff.next_exact_delay()).await;
            }
        });
    }

    /// Asks Raft itself. Its metrics lag while it syncs a vote, and a second election would cancel the first.
    pub(super) async fn is_in_term(&self, term: u64) -> bool {
        let current = |state: &RaftState| state.vote_ref().leader_id().term;
        self.raft.with_raft_state(current).await.ok() == Some(term)
    }
}
