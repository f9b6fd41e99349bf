//! `ottla feature`.

use clap::Subcommand;
use ottla_admin::Result;
use ottla_admin::operations::features;
use serde_json::json;

use super::Context;
use super::change::Confirmation;
use super::output::{Table, count};

#[derive(Subcommand)]
pub enum Command {
    /// Show the level of each feature, and the levels that the brokers support.
    List,
    /// Raise feature levels. Older releases may not start afterwards.
    Upgrade {
        /// Such as ottla.version=3 [default: every feature but tiered.storage.version to its highest level]
        #[arg(value_name = "FEATURE=LEVEL", value_parser = level)]
        levels: Vec<(String, i16)>,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

fn level(text: &str) -> Result<(String, i16), &'static str> {
    let parts = text.split_once('=');
    let parsed = parts.and_then(|(name, level)| Some((name.to_owned(), level.parse().ok()?)));
    parsed.ok_or("expected FEATURE=LEVEL, such as ottla.version=3")
}

pub async fn run(command: Command, context: &Context) -> Result<()> {
    match command {
        Command::List => list(context).await,
        Command::Upgrade {
            levels,
            confirmation,
        } => upgrade(levels, confirmation, context).await,
    }
}

async fn list(context: &Context) -> Result<()> {
    let features = features::list(&context.cluster).await?;
    context.show(&json!({ "features": features }), || {
        let mut table = Table::new(["feature", "level", "min", "max"]);
        for feature in &features {
            table.row([
                &feature.name,
                &feature.level,
                &feature.min_level,
                &feature.max_level,
            ]);
        }
        table.to_string()
    })
}

async fn upgrade(
    levels: Vec<(String, i16)>,
    confirmation: Confirmation,
    context: &Context,
) -> Result<()> {
    let upgrades = features::plan(&context.cluster, &levels.into_iter().collect()).await?;
    let plan = json!({ "upgrades": upgrades });
    if upgrades.is_empty() {
        return context.show(&plan, || "There is nothing to upgrade.".to_owned());
    }
    let mut table = Table::new(["feature", "current", "new"]);
    for upgrade in &upgrades {
        table.row([&upgrade.feature, &upgrade.current_level, &upgrade.new_level]);
    }
    let features = count(upgrades.len(), "feature");
    let action = format!("upgrade {features}, which can rule out a rollback to an older release");
    if !confirmation.ask(context, &plan, &table.to_string(), &action)? {
        return Ok(());
    }
    features::apply(&context.cluster, &upgrades).await?;
    context.show(&plan, || format!("Upgraded {features}."))
}
