//! The options and the output that commands which change something share.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use ottla_admin::operations::partitions::Outcome;
use ottla_admin::{Error, Result};
use serde::Serialize;

use super::Context;
use super::output;
use super::topic::key_value;

const ERRORS_SHOWN: usize = 10;

#[derive(Args)]
pub struct Confirmation {
    /// Show the changes without making them.
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    yes: bool,
}

impl Confirmation {
    pub fn is_dry_run(&self) -> bool {
        self.dry_run
    }

    /// Shows a plan and asks whether to apply it. Returns `false` for a dry run.
    pub fn ask(
        &self,
        context: &Context,
        plan: &impl Serialize,
        preview: &str,
        action: &str,
    ) -> Result<bool> {
        match self.dry_run {
            true => context.show(plan, || format!("{preview}Dry run: nothing was changed."))?,
            false => context.preview(preview, self.yes, action)?,
        }
        Ok(!self.dry_run)
    }
}

#[derive(Args)]
#[group(required = true, multiple = true)]
pub struct KeyChanges {
    /// Set a key. Can be repeated.
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = key_value)]
    config: Vec<(String, String)>,
    /// Return a key to its default. Can be repeated.
    #[arg(long, value_name = "KEY")]
    unset: Vec<String>,
}

impl KeyChanges {
    /// The keys to set and those to unset.
    pub fn parts(self) -> Result<(BTreeMap<String, String>, Vec<String>)> {
        let mut keys = BTreeSet::new();
        let set = self.config.iter().map(|(key, _)| key);
        if let Some(key) = set.chain(&self.unset).find(|key| !keys.insert(*key)) {
            return Err(Error::invalid(format!("{key} is named twice")));
        }
        Ok((self.config.into_iter().collect(), self.unset))
    }
}

/// Prints what was changed, with `summary` of its size. Fails if any partition failed.
pub fn report(
    context: &Context,
    outcome: Outcome,
    summary: impl FnOnce(usize) -> String,
) -> Result<()> {
    let is_failure = outcome.changed.is_empty() && !outcome.errors.is_empty();
    context.show(&outcome, || match is_failure {
        true => String::new(),
        false => summary(outcome.changed.len()),
    })?;
    let Some((first, others)) = outcome.errors.split_first() else {
        return Ok(());
    };
    if !context.json {
        for error in others.iter().take(ERRORS_SHOWN) {
            output::note(&format!("ottla: {error}"));
        }
        if let more @ 1.. = others.len().saturating_sub(ERRORS_SHOWN) {
            output::note(&format!("ottla: {more} more errors; --json lists all"));
        }
    }
    Err(first.clone())
}
