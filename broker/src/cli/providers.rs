//! Resolves the placeholders of `config.providers` in a broker's configuration, with the providers of Connect.

use std::collections::BTreeMap;

use ottla_connect::config::Props;
use ottla_connect::config::providers::Providers;
use ottla_connect_worker::System;

/// An `ottla_proto::config::ResolvePlaceholders`.
pub fn resolve(
    settings: &BTreeMap<String, String>,
    key: &str,
    value: &str,
) -> Result<String, String> {
    let settings: Props = settings.clone().into_iter().collect();
    let providers = Providers::of_worker(&settings).map_err(|error| format!("{key}: {error}"))?;
    let unresolved = Props::from([(key.to_owned(), value.to_owned())]);
    match providers.resolve(&unresolved, &System) {
        Ok(resolved) => Ok(resolved.reveal()[key].clone()),
        Err(problems) => Err(problems
            .into_iter()
            .map(|problem| problem.message)
            .collect()),
    }
}
