//! The integration tests of this crate, in one binary.

mod bounded_tick;
mod long_strings;
mod model;
mod model_world;
mod script;
mod scripts;
