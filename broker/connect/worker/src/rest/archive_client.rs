//! Asks a worker which archives hold a topic.

use std::collections::BTreeMap;

use ottla_client::rest_client::{Method, RestClient, RestError};
use ottla_connect::config::classes::{SinkKind, connector};
use ottla_connect::config::whole_regex;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::client::{Flow, config_of, elements};

#[derive(Serialize)]
#[non_exhaustive]
pub struct ArchiveSink {
    pub name: String,
    pub audited: bool,
    pub running: bool,
}

/// The S3 sinks that read a topic, among those that the caller may see.
pub async fn archive_sinks(
    worker: &RestClient,
    topic: &str,
) -> Result<Vec<ArchiveSink>, RestError> {
    let expand = ["info", "status", "flow"].map(|part| ("expand", part));
    let all: BTreeMap<String, Value> = worker
        .request(Method::GET, &["connectors"], &expand, None)
        .await?;
    let sinks = all.into_iter().filter_map(|(name, entry)| {
        let config = config_of(&entry["info"]["config"]);
        let is_s3 = connector(config.get("connector.class")?)?.sink == SinkKind::S3;
        let flow = Flow::deserialize(&entry["flow"]).unwrap_or_else(|_| Flow::of(&name, &config));
        let pattern = flow
            .input_pattern
            .and_then(|pattern| whole_regex(&pattern).ok());
        let reads = flow.inputs.iter().any(|input| input == topic)
            || pattern.is_some_and(|p| p.is_match(topic));
        let audit = config.get("ottla.audit.enable");
        let tasks = elements(&entry["status"]["tasks"]);
        (is_s3 && reads).then(|| ArchiveSink {
            name,
            audited: audit.is_some_and(|value| !value.trim().eq_ignore_ascii_case("false")),
            running: !tasks.is_empty() && tasks.iter().all(|task| task["state"] == "RUNNING"),
        })
    });
    Ok(sinks.collect())
}
