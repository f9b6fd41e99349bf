//! `/admin/loggers`: levels of this worker's log.

use std::collections::HashMap;

use axum::Json;
use axum::extract::{Path, Query};
use axum::http::StatusCode;
use axum::response::IntoResponse;
use ottla_base::loggers::{LevelError, Loggers, loggers};

use super::{Answer, Arguments, RestError};

fn here() -> Result<&'static Loggers, RestError> {
    let none = || {
        RestError::new(
            StatusCode::NOT_FOUND,
            "Log levels cannot be managed in this process",
        )
    };
    loggers().ok_or_else(none)
}

pub async fn all() -> Answer {
    Ok(Json(here()?.all()).into_response())
}

pub async fn one(Path(name): Path<String>) -> Answer {
    let none = || RestError::new(StatusCode::NOT_FOUND, format!("Logger {name} not found."));
    let logger = here()?.of(&name).ok_or_else(none)?;
    Ok(Json(logger).into_response())
}

pub async fn set(
    Path(name): Path<String>,
    Query(query): Arguments,
    body: axum::body::Bytes,
) -> Answer {
    if query.get("scope").is_some_and(|scope| scope != "worker") {
        let message = "only scope=worker is supported: send the request to each worker";
        return Err(RestError::new(StatusCode::NOT_IMPLEMENTED, message));
    }
    let body: HashMap<String, String> =
        serde_json::from_slice(&body).map_err(|e| RestError::bad(e.to_string()))?;
    let level = body
        .get("level")
        .ok_or_else(|| RestError::bad("Desired 'level' parameter was not specified in request."))?;
    let changed = here()?.set(&name, level).map_err(|error| {
        let status = match error {
            LevelError::Unknown(_) => StatusCode::NOT_FOUND,
            LevelError::Fixed(_) => StatusCode::INTERNAL_SERVER_ERROR,
        };
        RestError::new(status, error.to_string())
    })?;
    Ok(Json(changed).into_response())
}
