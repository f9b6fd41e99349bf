//! Identity of the data directory, memory limits and quotas, and counters that every layer uses.

pub mod append;
pub mod counters;
pub mod identity;
pub mod memory_limit;
pub mod memory_quota;
pub(crate) mod quantiles;
pub mod voter_list;
