//! The integration tests of this crate, in one binary.

mod bounded_tick;
mod cold;
mod consumer;
mod fences;
mod long_strings;
mod model;
mod model_world;
mod paged;
mod patterns;
mod script;
mod scripts;
mod share;
mod streams;
mod transactions;
