//! Disks that fail below a real broker: full, broken, without power, damaged.
//!
//! `probe.rs` tries the failing disk itself; the others try the broker on it.

mod counts;
mod damage;
mod direct;
mod errors;
mod full;
mod groups;
mod lost;
mod power;
mod probe;
mod scarce;
mod support;
