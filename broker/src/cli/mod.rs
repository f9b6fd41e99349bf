//! The command line.

mod access;
mod admin;
mod admin_client;
mod bitnami;
pub mod broker;
mod console;
mod data_directory;
mod image_secrets;
mod migrate;
mod profile;
mod providers;
mod recover;
mod registry;
mod settings;
mod startup;

use std::ffi::OsStr;
use std::fmt::Write as _;
use std::io::{self, IsTerminal, Write as _};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{self, ExitCode};
use std::sync::Arc;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use clap_complete::Shell;
use futures_util::FutureExt;
use ottla_base::progress::Progress;
use ottla_connect_worker::audit::AnyAuditCommand;
use ottla_connect_worker::backtest::AnySqlCommand;
use ottla_connect_worker::cli::AnyConnectorCommand;
use ottla_connect_worker::client_endpoints::DEFAULT_BROKER;
use ottla_connect_worker::role::{Role, Running};
use ottla_node::security::audit::worker_queues;
use ottla_offline::doctor;
use ottla_proto::config::{LogFormat, SecurityProtocol, ServerConfig};
use ottla_proto::ids::NodeId;
use ottla_proto::metadata::SUPPORTED_FEATURES;
use ottla_server::server::Server;
use ottla_server::server::node::is_clustered;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

use crate::cli::migrate::MigrateCommand;
use crate::cli::settings::{ConfigCommand, Loaded, Settings};
use crate::logs::start_logs;

/// An event backbone for Kafka clients: every acknowledged record is replicated and synced to disk.
#[derive(Parser)]
#[command(name = "ottla", version, long_version = long_version(), disable_help_subcommand = false)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run a broker. Without a file: 127.0.0.1:9092, data under ./ottla-data.
    Server(Settings),
    #[command(flatten)]
    Admin(Box<admin::Command>),
    /// Serve the web console for a running cluster.
    Console(Box<console::Command>),
    /// Describe configuration keys, or check a broker's configuration.
    Config(ConfigCommand),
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
        #[arg(long, value_name = "DIRECTORY", conflicts_with_all = ["all", "json"])]
        salvage: Option<PathBuf>,
    },
    /// Prepare the data directory of a stopped node after a restore or the loss of other nodes.
    Recover {
        #[command(subcommand)]
        command: recover::Command,
    },
    /// Manage the brokers of a running cluster.
    Broker {
        #[command(subcommand)]
        command: Box<admin::broker::Command>,
    },
    /// Save the connection settings of clusters under names, for --profile.
    Profile(profile::Command),
    /// Apply users, ACLs, quotas and topics from a file to a running cluster, or create the file from IAM policies.
    Access {
        #[command(subcommand)]
        command: access::Command,
    },
    /// Check a Kafka cluster before a migration, and verify the copy afterwards.
    Migrate {
        #[command(subcommand)]
        command: MigrateCommand,
    },
    /// Run connectors in Kafka Connect's standalone mode, without a JVM.
    ConnectStandalone {
        /// Kafka Connect's worker.properties. CONNECT_* environment variables override it.
        worker: PathBuf,
        /// Connector files: .properties, JSON in the format of Kafka Connect or MSK Connect, or Strimzi's YAML.
        connectors: Vec<PathBuf>,
        /// Treat unknown, removed and stray keys and variables as errors.
        #[arg(long)]
        strict: bool,
    },
    /// Run connectors together with other workers: Kafka Connect's distributed mode, without a JVM.
    ///
    /// Workers with the same `group.id` share the connectors created through REST and store them in topics.
    ConnectDistributed {
        /// Kafka Connect's worker.properties. CONNECT_* environment variables override or replace it.
        worker: Option<PathBuf>,
        /// Treat unknown, removed and stray keys and variables as errors.
        #[arg(long)]
        strict: bool,
    },
    /// Validate connector configurations and manage running connectors.
    Connector {
        #[command(subcommand)]
        command: AnyConnectorCommand,
    },
    /// Test stream SQL rules on recorded data, or export them.
    Sql {
        #[command(subcommand)]
        command: AnySqlCommand,
    },
    /// Show the records that contributed to an alert of a SQL rule, and verify them in their archives.
    ///
    /// Exit code 0: the records reproduce the alert, and each is verified in every archive of the topic; 1: the output
    /// says what is not proven; 6: access is denied.
    Evidence(Box<ottla_connect_worker::cli::evidence::EvidenceCommand>),
    /// Verify offline what connectors have delivered, or restore a topic from its archive.
    Audit {
        #[command(subcommand)]
        command: AnyAuditCommand,
    },
    /// Print a completion script. For bash: source <(ottla completions bash)
    Completions { shell: Shell },
}

