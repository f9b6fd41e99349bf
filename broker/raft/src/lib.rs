//! Replication groups: Raft groups (openraft) that each hold many partitions.
//!
//! A group's log is a list of commands: append this batch to that partition, raise a log start
//! offset, forget a partition. What a command becomes (an offset, a duplicate, a refusal) follows
//! from the log before it, so every replica decides the same. This crate knows neither Kafka's
//! protocol nor the controller; openraft's types do not leave it.
//!
//! Words: a Raft *term* is Kafka's *leader epoch*; the applied prefix of a group's log ends at its
//! partitions' *high watermarks*.
//!
//! Invariants:
//! 1. A command is answered after its entry is on disk on a majority and applied here.
//! 2. Offsets of a partition are dense: base offset = log end offset before it. A copy from another group or cluster
//!    has the offsets that its batches had there.
//! 3. Nothing above the high watermark is ever shown to a client.
//! 4. A replica serves as leader only after it has applied an entry of its own term, and only while a
//!    majority has answered it lately (see [`Group::leader_epoch`]).
//! 5. A replica that lost something never votes as the one that had it: it has another replica id.
//! 6. A replica never discards or continues entries that it knows to be committed for a leader that lacks them: it
//!    stops (`log/history.rs`).

mod disk;
mod format;
mod group;
mod log;
mod model;
mod node;
mod partition;
mod replication;
mod tasks;
mod transport;

pub use disk::DiskHealth;
pub use disk::report::DiskState;
pub use format::aborted_rows;
pub use format::codec::{RowReader, RowWriter};
pub use format::recovery::PendingRecovery;
pub use format::tombstones::{put_tombstones_end, tombstones_end};
pub use format::verify;
pub use group::members::{GroupStatus, MemberProgress, MembershipError};
pub use group::migration::Piece;
pub use group::trim::{last_row_before, last_row_where, walk_before};
pub use group::usage::Usage;
pub use group::{Group, Ticket};
pub use log::hold::ChooseHeld;
pub use log::loss_recovery::{Remains, takeover};
pub use log::split::{Role, split_replica};
pub use model::command::{BatchMeta, Command, Copied, GroupEntry, Outcome, Payload, ProducerMeta};
pub use model::max_timestamps::Maxima;
#[doc(hidden)]
pub use model::mirror::{Mirror, MirrorMode};
pub use model::producers::{
    LastMarker, ProducerPage, ProducerState, Producers, RememberedBatch, next_sequence,
};
pub use model::remote::RemoteLog;
pub use model::state::{EntryContext, EpochStart, PartitionState};
pub use model::transactions::{
    AbortedTransaction, Guard, MarkerMeta, OpenTransaction, TransactionMeta, Transactions,
};
pub use model::tuning::Clock;
pub use model::tuning::Tuning;
pub use node::group_manager::{GroupError, Groups};
pub use node::memory_network::{Faults, MemoryNetwork};
pub use node::telemetry::FollowerLag;
pub use partition::sizes::{Measure, Sizes};
pub use partition::{Bounds, Partition, Waiter};
pub use replication::sequencer::{AppendError, AppendOrder};
pub use transport::shortage::Shortage;
pub use transport::{Channel, ConnectError, Connection, Transport, node_of, replica_id};

use ottla_log::StoreError;

/// Runs what blocks on the disk where it holds nobody up. On a runtime of one thread (simulations, whose
/// store does not block) it runs in place, so that the order of events depends on nothing else.
pub async fn off_reactor<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
) -> Result<T, StoreError> {
    use tokio::runtime::{Handle, RuntimeFlavor};
    if Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread {
        return work();
    }
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|e| match e.is_cancelled() {
        // Only a runtime that is shutting down cancels blocking work.
        true => StoreError::Closed,
        false => StoreError::Io(e.to_string().into()),
    })?
}
