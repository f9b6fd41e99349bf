//! `ottla connector offsets`.

use std::collections::BTreeMap;
use std::process::ExitCode;

use clap::Subcommand;
use ottla_client::rest_client::{RestClient, RestError};
use ottla_connect::config::Start;
use ottla_connect_sdk::base::terminal::{confirm, note};
use serde_json::json;

use super::Rest;
use super::output::{print_json, print_line, print_rows};
use super::remote::Reply;
use crate::rest::client::{Connector, Offset};

#[derive(Subcommand)]
pub enum OffsetsCommand {
    /// Show the offset at which each partition continues.
    Show {
        name: String,
        #[command(flatten)]
        worker: Rest,
    },
    /// Set offsets of a stopped connector. Other partitions keep theirs.
    Set {
        name: String,
        /// The next records to read, such as payments:0:1200.
        #[arg(required = true, value_name = "TOPIC:PARTITION:OFFSET")]
        offsets: Vec<String>,
        /// Do not ask for confirmation.
        #[arg(long, short)]
        yes: bool,
        #[command(flatten)]
        worker: Rest,
    },
    /// Remove all offsets of a stopped connector, so that it resumes at its configured start position.
    Reset {
        name: String,
        /// Do not ask for confirmation.
        #[arg(long, short)]
        yes: bool,
        #[command(flatten)]
        worker: Rest,
    },
}

impl OffsetsCommand {
    pub(super) fn run(self) -> ExitCode {
        match self {
            OffsetsCommand::Show { name, worker } => {
                worker.run(async |w| show(w, &name, worker.json).await)
            }
            OffsetsCommand::Set {
                name,
                offsets,
                yes,
                worker,
            } => worker.run(async |w| set(w, &name, &offsets, yes, worker.json).await),
            OffsetsCommand::Reset { name, yes, worker } => {
                worker.run(async |w| reset(w, &name, yes, worker.json).await)
            }
        }
    }
}

async fn show(worker: &RestClient, name: &str, as_json: bool) -> Reply {
    let offsets = Connector::new(worker, name).offsets().await?;
    if as_json {
        print_json(&json!(offsets));
    } else {
        let row = |o: Offset| [o.topic, o.partition.to_string(), o.offset.to_string()];
        let header = ["TOPIC", "PARTITION", "OFFSET"];
        print_rows(Some(header), offsets.into_iter().map(row));
    }
    Ok(ExitCode::SUCCESS)
}

fn parse(words: &[String]) -> Result<Vec<Offset>, RestError> {
    let text = words.join(",");
    let Ok(Start::Offsets(offsets)) = text.parse::<Start>() else {
        return Err(RestError::invalid(format!(
            "invalid offsets {text:?}: give TOPIC:PARTITION:OFFSET, such as payments:0:1200, once for each partition"
        )));
    };
    let sorted = BTreeMap::from_iter(offsets).into_iter();
    let offsets = sorted.map(|((topic, partition), offset)| Offset {
        topic,
        partition,
        offset,
    });
    Ok(offsets.collect())
}

/// Checked before the question, to name the command that helps.
async fn check_stopped(connector: Connector<'_>, name: &str) -> Result<(), RestError> {
    if connector.is_stopped().await? {
        return Ok(());
    }
    Err(RestError {
        status: Some(409),
        code: None,
        message: format!(
            "connector {name} is not stopped. Run `ottla connector stop {name}` first"
        ),
    })
}

async fn set(worker: &RestClient, name: &str, words: &[String], yes: bool, as_json: bool) -> Reply {
    let (connector, offsets) = (Connector::new(worker, name), parse(words)?);
    check_stopped(connector, name).await?;
    if !yes {
        let current = connector.offsets().await?;
        for new in &offsets {
            let mut same = current.iter().filter(|old| old.topic == new.topic);
            let old = same.find(|old| old.partition == new.partition);
            let old = old.map_or("none".to_owned(), |old| old.offset.to_string());
            note(&format!(
                "{}-{}: from {old} to {}",
                new.topic, new.partition, new.offset
            ));
        }
        confirm(&format!("set these offsets of connector {name}")).map_err(RestError::invalid)?;
    }
    connector.set_offsets(&offsets).await?;
    Ok(report("Set", name, as_json))
}

async fn reset(worker: &RestClient, name: &str, yes: bool, as_json: bool) -> Reply {
    let connector = Connector::new(worker, name);
    check_stopped(connector, name).await?;
    if !yes {
        confirm(&format!("reset all offsets of connector {name}")).map_err(RestError::invalid)?;
    }
    connector.reset_offsets().await?;
    Ok(report("Reset", name, as_json))
}

fn report(action: &str, name: &str, as_json: bool) -> ExitCode {
    if as_json {
        print_json(&json!({"name": name, "action": action.to_lowercase()}));
    } else {
        print_line(&format!("{action} the offsets of connector {name}."));
    }
    ExitCode::SUCCESS
}
