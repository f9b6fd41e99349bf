//! Streams groups (KIP-1071), in which the coordinator assigns the tasks of a Kafka Streams application.
//!
//! The first member brings the application's *topology*. Each of its subtopologies has one *task* for each partition of
//! its input. Epochs, targets and reconciliation work as in the consumer protocol. In addition, a task with state can
//! have *standby* replicas in other processes.
//!
//! Requests go to [`Shard::handle_streams`], under the same contract as [`Shard::handle`].
//!
//! | File | Contents |
//! | --- | --- |
//! | `api.rs` | Requests, replies and settings |
//! | `topology.rs` | Checks a topology, and derives its tasks and internal topics from the cluster's topics |
//! | `state.rs` | What the records say about a group |
//! | `admission.rs`, `heartbeat.rs` | The checks of StreamsGroupHeartbeat, and its effects |
//! | `target.rs`, `assignor.rs` | The group epoch and its target assignment |
//! | `reconcile.rs` | From the target to a member's current assignment |
//! | `queries.rs` | StreamsGroupDescribe, endpoints, and the checks of other requests |

mod admission;
mod api;
mod assignor;
mod heartbeat;
mod queries;
mod reconcile;
mod state;
mod target;
mod topology;

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;

pub use api::*;
pub(crate) use state::{Current, GroupEpoch, StreamsChange, StreamsGroup};
pub use topology::{CopartitionGroup, InternalTopic, Subtopology, Topology};

use crate::{Decision, Now, Shard};
use topology::Layout;

/// The protocol type of a streams group, and the name of its group type.
pub const PROTOCOL_TYPE: &str = "streams";

/// The state of a shard's streams groups that is lost in a failover.
#[derive(Default)]
pub(crate) struct LiveGroups {
    /// The groups that have members.
    groups: HashMap<Arc<str>, Live>,
    /// The memory of all [`Live::offsets`].
    pub(crate) bytes: usize,
}

#[derive(Default)]
struct Live {
    /// The [catalog version](crate::Catalog::version) of `layout`.
    catalog_version: Option<i64>,
    layout: Layout,
    /// Hash of the topology's topics at that version.
    topics_hash: i64,
    /// The end of the initial rebalance delay.
    delayed_until_ms: Option<i64>,
    /// The member that asked for the application's shutdown.
    shutdown_by: Option<String>,
    /// Changes whenever the endpoints or their tasks do.
    endpoints_epoch: i32,
    offsets: HashMap<Arc<str>, ChangelogOffsets>,
    /// The memory of the last target's tasks, including those that have lost their owner since.
    task_bytes: usize,
    /// The limit that kept the last heartbeat from computing the target.
    limit: Option<&'static str>,
    creation: Creation,
}

/// The attempts to create missing internal topics.
#[derive(Default)]
struct Creation {
    attempts: u32,
    next_ms: Option<i64>,
    failure: Option<String>,
}

/// An operation on one group. Its records are replayed as it writes them, so it must not fail after the first.
struct Edit<'a> {
    shard: &'a mut Shard,
    now: Now,
    decision: &'a mut Decision,
    id: Arc<str>,
    live: Live,
}

impl Shard {
    /// Carries out one request. Its reply is sent like those of the decision, which has none of its own for it.
    pub fn handle_streams(&mut self, now: Now, request: Request) -> (Decision, Reply) {
        let mut decision = self.begin(now, || vec![request.group_id()]);
        let reply = match request {
            Request::Heartbeat(request) => self.streams_heartbeat(now, *request, &mut decision),
            Request::Describe(id) => self.describe_streams(&id).map(Reply::Described),
            Request::CreationFailed { group_id, reason } => {
                if let Some(live) = self.streams.groups.get_mut(&*group_id) {
                    live.creation.failure = Some(reason);
                }
                Ok(Reply::Noted)
            }
        };
        (decision, reply.unwrap_or_else(Reply::Rejected))
    }

    /// As [`Shard::missing_for_command`].
    pub fn missing_for_streams(&self, request: &Request) -> Option<Bytes> {
        self.missing(request.group_id())
    }

    /// Whether this is a streams group that is in memory.
    pub fn is_streams_group(&self, id: &str) -> bool {
        self.durable.streams(id).is_some()
    }

    /// The states of the streams groups, which [`Shard::usage`] counts only among all groups.
    pub fn streams_states(&self) -> States {
        self.durable.counts().streams_states
    }

    fn edit_streams<R>(
        &mut self,
        now: Now,
        decision: &mut Decision,
        id: &str,
        operation: impl FnOnce(&mut Edit<'_>) -> R,
    ) -> R {
        let (id, live) = self.streams.groups.remove_entry(id).unwrap_or_else(|| {
            // Members must not mistake the epochs of an earlier coordinator for this one's.
            let endpoints_epoch = now.wall_ms.rem_euclid(i32::MAX.into()) as i32;
            (
                id.into(),
                Live {
                    endpoints_epoch,
                    ..Live::default()
                },
            )
        });
        let mut edit = Edit {
            shard: self,
            now,
            decision,
            id,
            live,
        };
        edit.live.task_bytes = edit.live.task_bytes.max(edit.group().task_bytes);
        let result = operation(&mut edit);
        if edit.group().has_members() {
            edit.shard.streams.groups.insert(edit.id, edit.live);
        }
        result
    }
}

impl Edit<'_> {
    /// A group without records is an empty one.
    fn group(&self) -> &StreamsGroup {
        static EMPTY: LazyLock<StreamsGroup> = LazyLock::new(StreamsGroup::default);
        self.shard.durable.streams(&self.id).unwrap_or(&EMPTY)
    }

    fn write(&mut self, change: StreamsChange) {
        self.decision.records.push(change.record(&self.id));
        self.shard.settle(self.now, self.decision);
    }
}
