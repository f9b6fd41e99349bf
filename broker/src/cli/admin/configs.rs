//! Shows and changes the configuration of brokers and groups.

use ottla_admin::Result;
use ottla_admin::operations::configs::{self, Resource};
use serde_json::json;

use super::Context;
use super::change::KeyChanges;
use super::output::{self, Table, optional};

/// A change of these keys can delete records.
const DESTRUCTIVE_KEYS: [&str; 3] = [
    "log.cleanup.policy",
    "log.retention.bytes",
    "log.retention.ms",
];

/// Without `all`, the text leaves out the keys that have their defaults.
pub async fn show(resource: Resource, all: bool, context: &Context) -> Result<()> {
    let entries = configs::describe(&context.cluster, &resource).await?;
    context.show(&json!({ "configs": entries }), || {
        let mut table = Table::new(["key", "value", "source"]);
        for entry in entries.iter().filter(|entry| all || !entry.is_default()) {
            let value = match entry.sensitive && !entry.is_default() {
                true => "[hidden]".to_owned(),
                false => optional(entry.value.as_ref()),
            };
            table.row([&entry.name, &value, &entry.source]);
        }
        table.to_string()
    })
}

pub async fn alter(
    resource: Resource,
    changes: KeyChanges,
    yes: bool,
    context: &Context,
) -> Result<()> {
    let (set, unset) = changes.parts()?;
    let is_destructive = |key: &&String| DESTRUCTIVE_KEYS.contains(&key.as_str());
    if let Some(key) = set.keys().chain(&unset).find(is_destructive) {
        let action = format!("change {key} of {resource}, which can delete records");
        output::confirm(yes, &action)?;
    }
    output::warn(&configs::alter(&context.cluster, &resource, &set, &unset).await?);
    let keys = Vec::from_iter(set.keys().chain(&unset));
    context.show(&json!({ "altered": keys }), || {
        format!("Altered the configuration of {resource}.")
    })
}
