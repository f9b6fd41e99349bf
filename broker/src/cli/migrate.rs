//! The options of `ottla migrate`.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Subcommand};
use ottla_admin::migrate::{self, Cluster, Report, Selection};
use ottla_client::Config;
use ottla_connect_worker::client_endpoints::Endpoints;
use ottla_proto::limits::ADMIN_ANSWER_BYTES;
use ottla_server::kafka::api::APIS;

#[derive(Subcommand)]
pub enum MigrateCommand {
    /// List what would behave differently on Ottla: settings, transactions, ACLs, quotas, features and limits.
    ///
    /// Exit code 0: no difference; 1: differences; 2: the check could not run, or not completely.
    Check(Common),
    /// Compare two clusters: partition counts, settings, committed records and where each group would resume.
    ///
    /// Exit code 0: no difference; 1: differences; 2: the comparison could not run, or not completely.
    Verify {
        #[command(flatten)]
        common: Common,
        /// Brokers of the cluster that holds the copy. Default: bootstrap.servers in --target-config.
        #[arg(
            long,
            value_name = "HOST:PORT,...",
            required_unless_present = "target_config"
        )]
        target: Option<String>,
        /// Kafka client properties for the target: bootstrap.servers, security.protocol, ssl.*, sasl.*.
        #[arg(long, value_name = "FILE")]
        target_config: Option<PathBuf>,
        /// Compare only topics whose whole name matches. Default: all but internal and MirrorMaker's own.
        #[arg(long, value_name = "REGEX")]
        topics: Option<String>,
        /// Compare only groups whose whole name matches; '' for none. Default: all but console-consumer-* and __*.
        #[arg(long, value_name = "REGEX")]
        groups: Option<String>,
        /// Set the target's offsets of the groups that would resume at another record, then compare again.
        #[arg(long)]
        apply_seeks: bool,
    },
}

#[derive(Args)]
pub struct Common {
    /// Brokers of the cluster to migrate from. Default: bootstrap.servers in --source-config.
    #[arg(
        long,
        value_name = "HOST:PORT,...",
        required_unless_present = "source_config"
    )]
    source: Option<String>,
    /// Kafka client properties for the source: bootstrap.servers, security.protocol, ssl.*, sasl.*.
    #[arg(long, value_name = "FILE")]
    source_config: Option<PathBuf>,
    /// Print one JSON object instead of tables.
    #[arg(long)]
    json: bool,
}

pub fn run(command: MigrateCommand) -> ExitCode {
    let (MigrateCommand::Check(common) | MigrateCommand::Verify { common, .. }) = &command;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build();
    let runtime = runtime.map_err(|error| format!("cannot start the I/O runtime: {error}"));
    match runtime.and_then(|runtime| runtime.block_on(report(&command, common))) {
        Ok(report) => {
            let text = match common.json {
                true => format!("{:#}\n", report.json()),
                false => report.text(),
            };
            match io::stdout().write_all(text.as_bytes()) {
                // A closed pipe (`| head`) is no error.
                Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
                    eprintln!("ottla: cannot write the report: {error}");
                    ExitCode::from(2)
                }
                _ => ExitCode::from(report.exit_code()),
            }
        }
        Err(message) => {
            eprintln!("ottla: {message}");
            ExitCode::from(2)
        }
    }
}

async fn report(command: &MigrateCommand, common: &Common) -> Result<Report, String> {
    let (servers, file) = (common.source.as_deref(), common.source_config.as_deref());
    let (servers, config) = connection("source", servers, file)?;
    let source = || Cluster::new("source", servers.clone(), config.clone());
    match command {
        MigrateCommand::Check(_) => {
            migrate::check(&source(), &APIS.each_ref().map(|api| api.key)).await
        }
        MigrateCommand::Verify {
            target,
            target_config,
            topics,
            groups,
            apply_seeks,
            ..
        } => {
            let target = || connection("target", target.as_deref(), target_config.as_deref());
            let selection = Selection::new(topics.as_deref(), groups.as_deref())?;
            let verify = async || {
                let (servers, config) = target()?;
                migrate::verify(
                    source(),
                    Cluster::new("target", servers, config),
                    &selection,
                )
                .await
            };
            let mut report = verify().await?;
            if *apply_seeks {
                let (servers, config) = target()?;
                let seeks =
                    migrate::apply_seeks(&ottla_admin::Cluster::new(servers, config), &report)
                        .await;
                if !seeks.is_empty() {
                    report = verify().await?;
                    report.extend(seeks);
                }
            }
            Ok(report)
        }
    }
}

fn connection(
    side: &str,
    servers: Option<&str>,
    path: Option<&Path>,
) -> Result<(Vec<String>, Config), String> {
    let (option, file_option) = (format!("--{side}"), format!("--{side}-config"));
    let endpoints = Endpoints::with_names((&option, servers), (&file_option, path))?;
    if !endpoints.names_brokers() {
        return Err(format!(
            "{file_option} has no bootstrap.servers. Add it, or pass {option} HOST:PORT"
        ));
    }
    let config = Config {
        client_id: "ottla-migrate".into(),
        security: endpoints.security()?,
        max_response_bytes: ADMIN_ANSWER_BYTES,
    };
    Ok((endpoints.brokers()?, config))
}
