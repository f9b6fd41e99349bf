//! The options of `ottla migrate`.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::builder::NonEmptyStringValueParser;
use clap::{ArgGroup, Args, Subcommand};
use ottla_admin::links;
use ottla_admin::migrate::{self, Cluster, Report, Selection};
use ottla_client::Config;
use ottla_connect_worker::client_endpoints::Endpoints;
use ottla_proto::limits::ADMIN_ANSWER_BYTES;
use ottla_proto::links::{LinkState, LinkStatus};
use ottla_server::kafka::api::APIS;

#[derive(Subcommand)]
pub enum MigrateCommand {
    /// List what would behave differently on Ottla: settings, transactions, ACLs, quotas, features and limits.
    ///
    /// Exit code 0: no difference; 1: differences; 2: the check could not run, or not completely.
    #[command(group = ArgGroup::new("origin").args(["source", "source_config"]).required(true).multiple(true))]
    Check {
        #[command(flatten)]
        common: Common,
        /// Check for a move with `ottla link`, which copies more than MirrorMaker.
        #[arg(long)]
        link: bool,
    },
    /// Compare two clusters: partition counts, settings, committed records and where each group would resume.
    ///
    /// Exit code 0: no difference; 1: differences; 2: the comparison could not run, or not completely.
    #[command(group = ArgGroup::new("origin").args(["source", "source_config", "link"]).required(true).multiple(true))]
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
        /// Compare what this link of the target copies, and require equal topic ids and offsets. It supplies --source.
        #[arg(long, value_name = "NAME", conflicts_with = "apply_seeks", value_parser = NonEmptyStringValueParser::new())]
        link: Option<String>,
    },
}

#[derive(Args)]
pub struct Common {
    /// Brokers of the cluster to migrate from. Default: bootstrap.servers in --source-config.
    #[arg(long, value_name = "HOST:PORT,...")]
    source: Option<String>,
    /// Kafka client properties for the source: bootstrap.servers, security.protocol, ssl.*, sasl.*.
    #[arg(long, value_name = "FILE")]
    source_config: Option<PathBuf>,
    /// Print one JSON object instead of tables.
    #[arg(long)]
    json: bool,
}

pub fn run(command: MigrateCommand) -> ExitCode {
    let (MigrateCommand::Check { common, .. } | MigrateCommand::Verify { common, .. }) = &command;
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
    match command {
        MigrateCommand::Check { link, .. } => {
            let source = connection("source", servers, file, None)?;
            migrate::check(&source.reader(), &APIS.each_ref().map(|api| api.key), *link).await
        }
        MigrateCommand::Verify {
            target,
            target_config,
            topics,
            groups,
            apply_seeks,
            link,
            ..
        } => {
            let target = connection("target", target.as_deref(), target_config.as_deref(), None)?;
            let mut selection = Selection::new(topics.as_deref(), groups.as_deref())?;
            let link = match link {
                Some(name) => Some(target.link(name).await?),
                None => None,
            };
            let of_link = link.as_ref().map(|link| link.definition.source.join(","));
            let source = connection("source", servers, file, of_link.as_deref())?;
            if let Some(link) = link {
                check_direction(&link, &source, &target).await?;
                selection = selection.of_link(link)?;
            }
            let verify = || migrate::verify(source.reader(), target.reader(), &selection);
            let mut report = verify().await?;
            if *apply_seeks {
                let seeks = migrate::apply_seeks(&target.admin(), &report).await;
                if !seeks.is_empty() {
                    report = verify().await?;
                    report.extend(seeks);
                }
            }
            Ok(report)
        }
    }
}

/// After a reversal, what the old source has beyond the fork are the target's own records.
async fn check_direction(
    link: &LinkStatus,
    source: &Connection,
    target: &Connection,
) -> Result<(), String> {
    if link.state != LinkState::Ended {
        return Ok(());
    }
    let Ok(reverse) = source.link(&link.name).await else {
        return Ok(());
    };
    let own = target.admin().metadata_of(&[]).await;
    let own = own.map_err(|error| error.to_string())?.cluster_id;
    match reverse.state != LinkState::Ended && own == Some(reverse.source_cluster_id) {
        true => Err(format!(
            "link {} is reversed. Pass its old source as --target",
            link.name
        )),
        false => Ok(()),
    }
}

struct Connection {
    side: &'static str,
    servers: Vec<String>,
    config: Config,
}

impl Connection {
    fn reader(&self) -> Cluster {
        Cluster::new(self.side, self.servers.clone(), self.config.clone())
    }

    fn admin(&self) -> ottla_admin::Cluster {
        ottla_admin::Cluster::new(self.servers.clone(), self.config.clone())
    }

    async fn link(&self, name: &str) -> Result<LinkStatus, String> {
        let failed = |why: String| {
            let why = why.replace("--bootstrap-server", &format!("--{}", self.side));
            format!("cannot read link {name} of the {}: {why}", self.side)
        };
        let found = links::status(&self.admin(), Some(name)).await;
        let mut found = found.map_err(|error| failed(error.to_string()))?;
        found
            .pop()
            .ok_or_else(|| failed("it does not exist".into()))
    }
}

/// `default` applies if neither the option nor the file names brokers.
fn connection(
    side: &'static str,
    servers: Option<&str>,
    path: Option<&Path>,
    default: Option<&str>,
) -> Result<Connection, String> {
    let (option, file_option) = (format!("--{side}"), format!("--{side}-config"));
    let load = |servers| Endpoints::with_names((&option, servers), (&file_option, path));
    let mut endpoints = load(servers)?;
    if !endpoints.names_brokers() && default.is_some() {
        endpoints = load(default)?;
    }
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
    let servers = endpoints.brokers()?;
    Ok(Connection {
        side,
        servers,
        config,
    })
}
