//! Runs a replicated state machine, a [`Shard`], on the leader of one partition of an internal topic.
//!
//! - `shards.rs`: starts and finds the shards of one topic.
//! - `task.rs`: the loop: commands, timers, appends, and the replies that wait for them.
//! - `batches.rs`: turns records and markers into Raft commands.
//! - `replies.rs`: the order in which replies may leave.
//! - `bounds.rs`: the memory budget that all shards of one kind share.
//! - `cached.rs`, `rows.rs`: evict idle state to the store, and restore it.
//! - `clocks.rs`: the time that a shard sees.
//! - `load.rs`: rebuilds a shard from its partition's log.

mod batches;
pub(crate) mod bounds;
mod cached;
pub(crate) mod clocks;
mod load;
mod replies;
pub(crate) mod rows;
pub(crate) mod shards;
pub mod task;

use std::fmt::Display;

use bytes::Bytes;
use ottla_coordinator::{Memory, Now, Producer, Record, Token};

use crate::partitions::transactions::Marker;
use bounds::Usage;

/// A coordinator's state machine. It does no I/O and reads no clock.
///
/// The runtime replays the partition, calls [`Shard::loaded`], and then passes in commands and timers. It appends the
/// records of each decision, and sends the replies once those records and all earlier ones are committed. If an append
/// fails, it drops the shard and loads a new one.
///
/// When memory is short, the shard evicts idle state to rows whose keys and values it defines. Before `replay`,
/// `handle` and `tick`, the runtime restores the rows that the shard names. `end_transaction` and `loaded` get none.
pub trait Shard: Sized + Send + 'static {
    type Config: Clone + Send + Sync;
    type Command: Send;
    type Response: Send;
    type Usage: Usage;
    type ReplayError: Display;

    /// An empty shard. `partition` is its name in log lines. It serves only in `leader_epoch`.
    fn new(partition: String, leader_epoch: i32, config: Self::Config) -> Self;

    /// Applies one stored record. `producer_id` is set for a record of a transaction.
    fn replay(
        &mut self,
        now: Now,
        producer_id: Option<i64>,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), Self::ReplayError>;

    /// Applies a stored transaction marker.
    fn end_transaction(&mut self, now: Now, producer_id: i64, committed: bool);

    /// Notes the producer of a stored transactional record, or of a stored marker with its coordinator epoch.
    fn replay_producer(&mut self, _producer: Producer, _coordinator_epoch: Option<i32>) {}

    /// The whole log has been replayed.
    fn loaded(&mut self, now: Now);

    /// Whether a command that arrives during the load waits for it instead of being refused.
    fn waits_for_load(command: &Self::Command) -> bool;

    /// Handles a command. This decision or a later one must reply to `token`, exactly once.
    fn handle(
        &mut self,
        now: Now,
        token: Token,
        command: Self::Command,
    ) -> Decision<Self::Response>;

    /// What the last `handle` writes for a transaction, after the records of its decision.
    fn take_transactional(&mut self) -> Option<Transactional> {
        None
    }

    /// Handles the timers that are due.
    fn tick(&mut self, now: Now) -> Decision<Self::Response>;

    /// When the next timer is due, by [`Now::steady_ms`].
    fn next_deadline_ms(&self) -> Option<i64>;

    fn usage(&self) -> Self::Usage;

    fn memory(&self) -> Memory;

    /// Limits how much the state that cannot be evicted may grow.
    fn may_pin(&mut self, more_bytes: usize);

    /// The key of the row that `replay` needs for a record with this key.
    fn missing_for_record(&self, key: &[u8]) -> Option<Bytes>;

    /// The keys of the rows that `handle` needs.
    fn missing_for_command(&self, command: &Self::Command) -> Vec<Bytes>;

    /// The key from which on `tick` needs a page of rows.
    fn missing_page(&mut self, now: Now) -> Option<Bytes>;

    /// `None` means that there is no such row.
    fn restore(&mut self, key: &[u8], row: Option<&[u8]>) -> Result<(), Self::ReplayError>;

    /// An empty page means that there are no more rows.
    fn restore_page(&mut self, now: Now, rows: &[(Bytes, Bytes)]) -> Result<(), Self::ReplayError>;

    /// Drops restored state that has not changed.
    fn release(&mut self);

    /// The rows to put or delete in order to free about `bytes`. The state stays until [`Shard::evicted`].
    fn evict(&mut self, bytes: usize) -> Vec<Record>;

    /// The rows of the last [`Shard::evict`] are written.
    fn evicted(&mut self);
}

/// Records that the shard has already applied, and the replies that depend on them.
pub struct Decision<R> {
    pub records: Vec<Record>,
    pub replies: Vec<(Token, R)>,
}

/// A write that the shard has already fenced and applied. The partition does not check it again.
pub enum Transactional {
    Records(Producer, Vec<Record>),
    Marker(Marker),
}

/// Why a group's coordinator cannot take a command here and now. Each is worth a retry, but for the
/// last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CoordinatorError {
    #[error("this broker does not coordinate the group")]
    NotCoordinator,
    #[error("the coordinator is loading the group")]
    LoadInProgress,
    #[error("the coordinator is not available")]
    NotAvailable,
    #[error("the group id is not valid")]
    InvalidGroupId,
}
