//! Groups, their lag and offset resets.

use std::time::UNIX_EPOCH;

use axum::extract::Query;
use axum::routing::{get, post, put};
use axum::{Json, Router};
use ottla_admin::groups::{self, Description, Plan, Selection, Target};
use ottla_admin::problems::{self, CheckedGroup, GroupListing};
use serde::{Deserialize, Serialize};

use crate::error::ApiResult;
use crate::lag_history::Series;
use crate::session::Session;

pub fn routes() -> Router {
    Router::new()
        .route("/groups", get(list))
        .route("/group", get(describe).delete(delete))
        .route("/group/preview", post(preview))
        .route("/group/offsets", put(reset))
}

#[derive(Deserialize)]
struct Name {
    name: String,
}

#[derive(Serialize)]
struct Group {
    #[serde(flatten)]
    description: CheckedGroup<Description>,
    history: Series,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Seek {
    name: String,
    target: Target,
    topics: Vec<String>,
}

fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
}

async fn list(session: Session) -> ApiResult<GroupListing> {
    let listing = problems::list_groups(session.cluster()).await?;
    let lags = listing
        .groups
        .iter()
        .map(|checked| &checked.group)
        .filter_map(|row| Some((row.group.name.as_str(), row.lag?)));
    session.lag_history().record_list(now_ms(), lags);
    Ok(Json(listing))
}

async fn describe(session: Session, Query(Name { name }): Query<Name>) -> ApiResult<Group> {
    let description = problems::describe_group(session.cluster(), &name).await?;
    let history = session
        .lag_history()
        .record(now_ms(), &name, description.group.lag.total);
    Ok(Json(Group {
        description,
        history,
    }))
}

async fn delete(session: Session, Query(Name { name }): Query<Name>) -> ApiResult<()> {
    groups::check_not_of_connector(session.cluster(), &name).await?;
    groups::delete(session.cluster(), &name).await?;
    session.lag_history().forget(&name);
    Ok(Json(()))
}

async fn preview(session: Session, Json(seek): Json<Seek>) -> ApiResult<Plan> {
    let topics: Result<Vec<Selection>, _> = seek.topics.iter().map(|text| text.parse()).collect();
    Ok(Json(
        groups::plan_seek(session.cluster(), &seek.name, &topics?, seek.target).await?,
    ))
}

async fn reset(session: Session, Json(plan): Json<Plan>) -> ApiResult<()> {
    groups::apply_seek(session.cluster(), &plan).await?;
    Ok(Json(()))
}
