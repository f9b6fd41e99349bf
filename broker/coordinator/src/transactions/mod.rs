//! Kafka's transaction coordinator as a pure state machine: the classic protocol (KIP-98, KIP-360, KIP-588), the
//! protocol v2 (KIP-890) and the admin requests (KIP-664, KIP-994, KIP-1152).
//!
//! One [`Shard`] coordinates the transactional ids of one partition of `__transaction_state`. Its contract with the shell
//! is that of the [group coordinator](crate), with one addition. For each [`Markers`] that the shard returns, the shell
//!
//! 1. sends [`Command::Barrier`], whose reply shows that the decision to commit or abort is durable,
//! 2. writes the markers, and
//! 3. sends [`Command::Complete`].
//!
//! It abandons this work when it drops the shard. The next [`Shard::loaded`] returns the same markers.
//!
//! - `command.rs`: commands, replies and errors.
//! - `transaction.rs`, `record.rs`: the state of one transactional id, and its format in the log.
//! - `transition.rs`: what a producer's request does to that state.
//! - `table.rs`: the states of all ids, in memory or evicted.
//! - `shard.rs`: commands, held requests and timeouts.
//! - `recovery.rs`: what changes after a recovery.
//! - `scan.rs`: listing and expiry.

mod command;
mod record;
mod recovery;
mod scan;
mod shard;
mod table;
mod transaction;
mod transition;

pub use command::{
    Command, Config, Decision, Event, Filter, Listed, Markers, Operation, Producer, Reply,
    Response, TransactionError, Update,
};
pub use shard::Shard;
pub use table::Usage;
pub use transaction::{Partitions, State, Transaction};
