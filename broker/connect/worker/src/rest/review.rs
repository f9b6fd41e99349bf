//! `PUT /connectors/{name}/config/validate`, an Ottla extension: the dry run of `PUT /connectors/{name}/config`.

use std::collections::BTreeSet;

use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::response::IntoResponse;
use axum::{Extension, Json};
use ottla_connect::config::{Problem, Props};
use ottla_connect_sdk::base::error::WorkerError;
use ottla_connect_sdk::base::{masking, secrets};
use serde::{Deserialize, Serialize};

use super::{Answer, Api, Caller, RestError, blocking, props};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Review {
    pub errors: Vec<Finding>,
    pub warnings: Vec<Finding>,
    /// The keys that differ from the stored configuration. Only the worker knows that of masked secrets.
    pub changed: BTreeSet<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Finding {
    pub key: String,
    pub message: String,
}

impl Review {
    /// For an error of [`masking::restore`], which begins with the key.
    pub fn unrestorable(message: String) -> Review {
        let key = message.split(' ').next().unwrap_or_default().to_owned();
        Review {
            errors: vec![Finding { key, message }],
            ..Review::default()
        }
    }
}

pub(super) fn changed_keys(old: &Props, new: &Props) -> BTreeSet<String> {
    let keys = old.keys().chain(new.keys());
    keys.filter(|key| old.get(*key) != new.get(*key))
        .cloned()
        .collect()
}

pub(super) async fn handle(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    body: Bytes,
) -> Answer {
    let review = blocking(move || review(&api, &caller, &name, props(&name, &body)?)).await?;
    Ok(Json(review).into_response())
}

fn review(api: &Api, caller: &Caller, name: &str, given: Props) -> Result<Review, RestError> {
    let config = match api.unmasked(name, given) {
        Ok(config) => caller.admit(api, name, config)?,
        Err(error) => return Ok(Review::unrestorable(error.message)),
    };
    let (errors, warnings) = match api.herder.worker().review(&config) {
        Ok((infos, warnings)) => (infos.problems(), warnings),
        Err(WorkerError::Config(problems)) => (problems, Vec::new()),
        Err(error) => return Err(error.into()),
    };
    let finding = |problem: Problem| Finding {
        key: problem.key,
        message: masking::scrub(&config, &secrets::hide(&problem.message)),
    };
    let stored = api.herder.configured(name).map(|(stored, _)| stored);
    Ok(Review {
        errors: errors.into_iter().map(finding).collect(),
        warnings: warnings.into_iter().map(finding).collect(),
        changed: changed_keys(&stored.unwrap_or_default(), &config),
    })
}
