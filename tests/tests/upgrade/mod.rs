//! Upgrades from released versions: their stored data, feature levels, and a rolling upgrade. See
//! ../../fixtures/README.md.

mod data_directories;
pub mod features;
pub mod fixture;
mod level_one;
mod rolling;
