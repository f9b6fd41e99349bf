//! Groups of the consumer protocol (KIP-848).

mod admin;
mod bench;
mod clients;
mod cost;
mod members;
mod migration;
mod model;
mod viewers;
