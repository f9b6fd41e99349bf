//! The cluster's health, and the series for its charts.

use std::sync::Arc;

use axum::http::StatusCode;
use axum::routing::get;
use axum::{Extension, Json, Router};
use ottla_admin::problems::{self, Diagnosis, Scope};

use crate::error::{ApiError, ApiResult};
use crate::metrics::{Sampler, Series};
use crate::session::Session;

pub fn routes() -> Router {
    Router::new()
        .route("/overview", get(overview))
        .route("/metrics", get(metrics))
}

async fn overview(session: Session) -> ApiResult<Diagnosis> {
    let worker = match session.connect() {
        Err(error) if error.status == StatusCode::NOT_FOUND => None,
        worker => Some(worker?),
    };
    let scope = Scope::All(worker.as_ref());
    Ok(Json(problems::diagnose(session.cluster(), scope).await?))
}

async fn metrics(
    session: Session,
    Extension(sampler): Extension<Arc<Sampler>>,
) -> ApiResult<Series> {
    if !sampler.is_configured() {
        return Ok(Json(Series::default()));
    }
    // The console reads metrics with its own credentials, so no other server checks this user's right to them.
    if !session.cluster().may_describe().await? {
        return Err(ApiError::denied(
            "The charts need an ACL that allows Describe on the cluster.",
        ));
    }
    let brokers = session.cluster().metadata_of(&[]).await?.brokers;
    Ok(Json(sampler.series(&brokers)))
}
