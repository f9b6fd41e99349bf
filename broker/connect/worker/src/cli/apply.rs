//! `ottla connector apply`

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use ottla_client::rest_client::{RestClient, RestError};
use ottla_connect::config::files::{self, ConnectorFile, InitialState};
use ottla_connect::config::{HIDDEN, Props};
use ottla_connect_rules::sql::task::{ACCEPT_KEY, Preview};
use ottla_connect_sdk::base::masking;
use ottla_connect_sdk::base::system::read_text;
use ottla_connect_sdk::base::terminal::note;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::output::{print_json, print_line};
use super::remote::Reply;
use super::{Rest, read_connectors};
use crate::registry::{Class, any_class};
use crate::rest::client::{Connector, Review};

#[derive(Args)]
pub struct ApplyCommand {
    /// Connector files, in any format that `validate` reads.
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Validate the files and show the changes, but do not make them.
    #[arg(long)]
    dry_run: bool,
    /// Treat unknown and stray keys as errors.
    #[arg(long)]
    strict: bool,
    /// Rebuild a rule's state although records that it needs are deleted or compacted, a lookup table has changed, or
    /// the edit can lose or repeat alerts.
    #[arg(long)]
    accept_incomplete_history: bool,
    #[command(flatten)]
    pub(super) worker: Rest,
}

#[derive(Clone, Copy, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Action {
    Created,
    Updated,
    Unchanged,
}

/// Secrets are masked on both sides.
#[derive(Serialize)]
struct Change {
    key: String,
    old: Option<String>,
    new: Option<String>,
}

#[derive(Serialize)]
struct Plan {
    name: String,
    action: Action,
    dry_run: bool,
    changes: Vec<Change>,
    /// Of a rule that has state.
    #[serde(skip_serializing_if = "Option::is_none")]
    state: Option<Preview>,
}

impl ApplyCommand {
    /// Changes nothing unless all connectors are valid, and no rebuild is refused.
    pub(super) async fn run(&self, worker: &RestClient) -> Reply {
        let mut connectors = self.read().map_err(RestError::invalid)?;
        let (mut plans, mut errors) = (Vec::new(), Vec::new());
        for file in &mut connectors {
            let connector = Connector::new(worker, &file.name);
            let mut review = connector.review(&file.config).await?;
            if self.strict {
                review.errors.append(&mut review.warnings);
            }
            for warning in &review.warnings {
                note(&format!("warning: {}: {}", file.name, warning.message));
            }
            errors.extend(
                review
                    .errors
                    .iter()
                    .map(|e| format!("{}: {}", file.name, e.message)),
            );
            let stored = connector.config_if_exists().await?;
            let state = self
                .preview(worker, file, &mut review, stored.is_some())
                .await;
            errors.extend(state.iter().flat_map(|state| refusal(&file.name, state)));
            plans.push(self.plan(file, stored, review, state));
        }
        if !errors.is_empty() {
            plans.retain(|plan| {
                plan.state
                    .as_ref()
                    .is_some_and(|state| state.refusal.is_some())
            });
            plans.iter_mut().for_each(|plan| plan.dry_run = true);
            match self.worker.json && !plans.is_empty() {
                true => print_json(&json!(plans)),
                false => plans.iter().for_each(Plan::print),
            }
            errors.push("nothing was applied".into());
            return Err(RestError::invalid(errors.join("\n")));
        }
        for (file, plan) in connectors.iter().zip(&plans) {
            let connector = Connector::new(worker, &file.name);
            match plan.action {
                Action::Created if !self.dry_run => {
                    connector.create(&file.config, file.initial_state).await?
                }
                Action::Updated if !self.dry_run => connector.update(&file.config).await?,
                _ => {}
            }
            if plan.action != Action::Created && file.initial_state != InitialState::Running {
                note(&format!(
                    "note: {} keeps its state: a file's state applies only to a new connector",
                    file.name
                ));
            }
            if !self.worker.json {
                plan.print();
            }
        }
        if self.worker.json {
            print_json(&json!(plans));
        }
        Ok(ExitCode::SUCCESS)
    }

    /// What the file does to a rule's state. An acceptance is added to its keys.
    async fn preview(
        &self,
        worker: &RestClient,
        file: &mut ConnectorFile,
        review: &mut Review,
        exists: bool,
    ) -> Option<Preview> {
        if !matches!(any_class(&file.config), Ok(Class::Sql)) || !review.errors.is_empty() {
            return None;
        }
        // The file does not have the acceptance that this command has stored with it.
        if !file.config.contains_key(ACCEPT_KEY) && review.changed.iter().eq([ACCEPT_KEY]) {
            review.changed.clear();
        }
        if review.changed.is_empty() && !self.accept_incomplete_history {
            return None;
        }
        let found = match Connector::new(worker, &file.name)
            .preview(&file.config)
            .await
        {
            Ok(Some(json)) => Preview::deserialize(json).map_err(|error| error.to_string()),
            Ok(None) if !exists => return None,
            Ok(None) => Err("the worker is of an earlier release".to_owned()),
            Err(error) => Err(error.message),
        };
        let warn = |why: &String| {
            note(&format!(
                "warning: {}: the effect on the rule's state is unknown: {why}",
                file.name
            ))
        };
        let mut preview = found.inspect_err(warn).ok()?;
        if let Some(token) = preview.accept.take_if(|_| self.accept_incomplete_history) {
            file.config.insert(ACCEPT_KEY.to_owned(), token);
            review.changed.insert(ACCEPT_KEY.to_owned());
            preview.refusal = None;
        }
        Some(preview).filter(|preview| !preview.operators.is_empty() || preview.refusal.is_some())
    }

