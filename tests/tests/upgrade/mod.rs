//! Upgrades from released versions: their stored data, feature levels, and a rolling upgrade. See
//! ../../fixtures/README.md.

pub mod data_directories;
pub mod features;
pub mod fixture;
pub mod level_one;
mod level_two;
mod rolling;
