//! The commands that operate a running cluster: one module for each noun.

mod acl;
mod balance;
pub mod broker;
mod bucket;
mod change;
mod cluster;
mod configs;
mod debug;
mod delete_records;
mod feature;
mod group;
mod group_settings;
mod health;
mod link;
pub mod output;
mod partition;
mod problems;
pub mod quota;
mod records;
mod registry;
mod schema;
mod time;
mod topic;
mod transaction;
mod user;

use std::io::IsTerminal;
use std::process::{ExitCode, Termination};

use clap::{Args, Subcommand};
use clap_complete::Shell;
use ottla_admin::{Cluster, Error, Result};
use ottla_client::rest_client::RestClient;
use ottla_connect_worker::client_endpoints::{Endpoints, Service};
use serde::Serialize;

use super::admin_client::{self, ClientOptions, runtime};

#[derive(Subcommand)]
pub enum Command {
    /// Manage topics, and write and read their records.
    Topic(Noun<topic::Command>),
    /// Show consumer groups and their lag, reset offsets, and delete groups.
    Group(Noun<group::Command>),
    /// Show the state of a cluster, and add or remove controllers.
    Cluster(Noun<cluster::Command>),
    /// List partitions, move their replicas, and elect their leaders.
    Partition(Noun<partition::Command>),
    /// Mirror the topics of another cluster at the same offsets, and switch over.
    Link(Noun<link::Command>),
    /// Inspect transactions, and abort those that block consumers.
    Transaction(Noun<transaction::Command>),
    /// Show feature levels, and raise them to finish an upgrade.
    Feature(Noun<feature::Command>),
    /// Manage client quotas.
    Quota(Noun<quota::Command>),
    /// Collect information for a bug report.
    Debug(Noun<debug::Command>),
    /// Manage SCRAM users.
    User(Noun<user::Command>),
    /// Manage ACLs.
    Acl(Noun<acl::Command>),
    /// Manage the schemas in a schema registry.
    Schema(schema::Command),
}

pub fn run(command: Command) -> ExitCode {
    match command {
        Command::Topic(noun) => noun.run(topic::run),
        Command::Group(noun) => noun.run(group::run),
        Command::Cluster(noun) => noun.run(cluster::run),
        Command::Partition(noun) => noun.run(partition::run),
        Command::Link(noun) => noun.run(link::run),
        Command::Transaction(noun) => noun.run(transaction::run),
        Command::Feature(noun) => noun.run(feature::run),
        Command::Quota(noun) => noun.run(quota::run),
        Command::Debug(noun) => noun.run(debug::run),
        Command::User(noun) => noun.run(user::run),
        Command::Acl(noun) => noun.run(acl::run),
        Command::Schema(command) => schema::run(command),
    }
}

/// Prints the completion script of `program`.
pub fn completions(shell: Shell, mut program: clap::Command) -> ExitCode {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut program, "ottla", &mut script);
    output::finish(output::write(&script).map(drop), false)
}

// A verb, and the options that may stand before or after it.
#[derive(Args)]
pub struct Noun<V: Subcommand> {
    #[command(subcommand)]
    verb: V,
    #[command(flatten)]
    options: ClientOptions,
    /// Print JSON instead of text.
    #[arg(long, global = true, help_heading = "Common options")]
    json: bool,
}

impl<V: Subcommand> Noun<V> {
    fn run<T: Termination>(self, command: impl AsyncFnOnce(V, &Context) -> Result<T>) -> ExitCode {
        execute(self.verb, &self.options, self.json, command)
    }
}

// A verb's own options and the common ones, for a noun that takes none.
#[derive(Args)]
pub struct Leaf<A: Args> {
    #[command(flatten)]
    arguments: A,
    #[command(flatten)]
    options: ClientOptions,
    /// Print JSON instead of text.
    #[arg(long, help_heading = "Common options")]
    json: bool,
}

impl<A: Args> Leaf<A> {
    fn run(self, command: impl AsyncFnOnce(A, &Context) -> Result<()>) -> ExitCode {
        execute(self.arguments, &self.options, self.json, command)
    }
}

/// `command` returns `()` or an exit code.
fn execute<V, T: Termination>(
    verb: V,
    options: &ClientOptions,
    json: bool,
    command: impl AsyncFnOnce(V, &Context) -> Result<T>,
) -> ExitCode {
    let result = options.endpoints().and_then(|endpoints| {
        let context = Context {
            cluster: admin_client::cluster(&endpoints)?,
            endpoints,
            json,
        };
        let runtime = runtime()?;
        let result = runtime.block_on(command(verb, &context));
        // A blocked read of standard input or a slow DNS lookup must not delay the exit.
        runtime.shutdown_background();
        result
    });
    output::finish(result, json)
}

pub struct Context {
    pub cluster: Cluster,
    pub endpoints: Endpoints,
    pub json: bool,
}

impl Context {
    /// The cluster's worker, if the option or the client file names one, or it runs at the default address.
    pub async fn worker(&self, option: Option<&str>) -> Result<Option<RestClient>> {
        self.find(Service::Worker, option).await
    }

    async fn find(&self, service: Service, option: Option<&str>) -> Result<Option<RestClient>> {
        let url = self
            .endpoints
            .find(service, option)
            .await
            .map_err(Error::invalid)?;
        url.map(|url| self.client(service, &url)).transpose()
    }

    fn client(&self, service: Service, url: &str) -> Result<RestClient> {
        self.endpoints.client(service, url).map_err(Error::invalid)
    }

    /// Shows what `action` will change, and asks for confirmation unless `yes` is set.
    pub fn preview(&self, changes: &str, yes: bool, action: &str) -> Result<()> {
        match self.json {
            false => output::print(changes)?,
            true if !yes && std::io::stdin().is_terminal() => {
                changes.lines().for_each(output::note)
            }
            true => {}
        }
        output::confirm(yes, action)
    }

    /// Prints `value` with `--json`, and otherwise `text`.
    pub fn show(&self, value: &impl Serialize, text: impl FnOnce() -> String) -> Result<()> {
        match self.json {
            true => output::print_json(value),
            false => output::print(&text()),
        }
    }
}
