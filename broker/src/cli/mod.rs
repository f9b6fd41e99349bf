//! The command line.

mod admin_client;
pub mod broker;

use std::fmt::Write as _;
use std::io::{self, IsTerminal, Read, Write as _};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{self, ExitCode};
use std::sync::Arc;

use clap::{Parser, Subcommand};
use ottla_connect_worker::audit::{self, AuditCommand};
use ottla_connect_worker::cli::ConnectorCommand;
use ottla_connect_worker::role::{Role, Running};
use ottla_proto::config::{self, LogFormat, Notice, ServerConfig, properties::MAX_FILE_BYTES};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

use crate::base::progress::Progress;
use crate::cli::broker::BrokerCommand;
use crate::doctor;
use crate::http::telemetry;
use crate::server::Server;
use crate::server::node::is_clustered;

/// An event backbone for Kafka clients: every acknowledged record is replicated and synced to disk.
#[derive(Parser)]
#[command(name = "ottla", version, disable_help_subcommand = false)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run a broker. Without a file: 127.0.0.1:9092, data under ./ottla-data.
    Server {
        /// Kafka's server.properties (KRaft). KAFKA_* environment variables override it.
        file: Option<PathBuf>,
        /// Overrides file and environment; may be given several times.
        #[arg(long = "override", value_name = "KEY=VALUE")]
        overrides: Vec<String>,
    },
    /// Print every configuration key: what it does, its default, and whether it has an effect.
    Config,
    /// Check the data directory of a stopped broker. Reads all data and writes nothing.
    ///
    /// Verifies checksums, offset continuity and the stored data against the Raft log. Exit code 0: intact;
    /// 1: corruption was found and is listed; 2: the check could not run (in use, or not a data directory).
    Doctor {
        /// The data directory: the broker's `log.dirs`.
        dir: PathBuf,
        /// List every partition. By default, a long list shows only the corrupt ones.
        #[arg(long)]
        all: bool,
        /// Print one JSON object instead of tables.
        #[arg(long)]
        json: bool,
        /// Skip the checks and copy all readable data into this empty directory, which a broker can then serve.
        #[arg(long, value_name = "FOLDER", conflicts_with_all = ["all", "json"])]
        salvage: Option<PathBuf>,
    },
    /// Manage the brokers of a running cluster.
    Broker {
        #[command(subcommand)]
        command: BrokerCommand,
    },
    /// Run connectors in Kafka Connect's standalone mode, without a JVM.
    ConnectStandalone {
        /// Kafka Connect's worker.properties.
        worker: PathBuf,
        /// Connector configurations: .properties files, or JSON in the format of Kafka Connect or MSK Connect.
        connectors: Vec<PathBuf>,
    },
    /// Run connectors together with other workers: Kafka Connect's distributed mode, without a JVM.
    ///
    /// Workers with the same `group.id` share the connectors created through REST and store them in topics.
    ConnectDistributed {
        /// Kafka Connect's worker.properties.
        worker: PathBuf,
    },
    /// Validate connector configurations and manage running connectors.
    Connector {
        #[command(subcommand)]
        command: ConnectorCommand,
    },
    /// Verify offline what connectors have delivered.
    Audit {
        #[command(subcommand)]
        command: AuditCommand,
    },
}

pub fn run() -> ExitCode {
    match Cli::parse().command {
        Command::Server { file, overrides } => serve(&Settings {
            file: file.as_deref(),
            overrides: &overrides,
        }),
        Command::Config => {
            // A closed pipe (`| head`) is no error.
            let _ = io::stdout().write_all(config::reference_markdown().as_bytes());
            ExitCode::SUCCESS
        }
        Command::Doctor {
            dir,
            all,
            json,
            salvage,
        } => match salvage {
            Some(to) => doctor::salvage::run(&dir, &to),
            None => doctor::run(&dir, all, json),
        },
        Command::Broker { command } => broker::run(command),
        Command::ConnectStandalone { worker, connectors } => {
            telemetry::start_logs(LogFormat::Auto);
            ottla_connect_worker::cli::standalone(&worker, &connectors)
        }
        Command::ConnectDistributed { worker } => {
            telemetry::start_logs(LogFormat::Auto);
            ottla_connect_worker::cli::distributed(&worker)
        }
        Command::Connector { command } => ottla_connect_worker::cli::connector(command),
        Command::Audit { command } => {
            let progress = Progress::new(io::stderr().is_terminal());
            audit::run(command, Arc::new(progress))
        }
    }
}

/// Where the settings of a broker come from.
struct Settings<'a> {
    file: Option<&'a Path>,
    overrides: &'a [String],
}

impl Settings<'_> {
    fn load(&self) -> Result<(ServerConfig, Vec<Notice>), String> {
        let text = read(self.file)?;
        let name = self.file.map(|f| f.display().to_string());
        let name = name.unwrap_or_default();
        let file = text.as_deref().map(|text| (name.as_str(), text));
        ServerConfig::load(file, environment()?, self.overrides).map_err(|e| e.to_string())
    }

    /// Waits until others would join this node, which runs alone, and its settings have come to name them.
    async fn have_outgrown(&self, mut refused_others: watch::Receiver<u64>) {
        while refused_others.changed().await.is_ok() {
            match self.load() {
                Ok((config, _)) if is_clustered(&config) => return,
                Ok(_) => {}
                Err(error) => tracing::warn!("the changed configuration is invalid: {error}"),
            }
        }
        std::future::pending().await
    }
}

/// What follows once a broker has stopped.
enum Next {
    Nothing,
    StartAnew,
}

