//! Forming a cluster, discovering its voters, and rejoining it after data loss.

pub mod admission;
pub mod diagnosis;
pub mod formation;
pub mod learned_voters;
pub mod registrations;
pub mod rejoin;
pub mod relocation;
pub mod restored;
pub mod volume;
pub mod voter_discovery;
pub mod voters;
