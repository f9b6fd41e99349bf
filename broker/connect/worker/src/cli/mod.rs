//! `ottla connect-standalone`, `ottla connect-distributed` and `ottla connector`.

mod broker_login;
pub mod embedded;
mod follow;
mod remote;
mod table;
mod validate;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use clap::{Args, Subcommand};
use ottla_connect::config::worker::{STRICT, without_file};
use ottla_connect::config::{Props, files};
use serde_json::json;
use tokio::runtime::Runtime;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::base::system::{read_text, worker_variables};
use crate::modes::distributed::Distributed;
use crate::modes::standalone::Standalone;
use crate::rest::audit_topic::{AuditQueues, AuditTopic};
use crate::rest::listener::Listening;
use crate::runtime::herder::Herder;
use crate::runtime::worker::Mode;

/// What `ottla connector` does.
#[derive(Subcommand)]
pub enum ConnectorCommand {
    /// [`Check`](ConnectorCommand::Check) without `--strict`.
    #[command(skip)]
    Validate { file: PathBuf },
    /// Validate a connector file and print its errors and warnings. Exit code 0: the file is valid.
    #[command(name = "validate")]
    Check {
        /// A .properties file, JSON in the format of Kafka Connect or MSK Connect, or Strimzi's KafkaConnector YAML.
        file: PathBuf,
        /// Treat unknown and stray keys as errors.
        #[arg(long)]
        strict: bool,
    },
    /// Print CREATE EXTERNAL TABLE for the output of an S3 sink, for Athena and Glue.
    Table(table::TableCommand),
    /// List a worker's connectors and their states.
    List {
        #[command(flatten)]
        worker: Rest,
    },
    /// Show the state and errors of a connector and its tasks. Exit code 1: a task has failed.
    Status {
        name: String,
        #[command(flatten)]
        worker: Rest,
    },
    /// Restart the tasks of a connector.
    Restart {
        name: String,
        /// Only tasks that have failed.
        #[arg(long)]
        only_failed: bool,
        #[command(flatten)]
        worker: Rest,
    },
    /// Show a connector's lag by topic-partition.
    Lag {
        name: String,
        /// Show progress until the current backlog is delivered.
        #[arg(long)]
        watch: bool,
        #[command(flatten)]
        worker: Rest,
    },
    /// Replay a connector's dead letters. Each is replayed once, even if the command is repeated.
    ReplayDlq {
        name: String,
        /// Start at this offset of the dead letter topic, or at this record time (2026-03-01T12:00Z).
        #[arg(long)]
        from: Option<String>,
        /// Stop before this offset or time.
        #[arg(long)]
        to: Option<String>,
        /// Filter by header, as in stage=VALUE_CONVERTER or exception.message~PART. All filters must match.
        #[arg(long = "where")]
        conditions: Vec<String>,
        #[command(flatten)]
        worker: Rest,
    },
}

/// Which worker to ask.
#[derive(Args)]
pub struct Rest {
    /// URL of the worker's REST API.
    #[arg(long = "url", default_value = "http://localhost:8083")]
    url: String,
    /// Properties file with username and password, or token, and with Kafka's ssl.* keys. The variables
    /// OTTLA_CONNECT_USERNAME, OTTLA_CONNECT_PASSWORD and OTTLA_CONNECT_TOKEN override it.
    #[arg(long, value_name = "FILE")]
    command_config: Option<PathBuf>,
    /// PEM file with the CA of the worker's certificate.
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
}

type Outcome = Result<ExitCode, String>;

/// Runs a worker until SIGTERM or SIGINT. If `strict`, unknown, removed and stray keys are errors.
pub fn standalone(
    worker: &Path,
    connectors: &[PathBuf],
    strict: bool,
    queues: Box<dyn AuditQueues>,
) -> ExitCode {
    finish(run_standalone(worker, connectors, strict, queues))
}

/// As [`standalone`], for one worker of many. Without a file, the environment has all keys.
pub fn distributed(worker: Option<&Path>, strict: bool, queues: Box<dyn AuditQueues>) -> ExitCode {
    finish(run_distributed(worker, strict, queues))
}

pub fn connector(command: ConnectorCommand) -> ExitCode {
    finish(match command {
        ConnectorCommand::Validate { file } => validate::run(&file, false),
        ConnectorCommand::Check { file, strict } => validate::run(&file, strict),
        ConnectorCommand::Table(command) => command.run(),
        ConnectorCommand::List { worker } => remote::list(&worker),
        ConnectorCommand::Status { name, worker } => remote::status(&worker, &name),
        ConnectorCommand::Restart {
            name,
            only_failed,
            worker,
        } => remote::restart(&worker, &name, only_failed),
        ConnectorCommand::Lag {
            name,
            watch: false,
            worker,
        } => remote::lag(&worker, &name),
        ConnectorCommand::Lag { name, worker, .. } => follow::lag(&worker, &name),
        ConnectorCommand::ReplayDlq {
            name,
            from,
            to,
            conditions,
            worker,
        } => {
            let chosen = json!({"from": from, "to": to, "where": conditions});
            follow::replay(&worker, &name, &chosen)
        }
    })
}

