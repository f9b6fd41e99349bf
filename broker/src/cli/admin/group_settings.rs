//! `ottla group config`, `alter` and `delete-offsets`.

use clap::Subcommand;
use ottla_admin::Result;
use ottla_admin::groups::Selection;
use ottla_admin::operations::configs::Resource;
use ottla_admin::operations::group_offsets;

use super::change::{Confirmation, KeyChanges, report};
use super::output::{Table, count, safe};
use super::{Context, configs};

#[derive(Subcommand)]
pub enum Command {
    /// Delete a group's offsets in topics that it no longer reads.
    DeleteOffsets {
        group: String,
        /// A topic, or some of its partitions. Can be repeated.
        #[arg(short, long, required = true, value_name = "TOPIC[:0,1,...]")]
        topic: Vec<Selection>,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Show a group's configuration.
    Config { group: String },
    /// Change a group's configuration. The group need not exist yet.
    Alter {
        group: String,
        #[command(flatten)]
        changes: KeyChanges,
    },
}

pub async fn run(command: Command, context: &Context) -> Result<()> {
    match command {
        Command::DeleteOffsets {
            group,
            topic,
            confirmation,
        } => delete_offsets(&group, &topic, confirmation, context).await,
        Command::Config { group } => configs::show(Resource::Group(group), true, context).await,
        Command::Alter { group, changes } => {
            configs::alter(Resource::Group(group), changes, false, context).await
        }
    }
}

async fn delete_offsets(
    group: &str,
    topics: &[Selection],
    confirmation: Confirmation,
    context: &Context,
) -> Result<()> {
    let plan = group_offsets::plan(&context.cluster, group, topics).await?;
    let mut table = Table::new(["topic", "partition", "offset"]);
    for row in &plan.offsets {
        table.row([&row.topic, &row.partition, &row.offset]);
    }
    let offsets = |number| format!("{} of group {group}", count(number, "offset"));
    let action = format!("delete {}", offsets(plan.offsets.len()));
    if !confirmation.ask(context, &plan, &table.to_string(), &action)? {
        return Ok(());
    }
    let outcome = group_offsets::apply(&context.cluster, &plan).await;
    report(context, outcome, |changed| {
        safe(&format!("Deleted {}.", offsets(changed)))
    })
}
