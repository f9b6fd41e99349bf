//! `ottla connect-standalone`, `ottla connect-distributed` and `ottla connector`.

mod apply;
mod broker_login;
mod connection;
pub mod embedded;
pub mod evidence;
mod follow;
mod offsets;
mod output;
mod remote;
mod table;
mod validate;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use clap::{Args, Subcommand};
use ottla_client::rest_client::RestClient;
use ottla_connect::config::worker::{STRICT, without_file};
use ottla_connect::config::{Props, files};
use ottla_connect_rules::sql::compiled;
use ottla_connect_sdk::base::system::{read_text, worker_variables};
use ottla_security::http::AuditQueues;
use serde_json::json;
use tokio::runtime::Runtime;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::modes::distributed::Distributed;
use crate::modes::standalone::Standalone;
use crate::registry::{Class, any_class};
use crate::rest::audit_topic::AuditTopic;
use crate::rest::listener::Listening;
use crate::runtime::herder::Herder;
use crate::runtime::worker::Mode;
use connection::Connection;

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
    /// List a worker's connectors with their states and problems.
    List {
        #[command(flatten)]
        worker: Rest,
    },
    /// Show the state and problems of a connector and its tasks. Exit code 1: there is a fault or a failed task.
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
    /// Create or update the connectors in files. An unchanged connector is not restarted.
    Apply(apply::ApplyCommand),
    /// Pause a connector.
    Pause {
        name: String,
        #[command(flatten)]
        worker: Rest,
    },
    /// Resume a paused or stopped connector.
    Resume {
        name: String,
        #[command(flatten)]
        worker: Rest,
    },
    /// Delete a connector. Its offsets and topics are kept.
    Delete {
        name: String,
        /// Do not ask for confirmation.
        #[arg(long, short)]
        yes: bool,
        #[command(flatten)]
        worker: Rest,
    },
}

/// All of `ottla connector`.
#[derive(Subcommand)]
#[non_exhaustive]
pub enum AnyConnectorCommand {
    #[command(flatten)]
    Basic(ConnectorCommand),
    /// Stop a connector's tasks, so that its offsets can be changed. `resume` starts them again.
    Stop {
        name: String,
        #[command(flatten)]
        worker: Rest,
    },
    /// Show, set or reset a connector's offsets.
    #[command(subcommand)]
    Offsets(offsets::OffsetsCommand),
}

impl AnyConnectorCommand {
    pub fn run(self) -> ExitCode {
        match self {
            AnyConnectorCommand::Basic(command) => connector(command),
            AnyConnectorCommand::Stop { name, worker } => {
                worker.run(async |w| remote::stop(w, &name, worker.json).await)
            }
            AnyConnectorCommand::Offsets(command) => command.run(),
        }
    }
}

/// The options of the commands that call a worker.
#[derive(Args)]
pub struct Rest {
    #[command(flatten)]
    connection: Connection,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

impl Rest {
    /// Runs a command whose exit code gives the kind of error.
    fn run(&self, command: impl AsyncFnOnce(&RestClient) -> remote::Reply) -> ExitCode {
        self.connection
            .run(command)
            .unwrap_or_else(|error| output::report_error(&error, self.json))
    }

    /// Runs a command that exits with 1 for every error, which existing scripts rely on.
    fn run_or_fail(&self, command: impl AsyncFnOnce(&RestClient) -> remote::Reply) -> ExitCode {
        self.connection.run(command).unwrap_or_else(|error| {
            let _ = output::report_error(&error, self.json);
            ExitCode::FAILURE
        })
    }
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
    use ConnectorCommand::*;
    match command {
        Validate { file } => finish(validate::run(&file, false)),
        Check { file, strict } => finish(validate::run(&file, strict)),
        Table(command) => finish(command.run()),
        List { worker } => worker.run_or_fail(async |w| remote::list(w, worker.json).await),
        Status { name, worker } => {
            worker.run_or_fail(async |w| remote::status(w, &name, worker.json).await)
        }
        Restart {
            name,
            only_failed,
            worker,
        } => {
            worker.run_or_fail(async |w| remote::restart(w, &name, only_failed, worker.json).await)
        }
        Lag {
            name,
            watch: false,
            worker,
        } => worker.run_or_fail(async |w| remote::lag(w, &name, worker.json).await),
        Lag { name, worker, .. } => {
            worker.run_or_fail(async |w| follow::lag(w, &name, worker.json).await)
        }
        ReplayDlq {
            name,
            from,
            to,
            conditions,
            worker,
        } => {
            let chosen = json!({"from": from, "to": to, "where": conditions});
            worker.run_or_fail(async |w| follow::replay(w, &name, &chosen, worker.json).await)
        }
        Apply(command) => command.worker.run(async |w| command.run(w).await),
        Pause { name, worker } => worker.run(async |w| remote::pause(w, &name, worker.json).await),
        Resume { name, worker } => {
            worker.run(async |w| remote::resume(w, &name, worker.json).await)
        }
        Delete { name, yes, worker } => {
            worker.run(async |w| remote::delete(w, &name, yes, worker.json).await)
        }
    }
}

fn finish(outcome: Outcome) -> ExitCode {
    outcome.unwrap_or_else(|message| {
        output::print_error(&message);
        ExitCode::FAILURE
    })
}

fn read_connectors(paths: &[PathBuf]) -> Result<files::Contents, String> {
    let texts: Vec<_> = paths
        .iter()
        .map(|p| named_text(p))
        .collect::<Result<_, _>>()?;
    let pairs: Vec<_> = texts
        .iter()
        .map(|(n, t)| (n.as_str(), t.as_str()))
        .collect();
    parse_connectors(&pairs)
}

/// Also adds the keys that stand for the table options of a SQL script.
fn parse_connectors(texts: &[(&str, &str)]) -> Result<files::Contents, String> {
    let mut contents = files::read_all(texts).map_err(|e| e.to_string())?;
    for connector in &mut contents.connectors {
        if let Ok(Class::Sql) = any_class(&connector.config) {
            let completed = compiled::complete(&mut connector.config);
            // Otherwise validation reports the error together with the others.
            if let Err(problem) = completed
                && !connector.config.keys().any(|key| key.starts_with("topics"))
            {
                return Err(format!("{}: {}", connector.name, problem.message));
            }
            let notes = compiled::notes(&connector.config).into_iter();
            contents
                .notices
                .extend(notes.map(|note| format!("{}: {note}", connector.name)));
        }
    }
    Ok(contents)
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
    listening
        .attach_brokers()
        .map_err(|e| format!("{name}:\n{e}"))?;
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
    let contents = read_connectors(connectors)?;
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
