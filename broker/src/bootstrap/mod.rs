//! Forming a cluster, discovering its voters, and rejoining it after data loss.

pub mod formation;
pub mod rejoin;
pub mod voter_discovery;
