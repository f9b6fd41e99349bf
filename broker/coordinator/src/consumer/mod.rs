//! Groups of the consumer protocol (KIP-848), in which the coordinator assigns the partitions.
//!
//! A change of members, subscriptions or topics raises the *group epoch*. The assignor then computes a *target
//! assignment* for that epoch. Each member moves its *current assignment* towards its target with its heartbeats, and
//! gets a partition only after the previous owner has revoked it.
//!
//! Unlike a classic group, such a group is durable state alone, apart from its timers and the pace of its members.
//!
//! | File | Contents |
//! | --- | --- |
//! | `api.rs`, `catalog.rs` | Requests, replies and settings; the view of the cluster's topics |
//! | `member.rs`, `state.rs` | What the records say about a member and a group |
//! | `membership.rs` | Admission, replacement, removal and timeouts of members |
//! | `target.rs`, `pattern.rs`, `assignor/` | From subscriptions to the target assignment |
//! | `viewer.rs` | Restricts regular expressions to the topics that the members may describe |
//! | `reconcile.rs` | From the target to a member's current assignment |
//! | `heartbeat.rs`, `queries.rs` | ConsumerGroupHeartbeat; ConsumerGroupDescribe and the checks of offset requests |
//! | `pace.rs` | The heartbeat interval in a response, and joins whose response is held |
//! | `classic.rs`, `migrate.rs` | Members that use the classic protocol; conversion of a group |
//! | `share.rs` | Members of share groups |

mod api;
mod assignor;
mod catalog;
mod classic;
mod heartbeat;
mod member;
mod membership;
mod migrate;
mod pace;
mod pattern;
mod queries;
mod reconcile;
mod share;
mod state;
mod target;
mod viewer;

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

pub use api::*;
pub use assignor::Assignor;
pub(crate) use catalog::NoTopics;
pub use catalog::{Catalog, Timing, TopicInfo};
pub(crate) use member::{Classic, Current, Epochs, Progress, Subscription};
pub(crate) use membership::Deadline;
pub(crate) use pace::next_check_ms;
pub use pattern::without_quotes;
pub(crate) use state::{
    ConsumerChange, ConsumerGroup, FIRST_EPOCH, GroupEpoch, Matched, Tally, TargetEpoch, add,
    replace,
};
pub(crate) use target::hash;
pub use viewer::Viewer;

use crate::{Decision, Now, Shard};

/// The state of a group with members that is lost in a failover, such as the [catalog versions](Catalog::version) against
/// which it was last checked.
#[derive(Debug, Default)]
pub(crate) struct Checked {
    topics: Option<i64>,
    patterns: HashMap<String, i64>,
    /// The permissions of the members that have sent a heartbeat with a regular expression since the group was loaded.
    viewers: HashMap<Arc<str>, (Viewer, Option<i64>)>,
    /// The memory of its partitions, including those that have lost their owner since the last target.
    partition_bytes: usize,
    /// The end of a share group's initial delay.
    delayed_until_ms: Option<i64>,
    paces: pace::Paces,
}

/// An operation on one group. Its records are replayed as it writes them, so it must not fail after the first.
struct Edit<'a> {
    shard: &'a mut Shard,
    now: Now,
    decision: &'a mut Decision,
    id: Arc<str>,
    checked: Checked,
    is_share: bool,
}

impl Shard {
    fn edit<R>(
        &mut self,
        now: Now,
        decision: &mut Decision,
        id: &str,
        operation: impl FnOnce(&mut Edit<'_>) -> R,
    ) -> R {
        // The group's timers share one copy of its id.
        let known = self.checked.remove_entry(id);
        let (id, checked) = known.unwrap_or_else(|| (id.into(), Checked::default()));
        let mut edit = Edit {
            is_share: self
                .durable
                .consumer(&id)
                .is_some_and(|group| group.is_share),
            shard: self,
            now,
            decision,
            id,
            checked,
        };
        let held_bytes = edit.group().partition_bytes;
        edit.checked.partition_bytes = edit.checked.partition_bytes.max(held_bytes);
        let result = operation(&mut edit);
        if edit.group().has_members() {
            edit.shard.checked.insert(edit.id, edit.checked);
        }
        result
    }
}

impl Edit<'_> {
    /// A group without records is an empty one.
    fn group(&self) -> &ConsumerGroup {
        static EMPTY: LazyLock<ConsumerGroup> = LazyLock::new(ConsumerGroup::default);
        self.shard.durable.consumer(&self.id).unwrap_or(&EMPTY)
    }

    fn timing(&self) -> Timing {
        self.shard.catalog.timing(&self.id, self.is_share)
    }

    fn write(&mut self, change: ConsumerChange) {
        self.decision
            .records
            .push(change.record_of(&self.id, self.is_share));
        self.shard.settle(self.now, self.decision);
    }
}
