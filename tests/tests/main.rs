//! The end-to-end tests. They are one binary, so that they are compiled and linked once. See ../README.md.

mod chaos;
mod cluster;
mod compaction;
mod configuration;
mod connect;
mod doctor;
mod error_table;
mod faults;
mod figures;
mod hostile;
mod kill9;
mod life;
mod limits;
mod loadtest;
mod memory;
mod migrate;
mod peers;
mod protocol;
mod recovery;
mod security;
mod share;
mod space;
mod telemetry;
mod transactions;
mod upgrade;