    fn read(&self) -> Result<Vec<ConnectorFile>, String> {
        let (mut connectors, mut paths) = (Vec::<ConnectorFile>::new(), Vec::<&Path>::new());
        for path in &self.files {
            let contents = read_connectors(std::slice::from_ref(path))?;
            if self.strict && !contents.warnings.is_empty() {
                return Err(contents.warnings.join("\n"));
            }
            for warning in &contents.warnings {
                note(&format!("warning: {warning}"));
            }
            for notice in &contents.notices {
                note(&format!("note: {notice}"));
            }
            for mut connector in contents.connectors {
                if let Some(first) = connectors
                    .iter()
                    .position(|other| other.name == connector.name)
                {
                    let duplicate = files::FileError::Duplicate {
                        first: paths[first].display().to_string(),
                        second: path.display().to_string(),
                        name: connector.name,
                    };
                    return Err(duplicate.to_string());
                }
                inline_files(path, &mut connector.config)?;
                connectors.push(connector);
                paths.push(path);
            }
        }
        Ok(connectors)
    }

    fn plan(
        &self,
        file: &ConnectorFile,
        stored: Option<Props>,
        review: Review,
        state: Option<Preview>,
    ) -> Plan {
        let action = match stored {
            None => Action::Created,
            Some(_) if review.changed.is_empty() => Action::Unchanged,
            Some(_) => Action::Updated,
        };
        let (old, new) = (
            masking::mask(&stored.unwrap_or_default()),
            masking::mask(&file.config),
        );
        let changes = review.changed.into_iter().map(|key| Change {
            old: old.get(&key).cloned(),
            new: new.get(&key).cloned(),
            key,
        });
        Plan {
            name: file.name.clone(),
            action,
            dry_run: self.dry_run,
            changes: changes.collect(),
            state,
        }
    }
}

impl Plan {
    fn print(&self) {
        let name = &self.name;
        print_line(&match (self.action, self.dry_run) {
            (Action::Unchanged, _) => format!("Connector {name} is unchanged."),
            (Action::Created, false) => format!("Created connector {name}."),
            (Action::Created, true) => format!("Would create connector {name}:"),
            (Action::Updated, false) => format!("Updated connector {name}:"),
            (Action::Updated, true) => format!("Would update connector {name}:"),
        });
        if self.action != Action::Created || self.dry_run {
            self.print_changes();
        }
        self.state.iter().for_each(print_state);
    }

    fn print_changes(&self) {
        for Change { key, old, new } in &self.changes {
            if old == new {
                print_line(&format!("  ~ {key}={HIDDEN}"));
                continue;
            }
            for (sign, value) in [('-', old), ('+', new)] {
                let Some(value) = value else { continue };
                for line in format!("{key}={value}").lines() {
                    print_line(&format!("  {sign} {line}"));
                }
            }
        }
    }
}

fn refusal(name: &str, state: &Preview) -> Option<String> {
    let cause = state.refusal.as_ref()?;
    Some(match state.accept {
        Some(_) => format!("{name}: {cause}. To continue anyway, pass --accept-incomplete-history"),
        None => format!("{name}: {cause}"),
    })
}

fn print_state(state: &Preview) {
    print_line("  State:");
    for operator in &state.operators {
        let reason = operator.reason.as_ref().map(|reason| format!(": {reason}"));
        print_line(&format!(
            "    {:<8} {}{}",
            operator.state,
            operator.name,
            reason.unwrap_or_default()
        ));
    }
    if !state.replays.is_empty() {
        print_line("  Records to read again:");
    }
    for records in &state.replays {
        let (topic, partition) = (&records.topic, records.partition);
        if records.from < records.until {
            let source = records
                .archive
                .as_ref()
                .map_or("the topic".to_owned(), |sink| {
                    format!("the archive of {sink}")
                });
            print_line(&format!(
                "    {topic}-{partition}: offsets {} to {} from {source}",
                records.from,
                records.until - 1
            ));
        }
        if let Some(missing) = &records.missing {
            print_line(&format!("    {topic}-{partition}: incomplete: {missing}"));
        }
    }
}

/// Replaces references to SQL and schema files of the user's project with their text, because the worker does not have
/// them. The worker resolves every other reference, so no secret is read here.
fn inline_files(connector_file: &Path, config: &mut Props) -> Result<(), String> {
    for (key, value) in config {
        let is_source_code = key == "sql" || key.ends_with(".schema.content");
        let Some(relative) = relative_file(value).filter(|_| is_source_code) else {
            continue;
        };
        let directory = connector_file.parent().unwrap_or(Path::new(""));
        let bases = [directory.to_owned(), directory.join(".."), PathBuf::new()];
        match bases
            .map(|base| base.join(&relative))
            .iter()
            .find(|path| path.is_file())
        {
            Some(path) => {
                let text = read_text(path).map_err(|e| format!("{}: {e}", path.display()))?;
                // A checkout on Windows is not a change.
                *value = text.replace("\r\n", "\n");
            }
            None => note(&format!(
                "note: {key}: there is no {} here, so the worker must have it",
                relative.display()
            )),
        }
    }
    Ok(())
}

/// The file that `${directory:DIRECTORY:FILE}` names, if its path is relative.
fn relative_file(value: &str) -> Option<PathBuf> {
    let reference = value
        .trim()
        .strip_prefix("${directory:")?
        .strip_suffix('}')?;
    let (directory, file) = reference.rsplit_once(':')?;
    Some(Path::new(directory).join(file)).filter(|path| path.is_relative())
}
