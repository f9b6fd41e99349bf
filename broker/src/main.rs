//! `ottla`: one binary. See `ottla help`.

mod cli;
mod logs;

fn main() -> std::process::ExitCode {
    ottla_budget::install(ottla_budget::Host {
        available_bytes: ottla_node::base::memory_limit::available,
        release_freed_memory: ottla_allocator::release_freed_memory,
    });
    ottla_connect_worker::install_iam_login();
    ottla_tier::install_credentials(ottla_connect_worker::aws_credential_chain);
    cli::run()
}
