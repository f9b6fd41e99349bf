//! Holds requests for Raft groups that are being split. An error would cost the client a backoff and a metadata request.

use std::collections::BTreeSet;
use std::time::Duration;

use ottla_proto::ids::GroupId;
use ottla_proto::limits::LEADER_CHANGE_WAIT_MS;
use tokio::sync::watch;

/// The held groups: each parent with its children. A group is listed once for each hold.
#[derive(Clone, Default)]
pub struct Holds(watch::Sender<Vec<GroupId>>);

/// Releases its groups when it is dropped.
pub struct Hold {
    holds: Holds,
    groups: Vec<GroupId>,
}

impl Holds {
    pub fn hold(&self, groups: Vec<GroupId>) -> Hold {
        self.0.send_modify(|held| held.extend(&groups));
        let holds = self.clone();
        Hold { holds, groups }
    }

    /// Waits briefly until none of a request's groups is held. `groups` is called only during a split.
    pub async fn wait(&self, groups: impl FnOnce() -> BTreeSet<GroupId>) {
        if self.0.borrow().is_empty() {
            return;
        }
        let (groups, mut held) = (groups(), self.0.subscribe());
        let released = held.wait_for(|held| !held.iter().any(|id| groups.contains(id)));
        let _ = tokio::time::timeout(Duration::from_millis(LEADER_CHANGE_WAIT_MS), released).await;
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.holds.0.send_modify(|held| {
            for id in &self.groups {
                let index = held.iter().position(|other| other == id);
                held.swap_remove(index.expect("it is held"));
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_request_waits_only_for_its_own_groups_and_not_forever() {
        let holds = Holds::default();
        let wait = |id| Box::pin(holds.wait(move || [GroupId(id)].into()));
        let hold = holds.hold(vec![GroupId(1), GroupId(2)]);
        assert!(wait(3).now_or_never().is_some());
        wait(1).await;
        let mut held = wait(2);
        drop(holds.hold(vec![GroupId(2), GroupId(4)]));
        assert!((&mut held).now_or_never().is_none());
        drop(hold);
        assert!(held.now_or_never().is_some());
    }
}