/// The first line is the same as that of `-V`.
fn long_version() -> &'static str {
    let (version, commit) = (env!("CARGO_PKG_VERSION"), env!("OTTLA_COMMIT"));
    let mut text = format!("{version}\ncommit {commit}");
    for feature in SUPPORTED_FEATURES {
        let (name, min, max) = (feature.name, feature.min_level, feature.max_level);
        let _ = write!(text, "\nfeature {name} {min} to {max}");
    }
    text.leak()
}

pub fn run() -> ExitCode {
    let cli = match profile::matches(Cli::command()) {
        Ok(matches) => Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit()),
        Err(error) => {
            let as_json = std::env::args_os().any(|word| word == "--json");
            return admin::output::finish(Err::<(), _>(error), as_json);
        }
    };
    match cli.command {
        Command::Server(settings) => serve(&settings),
        Command::Admin(command) => admin::run(*command),
        Command::Console(command) => {
            start_logs(LogFormat::Auto);
            console::run(*command)
        }
        Command::Completions { shell } => {
            admin::completions(shell, profile::with_option(Cli::command()))
        }
        Command::Config(command) => settings::run(command),
        Command::Doctor {
            dir,
            all,
            json,
            salvage,
        } => match salvage {
            Some(to) => doctor::salvage::run(&dir, &to),
            None => doctor::run(&dir, all, json),
        },
        Command::Recover { command } => recover::run(command),
        Command::Broker { command } => admin::broker::run(*command),
        Command::Profile(command) => profile::run(command),
        Command::Access { command } => access::run(command),
        Command::Migrate { command } => migrate::run(command),
        Command::ConnectStandalone {
            worker,
            connectors,
            strict,
        } => {
            start_logs(LogFormat::Auto);
            ottla_connect_worker::cli::standalone(&worker, &connectors, strict, worker_queues())
        }
        Command::ConnectDistributed { worker, strict } => {
            start_logs(LogFormat::Auto);
            ottla_connect_worker::cli::distributed(worker.as_deref(), strict, worker_queues())
        }
        Command::Connector { command } => command.run(),
        Command::Sql { command } => command.run(),
        Command::Evidence(command) => command.run(),
        Command::Audit { command } => {
            let progress = Progress::new(io::stderr().is_terminal());
            command.run(Arc::new(progress))
        }
    }
}

/// Waits until another broker asks to join this node, which runs alone, and prepares a start in cluster mode.
async fn wait_for_joining_broker(settings: &Settings, mut refused_others: watch::Receiver<u64>) {
    while refused_others.changed().await.is_ok() {
        // The restart reads the configuration again, so it must still be valid.
        let prepared =
            settings
                .load()
                .and_then(|Loaded { config, .. }| match is_clustered(&config) {
                    true => Ok(()),
                    false => {
                        data_directory::mark_joined(&config.log_dir).map_err(|e| e.to_string())
                    }
                });
        match prepared {
            Ok(()) => return,
            Err(error) => tracing::warn!("cannot restart to accept another broker: {error}"),
        }
    }
    std::future::pending().await
}

/// What follows once a broker has stopped.
#[derive(Clone, Copy)]
enum Next {
    Nothing,
    StartAnew,
    /// A drained broker leaves the cluster.
    Forget(NodeId),
}

fn serve(settings: &Settings) -> ExitCode {
    let Loaded {
        config,
        warnings,
        notices,
    } = match settings.load() {
        Ok(loaded) => loaded,
        Err(message) => return fail(&message),
    };
    start_logs(config.log_format);
    for line in warnings {
        tracing::warn!("{line}");
    }
    if let Some(line) = notices {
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
        Ok(Next::StartAnew) => become_command(std::env::args_os().skip(1)),
        Ok(Next::Forget(id)) => become_command(["broker", "forget", &id.to_string()]),
        Err(message) => fail(&message),
    }
}

/// Runs `ottla` in this process's place, so that a supervisor sees no exit.
fn become_command(words: impl IntoIterator<Item = impl AsRef<OsStr>>) -> ExitCode {
    let error = match std::env::current_exe() {
        Ok(program) => process::Command::new(program).args(words).exec(),
        Err(error) => error,
    };
    fail(&format!("failed to restart the process: {error}"))
}

