//! Commands and the state that they produce. No I/O.

pub mod command;
pub mod id_set;
pub mod max_timestamps;
pub mod migration_state;
pub mod mirror;
pub mod producers;
pub mod remote;
pub mod runtime;
pub mod state;
pub mod step;
pub mod transactions;
pub mod tuning;
pub mod types;
