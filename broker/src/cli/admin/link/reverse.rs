//! `ottla link reverse`.

use std::path::PathBuf;

use clap::Args;
use ottla_admin::links::{self, Reversal, Tail};
use ottla_admin::{Error, Result};
use ottla_connect_worker::client_endpoints::Endpoints;
use serde_json::json;

use super::{Waiting, progress, source, text};
use crate::cli::admin::Context;
use crate::cli::admin::change::Confirmation;
use crate::cli::admin::output::{self, Table, count};
use crate::cli::admin_client;

#[derive(Args)]
pub struct Options {
    name: String,
    /// Brokers of the link's source, as this command reaches them [default: those of the link]
    #[arg(long, value_name = "HOST:PORT,...")]
    old_source: Option<String>,
    /// Client properties of an administrator of the link's source.
    #[arg(long, value_name = "FILE")]
    old_source_config: Option<PathBuf>,
    /// Brokers of this cluster, as the old source's brokers reach them [default: those that this command uses]
    #[arg(long, value_name = "HOST:PORT,...")]
    source: Option<String>,
    /// Client properties with which the old source reads this cluster. It stores them.
    #[arg(long, value_name = "FILE")]
    source_config: Option<PathBuf>,
    /// After a failover: where to save the records that only the old source has, before it discards them.
    #[arg(long, value_name = "DIRECTORY")]
    export: Option<PathBuf>,
    #[command(flatten)]
    waiting: Waiting,
    #[command(flatten)]
    confirmation: Confirmation,
}

fn table(tails: &[Tail]) -> String {
    let mut table = Table::new(["topic", "partition", "fork", "end"]);
    for tail in tails {
        table.row([
            &tail.topic,
            &tail.partition,
            &tail.fork_offset,
            &tail.end_offset,
        ]);
    }
    match tails {
        [] => String::new(),
        _ => format!(
            "Only the old source has these offsets. It will copy each of these partitions again:\n{table}"
        ),
    }
}

fn needs_export(tails: &[Tail]) -> Error {
    let partitions = count(tails.len(), "partition");
    Error::conflict(format!(
        "the old source has records that this cluster lacks, in {partitions}. Pass --export DIRECTORY"
    ))
}

/// The option, or the file's brokers, or else `default`.
fn side(
    name: &str,
    option: &Option<String>,
    file: &Option<PathBuf>,
    default: &str,
) -> Result<Endpoints> {
    let named = source::endpoints(name, option.as_deref(), file.as_deref());
    named.or_else(|_| {
        source::endpoints(
            name,
            Some(option.as_deref().unwrap_or(default)),
            file.as_deref(),
        )
    })
}

pub async fn run(options: Options, context: &Context) -> Result<()> {
    let name = &options.name;
    let link = links::status(&context.cluster, Some(name))
        .await?
        .into_iter()
        .find(|link| link.name == *name);
    let link = link.ok_or_else(|| Error::not_found(format!("There is no link {name}.")))?;
    let old = side(
        "old-source",
        &options.old_source,
        &options.old_source_config,
        &link.definition.source.join(","),
    )?;
    let own = context
        .endpoints
        .brokers()
        .map_err(Error::invalid)?
        .join(",");
    let new = side("source", &options.source, &options.source_config, &own)?;
    let reversal = Reversal {
        link: name,
        mirror: &context.cluster,
        old_source: &admin_client::cluster(&old)?,
        source: new.brokers().map_err(Error::invalid)?,
        settings: source::settings(&new)?,
        ignores_consumers: options.waiting.ignore_consumers,
        wait: options.waiting.duration(),
    };
    let (topics, tails) = reversal.check().await?;
    if !tails.is_empty() && options.export.is_none() && !options.confirmation.is_dry_run() {
        return Err(needs_export(&tails));
    }
    let (plan, what) = (
        json!({ "topics": topics, "tails": tails }),
        count(topics.len(), "topic"),
    );
    let action =
        format!("make {what} read-only on the old source, and mirror them from this cluster");
    if !options.confirmation.ask(
        context,
        &plan,
        &(text::lines(&topics) + &table(&tails)),
        &action,
    )? {
        return Ok(());
    }
    let mut report = progress();
    let (forks, mut tails) = reversal.switch(&mut report).await?;
    output::note("This cluster is writable, and the old source is read-only.");
    match &options.export {
        None if !tails.is_empty() => return Err(needs_export(&tails)),
        None => {}
        Some(directory) => {
            for tail in &mut tails {
                reversal.export(tail, directory).await?;
            }
        }
    }
    let response = reversal.follow(forks, &mut report).await?;
    context.show(
        &json!({ "topics": response.topics, "tails": tails, "notes": response.notes }),
        || {
            let exported = tails.iter().filter_map(|tail| {
                let records = count(tail.records? as usize, "record");
                Some(format!(
                    "Exported {records} to {}.\n",
                    tail.file.as_ref()?.display()
                ))
            });
            let (tails, notes) = (String::from_iter(exported), text::notes(&response.notes));
            format!(
                "{tails}{notes}Reversed link {name}. It now runs on {}.",
                link.definition.source.join(",")
            )
        },
    )
}