async fn run_server(mut config: ServerConfig, settings: &Settings) -> Result<Next, String> {
    let connect = config.roles.connect.then(|| Role::of(&config));
    let mut connect = connect.transpose()?;
    let registry = registry::Role::of(&config)?;
    if let (Some(connect), Some(registry)) = (&mut connect, &registry) {
        connect.protect_schemas(registry.topic());
    }
    ottla_budget::add_broker(ottla_node::base::memory_limit::budget(config.memory_bytes) as usize);
    let storage = connect.iter().flat_map(Role::storage_topics);
    for topic in storage.chain(registry.as_ref().map(registry::Role::topic)) {
        config.protect_topic(topic);
    }
    let listen = |kind| signal(kind).map_err(|e| format!("failed to install signal handlers: {e}"));
    let mut terminate = listen(SignalKind::terminate())?;
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut leave = listen(SignalKind::user_defined1())?;
    let id = config.node_id;
    let stop = async move {
        tokio::select! {
            // Kubernetes sends SIGTERM as soon as the hook that sent SIGUSR1 has ended.
            biased;
            _ = leave.recv() => Next::Forget(id),
            _ = terminate.recv() => Next::Nothing,
            _ = interrupt.recv() => Next::Nothing,
        }
    };
    let after_stop = stop.shared();
    let stop = after_stop.clone().map(drop).shared();
    let Some(started) = startup::unless_stopped(Server::start(config), stop.clone()).await else {
        tracing::info!("stopped before startup was complete");
        return Ok(Next::Nothing);
    };
    let server = started.map_err(|e| e.to_string())?;
    server.limit_shutdown(stop.clone());
    data_directory::mark_unused(&server.config);
    let banner = screen(&server.config, registry.as_ref());
    let registry = registry
        .and_then(|role| role.start(own_address(&server.config), &server.http_hooks("registry")));
    let connect = connect.and_then(|mut role| {
        role.attach(server.http_hooks("connect"));
        start_connect(role, &server.config)
    });
    let _ = io::stdout().write_all(banner.as_bytes());
    let stop_roles = async {
        if let Some(connect) = connect {
            let _ = tokio::task::spawn_blocking(|| connect.stop()).await;
        }
        if let Some(registry) = registry {
            registry.stop();
        }
    };
    let next = tokio::select! {
        next = after_stop => next,
        () = server.storage_failed() => {
            tokio::join!(server.go_offline(), stop_roles, stop);
            tracing::info!("stopped");
            return Ok(Next::Nothing);
        }
        () = wait_for_joining_broker(settings, server.refused_others.clone()) => Next::StartAnew,
    };
    match next {
        Next::Nothing => tracing::info!("stopping"),
        Next::Forget(_) => tracing::info!("stopping, and then leaving the cluster"),
        Next::StartAnew => tracing::info!("another broker is joining; restarting in cluster mode"),
    }
    // Connectors commit to the broker, which serves until they are done.
    stop_roles.await;
    let is_healthy = server.has_healthy_disk();
    server.stop().await;
    match is_healthy {
        true => tracing::info!("stopped; everything is on disk"),
        false => tracing::warn!("stopped without waiting for the stalled disk"),
    }
    Ok(next)
}

/// A broker goes on without connectors.
fn start_connect(role: Role, config: &ServerConfig) -> Option<Running> {
    let started = role.start(&own_address(config));
    started.inspect_err(|error| tracing::error!("{error}")).ok()
}

/// Where the roles in this process reach its broker.
fn own_address(config: &ServerConfig) -> String {
    let listeners = &config.listeners;
    let own = listeners.advertised.iter();
    let own = own
        .clone()
        .find(|l| l.name == listeners.inter_broker_name)
        .or(own.clone().next());
    own.map_or(String::new(), |l| format!("{}:{}", l.host, l.port))
}

/// What a person needs to know after a start.
fn screen(config: &ServerConfig, registry: Option<&registry::Role>) -> String {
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
    if let Some(registry) = registry {
        let _ = writeln!(text, "  registry {}", registry.urls());
    }
    if let Some(metrics) = &config.metrics_listener {
        let has_tls = config.values().get("ottla.metrics.tls.enable");
        let has_tls = has_tls.is_some_and(|value| value.eq_ignore_ascii_case("true"));
        let scheme = if has_tls { "https" } else { "http" };
        let _ = writeln!(
            text,
            "  metrics  {scheme}://{}:{}/metrics",
            metrics.host, metrics.port
        );
    }
    // The example would fail on a listener with TLS or a login.
    let mut listeners = config.listeners.advertised.iter().zip(&addresses);
    if let Some((_, address)) = listeners.find(|(l, _)| l.protocol == SecurityProtocol::Plaintext) {
        let _ = writeln!(text, "\nSend a first message, then read it back:\n");
        let option = match address.as_str() {
            DEFAULT_BROKER => String::new(),
            address => format!(" --bootstrap-server {address}"),
        };
        let _ = writeln!(text, "  echo hello | ottla topic produce greetings{option}");
        let _ = writeln!(text, "  ottla topic consume greetings{option}\n");
    }
    text
}

fn fail(message: &str) -> ExitCode {
    for line in message.lines() {
        eprintln!("ottla: {line}");
    }
    ExitCode::FAILURE
}
