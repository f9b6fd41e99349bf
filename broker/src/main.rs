//! `ottla`: one binary. See `ottla help`.

mod base;
mod bootstrap;
mod cleanup;
mod cli;
mod cluster;
mod controller_client;
mod coordinator;
mod doctor;
mod http;
mod kafka;
mod metadata;
mod migrate;
mod partitions;
mod recover;
mod security;
mod server;
mod share;
#[cfg(test)]
mod simulation;
mod transactions;

/// Request buffers of a megabyte come and go; glibc would give each back to the system.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> std::process::ExitCode {
    cli::run()
}
