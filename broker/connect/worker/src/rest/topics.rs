//! The topics of connectors (KIP-558).
//!
//! Kafka Connect remembers from which topics a connector has had records. Here they are those that its group reads now:
//! nothing is remembered, and a reset has nothing to forget.

use axum::Json;
use axum::extract::{Path, State as Held};
use axum::http::StatusCode;
use axum::response::IntoResponse;
use ottla_connect_rules::sql;
use ottla_connect_sdk::base::error::WorkerError;
use ottla_connect_sdk::clients::group_offsets;
use serde_json::json;

use super::{Answer, Api, RestError, blocking};
use crate::ingest;
use crate::registry::{Class, any_class};

/// As the worker's file says.
fn allowed(api: &Api, key: &str, otherwise: &str) -> Result<(), RestError> {
    match api.herder.worker().settings().boolean(key) {
        true => Ok(()),
        false => Err(RestError::new(StatusCode::FORBIDDEN, otherwise)),
    }
}

fn tracked(api: &Api) -> Result<(), RestError> {
    allowed(api, "topic.tracking.enable", "Topic tracking is disabled.")
}

pub async fn read(Held(api): Held<Api>, Path(name): Path<String>) -> Answer {
    tracked(&api)?;
    blocking(move || {
        let info = api.herder.info(&name)?;
        let worker = api.herder.worker();
        let topics = match any_class(&info.config) {
            Ok(Class::HttpSource) => ingest::topics(&info.config),
            Ok(Class::Sql) => sql::topics(&info.config),
            _ => group_offsets::topics(worker.props(), &worker.with_login(&info.config)?)
                .map_err(|e| RestError::from(WorkerError::Client(e)))?,
        };
        Ok(Json(json!({ name: {"topics": topics} })).into_response())
    })
    .await
}

pub async fn reset(Held(api): Held<Api>, Path(name): Path<String>) -> Answer {
    tracked(&api)?;
    let otherwise = "Topic tracking reset is disabled.";
    allowed(&api, "topic.tracking.allow.reset", otherwise)?;
    api.herder.info(&name)?;
    Ok(StatusCode::ACCEPTED.into_response())
}
