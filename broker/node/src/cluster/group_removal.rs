//! Deletes this broker's replicas of Raft groups that the controller has removed.
//!
//! It compares images instead of reacting to a record, so it also finds groups that were removed while the broker was
//! offline, or that a metadata snapshot no longer mentions. A deletion that a crash interrupts is repeated at the next start.

use std::sync::Arc;

use ottla_log::StoreError;
use ottla_proto::ids::{GroupId, LogPosition};
use ottla_proto::metadata::Image;
use ottla_raft::{GroupError, Groups};
use tokio::sync::watch;

/// No membership of a removed group can make this broker a member again.
pub(super) const END_OF_LOG: LogPosition = LogPosition {
    term: u64::MAX,
    index: u64::MAX,
};

pub struct GroupRemoval {
    pub groups: Arc<Groups>,
    pub replica: u64,
}

impl GroupRemoval {
    /// `reconciled` has the last image that the reconciler has finished with. It neither serves nor starts a group that
    /// this image lacks.
    pub async fn run(self, mut reconciled: watch::Receiver<Arc<Image>>) {
        let mut before = Arc::new(Image::default());
        while reconciled.changed().await.is_ok() {
            let image = reconciled.borrow_and_update().clone();
            let known = before.groups().map(|group| group.id);
            let newer = (before.next_group_id().0..image.next_group_id().0).map(GroupId);
            let mut removed: Vec<_> = known.chain(newer).collect();
            removed.retain(|id| image.is_removed_group(*id));
            // Newest first: after a start, older ones are mostly long deleted.
            for id in removed.into_iter().rev() {
                match self.delete(&image, id).await {
                    Ok(()) => {}
                    Err(GroupError::Stopping | GroupError::Store(StoreError::Closed)) => return,
                    Err(error) => {
                        tracing::error!(group = %id, %error, "failed to delete a removed Raft group; its data stays on disk until the next start")
                    }
                }
            }
            before = image;
        }
    }

    async fn delete(&self, image: &Image, id: GroupId) -> Result<(), GroupError> {
        let has_diverged = || self.groups.diverged().borrow().contains(&id);
        if self.groups.get(id).is_none() && !has_diverged() {
            if !self.groups.has_rows(id).await? {
                return Ok(());
            }
            // The child of a split that a recovery has forgotten: its batches are those of existing partitions.
            let partitions = self.groups.stored_partitions(id).await?;
            if partitions
                .iter()
                .any(|p| image.partition_by_id(*p).is_some())
            {
                return Ok(());
            }
            // Only a start reads the divergence marker. A replica that fails to start for another reason is deleted.
            if let Err(GroupError::Stopping) = self.groups.start(id, self.replica, &[]).await {
                return Err(GroupError::Stopping);
            }
        }
        // A diverged replica may hold the only copy of some records of a partition that has since moved elsewhere.
        if has_diverged() || !self.groups.leave(id, END_OF_LOG).await? {
            tracing::warn!(group = %id, "keeping the data of a removed Raft group, because this replica has diverged");
        } else {
            tracing::info!(group = %id, "deleted a removed Raft group");
        }
        Ok(())
    }
}
