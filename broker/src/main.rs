//! `ottla`: one binary. See `ottla help`.

mod cli;
mod logs;

/// Request buffers of a megabyte come and go; glibc would give each back to the system.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> std::process::ExitCode {
    cli::run()
}
