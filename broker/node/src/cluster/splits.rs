//! Splits this broker's replicas of the Raft groups that the metadata has split (decision 56).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_client::Backoff;
use ottla_proto::ids::GroupId;
use ottla_proto::metadata::Image;
use ottla_raft::{GroupError, Groups, Role};
use tokio::time::Instant;

const RETRY_FIRST: Duration = Duration::from_millis(500);
const RETRY_MAX: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Splits {
    done: BTreeSet<GroupId>,
    /// Set after a failure.
    retry: Option<(Backoff, Instant)>,
}

#[derive(Default)]
pub(super) struct Children {
    /// Those that got a replica here, with this node's role in the parent.
    pub created: BTreeMap<GroupId, Role>,
    /// Those that must not start, because an ancestor here still holds their partitions.
    pub blocked: BTreeSet<GroupId>,
}

impl Splits {
    /// Call it before any group of `image` starts.
    pub async fn apply(&mut self, groups: &Groups, image: &Image) -> Children {
        let mut children = Children::default();
        let is_due = self.retry_at().is_none_or(|at| at <= Instant::now());
        for (parent, split) in image.splits() {
            if self.done.contains(&parent) {
                continue;
            }
            let result = match is_due && !children.blocked.contains(&parent) {
                true => groups.split(parent, split).await.inspect_err(|error| {
                    if !matches!(error, GroupError::Stopping) {
                        tracing::error!(group = %parent, %error, "failed to split a Raft group; its partitions are offline on this broker");
                    }
                }).ok(),
                false => None,
            };
            let Some(role) = result else {
                children.blocked.extend(split.children());
                continue;
            };
            self.done.insert(parent);
            if role != Role::None {
                let [first, second] = split.children();
                tracing::info!(group = %parent, %first, %second, "split a Raft group");
                children.created.extend([(first, role), (second, role)]);
            }
        }
        if children.blocked.is_empty() {
            self.retry = None;
        } else if is_due {
            let earlier = self.retry.take().map(|(backoff, _)| backoff);
            let mut backoff = earlier.unwrap_or_else(|| Backoff::new(RETRY_FIRST, RETRY_MAX));
            let at = Instant::now() + backoff.next_delay();
            self.retry = Some((backoff, at));
        }
        children
    }

    pub fn retry_at(&self) -> Option<Instant> {
        self.retry.as_ref().map(|(_, at)| *at)
    }
}
