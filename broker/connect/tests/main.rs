//! The integration tests of this crate, in one binary.

mod round_trips;
mod scripts;
mod validation;
