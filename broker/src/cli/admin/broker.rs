//! `ottla broker`: configuration, disks and unregistration. `cli::broker` has the other verbs.

use std::process::ExitCode;

use clap::{Args, Subcommand, value_parser};
use ottla_admin::Result;
use ottla_admin::operations::brokers::{self, DiskUsage};
use ottla_admin::operations::configs::Resource;
use serde_json::json;

use super::change::{Confirmation, KeyChanges};
use super::output::{self, Table, count, size};
use super::{Context, Leaf, configs};
use crate::cli::broker::{self, BrokerCommand};

const TOPICS_SHOWN: usize = 20;

#[derive(Subcommand)]
pub enum Command {
    #[command(flatten)]
    Placement(BrokerCommand),
    /// Show a broker's configuration, or the dynamic defaults of all brokers.
    Config(Leaf<Config>),
    /// Change the dynamic configuration of one broker or of all.
    Alter(Leaf<Alter>),
    /// Show the free disk space of brokers, and their largest topics.
    Disk(Leaf<Disk>),
    /// Remove a stopped broker that will not return, even if it has replicas.
    Unregister(Leaf<Unregister>),
}

#[derive(Args)]
pub struct Config {
    /// The broker's id [default: the keys that are set for all brokers]
    #[arg(value_parser = value_parser!(i32).range(0..))]
    broker: Option<i32>,
    /// Include the keys that have their default values.
    #[arg(long, requires = "broker")]
    all: bool,
}

#[derive(Args)]
pub struct Alter {
    /// The broker's id.
    #[arg(required_unless_present = "defaults", value_parser = value_parser!(i32).range(0..))]
    broker: Option<i32>,
    /// Change the defaults of all brokers.
    #[arg(long, conflicts_with = "broker")]
    defaults: bool,
    #[command(flatten)]
    changes: KeyChanges,
    /// Do not ask before changing retention or the cleanup policy.
    #[arg(short, long)]
    yes: bool,
}

#[derive(Args)]
pub struct Disk {
    /// The broker's id [default: all brokers]
    #[arg(value_parser = value_parser!(i32).range(0..))]
    broker: Option<i32>,
}

#[derive(Args)]
pub struct Unregister {
    /// The broker's id.
    #[arg(value_parser = value_parser!(i32).range(0..))]
    broker: i32,
    #[command(flatten)]
    confirmation: Confirmation,
}

pub fn run(command: Command) -> ExitCode {
    let resource = |id: Option<i32>| id.map_or(Resource::BrokerDefaults, Resource::Broker);
    match command {
        Command::Placement(command) => broker::run(command),
        Command::Config(leaf) => leaf.run(async |options: Config, context: &Context| {
            configs::show(resource(options.broker), options.all, context).await
        }),
        Command::Alter(leaf) => leaf.run(async |options: Alter, context: &Context| {
            let resource = resource(options.broker.filter(|_| !options.defaults));
            configs::alter(resource, options.changes, options.yes, context).await
        }),
        Command::Disk(leaf) => leaf.run(disk),
        Command::Unregister(leaf) => leaf.run(unregister),
    }
}

async fn disk(options: Disk, context: &Context) -> Result<()> {
    let usage = brokers::disk_usage(&context.cluster, options.broker).await?;
    output::warn(&usage.warnings);
    context.show(&usage, || disk_text(&usage))
}

fn disk_text(usage: &DiskUsage) -> String {
    let mut directories = Table::new(["broker", "directory", "total", "free"]);
    let mut topics = Table::new(["broker", "topic", "partitions", "size"]);
    let mut omitted = String::new();
    for directory in &usage.directories {
        let (total, free) = (size(directory.total_bytes), size(directory.free_bytes));
        directories.row([&directory.broker, &directory.path, &total, &free]);
        for topic in directory.topics.iter().take(TOPICS_SHOWN) {
            let size = size(Some(topic.size_bytes));
            topics.row([&directory.broker, &topic.topic, &topic.partitions, &size]);
        }
        if directory.topics.len() > TOPICS_SHOWN {
            omitted = format!(
                "These are the {TOPICS_SHOWN} largest topics of each directory; --json lists all"
            );
        }
    }
    format!("{directories}\n{topics}{omitted}")
}

async fn unregister(options: Unregister, context: &Context) -> Result<()> {
    let id = options.broker;
    let placements = brokers::plan_unregister(&context.cluster, id).await?;
    let alone = placements.iter().filter(|p| p.state.replicas.len() == 1);
    let preview = format!(
        "Broker {id} has replicas of {}, and the only replica of {}.\n",
        count(placements.len(), "partition"),
        alone.count()
    );
    let plan = json!({ "broker": id, "partitions": placements });
    if !options
        .confirmation
        .ask(context, &plan, &preview, &format!("unregister broker {id}"))?
    {
        return Ok(());
    }
    brokers::unregister(&context.cluster, id).await?;
    context.show(&plan, || format!("Unregistered broker {id}."))
}