fn finish(outcome: Outcome) -> ExitCode {
    outcome.unwrap_or_else(|message| {
        for line in message.lines() {
            eprintln!("ottla: {line}");
        }
        ExitCode::FAILURE
    })
}

fn named_text(path: &Path) -> Result<(String, String), String> {
    let name = path.display().to_string();
    let text = read_text(path).map_err(|e| format!("{name}: {e}"))?;
    Ok((name, text))
}

fn runtime() -> Result<Runtime, String> {
    let built = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build();
    built.map_err(|e| format!("failed to start the async runtime: {e}"))
}

/// What every worker begins with. From here on a signal stops it in order.
struct Begun {
    name: String,
    runtime: Runtime,
    signals: Signals,
    listening: Listening,
    audit: Option<AuditTopic>,
}

/// `CONNECT_*` variables override a worker's file.
fn add_environment(props: &mut Props) {
    props.extend(
        worker_variables()
            .into_iter()
            .map(|variable| (variable.key, variable.value)),
    );
}

fn begin(
    mode: Mode,
    file: Option<&Path>,
    strict: bool,
    queues: Box<dyn AuditQueues>,
) -> Result<Begun, String> {
    let (name, mut props) = match file.map(named_text).transpose()? {
        Some((name, text)) => {
            let props = files::parse_properties(&name, &text).map_err(|e| e.to_string())?;
            (name, props)
        }
        None => {
            let props = without_file(|variable| std::env::var(variable).ok());
            (
                "no worker file was given, so CONNECT_* variables must set its keys".into(),
                props,
            )
        }
    };
    add_environment(&mut props);
    if strict {
        props.insert(STRICT.into(), "true".into());
    }
    let runtime = runtime()?;
    let signals = runtime.block_on(async { Signals::listen() })?;
    let listening = Listening::begin(mode, props, runtime.handle());
    let mut listening = listening.map_err(|e| format!("{name}:\n{e}"))?;
    let audit = AuditTopic::start(&mut listening, queues);
    Ok(Begun {
        audit: audit.map_err(|e| format!("{name}:\n{e}"))?,
        listening,
        name,
        runtime,
        signals,
    })
}

impl Begun {
    /// Serves the REST API until a signal, then stops.
    fn serve(self, herder: Arc<dyn Herder>) -> Outcome {
        let serving = self.listening.serve(herder, self.runtime.handle());
        self.runtime.block_on(self.signals.told_to_stop());
        tracing::info!("stopping");
        serving.stop(self.runtime.handle());
        if let Some(audit) = self.audit {
            audit.stop();
        }
        Ok(ExitCode::SUCCESS)
    }
}

fn run_standalone(
    worker: &Path,
    connectors: &[PathBuf],
    strict: bool,
    queues: Box<dyn AuditQueues>,
) -> Outcome {
    let texts: Vec<_> = connectors
        .iter()
        .map(|p| named_text(p))
        .collect::<Result<_, _>>()?;
    let pairs: Vec<_> = texts
        .iter()
        .map(|(n, t)| (n.as_str(), t.as_str()))
        .collect();
    let contents = files::read_all(&pairs).map_err(|e| e.to_string())?;
    let begun = begin(Mode::Standalone, Some(worker), strict, queues)?;
    if begun.listening.worker.settings().boolean(STRICT) && !contents.warnings.is_empty() {
        return Err(contents.warnings.join("\n"));
    }
    for warning in &contents.warnings {
        tracing::warn!("{warning}");
    }
    for notice in &contents.notices {
        tracing::info!("{notice}");
    }
    let herder = Arc::new(Standalone::new(
        begun.listening.worker.clone(),
        begun.listening.id.clone(),
    ));
    for connector in contents.connectors {
        for key in &connector.without_effect {
            tracing::info!("connector {}: {key} has no effect here", connector.name);
        }
        let state = Some(connector.initial_state);
        begun.listening.worker.trust(&connector.config);
        let put = herder.put(&connector.name, connector.config, state, false);
        put.map_err(|e| format!("connector {}:\n{e}", connector.name))?;
    }
    begun.serve(herder)
}

fn run_distributed(worker: Option<&Path>, strict: bool, queues: Box<dyn AuditQueues>) -> Outcome {
    let begun = begin(Mode::Distributed, worker, strict, queues)?;
    let (worker, id) = (begun.listening.worker.clone(), begun.listening.id.clone());
    let herder = Distributed::start(
        worker,
        begun.listening.scheme,
        id,
        begun.runtime.handle().clone(),
    );
    let herder = herder.map_err(|e| format!("{}:\n{e}", begun.name))?;
    begun.serve(Arc::new(herder))
}

struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    fn listen() -> Result<Signals, String> {
        let wrong = |e: std::io::Error| format!("failed to install signal handlers: {e}");
        Ok(Signals {
            terminate: signal(SignalKind::terminate()).map_err(wrong)?,
            interrupt: signal(SignalKind::interrupt()).map_err(wrong)?,
        })
    }

    async fn told_to_stop(mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}
