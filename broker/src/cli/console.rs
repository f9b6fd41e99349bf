//! `ottla console`: runs the web console.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use ottla_console::{Console, Options, Properties, SQL_JOB_FLAG, run_sql_job};
use ottla_security::http::common::read_properties;
use tokio::runtime;
use tokio::signal::unix::{SignalKind, signal};

use crate::cli::providers;

/// The console mostly waits for other servers, and each thread costs memory.
const THREADS: usize = 2;

#[derive(Args)]
pub struct Command {
    /// The address to serve on. Port 0 picks a free port.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:8080")]
    listen: String,
    /// Brokers to connect to [default: bootstrap.servers of --command-config, or 127.0.0.1:9092]
    #[arg(long, value_name = "HOST:PORT,...")]
    bootstrap_server: Option<String>,
    /// Kafka client properties. With SASL, users sign in, and credentials in the file are not used.
    #[arg(long, value_name = "FILE")]
    command_config: Option<PathBuf>,
    /// The REST API of a Connect worker, for pipelines and rules.
    #[arg(long, value_name = "URL")]
    connect_url: Option<String>,
    /// A schema registry, for schemas and decoded records.
    #[arg(long, value_name = "URL")]
    registry_url: Option<String>,
    /// The brokers' metrics, for charts: http://{host}:9644/metrics, or one URL per broker.
    #[arg(long, value_name = "URL,...", value_delimiter = ',')]
    metrics_url: Vec<String>,
    /// An address that users open, if it has a domain name or is behind a TLS proxy. Repeatable.
    #[arg(long, value_name = "URL", value_delimiter = ',')]
    public_url: Vec<String>,
    /// Listen on an address other than loopback although users do not sign in.
    #[arg(long)]
    allow_unauthenticated: bool,
    /// Properties for HTTPS, sessions, and the connections to Connect, the registry and metrics.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Set by the console for its child processes.
    #[arg(long = SQL_JOB_FLAG, hide = true)]
    sql_job: bool,
}

pub fn run(command: Command) -> ExitCode {
    let result = match command.sql_job {
        true => run_sql_job().map_err(|error| error.to_string()),
        false => options(command).and_then(|options| run_server(&options)),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => {
            eprintln!("ottla: {message}");
            ExitCode::FAILURE
        }
    }
}

fn run_server(options: &Options) -> Result<(), String> {
    let runtime = runtime::Builder::new_multi_thread()
        .worker_threads(THREADS)
        .enable_all()
        .build();
    let runtime = runtime.map_err(|error| format!("cannot start the I/O runtime: {error}"))?;
    let served = runtime.block_on(serve(options));
    // A DNS lookup may still block a thread.
    runtime.shutdown_timeout(std::time::Duration::from_secs(2));
    served
}

async fn serve(options: &Options) -> Result<(), String> {
    let on = |kind| signal(kind).map_err(|error| format!("cannot handle signals: {error}"));
    let (mut terminate, mut interrupt) =
        (on(SignalKind::terminate())?, on(SignalKind::interrupt())?);
    let console = Console::bind(options).await?;
    let _ = writeln!(io::stdout(), "The console is at {}", console.url());
    tokio::select! {
        () = console.serve() => {}
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    Ok(())
}

fn options(command: Command) -> Result<Options, String> {
    let command_config = read("--command-config", command.command_config.as_deref())?;
    let servers = command
        .bootstrap_server
        .as_ref()
        .or(command_config.get("bootstrap.servers"));
    let servers = servers.map_or("127.0.0.1:9092", String::as_str).split(',');
    Ok(Options {
        listen: command.listen,
        bootstrap_servers: servers.map(|server| server.trim().to_owned()).collect(),
        command_config,
        connect_url: command.connect_url,
        registry_url: command.registry_url,
        metrics_urls: command.metrics_url,
        public_urls: command.public_url,
        allow_unauthenticated: command.allow_unauthenticated,
        config: read("--config", command.config.as_deref())?,
    })
}

fn read(flag: &str, path: Option<&Path>) -> Result<Properties, String> {
    let Some(path) = path else {
        return Ok(Properties::new());
    };
    let failed = |reason| format!("{flag} {}: {reason}", path.display());
    let written = Properties::from_iter(read_properties(path).map_err(failed)?);
    let mut resolved = written.clone();
    if written.contains_key("config.providers") {
        for (key, value) in &mut resolved {
            *value = providers::resolve(&written, key, value).map_err(failed)?;
        }
    }
    Ok(resolved)
}
