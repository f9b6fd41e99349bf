//! The integration tests of this crate, in one binary.

mod batch;
mod common;
mod fetch;
mod fuzz;
mod guard;
mod legacy;
mod newer;
mod streams;
