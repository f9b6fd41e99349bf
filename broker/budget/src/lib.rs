//! The memory and CPU that the schema registry, SQL rules and HTTP sources of one process share.
//!
//! Memory that outlives a call is a [`Lease`] on a [`Pool`]. A computation goes through [`run`], which measures what
//! its thread allocates. Past a limit, the next [`check`] or [`expect`] unwinds to `run`, so do not call them while
//! holding a lock. Nothing is limited in a process without a service. See `docs/internals/decisions/0050-service-budget.md`.
//!
//! This crate is internal to Ottla: its items may change in any release.

mod estimate;
mod gate;
mod meter;
mod pool;
mod refusal;
mod sizes;
mod system;
#[cfg(test)]
mod tests;

pub use estimate::{compile_regex, json_tree_bytes};
pub use meter::{check, expect, propagate, run, run_round, run_with_retries};
pub use pool::{BODIES, BUFFERS, COMPILED, Lease, Pool, SCHEMAS, STATE, WORK};
pub use refusal::{Refusal, Retry};
pub use sizes::{Host, KEY, MIN_BYTES, add_broker, add_worker, install, set_bytes};
pub use system::{Counting, yield_to_broker};