fn serve(settings: &Settings) -> ExitCode {
    let (config, notices) = match settings.load() {
        Ok(loaded) => loaded,
        Err(message) => return fail(&message),
    };
    telemetry::start_logs(config.log_format);
    if let Some(line) = config::notices_line(&notices) {
        tracing::info!("{line}");
    }
    let runtime = match tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
    {
        Ok(runtime) => runtime,
        Err(error) => return fail(&format!("failed to start the async runtime: {error}")),
    };
    match runtime.block_on(run_server(config, settings)) {
        Ok(Next::Nothing) => ExitCode::SUCCESS,
        Ok(Next::StartAnew) => start_anew(),
        Err(message) => fail(&message),
    }
}

/// In this process's place, so that nobody who looks after it has to.
fn start_anew() -> ExitCode {
    let words = std::env::args_os().skip(1);
    let error = match std::env::current_exe() {
        Ok(program) => process::Command::new(program).args(words).exec(),
        Err(error) => error,
    };
    fail(&format!("failed to restart the process: {error}"))
}

async fn run_server(config: ServerConfig, settings: &Settings<'_>) -> Result<Next, String> {
    let connect = config
        .roles
        .connect
        .then(|| Role::read(config.connect_config.as_deref()));
    let connect = connect.transpose()?;
    let signals =
        signal(SignalKind::terminate()).and_then(|t| Ok((t, signal(SignalKind::interrupt())?)));
    let (mut terminate, mut interrupt) =
        signals.map_err(|e| format!("failed to install signal handlers: {e}"))?;
    let server = Server::start(config).await.map_err(|e| e.to_string())?;
    let connect = connect.and_then(|role| start_connect(role, &server.config));
    let _ = io::stdout().write_all(screen(&server.config).as_bytes());
    let next = tokio::select! {
        _ = terminate.recv() => Next::Nothing,
        _ = interrupt.recv() => Next::Nothing,
        () = settings.have_outgrown(server.refused_others.clone()) => Next::StartAnew,
    };
    match next {
        Next::Nothing => tracing::info!("stopping"),
        Next::StartAnew => tracing::info!("the configuration now names other nodes; restarting"),
    }
    if let Some(connect) = connect {
        // Connectors commit to the broker, which serves until they are done.
        let _ = tokio::task::spawn_blocking(|| connect.stop()).await;
    }
    server.stop().await;
    tracing::info!("stopped; everything is on disk");
    Ok(next)
}

/// A broker goes on without connectors.
fn start_connect(role: Role, config: &ServerConfig) -> Option<Running> {
    let listeners = &config.listeners;
    let own = listeners.advertised.iter();
    let own = own
        .clone()
        .find(|l| l.name == listeners.inter_broker_name)
        .or(own.clone().next());
    let address = own.map_or(String::new(), |l| format!("{}:{}", l.host, l.port));
    let started = role.start(&address);
    started.inspect_err(|error| tracing::error!("{error}")).ok()
}

/// What a person needs to know after a start.
fn screen(config: &ServerConfig) -> String {
    let mut text = format!("Ottla {} is up.\n\n", env!("CARGO_PKG_VERSION"));
    let addresses: Vec<String> = config
        .listeners
        .advertised
        .iter()
        .map(|l| format!("{}:{}", l.host, l.port))
        .collect();
    let data = std::path::absolute(&config.log_dir).unwrap_or_else(|_| config.log_dir.clone());
    let _ = writeln!(text, "  clients  {}", addresses.join(", "));
    let _ = writeln!(text, "  data     {}", data.display());
    if let Some(metrics) = &config.metrics_listener {
        let _ = writeln!(
            text,
            "  metrics  http://{}:{}/metrics",
            metrics.host, metrics.port
        );
    }
    if let Some(address) = addresses.first() {
        let _ = writeln!(text, "\nSend a first message, then read it back:\n");
        let _ = writeln!(text, "  echo hello | kcat -b {address} -t greetings -P");
        let _ = writeln!(
            text,
            "  kcat -b {address} -t greetings -C -o beginning -e\n"
        );
    }
    text
}

/// The file's text. More than a configuration can be is not read.
fn read(file: Option<&Path>) -> Result<Option<String>, String> {
    let Some(path) = file else { return Ok(None) };
    let mut text = String::new();
    let limit = MAX_FILE_BYTES as u64 + 1;
    let read = std::fs::File::open(path).and_then(|f| f.take(limit).read_to_string(&mut text));
    read.map_err(|e| format!("{}: {e}", path.display()))?;
    if text.len() > MAX_FILE_BYTES {
        return Err(format!(
            "{}: longer than {MAX_FILE_BYTES} bytes",
            path.display()
        ));
    }
    Ok(Some(text))
}

/// The variables that may be settings. One of those that is not UTF-8 would be a setting without
/// effect.
fn environment() -> Result<Vec<(String, String)>, String> {
    let mut variables = Vec::new();
    for (name, value) in std::env::vars_os() {
        match (name.into_string(), value.into_string()) {
            (Ok(name), Ok(value)) => variables.push((name, value)),
            (Ok(name), Err(_)) if name.starts_with("KAFKA_") => {
                return Err(format!("{name}: its value is not UTF-8"));
            }
            (Err(name), _) if name.as_encoded_bytes().starts_with(b"KAFKA_") => {
                return Err(format!("{}: its name is not UTF-8", name.display()));
            }
            _ => {}
        }
    }
    Ok(variables)
}

fn fail(message: &str) -> ExitCode {
    for line in message.lines() {
        eprintln!("ottla: {line}");
    }
    ExitCode::FAILURE
}
